//! Watches new nodes: whether they appear, can be reached, keep running and have space.

pub(in crate::execute) mod filling;
pub(in crate::execute) mod full_disks;
pub(in crate::execute) mod inbound;
pub(in crate::execute) mod restarts;
pub(in crate::execute) mod started;
