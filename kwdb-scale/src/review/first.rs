//! Finds what must happen before any other change.

use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::Refusal;
use kwdb_scale_core::plan::cure::Cure;
use kwdb_scale_core::request::Request;
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId};

use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::State;

impl Cluster {
    /// Turns a refusal into an error whose cures allow for other operations. For example, a check advises
    /// recommissioning the marked n5. While an operation runs, the cure becomes to wait instead. If one has
    /// stopped, resuming or undoing it comes first. That also holds if it was adding a host of `request`.
    pub(crate) async fn refusal_error(
        &self,
        mut refusal: Refusal,
        observation: &Observation,
        request: &Request,
    ) -> Error {
        let is_recommission = |cure: &Cure| matches!(cure, Cure::Recommission(_));
        let advises_recommission = refusal.cures.iter().any(is_recommission);

        match self.first_cure(observation).await {
            Some((wait @ Cure::Wait(_), _)) if advises_recommission => {
                refusal.cures.retain(|cure| !is_recommission(cure));
                refusal.cures.push(wait);
            }
            Some((first @ (Cure::Resume(_) | Cure::Undo(_)), hosts_being_joined)) => {
                let adds_same_host =
                    hosts_being_joined.iter().any(|host| request.operation.joining().contains(host));
                if adds_same_host {
                    // Do not advise removing the host's files or process: they belong to the unfinished
                    // operation.
                    refusal.cures.retain(|cure| !matches!(cure, Cure::Person(_)));
                }
                if adds_same_host || advises_recommission {
                    refusal.cures.insert(0, first);
                }
            }
            _ => {}
        }
        Error::Refused(refusal)
    }

    /// Returns what must be done about another operation before a new change: to wait for a running one, or
    /// to resume or undo one that has left a node joining or leaving. Also returns the hosts on which the
    /// unfinished one may have started a node that has not joined.
    pub(crate) async fn first_cure(&self, observation: &Observation) -> Option<(Cure, Vec<HostName>)> {
        if matches!(self.progress().await, Ok(Some(_))) {
            return Some((Cure::WAIT_FOR_RUNNING, Vec::new()));
        }

        let history = self.recent_history().await.ok()?.only(observation.cluster_id.known()?);
        let past = history.newest_unfinished().ok()??;
        let ledger = past.ledger();

        let is_leaving =
            |id: &NodeId| observation.nodes.get(id).is_some_and(|n| n.class == NodeClass::Leaving);
        let starting: Vec<HostName> =
            ledger.started.iter().filter(|host| !ledger.joined.contains_key(*host)).cloned().collect();
        let comes_first =
            past.state() == State::Running || !starting.is_empty() || ledger.marked.iter().any(is_leaving);
        if !comes_first {
            return None;
        }

        let mut cures = history.outlook(past, Some(observation)).cures.into_iter();
        let first = cures.find(|cure| matches!(cure, Cure::Wait(_) | Cure::Resume(_) | Cure::Undo(_)))?;
        Some((first, starting))
    }
}
