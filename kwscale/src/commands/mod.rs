//! The implementations of the subcommands.

pub(crate) mod apply;
#[cfg(all(feature = "bench", target_os = "linux"))]
pub(crate) mod bench;
mod detach;
pub(crate) mod exec;
pub(crate) mod history;
pub(crate) mod hosts;
pub(crate) mod init;
#[cfg(all(feature = "lab", target_os = "linux"))]
pub(crate) mod lab;
pub(crate) mod observe;
mod output_file;
pub(crate) mod pause;
pub(crate) mod plan;
pub(crate) mod recommission;
pub(crate) mod resume;
pub(crate) mod rewrite;
pub(crate) mod rows;
mod running;
pub(crate) mod safety;
pub(crate) mod status;
mod tidy;
mod until;
pub(crate) mod watch;
