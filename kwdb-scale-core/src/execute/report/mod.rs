//! Describes an operation to its caller.

pub(super) mod summary;
pub(super) mod text;
pub(super) mod warnings;
