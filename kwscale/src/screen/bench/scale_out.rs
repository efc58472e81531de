//! The report of `bench scale-out`.

use kwdb_scale::Forecast;
use kwdb_scale_core::words::size;
use serde::Serialize;

use super::{Percentiles, latencies, ratio, seconds};

/// The measurements of one scale-out. Times are in seconds since its start.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    /// When the new node had 90 % of its share of the replicas. `None` if the moves ended before that.
    pub(crate) spread_s: Option<f64>,
    /// When the command ended. `kwbase start` does not wait for any data.
    pub(crate) whole_s: f64,
    /// Number of replicas that were added to any store before the cluster settled.
    pub(crate) moves: usize,
    /// The uncompressed bytes on the new node at that time.
    pub(crate) bytes: Option<u64>,
    /// The time that those bytes take at the rate limit for balancing. Time-series data has none.
    pub(crate) limit_s: Option<f64>,
    /// A client's latency until the data was spread.
    #[serde(flatten)]
    pub(crate) latency: Percentiles,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) forecast: Option<Forecast>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) schema: &'static str,
    pub(crate) ranges: usize,
    pub(crate) documented: Measurement,
    pub(crate) kwscale: Measurement,
    /// Ratio of the times until the data was spread.
    pub(crate) ratio: Option<f64>,
    /// The documented command and kwscale in each run.
    pub(crate) runs: Vec<(Measurement, Measurement)>,
}

impl Report {
    /// Formats the table of both methods. "limit" is the time that the new node's bytes take at the rate
    /// limit.
    pub(crate) fn text(&self, our_name: &str) -> String {
        let line = |name: &str, cells: [String; 5]| {
            let cells = cells.map(|cell| format!("{cell:>12}")).concat();
            format!("{name:<24}{}\n", cells.trim_end())
        };
        let cells = |way: &Measurement| {
            let bytes = way.bytes.map_or("-".to_owned(), size);
            [
                seconds(way.spread_s),
                way.moves.to_string(),
                bytes,
                seconds(way.limit_s),
                seconds(Some(way.whole_s)),
            ]
        };
        let kwscale = &self.kwscale;
        let documented = &self.documented;
        let moves = ratio(Some(kwscale.moves as f64), Some(documented.moves as f64));
        let ratios = [
            ratio(kwscale.spread_s, documented.spread_s),
            moves,
            String::new(),
            String::new(),
            String::new(),
        ];
        format!(
            "{} ranges, 3 nodes to 4\n\n{}{}{}{}\n{}\nthe plan said:\n{}",
            self.ranges,
            line("", ["90 % spread", "moves", "on the node", "limit", "command"].map(str::to_owned)),
            line("documented command", cells(documented)),
            line(our_name, cells(kwscale)),
            line("ratio", ratios),
            latencies(documented.latency, kwscale.latency),
            kwscale.forecast.as_ref().map(ToString::to_string).unwrap_or_default(),
        )
    }
}
