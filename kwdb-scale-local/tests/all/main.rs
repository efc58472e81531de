//! All tests of the public API, in one program.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod contract;
#[path = "../idle_time/mod.rs"]
mod idle_time;
mod journal;
mod processes;
mod wait;
