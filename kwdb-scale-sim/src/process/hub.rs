//! The state that all nodes' ports share: the model, the clock that drives it, and the SQL users.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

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
use tokio_rustls::TlsAcceptor;

use super::wire::{CLIENT_MAGIC, ClientEvent, ClientHello, NodeCerts, ReportedCommand, receive, send};
use crate::certs;
use crate::http::Readiness;
use crate::model::{Cluster, Health, Phase as ProcessPhase, ProcessView, Shared};
use crate::pgwire::{self, Phase, Stream};

/// The speed of the model's clock.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// This many simulated seconds per real second. A value that is not positive and finite counts as 1.
    Times(f64),
    /// The clock moves only when the caller advances the model.
    Manual,
}

/// Interval at which waiting connections check the model again.
const TICK: Duration = Duration::from_millis(20);

struct User {
    password: Option<String>,
    admin: bool,
}

pub(crate) struct Hub {
    cluster: Shared,
    pace: Pace,
    began: (Instant, Timestamp),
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
            began: (Instant::now(), now),
            users: Mutex::new(BTreeMap::from([("root".to_owned(), root)])),
            commands: Mutex::default(),
            ticks: watch::Sender::new(()),
        });
        let weak = Arc::downgrade(&hub);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(TICK).await;
                let Some(hub) = weak.upgrade() else { return };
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
            let elapsed = self.began.0.elapsed().mul_f64(self.factor());
            cluster.advance_to(self.began.1.checked_add(elapsed).unwrap_or(Timestamp::MAX));
        }
        cluster
    }

    /// Waits until the model's clock reaches `at`.
    pub(crate) async fn until(&self, at: Timestamp) {
        loop {
            let left = at.duration_since(self.cluster().now());
            let Ok(left) = Duration::try_from(left) else { return };
            match self.pace {
                _ if left.is_zero() => return,
                Pace::Manual => self.tick().await,
                // Sleep slightly longer, so that rounding does not cause a busy loop.
                Pace::Times(_) => {
                    tokio::time::sleep(left.div_f64(self.factor()) + Duration::from_micros(500)).await;
                }
            }
        }
    }

    fn factor(&self) -> f64 {
        match self.pace {
            Pace::Times(factor) if factor.is_finite() && factor > 0.0 => factor,
            _ => 1.0,
        }
    }

    /// Waits for the next tick, after which the model may have changed.
    pub(crate) async fn tick(&self) {
        let _ = self.ticks.subscribe().changed().await;
    }

    pub(crate) fn set_user(&self, name: &str, password: Option<String>, admin: bool) {
        self.users().insert(name.to_owned(), User { password, admin });
    }

    /// Grants a user the admin role; `false` when there is no such user.
    pub(crate) fn grant_admin(&self, name: &str) -> bool {
        self.users().get_mut(name).is_some_and(|user| {
            user.admin = true;
            true
        })
    }

    pub(crate) fn authenticate(&self, user: &str, password: Option<&str>) -> bool {
        let users = self.users();
        let Some(known) = users.get(user) else { return false };
        // A user who has no password cannot log in with one.
        password.is_none() || (known.password.is_some() && known.password.as_deref() == password)
    }

    pub(crate) fn is_admin(&self, user: &str) -> bool {
        self.users().get(user).is_some_and(|user| user.admin)
    }

    /// Records the command that a process was started with.
    pub(crate) fn started_by(&self, process: u64, command: ReportedCommand) {
        self.commands.lock().unwrap_or_else(PoisonError::into_inner).insert(process, command);
    }

    /// Returns the start command of every node that has ever joined. It is empty for a node without an OS
    /// process.
    pub(crate) fn start_commands(&self) -> Vec<StartCommand> {
        let of_processes = self.commands.lock().unwrap_or_else(PoisonError::into_inner);
        let cluster = self.cluster();
        let commands = cluster.members.iter().map(|member| {
            let (args, env) = of_processes.get(&member.process).cloned().unwrap_or_default();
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

/// The TLS acceptors of a secure node.
#[derive(Clone)]
struct Tls {
    /// For SQL clients that ask for TLS, and for the HTTP port.
    sql: TlsAcceptor,
    /// For clients that begin with TLS: kwbase commands and gRPC.
    rpc: TlsAcceptor,
}

impl Tls {
    fn new(sql: TlsAcceptor) -> Self {
        let mut config = ServerConfig::clone(sql.config());
        config.alpn_protocols = vec![b"h2".to_vec()];
        Self { sql, rpc: TlsAcceptor::from(Arc::new(config)) }
    }
}

/// The identity of an RPC's caller.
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
    /// Identifies the caller by the common name of its client certificate.
    pub(super) fn new(name: Option<String>) -> Self {
        match name.as_deref() {
            Some("root" | "node") => Self::Root,
            Some(other) => Self::Other(other.to_owned()),
            None => Self::Nobody,
        }
    }

    pub(super) fn allowed(&self) -> Result<(), tonic::Status> {
        match self {
            Self::Root => Ok(()),
            Self::Other(user) => {
                Err(tonic::Status::unknown(format!("user [{user}] is not allowed to perform this RPC")))
            }
            Self::Nobody => Err(tonic::Status::unknown("no client certificates in request")),
        }
    }
}

/// The ports of one process of the model.
pub(crate) struct Front {
    hub: Arc<Hub>,
    process: u64,
    address: Address,
    sql_address: Address,
    tls: Mutex<Option<Tls>>,
    phase: watch::Sender<Phase>,
    /// Number of sessions in a transaction. A drain waits for them.
    transactions: Mutex<u32>,
}

impl Front {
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

    /// Uses new certificates for all future connections.
    pub(crate) fn renew(&self, tls: TlsAcceptor) {
        *self.tls.lock().unwrap_or_else(PoisonError::into_inner) = Some(Tls::new(tls));
    }

    fn tls(&self) -> Option<Tls> {
        self.tls.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records that a session began or ended a transaction.
    pub(crate) fn count_transaction(&self, open: bool) {
        let mut transactions = self.transactions.lock().unwrap_or_else(PoisonError::into_inner);
        *transactions = if open { *transactions + 1 } else { transactions.saturating_sub(1) };
        let mut cluster = self.hub.cluster();
        let day = Duration::from_secs(if *transactions > 0 { 86_400 } else { 0 });
        let until = cluster.now() + day;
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
    pub(crate) fn follow(&self) -> Option<ProcessView> {
        let (view, drained) = {
            let cluster = self.hub.cluster();
            let view = cluster.process(&self.address).filter(|view| view.process == self.process);
            let member = view.as_ref().and_then(|view| view.node).and_then(|node| cluster.member(node));
            (view, member.is_some_and(|member| member.liveness.draining))
        };
        let phase = match view.as_ref().map(|v| &v.phase) {
            Some(ProcessPhase::Booting | ProcessPhase::Waiting | ProcessPhase::Serving) => Phase::Open,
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

    /// Closes every connection.
    pub(crate) fn close(&self) {
        self.phase.send_replace(Phase::Closed);
    }

    /// Serves a connection to the SQL or RPC port. Its first bytes distinguish SQL, gRPC and kwbase commands.
    /// On a secure node, gRPC and commands start with TLS, while a SQL client first requests it.
    pub(crate) async fn serve_sql<S: Stream>(
        self: Arc<Self>,
        mut stream: S,
        is_sql_port: bool,
    ) -> io::Result<()> {
        let first = stream.read_u8().await?;
        // With `--sql-addr`, each port accepts only its own protocol. Let simulated kwbase commands (`K`)
        // through, since they check the port themselves, and also TLS, which may carry one.
        if self.sql_address != self.address && (first == 0) != is_sql_port && ![b'K', 0x16].contains(&first) {
            return Ok(());
        }
        let mut stream = pgwire::with_prefix(vec![first], stream);
        match (first, self.tls()) {
            (0x16, Some(tls)) => {
                let mut stream = match tls.rpc.accept(stream).into_fallible().await {
                    Ok(stream) => stream,
                    // Let the client read the TLS alert before the connection closes.
                    Err((_, stream)) => return linger(stream).await,
                };
                let chain = stream.get_ref().1.peer_certificates();
                let name = chain.and_then(|c| c.first()).and_then(|c| certs::common_name(c));
                let first = stream.read_u8().await?;
                let stream = pgwire::with_prefix(vec![first], stream);
                match first {
                    b'K' => self.serve_command(stream, name, is_sql_port).await,
                    b'P' if self.sql_address == self.address || !is_sql_port => {
                        self.serve_rpc(stream, Caller::new(name)).await
                    }
                    _ => Ok(()),
                }
            }
            (0x16, None) => {
                // Go's gRPC server sends an empty settings frame before it reads. The client sees that this
                // is not TLS.
                stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await?;
                linger(stream).await
            }
            (b'K', None) => self.serve_command(stream, Some("root".to_owned()), is_sql_port).await,
            (b'P', None) => self.serve_rpc(stream, Caller::Root).await,
            (0, tls) => pgwire::serve(stream, tls.map(|tls| tls.sql), Arc::clone(&self)).await,
            _ => Ok(()),
        }
    }

    /// Serves a connection of the HTTP port.
    pub(crate) async fn serve_http<S: Stream>(self: Arc<Self>, stream: S) -> io::Result<()> {
        let mut phase = self.phase.subscribe();
        let serve = crate::http::serve(stream, self.tls().map(|tls| tls.sql), || self.readiness());
        tokio::select! {
            ended = serve => ended,
            _ = pgwire::reached(&mut phase, Phase::Closed) => Ok(()),
        }
    }

    fn readiness(&self) -> Readiness {
        match self.hub.cluster().health(&self.address, true) {
            Some(Health::Ok) => Readiness::Ready,
            Some(Health::NotReady(message)) => Readiness::Not(message),
            None => Readiness::Not("node is not healthy"),
        }
    }

    async fn serve_command<S: Stream>(
        &self,
        stream: S,
        user: Option<String>,
        is_sql_port: bool,
    ) -> io::Result<()> {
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
        let mut phase = self.phase.subscribe();
        tokio::select! {
            ended = self.command(&mut stream, hello, if is_sql_port { &self.sql_address } else { &self.address }) => ended?,
            // Wait a second after the node exits, so that the `quit` that stopped it can still report
            // success.
            () = async {
                pgwire::reached(&mut phase, Phase::Closed).await;
                tokio::time::sleep(Duration::from_secs(1)).await;
            } => {}
        }
        stream.shutdown().await
    }
}

/// Shuts down the write side, then reads for up to a second. Closing with unread input could make the client
/// lose the last reply.
async fn linger<S: Stream>(mut stream: S) -> io::Result<()> {
    stream.shutdown().await?;
    let mut rest = [0; 1024];
    let read = async { while stream.read(&mut rest).await.is_ok_and(|n| n > 0) {} };
    let _ = tokio::time::timeout(Duration::from_secs(1), read).await;
    Ok(())
}

/// Returns a node's CAs in the format of [`Security::Ca`](crate::model::Security::Ca), with the issuer of its
/// own certificate first.
pub(crate) fn authorities(certs: &NodeCerts) -> io::Result<String> {
    let own = read_certs(&certs.cert)?;
    let is_issuer = |ca: &CertificateDer<'static>| {
        let verifier = verifier(vec![ca.clone()]);
        let now = UnixTime::now();
        own.first().is_some_and(|own| verifier.is_ok_and(|v| v.verify_client_cert(own, &[], now).is_ok()))
    };
    let end = "-----END CERTIFICATE-----";
    let mut texts: Vec<&str> = certs.ca.split_inclusive(end).filter(|text| text.contains(end)).collect();
    texts.sort_by_key(|text| !read_certs(text).is_ok_and(|ca| ca.first().is_some_and(is_issuer)));
    Ok(texts.concat())
}

fn read_certs(text: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>().map_err(io::Error::other)
}

/// Returns a verifier for which client certificates are optional.
fn verifier(authorities: Vec<CertificateDer<'static>>) -> io::Result<Arc<dyn ClientCertVerifier>> {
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
    let clients = verifier(read_certs(&certs.ca)?)?;
    let key = PrivateKeyDer::from_pem_slice(certs.key.as_bytes()).map_err(io::Error::other)?;
    let config = ServerConfig::builder_with_provider(kwdb_scale_tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS12])
        .map_err(io::Error::other)?
        .with_client_cert_verifier(clients)
        .with_single_cert(read_certs(&certs.cert)?, key)
        .map_err(io::Error::other)?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}
