//! Tests against fake servers that are overloaded, disconnect, hang, or are not KWDB at all.
use crate::idle_time::count_only_idle_time;
use crate::sim;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kwdb_scale_core::ports::{
    DecommissionControl, Enqueued, Gateway, PortError, PortErrorKind, ReplicateQueue,
};
use kwdb_scale_core::topology::RangeId;
use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_rpc::messages::{EnqueueDetails, EnqueueRangeResponse};
use kwdb_scale_rpc::{AdminRpc, EnqueueRange};
use prost::Message;
use sim::{DEADLINE, fails, gateway, insecure, with_short_timeouts};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tonic::body::Body;
use tonic::{Code, Status};

/// The fake server's response to any call except `Health`.
#[derive(Clone, Copy)]
enum Reply {
    Code(Code, &'static str),
    Node4IsEmpty,
    /// An `EnqueueRange` response in which node 4 reports this error.
    Enqueued(&'static str),
    Disconnect,
    Hang,
}

/// What a fake server has received, without the `Health` calls.
#[derive(Debug, PartialEq)]
struct Counts {
    connections: usize,
    calls: usize,
}

struct Fake {
    address: Address,
    connections: Arc<AtomicUsize>,
    calls: Arc<AtomicUsize>,
}

impl Fake {
    /// Starts a server that gives the responses in order, and then repeats the last.
    async fn start(replies: Vec<Reply>) -> Self {
        count_only_idle_time();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::new(listener.local_addr().unwrap().to_string());
        let connections = Arc::new(AtomicUsize::new(0));
        let calls = Arc::new(AtomicUsize::new(0));
        let fake = Self { address, connections: Arc::clone(&connections), calls: Arc::clone(&calls) };
        let replies = Arc::new(Mutex::new(VecDeque::from(replies)));
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                connections.fetch_add(1, Ordering::SeqCst);
                let replies = Arc::clone(&replies);
                let calls = Arc::clone(&calls);
                let cut = Arc::new(Notify::new());
                let cut_for_service = Arc::clone(&cut);
                let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
                    let replies = Arc::clone(&replies);
                    let calls = Arc::clone(&calls);
                    let cut = Arc::clone(&cut_for_service);
                    async move {
                        if request.uri().path().ends_with("/Health") {
                            return Ok::<_, !>(grpc_response(&[]));
                        }
                        calls.fetch_add(1, Ordering::SeqCst);
                        let reply = {
                            let mut replies = replies.lock().unwrap();
                            if replies.len() > 1 { replies.pop_front().unwrap() } else { replies[0] }
                        };
                        match reply {
                            Reply::Code(code, text) => Ok(Status::new(code, text).into_http()),
                            // Protobuf for one status with `node_id: 4` and `is_live: true`.
                            Reply::Node4IsEmpty => Ok(grpc_response(&[0x12, 4, 0x08, 4, 0x10, 1])),
                            Reply::Enqueued(error) => {
                                let error = error.to_owned();
                                let details = EnqueueDetails { node_id: 4, error, ..Default::default() };
                                Ok(grpc_response(
                                    &EnqueueRangeResponse { details: vec![details] }.encode_to_vec(),
                                ))
                            }
                            Reply::Disconnect => {
                                cut.notify_one();
                                std::future::pending().await
                            }
                            Reply::Hang => std::future::pending().await,
                        }
                    }
                });
                tokio::spawn(async move {
                    let served = http2::Builder::new(TokioExecutor::new())
                        .serve_connection(TokioIo::new(stream), service);
                    tokio::select! {
                        _ = served => {}
                        () = cut.notified() => {}
                    }
                });
            }
        });
        fake
    }

    fn gateway(&self) -> Gateway {
        gateway(1, &self.address)
    }

    fn counts(&self) -> Counts {
        Counts {
            connections: self.connections.load(Ordering::SeqCst),
            calls: self.calls.load(Ordering::SeqCst),
        }
    }
}

/// Builds a gRPC response with one message. With a body, `grpc-status: 0` must go in the trailers, not the
/// headers.
fn grpc_response(bytes: &[u8]) -> http::Response<Body> {
    // The prefix is a flag for compression, and the length in four bytes.
    let mut framed = vec![0, 0, 0, 0, u8::try_from(bytes.len()).unwrap()];
    framed.extend_from_slice(bytes);
    let body = Body::new(Framed { data: Some(framed), has_sent_trailers: false });
    http::Response::builder().header("content-type", "application/grpc").body(body).unwrap()
}

/// A body with one data frame, followed by trailers with status OK.
struct Framed {
    data: Option<Vec<u8>>,
    has_sent_trailers: bool,
}

impl hyper::body::Body for Framed {
    type Data = hyper::body::Bytes;
    type Error = !;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<hyper::body::Frame<Self::Data>, !>>> {
        if let Some(bytes) = self.data.take() {
            return std::task::Poll::Ready(Some(Ok(hyper::body::Frame::data(bytes.into()))));
        }
        if std::mem::replace(&mut self.has_sent_trailers, true) {
            return std::task::Poll::Ready(None);
        }
        let mut trailers = http::HeaderMap::new();
        trailers.insert("grpc-status", "0".parse().unwrap());
        std::task::Poll::Ready(Some(Ok(hyper::body::Frame::trailers(trailers))))
    }
}

const DIST_SENDER_TIMEOUT: Reply =
    Reply::Code(Code::Unknown, "aborted during DistSender.Send: context deadline exceeded");
const GRPC_TIMEOUT: Reply = Reply::Code(Code::DeadlineExceeded, "context deadline exceeded");

#[tokio::test]
async fn a_call_to_an_overloaded_server_is_retried_within_the_deadline() {
    // The server answers with two kinds of timeout, and then succeeds.
    let fake = Fake::start(vec![DIST_SENDER_TIMEOUT, GRPC_TIMEOUT, Reply::Node4IsEmpty]).await;
    let rpc = insecure();
    let via = fake.gateway();

    let status = rpc.status(&via, &[NodeId(4)], DEADLINE).await.unwrap().unwrap();
    assert_eq!(status[0].node, NodeId(4));
    assert!(status[0].is_live);
    assert_eq!(status[0].replicas, 0);
    assert_eq!(fake.counts(), Counts { connections: 1, calls: 3 });
}

#[tokio::test]
async fn a_call_to_a_server_that_stays_overloaded_fails_at_the_deadline() {
    // The server repeats this reply to every call.
    let fake = Fake::start(vec![DIST_SENDER_TIMEOUT]).await;
    let time_for_several_attempts = Duration::from_millis(900);
    let error = fails(insecure().mark(&fake.gateway(), &[NodeId(4)], time_for_several_attempts).await);
    assert_eq!(error.kind(), PortErrorKind::Deadline, "{error}");
    assert!(error.to_string().contains("tried"), "it says how often it has tried: {error}");
    let word_from_the_reply = "DistSender";
    assert!(error.chain().contains(word_from_the_reply), "{}", error.chain());
    let calls = fake.counts().calls;
    assert!(calls > 2, "it retries more than once: {calls} calls");
}

#[tokio::test]
async fn a_hanging_call_is_retried_on_a_new_connection() {
    let fake = Fake::start(vec![Reply::Hang, Reply::Node4IsEmpty]).await;
    let rpc = AdminRpc::builder().attempt_timeout(Duration::from_millis(200)).build().unwrap();
    rpc.status(&fake.gateway(), &[NodeId(4)], DEADLINE).await.unwrap();
    assert_eq!(fake.counts(), Counts { connections: 2, calls: 2 });
}

#[tokio::test]
async fn a_call_fails_at_the_deadline_if_every_attempt_hangs() {
    let rpc = AdminRpc::builder().attempt_timeout(Duration::from_millis(200)).build().unwrap();
    let fake = Fake::start(vec![Reply::Hang]).await;
    let error = fails(rpc.status(&fake.gateway(), &[NodeId(4)], Duration::from_millis(500)).await);
    assert_eq!(error.kind(), PortErrorKind::Deadline);
}

#[tokio::test]
async fn a_hanging_enqueue_is_not_retried() {
    let rpc = AdminRpc::builder().attempt_timeout(Duration::from_millis(200)).build().unwrap();

    let fake = Fake::start(vec![Reply::Hang]).await;
    let job = EnqueueRange::replicate(NodeId(1), RangeId(7));
    let time_for_two_attempts = Duration::from_millis(500);
    let error = fails(rpc.enqueue_range(&fake.gateway(), &job, time_for_two_attempts).await);
    assert_eq!(error.kind(), PortErrorKind::Deadline);
    assert_eq!(fake.counts(), Counts { connections: 1, calls: 1 });
}

#[tokio::test]
async fn a_call_that_loses_its_connection_is_reported_as_possibly_done() {
    // `mark` first asks for the status, which succeeds. The server disconnects at every later call.
    let fake = Fake::start(vec![Reply::Node4IsEmpty, Reply::Disconnect]).await;
    let rpc = insecure();
    let via = fake.gateway();

    let error = fails(rpc.mark(&via, &[NodeId(4)], DEADLINE).await);

    assert_eq!(error.kind(), PortErrorKind::ConnectionLost, "{}", error.chain());
    assert!(error.kind().may_have_been_done());

    // The client repeats a call once if a reused connection breaks.
    let Counts { connections, calls } = fake.counts();
    assert_eq!(connections, 2, "the existing connection and a new one");
    assert_eq!(calls, 3, "the status check and two attempts to decommission");
}

#[tokio::test]
async fn shutdown_treats_a_closed_connection_as_success() {
    let rpc = insecure();

    let fake = Fake::start(vec![Reply::Disconnect]).await;
    rpc.shutdown(&fake.address, DEADLINE).await.unwrap();
    assert_eq!(fake.counts(), Counts { connections: 1, calls: 1 });

    let fake = Fake::start(vec![Reply::Code(Code::Unavailable, "transport is closing")]).await;
    rpc.shutdown(&fake.address, DEADLINE).await.unwrap();
}

#[tokio::test]
async fn shutdown_fails_if_the_node_is_uninitialised_or_hangs() {
    let rpc = insecure();

    let waits = "node waiting for init; /kwbase.server.serverpb.Admin/Drain not available";
    let fake = Fake::start(vec![Reply::Code(Code::Unavailable, waits)]).await;
    let error = fails(rpc.shutdown(&fake.address, DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::NotInitialised, "{error}");

    let fake = Fake::start(vec![Reply::Hang]).await;
    let error = fails(rpc.shutdown(&fake.address, Duration::from_millis(300)).await);
    assert_eq!(error.kind(), PortErrorKind::Deadline, "{error}");
}

async fn enqueue_answered_with(message: &'static str) -> Result<Enqueued, PortError> {
    let fake = Fake::start(vec![Reply::Enqueued(message)]).await;
    insecure().enqueue(&fake.gateway(), NodeId(4), RangeId(7), DEADLINE).await
}

/// The messages are those of KWDB V3.2.1.
#[tokio::test]
async fn the_outcome_of_an_enqueue_follows_from_the_error_message() {
    let outcome_of = async |message| enqueue_answered_with(message).await.unwrap();

    assert_eq!(outcome_of("").await, Enqueued::Processed);

    // The range or its lease has left the node.
    for message in
        ["n4 has no replica for r48", "replica [n2,s2,r20/3:/Table/{20-21}] does not have the range lease"]
    {
        assert_eq!(outcome_of(message).await, Enqueued::Stale(message.into()));
    }

    // Another change of the range has interfered.
    for message in [
        "change replicas of r229 failed: target n3,s3 not found",
        "change replicas of r231 failed: descriptor changed: [expected] r231:/Table/78/1/13{700-800}",
    ] {
        assert_eq!(outcome_of(message).await, Enqueued::Raced(message.into()));
    }

    // The server cannot do what was asked.
    for message in [
        "0 of 2 live stores are able to take a new replica for the range (2 already have a replica)",
        "unknown queue type \"replicat\"",
    ] {
        assert_eq!(outcome_of(message).await, Enqueued::Failed(message.into()));
    }
}

/// The messages are those of KWDB V3.2.1.
#[tokio::test]
async fn an_enqueue_fails_if_the_server_reports_an_unreachable_node_or_a_timeout() {
    for (message, kind) in [
        (
            "failed to dial into node 4 (UNAVAILABLE): initial connection heartbeat failed",
            PortErrorKind::Unreachable,
        ),
        ("aborted during DistSender.Send: context deadline exceeded", PortErrorKind::Deadline),
        ("context canceled", PortErrorKind::Deadline),
    ] {
        let error = enqueue_answered_with(message).await.unwrap_err();

        assert_eq!(error.kind(), kind, "{message}");
        assert_eq!(error.to_string(), message);
    }
}

#[tokio::test]
async fn an_unknown_server_error_is_passed_on_verbatim() {
    let fake = Fake::start(vec![Reply::Code(Code::Unknown, "raft: stopped")]).await;
    let error = fails(insecure().status(&fake.gateway(), &[NodeId(4)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::Other, "{error}");
    assert!(error.to_string().contains("raft: stopped [UNKNOWN]"), "{error}");
}

#[tokio::test]
async fn a_node_that_is_shutting_down_gives_its_own_error_kind() {
    let fake = Fake::start(vec![Reply::Code(Code::Unavailable, "node is shutting down")]).await;
    let error = fails(insecure().status(&fake.gateway(), &[NodeId(4)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::ShuttingDown, "{error}");
}

#[tokio::test]
async fn the_number_of_cached_channels_is_limited() {
    let rpc = AdminRpc::builder().max_channels(1).build().unwrap();
    let one = Fake::start(vec![Reply::Node4IsEmpty]).await;
    let other = Fake::start(vec![Reply::Node4IsEmpty]).await;

    for fake in [&one, &one, &other, &one] {
        rpc.status(&fake.gateway(), &[NodeId(4)], DEADLINE).await.unwrap();
    }

    // The call to `other` evicts the channel to `one`, which must then connect again.
    assert_eq!(one.counts(), Counts { connections: 2, calls: 3 });
    assert_eq!(other.counts(), Counts { connections: 1, calls: 1 });
}

/// Starts an HTTP/1 server, which rejects every HTTP/2 connection.
async fn start_http1_server() -> Address {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = Address::new(listener.local_addr().unwrap().to_string());
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut http2_preface = [0; 24];
            stream.read_exact(&mut http2_preface).await.unwrap();
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n").await.unwrap();
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    });
    address
}

#[tokio::test]
async fn a_call_to_an_http_port_fails_with_a_hint_at_the_rpc_address() {
    let http = start_http1_server().await;
    let error = fails(with_short_timeouts().status(&gateway(1, &http), &[NodeId(4)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::Malformed, "{}", error.chain());
    assert!(error.to_string().contains("RPC address"), "{error}");
}

#[tokio::test]
async fn a_port_that_stays_silent_gives_a_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = Address::new(silent.local_addr().unwrap().to_string());
    let error = fails(with_short_timeouts().status(&gateway(1, &address), &[NodeId(4)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::Deadline, "{error}");
    assert!(error.to_string().contains("sent nothing"), "{error}");
}

#[tokio::test]
async fn a_grpc_server_without_the_method_is_unsupported() {
    let fake = Fake::start(vec![Reply::Code(Code::Unimplemented, "unknown method Decommission")]).await;
    let error = fails(with_short_timeouts().status(&fake.gateway(), &[NodeId(4)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::Unsupported, "{error}");
}

#[tokio::test]
async fn a_server_that_cannot_name_its_cluster_gets_no_call() {
    let fake =
        Fake::start(vec![Reply::Code(Code::Unimplemented, "unknown method Cluster"), Reply::Node4IsEmpty])
            .await;
    let rpc = AdminRpc::builder().cluster_id("south".into()).build().unwrap();

    let error = fails(rpc.status(&fake.gateway(), &[NodeId(4)], DEADLINE).await);
    assert_eq!(error.kind(), PortErrorKind::Unsupported, "{error}");
}

#[tokio::test]
async fn a_malformed_address_is_a_config_error() {
    for bad in ["10.0.0.1", "", ":26257", "10.0.0.1:0", "http://10.0.0.1:26257"] {
        let error = fails(
            with_short_timeouts().status(&gateway(1, &Address::new(bad)), &[NodeId(4)], DEADLINE).await,
        );
        assert_eq!(error.kind(), PortErrorKind::Config, "{bad}: {error}");
    }
}
