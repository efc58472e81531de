//! Answers whether nodes may be stopped, and whether their disks may be wiped.
//!
//! Core answers from an observation. These modules add what only the members and the hosts themselves can
//! show.

mod caught_up;
mod fuller_copies;
mod machine;
mod stop;
mod untested;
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
pub use untested::Untested;
use untested::{Draft, Gap};
pub use wipe::WipeRequest;

use crate::cluster::Cluster;
use crate::error::Error;

const SOON: Retry = Retry::After(SignedDuration::from_secs(15));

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

impl Answer {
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

impl Cluster {
    fn test_site(&self, draft: &mut Draft<'_>, observation: &Observation) {
        if let Some(Finding { message, cure, retry, .. }) = self.find_doubt_about_cluster(observation) {
            let retry = retry.unwrap_or(Retry::NeedsPerson);
            draft.leave_untested(Untested::Site, Gap { why: message, cure: cure.unwrap_or_default(), retry });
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
    Finding::new(Question::OkToStop.name(), Severity::Refuse, message).retry(SOON)
}
