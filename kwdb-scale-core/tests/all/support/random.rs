//! Random clusters and requests.
#![allow(unreachable_pub, reason = "a module of a test")]

use jiff::SignedDuration;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::ports::StoreContent;
use kwdb_scale_core::request::Goal;
use kwdb_scale_core::topology::StartMode;
use proptest::prelude::*;

use crate::support::*;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum State {
    Live,
    Dead,
    Marked,
    Drained,
    Removed,
    Draining,
    Upgrading,
    /// Gossip reports the node as not live, although its liveness record is valid.
    Unheard,
}

/// The state of every host that has no node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Host {
    Fine,
    Missing,
    InUse,
    OtherRelease,
    Listening,
    Secure,
}

/// A partition's constraint: no replica, all replicas or one replica on the node with this id.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Constraint {
    Without(u32),
    Only(u32),
    OneAt(u32),
}

#[derive(Clone, Debug)]
pub struct Spec {
    pub states: Vec<State>,
    pub stores_per_node: u32,
    pub default_factor: u32,
    pub mode: StartMode,
    /// The index of a range, and how many of its replicas are missing.
    pub lost_replicas: Option<(usize, usize)>,
    pub constraint: Option<Constraint>,
    pub job: Option<&'static str>,
    pub admin: bool,
    pub other_gateways: Vec<u32>,
    pub stale_node: Option<u32>,
    pub node_reporting_unavailable: Option<u32>,
    pub full_node: Option<u32>,
    pub host: Host,
    pub hosts_can_authenticate: bool,
    pub operation: Goal,
}

/// Generates a value in one of 13 cases, and `None` otherwise.
fn rarely<T: std::fmt::Debug + Clone + 'static>(
    value: impl Strategy<Value = T> + 'static,
) -> impl Strategy<Value = Option<T>> {
    prop_oneof![12 => Just(None), 1 => value.prop_map(Some)]
}

fn state() -> impl Strategy<Value = State> {
    use State::*;
    let bad = prop::sample::select(vec![Dead, Marked, Drained, Draining, Upgrading, Unheard]);
    prop_oneof![40 => Just(Live), 3 => Just(Removed), 1 => bad]
}

fn operation() -> impl Strategy<Value = Goal> {
    let some = |most: usize| prop::collection::vec(1..10_u32, 0..=most);
    prop_oneof![
        some(3).prop_map(|h| scale_out(&h)),
        some(3).prop_map(|n| scale_in(&n)),
        (some(2), some(2)).prop_map(|(n, h)| replace(&n, &h)),
        prop::sample::subsequence((1..10_u32).collect::<Vec<_>>(), 2..9).prop_map(|m| reach(&m)),
    ]
}

/// Generates mostly healthy clusters. The tuples have the fields of [`Spec`] in order.
pub fn spec() -> impl Strategy<Value = Spec> {
    let cluster = (
        prop::collection::vec(state(), 1..9),
        1..3_u32,
        prop_oneof![6 => Just(3_u32), 1 => Just(5), 1 => Just(7)],
        prop_oneof![
            14 => Just(StartMode::MultiReplica),
            1 => Just(StartMode::SingleReplica),
            1 => Just(StartMode::SingleNode)
        ],
        rarely((0..9_usize, 1..4_usize)),
        rarely(prop_oneof![
            (1..9_u32).prop_map(Constraint::Without),
            (1..9_u32).prop_map(Constraint::Only),
            (1..9_u32).prop_map(Constraint::OneAt)
        ]),
        rarely(prop::sample::select(vec![
            "SCHEMA CHANGE",
            "IMPORT",
            "SCHEMA CHANGE GC",
            "AUTO CREATE STATS",
        ])),
        prop_oneof![20 => Just(true), 1 => Just(false)],
    );

    let rest = (
        prop_oneof![6 => Just(vec![2, 3, 4, 5]), 1 => prop::collection::vec(1..9_u32, 0..2)],
        rarely(1..9_u32),
        rarely(1..9_u32),
        rarely(1..9_u32),
        prop_oneof![
            8 => Just(Host::Fine),
            1 => prop::sample::select(vec![
                Host::Missing, Host::InUse, Host::OtherRelease, Host::Listening, Host::Secure
            ])
        ],
        prop_oneof![12 => Just(true), 1 => Just(false)],
        operation(),
    );

    (cluster, rest).prop_map(|(cluster, rest)| {
        let (mut states, stores_per_node, default_factor, mode, lost_replicas, constraint, job, admin) =
            cluster;
        let (
            other_gateways,
            stale_node,
            node_reporting_unavailable,
            full_node,
            host,
            hosts_can_authenticate,
            operation,
        ) = rest;
        // Node 1 is the gateway, so it must be live.
        if matches!(states[0], State::Dead | State::Removed) {
            states[0] = State::Live;
        }
        Spec {
            states,
            stores_per_node,
            default_factor,
            mode,
            lost_replicas,
            constraint,
            job,
            admin,
            other_gateways,
            stale_node,
            node_reporting_unavailable,
            full_node,
            host,
            hosts_can_authenticate,
            operation,
        }
    })
}

impl Spec {
    pub fn nodes(&self) -> u32 {
        u32::try_from(self.states.len()).unwrap()
    }

    fn apply_states(&self, cluster: &mut Cluster) {
        let nodes_in = |state| (1..=self.nodes()).filter(move |i| self.states[(*i - 1) as usize] == state);

        for node in nodes_in(State::Removed) {
            cluster.remove(node);
        }
        for node in nodes_in(State::Drained) {
            cluster.mark(node);
            cluster.empty(node);
        }
        for node in nodes_in(State::Marked) {
            cluster.mark(node);
        }
        for node in nodes_in(State::Dead) {
            cluster.kill(node);
        }
        for node in nodes_in(State::Draining) {
            cluster.liveness_row(node).draining = Some(true);
        }
        for node in nodes_in(State::Upgrading) {
            cluster.liveness_row(node).upgrading = Some(true);
        }
        for node in nodes_in(State::Unheard) {
            cluster.node_row(node).is_live = Some(false);
        }
    }

    pub fn cluster(&self) -> Cluster {
        let n = self.nodes();
        let mut cluster = Cluster::with_stores_per_node(n, self.stores_per_node);
        cluster.edit_all_nodes(|node| node.start_mode = Some(self.mode.clone()));
        cluster.spread_with_factor(self.default_factor);

        self.apply_states(&mut cluster);
        if let Some((range, lost)) = self.lost_replicas {
            let replicas = &mut cluster.ranges[range].replicas;
            replicas.truncate(replicas.len().saturating_sub(lost).max(1));
        }
        if let Some(constraint) = &self.constraint {
            let fields = match constraint {
                Constraint::Without(i) => format!("constraints = '[-region=NODE{i}]'"),
                Constraint::Only(i) => format!("constraints = '[+region=NODE{i}]'"),
                Constraint::OneAt(i) => format!("constraints = '{{+region=NODE{i}: 1}}'"),
            };
            cluster.zones.push(partition_zone_with_factor(self.default_factor, &fields));
        }

        cluster.jobs.extend(self.job.map(|j| job(j, "running")));
        cluster.is_admin = Some(self.admin);
        cluster.other_gateways = self.other_gateways.iter().copied().filter(|v| *v <= n && *v != 1).collect();

        let old = cluster.now - SignedDuration::from_secs(45);
        for store in &mut cluster.stores {
            if Some(store.node_id.0) == self.stale_node {
                store.updated_at = Some(old);
            }
            if Some(store.node_id.0) == self.node_reporting_unavailable {
                store.ranges_unavailable = Some(1);
            }
            if Some(store.node_id.0) == self.full_node {
                store.available = Some(0);
            }
        }

        for i in 1..=HOSTS {
            if i <= n && !matches!(self.states[(i - 1) as usize], State::Removed) {
                cluster.host_mut(i).can_authenticate = Fact::Known(self.hosts_can_authenticate);
                continue;
            }
            *cluster.host_mut(i) = free_host(i);
            match self.host {
                Host::Fine => {}
                Host::Missing => drop(cluster.hosts.insert(host(i), Fact::unknown("no route"))),
                Host::InUse => {
                    cluster.host_mut(i).stores[0].content = Fact::Known(StoreContent::InUse(vec!["x".into()]))
                }
                Host::OtherRelease => cluster.host_mut(i).build = Fact::Known("V3.2.0".into()),
                Host::Listening => cluster.host_mut(i).listening = Fact::Known(vec![address(i)]),
                Host::Secure => cluster.host_mut(i).secure = true,
            }
        }
        cluster
    }
}
