//! Tests that a node counts as empty only if the server's decommission status agrees with the range
//! descriptors.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

/// Runs a scale-in of node 4. `status` has the extra replicas that each member's decommission status reports,
/// or is `None` if the port has no status.
fn scale_in_with_status(status: Option<BTreeMap<u32, u64>>) -> (World, End, Vec<Record>) {
    let mut world = World::new(4);
    let plan = make_plan(&world, scale_in_of(&[4]));
    world.status = status;
    Run::new(world, plan).run_to_end()
}

const NO_REPLICAS: Option<BTreeMap<u32, u64>> = Some(BTreeMap::new());
const UNAVAILABLE: Option<BTreeMap<u32, u64>> = None;

/// No range descriptor lists the leaving node any more. Its decommission status is only a second opinion.
#[test]
fn scale_in_finishes_if_the_status_shows_no_replicas_or_is_unavailable() {
    for status in [NO_REPLICAS, UNAVAILABLE] {
        let (_, end, records) = scale_in_with_status(status.clone());

        assert!(matches!(end, End::Done(_)), "{status:?}: {end:?}");
        let is_mark = |r: &&Record| matches!(r, Record::Intent { act: Act::Mark { .. }, .. });
        assert_eq!(
            records.iter().filter(is_mark).count(),
            1,
            "{status:?}: one decommission command suffices"
        );
    }
}

#[test]
fn each_poll_for_the_status_asks_two_members() {
    for status in [NO_REPLICAS, UNAVAILABLE] {
        let (world, ..) = scale_in_with_status(status.clone());

        let members_1_and_2 = vec![1, 2];
        assert_eq!(world.asked_for_status, BTreeSet::from([members_1_and_2]), "{status:?}");
    }
}

/// Node 4 leaves. No range descriptor lists it any more, but the decommission status from one of the two
/// members that are asked keeps reporting three replicas on it.
#[test]
fn node_is_not_stopped_while_one_member_still_counts_replicas_on_it() {
    for member in [1, 2] {
        let replicas_by_member = BTreeMap::from([(member, 3)]);

        let (world, end, records) = scale_in_with_status(Some(replicas_by_member));

        let End::Stopped(stopped) = end else { panic!("{end:?}") };
        assert_eq!(stopped.reason, StopReason::GateClosed, "{stopped:?}");
        let waited_for = format!("h4 (node 4) to show no replicas (h{member}:26257 reports 3)");
        assert!(stopped.message.contains(&waited_for), "{stopped:?}");

        // The node is empty, but it stays marked and running.
        assert!(world.nodes[&4].up && world.nodes[&4].is_marked && world.replicas(4) == 0);
        assert!(!records.iter().any(|r| matches!(r, Record::Intent { act: Act::Stop { .. }, .. })));
    }
}
