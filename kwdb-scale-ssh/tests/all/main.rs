//! All tests of the public API, in one program.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod commands;
mod contract;
mod facts;
mod hostile;
#[path = "../../../kwdb-scale-local/tests/idle_time/mod.rs"]
mod idle_time;
mod login;
mod ssh_config;
#[path = "../sshd/mod.rs"]
mod sshd;

const DEFAULT_CONFIG: &str = "";
const NO_PASSPHRASE: &str = "";
