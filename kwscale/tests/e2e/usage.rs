//! Wrong usage, and files that are missing or malformed: exit code 2, one clear message.

use std::fs;
use std::path::Path;

use kwdb_scale_core::plan::Plan;

use crate::support::{Case, REFUSED, TestLab, USAGE};

const SPEED: u32 = 40;
const UNREACHABLE_CLUSTER: &str = r#"[cluster]
secure = false
seeds = ["127.0.0.1:1"]
"#;

struct Home(tempfile::TempDir);

impl Home {
    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.path(name);
        fs::write(&path, text).unwrap();
        path
    }
}

pub(crate) fn usage_errors_exit_with_2_and_name_the_cause(case: &Case) {
    let home = Home(tempfile::tempdir().unwrap());

    a_known_subcommand_is_required(case);
    missing_and_misspelled_configurations_are_named(case, &home);

    let cluster = home.write("c.toml", UNREACHABLE_CLUSTER);
    missing_and_invalid_plans_are_named(case, &home, &cluster);
    useless_options_are_rejected_before_the_cluster_is_contacted(case, &cluster);
    malformed_locality_is_rejected(case, &home);
    resume_needs_an_operation(case, &home, &cluster);
    bench_needs_a_kwbase(case, &home);
    invalid_lab_arguments_are_rejected(case, &home);
    usage_errors_leave_a_running_lab_unchanged(case, &home);
}

fn a_known_subcommand_is_required(case: &Case) {
    case.kwscale(&["--help"]).exit(0).says(&["scale", "exit codes", "resume"]);
    case.kwscale(&[]).exit(USAGE);
    case.kwscale(&["plan"]).exit(USAGE);
    case.kwscale(&["frobnicate"]).exit(USAGE);
}

fn missing_and_misspelled_configurations_are_named(case: &Case, home: &Home) {
    case.kwscale(&["--cluster", &home.path("none.toml"), "status"])
        .exit(USAGE)
        .says(&["none.toml", "--cluster"]);

    let text = r#"[cluster]
secure = false
seeds = ["127.0.0.1:1"]
sedes = 1
"#;
    let misspelled = home.write("bad.toml", text);
    case.kwscale(&["--cluster", &misspelled, "status"]).exit(USAGE).says(&["line 4", "sedes"]);
}

fn missing_and_invalid_plans_are_named(case: &Case, home: &Home, cluster: &str) {
    case.kwscale(&["show", &home.path("none.json")]).exit(USAGE).says(&["none.json"]);

    let empty = home.write("x.json", "{}");
    case.kwscale(&["--cluster", cluster, "apply", &empty, "--yes"])
        .exit(USAGE)
        .says(&["x.json", "this is not a plan"]);

    let too_new = home.write("y.json", r#"{"schema": "kwdb-scale.plan/v9"}"#);
    case.kwscale(&["--cluster", cluster, "show", &too_new]).exit(USAGE).says(&["v9"]);
}

fn useless_options_are_rejected_before_the_cluster_is_contacted(case: &Case, cluster: &str) {
    for command in ["plan", "check"] {
        case.kwscale(&["--cluster", cluster, command, "scale-in", "n4", "--certificates", "issue"])
            .exit(USAGE)
            .says(&["--certificates has no effect on a scale-in", "no host joins"]);
    }
    case.kwscale(&["--cluster", cluster, "plan", "scale-in", "n4", "--wipe-old-data"])
        .exit(USAGE)
        .says(&["--wipe-old-data has no effect on a scale-in"]);
    case.kwscale(&["--cluster", cluster, "plan", "scale-out", "n4", "--drain", "--batch", "1"])
        .exit(USAGE)
        .says(&["--drain and --batch have no effect on a scale-out", "no node leaves"]);
    case.kwscale(&["plan", "scale-in", "n4", "--batch", "0"])
        .exit(USAGE)
        .says(&["--batch", "a number of nodes"]);

    case.kwscale(&["--cluster", cluster, "plan", "-o", "/nonexistent/p.json", "scale-in", "4"])
        .exit(USAGE)
        .says(&["there is no directory /nonexistent"]);
}

fn malformed_locality_is_rejected(case: &Case, home: &Home) {
    let text = r#"[cluster]
secure = false
[[host]]
name = "n1"
listen_addr = "127.0.0.1:1"
locality = "region"
"#;
    let file = home.write("tier.toml", text);

    case.kwscale(&["--cluster", &file, "status"]).exit(USAGE).says(&["each tier is key=value"]);
}

fn resume_needs_an_operation(case: &Case, home: &Home, cluster: &str) {
    case.kwscale(&["--cluster", cluster, "resume", "--journal", &home.path("no-dir")])
        .exit(USAGE)
        .says(&["no-dir: there is no such directory"]);
    case.kwscale(&["--cluster", cluster, "resume", "--yes"]).exit(USAGE).says(&["no operation to resume"]);
}

fn bench_needs_a_kwbase(case: &Case, home: &Home) {
    let none = home.path("no-kwbase");
    let dir = home.path("bench");
    for change in ["scale-in", "scale-out"] {
        case.kwscale(&["bench", change, "--kwbase", &none, "--dir", &dir])
            .exit(USAGE)
            .says(&["no-kwbase", "no such program"]);
    }
}

fn invalid_lab_arguments_are_rejected(case: &Case, home: &Home) {
    let dir = home.path("l");

    case.kwscale(&["lab", "down", "--dir", &home.path("no-lab")]).exit(USAGE).says(&["no lab"]);
    case.kwscale(&["lab", "up", "--dir", &home.0.path().display().to_string(), "--nodes", "3"])
        .exit(USAGE)
        .says(&["not empty"]);
    case.kwscale(&["lab", "up", "--dir", &dir, "--nodes", "3", "--kwbase", &home.path("no-kwbase")])
        .exit(USAGE)
        .says(&["no-kwbase"]);

    // A wait for a cluster that cannot start would end with another exit code.
    let other = case.kwscale(&["lab", "up", "--dir", &dir, "--nodes", "3", "--kwbase", "/bin/true"]);
    other.exit(USAGE).says(&["/true is no kwbase"]);
    case.kwscale(&["lab", "up", "--dir", &dir, "--nodes", "2"]).exit(USAGE).says(&["2 nodes", "3 or more"]);
    assert!(!Path::new(&dir).exists());
}

fn usage_errors_leave_a_running_lab_unchanged(case: &Case, home: &Home) {
    let lab = case.lab(3, SPEED, &[]);
    let dir = lab.inside("").display().to_string();

    case.kwscale(&["lab", "kill", "--dir", &dir, "n9"]).exit(USAGE).says(&["n9"]);
    case.kwscale(&["lab", "restart", "--dir", &dir, "n1"]).exit(USAGE).says(&["runs"]);

    lab.lab_command("add", &[]);
    let plan = lab.plan(&["scale-out", "n4"]);
    lab.kwscale(&["apply", &plan, "--yes", "--consent", "clear-1"])
        .exit(USAGE)
        .says(&["--consent has no effect"]);

    // Without a terminal, `apply` needs `--yes`.
    lab.kwscale(&["apply", &plan]).exit(USAGE).says(&["--yes"]);

    edited_plans_are_rejected(&lab, home, &plan);
    observe_writes_only_into_an_existing_directory(&lab, home);
    assert_eq!(lab.status().members(), [1, 2, 3]);
}

fn edited_plans_are_rejected(lab: &TestLab<'_>, home: &Home, plan: &str) {
    let text = fs::read_to_string(plan).unwrap();
    let edited =
        home.write("edited.json", &text.replace("\"await_balance\":true", "\"await_balance\":false"));
    lab.kwscale(&["apply", &edited, "--yes"]).exit(USAGE).says(&["changed"]);

    // An edited plan with a recomputed id is still refused, because it lacks the verify step.
    let mut unverified: Plan = serde_json::from_str(&text).unwrap();
    unverified.steps.pop();
    unverified.id = unverified.content_id().unwrap();
    let file = home.write("careful.json", &unverified.to_json().unwrap());
    lab.kwscale(&["apply", &file, "--yes"]).exit(REFUSED).says(&["breaks rules", "verify"]);
}

fn observe_writes_only_into_an_existing_directory(lab: &TestLab<'_>, home: &Home) {
    lab.kwscale(&["observe", "-o", &home.path("obs.json")]).exit(0);
    let observation: serde_json::Value =
        serde_json::from_str(&fs::read_to_string(home.path("obs.json")).unwrap()).unwrap();
    assert_eq!(observation["schema"], "kwdb-scale.observation/v1");

    lab.kwscale(&["observe", "-o", "/nonexistent/obs.json"]).exit(USAGE).says(&["/nonexistent/obs.json"]);
}
