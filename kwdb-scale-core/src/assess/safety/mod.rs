//! Checks whether nodes can be stopped, and whether their disks can be wiped. These are different questions,
//! and each answer comes with evidence. An unknown fact makes the answer no.
//!
//! [`ok_to_stop`] checks that every range would keep its quorum if the nodes stopped now. Their data may
//! still be needed afterwards.
//!
//! [`safe_to_wipe_with`] checks that the nodes are removed, so that the cluster needs nothing on their disks.
//! Only their hosts can report what runs there now, so also call [`Answer::add_process`] and
//! [`Answer::add_directories`].

mod directories;
mod machine;
mod stop;
mod untested;
mod wipe;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::ser::SerializeMap as _;
use serde::{Deserialize, Serialize, Serializer};

use super::{Finding, Retry, Severity};
use crate::fact::Fact;
use crate::host_facts::{HostFacts, ProcessState};
use crate::observation::{HostMap, Node, Observation};
use crate::request::Inventory;
use crate::topology::{HostName, NodeClass, NodeId};

pub(crate) use directories::{IN_USE_CURE, KEEP_EXPORTS, directory_objections, exports_message};
pub use machine::SharedMachine;
pub use stop::{ok_to_stop, ok_to_stop_with};
pub use untested::Untested;
pub use wipe::safe_to_wipe_with;
pub(crate) use wipe::{ASK_OTHER_CLUSTER, KEEP_LAST_COPY, last_copies, safe_to_move, taken_hosts};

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
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use = "the answer may be no"]
pub struct Answer {
    /// The question.
    pub question: Question,
    /// The nodes that the question is about.
    pub nodes: Vec<NodeId>,
    /// The reasons why the answer is no, each with its cure.
    pub objections: Vec<Finding>,
    /// The facts that were checked, one per line.
    pub evidence: Vec<String>,
    untested: Vec<Untested>,
    shared_machine: Option<SharedMachine>,
    hosts: BTreeMap<NodeId, HostName>,
}

impl Answer {
    /// Returns `true` if there are no objections.
    pub fn is_yes(&self) -> bool {
        self.objections.is_empty()
    }

    /// Returns the conditions that could not be tested. A yes lists only those that the request has accepted. After
    /// a test has failed, further ones are neither tried nor listed.
    pub fn untested(&self) -> &[Untested] {
        &self.untested
    }

    /// Returns the other nodes on the machines of those that were asked to stop. `None` if there are none.
    ///
    /// The answer itself is about the named nodes, so check this before a reboot.
    pub fn shared_machine(&self) -> Option<&SharedMachine> {
        self.shared_machine.as_ref()
    }

    /// Returns the hosts of the nodes that are not removed, as far as they are known.
    pub fn hosts(&self) -> &BTreeMap<NodeId, HostName> {
        &self.hosts
    }

    /// Adds the [`hosts`](Self::hosts).
    pub fn add_hosts(&mut self, observation: &Observation, inventory: &Inventory) {
        self.hosts.extend(HostMap::new(observation, inventory).hosts_by_node());
    }

    /// Lists a condition as [`untested`](Self::untested). Add an objection too, unless the request accepts it.
    pub fn add_untested(&mut self, condition: Untested) {
        if !self.untested.contains(&condition) {
            self.untested.push(condition);
        }
    }

    /// Adds the [`shared_machine`](Self::shared_machine). Call this after the last objection.
    pub fn add_shared_machine(&mut self, observation: &Observation) {
        self.shared_machine = SharedMachine::find(observation, &self.nodes, self.is_yes());
        if let Some(shared) = &self.shared_machine {
            self.evidence.insert(0, shared.to_string());
        }
    }

    /// Adds the state of a node's process, as its host reports it. The members cannot know this: a node that
    /// is only cut off from the network looks removed to them, and may return.
    pub fn add_process(&mut self, node: NodeId, host: &HostName, process: ProcessState) {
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
                "make the host reachable, and try again",
                Retry::WhenFactChanges(fact),
            ),
        }
    }

    /// Adds the reasons against wiping that only the nodes' host can show: a process or another node now uses
    /// the store directories, they hold exports, or a node would start there by itself.
    pub fn add_directories(&mut self, observation: &Observation, host: &HostFacts) {
        self.add_users(observation, host);
        for (path, why_unknown) in host.exports() {
            let retry = Retry::WhenFactChanges(format!("store of host {}", host.host));
            self.add_objection(exports_message(&host.host, &path, why_unknown), KEEP_EXPORTS, retry);
        }

        if let Some(why) = host.why_autostart_is_unknown() {
            self.object_to_unknown(&format!("whether host {} would start its node again", host.host), why);
        }
        if let Some(start) = host.certain_autostart() {
            let name = &host.host;
            let message =
                format!("on host {name}, {}: with an empty disk, it would join as a new member", start.cause);
            self.add_objection(message, &start.cure, Retry::WhenFactChanges(format!("owner of host {name}")));
        }
    }

    /// Adds reasons not to touch the host's stores: a process still uses them, or they belong to another
    /// node. Unlike the rest of [`add_directories`](Self::add_directories), this applies even if the stores
    /// are only renamed.
    pub(crate) fn add_users(&mut self, observation: &Observation, host: &HostFacts) {
        let objections = directory_objections(observation, &self.nodes, host);
        if objections.is_empty() {
            self.evidence.push(format!("no process uses the directories of host {}", host.host));
        }
        for (message, cure) in objections {
            self.add_objection(message, cure, Retry::WhenFactChanges(format!("store of host {}", host.host)));
        }
    }

    fn new(question: Question, nodes: &[NodeId]) -> Self {
        let unique: BTreeSet<NodeId> = nodes.iter().copied().collect();
        Self {
            question,
            nodes: unique.into_iter().collect(),
            objections: Vec::new(),
            evidence: Vec::new(),
            untested: Vec::new(),
            shared_machine: None,
            hosts: BTreeMap::new(),
        }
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

    /// Returns the nodes that this answer is about. Makes the answer no if the members are unknown, no node
    /// was named, or the cluster never had one of the ids.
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

impl Serialize for Answer {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("yes", &self.is_yes())?;
        map.serialize_entry("question", &self.question)?;
        map.serialize_entry("nodes", &self.nodes)?;
        map.serialize_entry("objections", &self.objections)?;
        map.serialize_entry("evidence", &self.evidence)?;
        map.serialize_entry("untested", &self.untested)?;
        if let Some(shared) = &self.shared_machine {
            map.serialize_entry("shared_machine", shared)?;
        }
        map.end()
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

fn describe_class(node: &Node) -> &'static str {
    match node.class {
        NodeClass::Member => "a live member",
        NodeClass::Leaving => "leaving",
        NodeClass::Removed => "removed",
        NodeClass::Dead => "down",
        NodeClass::Unknown => "in an unknown state",
    }
}
