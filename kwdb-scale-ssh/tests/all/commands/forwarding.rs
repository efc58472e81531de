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

/// A probe checks from a host whether a port is open. It normally uses TCP forwarding, as a jump host does.
#[tokio::test]
#[ignore = "needs sshd"]
async fn only_probes_have_a_fallback_if_tcp_forwarding_is_forbidden() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "AllowTcpForwarding no");
    let programs = link_all_programs_but_bash();
    let without_bash = Sshd::start(
        &program,
        &format!(
            r#"AllowTcpForwarding no
ForceCommand PATH={}; eval "$SSH_ORIGINAL_COMMAND""#,
            programs.path().display()
        ),
    );

    assert_probes_fall_back_to_bash(&sshd).await;
    assert_probe_fails(&without_bash).await;
    assert_jump_is_unsupported(&sshd, &without_bash).await;
}

async fn assert_probes_fall_back_to_bash(sshd: &Sshd) {
    let ssh = sshd.transport();
    let probe = async |address: String| ssh.probe(&n1(), &address.into(), PATIENCE).await;

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    assert_eq!(probe(address).await.unwrap(), PortState::Open);

    let (_taken, address) = refusing_address().unwrap();
    assert_eq!(probe(address.to_string()).await.unwrap(), PortState::Closed);
}

fn link_all_programs_but_bash() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for program in std::fs::read_dir("/usr/bin").unwrap().map(Result::unwrap) {
        if program.file_name() != "bash" {
            std::os::unix::fs::symlink(program.path(), dir.path().join(program.file_name())).unwrap();
        }
    }
    dir
}

async fn assert_probe_fails(without_bash: &Sshd) {
    let error = without_bash.transport().probe(&n1(), &CLOSED_ADDRESS.into(), PATIENCE).await.unwrap_err();
    assert!(error.to_string().contains("for probes, install bash"), "{error}");
}

async fn assert_jump_is_unsupported(sshd: &Sshd, without_bash: &Sshd) {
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
    let results = at_once.join_all().await;

    let results_for = |wanted| results.iter().filter(move |(address, _)| address.as_str() == wanted);
    for (_, state) in results_for(open.as_str()) {
        assert_eq!(*state, Ok(PortState::Open));
    }
    for (_, state) in results_for(CLOSED_ADDRESS) {
        assert_eq!(*state, Ok(PortState::Closed));
    }
    for (_, state) in results_for(unresolvable) {
        assert!(state.as_ref().unwrap_err().contains("no-such-host.invalid"));
    }
    assert_eq!(sshd.logins(), 1, "all probes share one connection");
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_connection_through_a_jump_host_behaves_like_a_direct_one() {
    let Some(program) = installed() else { return };
    let jump_host = Sshd::start(&program, DEFAULT_CONFIG);
    let first = Sshd::start(&program, DEFAULT_CONFIG);
    let second = Sshd::start(&program, DEFAULT_CONFIG);
    let hosts = [
        ("n1".into(), first.host().via(jump_host.host())),
        ("n2".into(), second.host().via(jump_host.host())),
    ];
    let ssh = SshTransport::new(hosts).unwrap();

    // The last word of `SSH_CONNECTION` is the server's port.
    assert_eq!(sh(&ssh, "echo \"${SSH_CONNECTION##* }\"").await, format!("{}\n", first.port));
    ssh.run(&"n2".into(), &command("true")).await.unwrap();
    assert_eq!((jump_host.logins(), first.logins(), second.logins()), (1, 1, 1), "the jump host is shared");

    assert_probes_work_through_the_jump_host(&ssh).await;
    assert_jump_host_with_an_unknown_key_is_rejected(&jump_host, &first).await;
    assert_closed_port_behind_the_jump_host_is_unreachable(&jump_host, &first).await;
    assert_lost_connection_to_the_jump_host_is_reopened(&jump_host, &ssh).await;
}

async fn assert_probes_work_through_the_jump_host(ssh: &SshTransport) {
    let closed = ssh.probe(&n1(), &CLOSED_ADDRESS.into(), PATIENCE).await.unwrap();
    assert_eq!(closed, PortState::Closed);
}

async fn assert_jump_host_with_an_unknown_key_is_rejected(jump_host: &Sshd, first: &Sshd) {
    // This file lists only the key of `first`.
    let known = first.known_hosts();
    let unknown_jump_host = SshHost::new("127.0.0.1", user(), HostKeyPolicy::Strict { files: vec![known] })
        .port(jump_host.port)
        .login(KeyFile::new(jump_host.path("id")));
    let error =
        transport(first.host().via(unknown_jump_host)).run(&n1(), &command("true")).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Authentication, "{}", error.chain());
}

async fn assert_closed_port_behind_the_jump_host_is_unreachable(jump_host: &Sshd, first: &Sshd) {
    let nowhere = first.host().port(CLOSED_PORT).via(jump_host.host());
    let error = transport(nowhere).run(&n1(), &command("true")).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Unreachable, "{}", error.chain());
    assert!(error.to_string().contains("refused"), "{error}");
}

async fn assert_lost_connection_to_the_jump_host_is_reopened(jump_host: &Sshd, ssh: &SshTransport) {
    // Losing the jump host's connection also ends the tunnelled one. Both are reopened.
    jump_host.cut();
    sh(ssh, "true").await;
}
