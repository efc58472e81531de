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

use crate::pasted::AFTER_A_LOSS;
use crate::printed::{commands, form};
use crate::support::{Case, TestLab};

const SPEED: u32 = 20;
const RANGES: &str = "20";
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

/// Returns `true` if this machine can create hosts in namespaces. Otherwise panics in CI, and elsewhere
/// prints why the case is skipped.
pub(crate) fn possible(case: &str) -> bool {
    let fit = lab::machines_can_be_made();
    if let Err(why) = &fit {
        assert!(std::env::var_os("CI").is_none(), "{why}");
        println!("not run: {case}: {why}");
    }
    fit.is_ok()
}

pub(crate) fn up<'a>(case: &'a Case, more: &[&str]) -> TestLab<'a> {
    case.lab(4, SPEED, &[&["--hosts", "netns", "--ranges", RANGES], more].concat())
}

/// Runs a command on a host without SSH, and returns its lines of output.
pub(crate) fn on(lab: &TestLab<'_>, host: &str, command: &[&str]) -> Vec<String> {
    let out = lab.lab("run", &[&[host, "--"], command].concat());
    out.stdout.lines().map(|line| line.trim().to_owned()).collect()
}

/// Returns the files that were created or changed on a host since the host was set up, except those in its
/// store.
pub(crate) fn files(lab: &TestLab<'_>, host: &str) -> BTreeSet<String> {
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
    let made = lab.inside(&format!("hosts/{host}/root/etc/ssh/sshd_config"));
    let made = fs::metadata(made).unwrap().ctime();
    // Outside its private directories, a host also sees this machine's new files, such as the key that a
    // container engine creates on its first run. Ignore those.
    let of_this_machine = |path: &str| fs::symlink_metadata(path).is_ok_and(|file| file.ctime() >= made);
    let found = on(lab, host, &[&["find"], PLACES, &wanted].concat());
    // These are hard links to the lab's executable. Every new lab adds a link, which changes their ctime.
    let is_linked = |path: &str| ["/run/init", "/usr/local/kaiwudb/lib/kwbase"].contains(&path);
    found.into_iter().filter(|path| !of_this_machine(path) && !is_linked(path)).collect()
}

/// Waits until a host runs only init, sshd and, if `node` is set, a node.
#[track_caller]
pub(crate) fn only_sshd_and(case: &Case, lab: &TestLab<'_>, host: &str, node: bool) {
    let mut wanted = vec!["init", "sshd"];
    wanted.extend(node.then_some("kwbase"));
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
    let names = |of: &str| {
        let all = fs::read_dir(of).into_iter().flatten().flatten();
        all.map(|entry| entry.path().display().to_string())
            .filter(|path| path.contains(id))
            .collect::<Vec<_>>()
    };
    let mut found = [names("/run/netns"), names("/sys/class/net")].concat();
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

fn id(lab: &TestLab<'_>) -> String {
    let text = fs::read_to_string(lab.inside("lab.json")).unwrap_or_default();
    let info: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    info["net"]["id"].as_str().unwrap_or_default().to_owned()
}

/// Runs `lab down`, and asserts that nothing of the lab is left.
#[track_caller]
pub(crate) fn down(lab: TestLab<'_>) {
    let id = id(&lab);
    let dir = lab.inside("");
    assert!(id.len() > 8 && !traces(&id, &dir).is_empty(), "the test looks where something is");
    lab.lab("down", &[]);
    assert_eq!(traces(&id, &dir), Vec::<String>::new());
    assert!(!dir.exists(), "{} is left", dir.display());
}

pub(crate) fn scaling_resumes_after_a_kill_in_every_action(case: &Case) {
    if !possible("netns_scaling_resumes_after_a_kill_in_every_action") {
        return;
    }
    let lab = up(case, &[]);
    lab.lab("add", &[]);
    // After an interrupted start, `resume` waits for `start_deadline` before it starts the node again.
    // Shorten that.
    let file = lab.cluster_file();
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("[policy]\n", "[policy]\nstart_deadline = \"5s\"\n")).unwrap();
    let before: Vec<_> = (1..=5).map(|n| files(&lab, &format!("n{n}"))).collect();

    // A host whose `ssh` setting leads to another node's machine is refused.
    let other =
        lab.edited("other.toml", |text| text.replace("name = \"n5\"\n", "name = \"n5\"\nssh = \"n4\"\n"));
    lab.with(&other, &["check", "scale-out", "n5"]).exit(3).says(&[
        "host-facts",
        "reach another machine, that of node 4",
        "correct transport or ssh of host n5",
    ]);
    fs::remove_file(other).unwrap();

    // Kill `kwscale` during each action, and resume. Each action is a command on a host.
    for (change, moments) in [
        (&["scale-out", "n5"][..], &["start a node on n5", "ranges on the new nodes"][..]),
        (&["scale-in", "n5", "--drain"], &["mark node 5", "drain node 5", "stop node 5"]),
    ] {
        apply_with_kills(case, &lab, change, moments);

        let status = lab.status();
        let expected = if change[0] == "scale-out" {
            (vec![1, 2, 3, 4, 5], "member")
        } else {
            (vec![1, 2, 3, 4], "removed")
        };
        assert_eq!((status.members(), status.class(5)), expected);
        assert!(status.good());
    }

    for number in 1..=5 {
        let host = format!("n{number}");
        only_sshd_and(case, &lab, &host, number != 5);
        let left: Vec<_> = files(&lab, &host).difference(&before[number - 1]).cloned().collect();
        // The start command's log is kept on purpose: it explains why a node failed to start.
        let expected: &[&str] = if number == 5 { &["/var/lib/kaiwudb.start.log"] } else { &[] };
        assert_eq!(left, expected, "left on {host}");
    }

    // A disconnected node counts as dead, and returns with the same id.
    lab.lab("cut", &["n4"]);
    case.until("node 4 is dead", 30, || lab.status().class(4) == "dead");
    lab.lab("heal", &["n4"]);
    case.until("node 4 is back", 30, || lab.status().class(4) == "member");
    removed_when_its_host_says_so(case, &lab);
    down(lab);
}

/// Applies `change` to its end. Kills and resumes `kwscale` when it prints each of `moments`.
fn apply_with_kills(case: &Case, lab: &TestLab<'_>, change: &[&str], moments: &[&str]) {
    let plan = lab.plan(change);
    let mut next = vec!["apply", &plan, "--yes"];
    let mut said = String::new();

    for moment in moments {
        // The previous kill came so late that it already hit this action.
        if said.contains(moment) {
            continue;
        }

        let mut running = lab.start(&next);
        case.until(moment, 90, || {
            running.assert_running();
            running.stderr().contains(moment)
        });
        running.signal(Signal::KILL);
        let killed = running.end(case);
        assert_eq!(killed.code, None);
        said = killed.stderr;
        next = vec!["resume", "--yes"];
    }

    lab.kwscale(&next).exit(0);
}

/// A disconnected leaving node looks removed to the other members, but only its host can prove that it has
/// stopped. A refused connection is no proof, because another machine may have taken the address.
fn removed_when_its_host_says_so(case: &Case, lab: &TestLab<'_>) {
    lab.rewrite(|text| text.replace("stall_after = \"30s\"", "stall_after = \"5s\""));
    let plan = lab.plan(&["scale-in", "n4"]);
    let running = lab.start(&["apply", &plan, "--yes"]);
    case.until("node 4 is empty", 90, || running.stderr().contains("confirm that n4"));
    running.signal(Signal::KILL);
    running.end(case);

    // Disconnect n4, and give its address to n3. Its port then looks closed, although the node runs.
    lab.lab("cut", &["n4"]);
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
        .exit(4)
        .says(&["proof that the process of n4 (node 4) has ended", "host n4"]);
    let unknown = "cannot determine if node 4 is still running: host n4 does not report it";
    lab.kwscale(&["safe-to-wipe", "n4"]).exit(3).says(&[unknown]);

    on(lab, "n3", &["ip", "addr", "del", &network, "dev", "eth0"]);
    lab.lab("heal", &["n4"]);
    lab.kwscale(&["resume", "--yes"]).exit(0).says(&["(node 4) is removed"]);
    lab.kwscale(&["safe-to-wipe", "n4"]).exit(0).says(&["node 4 is not running on host n4"]);
}

pub(crate) fn scale_in_ends_once_its_machine_is_stated_to_be_gone(case: &Case) {
    if !possible("netns_scale_in_ends_once_its_machine_is_stated_to_be_gone") {
        return;
    }
    let lab = up(case, &[]);
    let plan = lab.plan(&["scale-in", "n4", "--pace", "server"]);
    let running = lab.start(&["apply", &plan, "--yes"]);
    case.until("node 4 is marked", 60, || running.stderr().contains("is marked"));
    lab.lab("cut", &["n4"]);
    lab.lab("kill", &["n4"]);

    case.until("it says how to go on", 300, || running.stderr().contains("resume it with --gone n4"));
    running.signal(Signal::INT);
    let stopped = running.end(case).exit(4);

    let cure = commands(&stopped).into_iter().find(|command| form(command) == AFTER_A_LOSS).unwrap();
    case.paste_and_confirm(&lab.path(""), cure).exit(0).says(&["never come back: n4", "done in"]);
    assert_eq!(lab.status().members(), [1, 2, 3]);
    down(lab);
}

pub(crate) fn secure_scaling_with_sudo_never_prints_the_password(case: &Case) {
    if !possible("netns_secure_scaling_with_sudo_never_prints_the_password") {
        return;
    }
    let lab = up(case, &["--secure", "--login", "kaiwudb"]);
    lab.lab("add", &[]);
    // As after a real installation, only the first host has the CA key, and each host has its own node key.
    for (host, holds) in [("n1", true), ("n2", false), ("n5", false)] {
        let own = lab.inside(&format!("hosts/{host}/root/etc/kaiwudb/certs"));
        assert_eq!((own.join("ca.key").exists(), own.join("node.key").exists()), (holds, true), "{host}");
    }
    assert!(!lab.inside("certs/ca.key").exists());
    assert_eq!(on(&lab, "n2", &["hostname"]), ["n2"]);

    // From here on, sudo needs a password. A missing or wrong one is refused, and the password is never
    // printed. Shell syntax in the password and in the locality must not be executed.
    let password = format!("cn4ry-5 it's \"$(touch {CANARY})\" `touch {CANARY}`; --help");
    for number in 1..=5 {
        let rule = "printf 'kaiwudb:%s\n' \"$1\" | chpasswd; echo 'kaiwudb ALL=(ALL:ALL) ALL' > /etc/sudoers.d/kwdb-lab";
        on(&lab, &format!("n{number}"), &["sh", "-ec", rule, "sh", &password]);
    }
    let locality = format!("region=--x'$(touch${{IFS}}{CANARY})`touch${{IFS}}{CANARY}`;");
    lab.rewrite(|text| {
        text.replace("name = \"n5\"\n", &format!("name = \"n5\"\nlocality = \"{locality}\"\n"))
    });

    let times_password_shown = || case.transcript().matches("cn4ry-5").count();
    let shown_by_the_test = times_password_shown();
    lab.kwscale(&["check", "scale-out", "n5"]).exit(3).says(&["n5", "a password is required"]);
    lab.rewrite(|text| text.replace("[ssh]\n", "[ssh]\nsudo_password_file = \"sudo\"\n"));
    fs::write(lab.inside("sudo"), "wrong\n").unwrap();
    lab.kwscale(&["check", "scale-out", "n5"]).exit(3).says(&["n5", "sudo did not accept the password"]);
    fs::write(lab.inside("sudo"), format!("{password}\n")).unwrap();
    lab.kwscale(&["check", "scale-out", "n5"]).exit(0);

    // If the host's sshd is down, the plan is refused.
    lab.lab("stop-sshd", &["n5"]);
    lab.kwscale(&["plan", "scale-out", "n5"]).exit(3).says(&["n5", "refused", "cure"]);
    lab.lab("start-sshd", &["n5"]);

    changed_host_key_is_refused(&lab);

    lab.change(&["scale-out", "n5"]).says(&["joined as node 5"]);
    only_sshd_and(case, &lab, "n5", true);
    assert_eq!(lab.status().node(5).unwrap()["locality"], locality.as_str());

    // Stop the node with a signal this time.
    lab.rewrite(|text| text.replace("name = \"n5\"\n", "name = \"n5\"\nowner = \"pid\"\n"));
    lab.change(&["scale-in", "n5"]).says(&["(node 5) is removed"]);
    only_sshd_and(case, &lab, "n5", false);
    let status = lab.status();
    assert_eq!((status.members(), status.class(5)), (vec![1, 2, 3, 4], "removed"));

    assert_eq!(times_password_shown(), shown_by_the_test, "the password is printed");
    assert!(!Path::new(CANARY).exists(), "something was run here");
    for number in 1..=5 {
        let seen = on(&lab, &format!("n{number}"), &["find", "/var/tmp", "-path", CANARY]);
        assert_eq!(seen, Vec::<String>::new(), "something was run on n{number}");
    }
    for entry in fs::read_dir(lab.inside("kwscale-journal")).unwrap() {
        let path = entry.unwrap().path();
        assert!(
            !fs::read_to_string(&path).unwrap().contains("cn4ry-5"),
            "{} holds the password",
            path.display()
        );
    }

    // `lab down` removes the directory only if it has no foreign files.
    fs::remove_file(lab.inside("sudo")).unwrap();
    down(lab);
}

/// Gives n5 a new host key, and trusts it after the refusal.
fn changed_host_key_is_refused(lab: &TestLab<'_>) {
    // A changed host key may mean another machine. The refusal names the line of the old key in known_hosts.
    let known = lab.inside("known_hosts");
    let key = || fs::read_to_string(lab.inside("hosts/n5/root/etc/ssh/ssh_host_ed25519_key.pub")).unwrap();
    let key_data = |key: &str| key.split(' ').nth(1).unwrap().to_owned();
    let old = key_data(&key());

    lab.lab("rekey", &["n5"]);
    let place = format!("{}:5 ", known.display());
    lab.kwscale(&["plan", "scale-out", "n5"]).exit(3).says(&["n5", &place]);

    let text = fs::read_to_string(&known).unwrap();
    fs::write(&known, text.replace(&old, &key_data(&key()))).unwrap();
}

pub(crate) fn lab_down_cleans_up_after_a_killed_lab_up(case: &Case) {
    if !possible("netns_lab_down_cleans_up_after_a_killed_lab_up") {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("lab");
    let at = dir.display().to_string();
    let mut running = case.start(&["lab", "up", "--dir", &at, "--nodes", "4", "--hosts", "netns"], &[]);
    let id = || {
        let text = fs::read_to_string(dir.join("lab.json")).ok()?;
        let info: serde_json::Value = serde_json::from_str(&text).ok()?;
        info["net"]["id"].as_str().map(str::to_owned)
    };

    case.until("the second host is there", 60, || {
        running.assert_running();
        id().is_some_and(|id| Path::new("/run/netns").join(format!("{id}-n2")).exists())
    });
    running.signal(Signal::KILL);
    let id = id().unwrap();
    running.end(case);
    assert!(!traces(&id, &dir).is_empty());

    case.kwscale(&["lab", "down", "--dir", &at]).exit(0);
    assert_eq!(traces(&id, &dir), Vec::<String>::new());
    assert!(!dir.exists());
}
