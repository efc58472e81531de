//! The numbers of a status and of an operation, with names that any metrics library takes.

use jiff::Timestamp;
use kwdb_scale_core::topology::NodeClass;
use serde::Serialize;

use super::status::{NodeStatus, Status};
use crate::history::State;
use crate::progress::Snapshot;

/// One value of a gauge. A value that is unknown has no figure.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Figure {
    /// A stable name by the rules of Prometheus, such as `kwdb_members`.
    pub name: &'static str,
    /// One sentence that explains the name.
    pub help: &'static str,
    /// The labels that tell the figures of one name apart.
    pub labels: Vec<(&'static str, String)>,
    /// The value.
    pub value: f64,
}

/// A name, its explanation, and the value if that is known.
type Gauge = (&'static str, &'static str, Option<f64>);

fn known(gauges: impl IntoIterator<Item = Gauge>, labels: &[(&'static str, String)]) -> Vec<Figure> {
    let figure =
        |(name, help, value): Gauge| Some(Figure { name, help, labels: labels.to_vec(), value: value? });
    gauges.into_iter().filter_map(figure).collect()
}

impl Status {
    /// Returns the figures of the cluster, of each node that is not removed, and of the unfinished operation.
    /// `docs/reference/metrics.md` lists them.
    pub fn figures(&self) -> Vec<Figure> {
        let ranges = self.ranges.as_ref();
        let gauges = [
            ("kwdb_members", "The number of members", Some(self.members)),
            ("kwdb_ranges", "The number of ranges", ranges.map(|ranges| ranges.total)),
            ("kwdb_ranges_unavailable", "Ranges without a quorum", ranges.map(|ranges| ranges.unavailable)),
            (
                "kwdb_ranges_under_replicated",
                "Ranges that lack a replica",
                ranges.map(|it| it.under_replicated),
            ),
            (
                "kwdb_operations_running",
                "Operations that run",
                self.rows.map(|_| usize::from(self.is_operation_running())),
            ),
            (
                "kwdb_operations_unfinished",
                "Operations that wait for a resume or an undo",
                self.rows
                    .map(|_| self.unfinished.iter().filter(|past| past.state() != State::Running).count()),
            ),
            (
                "kwdb_nodes_unguarded",
                "Nodes that KWDB is emptying while no operation runs",
                self.count_unguarded(),
            ),
            (
                "kwdb_nodes_with_short_replicas",
                "Nodes on which the last count has found a short replica",
                self.rows.map(|rows| rows.short_nodes),
            ),
            (
                "kwdb_balancing_held",
                "1 if time-series balancing is off until the rows are proven",
                self.rows.and_then(|rows| rows.is_held).map(usize::from),
            ),
        ];

        let mut figures =
            known(gauges.map(|(name, help, count)| (name, help, count.map(|count| count as f64))), &[]);
        figures.extend(
            self.nodes.iter().filter(|node| node.class != NodeClass::Removed).flat_map(figures_of_node),
        );
        match &self.running {
            Some(running) => figures.extend(running.figures()),
            None => figures.extend(known([last_progress_gauge(self.last_progress)], &[])),
        }
        figures
    }

    fn is_operation_running(&self) -> bool {
        self.running.is_some() || self.unfinished.iter().any(|past| past.state() == State::Running)
    }

    fn count_unguarded(&self) -> Option<usize> {
        let is_being_emptied =
            |node: &&NodeStatus| node.class == NodeClass::Leaving && node.replicas != Some(0);
        let marked = self.nodes.iter().filter(is_being_emptied).count();
        self.rows.map(|_| if self.is_operation_running() { 0 } else { marked })
    }
}

fn last_progress_gauge(at: Option<Timestamp>) -> Gauge {
    (
        "kwdb_operation_last_progress_timestamp_seconds",
        "The time of its last progress",
        at.map(|at| at.as_second() as f64),
    )
}

fn figures_of_node(node: &NodeStatus) -> Vec<Figure> {
    let host = node.host.as_ref().map(ToString::to_string).unwrap_or_default();
    let gauges = [
        ("kwdb_node_live", "1 if the node is live", node.live.map(f64::from)),
        ("kwdb_node_decommissioning", "1 if the node is marked", node.decommissioning.map(f64::from)),
        ("kwdb_node_replicas", "The replicas on the node", node.replicas.map(|count| count as f64)),
        ("kwdb_node_disk_usage_ratio", "The used part of the node's fullest store", node.disk_usage()),
    ];
    known(gauges, &[("node", node.id.0.to_string()), ("host", host)])
}

impl Snapshot {
    /// Returns the figures of the operation.
    pub fn figures(&self) -> Vec<Figure> {
        let gauges = [
            ("kwdb_operation_done_ratio", "The part of the operation that is done", Some(self.fraction)),
            (
                "kwdb_operation_left_seconds",
                "The estimated time until it ends",
                self.eta.map(|eta| eta.as_secs_f64()),
            ),
            ("kwdb_operation_step", "The number of its current step", Some(self.step as f64)),
            ("kwdb_operation_steps", "The number of its steps", Some(self.of as f64)),
            (
                "kwdb_operation_replicas_left",
                "The replicas on the nodes that it is emptying",
                self.replicas.map(|(left, _)| left as f64),
            ),
            ("kwdb_operation_warnings", "The warnings of its current run", Some(self.warnings.len() as f64)),
            last_progress_gauge(self.last_progress),
        ];
        known(gauges, &[])
    }
}
