//! Shows what a controller would do for another list of members.

use std::sync::Arc;

use async_trait::async_trait;
use serde::Serialize;

use super::memory::Memory;
use super::{Controller, Decision, Desired, Fence, Handle, Limits, Overview, Platform};
use crate::error::Error;
use crate::review::{Review, ReviewRequest};

/// What a controller would do for a list of members, if the cluster stayed as it is. Returned by [`Handle::preview`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Preview {
    /// The decision of its next round. It may wait, or put a repair or a resume first.
    pub next: Decision,
    /// The additions and removals that follow from the list, in order. Each is an operation of its own, and begins
    /// [some time](Limits::between_changes) after the last.
    pub changes: Vec<Decision>,
    /// The wait or the alert that holds all further changes back, such as a daily budget. `None` if the changes reach
    /// the list.
    pub held_back: Option<Decision>,
    /// The checks, the plan and the forecast of the first change, without a count of rows. The later ones depend on
    /// its result.
    pub first_review: Option<Review>,
}

/// All that a controller's decision rests on, apart from what it must read anew.
#[derive(Clone, Default)]
pub(super) struct Basis {
    limits: Limits,
    fence: Option<Arc<dyn Fence>>,
    memory: Memory,
}

struct Proposal(Desired);

#[async_trait]
impl Platform for Proposal {
    async fn desired(&self, _: &Overview) -> Result<Desired, Box<dyn std::error::Error + Send + Sync>> {
        Ok(self.0.clone())
    }
}

impl Controller {
    pub(super) fn share_basis(&self) {
        *self.handle.basis() =
            Basis { limits: self.limits.clone(), fence: self.fence.clone(), memory: self.memory.clone() };
    }
}

impl Handle {
    /// Returns what the controller would do if its platform desired this. It decides with its own limits and
    /// memory, and changes and reports nothing.
    ///
    /// ```no_run
    /// # use kwdb_scale::controller::{Desired, Handle};
    /// # async fn example(handle: Handle) -> Result<(), kwdb_scale::Error> {
    /// let preview = handle.preview(Desired::members(["n1", "n2", "n5"])).await?;
    /// for change in preview.changes.iter().chain(&preview.held_back) {
    ///     println!("{change}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if the cluster or the journals cannot be read, and with [`Error::Spec`] for
    /// [options](Desired::options) that the controller would refuse.
    pub async fn preview(&self, desired: Desired) -> Result<Preview, Error> {
        let Basis { limits, fence, memory } = self.basis().clone();
        let cluster = self.newest();
        let mut copy =
            Controller { limits, fence, memory, ..Controller::new(cluster.clone(), Proposal(desired)) };

        let appraisal = copy.appraise().await?;
        if let Some(error) = appraisal.unknown {
            return Err(error);
        }
        let mut changes = appraisal.conclusion.course;
        let held_back = changes.pop_if(|last| !last.is_change());

        let mut first_review = None;
        if let Some(change) = changes.first().and_then(Decision::as_change) {
            let request = ReviewRequest::new(appraisal.desired.with_all_options(change)?).without_counting();
            first_review = Some(Box::pin(cluster.review(request)).await?);
        }
        Ok(Preview { next: appraisal.conclusion.decision, changes, held_back, first_review })
    }
}
