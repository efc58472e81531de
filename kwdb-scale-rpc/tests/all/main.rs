//! All tests of the public API, in one program.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod busy;
#[path = "../../../kwdb-scale-local/tests/idle_time/mod.rs"]
mod idle_time;
mod plain;
mod prefer;
mod secure;
mod sim;
