//! Advice for a decommission that no running operation monitors.

use std::path::Path;

use kwdb_scale::parts::{Ledger, MIN_MEMBERS, Step};
use kwdb_scale::{Cure, NodeClass, NodeId, Operation, Past, Plan, Status};

use super::operations::Overview;
use super::status::ids;
use super::suggested_commands::{command, command_in, recommission};
use super::unfinished::Survey;
use crate::cli::Global;
use crate::terminal::Ui;

#[derive(Clone, Copy)]
pub(crate) enum WayToFinish {
    Resume,
    /// A marked node is down, so a recommission would end its repair.
    OnlyResume,
    TakeOver,
    /// A marked node is down.
    Gone,
    /// Too few members remain to take its replicas.
    Replace,
    /// A marked node is down, and too few members remain to repair it.
    StartAgain,
    /// A member is down.
    None,
}

/// Warns about a decommission that no operation guards, or that no recorded operation began.
pub(crate) fn warn_of_unguarded_decommission(
    ui: &Ui,
    journal: Option<&Path>,
    overview: &Overview<'_>,
    status: &Status,
    is_locked: bool,
) {
    let advice_for = |nodes: &[NodeId]| {
        let way = way_to_finish(&overview.survey, status, nodes);
        advice(overview.survey.global, journal, nodes, way)
    };

    if let Some(found) = &status.unwatched {
        let dead = status.nodes.iter().filter(|node| node.class == NodeClass::Dead);
        let dead = Vec::from_iter(dead.map(|node| node.id));
        ui.say(warning(&found.nodes, found.ranges, &dead) + &advice_for(&found.nodes));
        return;
    }

    let unexplained = &status.leaving_without_record;
    if let Some(first) = unexplained.first()
        && !is_locked
    {
        ui.say(format_args!(
            "{first} is being decommissioned, but not by an operation recorded here{}",
            advice_for(unexplained)
        ));
    }
}

/// Chooses the advice for finishing the decommission of `nodes`, which no running operation guards.
fn way_to_finish(survey: &Survey<'_>, status: &Status, nodes: &[NodeId]) -> WayToFinish {
    let can_resume = |past: &&Past| survey.outlook(past).cures.contains(&Cure::Resume(past.id().to_owned()));
    let resumable = survey.newest_unfinished().ok().flatten().filter(can_resume);

    let can_resume_all =
        resumable.is_some_and(|past| nodes.iter().all(|id| past.ledger().marked.contains(id)));
    let is_down = status.nodes.iter().any(|node| nodes.contains(&node.id) && node.down_since.is_some());
    let are_all_up = status.nodes.iter().all(|node| node.down_since.is_none());
    let unmarked =
        status.nodes.iter().filter(|node| matches!(node.class, NodeClass::Member | NodeClass::Dead));
    let has_too_few = unmarked.count() < MIN_MEMBERS;

    // Prefer to resume the operation that has set the marks. If a marked node is down, no recommission is
    // offered beside that.
    if can_resume_all {
        if is_down { WayToFinish::OnlyResume } else { WayToFinish::Resume }
    } else if is_down {
        if has_too_few { WayToFinish::StartAgain } else { WayToFinish::Gone }
    } else if has_too_few {
        WayToFinish::Replace
    } else if are_all_up {
        WayToFinish::TakeOver
    } else {
        WayToFinish::None
    }
}

/// Warns that nothing guards the decommission of `nodes`, while `ranges` ranges have yet to drop replicas.
/// `down` are the dead members.
fn warning(nodes: &[NodeId], ranges: usize, down: &[NodeId]) -> String {
    let danger = match down {
        [] => "If a member goes down now, KWDB removes live replicas".to_owned(),
        _ => {
            format!("KWDB is removing live replicas now, because node {} is down, so act at once", ids(down))
        }
    };
    format!(
        "warning: no operation is guarding the decommission of node {}: {ranges} ranges still have more \
         replicas than they will need. {danger}",
        ids(nodes)
    )
}

/// Returns a warning if an unfinished scale-in may have left a node marked while ranges drop replicas, for
/// example from five to three. That is dangerous without the guard. Only the journal is used, not the
/// cluster.
pub(crate) fn warning_from_journal(ledger: &Ledger) -> Option<String> {
    warning_of_possible_marks(&ledger.plan, &ledger.guarded_marks())
}

/// Returns the same warning for an operation whose process is about to exit.
///
/// A running operation updates its ledger only between actions, so the ledger lacks a mark that is under way.
/// The current step shows which nodes that can be.
pub(crate) fn warning_at_exit(operation: &Operation) -> Option<String> {
    let ledger = operation.ledger();
    let step_index = operation.snapshot().step.checked_sub(1);

    match step_index.and_then(|index| ledger.plan.steps.get(index)) {
        Some(Step::Mark { nodes } | Step::AwaitEmpty { nodes }) => {
            warning_of_possible_marks(&ledger.plan, nodes)
        }
        _ => warning_from_journal(&ledger),
    }
}

fn warning_of_possible_marks(plan: &Plan, nodes: &[NodeId]) -> Option<String> {
    if nodes.is_empty() || !plan.drops_replicas() {
        return None;
    }

    Some(format!(
        "warning: node {} may be marked, and ranges may still be shrinking. KWDB then removes live replicas while any \
         member is down",
        ids(nodes)
    ))
}

/// Returns advice for marked `nodes` that no running operation guards: how to finish their decommission and,
/// unless one of them is down, how to recommission them. Each line begins with a newline and is indented.
pub(crate) fn advice(global: &Global, journal: Option<&Path>, nodes: &[NodeId], way: WayToFinish) -> String {
    let list = ids(nodes).replace(',', "");
    let check = command(global, format_args!("check scale-in {list} --take-over"));
    let keep = format!("recommission with {}", command_in(global, journal, recommission(nodes)));
    let resume = format!("continue with {}", command_in(global, journal, "resume"));
    let finish = match way {
        WayToFinish::Resume => resume,
        WayToFinish::OnlyResume => return format!("\n  {resume}"),
        WayToFinish::TakeOver => {
            format!("if no other machine is working on it, see how to finish it with {check}")
        }
        WayToFinish::Gone => {
            return "\n  another machine may be repairing it; if not, scale it in or replace it, with --gone"
                .to_owned();
        }
        WayToFinish::Replace => {
            return format!(
                "\n  that cannot finish, because {MIN_MEMBERS} members must remain: keep it running, and {keep}\n  \
                 to retire its machine, then add a node in its place: replace {list} --with HOST"
            );
        }
        WayToFinish::StartAgain => {
            return format!(
                "\n  too few members remain to take its replicas: if it was only stopped, start it on its store, \
                 and then {keep}\n  if its machine or its store is gone, replace it, with --gone"
            );
        }
        WayToFinish::None => "continue where it was started".to_owned(),
    };
    format!("\n  {finish}\n  or {keep}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::screen::tests::{ALL_RECORDS, NO_JOURNAL_OPTION, assert_screen, global, replayed_journal};

    /// If a member is down already, the warning says that the danger exists now, and not "If a member …".
    #[test]
    fn dead_member_is_not_called_a_possibility() {
        let leaving = [NodeId(5)];
        let shrinking_ranges = 38;
        let dead = [NodeId(3)];

        let text = warning(&leaving, shrinking_ranges, &dead);
        assert!(text.contains("now, because node 3 is down"), "{text}");
        assert!(!text.contains("If a member"), "{text}");
    }

    /// KWDB removes live replicas if a member fails while ranges drop replicas, for example from five to
    /// three. The plan of such a scale-in has the finding `factor-shrinks`.
    #[test]
    fn interrupted_scale_in_gets_a_warning_only_if_ranges_drop_replicas() {
        // This journal ends while a node is decommissioning.
        let mut ledger = replayed_journal("lab/journal-scale-in-cut-at-empty.jsonl", ALL_RECORDS);
        let mut warning_if_all_findings_are = |check: &str| {
            for finding in &mut std::sync::Arc::make_mut(&mut ledger.plan).findings {
                finding.check = check.to_owned();
            }
            warning_from_journal(&ledger)
        };

        assert!(warning_if_all_findings_are("factor-shrinks").is_some());
        assert!(warning_if_all_findings_are("another-check").is_none());
    }

    #[test]
    fn advice_to_resume_or_take_over_matches_snapshots() {
        let shrinking_ranges = 38;
        let marked = [NodeId(5)];
        let dead_members = [];
        let text = |way| {
            warning(&marked, shrinking_ranges, &dead_members)
                + &advice(&global(), NO_JOURNAL_OPTION, &marked, way)
        };
        assert_screen("unwatched", |_| [WayToFinish::Resume, WayToFinish::TakeOver].map(text).join("\n\n"));
    }
}
