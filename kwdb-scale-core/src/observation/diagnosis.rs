//! Says what is wrong with a node, and what cures it.
//!
//! The status, the checks, operations and a controller all take their advice on a sick node from here. A
//! diagnosis only explains: no mark, stop or fence depends on it.

use std::collections::BTreeSet;
use std::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::fact::Fact;
use crate::host_facts::{DirectoryUse, HostFacts};
use crate::observation::gone::is_down;
use crate::observation::health::range_health;
use crate::observation::{Node, Observation};
use crate::policy::WAL_LEVEL;
use crate::topology::{NodeClass, NodeId, StartMode};

/// A disk with fewer free bytes is full. A write that fails can leave up to one file's worth of space.
const LEAST_FREE_BYTES: u64 = 64 << 20;

/// What is wrong with a node. Where the facts fit two causes, one variant stands for both.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case", tag = "cause")]
#[non_exhaustive]
pub enum Diagnosis {
    /// The node is not live, but neither are most members. The observer may be on the smaller side of a
    /// split.
    NoMajority,
    /// Gossip misses the node, and its liveness has not expired yet.
    Missed,
    /// The node is down, and nothing shows why.
    Unknown,
    /// The node is down, and its host does not answer.
    HostSilent,
    /// The node's process has ended.
    Ended,
    /// The node's process runs, but the members do not hear from it. It is cut off or frozen, which a stalled
    /// disk can also cause.
    CutOff,
    /// The node gossips, but cannot renew its liveness. Its disk has stalled, or it is overloaded.
    Stalled,
    /// The node keeps restarting.
    Restarting,
    /// The node is down, and a newer one has taken its address.
    #[non_exhaustive]
    Replaced {
        /// The newer node.
        by: NodeId,
    },
    /// The node is down, and a node of another cluster answers at its address.
    OtherCluster,
    /// The node's process has ended, and a disk of its data is full.
    DiskFull,
    /// The node's process has ended, and a disk of its data is read-only.
    DiskReadOnly,
}

/// What a caller knows about a node, beyond what the members see.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Clue {
    /// Its host does not answer.
    HostSilent,
    /// Its host shows its process.
    ProcessRuns,
    /// Its host shows that it has no process.
    ProcessEnded,
    /// The caller has seen it restart lately.
    Restarts,
    /// Its host shows that it has no process, and that a disk of its data is full.
    DiskFull,
    /// Its host shows that it has no process, and that a disk of its data is read-only.
    DiskReadOnly,
}

impl Clue {
    /// Returns what a host's disks show about a node whose process has ended: that a data disk is read-only
    /// or full, or else only that the process has ended.
    pub fn of_ended_process(host: &HostFacts) -> Self {
        let file_systems = host.machine.iter().flat_map(|machine| &machine.file_systems);
        let data_file_systems = file_systems.filter(|system| system.purpose != DirectoryUse::External);

        for space in data_file_systems.filter_map(|system| system.space.known()) {
            if host.setup.read_only.contains(&space.mount) {
                return Self::DiskReadOnly;
            }
            // A very small disk counts as full only with less than 5 % free.
            if space.free < LEAST_FREE_BYTES.min(space.size / 20) {
                return Self::DiskFull;
            }
        }
        Self::ProcessEnded
    }
}

/// Returns what is wrong with a node. Returns `None` if it is healthy, removed as usual, or unknown. `clue`
/// is what the caller knows of the node's process or host.
///
/// ```
/// use kwdb_scale_core::observation::{Observation, diagnosis::diagnose};
///
/// fn print_sick_nodes(observation: &Observation) {
///     for node in observation.nodes.keys() {
///         if let Some(diagnosis) = diagnose(observation, *node, None) {
///             println!("{}", diagnosis.advise(&[node]));
///         }
///     }
/// }
/// ```
pub fn diagnose(obs: &Observation, node: NodeId, clue: Option<Clue>) -> Option<Diagnosis> {
    let node = obs.nodes.get(&node)?;
    if !is_missing(obs, node) {
        return (clue == Some(Clue::Restarts)).then_some(Diagnosis::Restarting);
    }

    let successor = find_successor(obs, node);
    let gossips = node.is_live == Fact::Known(true);
    let runs = successor.is_none() && (gossips || clue == Some(Clue::ProcessRuns));
    if node.class == NodeClass::Removed && !runs {
        return None;
    }

    Some(match (clue, successor) {
        (_, Some(by)) if has_expired(obs, node) => Diagnosis::Replaced { by },
        // These three come from the host, so they hold even if our gateway is on the smaller side of a
        // network split.
        (Some(Clue::ProcessEnded), _) => Diagnosis::Ended,
        (Some(Clue::DiskFull), _) => Diagnosis::DiskFull,
        (Some(Clue::DiskReadOnly), _) => Diagnosis::DiskReadOnly,
        _ if !sees_majority(obs) => Diagnosis::NoMajority,
        (Some(Clue::Restarts), _) => Diagnosis::Restarting,
        _ if !has_expired(obs, node) => Diagnosis::Missed,
        _ if answers_for_other_cluster(obs, node) => Diagnosis::OtherCluster,
        _ if gossips => Diagnosis::Stalled,
        (Some(Clue::ProcessRuns), _) => Diagnosis::CutOff,
        (Some(Clue::HostSilent), _) => Diagnosis::HostSilent,
        (None, _) => Diagnosis::Unknown,
    })
}

/// Returns `true` if the gateway hears from most nodes, or from a quorum of every range.
fn sees_majority(obs: &Observation) -> bool {
    // A stalled disk can keep every node from renewing its liveness, and that is no split.
    let is_heard = |node: &&Node| node.is_live == Fact::Known(true) || !is_missing(obs, node);
    let (heard, unheard): (Vec<&Node>, Vec<&Node>) = obs.nodes.values().partition(is_heard);

    // Marked nodes do not count against the majority, because removed nodes stay listed and marked for ever.
    let unheard_members = unheard.iter().filter(|node| node.decommissioning != Fact::Known(true)).count();
    if heard.len() > unheard_members {
        return true;
    }

    // A minority of the nodes may still have every quorum, if KWDB has replaced the replicas of dead members.
    // The health of ranges lags behind gossip, so trust it only once each missing node's liveness has
    // expired.
    let is_only_missed = |node: &Node| is_missing(obs, node) && !has_expired(obs, node);
    let health = range_health(obs, obs.counted_members(), &BTreeSet::new());
    !obs.nodes.values().any(is_only_missed)
        && health.known().is_some_and(|health| health.unavailable.is_empty())
}

fn has_expired(obs: &Observation, node: &Node) -> bool {
    node.class == NodeClass::Dead || is_down(obs, node)
}

fn is_missing(obs: &Observation, node: &Node) -> bool {
    has_expired(obs, node) || node.is_live == Fact::Known(false)
}

/// Returns the newest node that has joined later at this node's address, and is not removed.
fn find_successor(obs: &Observation, node: &Node) -> Option<NodeId> {
    let at_address = obs.at_address(node.address.known()?);
    at_address.into_iter().map(|other| other.id).filter(|other| *other > node.id).max()
}

fn answers_for_other_cluster(obs: &Observation, node: &Node) -> bool {
    let address = node.sql_address.known().or(node.address.known());
    obs.other_views.iter().any(|view| obs.has_skipped(view) && Some(&view.gateway) == address)
}

impl Diagnosis {
    /// Returns a short, stable name, such as `cut_off`, for the label of a metric. JSON has it as `cause`.
    pub fn kind(self) -> &'static str {
        match self {
            Self::NoMajority => "no_majority",
            Self::Missed => "missed",
            Self::Unknown => "unknown",
            Self::HostSilent => "host_silent",
            Self::Ended => "ended",
            Self::CutOff => "cut_off",
            Self::Stalled => "stalled",
            Self::Restarting => "restarting",
            Self::Replaced { .. } => "replaced",
            Self::OtherCluster => "other_cluster",
            Self::DiskFull => "disk_full",
            Self::DiskReadOnly => "disk_read_only",
        }
    }

    /// Returns one sentence about the nodes with these names, which all have this diagnosis. Its wording may
    /// change.
    pub fn describe(self, names: &[impl Display]) -> String {
        let list = Vec::from_iter(names.iter().map(ToString::to_string)).join(", ");
        let (one, several) = match self {
            Self::NoMajority => {
                return format!(
                    "the members that answer see no majority live, and miss {list}: the cluster may be split, and this \
                     may be its smaller side"
                );
            }
            Self::Replaced { by } => return format!("{list} is down, and {by} has taken its address"),
            Self::Missed => (
                "is missing from gossip, and may be down",
                "are missing from gossip: they may be down, or the cluster split",
            ),
            Self::Unknown => ("is down", "are down, or split from the others"),
            Self::HostSilent => (
                "is down, and its host does not answer: the machine is off or cut off",
                "are down, and their hosts do not answer: the machines are off, or split from the others",
            ),
            Self::Ended => ("is down: its process has ended", "are down: their processes have ended"),
            Self::CutOff => (
                "runs, but the members cannot reach it: it is cut off or frozen, or its disk has stalled",
                "run, but the other members cannot reach them: the cluster is split, or they are frozen",
            ),
            Self::Stalled => (
                "gossips, but cannot renew its liveness: it has just started, its disk has stalled, or it is overloaded",
                "gossip, but cannot renew their liveness: they have just started, a disk has stalled, or they are overloaded",
            ),
            Self::DiskFull => ("is down, and its disk is full", "are down, and their disks are full"),
            Self::DiskReadOnly => {
                ("is down, and its disk is read-only", "are down, and their disks are read-only")
            }
            Self::Restarting => ("keeps restarting", "keep restarting"),
            Self::OtherCluster => (
                "is down, and a node of another cluster answers at its address",
                "are down, and nodes of another cluster answer at their addresses",
            ),
        };
        format!("{list} {}", if names.len() == 1 { one } else { several })
    }

    /// Returns what a person should do about a node with this diagnosis. Its wording may change.
    pub fn cure(self) -> &'static str {
        match self {
            Self::NoMajority => {
                "check the network between all members, their machines and their disks; do nothing else until most \
                 members see each other"
            }
            Self::Missed => "wait 15 s, after which the cluster knows whether it is down",
            Self::Unknown => {
                "repair its network if it still runs, or else restart it with its existing store"
            }
            Self::HostSilent => "switch its machine on, or repair its network",
            Self::Ended => {
                "restart it only if its store is still there, because it would join as a new node without that; read its log \
                 if it exits again"
            }
            Self::CutOff => {
                "unless it has only just started, repair its network; if that is sound, check its disk, then end its process \
                 with kill -9, never gracefully, and start it again"
            }
            Self::Stalled => {
                "if that lasts, check its disk and its load; before you remove it, end its process with kill -9, or \
                 switch its machine off"
            }
            Self::DiskFull => "make room without deleting a file of KWDB, and then restart it",
            Self::DiskReadOnly => "read the kernel's log, repair the file system, and then restart it",
            Self::Restarting => "read its log, and fix the cause",
            Self::Replaced { .. } => {
                "its store is no longer there, so remove it by its id, with scale-in --gone"
            }
            Self::OtherCluster => {
                "find out whose node that is; if it was started by mistake, stop it, and start ours with its existing store"
            }
        }
    }

    /// Returns the [sentence](Self::describe) and the [cure](Self::cure) in one line.
    pub fn advise(self, names: &[impl Display]) -> String {
        Adviser::default().advise(self, names)
    }

    /// Returns `true` if the node's machine or store may be lost, so that a removal with `--gone` is worth
    /// offering.
    pub fn may_be_gone(self) -> bool {
        matches!(
            self,
            Self::Unknown
                | Self::HostSilent
                | Self::Ended
                | Self::DiskFull
                | Self::DiskReadOnly
                | Self::Replaced { .. }
                | Self::OtherCluster
        )
    }
}

/// The advice for a single-replica cluster, whose nodes cannot be removed.
pub const NEEDS_EVERY_STORE: &str = "a single-replica cluster needs every store: a node's data is unavailable while \
    it is down, and only a backup replaces a lost store; to change a machine, move its store, as \"A single-replica \
    cluster\" in docs/operations.md shows";

/// Fits advice to a cluster. With a single replica, no node can be removed, and no rows can be compared.
#[derive(Clone, Copy, Debug, Default)]
pub struct Adviser {
    is_single_replica: bool,
    has_series: bool,
    loses_rows_when_killed: bool,
}

impl Adviser {
    /// The adviser for a single-replica cluster.
    pub const SINGLE_REPLICA: Self =
        Self { is_single_replica: true, has_series: false, loses_rows_when_killed: false };

    /// Creates the adviser for a cluster with this start mode, and with or without time-series tables.
    pub fn new(mode: Option<&StartMode>, has_series: bool) -> Self {
        Self {
            is_single_replica: mode == Some(&StartMode::SingleReplica),
            has_series,
            loses_rows_when_killed: false,
        }
    }

    /// Creates the adviser for an observed cluster.
    pub fn of(obs: &Observation) -> Self {
        let wal_level = obs.setting(WAL_LEVEL).known().copied().flatten();
        Self::new(obs.start_mode().known(), obs.has_series()).with_wal_level(wal_level)
    }

    /// Fits the advice to the value of [`WAL_LEVEL`], if that is known.
    #[must_use]
    pub fn with_wal_level(self, level: Option<&str>) -> Self {
        Self { loses_rows_when_killed: self.has_series && level == Some("0"), ..self }
    }

    pub(crate) fn loses_rows_when_killed(self) -> bool {
        self.loses_rows_when_killed
    }

    /// Says what is wrong with the named nodes, and what to do.
    pub fn advise(self, diagnosis: Diagnosis, names: &[impl Display]) -> String {
        let for_each = if names.len() > 1 && diagnosis != Diagnosis::NoMajority { "for each, " } else { "" };
        format!("{}; {for_each}{}", diagnosis.describe(names), self.cure(diagnosis))
    }

    /// Says what to do with a node that has this diagnosis.
    pub fn cure(self, diagnosis: Diagnosis) -> String {
        use Diagnosis::{CutOff, Ended, HostSilent, Replaced, Restarting, Stalled, Unknown};

        match diagnosis {
            Replaced { .. } if self.is_single_replica => {
                "find its store, and start it on that at a free address".to_owned()
            }
            Stalled if self.is_single_replica => "if that lasts, check its disk and its load".to_owned(),
            CutOff | Stalled | Ended if self.loses_rows_when_killed => {
                let cure = if self.is_single_replica {
                    "send those again from their source"
                } else {
                    "once it is up, restore those with rewrite-rows before any other member is killed"
                };
                format!(
                    "{}; {WAL_LEVEL} is 0, so a kill loses its newest time-series rows: {cure}",
                    diagnosis.cure()
                )
            }
            Unknown | HostSilent | Ended | Restarting if self.has_series => {
                let compare =
                    if self.is_single_replica { "" } else { "run status --rows once it is up, and " };
                format!(
                    "{}; a power cut can damage its time-series files, so {compare}if it crashes again, read \
                     logs/errlog.log and logs/TsEngine.log in its store, and \"A node exits at each start\" in docs/failures.md",
                    diagnosis.cure()
                )
            }
            _ => diagnosis.cure().to_owned(),
        }
    }

    /// Returns `advice`, which leads to the removal of a node, unless the cluster would refuse that.
    pub fn removal(self, advice: impl Into<String>) -> String {
        if self.is_single_replica { NEEDS_EVERY_STORE.to_owned() } else { advice.into() }
    }
}

/// Groups nodes by their diagnosis, so that one sentence names all that share a cause.
pub fn group<T>(diagnosed: impl IntoIterator<Item = (Diagnosis, T)>) -> Vec<(Diagnosis, Vec<T>)> {
    let mut groups: Vec<(Diagnosis, Vec<T>)> = Vec::new();
    for (diagnosis, node) in diagnosed {
        match groups.iter_mut().find(|(other, _)| *other == diagnosis) {
            Some((_, nodes)) => nodes.push(node),
            None => groups.push((diagnosis, vec![node])),
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::Diagnosis::*;
    use super::NodeId;

    #[test]
    fn json_field_cause_holds_the_kind_of_each_diagnosis() {
        let replaced = Replaced { by: NodeId(4) };
        for diagnosis in [
            NoMajority,
            Missed,
            Unknown,
            HostSilent,
            Ended,
            CutOff,
            Stalled,
            Restarting,
            replaced,
            OtherCluster,
            DiskFull,
            DiskReadOnly,
        ] {
            assert_eq!(serde_json::json!(diagnosis)["cause"], diagnosis.kind());
        }
    }
}
