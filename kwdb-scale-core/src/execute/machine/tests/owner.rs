//! Tests with nodes that a service manager would restart, and of the evidence that a process has stopped.

use crate::ports::ProcessState;

use super::*;

#[derive(Clone, Copy, PartialEq)]
enum Host {
    Reachable,
    Unreachable,
}

/// Runs a scale-in of node 4, which has a service manager. The executor is killed during the stop, and
/// resumes with the event `next`.
fn killed_in_stop(next: Event, leaving_host: Host) -> (World, End, Vec<Record>) {
    let mut world = World::new(4);
    world.has_service_manager = true;
    world.are_hosts_unreachable = leaving_host == Host::Unreachable;
    let plan = make_plan(&world, scale_in_of(&[4]));
    let mut run = Run::new(world, plan);
    run.killed_in_stop = Some(next);
    run.run(&[])
}

/// The executor is killed after node 4 has exited, but before its service is disabled.
#[test]
fn resume_and_undo_disable_the_service_after_a_crash_during_the_stop() {
    // A resume finishes the removal. `assert_world_matches_end` checks that the service is disabled.
    let (world, end, _) = killed_in_stop(Event::Start, Host::Reachable);
    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert_world_matches_end(&world, LeavingNodes(&[4]), JoiningHosts(&[]), &end);

    // An undo cannot bring a stopped node back, so it disables the service too.
    let (world, end, _) = killed_in_stop(Event::Cancel(Cancel::Undo), Host::Reachable);
    let End::Undone(notes) = end else { panic!("{end:?}") };
    assert!(notes[0].ends_with("stays marked and leaves"), "{notes:?}");
    assert!(world.disabled.contains(&4), "the service of node 4 must be disabled");
}

/// The executor is killed after node 4 has exited, but before its service is disabled. From then on, every
/// stop command on its host h4 fails with "no answer in time".
#[test]
fn reports_a_service_that_cannot_be_disabled() {
    // A resume repeats the stop command, and gives up.
    let (_, end, _) = killed_in_stop(Event::Start, Host::Unreachable);
    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert!(stopped.message.contains("stopping h4 (node 4)"), "{stopped:?}");

    // An undo finishes, but warns of the service.
    let (_, end, _) = killed_in_stop(Event::Cancel(Cancel::Undo), Host::Unreachable);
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

        let (world, end, _) = Run::new(world, plan).run(&[]);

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

        let (world, end, _) = Run::new(world, plan).run(&[]);

        let End::Stopped(stopped) = end else { panic!("{end:?}") };
        assert!(stopped.message.contains("restarted by something else"), "{seconds}: {stopped:?}");
        assert!(world.nodes[&4].up);
    }
}
