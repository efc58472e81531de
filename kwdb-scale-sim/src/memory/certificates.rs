//! Certificates of the simulated hosts, and the state of their installation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use kwdb_scale_core::canonical::hex;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::ports::{
    AuthorityFacts, CertificateControl, CertificateFacts, CertificateState, CertifyHost, PortError,
    PortErrorKind,
};
use kwdb_scale_core::topology::HostName;

use super::{SimHost, World};
use crate::model::Security;

/// Virtual time that a call takes.
const CALL: Duration = Duration::from_millis(60);
const FILES: [&str; 5] = ["ca.crt", "node.crt", "node.key", "client.root.crt", "client.root.key"];

/// State of the installation of certificates on one host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Installed {
    /// True for each of the node's and root's certificate that existed before the installation.
    before: Option<(bool, bool)>,
    /// The installation was interrupted after its commit point.
    half: bool,
    /// Temporary files are left behind.
    left: bool,
    /// The next installation will be interrupted.
    cut: bool,
    /// An installation created the certificate directory.
    made: bool,
}

/// A `CertificateControl` that issues certificates of the cluster's CA to the simulated hosts.
#[derive(Clone, Debug)]
pub struct SimCertificates(World);

impl SimCertificates {
    pub(crate) fn new(world: &World) -> Self {
        Self(world.clone())
    }

    fn finish(&self, host: &HostName) {
        self.0.edit_host(host, |h| (h.node_certificate, h.root_certificate) = (true, true));
        self.0.installed(host, |i| (i.half, i.left) = (false, false));
    }
}

/// Returns a fake SHA-256 fingerprint of the CA's certificate.
fn fingerprint(security: &Security) -> Fact<String> {
    let Security::Ca(ca) = security else { return Fact::unknown("it is insecure") };
    let digits = hex(ca.as_bytes());
    Fact::Known(format!("{digits:0<64}").chars().take(64).collect())
}

#[async_trait]
impl CertificateControl for SimCertificates {
    fn issues(&self) -> bool {
        matches!(self.0.cluster().config().security, Security::Ca(_))
    }

    async fn authority(&self, members: &[HostName]) -> Result<AuthorityFacts, PortError> {
        self.0.advance(CALL);
        let security = self.0.cluster().config().security.clone();
        let Fact::Known(fingerprint_) = fingerprint(&security) else {
            return Err(PortError::new(PortErrorKind::Config, "the cluster is insecure"));
        };
        let mut trusted = BTreeMap::from([("the operator".to_owned(), fingerprint(&security))]);
        for host in members {
            trusted.insert(format!("host {host}"), fingerprint(&self.0.host(host)?.security));
        }
        Ok(AuthorityFacts {
            place: "host n1".to_owned(),
            fingerprint: fingerprint_,
            not_after: self.0.now() + Duration::from_secs(10 * 365 * 86_400),
            can_sign: Fact::Known(true),
            key: None,
            build: None,
            key_file: None,
            trusted,
            archive_only: BTreeSet::new(),
        })
    }

    async fn look(&self, job: &CertifyHost) -> Result<CertificateFacts, PortError> {
        self.0.advance(CALL);
        let host = self.0.host(&job.host)?;
        let installed = self.0.installed(&job.host, |i| i.clone());
        let (node, root) = (host.node_certificate, host.root_certificate);
        let empty = installed.made && !node && !root;
        let missing = |there: bool, file: &str| (!there).then(|| format!("{file} is not there"));
        let state = match (installed.half, installed.before) {
            (true, _) => CertificateState::Half,
            (false, Some((false, false)) | None) => CertificateState::Untouched,
            (false, Some(_)) => CertificateState::Installed,
        };
        Ok(CertificateFacts {
            remains: Vec::new(),
            joining: None,
            missing: (!node && !root && !installed.made).then(|| host.certs_dir.clone()),
            state,
            present: if node || root { FILES.map(str::to_owned).to_vec() } else { Vec::new() },
            faults: [missing(node, "node.crt"), missing(root, "client.root.crt")]
                .into_iter()
                .flatten()
                .collect(),
            leftovers: installed
                .left
                .then(|| format!("/tmp/kwdb-scale-{} on host n1", job.tag))
                .into_iter()
                .chain((empty && job.made.is_some()).then(|| host.certs_dir.clone()))
                .collect(),
            kept: format!("{}.old-{}", host.certs_dir, job.tag),
        })
    }

    async fn install(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.0.advance(CALL);
        let host = self.0.host(&job.host)?;
        let cut = self.0.installed(&job.host, |i| {
            i.made |= i.before.is_none() && !host.node_certificate && !host.root_certificate;
            i.before.get_or_insert((host.node_certificate, host.root_certificate));
            let cut = std::mem::take(&mut i.cut);
            if cut {
                (i.half, i.left) = (true, true);
            }
            cut
        });
        if cut {
            return Err(PortError::new(PortErrorKind::ConnectionLost, "the connection was lost"));
        }
        self.finish(&job.host);
        Ok(())
    }

    async fn restore(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.0.advance(CALL);
        let before = self.0.installed(&job.host, |i| {
            let made = i.made && job.made.is_none();
            std::mem::replace(i, Installed { made, ..Installed::default() }).before
        });
        if let Some(before) = before {
            self.0.edit_host(&job.host, |h| (h.node_certificate, h.root_certificate) = before);
        }
        Ok(())
    }

    async fn clean(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.0.advance(CALL);
        if self.0.installed(&job.host, |i| i.half) {
            self.finish(&job.host);
        }
        self.0.installed(&job.host, |i| i.left = false);
        Ok(())
    }
}

impl World {
    /// Interrupts the next installation of certificates on this host, leaving it half done and with temporary
    /// files.
    pub fn cut_certificates(&self, host: &HostName) {
        self.installed(host, |i| i.cut = true);
    }

    /// Returns `true` if an installation created the host's certificate directory and it is now empty.
    pub fn certificates_left_empty(&self, host: &SimHost) -> bool {
        self.installed(&host.name, |i| i.made) && !host.node_certificate && !host.root_certificate
    }

    /// Returns `true` if any host has a half-done installation of certificates, or temporary files of one.
    pub fn certificates_unfinished(&self) -> bool {
        self.hosts().iter().any(|h| self.installed(&h.name, |i| i.half || i.left))
    }
}
