//! Everything that calls ports: the driver of the machine, and the reading of clusters and hosts.

pub(super) mod awaited;
pub(super) mod canceller;
pub(super) mod compare;
pub(super) mod driver;
mod hooks;
pub(super) mod inputs;
pub(super) mod leftovers;
pub(super) mod observe;
pub(super) mod operation;
mod perform;
mod reach;
mod recorder;
pub(super) mod seeds;
pub(super) mod settings;
pub(super) mod survey;
mod watch;
