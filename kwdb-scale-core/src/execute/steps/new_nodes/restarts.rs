//! Watches new nodes for restarts. A node that crashes and is restarted before its liveness expires looks
//! healthy in every poll.

use crate::execute::steps::vocabulary::names::name;
use crate::execute::steps::vocabulary::sickness;
use crate::execute::steps::vocabulary::verdict::{self, Ctx, Verdict};
use crate::execute::steps::vocabulary::view::gateway_views;
use crate::fact::Fact;
use crate::observation::diagnosis::Diagnosis;
use crate::topology::NodeId;
use crate::warning::{Warning, WarningKind};

/// The number of the policy's action deadlines for which a node must stay up after a restart.
const PROBATION_IN_ACT_DEADLINES: i32 = 4;

pub(in crate::execute) fn watch(ctx: &mut Ctx<'_>) {
    for node in ctx.obs.nodes.values().filter(|node| node.decommissioning == Fact::Known(false)) {
        let Fact::Known(started_at) = node.started_at else { continue };
        let ledger = &ctx.state.ledger;
        let has_joined = ledger.joined.values().any(|joined| *joined == node.id);
        let is_started = ledger.started_addresses().any(|address| node.address.known() == Some(address));
        if !(has_joined || is_started && !ledger.plan.known_ids.contains(&node.id)) {
            continue;
        }

        // A resumed run has not seen the first start. Each restart raises the epoch.
        let has_run_before = has_joined && epoch_of(ctx, node.id) > Some(1);
        if ctx.state.restarts.note_start(node.id, started_at, has_run_before) {
            let text = format!(
                "the new {} has restarted; {}",
                name(&ctx.state.ledger, node.id),
                sickness::adviser(ctx).cure(Diagnosis::Restarting)
            );
            ctx.warn(Warning::new(WarningKind::NodeRestarted, text).with_node(node.id));
        }
    }
}

/// Describes the new nodes that have restarted too recently to be trusted, if any. No live node may be marked
/// until they have stayed up long enough.
pub(in crate::execute) fn describe_recent(ctx: &Ctx<'_>) -> Option<String> {
    let probation = ctx.state.policy().act_deadline.saturating_mul(PROBATION_IN_ACT_DEADLINES);
    let nodes = ctx.state.restarts.within(probation, *ctx.obs.server_time.known()?);
    let names = Vec::from_iter(nodes.iter().map(|node| name(&ctx.state.ledger, *node)));

    let advice = Diagnosis::Restarting.advise(&names);
    (!nodes.is_empty())
        .then(|| format!("{advice}; a new node must stay up for {probation:#} after a restart"))
}

/// Holds back the end of an emptied node that is live, while a new node keeps restarting. An undo may still
/// need it.
pub(in crate::execute) fn keep_live_node(ctx: &mut Ctx<'_>, node: NodeId) -> Option<Verdict> {
    let problem = describe_recent(ctx)?;
    if ctx.obs.nodes.get(&node)?.is_available == Fact::Known(false) {
        return None;
    }

    let mut verdict = verdict::await_preconditions(ctx, vec![problem]);
    if let Verdict::Stop(stopped) = &mut verdict {
        let name = name(&ctx.state.ledger, node);
        stopped.next.push(format!("repair the new node and resume, or undo the operation to keep {name}"));
    }
    Some(verdict)
}

fn epoch_of(ctx: &Ctx<'_>, node: NodeId) -> Option<i64> {
    gateway_views(ctx.looked).iter().find_map(|view| view.liveness_of(node)?.0.epoch)
}
