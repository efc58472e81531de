//! Evaluates which members have answered a poll.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use crate::execute::event::Looked;
use crate::execute::state::{Stage, State};
use crate::journal::{StopReason, Stopped};
use crate::observation::Observation;
use crate::plan::Step;
use crate::topology::Address;

pub(super) enum Sight {
    /// Enough members answered, or it is too early to give up.
    Enough,
    /// Too few members answered, but others can be asked at once.
    AskOthers,
    /// Too few members have answered for the policy's stall time.
    Blind(Stopped),
}

pub(super) fn assess(state: &mut State, at: Timestamp, looked: &Looked) -> Sight {
    let asked = asked_gateways(looked);
    let mut members = state.members();
    members.retain(|member| asked.contains(&member.sql_address));

    let needed = state.views_needed().min(members.len());
    let answered = members.iter().filter(|member| has_answered(looked, &member.sql_address)).count();
    if answered >= needed {
        state.run.blind_since = None;
        return Sight::Enough;
    }
    if state.rested_gateways(at).count() >= needed {
        return Sight::AskOthers;
    }

    let since = *state.run.blind_since.get_or_insert(at);
    let limit = state.policy().stall_after;
    if at.duration_since(since) < limit {
        return Sight::Enough;
    }

    Sight::Blind(Stopped {
        reason: StopReason::GateClosed,
        message: format!("fewer than {needed} remaining members have answered for {limit:#}"),
        evidence: looked.replies.iter().filter_map(|reply| reply.result.as_ref().err().cloned()).collect(),
        next: Vec::new(),
    })
}

/// Avoids each gateway for a while if all its queries failed, and clears the backoff of the others.
pub(super) fn update_backoffs(state: &mut State, at: Timestamp, looked: &Looked) {
    for gateway in asked_gateways(looked) {
        let is_member = state.members().iter().any(|member| member.sql_address == *gateway);
        if is_member && !has_answered(looked, gateway) {
            state.back_off(gateway.clone(), at);
        } else {
            state.run.resting.remove(gateway);
        }
    }
}

/// Describes the wait if no member answers. The step's own reason would hide that.
pub(super) fn describe_silence(state: &State, looked: &Looked) -> Option<String> {
    let since = state.run.blind_since?;

    let mut first_errors = BTreeMap::new();
    for reply in &looked.replies {
        let error = reply.result.as_ref().err()?;
        first_errors.entry(&reply.gateway).or_insert_with(|| with_address(error, &reply.gateway));
    }

    let suspect = match state.current_step() {
        Some(Step::Join { host, .. }) if state.ledger.started.contains(host) => {
            format!("; a node was just started on host {host}, so stop that node first")
        }
        _ => String::new(),
    };
    Some(format!(
        "a member to answer: none has since {}, so clients are probably affected ({}){suspect}",
        since.strftime("%H:%M:%S UTC"),
        Vec::from_iter(first_errors.into_values()).join("; ")
    ))
}

/// Builds the observation of a poll, through the first gateway that answered.
pub(super) fn observation(state: &State, looked: &Looked) -> Observation {
    let first_answer = looked.replies.iter().find(|reply| reply.result.is_ok());
    let primary = match first_answer.or(looked.replies.first()) {
        Some(reply) => reply.gateway.clone(),
        None => Address::new("(no gateway)"),
    };

    let mut obs = Observation::build(&primary, &looked.replies, looked.hosts.clone());
    obs.authority.clone_from(&looked.authority);
    obs.means.clone_from(&looked.means);
    obs.owned.clone_from(&looked.owned);

    if state.stage == Stage::Preflight {
        for other in &state.run.displaced {
            other.assume_gave_way(&mut obs);
        }
    }
    obs
}

fn asked_gateways(looked: &Looked) -> BTreeSet<&Address> {
    looked.replies.iter().map(|reply| &reply.gateway).collect()
}

fn has_answered(looked: &Looked, gateway: &Address) -> bool {
    looked.replies.iter().any(|reply| reply.gateway == *gateway && reply.result.is_ok())
}

fn with_address(error: &str, gateway: &Address) -> String {
    if error.contains(gateway.as_str()) { error.to_owned() } else { format!("{gateway}: {error}") }
}
