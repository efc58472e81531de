//! The proof that marked nodes are empty, whether they are live or dead.
//!
//! Nodes are empty if two remaining members count no replica on their stores in several samples, spaced by
//! the server's clock, while the nodes stay marked. If the port can read the decommission status, that must
//! also show zero through both members in each sample. A node's own gauges are never used.
//!
//! The samples stand for two facts: no replica is hidden in an unfinished joint configuration, and no member can
//! still add one. The status shows the first. So one sample with a status is enough, once [every member has long
//! seen the marks](spread_of_marks).

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::spread_of_marks;
use crate::execute::event::{Look, Progress};
use crate::execute::moves::lists::{is_list_whole, listed_moves};
use crate::execute::state::work::Removal;
use crate::execute::state::{State, scan_pause};
use crate::execute::steps::vocabulary::names::{name, names, verb};
use crate::execute::steps::vocabulary::verdict::{self, ACT_SHOWS_WITHIN, Ctx, Verdict};
use crate::execute::steps::vocabulary::view::{self, MarkState, gateway_views, mark_state};
use crate::journal::StopReason;
use crate::observation::volume::{Logical, mixed_speed};
use crate::plan::{Plan, Step};
use crate::policy::RECOVERY_RATE;
use crate::rows::Query;
use crate::topology::{NodeId, StoreId};
use crate::util::time::later;

pub(in crate::execute) struct Counts {
    /// `false` if no count was due.
    pub(in crate::execute) was_asked: bool,
    /// The count and the server's time of each member that answered.
    answers: Vec<(u64, Timestamp)>,
}

pub(in crate::execute) enum Count {
    /// No count was due.
    Skipped,
    /// No member answered.
    Failed(Verdict),
    /// At least one member counts replicas. Contains the first member's count.
    Left(u64),
    /// No member counts a replica. Contains the server's time. Call [`Counts::confirm`] next.
    Zero(Timestamp),
}

pub(in crate::execute) fn planned_stores(plan: &Plan, nodes: &[NodeId]) -> BTreeSet<StoreId> {
    nodes.iter().filter_map(|n| plan.leaving(*n)).flat_map(|l| l.stores.iter().copied()).collect()
}

/// Returns a poll with the queries of the proof. `first` goes to the first member, and must include the
/// liveness.
pub(in crate::execute) fn build_poll(
    state: &State,
    work: &Removal,
    at: Timestamp,
    nodes: &[NodeId],
    mut first: Vec<Query>,
) -> Look {
    let count = Query::ReplicaCounts(planned_stores(&state.ledger.plan, nodes).into_iter().collect());
    let is_due = work.moves.watch.scan_due(at);
    let asks_both = is_due && work.is_confirming;

    if is_due {
        first.push(count.clone());
    }
    let mut further = vec![Query::Liveness];
    if asks_both {
        further.push(count);
    }

    let mut look = view::poll_gateways(state, at, &first, &further);
    if asks_both {
        look.statuses = state.gateways(at).into_iter().map(|via| (via.clone(), nodes.to_vec())).collect();
    }
    look
}

/// Returns a wait or a stop unless two members report that all nodes are still marked.
pub(in crate::execute) fn block_unless_marked(
    ctx: &mut Ctx<'_>,
    work: &mut Removal,
    nodes: &[NodeId],
) -> Option<Verdict> {
    let needed = ctx.state.views_needed();
    let mut marks = nodes.iter().map(|id| (*id, mark_state(ctx.looked, *id, needed)));
    let (id, mark) = marks.find(|(_, mark)| *mark != MarkState::Set)?;
    if mark == MarkState::Clear {
        return Some(stop_for_recommission(ctx, id));
    }

    work.samples.reset();
    work.marks_shown.clear();
    let name = name(&ctx.state.ledger, id);
    Some(verdict::wait_or_time_out(ctx, format!("{needed} members to confirm that {name} is still marked")))
}

/// Returns a verdict if one of `nodes` had our mark in an earlier run, and has none now. It must not be
/// marked again.
pub(in crate::execute) fn block_if_recommissioned(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Option<Verdict> {
    let needed = ctx.state.views_needed();
    let mut marked = nodes.iter().copied().filter(|node| ctx.state.ledger.confirmed_marks.contains(node));
    let node = marked.find(|node| mark_state(ctx.looked, *node, needed) == MarkState::Clear)?;

    // The earlier run may have ended a moment ago.
    if ctx.at.duration_since(ctx.entered()) < ACT_SHOWS_WITHIN {
        return Some(Verdict::Wait(format!(
            "{needed} members to see the mark of {}",
            name(&ctx.state.ledger, node)
        )));
    }
    Some(stop_for_recommission(ctx, node))
}

pub(in crate::execute) fn stop_for_recommission(ctx: &Ctx<'_>, node: NodeId) -> Verdict {
    Verdict::stop_with(
        StopReason::Recommissioned,
        format!("{} was recommissioned by someone else during the operation", name(&ctx.state.ledger, node)),
        vec!["its mark is cleared, and the journal has no record of that".to_owned()],
        vec![
            "find out who did it; undo this operation, then make a new plan if the node should still leave"
                .to_owned(),
        ],
    )
}

impl Counts {
    /// Reads the counts of this poll, and schedules the next one.
    pub(in crate::execute) fn read(
        ctx: &mut Ctx<'_>,
        work: &mut Removal,
        stores: &BTreeSet<StoreId>,
    ) -> Self {
        let was_asked = ctx.looked.replies.iter().any(|r| matches!(r.query, Query::ReplicaCounts(_)));
        if was_asked {
            let pause = scan_pause(ctx.state);
            work.moves.watch.record_scan(ctx.at, pause);
        }
        Self {
            was_asked,
            answers: gateway_views(ctx.looked).iter().filter_map(|view| view.replica_count(stores)).collect(),
        }
    }

    /// Returns the count of the first member that answered.
    pub(in crate::execute) fn left(&self) -> Option<u64> {
        self.answers.first().map(|(left, _)| *left)
    }

    /// Reports progress, and starts the proof again unless every count is zero.
    pub(in crate::execute) fn record_progress(
        &self,
        ctx: &mut Ctx<'_>,
        work: &mut Removal,
        nodes: &[NodeId],
    ) -> Count {
        report_bytes(ctx, work, nodes, self.left().unwrap_or(work.moves.watch.left()));

        let Some(&(left, server_time)) = self.answers.first() else {
            if !self.was_asked {
                return Count::Skipped;
            }
            work.samples.reset();
            let names = names(&ctx.state.ledger, nodes);
            return Count::Failed(verdict::wait_or_time_out(
                ctx,
                format!("a member to count the replicas on {names}"),
            ));
        };

        if left > 0 || status_objection(ctx, nodes).is_none() {
            ctx.state.timers.note_preconditions_met();
        }
        report_replicas(ctx, work, nodes, left);

        if self.answers.iter().any(|(left, _)| *left > 0) {
            work.samples.reset();
            work.is_confirming = false;
            return Count::Left(left);
        }
        Count::Zero(server_time)
    }

    /// Records a count of zero as a sample. Returns the number of samples if they prove that the nodes are
    /// empty, and otherwise a wait or a stop.
    pub(in crate::execute) fn confirm(
        &self,
        ctx: &mut Ctx<'_>,
        work: &mut Removal,
        nodes: &[NodeId],
        server_time: Timestamp,
    ) -> Result<u32, Verdict> {
        let needed = ctx.state.views_needed();
        if self.answers.len() < needed {
            work.samples.reset();
            work.is_confirming = true;
            wake_for_count(ctx, work, ctx.at);
            let names = names(&ctx.state.ledger, nodes);
            return Err(Verdict::Wait(format!("{needed} members to count the replicas on {names}")));
        }
        if let Some(waiting) = status_objection(ctx, nodes) {
            work.samples.reset();
            return Err(verdict::wait_or_time_out(ctx, waiting));
        }

        let wanted = ctx.state.policy().samples.max(1);
        let spacing = ctx.state.policy().sample_spacing;
        let agreeing = work.samples.add(server_time, spacing);
        let statuses = ctx.looked.statuses.iter().filter(|(_, status)| matches!(status, Ok(Some(_)))).count();
        let final_from = if statuses >= needed { spread_of_marks::final_from(ctx, work) } else { None };
        if agreeing >= wanted || final_from.is_some_and(|time| time <= server_time) {
            return Ok(agreeing);
        }

        let until_sample = work.samples.next_in(server_time, spacing);
        let pause =
            final_from.map_or(until_sample, |time| until_sample.min(time.duration_since(server_time)));
        wake_for_count(ctx, work, later(ctx.at, pause));
        let names = names(&ctx.state.ledger, nodes);
        let is = verb(nodes, "is", "are");
        Err(Verdict::Wait(format!("confirmation that {names} {is} empty ({agreeing} of {wanted})")))
    }
}

/// Records that `left` replicas remain on the leaving `nodes`, and reports progress if that number has
/// changed.
fn report_replicas(ctx: &mut Ctx<'_>, work: &mut Removal, nodes: &[NodeId], left: u64) {
    // After a resume the first count is below the total, so also use the count from the time of the mark.
    let replicas_at_mark = nodes.iter().filter_map(|node| ctx.state.ledger.held.get(node));
    let replicas_at_mark = replicas_at_mark.fold(0_u64, |sum, count| sum.saturating_add(*count));

    // Before a repair has marked its nodes, most ranges may not be moving yet. So give no time estimate.
    let awaits_mark = matches!(ctx.state.current_step(), Some(Step::MarkGone { .. }));

    let watch = &mut work.moves.watch;
    let has_changed = watch.left() != left;
    watch.record_count(ctx.at, left);
    if has_changed {
        let (per_minute, eta) = watch.rate_and_eta();
        let eta = if awaits_mark { None } else { eta };
        ctx.notify.push(Progress::Replicas {
            left,
            of: watch.highest_count().max(replicas_at_mark),
            per_minute,
            eta,
        });
    }
}

/// Records the size of the `replicas` that are left, if this poll has read it, and reports it if it has
/// changed.
fn report_bytes(ctx: &mut Ctx<'_>, work: &mut Removal, nodes: &[NodeId], replicas: u64) {
    let plan = ctx.plan();
    let has_read_compression = work.sizes.record_blocks(ctx.looked, nodes);
    match logical_bytes_left(ctx, &planned_stores(&plan, nodes), replicas) {
        Some(logical) => work.sizes.record_list(logical),
        None if has_read_compression => {}
        None => return,
    }

    let are_dead = nodes.iter().any(|node| plan.gone().contains(node));
    // Until its compression is measured, the size of time-series data is only an upper bound, which would
    // stay as the total of the progress line. So report nothing yet, except for dead nodes, which are not
    // measured.
    if work.sizes.next_query().is_some() && !are_dead {
        return;
    }

    let left = work.sizes.left();
    let speed = mixed_speed(ctx.obs.rate(RECOVERY_RATE), left.series_share());
    let watch = &mut work.moves.watch;
    // `of` is the highest size so far, which serves as the total. There is none if nothing has changed.
    let Some(of) = watch.record_bytes(ctx.at, left.total(), speed.round() as u64) else { return };
    let (_, eta) = watch.rate_and_eta();
    ctx.notify.push(Progress::Bytes { left: left.total(), of, eta });

    let of = work.sizes.most_series(left.series);
    if of > 0 {
        ctx.notify.push(Progress::TimeSeriesBytes {
            left: left.series,
            of,
            is_upper_bound: left.is_upper_bound,
        });
    }
}

/// Returns the size of the `replicas` that are left on `stores`, as the bytes of their rows (logical bytes),
/// not of their files. Returns `None` if this poll has not read the sizes.
fn logical_bytes_left(ctx: &Ctx<'_>, stores: &BTreeSet<StoreId>, replicas: u64) -> Option<Logical> {
    let rows = listed_moves(ctx.looked)?;
    let sizes = ctx.queried().sizes.known()?.clone();
    let mut logical = Logical::sum(rows, |range| {
        range.replicas.iter().filter(|store| stores.contains(store)).count() as f64
    })?;
    if is_list_whole(ctx.looked) {
        return Some(logical);
    }

    // The list has reached its limit and may be incomplete, so use the sizes that the stores report. Those
    // lag, and never change for a dead store. So if the stores report 1000 replicas and 400 are left, take 40
    // %.
    let bytes: Option<u64> =
        sizes.iter().filter(|row| stores.contains(&row.store_id)).map(|row| row.logical_bytes).sum();
    let reported_replicas: Option<u64> =
        stores.iter().map(|store| ctx.obs.node_of_store(*store)?.stores.get(store)?.status.range_count).sum();
    let share_left = (replicas as f64 / reported_replicas?.max(1) as f64).min(1.0);
    logical.scale_to(bytes? as f64 * share_left);
    Some(logical)
}

/// Schedules the next poll for `due`, or for the next allowed scan if that is later.
fn wake_for_count(ctx: &mut Ctx<'_>, work: &Removal, due: Timestamp) {
    let next = work.moves.watch.next_scan().unwrap_or(ctx.at);
    ctx.wake(due.max(next));
}

/// Checks that the decommission status from every queried member shows `nodes` as marked and empty. If not,
/// returns the text of a wait for that. Returns `None` if they do, or if the adapter cannot read such a
/// status.
fn status_objection(ctx: &Ctx<'_>, nodes: &[NodeId]) -> Option<String> {
    ctx.looked.statuses.iter().find_map(|(gateway, answer)| {
        let statuses = match answer {
            Ok(None) => return None,
            Ok(Some(statuses)) => statuses,
            Err(why) => return Some(format!("{gateway} to report its decommission status ({why})")),
        };

        nodes.iter().find_map(|node| match statuses.iter().find(|s| s.node == *node) {
            Some(status) if status.decommissioning && status.replicas == 0 => None,
            Some(status) if status.decommissioning => Some(format!(
                "the decommission status of {} to show no replicas ({gateway} reports {left})",
                name(&ctx.state.ledger, *node),
                left = status.replicas
            )),
            _ => {
                Some(format!("{gateway} to confirm that {} is still marked", name(&ctx.state.ledger, *node)))
            }
        })
    })
}
