//! Feeds every kind of input to every phase that the guard can reach, and compares it with a model of the
//! danger.

use jiff::{SignedDuration, Timestamp};

use super::recovery::Recovering;
use super::sighting::LeavingNode;
use super::{Health, Input, Marks, Phase, Recovery, Response, Sighting, Trouble};
use crate::journal::Retreats;
use crate::observation::shrinking::{Shrinking, ShrinkingRange};
use crate::rows::RangeKind;
use crate::topology::{NodeId, RangeId};

const MEMBER: NodeId = NodeId(1);
const LEAVING: NodeId = NodeId(5);
const PROBATION_SECS: i64 = 30;
const MAX_RETREATS: usize = 3;
const BOTH: [bool; 2] = [false, true];
const TROUBLES: [&[Trouble]; 3] =
    [&[], &[Trouble { member: MEMBER, is_down: false }], &[Trouble { member: MEMBER, is_down: true }]];

fn time(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// What the inputs so far say about the ranges, whatever the guard has made of them.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Danger {
    /// The nodes were just marked or recommissioned, so any mark that shows is dangerous.
    AnyMark {
        is_recommissioned: bool,
    },
    Uncounted,
    Surplus,
    /// The last range has finished, when the member's liveness lasted until this time.
    Unproven(Option<Timestamp>),
    NoZoneShrinks,
    Past,
}

impl Danger {
    fn needs_recommission(self, sighting: &Sighting) -> bool {
        let can_return = sighting.leaving.iter().any(|node| node.may_be_marked && node.may_be_live);
        let Some(trouble) = sighting.troubles.first().filter(|_| can_return) else { return false };

        match self {
            Self::AnyMark { .. } | Self::Surplus => true,
            Self::Uncounted => sighting.is_count_overdue,
            Self::Unproven(_) => trouble.is_down,
            Self::NoZoneShrinks | Self::Past => false,
        }
    }

    fn after(self, input: &Input<'_>) -> Self {
        match (self, input) {
            (Self::Uncounted, Input::Recorded { is_recommissioned: true }) => {
                Self::AnyMark { is_recommissioned: true }
            }
            (Self::AnyMark { is_recommissioned: true }, Input::Recorded { is_recommissioned: false }) => {
                Self::Uncounted
            }
            (Self::AnyMark { .. } | Self::Past, _) => self,

            (_, Input::RollCall(sighting)) if self.needs_recommission(sighting) => Self::Uncounted,
            (_, Input::Count(count, _)) if !count.ranges.is_empty() => Self::Surplus,
            (_, Input::Count(count, _)) if !count.concerns_a_zone => Self::NoZoneShrinks,
            (Self::Unproven(_), Input::Count(..)) => self,
            (_, Input::Count(..)) => Self::Unproven(None),

            (Self::NoZoneShrinks, Input::Heartbeats { .. }) => Self::Past,
            (Self::Unproven(first), Input::Heartbeats { expirations: Some(now), troubles }) => {
                let first = first.unwrap_or(now[&MEMBER]);
                let is_lost = troubles.iter().any(|trouble| trouble.is_down);
                if is_lost || now[&MEMBER] > first { Self::Past } else { Self::Unproven(Some(first)) }
            }
            _ => self,
        }
    }
}

fn all_combinations_of_three_flags() -> impl Iterator<Item = [bool; 3]> {
    (0..=0b111).map(|bits| [0b001, 0b010, 0b100].map(|flag| bits & flag != 0))
}

fn all_sightings() -> Vec<Sighting> {
    let mut all = Vec::new();
    for troubles in TROUBLES {
        for [may_be_marked, may_be_live, is_count_overdue] in all_combinations_of_three_flags() {
            let node = LeavingNode { id: LEAVING, may_be_marked, may_be_live };
            all.push(Sighting { troubles: troubles.into(), leaving: vec![node], is_count_overdue });
        }
    }
    all
}

fn all_healths() -> Vec<Health> {
    let mut all = Vec::new();
    let mut retreats = Retreats::default();
    for _ in 0..=MAX_RETREATS {
        for (marks, are_all_marked) in
            [(Marks::Cleared, false), (Marks::Disputed, false), (Marks::Set, false), (Marks::Set, true)]
        {
            all.extend(all_combinations_of_three_flags().map(|[is_later, has_trouble, has_problem]| {
                Health {
                    at: time(if is_later { PROBATION_SECS } else { 0 }),
                    probation: SignedDuration::from_secs(PROBATION_SECS),
                    retreats,
                    marks,
                    are_all_marked,
                    has_trouble,
                    problems: Vec::from_iter(has_problem.then(|| "a range lacks a replica".to_owned())),
                }
            }));
        }
        retreats.add();
    }
    all
}

fn all_inputs<'a>(sightings: &'a [Sighting], healths: &'a [Health]) -> Vec<Input<'a>> {
    let mut all = vec![Input::MarkingAgain];
    all.extend(BOTH.map(|is_recommissioned| Input::Recorded { is_recommissioned }));
    all.extend(sightings.iter().map(Input::RollCall));
    all.extend(healths.iter().map(Input::Health));

    let range =
        ShrinkingRange { range: RangeId(1), kind: RangeKind::Relational, voters: Vec::new(), need: 3 };
    for (left, concerns_a_zone) in [(0, false), (0, true), (1, true), (2, true)] {
        all.push(Input::Count(Shrinking { concerns_a_zone, ranges: vec![range.clone(); left] }, time(0)));
    }

    for expiration in [None, Some(time(10)), Some(time(20))] {
        let expirations = || expiration.map(|end| [(MEMBER, end)].into());
        all.extend(TROUBLES.map(|troubles| Input::Heartbeats { expirations: expirations(), troubles }));
    }
    all
}

/// Feeds an input to the guard and to the model, and asserts that they agree on when to recommission, mark
/// again, give up and end. Returns the guard's response, and the next state of both.
fn advance_and_assert_agreement(
    before: &Phase,
    danger: Danger,
    input: Input<'_>,
) -> (Response, (Phase, Danger)) {
    // Work out what must happen. The guard gives up once its third recommission has cleared the marks.
    let must_recommission = matches!(input, Input::RollCall(sighting) if danger.needs_recommission(sighting));
    let may_mark = matches!(input, Input::Health(health) if allows_mark(health));
    let must_give_up =
        before.is_recommissioned() && matches!(input, Input::Health(health) if ends_attempts(health));
    let next_danger = danger.after(&input);
    let mut next_phase = before.clone();

    let response = next_phase.advance(input);

    let after = (next_phase.clone(), next_danger);
    let recommissions = matches!(&response, Response::Recommission { nodes, .. } if *nodes == [LEAVING]);
    assert_eq!(recommissions, must_recommission, "{before:?} in {danger:?}");
    assert_eq!(next_phase == Phase::Over, next_danger == Danger::Past, "{before:?} became {after:?}");
    assert_eq!(response == Response::Recovery(Recovery::GiveUp), must_give_up, "{before:?}");
    if response == Response::Recovery(Recovery::MarkAgain) {
        assert!(may_mark, "{before:?}");
    }
    (response, after)
}

/// Tries every input in every state that the guard and the model can reach together. Returns those states,
/// and how often the guard asked to mark the node again.
fn assert_agreement_in_all_states_from(starts: &[(Phase, Danger)]) -> (Vec<(Phase, Danger)>, usize) {
    let sightings = all_sightings();
    let healths = all_healths();
    let mut reached = starts.to_vec();
    let mut repeated_marks = 0;

    let mut next = 0;
    while let Some((phase, danger)) = reached.get(next).cloned() {
        for input in all_inputs(&sightings, &healths) {
            let (response, after) = advance_and_assert_agreement(&phase, danger, input);

            if response == Response::Recovery(Recovery::MarkAgain) {
                repeated_marks += 1;
            }
            if !reached.contains(&after) {
                reached.push(after);
            }
        }
        next += 1;
    }
    (reached, repeated_marks)
}

/// Once a node is marked as decommissioning, ranges may drop replicas. If a member fails meanwhile, the guard
/// must recommission the node, and otherwise it must not. [`Danger`] is an independent model of that rule.
#[test]
fn guard_agrees_with_the_model_in_every_reachable_phase() {
    // A state is a pair: the guard's phase, and the model's danger.
    let during_the_mark = (Phase::Marking, Danger::AnyMark { is_recommissioned: false });
    let after_the_mark = (Phase::Counting, Danger::Uncounted);

    let (reached, repeated_marks) = assert_agreement_in_all_states_from(&[during_the_mark, after_the_mark]);

    assert!(repeated_marks > 0, "the search must reach a mark that follows a recommission");
    assert!(reached.contains(&(Phase::Over, Danger::Past)), "the search must reach the end of the guard");
}

/// Returns `true` if the model allows a new mark. Only a probation that began at 0 s can have passed.
fn allows_mark(health: &Health) -> bool {
    let follows_a_pause = health.retreats.count() == 0;
    let is_healthy = !health.has_trouble && health.problems.is_empty();
    is_healthy && !ends_attempts(health) && (follows_a_pause || health.at == time(PROBATION_SECS))
}

fn ends_attempts(health: &Health) -> bool {
    health.retreats.count() == MAX_RETREATS && health.marks == Marks::Cleared
}

/// After a recommission, the guard marks the node as decommissioning again only when all members have been
/// healthy for 30 s (`PROBATION_SECS`). Each interruption makes that time start again.
#[test]
fn members_must_stay_healthy_without_a_break_before_the_next_mark() {
    let interrupted_at = 20;
    let member_in_trouble = Health { has_trouble: true, ..healthy_at(interrupted_at) };
    let members_disagree = Health { marks: Marks::Disputed, ..healthy_at(interrupted_at) };
    let member_down = Sighting {
        troubles: vec![Trouble { member: MEMBER, is_down: true }],
        leaving: vec![LeavingNode { id: LEAVING, may_be_marked: true, may_be_live: true }],
        is_count_overdue: true,
    };

    for interruption in
        [Input::Health(&member_in_trouble), Input::Health(&members_disagree), Input::RollCall(&member_down)]
    {
        let mut phase = Phase::Recommissioned(Recovering::default());
        phase.advance(Input::Health(&healthy_at(0)));
        phase.advance(interruption);

        let mut marks_again_at = |second| {
            phase.advance(Input::Health(&healthy_at(second))) == Response::Recovery(Recovery::MarkAgain)
        };
        assert!(!marks_again_at(30), "the 30 s start again at this first healthy poll");
        assert!(!marks_again_at(59));
        assert!(marks_again_at(60));
    }
}

/// A pause recommissions the leaving node. No member has failed, so the guard need not watch their health for
/// a while before the decommission goes on.
#[test]
fn first_healthy_poll_after_a_pause_marks_the_node_again() {
    let mut paused = Phase::Recommissioned(Recovering::default());
    let no_recommission_for_a_failure = Retreats::default();
    let first_poll = Health { retreats: no_recommission_for_a_failure, ..healthy_at(0) };

    let response = paused.advance(Input::Health(&first_poll));

    assert_eq!(response, Response::Recovery(Recovery::MarkAgain));
}

/// Each second, the guard counts the ranges that still have to drop replicas. Only a new lowest count is
/// progress.
#[test]
fn guard_keeps_the_lowest_count_and_when_it_was_first_seen() {
    let range =
        ShrinkingRange { range: RangeId(1), kind: RangeKind::Relational, voters: Vec::new(), need: 3 };
    let mut phase = Phase::Counting;
    for (second, left) in [(0, 3), (1, 2), (2, 2), (3, 3)] {
        let count = Shrinking { concerns_a_zone: true, ranges: vec![range.clone(); left] };
        phase.advance(Input::Count(count, time(second)));
    }

    let Phase::Dropping { lowest: (lowest_count, first_seen), .. } = phase else { panic!("{phase:?}") };
    assert_eq!(lowest_count, 2);
    assert_eq!(first_seen, time(1));
}

/// Returns a poll after the guard's first recommission.
fn healthy_at(second: i64) -> Health {
    let mut retreats = Retreats::default();
    retreats.add();

    Health {
        at: time(second),
        probation: SignedDuration::from_secs(PROBATION_SECS),
        retreats,
        marks: Marks::Cleared,
        are_all_marked: false,
        has_trouble: false,
        problems: Vec::new(),
    }
}
