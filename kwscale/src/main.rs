//! `kwscale`: see what a KWDB cluster is made of, and change its membership safely.

mod advice;
mod choices;
mod cli;
mod commands;
mod failure;
mod lab;
mod open;
mod outcome;
mod progress;
mod report;
mod run;
mod screen;
mod signals;
mod ui;
mod ways;
mod when;

use std::process::ExitCode;

fn main() -> ExitCode {
    // A lab's twin nodes are this executable started again.
    kwdb_scale_sim::process::hook();
    run::main()
}
