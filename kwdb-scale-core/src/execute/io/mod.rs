//! The driver of the machine, which calls the ports.

pub(super) mod canceller;
mod comparison;
pub(super) mod driver;
pub(super) mod holds;
mod hooks;
pub(super) mod launch;
pub(super) mod leftovers;
pub(super) mod operation;
mod perform;
mod recorder;
mod settings;
mod watch;
