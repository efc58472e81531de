//! `kwscale`: see what a KWDB cluster is made of, and change its membership safely.

#![deny(clippy::match_bool)]

mod actions;
mod advice;
mod choices;
mod cli;
mod commands;
mod failure;
#[cfg(feature = "lab")]
mod lab;
mod open;
mod outcome;
mod progress;
#[cfg(test)]
mod property;
mod report;
mod run;
mod screen;
mod signals;
mod ui;
mod when;

use std::process::ExitCode;

fn main() -> ExitCode {
    // Simulated nodes run this same executable. In such a process, this call does not return.
    #[cfg(feature = "lab")]
    kwdb_scale_sim::process::hook();
    run::main()
}
