//! Builds the command lines of kwbase, as argv and as text.
//!
//! Flags are in the order of KWDB's page "Cluster Scaling". Commands that would silently mean something else
//! cannot be built: an empty `--host` (localhost), an empty list of ids (the gateway itself), and a start
//! without `--join` (a new cluster).

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::host::{KwbaseHost, Security};
use super::validate::check_address;
use super::{PORT, quote};
use crate::ports::Command;
use crate::topology::release::{Capabilities, Feature};
use crate::topology::version::Version;
use crate::topology::{Address, HostName, NodeId, StartMode, explicit_host, join_address};

/// Defines the shell function `run_kwbase`.
pub(crate) const IMAGE: &str = include_str!("image.sh");

/// A command line of kwbase on one host. `Display` is its shell text.
#[derive(Clone, Eq, PartialEq)]
pub struct CommandLine {
    name: &'static str,
    argv: Vec<String>,
    env: BTreeMap<String, String>,
}

/// Omits the values of environment variables, which may be secret.
impl fmt::Debug for CommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CommandLine")
            .field("name", &self.name)
            .field("argv", &self.argv)
            .field("env", &crate::secret::redacted(&self.env))
            .finish_non_exhaustive()
    }
}

impl CommandLine {
    /// Returns the subcommand, such as `node status`.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the program and its arguments.
    pub fn argv(&self) -> &[String] {
        &self.argv
    }

    /// Returns the variables that are added to the environment.
    pub fn env(&self) -> &BTreeMap<String, String> {
        &self.env
    }

    /// Returns the argv, quoted for a shell.
    pub fn text(&self) -> String {
        quote::line(&self.argv)
    }

    /// Adds `--cluster-name` to a command that uses the admin RPC.
    pub(crate) fn in_cluster(mut self, name: Option<&str>) -> Self {
        self.argv.extend(name.map(|name| format!("--cluster-name={name}")));
        self
    }

    /// Returns the command for a [`HostTransport`](crate::ports::HostTransport). Its standard input is empty.
    pub fn command(&self, deadline: Duration) -> Command {
        let mut command = Command::new(self.argv.iter().cloned()).deadline(deadline);
        command.env.clone_from(&self.env);
        command
    }
}

impl fmt::Display for CommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

/// The column groups and rows that `node status` prints.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct StatusOptions {
    /// `--ranges`: leaders, leases, and all, unavailable and under-replicated ranges. The values are about 10
    /// s old.
    pub ranges: bool,
    /// `--stats`: bytes.
    pub stats: bool,
    /// `--decommission`: gossiped replicas, `is_decommissioning` and `is_draining`. It also lists removed
    /// nodes.
    pub decommission: bool,
    /// `--all`: all of these.
    pub all: bool,
    /// Only this node.
    pub node: Option<NodeId>,
}

/// `--wait` of `node decommission`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Wait {
    /// The command returns when no replica is left. It never returns if they cannot move.
    All,
    /// The command returns at once.
    None,
}

/// The reason why a command line cannot be built.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// An address is unusable.
    #[error("{what} {reason}; give host:port of a live node")]
    Address {
        /// The flag: `--host` or `--join`.
        what: &'static str,
        /// The fault.
        reason: String,
    },
    /// The list of node ids is empty, which the server would take to mean the gateway itself.
    #[error("{0} without a node id would mean the gateway itself; name at least one node")]
    NoNodes(&'static str),
    /// There is no address to join, so the node would create a new cluster.
    #[error(
        "no address to join is left for {host}: without --join the node would start a new cluster; \
         name live members other than {host} itself"
    )]
    NoJoin {
        /// The host that was to start a node.
        host: HostName,
    },
    /// The numbers of `--ts-store` and `--store` differ, which makes `kwbase start` panic.
    #[error(
        "{host} has {series} directories for time-series data (--ts-store) and {stores} stores, \
         which kwbase rejects; name one for each store, or none"
    )]
    SeriesStores {
        /// The host that was to start a node.
        host: HostName,
        /// Number of `--ts-store` flags.
        series: usize,
        /// Number of `--store` flags.
        stores: usize,
    },
    /// Nodes of this mode do not join clusters.
    #[error("a node cannot join with '{0}'; use start or start-single-replica, as the cluster does")]
    StartMode(StartMode),
}

impl KwbaseHost {
    /// `kwbase version`.
    pub fn version(&self) -> CommandLine {
        self.kwbase_command("version", ["version"].map(String::from))
    }

    /// `kwbase node status`. `gateway` is a SQL address. The command fails there with 57P01 once that node
    /// drains.
    pub fn node_status(
        &self,
        gateway: &Address,
        options: StatusOptions,
    ) -> Result<CommandLine, CommandError> {
        let mut args = vec!["node".to_owned(), "status".to_owned()];
        args.extend(options.node.map(|n| n.0.to_string()));
        for (is_set, flag) in [
            (options.ranges, "--ranges"),
            (options.stats, "--stats"),
            (options.decommission, "--decommission"),
            (options.all, "--all"),
        ] {
            if is_set {
                args.push(flag.to_owned());
            }
        }
        self.csv_client_command("node status", args, gateway)
    }

    /// `kwbase node ls`.
    pub fn node_ls(&self, gateway: &Address) -> Result<CommandLine, CommandError> {
        self.csv_client_command("node ls", vec!["node".to_owned(), "ls".to_owned()], gateway)
    }

    /// `kwbase node decommission ID… --wait=…`, ids sorted and without repetition.
    ///
    /// Each run marks the nodes as decommissioning again, so do not use it to read their status.
    pub fn node_decommission(
        &self,
        gateway: &Address,
        nodes: &[NodeId],
        wait: Wait,
    ) -> Result<CommandLine, CommandError> {
        let mut args = self.node_subcommand_args("decommission", nodes)?;
        args.push(match wait {
            Wait::All => "--wait=all".to_owned(),
            Wait::None => "--wait=none".to_owned(),
        });
        self.csv_client_command("node decommission", args, gateway)
    }

    /// `kwbase node recommission ID…`, ids sorted and without repetition.
    pub fn node_recommission(
        &self,
        gateway: &Address,
        nodes: &[NodeId],
    ) -> Result<CommandLine, CommandError> {
        let args = self.node_subcommand_args("recommission", nodes)?;
        self.csv_client_command("node recommission", args, gateway)
    }

    /// `kwbase node drain` of the node at `node`. Only a restart of that node undoes it.
    ///
    /// `drain_wait` limits the time for which the command tries. kwbase's default is 10 minutes.
    pub fn node_drain(
        &self,
        node: &Address,
        drain_wait: Option<Duration>,
    ) -> Result<CommandLine, CommandError> {
        let mut args = vec!["node".to_owned(), "drain".to_owned()];
        args.extend(drain_wait.map(drain_wait_flag));
        self.csv_client_command("node drain", args, node)
    }

    /// `kwbase quit` of the node at `node`: drains it for at most `drain_wait` and ends its process either
    /// way.
    pub fn quit(&self, node: &Address, drain_wait: Option<Duration>) -> Result<CommandLine, CommandError> {
        let mut args = vec!["quit".to_owned()];
        args.extend(drain_wait.map(drain_wait_flag));
        self.client_command("quit", args, node)
    }

    /// `kwbase init`, which creates a cluster. It is for labs. **Scaling never runs it**: on a joining node
    /// it would create a second cluster.
    pub fn init(&self, node: &Address) -> Result<CommandLine, CommandError> {
        self.client_command("init", vec!["init".to_owned()], node)
    }

    /// `kwbase start` or `kwbase start-single-replica` of a node that joins.
    ///
    /// The host's own address and duplicates are removed from `join`, and at least one address must remain.
    /// `version` decides if `--brpc-addr` is passed; `None` means the newest release.
    pub fn start(
        &self,
        mode: &StartMode,
        join: &[Address],
        version: Option<Version>,
    ) -> Result<CommandLine, CommandError> {
        let name = match mode {
            StartMode::MultiReplica => "start",
            StartMode::SingleReplica => "start-single-replica",
            other => return Err(CommandError::StartMode(other.clone())),
        };
        if self.lacks_series_stores() {
            return Err(CommandError::SeriesStores {
                host: self.name.clone(),
                series: self.ts_store.len(),
                stores: self.stores.len(),
            });
        }
        let seeds = self.addresses_to_join(join)?;

        let mut args = vec![name.to_owned(), self.security_flag()];
        args.extend(self.stores.iter().map(|s| format!("--store={}", s.value())));
        args.extend(self.ts_store.iter().map(|s| format!("--ts-store={s}")));
        args.extend(self.address_flags(version));
        args.push(format!("--join={}", seeds.join(",")));
        args.extend(self.start_options());
        if self.background {
            args.push("--background".to_owned());
        }
        Ok(self.kwbase_command(name, args))
    }

    /// Returns `join` without duplicates and the host's own address. Fails if one is invalid or none is left.
    fn addresses_to_join<'a>(&self, join: &'a [Address]) -> Result<Vec<&'a str>, CommandError> {
        let mut seeds: Vec<&str> = Vec::new();
        for address in join {
            check_address(address).map_err(|reason| CommandError::Address { what: "--join", reason })?;
            if !self.is_own(address) && !seeds.contains(&address.as_str()) {
                seeds.push(address.as_str());
            }
        }

        if seeds.is_empty() {
            return Err(CommandError::NoJoin { host: self.name.clone() });
        }
        Ok(seeds)
    }

    /// Returns the flags of `start` for the addresses on which the node listens, and those that it
    /// advertises.
    fn address_flags(&self, version: Option<Version>) -> Vec<String> {
        let brpc = Capabilities::of(version).has(Feature::BrpcAddr).then(|| self.brpc_addr_or_default());
        let listen = match self.rpc_address() {
            Some(_) => listen_address_for_brpc(self.listen_addr.clone(), brpc.as_ref()),
            // The call above may turn a missing host into `0.0.0.0`. Here no flag names the host, so the node
            // would advertise that to the others.
            None => self.listen_addr.clone(),
        };

        let mut args = Vec::new();
        for (flag, address) in [
            ("brpc-addr", brpc.as_ref()),
            ("listen-addr", listen.as_ref()),
            ("advertise-addr", self.advertise_addr.as_ref()),
            ("sql-addr", self.sql_addr.as_ref()),
            ("advertise-sql-addr", self.advertise_sql_addr.as_ref()),
            ("http-addr", self.http_addr.as_ref()),
        ] {
            if let Some(address) = address {
                args.push(format!("--{flag}={address}"));
            }
        }
        args
    }

    /// Returns the flags of `start` other than security, stores and addresses.
    pub(crate) fn start_options(&self) -> Vec<String> {
        let mut args = Vec::new();
        if let Some(locality) = self.locality.as_ref().filter(|l| !l.tiers().is_empty()) {
            args.push(format!("--locality={locality}"));
        }
        if !self.attrs.is_empty() {
            args.push(format!("--attrs={}", self.attrs.join(":")));
        }

        for (flag, text) in [
            ("cache", &self.cache),
            ("max-sql-memory", &self.max_sql_memory),
            ("max-offset", &self.max_offset),
            ("pid-file", &self.pid_file),
        ] {
            if let Some(text) = text {
                args.push(format!("--{flag}={text}"));
            }
        }

        if self.use_raft_store {
            args.push("--use-raft-store".to_owned());
        }
        args.extend(self.extra_flags.iter().cloned());
        args
    }

    /// Returns the words that precede every kwbase command on this host.
    pub(crate) fn prefix(&self) -> Vec<String> {
        let mut prefix = self.exec_prefix.clone();
        // A prefix such as `docker exec` does not pass on its environment.
        if !prefix.is_empty() && !self.env.is_empty() {
            prefix.push("env".to_owned());
            prefix.extend(self.env.iter().map(|(k, v)| format!("{k}={v}")));
        }
        prefix
    }

    /// Returns a command that runs on the machine itself, without the host's `exec_prefix` (such as `docker
    /// exec`).
    pub(crate) fn on_machine(&self, name: &'static str, argv: Vec<String>) -> CommandLine {
        // With an `exec_prefix`, `prefix()` passes the environment as arguments.
        let env = if self.exec_prefix.is_empty() { self.env.clone() } else { BTreeMap::new() };
        CommandLine { name, argv, env }
    }

    /// Returns a command that runs where kwbase runs: after the host's `exec_prefix`, and with kwbase's
    /// environment.
    pub(crate) fn script(&self, name: &'static str, argv: impl IntoIterator<Item = String>) -> CommandLine {
        self.on_machine(name, self.prefix().into_iter().chain(argv).collect())
    }

    /// Returns the command that runs kwbase with `args`. `name` is the subcommand, for messages.
    fn kwbase_command(&self, name: &'static str, args: impl IntoIterator<Item = String>) -> CommandLine {
        let mut argv = Vec::new();
        // If kwbase exists only in a container image, `run_kwbase` runs it from there. The script `IMAGE`
        // defines that shell function.
        if self.has_program_in_image() {
            let launcher = format!("{IMAGE}run_kwbase \"$@\"");
            argv.extend(["sh".to_owned(), "-c".to_owned(), launcher, "sh".to_owned()]);
        }

        argv.push(self.program.clone());
        argv.extend(args);
        self.script(name, argv)
    }

    fn security_flag(&self) -> String {
        match &self.security {
            Security::Insecure => "--insecure".to_owned(),
            Security::Certs { certs_dir } => format!("--certs-dir={certs_dir}"),
        }
    }

    fn client_command(
        &self,
        name: &'static str,
        mut args: Vec<String>,
        to: &Address,
    ) -> Result<CommandLine, CommandError> {
        check_address(to).map_err(|reason| CommandError::Address { what: "--host", reason })?;
        if to.host().is_empty() {
            let reason = format!("'{to}' names no host, which kwbase treats as localhost");
            return Err(CommandError::Address { what: "--host", reason });
        }

        args.push(format!("--host={to}"));
        args.push(self.security_flag());
        Ok(self.kwbase_command(name, args))
    }

    fn csv_client_command(
        &self,
        name: &'static str,
        mut args: Vec<String>,
        to: &Address,
    ) -> Result<CommandLine, CommandError> {
        args.push("--format=csv".to_owned());
        self.client_command(name, args, to)
    }

    /// Returns the arguments `node VERB ID…`, with the ids sorted and without repetition.
    fn node_subcommand_args(
        &self,
        verb: &'static str,
        nodes: &[NodeId],
    ) -> Result<Vec<String>, CommandError> {
        if nodes.is_empty() {
            return Err(CommandError::NoNodes(verb));
        }

        let mut sorted = nodes.to_vec();
        sorted.sort_unstable();
        sorted.dedup();
        let ids = sorted.iter().map(|n| n.0.to_string());
        Ok(["node".to_owned(), verb.to_owned()].into_iter().chain(ids).collect())
    }
}

/// Returns `--drain-wait` with at least 1 ms, because zero would mean "without limit" to kwbase.
fn drain_wait_flag(wait: Duration) -> String {
    format!("--drain-wait={}ms", wait.as_millis().max(1))
}

/// Returns the value of `--listen-addr`, with an explicit wildcard if brpc needs one.
///
/// KWDB replaces a missing host or `0.0.0.0` in `--brpc-addr` with the host of `--listen-addr`. If that is
/// missing too, the node joins and then panics, because its time-series engine cannot parse the address.
pub(crate) fn listen_address_for_brpc(listen: Option<Address>, brpc: Option<&Address>) -> Option<Address> {
    const WILDCARD: &str = "0.0.0.0";

    let needs_host = brpc.is_some_and(|brpc| explicit_host(brpc).is_none_or(|host| host == WILDCARD));
    if !needs_host || listen.as_ref().and_then(explicit_host).is_some() {
        return listen;
    }

    let port = listen.as_ref().and_then(Address::port).unwrap_or(PORT);
    Some(join_address(WILDCARD, port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::shellcheck;

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        shellcheck::lint_script(IMAGE);
    }
}
