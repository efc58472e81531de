//! Certificates over SSH with sudo, on hosts in namespaces, also with `kwscale` killed in every phase.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use rustix::process::Signal;

use crate::netns::{
    HOSTS, Node, PLACES, START_LOG, await_processes, can_create_hosts, changed_files, down, on,
};
use crate::support::{Case, Out, REFUSED, Running, TestLab};

const SPEED: u32 = 40;
const CERTS: &str = "/etc/kaiwudb/certs";
const ISSUED_FILES: [&str; 5] = ["ca.crt", "client.root.crt", "client.root.key", "node.crt", "node.key"];
/// A kwbase wrapper that delays the last certificate while the file `be-slow` exists, and for two seconds
/// more.
const SLOW: &str = r#"#!/bin/sh
bin=/usr/local/kaiwudb/bin
[ "$2" != create-client ] || [ ! -e $bin/be-slow ] || { touch $bin/seen; while [ -e $bin/be-slow ]; do sleep 0.1; done; sleep 2; }
exec $bin/kwbase-itself "$@"
"#;

/// A secure lab of hosts in namespaces, and the initial files of each host.
struct Scene<'a> {
    case: &'a Case,
    lab: TestLab<'a>,
    /// The TMPDIR of `kwscale`.
    temp: PathBuf,
    before: Vec<(String, BTreeSet<String>)>,
}

impl<'a> Scene<'a> {
    fn new(case: &'a Case) -> Self {
        let lab =
            case.lab(4, SPEED, &["--hosts", "netns", "--secure", "--login", "kaiwudb", "--ranges", "4"]);
        let temp = PathBuf::from(lab.path("temp"));
        fs::create_dir(&temp).unwrap();
        let mut scene = Self { case, lab, temp, before: Vec::new() };
        for number in 1..=4 {
            scene.record_paths(&format!("n{number}"));
        }
        scene
    }

    fn add(&mut self, name: &str) {
        assert_eq!(self.lab.lab_command("add", &["--without-certs"]).stdout.trim(), name);
        self.record_paths(name);
    }

    fn record_paths(&mut self, host: &str) {
        let now = self.paths(host);
        self.before.push((host.to_owned(), now));
    }

    /// Returns a host's new files, and all its directories.
    fn paths(&self, host: &str) -> BTreeSet<String> {
        let wanted = ["-path", "/var/lib/kaiwudb/*", "-prune", "-o", "-type", "d", "-print"];
        let directories = on(&self.lab, host, &[&["find"], PLACES, &wanted].concat());
        let all = changed_files(&self.lab, host).into_iter().chain(directories);
        // These belong to the lab itself.
        all.filter(|path| !path.starts_with("/run/kwdb-lab/")).collect()
    }

    /// Returns the paths that were added to a host since `record_paths` recorded it.
    fn added_paths(&self, host: &str) -> Vec<String> {
        let (_, before) = self.before.iter().find(|(name, _)| name == host).unwrap();
        self.paths(host).difference(before).cloned().collect()
    }

    /// Asserts that the hosts have no new paths but `expected`, run only sshd and their nodes, and that only
    /// n1 has the CA key.
    #[track_caller]
    fn assert_leftovers(&self, expected: &[(&str, &[String])], node_of_n5: Node) {
        assert_eq!(fs::read_dir(&self.temp).unwrap().count(), 0, "in kwscale's temporary directory");

        for (host, _) in &self.before {
            let node = if host == "n5" { node_of_n5 } else { Node::Running };
            await_processes(self.case, &self.lab, host, node);

            let named = expected.iter().find(|(name, _)| name == host).map_or(&[][..], |(_, files)| files);
            assert_eq!(self.added_paths(host), named, "left on {host}");

            let wanted = ["-name", "ca.key*", "-o", "-name", "*kaiwudb_certs*"];
            let keys = on(&self.lab, host, &[&["find"], PLACES, &wanted].concat());
            let own = format!("{CERTS}/ca.key");
            assert_eq!(keys, if host == "n1" { vec![own] } else { Vec::new() }, "keys on {host}");
        }
    }

    fn start(&self, args: &[&str]) -> Running {
        let file = self.lab.cluster_file();
        let all: Vec<&str> = ["--cluster", &file].into_iter().chain(args.iter().copied()).collect();
        self.case.start(&all, &[("TMPDIR", self.temp.to_str().unwrap())])
    }

    fn kwscale(&self, args: &[&str]) -> Out {
        self.start(args).end(self.case)
    }

    #[track_caller]
    fn plan_to_add_n5(&self, certificates: &str) -> String {
        self.lab.plan(&["scale-out", "n5", "--certificates", certificates, "--no-await-balance"])
    }

    #[track_caller]
    fn change(&self, args: &[&str]) -> Out {
        let plan = self.lab.plan(args);
        self.kwscale(&["apply", &plan, "--yes"]).exit(0)
    }

    /// Runs `kwscale`, and kills it as soon as `holds` returns `true`.
    #[track_caller]
    fn kill_when(&self, args: &[&str], moment: &str, mut holds: impl FnMut(&Running) -> bool) {
        let mut running = self.start(args);
        self.case.until(moment, 60, || {
            running.assert_running();
            holds(&running)
        });
        running.signal(Signal::KILL);
        assert_eq!(running.end(self.case).code, None, "killed at '{moment}'");
    }

    /// Runs `kwscale`, and kills it as soon as its journal contains `moment`. If a late previous kill already
    /// let that happen, kills it at the next record.
    #[track_caller]
    fn kill_at_record(&self, args: &[&str], moment: &str) {
        let known = self.journal();
        let began = match args[0] {
            "resume" => known.iter().rposition(|line| line.contains("\"admitted\"")).unwrap(),
            _ => known.len(),
        };
        self.kill_when(args, moment, |_| {
            let lines = self.journal();
            lines.len() > known.len() && lines[began..].iter().any(|line| line.contains(moment))
        });
    }

    /// Kills `kwscale` while `issuer` issues certificates and has temporary files. Returns the CA keys found
    /// on n5.
    fn kill_while_issuing(&self, args: &[&str], issuer: &str) -> Vec<String> {
        let be_slow = self.bin(issuer).join("be-slow");
        let seen = self.bin(issuer).join("seen");
        fs::write(&be_slow, "").unwrap();

        self.kill_when(args, "certificates are made", |_| seen.exists());
        let mut added = self.added_paths(issuer);
        added.retain(|path| !path.ends_with("be-slow") && !path.ends_with("seen"));
        assert!(!added.is_empty(), "the files of the issuing are not where the test looks for leftovers");
        let keys = on(&self.lab, "n5", &["find", "/etc/kaiwudb", "-name", "ca.key"]);

        fs::remove_file(&be_slow).unwrap();
        fs::remove_file(&seen).unwrap();
        keys
    }

    fn bin(&self, host: &str) -> PathBuf {
        self.lab.inside(&format!("hosts/{host}/root/usr/local/kaiwudb/bin"))
    }

    fn slow_down_kwbase(&self, host: &str) {
        let own = self.bin(host).join("kwbase");
        fs::rename(&own, self.bin(host).join("kwbase-itself")).unwrap();
        kwdb_scale_sim::programs::write_program(&own, SLOW, 0o755).unwrap();
    }

    /// Returns the lines of all journals, except the records that contain a plan.
    fn journal(&self) -> Vec<String> {
        if !self.lab.inside("kwscale-journal").exists() {
            return Vec::new();
        }

        let paths = self.lab.journal_files();
        let texts = paths.iter().map(|path| fs::read_to_string(path).unwrap());
        let lines = texts.flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>());
        lines.filter(|line| !line.contains("\"begun\"")).collect()
    }

    #[track_caller]
    fn resume_to_the_end(&self, more: &[&str]) {
        let known = self.journal().len();
        self.kwscale(&[&["resume", "--yes"], more].concat()).exit(0);
        assert!(self.journal().iter().skip(known).any(|line| line.contains("\"ended\"")), "it did not end");
    }
}

/// Returns the paths of the installed certificates together with `more`, sorted.
fn installed(more: &[&str]) -> Vec<String> {
    let made = ISSUED_FILES.iter().map(|name| format!("{CERTS}/{name}"));
    let more = more.iter().map(|&path| path.to_owned());
    let all: BTreeSet<String> = made.chain(more).chain([CERTS.to_owned()]).collect();
    all.into_iter().collect()
}

/// n5 joins with `--certificates issue`, leaves, and joins again. Then n6 joins with `--certificates
/// archive`, which copies the CA's key to it for a moment. After either method, only n1 may have that key.
pub(crate) fn issue_and_archive_keep_the_ca_key_on_its_host(case: &Case) {
    if !can_create_hosts("netns_certificates_issue_and_archive_keep_the_ca_key_on_its_host") {
        return;
    }
    let mut scene = Scene::new(case);
    scene.add("n5");

    n5_is_refused_without_certificates_and_gets_none_unasked(&scene);
    issue_certificates_for_n5(&scene);

    scene.change(&["scale-in", "n5"]).says(&["(node 5) is removed"]);
    assert_eq!((scene.lab.status().members(), scene.lab.status().class(5)), (vec![1, 2, 3, 4], "removed"));

    // The host cannot rejoin with its old data.
    scene.kwscale(&["plan", "scale-out", "n5"]).exit(REFUSED).says(&["host-store-empty", "--wipe-old-data"]);
    store_with_a_mount_below_it_is_never_cleared(&scene);
    rejoin_n5_after_moving_its_data(&scene);

    scene.add("n6");
    archive_certificates_for_n6(&scene);

    last_holder_of_the_ca_key_cannot_leave(&scene);
    down(scene.lab);
}

fn n5_is_refused_without_certificates_and_gets_none_unasked(scene: &Scene<'_>) {
    let cure = ["host-certificates", "n5", "cure", "--certificates issue"];
    scene.kwscale(&["plan", "scale-out", "n5"]).exit(REFUSED).says(&cure);
    scene.assert_leftovers(&[], Node::Stopped);
}

/// Where `--wipe-old-data` moves the store of node 5.
const MOVED_STORE: &str = "/var/lib/kaiwudb.node-5";

fn issue_certificates_for_n5(scene: &Scene<'_>) {
    scene
        .change(&["scale-out", "n5", "--certificates", "issue", "--no-await-balance"])
        .says(&["host n5 has certificates", "joined as node 5"]);
    assert_eq!(scene.lab.status().members(), [1, 2, 3, 4, 5]);

    let address = scene.lab.status().node(5).unwrap()["address"].as_str().unwrap().to_owned();
    let ip = address.split(':').next().unwrap();
    let flag = format!("--certs-dir={CERTS}");
    let kwbase = "/usr/local/kaiwudb/bin/kwbase";
    let listed = on(&scene.lab, "n5", &[kwbase, "cert", "list", &flag]).join("\n");
    for word in [ip, "127.0.0.1", "localhost", "user: root"] {
        assert!(listed.contains(word), "'{word}' is not in:\n{listed}");
    }

    let stats =
        on(&scene.lab, "n5", &["sh", "-c", "stat -c '%a %U %n' /etc/kaiwudb/certs /etc/kaiwudb/certs/*"]);
    assert_eq!(stats.len(), 1 + ISSUED_FILES.len(), "the directory and its files");
    for line in stats {
        let mode = if line.ends_with(".crt") {
            "644"
        } else if line.ends_with(".key") {
            "600"
        } else {
            "700"
        };
        assert!(line.starts_with(&format!("{mode} root ")), "{line}");
    }
    scene.assert_leftovers(&[("n5", &installed(&[START_LOG]))], Node::Running);
}

fn store_with_a_mount_below_it_is_never_cleared(scene: &Scene<'_>) {
    let ts_dir = "/var/lib/kaiwudb/tsdb";
    let mount = format!("mkdir -p {ts_dir} && mount -t tmpfs none {ts_dir} && echo done");
    assert_eq!(on(&scene.lab, "n5", &["sh", "-c", &mount]), ["done"]);

    for wipe in ["--wipe-old-data", "--wipe-old-data=delete"] {
        let refused = scene
            .kwscale(&["plan", "scale-out", "n5", wipe])
            .exit(REFUSED)
            .says(&["below it", ts_dir, "unmount"]);
        assert!(!refused.stdout.contains("old-data "), "{}", refused.stdout);
    }
    scene.kwscale(&["hosts", "n5"]).exit(0).says(&["mounted there: /var/lib/kaiwudb/tsdb"]);

    assert_eq!(on(&scene.lab, "n5", &["sh", "-c", &format!("umount {ts_dir} && echo done")]), ["done"]);
}

fn rejoin_n5_after_moving_its_data(scene: &Scene<'_>) {
    let plan = scene.lab.plan(&["scale-out", "n5", "--wipe-old-data", "--no-await-balance"]);
    let shown =
        scene.kwscale(&["show", &plan]).exit(0).says(&["move /var/lib/kaiwudb to /var/lib/kaiwudb.node-5"]);
    let token = shown.stdout.split_whitespace().find(|word| word.starts_with("clear-")).unwrap();
    scene.kwscale(&["apply", &plan, "--yes"]).exit(REFUSED).says(&["nothing was done", token]);

    // A file that was added after the plan is detected before anything changes.
    on(&scene.lab, "n5", &["touch", "/var/lib/kaiwudb/precious"]);
    scene.kwscale(&["apply", &plan, "--yes", "--consent", token]).exit(REFUSED).says(&[
        "nothing was done",
        "host n5: /var/lib/kaiwudb has files that were not there when you consented: precious",
    ]);
    on(&scene.lab, "n5", &["rm", "/var/lib/kaiwudb/precious"]);
    assert!(!scene.added_paths("n5").contains(&MOVED_STORE.to_owned()));

    // Kill `kwscale` while it moves the data. The resume needs no new consent.
    scene.kill_at_record(&["apply", &plan, "--yes", "--consent", token], r#"{"act":{"clear_data""#);
    scene.resume_to_the_end(&[]);
    let status = scene.lab.status();
    assert_eq!((status.members(), status.class(5)), (vec![1, 2, 3, 4, 6], "removed"));
    assert!(on(&scene.lab, "n5", &["ls", MOVED_STORE]).contains(&"CURRENT".to_owned()));
    assert!(
        on(&scene.lab, "n5", &["ls", "/var/lib/kaiwudb"]).len() > 3,
        "the new node must fill a new store"
    );
}

fn archive_certificates_for_n6(scene: &Scene<'_>) {
    // `archive` is the method of KWDB's scaling page. The plan warns that the CA key is copied, and the copy
    // is removed.
    let plan = scene.lab.plan(&["scale-out", "n6", "--certificates", "archive", "--no-await-balance"]);
    scene.kwscale(&["show", &plan]).exit(0).says(&[
        "warning",
        "certificates-key-travels",
        "copied from host n1",
    ]);
    scene.kwscale(&["apply", &plan, "--yes"]).exit(0).says(&["joined as node 7"]);
    assert_eq!(scene.lab.status().members(), [1, 2, 3, 4, 6, 7]);

    let find_older = ["find", CERTS, "-not", "-newer", "/etc/ssh/sshd_config"];
    assert_eq!(on(&scene.lab, "n6", &find_older), Vec::<String>::new(), "older than the host itself");

    // The old store was moved aside on request, so its files are not leftovers.
    let kept: Vec<String> =
        scene.added_paths("n5").into_iter().filter(|path| path.starts_with(MOVED_STORE)).collect();
    let kept: Vec<&str> = kept.iter().map(String::as_str).chain([START_LOG]).collect();
    scene.assert_leftovers(&[("n5", &installed(&kept)), ("n6", &installed(&[START_LOG]))], Node::Running);
}

const REMOVE_N1: &[&str] = &["plan", "scale-in", "n1"];
const LEAVE_N1_DRAINED: &[&str] = &["plan", "scale-in", "n1", "--finish", "leave-drained"];

#[track_caller]
fn assert_ca_key_is_no_concern(plan: &Out) {
    assert!(!format!("{}{}", plan.stdout, plan.stderr).contains("ca-key-last"));
}

fn last_holder_of_the_ca_key_cannot_leave(scene: &Scene<'_>) {
    // The only host with the CA key cannot leave. It can once another host has a copy.
    scene.kwscale(REMOVE_N1).exit(REFUSED).says(&["ca-key-last", "n1", "ca.key", "cure"]);
    let key = |host: &str| scene.lab.inside(&format!("hosts/{host}/root{CERTS}/ca.key"));
    fs::copy(key("n1"), key("n2")).unwrap();
    assert_ca_key_is_no_concern(&scene.kwscale(REMOVE_N1).exit(0));

    // A host that cannot be inspected may have the only key, unless the key's location is configured or a
    // remaining host has it.
    let text = fs::read_to_string(scene.lab.cluster_file()).unwrap();
    let without_ca_settings: String = text
        .split_inclusive('\n')
        .filter(|line| !line.starts_with("ca_") && *line != "[certificates]\n")
        .collect();
    let file = scene.lab.inside("silent.toml").display().to_string();
    fs::write(&file, &without_ca_settings).unwrap();
    let ca_key = fs::read(key("n1")).unwrap();

    scene.lab.lab_command("stop-sshd", &["n1"]);
    // Without SSH it is also unknown whether something would restart the node after its stop.
    scene.lab.kwscale_with(&file, REMOVE_N1).exit(REFUSED).says(&[
        "process-owner",
        "n1",
        "unknown",
        "leave-drained",
    ]);
    assert_ca_key_is_no_concern(&scene.lab.kwscale_with(&file, LEAVE_N1_DRAINED).exit(0));

    fs::remove_file(key("n2")).unwrap();
    let words = ["ca-key-last", "whether it has the only private key", "[certificates]"];
    scene.lab.kwscale_with(&file, REMOVE_N1).exit(REFUSED).says(&words);

    key_with_the_operator_is_verified(scene, &file, &without_ca_settings, &ca_key);
    fs::remove_file(&file).unwrap();
}

/// A key that is configured to be on the operator's machine is verified: it must exist and be the cluster's.
fn key_with_the_operator_is_verified(
    scene: &Scene<'_>,
    file: &str,
    without_ca_settings: &str,
    ca_key: &[u8],
) {
    let safe = scene.lab.inside("safe");
    let named = format!(
        r#"{without_ca_settings}
[certificates]
ca_key = "{}/ca.key"
"#,
        safe.display()
    );
    fs::write(file, named).unwrap();
    scene.lab.kwscale_with(file, REMOVE_N1).exit(REFUSED).says(&["ca-key-last", "the file does not exist"]);

    fs::create_dir(&safe).unwrap();
    let dir_flag = format!("--certs-dir={}", safe.display());
    let key_flag = format!("--ca-key={}/ca.key", safe.display());
    scene.case.run(&scene.lab.kwbase(), &["cert", "create-ca", &dir_flag, &key_flag]).exit(0);
    scene.lab.kwscale_with(file, REMOVE_N1).exit(REFUSED).says(&["ca-key-last", "trusts"]);

    fs::copy(scene.lab.inside(&format!("hosts/n2/root{CERTS}/ca.crt")), safe.join("ca.crt")).unwrap();
    let words = ["ca-key-last", "its key does not match its certificate"];
    scene.lab.kwscale_with(file, REMOVE_N1).exit(REFUSED).says(&words);

    fs::write(safe.join("ca.key"), ca_key).unwrap();
    assert_ca_key_is_no_concern(&scene.lab.kwscale_with(file, LEAVE_N1_DRAINED).exit(0));

    fs::remove_dir_all(&safe).unwrap();
}

pub(crate) fn kill_in_any_phase_leaves_no_files_after_resume_or_undo(case: &Case) {
    if !can_create_hosts("netns_certificates_kill_in_any_phase_leaves_no_files_after_resume_or_undo") {
        return;
    }
    let mut scene = Scene::new(case);
    let file = scene.lab.cluster_file();
    let text = fs::read_to_string(&file).unwrap();

    // Shorten `start_deadline`, for which `resume` waits after an interrupted start. Lengthen `stays_down`,
    // for which a stopped node is watched, so that the test has time to act in that phase.
    let policy = "[policy]\nstart_deadline = \"5s\"\n";
    let text = text.replace("[policy]\n", policy).replace("stays_down = \"500ms\"", "stays_down = \"3s\"");
    fs::write(&file, text).unwrap();

    // Wrap kwbase in a script that can delay a certificate, so that a kill can hit its creation.
    scene.slow_down_kwbase("n1");
    assert_eq!(scene.lab.lab_command("add", &["--without-certs"]).stdout.trim(), "n5");
    scene.slow_down_kwbase("n5");

    // Leftovers are found by comparing each host's paths with those from before. Record them anew, so that
    // they include the wrappers.
    scene.before.clear();
    for host in HOSTS {
        scene.record_paths(host);
    }

    killed_scale_out_is_undone(&scene);
    scale_out_resumes_after_a_kill_in_each_phase(&scene);
    scale_in_resumes_after_a_kill_in_each_phase(&scene);
    down(scene.lab);
}

fn killed_scale_out_is_undone(scene: &Scene<'_>) {
    // Undo after a kill before the first action, and after a kill while n1 or n5 issues certificates.
    scene.kill_at_record(&["apply", &scene.plan_to_add_n5("issue"), "--yes"], "\"admitted\"");
    scene.resume_to_the_end(&["--undo"]);
    scene.assert_leftovers(&[], Node::Stopped);

    for (method, issuer) in [("issue", "n1"), ("archive", "n5")] {
        let keys_on_n5 = scene.kill_while_issuing(&["apply", &scene.plan_to_add_n5(method), "--yes"], issuer);
        assert_eq!(keys_on_n5.is_empty(), method == "issue", "{keys_on_n5:?}");

        scene.resume_to_the_end(&["--undo"]);
        scene.assert_leftovers(&[], Node::Stopped);
    }
}

fn scale_out_resumes_after_a_kill_in_each_phase(scene: &Scene<'_>) {
    scene.kill_while_issuing(&["apply", &scene.plan_to_add_n5("archive"), "--yes"], "n5");
    scene.kill_at_record(&["resume", "--yes"], r#"{"act":{"start""#);
    scene.kill_at_record(&["resume", "--yes"], r#"{"joined""#);

    scene.resume_to_the_end(&[]);
    assert_eq!(scene.lab.status().members(), [1, 2, 3, 4, 5]);
    scene.assert_leftovers(&[("n5", &installed(&[START_LOG]))], Node::Running);
}

fn scale_in_resumes_after_a_kill_in_each_phase(scene: &Scene<'_>) {
    let plan = scene.lab.plan(&["scale-in", "n5"]);
    scene.kill_at_record(&["apply", &plan, "--yes"], r#"{"act":{"mark""#);

    // Kill it while it waits for the replicas to move.
    scene.kill_at_record(&["resume", "--yes"], "marked (confirmed by");
    scene.kill_at_record(&["resume", "--yes"], r#"{"act":{"stop""#);

    // Kill it during the final verification, which is kept waiting by a disconnected member.
    let mut n4_is_cut = false;
    scene.kill_when(&["resume", "--yes"], "verify waits", |running| {
        let stderr = running.stderr();
        // The first of these waits is skipped if the node's liveness has expired before the resume.
        let waits = ["to see that n5 (node 5) is gone", "n5 (node 5) to stay down"];
        if !n4_is_cut && waits.iter().any(|wait| stderr.contains(wait)) {
            scene.lab.lab_command("cut", &["n4"]);
            n4_is_cut = true;
        }
        stderr
            .split_once("] verify from the remaining nodes")
            .is_some_and(|(_, after)| after.contains("waiting: "))
    });
    assert!(n4_is_cut);

    scene.lab.lab_command("heal", &["n4"]);
    scene.resume_to_the_end(&[]);
    let status = scene.lab.status();
    assert_eq!((status.members(), status.class(5)), (vec![1, 2, 3, 4], "removed"));
    assert!(status.are_ranges_healthy());
    scene.assert_leftovers(&[("n5", &installed(&[START_LOG]))], Node::Stopped);
}
