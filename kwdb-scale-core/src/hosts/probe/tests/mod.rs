//! Tests of the probe in real shells.

use std::fs::{self, Permissions};
use std::net::IpAddr;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use jiff::SignedDuration;

use self::answers::{SAMPLE_REPLY, question};
use super::read::{Report, RoundTrip, read};
use super::*;
use crate::fact::Fact;
use crate::host_facts::*;
use crate::testing::shellcheck;
use crate::topology::StartMode;

mod answers;
mod certificates;
mod processes;

const FAKE_KWBASE: &str = r#"#!/bin/sh
if [ "$1" = version ]; then echo 'KaiwuDB Version:  V3.2.1'; else exit 1; fi
"#;

const NO_STDERR: &str = "";
const NO_ROUND_TRIP: Option<RoundTrip> = None;

fn shell_script(body: &str) -> String {
    format!("#!/bin/sh\n{body}\n")
}

/// Returns the command line of `kwbase start` as the probe prints it: a heading, then one argument a line.
fn node_cmdline(pid: u32, flags: &[&str]) -> String {
    let heading = format!("==> /proc/{pid}/cmdline <==");
    [&heading, "kwbase", "start", &flags.join("\n")].join("\n")
}

/// A temporary directory that is removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn new(name: &str) -> Self {
        let dir = std::env::temp_dir().join(format!("kwdb-host-facts-{}-{name}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        Self(dir)
    }

    /// Returns the directory itself, to serve as the probe's `HOME`.
    fn home(&self) -> &Path {
        &self.0
    }

    fn path(&self, name: &str) -> String {
        self.0.join(name).to_str().unwrap().to_owned()
    }

    fn dir(&self, name: &str) -> String {
        fs::create_dir_all(self.path(name)).unwrap();
        self.path(name)
    }

    fn file(&self, name: &str, text: &str, mode: u32) -> String {
        let path = self.path(name);
        fs::create_dir_all(Path::new(&path).parent().unwrap()).unwrap();
        crate::testing::programs::write_program(Path::new(&path), text).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        path
    }

    /// Writes a fake kwbase V3.2.1, and returns the probe's input for it, with these stores in the scratch
    /// directory.
    fn question_with_stores(&self, stores: &[&str]) -> Question {
        Question {
            program: self.file("kw/bin/kwbase", FAKE_KWBASE, 0o755),
            directories: stores.iter().map(|s| (self.path(s), DirectoryUse::Store)).collect(),
            ..question()
        }
    }

    /// Lists all paths below the directory, to detect files that the probe leaves.
    fn all_paths(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        let mut next = vec![self.0.clone()];
        while let Some(dir) = next.pop() {
            for entry in fs::read_dir(dir).unwrap().map(|e| e.unwrap().path()) {
                if entry.is_dir() && !entry.is_symlink() {
                    next.push(entry.clone());
                }
                found.push(entry);
            }
        }
        found.sort();
        found
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Returns the installed shells. `sh` is always among them, and CI requires all.
pub(super) fn shells() -> Vec<Vec<&'static str>> {
    let all = [&["sh"][..], &["dash"], &["bash", "--posix"], &["busybox", "sh"]];
    let there = |words: &&&[&'static str]| {
        let mut probe = Command::new(words[0]);
        probe.args(&words[1..]).args(["-c", "true"]).stderr(Stdio::null());
        let there = probe.status().is_ok_and(|s| s.success());
        assert!(there || std::env::var_os("CI").is_none(), "there is no {}", words[0]);
        if !there {
            println!("not run on {}: it is not installed", words[0]);
        }
        there
    };
    all.iter().filter(there).map(|words| words.to_vec()).collect()
}

/// Runs the probe, and returns its standard output and error. `home` becomes `HOME`, and its `bin` is first
/// in `PATH`.
fn probe_output(shell: &[&str], question: &Question, home: &Path) -> (String, String) {
    let argv = question.argv();
    let mut words = argv.iter().map(String::as_str).collect::<Vec<_>>();
    // Run the probe's inner script with the same shell as the outer one.
    let inner = words.iter().rposition(|w| *w == "-c").unwrap() - 1;
    words.splice(inner..=inner, shell.iter().copied());
    words.splice(0..1, shell.iter().copied());
    let path = format!("{}:{}", home.join("bin").display(), std::env::var("PATH").unwrap());
    let output = Command::new(words[0])
        .args(&words[1..])
        .env("HOME", home)
        .env("PATH", path)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(output.status.success(), "{shell:?}: {output:?}");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    (String::from_utf8_lossy(&output.stdout).into_owned(), stderr)
}

/// Runs the probe on this machine in `shell`, and parses its reply.
fn probe(shell: &[&str], question: &Question, home: &Path) -> Report {
    let sent = jiff::Timestamp::now();
    let (stdout, stderr) = probe_output(shell, question, home);
    let trip = RoundTrip { sent, answered: jiff::Timestamp::now() };
    assert_eq!(stderr, "", "{shell:?}");
    read(question, &stdout, &stderr, Some(trip))
}

/// Parses a reply that comes without errors, and without a clock to compare with.
fn parse_reply(question: &Question, stdout: &str) -> Report {
    read(question, stdout, NO_STDERR, NO_ROUND_TRIP)
}

fn assert_addresses_are_those_of_this_machine(machine: &Machine, shell: &[&str]) {
    let own = machine.addresses.known().unwrap();
    let holds = |ip: &str| own.iter().any(|n| n.holds(ip.parse().unwrap()));
    // All of 127.0.0.0/8 is local.
    assert!(holds("127.0.0.1") && holds("127.9.8.7"), "{shell:?}: {own:?}");

    // Each single address that is reported must be one that this machine can bind.
    for one in own.iter().filter(|n| n.prefix == if n.ip.is_ipv4() { 32 } else { 128 }) {
        // A link-local address cannot be bound without the name of its interface.
        if !matches!(one.ip, IpAddr::V6(ip) if ip.is_unicast_link_local()) {
            std::net::TcpListener::bind((one.ip, 0)).unwrap_or_else(|e| panic!("{one}: {e}"));
        }
    }

    // These addresses are reserved for documentation, so a machine normally lacks them.
    for documented in ["203.0.113.77", "2001:db8::77"] {
        let can_bind = std::net::TcpListener::bind((documented, 0)).is_ok();
        assert_eq!(holds(documented), can_bind, "{shell:?}: {own:?}");
    }
}

fn assert_first_store_is_absent_and_second_empty(found: &Report, shell: &[&str]) {
    let content: Vec<_> = found.stores.iter().map(|s| s.content.known().unwrap()).collect();
    assert_eq!(content, [&StoreContent::Absent, &StoreContent::Empty], "{shell:?}");
}

fn assert_directories_are_writable_with_known_space(machine: &Machine, shell: &[&str]) {
    for file_system in &machine.file_systems {
        let space = file_system.space.known().unwrap();
        assert!(space.size >= space.free && space.mount.starts_with('/'), "{shell:?}: {space:?}");
    }

    // Write access is tested for the installation's directory, and for each of the two stores.
    assert_eq!(machine.writable.len(), 3, "{shell:?}");
    assert!(machine.writable.iter().all(|w| w.writable == Fact::Known(true)), "{shell:?}");
}

/// The scratch directory has a fake kwbase V3.2.1. The host is insecure, so it needs no certificates.
#[test]
fn the_probe_reports_the_basic_facts_of_this_machine() {
    let scratch = Scratch::new("plain");
    let question = scratch.question_with_stores(&["no/such", "empty"]);
    scratch.dir("empty");
    let before = scratch.all_paths();

    for shell in shells() {
        let found = probe(&shell, &question, scratch.home());

        assert_eq!(found.build, Fact::Known("V3.2.1".into()), "{shell:?}");
        assert_first_store_is_absent_and_second_empty(&found, &shell);
        assert_eq!(found.can_authenticate, Fact::Known(true));

        let machine = found.machine;
        assert!(!machine.user.known().unwrap().is_empty());
        assert!(!machine.inside, "the probe was given no container to enter");
        assert_eq!(machine.certificates, Fact::Known(None));
        assert_directories_are_writable_with_known_space(&machine, &shell);

        if cfg!(target_os = "linux") {
            assert_only_unit_and_container_may_be_unknown(&machine, &shell);
            assert_clock_and_limits_are_those_of_this_machine(&machine, &shell);
            assert_addresses_are_those_of_this_machine(&machine, &shell);
        }
    }

    assert_eq!(scratch.all_paths(), before, "the probe leaves no file behind");
}

/// A container engine or a service manager may be installed without answering.
fn assert_only_unit_and_container_may_be_unknown(machine: &Machine, shell: &[&str]) {
    let unknown: Vec<String> = machine.unknowns();
    let is_unexpected = |line: &&String| !line.starts_with(UNIT) && !line.starts_with(CONTAINER);
    assert_eq!(unknown.iter().filter(is_unexpected).count(), 0, "{shell:?}: {unknown:#?}");
}

fn assert_clock_and_limits_are_those_of_this_machine(machine: &Machine, shell: &[&str]) {
    let clock = machine.clock.known().unwrap();
    // The probe ran on this machine, so the clock offset must be zero.
    assert_eq!(clock.surely_from(ClockOffset::OPERATOR), SignedDuration::ZERO, "{clock:?}");

    assert!(machine.limits.open_files.known().unwrap().soft.is_none_or(|n| n > 0));
    let maps = fs::read_to_string("/proc/sys/vm/max_map_count").unwrap().trim().parse().unwrap();
    assert_eq!(machine.limits.max_map_count, Fact::Known(maps), "{shell:?}");
}

/// The old data of a removed node is moved aside to `STORE.node-ID`.
#[test]
fn old_data_beside_a_store_is_recognised_by_its_name() {
    let scratch = Scratch::new("asides");
    let question = scratch.question_with_stores(&["no/such", "empty"]);
    scratch.dir("empty");
    scratch.dir("empty.node-4");
    scratch.dir("empty.other");
    symlink("nowhere", scratch.path("empty.node-5")).unwrap();
    let before = scratch.all_paths();

    for shell in shells() {
        let found = probe(&shell, &question, scratch.home());

        let asides = ["empty.node-4", "empty.node-5"].map(|name| scratch.path(name));
        assert!(found.stores[0].asides.is_empty(), "{shell:?}");
        assert_eq!(found.stores[1].asides, asides, "{shell:?}");
    }

    assert_eq!(scratch.all_paths(), before, "the probe leaves no file behind");
}

#[test]
fn the_contents_of_stores_are_listed_in_every_shell() {
    let scratch = Scratch::new("stores");
    scratch.dir("empty dir/lost+found");
    scratch.file("file", "", 0o644);
    // Besides KWDB's files, these names could be mistaken for an option, a command or the end of the reply.
    for name in
        ["000001.sst", "kwbase.start_mode", "CURRENT", ".hidden", "two\nlines", "-n", "E", "Z0", "$(id)"]
    {
        scratch.file(&format!("used/{name}"), "", 0o644);
    }

    let question = scratch.question_with_stores(&["empty dir", "used", "no/such", "file"]);
    let before = scratch.all_paths();

    for shell in shells() {
        let stores = probe(&shell, &question, scratch.home()).stores;

        let [empty, used, missing, file] = &stores[..] else { panic!("{shell:?}: {stores:?}") };
        // `lost+found` does not count as content.
        assert_eq!(empty.content, Fact::Known(StoreContent::Empty), "{shell:?}");

        let Fact::Known(StoreContent::InUse(names)) = &used.content else { panic!("{used:?}") };
        // The names by which a store of KWDB is recognised come first.
        assert_eq!(names[..2], ["kwbase.start_mode", "CURRENT"]);
        for name in [".hidden", "two\\nlines", "-n", "E", "Z0", "$(id)"] {
            assert!(names.iter().any(|n| n == name), "{name} in {names:?}");
        }

        assert_eq!(missing.content, Fact::Known(StoreContent::Absent));
        assert!(file.content.why_unknown().unwrap().contains("not a directory"));
    }

    assert_eq!(scratch.all_paths(), before, "the probe leaves no file behind");
}

/// Probes the stores in a new mount namespace. The script `prepare` sets that up from `args`, then runs the
/// words that follow them. `None` if no namespace can be created, which fails in CI.
fn stores_among_mounts(
    shell: &[&str],
    question: &Question,
    scratch: &Scratch,
    prepare: &str,
    args: &[String],
) -> Option<Vec<StoreFacts>> {
    let argv = question.argv();
    let mut words: Vec<&str> = argv.iter().map(String::as_str).collect();
    let inner = words.iter().rposition(|w| *w == "-c").unwrap() - 1;
    words.splice(inner..=inner, shell.iter().copied());

    let mut command = Command::new("unshare");
    command.args(["-rm", "sh", "-ec", prepare, "sh"]).args(args).args(words).env("HOME", scratch.home());
    let output = command.stdin(Stdio::null()).output();

    let Some(output) = output.ok().filter(|o| o.status.success()) else {
        assert!(
            std::env::var_os("CI").is_none(),
            "there is no unshare, or it may not make a mount namespace"
        );
        println!("not run: no mount namespace can be made");
        return None;
    };
    Some(parse_reply(question, &String::from_utf8_lossy(&output.stdout)).stores)
}

/// Mounts a tmpfs at each argument before `--`, and runs the rest.
const MOUNT_EACH: &str = r#"
    for at do
        [ "$at" = -- ] && break
        shift
        mount -t tmpfs none "$at"
    done
    shift
    "$@""#;

#[test]
#[ignore = "needs root"]
fn mount_points_in_stores_are_found_in_every_shell() {
    let scratch = Scratch::new("mounts");
    // The kernel escapes the space, the tab and the backslash of this name. The report escapes the last two.
    let odd = "a b\tc\\040d%s";
    let odd_as_reported = r"a b\tc\\040d%s";
    for dir in ["whole", "used/tsdb/deep", &format!("used/{odd}/x"), "used2/y", "plain"] {
        scratch.dir(dir);
    }

    // The kernel lists mount points by their resolved paths.
    std::os::unix::fs::symlink(scratch.path("used"), scratch.path("link")).unwrap();
    let question = scratch.question_with_stores(&["whole", "used", "link", "plain", "no/such"]);
    let mounts = ["whole", "used/tsdb/deep", &format!("used/{odd}"), "used2/y"].map(|at| scratch.path(at));
    let args = [&mounts[..], &["--".to_owned()]].concat();

    for shell in shells() {
        let Some(stores) = stores_among_mounts(&shell, &question, &scratch, MOUNT_EACH, &args) else {
            // This machine cannot create a mount namespace.
            return;
        };

        let [whole, used, link, plain, missing] = &stores[..] else { panic!("{shell:?}: {stores:?}") };

        assert_eq!(whole.mounts, Fact::Known(vec![scratch.path("whole")]), "{shell:?}");
        assert!(whole.is_mounted());
        assert!(whole.mounted_below().next().is_none());

        // The mount in `used2` does not count for `used`.
        let mounts_below = |at: &str| vec![format!("{at}/tsdb/deep"), format!("{at}/{odd_as_reported}")];
        assert_eq!(used.mounts, Fact::Known(mounts_below(&scratch.path("used"))), "{shell:?}");
        assert!(!used.is_mounted());
        assert_eq!(used.mounted_below().count(), 2, "tsdb/deep and the odd name");

        assert_eq!(link.mounts, Fact::Known(mounts_below(&scratch.path("link"))), "{shell:?}");
        assert_eq!(link.leads_to, Some(scratch.path("used")), "{shell:?}");

        for without_mounts in [plain, missing] {
            assert_eq!(without_mounts.mounts, Fact::Known(vec![]), "{shell:?}");
        }
        for no_link in [whole, used, plain, missing] {
            assert_eq!(no_link.leads_to, None, "{shell:?}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_store_whose_parent_may_not_be_written_cannot_be_moved() {
    let scratch = Scratch::new("unmovable");
    for name in ["open/store/CURRENT", "closed/store/CURRENT"] {
        scratch.file(name, "", 0o644);
    }
    let question = scratch.question_with_stores(&["open/store", "closed/store", "closed/absent"]);

    // busybox reports every directory as writable for root, even on a read-only file system.
    for shell in shells().into_iter().filter(|shell| !shell.contains(&"busybox")) {
        // Mounts a read-only file system with a used store at `closed`, and then runs the probe.
        let mount_read_only = r#"
            at=$1
            shift
            mount -t tmpfs none "$at"
            mkdir "$at/store"
            : >"$at/store/CURRENT"
            mount -o remount,ro "$at"
            "$@""#;
        let args = [scratch.path("closed")];

        let Some(stores) = stores_among_mounts(&shell, &question, &scratch, mount_read_only, &args) else {
            // This machine cannot create a mount namespace.
            return;
        };
        let unmovable: Vec<bool> = stores.iter().map(|s| s.unmovable).collect();

        // Only closed/store is unmovable: closed/absent has nothing to move.
        assert_eq!(unmovable, [false, true, false], "{shell:?}: {stores:?}");
    }
}

#[test]
fn a_directory_that_may_not_be_read_is_unknown() {
    let scratch = Scratch::new("denied");
    let locked = scratch.dir("locked");
    let question = scratch.question_with_stores(&["locked", "locked/below"]);

    fs::set_permissions(&locked, Permissions::from_mode(0o000)).unwrap();
    let is_root = fs::read_dir(&locked).is_ok();
    let found = probe(&["sh"], &question, scratch.home());
    // Unlock it before an assertion can fail, so that the scratch directory can be deleted.
    fs::set_permissions(&locked, Permissions::from_mode(0o700)).unwrap();

    if is_root {
        // Root can read every directory.
        assert_eq!(found.stores[0].content, Fact::Known(StoreContent::Empty));
        assert_eq!(found.stores[1].content, Fact::Known(StoreContent::Absent));
    } else {
        assert!(found.stores.iter().all(|s| s.content.known().is_none()), "{:?}", found.stores);
        let is_locked = |w: &&Writable| w.directory == locked;
        assert_eq!(found.machine.writable.iter().find(is_locked).unwrap().writable, Fact::Known(false));
    }
}

#[test]
fn a_missing_or_failing_program_has_an_unknown_build() {
    let scratch = Scratch::new("program");
    let mut question = scratch.question_with_stores(&["store"]);

    let lacks_a_library = shell_script("echo 'libkwdbts2.so: cannot open shared object file' >&2; exit 127");
    let prints_no_version = shell_script("echo hello");

    for (program, mode, reason) in [
        (FAKE_KWBASE, 0o644, "not an executable file"),
        (&lacks_a_library, 0o755, "libkwdbts2.so"),
        // The reason names the line that this output lacks.
        (&prints_no_version, 0o755, "KaiwuDB Version"),
    ] {
        question.program = scratch.file("kwbase", program, mode);
        let found = probe(&["sh"], &question, scratch.home());
        assert!(found.build.why_unknown().unwrap().contains(reason), "{:?}", found.build);
    }

    question.program = scratch.path("nowhere");
    let found = probe(&["sh"], &question, scratch.home());
    assert!(found.build.why_unknown().unwrap().contains("the program is not there"), "{:?}", found.build);
}

#[test]
#[ignore = "slow"]
fn a_program_that_loads_slowly_has_a_known_build() {
    let scratch = Scratch::new("slow-program");
    let mut question = scratch.question_with_stores(&["store"]);
    // Most commands of the probe get only 5 seconds.
    question.program = scratch.file("kwbase", &format!("{FAKE_KWBASE}sleep 6\n"), 0o755);

    assert_eq!(probe(&["sh"], &question, scratch.home()).build, Fact::Known("V3.2.1".to_owned()));
}

/// A host with a fake systemctl and a fake docker. At first, it has neither a unit nor a container.
struct ManagedHost {
    scratch: Scratch,
    question: Question,
}

impl ManagedHost {
    fn new(name: &str) -> Self {
        let scratch = Scratch::new(name);
        let question = scratch.question_with_stores(&["store"]);
        let host = Self { scratch, question };
        host.systemctl_prints(&["LoadState=not-found"]);
        host.fake_docker("echo 'Error: No such container' >&2; exit 1");
        host
    }

    fn systemctl_prints(&self, properties: &[&str]) {
        let script = shell_script(&format!("echo '{}'", properties.join("\n")));
        self.scratch.file("home/bin/systemctl", &script, 0o755);
    }

    fn fake_docker(&self, body: &str) {
        self.scratch.file("home/bin/docker", &shell_script(body), 0o755);
    }

    fn probe(&self) -> Machine {
        probe(&["sh"], &self.question, Path::new(&self.scratch.path("home"))).machine
    }
}

fn start_line_that_joins(members: &[&str]) -> StartLine {
    let join = members.iter().copied().map(Address::new).collect();
    StartLine { start_mode: Some(StartMode::MultiReplica), join, ..StartLine::default() }
}

#[test]
fn a_running_unit_and_container_are_reported_with_their_start_commands() {
    let host = ManagedHost::new("managed");
    host.systemctl_prints(&[
        "MainPID=4711",
        "LoadState=loaded",
        "ActiveState=active",
        "UnitFileState=enabled",
        "User=kaiwudb",
        "ExecStart={ path=/k ; argv[]=/k/kwbase start --join=a:1,b ; pid=0 }",
    ]);
    host.fake_docker(r#"echo 'running kwdb/kwdb:3.2.1 "/k" ["start","--join=c:2"]'"#);

    let machine = host.probe();

    let active = Unit {
        active: "active".into(),
        enabled: "enabled".into(),
        main_pid: Some(4711),
        user: Some("kaiwudb".into()),
        starts: Some(start_line_that_joins(&["a:1", "b"])),
    };
    assert!(active.is_up());
    assert_eq!(machine.unit, Fact::Known(Some(active)));

    let container = machine.container.known().unwrap().clone().unwrap();
    assert_eq!(container.image, "kwdb/kwdb:3.2.1");
    assert!(container.is_up());
    assert_eq!(container.starts, Some(start_line_that_joins(&["c:2"])));
}

#[test]
fn only_a_deploy_sh_that_mentions_kaiwudb_is_reported() {
    let host = ManagedHost::new("deploy-sh");
    let of_kwdb = host.scratch.file("home/kaiwudb_install/deploy.sh", "#!/bin/bash\n# KaiwuDB\n", 0o755);
    host.scratch.file("home/other/deploy.sh", "#!/bin/bash\n", 0o755);

    assert_eq!(host.probe().deploy_scripts, Fact::Known(vec![of_kwdb]));
}

#[test]
fn a_certificate_archive_beside_deploy_sh_is_a_leftover() {
    let host = ManagedHost::new("left-archive");
    host.scratch.file("home/kaiwudb_install/deploy.sh", "#!/bin/bash\n# KaiwuDB\n", 0o755);
    let archive = host.scratch.file("home/kaiwudb_install/kaiwudb_certs.tar.gz", "x", 0o640);

    let machine = host.probe();

    let left = machine.leftovers.known().unwrap();
    assert!(left.iter().any(|l| l.path == archive && l.mode == 0o640), "{left:?}");
}

#[test]
fn a_missing_unit_and_container_are_known_to_be_absent() {
    let host = ManagedHost::new("unmanaged");
    host.systemctl_prints(&["MainPID=0", "LoadState=not-found", "ActiveState=inactive", "UnitFileState="]);
    host.fake_docker("echo 'Error: No such container: kaiwudb-container' >&2; exit 1");

    let machine = host.probe();

    assert_eq!((machine.unit, machine.container), (Fact::Known(None), Fact::Known(None)));
}

#[test]
fn an_inactive_unit_is_not_up() {
    let host = ManagedHost::new("inactive");
    host.systemctl_prints(&[
        "MainPID=0",
        "LoadState=loaded",
        "ActiveState=inactive",
        "UnitFileState=disabled",
    ]);

    let machine = host.probe();

    assert!(!machine.unit.known().unwrap().as_ref().unwrap().is_up());
}

#[test]
fn the_container_is_unknown_if_docker_denies_access() {
    let host = ManagedHost::new("docker-denied");
    host.fake_docker("echo 'permission denied while trying to connect' >&2; exit 1");

    let machine = host.probe();

    // Even if this machine's podman reports no such container, docker's error leaves the state unknown.
    assert!(machine.container.why_unknown().unwrap().contains("permission denied"));
}

/// A label of a container can name a systemd unit, which would restart it.
#[test]
fn a_container_is_reported_with_the_unit_in_its_label_only_if_that_is_installed() {
    let mut host = ManagedHost::new("labelled");
    host.question.owner = Owner::Container { engine: "docker".to_owned(), name: "kw7".to_owned() };
    // This docker reports kw7 as exited, after a warning that must be ignored, and with the label of a unit.
    host.fake_docker(
        r#"case "$*" in
            *Status*' kw7') echo 'WARN[0000] words' >&2; echo 'exited kwdb:1' ;;
            *Labels*) echo kw.service ;;
        esac"#,
    );
    host.systemctl_prints(&[
        "MainPID=0",
        "LoadState=loaded",
        "ActiveState=inactive",
        "UnitFileState=disabled",
    ]);

    let machine = host.probe();

    assert_eq!(machine.container_name(), "kw7");
    let container = machine.container.known().unwrap().as_ref().unwrap();
    assert_eq!(container.state, "exited");
    let restarted_by = container.returns.as_ref().unwrap();
    assert!(restarted_by.starts_with("unit kw.service owns it; name that unit"), "{container:?}");

    // A unit that is not installed restarts nothing.
    host.systemctl_prints(&["LoadState=not-found"]);
    assert_eq!(host.probe().container.known().unwrap().as_ref().unwrap().returns, None);
}

#[test]
fn a_configured_container_is_unknown_if_its_engine_is_down_or_missing() {
    let mut host = ManagedHost::new("no-engine");
    let owner = |engine: &str| Owner::Container { engine: engine.to_owned(), name: "kw7".to_owned() };

    host.question.owner = owner("docker");
    host.fake_docker(
        "echo 'Cannot connect to the Docker daemon at unix:///x. Is the docker daemon running?' >&2; exit 1",
    );
    let machine = host.probe();
    assert!(machine.container.why_unknown().unwrap().contains("Cannot connect"), "{:?}", machine.container);

    host.question.owner = owner("no-such-engine");
    let machine = host.probe();
    assert!(machine.container.why_unknown().unwrap().contains("there is no program no-such-engine"));
}

#[test]
fn every_restart_policy_that_can_start_a_container_is_reported() {
    let scratch = Scratch::new("policy");
    let home = scratch.dir("home");
    let mut question = scratch.question_with_stores(&["store"]);
    question.owner = Owner::Container { engine: "docker".to_owned(), name: "kw7".to_owned() };

    for policy in ["no", "always", "on-failure", "unless-stopped"] {
        // The fake docker has an exited container with this policy, and its `update` knows `--restart`.
        let fake_docker = format!(
            r#"case "$*" in
                *Status*) echo exited kwdb:1 ;;
                *Policy*) echo {policy} ;;
                update*) echo --restart ;;
            esac"#
        );
        scratch.file("home/bin/docker", &shell_script(&fake_docker), 0o755);

        let setup = probe(&["sh"], &question, Path::new(&home)).setup;
        assert_eq!(setup.has_restart_policy, policy != "no", "{policy}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_running_node_is_reported_with_its_flags_and_limits() {
    let scratch = Scratch::new("running");
    let question = scratch.question_with_stores(&["store"]);
    let store = scratch.path("store");

    // A fake node: a shell called kwbase that runs the file `start`.
    scratch.file("start", "read -r line\n", 0o644);
    let spec = format!("--store=path={store},attrs=ssd");
    let mut child = Command::new("sh")
        .arg0("kwbase")
        .args(["start", "--insecure", &spec, "--listen-addr", "127.0.0.1:1", "--store", "/second/"])
        .current_dir(&scratch.0)
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();

    for shell in shells() {
        let found = probe(&shell, &question, scratch.home());
        let all = found.machine.processes.known().unwrap();
        let reported: Vec<_> = all.iter().filter(|p| p.pid == child.id()).collect();
        assert_eq!(reported.len(), 1, "{shell:?}: {all:?}");
        assert_eq!(reported[0].start_mode, StartMode::MultiReplica);
        assert_eq!(reported[0].stores, [store.clone(), "/second".to_owned()]);
        assert_eq!(reported[0].listen_addr, Some("127.0.0.1:1".into()));
        assert!(reported[0].open_files.known().is_some() && reported[0].locked_memory.known().is_some());
    }

    drop(child.stdin.take());
    child.wait().unwrap();
}

/// The shell function `sees_all` fails if process 1 is invisible. It also fails if /proc has the mount option
/// `hidepid`, unless the user has `CAP_SYS_PTRACE`, which overrides that option.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs root"]
fn the_probe_notices_when_proc_hides_the_processes_of_other_users() {
    let plain_proc = "mount -t proc none /proc";
    let hidepid = "mount -t proc -o hidepid=2 none /proc";
    let process_1_covered = "mount -t proc none /proc; mount -t tmpfs none /proc/1";
    let with_ptrace = "";
    let without_ptrace = "setpriv --inh-caps=-sys_ptrace --bounding-set=-sys_ptrace";

    for shell in shells() {
        for (mount, capability, expected) in [
            (plain_proc, with_ptrace, "yes\n"),
            (plain_proc, without_ptrace, "yes\n"),
            (hidepid, with_ptrace, "yes\n"),
            (hidepid, without_ptrace, "hidden\n"),
            (process_1_covered, with_ptrace, "hidden\n"),
        ] {
            let text = format!("{mount}; {capability} \"$@\"");
            let look = format!("{SEES_ALL}if sees_all; then echo yes; else echo hidden; fi");
            let mut command = Command::new("unshare");
            command.args(["-rmpf", "sh", "-ec", &text, "sh"]).args(&shell).args(["-c", &look]);
            let output = command.stdin(Stdio::null()).output();

            let Some(output) = output.ok().filter(|o| o.status.success()) else {
                assert!(
                    std::env::var_os("CI").is_none(),
                    "there is no unshare or setpriv, or they may not do it"
                );
                println!("not run: /proc cannot be mounted");
                return;
            };

            assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{shell:?} {text}");
        }
    }
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs root"]
fn if_proc_hides_processes_they_are_unknown_unless_a_node_is_visible() {
    // `Kproc-looked` says whether /proc shows all processes, and `Knodes` lists the nodes that it shows. `|`
    // stands for the NUL after an item.
    let processes_in = |items: &str| {
        let answer = SAMPLE_REPLY.replace("Kproc-looked yes|", items).replace('|', "\0");
        parse_reply(&question(), &answer).machine.processes
    };
    assert!(processes_in("Kproc-looked hidden|").why_unknown().unwrap().contains("hides"));
    let one = processes_in(&format!("Knodes {}\n|Kproc-looked hidden|", node_cmdline(7, &[])));
    assert_eq!(one.known().unwrap().len(), 1, "a visible node is reported, even if others may be hidden");
}

#[cfg(target_os = "linux")]
#[test]
fn a_listening_port_is_reported() {
    let scratch = Scratch::new("ports");
    let question = scratch.question_with_stores(&["store"]);
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let at = listener.local_addr().unwrap();

    for shell in shells() {
        let found = probe(&shell, &question, scratch.home());
        let ports = found.machine.ports.known().unwrap();
        assert!(ports.contains(&Listener { ip: at.ip(), port: at.port() }), "{shell:?}: {at} in {ports:?}");
    }
}

/// A prefix such as `docker exec` leads to where kwbase runs. The probe's inner part runs there, and reads
/// the build, the stores and the limits. Here `env` serves as the prefix.
#[test]
fn the_inner_part_of_the_probe_runs_behind_the_prefix() {
    let scratch = Scratch::new("prefix");
    let mut question = scratch.question_with_stores(&["store"]);
    question.prefix = vec!["env".into(), "THROUGH=it".into()];

    let found = probe(&["sh"], &question, scratch.home());
    assert!(found.machine.inside && found.build.known().is_some());
}

#[test]
fn if_the_container_cannot_be_entered_only_facts_of_the_machine_itself_are_known() {
    let scratch = Scratch::new("failing-prefix");
    let mut question = scratch.question_with_stores(&["store"]);
    // This stands in for a `docker exec` that fails.
    question.prefix = vec!["sh".into(), "-c".into(), "echo 'no such container' >&2; exit 7".into()];

    let argv = question.argv();
    let output = Command::new(&argv[0]).args(&argv[1..]).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let found = read(&question, &stdout, &stderr, NO_ROUND_TRIP);

    let why = found.stores[0].content.why_unknown().unwrap();
    assert_eq!(why, "'sh' ended with exit code 7: no such container");
    assert!(found.machine.user.known().is_some(), "the user is read on the machine");
    assert!(found.machine.limits.open_files.known().is_none(), "the limits are read in the container");
}

#[test]
fn a_missing_output_directory_is_a_fault() {
    let scratch = Scratch::new("output");
    let mut question = scratch.question_with_stores(&["empty"]);
    let existing = scratch.dir("log");
    let missing = scratch.path("no/such");
    let file = scratch.file("file", "", 0o644);
    let no_fault = None;

    for shell in shells() {
        for (dir, faulty_dir) in [(&existing, no_fault), (&missing, Some(&missing)), (&file, Some(&file))] {
            question.output_dir = Some(dir.clone());
            let fault = probe(&shell, &question, scratch.home()).machine.output_fault;
            assert_eq!(fault, faulty_dir.map(|dir| format!("the directory {dir} is not there")), "{shell:?}");
        }
    }
}

/// Returns the fault that follows from a reply which reports this state of the output directory.
fn fault_if_output_directory_is(state: &str, question: &Question) -> Option<String> {
    let reply = SAMPLE_REPLY.replace("Ksudo no|", &format!("Ksudo no|Koutput {state}|")).replace('|', "\0");
    parse_reply(question, &reply).machine.output_fault
}

#[test]
fn a_missing_output_directory_is_no_fault_if_it_will_be_created() {
    let question = Question { output_dir: Some("/var/log".into()), creates_output_dir: true, ..question() };
    assert_eq!(fault_if_output_directory_is("absent", &question), None);
}

#[test]
fn an_unwritable_output_directory_is_a_fault() {
    let question = Question { output_dir: Some("/var/log".into()), creates_output_dir: true, ..question() };

    let fault = fault_if_output_directory_is("denied", &question);

    assert_eq!(fault.as_deref(), Some("cannot create a file in /var/log"));
}

/// Returns a script that reports `A$1` and `B$2 $may_root`. It then tries to disturb the probe: it prints the
/// end mark `E`, overwrites names, reads standard input, and exits.
fn disruptive_script(arguments: [&str; 2]) -> ExtraScript {
    let script = r#"emit "A$1"
emit "B$2 $may_root"
emit E
line() { :; }
name=x
cat
exit 3
"#;
    ExtraScript { script: script.to_owned(), arguments: arguments.map(str::to_owned).into() }
}

#[test]
fn an_extra_script_cannot_disturb_the_results_of_the_probe() {
    let scratch = Scratch::new("also");
    scratch.file("d/CURRENT", "", 0o644);
    let plain = scratch.question_with_stores(&["d"]);

    let question = Question { also: Some(disruptive_script(["a  b", "$(id)"])), ..plain.clone() };

    for shell in shells() {
        let found = probe(&shell, &question, scratch.home());
        let without_script = probe(&shell, &plain, scratch.home());

        assert_eq!(without_script.also, Fact::Known(vec![]));

        assert_eq!((found.stores, found.build), (without_script.stores, without_script.build), "{shell:?}");
        let with_script = found.machine;
        let without_script = without_script.machine;
        assert_eq!(
            (with_script.user, with_script.sudo, with_script.system),
            (without_script.user, without_script.sudo, without_script.system),
            "{shell:?}"
        );
        assert_eq!(with_script.unit, without_script.unit, "{shell:?}");
    }
}

/// The script emits three items: `A$1`, `B$2` with the probe's variable `may_root`, and the end mark `E`.
#[test]
fn the_items_of_an_extra_script_are_reported_unchanged() {
    let scratch = Scratch::new("also-items");
    let script = disruptive_script(["a  b", "$(id)"]);
    let question = Question { also: Some(script), ..scratch.question_with_stores(&["d"]) };

    for shell in shells() {
        let found = probe(&shell, &question, scratch.home());

        let items = found.also.known().unwrap();
        assert_eq!(items[0], "Aa  b");
        assert!(items[1].starts_with("B$(id) "), "{items:?}");
        assert!(items[1].ends_with(" yes") || items[1].ends_with(" no"), "{items:?}");
        assert_eq!(items[2..], ["E"], "the end mark is an ordinary item here");
    }
}

/// The script first emits `A$1` and `B$2`.
#[test]
fn an_extra_script_also_runs_without_the_probe() {
    let script = disruptive_script(["a  b", "$(id)"]);
    let output = Command::new("sh").args(&script.alone()[1..]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).starts_with("Aa  b\0B$(id) "), "{output:?}");
}

/// Returns what the shell function `unmounted` prints for this fstab and store.
fn report_of_unmounted(scratch: &Scratch, fstab: &str, store: &str) -> String {
    let fstab = scratch.file("fstab", fstab, 0o644);
    let [shell, arguments @ ..] = sh(&[MOUNTS, FSTAB, "unmounted \"$@\""]);
    let output = Command::new(shell).args(arguments).args([&fstab, store]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_store_on_a_mount_point_of_fstab_that_is_not_mounted_is_reported() {
    let scratch = Scratch::new("fstab");
    let data = fs::canonicalize(scratch.dir("my data")).unwrap().to_str().unwrap().to_owned();
    symlink(&data, scratch.path("link")).unwrap();
    let escaped_data = data.replace(' ', r"\040");
    let fstab = format!("/dev/a / ext4 defaults 0 1\nLABEL=data {escaped_data}/ xfs defaults,nofail 0 2");

    // The store is below the mount point, is the mount point, or is reached through a link.
    let store = format!("{data}/kwdb/store");
    for store in [&store, &data, &scratch.path("link/kwdb")] {
        assert_eq!(report_of_unmounted(&scratch, &fstab, store), format!("Kunmounted {data}\0"));
    }
}

#[test]
fn a_line_of_fstab_that_would_not_mount_the_store_at_boot_is_ignored() {
    let scratch = Scratch::new("fstab-ignored");
    let data = fs::canonicalize(scratch.dir("my data")).unwrap().to_str().unwrap().to_owned();
    let escaped_data = data.replace(' ', r"\040");
    let store = format!("{data}/kwdb/store");

    for (case, line) in [
        ("a comment", "# a DATA xfs defaults"),
        ("not mounted at boot", "a DATA xfs noauto"),
        ("mounted on demand", "a DATA xfs rw,x-systemd.automount"),
        ("another mount point", "a DATA2 xfs rw"),
    ] {
        let fstab = line.replace("DATA", &escaped_data);
        assert_eq!(report_of_unmounted(&scratch, &fstab, &store), "", "{case}");
    }
}

#[test]
fn a_mount_point_of_fstab_that_is_mounted_is_not_reported() {
    let scratch = Scratch::new("fstab-mounted");
    assert_eq!(report_of_unmounted(&scratch, "proc /proc proc defaults", "/proc/store"), "");
}

#[test]
#[ignore = "needs shellcheck"]
fn scripts_pass_shellcheck() {
    shellcheck::lint_command(&question().argv());
}

/// The probe walks up a path until it finds a part that exists. `~` is not expanded, so this path has none.
/// `timeout` would end an endless loop with a failure.
#[test]
fn probe_ends_if_no_part_of_a_relative_path_exists() {
    let question = Question { program: "~/kw/bin/kwbase".into(), ..question() };
    let output = Command::new("timeout").arg("60").args(question.argv()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
