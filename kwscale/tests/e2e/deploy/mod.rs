//! `deploy.sh` as a way to scale: the contract suites, and each trap of the script, on stand-ins of the documented scripts
//! and nodes of the twin or of a real KWDB. All on this machine: each host is a directory and an address of the loopback network.

pub(crate) mod bench;
pub(crate) mod cases;
pub(crate) mod container;
pub(crate) mod kwscale;
