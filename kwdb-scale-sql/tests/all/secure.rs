//! Tests with TLS 1.2, which KWDB uses: certificates, server names, passwords, and the errors when they are
//! wrong.
use crate::fake;

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use fake::{Fake, Talk, error};
use kwdb_scale_core::ports::{FactSource, PortError, PortErrorKind};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_core::topology::Address;
use kwdb_scale_sql::{Secure, SqlSource};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, KeyPair,
};
use rsa::pkcs1::EncodeRsaPrivateKey;
use rsa::pkcs8::EncodePrivateKey;
use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::AsyncReadExt;
use tokio_rustls::TlsAcceptor;

/// A CA like those of `kwbase cert`, which gives every CA the same name and writes keys as PKCS#1.
struct Ca {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Ca {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name = distinguished_name("KWDB CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self { issuer: CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap() }
    }

    fn pem(&self) -> String {
        self.issuer.pem()
    }

    fn sign_client(&self, user: &str, key: &KeyPair) -> String {
        self.sign(user, &[], key)
    }

    fn sign(&self, common_name: &str, names: &[&str], key: &KeyPair) -> String {
        let names: Vec<String> = names.iter().map(|n| (*n).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name = distinguished_name(common_name);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.signed_by(key, &self.issuer).unwrap().pem()
    }
}

fn distinguished_name(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "KWDB");
    name.push(DnType::CommonName, common_name);
    name
}

/// An RSA key, both as the PKCS#1 PEM that `kwbase cert` writes and as a key pair for signing.
static RSA: LazyLock<(String, KeyPair)> = LazyLock::new(|| {
    let key = rsa::PrivateKey::new(&mut rand::rng(), 2048).unwrap();
    let pkcs1 = key.to_pkcs1_pem(rsa::pkcs1::LineEnding::LF).unwrap().to_string();
    let pkcs8 = key.to_pkcs8_pem(rsa::pkcs8::LineEnding::LF).unwrap();
    (pkcs1, KeyPair::from_pkcs8_pem_and_sign_algo(&pkcs8, &rcgen::PKCS_RSA_SHA256).unwrap())
});

const RIGHT_PASSWORD: &str = "Alice_12345";

/// Starts a TLS 1.2 node whose certificate for `names` is signed by `ca`. It accepts a client certificate
/// signed by `ca`. Without one, it requires `RIGHT_PASSWORD`.
async fn tls_node(ca: &Ca, names: &[&str]) -> Fake {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = CertificateDer::from_pem_slice(ca.sign("node", names, &key).as_bytes()).unwrap();
    let der = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.pem().as_bytes()).unwrap()).unwrap();
    let provider = kwdb_scale_tls::provider();
    let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
        .allow_unauthenticated()
        .build()
        .unwrap();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_client_cert_verifier(clients)
        .with_single_cert(vec![certificate], der)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    Fake::start(move |_, stream, heard| {
        let acceptor = acceptor.clone();
        async move {
            let mut plain = Talk::new(stream, Arc::clone(&heard));
            if plain.startup().await?.is_some() {
                plain.note("plaintext");
                return Ok(());
            }
            plain.send(b"S").await?;
            let stream = match acceptor.accept(plain.stream).into_fallible().await {
                Ok(stream) => stream,
                Err((_, mut stream)) => {
                    // Drain the socket. Closing with unread bytes would reset the connection before the TLS
                    // alert arrives.
                    let mut rest = Vec::new();
                    return stream.read_to_end(&mut rest).await.map(drop);
                }
            };
            let has_certificate = stream.get_ref().1.peer_certificates().is_some();
            let mut talk = Talk::new(stream, heard);
            let user = talk.startup().await?.unwrap()["user"].clone();
            if !has_certificate {
                let cleartext_password_request = fake::message('R', &[0, 0, 0, 3]);
                talk.send(&cleartext_password_request).await?;
                let Some((_, password)) = talk.message().await? else { return Ok(()) };
                if password != RIGHT_PASSWORD {
                    let text = format!("password authentication failed for user {user}");
                    return talk.send(&error("XXUUU", &text)).await;
                }
            }
            talk.note(if has_certificate { "by certificate" } else { "by password" });
            talk.welcome().await?;
            talk.set().await?;
            talk.serve(|_| Rows::Zones(vec![])).await
        }
    })
    .await
}

async fn query_as_alice(address: &Address, secure: Secure) -> Result<Rows, PortError> {
    let source = SqlSource::builder([address.clone()]).user("alice").security(secure).build()?;
    source.fetch(address, &Query::Zones).await.map(|answer| answer.rows)
}

fn write(dir: &Path, file: &str, content: &str) -> PathBuf {
    let path = dir.join(file);
    std::fs::write(&path, content).unwrap();
    path
}

fn sec1(key: &KeyPair) -> String {
    let pkcs8 = key.serialize_der();
    // The SEC1 key starts with these DER bytes: a sequence of 107 bytes, and version 1.
    let at = pkcs8.windows(5).position(|w| w == [0x30, 0x6b, 0x02, 0x01, 0x01]).unwrap();
    let alphabet: Vec<char> = ('A'..='Z').chain('a'..='z').chain('0'..='9').chain(['+', '/']).collect();
    let base64: String = pkcs8[at..]
        .chunks(3)
        .flat_map(|c| {
            let bits = (0..3).fold(0_usize, |b, i| b << 8 | usize::from(*c.get(i).unwrap_or(&0)));
            let length = c.len() + 1;
            let alphabet = &alphabet;
            (0..4).map(move |i| if i < length { alphabet[bits >> (18 - 6 * i) & 63] } else { '=' })
        })
        .collect();
    format!("-----BEGIN EC PRIVATE KEY-----\n{base64}\n-----END EC PRIVATE KEY-----\n")
}

#[tokio::test]
async fn login_works_with_pkcs1_pkcs8_and_sec1_keys() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let node = tls_node(&ca, &["127.0.0.1", "localhost"]).await;
    write(dir.path(), "ca.crt", &ca.pem());

    // The files that `kwbase cert` writes.
    let (pkcs1_pem, rsa_key) = &*RSA;
    assert!(pkcs1_pem.starts_with("-----BEGIN RSA PRIVATE KEY-----"));
    write(dir.path(), "client.alice.crt", &ca.sign_client("alice", rsa_key));
    write(dir.path(), "client.alice.key", pkcs1_pem);
    query_as_alice(&node.address, Secure::certs_dir(dir.path(), "alice")).await.unwrap();

    // The same EC key is given as PKCS#8 and as SEC1.
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = ca.sign_client("alice", &key);
    for key in [key.serialize_pem(), sec1(&key)] {
        let secure = Secure::ca_pem(ca.pem()).client_cert_pem(&certificate, Secret::new(key));
        query_as_alice(&node.address, secure).await.unwrap();
    }
    let by_certificate = node.heard().iter().filter(|l| *l == "by certificate").count();
    assert_eq!(by_certificate, 3, "one login for each key format");
}

#[tokio::test]
async fn password_login_over_tls_accepts_only_the_right_password() {
    let ca = Ca::new();
    // The node answers with an empty list of zones.
    let node = tls_node(&ca, &["127.0.0.1"]).await;
    let right = Secure::ca_pem(ca.pem()).password(Secret::new(RIGHT_PASSWORD));
    assert_eq!(query_as_alice(&node.address, right).await.unwrap(), Rows::Zones(vec![]));
    assert!(node.heard().contains(&"by password".to_owned()));

    let wrong = Secure::ca_pem(ca.pem()).password(Secret::new("hunter2"));
    let e = query_as_alice(&node.address, wrong).await.unwrap_err();
    assert_eq!(e.kind(), PortErrorKind::Authentication);
    assert!(e.to_string().contains("the log-in as 'alice' was refused"), "{e}");
    assert!(!format!("{e:?} {}", e.chain()).contains("hunter2"));
}

#[tokio::test]
async fn a_wrong_ca_is_reported_and_no_password_is_sent() {
    let ca = Ca::new();
    let other_ca = Ca::new();
    let node = tls_node(&ca, &["127.0.0.1"]).await;
    let secure = Secure::ca_pem(other_ca.pem()).password(Secret::new(RIGHT_PASSWORD));

    let error = query_as_alice(&node.address, secure).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Tls);
    assert!(error.to_string().contains("not signed by the given CA"), "{error}");
    assert_eq!(node.heard(), ["SSLRequest"], "nothing may follow the request for TLS");
}

#[tokio::test]
async fn a_certificate_for_another_name_is_refused() {
    let ca = Ca::new();
    // The certificate is for `n1.example`, but the client connects to an IP address.
    let node = tls_node(&ca, &["n1.example"]).await;
    let secure = Secure::ca_pem(ca.pem()).password(Secret::new(RIGHT_PASSWORD));

    let e = query_as_alice(&node.address, secure).await.unwrap_err();

    assert_eq!(e.kind(), PortErrorKind::Tls);
    let line = e.to_string();
    assert!(line.contains("for another name") && line.contains("n1.example"), "{line}");
}

#[tokio::test]
async fn the_expected_server_name_can_be_overridden() {
    let ca = Ca::new();
    // The certificate is for `n1.example`, but the client connects to an IP address.
    let node = tls_node(&ca, &["n1.example"]).await;
    let secure = Secure::ca_pem(ca.pem()).password(Secret::new(RIGHT_PASSWORD));

    query_as_alice(&node.address, secure.server_name("n1.example")).await.unwrap();
}

#[tokio::test]
async fn a_server_name_for_one_address_wins_over_the_general_one() {
    let ca = Ca::new();
    let node = tls_node(&ca, &["n1.example"]).await;
    let secure = Secure::ca_pem(ca.pem()).password(Secret::new(RIGHT_PASSWORD));

    let by_address = secure.server_name("wrong.example").server_name_of(node.address.clone(), "n1.example");
    query_as_alice(&node.address, by_address).await.unwrap();
}

#[tokio::test]
async fn a_server_name_for_one_address_does_not_apply_to_another() {
    let ca = Ca::new();
    let node = tls_node(&ca, &["n1.example"]).await;
    let secure = Secure::ca_pem(ca.pem()).password(Secret::new(RIGHT_PASSWORD));

    let for_another_address = secure.server_name_of(Address::new("127.0.0.1:1"), "n1.example");
    assert_eq!(
        query_as_alice(&node.address, for_another_address).await.unwrap_err().kind(),
        PortErrorKind::Tls
    );
}

#[tokio::test]
async fn a_client_certificate_of_another_ca_is_refused() {
    let ca = Ca::new();
    let other_ca = Ca::new();
    let node = tls_node(&ca, &["127.0.0.1"]).await;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    // The right password does not make up for the certificate.
    let secure = Secure::ca_pem(ca.pem())
        .client_cert_pem(other_ca.sign_client("alice", &key), Secret::new(key.serialize_pem()))
        .password(Secret::new(RIGHT_PASSWORD));

    let error = query_as_alice(&node.address, secure).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Authentication, "{}", error.chain());
    assert!(error.to_string().contains("refused the client certificate"), "{error}");
}

#[tokio::test]
async fn a_non_tls_response_to_the_handshake_is_a_tls_error() {
    let node = Fake::start(|_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.startup().await?;
        // The leading `S` agrees to TLS. What follows is not a handshake.
        talk.send(b"SHTTP/1.1 400 Bad Request\r\n\r\n").await?;
        let mut rest = Vec::new();
        talk.stream.read_to_end(&mut rest).await.map(drop)
    })
    .await;
    let secure = Secure::ca_pem(Ca::new().pem()).password(Secret::new(RIGHT_PASSWORD));

    let error = query_as_alice(&node.address, secure).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Tls, "{}", error.chain());
}

#[test]
fn missing_or_invalid_credentials_are_rejected_before_connecting() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let key = KeyPair::generate().unwrap();
    let other = KeyPair::generate().unwrap();
    let certificate = ca.sign_client("alice", &key);

    let ca_file = write(dir.path(), "ca.crt", &ca.pem());
    let cert_file = write(dir.path(), "alice.crt", &certificate);
    let cert_as_key = write(dir.path(), "no.key", &certificate);
    let other_key = write(dir.path(), "other.key", &other.serialize_pem());
    let not_a_cert = write(dir.path(), "empty.crt", "nothing");
    let absent = dir.path().join("absent.key");
    let with_client_files = |cert: &Path, key: &Path| Secure::ca_file(&ca_file).client_cert_files(cert, key);

    // The first case gives neither a client certificate nor a password. In the others, the error quotes the
    // file's path, and goes on as in "'…/no.key' is not an unencrypted PKCS#1, SEC1 or PKCS#8 private key".
    for (secure, kind, expected) in [
        (Secure::ca_file(&ca_file), PortErrorKind::Config, "neither is given"),
        (with_client_files(&cert_file, &absent), PortErrorKind::NotFound, "absent.key' cannot be read"),
        (with_client_files(&cert_file, &cert_as_key), PortErrorKind::Config, "no.key' is not an unencrypted"),
        (
            with_client_files(&cert_file, &other_key),
            PortErrorKind::Config,
            "other.key' cannot be used together",
        ),
        (
            with_client_files(&not_a_cert, &other_key),
            PortErrorKind::Config,
            "empty.crt' holds no certificate",
        ),
        (
            Secure::ca_file(&not_a_cert).password(Secret::new("x")),
            PortErrorKind::Config,
            "empty.crt' holds no certificate",
        ),
    ] {
        let error = SqlSource::builder(["127.0.0.1:26257"]).security(secure).build().unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn debug_output_hides_the_password_and_the_key() {
    let ca = Ca::new();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let builder = SqlSource::builder(["127.0.0.1:26257"]).security(
        Secure::ca_pem(ca.pem())
            .client_cert_pem(ca.sign_client("alice", &key), Secret::new(key.serialize_pem()))
            .password(Secret::new("hunter2")),
    );

    let shown = format!("{builder:?} {:?}", builder.clone().build().unwrap());

    assert!(!shown.contains("hunter2") && !shown.contains("PRIVATE KEY"), "{shown}");
}
