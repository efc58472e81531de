//! The contract of a `DecommissionControl`.

use std::time::Duration;

use kwdb_scale_core::ports::{
    Clock, DecommissionControl, DecommissionStatus, FactSource, Gateway, PortErrorKind,
};
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::{Address, NodeId, StoreId};

use super::wait::{bits, fails, in_time, liveness, must, rows};

/// A healthy multi-replica cluster with two nodes that can be decommissioned.
#[derive(Debug)]
pub struct ControlFixture<'a> {
    /// The implementation under test.
    pub control: &'a dyn DecommissionControl,
    /// Independent access to the same cluster, used to verify the results.
    pub facts: &'a dyn FactSource,
    /// The clock that the cluster runs on.
    pub clock: &'a dyn Clock,
    /// A remaining node, through which the calls are made.
    pub via: Gateway,
    /// Two nodes to decommission. The remaining nodes must be enough to hold every range.
    pub leaving: [NodeId; 2],
    /// A loopback address at which nothing listens.
    pub nobody: Address,
}

/// A node id that no test cluster has.
const NO_NODE: NodeId = NodeId(999_999);
const DEADLINE: Duration = Duration::from_secs(60);

/// Checks the contract of a `DecommissionControl` on a multi-replica cluster.
///
/// * An empty list of nodes fails with `Config`, an unknown id with `UnknownNode`, and a gateway that does
///   not listen with `Unreachable`.
/// * One call can mark or recommission several nodes, and can be repeated.
/// * The reported replica counts follow the meta ranges down to zero.
/// * `status`, if implemented, changes nothing.
///
/// The two nodes are emptied during the test and recommissioned at the end.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn decommission_control(f: &ControlFixture<'_>) {
    refusals(f).await;
    let one = [f.leaving[0]];
    status(f, &one, false).await;
    none_is_marked(f, &[]).await;

    // Mark the nodes, and recommission them before many replicas have moved.
    let marked = must("marking two nodes", f.control.mark(&f.via, &f.leaving, DEADLINE).await);
    answered(&f.leaving, &marked, true);
    assert!(marked.iter().all(|s| s.is_live && !s.draining), "they live and serve: {marked:?}");
    seen(f, &f.leaving, true).await;
    none_is_marked(f, &f.leaving).await;
    answered(&one, &must("marking again", f.control.mark(&f.via, &one, DEADLINE).await), true);
    status(f, &f.leaving, true).await;
    for _ in 0..2 {
        let cleared = f.control.recommission(&f.via, &f.leaving, DEADLINE).await;
        answered(&f.leaving, &must("recommissioning, and again", cleared), false);
    }
    seen(f, &f.leaving, false).await;
    status(f, &f.leaving, false).await;

    drained(f).await;
    answered(&one, &must("clearing one", f.control.recommission(&f.via, &one, DEADLINE).await), false);
    seen(f, &one, false).await;
    seen(f, &f.leaving[1..], true).await;
    must("clearing the other", f.control.recommission(&f.via, &f.leaving[1..], DEADLINE).await);
    seen(f, &f.leaving, false).await;
}

/// Checks that marking a node of a `start-single-replica` cluster fails with `SingleReplica`. The fixture's
/// second node is not used.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn decommission_control_single_replica(f: &ControlFixture<'_>) {
    let marked = f.control.mark(&f.via, &f.leaving[..1], DEADLINE).await;
    let error = fails("marking on a single-replica cluster", marked);
    assert_eq!(error.kind(), PortErrorKind::SingleReplica, "{}", error.chain());
    none_is_marked(f, &[]).await;
}

async fn refusals(f: &ControlFixture<'_>) {
    // To the server an empty list means the gateway itself.
    let empty = [
        fails("marking nobody", f.control.mark(&f.via, &[], DEADLINE).await),
        fails("recommissioning nobody", f.control.recommission(&f.via, &[], DEADLINE).await),
    ];
    for error in empty {
        assert_eq!(error.kind(), PortErrorKind::Config, "{}", error.chain());
    }
    let unknown = [
        fails("marking an unknown node", f.control.mark(&f.via, &[NO_NODE], DEADLINE).await),
        fails("recommissioning one", f.control.recommission(&f.via, &[NO_NODE], DEADLINE).await),
    ];
    for error in unknown {
        assert_eq!(error.kind(), PortErrorKind::UnknownNode, "{}", error.chain());
    }
    let nobody = Gateway { address: f.nobody.clone(), sql_address: f.nobody.clone(), ..f.via.clone() };
    let closed = [
        fails("marking through nobody", f.control.mark(&nobody, &f.leaving, DEADLINE).await),
        fails("recommissioning", f.control.recommission(&nobody, &f.leaving, DEADLINE).await),
    ];
    for error in closed {
        assert_eq!(error.kind(), PortErrorKind::Unreachable, "{}", error.chain());
    }
    none_is_marked(f, &[]).await;
}

/// Asserts that `found` has exactly one entry for each node in `asked`, with `decommissioning` equal to
/// `bit`.
fn answered(asked: &[NodeId], found: &[DecommissionStatus], bit: bool) {
    let mut ids: Vec<NodeId> = found.iter().map(|s| s.node).collect();
    ids.sort();
    let mut expected = asked.to_vec();
    expected.sort();
    assert_eq!(ids, expected, "the answer is about the nodes that were named");
    assert!(found.iter().all(|s| s.decommissioning == bit), "the bit is {bit}: {found:?}");
}

async fn seen(f: &ControlFixture<'_>, nodes: &[NodeId], bit: bool) {
    bits(f.clock, f.facts, &f.via.sql_address, nodes, bit).await;
}

/// Asserts that no node outside `but` is marked as decommissioning.
async fn none_is_marked(f: &ControlFixture<'_>, but: &[NodeId]) {
    let rows = liveness(f.facts, &f.via.sql_address).await;
    let others = rows.iter().filter(|r| !but.contains(&r.node_id) && r.decommissioning != Some(false));
    assert_eq!(others.collect::<Vec<_>>(), Vec::<&kwdb_scale_core::rows::LivenessRow>::new(), "nobody else");
}

/// Checks that `status`, if implemented, reports the expected mark and does not set one.
async fn status(f: &ControlFixture<'_>, nodes: &[NodeId], bit: bool) {
    let found = must("asking the status", f.control.status(&f.via, nodes, DEADLINE).await);
    if let Some(found) = found {
        answered(nodes, &found, bit);
        if !bit {
            none_is_marked(f, &[]).await;
        }
    }
}

/// Marks the nodes and waits until both `mark` and the SQL rows show them empty. `mark` must never report
/// fewer replicas than the rows.
async fn drained(f: &ControlFixture<'_>) {
    let via = &f.via.sql_address;
    let Rows::Stores(stores) = rows(f.facts, via, &Query::Stores).await else { panic!("stores") };
    let of = |node: NodeId| stores.iter().filter(move |s| s.node_id == node).map(|s| s.store_id).collect();
    let stores: [Vec<StoreId>; 2] = f.leaving.map(of);
    let count = async |stores: &[StoreId]| {
        let query = Query::ReplicaCounts(stores.to_vec());
        let Rows::ReplicaCounts(found) = rows(f.facts, via, &query).await else { panic!("replica counts") };
        found.iter().map(|r| r.replicas).sum::<u64>()
    };
    let mut most = 0;
    in_time(f.clock, "the nodes are empty", async || {
        let before = [count(&stores[0]).await, count(&stores[1]).await];
        let marked = must("marking", f.control.mark(&f.via, &f.leaving, DEADLINE).await);
        let after = [count(&stores[0]).await, count(&stores[1]).await];
        answered(&f.leaving, &marked, true);
        for (i, node) in f.leaving.iter().enumerate() {
            let said = marked.iter().find(|s| s.node == *node).map(|s| s.replicas);
            // The server counts every replica of a descriptor. `ranges_no_leases` omits those that a joint
            // configuration is about to remove (V3.2.1 lists full and incoming voters, and learners). So
            // `mark` may report more replicas than the rows, but never fewer.
            let least = before[i].min(after[i]);
            assert!(
                said.is_some_and(|s| s >= least),
                "{node}: the rows name it {least} times or more, the answer is {said:?}"
            );
        }
        most = most.max(before[0] + before[1]);
        (after == [0, 0] && marked.iter().all(|s| s.replicas == 0)).then_some(())
    })
    .await;
    assert!(most > 0, "there was nothing to drain, so nothing was shown");
}
