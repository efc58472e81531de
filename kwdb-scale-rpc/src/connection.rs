//! Opens a channel to one node: TCP, TLS if configured, HTTP/2, and a test call.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::uri::{PathAndQuery, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kwdb_scale_core::ports::{PortError, PortErrorKind, other_cluster_error};
use kwdb_scale_core::topology::{Address, ClusterId};
use kwdb_scale_tls::{Secure, Security};
use prost::Message;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;
use tower_service::Service;

use crate::config::{AdminRpcBuilder, host_and_port};
use crate::error::{Peer, Stage, find_cause};
use crate::messages::{CLUSTER, ClusterRequest, ClusterResponse, HEALTH, HealthRequest, HealthResponse};

/// Time without a reply to a ping after which the channel is closed.
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of a response. The trace that `EnqueueRange` returns has tens of kilobytes.
const MAX_ANSWER: usize = 32 << 20;

pub(crate) struct Connector {
    tls: Option<(TlsConnector, Secure)>,
    pub(crate) cluster_id: Option<ClusterId>,
    connect_timeout: Duration,
    startup_timeout: Duration,
    keepalive: Duration,
}

impl Connector {
    /// Returns the SHA-256 of the client certificate, if there is a readable one.
    pub(crate) fn client_fingerprint(&self) -> Option<String> {
        let (_, secure) = self.tls.as_ref()?;
        secure.client_fingerprint()
    }

    pub(crate) fn new(builder: &AdminRpcBuilder) -> Result<Self, PortError> {
        let tls = match &builder.security {
            Security::Insecure => None,
            Security::Secure(secure) => {
                if !secure.has_client_certificate() {
                    let message = "a secure cluster needs the client certificate of root or node with its \
                                   key, and none is given (put client.root.crt and client.root.key beside \
                                   ca.crt)";
                    return Err(PortError::new(PortErrorKind::Config, message));
                }

                let mut config = secure.client_config()?;
                config.alpn_protocols = vec![b"h2".to_vec()];
                Some((TlsConnector::from(Arc::new(config)), secure.clone()))
            }
        };
        Ok(Self {
            tls,
            cluster_id: builder.cluster_id.clone(),
            connect_timeout: builder.connect_timeout,
            startup_timeout: builder.startup_timeout,
            keepalive: builder.keepalive,
        })
    }

    pub(crate) fn peer<'a>(&self, address: &'a Address) -> Peer<'a> {
        Peer { address, secure: self.tls.is_some() }
    }

    /// Connects and makes a test call, so that a wrong address, certificate or cluster is detected before
    /// any real request is sent.
    pub(crate) async fn connect(&self, address: &Address) -> Result<Channel, PortError> {
        let peer = self.peer(address);
        let stream = self.connect_tcp(&peer, address).await?;

        let start = async {
            let channel = self.handshake(&peer, stream).await?;
            match &self.cluster_id {
                Some(expected) => check_cluster(&peer, channel, expected).await,
                None => check_health(&peer, channel).await,
            }
        };
        // The TCP connect has its own timeout. If this one expires, the node did accept the connection.
        timeout(self.startup_timeout, start).await.unwrap_or_else(|_| {
            let text = format!(
                "the node accepted the connection and then sent nothing for {} s (it hangs, or this is not \
                 its RPC address)",
                self.startup_timeout.as_secs_f32()
            );
            Err(peer.error(PortErrorKind::Deadline, text))
        })
    }

    async fn handshake(&self, peer: &Peer<'_>, stream: TcpStream) -> Result<Channel, PortError> {
        let Some((connector, secure)) = &self.tls else {
            return self.start_http2(peer, stream, "http").await;
        };

        let name = secure.name_of(peer.address);
        let name = ServerName::try_from(name.to_owned()).map_err(|e| {
            let text = format!("'{name}' is not a valid name for certificate verification: {e}");
            peer.error(PortErrorKind::Config, text)
        })?;
        let stream = connector.connect(name, stream).await.map_err(|e| tls_handshake_error(peer, e))?;
        self.start_http2(peer, stream, "https").await
    }

    async fn connect_tcp(&self, peer: &Peer<'_>, address: &Address) -> Result<TcpStream, PortError> {
        let (host, port) = host_and_port(address)?;
        let connected = timeout(self.connect_timeout, connect_to_any_address(host, port))
            .await
            .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "no answer in time")));
        let stream = connected.map_err(|e| {
            let text = format!("cannot connect: {e} (is the node up, and is this its RPC address?)");
            peer.error(PortErrorKind::Unreachable, text).with_source(e)
        })?;

        // A failure here only affects latency.
        let _ = stream.set_nodelay(true);
        Ok(stream)
    }

    /// Returns `true` if `address` accepts a TCP connection, and `false` if it refuses. Any other outcome is
    /// inconclusive and gives an error.
    pub(crate) async fn is_port_open(&self, address: &Address, within: Duration) -> Result<bool, PortError> {
        let peer = self.peer(address);
        match timeout(within, self.connect_tcp(&peer, address)).await {
            Ok(Ok(_)) => Ok(true),
            Ok(Err(e)) if is_refused(&e) => Ok(false),
            Ok(Err(e)) => Err(e),
            Err(_) => Err(peer.error(PortErrorKind::Unreachable, "cannot connect: no answer in time")),
        }
    }

    /// Performs the HTTP/2 handshake on `stream`, and spawns the task that drives the connection.
    async fn start_http2<S>(&self, peer: &Peer<'_>, stream: S, scheme: &str) -> Result<Channel, PortError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let origin =
            Uri::builder().scheme(scheme).authority(peer.address.as_str()).path_and_query("/").build();
        let origin = origin.map_err(|e| peer.error(PortErrorKind::Config, format!("no RPC address: {e}")))?;

        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(self.keepalive)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|e| peer.transport_error(Stage::Connecting, e))?;

        let address = peer.address.clone();
        let task = tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%address, error = &error as &dyn Error, "RPC channel ended");
            }
        });
        Ok(Channel { sender, origin, task: Arc::new(SocketTask(task)), is_reusable: true })
    }
}

async fn connect_to_any_address(host: &str, port: u16) -> io::Result<TcpStream> {
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for address in tokio::net::lookup_host((host, port)).await? {
        match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Tests a new channel with a call that succeeds even if the node accepts no clients.
async fn check_health(peer: &Peer<'_>, channel: Channel) -> Result<Channel, PortError> {
    let answer: Result<HealthResponse, _> =
        greet(peer, &channel, HEALTH, HealthRequest { ready: false }).await?;
    answer.map_err(|status| peer.status_error(Stage::Connecting, status))?;
    Ok(channel)
}

/// Takes the place of the test of health, so a connection to a member costs no further round trip.
async fn check_cluster(
    peer: &Peer<'_>,
    channel: Channel,
    expected: &ClusterId,
) -> Result<Channel, PortError> {
    match greet(peer, &channel, CLUSTER, ClusterRequest {}).await? {
        Ok(ClusterResponse { cluster_id }) if cluster_id == expected.as_str() => Ok(channel),
        Ok(ClusterResponse { cluster_id }) => Err(other_cluster_error(peer.address, cluster_id, expected)),
        // The node has not joined, and may yet join any cluster, so the next call asks again.
        Err(status) if status.code() == Code::Unavailable => {
            check_health(peer, Channel { is_reusable: false, ..channel }).await
        }
        Err(status) => Err(peer.status_error(Stage::Connecting, status)),
    }
}

/// The outer error is that of the connection, and the inner one that of the call.
async fn greet<Q: Message + 'static, R: Message + Default + 'static>(
    peer: &Peer<'_>,
    channel: &Channel,
    path: &'static str,
    request: Q,
) -> Result<Result<R, Status>, PortError> {
    let mut grpc = channel.grpc();
    grpc.ready().await.map_err(|e| peer.transport_error(Stage::Connecting, e))?;

    let path = PathAndQuery::from_static(path);
    let answer = grpc.unary(tonic::Request::new(request), path, ProstCodec::default()).await;
    Ok(answer.map(tonic::Response::into_inner))
}

/// Returns `true` if the host refused the connection, which shows that nothing listens on the port.
pub(crate) fn is_refused(error: &PortError) -> bool {
    error.kind() == PortErrorKind::Unreachable
        && find_cause::<io::Error>(error).is_some_and(|e| e.kind() == io::ErrorKind::ConnectionRefused)
}

/// Builds the error for a failed TLS handshake. The cause is either a TLS error, such as a rejected
/// certificate, or a connection that ended without one.
fn tls_handshake_error(peer: &Peer<'_>, error: io::Error) -> PortError {
    if find_cause::<rustls::Error>(&error).is_some() {
        return peer.transport_error(Stage::Connecting, error);
    }
    let text = format!(
        "the connection ended during the TLS handshake: {error} (is this an insecure cluster, or another \
         port?)"
    );
    peer.error(PortErrorKind::Tls, text).with_source(error)
}

/// The task that drives a channel's socket. It is aborted when the last clone of the channel is dropped.
#[derive(Debug)]
struct SocketTask(JoinHandle<()>);

impl Drop for SocketTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// An HTTP/2 connection that carries concurrent calls.
#[derive(Clone)]
pub(crate) struct Channel {
    sender: http2::SendRequest<Body>,
    origin: Uri,
    task: Arc<SocketTask>,
    is_reusable: bool,
}

impl Channel {
    pub(crate) fn is_usable(&self) -> bool {
        self.is_reusable && !self.sender.is_closed() && !self.task.0.is_finished()
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.task, &other.task)
    }

    pub(crate) fn grpc(&self) -> Grpc<Self> {
        Grpc::with_origin(self.clone(), self.origin.clone()).max_decoding_message_size(MAX_ANSWER)
    }
}

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<Incoming>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.sender.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(self.sender.send_request(request))
    }
}
