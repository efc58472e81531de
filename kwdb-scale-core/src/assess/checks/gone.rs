//! Checks on dead nodes whose machines will not come back.

use std::collections::{BTreeMap, BTreeSet};

use super::authority::creates_certificates;
use super::sickness::{diagnosis_of, running_process_evidence};
use super::subjects::{marks_on_hosts, name};
use super::{Cause, Check, InRepair, Input, Problem, Severities, Subject, truncated_list};
use crate::assess::{Context, Remedy, Retry, Severity, lowers_dead_time};
use crate::fact::Fact;
use crate::host_facts::HostFacts;
use crate::observation::Node;
use crate::observation::gone::{barring_marks, is_down, seen_alive, unaware};
use crate::policy::{LOW_TIME_UNTIL_DEAD_TEXT, MIN_MEMBERS, SYNC_PERIOD, TIME_UNTIL_DEAD};
use crate::topology::{HostName, NodeClass, NodeId, format_node_ids};

/// Returns the dead nodes, including those that are already marked if the request removes lost machines or
/// takes over their mark. They must be removed together.
fn dead_nodes(cx: &Context<'_>) -> Vec<NodeId> {
    let is_marked =
        |n: &Node| (cx.is_repair() || cx.adopts(n)) && n.class == NodeClass::Leaving && is_down(cx.obs, n);
    cx.obs.nodes.values().filter(|n| n.class == NodeClass::Dead || is_marked(n)).map(|n| n.id).collect()
}

pub(super) fn remedies(cx: &Context<'_>) -> Vec<Remedy> {
    // Do not suggest removal: a range without a quorum needs the data of the dead nodes.
    if cx.single_replica() || !cx.health.known().is_some_and(|health| health.unavailable.is_empty()) {
        return Vec::new();
    }

    let mut remedies = vec![Remedy::ReplaceDead(dead_nodes(cx))];
    if cx.obs.of_class(NodeClass::Member).count() >= MIN_MEMBERS {
        remedies.push(Remedy::RemoveDead(dead_nodes(cx)));
    }
    remedies
}

/// Returns the cure, as a value that a program can act on, for a change that leaves too few members: to
/// replace the nodes instead, or in a take-over to recommission them.
pub(super) fn too_few_members_remedy(cx: &Context<'_>) -> Option<Remedy> {
    if cx.is_repair() {
        return Some(Remedy::ReplaceDead(dead_nodes(cx)));
    }
    if cx.request.takes_over() {
        let live = cx.adopted_and_up();
        return (!live.is_empty()).then_some(Remedy::Recommission(live));
    }

    // Suggest a replacement only if no member is dead, because no live node may leave until then.
    cx.obs.of_class(NodeClass::Dead).next().is_none().then_some(Remedy::Replace)
}

pub(super) fn replace_cure(cx: &Context<'_>) -> String {
    cure_for_dead(cx, Offer::Replacement)
}

pub(super) fn replace_or_remove_cure(cx: &Context<'_>) -> String {
    let may_shrink = cx.obs.of_class(NodeClass::Member).count() >= MIN_MEMBERS;
    cure_for_dead(cx, if may_shrink { Offer::ReplacementOrScaleIn } else { Offer::Replacement })
}

#[derive(Clone, Copy)]
enum Offer {
    Replacement,
    ReplacementOrScaleIn,
}

fn cure_for_dead(cx: &Context<'_>, offer: Offer) -> String {
    let dead = dead_nodes(cx);
    let (new_hosts, it, gone) = if dead.len() > 1 {
        ("new hosts", "them", "their machines are gone")
    } else {
        ("a new host", "it", "its machine is gone")
    };
    let or_scale_in = match offer {
        Offer::Replacement => String::new(),
        Offer::ReplacementOrScaleIn => format!(", or scale {it} in,"),
    };
    format!("replace {} with {new_hosts}{or_scale_in} and state that {gone}", format_node_ids(&dead))
}

pub(super) const GONE_DOWN: Check = Check {
    name: "gone-down",
    what: "nodes of lost machines are down for every member, and no host shows their process",
    source: "liveness records expire 9 to 15 s after a death; a node that is cut off comes back",
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Refuses(Cause::WrongTarget),
    inputs: &[Input::Cluster, Input::Hosts],
    subject: Some(Subject::Health),
    run: check_really_down,
    ..Check::DEFAULT
};

fn check_really_down(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.is_repair() {
        return Vec::new();
    }

    let alive = seen_alive(cx.obs, &cx.change.remove);
    let mut found = Vec::new();
    for node in &cx.leaving {
        let sightings = alive.iter().filter(|(id, _)| *id == node.id);
        let mut signs_of_life: Vec<String> =
            sightings.map(|(_, gateway)| format!("alive according to {gateway}")).collect();
        let is_down_for_all_gateways = signs_of_life.is_empty() && is_down(cx.obs, node);
        signs_of_life.extend(running_process_evidence(cx, node));

        if !signs_of_life.is_empty() {
            let message =
                format!("{} is still running, although its machine is stated to be gone", name(node));
            let cure = if is_down_for_all_gateways {
                diagnosis_of(cx, node).advise(&[node.id])
            } else {
                "if it has just died, try again in 15 s; if it is running, do not state that it is gone"
                    .to_owned()
            };
            let retry = Retry::WhenFactChanges(format!("liveness of {}", node.id));
            found.push(Problem::new(message).evidence(signs_of_life).cure(cure).retry(retry));
        } else if !is_down(cx.obs, node) {
            let why = node.expiration.why_unknown().unwrap_or("the server's time is unknown");
            found.push(Problem::unknown(&format!("whether {} is down", name(node)), why).after_secs(10));
        }
    }
    found
}

pub(super) const GONE_NEEDED: Check = Check {
    name: "gone-needed",
    what: "no step of a repair runs on a machine that is stated to be gone",
    source: "the machine of a crashed node may still serve as `ca_host` or `control_host`",
    severities: Severities::for_removals(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_needed_machines,
    ..Check::DEFAULT
};

fn find_needed_machines(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.is_repair() {
        return Vec::new();
    }

    let mut found = Vec::new();
    for host in cx.leaving.iter().filter_map(|node| cx.hosts.host_of(node)) {
        if !cx.change.add.contains(host)
            && let Some(need) = why_needed(cx, host)
        {
            let message = format!("keep the machine of {host} on until the repair has ended: {need}");
            found.push(Problem::new(message).cure("make sure that its node does not start meanwhile"));
        }
    }
    found
}

fn why_needed(cx: &Context<'_>, host: &HostName) -> Option<&'static str> {
    let authority = cx.obs.authority.as_ref().and_then(Fact::known);
    let key_file = authority.and_then(|facts| facts.key_file.as_ref());
    if creates_certificates(cx) && key_file.is_some_and(|file| file.host == *host) {
        return Some("the new certificates need the CA's key, which is there");
    }

    let is_control_host = cx.request.inventory.control.as_ref() == Some(host);
    let remaining = cx.staying.iter().filter_map(|node| cx.hosts.host_of(node));
    let can_others_mark = remaining.filter_map(|host| cx.host_facts(host)).any(HostFacts::can_mark);
    (is_control_host && marks_on_hosts(cx) && !can_others_mark).then_some("no other host can run kwbase")
}

pub(super) const GONE_UNHEARD: Check = Check {
    name: "gone-unheard",
    what: "before dead nodes are removed, every remaining member has reported its view of liveness",
    source: "the allocator counts members by each store's own cache (node_liveness.go)",
    severities: Severities::for_removals(Severity::Warn),
    run: find_silent_members,
    ..Check::DEFAULT
};

fn find_silent_members(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.is_repair() {
        return Vec::new();
    }

    let views = cx.obs.other_views.iter().filter(|v| v.liveness.known().is_some());
    let heard: BTreeSet<NodeId> =
        views.filter_map(|v| v.node.known()).chain(cx.obs.gateway_node.known()).copied().collect();
    let unheard = cx.staying.iter().filter(|node| !heard.contains(&node.id) && !is_passed_over(cx, node));
    let silent: Vec<String> = unheard.map(|node| name(node)).collect();
    if silent.is_empty() {
        return Vec::new();
    }

    vec![
        Problem::new(format!("members that did not report which nodes are alive: {}", silent.len()))
            .evidence(truncated_list(silent, cx.policy.list_ranges))
            .cure("make them reachable by SQL, so that each can confirm that the dead nodes are down"),
    ]
}

/// Returns `true` if a node was not asked. It is leaving, and stays only because the repair recommissions it.
fn is_passed_over(cx: &Context<'_>, node: &Node) -> bool {
    let Some(address) = node.sql_address.known() else { return false };
    cx.obs.other_views.iter().all(|view| view.gateway != *address)
}

pub(super) const GONE_KNOWN: Check = Check {
    name: "gone-known",
    what: "every remaining member knows that the stores of dead nodes are dead; one that started later \
           learns it after `server.time_until_store_dead`, which the plan then lowers",
    source: "getStoreDetailLocked (store_pool.go)",
    severities: Severities::for_removals(Severity::Info),
    run: find_unaware_members,
    ..Check::DEFAULT
};

/// Reports that a repair lowers `server.time_until_store_dead`, or may have to wait for that time. A member
/// that started after a node died is "unaware" of its stores, and counts them as dead only that long after
/// its own start.
fn find_unaware_members(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.is_repair() || cx.leaving.is_empty() {
        return Vec::new();
    }

    let mut unaware_until = BTreeMap::new();
    let mut found = Vec::new();
    for (node, until) in unaware(cx.obs, &cx.change.remove) {
        match until {
            Fact::Known(until) => {
                unaware_until.insert(node, until);
            }
            Fact::Unknown(why) => {
                found.push(Problem::unknown(&format!("when {node} counts the lost stores as dead"), &why));
            }
        }
    }

    if lowers_dead_time(cx.obs, cx.change) {
        let message = format!(
            "{TIME_UNTIL_DEAD} is lowered to {LOW_TIME_UNTIL_DEAD_TEXT} during the repair: another member that \
             is down for one to two minutes is rebuilt too"
        );
        let evidence = if barring_marks(cx.obs).is_empty() {
            "a node that starts after a failure counts the lost stores as dead only after that time"
        } else {
            "a node that died during its upgrade bars every mark for that time"
        };
        found.push(Problem::new(message).evidence([evidence.to_owned()]));
    } else if let Some(latest) = unaware_until.values().max() {
        let nodes = format_node_ids(&Vec::from_iter(unaware_until.keys().copied()));
        let until = latest.strftime("%Y-%m-%d %H:%M:%SZ");
        let message = format!(
            "{nodes} may not count the lost stores as dead until {until}: the repair may wait for that"
        );
        let evidence = format!(
            "a member that started after a failure, or less than a minute before it, waits for \
             {TIME_UNTIL_DEAD} after its start"
        );
        found.push(Problem::new(message).evidence([evidence]));
    }
    found
}

pub(super) const GONE_LAST_COPY: Check = Check {
    name: "gone-last-copy",
    what: "no dead node may hold the only copy of time-series rows",
    source: "ts.raft_log.sync_period (replica_raft.go, V3.2.1)",
    severities: Severities::for_removals(Severity::Warn),
    run: warn_last_copy,
    ..Check::DEFAULT
};

/// Warns that the dead nodes may hold the only copy of time-series rows, which KWDB acknowledged before
/// replicating them.
fn warn_last_copy(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.is_repair() || cx.leaving.is_empty() {
        return Vec::new();
    }
    let Fact::Known(Some(period)) = cx.obs.sync_period() else { return Vec::new() };

    vec![
        Problem::new(format!(
            "{SYNC_PERIOD} is {period}: the disks of the dead nodes may hold the only copy of time-series \
             rows that were acknowledged just before they died"
        ))
        .cure("keep those disks until you have found the rows in the cluster, or given them up"),
    ]
}
