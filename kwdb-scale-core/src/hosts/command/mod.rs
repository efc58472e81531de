//! The command lines of `kwbase`, and what it prints.

pub mod error;
mod host;
mod line;
pub mod output;
pub mod parse;
mod validate;

/// Quotes arguments for a POSIX shell.
pub mod quote {
    pub use crate::quote::{line, quote};
}

pub use host::{HostError, KwbaseHost, Security, StoreSpec};
pub(crate) use line::IMAGE;
pub use line::{CommandError, CommandLine, StatusOptions, Wait};

pub use crate::host_facts::PROGRAM;

/// Where the container images put the program.
pub const PROGRAM_IN_CONTAINER: &str = crate::start_command::compose::PROGRAM;
/// Default store of the page.
pub const STORE: &str = "/var/lib/kaiwudb";
pub use crate::topology::PORT;
/// Default port of the HTTP endpoint.
pub const HTTP_PORT: u16 = 8080;
/// The brpc address that the page gives for every start.
pub const BRPC_ADDR: &str = ":27257";
