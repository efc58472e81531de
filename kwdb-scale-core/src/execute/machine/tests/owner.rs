//! Tests with nodes that a service manager would restart, and of the evidence that a process has stopped.

use crate::ports::ProcessState;

use super::*;

#[derive(Clone, Copy, PartialEq)]
enum Host {
    Reachable,
    Unreachable,
}

/// Runs a scale-in of node 4, which has a service manager. The executor is killed during the stop, and
/// continues as `next` says.
fn killed_in_stop(next: AfterCrash, leaving_host: Host) -> (World, End, Vec<Record>) {
    let mut world = World::new(4);
    world.has_service_manager = true;
    world.are_hosts_unreachable = leaving_host == Host::Unreachable;
    let plan = make_plan(&world, scale_in_of(&[4]));
    let mut run = Run::new(world, plan);
    run.killed_in_stop = Some(next);
    run.run_to_end()
}

/// The executor is killed after node 4 has exited, but before its service is disabled.
#[test]
fn resume_disables_the_service_after_a_crash_during_the_stop() {
    let (world, end, _) = killed_in_stop(AfterCrash::Resume, Host::Reachable);
    assert!(matches!(end, End::Done(_)), "{end:?}");
    // This also asserts that the service is disabled.
    assert_world_matches_end(&world, LeavingNodes(&[4]), JoiningHosts(&[]), &end);
}

/// Node 4 has already exited. An undo cannot bring it back, and so completes its removal.
#[test]
fn undo_disables_the_service_after_a_crash_during_the_stop() {
    let (world, end, _) = killed_in_stop(AfterCrash::Undo, Host::Reachable);
    let End::Undone(notes) = end else { panic!("{end:?}") };
    assert!(notes[0].ends_with("stays marked and leaves"), "{notes:?}");
    assert!(world.disabled.contains(&4), "the service of node 4 must be disabled");
}

/// Node 4 has exited, but its service is still enabled. The resume repeats the stop command on host h4.
#[test]
fn resume_gives_up_if_the_service_cannot_be_disabled() {
    let (_, end, _) = killed_in_stop(AfterCrash::Resume, Host::Unreachable);
    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert!(stopped.message.contains("stopping h4 (node 4)"), "{stopped:?}");
}

/// Node 4 has exited, but its service is still enabled. Its host h4 gives "no answer in time".
#[test]
fn undo_finishes_with_a_warning_if_the_service_cannot_be_disabled() {
    let (_, end, _) = killed_in_stop(AfterCrash::Undo, Host::Unreachable);
    let End::Undone(notes) = end else { panic!("{end:?}") };
    assert!(notes[0].contains("something may start node 4 again on host h4"), "{notes:?}");
    assert!(notes[0].contains("no answer in time"), "{notes:?}");
}

/// The host's report is wrong or missing. The members see node 4 live, and that decides.
#[test]
fn stops_a_live_node_even_if_its_process_is_reported_as_stopped_or_unknown() {
    for process in [ProcessState::Stopped, ProcessState::Unknown] {
        let mut world = World::new(4);
        world.process = Some(process);
        let plan = make_plan(&world, scale_in_of(&[4]));

        let (world, end, _) = Run::new(world, plan).run_to_end();

        assert!(matches!(end, End::Done(_)), "{end:?}");
        // This asserts that node 4 is really down.
        assert_world_matches_end(&world, LeavingNodes(&[4]), JoiningHosts(&[]), &end);
    }
}

#[test]
fn reports_a_node_that_is_restarted_after_its_stop() {
    // Something restarts the node 1 s or 4 s after its stop. The operation must notice both, because it waits
    // a while to see that a stopped node stays down.
    for seconds in [1, 4] {
        let mut world = World::new(4);
        world.restarts_after = Some(seconds);
        let plan = make_plan(&world, scale_in_of(&[4]));

        let (world, end, _) = Run::new(world, plan).run_to_end();

        let End::Stopped(stopped) = end else { panic!("{end:?}") };
        assert!(stopped.message.contains("restarted by something else"), "{seconds}: {stopped:?}");
        assert!(world.nodes[&4].up);
    }
}
