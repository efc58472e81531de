//! Remembers when a run compares the rows of time-series replicas. It does so once for each occasion.

use crate::comparison::{Comparison, series_ranges};
use crate::journal::Ledger;
use crate::observation::Observation;
use crate::plan::Step;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::execute) enum Occasion {
    /// The other checks of the preflight have passed. A short replica can still refuse the change.
    Start,
    /// The operation is resumed, or has taken a decommission over.
    Midway,
    /// The operation is about to copy again, after a resume or a recommission. A short replica stops it.
    Copy,
    /// The end state is verified.
    End,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Comparisons {
    /// The last list of ranges had time-series ones. `None` before the first list.
    has_series: Option<bool>,
    /// Nothing has been copied for a while, so the next mark or join needs a comparison of its own.
    is_outdated: bool,
    /// The change copies no time-series range, or a person wants its repair without a count.
    is_needless: bool,
    wanted: Option<Occasion>,
    last: Option<(Occasion, Comparison)>,
    /// A comparison during which a member went down. It stands for all later ones, which could crash that
    /// member again.
    fatal: Option<Comparison>,
}

impl Comparisons {
    /// Asks for a comparison if the operation is resumed between its preflight and its final verification.
    pub(in crate::execute) fn at_resume(ledger: &Ledger) -> Self {
        let is_at_end = matches!(ledger.plan.steps.get(ledger.cursor), Some(Step::Verify { .. }) | None);
        let wanted = (ledger.admitted && !is_at_end).then_some(Occasion::Midway);
        Self { wanted, is_outdated: ledger.admitted, ..Self::default() }
    }

    pub(in crate::execute) fn note_ranges(&mut self, obs: &Observation) {
        if obs.ranges.known().is_some() {
            self.has_series = Some(series_ranges(obs).next().is_some());
        }
    }

    pub(in crate::execute) fn has_series(&self) -> bool {
        self.has_series == Some(true)
    }

    /// Returns `true` if the next mark or join must wait for a comparison.
    pub(in crate::execute) fn must_precede_copying(&self) -> bool {
        self.is_outdated && !self.is_needless && self.has_series != Some(false)
    }

    pub(in crate::execute) fn allow_copying(&mut self) {
        self.is_outdated = false;
    }

    pub(in crate::execute) fn note_recommission(&mut self) {
        self.is_outdated = true;
        self.last.take_if(|(occasion, _)| *occasion == Occasion::Copy);
    }

    pub(in crate::execute) fn skip_all(&mut self) {
        self.is_needless = true;
    }

    /// Asks for a comparison, unless this occasion has had one.
    pub(in crate::execute) fn want(&mut self, occasion: Occasion) {
        if let Some(fatal) = &self.fatal {
            self.last = Some((occasion, fatal.clone()));
        } else if self.result(occasion).is_none() {
            self.wanted = Some(occasion);
        }
    }

    /// Returns the occasion that waits for a comparison, unless there is nothing to compare.
    pub(in crate::execute) fn wanted(&self) -> Option<Occasion> {
        if self.is_needless || !self.has_series() {
            return None;
        }
        self.wanted
    }

    /// Keeps a comparison as the result for the occasion that has asked for it.
    pub(in crate::execute) fn finish(&mut self, comparison: Comparison) {
        if !comparison.crashes.is_empty() {
            self.fatal = Some(comparison.clone());
        }
        self.last = self.wanted.take().map(|occasion| (occasion, comparison));
    }

    pub(in crate::execute) fn latest(&self) -> Option<&Comparison> {
        self.last.as_ref().map(|(_, comparison)| comparison)
    }

    pub(in crate::execute) fn result(&self, occasion: Occasion) -> Option<&Comparison> {
        let (last, comparison) = self.last.as_ref()?;
        (*last == occasion).then_some(comparison)
    }
}
