//! The second phase: without new faults, the test follows only the library's cures until no operation is
//! unfinished.

use std::collections::BTreeMap;
use std::time::Duration;

use kwdb_scale::core::policy::TIME_UNTIL_DEAD;
use kwdb_scale::{Cure, End, Error, Hook, Unfinished};

use crate::Checked;
use crate::action::{Command, Course, Fault, Feature, Flag, Goal, Operator};
use crate::nodes::{FEWEST_MEMBERS, Node};
use crate::operations::awaited_machines;
use crate::scene::Scene;

const MOST_ACTIONS: usize = 20;
/// Number of plans within which a lost member must be replaced.
const MOST_REPAIRS: usize = 4;
const ATTEMPTS_BEFORE_UNDO: usize = 2;
const BETWEEN_ACTIONS: Duration = Duration::from_secs(30);
const DEFAULT_DEAD_TIME: Duration = Duration::from_secs(1800);

pub(crate) async fn come_to_rest(scene: &mut Scene) -> Checked {
    scene.probe.end_cuts();
    scene.probe.note("the faults end");
    let mut tries = BTreeMap::new();
    let mut repairs = 0;

    for _ in 0..=MOST_ACTIONS {
        scene.world.advance(BETWEEN_ACTIONS);
        crate::pipes::move_job_to_member(scene);

        if let Some(lost) = scene.nodes(|node| node.is_dead() && scene.lost.contains(&node.id)).pop() {
            repairs += 1;
            if repairs > MOST_REPAIRS {
                return Err(format!("6: {} could not be replaced", lost.id));
            }
            replace(scene, &lost).await?;
            continue;
        }

        let Some((operator, operation)) = least_tried(scene, &tries).await else {
            restart_members(scene);
            scene.world.advance(BETWEEN_ACTIONS);
            check_end_state(scene)?;
            Box::pin(crate::wipes::ask_about_wipes(scene)).await?;
            return Box::pin(crate::outage::obey_the_report(scene)).await;
        };
        let tried = tries.entry(operation.past().id().to_owned()).or_default();
        *tried += 1;
        finish(scene, operator, &operation, *tried).await?;
    }

    Err(format!("1: an operation is unfinished after {MOST_ACTIONS} actions"))
}

async fn least_tried(scene: &Scene, tries: &BTreeMap<String, usize>) -> Option<(Operator, Unfinished)> {
    let mut unfinished = Vec::new();
    for operator in [Operator::Alice, Operator::Bob] {
        unfinished.extend(scene.unfinished(operator).await.into_iter().map(|found| (operator, found)));
    }
    unfinished.into_iter().min_by_key(|(_, found)| tries.get(found.past().id()))
}

/// Follows the cures of an unfinished operation. Prefers resuming, unless that has failed before.
async fn finish(scene: &mut Scene, operator: Operator, operation: &Unfinished, attempt: usize) -> Checked {
    let cures = operation.cures();
    if cures.iter().any(|cure| matches!(cure, Cure::Person(_))) {
        ask_a_person(scene);
        scene.world.advance(BETWEEN_ACTIONS);
    }

    let awaited = awaited_machines(operation);
    let can_undo = cures.iter().any(|cure| matches!(cure, Cure::Undo(_)));
    let prefers_undo = can_undo && attempt > ATTEMPTS_BEFORE_UNDO;
    if !awaited.is_empty() && scene.are_lost(&awaited) && !prefers_undo {
        return scene.tell(operator, operation, Command::ResumeGone, Course::Undisturbed).await;
    }

    let can_resume = cures.iter().any(|cure| matches!(cure, Cure::Resume(_)));
    if !can_resume && !can_undo {
        scene.probe.note(format_args!("the {} offers only {cures:?}", operation.past()));
        return Ok(());
    }

    let command = if prefers_undo || !can_resume { Command::Undo } else { Command::Resume };
    scene.tell(operator, operation, command, Course::Undisturbed).await
}

async fn replace(scene: &mut Scene, lost: &Node) -> Checked {
    let operator = if scene.setup.has(Feature::BobRepairs) { Operator::Bob } else { Operator::Alice };
    let mut host = scene.next_host();
    if scene.setup.has(Feature::RepairKeepsAddress) && scene.can_reinstall(lost) {
        host = lost.machine();
        scene.reinstall(host);
    }

    scene.probe.note(format_args!("{operator:?} replaces the lost {} by {host:?}", lost.id));
    let planned = match scene.plan(operator, &Goal::Replace(vec![lost.id], vec![host]), &[Flag::Gone]).await {
        Ok(planned) => planned,
        Err(refusal) => {
            cure_refusal(scene, operator, &refusal).await;
            return Ok(());
        }
    };

    match scene.start(planned, Course::Undisturbed).await? {
        Some(End::Stopped(stopped)) if !stopped.reason.is_final() => {
            Err(format!("6: the replacement of {} stopped: {}", lost.id, stopped.message))
        }
        _ => Ok(()),
    }
}

/// Follows the cures of a refused repair. It must not depend on resuming or undoing another operation.
async fn cure_refusal(scene: &mut Scene, operator: Operator, refusal: &Error) {
    for cure in refusal.cures() {
        match cure {
            Cure::Recommission(nodes) => scene.recommission(operator, &nodes).await,
            Cure::Person(_) => ask_a_person(scene),
            Cure::Wait(time) => scene.world.advance(time),
            _ => {}
        }
    }
}

/// Repairs the hooks, rewrites the rows, ends what an upgrade has set, and restarts the members that are down or drained.
fn ask_a_person(scene: &mut Scene) {
    scene.inject(Fault::HooksWork);
    if !scene.world.cluster().short_replicas().is_empty() {
        scene.inject(Fault::RowsAreRewritten);
    }

    if scene.world.cluster().bars_marks() && scene.ids(Node::is_dead).is_empty() {
        scene.world.cluster().reset_setting(TIME_UNTIL_DEAD).unwrap();
        scene.probe.record().settings.note_foreign_write(&scene.world, TIME_UNTIL_DEAD);
        scene.world.advance(DEFAULT_DEAD_TIME);
    }
    restart_members(scene);
}

fn restart_members(scene: &Scene) {
    for node in scene.nodes(|node| !scene.lost.contains(&node.id)) {
        if node.is_dead() || node.is_member() && node.is_drained {
            scene.restart(node.id);
        }
    }
}

fn check_end_state(scene: &Scene) -> Checked {
    scene.probe.verdict()?;
    scene.probe.record().settings.check(&scene.world)?;

    for node in scene.probe.nodes() {
        if node.is_leaving() && !scene.probe.record().excuses.covers_mark(node.id) {
            return Err(format!("3: {} is live and marked", node.id));
        }
        check_balancer(scene, &node)?;
    }

    let members = scene.ids(Node::is_member);
    if members.len() < FEWEST_MEMBERS {
        return Err(format!("8: only {members:?} remain"));
    }
    Ok(())
}

fn check_balancer(scene: &Scene, node: &Node) -> Checked {
    // An address belongs to the newest node that had it. A node that is being emptied still serves clients,
    // so it may be in the load balancer or not.
    if !scene.setup.has(Feature::Hooks) || scene.has_successor(node) || node.is_leaving() {
        return Ok(());
    }

    let record = scene.probe.record();
    let is_listed = record.balancer.contains(&node.host.address);
    if node.is_member() && !is_listed && !record.excuses.covers_hook(node.id, Hook::Joined) {
        return Err(format!("4: {} is not in the load balancer", node.id));
    }

    // No operation is there to run the hook if a node dies while its mark is the user's.
    let has_left_without_us = record.excuses.covers_mark(node.id) && !record.being_stopped.contains(&node.id);
    let is_excused = has_left_without_us || record.excuses.covers_hook(node.id, Hook::Removed);
    if !node.is_member() && is_listed && !is_excused {
        return Err(format!("4: {} is in the load balancer", node.id));
    }
    Ok(())
}
