//! Arguments of `plan` and `check`: the change, and the choices that KWDB's scaling page leaves to the
//! operator.

use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use jiff::SignedDuration;
use kwdb_scale::parts::{Goal, NotAcceptable, parse_duration, quote};
use kwdb_scale::{
    Certificates, Change, Finish, HostName, Install, NodeRef, OldData, Options, Pace, Rate, Redistribution,
    Risk, ShortReplicas, Streams,
};

use crate::failure::Failure;

/// The longest accepted duration. Anything longer is assumed to be a mistake.
const LONGEST_WAIT: SignedDuration = SignedDuration::from_hours(366 * 24);

/// The choices that the KWDB page leaves to the operator.
#[derive(Args, Debug)]
pub(crate) struct RequestOptions {
    /// Write the plan to this file, for apply.
    #[arg(short, long, global = true, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
    /// Show the plan, ask, and apply it.
    #[arg(long, global = true)]
    pub(crate) apply: bool,
    /// With --apply: do not ask.
    #[arg(long, global = true, hide_short_help = true)]
    pub(crate) yes: bool,
    /// Wait this long (30s, 10m, 1h) for temporary refusals to clear.
    #[arg(long, global = true, value_name = "DURATION", value_parser = wait, allow_hyphen_values = true)]
    pub(crate) wait_healthy: Option<SignedDuration>,
    /// The balancing of time-series ranges.
    #[arg(
        long,
        global = true,
        value_enum,
        value_name = "HOW",
        default_value = "leave",
        help_heading = "Moving data"
    )]
    pub(crate) redistribution: RedistributionArg,
    /// What to do with a node once it is empty.
    #[arg(
        long,
        global = true,
        value_enum,
        value_name = "HOW",
        default_value = "stop",
        help_heading = "Leaving nodes"
    )]
    pub(crate) finish: FinishArg,
    /// Do not wait until the data is spread evenly.
    #[arg(long, global = true, help_heading = "New hosts")]
    pub(crate) no_await_balance: bool,
    /// Drain empty nodes in a separate step before they are stopped.
    #[arg(long, global = true, help_heading = "Leaving nodes")]
    pub(crate) drain: bool,
    /// Clear the data of a removed node from a new host.
    ///
    /// The plan lists the directories, and apply requires its consent token.
    #[arg(long, global = true, value_enum, value_name = "HOW", num_args = 0..=1, require_equals = true, default_missing_value = "aside", help_heading = "New hosts")]
    pub(crate) wipe_old_data: Option<WipeArg>,
    /// How new hosts of a secure cluster get their certificates.
    #[arg(
        long,
        global = true,
        value_enum,
        value_name = "HOW",
        default_value = "present",
        help_heading = "New hosts"
    )]
    pub(crate) certificates: CertificatesArg,
    /// Install KWDB where it is missing, as a copy of a member (HOST).
    #[arg(long, global = true, value_name = "HOST", num_args = 0..=1, require_equals = true, help_heading = "New hosts")]
    pub(crate) install: Option<Option<String>>,
    /// When to ask KWDB to move ranges without waiting for its scanner.
    #[arg(
        long,
        global = true,
        value_enum,
        value_name = "HOW",
        default_value = "adaptive",
        help_heading = "Moving data"
    )]
    pub(crate) pace: PaceArg,
    /// The rate limit of relational copies, such as 128MiB (a second).
    #[arg(
        long,
        global = true,
        value_name = "BYTES",
        allow_hyphen_values = true,
        help_heading = "Moving data"
    )]
    pub(crate) rate: Option<Rate>,
    /// The number of nodes that leave at a time. The default is all of them, unless they are replaced one by
    /// one. It is lowered to fewer nodes than a time-series range has replicas.
    #[arg(long, global = true, value_name = "NODES", value_parser = parse_batch, help_heading = "Leaving nodes")]
    pub(crate) batch: Option<NonZeroU32>,
    /// Accept the risk for which this check refuses the change.
    ///
    /// The refusal says whether its risk can be accepted.
    #[arg(long, global = true, value_name = "CHECK", value_delimiter = ',', value_parser = parse_risk)]
    pub(crate) accept: Vec<String>,
    /// Refuse or continue if a stream is enabled, or a leaving node runs a pipe.
    ///
    /// To ignore it is the same as --accept streams.
    #[arg(
        long,
        hide_short_help = true,
        global = true,
        value_enum,
        value_name = "HOW",
        default_value = "refuse",
        help_heading = "Moving data"
    )]
    pub(crate) streams: StreamsArg,
    /// What to do if a time-series replica lacks rows.
    ///
    /// To ignore it is the same as --accept replica-rows.
    #[arg(
        long,
        global = true,
        value_enum,
        value_name = "HOW",
        default_value = "refuse",
        help_heading = "Moving data"
    )]
    pub(crate) short_replicas: ShortReplicasArg,
    /// With --gone: do not count the rows of time-series replicas, which can crash a damaged node.
    #[arg(long, global = true, help_heading = "Moving data")]
    pub(crate) skip_row_count: bool,
}

pub(crate) const SKIPS_ONLY_IN_REPAIR: &str =
    "--skip-row-count is only for a change with --gone, because any other can wait for a cure: leave it out";

/// Returns `true` for a goal with `--gone`. A list of members makes a repair only if it omits a dead node.
pub(crate) fn may_be_repair(change: &Change) -> bool {
    change.goal().is_repair() || change.chosen_options().unlisted_gone
}

/// Parses a positive duration of at most one year.
pub(super) fn wait(text: &str) -> Result<SignedDuration, String> {
    parse_duration(text)
        .filter(|wait| wait.is_positive() && *wait <= LONGEST_WAIT)
        .ok_or_else(|| "expected a positive duration of at most one year, such as 30s, 10m or 1h".to_owned())
}

/// Returns the names in a list such as `n3, n5`, which clap has split at its commas.
pub(crate) fn names_in(list: &[String]) -> Vec<String> {
    let names = list.iter().map(|name| name.trim()).filter(|name| !name.is_empty());
    let names: Vec<String> = names.map(str::to_owned).collect();
    // A list of nothing but empty names must fail as an unknown name, and not mean all or none.
    if names.is_empty() { list.to_vec() } else { names }
}

pub(super) fn parse_risk(text: &str) -> Result<String, NotAcceptable> {
    let name = text.trim();
    Risk::named(name).map(|_| name.to_owned())
}

fn parse_batch(text: &str) -> Result<NonZeroU32, String> {
    text.parse().map_err(|_| format!("expected a number of nodes from 1 to {}", u32::MAX))
}

/// See [`Redistribution`].
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum RedistributionArg {
    /// Leave the setting as it is.
    Leave,
    /// Disable it permanently.
    Off,
    /// Disable it during the operation.
    OffDuring,
}

/// See [`Certificates`].
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum CertificatesArg {
    /// Use the certificates that are on the host.
    Present,
    /// Issue them on the machine that has the CA's key, and install them.
    Issue,
    /// Copy the CA's key to the host and issue them there, as KWDB's manual does.
    Archive,
}

/// See [`ShortReplicas`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum ShortReplicasArg {
    /// Allow only the change that cures it.
    Refuse,
    /// Continue with a warning. The last copy of those rows may be deleted.
    Ignore,
}

/// See [`Streams`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum StreamsArg {
    /// Do not start or stop a node.
    Refuse,
    /// Continue with a warning. The stream's target will miss rows.
    Ignore,
}

/// See [`Pace`].
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum PaceArg {
    /// Never.
    Server,
    /// For large ranges, and for small ones when progress slows down.
    Tail,
    /// From the start.
    Full,
    /// From the start, as far as the clients' latency allows.
    Adaptive,
}

impl From<PaceArg> for Pace {
    fn from(pace: PaceArg) -> Self {
        match pace {
            PaceArg::Server => Self::Server,
            PaceArg::Tail => Self::Tail,
            PaceArg::Full => Self::Full,
            PaceArg::Adaptive => Self::Adaptive,
        }
    }
}

/// See [`Finish`].
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum FinishArg {
    /// Stop the emptied node.
    Stop,
    /// Leave the emptied node running.
    LeaveDrained,
}

/// See [`OldData`].
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum WipeArg {
    /// Rename the directories.
    Aside,
    /// Delete their contents.
    Delete,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ChangeCommand {
    /// Add a node on each host.
    ScaleOut {
        /// Host names from cluster.toml, in the order in which they join.
        #[arg(required = true, value_name = "HOST", value_delimiter = ',')]
        hosts: Vec<String>,
    },
    /// Decommission nodes, then stop them.
    ScaleIn {
        /// Node ids or host names.
        #[arg(required = true, value_name = "NODE", value_delimiter = ',')]
        nodes: Vec<String>,
        /// The nodes are dead, and their machines will never return. Name all dead nodes at once.
        #[arg(long)]
        gone: bool,
        /// The nodes are already being decommissioned: adopt their mark and finish. States that no other run
        /// is still working on them.
        #[arg(long, conflicts_with = "gone")]
        take_over: bool,
    },
    /// Add nodes, then decommission and stop others.
    Replace {
        /// Ids or host names of the nodes to remove.
        #[arg(required = true, value_name = "NODE", value_delimiter = ',')]
        nodes: Vec<String>,
        /// Names of the hosts to add.
        #[arg(long = "with", required = true, value_name = "HOST", num_args = 1.., value_delimiter = ',')]
        with: Vec<String>,
        /// The nodes to remove are dead, and their machines will never return. Name all dead nodes at once.
        #[arg(long)]
        gone: bool,
        /// Join one host, remove one node, and repeat. Each node is paired with a host of its locality.
        #[arg(long, conflicts_with = "gone")]
        one_by_one: bool,
    },
    /// Add and remove nodes until exactly these hosts are members.
    Reach {
        /// Names of all hosts that should have a node.
        #[arg(required = true, value_name = "HOST", value_delimiter = ',')]
        hosts: Vec<String>,
        /// Join one host, remove one node, and repeat. Each node is paired with a host of its locality.
        #[arg(long)]
        one_by_one: bool,
    },
}

impl ChangeCommand {
    /// Returns the goal that the subcommand names, without the options of the request.
    pub(crate) fn operation(&self) -> Goal {
        let hosts = |names: &[String]| names_in(names).into_iter().map(HostName::new).collect();
        let refs = |names: &[String]| names_in(names).iter().map(|n| NodeRef::parse(n)).collect();

        match self {
            Self::ScaleOut { hosts: names } => Goal::ScaleOut { hosts: hosts(names) },
            Self::ScaleIn { nodes, gone: false, .. } => Goal::ScaleIn { nodes: refs(nodes) },
            Self::ScaleIn { nodes, gone: true, .. } => Goal::ScaleInGone { nodes: refs(nodes) },
            Self::Replace { nodes, with, gone, one_by_one } => {
                let nodes = refs(nodes);
                let hosts = hosts(with);
                match (gone, one_by_one) {
                    (true, _) => Goal::ReplaceGone { nodes, hosts },
                    (false, true) => Goal::ReplaceOneByOne { nodes, hosts },
                    (false, false) => Goal::Replace { nodes, hosts },
                }
            }
            Self::Reach { hosts: names, one_by_one: false } => Goal::Reach { members: hosts(names) },
            Self::Reach { hosts: names, one_by_one: true } => Goal::ReachOneByOne { members: hosts(names) },
        }
    }
}

impl RequestOptions {
    /// Rejects options that have no effect on `change`, because the user expects something that would not
    /// happen.
    pub(crate) fn reject_ineffective(&self, change: &ChangeCommand) -> Result<(), Failure> {
        if self.yes && !self.apply {
            return Err(Failure::usage("--yes has no effect without --apply: add that, or leave it out"));
        }
        if self.apply && self.wipe_old_data.is_some() {
            return Err(Failure::usage(
                "--apply cannot give the consent to clear old data: write the plan with -o, and use apply --consent",
            ));
        }
        if self.skip_row_count && !may_be_repair(&self.change(change)) {
            return Err(Failure::usage(SKIPS_ONLY_IN_REPAIR));
        }

        let (kind, why) = match change {
            ChangeCommand::ScaleOut { .. } => ("scale-out", "no node leaves"),
            ChangeCommand::ScaleIn { gone: true, .. } => {
                ("scale-in with --gone", "no host joins and no node is stopped")
            }
            ChangeCommand::Replace { gone: true, .. } => {
                ("replace with --gone", "no node is stopped and all are marked together")
            }
            ChangeCommand::ScaleIn { take_over: true, .. } => {
                ("scale-in with --take-over", "no host joins and all nodes are marked already")
            }
            ChangeCommand::ScaleIn { .. } => ("scale-in", "no host joins"),
            ChangeCommand::Replace { .. } | ChangeCommand::Reach { .. } => return Ok(()),
        };

        let given = self.options_without_effect(change);
        if given.is_empty() {
            return Ok(());
        }

        let (has, it) = if given.len() == 1 { ("has", "it") } else { ("have", "them") };
        Err(Failure::usage(format!(
            "{} {has} no effect on a {kind}, in which {why}: leave {it} out",
            given.join(" and ")
        )))
    }

    /// Returns the names of the given options that have no effect on `change`, such as `--drain` for a
    /// scale-out.
    fn options_without_effect(&self, change: &ChangeCommand) -> Vec<String> {
        let change = self.change(change);
        let effective = non_default_options(&effective_options(&change));

        let mut names = Vec::new();
        for option in non_default_options(change.chosen_options()) {
            if !effective.contains(&option)
                && let Some(name) = option.split([' ', '=']).next()
            {
                names.push(name.to_owned());
            }
        }

        // The change itself drops `--install` where it has no effect.
        if self.install.is_some() && change.chosen_options().install.is_none() {
            names.push("--install".to_owned());
        }
        names
    }

    pub(crate) fn change(&self, command: &ChangeCommand) -> Change {
        let streams = match self.streams {
            StreamsArg::Refuse => Streams::Refuse,
            StreamsArg::Ignore => Streams::Ignore,
        };
        let short_replicas = match self.short_replicas {
            ShortReplicasArg::Refuse => ShortReplicas::Refuse,
            ShortReplicasArg::Ignore => ShortReplicas::Ignore,
        };

        let take_over = matches!(command, ChangeCommand::ScaleIn { take_over: true, .. });
        let mut options =
            Options { take_over, ..self.options() }.streams(streams).short_replicas(short_replicas);
        options.accepted.extend(self.accept.iter().cloned());
        Change::from(command.operation()).options(options)
    }

    pub(crate) fn options(&self) -> Options {
        // `--install` may name the member whose installation is copied. Without a value, any member will do.
        let like =
            |model: Option<String>| model.map_or(Install::LikeAnyMember, |host| Install::Like(host.into()));

        Options {
            redistribution: match self.redistribution {
                RedistributionArg::Leave => Redistribution::Leave,
                RedistributionArg::Off => Redistribution::Off,
                RedistributionArg::OffDuring => Redistribution::OffDuring,
            },
            finish: match self.finish {
                FinishArg::Stop => Finish::Stop,
                FinishArg::LeaveDrained => Finish::LeaveDrained,
            },
            await_balance: !self.no_await_balance,
            drain: self.drain,
            old_data: match self.wipe_old_data {
                None => OldData::Refuse,
                Some(WipeArg::Aside) => OldData::MoveAside,
                Some(WipeArg::Delete) => OldData::Delete,
            },
            certificates: match self.certificates {
                CertificatesArg::Present => Certificates::Present,
                CertificatesArg::Issue => Certificates::Issue,
                CertificatesArg::Archive => Certificates::Archive,
            },
            pace: self.pace.into(),
            batch: self.batch,
            install: self.install.clone().map(like),
            rate: self.rate,
            ..Options::default()
        }
    }
}

/// Returns the options of `change`, with the default of each that has no effect on it.
pub(crate) fn effective_options(change: &Change) -> Options {
    let goal = change.goal();
    let mut options = change.chosen_options().clone();
    let defaults = Options::default();

    // No live node leaves.
    if goal.is_repair() || matches!(goal, Goal::ScaleOut { .. }) {
        options.finish = defaults.finish;
        options.drain = defaults.drain;
        options.batch = defaults.batch;
    }

    // All leaving nodes are marked already.
    if options.take_over {
        options.batch = defaults.batch;
    }

    // No host joins.
    if matches!(goal, Goal::ScaleIn { .. } | Goal::ScaleInGone { .. }) {
        options.certificates = defaults.certificates;
        options.old_data = defaults.old_data;
        options.await_balance = defaults.await_balance;
    }
    options
}

/// Formats a change as the arguments of `plan` and `check`, quoted for a shell.
pub(crate) fn change_line(change: &Change) -> String {
    let goal = change.goal();
    let options = change.chosen_options();
    let mut words = vec![change_subcommand(goal)];

    if goal.is_repair() {
        words.push("--gone".to_owned());
    }
    if options.take_over {
        words.push("--take-over".to_owned());
    }
    if goal.is_one_by_one() {
        words.push("--one-by-one".to_owned());
    }
    match &options.install {
        Some(Install::Like(model)) => words.push(format!("--install={}", quote(model.as_str()))),
        Some(_) => words.push("--install".to_owned()),
        None => {}
    }

    words.extend(non_default_options(options));
    if let Some(rate) = options.rate {
        words.push(format!("--rate {}", rate.to_string().replace(' ', "")));
    }
    words.extend(options.accepted.iter().map(|risk| format!("--accept {}", quote(risk))));
    words.join(" ")
}

/// Formats the kind of a change with its nodes and hosts, such as `replace 4 --with n5`.
fn change_subcommand(goal: &Goal) -> String {
    let hosts =
        |hosts: &[HostName]| hosts.iter().map(|host| quote(host.as_str())).collect::<Vec<_>>().join(" ");
    let name = |node: &NodeRef| match node {
        NodeRef::Id(id) => id.0.to_string(),
        NodeRef::Host(host) => quote(host.as_str()),
    };
    let nodes = goal.leaving().iter().map(name).collect::<Vec<_>>().join(" ");

    match (goal.members(), goal.joining()) {
        (Some(members), _) => format!("reach {}", hosts(members)),
        (None, []) => format!("scale-in {nodes}"),
        (None, new) if nodes.is_empty() => format!("scale-out {}", hosts(new)),
        (None, new) => format!("replace {nodes} --with {}", hosts(new)),
    }
}

/// Formats the options that differ from their defaults, each with its value.
fn non_default_options(options: &Options) -> Vec<String> {
    let Options { redistribution, finish, await_balance, drain, old_data, certificates, pace, batch, .. } =
        *options;
    let fixed = [
        (finish == Finish::LeaveDrained, "--finish leave-drained"),
        (drain, "--drain"),
        (certificates == Certificates::Issue, "--certificates issue"),
        (certificates == Certificates::Archive, "--certificates archive"),
        (old_data == OldData::MoveAside, "--wipe-old-data"),
        (old_data == OldData::Delete, "--wipe-old-data=delete"),
        (!await_balance, "--no-await-balance"),
        (redistribution == Redistribution::Off, "--redistribution off"),
        (redistribution == Redistribution::OffDuring, "--redistribution off-during"),
        (pace == Pace::Server, "--pace server"),
        (pace == Pace::Tail, "--pace tail"),
        (pace == Pace::Full, "--pace full"),
    ];

    let given = fixed.into_iter().filter(|(is_given, _)| *is_given).map(|(_, option)| option.to_owned());
    given.chain(batch.map(|batch| format!("--batch {batch}"))).collect()
}
