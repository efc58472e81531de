//! What `bench` takes.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::PaceArg;

/// What is measured.
#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Scale a real cluster in from four nodes to three, once with the documented commands and once with kwscale.
    ScaleIn(ScaleInArgs),
}

/// What `bench scale-in` takes.
#[derive(Args, Debug)]
pub(crate) struct ScaleInArgs {
    /// The real kwbase.
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) kwbase: PathBuf,
    /// A new or empty directory. Its contents are deleted at the end.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Create a table with this many ranges.
    #[arg(long, value_name = "N", default_value_t = 600, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) ranges: u32,
    /// The --pace that kwscale uses.
    #[arg(long, value_enum, default_value = "full")]
    pub(crate) pace: PaceArg,
    /// Use a secure cluster.
    #[arg(long)]
    pub(crate) secure: bool,
}
