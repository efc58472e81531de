//! The RPC client: one channel per node, retries within a deadline, and the status and decommission calls.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use http::uri::PathAndQuery;
use kwdb_scale_core::ports::{
    DecommissionControl, DecommissionStatus, Gateway, Means, PortError, PortErrorKind, RaftProgress,
    Readiness,
};
use kwdb_scale_core::topology::{Address, NodeId, RangeId};
use prost::Message;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic_prost::ProstCodec;

use crate::config::AdminRpcBuilder;
use crate::connection::{Channel, Connector};
use crate::error::{Stage, is_connection_loss, is_overload, server_status};
use crate::messages::{
    DECOMMISSION, DECOMMISSION_STATUS, DecommissionRequest, DecommissionStatusRequest,
    DecommissionStatusResponse, HEALTH, HealthRequest, HealthResponse, NodeStatus,
};

/// Initial delay before retrying a call to an overloaded server. It doubles with each retry.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// Cap on deadlines, so that they can be added to an `Instant` and fit the eight digits of gRPC's timeout
/// header.
pub(crate) const MAX_DEADLINE: Duration = Duration::from_secs(30 * 86_400);

/// A client of KWDB's admin RPC.
///
/// Cloning is cheap, and clones share their channels. Each node has one channel, which is opened on first
/// use, carries concurrent calls, and is discarded after a failure or a timeout. The caller decides whether
/// to try another node.
///
/// Dropping a call's future cancels it at once, on both the client and the server.
#[derive(Clone)]
pub struct AdminRpc {
    inner: Arc<Inner>,
}

struct Inner {
    connector: Connector,
    attempt_timeout: Duration,
    max_channels: usize,
    slots: Mutex<Slots>,
}

/// The channel of each node, with a counter value from its last use for LRU eviction.
#[derive(Default)]
struct Slots {
    uses: u64,
    by_node: HashMap<Address, (u64, Arc<Slot>)>,
}

impl Slots {
    fn touch(&mut self, node: &Address) -> Arc<Slot> {
        self.uses += 1;
        let (last_use, slot) = self.by_node.entry(node.clone()).or_default();
        *last_use = self.uses;
        Arc::clone(slot)
    }

    fn evict_least_recently_used(&mut self) {
        let oldest = self.by_node.iter().min_by_key(|(_, (last_use, _))| *last_use);
        if let Some(oldest) = oldest.map(|(address, _)| address.clone()) {
            self.by_node.remove(&oldest);
        }
    }
}

type Slot = tokio::sync::Mutex<Option<Channel>>;

impl AdminRpc {
    /// Creates a builder with the defaults: an insecure cluster and the standard timeouts.
    pub fn builder() -> AdminRpcBuilder {
        AdminRpcBuilder::new()
    }

    pub(crate) fn new(builder: AdminRpcBuilder) -> Result<Self, PortError> {
        let connector = Connector::new(&builder)?;
        let AdminRpcBuilder { attempt_timeout, max_channels, .. } = builder;
        Ok(Self {
            inner: Arc::new(Inner { connector, attempt_timeout, max_channels, slots: Mutex::default() }),
        })
    }

    /// Asks the node at the RPC address `node` whether it accepts clients, that is, whether it considers
    /// itself joined. Changes nothing.
    ///
    /// Fails if the state cannot be determined, because of TLS, credentials or a timeout.
    pub async fn ready(&self, node: &Address, deadline: Duration) -> Result<Readiness, PortError> {
        let request = HealthRequest { ready: true };
        let answer: Result<HealthResponse, _> = self.call(node, HEALTH, &request, deadline).await;
        let Err(error) = answer else { return Ok(Readiness::Ready) };

        match (error.kind(), server_status(&error)) {
            (PortErrorKind::NotInitialised, _) => Ok(Readiness::WaitingForInit),
            (PortErrorKind::ShuttingDown, _) => Ok(Readiness::ShuttingDown),
            (PortErrorKind::Unreachable, _) => Ok(Readiness::Unreachable(error.to_string())),
            (PortErrorKind::Other, Some(status)) if status.code == "UNAVAILABLE" => {
                Ok(Readiness::NotReady(status.message.clone()))
            }
            _ => Err(error),
        }
    }

    pub(crate) fn connector(&self) -> &Connector {
        &self.inner.connector
    }

    /// Makes a short, idempotent call. Retries it until the deadline while the server is overloaded.
    pub(crate) async fn call<Q, R>(
        &self,
        node: &Address,
        path: &'static str,
        request: &Q,
        deadline: Duration,
    ) -> Result<R, PortError>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let end = Instant::now() + deadline.min(MAX_DEADLINE);
        let mut pause = FIRST_PAUSE;
        let mut attempts = 0_u32;

        loop {
            let left = end.saturating_duration_since(Instant::now());
            let limit = left.min(self.inner.attempt_timeout);
            attempts += 1;
            let failed = match self.call_once(node, path, request, limit).await {
                Ok(answer) => return Ok(answer),
                Err(failed) => failed,
            };

            let left = end.saturating_duration_since(Instant::now());
            let may_retry = failed.busy && left > pause;
            if !may_retry {
                return Err(failed.into_error(attempts));
            }

            tracing::debug!(%node, path, attempts, error = %failed.error, "again");
            sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    /// Makes one attempt at a call. If a reused channel turns out to be dead, repeats it once on a new
    /// channel.
    pub(crate) async fn call_once<Q, R>(
        &self,
        node: &Address,
        path: &'static str,
        request: &Q,
        limit: Duration,
    ) -> Result<R, FailedAttempt>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let began = Instant::now();
        let limit = limit.min(MAX_DEADLINE);
        // Remember the channel, so that it can be discarded after a timeout.
        let mut last_channel = None;

        let calling = async {
            let mut may_reconnect = true;
            loop {
                let (channel, reused) = self.channel(node).await.map_err(FailedAttempt::without_retry)?;
                last_channel = Some(channel.clone());
                let left = limit.saturating_sub(began.elapsed());
                let status = match unary_call(&channel, path, request.clone(), left).await {
                    Ok(answer) => return Ok(answer),
                    Err(status) => status,
                };

                if is_connection_loss(&status) {
                    self.discard_channel(node, &channel);
                    if reused && may_reconnect {
                        may_reconnect = false;
                        continue;
                    }
                }

                let busy = is_overload(&status);
                let error = self.connector().peer(node).status_error(Stage::Calling, status);
                return Err(FailedAttempt { error, busy });
            }
        };
        let answer = timeout(limit, calling).await;

        let ms = began.elapsed().as_millis();
        match answer {
            Ok(Ok(answer)) => {
                tracing::debug!(%node, path, ms, "answered");
                Ok(answer)
            }
            Ok(Err(failed)) => {
                tracing::debug!(%node, path, ms, error = %failed.error, "failed");
                Err(failed)
            }
            Err(_) => {
                // The channel may be at fault, so the next call opens a new one. Running calls continue on
                // this one.
                if let Some(channel) = last_channel {
                    self.discard_channel(node, &channel);
                }
                let text = format!("no answer within {} s ({})", limit.as_secs_f32(), method_name(path));
                let error = self.connector().peer(node).error(PortErrorKind::Deadline, text);
                Err(FailedAttempt { error, busy: true })
            }
        }
    }

    /// Returns the cached gRPC connection to `node` and `true`, or else opens a new one and returns it with
    /// `false`.
    pub(crate) async fn channel(&self, node: &Address) -> Result<(Channel, bool), PortError> {
        let slot = self.slot(node);
        let mut slot = slot.lock().await;
        if let Some(channel) = slot.as_ref().filter(|channel| channel.is_usable()) {
            return Ok((channel.clone(), true));
        }

        *slot = None;
        let channel = self.connector().connect(node).await?;
        *slot = Some(channel.clone());
        Ok((channel, false))
    }

    /// Discards a failed channel, unless it has already been replaced or a replacement is being opened.
    pub(crate) fn discard_channel(&self, node: &Address, failed: &Channel) {
        let slot = self.slot(node);
        if let Ok(mut slot) = slot.try_lock()
            && slot.as_ref().is_some_and(|channel| channel.is_same(failed))
        {
            *slot = None;
        }
    }

    /// Returns the cache entry for the connection to `node`, which may be empty. If the cache is then too
    /// large, drops its least recently used entry.
    fn slot(&self, node: &Address) -> Arc<Slot> {
        let mut slots = self.inner.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = slots.touch(node);
        if slots.by_node.len() > self.inner.max_channels {
            slots.evict_least_recently_used();
        }
        slot
    }

    /// Returns the SHA-256 of the client certificate, if there is a readable one.
    pub(crate) fn client_fingerprint(&self) -> Option<String> {
        self.connector().client_fingerprint()
    }

    async fn fetch_statuses(
        &self,
        via: &Address,
        ids: &[i32],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        let request = DecommissionStatusRequest { node_ids: ids.to_vec() };
        match self.call(via, DECOMMISSION_STATUS, &request, deadline).await {
            Ok(answer) => self.parse_statuses(via, ids, answer),
            // The server's error does not always name the unknown node, so add the ids.
            Err(e) if e.kind() == PortErrorKind::UnknownNode => Err(with_requested_ids(&e, ids)),
            Err(e) => Err(e),
        }
    }

    /// Marks all `nodes` in one call. Verifies the ids first, because on an unknown id the server would leave
    /// the preceding nodes marked.
    async fn verify_and_mark(
        &self,
        via: &Address,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        let node_ids = self.wire_node_ids(via, nodes)?;
        let end = Instant::now() + deadline.min(MAX_DEADLINE);
        // This request changes nothing, and fails if an id is unknown.
        self.fetch_statuses(via, &node_ids, deadline).await?;
        let left = end.saturating_duration_since(Instant::now());
        self.set_decommissioning_flag(via, DecommissionRequest { node_ids, decommissioning: true }, left)
            .await
    }

    /// Sets or clears the decommissioning flag, and checks that the answer shows the new value. `left` is the
    /// time that remains for the call.
    async fn set_decommissioning_flag(
        &self,
        via: &Address,
        request: DecommissionRequest,
        left: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        let decommissioning = request.decommissioning;
        let answer = self.call(via, DECOMMISSION, &request, left).await?;
        let found = self.parse_statuses(via, &request.node_ids, answer)?;

        match found.iter().find(|status| status.decommissioning != decommissioning) {
            None => Ok(found),
            Some(other) => {
                let text = format!(
                    "the decommissioning flag of {} is {} after it was set to {decommissioning} (is another \
                     client changing it?)",
                    other.node, other.decommissioning
                );
                Err(self.connector().peer(via).error(PortErrorKind::Other, text))
            }
        }
    }

    /// Converts node ids for the server and removes duplicates. Fails for an empty list or an invalid id.
    fn wire_node_ids(&self, via: &Address, nodes: &[NodeId]) -> Result<Vec<i32>, PortError> {
        let peer = self.connector().peer(via);
        if nodes.is_empty() {
            let text = "no node was named, and the server would treat an empty list as the gateway itself";
            return Err(peer.error(PortErrorKind::Config, text));
        }

        let mut ids = Vec::new();
        for node in nodes {
            let id = i32::try_from(node.0).ok().filter(|id| *id > 0);
            let id =
                id.ok_or_else(|| peer.error(PortErrorKind::Config, format!("{node} is not a node id")))?;
            if !ids.contains(&id) {
                ids.push(id);
            }
        }
        Ok(ids)
    }

    /// Converts an answer. Fails unless it covers exactly the `asked` nodes.
    fn parse_statuses(
        &self,
        via: &Address,
        asked: &[i32],
        answer: DecommissionStatusResponse,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        let malformed = |text: String| self.connector().peer(via).error(PortErrorKind::Malformed, text);

        let mut found: Vec<i32> = answer.status.iter().map(|status| status.node_id).collect();
        let mut wanted = asked.to_vec();
        found.sort_unstable();
        wanted.sort_unstable();
        if found != wanted {
            return Err(malformed(format!(
                "the answer covers nodes {found:?}, but {wanted:?} were requested"
            )));
        }

        answer
            .status
            .iter()
            .map(|status| {
                parse_status(status).ok_or_else(|| malformed(format!("invalid status: {status:?}")))
            })
            .collect()
    }
}

fn with_requested_ids(error: &PortError, ids: &[i32]) -> PortError {
    let ids: Vec<String> = ids.iter().map(i32::to_string).collect();
    let extended = PortError::new(error.kind(), format!("{error} (it was asked about {})", ids.join(", ")));
    match server_status(error) {
        Some(status) => extended.with_source(status.clone()),
        None => extended,
    }
}

/// Converts a status from the server. Returns `None` if its id or its count is negative.
fn parse_status(status: &NodeStatus) -> Option<DecommissionStatus> {
    Some(DecommissionStatus {
        node: NodeId(u32::try_from(status.node_id).ok()?),
        is_live: status.is_live,
        replicas: u64::try_from(status.replica_count).ok()?,
        decommissioning: status.decommissioning,
        draining: status.draining,
    })
}

pub(crate) struct FailedAttempt {
    pub(crate) error: PortError,
    /// Set if the server was overloaded or did not respond in time.
    pub(crate) busy: bool,
}

impl FailedAttempt {
    fn without_retry(error: PortError) -> Self {
        Self { error, busy: false }
    }

    /// Returns the error, with the number of attempts if the server stayed busy through several.
    fn into_error(self, attempts: u32) -> PortError {
        if !self.busy || attempts <= 1 {
            return self.error;
        }
        let text = format!("{} (tried {attempts} times)", self.error);
        PortError::new(self.error.kind(), text).with_source(self.error)
    }
}

pub(crate) fn method_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Sends one request and returns its response. `limit` is sent to the server as the call's timeout.
async fn unary_call<Q, R>(
    channel: &Channel,
    path: &'static str,
    message: Q,
    limit: Duration,
) -> Result<R, Status>
where
    Q: Message + 'static,
    R: Message + Default + 'static,
{
    let mut grpc = channel.grpc();
    grpc.ready().await.map_err(|e| Status::from_error(Box::new(e)))?;

    let mut request = tonic::Request::new(message);
    request.set_timeout(limit);
    let codec = ProstCodec::<Q, R>::default();
    grpc.unary(request, PathAndQuery::from_static(path), codec).await.map(tonic::Response::into_inner)
}

impl fmt::Debug for AdminRpc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AdminRpc")
            .field("attempt_timeout", &self.inner.attempt_timeout)
            .field("max_channels", &self.inner.max_channels)
            .finish_non_exhaustive()
    }
}

#[async_trait]
impl DecommissionControl for AdminRpc {
    /// Reports that this port uses the admin RPC for everything, including the decommissioning flag.
    fn means(&self) -> Option<Means> {
        Some(Means::AdminRpc { why: "nothing else is configured".to_owned(), marks_on_hosts: false })
    }

    async fn mark(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        self.verify_and_mark(&via.address, nodes, deadline).await
    }

    /// Marks gone nodes. Unlike `mark`, it does not first check the ids with a status request: KWDB answers
    /// that from a cache, which may lack a dead node. Setting the mark reads the stored liveness record, and
    /// so still works (`GetLiveness` and `SetDecommissioning` in KWDB's `node_liveness.go`).
    async fn mark_gone(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        let ids = self.wire_node_ids(&via.address, nodes)?;
        self.set_decommissioning_flag(
            &via.address,
            DecommissionRequest { node_ids: ids, decommissioning: true },
            deadline.min(MAX_DEADLINE),
        )
        .await
    }

    async fn recommission(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Vec<DecommissionStatus>, PortError> {
        // The ids are not verified first: that would scan all ranges, and a recommission may be urgent to
        // protect data. Ids are given out in order, so with the highest first, an unknown one fails the call
        // before it has changed anything.
        let mut ids = self.wire_node_ids(&via.address, nodes)?;
        ids.sort_unstable_by_key(|id| std::cmp::Reverse(*id));
        self.set_decommissioning_flag(
            &via.address,
            DecommissionRequest { node_ids: ids, decommissioning: false },
            deadline,
        )
        .await
    }

    async fn status(
        &self,
        via: &Gateway,
        nodes: &[NodeId],
        deadline: Duration,
    ) -> Result<Option<Vec<DecommissionStatus>>, PortError> {
        let ids = self.wire_node_ids(&via.address, nodes)?;
        self.fetch_statuses(&via.address, &ids, deadline).await.map(Some)
    }

    async fn raft_progress(
        &self,
        node: &Address,
        ranges: &[RangeId],
        deadline: Duration,
    ) -> Result<Option<Vec<RaftProgress>>, PortError> {
        self.led_ranges(node, ranges, deadline).await.map(Some)
    }
}
