//! All tests of the public API, in one program.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod contract;
mod crashing;
mod faults;
mod listeners;
mod measured;
mod memory_forecast;
mod memory_gone;
mod memory_kwbase;
mod memory_operations;
mod memory_pace;
mod memory_shutdowns;
mod model_cli;
mod model_copies;
mod model_links;
mod model_pace;
mod model_properties;
mod model_quorum;
mod model_rules;
mod model_support;
mod observed;
mod observed_support;
mod planning;
#[path = "../../../kwdb-scale-core/src/testing/property.rs"]
mod property;
