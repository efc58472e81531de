//! What happens to the cluster, the site and the replicas while the controllers run.

use std::time::Duration;

use kwdb_scale::controller::Alert;
use kwdb_scale::sim::Link;
use kwdb_scale::{Hook, NodeId};

use super::{HOUR, MINUTE, Run};
use crate::action::{Cut, Fault, Host, Moment, Operator};
use crate::nodes::{FEWEST_MEMBERS, Node};

#[derive(Clone, Copy, Debug)]
enum Event {
    Grow,
    Shrink,
    Swap,
    HalfList,
    InventoryFails,
    MachineIsLost,
    /// A node dies, and returns after minutes or hours unless it is fenced by then.
    NodeDies,
    NodeFlaps,
    NodeHangs,
    NodeKeepsCrashing,
    MachineIsServiced,
    MachineReturnsEmpty,
    HostDoesNotStart,
    CredentialsRotate,
    /// One of the other faults of the random sequences.
    OtherFault,
    LinkIsCut,
    PowerFails,
    SwitchFails,
    FenceFails,
    SpareFails,
    StoreFails,
    ReplicaIsCutOff,
    ReplicaCrashes,
    ReplicasRestart,
    PersonPauses,
    PersonUndoes,
    PersonReleases,
}

use Event::*;

/// The events that give the controllers something to do.
const CAUSES: [Event; 8] =
    [MachineReturnsEmpty, Grow, Grow, Shrink, Shrink, Swap, MachineIsLost, MachineIsLost];
/// The events that are worth timing so that they hit an operation.
const INTERRUPTIONS: [Event; 19] = [
    NodeHangs,
    NodeKeepsCrashing,
    CredentialsRotate,
    MachineIsLost,
    NodeDies,
    OtherFault,
    LinkIsCut,
    PowerFails,
    SwitchFails,
    StoreFails,
    ReplicaIsCutOff,
    ReplicaCrashes,
    ReplicaCrashes,
    PersonPauses,
    PersonPauses,
    PersonPauses,
    PersonUndoes,
    PersonUndoes,
    PersonUndoes,
];
const OTHERS: [Event; 24] = [
    NodeHangs,
    NodeHangs,
    NodeKeepsCrashing,
    MachineIsServiced,
    MachineIsServiced,
    HostDoesNotStart,
    HostDoesNotStart,
    CredentialsRotate,
    HalfList,
    HalfList,
    InventoryFails,
    NodeDies,
    NodeFlaps,
    OtherFault,
    PowerFails,
    SwitchFails,
    FenceFails,
    SpareFails,
    StoreFails,
    ReplicaCrashes,
    ReplicasRestart,
    ReplicasRestart,
    PersonReleases,
    PersonReleases,
];

impl Run<'_> {
    pub(super) async fn play_event(&mut self) {
        if self.random.one_in(2) {
            self.give_work_and_interfere().await;
        } else {
            let event = self.random.one_of(OTHERS);
            Box::pin(self.perform(event)).await;
        }

        let pause = self.random.one_of([1, 10, 45, 90, 180]) * MINUTE;
        self.pass(pause).await;
    }

    async fn give_work_and_interfere(&mut self) {
        let cause = self.random.one_of(CAUSES);
        Box::pin(self.perform(cause)).await;
        if self.random.one_in(3) {
            self.site.state().next_freeze = Some(self.random.one_of([5, 20, 50]) * MINUTE);
        }

        if !self.random.one_in(4) && self.await_action().await {
            let interruption = self.random.one_of(INTERRUPTIONS);
            Box::pin(self.perform(interruption)).await;
        }
    }

    /// Waits until shortly after a controller has begun to act. Returns `false` if none does.
    async fn await_action(&mut self) -> bool {
        let action = self.scene.probe.rules(|rules| rules.action.clone()).unwrap();
        let timeline = &self.site.timeline;
        let waiting = async {
            tokio::select! {
                biased;
                () = action.notified() => true,
                () = timeline.sleep(2 * HOUR) => false,
            }
        };

        let has_acted = timeline.run_until(waiting).await;
        let seconds = self.random.one_of([1, 1, 3, 10, 22, 40]);
        self.pass(Duration::from_secs(seconds)).await;
        has_acted
    }

    async fn perform(&mut self, event: Event) {
        self.scene.probe.note(format_args!("{event:?}"));
        let now = self.scene.world.now();
        let length = self.random.one_of([2, 20, 100, 200]) * MINUTE;
        let replica = self.random.below(self.replicas.len());

        match event {
            Grow => self.grow(),
            Shrink => self.shrink(),
            Swap => {
                self.grow();
                self.shrink();
            }
            HalfList => self.site.state().half_list_until = now + length,
            InventoryFails => self.site.state().inventory_fails_until = now + length,
            FenceFails => self.site.state().fence_fails_until = now + length + HOUR,
            SpareFails => self.lose_spare(),

            MachineIsLost => {
                self.add_spare();
                self.hit_a_node(Fault::IsLost);
            }
            NodeDies => self.keep_a_node_down(length).await,
            NodeFlaps => self.flap().await,
            NodeHangs => self.hang_a_node(length).await,
            NodeKeepsCrashing => self.crash_a_node_repeatedly().await,
            MachineIsServiced => self.service_a_machine(length).await,
            MachineReturnsEmpty => self.empty_a_machine().await,
            HostDoesNotStart => self.list_a_bad_host(),
            OtherFault => self.inject_other_fault(),
            LinkIsCut => self.cut_a_link().await,
            PowerFails => self.cut_power(length).await,
            SwitchFails => self.fail_switch(length).await,

            StoreFails => self.scene.shared_store().fail_during(now..now + length / 4),
            ReplicaIsCutOff => {
                if let Some(store) = self.replicas[replica].store() {
                    store.cut_off_during(now..now + length / 4);
                }
            }
            ReplicaCrashes => self.replicas[replica].crash(self.scene).await,
            CredentialsRotate => self.replicas[replica].renew_cluster(self.scene, &self.site).await,
            ReplicasRestart => self.start_replicas().await,

            PersonPauses => Box::pin(self.pause()).await,
            PersonUndoes => Box::pin(self.undo()).await,
            PersonReleases => self.release_holds(),
        }
    }

    pub(super) fn new_host(&self) -> Host {
        let host = self.scene.next_host();
        self.scene.create_hosts(host);
        host
    }

    pub(super) fn add_spare(&self) {
        let host = self.new_host();
        self.site.state().spares.push(host);
    }

    fn grow(&self) {
        let host = self.new_host();
        self.site.state().members.push(host);
    }

    /// Unlists a member, unless another one is still waiting for its removal.
    fn shrink(&mut self) {
        let running = self.scene.ids(Node::is_member).len();
        let members = &mut self.site.state().members;
        if members.len() > FEWEST_MEMBERS && members.len() >= running {
            self.random.take(members);
        }
    }

    fn lose_spare(&mut self) {
        let is_unused = |host: &Host| self.scene.world.node_on(host.name().as_str()).is_none();
        let spare = self.site.state().spares.iter().copied().find(is_unused);
        if let Some(spare) = spare {
            self.add_spare();
            self.inject_if_possible(Fault::HostIsLost(spare));
        }
    }

    pub(super) fn inject_if_possible(&mut self, fault: Fault) -> bool {
        let is_possible = self.scene.is_possible(fault);
        if is_possible {
            self.scene.probe.note(format_args!("  {fault:?}"));
            self.scene.inject(fault);
        }
        is_possible
    }

    /// Kills a random node in the way that `fault` says, if all others are up.
    fn hit_a_node(&mut self, fault: fn(NodeId) -> Fault) -> Option<NodeId> {
        let node = self.random.pick(&self.scene.ids(|node| node.is_up))?;
        if !self.inject_if_possible(fault(node)) {
            return None;
        }
        self.note_death(node);
        Some(node)
    }

    pub(super) fn note_death(&self, node: NodeId) {
        self.scene.probe.rules(|rules| rules.note_death(node, self.scene.world.now()));
    }

    async fn keep_a_node_down(&mut self, length: Duration) {
        let Some(node) = self.hit_a_node(Fault::Dies) else { return };
        self.pass(length).await;
        self.inject_if_possible(Fault::Returns(node));
    }

    /// Keeps a node down for hours, except for moments that fall between two rounds.
    async fn flap(&mut self) {
        let Some(node) = self.hit_a_node(Fault::Dies) else { return };
        for _ in 0..3 {
            self.pass(40 * MINUTE).await;
            self.inject_if_possible(Fault::Returns(node));
            self.pass(MINUTE / 2).await;
            if !self.inject_if_possible(Fault::Dies(node)) {
                return;
            }
            self.note_death(node);
        }
        self.pass(10 * MINUTE).await;
        self.inject_if_possible(Fault::Returns(node));
    }

    fn inject_other_fault(&mut self) {
        let member = self.random.pick(&self.scene.ids(Node::is_member));
        let leaving = self.random.pick(&self.scene.ids(Node::is_leaving));

        match (self.random.below(16), member, leaving) {
            (0..8, _, Some(node)) => {
                let has_recommissioned = self.inject_if_possible(Fault::RecommissionByHand(node));
                self.site.state().has_recommissioned |= has_recommissioned;
            }
            (0, Some(node), _) if self.inject_if_possible(Fault::DecommissionByHand(node)) => {
                self.site.state().marked_by_hand.insert(node);
            }
            (1, ..) => {
                let fault = self.random.one_of([Fault::IsLostOnOldRelease, Fault::IsLostInUpgrade]);
                let node = self.hit_a_node(fault);
                self.site.state().lost_in_upgrade.extend(node);
            }
            (2..10, ..) => self.scene.inject(Fault::HooksWork),
            _ => {
                let hook = self.random.one_of([Hook::Joined, Hook::Leaving, Hook::Removed]);
                self.scene.inject(Fault::HookFails(hook));
            }
        }
    }

    async fn cut_a_link(&mut self) {
        let nodes = self.scene.ids(|node| node.is_up);
        let Some(one) = self.random.pick(&nodes) else { return };
        let Some(other) = self.random.pick(&nodes) else { return };
        let cuts = [
            Cut::Isolate(one),
            Cut::OneWay(one, other),
            Cut::HideNode(one),
            Cut::HideHost(one),
            Cut::HideAll,
        ];

        let seconds = self.random.one_of([10, 40, 200]);
        self.scene.probe.plan_cut(Moment::AtOnce, self.random.one_of(cuts), seconds);
        self.pass(Duration::from_secs(seconds) + MINUTE).await;
    }

    /// Kills all nodes. Some boot slowly afterwards.
    async fn cut_power(&mut self, length: Duration) {
        let mut running = self.scene.ids(|node| node.is_up);
        for node in &running {
            self.scene.kill(*node);
            self.note_death(*node);
        }
        self.note_outage(length);
        self.pass(length).await;

        while !running.is_empty() {
            let node = self.random.take(&mut running);
            if running.is_empty() {
                let delay = self.random.one_of([1, 5, 30]) * MINUTE;
                self.pass(delay).await;
            }
            if !self.scene.lost.contains(&node) {
                self.scene.restart(node);
            }
        }
        self.pass(MINUTE).await;
    }

    /// Cuts every node off from all others.
    async fn fail_switch(&mut self, length: Duration) {
        let links =
            self.scene.nodes(|node| node.is_up).into_iter().map(|node| Link::Peers(node.host.address));
        self.scene.probe.cut_links(links.collect(), length);
        self.note_outage(length);
        self.pass(length + MINUTE).await;
    }

    fn note_outage(&self, length: Duration) {
        let now = self.scene.world.now();
        self.scene.probe.rules(|rules| rules.note_outage(now..now + length));
    }

    async fn pause(&mut self) {
        let person = self.scene.cluster(Operator::Alice);
        let pausing = async {
            let history = person.journalled().await.ok()?;
            let past = *history.unfinished().first()?;
            person.operation(past.id()).await.ok()?.pause().await.ok()
        };
        self.site.timeline.run_until(Box::pin(pausing)).await;
    }

    /// Undoes the newest unfinished operation. A repair cannot be paused, so the person kills the service
    /// first.
    async fn undo(&mut self) {
        if self.random.one_in(2) {
            Box::pin(self.pause()).await;
        } else {
            for replica in &mut self.replicas {
                replica.crash(self.scene).await;
            }
        }
        let delay = if self.replicas[0].is_running() { MINUTE } else { 15 * MINUTE };
        self.pass(delay).await;

        let person = self.scene.cluster(Operator::Alice);
        let probe = self.scene.probe.clone();
        let undoing = async {
            let history = person.journalled().await.ok()?;
            let operation = person.undo_with(history.unfinished().first()?, Default::default()).await.ok()?;
            probe.transcribe_events(operation.events()).await;
            operation.wait().await.ok()
        };
        self.site.timeline.run_until(Box::pin(undoing)).await;
        self.start_replicas().await;
    }

    pub(super) fn release_holds(&self) {
        for alert in self.site.alerts() {
            if let Alert::ZoneMajority { token, .. } | Alert::CountCrashed { token, .. } = &alert {
                self.site.state().released.push(token.clone());
            }
            if let Alert::Held { operation, token, .. } = alert {
                self.scene.probe.note(format_args!("  {token} is released"));
                self.scene.probe.rules(|rules| rules.note_release(&operation));
                self.site.state().released.push(token);
            }
        }
    }
}
