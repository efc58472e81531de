//! `kwscale`: see what a KWDB cluster is made of, and change its membership safely.

#![deny(clippy::match_bool)]

mod cli;
mod commands;
mod failure;
#[cfg(all(feature = "lab", target_os = "linux"))]
mod lab;
mod open;
#[cfg(test)]
mod property;
mod run;
mod screen;
mod signals;
mod terminal;
mod when;

use std::process::ExitCode;

fn main() -> ExitCode {
    // Simulated nodes run this same executable. In such a process, this call does not return.
    #[cfg(all(feature = "lab", target_os = "linux"))]
    kwdb_scale_sim::process::hook();
    run::main()
}
