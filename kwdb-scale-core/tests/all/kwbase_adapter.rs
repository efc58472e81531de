//! Tests [`Kwbase`] with a mock transport: which commands run on which host, and how their output is
//! interpreted.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::kwbase::{Kwbase, KwbaseHost, Security};
use kwdb_scale_core::owner::{Described, Owner};
use kwdb_scale_core::ports::{
    BegunMark, Command, CommandEnd, CommandOutput, DecommissionControl, DecommissionStatus, Gateway,
    HostTransport, MockHostTransport, NodeLifecycle, PortError, PortErrorKind, PortState, ProcessState,
    Spawned, StartNode, StartOutcome, StopNode, StoreContent,
};
use kwdb_scale_core::topology::{Address, HostName, NodeId, StartMode};

const DEADLINE: Duration = Duration::from_secs(60);
const CSV_HEADER: &str = "id,is_live,replicas,is_decommissioning,is_draining\n";
const VERSION: &str = "KaiwuDB Version:  V3.2.1\nBuild Time:       2026/11/23 12:00:00\n";

fn host(name: &str) -> KwbaseHost {
    let mut host = KwbaseHost::new(name, Security::Insecure);
    host.program = "kwbase".into();
    host.listen_addr = Some(Address::new(format!("{name}:26257")));
    host
}

/// Returns an adapter for the hosts n1 and n4.
fn kwbase(transport: MockHostTransport) -> Kwbase<MockHostTransport> {
    Kwbase::new(Arc::new(transport), ["n1", "n4"].map(host)).unwrap()
}

/// Returns node 1 as a gateway, with the name of its host if that is known.
fn gateway_on(host: Option<&str>) -> Gateway {
    Gateway {
        node: NodeId(1),
        address: "n1:26257".into(),
        sql_address: "n1:26257".into(),
        host: host.map(HostName::from),
    }
}

/// Returns a request to stop node 4 on host n4, through node 1 on host n1.
fn stop_request() -> StopNode {
    StopNode {
        node: NodeId(4),
        address: "n4:26257".into(),
        host: Some("n4".into()),
        via: gateway_on(Some("n1")),
        deadline: DEADLINE,
    }
}

fn start_request() -> StartNode {
    StartNode {
        host: "n4".into(),
        mode: StartMode::MultiReplica,
        join: ["n1:26257", "n2:26257", "n4:26257"].map(Address::from).to_vec(),
        deadline: DEADLINE,
    }
}

fn exited(code: i32, stdout: &str, stderr: &str) -> CommandOutput {
    CommandOutput {
        end: CommandEnd::Exit(code),
        stdout: stdout.into(),
        stderr: stderr.into(),
        truncated: false,
    }
}

fn recorded_output(name: &str) -> CommandOutput {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/observed").join(name);
    let text = std::fs::read_to_string(path).unwrap();
    let (_, rest) = text.split_once("--- stdout\n").unwrap();
    let (stdout, rest) = rest.rsplit_once("--- stderr\n").unwrap();
    let (stderr, code) = rest.rsplit_once("--- exit code: ").unwrap();
    exited(code.trim().parse().unwrap(), stdout, stderr)
}

/// Expects the command `line` on the host `on`, and replies with `answer`.
fn expect_run(mock: &mut MockHostTransport, on: &'static str, line: &'static str, answer: CommandOutput) {
    mock.expect_run()
        .withf(move |host: &HostName, command: &Command| {
            host.as_str() == on && command.argv.join(" ") == line && command.stdin.is_none()
        })
        .times(1)
        .return_once(move |_, _| Ok(answer));
}

fn marked_with_replicas(node: NodeId, replicas: u64) -> DecommissionStatus {
    DecommissionStatus { node, is_live: true, replicas, decommissioning: true, draining: false }
}

#[tokio::test]
async fn runs_decommission_on_the_gateways_host() {
    let mut mock = MockHostTransport::new();
    mock.expect_run()
        .withf(|host, command| {
            let line = "kwbase node decommission 4 5 --wait=none --format=csv --host=n1:26257 --insecure";
            host.as_str() == "n1" && command.argv.join(" ") == line && command.deadline == DEADLINE
        })
        .times(1)
        .return_once(|_, _| {
            Ok(exited(0, &format!("{CSV_HEADER}4,true,54,true,false\n5,true,3,true,false\n"), "\n"))
        });

    // The ids are sorted, and the duplicate is dropped.
    let marked = kwbase(mock).mark(&gateway_on(Some("n1")), &[5, 4, 5].map(NodeId), DEADLINE).await.unwrap();
    assert_eq!(marked, [marked_with_replicas(NodeId(4), 54), marked_with_replicas(NodeId(5), 3)]);
}

/// The recordings show node 4 marked with no replicas, and recommissioned with 48.
#[tokio::test]
async fn parses_recorded_decommission_and_recommission_output() {
    let mut mock = MockHostTransport::new();
    let decommission = "kwbase node decommission 4 --wait=none --format=csv --host=n1:26257 --insecure";
    expect_run(
        &mut mock,
        "n1",
        decommission,
        recorded_output("43-decommission-finish/06-decommission-4-again-none.txt"),
    );
    let recommission = "kwbase node recommission 4 --format=csv --host=n1:26257 --insecure";
    expect_run(
        &mut mock,
        "n1",
        recommission,
        recorded_output("40-decommission-none/05-recommission-4-again.txt"),
    );
    let kwbase = kwbase(mock);
    let via = gateway_on(Some("n1"));

    assert_eq!(
        kwbase.mark(&via, &[NodeId(4)], DEADLINE).await.unwrap(),
        [marked_with_replicas(NodeId(4), 0)]
    );
    assert_eq!(
        kwbase.recommission(&via, &[NodeId(4)], DEADLINE).await.unwrap(),
        [DecommissionStatus { decommissioning: false, ..marked_with_replicas(NodeId(4), 48) }]
    );
    // This adapter has no separate status call.
    assert_eq!(kwbase.status(&via, &[NodeId(4)], DEADLINE).await.unwrap(), None);
}

/// The mock expects no call, so any command would fail the test.
#[tokio::test]
async fn an_empty_node_list_fails_without_running_a_command() {
    let kwbase = kwbase(MockHostTransport::new());
    let via = gateway_on(Some("n1"));
    assert_eq!(kwbase.mark(&via, &[], DEADLINE).await.unwrap_err().kind(), PortErrorKind::Config);
    assert_eq!(kwbase.recommission(&via, &[], DEADLINE).await.unwrap_err().kind(), PortErrorKind::Config);
}

#[tokio::test]
async fn output_that_omits_a_requested_node_is_malformed() {
    let without_node_5 = format!("{CSV_HEADER}4,true,54,true,false\n");
    for stdout in [without_node_5, CSV_HEADER.to_owned(), String::new()] {
        let mut mock = MockHostTransport::new();
        mock.expect_run().times(1).return_once(move |_, _| Ok(exited(0, &stdout, "")));
        let error =
            kwbase(mock).mark(&gateway_on(Some("n1")), &[4, 5].map(NodeId), DEADLINE).await.unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::Malformed, "{}", error.chain());
    }
}

#[tokio::test]
async fn classifies_recorded_failures() {
    for (file, kind) in [
        ("62-five-nodes/01-decommission-4-and-99-wait-none.txt", PortErrorKind::UnknownNode),
        ("80-single-replica/08-decommission-2-none.txt", PortErrorKind::SingleReplica),
        ("70-secure/27-quit-insecure.txt", PortErrorKind::Tls),
    ] {
        let mut mock = MockHostTransport::new();
        mock.expect_run().times(1).return_once(move |_, _| Ok(recorded_output(file)));

        let error = kwbase(mock).mark(&gateway_on(Some("n1")), &[NodeId(4)], DEADLINE).await.unwrap_err();

        assert_eq!(error.kind(), kind, "{}", error.chain());
    }
}

#[tokio::test]
async fn classifies_error_texts_and_exit_codes_without_recordings() {
    for (stderr, kind) in [
        ("ERROR: can not run node decommission when cluster has node UPGRADING", PortErrorKind::Upgrading),
        (
            "ERROR: node decommissioning feature needs an enterprise license to enable.",
            PortErrorKind::Licence,
        ),
        (
            "ERROR: rpc error: code = Unavailable desc = node waiting for init; Drain not available",
            PortErrorKind::NotInitialised,
        ),
        ("ERROR: node cannot be drained before it has been initialized", PortErrorKind::NotInitialised),
        (
            "ERROR: cannot load certificates.\n\nproblem with client cert for user root: not found",
            PortErrorKind::Authentication,
        ),
        ("ERROR: SSL authentication error while connecting.\n\nx509: unknown authority", PortErrorKind::Tls),
        (
            "ERROR: cannot establish secure connection to insecure server.\nMaybe use --insecure?",
            PortErrorKind::Tls,
        ),
        ("ERROR: operation timed out.\n\ncontext deadline exceeded", PortErrorKind::Deadline),
        ("ERROR: cannot dial server.\n\nread tcp 1.1.1.1:2->1.1.1.1:1: i/o timeout", PortErrorKind::Deadline),
        (
            "ERROR: server closed the connection.\nIs this a KwDB node?\n\nIf the node is configured to require secure connections,\nremove --insecure\n\ndial tcp 1.1.1.1:1: connect: no route to host",
            PortErrorKind::Unreachable,
        ),
        ("ERROR: server closed the connection.\nIs this a KwDB node?\n\nEOF", PortErrorKind::ConnectionLost),
        ("ERROR: unknown flag: --wait", PortErrorKind::Config),
        ("ERROR: rpc error: code = Unknown desc = something new", PortErrorKind::Other),
        ("ERROR: something new", PortErrorKind::CommandFailed),
        ("Error response from daemon: No such container: kw", PortErrorKind::NotFound),
        ("", PortErrorKind::CommandFailed),
    ] {
        let mut mock = MockHostTransport::new();
        mock.expect_run().times(1).return_once(move |_, _| Ok(exited(1, "", stderr)));
        let error =
            kwbase(mock).recommission(&gateway_on(Some("n1")), &[NodeId(4)], DEADLINE).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{stderr}: {}", error.chain());
    }

    // A shell exits with 127 if the program is missing, and with 126 if it is not executable.
    for (end, kind) in [
        (CommandEnd::Exit(127), PortErrorKind::NotFound),
        (CommandEnd::Exit(126), PortErrorKind::NotFound),
        (CommandEnd::Signal(9), PortErrorKind::Other),
    ] {
        let mut mock = MockHostTransport::new();
        mock.expect_run().return_once(move |_, _| Ok(CommandOutput { end, ..exited(1, "", "") }));
        let error =
            kwbase(mock).recommission(&gateway_on(Some("n1")), &[NodeId(4)], DEADLINE).await.unwrap_err();
        assert_eq!(error.kind(), kind);
    }
}

/// `kwbase` commands normally run on the gateway's host. `with_control_host` names a host to use instead if
/// that one is unknown or not configured.
#[tokio::test]
async fn uses_the_control_host_if_the_gateway_has_no_configured_host() {
    let line = "kwbase node recommission 4 --format=csv --host=n1:26257 --insecure";
    for gateway_host in [None, Some("not-described")] {
        let without_control = kwbase(MockHostTransport::new());
        let error = without_control
            .recommission(&gateway_on(gateway_host), &[NodeId(4)], DEADLINE)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::Config);

        let mut mock = MockHostTransport::new();
        expect_run(&mut mock, "n4", line, exited(0, &format!("{CSV_HEADER}4,true,1,false,false\n"), ""));
        let with_control = kwbase(mock).with_control_host("n4".into()).unwrap();
        with_control.recommission(&gateway_on(gateway_host), &[NodeId(4)], DEADLINE).await.unwrap();
    }
}

#[tokio::test]
async fn an_unconfigured_host_cannot_be_the_control_host() {
    // The control host runs commands if the gateway has no configured host. Only n1 and n4 are configured.
    assert!(kwbase(MockHostTransport::new()).with_control_host("n9".into()).is_err());
}

#[tokio::test]
async fn propagates_a_transport_error() {
    let mut mock = MockHostTransport::new();
    mock.expect_run().return_once(|_, _| Err(PortError::new(PortErrorKind::ConnectionLost, "gone")));
    let error = kwbase(mock).mark(&gateway_on(Some("n1")), &[NodeId(4)], DEADLINE).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::ConnectionLost);
}

/// Expects the commands that prepare a start, and makes the start itself return `spawned`.
fn expect_start(mock: &mut MockHostTransport, spawned: Spawned) {
    expect_run(mock, "n4", "kwbase version", exited(0, VERSION, ""));
    mock.expect_put()
        .withf(|host, path, content, mode| {
            host.as_str() == "n4"
                && path == "/var/lib/kaiwudb.start.log"
                && content.is_empty()
                && *mode == 0o600
        })
        .times(1)
        .return_once(|_, _, _, _| Ok(()));
    mock.expect_spawn()
        .withf(|host, detached| {
            let line = "kwbase start --insecure --store=/var/lib/kaiwudb --brpc-addr=:27257 --listen-addr=n4:26257 \
                        --join=n1:26257,n2:26257 --background";
            host.as_str() == "n4"
                && detached.command.argv.join(" ") == line
                && detached.output_file == "/var/lib/kaiwudb.start.log"
                && detached.wait == DEADLINE
        })
        .times(1)
        .return_once(move |_, _| Ok(spawned));
}

#[tokio::test]
async fn start_reports_started_or_still_starting() {
    let pid = 4711;
    for (spawned, outcome) in [
        (Spawned::Ended(CommandEnd::Exit(0)), StartOutcome::Started),
        (Spawned::Running(pid), StartOutcome::StillStarting(pid)),
    ] {
        let mut mock = MockHostTransport::new();
        expect_start(&mut mock, spawned);
        assert_eq!(kwbase(mock).start(&start_request()).await.unwrap(), outcome);
    }
}

/// Expects a start up to the creation of its output file, which fails because the directory is missing.
fn expect_missing_parent(mock: &mut MockHostTransport) {
    expect_run(mock, "n4", "kwbase version", exited(0, VERSION, ""));
    let error = PortError::new(PortErrorKind::NotFound, "its directory does not exist");
    mock.expect_put().times(1).return_once(move |_, _, _, _| Err(error));
}

/// kwbase would create the parent directory of its store `/var/lib/kaiwudb` itself. But the file for its
/// output is written there before it starts, so the adapter creates the directory and writes the file again.
#[tokio::test]
async fn start_creates_the_missing_parent_directory_of_a_store() {
    let mut mock = MockHostTransport::new();
    expect_missing_parent(&mut mock);
    expect_run(&mut mock, "n4", "mkdir -p -- /var/lib", exited(0, "", ""));
    mock.expect_put().times(1).return_once(|_, _, _, _| Ok(()));
    mock.expect_spawn().times(1).return_once(|_, _| Ok(Spawned::Ended(CommandEnd::Exit(0))));
    assert_eq!(kwbase(mock).start(&start_request()).await.unwrap(), StartOutcome::Started);
}

#[tokio::test]
async fn start_fails_if_the_parent_directory_of_a_store_cannot_be_created() {
    let mut mock = MockHostTransport::new();
    // The store is /var/lib/kaiwudb. Writing the output file beside it fails, because /var/lib is missing.
    expect_missing_parent(&mut mock);
    expect_run(&mut mock, "n4", "mkdir -p -- /var/lib", exited(1, "", "mkdir: Permission denied\n"));
    let error = kwbase(mock).start(&start_request()).await.unwrap_err().to_string();
    assert_eq!(error, "/var/lib cannot be made on host n4: mkdir: Permission denied; nothing was started");
}

#[tokio::test]
async fn a_failed_start_reports_the_cause_from_its_output() {
    let printed = "*\n* WARNING: RUNNING IN INSECURE MODE!\n* \n* - Any user, even root, can log in\n*\n\u{1b}[31mERROR: Check start mode \
                   failed! Node start mode is start, should be start-single-replica\u{1b}[0m\n";
    let mut mock = MockHostTransport::new();
    expect_start(&mut mock, Spawned::Ended(CommandEnd::Exit(1)));
    mock.expect_get()
        .withf(|host, path, _| host.as_str() == "n4" && path == "/var/lib/kaiwudb.start.log")
        .return_once(|_, _, _| Ok(printed.as_bytes().to_vec()));

    let StartOutcome::Failed(text) = kwbase(mock).start(&start_request()).await.unwrap() else {
        panic!("no failure")
    };
    assert!(
        text.starts_with("the node was started with start but the cluster runs with start-single-replica"),
        "{text}"
    );
    assert!(text.ends_with("should be start-single-replica"), "{text:?}");
    // The banner and the colour codes are removed.
    assert!(!text.contains("INSECURE") && !text.contains('\u{1b}'), "{text:?}");
}

#[tokio::test]
async fn a_failed_start_reports_its_signal_if_its_output_is_unreadable() {
    let mut transport = MockHostTransport::new();
    expect_start(&mut transport, Spawned::Ended(CommandEnd::Signal(9)));
    transport
        .expect_get()
        .return_once(|_, _, _| Err(PortError::new(PortErrorKind::NotFound, "no such file")));
    let StartOutcome::Failed(text) = kwbase(transport).start(&start_request()).await.unwrap() else {
        panic!("no failure")
    };
    assert!(text.starts_with("signal 9") && text.contains("no such file"), "{text}");
}

#[tokio::test]
async fn start_without_a_join_address_fails_without_running_a_command() {
    // The node starts on n4, and its own address does not count.
    let alone = StartNode { join: vec!["n4:26257".into()], ..start_request() };
    let error = kwbase(MockHostTransport::new()).start(&alone).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Config);
    assert!(error.to_string().contains("start a new cluster"), "{error}");
}

#[tokio::test]
async fn start_on_an_unconfigured_host_fails_without_running_a_command() {
    // Only n1 and n4 are configured. The mock expects no call, so any command would fail the test.
    let elsewhere = StartNode { host: "n9".into(), ..start_request() };
    let error = kwbase(MockHostTransport::new()).start(&elsewhere).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Config);
}

/// Node 4 on host n4 is stopped through node 1 on host n1. The drain gets 45 s of the request's deadline of
/// 60 s.
#[tokio::test]
async fn drain_and_stop_run_on_a_remaining_host() {
    let mut mock = MockHostTransport::new();
    let drain = "kwbase node drain --drain-wait=45000ms --format=csv --host=n4:26257 --insecure";
    expect_run(&mut mock, "n1", drain, recorded_output("27-http-drain/02-drain-5.txt"));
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

    let kwbase = kwbase(mock);
    kwbase.drain(&stop_request()).await.unwrap();
    kwbase.stop(&stop_request()).await.unwrap();
}

/// Writes a script that replies from the files `.status` and `.count` beside it, and logs to `.quit`.
fn write_fake_kwbase(dir: &std::path::Path) -> String {
    let program = dir.join("kw base").display().to_string();
    let text = "case \"$1 $2\" in\n'node status') exec cat \"$0.status\" ;;\n\
                'node decommission') exec cat \"$0.count\" ;;\nquit*) echo \"$*\" >>\"$0.quit\"; echo ok ;;\nesac\n";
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

/// A node may be recommissioned after the last confirmation, so the stop checks again. A fake kwbase that
/// replies from files plays the remaining member.
#[tokio::test]
async fn stop_quits_only_if_a_remaining_member_confirms_the_node_is_empty() {
    // The quoted comma in the locality must not shift the later columns.
    let status_table = |address: &str, is_marked: bool| {
        let header = "id,address,locality,is_decommissioning,is_draining";
        format!("{header}\n4,{address},\"a=1,b=2\",{is_marked},false\n")
    };
    let count_table =
        |replicas: u32, is_marked: bool| format!("{CSV_HEADER}4,true,{replicas},{is_marked},false\n");
    let marked = status_table("n4:26257", true);
    let empty = count_table(0, true);
    let dir = tempfile::tempdir().unwrap();
    let program = write_fake_kwbase(dir.path());
    let quit_log = format!("{program}.quit");

    let recommissioned = status_table("n4:26257", false);
    let moved = status_table("n5:26257", true);
    let refilled = count_table(3, true);
    let empty_but_unmarked = count_table(0, false);
    // `status` is the output of `node status`, or `None` if that fails. `count` is that of
    // `node decommission`.
    for (status, count, kind, words) in [
        (
            Some(&*recommissioned),
            &empty,
            PortErrorKind::Denied,
            "node 4 is not marked as decommissioning ('false')",
        ),
        (Some(&*moved), &empty, PortErrorKind::Denied, "a remaining member knows node 4 at 'n5:26257'"),
        (
            Some(&*marked),
            &refilled,
            PortErrorKind::Denied,
            "a remaining member counts '3' replicas on node 4",
        ),
        (Some(&*marked), &empty_but_unmarked, PortErrorKind::Denied, "by the count node 4 is not marked"),
        (Some(""), &empty, PortErrorKind::Denied, "a remaining member knows node 4 at ''"),
        (None, &empty, PortErrorKind::Unreachable, "a remaining member did not report the status of node 4"),
    ] {
        let error = stop_with_replies(&program, status, count).await.unwrap_err();

        assert_eq!(error.kind(), kind, "{}", error.chain());
        let text = error.to_string();
        assert!(
            text.starts_with("kwbase quit on n1: nothing was stopped: ") && text.contains(words),
            "{text}"
        );
        assert!(!std::path::Path::new(&quit_log).exists(), "{words}");
    }

    stop_with_replies(&program, Some(marked.as_str()), &empty).await.unwrap();
    let quit = std::fs::read_to_string(&quit_log).unwrap();
    // The drain gets 45 s of the request's deadline of 60 s.
    assert_eq!(quit, "quit --drain-wait=45000ms --host=n4:26257 --insecure\n");
}

/// The output of inspecting a host that listens on the node's port.
const LISTENS: &str = "T\0L00000000:6691\0Kproc-looked yes\0E\0";
/// The same for a host that does not listen on that port.
const DOES_NOT_LISTEN: &str = "T\0L00000000:1F90\0Kproc-looked yes\0E\0";

fn unreachable_host() -> Result<CommandOutput, PortError> {
    Err(PortError::new(PortErrorKind::Unreachable, "no"))
}

/// Stops node 4, given the output of `kwbase quit` on n1 and the result of inspecting n4.
async fn stop_given(
    quit: CommandOutput,
    inspection: Result<CommandOutput, PortError>,
) -> Result<(), PortError> {
    let mut mock = MockHostTransport::new();
    mock.expect_run().withf(|host, _| host.as_str() == "n1").return_once(move |_, _| Ok(quit));
    mock.expect_run().withf(|host, _| host.as_str() == "n4").return_once(move |_, _| inspection);
    kwbase(mock).stop(&stop_request()).await
}

#[tokio::test]
async fn node_counts_as_already_stopped_only_if_refusing_connections_and_not_listening() {
    let connection_refused = || recorded_output("27-http-drain/06-quit-again-5-down.txt");

    let host_without_listener = Ok(exited(0, DOES_NOT_LISTEN, ""));
    stop_given(connection_refused(), host_without_listener).await.unwrap();

    // A timeout proves nothing.
    let timed_out = exited(
        1,
        "",
        "ERROR: cannot dial server.\n\ndial tcp 10.0.0.4:26257: i/o timeout\nFailed running \"quit\"\n",
    );
    assert_eq!(
        stop_given(timed_out, unreachable_host()).await.unwrap_err().kind(),
        PortErrorKind::Unreachable
    );

    // The stop fails if the node's host still shows a listener, or is unreachable.
    for host_reply in [Ok(exited(0, LISTENS, "")), unreachable_host()] {
        let error = stop_given(connection_refused(), host_reply).await.unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::Unreachable);
        let words = "node 4 was not stopped, and host n4 does not say that its process has ended: let n4:26257 be reached";
        assert!(error.to_string().contains(words), "{error}");
    }

    // A drain needs a running node.
    let mut mock = MockHostTransport::new();
    mock.expect_run().return_once(move |_, _| Ok(connection_refused()));
    assert_eq!(kwbase(mock).drain(&stop_request()).await.unwrap_err().kind(), PortErrorKind::Unreachable);

    // If the node has no host to inspect, the refused connection is enough.
    let mut mock = MockHostTransport::new();
    mock.expect_run().times(1).return_once(move |_, _| Ok(connection_refused()));
    kwbase(mock).stop(&StopNode { host: None, ..stop_request() }).await.unwrap();
}

#[tokio::test]
async fn reads_the_process_state_from_the_nodes_own_host() {
    for (answer, state) in [
        (Ok(exited(0, LISTENS, "")), ProcessState::Running),
        (Ok(exited(0, DOES_NOT_LISTEN, "")), ProcessState::Stopped),
        // If the host is unreachable, no connection test from another host is used instead.
        (unreachable_host(), ProcessState::Unknown),
    ] {
        let mut mock = MockHostTransport::new();
        mock.expect_run().withf(|host, _| host.as_str() == "n4").times(1).return_once(move |_, _| answer);
        let kwbase = kwbase(mock);
        assert!(kwbase.looks_on(&"n4".into()), "the node's own host can be inspected");
        assert!(!kwbase.looks_on(&"n9".into()), "a host that is not configured cannot");
        assert_eq!(kwbase.process(&stop_request()).await.unwrap(), state);
    }
}

#[tokio::test]
async fn probes_the_port_from_a_remaining_host_if_the_nodes_host_cannot_report() {
    for (answer, state) in [
        (Ok(PortState::Open), ProcessState::Running),
        (Ok(PortState::Closed), ProcessState::Stopped),
        (Ok(PortState::NoAnswer), ProcessState::Unknown),
        (Err(PortError::new(PortErrorKind::Unreachable, "no")), ProcessState::Unknown),
    ] {
        // The node's host is unknown, not configured (n9), or configured (n4).
        for host in [None, Some(HostName::from("n9")), Some("n4".into())] {
            let mut mock = MockHostTransport::new();
            // The host reports no socket table, as on a system other than Linux.
            mock.expect_run().returning(|_, _| Ok(exited(0, "E\0", "")));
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
    let nowhere = StopNode { host: None, via: gateway_on(None), ..stop_request() };
    assert_eq!(kwbase(MockHostTransport::new()).process(&nowhere).await.unwrap(), ProcessState::Unknown);
}

/// Expects the single command that inspects a host, and replies with `answer`.
fn expect_inspection(mock: &mut MockHostTransport, answer: CommandOutput) {
    mock.expect_run()
        .withf(|host, command| {
            let argv: Vec<&str> = command.argv.iter().map(String::as_str).collect();
            let tail = ["sh", "kwbase", "", "", "n4", "1", "/var/lib/kaiwudb", "/var/lib/kaiwudb/tsdb"];
            host.as_str() == "n4"
                && argv[..2] == ["sh", "-c"]
                && argv[3..8] == ["sh", "docker podman", "kaiwudb-container", "kaiwudb.service", "/var/lib"]
                && argv[8..11] == ["places /var/lib/kaiwudb", "sh", "-c"]
                && argv[12..] == tail
        })
        .times(1)
        .return_once(move |_, _| Ok(answer));
}

#[tokio::test]
async fn inspection_of_a_fresh_host_finds_no_store_and_no_listener() {
    let mut mock = MockHostTransport::new();
    // The first letter of a field is its kind: `K` is a named value, `S` the store, `T` the start of the
    // socket table, and `L` a listening port in hexadecimal. `E` and `Z` end the reply. 0x6699 is none of the
    // node's ports.
    let answer = format!(
        "Kclock 5.1\0Kuser ops\0Sabsent\0Kversion-state 0\0Kversion {VERSION}\0T\0L00000000:6699\0E\0Kclock 5.2\0Z0\0"
    );
    expect_inspection(&mut mock, exited(0, &answer, ""));

    let facts = kwbase(mock).inspect(&"n4".into()).await.unwrap();

    assert_eq!(facts.build, Fact::Known("V3.2.1".into()));
    assert_eq!(facts.stores.len(), 1);
    assert_eq!(facts.stores[0].path, "/var/lib/kaiwudb");
    assert_eq!(facts.stores[0].content, Fact::Known(StoreContent::Absent));
    assert_eq!(facts.listening, Fact::Known(vec![]));
    assert!(!facts.secure);
    assert_eq!(facts.can_authenticate, Fact::Known(true), "an insecure host needs no certificates");
    let machine = facts.machine.unwrap();
    assert_eq!(machine.user, Fact::Known("ops".into()));
    assert!(!machine.inside, "commands do not run inside a container");
    // The adapter was given no clock with which to compare the host's.
    assert!(machine.clock.why_unknown().unwrap().contains("no clock"));
}

#[tokio::test]
async fn inspection_of_a_used_host_lists_its_files_and_listeners() {
    let mut mock = MockHostTransport::new();
    // `N` is a file in the store, and `L` a listening port in hexadecimal (0x1F90 = 8080). One file is
    // reported twice. `version-state absent` means that kwbase is missing.
    let answer = "Sdir\0Nkwbase.start_mode\0NCURRENT\0Nkwbase.start_mode\0Kversion-state absent\0T\0L00000000:1F90\0E\0Z0\0";
    expect_inspection(&mut mock, exited(0, answer, ""));

    let facts = kwbase(mock).inspect(&"n4".into()).await.unwrap();

    let names = ["kwbase.start_mode", "CURRENT"].map(String::from).to_vec();
    assert_eq!(facts.stores[0].content, Fact::Known(StoreContent::InUse(names)));
    assert_eq!(facts.listening, Fact::Known(vec!["n4:8080".into()]));
    assert!(facts.build.why_unknown().unwrap().contains("the program is not there"));
}

#[tokio::test]
async fn a_failed_or_garbled_inspection_gives_unknown_facts() {
    let failed = exited(1, "", "boom");
    let without_end_marker = exited(0, "Sabsent\0E\0", "");
    let garbled = exited(0, "something else\n", "");
    for answer in [failed, without_end_marker, garbled] {
        let mut mock = MockHostTransport::new();
        expect_inspection(&mut mock, answer);
        // Without a socket table in the reply, the RPC, HTTP and brpc ports are probed.
        mock.expect_probe().times(3).returning(|_, _, _| Ok(PortState::NoAnswer));

        let facts = kwbase(mock).inspect(&"n4".into()).await.unwrap();
        assert!(facts.stores[0].content.known().is_none());
        assert!(facts.build.known().is_none() && facts.listening.known().is_none());
        assert!(
            facts.machine.unwrap().unknowns().len() > 15,
            "the many facts of the machine are unknown too"
        );
    }
}

#[tokio::test]
async fn reach_probes_each_address_from_the_host() {
    let mut mock = MockHostTransport::new();
    mock.expect_probe().times(2).withf(|host, _, _| host.as_str() == "n4").returning(|_, to, _| {
        match to.as_str() {
            "n1:26257" => Ok(PortState::Open),
            _ => Err(PortError::new(PortErrorKind::Unreachable, "no such name")),
        }
    });

    let to = ["n1:26257", "n2:26257"].map(Address::from);
    let found = kwbase(mock).reach(&"n4".into(), &to, DEADLINE).await.unwrap();
    assert_eq!(found[0], Fact::Known(PortState::Open));
    assert!(found[1].why_unknown().unwrap().contains("no such name"));
}

#[tokio::test]
async fn inspecting_an_unreachable_or_unconfigured_host_fails() {
    let mut mock = MockHostTransport::new();
    mock.expect_run().return_once(|_, _| Err(PortError::new(PortErrorKind::Unreachable, "no route")));
    assert_eq!(kwbase(mock).inspect(&"n4".into()).await.unwrap_err().kind(), PortErrorKind::Unreachable);

    // Only n1 and n4 are configured.
    let unknown = kwbase(MockHostTransport::new()).inspect(&"n9".into()).await;
    assert_eq!(unknown.unwrap_err().kind(), PortErrorKind::Config);
}

/// Returns an adapter for the container c1. It asserts that the inspection enters the container, and replies
/// with `answer`.
fn container_replying(answer: CommandOutput) -> Kwbase<MockHostTransport> {
    let mut inside = host("c1");
    inside.exec_prefix = ["docker", "exec", "-i", "kw"].map(String::from).to_vec();
    inside.output_file = Some("/var/log/kw.start.log".into());
    inside.security = Security::Certs { certs_dir: "/kaiwudb/certs".into() };
    inside.env = [("LD_LIBRARY_PATH".to_owned(), "/kaiwudb/lib".to_owned())].into();

    let mut mock = MockHostTransport::new();
    mock.expect_run().times(1).return_once(|_, c| {
        // The inspection starts on the machine, and enters the container from there.
        assert_eq!(c.argv[..2], ["sh", "-c"]);
        let way = ["docker", "exec", "-i", "kw", "env", "LD_LIBRARY_PATH=/kaiwudb/lib", "sh", "-c"];
        // The prefix follows the names of the container engines and of the container to search for.
        assert_eq!(c.argv[9..17], way);
        // Locks are read on the machine, but the store directories are resolved inside the container.
        let way = "docker exec -i kw env 'LD_LIBRARY_PATH=/kaiwudb/lib' sh -c ";
        assert!(c.argv[8].starts_with(way) && c.argv[8].ends_with(" sh /var/lib/kaiwudb"), "{}", c.argv[8]);
        // The directory for the output of a start is on the machine.
        assert_eq!(c.argv[7], "/var/log");
        assert_eq!(
            c.argv[18..],
            ["sh", "kwbase", "/kaiwudb/certs", "", "c1", "1", "/var/lib/kaiwudb", "/var/lib/kaiwudb/tsdb"]
        );
        assert!(c.env.is_empty());
        Ok(answer)
    });
    Kwbase::new(Arc::new(mock), [inside]).unwrap()
}

/// An inspection runs partly on the machine, and partly in the container, through an `exec_prefix` such as
/// `docker exec`. Its output is a list of records, each with a letter for its kind and a NUL at its end.
#[tokio::test]
async fn inspects_a_container_through_its_exec_prefix() {
    // The machine prints `outer`, and the container `inner`. `C-` is a missing certificate file, `L` a
    // listening port, and `Z` the exit code of the command in the container.
    let outer = "Kclock 1.0\0Kuser ops\0Kunit-state absent\0";
    let inner = format!(
        "Sdir\0Kversion-state 0\0Kversion {VERSION}\0C+ca.crt\0C+client.root.crt\0C-client.root.key\0Kcerts absent\0T\0L00000000:6A7B\0L00000000:1F90\0"
    );

    let answer = exited(0, &format!("{outer}{inner}E\0Kclock 1.1\0Z0\0"), "");
    let facts = container_replying(answer).inspect(&"c1".into()).await.unwrap();
    // The container listens on 0x6A7B = 27259 and 0x1F90 = 8080. Only the second is a port of the node.
    assert_eq!(facts.listening, Fact::Known(vec!["c1:8080".into()]));
    // Commands cannot log in, because root's key is missing.
    assert_eq!((facts.can_authenticate, facts.secure), (Fact::Known(false), true));
    assert!(facts.machine.unwrap().inside);

    // If the container is not running, the machine's facts are known, and those from inside are unknown.
    let answer =
        exited(0, &format!("{outer}Kclock 1.1\0Z1\0"), "Error response from daemon: No such container: kw\n");
    let facts = container_replying(answer).inspect(&"c1".into()).await.unwrap();
    for why in
        [facts.build.why_unknown(), facts.stores[0].content.why_unknown(), facts.listening.why_unknown()]
    {
        assert!(
            why.unwrap().contains("'docker' ended with exit code 1: Error response from daemon"),
            "{why:?}"
        );
    }
    let machine = facts.machine.unwrap();
    assert_eq!((machine.user, machine.unit), (Fact::Known("ops".into()), Fact::Known(None)));
    assert!(machine.processes.known().is_none() && machine.certificates.known().is_none());

    // If the command inside the container is interrupted, its partial output is discarded.
    let answer = exited(0, &format!("{outer}{inner}Kclock 1.1\0Z137\0"), "");
    let facts = container_replying(answer).inspect(&"c1".into()).await.unwrap();
    assert!(facts.build.known().is_none() && facts.stores[0].content.known().is_none());
    assert!(facts.listening.known().is_none());
}

/// Inspects a fully configured host, and returns the configuration that the facts include.
async fn described_for(owner: Owner, prefix: &[&str]) -> Option<Described> {
    let mut mock = MockHostTransport::new();
    let answer = "Kclock 1.0\0Kuser ops\0Kclock 1.1\0Z1\0";
    mock.expect_run().return_once(move |_, _| Ok(exited(0, answer, "no")));
    mock.expect_probe().returning(|_, _, _| Ok(PortState::Closed));

    let mut host = host("n4");
    host.security = Security::Certs { certs_dir: "/certs".into() };
    host.ts_store = vec!["/ts".into()];
    host.advertise_addr = Some("10.0.0.4".into());
    host.locality = Some("region=a".into());
    host.owner = owner;
    host.exec_prefix = prefix.iter().map(ToString::to_string).collect();
    host.output_file = Some("/var/log/kw.start.log".into());

    let kwbase = Kwbase::new(Arc::new(mock), [host]).unwrap();
    kwbase.inspect(&"n4".into()).await.unwrap().machine.unwrap().described
}

/// A unit or container has its own start command, which planning compares with the host's configuration. So
/// the inspection returns that configuration, as `Described`. Its `stores` must not include the time-series
/// directories.
#[tokio::test]
async fn inspection_includes_the_configuration_if_a_service_owns_the_node() {
    let unit = Owner::Systemd { unit: "kw".into() };
    let container = || Owner::Container { engine: "docker".into(), name: "kw".into() };
    // `described_for` configures a host with these values and the time-series directory /ts. Its arguments
    // are the owner and the `exec_prefix`.
    let whole = Described {
        stores: vec!["/var/lib/kaiwudb".into()],
        certs_dir: Some("/certs".into()),
        address: Some("10.0.0.4:26257".into()),
        listen_addr: Some("n4:26257".into()),
        locality: Some("region=a".into()),
    };

    assert_eq!(described_for(Owner::Quit, &[]).await, None);
    assert_eq!(described_for(unit, &[]).await, Some(whole.clone()));
    assert_eq!(described_for(container(), &["docker", "exec", "-i", "kw"]).await, Some(whole.clone()));

    // Without an `exec_prefix`, the paths on a container's command line are internal to it and cannot be
    // compared.
    let without_paths = Described { stores: Vec::new(), certs_dir: None, ..whole };
    assert_eq!(described_for(container(), &[]).await, Some(without_paths));
}

/// Inspects a machine that has the address 10.0.0.8, but is configured to listen on 10.0.0.7.
async fn unbindable_addresses(owner: Owner, prefix: &[&str]) -> Vec<Address> {
    let mut mock = MockHostTransport::new();
    let answer = "Kclock 1.0\0Sabsent\0Kversion-state absent\0Kaddress 127.0.0.0/8\0Kaddress 10.0.0.8/32\0E\0Kclock 1.1\0Z0\0";
    mock.expect_run().return_once(move |_, _| Ok(exited(0, answer, "")));
    mock.expect_probe().returning(|_, _, _| Ok(PortState::Closed));

    let mut host = host("n7");
    host.listen_addr = Some("10.0.0.7:26257".into());
    host.advertise_addr = Some("192.0.2.1:26257".into());
    host.sql_addr = Some("[::]:26258".into());
    host.http_addr = Some("n7:8080".into());
    host.brpc_addr = Some("10.0.0.8:27257".into());
    host.owner = owner;
    host.exec_prefix = prefix.iter().map(ToString::to_string).collect();

    let kwbase = Kwbase::new(Arc::new(mock), [host]).unwrap();
    let machine = kwbase.inspect(&"n7".into()).await.unwrap().machine.unwrap();
    machine.cannot_bind().into_iter().cloned().collect::<Vec<_>>()
}

/// The machine has only 10.0.0.8 and loopback, but its node is configured to listen on 10.0.0.7. Its
/// advertised address is not reported, because that may be behind NAT. The helper takes the node's owner and
/// the `exec_prefix`, which runs a command inside the container.
#[tokio::test]
async fn finds_listen_addresses_that_the_machine_does_not_have() {
    let container = || Owner::Container { engine: "docker".into(), name: "kw".into() };
    let not_on_machine = [Address::new("10.0.0.7:26257")];

    assert_eq!(unbindable_addresses(Owner::Quit, &[]).await, not_on_machine);
    assert_eq!(unbindable_addresses(Owner::Systemd { unit: "kw".into() }, &[]).await, not_on_machine);
    assert_eq!(unbindable_addresses(container(), &["docker", "exec", "-i", "kw"]).await, not_on_machine);
    // Without an `exec_prefix`, the container's addresses were not inspected.
    assert_eq!(unbindable_addresses(container(), &[]).await, []);
}

/// If the outcome of a decommission command is unknown, `mark_under_way` looks for its process on the hosts
/// of the possible gateways. It skips hosts that are not configured, because no command can have run there.
#[tokio::test]
async fn searches_only_configured_gateway_hosts_for_a_running_decommission() {
    let mark = |via: &[Option<&str>]| BegunMark {
        nodes: vec![NodeId(4)],
        hosts: vec!["n4".into()],
        via: via.iter().map(|host| gateway_on(*host)).collect(),
    };
    // Of the gateways' hosts, only n1 is configured. Its reply `P17` names a running process.
    let mut mock = MockHostTransport::new();
    mock.expect_run()
        .withf(|host, _| host.as_str() == "n1")
        .times(1)
        .return_once(|_, _| Ok(exited(0, "P17\0E\0", "")));

    let found = kwbase(mock).mark_under_way(&mark(&[None, Some("n1"), Some("n9")])).await.unwrap();
    assert!(found.unwrap().contains("host n1 (process 17)"));

    let error = kwbase(MockHostTransport::new()).mark_under_way(&mark(&[None])).await.unwrap_err();
    assert!(error.to_string().contains("no host with kwbase is known"), "{error}");
}

/// Returns the port conflicts of a host that listens on 10.0.0.7:26257, after applying `change`.
async fn port_clashes(build: &str, change: impl FnOnce(&mut KwbaseHost)) -> Vec<String> {
    let mut mock = MockHostTransport::new();
    let answer = format!(
        "Kclock 1.0\0Sabsent\0Kversion-state 0\0Kversion KaiwuDB Version: {build}\0E\0Kclock 1.1\0Z0\0"
    );
    mock.expect_run().return_once(move |_, _| Ok(exited(0, &answer, "")));
    mock.expect_probe().returning(|_, _, _| Ok(PortState::Closed));

    let mut host = host("n7");
    host.listen_addr = Some("10.0.0.7:26257".into());
    host.http_addr = None;
    change(&mut host);

    let kwbase = Kwbase::new(Arc::new(mock), [host]).unwrap();
    kwbase.inspect(&"n7".into()).await.unwrap().machine.unwrap().clashes
}

/// The host listens on 10.0.0.7:26257. Its HTTP and brpc ports have KWDB's defaults, 8080 and 27257. The same
/// port on another IP address is no conflict.
#[tokio::test]
async fn detects_two_address_flags_of_one_node_that_share_a_port() {
    const V3: &str = "V3.2.1";
    let none: [String; 0] = [];
    assert_eq!(port_clashes(V3, |_| {}).await, none);
    assert_eq!(port_clashes(V3, |h| h.brpc_addr = Some("10.0.0.8:26257".into())).await, none);

    let brpc = "--listen-addr and --brpc-addr have port 26257";
    for same in ["10.0.0.7:26257", ":26257", "0.0.0.0:26257", "[::]:26257"] {
        assert_eq!(port_clashes(V3, |h| h.brpc_addr = Some(same.into())).await, [brpc], "{same}");
        // Older releases have no brpc.
        assert_eq!(port_clashes("V2.2.1", |h| h.brpc_addr = Some(same.into())).await, none, "{same}");
    }

    let http = port_clashes(V3, |h| h.listen_addr = Some("10.0.0.7:8080".into())).await;
    assert_eq!(http, ["--listen-addr and --http-addr have port 8080"]);
    let sql = port_clashes(V3, |h| h.sql_addr = Some("10.0.0.7:27257".into())).await;
    assert_eq!(sql, ["--sql-addr and --brpc-addr have port 27257"]);
    let any_free_port = ":0";
    assert_eq!(port_clashes(V3, |h| h.http_addr = Some(any_free_port.into())).await, none);

    // A unit supplies its own command line, so the configured addresses are not checked.
    let unit = |h: &mut KwbaseHost| {
        h.listen_addr = Some("10.0.0.7:8080".into());
        h.owner = Owner::Systemd { unit: "kw".into() };
    };
    assert_eq!(port_clashes(V3, unit).await, none);
}

#[test]
fn constructor_validates_hosts_and_accepts_a_dyn_transport() {
    let twice = Kwbase::new(Arc::new(MockHostTransport::new()), ["n1", "n1"].map(host)).unwrap_err();
    assert_eq!(twice.to_string(), "host n1: name: appears twice; give each host a name of its own");

    let mut broken = host("n1");
    broken.stores.clear();
    assert!(Kwbase::new(Arc::new(MockHostTransport::new()), [broken]).is_err());

    let dynamic: Arc<dyn HostTransport> = Arc::new(MockHostTransport::new());
    let kwbase = Kwbase::new(dynamic, [host("n1")]).unwrap();
    assert!(kwbase.host(&"n1".into()).is_some());
    // This compiles only if the adapter can serve as both ports.
    let ports: (Arc<dyn DecommissionControl>, Arc<dyn NodeLifecycle>) =
        (Arc::new(kwbase.clone()), Arc::new(kwbase));
    drop(ports);
}
