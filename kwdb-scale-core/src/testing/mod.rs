//! Support for the unit tests.

pub(crate) mod mutation;
mod parser_tests;
pub(crate) mod programs;
pub(crate) mod property;
pub(crate) mod shellcheck;
