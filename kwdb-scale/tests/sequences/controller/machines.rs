//! The ordinary troubles of machines, apart from a plain death.

use std::time::Duration;

use kwdb_scale::sim::Link;

use super::{MINUTE, Run};
use crate::action::Fault;
use crate::nodes::Node;

impl Run<'_> {
    /// Returns a member that may go down now.
    fn choose_victim(&mut self) -> Option<Node> {
        let node = self.random.pick(&self.scene.ids(Node::is_member))?;
        self.scene.is_possible(Fault::Dies(node)).then(|| self.scene.node(node))
    }

    fn kill(&mut self, node: &Node) {
        self.inject_if_possible(Fault::Dies(node.id));
        self.note_death(node.id);
    }

    /// Stops a node on purpose. Sometimes it does not survive that.
    pub(super) async fn service_a_machine(&mut self, length: Duration) {
        let Some(node) = self.choose_victim() else { return };
        self.site.state().maintenance = Some(node.machine());
        self.kill(&node);
        self.pass(length).await;

        if self.random.one_in(4) {
            self.add_spare();
            self.scene.lost.insert(node.id);
        }
        self.inject_if_possible(Fault::Returns(node.id));
        self.site.state().maintenance = None;
    }

    /// Cuts a node off from its peers, and sometimes from the controllers too. Its host still shows the
    /// process.
    pub(super) async fn hang_a_node(&mut self, length: Duration) {
        let Some(node) = self.choose_victim() else { return };
        self.add_spare();

        let mut links = vec![Link::Peers(node.host.address.clone())];
        if self.random.one_in(2) {
            links.push(Link::Node(node.host.address));
        }
        self.scene.probe.note(format_args!("  {links:?} for {length:?}"));
        self.scene.probe.cut_links(links, length);
        self.note_death(node.id);
        self.pass(length + MINUTE).await;
    }

    /// Lets a node run for a minute in 17, for two hours.
    pub(super) async fn crash_a_node_repeatedly(&mut self) {
        let Some(node) = self.choose_victim() else { return };
        self.start_replicas().await;
        self.site.state().next_freeze = None;

        let mut has_alerted = false;
        for _ in 0..7 {
            self.kill(&node);
            self.pass(16 * MINUTE).await;
            has_alerted |= !self.site.alerts().is_empty();

            if self.scene.node(node.id).is_marked || !self.inject_if_possible(Fault::Returns(node.id)) {
                return;
            }
            self.pass(MINUTE).await;
        }

        if !has_alerted {
            self.scene.probe.fail(format!("rule 7: {} keeps crashing without an alert", node.id));
        }
    }

    pub(super) async fn empty_a_machine(&mut self) {
        let Some(node) = self.choose_victim() else { return };
        self.kill(&node);
        self.scene.lost.insert(node.id);
        self.pass(10 * MINUTE).await;

        // An operation may have removed it meanwhile.
        if !self.scene.node(node.id).is_marked {
            self.scene.reinstall(node.machine());
            assert!(self.scene.world.restart(node.host.name.as_str()));

            // No operation runs a hook for this node, so whoever has reinstalled it updates the load
            // balancer.
            self.scene.probe.record().balancer.insert(node.host.address);
            self.pass(MINUTE).await;
        }
    }

    /// Lists a host whose node does not start before a good one, as spares or as members.
    pub(super) fn list_a_bad_host(&mut self) {
        let bad = self.new_host();
        let good = self.new_host();
        self.scene.probe.record().failing_starts.insert(bad.name());

        let mut state = self.site.state();
        if self.random.one_in(3) {
            state.members.extend([bad, good]);
        } else {
            state.spares.splice(..0, [bad, good]);
        }
    }
}
