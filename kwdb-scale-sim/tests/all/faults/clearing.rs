//! The cluster changes between the checks and the clearing of old data.

use std::sync::Arc;

use kwdb_scale_core::rows::{Answer, NodeRow, Query, Rows};
use kwdb_scale_core::topology::NodeId;
use kwdb_scale_sim::memory::{Call, Fault, SimHost, Which};

use super::scene::{Crash, Scene, TestJournal};

fn show_recommission(_: &Query, answer: &mut Answer) {
    let Rows::Liveness(rows) = &mut answer.rows else { return };
    for row in rows {
        row.decommissioning = Some(false);
    }
}

fn show_new_node_at_the_address(_: &Query, answer: &mut Answer) {
    let Rows::Nodes(rows) = &mut answer.rows else { return };
    let member = rows.first().unwrap().clone();
    let unused_id = NodeId(9);
    rows.push(NodeRow { node_id: unused_id, address: Some(SimHost::numbered(5).address), ..member });
}

/// The plan clears the data of the removed node 5. After the checks, the members' replies show that node as
/// recommissioned, or another node at its address.
#[tokio::test]
async fn data_is_not_cleared_once_a_node_may_need_it() {
    const ADMISSION_RECORD: usize = 3;
    let scene = Scene::rejoin_over_old_data().await;

    for (change, expected_reason) in [
        (Fault::Falsify(Arc::new(show_recommission)), "is no longer removed"),
        (Fault::Falsify(Arc::new(show_new_node_at_the_address)), "is live at the address"),
    ] {
        let mut trial = scene.new_trial();
        // Crash once the checks have passed, so that only the resumed run sees the change.
        let journal = TestJournal::crashing_at(ADMISSION_RECORD, Crash::After);
        trial.run(&journal).await.unwrap();

        let end =
            trial.run_with_faults(&journal.reopened(), &[(Call::Fetch, Which::All, change)]).await.unwrap();
        assert!(end.to_string().contains(expected_reason), "{end}");
        assert_eq!(trial.calls[&Call::ClearData], 0);
    }
}
