//! Arguments of `lab`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

#[derive(Debug, Subcommand)]
pub(crate) enum LabCommand {
    /// Create a cluster in a new directory, and wait until its ranges are replicated.
    Up(UpArgs),
    /// Add a host to the lab's cluster.toml, without starting a node.
    Add(LabAdd),
    /// Show the hosts, their addresses and which nodes run.
    Status(LabDir),
    /// Kill a node's process (SIGKILL).
    Kill(LabNode),
    /// Start a node's process again on its old store.
    Restart(LabNode),
    /// Run a command on a host as root, without SSH (--hosts netns).
    Run(LabRun),
    /// Disconnect a host from the network (--hosts netns).
    Cut(LabNode),
    /// Reconnect a host to the network (--hosts netns).
    Heal(LabNode),
    /// Stop a host's sshd and all its sessions (--hosts netns).
    StopSshd(LabNode),
    /// Start a host's sshd (--hosts netns).
    StartSshd(LabNode),
    /// Change a host's key without updating known_hosts (--hosts netns).
    Rekey(LabNode),
    /// Stop every process of the lab, and delete its files.
    Down(LabDir),
}

/// Arguments of `lab up`.
#[derive(Args, Clone, Debug)]
pub(crate) struct UpArgs {
    /// A directory that is absent or empty.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// The number of nodes, at most 21.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=21))]
    pub(crate) nodes: u32,
    /// Create a secure cluster, with its certificates in the directory.
    #[arg(long)]
    pub(crate) secure: bool,
    /// Start the nodes with `start-single-replica`.
    #[arg(long)]
    pub(crate) single_replica: bool,
    /// Run this real kwbase instead of simulated nodes.
    #[arg(long, value_name = "PATH")]
    pub(crate) kwbase: Option<PathBuf>,
    /// Create a table with this many ranges.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=2000))]
    pub(crate) ranges: u32,
    /// The number of stores on each node.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=8))]
    pub(crate) stores_per_node: u32,
    /// Put the nodes into this many zones in turn, with --locality=zone=z1 and so on. Hosts of `lab add`
    /// continue the sequence.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=30))]
    pub(crate) zones: Option<u32>,
    /// Start every node with this flag of kwbase too, such as --flag=--max-offset=1s. May be repeated.
    ///
    /// In its value, {dir} is the host's own directory, {sql} a free address for --sql-addr, and n in such
    /// braces the host's number. --store replaces the default stores.
    #[arg(long = "flag", value_name = "FLAG", allow_hyphen_values = true)]
    pub(crate) flags: Vec<String>,
    /// How many times faster than real time the simulated nodes run.
    #[arg(long, value_name = "X", default_value_t = 1.0)]
    pub(crate) speed: f64,
    /// The kind of hosts.
    #[arg(long, value_enum, default_value = "processes")]
    pub(crate) hosts: HostsArg,
    /// The user that kwscale logs in as (--hosts netns).
    #[arg(long, value_enum, default_value = "root")]
    pub(crate) login: LoginArg,
    /// How nodes are started, decommissioned and stopped. deploy.sh requires --hosts netns.
    #[arg(long, value_enum, default_value = "kwbase")]
    pub(crate) method: MethodArg,
}

/// The method that starts, decommissions and stops a lab's nodes.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum MethodArg {
    /// The command line of kwbase.
    Kwbase,
    /// Stand-ins of deploy.sh, systemctl and kw-status, and the unit kaiwudb.
    #[value(name = "deploy.sh")]
    DeploySh,
}

/// The kind of a lab's hosts.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum HostsArg {
    /// A directory and loopback ports of this machine.
    Processes,
    /// A namespace with its own address, files, processes and sshd. Requires Linux and root.
    Netns,
}

/// The user for SSH logins to a lab's hosts.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum LoginArg {
    /// root itself.
    Root,
    /// The user kaiwudb, with passwordless sudo.
    Kaiwudb,
}

#[derive(Args, Debug)]
pub(crate) struct LabAdd {
    /// The lab's directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Install no certificates, as on a new machine (--hosts netns).
    #[arg(long)]
    pub(crate) without_certs: bool,
}

#[derive(Args, Debug)]
pub(crate) struct LabRun {
    /// The lab's directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// The host's name, such as n2.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// The program and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Args, Debug)]
pub(crate) struct LabDir {
    /// The lab's directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct LabNode {
    /// The lab's directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// The host's name, such as n2.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
}
