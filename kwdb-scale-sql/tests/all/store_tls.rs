//! The certificates that the shared store accepts from its server.

use std::sync::Arc;

use kwdb_scale_core::ports::{Journals, PortErrorKind};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_sql::{PostgresStore, Secure};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, date_time_ymd,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedProtocolVersion};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::postgres::Postgres;

const X509_VERSION_1_CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----
MIIBJTCBywIUJL5XzC1dVMqfGMaZUIbHOR8jfT8wCgYIKoZIzj0EAwIwFDESMBAG
A1UEAwwJMTI3LjAuMC4xMCAXDTI2MTIyODEyMTUyN1oYDzIxMjYxMjA0MTIxNTI3
WjAUMRIwEAYDVQQDDAkxMjcuMC4wLjEwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNC
AATEjslj7VpONbCDdcy8pAmJe+SL7rp96rdwryjVEORv5GAf8L79qZNJ/sxNqN2q
bK1VzPAWB/LRSOod0uiIqZtjMAoGCCqGSM49BAMCA0kAMEYCIQCHGgDIoS2iNldb
X0GyJkKdwQaGQopcIBlo50VHfWtqlQIhAIT7XJ77llzipg7pgBCosCA98ARWQcNT
N3FQDwRFIRML
-----END CERTIFICATE-----
";

/// Returns a certificate as `openssl req -x509` makes it, after `change`.
fn self_signed_with(key: &KeyPair, change: fn(&mut CertificateParams)) -> String {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    params.self_signed(key).unwrap().pem()
}

fn self_signed(key: &KeyPair) -> String {
    self_signed_with(key, |_| {})
}

/// Connects a store to a server that only shakes hands. Returns the store's error if the handshake fails.
async fn handshake(
    certificate: &str,
    key: &KeyPair,
    version: &'static SupportedProtocolVersion,
    secure: Secure,
) -> Result<(), String> {
    let provider = kwdb_scale_tls::provider();
    let key = provider.key_provider.load_private_key(PrivateKeyDer::Pkcs8(key.serialize_der().into()));
    let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key.unwrap()))));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let _ssl_request = stream.read_u64().await.unwrap();
        stream.write_u8(b'S').await.unwrap();
        TlsAcceptor::from(Arc::new(config)).accept(stream).await.is_ok()
    };

    let store = PostgresStore::builder("north", address).tls(secure).build().unwrap();
    let (is_accepted, listed) = tokio::join!(serve, store.list());
    if is_accepted {
        return Ok(());
    }
    let error = listed.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Tls, "{error}");
    Err(error.to_string())
}

#[tokio::test]
async fn trusted_certificate_is_accepted_only_with_its_own_key() {
    let key = KeyPair::generate().unwrap();
    let wrong_key = KeyPair::generate().unwrap();
    let server_cert = self_signed(&key);

    // The client trusts the certificate. The server signs the handshake with the given key.
    for version in [&TLS12, &TLS13] {
        handshake(&server_cert, &key, version, Secure::ca_pem(&server_cert)).await.unwrap();
        let error =
            handshake(&server_cert, &wrong_key, version, Secure::ca_pem(&server_cert)).await.unwrap_err();
        assert!(error.contains("BadSignature"), "{error}");
    }
}

#[tokio::test]
async fn other_certificate_or_other_name_is_refused() {
    let key = KeyPair::generate().unwrap();
    let server_cert = self_signed(&key);
    let other = self_signed(&KeyPair::generate().unwrap());

    // The server's certificate is for 127.0.0.1. The client trusts another one, or expects another name.
    for (secure, expected_error) in [
        (Secure::ca_pem(other), "not among the trusted"),
        (Secure::ca_pem(&server_cert).server_name("other"), "not valid for name"),
    ] {
        let error = handshake(&server_cert, &key, &TLS13, secure).await.expect_err(expected_error);
        assert!(error.contains(expected_error), "{error}");
    }
}

/// The client has the server's self-signed certificate as its CA. That must not excuse wrong dates, a wrong
/// purpose or an old format.
#[tokio::test]
async fn trusted_certificate_with_a_fault_is_refused() {
    let key = KeyPair::generate().unwrap();
    let for_clients =
        self_signed_with(&key, |it| it.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth));

    for (server_cert, expected_error) in [
        (self_signed_with(&key, |it| it.not_after = date_time_ymd(2001, 1, 1)), "expired"),
        (self_signed_with(&key, |it| it.not_before = date_time_ymd(3001, 1, 1)), "not valid yet"),
        (for_clients, "InvalidPurpose"),
        (self_signed_with(&key, |it| it.subject_alt_names.clear()), "only in its CN; reissue"),
        (
            X509_VERSION_1_CERTIFICATE.to_owned(),
            "version 1; reissue it with the extension subjectAltName=IP:127.0.0.1",
        ),
    ] {
        let error = handshake(&server_cert, &key, &TLS13, Secure::ca_pem(&server_cert))
            .await
            .expect_err(expected_error);
        assert!(error.contains(expected_error), "{error}");
    }
}

#[tokio::test]
#[ignore = "starts PostgreSQL"]
async fn client_certificate_logs_in_to_a_self_signed_server() {
    let Some(server) = Postgres::start() else { return };
    let server_key = KeyPair::generate().unwrap();
    let server_cert = self_signed(&server_key);
    let client_key = KeyPair::generate().unwrap();
    // PostgreSQL compares the common name with the role.
    let client_cert =
        self_signed_with(&client_key, |it| it.distinguished_name.push(DnType::CommonName, "kwscale"));

    // Restart the server so that it accepts only logins by that certificate.
    server.put("server.crt", &server_cert);
    server.put("server.key", &server_key.serialize_pem());
    server.put("clients.crt", &client_cert);
    server.put("pg_hba.conf", "hostssl all all 127.0.0.1/32 cert\n");
    server.configure(
        "\
ssl = on
ssl_ca_file = 'clients.crt'",
    );
    server.down();
    server.up();

    let list = async |secure| server.builder("north").tls(secure).build().unwrap().list().await;
    let without_cert = Secure::ca_pem(server_cert);
    assert_eq!(list(without_cert.clone()).await.unwrap_err().kind(), PortErrorKind::Authentication);

    let with_cert = without_cert.client_cert_pem(client_cert, Secret::new(client_key.serialize_pem()));
    list(with_cert).await.unwrap();
}
