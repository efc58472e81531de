//! The type of a check, and of the problems that it finds. `catalogue.rs` has the order of the checks, and
//! each other file has those of one subject.

mod addresses;
mod authority;
mod capacity;
mod catalogue;
mod certificates;
mod clones;
mod cluster;
mod configuration;
mod copies;
mod flags;
mod free_space;
mod gone;
mod holders;
mod hosts;
mod install;
mod jobs;
mod localities;
mod machine;
mod means;
mod members;
mod memory;
mod mounts;
mod names;
mod network;
mod notes;
mod owner;
mod ports;
mod processes;
mod ranges;
mod rate;
mod releases;
mod replica_rows;
mod request;
mod rounds;
mod script;
mod series;
mod series_disks;
mod service;
mod settings;
mod sickness;
mod start_line;
mod stop_line;
mod stores;
mod streams;
mod subjects;
mod take_over;
mod unpacked;
mod upgrades;
mod zones;

pub(crate) use capacity::REBALANCE_LIMIT;
pub(super) use capacity::{FULL, store_load};
pub(crate) use catalogue::SERIES_DISK_CHECKS;
pub(super) use catalogue::is_health;
pub use catalogue::{catalogue, risks};
pub use copies::FALSE_NULLS_CHECK;
pub(crate) use flags::{FlagConflict, flag_conflicts};
pub(crate) use install::models;
pub(crate) use jobs::{UNKNOWN_JOBS, describe_unknown_jobs};
pub use localities::survives_loss_of_a_zone;
/// The warnings that the owner of a leaving node's process is not known, so that something may restart it.
pub(crate) const MAY_RESTART_CHECKS: [&str; 3] =
    [processes::PROCESS_SERVICE.name, processes::PROCESS_UNSEEN.name, owner::PROCESS_OWNER_UNREPORTED.name];

pub(crate) use rate::{time_budget, time_budget_for_higher_rate};
pub(super) use releases::UNKNOWN_RELEASE;
pub use replica_rows::copies_series;
pub(crate) use replica_rows::{advise_longer_counts, advise_rewrite};
pub(super) use series_disks::separate_disk_bytes;
pub(crate) use service::enables_unit;
pub(crate) use settings::{balances_series, switches_rebalance_off, switches_repair_on};
pub(crate) use stores::{OldDataOf, is_foreign};
pub(crate) use streams::ignores_streams;
pub(crate) use subjects::is_installed_by;

use super::{Choice, Context, Finding, OperationKind, Remedy, Retry, Risk, Severity};
use crate::fact::Fact;
use crate::request::Request;
use crate::topology::HostName;

/// The fact named in [`Retry::WhenFactChanges`] if a host, a node or an issuer has not answered.
pub(super) const NO_ANSWER: &str = "a missing answer";

const PAGE: &str = "KWDB page \"Cluster Scaling\"";

/// A check that produces refusals, warnings or information.
#[derive(Clone, Copy, Debug)]
pub struct Check {
    /// Its stable name.
    pub name: &'static str,
    /// The condition that it checks.
    pub what: &'static str,
    /// The source of the rule.
    pub source: &'static str,
    severities: Severities,
    repair: InRepair,
    inputs: &'static [Input],
    when: &'static [When],
    /// Set if waiting may clear its refusals.
    subject: Option<Subject>,
    run: fn(&Context<'_>) -> Vec<Problem>,
}

/// The severity of a check for each kind of change. `None` if it does not apply.
#[derive(Clone, Copy, Debug)]
struct Severities {
    scale_out: Option<Severity>,
    scale_in: Option<Severity>,
    replace: Option<Severity>,
    /// For a request that is fulfilled already.
    nothing: Option<Severity>,
}

impl Severities {
    const NONE: Self = Self { scale_out: None, scale_in: None, replace: None, nothing: None };

    const fn for_joins(severity: Severity) -> Self {
        Self { scale_out: Some(severity), replace: Some(severity), ..Self::NONE }
    }

    const fn for_removals(severity: Severity) -> Self {
        Self { scale_in: Some(severity), replace: Some(severity), ..Self::NONE }
    }

    const fn for_changes(severity: Severity) -> Self {
        Self { scale_in: Some(severity), ..Self::for_joins(severity) }
    }

    const fn for_all(severity: Severity) -> Self {
        Self { nothing: Some(severity), ..Self::for_changes(severity) }
    }
}

/// What a check does in a repair.
#[derive(Clone, Copy, Debug)]
enum InRepair {
    /// It cannot refuse any change, and runs as for any other.
    Same,
    Skipped,
    Warns,
    Refuses(#[cfg_attr(not(feature = "mock"), expect(dead_code, reason = "only the manual shows it"))] Cause),
}

/// The only reasons for which a repair may be refused.
#[derive(Clone, Copy, Debug)]
enum Cause {
    DataLoss,
    Harm,
    WrongTarget,
    Failure,
    Asked,
}

/// An input that checks need. `observe/inputs.rs` gathers these.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Input {
    /// The SQL part of an observation.
    Cluster,
    /// The rest of an observation: hosts, the connections between them, and the CA.
    Hosts,
    /// The queries of [`Details`](crate::assess::details::Details).
    Queries,
    /// The shapes and the sizes of time-series tables.
    Series,
    Configuration,
    /// The caller's journals of other operations.
    Journals,
    /// The results of [`check_stop`](crate::ports::NodeLifecycle::check_stop).
    StopTrial,
    /// The comparison of the rows of time-series replicas.
    Rows,
    Caller,
}

/// A moment at which checks run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum When {
    Plan,
    /// An operation starts, or ends a pause before it marks nodes.
    Start,
    /// At `Plan` and `Start`, for each round of a one-by-one replacement as well as for the whole change.
    Round,
    /// KWDB was installed on a host, and its node has not been started yet.
    Installed,
    /// An operation is about to mark nodes, in a later round, after a resume, or after a change of the members.
    Mark,
    /// An operation is about to end a pause, or to start a node in a later round or after an interruption.
    Copy,
    /// The status of the cluster is read, without a request.
    Status,
}

/// A kind of check whose refusals may clear without a change to the request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Subject {
    /// The cluster's health, which a repair or a restart restores.
    Health,
    /// The number of remaining members, which may suffice once those that are down return.
    Members,
}

impl Check {
    /// Each check sets at least its texts and its severities.
    const DEFAULT: Self = Self {
        name: "",
        what: "",
        source: "",
        severities: Severities::NONE,
        repair: InRepair::Same,
        inputs: &[Input::Cluster],
        when: &[When::Plan, When::Start],
        subject: None,
        run: |_| Vec::new(),
    };

    /// Returns `true` if the caller runs this check and reports its findings.
    pub fn is_run_by_caller(&self) -> bool {
        self.inputs.contains(&Input::Caller)
    }

    /// Returns `true` if the check's row declares the input of this name. For our tests.
    #[cfg(feature = "mock")]
    pub fn declares(&self, input: &str) -> bool {
        self.inputs.iter().any(|declared| format!("{declared:?}") == input)
    }

    /// Describes what the check does in a repair, for `docs/reference/checks.md`.
    #[cfg(feature = "mock")]
    pub fn describe_repair(&self) -> &'static str {
        match self.repair {
            InRepair::Same => "never refuses",
            InRepair::Skipped => "not checked",
            InRepair::Warns => "warning",
            InRepair::Refuses(Cause::DataLoss) => "refused: it could lose data",
            InRepair::Refuses(Cause::Harm) => "refused: it could harm a member",
            InRepair::Refuses(Cause::WrongTarget) => "refused: it could act on the wrong thing",
            InRepair::Refuses(Cause::Failure) => "refused: it cannot succeed",
            InRepair::Refuses(Cause::Asked) => "refused: you have asked for that",
        }
    }

    /// Returns the risk that a caller can accept to turn this check's refusals into warnings.
    pub fn risk(&self) -> Option<&'static Risk> {
        risks().iter().find(|risk| risk.lowers.contains(&self.name))
    }

    pub(super) fn runs(&self, when: When) -> bool {
        self.when.contains(&when)
    }

    pub(super) fn is_about(&self, subject: Subject) -> bool {
        self.subject == Some(subject)
    }

    /// Returns the severity of this check's findings for a kind of change, or `None` if the check does not
    /// apply. In a repair, some checks only warn or are skipped: `docs/reference/checks.md` lists those.
    pub fn severity(&self, kind: OperationKind) -> Option<Severity> {
        match kind {
            OperationKind::Out => self.severities.scale_out,
            OperationKind::In => self.severities.scale_in,
            OperationKind::Replace => self.severities.replace,
            OperationKind::Nothing => self.severities.nothing,
        }
    }

    /// Returns the severity for this change, which a repair may lower. `None` if the check does not apply.
    fn severity_in(&self, context: &Context<'_>) -> Option<Severity> {
        let usual = self.severity(context.change.kind)?;
        match self.repair {
            InRepair::Skipped if context.is_repair() => None,
            InRepair::Warns if context.is_repair() => Some(usual.min(Severity::Warn)),
            _ => Some(usual),
        }
    }

    pub(crate) fn run(&self, context: &Context<'_>) -> Vec<Finding> {
        let Some(severity) = self.severity_in(context) else { return Vec::new() };

        let mut findings = Vec::new();
        for mut problem in (self.run)(context) {
            if severity.min(problem.at_most) == Severity::Refuse
                && let Some(risk) = self.risk()
            {
                problem = problem.unless_accepted(risk, context.request);
            }

            let retry = problem.retry_in(context);
            let Problem { message, evidence, cure, remedies, at_most, lasts, .. } = problem;

            let severity = severity.min(at_most);
            let retry = if severity == Severity::Refuse { Some(retry) } else { lasts.map(Retry::After) };
            let check = self.name.to_owned();
            findings.push(Finding { check, severity, message, evidence, cure, retry, remedies });
        }
        findings
    }
}

/// A result of a check, before the catalogue assigns its severity and makes it a [`Finding`].
struct Problem {
    message: String,
    evidence: Vec<String>,
    cure: Option<String>,
    remedies: Vec<Remedy>,
    retry: Retry,
    /// The reasons for the unknown facts without which there would be no problem.
    causes: Vec<String>,
    /// The limit of this problem's severity, which may be below that of its check.
    at_most: Severity,
    /// The time after which a note no longer holds. A plan has no other place for a duration.
    lasts: Option<jiff::SignedDuration>,
}

impl Problem {
    fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            evidence: Vec::new(),
            cure: None,
            remedies: Vec::new(),
            retry: Retry::NeedsPerson,
            causes: Vec::new(),
            at_most: Severity::Refuse,
            lasts: None,
        }
    }

    /// Creates a problem for an unknown fact. It has the severity of a failed check, because unknown never
    /// counts as a pass.
    fn unknown(what: &str, why: &str) -> Self {
        let problem = Self::new(format!("{what} is unknown: {why}"));
        problem.caused_by(why).retry(Retry::WhenFactChanges(what.to_owned()))
    }

    fn caused_by(mut self, why_unknown: &str) -> Self {
        self.causes.push(why_unknown.to_owned());
        self
    }

    /// Returns when to retry. A problem that a transient error has caused may pass by itself.
    fn retry_in(&self, context: &Context<'_>) -> Retry {
        let is_transient = |why: &String| context.details.is_transient(why);
        if self.causes.iter().any(is_transient) && !matches!(self.retry, Retry::After(_)) {
            return Retry::WhenFactChanges(NO_ANSWER.to_owned());
        }
        self.retry.clone()
    }

    fn evidence(mut self, lines: impl IntoIterator<Item = String>) -> Self {
        self.evidence.extend(lines);
        self
    }

    fn cure(mut self, cure: impl Into<String>) -> Self {
        self.cure = Some(cure.into());
        self
    }

    fn remedies(mut self, remedies: impl IntoIterator<Item = Remedy>) -> Self {
        self.remedies.extend(remedies);
        self
    }

    fn choices(self, choices: impl IntoIterator<Item = Choice>) -> Self {
        self.remedies(choices.into_iter().map(Remedy::Choose))
    }

    fn inspect(self, host: &HostName) -> Self {
        self.retry(Retry::WhenFactChanges(format!("host {host}")))
            .remedies([Remedy::InspectHost(host.clone())])
    }

    fn retry(mut self, retry: Retry) -> Self {
        self.retry = retry;
        self
    }

    fn lasting(mut self, time: jiff::SignedDuration) -> Self {
        self.lasts = Some(time);
        self
    }

    fn warn_if(mut self, is_mild: bool) -> Self {
        self.at_most = if is_mild { Severity::Warn } else { Severity::Refuse };
        self
    }

    /// Turns a refusal into a warning if `request` accepts its risk, and otherwise says how to accept it.
    fn unless_accepted(self, risk: &Risk, request: &Request) -> Self {
        if request.accepts(risk.name) {
            return self.evidence([format!("the request accepts that {}", risk.harm)]).warn_if(true);
        }
        let cure = risk.offer_after(self.cure.as_deref());
        self.cure(cure)
    }

    fn note_if(mut self, is_harmless: bool) -> Self {
        if is_harmless {
            self.at_most = Severity::Info;
        }
        self
    }

    /// Says that the problem may pass by itself, and is worth a retry after this time.
    fn after_secs(self, secs: i64) -> Self {
        self.retry(Retry::After(jiff::SignedDuration::from_secs(secs)))
    }
}

fn truncated_list<T: std::fmt::Display>(items: impl IntoIterator<Item = T>, most: u32) -> Vec<String> {
    let all: Vec<String> = items.into_iter().map(|i| i.to_string()).collect();
    let most = usize::try_from(most).unwrap_or(usize::MAX);
    let more = all.len().saturating_sub(most);
    let mut lines: Vec<String> = all.into_iter().take(most).collect();
    if more > 0 {
        lines.push(format!("and {more} more"));
    }
    lines
}

fn known_or<T>(fact: &Fact<T>, what: &str, f: impl FnOnce(&T) -> Vec<Problem>) -> Vec<Problem> {
    match fact {
        Fact::Known(value) => f(value),
        Fact::Unknown(why) => vec![Problem::unknown(what, why)],
    }
}
