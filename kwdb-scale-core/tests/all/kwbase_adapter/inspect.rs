//! Tests inspecting a host, and probing addresses from it.

use std::sync::Arc;

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::kwbase::{Kwbase, KwbaseHost, Security};
use kwdb_scale_core::owner::{Described, Owner};
use kwdb_scale_core::ports::{
    CommandOutput, HostFacts, MockHostTransport, NodeLifecycle, PortError, PortErrorKind, PortState,
    StoreContent,
};
use kwdb_scale_core::topology::Address;

use super::{DEADLINE, VERSION, exited, failed, host, kwbase, listener, reply, succeeded};

const NO_EXEC_PREFIX: &[&str] = &[];
const DOCKER_EXEC_PREFIX: &[&str] = &["docker", "exec", "-i", "kw"];

// Arguments of the script that inspects a host.
const NO_CERTS_DIR: &str = "";
const NO_CA_KEY: &str = "";
const STORE_COUNT: &str = "1";

fn expect_inspection(mock: &mut MockHostTransport, answer: CommandOutput) {
    mock.expect_run()
        .withf(|host, command| {
            let argv: Vec<&str> = command.argv.iter().map(String::as_str).collect();
            let tail = [
                "sh",
                "kwbase",
                NO_CERTS_DIR,
                NO_CA_KEY,
                "n4",
                STORE_COUNT,
                "/var/lib/kaiwudb",
                "/var/lib/kaiwudb/tsdb",
            ];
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
    // The first letter of a field is its kind: `K` is a named value, `S` the store, and `T` the start of the
    // socket table. `E` and `Z` end the reply.
    let unrelated_port = 26265;
    let answer = reply(&[
        "Kclock 5.1",
        "Kuser ops",
        "Sabsent",
        "Kversion-state 0",
        &format!("Kversion {VERSION}"),
        "T",
        &listener(unrelated_port),
        "E",
        "Kclock 5.2",
        "Z0",
    ]);
    expect_inspection(&mut mock, succeeded(&answer));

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
    // `N` is a file in the store. One file is reported twice. `version-state absent` means that kwbase is
    // missing.
    let answer = reply(&[
        "Sdir",
        "Nkwbase.start_mode",
        "NCURRENT",
        "Nkwbase.start_mode",
        "Kversion-state absent",
        "T",
        &listener(8080),
        "E",
        "Z0",
    ]);
    expect_inspection(&mut mock, succeeded(&answer));

    let facts = kwbase(mock).inspect(&"n4".into()).await.unwrap();

    let names = ["kwbase.start_mode", "CURRENT"].map(String::from).to_vec();
    assert_eq!(facts.stores[0].content, Fact::Known(StoreContent::InUse(names)));
    assert_eq!(facts.listening, Fact::Known(vec!["n4:8080".into()]));
    assert!(facts.build.why_unknown().unwrap().contains("the program is not there"));
}

#[tokio::test]
async fn a_failed_or_garbled_inspection_gives_unknown_facts() {
    // A complete reply would end with the field `Z0`.
    let without_end_marker = succeeded(&reply(&["Sabsent", "E"]));
    let garbled = succeeded("something else\n");
    for answer in [failed("boom"), without_end_marker, garbled] {
        let mut mock = MockHostTransport::new();
        expect_inspection(&mut mock, answer);
        // Without a socket table in the reply, the RPC, HTTP and brpc ports are probed.
        mock.expect_probe().times(3).returning(|_, _, _| Ok(PortState::NoAnswer));

        let facts = kwbase(mock).inspect(&"n4".into()).await.unwrap();
        assert!(facts.stores[0].content.known().is_none());
        assert!(facts.build.known().is_none() && facts.listening.known().is_none());

        // The facts of the machine, such as its user and its clock, are unknown too.
        let many = 15;
        assert!(facts.machine.unwrap().unknowns().len() > many);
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
        let prefix = ["docker", "exec", "-i", "kw", "env", "LD_LIBRARY_PATH=/kaiwudb/lib", "sh", "-c"];
        // The prefix follows the names of the container engines and of the container to search for.
        assert_eq!(c.argv[9..17], prefix);
        // Locks are read on the machine, but the store directories are resolved inside the container.
        let prefix = "docker exec -i kw env 'LD_LIBRARY_PATH=/kaiwudb/lib' sh -c ";
        assert!(
            c.argv[8].starts_with(prefix) && c.argv[8].ends_with(" sh /var/lib/kaiwudb"),
            "{}",
            c.argv[8]
        );
        // The directory for the output of a start is on the machine.
        assert_eq!(c.argv[7], "/var/log");
        assert_eq!(
            c.argv[18..],
            [
                "sh",
                "kwbase",
                "/kaiwudb/certs",
                NO_CA_KEY,
                "c1",
                STORE_COUNT,
                "/var/lib/kaiwudb",
                "/var/lib/kaiwudb/tsdb"
            ]
        );
        assert!(c.env.is_empty());
        Ok(answer)
    });
    Kwbase::new(Arc::new(mock), [inside]).unwrap()
}

const HTTP_PORT: u16 = 8080;
const END_RECORD: &str = "E";

/// Returns the reply of a machine that has the user `ops` and no unit. Its command in the container has
/// printed `from_container`, and ended with `exit_code`.
fn machine_reply(from_container: &str, exit_code: i32) -> String {
    let before = reply(&["Kclock 1.0", "Kuser ops", "Kunit-state absent"]);
    let after = reply(&["Kclock 1.1", &format!("Z{exit_code}")]);
    format!("{before}{from_container}{after}")
}

/// Returns the records of a container that lacks root's key, and listens on [`HTTP_PORT`] and on a port that
/// is not the node's. The record that ends a complete reply is missing.
fn container_records() -> String {
    let unrelated_port = 27259;

    let empty_store = reply(&["Sdir"]);
    let version = reply(&["Kversion-state 0", &format!("Kversion {VERSION}")]);
    let credentials = reply(&["C+ca.crt", "C+client.root.crt", "C-client.root.key"]);
    let no_certificate_details = reply(&["Kcerts absent"]);
    let listeners = reply(&["T", &listener(unrelated_port), &listener(HTTP_PORT)]);
    [empty_store, version, credentials, no_certificate_details, listeners].concat()
}

/// Host c1 is configured with certificates and the prefix `docker exec -i kw`, which the mock expects in the
/// command. The container replies that it listens on the HTTP port, and lacks `client.root.key`.
#[tokio::test]
async fn inspects_a_container_through_its_exec_prefix() {
    let complete_output = container_records() + &reply(&[END_RECORD]);
    let docker_exit_code = 0;
    let answer = succeeded(&machine_reply(&complete_output, docker_exit_code));

    let facts = container_replying(answer).inspect(&"c1".into()).await.unwrap();

    assert_eq!(facts.listening, Fact::Known(vec![format!("c1:{HTTP_PORT}").as_str().into()]));
    assert_eq!(facts.can_authenticate, Fact::Known(false), "root's key is missing");
    assert!(facts.secure, "the host is configured with certificates");
    assert!(facts.machine.unwrap().inside, "commands run inside the container");
}

#[tokio::test]
async fn only_the_machines_facts_are_known_if_the_container_is_not_running() {
    let docker_exit_code = 1;
    let docker_error = "Error response from daemon: No such container: kw\n";
    let answer = exited(0, &machine_reply("", docker_exit_code), docker_error);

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
    assert_eq!(machine.user, Fact::Known("ops".into()));
    assert_eq!(machine.unit, Fact::Known(None), "the machine is known to have no unit");
    assert!(machine.processes.known().is_none() && machine.certificates.known().is_none());
}

#[tokio::test]
async fn partial_output_of_a_killed_command_in_a_container_is_discarded() {
    let exit_code_of_sigkill = 137;
    let answer = succeeded(&machine_reply(&container_records(), exit_code_of_sigkill));

    let facts = container_replying(answer).inspect(&"c1".into()).await.unwrap();

    assert!(facts.build.known().is_none() && facts.stores[0].content.known().is_none());
    assert!(facts.listening.known().is_none());
}

/// Inspects a fully configured host, and returns the configuration that the facts include.
async fn described_for(owner: Owner, prefix: &[&str]) -> Option<Described> {
    let mut mock = MockHostTransport::new();
    let answer = reply(&["Kclock 1.0", "Kuser ops", "Kclock 1.1", "Z1"]);
    mock.expect_run().return_once(move |_, _| Ok(exited(0, &answer, "no")));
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
    let no_service = Owner::Quit;
    let unit = Owner::Systemd { unit: "kw".into() };
    let container = || Owner::Container { engine: "docker".into(), name: "kw".into() };
    // `described_for` configures a host with these values and the time-series directory /ts.
    let configuration = Described {
        stores: vec!["/var/lib/kaiwudb".into()],
        ts_stores: vec!["/ts".into()],
        certs_dir: Some("/certs".into()),
        address: Some("10.0.0.4:26257".into()),
        listen_addr: Some("n4:26257".into()),
        locality: Some("region=a".into()),
    };

    assert_eq!(described_for(no_service, NO_EXEC_PREFIX).await, None);
    assert_eq!(described_for(unit, NO_EXEC_PREFIX).await, Some(configuration.clone()));
    assert_eq!(described_for(container(), DOCKER_EXEC_PREFIX).await, Some(configuration.clone()));

    // Without an `exec_prefix`, the paths on a container's command line are internal to it and cannot be
    // compared.
    let without_paths =
        Described { stores: Vec::new(), ts_stores: Vec::new(), certs_dir: None, ..configuration };
    assert_eq!(described_for(container(), NO_EXEC_PREFIX).await, Some(without_paths));
}

/// Inspects a machine that has the address 10.0.0.8, but is configured to listen on 10.0.0.7.
async fn unbindable_addresses(owner: Owner, prefix: &[&str]) -> Vec<Address> {
    let mut mock = MockHostTransport::new();
    let answer = reply(&[
        "Kclock 1.0",
        "Sabsent",
        "Kversion-state absent",
        "Kaddress 127.0.0.0/8",
        "Kaddress 10.0.0.8/32",
        "E",
        "Kclock 1.1",
        "Z0",
    ]);
    mock.expect_run().return_once(move |_, _| Ok(succeeded(&answer)));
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
/// advertised address is not reported, because that may be behind NAT.
#[tokio::test]
async fn finds_listen_addresses_that_the_machine_does_not_have() {
    let container = || Owner::Container { engine: "docker".into(), name: "kw".into() };
    let not_on_machine = [Address::new("10.0.0.7:26257")];

    assert_eq!(unbindable_addresses(Owner::Quit, NO_EXEC_PREFIX).await, not_on_machine);
    assert_eq!(
        unbindable_addresses(Owner::Systemd { unit: "kw".into() }, NO_EXEC_PREFIX).await,
        not_on_machine
    );
    assert_eq!(unbindable_addresses(container(), DOCKER_EXEC_PREFIX).await, not_on_machine);
    // Without an `exec_prefix`, the container's addresses were not inspected.
    assert_eq!(unbindable_addresses(container(), NO_EXEC_PREFIX).await, []);
}

/// Returns the port conflicts of a host that listens on 10.0.0.7:26257, after applying `change`.
async fn port_clashes(build: &str, change: impl FnOnce(&mut KwbaseHost)) -> Vec<String> {
    let mut mock = MockHostTransport::new();
    let answer = reply(&[
        "Kclock 1.0",
        "Sabsent",
        "Kversion-state 0",
        &format!("Kversion KaiwuDB Version: {build}"),
        "E",
        "Kclock 1.1",
        "Z0",
    ]);
    mock.expect_run().return_once(move |_, _| Ok(succeeded(&answer)));
    mock.expect_probe().returning(|_, _, _| Ok(PortState::Closed));

    let mut host = host("n7");
    host.listen_addr = Some("10.0.0.7:26257".into());
    host.http_addr = None;
    change(&mut host);

    let kwbase = Kwbase::new(Arc::new(mock), [host]).unwrap();
    kwbase.inspect(&"n7".into()).await.unwrap().machine.unwrap().clashes
}

const V3: &str = "V3.2.1";
const OVERLAPPING_THE_LISTEN_ADDRESS: [&str; 4] = ["10.0.0.7:26257", ":26257", "0.0.0.0:26257", "[::]:26257"];

/// The host listens on 10.0.0.7:26257. Its HTTP and brpc ports have KWDB's defaults, 8080 and 27257.
#[tokio::test]
async fn detects_two_address_flags_of_one_node_that_share_a_port() {
    let brpc = "--listen-addr and --brpc-addr have port 26257";
    for same in OVERLAPPING_THE_LISTEN_ADDRESS {
        assert_eq!(port_clashes(V3, |h| h.brpc_addr = Some(same.into())).await, [brpc], "{same}");
    }

    let http = port_clashes(V3, |h| h.listen_addr = Some("10.0.0.7:8080".into())).await;
    assert_eq!(http, ["--listen-addr and --http-addr have port 8080"]);
    let sql = port_clashes(V3, |h| h.sql_addr = Some("10.0.0.7:27257".into())).await;
    assert_eq!(sql, ["--brpc-addr and --sql-addr have port 27257"]);
}

/// The host listens on 10.0.0.7:26257.
#[tokio::test]
async fn addresses_with_different_ports_or_ips_do_not_clash() {
    assert_eq!(port_clashes(V3, |_| {}).await, [""; 0]);
    assert_eq!(port_clashes(V3, |h| h.brpc_addr = Some("10.0.0.8:26257".into())).await, [""; 0]);
    let any_free_port = ":0";
    assert_eq!(port_clashes(V3, |h| h.http_addr = Some(any_free_port.into())).await, [""; 0]);
}

#[tokio::test]
async fn the_brpc_address_cannot_clash_in_a_release_without_brpc() {
    for same in OVERLAPPING_THE_LISTEN_ADDRESS {
        assert_eq!(port_clashes("V2.2.1", |h| h.brpc_addr = Some(same.into())).await, [""; 0], "{same}");
    }
}

/// Port 8080 would clash with the default HTTP port, but a unit supplies its own command line.
#[tokio::test]
async fn configured_ports_are_not_checked_if_a_unit_starts_the_node() {
    let unit = |h: &mut KwbaseHost| {
        h.listen_addr = Some("10.0.0.7:8080".into());
        h.owner = Owner::Systemd { unit: "kw".into() };
    };
    assert_eq!(port_clashes(V3, unit).await, [""; 0]);
}

/// Inspects n4, whose unit starts kwbase with `flags`, while another program listens on the default HTTP port.
async fn inspect_unit_beside_http_server(flags: &str, configured_http: Option<&str>) -> HostFacts {
    inspect_unit(MockHostTransport::new(), flags, configured_http, &["T", &listener(HTTP_PORT)]).await
}

async fn inspect_unit(
    mut mock: MockHostTransport,
    flags: &str,
    configured_http: Option<&str>,
    socket_table: &[&str],
) -> HostFacts {
    let mut with_unit = host("n4");
    with_unit.owner = Owner::Systemd { unit: "kaiwudb".to_owned() };
    with_unit.http_addr = configured_http.map(Address::new);
    let unit_and_store = [
        "Kunit-state there",
        "Kunit LoadState=loaded",
        "Kunit ActiveState=inactive",
        &format!("Kunit ExecStart={{ path=/k/kwbase ; argv[]=/k/kwbase start {flags} ; pid=0 }}"),
        "Sabsent",
    ];
    let answer = reply(&[&unit_and_store, socket_table, &[END_RECORD, "Z0"]].concat());

    mock.expect_run().returning(move |_, _| Ok(succeeded(&answer)));
    Kwbase::new(Arc::new(mock), [with_unit]).unwrap().inspect(&"n4".into()).await.unwrap()
}

#[tokio::test]
async fn ports_of_a_unit_are_probed_if_the_host_has_no_socket_table() {
    let mut mock = MockHostTransport::new();
    mock.expect_probe()
        .returning(|_, to, _| Ok(if to.port() == Some(8081) { PortState::Open } else { PortState::Closed }));

    let facts = inspect_unit(mock, "--http-port=8081", None, &[]).await;

    assert_eq!(facts.listening, Fact::Known(vec!["127.0.0.1:8081".into()]));
}

#[tokio::test]
async fn ports_of_a_unit_are_tested_in_place_of_the_configured_ones() {
    let only_unit_is_corrected = inspect_unit_beside_http_server("--http-port=8081", None).await;
    assert_eq!(only_unit_is_corrected.listening, Fact::Known(Vec::new()));

    let only_file_is_corrected = inspect_unit_beside_http_server("--insecure", Some("n4:8081")).await;
    assert_eq!(only_file_is_corrected.listening, Fact::Known(vec!["127.0.0.1:8080".into()]));
}

#[tokio::test]
async fn unit_whose_flags_share_a_port_has_a_conflict() {
    let facts = inspect_unit_beside_http_server("--http-addr=:26257", None).await;
    assert_eq!(facts.machine.unwrap().clashes, ["--listen-addr and --http-addr have port 26257"]);
}
