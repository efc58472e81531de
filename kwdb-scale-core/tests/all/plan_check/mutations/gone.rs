//! Mutations of plans that remove dead nodes.

use super::*;

const DEAD_TIME_SETTING: &str = "server.time_until_store_dead";

fn set_dead_time(value: &str) -> Step {
    Step::SetSetting { name: DEAD_TIME_SETTING.into(), value: value.into() }
}

fn restore_dead_time() -> Step {
    Step::RestoreSetting { name: DEAD_TIME_SETTING.into() }
}

pub(super) const GONE: &[Mutation] = &[
    Mutation {
        name: "live nodes treated as dead",
        valid: scale_in,
        mutate: |world| world.plan.steps[scale_in::MARK] = Step::MarkGone { nodes: nodes(&[5, 6]) },
        violates: &["gone-as-stated"],
    },
    Mutation {
        name: "dead nodes treated as live",
        valid: scale_in_gone,
        mutate: |world| {
            world.plan.steps[scale_in_gone::AWAIT_REPAIR] = Step::AwaitEmpty { nodes: nodes(&[5, 6]) }
        },
        violates: &["gone-as-stated"],
    },
    Mutation {
        name: "a dead node is stopped",
        valid: scale_in_gone,
        mutate: |world| {
            world.plan.steps.insert(scale_in_gone::RESTORE_SETTING, Step::Stop { node: NodeId(5) })
        },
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
            nodes_of_step(world, scale_in_gone::MARK).pop();
            world.plan.steps.insert(scale_in_gone::AWAIT_REPAIR, Step::MarkGone { nodes: nodes(&[6]) });
        },
        violates: &["mark-once", "mark-after-empty"],
    },
    Mutation {
        name: "the repair of time-series ranges is not switched on",
        valid: scale_in_gone,
        mutate: |world| {
            world.plan.steps.remove(scale_in_gone::RESTORE_SETTING);
            world.plan.steps.remove(scale_in_gone::SET_SETTING);
        },
        violates: &["gone-time-series"],
    },
    Mutation {
        name: "the dead time is lowered earlier than just before the mark",
        valid: scale_in_gone,
        mutate: |world| {
            world.plan.steps.insert(scale_in_gone::RESTORE_SETTING, restore_dead_time());
            world.plan.steps.insert(scale_in_gone::SET_SETTING, set_dead_time("2m0s"));
        },
        violates: &["gone-dead-after"],
    },
    Mutation {
        name: "the dead time is lowered below two minutes",
        valid: scale_in_gone,
        mutate: |world| {
            world.plan.steps.insert(scale_in_gone::RESTORE_SETTING, restore_dead_time());
            world.plan.steps.insert(scale_in_gone::MARK, set_dead_time("1m15s"));
        },
        violates: &["gone-dead-after"],
    },
    Mutation {
        name: "the dead time is restored before the repair ends",
        valid: scale_in_gone,
        mutate: |world| {
            world.plan.steps.insert(scale_in_gone::AWAIT_REPAIR, restore_dead_time());
            world.plan.steps.insert(scale_in_gone::MARK, set_dead_time("2m0s"));
        },
        violates: &["gone-dead-after"],
    },
    Mutation {
        name: "the dead time stays low",
        valid: scale_in_gone,
        mutate: |world| world.plan.steps.insert(scale_in_gone::MARK, set_dead_time("2m0s")),
        violates: &["gone-dead-after"],
    },
    Mutation {
        name: "the setting is not restored",
        valid: scale_in_gone,
        mutate: |world| {
            world.plan.steps.remove(scale_in_gone::RESTORE_SETTING);
        },
        violates: &["gone-time-series"],
    },
    Mutation {
        name: "the setting is restored too soon",
        valid: scale_in_gone,
        mutate: |world| world.plan.steps.swap(scale_in_gone::AWAIT_REPAIR, scale_in_gone::RESTORE_SETTING),
        violates: &["gone-time-series"],
    },
    Mutation {
        name: "a gone node is observed to be live",
        valid: scale_in_gone,
        mutate: |world| node(world, 5).expiration = Fact::Known(jiff::Timestamp::MAX),
        violates: &["observed-leaving"],
    },
    Mutation {
        name: "the dead node is marked before the new one joins",
        valid: replace_gone,
        mutate: |world| world.plan.steps.swap(replace_gone::JOIN, replace_gone::MARK),
        violates: &["mark-after-joins"],
    },
];
