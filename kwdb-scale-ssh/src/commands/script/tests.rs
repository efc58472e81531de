//! Runs the wrapper scripts on this machine's shells, without SSH.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;

use proptest::prelude::*;

use super::*;
use crate::property;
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

/// Returns the installed POSIX shells, which always include `sh`.
fn shells() -> impl Iterator<Item = &'static str> {
    ["sh", "dash", "bash", "zsh", "ksh"].into_iter().filter(|shell| installed(shell).is_some())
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

/// Returns the line that runs `argv` in the wrapper script, without input or a watcher.
fn try_wrap(
    privilege: &Privilege,
    argv: &[String],
    env: &BTreeMap<String, String>,
) -> Result<String, PortError> {
    run("MARK", privilege, argv, env, Input::Empty, Backstop::ExitsOnDisconnect).map(|(line, _)| line)
}

/// Returns the line that runs `argv` in the wrapper script, without sudo, input or a watcher.
fn wrapped_line(argv: &[&str]) -> String {
    try_wrap(&Privilege::AsIs, &words(argv), &BTreeMap::new()).unwrap()
}

/// Splits the output into the wrapper's status and the command's stdout and stderr.
fn split_output(output: &Output) -> (WrapperStatus, String, String) {
    let (status, at) = find_status(&output.stdout, "MARK").expect("the mark");
    let err = find_stderr_mark(&output.stderr, "MARK").unwrap_or(0);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (status, text(&output.stdout[at..]), text(&output.stderr[err..]))
}

#[test]
fn the_command_becomes_the_process_of_the_login_shell() {
    for shell in shells() {
        let kills_itself = wrapped_line(&["sh", "-c", "echo $$; kill -9 $$"]);

        // What the login prints first must not count as the command's output.
        let output = run_in_login_shell(shell, &format!("echo noise; echo noise >&2; {kills_itself}"));

        // The login shell dies of the signal only if it is the same process as the command.
        assert_eq!(output.status.signal(), Some(9), "{shell}: {output:?}");
        let (status, out, err) = split_output(&output);
        let pid = out.trim().parse().unwrap();
        assert_eq!(status, WrapperStatus::Start(Process { pid, group: pid }), "{shell}");
        assert_eq!(err, "", "{shell}");
    }
}

/// Every command is started by a shell script, the wrapper. To save starting a second shell, the wrapper runs
/// the script of `sh -c SCRIPT` itself. That script must see no difference.
#[test]
fn an_inlined_sh_script_behaves_as_in_a_separate_shell() {
    let watched = |argv: &[&str]| {
        let backstop = Backstop::Watcher(Duration::from_secs(30));
        run("MARK", &Privilege::AsIs, &words(argv), &BTreeMap::new(), Input::Empty, backstop).unwrap()
    };

    for shell in shells() {
        // The script sees its own arguments, but no background job or input of the wrapper.
        let script =
            r#"wait; echo "$0 $# $1 $2:${_kwdb_d-}${_kwdb_g-}${_kwdb_p-}${_kwdb_v-}:$(cat)"; exit 7"#;
        let (line, watcher_waits_for_eof) = watched(&["sh", "-c", script, "name", "a b", "-n"]);
        assert!(watcher_waits_for_eof);
        let output = run_in_login_shell(shell, &line);
        assert_eq!(output.status.code(), Some(7), "{shell}");
        let (_, out, err) = split_output(&output);
        // The output is `$0`, the number of arguments and both arguments. The wrapper's variables and the
        // input are empty.
        assert_eq!((out.as_str(), err.as_str()), ("name 2 a b -n::\n", ""), "{shell}");

        // `set -e` ends the script.
        let (line, _) = watched(&["sh", "-c", "set -e; false; echo no"]);
        let output = run_in_login_shell(shell, &line);
        assert_eq!(output.status.code(), Some(1), "{shell}");
        let (_, out, _) = split_output(&output);
        assert_eq!(out, "", "{shell}");

        // A syntax error gives the shell's usual exit code.
        let (line, _) = watched(&["sh", "-c", "echo (", "name"]);
        let output = run_in_login_shell(shell, &line);
        assert_eq!(output.status.code(), Some(2), "{shell}");
        let (_, out, _) = split_output(&output);
        assert_eq!(out, "", "{shell}");
    }
}

/// Calls `try_it` for each shell that a system may use as `sh`, with its name and a line prefix that makes it
/// `sh`.
fn on_each_sh(try_it: impl Fn(&str, &str)) {
    for shell in ["dash", "bash", "zsh", "busybox"] {
        let Some(file) = installed(shell) else { continue };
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
fn the_process_group_is_reported_and_terminated_on_every_shell() {
    // `select_sh` is a prefix for the line that makes `shell` the `sh` on the `PATH`.
    on_each_sh(|shell, select_sh| {
        let backstop = Backstop::Watcher(Duration::from_secs(60));
        let argv = words(&["sh", "-c", "sleep 50 & echo $!; kill -0 $! && echo lives; wait"]);
        let (text, watcher_awaits_eof) =
            run("MARK", &Privilege::AsIs, &argv, &BTreeMap::new(), Input::Empty, backstop).unwrap();
        assert!(watcher_awaits_eof);

        let mut child = spawn_login_shell(&format!("{select_sh}{text}"));
        let mut out = BufReader::new(child.stdout.take().unwrap());

        // The output is the wrapper's start line, the id of the background `sleep`, and "lives".
        let Some((WrapperStatus::Start(process), _)) = find_status(next_line(&mut out).as_bytes(), "MARK")
        else {
            panic!("{shell}: {}", stderr_of(&mut child))
        };
        assert_eq!((process.pid, process.group), (child.id(), child.id()), "{shell}");
        let sleeper: u32 = next_line(&mut out).trim().parse().unwrap();
        assert_eq!(next_line(&mut out), "lives\n", "{shell}");

        let terminate_group = end("MARK", &Privilege::AsIs, process).unwrap();
        let ended = run_in_login_shell("sh", &format!("{select_sh}{terminate_group}"));
        assert!(ended.status.success() || ended.status.signal().is_some(), "{shell}: {ended:?}");
        assert!(child.wait().unwrap().signal().is_some(), "{shell}");
        assert_gone_or_zombie(sleeper, shell);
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
fn missing_programs_and_invalid_program_names_are_reported() {
    for shell in shells() {
        // Each of these is missing or is no executable file.
        for program in ["kwdb-scale-no-such-program", "/nonexistent/x", "/", "/etc/passwd", "a*"] {
            let output = run_in_login_shell(shell, &wrapped_line(&[program, "x"]));
            assert_eq!(split_output(&output).0, WrapperStatus::NoProgram, "{shell} {program}");
        }
    }

    // These are rejected before any shell runs.
    for argv in [&[][..], &[""], &["-c"]] {
        let line = try_wrap(&Privilege::AsIs, &words(argv), &BTreeMap::new());
        assert!(line.is_err(), "{argv:?}");
    }
}

#[test]
fn variables_are_exported_and_reserved_names_are_rejected() {
    let env: BTreeMap<_, _> =
        [("A".to_owned(), "it's\n$x".to_owned()), ("KWBASE_B".to_owned(), "b".to_owned())].into();
    for shell in shells() {
        let line = try_wrap(&Privilege::AsIs, &words(&["env"]), &env).unwrap();
        let (_, out, _) = split_output(&run_in_login_shell(shell, &line));

        // The value of `A` has two lines. The wrapper itself sets `LC_ALL`.
        for expected in ["A=it's", "$x", "KWBASE_B=b", "LC_ALL=C"] {
            assert!(out.lines().any(|line| line == expected), "{shell}: {out}");
        }
        // `run_in_login_shell` sets this variable. The command must not inherit it.
        assert!(!out.contains("KWBASE_LEFT_OVER"), "{shell}: {out}");
    }

    // These names are invalid, or belong to the shell or the wrapper.
    for name in ["A B", "UID", "PPID", "OPTIND", "_", "BASH_VERSINFO", "_kwdb_g"] {
        let env = [(name.to_owned(), "5".to_owned())].into();
        let error = try_wrap(&Privilege::AsIs, &words(&["env"]), &env);
        let error = error.unwrap_err().to_string();
        assert!(error.contains(&format!("'{name}'")), "{error}");
        assert!(spawn("MARK", &Privilege::AsIs, &words(&["env"]), &env, "/dev/null").is_err(), "{name}");
    }
}

/// Runs a line in a login that has set all `names` to "the login's". The command must start, and print no
/// error. Returns its output, or the `log` of a detached command.
fn expect_output_in_login(shell: &str, line: &str, names: &[&str], log: &Path) -> String {
    let mut login = Command::new("bash");
    login.args(["-c", line]).envs(names.iter().map(|name| (name, "the login's")));
    let output = login.stdin(Stdio::null()).process_group(0).output().unwrap();

    let (begun, out, err) = split_output(&output);
    assert!(matches!(begun, WrapperStatus::Start(_)), "{shell}: {begun:?}");
    assert_eq!(err, "", "{shell}");

    let written = std::fs::read_to_string(log).unwrap_or_default();
    let _ = std::fs::remove_file(log);
    out + &written
}

/// Each command is started by a shell script, the wrapper. The command's variables must not affect that
/// script, and the script's (`_kwdb_…`) must not leak into the command.
#[test]
fn the_command_sees_only_the_variables_of_the_login_and_the_caller() {
    // A shell script might use such short names for variables of its own.
    let names = ["a", "c", "d", "g", "h", "l", "n", "o", "p", "t", "v", "w", "x", "z"];
    let watched = Backstop::Watcher(Duration::from_secs(30));
    on_each_sh(|shell, select_sh| {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("out");
        let log = file.to_str().unwrap();

        let run_line = |argv: &[&str], env: &BTreeMap<String, String>| {
            run("MARK", &Privilege::AsIs, &words(argv), env, Input::Empty, watched).unwrap().0
        };
        let spawn_line = |argv: &[&str], env: &BTreeMap<String, String>| {
            spawn("MARK", &Privilege::AsIs, &words(argv), env, log).unwrap()
        };
        let output_of =
            |line: &str| expect_output_in_login(shell, &format!("{select_sh}{line}"), &names, &file);
        let assert_has_variable = |out: &str, name: &str, value: &str| {
            let wanted = format!("{name}={value}");
            assert!(out.lines().any(|line| line == wanted), "{shell}: {wanted} in {out}");
        };

        // The login sets all `names` to "the login's". They arrive unchanged, and none of the wrapper's.
        let none = BTreeMap::new();
        let lines =
            [run_line(&["env"], &none), run_line(&["sh", "-c", "env"], &none), spawn_line(&["env"], &none)];
        for line in lines {
            let out = output_of(&line);
            names.iter().for_each(|name| assert_has_variable(&out, name, "the login's"));
            assert!(!out.contains("_kwdb_"), "{shell}: {out}");
        }

        // The caller's variables override them. Those that a shell would act on arrive unchanged too.
        let callers_value = "5";
        let mut env: BTreeMap<_, _> = names.map(|name| (name.to_owned(), callers_value.to_owned())).into();
        for (name, value) in [("PS4", "$(exit 3)"), ("ENV", "/x"), ("LD_X", "/x"), ("BASH_ENV", "/x")] {
            env.insert(name.to_owned(), value.to_owned());
        }

        // `IFS`, `PWD` and `PATH` must affect only the command, not the wrapper.
        let mut with_shell_variables = env.clone();
        let only_dir_on_path = tempfile::tempdir().unwrap();
        with_shell_variables.insert("IFS".to_owned(), "MARK 0123456789".to_owned());
        with_shell_variables.insert("PWD".to_owned(), "/nowhere".to_owned());
        with_shell_variables.insert("PATH".to_owned(), only_dir_on_path.path().display().to_string());

        let env_program = "/usr/bin/env";
        let cases = [
            (&env, run_line(&["env"], &env)),
            (&env, run_line(&["sh", "-c", "env"], &env)),
            (&env, spawn_line(&["env"], &env)),
            (&with_shell_variables, run_line(&[env_program], &with_shell_variables)),
            (&with_shell_variables, spawn_line(&[env_program], &with_shell_variables)),
        ];
        for (env, line) in cases {
            let out = output_of(&line);
            env.iter().for_each(|(name, value)| assert_has_variable(&out, name, value));
        }

        // The program is looked up on the command's `PATH`.
        std::os::unix::fs::symlink(env_program, only_dir_on_path.path().join("only-there")).unwrap();
        let out = output_of(&run_line(&["only-there"], &with_shell_variables));
        assert_has_variable(&out, "n", callers_value);
        // `env` and `sh` are not on that `PATH`.
        for argv in [&["env"][..], &["sh", "-c", ":"]] {
            let output =
                run_in_login_shell("sh", &format!("{select_sh}{}", run_line(argv, &with_shell_variables)));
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

/// Before a command runs, our script on the host prints the start line `<mark> start <pid> <group>`, where
/// `mark` is a random token.
#[test]
fn a_truncated_start_line_is_distinguished_from_other_output() {
    let mark = mark();
    // The line is recognized wherever it is cut after `MARK`, the fixed prefix of all such tokens.
    let long_pid = 4_194_304;
    let start = format!("{mark} start {long_pid} {long_pid}");
    for length in MARK.len()..=start.len() {
        let cut = &start[..length];
        assert!(ends_in_partial_start_line(format!("motd\nno newline {cut}").as_bytes(), &mark), "{cut}");
    }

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

    // Another command's mark does not count. Ours is random, so changing its last digit to 1 may leave it the
    // same.
    let other_mark = format!("{}1", &mark[..mark.len() - 1]);
    assert!(
        mark == other_mark || !ends_in_partial_start_line(other_mark.as_bytes(), &mark),
        "the mark of another command was taken for ours"
    );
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
    assert_eq!(find_status(b"noise MARK start 5 5", "MARK"), None, "the line break is still missing");

    // sudo's password prompt contains the token too, and must be skipped.
    let after_prompt = format!("{}\r\nMARK start 5 5\r\nrest", prompt("MARK"));
    let (status, rest_at) = find_status(after_prompt.as_bytes(), "MARK").unwrap();
    assert_eq!(
        (status, &after_prompt[rest_at..]),
        (WrapperStatus::Start(Process { pid: 5, group: 5 }), "rest")
    );
    assert_eq!(find_status(prompt("MARK").as_bytes(), "MARK"), None);

    // Group 0 is valid: it means that the command has no group of its own.
    let rest_at = "noise MARK start 5 0\n".len();
    assert_eq!(
        find_status(b"noise MARK start 5 0\nrest", "MARK"),
        Some((WrapperStatus::Start(Process { pid: 5, group: 0 }), rest_at))
    );
}

proptest! {
    #![proptest_config(property::config(64))]

    /// Every argument passes unchanged through the login shell and the wrapper.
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
