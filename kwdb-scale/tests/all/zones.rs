//! Changes of a cluster that has several nodes in each zone.

use std::time::Duration;

use kwdb_scale::core::forecast::{self, DiskUse, Forecast, Measured, Role};
use kwdb_scale::core::observation::Observation;
use kwdb_scale::core::rows::Query;
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, SimHost, TableSpec, World};
use kwdb_scale::{Change, Cluster, Plan, ReviewRequest};

use crate::large::PATIENCE;
use crate::property::sweep;

const RANGES: u32 = 120;
const TIME_TO_SETTLE: Duration = Duration::from_hours(3);

/// One letter for the zone of each host. The hosts are numbered from n1, members first.
#[derive(Clone, Copy)]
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

/// Runs a change. Returns its forecast, and the cluster as it is once it has settled.
async fn forecast_and_outcome(world: &World, change: Change) -> (Forecast, Observation) {
    let cluster = Cluster::simulated(world);
    let (plan, forecast) = forecast(&cluster, change).await;

    cluster.start(plan).await.unwrap().wait().await.unwrap();
    world.advance(TIME_TO_SETTLE);
    (forecast, cluster.observe().await.unwrap())
}

#[track_caller]
fn assert_disk_usage_is_within_three_points(
    forecast: &Forecast,
    after: &Observation,
    zones: ZoneLetters<'_>,
) {
    let ZoneLetters { members, spare } = zones;

    // Skip the zone that gains a node. KWDB balances the number of replicas, so bytes need not become
    // even there.
    let growing_zone = spare.chars().next();
    let is_compared = |disk: &DiskUse| disk.role == Role::Stays && zone_of(disk, members) != growing_zone;
    for disk in forecast.disks.iter().filter(|disk| is_compared(disk)) {
        let node = after.nodes.get(&disk.node.unwrap()).unwrap();
        let store = &node.stores.values().next().unwrap().status;
        let percent_used = 100 - 100 * store.available.unwrap() / store.capacity.unwrap();
        let error = percent_used.abs_diff(disk.after.into());
        assert!(error <= 3, "{members}+{spare}: {percent_used} %, not {disk:?}");
    }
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
        ("abcabc", "a", Change::replace(["n6"], ["n7"])),
    ] {
        let zones = ZoneLetters { members, spare };

        let (forecast, after) = forecast_and_outcome(&world_in_zones(zones), change).await;

        assert_disk_usage_is_within_three_points(&forecast, &after, zones);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn forecast_accounts_for_a_new_zone() {
    // Each letter is the zone of one host.
    let zones = ZoneLetters { members: "aabb", spare: "c" };
    let world = world_in_zones(zones);

    let (forecast, after) = forecast_and_outcome(&world, Change::add(["n5"])).await;

    assert_disk_usage_is_within_three_points(&forecast, &after, zones);

    // The only node of a new zone receives all the bytes that move.
    let store = &after.nodes[&world.node_on("n5").unwrap()].stores.values().next().unwrap().status;
    let ratio = *forecast.bytes.known().unwrap() as f64 / store.used.unwrap() as f64;
    let roughly_equal = 0.8..1.25;
    assert!(roughly_equal.contains(&ratio), "{ratio}");
}

async fn plan_in_zones(zones: ZoneLetters<'_>, change: Change) -> Plan {
    Cluster::simulated(&world_in_zones(zones)).plan_within(change, PATIENCE).await.unwrap()
}

fn message_of<'a>(plan: &'a Plan, check: &str) -> Option<&'a str> {
    plan.findings.iter().find(|it| it.check == check).map(|it| it.message.as_str())
}

#[track_caller]
fn assert_shows_members_per_zone(plan: &Plan, zones: &str) {
    assert_eq!(message_of(plan, "localities").unwrap(), format!("members of each zone: {zones}"));
}

fn warns_of_a_majority_in_one_zone(plan: &Plan) -> bool {
    message_of(plan, "locality-majority").is_some()
}

#[track_caller]
fn announces_moves_between_zones(plan: &Plan) -> bool {
    let announces = message_of(plan, "locality-moves").is_some();

    // `regrowth` is the warning that a pause does not stop those moves.
    assert_eq!(plan.regrowth().is_some(), announces, "{plan}");
    announces
}

#[tokio::test]
#[ignore = "slow"]
async fn plan_that_keeps_all_zones_only_shows_their_members() {
    // Each letter is the zone of one host.
    for (members, shown) in [
        ("abcabc", "zone=c 2 → 1, zone=a 2 → 2, zone=b 2 → 2"),
        // One of the two zones has a majority of each range's replicas already.
        ("aaabbb", "zone=b 3 → 2, zone=a 3 → 3"),
    ] {
        let plan = plan_in_zones(ZoneLetters { members, spare: "" }, Change::remove(["n6"])).await;

        assert_shows_members_per_zone(&plan, shown);
        assert!(!warns_of_a_majority_in_one_zone(&plan), "{plan}");
        assert!(!announces_moves_between_zones(&plan), "{plan}");
    }
}

#[tokio::test]
async fn removal_of_the_third_zone_is_refused_unless_a_majority_in_one_zone_is_accepted() {
    // Each letter is the zone of one host. With two zones left, one holds two of a range's three replicas.
    let cluster = Cluster::simulated(&world_in_zones(ZoneLetters { members: "aaabbc", spare: "" }));
    let change = Change::remove(["n6"]);

    let refused = cluster.plan_within(change.clone(), PATIENCE).await.unwrap_err();
    assert!(refused.to_string().contains("add --accept locality-majority"), "{refused}");

    let plan = cluster.plan_within(change.accept("locality-majority"), PATIENCE).await.unwrap();

    assert_shows_members_per_zone(&plan, "zone=c 1 → 0, zone=a 3 → 3, zone=b 2 → 2");
    assert!(warns_of_a_majority_in_one_zone(&plan), "{plan}");
    assert!(announces_moves_between_zones(&plan), "{plan}");
}

#[tokio::test]
#[ignore = "slow"]
async fn plan_that_adds_a_third_zone_announces_moves_between_zones() {
    // Each letter is the zone of one host.
    let plan = plan_in_zones(ZoneLetters { members: "aabb", spare: "c" }, Change::add(["n5"])).await;

    assert_shows_members_per_zone(&plan, "zone=c 0 → 1, zone=a 2 → 2, zone=b 2 → 2");
    assert!(!warns_of_a_majority_in_one_zone(&plan), "{plan}");
    assert!(announces_moves_between_zones(&plan), "{plan}");
}

#[tokio::test]
#[ignore = "slow"]
async fn plan_says_nothing_of_zones_if_all_nodes_share_one_or_each_has_its_own() {
    // Each letter is the zone of one host.
    for (members, spare) in [("aaaa", "a"), ("abcd", "e")] {
        let plan = plan_in_zones(ZoneLetters { members, spare }, Change::add(["n5"])).await;

        assert_eq!(message_of(&plan, "localities"), None);
        assert!(!warns_of_a_majority_in_one_zone(&plan), "{plan}");
        assert!(!announces_moves_between_zones(&plan), "{plan}");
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

async fn replacement_of_n3_warns_of_the_zone(cluster: &Cluster, spare: &str) -> bool {
    let plan = cluster.plan(Change::replace(["n3"], [spare]).gone()).await.unwrap();
    message_of(&plan, "locality-kept").is_some()
}

#[tokio::test]
async fn repair_warns_of_a_spare_in_another_zone_even_after_gossip_has_forgotten_the_node() {
    // Each letter is the zone of one host, so n3 is always in zone c.
    for (members, spare_in_a, spare_in_c) in
        sweep([("abcabc", "n7", "n8"), ("abcd", "n5", "n6"), ("abcab", "n6", "n7")])
    {
        let world = world_in_zones(ZoneLetters { members, spare: "ac" });
        let cluster = Cluster::simulated(&world);
        world.kill("n3");

        // Gossip forgets the dead node as the hours pass.
        for hours in [1, 2] {
            world.advance(Duration::from_secs(hours * 3600));

            let case = format!("{members}, after {hours} more hours");
            assert!(replacement_of_n3_warns_of_the_zone(&cluster, spare_in_a).await, "{case}");
            assert!(!replacement_of_n3_warns_of_the_zone(&cluster, spare_in_c).await, "{case}");
        }
    }
}
