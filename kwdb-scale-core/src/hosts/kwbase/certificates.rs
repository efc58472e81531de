//! [`CertificateControl`] over a [`HostTransport`]: certificates are made by the configured issuer and
//! installed with a shell on the new host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;

use super::adapter::{Kwbase, READ_TIMEOUT};
use super::authority::Authority;
use crate::fact::Fact;
use crate::host_facts::x509::Certificate;
use crate::hosts::certs::{CertificateDirectory, IssueOrder, certificate_faults, node_names};
use crate::hosts::command::{KwbaseHost, Security};
use crate::hosts::site::{Ask, SiteTransport};
use crate::ports::{
    AuthorityFacts, AuthorityKeyFile, CertificateControl, CertificateFacts, CertificateState, CertifyHost,
    HostTransport, PortError, PortErrorKind,
};
use crate::request::Certificates;
use crate::topology::{Address, HostName};

impl<H: HostTransport + ?Sized> Kwbase<H> {
    pub(crate) fn require_authority(&self) -> Result<&Authority, PortError> {
        self.authority.as_ref().ok_or_else(|| {
            let text = "no certificate issuer is configured; configure a CA, or put the certificates on the \
             host yourself";
            PortError::new(PortErrorKind::Config, text)
        })
    }

    fn certificate_directory<'a>(
        &'a self,
        job: &'a CertifyHost,
        deadline: Duration,
    ) -> Result<CertificateDirectory<'a, SiteTransport<H>>, PortError> {
        let host = self.require_host(&job.host)?;
        let Security::Certs { certs_dir } = &host.security else {
            let text = format!("host {} is configured insecure: it needs no certificates", host.name);
            return Err(PortError::new(PortErrorKind::Config, text));
        };
        Ok(CertificateDirectory { transport: &self.transport, host, dir: certs_dir, tag: &job.tag, deadline })
    }

    /// Returns the request to issue a new node's certificates. They must be valid for `job.names`, for the
    /// addresses in the host's configuration, and for the configured `extra_names`.
    pub(crate) fn issue_order(&self, job: &CertifyHost, deadline: Duration) -> Result<IssueOrder, PortError> {
        let host = self.require_host(&job.host)?;
        let names = node_names(
            job.names.iter().cloned().chain(configured_names(host)),
            &self.require_authority()?.extra_names,
        );
        Ok(IssueOrder {
            names,
            authority: job.authority.clone(),
            tag: job.tag.clone(),
            now: job.now,
            deadline,
        })
    }

    /// Puts new certificates into a temporary directory on the host, without installing them yet. Fails
    /// unless they have the certificate authority (CA) and the names that `order` asks for.
    async fn stage_certificates(
        &self,
        directory: &CertificateDirectory<'_, SiteTransport<H>>,
        job: &CertifyHost,
        order: &IssueOrder,
    ) -> Result<(), PortError> {
        let authority = self.require_authority()?;
        let owner = authority.owner.as_deref().unwrap_or_default();
        let refuse = |faults: Vec<String>| {
            let text = format!(
                "the certificates that {} made for host {} cannot be used: {}; they were not installed",
                authority.issuer.place(),
                job.host,
                faults.join("; ")
            );
            Err(PortError::new(PortErrorKind::Malformed, text))
        };

        let staged = match job.method {
            // The CA's key is copied to the host, which makes its certificates itself.
            Certificates::Archive => {
                let archive = authority.issuer.archive(order).await?;
                if archive.authority().fingerprint != order.authority {
                    return refuse(vec!["the archive holds a different CA".to_owned()]);
                }
                directory.stage_archive(&archive, order, owner, authority.keep_ca_key).await?
            }
            _ => {
                let set = authority.issuer.issue(order).await?;
                let faults = set.faults(order);
                if !faults.is_empty() {
                    return refuse(faults);
                }
                directory.stage(&set, owner).await?
            }
        };

        // Check the files as they arrived on the host.
        let mut staged_faults = certificate_faults(
            Some(&staged.ca),
            Some(&staged.node),
            Some(&staged.root),
            &order.authority,
            &order.names,
            Some(order.now),
        );
        staged_faults.extend(staged.mismatches);
        if !staged_faults.is_empty() {
            return refuse(staged_faults);
        }
        Ok(())
    }

    /// Installs the staged certificates. If that fails and the host is reachable, restores the old ones.
    ///
    /// With `drop_ca_key`, the old `ca.key` does not stay beside the new certificates.
    async fn commit_or_roll_back(
        &self,
        directory: &CertificateDirectory<'_, SiteTransport<H>>,
        job: &CertifyHost,
        drop_ca_key: bool,
    ) -> Result<(), PortError> {
        let Err(error) = directory.commit(drop_ca_key, job.fresh).await else { return Ok(()) };
        if error.kind().is_transient() {
            return Err(error);
        }

        let keep_ca_key = self.require_authority()?.keep_ca_key;
        // `fresh` says that the host had no certificates, and `made` names the directory created for them.
        match directory.restore(job.fresh, keep_ca_key, job.made.as_deref()).await {
            Ok(()) => Err(error),
            Err(rollback) => Err(failed_rollback_error(&error, &rollback)),
        }
    }

    /// Returns the fingerprint of the certificate authority (CA) in a member's `ca.crt`. If the file has
    /// several, prefers `issuing_ca`, the fingerprint of the CA that signs the new certificates.
    async fn read_trusted_ca(&self, host: &KwbaseHost, issuing_ca: &str) -> Fact<String> {
        let Security::Certs { certs_dir } = &host.security else {
            return Fact::unknown("it is configured insecure");
        };

        let directory = CertificateDirectory {
            transport: &self.transport,
            host,
            dir: certs_dir,
            // A tag names the temporary files of a job. This read belongs to no job.
            tag: "none",
            deadline: READ_TIMEOUT,
        };
        let contents = match directory.inspect(None).await {
            Ok(contents) => contents,
            Err(e) => return Fact::Unknown(e.chain()),
        };
        match contents.authority() {
            Some(ca) => Fact::Known(trusted_fingerprint(ca, issuing_ca)),
            None => Fact::unknown(format!("{certs_dir}/ca.crt cannot be read")),
        }
    }
}

/// Returns the error for an installation whose rollback failed too, so that the state of the directory is
/// unknown.
fn failed_rollback_error(install: &PortError, rollback: &PortError) -> PortError {
    let kind =
        if rollback.kind().is_transient() { PortErrorKind::ConnectionLost } else { PortErrorKind::Other };
    PortError::new(kind, format!("{}; the rollback also failed: {}", install.chain(), rollback.chain()))
}

/// Returns the fingerprint of the CA in a `ca.crt`. If it has several, the issuing CA takes precedence.
fn trusted_fingerprint(ca: Certificate, issuing_ca: &str) -> String {
    if ca.is_or_has(issuing_ca) { issuing_ca.to_owned() } else { ca.fingerprint }
}

fn configured_names(host: &KwbaseHost) -> Vec<String> {
    let addresses =
        [&host.advertise_addr, &host.listen_addr, &host.advertise_sql_addr, &host.sql_addr].into_iter();
    let named = addresses.flatten().map(|a: &Address| a.host().to_owned());
    named.filter(|n| !n.is_empty()).collect()
}

#[async_trait]
impl<H: HostTransport + ?Sized> CertificateControl for Kwbase<H> {
    fn issues(&self) -> bool {
        self.authority.is_some()
    }

    async fn authority(&self, members: &[HostName]) -> Result<AuthorityFacts, PortError> {
        let authority = self.require_authority()?;
        let found = authority.issuer.authority(READ_TIMEOUT).await?;
        let issuing_ca = &found.certificate.fingerprint;

        // Find out which certificate authority (CA) each member trusts. `authority.trusted` has further
        // `ca.crt` files to compare, such as the operator's.
        let reads = members.iter().filter_map(|name| self.host(name)).map(|host| async move {
            let fingerprint = self.read_trusted_ca(host, issuing_ca).await;
            (format!("host {}", host.name), fingerprint)
        });
        let mut trusted: BTreeMap<String, Fact<String>> = join_all(reads).await.into_iter().collect();
        for (party, pem) in &authority.trusted {
            let fingerprint = match Certificate::from_pem(pem) {
                Ok(ca) => Fact::Known(trusted_fingerprint(ca, issuing_ca)),
                Err(e) => Fact::Unknown(e.to_string()),
            };
            trusted.insert(party.clone(), fingerprint);
        }

        Ok(AuthorityFacts {
            place: authority.issuer.place(),
            fingerprint: found.certificate.fingerprint,
            not_after: found.certificate.not_after,
            can_sign: found.can_sign,
            key: found.key,
            build: found.build,
            key_file: authority.issuer.key_file().map(|(host, path)| AuthorityKeyFile {
                host: host.clone(),
                path: path.to_owned(),
                mode: found.key_mode,
            }),
            archive_only: BTreeSet::new(),
            trusted,
        })
    }

    /// Reports the host's certificates, what is wrong with them for this job, and the temporary files that
    /// the job has left on the host or at the issuer.
    async fn look(&self, job: &CertifyHost) -> Result<CertificateFacts, PortError> {
        let directory = self.certificate_directory(job, READ_TIMEOUT)?;
        let order = self.issue_order(job, READ_TIMEOUT)?;
        let contents = directory.inspect(job.made.as_deref()).await?;

        let mut faults = certificate_faults(
            contents.ca.as_deref(),
            contents.node.as_deref(),
            contents.root.as_deref(),
            &order.authority,
            &order.names,
            Some(job.now),
        );
        faults.extend(contents.key_faults());

        let mut leftovers = contents.leftovers.clone();
        leftovers.extend(self.require_authority()?.issuer.leftovers(&job.tag, READ_TIMEOUT).await?);

        Ok(CertificateFacts {
            // These two describe a `deploy.sh join`, which this adapter never runs.
            remains: Vec::new(),
            joining: None,
            missing: contents.missing.clone(),
            state: contents.state,
            present: contents.files.iter().map(|(name, _)| name.clone()).collect(),
            faults,
            leftovers,
            // This is where the old certificates are, or will be, backed up.
            kept: format!("{}.old-{} on host {}", directory.dir.trim_end_matches('/'), job.tag, job.host),
        })
    }

    /// Issues certificates for a host, checks them in a temporary directory there, and puts them in place of
    /// the old ones.
    async fn install(&self, job: &CertifyHost) -> Result<(), PortError> {
        // Several commands share the deadline. Those that generate keys get a larger part, because that is
        // slow on a busy machine.
        let command_limit = job.deadline / 12;
        let issue_limit = job.deadline / 4;
        let action = self.for_action(Ask::Again);
        let directory = action.certificate_directory(job, command_limit)?;
        let order = self.issue_order(job, issue_limit)?;

        // Clean up after an interrupted attempt.
        self.require_authority()?.issuer.clean(&job.tag, command_limit).await?;
        let before = directory.inspect(job.made.as_deref()).await?;
        if before.state == CertificateState::Half {
            directory.clean().await?;
        }

        let staging = action.certificate_directory(job, issue_limit)?;
        if let Err(e) = self.stage_certificates(&staging, job, &order).await {
            // Remove the staged files. If the host is unreachable, the next inspection reports them as
            // leftovers.
            if !e.kind().is_transient() {
                directory.clean().await?;
            }
            return Err(e);
        }

        // An old `ca.key` that belongs to another CA must not stay beside the new `ca.crt`. A `fresh` host
        // had no certificates before this job.
        let had_cluster_ca = before.authority().is_some_and(|ca| ca.is_or_has(&job.authority));
        let drop_ca_key = before.has("ca.key") && !had_cluster_ca && !job.fresh;
        self.commit_or_roll_back(&directory, job, drop_ca_key).await
    }

    async fn restore(&self, job: &CertifyHost) -> Result<(), PortError> {
        let command_limit = job.deadline / 2;
        let authority = self.require_authority()?;
        let action = self.for_action(Ask::Again);
        let directory = action.certificate_directory(job, command_limit)?;
        directory.restore(job.fresh, authority.keep_ca_key, job.made.as_deref()).await?;
        authority.issuer.clean(&job.tag, command_limit).await
    }

    async fn clean(&self, job: &CertifyHost) -> Result<(), PortError> {
        let command_limit = job.deadline / 2;
        self.for_action(Ask::Again).certificate_directory(job, command_limit)?.clean().await?;
        self.require_authority()?.issuer.clean(&job.tag, command_limit).await
    }
}
