//! The `kwbase` command line. It has a typed builder for every command of KWDB's "Cluster Scaling" page, and
//! parsers for their output. [`Kwbase`] implements [`DecommissionControl`](crate::ports::DecommissionControl)
//! and [`NodeLifecycle`](crate::ports::NodeLifecycle) with any
//! [`HostTransport`](crate::ports::HostTransport).
//!
//! | on the page | here |
//! |---|---|
//! | `kwbase start`, `kwbase start-single-replica` | [`KwbaseHost::start`] |
//! | `kwbase node status [--decommission]` | [`KwbaseHost::node_status`], [`parse::node_status`] |
//! | `kwbase node decommission ID…` | [`KwbaseHost::node_decommission`], [`parse::decommission`] |
//! | `kwbase quit` | [`KwbaseHost::quit`] |
//!
//! There are also `node ls`, `node recommission`, `node drain`, `version`, and `init`, which scaling never
//! runs.
//!
//! Three rules make the results reliable:
//!
//! * `--host`, `--insecure` or `--certs-dir`, and for `node` commands `--format=csv` are always passed. Their
//!   defaults depend on the environment and on the terminal.
//! * Columns are found by name, so releases may add, drop or move them.
//! * An exit code of zero only proves that the command ended, not that a node joined or left.

mod adapter;
mod authority;
mod certificates;
mod clear;
mod cluster_name;
mod inspect;
mod log;
mod names;
mod running;
pub(crate) mod search;
mod signals;
mod start;
mod start_mode;
mod stop;
mod sudo;

pub use crate::hosts::command::{
    BRPC_ADDR, CommandError, CommandLine, HTTP_PORT, HostError, KwbaseHost, PORT, PROGRAM,
    PROGRAM_IN_CONTAINER, STORE, Security, StatusOptions, StoreSpec, Wait, error, output, parse, quote,
};
pub use crate::hosts::site::ExpectedCluster;
pub use adapter::Kwbase;
pub(crate) use adapter::first_found;
pub use authority::Authority;
pub use sudo::TrySudo;
