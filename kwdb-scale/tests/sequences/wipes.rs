//! Invariant 22: `safe_to_wipe` says yes only for a removed node, and only with what the caller has accepted.

use kwdb_scale::{Untested, WipeRequest};

use crate::Checked;
use crate::action::Operator;
use crate::nodes::Node;
use crate::outcomes::Outcome;
use crate::scene::Scene;

const ACCEPTED: [&[Untested]; 3] = [&[], &[Untested::Rows], &[Untested::Rows, Untested::Directories]];

/// Asks about each node that is down, and about one that runs.
pub(crate) async fn ask_about_wipes(scene: &Scene) -> Checked {
    let mut nodes = scene.nodes(|node| !node.is_up);
    nodes.extend(scene.nodes(|node| node.is_up).pop());

    // The length of the sequence varies the options, so that a listed sequence repeats them.
    for (turn, node) in (scene.actions.len()..).zip(&nodes) {
        ask_about(scene, node, turn).await?;
    }
    Ok(())
}

async fn ask_about(scene: &Scene, node: &Node, turn: usize) -> Checked {
    let accepted = ACCEPTED[turn % ACCEPTED.len()];
    let mut request = accepted.iter().copied().fold(WipeRequest::new([node.id]), WipeRequest::accept);
    if turn.is_multiple_of(2) {
        request = request.count_rows();
    }

    let answer = scene.cluster(Operator::Alice).safe_to_wipe(request).await;
    let Some(answer) = answer.ok().filter(|answer| answer.is_yes()) else { return Ok(()) };

    if !node.is_removed() {
        return Err(format!("22: {} may be wiped, but is not removed", node.id));
    }
    if let Some(condition) = answer.untested().iter().find(|condition| !accepted.contains(condition)) {
        return Err(format!("22: {} may be wiped, but {condition} is untested", node.id));
    }
    scene.probe.record().outcomes.push(Outcome::WipeAllowed);
    Ok(())
}
