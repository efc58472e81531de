//! Finds a node that was started in the cluster, and watches its process and its log until it answers.

use crate::execute::event::{Begun, Look};
use crate::execute::state::State;
use crate::execute::state::work::Started;
use crate::execute::steps::vocabulary::verdict::Ctx;
use crate::fact::Fact;
use crate::journal::Act;
use crate::plan::Step;
use crate::ports::BegunWork;
use crate::rows::NodeRow;
use crate::topology::{Address, HostName, NodeId};

/// Number of polls between inspections of the host. Most nodes join before the first inspection.
const POLLS_PER_INSPECTION: u32 = 5;
/// Number of polls after which the node's log is shown.
const POLLS_BEFORE_LOG: u32 = 3 * POLLS_PER_INSPECTION;

/// Returns the node at `address` that is new since the plan was made, and has not joined for another host.
pub(in crate::execute) fn find_new_node<'a>(
    state: &State,
    rows: &'a [NodeRow],
    host: &HostName,
    address: &Address,
) -> Option<&'a NodeRow> {
    let ledger = &state.ledger;
    let taken = |id: NodeId| {
        ledger.plan.known_ids.contains(&id) || ledger.joined.iter().any(|(h, n)| h != host && *n == id)
    };
    // Two attempts at one address may have created two new ids. Prefer the live one, then the newest.
    rows.iter()
        .filter(|r| r.address.as_ref() == Some(address) && !taken(r.node_id))
        .max_by_key(|r| (r.is_live == Some(true), r.node_id))
}

/// Makes a poll read the process, the ports and the log of the started node, if that is due.
pub(in crate::execute) fn add_inspection(work: &Started, step: Option<&Step>, look: &mut Look) {
    if !work.is_due {
        return;
    }
    let Some(Step::Join { host, address, mode, join }) = step else { return };

    let act =
        Act::Start { host: host.clone(), address: address.clone(), mode: mode.clone(), join: join.clone() };
    look.begun.push((act, Begun::Work(BegunWork::Start(host.clone()))));
    look.hosts = vec![host.clone()];
    look.logs = vec![host.clone()];
}

/// Returns `true` if two consecutive inspections found no process and no listener. One is not enough, because
/// a command that is about to begin shows nothing.
pub(in crate::execute) fn has_exited(
    ctx: &mut Ctx<'_>,
    work: &mut Started,
    host: &HostName,
    start: &Act,
) -> bool {
    if work.is_due {
        record_inspection(ctx, work, host, start);
    }

    work.polls += 1;
    // After a resume, the process may have ended long ago.
    let is_resumed = work.polls == 1 && ctx.state.ledger.last.is_none();
    work.is_due = is_resumed || work.absences > 0 || work.polls.is_multiple_of(POLLS_PER_INSPECTION);

    if work.polls > POLLS_BEFORE_LOG && !work.log.is_empty() && !work.is_reported {
        work.is_reported = true;
        ctx.note(format!("the node on host {host} has not joined yet"));
        for line in &work.log {
            ctx.note(line.clone());
        }
    }
    work.absences >= 2
}

/// Records an inspection of the `host` whose node the action `start` has started. `work.absences` counts the
/// inspections in a row that found neither a process nor an open port. `work.log` keeps the end of the log.
fn record_inspection(ctx: &Ctx<'_>, work: &mut Started, host: &HostName, start: &Act) {
    let facts = ctx.looked.hosts.get(host).and_then(Fact::known);
    // For each begun action, the poll describes the process that still runs, or has `None` if it found none.
    let nothing_runs = Fact::Known(None);
    let has_no_process = ctx.looked.begun.iter().any(|(act, found)| act == start && *found == nothing_runs);
    let nothing_listens = facts.and_then(|facts| facts.listening.known()).is_some_and(Vec::is_empty);
    work.absences = if has_no_process && nothing_listens { work.absences + 1 } else { 0 };

    if let Some(facts) = facts
        && !facts.log_end.is_empty()
    {
        work.log = vec![format!("the end of the node's log on host {host}:")];
        work.log.extend(facts.log_end.iter().map(|line| format!("  {line}")));
    }
}
