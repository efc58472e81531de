//! The first phase: random changes, commands and faults.

use std::num::NonZeroU32;
use std::time::Duration;

use kwdb_scale::{Change, Cure, Finish, Hook, OldData, Options, Pace, Redistribution, Streams};

use crate::probe::Moment;
use crate::scene::{Checked, Command, Interruption, Node, Scene};

/// Something that happens to the cluster without an operation. At most one needed node is down at a time, so no quorum is lost.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    MemberDies,
    MemberIsLost,
    MemberReturns,
    HookFails,
    HooksWork,
    DecommissionByHand,
    RecommissionByHand,
}

const FAULTS: [Fault; 10] = [
    Fault::MemberDies,
    Fault::MemberDies,
    Fault::MemberIsLost,
    Fault::MemberIsLost,
    Fault::MemberReturns,
    Fault::MemberReturns,
    Fault::HookFails,
    Fault::HooksWork,
    Fault::DecommissionByHand,
    Fault::RecommissionByHand,
];

impl Fault {
    pub(crate) async fn happen(self, scene: &mut Scene) {
        let (dead, members) = (scene.nodes(Node::is_dead), scene.nodes(Node::is_member));
        let candidates = match self {
            Self::MemberDies | Self::MemberIsLost if dead.is_empty() => scene.nodes(|node| node.is_up),
            Self::MemberReturns => dead.into_iter().filter(|node| !scene.lost.contains(&node.id)).collect(),
            Self::DecommissionByHand if dead.is_empty() && members.len() > 3 => members,
            Self::RecommissionByHand => scene.nodes(|node| node.is_up && node.is_marked),
            Self::HookFails | Self::HooksWork => {
                let hook = scene.random.pick(&[Hook::Joined, Hook::Leaving, Hook::Removed]);
                let hook = hook.filter(|_| matches!(self, Self::HookFails));
                scene.probe.note(format_args!("failing hook: {hook:?}"));
                scene.probe.record().failing_hook = hook;
                return;
            }
            _ => return,
        };
        let (Some(node), Some(gateway)) = (scene.random.pick(&candidates), scene.gateway()) else { return };
        scene.probe.note(format_args!("{self:?}: {} on {}", node.id, node.host.name));
        match self {
            Self::MemberReturns => scene.restart(&node),
            Self::DecommissionByHand => {
                scene.world.cluster().decommission(&gateway, &[node.id]).unwrap();
                scene.marked_by_hand.insert(node.id);
            }
            Self::RecommissionByHand => {
                scene.world.cluster().recommission(&gateway, &[node.id]).unwrap();
                scene.marked_by_hand.remove(&node.id);
                // A person who bypasses the hooks updates the load balancer too.
                scene.probe.record().balancer.insert(node.host.address);
            }
            _ => {
                scene.world.kill(node.host.name.as_str());
                scene.lost.extend(matches!(self, Self::MemberIsLost).then_some(node.id));
            }
        }
    }
}

pub(crate) async fn run(scene: &mut Scene) -> Checked {
    for _ in 0..4 + scene.random.below(8) {
        let operator = usize::from(scene.random.one_in(4));
        let unfinished = scene.unfinished(operator).await;
        match (scene.random.below(10), scene.random.pick(&unfinished)) {
            (0..2, _) => scene.random.pick(&FAULTS).unwrap().happen(scene).await,
            (2..6, Some(operation)) => {
                let offered = operation.cures().iter().filter_map(|cure| match cure {
                    Cure::Resume(_) => Some(Command::Resume),
                    Cure::Undo(_) => Some(Command::Undo),
                    _ => None,
                });
                let commands = Vec::from_iter(offered.chain([Command::Pause]));
                let (command, interruption) = (scene.random.pick(&commands).unwrap(), interruption(scene));
                scene.command(operator, operation.past(), command, interruption).await?;
            }
            (2, None) => recommission(scene, operator).await,
            _ => change(scene, operator).await?,
        }
        let seconds = scene.random.pick(&[20, 20, 40, 120, 900]).unwrap();
        scene.world.advance(Duration::from_secs(seconds));
    }
    Ok(())
}

async fn recommission(scene: &mut Scene, operator: usize) {
    let marked = scene.nodes(|node| node.is_up && node.is_marked);
    if let Some(node) = scene.random.pick(&marked) {
        crate::rest::recommission(scene, operator, &[node.id]).await;
    }
}

async fn change(scene: &mut Scene, operator: usize) -> Checked {
    let change = random_change(scene);
    let change = with_random_options(scene, change);
    let Ok(plan) = scene.plan(operator, change).await else { return Ok(()) };
    // The cluster may change between the plan and its start.
    match scene.random.below(8) {
        0..3 if !plan.gone().is_empty() => Fault::MemberReturns.happen(scene).await,
        0 => scene.random.pick(&FAULTS).unwrap().happen(scene).await,
        1 | 2 => Fault::HookFails.happen(scene).await,
        _ => {}
    }
    scene.world.advance(Duration::from_secs(5));
    let interruption = interruption(scene);
    scene.start(operator, plan, interruption).await.map(drop)
}

fn random_change(scene: &mut Scene) -> Change {
    if let Some(dead) = scene.nodes(Node::is_dead).pop().filter(|_| !scene.random.one_in(4)) {
        return match scene.random.below(3) {
            0 => Change::remove([dead.id]),
            _ => Change::replace([dead.id], [replacement(scene, &dead)]),
        }
        .gone();
    }
    if let Some(marked) = scene.nodes(|node| node.is_up && node.is_marked).pop()
        && scene.random.one_in(2)
    {
        let change = Change::remove([marked.id]);
        return if scene.random.one_in(3) { change } else { change.take_over() };
    }
    let mut members = scene.nodes(Node::is_member);
    let (count, spare) = (1 + usize::from(scene.random.one_in(3)), members.len().saturating_sub(3));
    let leaving = Vec::from_iter((0..count.min(members.len())).map(|_| {
        let index = scene.random.below(members.len());
        members.remove(index).id
    }));
    let change = match scene.random.below(8) {
        0..4 if spare >= count => return Change::remove(leaving),
        0..5 if spare < 4 => return Change::add(free_hosts(scene, count)),
        7 => {
            let staying = members.iter().map(|node| node.host.name.to_string());
            Change::members(Vec::from_iter(staying.chain(free_hosts(scene, 1))))
        }
        _ => Change::replace(leaving, free_hosts(scene, count)),
    };
    if scene.random.one_in(2) { change.one_by_one() } else { change }
}

/// Returns a host for the successor of a dead node. That may be a new machine with the address of a lost one.
pub(crate) fn replacement(scene: &mut Scene, dead: &Node) -> String {
    let is_taken = !scene.nodes(|node| node.host.name == dead.host.name && node.id > dead.id).is_empty();
    if is_taken || !scene.lost.contains(&dead.id) || scene.random.one_in(2) {
        return scene.new_host();
    }
    scene.world.cluster().wipe_store(&dead.host.store_key(&dead.host.stores[0]));
    dead.host.name.to_string()
}

/// Returns hosts without a node. Prefers machines that were used or planned before.
fn free_hosts(scene: &mut Scene, count: usize) -> Vec<String> {
    let used = Vec::from_iter(scene.nodes(|node| !node.is_removed()).into_iter().map(|node| node.host.name));
    let names = scene.world.hosts().into_iter().map(|host| host.name);
    let mut free = Vec::from_iter(names.filter(|name| !used.contains(name)).map(|name| name.to_string()));
    let mut next = || match free.is_empty() || scene.random.one_in(4) {
        true => scene.new_host(),
        false => free.remove(scene.random.below(free.len())),
    };
    (0..count).map(|_| next()).collect()
}

fn with_random_options(scene: &mut Scene, change: Change) -> Change {
    use Redistribution::{Leave, Off, OffDuring};
    let random = &mut scene.random;
    let change = change.options(Options {
        redistribution: random.pick(&[Leave, Leave, Leave, Leave, Leave, OffDuring, OffDuring, Off]).unwrap(),
        finish: if random.one_in(6) { Finish::LeaveDrained } else { Finish::Stop },
        await_balance: random.one_in(3),
        drain: random.one_in(3),
        old_data: random.pick(&[OldData::MoveAside, OldData::Delete]).unwrap(),
        pace: random.pick(&[Pace::Server, Pace::Tail, Pace::Full]).unwrap(),
        batch: NonZeroU32::new(u32::from(random.one_in(3))),
        ..Options::default()
    });
    let change = if random.one_in(8) { change.streams(Streams::Ignore) } else { change };
    match random.pick(&["", "", "", "", "64MiB", "128MiB"]).unwrap().parse() {
        Ok(rate) => change.rate(rate),
        Err(_) => change,
    }
}

fn interruption(scene: &mut Scene) -> Option<(Moment, Interruption)> {
    let random = &mut scene.random;
    let moment = match random.below(8) {
        0 => Moment::AtOnce,
        1..4 => Moment::After(Duration::from_secs(random.below(120) as u64)),
        _ => Moment::Action(random.below(6) as u32),
    };
    Some(match random.below(14) {
        0..3 => return None,
        3..6 => {
            let after = random.pick(&[2, 8, 30]).unwrap();
            let record = Moment::Record { after: random.below(after) as u32, is_stored: random.one_in(2) };
            (record, Interruption::Crash)
        }
        6 => (Moment::AtOnce, Interruption::Crash),
        7 | 8 => (moment, Interruption::Stop),
        9 => (moment, random.pick(&[Interruption::Shutdown, Interruption::Crash]).unwrap()),
        10 | 11 => (moment, Interruption::Pause),
        12 => (moment, Interruption::Undo),
        _ => (moment, Interruption::Fault(random.pick(&FAULTS).unwrap())),
    })
}
