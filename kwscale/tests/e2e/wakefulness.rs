//! Nothing on the operator's side stops an operation in silence, or outlives it.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Case, KWSCALE, REFUSED, REPLICAS_LEFT, STOPPED, copy_from, with_kwscale};

pub(crate) fn ctrl_z_is_ignored_and_a_frozen_process_is_named(case: &Case) {
    let lab = case.gated_lab(4, &["--ranges", "40"]);
    let plan = lab.plan(&["scale-in", "4"]);
    let mut running = lab.start_until(&["apply", &plan, "--yes"], REPLICAS_LEFT, copy_from(4));

    running.signal(Signal::TSTP);
    running.await_words(case, "Ctrl-Z is ignored");

    running.signal(Signal::STOP);
    lab.kwscale(&["status"]).says(&["its process is suspended", "kill -CONT"]);
    running.signal(Signal::CONT);

    // The default of this signal would end the process without a record.
    running.signal(Signal::QUIT);
    running.end(case).exit(STOPPED).says(&["kwscale resume", "--journal"]);
}

pub(crate) fn stalled_output_holds_up_neither_the_operation_nor_its_signals(case: &Case) {
    let lab = case.gated_lab(4, &["--ranges", "40"]);
    let plan = lab.plan(&["scale-in", "4"]);
    lab.hold(copy_from(4));

    let (_never_read, stderr) = std::io::pipe().unwrap();
    let mut filler = stderr.try_clone().unwrap();
    let mut apply = with_kwscale(KWSCALE);
    apply.args(["--cluster", &lab.cluster_file(), "apply", &plan, "--yes"]).env("KWSCALE_LOG", "debug");
    let mut child =
        apply.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr).spawn().unwrap();
    std::thread::spawn(move || filler.write_all(&vec![b'.'; 1 << 20]));

    lab.await_gate();
    let pid = Pid::from_child(&child);
    case.until("two signals end it", 60, || {
        let _ = kill_process(pid, Signal::TERM);
        child.try_wait().unwrap().is_some()
    });
    assert_eq!(child.wait().unwrap().code(), Some(STOPPED));
}

/// The hook kills `kwscale` itself, which is the earliest moment for that.
pub(crate) fn hook_ends_with_a_killed_operation(case: &Case) {
    let lab = case.lab(4, 40, &[]);
    let pid_file = lab.path("hook.pid");
    lab.rewrite(|text| {
        format!(
            "{text}\n[hooks]\nleaving = [\"sh\", \"-c\", \"echo $$ >{pid_file}; kill -KILL $PPID; sleep 600; true\"]\n"
        )
    });
    let running = lab.start(&["apply", &lab.plan(&["scale-in", "4"]), "--yes"]);

    let read_pid = || fs::read_to_string(&pid_file).unwrap_or_default().trim().to_owned();
    case.until("the hook runs", 60, || !read_pid().is_empty());
    running.end(case);

    let command_line = format!("/proc/{}/cmdline", read_pid());
    case.until("the hook has ended", 30, || fs::read(&command_line).unwrap_or_default().is_empty());
}

pub(crate) fn journal_without_room_for_its_first_record_is_a_refusal(case: &Case) {
    let lab = case.lab(4, 40, &[]);
    let plan = lab.plan(&["scale-in", "4"]);

    // The pipe takes the output, because the limit holds for every file.
    let apply = format!(
        "(ulimit -f 2; '{KWSCALE}' --cluster {} apply {plan} --yes 2>&1; echo exit $?) | cat",
        lab.cluster_file()
    );
    let out = case.paste(&apply).says(&["has not begun", &format!("exit {REFUSED}")]);

    assert!(!out.stdout.contains("resume"), "{out}");
    assert!(!lab.status().is_decommissioning(4));
}

pub(crate) fn detach_warns_of_a_forwarded_agent(case: &Case) {
    let lab = case.lab(4, 40, &[]);
    let apply =
        ["--cluster", &lab.cluster_file(), "apply", &lab.plan(&["scale-in", "4"]), "--yes", "--detach"];
    let socket = lab.path("agent");
    File::create(Path::new(&socket)).unwrap();

    let login = [("SSH_CONNECTION", "127.0.0.1 1 127.0.0.1 22"), ("SSH_AUTH_SOCK", &socket)];
    case.start(&apply, &login).end(case).exit(0).says(&["forwarded SSH agent"]);
    lab.kwscale(&["watch"]).exit(0);
}
