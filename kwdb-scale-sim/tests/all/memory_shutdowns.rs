//! A member that is told to stop during a count has not crashed, although it may exit without a drain.

use std::time::Duration;

use kwdb_scale_core::comparison::{Effort, Scope};
use kwdb_scale_core::observe::{Compare, survey};
use kwdb_scale_core::rows::{Query, RangeKind};
use kwdb_scale_core::topology::{NodeId, StartMode};
use kwdb_scale_sim::memory::{SimHost, World};
use kwdb_scale_sim::model::TableSpec;

/// Stops n2 during a comparison, and returns the members that are blamed. It was told to stop once before.
async fn blamed(is_requested: bool, downtime: Duration) -> Vec<NodeId> {
    let world = World::started(3);
    let (gateway, n2) = (SimHost::numbered(1).address, SimHost::numbered(2));
    let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("d", "t", 20) };
    world.cluster().create_table(table).unwrap();
    world.cluster().set_series_costs("d", "t", Duration::from_secs(1), Duration::ZERO).unwrap();
    assert!(world.cluster().stop_node_at_once(&n2.address) && world.restart("n2"));
    world.advance(Duration::from_secs(60));

    let start = n2.node_start(StartMode::MultiReplica, vec![gateway.clone()]);
    let stop_at = world.now() + Duration::from_secs(10);
    world.at(stop_at, move |model| {
        assert!(if is_requested {
            model.stop_node_at_once(&n2.address)
        } else {
            model.kill_node(&n2.address)
        });
    });
    world.at(stop_at + downtime, move |model| assert!(model.start_node(start).is_ok()));

    let ports = world.ports();
    let queries = vec![Query::Cluster, Query::Liveness, Query::Nodes, Query::Stores, Query::Ranges];
    let observation = survey(&*ports.facts, &gateway, queries).await.unwrap();
    let compare = Compare {
        ports: &ports,
        control: Box::pin(std::future::ready(ports.control.clone())),
        effort: Effort::Full,
        earlier: None,
        doubted: &[],
        scope: Scope::All,
        on_progress: &mut |_, _| {},
    };
    compare.run(&observation).await.crashes.iter().map(|crash| crash.node).collect()
}

#[tokio::test(start_paused = true)]
async fn member_is_blamed_only_if_its_process_has_received_no_signal() {
    for downtime in [Duration::from_secs(5), Duration::from_secs(600)] {
        assert_eq!(blamed(true, downtime).await, [], "{downtime:?}");
        assert_eq!(blamed(false, downtime).await, [NodeId(2)], "{downtime:?}");
    }
}
