//! The shell texts that run on the host, and the one place where they are made.
//!
//! What sshd is asked to run is one line for the login shell, which must be a POSIX one: `exec sh -c TEXT …`, so that
//! the command becomes, in the end, the very process whose exit code or signal sshd reports. sshd starts each line in
//! a session and process group of its own, whose number is the login shell's `$$`; TEXT verifies that and tells the
//! number, so that the whole group can be ended later. Everything in the line goes through
//! [`kwdb_scale_core::kwbase::quote`].

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hasher};
use std::time::Duration;

use kwdb_scale_core::kwbase::quote;
use kwdb_scale_core::ports::PortError;

use crate::config::Privilege;
use crate::error::config;

/// Linux takes no longer argument (`MAX_ARG_STRLEN`), and the line is one.
const LONGEST_LINE: usize = (128 << 10) - 1;
/// What our shells call themselves (`$0`).
const OWN_NAME: &str = "kwdb-scale";
/// Every mark begins with it.
const MARK: &str = "kwdb-scale-";
/// Of a start after its mark, two numbers included.
const START_LENGTH: usize = 40;
/// What the watcher on the host leaves us to end the command ourselves, so that its end can be told.
const WATCH_MARGIN: Duration = Duration::from_secs(2);

/// Variables of our texts, and no others, begin with it: what the command finds in its environment is the login's and
/// its caller's.
const OURS: &str = "_kwdb_";
/// What a shell keeps for itself: to assign it fails, ends the shell, or gives another value. `BASH…` comes on top.
const OF_SHELLS: [&str; 20] = [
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
/// What a shell looks at when it starts, or is found by: with one of these, a text for `sh` gets a shell of its own.
const AT_START: [&str; 3] = ["IFS", "PATH", "PWD"];

/// First part: who we are. `$1` is the mark, `$2` the leader of the session; the process group is 0 where it is not ours
/// alone. One that we lead is: a sudo that logs what is said may give its command a group of its own. Where we lead the session it is
/// enough that a group of our number exists: nobody else can have made it. To read it from /proc costs a system call for each byte.
const IDENTITY: &str = include_str!("script/identity.sh");

/// Second part: the environment. Two programs are started only where there is something to take out. The shell that
/// lists it is also the one that starts the watcher, where there is one (WATCH): to copy a shell is what costs most here.
const ENVIRONMENT: &str = include_str!("script/environment.sh");

/// Is there such a program, on the command's own PATH? The shell's own failure to start one cannot be told from a
/// program's exit code 127.
const PROGRAM: &str = include_str!("script/program.sh");

/// Ends the group at the deadline even when nobody can reach the host any more. It is nobody's child, holds no
/// descriptor that the command has, and looks once a second whether there is anything left to watch. It stays in the
/// group, so that the group's number cannot become somebody else's meanwhile. A subshell: its variables are its own.
const WATCHER: &str = include_str!("script/watcher.sh");
/// The watcher of a command without input has the session's input to itself, and sleeps until that ends: when the
/// command has ended, when the connection is gone, or when we end it because the command takes its time
/// ([`crate::exchange`]). So a short command costs the host no clock.
const HELD: [&str; 2] = ["exec 3<&0", "read -r c <&3\n"];

/// Both outputs begin here: whatever a login script said before is not the command's.
const START: &str = r#"printf '%s start %s %s\n' "$1" "$$" "$_kwdb_g"
"#;
const START_STDERR: &str = r#"printf '%s\n' "$1" >&2
"#;

/// `$3`: process, `$4`: its group or 0.
const END: &str = include_str!("script/end.sh");

/// A word that no output holds by accident, for one command.
pub(crate) fn mark() -> String {
    // Two hashers of the standard library, each keyed by the operating system's randomness.
    let word = || std::hash::RandomState::new().build_hasher().finish();
    format!("{MARK}{:016x}{:016x}", word(), word())
}

/// How the command gets its standard input.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Input {
    /// Nothing; the session's own input is the watcher's.
    Empty,
    Given,
    Terminal,
}

/// What ends a command that has not ended by its deadline, should nobody reach the host then.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Backstop {
    /// A watcher on the host, started with the command.
    Watcher(Duration),
    /// It ends by itself when the connection goes, because all it does is to copy from or to it.
    Itself,
}

/// The line that runs a command to its end, and whether its watcher waits for the end of the session's input.
pub(crate) fn run(
    mark: &str,
    privilege: &Privilege,
    argv: &[String],
    env: &BTreeMap<String, String>,
    input: Input,
    backstop: Backstop,
) -> Result<(String, bool), PortError> {
    program(argv)?;
    // One more shell would be no better than the one that is there.
    let own = match argv {
        [sh, c, text, rest @ ..]
            if sh == "sh" && c == "-c" && !AT_START.iter().any(|name| env.contains_key(*name)) =>
        {
            Some((text, rest))
        }
        _ => None,
    };
    // A deadline of years needs no watcher.
    let watch = match backstop {
        Backstop::Watcher(deadline) => deadline.saturating_add(WATCH_MARGIN).as_millis().div_ceil(1000),
        Backstop::Itself => 0,
    };
    let watch = i32::try_from(watch).unwrap_or(0);
    let held = watch > 0 && input == Input::Empty && privilege.password().is_none();
    let watcher = match (watch > 0, held) {
        (false, _) => String::new(),
        (true, true) => format!("{}{}", HELD[0], WATCHER.replace("HELD", HELD[1])),
        (true, false) => WATCHER.replace("HELD", ""),
    };
    let mut text = format!("{IDENTITY}{}", ENVIRONMENT.replace("WATCH", &watcher));
    let path = exports(env, &mut text)?;
    if own.is_none() {
        text += &search(env);
    }
    text += START;
    if input != Input::Terminal {
        text += START_STDERR;
    }
    text += &path;
    let from = if input == Input::Empty { " </dev/null" } else { "" };
    let (name, args) = match own {
        Some((script, rest)) => {
            text += &format!("exec{from}\nunset _kwdb_g; eval \"shift 4\n$4\"");
            let (name, args) = rest.split_first().map_or(("sh", rest), |(name, args)| (name.as_str(), args));
            (name, [std::slice::from_ref(script), args].concat())
        }
        None => {
            text += &format!("shift 3; exec \"$@\"{from}");
            (OWN_NAME, argv.to_vec())
        }
    };
    let watch = watch.to_string();
    let line = line(name, mark, privilege, &text, std::iter::once(&watch).chain(&args))?;
    Ok((line, held))
}

/// The line that starts a command whose descriptors all lead away from the connection.
pub(crate) fn spawn(
    mark: &str,
    privilege: &Privilege,
    argv: &[String],
    env: &BTreeMap<String, String>,
    output_file: &str,
) -> Result<String, PortError> {
    let mut text = format!("{IDENTITY}{}", ENVIRONMENT.replace("WATCH", ""));
    let path = exports(env, &mut text)?;
    text += &search(env);
    text += r#"[ -d "${3%/*}/" ] || { printf '%s no-directory\n' "$1"; exit 0; }
(umask 077; : >>"$3") 2>/dev/null || { printf '%s no-output\n' "$1"; exit 0; }
"#;
    text += START;
    text += START_STDERR;
    text += &path;
    text += r#"exec </dev/null >>"$3" 2>&1
shift 3; exec "$@""#;
    program(argv)?;
    let args = std::iter::once(output_file).chain(argv.iter().map(String::as_str));
    line(OWN_NAME, mark, privilege, &text, args)
}

/// The line that ends what [`run`] started.
pub(crate) fn end(mark: &str, privilege: &Privilege, process: Process) -> Result<String, PortError> {
    let text = format!("{IDENTITY}{START}{START_STDERR}{END}");
    let (pid, group) = (process.pid.to_string(), process.group.to_string());
    line(OWN_NAME, mark, privilege, &text, [pid, group])
}

/// The program's name, for messages: never an argument, which could hold anything.
pub(crate) fn program(argv: &[String]) -> Result<&str, PortError> {
    match argv.first() {
        // A leading dash would be an option of `exec`.
        Some(program) if program.starts_with('-') => {
            Err(config(format!("'{}' is not the name of a program", program.escape_default())))
        }
        Some(program) if !program.is_empty() => Ok(program),
        _ => Err(config("a command line without a program")),
    }
}

/// Adds what sets the variables, and gives what sets PATH: that comes last, so that nothing of ours is looked for there.
/// None of them can fail: a text that ends there would have begun, or seem to.
fn exports(env: &BTreeMap<String, String>, text: &mut String) -> Result<String, PortError> {
    let mut path = String::new();
    for (name, value) in env {
        let identifier = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            && name.chars().next().is_some_and(|c| !c.is_ascii_digit());
        if !identifier {
            return Err(config(format!("'{}' is not the name of a variable", name.escape_default())));
        }
        let of_bash = name.starts_with("BASH") && name != "BASH_ENV";
        if of_bash || name.starts_with(OURS) || OF_SHELLS.contains(&name.as_str()) {
            return Err(config(format!(
                "the variable '{name}' cannot be set over SSH, because the shell that starts a command keeps that name for itself: run \
                 'env {name}=VALUE PROGRAM' instead"
            )));
        }
        let text = if name == "PATH" { &mut path } else { &mut *text };
        *text += &format!("{name}={}; export {name}\n", quote::quote(value));
    }
    Ok(path)
}

fn search(env: &BTreeMap<String, String>) -> String {
    let path = env.get("PATH").map_or("$PATH".into(), |path| quote::quote(path));
    PROGRAM.replacen("PATH", &path, 1)
}

fn line(
    name: &str,
    mark: &str,
    privilege: &Privilege,
    text: &str,
    args: impl IntoIterator<Item = impl AsRef<str>>,
) -> Result<String, PortError> {
    let mut words = privilege.prefix(&prompt(mark));
    words.extend(["sh", "-c", text, name, mark].map(str::to_owned));
    let line = format!("exec {} \"$$\" {}", quote::line(words), quote::line(args));
    if line.contains('\0') {
        return Err(config("an argument or a variable contains a NUL byte"));
    }
    if line.len() > LONGEST_LINE {
        return Err(config(format!("the command line is longer than {LONGEST_LINE} bytes")));
    }
    Ok(line)
}

/// What sudo is told to ask with.
pub(crate) fn prompt(mark: &str) -> String {
    format!("{mark}-password:")
}

/// A started command.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Process {
    pub(crate) pid: u32,
    /// 0: not known to be its own.
    pub(crate) group: u32,
}

/// What the text said before it gave way to the command.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Said {
    Start(Process),
    NoProgram,
    NoDirectory,
    NoOutput,
    Nonsense,
}

/// Finds the marked line; `None` when it is not complete yet. Gives it and where it ends. On a terminal sudo's [`prompt`],
/// which holds the mark, stands in the same output before it.
pub(crate) fn find(bytes: &[u8], mark: &str) -> Option<(Said, usize)> {
    let begin = format!("{mark} ");
    let at = bytes.windows(begin.len()).position(|w| w == begin.as_bytes())?;
    let rest = bytes.get(at + mark.len()..)?;
    let length = rest.iter().position(|b| *b == b'\n')?;
    let line = String::from_utf8_lossy(rest.get(..length)?);
    let words: Vec<&str> = line.split_whitespace().collect();
    let said = match words.as_slice() {
        ["start", pid, group] => match (pid.parse(), group.parse()) {
            // 0 and 1 would mean everybody.
            (Ok(pid), Ok(group)) if pid > 1 && group != 1 => Said::Start(Process { pid, group }),
            _ => Said::Nonsense,
        },
        ["no-program"] => Said::NoProgram,
        ["no-directory"] => Said::NoDirectory,
        ["no-output"] => Said::NoOutput,
        _ => Said::Nonsense,
    };
    Some((said, at + mark.len() + length + 1))
}

/// Whether the output ends within the marked line of a start: whoever said so much of it had begun. What holds the mark
/// elsewhere, such as the words of a restricted shell that repeats the line that it does not run, does not count.
pub(crate) fn ends_in_start(bytes: &[u8], mark: &str) -> bool {
    let tail = bytes.rsplit(|b| *b == b'\n').next().unwrap_or_default();
    let tail = tail.get(tail.len().saturating_sub(mark.len() + START_LENGTH)..).unwrap_or_default();
    let tail = String::from_utf8_lossy(tail);
    let Some(at) = tail.rfind(MARK) else { return false };
    let said = tail.get(at..).unwrap_or_default();
    match said.strip_prefix(mark) {
        Some(rest) => {
            let numbers = rest.strip_prefix(" start ");
            " start ".starts_with(rest)
                || numbers.is_some_and(|n| n.bytes().all(|b| b.is_ascii_digit() || b == b' '))
        }
        None => mark.starts_with(said),
    }
}

/// The same for the mark alone, on standard error.
pub(crate) fn find_bare(bytes: &[u8], mark: &str) -> Option<usize> {
    let line = format!("{mark}\n");
    bytes.windows(line.len()).position(|w| w == line.as_bytes()).map(|at| at + line.len())
}

#[cfg(test)]
#[path = "script_tests.rs"]
mod tests;
