//! Lets several tasks sleep on the virtual clock of one world.
//!
//! A running operation advances that clock itself. When no task can run, the test jumps to the end of the
//! next sleep.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::sim::World;
use tokio::sync::Notify;

/// Tokio's paused time passes only while all tasks wait. This outlasts the library's short timers.
const IDLE: Duration = Duration::from_millis(1100);

#[derive(Debug)]
pub(super) struct Timeline {
    world: World,
    wakes: Mutex<BTreeSet<Timestamp>>,
}

impl Timeline {
    pub(super) fn new(world: &World) -> Self {
        Self { world: world.clone(), wakes: Mutex::default() }
    }

    pub(super) async fn sleep(&self, time: Duration) {
        let until = self.world.now() + time;
        self.wakes.lock().unwrap().insert(until);

        let due = Arc::new(Notify::new());
        let notifier = due.clone();
        self.world.at(until, move |_| notifier.notify_one());
        due.notified().await;
    }

    pub(super) async fn run_for(&self, time: Duration) {
        self.run_until(self.sleep(time)).await;
    }

    pub(super) async fn run_until<T>(&self, event: impl Future<Output = T>) -> T {
        let mut event = pin!(event);
        loop {
            if let Ok(result) = tokio::time::timeout(IDLE, &mut event).await {
                return result;
            }

            let next = self.wakes.lock().unwrap().pop_first();
            self.world.advance_to(next.unwrap_or(Timestamp::MIN));

            let now = self.world.now();
            self.wakes.lock().unwrap().retain(|wake| *wake > now);
        }
    }
}
