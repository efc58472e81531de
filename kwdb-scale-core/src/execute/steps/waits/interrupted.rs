//! Waits for interrupted actions, whose outcome is unknown because our process was killed or a connection was
//! lost. Such an action may still be running, so no step continues, repeats it or undoes it until it has
//! ended.
//!
//! An action has ended when its port finds no trace of it in two polls. One poll is not enough, because a
//! command that is about to start shows only in the second. A start has also ended when its node has joined.
//! If the port cannot check, the action is assumed to have ended after its deadline. The step then uses only
//! facts from a later poll.

use jiff::{SignedDuration, Timestamp};

use super::limits;
use crate::execute::event::{ACT_MARGIN, Begun};
use crate::execute::state::{Stage, State};
use crate::execute::steps::new_nodes::started::find_new_node;
use crate::execute::steps::vocabulary::names::{name, names};
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::execute::steps::vocabulary::view::gateway_views;
use crate::fact::Fact;
use crate::journal::{Act, Record, StopReason};
use crate::plan::Step;
use crate::ports::{BegunMark, BegunWork, ClearData};
use crate::topology::{Address, HostName, NodeId};
use crate::warning::{Warning, WarningKind};

/// Returns the actions that may still be running. In an undo this includes every start whose node has not
/// joined, because the node can still join after its start command has returned.
fn possibly_running_acts(state: &State) -> Vec<Act> {
    let mut acts = state.ledger.begun.clone();
    if state.stage == Stage::Undo {
        for step in &state.ledger.plan.steps {
            let Step::Join { host, address, mode, join } = step else { continue };
            if state.ledger.started.contains(host) && !state.ledger.joined.contains_key(host) {
                let start = Act::Start {
                    host: host.clone(),
                    address: address.clone(),
                    mode: mode.clone(),
                    join: join.clone(),
                };
                acts.retain(|a| *a != start);
                acts.push(start);
            }
        }
    }

    acts.retain(|act| !state.interrupted.over().iter().any(|(over, _)| over == act));
    acts.retain(|act| !is_on_gone_machine(state, act));
    acts
}

fn is_on_gone_machine(state: &State, act: &Act) -> bool {
    match act {
        Act::Drain { node } | Act::Stop { node } => state.is_node_gone(*node),
        Act::Start { host, .. } | Act::ClearData { host, .. } => state.is_host_gone(host),
        _ => false,
    }
}

/// Returns the request that asks a port whether `act` is still running. Returns `None` for actions that end
/// with their caller, or that run one at a time on their host.
fn check_request(state: &State, at: Timestamp, act: &Act) -> Option<Begun> {
    match act {
        Act::Mark { nodes } | Act::Confirm { nodes } | Act::Recommission { nodes } => {
            Some(Begun::Mark(begun_mark(state, nodes)))
        }
        // The hosts of dead nodes are gone, so do not check them.
        Act::MarkGone { nodes } => {
            Some(Begun::Mark(BegunMark { hosts: Vec::new(), ..begun_mark(state, nodes) }))
        }
        Act::Start { host, .. } => Some(Begun::Work(BegunWork::Start(host.clone()))),
        Act::ClearData { host, directories } => Some(Begun::Work(BegunWork::ClearData(ClearData {
            host: host.clone(),
            directories: directories.clone(),
            deadline: limits::act_deadline(state, act).unsigned_abs(),
        }))),
        Act::Drain { node } | Act::Stop { node } => {
            let via = state.members().into_iter().cloned().collect();
            state.stop_target(*node, at).map(|node| Begun::Work(BegunWork::Stop { node, via }))
        }
        Act::SetSetting { .. }
        | Act::RestoreSetting { .. }
        | Act::WriteStartMode { .. }
        | Act::Enable { .. }
        | Act::Recopy { .. }
        | Act::Install { .. }
        | Act::Certify { .. }
        | Act::RestoreCertificates { .. }
        | Act::CleanCertificates { .. } => None,
    }
}

fn begun_mark(state: &State, nodes: &[NodeId]) -> BegunMark {
    let leaving = nodes.iter().filter_map(|node| state.ledger.plan.leaving(*node));
    BegunMark {
        nodes: nodes.to_vec(),
        hosts: leaving.filter_map(|leaving| leaving.host.clone()).collect(),
        via: state.members().into_iter().cloned().collect(),
    }
}

/// Returns the longest time that waiting for the interrupted actions may take.
pub(in crate::execute) fn extra_time(state: &State) -> SignedDuration {
    let acts = possibly_running_acts(state);
    let acts = acts.iter().chain(&state.ledger.begun);
    acts.map(|act| limits::act_deadline(state, act).saturating_add(ACT_MARGIN)).max().unwrap_or_default()
}

/// Returns each action that may still be running, with the request that checks it.
pub(in crate::execute) fn checks_to_poll(state: &State, at: Timestamp) -> Vec<(Act, Begun)> {
    possibly_running_acts(state)
        .into_iter()
        .filter_map(|act| check_request(state, at, &act).map(|begun| (act, begun)))
        .collect()
}

/// Returns a verdict if the step must first wait for an interrupted action, or poll again after one.
/// Otherwise returns `None`.
pub(in crate::execute) fn await_ends(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let open: Vec<Act> = checks_to_poll(ctx.state, ctx.at).into_iter().map(|(act, _)| act).collect();
    let mut verdict = None;
    for act in open {
        let why_unseen = match check_end(ctx, &act) {
            ActEnd::Seen => None,
            ActEnd::Assumed { why_unseen } => Some(why_unseen),
            ActEnd::NotYet(wait_or_stop) => return Some(wait_or_stop),
        };
        ctx.state.interrupted.presume_over(act, why_unseen);
        // This poll's facts may predate the end of the action.
        verdict = Some(Verdict::Again);
    }
    verdict
}

/// The evidence for the end of an interrupted action.
enum ActEnd {
    Seen,
    /// It could not be checked, and the action's deadline has passed.
    Assumed {
        why_unseen: String,
    },
    /// The action may still run, so the step waits or stops.
    NotYet(Verdict),
}

/// Decides from this poll whether an interrupted action has ended. A start has ended once its node is live.
fn check_end(ctx: &mut Ctx<'_>, act: &Act) -> ActEnd {
    if let Act::Start { host, address, .. } = act
        && let Some(node) = live_new_node(ctx, host, address)
    {
        // The join step, which records a new member, does not run in an undo.
        if ctx.state.stage == Stage::Undo {
            ctx.records.push(Record::Joined { host: host.clone(), node });
        }
        return ActEnd::Seen;
    }

    let limit = limits::act_deadline(ctx.state, act).saturating_add(ACT_MARGIN);
    let since = ctx.state.timers.acted_at().map_or(ctx.entered(), |acted| acted.max(ctx.entered()));
    let is_late = ctx.at.duration_since(since) >= limit;

    // The port describes what is still running, or answers `Known(None)` if nothing is.
    let running = ctx.looked.begun.iter().find(|(a, _)| a == act).map(|(_, fact)| fact.clone());
    if matches!(running, Some(Fact::Known(Some(_)))) {
        ctx.state.interrupted.note_running(act);
    }

    match running.unwrap_or_else(|| Fact::unknown("it was not inspected")) {
        Fact::Known(None) => {
            if ctx.state.interrupted.confirm_absence(act, ctx.at) {
                return ActEnd::Seen;
            }
            ActEnd::NotYet(Verdict::Wait(format!(
                "{} to finish, in case it is still in progress",
                describe_act(ctx, act)
            )))
        }
        // The join step applies its own deadline to a starting node.
        Fact::Known(Some(what)) if is_late && !is_start_in_step(ctx, act) => {
            ActEnd::NotYet(Verdict::stop_with(
                StopReason::Deadline,
                format!(
                    "{what} is still running after {limit:#}; nothing is repeated or undone until it ends"
                ),
                Vec::new(),
                vec!["wait for it to end, or stop it on its host".to_owned()],
            ))
        }
        Fact::Known(Some(what)) => ActEnd::NotYet(Verdict::Wait(match act {
            Act::Start { .. } => format!("{what} to join or to end"),
            _ => format!("{what} to end"),
        })),
        Fact::Unknown(why) if is_late => {
            let text = format!(
                "cannot check if {} is still in progress ({why}); assuming that it ended within {limit:#}",
                describe_act(ctx, act)
            );
            ctx.warn(Warning::new(WarningKind::Untested, text));
            ActEnd::Assumed { why_unseen: why }
        }
        Fact::Unknown(why) => {
            let words = describe_act(ctx, act);
            ActEnd::NotYet(Verdict::Wait(format!(
                "{words} to end, for up to {limit:#}, because that cannot be checked ({why})"
            )))
        }
    }
}

fn live_new_node(ctx: &Ctx<'_>, host: &HostName, address: &Address) -> Option<NodeId> {
    let views = gateway_views(ctx.looked);
    let mut rows = views.iter().filter_map(|view| find_new_node(ctx.state, view.nodes()?, host, address));
    rows.find(|row| row.is_live == Some(true)).map(|row| row.node_id)
}

fn is_start_in_step(ctx: &Ctx<'_>, act: &Act) -> bool {
    matches!(act, Act::Start { .. }) && ctx.state.stage == Stage::Step
}

fn describe_act(ctx: &Ctx<'_>, act: &Act) -> String {
    let ledger = &ctx.state.ledger;
    match act {
        Act::Mark { nodes } | Act::MarkGone { nodes } | Act::Confirm { nodes } => {
            format!("the mark of {}", names(ledger, nodes))
        }
        Act::Recommission { nodes } => format!("the recommissioning of {}", names(ledger, nodes)),
        Act::Start { host, .. } => format!("the start on host {host}"),
        Act::ClearData { host, .. } => format!("the clearing of old data on host {host}"),
        Act::Drain { node } => format!("the drain of {}", name(ledger, *node)),
        Act::Stop { node } => format!("the stop of {}", name(ledger, *node)),
        _ => "an act".to_owned(),
    }
}
