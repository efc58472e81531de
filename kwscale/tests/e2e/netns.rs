//! The kwbase method over SSH, on hosts in namespaces. Each host has its own sshd, files and processes.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kwdb_scale_sim::lab;
use rustix::process::Signal;

use crate::pasted::RESUME_GONE;
use crate::printed::{commands, form};
use crate::support::{
    Case, Gate, REFUSED, REPLICAS_LEFT, STOPPED, TestLab, copy_from, copy_to, with_host_line,
};

const SPEED: u32 = 20;
const RANGES: &str = "20";
/// The four members, and the host that a case adds.
pub(crate) const HOSTS: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
/// The start command's log. It is kept on purpose, because it explains why a node failed to start.
pub(crate) const START_LOG: &str = "/var/lib/kaiwudb.start.log";
/// Directories to search for leftover files: those that are private to a host, and the temporary ones.
/// Searching the whole file system would take too long.
pub(crate) const PLACES: &[&str] = &[
    "/etc",
    "/home",
    "/opt/kwdb_install",
    "/root",
    "/run",
    "/tmp",
    "/usr/local/kaiwudb",
    "/var/lib",
    "/var/log",
    "/var/tmp",
];

/// The file that an injected shell command would create.
const CANARY: &str = "/var/tmp/kwdb-scale-canary";
/// The part of the sudo password that no quoting changes.
const PASSWORD_MARKER: &str = "cn4ry-5";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Node {
    Running,
    Stopped,
}

/// Returns `true` if this machine can create hosts in namespaces. Otherwise panics in CI, and elsewhere
/// prints why the case is skipped.
pub(crate) fn can_create_hosts(case: &str) -> bool {
    let fit = lab::machines_can_be_made();
    if let Err(why) = &fit {
        assert!(std::env::var_os("CI").is_none(), "{why}");
        println!("not run: {case}: {why}");
    }
    fit.is_ok()
}

pub(crate) fn lab_of_four_hosts<'a>(case: &'a Case, more: &[&str]) -> TestLab<'a> {
    case.lab(4, SPEED, &[&["--hosts", "netns", "--ranges", RANGES], more].concat())
}

/// Runs a command on a host without SSH, and returns its lines of output.
pub(crate) fn on(lab: &TestLab<'_>, host: &str, command: &[&str]) -> Vec<String> {
    let out = lab.lab_command("run", &[&[host, "--"], command].concat());
    out.stdout.lines().map(|line| line.trim().to_owned()).collect()
}

/// Returns the files that were created or changed on a host since the host was set up, except those in its
/// store.
pub(crate) fn changed_files(lab: &TestLab<'_>, host: &str) -> BTreeSet<String> {
    let wanted = [
        "-path",
        "/var/lib/kaiwudb/*",
        "-prune",
        "-o",
        "!",
        "-type",
        "d",
        // Use ctime, because files extracted from an archive keep their old mtime.
        "-cnewer",
        "/etc/ssh/sshd_config",
        "-print",
    ];

    let sshd_config = lab.inside(&format!("hosts/{host}/root/etc/ssh/sshd_config"));
    let set_up_at = fs::metadata(sshd_config).unwrap().ctime();
    // Outside its private directories, a host also sees this machine's new files, such as the key that a
    // container engine creates on its first run. Ignore those.
    let of_this_machine = |path: &str| fs::symlink_metadata(path).is_ok_and(|file| file.ctime() >= set_up_at);
    // These are hard links to the lab's executable. Every new lab adds a link, which changes their ctime.
    let is_linked = |path: &str| ["/run/init", "/usr/local/kaiwudb/lib/kwbase"].contains(&path);

    let found = on(lab, host, &[&["find"], PLACES, &wanted].concat());
    found.into_iter().filter(|path| !of_this_machine(path) && !is_linked(path)).collect()
}

/// Waits until a host runs only init, sshd and, if it is to be running, its node.
#[track_caller]
pub(crate) fn await_processes(case: &Case, lab: &TestLab<'_>, host: &str, node: Node) {
    let mut wanted = vec!["init", "sshd"];
    if node == Node::Running {
        wanted.push("kwbase");
    }
    wanted.sort_unstable();

    // An SSH session's processes end shortly after its connection.
    case.until(&format!("only {wanted:?} run on {host}"), 20, || {
        let mut all = on(lab, host, &["ps", "-eo", "comm="]);
        let own = all.iter().position(|name| name == "ps").expect("ps sees itself");
        all.remove(own);
        all.sort_unstable();
        all == wanted
    });
}

/// Lists a lab's namespaces, network interfaces, mounts and processes on this machine.
fn traces(id: &str, dir: &Path) -> Vec<String> {
    let dir = dir.display().to_string();
    let entries_with_id = |parent: &str| {
        let all = fs::read_dir(parent).into_iter().flatten().flatten();
        all.map(|entry| entry.path().display().to_string())
            .filter(|path| path.contains(id))
            .collect::<Vec<_>>()
    };
    let mut found = [entries_with_id("/run/netns"), entries_with_id("/sys/class/net")].concat();

    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    found.extend(mounts.lines().filter(|line| line.contains(id) || line.contains(&dir)).map(str::to_owned));

    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let Ok(command) = fs::read(entry.path().join("cmdline")) else { continue };
        let command = String::from_utf8_lossy(&command).replace('\0', " ");
        // These markers identify the processes of a host and of the simulator.
        if command.contains(&format!("kwdb-lab-host={id}")) || command.contains(&format!("lab-in={dir}")) {
            found.push(command);
        }
    }
    found
}

/// Returns the id of the network of the lab in `dir`, once `lab up` has recorded it.
fn network_id(dir: &Path) -> Option<String> {
    let text = fs::read_to_string(dir.join("lab.json")).ok()?;
    let info: serde_json::Value = serde_json::from_str(&text).ok()?;
    info["net"]["id"].as_str().map(str::to_owned)
}

/// Runs `lab down`, and asserts that nothing of the lab is left.
#[track_caller]
pub(crate) fn down(lab: TestLab<'_>) {
    const HEX_DIGITS_OF_ID: usize = 8;

    let dir = lab.inside("");
    let id = network_id(&dir).unwrap_or_default();
    assert!(
        id.len() > HEX_DIGITS_OF_ID && !traces(&id, &dir).is_empty(),
        "the running lab's network is not found"
    );

    lab.lab_command("down", &[]);
    assert_eq!(traces(&id, &dir), Vec::<String>::new());
    assert!(!dir.exists(), "{} is left", dir.display());
}

pub(crate) fn scaling_resumes_after_a_kill_in_every_action(case: &Case) {
    if !can_create_hosts("netns_scaling_resumes_after_a_kill_in_every_action") {
        return;
    }
    let lab = lab_of_four_hosts(case, &[]);
    lab.lab_command("add", &[]);
    shorten_the_wait_after_an_interrupted_start(&lab);
    let files_before = HOSTS.map(|host| changed_files(&lab, host));

    ssh_to_another_nodes_machine_is_refused(&lab);

    let moments = [("start a node on n5", Gate::Join), ("every range to have its replicas", copy_to(5))];
    apply_with_kills(case, &lab, &["scale-out", "n5"], &moments);
    let status = lab.status();
    assert_eq!((status.members(), status.class(5)), (vec![1, 2, 3, 4, 5], "member"));
    assert!(status.are_ranges_healthy());

    let moments = [("mark node 5", Gate::Mark), ("drain node 5", Gate::Drain), ("stop node 5", Gate::Exit)];
    apply_with_kills(case, &lab, &["scale-in", "n5", "--drain"], &moments);
    let status = lab.status();
    assert_eq!((status.members(), status.class(5)), (vec![1, 2, 3, 4], "removed"));
    assert!(status.are_ranges_healthy());

    assert_only_the_start_log_is_left(case, &lab, &files_before);

    // These steps share the lab, which is slow to start.
    disconnected_node_is_dead_and_returns_with_its_id(case, &lab);
    removal_waits_for_proof_from_the_host(case, &lab);
    down(lab);
}

fn shorten_the_wait_after_an_interrupted_start(lab: &TestLab<'_>) {
    // After an interrupted start, `resume` waits for `start_deadline` before it starts the node again.
    let file = lab.cluster_file();
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("[policy]\n", "[policy]\nstart_deadline = \"5s\"\n")).unwrap();
}

fn ssh_to_another_nodes_machine_is_refused(lab: &TestLab<'_>) {
    let other = lab.edited("other.toml", |text| with_host_line(&text, "n5", r#"ssh = "n4""#));
    lab.kwscale_with(&other, &["check", "scale-out", "n5"]).exit(REFUSED).says(&[
        "host-facts",
        "reach another machine, that of node 4",
        "correct transport or ssh of host n5",
    ]);
    fs::remove_file(other).unwrap();
}

fn assert_only_the_start_log_is_left(case: &Case, lab: &TestLab<'_>, before: &[BTreeSet<String>]) {
    for (host, old_files) in HOSTS.into_iter().zip(before) {
        await_processes(case, lab, host, if host == "n5" { Node::Stopped } else { Node::Running });

        let left: Vec<_> = changed_files(lab, host).difference(old_files).cloned().collect();
        let expected: &[&str] = if host == "n5" { &[START_LOG] } else { &[] };
        assert_eq!(left, expected, "left on {host}");
    }
}

fn disconnected_node_is_dead_and_returns_with_its_id(case: &Case, lab: &TestLab<'_>) {
    lab.lab_command("cut", &["n4"]);
    case.until("node 4 is dead", 30, || lab.status().class(4) == "dead");

    lab.lab_command("heal", &["n4"]);
    case.until("node 4 is back", 30, || lab.status().class(4) == "member");
}

/// Applies `change` to its end. Kills and resumes `kwscale` at each of `moments`.
fn apply_with_kills(case: &Case, lab: &TestLab<'_>, change: &[&str], moments: &[(&str, Gate)]) {
    let plan = lab.plan(change);
    let mut next = vec!["apply", &plan, "--yes"];

    for (words, gate) in moments {
        let running = lab.start_until(&next, words, *gate);
        running.signal(Signal::KILL);
        assert_eq!(running.end(case).code, None, "kwscale must run until it is killed");
        next = vec!["resume", "--yes"];
    }

    lab.release();
    lab.kwscale(&next).exit(0);
}

/// A disconnected leaving node looks removed to the other members, but only its host can prove that it has
/// stopped. A refused connection is no proof, because another machine may have taken the address.
fn removal_waits_for_proof_from_the_host(case: &Case, lab: &TestLab<'_>) {
    lab.rewrite(|text| text.replace("stall_after = \"30s\"", "stall_after = \"5s\""));
    let plan = lab.plan(&["scale-in", "n4"]);
    let running = lab.start_until(&["apply", &plan, "--yes"], "stop node 4", Gate::Drain);
    running.signal(Signal::KILL);
    running.end(case);
    lab.release();

    // Disconnect n4, and give its address to n3. Its port then looks closed, although the node runs.
    lab.lab_command("cut", &["n4"]);
    case.until("node 4 is removed to the others", 30, || lab.status().class(4) == "removed");
    let address: SocketAddr = lab.status().node(4).unwrap()["address"].as_str().unwrap().parse().unwrap();
    let network = format!("{}/24", address.ip());
    on(lab, "n3", &["ip", "addr", "add", &network, "dev", "eth0"]);
    let ip = address.ip().to_string();
    assert!(Command::new("ip").args(["neigh", "flush", "to", &ip]).status().unwrap().success());
    case.until("another machine has its address", 60, || {
        let tried = TcpStream::connect_timeout(&address, Duration::from_secs(1));
        tried.is_err_and(|e| e.kind() == ErrorKind::ConnectionRefused)
    });

    lab.kwscale(&["resume", "--yes"])
        .exit(STOPPED)
        .says(&["proof that the process of n4 (node 4) has ended", "host n4"]);
    let unknown = "cannot determine if node 4 is still running";
    lab.kwscale(&["safe-to-wipe", "n4"]).exit(REFUSED).says(&[unknown]);

    on(lab, "n3", &["ip", "addr", "del", &network, "dev", "eth0"]);
    lab.lab_command("heal", &["n4"]);
    lab.kwscale(&["resume", "--yes"]).exit(0).says(&["(node 4) is removed"]);
    lab.kwscale(&["safe-to-wipe", "n4"]).exit(0).says(&["node 4 is not running on host n4"]);
}

pub(crate) fn scale_in_ends_once_its_machine_is_stated_to_be_gone(case: &Case) {
    if !can_create_hosts("netns_scale_in_ends_once_its_machine_is_stated_to_be_gone") {
        return;
    }
    let lab = lab_of_four_hosts(case, &[]);

    // `--pace server` leaves the moves to KWDB, so that real nodes are slow enough to interrupt.
    let plan = lab.plan(&["scale-in", "n4", "--pace", "server"]);
    let running = lab.start_until(&["apply", &plan, "--yes"], REPLICAS_LEFT, copy_from(4));

    // The leaving node's machine is lost: it is cut off from the network, and its node dies.
    lab.lab_command("cut", &["n4"]);
    lab.lab_command("kill", &["n4"]);
    lab.release();

    case.until("it says how to go on", 300, || running.stderr().contains("resume it with --gone n4"));
    running.signal(Signal::INT);
    let stopped = running.end(case).exit(STOPPED);

    // Run the `kwscale resume --gone` command that the output suggests.
    let cure = commands(&stopped).into_iter().find(|command| form(command) == RESUME_GONE).unwrap();
    case.paste_and_confirm(&lab.path(""), cure).exit(0).says(&["never come back: n4", "done in"]);
    assert_eq!(lab.status().members(), [1, 2, 3]);
    down(lab);
}

pub(crate) fn secure_scaling_with_sudo_never_prints_the_password(case: &Case) {
    if !can_create_hosts("netns_secure_scaling_with_sudo_never_prints_the_password") {
        return;
    }
    let lab = lab_of_four_hosts(case, &["--secure", "--login", "kaiwudb"]);
    lab.lab_command("add", &[]);
    assert_keys_are_placed_as_installed(&lab);
    assert_eq!(on(&lab, "n2", &["hostname"]), ["n2"], "each host must have its own name");

    // Shell syntax in the password and in the locality must not be executed.
    let password = format!("{PASSWORD_MARKER} it's \"$(touch {CANARY})\" `touch {CANARY}`; --help");
    make_sudo_ask_for(&lab, &password);
    let locality = format!("region=--x'$(touch${{IFS}}{CANARY})`touch${{IFS}}{CANARY}`;");
    lab.rewrite(|text| with_host_line(&text, "n5", &format!(r#"locality = "{locality}""#)));

    // The transcript has every command and its output. The setup above has put the password there, so only
    // further occurrences count.
    let times_password_shown = || case.transcript().matches(PASSWORD_MARKER).count();
    let shown_by_the_setup = times_password_shown();
    only_the_right_password_is_accepted(&lab, &password);
    host_without_sshd_is_refused(&lab);
    changed_host_key_is_refused(&lab);

    n5_joins_with_its_locality_unchanged(case, &lab, &locality);
    n5_leaves_and_is_stopped_by_a_signal(case, &lab);

    assert_eq!(times_password_shown(), shown_by_the_setup, "kwscale must not print the password");
    assert_no_injected_command_ran(&lab);
    assert_no_journal_has_the_password(&lab);

    // `lab down` removes the directory only if it has no foreign files.
    fs::remove_file(lab.inside("sudo")).unwrap();
    down(lab);
}

fn n5_joins_with_its_locality_unchanged(case: &Case, lab: &TestLab<'_>, locality: &str) {
    lab.change(&["scale-out", "n5"]).says(&["joined as node 5"]);
    await_processes(case, lab, "n5", Node::Running);
    assert_eq!(lab.status().node(5).unwrap()["locality"], locality);
}

fn n5_leaves_and_is_stopped_by_a_signal(case: &Case, lab: &TestLab<'_>) {
    lab.rewrite(|text| with_host_line(&text, "n5", r#"owner = "pid""#));
    lab.change(&["scale-in", "n5"]).says(&["(node 5) is removed"]);
    await_processes(case, lab, "n5", Node::Stopped);
    let status = lab.status();
    assert_eq!((status.members(), status.class(5)), (vec![1, 2, 3, 4], "removed"));
}

/// As after a real installation, only the first host has the CA key, and each host has its own node key.
fn assert_keys_are_placed_as_installed(lab: &TestLab<'_>) {
    for host in ["n1", "n2", "n5"] {
        let certs = lab.inside(&format!("hosts/{host}/root/etc/kaiwudb/certs"));
        assert_eq!(certs.join("ca.key").exists(), host == "n1", "{host}");
        assert!(certs.join("node.key").exists(), "{host}");
    }
    assert!(!lab.inside("certs/ca.key").exists());
}

fn make_sudo_ask_for(lab: &TestLab<'_>, password: &str) {
    for host in HOSTS {
        let script = "printf 'kaiwudb:%s\n' \"$1\" | chpasswd; echo 'kaiwudb ALL=(ALL:ALL) ALL' > /etc/sudoers.d/kwdb-lab";
        on(lab, host, &["sh", "-ec", script, "sh", password]);
    }
}

fn only_the_right_password_is_accepted(lab: &TestLab<'_>, password: &str) {
    lab.kwscale(&["check", "scale-out", "n5"]).exit(REFUSED).says(&["n5", "a password is required"]);

    lab.rewrite(|text| text.replace("[ssh]\n", "[ssh]\nsudo_password_file = \"sudo\"\n"));
    fs::write(lab.inside("sudo"), "wrong\n").unwrap();
    lab.kwscale(&["check", "scale-out", "n5"])
        .exit(REFUSED)
        .says(&["n5", "sudo did not accept the password"]);

    fs::write(lab.inside("sudo"), format!("{password}\n")).unwrap();
    lab.kwscale(&["check", "scale-out", "n5"]).exit(0);
}

fn host_without_sshd_is_refused(lab: &TestLab<'_>) {
    lab.lab_command("stop-sshd", &["n5"]);
    lab.kwscale(&["plan", "scale-out", "n5"]).exit(REFUSED).says(&["n5", "refused", "cure"]);
    lab.lab_command("start-sshd", &["n5"]);
}

fn assert_no_injected_command_ran(lab: &TestLab<'_>) {
    assert!(!Path::new(CANARY).exists(), "an injected command ran on this machine");
    for host in HOSTS {
        let seen = on(lab, host, &["find", "/var/tmp", "-path", CANARY]);
        assert_eq!(seen, Vec::<String>::new(), "an injected command ran on {host}");
    }
}

fn assert_no_journal_has_the_password(lab: &TestLab<'_>) {
    for entry in fs::read_dir(lab.inside("kwscale-journal")).unwrap() {
        let path = entry.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        assert!(!text.contains(PASSWORD_MARKER), "{} holds the password", path.display());
    }
}

/// Gives n5 a new host key, and trusts it after the refusal.
fn changed_host_key_is_refused(lab: &TestLab<'_>) {
    // A changed host key may mean another machine. The refusal names the line of the old key in known_hosts.
    let known = lab.inside("known_hosts");
    let key = || fs::read_to_string(lab.inside("hosts/n5/root/etc/ssh/ssh_host_ed25519_key.pub")).unwrap();
    let key_data = |key: &str| key.split(' ').nth(1).unwrap().to_owned();
    let old = key_data(&key());

    lab.lab_command("rekey", &["n5"]);
    let line_of_n5 = format!("{}:5 ", known.display());
    lab.kwscale(&["plan", "scale-out", "n5"]).exit(REFUSED).says(&["n5", &line_of_n5]);

    let text = fs::read_to_string(&known).unwrap();
    fs::write(&known, text.replace(&old, &key_data(&key()))).unwrap();
}

pub(crate) fn lab_down_cleans_up_after_a_killed_lab_up(case: &Case) {
    if !can_create_hosts("netns_lab_down_cleans_up_after_a_killed_lab_up") {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("lab");
    let dir_arg = dir.display().to_string();
    let mut running = case.start(&["lab", "up", "--dir", &dir_arg, "--nodes", "4", "--hosts", "netns"], &[]);

    case.until("the second host is there", 60, || {
        running.assert_running();
        network_id(&dir).is_some_and(|id| Path::new("/run/netns").join(format!("{id}-n2")).exists())
    });
    running.signal(Signal::KILL);
    let id = network_id(&dir).unwrap();
    running.end(case);
    assert!(!traces(&id, &dir).is_empty(), "the kill left nothing to clean up");

    case.kwscale(&["lab", "down", "--dir", &dir_arg]).exit(0);
    assert_eq!(traces(&id, &dir), Vec::<String>::new());
    assert!(!dir.exists());
}
