//! Mutations of plans that remove dead nodes.

use super::*;

pub(super) const GONE: &[Mutation] = &[
    Mutation {
        name: "live nodes treated as dead",
        valid: scale_in,
        mutate: |world| world.plan.steps[0] = Step::MarkGone { nodes: nodes(&[5, 6]) },
        violates: &["gone-as-stated"],
    },
    Mutation {
        name: "dead nodes treated as live",
        valid: scale_in_gone,
        mutate: |world| world.plan.steps[2] = Step::AwaitEmpty { nodes: nodes(&[5, 6]) },
        violates: &["gone-as-stated"],
    },
    Mutation {
        name: "a dead node is stopped",
        valid: scale_in_gone,
        mutate: |world| world.plan.steps.insert(3, Step::Stop { node: NodeId(5) }),
        violates: &["gone-untouched"],
    },
    Mutation {
        name: "a live node is said to be dead",
        valid: scale_in_gone,
        mutate: |world| fingerprint_of(world, 5).class = NodeClass::Member,
        violates: &["gone-dead", "change-asked"],
    },
    Mutation {
        name: "a dead node stays",
        valid: scale_in_gone,
        mutate: |world| fingerprint_of(world, 4).class = NodeClass::Dead,
        violates: &["all-alive", "verify-complete"],
    },
    Mutation {
        name: "dead nodes one after the other",
        valid: scale_in_gone,
        mutate: |world| {
            mark_mut(world, 1).pop();
            world.plan.steps.insert(2, Step::MarkGone { nodes: nodes(&[6]) });
        },
        violates: &["mark-once", "mark-after-empty"],
    },
    Mutation {
        name: "time-series replicas stay",
        valid: scale_in_gone,
        mutate: |world| {
            world.plan.steps.remove(3);
            world.plan.steps.remove(0);
        },
        violates: &["gone-time-series"],
    },
    Mutation {
        name: "stores count as dead too early",
        valid: scale_in_gone,
        mutate: |world| lower_dead_time(&mut world.plan.steps, "2m0s", 0, Some(4)),
        violates: &["gone-dead-after"],
    },
    Mutation {
        name: "stores count as dead too fast",
        valid: scale_in_gone,
        mutate: |world| lower_dead_time(&mut world.plan.steps, "1m15s", 1, Some(4)),
        violates: &["gone-dead-after"],
    },
    Mutation {
        name: "a member is unaware again",
        valid: scale_in_gone,
        mutate: |world| lower_dead_time(&mut world.plan.steps, "2m0s", 1, Some(3)),
        violates: &["gone-dead-after"],
    },
    Mutation {
        name: "the dead time stays low",
        valid: scale_in_gone,
        mutate: |world| lower_dead_time(&mut world.plan.steps, "2m0s", 1, None),
        violates: &["gone-dead-after"],
    },
    Mutation {
        name: "the setting stays",
        valid: scale_in_gone,
        mutate: |world| {
            world.plan.steps.remove(3);
        },
        violates: &["gone-time-series"],
    },
    Mutation {
        name: "the setting is restored too soon",
        valid: scale_in_gone,
        mutate: |world| world.plan.steps.swap(2, 3),
        violates: &["gone-time-series"],
    },
    Mutation {
        name: "one that lives is observed",
        valid: scale_in_gone,
        mutate: |world| node(world, 5).expiration = Fact::Known(jiff::Timestamp::MAX),
        violates: &["observed-leaving"],
    },
    Mutation {
        name: "the new node marks the dead one first",
        valid: replace_gone,
        mutate: |world| world.plan.steps.swap(1, 2),
        violates: &["mark-after-joins"],
    },
];
