//! One synthetic cluster for each finding, to test which checks refuse or warn, and with which text.

mod cluster;
mod disks_and_settings;
mod gone;
mod hosts;
mod members;
mod modes_and_releases;
mod ranges;
mod remaining_members;
mod request;
mod zones_and_jobs;

use kwdb_scale_core::assess::{Assessment, OperationKind, Severity};
use kwdb_scale_core::request::{Goal, NodeRef};
use kwdb_scale_core::topology::StartMode;

use crate::support::*;

/// Asserts which checks refuse and warn, and compares the text of their findings with the snapshot `name`.
fn assert_findings(name: &str, assessment: &Assessment, refuse: &[&str], warn: &[&str]) {
    assert_eq!(
        checks_with(assessment, Severity::Refuse),
        refuse,
        "{name}: refusals\n{:#?}",
        assessment.findings
    );
    assert_eq!(checks_with(assessment, Severity::Warn), warn, "{name}: warnings\n{:#?}", assessment.findings);

    let lines: Vec<String> = assessment
        .findings
        .iter()
        .filter(|f| f.severity > Severity::Info)
        .map(|f| match &f.retry {
            Some(retry) => format!("{f}\n    retry: {}", serde_json::to_string(retry).unwrap()),
            None => f.to_string(),
        })
        .collect();
    for finding in assessment.refusals() {
        assert!(finding.retry.is_some(), "{name}: a refusal says when to ask again");
    }
    insta::with_settings!({ prepend_module_to_snapshot => false, snapshot_path => "../snapshots/assess", omit_expression => true }, {
        insta::assert_snapshot!(name, lines.join("\n"));
    });
}

/// Defines a test that changes a healthy cluster as `given` says, assesses the request, and expects exactly
/// these checks to refuse and to warn. The text of the findings must match the snapshot with the test's name.
macro_rules! case {
    (
        $name:ident,
        nodes: $nodes:literal,
        $(given: |$changed:ident| $change:block,)?
        request: $request:expr,
        refused_by: $refuse:expr,
        warned_by: $warn:expr,
    ) => {
        #[test]
        fn $name() {
            let cluster = Cluster::new($nodes);
            $(let cluster = {
                let mut $changed = cluster;
                $change;
                $changed
            };)?
            assert_findings(stringify!($name), &cluster.assess($request), &$refuse, &$warn);
        }
    };
}
use case;

#[test]
fn accepts_every_kind_of_change_on_a_healthy_cluster() {
    // The members are 1 to 5. `reach` asks for exactly the listed members.
    for (operation, kind) in [
        (scale_out(&[6]), OperationKind::Out),
        (scale_out(&[6, 7]), OperationKind::Out),
        (scale_in(&[5]), OperationKind::In),
        (scale_in(&[4, 5]), OperationKind::In),
        (replace(&[2], &[6]), OperationKind::Replace),
        (reach(&[1, 2, 3, 4]), OperationKind::In),
        (reach(&[1, 2, 3, 4, 6]), OperationKind::Replace),
    ] {
        for stores_per_node in [1, 2] {
            let cluster = Cluster::with_stores_per_node(5, stores_per_node);

            let assessment = cluster.assess(operation.clone());

            assert_eq!(assessment.change.kind, kind);
            assert!(!assessment.refused(), "{operation:?}: {:#?}", assessment.findings);
            assert_eq!(checks_with(&assessment, Severity::Warn), Vec::<String>::new());
        }
    }
}

#[test]
fn a_fulfilled_request_resolves_to_no_change() {
    let mut cluster = Cluster::new(5);
    cluster.remove(5);
    // Nodes 1 to 4 are members already, and node 5 has left. `reach` asks for exactly the listed members.
    for operation in [
        reach(&[1, 2, 3, 4]),
        scale_out(&[4]),
        scale_in(&[5]),
        Goal::ScaleIn { nodes: vec![NodeRef::Host(host(5))] },
    ] {
        let assessment = cluster.assess(operation.clone());
        assert_eq!(assessment.change.kind, OperationKind::Nothing, "{operation:?}");
        assert!(!assessment.refused(), "{operation:?}: {:#?}", assessment.findings);
        assert!(
            checks_with(&assessment, Severity::Warn).is_empty(),
            "{operation:?}: {:#?}",
            assessment.findings
        );
    }
}

#[test]
fn a_dead_member_is_only_a_warning_if_there_is_nothing_to_do() {
    let mut cluster = Cluster::new(5);
    cluster.remove(5);
    cluster.kill(2);

    // Node 4 is a member already.
    let assessment = cluster.assess(scale_out(&[4]));

    assert_eq!(assessment.change.kind, OperationKind::Nothing);
    assert!(!assessment.refused());
    assert_eq!(checks_with(&assessment, Severity::Warn), ["members-alive"]);
}

#[test]
fn a_request_for_the_current_members_is_refused_if_one_is_dead() {
    let mut cluster = Cluster::new(5);
    cluster.remove(5);
    cluster.kill(2);

    // `reach` asks for exactly the listed members.
    assert_eq!(checks_with(&cluster.assess(reach(&[1, 2, 3, 4])), Severity::Refuse), ["members-alive"]);
}

fn three_single_replica_nodes() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.edit_all_nodes(|node| node.start_mode = Some(StartMode::SingleReplica));
    cluster.spread_replicas();
    cluster
}

#[test]
fn a_single_replica_cluster_may_grow() {
    assert!(!three_single_replica_nodes().assess(scale_out(&[4])).refused());
}

#[test]
fn informational_findings_match_the_snapshot() {
    let mut cluster = Cluster::new(5);
    cluster.remove(5);
    // This adds the note `ts-dead-rebalance-off`.
    cluster.set("kv.allocator.ts_store_dead_rebalance.enabled", "false");
    let rejoin = cluster.assess(scale_out(&[4, 5]));

    let mut older_release = Cluster::new(5);
    older_release.edit_all_nodes(|node| node.build = Some("V3.1.0".into()));

    let info_text = |a: &Assessment| {
        let lines: Vec<String> =
            a.findings.iter().filter(|f| f.severity == Severity::Info).map(ToString::to_string).collect();
        lines.join("\n")
    };
    let sections = [
        ("scale-out of a member and of a removed node's host", rejoin),
        ("scale-in from 5 to 4", Cluster::new(5).assess(scale_in(&[5]))),
        ("single-replica scale-out", three_single_replica_nodes().assess(scale_out(&[4]))),
        ("replace on V3.1.0", older_release.assess(replace(&[5], &[6]))),
    ];
    let text =
        sections.map(|(title, assessment)| format!("-- {title}\n{}", info_text(&assessment))).join("\n");

    insta::with_settings!({ prepend_module_to_snapshot => false, snapshot_path => "../snapshots/assess", omit_expression => true }, {
        insta::assert_snapshot!("information", text);
    });
}
