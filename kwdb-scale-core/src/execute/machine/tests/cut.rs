//! Tests with a leaving node that is cut off from the network: its liveness expires, but its process keeps
//! running.

use super::run::Cut;
use super::*;

fn scale_in_with(cut: Cut) -> (World, End, Vec<Record>) {
    let world = World::new(4);
    let plan = make_plan(&world, scale_in_of(&[4]));
    let mut run = Run::new(world, plan);
    run.cut_when_empty = Some(cut);
    run.run_to_end()
}

/// Node 4, on host h4, is scaled in, and loses its network as soon as it is empty. Its liveness expires, but
/// its process keeps running, so the run must stop for lack of proof.
#[test]
fn a_partitioned_node_is_not_reported_as_removed() {
    let (world, end, _) = scale_in_with(Cut::ForEver);

    assert!(world.nodes[&4].up);
    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::GateClosed);
    assert!(stopped.message.contains("proof that the process of h4 (node 4) has ended"), "{stopped:?}");
    assert!(stopped.evidence[0].contains("may only be disconnected"), "{stopped:?}");

    let advice = stopped.next.join("\n");
    assert!(advice.contains("make host h4 reachable") && !advice.contains("do nothing"), "{advice}");
}

#[test]
fn a_partitioned_node_is_stopped_once_it_is_reachable_again() {
    let (world, end, _) = scale_in_with(Cut::ForPolls(5));
    assert!(matches!(end, End::Done(_)), "{end:?}");

    assert_world_matches_end(&world, LeavingNodes(&[4]), JoiningHosts(&[]), &end);
}
