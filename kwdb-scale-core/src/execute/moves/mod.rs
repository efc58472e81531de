//! Replicas that KWDB is moving, and our requests to move them sooner.

mod adaptive;
pub(super) mod canary;
pub(super) mod copies;
mod leaders;
pub(super) mod lists;
pub(super) mod nudge;
pub(super) mod permission;
pub(super) mod receivers;
pub(super) mod requests;
pub(super) mod sizes;
pub(super) mod sleepers;
mod throttle;
pub(super) mod urgent;
pub(super) mod watch;
