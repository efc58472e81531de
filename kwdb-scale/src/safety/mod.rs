//! Answers whether nodes may be stopped, and whether their disks may be wiped.
//!
//! Core answers from an observation. These modules add what only the members and the hosts themselves can
//! show.

mod caught_up;
mod fuller_copies;
mod machine;
mod stop;
mod wipe;

use std::fmt;
use std::ops::Deref;

use jiff::SignedDuration;
use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::observation::{HostMap, Observation};
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::request::NodeRef;
use kwdb_scale_core::safety::{Answer as CoreAnswer, Question};
use kwdb_scale_core::topology::NodeId;
use serde::Serialize;

pub use machine::SharedMachine;
pub use stop::StopRequest;

use crate::cluster::Cluster;
use crate::error::Error;

/// The answer of [`Cluster::ok_to_stop`] or [`Cluster::safe_to_wipe`].
///
/// Dereferences to core's [`Answer`](CoreAnswer), which has [`is_yes`](CoreAnswer::is_yes), the objections
/// and the evidence.
#[derive(Clone, Serialize)]
#[must_use = "the answer may be no"]
pub struct Answer {
    yes: bool,
    #[serde(flatten)]
    answer: CoreAnswer,
    untested: Vec<Untested>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shared_machine: Option<SharedMachine>,
    #[serde(skip)]
    observation: Observation,
}

/// A test that an [`Answer`] has had to do without. Its evidence says why.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Untested {
    /// The remaining replicas may not have caught up. [`StopRequest::require_proof`] makes that a no.
    CatchingUp,
    /// A stream may be enabled.
    Streams,
    /// A process may still use the directories of a node, whose host is not configured.
    Directories,
    /// `VACUUM TS DATABASES` may run, because the query for it has failed. [`StopRequest::require_proof`]
    /// makes that a no.
    Vacuum,
    /// The log in a store names another cluster, which may still need it. The login may lead to another site.
    OtherCluster,
    /// The disks of a node that died may have time-series rows that the cluster lacks. No comparison has shown
    /// otherwise: none was made for its removal, or this cluster's rows cannot all be counted.
    Rows,
    /// `VACUUM TS DATABASES` may run, because your source of facts does not list the running statements.
    Statements,
    /// The answer may be about another site with the same addresses: the host could not ask for its cluster, or no
    /// seed has answered and the configuration has no `id`.
    Site,
}

impl Answer {
    fn new(answer: CoreAnswer, untested: Vec<Untested>, observation: Observation) -> Self {
        Self { yes: answer.is_yes(), answer, untested, shared_machine: None, observation }
    }

    /// Returns the tests that were not possible. After an objection, further tests are neither tried nor
    /// listed.
    pub fn untested(&self) -> &[Untested] {
        &self.untested
    }

    /// Returns the other nodes on the machines of those that were asked to stop. `None` if there are none.
    ///
    /// The answer itself is about the named nodes, so check this before a reboot.
    pub fn shared_machine(&self) -> Option<&SharedMachine> {
        self.shared_machine.as_ref()
    }

    /// Returns the state of the cluster that the answer is about.
    pub fn observation(&self) -> &Observation {
        &self.observation
    }
}

impl Deref for Answer {
    type Target = CoreAnswer;

    fn deref(&self) -> &CoreAnswer {
        &self.answer
    }
}

impl fmt::Debug for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.answer, f)
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.answer, f)
    }
}

fn note_once(untested: &mut Vec<Untested>, test: Untested) {
    if !untested.contains(&test) {
        untested.push(test);
    }
}

impl Cluster {
    fn note_unheard_seed(
        &self,
        answer: &mut CoreAnswer,
        untested: &mut Vec<Untested>,
        observation: &Observation,
    ) {
        if let Some(finding) = self.find_unheard_seed(observation) {
            note_once(untested, Untested::Site);
            answer.evidence.insert(0, format!("{}; {}", finding.message, finding.cure.unwrap_or_default()));
        }
    }

    /// Resolves `names`, which are host names or node ids, to the ids for an `ok_to_stop` or a
    /// `safe_to_wipe`.
    fn nodes_in_question(
        &self,
        question: Question,
        names: &[NodeRef],
        observation: &Observation,
    ) -> Result<Vec<NodeId>, Error> {
        let inventory = self.inventory();
        let hosts = HostMap::new(observation, &inventory);

        let mut ids = Vec::new();
        for name in names {
            let host = match name {
                NodeRef::Host(host) => host,
                NodeRef::Id(id) => {
                    ids.push(*id);
                    continue;
                }
            };
            if !inventory.hosts.contains_key(host) {
                let why = format!("host '{host}' is not in the configuration; add it or give the node id");
                return Err(Error::port(question.name(), PortError::new(PortErrorKind::Config, why)));
            }

            let mut nodes = hosts.nodes_on(host);
            // A host's disks also hold the data of its removed nodes.
            if question == Question::SafeToWipe {
                nodes.extend(hosts.removed_from(host));
            }
            if nodes.is_empty() {
                // An id would be answered for that node's own host, and not for a copy of its store.
                let cure = match question {
                    Question::SafeToWipe => {
                        "to learn whose data it has, or whether that is a copy, check a scale-out by it"
                    }
                    _ => "give the node id",
                };
                let why = format!("no node of the cluster advertises the address of host {host}; {cure}");
                return Err(Error::port(question.name(), PortError::new(PortErrorKind::UnknownNode, why)));
            }
            ids.extend(nodes.iter().map(|node| node.id));
        }
        Ok(ids)
    }
}

/// Creates an objection to a stop that may pass by itself.
fn objection(message: String) -> Finding {
    let retry = Retry::After(SignedDuration::from_secs(15));
    Finding::new(Question::OkToStop.name(), Severity::Refuse, message).retry(retry)
}
