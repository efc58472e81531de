//! A clock for tests with real sockets and processes, on which no deadline expires because the machine is slow.
//!
//! tokio moves a paused clock only while its runtime has nothing to do, and no blocking task runs.
#![allow(dead_code, reason = "every test program uses its part")]

use std::cell::Cell;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;

/// Real time after which a wait fails. Only a failing test waits for so long.
pub(crate) const PATIENCE: Duration = Duration::from_secs(300);

const TICK: Duration = Duration::from_millis(5);

thread_local! {
    static IS_TICKING: Cell<bool> = const { Cell::new(false) };
}

/// Lets tokio's clock pass one tick at a time, when the test waits, and never faster than real time. A client
/// and a server in the test's own runtime then always have time to talk.
///
/// The runtime must have one thread. A second call does nothing.
pub(crate) fn count_only_idle_time() {
    if IS_TICKING.replace(true) {
        return;
    }

    tokio::time::pause();
    let ticking = Ticking;
    tokio::spawn(async move {
        let _ticking = ticking;
        loop {
            sleep_in_real_time().await;
            tokio::time::sleep(TICK).await;
        }
    });
}

/// Keeps the clock still until another process has done its part.
pub(crate) async fn hold_clock_until(what: &str, has_happened: impl Fn() -> bool) {
    count_only_idle_time();
    let (_hold, release) = mpsc::channel::<()>();
    spawn_blocking(move || release.recv());

    let start = Instant::now();
    while !has_happened() {
        assert!(start.elapsed() < PATIENCE, "gave up waiting until {what}");
        sleep_in_real_time().await;
    }
}

/// Runs a call whose deadline is [`PATIENCE`], and lets that expire as soon as `has_begun` holds.
pub(crate) async fn expire_once<T>(has_begun: impl Fn() -> bool, call: impl Future<Output = T>) -> T {
    let expire = async {
        hold_clock_until("the other process has acted", has_begun).await;
        // The process can be faster than the task that supervises it, which has then not set its timer yet.
        sleep_in_real_time().await;
        // A timer rounds its deadline up, and the clock may be held afterwards.
        tokio::time::advance(PATIENCE + TICK).await;
        std::future::pending().await
    };

    tokio::select! {
        biased;
        result = expire => result,
        result = call => result,
    }
}

/// Runs a call that waits only for another process, while the clock stands still.
pub(crate) async fn without_deadlines<T>(call: impl Future<Output = T>) -> T {
    expire_once(|| false, call).await
}

async fn sleep_in_real_time() {
    // This fails only while the runtime shuts down.
    let _ = spawn_blocking(|| std::thread::sleep(TICK)).await;
}

/// Ends with its runtime, because the next test may run on the same thread.
struct Ticking;

impl Drop for Ticking {
    fn drop(&mut self) {
        IS_TICKING.set(false);
    }
}
