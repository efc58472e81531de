//! Scale-outs that issue certificates for the new host. Each new host has its own certificate directory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Case, Out, REFUSED, Running, TestLab, USAGE};

const SPEED: u32 = 40;
/// The time by which `slow-kwbase` delays a certificate.
const DELAY_SECS: u64 = 3;
const FILES: [&str; 5] = ["ca.crt", "client.root.crt", "client.root.key", "node.crt", "node.key"];

/// A secure lab with a `[certificates]` table, and a directory for `kwscale`'s temporary files.
struct Scene<'a> {
    lab: TestLab<'a>,
    temp: PathBuf,
    case: &'a Case,
}

impl<'a> Scene<'a> {
    fn new(case: &'a Case) -> Self {
        let lab = case.lab(3, SPEED, &["--secure", "--ranges", "4"]);
        let temp = PathBuf::from(lab.path("temp"));
        fs::create_dir(&temp).unwrap();

        // A kwbase wrapper that delays `create-client` while `be-slow` exists, so that the test can interrupt
        // it.
        let slow = lab.path("slow-kwbase");
        let text = format!(
            r#"#!/bin/sh
[ "$2" != create-client ] || [ ! -e '{be_slow}' ] || {{ touch '{be_slow}.seen'; sleep {DELAY_SECS}; }}
exec '{kwbase}' "$@"
"#,
            be_slow = lab.path("be-slow"),
            kwbase = lab.kwbase().display()
        );
        kwdb_scale_sim::programs::write_program(&slow, &text, 0o755).unwrap();
        Self { lab, temp, case }
    }

    fn add_host_with_certs_dir(&self) -> PathBuf {
        let name = self.lab.lab_command("add", &[]).stdout.trim().to_owned();
        let dir = self.lab.inside(&format!("{name}-certs"));
        self.lab.rewrite(|text| format!("{text}certs_dir = \"{}\"\n", dir.display()));
        dir
    }

    /// Writes a configuration in which n1 issues certificates with `ca_key`. Returns its path.
    fn configure_ca_key(&self, ca_key: &Path) -> String {
        let table = format!(
            r#"
[certificates]
ca_host = "n1"
ca_key = "{ca_key}"
program = "{program}"
names = ["db.example.com"]
"#,
            ca_key = ca_key.display(),
            program = self.lab.path("slow-kwbase")
        );
        self.lab.edited("issuing.toml", |text| format!("{text}{table}"))
    }

    /// Configures the CA key to be on the machine that runs `kwscale`.
    fn configure_issuing_locally(&self) {
        let file = self.configure_issuing();
        let text = fs::read_to_string(&file).unwrap();
        let without_ca_host = text.replace("ca_host = \"n1\"\n", "");
        assert_ne!(text, without_ca_host);
        fs::write(&file, without_ca_host).unwrap();
    }

    fn configure_issuing(&self) -> String {
        self.configure_ca_key(&self.lab.inside("certs/ca.key"))
    }

    fn start(&self, args: &[&str]) -> Running {
        let file = self.lab.inside("issuing.toml").display().to_string();
        let args = [&["--cluster", &file], args].concat();
        self.case.start(&args, &[("TMPDIR", self.temp.to_str().unwrap())])
    }

    fn kwscale(&self, args: &[&str]) -> Out {
        self.start(args).end(self.case)
    }

    fn plan_scale_out(&self, method: &str, host: &str) -> String {
        let plan = self.lab.path("plan.json");
        let write_plan = ["plan", "-o", &plan, "--wait-healthy", "90s"];
        let change = ["--certificates", method, "scale-out", host, "--no-await-balance"];
        self.kwscale(&[write_plan, change].concat()).exit(0);
        plan
    }

    /// Applies a plan, and kills `kwscale` while it issues certificates.
    fn kill_while_issuing(&self, plan: &str) {
        let slow = self.lab.path("be-slow");
        let seen = self.lab.path("be-slow.seen");
        fs::write(&slow, "").unwrap();

        let mut running = self.start(&["apply", plan, "--yes"]);
        self.case.until("certificates are made", 60, || {
            running.assert_running();
            Path::new(&seen).exists()
        });
        running.signal(Signal::KILL);
        drop(running);

        fs::remove_file(&slow).unwrap();
        fs::remove_file(&seen).unwrap();
    }

    /// Asserts that no temporary files remain, locally or beside `dir`, and that `dir` has no CA key.
    fn assert_nothing_left(&self, dir: &Path) {
        let names = |dir: &Path| -> Vec<String> {
            let entries = fs::read_dir(dir).into_iter().flatten();
            entries.map(|e| e.unwrap().file_name().into_string().unwrap()).collect()
        };
        assert_eq!(names(&self.temp), Vec::<String>::new(), "in the temporary directory");

        let own = dir.file_name().unwrap().to_str().unwrap();
        for name in names(dir.parent().unwrap()).iter().filter(|n| n.starts_with(own)) {
            assert!(name == own || name.contains(".old-"), "{name} is left");
        }
        assert!(!dir.join("ca.key").exists(), "the CA's key was left on the new host");
    }

    fn assert_installed(&self, dir: &Path) {
        self.assert_nothing_left(dir);

        for name in FILES {
            let mode = permissions(dir.join(name));
            assert_eq!(mode, if name.ends_with(".key") { 0o600 } else { 0o644 }, "{name}");
        }
        assert_eq!(permissions(dir), 0o700);

        let flag = format!("--certs-dir={}", dir.display());
        let listed = self.case.run(&self.lab.kwbase(), &["cert", "list", &flag]).exit(0);
        listed.says(&["db.example.com", "127.0.0.1", "user: root"]);
    }
}

fn permissions(path: impl AsRef<Path>) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn chmod(path: impl AsRef<Path>, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// `--certificates issue` signs the new host's certificates where the CA's key is. `--certificates archive`
/// copies that key to the new host instead.
pub(crate) fn scale_out_issues_certificates_and_leaves_no_temporary_files(case: &Case) {
    let scene = Scene::new(case);
    let n4_certs = scene.add_host_with_certs_dir();
    let other_ca = scene.lab.path("other");

    // The first step also creates a foreign CA in the directory `other_ca`.
    missing_or_foreign_ca_is_refused(&scene, &other_ca);
    key_of_another_ca_is_refused(&scene, &other_ca);
    missing_program_is_refused_only_for_issue(&scene);
    assert!(!n4_certs.exists(), "plans and checks must not create the directory");

    issue_moves_foreign_files_aside(&scene, &n4_certs, &other_ca);
    archive_copies_the_ca_key(&scene);
    killed_issue_is_undone_or_resumed(&scene);
    next_operation_cleans_up_after_a_killed_one(&scene);
    shared_certificate_directory_is_refused(&scene);
}

/// Leaves a second CA in the directory `other_ca`.
fn missing_or_foreign_ca_is_refused(scene: &Scene<'_>, other_ca: &str) {
    let plan_issue = ["plan", "--certificates", "issue", "scale-out", "n4"];
    scene.lab.kwscale(&plan_issue).exit(REFUSED).says(&["certificates-authority", "cure"]);

    let dir = format!("--certs-dir={other_ca}");
    let key = format!("--ca-key={other_ca}/ca.key");
    scene.case.run(&scene.lab.kwbase(), &["cert", "create-ca", &dir, &key]).exit(0);
    scene.configure_ca_key(&Path::new(other_ca).join("ca.key"));
    scene.kwscale(&plan_issue).exit(REFUSED).says(&["not the one that the cluster trusts", "cure"]);

    scene.configure_ca_key(&scene.lab.inside("certs/no.key"));
    scene.kwscale(&plan_issue).exit(REFUSED).says(&["cannot be read"]);
}

fn key_of_another_ca_is_refused(scene: &Scene<'_>, other_ca: &str) {
    fs::copy(format!("{other_ca}/ca.key"), scene.lab.inside("certs/other.key")).unwrap();
    scene.configure_ca_key(&scene.lab.inside("certs/other.key"));

    // Comparing the key with the certificate needs openssl on the host.
    if std::process::Command::new("openssl").arg("version").output().is_ok() {
        scene
            .kwscale(&["check", "--certificates", "issue", "scale-out", "n4"])
            .exit(REFUSED)
            .says(&["certificates-authority", "its key does not match its certificate"]);
    }

    fs::remove_file(scene.lab.inside("certs/other.key")).unwrap();
}

fn missing_program_is_refused_only_for_issue(scene: &Scene<'_>) {
    let file = scene.configure_issuing();
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("slow-kwbase", "no-kwbase")).unwrap();

    scene.kwscale(&["check", "--certificates", "issue", "scale-out", "n4"]).exit(REFUSED).says(&[
        "certificates-authority",
        "no-kwbase: the program is not there",
        "[certificates]",
    ]);
    scene.kwscale(&["check", "--certificates", "archive", "scale-out", "n4"]).exit(0);
}

/// `issue` creates the certificates on the host with the CA key. Another CA's files on the new host are
/// moved aside.
fn issue_moves_foreign_files_aside(scene: &Scene<'_>, n4_certs: &Path, other_ca: &str) {
    scene.configure_issuing();
    fs::create_dir(n4_certs).unwrap();
    chmod(n4_certs, 0o700);
    fs::copy(format!("{other_ca}/ca.crt"), n4_certs.join("ca.crt")).unwrap();
    fs::copy(format!("{other_ca}/ca.key"), n4_certs.join("ca.key")).unwrap();
    fs::write(n4_certs.join("notes.txt"), "not a certificate").unwrap();

    let plan = scene.plan_scale_out("issue", "n4");
    scene.kwscale(&["show", &plan]).exit(0).says(&["issue certificates for host n4"]);
    scene.kwscale(&["apply", &plan, "--yes"]).exit(0).says(&["old ones are kept in", ".old-"]);
    assert_eq!(scene.lab.status().members(), [1, 2, 3, 4]);
    scene.assert_installed(n4_certs);
    assert!(n4_certs.join("notes.txt").exists());

    let moved_aside: Vec<PathBuf> = fs::read_dir(scene.lab.inside(""))
        .unwrap()
        .map(|e| e.unwrap().path())
        .filter(|p| p.to_str().unwrap().contains("n4-certs.old-"))
        .collect();
    assert_eq!(moved_aside.len(), 1, "{moved_aside:?}");
    assert_eq!(permissions(&moved_aside[0]), 0o700);
    assert_eq!(
        fs::read(moved_aside[0].join("ca.key")).unwrap(),
        fs::read(format!("{other_ca}/ca.key")).unwrap()
    );
}

/// `archive` is the method of KWDB's scaling page: it copies the CA key to the new host.
fn archive_copies_the_ca_key(scene: &Scene<'_>) {
    let n5_certs = scene.add_host_with_certs_dir();
    scene.configure_issuing();

    let planned = scene.kwscale(&["plan", "--certificates", "archive", "scale-out", "n5"]).exit(0);
    planned.says(&["certificates-key-travels", "copied from host n1"]);

    let plan = scene.plan_scale_out("archive", "n5");
    scene.kwscale(&["apply", &plan, "--yes"]).exit(0);
    assert_eq!(scene.lab.status().members(), [1, 2, 3, 4, 5]);
    scene.assert_installed(&n5_certs);
}

fn killed_issue_is_undone_or_resumed(scene: &Scene<'_>) {
    let n6_certs = scene.add_host_with_certs_dir();
    scene.configure_issuing();
    let plan = scene.plan_scale_out("issue", "n6");
    scene.kill_while_issuing(&plan);

    scene.kwscale(&["resume", "--undo", "--yes"]).exit(0);
    std::thread::sleep(Duration::from_secs(DELAY_SECS + 1));
    scene.assert_nothing_left(&n6_certs);
    assert!(!n6_certs.join("node.crt").exists());

    scene.configure_issuing_locally();
    let plan = scene.plan_scale_out("issue", "n6");
    scene.kill_while_issuing(&plan);

    scene.kwscale(&["resume", "--yes"]).exit(0);
    assert_eq!(scene.lab.status().members(), [1, 2, 3, 4, 5, 6]);
    scene.assert_installed(&n6_certs);
}

/// If a killed operation is not resumed, its leftover files are reported, and the next operation removes
/// them.
fn next_operation_cleans_up_after_a_killed_one(scene: &Scene<'_>) {
    let n7_certs = scene.add_host_with_certs_dir();
    configure_slow_kwbase_on_n7(scene);
    let plan = scene.plan_scale_out("archive", "n7");
    scene.kill_while_issuing(&plan);

    scene.configure_issuing();
    let killed_journal = scene.lab.journal_files().pop().unwrap().display().to_string();
    let staging = staging_dir(&n7_certs, &killed_journal);
    // The command that was left running on the host finishes and cleans up by itself.
    scene.case.until("the staging directory is removed", 60, || !staging.exists());
    scene.assert_nothing_left(&n7_certs);

    create_leftovers_of_a_crash(&staging);
    leftovers_are_reported(scene, &staging);

    let plan = scene.plan_scale_out("issue", "n7");
    scene.kwscale(&["apply", &plan, "--yes"]).exit(0).says(&[
        "has not ended",
        "current step: ",
        &format!("--journal {killed_journal}"),
        "--undo",
        "removed what plan",
        &staging.display().to_string(),
    ]);
    assert_eq!(scene.lab.status().members(), [1, 2, 3, 4, 5, 6, 7]);
    scene.assert_installed(&n7_certs);

    older_operation_can_be_resumed_but_not_undone(scene, &n7_certs, &killed_journal);
}

/// With `archive`, the new host issues its own certificates, so its kwbase must be the slow one.
fn configure_slow_kwbase_on_n7(scene: &Scene<'_>) {
    let file = scene.configure_issuing();
    let text = fs::read_to_string(&file).unwrap();
    let (others, own) = text.split_once("name = \"n7\"").unwrap();
    let slow = own.replacen(&scene.lab.kwbase().display().to_string(), &scene.lab.path("slow-kwbase"), 1);
    assert_ne!(own, slow);
    fs::write(&file, format!("{others}name = \"n7\"{slow}")).unwrap();
}

/// Returns the directory in which the operation of `journal` prepares the files for `certs_dir`.
fn staging_dir(certs_dir: &Path, journal: &str) -> PathBuf {
    let text = fs::read_to_string(journal).unwrap();
    let tag = text.split("\"tag\":\"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();
    PathBuf::from(format!("{}.new-{tag}", certs_dir.display()))
}

fn create_leftovers_of_a_crash(staging: &Path) {
    fs::create_dir(staging).unwrap();
    chmod(staging, 0o700);
    let create = |name: &str, text: &str, mode| {
        fs::write(staging.join(name), text).unwrap();
        chmod(staging.join(name), mode);
    };

    let namespace = fs::read_link("/proc/self/ns/pid").unwrap();
    // This pid is above Linux's maximum, so no process has it.
    create("pid", &format!("4194304 {}\n", namespace.display()), 0o600);
    create("client.root.key", "x", 0o600);
    create("ca.key", "x", 0o644);
}

fn leftovers_are_reported(scene: &Scene<'_>, staging: &Path) {
    let dir = staging.display().to_string();
    let key = staging.join("ca.key").display().to_string();

    scene.kwscale(&["hosts"]).exit(0).says(&[
        &format!("{dir} (mode 700, owner "),
        &format!("{dir}/client.root.key (mode 600, owner "),
        &format!("{key} (mode 644, owner "),
    ]);
    scene.kwscale(&["check", "--certificates", "issue", "scale-out", "n7"]).exit(0).says(&[
        "host-leftovers",
        &dir,
        "running or interrupted",
        "ca-key-open",
        &format!("{key} (mode 644"),
    ]);
}

/// An undo would revert the newer operation.
fn older_operation_can_be_resumed_but_not_undone(scene: &Scene<'_>, n7_certs: &Path, killed_journal: &str) {
    let out = scene.kwscale(&["resume", "--yes"]).exit(USAGE);
    out.says(&[
        "no operation to resume",
        "an older one has not",
        &format!("--journal {killed_journal}"),
        "cannot be undone",
    ]);
    let out = scene.kwscale(&["resume", "--undo", "--yes", "--journal", killed_journal]).exit(REFUSED);
    out.says(&["is not undone", "host n7"]);
    scene.assert_installed(n7_certs);

    scene.kwscale(&["resume", "--yes", "--journal", killed_journal]).exit(0);
    assert_eq!(scene.lab.status().members(), [1, 2, 3, 4, 5, 6, 7]);
    scene.assert_installed(n7_certs);

    let out = scene.kwscale(&["resume", "--yes"]).exit(USAGE).says(&["no operation to resume"]);
    assert!(!out.stderr.contains("an older one"), "{}", out.stderr);
    let out = scene.kwscale(&["resume", "--yes", "--journal", killed_journal]).exit(REFUSED);
    out.says(&["has ended"]);
}

fn shared_certificate_directory_is_refused(scene: &Scene<'_>) {
    let shared = scene.lab.lab_command("add", &[]).stdout.trim().to_owned();
    scene.configure_issuing();

    scene
        .kwscale(&["plan", "--certificates", "issue", "scale-out", &shared])
        .exit(USAGE)
        .says(&["share a certificate directory", "certs_dir"]);
}

fn node_pids(lab: &TestLab<'_>) -> Vec<i32> {
    let hosts = lab.kwscale(&["hosts", "n1", "--format", "json"]).exit(0).json();
    let processes =
        hosts["hosts"]["n1"]["known"]["machine"]["processes"]["known"].as_array().unwrap().clone();

    let nodes_dir = lab.inside("nodes").display().to_string();
    let pids: Vec<i32> = processes
        .iter()
        .filter(|process| process["stores"][0].as_str().is_some_and(|store| store.starts_with(&nodes_dir)))
        .map(|process| i32::try_from(process["pid"].as_i64().unwrap()).unwrap())
        .collect();
    assert_eq!(pids.len(), 3, "{processes:#?}");
    pids
}

/// After reloading their certificates, the members trust both the old and the new CA, and a scale-out works.
pub(crate) fn scale_out_works_after_the_ca_is_rotated(case: &Case) {
    let lab = case.lab(3, SPEED, &["--secure", "--ranges", "4"]);
    lab.lab_command("add", &[]);
    let certs = lab.inside("certs");
    let dir = format!("--certs-dir={}", certs.display());
    let key = format!("--ca-key={}", certs.join("new.key").display());
    let kwbase_cert = |verb: &str, names: &[&str]| {
        let flags = ["cert", verb, &dir, &key, "--overwrite"];
        case.run(&lab.kwbase(), &[&flags, names].concat()).exit(0);
    };

    // Rotate the CA. SIGHUP makes the nodes read it.
    kwbase_cert("create-ca", &[]);
    for pid in node_pids(&lab) {
        kill_process(Pid::from_raw(pid).unwrap(), Signal::HUP).unwrap();
    }
    kwbase_cert("create-node", &["localhost", "127.0.0.1"]);
    kwbase_cert("create-client", &["root"]);
    case.until("the members take the new certificates", 20, || lab.try_status().is_some());

    // The checks look for damaged keys on the members' hosts, where the old CA's key still lies.
    let checked = lab.kwscale(&["check", "scale-out", "n4", "--wait-healthy", "90s"]).exit(0);
    assert!(!checked.stdout.contains("damaged"), "the key of the old CA must not count as damaged");
    lab.change(&["scale-out", "n4"]);
    assert_eq!(lab.status().members(), [1, 2, 3, 4]);
}
