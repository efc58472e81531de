//! The lab's process, which holds the model and serves all requests of nodes and commands. No scenario kills
//! it. It exits on its owner's request, or when its directory is deleted.

use std::fs;
use std::io::{self, BufRead, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::rows::StoreRow;
use kwdb_scale_core::topology::{Address, ClusterId, NodeId};
use serde::{Deserialize, Serialize};
use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use super::hub::{self, NodeServer, Pace, Port, User, acceptor, authorities};
use super::store::START_MODE;
use super::wire::{
    Ask, Control, ControlReply, Hello, NodeCerts, NodeEvent, NodeSignal, Registration, receive, send,
    spawn_receiver,
};
use crate::cli::StartArgs;
use crate::model::{Cluster, Config, NodeStart, Phase, Security, Shared, TableSpec};
use crate::pgwire::{Stream, with_prefix};

/// Configuration of the lab's process, stored in the file [`CONFIG`] in its directory.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct LabConfig {
    pub(crate) port: u16,
    /// A secret that every request to the lab must include.
    pub(crate) token: String,
    /// Simulated seconds per real second.
    pub(crate) speed: f64,
    pub(crate) seed: u64,
    pub(crate) cluster_id: ClusterId,
    /// True to exit when the owner closes the pipe on standard input.
    pub(crate) ends_with_owner: bool,
    /// The text of `ca.crt` of a secure cluster.
    pub(crate) ca: Option<String>,
    /// Directory for an additional Unix socket, for nodes in network namespaces, which cannot reach our
    /// loopback.
    pub(crate) hub: Option<Hub>,
}

/// The directory through which namespaced hosts reach the lab.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Hub {
    /// Path of the directory on this machine.
    pub(crate) dir: PathBuf,
    /// The same directory as the hosts see it.
    pub(crate) seen_as: PathBuf,
}

pub(crate) const CONFIG: &str = "twin.json";
const ADDRESS: &str = "twin.addr";
/// The socket in the directory of [`Hub`].
pub(crate) const SOCKET: &str = "twin.sock";

/// The lab's address, which it writes to a file when it is ready.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct LabAddress {
    /// `host:port`, or the absolute path of a socket.
    address: String,
    token: String,
    pub(crate) pid: u32,
}

impl LabAddress {
    pub(crate) fn read(dir: &Path) -> io::Result<Self> {
        Ok(serde_json::from_slice(&fs::read(dir.join(ADDRESS))?)?)
    }

    /// Connects to the lab's process, and sends the token and `ask`, which says what the connection is for.
    pub(crate) async fn ask(&self, ask: Ask) -> io::Result<Box<dyn Stream>> {
        let mut stream: Box<dyn Stream> = if self.address.starts_with('/') {
            Box::new(UnixStream::connect(&self.address).await?)
        } else {
            let stream = TcpStream::connect(&self.address).await?;
            stream.set_nodelay(true)?;
            Box::new(stream)
        };
        send(&mut stream, &Hello { token: self.token.clone(), ask }).await?;
        Ok(stream)
    }

    /// Sends a control request and blocks until the reply arrives.
    pub(crate) fn control(&self, control: &Control) -> io::Result<ControlReply> {
        let address = self.address.parse().map_err(io::Error::other)?;
        let mut stream = std::net::TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;

        let mut line = serde_json::to_vec(&serde_json::json!({
            "token": self.token,
            "ask": { "Control": control },
        }))?;
        line.push(b'\n');
        stream.write_all(&line)?;

        let mut answer = String::new();
        std::io::BufReader::new(stream).read_line(&mut answer)?;
        Ok(serde_json::from_str(&answer)?)
    }
}

pub(crate) fn main(dir: &Path) -> i32 {
    // Use a new session, so that Ctrl-C in the caller's terminal does not reach the lab.
    let _ = rustix::process::setsid();
    let result = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .and_then(|runtime| runtime.block_on(run(dir)));
    match result {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("lab: {error}");
            1
        }
    }
}

/// Returns how many bytes of a simulated store count as used by other programs.
///
/// The lab's hosts report the usage of the real disk under `dir`, so the store is made equally full, up to 85
/// %.
fn foreign_bytes_as_on_disk_of(dir: &Path) -> u64 {
    const FULLEST: f64 = 0.85;

    let defaults = Config::default();
    let Ok(disk) = rustix::fs::statvfs(dir) else { return defaults.store_foreign };
    let used = disk.f_blocks.saturating_sub(disk.f_bfree) as f64;
    let usage = used / (used + disk.f_bavail as f64).max(1.0);
    (usage.min(FULLEST) * defaults.store_capacity as f64) as u64
}

/// Serves nodes and commands until the lab is stopped, its directory is deleted or its owner exits.
async fn run(dir: &Path) -> io::Result<()> {
    let config: LabConfig = serde_json::from_slice(&fs::read(dir.join(CONFIG))?)?;
    let listener = TcpListener::bind(("127.0.0.1", config.port)).await?;
    // Hosts with their own network namespace cannot reach that port, and use a Unix socket.
    let socket = config.hub.as_ref().map(|hub| bind_public_socket(&hub.dir)).transpose()?;

    let model = Config {
        seed: config.seed,
        cluster_id: Some(config.cluster_id),
        base_time: Timestamp::now(),
        security: config.ca.map_or(Security::Insecure, Security::Ca),
        store_foreign: foreign_bytes_as_on_disk_of(dir),
        ..Config::default()
    };
    let cluster: Shared = Arc::new(std::sync::Mutex::new(Cluster::new(model)));
    let lab = Arc::new(Lab {
        hub: hub::Hub::start(cluster, Pace::Times(config.speed)),
        token: config.token.clone(),
        servers: tokio::sync::RwLock::default(),
        down: tokio::sync::Notify::new(),
    });

    let address = LabAddress {
        address: listener.local_addr()?.to_string(),
        token: config.token,
        pid: std::process::id(),
    };
    let published = publish_address(&address, dir, config.hub.as_ref())?;

    tokio::select! {
        () = accept_at_port(listener, &lab) => {}
        () = accept_at_socket(socket, &lab) => {}
        () = lab.down.notified() => {}
        () = wait_until_file_changes(dir.join(ADDRESS), published) => {}
        () = wait_until_owner_exits(), if config.ends_with_owner => {}
    }
    Ok(())
}

/// Writes the lab's address for its owner and for namespaced hosts. Returns the content of the owner's file.
fn publish_address(address: &LabAddress, dir: &Path, hub: Option<&Hub>) -> io::Result<Vec<u8>> {
    if let Some(hub) = hub {
        let socket = hub.seen_as.join(SOCKET).display().to_string();
        let for_hosts = LabAddress { address: socket, ..address.clone() };
        // The file can be world-readable: only the hosts see the directory, and any user there may start a
        // node.
        fs::write(hub.dir.join(ADDRESS), serde_json::to_vec(&for_hosts)?)?;
    }

    let text = serde_json::to_vec(address)?;
    super::write_private(&dir.join(ADDRESS), &text)?;
    Ok(text)
}

async fn wait_until_owner_exits() {
    let (closed, is_closed) = tokio::sync::oneshot::channel();
    // Use a thread, because a read of standard input cannot be cancelled.
    std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ = closed.send(());
    });
    let _ = is_closed.await;
}

async fn accept_at_port(listener: TcpListener, lab: &Arc<Lab>) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        let _ = stream.set_nodelay(true);
        let lab = Arc::clone(lab);
        // Ignore errors: they mean a broken connection, which the peer notices itself.
        tokio::spawn(async move { lab.serve(stream).await });
    }
}

/// Binds the socket for nodes on namespaced hosts. It is open to all users, since any of them may start a
/// node.
fn bind_public_socket(dir: &Path) -> io::Result<UnixListener> {
    let path = dir.join(SOCKET);
    let listener = UnixListener::bind(&path)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o666))?;
    Ok(listener)
}

/// Serves each connection from a namespaced host in a task of its own. Never returns, even without a socket.
async fn accept_at_socket(listener: Option<UnixListener>, lab: &Arc<Lab>) {
    let Some(listener) = listener else { return std::future::pending().await };
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        let lab = Arc::clone(lab);
        tokio::spawn(async move { lab.serve(stream).await });
    }
}

async fn wait_until_file_changes(file: PathBuf, text: Vec<u8>) {
    while fs::read(&file).is_ok_and(|content| content == text) {
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

struct Lab {
    hub: Arc<hub::Hub>,
    token: String,
    servers: tokio::sync::RwLock<std::collections::BTreeMap<u64, Arc<NodeServer>>>,
    down: tokio::sync::Notify,
}

impl Lab {
    /// Serves one connection to the lab, as its first line asks. One with a wrong token is closed.
    async fn serve<S: Stream + 'static>(&self, stream: S) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let Some(hello) = receive::<_, Hello>(&mut stream).await? else { return Ok(()) };
        if hello.token != self.token {
            return Ok(());
        }

        match hello.ask {
            Ask::Node(registration) => self.serve_node(stream, *registration).await,
            // The RPC port also serves SQL, unless the node has `--sql-addr`.
            Ask::Sql(process) => self.serve_client(stream, process, Port::Rpc).await,
            Ask::SqlOnly(process) => self.serve_client(stream, process, Port::Sql).await,
            Ask::Http(process) => match self.server(process).await {
                Some(server) => server.serve_http(unbuffered(stream)).await,
                None => Ok(()),
            },
            Ask::Control(control) => {
                let reply = self.control(control);
                send(&mut stream, &reply).await
            }
        }
    }

    async fn serve_client<S: Stream + 'static>(
        &self,
        stream: BufReader<S>,
        process: u64,
        port: Port,
    ) -> io::Result<()> {
        let Some(server) = self.server(process).await else { return Ok(()) };
        server.serve_sql_or_rpc(unbuffered(stream), port).await
    }

    async fn server(&self, process: u64) -> Option<Arc<NodeServer>> {
        self.servers.read().await.get(&process).cloned()
    }

    /// Starts a node in the model, and keeps it there for as long as its OS process stays connected.
    async fn serve_node<S: Stream + 'static>(
        &self,
        mut stream: BufReader<S>,
        registration: Registration,
    ) -> io::Result<()> {
        let store = registration.stores.first().cloned().unwrap_or_default();
        let (server, ready_at) = match self.start_in_model(registration) {
            Ok(started) => started,
            Err(message) => return send(&mut stream, &NodeEvent::Exit { code: 1, message }).await,
        };

        self.servers.write().await.insert(server.process(), Arc::clone(&server));
        let ended = self.report_to_node(stream, &server, ready_at, &store).await;

        // The OS process is gone, so kill the node in the model too. `publish_phase` returns `None` if a
        // later process has started at the same address, and that one must be spared.
        if server.publish_phase().is_some() {
            self.hub.cluster().kill_node(server.address());
        }
        server.close();
        self.servers.write().await.remove(&server.process());
        ended
    }

    /// Starts a process in the model. Also returns the time at which `start --background` returns.
    fn start_in_model(&self, registration: Registration) -> Result<(Arc<NodeServer>, Timestamp), String> {
        let args = StartArgs::parse(&registration.args).map_err(|text| format!("ERROR: {text}"))?;
        let tls = registration.certs.as_ref().map(acceptor).transpose();
        let tls = tls.map_err(certificate_error)?;

        let mut cluster = self.hub.cluster();
        let ca = model_authority(&cluster, &registration).map_err(certificate_error)?;
        // The registered store keys replace those that a host's name would give, so no name is needed.
        let start = NodeStart { stores: registration.stores, ..args.node_start("", ca.as_deref(), None) };
        let sql_address = start.sql_address.clone().unwrap_or_else(|| start.address.clone());
        let address = start.address.clone();

        // Tell the model what the node has found in its real store directories.
        if registration.has_mode
            && let Some(store) = start.stores.first()
        {
            cluster.write_start_mode(store, &start.mode);
        }
        if registration.has_lost_rows
            && let Some((node, _)) = start.stores.iter().find_map(|store| cluster.disks.get(store)?.identity)
        {
            cluster.lose_rows(node);
        }

        crate::cli::register_flags(&mut cluster, &address, &registration.args)
            .map_err(|text| format!("ERROR: {text}"))?;
        let reply = cluster.start_node(start).map_err(|error| error.to_string())?;
        drop(cluster);

        self.hub.record_start_command(reply.process, registration.reported_command);
        let server = NodeServer::new(Arc::clone(&self.hub), reply.process, address, sql_address, tls);
        Ok((server, reply.ready_at))
    }

    /// Sends a node's process the changes of its state, until it disconnects or is told to exit. Also applies
    /// the signals that it reports. `store` is the key of its first store.
    async fn report_to_node<S: Stream + 'static>(
        &self,
        stream: BufReader<S>,
        server: &NodeServer,
        ready_at: Timestamp,
        store: &str,
    ) -> io::Result<()> {
        let (read, mut stream) = tokio::io::split(stream);
        let mut signals = spawn_receiver::<_, NodeSignal>(BufReader::new(read));
        send(&mut stream, &NodeEvent::Accepted(server.process())).await?;

        let mut sent_joined = false;
        let mut sent_waiting = false;
        let mut sent_ready = false;
        loop {
            let now = self.hub.cluster().now();
            // Without a view, another process has taken this one's address.
            let Some(view) = server.publish_phase() else { return Ok(()) };
            if let Phase::Exited { code, message } = view.phase {
                return send(&mut stream, &NodeEvent::Exit { code, message }).await;
            }

            if !sent_joined && let Some(node) = view.node {
                sent_joined = true;
                let event = self.joined_event(node, view.status, store);
                send(&mut stream, &event).await?;
            }
            if !sent_waiting && view.phase == Phase::Waiting {
                sent_waiting = true;
                send(&mut stream, &NodeEvent::Waiting).await?;
            }
            // `Ready` lets `start --background` return. That happens at `ready_at` even without a join.
            if !sent_ready && (sent_joined || now >= ready_at) {
                sent_ready = true;
                send(&mut stream, &NodeEvent::Ready).await?;
            }

            tokio::select! {
                () = self.hub.tick() => {}
                signal = signals.recv() => match signal {
                    Some(NodeSignal::Terminate) => { self.hub.cluster().stop_node(server.address()); }
                    Some(NodeSignal::Certificates(certs)) => self.reload_certificates(server, &certs),
                    None => return Ok(()),
                },
            }
        }
    }

    /// Returns the message that a node has joined. It writes a start mode file if the model's `store` has
    /// one.
    fn joined_event(&self, node: NodeId, status: &str, store: &str) -> NodeEvent {
        let cluster = self.hub.cluster().cluster_id().map(ToString::to_string).unwrap_or_default();
        let writes_mode = self.hub.cluster().store_files(store).contains(&START_MODE);
        NodeEvent::Joined { status: status.to_owned(), cluster, node: node.0, writes_mode }
    }

    /// Gives a node new certificates. If they are unusable, it keeps its old ones.
    fn reload_certificates(&self, server: &NodeServer, certs: &NodeCerts) {
        if let Ok(tls) = acceptor(certs)
            && let Ok(ca) = authorities(certs)
        {
            server.renew_certificates(tls);
            self.hub.cluster().reload_certificates(server.address(), Security::Ca(ca));
        }
    }

    /// Returns `true` if no range is under-replicated or unavailable, in both the current gauges and the
    /// written status rows.
    fn is_replicated(&self) -> bool {
        let cluster = self.hub.cluster();
        let are_rows_healthy = cluster
            .members
            .iter()
            .all(|member| !member.status.is_empty() && member.status.iter().all(reports_full_replication));
        let are_gauges_healthy =
            cluster.stores.iter().all(|store| store.under_replicated == 0 && store.unavailable == 0);
        are_rows_healthy && are_gauges_healthy
    }

    fn control(&self, control: Control) -> ControlReply {
        match control {
            Control::Ping => ControlReply::Done,
            Control::Ranges(ranges) => {
                match self.hub.cluster().create_table(TableSpec::new("app", "kv", ranges.max(1))) {
                    Ok(_) => ControlReply::Done,
                    Err(error) => ControlReply::Failed(error.to_string()),
                }
            }
            Control::Replicated => ControlReply::Replicated(self.is_replicated()),
            Control::User { name, password, admin } => {
                self.hub.set_user(&name, User { password, admin });
                ControlReply::Done
            }
            Control::Freeze { address, frozen } => {
                let is_running = self.hub.cluster().freeze_node(&Address::new(&address), frozen);
                if is_running {
                    ControlReply::Done
                } else {
                    ControlReply::Failed(format!("no node runs at {address}"))
                }
            }
            Control::Hold(hold) => {
                self.hub.cluster().hold = hold;
                ControlReply::Done
            }
            Control::IsHeld => {
                ControlReply::IsHeld(self.hub.cluster().hold.is_some_and(|hold| hold.is_reached))
            }
            Control::Down => {
                self.down.notify_one();
                ControlReply::Done
            }
        }
    }
}

fn model_authority(cluster: &Cluster, registration: &Registration) -> io::Result<Option<String>> {
    // Gossip silently rejects a node with another cluster's data. Model that as a node with a different CA.
    if let Some(stored_id) = &registration.cluster
        && let Some(own_id) = cluster.cluster_id().map(ToString::to_string)
        && own_id != *stored_id
    {
        return Ok(Some(stored_id.clone()));
    }
    registration.certs.as_ref().map(authorities).transpose()
}

fn certificate_error(error: io::Error) -> String {
    format!("ERROR: problem with the node's certificates: {error}")
}

fn reports_full_replication(row: &StoreRow) -> bool {
    row.ranges_unavailable == Some(0) && row.ranges_underreplicated == Some(0)
}

/// Unwraps the reader, keeping the bytes that it buffered beyond the first line.
fn unbuffered<S: Stream>(stream: BufReader<S>) -> impl Stream {
    let read = stream.buffer().to_vec();
    with_prefix(read, stream.into_inner())
}
