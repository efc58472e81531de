//! Builds the rustls configuration from a caller's credentials.

use std::sync::{Arc, Mutex, PoisonError};

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::credentials::{Pem, Secure};
use crate::store::StoreVerifier;

#[cfg(not(any(feature = "ring", feature = "aws-lc-rs")))]
compile_error!("kwdb-scale needs a provider of cryptography: add its feature \"ring\" or \"aws-lc-rs\"");

/// Returns the provider of rustls that the features choose. All TLS connections of these crates use it.
pub fn provider() -> Arc<CryptoProvider> {
    #[cfg(feature = "aws-lc-rs")]
    let provider = rustls::crypto::aws_lc_rs::default_provider();

    #[cfg(all(feature = "ring", not(feature = "aws-lc-rs")))]
    #[allow(
        deprecated,
        reason = "ring builds faster, and KWDB needs none of the further algorithms of aws-lc"
    )]
    let provider = rustls::crypto::ring::default_provider();

    Arc::new(provider)
}

impl Secure {
    /// Reads the files and builds a configuration for TLS 1.2 and 1.3 with our [`provider`]. It never uses
    /// the process-wide default provider: the application may have chosen another, or enabled two, which
    /// would make rustls panic.
    ///
    /// New connections use a client certificate that was renewed on disk. The CA is read only once.
    ///
    /// # Errors
    /// [`NotFound`](PortErrorKind::NotFound) if a file cannot be read. [`Config`](PortErrorKind::Config) if
    /// its content is invalid, or the certificate does not match the key. The message names the file.
    pub fn client_config(&self) -> Result<ClientConfig, PortError> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|e| config_error(format!("TLS cannot be set up: {e}")))?
            .with_root_certificates(read_roots(&self.ca)?);
        let Some((cert, key)) = &self.identity else {
            return Ok(builder.with_no_client_auth());
        };

        let last = Mutex::new(read_identity(cert, key)?);
        Ok(builder.with_client_cert_resolver(Arc::new(RenewableIdentity {
            cert: cert.clone(),
            key: key.clone(),
            last,
        })))
    }

    /// Like [`client_config`](Self::client_config), for the shared store of `kwdb-scale-sql`. It also accepts
    /// a server's certificate that is identical to one of the CA certificates. A handshake that fails with
    /// [`rustls::Error::General`] has the cause and the cure as its text.
    pub fn store_client_config(&self) -> Result<ClientConfig, PortError> {
        let standard =
            WebPkiServerVerifier::builder_with_provider(Arc::new(read_roots(&self.ca)?), provider())
                .build()
                .map_err(|e| config_error(format!("TLS cannot be set up: {e}")))?;
        let trusted = read_certificates(&self.ca, "CA certificate")?;

        let mut config = self.client_config()?;
        config.dangerous().set_certificate_verifier(Arc::new(StoreVerifier { standard, trusted }));
        Ok(config)
    }
}

/// A client certificate that is read for each handshake, so that a long operation picks up a renewal.
#[derive(Debug)]
struct RenewableIdentity {
    cert: Pem,
    key: Pem,
    /// The last valid pair. It is used while the files are being replaced.
    last: Mutex<Arc<CertifiedKey>>,
}

impl ResolvesClientCert for RenewableIdentity {
    /// Returns the client certificate, which is read again if it has changed. Keeps the last one while the
    /// new pair is unusable.
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if read_certificates(&self.cert, "client certificate").is_ok_and(|chain| chain != last.cert)
            && let Ok(renewed) = read_identity(&self.cert, &self.key)
        {
            *last = renewed;
        }
        Some(Arc::clone(&last))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn read_identity(cert: &Pem, key: &Pem) -> Result<Arc<CertifiedKey>, PortError> {
    let chain = read_certificates(cert, "client certificate")?;
    let der = PrivateKeyDer::from_pem_slice(&key.read("client key")?).map_err(|e| {
        let why = "is not an unencrypted PKCS#1, SEC1 or PKCS#8 private key in PEM";
        config_error(format!("client key {} {why}: {e}", key.name())).with_source(e)
    })?;

    CertifiedKey::from_der(chain, der, &provider()).map(Arc::new).map_err(|e| {
        let pair = format!("client certificate {} and key {}", cert.name(), key.name());
        config_error(format!("{pair} cannot be used together: {e}")).with_source(e)
    })
}

fn read_roots(ca: &Pem) -> Result<RootCertStore, PortError> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(ca, "CA certificate")? {
        roots.add(certificate).map_err(|e| {
            config_error(format!("CA certificate {} cannot be used: {e}", ca.name())).with_source(e)
        })?;
    }
    Ok(roots)
}

fn read_certificates(pem: &Pem, what: &str) -> Result<Vec<CertificateDer<'static>>, PortError> {
    let bytes = pem.read(what)?;
    let certificates = CertificateDer::pem_slice_iter(&bytes)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|e| config_error(format!("{what} {} is damaged: {e}", pem.name())).with_source(e))?;

    if certificates.is_empty() {
        return Err(config_error(format!("{what} {} holds no certificate in PEM", pem.name())));
    }
    Ok(certificates)
}

fn config_error(message: impl Into<String>) -> PortError {
    PortError::new(PortErrorKind::Config, message)
}
