//! The `kwbase` client commands. Like the real ones they connect to the node that `--host` names, and then
//! send it their command line. Commands that need no connection (`version`, help, a usage error) or fail to
//! connect are answered locally.

use std::env;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::socket_address;
use super::wire::{CLIENT_MAGIC, ClientEvent, ClientHello, receive, send};
use super::{command, print};
use crate::pgwire::Stream;

/// `KWBASE_CONNECT_TIMEOUT`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) fn main(args: &[String]) -> i32 {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("ERROR: {error}");
            return 1;
        }
    };

    loop {
        // A command that needs no server takes the same path as one whose server is down.
        let answer = if needs_connection(args) {
            runtime.block_on(run_on_node(args))
        } else {
            Err(Failure::Unreachable)
        };
        match answer {
            Ok(code) => return code,
            // Without a server, run the command against an empty model. That prints the help, the usage
            // error, or the message for a server that is down.
            Err(Failure::Unreachable) => {
                let reply = command::run_locally(args);
                print(&reply.stdout, &reply.stderr);
                match reply.exit {
                    Some(code) => return code,
                    // `init` retries until its server is up.
                    None => thread::sleep(Duration::from_secs(1)),
                }
            }
            Err(Failure::Text(text)) => {
                eprintln!("ERROR: {text}\nFailed running \"{}\"", command_name(args));
                return 1;
            }
        }
    }
}

enum Failure {
    /// Nothing listens there.
    Unreachable,
    /// The message to print after `ERROR: `.
    Text(String),
}

fn needs_connection(args: &[String]) -> bool {
    let asks_for_help = args.iter().any(|arg| arg == "--help" || arg == "-h");
    match args.first().map(String::as_str) {
        Some("init" | "quit" | "sql") => !asks_for_help,
        Some("node") => !asks_for_help && args.get(1).is_some_and(|sub| !sub.starts_with('-')),
        _ => false,
    }
}

/// The command without its flags and arguments, as `Failed running` names it.
fn command_name(args: &[String]) -> String {
    let words = if args.first().is_some_and(|arg| arg == "node") { 2 } else { 1 };
    args.iter().take(words).cloned().collect::<Vec<_>>().join(" ")
}

/// Returns `true` for commands that use SQL. The others use RPC and have different error messages.
fn is_sql(args: &[String]) -> bool {
    matches!(command_name(args).as_str(), "node status" | "node ls" | "sql")
}

/// Runs the command on the node that it names, and returns the exit code.
async fn run_on_node(args: &[String]) -> Result<i32, Failure> {
    let address = server_address(args);
    let connector = if is_insecure(args) { None } else { Some(tls_connector(args)?) };

    let target = socket_address(&address).ok_or(Failure::Unreachable)?;
    let Ok(Ok(stream)) = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(target)).await else {
        return Err(Failure::Unreachable);
    };

    let hello = ClientHello { args: args.to_vec(), terminal: io::stdout().is_terminal() };
    let conversation = match &connector {
        None => converse(stream, &hello).await,
        Some(connector) => {
            let handshake = connector.connect(ServerName::IpAddress(target.ip().into()), stream);
            match tokio::time::timeout(CONNECT_TIMEOUT, handshake).await {
                Ok(Ok(stream)) => converse(stream, &hello).await,
                Ok(Err(error)) => return Err(Failure::Text(handshake_message(&error))),
                Err(_) => Conversation::Silent,
            }
        }
    };

    match conversation {
        Conversation::Ended(code) => Ok(code),
        Conversation::Refused if connector.is_none() => Err(Failure::Text(needs_tls_message(args))),
        // TLS 1.2 verifies the client's certificate during the handshake, so this is not a rejection of it.
        Conversation::Refused | Conversation::Lost => Err(Failure::Text(connection_lost_message())),
        Conversation::Silent => Err(Failure::Text(timeout_message(&address))),
    }
}

fn flag_or_variable(args: &[String], flag: &str, variable: &str) -> Option<String> {
    let prefix = format!("{flag}=");
    if let Some(value) = args.iter().find_map(|arg| arg.strip_prefix(prefix.as_str())) {
        return Some(value.to_owned());
    }
    if let Some(index) = args.iter().position(|arg| arg == flag)
        && let Some(value) = args.get(index + 1)
    {
        return Some(value.clone());
    }
    env::var(variable).ok()
}

fn server_address(args: &[String]) -> String {
    let from_url = flag_or_variable(args, "--url", "KWBASE_URL").and_then(|url| host_of_url(&url));
    let host = from_url.or_else(|| flag_or_variable(args, "--host", "KWBASE_HOST")).unwrap_or_default();

    match host.rsplit_once(':') {
        Some(("", port)) if !port.is_empty() => format!("127.0.0.1:{port}"),
        Some((name, port)) if !port.is_empty() => format!("{name}:{port}"),
        _ if host.is_empty() => "127.0.0.1:26257".to_owned(),
        _ => format!("{}:26257", host.trim_end_matches(':')),
    }
}

fn host_of_url(url: &str) -> Option<String> {
    let (_scheme, rest) = url.split_once("://")?;
    let user_and_host = rest.split(['/', '?']).next()?;
    user_and_host.rsplit('@').next().map(str::to_owned)
}

fn is_insecure(args: &[String]) -> bool {
    args.iter().any(|arg| arg == "--insecure" || arg == "--insecure=true")
        || env::var("KWBASE_INSECURE").is_ok_and(|value| value == "true")
}

fn certs_dir(args: &[String]) -> PathBuf {
    match flag_or_variable(args, "--certs-dir", "KWBASE_CERTS_DIR") {
        Some(dir) => PathBuf::from(dir),
        None => env::home_dir().map(|home| home.join(".kwbase-certs")).unwrap_or_default(),
    }
}

fn server_lacks_tls(error: &io::Error) -> bool {
    let tls = error.get_ref().and_then(|source| source.downcast_ref::<rustls::Error>());
    error.kind() == io::ErrorKind::UnexpectedEof || matches!(tls, Some(rustls::Error::InvalidMessage(_)))
}

enum Conversation {
    Ended(i32),
    /// The server closed the connection without replying.
    Refused,
    /// The server did not reply within the connection timeout.
    Silent,
    /// The server closed the connection before the command finished.
    Lost,
}

/// Sends the command line to the node, and prints the output that comes back.
async fn converse<S: Stream>(stream: S, hello: &ClientHello) -> Conversation {
    let mut stream = BufReader::new(stream);
    if stream.write_all(CLIENT_MAGIC).await.is_err() || send(&mut stream, hello).await.is_err() {
        return Conversation::Refused;
    }
    match tokio::time::timeout(CONNECT_TIMEOUT, receive::<_, ClientEvent>(&mut stream)).await {
        Ok(Ok(Some(ClientEvent::Accepted))) => {}
        Ok(_) => return Conversation::Refused,
        Err(_) => return Conversation::Silent,
    }

    while let Ok(Some(event)) = receive::<_, ClientEvent>(&mut stream).await {
        match event {
            ClientEvent::Exit(code) => return Conversation::Ended(code),
            ClientEvent::Stdout(text) => print(&text, ""),
            ClientEvent::Stderr(text) => print("", &text),
            ClientEvent::Accepted => {}
        }
    }
    Conversation::Lost
}

/// Returns a TLS connector with root's certificate, or else with the node's.
fn tls_connector(args: &[String]) -> Result<TlsConnector, Failure> {
    let dir = certs_dir(args);
    let roots = read_authorities(&dir).ok_or_else(|| missing_certificate("CA"))?;

    let pair =
        read_certificate_and_key(&dir, "client.root").or_else(|| read_certificate_and_key(&dir, "node"));
    let Some((chain, key)) = pair else {
        if is_sql(args) {
            // The real kwbase prompts for a password, and fails because there is no terminal.
            print("Enter password: ", "");
            return Err(Failure::Text("inappropriate ioctl for device".to_owned()));
        }
        return Err(missing_certificate("user"));
    };

    let config = ClientConfig::builder_with_provider(kwdb_scale_tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS12])
        .map(|builder| builder.with_root_certificates(roots))
        .and_then(|builder| builder.with_client_auth_cert(chain, key));
    match config {
        Ok(config) => Ok(TlsConnector::from(Arc::new(config))),
        Err(error) => Err(Failure::Text(format!("cannot load certificates.\n\n{error}"))),
    }
}

fn read_authorities(dir: &Path) -> Option<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(&dir.join("ca.crt"))? {
        roots.add(certificate).ok()?;
    }
    Some(roots)
}

fn read_certificate_and_key(
    dir: &Path,
    name: &str,
) -> Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
    let chain = read_certificates(&dir.join(format!("{name}.crt")))?;
    let key = PrivateKeyDer::from_pem_file(dir.join(format!("{name}.key"))).ok()?;
    Some((chain, key))
}

fn read_certificates(file: &Path) -> Option<Vec<CertificateDer<'static>>> {
    let certificates = CertificateDer::pem_file_iter(file).ok()?;
    certificates.collect::<Result<Vec<_>, _>>().ok()
}

fn missing_certificate(owner: &str) -> Failure {
    Failure::Text(format!(
        "cannot load certificates.\nCheck your certificate settings, set --certs-dir, or use --insecure for \
         insecure clusters.\n\nproblem with {owner} certificate: not found"
    ))
}

fn needs_tls_message(args: &[String]) -> String {
    if is_sql(args) {
        return "password authentication failed for user root".to_owned();
    }
    format!(
        "server closed the connection.\nIs this a KwDB node?\n\nIf the node is configured to require secure \
         connections,\nremove --insecure and configure secure credentials instead.\n\n{}",
        heartbeat_message("connection closed")
    )
}

fn handshake_message(error: &io::Error) -> String {
    if server_lacks_tls(error) {
        "cannot establish secure connection to insecure server.\nMaybe use --insecure?\n\n\
         SSL is not enabled on the server"
            .to_owned()
    } else {
        format!("SSL authentication error while connecting.\n\n{error}")
    }
}

fn heartbeat_message(why: &str) -> String {
    format!(
        "Failed to connect to the node: initial connection heartbeat failed: rpc error: code = Unavailable desc = \
         all SubConns are in TransientFailure, latest connection error: {why}"
    )
}

fn timeout_message(address: &str) -> String {
    format!(
        "cannot dial server.\nIs the server running?\nIf the server is running, check --host client-side and \
         --advertise server-side.\n\nread tcp {address}: i/o timeout"
    )
}

fn connection_lost_message() -> String {
    "rpc error: code = Unavailable desc = transport is closing".to_owned()
}
