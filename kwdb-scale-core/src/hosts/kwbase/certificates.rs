//! [`CertificateControl`] over a [`HostTransport`]: certificates are made by the configured issuer and installed with a
//! shell on the new host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;

use super::adapter::{Kwbase, LOOK};
use super::authority::Authority;
use crate::certificate::Certificate;
use crate::fact::Fact;
use crate::hosts::certs::{Installation, IssueOrder, faults, node_names};
use crate::hosts::command::{KwbaseHost, Security};
use crate::ports::{
    AuthorityFacts, AuthorityKeyFile, CertificateControl, CertificateFacts, CertificateState, CertifyHost,
    HostTransport, PortError, PortErrorKind,
};
use crate::request::Certificates;
use crate::topology::{Address, HostName};

impl<H: HostTransport + ?Sized> Kwbase<H> {
    pub(crate) fn issuing(&self) -> Result<&Authority, PortError> {
        self.authority.as_ref().ok_or_else(|| {
            let text = "no certificate issuer is configured; configure a CA, or put the certificates on the \
             host yourself";
            PortError::new(PortErrorKind::Config, text)
        })
    }

    fn installation<'a>(
        &'a self,
        job: &'a CertifyHost,
        deadline: Duration,
    ) -> Result<Installation<'a, H>, PortError> {
        let host = self.known(&job.host)?;
        let Security::Certs { certs_dir } = &host.security else {
            let text = format!("host {} is configured insecure: it needs no certificates", host.name);
            return Err(PortError::new(PortErrorKind::Config, text));
        };
        Ok(Installation { transport: &self.transport, host, dir: certs_dir, tag: &job.tag, deadline })
    }

    pub(crate) fn order(&self, job: &CertifyHost, deadline: Duration) -> Result<IssueOrder, PortError> {
        let host = self.known(&job.host)?;
        let names =
            node_names(job.names.iter().cloned().chain(own_names(host)), &self.issuing()?.extra_names);
        Ok(IssueOrder {
            names,
            authority: job.authority.clone(),
            tag: job.tag.clone(),
            now: job.now,
            deadline,
        })
    }

    /// Obtains certificates from the issuer, stages them on the host, and verifies that they match the order.
    async fn stage(
        &self,
        there: &Installation<'_, H>,
        job: &CertifyHost,
        order: &IssueOrder,
    ) -> Result<(), PortError> {
        let authority = self.issuing()?;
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
            Certificates::Archive => {
                let archive = authority.issuer.archive(order).await?;
                if archive.authority().fingerprint != order.authority {
                    return refuse(vec!["the archive holds a different CA".to_owned()]);
                }
                there.stage_archive(&archive, order, owner, authority.keep_ca_key).await?
            }
            _ => {
                let set = authority.issuer.issue(order).await?;
                let faults = set.faults(order);
                if !faults.is_empty() {
                    return refuse(faults);
                }
                there.stage(&set, owner).await?
            }
        };
        let (ca, node, root) = (Some(&*staged.ca), Some(&*staged.node), Some(&*staged.root));
        let mut found = faults(ca, node, root, &order.authority, &order.names, Some(order.now));
        found.extend(staged.mismatches);
        if found.is_empty() { Ok(()) } else { refuse(found) }
    }
}

/// Returns the error for an installation whose rollback failed too, so that the state of the directory is
/// unknown.
fn half_done(installing: &PortError, back: &PortError) -> PortError {
    let kind = match back.kind().is_transient() {
        true => PortErrorKind::ConnectionLost,
        false => PortErrorKind::Other,
    };
    PortError::new(kind, format!("{}; the rollback also failed: {}", installing.chain(), back.chain()))
}

/// Returns the host names and IP addresses that are configured for the host's node.
fn own_names(host: &KwbaseHost) -> Vec<String> {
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
        let authority = self.issuing()?;
        let found = authority.issuer.authority(LOOK).await?;
        let own = &found.certificate.fingerprint;
        // If a `ca.crt` has several CAs, report the issuing one if it is among them.
        let trusts = |ca: Certificate| if ca.is_or_has(own) { own.clone() } else { ca.fingerprint };
        let looks = members.iter().filter_map(|name| self.host(name)).map(|host| async move {
            let Security::Certs { certs_dir } = &host.security else {
                return (format!("host {}", host.name), Fact::unknown("it is configured insecure"));
            };
            let there = Installation {
                transport: &self.transport,
                host,
                dir: certs_dir,
                tag: "none",
                deadline: LOOK,
            };
            let said = match there.look(None).await {
                Ok(look) => match look.authority() {
                    Some(certificate) => Fact::Known(trusts(certificate)),
                    None => Fact::unknown(format!("{certs_dir}/ca.crt cannot be read")),
                },
                Err(e) => Fact::Unknown(e.chain()),
            };
            (format!("host {}", host.name), said)
        });
        let mut trusted: BTreeMap<String, Fact<String>> = join_all(looks).await.into_iter().collect();
        for (who, pem) in &authority.trusted {
            let said = match Certificate::from_pem(pem) {
                Ok(certificate) => Fact::Known(trusts(certificate)),
                Err(e) => Fact::Unknown(e.to_string()),
            };
            trusted.insert(who.clone(), said);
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

    async fn look(&self, job: &CertifyHost) -> Result<CertificateFacts, PortError> {
        let there = self.installation(job, LOOK)?;
        let order = self.order(job, LOOK)?;
        let look = there.look(job.made.as_deref()).await?;
        let mut wrong = faults(
            look.ca.as_deref(),
            look.node.as_deref(),
            look.root.as_deref(),
            &order.authority,
            &order.names,
            Some(job.now),
        );
        wrong.extend(look.key_faults());
        let mut leftovers = look.leftovers.clone();
        leftovers.extend(self.issuing()?.issuer.leftovers(&job.tag, LOOK).await?);
        Ok(CertificateFacts {
            remains: Vec::new(),
            joining: None,
            missing: look.missing.clone(),
            state: look.state,
            present: look.files.iter().map(|(name, _)| name.clone()).collect(),
            faults: wrong,
            leftovers,
            kept: format!("{}.old-{} on host {}", there.dir.trim_end_matches('/'), job.tag, job.host),
        })
    }

    async fn install(&self, job: &CertifyHost) -> Result<(), PortError> {
        // Generating keys is slow on a busy machine. All other commands are quick.
        let (share, making) = (job.deadline / 12, job.deadline / 4);
        let there = self.installation(job, share)?;
        let order = self.order(job, making)?;
        self.issuing()?.issuer.clean(&job.tag, share).await?;
        let before = there.look(job.made.as_deref()).await?;
        if before.state == CertificateState::Half {
            there.clean().await?;
        }
        if let Err(e) = self.stage(&self.installation(job, making)?, job, &order).await {
            // Remove the staged files. If the host is unreachable, the next inspection reports them as
            // leftovers.
            if !e.kind().is_transient() {
                there.clean().await?;
            }
            return Err(e);
        }
        let other = before.authority().is_none_or(|ca| !ca.is_or_has(&job.authority));
        match there.commit(before.has("ca.key") && other && !job.fresh, job.fresh).await {
            Ok(()) => Ok(()),
            // The command failed but the host is reachable, so roll back at once.
            Err(e) if !e.kind().is_transient() => {
                let keep = self.issuing()?.keep_ca_key;
                match there.restore(job.fresh, keep, job.made.as_deref()).await {
                    Ok(()) => Err(e),
                    Err(back) => Err(half_done(&e, &back)),
                }
            }
            Err(e) => Err(e),
        }
    }

    async fn restore(&self, job: &CertifyHost) -> Result<(), PortError> {
        let share = job.deadline / 2;
        let authority = self.issuing()?;
        let there = self.installation(job, share)?;
        there.restore(job.fresh, authority.keep_ca_key, job.made.as_deref()).await?;
        authority.issuer.clean(&job.tag, share).await
    }

    async fn clean(&self, job: &CertifyHost) -> Result<(), PortError> {
        let share = job.deadline / 2;
        self.installation(job, share)?.clean().await?;
        self.issuing()?.issuer.clean(&job.tag, share).await
    }
}
