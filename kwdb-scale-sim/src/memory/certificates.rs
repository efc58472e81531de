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
    /// The certificates that existed before the installation.
    before: Option<HeldCertificates>,
    /// The installation was interrupted after its commit point.
    is_half_done: bool,
    /// Temporary files are left behind.
    has_leftovers: bool,
    /// The next installation will be interrupted.
    interrupts_next: bool,
    /// An installation created the certificate directory.
    made_directory: bool,
}

impl Installed {
    /// Notes what a host had before its first installation. Fails if this one is to be interrupted.
    fn begin(&mut self, held: HeldCertificates) -> Result<(), PortError> {
        if self.before.is_none() {
            self.before = Some(held);
            self.made_directory |= held.is_empty();
        }

        if self.interrupts_next {
            self.interrupts_next = false;
            self.is_half_done = true;
            self.has_leftovers = true;
            return Err(PortError::new(PortErrorKind::ConnectionLost, "the connection was lost"));
        }
        Ok(())
    }

    /// Returns how far the installation has replaced older certificates.
    fn state(&self) -> CertificateState {
        if self.is_half_done {
            CertificateState::Half
        } else if self.before.is_none_or(HeldCertificates::is_empty) {
            CertificateState::Untouched
        } else {
            CertificateState::Installed
        }
    }
}

/// Which certificates a host has.
#[derive(Clone, Copy, Debug)]
struct HeldCertificates {
    node: bool,
    root: bool,
}

impl HeldCertificates {
    const BOTH: Self = Self { node: true, root: true };

    fn of(host: &SimHost) -> Self {
        Self { node: host.node_certificate, root: host.root_certificate }
    }

    fn put_on(self, host: &mut SimHost) {
        host.node_certificate = self.node;
        host.root_certificate = self.root;
    }

    fn is_empty(self) -> bool {
        !self.node && !self.root
    }

    /// Returns a message for each missing certificate.
    fn faults(self) -> Vec<String> {
        let mut faults = Vec::new();
        if !self.node {
            faults.push("node.crt is not there".to_owned());
        }
        if !self.root {
            faults.push("client.root.crt is not there".to_owned());
        }
        faults
    }
}

/// A `CertificateControl` that issues certificates of the cluster's CA to the simulated hosts.
#[derive(Clone, Debug)]
pub struct SimCertificates(World);

impl SimCertificates {
    pub(crate) fn new(world: &World) -> Self {
        Self(world.clone())
    }

    fn complete_installation(&self, name: &HostName) {
        self.0.edit_host(name, |host| HeldCertificates::BOTH.put_on(host));
        self.0.with_installation(name, |installed| {
            installed.is_half_done = false;
            installed.has_leftovers = false;
        });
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
        let Fact::Known(ca_fingerprint) = fingerprint(&security) else {
            return Err(PortError::new(PortErrorKind::Config, "the cluster is insecure"));
        };

        let mut trusted = BTreeMap::from([("the operator".to_owned(), fingerprint(&security))]);
        for host in members {
            trusted.insert(format!("host {host}"), fingerprint(&self.0.host(host)?.security));
        }

        Ok(AuthorityFacts {
            place: "host n1".to_owned(),
            fingerprint: ca_fingerprint,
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
        let installed = self.0.with_installation(&job.host, |installed| installed.clone());
        let held = HeldCertificates::of(&host);

        let mut leftovers = Vec::new();
        if installed.has_leftovers {
            leftovers.push(format!("/tmp/kwdb-scale-{} on host n1", job.tag));
        }
        if installed.made_directory && held.is_empty() && job.made.is_some() {
            leftovers.push(host.certs_dir.clone());
        }

        let lacks_directory = held.is_empty() && !installed.made_directory;
        Ok(CertificateFacts {
            remains: Vec::new(),
            joining: None,
            missing: lacks_directory.then(|| host.certs_dir.clone()),
            state: installed.state(),
            present: if held.is_empty() { Vec::new() } else { FILES.map(str::to_owned).to_vec() },
            faults: held.faults(),
            leftovers,
            kept: format!("{}.old-{}", host.certs_dir, job.tag),
        })
    }

    async fn install(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.0.advance(CALL);
        let host = self.0.host(&job.host)?;

        self.0.with_installation(&job.host, |installed| installed.begin(HeldCertificates::of(&host)))?;
        self.complete_installation(&job.host);
        Ok(())
    }

    async fn restore(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.0.advance(CALL);

        let before = self.0.with_installation(&job.host, |installed| {
            let before = installed.before;
            // The directory is removed only if the job says that it was made.
            let made_directory = installed.made_directory && job.made.is_none();
            *installed = Installed { made_directory, ..Installed::default() };
            before
        });

        if let Some(before) = before {
            self.0.edit_host(&job.host, |host| before.put_on(host));
        }
        Ok(())
    }

    async fn clean(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.0.advance(CALL);
        if self.0.with_installation(&job.host, |installed| installed.is_half_done) {
            self.complete_installation(&job.host);
        }
        self.0.with_installation(&job.host, |installed| installed.has_leftovers = false);
        Ok(())
    }
}

impl World {
    /// Interrupts the next installation of certificates on this host, leaving it half done and with temporary
    /// files.
    pub fn cut_certificates(&self, host: &HostName) {
        self.with_installation(host, |installed| installed.interrupts_next = true);
    }

    /// Returns `true` if an installation created the host's certificate directory and it is now empty.
    pub fn certificates_left_empty(&self, host: &SimHost) -> bool {
        self.with_installation(&host.name, |installed| installed.made_directory)
            && HeldCertificates::of(host).is_empty()
    }

    /// Returns `true` if any host has a half-done installation of certificates, or temporary files of one.
    pub fn certificates_unfinished(&self) -> bool {
        self.hosts().iter().any(|host| {
            self.with_installation(&host.name, |installed| installed.is_half_done || installed.has_leftovers)
        })
    }
}
