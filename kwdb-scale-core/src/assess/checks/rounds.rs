//! Reports on the batches and rounds of a change as a whole.

use super::authority::creates_certificates;
use super::holders::model_of;
use super::{Check, InRepair, Input, Problem, Severities};
use crate::assess::batches::exceeded_limit;
use crate::assess::{AT_ONCE_CHECK, Context, Member, Round, Severity, rounds};
use crate::host_facts::HostFacts;
use crate::topology::HostName;

pub(super) const NODES_AT_ONCE: Check = Check {
    name: AT_ONCE_CHECK,
    what: "fewer nodes join or leave together than a time-series range has replicas. A new plan makes \
           [batches](placement.md#batches) for that; only a warning in a take-over",
    source: "a copy can arrive short, and only an older replica shows that (observed on V3.2.1)",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Skipped,
    run: check_nodes_at_once,
    ..Check::DEFAULT
};

/// Finds a change that can replace every counted replica of a time-series range between two comparisons. If its batches
/// prevent that, says why it has them.
///
/// Only marks count, unless the risk is accepted: the executor can compare between any two joins, but cannot split a
/// mark.
fn check_nodes_at_once(cx: &Context<'_>) -> Vec<Problem> {
    let Some(limit) = exceeded_limit(cx.obs, cx.change) else { return Vec::new() };

    let leaving = cx.request.at_a_time(cx.change.remove.len());
    let joining = rounds(cx.request, cx.change).iter().map(|round| round.join.len()).max().unwrap_or(0);
    let together = if leaving > limit {
        format!("{leaving} nodes leave")
    } else if joining > limit && cx.request.accepts(AT_ONCE_CHECK) {
        format!("{joining} nodes join")
    } else {
        let message = format!(
            "the nodes join or leave in batches of at most {limit}, so that each time-series range keeps a replica \
             that has been counted"
        );
        return vec![Problem::new(message).note_if(true)];
    };

    let message = format!(
        "{together} together, but a time-series range has only {} replicas; if its new copies arrive short, it can \
         lose rows",
        limit + 1
    );
    if cx.takes_over() || cx.request.accepts(AT_ONCE_CHECK) {
        return vec![Problem::new(message).warn_if(cx.takes_over())];
    }
    vec![Problem::new(message).cure("make a new plan, which has smaller batches")]
}

pub(super) const ROUNDS: Check = Check {
    name: "rounds",
    what: "in a replacement that goes one by one: the hosts and the nodes of each round",
    source: "a round can last for days",
    severities: Severities { replace: Some(Severity::Info), ..Severities::NONE },
    inputs: &[Input::Cluster, Input::Hosts],
    run: list_rounds,
    ..Check::DEFAULT
};

fn list_rounds(cx: &Context<'_>) -> Vec<Problem> {
    let rounds = rounds(cx.request, cx.change);
    if !cx.request.operation.is_one_by_one() || rounds.len() < 2 {
        return Vec::new();
    }

    let lines =
        rounds.iter().zip(1..).map(|(round, number)| format!("round {number}: {}", describe(cx, round)));
    vec![Problem::new(format!("the nodes are replaced in {} rounds", rounds.len())).evidence(lines)]
}

fn describe(cx: &Context<'_>, round: &Round) -> String {
    let leaving = round.leave.iter().filter_map(|id| cx.obs.nodes.get(id));
    let joining = Member::list(cx.obs, [], &round.join);

    let events = joining.into_iter().chain(Member::list(cx.obs, leaving, &[])).map(|(member, locality)| {
        let locality = locality.filter(|locality| !locality.tiers().is_empty());
        let place = locality.map(|locality| format!(" at {locality}")).unwrap_or_default();
        match member {
            Member::Host(host) => format!("host {host} joins{place}"),
            Member::Node(node) => format!("{node} leaves{place}"),
        }
    });
    Vec::from_iter(events).join("; ")
}

pub(super) const HOST_NEEDED_LATER: Check = Check {
    name: "host-needed-later",
    what: "with `--one-by-one`: no later round needs the host of a node that has left",
    source: "certificates are issued on `ca_host`, and an installation is copied from its model",
    severities: Severities { replace: Some(Severity::Warn), ..Severities::NONE },
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_hosts_needed_later,
    ..Check::DEFAULT
};

fn find_hosts_needed_later(cx: &Context<'_>) -> Vec<Problem> {
    let rounds = rounds(cx.request, cx.change);

    let mut found = Vec::new();
    for (round, leaves_in) in rounds.iter().zip(1..) {
        for host in round.leave.iter().filter_map(|id| cx.hosts.host_of(cx.obs.nodes.get(id)?)) {
            let later = rounds.iter().zip(1..).skip(leaves_in);
            let uses = later.filter_map(|(round, number)| Some((number, use_of(cx, host, round)?)));
            let Some((number, purpose)) = uses.last() else { continue };

            let message = format!(
                "the node on host {host} leaves in round {leaves_in}, but round {number} still {purpose}"
            );
            let cure =
                format!("keep host {host} switched on, with its files, until safe-to-wipe says yes for it");
            found.push(Problem::new(message).cure(cure));
        }
    }
    found
}

fn use_of(cx: &Context<'_>, host: &HostName, round: &Round) -> Option<&'static str> {
    let inventory = &cx.request.inventory;
    let mut models = round.join.iter().filter_map(|new| model_of(cx.host_facts(new)?));
    let is_usable_control_host =
        inventory.control.as_ref() == Some(host) && cx.host_facts(host).is_some_and(HostFacts::can_mark);

    if is_usable_control_host && cx.request.operation.is_one_by_one() {
        Some("runs commands there, because it is the control_host")
    } else if inventory.authority.as_ref() == Some(host) && creates_certificates(cx) && !round.join.is_empty()
    {
        Some("gets certificates from there, because it is the ca_host")
    } else {
        models.any(|model| model == host).then_some("copies KWDB from there")
    }
}
