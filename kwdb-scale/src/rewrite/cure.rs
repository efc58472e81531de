//! Compares the values of one table, judges all its differences, and only then copies rows.

use std::ops::{Bound, RangeBounds as _};

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::comparison::rewrite::Window;
use kwdb_scale_core::ports::PortErrorKind;
use tokio::sync::mpsc::UnboundedSender;

use super::devices::Devices;
use super::differences::{Difference, Fate, Times};
use super::doubt::{DoubtKind, Doubts};
use super::judge::{RowCopy, Trust, doubt_revived_rows, judge, lies_in, span_of, trust_unless_deleted};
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

/// The writes of at most this time before a start are counted, if the timestamps do not show when the power has failed.
const LONGEST_OUTAGE: SignedDuration = SignedDuration::from_hours(24);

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
    /// If so, each hour whose counts differ is compared, and not only the last minutes before each cut.
    pub(super) do_counts_differ: bool,
}

/// The slices that differ.
type Found = Vec<(Span, Vec<Difference>)>;

/// Where to look, and whom to believe.
pub(super) struct Terms {
    pub(super) cuts: Vec<Span>,
    /// If there is one, no other of the `cuts` explains a missing row.
    pub(super) stated_cut: Option<Span>,
    pub(super) trusted: Option<Nodes>,
}

enum Judgement {
    Final(Values),
    Curable { found: Found, trust: Trust, devices: Devices },
}

impl Cure<'_> {
    pub(super) async fn run(mut self, terms: &Terms) -> Result<Values, Setback> {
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

    async fn compare_and_judge(&mut self, terms: &Terms) -> Result<Judgement, Setback> {
        let mut last_minutes = self.find_last_minutes(&terms.cuts).await?;
        let slices = self.choose_slices(&last_minutes).await?;

        let mut found = self.examine(slices.clone()).await?;
        self.result.compared = merge([self.result.compared.clone(), slices].concat());
        if found.is_empty() {
            return Ok(Judgement::Final(Values::Untouched));
        }

        let devices = self.statements.find_devices().await?;
        for difference in differences_in(&found) {
            last_minutes.note_row(*difference.times.end());
        }
        if let Some(cut) = &terms.stated_cut {
            last_minutes.keep_only(cut);
        }
        self.explain_gaps(&mut found, &devices, &last_minutes.spans(), terms).await?;

        let trust = match &terms.trusted {
            Some(nodes) => trust_unless_deleted(differences_in(&found), &devices, nodes),
            None => judge(differences_in(&found), &devices, last_minutes.spans()),
        };
        Ok(match trust {
            Ok(trust) => Judgement::Curable { found, trust, devices },
            Err(doubts) => Judgement::Final(Values::InDoubt(doubts)),
        })
    }

    /// An old server shows no deletions, so there the rows of the last minutes pass for lost inserts.
    async fn explain_gaps(
        &mut self,
        found: &mut Found,
        devices: &Devices,
        last_minutes: &[Span],
        terms: &Terms,
    ) -> Result<(), Setback> {
        let has_history = self.statements.has_history();
        if has_history {
            let gaps = found.iter_mut().flat_map(|(_, differences)| differences).collect();
            let first_cut = last_minutes.first().map_or(Timestamp::MAX, |span| span.start);
            self.statements.explain_gaps(gaps, devices, first_cut, terms.trusted.is_some()).await?;
        }

        for gap in found.iter_mut().flat_map(|(_, differences)| differences) {
            let is_before_cut = lies_in(last_minutes, &gap.times);
            if !has_history && is_before_cut {
                gap.fate = Fate::Lost;
            } else if gap.fate == Fate::Lost && terms.stated_cut.is_some() && !is_before_cut {
                gap.fate = Fate::Unknown;
            }
        }
        Ok(())
    }

    /// Finds the lost writes to old rows, such as corrections, which neither counts nor the last minutes show.
    async fn find_uneven_writes(&mut self, last_minutes: &LastMinutes) -> Result<Vec<Span>, Setback> {
        let mut hours = Vec::new();
        if !self.statements.has_history() {
            return Ok(hours);
        }

        for span in last_minutes.spans() {
            let written = span.start.max(shift(span.end, -LONGEST_OUTAGE))..span.end;
            hours.extend(self.statements.find_uneven_writes(&written).await?);
        }
        Ok(hours)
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

    async fn choose_slices(&mut self, last_minutes: &LastMinutes) -> Result<Vec<Span>, Setback> {
        let hours = self.find_uneven_writes(last_minutes).await?;
        let has_uneven_deletion = hours.iter().any(|hour| hour.contains(&Timestamp::UNIX_EPOCH));

        let mut slices = Vec::new();
        if self.do_counts_differ || has_uneven_deletion {
            slices = self.statements.find_slices(&mut self.result.unnamed_hours).await?;
        }

        for span in merge([last_minutes.spans(), hours].concat()) {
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
        let span = span_of(&copy.times);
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

fn differences_in(found: &Found) -> impl Iterator<Item = &Difference> {
    found.iter().flat_map(|(_, differences)| differences)
}

fn overlaps((start, end): Window, times: &Times) -> bool {
    (start, Bound::Unbounded).contains(times.end()) && (Bound::Unbounded, end).contains(times.start())
}
