//! The commands that go on with an operation that has not ended, and that take it back.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use kwdb_scale::Cluster;
use kwdb_scale_core::execute::{Cancel, End, Ledger, StopReason};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::Step;
use kwdb_scale_core::topology::{NodeClass, NodeId};

use crate::advice::{command_in, recommission};
use crate::cli::Global;

/// A command that can do without the cluster waits so long for it.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);

/// What has become of marks since a journal was written. Empty if the cluster was not read.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    removed: BTreeSet<NodeId>,
    clear: BTreeSet<NodeId>,
}

impl Marks {
    pub(crate) fn of(observation: &Observation) -> Self {
        let clear = observation.nodes.values().filter(|node| node.decommissioning == Fact::Known(false));
        Self {
            removed: observation.of_class(NodeClass::Removed).map(|node| node.id).collect(),
            clear: clear.map(|node| node.id).collect(),
        }
    }

    pub(crate) async fn read(cluster: &Cluster) -> Self {
        match tokio::time::timeout(PATIENCE, cluster.observe()).await {
            Ok(Ok(observation)) => Self::of(&observation),
            _ => Self::default(),
        }
    }

    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains(&node)
    }

    /// Returns a node whose mark the operation relies on, and somebody else has taken back.
    pub(crate) fn taken_back(&self, ledger: &Ledger) -> Option<NodeId> {
        if ledger.cancel == Some(Cancel::Undo) {
            return None;
        }
        let marked = ledger.plan.steps.iter().take(ledger.cursor).flat_map(|step| match step {
            Step::Mark { nodes } | Step::MarkGone { nodes } => nodes.as_slice(),
            _ => &[],
        });
        marked.copied().find(|node| self.clear.contains(node) && !ledger.withdrawn.contains(node))
    }
}

/// The commands that go on with an operation, and take it back. `journal` is named where they would not find it.
pub(crate) fn next_commands(
    global: &Global,
    journal: Option<&Path>,
    ledger: &Ledger,
    marks: &Marks,
    may_undo: bool,
) -> Vec<String> {
    let reason = match &ledger.ended {
        None => None,
        Some(End::Stopped(stopped)) if !stopped.reason.is_final() => Some(stopped.reason),
        Some(_) => return Vec::new(),
    };
    let command = |words: &str| command_in(global, journal, words);
    // An undo that was begun is never turned round.
    if ledger.cancel == Some(Cancel::Undo) {
        return Vec::from_iter(may_undo.then(|| command("resume")));
    }
    // Only an undo ends an operation whose mark is taken back.
    if reason == Some(StopReason::Recommissioned) || marks.taken_back(ledger).is_some() {
        return Vec::from_iter(may_undo.then(|| command("resume --undo")));
    }
    let ours = &ledger.recommissionable() - &marks.removed;
    let has_left =
        ours.is_empty() && !(ledger.stopped.is_empty() && ledger.marked.is_disjoint(&marks.removed));
    let restores = !ledger.restorable().is_empty() || ledger.restorable_certificates().next().is_some();
    if !may_undo || has_left && !restores {
        return vec![command("resume")];
    }
    let marked = &ours - &ledger.withdrawn;
    // One that is named by its journal may not be the one that `recommission` undoes.
    let named = journal.is_some_and(Path::is_file);
    // Without its mark a dead node is not replaced: that is no way to go on.
    let gone = !ledger.plan.gone().is_empty();
    let back =
        if marked.is_empty() || named || gone { "resume --undo".to_owned() } else { recommission(&marked) };
    vec![command("resume"), command(&back)]
}

/// `true` if one of these commands goes on with the operation. The others take it back.
pub(crate) fn goes_on(command: &str) -> bool {
    command.starts_with("kwscale resume ") && !command.contains(" --undo")
}

/// Puts what one of these commands does before it.
pub(crate) fn in_a_sentence(command: &str) -> String {
    format!("{} by {command}", if goes_on(command) { "go on with it" } else { "take it back" })
}
