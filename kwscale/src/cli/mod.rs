//! The command line of `kwscale`.

#[cfg(all(feature = "bench", target_os = "linux"))]
mod bench;
mod help;
mod hint;
mod init;
#[cfg(all(feature = "lab", target_os = "linux"))]
mod lab;
mod operation;
mod request;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::{ArgGroup, Args, FromArgMatches as _, Parser, Subcommand};
use jiff::{SignedDuration, Timestamp};
use kwdb_scale::Untested;

use crate::terminal::Format;
use request::wait;

#[cfg(all(feature = "bench", target_os = "linux"))]
pub(crate) use bench::{BenchArgs, BenchCommand};
pub(crate) use init::{CompletionsArgs, InitArgs};
#[cfg(all(feature = "lab", target_os = "linux"))]
pub(crate) use lab::{HostsArg, LabAdd, LabCommand, LabNode, LabRun, LoginArg, MethodArg, UpArgs};
pub(crate) use operation::{EventsArg, HistoryArgs, PauseArgs, RunArgs, WatchArgs};
pub(crate) use request::{
    ChangeCommand, RequestOptions, SKIPS_ONLY_IN_REPAIR, change_line, effective_options, may_be_repair,
    names_in,
};

/// Add, remove and replace nodes of a KWDB cluster safely.
#[derive(Debug, Parser)]
#[command(
    name = "kwscale",
    version,
    after_help = "Exit codes: 0 done; 1 other failure; 2 usage, missing or malformed file or key; 3 \
                  refused, or the cluster or a host cannot be reached; 4 stopped, resumable; 5 needs a \
                  person."
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The default of `--cluster`.
const DEFAULT_CLUSTER: &str = "cluster.toml";

/// Options of every command.
#[derive(Args, Clone, Debug)]
pub(crate) struct Global {
    /// The configuration.
    #[arg(long, global = true, help_heading = "General", value_name = "FILE", env = "KWSCALE_CLUSTER", hide_env_values = true, default_value = DEFAULT_CLUSTER, value_parser = parse_cluster_path)]
    pub(crate) cluster: PathBuf,
    /// The output format.
    #[arg(long, global = true, help_heading = "General", value_enum, default_value = "text")]
    pub(crate) format: Format,
    /// Print all details and notes.
    #[arg(short, long, global = true, help_heading = "General")]
    pub(crate) verbose: bool,
}

/// Parses `--cluster`. An empty value, such as an empty `KWSCALE_CLUSTER`, selects the default.
fn parse_cluster_path(text: &str) -> Result<PathBuf, String> {
    Ok(PathBuf::from(if text.is_empty() { DEFAULT_CLUSTER } else { text }))
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Write cluster.toml for a running cluster.
    Init(InitArgs),
    /// Show the current or last operation, the nodes, range health and settings.
    Status {
        /// Also show the output of deploy.sh, kw-status and decommission_progress on hosts that use
        /// deploy.sh.
        #[arg(long)]
        deploy: bool,
        /// Also compare the rows of all time-series replicas. Exits with 5 if one is
        /// short, and with 3 if some were not compared.
        #[arg(long)]
        rows: bool,
        /// Let the recounts that --verbose prints cover only the rows from this time on, such as '2027-01-02 03:00'.
        /// It is local time, unless it ends in Z or an offset.
        #[arg(long, value_name = "TIME", value_parser = crate::when::moment, requires = "rows")]
        from: Option<Timestamp>,
        /// Let them cover only the rows before this time.
        #[arg(long, value_name = "TIME", value_parser = crate::when::moment, requires = "rows")]
        to: Option<Timestamp>,
        /// The directory of journals. The default is kwscale-journal beside cluster.toml.
        #[arg(long, value_name = "DIR")]
        journal: Option<PathBuf>,
    },
    /// Restore the time-series rows that replicas lack after a power cut.
    ///
    /// Start it before the nodes. It switches time-series balancing off, holds an unfinished operation still, waits for all
    /// members, compares, asks, writes what the cut has lost, and restores balancing. Exits with 0 if all replicas are
    /// equal afterwards, with 5 if a difference needs a person, and with 3 if it cannot begin or some were not compared.
    /// Balancing then stays off until the next run.
    RewriteRows {
        /// How long to wait for the cluster and all its members.
        #[arg(long, value_name = "DURATION", value_parser = wait, allow_hyphen_values = true, default_value = "15m")]
        wait: SignedDuration,
        /// Before KWDB V3.3.0: accept that rows come back whose DELETE the cut has lost. A yes to the question does that
        /// too, and --yes does not.
        #[arg(long, value_name = "RISK", value_parser = ["lost-deletes"])]
        accept: Option<String>,
        /// Do not ask.
        #[arg(short, long)]
        yes: bool,
        /// Copy the rows and values of these nodes, and of no other, also where they do not look like lost inserts.
        #[arg(long, value_name = "NODES", value_delimiter = ',')]
        trust: Vec<String>,
        /// The time of the power cut, if the last start of the members does not show it.
        #[arg(long, value_name = "TIME", value_parser = crate::when::moment)]
        cut: Option<Timestamp>,
        /// Write only the rows from this time on, such as '2027-01-02 03:00'. It is this machine's time, unless it
        /// ends in Z, an offset, or a zone in brackets.
        #[arg(long, value_name = "TIME", value_parser = crate::when::moment)]
        from: Option<Timestamp>,
        /// Write only the rows before this time.
        #[arg(long, value_name = "TIME", value_parser = crate::when::moment)]
        to: Option<Timestamp>,
    },
    /// Plan a change.
    Plan {
        #[command(flatten)]
        options: RequestOptions,
        #[command(subcommand)]
        change: ChangeCommand,
    },
    /// Apply a plan.
    Apply(ApplyArgs),
    /// Pause an operation so that no more data moves: recommission its nodes and switch balancing off.
    Pause(PauseArgs),
    /// Continue or undo an unfinished operation.
    Resume(ResumeArgs),
    /// Cancel the decommissioning of nodes, and undo the stopped operation that began it.
    Recommission(RecommissionArgs),
    /// Follow the running operation from another terminal, and exit with its exit code.
    Watch(WatchArgs),
    /// List past operations, or show the steps of one.
    History(HistoryArgs),
    /// Show a plan file.
    Show {
        /// The file that plan -o wrote.
        plan: PathBuf,
    },
    /// Run the checks for a change without planning it.
    Check {
        #[command(flatten)]
        options: RequestOptions,
        #[command(subcommand)]
        change: ChangeCommand,
    },
    /// Check that nodes can stop without losing a quorum (exit code 0 for yes, 3 for no).
    OkToStop {
        /// Node ids or host names.
        #[arg(required = true, value_name = "NODE", value_delimiter = ',')]
        nodes: Vec<String>,
        /// Wait up to this time (30s, 10m, 1h) for a yes.
        #[arg(long, value_name = "DURATION", value_parser = wait, allow_hyphen_values = true)]
        wait: Option<SignedDuration>,
        /// Allow a yes although this condition cannot be tested. The answer gives its name.
        #[arg(long, value_name = "CONDITION", value_delimiter = ',')]
        accept: Vec<Untested>,
        /// Answer yes although a stream is enabled, or the node runs a pipe. Its target will miss rows.
        #[arg(long, value_parser = ["ignore"], value_name = "ignore", hide_possible_values = true)]
        streams: Option<String>,
    },
    /// Check that the data of removed nodes can be deleted (exit code 0 for yes, 3 for no).
    SafeToWipe {
        /// Node ids or host names.
        #[arg(required = true, value_name = "NODE", value_delimiter = ',')]
        nodes: Vec<String>,
        /// Allow a yes although this condition cannot be tested. The answer gives its name.
        #[arg(long, value_name = "CONDITION", value_delimiter = ',')]
        accept: Vec<Untested>,
        /// Compare the time-series rows even if the node's repair had --skip-row-count.
        #[arg(long)]
        count_rows: bool,
        /// The directory of journals. The default is kwscale-journal beside cluster.toml.
        #[arg(long, value_name = "DIR")]
        journal: Option<PathBuf>,
    },
    /// Inspect hosts: system, installation, processes, disks, limits, clock and certificates.
    Hosts {
        /// Host names from cluster.toml. The default is all hosts.
        #[arg(value_name = "HOST", value_delimiter = ',')]
        hosts: Vec<String>,
    },
    /// Write the state of the cluster as JSON.
    Observe {
        /// The file to write. The default is standard output.
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Run a script or a command on every host, or copy a file to them.
    Exec(ExecArgs),
    /// Create and manage local clusters for practice and tests.
    #[cfg(all(feature = "lab", target_os = "linux"))]
    #[command(subcommand)]
    Lab(LabCommand),
    /// Compare the speed of kwscale with that of KWDB's documented commands, on a temporary real cluster.
    #[cfg(all(feature = "bench", target_os = "linux"))]
    #[command(subcommand)]
    Bench(BenchCommand),
    /// Print a completion script for a shell.
    Completions(CompletionsArgs),
}

impl Command {
    /// `true` if each line of standard output is an event.
    pub(crate) fn prints_events(&self) -> bool {
        let events = match self {
            Self::Apply(args) => args.run.events,
            Self::Resume(args) => args.run.events,
            Self::Watch(args) => args.events,
            _ => None,
        };
        events.is_some()
    }
}

/// Arguments of `apply`.
#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    /// The file that plan -o wrote.
    pub(crate) plan: PathBuf,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub(crate) yes: bool,
    /// The token that the plan printed. Required if the plan clears old data.
    #[arg(long, value_name = "TOKEN")]
    pub(crate) consent: Option<String>,
    /// For a plan with --gone: count no rows of time-series replicas, and leave their balancing alone.
    #[arg(long)]
    pub(crate) skip_row_count: bool,
    /// The directory of journals. The default is kwscale-journal beside cluster.toml. With a shared store,
    /// only --gone accepts this.
    #[arg(long, value_name = "DIR")]
    pub(crate) journal: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

/// Arguments of `resume`.
#[derive(Args, Debug)]
pub(crate) struct ResumeArgs {
    /// Undo the operation as far as possible, instead of continuing it.
    #[arg(long, conflicts_with = "until")]
    pub(crate) undo: bool,
    /// Continue despite the risk that this check refuses. The journal records that.
    #[arg(long, value_name = "CHECK", value_delimiter = ',', value_parser = request::parse_risk, conflicts_with = "undo")]
    pub(crate) accept: Vec<String>,
    /// The same as --accept streams.
    #[arg(long, value_parser = ["ignore"], value_name = "ignore", hide_possible_values = true)]
    pub(crate) streams: Option<String>,
    /// State that these machines will never come back, so that the operation no longer waits for them. Name
    /// leaving nodes or, with --undo, new hosts.
    #[arg(long, value_name = "NODE", value_delimiter = ',', num_args = 1..)]
    pub(crate) gone: Vec<String>,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub(crate) yes: bool,
    /// The directory of journals, or the journal of an operation other than the newest: its file, or
    /// store:ID.
    #[arg(long, value_name = "DIR|FILE")]
    pub(crate) journal: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

/// Arguments of `recommission`.
#[derive(Args, Debug)]
pub(crate) struct RecommissionArgs {
    /// Node ids or host names.
    #[arg(required = true, value_name = "NODE", value_delimiter = ',')]
    pub(crate) nodes: Vec<String>,
    /// Keep a node that was removed with --gone, although its store is out of date and may be damaged.
    #[arg(long, value_name = "RISK", value_parser = ["node-was-gone"])]
    pub(crate) accept: Option<String>,
    /// The directory of journals. The default is kwscale-journal beside cluster.toml.
    #[arg(long, value_name = "DIR")]
    pub(crate) journal: Option<PathBuf>,
}

/// Arguments of `exec`.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("work").required(true))]
pub(crate) struct ExecArgs {
    /// Read the hosts from this file instead of cluster.toml: one HOST or HOST:PORT on each line. A # starts
    /// a comment.
    #[arg(long, value_name = "FILE")]
    pub(crate) hosts_file: Option<PathBuf>,
    /// The SSH port of hosts that have none in the file.
    #[arg(long, value_name = "PORT", requires = "hosts_file", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: Option<u16>,
    /// The private key to log in with. The default is the SSH agent.
    #[arg(long, value_name = "FILE", requires = "hosts_file")]
    pub(crate) key: Option<PathBuf>,
    /// Trust the host keys in this file, instead of those that ssh trusts. Can be repeated.
    #[arg(long, value_name = "FILE", requires = "hosts_file")]
    pub(crate) known_hosts: Vec<PathBuf>,
    /// The user to log in as. The default is the current user.
    #[arg(long, value_name = "NAME", requires = "hosts_file")]
    pub(crate) user: Option<String>,
    /// Run this local script with sh.
    #[arg(long, value_name = "FILE", group = "work")]
    pub(crate) script: Option<PathBuf>,
    /// Run this command without a shell. All remaining arguments belong to it.
    #[arg(long, value_name = "ARGV", group = "work", num_args = 1.., allow_hyphen_values = true)]
    pub(crate) command: Vec<String>,
    /// Copy this local file atomically, with its permission bits.
    #[arg(long, value_name = "FILE", group = "work", requires = "to")]
    pub(crate) put: Option<PathBuf>,
    /// The destination path of --put.
    #[arg(long, value_name = "PATH", requires = "put", conflicts_with_all = ["script", "command"])]
    pub(crate) to: Option<String>,
    /// Repeat N times over the same connections. Hosts do not wait for each other.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) rounds: u32,
    /// The number of hosts to run on concurrently. At most 8 connections are opened at a time.
    #[arg(long, value_name = "N", default_value = "64", value_parser = parse_at_once)]
    pub(crate) at_once: usize,
    /// End a command after this time, which includes connecting.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = wait, allow_hyphen_values = true)]
    pub(crate) deadline: SignedDuration,
    /// Print one line of JSON for each host and round. The same as --format json.
    #[arg(long)]
    pub(crate) json: bool,
}

fn parse_at_once(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(hosts @ 1..=10_000) => Ok(hosts),
        _ => Err("expected a number from 1 to 10000".to_owned()),
    }
}

/// Parses the command line. Exits if it is invalid or asks for help.
pub(crate) fn parse() -> Cli {
    let parsed = help::command().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches));
    parsed.unwrap_or_else(|error| hint::explain(error).exit())
}
