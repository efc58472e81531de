//! Private key files. They are read for every connection, but decrypted only once.

use std::path::Path;
use std::sync::Arc;

use kwdb_scale_core::kwbase::quote::quote;
use kwdb_scale_core::ports::PortError;
use kwdb_scale_core::secret::Secret;
use russh::AgentAuthError;
use russh::keys::agent::AgentIdentity;
use russh::keys::signature::Signer as _;
use russh::keys::ssh_key::encoding::Encode as _;
use russh::keys::ssh_key::private::KeypairData;
use russh::keys::ssh_key::public::KeyData;
use russh::keys::ssh_key::{self, Signature};
use russh::keys::{Certificate, HashAlg, PrivateKey, PublicKey};
use tokio::sync::Mutex;

use crate::SshFault;
use crate::config::{KeyFile, KeySource};
use crate::error::{blocking, config_error, local_file_error};
use crate::local;

/// Cache of a transport's decrypted keys. Decrypting is slow by design (a large fraction of a second), and
/// most hosts share one key.
#[derive(Debug, Default)]
pub(crate) struct KeyCache {
    /// Locked while a key is decrypted, so that other connections wait for the result.
    keys: Mutex<Vec<DecryptedKey>>,
}

pub(crate) type LoadedCertificate = Result<Option<Certificate>, PortError>;

#[derive(Clone, Debug)]
struct DecryptedKey {
    file: KeyFile,
    /// The content of the file, to detect changes.
    text: Secret,
    key: Arc<PrivateKey>,
}

impl KeyCache {
    /// Returns the key, and the result of loading its certificate if one is configured. Reads the file each
    /// time, but decrypts it again only if it has changed.
    pub(crate) async fn open(
        &self,
        file: &KeyFile,
    ) -> Result<(Arc<PrivateKey>, LoadedCertificate), PortError> {
        let mut cache = self.keys.lock().await;
        let cached = cache.iter().find(|entry| entry.file == *file).cloned();

        let given = file.clone();
        let (current, certificate) = blocking(move || {
            let current = read_key(given, cached)?;
            let certificate = read_certificate(&current);
            Ok((current, certificate))
        })
        .await?;

        let key = Arc::clone(&current.key);
        cache.retain(|entry| entry.file != *file);
        cache.push(current);
        Ok((key, certificate))
    }
}

/// Reads the file and decodes the key. Reuses `cached` if the content is unchanged.
fn read_key(file: KeyFile, cached: Option<DecryptedKey>) -> Result<DecryptedKey, PortError> {
    let text = match &file.source {
        KeySource::Text(text) => Secret::new(text.expose().trim()),
        KeySource::Path(path) => local::read_text(path)
            .map(Secret::new)
            .map_err(|e| local_file_error(format!("the key file {} cannot be read", file.source), e))?,
    };
    if let Some(cached) = cached.filter(|cached| cached.text == text) {
        return Ok(cached);
    }

    let passphrase = file.passphrase.as_ref().map(Secret::expose);
    let key = russh::keys::decode_secret_key(text.expose(), passphrase)
        .map_err(|e| undecodable_key_error(&file, &text, e))?;
    Ok(DecryptedKey { key: Arc::new(key), text, file })
}

fn undecodable_key_error(file: &KeyFile, text: &Secret, e: russh::keys::Error) -> PortError {
    let unusable = |why: &str| config_error(format!("the key file {} cannot be used: {why}", file.source));
    let by_agent = match &file.source {
        KeySource::Path(path) => format!("run ssh-add {}, or ", quote(&path.display().to_string())),
        KeySource::Text(_) => String::new(),
    };

    match (&e, &file.passphrase) {
        (russh::keys::Error::KeyIsEncrypted, None) => {
            unusable(&format!("it is encrypted: {by_agent}give its passphrase"))
                .with_ssh_fault(SshFault::Passphrase)
                .with_source(e)
        }
        (_, Some(_)) => unusable("the passphrase is wrong, or it is not a private key: check both")
            .with_ssh_fault(SshFault::Passphrase)
            .with_source(e),
        (_, None) if parse_public_key(text.expose()).is_some() => {
            unusable("it is a public key: name the private key, or add that to an agent (ssh-add)")
                .with_source(e)
        }
        (_, None) => {
            unusable("it is not a private key, or its type is unknown: name a private key").with_source(e)
        }
    }
}

fn read_certificate(opened: &DecryptedKey) -> LoadedCertificate {
    let key = &opened.key;
    let Some(path) = &opened.file.certificate else { return Ok(None) };
    let certificate = certificate(path)?;
    if certificate.public_key() != key.public_key().key_data() {
        return Err(config_error(format!("the certificate '{}' belongs to another key", path.display())));
    }
    Ok(Some(certificate))
}

pub(crate) fn certificate(path: &Path) -> Result<Certificate, PortError> {
    let shown = path.display();
    let text = local::read_text(path)
        .map_err(|e| local_file_error(format!("the certificate '{shown}' cannot be read"), e))?;
    Certificate::from_openssh(text.trim())
        .map_err(|e| config_error(format!("'{shown}' is not an OpenSSH certificate")).with_source(e))
}

/// Reads the public key from a public key, certificate or private key file, without a passphrase.
pub(crate) fn public_key(path: &Path) -> Result<KeyData, PortError> {
    let shown = path.display();
    let text = local::read_text(path)
        .map(Secret::new)
        .map_err(|e| local_file_error(format!("the public key '{shown}' cannot be read"), e))?;
    let text = text.expose();
    parse_public_key(text).or_else(|| public_part_of_private_key(text)).ok_or_else(|| {
        config_error(format!(
            "'{shown}' is not an OpenSSH public key: name the .pub file, or make one with ssh-keygen -y"
        ))
    })
}

pub(crate) fn is_public_key_file(path: &Path) -> bool {
    local::read_text(path).is_ok_and(|text| parse_public_key(&text).is_some())
}

fn parse_public_key(text: &str) -> Option<KeyData> {
    let line = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'))?;
    let certified = || Certificate::from_openssh(line).ok().map(|c| c.public_key().clone());
    PublicKey::from_openssh(line).ok().map(KeyData::from).or_else(certified)
}

/// Extracts the public key from a private key. OpenSSH's format stores it unencrypted.
fn public_part_of_private_key(text: &str) -> Option<KeyData> {
    let key = PrivateKey::from_openssh(text).ok();
    let key = key.or_else(|| russh::keys::decode_secret_key(text, None).ok());
    key.map(|key| key.public_key().key_data().clone())
}

/// Signs with a private key, using the requested hash. russh itself would use SHA-1 for an RSA key with a
/// certificate.
#[derive(Debug)]
pub(crate) struct KeySigner(pub(crate) Arc<PrivateKey>);

impl KeySigner {
    fn sign(&self, hash: Option<HashAlg>, data: &[u8]) -> Result<Signature, ssh_key::Error> {
        Ok(match self.0.key_data() {
            KeypairData::Rsa(rsa) => (rsa, hash).try_sign(data)?,
            other => other.try_sign(data)?,
        })
    }
}

impl russh::Signer for KeySigner {
    type Error = AgentAuthError;

    /// Returns `data` with the signature appended.
    async fn auth_sign(
        &mut self,
        _: &AgentIdentity,
        hash: Option<HashAlg>,
        mut data: Vec<u8>,
    ) -> Result<Vec<u8>, AgentAuthError> {
        let signature = self.sign(hash, &data).map_err(russh::keys::Error::from)?;
        signature.encode_prefixed(&mut data).map_err(russh::keys::Error::from)?;
        Ok(data)
    }
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::ports::PortErrorKind;
    use russh::keys::Algorithm;
    use russh::keys::ssh_key::LineEnding;

    use super::*;

    fn write_encrypted_key(path: &Path, passphrase: &str) -> PrivateKey {
        let rng = &mut russh::keys::key::safe_rng();
        let key = PrivateKey::random(rng, Algorithm::Ed25519).unwrap();
        let encrypted = key.encrypt(rng, passphrase).unwrap();
        std::fs::write(path, encrypted.to_openssh(LineEnding::LF).unwrap().as_bytes()).unwrap();
        key
    }

    #[tokio::test]
    async fn a_key_is_decrypted_again_only_when_its_file_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("id");
        let first = write_encrypted_key(&path, "secret");
        let keys = KeyCache::default();
        let file = KeyFile::new(&path).passphrase(Secret::new("secret"));

        let (opened, _) = keys.open(&file).await.unwrap();
        let (cached, _) = keys.open(&file).await.unwrap();
        assert!(Arc::ptr_eq(&opened, &cached));
        assert_eq!(opened.public_key().key_data(), first.public_key().key_data());

        // The file is replaced.
        let second = write_encrypted_key(&path, "secret");
        let (reopened, _) = keys.open(&file).await.unwrap();
        assert_eq!(reopened.public_key().key_data(), second.public_key().key_data());
    }

    #[tokio::test]
    async fn a_cached_key_still_needs_its_passphrase() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("id");
        write_encrypted_key(&path, "secret");
        let keys = KeyCache::default();
        let _cached = keys.open(&KeyFile::new(&path).passphrase(Secret::new("secret"))).await.unwrap();

        let wrong = keys.open(&KeyFile::new(&path).passphrase(Secret::new("other"))).await.unwrap_err();
        assert!(wrong.to_string().contains("passphrase is wrong"), "{wrong}");
        assert_eq!(SshFault::of(&wrong), Some(SshFault::Passphrase));

        let missing = keys.open(&KeyFile::new(&path)).await.unwrap_err();
        assert_eq!(SshFault::of(&missing), Some(SshFault::Passphrase), "{missing}");
    }

    #[tokio::test]
    async fn a_file_that_is_no_key_is_not_blamed_on_the_passphrase() {
        let dir = tempfile::tempdir().unwrap();
        // The word "passphrase" in the file's name and content must not decide the fault.
        let not_a_key = dir.path().join("passphrase");
        std::fs::write(&not_a_key, "passphrase\n").unwrap();

        let error = KeyCache::default().open(&KeyFile::new(&not_a_key)).await.unwrap_err();

        assert_eq!(error.kind(), PortErrorKind::Config, "{error}");
        assert_eq!(SshFault::of(&error), None, "{error}");
    }

    #[tokio::test]
    async fn debug_output_hides_a_cached_key() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("id");
        write_encrypted_key(&path, "secret");
        let keys = KeyCache::default();
        let (key, _) = keys.open(&KeyFile::new(&path).passphrase(Secret::new("secret"))).await.unwrap();

        let shown = format!("{keys:?}").to_lowercase();
        let bytes = key.key_data().ed25519().unwrap().private.to_bytes();
        let decimal = bytes.map(|byte| byte.to_string()).join(", ");
        let hexadecimal = bytes.map(|byte| format!("{byte:02x}")).concat();
        let line_of_file = std::fs::read_to_string(&path).unwrap().lines().nth(3).unwrap().to_lowercase();
        for secret in [&decimal, &hexadecimal, &line_of_file, "\"secret\""] {
            assert!(!shown.contains(secret), "{shown}");
        }
    }
}
