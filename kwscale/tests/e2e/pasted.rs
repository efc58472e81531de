//! Simulates an operator who mistypes commands, stops operations, and otherwise only pastes the commands that
//! `kwscale` suggests.

use std::collections::BTreeSet;
use std::fs;

use rustix::process::{Pid, Signal, kill_process};

use crate::printed::{commands, form, forms};
use crate::support::{
    Case, Out, REFUSED, Running, STEP_THAT_EMPTIES_THE_NODE, STOPPED, TestLab, USAGE, copy_from, copy_to,
};

const SPEED: u32 = 40;

/// The forms of suggested commands that change something or wait. These cases paste each of them, and
/// `printed.rs` fails if a message suggests any other.
pub(crate) const CARRIED_OUT: &[&str] = &[
    "apply",
    "apply --consent",
    "apply --journal",
    "lab add --dir",
    "lab down --dir",
    "recommission",
    "recommission --journal",
    "resume",
    "resume --journal",
    "resume --journal --undo",
    "resume --undo",
    "watch",
    "watch --journal",
    INIT_WITHOUT_CERTS,
    INIT_WITH_CERTS,
];
/// The form that `netns.rs` pastes, because only there can a machine be lost.
pub(crate) const RESUME_GONE: &str = "resume --gone --journal";
/// The same from `status`, which speaks of the newest operation.
pub(crate) const RESUME_NEWEST_GONE: &str = "resume --gone";
/// The form that `gone.rs` pastes, because only a repair takes that flag.
pub(crate) const APPLY_WITHOUT_COUNT: &str = "apply --skip-row-count";
const INIT_WITHOUT_CERTS: &str = "init --seed";
const INIT_WITH_CERTS: &str = "init --certs --seed";
/// No `--journal` option.
const DEFAULT_JOURNAL: &[&str] = &[];

/// Each pasted command must work. The scenarios must cover every kind of suggestion that changes something or
/// waits, except the `init` for a secure cluster.
pub(crate) fn suggestions_work_on_an_insecure_cluster(case: &Case) {
    let never_pasted = paste_suggestions_in_every_scenario(case, &[]);
    assert_eq!(never_pasted, [INIT_WITH_CERTS]);
}

/// Each pasted command must work. The scenarios must cover every kind of suggestion that changes something or
/// waits, except the `init` for an insecure cluster.
pub(crate) fn suggestions_work_on_a_secure_cluster(case: &Case) {
    let never_pasted = paste_suggestions_in_every_scenario(case, &["--secure"]);
    assert_eq!(never_pasted, [INIT_WITHOUT_CERTS]);
}

pub(crate) fn suggestions_work_with_deploy_sh(case: &Case) {
    if !crate::netns::can_create_hosts("pasted_suggestions_work_with_deploy_sh") {
        return;
    }

    let speed = 20;
    let (lab, output) = case.lab_up(3, speed, &["--secure", "--hosts", "netns", "--method", "deploy.sh"]);
    let mut operator = Operator::new(case, lab);
    operator.pastes_the_suggestions_of_lab_up(&output);

    // On this secure lab, the suggested scale-out must have `--certificates`.
    assert!(operator.pasted_without_values.contains("plan scale-out --certificates -o"));
}

/// A scale-in is stopped, and its node becomes empty. The operator then plans the scale-in again.
pub(crate) fn suggestions_work_while_an_operation_is_stopped(case: &Case) {
    let mut operator = Operator::new(case, case.lab(4, SPEED, &[]));
    let plan = operator.lab.plan(&["scale-in", "n3", "--redistribution", "off-during"]);

    changed_setting_bars_a_new_plan(&mut operator, &plan);
    new_plan_stops_the_empty_node(&mut operator, &plan);
    superseded_operation_can_only_be_undone(&mut operator);
    refusal_does_not_block_on_a_pipe(case, &operator.lab);
}

fn changed_setting_bars_a_new_plan(operator: &mut Operator<'_>, plan: &str) {
    operator.hold_removal_of_n3();
    let running = operator.lab.start(&["apply", plan, "--yes"]);
    let step_after_setting_and_mark = "[3/";
    operator.interrupts_when(running, "the node is marked", step_after_setting_and_mark);

    let planned = operator.plans_the_stop_of_n3().says(&["cannot begin"]);
    assert_eq!(forms(&planned), ["resume --journal", "resume --journal --undo"], "its setting bars an apply");
    operator.pastes(&planned, "resume --undo");
}

fn new_plan_stops_the_empty_node(operator: &mut Operator<'_>, plan: &str) {
    operator.stops_a_removal(DEFAULT_JOURNAL);
    let other_journal = operator.lab.path("other");
    let refused = operator.lab.kwscale(&["apply", plan, "--yes", "--journal", &other_journal]);
    refused.exit(REFUSED).says(&["what may help"]);

    operator.plans_the_stop_of_n3();
    let occupied = operator.lab.kwscale(&["check", "scale-out", "n3", "--wipe-old-data"]).exit(REFUSED);
    assert!(!commands(&occupied).is_empty(), "an empty node runs there, and a command stops it");

    // The name of this plan file looks like an option.
    let command =
        format!("kwscale plan scale-in 3 --output=-x.json --cluster {}", operator.lab.cluster_file());
    let planned = operator.runs(&command);
    operator.pastes(&planned, "apply");

    let stopped_removal = operator.lab.kwscale(&["history", "2"]).exit(0);
    operator.pastes(&stopped_removal, "resume");
}

fn superseded_operation_can_only_be_undone(operator: &mut Operator<'_>) {
    // Create the journal of an earlier attempt at the last plan, interrupted after its first record.
    let last = operator.lab.kwscale(&["history", "3", "--format", "json"]).exit(0).json();
    let journal = last["journal"].as_str().unwrap();
    let id = last["id"].as_str().unwrap();
    let first_record = fs::read_to_string(journal).unwrap().lines().next().unwrap().to_owned();
    let earlier_year = "2020";
    let older = journal.replace(id, &format!("{earlier_year}{}", &id["YYYY".len()..]));
    fs::write(&older, first_record + "\n").unwrap();

    let superseded = operator.lab.kwscale(&["history", earlier_year]).exit(0).says(&["has superseded it"]);
    assert_eq!(forms(&superseded), ["resume --journal --undo"]);
    operator
        .lab
        .kwscale(&["resume", "--yes", "--journal", &older])
        .exit(REFUSED)
        .says(&["has superseded it"]);
    operator.pastes(&superseded, "resume --undo");
}

fn refusal_does_not_block_on_a_pipe(case: &Case, lab: &TestLab<'_>) {
    let pipe = lab.path("pipe");
    case.paste(&format!("mkfifo {pipe}")).exit(0);

    let unknown_node = "9";
    lab.kwscale(&["plan", "scale-in", unknown_node, "-o", &pipe]).exit(REFUSED);
}

/// An undo fails and is resumed. Then a scale-out is stopped, and its plan is applied again.
pub(crate) fn suggestions_work_after_a_failed_undo_or_repeated_apply(case: &Case) {
    let mut operator = Operator::new(case, case.lab(4, SPEED, &["--ranges", "10"]));

    failed_undo_is_resumed(&mut operator);
    repeated_apply_points_to_the_stopped_operation(&mut operator);
}

fn failed_undo_is_resumed(operator: &mut Operator<'_>) {
    operator.stops_a_removal(DEFAULT_JOURNAL);
    operator.lab.set_control("command-line");
    let program = format!("program = \"{}\"", operator.lab.kwbase().display());
    let missing = "program = \"/nonexistent/kwbase\"";
    operator.lab.rewrite(|text| text.replace(&program, missing));

    let failed = operator.lab.kwscale(&["recommission", "3"]).says(&["the undo stopped"]);
    assert_eq!(forms(&failed), ["resume"]);

    operator.lab.rewrite(|text| text.replace(missing, &program));
    operator.pastes(&failed, "resume").says(&["undone"]);
}

fn repeated_apply_points_to_the_stopped_operation(operator: &mut Operator<'_>) {
    operator.lab.lab_command("add", &[]);
    let plan = operator.lab.plan(&["scale-out", "n5"]);
    operator.lab.hold(copy_to(5));
    let running = operator.lab.start(&["apply", &plan, "--yes"]);
    operator.interrupts_when(running, "the node has joined", "every range to have its replicas");
    operator.lab.release();

    let refused = operator.lab.kwscale(&["apply", &plan, "--yes"]).exit(REFUSED).says(&["comes first"]);
    assert!(!refused.stdout.contains("make the plan again"), "the stopped operation comes first");
    operator.pastes(&refused, "resume --undo").says(&["stays a member"]);
}

/// Runs every scenario on a lab with these options. Returns the forms in `CARRIED_OUT` that were never
/// pasted.
fn paste_suggestions_in_every_scenario(case: &Case, options: &[&str]) -> Vec<&'static str> {
    let (lab, up) = case.lab_up(3, SPEED, options);
    let mut operator = Operator::new(case, lab);

    operator.describes_the_cluster();
    operator.pastes_the_suggestions_of_lab_up(&up);

    operator.undoes_twice_then_resumes(DEFAULT_JOURNAL);
    operator.undoes_twice_then_resumes(&["--journal", &operator.lab.path("other journals")]);
    operator.loses_the_emptied_node();
    operator.loses_the_mark();
    operator.is_offered_the_spare();

    operator.pastes(&up, "lab down");
    assert!(!operator.lab.inside("").exists());
    CARRIED_OUT.iter().copied().filter(|form| !operator.pasted_without_values.contains(*form)).collect()
}

struct Operator<'a> {
    case: &'a Case,
    lab: TestLab<'a>,
    pasted_without_values: BTreeSet<String>,
}

impl<'a> Operator<'a> {
    fn new(case: &'a Case, lab: TestLab<'a>) -> Self {
        Self { case, lab, pasted_without_values: BTreeSet::new() }
    }

    /// Pastes the last suggested command in `out` that starts with `begins`, and asserts success. A command
    /// with `--undo` matches only if `begins` ends with it.
    #[track_caller]
    fn pastes(&mut self, out: &Out, begins: &str) -> Out {
        let verb = begins.trim_end_matches(" --undo");
        let wants_undo = begins.ends_with(" --undo");
        let is_wanted = |line: &&str| form(line).starts_with(verb) && line.contains(" --undo") == wants_undo;

        let command = commands(out).into_iter().rfind(is_wanted);
        self.runs(command.unwrap_or_else(|| panic!("`{}` printed no `{begins}`", out.line)))
    }

    #[track_caller]
    fn runs(&mut self, command: &str) -> Out {
        self.runs_after("", command)
    }

    /// Runs a command, prefixed with the shell text `before`. Retries `plan` and `check` while the cluster
    /// recovers from the last change.
    #[track_caller]
    fn runs_after(&mut self, before: &str, command: &str) -> Out {
        self.pasted_without_values.insert(form(command));
        let line = format!("{before}{command}");
        let may_retry = command.starts_with("kwscale plan ") || command.starts_with("kwscale check ");

        let mut last = None;
        self.case.until("the cluster has settled", 60, || {
            let out = self.case.paste_and_confirm(&self.lab.path(""), &line);
            let is_final = !may_retry || out.code != Some(REFUSED);
            last = Some(out);
            is_final
        });
        last.unwrap().exit(0)
    }

    /// Waits until node 3 is empty but running, then pastes the `plan` command that `check` suggests.
    fn plans_the_stop_of_n3(&mut self) -> Out {
        self.lab.release();
        self.case.until("it is empty", 120, || self.lab.status().0["removed_running"][0] == 3);
        let status = self.lab.kwscale(&["status"]).exit(0).says(&["continue with"]);
        assert!(
            !status.stdout.contains("stop its process"),
            "the stopped operation does that, after its hooks"
        );

        let checked = self.lab.kwscale(&["check", "scale-in", "3", "--wait-healthy", "2m"]).exit(0);
        self.pastes(&checked, "plan")
    }

    #[track_caller]
    fn mistypes(&self, words: &[&str], journal: &[&str]) -> Out {
        self.lab.kwscale(&[words, journal].concat()).exit(USAGE)
    }

    /// Passes `kwbase`'s connection flags to `status`, then pastes the suggested `init` and `status`.
    fn describes_the_cluster(&mut self) {
        let host = format!("--host={}", self.lab.status().0["gateway"].as_str().unwrap());
        let certs = self.lab.inside("certs");
        let security =
            if certs.exists() { format!("--certs-dir={}", certs.display()) } else { "--insecure".to_owned() };

        let tip =
            self.lab.kwscale_with(&self.lab.path("new.toml"), &["status", &host, &security]).exit(USAGE);
        let written = self.pastes(&tip, "init");
        self.pastes(&written, "status").says(&["member"]);
    }

    /// Runs the commands that `lab up` suggests, except `lab down`.
    fn pastes_the_suggestions_of_lab_up(&mut self, up: &Out) {
        let export = up.stderr.lines().find(|line| line.contains("export ")).unwrap();
        let suggested = commands(up);
        let (_lab_down, others) = suggested.split_last().unwrap();

        for command in others {
            self.runs_after(&format!("{export}; "), command);
        }
        assert_eq!(self.lab.status().members(), [1, 2, 4], "the suggestions add n4 and remove n3");
    }

    /// Adds n3 again, undoes its removal with `recommission` and with `resume --undo`, and finally removes
    /// it. `journal` is appended to every typed command.
    fn undoes_twice_then_resumes(&mut self, journal: &[&str]) {
        let members = self.adds_n3_again();

        let stopped = self.stops_a_removal(journal);
        self.pastes(&stopped, "recommission").says(&["the stopped operation was undone"]);
        assert_eq!(self.lab.status().members(), members);

        self.stops_a_removal(journal);
        self.lab
            .kwscale(&[&["status"], journal].concat())
            .exit(0)
            .says(&["on request, without an undo", "undo with"]);
        let tip = self.mistypes(&["undo"], journal);
        self.pastes(&tip, "resume --undo").says(&["undone"]);
        assert_eq!(self.lab.status().members(), members);

        self.resumes_a_detached_removal(journal);
        let tip = self.mistypes(&["history", "nonsense"], journal);
        self.pastes(&tip, "history").says(&["undone"]);
    }

    fn resumes_a_detached_removal(&mut self, journal: &[&str]) {
        self.plans_a_removal();
        let plan = self.lab.path("plan.json");
        let apply = [&["apply", &plan, "--yes"], journal].concat();
        let detached = self.lab.kwscale(&[&apply[..], &["--detach"]].concat()).exit(0);
        self.stops_the_detached(&detached);

        let refused = self.lab.kwscale(&apply).exit(REFUSED).says(&["comes first"]);
        assert!(!refused.stdout.contains("make the plan again"), "a new plan would be refused");
        self.lab.release();
        self.pastes(&refused, "resume").says(&["done in"]);
        assert_eq!(self.lab.status().members(), [1, 2, 4]);
        self.pastes(&detached, "watch").says(&["scale-in of n3"]);
    }

    /// The node of a stopped scale-in becomes empty and dies. The operation can then be resumed, but not
    /// undone.
    fn loses_the_emptied_node(&mut self) {
        let node = *self.adds_n3_again().last().unwrap();
        self.stops_a_removal(DEFAULT_JOURNAL);
        self.lab.release();
        self.case.until("it is empty", 120, || self.lab.status().0["removed_running"][0] == node);
        self.lab.lab_command("kill", &["n3"]);
        self.case.until("it is removed", 60, || self.lab.status().class(node) == "removed");

        let status = self.lab.kwscale(&["status"]).exit(0);
        self.assert_only_suggestion("resume");
        self.lab
            .kwscale(&["recommission", "n3"])
            .exit(REFUSED)
            .says(&["is removed", "plan scale-out n3 --wipe-old-data"]);
        self.pastes(&status, "resume").says(&["done in"]);
    }

    /// A colleague with another journal directory recommissions the node of a stopped scale-in. The operation
    /// can then be undone, but not resumed.
    fn loses_the_mark(&mut self) {
        let node = self.adds_n3_again().last().unwrap().to_string();
        self.stops_a_removal(DEFAULT_JOURNAL);
        let journal = ["--journal", &self.lab.path("of a colleague")];
        let tip = self.mistypes(&["node", "recommission", &node, "--host=n1"], &journal);
        self.pastes(&tip, "recommission");

        self.assert_only_suggestion("resume --undo");
        let status = self.lab.kwscale(&["status"]).exit(0).says(&["it cannot be resumed"]);
        self.pastes(&status, "resume --undo").says(&["undone"]);

        self.lab.release();
        let tips = self.mistypes(&["decommission", &node, "--insecure", "--host=n1"], &journal);
        self.pastes(&tips, "plan");
        self.pastes(&tips, "apply");
        assert_eq!(self.lab.status().members(), [1, 2, 4]);
    }

    #[track_caller]
    fn assert_only_suggestion(&self, only: &str) {
        for words in [&["status"][..], &["watch"], &["history", "--format", "json"]] {
            let out = self.lab.kwscale(words);
            assert_eq!(forms(&out), [only], "{}", out.line);
        }
    }

    /// A scale-in would leave too few members, so the refusal suggests a replacement with the spare host,
    /// which has old data.
    fn is_offered_the_spare(&mut self) {
        let plan = self.lab.path("swap.json");
        let remove = ["plan", "scale-in", "n4", "--drain", "-o", &plan];

        let with_store_of_n1 = self.lab.edited("stranger.toml", |text| text.replace("n3/store", "n1/store"));
        let refused = self.lab.kwscale_with(&with_store_of_n1, &remove).exit(REFUSED);
        assert_eq!(commands(&refused), [""; 0], "no option makes n3 fit");
        fs::remove_file(with_store_of_n1).unwrap();

        let refused =
            self.lab.kwscale(&remove).exit(REFUSED).says(&["replace n4 --with n3 --drain --wipe-old-data"]);
        let planned = self.pastes(&refused, "plan");
        assert_eq!(forms(&planned), ["apply --consent"]);

        let refused = self.lab.kwscale(&["check", "scale-out", "n3"]).exit(REFUSED);
        self.pastes(&refused, "plan scale-out");
    }

    /// Adds n3 again with its old data moved aside. Returns the ids of the members.
    fn adds_n3_again(&mut self) -> Vec<u64> {
        let tip = self.mistypes(&["add", "n3", "--wipe-old-data"], DEFAULT_JOURNAL);
        let planned = self.pastes(&tip, "plan");
        self.pastes(&planned, "apply");
        let members = self.lab.status().members();
        assert_eq!(members.len(), 4, "n3 must have joined n1, n2 and n4");
        members
    }

    fn hold_removal_of_n3(&self) {
        // An earlier removal may have emptied it.
        let has_replicas =
            |node: &&serde_json::Value| node["host"] == "n3" && node["replicas"].as_u64() > Some(3);
        let mut id = None;
        self.case.until("n3 has replicas", 60, || {
            let status = self.lab.status();
            id = status.0["nodes"]
                .as_array()
                .unwrap()
                .iter()
                .find(has_replicas)
                .and_then(|node| node["id"].as_u64());
            id.is_some()
        });
        self.lab.hold(copy_from(id.unwrap() as u32));
    }

    fn plans_a_removal(&mut self) {
        self.hold_removal_of_n3();
        let tip = self.mistypes(&["remove", "--node", "n3"], DEFAULT_JOURNAL);
        self.pastes(&tip, "plan");
    }

    fn stops_a_removal(&mut self, journal: &[&str]) -> Out {
        self.plans_a_removal();
        let running = self.lab.start(&[&["apply", &self.lab.path("plan.json"), "--yes"], journal].concat());
        self.interrupts_when(running, "the node is marked", STEP_THAT_EMPTIES_THE_NODE)
    }

    /// Presses Ctrl-C once the command has printed `step`, and asserts that the operation stops.
    #[track_caller]
    fn interrupts_when(&self, running: Running, what: &str, step: &str) -> Out {
        self.case.until(what, 60, || running.stderr().contains(step));
        self.lab.await_gate();
        running.signal(Signal::INT);
        running.end(self.case).exit(STOPPED)
    }

    fn stops_the_detached(&self, detached: &Out) {
        let (_, pid_and_log) = detached.stdout.split_once("as process ").unwrap();
        let (pid, log) = pid_and_log.split_once(", and logs to ").unwrap();
        let has_logged = |text: &str| fs::read_to_string(log.trim()).unwrap().contains(text);

        self.case.until("the node is marked", 60, || has_logged(STEP_THAT_EMPTIES_THE_NODE));
        kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::TERM).unwrap();
        self.case.until("it has stopped", 60, || has_logged("continue with:"));
    }
}
