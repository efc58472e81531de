//! Tests the arguments and text of every command on KWDB's scaling page, and the errors for invalid commands.

use kwdb_scale_core::kwbase::{
    CommandError, CommandLine, KwbaseHost, Security, StatusOptions, StoreSpec, Wait,
};
use kwdb_scale_core::topology::version::Version;
use kwdb_scale_core::topology::{Address, HostName, NodeId, StartMode};
use std::time::Duration;

const UNKNOWN_VERSION: Option<Version> = None;
const DEFAULT_DRAIN_WAIT: Option<Duration> = None;

fn secure_host() -> KwbaseHost {
    let mut host = KwbaseHost::new("n4", Security::Certs { certs_dir: "/etc/kaiwudb/certs".into() });
    host.listen_addr = Some("10.0.0.4:26257".into());
    host.http_addr = Some("10.0.0.4:8080".into());
    host
}

fn insecure_host() -> KwbaseHost {
    KwbaseHost { security: Security::Insecure, ..secure_host() }
}

fn join_list() -> Vec<Address> {
    ["10.0.0.1:26257", "10.0.0.2:26257", "10.0.0.4:26257", "10.0.0.2:26257"].map(Address::from).to_vec()
}

fn snapshot(lines: &[CommandLine]) -> String {
    let one = |l: &CommandLine| format!("{}\n  {}\n  {:?}\n", l.name(), l.text(), l.argv());
    lines.iter().map(one).collect()
}

/// The page is "Cluster Scaling" in KWDB's manual.
#[test]
fn builds_the_commands_of_the_scaling_page() {
    let gateway = Address::new("10.0.0.1:26257");
    let leaving = Address::new("10.0.0.4:26257");

    let mut lines = Vec::new();
    for host in [secure_host(), insecure_host()] {
        for mode in [StartMode::MultiReplica, StartMode::SingleReplica] {
            lines.push(host.start(&mode, &join_list(), UNKNOWN_VERSION).unwrap());
        }
        lines.push(host.node_status(&gateway, StatusOptions::default()).unwrap());
        lines.push(host.node_decommission(&gateway, &[NodeId(4)], Wait::None).unwrap());
        let with_decommission = StatusOptions { decommission: true, ..StatusOptions::default() };
        lines.push(host.node_status(&gateway, with_decommission).unwrap());
        lines.push(host.quit(&leaving, DEFAULT_DRAIN_WAIT).unwrap());
    }

    insta::assert_snapshot!(snapshot(&lines));
}

/// The page is "Cluster Scaling" in KWDB's manual.
#[test]
fn builds_the_commands_that_the_scaling_page_omits() {
    let host = insecure_host();
    let gateway = Address::new("10.0.0.1:26257");
    let all =
        StatusOptions { ranges: true, stats: true, decommission: true, all: true, node: Some(NodeId(2)) };

    let unsorted_with_duplicate = [5, 4, 5].map(NodeId);
    let lines = [
        host.version(),
        host.node_status(&gateway, all).unwrap(),
        host.node_ls(&gateway).unwrap(),
        host.node_decommission(&gateway, &unsorted_with_duplicate, Wait::All).unwrap(),
        host.node_recommission(&gateway, &[NodeId(4)]).unwrap(),
        host.node_drain(&gateway, Some(Duration::from_secs(45))).unwrap(),
        // Zero becomes 1 ms, because to kwbase it would mean "without limit".
        host.quit(&gateway, Some(Duration::ZERO)).unwrap(),
        host.init(&gateway).unwrap(),
    ];

    insta::assert_snapshot!(snapshot(&lines));
}

fn host_with_every_option() -> KwbaseHost {
    let text = r#"{
        "name": "box", "program": "/kaiwudb/bin/kwbase", "exec_prefix": ["docker", "exec", "-i", "kw"],
        "security": {"certs": {"certs_dir": "/kaiwudb/certs"}},
        "stores": ["/data/a", {"path": "/data/b c", "attrs": ["ssd", "fast"], "size": "20%"}, "/data/d=e"],
        "listen_addr": ":26257", "advertise_addr": "kw4.example:26257", "sql_addr": ":26300",
        "advertise_sql_addr": "kw4.example", "http_addr": ":8080", "brpc_addr": ":27300",
        "locality": "region=east,zone=a", "attrs": ["x16c", "gpu"], "cache": "25%", "max_sql_memory": "1GiB",
        "max_offset": "500ms", "ts_store": ["/ts", "/ts2", "/ts3"], "use_raft_store": true, "pid_file": "/run/kw.pid",
        "extra_flags": ["--cluster-name=c", "--buffer-pool-size=4096"], "env": {"GODEBUG": "madvdontneed=1"},
        "output_file": "/var/log/kw.start.log"
    }"#;
    let host: KwbaseHost = serde_json::from_str(text).unwrap();
    host.validate().unwrap();
    host
}

#[test]
fn builds_a_start_command_with_every_option() {
    let host = host_with_every_option();

    let line = host.start(&StartMode::MultiReplica, &join_list(), UNKNOWN_VERSION).unwrap();

    insta::assert_snapshot!(snapshot(&[line]));
}

/// The host advertises `kw4.example`. It listens on 26257 for RPC, on 26300 for SQL and on 27300 for brpc.
#[test]
fn addresses_of_a_host_combine_its_advertised_name_with_its_ports() {
    let host = host_with_every_option();

    assert_eq!(host.rpc_address(), Some(Address::new("kw4.example:26257")));
    assert_eq!(host.sql_address(), Some(Address::new("kw4.example:26300")));

    let (_, entry) = host.inventory_entry().unwrap();
    let addresses = [Some(entry.address), entry.sql_address, entry.brpc_address];
    assert_eq!(
        addresses,
        ["26257", "26300", "27300"].map(|p| Some(Address::new(format!("kw4.example:{p}"))))
    );
}

#[test]
fn data_directories_are_the_stores_followed_by_the_time_series_directories() {
    let host = host_with_every_option();

    let stores = ["/data/a", "/data/b c", "/data/d=e"];
    let time_series = ["/ts", "/ts2", "/ts3"];
    assert_eq!(host.data_directories(), [stores, time_series].concat());
}

#[test]
fn rejects_a_start_with_fewer_time_series_directories_than_stores() {
    let with_three_stores = host_with_every_option();
    let fewer = KwbaseHost { ts_store: vec!["/ts".into()], ..with_three_stores };

    let refused =
        fewer.start(&StartMode::MultiReplica, &join_list(), UNKNOWN_VERSION).unwrap_err().to_string();
    assert!(
        refused.contains("1 directories for time-series data") && refused.contains("3 stores"),
        "{refused}"
    );
}

#[test]
fn a_host_round_trips_through_json() {
    let host = host_with_every_option();

    let again: KwbaseHost = serde_json::from_str(&serde_json::to_string(&host).unwrap()).unwrap();
    assert_eq!(again, host);
}

#[test]
fn host_defaults_match_kwdbs_manual() {
    let host: KwbaseHost = serde_json::from_str(r#"{"name": "n1", "security": "insecure"}"#).unwrap();

    assert_eq!(host, KwbaseHost::new("n1", Security::Insecure));
    host.validate().unwrap();
    assert_eq!(host.program, "/usr/local/kaiwudb/bin/kwbase");
    assert_eq!(host.stores, [StoreSpec::new("/var/lib/kaiwudb")]);
    assert_eq!(host.start_output(), "/var/lib/kaiwudb.start.log");
    assert!(host.background && !host.secure());

    let listening = host.listening_addresses();
    assert_eq!(listening, ["127.0.0.1:26257", "127.0.0.1:8080", "127.0.0.1:27257"].map(Address::from));
    // The addresses by which other nodes reach this one have no default.
    assert_eq!((host.rpc_address(), host.sql_address()), (None, None));
}

#[test]
fn passes_brpc_addr_only_since_v3() {
    let flag = |version: Option<Version>| {
        let line = insecure_host().start(&StartMode::MultiReplica, &join_list(), version).unwrap();
        line.argv().iter().find(|a| a.starts_with("--brpc-addr")).cloned()
    };

    assert_eq!(flag(Some(Version::new(2, 2, 2))), None);
    assert_eq!(flag(Some(Version::new(3, 0, 0))).as_deref(), Some("--brpc-addr=:27257"));
    // An unknown version is treated as the newest.
    assert_eq!(flag(UNKNOWN_VERSION).as_deref(), Some("--brpc-addr=:27257"));
}

/// If `--brpc-addr` has no host or has `0.0.0.0`, the start command needs a host in `--listen-addr`. For
/// example, `:26300` then becomes `0.0.0.0:26300`.
#[test]
fn listen_addr_has_a_host_whenever_brpc_needs_it() {
    let unset = None;
    let no_flag = None;
    for (listen, brpc, listen_flag) in [
        (unset, unset, Some("0.0.0.0:26257")),
        (Some(":26300"), Some("0.0.0.0:27257"), Some("0.0.0.0:26300")),
        (Some("10.0.0.4"), unset, Some("10.0.0.4")),
        (unset, Some("10.0.0.4:27257"), no_flag),
    ] {
        let mut host = insecure_host();
        host.advertise_addr = Some("kw4".into());
        host.listen_addr = listen.map(Address::from);
        host.brpc_addr = brpc.map(Address::from);

        let line = host.start(&StartMode::MultiReplica, &join_list(), UNKNOWN_VERSION).unwrap();
        assert_eq!(line.argv().iter().find_map(|word| word.strip_prefix("--listen-addr=")), listen_flag);
    }
}

fn start_error(mode: StartMode, join: &[&str]) -> CommandError {
    let join: Vec<Address> = join.iter().copied().map(Address::from).collect();
    insecure_host().start(&mode, &join, UNKNOWN_VERSION).unwrap_err()
}

#[test]
fn rejects_a_start_without_a_valid_join_address() {
    let no_join = CommandError::NoJoin { host: HostName::new("n4") };
    assert_eq!(start_error(StartMode::MultiReplica, &[]), no_join);
    // The join list has only the node's own address, with and without the default port.
    assert_eq!(start_error(StartMode::MultiReplica, &["10.0.0.4:26257", "10.0.0.4"]), no_join);
    assert!(matches!(
        start_error(StartMode::MultiReplica, &["a:1,b:2"]),
        CommandError::Address { what: "--join", .. }
    ));
}

#[test]
fn rejects_a_start_in_single_node_mode_or_an_unknown_mode() {
    assert_eq!(start_error(StartMode::SingleNode, &["a:1"]), CommandError::StartMode(StartMode::SingleNode));
    let odd = StartMode::Unknown("start-x".into());
    assert_eq!(start_error(odd.clone(), &["a:1"]), CommandError::StartMode(odd));
}

#[test]
fn rejects_a_decommission_or_recommission_without_nodes() {
    let host = insecure_host();
    let gateway = Address::new("10.0.0.1:26257");

    assert_eq!(host.node_decommission(&gateway, &[], Wait::None), Err(CommandError::NoNodes("decommission")));
    assert_eq!(host.node_recommission(&gateway, &[]), Err(CommandError::NoNodes("recommission")));
}

#[test]
fn rejects_a_quit_with_a_malformed_address() {
    let host = insecure_host();

    for address in ["", ":26257", "a b:1", "a:x", "-a:1", "::1"] {
        let error = host.quit(&Address::new(address), DEFAULT_DRAIN_WAIT).unwrap_err();
        assert!(matches!(error, CommandError::Address { what: "--host", .. }), "{address}: {error}");
    }
    assert!(host.quit(&Address::new("[::1]:26257"), DEFAULT_DRAIN_WAIT).is_ok());
}

#[test]
fn invalid_host_configuration_reports_field_reason_and_cure() {
    type Spoil = fn(&mut KwbaseHost);
    let cases: [(&str, Spoil); 24] = [
        ("name: is empty", |h| h.name = "".into()),
        ("program: is empty", |h| h.program.clear()),
        ("program: starts with '-'", |h| h.program = "--x".into()),
        ("exec_prefix: is empty", |h| h.exec_prefix = vec!["docker".into(), String::new()]),
        ("exec_prefix: asks for a terminal", |h| {
            h.exec_prefix = ["docker", "exec", "-it", "kw"].map(String::from).to_vec();
        }),
        ("output_file: has no default with exec_prefix", |h| h.exec_prefix = vec!["sudo".into()]),
        ("security.certs.certs_dir: 'certs' is not an absolute path", |h| {
            h.security = Security::Certs { certs_dir: "certs".into() };
        }),
        ("stores: is empty", |h| h.stores.clear()),
        ("stores.path: 'data' is not an absolute path", |h| h.stores = vec![StoreSpec::new("data")]),
        ("stores.path: '/a,b' contains a comma", |h| h.stores = vec![StoreSpec::new("/a,b")]),
        ("stores.path: is the root directory", |h| h.stores = vec![StoreSpec::new("//")]),
        ("stores.path: '/a/../b' contains ..", |h| h.stores = vec![StoreSpec::new("/a/../b")]),
        ("stores: '/var/lib/kaiwudb' is named twice", |h| h.ts_store = vec!["/var/lib/kaiwudb".into()]),
        ("stores.attrs: 'a:b' contains", |h| h.stores[0].attrs = vec!["a:b".into()]),
        ("listen_addr: 'h:port' has no port number", |h| h.listen_addr = Some("h:port".into())),
        ("http_addr: '::1' has several colons", |h| h.http_addr = Some("::1".into())),
        ("brpc_addr: has no port", |h| h.brpc_addr = Some("10.0.0.4".into())),
        ("cache: is empty", |h| h.cache = Some(String::new())),
        ("pid_file: contains a control character", |h| h.pid_file = Some("/run/\u{1b}[2J".into())),
        ("extra_flags 'verbose': does not start with --", |h| h.extra_flags = vec!["verbose".into()]),
        ("extra_flags '--join': is set by this library", |h| h.extra_flags = vec!["--join=a:1".into()]),
        ("extra_flags '--import-password': would show a secret", |h| {
            h.extra_flags = vec!["--import-password=x".into()];
        }),
        ("env 'KWBASE_HOST': is set by this library", |h| {
            h.env.insert("KWBASE_HOST".into(), "x".into());
        }),
        ("output_file: is inside a store", |h| h.output_file = Some("/var/lib/kaiwudb/start.log".into())),
    ];

    for (expected, spoil) in cases {
        let mut host = insecure_host();
        spoil(&mut host);
        let error = host.validate().unwrap_err().to_string();
        assert!(error.contains(expected), "{error} lacks {expected}");
        // The message has the form `host NAME: FIELD: REASON; CURE`.
        assert!(error.starts_with("host ") && error.contains("; "), "{error}");
    }
}

#[test]
fn rejects_extra_flags_that_the_library_sets_itself() {
    for flag in ["host", "insecure", "certs-dir", "store", "join", "background", "brpc-addr", "url", "format"]
    {
        let mut host = insecure_host();
        host.extra_flags = vec![format!("--{flag}")];
        assert!(host.validate().is_err(), "{flag}");
    }
}

#[test]
fn passes_environment_variables_to_the_command() {
    let deadline = Duration::from_secs(1);
    let mut host = insecure_host();
    host.env.insert("KWBASE_SCAN_INTERVAL".into(), "5m".into());
    let plain = host.version().command(deadline);
    assert_eq!(plain.env.get("KWBASE_SCAN_INTERVAL").map(String::as_str), Some("5m"));
    assert_eq!((plain.deadline, plain.stdin), (deadline, None));

    // The variables of `docker` itself would not reach the container, so `env` sets them inside it.
    host.exec_prefix = ["docker", "exec", "-i", "kw"].map(String::from).to_vec();
    let inside = host.version().command(deadline);
    assert!(inside.env.is_empty());
    assert_eq!(inside.argv[..6], ["docker", "exec", "-i", "kw", "env", "KWBASE_SCAN_INTERVAL=5m"]);
}
