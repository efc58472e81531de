//! Tests [`Kwbase`] with a mock transport: which commands run on which host, and how their output is
//! interpreted.

mod decommission;
mod inspect;
mod start;
mod stop;

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::kwbase::{Kwbase, KwbaseHost, Security};
use kwdb_scale_core::ports::{
    Command, CommandEnd, CommandOutput, DecommissionControl, DecommissionStatus, Gateway, HostTransport,
    MockHostTransport, NodeLifecycle,
};
use kwdb_scale_core::topology::{Address, HostName, NodeId};

const DEADLINE: Duration = Duration::from_secs(60);
const VERSION: &str = r"KaiwuDB Version:  V3.2.1
Build Time:       2026/11/23 12:00:00
";

fn host(name: &str) -> KwbaseHost {
    let mut host = KwbaseHost::new(name, Security::Insecure);
    host.program = "kwbase".into();
    host.listen_addr = Some(Address::new(format!("{name}:26257")));
    host
}

fn kwbase(transport: MockHostTransport) -> Kwbase<MockHostTransport> {
    Kwbase::new(Arc::new(transport), ["n1", "n4"].map(host)).unwrap()
}

fn gateway_without_host() -> Gateway {
    Gateway { node: NodeId(1), address: "n1:26257".into(), sql_address: "n1:26257".into(), host: None }
}

fn gateway_on(host: &str) -> Gateway {
    Gateway { host: Some(host.into()), ..gateway_without_host() }
}

fn marked_with_replicas(node: NodeId, replicas: u64) -> DecommissionStatus {
    DecommissionStatus { node, is_live: true, replicas, decommissioning: true, draining: false }
}

fn unmarked_with_replicas(node: NodeId, replicas: u64) -> DecommissionStatus {
    DecommissionStatus { decommissioning: false, ..marked_with_replicas(node, replicas) }
}

/// Returns the table that `node decommission` and `node recommission` print.
fn progress_table(rows: &[DecommissionStatus]) -> String {
    let mut table = "id,is_live,replicas,is_decommissioning,is_draining\n".to_owned();
    for DecommissionStatus { node: NodeId(id), is_live, replicas, decommissioning, draining } in rows {
        table += &format!("{id},{is_live},{replicas},{decommissioning},{draining}\n");
    }
    table
}

/// Returns the output of a script that inspects a host. The first letter of a field is its kind.
fn reply(fields: &[&str]) -> String {
    fields.join("\0") + "\0"
}

/// Returns the field of a [`reply`] for a socket that listens on every address.
fn listener(port: u16) -> String {
    format!("L00000000:{port:04X}")
}

fn succeeded(stdout: &str) -> CommandOutput {
    exited(0, stdout, "")
}

fn failed(stderr: &str) -> CommandOutput {
    exited(1, "", stderr)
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

fn expect_run(mock: &mut MockHostTransport, on: &'static str, line: &'static str, answer: CommandOutput) {
    mock.expect_run()
        .withf(move |host: &HostName, command: &Command| {
            host.as_str() == on && command.argv.join(" ") == line && command.stdin.is_none()
        })
        .times(1)
        .return_once(move |_, _| Ok(answer));
}

#[test]
fn constructor_rejects_a_duplicate_or_invalid_host() {
    let twice = Kwbase::new(Arc::new(MockHostTransport::new()), ["n1", "n1"].map(host)).unwrap_err();
    assert_eq!(twice.to_string(), "host n1: name: appears twice; give each host a name of its own");

    let mut broken = host("n1");
    broken.stores.clear();
    assert!(Kwbase::new(Arc::new(MockHostTransport::new()), [broken]).is_err());
}

#[test]
fn adapter_accepts_a_dyn_transport() {
    let dynamic: Arc<dyn HostTransport> = Arc::new(MockHostTransport::new());
    let kwbase = Kwbase::new(dynamic, [host("n1")]).unwrap();
    assert!(kwbase.host(&"n1".into()).is_some());
    // This compiles only if the adapter can serve as both trait objects.
    let ports: (Arc<dyn DecommissionControl>, Arc<dyn NodeLifecycle>) =
        (Arc::new(kwbase.clone()), Arc::new(kwbase));
    drop(ports);
}
