//! Describes what an unfinished operation has changed so far.

use super::state::State;
use super::steps::names::name;
use super::work::Work;
use crate::hook::Hook;
use crate::journal::{Certification, End, Ledger, StopReason, Stopped};
use crate::plan::Step;

impl Ledger {
    /// Describes the progress and the changes of an operation that stopped for `reason`, one fact a line.
    ///
    /// The [evidence](Stopped::evidence) of a stop includes these lines.
    pub fn standing(&self, reason: StopReason) -> Vec<String> {
        if self.is_outdated {
            return Vec::new();
        }

        let steps = self.plan.steps.len();
        let mut lines = vec![format!("{} of {steps} steps done", self.cursor.min(steps))];
        if self.cursor < steps {
            lines.push(format!("current step: {}", self.plan.describe(self.cursor)));
        }
        let removable = self
            .installed
            .iter()
            .filter(|(host, removal)| removal.is_none() && !self.started.contains(*host));
        lines.extend(removable.map(|(host, _)| {
            format!("files and a user may have been installed on host {host}; an undo removes them")
        }));
        for host in &self.started {
            lines.push(match self.joined.get(host) {
                Some(node) => format!("{host} joined as {node}"),
                None => format!("a node may have been started on host {host}, and may still join"),
            });
        }
        lines.extend(self.left_archives().map(|certification| {
            format!(
                "an archive with the CA's private key may be on host {}; an undo removes it",
                certification.host
            )
        }));
        lines.extend(self.marked.iter().map(|node| {
            let name = name(self, *node);
            match reason {
                _ if self.stopped.contains(node) => format!("{name} was told to stop"),
                StopReason::Recommissioned => format!("{name} had been marked by this operation"),
                _ if self.mark_failed(*node) => format!("marking {name} failed, but it may be marked anyway"),
                _ if self.withdrawn.contains(node) && self.suspended.is_some() => format!("{name} is recommissioned for the pause"),
                _ if self.withdrawn.contains(node) => {
                    format!("{name} was recommissioned while a member was down")
                }
                StopReason::Suspended if !matches!(self.plan.steps.get(self.cursor), Some(Step::AwaitEmpty { .. })) => format!("{name} is empty, and stays marked"),
                _ if self.plan.gone().contains(node) => {
                    format!("{name} stays marked as decommissioning, and KWDB keeps rebuilding its replicas on other nodes")
                }
                _ if matches!(self.plan.steps.get(self.cursor), Some(Step::Hook { .. })) => format!("{name} is empty, and stays marked"),
                _ => format!("{name} stays marked as decommissioning, and KWDB keeps moving its replicas"),
            }
        }));
        for run in
            self.hooks.iter().filter(|run| run.hook == Hook::Leaving && !self.stopped.contains(&run.node))
        {
            let has =
                if run.result == Some(Ok(())) { "has succeeded" } else { "may have done part of its work" };
            lines.push(format!("the leaving hook for {} {has}", name(self, run.node)));
        }
        for (name, saved) in self.saved.iter().filter(|(name, _)| !self.restored.contains(*name)) {
            lines.push(format!(
                "{name} was changed from {} to {}",
                saved.old.as_deref().unwrap_or("no value"),
                saved.ours
            ));
        }
        lines
    }
}

/// Adds the changes of an operation to the evidence of its stop, unless it leaves none behind, or
/// someone else may have changed them.
pub(super) fn with_evidence(state: &State, mut stopped: Stopped) -> End {
    if !stopped.reason.is_final() && !state.ledger.is_outdated {
        stopped.evidence.extend(state.ledger.standing(stopped.reason));
        stopped.evidence.extend(describe_certificates(state));
    }
    End::Stopped(stopped)
}

/// Describes the certificates that an undo would restore.
fn describe_certificates(state: &State) -> Vec<String> {
    let unchanged = match (state.step_at_hand(), &state.work) {
        (Some(Step::Certify { host, .. }), Work::Certify(work)) if work.is_unchanged => Some(host),
        _ => None,
    };

    let mut lines = Vec::new();
    for Certification { host, .. } in state.ledger.restorable_certificates() {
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
