//! The signals that ask the program to stop: Ctrl-C, SIGTERM and a closed terminal.

use std::time::{Duration, Instant};

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;

/// Signals within this time count as one. `timeout` signals both the process and its group.
const DEBOUNCE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum StopSignal {
    /// Ctrl-C or SIGTERM.
    Request,
    /// The terminal has closed.
    Hangup,
}

/// Listens for stop signals. A signal that arrives between calls to `next` is not lost.
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
    /// The time of the last signal that `next` returned.
    last: Option<Instant>,
}

impl StopSignals {
    /// Installs the handlers. SIGHUP gets none if the process ignores it, as under `nohup`.
    pub(crate) fn watch() -> Result<Self, Failure> {
        let watch =
            |kind| signal(kind).map_err(|e| Failure::other(format!("signals cannot be watched: {e}")));
        Ok(Self {
            interrupt: watch(SignalKind::interrupt())?,
            terminate: watch(SignalKind::terminate())?,
            hangup: if ignores_hangup() { None } else { Some(watch(SignalKind::hangup())?) },
            last: None,
        })
    }

    /// Waits for the next signal. A closed terminal sends SIGHUP more than once, so SIGHUP is ignored after
    /// any first signal.
    pub(crate) async fn next(&mut self) -> StopSignal {
        loop {
            let signal = tokio::select! {
                // The end of a session may send SIGTERM together with SIGHUP.
                biased;
                Some(()) = async { self.hangup.as_mut()?.recv().await } => StopSignal::Hangup,
                _ = self.interrupt.recv() => StopSignal::Request,
                _ = self.terminate.recv() => StopSignal::Request,
            };

            // Signals in quick succession count as one.
            if self.last.is_none_or(|last| last.elapsed() >= DEBOUNCE) {
                self.hangup = None;
                self.last = Some(Instant::now());
                return signal;
            }
        }
    }
}

/// `true` if this process was started with SIGHUP ignored, as by `nohup`.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // SIGHUP is signal 1, the lowest bit.
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}
