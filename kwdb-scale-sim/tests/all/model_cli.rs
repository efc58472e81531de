//! Command-line cases without a recording: other releases, timeouts, waiting nodes and wrong certificates.

use crate::model_support;

use std::collections::BTreeMap;

use kwdb_scale_core::topology::StartMode;
use kwdb_scale_sim::cli::{Certs, CliReply, ClientEnv, run};
use kwdb_scale_sim::model::{Cluster, Config, NodeStart, Phase, Security};
use model_support::*;

/// Enough time for a node to come up after its start, or after `init`.
const STARTUP_SECONDS: u64 = 3;

/// Runs `kwbase` with the arguments in `line`. The exit code is `None` if it still runs after two minutes.
fn kwbase_as(cluster: &mut Cluster, env: &ClientEnv, line: &str) -> CliReply {
    let argv: Vec<String> = format!("kwbase {line}").split(' ').map(str::to_owned).collect();
    run(cluster, &argv, env, seconds(120))
}

fn kwbase(cluster: &mut Cluster, line: &str) -> CliReply {
    kwbase_as(cluster, &ClientEnv::default(), line)
}

#[test]
fn node_status_of_release_3_1_0_shows_its_build_and_time_zones() {
    let mut cluster = settled_cluster_with(Config::release("V3.1.0"), StartMode::MultiReplica, 3);
    let status = kwbase(&mut cluster, "node status --insecure --host=127.0.0.1:26257 --format=csv");
    let row = status.stdout.lines().nth(1).unwrap();

    // The row has two timestamps.
    assert_eq!(row.matches("+00:00").count(), 2, "{row}");
    let build = row.split(',').nth(3);
    assert_eq!(build, Some("V3.1.0"));
}

/// The `kwbase` program itself rejects the flag, so its release counts and not that of the cluster.
#[test]
fn release_2_2_2_rejects_the_brpc_flag() {
    let mut cluster = settled_cluster_with(Config::release("V3.1.0"), StartMode::MultiReplica, 3);
    let old = ClientEnv { build: Some("V2.2.2".to_owned()), ..ClientEnv::default() };
    let start = kwbase_as(&mut cluster, &old, "start --insecure --brpc-addr=:1 --join=127.0.0.1:26257");
    assert!(start.stderr.contains("unknown flag: --brpc-addr"), "{start:?}");
    assert_eq!(start.exit, Some(1), "{start:?}");
}

/// The `kwbase` client itself refuses, so its release counts and not that of the cluster.
#[test]
fn release_2_2_0_needs_a_licence_to_decommission() {
    let mut cluster = settled_cluster_with(Config::release("V3.1.0"), StartMode::MultiReplica, 3);
    let older = ClientEnv { build: Some("V2.2.0".to_owned()), ..ClientEnv::default() };
    let refused = kwbase_as(&mut cluster, &older, "node decommission 3 --insecure --host=127.0.0.1:26257");
    assert!(refused.stderr.contains("enterprise license"), "{refused:?}");
}

/// Before V3.2.1, a liveness record lasts 9 s after a heartbeat instead of 15 s.
#[test]
fn liveness_of_an_older_release_expires_within_ten_seconds() {
    let mut cluster = settled_cluster_with(Config::release("V3.1.0"), StartMode::MultiReplica, 3);
    cluster.kill_node(&address(3));
    cluster.advance(seconds(10));
    let rows = liveness_via(&cluster, 1);
    let node_3 = &rows[2];
    assert!(node_3.expiration.unwrap() < cluster.now());
}

#[test]
fn without_a_quorum_status_times_out() {
    let mut cluster = settled_cluster(3);
    cluster.kill_node(&address(2));
    cluster.kill_node(&address(3));

    let began = cluster.now();
    let status = kwbase(&mut cluster, "node status --insecure --host=127.0.0.1:26257");
    assert_eq!(status.exit, Some(1));
    assert!(status.stderr.starts_with("ERROR: cannot dial server."), "{}", status.stderr);
    assert!(status.stderr.contains("i/o timeout"), "{}", status.stderr);
    let connect_timeout_seconds = 15;
    assert_eq!(cluster.now().duration_since(began).as_secs(), connect_timeout_seconds);
}

#[test]
fn without_a_quorum_decommission_hangs() {
    let mut cluster = settled_cluster(3);
    cluster.kill_node(&address(2));
    cluster.kill_node(&address(3));

    let mark = kwbase(&mut cluster, "node decommission 3 --insecure --host=127.0.0.1:26257 --wait=none");
    // There is no exit code, because the command still runs after two minutes.
    assert_eq!((mark.exit, mark.stdout.as_str()), (None, ""));
}

#[test]
fn quit_is_rejected_by_a_node_that_waits_for_init() {
    let mut cluster = Cluster::new(Config::default());
    cluster.start_node(start_joining(1, &[1, 2])).unwrap();
    cluster.advance(seconds(STARTUP_SECONDS));

    let quit = kwbase(&mut cluster, "quit --insecure --host=127.0.0.1:26257");
    assert!(quit.stderr.contains("cannot be drained before it has been initialized"), "{quit:?}");

    // The node has kept running, so it can still be initialised.
    let init = kwbase(&mut cluster, "init --insecure --host=127.0.0.1:26257");
    assert_eq!((init.exit, init.stdout.as_str()), (Some(0), "Cluster successfully initialized\n"));
}

#[test]
fn init_waits_for_the_node_to_listen() {
    // No node is started.
    let mut cluster = Cluster::new(Config::default());
    let argv: Vec<String> =
        ["kwbase", "init", "--insecure", "--host=127.0.0.1:26257"].map(str::to_owned).to_vec();

    let time_limit = seconds(5);
    let reply = run(&mut cluster, &argv, &ClientEnv::default(), time_limit);

    assert_eq!(reply.exit, None, "the command still runs");
    // It tries once a second, and warns each time.
    assert!(reply.stderr.lines().count() as u64 >= time_limit.as_secs() - 1, "{}", reply.stderr);
    for line in reply.stderr.lines() {
        assert!(line.starts_with("warning: node not ready") && line.ends_with("(retrying)"), "{line}");
    }
}

fn root_certs_of(ca: &str) -> Certs {
    Certs { ca: Some(ca.to_owned()), clients: vec!["root".to_owned()] }
}

fn client_with_certs_dir(dir: &str, certs: Certs) -> ClientEnv {
    ClientEnv { certs: BTreeMap::from([(dir.to_owned(), certs)]), ..ClientEnv::default() }
}

/// Starts one secure node, and initialises it with root's certificate from the same CA.
fn secure_cluster_with_ca(ca: &str) -> Cluster {
    let security = Security::Ca(ca.to_owned());
    let mut cluster = Cluster::new(Config { security: security.clone(), ..Config::default() });
    cluster.start_node(NodeStart { security, ..start_joining(1, &[1]) }).unwrap();
    cluster.advance(seconds(STARTUP_SECONDS));

    let env = client_with_certs_dir("/right", root_certs_of(ca));
    let ok = kwbase_as(&mut cluster, &env, "init --certs-dir=/right --host=127.0.0.1:26257");
    assert_eq!(ok.exit, Some(0), "{ok:?}");
    cluster.advance(seconds(STARTUP_SECONDS));
    cluster
}

#[test]
fn wrong_or_missing_certificates_give_kwbase_errors() {
    let mut cluster = secure_cluster_with_ca("lab");
    let env = client_with_certs_dir("/other", root_certs_of("other"));

    for (flags, expected_error) in [
        ("--certs-dir=/other", "SSL authentication error while connecting."),
        ("--certs-dir=/none", "cannot load certificates."),
    ] {
        for command in ["node status", "node decommission 1 --wait=none", "quit"] {
            let refused = kwbase_as(&mut cluster, &env, &format!("{command} {flags} --host=127.0.0.1:26257"));
            assert!(refused.stderr.contains(expected_error), "{command}: {refused:?}");
            assert_eq!(refused.exit, Some(1), "{command}: {refused:?}");
        }
    }
}

#[test]
fn command_fails_if_the_certs_dir_lacks_roots_certificate() {
    let mut cluster = secure_cluster_with_ca("lab");
    let env = client_with_certs_dir("/ca", Certs { clients: Vec::new(), ..root_certs_of("lab") });

    let without_client_cert =
        kwbase_as(&mut cluster, &env, "node recommission 1 --certs-dir=/ca --host=127.0.0.1:26257");
    assert!(
        without_client_cert.stderr.contains("problem with client cert for user root"),
        "{without_client_cert:?}"
    );
}

#[test]
fn secure_client_cannot_connect_to_an_insecure_cluster() {
    let mut insecure = settled_cluster(3);
    let env = client_with_certs_dir("/right", root_certs_of("lab"));

    let refused = kwbase_as(&mut insecure, &env, "node status --certs-dir=/right --host=127.0.0.1:26257");
    assert!(refused.stderr.contains("cannot establish secure connection to insecure server."), "{refused:?}");
}

#[test]
fn start_with_the_wrong_mode_fails_with_a_message_on_stdout() {
    // The cluster is multi-replica, and the fourth node tries to join it as single-replica.
    let mut cluster = settled_cluster(3);
    let line = "start-single-replica --insecure --store=/data/n4 --listen-addr=127.0.0.1:26260 \
                --brpc-addr=:27260 --http-addr=:8083 --join=127.0.0.1:26257 --background";

    let reply = kwbase(&mut cluster, line);
    assert_eq!(reply.exit, Some(1));
    assert_eq!(
        reply.stdout,
        "ERROR: Check start mode failed! Node start mode is start-single-replica, should be start\n"
    );
    assert!(matches!(cluster.process(&address(4)).unwrap().phase, Phase::Exited { code: 1, .. }));
}

#[test]
fn start_on_a_port_in_use_names_the_flag_to_change() {
    // Node 1 listens on port 26257.
    let mut cluster = settled_cluster(3);
    let line = "start --insecure --store=/data/n4 --listen-addr=127.0.0.1:26257 \
                --brpc-addr=:27260 --http-addr=:8083 --join=127.0.0.1:26257 --background";

    let port_in_use = kwbase(&mut cluster, line);
    assert!(port_in_use.stderr.contains("--listen-addr"), "{port_in_use:?}");
    assert_eq!(port_in_use.exit, Some(1), "{port_in_use:?}");
}
