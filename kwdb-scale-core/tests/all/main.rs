//! All tests of the public API, in one program.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod assess;
mod assess_docs;
mod assess_health;
mod assess_hosts;
mod assess_prop;
mod configuration;
mod deploy_adapter;
mod docs_links;
mod imports;
mod kwbase_adapter;
mod kwbase_commands;
mod kwbase_observed;
mod kwbase_properties;
mod plan;
mod plan_check;
#[path = "../../src/testing/property.rs"]
mod property;
#[path = "support/random.rs"]
mod random;
mod releases;
mod safety;
mod schema;
mod seeds;
mod send;
mod support;
#[path = "support/machine.rs"]
mod support_machine;
mod wrappers;
