//! Lets the simulated hosts get their certificates from a service's own issuer.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::certs::{CertificateIssuer, IssueOrder};
use kwdb_scale_core::ports::{
    AuthorityFacts, CertificateControl, CertificateFacts, CertifyHost, PortError, PortErrorKind,
};
use kwdb_scale_core::request::Certificates;
use kwdb_scale_core::topology::HostName;

use super::{SimCertificates, World};

const ISSUER_DEADLINE: Duration = Duration::from_secs(30);

impl SimCertificates {
    /// Creates a port that asks `issuer` for its CA and for each host's certificates, and fails where it
    /// fails.
    ///
    /// What the issuer returns is checked as for a real host, at the real time. The simulated nodes trust any
    /// CA.
    pub fn issued_by(world: &World, issuer: Arc<dyn CertificateIssuer>) -> Arc<dyn CertificateControl> {
        Arc::new(WithIssuer { hosts: Self::new(world), issuer })
    }
}

#[derive(Debug)]
struct WithIssuer {
    hosts: SimCertificates,
    issuer: Arc<dyn CertificateIssuer>,
}

#[async_trait]
impl CertificateControl for WithIssuer {
    fn issues(&self) -> bool {
        self.hosts.issues()
    }

    async fn authority(&self, members: &[HostName]) -> Result<AuthorityFacts, PortError> {
        let facts = self.hosts.authority(members).await?;
        let found = self.issuer.authority(ISSUER_DEADLINE).await?;
        Ok(AuthorityFacts { place: self.issuer.place(), can_sign: found.can_sign, key: found.key, ..facts })
    }

    async fn look(&self, job: &CertifyHost) -> Result<CertificateFacts, PortError> {
        self.hosts.look(job).await
    }

    async fn install(&self, job: &CertifyHost) -> Result<(), PortError> {
        order_certificates(&*self.issuer, job).await?;
        self.hosts.install(job).await
    }

    async fn restore(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.hosts.restore(job).await
    }

    async fn clean(&self, job: &CertifyHost) -> Result<(), PortError> {
        self.hosts.clean(job).await
    }
}

/// Asks the issuer for a job's certificates only to see whether that works, since simulated hosts keep none.
/// An archive is not checked.
async fn order_certificates(issuer: &dyn CertificateIssuer, job: &CertifyHost) -> Result<(), PortError> {
    let order = IssueOrder {
        names: job.names.clone(),
        authority: issuer.authority(job.deadline).await?.certificate.fingerprint,
        tag: job.tag.clone(),
        now: Timestamp::now(),
        deadline: job.deadline,
    };
    if job.method == Certificates::Archive {
        return issuer.archive(&order).await.map(drop);
    }

    let faults = issuer.issue(&order).await?.faults(&order);
    if faults.is_empty() {
        return Ok(());
    }
    let text = format!("the certificates that {} made cannot be used: {}", issuer.place(), faults.join("; "));
    Err(PortError::new(PortErrorKind::Malformed, text))
}
