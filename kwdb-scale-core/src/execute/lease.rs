//! Tracks the operation lock, so that no action is based on facts from before its lease expired.

use jiff::{SignedDuration, Timestamp};

use crate::journal::ActResult;
use crate::ports::{Clock, LockGuard, PortError, PortErrorKind};
use crate::time::later;

/// Time for which an operation waits for an expired lease to be renewed.
const GRACE: SignedDuration = SignedDuration::from_secs(15);

/// The operation lock, and what the driver knows about its lease.
pub(super) struct Lease {
    pub(super) guard: Box<dyn LockGuard>,
    lapses: u32,
    expired_since: Option<Timestamp>,
    /// `true` if the lease has expired since the last poll began.
    is_stale: bool,
}

impl Lease {
    pub(super) fn new(guard: Box<dyn LockGuard>) -> Self {
        Self { guard, lapses: 0, expired_since: None, is_stale: false }
    }

    /// Reads the state of the lease. Returns `true` if it has expired since the last poll began.
    ///
    /// Fails if the lock is lost or, unless `is_guarding`, if the lease stays expired.
    pub(super) fn check(&mut self, clock: &dyn Clock, is_guarding: bool) -> Result<bool, PortError> {
        match self.guard.lapses() {
            Ok(lapses) => {
                self.is_stale |= lapses != self.lapses;
                (self.lapses, self.expired_since) = (lapses, None);
            }
            Err(error) => {
                let now = clock.now();
                let is_late = now >= later(*self.expired_since.get_or_insert(now), GRACE);
                if !error.kind().is_transient() || is_late && !is_guarding {
                    return Err(error);
                }
                self.is_stale = true;
            }
        }
        Ok(self.is_stale)
    }

    /// Notes that a poll begins. Returns `false` if the lease is expired, so that the poll must only read.
    pub(super) fn begin_poll(&mut self) -> bool {
        self.is_stale = self.expired_since.is_some();
        !self.is_stale
    }

    /// Makes the lease outlast an action. Returns the result of the action if it must not begin.
    pub(super) async fn cover(
        &mut self,
        clock: &dyn Clock,
        length: SignedDuration,
    ) -> Result<Option<ActResult>, PortError> {
        let failed = |kind, message: String| Ok(Some(ActResult::Failed { kind, message }));
        match self.guard.extend(length.unsigned_abs()).await {
            Err(error) if error.kind() == PortErrorKind::Unsupported => {
                if self.guard.held_until().is_some_and(|until| until < later(clock.now(), length)) {
                    let message = format!(
                        "the lease of the operation lock does not outlast the action's deadline; make it last \
                         {length:#}, or implement LockGuard::extend"
                    );
                    return failed(PortErrorKind::Denied, message);
                }
            }
            extended => extended?,
        }
        if self.check(clock, false)? {
            self.guard.shorten();
            // The step retries a transient failure after its next poll.
            let message = "it was not begun, because the lease of the operation lock had expired".to_owned();
            return failed(PortErrorKind::Unreachable, message);
        }
        Ok(None)
    }
}
