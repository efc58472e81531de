//! Tests commands and probes on servers that stall, disconnect or reply wrongly.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kwdb_scale_core::ports::{Command, Detached, HostTransport, PortError, PortErrorKind, PortState};
use kwdb_scale_ssh::{SshLimits, SshTransport};
use tokio::time::{Instant, timeout};

use super::server::{Behaviour, Host, Server};
use super::{NORMAL_OUTPUT, PATIENCE, assert_prog_fails, n1, run_prog};

const MIB: usize = 1 << 20;

fn input_of_size(bytes: usize) -> Vec<u8> {
    vec![7; bytes]
}

#[tokio::test]
async fn a_command_succeeds_on_a_well_behaved_server() {
    let server = Server::start(Host::new(Behaviour::Normal)).await;
    assert_eq!(run_prog(&server.transport()).await.unwrap(), NORMAL_OUTPUT);
}

/// The start line is what the wrapper script prints just before the command. Each case is tried with an
/// ordinary command, named `prog`, and with a detached one.
#[tokio::test]
async fn a_missing_exit_status_or_start_line_is_a_lost_connection() {
    for behaviour in [
        Behaviour::DisconnectAfterOutput,
        Behaviour::OmitExitStatus,
        Behaviour::DisconnectAtOnce,
        Behaviour::TruncateStartLine,
    ] {
        let server = Server::start(Host::new(behaviour.clone())).await;

        let text = assert_prog_fails(&server.transport(), PortErrorKind::ConnectionLost).await;
        assert!(text.contains("'prog'"), "{behaviour:?}: {text}");

        let detached = Detached {
            command: Command::new(["prog", "hunter2"]),
            output_file: "/tmp/log".into(),
            wait: PATIENCE,
        };
        let error = server.transport().spawn(&n1(), &detached).await.unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::ConnectionLost, "{behaviour:?}: {}", error.chain());
    }
}

#[tokio::test]
async fn a_command_is_not_resent_after_a_lost_connection() {
    let host = Host::new(Behaviour::DisconnectAtOnce);
    let received_commands = Arc::clone(&host.received_commands);
    let server = Server::start(host).await;

    assert_prog_fails(&server.transport(), PortErrorKind::ConnectionLost).await;

    assert_eq!(received_commands.lock().unwrap().len(), 1, "the command may have run, so it is sent once");
}

#[tokio::test]
async fn a_stalled_command_ends_at_its_deadline() {
    // This server accepts the command and never reports its process, so there is nothing to terminate.
    let stalled = Server::start(Host::new(Behaviour::Stall)).await;

    let text = assert_prog_fails(&stalled.transport(), PortErrorKind::Deadline).await;

    assert!(text.contains("could not be terminated"), "{text}");
}

#[tokio::test]
async fn a_host_that_never_answers_the_login_is_unreachable() {
    let server = Server::start(Host::new(Behaviour::StallLogin)).await;

    assert_prog_fails(&server.transport(), PortErrorKind::Unreachable).await;
}

#[tokio::test]
async fn a_stalled_probe_does_not_hold_up_other_probes_on_its_connection() {
    // This server never answers a probe of the host `silent`.
    let probing_server = Server::start(Host::new(Behaviour::StallForward)).await;
    let ssh = probing_server.transport();
    let host = n1();
    let silent_address = "silent:1".into();
    let mut stalled_probe = std::pin::pin!(ssh.probe(&host, &silent_address, Duration::from_secs(600)));

    let others = async {
        let other_probes = 3;
        for _ in 0..other_probes {
            ssh.probe(&n1(), &"h:1".into(), Duration::from_secs(60)).await.unwrap();
        }
    };
    tokio::select! {
        state = &mut stalled_probe => panic!("the stalled probe ended before the others: {state:?}"),
        () = others => {}
    }

    // Nor does it keep another unanswered probe from ending at its own deadline.
    let short_deadline = Duration::from_millis(300);
    let state = ssh.probe(&n1(), &"silent:1".into(), short_deadline).await.unwrap();
    assert_eq!(state, PortState::NoAnswer);
    assert_eq!(probing_server.connections.load(Ordering::SeqCst), 1, "the connection is reused");
}

/// Runs a command that never exits, with `stdin` as its input. Asserts that it fails in time and with an
/// unknown outcome, and returns the error.
async fn assert_fails_with_input(transport: &SshTransport, stdin: Vec<u8>, deadline: Duration) -> PortError {
    transport.connect(&n1()).await.unwrap();
    let mut command = Command::new(["prog"]).deadline(deadline);
    command.stdin = Some(stdin);
    let error = timeout(PATIENCE, transport.run(&n1(), &command)).await.expect("it ends").unwrap_err();
    assert!(error.kind().may_have_been_done(), "{}", error.chain());
    error
}

#[tokio::test]
async fn a_command_with_trickling_input_or_output_ends_at_the_deadline() {
    let assert_ends_at_deadline = async |behaviour: Behaviour| {
        let server = Server::start(Host::new(behaviour.clone())).await;
        let ssh = server.transport();
        let error = assert_fails_with_input(&ssh, input_of_size(4 * MIB), Duration::from_secs(2)).await;

        assert_eq!(error.kind(), PortErrorKind::Deadline, "{behaviour:?}: {}", error.chain());
        assert!(error.to_string().contains("its process group was terminated"), "{error}");
        // The server is slow only with its first command. The next one works, on the same connection.
        assert_eq!(run_prog(&ssh).await.unwrap(), NORMAL_OUTPUT, "{behaviour:?}");
        assert_eq!(server.connections.load(Ordering::SeqCst), 1, "{behaviour:?}: the connection is reused");
    };

    tokio::join!(
        assert_ends_at_deadline(Behaviour::AcceptOneInputByte),
        assert_ends_at_deadline(Behaviour::TrickleOutput)
    );
}

#[tokio::test]
async fn a_stalled_upload_does_not_block_other_commands() {
    // This server stalls an upload after one byte, and aborts it when the next command arrives.
    let host = Host::new(Behaviour::AcceptOneInputByte);
    let received_commands = Arc::clone(&host.received_commands);
    let server = Server::start(host).await;
    let ssh = server.transport();
    let name = n1();
    let content = input_of_size(4 * MIB);

    let start = Instant::now();
    let run_during_upload = async {
        while received_commands.lock().unwrap().is_empty() {
            assert!(start.elapsed() < PATIENCE, "the upload must reach the server");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        run_prog(&ssh).await.unwrap()
    };
    let (upload, output) = tokio::join!(ssh.put(&name, "/tmp/file", &content, 0o600), run_during_upload);

    assert_eq!(output, NORMAL_OUTPUT);
    let error = upload.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::ConnectionLost, "{}", error.chain());
    assert!(error.to_string().contains("the transfer of '/tmp/file'"), "{error}");
}

fn transport_with_frequent_keepalives(server: &Server) -> SshTransport {
    let mut limits = SshLimits::default();
    limits.keepalive = Duration::from_millis(200);
    SshTransport::with_limits([(n1(), server.host())], limits).unwrap()
}

/// Unanswered keepalives reveal a server that has stopped reading. The loss must also be noticed when so much
/// input is queued that no keepalive can be sent.
#[tokio::test]
async fn a_silent_connection_is_reported_as_lost_before_the_deadline() {
    let assert_loss_is_noticed = async |size| {
        let server = Server::start(Host::new(Behaviour::StopReading)).await;
        let ssh = transport_with_frequent_keepalives(&server);
        let distant_deadline = 2 * PATIENCE;
        let error = assert_fails_with_input(&ssh, input_of_size(size), distant_deadline).await;
        assert_eq!(error.kind(), PortErrorKind::ConnectionLost, "{size}: {}", error.chain());
        assert_eq!(run_prog(&ssh).await.unwrap(), NORMAL_OUTPUT, "the next call connects anew");
    };

    let tiny_input = 1;
    let large_input = 32 * MIB;
    tokio::join!(assert_loss_is_noticed(tiny_input), assert_loss_is_noticed(large_input));
}

#[tokio::test]
async fn a_silent_command_runs_until_its_deadline_if_keepalives_are_answered() {
    // This server answers keepalives, but sends nothing for the command.
    let server = Server::start(Host::new(Behaviour::Stall)).await;
    let ssh = transport_with_frequent_keepalives(&server);

    assert_prog_fails(&ssh, PortErrorKind::Deadline).await;
}

#[tokio::test]
async fn a_probe_that_fails_without_a_reason_does_not_report_a_closed_port() {
    // Unlike OpenSSH, this server fails every forwarding without saying why.
    let server = Server::start(Host::new(Behaviour::Normal)).await;
    let state = server.transport().probe(&n1(), &"h:1".into(), Duration::from_secs(20)).await.unwrap();
    assert_eq!(state, PortState::NoAnswer);
}

#[tokio::test]
async fn a_command_that_the_server_refuses_is_denied() {
    // Our script on the host prints a start line before each command. A shell that exits without that line
    // has not run the command, which counts as a refusal too.
    for behaviour in [Behaviour::RefuseExec, Behaviour::RefuseSessions, Behaviour::FloodWithoutStartLine] {
        let server = Server::start(Host::new(behaviour)).await;
        assert_prog_fails(&server.transport(), PortErrorKind::Denied).await;
    }
}

/// Before a command runs, our script on the host prints a start line with its process id and process group. A
/// signal to group 1 would hit every process.
#[tokio::test]
async fn a_start_line_that_names_process_1_is_malformed() {
    let server = Server::start(Host::new(Behaviour::ReportProcessOne)).await;

    assert_prog_fails(&server.transport(), PortErrorKind::Malformed).await;
}

#[tokio::test]
async fn channels_that_the_server_opens_are_refused() {
    // This server tries to open five types of channel to the client. The command prints "output", followed by
    // the result of each attempt.
    let server = Server::start(Host::new(Behaviour::OpenChannels)).await;

    let said = run_prog(&server.transport()).await.unwrap();

    let channel_types = 5;
    let refusals = " ChannelOpenFailure(AdministrativelyProhibited)".repeat(channel_types);
    assert_eq!(said, format!("{NORMAL_OUTPUT}{refusals}"));
}
