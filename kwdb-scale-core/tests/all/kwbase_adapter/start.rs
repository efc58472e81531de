//! Tests starting a node.

use kwdb_scale_core::ports::{
    CommandEnd, MockHostTransport, NodeLifecycle, PortError, PortErrorKind, Spawned, StartNode, StartOutcome,
};
use kwdb_scale_core::topology::{Address, StartMode};

use super::{DEADLINE, VERSION, expect_run, failed, kwbase, succeeded};

fn start_request() -> StartNode {
    StartNode {
        host: "n4".into(),
        mode: StartMode::MultiReplica,
        join: ["n1:26257", "n2:26257", "n4:26257"].map(Address::from).to_vec(),
        deadline: DEADLINE,
    }
}

fn expect_start(mock: &mut MockHostTransport, spawned: Spawned) {
    expect_run(mock, "n4", "kwbase version", succeeded(VERSION));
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
    expect_run(mock, "n4", "kwbase version", succeeded(VERSION));
    let error = PortError::new(PortErrorKind::NotFound, "its directory does not exist");
    mock.expect_put().times(1).return_once(move |_, _, _, _| Err(error));
}

/// kwbase would create the parent directory of its store `/var/lib/kaiwudb` itself. But the file for its
/// output is written there before it starts, so the adapter creates the directory and writes the file again.
#[tokio::test]
async fn start_creates_the_missing_parent_directory_of_a_store() {
    let mut mock = MockHostTransport::new();
    expect_missing_parent(&mut mock);
    expect_run(&mut mock, "n4", "mkdir -p -- /var/lib", succeeded(""));
    mock.expect_put().times(1).return_once(|_, _, _, _| Ok(()));
    mock.expect_spawn().times(1).return_once(|_, _| Ok(Spawned::Ended(CommandEnd::Exit(0))));
    assert_eq!(kwbase(mock).start(&start_request()).await.unwrap(), StartOutcome::Started);
}

#[tokio::test]
async fn start_fails_if_the_parent_directory_of_a_store_cannot_be_created() {
    let mut mock = MockHostTransport::new();
    // The store is /var/lib/kaiwudb. Writing the output file beside it fails, because /var/lib is missing.
    expect_missing_parent(&mut mock);
    expect_run(&mut mock, "n4", "mkdir -p -- /var/lib", failed("mkdir: Permission denied\n"));
    let error = kwbase(mock).start(&start_request()).await.unwrap_err().to_string();
    assert_eq!(error, "/var/lib cannot be made on host n4: mkdir: Permission denied; nothing was started");
}

#[tokio::test]
async fn a_failed_start_reports_the_cause_from_its_output() {
    let red = "\u{1b}[31m";
    let reset = "\u{1b}[0m";
    let blank_banner_line = "* ";
    let printed = format!(
        r"*
* WARNING: RUNNING IN INSECURE MODE!
{blank_banner_line}
* - Any user, even root, can log in
*
{red}ERROR: Check start mode failed! Node start mode is start, should be start-single-replica{reset}
"
    );

    let mut mock = MockHostTransport::new();
    expect_start(&mut mock, Spawned::Ended(CommandEnd::Exit(1)));
    mock.expect_get()
        .withf(|host, path, _| host.as_str() == "n4" && path == "/var/lib/kaiwudb.start.log")
        .return_once(|_, _, _| Ok(printed.into_bytes()));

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
