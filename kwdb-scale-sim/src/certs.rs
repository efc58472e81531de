//! Creates certificates like those of `kwbase cert`: a CA, one certificate for all nodes of a loopback
//! cluster, and one for each client user. Keys are RSA 2048, in PKCS#1 PEM with mode 0600 (observed on KWDB
//! V3.2.1).
//!
//! ```no_run
//! use std::path::Path;
//! let dir = Path::new("certs");
//! kwdb_scale_sim::certs::create(dir, &["127.0.0.1", "localhost"], &["root"])?;
//! // Later, from the same CA:
//! kwdb_scale_sim::certs::create_client(dir, "alice")?;
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! To test a wrong CA, call [`create`] with two directories. The two sets of certificates reject each other.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_RSA_SHA256,
};
use rsa::PrivateKey;
use rsa::pkcs1::{DecodeRsaPrivateKey, EncodeRsaPrivateKey, LineEnding};
use rsa::pkcs8::{DecodePrivateKey, EncodePrivateKey};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

/// Default `--lifetime` of a CA, in hours.
pub(crate) const CA_HOURS: u64 = 87_840;
/// Default `--lifetime` of node and client certificates, in hours.
pub(crate) const CERT_HOURS: u64 = 43_920;
const HOUR: Duration = Duration::from_hours(1);

fn from_hours(hours: u64) -> Duration {
    Duration::from_secs(hours * HOUR.as_secs())
}

/// A private RSA key.
pub(crate) struct Key(PrivateKey);

impl Key {
    pub(crate) fn new(bits: usize) -> io::Result<Self> {
        PrivateKey::new(&mut rand::rng(), bits).map(Self).map_err(io::Error::other)
    }

    /// Reads a PEM key in PKCS#1 or PKCS#8. Like kwbase (V3.2.1), accepts both.
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        let text = fs::read_to_string(path)?;
        match PrivateKey::from_pkcs1_pem(&text) {
            Ok(key) => Ok(Self(key)),
            Err(error) => PrivateKey::from_pkcs8_pem(&text).map(Self).map_err(|_| io::Error::other(error)),
        }
    }

    pub(crate) fn pkcs1_pem(&self) -> io::Result<String> {
        Ok(self.0.to_pkcs1_pem(LineEnding::LF).map_err(io::Error::other)?.to_string())
    }

    pub(crate) fn pkcs8_der(&self) -> io::Result<Vec<u8>> {
        Ok(self.0.to_pkcs8_der().map_err(io::Error::other)?.as_bytes().to_vec())
    }

    /// Converts the key to the type with which `rcgen` signs.
    fn signing_pair(&self) -> io::Result<KeyPair> {
        let der = self.0.to_pkcs8_der().map_err(io::Error::other)?;
        let pair = KeyPair::from_pkcs8_der_and_sign_algo(&der.as_bytes().into(), &PKCS_RSA_SHA256);
        pair.map_err(io::Error::other)
    }

    /// Generates `count` keys in parallel, since finding primes takes nearly all of the time.
    fn generate_many(count: usize) -> io::Result<Vec<Self>> {
        let bits = 2048;
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..count).map(|_| scope.spawn(|| Self::new(bits))).collect();
            threads
                .into_iter()
                .map(|thread| {
                    thread.join().unwrap_or_else(|_| Err(io::Error::other("key generation failed")))
                })
                .collect()
        })
    }
}

pub(crate) struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    /// Creates a self-signed CA, and returns it with its certificate in PEM.
    pub(crate) fn new(key: &Key, lifetime: Duration) -> io::Result<(Self, String)> {
        let mut ca = common_params("KWDB CA", lifetime);
        ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        ca.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::ContentCommitment,
            KeyUsagePurpose::KeyCertSign,
            KeyUsagePurpose::KeyEncipherment,
        ];
        let pair = key.signing_pair()?;
        let cert = ca.self_signed(&pair).map_err(io::Error::other)?;
        Ok((Self(Issuer::new(ca, pair)), cert.pem()))
    }

    pub(crate) fn load(key: &Key, certificate: &Path) -> io::Result<Self> {
        let mut ca = common_params("KWDB CA", from_hours(CA_HOURS));
        let der = CertificateDer::from_pem_file(certificate).map_err(io::Error::other)?;
        // New certificates must name their issuer by the key identifier that its certificate has.
        if let Some(id) = subject_key_id(&der) {
            ca.key_identifier_method = KeyIdMethod::PreSpecified(id);
        }
        Ok(Self(Issuer::new(ca, key.signing_pair()?)))
    }

    /// Returns `true` if the certificate contains this CA's public key.
    pub(crate) fn is_key_of(&self, certificate: &Path) -> io::Result<bool> {
        let der = CertificateDer::from_pem_file(certificate).map_err(io::Error::other)?;
        let public = self.0.key().public_key_raw();
        Ok(der.windows(public.len()).any(|window| window == public))
    }

    /// Issues a node certificate in PEM, valid for these names and addresses.
    pub(crate) fn issue_node(&self, key: &Key, hosts: &[&str], lifetime: Duration) -> io::Result<String> {
        let mut node = common_params("node", lifetime);
        let names: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        node.subject_alt_names = CertificateParams::new(names).map_err(io::Error::other)?.subject_alt_names;
        node.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(node, key)
    }

    pub(crate) fn issue_client(&self, key: &Key, user: &str, lifetime: Duration) -> io::Result<String> {
        let mut client = common_params(user, lifetime);
        client.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(client, key)
    }

    /// Signs a certificate for the owner of `key`, and returns it in PEM.
    fn sign(&self, mut params: CertificateParams, key: &Key) -> io::Result<String> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.use_authority_key_identifier_extension = true;
        let cert: Certificate = params.signed_by(&key.signing_pair()?, &self.0).map_err(io::Error::other)?;
        Ok(cert.pem())
    }
}

/// Creates only the CA: `ca.crt` and `ca.key` in `dir`. Creates `dir` if necessary.
///
/// # Errors
/// Fails like [`create`].
pub fn create_ca(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    write_ca(dir, &Key::new(2048)?).map(drop)
}

/// Creates `node.crt` and `node.key` in `dir`, signed by the CA in `ca`. Creates `dir` if necessary.
///
/// # Errors
/// Fails if `ca` has no usable `ca.key`, or if a file already exists or cannot be written.
pub fn create_node(ca: &Path, dir: &Path, hosts: &[&str]) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let authority = Authority::load(&Key::read(&ca.join("ca.key"))?, &ca.join("ca.crt"))?;
    write_node(dir, hosts, &Key::new(2048)?, &authority)
}

/// Creates `ca.crt`, `ca.key`, `node.crt`, `node.key` and, for each user, `client.<user>.crt` and
/// `client.<user>.key` in `dir`. Creates `dir` if necessary.
///
/// `hosts` are the names and IP addresses that the node certificate is valid for. The CA's key stays in `dir`
/// so that [`create_client`] can be called later. A real cluster keeps it elsewhere.
///
/// # Errors
/// Fails if a file cannot be written, or with `AlreadyExists` if one exists. Nothing is overwritten.
pub fn create(dir: &Path, hosts: &[&str], users: &[&str]) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    // One key for the CA, one for the nodes, and one for each user.
    let mut keys = Key::generate_many(2 + users.len())?.into_iter();

    let authority = write_ca(dir, &next_key(&mut keys)?)?;
    write_node(dir, hosts, &next_key(&mut keys)?, &authority)?;
    for user in users {
        write_client(dir, user, &next_key(&mut keys)?, &authority)?;
    }
    Ok(())
}

fn next_key(keys: &mut impl Iterator<Item = Key>) -> io::Result<Key> {
    keys.next().ok_or_else(|| io::Error::other("a key is missing"))
}

/// Creates `client.<user>.crt` and `client.<user>.key`, signed by the CA in `dir`.
///
/// # Errors
/// Fails if `dir` has no usable `ca.crt` and `ca.key`, or if a file already exists or cannot be written.
pub fn create_client(dir: &Path, user: &str) -> io::Result<()> {
    let authority = Authority::load(&Key::read(&dir.join("ca.key"))?, &dir.join("ca.crt"))?;
    write_client(dir, user, &Key::new(2048)?, &authority)
}

fn write_ca(dir: &Path, key: &Key) -> io::Result<Authority> {
    let (authority, cert) = Authority::new(key, from_hours(CA_HOURS))?;
    write_new_file(dir, "ca.key", 0o600, &key.pkcs1_pem()?)?;
    write_new_file(dir, "ca.crt", 0o644, &cert)?;
    Ok(authority)
}

fn write_node(dir: &Path, hosts: &[&str], key: &Key, authority: &Authority) -> io::Result<()> {
    let cert = authority.issue_node(key, hosts, from_hours(CERT_HOURS))?;
    write_new_file(dir, "node.key", 0o600, &key.pkcs1_pem()?)?;
    write_new_file(dir, "node.crt", 0o644, &cert)
}

fn write_client(dir: &Path, user: &str, key: &Key, authority: &Authority) -> io::Result<()> {
    let cert = authority.issue_client(key, user, from_hours(CERT_HOURS))?;
    write_new_file(dir, &format!("client.{user}.key"), 0o600, &key.pkcs1_pem()?)?;
    write_new_file(dir, &format!("client.{user}.crt"), 0o644, &cert)
}

/// The subject's common name of a certificate in DER.
pub(crate) fn common_name(der: &[u8]) -> Option<String> {
    const COMMON_NAME_OID: [u8; 3] = [0x55, 0x04, 0x03];

    let certificate = first_element(der)?.content;
    let mut fields = first_element(certificate)?.content;
    // The version, serial number, signature algorithm, issuer and validity come before the subject.
    for _ in 0..5 {
        fields = first_element(fields)?.rest;
    }

    // The subject is a list of sets. Each holds an attribute, which is an OID followed by a value.
    let mut subject = first_element(fields)?.content;
    while !subject.is_empty() {
        let set = first_element(subject)?;
        let attribute = first_element(set.content)?;
        let oid = first_element(attribute.content)?;
        if oid.content == COMMON_NAME_OID {
            let value = first_element(oid.rest)?;
            return String::from_utf8(value.content.to_vec()).ok();
        }
        subject = set.rest;
    }
    None
}

/// The content of a DER element, and the bytes that follow it.
struct Element<'a> {
    content: &'a [u8],
    rest: &'a [u8],
}

/// Splits off the first DER element, which is a tag, a length and the content.
fn first_element(der: &[u8]) -> Option<Element<'_>> {
    let (_tag, rest) = der.split_first()?;
    let (length, rest) = split_length(rest)?;
    let (content, rest) = rest.split_at_checked(length)?;
    Some(Element { content, rest })
}

/// Decodes a DER length, and also returns the bytes that follow it.
fn split_length(der: &[u8]) -> Option<(usize, &[u8])> {
    let (&first, rest) = der.split_first()?;
    if first < 0x80 {
        return Some((usize::from(first), rest));
    }

    // In the long form, the low bits of the first byte count the bytes of a big-endian number.
    let (bytes, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
    let mut length = 0_usize;
    for &byte in bytes {
        length = length.checked_mul(256)?.checked_add(usize::from(byte))?;
    }
    Some((length, rest))
}

/// The subject key identifier of a certificate in DER.
fn subject_key_id(der: &[u8]) -> Option<Vec<u8>> {
    // The extension's object identifier, 2.5.29.14, with its tag and length. Its value follows it.
    const OID: [u8; 5] = [0x06, 0x03, 0x55, 0x1d, 0x0e];
    let oid_start = der.windows(OID.len()).position(|window| window == OID)?;
    let extension = first_element(der.get(oid_start + OID.len()..)?)?;
    let identifier = first_element(extension.content)?;
    Some(identifier.content.to_vec())
}

/// Returns the parameters that all certificates share. They are valid from one day ago.
fn common_params(common_name: &str, lifetime: Duration) -> CertificateParams {
    let now = Duration::from_secs(u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or_default());
    let epoch = rcgen::date_time_ymd(1970, 1, 1);

    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "KWDB");
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = epoch + now.saturating_sub(24 * HOUR);
    params.not_after = epoch + now + lifetime;
    params
}

fn write_new_file(dir: &Path, name: &str, mode: u32, content: &str) -> io::Result<()> {
    fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(dir.join(name))?
        .write_all(content.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn reads_pkcs1_and_pkcs8_keys() {
        let tmp = tempfile::tempdir().unwrap();
        let key = Key::new(2048).unwrap();
        let path = tmp.path().join("ca.key");

        for pem in [key.pkcs1_pem().unwrap(), key.0.to_pkcs8_pem(LineEnding::LF).unwrap().to_string()] {
            fs::write(&path, pem).unwrap();
            assert_eq!(Key::read(&path).unwrap().0, key.0);
        }

        fs::write(&path, "garbage").unwrap();
        assert!(Key::read(&path).is_err());
    }

    #[test]
    fn creates_the_files_of_kwbase_cert_only_once() {
        let tmp = tempfile::tempdir().unwrap();
        let dir = tmp.path().join("certs");
        let hosts = ["127.0.0.1", "localhost"];
        let users = ["root"];
        create(&dir, &hosts, &users).unwrap();
        create_client(&dir, "alice").unwrap();

        assert_each_owner_has_a_certificate_and_a_private_key(&dir);
        assert_certificates_identify_the_ca_key(&dir);
        assert_second_creation_is_refused(&dir);
    }

    fn assert_each_owner_has_a_certificate_and_a_private_key(dir: &Path) {
        for (file, name) in
            [("ca", "KWDB CA"), ("node", "node"), ("client.root", "root"), ("client.alice", "alice")]
        {
            let cert = CertificateDer::from_pem_file(dir.join(format!("{file}.crt"))).unwrap();
            assert_eq!(common_name(&cert).as_deref(), Some(name));
            let key = dir.join(format!("{file}.key"));
            assert!(fs::read_to_string(&key).unwrap().starts_with("-----BEGIN RSA PRIVATE KEY-----\n"));
            assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
        }
    }

    fn assert_certificates_identify_the_ca_key(dir: &Path) {
        let ca = CertificateDer::from_pem_file(dir.join("ca.crt")).unwrap();
        let id = subject_key_id(&ca).unwrap();
        for file in ["node.crt", "client.root.crt", "client.alice.crt"] {
            let cert = CertificateDer::from_pem_file(dir.join(file)).unwrap();
            assert!(cert.windows(id.len()).any(|window| window == id), "{file}");
        }
    }

    fn assert_second_creation_is_refused(dir: &Path) {
        assert_eq!(create(dir, &["127.0.0.1"], &[]).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    }

    #[test]
    fn malformed_certificate_has_no_common_name() {
        // 0x30 opens a sequence. 0x82 and 0x84 announce a length of two and of four bytes.
        let length_cut_short = [0x30, 0x82, 0xff];
        let content_cut_short = [0x30, 0x84, 0xff, 0xff, 0xff, 0xff, 1];

        assert_eq!(common_name(&[]), None);
        assert_eq!(common_name(&length_cut_short), None);
        assert_eq!(common_name(&content_cut_short), None);
    }
}
