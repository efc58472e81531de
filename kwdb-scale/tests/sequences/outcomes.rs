//! Counts what the sequences have achieved. A library that refuses everything would break no invariant.

use std::collections::BTreeMap;

use kwdb_scale::core::plan::Step;
use kwdb_scale::core::policy::{RECOVERY_RATE, TIME_BUDGET, TIME_UNTIL_DEAD, TS_REBALANCE};
use kwdb_scale::{End, StopReason};

use crate::action::{Feature, Flag, Goal, Setup};
use crate::probe::Tracked;
use crate::promise::Promise;

/// How often the default run must reach each outcome.
pub(crate) const SEVERAL: usize = 3;

macro_rules! outcomes {
    ($($name:ident),* $(,)?) => {
        #[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
        pub(crate) enum Outcome { $($name),* }

        const ALL: &[Outcome] = &[$(Outcome::$name),*];
    };
}

outcomes![
    ScaleOutDone,
    ScaleInDone,
    ReplaceDone,
    MembersDone,
    TakeOverDone,
    ScaleInGoneDone,
    ReplaceGoneDone,
    OneByOneDone,
    OffDuringDone,
    OddRateRestored,
    RaisedRateRestored,
    DeadTimeRestored,
    Undone,
    Paused,
    StoppedWithoutJournal,
    StoppedWithoutLock,
    OutageOutlasted,
    HolderReplaced,
    PlanRefused,
    MoveRequested,
    RestartedInTurn,
    NewNodeRestarted,
    ShortReplicaReported,
    RowsRewritten,
    DataHeld,
    ShortCopyCured,
    RepairLeftUnproven,
    WipeAllowed,
];

/// Returns how often each outcome was reached, including those that never were.
pub(crate) fn count(outcomes: impl Iterator<Item = Outcome>) -> BTreeMap<Outcome, usize> {
    let mut counts = BTreeMap::from_iter(ALL.iter().map(|outcome| (*outcome, 0)));
    for outcome in outcomes {
        *counts.entry(outcome).or_default() += 1;
    }
    counts
}

pub(crate) fn reached_by(operation: &Tracked, end: &End, setup: &Setup) -> Vec<Outcome> {
    match end {
        End::Done(_) => reached_when_done(operation, setup),
        End::Undone(_) => vec![Outcome::Undone],
        End::Stopped(stopped) if stopped.reason == StopReason::Suspended => vec![Outcome::Paused],
        End::Stopped(_) => Vec::new(),
    }
}

fn reached_when_done(operation: &Tracked, setup: &Setup) -> Vec<Outcome> {
    let plan = &operation.ledger.plan;
    if plan.change.add.is_empty() && plan.change.remove.is_empty() {
        return Vec::new();
    }

    let mut outcomes = vec![kind_of_change(&operation.promise)];
    if operation.promise.has(Flag::OneByOne) {
        outcomes.push(Outcome::OneByOneDone);
    }
    if restores(&plan.steps, TS_REBALANCE) {
        outcomes.push(Outcome::OffDuringDone);
    }
    if operation.ledger.restored.contains(TIME_UNTIL_DEAD) {
        outcomes.push(Outcome::DeadTimeRestored);
    }
    if restores(&plan.steps, RECOVERY_RATE) && setup.has(Feature::OddRate) {
        outcomes.push(Outcome::OddRateRestored);
    }
    if plan.request.options.rate.is_none() && operation.ledger.restored.contains(TIME_BUDGET) {
        outcomes.push(Outcome::RaisedRateRestored);
    }
    outcomes
}

fn kind_of_change(promise: &Promise) -> Outcome {
    match promise.goal {
        Goal::Add(_) => Outcome::ScaleOutDone,
        Goal::Remove(_) if promise.has(Flag::Gone) => Outcome::ScaleInGoneDone,
        Goal::Remove(_) if promise.has(Flag::TakeOver) => Outcome::TakeOverDone,
        Goal::Remove(_) => Outcome::ScaleInDone,
        Goal::Replace(..) if promise.has(Flag::Gone) => Outcome::ReplaceGoneDone,
        Goal::Replace(..) => Outcome::ReplaceDone,
        Goal::Members(_) => Outcome::MembersDone,
    }
}

fn restores(steps: &[Step], setting: &str) -> bool {
    steps.contains(&Step::RestoreSetting { name: setting.to_owned() })
}
