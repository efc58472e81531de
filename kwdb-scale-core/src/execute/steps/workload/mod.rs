//! Protects the users' imports, exports and streams from joins and stops.

pub(in crate::execute) mod jobs;
pub(in crate::execute) mod streams;
