//! Warnings about the process of a leaving node, which may come back or use other directories than we know.

use super::{Check, InRepair, Input, Problem, Severities};
use crate::assess::{Context, Severity};
use crate::fact::Fact;
use crate::host_facts::{HostFacts, NodeProcess, Owner};
use crate::observation::Node;
use crate::request::Finish;

/// Returns each leaving node that is alive and whose machine was inspected, with its process if that was
/// found.
fn leaving_processes<'a>(
    cx: &Context<'a>,
) -> impl Iterator<Item = (&'a Node, &'a HostFacts, Option<&'a NodeProcess>)> {
    let live = cx.leaving.iter().filter(|node| node.is_live == Fact::Known(true));
    live.filter_map(|&node| {
        let facts = cx.host_facts(cx.hosts.host_of(node)?)?;
        let process = facts.process_at(node.address.known()?);
        facts.machine.is_some().then_some((node, facts, process))
    })
}

pub(super) const PROCESS_UNSEEN: Check = Check {
    name: "process-unseen",
    what: "the process of a live leaving node is found on its host, and uses the configured stores",
    source: "unknown is never a pass",
    severities: Severities::for_removals(Severity::Warn),
    repair: InRepair::Skipped,
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_unmatched_processes,
    ..Check::DEFAULT
};

fn find_unmatched_processes(cx: &Context<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (node, facts, process) in leaving_processes(cx) {
        let id = node.id;
        let host = &facts.host;

        match process {
            // A configured container is checked by its name, and has paths and ports of its own.
            _ if facts.by_service && facts.runs_in_container() => {}
            None => problems.push(
                Problem::new(format!(
                    "{id} is alive, but its process is not found on host {host}, so it is unknown if a \
                     service restarts it"
                ))
                .cure(format!(
                    "check that host {host} is the node's machine, and let commands run as root there \
                     (sudo = true)"
                )),
            ),
            Some(process) if !facts.runs_as(process) && process.container.is_none() => problems.push(
                Problem::new(format!(
                    "{id} keeps its data in {}, which is not a store of host {host}, so its disk and \
                     exports were not checked",
                    process.stores.join(", ")
                ))
                .cure(format!("give host {host} the absolute path in its stores")),
            ),
            Some(_) => {}
        }
    }
    problems
}

pub(super) const PROCESS_SERVICE: Check = Check {
    name: "process-service",
    what: "no leaving node runs in a user unit, or in a service such as cron that cannot be its owner",
    source: "such a service restarted a removed node (observed)",
    severities: Severities::for_removals(Severity::Warn),
    repair: InRepair::Skipped,
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_restarting_services,
    ..Check::DEFAULT
};

/// Finds leaving nodes that run in a service, such as a systemd unit, which is not configured as their owner.
/// The scale-in would stop only the process, and the service might start it again.
fn find_restarting_services(cx: &Context<'_>) -> Vec<Problem> {
    if cx.request.options.finish != Finish::Stop {
        return Vec::new();
    }

    let without_configured_service = leaving_processes(cx).filter(|(_, facts, _)| !facts.by_service);
    let problems = without_configured_service.filter_map(|(node, facts, process)| {
        let service = facts.surroundings(process?).service?;
        let message = format!(
            "{} runs in {service} of host {}, which may start it again after its stop",
            node.id, facts.host
        );
        Some(Problem::new(message).cure(service.cure()))
    });
    problems.collect()
}

pub(super) const PROCESS_DEPENDENTS: Check = Check {
    name: "process-dependents",
    what: "no other unit is stopped together with a leaving node's",
    source: "Requires=, BindsTo= and PartOf= (systemd.unit)",
    severities: Severities::for_removals(Severity::Warn),
    repair: InRepair::Skipped,
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_dependent_units,
    ..Check::DEFAULT
};

/// Finds the units that the stop of a leaving node's unit would end too.
fn find_dependent_units(cx: &Context<'_>) -> Vec<Problem> {
    if cx.request.options.finish != Finish::Stop {
        return Vec::new();
    }

    let mut problems = Vec::new();
    for (node, facts, _) in leaving_processes(cx) {
        let has_unit =
            facts.machine.as_deref().is_some_and(|machine| matches!(machine.owner, Owner::Systemd { .. }));
        if has_unit && !facts.setup.stopped_with.is_empty() {
            let units = facts.setup.stopped_with.join(", ");
            let message = format!("the stop of {} also ends {units} on host {}", node.id, facts.host);
            let cure = "move their work elsewhere first, or remove their dependency on the node's unit";
            problems.push(Problem::new(message).cure(cure));
        }
    }
    problems
}
