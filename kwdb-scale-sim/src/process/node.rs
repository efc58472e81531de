//! A node's process. It parses the command line of `kwbase start`, opens its ports and stores, registers with
//! the lab, and forwards bytes between its clients and the lab until it is stopped.

use std::env;
use std::fs;
use std::io;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use kwdb_scale_core::start_command::BACKGROUND;
use tokio::io::{AsyncWrite, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::lab::LabAddress;
use super::store::Store;
use super::wire::{
    Ask, NodeCerts, NodeEvent, NodeSignal, Registration, ReportedCommand, send, spawn_receiver,
};
use super::{READY_ADDRESS_VARIABLE, client, print, socket_address};
use crate::cli::StartArgs;

pub(crate) fn main(lab: &Path, args: &[String]) -> i32 {
    let command = args.first().map(String::as_str).unwrap_or_default();
    if args.iter().any(|arg| arg == "--help" || arg == "-h") {
        return client::main(args);
    }

    let insecure = args.iter().any(|arg| arg == "--insecure" || arg == "--insecure=true");
    let start = match StartArgs::parse(args) {
        Ok(start) => start,
        // Errors from the server, unlike usage errors, are printed in a box after the insecure warning.
        Err(message) if message.starts_with("--brpc-addr") => {
            if insecure {
                eprint!("{}", insecure_warning("127.0.0.1"));
            }
            return fail_boxed(command, &format!("failed to start server: {message}"));
        }
        Err(message) => {
            eprintln!("Usage:\n  kwbase {command} [flags]\n\nERROR: {message}");
            return report_failure(command);
        }
    };

    // A real node panics with this text, but only after it has got its id.
    if lacks_brpc_host(args) {
        return fail_boxed(command, "failed create tsEngine, err: open TSEngineImpl Error!");
    }

    let is_background_child = || env::var_os(READY_ADDRESS_VARIABLE).is_some();
    if start.background && !is_background_child() {
        return match start_in_background(args) {
            Ok(code) => code,
            Err(error) => {
                eprintln!("ERROR: {error}");
                report_failure(command)
            }
        };
    }
    if insecure {
        eprint!("{}", insecure_warning(start.listen.host()));
    }
    open_and_run(lab, args, &start).unwrap_or_else(|message| fail_boxed(command, &message))
}

fn open_and_run(lab: &Path, args: &[String], start: &StartArgs) -> Result<i32, String> {
    let certs = start.certs_dir.as_deref().map(read_certs).transpose();
    let certs = certs.map_err(|message| {
        format!(
            "cannot load certificates.\nCheck your certificate settings, set --certs-dir, or use --insecure for \
             insecure clusters.\n\nfailed to start server: {message}"
        )
})?;

    let mut stores = Vec::new();
    for path in &start.stores {
        let path = std::path::absolute(path).map_err(|error| error.to_string())?;
        stores.push(Store::open(&path)?);
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    runtime.block_on(run(lab, args, start, certs, &mut stores))
}

/// Re-executes this program as a child. Returns 0 once the child is ready, or its exit code if it exits
/// first.
fn start_in_background(args: &[String]) -> io::Result<i32> {
    // The child reports that it is ready by connecting to this port.
    let ready = StdListener::bind("127.0.0.1:0")?;
    ready.set_nonblocking(true)?;
    // As with the real kwbase, the child inherits the file descriptors, so a caller's pipe stays open.
    let mut child = Command::new(env::current_exe()?)
        .args(args)
        .env(READY_ADDRESS_VARIABLE, ready.local_addr()?.to_string())
        .spawn()?;

    loop {
        if ready.accept().is_ok() {
            return Ok(0);
        }
        if let Some(status) = child.try_wait()? {
            return Ok(status.code().unwrap_or(1));
        }
        thread::sleep(Duration::from_millis(5));
    }
}

/// Opens the ports, registers with the lab, and serves clients until the node exits. Returns the exit code.
async fn run(
    lab: &Path,
    args: &[String],
    start: &StartArgs,
    certs: Option<NodeCerts>,
    stores: &mut [Store],
) -> Result<i32, String> {
    let listen = bind("--listen-addr", start.listen.as_str()).await?;
    let sql = match &start.sql {
        Some(sql) if *sql != start.listen => Some(bind("--sql-addr", sql.as_str()).await?),
        _ => None,
    };
    let http = bind("--http-addr", start.http.as_str()).await?;
    // The simulator has no brpc protocol. The port only accepts connections, as the real one does.
    if let Some(address) = brpc_address(args, start.listen.host()) {
        let brpc = bind("--brpc-addr", &address).await?;
        tokio::spawn(accept_and_close(brpc));
    }

    let lab =
        LabAddress::read(lab).map_err(|error| format!("no lab is running in {}: {error}", lab.display()))?;
    let registration = registration(args, stores, certs);
    let stream = lab.ask(Ask::Node(Box::new(registration))).await.map_err(|error| format!("lab: {error}"))?;
    let (from_lab, to_lab) = tokio::io::split(stream);
    let mut events = spawn_receiver::<_, NodeEvent>(BufReader::new(from_lab));

    let process = match events.recv().await {
        Some(NodeEvent::Accepted(process)) => process,
        Some(NodeEvent::Exit { code, message }) => return Ok(report_exit(&message, code)),
        _ => return Err("the lab has ended".to_owned()),
    };
    write_address_and_pid_files(start, stores).map_err(|error| error.to_string())?;

    let mut ports = Ports::new(lab);
    // `Ask::Sql` stands for the main port, which also serves RPC.
    ports.serve(listen, move || Ask::Sql(process));
    if let Some(sql) = sql {
        ports.serve(sql, move || Ask::SqlOnly(process));
    }
    ports.serve(http, move || Ask::Http(process));

    follow_events_and_signals(events, to_lab, ports, start, stores).await
}

async fn accept_and_close(listener: TcpListener) {
    while let Ok((connection, _)) = listener.accept().await {
        drop(connection);
    }
}

fn registration(args: &[String], stores: &[Store], certs: Option<NodeCerts>) -> Registration {
    Registration {
        args: args.to_vec(),
        reported_command: reported_command(args),
        stores: stores.iter().map(Store::name).collect(),
        cluster: stores.iter().find_map(Store::cluster),
        has_mode: stores.first().is_some_and(Store::has_mode),
        has_lost_rows: stores.iter().any(Store::has_lost_rows),
        certs,
    }
}

/// Acts on the lab's events and passes signals on to it, until the node exits. Returns the exit code.
async fn follow_events_and_signals(
    mut events: mpsc::Receiver<NodeEvent>,
    mut to_lab: impl AsyncWrite + Unpin,
    ports: Ports,
    start: &StartArgs,
    stores: &mut [Store],
) -> Result<i32, String> {
    let mut terminate = signal(SignalKind::terminate()).map_err(|error| error.to_string())?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(|error| error.to_string())?;
    let mut hangup = signal(SignalKind::hangup()).map_err(|error| error.to_string())?;

    let mut stopping = false;
    loop {
        let event = tokio::select! {
            event = events.recv() => event,
            Some(()) = hangup.recv() => {
                log(stores, "hangup received, flushing logs");
                reload_certificates(start, stores, &mut to_lab).await;
                continue;
            }
            () = either_signal(&mut terminate, &mut interrupt) => {
                // The first signal starts a drain, which may never finish. A second signal exits.
                if stopping {
                    return Ok(1);
                }
                stopping = true;
                log(stores, "initiating graceful shutdown of server");
                // If the lab is gone, the next read of its events reports that.
                let _ = send(&mut to_lab, &NodeSignal::Terminate).await;
                continue;
            }
        };

        match event {
            Some(NodeEvent::Ready) => report_ready_to_parent(),
            Some(NodeEvent::Waiting) => print("", WAITING),
            Some(NodeEvent::Joined { status, cluster, node, writes_mode }) => {
                let mode = writes_mode.then_some(start.mode.as_str());
                for store in stores.iter_mut() {
                    store.record_join(&cluster, mode).map_err(|error| error.to_string())?;
                }
                // KWDB opens this port last. The simulator has no MySQL protocol.
                if let Some(mysql) = &start.mysql {
                    tokio::spawn(accept_and_close(bind("--mysql-addr", mysql.as_str()).await?));
                }
                announce_startup(start, stores, &status, &cluster, node);
            }
            Some(NodeEvent::Exit { code, message }) => {
                ports.close().await;
                if code == 0 {
                    log(stores, "server drained and shutdown completed");
                }
                return Ok(report_exit(&message, code));
            }
            Some(NodeEvent::Accepted(_)) => {}
            // The lab has ended.
            None => return Ok(1),
        }
    }
}

async fn either_signal(first: &mut Signal, second: &mut Signal) {
    tokio::select! {
        _ = first.recv() => {}
        _ = second.recv() => {}
    }
}

async fn reload_certificates(start: &StartArgs, stores: &[Store], to_lab: &mut (impl AsyncWrite + Unpin)) {
    match start.certs_dir.as_deref().map(read_certs) {
        Some(Ok(certs)) => {
            let _ = send(to_lab, &NodeSignal::Certificates(certs)).await;
            log(stores, "successfully reloaded certificates");
        }
        Some(Err(why)) => log(stores, &format!("could not reload certificates: {why}")),
        None => {}
    }
}

/// Returns the command line and environment as `kv_node_status` shows them. A background node is re-executed
/// without `--background` and with an extra variable.
fn reported_command(args: &[String]) -> ReportedCommand {
    let program = env::var(super::PROGRAM).unwrap_or_else(|_| "kwbase".to_owned());
    let args = args.iter().filter(|arg| *arg != "--background" && !arg.starts_with("--background="));
    let command_line = std::iter::once(program).chain(args.cloned()).collect();

    // `READY_ADDRESS_VARIABLE` is set only for a node in the background.
    let background = env::var_os(READY_ADDRESS_VARIABLE).map(|_| format!("{BACKGROUND}=1"));
    let kwbase_variables = env::vars_os().filter_map(|(name, value)| {
        let name = name.to_str().filter(|name| name.starts_with("KWBASE_"))?;
        Some(format!("{name}={}", value.to_string_lossy()))
    });
    let environment = background.into_iter().chain(kwbase_variables).collect();
    (command_line, environment)
}

struct Ports {
    listeners: JoinSet<()>,
    /// Every connection holds a clone of the sender, so the channel closes when all have ended.
    connection_guard: mpsc::Sender<()>,
    connections_ended: mpsc::Receiver<()>,
    lab: LabAddress,
}

impl Ports {
    fn new(lab: LabAddress) -> Self {
        let (connection_guard, connections_ended) = mpsc::channel(1);
        Self { listeners: JoinSet::new(), connection_guard, connections_ended, lab }
    }

    /// Accepts clients in a background task and forwards their bytes to the lab. `ask` makes the first line
    /// of each connection, which tells the lab the node and the port.
    fn serve(&mut self, listener: TcpListener, ask: impl Fn() -> Ask + Send + 'static) {
        let lab = self.lab.clone();
        // Each connection holds a clone of this, so that closing the ports can wait for it.
        let guard = self.connection_guard.clone();
        self.listeners.spawn(async move {
            loop {
                let Ok((client, _)) = listener.accept().await else {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    continue;
                };
                tokio::spawn(forward_to_lab(client, lab.clone(), ask(), guard.clone()));
            }
        });
    }

    /// Stops accepting clients, and waits briefly for the last replies to reach the connected ones.
    async fn close(mut self) {
        self.listeners.shutdown().await;
        drop(self.connection_guard);
        let _ = tokio::time::timeout(Duration::from_millis(500), self.connections_ended.recv()).await;
    }
}

async fn forward_to_lab(mut client: TcpStream, lab: LabAddress, ask: Ask, guard: mpsc::Sender<()>) {
    if let Ok(mut stream) = lab.ask(ask).await {
        let _ = client.set_nodelay(true);
        let _ = tokio::io::copy_bidirectional(&mut client, &mut stream).await;
    }
    drop(guard);
}

/// Binds the address of `flag`. The error is the real kwbase's message.
async fn bind(flag: &str, address: &str) -> Result<TcpListener, String> {
    let Some(resolved) = socket_address(address) else {
        let name = address.rsplit_once(':').map_or(address, |(name, _)| name);
        return Err(format!("failed to start server: invalid {flag}: lookup {name}: no such host"));
    };
    TcpListener::bind(resolved).await.map_err(|error| {
        let text = match error.kind() {
            io::ErrorKind::AddrInUse => "bind: address already in use".to_owned(),
            io::ErrorKind::AddrNotAvailable => "bind: cannot assign requested address".to_owned(),
            _ => error.to_string(),
        };
        format!("kwbase server exited with error: consider changing the port via {flag}: listen tcp {address}: {text}")
    })
}

/// Returns the address to bind for `--brpc-addr`, if given. Without a host, it has the node's listen host.
fn brpc_address(args: &[String], host: &str) -> Option<String> {
    let address = StartArgs::flag_value(args, "brpc-addr")?;
    match port_without_host(&address) {
        Some(port) => Some(format!("{host}:{port}")),
        None => Some(address),
    }
}

fn lacks_brpc_host(args: &[String]) -> bool {
    let Some(brpc) = StartArgs::flag_value(args, "brpc-addr") else { return false };
    let listen = StartArgs::flag_value(args, "listen-addr");
    port_without_host(&brpc).is_some() && listen.is_none_or(|listen| listen.starts_with(':'))
}

fn port_without_host(brpc: &str) -> Option<&str> {
    brpc.strip_prefix(':').or_else(|| brpc.strip_prefix("0.0.0.0:"))
}

fn read_certs(dir: &str) -> Result<NodeCerts, String> {
    let dir = match (dir.strip_prefix("~/"), env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => PathBuf::from(dir),
    };
    let read = |what: &str, file: &str| {
        fs::read_to_string(dir.join(file)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => format!("problem with {what} certificate: not found"),
            _ => format!("problem with {what} certificate: {error}"),
        })
    };
    Ok(NodeCerts {
        ca: read("CA", "ca.crt")?,
        cert: read("node", "node.crt")?,
        key: read("node", "node.key")?,
    })
}

fn write_address_and_pid_files(start: &StartArgs, stores: &[Store]) -> io::Result<()> {
    if let Some(store) = stores.first() {
        store.write("kwbase.listen-addr", start.listen.as_str())?;
        store.write("kwbase.advertise-addr", start.advertise.as_str())?;
        store.write("kwbase.sql-addr", start.sql.as_ref().unwrap_or(&start.listen).as_str())?;
        store.write("kwbase.advertise-sql-addr", start.sql.as_ref().unwrap_or(&start.advertise).as_str())?;
        store.write("kwbase.http-addr", start.http.as_str())?;
    }
    if let Some(path) = &start.pid_file {
        fs::write(path, format!("{}\n", std::process::id()))?;
    }
    Ok(())
}

fn report_ready_to_parent() {
    let parent = env::var(READY_ADDRESS_VARIABLE).ok().and_then(|address| address.parse::<SocketAddr>().ok());
    if let Some(address) = parent {
        // Ignore errors: the parent may already have exited.
        let _ = std::net::TcpStream::connect(address);
    }
}

/// Logs the summary of a node that has joined. A node in the foreground also prints it.
fn announce_startup(start: &StartArgs, stores: &[Store], status: &str, cluster: &str, node: u32) {
    let paths = start.stores.iter().enumerate().map(|(index, path)| {
        let label = format!("store[{index}]:");
        format!("{label:<21}path={path}\n")
    });
    let summary = format!(
        "KWDB node starting at {} (took 0.2s)\n\
         build:               V3.4.0 @ 2026/12/23 12:00:00 (go1.19.8)\n\
         sql:                 postgresql://root@{}\n\
         {}\
         status:              {status}\n\
         clusterID:           {cluster}\n\
         nodeID:              {node}",
        jiff::Timestamp::now().strftime("%Y-%m-%d %H:%M:%S.%f +0000 UTC"),
        start.sql.as_ref().unwrap_or(&start.advertise),
        paths.collect::<String>(),
    );

    log(stores, &format!("[config] clusterID: {cluster}"));
    log(stores, &format!("node startup completed:\n{summary}"));
    let is_in_foreground = env::var_os(READY_ADDRESS_VARIABLE).is_none();
    if is_in_foreground {
        print(&format!("{summary}\n"), "");
    }
}

fn log(stores: &[Store], text: &str) {
    if let Some(store) = stores.first() {
        store.log(text);
    }
}

const WAITING: &str = "*\n* INFO: initial startup completed.\n\
    * Node will now attempt to join a running cluster, or wait for `kwbase init`.\n\
    * Client connections will be accepted after this completes successfully.\n\
    * Check the log file(s) for progress. \n*\n";

fn insecure_warning(host: &str) -> String {
    format!(
        "*\n* WARNING: RUNNING IN INSECURE MODE!\n* \n\
         * - Your cluster is open for any client that can access {host}.\n\
         * - Any user, even root, can log in without providing a password.\n\
         * - Any user, connecting as root, can read or write any data in your cluster.\n\
         * - There is no network encryption nor authentication, and thus no confidentiality.\n* \n\
         * Check out how to secure your cluster on KWDB website\n*\n"
    )
}

fn report_exit(message: &str, code: i32) -> i32 {
    if !message.is_empty() {
        // The real one prints this on standard output.
        print(&format!("{message}\n"), "");
    }
    code
}

fn fail_boxed(command: &str, message: &str) -> i32 {
    eprintln!("*\n* ERROR: ERROR: {}\n*\nERROR: {message}", message.replace('\n', "\n* "));
    report_failure(command)
}

fn report_failure(command: &str) -> i32 {
    eprintln!("Failed running \"{command}\"");
    1
}
