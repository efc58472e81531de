//! The contract of a `DecommissionControl`.

use std::time::Duration;

use kwdb_scale_core::ports::{
    Clock, DecommissionControl, DecommissionStatus, FactSource, Gateway, PortErrorKind,
};
use kwdb_scale_core::rows::{LivenessRow, Query, Rows, StoreRow};
use kwdb_scale_core::topology::{Address, NodeId, StoreId};

use super::wait::{assert_kind, expect_error, expect_ok, fetch_liveness, fetch_rows, wait_on_clock};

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
const UNKNOWN_NODE: NodeId = NodeId(999_999);
const DEADLINE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Eq, PartialEq)]
enum Mark {
    Set,
    Cleared,
}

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
pub async fn decommission_control(fixture: &ControlFixture<'_>) {
    empty_list_is_refused(fixture).await;
    unknown_node_is_refused(fixture).await;
    closed_port_is_unreachable(fixture).await;
    assert_none_marked_except(fixture, &[]).await;

    status_only_reports_the_mark(fixture, &fixture.leaving[..1], Mark::Cleared).await;
    assert_none_marked_except(fixture, &[]).await;

    // Mark the nodes, and recommission them before many replicas have moved.
    mark_affects_only_the_named_nodes(fixture).await;
    mark_can_be_repeated(fixture).await;
    recommission_can_be_repeated(fixture).await;

    replica_counts_fall_to_zero(fixture).await;
    recommission_affects_only_the_named_nodes(fixture).await;
}

/// Checks that marking a node of a `start-single-replica` cluster fails with `SingleReplica`. The fixture's
/// second node is not used.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn decommission_control_single_replica(fixture: &ControlFixture<'_>) {
    let marked = fixture.control.mark(&fixture.via, &fixture.leaving[..1], DEADLINE).await;
    let error = expect_error("marking on a single-replica cluster", marked);
    assert_kind(&error, PortErrorKind::SingleReplica);
    assert_none_marked_except(fixture, &[]).await;
}

async fn empty_list_is_refused(fixture: &ControlFixture<'_>) {
    // To the server an empty list means the gateway itself.
    let errors = [
        expect_error("marking nobody", fixture.control.mark(&fixture.via, &[], DEADLINE).await),
        expect_error(
            "recommissioning nobody",
            fixture.control.recommission(&fixture.via, &[], DEADLINE).await,
        ),
    ];
    for error in errors {
        assert_kind(&error, PortErrorKind::Config);
    }
}

async fn unknown_node_is_refused(fixture: &ControlFixture<'_>) {
    let errors = [
        expect_error(
            "marking an unknown node",
            fixture.control.mark(&fixture.via, &[UNKNOWN_NODE], DEADLINE).await,
        ),
        expect_error(
            "recommissioning one",
            fixture.control.recommission(&fixture.via, &[UNKNOWN_NODE], DEADLINE).await,
        ),
    ];
    for error in errors {
        assert_kind(&error, PortErrorKind::UnknownNode);
    }
}

async fn closed_port_is_unreachable(fixture: &ControlFixture<'_>) {
    let nobody = Gateway {
        address: fixture.nobody.clone(),
        sql_address: fixture.nobody.clone(),
        ..fixture.via.clone()
    };
    let errors = [
        expect_error(
            "marking through nobody",
            fixture.control.mark(&nobody, &fixture.leaving, DEADLINE).await,
        ),
        expect_error(
            "recommissioning",
            fixture.control.recommission(&nobody, &fixture.leaving, DEADLINE).await,
        ),
    ];
    for error in errors {
        assert_kind(&error, PortErrorKind::Unreachable);
    }
}

async fn mark_affects_only_the_named_nodes(fixture: &ControlFixture<'_>) {
    let marked =
        expect_ok("marking two nodes", fixture.control.mark(&fixture.via, &fixture.leaving, DEADLINE).await);
    assert_statuses(&fixture.leaving, &marked, Mark::Set);
    assert!(
        marked.iter().all(|status| status.is_live && !status.draining),
        "they live and serve: {marked:?}"
    );

    wait_for_mark(fixture, &fixture.leaving, Mark::Set).await;
    assert_none_marked_except(fixture, &fixture.leaving).await;
}

/// Expects that both leaving nodes are already marked, and marks the first again.
async fn mark_can_be_repeated(fixture: &ControlFixture<'_>) {
    let first = &fixture.leaving[..1];
    let marked = expect_ok("marking again", fixture.control.mark(&fixture.via, first, DEADLINE).await);
    assert_statuses(first, &marked, Mark::Set);
    status_only_reports_the_mark(fixture, &fixture.leaving, Mark::Set).await;
}

async fn recommission_can_be_repeated(fixture: &ControlFixture<'_>) {
    for _ in 0..2 {
        let cleared = fixture.control.recommission(&fixture.via, &fixture.leaving, DEADLINE).await;
        assert_statuses(&fixture.leaving, &expect_ok("recommissioning, and again", cleared), Mark::Cleared);
    }

    wait_for_mark(fixture, &fixture.leaving, Mark::Cleared).await;
    status_only_reports_the_mark(fixture, &fixture.leaving, Mark::Cleared).await;
}

/// Expects that both leaving nodes are marked, and recommissions one after the other.
async fn recommission_affects_only_the_named_nodes(fixture: &ControlFixture<'_>) {
    let (first, second) = fixture.leaving.split_at(1);

    let cleared =
        expect_ok("clearing one", fixture.control.recommission(&fixture.via, first, DEADLINE).await);
    assert_statuses(first, &cleared, Mark::Cleared);
    wait_for_mark(fixture, first, Mark::Cleared).await;
    wait_for_mark(fixture, second, Mark::Set).await;

    expect_ok("clearing the other", fixture.control.recommission(&fixture.via, second, DEADLINE).await);
    wait_for_mark(fixture, &fixture.leaving, Mark::Cleared).await;
}

fn assert_statuses(asked: &[NodeId], found: &[DecommissionStatus], mark: Mark) {
    let mut ids: Vec<NodeId> = found.iter().map(|status| status.node).collect();
    ids.sort();
    let mut expected = asked.to_vec();
    expected.sort();
    assert_eq!(ids, expected, "the answer is about the nodes that were named");

    let is_set = mark == Mark::Set;
    assert!(found.iter().all(|status| status.decommissioning == is_set), "the bit is {is_set}: {found:?}");
}

async fn wait_for_mark(fixture: &ControlFixture<'_>, nodes: &[NodeId], mark: Mark) {
    let gateway = &fixture.via.sql_address;
    let is_set = mark == Mark::Set;

    wait_on_clock(
        fixture.clock,
        &format!("{gateway} hears that the bit of {nodes:?} is {is_set}"),
        async || {
            let mut rows = fetch_liveness(fixture.facts, gateway).await;
            rows.retain(|row| row.decommissioning == Some(is_set));
            let all_show_it = nodes.iter().all(|node| rows.iter().any(|row| row.node_id == *node));
            all_show_it.then_some(())
        },
    )
    .await;
}

async fn assert_none_marked_except(fixture: &ControlFixture<'_>, allowed: &[NodeId]) {
    let rows = fetch_liveness(fixture.facts, &fixture.via.sql_address).await;
    let others =
        rows.iter().filter(|row| !allowed.contains(&row.node_id) && row.decommissioning != Some(false));
    assert_eq!(others.collect::<Vec<_>>(), Vec::<&LivenessRow>::new(), "nobody else");
}

/// Checks that `status`, if implemented, reports the expected mark and does not set one.
async fn status_only_reports_the_mark(fixture: &ControlFixture<'_>, nodes: &[NodeId], mark: Mark) {
    let found = expect_ok("asking the status", fixture.control.status(&fixture.via, nodes, DEADLINE).await);
    if let Some(found) = found {
        assert_statuses(nodes, &found, mark);
        // Asking for the status must not have marked any node.
        if mark == Mark::Cleared {
            assert_none_marked_except(fixture, &[]).await;
        }
    }
}

/// Marks the nodes and waits until both `mark` and the SQL rows show them empty. `mark` must never report
/// fewer replicas than the rows.
async fn replica_counts_fall_to_zero(fixture: &ControlFixture<'_>) {
    let via = &fixture.via.sql_address;
    let Rows::Stores(stores) = fetch_rows(fixture.facts, via, &Query::Stores).await else { panic!("stores") };
    let stores = fixture.leaving.map(|node| stores_of(node, &stores));

    let mut most_replicas = 0;
    wait_on_clock(fixture.clock, "the nodes are empty", async || {
        // Replicas move during the call, so count those of each leaving node before and after it.
        let before = [count_replicas(fixture, &stores[0]).await, count_replicas(fixture, &stores[1]).await];
        let marked =
            expect_ok("marking", fixture.control.mark(&fixture.via, &fixture.leaving, DEADLINE).await);
        let after = [count_replicas(fixture, &stores[0]).await, count_replicas(fixture, &stores[1]).await];

        assert_statuses(&fixture.leaving, &marked, Mark::Set);
        for (index, node) in fixture.leaving.iter().enumerate() {
            assert_reports_at_least(&marked, *node, before[index].min(after[index]));
        }

        most_replicas = most_replicas.max(before[0] + before[1]);
        let rows_show_empty = after == [0, 0];
        let mark_shows_empty = marked.iter().all(|status| status.replicas == 0);
        (rows_show_empty && mark_shows_empty).then_some(())
    })
    .await;
    // The check proves nothing if the nodes were empty from the start.
    assert!(most_replicas > 0, "there was nothing to drain, so nothing was shown");
}

fn stores_of(node: NodeId, stores: &[StoreRow]) -> Vec<StoreId> {
    stores.iter().filter(|store| store.node_id == node).map(|store| store.store_id).collect()
}

async fn count_replicas(fixture: &ControlFixture<'_>, stores: &[StoreId]) -> u64 {
    let query = Query::ReplicaCounts(stores.to_vec());
    let answer = fetch_rows(fixture.facts, &fixture.via.sql_address, &query).await;
    let Rows::ReplicaCounts(counts) = answer else { panic!("replica counts") };
    counts.iter().map(|count| count.replicas).sum()
}

/// Asserts that `statuses` give `node` no fewer replicas than the SQL rows do.
///
/// They may give it more. The server counts every replica of a descriptor, but `ranges_no_leases` omits those
/// that a joint configuration is about to remove (V3.2.1 lists full and incoming voters, and learners).
fn assert_reports_at_least(statuses: &[DecommissionStatus], node: NodeId, in_rows: u64) {
    let reported = statuses.iter().find(|status| status.node == node).map(|status| status.replicas);
    assert!(
        reported.is_some_and(|replicas| replicas >= in_rows),
        "{node}: the rows name it {in_rows} times or more, the answer is {reported:?}"
    );
}
