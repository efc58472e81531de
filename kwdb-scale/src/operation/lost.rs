//! Checks a caller's statement that machines of an unfinished operation are gone.

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::{HostMap, Node, Observation};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::plan::cure::Cure;
use kwdb_scale_core::request::NodeRef;

use crate::error::Error;
use crate::history::Past;

/// Checks a caller's statement that `machines` will never come back. Refuses it if it is evidently false, or
/// if it does not let the operation end.
pub(super) fn check_gone(
    machines: &[NodeRef],
    past: &Past,
    is_undo: bool,
    observation: &Observation,
) -> Result<(), Error> {
    let plan = &past.ledger().plan;
    for machine in machines {
        let leaving = leaving_node(machine, plan, observation);
        let nodes = match (leaving, machine) {
            (Some(node), _) => vec![node],
            (None, NodeRef::Host(host)) if plan.change.add.contains(host) => {
                HostMap::new(observation, &plan.request.inventory).nodes_on(host)
            }
            (None, _) => return Err(not_in_the_plan(machine)),
        };

        if nodes.iter().any(|node| node.is_available == Fact::Known(true)) {
            return Err(still_live(machine));
        }

        // The plan cannot be finished without a new host, or without a leaving node that is not marked yet.
        let is_marked = leaving.is_some_and(|node| node.decommissioning == Fact::Known(true));
        if !is_marked && !is_undo {
            return Err(needs_an_undo(machine, past));
        }
    }
    Ok(())
}

fn leaving_node<'a>(machine: &NodeRef, plan: &Plan, observation: &'a Observation) -> Option<&'a Node> {
    let leaving = plan.leaving.iter().find(|leaving| match machine {
        NodeRef::Id(id) => leaving.node == *id,
        NodeRef::Host(host) => leaving.host.as_ref() == Some(host),
    })?;
    observation.nodes.get(&leaving.node)
}

fn not_in_the_plan(machine: &NodeRef) -> Error {
    let message = format!("{machine} neither leaves nor joins in this operation");
    let cure = "check the name; for any other lost machine, plan a replacement or a scale-in with --gone";
    Error::needs_person("targets-known", &message, cure)
}

pub(super) fn still_live(machine: &NodeRef) -> Error {
    let message = format!("{machine} is stated to be gone, but its node is live");
    let cure = "if it has just died, try again in 15 s; if it is running, do not state that it is gone";
    Error::needs_person("gone-down", &message, cure)
}

fn needs_an_undo(machine: &NodeRef, past: &Past) -> Error {
    let message = format!("this operation cannot be finished without {machine}");
    let cure = "undo it, with --undo and the same --gone; if that leaves a dead member, plan its replacement or \
                scale-in with --gone";
    Error::refused("members-alive", &message, cure, vec![Cure::Undo(past.id().to_owned())])
}
