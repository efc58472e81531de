//! An operation waits for slow copies of ranges, and stops if they keep failing.

use std::sync::Arc;
use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale_core::execute::{End, Operation, Ports, StopReason};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::NodeId;
use kwdb_scale_sim::memory::{SimHost, World};
use kwdb_scale_sim::model::{TableSpec, ZoneTarget};

use super::{expect_stopped, run_to_done, scale_in, scale_out, try_plan};
use crate::model_support::{allow_time_series_copies_to, fail_time_series_copies_to, set_replication_factor};

fn with_large_ranges(kind: RangeKind, ranges: u32, seconds: u64) -> World {
    let world = World::started(5);
    let rate = world.cluster().config().timings.snapshot_bytes_per_second;
    let table = TableSpec { kind, bytes_per_range: rate * seconds, ..TableSpec::new("app", "large", ranges) };
    world.cluster().create_table(table).unwrap();
    world.advance(Duration::from_hours(1));
    world
}

/// Copying one range takes longer than the stall timeout of 25 minutes, as with time-series ranges that are
/// no longer split. The operation must finish anyway.
#[tokio::test]
#[ignore = "slow"]
async fn long_running_copy_is_not_a_stall() {
    let ranges = 5;
    let seconds_per_copy = 1600;

    for kind in [RangeKind::Relational, RangeKind::TimeSeries] {
        let world = with_large_ranges(kind, ranges, seconds_per_copy);

        let began = world.now();
        run_to_done(&world, scale_in(&[5])).await;
        assert!(
            world.now().duration_since(began) > SignedDuration::from_mins(30),
            "the copies must outlast the timeout for this test to mean anything"
        );
    }
}

/// Each copy fails after all data has been sent, as with a full time-series disk. KWDB keeps restarting it,
/// so learners come and go.
#[tokio::test]
#[ignore = "slow"]
async fn repeatedly_failing_copy_is_a_stall() {
    let ranges = 2;
    let seconds_per_copy = 200;
    let world = with_large_ranges(RangeKind::TimeSeries, ranges, seconds_per_copy);
    let remaining_nodes = [1, 2, 3, 4];
    fail_time_series_copies_to(&mut world.cluster(), &remaining_nodes);

    let began = world.now();
    let ports = world.ports();
    let journal = Arc::clone(&ports.journal);
    let request = scale_in(&[5]);
    let plan = try_plan(&world, &ports, request).await.unwrap_or_else(|refusal| panic!("{refusal}"));
    // Use the default deadline of a day, so that only the stall detection can end the operation.
    let plan = Plan { policy: Policy::default(), ..plan };
    let stopped = expect_stopped(Operation::begin(plan, ports).await.unwrap().run().await);
    let took = world.now().duration_since(began);

    assert_eq!(stopped.reason, StopReason::Stalled, "{stopped:?}");
    assert!(took < SignedDuration::from_hours(3), "it must stop long before the deadline: {took:#}");
    // The message begins "KWDB begins to copy r<range id> and fails".
    assert!(stopped.message.contains("KWDB begins to copy r"), "{stopped:?}");
    assert!(stopped.message.contains("and fails"), "{stopped:?}");
    assert!(stopped.next[0].contains("time-series directories"), "{stopped:?}");

    // Once the disks have space again, a resume finishes.
    allow_time_series_copies_to(&mut world.cluster(), &remaining_nodes);
    let ports = Ports { journal, ..world.ports() };
    let end = Operation::resume(ports).await.unwrap().run().await;
    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert_eq!(world.cluster().replica_count(NodeId(5)), 0);
}

/// The table is configured for five replicas, but has only three until the fifth node joins. Copying the
/// others takes longer than the 15 minutes that a join may normally take, and the scale-out must keep
/// waiting.
#[tokio::test]
#[ignore = "slow"]
async fn join_waits_as_long_as_ranges_are_being_copied() {
    let world = World::started(4);
    let rate = world.cluster().config().timings.snapshot_bytes_per_second;
    let seconds_per_copy = 200;
    let table = TableSpec { bytes_per_range: rate * seconds_per_copy, ..TableSpec::new("app", "large", 12) };
    world.cluster().create_table(table).unwrap();
    set_replication_factor(&mut world.cluster(), ZoneTarget::Database("app".into()), 5);
    let time_to_settle = Duration::from_hours(4);
    world.advance(time_to_settle);
    world.add_host(SimHost::numbered(5));

    let began = world.now();
    run_to_done(&world, scale_out(&["n5"])).await;

    assert!(
        world.now().duration_since(began) > SignedDuration::from_mins(17),
        "the copies must outlast the timeout for this test to mean anything"
    );
    assert_eq!(world.cluster().under_replicated(), 0);
}
