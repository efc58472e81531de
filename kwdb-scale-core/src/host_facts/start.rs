//! The owner of a node's process, and the command with which it starts the node.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{Setup, same_path, text};
use crate::start_command::Arguments;
use crate::topology::{Address, Locality, StartMode, is_wildcard_host, with_port};

/// The mechanism that starts and stops the process of a node.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Owner {
    /// No service manager. The node is started with `kwbase start --background`, and stopped with `kwbase
    /// quit`.
    #[default]
    Quit,
    /// Like [`Quit`](Self::Quit), but the node is stopped with a signal. Use it for a node that `kwbase quit`
    /// cannot reach. The process is found by the lock of the host's first store.
    Pid,
    /// A unit of systemd.
    Systemd {
        /// Its name, such as `kaiwudb`.
        unit: String,
    },
    /// A container that the operator created.
    Container {
        /// `docker` or `podman`.
        engine: String,
        /// The container's name.
        name: String,
    },
}

impl Owner {
    /// Returns `true` if the node is stopped with `kwbase quit`.
    pub fn is_quit(&self) -> bool {
        *self == Self::Quit
    }

    /// Returns `true` for a unit or container, which also starts the node.
    pub fn is_service(&self) -> bool {
        matches!(self, Self::Systemd { .. } | Self::Container { .. })
    }

    /// Checks that the names are safe on a command line. The error has the field, the reason and the cure.
    pub(crate) fn check(&self) -> Result<(), [String; 3]> {
        let names: &[(&str, &String)] = match self {
            Self::Quit | Self::Pid => &[],
            Self::Systemd { unit } => &[("owner.systemd.unit", unit)],
            Self::Container { engine, name } => {
                &[("owner.container.engine", engine), ("owner.container.name", name)]
            }
        };

        for (field, text) in names {
            let plain = |c: char| c.is_ascii_alphanumeric() || "._-@:/".contains(c);
            if text.is_empty() || text.starts_with('-') || !text.chars().all(plain) {
                let reason = format!("'{}' is not a valid name", text.escape_debug());
                return Err([(*field).to_owned(), reason, "write its name".to_owned()]);
            }
        }
        Ok(())
    }

    /// Returns `true` if the start command uses the same paths as the host's configuration. For a container,
    /// that holds only if a `prefix` enters it.
    pub(crate) fn has_paths_of_host(&self, prefix: bool) -> bool {
        prefix || !matches!(self, Self::Container { .. })
    }

    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Quit | Self::Pid => None,
            Self::Systemd { unit } => Some(unit),
            Self::Container { name, .. } => Some(name),
        }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quit => f.write_str("nobody"),
            Self::Pid => f.write_str("its process"),
            Self::Systemd { unit } => write!(f, "unit {unit}"),
            Self::Container { name, .. } => write!(f, "container {name}"),
        }
    }
}

/// The parts of a unit's or container's start command that an operation depends on.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct StartLine {
    /// The subcommand of kwbase. `None` if the command has none, as in a unit that runs a script.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_mode: Option<StartMode>,
    /// The addresses of `--join`, as they are written.
    pub join: Vec<Address>,
    /// Paths of `--store`.
    pub stores: Vec<String>,
    /// The paths of `--ts-store`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ts_stores: Vec<String>,
    /// `--insecure`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub insecure: bool,
    /// `--certs-dir`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certs_dir: Option<String>,
    /// The address that results from `--advertise-addr` and `--listen-addr`. `None` if neither names a host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<Address>,
    /// `--locality`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locality: Option<Locality>,
    /// `true` if a variable that could not be expanded may stand for more flags.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_variables: bool,
}

/// The values that the configuration of a host expects in the start command of its unit or container. Both
/// the plan and the start compare the command with them.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Described {
    /// Paths of `--store`. Empty if the command's paths cannot be compared, as for a container that no prefix
    /// enters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stores: Vec<String>,
    /// The paths of `--ts-store`. They are compared only if `stores` are.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ts_stores: Vec<String>,
    /// `--certs-dir`. `None` on an insecure host, and if `stores` is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certs_dir: Option<String>,
    /// The address at which other nodes reach the node. `None` if it depends on the machine's host name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<Address>,
    /// `--listen-addr`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen_addr: Option<Address>,
    /// `--locality`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locality: Option<Locality>,
}

/// The locality and the attributes of a new node, which zone constraints select.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Placement {
    /// The value of `--locality`. Empty without that flag.
    pub locality: Locality,
    /// For each store, its attributes and those of the node.
    pub attributes: Vec<BTreeSet<String>>,
}

impl Placement {
    /// Reads the locality and the attributes from a start command. Returns `None` if the command is empty.
    pub(crate) fn from_command(words: &[String]) -> Option<Self> {
        let arguments = Arguments::parse(words);
        let locality = arguments.get("locality").map(text).map(Locality::from).unwrap_or_default();
        (!words.is_empty()).then(|| Self { locality, attributes: arguments.attributes() })
    }
}

impl Described {
    /// Returns `true` if an address cannot lead to another node: it is the node's own, or a wildcard.
    fn is_own_or_wildcard(&self, address: &Address) -> bool {
        let own = [&self.address, &self.listen_addr];
        is_wildcard_host(&with_port(address).0) || own.into_iter().flatten().any(|own| own == address)
    }
}

impl StartLine {
    /// Returns the parts of a command that are compared with the host's configuration, or `None` if the
    /// command is empty.
    pub(crate) fn from_command(words: &[String]) -> Option<Self> {
        let arguments = Arguments::parse(words);
        let join = arguments.all("join").flat_map(|list| list.split(',')).filter(|at| !at.is_empty());
        (!words.is_empty()).then(|| Self {
            start_mode: arguments.mode.clone(),
            join: join.map(|at| Address::new(text(at))).collect(),
            stores: arguments.stores().map(text).collect(),
            ts_stores: arguments.all("ts-store").map(text).collect(),
            insecure: arguments.is_set("insecure"),
            certs_dir: arguments.get("certs-dir").map(text),
            address: arguments.address().map(|at| Address::new(text(at.as_str()))),
            locality: arguments.get("locality").map(text).map(Locality::from),
            has_variables: arguments.has_variables,
        })
    }

    /// Returns the reason and the cure if the command would start another node than the configured one, or
    /// one that cannot join the cluster.
    ///
    /// `line` is `None` if the host did not report the command, and `mode` if the cluster's is unknown.
    /// `has_no_live_member` returns `true` for an address that is known to have no live member.
    pub(crate) fn fault(
        line: Option<&Self>,
        described: &Described,
        secure: bool,
        mode: Option<&StartMode>,
        has_no_live_member: impl Fn(&Address) -> bool,
    ) -> Option<(String, &'static str)> {
        match line {
            Some(line) => line
                .differs(described, secure, mode)
                .or_else(|| line.join_fault(described, has_no_live_member)),
            None => Some((
                "does not report its command line".to_owned(),
                "name the unit or container of the node",
            )),
        }
    }

    /// Returns the first difference between the command and the configuration, and the cure. Ignores
    /// `--join`. `mode` is `None` if the cluster's is unknown.
    pub(crate) fn differs(
        &self,
        described: &Described,
        secure: bool,
        mode: Option<&StartMode>,
    ) -> Option<(String, &'static str)> {
        if let Some(mode) = mode
            && self.start_mode.as_ref() != Some(mode)
        {
            let what = format!("does not run kwbase {mode}, as the cluster does");
            return Some((what, "correct its command line"));
        }

        let what = self
            .security_mismatch(secure)
            .or_else(|| self.store_mismatch(&described.stores))
            .or_else(|| self.ts_store_mismatch(described))
            .or_else(|| self.certs_dir_mismatch(described))
            .or_else(|| self.address_mismatch(described))
            .or_else(|| self.locality_mismatch(described))?;
        Some((what, "correct its command line, or the configuration of the host"))
    }

    /// Returns the address that the node would advertise, if that is certain.
    pub(crate) fn advertised<'a>(&'a self, setup: &'a Setup) -> Option<&'a Address> {
        let address = self.address.as_ref().or(setup.default_address.as_ref())?;
        let is_expanded = !self.has_variables && !address.as_str().contains(['$', '`']);
        is_expanded.then_some(address)
    }

    /// Returns the reason and the cure if this start command advertises another address than the configured
    /// one. The node would join, but the operation would not find it.
    pub(crate) fn address_fault(
        &self,
        described: &Described,
        setup: &Setup,
    ) -> Option<(String, &'static str)> {
        let own = self.advertised(setup)?;
        let configured = described.address.as_ref().filter(|configured| *configured != own)?;
        let what = format!("advertises {own}, but the host is configured with {configured}");
        Some((
            what,
            "give its command line an --advertise-addr with the host's own address, spelled as in the configuration",
        ))
    }

    /// Describes the conflict if this start command has `--insecure` on a `secure` host, or the reverse.
    fn security_mismatch(&self, secure: bool) -> Option<String> {
        let runs_securely = !self.insecure;
        if runs_securely == secure {
            return None;
        }

        let (runs, configured) = if self.insecure { ("with", "secure") } else { ("without", "insecure") };
        Some(format!("runs kwbase {runs} --insecure, but the host is configured as {configured}"))
    }

    /// Describes the fault if the command has no store, or one that is not `configured`. An empty
    /// `configured` means that the paths cannot be compared.
    fn store_mismatch(&self, configured: &[String]) -> Option<String> {
        if configured.is_empty() {
            return None;
        }

        // A store that is not configured has not been checked for old data.
        let unconfigured =
            self.stores.iter().find(|store| !configured.iter().any(|path| same_path(path, store)));
        let flag = match unconfigured {
            Some(store) => format!("--store={store}"),
            None if self.stores.is_empty() => "no --store".to_owned(),
            None => return None,
        };
        Some(format!("has {flag}, but the host is configured with {}", configured.join(", ")))
    }

    fn ts_store_mismatch(&self, described: &Described) -> Option<String> {
        if described.stores.is_empty() {
            return None;
        }

        // A directory inside a store has been checked for old data with that.
        let is_checked = |own: &&String| {
            described.ts_stores.iter().chain(&described.stores).any(|path| Path::new(own).starts_with(path))
        };
        let unconfigured = self.ts_stores.iter().find(|own| !is_checked(own))?;
        Some(format!("has --ts-store={unconfigured}, which the ts_store of the host lacks"))
    }

    fn certs_dir_mismatch(&self, described: &Described) -> Option<String> {
        let own = self.certs_dir.as_ref()?;
        let configured = described.certs_dir.as_ref()?;
        if same_path(own, configured) {
            return None;
        }
        Some(format!("has --certs-dir={own}, but the host is configured with {configured}"))
    }

    fn address_mismatch(&self, described: &Described) -> Option<String> {
        let own = self.address.as_ref()?;
        let configured = described.address.as_ref()?;
        certainly_differ(own, configured)
            .then(|| format!("advertises {own}, but the host is configured with {configured}"))
    }

    fn locality_mismatch(&self, described: &Described) -> Option<String> {
        let configured = described.locality.as_ref()?;
        let flag = match &self.locality {
            Some(own) if own == configured => return None,
            Some(own) => format!("--locality={own}"),
            // A variable that could not be expanded may hold the flag.
            None if self.has_variables => return None,
            None => "no --locality".to_owned(),
        };
        Some(format!("has {flag}, but the host is configured with {configured}"))
    }

    /// Returns the reason and the cure if `--join` names no live member.
    fn join_fault(
        &self,
        described: &Described,
        has_no_live_member: impl Fn(&Address) -> bool,
    ) -> Option<(String, &'static str)> {
        const CURE: &str = "list live members in its --join";
        if self.join.is_empty() {
            return Some(("has no --join, so its node would create a new cluster".to_owned(), CURE));
        }

        let all = self.join.iter().map(Address::as_str).collect::<Vec<_>>().join(",");
        let is_dead_end =
            |address: &Address| described.is_own_or_wildcard(address) || has_no_live_member(address);
        if !self.join.iter().all(is_dead_end) {
            return None;
        }
        Some((format!("has --join={all}, where no member is alive, so its node would never join"), CURE))
    }
}

/// Returns `true` if two addresses certainly differ. A host name may resolve to any IP address.
fn certainly_differ(a: &Address, b: &Address) -> bool {
    let (a_host, a_port) = with_port(a);
    let (b_host, b_port) = with_port(b);
    if a_port != b_port {
        return true;
    }

    let specific_ip = |host: &str| host.parse::<IpAddr>().ok().filter(|ip| !ip.is_unspecified());
    specific_ip(&a_host).zip(specific_ip(&b_host)).is_some_and(|(a, b)| a != b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsafe_unit_and_container_names_are_rejected() {
        assert_eq!(Owner::Systemd { unit: "kaiwudb".into() }.check(), Ok(()));
        for bad in ["", "-x", "a b", "a;b", "$(id)", "a\nb"] {
            let [field, _reason, _cure] = Owner::Systemd { unit: bad.to_owned() }.check().unwrap_err();
            assert_eq!(field, "owner.systemd.unit");
            assert!(Owner::Container { engine: "docker".into(), name: bad.to_owned() }.check().is_err());
        }
    }
}
