//! Tests the parsers on output recorded from KWDB V3.2.1. Every file in `data/observed` must parse, or be
//! listed here as an exception.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use kwdb_scale_core::kwbase::error::classify;
use kwdb_scale_core::kwbase::output;
use kwdb_scale_core::kwbase::parse::{self, ParseError};
use kwdb_scale_core::ports::{CommandEnd, CommandOutput, DecommissionStatus, PortErrorKind};
use kwdb_scale_core::rows::{LivenessRow, NodeRow};
use kwdb_scale_core::topology::{Address, HostName, NodeId, StartMode};

/// A recorded command. Its file has a date, then `$ command`, `--- stdout`, `--- stderr` and
/// `--- exit code: N`.
struct Recording {
    command: String,
    output: CommandOutput,
}

fn recordings_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/observed")
}

fn recording(name: &str) -> Recording {
    let text = std::fs::read_to_string(recordings_dir().join(name)).unwrap_or_else(|e| panic!("{name}: {e}"));
    let (head, rest) = text.split_once("--- stdout\n").unwrap_or_else(|| panic!("{name} is no recording"));
    let (stdout, rest) = rest.rsplit_once("--- stderr\n").unwrap();
    let (stderr, code) = rest.rsplit_once("--- exit code: ").unwrap();
    Recording {
        command: head.lines().find_map(|l| l.strip_prefix("$ ")).unwrap().to_owned(),
        output: CommandOutput {
            end: CommandEnd::Exit(code.trim().parse().unwrap()),
            stdout: stdout.to_owned(),
            stderr: stderr.to_owned(),
            truncated: false,
        },
    }
}

fn recorded_stdout(name: &str) -> String {
    recording(name).output.stdout
}

fn all_files() -> BTreeSet<String> {
    let mut files = BTreeSet::new();
    let mut dirs = vec![recordings_dir()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                dirs.push(path);
            } else {
                files.insert(path.strip_prefix(recordings_dir()).unwrap().to_str().unwrap().to_owned());
            }
        }
    }
    files
}

/// Recordings in human-readable formats. They need not parse, because this library always requests CSV.
const HUMAN_READABLE: &[&str] = &[
    "20-status-3/format-html.txt",
    "20-status-3/format-raw.txt",
    "20-status-3/format-records.txt",
    "20-status-3/format-sql.txt",
    "20-status-3/format-table.txt",
    "20-status-3/id-2-all-records.txt",
    "20-status-3/node-ls-table.txt",
    "42-decommission-bad/07-status-after.txt",
    "92-final-4-node-check.txt",
];

/// Output of `kwbase start`, saved without the recording format or as part of another command's recording.
const RECORDED_STARTS: &[&str] =
    &["30-scale-out/02-start-node4.txt", "70-secure/05-start4.txt", "80-single-replica/00-cmd.txt"];

/// Returns the recordings of failed commands, each with the kind of error that it must be classified as.
fn failures() -> BTreeMap<&'static str, PortErrorKind> {
    BTreeMap::from([
        ("02-init-again.txt", PortErrorKind::Other),
        ("20-status-3/id-99.txt", PortErrorKind::UnknownNode),
        ("20-status-3/id-bad.txt", PortErrorKind::Config),
        ("20-status-3/id-two.txt", PortErrorKind::Config),
        ("20-status-3/unreachable.txt", PortErrorKind::Unreachable),
        ("27-http-drain/06-quit-again-5-down.txt", PortErrorKind::Unreachable),
        ("42-decommission-bad/01-id-99-wait-all.txt", PortErrorKind::UnknownNode),
        ("42-decommission-bad/02-id-99-wait-none.txt", PortErrorKind::UnknownNode),
        ("42-decommission-bad/03-noargs.txt", PortErrorKind::Config),
        ("42-decommission-bad/04-abc.txt", PortErrorKind::Config),
        ("42-decommission-bad/05-recommission-99.txt", PortErrorKind::UnknownNode),
        ("42-decommission-bad/06-wait-bogus.txt", PortErrorKind::Config),
        ("43-decommission-finish/13-status4-plain.txt", PortErrorKind::UnknownNode),
        ("62-five-nodes/01-decommission-4-and-99-wait-none.txt", PortErrorKind::UnknownNode),
        ("62-five-nodes/07-sql-on-drained.txt", PortErrorKind::ShuttingDown),
        ("62-five-nodes/07c-status-via-drained.txt", PortErrorKind::ShuttingDown),
        ("70-secure/07-status-insecure-flag.txt", PortErrorKind::Authentication),
        ("70-secure/08-status-nocerts.txt", PortErrorKind::Config),
        ("70-secure/09-status-ca-only.txt", PortErrorKind::Authentication),
        ("70-secure/27-quit-insecure.txt", PortErrorKind::Tls),
        ("80-single-replica/05-decommission-3.txt", PortErrorKind::SingleReplica),
        ("80-single-replica/08-decommission-2-none.txt", PortErrorKind::SingleReplica),
    ])
}

/// Returns the number in the first column of each line, to cross-check the parsed node ids.
fn first_fields(text: &str) -> Vec<u32> {
    text.lines().filter_map(|l| l.split([',', '\t']).next()?.parse().ok()).collect()
}

fn assert_status_parses(file: &str, recorded: &Recording) {
    let text = &recorded.output.stdout;
    let rows = parse::node_status(text).unwrap_or_else(|e| panic!("{file}: {e}"));
    let ids: Vec<u32> = rows.iter().map(|row| row.node_id.0).collect();
    assert_eq!(ids, first_fields(text), "{file}");

    let asks_for = |flag: &str| recorded.command.contains(flag) || recorded.command.contains("--all");
    for row in &rows {
        assert!(row.address.is_some() && row.build.is_some() && row.is_live.is_some(), "{file}");
        assert!(row.started_at.is_some() && row.updated_at >= row.started_at, "{file}");
        assert_eq!(row.is_decommissioning.is_some(), asks_for("--decommission"), "{file}");
        assert_eq!(row.ranges_underreplicated.is_some(), asks_for("--ranges"), "{file}");
    }
}

fn assert_progress_tables_parse(file: &str, verb: &str, text: &str) {
    let out = parse::decommission(text).unwrap_or_else(|e| panic!("{file}: {e}"));
    let ids: Vec<u32> = out.tables.iter().flatten().map(|s| s.node.0).collect();

    assert_eq!(out.tables.len(), text.matches("is_live").count(), "{file}");
    assert_eq!(ids, first_fields(text), "{file}");
    assert_eq!(out.no_more_data, text.contains("No more data"), "{file}");
    assert!(out.last().iter().all(|s| s.decommissioning == (verb == "decommission")), "{file}");
}

/// Returns the word after `kwbase`, or after `kwbase node`.
fn verb_of(command: &str) -> &str {
    let words: Vec<&str> = command.split_whitespace().skip_while(|word| *word != "kwbase").skip(1).collect();
    if words[0] == "node" { words[1] } else { words[0] }
}

fn assert_does_not_parse(file: &str, verb: &str, text: &str) {
    let parsed =
        if verb == "ls" { parse::node_ls(text).map(drop) } else { parse::node_status(text).map(drop) };
    assert!(parsed.is_err(), "{file} is listed as unparsable, but parses: {parsed:?}");
}

/// Returns each recording that must parse, with the name of its file. These are all but the listed
/// exceptions.
fn parsable_recordings() -> Vec<(String, Recording)> {
    let failing = failures();
    let mut recordings = Vec::new();
    for file in all_files() {
        let name = file.as_str();
        let is_exception = failing.contains_key(name) || HUMAN_READABLE.contains(&name);
        // Other tests read the starts and the SQL results, and the simulator's tests read the help texts.
        let is_read_elsewhere =
            RECORDED_STARTS.contains(&name) || name.ends_with(".csv") || name.starts_with("help/");
        if is_exception || is_read_elsewhere {
            continue;
        }

        let recorded = recording(name);
        let is_sql_result = recorded.command.starts_with("kwbase sql") && recorded.output.end.success();
        if !is_sql_result {
            recordings.push((file, recorded));
        }
    }
    recordings
}

fn recordings_of(verbs: &[&str]) -> Vec<(String, Recording)> {
    let mut recordings = parsable_recordings();
    recordings.retain(|(_, recorded)| verbs.contains(&verb_of(&recorded.command)));
    recordings
}

/// Returns `true` unless the command succeeded, or the recorder's timeout ended it with exit code 124.
fn has_failed(recorded: &Recording) -> bool {
    !matches!(recorded.output.end, CommandEnd::Exit(0 | 124))
}

#[test]
fn every_recorded_failure_is_classified_as_listed() {
    for (file, kind) in failures() {
        let recorded = recording(file);
        assert!(!recorded.output.end.success(), "{file}");

        let error = classify(&HostName::new("n1"), verb_of(&recorded.command), &recorded.output);

        assert_eq!(error.kind(), kind, "{file}: {}", error.chain());
    }
}

/// The library always requests CSV, so it need not read formats such as HTML.
#[test]
fn human_readable_formats_do_not_parse() {
    for file in HUMAN_READABLE {
        let recorded = recording(file);

        assert!(!has_failed(&recorded), "{file}");
        assert_does_not_parse(file, verb_of(&recorded.command), &recorded.output.stdout);
    }
}

#[test]
fn every_recorded_node_status_parses() {
    let recordings = recordings_of(&["status"]);

    for (file, recorded) in &recordings {
        assert_status_parses(file, recorded);
    }
    assert_eq!(recordings.len(), 97, "recordings were skipped or added");
}

#[test]
fn every_recorded_decommission_or_recommission_parses() {
    let recordings = recordings_of(&["decommission", "recommission"]);

    for (file, recorded) in &recordings {
        assert_progress_tables_parse(file, verb_of(&recorded.command), &recorded.output.stdout);
    }
    assert_eq!(recordings.len(), 15, "recordings were skipped or added");
}

/// The release is V3.2.1, and `node ls` was recorded on a cluster of three nodes.
#[test]
fn recordings_of_simple_commands_have_the_expected_output() {
    for (file, recorded) in recordings_of(&["ls"]) {
        assert_eq!(parse::node_ls(&recorded.output.stdout).unwrap(), [1, 2, 3].map(NodeId), "{file}");
    }
    for (file, recorded) in recordings_of(&["drain", "quit"]) {
        assert_eq!(recorded.output.stdout, "ok\n", "{file}");
    }
    for (file, recorded) in recordings_of(&["version"]) {
        assert_eq!(output::version(&recorded.output.stdout).unwrap().build, "V3.2.1", "{file}");
    }
    for (file, recorded) in recordings_of(&["init"]) {
        assert_eq!(recorded.output.stdout, "Cluster successfully initialized\n", "{file}");
    }
}

/// A new recording must be of a subcommand that the tests above read, or be listed as an exception.
#[test]
fn no_recording_is_left_untested() {
    let tested_verbs = ["status", "decommission", "recommission", "ls", "drain", "quit", "version", "init"];

    for (file, recorded) in parsable_recordings() {
        let verb = verb_of(&recorded.command);
        assert!(tested_verbs.contains(&verb), "{file}: nothing reads '{verb}'");
        assert!(!has_failed(&recorded), "{file} fails and is not listed");
    }
}

/// The expected values are those of node 2 in the recording.
#[test]
fn parses_every_column_of_node_status() {
    let rows = parse::node_status(&recorded_stdout("20-status-3/--all.csv.txt")).unwrap();
    let row = &rows[1];
    assert_eq!(row.node_id, NodeId(2));
    assert_eq!(row.address, Some(Address::new("127.0.0.1:26258")));
    assert_eq!(row.build.as_deref(), Some("V3.2.1"));
    assert_eq!(row.started_at.unwrap().to_string(), "2026-11-23T12:54:12.865747Z");
    assert_eq!(row.locality.as_ref().unwrap().to_string(), "region=NODE2");
    assert_eq!(row.start_mode, Some(StartMode::MultiReplica));
    assert_eq!((row.replicas_leaders, row.replicas_leaseholders, row.ranges), (Some(5), Some(5), Some(57)));
    assert_eq!((row.ranges_unavailable, row.ranges_underreplicated), (Some(0), Some(0)));
    assert_eq!((row.live_bytes, row.key_bytes, row.value_bytes), (Some(1165023), Some(228260), Some(950864)));
    assert_eq!((row.intent_bytes, row.system_bytes), (Some(0), Some(24496)));
    assert_eq!(
        (row.gossiped_replicas, row.is_decommissioning, row.is_draining),
        (Some(57), Some(false), Some(false))
    );
}

/// In the recording, node 2 is live, has 57 ranges, and is neither decommissioning nor draining. A field is
/// `None` if `node status` has no column with exactly its meaning.
#[test]
fn a_status_row_converts_to_the_rows_that_sql_queries_return() {
    let rows = parse::node_status(&recorded_stdout("20-status-3/--all.csv.txt")).unwrap();
    let row = &rows[1];

    let node = NodeRow::from(row);
    assert_eq!(
        (node.node_id, node.is_live, node.ranges, node.leases),
        (NodeId(2), Some(true), Some(57), None)
    );

    let liveness = LivenessRow::from(row);
    assert_eq!((liveness.decommissioning, liveness.draining), (Some(false), Some(false)));
    assert_eq!((liveness.expiration, liveness.epoch, liveness.upgrading), (None, None, None));
}

#[test]
fn csv_and_tsv_parse_to_the_same_rows() {
    let csv = parse::node_status(&recorded_stdout("20-status-3/format-csv.txt")).unwrap();
    let tsv = parse::node_status(&recorded_stdout("20-status-3/format-tsv.txt")).unwrap();
    assert_eq!(csv, tsv);
    // These recordings lack the columns of `--decommission`.
    assert_eq!(csv[0].gossiped_replicas, None);
}

/// The recording is of `node status 4 --decommission`, after node 4 was decommissioned and stopped.
#[test]
fn a_removed_node_stays_in_the_decommission_view() {
    let rows =
        parse::node_status(&recorded_stdout("43-decommission-finish/14-status4-decommission.txt")).unwrap();
    let row = &rows[0];
    assert_eq!((row.is_available, row.is_live), (Some(false), Some(false)));
    assert_eq!((row.is_decommissioning, row.is_draining), (Some(true), Some(true)));
}

/// The recording has a table for each count from four replicas down to none, and then says "No more data".
#[test]
fn parses_every_progress_table_of_a_finished_decommission() {
    let finished =
        parse::decommission(&recorded_stdout("43-decommission-finish/01-decommission-4-wait-all-csv.txt"))
            .unwrap();
    let replicas: Vec<u64> = finished.tables.iter().map(|t| t[0].replicas).collect();
    assert_eq!(replicas, [4, 3, 2, 1, 0]);
    assert!(finished.no_more_data);
}

#[test]
fn parses_the_single_table_of_a_decommission_that_does_not_wait() {
    let marked =
        parse::decommission(&recorded_stdout("40-decommission-none/01-decommission-4-wait-none.txt"))
            .unwrap();
    let expected = DecommissionStatus {
        node: NodeId(4),
        is_live: true,
        replicas: 54,
        decommissioning: true,
        draining: false,
    };
    assert_eq!(marked.tables, [vec![expected]]);
    assert!(!marked.no_more_data);
}

#[test]
fn parses_a_row_for_each_decommissioned_node() {
    let two_nodes =
        parse::decommission(&recorded_stdout("62-five-nodes/09-decommission-4-and-5-wait-all-via-node5.txt"))
            .unwrap();
    assert_eq!(two_nodes.last().iter().map(|s| (s.node.0, s.replicas)).collect::<Vec<_>>(), [(4, 0), (5, 0)]);
}

/// In a cluster of three nodes, the replicas have nowhere to go. The count never changes, so the recording
/// has only one table.
#[test]
fn parses_a_hanging_decommission_as_unfinished() {
    let hanging =
        parse::decommission(&recorded_stdout("44-three-nodes/01-decommission-3-wait-all.txt")).unwrap();
    assert_eq!(hanging.tables.len(), 1);
    assert_eq!(hanging.last()[0].replicas, 79, "the recorded count of node 3");
    assert!(!hanging.no_more_data);
}

#[test]
fn parses_warnings_without_treating_them_as_errors() {
    let parsed_stderr = |f: &str| output::diagnostics(&recording(f).output.stderr);
    let again = parsed_stderr("43-decommission-finish/06-decommission-4-again-none.txt");
    assert_eq!(again.warnings, ["node 4 is already decommissioning or decommissioned"]);
    assert_eq!(again.error, None);
    assert_eq!(
        parsed_stderr("40-decommission-none/05-recommission-4-again.txt").warnings,
        ["node 4 is not decommissioned"]
    );

    // A successful `quit` logs a failed connection, which is neither an error nor a warning.
    let quit = parsed_stderr("43-decommission-finish/09-quit-4.txt");
    assert!(quit.log[0].contains("cannot reuse client connection"), "{quit:?}");
    assert_eq!((quit.error, quit.warnings.len()), (None, 0));
}

#[test]
fn parses_message_sqlstate_and_hint_of_an_error() {
    let parsed_stderr = |f: &str| output::diagnostics(&recording(f).output.stderr);
    let drained = parsed_stderr("62-five-nodes/07c-status-via-drained.txt");
    assert_eq!(drained.error.as_deref(), Some("server is not accepting clients"));
    assert_eq!(drained.sqlstate.as_deref(), Some("57P01"));
    assert_eq!(drained.failed.as_deref(), Some("node status"));

    let twice = parsed_stderr("02-init-again.txt");
    assert_eq!(
        twice.error.as_deref(),
        Some("rpc error: code = Unknown desc = cluster has already been initialized")
    );
    assert_eq!(twice.hint.as_deref(), Some("Please ensure all your start commands are using --join."));

    let dial = parsed_stderr("20-status-3/unreachable.txt").error.unwrap();
    assert!(
        dial.starts_with("cannot dial server.\n") && dial.ends_with("connect: connection refused"),
        "{dial}"
    );
}

#[test]
fn error_messages_are_one_line_and_their_source_has_the_details() {
    for (file, _) in failures() {
        let recorded = recording(file);
        let error = classify(&HostName::new("n1"), "node status", &recorded.output);

        let text = error.to_string();
        assert!(!text.contains('\n') && text.starts_with("kwbase node status on n1: "), "{text}");
        let printed_error = output::diagnostics(&recorded.output.stderr).error.unwrap();
        let first_printed_line = printed_error.lines().next().unwrap().to_owned();
        assert!(error.chain().contains(&first_printed_line), "{file}: {}", error.chain());
    }
}

#[test]
fn decommission_with_an_unknown_id_reports_that_other_nodes_may_be_marked() {
    let partial = recording("62-five-nodes/01-decommission-4-and-99-wait-none.txt");
    let error = classify(&HostName::new("n1"), "node decommission", &partial.output);
    assert!(error.to_string().contains("may still have been marked"), "{error}");
    assert!(error.kind().may_have_been_done());
}

#[test]
fn the_output_of_a_successful_start_is_no_failure() {
    for file in RECORDED_STARTS {
        let text = std::fs::read_to_string(recordings_dir().join(file)).unwrap();
        assert_eq!(output::start_failure(&text), None, "{file}");
    }
}

#[test]
fn the_last_lines_of_a_start_omit_the_banner_about_insecure_mode() {
    for file in RECORDED_STARTS {
        let text = std::fs::read_to_string(recordings_dir().join(file)).unwrap();
        let line_count = 8;
        let shown = output::last_lines(&text, line_count);
        assert!(!shown.contains("INSECURE MODE") && !shown.contains("no confidentiality"), "{shown}");
    }
}

#[test]
fn tolerates_reordered_added_and_missing_columns() {
    // This output has reordered, added and missing columns, a NULL, a time with an offset, quotes, a login
    // banner and CRLF.
    let text = r#"Welcome to host n1
"is_live",status,started_at,"id",address,locality
true,fine,2026-11-23 12:54:11+00:00,7,NULL,"region=a,zone=b"
"#
    .replace('\n', "\r\n");

    let rows = parse::node_status(&text).unwrap();
    assert_eq!(rows.len(), 1);
    assert_eq!((rows[0].node_id, rows[0].is_live), (NodeId(7), Some(true)));
    assert_eq!(rows[0].started_at.unwrap().to_string(), "2026-11-23T12:54:11Z");
    assert_eq!((&rows[0].address, rows[0].is_available, &rows[0].start_mode), (&None, None, &None));
    assert!(rows[0].locality.as_ref().unwrap().has("zone", "b"));
}

#[test]
fn rejects_malformed_or_incomplete_output() {
    let no_header = parse::node_status("ERROR: no\n").unwrap_err();
    assert!(matches!(no_header, ParseError::NoHeader { .. }));

    let short_row = r"id,address,is_live
1,a:1,true
2,b:1
";
    let error = parse::node_status(short_row).unwrap_err();
    assert_eq!(error, ParseError::Fields { line: 3, fields: 2, columns: 3 });

    let not_a_boolean = r"id,is_live
1,perhaps
";
    let error = parse::node_status(not_a_boolean).unwrap_err();
    assert!(matches!(error, ParseError::Value { line: 2, column: "is_live", .. }), "{error}");

    // An unknown replica count is an error, not zero.
    let null_count = r"id,is_live,replicas,is_decommissioning,is_draining
4,true,NULL,true,false
";
    let error = parse::decommission(null_count).unwrap_err();
    assert_eq!(error, ParseError::Missing { line: 2, column: "replicas" });

    let no_count = r"id,is_live,is_decommissioning,is_draining
4,true,true,false
";
    let error = parse::decommission(no_count).unwrap_err();
    assert_eq!(error, ParseError::Missing { line: 2, column: "replicas" });

    assert!(parse::node_ls("").is_err());
    assert!(output::version("kwbase\n").is_err());
}

#[test]
fn parses_timestamps_with_and_without_an_offset() {
    let expected = "2026-11-23T12:54:11.2Z";
    for text in ["2026-11-23 12:54:11.2", "2026-11-23 12:54:11.2+00:00", "2026-11-23 20:54:11.2 +08:00"] {
        assert_eq!(parse::timestamp(text).map(|t| t.to_string()).as_deref(), Some(expected), "{text}");
    }
    assert_eq!(parse::timestamp("yesterday"), None);
}
