//! Support for the unit tests.

mod damaged_input;
pub(crate) mod mutation;
pub(crate) mod programs;
pub(crate) mod property;
pub(crate) mod shellcheck;
