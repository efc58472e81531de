//! Checks whether nodes can be stopped, and whether their disks can be wiped. These are different questions,
//! and each answer comes with evidence. An unknown fact makes the answer no.
//!
//! [`ok_to_stop`] checks that every range would keep its quorum if the nodes stopped now. Their data may
//! still be needed afterwards.
//!
//! [`safe_to_wipe_with`] checks that the nodes are removed, so that the cluster needs nothing on their disks.
//! Only their hosts can report what runs there now, so also call [`Answer::with_process`] and
//! [`Answer::with_directories`].

use std::collections::BTreeSet;
use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::streams::{enabled_streams, refused_stream_cure};
use super::{Finding, Retry, Severity};
use crate::details::Details;
use crate::diagnosis::{Diagnosis, diagnose};
use crate::fact::Fact;
use crate::health::range_health;
use crate::host_facts::{HostFacts, ProcessState, StoreContent, StoreFacts};
use crate::observation::gone::{is_down, time_until_dead};
use crate::observation::{Node, Observation};
use crate::policy::{LOW_TIME_UNTIL_DEAD, SYNC_PERIOD, TIME_UNTIL_DEAD};
use crate::rows::RangeRow;
use crate::shrinking::shrinking;
use crate::topology::{Address, HostName, NodeClass, NodeId, StoreId, format_node_ids};

/// Maximum number of ranges listed in one message.
const MAX_LISTED_RANGES: usize = 10;

/// The question that an [`Answer`] answers.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// [`ok_to_stop`].
    OkToStop,
    /// [`safe_to_wipe_with`].
    SafeToWipe,
}

/// The answer to a [`Question`]. It is yes if there are no objections.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Answer {
    /// The question.
    pub question: Question,
    /// The nodes that the question is about.
    pub nodes: Vec<NodeId>,
    /// The reasons why the answer is no, each with its cure.
    pub objections: Vec<Finding>,
    /// The facts that were checked, one per line.
    pub evidence: Vec<String>,
}

impl Answer {
    /// Returns `true` if there are no objections.
    pub fn is_yes(&self) -> bool {
        self.objections.is_empty()
    }

    /// Adds the state of a node's process, as its host reports it. The members cannot know this: a node that
    /// is only cut off from the network looks removed to them, and may return.
    #[must_use]
    pub fn with_process(mut self, node: NodeId, host: &HostName, process: ProcessState) -> Self {
        let fact = format!("process of {node}");
        match process {
            ProcessState::Running => self.add_objection(
                format!("{node} is still running on host {host}"),
                "stop its process permanently, and try again",
                Retry::WhenFactChanges(fact),
            ),
            ProcessState::Stopped => self.evidence.push(format!("{node} is not running on host {host}")),
            ProcessState::Unknown => self.add_objection(
                format!("cannot determine if {node} is still running: host {host} does not report it"),
                "make the host reachable; if it is gone for good, remove it from the configuration and \
                 try again",
                Retry::WhenFactChanges(fact),
            ),
        }
        self
    }

    /// Adds objections if a process or another node now uses the directories of the nodes' host, if they
    /// hold exports, or if a node would start there by itself. The members cannot know this.
    #[must_use]
    pub fn with_directories(self, observation: &Observation, host: &HostFacts) -> Self {
        let mut answer = self.with_users(observation, host);
        for (path, why_unknown) in host.exports() {
            let retry = Retry::WhenFactChanges(format!("store of host {}", host.host));
            answer.add_objection(exports_message(&host.host, &path, why_unknown), KEEP_EXPORTS, retry);
        }

        if let Some(start) = host.certain_autostart() {
            let name = &host.host;
            let message =
                format!("on host {name}, {}: with an empty disk, it would join as a new member", start.cause);
            answer.add_objection(
                message,
                &start.cure,
                Retry::WhenFactChanges(format!("owner of host {name}")),
            );
        }
        answer
    }

    /// The part of [`with_directories`](Self::with_directories) that must hold even if the data is only moved aside.
    pub(crate) fn with_users(mut self, observation: &Observation, host: &HostFacts) -> Self {
        let objections = directory_objections(observation, &self.nodes, host);
        if objections.is_empty() {
            self.evidence.push(format!("no process uses the directories of host {}", host.host));
        }
        for (message, cure) in objections {
            self.add_objection(message, cure, Retry::WhenFactChanges(format!("store of host {}", host.host)));
        }
        self
    }

    fn new(question: Question, nodes: &[NodeId]) -> Self {
        let unique: BTreeSet<NodeId> = nodes.iter().copied().collect();
        Self { question, nodes: unique.into_iter().collect(), objections: Vec::new(), evidence: Vec::new() }
    }

    fn add_objection(&mut self, message: impl Into<String>, cure: &str, retry: Retry) {
        let name = self.question.name();
        self.objections.push(Finding::new(name, Severity::Refuse, message).cure(cure).retry(retry));
    }

    fn object_to_unknown(&mut self, what: &str, why: &str) {
        self.add_objection(
            format!("{what} is unknown: {why}"),
            "try again when that can be read",
            Retry::WhenFactChanges(what.to_owned()),
        );
    }

    /// Looks up the nodes of the question. Adds an objection for each id that the cluster does not have.
    fn look_up_nodes<'a>(&mut self, obs: &'a Observation) -> Vec<&'a Node> {
        if let Fact::Unknown(why) = &obs.membership {
            self.object_to_unknown("membership", why);
            return Vec::new();
        }
        if self.nodes.is_empty() {
            self.add_objection("no node was named", "name at least one node id", Retry::Never);
        }

        let mut found = Vec::new();
        for id in self.nodes.clone() {
            match obs.nodes.get(&id) {
                Some(node) => found.push(node),
                None => {
                    let valid: Vec<String> = obs.nodes.keys().map(|id| id.0.to_string()).collect();
                    let cure = format!("name one of {}", valid.join(", "));
                    self.add_objection(format!("{id} was never in this cluster"), &cure, Retry::Never);
                }
            }
        }
        found
    }
}

impl Question {
    /// Returns `ok-to-stop` or `safe-to-wipe`.
    pub fn name(self) -> &'static str {
        match self {
            Self::OkToStop => "ok-to-stop",
            Self::SafeToWipe => "safe-to-wipe",
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let answer = if self.is_yes() { "yes" } else { "no" };
        let nodes: Vec<String> = self.nodes.iter().map(NodeId::to_string).collect();
        writeln!(f, "{} {}: {answer}", self.question.name(), nodes.join(", "))?;
        for objection in &self.objections {
            writeln!(f, "  {}", objection.to_string().replace('\n', "\n  "))?;
        }
        for line in &self.evidence {
            writeln!(f, "  {line}")?;
        }
        Ok(())
    }
}

/// Answers yes if every range would keep a live quorum when all of `nodes` stop now, together.
///
/// The answer for a live member is also no while a mark makes ranges drop replicas, or while a marked node that is down has any.
///
/// A replica on a draining node counts as lost, because that node is about to stop. The answer is valid for
/// the moment of the observation. It ignores streams: see [`ok_to_stop_with`].
///
/// An observation does not show whether a restarted node has caught up. `Cluster::ok_to_stop` of the crate
/// `kwdb-scale` tests that too, so use it when you restart nodes in turn.
///
/// ```
/// use kwdb_scale_core::observation::Observation;
/// use kwdb_scale_core::safety::ok_to_stop;
/// use kwdb_scale_core::topology::NodeId;
///
/// fn may_reboot(observation: &Observation, node: NodeId) -> bool {
///     let answer = ok_to_stop(observation, &[node]);
///     println!("{answer}");
///     answer.is_yes()
/// }
/// ```
pub fn ok_to_stop(obs: &Observation, nodes: &[NodeId]) -> Answer {
    let mut answer = Answer::new(Question::OkToStop, nodes);
    for node in answer.look_up_nodes(obs) {
        if matches!(node.class, NodeClass::Removed | NodeClass::Dead) {
            answer.evidence.push(format!("{} is {}: it sends no heartbeats", node.id, describe_class(node)));
        }
    }

    match (&obs.ranges, &obs.server_time) {
        (Fact::Unknown(why), _) => answer.object_to_unknown("the table of ranges", why),
        (_, Fact::Unknown(why)) => answer.object_to_unknown("the server's time", why),
        (Fact::Known(ranges), _) if ranges.is_empty() => {
            answer.object_to_unknown("the table of ranges", "the server returned no ranges");
        }
        (Fact::Known(ranges), Fact::Known(now)) => check_quorums(&mut answer, obs, ranges, *now),
    }

    let stops_member = obs.of_class(NodeClass::Member).any(|node| nodes.contains(&node.id));
    if stops_member {
        check_removals(&mut answer, obs);
    }
    answer
}

/// Objects while a removal needs every remaining member. This goes by the marks, because the removal may be another operator's.
fn check_removals(answer: &mut Answer, obs: &Observation) {
    let leaving = Vec::from_iter(obs.of_class(NodeClass::Leaving));
    if leaving.is_empty() {
        return;
    }

    let cure = "wait until KWDB has done that, and keep every remaining member up meanwhile";
    for node in leaving.iter().filter(|node| is_down(obs, node)) {
        let message = format!("{} is marked and down, and its replicas have yet to be replaced", node.id);
        answer.add_objection(message, cure, Retry::WhenFactChanges(format!("replicas of {}", node.id)));
    }

    match shrinking(obs) {
        Fact::Known(found) if found.ranges.is_empty() => {}
        Fact::Known(found) => {
            let marked = format_node_ids(&Vec::from_iter(leaving.iter().map(|node| node.id)));
            let message = format!(
                "{} ranges have yet to drop replicas because of the mark of {marked}, and KWDB would drop live ones \
                 if a member stopped",
                found.ranges.len()
            );
            answer.add_objection(message, cure, Retry::WhenFactChanges("replicas of the ranges".to_owned()));
        }
        Fact::Unknown(why) => answer.object_to_unknown("whether ranges are dropping replicas", &why),
    }
}

/// Returns `true` if a node is known to be live and not draining.
fn is_serving(node: &Node, now: Timestamp) -> bool {
    node.expiration.known().is_some_and(|expiration| *expiration > now) && node.draining == Fact::Known(false)
}

/// Objects if a range would have no quorum once the nodes of the question stop.
fn check_quorums(answer: &mut Answer, obs: &Observation, ranges: &[RangeRow], now: Timestamp) {
    let mut stopping: BTreeSet<StoreId> = BTreeSet::new();
    let mut up: BTreeSet<StoreId> = BTreeSet::new();
    let mut absent = Vec::new();
    for node in obs.nodes.values() {
        if answer.nodes.contains(&node.id) {
            stopping.extend(node.stores.keys());
        } else if is_serving(node, now) {
            up.extend(node.stores.keys());
        } else if node.class != NodeClass::Removed {
            absent.push(node.id);
        }
    }

    let mut lost = Vec::new();
    let mut thinner = 0usize;
    for range in ranges {
        let left = range.replicas.iter().filter(|s| up.contains(s)).count();
        if left < range.replicas.len() / 2 + 1 {
            lost.push(range.range_id);
        } else if range.replicas.iter().any(|s| stopping.contains(s)) {
            thinner += 1;
        }
    }

    if !lost.is_empty() {
        let list: Vec<String> = lost.iter().take(MAX_LISTED_RANGES).map(ToString::to_string).collect();
        let more = if lost.len() > MAX_LISTED_RANGES { ", …" } else { "" };
        answer.add_objection(
            format!(
                "{} of {} ranges would have no quorum among the nodes that are up and not draining: \
                 {}{more}",
                lost.len(),
                ranges.len(),
                list.join(", ")
            ),
            "stop fewer nodes at once, or bring the others back as the status advises; to remove a node permanently, \
             scale it in first",
            Retry::WhenFactChanges("replicas of the ranges named".to_owned()),
        );
        for node in absent {
            let sentence = diagnose(obs, node, None).map(|diagnosis| diagnosis.describe(&[node]));
            answer.evidence.push(sentence.unwrap_or_else(|| format!("{node} is down or draining")));
        }
    }

    let kept = ranges.len() - lost.len();
    if kept > 0 {
        answer.evidence.push(format!(
            "{kept} of {} ranges keep their quorum; {thinner} of them have a replica there that would be \
             down",
            ranges.len()
        ));
    }
}

/// Like [`ok_to_stop`], but also answers no while a stream is enabled, because the stop of any node ends its capture.
pub fn ok_to_stop_with(obs: &Observation, details: &Details, nodes: &[NodeId]) -> Answer {
    let mut answer = ok_to_stop(obs, nodes);
    let has_stopped =
        |id| obs.nodes.get(id).is_none_or(|node| matches!(node.class, NodeClass::Removed | NodeClass::Dead));
    if nodes.iter().all(has_stopped) {
        return answer;
    }

    if time_until_dead(obs).known().is_some_and(|time| *time <= LOW_TIME_UNTIL_DEAD) {
        answer.evidence.push(format!(
            "{TIME_UNTIL_DEAD} is low, as during a repair: a restart delays that, and a node that is down for \
             one to two minutes is rebuilt"
        ));
    }

    match &details.streams {
        None => {
            answer.evidence.push("streams were not checked: the FactSource does not report them".to_owned())
        }
        Some(Fact::Unknown(why)) => answer.object_to_unknown("whether a stream is enabled", why),
        Some(Fact::Known(streams)) => {
            if let Some(message) = enabled_streams(streams) {
                answer.add_objection(message, &refused_stream_cure(), Retry::NeedsPerson);
            }
        }
    }
    answer
}

/// Like [`safe_to_wipe_with`], but assumes that no node was stopped gracefully.
#[deprecated(note = "use `safe_to_wipe_with`")]
#[doc(hidden)]
pub fn safe_to_wipe(obs: &Observation, nodes: &[NodeId]) -> Answer {
    safe_to_wipe_with(obs, &Details::default(), nodes)
}

/// Answers yes if the cluster needs nothing on the disks of `nodes`. Every queried gateway must see each node
/// as removed (marked as decommissioning, liveness expired), no range may have a replica on its stores, and
/// every range of the cluster must have a quorum.
///
/// Two gateways must have answered if at least two members are left. While `ts.raft_log.sync_period` is above
/// zero, the answer is no for a node that is not in [`Details::stopped`], because its disk may hold the only
/// copy of time-series rows.
pub fn safe_to_wipe_with(obs: &Observation, details: &Details, nodes: &[NodeId]) -> Answer {
    let mut answer = safe_to_move(obs, nodes);
    for message in last_copies(obs, Some(details), &answer.nodes.clone()) {
        answer.add_objection(message, KEEP_LAST_COPY, Retry::NeedsPerson);
    }
    answer
}

pub(crate) const KEEP_LAST_COPY: &str =
    "keep its data; clear it yourself once you have found those rows in the cluster, or given them up";

/// Returns a message for each removed node in `nodes` whose disk may hold the only copy of time-series rows,
/// because it may have died instead of stopping gracefully.
///
/// A node that stopped gracefully has drained, and a lease is transferred only after all its writes
/// (cmd_lease_transfer.go). The `draining` bit alone does not prove that, because KWDB sets it before it
/// transfers the leases (server/drain.go).
pub(crate) fn last_copies(obs: &Observation, details: Option<&Details>, nodes: &[NodeId]) -> Vec<String> {
    if !obs.has_series() {
        return Vec::new();
    }
    let why = match obs.sync_period() {
        Fact::Known(None) => return Vec::new(),
        Fact::Known(Some(period)) => format!("{SYNC_PERIOD} is {period}"),
        Fact::Unknown(why) => format!("{SYNC_PERIOD} is unknown: {why}"),
    };

    obs.of_class(NodeClass::Removed)
        .filter(|node| nodes.contains(&node.id) && !stopped_gracefully(node, details))
        .map(|node| {
            format!(
                "no journal records a graceful stop of {}, so it may hold the only copy of its last \
                 time-series rows: {why}",
                node.id
            )
        })
        .collect()
}

fn stopped_gracefully(node: &Node, details: Option<&Details>) -> bool {
    node.draining == Fact::Known(true) && details.is_some_and(|details| details.stopped.contains(&node.id))
}

/// The part of [`safe_to_wipe_with`] that must hold even if the data is only moved aside.
pub(crate) fn safe_to_move(obs: &Observation, nodes: &[NodeId]) -> Answer {
    let mut answer = Answer::new(Question::SafeToWipe, nodes);
    for node in answer.look_up_nodes(obs) {
        require_removed(&mut answer, obs, node);
    }

    let members = obs.of_class(NodeClass::Member).count();
    let views = obs.other_views.iter().filter(|v| v.liveness.known().is_some()).count();
    if members > 1 && views == 0 {
        answer.object_to_unknown("what a second member sees", "only one gateway answered");
    }

    // If any range has lost its quorum, recovery may need any of the old disks.
    match range_health(obs, obs.counted_members(), &BTreeSet::new()) {
        Fact::Unknown(why) => answer.object_to_unknown("range health", &why),
        Fact::Known(health) => {
            if !health.unavailable.is_empty() || !health.unmapped.is_empty() {
                answer.add_objection(
                    format!(
                        "{} ranges have no live quorum and {} have replicas on unknown stores: an old \
                         disk may be the last copy",
                        health.unavailable.len(),
                        health.unmapped.len()
                    ),
                    "repair the cluster first",
                    Retry::WhenFactChanges("range health".to_owned()),
                );
            }
            answer.evidence.push(format!(
                "{} ranges checked, {} of them under-replicated",
                health.total,
                health.under_replicated.len()
            ));
        }
    }
    answer
}

/// Objects unless a node is removed, has no replica, and the other gateways agree.
fn require_removed(answer: &mut Answer, obs: &Observation, node: &Node) {
    let id = node.id;
    if node.class != NodeClass::Removed {
        let cure = match node.class {
            NodeClass::Member => "scale it in first",
            NodeClass::Leaving if node.is_live == Fact::Known(false) => {
                "wait until its replicas are replaced, and try again"
            }
            NodeClass::Leaving => "wait until it is empty, stop it, and try again",
            NodeClass::Dead => &format!(
                "{}; a dead node's data may be needed until it is removed",
                diagnose(obs, id, None).unwrap_or(Diagnosis::Unknown).cure()
            ),
            NodeClass::Removed | NodeClass::Unknown => "try again when its state is known",
        };
        answer.add_objection(
            format!("{id} is {}, not removed", describe_class(node)),
            cure,
            Retry::WhenFactChanges(format!("class of {id}")),
        );
        return;
    }

    let expired = match (&node.expiration, &obs.server_time) {
        (Fact::Known(end), Fact::Known(now)) => end <= now,
        _ => false,
    };
    if node.decommissioning == Fact::Known(true) && expired {
        answer.evidence.push(format!("{id} is marked, and its liveness has expired, by {}", obs.gateway));
    } else {
        answer.object_to_unknown(
            &format!("whether {id} is removed"),
            "its class and its liveness contradict each other",
        );
    }

    require_no_replica(answer, obs, node);
    require_gateways_agree(answer, obs, id);
}

/// Objects for each other gateway that answered, but does not see the node as marked and expired.
fn require_gateways_agree(answer: &mut Answer, obs: &Observation, id: NodeId) {
    for view in &obs.other_views {
        let Fact::Known(rows) = &view.liveness else { continue };
        let Fact::Known(now) = &view.server_time else { continue };

        let row = rows.iter().find(|r| r.node_id == id);
        let agrees =
            row.is_some_and(|r| r.decommissioning == Some(true) && r.expiration.is_some_and(|e| e <= *now));
        if agrees {
            answer.evidence.push(format!("{} confirms that for {id}", view.gateway));
        } else {
            answer.add_objection(
                format!("{} does not consider {id} removed", view.gateway),
                "try again when all members agree",
                Retry::WhenFactChanges(format!("liveness of {id}")),
            );
        }
    }
}

pub(crate) const KEEP_EXPORTS: &str =
    "before the host is wiped, move the exports that you need to another machine, and empty that directory";

/// Describes one of the [exports](HostFacts::exports) of a host.
pub(crate) fn exports_message(host: &HostName, path: &str, why_unknown: Option<&str>) -> String {
    match why_unknown {
        None => format!("{path} of host {host} holds exports, which KWDB does not copy to other nodes"),
        Some(why) => format!("whether {path} of host {host} holds exports is unknown: {why}"),
    }
}

pub(crate) const IN_USE_CURE: &str =
    "leave it alone: that node uses this data; if it is not wanted, scale it in first";

/// Returns the reasons, from the host's own facts, not to clear the directories that `nodes` left on it. Each
/// comes with a cure.
pub(crate) fn directory_objections(
    obs: &Observation,
    nodes: &[NodeId],
    host: &HostFacts,
) -> Vec<(String, &'static str)> {
    let name = &host.host;
    let is_empty =
        |s: &&StoreFacts| matches!(s.content, Fact::Known(StoreContent::Absent | StoreContent::Empty));
    let held: Vec<&StoreFacts> = host.stores.iter().filter(|s| !is_empty(s)).collect();
    if held.is_empty() {
        return Vec::new();
    }

    let paths = held.iter().map(|s| s.path.as_str()).collect::<Vec<_>>().join(", ");
    let mut found = Vec::new();
    match &host.users {
        Fact::Unknown(why) => found.push((
            format!("whether a process uses {paths} of host {name} is unknown: {why}"),
            "set sudo = true for the host if its login is not root; otherwise check on the machine that \
             no process has files open there, and clear it by hand",
        )),
        Fact::Known(users) => found.extend(users.iter().map(|user| {
            let cure = if user.lives_on_it() {
                IN_USE_CURE
            } else {
                "find out what that process does, stop it, and try again"
            };
            (format!("{paths} of host {name} is in use by {user}"), cure)
        })),
    }

    for store in held {
        let path = &store.path;
        match &store.advertised {
            Fact::Known(Some(address)) => {
                found.extend(other_owner_objection(obs, nodes, name, path, address))
            }
            Fact::Known(None) => {}
            Fact::Unknown(why) => {
                let message = format!("it is unknown which node last used {path} of host {name}: {why}");
                found.push((message, "let commands run as root there (sudo)"));
            }
        }
    }
    found
}

/// Returns an objection and its cure if a store may belong to a node other than `nodes`. `address` is what
/// the store's last user advertised.
fn other_owner_objection(
    obs: &Observation,
    nodes: &[NodeId],
    name: &HostName,
    path: &str,
    address: &Address,
) -> Option<(String, &'static str)> {
    let at_address: Vec<&Node> =
        obs.nodes.values().filter(|node| node.address.known() == Some(address)).collect();
    if at_address.is_empty() {
        let message = format!(
            "{path} of host {name} was last used by a node that advertised {address}, not by {}",
            format_node_ids(nodes)
        );
        return Some((
            message,
            "leave it alone until you know whose it is: it may be a node of another cluster",
        ));
    }

    // `nodes` are excluded here, because `safe_to_move` asks the members whether those are removed.
    let owner = at_address.iter().find(|node| !nodes.contains(&node.id) && node.class != NodeClass::Removed);
    if let Some(node) = owner {
        let message =
            format!("{path} of host {name} belongs to {}, which is {}", node.id, describe_class(node));
        return Some((message, IN_USE_CURE));
    }
    if at_address.iter().any(|node| nodes.contains(&node.id)) {
        return None;
    }

    let others = at_address.iter().map(|node| node.id.to_string()).collect::<Vec<_>>().join(", ");
    let message =
        format!("{path} of host {name} was last used by {others} at {address}, which is also removed");
    let cure = "configure the host with that address and try again, so that the data counts as that node's";
    Some((message, cure))
}

/// Objects unless both the node's replica count and the list of ranges show no replica on its stores.
fn require_no_replica(answer: &mut Answer, obs: &Observation, node: &Node) {
    let id = node.id;
    if node.stores.is_empty() {
        answer.object_to_unknown(&format!("which stores {id} had"), "no status row of it is left");
        return;
    }

    let is_on_node =
        |range: &&RangeRow| range.replicas.iter().chain(&range.learners).any(|s| node.stores.contains_key(s));
    let named = obs.ranges.as_ref().map(|all| all.iter().filter(is_on_node).count() as u64);
    match (&node.replicas, named) {
        (Fact::Known(0), Fact::Known(0)) => {
            let stores: Vec<String> = node.stores.keys().map(|s| s.0.to_string()).collect();
            answer
                .evidence
                .push(format!("no range has a replica on a store of {id} ({})", stores.join(", ")));
        }
        (Fact::Unknown(why), _) => answer.object_to_unknown(&format!("how many replicas {id} holds"), why),
        (_, Fact::Unknown(why)) => answer.object_to_unknown(&format!("how many replicas {id} holds"), &why),
        (Fact::Known(counted), Fact::Known(named)) => answer.add_objection(
            format!("{} ranges have a replica on {id}", named.max(*counted)),
            "wait until it holds no data",
            Retry::WhenFactChanges(format!("replicas of {id}")),
        ),
    }
}

fn describe_class(node: &Node) -> &'static str {
    match node.class {
        NodeClass::Member => "a live member",
        NodeClass::Leaving => "leaving",
        NodeClass::Removed => "removed",
        NodeClass::Dead => "down",
        NodeClass::Unknown => "in an unknown state",
    }
}
