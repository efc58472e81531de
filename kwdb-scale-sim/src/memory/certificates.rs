//! Certificates of the simulated hosts, and the state of their installation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::ports::{
    AuthorityFacts, CertificateControl, CertificateFacts, CertificateState, CertifyHost, PortError,
    PortErrorKind,
};
use kwdb_scale_core::topology::HostName;
use kwdb_scale_core::util::canonical::sha256_hex;

use super::{SimHost, World};
use crate::model::Security;

/// Virtual time that a call takes.
const CALL_DURATION: Duration = Duration::from_millis(60);
const FILES: [&str; 5] = ["ca.crt", "node.crt", "node.key", "client.root.crt", "client.root.key"];

/// State of the installation of certificates on one host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Installed {
    /// The certificates that existed before the installation.
    original: Option<HeldCertificates>,
    /// The installation was interrupted after its commit point.
    is_half_done: bool,
    /// Temporary files are left behind.
    has_leftovers: bool,
    interrupts_next: bool,
    /// The certificate directory exists because an installation created it.
    has_new_directory: bool,
}

impl Installed {
    /// Begins an installation. The first attempt saves `held`, the host's present certificates, for a
    /// restore. Fails half done if a test has asked for an interruption.
    fn begin(&mut self, held: HeldCertificates) -> Result<(), PortError> {
        if self.original.is_none() {
            self.original = Some(held);
            // A host without certificates has no directory for them either, so one is created.
            self.has_new_directory |= held.is_empty();
        }

        if self.interrupts_next {
            self.interrupts_next = false;
            self.is_half_done = true;
            self.has_leftovers = true;
            return Err(PortError::new(PortErrorKind::ConnectionLost, "the connection was lost"));
        }
        Ok(())
    }

    /// Tells whether the host's old certificates were replaced. `original` has them once an installation has
    /// begun. If there were none, nothing was replaced, so the state stays `Untouched`.
    fn state(&self) -> CertificateState {
        if self.is_half_done {
            CertificateState::Half
        } else if self.original.is_none_or(HeldCertificates::is_empty) {
            CertificateState::Untouched
        } else {
            CertificateState::Installed
        }
    }
}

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

    fn world(&self) -> &World {
        &self.0
    }

    fn complete_installation(&self, name: &HostName) {
        self.world().edit_host(name, |host| HeldCertificates::BOTH.put_on(host));
        self.world().with_installation(name, |installed| {
            installed.is_half_done = false;
            installed.has_leftovers = false;
        });
    }
}

/// Returns a fake fingerprint, which is that of the CA's name.
fn fingerprint(security: &Security) -> Fact<String> {
    let Security::Ca(ca) = security else { return Fact::unknown("it is insecure") };
    Fact::Known(sha256_hex(ca))
}

#[async_trait]
impl CertificateControl for SimCertificates {
    fn issues(&self) -> bool {
        matches!(self.world().cluster().config().security, Security::Ca(_))
    }

    /// Describes the cluster's CA, as if it were on host n1 and valid for ten more years.
    async fn authority(&self, members: &[HostName]) -> Result<AuthorityFacts, PortError> {
        self.world().advance(CALL_DURATION);
        let security = self.world().cluster().config().security.clone();
        let Fact::Known(ca_fingerprint) = fingerprint(&security) else {
            return Err(PortError::new(PortErrorKind::Config, "the cluster is insecure"));
        };

        let mut trusted = BTreeMap::from([("the operator".to_owned(), fingerprint(&security))]);
        for host in members {
            trusted.insert(format!("host {host}"), fingerprint(&self.world().host(host)?.security));
        }

        Ok(AuthorityFacts {
            place: "host n1".to_owned(),
            fingerprint: ca_fingerprint,
            not_after: self.world().now() + Duration::from_secs(10 * 365 * 86_400),
            can_sign: Fact::Known(true),
            key: None,
            build: None,
            key_file: None,
            trusted,
            archive_only: BTreeSet::new(),
        })
    }

    /// Reports a host's certificates, and what an installation has left behind there.
    async fn look(&self, job: &CertifyHost) -> Result<CertificateFacts, PortError> {
        self.world().advance(CALL_DURATION);
        let host = self.world().host(&job.host)?;
        let installed = self.world().with_installation(&job.host, |installed| installed.clone());
        let held = HeldCertificates::of(&host);

        let mut leftovers = Vec::new();
        if installed.has_leftovers {
            // Certificates are made on the CA's host, which is always n1 here.
            leftovers.push(format!("/tmp/kwdb-scale-{} on host n1", job.tag));
        }
        // `job.made` names a directory that did not exist before. Only then is an empty one a leftover.
        if installed.has_new_directory && held.is_empty() && job.made.is_some() {
            leftovers.push(host.certs_dir.clone());
        }

        let lacks_directory = held.is_empty() && !installed.has_new_directory;
        Ok(CertificateFacts {
            remains: Vec::new(),
            joining: None,
            missing: lacks_directory.then(|| host.certs_dir.clone()),
            state: installed.state(),
            present: if held.is_empty() { Vec::new() } else { FILES.map(str::to_owned).to_vec() },
            faults: held.faults(),
            leftovers,
            // This is the path for the backup of the old certificates.
            kept: format!("{}.old-{}", host.certs_dir, job.tag),
        })
    }

    async fn install(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.world().advance(CALL_DURATION);
        let host = self.world().host(&job.host)?;

        self.world()
            .with_installation(&job.host, |installed| installed.begin(HeldCertificates::of(&host)))?;
        self.complete_installation(&job.host);
        Ok(())
    }

    /// Undoes an installation: the host gets back the certificates that it had before.
    async fn restore(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.world().advance(CALL_DURATION);

        let original = self.world().with_installation(&job.host, |installed| {
            let original = installed.original;
            // A directory that the installation created stays behind, unless the job names it for removal.
            let removes_directory = job.made.is_some();
            let directory_remains = installed.has_new_directory && !removes_directory;
            *installed = Installed { has_new_directory: directory_remains, ..Installed::default() };
            original
        });

        if let Some(original) = original {
            self.world().edit_host(&job.host, |host| original.put_on(host));
        }
        Ok(())
    }

    /// Completes an interrupted installation, and removes its temporary files.
    async fn clean(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.world().advance(CALL_DURATION);
        if self.world().with_installation(&job.host, |installed| installed.is_half_done) {
            self.complete_installation(&job.host);
        }
        self.world().with_installation(&job.host, |installed| installed.has_leftovers = false);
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
        self.with_installation(&host.name, |installed| installed.has_new_directory)
            && HeldCertificates::of(host).is_empty()
    }

    /// Returns `true` if any host has a half-done installation of certificates, or temporary files of one.
    pub fn certificates_unfinished(&self) -> bool {
        self.hosts().iter().any(|host| {
            self.with_installation(&host.name, |installed| installed.is_half_done || installed.has_leftovers)
        })
    }
}
