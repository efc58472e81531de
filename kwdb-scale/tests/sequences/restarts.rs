//! Invariant 11: a stop that `ok_to_stop` has allowed halts no writes.

use std::time::Duration;

use kwdb_scale::{NodeId, StopRequest, Untested};

use crate::Checked;
use crate::action::Operator;
use crate::outcomes::Outcome;
use crate::scene::Scene;

const PATIENCE: Duration = Duration::from_secs(60);
/// After this long, a node needs snapshots to catch up.
const DOWNTIME: Duration = Duration::from_secs(15);

impl Scene {
    pub(crate) async fn restart_in_turn(&self, operator: Operator, nodes: &[NodeId]) -> Checked {
        for &node in nodes {
            let mut request = StopRequest::new([node]).patience(PATIENCE);
            // An accepted condition is still tested if it can be.
            if node.0.is_multiple_of(2) {
                request = request.accept(Untested::CatchingUp);
            }
            let answer = self.cluster(operator).ok_to_stop(request).await;
            if !answer.is_ok_and(|answer| answer.is_yes()) {
                return Ok(());
            }

            let before = self.world.cluster().unwritable_ranges();
            self.kill(node);
            if self.world.cluster().unwritable_ranges() > before {
                return Err(format!("11: the stop of {node} has halted writes"));
            }

            self.world.advance(DOWNTIME);
            self.restart(node);
        }

        self.probe.record().outcomes.push(Outcome::RestartedInTurn);
        Ok(())
    }
}
