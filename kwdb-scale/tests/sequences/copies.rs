//! Invariant 21: an operation leaves no short copy behind, and spreads none.

use kwdb_scale::core::journal::{Act, Record};
use kwdb_scale::core::plan::{Plan, Step};
use kwdb_scale::core::topology::RangeId;
use kwdb_scale::{End, NodeId};

use crate::nodes::Node;
use crate::outcomes::Outcome;
use crate::probe::Probe;

/// The short replicas that the model has shown during the current run.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// The ranges without a complete replica, if no other replica was short when the run began.
    lost_at_start: Option<Vec<RangeId>>,
    /// The replicas that were short when the last step began.
    short_before_end: Vec<(RangeId, NodeId)>,
}

impl Probe {
    pub(crate) fn check_copies(&self, entry: &Record) {
        let operation = self.record().running().clone();
        let ledger = &operation.ledger;
        let is_exempt =
            ledger.plan.request.operation.is_repair() || ledger.accepted().contains("replica-rows");
        if is_exempt || self.are_all_copies_foreign(&ledger.plan) {
            self.record().copies = Copies::default();
            return;
        }

        let short = self.world.cluster().short_replicas();
        let lost = self.world.cluster().ranges_without_complete_replica();
        match entry {
            _ if matches!(entry, Record::Begun { .. }) || entry.resumes() => {
                let is_whole = short.iter().all(|(range, _)| lost.contains(range));
                self.record().copies =
                    Copies { lost_at_start: is_whole.then_some(lost), ..Copies::default() };
            }
            Record::StepDone { .. } if matches!(operation.step(), Some(Step::Verify { .. })) => {
                self.record().copies.short_before_end = short;
            }
            Record::Intent { act: Act::Recopy { range, from, .. }, .. } => {
                self.record().outcomes.push(Outcome::ShortCopyCured);
                self.record().copies.short_before_end.retain(|replica| *replica != (*range, *from));
            }
            Record::Ended { end } => self.check_copies_at_end(end, &short, &lost),
            _ => {}
        }
    }

    /// A change that copies no time-series range counts none, so it cannot see what a person's decommission copies.
    fn are_all_copies_foreign(&self, plan: &Plan) -> bool {
        let copies_series = plan.findings.iter().any(|finding| finding.check == "rows-compared");
        let is_foreign = |node: &Node| node.is_leaving() && !plan.change.remove.contains(&node.id);
        !copies_series && self.nodes().iter().any(is_foreign)
    }

    fn check_copies_at_end(&self, end: &End, short: &[(RangeId, NodeId)], lost: &[RangeId]) {
        let Copies { lost_at_start, short_before_end } = std::mem::take(&mut self.record().copies);
        let Some(lost_at_start) = lost_at_start else { return };

        let power_cut = self.record().power_cut.clone();
        let is_ours = |range: &&RangeId| !lost_at_start.contains(range) && !power_cut.excuses(**range);
        if let Some(range) = lost.iter().find(is_ours) {
            self.fail(format!("21: {range} has lost its last complete replica"));
        }

        // While a member is down, a count spares the others for their quorum.
        let may_count = self.nodes().iter().all(|node| !node.is_dead());
        let mut left =
            short_before_end.iter().filter(|replica| short.contains(replica) && !lost.contains(&replica.0));
        if matches!(end, End::Done(_))
            && may_count
            && let Some((range, node)) = left.next()
        {
            self.fail(format!("21: a change is done, although {node} lacks rows of {range}"));
        }
    }
}
