//! Tests draining and stopping a node, and reading the state of its process.

use std::sync::Arc;

use kwdb_scale_core::kwbase::{Kwbase, KwbaseHost};
use kwdb_scale_core::ports::{
    CommandOutput, MockHostTransport, NodeLifecycle, PortError, PortErrorKind, PortState, ProcessState,
    StopNode,
};
use kwdb_scale_core::topology::{HostName, NodeId};

use super::{
    DEADLINE, exited, expect_run, failed, gateway_on, gateway_without_host, host, kwbase, listener,
    marked_with_replicas, progress_table, recorded_output, reply, succeeded, unmarked_with_replicas,
};

fn stop_request() -> StopNode {
    StopNode {
        node: NodeId(4),
        address: "n4:26257".into(),
        host: Some("n4".into()),
        via: gateway_on("n1"),
        deadline: DEADLINE,
    }
}

/// Node 4 on host n4 is drained through node 1 on host n1. The drain gets 45 s of the request's deadline of
/// 60 s.
#[tokio::test]
async fn drain_runs_on_a_remaining_host() {
    let mut mock = MockHostTransport::new();
    let drain = "kwbase node drain --drain-wait=45000ms --format=csv --host=n4:26257 --insecure";
    expect_run(&mut mock, "n1", drain, recorded_output("27-http-drain/02-drain-5.txt"));

    kwbase(mock).drain(&stop_request()).await.unwrap();
}

/// Node 4 on host n4 is stopped through node 1 on host n1. Its drain gets 45 s of the request's deadline of
/// 60 s.
#[tokio::test]
async fn stop_runs_on_a_remaining_host() {
    let mut mock = MockHostTransport::new();
    // The stop is one script, which checks the node's status and its replica count before it runs `quit`.
    mock.expect_run()
        .withf(|host, command| {
            let argv: Vec<&str> = command.argv.iter().map(String::as_str).collect();
            // After `sh -c SCRIPT` come the script's name, the kind of owner, the owner's name and engine
            // (none for `quit`), the node's id and address, and the three commands.
            let tail = [
                "kwdb-scale",
                "quit",
                "",
                "",
                "4",
                "n4:26257",
                "kwbase node status 4 --decommission --format=csv --host=n1:26257 --insecure",
                "kwbase node decommission 4 --wait=none --format=csv --host=n1:26257 --insecure",
                "kwbase quit --drain-wait=45000ms --host=n4:26257 --insecure",
            ];
            host.as_str() == "n1" && argv[..2] == ["sh", "-c"] && argv[3..] == tail
        })
        .times(1)
        .return_once(|_, _| Ok(recorded_output("27-http-drain/05-quit-drained-decommissioned-5.txt")));

    kwbase(mock).stop(&stop_request()).await.unwrap();
}

/// Writes a script that replies from the files `.status` and `.count` beside it, and logs to `.quit`.
fn write_fake_kwbase(dir: &std::path::Path) -> String {
    let program = dir.join("kw base").display().to_string();
    let text = r#"case "$1 $2" in
'node status') exec cat "$0.status" ;;
'node decommission') exec cat "$0.count" ;;
quit*) echo "$*" >>"$0.quit"; echo ok ;;
esac
"#;
    std::fs::write(&program, text).unwrap();
    program
}

/// Stops node 4 through the fake kwbase, which gives these replies. Without `status`, `node status` fails.
async fn stop_with_replies(program: &str, status: Option<&str>, count: &str) -> Result<(), PortError> {
    let _ = std::fs::remove_file(format!("{program}.status"));
    if let Some(status) = status {
        std::fs::write(format!("{program}.status"), status).unwrap();
    }
    std::fs::write(format!("{program}.count"), count).unwrap();

    let mut mock = MockHostTransport::new();
    mock.expect_run().times(1).return_once(|_, command| {
        let run = std::process::Command::new(&command.argv[0]).args(&command.argv[1..]).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(exited(run.status.code().unwrap(), &text(&run.stdout), &text(&run.stderr)))
    });

    let hosts = ["n1", "n4"].map(|name| KwbaseHost {
        program: program.to_owned(),
        exec_prefix: vec!["sh".into()],
        output_file: Some("/start.log".into()),
        ..host(name)
    });
    Kwbase::new(Arc::new(mock), hosts).unwrap().stop(&stop_request()).await
}

struct Status {
    address: &'static str,
    is_marked: bool,
}

/// Returns the output of `node status`. The quoted comma in its locality must not shift the later columns.
fn status_of_node_4(Status { address, is_marked }: Status) -> String {
    format!(
        r#"id,address,locality,is_decommissioning,is_draining
4,{address},"a=1,b=2",{is_marked},false
"#
    )
}

async fn assert_stop_fails_without_quit(
    status: Option<&str>,
    count: &str,
    kind: PortErrorKind,
    reason: &str,
) {
    let dir = tempfile::tempdir().unwrap();
    let program = write_fake_kwbase(dir.path());

    let error = stop_with_replies(&program, status, count).await.unwrap_err();

    assert_eq!(error.kind(), kind, "{}", error.chain());
    let text = error.to_string();
    assert!(text.starts_with("kwbase quit on n1: nothing was stopped: ") && text.contains(reason), "{text}");
    assert!(!std::path::Path::new(&format!("{program}.quit")).exists(), "quit ran although {reason}");
}

/// A node may be recommissioned after the last confirmation, so the stop checks again. A fake kwbase that
/// replies from files plays the remaining member.
#[tokio::test]
async fn stop_does_not_quit_unless_a_remaining_member_confirms_that_the_node_is_marked_and_empty() {
    let marked = status_of_node_4(Status { address: "n4:26257", is_marked: true });
    let recommissioned = status_of_node_4(Status { address: "n4:26257", is_marked: false });
    let moved = status_of_node_4(Status { address: "n5:26257", is_marked: true });
    let empty = progress_table(&[marked_with_replicas(NodeId(4), 0)]);
    let refilled = progress_table(&[marked_with_replicas(NodeId(4), 3)]);
    let empty_but_unmarked = progress_table(&[unmarked_with_replicas(NodeId(4), 0)]);

    // `status` is the output of `node status`, and `count` that of `node decommission`.
    for (status, count, reason) in [
        (&recommissioned, &empty, "node 4 is not marked as decommissioning ('false')"),
        (&moved, &empty, "a remaining member knows node 4 at 'n5:26257'"),
        (&String::new(), &empty, "a remaining member knows node 4 at ''"),
        (&marked, &refilled, "a remaining member counts '3' replicas on node 4"),
        (&marked, &empty_but_unmarked, "by the count node 4 is not marked"),
    ] {
        assert_stop_fails_without_quit(Some(status), count, PortErrorKind::Denied, reason).await;
    }
}

#[tokio::test]
async fn stop_does_not_quit_if_the_nodes_status_cannot_be_read() {
    let status_fails = None;
    let empty = progress_table(&[marked_with_replicas(NodeId(4), 0)]);

    let reason = "a remaining member did not report the status of node 4";
    assert_stop_fails_without_quit(status_fails, &empty, PortErrorKind::Unreachable, reason).await;
}

#[tokio::test]
async fn stop_quits_a_node_that_is_confirmed_as_marked_and_empty() {
    let marked = status_of_node_4(Status { address: "n4:26257", is_marked: true });
    let empty = progress_table(&[marked_with_replicas(NodeId(4), 0)]);
    let dir = tempfile::tempdir().unwrap();
    let program = write_fake_kwbase(dir.path());
    let quit_log = format!("{program}.quit");

    stop_with_replies(&program, Some(&marked), &empty).await.unwrap();
    let quit = std::fs::read_to_string(&quit_log).unwrap();
    // The drain gets 45 s of the request's deadline of 60 s.
    assert_eq!(quit, "quit --drain-wait=45000ms --host=n4:26257 --insecure\n");
}

const NODE_PORT: u16 = 26257;
const OTHER_PORT: u16 = 8080;

fn host_listening_on(port: u16) -> CommandOutput {
    succeeded(&reply(&["T", &listener(port), "Kproc-looked yes", "E"]))
}

fn unreachable_host() -> Result<CommandOutput, PortError> {
    Err(PortError::new(PortErrorKind::Unreachable, "no"))
}

async fn stop_given(
    quit: CommandOutput,
    inspection: Result<CommandOutput, PortError>,
) -> Result<(), PortError> {
    let mut mock = MockHostTransport::new();
    mock.expect_run().withf(|host, _| host.as_str() == "n1").return_once(move |_, _| Ok(quit));
    mock.expect_run().withf(|host, _| host.as_str() == "n4").return_once(move |_, _| inspection);
    kwbase(mock).stop(&stop_request()).await
}

/// Returns the output of `kwbase quit` for a node that is down.
fn connection_refused() -> CommandOutput {
    recorded_output("27-http-drain/06-quit-again-5-down.txt")
}

#[tokio::test]
async fn stop_succeeds_if_the_node_refuses_connections_and_its_host_shows_no_listener() {
    stop_given(connection_refused(), Ok(host_listening_on(OTHER_PORT))).await.unwrap();
}

#[tokio::test]
async fn stop_fails_if_quit_times_out_and_the_host_is_unreachable() {
    let timed_out = failed(
        r#"ERROR: cannot dial server.

dial tcp 10.0.0.4:26257: i/o timeout
Failed running "quit"
"#,
    );
    assert_eq!(
        stop_given(timed_out, unreachable_host()).await.unwrap_err().kind(),
        PortErrorKind::Unreachable
    );
}

#[tokio::test]
async fn a_refused_connection_is_no_proof_of_a_stop_if_the_host_shows_a_listener_or_is_unreachable() {
    for host_reply in [Ok(host_listening_on(NODE_PORT)), unreachable_host()] {
        let error = stop_given(connection_refused(), host_reply).await.unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::Unreachable);
        let words = "node 4 was not stopped, and host n4 does not say that its process has ended: let n4:26257 be reached";
        assert!(error.to_string().contains(words), "{error}");
    }
}

#[tokio::test]
async fn drain_fails_if_the_node_refuses_connections() {
    let mut mock = MockHostTransport::new();
    mock.expect_run().return_once(move |_, _| Ok(connection_refused()));
    assert_eq!(kwbase(mock).drain(&stop_request()).await.unwrap_err().kind(), PortErrorKind::Unreachable);
}

#[tokio::test]
async fn node_without_a_host_counts_as_already_stopped_if_it_refuses_connections() {
    let mut mock = MockHostTransport::new();
    mock.expect_run().times(1).return_once(move |_, _| Ok(connection_refused()));
    kwbase(mock).stop(&StopNode { host: None, ..stop_request() }).await.unwrap();
}

#[tokio::test]
async fn reads_the_process_state_from_the_nodes_own_host() {
    for (answer, state) in [
        (Ok(host_listening_on(NODE_PORT)), ProcessState::Running),
        (Ok(host_listening_on(OTHER_PORT)), ProcessState::Stopped),
        // If the host is unreachable, no connection test from another host is used instead.
        (unreachable_host(), ProcessState::Unknown),
    ] {
        let mut mock = MockHostTransport::new();
        mock.expect_run().withf(|host, _| host.as_str() == "n4").times(1).return_once(move |_, _| answer);
        assert_eq!(kwbase(mock).process(&stop_request()).await.unwrap(), state);
    }
}

#[test]
fn looks_for_a_process_only_on_a_configured_host() {
    // Only n1 and n4 are configured.
    let kwbase = kwbase(MockHostTransport::new());

    assert!(kwbase.looks_on(&"n4".into()));
    assert!(!kwbase.looks_on(&"n9".into()));
}

/// A node's host cannot report if it is unknown, is not configured, or has no socket table.
#[tokio::test]
async fn probes_the_port_from_a_remaining_host_if_the_nodes_host_cannot_report() {
    let unknown = None;
    let not_configured = Some(HostName::from("n9"));
    let without_socket_table = Some(HostName::from("n4"));
    let hosts = [unknown, not_configured, without_socket_table];

    for (answer, state) in [
        (Ok(PortState::Open), ProcessState::Running),
        (Ok(PortState::Closed), ProcessState::Stopped),
        (Ok(PortState::NoAnswer), ProcessState::Unknown),
        (Err(PortError::new(PortErrorKind::Unreachable, "no")), ProcessState::Unknown),
    ] {
        for host in hosts.clone() {
            let mut mock = MockHostTransport::new();
            // If n4 is asked, it reports no socket table, as on a system other than Linux.
            mock.expect_run().returning(|_, _| Ok(succeeded(&reply(&["E"]))));
            // The gateway's host n1 probes the port of node 4.
            let probed = answer.clone();
            mock.expect_probe()
                .withf(|host, address, _| host.as_str() == "n1" && address.as_str() == "n4:26257")
                .times(1)
                .return_once(move |_, _, _| probed);
            assert_eq!(kwbase(mock).process(&StopNode { host, ..stop_request() }).await.unwrap(), state);
        }
    }
}

#[tokio::test]
async fn process_state_is_unknown_if_neither_node_nor_gateway_has_a_host() {
    let nowhere = StopNode { host: None, via: gateway_without_host(), ..stop_request() };
    assert_eq!(kwbase(MockHostTransport::new()).process(&nowhere).await.unwrap(), ProcessState::Unknown);
}
