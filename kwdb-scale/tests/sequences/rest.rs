//! The second phase: without new faults, the test follows the library's cures until no operation is
//! unfinished.

use std::collections::BTreeMap;
use std::time::Duration;

use kwdb_scale::core::policy::TS_REBALANCE;
use kwdb_scale::{Change, Cure, End, NodeId, Options, Unfinished};
use kwdb_scale_sim::model::Phase;

use crate::faults::replacement;
use crate::scene::{Checked, Command, Node, Scene, settings};

const MOST_ACTIONS: usize = 20;
/// Number of plans within which a lost member must be replaced.
const MOST_REPAIRS: usize = 4;

pub(crate) async fn run(scene: &mut Scene) -> Checked {
    scene.probe.note("the faults end");
    let (mut tries, mut repairs) = (BTreeMap::<String, usize>::new(), 0);
    for _ in 0..=MOST_ACTIONS {
        scene.world.advance(Duration::from_secs(30));
        let lost = scene.lost.clone();
        if let Some(lost) = scene.nodes(|node| node.is_dead() && lost.contains(&node.id)).pop() {
            repairs += 1;
            if repairs > MOST_REPAIRS {
                return Err(format!("6: {} could not be replaced", lost.id));
            }
            replace(scene, &lost).await?;
            continue;
        }
        let mut unfinished = Vec::new();
        for operator in 0..2 {
            unfinished.extend(scene.unfinished(operator).await.into_iter().map(|found| (operator, found)));
        }
        let tried = |found: &Unfinished| tries.get(found.past().id()).copied().unwrap_or(0);
        let Some((operator, operation)) = unfinished.iter().min_by_key(|(_, found)| tried(found)) else {
            ask_a_person(scene);
            scene.world.advance(Duration::from_secs(30));
            scene.read_endings().await;
            return check_settings(scene).and_then(|()| check_nodes(scene));
        };
        let has_failed = tried(operation) >= 2;
        *tries.entry(operation.past().id().to_owned()).or_default() += 1;
        finish(scene, *operator, operation, has_failed).await?;
    }
    Err(format!("1: an operation is unfinished after {MOST_ACTIONS} actions"))
}

/// Follows the cures of an unfinished operation. Prefers resuming, unless that has failed before.
async fn finish(scene: &mut Scene, operator: usize, operation: &Unfinished, has_failed: bool) -> Checked {
    let offers = |wanted: fn(&Cure) -> bool| operation.cures().iter().any(wanted);
    if offers(|cure| matches!(cure, Cure::Person(_))) || has_failed {
        ask_a_person(scene);
        scene.world.advance(Duration::from_secs(30));
    }
    let command = match (offers(|c| matches!(c, Cure::Resume(_))), offers(|c| matches!(c, Cure::Undo(_)))) {
        (true, can_undo) if !(can_undo && has_failed) => Command::Resume,
        (_, true) => Command::Undo,
        _ => {
            scene.probe.note(format_args!("the {} offers only {:?}", operation.past(), operation.cures()));
            return Ok(());
        }
    };
    scene.command(operator, operation.past(), command, None).await.map(drop)
}

async fn replace(scene: &mut Scene, lost: &Node) -> Checked {
    let (operator, host) = (usize::from(scene.random.one_in(4)), replacement(scene, lost));
    let options = Options { await_balance: false, ..Options::default() };
    match scene.plan(operator, Change::replace([lost.id], [host]).gone().options(options)).await {
        Ok(plan) => match scene.start(operator, plan, None).await? {
            Some(End::Stopped(stopped)) if !stopped.reason.is_final() => {
                return Err(format!("6: the replacement of {} stopped: {}", lost.id, stopped.message));
            }
            _ => {}
        },
        // Resuming or undoing another operation is not accepted as a cure: a repair must not depend on it.
        Err(refusal) => {
            for cure in refusal.cures() {
                match cure {
                    Cure::Recommission(nodes) => recommission(scene, operator, &nodes).await,
                    Cure::Person(_) => ask_a_person(scene),
                    Cure::Wait(time) => scene.world.advance(time),
                    _ => {}
                }
            }
        }
    }
    Ok(())
}

pub(crate) async fn recommission(scene: &mut Scene, operator: usize, nodes: &[NodeId]) {
    let result = scene.operators[operator].recommission(nodes).await;
    scene.probe.note(format_args!("operator {operator} recommissions {nodes:?}: {result:?}"));
    scene.marked_by_hand.retain(|node| !nodes.contains(node));
    scene.reported.extend(result.err().map(|error| error.to_string()));
}

/// Repairs the hooks, and restarts the members that are down or drained.
fn ask_a_person(scene: &mut Scene) {
    scene.probe.record().failing_hook = None;
    let (world, lost) = (scene.world.clone(), scene.lost.clone());
    let is_drained = |node: &Node| {
        world.cluster().process(&node.host.address).is_some_and(|process| process.phase == Phase::Draining)
    };
    let is_down = |node: &Node| node.is_dead() && !lost.contains(&node.id);
    for node in scene.nodes(|node| is_down(node) || node.is_member() && is_drained(node)) {
        scene.restart(&node);
    }
}

/// Returns `true` if one reported line has `subject` and one of `phrases`.
fn is_reported(scene: &Scene, subject: &str, phrases: &[&str]) -> bool {
    let names = |line: &str| {
        let mut rests = line.match_indices(subject).map(|(at, _)| &line[at + subject.len()..]);
        rests.any(|rest| !rest.starts_with(|next: char| next.is_ascii_digit()))
    };
    scene.reported.iter().any(|line| names(line) && phrases.iter().any(|phrase| line.contains(phrase)))
}

fn check_settings(scene: &Scene) -> Checked {
    for ((name, before), (_, now)) in scene.settings_at_start.iter().zip(settings(&scene.world)) {
        let is_wanted = *name == TS_REBALANCE && scene.wants_redistribution_off;
        if *before != now && !is_wanted && !is_reported(scene, name, &[&format!("{name} stays"), "warning"]) {
            return Err(format!("3: {name} was {before:?}, and is {now:?}"));
        }
    }
    Ok(())
}

fn check_nodes(scene: &mut Scene) -> Checked {
    let (nodes, balancer) = (scene.nodes(|_| true), scene.probe.record().balancer.clone());
    let is_named = |node: &Node, phrases: &[&str]| {
        scene.marked_by_hand.contains(&node.id) || is_reported(scene, &node.id.to_string(), phrases)
    };
    for node in &nodes {
        if node.is_up && node.is_marked && !is_named(node, &["still marked", "stays marked", "stays on"]) {
            return Err(format!("3: {} is live and marked", node.id));
        }
        // An address belongs to the newest node that had it.
        let is_newest = nodes.iter().all(|other| other.host.name != node.host.name || other.id <= node.id);
        // A node that is being emptied still serves clients, so it may be in the load balancer or not.
        let is_decided = scene.has_hooks && is_newest && !(node.is_up && node.is_marked);
        let is_listed = balancer.contains(&node.host.address);
        if is_decided && is_listed != node.is_member() && !is_named(node, &["by hand", "no hook runs"]) {
            let is = if is_listed { "is" } else { "is not" };
            return Err(format!("4: {} {is} in the load balancer", node.id));
        }
    }
    Ok(())
}
