//! Facts about a cluster beyond those of an [`Observation`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use jiff::Timestamp;

use crate::comparison::{Comparison, Crash};
use crate::fact::Fact;
use crate::hook::Hook;
use crate::observation::{Observation, Reply};
use crate::rows::{ConnectionsRow, Query, Rows, SizeRow, StartFlagsRow, StreamRow};
use crate::topology::{Address, ClusterId, HostName, Locality, NodeId};
use crate::util::port_error::PortErrorKind;
use crate::version::Version;

/// The name of the check that reports [`Configuration::unheard_seeds`].
pub const UNHEARD_SEED_CHECK: &str = "seed-unheard";

/// The name of the check that reports [`Configuration::rivals`].
pub const MISSING_ID_CHECK: &str = "id-missing";

const STREAMS_SINCE: Version = Version::new(3, 0, 0);

/// Facts about a cluster that [`Observation`] has no fields for.
///
/// [`observe_details`](crate::observe::observe_details) reads them, and [`plan_with`](crate::plan::plan_with)
/// checks them. A field is `None` if the [`FactSource`](crate::ports::FactSource) does not support its query,
/// which causes a warning. An unknown fact causes a refusal.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Details {
    /// The start flags of every node that ever joined.
    pub start_flags: Option<Fact<Vec<StartFlagsRow>>>,
    /// Every stream.
    pub streams: Option<Fact<Vec<StreamRow>>>,
    /// The uncompressed size of every store.
    pub sizes: Option<Fact<Vec<SizeRow>>>,
    /// The open SQL connections of every node.
    pub connections: Option<Fact<Vec<ConnectionsRow>>>,
    /// Nodes that an operation emptied and then stopped: the
    /// [`ended_there`](crate::execute::Ledger::ended_there) of this cluster's journals. The cluster does not
    /// record this, so `observe_details` leaves it empty.
    pub stopped: BTreeSet<NodeId>,
    /// Nodes that the caller's journals have removed as gone. They are needed only if such a node runs again.
    pub gone: BTreeSet<NodeId>,
    /// The addresses at which another cluster has last had a node, by the caller's journals.
    pub taken: BTreeMap<Address, ClusterId>,
    /// The removed nodes whose removal has found short replicas, by the caller's journals.
    pub fuller_copies: BTreeSet<NodeId>,
    /// The nodes that were removed after their death, without a comparison of all ranges.
    pub uncompared: BTreeSet<NodeId>,
    /// The addresses of the hosts that an unfinished operation still needs, each with a sentence that says so.
    pub needed: BTreeMap<Address, String>,
    /// The error that has kept the caller from reading the journals for the four fields above.
    pub journals_error: Option<String>,
    /// The id of the unfinished operation that has switched balancing off, if the caller's journals have one.
    /// `observe_details` leaves it empty.
    pub paused_by: Option<String>,
    /// The id of the operation that keeps time-series balancing off until the rows are proven, by the caller's
    /// journals.
    pub balancing_held_by: Option<String>,
    /// The members that a count of an earlier operation has crashed, and that keep this plan from counting.
    pub earlier_crashes: Vec<Crash>,
    /// The caller's configuration, which checks compare with the cluster. `observe_details` leaves it empty.
    pub configuration: Configuration,
    /// The leaving nodes whose [`check_stop`](crate::ports::NodeLifecycle::check_stop) failed, with the
    /// error. `observe_details` leaves it empty.
    pub stop_errors: BTreeMap<NodeId, (PortErrorKind, String)>,
    /// The comparison of the rows of time-series replicas. It can take many seconds, so `observe_details`
    /// leaves it out. An operation makes its own before it changes anything.
    pub rows: Option<Comparison>,
    /// The transient errors behind unknown facts, here and in the observation. A refusal for such a fact
    /// [may pass](crate::assess::Finding::may_pass).
    pub transient_errors: BTreeSet<String>,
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
    pub(crate) const QUERIES: [Query; 4] =
        [Query::StartFlags, Query::Streams, Query::Sizes, Query::Connections];

    pub(crate) fn is_transient(&self, why_unknown: &str) -> bool {
        self.transient_errors.iter().any(|error| why_unknown.contains(error))
    }

    pub(crate) fn build(observation: &Observation, replies: &[Reply]) -> Self {
        let replies: Vec<&Reply> = replies.iter().filter(|r| r.gateway == observation.gateway).collect();

        let mut streams = find_answer(&replies, &Query::Streams, |rows| match rows {
            Rows::Streams(rows) => Some(rows.clone()),
            _ => None,
        });
        if streams.is_none() && predates_streams(observation) {
            streams = Some(Fact::Known(Vec::new()));
        }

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
        Self { streams, start_flags, sizes, connections, ..Self::default() }
    }
}

fn predates_streams(observation: &Observation) -> bool {
    observation.version().known().is_some_and(|version| *version < STREAMS_SINCE)
}

/// Finds the reply to `query`, and extracts its rows with `pick`. Without a reply, the answer is unknown if
/// another query has failed, because this one was then skipped. Otherwise the query is not supported, and the
/// result is `None`.
fn find_answer<T>(replies: &[&Reply], query: &Query, pick: impl Fn(&Rows) -> Option<T>) -> Option<Fact<T>> {
    let matching_reply = replies.iter().find(|reply| reply.query == *query);
    let reply = matching_reply.or_else(|| replies.iter().find(|reply| reply.result.is_err()))?;

    Some(match &reply.result {
        Ok(answer) => Fact::from_option(pick(&answer.rows), "the answer has rows of another query"),
        Err(why) => Fact::Unknown(why.clone()),
    })
}
