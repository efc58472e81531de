//! Network ports for a model's nodes, served by tasks inside a test instead of by processes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpListener as StdListener;
use std::path::Path;
use std::sync::Arc;

use kwdb_scale_core::topology::Address;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::hub::{Hub, NodeServer, Port, User, acceptor};
use super::socket_address;
use super::wire::NodeCerts;
use crate::loopback::bind_any_port;
use crate::model::{Phase, ProcessView, Shared};

pub use super::hub::Pace;

/// Real ports for the nodes of a model, served by tasks of the caller's runtime.
///
/// The ports follow the model: SQL clients of a killed node lose their connections, and those of a drained
/// node are refused. Dropping this value closes every port.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::sync::{Arc, Mutex};
/// use std::time::Duration;
/// use kwdb_scale_sim::model::{Cluster, Config, NodeStart};
/// use kwdb_scale_sim::process::{Listeners, Pace, free_addresses};
///
/// let addresses = free_addresses(3)?;
/// let mut cluster = Cluster::new(Config::default());
/// for address in &addresses {
///     cluster.start_node(NodeStart::new(address.clone(), addresses.clone()))?;
/// }
/// cluster.advance(Duration::from_secs(2));
/// cluster.init(&addresses[0])?;
/// cluster.advance(Duration::from_secs(60));
///
/// let cluster = Arc::new(Mutex::new(cluster));
/// let mut listeners = Listeners::new(Arc::clone(&cluster), Pace::Times(20.0));
/// for address in &addresses {
///     listeners.open(address).await?;
/// }
/// // A PostgreSQL client may now connect to any of the addresses as root.
/// # Ok(()) }
/// ```
pub struct Listeners {
    hub: Arc<Hub>,
    tls: Option<TlsAcceptor>,
    open: BTreeMap<Address, JoinSet<()>>,
}

impl Listeners {
    /// Creates listeners for the model, with no port open yet. With [`Pace::Times`] its clock starts running.
    /// Must be called inside a tokio runtime.
    pub fn new(cluster: Shared, pace: Pace) -> Self {
        Self { hub: Hub::start(cluster, pace), tls: None, open: BTreeMap::new() }
    }

    /// Makes secure nodes use the certificates in a directory (`ca.crt`, `node.crt`, `node.key`), such as
    /// those from [`certs::create`](crate::certs::create).
    ///
    /// # Errors
    /// Fails if a file cannot be read or is invalid.
    pub fn secure(mut self, certs: &Path) -> io::Result<Self> {
        let read = |file: &str| std::fs::read_to_string(certs.join(file));
        let certs = NodeCerts { ca: read("ca.crt")?, cert: read("node.crt")?, key: read("node.key")? };
        self.tls = Some(acceptor(&certs)?);
        Ok(self)
    }

    /// Creates or updates a SQL user. Initially only `root` exists.
    pub fn set_user(&self, name: &str, password: &str, admin: bool) {
        self.hub.set_user(name, User { password: Some(password.to_owned()), admin });
    }

    /// Listens on the RPC, SQL and HTTP ports of the model's process at this RPC address, until it exits.
    /// Call this again after restarting a node.
    ///
    /// # Errors
    /// Fails with `NotFound` if the model has no running process there, or if a port cannot be bound.
    pub async fn open(&mut self, address: &Address) -> io::Result<()> {
        let view = self.hub.cluster().process(address);
        let view: ProcessView = view
            .filter(|view| !matches!(view.phase, Phase::Exited { .. }))
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("no process at {address}")))?;

        // Free the previous process's ports before binding them again.
        if let Some(mut previous) = self.open.remove(address) {
            previous.shutdown().await;
        }

        let tls = if view.security.is_secure() { self.tls.clone() } else { None };
        let server = NodeServer::new(
            Arc::clone(&self.hub),
            view.process,
            view.address.clone(),
            view.sql_address.clone(),
            tls,
        );
        let ports = serve_ports(&server, &view).await?;

        // Unlike a plain task, one in a set is aborted when the set is dropped.
        let mut keeper = JoinSet::new();
        keeper.spawn(close_ports_on_exit(server, ports));
        self.open.insert(address.clone(), keeper);
        Ok(())
    }
}

impl std::fmt::Debug for Listeners {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let open: Vec<&Address> = self.open.keys().collect();
        f.debug_struct("Listeners").field("hub", &self.hub).field("open", &open).finish_non_exhaustive()
    }
}

/// Returns `count` loopback addresses that are currently free.
///
/// # Errors
/// Fails if no port is available.
pub fn free_addresses(count: usize) -> io::Result<Vec<Address>> {
    // Hold all the listeners at once, so that the ports differ.
    let held: Vec<StdListener> =
        (0..count).map(|_| StdListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    held.iter().map(|listener| Ok(Address::new(listener.local_addr()?.to_string()))).collect()
}

/// Returns `count` loopback addresses for servers that start later, or that restart.
///
/// While the sockets are kept, Linux gives these ports to no outgoing connection and to no program that asks
/// for any free port. A server can listen there if it sets `SO_REUSEADDR`, and until then connections are
/// refused.
pub fn reserve_addresses(count: usize) -> io::Result<(Vec<TcpSocket>, Vec<Address>)> {
    let reserve = |_| {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        bind_any_port(socket)
    };
    (0..count).map(reserve).collect()
}

async fn serve_ports(server: &Arc<NodeServer>, view: &ProcessView) -> io::Result<JoinSet<()>> {
    let mut tasks = JoinSet::new();

    // The two addresses are the same unless the node has `--sql-addr`.
    for address in BTreeSet::from([&view.address, &view.sql_address]) {
        let listener = bind(address).await?;
        let server = Arc::clone(server);
        let port = if *address == view.sql_address { Port::Sql } else { Port::Rpc };
        tasks.spawn(accept_forever(listener, move |stream| {
            Arc::clone(&server).serve_sql_or_rpc(stream, port)
        }));
    }

    if let Some(address) = &view.http_address {
        let listener = bind(address).await?;
        let server = Arc::clone(server);
        tasks.spawn(accept_forever(listener, move |stream| Arc::clone(&server).serve_http(stream)));
    }
    Ok(tasks)
}

async fn close_ports_on_exit(server: Arc<NodeServer>, mut ports: JoinSet<()>) {
    while server.publish_phase().is_some_and(|view| !matches!(view.phase, Phase::Exited { .. })) {
        server.hub().tick().await;
    }

    // Give the last replies time to reach the clients.
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    ports.shutdown().await;
}

async fn bind(address: &Address) -> io::Result<TcpListener> {
    let address = socket_address(address.as_str());
    TcpListener::bind(address.ok_or(io::ErrorKind::InvalidInput)?).await
}

async fn accept_forever<F>(listener: TcpListener, serve: impl Fn(tokio::net::TcpStream) -> F + Send)
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    // Dropping this set with the listener closes all connections.
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    let _ = stream.set_nodelay(true);
                    let connection = serve(stream);
                    // Ignore errors: they mean a broken connection, which the client notices itself.
                    connections.spawn(async move { drop(connection.await) });
                }
                Err(_) => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
            },
            // Forget the connections that have ended.
            Some(_) = connections.join_next() => {}
        }
    }
}
