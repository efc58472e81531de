//! Start flags that a new node must share with the members.

use std::ops::RangeInclusive;
use std::time::Duration;

use kwdb_scale::core::assess::{Assessment, Severity, assess_with};
use kwdb_scale::core::execute::StopReason;
use kwdb_scale::core::fact::Fact;
use kwdb_scale::core::start_command::SharedFlags;
use kwdb_scale::core::topology::{Address, StartMode};
use kwdb_scale::sim::{SimHost, World};
use kwdb_scale::{Change, Cluster, Review};
use kwdb_scale_sim::model::{Config, TableSpec, ZoneTarget};

const PATIENCE: Duration = Duration::from_secs(600);

fn address(host: u16) -> Address {
    SimHost::numbered(host).address
}

fn set_flags(world: &World, host: u16, flags: &str) {
    let command = format!("kwbase start {flags}");
    let flags = SharedFlags::parse(&command.split_whitespace().collect::<Vec<_>>());
    world.cluster().set_start_flags(&address(host), flags.known().unwrap().clone());
}

struct StartFlags<'a> {
    of_members: &'a str,
    of_new_hosts: &'a str,
}

fn three_members(StartFlags { of_members, of_new_hosts }: StartFlags<'_>) -> World {
    let world = World::new(Config::default());
    (1..=3).for_each(|host| set_flags(&world, host, of_members));
    world.start_all(&StartMode::MultiReplica, (1..=3).map(SimHost::numbered).collect());
    for host in 4..=5 {
        set_flags(&world, host, of_new_hosts);
        world.add_host(SimHost::numbered(host));
    }
    world
}

fn findings_on_flags(assessment: &Assessment) -> Vec<(&str, Severity)> {
    let of_flags =
        assessment.findings.iter().filter(|f| f.check.contains("flags") || f.check.contains("raft"));
    of_flags.map(|f| (f.check.as_str(), f.severity)).collect()
}

#[tokio::test]
async fn start_flags_of_members_and_new_hosts_are_compared_by_value() {
    // Each case has two sets of flags. It does not matter which of them the members have. Without
    // `--max-offset`, a node uses 500 ms.
    let refused = Some(("host-flags", Severity::Refuse));
    let warned = Some(("host-raft-store", Severity::Warn));
    let accepted = None;
    for (one, other, expected) in [
        ("--max-offset=250ms", "", refused),
        ("--max-offset=250ms", "--max-offset=1s", refused),
        ("--max-offset=0.5s", "", accepted),
        ("--cluster-name=a", "", refused),
        ("--cluster-name=a", "--cluster-name=b", refused),
        ("--cluster-name=a", "--cluster-name a", accepted),
        ("--cluster-name=a --disable-cluster-name-verification", "--cluster-name=b", accepted),
        ("--use-raft-store", "", warned),
    ] {
        for (members, new) in [(one, other), (other, one)] {
            let world = three_members(StartFlags { of_members: members, of_new_hosts: new });
            let cluster = Cluster::simulated(&world);
            for change in [Change::add(["n4"]), Change::replace(["n3"], ["n4"])] {
                let assessment = cluster.review(change).await.unwrap().assessment;
                assert_eq!(
                    findings_on_flags(&assessment),
                    Vec::from_iter(expected),
                    "{members:?} and {new:?}"
                );
            }
        }
    }
}

#[tokio::test]
async fn unreadable_start_flags_refuse_and_unreported_ones_warn() {
    let world = three_members(StartFlags { of_members: "", of_new_hosts: "" });
    let cluster = Cluster::simulated(&world);
    let Review { request, mut observation, .. } = cluster.review(Change::add(["n4"])).await.unwrap();
    let details = cluster.details(&observation).await;

    let unreadable = Some(Fact::unknown("no access"));
    let unreported = None;
    for (flags, expected) in [
        (unreadable, ("host-flags", Severity::Refuse)),
        (unreported, ("host-flags-unreported", Severity::Warn)),
    ] {
        let Some(Fact::Known(host)) = observation.hosts.get_mut(&"n4".into()) else {
            panic!("n4 is unknown")
        };
        host.start_flags = flags;

        assert_eq!(
            findings_on_flags(&assess_with(&observation, &details, &request, cluster.policy())),
            [expected]
        );
    }
}

#[tokio::test]
async fn flags_that_change_after_the_preflight_stop_the_join() {
    let world =
        three_members(StartFlags { of_members: "--max-offset=250ms", of_new_hosts: "--max-offset=250ms" });
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan_within(Change::add(["n4", "n5"]), PATIENCE).await.unwrap();

    // While n4 starts, n5 falls back to the default of 500 ms.
    world.when(|c| c.listening(&address(4)), |c| c.set_start_flags(&address(5), SharedFlags::default()));

    let stopped = cluster.start(plan).await.unwrap().wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::GateClosed));
    assert!(stopped.to_string().contains("host n5 would start with --max-offset=500ms"), "{stopped}");
    assert!(!world.cluster().listening(&address(5)), "n5 must not have started");

    // n5 gets the members' value again, in another spelling.
    set_flags(&world, 5, "--max-offset=0.25s");
    let [unfinished] = cluster.unfinished().await.unwrap().try_into().unwrap();
    unfinished.resume().await.unwrap().wait().await.unwrap();
    assert!((1..=5).all(|host| world.cluster().listening(&address(host))));
}

#[test]
fn simulated_members_crash_when_a_node_with_another_max_offset_starts() {
    let world = three_members(StartFlags { of_members: "--max-offset=250ms", of_new_hosts: "" });

    // n4 has no flags, so it starts with the default offset of 500 ms.
    let start = SimHost::numbered(4).node_start(StartMode::MultiReplica, vec![address(1)]);
    world.cluster().start_node(start).unwrap();
    world.advance(Duration::from_secs(30));

    assert!((1..=3).all(|host| !world.cluster().listening(&address(host))));
}

fn create_table_with_constraint(world: &World, constraint: &str) {
    world
        .cluster()
        .create_table(TableSpec { partitions: vec!["p".into()], ..TableSpec::new("app", "kv", 20) })
        .unwrap();
    let partition_zone =
        ZoneTarget::Partition { database: "app".into(), table: "kv".into(), partition: "p".into() };
    world.cluster().configure_zone(partition_zone, Some(3), Some(constraint)).unwrap();
}

fn four_members_with_constrained_table(constraint: &str, hosts_with_ssd: RangeInclusive<u16>) -> World {
    let world = World::started(4);
    for host in hosts_with_ssd {
        world.cluster().set_attributes(&address(host), &["ssd"]);
    }
    create_table_with_constraint(&world, constraint);
    let time_to_settle = Duration::from_secs(600);
    world.advance(time_to_settle);
    world
}

#[tokio::test]
async fn removal_succeeds_if_three_remaining_members_satisfy_a_zone_constraint() {
    // `+` requires an attribute, and `-` forbids one. No host has `hdd`.
    for (constraint, hosts_with_ssd) in [("[+ssd]", 1..=4), ("[-hdd]", 2..=4)] {
        let world = four_members_with_constrained_table(constraint, hosts_with_ssd);
        let cluster = Cluster::simulated(&world);

        let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.expect(constraint);
        cluster.start(plan).await.unwrap().wait().await.unwrap();
    }
}

#[tokio::test]
async fn removal_is_refused_if_too_few_remaining_members_satisfy_a_zone_constraint() {
    let hosts_with_ssd = 2..=4;
    let world = four_members_with_constrained_table("[+ssd]", hosts_with_ssd);
    let cluster = Cluster::simulated(&world);

    // The table needs three members with an SSD, but only n2 and n3 would remain.
    let error = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap_err();

    assert!(error.to_string().contains("[+ssd]"), "{error}");
}

#[tokio::test]
async fn use_raft_store_is_refused_on_a_release_without_that_flag() {
    let plan_with_the_flag_on = async |version: &str| {
        let config = Config { version: version.into(), ..Config::default() };
        let world = World::started_with(config, StartMode::MultiReplica, 3);
        set_flags(&world, 4, "--use-raft-store");
        world.add_host(SimHost::numbered(4));

        Cluster::simulated(&world).plan_within(Change::add(["n4"]), PATIENCE).await
    };

    let error = plan_with_the_flag_on("V3.0.0").await.unwrap_err();
    assert!(error.to_string().contains("--use-raft-store, which V3.0.0 does not have"), "{error}");

    let _plan = plan_with_the_flag_on("V3.0.1").await.expect("V3.0.1 has the flag");
}
