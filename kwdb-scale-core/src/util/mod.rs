//! Small tools that every stage uses.

pub(crate) mod name;
pub(crate) mod port_error;
pub(crate) mod quote;
pub(crate) mod sql;
pub(crate) mod time;
pub(crate) mod yaml;
