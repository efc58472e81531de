//! Tests how connections are configured, shared, closed and reopened.

use std::time::Duration;

use kwdb_scale_core::ports::{HostTransport, PortErrorKind};
use kwdb_scale_ssh::{HostKeyPolicy, KeyFile, SshHost, SshLimits, SshTransport};

use super::{command, is_alive, read_if_complete, sudo};
use crate::DEFAULT_CONFIG;
use crate::sshd::{Sshd, installed, n1, sh, until};

async fn skip_time(duration: Duration) {
    tokio::time::pause();
    tokio::time::sleep(duration).await;
    tokio::time::resume();
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn an_idle_connection_is_closed() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    // Keepalives would time out while the clock runs ahead of the server.
    let mut limits = SshLimits::default();
    limits.keepalive = Duration::from_hours(1);
    let ssh = SshTransport::with_limits([(n1(), sshd.host())], limits).unwrap();
    let logins_after_pause = async |idle_seconds| {
        sh(&ssh, "true").await;
        skip_time(Duration::from_secs(idle_seconds)).await;
        sh(&ssh, "true").await;
        sshd.logins()
    };

    // Every 120 s, a task closes the connections that were not used since its previous run.
    for _ in 0..3 {
        assert_eq!(logins_after_pause(100).await, 1, "short pauses do not add up");
    }
    assert_eq!(logins_after_pause(250).await, 2, "this pause spans two runs, so a new login is needed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs sshd"]
async fn many_commands_share_one_connection() {
    let Some(program) = installed() else { return };
    // Allow fewer sessions than the client opens at once, so that it must also wait for the server's limit.
    let sshd = Sshd::start(&program, "MaxSessions 5");
    let ssh = sshd.transport();

    let concurrent_commands = 40;
    let runs: Vec<_> = (0..concurrent_commands)
        .map(|i| {
            let ssh = ssh.clone();
            tokio::spawn(async move { sh(&ssh, &format!("echo {i}")).await })
        })
        .collect();
    for (i, run) in runs.into_iter().enumerate() {
        assert_eq!(run.await.unwrap(), format!("{i}\n"));
    }
    assert_eq!(sshd.logins(), 1, "{}", sshd.log());

    assert_commands_for_two_names_of_a_host_share_one_connection(&sshd).await;
}

async fn assert_commands_for_two_names_of_a_host_share_one_connection(sshd: &Sshd) {
    let logins_before = sshd.logins();
    let two_names = SshTransport::new([(n1(), sshd.host()), ("n2".into(), sshd.host())]).unwrap();
    sh(&two_names, "true").await;
    two_names.run(&"n2".into(), &command("true")).await.unwrap();
    assert_eq!(sshd.logins(), logins_before + 1, "{}", sshd.log());
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_lost_connection_is_reopened_by_the_next_command() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let ssh = sshd.transport();

    assert_cutting_the_connection_fails_a_running_command(&sshd, &ssh).await;
    assert_eq!(ssh.run(&n1(), &command("echo back")).await.unwrap().stdout, "back\n");

    // This time the connection is cut while it is idle.
    sshd.cut();
    assert_eq!(ssh.run(&n1(), &command("echo again")).await.unwrap().stdout, "again\n");
}

async fn assert_cutting_the_connection_fails_a_running_command(sshd: &Sshd, ssh: &SshTransport) {
    let file = sshd.path("pid");
    let text = format!("echo $$ >'{}'; exec sleep 300", file.display());
    let running = command(&text).deadline(Duration::from_secs(3));

    let cut = async {
        let pid = until("it runs", async || read_if_complete(&file)).await;
        sshd.cut();
        pid.trim().parse::<u32>().unwrap()
    };
    let n1 = n1();
    let (result, pid) = tokio::join!(ssh.run(&n1, &running), cut);

    let error = result.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::ConnectionLost, "{}", error.chain());
    assert!(error.to_string().contains("'sh'"), "the program is named: {error}");

    // The client can no longer terminate the command. A process that was started with it on the host, the
    // watcher, does so at the deadline.
    until("the watcher ends it", async || (!is_alive(pid)).then_some(())).await;
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_host_whose_sshd_has_stopped_is_unreachable() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let ssh = sshd.transport();
    // Open a connection, which the transport will try to reuse.
    sh(&ssh, "true").await;

    sshd.cut();
    drop(sshd);
    let error = ssh.run(&n1(), &command("true")).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Unreachable, "the command was never sent: {}", error.chain());
}

#[tokio::test]
async fn invalid_hosts_and_limits_are_rejected() {
    let host = || SshHost::new("h", "u", HostKeyPolicy::default_files()).login(KeyFile::new("k"));
    let rejection_of = |host| SshTransport::new([(n1(), host)]).unwrap_err().kind();

    // This host has no login method.
    assert_eq!(rejection_of(SshHost::new("h", "u", HostKeyPolicy::default_files())), PortErrorKind::Config);

    for address in ["", "-oProxyCommand=x", "a b", "u@h", "*", "a,b", "[::1]"] {
        let host = SshHost::new(address, "u", HostKeyPolicy::default_files()).login(KeyFile::new("k"));
        assert_eq!(rejection_of(host), PortErrorKind::Config, "{address}");
    }

    assert_eq!(rejection_of(host().port(0)), PortErrorKind::Config);
    assert_eq!(rejection_of(host().via(host().port(0))), PortErrorKind::Config);
    // sudo would take this user name for an option.
    assert_eq!(rejection_of(host().privilege(sudo(Some("-i")))), PortErrorKind::Config);

    let mut limits = SshLimits::default();
    limits.handshakes = 0;
    assert!(SshTransport::with_limits([(n1(), host())], limits).is_err());
}
