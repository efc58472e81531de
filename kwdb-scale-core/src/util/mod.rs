//! Small tools that every stage and the transport crates use.

pub mod canonical;
pub mod encoding;
pub mod file;
pub(crate) mod name;
pub(crate) mod port_error;
pub(crate) mod quote;
pub mod schema;
pub(crate) mod sql;
pub(crate) mod time;
pub(crate) mod yaml;
