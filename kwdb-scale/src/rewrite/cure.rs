//! Compares the values of one table, judges all its differences, and only then copies rows.

use std::ops::{Bound, RangeBounds as _};

use jiff::SignedDuration;
use kwdb_scale_core::comparison::rewrite::Window;
use kwdb_scale_core::ports::PortErrorKind;
use tokio::sync::mpsc::UnboundedSender;

use super::devices::Devices;
use super::differences::{Difference, Times};
use super::doubt::{DoubtKind, Doubts};
use super::judge::{RowCopy, Trust, doubt_revived_rows, judge};
use super::last_minutes::LastMinutes;
use super::outcome::{RewriteProgress, RewrittenTable};
use super::periods::{Span, merge, shift, subtract};
use super::statements::{Setback, Statements, Written};
use super::survey::Nodes;
use crate::access::session::Part;

/// A round must pick one given replica twice at worst. So many times the expected rounds fail in 1 of 20,000 ranges.
const PATIENCE: usize = 10;
/// The rows of clients are counted as written too, so a copy can end too soon.
const MOST_ATTEMPTS: usize = 3;
/// A table is given up when this many of its statements have failed.
const MOST_ERRORS: usize = 3;

/// The state of a table's values.
pub(super) enum Values {
    /// They are equal, and it was not necessary to write.
    Untouched,
    Cured,
    Short,
    InDoubt(Doubts),
}

pub(super) struct Cure<'a> {
    pub(super) statements: Statements<'a>,
    pub(super) result: &'a mut RewrittenTable,
    pub(super) progress: &'a UnboundedSender<RewriteProgress>,
}

/// The slices that differ.
type Found = Vec<(Span, Vec<Difference>)>;

/// Where to look, and whom to believe.
#[derive(Clone, Copy)]
pub(super) struct Terms<'a> {
    pub(super) cuts: &'a [Span],
    /// If there is one, no other of the `cuts` explains a missing row.
    pub(super) stated_cut: Option<&'a Span>,
    pub(super) trusted: Option<&'a Nodes>,
    /// If so, each hour whose counts differ is compared, and not only the last minutes before each cut.
    pub(super) do_counts_differ: bool,
}

enum Judgement {
    Final(Values),
    Curable { found: Found, trust: Trust, devices: Devices },
}

impl Cure<'_> {
    pub(super) async fn run(mut self, terms: Terms<'_>) -> Result<Values, Setback> {
        let _ = self.progress.send(RewriteProgress::Searching(self.result.table.clone()));
        let mut errors = 0;
        let mut may_retry = || {
            errors += 1;
            errors < MOST_ERRORS
        };

        let (found, trust, devices) = loop {
            match self.compare_and_judge(terms).await {
                Err(Setback::Error(_)) if may_retry() => {}
                Err(setback) => return Err(setback),
                Ok(Judgement::Final(values)) => return Ok(values),
                Ok(Judgement::Curable { found, trust, devices }) => break (found, trust, devices),
            }
        };

        // A retry keeps the judgement, because the writes may have uncovered false rows.
        loop {
            match self.copy_until_equal(found.clone(), &trust, &devices).await {
                Err(Setback::Error(_)) if may_retry() => {}
                result => return result,
            }
        }
    }

    async fn compare_and_judge(&mut self, terms: Terms<'_>) -> Result<Judgement, Setback> {
        let mut last_minutes = self.find_last_minutes(terms.cuts).await?;
        let slices = self.choose_slices(&last_minutes, terms.do_counts_differ).await?;

        let found = self.examine(slices.clone()).await?;
        self.result.compared = merge([self.result.compared.clone(), slices].concat());
        if found.is_empty() {
            return Ok(Judgement::Final(Values::Untouched));
        }

        let devices = self.statements.find_devices().await?;
        let differences = || found.iter().flat_map(|(_, differences)| differences);
        for difference in differences() {
            last_minutes.note_row(*difference.times.end());
        }

        if let Some(cut) = terms.stated_cut {
            last_minutes.keep_only(cut);
        }

        let trust = match terms.trusted {
            Some(nodes) => Ok(Trust::Named(nodes.clone())),
            None => judge(differences(), &devices, last_minutes.spans()),
        };
        Ok(match trust {
            Ok(trust) => Judgement::Curable { found, trust, devices },
            Err(doubts) => Judgement::Final(Values::InDoubt(doubts)),
        })
    }

    async fn find_last_minutes(&mut self, cuts: &[Span]) -> Result<LastMinutes, Setback> {
        let mut last_minutes = LastMinutes::new(cuts);
        for cut in cuts {
            if let Some(newest) = self.statements.find_newest_before(cut.start).await? {
                last_minutes.note_row(newest);
            }
        }
        Ok(last_minutes)
    }

    async fn choose_slices(
        &mut self,
        last_minutes: &LastMinutes,
        do_counts_differ: bool,
    ) -> Result<Vec<Span>, Setback> {
        let mut slices = Vec::new();
        if do_counts_differ {
            slices = self.statements.find_slices(&mut self.result.unnamed_hours).await?;
        }

        for span in last_minutes.spans() {
            for rest in subtract(&span, &slices) {
                slices.extend(self.statements.split_into_slices(&rest).await?);
            }
        }
        Ok(slices)
    }

    async fn examine(&mut self, slices: Vec<Span>) -> Result<Found, Setback> {
        let mut found = Vec::new();
        for slice in slices {
            let differences = self.statements.find_differences(&slice).await?;
            if !differences.is_empty() {
                found.push((slice, differences));
            }
        }
        Ok(found)
    }

    async fn copy_until_equal(
        &mut self,
        mut found: Found,
        trust: &Trust,
        devices: &Devices,
    ) -> Result<Values, Setback> {
        let mut attempts_left = MOST_ATTEMPTS;
        let mut doubts = loop {
            let mut doubts = Doubts::default();
            let mut copies = Vec::new();
            for (_, differences) in &found {
                copies.extend(trust.plan_copies(differences, devices, &mut doubts));
            }
            copies.retain(|copy| overlaps(self.statements.target.window, &copy.times));

            // Trusted nodes that disagree would overwrite each other.
            let must_end = doubts.contains(DoubtKind::OtherValues) || doubts.contains(DoubtKind::FalseRows);
            if copies.is_empty() || must_end || attempts_left == 0 {
                break doubts;
            }

            let has_written = self.write_copies(&copies).await?;
            attempts_left = if has_written { attempts_left - 1 } else { 0 };
            found = self.examine(found.into_iter().map(|(slice, _)| slice).collect()).await?;
        };

        if !self.result.spans.is_empty() && !devices.uneven.is_empty() {
            doubt_revived_rows(devices, &self.statements.find_devices().await?, &mut doubts);
        }
        Ok(if !doubts.is_empty() {
            Values::InDoubt(doubts)
        } else if found.is_empty() {
            Values::Cured
        } else {
            Values::Short
        })
    }

    /// Repeats each copy until it has met all its rows. Returns `false` if none was written.
    async fn write_copies(&mut self, copies: &[RowCopy]) -> Result<bool, Setback> {
        if let Some(why) = self.statements.target.table.why_unwritable() {
            return Err(Setback::Unwritable(why.to_owned()));
        }

        self.statements.watch.begin_writing();
        let written_before = self.result.rows_written;
        let rows_missing = written_before + copies.iter().map(|copy| copy.rows).sum::<u64>();
        let mut open = Vec::from_iter(copies.iter().map(|copy| (copy, Written::default())));

        for _ in 0..PATIENCE * self.statements.layout().most_replicas().pow(2) {
            self.result.rounds += 1;
            let _ = self.progress.send(RewriteProgress::Writing {
                table: self.result.table.clone(),
                round: self.result.rounds,
                rows_written: self.result.rows_written,
                rows_missing,
            });

            for (copy, written) in &mut open {
                self.write_round(copy, written).await?;
            }
            open.retain(|(copy, written)| written.rows + (written.left_out.len() as u64) < copy.rows);
            if open.is_empty() {
                break;
            }
        }
        Ok(self.result.rows_written > written_before)
    }

    async fn write_round(&mut self, copy: &RowCopy, written: &mut Written) -> Result<(), Setback> {
        // The future may be dropped while a statement writes, so its rows are listed first.
        let result = &mut *self.result;
        let span = *copy.times.start()..shift(*copy.times.end(), SignedDuration::from_nanos(1));
        let spans_before = result.spans.clone();
        result.spans = merge([spans_before.clone(), vec![span]].concat());
        let new_devices = &copy.devices - &result.devices;
        result.devices.extend(new_devices.iter().cloned());

        let devices = copy.is_exclusive.then(|| Vec::from_iter(copy.devices.iter().cloned()));
        let part = Part { devices, ..Part::within(copy.times.clone()) };
        let rows_before = written.rows;
        result.left_out.retain(|key| !written.left_out.contains(key));
        let round = self.statements.write_round(&part, &copy.source, written).await;

        result.rows_written += written.rows - rows_before;
        result.left_out.extend(written.left_out.iter().cloned());

        let is_rejected =
            matches!(&round, Err(Setback::Error(error)) if error.kind() == PortErrorKind::Unsupported);
        if written.rows == rows_before && (round.is_ok() || is_rejected) {
            result.spans = spans_before;
            result.devices.retain(|device| !new_devices.contains(device));
        }
        round
    }
}

fn overlaps((start, end): Window, times: &Times) -> bool {
    (start, Bound::Unbounded).contains(times.end()) && (Bound::Unbounded, end).contains(times.start())
}
