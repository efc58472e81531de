//! The comparison of an operation, which keeps its place while the driver does other work.

use std::sync::{Arc, Mutex, PoisonError};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};

use super::{Compare, extrapolate};
use crate::comparison::Comparison;
use crate::execute::event::Progress;
use crate::execute::machine::CompareOrder;
use crate::ports::Ports;
use crate::util::time::later;

const REPORT_INTERVAL: SignedDuration = SignedDuration::from_secs(2);

/// Dropping this abandons the comparison.
pub(in crate::execute::io) struct RunningComparison {
    /// The mutex is never locked. It keeps an operation `Sync`.
    future: Mutex<BoxFuture<'static, Comparison>>,
    /// The number of ranges that were counted, and the number of all.
    tally: Arc<Mutex<(usize, usize)>>,
    began: Timestamp,
    next_report: Timestamp,
}

impl RunningComparison {
    pub(in crate::execute::io) fn start(ports: &Ports, order: &CompareOrder) -> Self {
        let began = ports.clock.now();
        let tally = Arc::new(Mutex::new((0, order.ranges)));

        let CompareOrder { gateway, effort, earlier, doubted, .. } = order.clone();
        let ports = ports.clone();
        let shared_tally = tally.clone();
        let future = async move {
            let control = async { ports.control.clone() }.boxed();
            let on_progress = &mut |counted, all| {
                *shared_tally.lock().unwrap_or_else(PoisonError::into_inner) = (counted, all);
            };
            let earlier = earlier.as_deref();
            Compare { ports: &ports, control, effort, earlier, doubted: &doubted, tables: None, on_progress }
                .run_through(&gateway)
                .await
        };
        Self { future: Mutex::new(future.boxed()), tally, began, next_report: later(began, REPORT_INTERVAL) }
    }

    /// Continues the comparison. The future may be dropped without a loss.
    pub(in crate::execute::io) async fn finish(&mut self) -> Comparison {
        self.future.get_mut().unwrap_or_else(PoisonError::into_inner).await
    }

    pub(in crate::execute::io) fn next_report(&self) -> Timestamp {
        self.next_report
    }

    pub(in crate::execute::io) fn report_if_due(&mut self, now: Timestamp) -> Option<Progress> {
        if now < self.next_report {
            return None;
        }
        self.next_report = later(now, REPORT_INTERVAL);

        let (counted, of) = *self.tally.lock().unwrap_or_else(PoisonError::into_inner);
        let took = now.duration_since(self.began);
        let is_under_way = 0 < counted && counted < of;
        let eta = if is_under_way { extrapolate(took, counted, of - counted) } else { None };
        Some(Progress::Comparing { counted, of, eta })
    }
}
