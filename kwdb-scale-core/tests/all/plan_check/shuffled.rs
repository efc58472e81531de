//! Reorders, removes and duplicates steps, and tests that every plan that the checker still accepts is safe.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use kwdb_scale_core::plan::{Plan, Step, check};
use kwdb_scale_core::topology::NodeId;
use proptest::prelude::*;

use super::fixture::{NO_OBSERVATION, World, all, scale_in};
use crate::property;

static WORLDS: LazyLock<Vec<(&str, World)>> = LazyLock::new(all);

/// Walks through the steps and describes the first unsafe one. This oracle shares no code with the checker's
/// rules.
fn first_unsafe_step(plan: &Plan) -> Option<String> {
    let leaving: BTreeSet<NodeId> = plan.change.remove.iter().copied().collect();
    let mut marked = BTreeSet::new();
    let mut empty = BTreeSet::new();
    let mut stopped = BTreeSet::new();
    let mut changed_settings = BTreeSet::new();
    let mut is_verified = false;

    for (i, step) in plan.steps.iter().enumerate() {
        // No step may follow the verification.
        let wrong = is_verified
            || match step {
                // In a one-by-one replacement, a host may join once all marked nodes have stopped.
                Step::Join { join, .. } if plan.request.operation.is_one_by_one() => {
                    !marked.is_subset(&stopped) || join.is_empty()
                }
                Step::Join { join, .. } => !marked.is_empty() || join.is_empty(),
                Step::Mark { nodes } | Step::MarkGone { nodes } => {
                    // Two overlapping decommissions can block each other.
                    let overlap = !marked.is_subset(&empty);
                    let again = !nodes.iter().all(|n| marked.insert(*n));
                    overlap || again || nodes.is_empty()
                }
                Step::AwaitEmpty { nodes } | Step::AwaitRepair { nodes } => {
                    empty.extend(nodes.iter().copied());
                    !empty.is_subset(&marked)
                }
                Step::Drain { node } => !empty.contains(node) || !leaving.contains(node),
                Step::Stop { node } => {
                    !empty.contains(node) || !leaving.contains(node) || !stopped.insert(*node)
                }
                Step::SetSetting { name, .. } => !changed_settings.insert(name.clone()),
                Step::RestoreSetting { name } => !changed_settings.remove(name),
                Step::Verify { .. } => {
                    is_verified = true;
                    false
                }
                _ => false,
            };

        if wrong {
            return Some(format!("step {i}, {}", step.name()));
        }
    }

    if marked != leaving || empty != leaving || (!plan.steps.is_empty() && !is_verified) {
        return Some("not all was done".into());
    }
    None
}

/// A change to the steps of a plan. Each `usize` is a position, which wraps around.
#[derive(Clone, Debug)]
enum Edit {
    Swap(usize, usize),
    Remove(usize),
    Double(usize, usize),
    Move(usize, usize),
    /// Makes the step act on the node with this id.
    Retarget(usize, u32),
}

fn edit() -> impl Strategy<Value = Edit> {
    prop_oneof![
        (0..8_usize, 0..8_usize).prop_map(|(a, b)| Edit::Swap(a, b)),
        (0..8_usize).prop_map(Edit::Remove),
        (0..8_usize, 0..8_usize).prop_map(|(a, b)| Edit::Double(a, b)),
        (0..8_usize, 0..8_usize).prop_map(|(a, b)| Edit::Move(a, b)),
        (0..8_usize, 1..7_u32).prop_map(|(a, n)| Edit::Retarget(a, n)),
    ]
}

fn apply(steps: &mut Vec<Step>, edit: &Edit) {
    let len = steps.len();
    if len == 0 {
        return;
    }
    match edit {
        Edit::Swap(a, b) => steps.swap(a % len, b % len),
        Edit::Remove(a) => {
            steps.remove(a % len);
        }
        Edit::Double(a, b) => {
            let step = steps[a % len].clone();
            steps.insert(b % (len + 1), step);
        }
        Edit::Move(a, b) => {
            let step = steps.remove(a % len);
            steps.insert(b % len, step);
        }
        Edit::Retarget(a, n) => match &mut steps[a % len] {
            Step::Stop { node } | Step::Drain { node } => *node = NodeId(*n),
            Step::Mark { nodes }
            | Step::AwaitEmpty { nodes }
            | Step::MarkGone { nodes }
            | Step::AwaitRepair { nodes } => {
                nodes.pop();
                nodes.push(NodeId(*n));
            }
            _ => {}
        },
    }
}

proptest! {
    #![proptest_config(property::config(800))]

    /// Steps of a valid plan are swapped, moved, removed, doubled or given another node, at random.
    #[test]
    fn shuffled_plans_that_pass_the_checker_are_safe(
        which in 0..WORLDS.len(),
        edits in prop::collection::vec(edit(), 1..5),
    ) {
        let (name, mut world) = WORLDS[which].clone();
        for edit in &edits {
            apply(&mut world.plan.steps, edit);
        }
        // With the old id, the checker would reject every edit.
        world.recompute_id();

        // If the checker accepts the result, so must `first_unsafe_step`, which shares no code with it.
        if check(&world.plan, NO_OBSERVATION).is_empty() {
            prop_assert_eq!(first_unsafe_step(&world.plan), None, "{} after {:?}: {:?}", name, edits, world.plan.steps);
        }
    }
}

#[test]
fn checker_rejects_a_stop_before_the_node_is_empty() {
    for node in [5, 6] {
        // The plan begins by marking nodes 5 and 6, and waiting until they are empty.
        let before_mark = 0;
        let before_wait = 1;
        for too_early in [before_mark, before_wait] {
            let mut world = scale_in();
            let stop = world.plan.steps.iter().position(|s| *s == Step::Stop { node: NodeId(node) }).unwrap();
            let stop = world.plan.steps.remove(stop);
            world.plan.steps.insert(too_early, stop);
            world.recompute_id();

            let rules: Vec<&str> = check(&world.plan, NO_OBSERVATION).iter().map(|v| v.rule).collect();
            assert!(rules.contains(&"stop-after-empty"), "{rules:?}");
        }
    }
}

/// Other tests compare the plan checker with `first_unsafe_step`, an independent judge of the order of steps.
/// This tests the judge itself, on the valid plans in `WORLDS`.
#[test]
fn oracle_accepts_valid_plans_and_rejects_those_missing_a_step() {
    for (name, world) in WORLDS.iter() {
        assert_eq!(first_unsafe_step(&world.plan), None, "{name}");

        for index in 0..world.plan.steps.len() {
            let mut shorter = world.plan.clone();
            let removed = shorter.steps.remove(index);
            if matches!(removed, Step::Mark { .. } | Step::AwaitEmpty { .. } | Step::Verify { .. }) {
                assert!(first_unsafe_step(&shorter).is_some(), "{name} without {removed:?}");
            }
        }
    }
}
