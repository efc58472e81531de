//! A node's admin service over the model: gRPC on the same port as SQL. Its errors and their messages are
//! those observed on KWDB V3.2.1.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::{self, Stream as Messages, StreamExt};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kwdb_scale_core::ports::DecommissionStatus;
use kwdb_scale_core::topology::{NodeId, RangeId};
use kwdb_scale_rpc::messages::{
    CLUSTER, ClusterRequest, ClusterResponse, DECOMMISSION, DECOMMISSION_STATUS, DRAIN, DecommissionRequest,
    DecommissionStatusRequest, DecommissionStatusResponse, DrainRequest, DrainResponse, ENQUEUE_RANGE,
    EnqueueDetails, EnqueueRangeRequest, EnqueueRangeResponse, HEALTH, HealthRequest, HealthResponse,
    NodeStatus, RANGES, RangesRequest, SERVICE, Timestamp, TraceEvent,
};
use tonic::Status;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic_prost::ProstCodec;
use tower_service::Service;

use super::hub::{Caller, NodeServer};
use super::ranges::Replicas;
use crate::model::{Cluster, Enqueue, EnqueueRun, Health, RpcError};
use crate::pgwire::{self, Phase, Stream};

/// Duration of a `Drain` call that has no client to wait for.
const DRAIN_CALL: Duration = Duration::from_millis(1_005);

impl NodeServer {
    pub(super) async fn serve_rpc<S: Stream>(self: Arc<Self>, stream: S, caller: Caller) -> io::Result<()> {
        let mut phase = self.subscribe();
        let admin = Admin { server: Arc::clone(&self), caller };
        let service = service_fn(move |request| {
            let admin = admin.clone();
            async move { Ok::<_, !>(admin.serve(request).await) }
        });
        let connection =
            http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service);
        tokio::select! {
            ended = connection => ended.map_err(io::Error::other),
            // Drop the connection when the node exits.
            _ = pgwire::wait_for_phase(&mut phase, Phase::Closed) => Ok(()),
        }
    }
}

/// The service of one connection.
#[derive(Clone)]
struct Admin {
    server: Arc<NodeServer>,
    caller: Caller,
}

type DrainResponses = Pin<Box<dyn Messages<Item = Result<DrainResponse, Status>> + Send>>;

impl Admin {
    async fn serve(self, request: http::Request<Incoming>) -> http::Response<Body> {
        if let Err(refused) = self.caller.check_allowed() {
            return refused.into_http();
        }

        let path = request.uri().path().to_owned();
        match path.as_str() {
            CLUSTER => {
                let mut grpc = Grpc::new(ProstCodec::<ClusterResponse, ClusterRequest>::default());
                grpc.unary(Call(move |_| self.clone().cluster()), request).await
            }
            HEALTH => {
                let mut grpc = Grpc::new(ProstCodec::<HealthResponse, HealthRequest>::default());
                grpc.unary(Call(move |message| self.clone().health(message)), request).await
            }
            DECOMMISSION => {
                let mut grpc =
                    Grpc::new(ProstCodec::<DecommissionStatusResponse, DecommissionRequest>::default());
                grpc.unary(Call(move |message| self.clone().decommission(message)), request).await
            }
            DECOMMISSION_STATUS => {
                let codec = ProstCodec::<DecommissionStatusResponse, DecommissionStatusRequest>::default();
                Grpc::new(codec)
                    .unary(Call(move |message| self.clone().decommission_status(message)), request)
                    .await
            }
            DRAIN => {
                let mut grpc = Grpc::new(ProstCodec::<DrainResponse, DrainRequest>::default());
                grpc.server_streaming(Call(move |message| self.clone().drain(message)), request).await
            }
            ENQUEUE_RANGE => {
                let mut grpc = Grpc::new(ProstCodec::<EnqueueRangeResponse, EnqueueRangeRequest>::default());
                grpc.unary(Call(move |message| self.clone().enqueue_range(message)), request).await
            }
            RANGES => {
                let mut grpc = Grpc::new(ProstCodec::<Replicas, RangesRequest>::default());
                grpc.unary(Call(move |message| self.clone().ranges(message)), request).await
            }
            _ => {
                let text = match path.trim_start_matches('/').split_once('/') {
                    Some((SERVICE, method)) => format!("unknown method {method} for service {SERVICE}"),
                    Some((service, _)) => format!("unknown service {service}"),
                    None => format!("malformed method name: {path:?}"),
                };
                Status::unimplemented(text).into_http()
            }
        }
    }

    /// A node knows its cluster without asking its peers.
    async fn cluster(self) -> Result<ClusterResponse, Status> {
        self.clone().health(HealthRequest { ready: false }).await?;

        match self.server.hub().cluster().cluster_id_at(self.server.address()) {
            Some(id) => Ok(ClusterResponse { cluster_id: id.to_string() }),
            None => Err(grpc_status(&RpcError::WaitingForInit, "Cluster")),
        }
    }

    async fn health(self, request: HealthRequest) -> Result<HealthResponse, Status> {
        loop {
            let health = self.server.hub().cluster().health(self.server.address(), request.ready);
            match health {
                Some(Health::Ok) => return Ok(HealthResponse {}),
                Some(Health::NotReady(why)) => return Err(Status::unavailable(why)),
                // The node is frozen or has just exited.
                None => self.server.hub().tick().await,
            }
        }
    }

    async fn decommission(self, request: DecommissionRequest) -> Result<DecommissionStatusResponse, Status> {
        let nodes = node_ids(&request.node_ids);
        let mark = request.decommissioning;
        let statuses = self.call_model("Decommission", |cluster, via| {
            if mark { cluster.decommission(via, &nodes) } else { cluster.recommission(via, &nodes) }
        });
        statuses.await.map(status_response)
    }

    async fn decommission_status(
        self,
        request: DecommissionStatusRequest,
    ) -> Result<DecommissionStatusResponse, Status> {
        let nodes = node_ids(&request.node_ids);
        let statuses = self
            .call_model("DecommissionStatus", |cluster, via| cluster.decommission_status(via, &nodes))
            .await;
        statuses.map(status_response)
    }

    async fn ranges(self, request: RangesRequest) -> Result<Replicas, Status> {
        let ranges: Vec<RangeId> = request.range_ids.iter().map(|id| RangeId(id.cast_unsigned())).collect();
        self.call_model("Ranges", |cluster, address| cluster.raft_status(address, &ranges))
            .await
            .map(Replicas::new)
    }

    /// Answers `Drain` with one message. The request says whether to drain, to shut down, both or neither.
    async fn drain(self, request: DrainRequest) -> Result<DrainResponses, Status> {
        // This is the amount of drain work left, which the client polls until it is zero.
        let remaining = if request.do_drain {
            self.drain_once().await?
        } else {
            // Without `do_drain` the call only reads. Check that the node can answer at all.
            self.call_model("Drain", |cluster, address| cluster.decommission_status(address, &[])).await?;
            0
        };
        let responses = stream::iter([Ok(self.drain_response(remaining))]);
        if !request.shutdown {
            return Ok(Box::pin(responses));
        }

        let shutdown = self.server.hub().cluster().shutdown(self.server.address());
        shutdown.map_err(|error| grpc_status(&error, "Drain"))?;
        // The node exits without sending another message.
        Ok(Box::pin(responses.chain(stream::pending())))
    }

    /// Refuses new clients, waits for the present ones and drains the node. Returns how much work remains.
    async fn drain_once(&self) -> Result<u64, Status> {
        self.call_model("Drain", |cluster, address| cluster.refuse_clients(address)).await?;

        let hub = self.server.hub();
        let returns_at = {
            let cluster = hub.cluster();
            cluster.drain_waits_until(self.server.address()).unwrap_or_else(|| cluster.now()) + DRAIN_CALL
        };
        hub.sleep_until(returns_at).await;

        self.call_model("Drain", |cluster, address| cluster.drain(address)).await
    }

    /// Builds KWDB's reply to `Drain`. `remaining` counts one for the update of the liveness record, and one
    /// for each lease.
    fn drain_response(&self, remaining: u64) -> DrainResponse {
        let asks_readiness = true;
        let health = self.server.hub().cluster().health(self.server.address(), asks_readiness);
        let is_draining = health == Some(Health::NotReady("node is shutting down"));
        let description = match remaining {
            0 => String::new(),
            1 => "liveness record: 1".to_owned(),
            more => format!("liveness record: 1, range lease iterations: {}", more - 1),
        };

        DrainResponse {
            // Old clients read this field instead of `is_draining`, and take `[0, 1]` to mean true.
            deprecated_drain_status: if is_draining { vec![0, 1] } else { Vec::new() },
            is_draining,
            drain_remaining_indicator: remaining,
            drain_remaining_description: description,
        }
    }

    /// Answers `EnqueueRange`: runs a range through a queue on each requested node, and waits for all runs.
    async fn enqueue_range(self, request: EnqueueRangeRequest) -> Result<EnqueueRangeResponse, Status> {
        let job = validate_enqueue(request)?;
        let begun = self.call_model("EnqueueRange", |cluster, via| cluster.enqueue_range(via, &job)).await?;

        // If the client goes away, dropping `call` cancels the runs.
        let mut call = Runs { server: &self.server, runs: begun };
        while call.runs.iter().any(|run| run.ended.is_none()) {
            self.server.hub().tick().await;
            let mut cluster = self.server.hub().cluster();
            for run in &mut call.runs {
                cluster.enqueue_goes_on(run);
            }
        }

        // Take the finished runs out, so that dropping `call` does not cancel them.
        let finished = std::mem::take(&mut call.runs);
        Ok(EnqueueRangeResponse { details: finished.into_iter().map(enqueue_details).collect() })
    }

    /// Calls the model. While the node hangs, retries at every tick.
    async fn call_model<R>(
        &self,
        method: &str,
        mut ask: impl FnMut(&mut Cluster, &kwdb_scale_core::topology::Address) -> Result<R, RpcError>,
    ) -> Result<R, Status> {
        loop {
            let answer = ask(&mut self.server.hub().cluster(), self.server.address());
            match answer {
                Ok(answer) => return Ok(answer),
                Err(RpcError::Hang) => self.server.hub().tick().await,
                Err(error) => return Err(grpc_status(&error, method)),
            }
        }
    }
}

/// The runs of one `EnqueueRange` call. Dropping this cancels them, for example when the caller disconnects.
struct Runs<'a> {
    server: &'a NodeServer,
    runs: Vec<EnqueueRun>,
}

impl Drop for Runs<'_> {
    fn drop(&mut self) {
        let mut cluster = self.server.hub().cluster();
        for run in &self.runs {
            cluster.enqueue_left(run);
        }
    }
}

fn validate_enqueue(request: EnqueueRangeRequest) -> Result<Enqueue, Status> {
    if request.node_id < 0 {
        let text = format!("node_id must be non-negative; got {}", request.node_id);
        return Err(Status::invalid_argument(text));
    }
    if request.queue.is_empty() {
        return Err(Status::invalid_argument("queue name must be non-empty"));
    }
    let range = u64::try_from(request.range_id).ok().filter(|id| *id > 0);
    let range = range.ok_or_else(|| {
        Status::invalid_argument(format!("range_id must be positive; got {}", request.range_id))
    })?;

    Ok(Enqueue {
        // Zero means every node.
        node: u32::try_from(request.node_id).ok().filter(|id| *id > 0).map(NodeId),
        queue: request.queue,
        range,
        skip_should_queue: request.skip_should_queue,
    })
}

/// Converts ids from the wire. Negative ones become large numbers that no member has.
fn node_ids(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().map(|id| NodeId(id.cast_unsigned())).collect()
}

fn grpc_status(error: &RpcError, method: &str) -> Status {
    match error {
        RpcError::WaitingForInit => {
            Status::unavailable(format!("node waiting for init; /{SERVICE}/{method} not available"))
        }
        RpcError::Unreachable => Status::unavailable("transport is closing"),
        RpcError::UnknownNode { id, mark } => {
            let id = id.0.cast_signed();
            Status::unknown(match method {
                "DecommissionStatus" => {
                    format!("unable to get liveness for {id}: node not in the liveness table")
                }
                _ => format!("during liveness update {id} -> {mark}: node not in the liveness table"),
            })
        }
        other => Status::unknown(other.to_string()),
    }
}

fn status_response(statuses: Vec<DecommissionStatus>) -> DecommissionStatusResponse {
    let status = statuses.into_iter().map(|status| NodeStatus {
        node_id: i32::try_from(status.node.0).unwrap_or(i32::MAX),
        is_live: status.is_live,
        replica_count: i64::try_from(status.replicas).unwrap_or(i64::MAX),
        decommissioning: status.decommissioning,
        draining: status.draining,
    });
    DecommissionStatusResponse { status: status.collect() }
}

fn enqueue_details(run: EnqueueRun) -> EnqueueDetails {
    let events = run.events.into_iter().map(|(time, message)| TraceEvent {
        time: Some(Timestamp { seconds: time.as_second(), nanos: time.subsec_nanosecond() }),
        message,
    });
    EnqueueDetails {
        node_id: i32::try_from(run.node.0).unwrap_or(i32::MAX),
        events: events.collect(),
        // A run ends with its error message, which is empty after a success.
        error: run.ended.unwrap_or_default(),
    }
}

/// Adapts a closure to the `Service` trait that tonic calls.
struct Call<F>(F);

impl<F, Fut, Q, R> Service<tonic::Request<Q>> for Call<F>
where
    F: FnMut(Q) -> Fut,
    Fut: Future<Output = Result<R, Status>> + Send + 'static,
{
    type Response = tonic::Response<R>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: tonic::Request<Q>) -> Self::Future {
        let answer = (self.0)(request.into_inner());
        Box::pin(async move { answer.await.map(tonic::Response::new) })
    }
}
