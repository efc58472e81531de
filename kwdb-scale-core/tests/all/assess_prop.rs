//! Property tests on random clusters and requests. Each check must refuse exactly when an independent rule in
//! this file says so, and every accepted change must be safe.
use crate::random;
use crate::support;

use std::collections::BTreeSet;

use kwdb_scale_core::assess::{OperationKind, Severity};
use kwdb_scale_core::request::Goal;
use kwdb_scale_core::topology::{NodeId, StartMode, StoreId};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use random::{Constraint, Host, Spec, spec};
use support::*;

use crate::property;

/// The replication factor of KWDB's system zones.
const SYSTEM_FACTOR: u32 = 5;
const MIN_MEMBERS: u32 = 3;

/// An independent oracle that evaluates the cluster's rows with simple rules.
struct Oracle<'a> {
    spec: &'a Spec,
    cluster: &'a Cluster,
    all: Vec<u32>,
    /// The hosts that really join. Host n has the address of node n.
    add: Vec<u32>,
    remove: Vec<u32>,
    /// `true` if the request itself is invalid, for example because it names a node twice.
    unresolved: bool,
}

impl<'a> Oracle<'a> {
    fn of(spec: &'a Spec, cluster: &'a Cluster) -> Self {
        let mut oracle = Self {
            spec,
            cluster,
            all: (1..=spec.nodes()).collect(),
            add: vec![],
            remove: vec![],
            unresolved: false,
        };

        let number = |h: &kwdb_scale_core::topology::HostName| h.as_str()[1..].parse::<u32>().unwrap();
        let id = |r: &kwdb_scale_core::request::NodeRef| match r {
            kwdb_scale_core::request::NodeRef::Id(id) => id.0,
            kwdb_scale_core::request::NodeRef::Host(h) => number(h),
        };
        let twice = |list: &[u32]| list.iter().collect::<BTreeSet<_>>().len() != list.len();

        let is_member_list = matches!(spec.operation, Goal::Reach { .. });
        let (nodes, hosts) = match &spec.operation {
            Goal::ScaleOut { hosts } => (vec![], hosts.iter().map(number).collect()),
            Goal::ScaleIn { nodes } => (nodes.iter().map(id).collect(), vec![]),
            Goal::Replace { nodes, hosts } => {
                let nodes: Vec<u32> = nodes.iter().map(id).collect();
                let hosts: Vec<u32> = hosts.iter().map(number).collect();
                oracle.unresolved |= nodes.is_empty() || hosts.is_empty();
                oracle.unresolved |= nodes.iter().any(|n| hosts.contains(n) && oracle.is_present(*n));
                (nodes, hosts)
            }
            Goal::Reach { members } => {
                let members: Vec<u32> = members.iter().map(number).collect();
                let gone =
                    oracle.all.iter().copied().filter(|n| oracle.is_counted(*n) && !members.contains(n));
                (gone.collect(), members)
            }
            other => panic!("{other:?}"),
        };

        oracle.unresolved |= twice(&nodes) || twice(&hosts) || nodes.iter().any(|n| !oracle.all.contains(n));
        oracle.unresolved |= hosts.iter().any(|h| {
            oracle.is_present(*h) && !(oracle.is_member(*h) || is_member_list && oracle.is_counted(*h))
        });
        oracle.remove = nodes.into_iter().filter(|n| oracle.is_present(*n)).collect();
        oracle.add = hosts.into_iter().filter(|h| !oracle.is_present(*h)).collect();
        oracle
    }

    fn row(&self, n: u32) -> Option<&kwdb_scale_core::rows::LivenessRow> {
        self.cluster.liveness.iter().find(|l| l.node_id == NodeId(n))
    }

    fn is_live(&self, n: u32) -> bool {
        self.row(n).is_some_and(|l| l.expiration.unwrap() > self.cluster.now)
    }

    fn is_marked(&self, n: u32) -> bool {
        self.row(n).is_some_and(|l| l.decommissioning.unwrap())
    }

    fn owner(&self, store: StoreId) -> u32 {
        (store.0 - 100) / 10
    }

    fn has_replicas(&self, n: u32) -> bool {
        self.cluster.ranges.iter().any(|r| r.replicas.iter().any(|s| self.owner(*s) == n))
    }

    /// Returns `true` if the node exists and is not removed, that is, marked, dead and empty.
    fn is_present(&self, n: u32) -> bool {
        self.row(n).is_some() && !(self.is_marked(n) && !self.is_live(n) && !self.has_replicas(n))
    }

    fn is_member(&self, n: u32) -> bool {
        self.row(n).is_some() && !self.is_marked(n) && self.is_live(n)
    }

    /// Returns `true` if KWDB's allocator counts the node as a member, which it does for dead ones too.
    fn is_counted(&self, n: u32) -> bool {
        self.row(n).is_some() && !self.is_marked(n)
    }

    fn any(&self, f: impl Fn(u32) -> bool) -> bool {
        self.all.iter().any(|n| f(*n))
    }

    fn count_nodes(&self, f: impl Fn(u32) -> bool) -> u32 {
        u32::try_from(self.all.iter().filter(|n| f(**n)).count()).unwrap()
    }

    fn leaves(&self, n: u32) -> bool {
        self.remove.contains(&n)
    }

    fn stays(&self, n: u32) -> bool {
        self.is_member(n) && !self.leaves(n)
    }

    /// Returns the number of live members after the change.
    fn live_after(&self) -> u32 {
        self.count_nodes(|n| self.stays(n)) + u32::try_from(self.add.len()).unwrap()
    }

    /// Returns the number of members after the change, dead ones included.
    fn counted_after(&self) -> u32 {
        self.count_nodes(|n| self.is_counted(n) && !self.leaves(n)) + u32::try_from(self.add.len()).unwrap()
    }

    fn factor_of(&self, range: usize) -> u32 {
        let ranges_in_system_zones = [0, 1, 2, 4, 5];
        if ranges_in_system_zones.contains(&range) { SYSTEM_FACTOR } else { self.spec.default_factor }
    }

    fn live_voters(&self, range: usize) -> u32 {
        let stores = &self.cluster.ranges[range].replicas;
        u32::try_from(stores.iter().filter(|s| self.is_live(self.owner(**s))).count()).unwrap()
    }

    /// Returns `true` if the partition's constraint concerns a leaving node, and the remaining nodes cannot
    /// meet it.
    fn constraint_blocks(&self) -> bool {
        let need = needed_replicas(self.spec.default_factor, self.counted_after());
        let stayers = self.count_nodes(|n| self.stays(n));
        let touched =
            self.cluster.ranges[PARTITIONED_RANGE].replicas.iter().any(|s| self.leaves(self.owner(*s)));
        match self.spec.constraint {
            None => false,
            Some(Constraint::Without(i)) => {
                stayers - u32::from(self.stays(i)) < need && (touched || self.leaves(i))
            }
            Some(Constraint::Only(i)) => u32::from(self.stays(i)) < need && (touched || self.leaves(i)),
            // One replica must be on node i, and the others may be anywhere.
            Some(Constraint::OneAt(i)) => (stayers < need && (touched || self.leaves(i))) || self.leaves(i),
        }
    }

    /// Returns `true` if the named check must refuse, judging by the rows alone.
    fn must_refuse(&self, check: &str) -> bool {
        let single = self.spec.mode == StartMode::SingleReplica;
        let ranges = 0..self.cluster.ranges.len();
        let upgrading = |n: u32| self.is_present(n) && self.row(n).unwrap().upgrading.unwrap();
        let heard = |n: u32| self.cluster.nodes[(n - 1) as usize].is_live.unwrap();
        let stale = self.spec.stale_node.is_some_and(|n| self.is_member(n));

        match check {
            "admin-role" => !self.spec.admin,
            "two-gateways" => {
                let asked: BTreeSet<u32> = self.cluster.other_gateways.iter().copied().chain([1]).collect();
                asked.into_iter().filter(|n| self.stays(*n)).count() < 2
            }
            "members-alive" => self.any(|n| {
                (self.is_counted(n) && !self.is_live(n) && !self.leaves(n))
                    || (self.is_member(n) && !heard(n) && !upgrading(n))
            }),
            "target-alive" => self.any(|n| self.leaves(n) && self.is_counted(n) && !self.is_live(n)),
            "none-draining" => self.any(|n| {
                self.is_live(n)
                    && self.row(n).unwrap().draining.unwrap()
                    && (self.has_replicas(n) || !self.is_marked(n))
            }),
            "none-upgrading" => self.any(upgrading),
            "none-leaving" => {
                // A node that is marked and already empty only needs to be stopped, so it is not refused.
                self.any(|n| self.is_present(n) && self.is_marked(n) && self.has_replicas(n))
            }
            "start-mode" => self.spec.mode == StartMode::SingleNode && self.any(|n| self.is_present(n)),
            "single-replica-scale-in" => single,
            "members-remain" => self.live_after() < MIN_MEMBERS,
            "zone-need" => {
                !single
                    && [SYSTEM_FACTOR, self.spec.default_factor]
                        .iter()
                        .any(|f| needed_replicas(*f, self.counted_after()) > self.live_after())
            }
            "batch-too-large" => {
                let batch = self.count_nodes(|n| self.leaves(n) && self.is_member(n));
                let after = self.counted_after();
                // The range shrinks, and the batch is large enough to hold all of its present replicas.
                let strands = |f: &u32| {
                    (needed_replicas(*f, after) + 1..=batch).contains(&needed_replicas(*f, after + batch))
                };
                [SYSTEM_FACTOR, self.spec.default_factor].iter().any(strands)
            }
            "ranges-available" => ranges.into_iter().any(|r| {
                self.live_voters(r) * 2 <= u32::try_from(self.cluster.ranges[r].replicas.len()).unwrap()
            }),
            "ranges-replicated" => {
                let counted = self.count_nodes(|n| self.is_counted(n));
                !single
                    && ranges
                        .into_iter()
                        .any(|r| self.live_voters(r) < needed_replicas(self.factor_of(r), counted))
            }
            "page-query" => !stale && self.spec.node_reporting_unavailable.is_some_and(|n| self.is_member(n)),
            "status-fresh" => stale,
            "constraints-block" => self.constraint_blocks(),
            "jobs" => matches!(self.spec.job, Some("SCHEMA CHANGE" | "IMPORT")),
            "host-facts" => !self.add.is_empty() && self.spec.host == Host::Missing,
            "host-store-empty" => !self.add.is_empty() && self.spec.host == Host::InUse,
            "host-version" => !self.add.is_empty() && self.spec.host == Host::OtherRelease,
            "host-ports-free" => !self.add.is_empty() && self.spec.host == Host::Listening,
            "host-secure" => {
                !self.add.is_empty()
                    && self.spec.host == Host::Secure
                    && self.any(|n| self.is_member(n) || self.leaves(n))
            }
            "marking-host" => !self.spec.hosts_can_authenticate || !self.any(|n| self.stays(n)),
            "disk-full" => self.spec.full_node.is_some_and(|n| self.stays(n)),
            other => panic!("the test has no rule for {other}"),
        }
    }
}

/// Reimplements the allocator's rule for the required number of replicas, by brute force.
fn needed_replicas(factor: u32, members: u32) -> u32 {
    if members >= factor {
        return factor;
    }
    let odd = (1..=members).filter(|k| k % 2 == 1).max().unwrap_or(0);
    factor.min(odd.max(3))
}

/// Checks that the generated clusters cannot trigger, or that depend only on the request.
const NOT_COVERED: &[&str] = &[
    "plan-facts",
    "host-identity",
    "seed-unheard",
    "id-missing",
    "hooks",
    "custom-check",
    "replica-rows",
    "replica-rows-unsettled",
    "count-crashed",
    "count-failed",
    "nodes-at-once",
    "random-replicas",
    "uncounted-copies",
    "ts-duplicates",
    "locality-majority",
    "locality-machine",
    "old-data-cluster",
    "take-over",
    "targets-known",
    "hosts-known",
    "cluster-readable",
    "gateways-agree",
    "members-routed",
    "members-known",
    "members-described",
    "version-supported",
    "version-uniform",
    "version-known",
    "jobs-unknown",
    "rows-uncountable",
    "ts-nulls",
    "unit-stops-other",
    "ranges-mapped",
    "already-so",
    "host-credentials",
    "host-address",
    "host-advertised",
    "certificates-authority",
    // The generated hosts have no machine facts. `assess_hosts` tests these checks.
    "host-listen-address",
    "host-names",
    "host-loopback",
    "host-mode",
    "install",
    "install-usable",
    "host-unit-broken",
    "host-store-owner",
    "host-logout",
    "host-sudo",
    "host-owner",
    "host-flags",
    "streams",
    "host-not-running",
    "host-disk-full",
    "host-disk-mounted",
    "host-certificates",
    "host-open-files",
    "host-writable",
    "host-reach",
    "host-reach-brpc",
    "ca-key-last",
    "stopping-host",
    "stop-works",
    "host-clock-far",
    "script-join",
    "script-mark",
    "process-owner",
    "disk-projected",
    "ts-disk-full",
    // The crate `kwdb-scale` tests this check.
    "disk-free",
    // `assess` tests these checks.
    "gone-down",
    "settings-writable",
    // `configuration` tests these checks.
    "host-alias",
    "host-ts-store",
    "host-extra-flags",
];

#[derive(Clone, Copy)]
enum Outcome {
    Accepted,
    Refused,
}

/// Assesses one random case. Fails if a check disagrees with the oracle, or if an unsafe change is accepted.
fn assert_agrees_with_oracle(spec: &Spec) -> Result<Outcome, TestCaseError> {
    let cluster = spec.cluster();
    let oracle = Oracle::of(spec, &cluster);
    let assessment = cluster.assess(spec.operation.clone());
    let refused: BTreeSet<String> = assessment.refusals().map(|f| f.check.clone()).collect();

    let unresolved = refused.contains("targets-known") || refused.contains("hosts-known");
    prop_assert_eq!(unresolved, oracle.unresolved, "{:?}", refused);
    if unresolved {
        return Ok(Outcome::Refused);
    }

    let kind = assessment.change.kind;
    let removed: Vec<u32> = assessment.change.remove.iter().map(|n| n.0).collect();
    let mut expected = oracle.remove.clone();
    expected.sort_unstable();
    prop_assert_eq!(removed, expected);
    prop_assert_eq!(assessment.change.add.len(), oracle.add.len());

    for check in kwdb_scale_core::assess::catalogue() {
        if check.severity(kind) != Some(Severity::Refuse) || NOT_COVERED.contains(&check.name) {
            continue;
        }
        let found = refused.contains(check.name);
        let only_warns = check.name == "members-alive"
            && kind == OperationKind::Nothing
            && spec.operation.members().is_none();
        prop_assert_eq!(
            found,
            oracle.must_refuse(check.name) && !only_warns,
            "{} of {}: {:#?}",
            check.name,
            kind,
            assessment.findings
        );
    }

    for name in &refused {
        let check = kwdb_scale_core::assess::catalogue().iter().find(|check| check.name == name).unwrap();
        prop_assert_eq!(check.severity(kind), Some(Severity::Refuse));
    }
    if assessment.refused() {
        return Ok(Outcome::Refused);
    }
    if kind == OperationKind::Nothing {
        return Ok(Outcome::Accepted);
    }

    // Regardless of the individual checks, an accepted change must be safe.
    for (index, range) in cluster.ranges.iter().enumerate() {
        prop_assert!(oracle.live_voters(index) * 2 > u32::try_from(range.replicas.len()).unwrap());
    }
    if matches!(kind, OperationKind::In | OperationKind::Replace) {
        prop_assert!(oracle.live_after() >= MIN_MEMBERS);
        prop_assert!(spec.mode == StartMode::MultiReplica);
        prop_assert!(oracle.all.iter().all(|n| !oracle.is_counted(*n) || oracle.is_live(*n)));
        for factor in [SYSTEM_FACTOR, spec.default_factor] {
            prop_assert!(needed_replicas(factor, oracle.counted_after()) <= oracle.live_after());
        }
    }
    Ok(Outcome::Accepted)
}

#[test]
fn refusals_match_an_independent_oracle_and_accepted_changes_are_safe() {
    let cluster_count = 600;
    let mut runner = TestRunner::new(property::config(cluster_count));
    let accepted = std::cell::Cell::new(0);
    let refused = std::cell::Cell::new(0);

    // A `spec` is a random cluster with a request. The oracle is this file's own version of the rules for
    // refusing. The comparison fails if a check disagrees with it, or if an unsafe change is accepted.
    let outcome = runner.run(&spec(), |spec| {
        match assert_agrees_with_oracle(&spec)? {
            Outcome::Accepted => accepted.set(accepted.get() + 1),
            Outcome::Refused => refused.set(refused.get() + 1),
        }
        Ok(())
    });

    if let Err(e) = outcome {
        panic!("{e}");
    }

    let too_few = runner.config().cases / 20;
    assert!(
        accepted.get() > too_few && refused.get() > too_few,
        "one outcome is too rare: {accepted:?} accepted, {refused:?} refused"
    );
}

/// Tests the generator of random clusters: every check that can refuse a replacement must do so at least
/// once, unless it is listed in `NOT_COVERED`.
#[test]
#[ignore = "slow"]
fn random_clusters_trigger_every_covered_refusal() {
    let cluster_count = 2000;
    let mut runner = TestRunner::new(property::config(cluster_count));
    let strategy = spec();
    let mut seen: BTreeSet<String> = BTreeSet::new();
    for _ in 0..runner.config().cases {
        let spec = strategy.new_tree(&mut runner).unwrap().current();
        let assessment = spec.cluster().assess(spec.operation.clone());
        seen.extend(assessment.refusals().map(|f| f.check.clone()));
    }

    let missing: Vec<&str> = kwdb_scale_core::assess::catalogue()
        .iter()
        .filter(|check| check.severity(OperationKind::Replace) == Some(Severity::Refuse))
        .map(|check| check.name)
        .filter(|name| !NOT_COVERED.contains(name) && !seen.contains(*name))
        .collect();
    assert!(missing.is_empty(), "never refused by: {missing:?}");
}
