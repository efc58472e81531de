//! Invariant 23: unless that risk was accepted, we stop no node that runs the job of a pipe.

use kwdb_scale::NodeId;
use kwdb_scale::sim::World;

use crate::action::Feature;
use crate::probe::Probe;
use crate::scene::Scene;

const PIPE: &str = "to_kafka";

pub(crate) fn move_job(world: &World, node: NodeId) {
    let catches_up = false;
    world.cluster().run_pipe_on(PIPE, node, catches_up);
}

/// Does what the stop of an operation asks of a person.
pub(crate) fn move_job_to_member(scene: &Scene) {
    if scene.setup.has(Feature::Pipe)
        && let Some(member) = scene.ids(|node| node.is_up && node.is_member()).pop()
    {
        move_job(&scene.world, member);
    }
}

pub(crate) fn check_stop(probe: &Probe, node: NodeId) {
    let is_accepted = probe.record().running().ledger.accepted().contains("streams");
    let runs_job = probe.world.cluster().node_of_pipe(PIPE) == Some(node);
    if runs_job && !is_accepted {
        probe.fail(format!("23: {node} is stopped while it runs the job of a pipe"));
    }
}
