use std::path::Path;

use kwdb_scale_core::jiff::{Timestamp, ToSpan as _};
use kwdb_scale_core::observation::Reply;
use kwdb_scale_core::rows::{Answer, ClusterRow, LivenessRow, NodeRow, Query, Rows};
use kwdb_scale_core::start_command::{self, COLUMNS};
use kwdb_scale_core::topology::{Locality, StartMode};

use serde_json::json;

use super::*;
use crate::spec::Resolved;

pub(crate) fn observed(nodes: &[(u32, &str)]) -> Observation {
    let gateway = Address::new(nodes[0].1);
    let now = "2026-12-22T12:00:00Z".parse::<Timestamp>().unwrap();

    let cluster = ClusterRow {
        cluster_id: "3f2c".into(),
        gateway_node: NodeId(nodes[0].0),
        build: Some("V3.2.1".to_owned()),
        is_admin: Some(true),
    };

    let liveness = |(id, _): &(u32, &str)| LivenessRow {
        node_id: NodeId(*id),
        epoch: Some(1),
        expiration: Some(now + 9.seconds()),
        draining: Some(false),
        decommissioning: Some(false),
        upgrading: Some(false),
        updated_at: Some(now),
    };

    let node = |(id, address): &(u32, &str)| NodeRow {
        node_id: NodeId(*id),
        address: Some(Address::new(*address)),
        sql_address: Some(Address::new(*address)),
        locality: Some(Locality::from(format!("region=NODE{id}"))),
        start_mode: Some(StartMode::MultiReplica),
        build: Some("V3.2.1".to_owned()),
        started_at: Some(now),
        is_live: Some(true),
        ranges: None,
        leases: None,
    };

    let answers = [
        (Query::Cluster, Rows::Cluster(cluster)),
        (Query::Liveness, Rows::Liveness(nodes.iter().map(liveness).collect())),
        (Query::Nodes, Rows::Nodes(nodes.iter().map(node).collect())),
    ];
    let replies = answers.map(|(query, rows)| {
        let answer = Answer { gateway: gateway.clone(), server_time: now, rows };
        Reply { gateway: gateway.clone(), query, result: Ok(answer) }
    });
    Observation::build(&gateway, &replies, BTreeMap::new())
}

fn command(id: u32, line: &str) -> StartCommand {
    StartCommand::new(NodeId(id), line.split(' '), ["KWBASE_BACKGROUND_RESTART=1"])
}

#[derive(Clone, Copy, PartialEq)]
enum Hosts {
    Local,
    Remote,
}

/// Drafts an insecure cluster, and asserts that the configuration is valid and round-trips through its text.
fn draft(nodes: &[(u32, &str)], commands: &[StartCommand], hosts: Hosts) -> Draft {
    let is_local = hosts == Hosts::Local;
    let draft = Draft::of(ClusterSpec::insecure("orders", []), &observed(nodes), commands, |_| is_local);
    let text = draft.to_string();
    assert_eq!(toml::from_str::<ClusterSpec>(&text).unwrap(), draft.spec, "{text}");

    let no_file = None;
    Resolved::from_spec(&draft.spec, Path::new("/"), no_file).unwrap_or_else(|e| panic!("{e:?}\n{text}"));
    draft
}

/// The file has the row that a real V3.2.1 wrote, from which the host's flags come. The cluster's id, label
/// and time are those that `draft` makes up.
#[test]
fn the_recorded_start_command_of_a_real_node_becomes_a_host() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/observed/13b-kv_node_status-raw.txt");
    let text = std::fs::read_to_string(file).unwrap();
    let cell = |begin: &str| text.lines().find(|line| line.starts_with(begin)).map(str::to_owned);
    // The columns are the node's id, its arguments and its environment.
    let row = vec![Some("1".to_owned()), cell("[\"kwbase\""), cell("[\"KWBASE")];
    let commands = start_command::parse(&COLUMNS, &[row]).unwrap();

    let expected = r#"# Cluster 3f2c, as its nodes reported it on 2026-12-22 12:00 UTC.
# Review the lines that begin with #: those values could not be determined.

[cluster]
id = "3f2c"
label = "orders"
secure = false

[[host]]
name = "n1"
transport = "local"
program = "kwbase"
stores = ["/data/n1"]
listen_addr = "127.0.0.1:26257"
http_addr = "127.0.0.1:8080"
brpc_addr = "127.0.0.1:27257"
cache = "64MiB"
max_sql_memory = "64MiB"
pid_file = "/data/n1.pid"
"#;
    assert_eq!(draft(&[(1, "127.0.0.1:26257")], &commands, Hosts::Local).to_string(), expected);
}

/// Drafts the file for the remote hosts db1.example.com to db30.example.com. `flags_of` returns the start
/// flags for a host's number.
fn draft_of_30_hosts(flags_of: fn(u32) -> String) -> String {
    let addresses: Vec<String> = (1..=30).map(|i| format!("db{i}.example.com:26257")).collect();
    let nodes: Vec<(u32, &str)> = (1..).zip(addresses.iter().map(String::as_str)).collect();
    let start = "/usr/local/kaiwudb/bin/kwbase start --insecure";
    let commands = nodes.iter().map(|(i, address)| {
        command(*i, &format!("{start} {} --advertise-addr={address} --join=db1:26257", flags_of(*i)))
    });

    draft(&nodes, &Vec::from_iter(commands), Hosts::Remote).to_string()
}

#[test]
fn settings_that_most_hosts_share_become_defaults() {
    let text = draft_of_30_hosts(|host| {
        let shared = "--store=/data --ts-store /ts --brpc-addr=:27257 --listen-addr=0.0.0.0:26257";
        let cache = if host == 7 { "2GiB" } else { "1GiB" };
        format!("{shared} --cache={cache}")
    });

    let defaults = r#"[defaults]
transport = "ssh"
stores = ["/data"]
ts_store = ["/ts"]
listen_addr = "0.0.0.0:26257"
brpc_addr = ":27257"
cache = "1GiB"
"#;
    assert!(text.contains(defaults), "{text}");

    // A host lists only its name, its addresses, and the settings that differ from the defaults.
    let host_section = |i: u32, more: &str| {
        format!(
            r#"
[[host]]
name = "db{i}"
ssh = "db{i}.example.com"
advertise_addr = "db{i}.example.com:26257"
{more}"#
        )
    };
    assert!(text.ends_with(&format!("{}{}", host_section(29, ""), host_section(30, ""))), "{text}");
    assert!(text.contains(&host_section(7, "cache = \"2GiB\"\n")), "{text}");
}

/// Drafts three hosts. Node 1 has relative paths and a password, node 4 has the program path of KWDB's image,
/// and node 6 reports no start command.
fn draft_with_undetermined_values() -> Draft {
    let nodes = [(1, "10.0.0.1:26257"), (4, "10.0.0.4:26257"), (6, "10.0.0.6:26257")];
    let start = "start --insecure --brpc-addr=:27257";
    let no_environment = [];
    let commands = [
        command(
            1,
            &format!("./kwbase {start} --store=data --import-password=x1y2 --pid-file=run/pid --vmodule=a=2"),
        ),
        StartCommand::new(
            NodeId(4),
            format!("/kaiwudb/bin/kwbase {start} --store=/kaiwudb/deploy/kwdb-container").split(' '),
            no_environment,
        ),
    ];

    draft(&nodes, &commands, Hosts::Remote)
}

/// Node 1 was started with relative paths, node 4 runs in a container, and node 6 reports no start command.
/// So no path on their hosts is known.
#[test]
fn values_that_cannot_be_determined_become_comments() {
    let draft = draft_with_undetermined_values();

    let names: Vec<&str> =
        draft.spec.host.iter().filter_map(|host| Some(host.name.as_ref()?.as_str())).collect();
    assert_eq!(names, ["n1", "n4", "n6"]);
    assert!(draft.spec.host.iter().all(|host| host.stores.is_none() && host.program.is_none()));

    let text = draft.to_string();
    for comment in [
        r#"# stores = ["data"]  # relative to the directory"#,
        r#"# program = "./kwbase"  # relative"#,
        r#"# pid_file = "run/pid"  # relative"#,
        "# The node may run in a container",
        r#"# stores = ["/kaiwudb/deploy/kwdb-container"]  # inside its container"#,
        r#"# owner = "container""#,
        "# The start command is not known",
    ] {
        assert!(text.contains(comment), "{comment}\n{text}");
    }
}

/// The first node was started with `--import-password=x1y2` and `--vmodule=a=2`.
#[test]
fn extra_flags_are_kept_except_for_a_password() {
    let draft = draft_with_undetermined_values();

    assert_eq!(draft.spec.host[0].extra_flags, ["--vmodule=a=2"]);
    let text = draft.to_string();
    assert!(!text.contains("x1y2"), "the password is left out: {text}");
}

/// The node on host n6 reports no start command.
#[test]
fn draft_asks_for_the_stores_of_a_node_without_a_start_command() {
    let draft = draft_with_undetermined_values();

    let asks_for_stores_of_n6 = draft
        .open_questions()
        .any(|(host, what)| host.is_some_and(|h| h.as_str() == "n6") && what.contains("stores"));
    assert!(asks_for_stores_of_n6);
}

/// Drafts one host whose inspection shows only its node's process, with the extra fields in `owner`.
fn draft_with_owner(owner: serde_json::Value) -> String {
    let unknown = json!({"unknown": "not asked"});
    let mut process = json!({
        "pid": 7, "user": "kaiwudb", "start_mode": "start", "stores": ["/data"], "listen_addr": "10.0.0.1:26257",
        "open_files": unknown, "locked_memory": unknown,
    });
    process.as_object_mut().unwrap().extend(owner.as_object().unwrap().clone());

    let mut machine = json!({
        "program": "kwbase", "inside": false, "file_systems": [], "writable": [], "processes": {"known": [process]},
        "limits": {"open_files": unknown, "locked_memory": unknown, "max_map_count": unknown},
    });
    let others = [
        "system",
        "user",
        "sudo",
        "installed",
        "peers",
        "deploy_scripts",
        "unit",
        "container",
        "ports",
        "clock",
        "certificates",
        "leftovers",
    ];
    for key in others {
        machine[key] = unknown.clone();
    }

    let is_secure = false;
    let mut facts = HostFacts::new("n1", is_secure);
    facts.machine = Some(serde_json::from_value(machine).unwrap());
    let mut observation = observed(&[(1, "10.0.0.1:26257")]);
    observation.hosts.insert(HostName::new("n1"), Fact::Known(facts));

    let line = "/usr/local/kaiwudb/bin/kwbase start --insecure --store=/data --listen-addr=10.0.0.1:26257 --brpc-addr=:27257";
    let no_environment = [];
    let command = StartCommand::new(NodeId(1), line.split(' '), no_environment);
    Draft::of(ClusterSpec::insecure("orders", []), &observation, &[command], |_| true).to_string()
}

#[test]
fn node_that_runs_in_a_unit_gets_systemd_as_its_owner() {
    let unit = draft_with_owner(json!({"unit": "kw.service"}));
    assert!(unit.contains("\nowner = \"systemd\"\n"), "{unit}");
    assert!(unit.contains("\nunit = \"kw.service\"\n"), "{unit}");

    // The unit of KWDB's installer is the default, so it is not written out.
    let installers = draft_with_owner(json!({"unit": "kaiwudb.service"}));
    assert!(installers.contains("\nowner = \"systemd\"\n"), "{installers}");
    assert!(!installers.contains("unit ="), "{installers}");
}

/// The node runs with `--store=/data`, which need not be the path on its host.
#[test]
fn store_of_a_node_in_a_container_becomes_a_comment() {
    let container = draft_with_owner(json!({"container": "4f1c"}));
    assert!(container.contains("# stores = [\"/data\"]  # inside its container"), "{container}");
}

/// The node runs with `--store=/data`, in neither a systemd unit nor a container.
#[test]
fn plain_process_is_drafted_with_its_store_and_no_owner() {
    let text = draft_with_owner(json!({}));
    assert!(!text.contains("owner"), "{text}");
    assert!(text.contains("\nstores = [\"/data\"]\n"), "{text}");
}

#[test]
fn hosts_are_named_by_their_dns_labels_or_else_by_node_id() {
    let names = |addresses: [&str; 2]| {
        let observation = observed(&[(1, addresses[0]), (5, addresses[1])]);
        let names = provisional_names(&observation.nodes.values().collect::<Vec<_>>());
        names.into_values().map(|name| name.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(names(["db-1.a.com:1", "DB-2.a.com:1"]), ["db-1", "db-2"]);

    // The labels are not used if two are equal, or if one host has only an IP address.
    for addresses in [
        ["db.a.com:1", "db.b.com:1"],
        ["10.0.0.1:1", "10.0.0.2:1"],
        ["db1:1", "10.0.0.2:1"],
        ["localhost:1", "localhost:2"],
    ] {
        assert_eq!(names(addresses), ["n1", "n5"], "{addresses:?}");
    }
}

#[test]
fn locality_is_a_default_only_if_all_hosts_agree() {
    let default_for = |zones: [&str; 3]| {
        let commands = (1..)
            .zip(zones)
            .map(|(id, zone)| command(id, &format!("kwbase start --store=/data --locality={zone}")));
        let nodes = [(1, "a:1"), (2, "b:1"), (3, "c:1")];
        draft(&nodes, &Vec::from_iter(commands), Hosts::Remote).spec.defaults.locality
    };

    assert_eq!(default_for(["zone=a", "zone=a", "zone=b"]), None);
    assert_eq!(default_for(["zone=a"; 3]), Some("zone=a".into()));
}

/// Nodes 1 and 2 have the same address. Whichever is dead, the host gets the store of the other.
#[test]
fn host_describes_the_live_node_at_its_address() {
    let commands = [1, 2].map(|id| command(id, &format!("kwbase start --store=/disk{id}")));
    for (dead, live_store) in [(1, "/disk2"), (2, "/disk1")] {
        let mut observation = observed(&[(1, "db1:26257"), (2, "db1:26257")]);
        observation.nodes.get_mut(&NodeId(dead)).unwrap().class = NodeClass::Dead;

        let spec = ClusterSpec::insecure("orders", []);
        let text = Draft::of(spec, &observation, &commands, |_| false).to_string();

        assert!(text.contains(live_store), "{text}");
    }
}

#[test]
fn old_flags_for_addresses_become_the_current_keys() {
    let old = command(1, "kwbase start --store=/data --host=db1 --port 26300 --http-port=8081");
    let text = draft(&[(1, "db1:26300")], &[old], Hosts::Remote).to_string();

    let current_keys = r#"listen_addr = "db1:26300"
http_addr = ":8081"
"#;
    assert!(text.ends_with(current_keys), "{text}");
}
