//! The means of access that a program passes to the builder.

use std::sync::Arc;

use kwdb_scale_core::certs::CertificateIssuer;
use kwdb_scale_core::kwbase::TrySudo;
use kwdb_scale_core::ports::HostTransport;
use kwdb_scale_core::secret::Secret;
use kwdb_scale_sql::Secure;

/// Secrets and components that take the place of those that the configuration names.
#[derive(Clone, Default)]
pub(crate) struct Supplied {
    pub(crate) credentials: Option<Secure>,
    pub(crate) transport: Option<Arc<dyn HostTransport>>,
    #[cfg(feature = "ssh")]
    pub(crate) ssh: Option<kwdb_scale_ssh::SshConfig>,
    pub(crate) sudo_password: Option<Secret>,
    pub(crate) issuer: Option<Arc<dyn CertificateIssuer>>,
    pub(crate) try_sudo: TrySudo,
}
