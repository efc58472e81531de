//! The command line of `kwscale`.

mod bench;
mod hint;
mod init;
mod lab;
mod operation;
mod request;

use std::path::PathBuf;

use clap::{ArgGroup, Args, Parser, Subcommand};
use jiff::SignedDuration;

use crate::ui::Format;
use request::wait;

pub(crate) use bench::{BenchCommand, ScaleInArgs};
pub(crate) use init::{CompletionsArgs, InitArgs};
pub(crate) use lab::{HostsArg, LoginArg, MethodArg, UpArgs};
pub(crate) use lab::{LabAdd, LabCommand, LabNode, LabRun};
pub(crate) use operation::{EventsArg, HistoryArgs, RunArgs, WatchArgs};
pub(crate) use request::{ChangeCommand, PaceArg, RequestOptions, change_line, fitting};

/// See what a KWDB cluster is made of, and change its membership safely.
#[derive(Debug, Parser)]
#[command(
    name = "kwscale",
    version,
    after_help = "Exit codes: 0 done; 1 other failure; 2 usage, missing or malformed file or key; 3 refused, or the \
                  cluster or a host cannot be reached; 4 stopped, resumable; 5 needs a person."
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The cluster's file unless another one is named.
const DEFAULT_CLUSTER: &str = "cluster.toml";

/// Options of every command.
#[derive(Args, Clone, Debug)]
pub(crate) struct Global {
    /// The file that describes the cluster.
    #[arg(long, global = true, value_name = "FILE", env = "KWSCALE_CLUSTER", default_value = DEFAULT_CLUSTER, value_parser = file)]
    pub(crate) cluster: PathBuf,
    /// The form of results.
    #[arg(long, global = true, value_enum, default_value = "text")]
    pub(crate) format: Format,
    /// Also print standing notes in full.
    #[arg(short, long, global = true)]
    pub(crate) verbose: bool,
}

/// An empty variable counts as none.
fn file(text: &str) -> Result<PathBuf, String> {
    Ok(PathBuf::from(if text.is_empty() { DEFAULT_CLUSTER } else { text }))
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Make and break local clusters of real processes to try things on.
    #[command(subcommand)]
    Lab(LabCommand),
    /// Show the operation that runs, or how the last one ended; then nodes, range health and settings.
    Status {
        /// Also show what deploy.sh, kw-status and decommission_progress say on the hosts of that method. Nothing is ever
        /// decided by it.
        #[arg(long)]
        deploy: bool,
        /// Where the records of operations are kept, in place of the directory beside the cluster's file.
        #[arg(long, value_name = "DIR")]
        journal: Option<PathBuf>,
    },
    /// Write a full observation as JSON.
    Observe {
        /// The file to write; standard output when left out.
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Look at hosts: system, installation, what runs, room, limits, clock, certificates.
    Hosts {
        /// Host names of the cluster's file; all of them when left out.
        #[arg(value_name = "HOST", value_delimiter = ',')]
        hosts: Vec<String>,
    },
    /// Run every check of a change, and plan nothing.
    Check {
        #[command(flatten)]
        options: RequestOptions,
        #[command(subcommand)]
        change: ChangeCommand,
    },
    /// Make a plan, and do nothing.
    Plan {
        #[command(flatten)]
        options: RequestOptions,
        #[command(subcommand)]
        change: ChangeCommand,
    },
    /// Show a plan that was written with -o.
    Show {
        /// The plan.
        plan: PathBuf,
    },
    /// Whether every range keeps its quorum when these nodes stop now: exit code 0 for yes, 3 for no.
    OkToStop {
        /// Node ids or host names.
        #[arg(required = true, value_name = "NODE", value_delimiter = ',')]
        nodes: Vec<String>,
    },
    /// Whether these nodes are proven removed, so that nothing of the cluster is on their disks: exit code 0 for yes, 3 for
    /// no.
    SafeToWipe {
        /// Node ids or host names.
        #[arg(required = true, value_name = "NODE", value_delimiter = ',')]
        nodes: Vec<String>,
    },
    /// Carry out a plan.
    Apply(ApplyArgs),
    /// Go on with the newest operation, if it has not ended, or undo it.
    Resume(ResumeArgs),
    /// Follow the operation that runs, from any terminal of this machine. Ends with it, with its exit code.
    Watch(WatchArgs),
    /// List operations: who, when, how long, result. With an ID, one of them with its steps.
    History(HistoryArgs),
    /// Run a script or a command on every host, or put a file there.
    Exec(ExecArgs),
    /// Measure the documented commands beside kwscale, on a real cluster that is made for it.
    #[command(subcommand)]
    Bench(BenchCommand),
    /// Take back the decommissioning mark of nodes; an operation that was stopped with this mark is undone and ended.
    Recommission(RecommissionArgs),
    /// Write the cluster.toml of a running cluster.
    Init(InitArgs),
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

/// What `apply` takes.
#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    /// The plan, as written by plan -o.
    pub(crate) plan: PathBuf,
    /// Do not ask.
    #[arg(long)]
    pub(crate) yes: bool,
    /// The consent that the plan asks for, when it clears old data.
    #[arg(long, value_name = "TOKEN")]
    pub(crate) consent: Option<String>,
    /// Where the record of the operation is kept, in place of the directory beside the cluster's file.
    #[arg(long, value_name = "DIR")]
    pub(crate) journal: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

/// What `resume` takes.
#[derive(Args, Debug)]
pub(crate) struct ResumeArgs {
    /// Take back what the operation changed, as far as that goes, instead of going on.
    #[arg(long)]
    pub(crate) undo: bool,
    /// Continue although a stream is enabled. Its target will miss rows.
    #[arg(long, value_parser = ["ignore"], value_name = "ignore", hide_possible_values = true)]
    pub(crate) streams: Option<String>,
    /// Do not ask.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Where the record of the operation is kept, in place of the directory beside the cluster's file; or the record
    /// itself, of an operation that is not the newest.
    #[arg(long, value_name = "DIR|FILE")]
    pub(crate) journal: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

/// What `recommission` takes.
#[derive(Args, Debug)]
pub(crate) struct RecommissionArgs {
    /// Node ids or host names.
    #[arg(required = true, value_name = "NODE", value_delimiter = ',')]
    pub(crate) nodes: Vec<String>,
    /// Where the record of a stopped operation is kept, in place of the directory beside the cluster's file.
    #[arg(long, value_name = "DIR")]
    pub(crate) journal: Option<PathBuf>,
}

/// What `exec` takes.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("work").required(true))]
pub(crate) struct ExecArgs {
    /// A file of hosts, in place of the cluster's: a name or address a line, with its port where it has one, comments after #.
    #[arg(long, value_name = "FILE")]
    pub(crate) hosts_file: Option<PathBuf>,
    /// The port of hosts that the file gives none.
    #[arg(long, value_name = "PORT", requires = "hosts_file", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: Option<u16>,
    /// Log in with this private key; without, with an SSH agent.
    #[arg(long, value_name = "FILE", requires = "hosts_file")]
    pub(crate) key: Option<PathBuf>,
    /// Trust the host keys in this file; without, those that ssh would trust. May be given again.
    #[arg(long, value_name = "FILE", requires = "hosts_file")]
    pub(crate) known_hosts: Vec<PathBuf>,
    /// Log in as this user; without, as oneself.
    #[arg(long, value_name = "NAME", requires = "hosts_file")]
    pub(crate) user: Option<String>,
    /// Run this local script, which sh reads from its standard input.
    #[arg(long, value_name = "FILE", group = "work")]
    pub(crate) script: Option<PathBuf>,
    /// Run this command, without a shell. Takes everything that follows.
    #[arg(long, value_name = "ARGV", group = "work", num_args = 1.., allow_hyphen_values = true)]
    pub(crate) command: Vec<String>,
    /// Put this local file there, whole or not at all, with its permission bits.
    #[arg(long, value_name = "FILE", group = "work", requires = "to")]
    pub(crate) put: Option<PathBuf>,
    /// What the file is called there.
    #[arg(long, value_name = "PATH", requires = "put", conflicts_with_all = ["script", "command"])]
    pub(crate) to: Option<String>,
    /// Do it so many times, over the same connections. No host waits for the rounds of another.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) rounds: u32,
    /// Hosts at once. Connections are made by at most 8 at once in any case.
    #[arg(long, value_name = "N", default_value = "64", value_parser = at_once)]
    pub(crate) at_once: usize,
    /// After so long a command is ended; connecting counts.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = wait, allow_hyphen_values = true)]
    pub(crate) deadline: SignedDuration,
    /// One JSON object a line for each host and round; the same as --format json.
    #[arg(long)]
    pub(crate) json: bool,
}

fn at_once(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(hosts @ 1..=10_000) => Ok(hosts),
        _ => Err("write a number of 1 to 10000".to_owned()),
    }
}

/// Reads the command line. Ends the program if that is wrong, or asks for help.
pub(crate) fn parse() -> Cli {
    Cli::try_parse().unwrap_or_else(|error| hint::explain(error).exit())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use kwdb_scale_core::request::{Goal, NodeRef, OldData};

    use super::*;
    use crate::failure::Exit;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn options_may_stand_before_or_behind() {
        let line =
            "kwscale plan scale-in 4 n2 -o p.json --wait-healthy 30s --format json --cluster c.toml --drain";
        let cli = Cli::try_parse_from(line.split(' ')).unwrap();
        assert_eq!(cli.global.format, Format::Json);
        let Command::Plan { options, change } = cli.command else { panic!("not a plan") };
        assert_eq!(options.wait_healthy, Some(SignedDuration::from_secs(30)));
        assert!(options.drain && options.options().await_balance);
        let Goal::ScaleIn { nodes } = change.operation() else { panic!("not a scale-in") };
        assert_eq!(nodes, [NodeRef::parse("4"), NodeRef::Host("n2".into())]);
        let cli = Cli::try_parse_from("kwscale plan scale-out --wipe-old-data n5".split(' ')).unwrap();
        let Command::Plan { options, .. } = cli.command else { panic!("not a plan") };
        assert_eq!(options.options().old_data, OldData::MoveAside);
        assert!(Cli::try_parse_from("kwscale --cluster c.toml plan replace 4 --with n5".split(' ')).is_ok());
    }

    #[test]
    fn an_option_that_means_nothing_for_the_change_is_refused() {
        let refusal = |change: &str, option: &str| {
            let cli =
                Cli::try_parse_from(format!("kwscale plan {change} {option}").split_whitespace()).unwrap();
            let Command::Plan { options, change } = cli.command else { panic!("not a plan") };
            options.must_fit(&change).err().map(|failure| (failure.exit, failure.message))
        };
        let joining =
            ["--certificates issue", "--certificates archive", "--wipe-old-data", "--no-await-balance"];
        let leaving = ["--finish leave-drained", "--drain", "--batch 2"];
        for (change, why, senseless) in [
            ("scale-in 4", "scale-in, in which no host joins", &joining[..]),
            ("scale-out n5", "scale-out, in which no node leaves", &leaving[..]),
        ] {
            for option in senseless {
                let (exit, message) = refusal(change, option).unwrap();
                let name = option.split(' ').next().unwrap();
                assert_eq!(exit, Exit::Usage);
                assert!(
                    message.starts_with(&format!("{name} means nothing")) && message.contains(why),
                    "{message}"
                );
            }
        }
        let (_, message) = refusal("scale-in 4", "--wipe-old-data --certificates issue").unwrap();
        assert!(message.starts_with("--certificates and --wipe-old-data mean nothing"), "{message}");
        // Where they mean something, and their defaults.
        for option in joining.iter().chain(&leaving) {
            assert_eq!(refusal("replace 4 --with n5", option), None);
        }
        joining.iter().for_each(|option| assert_eq!(refusal("scale-out n5", option), None));
        leaving.iter().for_each(|option| assert_eq!(refusal("scale-in 4", option), None));
        let both = "--redistribution off --pace full --certificates present --finish stop";
        assert_eq!((refusal("scale-in 4", both), refusal("scale-out n5", both)), (None, None));
    }

    #[test]
    fn a_change_is_written_as_it_is_read() {
        for line in [
            "scale-in 4 n5 --finish leave-drained --drain --redistribution off --pace server --batch 2",
            "scale-in 4 --gone --redistribution off-during --pace full",
            "scale-out n5 n6 --certificates issue --wipe-old-data --no-await-balance",
            "replace 4 --with n5 --gone --certificates archive --wipe-old-data=delete",
            "replace 3 4 --with n5 n6 --one-by-one",
            "reach n1 n2 n3 --one-by-one",
        ] {
            let cli = Cli::try_parse_from(format!("kwscale plan {line}").split(' ')).unwrap();
            let Command::Plan { options, change } = cli.command else { panic!("not a plan") };
            assert_eq!(change_line(&options.goal(&change), options.options()), line);
        }
    }

    #[test]
    fn a_batch_of_none_is_told_in_words() {
        for batch in ["0", "-1", "x", "4294967296"] {
            let line = ["kwscale", "plan", "scale-in", "4", &format!("--batch={batch}")];
            let error = Cli::try_parse_from(line).unwrap_err().to_string();
            assert!(
                error.contains("--batch") && error.contains("write a number of nodes, of 1 to"),
                "{error}"
            );
        }
    }

    #[test]
    fn nonsense_is_refused() {
        for line in [
            "kwscale",
            "kwscale plan scale-in",
            "kwscale plan replace 4",
            "kwscale plan scale-out n5 --finish vanish",
            "kwscale lab up --dir d",
            "kwscale lab up --dir d --nodes 0",
            "kwscale recommission",
            "kwscale status --wait-healthy",
            "kwscale plan scale-in 4 --wait-healthy -5s",
            "kwscale plan scale-in 4 --wait-healthy 99999999999h",
            "kwscale plan scale-in 4 --wait-healthy soon",
            "kwscale plan scale-out n5 --wipe-old-data=all",
            "kwscale ok-to-stop",
            "kwscale exec",
            "kwscale exec --hosts-file h",
            "kwscale exec --script s --command true",
            "kwscale exec --script s --to x",
            "kwscale exec --put f",
            "kwscale exec --script s --user u",
            "kwscale exec --script s --rounds 0",
            "kwscale exec --script s --at-once 0",
            "kwscale exec --script s --deadline 0s",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).is_err(), "{line}");
        }
    }
}
