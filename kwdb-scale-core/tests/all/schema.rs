//! Tests that the published JSON Schemas match the serialized types. Real values must validate, even if
//! unknown properties are forbidden. Types and schemas must have the same variants. Readers must ignore
//! unknown fields and reject other major versions.

// The plans come from the fixtures of the plan checker's tests.
#[allow(dead_code)]
use crate::plan_check::fixture;
use crate::support_machine as machine;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use jiff::{SignedDuration, Timestamp};
use jsonschema::{Registry, Validator};
use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::execute::{
    Act, ActResult, Cancel, Certification, End, JournalRecord, Progress, Record, StopReason, Stopped,
    WaitReason, journal,
};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::hook::Hook;
use kwdb_scale_core::host_facts::{self as facts, DirectoryHold, DirectoryUser, KeyMatch, ScriptFacts};
use kwdb_scale_core::installation::InstallAction;
use kwdb_scale_core::observation::{Observation, Reach, Service};
use kwdb_scale_core::owner::{Described, Owner, StartLine};
use kwdb_scale_core::plan::{OldDirectory, OldEntry, Plan, PlanError, Step};
use kwdb_scale_core::ports::{
    AuthorityFacts, AuthorityKeyFile, HostFacts, Means, PortErrorKind, PortState, StoreContent,
};
use kwdb_scale_core::request::Install;
use kwdb_scale_core::request::{
    Certificates, ExtraOptions, Finish, Goal, NodeRef, OldData, Pace, Redistribution, Streams,
};
use kwdb_scale_core::rows::{JobRow, RangeKind};
use kwdb_scale_core::schema::ReadError;
use kwdb_scale_core::topology::{NodeClass, NodeId, StartMode};
use kwdb_scale_core::warning::{Warning, WarningKind};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::plan_check::fixture::{address, host, nodes, now};

const SCHEMA_NAMES: [&str; 4] = ["plan", "observation", "journal", "event"];

/// Whether a validator rejects properties that the schema does not list.
const STRICT: bool = true;
const LENIENT: bool = false;

fn schema(name: &str) -> Value {
    let path = format!("{}/../docs/schema/{name}-v1.schema.json", env!("CARGO_MANIFEST_DIR"));
    serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap_or_else(|e| panic!("{path}: {e}"))
}

fn uri(name: &str) -> String {
    format!("file:///schema/{name}-v1.schema.json")
}

/// Makes a schema strict, so that every object forbids the properties that it does not list.
fn make_strict(value: &mut Value, root: bool) {
    match value {
        Value::Object(map) => {
            if map.contains_key("properties") && !map.contains_key("additionalProperties") {
                let word =
                    if map.contains_key("oneOf") { "unevaluatedProperties" } else { "additionalProperties" };
                // The root stays open if its variants add properties that it does not list itself.
                if !root || word == "unevaluatedProperties" || !map.contains_key("event") {
                    map.insert(word.into(), Value::Bool(false));
                }
            }
            for (key, child) in map.iter_mut() {
                if !(root && key == "oneOf") {
                    make_strict(child, false);
                } else if let Value::Array(branches) = child {
                    for branch in branches {
                        make_strict(&mut branch["properties"], false);
                    }
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|i| make_strict(i, false)),
        _ => {}
    }
}

/// Validators by schema name and strictness. A strict one rejects unknown properties.
static VALIDATORS: LazyLock<BTreeMap<(&str, bool), Validator>> = LazyLock::new(|| {
    let mut validators = BTreeMap::new();
    for strict in [false, true] {
        let mut builder = Registry::new();
        for name in SCHEMA_NAMES {
            let mut schema = schema(name);
            if strict {
                make_strict(&mut schema, true);
            }
            builder = builder.add(uri(name), schema).unwrap();
        }
        let registry = builder.prepare().unwrap();
        for name in SCHEMA_NAMES {
            let entry = json!({ "$ref": uri(name) });
            let validator = jsonschema::options().with_registry(&registry).build(&entry).unwrap();
            validators.insert((name, strict), validator);
        }
    }
    validators
});

/// Returns the errors from validating `value` against the schema `name`.
fn faults(name: &str, value: &Value, strict: bool) -> Vec<String> {
    let errors = VALIDATORS[&(name, strict)].iter_errors(value);
    errors.map(|e| format!("{}: {e}", e.instance_path())).collect()
}

#[track_caller]
fn assert_valid(name: &str, value: &Value) {
    for strict in [false, true] {
        let faults = faults(name, value, strict);
        assert!(faults.is_empty(), "strict {strict}: {faults:#?}\n{value:#}");
    }
}

#[track_caller]
fn assert_invalid(name: &str, value: &Value) {
    assert!(!faults(name, value, LENIENT).is_empty(), "fits {name}: {value:#}");
}

/// Asserts that `value` is valid, and that it really has a field that the schema does not list.
#[track_caller]
fn assert_valid_despite_unknown_field(name: &str, value: &Value) {
    assert_eq!(faults(name, value, LENIENT), Vec::<String>::new());
    assert!(!faults(name, value, STRICT).is_empty(), "the strict form would let anything pass");
}

/// Returns plans that together contain every kind of step, goal and finding.
fn sample_plans() -> Vec<Plan> {
    let mut plans: Vec<Plan> = fixture::all().into_iter().map(|(_, world)| world.plan).collect();

    let retries = [
        Some(Retry::After(SignedDuration::from_secs(90))),
        Some(Retry::WhenFactChanges("members".into())),
        Some(Retry::NeedsPerson),
        Some(Retry::Never),
        None,
    ];
    for (i, retry) in retries.into_iter().enumerate() {
        let severity = [Severity::Info, Severity::Warn, Severity::Refuse][i % 3];
        let finding = Finding::new("a-check", severity, "something").evidence("a fact").cure("a cure");
        plans[i].findings.push(Finding { retry, ..finding });
        plans[i].findings.push(Finding::new("another", severity, "bare"));
    }

    for install in [Install::LikeAnyMember, Install::Like(host(1))] {
        let mut plan = fixture::scale_out().plan;
        plan.request.operation = plan.request.operation.with(ExtraOptions::default().install(Some(install)));
        plans.push(plan);
    }

    // This plan, a scale-in, gets the optional fields and the rare variants. It need not make sense.
    let odd = &mut plans[2];
    let mut options = ExtraOptions::default().streams(Streams::Ignore);
    options.hooks = [Hook::Joined, Hook::Leaving, Hook::Removed].into();
    options.take_over = true;
    odd.request.operation = odd.request.operation.with(options);
    odd.steps.push(Step::Hook { hook: Hook::Leaving, node: NodeId(4).into() });
    odd.steps.extend([Step::Enable { host: host(5) }, fixture::install(5)]);

    odd.gateways[0].host = None;
    odd.leaving[0].host = None;
    odd.request.inventory.hosts.get_mut(&host(1)).unwrap().sql_address = Some(address(501));
    odd.request.inventory.hosts.get_mut(&host(1)).unwrap().brpc_address = Some(address(502));
    odd.request.inventory.authority_elsewhere = true;
    odd.policy.min_disk_percent = 80;

    for (i, class) in
        [NodeClass::Leaving, NodeClass::Removed, NodeClass::Dead, NodeClass::Unknown].into_iter().enumerate()
    {
        let print = odd.fingerprint.nodes.get_mut(&NodeId(i as u32 + 1)).unwrap();
        print.class = class;
        print.address = Fact::unknown("no descriptor");
    }
    odd.fingerprint.refused.insert("a-check".into());
    odd.fingerprint.zones.get_mut("RANGE meta").unwrap().num_replicas = Fact::unknown("NULL");

    for plan in &mut plans {
        plan.id = plan.content_id().unwrap();
    }
    plans
}

/// Returns a cluster whose rows have unusual values and NULLs.
fn unusual_cluster() -> fixture::Cluster {
    let mut cluster = fixture::Cluster::new(4, &StartMode::from("start-something-new"));
    cluster.jobs.push(JobRow {
        job_id: 7,
        job_type: "BACKUP".into(),
        status: "running".into(),
        description: None,
        made_by: Some("nightly".into()),
    });
    cluster.zones.push(fixture::partition_row("'[+region=NODE1]'"));
    cluster.ranges[0].kind = RangeKind::TimeSeries;
    cluster.ranges[1].kind = RangeKind::Unknown;
    cluster.ranges[2].table_id = Some(53);
    cluster.ranges[2].learners.push(fixture::store(4));

    cluster.liveness[1].expiration = None;
    cluster.liveness[2].draining = None;
    cluster.stores[0].capacity = None;
    cluster.stores[1].updated_at = None;
    cluster.nodes.remove(3);
    cluster
}

/// Returns hosts that together have every kind of fact.
fn sample_hosts() -> BTreeMap<kwdb_scale_core::topology::HostName, Fact<HostFacts>> {
    let mut hosts = BTreeMap::from([(host(5), fixture::free_host(5)), (host(6), Fact::unknown("no route"))]);
    for (n, content) in [
        (7, Fact::Known(StoreContent::Absent)),
        (8, Fact::Known(StoreContent::InUse(vec!["CURRENT".into()]))),
        (9, Fact::unknown("permission denied")),
    ] {
        if let Fact::Known(mut facts) = fixture::free_host(n) {
            facts.stores[0].content = content;
            if n > 7 {
                facts.stores[0].unmovable = n == 8;
                facts.stores[0].asides = vec!["/data/kwdb.node-3".into()];
                facts.stores[0].advertised = Fact::Known(Some("n3:26257".into()));
                let holds =
                    [DirectoryHold::Node, DirectoryHold::Lock, DirectoryHold::File, DirectoryHold::Data];
                facts.users =
                    Fact::Known(holds.map(|hold| DirectoryUser::new(hold, 17, "root", "kwbase")).into());
                facts.stores[0].leads_to = (n == 8).then(|| "/big/kwdb".into());
                let place = Fact::Known(vec!["/data/kwdb/tsdb".into()]);
                facts.stores[0].mounts = if n == 8 { place } else { Fact::unknown("it did not say") };
            }
            hosts.insert(host(n), Fact::Known(facts));
        }
    }

    for (n, like, machine) in [(10, 6, complete_machine()), (11, 7, bare_machine())] {
        if let Fact::Known(mut facts) = fixture::free_host(like) {
            facts.machine = Some(Box::new(machine));
            hosts.insert(host(n), Fact::Known(facts));
        }
    }
    hosts
}

/// Returns a machine whose optional facts are filled in.
fn complete_machine() -> facts::Machine {
    let mut complete = machine::machine("/data/n6");
    complete.certificates = Fact::Known(Some(machine::certificates(now(), &["n6"])));
    let mut kept = machine::process("/data/n6");
    kept.unit = Some("kw.service".into());
    kept.container = Some("0123abcd".into());
    complete.processes = Fact::Known(vec![kept]);
    complete.clashes = vec!["--listen-addr and --brpc-addr have port 26257".into()];
    complete.output_fault = Some("the directory /var/log/kw is not there".into());
    complete.leftovers = Fact::Known(vec![facts::Leftover {
        path: "/tmp/kaiwudb_certs".into(),
        mode: 0o755,
        owner: "root".into(),
    }]);
    complete.peers =
        Fact::Known(Some(facts::Peers { addresses: vec!["n1".into()], ssh_port: None, ssh_user: None }));

    complete.container = Fact::Known(Some(facts::Container {
        engine: "docker".into(),
        state: "running".into(),
        image: "kwdb".into(),
        returns: Some("unit kw.service owns it".into()),
        starts: Some(StartLine {
            start_mode: Some(StartMode::MultiReplica),
            join: vec!["n1".into()],
            stores: vec!["/data".into()],
            insecure: true,
            certs_dir: Some("/certs".into()),
            address: Some("n7:26257".into()),
            locality: Some("region=a".into()),
            has_variables: true,
        }),
    }));

    complete.writable[0].rights =
        Some(facts::Rights { mode: 0o755, owner: "root".into(), group: "root".into() });
    complete.owner = Owner::Container { engine: "docker".into(), name: "kwdb6".into() };
    complete.described = Some(Described {
        stores: vec!["/data".into()],
        certs_dir: Some("/certs".into()),
        address: Some("n7:26257".into()),
        listen_addr: Some("0.0.0.0:26257".into()),
        locality: Some("region=a".into()),
    });

    complete.authority_key = Some(facts::AuthorityKey {
        path: "/srv/ca/ca.key".into(),
        sha256: Fact::Known(None),
        mode: Some(0o644),
    });
    complete.binds = vec!["10.0.0.7:26257".into()];
    complete
}

/// Returns a machine with facts that are absent or unknown.
fn bare_machine() -> facts::Machine {
    let mut bare = machine::machine("/data/n7");
    bare.addresses = Fact::unknown("the host has no /proc/net/fib_trie");
    bare.installed = Fact::Known(None);
    bare.unit = Fact::Known(None);
    bare.certificates = Fact::unknown("it may not be read");
    bare.clock = Fact::unknown("no clock");
    bare.file_systems[0].space = Fact::unknown("df did not answer");
    bare
}

/// Returns observations that together have every kind of connection, CA, means of marking and `deploy.sh`
/// fact.
fn sample_observations() -> Vec<Observation> {
    let mut all: Vec<Observation> = fixture::all().into_iter().map(|(_, world)| world.observation).collect();

    let mut observed = unusual_cluster().observe(sample_hosts());
    let connections = [
        (Service::Rpc, Fact::Known(PortState::Open)),
        (Service::Sql, Fact::Known(PortState::Closed)),
        (Service::Brpc, Fact::Known(PortState::NoAnswer)),
        (Service::Brpc, Fact::unknown("no route")),
    ];
    let way = |(service, state)| Reach { from: host(5), to: address(1), service, state };
    observed.reach = connections.into_iter().map(way).collect();

    let authorities = [
        Fact::Known(fixture::authority()),
        Fact::Known(AuthorityFacts {
            can_sign: Fact::unknown("denied"),
            key: Some(Fact::Known(KeyMatch::Fits)),
            build: Some(Fact::Known("V3.2.1".into())),
            key_file: Some(AuthorityKeyFile {
                host: host(1),
                path: "/etc/kaiwudb/certs/ca.key".into(),
                mode: Some(0o600),
            }),
            ..fixture::authority()
        }),
        Fact::unknown("no route"),
    ];
    all.extend(authorities.map(|authority| Observation { authority: Some(authority), ..observed.clone() }));

    let means = [
        Means::AdminRpc { why: "node 1 takes it".into(), marks_on_hosts: false },
        Means::AdminRpc { why: "node 1 takes it".into(), marks_on_hosts: true },
        Means::CommandLine { why: "as asked".into(), refused: None },
        Means::CommandLine { why: "refused".into(), refused: Some("0f".repeat(32)) },
    ];
    all.extend(means.map(|means| Observation { means: Some(means), ..observed.clone() }));

    let scripts = [
        Fact::Known(ScriptFacts {
            unusable: vec![],
            unfit: vec![],
            archive: None,
            archive_fault: None,
            archive_authority: None,
            address: None,
        }),
        Fact::Known(ScriptFacts {
            unusable: vec![],
            unfit: vec![],
            archive: Some(true),
            archive_fault: None,
            archive_authority: Some(Fact::Known("0f".repeat(32))),
            address: None,
        }),
        Fact::Known(ScriptFacts {
            unusable: vec!["no script".into()],
            unfit: vec!["another address".into()],
            archive: Some(true),
            archive_fault: Some("it is damaged".into()),
            archive_authority: Some(Fact::unknown("it may not be read")),
            address: Some("10.0.0.4".into()),
        }),
        Fact::unknown("no route"),
    ];
    let some = observed.hosts.values().find_map(Fact::known).unwrap().clone();
    for script in scripts {
        let mut facts: HostFacts = some.clone();
        facts.script = Some(script);
        let mut scripted = Observation { owned: [host(5)].into(), ..observed.clone() };
        scripted.hosts.insert(host(5), Fact::Known(facts));
        all.push(scripted);
    }

    all.push(observed);
    // An observation without any replies.
    all.push(Observation::build(&address(1), &[], BTreeMap::new()));
    all
}

fn certification() -> Certification {
    Certification {
        host: host(5),
        method: Certificates::Issue,
        authority: fixture::authority().fingerprint,
        tag: "20260101T000000Z-1a2b3c4d-1".into(),
        fresh: true,
        made: Some("/etc/kwdb".into()),
    }
}

fn sample_acts() -> Vec<Act> {
    vec![
        Act::SetSetting { name: "a".into(), value: "false".into(), old: Some("true".into()) },
        Act::SetSetting { name: "a".into(), value: "false".into(), old: None },
        Act::RestoreSetting { name: "a".into(), value: "true".into() },
        Act::ClearData {
            host: host(5),
            directories: vec![
                OldDirectory {
                    path: "/data/a".into(),
                    aside: Some("/data/a.node-9".into()),
                    entries: vec![
                        OldEntry { name: "CURRENT".into(), foreign: false },
                        OldEntry { name: "notes.txt".into(), foreign: true },
                    ],
                },
                OldDirectory { path: "/data/b".into(), aside: None, entries: Vec::new() },
            ],
        },
        Act::Certify { job: certification() },
        Act::RestoreCertificates { job: certification() },
        Act::CleanCertificates { job: certification() },
        Act::WriteStartMode { host: host(5), mode: StartMode::MultiReplica },
        Act::Start {
            host: host(5),
            address: address(5),
            mode: StartMode::MultiReplica,
            join: vec![address(1), address(2)],
        },
        Act::Enable { host: host(5) },
        Act::Install { host: host(5), action: InstallAction::Account },
        Act::Install { host: host(5), action: InstallAction::Programs { part: 1, of: 2 } },
        Act::Install { host: host(5), action: InstallAction::Service },
        Act::Install { host: host(5), action: InstallAction::Remove },
        Act::Install { host: host(5), action: InstallAction::SaveImage },
        Act::Install { host: host(5), action: InstallAction::Image { part: 1, of: 2 } },
        Act::Install { host: host(5), action: InstallAction::LoadImage },
        Act::Mark { nodes: nodes(&[4, 5]) },
        Act::MarkGone { nodes: nodes(&[4, 5]) },
        Act::Confirm { nodes: nodes(&[4]) },
        Act::Recommission { nodes: nodes(&[4]) },
        Act::Drain { node: NodeId(4) },
        Act::Stop { node: NodeId(4) },
    ]
}

fn sample_ends() -> Vec<End> {
    let reasons = variants::<StopReason>();
    let mut ends = vec![End::Done(vec!["proven".into()]), End::Undone(Vec::new())];
    ends.extend(reasons.iter().map(|reason| {
        End::Stopped(Stopped {
            reason: serde_json::from_value(json!(reason)).unwrap(),
            message: "m".into(),
            evidence: vec!["e".into()],
            next: Vec::new(),
        })
    }));
    ends
}

fn sample_records() -> Vec<Record> {
    let mut results =
        vec![ActResult::Done("ok".into()), ActResult::Counted(BTreeMap::from([(NodeId(4), 0)]))];
    results.extend(variants::<PortErrorKind>().iter().map(|kind| ActResult::Failed {
        kind: serde_json::from_value(json!(kind)).unwrap(),
        message: "m".into(),
    }));

    let mut records: Vec<Record> =
        sample_plans().into_iter().map(|plan| Record::Begun { plan: Box::new(plan) }).collect();
    records.extend([
        Record::Admitted,
        Record::Resumed,
        Record::ResumedTo {
            purpose: kwdb_scale_core::execute::Purpose::GiveWay,
            by: "ops".into(),
            seen: None,
        },
        Record::SuspensionDue,
        serde_json::from_value(
            json!({"streams": {"gaps": [{"name": "s", "is_enabled": false, "since": now()}]}}),
        )
        .unwrap(),
        Record::StreamsIgnored,
        Record::Suspending { since: now() },
        Record::Continued,
        Record::GaveWay,
        Record::SettingFound { name: "n".into(), stored: None },
        Record::HookStarted { hook: Hook::Joined, node: NodeId(5) },
        Record::HookEnded { hook: Hook::Leaving, node: NodeId(4), error: None },
        Record::HookEnded { hook: Hook::Removed, node: NodeId(4), error: Some("e".into()) },
        Record::ResumedBy { by: "ops@bastion".into(), seen: Some(Timestamp::UNIX_EPOCH) },
    ]);

    records.extend(sample_acts().into_iter().map(|act| Record::Intent { step: 0, act }));
    records.extend(results.into_iter().map(|result| Record::Outcome { step: 1, result }));
    records.push(Record::Joined { host: host(5), node: NodeId(10) });
    records.push(Record::StepDone { step: 2, note: "proven".into() });
    records.extend([Cancel::Leave, Cancel::Undo].map(|how| Record::CancelAsked { how }));
    records.push(Record::Yielded { to: vec![NodeId(5)] });
    records.extend(sample_ends().into_iter().map(|end| Record::Ended { end }));
    records
}

fn sample_events() -> Vec<Progress> {
    let mut events = vec![
        Progress::StepStarted { step: 1, of: 4, what: "w".into() },
        Progress::Replicas { left: 40, of: 55, per_minute: 12.5, eta: Some(SignedDuration::from_secs(192)) },
        Progress::Replicas { left: 55, of: 55, per_minute: 0.0, eta: None },
        Progress::Spread { ranges: 21, of: 43 },
        Progress::Waiting { waiting_for: "w".into(), until: now() },
        Progress::WaitReason { reason: WaitReason::Replicas { nodes: vec![NodeId(5)], left: 40 } },
        Progress::WaitReason { reason: WaitReason::Spread { nodes: [("n6".into(), NodeId(6))].into() } },
        Progress::Note { text: "t".into() },
        Progress::Detail { text: "t".into() },
        Progress::Warning { warning: Warning::new(WarningKind::NodeDown, "t").with_node(NodeId(4)) },
        Progress::Bytes { left: 1 << 30, of: 1 << 40, eta: None },
        Progress::TimeSeriesBytes { left: 1 << 30, of: 1 << 40, is_upper_bound: false },
        Progress::StepDone { step: 1, note: "n".into() },
    ];
    events.extend(sample_acts().into_iter().map(|act| Progress::Acting { act }));
    events.extend(sample_ends().into_iter().map(|end| Progress::Ended { end }));
    events
}

fn journal_lines() -> Vec<Value> {
    let line = |(i, record): (usize, Record)| {
        let record = JournalRecord { seq: i as u64 + 1, at: now(), record };
        serde_json::from_str(&journal::encode(&record).unwrap()).unwrap()
    };
    sample_records().into_iter().enumerate().map(line).collect()
}

fn json_values<T: serde::Serialize>(items: &[T]) -> Vec<Value> {
    items.iter().map(|i| serde_json::to_value(i).unwrap()).collect()
}

fn event_lines() -> Vec<Value> {
    sample_events().iter().map(|e| serde_json::from_str(&e.to_json().unwrap()).unwrap()).collect()
}

/// Returns the names of an enum's variants, parsed from serde's error for an unknown variant.
fn variants<T: DeserializeOwned + std::fmt::Debug>() -> BTreeSet<String> {
    let unknown = "no such variant";
    let serde_error = [json!(unknown), json!({ unknown: {} }), json!({ "event": unknown })]
        .into_iter()
        .filter_map(|v| serde_json::from_value::<T>(v).err().map(|e| e.to_string()))
        .find(|e| e.contains("unknown variant"))
        .expect("an enum");
    let (_, list) = serde_error.split_once(", expected").unwrap();
    list.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Returns the names of the variants in the schema at `pointer`, which is an `enum`, or a `oneOf` of strings
/// and tagged objects.
fn schema_variants(name: &str, pointer: &str) -> BTreeSet<String> {
    let schema = schema(name);
    let place = schema.pointer(pointer).unwrap_or_else(|| panic!("{name} has no {pointer}"));
    let text = |v: &Value| v.as_str().unwrap().to_owned();
    if let Some(words) = place["enum"].as_array() {
        return words.iter().map(text).collect();
    }
    let of_branch = |b: &Value| match (&b["const"], &b["properties"]["event"]["const"]) {
        (Value::String(word), _) | (_, Value::String(word)) => word.clone(),
        _ => text(&b["required"][0]),
    };
    ["oneOf", "anyOf"]
        .iter()
        .filter_map(|k| place[*k].as_array())
        .flatten()
        .filter(|b| b["type"] != "null")
        .map(of_branch)
        .collect()
}

#[test]
fn schemas_are_valid_and_describe_every_property() {
    for name in SCHEMA_NAMES {
        let schema = schema(name);
        assert_eq!(jsonschema::meta::validate(&schema).map_err(|e| e.to_string()), Ok(()), "{name}");
        assert!(schema["description"].is_string());

        let mut undescribed = Vec::new();
        undescribed_properties(&schema, name, &mut undescribed);
        assert!(undescribed.is_empty(), "{undescribed:#?}");
    }
}

/// Collects the properties that have no description, except the tags of variants.
fn undescribed_properties(value: &Value, at: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            if let (Some(Value::Object(properties)), None) = (map.get("properties"), map.get("maxProperties"))
            {
                for (key, property) in properties {
                    if property["description"].as_str().is_none_or(str::is_empty)
                        && property["const"].is_null()
                    {
                        found.push(format!("{at}/{key}"));
                    }
                }
            }
            map.iter().for_each(|(k, v)| undescribed_properties(v, &format!("{at}/{k}"), found));
        }
        Value::Array(items) => items.iter().for_each(|v| undescribed_properties(v, at, found)),
        _ => {}
    }
}

#[test]
fn plans_match_their_schema() {
    for plan in sample_plans() {
        let text = plan.to_json().unwrap();
        assert_valid("plan", &serde_json::from_str(&text).unwrap());
        assert_eq!(Plan::from_json(&text).unwrap(), plan);
    }
}

#[test]
fn observations_match_their_schema() {
    for observation in json_values(&sample_observations()) {
        assert_valid("observation", &observation);
    }
}

#[test]
fn journal_lines_match_their_schema() {
    for line in journal_lines() {
        assert_valid("journal", &line);
    }
}

#[test]
fn events_match_their_schema() {
    for line in event_lines() {
        assert_valid("event", &line);
    }
    for event in sample_events() {
        assert_eq!(Progress::from_json(&event.to_json().unwrap()).unwrap(), event);
    }
}

#[track_caller]
fn assert_schema_has_variants(of_type: BTreeSet<String>, name: &str, pointer: &str) {
    assert_eq!(of_type, schema_variants(name, pointer), "{name}{pointer}");
}

/// Each enum must have the same variants in Rust as in the JSON schema. The last two arguments name the
/// schema and the enum's place in it.
#[test]
fn variants_of_types_and_schemas_agree() {
    assert_schema_has_variants(variants::<Step>(), "plan", "/$defs/step");
    assert_schema_has_variants(variants::<Goal>(), "plan", "/$defs/request/properties/operation");
    assert_schema_has_variants(
        variants::<Redistribution>(),
        "plan",
        "/$defs/request/properties/options/properties/redistribution",
    );
    assert_schema_has_variants(
        variants::<OldData>(),
        "plan",
        "/$defs/request/properties/options/properties/old_data",
    );
    assert_schema_has_variants(variants::<Finish>(), "plan", "/$defs/finish");
    assert_schema_has_variants(
        variants::<Certificates>(),
        "plan",
        "/$defs/request/properties/options/properties/certificates",
    );
    assert_schema_has_variants(
        variants::<Pace>(),
        "plan",
        "/$defs/request/properties/options/properties/pace",
    );
    assert_schema_has_variants(variants::<NodeRef>(), "plan", "/$defs/node_ref");
    assert_schema_has_variants(variants::<Severity>(), "plan", "/$defs/finding/properties/severity");
    assert_schema_has_variants(variants::<Retry>(), "plan", "/$defs/finding/properties/retry");
    assert_schema_has_variants(
        variants::<kwdb_scale_core::assess::OperationKind>(),
        "plan",
        "/properties/change/properties/kind",
    );
    assert_schema_has_variants(variants::<NodeClass>(), "plan", "/$defs/node_class");

    assert_schema_has_variants(variants::<NodeClass>(), "observation", "/$defs/node_class");
    assert_schema_has_variants(variants::<Service>(), "observation", "/$defs/reach/properties/service");
    assert_schema_has_variants(variants::<RangeKind>(), "observation", "/$defs/range/properties/kind");

    assert_schema_has_variants(variants::<Act>(), "journal", "/$defs/act");
    assert_schema_has_variants(variants::<ActResult>(), "journal", "/$defs/act_result");
    assert_schema_has_variants(variants::<Record>(), "journal", "/$defs/record");
    assert_schema_has_variants(variants::<End>(), "journal", "/$defs/end");
    assert_schema_has_variants(variants::<Progress>(), "event", "");

    let failed = schema_variants("journal", "/$defs/act_result/oneOf/2/properties/failed/properties/kind");
    assert_eq!(variants::<PortErrorKind>(), failed);
    let reason = schema_variants("journal", "/$defs/end/oneOf/2/properties/stopped/properties/reason");
    assert_eq!(variants::<StopReason>(), reason);
    let how = schema_variants("journal", "/$defs/record/oneOf/7/properties/cancel_asked/properties/how");
    assert_eq!(variants::<Cancel>(), how);
}

/// Returns the variant of a serialized enum, which is a string, the field `event`, or an object's only key.
fn variant_name(value: &Value) -> String {
    match value {
        Value::String(word) => word.clone(),
        Value::Object(map) => match map.get("event") {
            Some(event) => event.as_str().unwrap().to_owned(),
            None => map.keys().next().unwrap().clone(),
        },
        other => panic!("{other}"),
    }
}

fn variant_names(values: Vec<Value>) -> BTreeSet<String> {
    values.iter().map(variant_name).collect()
}

/// Ensures that a variant cannot be added to a type and its schema without a sample value that tests it.
#[test]
fn sample_values_cover_every_variant() {
    let steps: Vec<Step> = sample_plans().into_iter().flat_map(|p| p.steps).collect();
    let operations: Vec<Goal> = sample_plans().into_iter().map(|p| p.request.operation).collect();

    assert_eq!(variant_names(json_values(&steps)), variants::<Step>());
    assert_eq!(variant_names(json_values(&operations)), variants::<Goal>());
    assert_eq!(variant_names(json_values(&sample_acts())), variants::<Act>());
    assert_eq!(variant_names(json_values(&sample_ends())), variants::<End>());
    assert_eq!(variant_names(json_values(&sample_records())), variants::<Record>());
    assert_eq!(variant_names(json_values(&sample_events())), variants::<Progress>());
}

#[test]
fn unknown_fields_are_allowed() {
    let future_value = || json!({"a newer": ["library", "wrote", "this"]});

    // This sample is a scale-in, whose first step marks the nodes.
    let mut plan = serde_json::to_value(&sample_plans()[2]).unwrap();
    for place in [
        "",
        "/policy",
        "/request",
        "/request/options",
        "/change",
        "/leaving/0",
        "/gateways/0",
        "/findings/0",
        "/fingerprint",
    ] {
        plan.pointer_mut(place).unwrap()["future"] = future_value();
    }
    plan["steps"][0]["mark"]["future"] = future_value();
    assert_valid_despite_unknown_field("plan", &plan);
    assert_eq!(serde_json::from_value::<Plan>(plan).unwrap(), sample_plans()[2]);

    let first = &sample_observations()[0];
    let mut observation = serde_json::to_value(first).unwrap();
    for place in [
        "",
        "/nodes/1",
        "/nodes/1/stores/11",
        "/nodes/1/stores/11/status",
        "/ranges/known/0",
        "/other_views/0",
    ] {
        observation.pointer_mut(place).unwrap()["future"] = future_value();
    }
    assert_valid_despite_unknown_field("observation", &observation);
    assert_eq!(Observation::from_json(&observation.to_string()).unwrap(), *first);

    let mut line = journal_lines().pop().unwrap();
    line["future"] = future_value();
    assert_valid_despite_unknown_field("journal", &line);

    let mut event = event_lines().remove(0);
    event["future"] = future_value();
    assert_valid_despite_unknown_field("event", &event);
    assert_eq!(Progress::from_json(&event.to_string()).unwrap(), sample_events()[0]);
}

#[test]
fn another_major_version_is_refused() {
    let mut samples = BTreeMap::from([
        ("plan", serde_json::to_value(&sample_plans()[0]).unwrap()),
        ("observation", serde_json::to_value(&sample_observations()[0]).unwrap()),
        ("journal", journal_lines().remove(0)),
        ("event", event_lines().remove(0)),
    ]);

    for (name, value) in &mut samples {
        assert_valid(name, value);
        value["schema"] = json!(format!("kwdb-scale.{name}/v2"));
        assert_invalid(name, value);
    }

    // The Rust readers refuse version 2 as well.
    let plan = Plan::from_json(&samples["plan"].to_string());
    assert!(matches!(plan, Err(PlanError::Read(ReadError::Schema { .. }))));
    let observation = Observation::from_json(&samples["observation"].to_string());
    assert!(matches!(observation, Err(ReadError::Schema { .. })));
    let event = Progress::from_json(&samples["event"].to_string());
    assert!(matches!(event, Err(ReadError::Schema { .. })));

    let without_version = Observation::from_json("{}");
    assert!(matches!(without_version, Err(ReadError::Shape { .. })), "it is malformed instead");

    let line = format!("{}\n", samples["journal"]);
    assert!(matches!(journal::decode(&line), Err(journal::CodecError::Schema { .. })));
}

#[test]
fn schemas_reject_invalid_documents() {
    // This sample is a scale-in, whose first step marks the nodes.
    let good = serde_json::to_value(&sample_plans()[2]).unwrap();
    type Edit = fn(&mut Value);
    let breaking_edits: [(&str, Edit); 8] = [
        ("no known ids", |v| drop(v.as_object_mut().unwrap().remove("known_ids"))),
        ("an id that is no id", |v| v["id"] = json!("xyz")),
        ("a negative node", |v| v["leaving"][0]["node"] = json!(-4)),
        ("a node by name", |v| v["known_ids"][0] = json!("n1")),
        ("a step of no kind", |v| v["steps"][0] = json!({"wipe": {"node": 4}})),
        ("a step of two kinds", |v| v["steps"][0]["stop"] = json!({"node": 4})),
        ("a mark of nobody", |v| v["steps"][0]["mark"]["nodes"] = json!([])),
        ("a fact both known and not", |v| v["fingerprint"]["cluster_id"]["unknown"] = json!("why")),
    ];

    assert_valid("plan", &good);
    for (what, edit) in breaking_edits {
        let mut value = good.clone();
        edit(&mut value);
        assert!(!faults("plan", &value, LENIENT).is_empty(), "the schema accepts {what}");
    }

    let mut observation = serde_json::to_value(&sample_observations()[0]).unwrap();
    // A fact must be wrapped in `known` or `unknown`.
    observation["nodes"]["1"]["draining"] = json!(false);
    assert_invalid("observation", &observation);

    let mut line = journal_lines().remove(0);
    // The checksum must not be empty.
    line["sum"] = json!("");
    assert_invalid("journal", &line);
    // The fields `of` and `what` are missing.
    assert_invalid("event", &json!({"event": "step_started", "step": 1}));
}
