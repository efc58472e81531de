//! Performs what happens to the cluster without the library.

use std::time::Duration;

use kwdb_scale::core::policy::TIME_UNTIL_DEAD;
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::Link;
use kwdb_scale::{Address, NodeId, NodeRef};

use crate::action::{Fault, Feature, Host};
use crate::nodes::{FEWEST_MEMBERS, Node};
use crate::scene::Scene;

impl Scene {
    /// Returns `true` if the fault can happen now. At most one needed node is down or cut off at a time.
    pub(crate) fn is_possible(&self, fault: Fault) -> bool {
        let dead = self.ids(Node::is_dead);
        let members = self.ids(Node::is_member);
        let is_whole = dead.is_empty() && self.ids(|node| node.is_cut_off).is_empty();

        match fault {
            Fault::HookFails(_) | Fault::HooksWork | Fault::JobRuns(_) | Fault::PipeMovesTo(_) => true,
            _ if self.gateway().is_none() => false,
            Fault::Dies(id) | Fault::IsShutDown(id) | Fault::IsLost(id) | Fault::IsLostOnOldRelease(id) => {
                is_whole && self.ids(|node| node.is_up).contains(&id)
            }
            Fault::IsLostInUpgrade(id) => is_whole && members.contains(&id) && self.may_be_upgraded(),
            Fault::HostIsLost(host) => match self.running_node(host) {
                Some(id) => self.is_possible(Fault::IsLost(id)),
                None => host.0 < self.next_host().0,
            },
            Fault::DecommissionByHand(_) | Fault::RecommissionByHand(_)
                if self.world.cluster().bars_marks() =>
            {
                false
            }
            Fault::LosesRows(id) => self.setup.has(Feature::TimeSeries) && members.contains(&id),
            Fault::BothLoseRows(one, other) => {
                is_whole && [one, other].iter().all(|id| self.is_possible(Fault::LosesRows(*id)))
            }
            Fault::RowsAreRewritten => self.setup.has(Feature::TimeSeries),
            Fault::Returns(id) => dead.contains(&id) && !self.lost.contains(&id),
            Fault::DecommissionByHand(id) => {
                is_whole && members.len() > FEWEST_MEMBERS && members.contains(&id)
            }
            Fault::RecommissionByHand(id) => self.ids(Node::is_leaving).contains(&id),
        }
    }

    pub(crate) fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::Dies(id) => self.kill(id),
            Fault::IsShutDown(id) => self.shut_down(id),
            Fault::JobRuns(seconds) => self.run_job(Duration::from_secs(seconds)),
            Fault::PipeMovesTo(id) => crate::pipes::move_job(&self.world, id),
            Fault::IsLost(id) => self.lose(id),
            Fault::IsLostOnOldRelease(id) => {
                self.world.cluster().set_build(id, "V3.0.0");
                self.lose(id);
            }
            Fault::IsLostInUpgrade(id) => {
                self.has_upgraded = true;
                self.world.cluster().set_upgrading(id, true);
                self.world.cluster().set_setting(TIME_UNTIL_DEAD, "3h").unwrap();
                self.probe.record().settings.note_foreign_write(&self.world, TIME_UNTIL_DEAD);
                self.lose(id);
            }
            Fault::HostIsLost(host) => self.lose_host(host),
            Fault::LosesRows(id) => self.cut_power(&[id]),
            Fault::BothLoseRows(one, other) => self.cut_power(&[one, other]),
            Fault::RowsAreRewritten => self.probe.rewrite_rows(),
            Fault::Returns(id) => self.restart(id),
            Fault::HookFails(hook) => self.probe.record().failing_hook = Some(hook),
            Fault::HooksWork => self.probe.record().failing_hook = None,
            Fault::DecommissionByHand(id) => self.decommission_by_hand(id),
            Fault::RecommissionByHand(id) => self.recommission_by_hand(id),
        }
    }

    /// KWDB starts an upgrade only while no node is leaving, and never again once a flag has remained.
    fn may_be_upgraded(&self) -> bool {
        let is_repairing = self.world.cluster().stored_setting(TIME_UNTIL_DEAD).is_some();
        !self.has_upgraded && !is_repairing && self.ids(Node::is_leaving).is_empty()
    }

    fn running_node(&self, host: Host) -> Option<NodeId> {
        self.ids(|node| node.is_up && node.machine() == host).pop()
    }

    fn shut_down(&self, id: NodeId) {
        let address = self.node(id).host.address;
        self.probe.disturb(id, || {
            let mut model = self.world.cluster();
            model.stop_node(&address) && model.kill_node(&address)
        });
    }

    fn cut_power(&self, ids: &[NodeId]) {
        for id in ids {
            self.kill(*id);
            self.probe.lose_rows(*id);
        }
        // Beside another member that is down, the cluster answers nobody until one is back.
        let downtime = if self.ids(Node::is_dead).len() > 1 { 15 } else { 2 };

        for id in ids {
            self.restart(*id);
        }
        self.world.advance(Duration::from_secs(downtime));
    }

    fn run_job(&self, length: Duration) {
        let job = self.world.cluster().add_job("SCHEMA CHANGE", "running", "CREATE INDEX");
        self.world.at(self.world.now() + length, move |model| model.set_job_status(job, "succeeded"));
    }

    fn lose(&mut self, id: NodeId) {
        self.kill(id);
        self.lost.insert(id);
        if self.setup.has(Feature::LostMachinesDrop) {
            let address = self.node(id).host.address;
            self.world.cluster().cut(Link::Host(address));
        }
    }

    fn lose_host(&mut self, host: Host) {
        match self.running_node(host) {
            Some(id) => self.lose(id),
            None => drop(self.world.kill(host.name().as_str())),
        }

        let address = self.world.host(&host.name()).unwrap().address;
        self.world.cluster().cut(Link::Host(address));
    }

    pub(crate) fn are_lost(&self, machines: &[NodeRef]) -> bool {
        machines.iter().all(|machine| match machine {
            NodeRef::Id(id) => self.lost.contains(id),
            NodeRef::Host(name) => {
                let address = self.world.host(name).unwrap().address;
                self.running_node(Host::from_name(name)).is_none()
                    && self.world.cluster().cut_links().contains(&Link::Host(address))
            }
        })
    }

    pub(crate) fn kill(&self, id: NodeId) {
        let host = self.node(id).host;
        self.probe.disturb(id, || self.world.kill(host.name.as_str()));
    }

    pub(crate) fn restart(&self, id: NodeId) {
        self.probe.note(format_args!("{id} is restarted"));
        self.kill(id);

        // The warning `members-startable` tells a person to do this.
        let host = self.node(id).host;
        self.world.cluster().write_start_mode(&host.store_key(&host.stores[0]), &StartMode::MultiReplica);

        assert!(self.world.restart(host.name.as_str()));
    }

    pub(crate) fn can_reinstall(&self, dead: &Node) -> bool {
        self.lost.contains(&dead.id) && !self.has_successor(dead)
    }

    pub(crate) fn reinstall(&self, host: Host) {
        let host = self.world.host(&host.name()).unwrap();
        self.world.cluster().wipe_store(&host.store_key(&host.stores[0]));
        self.world.cluster().heal(&Link::Host(host.address));
    }

    fn decommission_by_hand(&self, id: NodeId) {
        let gateway = self.gateway().unwrap();
        self.probe.disturb(id, || self.world.cluster().decommission(&gateway, &[id])).unwrap();
        self.probe.record().excuses.grant_for_mark(id);
    }

    fn recommission_by_hand(&self, id: NodeId) {
        let gateway = self.gateway().unwrap();
        self.probe.disturb(id, || self.world.cluster().recommission(&gateway, &[id])).unwrap();
        self.probe.record().excuses.end_for_marks(&[id]);

        // A person who bypasses the hooks updates the load balancer too.
        let address = self.node(id).host.address;
        self.probe.record().balancer.insert(address);
    }

    /// Returns the address of a member that accepts commands.
    fn gateway(&self) -> Option<Address> {
        let mut addresses = self.nodes(Node::is_member).into_iter().map(|node| node.host.address);
        addresses.find(|address| self.world.cluster().gateway(address).is_ok())
    }
}
