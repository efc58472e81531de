//! Tests of the deploy.sh method: the contract suites, and each known pitfall of the script.
//!
//! They use fakes of the documented scripts, with simulated or real nodes. Each host is a directory and a
//! loopback address on this machine.

pub(crate) mod bench;
pub(crate) mod cases;
pub(crate) mod command;
pub(crate) mod container;
pub(crate) mod kwscale;
