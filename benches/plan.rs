//! Measures the steps from rows to a plan: parsing, building the observation, checking and planning.

use std::collections::BTreeMap;
use std::hint::black_box;

use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use kwdb_scale_benches::{address, place_randomly, replies, rows, server_time};
use kwdb_scale_core::assess::assess_with;
use kwdb_scale_core::assess::details::Details;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::forecast::forecast;
use kwdb_scale_core::host_facts::{StoreContent, StoreFacts};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::plan_with;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::HostFacts;
use kwdb_scale_core::request::{Goal, Inventory, InventoryHost, NodeRef, Options, Request};
use kwdb_scale_core::rows::Query;
use kwdb_scale_core::statement;
use kwdb_scale_core::topology::{HostName, NodeId};

/// Cluster sizes, as numbers of nodes and ranges.
const SIZES: [(u32, u64); 4] = [(10, 1_000), (100, 10_000), (100, 100_000), (1_000, 1_000_000)];

fn parsing(c: &mut Criterion) {
    let mut group = c.benchmark_group("parse ranges");
    for ranges in [62, 5_000] {
        let (columns, cells) =
            statement::encode(&Query::Ranges, &rows(&Query::Ranges, 5, ranges), server_time());
        group.bench_with_input(BenchmarkId::from_parameter(ranges), &cells, |b, cells| {
            b.iter(|| statement::parse(&Query::Ranges, &address(1), columns, black_box(cells)));
        });
    }
    group.finish();
}

fn request(nodes: u32) -> (Request, BTreeMap<HostName, Fact<HostFacts>>) {
    let mut inventory = Inventory::default();
    let mut hosts = BTreeMap::new();
    for n in 1..=nodes {
        let name = HostName::new(format!("h{n}"));
        inventory.hosts.insert(
            name.clone(),
            InventoryHost { address: address(n), sql_address: None, brpc_address: None },
        );
        let mut facts = HostFacts::new(name.clone(), false);
        facts.build = Fact::Known("V3.2.1".into());
        facts.listening = Fact::Known(vec![address(n)]);
        facts.can_authenticate = Fact::Known(true);
        hosts.insert(name, Fact::Known(facts));
    }
    let operation = Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(nodes)), NodeRef::Id(NodeId(nodes - 1))] };
    (Request { operation, inventory, options: Options::default() }, hosts)
}

/// Returns the details of a cluster without streams and clients.
fn quiet_details() -> Details {
    let mut details = Details::default();
    details.queried.start_flags = Fact::Known(Vec::new());
    details.queried.streams = Fact::Known(Vec::new());
    details.queried.connections = Fact::Known(Vec::new());
    details
}

fn planning(c: &mut Criterion) {
    let policy = Policy::default();
    let details = quiet_details();
    for (nodes, ranges) in SIZES {
        let mut group = c.benchmark_group(format!("{nodes} nodes {ranges} ranges"));
        if ranges > 100_000 {
            group.sample_size(10);
        }
        let replies = replies(nodes, ranges);
        let (request, hosts) = request(nodes);
        group.bench_function("observe", |b| {
            b.iter(|| Observation::build(&address(1), black_box(&replies), hosts.clone()));
        });
        let observation = Observation::build(&address(1), &replies, hosts.clone());
        group.bench_function("assess", |b| {
            b.iter(|| assess_with(black_box(&observation), &details, &request, &policy))
        });
        assert!(
            plan_with(&observation, &details, &request, &policy).is_ok(),
            "the cluster is healthy, so there is a plan"
        );
        group.bench_function("plan", |b| {
            b.iter(|| plan_with(black_box(&observation), &details, &request, &policy))
        });
        group.finish();
    }
}

fn zones(c: &mut Criterion) {
    let (nodes, ranges, policy) = (1_000, 1_000_000, Policy::default());
    let details = quiet_details();
    let mut group = c.benchmark_group("random placement");
    group.sample_size(10);
    for (name, has_zones) in [("no zones", false), ("three zones", true)] {
        let mut replies = replies(nodes, ranges);
        place_randomly(&mut replies, nodes, has_zones);
        let (request, hosts) = request(nodes);
        let observation = Observation::build(&address(1), &replies, hosts);
        drop(replies);
        let run = || {
            plan_with(black_box(&observation), &details, &request, &policy)
                .map(|plan| forecast(&observation, &plan, None))
        };
        assert!(run().is_ok(), "the cluster is healthy, so there is a plan");
        group.bench_function(name, |b| b.iter(|| run().is_ok()));
    }
    group.finish();
}

/// The time should grow no faster than the number of rounds.
fn rounds(c: &mut Criterion) {
    let (nodes, ranges, policy) = (100, 10_000, Policy::default());
    let details = quiet_details();
    let mut replies = replies(nodes, ranges);
    place_randomly(&mut replies, nodes, true);

    let mut group = c.benchmark_group("rounds");
    group.sample_size(10);
    for rounds in [1, 5, 10, 30] {
        let (mut request, mut hosts) = request(nodes + rounds);
        let new = Vec::from_iter((nodes + 1..=nodes + rounds).map(|n| HostName::new(format!("h{n}"))));
        for (index, name) in new.iter().enumerate() {
            hosts.insert(name.clone(), Fact::Known(free_host(name, index % 3)));
        }
        let leaving = (1..=rounds).map(|n| NodeRef::Id(NodeId(n))).collect();
        request.operation = Goal::ReplaceOneByOne { nodes: leaving, hosts: new };

        let observation = Observation::build(&address(1), &replies, hosts);
        let run = || plan_with(black_box(&observation), &details, &request, &policy);
        assert_eq!(run().err(), None, "the cluster is healthy, so there is a plan");
        group.bench_function(BenchmarkId::from_parameter(rounds), |b| b.iter(run));
    }
    group.finish();
}

fn free_host(name: &HostName, zone: usize) -> HostFacts {
    let mut facts = HostFacts::new(name.clone(), false);
    facts.build = Fact::Known("V3.2.1".into());
    facts.stores = vec![StoreFacts::new("/data", Fact::Known(StoreContent::Absent))];
    facts.listening = Fact::Known(Vec::new());
    facts.can_authenticate = Fact::Known(true);
    facts.placement.get_or_insert_default().locality = format!("zone=z{zone}").into();
    facts
}

criterion_group!(benches, parsing, planning, zones, rounds);
criterion_main!(benches);
