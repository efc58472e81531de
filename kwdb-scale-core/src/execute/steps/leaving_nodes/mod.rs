//! Proves that a leaving node is empty, is down, and will not start again.

pub(in crate::execute) mod boot;
pub(in crate::execute) mod down;
pub(in crate::execute) mod emptiness;
pub(in crate::execute) mod spread_of_marks;
