//! Property tests of encoding and parsing, and tests with answers recorded from KWDB V3.2.1.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::*;
use crate::rows::{
    ClusterRow, JobRow, LeaseRow, LivenessRow, NodeRow, RangeKind, RangeRow, ReplicaCountRow, SettingRow,
    StoreRow, ZoneRow,
};
use crate::testing::property;
use crate::topology::{Locality, NodeId, RangeId, StartMode};

const NULL: Option<String> = None;

fn gateway() -> Address {
    Address::new("127.0.0.1:26257")
}

fn time() -> impl Strategy<Value = Timestamp> {
    (0_i64..4_000_000_000, 0_i32..1_000_000_000).prop_map(|(s, n)| Timestamp::new(s, n).unwrap())
}

fn word() -> impl Strategy<Value = String> {
    "[a-zA-Z0-9_.:/'=é\n ]{0,11}[a-z]"
}

fn stores() -> impl Strategy<Value = Vec<StoreId>> {
    vec((0_u32..50).prop_map(StoreId), 0..5)
}

fn number() -> impl Strategy<Value = Option<u64>> {
    option::of(0..u64::MAX)
}

fn flag() -> impl Strategy<Value = Option<bool>> {
    option::of(any::<bool>())
}

fn range_row() -> impl Strategy<Value = RangeRow> {
    let names = (option::of(word()), option::of(word()), option::of(word()));
    let kind =
        prop_oneof![Just(RangeKind::Relational), Just(RangeKind::TimeSeries), Just(RangeKind::Unknown)];
    (any::<u64>(), kind, option::of(1_u64..9999), names, stores(), stores()).prop_map(
        |(range_id, kind, table_id, (database, table, index), replicas, learners)| RangeRow {
            range_id: RangeId(range_id),
            kind,
            start_key: table_id.map_or_else(|| "/System/tsd".to_owned(), |id| format!("/Table/{id}/1")),
            table_id,
            database,
            table,
            index,
            replicas,
            learners,
        },
    )
}

fn liveness_row() -> impl Strategy<Value = LivenessRow> {
    (any::<u32>(), option::of(any::<i64>()), option::of(time()), (flag(), flag(), flag()), option::of(time()))
        .prop_map(|(node, epoch, expiration, (draining, decommissioning, upgrading), updated_at)| {
            LivenessRow {
                node_id: NodeId(node),
                epoch,
                expiration,
                draining,
                decommissioning,
                upgrading,
                updated_at,
            }
        })
}

fn node_row() -> impl Strategy<Value = NodeRow> {
    (
        any::<u32>(),
        option::of(word()),
        option::of("[a-z]=[a-z],[a-z]=[a-z]"),
        option::of(time()),
        flag(),
        number(),
    )
        .prop_map(|(node, text, locality, started_at, is_live, n)| NodeRow {
            node_id: NodeId(node),
            address: text.clone().map(Address::from),
            sql_address: text.clone().map(Address::from),
            locality: locality.map(Locality::from),
            start_mode: text.clone().map(StartMode::from),
            build: text,
            started_at,
            is_live,
            ranges: n,
            leases: n,
        })
}

fn store_row() -> impl Strategy<Value = StoreRow> {
    let address = option::of(word()).prop_map(|a| a.map(Address::from));
    (any::<u32>(), any::<u32>(), vec(number(), 9), option::of(time()), option::of(time()), address).prop_map(
        |(node, store, n, updated_at, started_at, node_address)| StoreRow {
            node_id: NodeId(node),
            store_id: StoreId(store),
            capacity: n[0],
            available: n[1],
            used: n[2],
            range_count: n[3],
            lease_count: n[4],
            ranges_unavailable: n[5],
            ranges_underreplicated: n[6],
            replicate_purgatory: n[7],
            replicate_pending: n[8],
            updated_at,
            started_at,
            node_address,
        },
    )
}

fn zone_row() -> impl Strategy<Value = ZoneRow> {
    (any::<u64>(), any::<u64>(), vec(option::of(word()), 8)).prop_map(|(zone_id, subzone_id, t)| ZoneRow {
        zone_id,
        subzone_id,
        target: t[0].clone(),
        range_name: t[1].clone(),
        database: t[2].clone(),
        table: t[3].clone(),
        index: t[4].clone(),
        partition: t[5].clone(),
        raw_config_sql: t[6].clone(),
        full_config_sql: t[7].clone(),
    })
}

fn job_row() -> impl Strategy<Value = JobRow> {
    (any::<u64>(), word(), word(), option::of("[A-Z][a-z_ .,()]{0,20}[a-z]"), option::of(word())).prop_map(
        |(job_id, job_type, status, description, made_by)| JobRow {
            job_id,
            job_type,
            status,
            description,
            made_by,
            coordinator: Some(NodeId(3)),
        },
    )
}

fn any_query_with_rows() -> impl Strategy<Value = (Query, Rows)> {
    let cluster =
        (word(), any::<u32>(), option::of(word()), flag()).prop_map(|(id, node, build, is_admin)| {
            let row = ClusterRow { cluster_id: id.into(), gateway_node: NodeId(node), build, is_admin };
            (Query::Cluster, Rows::Cluster(row))
        });
    let setting = (word(), ".{0,9}").prop_map(|(name, value)| SettingRow { name, value });
    let lease = (any::<u64>(), option::of(any::<u32>()))
        .prop_map(|(range, store)| LeaseRow { range_id: RangeId(range), lease_store: store.map(StoreId) });
    let count = (any::<u32>(), any::<u64>())
        .prop_map(|(store, replicas)| ReplicaCountRow { store_id: StoreId(store), replicas });

    prop_oneof![
        cluster,
        vec(liveness_row(), 0..4).prop_map(|r| (Query::Liveness, Rows::Liveness(r))),
        vec(node_row(), 0..4).prop_map(|r| (Query::Nodes, Rows::Nodes(r))),
        vec(store_row(), 0..4).prop_map(|r| (Query::Stores, Rows::Stores(r))),
        vec(range_row(), 0..4).prop_map(|r| (Query::Ranges, Rows::Ranges(r))),
        (stores(), vec(range_row(), 0..4), any::<u32>())
            .prop_map(|(stores, r, limit)| (Query::RangesOn { stores, limit }, Rows::Ranges(r))),
        (stores(), vec(count, 0..4))
            .prop_map(|(stores, r)| (Query::ReplicaCounts(stores), Rows::ReplicaCounts(r))),
        (vec(any::<u64>().prop_map(RangeId), 0..4), vec(lease, 0..4))
            .prop_map(|(ranges, r)| (Query::LeasesOf(ranges), Rows::Leases(r))),
        vec(zone_row(), 0..4).prop_map(|r| (Query::Zones, Rows::Zones(r))),
        vec(job_row(), 0..4).prop_map(|r| (Query::Jobs, Rows::Jobs(r))),
        (vec("[a-z_.']{0,9}", 0..4), vec(setting, 0..4))
            .prop_map(|(names, r)| (Query::Settings(names), Rows::Settings(r))),
    ]
}

proptest! {
    #![proptest_config(property::config(256))]

    #[test]
    fn rows_round_trip_through_encode_and_parse((query, rows) in any_query_with_rows(), now in time()) {
        let (columns, cells) = encode(&query, &rows, now);
        prop_assert_eq!(columns, super::columns(&query));
        let answer = parse(&query, &gateway(), columns, &cells).unwrap();
        prop_assert_eq!(answer, Answer { gateway: gateway(), server_time: now, rows });
    }

    #[test]
    fn recognises_the_query_from_its_sql((query, _) in any_query_with_rows()) {
        prop_assert_eq!(query_of(&sql(&query)), Some(query.clone()));
        prop_assert_eq!(query_of(&format!("{};", sql(&query))), Some(query));
    }

    #[test]
    fn junk_in_a_column_is_parsed_or_reported_with_the_columns_name(
        (query, rows) in any_query_with_rows(),
        now in time(),
        junk in ".{0,12}",
        at in any::<prop::sample::Index>(),
    ) {
        let (columns, mut cells) = encode(&query, &rows, now);
        let column = at.index(columns.len());
        cells[0][column] = Some(junk);

        // The junk may be a valid value. It can then deny the admin role, or make a NULL in another column
        // invalid.
        if let Err(error) = parse(&query, &gateway(), columns, &cells) {
            let names_the_column = error.to_string().contains(columns[column]);
            let is_about_other_column =
                matches!(error, StatementError::NotAdmin { .. } | StatementError::Null { .. });
            prop_assert!(names_the_column || is_about_other_column, "{error}");
        }
    }
}

#[test]
fn sql_of_every_query_matches_the_snapshot() {
    let text = [
        Query::Cluster,
        Query::Liveness,
        Query::Nodes,
        Query::Stores,
        Query::Ranges,
        Query::ReplicaCounts(vec![StoreId(4), StoreId(5)]),
        Query::ReplicaCounts(vec![]),
        Query::RangesOn { stores: vec![StoreId(4), StoreId(5)], limit: 20 },
        Query::LeasesOf(vec![RangeId(7), RangeId(8)]),
        Query::Zones,
        Query::Jobs,
        Query::Settings(vec!["server.time_until_store_dead".into(), "it's".into()]),
        Query::StartFlags,
        Query::Streams,
        Query::Pipes,
        Query::Tables,
        Query::Sizes,
        Query::Abandoned,
        Query::Statements,
        Query::Connections,
        Query::Retentions,
        Query::RowCounts(vec![(RangeId(7), NodeId(1)), (RangeId(8), NodeId(3))]),
        Query::Columns("it's \"d\"".into()),
        Query::StoredSettings(vec!["kv.snapshot_recovery.max_rate".into()]),
        Query::Moves { stores: vec![StoreId(4)], ranges: vec![RangeId(7), RangeId(9)], limit: 20 },
        Query::Moves { stores: Vec::new(), ranges: Vec::new(), limit: 1 },
        Query::Blocks("d".into()),
        Query::Touch { stores: vec![StoreId(4)], ranges: vec![RangeId(7)], limit: 20 },
        Query::RangeLog { since: "2027-01-05T10:00:00.1234567Z".parse().unwrap() },
        Query::Canary { table: None },
        Query::Canary { table: Some(("it's".into(), "a \"t\"".into())) },
        Query::CommitLatencies,
        Query::WaitingClients,
    ]
    .iter()
    .map(|q| format!("-- {}\n{};", name(q), sql(q)))
    .collect::<Vec<_>>()
    .join("\n");
    insta::assert_snapshot!(text);
}

#[test]
fn name_of_a_database_stays_an_identifier() {
    let query = Query::Blocks(r#"Plant"]; DROP DATABASE d; --"#.into());
    // The quote inside the name is doubled, so it cannot end the identifier.
    assert!(sql(&query).contains(r#"DATABASE "Plant""]; DROP DATABASE d; --"] WHERE"#));
    assert_eq!(query_of(&sql(&query)), Some(query));
}

#[test]
fn escapes_quotes_in_sql_literals() {
    assert_eq!(literal(r"a'; DROP TABLE x; --\"), r"'a''; DROP TABLE x; --\'");
    let query = Query::Settings(vec!["a'] b".into(), "c".into()]);
    assert_eq!(query_of(&sql(&query)), Some(query));
}

#[test]
fn every_query_of_the_details_is_recognised() {
    for query in crate::assess::details::QueriedFacts::QUERIES {
        assert_eq!(query_of(&sql(&query)), Some(query));
    }
}

#[test]
fn other_sql_is_not_recognised_as_a_query() {
    assert_eq!(query_of("SELECT 1"), None);

    let near_miss = sql(&Query::Zones).replace("zones", "tables");
    assert_eq!(query_of(&near_miss), None);
}

fn row_without_nulls(cells: &[&str]) -> Vec<Option<String>> {
    cells.iter().map(|c| Some((*c).to_owned())).collect()
}

/// Parses a liveness row with these times. Returns the server's time as text, and the row.
fn parse_liveness(
    now: &str,
    expiration: &str,
    updated: &str,
) -> Result<(String, LivenessRow), StatementError> {
    let columns = ["server_time", "node_id", "expiration", "updated_at"];
    let node_id = "1";
    let rows = [row_without_nulls(&[now, node_id, expiration, updated])];
    parse(&Query::Liveness, &gateway(), &columns, &rows).map(|a| match a.rows {
        Rows::Liveness(r) => (a.server_time.to_string(), r[0].clone()),
        other => panic!("{other:?}"),
    })
}

#[test]
fn parses_each_time_format_of_a_liveness_row() {
    let now = "2026-11-23 13:44:29.277952469+00:00";
    // The expiration is a Unix time, followed by a logical counter.
    let expiration = "1795438488.808905183,0";
    let updated_at = "2026-11-23 12:54:33.811345";

    let (now, row) = parse_liveness(now, expiration, updated_at).unwrap();

    assert_eq!(now, "2026-11-23T13:44:29.277952469Z");
    assert_eq!(row.expiration.unwrap().to_string(), "2026-11-23T12:54:48.808905183Z");
    assert_eq!(row.updated_at.unwrap().to_string(), "2026-11-23T12:54:33.811345Z");
}

/// `now()` uses the cluster's time zone, and a TIMESTAMP that is cast to a string has an offset too.
#[test]
fn times_with_an_offset_are_converted_to_utc() {
    let now = "2026-11-23 21:44:29+08:00";
    let expiration_at_epoch = "0,0";
    let updated_at = "2026-11-23 12:54:33.811345+00:00";

    let (now, row) = parse_liveness(now, expiration_at_epoch, updated_at).unwrap();

    assert_eq!(now, "2026-11-23T13:44:29Z");
    assert_eq!(row.updated_at.unwrap().to_string(), "2026-11-23T12:54:33.811345Z");
    assert_eq!(row.expiration, Some(Timestamp::UNIX_EPOCH));
}

#[test]
fn invalid_expiration_is_reported_with_the_expected_format() {
    let now = "2026-11-23 21:44:29+08:00";
    let expiration = "soon";
    let updated_at = "2026-11-23 12:54:33";

    let error = parse_liveness(now, expiration, updated_at).unwrap_err();

    assert_eq!(
        error.to_string(),
        "liveness: column 'expiration' holds 'soon', which is not a time of the form seconds.nanoseconds,logical"
    );
}

/// Parses an answer about store 2, whose only gauge is `ranges_unavailable`.
fn store_2_with_unavailable_ranges(value: Option<String>) -> StoreRow {
    let columns = ["server_time", "present", "node_id", "store_id", "ranges_unavailable"];
    let mut row = row_without_nulls(&["2026-11-23 13:44:29+00:00", "t", "1", "2"]);
    row.push(value);
    match parse(&Query::Stores, &gateway(), &columns, &[row]).unwrap().rows {
        Rows::Stores(mut rows) => rows.remove(0),
        other => panic!("{other:?}"),
    }
}

#[test]
fn null_or_missing_gauge_is_unknown_rather_than_zero() {
    let store = store_2_with_unavailable_ranges(NULL);

    assert_eq!(store.ranges_unavailable, None);
    assert_eq!(store.capacity, None, "the answer has no such column");
}

/// KWDB reported a negative gauge for a few seconds after a node was killed and restarted.
#[test]
fn negative_gauge_is_unknown_rather_than_zero() {
    let store = store_2_with_unavailable_ranges(Some("-3".into()));

    assert_eq!(store.ranges_unavailable, None);
    assert_eq!(store.store_id, StoreId(2), "the rest of the row is still used");
}

#[test]
fn row_with_only_the_servers_time_means_an_empty_table() {
    let columns = ["server_time", "present", "node_id", "store_id", "ranges_unavailable"];
    let now = "2026-11-23 13:44:29+00:00";
    let only_the_time = vec![Some(now.into()), NULL, NULL, NULL, NULL];
    let answer = parse(&Query::Stores, &gateway(), &columns, &[only_the_time]).unwrap();

    assert_eq!(answer.rows, Rows::Stores(vec![]));
}

/// Even an empty table yields one row, with the server's time.
#[test]
fn answer_without_any_row_is_an_error() {
    let columns = ["server_time", "present", "node_id", "store_id", "ranges_unavailable"];

    assert_eq!(
        parse(&Query::Stores, &gateway(), &columns, &[]),
        Err(StatementError::NoRows { query: "stores" })
    );
}

#[test]
fn null_replica_count_is_an_error() {
    let now = "2026-11-23 13:44:29+00:00";
    let columns = ["server_time", "store_id", "replicas"];
    let row = vec![Some(now.into()), Some("2".into()), NULL];
    let error = parse(&Query::ReplicaCounts(vec![StoreId(2)]), &gateway(), &columns, &[row]).unwrap_err();
    assert_eq!(error, StatementError::Null { query: "replica counts", column: "replicas".into() });
}

#[test]
fn zones_query_fails_without_the_admin_role() {
    let columns = ["server_time", "is_admin", "present"];
    let row = vec![Some("2026-11-23 13:44:29+00:00".into()), Some("false".into()), NULL];
    let error = parse(&Query::Zones, &gateway(), &columns, &[row]).unwrap_err();
    assert_eq!(error, StatementError::NotAdmin { query: "zones" });
    assert_eq!(PortError::from(error).kind(), PortErrorKind::Denied);
}

#[test]
fn takes_the_table_id_of_a_relational_range_from_its_start_key() {
    let columns = columns(&Query::Ranges);
    let parsed_table_id = |table_id: &str, start: &str| {
        let now = "2026-11-23 13:44:29+00:00";
        let present = "true";
        let range_id = "7";
        let range_type = "DEFAULT_RANGE";
        let database = "";
        let table = "";
        let index = "";
        let replicas = "{1,2,7}";
        let learners = "{}";
        let row = row_without_nulls(&[
            now, present, range_id, range_type, start, table_id, database, table, index, replicas, learners,
        ]);
        let Rows::Ranges(rows) = parse(&Query::Ranges, &gateway(), columns, &[row]).unwrap().rows else {
            panic!()
        };
        rows[0].table_id
    };

    // The start key is used only if the column `table_id` is 0.
    assert_eq!(parsed_table_id("0", "/Table/53/1/1000"), Some(53));
    assert_eq!(parsed_table_id("78", "/Table/53/1/1000"), Some(78));

    // These keys belong to no table.
    assert_eq!(parsed_table_id("0", "/System/NodeLiveness"), None);
    assert_eq!(parsed_table_id("0", "/Table/SystemConfigSpan/Start"), None);
}

const FIRST_TABLE: usize = 0;
const SECOND_TABLE: usize = 1;

/// Parses table number `pick` of recorded `kwbase sql --format=table` output, and prepends a `server_time`
/// column.
fn recorded_table(text: &str, pick: usize) -> (Vec<String>, Vec<Vec<Option<String>>>) {
    let lines: Vec<&str> = text.lines().collect();
    let rule = lines.iter().enumerate().filter(|(_, l)| l.contains("-+-")).map(|(i, _)| i).nth(pick).unwrap();
    let cells = |line: &str| line.split('|').map(|c| c.trim().to_owned()).collect::<Vec<_>>();
    let mut columns = cells(lines[rule - 1]);
    columns.insert(0, "server_time".into());
    let rows = lines[rule + 1..]
        .iter()
        .take_while(|l| !l.starts_with('('))
        .map(|l| {
            let mut row: Vec<_> = cells(l).into_iter().map(|c| Some(c).filter(|c| c != "NULL")).collect();
            row.insert(0, Some("2026-11-23 12:54:38.123+00:00".into()));
            row
        })
        .collect();
    (columns, rows)
}

#[test]
fn parses_recorded_node_rows() {
    let (columns, rows) =
        recorded_table(include_str!("../../tests/data/observed/11-gossip_nodes.txt"), SECOND_TABLE);

    let Rows::Nodes(rows) = parse(&Query::Nodes, &gateway(), &columns, &rows).unwrap().rows else { panic!() };

    assert_eq!(rows.len(), 3, "the recorded cluster has three nodes");
    assert_eq!(
        rows[2],
        NodeRow {
            node_id: NodeId(3),
            address: Some("127.0.0.1:26259".into()),
            sql_address: Some("127.0.0.1:26259".into()),
            locality: Some("region=NODE3".into()),
            start_mode: Some(StartMode::MultiReplica),
            build: Some("V3.2.1".into()),
            started_at: Some("2026-11-23T12:54:13.097233Z".parse().unwrap()),
            is_live: Some(true),
            ranges: Some(50),
            leases: Some(0),
        }
    );
}

#[test]
fn parses_recorded_liveness_rows() {
    let (columns, rows) =
        recorded_table(include_str!("../../tests/data/observed/12-gossip_liveness.txt"), SECOND_TABLE);

    let Rows::Liveness(rows) = parse(&Query::Liveness, &gateway(), &columns, &rows).unwrap().rows else {
        panic!()
    };

    assert_eq!(rows.len(), 3, "the recorded cluster has three nodes");
    assert_eq!(
        rows[0],
        LivenessRow {
            node_id: NodeId(1),
            epoch: Some(1),
            expiration: Some("2026-11-23T12:54:48.808905183Z".parse().unwrap()),
            draining: Some(false),
            decommissioning: Some(false),
            upgrading: Some(false),
            updated_at: Some("2026-11-23T12:54:33.811345Z".parse().unwrap()),
        }
    );
}

#[test]
fn parses_recorded_store_rows() {
    let (columns, rows) =
        recorded_table(include_str!("../../tests/data/observed/14-kv_store_status.txt"), SECOND_TABLE);

    let Rows::Stores(rows) = parse(&Query::Stores, &gateway(), &columns, &rows).unwrap().rows else {
        panic!()
    };

    assert_eq!(rows.len(), 3, "the recorded cluster has three stores");
    assert_eq!((rows[0].capacity, rows[0].range_count), (Some(270_553_174_016), Some(57)));
    assert_eq!((rows[2].node_id, rows[2].store_id, rows[2].used), (NodeId(3), StoreId(3), Some(0)));
    assert_eq!(rows[1].ranges_unavailable, None, "the recording has no gauges");
}

#[test]
fn parses_recorded_liveness_of_a_decommissioning_node() {
    let text = include_str!("../../tests/data/observed/40-decommission-none/03-gossip_liveness.txt");
    let (columns, rows) = recorded_table(text, FIRST_TABLE);

    let Rows::Liveness(rows) = parse(&Query::Liveness, &gateway(), &columns, &rows).unwrap().rows else {
        panic!()
    };

    let node_4 = rows.iter().find(|r| r.node_id == NodeId(4)).unwrap();
    assert_eq!((node_4.decommissioning, node_4.draining), (Some(true), Some(false)));
}
