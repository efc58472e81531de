//! Computes the share of each store, moves ranges towards it, and describes the result.

pub(in crate::execute) mod counts;
pub(in crate::execute) mod shares;
pub(in crate::execute) mod spread;
pub(in crate::execute) mod targets;
