//! Two machines that share nothing but a store in PostgreSQL.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;

use self::Machine::{A, B};
use crate::postgres::{PASSWORD, Postgres};
use crate::support::{
    Case, Gate, Out, REFUSED, REPLICAS_LEFT, Running, STEP_THAT_EMPTIES_THE_NODE, STOPPED, TestLab, USAGE,
    copy_from,
};

const SOUTH_SPEED: u32 = 20;

/// A lab with a configuration for each of two machines.
struct Site<'a> {
    case: &'a Case,
    lab: TestLab<'a>,
    server: Postgres,
    file_of_a: String,
    file_of_b: String,
}

#[derive(Clone, Copy)]
enum Machine {
    A,
    B,
}

struct LabOptions {
    nodes: u32,
    ranges: u32,
    control: Option<&'static str>,
}

/// Returns the configuration `text` with a local `journal` directory, and the store `north` at `address`.
pub(crate) fn with_store(text: &str, journal: &str, address: &str) -> String {
    let others = Vec::from_iter(text.lines().filter(|line| !line.starts_with("journal = "))).join("\n");
    let store = format!(
        r#"
[store]
name = "north"
address = "{address}"
password_file = "password"
tls = false
"#
    );
    others.replacen("[cluster]", &format!("[cluster]\njournal = \"{journal}\""), 1) + &store
}

impl<'a> Site<'a> {
    fn new(case: &'a Case, options: LabOptions) -> Option<Self> {
        let server = Postgres::start()?;
        let lab = case.gated_lab(options.nodes, &["--ranges", &options.ranges.to_string()]);
        fs::write(lab.inside("password"), PASSWORD).unwrap();
        if let Some(control) = options.control {
            lab.set_control(control);
        }

        let [file_of_a, file_of_b] = ["a", "b"].map(|name| {
            lab.edited(&format!("{name}.toml"), |text| with_store(&text, name, &server.address()))
        });
        Some(Self { case, lab, server, file_of_a, file_of_b })
    }

    fn cluster_file(&self, machine: Machine) -> &str {
        match machine {
            A => &self.file_of_a,
            B => &self.file_of_b,
        }
    }

    fn on(&self, machine: Machine, args: &[&str]) -> Out {
        self.lab.kwscale_with(self.cluster_file(machine), args)
    }

    fn start(&self, machine: Machine, args: &[&str]) -> Running {
        self.case.start(&[&["--cluster", self.cluster_file(machine)], args].concat(), &[])
    }

    fn apply_until(&self, plan: &str, words: &str, gate: Gate) -> Running {
        self.lab.hold(gate);
        let mut applying = self.start(A, &["apply", plan, "--yes"]);
        applying.await_words(self.case, words);
        self.lab.await_gate();
        applying
    }

    /// Resumes as soon as the lease of the last holder has ended.
    fn take_over(&self, machine: Machine) -> Running {
        self.on(machine, &["resume", "--yes"]).exit(REFUSED).says(&["another operation"]);
        self.await_end_of_lease(machine);
        self.start(machine, &["resume", "--yes"])
    }

    fn await_end_of_lease(&self, machine: Machine) {
        // Ask the store, because a holder that has published no event yet has no progress either.
        const HOLDERS: &str = "SELECT count(*) FROM kwscale_lock WHERE renewed_until > clock_timestamp()";
        self.case.until("the lease ends", 30, || self.server.sql(HOLDERS).trim() == "0");

        let status = self.on(machine, &["status", "--format", "json"]).json();
        assert!(status["running"].is_null(), "{status}");
    }

    fn history_results(&self, machine: Machine) -> Vec<String> {
        let history = self.on(machine, &["history", "--format", "json"]).exit(0).json();
        let operations = history["operations"].as_array().unwrap().iter();
        operations.map(|operation| operation["result"].as_str().unwrap().to_owned()).collect()
    }
}

pub(crate) fn store_lets_another_machine_watch_pause_and_resume(case: &Case) {
    let Some(site) = Site::new(case, LabOptions { nodes: 6, ranges: 100, control: None }) else { return };
    site.on(B, &["watch"]).exit(USAGE).says(&["none is recorded in the store"]);

    // Machine A applies the plan, and machine B watches and pauses it.
    let plan = site.lab.plan(&["scale-in", "6", "--pace", "server"]);
    let applying = site.apply_until(&plan, REPLICAS_LEFT, copy_from(6));
    let mut watching = site.start(B, &["watch"]);
    watching.await_words(case, REPLICAS_LEFT);
    site.on(B, &["status"]).exit(0).says(&["scale-in of n6", "replicas left", "schema public"]);
    site.on(B, &["apply", &plan, "--yes"]).exit(REFUSED).says(&["another operation is running"]);

    site.on(B, &["pause"]).exit(0).says(&["balancing is off since"]);
    applying.end(case).exit(STOPPED).says(&["paused"]);
    watching.end(case).exit(STOPPED).says(&["paused"]);
    assert!(!site.lab.status().is_decommissioning(6));

    // B resumes it, and outlasts a restart of the store.
    let journal = site.on(B, &["status", "--format", "json"]).json()["last"]["journal"].clone();
    let mut resuming = site.start(B, &["resume", "--yes", "--journal", journal.as_str().unwrap()]);
    resuming.await_words(case, REPLICAS_LEFT);
    site.server.down();
    sleep(Duration::from_secs(3));
    site.server.up();
    site.lab.release();

    resuming.end(case).exit(0);
    assert_eq!(site.history_results(A), ["done"]);
    assert_eq!(site.lab.status().members(), [1, 2, 3, 4, 5]);

    cluster_is_refused_as_its_own_store(&site);
}

fn cluster_is_refused_as_its_own_store(site: &Site<'_>) {
    let kwdb = site.lab.status().0["gateway"].as_str().unwrap().to_owned();
    for address in [kwdb.clone(), kwdb.replace("127.0.0.1", "localhost")] {
        let file = site.lab.edited("kwdb.toml", |text| with_store(&text, "a", &address));
        let out = site.lab.kwscale_with(&file, &["history"]).says(&["would fail just when"]);
        assert_ne!(out.code, Some(0));
    }
}

pub(crate) fn store_lets_another_machine_replace_a_killed_or_frozen_one(case: &Case) {
    let Some(site) = Site::new(case, LabOptions { nodes: 6, ranges: 200, control: None }) else { return };
    let plan = site.lab.plan(&["scale-in", "6", "--pace", "server"]);
    let on_a = site.apply_until(&plan, REPLICAS_LEFT, copy_from(6));

    // Machine A has extended its lock for the decommission call. Wait until that extension is over, so that
    // the lock expires soon after A is killed.
    case.until("the lock is no longer extended", 30, || {
        site.server.sql("SELECT extended_until <= renewed_until FROM kwscale_lock").trim() == "t"
    });

    // A is killed, and B takes over.
    on_a.signal(Signal::KILL);
    let mut on_b = site.take_over(B);
    on_b.await_words(case, REPLICAS_LEFT);

    // B freezes, and A takes over. B stops when it wakes up.
    on_b.signal(Signal::STOP);
    let mut again_on_a = site.take_over(A);
    again_on_a.await_words(case, REPLICAS_LEFT);
    on_b.signal(Signal::CONT);
    on_b.end(case).exit(STOPPED).says(&["another process has taken over the lock"]);

    // All three processes have worked on one operation, which can still be paused and undone.
    site.on(B, &["pause"]).exit(0);
    again_on_a.end(case).exit(STOPPED);
    site.on(B, &["resume", "--undo", "--yes"]).exit(0);
    assert_eq!(site.history_results(A), ["undone"]);
}

/// If a member fails while five nodes shrink to four, KWDB removes live replicas. The guard of a scale-in
/// prevents that by recommissioning the leaving node. A repair is the removal of a dead node with `--gone`.
pub(crate) fn store_outage_prevents_neither_the_guard_nor_a_repair(case: &Case) {
    // Without the admin RPC, real ranges shrink slowly enough.
    let options = LabOptions { nodes: 5, ranges: 40, control: Some("command-line") };
    let Some(site) = Site::new(case, options) else { return };
    site.lab.wait_until_members_know_all_stores();

    let plan = site.lab.plan(&["scale-in", "5", "--pace", "server"]);
    let applying = site.apply_until(&plan, STEP_THAT_EMPTIES_THE_NODE, Gate::Shrink);

    // The store fails, and then a member. The guard acts although it cannot write to the journal.
    site.server.down();
    site.lab.lab_command("kill", &["n2"]);
    applying.end(case).exit(STOPPED).says(&["could not record", "n5 (node 5) was recommissioned"]);
    assert!(!site.lab.status().is_decommissioning(5));
    site.lab.release();

    start_and_kill_a_repair_without_the_store(&site, &plan);

    site.server.up();
    site.await_end_of_lease(B);
    interrupted_repair_comes_first(&site, &plan);
}

/// Without the store, only a repair may run, and it needs a local journal.
fn start_and_kill_a_repair_without_the_store(site: &Site<'_>, ordinary_plan: &str) {
    site.on(B, &["status"]).exit(0).says(&["last operation: unknown", "--journal DIR"]);
    let local_journal = site.lab.inside("b").display().to_string();
    site.on(B, &["apply", ordinary_plan, "--yes", "--journal", &local_journal])
        .exit(REFUSED)
        .says(&["only for removing dead nodes"]);

    let repair = site.lab.path("repair.json");
    site.on(B, &["plan", "scale-in", "2", "--gone", "-o", &repair, "--wait-healthy", "90s"]).exit(0);
    let without_journal = site.on(B, &["apply", &repair, "--yes"]).says(&["--journal DIR"]);
    assert_ne!(without_journal.code, Some(0));

    site.lab.hold(copy_from(2));
    let mut repairing = site.start(B, &["apply", &repair, "--yes", "--journal", &local_journal]);
    let second_step = "[2/";
    repairing.await_words(site.case, second_step);
    repairing.signal(Signal::KILL);
    repairing.end(site.case);
    site.lab.release();
    site.on(B, &["status"]).exit(0).says(&["has not ended", "kwscale resume"]);
}

fn interrupted_repair_comes_first(site: &Site<'_>, ordinary_plan: &str) {
    site.on(B, &["apply", ordinary_plan, "--yes"]).exit(REFUSED).says(&["only this machine has its journal"]);
    assert_eq!(site.history_results(B), ["cut_off", "cut_off"], "the repair and the scale-in");

    site.on(B, &["resume", "--yes"]).exit(0);
    assert_eq!(site.lab.status().members(), [1, 3, 4, 5]);
}

/// Two clusters, north and south, use one store. By mistake, both are configured with the name "north" in it.
pub(crate) fn store_of_another_cluster_is_left_alone(case: &Case) {
    let Some(north) = Site::new(case, LabOptions { nodes: 4, ranges: 20, control: None }) else { return };
    let south = case.lab(4, SOUTH_SPEED, &["--ranges", "5"]);
    let south_plan = south.plan(&["scale-in", "4"]);

    // Give south the password, the address and the name that north uses for the store.
    fs::write(south.inside("password"), PASSWORD).unwrap();
    let journal_directory = "south";
    south.rewrite(|text| with_store(&text, journal_directory, &north.server.address()));

    let plan = north.lab.plan(&["scale-in", "4", "--pace", "server"]);
    let applying = north.apply_until(&plan, REPLICAS_LEFT, copy_from(4));

    south_is_told_to_choose_another_name(&south, &south_plan);
    repair_needs_neither_the_name_nor_norths_lock(case, &south);
    norths_members_do_not_stand_in_for_souths(&south);
    assert_eq!(north.history_results(B), ["running"]);

    // A configuration that spells north's addresses differently may pause it, because the cluster id matches.
    let third_journal_directory = "c";
    let alias = north.lab.edited("alias.toml", |text| {
        with_store(&text.replace("127.0.0.1", "localhost"), third_journal_directory, &north.server.address())
    });
    north.lab.kwscale_with(&alias, &["pause", "--yes"]).exit(0);
    applying.end(case).exit(STOPPED).says(&["paused"]);
}

fn south_is_told_to_choose_another_name(south: &TestLab<'_>, plan: &str) {
    const CURE: &str = "choose another name";

    for command in [
        &["pause", "--yes"][..],
        &["resume", "--yes"],
        &["history"],
        &["check", "scale-in", "4"],
        &["apply", plan, "--yes"],
    ] {
        south.kwscale(command).exit(REFUSED).says(&[CURE]);
    }

    south.kwscale(&["status"]).exit(0).says(&[CURE]);
    assert!(south.status().0["running"].is_null());
}

fn repair_needs_neither_the_name_nor_norths_lock(case: &Case, south: &TestLab<'_>) {
    south.wait_until_members_know_all_stores();
    south.lab_command("kill", &["n4"]);
    case.until("n4 is dead", 60, || south.try_status().is_some_and(|status| status.class(4) == "dead"));

    south.change(&["scale-in", "4", "--gone"]);
}

fn norths_members_do_not_stand_in_for_souths(south: &TestLab<'_>) {
    fs::remove_dir_all(south.inside("south")).unwrap();
    for host in ["n1", "n2", "n3"] {
        south.lab_command("kill", &[host]);
    }

    for command in [&["status"][..], &["check", "scale-in", "3"]] {
        south.kwscale(command).exit(REFUSED).says(&["cannot be read"]);
    }

    // The configured id shows whose store it is, even while no node answers.
    south
        .kwscale(&["pause", "--yes"])
        .exit(REFUSED)
        .says(&["the store's name belongs to cluster", "choose another name"]);
}
