//! One connection to one host: handshake, login, channels.

pub(crate) mod link;
pub(crate) mod pool;
mod running_commands;
mod stream;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use russh::client::{self, Handle, Msg};
use russh::{Channel, ChannelOpenFailure};
use tokio::io::BufReader;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{sleep, timeout};

use crate::client::{
    Client, Loss, MAX_UNANSWERED_KEEPALIVES, REASON_TIMEOUT, RefusalReason, SharedLoss, configuration,
};
use crate::config::{SshHost, SshLimits};
use crate::error::{NotConnected, blocking, unreachable_error};
use crate::host_keys::HostCheck;
use crate::login::keys::KeyCache;
use crate::login::lockout::Lockout;
use crate::login::log_in;
use stream::{FirstBytes, QuickAckStream, RecordingStream};

/// Number of sessions reserved for terminating commands, in case commands occupy all the others.
const SPARE_SESSIONS: usize = 2;
/// Delay before retrying when the server's session limit is reached.
const SESSION_LIMIT_PAUSE: Duration = Duration::from_millis(100);

/// An authenticated connection. Dropping the last handle closes it.
pub(crate) struct Connection {
    handle: Handle<Client>,
    endpoint: String,
    sessions: Arc<Semaphore>,
    spare: Arc<Semaphore>,
    refusals: Mutex<mpsc::UnboundedReceiver<RefusalReason>>,
    retired: AtomicBool,
    lost: SharedLoss,
    /// Keeps the connection to the jump host open.
    _via: Option<Arc<Connection>>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("to", &self.endpoint).finish_non_exhaustive()
    }
}

/// The error of opening a channel, and the reason that the server gave.
type Refusal = (russh::Error, String);

fn without_server_reason(error: russh::Error) -> Refusal {
    (error, String::new())
}

#[derive(Debug)]
pub(crate) enum OpenError {
    /// The connection is closed. No command was sent to the host.
    Gone,
    Refused(PortError),
}

/// A place to run one command line.
pub(crate) enum Session {
    /// An open channel, and the permit that counts it against the session limit.
    Ssh {
        channel: Channel<Msg>,
        permit: OwnedSemaphorePermit,
    },
    ThisMachine,
}

/// The result of asking the host to open a TCP connection to another address.
pub(crate) enum Forwarding {
    Open(Channel<Msg>),
    /// The server's reason for the failure.
    Failed(String),
}

impl Connection {
    /// Performs the handshake on `stream`, which may be tunnelled through `via`, and logs in. Dropping the
    /// future cancels it.
    pub(crate) async fn open(
        host: &SshHost,
        stream: Stream,
        via: Option<Arc<Connection>>,
        limits: &SshLimits,
        keys: &KeyCache,
        lockout: &Arc<Lockout>,
    ) -> Result<Arc<Self>, NotConnected> {
        let settings = host.clone();
        let check = blocking(move || HostCheck::load(&settings)).await?;
        let config = Arc::new(configuration(&check, limits));
        let (refusal_sender, refusals) = mpsc::unbounded_channel();
        let lost = SharedLoss::default();
        let client = Client { check, refusal_sender, lost: Arc::clone(&lost) };

        let endpoint = host.endpoint();
        // Keep the server's first bytes, so that an error can quote them if it is not an SSH server.
        let first_bytes = FirstBytes::default();
        // Give a blocked write as much time as unanswered keepalives get.
        let write_timeout = limits.keepalive.saturating_mul(MAX_UNANSWERED_KEEPALIVES as u32 + 1);
        let handshake = match stream {
            Stream::Tcp(stream) => {
                let stream = RecordingStream::new(stream, first_bytes.clone(), write_timeout);
                client::connect_stream(config, stream, client).await
            }
            Stream::Through(channel) => {
                let stream = RecordingStream::new(channel.into_stream(), first_bytes.clone(), write_timeout);
                client::connect_stream(config, stream, client).await
            }
        };
        let mut handle = handshake.map_err(|e| e.into_not_connected(&endpoint, &first_bytes.bytes()))?;

        log_in(&mut handle, &lost, host, keys, lockout, host.time_limit(limits)).await?;
        tracing::debug!(host = endpoint, user = host.user, "connected");

        Ok(Arc::new(Self {
            handle,
            endpoint,
            sessions: Arc::new(Semaphore::new(limits.sessions)),
            spare: Arc::new(Semaphore::new(SPARE_SESSIONS)),
            refusals: Mutex::new(refusals),
            retired: AtomicBool::new(false),
            lost,
            _via: via,
        }))
    }

    pub(crate) fn is_usable(&self) -> bool {
        !self.handle.is_closed() && !self.retired.load(Ordering::Relaxed)
    }

    /// Stops new work from using this connection. Running work continues.
    pub(crate) fn retire(&self) {
        self.retired.store(true, Ordering::Relaxed);
    }

    pub(crate) fn lost_error(&self, what: &str) -> PortError {
        let why = self.lost.lock().ok().and_then(|lost| lost.clone());
        let why = match why {
            Some(Loss::Disconnected(why)) => format!(" (the server ended it: {why})"),
            Some(Loss::Broke(why)) => format!(" ({why})"),
            None => String::new(),
        };
        PortError::new(
            PortErrorKind::ConnectionLost,
            format!("the connection to '{}' was lost{why} in the middle of {what}", self.endpoint),
        )
    }

    pub(crate) async fn session(self: &Arc<Self>) -> Result<Session, OpenError> {
        self.open_session_within(&self.sessions).await
    }

    /// Opens one of the sessions that are reserved for terminating commands.
    pub(crate) async fn spare_session(self: &Arc<Self>) -> Result<Session, OpenError> {
        self.open_session_within(&self.spare).await
    }

    /// Takes one of `permits` and opens a session. Retries for as long as the server is at its own session
    /// limit.
    async fn open_session_within(self: &Arc<Self>, permits: &Arc<Semaphore>) -> Result<Session, OpenError> {
        let permit = Arc::clone(permits).acquire_owned().await.map_err(|_| OpenError::Gone)?;
        loop {
            let opening =
                PendingChannel::start(self, |c| async move { c.handle.channel_open_session().await });
            let failure = match opening.wait_until_open().await {
                Ok(channel) => return Ok(Session::Ssh { channel, permit }),
                Err((russh::Error::ChannelOpenFailure(failure), _)) => failure,
                Err(_) => return Err(OpenError::Gone),
            };

            let is_at_session_limit =
                matches!(failure, ChannelOpenFailure::ConnectFailed | ChannelOpenFailure::ResourceShortage);
            if !is_at_session_limit {
                let message =
                    format!("'{}' refused to open a session: {}", self.endpoint, failure.description());
                return Err(OpenError::Refused(PortError::new(PortErrorKind::Denied, message)));
            }

            tracing::debug!(host = self.endpoint, "the server allows no more sessions for now");
            sleep(SESSION_LIMIT_PAUSE).await;
        }
    }

    /// Asks the host to connect to `address`. Requests run concurrently and without limit, so an unresponsive
    /// address delays no other.
    pub(crate) async fn forward(self: &Arc<Self>, address: &str, port: u16) -> Result<Forwarding, OpenError> {
        let to = address.to_owned();
        let opening = PendingChannel::start(self, move |c| async move {
            let origin_address = "127.0.0.1";
            let origin_port = 0;
            c.handle.channel_open_direct_tcpip(to, port.into(), origin_address, origin_port).await
        });

        match opening.wait_until_open().await {
            Ok(channel) => Ok(Forwarding::Open(channel)),
            Err((russh::Error::ChannelOpenFailure(ChannelOpenFailure::ConnectFailed), reason)) => {
                Ok(Forwarding::Failed(reason))
            }
            Err((russh::Error::ChannelOpenFailure(failure), _)) => Err(OpenError::Refused(PortError::new(
                PortErrorKind::Unsupported,
                format!(
                    "'{}' does not forward connections ({}): allow it in its sshd_config \
                     (AllowTcpForwarding, PermitOpen), or, for probes, install bash",
                    self.endpoint,
                    failure.description()
                ),
            ))),
            Err(_) => Err(OpenError::Gone),
        }
    }

    /// Opens a stream to `host`, using this connection as the jump host.
    pub(crate) async fn tunnel(self: &Arc<Self>, host: &SshHost) -> Result<Stream, PortError> {
        match self.forward(&host.address, host.port).await {
            Ok(Forwarding::Open(channel)) => Ok(Stream::Through(channel)),
            Ok(Forwarding::Failed(reason)) => Err(unreachable_error(format!(
                "'{}' cannot be reached from '{}': {}",
                host.endpoint(),
                self.endpoint,
                if reason.is_empty() { "connect failed" } else { &reason }
            ))),
            Err(OpenError::Refused(error)) => Err(error),
            Err(OpenError::Gone) => Err(unreachable_error(format!(
                "the connection to the jump host '{}' was lost",
                self.endpoint
            ))),
        }
    }
}

/// A task that opens a channel. If this is dropped first, a background task closes the channel once it opens.
struct PendingChannel {
    /// `None` once its result has been taken.
    task: Option<tokio::task::JoinHandle<Result<Channel<Msg>, Refusal>>>,
}

impl PendingChannel {
    /// Runs `open` in a task. If the server refuses, the task also fetches its reason, which russh delivers
    /// separately.
    fn start<F>(connection: &Arc<Connection>, open: impl FnOnce(Arc<Connection>) -> F) -> Self
    where
        F: Future<Output = Result<Channel<Msg>, russh::Error>> + Send + 'static,
    {
        let connection = Arc::clone(connection);
        let opening = open(Arc::clone(&connection));
        let task = tokio::spawn(async move {
            match opening.await {
                Ok(channel) => Ok(channel),
                Err(e @ russh::Error::ChannelOpenFailure(_)) => {
                    let mut refusals = connection.refusals.lock().await;
                    let reason = timeout(REASON_TIMEOUT, refusals.recv()).await;
                    Err((e, reason.ok().flatten().map(|reason| reason.text).unwrap_or_default()))
                }
                Err(e) => Err(without_server_reason(e)),
            }
        });
        Self { task: Some(task) }
    }

    /// Returns the channel, or why it did not open. A task that was cancelled or has panicked counts as a
    /// disconnect.
    async fn wait_until_open(mut self) -> Result<Channel<Msg>, Refusal> {
        // Only borrow the task, so that `Drop` still finds it if the caller stops waiting.
        let result = match self.task.as_mut() {
            Some(opening) => opening.await.ok(),
            None => None,
        };

        // The task has ended, so `Drop` must not await it again.
        self.task = None;
        result.unwrap_or_else(|| Err(without_server_reason(russh::Error::Disconnect)))
    }
}

impl Drop for PendingChannel {
    /// If the caller has stopped waiting, closes the channel in the background as soon as it opens.
    fn drop(&mut self) {
        if let Some(opening) = self.task.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move {
                if let Ok(Ok(channel)) = opening.await {
                    let _ = channel.close().await;
                }
            });
        }
    }
}

pub(crate) enum Stream {
    Tcp(BufReader<QuickAckStream>),
    Through(Channel<Msg>),
}

pub(crate) async fn dial(host: &SshHost) -> Result<Stream, PortError> {
    QuickAckStream::connect(&host.address, host.port, host.family)
        .await
        .map(Stream::Tcp)
        .map_err(|e| unreachable_error(format!("nothing answers at '{}'", host.endpoint())).with_source(e))
}
