//! Helpers for the suites: polling, queries and assertions.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::ports::{Clock, FactSource, PortError, PortErrorKind};
use kwdb_scale_core::rows::{LivenessRow, NodeRow, Query, RangeRow, Rows};
use kwdb_scale_core::topology::Address;

/// Timeout in real time. Long enough for a busy machine, so only a failing test reaches it.
pub(super) const TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for the cluster's background work, such as moving replicas.
pub(super) const CLUSTER_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);
const POLL_INTERVAL: SignedDuration = SignedDuration::from_millis(250);

/// A real-time clock on tokio, for tests that use network ports. Programs should use the clock of
/// `kwdb-scale-local`.
#[derive(Clone, Copy, Debug)]
pub struct WallClock {
    start_time: Timestamp,
    start_instant: tokio::time::Instant,
}

impl Default for WallClock {
    fn default() -> Self {
        Self { start_time: Timestamp::now(), start_instant: tokio::time::Instant::now() }
    }
}

#[async_trait]
impl Clock for WallClock {
    fn now(&self) -> Timestamp {
        self.start_time + self.start_instant.elapsed()
    }

    async fn sleep_until(&self, until: Timestamp) {
        let left = Duration::try_from(until.duration_since(self.now())).unwrap_or_default();
        tokio::time::sleep(left).await;
    }
}

pub(super) async fn wait_until<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(answer) = ask().await {
            return answer;
        }
        assert!(start.elapsed() < TIMEOUT, "gave up waiting until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub(super) async fn wait_on_clock<T>(
    clock: &dyn Clock,
    what: &str,
    mut ask: impl AsyncFnMut() -> Option<T>,
) -> T {
    let end = clock.now() + CLUSTER_TIMEOUT;
    loop {
        if let Some(answer) = ask().await {
            return answer;
        }
        assert!(clock.now() < end, "gave up waiting until {what}");
        clock.sleep_until(clock.now() + POLL_INTERVAL).await;
    }
}

pub(super) fn expect_ok<T>(what: &str, result: Result<T, PortError>) -> T {
    result.unwrap_or_else(|error| panic!("{what}: {:?}: {}", error.kind(), error.chain()))
}

/// Returns the error of `result`. Panics if the call succeeded, or if the message is not a single line.
pub(super) fn expect_error<T: std::fmt::Debug>(what: &str, result: Result<T, PortError>) -> PortError {
    match result {
        Ok(value) => panic!("{what} must fail, and gave {value:?}"),
        Err(error) => {
            let text = error.to_string();
            assert!(
                !text.trim().is_empty() && !text.contains('\n'),
                "{what}: an error is one line: {text:?}"
            );
            error
        }
    }
}

#[track_caller]
pub(super) fn assert_kind(error: &PortError, expected: PortErrorKind) {
    assert_eq!(error.kind(), expected, "{}", error.chain());
}

pub(super) async fn fetch_rows(facts: &dyn FactSource, gateway: &Address, query: &Query) -> Rows {
    expect_ok(&format!("{query:?} through {gateway}"), facts.fetch(gateway, query).await).rows
}

pub(super) async fn fetch_liveness(facts: &dyn FactSource, gateway: &Address) -> Vec<LivenessRow> {
    match fetch_rows(facts, gateway, &Query::Liveness).await {
        Rows::Liveness(rows) => rows,
        other => panic!("liveness was answered with {other:?}"),
    }
}

pub(super) async fn fetch_nodes(facts: &dyn FactSource, gateway: &Address) -> Vec<NodeRow> {
    match fetch_rows(facts, gateway, &Query::Nodes).await {
        Rows::Nodes(rows) => rows,
        other => panic!("nodes were answered with {other:?}"),
    }
}

pub(super) async fn fetch_ranges(facts: &dyn FactSource, gateway: &Address) -> Vec<RangeRow> {
    match fetch_rows(facts, gateway, &Query::Ranges).await {
        Rows::Ranges(rows) => rows,
        other => panic!("ranges were answered with {other:?}"),
    }
}

pub(super) fn expect_known<'a, T>(what: &str, fact: &'a Fact<T>) -> &'a T {
    match fact {
        Fact::Known(value) => value,
        Fact::Unknown(why) => panic!("{what} is unknown: {why}"),
    }
}
