//! Cuts links at the moments that a sequence has chosen, and heals them.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::NodeId;
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::Link;

use crate::action::{Cut, Moment};
use crate::nodes::Node;
use crate::probe::Probe;

/// Time after a heal by which the members see a node live again, and held calls have arrived.
const SETTLING: Duration = Duration::from_secs(15);
const MARKS_WITH_A_CRASH: usize = 4;
const LONGEST_GOSSIP_GAP: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Network {
    planned: Option<PlannedCut>,
    /// One crash for each of the next marks.
    crashes: Vec<Crash>,
    restarted_by: Timestamp,
    /// The time by which the last cut has healed and settled.
    calm_from: Timestamp,
    /// The time until which a link of the operators is cut.
    pub(crate) hidden_until: Timestamp,
}

#[derive(Clone, Debug)]
struct Crash {
    node: NodeId,
    downtime: Duration,
}

#[derive(Debug)]
struct PlannedCut {
    due: Timestamp,
    /// The cut comes just before the act that follows this many others.
    acts_before: Option<u32>,
    cut: Cut,
    length: Duration,
}

impl Probe {
    pub(crate) fn plan_cut(&self, moment: Moment, cut: Cut, seconds: u64) {
        let length = Duration::from_secs(seconds);
        if let Cut::CrashAtMarks(node) = cut {
            self.record().network.crashes = vec![Crash { node, downtime: length }; MARKS_WITH_A_CRASH];
            return;
        }

        // Any other cut waits for its moment.
        let now = self.world.now();
        let (due, acts_before) = match moment {
            Moment::AfterSeconds(seconds) => (now + Duration::from_secs(seconds), None),
            Moment::AfterActs(acts) => (Timestamp::MAX, Some(acts)),
            _ => (now, None),
        };

        self.record().network.planned = Some(PlannedCut { due, acts_before, cut, length });
        self.cut_if_due();
    }

    pub(crate) fn count_act_for_cut(&self) {
        if let Some(planned) = &mut self.record().network.planned {
            match &mut planned.acts_before {
                Some(0) => planned.due = Timestamp::MIN,
                Some(acts) => *acts -= 1,
                None => {}
            }
        }
        self.cut_if_due();
    }

    pub(crate) fn cut_if_due(&self) {
        let now = self.world.now();
        let planned = self.record().network.planned.take_if(|planned| planned.due <= now);
        if let Some(planned) = planned {
            self.cut(planned.cut, planned.length);
        }
    }

    /// Kills the member that keeps crashing, unless another node is in trouble.
    pub(crate) fn crash_if_planned(&self) {
        let Some(Crash { node: id, downtime }) = self.record().network.crashes.pop() else { return };
        let nodes = self.nodes();
        let Some(Node { host, .. }) = nodes.iter().find(|node| node.id == id && node.is_member()) else {
            return;
        };
        if self.is_network_disturbed() || nodes.iter().any(Node::is_dead) {
            return;
        }

        self.note(format_args!("  {id} crashes for {downtime:?}"));
        self.disturb(id, || self.world.kill(host.name.as_str()));
        self.world.cluster().write_start_mode(&host.store_key(&host.stores[0]), &StartMode::MultiReplica);

        // The start fails if a person has been faster.
        let join = nodes.iter().map(|node| node.host.address.clone()).collect();
        let start = host.node_start(StartMode::MultiReplica, join);
        let back_at = self.world.now() + downtime;
        self.world.at(back_at, move |cluster| drop(cluster.start_node(start)));
        self.record().network.calm_from = back_at + SETTLING;
        self.record().network.restarted_by = back_at + SETTLING;
    }

    /// Waits for the restart of a node that has crashed, so that the next action does not take it for lost.
    pub(crate) fn await_restart(&self) {
        let restarted_by = self.record().network.restarted_by;
        self.world.advance_to(restarted_by);
    }

    /// Returns `true` while a cut lasts, or has only just healed.
    pub(crate) fn is_network_disturbed(&self) -> bool {
        let now = self.world.now();
        now < self.record().network.calm_from
    }

    /// Waits until no link of the operators is cut.
    pub(crate) fn await_reachable_cluster(&self) {
        self.cut_if_due();
        let hidden_until = self.record().network.hidden_until;
        self.world.advance_to(hidden_until);
    }

    /// Forgets the planned cut, and waits until the last one is over.
    pub(crate) fn end_cuts(&self) {
        self.record().network.planned = None;
        self.record().network.crashes.clear();
        let calm_from = self.record().network.calm_from;
        self.world.advance_to(calm_from);
    }

    fn cut(&self, cut: Cut, length: Duration) {
        let nodes = self.nodes();
        let links = links_of(cut, &nodes);
        let is_between_nodes = matches!(cut, Cut::Isolate(_) | Cut::OneWay(..) | Cut::IsolatePeerOf(..));

        // At most one needed node is down or cut off at a time.
        let is_second_fault = is_between_nodes && nodes.iter().any(Node::is_dead);
        if links.is_empty() || self.is_network_disturbed() || is_second_fault {
            return self.note(format_args!("  {cut:?} is not possible now"));
        }

        self.note(format_args!("  {cut:?} for {length:?}"));
        if let Cut::IsolatePeerOf(_, node) = cut {
            self.world.cluster().miss_in_gossip(node, length.min(LONGEST_GOSSIP_GAP));
        }
        if !is_between_nodes {
            self.record().network.hidden_until = self.world.now() + length;
        }
        self.cut_links(links, length);
    }

    pub(crate) fn cut_links(&self, links: Vec<Link>, length: Duration) {
        let heals_at = self.world.now() + length;
        self.record().network.calm_from = heals_at + SETTLING;

        self.check_ranges();
        for link in links {
            self.world.cluster().cut(link.clone());
            self.world.at(heals_at, move |cluster| cluster.heal(&link));
        }
        for node in self.nodes().iter().filter(|node| node.is_cut_off) {
            self.excuse_fault(node.id);
        }
    }
}

/// Returns the links of a cut. There are none if a node that it names is not running.
fn links_of(cut: Cut, nodes: &[Node]) -> Vec<Link> {
    let running = nodes.iter().filter(|node| node.is_up);
    let address = |id| running.clone().find(|node| node.id == id).map(|node| node.host.address.clone());

    let link = match cut {
        Cut::CrashAtMarks(_) => None,
        Cut::Isolate(id) | Cut::IsolatePeerOf(id, _) => address(id).map(Link::Peers),
        Cut::OneWay(from, to) => address(from).zip(address(to)).map(|(from, to)| Link::OneWay { from, to }),
        Cut::HideNode(id) => address(id).map(Link::Node),
        Cut::HideHost(id) => address(id).map(Link::Host),
        Cut::HideAll => return running.map(|node| Link::Host(node.host.address.clone())).collect(),
    };
    Vec::from_iter(link)
}
