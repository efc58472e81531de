//! The state that all nodes' ports share: the model, the clock that drives it, and the SQL users.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::start_command::StartCommand;
use kwdb_scale_core::topology::Address;
use rustls::RootCertStore;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ServerConfig, WebPkiClientVerifier};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

use super::wire::{CLIENT_MAGIC, ClientEvent, ClientHello, NodeCerts, ReportedCommand, receive, send};
use crate::http::Readiness;
use crate::model::{Cluster, Health, Phase as ProcessPhase, ProcessView, Shared};
use crate::pgwire::{self, Phase, Stream, TLS_HANDSHAKE};

/// The speed of the model's clock.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// This many simulated seconds per second of tokio's clock. A value that is not positive and finite counts as 1.
    Times(f64),
    /// The clock moves only when the caller advances the model.
    Manual,
}

/// Interval at which waiting connections check the model again.
const TICK: Duration = Duration::from_millis(20);

/// The first byte of a SQL connection, which is the high byte of a small length.
const SQL_STARTUP: u8 = 0;
/// The first byte of the HTTP/2 preface, with which gRPC begins.
const GRPC_PREFACE: u8 = b'P';
/// The first byte of [`CLIENT_MAGIC`].
const KWBASE_COMMAND: u8 = b'K';

/// Without `--sql-addr`, both are the same port.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Port {
    Rpc,
    Sql,
}

pub(crate) struct User {
    pub(crate) password: Option<String>,
    pub(crate) admin: bool,
}

pub(crate) struct Hub {
    cluster: Shared,
    pace: Pace,
    real_start: Instant,
    simulated_start: Timestamp,
    users: Mutex<BTreeMap<String, User>>,
    /// The arguments and environment that each node reports, by process number.
    commands: Mutex<BTreeMap<u64, ReportedCommand>>,
    ticks: watch::Sender<()>,
}

impl Hub {
    /// Creates the hub and starts its clock, which stops when the last handle is dropped.
    pub(crate) fn start(cluster: Shared, pace: Pace) -> Arc<Self> {
        let now = lock(&cluster).now();
        let root = User { password: None, admin: true };
        let hub = Arc::new(Self {
            cluster,
            pace,
            real_start: Instant::now(),
            simulated_start: now,
            users: Mutex::new(BTreeMap::from([("root".to_owned(), root)])),
            commands: Mutex::default(),
            ticks: watch::Sender::new(()),
        });

        let weak = Arc::downgrade(&hub);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(TICK).await;
                let Some(hub) = weak.upgrade() else { return };
                // Locking the model advances it.
                drop(hub.cluster());
                hub.ticks.send_replace(());
            }
        });
        hub
    }

    /// Locks the model and advances it to the current time.
    pub(crate) fn cluster(&self) -> MutexGuard<'_, Cluster> {
        let mut cluster = lock(&self.cluster);
        if self.pace != Pace::Manual {
            let elapsed = self.real_start.elapsed().mul_f64(self.speed());
            cluster.advance_to(self.simulated_start.checked_add(elapsed).unwrap_or(Timestamp::MAX));
        }
        cluster
    }

    /// Waits until the model's clock reaches `at`.
    pub(crate) async fn sleep_until(&self, at: Timestamp) {
        loop {
            let left = at.duration_since(self.cluster().now());
            // This fails if the time is already past.
            let Ok(left) = Duration::try_from(left) else { return };
            match self.pace {
                _ if left.is_zero() => return,
                Pace::Manual => self.tick().await,
                // Sleep slightly longer, so that rounding does not cause a busy loop.
                Pace::Times(_) => {
                    tokio::time::sleep(left.div_f64(self.speed()) + Duration::from_micros(500)).await;
                }
            }
        }
    }

    /// Returns the simulated seconds per real second.
    fn speed(&self) -> f64 {
        match self.pace {
            Pace::Times(factor) if factor.is_finite() && factor > 0.0 => factor,
            _ => 1.0,
        }
    }

    /// Waits for the next tick, after which the model may have changed.
    pub(crate) async fn tick(&self) {
        let _ = self.ticks.subscribe().changed().await;
    }

    pub(crate) fn set_user(&self, name: &str, user: User) {
        self.users().insert(name.to_owned(), user);
    }

    /// Grants a user the admin role; `false` when there is no such user.
    pub(crate) fn grant_admin(&self, name: &str) -> bool {
        let mut users = self.users();
        let Some(user) = users.get_mut(name) else { return false };
        user.admin = true;
        true
    }

    /// Returns `true` if the user exists and the password, if one is needed, is correct.
    pub(crate) fn authenticate(&self, user: &str, password: Option<&str>) -> bool {
        let users = self.users();
        let Some(known) = users.get(user) else { return false };
        // A user who has no password cannot log in with one.
        password.is_none() || (known.password.is_some() && known.password.as_deref() == password)
    }

    pub(crate) fn is_admin(&self, user: &str) -> bool {
        self.users().get(user).is_some_and(|user| user.admin)
    }

    pub(crate) fn record_start_command(&self, process: u64, command: ReportedCommand) {
        self.commands.lock().unwrap_or_else(PoisonError::into_inner).insert(process, command);
    }

    /// Returns the start command of every node that has ever joined. It is empty for a node without an OS
    /// process.
    pub(crate) fn start_commands(&self) -> Vec<StartCommand> {
        let by_process = self.commands.lock().unwrap_or_else(PoisonError::into_inner);
        let cluster = self.cluster();
        let commands = cluster.members.iter().map(|member| {
            let (args, env) = by_process.get(&member.process).cloned().unwrap_or_default();
            StartCommand::new(member.id, args, env)
        });
        commands.collect()
    }

    fn users(&self) -> MutexGuard<'_, BTreeMap<String, User>> {
        self.users.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Hub {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hub").field("pace", &self.pace).finish_non_exhaustive()
    }
}

fn lock(cluster: &Shared) -> MutexGuard<'_, Cluster> {
    cluster.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Clone)]
struct Tls {
    /// For SQL clients that ask for TLS, and for the HTTP port.
    sql: TlsAcceptor,
    /// For clients that begin with TLS: kwbase commands and gRPC.
    rpc: TlsAcceptor,
}

impl Tls {
    /// Derives the RPC acceptor from the SQL one, by also offering HTTP/2 for gRPC.
    fn new(sql: TlsAcceptor) -> Self {
        let mut config = ServerConfig::clone(sql.config());
        config.alpn_protocols = vec![b"h2".to_vec()];
        Self { sql, rpc: TlsAcceptor::from(Arc::new(config)) }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Caller {
    /// `root` or `node`, or anyone on an insecure cluster.
    Root,
    /// Another user, by certificate.
    Other(String),
    /// A TLS client without a certificate.
    Nobody,
}

impl Caller {
    pub(super) fn new(name: Option<String>) -> Self {
        match name.as_deref() {
            Some("root" | "node") => Self::Root,
            Some(other) => Self::Other(other.to_owned()),
            None => Self::Nobody,
        }
    }

    pub(super) fn check_allowed(&self) -> Result<(), tonic::Status> {
        match self {
            Self::Root => Ok(()),
            Self::Other(user) => {
                Err(tonic::Status::unknown(format!("user [{user}] is not allowed to perform this RPC")))
            }
            Self::Nobody => Err(tonic::Status::unknown("no client certificates in request")),
        }
    }
}

/// Serves the ports of one process of the model.
pub(crate) struct NodeServer {
    hub: Arc<Hub>,
    process: u64,
    address: Address,
    sql_address: Address,
    tls: Mutex<Option<Tls>>,
    phase: watch::Sender<Phase>,
    /// Number of sessions in a transaction. A drain waits for them.
    transactions: Mutex<u32>,
}

impl NodeServer {
    pub(crate) fn new(
        hub: Arc<Hub>,
        process: u64,
        address: Address,
        sql_address: Address,
        tls: Option<TlsAcceptor>,
    ) -> Arc<Self> {
        let phase = watch::Sender::new(Phase::Open);
        let tls = Mutex::new(tls.map(Tls::new));
        Arc::new(Self { hub, process, address, sql_address, tls, phase, transactions: Mutex::new(0) })
    }

    pub(crate) fn renew_certificates(&self, tls: TlsAcceptor) {
        *self.tls.lock().unwrap_or_else(PoisonError::into_inner) = Some(Tls::new(tls));
    }

    fn tls(&self) -> Option<Tls> {
        self.tls.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Changes the number of open transactions, and tells the model whether a drain has to wait.
    pub(crate) fn add_transactions(&self, change: i32) {
        let mut transactions = self.transactions.lock().unwrap_or_else(PoisonError::into_inner);
        *transactions = transactions.saturating_add_signed(change);

        // The model needs to know when the transactions end. A day outlasts every drain.
        let remaining = if *transactions > 0 { Duration::from_secs(86_400) } else { Duration::ZERO };
        let mut cluster = self.hub.cluster();
        let until = cluster.now() + remaining;
        // Another process may have started at this address since.
        if cluster.process(&self.address).is_some_and(|view| view.process == self.process) {
            cluster.hold_transaction(&self.address, until);
        }
    }

    pub(crate) fn hub(&self) -> &Hub {
        &self.hub
    }

    pub(crate) fn process(&self) -> u64 {
        self.process
    }

    pub(crate) fn address(&self) -> &Address {
        &self.address
    }

    pub(crate) fn sql_address(&self) -> &Address {
        &self.sql_address
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    /// Passes the node's shutdown stage on to its connections. Call this at every tick. Returns the process,
    /// or `None` if another one has since started at its address.
    pub(crate) fn publish_phase(&self) -> Option<ProcessView> {
        let (view, drained) = {
            let cluster = self.hub.cluster();
            let view = cluster.process(&self.address).filter(|view| view.process == self.process);
            let node = view.as_ref().and_then(|view| view.node);
            let member = node.and_then(|node| cluster.member(node));
            let drained = member.is_some_and(|member| member.liveness.draining);
            (view, drained)
        };

        let phase = match view.as_ref().map(|view| &view.phase) {
            Some(ProcessPhase::Booting | ProcessPhase::Waiting | ProcessPhase::Serving) => Phase::Open,
            // A drain first closes idle sessions (`Closing`). Once it has set the flag in the liveness
            // record, it also ends those in a transaction (`Cut`).
            Some(ProcessPhase::Draining) if drained => Phase::Cut,
            Some(ProcessPhase::Draining) => Phase::Closing,
            Some(ProcessPhase::Exited { .. }) | None => Phase::Closed,
        };
        self.phase.send_if_modified(|old| {
            let changed = *old != phase;
            *old = phase;
            changed
        });
        view
    }

    pub(crate) fn close(&self) {
        self.phase.send_replace(Phase::Closed);
    }

    /// Serves a connection to the SQL or RPC port. Its first bytes distinguish SQL, gRPC and kwbase commands.
    /// On a secure node, gRPC and commands start with TLS, while a SQL client first requests it.
    pub(crate) async fn serve_sql_or_rpc<S: Stream>(
        self: Arc<Self>,
        mut stream: S,
        port: Port,
    ) -> io::Result<()> {
        let first_byte = stream.read_u8().await?;
        if !self.port_accepts(port, first_byte) {
            return Ok(());
        }

        let mut stream = pgwire::with_prefix(vec![first_byte], stream);
        match (first_byte, self.tls()) {
            (TLS_HANDSHAKE, Some(tls)) => self.serve_tls(stream, tls, port).await,
            (TLS_HANDSHAKE, None) => {
                // Go's gRPC server sends an empty settings frame before it reads. The client sees that this
                // is not TLS.
                stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await?;
                close_gracefully(stream).await
            }
            // An insecure node treats every caller as root.
            (KWBASE_COMMAND, None) => self.serve_command(stream, Some("root".to_owned()), port).await,
            (GRPC_PREFACE, None) => self.serve_rpc(stream, Caller::Root).await,
            (SQL_STARTUP, tls) => pgwire::serve(stream, tls.map(|tls| tls.sql), Arc::clone(&self)).await,
            _ => Ok(()),
        }
    }

    /// With `--sql-addr`, each port accepts only its own protocol.
    fn port_accepts(&self, port: Port, first_byte: u8) -> bool {
        if self.sql_address == self.address {
            return true;
        }
        match first_byte {
            // Simulated kwbase commands check the port themselves, and TLS may carry one.
            KWBASE_COMMAND | TLS_HANDSHAKE => true,
            SQL_STARTUP => port == Port::Sql,
            _ => port == Port::Rpc,
        }
    }

    /// Serves a connection that begins with TLS, and so carries gRPC or a kwbase command.
    async fn serve_tls<S: Stream>(self: Arc<Self>, stream: S, tls: Tls, port: Port) -> io::Result<()> {
        let mut stream = match tls.rpc.accept(stream).into_fallible().await {
            Ok(stream) => stream,
            // Let the client read the TLS alert before the connection closes.
            Err((_, stream)) => return close_gracefully(stream).await,
        };
        let user = pgwire::certificate_user(&stream);

        let first_byte = stream.read_u8().await?;
        let stream = pgwire::with_prefix(vec![first_byte], stream);
        match first_byte {
            KWBASE_COMMAND => self.serve_command(stream, user, port).await,
            GRPC_PREFACE if self.port_accepts(port, first_byte) => {
                self.serve_rpc(stream, Caller::new(user)).await
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn serve_http<S: Stream>(self: Arc<Self>, stream: S) -> io::Result<()> {
        let mut phase = self.phase.subscribe();
        let serve = crate::http::serve(stream, self.tls().map(|tls| tls.sql), || self.readiness());
        tokio::select! {
            ended = serve => ended,
            _ = pgwire::wait_for_phase(&mut phase, Phase::Closed) => Ok(()),
        }
    }

    /// Returns the answer to `/health?ready=1`. A node that is down or frozen is not healthy.
    fn readiness(&self) -> Readiness {
        match self.hub.cluster().health(&self.address, true) {
            Some(Health::Ok) => Readiness::Ready,
            Some(Health::NotReady(message)) => Readiness::Not(message),
            None => Readiness::Not("node is not healthy"),
        }
    }

    /// Serves a simulated kwbase command. Only `root` and `node` may run one.
    async fn serve_command<S: Stream>(&self, stream: S, user: Option<String>, port: Port) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let mut magic = vec![0; CLIENT_MAGIC.len()];
        stream.read_exact(&mut magic).await?;
        if magic != CLIENT_MAGIC {
            return Ok(());
        }
        let Some(hello) = receive::<_, ClientHello>(&mut stream).await? else { return Ok(()) };

        if !matches!(user.as_deref(), Some("root" | "node")) {
            let user = user.unwrap_or_default();
            let text = format!(
                "ERROR: rpc error: code = Unknown desc = user [{user}] is not allowed to perform this RPC\n"
            );
            send(&mut stream, &ClientEvent::Stderr(text)).await?;
            return send(&mut stream, &ClientEvent::Exit(1)).await;
        }

        let address = match port {
            Port::Rpc => &self.address,
            Port::Sql => &self.sql_address,
        };
        let mut phase = self.phase.subscribe();
        tokio::select! {
            ended = self.run_command(&mut stream, hello, address) => ended?,
            // Wait a second after the node exits, so that the `quit` that stopped it can still report
            // success.
            () = async {
                pgwire::wait_for_phase(&mut phase, Phase::Closed).await;
                tokio::time::sleep(Duration::from_secs(1)).await;
            } => {}
        }
        stream.shutdown().await
    }
}

/// Shuts down the write side, then reads for up to a second. Closing with unread input could make the client
/// lose the last reply.
async fn close_gracefully<S: Stream>(mut stream: S) -> io::Result<()> {
    stream.shutdown().await?;
    let mut rest = [0; 1024];
    let read = async { while stream.read(&mut rest).await.is_ok_and(|count| count > 0) {} };
    let _ = tokio::time::timeout(Duration::from_secs(1), read).await;
    Ok(())
}

/// Returns a node's CAs in the format of [`Security::Ca`](crate::model::Security::Ca), with the issuer of its
/// own certificate first.
pub(crate) fn authorities(certs: &NodeCerts) -> io::Result<String> {
    let own = parse_certificates(&certs.cert)?;

    let end = "-----END CERTIFICATE-----";
    let all = certs.ca.split_inclusive(end).filter(|pem| pem.contains(end));
    let (issuers, others): (Vec<&str>, Vec<&str>) =
        all.partition(|pem| own.first().is_some_and(|own| has_issued(pem, own)));
    Ok(issuers.into_iter().chain(others).collect())
}

/// Returns `true` if the CA in `ca_pem` has issued `certificate`, and that is valid now.
fn has_issued(ca_pem: &str, certificate: &CertificateDer<'_>) -> bool {
    let Ok(authority) = parse_certificates(ca_pem) else { return false };
    let Ok(verifier) = client_verifier(authority) else { return false };
    verifier.verify_client_cert(certificate, &[], UnixTime::now()).is_ok()
}

fn parse_certificates(text: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>().map_err(io::Error::other)
}

/// Returns a verifier for which client certificates are optional.
fn client_verifier(authorities: Vec<CertificateDer<'static>>) -> io::Result<Arc<dyn ClientCertVerifier>> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority).map_err(io::Error::other)?;
    }
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), kwdb_scale_tls::provider())
        .allow_unauthenticated()
        .build()
        .map_err(io::Error::other)
}

/// Returns the TLS acceptor for a secure node's SQL and HTTP ports: TLS 1.2 only, with optional client
/// certificates.
pub(crate) fn acceptor(certs: &NodeCerts) -> io::Result<TlsAcceptor> {
    let clients = client_verifier(parse_certificates(&certs.ca)?)?;
    let key = PrivateKeyDer::from_pem_slice(certs.key.as_bytes()).map_err(io::Error::other)?;
    let config = ServerConfig::builder_with_provider(kwdb_scale_tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS12])
        .map_err(io::Error::other)?
        .with_client_cert_verifier(clients)
        .with_single_cert(parse_certificates(&certs.cert)?, key)
        .map_err(io::Error::other)?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}
