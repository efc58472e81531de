//! Describes what an unfinished operation has changed so far.

use crate::execute::guard::may_be_live;
use crate::execute::state::State;
use crate::execute::state::work::Work;
use crate::execute::steps::vocabulary::names::{name, names};
use crate::hook::Hook;
use crate::journal::{Act, Certification, End, Ledger, StopReason, Stopped};
use crate::plan::Step;
use crate::policy::TIME_UNTIL_DEAD;
use crate::topology::NodeId;

impl Ledger {
    /// Describes the progress and the changes of an operation that stopped for `reason`, one fact a line.
    ///
    /// The [evidence](Stopped::evidence) of a stop includes these lines.
    pub fn standing(&self, reason: StopReason) -> Vec<String> {
        // Another process has taken the operation over, and may have changed any of this.
        if self.is_outdated {
            return Vec::new();
        }

        let steps = self.plan.steps.len();
        let mut lines = vec![format!("{} of {steps} steps done", self.cursor.min(steps))];
        if self.cursor < steps {
            lines.push(format!("current step: {}", self.plan.describe(self.cursor)));
        }

        lines.extend(self.why_data_is_held().map(|why| format!("the data is held still, because {why}")));
        lines.extend(self.describe_new_hosts());
        lines.extend(self.marked.iter().map(|node| self.describe_marked_node(*node, reason)));
        lines.extend(self.describe_leaving_hooks());
        for (name, saved) in self.saved.iter().filter(|(name, _)| !self.restored.contains(*name)) {
            let old = saved.old.as_deref().unwrap_or("no value");
            let price = if name == TIME_UNTIL_DEAD {
                ", so a member that is down for one to two minutes is rebuilt"
            } else {
                ""
            };
            let was = if self.unconfirmed_settings.contains(name) { "may have been" } else { "was" };
            lines.push(format!("{name} {was} changed from {old} to {}{price}", saved.ours));
        }
        lines
    }

    /// Describes what may have been installed, started or left behind on the joining hosts.
    fn describe_new_hosts(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (host, removal) in &self.installed {
            if removal.is_none() && !self.started.contains(host) {
                lines.push(format!(
                    "files and a user may have been installed on host {host}; an undo removes them"
                ));
            }
        }

        for host in &self.started {
            lines.push(match self.joined.get(host) {
                Some(node) => format!("{host} joined as {node}"),
                None => format!("a node may have been started on host {host}, and may still join"),
            });
        }

        for Certification { host, .. } in self.left_archives() {
            lines.push(format!(
                "an archive with the CA's private key may be on host {host}; an undo removes it"
            ));
        }
        lines
    }

    /// Describes the state in which a stop for `reason` leaves a node that the operation may have marked.
    fn describe_marked_node(&self, node: NodeId, reason: StopReason) -> String {
        let name = name(self, node);
        let step = self.plan.steps.get(self.cursor);
        // `withdrawn` has the nodes whose recommission was requested, and `cleared_marks` those for which it
        // has succeeded.
        let was_recommission_requested = self.withdrawn.contains(&node);
        let is_cleared = self.cleared_marks.contains(&node);

        if self.stopped.contains(&node) {
            // `ended_there` has the nodes whose stop command has succeeded.
            let is_in_doubt = step == Some(&Step::Stop { node }) && !self.ended_there.contains(&node);
            format!("{name} was told to stop{}", if is_in_doubt { ", but may still run" } else { "" })
        } else if reason == StopReason::Recommissioned {
            format!("{name} had been marked by this operation")
        } else if self.mark_failed(node) {
            format!("marking {name} failed, but it may be marked anyway")
        } else if !is_cleared && self.is_mark_in_doubt(node) {
            format!(
                "{name} may be marked as decommissioning: the last request about its mark is not confirmed"
            )
        } else if was_recommission_requested && self.suspended.is_some() {
            format!("{name} is recommissioned for the pause")
        } else if is_cleared {
            format!("{name} was recommissioned")
        } else if reason == StopReason::Suspended && !matches!(step, Some(Step::AwaitEmpty { .. })) {
            format!("{name} is empty, and stays marked")
        } else if self.plan.gone().contains(&node) {
            format!(
                "{name} stays marked as decommissioning, and KWDB keeps rebuilding its replicas on other \
                 nodes"
            )
        } else if matches!(step, Some(Step::Hook { .. })) {
            format!("{name} is empty, and stays marked")
        } else {
            format!("{name} stays marked as decommissioning, and KWDB keeps moving its replicas")
        }
    }

    fn is_mark_in_doubt(&self, node: NodeId) -> bool {
        let is_being_cleared =
            |act: &Act| matches!(act, Act::Recommission { nodes } if nodes.contains(&node));
        let is_being_set = self.unanswered_marks().contains(&node) && !self.confirmed_marks.contains(&node);
        self.withdrawn.contains(&node) || self.begun.iter().any(is_being_cleared) || is_being_set
    }

    fn describe_leaving_hooks(&self) -> impl Iterator<Item = String> {
        let runs =
            self.hooks.iter().filter(|run| run.hook == Hook::Leaving && !self.stopped.contains(&run.node));
        runs.map(|run| {
            let outcome =
                if run.result == Some(Ok(())) { "has succeeded" } else { "may have done part of its work" };
            format!("the leaving hook for {} {outcome}", name(self, run.node))
        })
    }
}

/// Adds the changes of an operation to the evidence of its stop, unless it leaves none behind, or
/// someone else may have changed them.
pub(in crate::execute) fn with_evidence(state: &State, mut stopped: Stopped) -> End {
    if !stopped.reason.is_final() && !state.ledger.is_outdated {
        let mut ledger = state.ledger.clone();
        ledger.cleared_marks.extend(seen_cleared(state, stopped.reason));

        stopped.evidence.extend(ledger.standing(stopped.reason));
        if state.may_drop_replicas() && stopped.reason != StopReason::Suspended {
            stopped.evidence.extend(describe_danger(state, &ledger));
        }
        stopped.evidence.extend(describe_certificates(state));
        stopped.evidence.extend(state.ledger.short_replica_warnings().iter().map(ToString::to_string));
    } else if state.ledger.is_outdated
        && state.may_drop_replicas()
        && let Some(danger) = describe_danger(state, &state.ledger)
    {
        stopped
            .evidence
            .push(format!("unless kwscale status shows that another process has resumed it, {danger}"));
    }
    End::Stopped(stopped)
}

/// Returns the warning for a run that ends while its leaving nodes are marked and not yet empty. The guard
/// ends with the run, so nothing would recommission them if a member failed. `None` if there is no such node.
fn describe_danger(state: &State, ledger: &Ledger) -> Option<String> {
    let marked = ledger.guarded_marks();
    if marked.is_empty() {
        return None;
    }

    let mut text = format!(
        "nothing guards the mark of {} now, and ranges may still be shrinking: while any member is down, \
         KWDB drops live replicas; keep every member up, and resume at once",
        names(ledger, &marked)
    );

    // Advise a recommission only for live nodes. That of a dead one would end the repair of its ranges.
    let call = state.witnesses.roll_call();
    let live = marked.iter().filter(|node| may_be_live(&state.roster, call, **node));
    let ids = Vec::from_iter(live.map(|node| node.0.to_string()));
    if !ids.is_empty() {
        text.push_str(&format!(", or end the danger with `kwscale recommission {}`", ids.join(" ")));
    }
    Some(text)
}

/// Returns the nodes that the journal lists as possibly marked, but that enough members saw unmarked at the
/// last poll. This needs an explanation: the mark failed, this operation asked to recommission the node, or
/// someone else recommissioned it.
fn seen_cleared(state: &State, reason: StopReason) -> Vec<NodeId> {
    let ledger = &state.ledger;
    let is_undone_by_others = reason == StopReason::Recommissioned;
    let may_mark_arrive = ledger.has_just_marked() || ledger.begun.iter().any(Act::marks);
    // That poll proves nothing while a mark of ours may still take effect.
    if may_mark_arrive && !is_undone_by_others {
        return Vec::new();
    }

    let mut nodes = ledger.marked.clone();
    nodes.retain(|node| is_undone_by_others || ledger.withdrawn.contains(node) || ledger.mark_failed(*node));

    let is_cleared = |node: &NodeId| {
        let sightings = state.witnesses.roll_call().sightings().filter(|(id, _)| id == node);
        let marks = Vec::from_iter(sightings.map(|(_, seen)| seen.is_marked));
        marks.len() >= state.views_needed() && marks.iter().all(|mark| *mark == Some(false))
    };
    nodes.iter().copied().filter(is_cleared).collect()
}

/// Describes the certificates that an undo would restore.
fn describe_certificates(state: &State) -> Vec<String> {
    let unchanged = match (state.current_step(), &state.work) {
        (Some(Step::Certify { host, .. }), Work::Certify(work)) if work.is_unchanged => Some(host),
        _ => None,
    };

    let mut lines = Vec::new();
    for Certification { host, .. } in state.ledger.restorable_certificates() {
        // `describe_new_hosts` reports the hosts that may have an archive.
        if state.ledger.left_archives().any(|left| left.host == *host) {
            continue;
        }
        lines.push(if unchanged == Some(host) {
            format!("the certificates of host {host} are unchanged")
        } else {
            format!("the certificates of host {host} may have been replaced; an undo restores them")
        });
    }
    lines
}
