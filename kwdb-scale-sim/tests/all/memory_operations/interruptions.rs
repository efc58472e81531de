//! A scale-in finishes despite lost answers, hanging queries and crashes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use kwdb_scale_core::execute::{Advance, End, Operation, Ports, Progress};
use kwdb_scale_core::ports::{FactSource, Journal as _, PortError, PortErrorKind, async_trait};
use kwdb_scale_core::rows::{Answer, Query};
use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_sim::memory::{Call, Fault, Faulty, MemJournal, Which};

use super::{address, plan_and_run, scale_in, settled_cluster, try_plan};
use crate::crashing::run_until_crash;
use crate::property::sweep;

#[tokio::test]
async fn scale_in_finishes_if_the_answer_to_mark_or_stop_is_lost() {
    for call in [Call::Mark, Call::Stop] {
        let world = settled_cluster(4);
        let ports = world.ports();
        // The first such call takes effect, but returns an error. `control` marks, and `lifecycle` stops.
        let lost = Fault::LoseAnswer(PortErrorKind::ConnectionLost);
        let control = Faulty::new(&world, ports.control.clone()).with(call, Which::Nth(1), lost.clone());
        let lifecycle = Faulty::new(&world, ports.lifecycle.clone()).with(call, Which::Nth(1), lost);
        let ports = Ports { control: Arc::new(control), lifecycle: Arc::new(lifecycle), ..ports };

        let journal = ports.journal.clone();
        // The operation may either carry on by itself or need one resume.
        let end = match plan_and_run(&world, ports, scale_in(&[4])).await {
            End::Stopped(_) => {
                let ports = Ports { journal, ..world.ports() };
                Operation::resume(ports).await.unwrap().run().await
            }
            end => end,
        };

        assert!(matches!(end, End::Done(_)), "{call:?}: {end:?}");
        assert!(!world.cluster().listening(&address(4)), "{call:?}");
        assert_eq!(world.cluster().replica_count(NodeId(4)), 0);
    }
}

/// A source whose first gateway stops answering after some queries, as if its process were frozen.
#[derive(Debug)]
struct HangingGateway {
    inner: Arc<dyn FactSource>,
    hangs_after_queries: usize,
    asked: AtomicUsize,
}

#[async_trait]
impl FactSource for HangingGateway {
    fn seeds(&self) -> Vec<Address> {
        self.inner.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        // Do not hang on scans: they have their own deadline, which the source enforces.
        let scans = matches!(query, Query::Ranges | Query::ReplicaCounts(_));
        if *gateway == address(1)
            && !scans
            && self.asked.fetch_add(1, Ordering::SeqCst) >= self.hangs_after_queries
        {
            std::future::pending::<()>().await;
        }
        self.inner.fetch(gateway, query).await
    }
}

/// Node 1 stops answering queries, earlier or later in the removal of node 5. The other members still answer.
#[tokio::test(start_paused = true)]
async fn scale_in_finishes_although_one_gateway_hangs() {
    for hangs_after_queries in [20, 60] {
        let world = settled_cluster(5);
        let ports = world.ports();
        let facts = Arc::new(HangingGateway {
            inner: ports.facts.clone(),
            hangs_after_queries,
            asked: AtomicUsize::new(0),
        });

        let end = plan_and_run(&world, Ports { facts: facts.clone(), ..ports }, scale_in(&[5])).await;

        assert!(matches!(end, End::Done(_)), "{end:?}");
        assert!(facts.asked.load(Ordering::SeqCst) > hangs_after_queries, "node 1 must have begun to hang");
        assert!(!world.cluster().listening(&address(5)));
    }
}

#[tokio::test]
async fn resume_after_a_crash_at_any_record() {
    let initial_world = settled_cluster(4);

    // A run without a crash counts the records.
    let world = initial_world.fork();
    let journal = MemJournal::default();
    let ports = Ports { journal: Arc::new(journal.clone()), ..world.ports() };
    assert!(matches!(plan_and_run(&world, ports, scale_in(&[4])).await, End::Done(_)));
    let records = journal.records().await.unwrap().len();

    for written in sweep(1..records) {
        let world = initial_world.fork();
        let plan = try_plan(&world, &world.ports(), scale_in(&[4])).await.unwrap();
        let journal = run_until_crash(&world, plan, written).await;

        let ports = Ports { journal: Arc::new(journal), ..world.ports() };
        let end = Operation::resume(ports).await.unwrap().run().await;
        assert!(matches!(end, End::Done(_)), "after record {written} of {records}: {end:?}");
        assert_eq!(world.cluster().replica_count(NodeId(4)), 0);
        assert!(!world.cluster().listening(&address(4)));
    }
}

/// Advances to the next progress event, and returns the remaining and the total number of replicas.
async fn next_count(operation: &mut Operation) -> (u64, u64) {
    let mut events = operation.events();
    loop {
        while let Some(event) = events.next().now_or_never().flatten() {
            if let Progress::Replicas { left, of, .. } = event {
                return (left, of);
            }
        }
        let went_on = operation.advance(Duration::from_secs(1)).await;
        assert!(!matches!(went_on, Advance::Ended(_)), "{went_on:?}");
    }
}

/// Progress says how many replicas are left of a total. After a resume, the total must still be that of the
/// first run, and not the number that was left.
#[tokio::test]
async fn progress_keeps_its_total_after_a_resume() {
    let world = settled_cluster(5);
    let ports = world.ports();
    let journal = ports.journal.clone();
    let plan = try_plan(&world, &ports, scale_in(&[5])).await.unwrap_or_else(|refusal| panic!("{refusal}"));
    let mut operation = Operation::begin(plan, ports).await.unwrap();

    // Interrupt the operation when half of the replicas have moved.
    let (mut left, total) = next_count(&mut operation).await;
    while left * 2 > total {
        (left, _) = next_count(&mut operation).await;
    }

    drop(operation);
    let mut operation = Operation::resume(Ports { journal, ..world.ports() }).await.unwrap();

    let (left_after, total_after) = next_count(&mut operation).await;
    assert!(left_after <= left, "{left_after} left after {left}");
    assert_eq!(total_after, total);
}
