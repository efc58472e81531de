//! Tests decommissioning and recommissioning, and how failed commands are classified.

use kwdb_scale_core::ports::{
    BegunMark, CommandEnd, CommandOutput, DecommissionControl, Gateway, MockHostTransport, PortError,
    PortErrorKind,
};
use kwdb_scale_core::topology::NodeId;

use super::{
    DEADLINE, exited, expect_run, failed, gateway_on, gateway_without_host, kwbase, marked_with_replicas,
    progress_table, recorded_output, reply, succeeded, unmarked_with_replicas,
};

#[tokio::test]
async fn runs_decommission_on_the_gateways_host() {
    let stdout = r"id,is_live,replicas,is_decommissioning,is_draining
4,true,54,true,false
5,true,3,true,false
";
    let mut mock = MockHostTransport::new();
    mock.expect_run()
        .withf(|host, command| {
            let line = "kwbase node decommission 4 5 --wait=none --format=csv --host=n1:26257 --insecure";
            host.as_str() == "n1" && command.argv.join(" ") == line && command.deadline == DEADLINE
        })
        .times(1)
        .return_once(move |_, _| Ok(exited(0, stdout, "\n")));

    // The ids are sorted, and the duplicate is dropped.
    let marked = kwbase(mock).mark(&gateway_on("n1"), &[5, 4, 5].map(NodeId), DEADLINE).await.unwrap();
    assert_eq!(marked, [marked_with_replicas(NodeId(4), 54), marked_with_replicas(NodeId(5), 3)]);
}

#[tokio::test]
async fn parses_recorded_decommission_output() {
    let mut mock = MockHostTransport::new();
    let decommission = "kwbase node decommission 4 --wait=none --format=csv --host=n1:26257 --insecure";
    expect_run(
        &mut mock,
        "n1",
        decommission,
        recorded_output("43-decommission-finish/06-decommission-4-again-none.txt"),
    );

    let nodes = kwbase(mock).mark(&gateway_on("n1"), &[NodeId(4)], DEADLINE).await.unwrap();
    assert_eq!(nodes, [marked_with_replicas(NodeId(4), 0)]);
}

#[tokio::test]
async fn parses_recorded_recommission_output() {
    let mut mock = MockHostTransport::new();
    let recommission = "kwbase node recommission 4 --format=csv --host=n1:26257 --insecure";
    expect_run(
        &mut mock,
        "n1",
        recommission,
        recorded_output("40-decommission-none/05-recommission-4-again.txt"),
    );

    let nodes = kwbase(mock).recommission(&gateway_on("n1"), &[NodeId(4)], DEADLINE).await.unwrap();
    assert_eq!(nodes, [unmarked_with_replicas(NodeId(4), 48)]);
}

/// The mock expects no call, so any command would fail the test.
#[tokio::test]
async fn decommission_status_is_not_available_through_kwbase() {
    let kwbase = kwbase(MockHostTransport::new());
    assert_eq!(kwbase.status(&gateway_on("n1"), &[NodeId(4)], DEADLINE).await.unwrap(), None);
}

/// The mock expects no call, so any command would fail the test.
#[tokio::test]
async fn an_empty_node_list_fails_without_running_a_command() {
    let kwbase = kwbase(MockHostTransport::new());
    let via = gateway_on("n1");
    assert_eq!(kwbase.mark(&via, &[], DEADLINE).await.unwrap_err().kind(), PortErrorKind::Config);
    assert_eq!(kwbase.recommission(&via, &[], DEADLINE).await.unwrap_err().kind(), PortErrorKind::Config);
}

#[tokio::test]
async fn output_that_omits_a_requested_node_is_malformed() {
    let without_node_5 = progress_table(&[marked_with_replicas(NodeId(4), 54)]);
    for stdout in [without_node_5, progress_table(&[]), String::new()] {
        let mut mock = MockHostTransport::new();
        mock.expect_run().times(1).return_once(move |_, _| Ok(succeeded(&stdout)));
        let error = kwbase(mock).mark(&gateway_on("n1"), &[4, 5].map(NodeId), DEADLINE).await.unwrap_err();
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

        let error = kwbase(mock).mark(&gateway_on("n1"), &[NodeId(4)], DEADLINE).await.unwrap_err();

        assert_eq!(error.kind(), kind, "{}", error.chain());
    }
}

#[tokio::test]
async fn classifies_a_failure_by_its_error_text() {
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
            r"ERROR: cannot load certificates.

problem with client cert for user root: not found",
            PortErrorKind::Authentication,
        ),
        (
            r"ERROR: SSL authentication error while connecting.

x509: unknown authority",
            PortErrorKind::Tls,
        ),
        (
            r"ERROR: cannot establish secure connection to insecure server.
Maybe use --insecure?",
            PortErrorKind::Tls,
        ),
        (
            r"ERROR: operation timed out.

context deadline exceeded",
            PortErrorKind::Deadline,
        ),
        (
            r"ERROR: cannot dial server.

read tcp 1.1.1.1:2->1.1.1.1:1: i/o timeout",
            PortErrorKind::Deadline,
        ),
        (
            r"ERROR: server closed the connection.
Is this a KwDB node?

If the node is configured to require secure connections,
remove --insecure

dial tcp 1.1.1.1:1: connect: no route to host",
            PortErrorKind::Unreachable,
        ),
        (
            r"ERROR: server closed the connection.
Is this a KwDB node?

EOF",
            PortErrorKind::ConnectionLost,
        ),
        ("ERROR: unknown flag: --wait", PortErrorKind::Config),
        ("ERROR: rpc error: code = Unknown desc = something new", PortErrorKind::Other),
        ("ERROR: something new", PortErrorKind::CommandFailed),
        ("Error response from daemon: No such container: kw", PortErrorKind::NotFound),
        ("", PortErrorKind::CommandFailed),
    ] {
        let mut mock = MockHostTransport::new();
        mock.expect_run().times(1).return_once(move |_, _| Ok(failed(stderr)));
        let error = kwbase(mock).recommission(&gateway_on("n1"), &[NodeId(4)], DEADLINE).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{stderr}: {}", error.chain());
    }
}

#[tokio::test]
async fn classifies_a_failure_without_output_by_its_exit_status() {
    // A shell exits with 127 if the program is missing, and with 126 if it is not executable.
    for (end, kind) in [
        (CommandEnd::Exit(127), PortErrorKind::NotFound),
        (CommandEnd::Exit(126), PortErrorKind::NotFound),
        (CommandEnd::Signal(9), PortErrorKind::Other),
    ] {
        let mut mock = MockHostTransport::new();
        mock.expect_run().return_once(move |_, _| Ok(CommandOutput { end, ..failed("") }));
        let error = kwbase(mock).recommission(&gateway_on("n1"), &[NodeId(4)], DEADLINE).await.unwrap_err();
        assert_eq!(error.kind(), kind);
    }
}

/// `kwbase` commands normally run on the gateway's host. `with_control_host` names a host to use instead if
/// that one is unknown or not configured.
#[tokio::test]
async fn uses_the_control_host_if_the_gateway_has_no_configured_host() {
    let line = "kwbase node recommission 4 --format=csv --host=n1:26257 --insecure";
    for via in [gateway_without_host(), gateway_on("not-configured")] {
        let mut mock = MockHostTransport::new();
        expect_run(
            &mut mock,
            "n4",
            line,
            succeeded(&progress_table(&[unmarked_with_replicas(NodeId(4), 1)])),
        );
        let with_control = kwbase(mock).with_control_host("n4".into()).unwrap();
        with_control.recommission(&via, &[NodeId(4)], DEADLINE).await.unwrap();
    }
}

#[tokio::test]
async fn a_command_fails_if_neither_the_gateways_host_nor_a_control_host_is_configured() {
    for via in [gateway_without_host(), gateway_on("not-configured")] {
        let without_control = kwbase(MockHostTransport::new());
        let error = without_control.recommission(&via, &[NodeId(4)], DEADLINE).await.unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::Config);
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
    let error = kwbase(mock).mark(&gateway_on("n1"), &[NodeId(4)], DEADLINE).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::ConnectionLost);
}

fn mark_of_node_4_via(via: Vec<Gateway>) -> BegunMark {
    BegunMark { nodes: vec![NodeId(4)], hosts: vec!["n4".into()], via }
}

/// If the outcome of a decommission command is unknown, `mark_under_way` looks for its process on the hosts
/// of the possible gateways. It skips hosts that are not configured, because no command can have run there.
#[tokio::test]
async fn searches_only_configured_gateway_hosts_for_a_running_decommission() {
    // Of the gateways' hosts, only n1 is configured. Its reply `P17` names a running process.
    let mut mock = MockHostTransport::new();
    mock.expect_run()
        .withf(|host, _| host.as_str() == "n1")
        .times(1)
        .return_once(|_, _| Ok(succeeded(&reply(&["P17", "E"]))));

    let begun = mark_of_node_4_via(vec![gateway_without_host(), gateway_on("n1"), gateway_on("n9")]);
    let found = kwbase(mock).mark_under_way(&begun).await.unwrap();
    assert!(found.unwrap().contains("host n1 (process 17)"));
}

#[tokio::test]
async fn the_search_for_a_running_decommission_fails_if_no_gateway_has_a_host() {
    let begun = mark_of_node_4_via(vec![gateway_without_host()]);
    let error = kwbase(MockHostTransport::new()).mark_under_way(&begun).await.unwrap_err();
    assert!(error.to_string().contains("no host with kwbase is known"), "{error}");
}
