//! The report of `bench scale-out`.

use kwdb_scale::Forecast;
use kwdb_scale::core::words::size;
use serde::Serialize;

use super::{Percentiles, latencies, ratio, row, seconds};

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

impl Measurement {
    /// Returns when both the command had ended and the data was spread.
    pub(crate) fn finished_s(&self) -> Option<f64> {
        Some(self.spread_s?.max(self.whole_s))
    }

    fn table_row(&self, name: &str) -> String {
        let cells = [
            seconds(self.spread_s),
            self.moves.to_string(),
            self.bytes.map_or("-".to_owned(), size),
            seconds(self.limit_s),
            seconds(Some(self.whole_s)),
            seconds(self.finished_s()),
        ];
        row(name, &cells)
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) schema: &'static str,
    pub(crate) ranges: usize,
    pub(crate) documented: Measurement,
    pub(crate) kwscale: Measurement,
    /// Ratio of the times until the command had ended and the data was spread.
    pub(crate) ratio: Option<f64>,
    /// The documented command and kwscale in each run.
    pub(crate) runs: Vec<(Measurement, Measurement)>,
}

impl Report {
    /// Formats the table of both methods. "limit" is the time that the new node's bytes take at the rate
    /// limit.
    pub(crate) fn text(&self, our_name: &str) -> String {
        let Self { ranges, documented, kwscale, .. } = self;
        let spread_ratio = ratio(kwscale.spread_s, documented.spread_s);
        let moves_ratio = ratio(Some(kwscale.moves as f64), Some(documented.moves as f64));
        let finished_ratio = ratio(kwscale.finished_s(), documented.finished_s());
        let forecast = kwscale.forecast.as_ref().map(ToString::to_string).unwrap_or_default();

        let lines = [
            format!("{ranges} ranges, 3 nodes to 4\n"),
            row("", &["90 % spread", "moves", "on the node", "limit", "command", "finished"]),
            documented.table_row("documented command"),
            kwscale.table_row(our_name),
            row("ratio", &[&spread_ratio, &moves_ratio, "", "", "", &finished_ratio]),
            String::new(),
            latencies(documented.latency, kwscale.latency),
            format!("the plan said:\n{forecast}"),
        ];
        lines.join("\n")
    }
}
