//! The configuration for issuing certificates.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::hosts::certs::CertificateIssuer;

/// The issuer of certificates for joining hosts, with the options that apply to all of them.
#[derive(Clone, Debug)]
pub struct Authority {
    /// The issuer.
    pub issuer: Arc<dyn CertificateIssuer>,
    /// More names and addresses for the certificate of every node, such as a load balancer's.
    pub extra_names: Vec<String>,
    /// Owner of the installed files as `user:group`; that of the certificate directory when `None`.
    pub owner: Option<String>,
    /// With [`Certificates::Archive`](crate::request::Certificates::Archive): `true` to leave `ca.key` on the
    /// new host, as KWDB's manual does.
    pub keep_ca_key: bool,
    /// The `ca.crt` of other parties, such as the operator, in PEM. The keys are names for display.
    pub trusted: BTreeMap<String, String>,
}

impl Authority {
    /// Creates an authority without extra names. Installed files get the owner of their directory, and
    /// `ca.key` is not kept.
    pub fn new(issuer: Arc<dyn CertificateIssuer>) -> Self {
        Self { issuer, extra_names: Vec::new(), owner: None, keep_ca_key: false, trusted: BTreeMap::new() }
    }
}
