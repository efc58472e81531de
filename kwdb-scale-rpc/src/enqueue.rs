//! Runs a range through a store's queue, so that the server processes it before its scanner would.

use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::ports::{self, Gateway, PortError, PortErrorKind, ReplicateQueue};
use kwdb_scale_core::topology::{NodeId, RangeId};

use crate::client::AdminRpc;
use crate::error::{one_line, server_status};
use crate::messages::{ENQUEUE_RANGE, EnqueueDetails, EnqueueRangeRequest, EnqueueRangeResponse, TraceEvent};

/// A request to run one range through one queue.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct EnqueueRange {
    /// The node to run it on, which must be the range's leaseholder for anything to happen. `None` means
    /// every node that the gateway knows. All but the leaseholder then return an error, and the call waits
    /// for nodes that are down.
    pub node: Option<NodeId>,
    /// The queue: `replicate`, `split`, `merge`, `gc`, …
    pub queue: String,
    /// The range.
    pub range: RangeId,
    /// Processes the range without first checking whether the queue has work for it.
    pub skip_should_queue: bool,
}

impl EnqueueRange {
    /// Creates a request for the leaseholder's replicate queue, which moves replicas off a leaving node. Sets
    /// `skip_should_queue`.
    pub fn replicate(leaseholder: NodeId, range: RangeId) -> Self {
        Self { node: Some(leaseholder), queue: "replicate".to_owned(), range, skip_should_queue: true }
    }

    /// Builds the message for the server, or says which field is invalid.
    fn to_request(&self) -> Result<EnqueueRangeRequest, String> {
        let node_id = match self.node {
            // The server takes 0 to mean every node.
            None => 0,
            Some(node) => positive_id(node.0).ok_or_else(|| format!("{node} is not a node id"))?,
        };
        let range_id =
            positive_id(self.range.0).ok_or_else(|| format!("{} is not a range id", self.range))?;
        if self.queue.is_empty() {
            return Err("no queue is named (such as replicate)".to_owned());
        }

        Ok(EnqueueRangeRequest {
            node_id,
            queue: self.queue.clone(),
            range_id,
            skip_should_queue: self.skip_should_queue,
        })
    }
}

/// One node's response to an [`EnqueueRange`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Enqueued {
    /// The node; `None` for an error that names none.
    pub node: Option<NodeId>,
    /// The trace of the run, in order.
    pub events: Vec<EnqueueEvent>,
    /// The reason for a failure; `None` if the run completed, even with nothing to do.
    pub error: Option<EnqueueError>,
}

/// One line of a trace.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct EnqueueEvent {
    /// The time by the node's clock; `None` if the server sent no valid time.
    pub time: Option<Timestamp>,
    /// The text, on one line.
    pub message: String,
}

/// The reason why a node did not fully process a range.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct EnqueueError {
    /// The category of the error.
    pub kind: EnqueueErrorKind,
    /// The server's message, on one line.
    pub text: String,
}

/// The category of an [`EnqueueError`]. The messages were observed on V3.2.1, and come from
/// `server/admin.go`, `kv/kvserver/store.go`, `replica_command.go` and `allocator.go`.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum EnqueueErrorKind {
    /// `nX has no replica for rY`: the leaseholder has changed, or the range no longer exists. Look the range
    /// up again.
    NoReplica,
    /// `… does not have the range lease`: the leaseholder has changed. Look the range up again.
    NotLeaseholder,
    /// `descriptor changed: …`: the range was changed concurrently. Read it again.
    DescriptorChanged,
    /// `target nX,sY not found`: the replica to be removed is already gone.
    TargetNotFound,
    /// `0 of N live stores are able to take a new replica …`: the allocator finds no target store, so a
    /// decommission stalls.
    NoPlace,
    /// `… deadline exceeded`, `… canceled`: the run was aborted. The server's own queue continues the work
    /// later.
    TimedOut,
    /// The gateway could not reach the node.
    NodeUnreachable,
    /// Anything else.
    Other,
}

/// Part of the server's message when the gateway cannot reach the requested node.
const NO_HEARTBEAT: &str = "initial connection heartbeat failed";

/// Substrings of the server's messages, and their categories. The first match wins.
const KINDS_BY_MESSAGE: &[(&str, EnqueueErrorKind)] = &[
    ("has no replica for r", EnqueueErrorKind::NoReplica),
    ("does not have the range lease", EnqueueErrorKind::NotLeaseholder),
    ("descriptor changed", EnqueueErrorKind::DescriptorChanged),
    ("live stores are able to take a new replica", EnqueueErrorKind::NoPlace),
    ("failed to dial into node", EnqueueErrorKind::NodeUnreachable),
    (NO_HEARTBEAT, EnqueueErrorKind::NodeUnreachable),
    ("deadline exceeded", EnqueueErrorKind::TimedOut),
    ("context canceled", EnqueueErrorKind::TimedOut),
];

impl EnqueueError {
    /// Classifies a server's error message.
    pub fn new(words: &str) -> Self {
        Self { kind: EnqueueErrorKind::classify(words), text: one_line(words) }
    }

    /// Converts KWDB's error into the result that [`ReplicateQueue`] returns. For example, "does not have the
    /// range lease" becomes `Stale`, which tells the caller to look the lease holder up again.
    ///
    /// # Errors
    /// Fails if the run was aborted or the node was unreachable. The state of the range is then unknown.
    pub fn into_outcome(self) -> Result<ports::Enqueued, PortError> {
        use EnqueueErrorKind as Kind;

        let Self { kind, text } = self;
        match kind {
            Kind::NoReplica | Kind::NotLeaseholder => Ok(ports::Enqueued::Stale(text)),
            Kind::DescriptorChanged | Kind::TargetNotFound => Ok(ports::Enqueued::Raced(text)),
            Kind::TimedOut => Err(PortError::new(PortErrorKind::Deadline, text)),
            Kind::NodeUnreachable => Err(PortError::new(PortErrorKind::Unreachable, text)),
            Kind::NoPlace | Kind::Other => Ok(ports::Enqueued::Failed(text)),
        }
    }
}

impl EnqueueErrorKind {
    fn classify(text: &str) -> Self {
        match KINDS_BY_MESSAGE.iter().find(|(needle, _)| text.contains(needle)) {
            Some((_, kind)) => *kind,
            None if text.contains("target n") && text.contains(" not found") => Self::TargetNotFound,
            None => Self::Other,
        }
    }
}

#[async_trait]
impl ReplicateQueue for AdminRpc {
    /// Nudges `range`: asks the replicate queue of `node` to handle it now.
    async fn enqueue(
        &self,
        via: &Gateway,
        node: NodeId,
        range: RangeId,
        deadline: Duration,
    ) -> Result<ports::Enqueued, PortError> {
        let responses = self.enqueue_range(via, &EnqueueRange::replicate(node, range), deadline).await?;
        let error = responses.into_iter().find_map(|response| response.error);
        error.map_or(Ok(ports::Enqueued::Processed), EnqueueError::into_outcome)
    }
}

impl AdminRpc {
    /// Makes one of KWDB's queues, such as the replicate queue, handle a range now, and returns when it has
    /// done so. KWDB still decides whether and where a replica moves. The call is safe to repeat.
    ///
    /// A run that moves a replica takes as long as its snapshot. At the deadline the server aborts the run,
    /// and no data is lost. The call succeeds even if a node did nothing: see [`Enqueued::error`].
    pub async fn enqueue_range(
        &self,
        via: &Gateway,
        job: &EnqueueRange,
        deadline: Duration,
    ) -> Result<Vec<Enqueued>, PortError> {
        let peer = self.connector().peer(&via.address);
        let request = job.to_request().map_err(|text| peer.error(PortErrorKind::Config, text))?;

        // No retries: a run may use the whole deadline, and the caller counts timeouts to pace its requests.
        let answer = self.call_once(&via.address, ENQUEUE_RANGE, &request, deadline).await;
        let answer: EnqueueRangeResponse = match answer {
            Ok(answer) => answer,
            // If the only requested node is unreachable, the server fails the whole call. Report it as that
            // node's error instead.
            Err(failed) => match server_status(&failed.error) {
                Some(status) if status.message.contains(NO_HEARTBEAT) => {
                    let error = status.message.clone();
                    let details = EnqueueDetails { node_id: request.node_id, events: Vec::new(), error };
                    EnqueueRangeResponse { details: vec![details] }
                }
                _ => return Err(failed.error),
            },
        };
        Ok(answer.details.into_iter().map(parse_details).collect())
    }
}

fn positive_id(id: impl TryInto<i32>) -> Option<i32> {
    id.try_into().ok().filter(|id| *id > 0)
}

/// Converts one node's response. In it, an empty error means success, and the id 0 means no node.
fn parse_details(details: EnqueueDetails) -> Enqueued {
    let error = (!details.error.is_empty()).then(|| EnqueueError::new(&details.error));
    Enqueued {
        node: u32::try_from(details.node_id).ok().filter(|id| *id > 0).map(NodeId),
        events: details.events.into_iter().map(parse_event).collect(),
        error,
    }
}

fn parse_event(event: TraceEvent) -> EnqueueEvent {
    let time = event.time.and_then(|t| Timestamp::new(t.seconds, t.nanos).ok());
    EnqueueEvent { time, message: one_line(&event.message) }
}

#[cfg(test)]
mod tests {
    use super::EnqueueErrorKind as Kind;

    #[test]
    fn enqueue_error_messages_map_to_the_right_kind() {
        let seen = [
            ("n4 has no replica for r48", Kind::NoReplica),
            ("change replicas of r229 failed: target n3,s3 not found", Kind::TargetNotFound),
            (
                "change replicas of r231 failed: descriptor changed: [expected] r231:/Table/78/1/13{700-800} [(n1,s1):1, \
                 (n4,s4):2]",
                Kind::DescriptorChanged,
            ),
            (
                "replica [n2,s2,r231/2:/Table/78/1/13{700-800}] does not have the range lease",
                Kind::NotLeaseholder,
            ),
            (
                "0 of 2 live stores are able to take a new replica for the range (2 already have a replica); likely not \
                 enough nodes in cluster",
                Kind::NoPlace,
            ),
            ("aborted during DistSender.Send: context deadline exceeded", Kind::TimedOut),
            (
                "failed to dial into node 4 (UNAVAILABLE): initial connection heartbeat failed: rpc error: code = \
                 Unavailable desc = all SubConns are in TransientFailure",
                Kind::NodeUnreachable,
            ),
            ("unknown queue type \"replicat\"", Kind::Other),
        ];
        for (text, kind) in seen {
            assert_eq!(Kind::classify(text), kind, "{text}");
        }
    }
}
