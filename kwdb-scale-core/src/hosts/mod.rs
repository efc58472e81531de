//! Commands and scripts that run on hosts, through a [`HostTransport`](crate::ports::HostTransport).

pub mod certs;
pub(crate) mod command;
pub mod deploy;
mod install;
pub mod kwbase;
pub mod owner;
pub(crate) mod probe;
mod reply;
mod site;
