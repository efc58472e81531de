//! Checks that nodes are alive, have the same start mode and release, and that enough of them remain.

use std::collections::BTreeMap;

use super::subjects::name;
use super::{Problem, gone, known_or, take_over};
use crate::assess::{Context, OperationKind, Remedy, Retry};
use crate::fact::Fact;
use crate::gone::is_down;
use crate::observation::Node;
use crate::policy::MIN_MEMBERS;
use crate::topology::{NodeClass, NodeId, StartMode};
use crate::version::Version;

/// Returns all nodes except removed ones.
fn present<'a>(cx: &Context<'a>) -> impl Iterator<Item = &'a Node> {
    cx.obs.nodes.values().filter(|n| n.class != NodeClass::Removed)
}

pub(super) fn known(cx: &Context<'_>) -> Vec<Problem> {
    cx.obs
        .of_class(NodeClass::Unknown)
        .map(|n| {
            let why = [&n.decommissioning.as_ref().map(|_| ()), &n.expiration.as_ref().map(|_| ())]
                .iter()
                .find_map(|f| f.why_unknown().map(str::to_owned))
                .or_else(|| n.replicas.why_unknown().map(str::to_owned))
                .unwrap_or_else(|| "its liveness row is incomplete".to_owned());
            Problem::new(format!(
                "cannot determine if {} is a member, leaving, removed or dead: {why}",
                name(n)
            ))
            .retry(Retry::WhenFactChanges(format!("liveness and ranges of {}", n.id)))
        })
        .collect()
}

pub(super) fn described(cx: &Context<'_>) -> Vec<Problem> {
    present(cx)
        .filter(|n| n.class != NodeClass::Dead && !cx.states_gone(n) && !(cx.adopts(n) && n.is_silent()))
        .filter_map(|n| {
            let facts = [
                ("address", n.address.why_unknown()),
                ("locality", n.locality.why_unknown()),
                ("start mode", n.start_mode.why_unknown()),
                ("build", n.build.why_unknown()),
            ];
            let missing: Vec<&str> = facts.iter().filter(|(_, why)| why.is_some()).map(|(w, _)| *w).collect();
            let why = facts.iter().find_map(|(_, why)| *why)?;
            Some(
                Problem::new(format!("{} of {} is unknown: {why}", missing.join(", "), n.id))
                    .cure("wait a few seconds for gossip to reach all nodes")
                    .after_secs(10),
            )
        })
        .collect()
}

pub(super) fn alive(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for node in present(cx).filter(|n| !cx.change.remove.contains(&n.id) || n.class != NodeClass::Dead) {
        match node.class {
            NodeClass::Dead => found.push(
                Problem::new(format!("{} is down", name(node)))
                    .evidence(liveness(node))
                    .cure(format!("restart it with its existing store{}", if_gone(cx)))
                    .remedies(gone::remedies(cx))
                    .retry(Retry::WhenFactChanges(format!("liveness of {}", node.id))),
            ),
            NodeClass::Member if node.upgrading != Fact::Known(true) => match node.is_healthy() {
                Fact::Known(true) => {}
                Fact::Known(false) => found.push(
                    Problem::new(format!("{} is not alive", name(node)))
                        .evidence(liveness(node))
                        .cure("check its process and its network; a brief outage clears within seconds")
                        .after_secs(10),
                ),
                Fact::Unknown(why) => found
                    .push(Problem::unknown(&format!("whether {} is alive", name(node)), &why).after_secs(10)),
            },
            _ => {}
        }
    }
    // With nothing to change, only warn. The exception is `Goal::Reach`, which is not met while a listed
    // member is down.
    let is_fulfilled = cx.change.kind == OperationKind::Nothing && cx.request.operation.members().is_none();
    found.into_iter().map(|problem| problem.warn_if(is_fulfilled)).collect()
}

fn liveness(node: &Node) -> Vec<String> {
    vec![format!("is_available {}, is_live {}", node.is_available, node.is_live)]
}

/// Returns the part of a cure that says what to do if the machine does not come back.
fn if_gone(cx: &Context<'_>) -> String {
    if cx.single_replica() {
        return "; if its machine will not come back, its data must be restored from a backup".to_owned();
    }
    format!("; if its machine will not come back: {}", gone::replace_or_remove(cx))
}

pub(super) fn target_alive(cx: &Context<'_>) -> Vec<Problem> {
    cx.leaving
        .iter()
        .filter(|n| n.class == NodeClass::Dead && !cx.is_gone())
        .map(|n| {
            Problem::new(format!(
                "{} is down, and a dead node is removed only if you state that its machine is gone",
                name(n)
            ))
            .evidence(liveness(n))
            .cure(format!("restart it with its existing store, then scale in{}", if_gone(cx)))
            .remedies(gone::remedies(cx))
            .retry(Retry::WhenFactChanges(format!("liveness of {}", n.id)))
        })
        .collect()
}

pub(super) fn draining(cx: &Context<'_>) -> Vec<Problem> {
    present(cx)
        .filter(|n| matches!(n.class, NodeClass::Member | NodeClass::Leaving))
        .filter_map(|n| match &n.draining {
            Fact::Known(false) => None,
            // The check `drained-still-running` reports an empty node that still runs after its scale-in.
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

pub(super) fn upgrading(cx: &Context<'_>) -> Vec<Problem> {
    present(cx)
        .filter_map(|n| match &n.upgrading {
            Fact::Known(false) => None,
            Fact::Known(true) => Some(
                Problem::new(format!("{} is being upgraded", name(n)))
                    .cure("finish the upgrade first")
                    .retry(Retry::WhenFactChanges(format!("upgrading of {}", n.id))),
            ),
            Fact::Unknown(why) => {
                Some(Problem::unknown(&format!("whether {} is being upgraded", name(n)), why).after_secs(10))
            }
        })
        .collect()
}

/// Returns the marked nodes that are drained if `is_empty`, and the other marked nodes if not.
fn marked(cx: &Context<'_>, is_empty: bool) -> Vec<NodeId> {
    cx.obs.of_class(NodeClass::Leaving).filter(|n| n.is_drained() == is_empty).map(|n| n.id).collect()
}

pub(super) fn leaving(cx: &Context<'_>) -> Vec<Problem> {
    let cure = match cx.obs.counted_members() {
        members if members < MIN_MEMBERS => {
            format!("recommission it first: its removal cannot finish with fewer than {MIN_MEMBERS} other members")
        }
        _ => "wait, resume the operation that marked it, or recommission it; if no run is working on it, scale it in with --take-over".to_owned(),
    };
    cx.obs
        .of_class(NodeClass::Leaving)
        // A dead node that is already marked can still be removed as gone.
        .filter(|n| !(n.is_drained() || cx.adopts(n) || cx.states_gone(n) && is_down(cx.obs, n)))
        .map(|n| {
            Problem::new(format!("{} is already being decommissioned", name(n)))
                .evidence([format!("replicas left: {}", n.replicas)])
                .cure(cure.clone())
                .remedies([Remedy::Recommission(marked(cx, false))])
                .retry(Retry::WhenFactChanges(format!("class of {}", n.id)))
        })
        .collect()
}

pub(super) fn drained(cx: &Context<'_>) -> Vec<Problem> {
    cx.obs
        .of_class(NodeClass::Leaving)
        .filter(|n| n.is_drained() && !cx.change.remove.contains(&n.id))
        .map(|n| {
            Problem::new(format!(
                "{} is decommissioned and empty, but still running; it was left running, or restarted with its old store",
                name(n)
            ))
            .cure(format!("stop it with a scale-in of {}, or recommission it", n.id))
.remedies(Remedy::for_empty(cx.obs, marked(cx, true)))
        })
        .collect()
}

pub(super) fn start_mode(cx: &Context<'_>) -> Vec<Problem> {
    known_or(&cx.mode, "the start mode of the cluster", |mode| match mode {
        StartMode::MultiReplica | StartMode::SingleReplica => Vec::new(),
        StartMode::SingleNode => vec![
            Problem::new("the cluster runs with start-single-node, which cannot be scaled")
                .cure("make a cluster with kwbase start and move the data there")
                .retry(Retry::Never),
        ],
        StartMode::Unknown(word) => {
            vec![Problem::new(format!("the start mode '{word}' is not known to this library"))]
        }
    })
    .into_iter()
    .map(|p| p.evidence(modes(cx)))
    .collect()
}

fn modes(cx: &Context<'_>) -> Vec<String> {
    present(cx).map(|n| format!("{}: {}", n.id, n.start_mode)).collect()
}

pub(super) fn single_replica(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.single_replica() {
        return Vec::new();
    }
    vec![
        Problem::new("Single-replica clusters do not currently support scale-in operations (KWDB page)")
            .evidence(modes(cx))
            .evidence(["the server refuses: node cannot be decommissioned in mpp mode".to_owned()])
            .cure("keep its nodes; to run on fewer, restore a backup into a new, smaller cluster")
            .retry(Retry::Never),
    ]
}

pub(super) fn version_supported(cx: &Context<'_>) -> Vec<Problem> {
    present(cx)
        .filter_map(|n| Some((n, *n.version().known()?)))
        .filter(|(_, v)| *v < Version::OLDEST)
        .map(|(n, v)| {
            Problem::new(format!(
                "{} runs {v}, and the oldest that can be scaled is {}",
                name(n),
                Version::OLDEST
            ))
            .cure("upgrade the cluster first")
            .retry(Retry::WhenFactChanges(format!("build of {}", n.id)))
        })
        .collect()
}

pub(super) fn version_uniform(cx: &Context<'_>) -> Vec<Problem> {
    let mut builds: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in present(cx) {
        if let Some(build) = node.build.known() {
            builds.entry(build).or_default().push(node.id.to_string());
        }
    }
    if builds.len() < 2 {
        return Vec::new();
    }
    vec![
        Problem::new("the nodes run different releases")
            .evidence(builds.iter().map(|(build, nodes)| format!("{build}: {}", nodes.join(", "))))
            .cure("finish the upgrade first")
            .retry(Retry::WhenFactChanges("builds of the nodes".to_owned())),
    ]
}

/// Returns `true` for a build of a commit after a tag, which `git describe` names like `V3.2.1-28-ga5c90efc1`
/// (kwbase/Makefile).
fn is_after_tag(build: &str) -> bool {
    let parts: Vec<&str> = build.split('-').collect();
    parts
        .windows(2)
        .any(|pair| matches!(pair, [count, hash] if count.parse::<u32>().is_ok() && hash.starts_with('g')))
}

pub(super) fn version_known(cx: &Context<'_>) -> Vec<Problem> {
    let mut strange: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in present(cx) {
        let Some(build) = node.build.known() else { continue };
        if node
            .version()
            .known()
            .is_none_or(|v| *v > Version::NEWEST || *v == Version::NEWEST && is_after_tag(build))
        {
            strange.entry(build).or_default().push(node.id.to_string());
        }
    }
    strange
        .into_iter()
        .map(|(build, nodes)| {
            Problem::new(format!(
                "this library does not know release '{build}' ({}) and treats it as {}",
                nodes.join(", "),
                Version::NEWEST
            ))
        })
        .collect()
}

pub(super) fn remain(cx: &Context<'_>) -> Vec<Problem> {
    let after = cx.live_after();
    if after >= MIN_MEMBERS {
        return Vec::new();
    }
    let stay: Vec<String> = cx.staying.iter().map(|n| n.id.to_string()).collect();
    let message = format!(
        "{after} live member{} would remain; a minimum of {MIN_MEMBERS} is needed, and with fewer the removal would hang indefinitely",
        if after == 1 { "" } else { "s" }
    );
    let mut lines =
        vec![format!("stay: {}", if stay.is_empty() { "none".to_owned() } else { stay.join(", ") })];
    if !cx.change.add.is_empty() {
        let add: Vec<&str> = cx.change.add.iter().map(|h| h.as_str()).collect();
        lines.push(format!("join: {}", add.join(", ")));
    }
    vec![
        Problem::new(message)
            .evidence(lines)
            .cure(match cx.is_gone() {
                true => gone::replace(cx),
                false => take_over::recommission_first(
                    cx,
                    &format!("scale out by {} first, or replace instead", MIN_MEMBERS - after),
                ),
            })
            .remedies(gone::too_few(cx))
            .retry(Retry::WhenFactChanges("number of live members".to_owned())),
    ]
}
