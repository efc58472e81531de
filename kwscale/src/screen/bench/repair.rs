//! The report of `bench repair`.

use serde::Serialize;

use super::{Percentiles, latencies, ratio, seconds};

/// The measurements of one repair. Times are in seconds since its start.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    /// The time from which every range had three live replicas. `None` if the commands were given up before.
    pub(crate) at_risk_s: Option<f64>,
    /// When the commands ended, or were given up.
    pub(crate) whole_s: f64,
    /// Number of leases that the node held when it died.
    pub(crate) leases: usize,
    /// A client's latency during the time at risk.
    #[serde(flatten)]
    pub(crate) latency: Percentiles,
}

impl Measurement {
    /// Returns the time at risk, or its lower bound.
    pub(crate) fn least_at_risk_s(&self) -> f64 {
        self.at_risk_s.unwrap_or(self.whole_s)
    }

    fn table_row(&self, name: &str) -> String {
        let over = if self.at_risk_s.is_none() { "over " } else { "" };
        let at_risk = format!("{over}{}", seconds(Some(self.least_at_risk_s())));
        format!("{name:<24}{at_risk:>14}{:>14}{:>14}", seconds(Some(self.whole_s)), self.leases)
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) schema: &'static str,
    pub(crate) members: usize,
    pub(crate) ranges: usize,
    pub(crate) documented: Measurement,
    pub(crate) kwscale: Measurement,
    /// Ratio of the times at risk. It is an upper bound if the documented commands were given up.
    pub(crate) ratio: Option<f64>,
    /// The documented commands and kwscale in each run.
    pub(crate) runs: Vec<(Measurement, Measurement)>,
}

impl Report {
    pub(crate) fn text(&self, our_name: &str) -> String {
        let lines = [
            format!("{} ranges, one of {} nodes is replaced\n", self.ranges, self.members),
            format!("{:<24}{:>14}{:>14}{:>14}", "", "at risk", "commands", "lost leases"),
            self.documented.table_row("documented commands"),
            self.kwscale.table_row(our_name),
            format!(
                "{:<24}{:>14}\n",
                "ratio",
                ratio(self.kwscale.at_risk_s, Some(self.documented.least_at_risk_s()))
            ),
            latencies(self.documented.latency, self.kwscale.latency),
        ];
        lines.join("\n") + "\n"
    }
}
