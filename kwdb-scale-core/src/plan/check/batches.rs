//! Rules on plans that are split into batches, so that each time-series range keeps a counted replica.

use super::{Case, Report, Rule, rule};
use crate::plan::Step;

/// Cited by the rules on the size of batches.
pub(super) const COUNTED: &str =
    "design: between two comparisons, each range keeps a replica that has been counted";

pub(super) const RULES: &[Rule] = &[rule(
    "batch-size",
    COUNTED,
    check_batch_size,
    "if the plan states a limit, no more nodes are marked in a step, or join without a wait between them",
)];

fn check_batch_size(case: &Case<'_>, report: &mut Report) {
    let Some(most) = case.plan.most_at_once else { return };

    for (index, nodes) in case.marks().filter(|(_, nodes)| nodes.len() > most) {
        report.in_step(index, format!("{} nodes are marked together, at most {most} may be", nodes.len()));
    }
    for join in case.joins().filter(|join| case.joins_without_wait_before(join.index) >= most) {
        report.in_step(join.index, format!("host {} joins together with {most} others or more", join.host));
    }
}

impl Case<'_> {
    /// Returns the number of joins between the step at `index` and the last wait for replicas to move before it.
    fn joins_without_wait_before(&self, index: usize) -> usize {
        let earlier = self.plan.steps.iter().take(index).rev();
        let since_wait =
            earlier.take_while(|step| !matches!(step, Step::AwaitBalance | Step::AwaitEmpty { .. }));
        since_wait.filter(|step| matches!(step, Step::Join { .. })).count()
    }

    /// Returns `true` if the step at `index` follows a full batch of joins, and a join comes before any further mark.
    pub(super) fn separates_batches(&self, index: usize) -> bool {
        let mut later = self.plan.steps.iter().skip(index);
        let next =
            later.find(|step| matches!(step, Step::Join { .. } | Step::Mark { .. } | Step::MarkGone { .. }));
        self.plan.most_at_once == Some(self.joins_without_wait_before(index))
            && matches!(next, Some(Step::Join { .. }))
    }
}
