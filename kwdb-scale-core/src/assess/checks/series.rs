//! Checks on what can go wrong while time-series ranges move.

use super::replica_rows::causes_copies;
use super::{Check, InRepair, Input, Problem, Severities, balances_series};
use crate::assess::{Context, Severity};
use crate::comparison::rule_that_keeps_duplicates;
use crate::observation::Node;
use crate::policy::DEDUP_RULE;
use crate::rows::StoreRow;
use crate::topology::release::Defect;
use crate::words::SERIES_SPACE_RETURNS;

pub(super) const TS_DUPLICATES: Check = Check {
    name: "ts-duplicates",
    what: "`ts.dedup.rule` does not keep duplicates",
    source: "a move beside a writer doubles rows (replica_raftstorage.go)",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Warns,
    run: check_moves_double_no_rows,
    ..Check::DEFAULT
};

/// Finds a cluster that is set to keep duplicate time-series rows. A row that is written while its range is
/// copied reaches the new replica twice: with the copy, and from the Raft log (replica_raftstorage.go).
fn check_moves_double_no_rows(cx: &Context<'_>) -> Vec<Problem> {
    let Some(rule) = rule_that_keeps_duplicates(cx.obs) else { return Vec::new() };
    if !cx.moves_series() {
        return Vec::new();
    }

    let message = format!(
        "{DEDUP_RULE} is {rule}, so time-series rows that are written while their range moves can be \
         doubled"
    );
    let cure = "stop the writers of time-series tables until no range moves any more, and accept this check to \
                confirm that";
    vec![Problem::new(message).cure(cure).warn_if(!causes_copies(cx))]
}

pub(super) const TS_RELEASE: Check = Check {
    name: "ts-release",
    what: "a cluster with time-series data runs [V3.2.2 or newer](../releases.md)",
    source: "ranges of a dropped database get no new replica up to V3.1.0 (replica_command.go)",
    severities: Severities::for_changes(Severity::Warn),
    run: warn_old_release,
    ..Check::DEFAULT
};

/// The defects whose conditions nothing in the cluster shows, so that they cannot refuse a change.
const HARMS_OF_MOVES: [(Defect, &str); 3] = [
    (
        Defect::UnreliableSeriesMoves,
        "time-series ranges move only at KWDB's own pace, and those of a dropped database may never move, which stalls \
         a removal",
    ),
    (
        Defect::CopyHidesNeighbour,
        "a copy can also hide rows of other ranges on its receiver, so run status --rows afterwards",
    ),
    (
        Defect::CopiesFalseCounts,
        "a copy keeps false counts and averages of a device that has got over 65,535 rows since the last checkpoint, \
         so stop bulk loads first",
    ),
];

fn warn_old_release(cx: &Context<'_>) -> Vec<Problem> {
    let release = cx.obs.capabilities();
    let harms = HARMS_OF_MOVES.iter().filter(|(defect, _)| release.suffers(*defect));
    let harms = Vec::from_iter(harms.map(|(_, harm)| *harm));
    if harms.is_empty() || !cx.moves_series() {
        return Vec::new();
    }

    let cure = format!("upgrade to {}; replace a dead node before that", release.best_upgrade());
    vec![Problem::new(format!("on {release}, {}", harms.join("; "))).cure(cure)]
}

pub(super) const TS_DROPPED: Check = Check {
    name: "ts-dropped",
    what: "no range of a [dropped time-series database](placement.md#dropped-databases) has to move",
    source: "observed on V3.2.1",
    severities: Severities::for_removals(Severity::Warn),
    run: warn_dropped_database,
    ..Check::DEFAULT
};

fn warn_dropped_database(cx: &Context<'_>) -> Vec<Problem> {
    let dropped = cx.obs.ranges.known().into_iter().flatten().filter(|range| range.is_dropped_series());
    let count = dropped.filter(|range| cx.leaving.iter().any(|node| node.holds(range))).count();
    if count == 0 {
        return Vec::new();
    }

    let message = format!(
        "ranges of a dropped time-series database have to move: {count}; a node that has never had their \
         table cannot receive them, which stalls the removal"
    );
    let cure = "if it stalls, resume it when the job `GC for DROP DATABASE` has ended, `gc.ttlseconds` \
                after the drop";
    vec![Problem::new(message).cure(cure)]
}

pub(super) const TS_SPACE: Check = Check {
    name: "ts-space",
    what: "the [disk space](placement.md#disk-space) of time-series ranges that move to a new node \
           returns only after days; said if data fills half of a disk",
    source: "observed on V3.2.1",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: warn_scale_out_frees_no_space,
    ..Check::DEFAULT
};

/// Warns that a scale-out frees no disk space on the members at first, if one of them may need that.
fn warn_scale_out_frees_no_space(cx: &Context<'_>) -> Vec<Problem> {
    let grows = cx.change.add.len() > cx.change.remove.len();
    if !grows || !cx.moves_series() || !balances_series(cx.obs, cx.request) {
        return Vec::new();
    }
    if !cx.staying.iter().any(|node| may_fill_half_a_disk(cx, node)) {
        return Vec::new();
    }

    let message = "the members keep the files of time-series ranges that leave them, so their disks stay \
                   full at first";
    vec![Problem::new(message).cure(format!("keep enough room until then: {SERIES_SPACE_RETURNS}"))]
}

fn may_fill_half_a_disk(cx: &Context<'_>, node: &Node) -> bool {
    let series_disk = cx.disks().of_series(node).ok().flatten().filter(|series| series.is_own);
    let is_half_full =
        |store: &StoreRow| store.used.zip(store.available).is_none_or(|(used, free)| used >= free);

    series_disk.is_some_and(|series| series.disk().used >= series.disk().room)
        || node.stores.values().any(|store| is_half_full(&store.status))
}
