//! Builds the wrapper scripts that start and terminate commands on a host.
//!
//! sshd passes one line to the login shell, which must be a POSIX shell: `exec sh -c SCRIPT …`. Through
//! `exec`, the command becomes the process whose exit code or signal sshd reports. sshd starts each line in a
//! new session and process group, whose id is the login shell's `$$`. The script verifies this and prints the
//! id, so that the whole group can be terminated later. Everything in the line is quoted by
//! [`kwdb_scale_core::kwbase::quote`].

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hasher};
use std::time::Duration;

use kwdb_scale_core::kwbase::quote;
use kwdb_scale_core::ports::PortError;

use crate::config::Privilege;
use crate::error::config_error;

/// The line is passed as one argument, whose length Linux limits (`MAX_ARG_STRLEN`).
const LONGEST_LINE: usize = (128 << 10) - 1;
/// The `$0` of the wrapper scripts.
const WRAPPER_NAME: &str = "kwdb-scale";
const MARK: &str = "kwdb-scale-";
/// Upper bound on the rest of a start line after the mark: `start`, the process id and the group id.
const START_LENGTH: usize = 40;
/// Extra time before the watcher acts, so that the client can terminate the command first and confirm that it
/// ended.
const WATCH_MARGIN: Duration = Duration::from_secs(2);

/// Prefix reserved for the wrapper's variables, so that they never clash with those of the login or the
/// caller.
const WRAPPER_PREFIX: &str = "_kwdb_";
/// Variables that shells reserve, in addition to `BASH…`. Assigning one fails, exits the shell or does not
/// keep the value.
const RESERVED_VARIABLES: [&str; 20] = [
    "_",
    "DIRSTACK",
    "EGID",
    "EPOCHREALTIME",
    "EPOCHSECONDS",
    "EUID",
    "FUNCNAME",
    "GID",
    "GROUPS",
    "HISTCMD",
    "LINENO",
    "OPTIND",
    "PIPESTATUS",
    "PPID",
    "RANDOM",
    "SECONDS",
    "SHELLOPTS",
    "SHLVL",
    "SRANDOM",
    "UID",
];
/// Variables that affect how `sh` is found or starts. If the caller sets one, an `sh -c` script gets its own
/// shell.
const STARTUP_VARIABLES: [&str; 3] = ["IFS", "PATH", "PWD"];

/// First part of the wrapper: sets `_kwdb_g` to the process group id, or to 0 if other processes may share
/// the group. `$1` is the mark and `$2` the session leader.
///
/// A group that the script leads also counts as its own, because sudo with I/O logging may create one. If the
/// script is the session leader, it only checks that a group with its id exists, since no other process can
/// have created it. That avoids reading /proc, which costs a system call per byte.
const FIND_GROUP: &str = include_str!("identity.sh");

/// Second part: unsets the `KWBASE_*` variables and sets the locale. It runs `env` and `sed` only if there is
/// something to unset. The subshell that lists the environment also starts the watcher (at `WATCH`), because
/// forking is the main cost here.
const ENVIRONMENT: &str = include_str!("environment.sh");

/// Checks that the program exists on the command's `PATH`. The shell's failure to start it would be
/// indistinguishable from the program exiting with 127.
const PROGRAM: &str = include_str!("program.sh");

/// The *watcher*: a background subshell that terminates the process group at the deadline, even if the host
/// is unreachable by then. It checks once a second whether the command still runs. It is an orphan, and
/// shares neither file descriptors nor variables with the command. It stays in the group, so that the group
/// id cannot be reused meanwhile.
const WATCHER: &str = include_str!("watcher.sh");
/// Makes the watcher of a command without input block on the session's input before it starts counting. That
/// input closes when the command exits, when the connection is lost, or when the client closes it because the
/// command runs long ([`crate::commands::exchange`]). A short command thus starts no `sleep` on the host.
const AWAIT_EOF: &str = "read -r c <&3\n";

/// Keeps the session's input as descriptor 3, from which [`AWAIT_EOF`] reads.
const SAVE_INPUT: &str = "exec 3<&0";

/// Prints the marker line, which separates the output of login scripts from that of the command.
const PRINT_START: &str = r#"printf '%s start %s %s\n' "$1" "$$" "$_kwdb_g"
"#;
const PRINT_START_STDERR: &str = r#"printf '%s\n' "$1" >&2
"#;

/// Terminates a command. `$3` is its process id, and `$4` its group id or 0.
const TERMINATE: &str = include_str!("end.sh");

/// Generates the *mark* of one command: a random token that no other output contains by accident.
pub(crate) fn mark() -> String {
    // The standard library seeds its hashers from the operating system's random source.
    let word = || std::hash::RandomState::new().build_hasher().finish();
    format!("{MARK}{:016x}{:016x}", word(), word())
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Input {
    /// No input. The watcher reads the session's input instead.
    Empty,
    Given,
    Terminal,
}

/// The mechanism that ends a command if the client can no longer reach the host.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Backstop {
    /// A watcher on the host, started with the command.
    Watcher(Duration),
    /// The command exits when the connection is lost, because it only copies data from or to it.
    ExitsOnDisconnect,
}

/// Builds the shell line that runs `argv` on a host. The line is a script, the *wrapper*: it sets the
/// environment, prints the random token `mark` with its process id, and then becomes the command. If
/// `backstop` has a deadline, it also starts a *watcher*, a subshell that terminates the command then. The
/// returned flag is `true` if the caller must close the session's input to make the watcher start counting.
pub(crate) fn run(
    mark: &str,
    privilege: &Privilege,
    argv: &[String],
    env: &BTreeMap<String, String>,
    input: Input,
    backstop: Backstop,
) -> Result<(String, bool), PortError> {
    // Fail if the program's name is invalid.
    program(argv)?;
    let inlined = inlinable_script(argv, env);

    let seconds = watcher_seconds(backstop);
    // Zero seconds mean no watcher. Waiting for the input to close spares a short command the watcher's
    // `sleep`, but works only if neither the command nor sudo reads that input.
    let watcher_awaits_eof = seconds > 0 && input == Input::Empty && privilege.password().is_none();
    // In the script files, `HELD` is the placeholder for that wait, and `WATCH` for the whole watcher.
    let watcher = if seconds == 0 {
        String::new()
    } else if watcher_awaits_eof {
        format!("{SAVE_INPUT}{}", WATCHER.replace("HELD", AWAIT_EOF))
    } else {
        WATCHER.replace("HELD", "")
    };

    let mut text = format!("{FIND_GROUP}{}", ENVIRONMENT.replace("WATCH", &watcher));
    let path_export = append_exports(env, &mut text)?;
    if inlined.is_none() {
        text += &program_check(env);
    }
    text += PRINT_START;
    if input != Input::Terminal {
        text += PRINT_START_STDERR;
    }
    text += &path_export;

    let redirect = if input == Input::Empty { " </dev/null" } else { "" };
    // The wrapper gets the mark, the login shell's id and the seconds as `$1` to `$3`. The command or its
    // script starts at `$4`.
    let (name, args) = match inlined {
        // The wrapper's own shell runs an `sh -c` script. As with `sh -c`, the next argument becomes `$0`.
        Some((script, rest)) => {
            text += &format!("exec{redirect}\nunset _kwdb_g; eval \"shift 4\n$4\"");
            let (name, args) = match rest.split_first() {
                Some((name, args)) => (name.as_str(), args),
                None => ("sh", rest),
            };
            (name, [std::slice::from_ref(script), args].concat())
        }
        None => {
            text += &format!("shift 3; exec \"$@\"{redirect}");
            (WRAPPER_NAME, argv.to_vec())
        }
    };

    let seconds = seconds.to_string();
    let line = login_shell_line(name, mark, privilege, &text, std::iter::once(&seconds).chain(&args))?;
    Ok((line, watcher_awaits_eof))
}

/// If `argv` is `sh -c SCRIPT ARGS…`, returns the script and the arguments, so that the shell that starts
/// each command can run them without a second `sh`. Returns `None` if `env` sets a variable that affects how
/// `sh` starts, such as `PATH`.
fn inlinable_script<'a>(
    argv: &'a [String],
    env: &BTreeMap<String, String>,
) -> Option<(&'a String, &'a [String])> {
    let [program, option, script, rest @ ..] = argv else { return None };
    let needs_new_shell = STARTUP_VARIABLES.iter().any(|name| env.contains_key(*name));
    (program == "sh" && option == "-c" && !needs_new_shell).then_some((script, rest))
}

/// Returns the time after which the watcher terminates the command, or 0 if there is no watcher.
fn watcher_seconds(backstop: Backstop) -> i32 {
    let Backstop::Watcher(deadline) = backstop else { return 0 };
    let seconds = deadline.saturating_add(WATCH_MARGIN).as_millis().div_ceil(1000);
    // A deadline of decades overflows, and gets no watcher.
    i32::try_from(seconds).unwrap_or(0)
}

/// Builds the line that starts a detached command, whose input and output are redirected away from the
/// connection.
pub(crate) fn spawn(
    mark: &str,
    privilege: &Privilege,
    argv: &[String],
    env: &BTreeMap<String, String>,
    output_file: &str,
) -> Result<String, PortError> {
    // The script finds its process group and cleans the environment. `WATCH` is the placeholder for the
    // subshell that enforces a deadline, which a detached command does not have.
    let mut text = format!("{FIND_GROUP}{}", ENVIRONMENT.replace("WATCH", ""));
    let path_export = append_exports(env, &mut text)?;
    text += &program_check(env);
    // `$1` is `mark`, the random token by which the client finds the script's messages. `$3` is the output
    // file, and the command starts at `$4`.
    text += r#"[ -d "${3%/*}/" ] || { printf '%s no-directory\n' "$1"; exit 0; }
(umask 077; : >>"$3") 2>/dev/null || { printf '%s no-output\n' "$1"; exit 0; }
"#;

    text += PRINT_START;
    text += PRINT_START_STDERR;
    text += &path_export;
    text += r#"exec </dev/null >>"$3" 2>&1
shift 3; exec "$@""#;

    // Fail if the program's name is invalid.
    program(argv)?;
    let args = std::iter::once(output_file).chain(argv.iter().map(String::as_str));
    login_shell_line(WRAPPER_NAME, mark, privilege, &text, args)
}

/// Builds the line that terminates a command started by [`run`].
pub(crate) fn end(mark: &str, privilege: &Privilege, process: Process) -> Result<String, PortError> {
    let text = format!("{FIND_GROUP}{PRINT_START}{PRINT_START_STDERR}{TERMINATE}");
    let pid = process.pid.to_string();
    let group = process.group.to_string();
    login_shell_line(WRAPPER_NAME, mark, privilege, &text, [pid, group])
}

/// Validates and returns the program name. Messages show only this, since arguments could contain secrets.
pub(crate) fn program(argv: &[String]) -> Result<&str, PortError> {
    match argv.first() {
        // `exec` would parse a leading dash as an option.
        Some(program) if program.starts_with('-') => {
            Err(config_error(format!("'{}' is not the name of a program", program.escape_default())))
        }
        Some(program) if !program.is_empty() => Ok(program),
        _ => Err(config_error("a command line without a program")),
    }
}

/// Appends `NAME=value; export NAME` to the script `text` for each variable. The line for `PATH` is returned
/// instead, to be added last, so that the script finds its own tools on the login's `PATH`. Rejects names
/// such as `UID`, whose assignment could fail.
fn append_exports(env: &BTreeMap<String, String>, text: &mut String) -> Result<String, PortError> {
    let mut path = String::new();
    for (name, value) in env {
        check_variable_name(name)?;
        let text = if name == "PATH" { &mut path } else { &mut *text };
        *text += &format!("{name}={}; export {name}\n", quote::quote(value));
    }
    Ok(path)
}

/// Fails unless the wrapper's shell can assign a variable of this name.
fn check_variable_name(name: &str) -> Result<(), PortError> {
    let is_identifier = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && name.chars().next().is_some_and(|c| !c.is_ascii_digit());
    if !is_identifier {
        return Err(config_error(format!("'{}' is not the name of a variable", name.escape_default())));
    }

    let is_reserved_by_bash = name.starts_with("BASH") && name != "BASH_ENV";
    if is_reserved_by_bash || name.starts_with(WRAPPER_PREFIX) || RESERVED_VARIABLES.contains(&name) {
        return Err(config_error(format!(
            "the variable '{name}' cannot be set over SSH, because the shell that starts a command keeps \
             that name for itself: run 'env {name}=VALUE PROGRAM' instead"
        )));
    }
    Ok(())
}

fn program_check(env: &BTreeMap<String, String>) -> String {
    let path = env.get("PATH").map_or("$PATH".into(), |path| quote::quote(path));
    PROGRAM.replacen("PATH", &path, 1)
}

/// Builds the line that sshd passes to the login shell: `exec [sudo …] sh -c TEXT NAME MARK "$$" ARGS…`. So
/// the script `text` gets `name` as `$0`, the command's random token `mark` as `$1`, the login shell's
/// process id as `$2`, and then `args`.
fn login_shell_line(
    name: &str,
    mark: &str,
    privilege: &Privilege,
    text: &str,
    args: impl IntoIterator<Item = impl AsRef<str>>,
) -> Result<String, PortError> {
    let mut words = privilege.sudo_prefix(&prompt(mark));
    words.extend(["sh", "-c", text, name, mark].map(str::to_owned));
    let line = format!("exec {} \"$$\" {}", quote::line(words), quote::line(args));

    if line.contains('\0') {
        return Err(config_error("an argument or a variable contains a NUL byte"));
    }
    if line.len() > LONGEST_LINE {
        return Err(config_error(format!("the command line is longer than {LONGEST_LINE} bytes")));
    }
    Ok(line)
}

pub(crate) fn prompt(mark: &str) -> String {
    format!("{mark}-password:")
}

/// Changes a line so that its sudo fails instead of asking for a password.
pub(crate) fn without_prompt(line: &str, mark: &str) -> String {
    line.replacen(&quote::line(["-S", "-p", &prompt(mark)]), "-n", 1)
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Process {
    pub(crate) pid: u32,
    /// The process group id, or 0 if the command is not known to have its own group.
    pub(crate) group: u32,
}

/// The status that the wrapper script prints on its marker line.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum WrapperStatus {
    Start(Process),
    NoProgram,
    NoDirectory,
    NoOutput,
    Invalid,
}

/// Finds the line with which our script on the host says whether it starts the command, such as `<mark> start
/// 812 812` or `<mark> no-program`. `mark` is the command's random token. Returns the status and the offset
/// after the line, or `None` if it is not complete yet. Skips sudo's [`prompt`], in which no space follows
/// the token.
pub(crate) fn find_status(bytes: &[u8], mark: &str) -> Option<(WrapperStatus, usize)> {
    let begin = format!("{mark} ");
    let mark_start = bytes.windows(begin.len()).position(|window| window == begin.as_bytes())?;
    let mark_end = mark_start + mark.len();
    let rest = bytes.get(mark_end..)?;
    let length = rest.iter().position(|b| *b == b'\n')?;
    let line = String::from_utf8_lossy(rest.get(..length)?);

    let words: Vec<&str> = line.split_whitespace().collect();
    let status = match words.as_slice() {
        ["start", pid, group] => match (pid.parse(), group.parse()) {
            // `kill` would hit unrelated processes with process 0 or 1, or with group 1, which it gets as -1.
            // Group 0 means that the command has no group of its own.
            (Ok(pid), Ok(group)) if pid > 1 && group != 1 => WrapperStatus::Start(Process { pid, group }),
            _ => WrapperStatus::Invalid,
        },
        ["no-program"] => WrapperStatus::NoProgram,
        ["no-directory"] => WrapperStatus::NoDirectory,
        ["no-output"] => WrapperStatus::NoOutput,
        _ => WrapperStatus::Invalid,
    };
    let after_line = mark_end + length + 1;
    Some((status, after_line))
}

/// Returns `true` if the output ends partway through the line `<mark> start <pid> <group>`, which shows that
/// our script ran on the host. The random token `mark` does not count elsewhere, such as in a restricted
/// shell's error that quotes the command line.
pub(crate) fn ends_in_partial_start_line(bytes: &[u8], mark: &str) -> bool {
    let last_line = bytes.rsplit(|b| *b == b'\n').next().unwrap_or_default();
    let longest_start_line = mark.len() + START_LENGTH;
    let tail_start = last_line.len().saturating_sub(longest_start_line);
    let tail = String::from_utf8_lossy(last_line.get(tail_start..).unwrap_or_default());

    // `MARK` is the fixed prefix of every mark, and `mark` is this command's whole random one.
    let Some(at) = tail.rfind(MARK) else { return false };
    let candidate = tail.get(at..).unwrap_or_default();
    let Some(after_mark) = candidate.strip_prefix(mark) else {
        // The line may be cut inside the mark.
        return mark.starts_with(candidate);
    };

    let is_cut_in_keyword = " start ".starts_with(after_mark);
    let numbers = after_mark.strip_prefix(" start ");
    let is_cut_in_numbers = numbers.is_some_and(|text| text.bytes().all(|b| b.is_ascii_digit() || b == b' '));
    is_cut_in_keyword || is_cut_in_numbers
}

/// Returns the end offset of the line that holds only the mark, which the wrapper prints on standard error.
pub(crate) fn find_stderr_mark(bytes: &[u8], mark: &str) -> Option<usize> {
    let line = format!("{mark}\n");
    bytes.windows(line.len()).position(|w| w == line.as_bytes()).map(|at| at + line.len())
}

#[cfg(test)]
mod tests;
