//! Certificates of a host that joins a secure cluster.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::PortError;
use crate::fact::Fact;
use crate::host_facts::AuthorityFacts;
use crate::request::Certificates;
use crate::topology::HostName;

/// A request to install certificates on a host.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CertifyHost {
    /// The host.
    pub host: HostName,
    /// Method of creating the certificates. Never [`Present`](Certificates::Present).
    pub method: Certificates,
    /// Fingerprint of the cluster's certificate authority (CA).
    pub authority: String,
    /// Names and IP addresses that the node certificate must cover. It may cover more.
    pub names: Vec<String>,
    /// Tag in the names of all temporary files and of the backup directory for the old certificates.
    pub tag: String,
    /// `true` if the host had no certificates before. Restoring then removes the new ones.
    pub fresh: bool,
    /// Topmost directory of the certificate path that did not exist before ([`CertificateFacts::missing`]).
    /// Restoring also removes this directory and its subdirectories, if they are empty.
    pub made: Option<String>,
    /// Current time on the caller's clock.
    pub now: Timestamp,
    /// Time limit for the whole action.
    pub deadline: Duration,
}

/// Progress of a certificate installation.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateState {
    /// Nothing was replaced.
    #[default]
    Untouched,
    /// The installation was interrupted. The next action completes it first.
    Half,
    /// The old certificates were replaced and backed up.
    Installed,
}

/// State of the certificate files on a host.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct CertificateFacts {
    /// Progress of the installation.
    pub state: CertificateState,
    /// Node certificate files that exist, such as `node.crt`, or the archive to create them from.
    pub present: Vec<String>,
    /// Reasons why a node of the cluster cannot use these files, one line each. Empty if it can.
    pub faults: Vec<String>,
    /// Paths of the temporary files that this installation left behind. Includes a directory that it created
    /// ([`CertifyHost::made`]) if that directory is empty.
    pub leftovers: Vec<String>,
    /// Paths left behind by an interrupted `deploy.sh join`: the script's backups and the CA's private key.
    /// They are not removed while the join is still running.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remains: Vec<String>,
    /// Description of the `deploy.sh join` that is running on the host, or the reason why this is unknown.
    /// `None` if no join is running. A running join cleans up after itself, and nothing is restored until it
    /// ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joining: Option<Fact<String>>,
    /// Path of the backup of the old certificates, even if there is no backup yet.
    pub kept: String,
    /// Topmost directory of the certificate path that does not exist, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<String>,
}

/// Inspects, installs and restores the certificates of hosts that join a secure cluster.
///
/// # Wrapping it
/// Implement the required methods, and return the inner port from [`wrapped`](Self::wrapped). The other
/// methods then reach it too.
#[cfg_attr(feature = "mock", mockall::automock)]
#[async_trait]
pub trait CertificateControl: Debug + Send + Sync {
    /// Returns the implementation that this one wraps. The default returns `None`.
    ///
    /// If it returns one, every provided method forwards to it instead of doing what its documentation says.
    /// A wrapper that implements this and the required methods therefore loses nothing, even when a later
    /// release adds methods.
    fn wrapped(&self) -> Option<Arc<dyn CertificateControl>> {
        None
    }

    /// Returns `true` if a certificate issuer is configured. Without one, [`authority`](Self::authority)
    /// fails. The default returns `true`.
    fn issues(&self) -> bool {
        self.wrapped().is_none_or(|inner| inner.issues())
    }

    /// Inspects the CA and the certificates that the members on these hosts trust. Read-only. A member that
    /// cannot be queried is reported as unknown in the result.
    async fn authority(&self, members: &[HostName]) -> Result<AuthorityFacts, PortError>;

    /// Inspects the certificate files on the host. Read-only.
    async fn look(&self, job: &CertifyHost) -> Result<CertificateFacts, PortError>;

    /// Creates certificates and installs all of them or none, keeping a backup of the old ones. Durable on
    /// `Ok`. May be repeated, and first completes an interrupted installation. After an error the old
    /// certificates are in place, unless the error kind indicates that the action
    /// [may have been done](super::PortErrorKind::may_have_been_done). Dropping the future may leave the
    /// installation incomplete.
    async fn install(&self, job: &CertifyHost) -> Result<(), PortError>;

    /// Restores the old certificates, or removes the new ones if there were none, and removes all temporary
    /// files. May be repeated. Once a node has been started on the host, this is called only if
    /// [`look`](Self::look) reports an archive or [remains](CertificateFacts::remains), and it removes or
    /// restores only those.
    async fn restore(&self, job: &CertifyHost) -> Result<(), PortError>;

    /// Removes the temporary files of interrupted installations from every location. May be repeated.
    async fn clean(&self, job: &CertifyHost) -> Result<(), PortError>;
}
