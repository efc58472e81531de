//! What happens to a site in a year.

use kwdb_scale::NodeId;
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Link, SimHost};
use kwdb_scale_sim::model::{Cluster as Model, MembershipStatus};

use self::Incident::*;
use super::{HOUR, MINUTE, ROUND, Year};
use crate::Checked;
use crate::action::Host;
use crate::nodes::Node;

#[derive(Clone, Copy, Debug)]
pub(super) enum Incident {
    Loss,
    LossDuringDeploy,
    /// The spare sometimes dies while it receives replicas.
    LossWithWeakSpare,
    /// The fenced machine is switched on again before its node is marked.
    FalseLoss,
    NodeOutage,
    OutagesInTurn,
    ZoneOutage,
    Swap,
}

pub(super) const MONTHS: [Incident; 12] = [
    Loss,
    Loss,
    Loss,
    LossDuringDeploy,
    LossWithWeakSpare,
    FalseLoss,
    NodeOutage,
    OutagesInTurn,
    ZoneOutage,
    ZoneOutage,
    Swap,
    Swap,
];

impl Year<'_> {
    pub(super) async fn play(&mut self, incident: Incident) -> Checked {
        let node = self.random.take(&mut self.scene.nodes(Node::is_member));
        match incident {
            LossDuringDeploy => {
                self.lose(&node);
                self.pass(40 * MINUTE).await?;
                self.deploy();
            }
            LossWithWeakSpare if self.random.one_in(2) => {
                self.lose(&node);
                self.doom_next_node();
            }
            Loss | LossWithWeakSpare => self.lose(&node),
            FalseLoss => {
                self.switch_off(&node);
                self.boot_when_replaced(&node);
                self.pass(2 * HOUR).await?;
                self.patch_members().await?;
            }
            NodeOutage => self.interrupt(&node).await?,
            OutagesInTurn => self.interrupt_in_turn().await?,
            ZoneOutage => self.interrupt_zone_of(&node).await?,
            Swap => self.swap_a_machine(),
        }
        Ok(())
    }

    /// Reboots each member in maintenance, unless one is down.
    pub(super) async fn patch_members(&mut self) -> Checked {
        for node in self.scene.nodes(Node::is_member) {
            if !self.scene.ids(Node::is_dead).is_empty() || !self.scene.node(node.id).is_member() {
                continue;
            }

            self.site.state().maintenance = Some(node.machine());
            self.scene.world.kill(node.host.name.as_str());
            self.pass(MINUTE).await?;

            self.switch_on(&node);
            self.site.state().maintenance = None;
        }
        Ok(())
    }

    fn switch_off(&self, node: &Node) {
        self.scene.probe.note(format_args!("  {} ({}) goes down", node.host.name, node.id));
        self.scene.world.kill(node.host.name.as_str());
        self.site.state().down_since.insert(node.id, self.scene.world.now());
    }

    fn switch_on(&self, node: &Node) {
        self.scene.world.restart(node.host.name.as_str());
        self.site.state().down_since.remove(&node.id);
        self.scene.world.advance(MINUTE / 2);
    }

    fn lose(&self, node: &Node) {
        self.switch_off(node);
        self.scene.world.cluster().cut(Link::Host(node.host.address.clone()));
        self.site.state().lost.push(node.machine());
    }

    /// Lets the next node die once it has some replicas, at a moment when every range keeps its quorum.
    fn doom_next_node(&self) {
        let node = self.scene.next_node();
        let may_die = move |model: &Model| {
            if model.replica_count(node) < 10 {
                return false;
            }
            let mut trial = model.clone();
            kill(&mut trial, node);
            trial.ranges_without_quorum().is_empty()
        };

        let site = self.site.clone();
        self.scene.world.when(may_die, move |model| {
            let mut state = site.state();
            state.lost.push(kill(model, node));
            state.down_since.insert(node, model.now());
        });
    }

    fn boot_when_replaced(&self, node: &Node) {
        let spare = self.scene.next_node();
        let id = node.id;
        let members = self.scene.nodes(Node::is_member).into_iter().map(|member| member.host.address);
        let boot = node.host.node_start(StartMode::MultiReplica, members.collect());

        let site = self.site.clone();
        self.scene.world.when(
            move |model| model.membership_status(spare).is_some(),
            move |model| {
                use MembershipStatus::{Decommissioned, Decommissioning};
                if !matches!(model.membership_status(id), Some(Decommissioning | Decommissioned)) {
                    model.start_node(boot).unwrap();
                    site.state().down_since.remove(&id);
                    site.state().has_needless_spare = true;
                }
            },
        );
    }

    async fn interrupt(&mut self, node: &Node) -> Checked {
        self.switch_off(node);
        self.pass(40 * MINUTE).await?;
        self.switch_on(node);
        Ok(())
    }

    async fn interrupt_in_turn(&mut self) -> Checked {
        for node in &self.scene.nodes(Node::is_member)[..3] {
            self.interrupt(node).await?;
        }

        if self.controller.alerts().is_empty() {
            return Err("1: a member has been down for two hours, without an alert".to_owned());
        }
        Ok(())
    }

    /// Switches a zone off, with its spares. Its machines then boot in turn, unless they were fenced.
    async fn interrupt_zone_of(&mut self, member: &Node) -> Checked {
        if !self.site.survives_loss_of_a_zone() {
            return self.interrupt(member).await;
        }

        // An earlier outage may have left two replicas of a range in one zone. The scanner would have spread
        // them in the quiet days, which were skipped.
        self.scene.world.advance(HOUR / 2);

        let zone = &member.host.locality;
        let nodes = self.scene.nodes(|node| node.is_member() && node.host.locality == *zone);
        for node in &nodes {
            self.switch_off(node);
        }
        for host in self.scene.world.hosts().into_iter().filter(|host| host.locality == *zone) {
            self.scene.world.cluster().cut(Link::Host(host.address));
        }

        let minutes = self.random.one_of([20, 90]);
        self.pass(minutes * MINUTE).await?;

        self.scene.world.heal();
        for node in &nodes {
            if !self.site.state().lost.contains(&node.machine()) {
                self.switch_on(node);
            }
            self.pass(ROUND).await?;
        }
        Ok(())
    }

    /// Swaps a listed machine that has never been lost for a new one.
    fn swap_a_machine(&mut self) {
        let has_its_first_node = |host: &Host| {
            let nodes = self.scene.nodes(|node| node.machine() == *host);
            matches!(nodes.as_slice(), [only] if only.is_member())
        };
        let mut hosts = self.site.state().members.clone();
        hosts.retain(has_its_first_node);

        if let Some(old) = self.random.pick(&hosts) {
            self.site.swap(old, self.buy_machine_beside(old));
        }
    }
}

/// Kills a node, and returns its machine.
fn kill(model: &mut Model, node: NodeId) -> Host {
    let mut hosts = (1..).map(SimHost::numbered);
    let host = hosts
        .find(|host| model.process(&host.address).is_some_and(|process| process.node == Some(node)))
        .unwrap();
    model.kill_node(&host.address);
    Host::from_name(&host.name)
}
