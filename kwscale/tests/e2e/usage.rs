//! Wrong usage, and files that are missing or malformed: exit code 2, one clear message.

use std::fs;
use std::path::Path;

use crate::support::Case;

pub(crate) fn usage_errors_exit_with_2_and_name_the_cause(case: &Case) {
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name).display().to_string();

    case.kwscale(&["--help"]).exit(0).says(&["scale", "exit codes", "resume"]);
    case.kwscale(&[]).exit(2);
    case.kwscale(&["plan"]).exit(2);
    case.kwscale(&["frobnicate"]).exit(2);
    case.kwscale(&["--cluster", &path("none.toml"), "status"]).exit(2).says(&["none.toml", "--cluster"]);
    fs::write(path("bad.toml"), "[cluster]\nsecure = false\nseeds = [\"127.0.0.1:1\"]\nsedes = 1\n").unwrap();
    case.kwscale(&["--cluster", &path("bad.toml"), "status"]).exit(2).says(&["line 4", "sedes"]);

    // Plan files that are missing or invalid.
    fs::write(path("c.toml"), "[cluster]\nsecure = false\nseeds = [\"127.0.0.1:1\"]\n").unwrap();
    let cluster = path("c.toml");
    case.kwscale(&["show", &path("none.json")]).exit(2).says(&["none.json"]);
    fs::write(path("x.json"), "{}").unwrap();
    case.kwscale(&["--cluster", &cluster, "apply", &path("x.json"), "--yes"])
        .exit(2)
        .says(&["x.json", "this is not a plan"]);
    fs::write(path("y.json"), "{\"schema\": \"kwdb-scale.plan/v9\"}").unwrap();
    case.kwscale(&["--cluster", &cluster, "show", &path("y.json")]).exit(2).says(&["v9"]);

    // Options without effect are rejected before the cluster is contacted.
    for command in ["plan", "check"] {
        case.kwscale(&["--cluster", &cluster, command, "scale-in", "n4", "--certificates", "issue"])
            .exit(2)
            .says(&["--certificates has no effect on a scale-in", "no host joins"]);
    }
    case.kwscale(&["--cluster", &cluster, "plan", "scale-in", "n4", "--wipe-old-data"])
        .exit(2)
        .says(&["--wipe-old-data has no effect on a scale-in"]);
    case.kwscale(&["--cluster", &cluster, "plan", "scale-out", "n4", "--drain", "--batch", "1"])
        .exit(2)
        .says(&["--drain and --batch have no effect on a scale-out", "no node leaves"]);
    case.kwscale(&["plan", "scale-in", "n4", "--batch", "0"]).exit(2).says(&["--batch", "a number of nodes"]);

    case.kwscale(&["--cluster", &cluster, "plan", "-o", "/nonexistent/p.json", "scale-in", "4"])
        .exit(2)
        .says(&["there is no directory /nonexistent"]);
    let host = "[[host]]\nname = \"n1\"\nlisten_addr = \"127.0.0.1:1\"\nlocality = \"region\"\n";
    fs::write(path("tier.toml"), format!("[cluster]\nsecure = false\n{host}")).unwrap();
    case.kwscale(&["--cluster", &path("tier.toml"), "status"]).exit(2).says(&["each tier is key=value"]);

    // Nothing to resume.
    case.kwscale(&["--cluster", &cluster, "resume", "--journal", &path("no-dir")])
        .exit(2)
        .says(&["no-dir: there is no such directory"]);
    case.kwscale(&["--cluster", &cluster, "resume", "--yes"]).exit(2).says(&["no operation to resume"]);

    let none = path("no-kwbase");
    let dir = path("bench");
    for change in ["scale-in", "scale-out"] {
        case.kwscale(&["bench", change, "--kwbase", &none, "--dir", &dir])
            .exit(2)
            .says(&["no-kwbase", "no such program"]);
    }

    invalid_lab_arguments_are_rejected(case, home.path());
    usage_errors_leave_a_running_lab_unchanged(case, home.path());
}

fn invalid_lab_arguments_are_rejected(case: &Case, home: &Path) {
    let path = |name: &str| home.join(name).display().to_string();

    case.kwscale(&["lab", "down", "--dir", &path("no-lab")]).exit(2).says(&["no lab"]);
    case.kwscale(&["lab", "up", "--dir", &home.display().to_string(), "--nodes", "3"])
        .exit(2)
        .says(&["not empty"]);
    case.kwscale(&["lab", "up", "--dir", &path("l"), "--nodes", "3", "--kwbase", &path("no-kwbase")])
        .exit(2)
        .says(&["no-kwbase"]);

    // These fail at once, without waiting for a cluster that cannot start.
    let begun = std::time::Instant::now();
    let other = case.kwscale(&["lab", "up", "--dir", &path("l"), "--nodes", "3", "--kwbase", "/bin/true"]);
    other.exit(2).says(&["/true is no kwbase"]);
    case.kwscale(&["lab", "up", "--dir", &path("l"), "--nodes", "2"]).exit(2).says(&["2 nodes", "3 or more"]);
    assert!(begun.elapsed().as_secs() < 30 && !Path::new(&path("l")).exists());
}

fn usage_errors_leave_a_running_lab_unchanged(case: &Case, home: &Path) {
    let path = |name: &str| home.join(name).display().to_string();
    let lab = case.lab(3, 40, &[]);

    case.kwscale(&["lab", "kill", "--dir", &lab.inside("").display().to_string(), "n9"])
        .exit(2)
        .says(&["n9"]);
    case.kwscale(&["lab", "restart", "--dir", &lab.inside("").display().to_string(), "n1"])
        .exit(2)
        .says(&["runs"]);

    lab.lab("add", &[]);
    let plan = lab.plan(&["scale-out", "n4"]);
    lab.kwscale(&["apply", &plan, "--yes", "--consent", "clear-1"])
        .exit(2)
        .says(&["--consent has no effect"]);

    // Without a terminal, `apply` needs `--yes`.
    lab.kwscale(&["apply", &plan]).exit(2).says(&["--yes"]);

    // A plan that was edited by hand.
    let text =
        fs::read_to_string(&plan).unwrap().replace("\"await_balance\":true", "\"await_balance\":false");
    fs::write(path("edited.json"), text).unwrap();
    lab.kwscale(&["apply", &path("edited.json"), "--yes"]).exit(2).says(&["changed"]);

    // An edited plan with a recomputed id is still refused, because it lacks the verify step.
    let mut careful: kwdb_scale_core::plan::Plan =
        serde_json::from_str(&fs::read_to_string(&plan).unwrap()).unwrap();
    careful.steps.pop();
    careful.id = careful.content_id().unwrap();
    fs::write(path("careful.json"), careful.to_json().unwrap()).unwrap();
    lab.kwscale(&["apply", &path("careful.json"), "--yes"]).exit(3).says(&["breaks rules", "verify"]);

    lab.kwscale(&["observe", "-o", &path("obs.json")]).exit(0);
    let observation: serde_json::Value =
        serde_json::from_str(&fs::read_to_string(path("obs.json")).unwrap()).unwrap();
    assert_eq!(observation["schema"], "kwdb-scale.observation/v1");
    lab.kwscale(&["observe", "-o", "/nonexistent/obs.json"]).exit(2).says(&["/nonexistent/obs.json"]);
    assert_eq!(lab.status().members(), [1, 2, 3]);
}
