//! Deadlines, the explanation of a stall, and the wait for interrupted actions.

pub(in crate::execute) mod interrupted;
pub(in crate::execute) mod limits;
pub(in crate::execute) mod rate;
pub(in crate::execute) mod stall;
