//! Decides whom a poll asks, and whether it has heard enough witnesses.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use crate::execute::event::{Look, Looked, scans_ranges};
use crate::execute::state::{Stage, State};
use crate::execute::steps::vocabulary::names::{name, names, verb};
use crate::journal::{StopReason, Stopped};
use crate::observation::roll_call::{self, Role, RollCall};
use crate::observation::{Observation, Reply};
use crate::observe::calls::with_address;
use crate::plan::Step;
use crate::rows::Query;
use crate::topology::{Address, NodeId};

pub(super) enum Sight {
    /// There are enough witnesses, or it is too early to give up.
    Enough,
    /// The witnesses are too few or disagree, and the other members can be asked at once.
    AskOthers,
    /// There have been too few witnesses for the policy's stall time.
    Blind(Stopped),
}

/// Adds a roll call, which asks members whom they see live, to a poll that reads the cluster. It goes to the
/// gateways and to each member that the poll asks anything. It goes to all if the last witnesses were too few
/// or disagreed.
pub(super) fn add_roll_call(state: &State, at: Timestamp, look: &mut Look) {
    if look.asks.is_empty() {
        return;
    }

    let mut members = state.gateways(at);
    for member in state.members() {
        let is_asked = look.asks.iter().any(|(gateway, _)| *gateway == member.sql_address);
        // A mark or a recommission that this member has not answered may still reach it.
        let is_awaited =
            state.late_calls.any_sent_to(member.node) && state.witnesses.is_past_backoff(member, at);
        if is_asked || is_awaited || state.witnesses.are_in_doubt() {
            members.push(member);
        }
    }

    for (gateway, query) in roll_call::asks(members) {
        look.add(&gateway, query);
    }
}

/// Works out from a poll which members see each other live (the roll call), and updates the choice of
/// gateways. Returns the members that are live again.
pub(super) fn take_roll_call(state: &mut State, at: Timestamp, looked: &Looked) -> BTreeSet<NodeId> {
    let roll_call = RollCall::new(&state.members(), &looked.replies);
    update_backoffs(state, at, &roll_call, looked);
    // A mark or recommission that a member has not answered may still take effect. Stop expecting that once
    // the member has been a witness for `act_deadline`.
    state.late_calls.update(at, &roll_call, &state.roster, state.ledger.plan.policy.act_deadline);

    let returned = state.witnesses.hear(roll_call);
    let returned_members = state.members().into_iter().filter(|member| returned.contains(&member.node));
    for address in Vec::from_iter(returned_members.map(|member| member.sql_address.clone())) {
        state.witnesses.trust_again(&address);
    }
    returned
}

/// Stops using a member as a gateway for a while if it was no witness in this roll call, or failed to read
/// the ranges or stores. The other members that were asked may be used again at once.
fn update_backoffs(state: &mut State, at: Timestamp, call: &RollCall, looked: &Looked) {
    let asked = state.members().into_iter().filter(|member| call.role(member.node).is_some());
    let asked = BTreeSet::from_iter(asked.map(|member| member.sql_address.clone()));

    for gateway in asked {
        let has_failed = |reply: &Reply| {
            let needs_ranges = scans_ranges(&reply.query) || reply.query == Query::Stores;
            reply.gateway == gateway && needs_ranges && reply.result.is_err()
        };
        if is_doubted(state, call, &gateway) || looked.replies.iter().any(has_failed) {
            state.witnesses.back_off(gateway, at);
        } else {
            state.witnesses.trust_again(&gateway);
        }
    }
}

/// Decides whether the last roll call had enough witnesses, more members must be asked, or the run stops.
pub(super) fn assess(state: &mut State, at: Timestamp, looked: &Looked) -> Sight {
    let roll_call = state.witnesses.roll_call();
    // A poll that has not read the cluster needs no witnesses.
    let has_enough = looked.replies.is_empty() || state.has_enough_witnesses();
    // "In doubt" means that the witnesses were too few or disagreed, after which a poll asks every member.
    // Read that flag before `judge` sets it anew for this poll.
    let has_asked_everyone = state.witnesses.are_in_doubt()
        || state.members().iter().all(|member| roll_call.role(member.node).is_some());

    state.witnesses.judge(has_enough, at);
    if state.witnesses.are_in_doubt() && !has_asked_everyone {
        return Sight::AskOthers;
    }

    let Some(since) = state.witnesses.too_few_since() else { return Sight::Enough };
    let limit = state.policy().stall_after;
    // There are too few, but it is too early to give up.
    if at.duration_since(since) < limit {
        return Sight::Enough;
    }

    let needed = state.views_needed();
    let missing = describe_missing_members(state);
    Sight::Blind(Stopped {
        reason: StopReason::GateClosed,
        message: format!(
            "fewer than {needed} remaining members have answered reliably for {limit:#}: {missing}"
        ),
        evidence: looked.replies.iter().filter_map(|reply| reply.result.as_ref().err().cloned()).collect(),
        next: vec!["restore those members or the network to them, then resume the operation".to_owned()],
    })
}

/// If there are too few witnesses, returns the words that follow "waiting for", such as "2 members that see
/// each other live: …". The step's own reason for waiting would not show this cause.
pub(super) fn describe_silence(state: &State, looked: &Looked) -> Option<String> {
    let since = state.witnesses.too_few_since()?;
    if looked.replies.iter().any(|reply| reply.result.is_ok()) {
        let needed = state.views_needed();
        return Some(format!(
            "{needed} members that see each other live: {}",
            describe_missing_members(state)
        ));
    }

    let mut first_errors = BTreeMap::new();
    for reply in &looked.replies {
        let error = reply.result.as_ref().err()?;
        first_errors.entry(&reply.gateway).or_insert_with(|| with_address(error, &reply.gateway));
    }

    let suspect = match state.current_step() {
        Some(Step::Join { host, .. }) if state.ledger.started.contains(host) => {
            format!("; if they are down, stop the node that was just started on host {host} first")
        }
        _ => String::new(),
    };
    Some(format!(
        "a member to answer: none has since {}, so this machine may be cut off from them, or else clients are \
         affected too ({}){suspect}",
        since.strftime("%H:%M:%S UTC"),
        Vec::from_iter(first_errors.into_values()).join("; ")
    ))
}

fn describe_missing_members(state: &State) -> String {
    let mut parts = Vec::new();
    for (role, one, many) in [
        (Role::CutOff, "answers, but is not live for the others", "answer, but are not live for each other"),
        (Role::Silent, "does not answer", "do not answer"),
    ] {
        let members = state.witnesses.roll_call().with_role(role);
        if !members.is_empty() {
            parts.push(format!("{} {}", names(&state.ledger, &members), verb(&members, one, many)));
        }
    }
    parts.join("; ")
}

/// Returns a poll in which each answer of a member that is no witness has become an error. Such a member is
/// cut off from its peers, and answers from outdated gossip.
pub(super) fn believed<'a>(state: &State, call: &RollCall, looked: &'a Looked) -> Cow<'a, Looked> {
    let mut believed = Cow::Borrowed(looked);
    for member in state.members() {
        let gateway = &member.sql_address;
        if !call.has_answered(member.node) || !is_doubted(state, call, gateway) {
            continue;
        }

        let why =
            format!("{} answers, but is not live for the other members", name(&state.ledger, member.node));
        for reply in believed.to_mut().replies.iter_mut().filter(|reply| reply.gateway == *gateway) {
            reply.result = Err(why.clone());
        }
    }
    believed
}

/// Builds the observation of a poll through the first witness, which is a member that is live for its peers
/// and sees them live.
///
/// The other members' answers go into `other_views`. That includes members that are not witnesses,
/// because any of them may see a gone node live.
pub(super) fn observation(state: &State, looked: &Looked) -> Observation {
    let roll_call = RollCall::new(&state.members(), &looked.replies);
    let is_from_witness =
        |reply: &&Reply| reply.query == Query::Liveness && !is_doubted(state, &roll_call, &reply.gateway);

    let mut obs = if let Some(witness) = looked.replies.iter().find(is_from_witness) {
        Observation::build(&witness.gateway, &looked.replies, looked.hosts.clone())
    } else {
        // Without a witness, the members' answers become errors, so that their facts are unknown.
        let replies = &believed(state, &roll_call, looked).replies;
        let first =
            replies.first().map_or_else(|| Address::new("(no gateway)"), |reply| reply.gateway.clone());
        Observation::build(&first, replies, looked.hosts.clone())
    };

    // These facts come from the hosts and the ports, so they need no witness.
    obs.authority.clone_from(&looked.authority);
    obs.means.clone_from(&looked.means);
    obs.owned.clone_from(&looked.owned);

    // A repair is checked as if the operations that block it were undone already.
    if state.stage == Stage::Preflight {
        for other in state.others.displaced() {
            other.assume_gave_way(&mut obs);
        }
    }
    obs
}

/// Returns `true` if no witness has this address. A new node may share it with a dead one.
fn is_doubted(state: &State, call: &RollCall, gateway: &Address) -> bool {
    !state.members().iter().any(|member| member.sql_address == *gateway && call.is_witness(member.node))
}
