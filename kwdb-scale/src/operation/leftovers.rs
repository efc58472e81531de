//! Removes the certificate files that interrupted operations left on hosts.

use std::fmt;

use kwdb_scale_core::execute::{Remains, clean_certificates};
use kwdb_scale_core::topology::HostName;
use kwdb_scale_core::warning::{Warning, WarningKind};

use crate::access::expected;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::{History, Past};

/// # Cleaning up after older operations
impl Cluster {
    /// Removes the certificates and private keys that interrupted operations left on reachable hosts.
    /// [`start`](Self::start) also does this.
    ///
    /// If the future is dropped, the remaining files stay until the next call.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), Box<dyn std::error::Error>> {
    /// for leftover in cluster.tidy().await? {
    ///     println!("{leftover}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Busy`] while an operation runs.
    pub async fn tidy(&self) -> Result<Vec<Leftover>, Error> {
        let history = self.history().await?;
        if history.not_ended().iter().all(|past| past.ledger().certified.is_empty()) {
            return Ok(Vec::new());
        }

        // The text labels the lock for other processes.
        let lock = self.lock("what older operations have left").await?;
        // Read the history again under the lock, because another process may have run an operation meanwhile.
        let history = lock.unlock_on_error(async { self.history_of(&self.id().await?).await }).await?;
        let leftovers = self.remove_leftovers(&history).await;
        lock.unlock().await;
        Ok(leftovers)
    }

    /// Tries to remove the certificate files of unfinished operations, and returns the result for each host
    /// that had some. The caller holds the lock.
    pub(super) async fn remove_leftovers(&self, history: &History) -> Vec<Leftover> {
        let mut found = Vec::new();
        for past in history.not_ended().into_iter().filter(|past| !past.ledger().certified.is_empty()) {
            let ports = self.ports_in(Some(expected::by_plan(&past.ledger().plan, &past.ledger().gateways)));
            let Some(certificates) = &ports.certificates else { continue };

            let by_host = clean_certificates(past.ledger(), &**certificates, ports.clock.now()).await;
            for (host, remains) in by_host {
                let (what, why) = match remains {
                    Remains::Removed(what) => (what, None),
                    Remains::Left { what, why } => (what, Some(why)),
                    _ => continue,
                };
                found.push(Leftover { by: past.clone(), host, what, why });
            }
        }
        found
    }
}

/// Certificate files that an interrupted operation left on a host.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Leftover {
    /// The operation.
    pub by: Past,
    /// The host that the certificates are for.
    pub host: HostName,
    /// The paths and their hosts. Empty if they are unknown.
    pub what: Vec<String>,
    /// The reason why the files remain. `None` if they were removed.
    pub why: Option<String>,
}

impl Leftover {
    pub(super) fn warning(&self) -> Option<Warning> {
        // There is a reason only if the files could not be removed.
        let why = self.why.as_ref()?;
        let text = format!(
            "of the certificates that plan {} made for host {}, {} is left, with private keys: {why}",
            self.by.ledger().plan.id,
            self.host,
            self.paths()
        );
        Some(Warning::new(WarningKind::KeysLeft, text))
    }

    fn paths(&self) -> String {
        if self.what.is_empty() { "unknown files".to_owned() } else { self.what.join(", ") }
    }
}

impl fmt::Display for Leftover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(warning) = self.warning() {
            return warning.fmt(f);
        }

        let plan = &self.by.ledger().plan.id;
        write!(
            f,
            "removed what plan {plan} had left for the certificates of host {}: {}",
            self.host,
            self.paths()
        )
    }
}
