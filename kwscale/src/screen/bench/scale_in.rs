//! The report of `bench scale-in`.

use kwdb_scale::Forecast;
use kwdb_scale_core::words::size;
use serde::Serialize;

use super::{Percentiles, latencies, ratio, seconds};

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
    /// The plan's forecast.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) forecast: Option<Forecast>,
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
        let line = |name: &str, way: &Measurement| {
            format!(
                "{name:<24}{:>12}{:>12}{:>12}{:>12}{:>18}\n",
                seconds(way.empty_s),
                seconds(way.noticed_s),
                seconds(Some(way.told_s)),
                seconds(Some(way.whole_s)),
                way.fewest_replicas.map_or("-".to_owned(), |n| n.to_string()),
            )
        };
        let replicas = self.documented.replicas.map_or("unknown".to_owned(), |n| n.to_string());
        let kwscale = &self.kwscale;
        let documented = &self.documented;
        format!(
            "{} ranges, {replicas} replicas on the leaving node, 4 nodes to 3\n\n{:<24}{:>12}{:>12}{:>12}{:>12}{:>18}\n{}{}{:<24}{:>12}{:>12}{:>12}{:>12}\n",
            self.ranges,
            "",
            "empty",
            "noticed",
            "told",
            "stopped",
            "fewest replicas",
            line("documented commands", documented),
            line(our_name, kwscale),
            "ratio",
            ratio(kwscale.empty_s, documented.empty_s),
            "",
            ratio(Some(kwscale.told_s), Some(documented.told_s)),
            ratio(Some(kwscale.whole_s), Some(documented.whole_s)),
        ) + &self.details()
    }

    fn details(&self) -> String {
        let latencies = latencies(self.documented.latency, self.kwscale.latency);
        let bytes = self.bytes.map_or("an unknown amount".to_owned(), size);
        let forecast = self.kwscale.forecast.as_ref().map(ToString::to_string).unwrap_or_default();
        format!("\n{latencies}\nthe node held {bytes}, uncompressed; the plan said:\n{forecast}")
    }
}
