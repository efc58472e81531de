//! Runs the wrapper scripts on this machine's shells, without SSH.
//!
//! A *wrapper* starts each command on a host. It prints the *start line* `<mark> start <pid> <group>`, and
//! then becomes the command. The mark is a random token, for which most tests use "MARK". A *watcher* is a
//! background job of the wrapper that terminates the command at its deadline.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;

use proptest::prelude::*;

use super::*;
use crate::property::{self, sweep};
use crate::shellcheck;

/// Returns the path of a shell. If it is missing, panics in CI, and elsewhere prints a notice once.
fn installed(shell: &'static str) -> Option<PathBuf> {
    static REPORTED_MISSING: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let path = std::env::var_os("PATH").unwrap();
    let found = std::env::split_paths(&path).map(|dir| dir.join(shell)).find(|file| file.exists());
    assert!(found.is_some() || std::env::var_os("CI").is_none(), "{shell} is not installed");
    if found.is_none() && REPORTED_MISSING.lock().unwrap().insert(shell) {
        eprintln!("not run, because {shell} is not installed: what is run on it");
    }
    found
}

fn shells() -> impl Iterator<Item = &'static str> {
    sweep(["sh", "dash", "bash", "zsh", "ksh"]).filter(|shell| installed(shell).is_some())
}

/// Runs a line as sshd does: in a shell that leads its own process group.
fn run_in_login_shell(shell: &str, line: &str) -> Output {
    Command::new(shell)
        .args(["-c", line])
        .env("KWBASE_LEFT_OVER", "x")
        .stdin(Stdio::null())
        .process_group(0)
        .output()
        .unwrap()
}

fn words(argv: &[&str]) -> Vec<String> {
    argv.iter().map(|&word| word.to_owned()).collect()
}

fn try_wrap(
    privilege: &Privilege,
    argv: &[String],
    env: &BTreeMap<String, String>,
) -> Result<String, PortError> {
    run("MARK", privilege, argv, env, Input::Empty, Backstop::ExitsOnDisconnect).map(|(line, _)| line)
}

fn wrapped_line(argv: &[&str]) -> String {
    try_wrap(&Privilege::AsIs, &words(argv), &BTreeMap::new()).unwrap()
}

fn split_output(output: &Output) -> (WrapperStatus, String, String) {
    let (status, at) = find_status(&output.stdout, "MARK").expect("the mark");
    let err = find_stderr_mark(&output.stderr, "MARK").unwrap_or(0);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (status, text(&output.stdout[at..]), text(&output.stderr[err..]))
}

#[test]
fn the_command_runs_in_the_same_process_as_the_login_shell() {
    for shell in shells() {
        // The command prints its process id, and kills itself with signal 9.
        let kills_itself = wrapped_line(&["sh", "-c", "echo $$; kill -9 $$"]);

        let output = run_in_login_shell(shell, &kills_itself);

        // The login shell dies of the signal only if it is the same process as the command.
        assert_eq!(output.status.signal(), Some(9), "{shell}: {output:?}");
        let (start_line, out, err) = split_output(&output);
        let pid = out.trim().parse().unwrap();
        assert_eq!(start_line, WrapperStatus::Start(Process { pid, group: pid }), "{shell}");
        assert_eq!(err, "", "{shell}");
    }
}

#[test]
fn output_of_the_login_is_separated_from_that_of_the_command() {
    for shell in shells() {
        let prints_its_pid = wrapped_line(&["sh", "-c", "echo $$"]);

        let output = run_in_login_shell(shell, &format!("echo noise; echo noise >&2; {prints_its_pid}"));

        let (status, out, err) = split_output(&output);
        let pid = out.trim().parse().expect("the output must be only the process id");
        assert_eq!(status, WrapperStatus::Start(Process { pid, group: pid }), "{shell}");
        assert_eq!(err, "", "{shell}");
    }
}

fn watched_line(argv: &[&str], env: &BTreeMap<String, String>, deadline: Duration) -> String {
    let backstop = Backstop::Watcher(deadline);
    let (line, watcher_awaits_eof) =
        run("MARK", &Privilege::AsIs, &words(argv), env, Input::Empty, backstop).unwrap();
    assert!(watcher_awaits_eof, "without input, the watcher counts only once the session's input closes");
    line
}

const DISTANT_DEADLINE: Duration = Duration::from_secs(300);

const NO_VARIABLES: &BTreeMap<String, String> = &BTreeMap::new();

/// To save starting a second shell, the wrapper runs the script of `sh -c SCRIPT` itself, or *inlines* it.
#[test]
fn an_inlined_script_sees_its_own_arguments_and_nothing_of_the_wrapper() {
    // `wait` would block on a background job of the wrapper. The wrapper's variables are named `_kwdb_…`.
    let script = r#"wait
        echo "name=$0 count=$# first=$1 second=$2"
        echo "variables=${_kwdb_d-}${_kwdb_g-}${_kwdb_p-}${_kwdb_v-} input=$(cat)"
        exit 7"#;
    let line = watched_line(&["sh", "-c", script, "name", "a b", "-n"], NO_VARIABLES, DISTANT_DEADLINE);

    for shell in shells() {
        let output = run_in_login_shell(shell, &line);

        assert_eq!(output.status.code(), Some(7), "{shell}");
        let (_, out, err) = split_output(&output);
        assert_eq!(out, "name=name count=2 first=a b second=-n\nvariables= input=\n", "{shell}");
        assert_eq!(err, "", "{shell}");
    }
}

/// The wrapper runs the script of `sh -c SCRIPT` itself, without a second shell.
#[test]
fn a_failing_script_exits_as_it_would_in_a_separate_shell() {
    let ended_by_set_e: &[&str] = &["sh", "-c", "set -e; false; echo no"];
    let syntax_error: &[&str] = &["sh", "-c", "echo (", "name"];

    for shell in shells() {
        for (argv, usual_exit_code) in [(ended_by_set_e, 1), (syntax_error, 2)] {
            let output = run_in_login_shell(shell, &watched_line(argv, NO_VARIABLES, DISTANT_DEADLINE));

            assert_eq!(output.status.code(), Some(usual_exit_code), "{shell}: {argv:?}");
            let (_, out, _) = split_output(&output);
            assert_eq!(out, "", "{shell}: {argv:?}");
        }
    }
}

/// Calls `try_it` for each shell that a system may use as `sh`, with its name and a line prefix that makes it
/// `sh`.
fn on_each_sh(try_it: impl Fn(&str, &str)) {
    let shells = ["dash", "bash", "zsh", "busybox"].map(|shell| Some((shell, installed(shell)?)));
    for (shell, file) in sweep(shells.into_iter().flatten()) {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(file, dir.path().join("sh")).unwrap();
        try_it(shell, &format!("PATH={}:{}; ", dir.path().display(), std::env::var("PATH").unwrap()));
    }
}

/// Starts a line in a shell that leads its own process group, and keeps its input open.
fn spawn_login_shell(line: &str) -> Child {
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).process_group(0);
    shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn next_line(reader: &mut impl BufRead) -> String {
    let mut line = String::new();
    reader.read_line(&mut line).unwrap();
    line
}

fn stderr_of(child: &mut Child) -> String {
    let mut text = String::new();
    let _ = std::io::Read::read_to_string(&mut child.stderr.take().unwrap(), &mut text);
    text
}

#[track_caller]
fn assert_gone_or_zombie(pid: u32, shell: &str) {
    let state = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    assert!(state.is_empty() || state.contains(") Z "), "{shell}: {state}");
}

#[test]
fn terminating_a_command_also_ends_its_background_job() {
    // The script starts a background job, prints its process id, confirms that it lives, and waits for it.
    let script = "sleep 500 & echo $!; kill -0 $! && echo lives; wait";
    let line = watched_line(&["sh", "-c", script], NO_VARIABLES, DISTANT_DEADLINE);

    // `select_sh` is a prefix for the line that makes `shell` the `sh` on the `PATH`.
    on_each_sh(|shell, select_sh| {
        let mut child = spawn_login_shell(&format!("{select_sh}{line}"));
        let mut out = BufReader::new(child.stdout.take().unwrap());

        let start_line = next_line(&mut out);
        let Some((WrapperStatus::Start(process), _)) = find_status(start_line.as_bytes(), "MARK") else {
            panic!("{shell}: {}", stderr_of(&mut child))
        };
        assert_eq!((process.pid, process.group), (child.id(), child.id()), "{shell}");
        let background_job: u32 = next_line(&mut out).trim().parse().unwrap();
        assert_eq!(next_line(&mut out), "lives\n", "{shell}");

        let terminate_group = end("MARK", &Privilege::AsIs, process).unwrap();
        let ended = run_in_login_shell("sh", &format!("{select_sh}{terminate_group}"));

        assert!(ended.status.success() || ended.status.signal().is_some(), "{shell}: {ended:?}");
        assert!(child.wait().unwrap().signal().is_some(), "{shell}");
        assert_gone_or_zombie(background_job, shell);
    });
}

#[test]
fn the_wrapper_reports_no_process_group_unless_it_leads_its_own() {
    // Unlike `run_in_login_shell`, this leaves the shell in the process group of the test.
    let output =
        Command::new("sh").args(["-c", &format!("( {} )", wrapped_line(&["true"]))]).output().unwrap();

    let (status, ..) = split_output(&output);
    // Group 0 stands for "no group of its own".
    assert!(matches!(status, WrapperStatus::Start(Process { group: 0, .. })), "{status:?}");
}

/// Under sudo with I/O logging, the command leads its own group, and that whole group must be terminated.
#[test]
fn a_process_group_created_by_sudo_is_reported() {
    // This `sudo` drops its two options, and runs the command in a new session.
    let dir = tempfile::tempdir().unwrap();
    let sudo = dir.path().join("sudo");
    let script = r#"#!/bin/sh
shift 2
exec setsid -w "$@"
"#;
    kwdb_scale_sim::programs::write_program(&sudo, script, 0o755).unwrap();

    let privilege = Privilege::Sudo { user: None };
    let argv = words(&["sh", "-c", "echo $$"]);
    let line = try_wrap(&privilege, &argv, &BTreeMap::new()).unwrap();

    on_each_sh(|shell, select_sh| {
        let output =
            run_in_login_shell("sh", &format!("{select_sh}PATH={}:$PATH; {line}", dir.path().display()));

        let (status, out, err) = split_output(&output);
        let pid = out.trim().parse().unwrap();
        assert_eq!(status, WrapperStatus::Start(Process { pid, group: pid }), "{shell}");
        assert_eq!(err, "", "{shell}");
    });
}

#[test]
fn a_program_that_is_missing_or_not_executable_is_reported() {
    for shell in shells() {
        for program in ["kwdb-scale-no-such-program", "/nonexistent/x", "/", "/etc/passwd", "a*"] {
            let output = run_in_login_shell(shell, &wrapped_line(&[program, "x"]));
            assert_eq!(split_output(&output).0, WrapperStatus::NoProgram, "{shell} {program}");
        }
    }
}

#[test]
fn a_program_name_that_is_empty_or_an_option_is_rejected() {
    for argv in [&[][..], &[""], &["-c"]] {
        let line = try_wrap(&Privilege::AsIs, &words(argv), &BTreeMap::new());
        assert!(line.is_err(), "{argv:?}");
    }
}

#[test]
fn the_variables_of_the_caller_are_exported() {
    let env: BTreeMap<_, _> =
        [("A".to_owned(), "it's\n$x".to_owned()), ("KWBASE_B".to_owned(), "b".to_owned())].into();
    for shell in shells() {
        let line = try_wrap(&Privilege::AsIs, &words(&["env"]), &env).unwrap();
        let (_, out, _) = split_output(&run_in_login_shell(shell, &line));

        // The value of `A` has two lines. The wrapper itself sets `LC_ALL`.
        for expected in ["A=it's", "$x", "KWBASE_B=b", "LC_ALL=C"] {
            assert!(out.lines().any(|line| line == expected), "{shell}: {out}");
        }
    }
}

#[test]
fn a_kwbase_variable_of_the_login_is_not_inherited() {
    let env = [("KWBASE_B".to_owned(), "b".to_owned())].into();
    let line = try_wrap(&Privilege::AsIs, &words(&["env"]), &env).unwrap();

    for shell in shells() {
        // `run_in_login_shell` sets `KWBASE_LEFT_OVER`.
        let (_, out, _) = split_output(&run_in_login_shell(shell, &line));

        assert!(!out.contains("KWBASE_LEFT_OVER"), "{shell}: {out}");
    }
}

#[test]
fn invalid_or_reserved_variable_names_are_rejected() {
    // These names are invalid, or belong to the shell or the wrapper.
    for name in ["A B", "UID", "PPID", "OPTIND", "_", "BASH_VERSINFO", "_kwdb_g"] {
        let env = [(name.to_owned(), "5".to_owned())].into();

        let ordinary = try_wrap(&Privilege::AsIs, &words(&["env"]), &env);
        let detached = spawn("MARK", &Privilege::AsIs, &words(&["env"]), &env, "/dev/null");

        let error = ordinary.unwrap_err().to_string();
        assert!(error.contains(&format!("'{name}'")), "{error}");
        assert!(detached.is_err(), "{name}");
    }
}

/// Names that a shell script might use for variables of its own.
const ONE_LETTER_NAMES: [&str; 14] = ["a", "c", "d", "g", "h", "l", "n", "o", "p", "t", "v", "w", "x", "z"];

/// Runs a line in a login that has set all `ONE_LETTER_NAMES` to "the login's", and returns the command's
/// output. The command must start, and print no error.
fn expect_output_in_login(shell: &str, line: &str) -> String {
    let mut login = Command::new("bash");
    login.args(["-c", line]).envs(ONE_LETTER_NAMES.map(|name| (name, "the login's")));
    let output = login.stdin(Stdio::null()).process_group(0).output().unwrap();

    let (begun, out, err) = split_output(&output);
    assert!(matches!(begun, WrapperStatus::Start(_)), "{shell}: {begun:?}");
    assert_eq!(err, "", "{shell}");

    out
}

fn output_of_command(shell: &str, select_sh: &str, argv: &[&str], env: &BTreeMap<String, String>) -> String {
    let line = watched_line(argv, env, DISTANT_DEADLINE);
    expect_output_in_login(shell, &format!("{select_sh}{line}"))
}

fn output_of_detached(shell: &str, select_sh: &str, argv: &[&str], env: &BTreeMap<String, String>) -> String {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("out");
    let line = spawn("MARK", &Privilege::AsIs, &words(argv), env, log.to_str().unwrap()).unwrap();

    let out = expect_output_in_login(shell, &format!("{select_sh}{line}"));
    out + &std::fs::read_to_string(log).unwrap()
}

#[track_caller]
fn assert_has_variable(shell: &str, out: &str, name: &str, value: &str) {
    let wanted = format!("{name}={value}");
    assert!(out.lines().any(|line| line == wanted), "{shell}: {wanted} in {out}");
}

/// The login has set each of `ONE_LETTER_NAMES` to "the login's". A careless wrapper would overwrite them
/// with variables of its own.
#[test]
fn the_command_sees_the_variables_of_the_login_but_not_those_of_the_wrapper() {
    on_each_sh(|shell, select_sh| {
        let outputs = [
            output_of_command(shell, select_sh, &["env"], NO_VARIABLES),
            output_of_command(shell, select_sh, &["sh", "-c", "env"], NO_VARIABLES),
            output_of_detached(shell, select_sh, &["env"], NO_VARIABLES),
        ];

        for out in outputs {
            for name in ONE_LETTER_NAMES {
                assert_has_variable(shell, &out, name, "the login's");
            }
            assert!(!out.contains(WRAPPER_PREFIX), "{shell}: {out}");
        }
    });
}

/// Returns variables that the login sets too, and some on which a shell would act.
fn variables_of_a_caller() -> BTreeMap<String, String> {
    let mut env = BTreeMap::from(ONE_LETTER_NAMES.map(|name| (name.to_owned(), "5".to_owned())));
    for (name, value) in [("PS4", "$(exit 3)"), ("ENV", "/x"), ("LD_X", "/x"), ("BASH_ENV", "/x")] {
        env.insert(name.to_owned(), value.to_owned());
    }
    env
}

#[test]
fn the_variables_of_the_caller_override_those_of_the_login() {
    // The caller sets `ONE_LETTER_NAMES` to other values than the login. It also sets variables that could
    // disturb a shell, such as `PS4` and `BASH_ENV`.
    let env = variables_of_a_caller();

    on_each_sh(|shell, select_sh| {
        let outputs = [
            output_of_command(shell, select_sh, &["env"], &env),
            output_of_command(shell, select_sh, &["sh", "-c", "env"], &env),
            output_of_detached(shell, select_sh, &["env"], &env),
        ];

        for out in outputs {
            for (name, value) in &env {
                assert_has_variable(shell, &out, name, value);
            }
        }
    });
}

/// Returns a caller's variables with `dir` as the whole `PATH`, a `PWD` that does not exist, and an `IFS`
/// that would split the start line.
fn variables_with_path(dir: &Path) -> BTreeMap<String, String> {
    let mut env = variables_of_a_caller();
    env.insert("IFS".to_owned(), "MARK 0123456789".to_owned());
    env.insert("PWD".to_owned(), "/nowhere".to_owned());
    env.insert("PATH".to_owned(), dir.display().to_string());
    env
}

#[test]
fn ifs_pwd_and_path_reach_the_command_without_breaking_the_wrapper() {
    let empty_dir = tempfile::tempdir().unwrap();
    // `PATH` has no programs, `PWD` does not exist, and `IFS` holds characters of the start line.
    let env = variables_with_path(empty_dir.path());

    on_each_sh(|shell, select_sh| {
        let outputs = [
            output_of_command(shell, select_sh, &["/usr/bin/env"], &env),
            output_of_detached(shell, select_sh, &["/usr/bin/env"], &env),
        ];

        for out in outputs {
            for (name, value) in &env {
                assert_has_variable(shell, &out, name, value);
            }
        }
    });
}

#[test]
fn the_program_is_looked_up_only_on_the_path_of_the_caller() {
    let dir = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink("/usr/bin/env", dir.path().join("renamed-env")).unwrap();
    let env = variables_with_path(dir.path());

    on_each_sh(|shell, select_sh| {
        // `renamed-env` is found, and proves it by printing the variables.
        let out = output_of_command(shell, select_sh, &["renamed-env"], &env);
        for (name, value) in &env {
            assert_has_variable(shell, &out, name, value);
        }

        // `env` and `sh` are not on that `PATH`.
        for argv in [&["env"][..], &["sh", "-c", ":"]] {
            let line = watched_line(argv, &env, DISTANT_DEADLINE);
            let output = run_in_login_shell("sh", &format!("{select_sh}{line}"));
            assert_eq!(split_output(&output).0, WrapperStatus::NoProgram, "{shell}");
        }
    });
}

#[test]
fn nul_bytes_and_overlong_lines_are_rejected_without_showing_arguments() {
    let long = "x".repeat(LONGEST_LINE);
    for arg in ["a\0hunter2", &long] {
        let error = try_wrap(&Privilege::AsIs, &words(&["echo", arg]), &BTreeMap::new());
        let error = error.unwrap_err().to_string();
        assert!(!error.contains("hunter2") && !error.contains("xxx"), "{error}");
    }
}

#[test]
fn the_command_line_is_prefixed_with_sudo_and_omits_the_password() {
    let user = Some("kaiwudb".to_owned());
    let argv = words(&["true"]);
    let line = |privilege: &Privilege| try_wrap(privilege, &argv, &BTreeMap::new()).unwrap();

    assert!(line(&Privilege::Sudo { user: None }).starts_with("exec env 'LC_ALL=C' sudo -n -- sh -c "));
    assert!(
        line(&Privilege::Sudo { user: user.clone() })
            .starts_with("exec env 'LC_ALL=C' sudo -n -u kaiwudb -- sh -c ")
    );

    let password = kwdb_scale_core::secret::Secret::new("hunter2");
    let with_password = line(&Privilege::SudoPassword { user, password });
    assert!(
        with_password.starts_with("exec env 'LC_ALL=C' sudo -S -p MARK-password: -u kaiwudb -- sh -c "),
        "{with_password}"
    );
    assert!(!with_password.contains("hunter2"));
}

/// `mark` makes the random token that separates a login's output from the command's.
#[test]
fn output_markers_are_unique_and_need_no_quoting() {
    let a = mark();
    let b = mark();
    assert_ne!(a, b);
    assert_eq!(quote::quote(&a), a);
}

/// A real mark is the prefix `kwdb-scale-`, followed by random digits.
#[test]
fn a_start_line_is_recognized_wherever_it_is_cut_after_the_prefix() {
    let mark = mark();
    let long_pid = 4_194_304;
    let start = format!("{mark} start {long_pid} {long_pid}");

    let prefix_length = MARK.len();
    for length in prefix_length..=start.len() {
        let cut = &start[..length];
        assert!(ends_in_partial_start_line(format!("motd\nno newline {cut}").as_bytes(), &mark), "{cut}");
    }
}

#[test]
fn similar_output_is_not_taken_for_a_truncated_start_line() {
    // A mark is `kwdb-scale-`, followed by random digits.
    let mark = mark();
    let long_pid = 4_194_304;
    let start = format!("{mark} start {long_pid} {long_pid}");

    let echoed_command = format!("unknown command: exec sh -c 'x' kwdb-scale {mark} \"$$\" 0 id");
    let password_prompt = prompt(&mark);
    let complete_line = format!("{start}\nx");
    let trailing_text = format!("{start}x");
    let other_outputs = [
        "",
        "kwdb-scale",
        "kwdb-scale-host $",
        &echoed_command,
        &password_prompt,
        &complete_line,
        &trailing_text,
    ];
    for output in other_outputs {
        assert!(!ends_in_partial_start_line(output.as_bytes(), &mark), "{output}");
    }
}

#[test]
fn the_mark_of_another_command_is_not_taken_for_a_truncated_start_line() {
    let mut common_part = mark();
    common_part.pop();
    let our_mark = format!("{common_part}0");
    let other_mark = format!("{common_part}1");

    assert!(!ends_in_partial_start_line(other_mark.as_bytes(), &our_mark));
}

/// Before a command starts, our script on the host prints `<token> start <pid> <process group>`. Here the
/// token is `MARK`.
#[test]
fn an_invalid_start_line_yields_no_process_id() {
    // A signal to process 0 or 1, or to group 1, would hit unrelated processes.
    for line in [
        "MARK start 1 1\n",
        "MARK start 0 0\n",
        "MARK start x 2\n",
        "MARK start 5 1\n",
        "MARK \n",
        "MARK else\n",
    ] {
        assert_eq!(find_status(line.as_bytes(), "MARK").unwrap().0, WrapperStatus::Invalid, "{line}");
    }
}

#[test]
fn a_start_line_does_not_count_before_its_line_break() {
    assert_eq!(find_status(b"noise MARK start 5 5", "MARK"), None);
}

/// sudo's password prompt contains the mark too.
#[test]
fn the_password_prompt_is_not_taken_for_the_start_line() {
    assert_eq!(find_status(prompt("MARK").as_bytes(), "MARK"), None);

    let after_prompt = format!("{}\r\nMARK start 5 5\r\nrest", prompt("MARK"));
    let (status, rest_at) = find_status(after_prompt.as_bytes(), "MARK").unwrap();
    assert_eq!(status, WrapperStatus::Start(Process { pid: 5, group: 5 }));
    assert_eq!(&after_prompt[rest_at..], "rest");
}

/// Group 0 means that the command has no process group of its own.
#[test]
fn a_start_line_with_group_0_is_valid() {
    let rest_at = "noise MARK start 5 0\n".len();
    assert_eq!(
        find_status(b"noise MARK start 5 0\nrest", "MARK"),
        Some((WrapperStatus::Start(Process { pid: 5, group: 0 }), rest_at))
    );
}

proptest! {
    #![proptest_config(property::config(64))]

    #[test]
    fn arguments_reach_the_command_unchanged(args in prop::collection::vec("[^\0]{0,40}|[ -~\n\t'\"\\\\$`!*?~]{0,40}", 0..6)) {
        // Without any argument, `printf` would print an empty one. "first" prevents that.
        let mut argv = words(&["printf", "%s\\0", "first"]);
        argv.extend(args.iter().cloned());
        let line = try_wrap(&Privilege::AsIs, &argv, &BTreeMap::new()).unwrap();

        for shell in shells() {
            let (_, out, err) = split_output(&run_in_login_shell(shell, &line));
            let arrived: Vec<&str> = out.split_terminator('\0').skip(1).collect();
            prop_assert_eq!(&arrived, &args, "{}: {}", shell, err);
        }
    }
}

#[test]
#[ignore = "needs shellcheck"]
fn scripts_pass_shellcheck() {
    let argv = words(&["true"]);
    let env = BTreeMap::from([("NAME".to_owned(), "value".to_owned())]);
    let watcher = Backstop::Watcher(Duration::from_secs(30));
    let (watched, _) = run("MARK", &Privilege::AsIs, &argv, &env, Input::Empty, watcher).unwrap();
    let detached = spawn("MARK", &Privilege::AsIs, &argv, &env, "/dev/null").unwrap();
    let any_process = Process { pid: 2, group: 2 };
    let ending = end("MARK", &Privilege::AsIs, any_process).unwrap();

    for line in [wrapped_line(&["true"]), watched, detached, ending] {
        // The shell prints the words of the line instead of running them.
        let printed = run_in_login_shell("sh", &line.replacen("exec", r"printf '%s\0'", 1)).stdout;
        shellcheck::lint_command(&Vec::from_iter(String::from_utf8(printed).unwrap().split('\0')));
    }
}
