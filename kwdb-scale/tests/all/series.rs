//! Changes of clusters with time-series tables.

use std::time::Duration;

use kwdb_scale::core::rows::RangeKind;
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, SimHost, TableSpec, World};
use kwdb_scale::{Change, Cluster, NodeId};

/// Returns a settled cluster with a spare host, and small time-series tables. KWDB creates five ranges for each.
fn with_tables(release: &str, nodes: u16, tables: u32) -> World {
    let world = World::started_with(Config::release(release), StartMode::MultiReplica, nodes);
    for table in 0..tables {
        let spec = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("ts", &format!("t{table}"), 5) };
        world.cluster().create_table(spec).unwrap();
    }
    world.add_host(SimHost::numbered(nodes + 1));
    world.advance(Duration::from_secs(1800));
    world
}

async fn removal_warns(world: &World, check: &str) -> bool {
    let plan = Cluster::simulated(world).plan(Change::remove(["n4"])).await.unwrap();
    plan.findings.iter().any(|finding| finding.check == check)
}

#[tokio::test]
async fn plan_warns_if_moves_would_double_rows() {
    for (tables, rule, warns) in [(1, "keep.experimental", true), (1, "override", false), (0, "keep", false)]
    {
        let world = with_tables("V3.2.1", 4, tables);
        world.cluster().set_setting("ts.dedup.rule", rule).unwrap();
        assert_eq!(removal_warns(&world, "ts-duplicates").await, warns, "{tables} tables, {rule}");
    }
}

#[tokio::test]
async fn plan_and_stall_advise_an_upgrade_before_v3_2() {
    for (release, advises) in [("V3.1.0", true), ("V3.2.0", false)] {
        let world = with_tables(release, 4, 2);
        assert_eq!(removal_warns(&world, "ts-release").await, advises);

        for node in 1..=3 {
            world.cluster().refuse_series(NodeId(node), true);
        }
        let cluster = Cluster::simulated(&world);
        let operation = cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap();
        operation.wait().await.unwrap_err();

        let end = format!("{:?}", operation.snapshot().end);
        assert_eq!(end.contains("upgrade to V3.2.0"), advises, "{end}");
    }
}
