//! Watches the process and the log of a node that was started and has not appeared in the cluster.

use super::verdict::Ctx;
use crate::execute::event::{Begun, Look};
use crate::execute::work::Started;
use crate::fact::Fact;
use crate::journal::Act;
use crate::plan::Step;
use crate::ports::BegunWork;
use crate::topology::HostName;

/// Number of polls between inspections of the host. Most nodes join before the first inspection.
const POLLS_PER_INSPECTION: u32 = 5;
/// Number of polls after which the node's log is shown.
const POLLS_BEFORE_LOG: u32 = 3 * POLLS_PER_INSPECTION;

pub(super) fn add_inspection(work: &Started, step: Option<&Step>, look: &mut Look) {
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

/// Returns `true` if two consecutive inspections found no process and no listener. One is not enough, because a command that is about to
/// begin shows nothing.
pub(super) fn has_exited(ctx: &mut Ctx<'_>, work: &mut Started, host: &HostName, start: &Act) -> bool {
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

fn record_inspection(ctx: &Ctx<'_>, work: &mut Started, host: &HostName, start: &Act) {
    let facts = ctx.looked.hosts.get(host).and_then(Fact::known);
    let has_no_process =
        ctx.looked.begun.iter().any(|(act, found)| act == start && *found == Fact::Known(None));
    let is_silent = facts.and_then(|facts| facts.listening.known()).is_some_and(Vec::is_empty);
    work.absences = if has_no_process && is_silent { work.absences + 1 } else { 0 };

    if let Some(facts) = facts
        && !facts.log_end.is_empty()
    {
        work.log = vec![format!("the end of the node's log on host {host}:")];
        work.log.extend(facts.log_end.iter().map(|line| format!("  {line}")));
    }
}
