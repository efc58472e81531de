//! Keeps marks safe: from a member that fails, from a call that arrives late, and from another operation.

pub(in crate::execute) mod arrivals;
pub(in crate::execute) mod guarding;
pub(in crate::execute) mod retreat;
pub(in crate::execute) mod rivals;
