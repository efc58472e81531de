//! Tests of labs and simulated nodes. They use the lab library and the `kwbase` command line, but not
//! `kwscale`.

mod certificates;
mod start_errors;

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use kwdb_scale_sim::lab::{Lab, LabError, LabHost, LabOptions, ScopedLab};

use crate::support::Case;

pub(crate) use certificates::secure_cluster_rejects_wrong_certificates;
pub(crate) use start_errors::start_fails_or_waits_as_a_real_kwbase_does;

/// Simulated seconds per real second.
const SPEED: f64 = 20.0;

// The columns of `kwbase node status`.
const ID: usize = 0;
const ADDRESS: usize = 1;
const START_MODE: usize = 7;
const IS_AVAILABLE: usize = 8;
const IS_LIVE: usize = 9;
/// With `--decommission` as the only flag.
const IS_DECOMMISSIONING: usize = 11;
/// With `--ranges`.
const RANGES: usize = 12;

struct Bench {
    lab: ScopedLab,
    tmp: tempfile::TempDir,
}

fn start_bench(change: impl FnOnce(&mut LabOptions)) -> Bench {
    let tmp = tempfile::tempdir().unwrap();
    let mut options = LabOptions { speed: SPEED, ranges: 5, ..LabOptions::new(tmp.path().join("lab")) };
    change(&mut options);
    Bench { lab: Lab::up(options).unwrap().scoped(), tmp }
}

struct KwbaseOutput {
    code: Option<i32>,
    out: String,
    err: String,
}

impl Bench {
    fn host(&self, name: &str) -> &LabHost {
        self.lab.info().hosts.iter().find(|host| host.name.as_str() == name).unwrap()
    }

    fn host_flag(&self, name: &str) -> String {
        format!("--host={}", self.host(name).address)
    }

    /// Runs the lab's kwbase with exactly these arguments, adding no security flags.
    fn kwbase(&self, args: &[impl AsRef<OsStr>]) -> KwbaseOutput {
        let output = Command::new(&self.lab.info().kwbase).args(args).stdin(Stdio::null()).output().unwrap();
        KwbaseOutput {
            code: output.status.code(),
            out: String::from_utf8(output.stdout).unwrap(),
            err: String::from_utf8(output.stderr).unwrap(),
        }
    }

    fn insecure(&self, host: &str, args: &[&str]) -> KwbaseOutput {
        self.kwbase(&[args, &["--insecure", &self.host_flag(host)]].concat())
    }

    /// Returns the rows of `node status --format=csv` through the first node, without the header.
    fn status(&self, flags: &[&str]) -> Vec<Vec<String>> {
        let host = self.host_flag("n1");
        let args = [&["node", "status", "--format=csv", &host], flags].concat();
        let text = self.lab.kwbase(&args, Duration::from_secs(20)).unwrap();
        text.lines().skip(1).map(|line| line.split(',').map(str::to_owned).collect()).collect()
    }

    fn start_args(&self, host: &LabHost) -> Vec<String> {
        let join: Vec<String> = self.lab.info().join().iter().map(ToString::to_string).collect();
        let mut args = vec![
            "start".to_owned(),
            "--insecure".to_owned(),
            format!("--store={}", host.stores[0].display()),
            format!("--listen-addr={}", host.address),
            format!("--http-addr={}", host.http_address),
            format!("--brpc-addr={}", host.brpc_address),
            format!("--join={}", join.join(",")),
            "--background".to_owned(),
        ];
        args.extend(host.extra_flags.clone());
        args
    }

    /// Returns the host's start arguments, with `replacement` in place of `flag` and its value.
    fn start_args_replacing(&self, host: &LabHost, flag: &str, replacement: &str) -> Vec<String> {
        let args = self.start_args(host).into_iter();
        args.map(|arg| if arg.starts_with(flag) { replacement.to_owned() } else { arg }).collect()
    }

    fn start(&self, host: &LabHost) -> Option<i32> {
        self.start_with(host, &self.start_args(host))
    }

    /// Runs `kwbase start` with its output in a file, and returns the exit code.
    fn start_with(&self, host: &LabHost, args: &[String]) -> Option<i32> {
        let output = fs::File::create(&host.output_file).unwrap();
        Command::new(&self.lab.info().kwbase)
            .args(args)
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .status()
            .unwrap()
            .code()
    }
}

fn column(rows: &[Vec<String>], column: usize) -> Vec<&str> {
    rows.iter().map(|row| row[column].as_str()).collect()
}

/// `rows` must list the nodes from 1 on, without a gap.
fn row_of_node(rows: &[Vec<String>], id: usize) -> &[String] {
    &rows[id - 1]
}

fn read_pid(host: &LabHost) -> String {
    fs::read_to_string(&host.pid_file).unwrap().trim().to_owned()
}

fn http_get(address: &str, target: &str) -> String {
    use std::io::{Read, Write};
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    write!(stream, "GET {target} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

pub(crate) fn cluster_starts_and_answers_kwbase_commands(_: &Case) {
    let bench = start_bench(|options| options.nodes = 4);

    node_status_lists_four_live_nodes(&bench);
    second_init_fails(&bench);
    version_is_printed(&bench);
    unknown_command_fails(&bench);
    missing_certificates_are_reported(&bench);
    sql_command_runs_statements(&bench);
    health_endpoint_reports_ready(&bench);
    psql_connects_if_it_is_installed(&bench);
}

fn node_status_lists_four_live_nodes(bench: &Bench) {
    let rows = bench.status(&[]);
    assert_eq!(column(&rows, ID), ["1", "2", "3", "4"]);
    assert_eq!(column(&rows, IS_LIVE), ["true"; 4]);
    for (row, host) in rows.iter().zip(&bench.lab.info().hosts) {
        assert_eq!(row[ADDRESS], host.address.as_str());
    }
}

fn second_init_fails(bench: &Bench) {
    let again = bench.insecure("n1", &["init"]);
    assert_eq!(again.code, Some(1));
    assert!(again.err.contains("cluster has already been initialized"), "{}", again.err);
}

fn version_is_printed(bench: &Bench) {
    assert!(bench.kwbase(&["version"]).out.starts_with("KaiwuDB Version:  V3.4.0\n"));
}

fn unknown_command_fails(bench: &Bench) {
    let bogus = bench.kwbase(&["bogus"]);
    assert_eq!(bogus.code, Some(1));
}

fn missing_certificates_are_reported(bench: &Bench) {
    let secure = bench.kwbase(&["node", "status", "--certs-dir=/nonexistent", "--host=127.0.0.1:1"]);
    assert!(secure.err.starts_with("ERROR: cannot load certificates."), "{}", secure.err);
}

fn sql_command_runs_statements(bench: &Bench) {
    let sql = bench.insecure("n2", &["sql", "--format=csv", "-e", "SELECT 1; CREATE USER alice"]);
    assert_eq!((sql.out.as_str(), sql.code), ("?column?\n1\nCREATE USER\n", Some(0)));
}

fn health_endpoint_reports_ready(bench: &Bench) {
    let health = bench.host("n1").http_address.to_string();
    assert!(http_get(&health, "/health?ready=1").starts_with("HTTP/1.1 200 OK"));
}

fn psql_connects_if_it_is_installed(bench: &Bench) {
    if let Ok(psql) = Command::new("psql")
        .arg(format!("postgresql://root@{}/defaultdb?sslmode=disable", bench.host("n3").sql_address))
        .args(["-At", "-c", "select version()"])
        .output()
    {
        assert!(psql.stdout.starts_with(b"KaiwuDB V3.4.0 "), "{}", String::from_utf8_lossy(&psql.stderr));
    }
}

pub(crate) fn node_joins_and_is_decommissioned_with_kwbase(case: &Case) {
    let mut bench = start_bench(|options| options.nodes = 4);
    let n5 = bench.lab.add().unwrap();
    assert_eq!(n5.name.as_str(), "n5");
    assert!(!bench.lab.runs("n5").unwrap());

    n5_joins(case, &bench);
    n5_is_decommissioned(&bench);
    n5_quits(case, &bench);
    n5_is_still_decommissioning_on_its_old_store(case, &bench);
    n5_gets_a_new_id_on_an_empty_store(case, &bench);
}

fn n5_joins(case: &Case, bench: &Bench) {
    let host = bench.host("n5");
    assert_eq!(bench.start(host), Some(0), "{}", fs::read_to_string(&host.output_file).unwrap());
    case.until("n5 joined", 15, || bench.status(&[]).len() == 5);

    let store = &host.stores[0];
    for file in ["kwbase.start_mode", "CURRENT", "logs"] {
        assert!(store.join(file).exists(), "{file}");
    }
    assert_eq!(fs::read_to_string(store.join("kwbase.start_mode")).unwrap(), "start");
}

fn n5_is_decommissioned(bench: &Bench) {
    let marked = bench.insecure("n1", &["node", "decommission", "5", "--wait=none", "--format=csv"]);
    assert_eq!(marked.code, Some(0), "{}", marked.err);
    assert!(marked.out.starts_with("id,is_live,replicas,is_decommissioning,is_draining\n5,true,"));

    let finished = bench.insecure("n1", &["node", "decommission", "5", "--wait=all", "--format=csv"]);
    assert_eq!(finished.code, Some(0));
    assert!(finished.out.contains("\n5,true,0,true,false\n"), "{}", finished.out);
    assert!(finished.out.ends_with(
        "\nNo more data reported on target nodes. Please verify cluster health before removing the nodes.\n"
    ));

    // The empty node still serves SQL until it is told to quit.
    assert_eq!(bench.insecure("n5", &["sql", "-e", "SELECT 1"]).code, Some(0));
}

fn n5_quits(case: &Case, bench: &Bench) {
    let quit = bench.insecure("n5", &["quit"]);
    assert_eq!((quit.code, quit.out.as_str()), (Some(0), "ok\n"), "{}", quit.err);
    assert!(quit.err.contains("node is draining... remaining: 0 (complete)\n"), "{}", quit.err);
    case.until("the process ended", 15, || !bench.lab.runs("n5").unwrap());

    let dead = bench.insecure("n5", &["quit"]);
    assert_eq!(dead.code, Some(1));
    assert!(dead.err.contains("connect: connection refused"), "{}", dead.err);

    case.until("n5 left the status", 15, || bench.status(&[]).len() == 4);
    assert_eq!(bench.status(&["--decommission"]).len(), 5, "--decommission must still list n5");
}

fn n5_is_still_decommissioning_on_its_old_store(case: &Case, bench: &Bench) {
    assert_eq!(bench.start(bench.host("n5")), Some(0));

    case.until("n5 is back", 15, || bench.status(&[]).len() == 5);
    assert_eq!(row_of_node(&bench.status(&["--decommission"]), 5)[IS_DECOMMISSIONING], "true");
}

fn n5_gets_a_new_id_on_an_empty_store(case: &Case, bench: &Bench) {
    let host = bench.host("n5");
    bench.lab.kill("n5").unwrap();
    fs::remove_dir_all(&host.stores[0]).unwrap();

    assert_eq!(bench.start(host), Some(0));
    case.until("n5 joined as node 6", 15, || column(&bench.status(&[]), ID).contains(&"6"));
}

pub(crate) fn killed_node_is_not_live_until_restarted(case: &Case) {
    let bench = start_bench(|options| options.nodes = 4);
    let n4 = bench.host("n4");
    assert!(Path::new("/proc").join(read_pid(n4)).exists());

    bench.lab.kill("n4").unwrap();
    dead_or_unknown_node_cannot_be_killed(&bench);
    case.until("n4 is not live", 15, || row_of_node(&bench.status(&[]), 4)[IS_LIVE] == "false");
    case.until("n4 is not available", 15, || row_of_node(&bench.status(&[]), 4)[IS_AVAILABLE] == "false");
    assert!(bench.insecure("n4", &["node", "status"]).err.contains("cannot dial server"));

    bench.lab.restart("n4").unwrap();
    assert!(matches!(bench.lab.restart("n4"), Err(LabError::Running(_))), "a second restart must fail");
    case.until("n4 is back", 15, || column(&bench.status(&[]), IS_LIVE) == ["true"; 4]);

    sigterm_drains_the_restarted_node_before_it_exits(case, &bench, n4);
}

fn dead_or_unknown_node_cannot_be_killed(bench: &Bench) {
    assert!(matches!(bench.lab.kill("n4"), Err(LabError::NotRunning(_))));
    assert!(matches!(bench.lab.kill("n9"), Err(LabError::NoHost(_))));
}

fn sigterm_drains_the_restarted_node_before_it_exits(case: &Case, bench: &Bench, n4: &LabHost) {
    assert!(Command::new("kill").args(["-TERM", &read_pid(n4)]).status().unwrap().success());
    case.until("n4 ended", 15, || !bench.lab.runs("n4").unwrap());
    let log = fs::read_to_string(n4.stores[0].join("logs/kwbase.log")).unwrap();
    assert!(log.contains("status:              restarted pre-existing node"), "{log}");
    assert!(log.ends_with("server drained and shutdown completed\n"), "{log}");
}

pub(crate) fn single_replica_cluster_refuses_decommission(_: &Case) {
    let bench = start_bench(|options| {
        options.single_replica = true;
        options.nodes = 3;
    });
    assert_eq!(column(&bench.status(&[]), START_MODE), ["start-single-replica"; 3]);

    let refused = bench.insecure("n1", &["node", "decommission", "3"]);
    assert_eq!(refused.code, Some(1));
    assert!(refused.err.contains("node cannot be decommissioned in mpp mode"), "{}", refused.err);
}

pub(crate) fn down_works_without_a_quorum(case: &Case) {
    let tmp = tempfile::tempdir().unwrap();
    let dir = tmp.path().join("lab");
    let options = || LabOptions { speed: SPEED, nodes: 3, ..LabOptions::new(&dir) };
    let lab = Lab::up(options()).unwrap();

    // Until `down`, the lab occupies its directory.
    assert!(
        matches!(Lab::up(options()), Err(LabError::NotEmpty(_))),
        "a second lab must not use the directory"
    );

    // Two of the three nodes die.
    lab.kill("n1").unwrap();
    lab.kill("n2").unwrap();
    let survivor = &lab.info().hosts[2];
    let host = format!("--host={}", survivor.address);
    assert!(
        lab.kwbase(&["node", "status", &host], Duration::from_secs(20)).is_err(),
        "the quorum must be lost"
    );
    let pid = read_pid(survivor);

    // Open the lab by its directory alone, as a separate `kwscale` process does.
    Lab::open(&dir).unwrap().down().unwrap();
    case.until("the last node ended", 15, || !is_running(&pid));
    assert!(!dir.exists());
    assert!(matches!(Lab::open(&dir), Err(LabError::NoLab(_))));
}

pub(crate) fn processes_exit_when_the_directory_is_deleted(case: &Case) {
    let tmp = tempfile::tempdir().unwrap();
    let dir = tmp.path().join("lab");
    let options = LabOptions { speed: SPEED, nodes: 1, single_replica: true, ..LabOptions::new(&dir) };
    let lab = Lab::up(options).unwrap();

    let node_pid = read_pid(&lab.info().hosts[0]);
    let simulator_json = fs::read_to_string(dir.join("twin.addr")).unwrap();
    let simulator_pid = simulator_json.split("\"pid\":").nth(1).unwrap().trim_end_matches('}');
    let pids = [node_pid.as_str(), simulator_pid];
    assert!(pids.iter().all(|pid| is_running(pid)), "{pids:?}");

    fs::remove_dir_all(&dir).unwrap();
    case.until("the simulator and the node ended", 15, || !pids.iter().any(|pid| is_running(pid)));
}

/// The lab must still start nodes after its executable is replaced, as cargo and package managers do.
pub(crate) fn starts_nodes_after_its_executable_is_replaced(case: &Case) {
    let place = tempfile::tempdir().unwrap();
    let own = std::env::current_exe().unwrap();
    let executable = place.path().join("twin");
    if fs::hard_link(&own, &executable).is_err() {
        fs::copy(&own, &executable).unwrap();
    }
    let mut bench = start_bench(|options| {
        options.nodes = 4;
        options.executable = Some(executable.clone());
    });

    fs::remove_file(&executable).unwrap();
    fs::write(&executable, "no program").unwrap();

    bench.lab.kill("n2").unwrap();
    bench.lab.restart("n2").unwrap();
    let host = bench.lab.add().unwrap();
    assert_eq!(bench.start(&host), Some(0));
    case.until("the new node has joined", 15, || {
        column(&bench.status(&["--insecure"]), ID) == ["1", "2", "3", "4", "5"]
    });
}

pub(crate) fn a_node_joins_dies_and_comes_back(case: &Case) {
    const TABLE_RANGES: u32 = 20;

    let mut bench = start_bench(|options| {
        options.kwbase = case.real.clone();
        options.nodes = 4;
        options.ranges = TABLE_RANGES;
    });
    assert_four_nodes_started_as_configured(case, &bench, TABLE_RANGES);

    let host = bench.lab.add().unwrap();
    assert_eq!(bench.start(&host), Some(0));
    case.until("n5 joined", 15, || bench.status(&[]).len() == 5);

    bench.lab.kill("n5").unwrap();
    case.until("n5 is not live", 15, || row_of_node(&bench.status(&[]), 5)[IS_LIVE] == "false");

    bench.lab.restart("n5").unwrap();
    case.until("n5 is back", 15, || column(&bench.status(&[]), IS_LIVE) == ["true"; 5]);
}

fn assert_four_nodes_started_as_configured(case: &Case, bench: &Bench, table_ranges: u32) {
    const REPLICAS_PER_RANGE: u32 = 3;

    assert_eq!(
        bench.lab.info().speed,
        if case.real.is_some() { 1.0 } else { SPEED },
        "real nodes run in real time"
    );

    let rows = bench.status(&["--ranges", "--decommission"]);
    assert_eq!(column(&rows, ID), ["1", "2", "3", "4"]);
    for (row, host) in rows.iter().zip(&bench.lab.info().hosts) {
        assert_eq!(row[ADDRESS], host.address.as_str());
    }
    let replicas: u32 = column(&rows, RANGES).iter().map(|n| n.parse::<u32>().unwrap()).sum();
    assert!(replicas >= REPLICAS_PER_RANGE * table_ranges, "{rows:?}");
}

pub(crate) fn starts_a_secure_cluster_with_two_stores_per_node(case: &Case) {
    let nodes = 3;
    let stores_per_node = 2;
    let bench = start_bench(|options| {
        options.kwbase = case.real.clone();
        options.ranges = 0;
        options.nodes = nodes;
        options.secure = true;
        options.stores_per_node = stores_per_node;
    });

    assert_eq!(bench.status(&[]).len(), nodes);
    // The simulated `kwbase sql` does not support this query.
    if case.real.is_some() {
        let host = bench.host_flag("n1");
        let stores = "SELECT node_id, store_id FROM kwdb_internal.kv_store_status";
        let text =
            bench.lab.kwbase(&["sql", "--format=csv", &host, "-e", stores], Duration::from_secs(20)).unwrap();
        assert_eq!(text.lines().skip(1).count(), nodes * stores_per_node, "{text}");
    }

    stop_the_lab_without_a_quorum(bench);
}

fn stop_the_lab_without_a_quorum(bench: Bench) {
    bench.lab.kill("n1").unwrap();
    bench.lab.kill("n2").unwrap();
    drop(bench);
}

/// Returns `true` if the process runs. A zombie does not count: its command line is empty.
fn is_running(pid: &str) -> bool {
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| !line.is_empty())
}
