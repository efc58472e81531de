//! Facts about a cluster beyond those of an [`Observation`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use jiff::Timestamp;

use crate::comparison::{Comparison, Crash};
use crate::fact::Fact;
use crate::hook::Hook;
use crate::observation::{Observation, Reply};
use crate::rows::{BlocksRow, ConnectionsRow, Query, Rows, SizeRow, StartFlagsRow, StreamRow, TableRow};
use crate::topology::release::Feature;
use crate::topology::version::Version;
use crate::topology::{Address, ClusterId, HostName, Locality, NodeId};
use crate::util::port_error::PortErrorKind;

/// The name of the check that reports [`Configuration::unheard_seeds`].
pub const UNHEARD_SEED_CHECK: &str = "seed-unheard";

/// The name of the check that reports [`Configuration::rivals`].
pub const MISSING_ID_CHECK: &str = "id-missing";

const NO_REPLY: &str = "the source of facts has not answered that query";

/// Facts about a cluster that [`Observation`] has no fields for, with one part for each source.
///
/// [`observe_details`](crate::observe::observe_details) reads those that the cluster reports, and the caller adds the
/// others. [`plan_with`](crate::plan::plan_with) checks them, and an unknown fact causes a refusal.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Details {
    /// The answers of the cluster.
    pub queried: QueriedFacts,
    /// The facts about time-series tables, as far as the defects of the release make them matter.
    pub series: SeriesFacts,
    /// The facts from the caller's journals, which the cluster does not record.
    pub journals: JournalFacts,
    /// The caller's configuration, which checks compare with the cluster.
    pub configuration: Configuration,
    /// The leaving nodes whose [`check_stop`](crate::ports::NodeLifecycle::check_stop) failed, with the error.
    pub stop_errors: BTreeMap<NodeId, (PortErrorKind, String)>,
    /// The comparison of the rows of time-series replicas, which can take many seconds. An operation makes its own
    /// before it changes anything.
    pub rows: Option<Comparison>,
    /// The transient errors behind unknown facts, here and in the observation. A refusal for such a fact
    /// [may pass](crate::assess::Finding::may_pass).
    pub transient_errors: BTreeSet<String>,
}

/// The [`Details`] that SQL shows. By default, all are unknown.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct QueriedFacts {
    /// The start flags of every node that ever joined.
    pub start_flags: Fact<Vec<StartFlagsRow>>,
    /// Every stream and every pipe.
    pub streams: Fact<Vec<StreamRow>>,
    /// The uncompressed size of every store.
    pub sizes: Fact<Vec<SizeRow>>,
    /// The open SQL connections of every node.
    pub connections: Fact<Vec<ConnectionsRow>>,
}

/// The [`Details`] of time-series tables. Their queries take longer with each table.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct SeriesFacts {
    /// The shape of every time-series table.
    pub tables: Fact<Vec<TableRow>>,
    /// The blocks of each time-series database that could be measured.
    pub blocks: BTreeMap<String, Vec<BlocksRow>>,
}

impl Default for SeriesFacts {
    fn default() -> Self {
        Self { tables: Fact::unknown(NO_REPLY), blocks: BTreeMap::new() }
    }
}

/// The [`Details`] that only the journals show.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct JournalFacts {
    /// The nodes that an operation has [emptied and then stopped](crate::journal::Ledger::ended_there).
    pub stopped: BTreeSet<NodeId>,
    /// The nodes that were removed as gone. They are needed only if such a node runs again.
    pub gone: BTreeSet<NodeId>,
    /// The addresses at which another cluster has last had a node.
    pub taken: BTreeMap<Address, ClusterId>,
    /// The removed nodes whose removal has found short replicas.
    pub fuller_copies: BTreeSet<NodeId>,
    /// The nodes that were removed after their death, without a comparison of all ranges.
    pub uncompared: BTreeSet<NodeId>,
    /// The addresses of the hosts that an unfinished operation still needs, each with a sentence that says so.
    pub needed: BTreeMap<Address, String>,
    /// The error that has kept the caller from reading the journals for the four fields above.
    pub error: Option<String>,
    /// The id of the unfinished operation that has switched balancing off.
    pub paused_by: Option<String>,
    /// The id of the operation that keeps time-series balancing off until the rows are proven.
    pub balancing_held_by: Option<String>,
    /// The members that a count of an earlier operation has crashed, and that keep this plan from counting.
    pub earlier_crashes: Vec<Crash>,
}

/// The parts of a configuration that an [`Inventory`](crate::request::Inventory) has no fields for.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Configuration {
    /// The settings of each host.
    pub hosts: BTreeMap<HostName, ConfiguredHost>,
    /// The seeds, if the configuration lists them explicitly.
    pub seeds: Vec<Address>,
    /// The IP addresses of the DNS names of hosts, nodes and seeds. Used only to warn and to refuse.
    pub resolved: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The expiry of each client certificate with which the caller connects, by user.
    pub client_certificates: BTreeMap<String, Timestamp>,
    /// The hooks whose program was not found.
    pub missing_hooks: BTreeSet<Hook>,
    /// The parts that probably do not do what their author meant, each with its cure.
    pub doubts: Vec<(String, String)>,
    /// The other clusters whose journals lie in the same directory.
    pub neighbours: BTreeSet<ClusterId>,
    /// A release that this library does not know, and with whose patches changes are allowed all the same.
    pub accepted_release: Option<Version>,
    /// `true` if it names the cluster's id.
    pub has_id: bool,
    /// The seeds that have failed, if only a host's address has led to this cluster, and nothing confirms that it
    /// is the one that is meant.
    pub unheard_seeds: Vec<Address>,
    /// The other clusters that a configuration without an id may mean, because its journals name them.
    pub rivals: BTreeSet<ClusterId>,
    /// `true` if the journals of those clusters describe other machines than the configured ones.
    pub are_rivals_elsewhere: bool,
}

/// The settings of a host.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct ConfiguredHost {
    /// `true` if the host is the caller's own machine.
    pub is_local: bool,
    /// `true` if `deploy.sh` starts its node.
    pub uses_deploy_script: bool,
    /// The address at which its node listens for SQL.
    pub sql_listen_address: Option<Address>,
    /// The address at which its node listens for other nodes.
    pub listen_address: Option<Address>,
    /// The paths of its stores.
    pub stores: Vec<String>,
    /// Its time-series directories.
    pub ts_stores: Vec<String>,
    /// `true` if one of its extra flags has a space before its value, which `kwbase` rejects.
    pub has_spaced_flag: bool,
    /// The locality of a new node.
    pub locality: Option<Locality>,
    /// The command that starts its node, if the configuration says explicitly that no service manager does.
    pub start_command: Option<String>,
}

impl Details {
    pub(crate) fn is_transient(&self, why_unknown: &str) -> bool {
        self.transient_errors.iter().any(|error| why_unknown.contains(error))
    }
}

impl From<QueriedFacts> for Details {
    fn from(queried: QueriedFacts) -> Self {
        Self { queried, ..Self::default() }
    }
}

impl Default for QueriedFacts {
    fn default() -> Self {
        Self {
            start_flags: Fact::unknown(NO_REPLY),
            streams: Fact::unknown(NO_REPLY),
            sizes: Fact::unknown(NO_REPLY),
            connections: Fact::unknown(NO_REPLY),
        }
    }
}

impl QueriedFacts {
    pub(crate) const QUERIES: [Query; 5] =
        [Query::StartFlags, Query::Streams, Query::Pipes, Query::Sizes, Query::Connections];

    pub(crate) fn build(observation: &Observation, replies: &[Reply]) -> Self {
        let replies: Vec<&Reply> = replies.iter().filter(|r| r.gateway == observation.gateway).collect();

        let listed_if = |feature, query| {
            let rows = find_answer(&replies, &query, |rows| match rows {
                Rows::Streams(rows) => Some(rows.clone()),
                _ => None,
            });
            let can_have_none = rows.known().is_none() && !observation.capabilities().has(feature);
            if can_have_none { Fact::Known(Vec::new()) } else { rows }
        };
        let streams =
            match (listed_if(Feature::Streams, Query::Streams), listed_if(Feature::Pipes, Query::Pipes)) {
                (Fact::Known(streams), Fact::Known(pipes)) => Fact::Known([streams, pipes].concat()),
                (Fact::Unknown(why), _) | (_, Fact::Unknown(why)) => Fact::Unknown(why),
            };

        let start_flags = find_answer(&replies, &Query::StartFlags, |rows| match rows {
            Rows::StartFlags(rows) => Some(rows.clone()),
            _ => None,
        });
        let sizes = find_answer(&replies, &Query::Sizes, |rows| match rows {
            Rows::Sizes(rows) => Some(rows.clone()),
            _ => None,
        });
        let connections = find_answer(&replies, &Query::Connections, |rows| match rows {
            Rows::Connections(rows) => Some(rows.clone()),
            _ => None,
        });
        Self { start_flags, streams, sizes, connections }
    }
}

/// Finds the reply to `query`, and extracts its rows with `pick`. A query is skipped after another has failed, so it
/// then gets that one's error.
fn find_answer<T>(replies: &[&Reply], query: &Query, pick: impl Fn(&Rows) -> Option<T>) -> Fact<T> {
    let matching_reply = replies.iter().find(|reply| reply.query == *query);
    let reply = matching_reply.or_else(|| replies.iter().find(|reply| reply.result.is_err()));

    match reply.map(|reply| &reply.result) {
        Some(Ok(answer)) => Fact::from_option(pick(&answer.rows), "the answer has rows of another query"),
        Some(Err(why)) => Fact::Unknown(why.clone()),
        None => Fact::unknown(NO_REPLY),
    }
}
