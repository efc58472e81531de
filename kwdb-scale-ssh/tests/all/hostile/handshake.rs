//! Tests the limit on concurrent handshakes, and servers that refuse or never finish a handshake.

use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kwdb_scale_core::ports::{Command, HostTransport, PortErrorKind};
use kwdb_scale_core::topology::HostName;
use kwdb_scale_ssh::{HostKeyPolicy, KeyFile, SshHost, SshLimits, SshTransport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::server::{Behaviour, Host, Server};
use super::{NORMAL_OUTPUT, assert_prog_fails, n1, run_prog, transport};
use crate::idle_time::count_only_idle_time;

/// Makes the server's host key valid for all host names that match `pattern`, and for no others.
fn trust_server_as(server: &Server, pattern: &str) {
    let entry = std::fs::read_to_string(server.path("known_hosts")).unwrap();
    let (_address, key) = entry.split_once(' ').unwrap();
    std::fs::write(server.path("known_hosts"), format!("{pattern} {key}")).unwrap();
}

#[tokio::test]
async fn concurrent_handshakes_are_limited_across_hosts() {
    let mut host = Host::new(Behaviour::Normal);
    // Each login waits at this closed gate. `logins` counts those in progress, and their maximum.
    host.gate = Arc::new(Semaphore::new(0));
    let gate = Arc::clone(&host.gate);
    let logins = Arc::clone(&host.logins);
    let server = Server::start(host).await;

    // Six hosts lead to the one server. Each has its own name in known_hosts, and so its own connection.
    trust_server_as(&server, "host*");
    let names: Vec<String> = (0..6).map(|i| format!("host{i}")).collect();
    let hosts = names.iter().map(|n| (HostName::from(n.as_str()), server.host().known_as(n.as_str())));
    let mut limits = SshLimits::default();
    limits.handshakes = 2;
    let ssh = SshTransport::with_limits(hosts, limits).unwrap();

    let runs: Vec<_> = names
        .into_iter()
        .map(|name| {
            let ssh = ssh.clone();
            tokio::spawn(async move { ssh.run(&name.into(), &Command::new(["prog"])).await })
        })
        .collect();

    // This is idle time, so every handshake that is allowed to begin reaches the gate.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(logins.now.load(Ordering::SeqCst), limits.handshakes);

    let enough_for_all = 1000;
    gate.add_permits(enough_for_all);
    for run in runs {
        run.await.unwrap().unwrap();
    }

    assert_eq!(logins.most.load(Ordering::SeqCst), limits.handshakes, "the peak of concurrent logins");
}

/// Starts a server that closes its first `connections` before the handshake, as an sshd over its
/// `MaxStartups` does.
async fn busy_server_that_turns_away(connections: usize) -> Server {
    let mut host = Host::new(Behaviour::Normal);
    host.connections_to_turn_away = connections;
    Server::start(host).await
}

#[tokio::test]
async fn connecting_is_retried_when_the_server_has_too_many_logins() {
    let turned_away = 3;
    let server = busy_server_that_turns_away(turned_away).await;

    assert_eq!(run_prog(&server.transport()).await.unwrap(), NORMAL_OUTPUT);
    assert_eq!(server.connections.load(Ordering::SeqCst), turned_away + 1);
}

#[tokio::test]
async fn the_error_for_a_server_that_stays_busy_names_max_startups() {
    let server = busy_server_that_turns_away(usize::MAX).await;

    let text = assert_prog_fails(&server.transport(), PortErrorKind::Unreachable).await;
    assert!(text.contains("MaxStartups"), "{text}");
    assert!(!text.contains("not an SSH server"), "{text}");
    assert!(server.connections.load(Ordering::SeqCst) > 1, "the client has tried again");

    // The same holds if the deadline expires before the last retry.
    let hurried = Command::new(["prog"]).deadline(Duration::from_millis(700));
    let error = server.transport().run(&n1(), &hurried).await.unwrap_err();
    assert!(error.to_string().contains("MaxStartups"), "{}", error.chain());
}

/// Starts a plain TCP server that handles each connection with `serve`, and returns a transport to it.
async fn start_tcp_server<F, Fut>(serve: F) -> (SshTransport, JoinHandle<()>, tempfile::TempDir)
where
    F: Fn(TcpStream) -> Fut + Send + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let task = tokio::spawn(async move {
        let mut running = tokio::task::JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            running.spawn(serve(stream));
        }
    });
    let dir = tempfile::tempdir().unwrap();
    let policy = HostKeyPolicy::Strict { files: vec![dir.path().join("known_hosts")] };
    let host = SshHost::new("127.0.0.1", "me", policy).port(port).login(KeyFile::new(Path::new("id")));
    (transport(host), task, dir)
}

#[tokio::test]
async fn a_non_ssh_server_is_reported_without_retries() {
    count_only_idle_time();

    // The error quotes the server's first line without its control characters.
    for (reply, shown) in [
        ("HTTP/1.1 400 Bad \u{1b}[2JRequest\r\nConnection: close\r\n\r\n", "'HTTP/1.1 400 Bad [2JRequest'"),
        ("\0\u{1}", "''"),
    ] {
        let connections = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&connections);
        let (ssh, task, _dir) = start_tcp_server(move |mut stream| {
            counted.fetch_add(1, Ordering::SeqCst);
            async move {
                // Such a server reads the request first.
                let _ = stream.read(&mut [0; 256]).await;
                let _ = stream.write_all(reply.as_bytes()).await;
            }
        })
        .await;

        let text = assert_prog_fails(&ssh, PortErrorKind::Unreachable).await;
        assert!(text.contains("is not an SSH server"), "{text}");
        assert!(text.contains(shown), "{text}");
        assert_eq!(connections.load(Ordering::SeqCst), 1);
        task.abort();
    }
}

#[tokio::test]
async fn servers_that_send_nothing_or_garbage_are_unreachable() {
    let (silent, task, _dir) = start_tcp_server(|stream| async move {
        pending::<()>().await;
        drop(stream);
    })
    .await;
    assert_prog_fails(&silent, PortErrorKind::Unreachable).await;
    task.abort();

    let banner_line = "no end\r\n";
    let another_protocol = "HTTP/1.1 400 Bad Request\r\n\r\n";
    let old_version = "SSH-1.5-old\r\n";
    let garbage_after_the_version = "SSH-2.0-x\r\n\0\0\0\x0c\x0a\x14";
    for text in [banner_line, another_protocol, old_version, garbage_after_the_version] {
        let (flood, task, _dir) = start_tcp_server(move |mut stream| async move {
            while stream.write_all(text.as_bytes()).await.is_ok() {
                tokio::task::yield_now().await;
            }
        })
        .await;
        assert_prog_fails(&flood, PortErrorKind::Unreachable).await;
        task.abort();
    }
}

#[tokio::test]
async fn a_handshake_that_trickles_in_times_out() {
    // The version, then the start of a 4 KiB packet.
    let begin = b"SSH-2.0-x\r\n\0\0\x10\0\x04\x14";
    let (slow, task, _dir) = start_tcp_server(move |mut stream| async move {
        for byte in begin.iter().chain(std::iter::repeat(&0)) {
            if stream.write_all(&[*byte]).await.is_err() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;

    assert_prog_fails(&slow, PortErrorKind::Unreachable).await;
    task.abort();
}
