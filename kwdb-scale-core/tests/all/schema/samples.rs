//! Sample plans, observations, journal records and events.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::execute::{
    Act, ActResult, Cancel, Certification, End, JournalRecord, Progress, Record, StopReason, Stopped,
    WaitReason, journal,
};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::hook::Hook;
use kwdb_scale_core::host_facts::installation::InstallAction;
use kwdb_scale_core::host_facts::{self as facts, DirectoryHold, DirectoryUser, KeyMatch, ScriptFacts};
use kwdb_scale_core::observation::{Observation, Reach, Service};
use kwdb_scale_core::owner::{Described, Owner, StartLine};
use kwdb_scale_core::plan::{OldDirectory, OldEntry, Plan, Step};
use kwdb_scale_core::ports::{
    AuthorityFacts, AuthorityKeyFile, HostFacts, Means, PortErrorKind, PortState, StoreContent,
};
use kwdb_scale_core::request::{Certificates, Install};
use kwdb_scale_core::rows::{JobRow, RangeKind};
use kwdb_scale_core::topology::{NodeClass, NodeId, RangeId, StartMode, StoreId};
use kwdb_scale_core::warning::{Warning, WarningKind};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

// The plans come from the fixtures of the plan checker's tests.
#[allow(dead_code)]
use crate::plan_check::fixture;
use crate::plan_check::fixture::{address, host, nodes, now};
use crate::support_machine as machine;

/// The index in [`sample_plans`] of a scale-in, whose first step marks the nodes.
pub(super) const SCALE_IN_SAMPLE: usize = 2;

/// Returns plans that together contain every kind of step, goal and finding.
pub(super) fn sample_plans() -> Vec<Plan> {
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
        plan.request.options.install = Some(install);
        plans.push(plan);
    }

    // This plan, a scale-in, gets the optional fields and the rare variants. It need not make sense.
    let odd = &mut plans[SCALE_IN_SAMPLE];
    let options = &mut odd.request.options;
    options.hooks = [Hook::Joined, Hook::Leaving, Hook::Removed].into();
    options.take_over = true;
    options.accepted.extend(["count-crashed", "replica-rows", "streams"].map(str::to_owned));
    odd.steps.push(Step::Hook { hook: Hook::Leaving, node: NodeId(4).into() });
    odd.steps.extend([Step::Enable { host: host(5) }, fixture::install(5)]);

    odd.most_at_once = Some(2);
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

fn unusual_cluster() -> fixture::Cluster {
    let mut cluster = fixture::Cluster::new(4, &StartMode::from("start-something-new"));
    cluster.jobs.push(JobRow {
        job_id: 7,
        job_type: "BACKUP".into(),
        status: "running".into(),
        description: None,
        made_by: Some("nightly".into()),
        coordinator: Some(NodeId(1)),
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
            ts_stores: vec!["/ts".into()],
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
        ts_stores: vec!["/ts".into()],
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
pub(super) fn sample_observations() -> Vec<Observation> {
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

pub(super) fn sample_acts() -> Vec<Act> {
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
        Act::Recopy { range: RangeId(80), from: NodeId(4), to: StoreId(11) },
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

pub(super) fn sample_ends() -> Vec<End> {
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

pub(super) fn sample_records() -> Vec<Record> {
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
        Record::Accepted { checks: ["streams".to_owned()].into() },
        Record::Suspending { since: now() },
        Record::Continued,
        Record::GaveWay,
        Record::EmptiedAlive { node: NodeId(4), started_at: jiff::Timestamp::UNIX_EPOCH },
        Record::Cause { text: "OPS-12".into() },
        Record::AskedBy { by: "ops@bastion".into() },
        Record::Estimated {
            estimate: serde_json::from_str(r#"{"times":[{"moving":40,"other":10}],"is_lower_bound":false}"#).unwrap(),
        },
        Record::CountsSkipped,
        Record::Started { starts: [(NodeId(1), now())].into() },
        Record::DataHeld { why: "w".into() },
        Record::HoldEnded,
        from_json(json!({"copies_short": {"warning": {"kind": "short_replica", "text": "t"}}})),
        Record::ResumedTo { purpose: kwdb_scale_core::execute::Purpose::Hold, by: "ops".into(), seen: None },
        Record::BalancingHeld,
        Record::DataSafe,
        Record::RowsProven { is_complete: true },
        Record::RowsUnproven { why: "w".into() },
        Record::SettingFound { name: "n".into(), stored: None },
        from_json(json!({"rows_equal": {"batch": {
            "listing": {"at": now(), "was_log_empty": false, "lives": {"1": {"started_at": now(), "epoch": 2}}},
            "ranges": {"80": [11, 12, 13]},
        }}})),
        from_json(json!({"count_crashed": {"crash": {"node": 2, "may_stay_off": true, "has_other_holders": true, "started_at": now()}}})),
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

pub(super) fn sample_events() -> Vec<Progress> {
    let mut events = vec![
        Progress::StepStarted { step: 1, of: 4, what: "w".into() },
        Progress::Replicas { left: 40, of: 55, per_minute: 12.5, eta: Some(SignedDuration::from_secs(192)) },
        Progress::Replicas { left: 55, of: 55, per_minute: 0.0, eta: None },
        Progress::Spread { ranges: 21, of: 43, eta: None },
        Progress::Spread { ranges: 42, of: 43, eta: Some(SignedDuration::from_secs(20)) },
        Progress::Waiting { lacks_member: true, waiting_for: "w".into(), until: now() },
        Progress::WaitReason { reason: WaitReason::Replicas { nodes: vec![NodeId(5)], left: 40 } },
        Progress::WaitReason { reason: WaitReason::Spread { nodes: [("n6".into(), NodeId(6))].into() } },
        Progress::Note { text: "t".into() },
        Progress::Detail { text: "t".into() },
        Progress::warning(Warning::new(WarningKind::NodeDown, "t").with_node(NodeId(4))),
        Progress::Bytes { left: 1 << 30, of: 1 << 40, eta: None },
        Progress::TimeSeriesBytes { left: 1 << 30, of: 1 << 40, is_upper_bound: false },
        Progress::Comparing { counted: 400, of: 1040, eta: Some(SignedDuration::from_secs(120)) },
        Progress::Overall { fraction: 0.5, eta: Some(SignedDuration::from_secs(120)) },
        Progress::StepDone { step: 1, note: "n".into() },
    ];
    events.extend(sample_acts().into_iter().map(|act| Progress::Acting { act }));
    events.extend(sample_ends().into_iter().map(|end| Progress::Ended { end }));
    events
}

pub(super) fn journal_lines() -> Vec<Value> {
    let line = |(i, record): (usize, Record)| {
        let record = JournalRecord { seq: i as u64 + 1, at: now(), record };
        serde_json::from_str(&journal::encode(&record).unwrap()).unwrap()
    };
    sample_records().into_iter().enumerate().map(line).collect()
}

pub(super) fn json_values<T: serde::Serialize>(items: &[T]) -> Vec<Value> {
    items.iter().map(|i| serde_json::to_value(i).unwrap()).collect()
}

pub(super) fn event_lines() -> Vec<Value> {
    sample_events().iter().map(|e| serde_json::from_str(&e.to_json().unwrap()).unwrap()).collect()
}

/// Returns the names of an enum's variants, parsed from serde's error for an unknown variant.
pub(super) fn variants<T: DeserializeOwned + std::fmt::Debug>() -> BTreeSet<String> {
    let unknown = "no such variant";
    let serde_error = [json!(unknown), json!({ unknown: {} }), json!({ "event": unknown })]
        .into_iter()
        .filter_map(|v| serde_json::from_value::<T>(v).err().map(|e| e.to_string()))
        .find(|e| e.contains("unknown variant"))
        .expect("an enum");
    let (_, list) = serde_error.split_once(", expected").unwrap();
    list.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Builds a record whose parts only the executor can construct.
fn from_json(record: serde_json::Value) -> Record {
    serde_json::from_value(record).unwrap()
}
