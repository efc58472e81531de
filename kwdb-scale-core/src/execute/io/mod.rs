//! The driver of the machine, which calls the ports.

pub(super) mod canceller;
mod comparison;
pub(super) mod driver;
mod hooks;
pub(super) mod launch;
pub(super) mod leftovers;
pub(super) mod operation;
mod perform;
mod recorder;
pub(super) mod settings;
mod watch;
