//! The report of `bench scale-in`.

use kwdb_scale::Forecast;
use kwdb_scale::core::words::size;
use serde::Serialize;

use super::{Percentiles, latencies, ratio, row, seconds};

/// The measurements of one scale-in. Times are in seconds since its start.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    /// When the count of replicas on the leaving node was first seen to be zero.
    pub(crate) empty_s: Option<f64>,
    /// When kwscale first reported zero replicas, before confirming it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) noticed_s: Option<f64>,
    /// When `node decommission` returned or, for kwscale, when `apply` ended.
    pub(crate) told_s: f64,
    /// When all commands had ended, including the one that stops the node.
    pub(crate) whole_s: f64,
    /// The fewest replicas that any range had.
    pub(crate) fewest_replicas: Option<usize>,
    /// Replicas on the leaving node at the beginning.
    pub(crate) replicas: Option<u64>,
    /// A client's latency until the node was empty.
    #[serde(flatten)]
    pub(crate) latency: Percentiles,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) forecast: Option<Forecast>,
}

impl Measurement {
    fn table_row(&self, name: &str) -> String {
        let times = [self.empty_s, self.noticed_s, Some(self.told_s), Some(self.whole_s)].map(seconds);
        let fewest_replicas = self.fewest_replicas.map_or("-".to_owned(), |n| n.to_string());
        format!("{}{fewest_replicas:>18}", row(name, &times))
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) schema: &'static str,
    pub(crate) ranges: usize,
    pub(crate) documented: Measurement,
    pub(crate) kwscale: Measurement,
    /// kwscale's total time divided by that of the documented commands.
    pub(crate) ratio: f64,
    /// The uncompressed bytes on the leaving node.
    pub(crate) bytes: Option<u64>,
    /// The documented commands and kwscale in each run.
    pub(crate) runs: Vec<(Measurement, Measurement)>,
}

impl Report {
    /// Formats the table of both methods. Its times say when the node was empty, when kwscale noticed that,
    /// when the command returned and so told the user, and when the node was stopped.
    pub(crate) fn text(&self, our_name: &str) -> String {
        let Self { ranges, documented, kwscale, .. } = self;
        let replicas = documented.replicas.map_or("unknown".to_owned(), |n| n.to_string());
        let ratios = [
            ratio(kwscale.empty_s, documented.empty_s),
            String::new(),
            ratio(Some(kwscale.told_s), Some(documented.told_s)),
            ratio(Some(kwscale.whole_s), Some(documented.whole_s)),
        ];

        let lines = [
            format!("{ranges} ranges, {replicas} replicas on the leaving node, 4 nodes to 3\n"),
            format!("{}{:>18}", row("", &["empty", "noticed", "told", "stopped"]), "fewest replicas"),
            documented.table_row("documented commands"),
            kwscale.table_row(our_name),
            row("ratio", &ratios),
            self.details(),
        ];
        lines.join("\n")
    }

    fn details(&self) -> String {
        let latencies = latencies(self.documented.latency, self.kwscale.latency);
        let bytes = self.bytes.map_or("an unknown amount".to_owned(), size);
        let forecast = self.kwscale.forecast.as_ref().map(ToString::to_string).unwrap_or_default();
        format!("\n{latencies}\nthe node held {bytes}, uncompressed; the plan said:\n{forecast}")
    }
}
