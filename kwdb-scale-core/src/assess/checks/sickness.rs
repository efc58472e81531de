//! Diagnoses a node from the cluster and the inspection of its host.

use super::subjects::name;
use crate::assess::Context;
use crate::fact::Fact;
use crate::observation::Node;
use crate::observation::diagnosis::{Clue, Diagnosis, diagnose};
use crate::topology::HostName;

pub(super) fn diagnosis_of(cx: &Context<'_>, node: &Node) -> Diagnosis {
    diagnose(cx.obs, node.id, clue_from_host(cx, node)).unwrap_or(Diagnosis::Unknown)
}

pub(super) fn describe(cx: &Context<'_>, node: &Node) -> String {
    diagnosis_of(cx, node).describe(&[name(node)])
}

/// Returns the host of a node, unless another machine may have answered in its place.
fn believable_host<'a>(cx: &Context<'a>, node: &Node) -> Option<&'a HostName> {
    cx.hosts.host_of(node).filter(|host| !cx.mismatches.contains_key(host))
}

/// Returns what the inspection shows of a node: its host is silent, or its process runs or has ended. `None`
/// if it shows none of these.
fn clue_from_host(cx: &Context<'_>, node: &Node) -> Option<Clue> {
    match cx.obs.hosts.get(believable_host(cx, node)?)? {
        Fact::Unknown(why) => cx.details.is_transient(why).then_some(Clue::HostSilent),
        Fact::Known(_) if !running_process_evidence(cx, node).is_empty() => Some(Clue::ProcessRuns),
        Fact::Known(facts) => {
            facts.listening.known().is_some_and(Vec::is_empty).then(|| Clue::of_ended_process(facts))
        }
    }
}

/// Returns evidence from the node's host that its process still runs. Empty if the host could not be
/// inspected, so that a silent machine does not contradict `--gone`.
pub(super) fn running_process_evidence(cx: &Context<'_>, node: &Node) -> Vec<String> {
    let Some(host) = believable_host(cx, node) else { return Vec::new() };
    // The host is a new machine that takes over the dead node's address.
    if cx.change.add.contains(host) {
        return Vec::new();
    }
    let Some(facts) = cx.host_facts(host) else { return Vec::new() };

    let mut lines = Vec::new();
    if let Fact::Known(addresses) = &facts.listening {
        for address in addresses {
            lines.push(format!("host {host}: something listens at {address}"));
        }
    }

    if let Some(machine) = &facts.machine
        && let Fact::Known(processes) = &machine.processes
    {
        for process in processes {
            if process.stores.iter().any(|store| facts.has_store(store)) {
                lines.push(format!("host {host}: process {} has its store", process.pid));
            }
        }
    }
    lines
}
