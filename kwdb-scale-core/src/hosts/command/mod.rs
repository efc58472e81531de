//! The command lines of `kwbase`, and parsers of its output.

pub mod error;
mod host;
mod line;
pub mod output;
pub mod parse;
mod validate;

/// Quotes arguments for a POSIX shell.
pub mod quote {
    pub use crate::util::quote::{line, quote};
}

pub use host::{HostError, KwbaseHost, Security, StoreSpec};
pub use line::{CommandError, CommandLine, StatusOptions, Wait};
pub(crate) use line::{IMAGE, listen_address_for_brpc};

pub use crate::host_facts::PROGRAM;

/// The path of the program in KWDB's container images.
pub const PROGRAM_IN_CONTAINER: &str = crate::start_command::compose::PROGRAM;
/// The store that KWDB's scaling page uses.
pub const STORE: &str = "/var/lib/kaiwudb";
pub use crate::topology::PORT;
/// Default port of the HTTP endpoint.
pub const HTTP_PORT: u16 = crate::start_command::HTTP_PORT;
/// The brpc address that KWDB's scaling page passes to every start.
pub const BRPC_ADDR: &str = crate::start_command::BRPC_ADDR;
