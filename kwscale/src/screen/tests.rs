//! Snapshot tests of the output at 80 and 120 columns. The inputs are files that `kwscale` wrote on simulated
//! clusters.

use std::path::{Path, PathBuf};

use kwdb_scale::core::assess::Membership;
use kwdb_scale::core::execute::Ledger;
use kwdb_scale::core::execute::journal::decode;
use kwdb_scale::core::fact::Fact;
use kwdb_scale::core::observation::Observation;
use kwdb_scale::core::safety::{ok_to_stop, safe_to_wipe_with};
use kwdb_scale::{Finding, NodeClass, NodeId, Plan, Severity};

use super::*;
use crate::cli::Global;
use crate::screen::status::Report;
use crate::terminal::Format;
use crate::terminal::text::{Size, render_to_fit, safe, width, wrap};

/// The smallest terminal that the output must fit without scrolling, and a wide one.
const SIZES: [Size; 2] = [Size { columns: 80, lines: 24 }, Size { columns: 120, lines: 40 }];

/// Sets no limit on the lines of evidence.
pub(crate) const ALL_EVIDENCE: usize = usize::MAX;

pub(crate) const UNLIMITED_WIDTH: Option<usize> = None;

/// The command line has no `--journal`.
pub(crate) const NO_JOURNAL_OPTION: Option<&Path> = None;

const NO_FORECAST: &[String] = &[];

/// Reads a file that the release c5fa08c wrote.
pub(crate) fn sample(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/compat/c5fa08c").join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

pub(crate) fn a_plan(name: &str) -> Plan {
    Plan::from_json(&sample(name)).unwrap()
}

/// Makes `replayed_journal` replay a whole journal.
pub(crate) const ALL_RECORDS: usize = usize::MAX;

pub(crate) fn replayed_journal(name: &str, records: usize) -> Ledger {
    let all = decode(&sample(name)).unwrap();
    Ledger::replay(all.iter().take(records).map(|r| &r.record)).unwrap()
}

/// Returns the snapshot of a scale-in that is moving replicas.
pub(crate) fn running_scale_in() -> kwdb_scale::Snapshot {
    let began = "2020-06-01T02:14:00Z";
    let fields = serde_json::json!({
        "id": "1", "goal": "scale-in of n5 (node 5)", "began": began, "since": began, "by": "ops@bastion", "pid": 19918,
        "step": 2, "of": 4, "replicas": [31, 58], "fraction": 0.4, "eta": "2m",
    });
    serde_json::from_value(fields).unwrap()
}

pub(crate) fn global() -> Global {
    Global { cluster: PathBuf::from("orders.toml"), format: Format::Text, verbose: false }
}

/// Renders a status while no operation runs, without `--verbose`.
pub(crate) fn status_text(status: &kwdb_scale::Status, columns: Option<usize>) -> String {
    let is_busy = false;
    let verbose = false;
    Report(status).text_at(&global(), is_busy, verbose, columns)
}

/// Renders a screen for both terminal sizes, asserts that it fits, and compares it with its snapshot.
#[track_caller]
pub(crate) fn assert_screen(name: &str, write: impl Fn(Size) -> String) {
    for size in SIZES {
        let text = wrap(&safe(&write(size)), size.columns);
        let is_command = |line: &str| line.trim_start().starts_with("kwscale ");
        for line in text.lines().filter(|line| !is_command(line)) {
            assert!(width(line) <= size.columns, "{name}: too wide: {line}");
        }
        assert!(text.lines().count() < size.lines, "{name}: {} lines\n{text}", text.lines().count());
        insta::assert_snapshot!(format!("{name}_{}", size.columns), text);
    }
}

#[test]
fn plans_match_snapshots() {
    for (name, file) in [
        ("plan_scale_in", "lab/plan-scale-in.json"),
        ("plan_scale_out", "lab/plan-scale-out.json"),
        ("plan_replace", "memory/plan-replace.json"),
        ("plan_clear_data", "memory/plan-clear-data.json"),
        ("plan_certificates", "memory/plan-certificates.json"),
    ] {
        let made = a_plan(file);
        assert_screen(name, |size| {
            let lines_for_apply_command = 4;
            let verbose = false;
            render_to_fit(Some(size), lines_for_apply_command, |evidence| {
                plan(&made, &cluster_name(Some("orders")), NO_FORECAST, verbose, evidence)
            })
        });
    }
}

#[test]
fn verbose_plan_shows_the_general_notes_instead_of_pointing_to_verbose() {
    let made = a_plan("lab/plan-scale-in.json");
    let verbose = true;
    let no_label = None;
    let text = plan(&made, &cluster_name(no_label), NO_FORECAST, verbose, ALL_EVIDENCE);
    assert!(text.contains("info [note-rejoin]"), "{text}");
    assert!(!text.contains("--verbose"), "{text}");
}

fn assert_prompt_matches_snapshots(name: &str, plan: &Plan) {
    let forecast = ["moves 4.2 GiB of data; the fullest disk is then 61 % full", "takes about 12 min"];
    let forecast = forecast.map(str::to_owned);
    let verbose = false;
    assert_screen(name, |size| {
        let (text, question) = question(
            plan,
            Path::new("plan.json"),
            &cluster_name(Some("orders")),
            &forecast,
            verbose,
            Some(size),
        );
        format!("{text}{question} [y/N]")
    });
}

#[test]
fn confirmation_prompts_match_snapshots() {
    for (name, file) in [
        ("question_scale_in", "lab/plan-scale-in.json"),
        ("question_two_one_by_one", "memory/plan-scale-in.json"),
        ("question_scale_out", "lab/plan-scale-out.json"),
        ("question_replace", "memory/plan-replace.json"),
        ("question_clear_data", "memory/plan-clear-data.json"),
        ("question_factor_shrinks", "memory/plan-undone.json"),
    ] {
        assert_prompt_matches_snapshots(name, &a_plan(file));
    }
}

#[test]
fn confirmation_prompt_with_many_findings_matches_snapshots() {
    // Repeat the findings, as if many hosts had old data.
    let mut plan = a_plan("memory/plan-clear-data.json");
    plan.findings = std::iter::repeat_n(plan.findings, 5).flatten().collect();

    assert_prompt_matches_snapshots("question_much_to_know", &plan);
}

/// The findings are literals, so that rewording a check does not change the snapshots.
fn findings_of_removing_three_of_five_nodes() -> Vec<Finding> {
    let finding = |check: &str, severity, message: &str, evidence: &[&str], cure: &str| {
        let finding = Finding::new(check, severity, message).cure(cure);
        Finding { evidence: evidence.iter().map(|line| (*line).to_owned()).collect(), ..finding }
    };

    let mut findings = vec![
        finding(
            "members-remain",
            Severity::Refuse,
            "2 live members would remain; a minimum of 3 is needed, and with fewer the removal would hang indefinitely",
            &["stay: node 1, node 2"],
            "scale out by 1 first, or replace instead",
        ),
        finding(
            "zone-need",
            Severity::Refuse,
            "zones that need more replicas than 2 live members can hold: 7",
            &[
                "RANGE default: num_replicas = 3, needs 3",
                "DATABASE system: num_replicas = 5, needs 3",
                "RANGE meta: num_replicas = 5, needs 3",
                "RANGE system: num_replicas = 5, needs 3",
                "RANGE liveness: num_replicas = 5, needs 3",
                "TABLE system.public.replication_constraint_stats: num_replicas = 5, needs 3",
                "TABLE system.public.replication_stats: num_replicas = 5, needs 3",
                "the allocator would count 2 members",
            ],
            "scale out first, or replace instead",
        ),
        finding(
            "marking-host",
            Severity::Refuse,
            "neither the host of a remaining member nor a control host can run kwbase node decommission as root",
            &["n1: it was not inspected", "n2: it was not inspected"],
            "name a staying member's host in the inventory, with kwbase and, on a secure cluster, client.root.crt and \
             client.root.key",
        ),
        finding(
            "disk-unknown",
            Severity::Warn,
            "the disk usage is unknown: s13 of node 3, s14 of node 4, s15 of node 5",
            &[],
            "try again a minute after the node's start, when it has measured its disk",
        ),
    ];
    let general_notes = 7;
    findings
        .extend((0..general_notes).map(|_| Finding::new("note-disk", Severity::Info, "disk usage may rise")));
    findings
}

fn refusal_text(findings: &[Finding], size: Size) -> String {
    let names = Names::of_plan(&a_plan("lab/plan-scale-in.json"));
    let change = Membership::new(Vec::new(), vec![NodeId(3), NodeId(4), NodeId(5)]);
    let title = change.summary(|id| names.of_node(*id));

    let commands = ["kwscale plan replace n4 --with n7 --cluster orders.toml".to_owned()];
    let checked = Checked {
        title: &title,
        is_partial: false,
        findings,
        commands: &commands,
        forecast: &[],
        names: &names,
        verbose: false,
        room: Some(size),
    };
    let lines_for_prompt = 1;
    render_to_fit(Some(size), lines_for_prompt, |evidence| checked.text(evidence))
}

#[test]
fn refusal_matches_snapshots() {
    let findings = findings_of_removing_three_of_five_nodes();
    assert_screen("refusal", |size| refusal_text(&findings, size));
}

#[test]
fn refusal_with_many_findings_matches_snapshots() {
    let findings = findings_of_removing_three_of_five_nodes();
    let many: Vec<Finding> = std::iter::repeat_n(findings, 4).flatten().collect();
    assert_screen("refusal_for_many_reasons", |size| refusal_text(&many, size));
}

#[test]
fn cure_that_several_hosts_share_is_printed_once() {
    let refusal = |message, cure| Finding::new("host-certificates", Severity::Refuse, message).cure(cure);
    let findings = [refusal("n7", "issue them"), refusal("n8", "issue them"), refusal("n9", "renew them")];

    let text = refusal_text(&findings, Size { columns: 80, lines: 24 });

    let cures = Vec::from_iter(text.lines().filter_map(|line| line.trim().strip_prefix("cure: ")));
    assert_eq!(cures, ["issue them", "as above", "renew them"]);
}

fn names_of_five_members() -> Names {
    Names::from_observation(&five_live_members(), &a_plan("lab/plan-scale-in.json").request.inventory)
}

#[test]
fn ok_to_stop_answers_match_snapshots() {
    let yes = ok_to_stop(&five_live_members(), &[NodeId(4)]);
    assert_screen("ok_to_stop_yes", |_| answer(&yes, &names_of_five_members()));

    // If two members stopped, some ranges would lose their quorum.
    let no = ok_to_stop(&five_live_members(), &[NodeId(3), NodeId(4)]);
    assert_screen("ok_to_stop_no", |_| answer(&no, &names_of_five_members()));
}

#[test]
fn safe_to_wipe_answers_match_snapshots() {
    let node_5_removed = Observation::from_json(&sample("memory/observation-clear-data.json")).unwrap();
    let no_details = Default::default();

    let for_a_removed_node = safe_to_wipe_with(&node_5_removed, &no_details, &[NodeId(5)]);
    assert_screen("safe_to_wipe_yes", |_| answer(&for_a_removed_node, &names_of_five_members()));

    let for_a_member = safe_to_wipe_with(&five_live_members(), &no_details, &[NodeId(4)]);
    assert_screen("safe_to_wipe_no", |_| answer(&for_a_member, &names_of_five_members()));
}

fn five_live_members() -> Observation {
    Observation::from_json(&sample("lab/observation.json")).unwrap()
}

fn set_dead(observation: &mut Observation, id: NodeId) {
    let node = observation.nodes.get_mut(&id).unwrap();
    node.class = NodeClass::Dead;
    node.is_live = Fact::Known(false);
}

fn status_of(observation: &Observation) -> kwdb_scale::Status {
    let inventory = a_plan("lab/plan-scale-in.json").request.inventory;
    kwdb_scale::Status::new("orders", &inventory, observation, &Default::default())
}

#[test]
fn status_of_a_healthy_cluster_matches_snapshots() {
    let observation = five_live_members();
    let status = status_of(&observation);
    assert_screen("status", |size| status_text(&status, Some(size.columns)));
}

#[test]
fn status_shows_the_locality_column_if_the_width_is_unlimited() {
    let status = status_of(&five_live_members());
    assert!(status_text(&status, UNLIMITED_WIDTH).contains("locality"));
}

#[test]
fn status_with_a_dead_node_matches_snapshots() {
    let mut observation = five_live_members();
    set_dead(&mut observation, NodeId(3));

    let status = status_of(&observation);
    assert_screen("status_with_a_dead_node", |size| status_text(&status, Some(size.columns)));
}

#[test]
fn status_with_dead_and_removed_nodes_matches_snapshots() {
    let mut observation = five_live_members();
    set_dead(&mut observation, NodeId(3));
    for id in [4, 5] {
        observation.nodes.get_mut(&NodeId(id)).unwrap().class = NodeClass::Removed;
    }

    let status = status_of(&observation);
    assert_screen("status_with_removed_nodes", |size| status_text(&status, Some(size.columns)));
}
