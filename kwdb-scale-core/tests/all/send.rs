//! Compile-time test that operations and their futures are `Send`, so that a service can spawn them on a
//! multi-threaded runtime.

use std::time::Duration;

use kwdb_scale_core::execute::{Cancel, ExecuteError, Operation, Ports};
use kwdb_scale_core::observe::{ObserveOptions, observe};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{FactSource, NodeLifecycle};

fn assert_spawnable<T: Send + 'static>(_: T) {}
fn assert_send<T: Send>(_: T) {}

#[test]
fn operations_can_be_spawned() {
    // `tokio::spawn` needs futures that are `Send`. The closures are never called: the test is that they
    // compile.
    let _run = |mut operation: Operation| {
        assert_spawnable(operation.events());
        assert_spawnable(operation.canceller());
        assert_spawnable(async move { operation.run().await });
    };

    let _advance = |operation: &mut Operation| assert_send(operation.advance(Duration::from_secs(1)));

    let _begin = |plan: Plan, ports: Ports| {
        assert_spawnable(async move {
            let mut operation = Operation::begin(plan, ports).await?;
            Ok::<_, ExecuteError>(operation.run().await)
        });
    };

    let _undo = |ports: Ports| {
        assert_spawnable(async move {
            let mut operation = Operation::resume(ports).await?;
            operation.canceller().cancel(Cancel::Undo);
            Ok::<_, ExecuteError>(operation.run().await)
        });
    };

    let _observe = |facts: &dyn FactSource, hosts: &dyn NodeLifecycle, options: &ObserveOptions| {
        assert_send(observe(facts, Some(hosts), options));
    };
}
