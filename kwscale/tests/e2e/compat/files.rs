//! Plans, journals and observations keep every field, their ids and their meaning.

use std::fs;
use std::path::Path;

use jiff::SignedDuration;
use kwdb_scale::Event;
use kwdb_scale_core::assess::catalogue;
use kwdb_scale_core::execute::journal::encode;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::{Fingerprint, Plan, check};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::Request;
use kwdb_scale_core::request::{Certificates, Finish, OldData, Options, Pace, Redistribution};
use serde_json::Value;

use super::{SAMPLES, journals, plan_of, sample, samples};
use crate::support::Case;

/// Every plan is written back byte for byte. Its id is the hash of its JSON, and consent contains that id.
pub(crate) fn plans_keep_every_field_and_their_id(_: &Case) {
    for (path, text) in samples("plan-") {
        let path = path.display();
        let plan = Plan::from_json(&text).unwrap_or_else(|e| panic!("{path}: {e}"));
        assert_eq!(plan.to_json().unwrap(), text, "{path}");
        assert_eq!(plan.content_id().unwrap(), plan.id, "{path}");

        let no_observation = None;
        assert_eq!(check(&plan, no_observation), [], "{path}");
    }
}

/// Reading verifies the records. The plan's id must also stay, because a resumed operation relies on that
/// plan alone.
pub(crate) fn journals_keep_every_field(_: &Case) {
    for (path, records) in journals() {
        let lines: String = records.iter().map(|r| encode(r).unwrap()).collect();
        assert_eq!(lines, fs::read_to_string(&path).unwrap(), "{}", path.display());

        let plan = plan_of(&records);
        assert_eq!(plan.content_id().unwrap(), plan.id, "{}", path.display());
    }
}

/// Newer versions may add fields, but must keep the old ones.
pub(crate) fn observations_keep_every_field(_: &Case) {
    for (path, text) in samples("observation") {
        let seen = Observation::from_json(&text).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        let written = serde_json::from_str(&text).unwrap();
        assert_kept(&written, &serde_json::to_value(&seen).unwrap(), &path.display().to_string());
    }
}

fn assert_kept(old: &Value, new: &Value, at: &str) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (key, value) in old {
                assert_kept(value, new.get(key).unwrap_or(&Value::Null), &format!("{at}: {key}"));
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (i, value) in old.iter().enumerate() {
                assert_kept(value, &new[i], &format!("{at}: {i}"));
            }
        }
        _ => assert_eq!(old, new, "{at}"),
    }
}

/// A plan from before an upgrade must still apply after it, so the same facts must give the same fingerprint.
pub(crate) fn old_observations_give_the_same_fingerprint(_: &Case) {
    for (path, text) in samples("observation-") {
        let plan_file = path.to_string_lossy().replace("observation-", "plan-");
        let plan = Plan::from_json(&fs::read_to_string(&plan_file).unwrap()).unwrap();
        let seen = Observation::from_json(&text).unwrap();
        let no_findings = [];
        assert_eq!(Fingerprint::of(&seen, &no_findings), plan.fingerprint, "{}", path.display());
    }
}

pub(crate) fn old_plan_keeps_its_consent_token(_: &Case) {
    let plan = Plan::from_json(&sample("c5fa08c/memory/plan-clear-data.json")).unwrap();
    assert_eq!(plan.consent().as_deref(), Some("clear-532bdaaf04fc81f5"));
}

/// Some files omit values that are at their default, so the defaults must never change. The literals have no
/// `..` on purpose, so that the default of a new field is fixed here too.
pub(crate) fn omitted_fields_keep_their_defaults(_: &Case) {
    let plan = Plan::from_json(&sample("c5fa08c/memory/plan-replace.json")).unwrap();

    let secs = SignedDuration::from_secs;
    let policy = Policy {
        start_deadline: secs(60),
        join_deadline: secs(900),
        act_deadline: secs(30),
        stop_deadline: secs(720),
        empty_deadline: secs(86_400),
        stall_after: secs(1500),
        removed_deadline: secs(300),
        stays_down: secs(5),
        balance_deadline: secs(86_400),
        settled_after: secs(300),
        poll: secs(2),
        samples: 3,
        sample_spacing: secs(5),
        max_status_age: secs(30),
        max_clock_skew: SignedDuration::from_millis(400),
        list_ranges: 10,
        min_disk_percent: 50,
    };
    assert_eq!(plan.policy, policy);

    let options = Options {
        redistribution: Redistribution::Leave,
        finish: Finish::Stop,
        await_balance: true,
        drain: false,
        old_data: OldData::Refuse,
        certificates: Certificates::Present,
        pace: Pace::Tail,
        batch: None,
        ..Options::default()
    };
    assert_eq!(plan.request.options, options);

    // Files may leave out the whole table, or any key of it.
    assert_eq!(serde_json::from_str::<Policy>("{}").unwrap(), policy);
    let bare = r#"{"operation": {"scale_in": {"nodes": []}}, "inventory": {"hosts": {}}, "options": {}}"#;
    assert_eq!(serde_json::from_str::<Request>(bare).unwrap().options, options);
}

pub(crate) fn kwscale_shows_every_plan(case: &Case) {
    for (path, text) in samples("plan-") {
        let show =
            |format| case.kwscale(&["--format", format, "show", path.to_str().unwrap()]).exit(0).stdout;
        assert_eq!(show("json").trim_end(), text.trim_end(), "{}", path.display());

        let plan = Plan::from_json(&text).unwrap();
        let shown = show("text");
        assert!(shown.contains(&plan.id), "{}: {shown}", path.display());
        for step in 1..=plan.steps.len() {
            assert!(shown.contains(&format!("\n  {step}. ")), "{}: step {step}: {shown}", path.display());
        }
    }
}

pub(crate) fn the_event_log_keeps_every_field(_: &Case) {
    for line in samples(".events").iter().flat_map(|(_, text)| text.lines()) {
        let written: Value = serde_json::from_str(line).unwrap();
        let event = Event::from_json(written.clone()).unwrap_or_else(|e| panic!("{line}: {e}"));
        assert_kept(&written, &event.to_json(), line);
    }
}

pub(crate) fn kwscale_lists_a_journal_directory(case: &Case) {
    // Journals are opened for writing, so the test uses a copy.
    let copy = tempfile::tempdir().unwrap();
    let copy_dir = copy.path().to_str().unwrap();
    case.run(Path::new("cp"), &["-R", SAMPLES, copy_dir]).exit(0);

    for (lab, expected_results, newest_state) in [
        ("eec158e/lab", &["cut_off", "done"][..], "cut off"),
        ("4ed72f8/lab/two-unfinished", &["cut_off", "stopped"], "cut off"),
        ("1b5601f/lab/killed", &["cut_off"], "cut off"),
        ("00b8c025/lab/killed", &["cut_off"], "cut off"),
        ("e653b8a8/lab/killed", &["cut_off"], "cut off"),
        ("60d1aeaa/lab/killed", &["cut_off"], "cut off"),
        ("f3ebab84/lab/killed", &["cut_off"], "cut off"),
        ("ae4fa300/lab/killed", &["cut_off"], "cut off"),
        ("10165116/lab/killed", &["cut_off"], "cut off"),
        ("d7bd26a4/lab/killed", &["cut_off"], "cut off"),
        ("0139a56a/lab/killed", &["cut_off"], "cut off"),
        ("ba34f7d2/lab/killed", &["cut_off"], "cut off"),
        ("030d6905/lab/killed", &["cut_off"], "cut off"),
        ("4ed72f8/lab/paused", &["stopped", "done", "done"], "scale-in of n5 (node 5): paused"),
    ] {
        let cluster = format!("{copy_dir}/compat/{lab}/cluster.toml");
        let history = case.kwscale(&["history", "--cluster", &cluster, "--format", "json"]).exit(0).json();
        let results: Vec<&Value> =
            history["operations"].as_array().unwrap().iter().map(|o| &o["result"]).collect();
        assert_eq!(results, expected_results, "{lab}");

        let number_of_newest = expected_results.len().to_string();
        case.kwscale(&["history", "--cluster", &cluster, &number_of_newest])
            .exit(0)
            .says(&[newest_state, "kwscale resume"]);
    }
}

/// Programs match on `Finding::check` and pass the names to `ClusterBuilder::refuse`.
pub(crate) fn every_check_keeps_its_name(_: &Case) {
    for name in samples("checks.txt").iter().flat_map(|(_, text)| text.lines()) {
        let is_listed = catalogue().iter().any(|check| check.name == name);
        assert!(is_listed, "no check is named {name}");
    }
}
