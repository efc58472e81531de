//! The `kwbase` command line over a [`Cluster`]: the same output, on the same streams, with the same exit
//! codes as KWDB V3.2.1.
//!
//! A [`Session`] is one run of one command. It never blocks: [`Session::poll`] makes what progress it can at
//! the cluster's current time, and returns the new output and when to poll again. [`run`] polls in a loop on
//! the virtual clock. As on a real KWDB, `node decommission --wait=all` on three nodes never finishes.
//!
//! | command | |
//! |---|---|
//! | `version`, `--help` of the client commands | |
//! | `node status`, `node ls` | SQL: every format, `--ranges --stats --decommission --all`, one id |
//! | `node decommission`, `node recommission`, `node drain`, `quit`, `init` | the admin service |
//! | `cert create-ca`, `create-client-ca`, `create-node`, `create-client`, `list` | only in a [lab](crate::lab)'s program, since they work on files |
//! | `start`, `start-single-replica`, `start-single-node` | see [`StartArgs`] |

pub(crate) mod args;
mod connect;
mod decommission;
mod drain;
mod format;
mod init;
mod start;
mod status;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::Timestamp;

use self::args::{Args, BadFlag, CLIENT, Flag};
use self::connect::Client;
use self::drain::AfterDrain;
use crate::model::Cluster;
use kwdb_scale_core::topology::release::{Capabilities, Feature, NEWEST};
use kwdb_scale_core::topology::version::Version;

pub(crate) use start::register_flags;
pub use start::{StartArgs, WAITING, insecure_warning, store_key};

/// The environment of the machine on which a command runs.
#[derive(Clone, Debug, Default)]
pub struct ClientEnv {
    /// Certificate directories by path. A path that is not here does not exist.
    pub certs: BTreeMap<String, Certs>,
    /// The directory used without `--certs-dir` (`$HOME/.kwbase-certs`).
    pub default_certs: Option<String>,
    /// The machine's name, which distinguishes equal store paths on different machines.
    pub host: String,
    /// Build tag of the `kwbase` program; the cluster's configured one when `None`.
    pub build: Option<String>,
}

impl ClientEnv {
    fn release(&self, cluster: &Cluster) -> Version {
        let tag = self.build.as_deref().unwrap_or(&cluster.config().version);
        Version::parse(tag).unwrap_or(NEWEST)
    }
}

/// The contents of a certificate directory.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Certs {
    /// The authority, as [`Security::Ca`](crate::model::Security::Ca) names it; `None` when `ca.crt` is
    /// missing.
    pub ca: Option<String>,
    /// Users with a client certificate of that authority.
    pub clients: Vec<String>,
}

/// The time to poll a [`Session`] again, or its exit code.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Next {
    /// At this time of the cluster's clock.
    At(Timestamp),
    /// The command is waiting for something that may never happen. Polling once a second is enough.
    Hanging,
    /// The command exited with this code.
    Done(i32),
}

/// The output since the last poll, and when to poll again.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Poll {
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
    /// The time of the next poll, or the exit code.
    pub next: Next,
}

/// The result of a command that exited or reached its time limit.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CliReply {
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
    /// Exit code; `None` when it was still running.
    pub exit: Option<i32>,
}

/// One run of one command.
#[derive(Debug)]
pub struct Session {
    state: State,
    out: Output,
}

#[derive(Debug, Default)]
struct Output {
    stdout: String,
    stderr: String,
}

impl Output {
    fn succeed(&mut self, text: &str) -> State {
        self.stdout += text;
        State::Ended(0)
    }

    fn fail(&mut self, command: &str, error: &str) -> State {
        self.stderr += &failure_text(error, command);
        State::Ended(1)
    }

    fn fail_with_usage(&mut self, command: &str, error: &str) -> State {
        let help = help_text(command).unwrap_or_default();
        let usage_start = help.find("Usage:").unwrap_or(0);
        self.stderr += help.get(usage_start..).unwrap_or_default();
        self.stderr += "\n";
        self.fail(command, error)
    }
}

#[derive(Debug)]
enum State {
    Decommission(decommission::Wait),
    Drain(drain::Drain),
    Init(init::Init),
    Start(Box<start::Starting>),
    /// A command that does all its work in one step, after the connection latency.
    Once(Once),
    Ended(i32),
}

#[derive(Debug)]
struct Once {
    kind: OnceKind,
    args: Args,
    client: Client,
    release: Version,
    due: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum OnceKind {
    Status,
    Ls,
    Recommission,
}

/// The result of one step of a command.
enum Step {
    At(Timestamp),
    Hang,
    Done,
    /// The text after `ERROR: `; `Failed running` and exit code 1 follow.
    Fail(String),
    /// Exits with this code, without further output.
    Exit(i32),
}

const FORMAT: &[Flag] = &[Flag::with_value("format")];
const STATUS: &[Flag] = &[
    Flag::switch("ranges"),
    Flag::switch("stats"),
    Flag::switch("decommission"),
    Flag::switch("all"),
    Flag::with_value("timeout"),
];
const LS: &[Flag] = &[Flag::with_value("timeout")];
const WAIT: &[Flag] = &[Flag::with_value("wait")];
const DRAIN: &[Flag] = &[Flag::with_value("drain-wait")];
const QUIT: &[Flag] = &[Flag::with_value("drain-wait"), Flag::switch("decommission")];

impl Session {
    /// Starts the command line `argv` (the program's name first).
    pub fn new(cluster: &mut Cluster, argv: &[String], env: &ClientEnv) -> Self {
        let mut out = Output::default();
        let state = begin(cluster, argv, env, &mut out);
        Self { state, out }
    }

    /// Runs the command as far as the cluster's current time allows.
    pub fn poll(&mut self, cluster: &mut Cluster) -> Poll {
        let (step, name) = match &mut self.state {
            // Only a failing step prints the command's name.
            State::Ended(code) => (Step::Exit(*code), ""),
            State::Decommission(wait) => (wait.step(cluster, &mut self.out), "node decommission"),
            State::Drain(drain) => (drain.step(cluster, &mut self.out), drain.name()),
            State::Init(init) => (init.step(cluster, &mut self.out), "init"),
            State::Start(start) => (start.step(cluster, &mut self.out), "start"),
            State::Once(once) => (once.step(cluster, &mut self.out), once.name()),
        };

        let next = match step {
            Step::At(time) => Next::At(time),
            Step::Hang => Next::Hanging,
            Step::Done => self.end(0),
            Step::Exit(code) => self.end(code),
            Step::Fail(text) => {
                self.out.stderr += &failure_text(&text, name);
                self.end(1)
            }
        };
        Poll {
            stdout: std::mem::take(&mut self.out.stdout),
            stderr: std::mem::take(&mut self.out.stderr),
            next,
        }
    }

    fn end(&mut self, code: i32) -> Next {
        self.state = State::Ended(code);
        Next::Done(code)
    }
}

/// Runs a command on the virtual clock, for at most `limit`. If it has not ended by then, the reply has no
/// exit code.
pub fn run(cluster: &mut Cluster, argv: &[String], env: &ClientEnv, limit: Duration) -> CliReply {
    let end = cluster.now() + limit;
    let mut session = Session::new(cluster, argv, env);
    let mut reply = CliReply { stdout: String::new(), stderr: String::new(), exit: None };

    loop {
        let poll = session.poll(cluster);
        reply.stdout += &poll.stdout;
        reply.stderr += &poll.stderr;

        let next_poll = match poll.next {
            Next::Done(code) => {
                reply.exit = Some(code);
                return reply;
            }
            Next::At(next_poll) => next_poll,
            // A hanging command names no time, so it is polled once a second.
            Next::Hanging => cluster.now() + Duration::from_secs(1),
        };
        if next_poll > end {
            cluster.advance_to(end);
            return reply;
        }
        cluster.advance_to(next_poll);
    }
}

fn failure_text(text: &str, name: &str) -> String {
    format!("ERROR: {text}\nFailed running \"{name}\"\n")
}

/// Parses a command line, and returns the command's first state.
fn begin(cluster: &mut Cluster, argv: &[String], env: &ClientEnv, out: &mut Output) -> State {
    let words: Vec<&str> = argv.iter().skip(1).map(String::as_str).collect();
    if let Some(syntax) = Syntax::of_client_command(&words) {
        return begin_client_command(&syntax, argv, env, env.release(cluster), out);
    }

    match words.as_slice() {
        ["version", ..] => {
            let build = env.build.as_deref().unwrap_or(&cluster.config().version);
            out.succeed(&version_text(build))
        }
        ["start" | "start-single-replica" | "start-single-node", ..] => {
            start::begin(cluster, argv.get(1..).unwrap_or_default(), env, out)
        }
        ["node"] | ["node", "--help" | "-h", ..] | ["help", "node"] => {
            out.succeed(help_text("node").unwrap_or_default())
        }
        _ => {
            let word = words.first().copied().unwrap_or_default();
            out.fail(word, &format!("unknown command \"{word}\" for \"kwbase\""))
        }
    }
}

/// Checks the arguments of a command that connects to a node, and returns its first state.
fn begin_client_command(
    syntax: &Syntax,
    argv: &[String],
    env: &ClientEnv,
    release: Version,
    out: &mut Output,
) -> State {
    let name = syntax.name;
    let args = match syntax.parse(argv) {
        Ok(args) => args,
        Err(BadFlag(text)) => return out.fail_with_usage(name, &text),
    };
    if args.is_set("help") {
        return out.succeed(help_text(name).unwrap_or_default());
    }

    if let Err(text) = check_flag_values(&args) {
        return out.fail_with_usage(name, &text);
    }
    if let Err(text) = syntax.check_argument_count(&args) {
        return out.fail(name, &text);
    }
    // `OLDEST` is the first release whose open-source build can decommission.
    if name == "node decommission" && !Capabilities::of(Some(release)).has(Feature::Scaling) {
        return out.fail(name, "node decommissioning feature needs an enterprise license to enable.");
    }

    let sub_command = name.rsplit(' ').next().unwrap_or(name);
    let client = match Client::new(&args, env, sub_command) {
        Ok(client) => client,
        Err(text) => return out.fail(name, &text),
    };
    out.stderr += &client.warnings;

    match name {
        "node status" => State::Once(Once::new(OnceKind::Status, args, client, release)),
        "node ls" => State::Once(Once::new(OnceKind::Ls, args, client, release)),
        "node recommission" => State::Once(Once::new(OnceKind::Recommission, args, client, release)),
        "node decommission" => State::Decommission(decommission::Wait::new(args, client)),
        "init" => State::Init(init::Init::new(client)),
        "quit" => State::Drain(drain::Drain::new(&args, client, AfterDrain::Quit)),
        // Only `node drain` is left.
        _ => State::Drain(drain::Drain::new(&args, client, AfterDrain::KeepRunning)),
    }
}

struct Syntax {
    name: &'static str,
    flags: &'static [&'static [Flag]],
    argument_count: RangeInclusive<usize>,
}

impl Syntax {
    fn new(
        name: &'static str,
        flags: &'static [&'static [Flag]],
        argument_count: RangeInclusive<usize>,
    ) -> Self {
        Self { name, flags, argument_count }
    }

    /// Returns the syntax of the command that `words` begin with, if it is one that connects to a node.
    fn of_client_command(words: &[&str]) -> Option<Self> {
        // Each syntax has a name, the groups of flags that it accepts, and its number of positional
        // arguments.
        Some(match words {
            ["node", "status", ..] => Self::new("node status", &[CLIENT, FORMAT, STATUS], 0..=1),
            ["node", "ls", ..] => Self::new("node ls", &[CLIENT, FORMAT, LS], 0..=0),
            ["node", "decommission", ..] => {
                Self::new("node decommission", &[CLIENT, FORMAT, WAIT], 1..=usize::MAX)
            }
            ["node", "recommission", ..] => Self::new("node recommission", &[CLIENT, FORMAT], 1..=usize::MAX),
            ["node", "drain", ..] => Self::new("node drain", &[CLIENT, FORMAT, DRAIN], 0..=0),
            ["quit", ..] => Self::new("quit", &[CLIENT, QUIT], 0..=0),
            ["init", ..] => Self::new("init", &[CLIENT], 0..=0),
            _ => return None,
        })
    }

    /// Parses what follows the names of the program and the command.
    fn parse(&self, argv: &[String]) -> Result<Args, BadFlag> {
        let first_argument = 1 + self.name.split(' ').count();
        Args::parse(argv.get(first_argument..).unwrap_or_default(), self.flags)
    }

    fn check_argument_count(&self, args: &Args) -> Result<(), String> {
        let least = *self.argument_count.start();
        let most = *self.argument_count.end();
        let given = args.words.len();

        if given < least {
            return Err(format!("requires at least {least} arg(s), only received {given}"));
        }
        // A command without arguments takes a further word for an unknown sub-command.
        if most == 0
            && let Some(word) = args.words.first()
        {
            return Err(format!("unknown command \"{word}\" for \"kwbase {}\"", self.name));
        }
        if given > most {
            return Err(format!("accepts at most {most} arg(s), received {given}"));
        }
        Ok(())
    }
}

fn check_flag_values(args: &Args) -> Result<(), String> {
    if let Some(format) = args.get("format")
        && format::Format::parse(format).is_none()
    {
        let text = format!(
            "invalid argument \"{format}\" for \"--format\" flag: invalid table display format: {format} (possible values: tsv, csv, table, records, sql, html, raw)"
        );
        return Err(text);
    }

    if let Some(wait) = args.get("wait")
        && !["all", "live", "none"].contains(&wait)
    {
        let text = format!(
            "invalid argument \"{wait}\" for \"--wait\" flag: invalid node decommission parameter: {wait} (possible values: all, live, none)"
        );
        return Err(text);
    }
    Ok(())
}

impl Once {
    fn new(kind: OnceKind, args: Args, client: Client, release: Version) -> Self {
        Self { kind, args, client, release, due: None }
    }

    fn name(&self) -> &'static str {
        match self.kind {
            OnceKind::Status => "node status",
            OnceKind::Ls => "node ls",
            OnceKind::Recommission => "node recommission",
        }
    }

    fn step(&mut self, cluster: &mut Cluster, out: &mut Output) -> Step {
        let now = cluster.now();
        let due = *self.due.get_or_insert(now + connect::LATENCY);
        if now < due {
            return Step::At(due);
        }

        match self.kind {
            OnceKind::Status => {
                // Up to V3.2.0 times are printed with their zone.
                let time_zone = if self.release < Version::new(3, 2, 1) { "+00:00" } else { "" };
                status::status(cluster, &self.args, &self.client, due, time_zone, out)
            }
            OnceKind::Ls => status::ls(cluster, &self.args, &self.client, due, out),
            OnceKind::Recommission => decommission::recommission(cluster, &self.args, &self.client, out),
        }
    }
}

fn help_text(name: &str) -> Option<&'static str> {
    Some(match name {
        "node" => include_str!("help/node.txt"),
        "node status" => include_str!("help/node_status.txt"),
        "node ls" => include_str!("help/node_ls.txt"),
        "node decommission" => include_str!("help/node_decommission.txt"),
        "node recommission" => include_str!("help/node_recommission.txt"),
        "node drain" => include_str!("help/node_drain.txt"),
        "quit" => include_str!("help/quit.txt"),
        "init" => include_str!("help/init.txt"),
        _ => return None,
    })
}

fn version_text(build: &str) -> String {
    format!(
        "KaiwuDB Version:  {build}\nBuild Time:       2026/11/23 12:00:00\nDistribution:     \nPlatform:         linux amd64 (x86_64-linux-gnu)\nGo Version:       go1.19.8\nC Compiler:       gcc 12.2.0\nBuild SHA-1:      TWIN\n"
    )
}
