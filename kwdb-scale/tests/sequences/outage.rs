//! Invariant 19: after all nodes have stopped, the report brings back each member, and no node that was given up.

use kwdb_scale::{Outage, OutageAdvice};

use crate::Checked;
use crate::action::Operator;
use crate::nodes::Node;
use crate::scene::Scene;

pub(crate) async fn obey_the_report(scene: &Scene) -> Checked {
    scene.probe.note("every node stops");
    let nodes = scene.nodes(|node| !scene.has_successor(node));
    for node in &nodes {
        scene.kill(node.id);
    }

    // The operators may have separate journals, and neither report knows those of the other.
    let reports =
        [scene.cluster(Operator::Alice).outage().await, scene.cluster(Operator::Bob).outage().await];
    for node in nodes {
        let is_started = say_start(&reports, &node);
        if is_started {
            scene.restart(node.id);
            scene.world.advance(std::time::Duration::from_secs(10));
        }
        let has_returned = scene.node(node.id).is_up;
        if is_started && !has_returned {
            return Err(format!("19: {} was started without its store", node.id));
        }

        let was_given_up = scene.probe.record().given_up.contains(&node.id);
        if was_given_up && node.is_marked && has_returned {
            return Err(format!("19: {} was given up, and has been started", node.id));
        }
        // A recommission has no journal.
        if !was_given_up && node.is_up && !has_returned {
            return Err(format!("19: {} stays off:\n{}\n{}", node.id, reports[0], reports[1]));
        }
    }
    Ok(())
}

/// A report on an earlier node of the host is exempt only if the other operator's journals know better.
fn say_start(reports: &[Outage], node: &Node) -> bool {
    let mut entries = Vec::from_iter(reports.iter().flat_map(|report| &report.hosts));
    entries
        .retain(|entry| entry.address == node.host.address && entry.given_up.is_none_or(|id| id == node.id));
    !entries.is_empty() && entries.iter().all(|entry| entry.advice == OutageAdvice::Start)
}
