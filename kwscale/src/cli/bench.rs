//! Arguments of `bench`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use kwdb_scale::Rate;
use kwdb_scale::core::words::parse_size;

use super::request::PaceArg;

/// What is measured.
#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Scale a real cluster in from four nodes to three, once with the documented commands and once with
    /// kwscale.
    ScaleIn(BenchArgs),
    /// Scale a real cluster out from three nodes to four, once with the documented command and once with
    /// kwscale.
    ScaleOut(BenchArgs),
    /// Replace a dead node of a real cluster, once with the documented commands and once with kwscale.
    Repair {
        /// The number of nodes before one dies.
        #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=6))]
        members: u8,
        #[command(flatten)]
        args: BenchArgs,
    },
}

/// The options of a benchmark.
#[derive(Args, Debug)]
pub(crate) struct BenchArgs {
    /// The real kwbase.
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) kwbase: PathBuf,
    /// A new or empty directory. Its contents are deleted at the end.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Create a table with this many idle ranges [default: 600, or none with --ts-tables].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    ranges: Option<u32>,
    /// Create this many time-series tables of sensor rows, with five ranges each, and count their rows
    /// after each run. Needs V3.2.0 or newer.
    #[arg(long, value_name = "N", conflicts_with = "secure", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) ts_tables: Option<u32>,
    /// Fill each range with this much data, such as 128MiB. The fourth node of a scale-in gets a replica of
    /// all but one in twelve, or of three time-series ranges in four.
    #[arg(long, value_name = "BYTES", value_parser = range_size)]
    pub(crate) range_size: Option<u64>,
    /// Repeat both ways this many times, and report the median runs.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=25))]
    pub(crate) runs: u32,
    /// Run the documented commands only once, and compare every run of kwscale with that.
    #[arg(long)]
    pub(crate) one_baseline: bool,
    /// The --rate that kwscale uses.
    #[arg(long, value_name = "BYTES")]
    pub(crate) rate: Option<Rate>,
    /// The --pace that kwscale uses.
    #[arg(long, value_enum, default_value = "adaptive")]
    pub(crate) pace: PaceArg,
    /// Add this many clients that read without a pause, and report their statements a second.
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with = "secure", value_parser = clap::value_parser!(u32).range(..=64))]
    pub(crate) busy_clients: u32,
    /// Use a secure cluster.
    #[arg(long)]
    pub(crate) secure: bool,
}

impl BenchArgs {
    /// Returns the number of ranges of the relational table.
    pub(crate) fn ranges(&self) -> u32 {
        self.ranges.unwrap_or(if self.ts_tables.is_some() { 0 } else { 600 })
    }

    /// Returns `--range-size`, unless it applies to time-series tables.
    pub(crate) fn relational_range_size(&self) -> Option<u64> {
        if self.ts_tables.is_some() { None } else { self.range_size }
    }
}

/// Parses `--range-size`. The maximum is below 512 MiB, at which KWDB splits a range.
fn range_size(text: &str) -> Result<u64, String> {
    parse_size(text)
        .filter(|bytes| (1 << 20..=500 << 20).contains(bytes))
        .ok_or_else(|| "expected a size from 1MiB to 500MiB".to_owned())
}
