//! Situations that an invariant is about, and that a few random sequences seldom reach.

use kwdb_scale::NodeId;

use crate::action::{
    Action, Action::*, Call::*, Command::*, Course, Course::*, Cut::*, Fault::*, Feature::*, Flag, Flag::*,
    Flaw, Goal::*, Host, Interruption::*, Moment::*, Operator::*, Sequence, Setup,
};
use crate::runner::{Case, listed};

pub(crate) fn all() -> Vec<Case> {
    listed![
        node_joins_while_balancing_is_off,
        member_is_down_during_the_wait_for_balance,
        member_is_down_while_a_node_is_emptied,
        journal_fails_while_a_mark_is_taken_over,
        store_fails_in_each_run,
        own_journal_and_lock_fail_in_each_run,
        late_repair_crashes_between_the_join_and_the_mark,
        machine_is_lost_on_an_old_release,
        machine_is_lost_during_its_upgrade,
        leaving_machine_is_lost_with_a_raised_rate,
        new_machine_is_lost_before_its_start,
        someone_else_marks_a_node_before_our_mark,
        new_nodes_crash_during_replacements,
        rows_are_lost_before_and_during_changes,
        rows_are_lost_between_two_joins,
        two_members_lose_rows_as_a_node_is_marked,
        job_and_reboot_fall_into_comparisons,
        copies_arrive_short_in_every_round,
        copies_arrive_short_at_the_tail_pace,
        copies_arrive_short_at_the_servers_pace,
        repairs_displace_the_last_parts_of_others,
        repairs_end_beside_a_short_replica,
        recommission_fails_during_a_shutdown,
        member_returns_after_a_failed_recommission,
    ]
}

fn node_joins_while_balancing_is_off() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 5, features: vec![BalancingOff] },
        actions: vec![
            Turn(Alice),
            Plan(Add(vec![Host(6)]), vec![AwaitBalance, FullPace]),
            Start(Interrupted(AfterSeconds(40), UndoRequest)),
        ],
    }
}

fn member_is_down_during_the_wait_for_balance() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 5, features: vec![] },
        actions: vec![
            Turn(Alice),
            Plan(Add(vec![Host(6)]), vec![AwaitBalance, FullPace]),
            Start(Interrupted(InRecord { after: 5, is_stored: true }, Crash)),
            Inject(Dies(NodeId(5))),
            Wait(20),
            Turn(Alice),
            Tell(0, Resume, Interrupted(AfterSeconds(30), By(Returns(NodeId(5))))),
        ],
    }
}

fn member_is_down_while_a_node_is_emptied() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 6, features: vec![ManyRanges] },
        actions: vec![
            Turn(Alice),
            Plan(Remove(vec![NodeId(6)]), vec![FullPace]),
            Start(Interrupted(AfterActs(0), Crash)),
            Inject(Dies(NodeId(5))),
            Wait(30),
            Turn(Alice),
            Tell(0, Resume, Interrupted(AfterSeconds(30), By(Returns(NodeId(5))))),
        ],
    }
}

fn journal_fails_while_a_mark_is_taken_over() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 6, features: vec![ManyRanges] },
        actions: vec![
            Inject(DecommissionByHand(NodeId(6))),
            Wait(20),
            Turn(Alice),
            Plan(Remove(vec![NodeId(6)]), vec![TakeOver]),
            Start(Interrupted(AfterSeconds(5), JournalFails)),
        ],
    }
}

fn store_fails_in_each_run() -> Sequence {
    let mut actions = vec![
        Turn(Alice),
        Plan(Remove(vec![NodeId(6)]), vec![FullPace]),
        Start(Interrupted(AfterSeconds(1), LockIsTakenOver(60))),
    ];
    for fault in [LockIsTakenOver(25), LockIsTakenOver(90), StoreFailsOverPause(60)] {
        actions.extend([Turn(Bob), Tell(0, Resume, Interrupted(AtOnce, fault))]);
    }
    actions.extend([Turn(Alice), Tell(0, Resume, Interrupted(AtOnce, StoreFails(60)))]);
    actions.extend([Plan(Add(vec![Host(7)]), vec![]), Start(Interrupted(AfterActs(0), StoreFails(300)))]);

    Sequence { setup: Setup { seed: 0, members: 6, features: vec![SharedStore, ManyRanges, Hooks] }, actions }
}

fn own_journal_and_lock_fail_in_each_run() -> Sequence {
    let mut actions =
        vec![Turn(Alice), Plan(Remove(vec![NodeId(4)]), vec![]), Start(Interrupted(AfterActs(0), Crash))];
    for fault in [LockIsLost, JournalFails, LockIsLost, JournalFails] {
        actions.extend([Turn(Alice), Tell(0, Resume, Interrupted(AtOnce, fault))]);
    }

    Sequence { setup: Setup { seed: 0, members: 4, features: vec![] }, actions }
}

/// The system ranges grow to five replicas meanwhile, and the new node takes some of their leases.
fn late_repair_crashes_between_the_join_and_the_mark() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 4, features: vec![IdleRanges] },
        actions: vec![
            Inject(IsLost(NodeId(4))),
            Wait(180),
            Turn(Alice),
            Plan(Replace(vec![NodeId(4)], vec![Host(5)]), vec![Gone]),
            Start(Interrupted(InRecord { after: 5, is_stored: true }, Crash)),
            Wait(80),
            Turn(Alice),
            Tell(0, Resume, Undisturbed),
        ],
    }
}

fn machine_is_lost_on_an_old_release() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 3, features: vec![Hooks] },
        actions: vec![Inject(IsLostOnOldRelease(NodeId(2)))],
    }
}

fn machine_is_lost_during_its_upgrade() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 4, features: vec![Hooks] },
        actions: vec![Inject(IsLostInUpgrade(NodeId(2)))],
    }
}

fn leaving_machine_is_lost_with_a_raised_rate() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 4, features: vec![Hooks, LostMachinesDrop] },
        actions: vec![
            Turn(Alice),
            Plan(Remove(vec![NodeId(4)]), vec![RateMiB(64)]),
            Start(Interrupted(AfterSteps(4), By(IsLost(NodeId(4))))),
            Turn(Alice),
            Tell(0, ResumeGone, Undisturbed),
        ],
    }
}

fn new_machine_is_lost_before_its_start() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 3, features: vec![Hooks] },
        actions: vec![
            Turn(Alice),
            Plan(Add(vec![Host(4)]), vec![RateMiB(64)]),
            Start(Interrupted(AfterSteps(1), By(HostIsLost(Host(4))))),
        ],
    }
}

fn someone_else_marks_a_node_before_our_mark() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 4, features: vec![] },
        actions: vec![
            Turn(Alice),
            Plan(Remove(vec![NodeId(4)]), vec![RateMiB(64)]),
            Start(Interrupted(AfterSteps(1), By(DecommissionByHand(NodeId(3))))),
        ],
    }
}

fn new_nodes_crash_during_replacements() -> Sequence {
    let mut actions = Vec::new();
    for (old, new, seconds) in [(1, 4, 2), (2, 5, 5), (3, 6, 20)] {
        actions.extend([
            Turn(Alice),
            Plan(Replace(vec![NodeId(old)], vec![Host(new)]), vec![]),
            CutAt(AtOnce, CrashAtMarks(NodeId(new.into())), seconds),
            Start(Undisturbed),
            Wait(900),
        ]);
    }

    Sequence { setup: Setup { seed: 0, members: 3, features: vec![] }, actions }
}

fn rows_are_lost_before_and_during_changes() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 3, features: vec![TimeSeries] },
        actions: vec![
            Turn(Alice),
            Plan(Add(vec![Host(4)]), vec![]),
            Inject(LosesRows(NodeId(3))),
            Wait(5),
            Start(Undisturbed),
            Plan(Replace(vec![NodeId(3)], vec![Host(4)]), vec![OffDuring]),
            Start(Interrupted(AfterSteps(4), By(LosesRows(NodeId(2))))),
            Plan(Add(vec![Host(5)]), vec![IgnoreShort]),
            Start(Undisturbed),
            Inject(IsLost(NodeId(1))),
        ],
    }
}

fn two_members_lose_rows_as_a_node_is_marked() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 4, features: vec![TimeSeries, SlowCopies(40)] },
        actions: vec![
            Turn(Alice),
            Plan(Remove(vec![NodeId(4)]), vec![ServerPace]),
            Start(Interrupted(AfterActs(1), By(BothLoseRows(NodeId(1), NodeId(2))))),
        ],
    }
}

fn rows_are_lost_between_two_joins() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 3, features: vec![TimeSeries] },
        actions: vec![
            Turn(Alice),
            Plan(Add(vec![Host(4), Host(5)]), vec![]),
            Start(Interrupted(AfterSteps(1), Crash)),
            Inject(LosesRows(NodeId(3))),
            Wait(60),
            Turn(Alice),
            Tell(0, Resume, Undisturbed),
        ],
    }
}

fn job_and_reboot_fall_into_comparisons() -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 3, features: vec![TimeSeries, SlowCounts(2)] },
        actions: vec![
            Turn(Alice),
            Plan(Replace(vec![NodeId(3)], vec![Host(4)]), vec![]),
            Start(Interrupted(AfterSeconds(8), By(JobRuns(200)))),
            Plan(Add(vec![Host(5)]), vec![]),
            Start(Interrupted(AfterSeconds(8), By(IsShutDown(NodeId(2))))),
        ],
    }
}

fn copies_arrive_short_in_every_round() -> Sequence {
    rounds_with_short_copies(&[OneByOne])
}

fn copies_arrive_short_at_the_tail_pace() -> Sequence {
    rounds_with_short_copies(&[OneByOne, TailPace])
}

fn copies_arrive_short_at_the_servers_pace() -> Sequence {
    rounds_with_short_copies(&[OneByOne, ServerPace])
}

fn rounds_with_short_copies(flags: &[Flag]) -> Sequence {
    let mut actions = Vec::new();
    for (old, new) in [([1, 2], [4, 5]), ([3, 4], [6, 7]), ([5, 6], [8, 9])] {
        let goal = Replace(old.map(NodeId).into(), new.map(Host).into());
        actions.extend([Turn(Alice), Plan(goal, flags.to_vec()), Start(Undisturbed), Wait(120)]);
    }

    Sequence {
        setup: Setup { seed: 0, members: 3, features: vec![TimeSeries, ShortCopies, UsualStoreIds] },
        actions,
    }
}

fn repairs_displace_the_last_parts_of_others() -> Sequence {
    let mut actions = Vec::new();
    for (lost, new, interruption) in [(2, 5, PauseRequest), (3, 6, Crash), (4, 7, UndoRequest)] {
        actions.extend(repair(NodeId(lost), Host(new), Interrupted(InLastPart(2), interruption)));
    }

    Sequence { setup: Setup { seed: 0, members: 4, features: vec![TimeSeries, SlowCounts(2)] }, actions }
}

fn repairs_end_beside_a_short_replica() -> Sequence {
    let mut actions = vec![Inject(LosesRows(NodeId(1)))];
    for (lost, new) in [(2, 5), (3, 6), (4, 7)] {
        actions.extend(repair(NodeId(lost), Host(new), Undisturbed));
    }

    Sequence { setup: Setup { seed: 0, members: 4, features: vec![TimeSeries] }, actions }
}

fn repair(lost: NodeId, new: Host, course: Course) -> [Action; 6] {
    let plan = Plan(Replace(vec![lost], vec![new]), vec![Gone]);
    [Inject(IsLost(lost)), Wait(60), Turn(Alice), plan, Start(course), Wait(60)]
}

fn recommission_fails_during_a_shutdown() -> Sequence {
    shutdown_with_failing_guard(280)
}

fn member_returns_after_a_failed_recommission() -> Sequence {
    shutdown_with_failing_guard(15)
}

fn shutdown_with_failing_guard(down_for: u64) -> Sequence {
    Sequence {
        setup: Setup { seed: 0, members: 5, features: vec![] },
        actions: vec![
            Turn(Alice),
            Plan(Remove(vec![NodeId(5)]), vec![]),
            FailCalls(Recommissions, Flaw { has_effect: false, is_transient: true }, 2000),
            CutAt(AtOnce, CrashAtMarks(NodeId(3)), down_for),
            Start(Interrupted(AfterActs(1), Shutdown)),
        ],
    }
}
