//! The comparison of an operation, which keeps its place while the driver does other work.

use std::sync::{Arc, Mutex, PoisonError};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};

use crate::comparison::{Comparison, EqualRanges, Scope};
use crate::execute::event::Progress;
use crate::execute::machine::CompareOrder;
use crate::observe::compare::{Compare, Keeper, Outbox, extrapolate};
use crate::ports::Ports;
use crate::util::time::later;

const REPORT_INTERVAL: SignedDuration = SignedDuration::from_secs(2);

/// Dropping this abandons the comparison.
pub(super) struct RunningComparison {
    /// The mutex is never locked. It keeps an operation `Sync`.
    future: Mutex<BoxFuture<'static, Comparison>>,
    tally: Arc<Mutex<Tally>>,
    outbox: Outbox,
    began: Timestamp,
    next_report: Timestamp,
}

#[derive(Clone, Copy)]
struct Tally {
    counted: usize,
    of: usize,
    /// The ranges that had a good count already, and so have taken no time.
    reused: Option<usize>,
}

impl RunningComparison {
    pub(super) fn start(ports: &Ports, order: &CompareOrder) -> Self {
        let began = ports.clock.now();
        let tally = Arc::new(Mutex::new(Tally { counted: 0, of: order.ranges, reused: None }));
        let outbox = Outbox::default();

        let CompareOrder { gateway, effort, earlier, counts, .. } = order.clone();
        let keeper = Keeper::new(counts, outbox.clone());
        let ports = ports.clone();
        let shared_tally = tally.clone();
        let future = async move {
            let control = async { ports.control.clone() }.boxed();
            let on_progress = &mut |counted: usize, of| {
                let mut tally = shared_tally.lock().unwrap_or_else(PoisonError::into_inner);
                *tally = Tally { counted, of, reused: tally.reused.or(Some(counted)) };
            };
            let earlier = earlier.as_deref();
            Compare { ports: &ports, control, effort, earlier, doubted: &[], scope: Scope::All, on_progress }
                .run_through(&gateway, keeper)
                .await
        };
        Self {
            future: Mutex::new(future.boxed()),
            tally,
            outbox,
            began,
            next_report: later(began, REPORT_INTERVAL),
        }
    }

    /// Continues the comparison. The future may be dropped without a loss.
    pub(super) async fn finish(&mut self) -> Comparison {
        self.future.get_mut().unwrap_or_else(PoisonError::into_inner).await
    }

    /// Returns the counts that are ready for the journal.
    pub(super) fn take_batches(&self) -> Vec<EqualRanges> {
        self.outbox.take()
    }

    pub(super) fn next_report(&self) -> Timestamp {
        self.next_report
    }

    pub(super) fn report_if_due(&mut self, now: Timestamp) -> Option<Progress> {
        if now < self.next_report {
            return None;
        }
        self.next_report = later(now, REPORT_INTERVAL);

        let Tally { counted, of, reused } = *self.tally.lock().unwrap_or_else(PoisonError::into_inner);
        let took = now.duration_since(self.began);
        let newly_counted = counted.saturating_sub(reused.unwrap_or_default());
        let is_under_way = 0 < newly_counted && counted < of;
        let eta = if is_under_way { extrapolate(took, newly_counted, of - counted) } else { None };
        Some(Progress::Comparing { counted, of, eta })
    }
}
