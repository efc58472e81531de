//! Tests of probing this machine: its system, kwbase, processes and ports, and extra scripts.

use std::fs;
use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use jiff::SignedDuration;

use super::answers::{SAMPLE_REPLY, question};
use super::{FAKE_KWBASE, NO_ROUND_TRIP, Scratch, node_cmdline, parse_reply, probe, shell_script, shells};
use crate::fact::Fact;
use crate::host_facts::{CONTAINER, ClockOffset, Listener, Machine, StoreContent, UNIT};
use crate::hosts::probe::read::{Report, read};
use crate::hosts::probe::{ExtraScript, Question, SEES_ALL};
use crate::topology::StartMode;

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
/// the build, the stores and the limits.
#[test]
fn the_inner_part_of_the_probe_runs_behind_the_prefix() {
    let scratch = Scratch::new("prefix");
    let mut question = scratch.question_with_stores(&["store"]);
    // This prefix creates a file, and then runs the rest of the command.
    let trace = scratch.path("prefix-has-run");
    question.prefix = ["sh", "-c", r#": >"$0"; exec "$@""#, &trace].map(String::from).to_vec();

    let found = probe(&["sh"], &question, scratch.home());

    assert!(fs::exists(trace).unwrap());
    assert!(found.machine.inside, "a prefix counts as the way into a container");
    assert!(found.build.known().is_some());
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

/// The probe walks up a path until it finds a part that exists. `~` is not expanded, so this path has none.
/// `timeout` would end an endless loop with a failure.
#[test]
fn probe_ends_if_no_part_of_a_relative_path_exists() {
    let question = Question { program: "~/kw/bin/kwbase".into(), ..question() };
    let output = Command::new("timeout").arg("60").args(question.argv()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
