//! Lets the calls of a port fail for a while, although its peer can be reached.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::core::ports::{PortError, PortErrorKind};

use crate::action::{Call, Flaw};
use crate::probe::Probe;

/// The longest pause between two attempts of the library.
const LONGEST_PAUSE: Duration = Duration::from_secs(32);

#[derive(Debug)]
pub(crate) struct FailingCalls {
    call: Call,
    flaw: Flaw,
    length: Duration,
    changes_before: usize,
    /// `None` before the first failure.
    until: Option<Timestamp>,
}

impl Probe {
    pub(crate) fn plan_failures(&self, call: Call, flaw: Flaw, seconds: u64) {
        let mut record = self.record();
        let length = Duration::from_secs(seconds);
        record.failing_calls =
            Some(FailingCalls { call, flaw, length, changes_before: record.changes, until: None });
    }

    pub(crate) async fn call<T>(
        &self,
        call: Call,
        effect: impl Future<Output = Result<T, PortError>>,
    ) -> Result<T, PortError> {
        let Some(flaw) = self.flaw_of(call) else { return effect.await };
        if flaw.has_effect {
            effect.await?;
        }

        if matches!(call, Call::Reads | Call::Recommissions) {
            self.record().timing.guarded_from = Some(self.world.now() + LONGEST_PAUSE);
        }

        let kind = match flaw {
            Flaw { has_effect: true, is_transient: true } => PortErrorKind::ConnectionLost,
            Flaw { has_effect: true, is_transient: false } => PortErrorKind::Other,
            Flaw { has_effect: false, is_transient: true } => PortErrorKind::Unreachable,
            Flaw { has_effect: false, is_transient: false } => PortErrorKind::CommandFailed,
        };
        Err(PortError::new(kind, "the test lets this call fail"))
    }

    fn flaw_of(&self, call: Call) -> Option<Flaw> {
        let mut record = self.record();
        let changes = record.changes;
        let failing = record.failing_calls.as_mut().filter(|failing| failing.call == call)?;
        if call == Call::Reads && changes == failing.changes_before {
            return None;
        }

        let now = self.world.now();
        let until = *failing.until.get_or_insert(now + failing.length);
        (now < until).then_some(failing.flaw)
    }
}
