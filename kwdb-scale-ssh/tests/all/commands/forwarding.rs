//! Tests port probes and jump hosts, which use TCP forwarding.

use kwdb_scale_core::ports::{HostTransport, PortErrorKind, PortState};
use kwdb_scale_core::topology::Address;
use kwdb_scale_sim::process::refusing_address;
use kwdb_scale_ssh::{HostKeyPolicy, KeyFile, SshHost, SshTransport};

use super::command;
use crate::DEFAULT_CONFIG;
use crate::sshd::{PATIENCE, Sshd, installed, n1, sh, transport, user};

const CLOSED_PORT: u16 = 1;
const CLOSED_ADDRESS: &str = "127.0.0.1:1";

#[tokio::test]
#[ignore = "needs sshd"]
async fn without_tcp_forwarding_probes_use_bash_and_jumps_fail() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "AllowTcpForwarding no");
    let ssh = sshd.transport();
    let probe = async |address: String| ssh.probe(&n1(), &address.into(), PATIENCE).await;

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // The probe falls back to the host's bash.
    assert_eq!(probe(address).await.unwrap(), PortState::Open);
    let (_taken, address) = refusing_address().unwrap();
    assert_eq!(probe(address.to_string()).await.unwrap(), PortState::Closed);

    // With neither forwarding nor bash on the `PATH`, the host cannot probe at all.
    let without_bash = Sshd::start(
        &program,
        r#"AllowTcpForwarding no
ForceCommand PATH=/nonexistent; eval "$SSH_ORIGINAL_COMMAND""#,
    );
    let error = without_bash.transport().probe(&n1(), &CLOSED_ADDRESS.into(), PATIENCE).await.unwrap_err();
    assert!(!error.to_string().is_empty(), "the error has a message");

    // A jump has no such fallback.
    let error = transport(sshd.host().port(CLOSED_PORT).via(without_bash.host()))
        .run(&n1(), &command("true"))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Unsupported, "{}", error.chain());
    assert!(error.to_string().contains("AllowTcpForwarding"), "{error}");
}

/// The server's failure reasons must be matched to the right probes.
#[tokio::test]
#[ignore = "needs sshd"]
async fn concurrent_probes_each_get_their_own_result() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let ssh = sshd.transport();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let open = listener.local_addr().unwrap().to_string();
    let unresolvable = "no-such-host.invalid:1";
    let probes_per_address = 10;

    let mut at_once = tokio::task::JoinSet::new();
    for address in [open.as_str(), CLOSED_ADDRESS, unresolvable].repeat(probes_per_address) {
        let ssh = ssh.clone();
        let address = Address::from(address);
        at_once.spawn(async move {
            let state = ssh.probe(&n1(), &address, PATIENCE).await;
            (address, state.map_err(|e| e.to_string()))
        });
    }

    for (address, state) in at_once.join_all().await {
        if address.as_str() == open {
            assert_eq!(state, Ok(PortState::Open));
        } else if address.as_str() == CLOSED_ADDRESS {
            assert_eq!(state, Ok(PortState::Closed));
        } else {
            assert!(state.unwrap_err().contains("no-such-host.invalid"));
        }
    }
    assert_eq!(sshd.logins(), 1, "all probes share one connection");
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_jump_host_is_shared_verified_and_reconnected() {
    let Some(program) = installed() else { return };
    let bastion = Sshd::start(&program, DEFAULT_CONFIG);
    let first = Sshd::start(&program, DEFAULT_CONFIG);
    let second = Sshd::start(&program, DEFAULT_CONFIG);
    let hosts =
        [("n1".into(), first.host().via(bastion.host())), ("n2".into(), second.host().via(bastion.host()))];
    let ssh = SshTransport::new(hosts).unwrap();

    // The last word of `SSH_CONNECTION` is the server's port.
    assert_eq!(sh(&ssh, "echo \"${SSH_CONNECTION##* }\"").await, format!("{}\n", first.port));
    ssh.run(&"n2".into(), &command("true")).await.unwrap();
    assert_eq!((bastion.logins(), first.logins(), second.logins()), (1, 1, 1), "the jump host is shared");

    // Probes work through the tunnel too.
    let closed = ssh.probe(&n1(), &CLOSED_ADDRESS.into(), PATIENCE).await.unwrap();
    assert_eq!(closed, PortState::Closed);

    // The jump host's key is verified too. This file lists only the key of `first`.
    let known = first.known_hosts();
    let unknown_bastion = SshHost::new("127.0.0.1", user(), HostKeyPolicy::Strict { files: vec![known] })
        .port(bastion.port)
        .login(KeyFile::new(bastion.path("id")));
    let error = transport(first.host().via(unknown_bastion)).run(&n1(), &command("true")).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Authentication, "{}", error.chain());

    // Here the jump host works, but nothing listens on the target's port.
    let nowhere = first.host().port(CLOSED_PORT).via(bastion.host());
    let error = transport(nowhere).run(&n1(), &command("true")).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Unreachable, "{}", error.chain());
    assert!(error.to_string().contains("refused"), "{error}");

    // Losing the jump host's connection also ends the tunnelled one. Both are reopened.
    bastion.cut();
    sh(&ssh, "true").await;
}
