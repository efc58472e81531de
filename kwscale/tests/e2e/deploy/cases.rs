//! Tests of the `DeployScript` and `Kwbase` ports on hosts with a fake `deploy.sh` installation.

use std::fs;
use std::time::{Duration, Instant};

use kwdb_scale_core::kwbase::{Kwbase, StoreSpec};
use kwdb_scale_core::owner::Owner;
use kwdb_scale_core::ports::{
    DecommissionControl, FactSource, NodeLifecycle, PortErrorKind, ProcessState, StartNode, StartOutcome,
    StopNode,
};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_core::version::Version;
use kwdb_scale_local::LocalTransport;
use kwdb_scale_sim::contract::{self, ControlFixture, LifecycleFixture};
use kwdb_scale_sim::process::refusing_address;

use super::bench::{Bench, DEADLINE, bench, deploy_host, kwbase_host};

/// Deadline for a node to become empty. A real node is slow on a busy machine.
const EMPTY: Duration = Duration::from_secs(400);
/// A node id that no test uses.
const NOBODY: u32 = 999;

pub(crate) async fn passes_the_lifecycle_and_control_contracts() {
    // The port of d4 is taken by the first node of the lab, so that a start there fails.
    let bench = bench(4, |index, standin, info| {
        if index == 4 {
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
        leaving: [NodeId(4), NodeId(5)],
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
    assert_eq!(bench.processes("decommission"), Vec::<String>::new(), "no loop of the script is left");
    for name in ["d1", "d2", "d3", "d4"] {
        nothing_left(&bench, name);
    }
}

/// Asserts that a host has no leftover output files, backups of a join, or backups made by `sed -iq`.
pub(crate) fn nothing_left(bench: &Bench, name: &str) {
    let mut files: Vec<String> = fs::read_dir(&bench.standins[name].install_dir)
        .unwrap()
        .map(|e| e.unwrap().file_name().into_string().unwrap())
        .filter(|n| !["deploy.sh", "log", "decommission_progress"].contains(&n.as_str()))
        .collect();
    for path in [
        "/etc/kaiwudb/before-join",
        "/etc/systemd/system/kaiwudb.serviceq",
        "/etc/kaiwudb/script/docker-compose.ymlq",
    ] {
        files.extend(bench.file(name, path).exists().then(|| path.to_owned()));
    }
    assert_eq!(files, Vec::<String>::new(), "left on {name}");
}

async fn bits(bench: &Bench) -> Vec<u32> {
    let answer = bench.source.fetch(&bench.via().sql_address, &Query::Liveness).await.unwrap();
    let Rows::Liveness(rows) = answer.rows else { panic!("liveness") };
    rows.iter().filter(|r| r.decommissioning == Some(true)).map(|r| r.node_id.0).collect()
}

pub(crate) async fn known_pitfalls_of_the_script_are_handled() {
    // d2 shares its IP address with the lab's nodes. The script on d3 asks for a password.
    let bench = bench(3, |index, standin, _| match index {
        2 => standin.address = "127.0.0.1".to_owned(),
        3 => standin.password = Some("secret".to_owned()),
        _ => {}
    });
    bench.join("d1").await;
    bench.join("d2").await;
    let unit = fs::read_to_string(bench.file("d1", "/etc/systemd/system/kaiwudb.service")).unwrap();
    let first = bench.lab.info().hosts[0].address.to_string();
    assert!(unit.contains(&format!("--join {first}")), "{unit}");
    assert_eq!(unit.matches("--join").count(), 1, "its own address is out, one member is in: {unit}");

    // `show` returns the status that the script reports.
    let shown = bench.deploy.show(&"d1".into()).await.unwrap();
    assert_eq!(shown.running, Some(true));
    assert_eq!((shown.cluster.len(), shown.kw_status.len(), shown.progress), (5, 5, None), "{shown:?}");

    // Starts that fail: a node already runs, the seed is not an IPv4 address, or the script needs a password.
    let error = bench.deploy.start(&bench.start("d1")).await.unwrap_err();
    assert!(error.to_string().contains("runs there already"), "{error}");
    let named = StartNode { join: vec![Address::new("localhost:26257")], ..bench.start("d3") };
    let error = bench.deploy.start(&named).await.unwrap_err();
    assert!(error.to_string().contains("IPv4"), "{error}");
    match bench.deploy.start(&bench.start("d3")).await.unwrap() {
        StartOutcome::Failed(words) => assert!(words.contains("Incorrect password"), "{words}"),
        other => panic!("a script without a password started {other:?}"),
    }
    nothing_left(&bench, "d3");

    // The script decommissions by IP address, so it would mark every node at d2's address. That is refused.
    let error = bench.deploy.mark(&bench.via(), &[NodeId(5)], DEADLINE).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Config, "{error}");
    assert!(error.to_string().contains("also mark node 1, node 2, node 3"), "{error}");
    assert_eq!(bits(&bench).await, Vec::<u32>::new());

    // A stale progress of 0 from an earlier run is ignored. The script's polling loop neither blocks the
    // caller nor dies.
    let progress = bench.standins["d1"].install_dir.join("decommission_progress");
    fs::write(&progress, "0\n").unwrap();
    let begun = Instant::now();
    let marked = bench.deploy.mark(&bench.via(), &[NodeId(4)], DEADLINE).await.unwrap();
    assert!(begun.elapsed() < Duration::from_secs(20), "the loop kept the caller for {:?}", begun.elapsed());
    assert!(marked[0].decommissioning && marked[0].node == NodeId(4), "{marked:?}");
    assert_eq!(bits(&bench).await, [4], "nobody else");
    bench.deploy.recommission(&bench.via(), &[NodeId(4)], DEADLINE).await.unwrap();
    assert_eq!(bench.processes("decommission"), Vec::<String>::new(), "taken back, the loop is ended");

    stop_needs_a_marked_and_empty_node(&bench).await;
    nothing_left(&bench, "d1");
    let shown = bench.deploy.show(&"d1".into()).await.unwrap();
    assert_eq!((shown.running, shown.cluster.len()), (Some(false), 0), "{shown:?}");
    let error = bench.deploy.mark(&bench.via(), &[NodeId(NOBODY)], DEADLINE).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::UnknownNode, "{error}");
}

/// Before a stop, the leaving host asks a remaining member whether the node is decommissioning and empty.
async fn stop_needs_a_marked_and_empty_node(bench: &Bench) {
    let wants = bench.file("d1", "/etc/systemd/system/multi-user.target.wants/kaiwudb.service");
    let systemctl = bench.file("d1", "/usr/bin/systemctl");
    let run_systemctl =
        |args: &[&str]| std::process::Command::new(&systemctl).args(args).output().unwrap().status;
    assert!(run_systemctl(&["enable", "kaiwudb"]).success() && wants.symlink_metadata().is_ok());

    let stop = bench.stop(4, "d1");
    let assert_stop_refused = async |stop: &StopNode, words: &str| {
        let error = bench.deploy.stop(stop).await.unwrap_err();
        assert!(error.to_string().contains("nothing was stopped"), "{error}");
        assert!(error.to_string().contains(words), "{words}: {error}");
        assert!(!error.kind().may_have_been_done(), "{error}");
        assert_eq!(bench.deploy.process(&bench.stop(4, "d1")).await.unwrap(), ProcessState::Running);
    };

    assert_stop_refused(&stop, "not marked").await;
    let elsewhere = StopNode { address: bench.address("d2"), ..stop.clone() };
    assert_stop_refused(&elsewhere, "does not look like the node").await;
    let other = StopNode { node: NodeId(5), ..stop.clone() };
    assert_stop_refused(&other, "a remaining member knows node 5 at").await;

    let mut silent = stop.clone();
    let (_taken, nobody) = refusing_address().unwrap();
    silent.via.sql_address = nobody;
    assert_stop_refused(&silent, "did not report").await;

    let end = Instant::now() + EMPTY;
    let marked = bench.deploy.mark(&bench.via(), &[NodeId(4)], DEADLINE).await.unwrap();
    if marked[0].replicas > 0 {
        assert_stop_refused(&stop, "replicas on node 4").await;
    }
    while bench.deploy.mark(&bench.via(), &[NodeId(4)], DEADLINE).await.unwrap()[0].replicas > 0 {
        assert!(Instant::now() < end, "node 4 is not emptied");
    }

    // An empty node is stopped for good, and the stop may be repeated.
    bench.deploy.stop(&stop).await.unwrap();
    assert_eq!(bench.deploy.process(&stop).await.unwrap(), ProcessState::Stopped);
    assert!(wants.symlink_metadata().is_err(), "a reboot does not bring it back");
    assert_eq!(run_systemctl(&["is-active", "kaiwudb"]).code(), Some(3));
    bench.deploy.stop(&stop).await.unwrap();
}

pub(crate) async fn failed_join_restores_the_hosts_files() {
    let bench = bench(1, |_, standin, info| standin.port = info.hosts[0].address.port().unwrap());
    let read = |path: &str| fs::read_to_string(bench.file("d1", path)).unwrap();
    let unit = "/etc/systemd/system/kaiwudb.service";
    let mode = "/etc/kaiwudb/info/MODE";
    fs::write(bench.file("d1", "/etc/kaiwudb/certs/ca.crt"), "old").unwrap();
    let before = (read(unit), read(mode));
    for _ in 0..2 {
        match bench.deploy.start(&bench.start("d1")).await.unwrap() {
            StartOutcome::Failed(words) => assert!(words.contains("its process ended"), "{words}"),
            other => panic!("nothing can be started at a port that is taken: {other:?}"),
        }
        assert_eq!((read(unit), read(mode)), before, "the unit and MODE are as they were");
        assert_eq!(read("/etc/kaiwudb/certs/ca.crt"), "old");
        nothing_left(&bench, "d1");
        assert_eq!(bench.processes("deploy.sh"), Vec::<String>::new(), "the script does not go on");
    }

    // The next join restores the backup that an interrupted join left.
    let kept = bench.file("d1", "/etc/kaiwudb/before-join");
    fs::create_dir_all(kept.join("certs")).unwrap();
    fs::write(kept.join("certs/ca.crt"), "older").unwrap();
    fs::write(kept.join("service"), &before.0).unwrap();
    fs::write(kept.join("MODE"), &before.1).unwrap();
    fs::write(kept.join("complete"), "").unwrap();
    fs::write(bench.file("d1", unit), format!("{} --join 1.2.3.4:5", before.0)).unwrap();
    assert!(matches!(bench.deploy.start(&bench.start("d1")).await.unwrap(), StartOutcome::Failed(_)));
    assert_eq!((read(unit), read("/etc/kaiwudb/certs/ca.crt")), (before.0.clone(), "older".to_owned()));
    nothing_left(&bench, "d1");

    // The unit fails before it starts kwbase. In the second round the script cannot write its log, and then
    // prints no error.
    let log = bench.standins["d1"].install_dir.join("log");
    fs::write(bench.file("d1", unit), before.0.replace("[Service]\n", "[Service]\nExecStartPre=false\n"))
        .unwrap();
    for told in ["the node did not start", "could not write to its log"] {
        match bench.deploy.start(&bench.start("d1")).await.unwrap() {
            StartOutcome::Failed(words) => {
                assert!(words.contains(told) && !words.contains("its process ended"), "{told}: {words}");
            }
            other => panic!("a unit that cannot begin was started: {other:?}"),
        }
        nothing_left(&bench, "d1");
        // Replace the log files with directories, because permissions do not stop root.
        for day in fs::read_dir(&log).unwrap().map(|entry| entry.unwrap().path()).filter(|day| day.is_file())
        {
            fs::remove_file(&day).unwrap();
            fs::create_dir(&day).unwrap();
        }
    }
    fs::write(bench.file("d1", unit), &before.0).unwrap();

    // An installation for another mode, security or address is refused before anything starts.
    for (from, to, words) in [
        ("multi-replication", "single-replication", "start-single-replica"),
        ("insecure", "tls", "installed secure"),
        ("127.0.0.11", "127.0.0.99", "127.0.0.99"),
    ] {
        fs::write(bench.file("d1", mode), before.1.replace(from, to)).unwrap();
        let error = bench.deploy.start(&bench.start("d1")).await.unwrap_err();
        assert!(
            error.to_string().contains(words) && error.to_string().contains("nothing was started"),
            "{error}"
        );
    }
}

pub(crate) async fn join_succeeds_although_an_old_script_returns_early() {
    let bench = bench(1, |_, standin, _| {
        standin.release = Version::new(3, 0, 1);
        standin.waits = (0.0, 0.0);
    });
    // This release's script checks only once, right after the start, and usually reports failure. The join
    // must succeed anyway.
    bench.join("d1").await;
    let answer = bench.source.fetch(&bench.via().sql_address, &Query::Nodes).await.unwrap();
    let Rows::Nodes(rows) = answer.rows else { panic!("nodes") };
    assert!(rows.iter().any(|r| r.address == Some(bench.address("d1"))), "{rows:?}");
    let shown = bench.deploy.show(&"d1".into()).await.unwrap();
    assert_eq!((shown.cluster.len(), shown.kw_status.len()), (4, 0), "kw-status came with V3.1.0");
    nothing_left(&bench, "d1");
}

/// The kwbase method on a host whose node runs in a systemd unit.
pub(crate) async fn kwbase_method_checks_a_unit_before_starting_or_stopping_it() {
    let bench = bench(1, |_, _, _| {});
    let standin = &bench.standins["d1"];
    let mut host = kwbase_host("d1", standin);
    host.owner = Owner::Systemd { unit: "kaiwudb".to_owned() };
    let first = bench.lab.info().hosts[0].name.clone();
    let member = bench.deploy.kwbase().host(&first).unwrap().clone();
    let transport = std::sync::Arc::new(LocalTransport::new(["d1".into(), first]));
    let on_store = |store: &std::path::Path| {
        let mut host = host.clone();
        host.stores = vec![StoreSpec::new(store.to_str().unwrap())];
        Kwbase::new(transport.clone(), [host, member.clone()]).unwrap()
    };
    let kwbase = on_store(&standin.data_root());

    // Two units are refused: the installer's, which joins only itself, and one without `--join`, which would
    // found a new cluster.
    let unit = bench.file("d1", "/etc/systemd/system/kaiwudb.service");
    let text = fs::read_to_string(&unit).unwrap();
    let own = format!("--join {}", bench.address("d1"));
    let error = kwbase.start(&bench.start("d1")).await.unwrap_err();
    assert!(error.to_string().contains("where no member is alive"), "{error}");
    fs::write(&unit, text.replace(&own, "")).unwrap();
    let error = kwbase.start(&bench.start("d1")).await.unwrap_err();
    assert!(error.to_string().contains("has no --join"), "{error}");
    fs::write(&unit, text.replace(&own, &format!("--join {}", bench.lab.info().hosts[0].address))).unwrap();
    assert_eq!(kwbase.start(&bench.start("d1")).await.unwrap(), StartOutcome::Started);
    let error = kwbase.start(&bench.start("d1")).await.unwrap_err();
    assert!(error.to_string().contains("runs already"), "{error}");

    let stop = bench.stop(4, "d1");
    let end = Instant::now() + EMPTY;
    while !matches!(kwbase.mark(&bench.via(), &[NodeId(4)], DEADLINE).await, Ok(s) if s[0].replicas == 0) {
        assert!(Instant::now() < end, "node 4 is not emptied");
    }
    // The stop is refused if the unit does not run the node of the configured store.
    for (store, words) in [
        (&bench.lab.info().hosts[1].stores[0], "does not run it"),
        (&bench.file("d1", "/etc"), "holds no store"),
    ] {
        let error = on_store(store).stop(&stop).await.unwrap_err();
        assert!(error.to_string().contains(words), "{error}");
        assert_eq!(kwbase.process(&stop).await.unwrap(), ProcessState::Running);
    }
    kwbase.stop(&stop).await.unwrap();
    assert_eq!(kwbase.process(&stop).await.unwrap(), ProcessState::Stopped);
    let error = kwbase.stop(&StopNode { host: Some("d1".into()), ..stop.clone() }).await;
    assert!(error.is_ok(), "a unit that is down is stopped: {error:?}");

    // A `deploy.sh` host cannot be configured with a unit other than kaiwudb.
    let mut other = kwbase_host("d1", standin);
    other.owner = Owner::Systemd { unit: "other".to_owned() };
    let transport = std::sync::Arc::new(LocalTransport::any_host());
    let kwbase = Kwbase::new(transport, [other]).unwrap();
    let error = kwdb_scale_core::deploy::DeployScript::new(kwbase, [deploy_host("d1", standin)]).unwrap_err();
    assert_eq!(error.field, "owner");
}
