//! Checks that nodes are alive, have the same start mode and release, and that enough of them remain.

use std::collections::BTreeMap;

use super::sickness::{describe, diagnosis_of};
use super::subjects::{comma_separated, name};
use super::{Cause, Check, InRepair, Input, PAGE, Problem, Severities, Subject, When, gone, take_over};
use crate::assess::remedy::{AWAIT_REPAIR, cure_for_empty};
use crate::assess::{Context, OperationKind, Remedy, Retry, Severity};
use crate::fact::Fact;
use crate::observation::Node;
use crate::observation::diagnosis::Adviser;
use crate::observation::gone::is_down;
use crate::policy::MIN_MEMBERS;
use crate::topology::{Address, NodeClass, NodeId, StartMode, format_node_ids, is_wildcard_host};

pub(super) const MEMBERS_KNOWN: Check = Check {
    name: "members-known",
    what: "the membership of every node is known",
    source: "unknown is never a pass",
    severities: Severities { nothing: Some(Severity::Warn), ..Severities::for_changes(Severity::Refuse) },
    repair: InRepair::Refuses(Cause::DataLoss),
    subject: Some(Subject::Health),
    run: check_classes_known,
    ..Check::DEFAULT
};

fn check_classes_known(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for node in cx.obs.of_class(NodeClass::Unknown) {
        let why = node
            .decommissioning
            .why_unknown()
            .or(node.expiration.why_unknown())
            .or(node.replicas.why_unknown())
            .unwrap_or("its liveness row is incomplete");
        let message =
            format!("cannot determine if {} is a member, leaving, removed or dead: {why}", name(node));
        let retry = Retry::WhenFactChanges(format!("liveness and ranges of {}", node.id));
        found.push(Problem::new(message).retry(retry));
    }
    found
}

pub(super) const MEMBERS_DESCRIBED: Check = Check {
    name: "members-described",
    what: "address, locality, start mode and release of every live node are known",
    source: "gossip may lack a descriptor (kwdb_internal.go)",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Warns,
    subject: Some(Subject::Health),
    run: check_details_known,
    ..Check::DEFAULT
};

fn check_details_known(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for node in cx.running_nodes() {
        let facts = [
            ("address", node.address.why_unknown()),
            ("locality", node.locality.why_unknown()),
            ("start mode", node.start_mode.why_unknown()),
            ("build", node.build.why_unknown()),
        ];
        let Some(why) = facts.iter().find_map(|(_, why)| *why) else { continue };

        let missing = facts.iter().filter(|(_, why)| why.is_some()).map(|(what, _)| what);
        let message = format!("{} of {} is unknown: {why}", comma_separated(missing), node.id);
        let cure = "wait a few seconds for gossip to reach all nodes";
        found.push(Problem::new(message).cure(cure).after_secs(10));
    }
    found
}

pub(super) const MEMBERS_ALIVE: Check = Check {
    name: "members-alive",
    what: "every member that is not stated to be gone is alive (`is_available` and `is_live`); with \
           nothing to do, only `reach` is refused",
    source: PAGE,
    severities: Severities {
        scale_out: Some(Severity::Warn),
        scale_in: Some(Severity::Refuse),
        replace: Some(Severity::Refuse),
        nothing: Some(Severity::Refuse),
    },
    repair: InRepair::Refuses(Cause::DataLoss),
    inputs: &[Input::Cluster, Input::Hosts],
    subject: Some(Subject::Health),
    run: check_alive,
    ..Check::DEFAULT
};

fn check_alive(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for node in cx.present_nodes() {
        match node.class {
            // The checks `target-alive` and `gone-down` examine a dead node that leaves.
            NodeClass::Dead if cx.change.remove.contains(&node.id) => {}
            NodeClass::Dead => found.push(dead_node_problem(cx, node, describe(cx, node))),
            NodeClass::Member => found.extend(health_problem(cx, node)),
            _ => {}
        }
    }

    // With nothing to change, only warn. But a request that lists the desired members is not fulfilled while
    // one of them is down.
    let is_fulfilled = cx.change.kind == OperationKind::Nothing && cx.request.operation.members().is_none();
    found.into_iter().map(|problem| problem.warn_if(is_fulfilled)).collect()
}

/// Returns a temporary problem if a node is not known to be healthy, although its liveness has not expired.
fn health_problem(cx: &Context<'_>, node: &Node) -> Option<Problem> {
    // The check `none-upgrading` reports such a node.
    if node.upgrading == Fact::Known(true) {
        return None;
    }

    let problem = match node.is_healthy() {
        Fact::Known(true) => return None,
        Fact::Known(false) => Problem::new(describe(cx, node))
            .evidence(liveness_evidence(node))
            .cure(diagnosis_of(cx, node).cure()),
        Fact::Unknown(why) => Problem::unknown(&format!("whether {} is alive", name(node)), &why),
    };
    Some(problem.after_secs(10))
}

fn dead_node_problem(cx: &Context<'_>, node: &Node, message: String) -> Problem {
    Problem::new(message)
        .evidence(liveness_evidence(node))
        .cure(cure_for_dead(cx, node))
        .remedies(gone::remedies(cx))
        .retry(Retry::WhenFactChanges(format!("liveness of {}", node.id)))
}

fn liveness_evidence(node: &Node) -> Vec<String> {
    vec![format!("is_available {}, is_live {}", node.is_available, node.is_live)]
}

fn cure_for_dead(cx: &Context<'_>, node: &Node) -> String {
    let diagnosis = diagnosis_of(cx, node);
    let adviser = Adviser::of(cx.obs);
    let cure = adviser.cure(diagnosis);
    if !diagnosis.may_be_gone() {
        return cure;
    }

    format!("{cure}; if it will not come back: {}", adviser.removal(gone::replace_or_remove_cure(cx)))
}

pub(super) const TARGET_ALIVE: Check = Check {
    name: "target-alive",
    what: "no leaving node is down, unless `--gone` says that its machine is lost",
    source: "a dead node that comes back has copies that nothing else brings back",
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Skipped,
    inputs: &[Input::Cluster, Input::Hosts],
    subject: Some(Subject::Health),
    run: check_target_alive,
    ..Check::DEFAULT
};

fn check_target_alive(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for node in &cx.leaving {
        match node.class {
            NodeClass::Dead => {
                let message = format!(
                    "{}; a dead node is removed only if you state that its machine is gone",
                    describe(cx, node)
                );
                found.push(dead_node_problem(cx, node, message));
            }
            // The check `members-alive` does the same for a node that is not marked.
            NodeClass::Leaving if !is_down(cx.obs, node) => found.extend(health_problem(cx, node)),
            _ => {}
        }
    }
    found
}

pub(super) const NONE_DRAINING: Check = Check {
    name: "none-draining",
    what: "no node is draining",
    source: "replicas on draining nodes are not counted for quorum (store_pool.go)",
    severities: Severities {
        scale_out: Some(Severity::Warn),
        scale_in: Some(Severity::Refuse),
        replace: Some(Severity::Refuse),
        ..Severities::NONE
    },
    repair: InRepair::Refuses(Cause::DataLoss),
    subject: Some(Subject::Health),
    run: check_none_draining,
    ..Check::DEFAULT
};

fn check_none_draining(cx: &Context<'_>) -> Vec<Problem> {
    cx.running_nodes()
        .filter(|n| matches!(n.class, NodeClass::Member | NodeClass::Leaving))
        .filter_map(|n| match &n.draining {
            Fact::Known(false) => None,
            // `is_drained` means marked, empty and still running, which `drained-still-running` reports.
            Fact::Known(true) if n.is_drained() => None,
            Fact::Known(true) => Some(
                Problem::new(format!("{} is draining", name(n)))
                    .cure("restart it, which is the only way to end a drain")
                    .retry(Retry::WhenFactChanges(format!("draining of {}", n.id))),
            ),
            Fact::Unknown(why) => {
                Some(Problem::unknown(&format!("whether {} is draining", name(n)), why).after_secs(10))
            }
        })
        .collect()
}

fn marked_nodes(cx: &Context<'_>, is_wanted: impl Fn(&Node) -> bool) -> Vec<NodeId> {
    let marked = cx.running_nodes().filter(|n| n.class == NodeClass::Leaving);
    marked.filter(|n| is_wanted(n)).map(|n| n.id).collect()
}

pub(super) const NONE_LEAVING: Check = Check {
    name: "none-leaving",
    what: "no other decommission is in progress; a repair first undoes one that is in its own journals",
    source: "separate decommissions at once may not converge (cockroach#35156)",
    severities: Severities { nothing: Some(Severity::Warn), ..Severities::for_changes(Severity::Refuse) },
    repair: InRepair::Refuses(Cause::DataLoss),
    subject: Some(Subject::Health),
    run: check_none_leaving,
    ..Check::DEFAULT
};

fn check_none_leaving(cx: &Context<'_>) -> Vec<Problem> {
    let cure = if cx.obs.counted_members() < MIN_MEMBERS {
        format!(
            "recommission it first: its removal cannot finish with fewer than {MIN_MEMBERS} other members"
        )
    } else {
        "wait, resume the operation that marked it, or recommission it; if no run is working on it, scale \
         it in with --take-over"
            .to_owned()
    };

    let mut found = Vec::new();
    for node in cx.obs.of_class(NodeClass::Leaving) {
        // Skip a node that is empty already, one that this change takes over, and a dead one that it removes
        // as gone.
        if node.is_drained() || cx.adopts(node) || (cx.states_gone(node) && is_down(cx.obs, node)) {
            continue;
        }

        let problem = Problem::new(format!("{} is already being decommissioned", name(node)))
            .evidence([format!("replicas left: {}", node.replicas)])
            .retry(Retry::WhenFactChanges(format!("class of {}", node.id)));
        found.push(if is_down(cx.obs, node) {
            problem.cure(AWAIT_REPAIR)
        } else {
            problem.cure(&cure).remedies([Remedy::Recommission(marked_nodes(cx, |node| !node.is_drained()))])
        });
    }
    found
}

pub(super) const DRAINED_STILL_RUNNING: Check = Check {
    name: "drained-still-running",
    what: "no emptied or removed node still runs",
    source: "a removed node restarted on its old store is live again (observed)",
    severities: Severities::for_all(Severity::Warn),
    inputs: &[Input::Cluster, Input::Journals],
    run: find_drained_but_running,
    ..Check::DEFAULT
};

fn find_drained_but_running(cx: &Context<'_>) -> Vec<Problem> {
    cx.obs
        .of_class(NodeClass::Leaving)
        .filter(|n| n.is_drained() && !cx.change.remove.contains(&n.id))
        .map(|n| {
            Problem::new(format!(
                "{} is decommissioned and empty, but still running; it was left running, or restarted \
                 with its old store",
                name(n)
            ))
            .cure(cure_for_empty(n.id, cx.details))
            .remedies(Remedy::for_empty(cx.obs, cx.details, marked_nodes(cx, Node::is_drained)))
        })
        .collect()
}

pub(super) const START_MODE: Check = Check {
    name: "start-mode",
    what: "all nodes run in one start mode, and it can scale",
    source: "kwbase start, start-single-replica; start-single-node never grows",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    run: check_start_mode,
    ..Check::DEFAULT
};

fn check_start_mode(cx: &Context<'_>) -> Vec<Problem> {
    let problem = match &cx.mode {
        Fact::Known(StartMode::MultiReplica | StartMode::SingleReplica) => return Vec::new(),
        Fact::Known(StartMode::SingleNode) => {
            Problem::new("the cluster runs with start-single-node, which cannot be scaled")
                .cure("make a cluster with kwbase start and move the data there")
                .retry(Retry::Never)
        }
        Fact::Known(StartMode::Unknown(word)) => {
            Problem::new(format!("the start mode '{word}' is not known to this library"))
        }
        Fact::Unknown(why) => Problem::unknown("the start mode of the cluster", why),
    };
    vec![problem.evidence(list_start_modes(cx))]
}

fn list_start_modes(cx: &Context<'_>) -> Vec<String> {
    cx.present_nodes().map(|n| format!("{}: {}", n.id, n.start_mode)).collect()
}

pub(super) const SINGLE_REPLICA_SCALE_IN: Check = Check {
    name: "single-replica-scale-in",
    what: "a single-replica cluster is not scaled in",
    source: PAGE,
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    run: refuse_single_replica,
    ..Check::DEFAULT
};

fn refuse_single_replica(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.single_replica() {
        return Vec::new();
    }
    vec![
        Problem::new("Single-replica clusters do not currently support scale-in operations (KWDB page)")
            .evidence(list_start_modes(cx))
            .evidence(["the server refuses: node cannot be decommissioned in mpp mode".to_owned()])
            .cure("keep its nodes; to run on fewer, restore a backup into a new, smaller cluster; to change a machine, \
                 move its store, as \"A single-replica cluster\" in docs/operations.md shows")
            .retry(Retry::Never),
    ]
}

pub(super) const MEMBERS_REMAIN: Check = Check {
    name: "members-remain",
    what: "at least 3 live members remain",
    source: PAGE,
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    when: &[When::Plan, When::Start, When::Mark],
    subject: Some(Subject::Members),
    run: check_enough_remain,
    ..Check::DEFAULT
};

fn check_enough_remain(cx: &Context<'_>) -> Vec<Problem> {
    let after = cx.live_after();
    if after >= MIN_MEMBERS {
        return Vec::new();
    }

    let staying = if cx.staying.is_empty() {
        "none".to_owned()
    } else {
        comma_separated(cx.staying.iter().map(|node| node.id))
    };
    let mut lines = vec![format!("stay: {staying}")];
    if !cx.change.add.is_empty() {
        lines.push(format!("join: {}", comma_separated(&cx.change.add)));
    }

    let message = format!(
        "{after} live member{} would remain; a minimum of {MIN_MEMBERS} is needed, and with fewer the \
         removal would hang indefinitely",
        if after == 1 { "" } else { "s" }
    );
    let cure = if cx.is_repair() {
        gone::replace_cure(cx)
    } else {
        let add_nodes = format!("scale out by {} first, or replace instead", MIN_MEMBERS - after);
        take_over::recommission_first(cx, &add_nodes)
    };
    let retry = Retry::WhenFactChanges("number of live members".to_owned());
    vec![
        Problem::new(message)
            .evidence(lines)
            .cure(Adviser::of(cx.obs).removal(cure))
            .remedies(gone::too_few_members_remedy(cx))
            .retry(retry),
    ]
}

pub(super) const MEMBERS_ADDRESSES: Check = Check {
    name: "members-addresses",
    what: "each live member advertises an address of its own, which is no wildcard",
    source: "a node with a copied unit joins under any address (observed)",
    severities: Severities::for_all(Severity::Warn),
    when: &[When::Plan, When::Start, When::Status],
    run: find_bad_addresses,
    ..Check::DEFAULT
};

fn find_bad_addresses(cx: &Context<'_>) -> Vec<Problem> {
    let mut by_address: BTreeMap<&Address, Vec<NodeId>> = BTreeMap::new();
    for node in cx.obs.of_class(NodeClass::Member) {
        if let Some(address) = node.address.known() {
            by_address.entry(address).or_default().push(node.id);
        }
    }

    let mut found = Vec::new();
    for (address, nodes) in by_address {
        let names = format_node_ids(&nodes);
        let message = if is_wildcard_host(address.host()) {
            format!("the address of {names} is {address}, to which other machines cannot connect")
        } else if nodes.len() > 1 {
            format!("{names} are live, and advertise the same address {address}")
        } else {
            continue;
        };
        found.push(
            Problem::new(message)
                .cure("give the node with the wrong address its own --advertise-addr, and restart it"),
        );
    }
    found
}
