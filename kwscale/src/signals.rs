//! The signals that would end or suspend the program, and with it the guard.

use std::time::{Duration, Instant};

use futures_util::future::select_all;
use nix::sys::signal::{SigSet, Signal as Number};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;
use crate::terminal::Ui;

/// Signals within this time count as one. `timeout` signals both the process and its group.
const DEBOUNCE: Duration = Duration::from_secs(1);

const REQUESTS: [Number; 7] = [
    Number::SIGINT,
    Number::SIGTERM,
    Number::SIGQUIT,
    Number::SIGUSR1,
    Number::SIGUSR2,
    Number::SIGALRM,
    Number::SIGXCPU,
];

#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum StopSignal {
    /// Ctrl-C, SIGTERM, or another signal that ends a process by default.
    Request,
    /// The terminal has closed.
    Hangup,
}

/// Listens for stop signals. A signal that arrives between calls to `next` is not lost.
pub(crate) struct StopSignals {
    requests: Vec<Signal>,
    hangup: Option<Signal>,
    /// The time of the last signal that `next` returned.
    last: Option<Instant>,
}

impl StopSignals {
    /// Installs the handlers. SIGHUP gets none if the process ignores it, as under `nohup`.
    pub(crate) fn watch() -> Result<Self, Failure> {
        Ok(Self {
            requests: REQUESTS.into_iter().map(watch).collect::<Result<_, _>>()?,
            hangup: if ignores_hangup() { None } else { Some(watch(Number::SIGHUP)?) },
            last: None,
        })
    }

    /// Waits for the next signal. A closed terminal sends SIGHUP more than once, so SIGHUP is ignored after
    /// any first signal.
    pub(crate) async fn next(&mut self) -> StopSignal {
        loop {
            let requests = select_all(self.requests.iter_mut().map(|request| Box::pin(request.recv())));
            let signal = tokio::select! {
                // The end of a session may send SIGTERM together with SIGHUP.
                biased;
                Some(()) = async { self.hangup.as_mut()?.recv().await } => StopSignal::Hangup,
                _ = requests => StopSignal::Request,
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

fn watch(number: Number) -> Result<Signal, Failure> {
    signal(SignalKind::from_raw(number as i32))
        .map_err(|e| Failure::other(format!("signals cannot be watched: {e}")))
}

/// Answers Ctrl-Z with a message from now on.
pub(crate) fn refuse_suspension(ui: Ui) -> Result<(), Failure> {
    let mut suspensions = watch(Number::SIGTSTP)?;
    tokio::spawn(async move {
        while suspensions.recv().await.is_some() {
            let why = "Ctrl-Z is ignored, because a suspended process cannot guard the cluster; to get the terminal \
                       back, press Ctrl-C, and resume with --detach";
            ui.say_unless_stalled(why).await;
        }
    });
    Ok(())
}

/// Keeps a write from suspending a background job under `stty tostop`, and from ending the process at the limit of a
/// file's size. Threads that are started later inherit that.
pub(crate) fn block_signals_of_writes() {
    let _ = SigSet::from_iter([Number::SIGTTOU, Number::SIGXFSZ]).thread_block();
}

/// `true` if this process was started with SIGHUP ignored, as by `nohup`.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // SIGHUP is signal 1, the lowest bit.
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}
