//! Tracks a transport's running commands, so that a program can wait for them before it exits.

use std::collections::BTreeSet;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use tokio::sync::watch;

/// The channel's value lists the hosts on which a cancelled command could not be terminated. Each running
/// command holds a receiver.
#[derive(Clone, Debug, Default)]
pub(crate) struct Running(watch::Sender<BTreeSet<String>>);

impl Running {
    /// Counts a command as running until the result is dropped.
    pub(crate) fn begin(&self) -> impl Send + use<> {
        self.0.subscribe()
    }

    /// Records that a cancelled command may still be running on `host`.
    pub(crate) fn record_leftover_on(&self, host: String) {
        self.0.send_modify(|hosts| {
            hosts.insert(host);
        });
    }

    pub(crate) async fn wait_idle(&self) -> Result<(), PortError> {
        self.0.closed().await;
        let hosts = Vec::from_iter(self.0.send_replace(BTreeSet::new()));
        if hosts.is_empty() {
            return Ok(());
        }

        let message = format!(
            "a command may still run on '{}', because the host did not confirm its end: end it \
             there, or wait for its deadline",
            hosts.join("', '")
        );
        Err(PortError::new(PortErrorKind::Deadline, message))
    }
}
