//! What `kwscale` prints. Each file is named by what it shows, and [`crate::terminal`] writes the text.

#[cfg(all(feature = "bench", target_os = "linux"))]
pub(crate) mod bench;
mod change;
pub(crate) mod deploy_status;
pub(crate) mod detached;
mod disks;
pub(crate) mod exec_output;
mod findings;
pub(crate) mod gone_machines;
pub(crate) mod history;
pub(crate) mod hosts;
#[cfg(all(feature = "lab", target_os = "linux"))]
pub(crate) mod lab;
mod names;
pub(crate) mod new_configuration;
pub(crate) mod next_steps;
pub(crate) mod operations;
pub(crate) mod outcome;
pub(crate) mod progress;
pub(crate) mod recommissioned;
pub(crate) mod status;
pub(crate) mod suggested_commands;
pub(crate) mod suggested_options;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod unfinished;
pub(crate) mod unwatched;

pub(crate) use change::{NO_LABEL, cluster_name, plan, question, question_for};
pub(crate) use disks::disks;
pub(crate) use findings::{Checked, MORE_EVIDENCE, answer};
pub(crate) use names::Names;
