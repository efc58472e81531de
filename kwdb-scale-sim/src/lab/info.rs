//! Options, state and errors of a lab.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use kwdb_scale_core::topology::version::Version;
use kwdb_scale_core::topology::{Address, HostName, StartMode};
use serde::{Deserialize, Serialize};

use super::netns::{CERTS, Hosts, LabNet, PROGRAM};

/// Options for creating a lab.
#[derive(Clone, Debug)]
pub struct LabOptions {
    /// Directory for all of the lab's files. It must be empty or absent, and is created if absent.
    pub dir: PathBuf,
    /// Number of nodes to start. They are named `n1` to `nN`, and the numbers are their node ids.
    pub nodes: usize,
    /// True for a secure cluster. Its certificates are created in `certs/`.
    pub secure: bool,
    /// `start-single-replica` instead of `start`.
    pub single_replica: bool,
    /// Number of ranges of the table `app.kv`. Zero creates no table.
    pub ranges: u32,
    /// Number of stores of each node.
    pub stores_per_node: usize,
    /// Simulated seconds per real second. Ignored for a real kwbase.
    pub speed: f64,
    /// Path of a real kwbase. `None` runs simulated nodes.
    pub kwbase: Option<PathBuf>,
    /// An executable whose `main` begins with [`hook`](crate::process::hook). `None` means the running one.
    pub executable: Option<PathBuf>,
    /// Seed for all of the simulator's randomness, except the cluster's UUID.
    pub seed: u64,
    /// True to stop the simulator when the process that created the lab exits, for whatever reason. The files
    /// remain.
    pub ends_with_caller: bool,
    /// The kind of hosts.
    pub hosts: Hosts,
    /// Total time that [`Lab::up`](super::Lab::up) may take.
    pub deadline: Duration,
    /// Set this to cancel [`Lab::up`](super::Lab::up). It finishes its current command, stops what it has
    /// started, and returns [`LabError::Cancelled`].
    pub cancel: Arc<AtomicBool>,
}

impl LabOptions {
    /// Returns the defaults: four insecure simulated nodes at speed 1, one store each, no table, and a
    /// deadline of ten minutes.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            nodes: 4,
            secure: false,
            single_replica: false,
            ranges: 0,
            stores_per_node: 1,
            speed: 1.0,
            kwbase: None,
            executable: None,
            seed: 1,
            ends_with_caller: false,
            hosts: Hosts::Processes,
            deadline: Duration::from_secs(600),
            cancel: Arc::default(),
        }
    }
}

/// The configuration and hosts of an existing lab.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct LabInfo {
    /// Absolute path of the lab's directory.
    pub dir: PathBuf,
    /// The program to run as `kwbase`: the simulator's wrapper or the real one.
    pub kwbase: PathBuf,
    /// True if `kwbase` is a real one.
    pub real: bool,
    /// Certificate directory of a secure lab. It holds root's client certificate.
    pub certs_dir: Option<PathBuf>,
    /// The sub-command that starts nodes.
    pub start_mode: StartMode,
    /// Simulated seconds per real second. Divide waits that are meant for a real cluster by it.
    pub speed: f64,
    /// All hosts in order of creation, including those that [`Lab::add`](super::Lab::add) only prepared.
    pub hosts: Vec<LabHost>,
    /// The network, if the hosts have their own namespaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub net: Option<LabNet>,
    pub(super) executable: PathBuf,
    pub(super) block: u16,
    pub(super) stores_per_node: usize,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) flags: Vec<String>,
    /// The release of a real kwbase.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) release: Option<Version>,
}

impl LabInfo {
    /// SQL addresses of the first three hosts.
    pub fn seeds(&self) -> Vec<Address> {
        self.hosts.iter().take(3).map(|host| host.sql_address.clone()).collect()
    }

    /// The program that a host runs as `kwbase`.
    pub fn host_program(&self) -> PathBuf {
        if self.net.is_some() { PathBuf::from(PROGRAM) } else { self.kwbase.clone() }
    }

    /// Returns the certificate directory on the hosts of a secure lab.
    pub fn host_certs_dir(&self) -> Option<PathBuf> {
        let local = self.certs_dir.as_ref()?;
        Some(if self.net.is_some() { PathBuf::from(CERTS) } else { local.clone() })
    }

    /// Returns the path on this machine of a host's file, such as `/var/lib/kaiwudb/LOCK`. This works only
    /// under the host's private directories. If hosts are plain directories, the path is returned unchanged.
    pub fn seen_here(&self, host: &str, path: &str) -> PathBuf {
        match &self.net {
            Some(net) => super::netns::Machine::new(&self.dir, net, host).local_path(path),
            None => PathBuf::from(path),
        }
    }

    /// RPC addresses of the first three hosts, for `--join`.
    pub fn join(&self) -> Vec<Address> {
        self.hosts.iter().take(3).map(|host| host.address.clone()).collect()
    }
}

/// One host of a lab: either a directory with three ports, or a host with its own namespaces. In the second
/// case its paths are those inside the host.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct LabHost {
    /// `n1`, `n2` …
    pub name: HostName,
    /// RPC address (`--listen-addr`).
    pub address: Address,
    /// SQL address: the RPC address, unless the lab has `--sql-addr`.
    pub sql_address: Address,
    /// HTTP address (`--http-addr`).
    pub http_address: Address,
    /// `--brpc-addr`.
    pub brpc_address: Address,
    /// `--store`, one or more.
    pub stores: Vec<PathBuf>,
    /// File in which a node started with [`extra_flags`](Self::extra_flags) writes its pid, as seen inside
    /// its host.
    pub pid_file: PathBuf,
    /// File on this machine that receives the node's output when the lab starts it.
    pub output_file: PathBuf,
    /// Extra flags of the start command: those given to the lab, small caches, and the pid file. Unless the
    /// host has its own namespaces, [`Lab::kill`](super::Lab::kill) and [`Lab::down`](super::Lab::down) need
    /// the pid file to find the node.
    pub extra_flags: Vec<String>,
}

/// An error from creating or controlling a lab.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LabError {
    /// There is no lab in the directory.
    #[error("there is no lab in {0}")]
    NoLab(PathBuf),
    /// There are too few nodes to replicate every range fully, so the lab would never become ready.
    #[error(
        "a lab of {0} nodes cannot hold three replicas of every range; make one of 3 or more, or a single-replica one"
    )]
    TooFewNodes(usize),
    /// The directory is not empty.
    #[error(
        "{0} is not empty: a lab is made in an absent or empty directory; if one is there, `lab down` ends and deletes it"
    )]
    NotEmpty(PathBuf),
    /// The lab has no host of that name.
    #[error("the lab has no host '{0}'")]
    NoHost(String),
    /// The node is not running.
    #[error("{0} does not run")]
    NotRunning(String),
    /// The node is already running.
    #[error("{0} runs already")]
    Running(String),
    /// A command failed.
    #[error("`{command}` {end}: {words}")]
    Command {
        /// The command line.
        command: String,
        /// How it ended, such as its exit code.
        end: String,
        /// The last lines of its output.
        words: String,
    },
    /// This machine cannot create the requested lab.
    #[error("{what}: {cure}")]
    Unfit {
        /// The problem.
        what: String,
        /// How to fix it.
        cure: &'static str,
    },
    /// The request needs hosts with their own namespaces.
    #[error("the hosts of this lab are directories of this machine: make a lab with --hosts netns for that")]
    NoMachines,
    /// The caller cancelled the creation of the lab.
    #[error("the making of the lab was given up")]
    Cancelled,
    /// A wait timed out.
    #[error("{0} within the deadline")]
    Deadline(String),
    /// An I/O operation failed.
    #[error("{what}")]
    Io {
        /// The operation that was attempted.
        what: String,
        /// The underlying error.
        source: io::Error,
    },
}
