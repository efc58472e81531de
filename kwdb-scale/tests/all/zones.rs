//! Changes of a cluster that has several nodes in each zone.

use std::time::Duration;

use kwdb_scale::core::forecast::{self, DiskUse, Forecast, Measured, Role};
use kwdb_scale::core::rows::Query;
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, SimHost, TableSpec, World};
use kwdb_scale::{Change, Cluster, Plan, ReviewRequest};

use crate::large::PATIENCE;

const RANGES: u32 = 120;
const TIME_TO_SETTLE: Duration = Duration::from_secs(3 * 3600);

/// One letter for the zone of each host. The hosts are numbered from n1, members first.
struct ZoneLetters<'a> {
    members: &'a str,
    spare: &'a str,
}

/// Returns a settled cluster with a table.
fn world_in_zones(ZoneLetters { members, spare }: ZoneLetters<'_>) -> World {
    let host = |(n, zone)| SimHost { locality: Some(format!("zone={zone}").into()), ..SimHost::numbered(n) };
    let mut hosts = (1..).zip(members.chars().chain(spare.chars())).map(host);
    let world = World::new(Config { store_capacity: 32 << 30, store_foreign: 0, ..Config::default() });
    world.start_all(&StartMode::MultiReplica, hosts.by_ref().take(members.len()).collect());
    hosts.for_each(|host| world.add_host(host));

    let table = TableSpec { bytes_per_range: 64 << 20, ..TableSpec::new("app", "kv", RANGES) };
    world.cluster().create_table(table).unwrap();
    world.advance(TIME_TO_SETTLE);
    world
}

fn measure_range_sizes(world: &World, gateway: &kwdb_scale::Address) -> Measured {
    let mut measured = Measured::default();
    measured.record(Query::Sizes, world.cluster().rows(gateway, &Query::Sizes).unwrap().rows);
    measured
}

/// `members` has one letter for the zone of each node, from node 1.
fn zone_of(disk: &DiskUse, members: &str) -> Option<char> {
    members.chars().nth(disk.node.unwrap().0 as usize - 1)
}

fn replicas(world: &World, host: &str) -> u64 {
    let node = world.node_on(host).unwrap();
    world.cluster().replica_count(node)
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_in_a_third_zone_gets_a_replica_of_every_range() {
    // Each letter is the zone of one host. KWDB spreads a range's three replicas over as many zones as it
    // can.
    let world = world_in_zones(ZoneLetters { members: "aabb", spare: "c" });
    let cluster = Cluster::simulated(&world);

    let plan = cluster.plan_within(Change::add(["n5"]), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
    world.advance(TIME_TO_SETTLE);

    let ranges = world.cluster().range_count() as u64;
    assert_eq!(replicas(&world, "n5"), ranges);
}

async fn forecast(cluster: &Cluster, change: Change) -> (Plan, Forecast) {
    let review = cluster.review(ReviewRequest::new(change).patience(PATIENCE)).await.unwrap();
    (review.plan.unwrap(), review.forecast.unwrap())
}

/// Runs each change, and compares the forecast disk usage with the real one, to within three percentage
/// points.
#[tokio::test]
#[ignore = "slow"]
async fn disk_forecast_accounts_for_zones() {
    // Each letter is the zone of one host: in "aabb", n1 and n2 are in zone a.
    for (members, spare, change) in [
        ("abcabc", "", Change::remove(["n6"])),
        ("abcabcab", "", Change::remove(["n7", "n8"])),
        ("aabb", "c", Change::add(["n5"])),
        ("abcabc", "a", Change::replace(["n6"], ["n7"])),
    ] {
        let world = world_in_zones(ZoneLetters { members, spare });
        let cluster = Cluster::simulated(&world);
        let (plan, forecast) = forecast(&cluster, change).await;

        cluster.start(plan).await.unwrap().wait().await.unwrap();
        world.advance(TIME_TO_SETTLE);
        let after = cluster.observe().await.unwrap();

        // Skip the zone that gains a node. KWDB balances the number of replicas, so bytes need not become
        // even there.
        let growing_zone = spare.chars().next();
        let is_compared = |disk: &DiskUse| disk.role == Role::Stays && zone_of(disk, members) != growing_zone;
        for disk in forecast.disks.iter().filter(|disk| is_compared(disk)) {
            let store = &after.nodes[&disk.node.unwrap()].stores.values().next().unwrap().status;
            let percent_used = 100 - 100 * store.available.unwrap() / store.capacity.unwrap();
            let error = percent_used.abs_diff(disk.after.into());
            assert!(error <= 3, "{members}+{spare}: {percent_used} %, not {disk:?}");
        }

        // The only node of a new zone receives all the bytes that move.
        let adds_a_zone = spare == "c";
        if adds_a_zone {
            let host = format!("n{}", members.len() + 1);
            let store = &after.nodes[&world.node_on(&host).unwrap()].stores.values().next().unwrap().status;
            let ratio = *forecast.bytes.known().unwrap() as f64 / store.used.unwrap() as f64;
            let roughly_equal = 0.8..1.25;
            assert!(roughly_equal.contains(&ratio), "{members}+{spare}: {ratio}");
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn plan_shows_members_per_zone_and_warns_if_a_zone_gains_a_majority_of_replicas() {
    let majority = "locality-majority";
    let moves = "locality-moves";
    let not_shown = None;

    // Each letter is the zone of one host. With only two zones left, one holds two of a range's three
    // replicas (`majority`). If a zone comes or goes, replicas move between zones (`moves`).
    for (members, spare, change, shown, other_findings) in [
        ("abcabc", "", Change::remove(["n6"]), Some("zone=c 2 → 1, zone=a 2 → 2, zone=b 2 → 2"), &[][..]),
        (
            "aaabbc",
            "",
            Change::remove(["n6"]),
            Some("zone=c 1 → 0, zone=a 3 → 3, zone=b 2 → 2"),
            &[majority, moves],
        ),
        // One of the two zones has a majority already.
        ("aaabbb", "", Change::remove(["n6"]), Some("zone=b 3 → 2, zone=a 3 → 3"), &[]),
        ("aabb", "c", Change::add(["n5"]), Some("zone=c 0 → 1, zone=a 2 → 2, zone=b 2 → 2"), &[moves]),
        // Zones are shown only if there are several, and one of them has several members.
        ("aaaa", "a", Change::add(["n5"]), not_shown, &[]),
        ("abcd", "e", Change::add(["n5"]), not_shown, &[]),
    ] {
        let world = world_in_zones(ZoneLetters { members, spare });
        let plan = Cluster::simulated(&world).plan_within(change, PATIENCE).await.unwrap();

        let message =
            |check: &str| plan.findings.iter().find(|it| it.check == check).map(|it| it.message.clone());
        assert_eq!(message("localities"), shown.map(|zones| format!("members of each zone: {zones}")));
        for check in [majority, moves] {
            assert_eq!(
                message(check).is_some(),
                other_findings.contains(&check),
                "{members}+{spare}: {plan}"
            );
        }

        // `regrowth` is the warning that a pause does not stop those moves.
        assert_eq!(plan.regrowth().is_some(), other_findings.contains(&moves));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn wait_for_balance_expects_each_node_to_get_its_share_of_its_zone() {
    // Each letter is the zone of one member. Every zone gets one replica of each range, so the nodes of the
    // small zone c rightly hold more than the others.
    for (members, host) in [("aabb", "n5"), ("aaabbbc", "n8")] {
        let world = world_in_zones(ZoneLetters { members, spare: "c" });
        let cluster = Cluster::simulated(&world);

        let plan = cluster.plan_within(Change::add([host]), PATIENCE).await.unwrap();
        let ending = cluster.start(plan).await.unwrap().wait().await.unwrap();

        let text = format!("{ending:?}");
        assert!(text.contains("balanced"), "{text}");
        assert!(!text.contains("not balanced"), "{text}");
        assert!(!text.contains("uneven"), "{text}");
    }
}

#[tokio::test]
async fn disk_forecast_does_not_add_the_logs_of_a_leaving_store_to_other_disks() {
    let world = world_in_zones(ZoneLetters { members: "abcabc", spare: "" });
    let cluster = Cluster::simulated(&world);
    let review = cluster.review(ReviewRequest::new(Change::remove(["n6"])).patience(PATIENCE)).await.unwrap();
    let without_logs = review.forecast.unwrap().fullest;

    // Imitate 8 GiB of logs on n6: its store uses more space, while its ranges keep their size. Logs do not
    // move, so the forecast for the fullest disk must stay the same.
    let mut observation = review.observation;
    let measured = measure_range_sizes(&world, &observation.gateway);
    for store in observation.nodes.get_mut(&world.node_on("n6").unwrap()).unwrap().stores.values_mut() {
        store.status.used = store.status.used.map(|used| used + (8 << 30));
    }

    let with_logs = forecast::forecast(&observation, &review.plan.unwrap(), Some(&measured)).fullest;
    let percent_with_logs = with_logs.known().unwrap().percent;
    let percent_without_logs = without_logs.known().unwrap().percent;
    let tolerance_in_points = 1;
    assert!(percent_with_logs.abs_diff(percent_without_logs) <= tolerance_in_points);
}

#[tokio::test]
async fn repair_warns_of_a_spare_in_another_zone_even_after_gossip_has_forgotten_the_node() {
    // n3 is in zone c, and is the last node there in the second and third cluster. The first spare is in zone
    // a, and the second in zone c.
    for (members, elsewhere, same_zone) in
        [("abcabc", "n7", "n8"), ("abcd", "n5", "n6"), ("abcab", "n6", "n7")]
    {
        let world = world_in_zones(ZoneLetters { members, spare: "ac" });
        let cluster = Cluster::simulated(&world);
        world.kill("n3");

        // Gossip forgets the dead node as the hours pass. `locality-kept` is the warning about the zone.
        for hours in [1, 2] {
            world.advance(Duration::from_secs(hours * 3600));
            for spare in [elsewhere, same_zone] {
                let plan = cluster.plan(Change::replace(["n3"], [spare]).gone()).await.unwrap();
                let warns = plan.findings.iter().any(|finding| finding.check == "locality-kept");
                assert_eq!(warns, spare == elsewhere, "{spare} for {members}, after {hours} more hours");
            }
        }
    }
}
