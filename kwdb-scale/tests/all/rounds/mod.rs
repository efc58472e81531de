//! The states between the rounds of a one-by-one replacement.
#![allow(clippy::indexing_slicing, reason = "tests")]

mod random;
mod site;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kwdb_scale::core::ports::Ports;
use kwdb_scale::sim::{Call, Fault, Faulty, SimHost, Which, World};
use kwdb_scale::{Change, ClusterBuilder, Finding, HostName, Severity};
use site::{GIB, Machine, Site, in_zones, one_by_one};

use crate::large::PATIENCE;

const ONE_IN_EACH_ZONE: Option<&str> = Some("{+zone=a: 1, +zone=b: 1, +zone=c: 1}");

fn names(hosts: &[HostName]) -> String {
    Vec::from_iter(hosts.iter().map(HostName::as_str)).join(" ")
}

async fn findings(site: &Site, change: &Change, check: &str) -> Vec<Finding> {
    site.assess(change).await.findings.into_iter().filter(|finding| finding.check == check).collect()
}

#[tokio::test]
async fn each_round_gets_the_hosts_of_the_zones_that_leave_in_it() {
    let all = [1, 2, 3];
    for (members, spares, leaving, batch, order) in [
        ("abc", "cab", &all[..], 1, "n5 n6 n4"),
        ("abc", "cba", &all, 2, "n5 n6 n4"),
        // Zones that do not matter leave the order as it is.
        ("aaa", "aaa", &all, 1, "n4 n5 n6"),
        ("abc", "fed", &all, 1, "n4 n5 n6"),
        // Zone a has no host, and one of zone c would double that zone.
        ("abc", "cbd", &[1, 2], 1, "n6 n5 n4"),
        ("abcd", "cb", &all, 1, "n5 n6"),
    ] {
        let site = Site::new(&in_zones(members), &in_zones(spares), None);
        let hosts = Vec::from_iter((members.len() as u16 + 1..).take(spares.len()));

        let assessment = site.assess(&one_by_one(leaving, &hosts, batch)).await;

        assert_eq!(names(&assessment.change.add), order, "{members} and {spares}");
    }
}

#[tokio::test]
async fn all_zones_keep_a_node_in_every_round_whatever_is_typed() {
    let site = Site::new(&in_zones("abc"), &in_zones("cab"), ONE_IN_EACH_ZONE);

    for change in [one_by_one(&[3, 1, 2], &[4, 5, 6], 1), Change::members(["n4", "n5", "n6"]).one_by_one()] {
        let site = site.fork().await;
        let plan = site.cluster.plan_within(change.clone(), PATIENCE).await.unwrap();
        assert!(
            plan.to_string().contains("round 1: host n5 joins at zone=a; node 1 leaves at zone=a"),
            "{plan}"
        );

        site.carry_out(change).await.unwrap();
    }
}

#[tokio::test]
async fn plan_keeps_its_order_even_if_another_would_be_chosen_now() {
    let site = Site::new(&in_zones("abc"), &in_zones("abc"), None);
    let change = one_by_one(&[1, 2, 3], &[4, 5, 6], 1).accept("locality-majority");
    let plan = site.cluster.plan_within(change, PATIENCE).await.unwrap();
    for (number, zone) in [(4, "zone=b"), (5, "zone=a")] {
        site.world.add_host(SimHost { locality: Some(zone.to_owned().into()), ..SimHost::numbered(number) });
    }

    site.cluster.start(plan).await.unwrap().wait().await.unwrap();

    assert!(site.world.node_on("n4") < site.world.node_on("n5"));
}

#[tokio::test]
async fn finding_of_a_round_has_its_usual_name_and_severity_and_names_the_round() {
    let site = Site::new(&in_zones("abc"), &in_zones("aab"), None);
    let change = one_by_one(&[1, 3], &[4, 5, 6], 1);
    let found = findings(&site, &change, "locality-majority").await;
    assert!(
        found.iter().any(|finding| finding.message.starts_with("expected in round 2 of 3: ")),
        "{found:#?}"
    );
    assert!(found.iter().all(|finding| finding.severity == Severity::Refuse));

    let accepted = findings(&site, &change.accept("locality-majority"), "locality-majority").await;
    assert_eq!(
        Vec::from_iter(accepted.iter().map(|finding| finding.severity)),
        vec![Severity::Warn; found.len()]
    );

    let site = Site::new(&in_zones("abc"), &in_zones("ad"), ONE_IN_EACH_ZONE);
    let found = findings(&site, &one_by_one(&[1, 2], &[4, 5], 1), "constraints-block").await;
    assert!(
        found.iter().any(|finding| finding.message.starts_with("expected in round 2 of 2: ")),
        "{found:#?}"
    );
    assert!(found.iter().all(|finding| finding.severity == Severity::Refuse));
}

/// Six nodes share the data at the end, but n4 must take all of it in the first round.
#[tokio::test]
async fn disk_that_suffices_only_at_the_end_is_refused() {
    let mut spares = in_zones("aaaaaa");
    spares[0] = Machine { zone: 'a', disk: 3 * GIB };
    let site = Site::new(&in_zones("aaa"), &spares, None);
    let hosts = [4, 5, 6, 7, 8, 9];

    let found = findings(&site, &one_by_one(&[1, 2, 3], &hosts, 1), "disk-projected").await;

    assert_eq!(found[0].severity, Severity::Refuse, "{found:#?}");
    assert!(found[0].message.starts_with("expected in round 1 of 6: "), "{found:#?}");
    assert!(found.iter().all(|finding| !finding.message.contains("node 4")), "{found:#?}");
}

#[tokio::test]
async fn constraint_that_leaves_a_table_two_zones_is_found() {
    let site = Site::new(&in_zones("aabc"), &in_zones("e"), Some("[-zone=e]"));

    let found = findings(&site, &Change::replace(["n4"], ["n5"]), "locality-majority").await;

    assert!(found[0].message.starts_with("8 of "), "{found:#?}");
}

#[tokio::test]
async fn batch_that_leaves_too_few_old_members_gets_a_cure_that_works() {
    let site = Site::new(&in_zones("abc"), &in_zones("abc"), None);

    let found = findings(&site, &one_by_one(&[1, 2, 3], &[4, 5, 6], 2), "two-gateways").await;

    assert!(found[0].cure.as_ref().unwrap().contains("a smaller --batch"), "{found:#?}");
    assert_eq!(findings(&site, &one_by_one(&[1, 2, 3], &[4, 5, 6], 1), "two-gateways").await, []);
}

#[tokio::test]
async fn rounds_cost_no_query() {
    let mut queries = Vec::new();
    for batch in [1, 3] {
        let world = World::started(6);
        (7..=12).for_each(|number| world.add_host(SimHost::numbered(number)));
        world.advance(std::time::Duration::from_secs(600));
        let count = Arc::new(AtomicUsize::new(0));
        let counter = count.clone();
        let tally = Fault::Falsify(Arc::new(move |_, _| _ = counter.fetch_add(1, Ordering::Relaxed)));
        let facts =
            Arc::new(Faulty::new(&world, Arc::new(world.facts())).with(Call::Fetch, Which::All, tally));
        let builder =
            ClusterBuilder::simulated(&world).ports(move |ports| Ports { facts: facts.clone(), ..ports });

        let change = one_by_one(&[1, 2, 3, 4, 5, 6], &[7, 8, 9, 10, 11, 12], batch);
        drop(builder.build().await.unwrap().plan(change).await.unwrap());
        queries.push(count.load(Ordering::Relaxed));
    }

    assert!(queries[0] > 0 && queries[0] == queries[1], "{queries:?}");
}
