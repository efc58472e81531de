//! The SQL port: start-up, TLS, authentication and the simple query protocol, as observed on KWDB V3.2.1. A
//! [`Handler`] executes the statements.

pub(crate) mod wire;

use std::future::Future;
use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::certs;
use wire::client_tag::{
    BIND, CLOSE, DESCRIBE, EXECUTE, FUNCTION_CALL, PARSE, PASSWORD, QUERY, SYNC, TERMINATE,
};
use wire::{Out, Reply, SqlError, Startup, TransactionStatus};

/// The first byte of a TLS connection.
pub(crate) const TLS_HANDSHAKE: u8 = 0x16;

// The answers to a client's request for encryption.
const ACCEPT_ENCRYPTION: &[u8] = b"S";
const DECLINE_ENCRYPTION: &[u8] = b"N";

/// `version()` and the parameter `kwdb_version`.
pub(crate) const VERSION: &str =
    "KaiwuDB V3.4.0 (x86_64-linux-gnu, built 2026/12/23 12:00:00, go1.19.8, gcc 12.2.0)";

/// The stage of a node's shutdown, as its SQL clients see it.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Phase {
    /// Clients are served.
    #[default]
    Open,
    /// New clients are refused, and existing sessions continue.
    Refusing,
    /// Idle sessions get an error and are closed. Sessions in a transaction continue.
    Closing,
    /// Sessions that are still in a transaction are disconnected.
    Cut,
    /// The node is gone.
    Closed,
}

/// Waits until the shutdown has reached at least `least`. Returns `Closed` if the node is gone.
pub(crate) async fn wait_for_phase(phase: &mut watch::Receiver<Phase>, least: Phase) -> Phase {
    phase.wait_for(|current| *current >= least).await.map_or(Phase::Closed, |current| *current)
}

/// The node behind a SQL port.
pub(crate) trait Handler: Send + Sync + 'static {
    fn phase(&self) -> watch::Receiver<Phase>;

    /// Completes once the node can look up users. While it waits for `init` or has no quorum, the connection
    /// stalls.
    fn admitted(&self) -> impl Future<Output = ()> + Send;

    /// Returns `true` if the user exists and the password, if given, is correct.
    fn authenticate(&self, user: &str, password: Option<&str>) -> bool;

    fn is_admin(&self, user: &str) -> bool;

    fn transaction_began(&self);

    /// Called when a session ends a transaction, or disconnects during one.
    fn transaction_ended(&self);

    /// Runs one statement for a user.
    fn query(&self, user: &str, sql: &str) -> impl Future<Output = Result<Reply, SqlError>> + Send;
}

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Serves one SQL connection until it closes. `tls` is set on a secure cluster, which still accepts plaintext
/// connections and asks them for a password.
pub(crate) async fn serve<S: Stream, H: Handler>(
    mut stream: S,
    tls: Option<TlsAcceptor>,
    handler: Arc<H>,
) -> io::Result<()> {
    let secure = tls.is_some();
    loop {
        match wire::read_startup(&mut stream).await? {
            Startup::Ssl => match &tls {
                Some(acceptor) => return serve_over_tls(stream, acceptor, handler).await,
                None => stream.write_all(DECLINE_ENCRYPTION).await?,
            },
            Startup::Gss => stream.write_all(DECLINE_ENCRYPTION).await?,
            Startup::Session(parameters) => {
                let access = if secure { Access::Password } else { Access::Trust };
                return Session::new(stream, handler, parameters).run(access).await;
            }
            // KWDB closes a connection that asks to cancel, without cancelling anything.
            Startup::Cancel => return Ok(()),
            Startup::Unknown(_) => {
                let mut out = Out::default();
                out.error(&SqlError::new("08P01", "unknown protocol version"));
                return stream.write_all(out.bytes()).await;
            }
        }
    }
}

/// Accepts a client's request for TLS, and serves its session.
async fn serve_over_tls<S: Stream, H: Handler>(
    mut stream: S,
    acceptor: &TlsAcceptor,
    handler: Arc<H>,
) -> io::Result<()> {
    stream.write_all(ACCEPT_ENCRYPTION).await?;
    let mut stream = acceptor.accept(stream).await?;
    let access = certificate_user(&stream).map_or(Access::Password, Access::Certificate);

    let Startup::Session(parameters) = wire::read_startup(&mut stream).await? else { return Ok(()) };
    Session::new(stream, handler, parameters).run(access).await
}

/// Returns the common name of the client's certificate, if it has sent one.
pub(crate) fn certificate_user<S>(stream: &TlsStream<S>) -> Option<String> {
    let (_, connection) = stream.get_ref();
    let certificate = connection.peer_certificates()?.first()?;
    certs::common_name(certificate)
}

fn parameter_value<'a>(parameters: &'a [(String, String)], wanted: &str) -> &'a str {
    let found = parameters.iter().find(|(name, _)| name == wanted);
    found.map_or("", |(_, value)| value.as_str())
}

enum Access {
    /// An insecure cluster: any user that exists.
    Trust,
    /// A secure cluster, and a certificate with this name.
    Certificate(String),
    /// A secure cluster, and no certificate.
    Password,
}

struct Session<S, H: Handler> {
    stream: S,
    handler: Arc<H>,
    parameters: Vec<(String, String)>,
    user: String,
    status: TransactionStatus,
}

impl<S: Stream, H: Handler> Session<S, H> {
    fn new(stream: S, handler: Arc<H>, parameters: Vec<(String, String)>) -> Self {
        let user = parameter_value(&parameters, "user").to_owned();
        Self { stream, handler, parameters, user, status: TransactionStatus::Idle }
    }

    async fn run(mut self, access: Access) -> io::Result<()> {
        let mut phase = self.handler.phase();
        if *phase.borrow() >= Phase::Refusing {
            return self.fail(SqlError::new("57P01", "server is not accepting clients")).await;
        }

        let handler = Arc::clone(&self.handler);
        // Looking up a user needs a quorum. The client waits for that, unless a shutdown cuts the connection.
        tokio::select! {
            () = handler.admitted() => {}
            _ = wait_for_phase(&mut phase, Phase::Cut) => return Ok(()),
        }
        if let Err(error) = self.authenticate(access).await? {
            return self.fail(error).await;
        }

        self.greet().await?;
        self.serve_messages(phase).await
    }

    /// Answers the client's messages until it leaves or the node shuts down.
    async fn serve_messages(mut self, mut phase: watch::Receiver<Phase>) -> io::Result<()> {
        loop {
            // A shutdown closes idle sessions first, with an error. Those in a transaction are cut later.
            let closes_at = if self.in_transaction() { Phase::Cut } else { Phase::Closing };
            let message = tokio::select! {
                message = wire::read_message(&mut self.stream) => message,
                ended = wait_for_phase(&mut phase, closes_at) => {
                    return match ended {
                        Phase::Cut | Phase::Closed => Ok(()),
                        _ => self.fail(SqlError::new("57P01", "server is shutting down")).await,
                    };
                }
            };

            let (tag, body) = message?;
            match tag {
                QUERY => {
                    let text = wire::body_text(&body);
                    let answer = tokio::select! {
                        out = self.query(&text) => out,
                        _ = wait_for_phase(&mut phase, Phase::Cut) => return Ok(()),
                    };
                    self.send(&answer).await?;
                }
                TERMINATE => return Ok(()),
                PARSE | BIND | DESCRIBE | EXECUTE | CLOSE | FUNCTION_CALL => {
                    self.refuse_extended_protocol().await?
                }
                SYNC => self.send_ready().await?,
                _ => {}
            }
        }
    }

    /// Sends one error, then discards messages until `Sync`, as the protocol requires.
    async fn refuse_extended_protocol(&mut self) -> io::Result<()> {
        let mut out = Out::default();
        out.error(&SqlError::new("0A000", "the twin answers the simple query protocol only"));
        self.send(&out).await?;

        loop {
            let (tag, _) = wire::read_message(&mut self.stream).await?;
            if tag == SYNC {
                return self.send_ready().await;
            }
        }
    }

    fn in_transaction(&self) -> bool {
        self.status != TransactionStatus::Idle
    }

    fn set_status(&mut self, status: TransactionStatus) {
        let was_in_transaction = self.in_transaction();
        self.status = status;

        if !was_in_transaction && self.in_transaction() {
            self.handler.transaction_began();
        } else if was_in_transaction && !self.in_transaction() {
            self.handler.transaction_ended();
        }
    }

    /// Runs the statements of a simple query up to the first error, and returns the messages to send.
    async fn query(&mut self, text: &str) -> Out {
        let mut out = Out::default();
        let statements = wire::split_statements(text);
        if statements.is_empty() {
            out.reply(&Reply::Empty);
        }
        for sql in statements {
            match self.run_statement(sql).await {
                Ok(reply) => out.reply(&reply),
                Err(error) => {
                    if self.status == TransactionStatus::Open {
                        self.set_status(TransactionStatus::Failed);
                    }
                    out.error(&error);
                    break;
                }
            }
        }
        out.ready(self.status);
        out
    }

    /// Runs a statement. The session handles those that control transactions, and the handler all others.
    async fn run_statement(&mut self, sql: &str) -> Result<Reply, SqlError> {
        let word = sql.split_whitespace().next().unwrap_or_default().to_ascii_lowercase();
        match word.as_str() {
            "commit" | "end" | "rollback" => {
                let tag = if word == "rollback" || self.status == TransactionStatus::Failed {
                    "ROLLBACK"
                } else {
                    "COMMIT"
                };
                self.set_status(TransactionStatus::Idle);
                Ok(Reply::Done(tag))
            }
            _ if self.status == TransactionStatus::Failed => Err(SqlError::new(
                "25P02",
                "current transaction is aborted, commands ignored until end of transaction block",
            )),
            "begin" | "start" => {
                self.set_status(TransactionStatus::Open);
                Ok(Reply::Done("BEGIN"))
            }
            _ => self.handler.query(&self.user, sql).await,
        }
    }

    /// Authenticates the client. The outer error is a broken connection, and the inner one a refusal to send
    /// to the client.
    async fn authenticate(&mut self, access: Access) -> io::Result<Result<(), SqlError>> {
        let refused =
            SqlError::new("XXUUU", format!("password authentication failed for user {}", self.user));
        let password = match access {
            Access::Trust => None,
            Access::Certificate(name) if name == self.user => None,
            Access::Certificate(name) => {
                let message = format!("requested user is {}, but certificate is for {name}", self.user);
                return Ok(Err(SqlError::new("XXUUU", message)));
            }
            Access::Password => match self.ask_password().await? {
                Some(password) => Some(password),
                None => return Ok(Err(refused)),
            },
        };

        let is_accepted = self.handler.authenticate(&self.user, password.as_deref());
        Ok(if is_accepted { Ok(()) } else { Err(refused) })
    }

    /// Asks the client for its password. Returns `None` if it sends another message.
    async fn ask_password(&mut self) -> io::Result<Option<String>> {
        let mut out = Out::default();
        out.ask_password();
        self.send(&out).await?;

        let (tag, body) = wire::read_message(&mut self.stream).await?;
        Ok((tag == PASSWORD).then(|| wire::body_text(&body)))
    }

    async fn greet(&mut self) -> io::Result<()> {
        let mut out = Out::default();
        out.authentication_ok();
        for (name, value) in [
            ("server_version", "9.5.0"),
            ("server_encoding", "UTF8"),
            ("client_encoding", "UTF8"),
            ("application_name", parameter_value(&self.parameters, "application_name")),
            ("DateStyle", "ISO, MDY"),
            ("IntervalStyle", "postgres"),
            ("TimeZone", ""),
            ("integer_datetimes", "on"),
            ("standard_conforming_strings", "on"),
            ("kwdb_version", VERSION),
            ("session_authorization", &self.user),
            ("is_superuser", if self.handler.is_admin(&self.user) { "on" } else { "off" }),
        ] {
            out.parameter(name, value);
        }
        out.ready(self.status);
        self.send(&out).await
    }

    async fn send_ready(&mut self) -> io::Result<()> {
        let mut out = Out::default();
        out.ready(self.status);
        self.send(&out).await
    }

    async fn send(&mut self, out: &Out) -> io::Result<()> {
        self.stream.write_all(out.bytes()).await?;
        self.stream.flush().await
    }

    async fn fail(mut self, error: SqlError) -> io::Result<()> {
        let mut out = Out::default();
        out.error(&error);
        self.stream.write_all(out.bytes()).await?;
        self.stream.shutdown().await
    }
}

impl<S, H: Handler> Drop for Session<S, H> {
    fn drop(&mut self) {
        if self.status != TransactionStatus::Idle {
            self.handler.transaction_ended();
        }
    }
}

/// Returns a stream that yields `prefix`, the bytes that were already read, before the rest of `stream`.
pub(crate) fn with_prefix<S: Stream>(prefix: Vec<u8>, stream: S) -> impl Stream {
    let (read, write) = tokio::io::split(stream);
    tokio::io::join(io::Cursor::new(prefix).chain(read), write)
}
