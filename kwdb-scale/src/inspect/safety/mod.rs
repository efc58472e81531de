//! Answers whether nodes may be stopped, and whether their disks may be wiped.
//!
//! Core answers from an observation. These modules add what only the members and the hosts themselves can
//! show.

mod caught_up;
mod fuller_copies;
mod stop;
mod untested;
mod wipe;

use jiff::SignedDuration;
use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::observation::{HostMap, Observation};
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::request::NodeRef;
use kwdb_scale_core::safety::{Question, Untested};
use kwdb_scale_core::topology::NodeId;

pub use stop::StopRequest;
use untested::{Draft, Gap};
pub use wipe::WipeRequest;

use crate::cluster::Cluster;
use crate::error::Error;

const SOON: Retry = Retry::After(SignedDuration::from_secs(15));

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
                let cure = match (question, hosts.removed_from(host).last()) {
                    (Question::SafeToWipe, _) => {
                        "to learn whose data it has, or whether that is a copy, check a scale-out by it"
                            .to_owned()
                    }
                    // The machine may run a node under another address by now, so its name gets no yes.
                    (_, Some(removed)) => {
                        format!("its {} is removed, so ask about the id {}", removed.id, removed.id.0)
                    }
                    (_, None) => "give the node id".to_owned(),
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
