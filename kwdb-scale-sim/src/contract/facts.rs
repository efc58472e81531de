//! The contract of a `FactSource`.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Mutex;

use kwdb_scale_core::ports::{Clock, FactSource, PortErrorKind};
use kwdb_scale_core::rows::{Answer, Query, RangeRow, ReplicaCountRow, Rows};
use kwdb_scale_core::topology::{Address, NodeId, RangeId, StoreId};

use super::wait::{
    assert_kind, expect_error, expect_ok, fetch_liveness, fetch_nodes, fetch_ranges, fetch_rows,
    wait_on_clock,
};

/// A function that kills the node at the given gateway address.
pub type KillNode<'a> = Box<dyn FnOnce(&Address) + Send + 'a>;

/// A healthy cluster and a `FactSource` that queries it.
pub struct FactsFixture<'a> {
    /// The implementation under test.
    pub source: &'a dyn FactSource,
    /// SQL addresses of at least two live nodes.
    pub gateways: Vec<Address>,
    /// A loopback address at which nothing listens.
    pub nobody: Address,
    /// The clock that the cluster runs on.
    pub clock: &'a dyn Clock,
    /// Kills the last gateway's node permanently. The cluster must keep working without it. With `None`, the
    /// checks of a dead gateway are skipped.
    pub kill: Mutex<Option<KillNode<'a>>>,
}

impl fmt::Debug for FactsFixture<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FactsFixture")
            .field("source", &self.source)
            .field("gateways", &self.gateways)
            .finish()
    }
}

const UNKNOWN_STORE: StoreId = StoreId(2_000_000_000);
const UNKNOWN_RANGE: RangeId = RangeId(9_000_000_000);

/// Checks the contract of a `FactSource`.
///
/// * Every query is answered by the requested gateway, with that server's time and the matching kind of rows.
/// * Replica counts and lists of ranges agree with `Query::Ranges`.
/// * NULL and absent values stay unknown.
/// * A gateway that does not listen fails with `Unreachable`.
/// * Queries through a dead node fail, and the other nodes keep its liveness row.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn fact_source(fixture: &FactsFixture<'_>) {
    assert!(fixture.gateways.len() >= 2, "the suite needs two gateways");
    assert!(!fixture.source.seeds().is_empty(), "a source has at least one seed");

    let mut clusters = BTreeSet::new();
    let mut answering_nodes = BTreeSet::new();
    for gateway in &fixture.gateways {
        let stores = fetch_store_ids(fixture, gateway).await;
        for query in queries_to_check(stores) {
            let answer = expect_ok(
                &format!("{query:?} through {gateway}"),
                fixture.source.fetch(gateway, &query).await,
            );
            answer_fits_the_query(&query, &answer, gateway);
            if let Rows::Cluster(row) = &answer.rows {
                clusters.insert(row.cluster_id.clone());
                assert!(answering_nodes.insert(row.gateway_node), "{gateway} answers for another: {row:?}");
                gateway_lists_itself_as_live(fixture, gateway, row.gateway_node).await;
            }
        }

        server_time_advances(fixture, gateway).await;
        range_queries_agree(fixture, gateway).await;
        unknown_stays_unknown(fixture, gateway).await;
    }
    assert_eq!(clusters.len(), 1, "all gateways are of one cluster: {clusters:?}");

    closed_port_is_unreachable(fixture).await;
    dead_gateway_fails_but_stays_listed(fixture).await;
}

/// Returns the queries that every source must answer. Those that take a list also appear with an empty one.
fn queries_to_check(stores: Vec<StoreId>) -> Vec<Query> {
    vec![
        Query::Cluster,
        Query::Liveness,
        Query::Nodes,
        Query::Stores,
        Query::Ranges,
        Query::ReplicaCounts(stores.clone()),
        Query::ReplicaCounts(Vec::new()),
        Query::RangesOn { stores, limit: 3 },
        Query::RangesOn { stores: Vec::new(), limit: 3 },
        Query::LeasesOf(vec![RangeId(1), UNKNOWN_RANGE]),
        Query::LeasesOf(Vec::new()),
        Query::Zones,
        Query::Jobs,
        Query::Settings(vec!["server.time_until_store_dead".to_owned()]),
        Query::Settings(Vec::new()),
    ]
}

/// Asserts that the answer names its gateway, has the query's kind of rows, and is empty only if it may be.
fn answer_fits_the_query(query: &Query, answer: &Answer, gateway: &Address) {
    assert_eq!(&answer.gateway, gateway, "the answer names who gave it");
    let fits = match (query, &answer.rows) {
        (Query::Cluster, Rows::Cluster(_)) | (Query::Jobs, Rows::Jobs(_)) => true,
        (Query::Liveness, Rows::Liveness(rows)) => !rows.is_empty(),
        (Query::Nodes, Rows::Nodes(rows)) => !rows.is_empty(),
        (Query::Stores, Rows::Stores(rows)) => !rows.is_empty(),
        (Query::Ranges, Rows::Ranges(rows)) => !rows.is_empty(),
        (Query::RangesOn { stores, .. }, Rows::Ranges(rows)) => rows.is_empty() == stores.is_empty(),
        (Query::LeasesOf(ranges), Rows::Leases(rows)) => rows.is_empty() == ranges.is_empty(),
        (Query::ReplicaCounts(stores), Rows::ReplicaCounts(rows)) => rows.len() == stores.len(),
        (Query::Zones, Rows::Zones(rows)) => !rows.is_empty(),
        (Query::Settings(names), Rows::Settings(rows)) => rows.len() == names.len(),
        _ => false,
    };
    assert!(fits, "{query:?} through {gateway} was answered with {:?}", answer.rows);
}

/// Checks that node ids are unique, and that the gateway lists itself as live at the address that was
/// queried.
async fn gateway_lists_itself_as_live(fixture: &FactsFixture<'_>, gateway: &Address, gateway_node: NodeId) {
    let answer = expect_ok("liveness", fixture.source.fetch(gateway, &Query::Liveness).await);
    let Rows::Liveness(liveness_rows) = &answer.rows else { panic!("{answer:?}") };
    let ids: BTreeSet<NodeId> = liveness_rows.iter().map(|row| row.node_id).collect();
    assert_eq!(ids.len(), liveness_rows.len(), "each node has one liveness row: {liveness_rows:?}");

    let row = liveness_rows
        .iter()
        .find(|row| row.node_id == gateway_node)
        .unwrap_or_else(|| panic!("{gateway} lacks itself: {liveness_rows:?}"));
    assert!(
        row.expiration.is_some_and(|expiration| expiration > answer.server_time),
        "{gateway} answers, so by its own time {} it is live: {row:?}",
        answer.server_time
    );

    let nodes = fetch_nodes(fixture.source, gateway).await;
    let row = nodes
        .iter()
        .find(|node| node.node_id == gateway_node)
        .unwrap_or_else(|| panic!("{gateway} lacks itself: {nodes:?}"));
    assert_eq!(row.sql_address.as_ref(), Some(gateway), "{row:?}");
}

async fn fetch_store_ids(fixture: &FactsFixture<'_>, gateway: &Address) -> Vec<StoreId> {
    let Rows::Stores(stores) = fetch_rows(fixture.source, gateway, &Query::Stores).await else {
        panic!("stores")
    };
    let ids: BTreeSet<StoreId> = stores.iter().map(|store| store.store_id).collect();
    assert_eq!(ids.len(), stores.len(), "each store has one row: {stores:?}");
    ids.into_iter().collect()
}

async fn server_time_advances(fixture: &FactsFixture<'_>, gateway: &Address) {
    let server_time =
        async || expect_ok("liveness", fixture.source.fetch(gateway, &Query::Liveness).await).server_time;
    let first = server_time().await;
    wait_on_clock(fixture.clock, "the server's time moves", async || {
        let next = server_time().await;
        assert!(next >= first, "the time of {gateway} went back from {first} to {next}");
        (next > first).then_some(())
    })
    .await;
}

fn is_on_store(range: &RangeRow, store: StoreId) -> bool {
    range.replicas.contains(&store) || range.learners.contains(&store)
}

/// The answers to the queries about ranges, all read while no range moved.
struct RangeAnswers {
    ranges: Vec<RangeRow>,
    replica_counts: Rows,
    all_on_first_store: Rows,
    two_on_first_store: Rows,
    on_unknown_store: Rows,
    leases_of_first_two_ranges: Rows,
}

/// Checks that the queries for replica counts, ranges on stores and leases agree with `Ranges`. Retries if a
/// range moves between the queries.
async fn range_queries_agree(fixture: &FactsFixture<'_>, gateway: &Address) {
    let mut stores = fetch_store_ids(fixture, gateway).await;
    // A store that does not exist must be counted too, with zero replicas.
    stores.push(UNKNOWN_STORE);
    let answers = wait_on_clock(fixture.clock, "two readings of the ranges agree", async || {
        ask_about_ranges(fixture.source, gateway, &stores).await
    })
    .await;

    each_range_has_one_row_and_a_replica(&answers.ranges);
    replica_counts_match_the_ranges(&answers, &stores);
    ranges_on_a_store_come_lowest_id_first(&answers, stores[0]);
    leases_are_listed_for_named_ranges_that_exist(&answers);
}

/// Runs every query about ranges. Returns `None` if a range moved meanwhile.
async fn ask_about_ranges(
    source: &dyn FactSource,
    gateway: &Address,
    stores: &[StoreId],
) -> Option<RangeAnswers> {
    let before = fetch_ranges(source, gateway).await;

    // Each list also has an id that does not exist, which must add no row.
    let first_store = vec![stores[0], UNKNOWN_STORE];
    let first_two_ranges = before.iter().take(2).map(|range| range.range_id).chain([UNKNOWN_RANGE]).collect();
    let ask = async |query: Query| fetch_rows(source, gateway, &query).await;
    let answers = RangeAnswers {
        ranges: before,
        replica_counts: ask(Query::ReplicaCounts(stores.to_vec())).await,
        all_on_first_store: ask(Query::RangesOn { stores: first_store.clone(), limit: 1_000_000 }).await,
        two_on_first_store: ask(Query::RangesOn { stores: first_store, limit: 2 }).await,
        on_unknown_store: ask(Query::RangesOn { stores: vec![UNKNOWN_STORE], limit: 2 }).await,
        leases_of_first_two_ranges: ask(Query::LeasesOf(first_two_ranges)).await,
    };

    let after = fetch_ranges(source, gateway).await;
    (after == answers.ranges).then_some(answers)
}

fn ranges_on(ranges: &[RangeRow], store: StoreId) -> Vec<RangeRow> {
    let mut found: Vec<_> = ranges.iter().filter(|range| is_on_store(range, store)).cloned().collect();
    found.sort_by_key(|range| range.range_id);
    found
}

fn each_range_has_one_row_and_a_replica(ranges: &[RangeRow]) {
    let ids: BTreeSet<_> = ranges.iter().map(|range| range.range_id).collect();
    assert_eq!(ids.len(), ranges.len(), "each range has one row");
    assert!(ranges.iter().all(|range| !range.replicas.is_empty()), "each range has a replica: {ranges:?}");
}

/// Checks that each store's count equals the number of listed ranges on it. A store without any range must
/// have a row with zero.
fn replica_counts_match_the_ranges(answers: &RangeAnswers, stores: &[StoreId]) {
    let Rows::ReplicaCounts(mut counts) = answers.replica_counts.clone() else { panic!("replica counts") };
    counts.sort_by_key(|count| count.store_id);

    let mut expected = Vec::new();
    for &store_id in stores {
        let replicas = ranges_on(&answers.ranges, store_id).len() as u64;
        expected.push(ReplicaCountRow { store_id, replicas });
    }
    assert_eq!(counts, expected, "every store asked about has its count, one that nothing names zero");
}

/// Checks the three answers to `Query::RangesOn` against the full list of ranges: all ranges on `store`, the
/// same with a limit of two, and those on an unknown store.
fn ranges_on_a_store_come_lowest_id_first(answers: &RangeAnswers, store: StoreId) {
    // The stores that `ask_about_ranges` has named in the query.
    let asked = [store, UNKNOWN_STORE];
    let all = ranges_on(&answers.ranges, store);

    // Under a limit, a range that is being copied takes precedence.
    let mut first_two = all.clone();
    first_two.sort_by_key(|range| range.learners.is_empty());
    first_two.truncate(2);
    first_two.sort_by_key(|range| range.range_id);

    assert_eq!(answers.all_on_first_store, Rows::Ranges(all), "the ranges on {asked:?}, lowest id first");
    assert_eq!(
        answers.two_on_first_store,
        Rows::Ranges(first_two),
        "two of them, with learners or the lowest ids"
    );
    assert_eq!(
        answers.on_unknown_store,
        Rows::Ranges(Vec::new()),
        "no range is on a store that is not there"
    );
}

/// Checks the leases of the first two ranges and of an unknown one. Lease queries skip a range with a
/// learner.
fn leases_are_listed_for_named_ranges_that_exist(answers: &RangeAnswers) {
    let Rows::Leases(leases) = &answers.leases_of_first_two_ranges else { panic!("leases") };
    let listed: BTreeSet<_> = leases.iter().map(|lease| lease.range_id).collect();

    let without_learners = answers.ranges.iter().take(2).filter(|range| range.learners.is_empty());
    let expected: BTreeSet<_> = without_learners.map(|range| range.range_id).collect();
    assert_eq!(listed, expected, "the leases of the ranges that were named and are there");
}

/// Checks that a NULL becomes `None` rather than an empty string or a number, and that an unknown setting has
/// no row.
async fn unknown_stays_unknown(fixture: &FactsFixture<'_>, gateway: &Address) {
    unknown_setting_has_no_row(fixture, gateway).await;
    default_zone_names_no_table(fixture, gateway).await;
    first_range_names_no_table(fixture, gateway).await;
    node_rows_have_no_empty_strings(fixture, gateway).await;
}

async fn unknown_setting_has_no_row(fixture: &FactsFixture<'_>, gateway: &Address) {
    let names = vec!["kwdb_scale.no_such_setting".to_owned(), "server.time_until_store_dead".to_owned()];
    let Rows::Settings(found) = fetch_rows(fixture.source, gateway, &Query::Settings(names)).await else {
        panic!("settings")
    };

    let listed: Vec<_> = found.iter().map(|setting| setting.name.as_str()).collect();
    assert_eq!(listed, ["server.time_until_store_dead"], "only what the server knows");
    assert!(!found[0].value.is_empty(), "a known setting has a value");
}

async fn default_zone_names_no_table(fixture: &FactsFixture<'_>, gateway: &Address) {
    let Rows::Zones(zones) = fetch_rows(fixture.source, gateway, &Query::Zones).await else {
        panic!("zones")
    };
    let default = zones.iter().find(|zone| zone.range_name.as_deref() == Some("default"));
    let default = default.unwrap_or_else(|| panic!("RANGE default has a zone: {zones:?}"));
    assert!(default.full_config_sql.is_some(), "{default:?}");
    let names = [&default.database, &default.table, &default.index, &default.partition];
    assert_eq!(names, [&None; 4], "RANGE default is of no table: {default:?}");
}

async fn first_range_names_no_table(fixture: &FactsFixture<'_>, gateway: &Address) {
    let ranges = fetch_ranges(fixture.source, gateway).await;
    let first_range = ranges
        .iter()
        .find(|range| range.start_key == "/Min")
        .unwrap_or_else(|| panic!("there is a first range"));
    assert_eq!(
        (first_range.table_id, &first_range.database, &first_range.table, &first_range.index),
        (None, &None, &None, &None),
        "the first range is of no table: {first_range:?}"
    );
}

async fn node_rows_have_no_empty_strings(fixture: &FactsFixture<'_>, gateway: &Address) {
    for node in fetch_nodes(fixture.source, gateway).await {
        let is_blank =
            |address: &Option<Address>| address.as_ref().is_some_and(|address| address.as_str().is_empty());
        let build_is_blank = node.build.as_deref() == Some("");
        assert!(
            !is_blank(&node.address) && !is_blank(&node.sql_address) && !build_is_blank,
            "unknown is None: {node:?}"
        );
    }
}

/// Checks queries through `fixture.nobody`, an address at which nothing listens. The error must name it.
async fn closed_port_is_unreachable(fixture: &FactsFixture<'_>) {
    for query in [Query::Cluster, Query::ReplicaCounts(vec![UNKNOWN_STORE])] {
        let error =
            expect_error("asking where nobody listens", fixture.source.fetch(&fixture.nobody, &query).await);
        assert_kind(&error, PortErrorKind::Unreachable);
        assert!(
            error.chain().contains(fixture.nobody.as_str()),
            "it names {}: {}",
            fixture.nobody,
            error.chain()
        );
    }
}

/// Kills the last gateway. Checks that queries through it fail with a transient error, and that the others
/// keep its liveness row. Does nothing if the fixture cannot kill a node.
async fn dead_gateway_fails_but_stays_listed(fixture: &FactsFixture<'_>) {
    let kill = fixture.kill.lock().expect("the fixture is used by one test").take();
    let Some(kill) = kill else { return };
    let Some((victim, survivors)) = fixture.gateways.split_last() else { return };
    let Rows::Cluster(row) = fetch_rows(fixture.source, victim, &Query::Cluster).await else {
        panic!("cluster")
    };

    kill(victim);
    // The port may close a moment after the process.
    wait_on_clock(fixture.clock, "a dead gateway fails", async || {
        let error = fixture.source.fetch(victim, &Query::Liveness).await.err()?;
        assert!(error.kind().is_transient(), "{:?}: {}", error.kind(), error.chain());
        Some(())
    })
    .await;

    for survivor in survivors {
        liveness_row_expires_but_stays(fixture, survivor, row.gateway_node).await;
    }
}

/// Waits until `survivor` shows the liveness of `dead_node` as expired, and checks that no row disappears.
async fn liveness_row_expires_but_stays(fixture: &FactsFixture<'_>, survivor: &Address, dead_node: NodeId) {
    wait_on_clock(fixture.clock, "the dead node's liveness expires", async || {
        let answer = expect_ok("liveness", fixture.source.fetch(survivor, &Query::Liveness).await);
        let Rows::Liveness(rows) = &answer.rows else { panic!("{answer:?}") };
        let row = rows.iter().find(|row| row.node_id == dead_node);
        let row = row.unwrap_or_else(|| panic!("the row of a dead node stays: {rows:?}"));
        row.expiration.is_some_and(|expiration| expiration <= answer.server_time).then_some(())
    })
    .await;
    assert!(fetch_liveness(fixture.source, survivor).await.len() >= fixture.gateways.len(), "no row goes");
}
