//! Property tests: a real shell restores quoted arguments, and no input makes a parser panic.

use std::process::Command;

use kwdb_scale_core::kwbase::{KwbaseHost, Security, error, output, parse, quote};
use kwdb_scale_core::ports::{CommandEnd, CommandOutput};
use kwdb_scale_core::topology::{Address, HostName, NodeId, StartMode};
use proptest::prelude::*;

use crate::property;

/// Returns the arguments into which a real shell splits `text`.
fn split_by_real_shell(text: &str) -> Vec<String> {
    let script = format!(r"printf '%s\0' {text}");
    let output = Command::new("sh").args(["-c", &script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    let all = String::from_utf8(output.stdout).unwrap();
    all.split_terminator('\0').map(str::to_owned).collect()
}

fn special_argument() -> impl Strategy<Value = String> {
    prop_oneof!["[-'\"\\\\$`!*?~;&|<>(){}\\[\\]#=%^\n\t\r a]{0,12}", "[^\0]{0,12}", "--[a-z]{1,5}=[^\0]{0,6}"]
}

/// Generates table-like text, which gets past the parsers' header check.
fn table_like_text() -> impl Strategy<Value = String> {
    let field = "(id|address|is_live|replicas|NULL|true|-?[0-9]{1,21}|2026-11-23 12:54:11(\\.[0-9]{0,10})?|\"|[^\0]{0,4})";
    let line = (proptest::collection::vec(field, 1..6), prop_oneof![Just(","), Just("\t")])
        .prop_map(|(fields, separator)| fields.join(separator));
    proptest::collection::vec(line, 0..6).prop_map(|lines| lines.join("\n"))
}

fn parse_everything(text: &str) {
    let _ = parse::node_status(text);
    let _ = parse::node_ls(text);
    let _ = parse::decommission(text);
    let _ = parse::timestamp(text);
    let _ = output::version(text);
    let _ = output::diagnostics(text);
    let _ = output::last_lines(text, 3);
    if let Some(failure) = output::start_failure(text) {
        assert!(!failure.advice().is_empty());
    }
    let out = CommandOutput {
        end: CommandEnd::Exit(1),
        stdout: String::new(),
        stderr: text.to_owned(),
        truncated: false,
    };
    let message = error::classify(&HostName::new("h"), "node ls", &out).to_string();
    assert!(!message.contains(['\n', '\u{1b}']), "{message:?}");
}

proptest! {
    #![proptest_config(property::config(96))]

    #[test]
    fn quoted_arguments_round_trip_through_a_real_shell(
        args in proptest::collection::vec(special_argument(), 1..8),
    ) {
        prop_assert_eq!(split_by_real_shell(&quote::line(&args)), args);
    }
}

proptest! {
    #![proptest_config(property::config(256))]

    #[test]
    fn parsers_never_panic(text in ".{0,200}") {
        parse_everything(&text);
    }

    #[test]
    fn parsers_never_panic_on_tables(text in table_like_text()) {
        parse_everything(&text);
    }

    /// The text mixes parts of terminal escape sequences, control characters and letters.
    #[test]
    fn cleaned_text_has_no_control_characters(text in "[\u{1b}\\[0-9;mA-Z\r\n\u{7}\u{9b}x]{0,40}") {
        let clean = output::clean(&text);
        prop_assert!(clean.chars().all(|c| !c.is_control() || c == '\n' || c == '\t'), "{:?}", clean);
    }

    #[test]
    fn status_rows_round_trip_through_csv_and_tsv(
        ids in proptest::collection::vec(any::<u32>(), 0..6),
        // Its commas and quotes make the writer quote the field, which must not break the row.
        locality in "[a-z=,\" ]{0,10}",
        separator in prop_oneof![Just(b','), Just(b'\t')],
    ) {
        let mut writer = csv::WriterBuilder::new().delimiter(separator).from_writer(Vec::new());
        writer.write_record(["id", "locality", "is_live"]).unwrap();
        for id in &ids {
            writer.write_record([id.to_string().as_str(), &locality, "true"]).unwrap();
        }
        let text = String::from_utf8(writer.into_inner().unwrap()).unwrap();

        let rows = parse::node_status(&text).unwrap();
        prop_assert_eq!(rows.iter().map(|r| r.node_id.0).collect::<Vec<_>>(), ids);
    }

    /// A start may be rejected, for example if the list has only the node's own address. But a command
    /// without `--join` would create a new cluster.
    #[test]
    fn every_start_command_has_a_join_list(
        listen in proptest::option::of("[a-z:0-9,.-]{0,12}"),
        join in proptest::collection::vec("[a-z]{1,2}(:1)?", 0..3),
    ) {
        let mut host = KwbaseHost::new("h", Security::Insecure);
        host.listen_addr = listen.map(Address::new);
        prop_assume!(host.validate().is_ok());
        let join: Vec<Address> = join.into_iter().map(Address::new).collect();

        let unknown_version = None;
        if let Ok(line) = host.start(&StartMode::MultiReplica, &join, unknown_version) {
            let flag = line.argv().iter().find_map(|a| a.strip_prefix("--join="));
            prop_assert!(flag.is_some_and(|seeds| !seeds.is_empty()));
        } else if host.listen_addr.is_none() {
            // No entry of the list can be the node's own address, so the list must have been empty.
            prop_assert!(join.is_empty());
        }
    }

    #[test]
    fn node_ids_in_a_command_are_sorted_and_deduplicated(nodes in proptest::collection::vec(1u32..9, 1..8)) {
        let host = KwbaseHost::new("h", Security::Insecure);
        let given: Vec<NodeId> = nodes.iter().copied().map(NodeId).collect();

        let line = host.node_recommission(&Address::new("a:1"), &given).unwrap();

        let ids: Vec<u32> = line.argv().iter().filter_map(|a| a.parse().ok()).collect();
        let mut expected = nodes;
        expected.sort_unstable();
        expected.dedup();
        prop_assert_eq!(ids, expected);
    }
}
