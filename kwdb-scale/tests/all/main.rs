//! What a service does with a cluster, on simulated ones.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests")]

mod cluster;
mod flags;
mod forecast;
mod joins;
mod large;
mod streams;
mod suspend;
mod wipe;
