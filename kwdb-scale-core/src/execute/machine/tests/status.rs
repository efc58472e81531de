//! Tests that a node counts as empty only if the server's decommission status agrees with the range
//! descriptors.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

/// Runs a scale-in of node 4. `status` has the extra replicas that each member's decommission status reports,
/// or is `None` if the port has no status.
fn scale_in(status: Option<BTreeMap<u32, u64>>) -> (World, End, Vec<Record>) {
    let mut world = World::new(4);
    let plan = make_plan(&world, scale_in_of(&[4]));
    world.status = status;
    Run::new(world, plan).run(&[])
}

/// Node 4 leaves, and no range descriptor lists it any more. The operation also asks two members for its
/// decommission status. It finishes if they report no replicas, or if no such status is available.
#[test]
fn asks_two_members_before_a_node_counts_as_empty() {
    let no_replicas = Some(BTreeMap::new());
    let unavailable = None;

    for (status, case) in [(no_replicas, "no replicas"), (unavailable, "unavailable")] {
        let (world, end, records) = scale_in(status);

        assert!(matches!(end, End::Done(_)), "{case}: {end:?}");
        // Each poll for the status has asked both member 1 and member 2.
        assert_eq!(world.status_through, BTreeSet::from([vec![1, 2]]), "{case}");
        // Reading the status must not mark the node again.
        let is_mark = |r: &&Record| matches!(r, Record::Intent { act: Act::Mark { .. }, .. });
        assert_eq!(records.iter().filter(is_mark).count(), 1, "{case}");
    }
}

/// Node 4 leaves. No range descriptor lists it any more, but the decommission status from one of the two
/// members that are asked keeps reporting three replicas on it.
#[test]
fn node_is_not_stopped_while_one_member_still_counts_replicas_on_it() {
    for member in [1, 2] {
        let replicas_by_member = BTreeMap::from([(member, 3)]);

        let (world, end, records) = scale_in(Some(replicas_by_member));

        let End::Stopped(stopped) = end else { panic!("{end:?}") };
        assert_eq!(stopped.reason, StopReason::GateClosed, "{stopped:?}");
        let waited_for = format!("h4 (node 4) to show no replicas (h{member}:26257 reports 3)");
        assert!(stopped.message.contains(&waited_for), "{stopped:?}");

        // The node is empty, but it stays marked and running.
        assert!(world.nodes[&4].up && world.nodes[&4].is_marked && world.replicas(4) == 0);
        assert!(!records.iter().any(|r| matches!(r, Record::Intent { act: Act::Stop { .. }, .. })));
    }
}
