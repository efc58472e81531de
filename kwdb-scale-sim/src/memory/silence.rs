//! Calls that get no answer.
//!
//! Virtual time passes in small steps while such a call waits. So the caller's other calls and timers run
//! beside it, as they do on a real network.

use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::topology::{Address, HostName};

use super::{SimHost, World};

const STEP: Duration = Duration::from_millis(100);
/// The time after which a connection to a silent host is given up.
const HOST_TIMEOUT: Duration = Duration::from_secs(20);

/// Counts a call as silent until it ends or is cancelled.
struct SilentCall<'a>(&'a World);

impl Drop for SilentCall<'_> {
    /// Stops counting the call among those that wait for an answer.
    fn drop(&mut self) {
        self.0.silent_calls().fetch_sub(1, Ordering::Relaxed);
    }
}

impl World {
    /// Waits for an answer from `address` that never comes, and returns the error.
    pub(super) async fn time_out(&self, address: &Address, deadline: Duration) -> PortError {
        self.wait_for_answer(self.now() + deadline).await;
        PortError::new(PortErrorKind::Deadline, format!("{address} did not answer in time"))
    }

    /// Lets a call take until this time, while other calls and deadlines go on.
    pub async fn wait_for_answer(&self, until: jiff::Timestamp) {
        // The clock advances in small steps while this count is above zero. Dropping `_call` lowers it.
        self.silent_calls().fetch_add(1, Ordering::Relaxed);
        let _call = SilentCall(self);

        while self.now() < until {
            self.let_time_pass(STEP).await;
        }
    }

    /// Fails after `deadline` if the operator's packets to a node are dropped.
    pub(super) async fn connect_to_node(
        &self,
        address: &Address,
        deadline: Duration,
    ) -> Result<(), PortError> {
        let is_hidden = self.cluster().is_node_hidden_from_operator(address);
        if is_hidden { Err(self.time_out(address, deadline).await) } else { Ok(()) }
    }

    /// Returns a host, or fails after a while if the operator's packets to it are dropped.
    pub(super) async fn connect_to_host(&self, name: &HostName) -> Result<SimHost, PortError> {
        let host = self.host(name)?;
        if !self.cluster().is_host_hidden_from_operator(&host.address) {
            return Ok(host);
        }

        self.time_out(&host.address, HOST_TIMEOUT).await;
        Err(PortError::new(PortErrorKind::Unreachable, format!("host {name} did not answer in time")))
    }

    /// Lets the other futures of the task run. They advance the time as they sleep or query. If none does,
    /// this advances it by `step`.
    pub(super) async fn let_time_pass(&self, step: Duration) {
        let before = self.now();
        // Another future may need several turns before it moves the clock.
        for _ in 0..3 {
            yield_once().await;
            if self.now() != before {
                return;
            }
        }
        self.advance(step);
    }
}

/// Yields once, so that the other futures of the task run. This needs no particular runtime.
pub(super) async fn yield_once() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
