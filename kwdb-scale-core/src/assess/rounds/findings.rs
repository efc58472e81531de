//! Runs the checks on each round of a one-by-one replacement, as if that round were a change of its own.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::projection::Projection;
use super::{Round, rounds};
use crate::assess::{Check, Context, Finding, Membership, Severity, When, catalogue};
use crate::request::{Goal, NodeRef};

const ONLY_BETWEEN: &str = "this was found only for a round, and not for the change as a whole";

#[derive(Default)]
pub(in crate::assess) struct RoundFindings {
    by_check: BTreeMap<&'static str, BTreeMap<(Severity, String), Repeated>>,
    rounds: usize,
    most_listed: usize,
}

/// A finding that one or more rounds get in the same words.
struct Repeated {
    found: Finding,
    rounds: Vec<usize>,
}

impl RoundFindings {
    /// `whole` is the context of the whole change. Finds nothing unless that is a one-by-one replacement.
    pub(in crate::assess) fn of(when: When, whole: &Context<'_>) -> Self {
        if !matches!(when, When::Plan | When::Start) || !whole.request.operation.is_one_by_one() {
            return Self::default();
        }

        let due =
            Vec::from_iter(catalogue().iter().filter(|check| check.runs(when) && check.runs(When::Round)));
        let rounds = rounds(whole.request, whole.change);
        let most_listed = usize::try_from(whole.policy.list_ranges).unwrap_or(usize::MAX).max(1);
        let mut findings = Self { rounds: rounds.len(), most_listed, ..Self::default() };

        let mut projection = Projection::new(whole.obs);
        let mut request = whole.request.clone();
        for (round, number) in rounds.iter().zip(1..) {
            request.operation = goal_of(round);
            let change = Membership::new(round.join.clone(), round.leave.clone());
            let cx = projection.context(whole, &request, &change);
            for check in &due {
                findings.record(check, number, check.run(&cx));
            }

            if number < rounds.len() {
                projection.carry_out(round, whole);
            }
        }
        findings
    }

    fn record(&mut self, check: &Check, round: usize, all: Vec<Finding>) {
        for found in all {
            let key = (found.severity, found.message.clone());
            let of_check = self.by_check.entry(check.name).or_default();
            of_check.entry(key).or_insert(Repeated { found, rounds: Vec::new() }).rounds.push(round);
        }
    }

    /// Adds what the rounds have found to the findings of `check` for the `whole` change. Of two that are equal, the
    /// one that names its round stays.
    pub(in crate::assess) fn add_to(&mut self, check: &Check, mut whole: Vec<Finding>) -> Vec<Finding> {
        let Some(of_rounds) = self.by_check.remove(check.name) else { return whole };
        let passes_at_the_end = whole.is_empty();
        whole.retain(|finding| !of_rounds.contains_key(&(finding.severity, finding.message.clone())));

        let mut repeated = Vec::from_iter(of_rounds.into_values());
        repeated.sort_by_key(|repeated| (Reverse(repeated.found.severity), repeated.rounds.first().copied()));
        let unlisted = repeated.split_off(self.most_listed.min(repeated.len()));

        for Repeated { found: mut finding, rounds } in repeated {
            if self.rounds > 1 {
                finding.message =
                    format!("expected in {} of {}: {}", name_rounds(&rounds), self.rounds, finding.message);
            }
            if passes_at_the_end && self.rounds > 1 && finding.severity > Severity::Info {
                finding.evidence.push(ONLY_BETWEEN.to_owned());
            }
            whole.push(finding);
        }

        if !unlisted.is_empty()
            && let Some(last) = whole.last_mut()
        {
            let mut rounds = Vec::from_iter(unlisted.into_iter().flat_map(|repeated| repeated.rounds));
            rounds.sort_unstable();
            rounds.dedup();
            last.evidence.push(format!("this check has further findings in {}", name_rounds(&rounds)));
        }
        whole
    }
}

fn goal_of(round: &Round) -> Goal {
    let nodes = round.leave.iter().copied().map(NodeRef::Id).collect();
    Goal::Replace { nodes, hosts: round.join.clone() }
}

fn name_rounds(numbers: &[usize]) -> String {
    let list = crate::words::join_with_and(numbers.iter().map(ToString::to_string));
    if numbers.len() == 1 { format!("round {list}") } else { format!("rounds {list}") }
}
