//! Tests that `docs/reference/checks.md` matches the catalogue. `KWDB_SCALE_BLESS=1` rewrites its table.
use std::path::Path;

use kwdb_scale_core::assess::{Check, OperationKind, Severity, catalogue};

/// Each statement on KWDB's page "Cluster Scaling", with the checks that cover it. The page's requirement
/// that the master node can reach the new one over SSH has no check, because commands and files go through
/// the operator's machine.
const CHECKS_BY_MANUAL_STATEMENT: &[(&str, &[&str])] = &[
    ("data queries may be temporarily incomplete (manuals up to V3.1)", &["note-queries"]),
    ("DDL of time-series indexes may time out; retry", &["note-ts-ddl"]),
    ("disk usage may rise meanwhile", &["note-disk", "disk-projected"]),
    ("scale during off-peak hours", &["note-off-peak"]),
    ("data is redistributed by default; how to disable it", &["note-redistribution", "ts-rebalance-off"]),
    ("avoid frequent ALTER during redistribution", &["note-alter"]),
    (
        "KWDB is installed on the nodes to be added",
        &[
            "host-facts",
            "host-version",
            "host-installed",
            "host-mode",
            "host-store-empty",
            "host-not-running",
        ],
    ),
    ("the cluster is running", &["cluster-readable", "members-alive"]),
    (
        "secure mode: the certificates are available",
        &["host-secure", "host-certificates", "host-credentials", "certificates-authority", "marking-host"],
    ),
    (
        "the CA's key is made readable and packed for the transfer",
        &["certificates-key-travels", "ca-key-open", "host-leftovers", "ca-key-last"],
    ),
    ("single-replica: existing data is not migrated", &["note-single-replica"]),
    ("single-replica clusters do not scale in", &["single-replica-scale-in"]),
    (
        "other nodes can take over; otherwise the removal hangs",
        &["members-remain", "zone-need", "disk-full", "purgatory"],
    ),
    ("a minimum of 3 nodes", &["members-remain"]),
    (
        "constraints that name the node are changed first",
        &["constraints-block", "constraints-name", "lease-preferences"],
    ),
    ("all nodes are alive (is_available and is_live)", &["members-alive", "target-alive"]),
    ("the id of the leaving node is known", &["targets-known", "members-described"]),
    (
        "no unavailable or under-replicated ranges",
        &["ranges-available", "ranges-replicated", "page-query", "status-fresh"],
    ),
    ("a node that leaves rejects new requests", &["note-clients"]),
    (
        "a removed node comes back only with a cleared data directory",
        &["note-rejoin", "host-store-empty", "drained-still-running"],
    ),
];

/// The first check of each subject in the catalogue, and the heading of the subject.
const HEADINGS: &[(&str, &str)] = &[
    ("take-over", "The request"),
    ("cluster-readable", "The cluster and its members"),
    ("members-remain", "Ranges and replicas"),
    ("jobs", "Jobs"),
    ("replica-rows", "Time-series rows"),
    ("streams", "Streams"),
    ("host-facts", "Hosts and certificates"),
    ("marking-host", "Marking and stopping"),
    ("disk-full", "Disks"),
    ("settings-known", "Settings and moves"),
    ("host-other-port", "The configuration"),
    ("note-queries", "Notes"),
];

/// Formats the severity of a check. A star marks checks that refuse, but only warn for a scale-out.
fn severity_cell(check: &Check) -> String {
    let kinds = [OperationKind::Out, OperationKind::In, OperationKind::Replace];
    let by_kind = kinds.map(|kind| check.severity(kind));
    let mut distinct: Vec<Severity> = by_kind.into_iter().flatten().collect();
    distinct.dedup();
    match (distinct.as_slice(), by_kind) {
        ([one], _) => one.to_string(),
        (_, [Some(Severity::Warn), Some(Severity::Refuse), Some(Severity::Refuse)]) => {
            "refused\\*".to_owned()
        }
        _ => panic!("{}: say in docs/reference/checks.md how {by_kind:?} is written", check.name),
    }
}

fn catalogue_as_markdown() -> String {
    let mut lines = Vec::new();
    for check in catalogue() {
        if let Some((_, heading)) = HEADINGS.iter().find(|(first, _)| *first == check.name) {
            lines.push(format!("\n## {heading}\n\n"));
        }

        let severity = severity_cell(check);
        let dagger = if check.describe_repair().starts_with("refused") { "†" } else { "" };
        let unless =
            check.risk().map(|risk| format!(", unless `--accept {}`", risk.name)).unwrap_or_default();
        // The index leaves out the exceptions, which follow a semicolon.
        let rule = check.what.split_once("; ").map_or(check.what, |(rule, _)| rule);
        lines.push(format!("* `{}` ({severity}{dagger}{unless}): {rule}\n", check.name));
    }
    lines.concat()
}

#[test]
fn documented_table_of_checks_matches_the_catalogue() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/checks.md");
    let text = std::fs::read_to_string(&path).unwrap();
    let (head, rest) = text.split_once("<!-- table -->\n").unwrap();
    let (found, tail) = rest.split_once("<!-- /table -->").unwrap();
    // With this variable, the test rewrites the table instead of comparing it.
    if std::env::var_os("KWDB_SCALE_BLESS").is_some() {
        std::fs::write(
            &path,
            format!("{head}<!-- table -->\n{}<!-- /table -->{tail}", catalogue_as_markdown()),
        )
        .unwrap();
        return;
    }
    assert_eq!(found, catalogue_as_markdown(), "run this test with KWDB_SCALE_BLESS=1");
}

#[test]
fn check_names_are_unique() {
    let mut names: Vec<&str> = catalogue().iter().map(|c| c.name).collect();
    names.sort_unstable();
    let check_count = names.len();
    names.dedup();
    assert_eq!(names.len(), check_count, "two checks share a name");
}

#[test]
fn every_listed_statement_of_kwdbs_manual_has_a_check() {
    let names: Vec<&str> = catalogue().iter().map(|c| c.name).collect();

    for (statement, checks) in CHECKS_BY_MANUAL_STATEMENT {
        assert!(!checks.is_empty(), "{statement}");
        for name in *checks {
            assert!(names.contains(name), "{name} is no check: {statement}");
        }
    }
}
