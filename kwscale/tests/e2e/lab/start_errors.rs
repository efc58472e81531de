//! The simulated `kwbase start` with arguments that keep its node from joining.

use kwdb_scale_sim::lab::LabHost;

use super::{Bench, http_get, start_bench};
use crate::support::Case;

pub(crate) fn start_fails_or_waits_as_a_real_kwbase_does(case: &Case) {
    let members = 3;
    let mut bench = start_bench(|options| options.nodes = members);
    let host = bench.lab.add().unwrap();
    let alone = bench.lab.add().unwrap();
    // Every start on `host` fails, so nothing listens at its addresses.
    let unused_address = host.brpc_address.as_str();

    brpc_address_is_required(&bench, &host);
    unknown_flag_is_named(&bench, &host);
    missing_certificates_are_reported(&bench, &host);
    unusable_listen_addresses_are_reported(&bench, &host);
    store_of_a_running_node_is_locked(&bench, &host);
    node_with_nobody_to_join_keeps_waiting(case, &bench, &alone, unused_address);
    wrong_start_mode_is_detected(&bench, &host);

    assert_eq!(bench.status(&["--all"]).len(), members, "neither new host may have joined");
}

fn brpc_address_is_required(bench: &Bench, host: &LabHost) {
    let mut args = bench.start_args(host);
    args.retain(|arg| !arg.starts_with("--brpc-addr"));

    let no_brpc = bench.kwbase(&args);
    assert_eq!(no_brpc.code, Some(1));
    assert!(no_brpc.err.contains("\nERROR: failed to start server: --brpc-addr's port not specified\n"));
    assert!(no_brpc.err.ends_with("Failed running \"start\"\n"));
}

fn unknown_flag_is_named(bench: &Bench, host: &LabHost) {
    let misspelled = format!("--htp-addr={}", host.http_address);

    let unknown = bench.kwbase(&bench.start_args_replacing(host, "--http-addr", &misspelled));
    assert_eq!(unknown.code, Some(1));
    assert!(unknown.err.contains("ERROR: unknown flag: --htp-addr\n"), "{}", unknown.err);
}

fn missing_certificates_are_reported(bench: &Bench, host: &LabHost) {
    let no_certs = bench.kwbase(&bench.start_args_replacing(host, "--insecure", "--certs-dir=/nonexistent"));

    assert_eq!(no_certs.code, Some(1));
    let expected = "*\n* ERROR: ERROR: cannot load certificates.\n* Check your certificate settings";
    assert!(no_certs.err.starts_with(expected), "{}", no_certs.err);
    assert!(no_certs.err.contains("\nfailed to start server: problem with CA certificate: not found\n"));
}

fn unusable_listen_addresses_are_reported(bench: &Bench, host: &LabHost) {
    let listen_at = |address: &str| {
        bench.kwbase(&bench.start_args_replacing(host, "--listen-addr", &format!("--listen-addr={address}")))
    };

    let taken = bench.host("n1").address.to_string();
    let in_use = listen_at(&taken);
    assert_eq!(in_use.code, Some(1));
    let expected = format!(
        "ERROR: kwbase server exited with error: consider changing the port via --listen-addr: listen tcp {taken}: bind: address already in use\n"
    );
    assert!(in_use.err.contains(&expected), "{}", in_use.err);

    // An address that this machine does not have. The message is that of a real V3.2.1.
    let foreign = listen_at("203.0.113.77:26257");
    let expected = "consider changing the port via --listen-addr: listen tcp 203.0.113.77:26257: bind: cannot assign requested address\n";
    assert!(foreign.err.contains(expected), "{}", foreign.err);

    // Host names are resolved, as in a real kwbase.
    let (_, taken_port) = taken.rsplit_once(':').unwrap();
    let unresolved = listen_at(&format!("nosuch.invalid:{taken_port}"));
    let expected =
        "ERROR: failed to start server: invalid --listen-addr: lookup nosuch.invalid: no such host\n";
    assert!(unresolved.err.contains(expected), "{}", unresolved.err);

    let resolved = listen_at(&format!("LOCALHOST:{taken_port}"));
    assert!(resolved.err.contains("bind: address already in use"), "{}", resolved.err);
}

fn store_of_a_running_node_is_locked(bench: &Bench, host: &LabHost) {
    let store_of_n1 = format!("--store={}", bench.host("n1").stores[0].display());

    let locked = bench.kwbase(&bench.start_args_replacing(host, "--store", &store_of_n1));
    assert!(locked.err.contains("Resource temporarily unavailable"), "{}", locked.err);
}

fn node_with_nobody_to_join_keeps_waiting(case: &Case, bench: &Bench, alone: &LabHost, unused_address: &str) {
    let args = bench.start_args_replacing(alone, "--join", &format!("--join={unused_address}"));
    assert_eq!(bench.start_with(alone, &args), Some(0));

    case.until("the node reports that it is not ready", 15, || {
        http_get(alone.http_address.as_str(), "/health?ready=1")
            .starts_with("HTTP/1.1 503 Service Unavailable")
    });
    assert!(http_get(alone.http_address.as_str(), "/health").starts_with("HTTP/1.1 200 OK"));

    let quit = bench.insecure(alone.name.as_str(), &["quit"]);
    assert!(quit.err.contains("node cannot be drained before it has been initialized"), "{}", quit.err);
}

fn wrong_start_mode_is_detected(bench: &Bench, host: &LabHost) {
    let mut args = bench.start_args_replacing(host, "start", "start-single-replica");
    // A wrong start mode is detected only while joining, after the ports are bound.
    args.retain(|arg| arg != "--background");

    let wrong_mode = bench.kwbase(&args);
    assert_eq!(wrong_mode.code, Some(1));
    let expected =
        "ERROR: Check start mode failed! Node start mode is start-single-replica, should be start\n";
    assert!(wrong_mode.out.contains(expected), "{}\n{}", wrong_mode.out, wrong_mode.err);
}
