//! [`IssueOnHost`], which issues certificates with `kwbase cert` on the host that has the CA's key.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base64ct::{Base64, Encoding};

use super::{
    Archive, CertificateIssuer, CertificateSet, IssueOrder, IssuingAuthority, Pair, ROOT, archive, brief,
    check_order, check_tag, shortened_lifetime,
};
use crate::fact::Fact;
use crate::host_facts::x509::Certificate;
use crate::hosts::command::{KwbaseHost, error};
use crate::hosts::probe::read::parse_release_and_key_match;
use crate::hosts::probe::{COMMON, KEY_AND_VERSION_CHECKS};
use crate::hosts::reply::Reply;
use crate::ports::{CommandOutput, HostTransport, PortError, PortErrorKind};
use crate::secret::Secret;
use crate::topology::HostName;

/// The script for all actions; its first argument selects one. It works in a private temporary directory
/// whose name has the order's tag, and removes that on every exit except SIGKILL.
///
/// The reply has NUL-terminated items: `F<name>:<content>`, `+` or `-` (the key is readable or not), `M<the
/// key's mode>`, the items of `probe::KEY_AND_VERSION_CHECKS`, `L<path>`, `A<base64>`, and `E` at the end.
const SCRIPT: &[&str] = &[COMMON, KEY_AND_VERSION_CHECKS, include_str!("on_host.sh")];

/// Issues certificates on the host that has the CA's key. That is a node of the cluster, or the operator's
/// own machine if the transport reaches it.
#[derive(Debug)]
pub struct IssueOnHost<H: HostTransport + ?Sized> {
    transport: Arc<H>,
    host: KwbaseHost,
    ca_key: String,
    ca_crt: String,
}

impl<H: HostTransport + ?Sized> Clone for IssueOnHost<H> {
    fn clone(&self) -> Self {
        Self {
            transport: self.transport.clone(),
            host: self.host.clone(),
            ca_key: self.ca_key.clone(),
            ca_crt: self.ca_crt.clone(),
        }
    }
}

impl<H: HostTransport + ?Sized> IssueOnHost<H> {
    /// Creates the issuer. Only the name, program, prefix and environment of `host` are used. `ca_key` and
    /// `ca_crt` are absolute paths on that host.
    ///
    /// # Errors
    /// [`Config`](PortErrorKind::Config): a path is not absolute.
    pub fn new(
        transport: Arc<H>,
        host: KwbaseHost,
        ca_key: impl Into<String>,
        ca_crt: impl Into<String>,
    ) -> Result<Self, PortError> {
        let issuer = Self { transport, host, ca_key: ca_key.into(), ca_crt: ca_crt.into() };
        for path in [&issuer.ca_key, &issuer.ca_crt] {
            if !path.starts_with('/') || path.chars().any(char::is_control) {
                let text = format!(
                    "the path '{}' of the CA key or certificate is not absolute",
                    path.escape_debug()
                );
                return Err(PortError::new(PortErrorKind::Config, text));
            }
        }
        Ok(issuer)
    }

    /// Runs the action `what` of `on_host.sh` on the CA's host, and returns its reply. `tag` is in the names
    /// of its temporary files.
    async fn run(
        &self,
        what: &'static str,
        tag: &str,
        args: &[&str],
        deadline: Duration,
    ) -> Result<String, PortError> {
        let script = SCRIPT.concat();
        let fixed = ["sh", "-c", &script, "sh", what, tag, &self.ca_key, &self.ca_crt];
        let argv = fixed.into_iter().chain(args.iter().copied()).map(str::to_owned);
        let line = self.host.script(what, argv);

        let output = self.transport.run(&self.host.name, &line.command(deadline)).await?;
        complete_stdout(&self.host, verb_name(what), output)
    }

    /// Validates the order, and checks that the CA is the expected one. Returns its certificate.
    async fn check_order_and_ca(&self, order: &IssueOrder) -> Result<Certificate, PortError> {
        check_order(order)?;

        let authority = self.authority(order.deadline).await?;
        let found = &authority.certificate.fingerprint;
        if *found != order.authority {
            let text = format!(
                "{} on host {} is the certificate of a different CA ({}) than the cluster's ({}); nothing \
                 was created",
                self.ca_crt,
                self.host.name,
                brief(found),
                brief(&order.authority)
            );
            return Err(PortError::new(PortErrorKind::Config, text));
        }
        Ok(authority.certificate)
    }

    fn issued_file(&self, reply: &Reply<'_>, name: &str) -> Result<String, PortError> {
        file_in_reply(reply, name).map(str::to_owned).ok_or_else(|| {
            let text = format!("host {} did not return {name}", self.host.name);
            PortError::new(PortErrorKind::Malformed, text)
        })
    }

    fn issued_pair(&self, reply: &Reply<'_>, stem: &str) -> Result<Pair, PortError> {
        let certificate = self.issued_file(reply, &format!("{stem}.crt"))?;
        let key = self.issued_file(reply, &format!("{stem}.key"))?;
        Ok(Pair { certificate, key: Secret::new(key) })
    }
}

/// Returns the name of an action for error messages.
fn verb_name(what: &'static str) -> &'static str {
    match what {
        "issue" => "cert create-node and create-client",
        "archive" => "tar of ca.key and ca.crt",
        other => other,
    }
}

/// Returns a script's complete reply. The standard output of a failed script is not shown, because it may
/// contain keys.
pub(super) fn complete_stdout(
    host: &KwbaseHost,
    what: &'static str,
    output: CommandOutput,
) -> Result<String, PortError> {
    if !output.end.success() {
        let output = CommandOutput { stdout: String::new(), ..output };
        return Err(error::classify(&host.name, what, &output));
    }
    if output.truncated || !Reply::read(&output.stdout).is_complete() {
        let text = format!("the answer of host {} to '{what}' was cut off", host.name);
        return Err(PortError::new(PortErrorKind::Malformed, text));
    }
    Ok(output.stdout)
}

pub(super) fn file_in_reply<'a>(reply: &Reply<'a>, name: &str) -> Option<&'a str> {
    reply.all('F').find_map(|file| file.strip_prefix(name)?.strip_prefix(':'))
}

/// Returns the temporary files that a reply lists, each with the name of its host.
pub(super) fn leftover_paths(host: &KwbaseHost, reply: &Reply<'_>) -> Vec<String> {
    reply.all('L').map(|path| format!("{} on host {}", path.escape_debug(), host.name)).collect()
}

fn parse_ca_certificate(reply: &Reply<'_>) -> Result<Certificate, String> {
    let pem = file_in_reply(reply, "ca.crt")
        .ok_or("the file does not exist, or the user that runs commands there cannot read it (sudo)")?;
    let certificate = Certificate::from_pem(pem).map_err(|e| e.to_string())?;
    if !certificate.is_ca {
        return Err("it is not a CA certificate".to_owned());
    }
    Ok(certificate)
}

fn decode_archive(reply: &Reply<'_>, ca_fingerprint: &str) -> Result<Archive, String> {
    const ARCHIVE_TAG: char = 'A';
    let base64: String = reply.first(ARCHIVE_TAG).unwrap_or_default().split_whitespace().collect();
    let packed = Base64::decode_vec(&base64).map_err(|e| e.to_string())?;
    let archive = Archive::open(&packed).map_err(|e| e.to_string())?;
    if archive.authority().fingerprint != ca_fingerprint {
        return Err("it holds a different CA than the cluster's".to_owned());
    }
    Ok(archive)
}

#[async_trait]
impl<H: HostTransport + ?Sized> CertificateIssuer for IssueOnHost<H> {
    fn place(&self) -> String {
        format!("host {}", self.host.name)
    }

    fn key_file(&self) -> Option<(&HostName, &str)> {
        Some((&self.host.name, &self.ca_key))
    }

    /// Inspects the CA on its host: its certificate, whether its key is readable and matches, and the release
    /// of the kwbase that would issue certificates.
    async fn authority(&self, deadline: Duration) -> Result<IssuingAuthority, PortError> {
        let program = &self.host.program;
        // "none" stands for the tag that names the temporary files of other actions.
        let stdout = self.run("authority", "none", &[program], deadline).await?;
        let reply = Reply::read(&stdout);

        let certificate = parse_ca_certificate(&reply).map_err(|why| {
            let text = format!("the CA certificate {} on host {}: {why}", self.ca_crt, self.host.name);
            PortError::new(PortErrorKind::NotFound, text)
        })?;

        // The item `+` says that the key is readable, and `M` has its mode.
        let can_sign = Fact::Known(reply.has("+"));
        let (build, key) = parse_release_and_key_match(program, reply.items());
        let key_mode = reply.first('M').and_then(|mode| u32::from_str_radix(mode, 8).ok());
        Ok(IssuingAuthority { certificate, can_sign, key, build: Some(build), key_mode })
    }

    async fn issue(&self, order: &IssueOrder) -> Result<CertificateSet, PortError> {
        let ca = self.check_order_and_ca(order).await?;
        let lifetime =
            shortened_lifetime(&ca, order.now).unwrap_or_else(|| super::DEFAULT_LIFETIME.to_owned());

        let fixed = [self.host.program.as_str(), lifetime.as_str(), ROOT];
        let args: Vec<&str> = fixed.into_iter().chain(order.names.iter().map(String::as_str)).collect();
        let stdout = self.run("issue", &order.tag, &args, order.deadline).await?;
        let reply = Reply::read(&stdout);

        Ok(CertificateSet {
            ca: self.issued_file(&reply, "ca.crt")?,
            node: self.issued_pair(&reply, "node")?,
            root: self.issued_pair(&reply, "client.root")?,
        })
    }

    async fn archive(&self, order: &IssueOrder) -> Result<Archive, PortError> {
        self.check_order_and_ca(order).await?;
        let stdout = self.run("archive", &order.tag, &[archive::NAME], order.deadline).await?;
        let reply = Reply::read(&stdout);

        decode_archive(&reply, &order.authority).map_err(|why| {
            let text = format!("the archive made on host {}: {why}", self.host.name);
            PortError::new(PortErrorKind::Malformed, text)
        })
    }

    async fn leftovers(&self, tag: &str, deadline: Duration) -> Result<Vec<String>, PortError> {
        check_tag(tag)?;
        let stdout = self.run("left", tag, &[], deadline).await?;
        let reply = Reply::read(&stdout);
        Ok(leftover_paths(&self.host, &reply))
    }

    async fn clean(&self, tag: &str, deadline: Duration) -> Result<(), PortError> {
        check_tag(tag)?;
        self.run("clean", tag, &[], deadline).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::shellcheck;

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        shellcheck::lint_script(&SCRIPT.concat());
    }
}
