//! The inventory and the power switch that both replicas use, and what the test knows to be true of them.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::controller::{Alert, Decision, Desired, Fence, Overview, Platform, Report};
use kwdb_scale::{HostName, NodeId, Pace, async_trait};

use super::timeline::Timeline;
use crate::action::Host;
use crate::probe::Probe;
use crate::scene::Scene;

#[derive(Debug)]
pub(super) struct Site {
    pub(super) probe: Arc<Probe>,
    pub(super) timeline: Timeline,
    pace: Pace,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) members: Vec<Host>,
    pub(super) spares: Vec<Host>,
    pub(super) maintenance: Option<Host>,
    pub(super) released: Vec<String>,
    pub(super) fenced: BTreeSet<NodeId>,

    pub(super) half_list_until: Timestamp,
    pub(super) inventory_fails_until: Timestamp,
    pub(super) fence_fails_until: Timestamp,
    /// The time for which the next replica that wants the lock is frozen first.
    pub(super) next_freeze: Option<Duration>,

    pub(super) lost_in_upgrade: BTreeSet<NodeId>,
    pub(super) marked_by_hand: BTreeSet<NodeId>,
    pub(super) has_recommissioned: bool,

    /// What each replica has reported since it started.
    pub(super) reported: [Reported; 2],
}

#[derive(Debug, Default)]
pub(super) struct Reported {
    decision: Option<Decision>,
    alerts: Vec<Alert>,
}

impl Reported {
    fn position_of(&self, alert: &Alert) -> Option<usize> {
        self.alerts.iter().position(|raised| cause_of(raised) == cause_of(alert))
    }
}

/// Returns the kind and the subject of an alert, without the details that may change while it stands.
fn cause_of(alert: &Alert) -> String {
    let subject = match alert {
        Alert::SeveralDown(_) => String::new(),
        Alert::TooManyRemovals { hosts, .. } => format!("{hosts:?}"),
        Alert::Stuck { operation, .. } | Alert::Unfinished { operation, .. } => operation.clone(),
        Alert::RowsUnproven { token, .. } | Alert::StreamsEnded { token, .. } => token.clone(),
        Alert::NotFenced { host, .. } => host.to_string(),
        Alert::Down { node, .. }
        | Alert::CountCrashed { node, .. }
        | Alert::Irreplaceable { node, .. }
        | Alert::RepairHeldBack { node, .. } => node.to_string(),
        Alert::Failing { action, .. } => match action.as_deref() {
            Some(Decision::Repair { node, .. }) => format!("repair {node}"),
            Some(Decision::Withdraw { operation, .. }) => format!("withdraw {operation}"),
            action => format!("{action:?}"),
        },
        alert => format!("{alert:?}"),
    };
    format!("{}:{subject}", alert.kind())
}

impl Site {
    pub(super) fn new(scene: &Scene, pace: Pace) -> Arc<Self> {
        let state = State { members: (1..=scene.setup.members).map(Host).collect(), ..State::default() };
        Arc::new(Self {
            probe: scene.probe.clone(),
            timeline: Timeline::new(&scene.world),
            pace,
            state: Mutex::new(state),
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn end_faults(&self) {
        let mut state = self.state();
        state.half_list_until = Timestamp::MIN;
        state.inventory_fails_until = Timestamp::MIN;
        state.fence_fails_until = Timestamp::MIN;
        state.next_freeze = None;
    }

    pub(super) fn alerts(&self) -> Vec<Alert> {
        self.state().reported.iter().flat_map(|reported| reported.alerts.clone()).collect()
    }

    pub(super) fn have_all_decided(&self, decision: &Decision) -> bool {
        self.state().reported.iter().all(|reported| reported.decision.as_ref() == Some(decision))
    }
}

/// The site as one replica uses it.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) site: Arc<Site>,
    pub(super) replica: usize,
}

#[async_trait]
impl Platform for Client {
    async fn desired(&self, _: &Overview) -> Result<Desired, Box<dyn Error + Send + Sync>> {
        let probe = &self.site.probe;
        let now = probe.world.now();
        let state = self.site.state();

        let mut members = state.members.as_slice();
        if now < state.half_list_until {
            members = &members[..members.len() / 2];
        }
        probe.rules(|rules| rules.note_question(self.replica, members.len()));
        if now < state.inventory_fails_until {
            return Err("the inventory does not answer".into());
        }

        if let Some(node) = state.maintenance.and_then(|host| probe.world.node_on(host.name().as_str())) {
            probe.rules(|rules| rules.note_maintenance(self.replica, node, now));
        }

        let names = |hosts: &[Host]| Vec::from_iter(hosts.iter().map(|host| host.name()));
        let desired = Desired::members(names(members))
            .spares(names(&state.spares))
            .maintenance(names(state.maintenance.as_slice()))
            .released(&state.released);
        // The lists and the spares pay no heed to zones.
        Ok(desired.options(|change| {
            change
                .await_balance(false)
                .accept("uncounted-copies")
                .pace(self.site.pace)
                .accept("locality-majority")
        }))
    }

    fn report(&self, report: &Report) {
        let probe = &self.site.probe;
        if let Report::Event(event) = report {
            if let Some(warning) = event.warning() {
                probe.after_warning(warning);
            }
            return;
        }
        probe.note(format_args!("  replica {}: {report}", self.replica));

        let reported = &mut self.site.state().reported[self.replica];
        match report {
            Report::Decided(decision) => reported.decision = Some(decision.clone()),
            Report::Alert(alert) if reported.position_of(alert).is_some() => {
                probe.fail(format!("rule 7: {} is raised twice", alert.kind()));
            }
            Report::Alert(alert) => reported.alerts.push(alert.clone()),
            Report::Cleared(alert) => match reported.position_of(alert) {
                Some(raised) => drop(reported.alerts.remove(raised)),
                None => probe.fail(format!("rule 7: {} is cleared, but was not raised", alert.kind())),
            },
            _ => {}
        }
    }
}

#[async_trait]
impl Fence for Client {
    async fn fence(&self, host: &HostName) -> Result<(), Box<dyn Error + Send + Sync>> {
        let probe = &self.site.probe;
        let node = probe.world.node_on(host.as_str()).unwrap();
        probe.before_fence(self.replica, node);
        if probe.world.now() < self.site.state().fence_fails_until {
            return Err("the power switch does not answer".into());
        }

        if probe.nodes().iter().any(|known| known.id == node && known.is_up) {
            probe.disturb(node, || probe.world.kill(host.as_str()));
        }
        self.site.state().fenced.insert(node);
        probe.rules(|rules| rules.note_fence(node, probe.world.now()));

        // The replica may crash, or lose the store, before it has written a journal.
        self.site.timeline.sleep(Duration::from_secs(20)).await;
        Ok(())
    }
}
