//! The part of a long history that still matters to a controller.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use jiff::SignedDuration;
use kwdb_scale_core::topology::{ClusterId, HostName, NodeId};

use super::past::Completion;
use super::{Entry, Finished, History, Past, State};

const NEWEST: usize = 20;
/// The daily budgets count the operations of this time.
const BUDGET_PERIOD: SignedDuration = SignedDuration::from_hours(25);

/// Remembers which journals matter, so that the others are read only once.
#[derive(Default)]
pub(crate) struct Lasting {
    pub(crate) finished: Finished,
    dropped: Mutex<BTreeSet<String>>,
}

/// Something about which only the newest operation decides.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
enum Subject<'a> {
    Addition(&'a HostName),
    Start(&'a HostName),
    Removal(NodeId),
    Ending,
    LeaveToCount,
    Zones,
}

impl Lasting {
    pub(crate) fn ids_to_read(&self, mut ids: Vec<String>) -> Vec<String> {
        let dropped = self.dropped();
        ids.retain(|id| !dropped.contains(id));
        ids
    }

    pub(crate) fn thin_out(&self, mut history: History) -> History {
        let needless = find_needless(&history);
        history.0.retain(|entry| !matches!(entry, Entry::Operation(past) if needless.contains(past.id())));

        self.dropped().extend(needless);
        self.finished.keep_those_of(&history);
        history
    }

    fn dropped(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.dropped.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The result depends on the journals alone, so that two readings have the same revision.
fn find_needless(history: &History) -> BTreeSet<String> {
    let Some(latest) = history.operations().map(Past::last_record).max() else { return BTreeSet::new() };
    let unfinished_plans =
        BTreeSet::from_iter(history.operations().filter(|past| !past.state().has_ended()).map(plan_of));

    let mut decided: BTreeSet<(&ClusterId, Subject<'_>)> = BTreeSet::new();
    let mut needless = BTreeSet::new();
    for (place, past) in history.operations().enumerate() {
        let mut decides = false;
        for subject in subjects_of(past) {
            // Of a removal, only a person's hold outlasts its end.
            let lasts = !matches!(subject, Subject::Removal(_)) || past.hold_token().is_some();
            decides |= decided.insert((&past.ledger.plan.cluster_id, subject)) && lasts;
        }

        let is_recent = place < NEWEST || latest.duration_since(past.last_record()) < BUDGET_PERIOD;
        if !is_recent && !decides && !always_matters(past) && !unfinished_plans.contains(plan_of(past)) {
            needless.insert(past.id.clone());
        }
    }
    needless
}

fn plan_of(past: &Past) -> &str {
    &past.ledger.plan.id
}

fn subjects_of(past: &Past) -> Vec<Subject<'_>> {
    let ledger = &past.ledger;
    let mut subjects = Vec::from_iter(ledger.started.iter().map(Subject::Start));
    if past.crash_records.has_allowed_counts() {
        subjects.push(Subject::LeaveToCount);
    }
    if matches!(past.state(), State::Refused | State::Yielded) {
        return subjects;
    }

    subjects.extend(ledger.plan.change.add.iter().map(Subject::Addition));
    subjects.extend(ledger.plan.change.remove.iter().copied().map(Subject::Removal));
    if matches!(past.completion(), Completion::Over) && ledger.cursor > 0 {
        subjects.push(Subject::Ending);
    }
    if past.has_given_one_zone_a_majority() {
        subjects.push(Subject::Zones);
    }
    subjects
}

/// A spare stands for the host that it has replaced, also after years. A fence and a crash are rare.
fn always_matters(past: &Past) -> bool {
    let ledger = &past.ledger;
    let has_replaced = !ledger.plan.change.remove.is_empty() && !ledger.joined.is_empty();
    let has_fenced = !ledger.plan.gone().is_empty() || !ledger.lost.is_empty();
    has_replaced || has_fenced || past.crash_records.has_crashes()
}

impl Past {
    /// Returns `true` if it has changed the members although its plan warned about the zones.
    pub(crate) fn has_given_one_zone_a_majority(&self) -> bool {
        const ZONE_WARNINGS: [&str; 2] = ["locality-majority", "locality-restored"];

        let ledger = &self.ledger;
        let has_added = !ledger.plan.request.operation.is_repair() && !ledger.joined.is_empty();
        let was_warned =
            ledger.plan.findings.iter().any(|finding| ZONE_WARNINGS.contains(&finding.check.as_str()));
        was_warned && (has_added || !ledger.marked.is_empty())
    }
}
