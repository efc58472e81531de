//! Host key verification.

mod known_hosts;

use std::fs::OpenOptions;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use russh::keys::ssh_key::certificate::CertType;
use russh::keys::ssh_key::public::KeyData;
use russh::keys::{Algorithm, Certificate, EcdsaCurve, HashAlg, PublicKeyOrCertificate};

use crate::config::SshHost;
use crate::config::host_key_policy::HostKeyPolicy;
use crate::error::{config_error, local_file_error};
use crate::local;
use known_hosts::{KeyStatus, KnownKeys, lookup_name};

/// The host key policy for one handshake, with the known_hosts entries read at its start.
#[derive(Debug)]
pub(crate) struct HostCheck {
    policy: HostKeyPolicy,
    /// The host's `address:port`, for messages.
    shown: String,
    /// The host's name in known_hosts files.
    name: String,
    /// The host's name in certificates.
    principal: String,
    known: KnownKeys,
    /// The entries for the host's name without a port. Used only if the port is not 22.
    portless: KnownKeys,
}

/// Host key algorithms to offer, in order of preference. Excludes SHA-1 and DSA.
const ALGORITHMS: [Algorithm; 6] = [
    Algorithm::Ed25519,
    Algorithm::Ecdsa { curve: EcdsaCurve::NistP256 },
    Algorithm::Ecdsa { curve: EcdsaCurve::NistP384 },
    Algorithm::Ecdsa { curve: EcdsaCurve::NistP521 },
    Algorithm::Rsa { hash: Some(HashAlg::Sha512) },
    Algorithm::Rsa { hash: Some(HashAlg::Sha256) },
];

impl HostCheck {
    /// Reads the known_hosts and revocation files. Blocks the thread.
    pub(crate) fn load(host: &SshHost) -> Result<Self, PortError> {
        // A certificate names the host as `db1` (the principal). A known_hosts file names it as `[db1]:2222`
        // if its port is not 22. The alias `known_as` replaces either.
        let principal = host.known_as.as_ref().unwrap_or(&host.address).to_ascii_lowercase();
        let name = match &host.known_as {
            Some(name) => name.to_ascii_lowercase(),
            None => lookup_name(&host.address, host.port),
        };

        let mut known = read_known_hosts(host, &name)?;
        // On another port, OpenSSH also trusts a key that is listed without a port.
        let portless = if host.known_as.is_none() && host.port != 22 {
            read_known_hosts(host, &lookup_name(&host.address, 22))?
        } else {
            KnownKeys::default()
        };

        if let Some(place) = &known.unreadable {
            return Err(config_error(format!(
                "{place} revokes a key of '{}' that cannot be parsed, so its valid keys are unknown: \
                 correct or remove that line",
                host.endpoint()
            )));
        }
        for file in &host.revoked {
            add_revocations(&mut known, file)?;
        }

        Ok(Self { policy: host.host_keys.clone(), shown: host.endpoint(), name, principal, known, portless })
    }

    /// Returns the host key algorithms to offer. The types of the host's known keys come first, so that the
    /// server presents a key that we know.
    pub(crate) fn algorithms(&self) -> Vec<Algorithm> {
        // `known` has the known_hosts entries such as `[host]:2222`, and `portless` those for plain `host`.
        let known: Vec<Algorithm> = self.known.algorithms().chain(self.portless.algorithms()).collect();
        let is_known = |algorithm: &Algorithm| match algorithm {
            Algorithm::Rsa { .. } => known.iter().any(|k| matches!(k, Algorithm::Rsa { .. })),
            other => known.contains(other),
        };
        let (first, others): (Vec<_>, Vec<_>) = ALGORITHMS.into_iter().partition(is_known);
        first.into_iter().chain(others).collect()
    }

    pub(crate) fn has_known_ca(&self) -> bool {
        self.known.authorities().next().is_some()
    }

    /// Accepts a valid certificate of a known CA, or a key that the policy allows.
    pub(crate) fn check(&self, presented: &PublicKeyOrCertificate) -> Result<(), PortError> {
        if let Some(certificate) = presented.certificate()
            && self.is_signed_by_known_ca(certificate)?
        {
            return Ok(());
        }
        // The CA is unknown, but the key in the certificate may itself be known.
        self.check_key(presented.public_key().key_data())
    }

    /// Decides whether to trust a host key, without regard to any certificate. Under `AcceptNew`, also writes
    /// an unknown key to the known_hosts file.
    fn check_key(&self, key: &KeyData) -> Result<(), PortError> {
        match (self.known.verdict_on(key), &self.policy) {
            (KeyStatus::Revoked(place), _) => {
                Err(self.rejected_key_error(key, &format!("which {place} revokes: {REVOKED_ADVICE}")))
            }

            (_, HostKeyPolicy::Pinned { fingerprints }) if is_pinned(key, fingerprints) => Ok(()),
            (_, HostKeyPolicy::Pinned { .. }) => {
                Err(self.rejected_key_error(key, "which is not one of those pinned: if it is right, pin it"))
            }

            (KeyStatus::Trusted, _) => Ok(()),
            // As in OpenSSH, trust a key that is listed for the host without a port.
            (KeyStatus::Unknown, _) if self.portless.verdict_on(key) == KeyStatus::Trusted => Ok(()),
            (KeyStatus::Changed(place), _) => Err(self.rejected_key_error(
                key,
                &format!(
                    "but {place} has a different one: this may be a man-in-the-middle attack; if the key was \
                     changed on purpose, correct that line"
                ),
            )),

            (KeyStatus::Unknown, policy) if policy.discards_new_keys() => {
                Err(self.rejected_key_error(key, DEV_NULL_ADVICE))
            }
            (KeyStatus::Unknown, HostKeyPolicy::AcceptNew { file, hashed, .. }) => {
                self.record_new_key(file, *hashed, key)
            }
            (KeyStatus::Unknown, HostKeyPolicy::Strict { files }) => {
                let files: Vec<String> = files.iter().map(|f| f.display().to_string()).collect();
                Err(self.unknown_key_error(key, &files.join(" nor in ")))
            }
            (KeyStatus::Unknown, HostKeyPolicy::Known { .. }) => Err(self.unknown_key_error(key, GIVEN_KEYS)),
        }
    }

    fn unknown_key_error(&self, key: &KeyData, place: &str) -> PortError {
        let name = &self.name;
        let why = format!(
            "and '{name}' is not in {place}: compare the fingerprint with the host's and add the key"
        );
        self.rejected_key_error(key, &why)
    }

    /// Returns `true` if a known CA signed the certificate. Fails if such a certificate is invalid, or if its
    /// key or CA is revoked.
    fn is_signed_by_known_ca(&self, certificate: &Certificate) -> Result<bool, PortError> {
        let authority = certificate.signature_key();
        if let Some(place) = self.known.revocation_of(authority) {
            return Err(self.rejected_key_error(
                authority,
                &format!("as the CA of its certificate, which {place} revokes: {REVOKED_ADVICE}"),
            ));
        }
        if let Some(place) = self.known.revocation_of(certificate.public_key()) {
            return Err(self.rejected_key_error(
                certificate.public_key(),
                &format!("which {place} revokes: {REVOKED_ADVICE}"),
            ));
        }

        if !self.known.is_authority(authority) {
            return Ok(false);
        }
        let Some(fault) = self.certificate_fault(certificate) else { return Ok(true) };
        Err(PortError::new(
            PortErrorKind::Authentication,
            format!(
                "the certificate of '{}' {fault}; if this is the right host, issue a new one for it",
                self.shown
            ),
        ))
    }

    fn certificate_fault(&self, certificate: &Certificate) -> Option<String> {
        let authority = certificate.signature_key();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map(|d| d.as_secs()).unwrap_or_default();
        let principals = certificate.valid_principals();
        // Compare with the lower-case name exactly, as OpenSSH before 10.3 does. Later versions allow
        // patterns.
        let names_this_host = principals.contains(&self.principal);

        let fault = if certificate.cert_type() != CertType::Host {
            "is not a host certificate".to_owned()
        } else if certificate.signature().algorithm() == (Algorithm::Rsa { hash: None }) {
            "is signed with SHA-1".to_owned()
        } else if !(certificate.valid_after()..certificate.valid_before()).contains(&now) {
            "is not valid now: compare the clocks".to_owned()
        } else if certificate.validate_at(now, [&authority.fingerprint(HashAlg::Sha256)]).is_err() {
            "has an invalid signature".to_owned()
        } else if certificate.critical_options().iter().next().is_some() {
            "has a critical option, and none is known for hosts".to_owned()
        } else if !names_this_host {
            // This also rejects an empty list of principals, which OpenSSH before 10.3 accepts for any host.
            format!("is not for '{}' but for {principals:?}", self.principal)
        } else {
            return None;
        };
        Some(fault)
    }

    /// Appends the host's key to a known_hosts file. With `hashed`, the line has a hash instead of the host's
    /// name.
    fn record_new_key(&self, file: &Path, hashed: bool, key: &KeyData) -> Result<(), PortError> {
        let line = known_hosts::format_line(&self.name, hashed, key)
            .ok_or_else(|| self.rejected_key_error(key, "which cannot be written to a known_hosts file"))?;
        append_line(file, &line).map_err(|e| {
            local_file_error(
                format!("the key of '{}' cannot be added to '{}'", self.shown, file.display()),
                e,
            )
        })?;

        let fingerprint = key.fingerprint(HashAlg::Sha256);
        tracing::info!(host = self.shown, %fingerprint, file = %file.display(), "a new host key was accepted");
        Ok(())
    }

    fn rejected_key_error(&self, key: &KeyData, why: &str) -> PortError {
        let algorithm = key.algorithm();
        let fingerprint = key.fingerprint(HashAlg::Sha256);
        PortError::new(
            PortErrorKind::Authentication,
            format!("'{}' presented the {algorithm} key {fingerprint}, {why}", self.shown),
        )
    }
}

fn read_known_hosts(host: &SshHost, name: &str) -> Result<KnownKeys, PortError> {
    if let HostKeyPolicy::Known { text } = &host.host_keys {
        let mut known = KnownKeys::default();
        known.add(Path::new(GIVEN_KEYS), text, name);
        return Ok(known);
    }

    known_hosts::read(&host.host_keys.files(), name).map_err(|(file, e)| {
        local_file_error(format!("the known_hosts file '{}' cannot be read", file.display()), e)
    })
}

fn add_revocations(known: &mut KnownKeys, file: &Path) -> Result<(), PortError> {
    let what = format!("the file of revoked host keys '{}'", file.display());
    let bytes = local::read(file).map_err(|e| local_file_error(format!("{what} cannot be read"), e))?;
    known.revoke(file, &String::from_utf8_lossy(&bytes)).map_err(|line| {
        config_error(format!(
            "line {line} of {what} is neither a public key nor a certificate: list one per line"
        ))
    })
}

fn is_pinned(key: &KeyData, pins: &[String]) -> bool {
    let fingerprint = key.fingerprint(HashAlg::Sha256);
    pins.iter().any(|pin| pin.parse().is_ok_and(|pin| fingerprint == pin))
}

/// Stands for the file name of [`HostKeyPolicy::Known`] in messages.
const GIVEN_KEYS: &str = "the given known_hosts";

const REVOKED_ADVICE: &str = "the host needs a new key before it can be used, unless that line is wrong";

const DEV_NULL_ADVICE: &str = "which is unknown, and the known_hosts file /dev/null cannot keep it: name a \
    real file instead (in the ssh_config, 'UserKnownHostsFile ~/.ssh/known_hosts'), compare the fingerprint \
    with the host's, and log in once with ssh to add the key";

/// Appends a line and syncs the file. First adds a line break if the file does not end with one.
fn append_line(file: &Path, line: &str) -> io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt;
    let mut file = OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(file)?;
    let mut last = *b"\n";
    if file.metadata()?.len() > 0 {
        file.seek(SeekFrom::End(-1))?;
        file.read_exact(&mut last)?;
    }

    let text = if last == *b"\n" { line.to_owned() } else { format!("\n{line}") };
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests;
