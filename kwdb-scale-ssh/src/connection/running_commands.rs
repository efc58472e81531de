//! Tracks a transport's running commands, so that a program can wait for them before it exits.

use std::collections::BTreeSet;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use tokio::sync::watch;

/// The channel's value lists the hosts on which a cancelled command could not be terminated. Each running
/// command holds a receiver.
#[derive(Clone, Debug, Default)]
pub(crate) struct Running {
    leftover_hosts: watch::Sender<BTreeSet<String>>,
}

impl Running {
    /// Counts a command as running until the result is dropped.
    pub(crate) fn begin(&self) -> impl Send + use<> {
        self.leftover_hosts.subscribe()
    }

    pub(crate) fn record_leftover_on(&self, host: String) {
        self.leftover_hosts.send_modify(|hosts| {
            hosts.insert(host);
        });
    }

    /// Waits until no command runs. Fails, only once, if a cancelled command could not be terminated.
    pub(crate) async fn wait_idle(&self) -> Result<(), PortError> {
        // `leftover_hosts` is a watch channel. Each running command holds a receiver, so it closes when the
        // last one ends.
        self.leftover_hosts.closed().await;
        // Its value lists the hosts where a cancelled command may still run. Empty it, so that they are not
        // reported again.
        let hosts = Vec::from_iter(self.leftover_hosts.send_replace(BTreeSet::new()));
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
