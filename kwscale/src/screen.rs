//! Renders plans, findings and questions as text that fits the terminal.

mod change;
mod disks;
mod findings;
mod names;
#[cfg(test)]
pub(crate) mod tests;
mod text;

pub(crate) use change::{NO_LABEL, cluster_name, plan, question};
pub(crate) use disks::disks;
pub(crate) use findings::{Checked, MORE_EVIDENCE, answer};
pub(crate) use names::Names;
pub(crate) use text::{Size, cut, fits, quoted, render_to_fit, safe, width, wrap};
