//! Measurements of real clusters: KWDB V3.2.1 without its time-series engine, insecure, with all nodes on one
//! two-core machine. The data was a table of small rows, besides the 57 system ranges. Each run began on a
//! freshly started copy of one settled cluster.
//!
//! The figures were transcribed from the recordings of those runs. `moves` counts the pairs of `add/range
//! under-replicated` rows in `system.rangelog`.

/// A removal by the documented procedure: one `kwbase node decommission` for each step, in sequence.
pub(crate) struct Removal {
    pub(crate) nodes: u32,
    /// Number of ranges of the table.
    pub(crate) table: u32,
    /// The nodes of each step.
    pub(crate) steps: &'static [&'static [u32]],
    pub(crate) moves: u64,
    /// From the first mark to the last node's stop.
    pub(crate) seconds: f64,
}

/// Six nodes with 326 to 346 replicas each, at the scanner's own pace. This run and the next ran at the same
/// time.
pub(crate) const TWO_IN_TURN: Removal =
    Removal { nodes: 6, table: 600, steps: &[&[5], &[6]], moves: 717, seconds: 1535.9 };
pub(crate) const TWO_TOGETHER: Removal =
    Removal { nodes: 6, table: 600, steps: &[&[5, 6]], moves: 616, seconds: 786.8 };

/// The same cluster with `KWBASE_SCAN_MAX_IDLE_TIME=50ms`. This run and the next ran at the same time, and
/// saturated the machine.
pub(crate) const THREE_TOGETHER: Removal =
    Removal { nodes: 6, table: 600, steps: &[&[4, 5, 6]], moves: 957, seconds: 441.2 };
pub(crate) const THREE_IN_TURN: Removal =
    Removal { nodes: 6, table: 600, steps: &[&[4], &[5], &[6]], moves: 1205, seconds: 483.8 };
/// Combined moves per second of those two runs. The rate was the same while both ran (957 and 711 in 432 s)
/// and after one had ended (494 in 119 s).
pub(crate) const MACHINE_MOVES_PER_SECOND: f64 = 4.0;

/// Four nodes to three, with 353 replicas on the leaving node, on an otherwise idle machine.
pub(crate) const ONE_OF_FOUR: Removal =
    Removal { nodes: 4, table: 400, steps: &[&[3]], moves: 355, seconds: 773.5 };
/// Samples of that run: seconds since the mark, and replicas left.
pub(crate) const REPLICAS_LEFT_OVER_TIME: [(u64, u64); 5] =
    [(0, 353), (61, 207), (121, 104), (301, 41), (480, 29)];
/// Seconds from the mark until the node was empty, on the same data, when all its ranges were sent to their
/// leaseholders' replicate queues (three at a time, in two rounds).
pub(crate) const SECONDS_TO_EMPTY_IF_ENQUEUED: f64 = 34.5;
/// Seconds from the mark until the first range was sent: a wait of six seconds, then a read of the view
/// `ranges`, which looks up every lease. (By 14.6 s, 20 replicas had left.)
pub(crate) const SECONDS_TO_FIRST_ENQUEUE: f64 = 13.4;

/// Uptime of the nodes at the first mark. It was not recorded, so it is fitted to the number of ranges left
/// after five minutes of [`ONE_OF_FOUR`].
pub(crate) const UP_SECONDS: u64 = 24;

/// A fifth node joins four with 492 to 494 replicas each. Each pair is the seconds since its start, and the
/// largest relative deviation of any store from the mean. It reached 0.05 at 581.7 s, but other measurements
/// were loading the machine by then.
pub(crate) const NEW_NODE_BALANCE: [(f64, f64); 3] = [(209.2, 0.5), (300.8, 0.2), (347.4, 0.1)];
