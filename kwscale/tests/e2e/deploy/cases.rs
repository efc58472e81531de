//! Tests of the `DeployScript` and `Kwbase` ports on hosts with a fake `deploy.sh` installation.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kwdb_scale_core::deploy::DeployScript;
use kwdb_scale_core::kwbase::{Kwbase, StoreSpec};
use kwdb_scale_core::owner::Owner;
use kwdb_scale_core::ports::{
    DecommissionControl, FactSource, NodeLifecycle, PortErrorKind, ProcessState, StartNode, StartOutcome,
    StopNode,
};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::version::Version;
use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_local::LocalTransport;
use kwdb_scale_sim::contract::{self, ControlFixture, LifecycleFixture};
use kwdb_scale_sim::process::refusing_address;

use super::bench::{Bench, CA_CERT, DEADLINE, MEMBERS, MODE, UNIT, deploy_host, kwbase_host};

/// Deadline for a node to become empty. A real node is slow on a busy machine.
const EMPTY_DEADLINE: Duration = Duration::from_secs(400);
/// The exit code of `systemctl is-active` for a unit that is not active.
const UNIT_INACTIVE: i32 = 3;

const D1_NODE: NodeId = NodeId(4);
const D2_NODE: NodeId = NodeId(5);
const UNKNOWN_NODE: NodeId = NodeId(999);

pub(crate) async fn passes_the_lifecycle_and_control_contracts() {
    // The port of d4 is taken by the first node of the lab, so that a start there fails.
    let bench = Bench::adjusted(4, |name, standin, info| {
        if name == "d4" {
            standin.port = info.hosts[0].address.port().unwrap();
        }
    });
    bench.join("d1").await;
    bench.join("d2").await;
    let (_taken, nobody) = refusing_address().unwrap();

    contract::decommission_control(&ControlFixture {
        control: &bench.deploy,
        facts: &bench.source,
        clock: &bench.clock,
        via: bench.via(),
        leaving: [D1_NODE, D2_NODE],
        nobody,
    })
    .await;

    // Run this suite last, because it leaves its node decommissioning.
    contract::node_lifecycle(&LifecycleFixture {
        lifecycle: &bench.deploy,
        facts: &bench.source,
        clock: &bench.clock,
        via: bench.via(),
        join: bench.lab.info().join(),
        fresh: ("d3".into(), bench.address("d3")),
        broken: Some("d4".into()),
        control: Some(&bench.deploy),
    })
    .await;

    assert_decommission_loop_ends(&bench).await;
    for name in ["d1", "d2", "d3", "d4"] {
        bench.assert_no_leftovers(name);
    }
}

pub(crate) async fn known_pitfalls_of_the_script_are_handled() {
    // d2 shares its IP address with the lab's nodes. The script on d3 asks for a password.
    let bench = Bench::adjusted(3, |name, standin, _| match name {
        "d2" => standin.address = "127.0.0.1".to_owned(),
        "d3" => standin.password = Some("secret".to_owned()),
        _ => {}
    });
    bench.join("d1").await;
    bench.join("d2").await;

    assert_unit_joins_only_the_first_member(&bench);
    assert_shown_as_running(&bench).await;
    impossible_starts_fail(&bench).await;
    node_that_shares_its_ip_address_is_not_marked(&bench).await;
    mark_ignores_stale_progress_and_does_not_wait_for_the_script(&bench).await;

    stop_needs_a_marked_and_empty_node(&bench).await;
    bench.assert_no_leftovers("d1");
    let shown = bench.deploy.show(&"d1".into()).await.unwrap();
    assert_eq!(shown.running, Some(false), "{shown:?}");
    assert!(shown.cluster.is_empty(), "{shown:?}");

    let error = bench.deploy.mark(&bench.via(), &[UNKNOWN_NODE], DEADLINE).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::UnknownNode, "{error}");
}

fn assert_unit_joins_only_the_first_member(bench: &Bench) {
    let unit = bench.read("d1", UNIT);
    assert!(unit.contains(&format!("--join {}", bench.members()[0].address)), "{unit}");
    assert_eq!(unit.matches("--join").count(), 1, "the member must replace the host's own address: {unit}");
}

async fn assert_shown_as_running(bench: &Bench) {
    let shown = bench.deploy.show(&"d1".into()).await.unwrap();
    assert_eq!(shown.running, Some(true));
    assert_eq!(shown.cluster.len(), MEMBERS + 2, "d1 and d2 have joined: {shown:?}");
    assert_eq!(shown.kw_status.len(), MEMBERS + 2, "d1 and d2 have joined: {shown:?}");
    assert_eq!(shown.progress, None, "{shown:?}");
}

async fn impossible_starts_fail(bench: &Bench) {
    let error = bench.deploy.start(&bench.start_request("d1")).await.unwrap_err();
    assert!(error.to_string().contains("runs there already"), "{error}");

    let by_host_name = StartNode { join: vec![Address::new("localhost:26257")], ..bench.start_request("d3") };
    let error = bench.deploy.start(&by_host_name).await.unwrap_err();
    assert!(error.to_string().contains("IPv4"), "{error}");

    let reason = fail_to_join(bench, "d3").await;
    assert!(reason.contains("Incorrect password"), "{reason}");
    bench.assert_no_leftovers("d3");
}

/// The script decommissions by IP address, so it would mark every node at d2's address.
async fn node_that_shares_its_ip_address_is_not_marked(bench: &Bench) {
    let error = bench.deploy.mark(&bench.via(), &[D2_NODE], DEADLINE).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Config, "{error}");
    assert!(error.to_string().contains("also mark node 1, node 2, node 3"), "{error}");
    assert_eq!(decommissioning_nodes(bench).await, Vec::<NodeId>::new());
}

/// The script polls in a loop, which a recommission must end.
async fn mark_ignores_stale_progress_and_does_not_wait_for_the_script(bench: &Bench) {
    await_gossiped_replicas(bench, D1_NODE).await;
    let stale_progress = bench.standins["d1"].install_dir.join("decommission_progress");
    fs::write(&stale_progress, "0\n").unwrap();

    let marked = bench.deploy.mark(&bench.via(), &[D1_NODE], DEADLINE).await.unwrap();
    assert!(!bench.processes("decommission").is_empty(), "the loop must still run");
    assert!(marked[0].decommissioning && marked[0].node == D1_NODE, "{marked:?}");
    assert_eq!(decommissioning_nodes(bench).await, [D1_NODE], "no other node may be marked");

    bench.deploy.recommission(&bench.via(), &[D1_NODE], DEADLINE).await.unwrap();
    assert_decommission_loop_ends(bench).await;
}

/// The script's loop ends at once if gossip shows no replica on the node.
async fn await_gossiped_replicas(bench: &Bench, node: NodeId) {
    let deadline = Instant::now() + 5 * DEADLINE;
    loop {
        let answer = bench.source.fetch(&bench.via().sql_address, &Query::Nodes).await.unwrap();
        let Rows::Nodes(rows) = answer.rows else { panic!("expected rows of nodes") };
        if rows.iter().any(|row| row.node_id == node && row.ranges > Some(0)) {
            return;
        }

        assert!(Instant::now() < deadline, "{node} has got no replica");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// The script's loop is only sent a signal, and a subshell that it has just started ends with its command.
async fn assert_decommission_loop_ends(bench: &Bench) {
    let deadline = Instant::now() + DEADLINE;
    while !bench.processes("decommission").is_empty() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(bench.processes("decommission"), Vec::<String>::new(), "the script's loop must end");
}

/// Before a stop, the leaving host asks a remaining member whether the node is decommissioning and empty.
async fn stop_needs_a_marked_and_empty_node(bench: &Bench) {
    let start_at_boot = bench.file("d1", "/etc/systemd/system/multi-user.target.wants/kaiwudb.service");
    assert!(bench.systemctl("d1", "enable").status.success());
    assert!(start_at_boot.symlink_metadata().is_ok());

    let stop = bench.stop_request(D1_NODE, "d1");
    assert_stop_refused(bench, &stop, "not marked").await;
    let wrong_address = StopNode { address: bench.address("d2"), ..stop.clone() };
    assert_stop_refused(bench, &wrong_address, "does not look like the node").await;
    let wrong_id = StopNode { node: D2_NODE, ..stop.clone() };
    assert_stop_refused(bench, &wrong_id, "a remaining member knows node 5 at").await;

    let mut unreachable_member = stop.clone();
    let (_taken, nobody) = refusing_address().unwrap();
    unreachable_member.via.sql_address = nobody;
    assert_stop_refused(bench, &unreachable_member, "did not report").await;

    let end = Instant::now() + EMPTY_DEADLINE;
    let marked = bench.deploy.mark(&bench.via(), &[D1_NODE], DEADLINE).await.unwrap();
    if marked[0].replicas > 0 {
        assert_stop_refused(bench, &stop, "replicas on node 4").await;
    }
    while bench.deploy.mark(&bench.via(), &[D1_NODE], DEADLINE).await.unwrap()[0].replicas > 0 {
        assert!(Instant::now() < end, "node 4 is not emptied");
    }

    // An empty node is stopped for good, and the stop may be repeated.
    bench.deploy.stop(&stop).await.unwrap();
    assert_eq!(bench.deploy.process(&stop).await.unwrap(), ProcessState::Stopped);
    assert!(start_at_boot.symlink_metadata().is_err(), "a reboot does not bring it back");
    assert_eq!(bench.systemctl("d1", "is-active").status.code(), Some(UNIT_INACTIVE));
    bench.deploy.stop(&stop).await.unwrap();
}

async fn assert_stop_refused(bench: &Bench, stop: &StopNode, reason: &str) {
    let error = bench.deploy.stop(stop).await.unwrap_err();
    assert!(error.to_string().contains("nothing was stopped"), "{error}");
    assert!(error.to_string().contains(reason), "{reason}: {error}");
    assert!(!error.kind().may_have_been_done(), "{error}");
    assert_eq!(
        bench.deploy.process(&bench.stop_request(D1_NODE, "d1")).await.unwrap(),
        ProcessState::Running
    );
}

/// The content of d1's files before any join.
struct Installed {
    unit: String,
    mode: String,
}

pub(crate) async fn failed_join_restores_the_hosts_files() {
    // The port of d1 is taken by the first node of the lab, so that every join fails.
    let bench = Bench::adjusted(1, |_, standin, info| standin.port = info.hosts[0].address.port().unwrap());
    bench.write("d1", CA_CERT, "old");
    let installed = Installed { unit: bench.read("d1", UNIT), mode: bench.read("d1", MODE) };

    for _attempt in 0..2 {
        join_at_a_taken_port_changes_nothing(&bench, &installed).await;
    }
    join_restores_the_backup_of_an_interrupted_join(&bench, &installed).await;
    unit_that_fails_before_kwbase_starts_is_reported(&bench, &installed).await;
    mismatched_installation_is_refused(&bench, &installed).await;
}

async fn join_at_a_taken_port_changes_nothing(bench: &Bench, installed: &Installed) {
    let reason = fail_to_join(bench, "d1").await;

    assert!(reason.contains("its process ended"), "{reason}");
    assert_eq!(bench.read("d1", UNIT), installed.unit);
    assert_eq!(bench.read("d1", MODE), installed.mode);
    assert_eq!(bench.read("d1", CA_CERT), "old");
    bench.assert_no_leftovers("d1");
    assert_eq!(bench.processes("deploy.sh"), Vec::<String>::new(), "the script does not go on");
}

async fn join_restores_the_backup_of_an_interrupted_join(bench: &Bench, installed: &Installed) {
    let backup = bench.file("d1", "/etc/kaiwudb/before-join");
    fs::create_dir_all(backup.join("certs")).unwrap();
    fs::write(backup.join("certs/ca.crt"), "older").unwrap();
    fs::write(backup.join("service"), &installed.unit).unwrap();
    fs::write(backup.join("MODE"), &installed.mode).unwrap();
    fs::write(backup.join("complete"), "").unwrap();
    bench.write("d1", UNIT, &format!("{} --join 1.2.3.4:5", installed.unit));

    fail_to_join(bench, "d1").await;

    assert_eq!(bench.read("d1", UNIT), installed.unit);
    assert_eq!(bench.read("d1", CA_CERT), "older");
    bench.assert_no_leftovers("d1");
}

async fn unit_that_fails_before_kwbase_starts_is_reported(bench: &Bench, installed: &Installed) {
    bench.write("d1", UNIT, &installed.unit.replace("[Service]\n", "[Service]\nExecStartPre=false\n"));

    // In the second round the script cannot write its log, and then prints no error.
    for expected in ["the node did not start", "could not write to its log"] {
        let reason = fail_to_join(bench, "d1").await;
        assert!(reason.contains(expected) && !reason.contains("its process ended"), "{expected}: {reason}");
        bench.assert_no_leftovers("d1");

        make_files_unwritable(&bench.standins["d1"].install_dir.join("log"));
    }

    bench.write("d1", UNIT, &installed.unit);
}

/// Replaces the files in `dir` with directories, because permissions do not stop root.
fn make_files_unwritable(dir: &Path) {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    for file in paths.filter(|path| path.is_file()) {
        fs::remove_file(&file).unwrap();
        fs::create_dir(&file).unwrap();
    }
}

async fn mismatched_installation_is_refused(bench: &Bench, installed: &Installed) {
    for (from, to, reason) in [
        ("multi-replication", "single-replication", "start-single-replica"),
        ("insecure", "tls", "installed secure"),
        ("127.0.0.11", "127.0.0.99", "127.0.0.99"),
    ] {
        bench.write("d1", MODE, &installed.mode.replace(from, to));

        let error = bench.deploy.start(&bench.start_request("d1")).await.unwrap_err().to_string();
        assert!(error.contains(reason) && error.contains("nothing was started"), "{error}");
    }
}

pub(crate) async fn join_succeeds_although_an_old_script_returns_early() {
    let bench = Bench::adjusted(1, |_, standin, _| {
        standin.release = Version::new(3, 0, 1);
        standin.waits = (0.0, 0.0);
    });

    // This release's script checks only once, right after the start, and usually reports failure. The join
    // must succeed anyway.
    bench.join("d1").await;

    let answer = bench.source.fetch(&bench.via().sql_address, &Query::Nodes).await.unwrap();
    let Rows::Nodes(rows) = answer.rows else { panic!("expected rows of nodes") };
    assert!(rows.iter().any(|r| r.address == Some(bench.address("d1"))), "{rows:?}");

    let shown = bench.deploy.show(&"d1".into()).await.unwrap();
    assert_eq!(shown.cluster.len(), MEMBERS + 1, "d1 has joined: {shown:?}");
    assert_eq!(shown.kw_status.len(), 0, "kw-status came with V3.1.0");
    bench.assert_no_leftovers("d1");
}

/// The kwbase method on a host whose node runs in a systemd unit.
pub(crate) async fn kwbase_method_checks_a_unit_before_starting_or_stopping_it() {
    let bench = Bench::with_hosts(1);
    let transport = Arc::new(LocalTransport::new(["d1".into(), bench.members()[0].name.clone()]));
    let kwbase = kwbase_with_store(&bench, &transport, &bench.standins["d1"].data_root());

    unit_is_started_only_if_it_joins_a_member(&bench, &kwbase).await;

    let end = Instant::now() + EMPTY_DEADLINE;
    while !kwbase.mark(&bench.via(), &[D1_NODE], DEADLINE).await.is_ok_and(|nodes| nodes[0].replicas == 0) {
        assert!(Instant::now() < end, "node 4 is not emptied");
    }

    // The stop is refused if the unit does not run the node of the configured store.
    let stop = bench.stop_request(D1_NODE, "d1");
    let foreign_store = &bench.members()[1].stores[0];
    let not_a_store = &bench.file("d1", "/etc");
    for (store, reason) in [(foreign_store, "does not run it"), (not_a_store, "holds no store")] {
        let error = kwbase_with_store(&bench, &transport, store).stop(&stop).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
        assert_eq!(kwbase.process(&stop).await.unwrap(), ProcessState::Running);
    }

    kwbase.stop(&stop).await.unwrap();
    assert_eq!(kwbase.process(&stop).await.unwrap(), ProcessState::Stopped);
    let repeated = kwbase.stop(&stop).await;
    assert!(repeated.is_ok(), "the stop of a unit that is down must succeed: {repeated:?}");

    deploy_sh_host_with_another_unit_is_rejected(&bench);
}

/// Returns the kwbase method for the first member and d1, where d1 is configured with `store`.
fn kwbase_with_store(bench: &Bench, transport: &Arc<LocalTransport>, store: &Path) -> Kwbase<LocalTransport> {
    let mut d1 = kwbase_host("d1", &bench.standins["d1"]);
    d1.stores = vec![StoreSpec::new(store.to_str().unwrap())];
    let member = bench.deploy.kwbase().host(&bench.members()[0].name).unwrap().clone();
    Kwbase::new(transport.clone(), [d1, member]).unwrap()
}

async fn unit_is_started_only_if_it_joins_a_member(bench: &Bench, kwbase: &Kwbase<LocalTransport>) {
    let installed = bench.read("d1", UNIT);
    let join_itself = format!("--join {}", bench.address("d1"));
    let join_member = format!("--join {}", bench.members()[0].address);
    let start = bench.start_request("d1");

    // The installer's unit joins only itself.
    let error = kwbase.start(&start).await.unwrap_err();
    assert!(error.to_string().contains("where no member is alive"), "{error}");

    // Without `--join`, the node would found a new cluster.
    bench.write("d1", UNIT, &installed.replace(&join_itself, ""));
    let error = kwbase.start(&start).await.unwrap_err();
    assert!(error.to_string().contains("has no --join"), "{error}");

    bench.write("d1", UNIT, &installed.replace(&join_itself, &join_member));
    assert_eq!(kwbase.start(&start).await.unwrap(), StartOutcome::Started);

    let error = kwbase.start(&start).await.unwrap_err();
    assert!(error.to_string().contains("runs already"), "{error}");
}

fn deploy_sh_host_with_another_unit_is_rejected(bench: &Bench) {
    let standin = &bench.standins["d1"];
    let mut host = kwbase_host("d1", standin);
    host.owner = Owner::Systemd { unit: "other".to_owned() };
    let kwbase = Kwbase::new(Arc::new(LocalTransport::any_host()), [host]).unwrap();

    let error = DeployScript::new(kwbase, [deploy_host("d1", standin)]).unwrap_err();
    assert_eq!(error.field, "owner");
}

async fn fail_to_join(bench: &Bench, name: &str) -> String {
    match bench.deploy.start(&bench.start_request(name)).await.unwrap() {
        StartOutcome::Failed(reason) => reason,
        other => panic!("the join of {name} did not fail: {other:?}"),
    }
}

async fn decommissioning_nodes(bench: &Bench) -> Vec<NodeId> {
    let answer = bench.source.fetch(&bench.via().sql_address, &Query::Liveness).await.unwrap();
    let Rows::Liveness(rows) = answer.rows else { panic!("expected rows of liveness") };
    rows.iter().filter(|row| row.decommissioning == Some(true)).map(|row| row.node_id).collect()
}
