//! The configuration of a cluster, with the same keys as `cluster.toml`.

mod certificates;
mod duration;
mod error;
mod files;
mod hooks;
mod host;
mod password;
mod paths;
mod plain;
mod policy;
mod resolved;
mod sql;
mod store;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::topology::version::Version;
use kwdb_scale_core::topology::{Address, ClusterId, HostName};
use kwdb_scale_local::read_text_up_to;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use toml::Spanned;

pub use certificates::CertificatesSpec;
pub use error::SpecError;
pub(crate) use error::{Place, ValidationError};
pub use hooks::HooksSpec;
pub use host::{HostSpec, Method, OwnerKind, Sudo, Transport};
pub(crate) use paths::local_directory;
pub(crate) use plain::closest_name;
pub(crate) use resolved::{Reach, Resolved};
pub(crate) use sql::Sql;
pub use sql::SqlSpec;
pub use store::StoreSpec;

/// The configuration of a cluster: its credentials, timeouts and hosts.
///
/// Every field corresponds to the key of the same name in `cluster.toml`. A service can also build this value
/// in code, or store it as JSON in its own database. It never contains secrets, only the names of the files
/// or environment variables that hold them.
///
/// ```
/// use kwdb_scale::{ClusterSpec, HostSpec};
///
/// let spec = ClusterSpec::secure("north", "/etc/kaiwudb/certs", [
///     HostSpec::over_ssh("n1", "10.0.0.1:26257", "ops@10.0.0.1"),
///     HostSpec::over_ssh("n2", "10.0.0.2:26257", "ops@10.0.0.2"),
/// ]);
/// let text = serde_json::to_string(&spec)?;
/// assert_eq!(serde_json::from_str::<ClusterSpec>(&text)?, spec);
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ClusterSpec {
    /// Addresses and security settings of the cluster.
    pub cluster: AccessSpec,
    /// SQL login and timeouts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sql: SqlSpec,
    /// Thresholds and timeouts of operations.
    #[serde(default, deserialize_with = "policy::deserialize", skip_serializing_if = "is_default")]
    pub policy: Policy,
    /// SSH settings.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ssh: SshSpec,
    /// The certificate authority (CA) that issues certificates for joining hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificates: Option<CertificatesSpec>,
    /// Commands that run when nodes join and leave.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hooks: HooksSpec,
    /// The database through which several machines share the cluster. By default, journals are local files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreSpec>,
    /// Default values for all hosts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub defaults: HostSpec,
    /// All hosts, both those that run a node and those that may get one.
    #[serde(default)]
    pub host: Vec<HostSpec>,
}

/// Settings for accessing a cluster: `[cluster]` in `cluster.toml`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AccessSpec {
    /// Display name. Defaults to `cluster`. A configuration that is not read from a file needs either this or
    /// `journal`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// A release of KWDB that this library does not know, such as `V3.5`, on which changes are allowed all the same.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accept_release: Option<Version>,
    /// Id of the cluster, as `kwscale status` shows it. A seed that belongs to another cluster is then
    /// skipped. By default, the first seed that answers decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<ClusterId>,
    /// `true` to always use TLS, or `false` for a cluster started with `--insecure`.
    pub secure: bool,
    /// SQL addresses to connect to first. Defaults to those of all hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seeds: Option<Vec<Address>>,
    /// Directory with `ca.crt`, `client.<user>.crt` and `client.<user>.key`. Required for a secure cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certs: Option<PathBuf>,
    /// Host that runs `kwbase` when no remaining node's host can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_host: Option<HostName>,
    /// Interface used to decommission, drain and stop nodes and to count their replicas.
    #[serde(default, skip_serializing_if = "is_default")]
    pub control: Control,
    /// Directory for the journals and the lock, which must not be shared with another cluster. Defaults to
    /// `kwscale-journal` next to `cluster.toml`, or to `kwscale-journal/LABEL` if there is no file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub journal: Option<PathBuf>,
}

/// Interface used to decommission, drain and stop nodes and to count their replicas.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Control {
    /// Run `kwbase` (or `deploy.sh`) on the hosts.
    CommandLine,
    /// Use only KWDB's admin RPC.
    Rpc,
    /// Use the admin RPC if a remaining node accepts it, and the command line otherwise.
    #[default]
    Auto,
}

/// SSH settings: `[ssh]` in `cluster.toml`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SshSpec {
    /// Path of the `ssh_config` file. Defaults to the user's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<PathBuf>,
    /// Login user of the hosts whose `ssh` names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Port of the hosts whose `ssh` names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Private key to try first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// File whose first line is the sudo password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sudo_password_file: Option<PathBuf>,
    /// Environment variable that holds the sudo password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sudo_password_env: Option<String>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The positions of the tables in `cluster.toml`, for line numbers in errors.
#[derive(Default, Deserialize)]
struct TableSpans {
    cluster: Option<Spanned<IgnoredAny>>,
    sql: Option<Spanned<IgnoredAny>>,
    ssh: Option<Spanned<IgnoredAny>>,
    certificates: Option<Spanned<IgnoredAny>>,
    hooks: Option<Spanned<IgnoredAny>>,
    store: Option<Spanned<IgnoredAny>>,
    defaults: Option<Spanned<IgnoredAny>>,
    #[serde(default)]
    policy: BTreeMap<Spanned<String>, toml::Value>,
    #[serde(default)]
    host: Vec<Spanned<IgnoredAny>>,
}

impl TableSpans {
    /// Returns the byte offset at which a part of the configuration begins, if the file has it.
    fn offset_of(&self, place: &Place) -> Option<usize> {
        let span = match place {
            Place::Cluster => self.cluster.as_ref()?.span(),
            Place::Sql => self.sql.as_ref()?.span(),
            Place::Ssh => self.ssh.as_ref()?.span(),
            Place::Certificates => self.certificates.as_ref()?.span(),
            Place::Hooks => self.hooks.as_ref()?.span(),
            Place::Store => self.store.as_ref()?.span(),
            Place::Defaults => self.defaults.as_ref()?.span(),
            Place::Policy(name) => self.policy.keys().find(|key| key.get_ref() == name)?.span(),
            Place::Host(index) => self.host.get(*index)?.span(),
        };
        Some(span.start)
    }
}

/// The path and text of a `cluster.toml`, for locating errors.
pub(crate) struct Source {
    pub(crate) file: PathBuf,
    text: String,
    spans: TableSpans,
}

impl Source {
    pub(crate) fn error(&self, wrong: ValidationError) -> SpecError {
        self.error_at(self.spans.offset_of(&wrong.place), wrong.what)
    }

    fn parse_error(&self, error: &toml::de::Error) -> SpecError {
        let offset = error.span().map(|span| span.start);
        let index = self.lines_before(offset.unwrap_or_default());
        let line = self.text.lines().nth(index).unwrap_or_default();

        let message = plain::one_line_message(error);
        self.error_at(offset, plain::explain_parse_error(&message, line))
    }

    fn error_at(&self, offset: Option<usize>, what: String) -> SpecError {
        let line = offset.map(|offset| self.lines_before(offset) + 1);
        SpecError::in_file(&self.file, line, what)
    }

    fn lines_before(&self, offset: usize) -> usize {
        self.text.get(..offset).unwrap_or_default().matches('\n').count()
    }
}

impl ClusterSpec {
    /// Creates the configuration of an insecure cluster with these hosts. `label` is a display name, and must
    /// be unique to the cluster.
    pub fn insecure(label: impl Into<String>, hosts: impl IntoIterator<Item = HostSpec>) -> Self {
        let mut spec = Self { host: hosts.into_iter().collect(), ..Self::default() };
        spec.cluster.label = Some(label.into());
        spec
    }

    /// Creates the configuration of a secure cluster with these hosts. `certs` is the directory with `ca.crt`
    /// and the client certificates.
    pub fn secure(
        label: impl Into<String>,
        certs: impl Into<PathBuf>,
        hosts: impl IntoIterator<Item = HostSpec>,
    ) -> Self {
        let mut spec = Self::insecure(label, hosts);
        spec.cluster.secure = true;
        spec.cluster.certs = Some(certs.into());
        spec
    }

    /// Reads a `cluster.toml` and validates it as [`ClusterBuilder::build`](crate::ClusterBuilder::build)
    /// does.
    ///
    /// # Errors
    /// Returns a [`SpecError`] with the file, the line, the reason and the remedy if the file is unreadable
    /// or invalid.
    pub fn read(file: impl AsRef<Path>) -> Result<Self, SpecError> {
        let (spec, source) = read(file.as_ref())?;
        let base = directory_of(&source.file);
        Resolved::from_spec(&spec, &base, Some(&source.file)).map_err(|wrong| source.error(wrong))?;
        Ok(spec)
    }
}

/// Reads and parses a `cluster.toml`. [`Resolved::from_spec`] validates the values.
pub(crate) fn read(file: &Path) -> Result<(ClusterSpec, Source), SpecError> {
    const LIMIT_MIB: u64 = 4;

    let text = read_text_up_to(file, LIMIT_MIB).map_err(|e| match e.kind() {
        io::ErrorKind::InvalidData => SpecError::in_file(file, None, e.to_string()),
        _ => SpecError::unreadable(file, e),
    })?;
    parse(file, text)
}

fn parse(file: &Path, text: String) -> Result<(ClusterSpec, Source), SpecError> {
    // Ignore errors here: parsing the `ClusterSpec` below reports them.
    let spans: TableSpans = toml::from_str(&text).unwrap_or_default();
    let source = Source { file: file.to_owned(), text, spans };

    // Validate `[policy]` on its own first, so that an error has the line of its key.
    let policy =
        source.spans.policy.iter().map(|(key, value)| (key.get_ref().clone(), value.clone())).collect();
    policy::from_table(&policy).map_err(|wrong| source.error(wrong))?;

    let spec = toml::from_str(&source.text).map_err(|error| source.parse_error(&error))?;
    Ok((spec, source))
}

pub(crate) fn directory_of(file: &Path) -> PathBuf {
    let dir = file.parent().filter(|d| !d.as_os_str().is_empty()).unwrap_or(Path::new("."));
    local_directory(dir)
}

#[cfg(test)]
mod tests;

/// Validates the policy of a simulation, which has no other configuration.
#[cfg(feature = "sim")]
pub(crate) fn check_policy(policy: &Policy) -> Result<(), SpecError> {
    policy::check(policy).map_err(|wrong| SpecError::new(None, wrong.what))
}
