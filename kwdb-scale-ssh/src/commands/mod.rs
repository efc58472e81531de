//! What the transport does on a host: it runs commands, transfers files and probes ports.

pub(crate) mod detached;
mod exchange;
pub(crate) mod files;
pub(crate) mod probe;
pub(crate) mod run;
mod script;
pub(crate) mod sudo;
