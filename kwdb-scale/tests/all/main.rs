//! Tests of the library's API on simulated clusters.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests")]

mod balance;
mod cluster;
mod controller;
mod controller_journals;
mod diagnosis;
mod distance;
mod evidence;
mod flags;
mod forecast;
mod free_space;
mod hooks;
mod hosts;
mod instances;
mod interleaving;
mod jobs;
mod joins;
mod lagging;
mod large;
mod lock;
mod long_history;
mod lost_machines;
#[path = "../../../kwdb-scale-core/tests/all/support/machine.rs"]
mod machine;
mod mocks;
mod network;
mod next;
mod ok_to_stop;
mod outage;
mod outage_report;
mod pace;
mod pipes;
mod preflight;
#[path = "../../../kwdb-scale-core/src/testing/property.rs"]
mod property;
mod recommission;
mod releases;
mod repair;
mod review;
mod rounds;
mod seeds;
mod series;
mod series_bytes;
mod service;
mod settings;
mod short_replicas;
mod spread;
mod stalls;
mod streams;
mod supervision;
mod suspend;
mod switches;
mod take_over;
mod tunnel;
mod unattended;
mod warnings;
mod wipe;
mod zones;
