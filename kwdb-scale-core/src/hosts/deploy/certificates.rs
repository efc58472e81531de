//! [`CertificateControl`] for hosts that use `deploy.sh`. The script issues the certificates itself, so only
//! the archive is uploaded.

use std::sync::Arc;

use async_trait::async_trait;

use super::DeployHost;
use super::adapter::DeployScript;
use super::script::READ_TIMEOUT;
use crate::fact::Fact;
use crate::hosts::certs::{archive, brief, find_archive, put_archive, remove_archive, remove_partial_upload};
use crate::hosts::command::{KwbaseHost, Security};
use crate::hosts::site::{Ask, SiteTransport};
use crate::ports::{
    AuthorityFacts, CertificateControl, CertificateFacts, CertificateState, CertifyHost, HostTransport,
    PortError, PortErrorKind,
};
use crate::request::Certificates;
use crate::topology::HostName;

/// A `deploy.sh` host that needs the archive.
struct ArchiveTarget<'a> {
    deploy: &'a DeployHost,
    /// Its configuration without the prefix. The script and the archive are on the machine, never in a
    /// container.
    machine: KwbaseHost,
}

impl<H: HostTransport + ?Sized> DeployScript<H> {
    /// Returns the job's host, or `None` if it does not use `deploy.sh`. Fails if the script does not support
    /// the job.
    fn archive_target(&self, job: &CertifyHost) -> Result<Option<ArchiveTarget<'_>>, PortError> {
        let Some(deploy) = self.hosts.get(&job.host) else { return Ok(None) };
        let fail = |why: &str| {
            let text = format!("host {}: {why}; nothing was done", job.host);
            Err(PortError::new(PortErrorKind::Config, text))
        };

        let machine = self.machines.require_host(&job.host)?;
        if !matches!(machine.security, Security::Certs { .. }) {
            return fail("it is configured insecure and needs no certificates");
        }
        if job.method != Certificates::Archive {
            return fail(
                "deploy.sh join creates the certificates itself from the CA's private key: request \
                 certificates with the method archive, or join the host with the method kwbase",
            );
        }
        Ok(Some(ArchiveTarget { deploy, machine: machine.clone() }))
    }

    fn transport(&self) -> &Arc<SiteTransport<H>> {
        self.kwbase.transport()
    }
}

#[async_trait]
impl<H: HostTransport + ?Sized> CertificateControl for DeployScript<H> {
    fn issues(&self) -> bool {
        self.kwbase.issues()
    }

    async fn authority(&self, members: &[HostName]) -> Result<AuthorityFacts, PortError> {
        let facts = self.kwbase.authority(members).await?;
        Ok(AuthorityFacts { archive_only: self.hosts.keys().cloned().collect(), ..facts })
    }

    /// Inspects the certificates of a host. A `deploy.sh` host gets them only when it joins, from an archive
    /// of the CA, so for such a host this inspects that archive.
    async fn look(&self, job: &CertifyHost) -> Result<CertificateFacts, PortError> {
        let Some(ArchiveTarget { deploy, machine }) = self.archive_target(job)? else {
            return self.kwbase.look(job).await;
        };

        // Look for a running join before the files. If none runs, no script is going to remove the temporary
        // files that are found below.
        let joining = match self.find_running_join(deploy).await {
            Ok(found) => found.map(Fact::Known),
            Err(e) => Some(Fact::Unknown(e.chain())),
        };

        let found = find_archive(
            self.transport(),
            &machine,
            deploy.ca_dir(),
            (&job.tag, &job.authority),
            READ_TIMEOUT,
        )
        .await?;
        let mut leftovers = found.leftovers;
        leftovers.extend(self.kwbase.require_authority()?.issuer.leftovers(&job.tag, READ_TIMEOUT).await?);

        Ok(CertificateFacts {
            state: CertificateState::Untouched,
            present: if found.exists { vec![archive::NAME.to_owned()] } else { Vec::new() },
            faults: found.faults,
            leftovers,
            remains: self.find_join_leftovers(deploy).await?,
            joining,
            missing: None,
            kept: format!("{}/etc/kaiwudb/before-join on host {}", deploy.root, job.host),
        })
    }

    /// For a `deploy.sh` host, only uploads the CA's archive. The script issues the certificates when the
    /// node joins.
    async fn install(&self, job: &CertifyHost) -> Result<(), PortError> {
        let Some(ArchiveTarget { deploy, machine }) = self.archive_target(job)? else {
            return self.kwbase.install(job).await;
        };
        // The commands below share the job's deadline. The two that transfer the archive get more of it.
        let command_limit = job.deadline / 8;
        let transfer_limit = job.deadline / 4;
        let action = self.for_action(Ask::Again);
        let transport = action.transport();

        // The user who issues the certificates there must be able to read the key.
        let mode = self.inspect_installation(deploy, &machine).await?.check_usable(deploy)?;
        let user = mode.certificates_owner();

        // An existing archive is kept if it is usable. One from before the operation is never replaced.
        let found =
            find_archive(transport, &machine, deploy.ca_dir(), (&job.tag, &job.authority), command_limit)
                .await?;
        if found.exists && found.faults.is_empty() {
            return Ok(());
        }
        if found.exists && !job.fresh {
            let text =
                format!("host {}: {}; it was left there; move it away", job.host, found.faults.join("; "));
            return Err(PortError::new(PortErrorKind::Config, text));
        }

        let issuer = &self.kwbase.require_authority()?.issuer;
        issuer.clean(&job.tag, command_limit).await?;
        let order = self.kwbase.issue_order(job, transfer_limit)?;
        let archive = issuer.archive(&order).await?;
        let fingerprint = &archive.authority().fingerprint;
        if *fingerprint != job.authority {
            let text = format!(
                "the archive that {} made for host {} is from a different CA ({}) than the cluster's ({}); \
                 it was not uploaded",
                issuer.place(),
                job.host,
                brief(fingerprint),
                brief(&job.authority)
            );
            return Err(PortError::new(PortErrorKind::Malformed, text));
        }

        put_archive(transport, &machine, deploy.ca_dir(), (&archive, user), &job.tag, transfer_limit).await
    }

    /// For a `deploy.sh` host, cleans up after an interrupted join, and removes the archive that the
    /// operation uploaded.
    async fn restore(&self, job: &CertifyHost) -> Result<(), PortError> {
        let Some(ArchiveTarget { deploy, machine }) = self.archive_target(job)? else {
            return self.kwbase.restore(job).await;
        };

        let command_limit = job.deadline / 2;
        let action = self.for_action(Ask::Again);
        action.clean_join_leftovers(deploy).await?;
        // `fresh` says that the host had no archive before, so this one is the operation's.
        if job.fresh {
            remove_archive(action.transport(), &machine, deploy.ca_dir(), &job.tag, command_limit).await?;
        }
        self.kwbase.require_authority()?.issuer.clean(&job.tag, command_limit).await
    }

    /// Removes the temporary files of an interrupted installation. For a `deploy.sh` host, those are a partly
    /// uploaded archive of the CA, and the files that the issuer has made for this job.
    async fn clean(&self, job: &CertifyHost) -> Result<(), PortError> {
        let Some(ArchiveTarget { deploy, machine }) = self.archive_target(job)? else {
            return self.kwbase.clean(job).await;
        };

        let command_limit = job.deadline / 2;
        let action = self.for_action(Ask::Again);
        remove_partial_upload(action.transport(), &machine, deploy.ca_dir(), &job.tag, command_limit).await?;
        self.kwbase.require_authority()?.issuer.clean(&job.tag, command_limit).await
    }
}
