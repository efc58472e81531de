use super::*;
use crate::rows::RangeKind;
use crate::topology::{RangeId, StoreId};

/// Returns rows of `kwdb_internal.zones` recorded from KWDB V3.2.1. They include list, map and combined
/// constraints on partitions, quoted names, and inherited replication factors.
fn observed_zones() -> Vec<ZoneRow> {
    let text = include_str!("../../../tests/data/observed/zones.csv");
    csv::Reader::from_reader(text.as_bytes())
        .records()
        .map(|record| {
            let record = record.unwrap();
            let text = |i: usize| Some(record[i].to_owned()).filter(|t| t != "NULL");
            ZoneRow {
                zone_id: record[0].parse().unwrap(),
                subzone_id: record[1].parse().unwrap(),
                target: text(2),
                range_name: text(3),
                database: text(4),
                table: text(5),
                index: text(6),
                partition: text(7),
                raw_config_sql: text(8),
                full_config_sql: text(9),
            }
        })
        .collect()
}

fn observed_ranges() -> Vec<RangeRow> {
    let text = include_str!("../../../tests/data/observed/ranges.csv");
    csv::Reader::from_reader(text.as_bytes())
        .records()
        .map(|record| {
            let record = record.unwrap();
            let stores = |i: usize| -> Vec<StoreId> {
                let inner = record[i].trim_matches(['{', '}']);
                inner.split(',').filter(|t| !t.is_empty()).map(|t| StoreId(t.parse().unwrap())).collect()
            };
            RangeRow {
                range_id: RangeId(record[0].parse().unwrap()),
                kind: RangeKind::Relational,
                start_key: record[2].to_owned(),
                table_id: record[3].parse().ok(),
                database: Some(record[4].to_owned()),
                table: Some(record[5].to_owned()),
                index: Some(record[6].to_owned()),
                replicas: stores(7),
                learners: stores(8),
            }
        })
        .collect()
}

fn zone<'a>(set: &'a ZoneSet, target: &str) -> &'a Zone {
    set.iter().find(|z| z.target == target).unwrap()
}

/// The recording is `kwdb_internal.zones` of a real cluster with 13 zones.
#[test]
fn parses_every_recorded_zone() {
    let set = ZoneSet::build(&observed_zones());

    assert_eq!(set.iter().count(), 13);
    for parsed in set.iter() {
        assert!(parsed.num_replicas.known().is_some(), "{parsed:?}");
        assert!(parsed.constraints.known().is_some(), "{parsed:?}");
        assert!(parsed.lease_preferences.known().is_some(), "{parsed:?}");
        assert_ne!(parsed.object, ZoneObject::Unknown);
    }
}

/// The recording sets the factor 5 on the database `system` and on the table "T 1", and none on the table
/// `replication_stats`.
#[test]
fn table_has_its_own_replication_factor_or_else_that_of_its_database() {
    let set = ZoneSet::build(&observed_zones());

    assert_eq!(zone(&set, "TABLE system.public.replication_stats").num_replicas, Fact::Known(5));
    assert_eq!(zone(&set, r#"TABLE "My DB".public."T 1""#).num_replicas, Fact::Known(5));
}

#[test]
fn store_must_meet_every_constraint_of_a_group() {
    let set = ZoneSet::build(&observed_zones());
    let unknown_attributes = None;

    // This partition wants one replica on a node that has `region=NODE1` as well as `zone=x`.
    let joint = zone(&set, "PARTITION a OF INDEX app.public.pt@primary");
    let groups = joint.constraints.known().unwrap();
    assert_eq!(groups.len(), 1);
    assert_eq!(groups[0].count, Some(1));
    assert_eq!(join(&groups[0].constraints, ","), "+region=NODE1,+zone=x");
    assert_eq!(groups[0].allows(&"region=NODE1,zone=x".into(), unknown_attributes), Some(true));
    assert_eq!(groups[0].allows(&"region=NODE1".into(), unknown_attributes), Some(false));
}

#[test]
fn locality_alone_cannot_decide_a_constraint_on_a_store_attribute() {
    let set = ZoneSet::build(&observed_zones());
    let unknown_attributes = None;

    // This partition has `constraints = '[+ssd]'`.
    let attribute = zone(&set, "PARTITION b OF INDEX app.public.pt@primary");
    let groups = attribute.constraints.known().unwrap();
    assert_eq!(groups[0].count, None, "a group without a count applies to all replicas");
    assert_eq!(groups[0].allows(&"region=NODE1".into(), unknown_attributes), None);
}

#[test]
fn parses_a_recorded_lease_preference() {
    let set = ZoneSet::build(&observed_zones());

    // This partition has `lease_preferences = '[[+region=NODE1]]'`.
    let partition = zone(&set, "PARTITION b OF INDEX app.public.pt@primary");
    let preferences = partition.lease_preferences.known().unwrap();
    assert_eq!(join(&preferences[0].constraints, ","), "+region=NODE1");
}

#[test]
fn constraint_with_a_minus_prohibits_its_locality() {
    let set = ZoneSet::build(&observed_zones());
    let unknown_attributes = None;

    // This partition keeps all replicas away from `zone=x` and from `region=NODE3`.
    let prohibited = zone(&set, r#"PARTITION "Pa rt" OF INDEX "My DB".public.pt2@primary"#);
    let groups = prohibited.constraints.known().unwrap();
    assert_eq!(join(&groups[0].constraints, ","), "-zone=x,-region=NODE3");
    assert_eq!(groups[0].allows(&"region=NODE3".into(), unknown_attributes), Some(false));
    assert_eq!(groups[0].allows(&"region=NODE2".into(), unknown_attributes), Some(true));
}

/// A cure is a pair of SQL statements: `exclude` removes constraints, and `restore` sets them again.
#[test]
fn cure_removes_either_the_constraint_on_a_locality_or_all_constraints() {
    let set = ZoneSet::build(&observed_zones());
    // This partition has `constraints = '[-zone=x, -region=NODE3]'`.
    let partition = zone(&set, r#"PARTITION "Pa rt" OF INDEX "My DB".public.pt2@primary"#);
    let n3 = Locality::from("region=NODE3");

    let cure = partition.constraint_cure(&[&n3]).unwrap();
    let cure_of_all = partition.cure_without_constraints().unwrap();

    let alter =
        r#"ALTER PARTITION "Pa rt" OF INDEX "My DB".public.pt2@primary CONFIGURE ZONE USING constraints = "#;
    assert_eq!(cure.exclude, format!("{alter}'[-zone=x]';"));
    assert_eq!(cure.restore, format!("{alter}'[-zone=x, -region=NODE3]';"));
    assert_eq!(cure_of_all.exclude, format!("{alter}'[]';"));
}

#[test]
fn cure_removes_a_group_with_a_replica_count_as_a_whole() {
    let set = ZoneSet::build(&observed_zones());
    // This partition has one group, which wants one replica on `+region=NODE1,+zone=x`.
    let partition = zone(&set, "PARTITION a OF INDEX app.public.pt@primary");
    let n1 = Locality::from("region=NODE1");

    let cure = partition.constraint_cure(&[&n1]).unwrap();

    let alter = "ALTER PARTITION a OF INDEX app.public.pt@primary CONFIGURE ZONE USING constraints = ";
    assert_eq!(cure.exclude, format!("{alter}'[]';"));
    assert_eq!(cure.restore, format!(r"{alter}e'{{\'+region=NODE1,+zone=x\': 1}}';"));
}

#[test]
fn cure_removes_and_restores_a_lease_preference() {
    let set = ZoneSet::build(&observed_zones());
    // This partition has `lease_preferences = '[[+region=NODE1]]'`.
    let partition = zone(&set, "PARTITION b OF INDEX app.public.pt@primary");
    let n1 = Locality::from("region=NODE1");

    let cure = partition.lease_cure(&[&n1]).unwrap();

    assert!(cure.exclude.ends_with("lease_preferences = '[]';"), "{cure:?}");
    assert!(cure.restore.ends_with("lease_preferences = '[[+region=NODE1]]';"), "{cure:?}");
}

#[test]
fn zone_without_constraints_of_its_own_needs_no_cure() {
    let set = ZoneSet::build(&observed_zones());
    let without_constraints = zone(&set, "DATABASE app");

    assert_eq!(without_constraints.cure_without_constraints(), None);
}

/// Returns the zone of a partition that wants three replicas and has these constraints. Its row lacks
/// `full_config_sql`.
fn partition_with_raw_config_only(constraints: &str) -> Zone {
    let row = ZoneRow {
        zone_id: 79,
        subzone_id: 1,
        target: Some("PARTITION a OF TABLE app.public.pt".into()),
        partition: Some("a".into()),
        table: Some("pt".into()),
        raw_config_sql: Some(format!(
            "ALTER PARTITION a OF TABLE app.public.pt CONFIGURE ZONE USING
\tnum_replicas = 3,
\tconstraints = '{constraints}'"
        )),
        ..ZoneRow::default()
    };
    Zone::from_row(&row)
}

#[test]
fn removing_one_counted_constraint_keeps_the_others() {
    let partition = partition_with_raw_config_only("{+region=NODE1: 1, +region=NODE2: 1}");

    let cure = partition.constraint_cure(&[&"region=NODE2".into()]).unwrap();

    assert!(cure.exclude.ends_with(r#"constraints = '{"+region=NODE1": 1}';"#), "{cure:?}");
}

/// KWDB lists a zone's own ("raw") configuration, and the full one with inherited values. The factor is read
/// only from the full one.
#[test]
fn replication_factor_is_unknown_without_the_full_configuration() {
    let partition = partition_with_raw_config_only("{+region=NODE1: 1, +region=NODE2: 1}");

    assert!(partition.num_replicas.why_unknown().is_some(), "{partition:?}");
}

/// The ranges and the zone configurations were recorded from a real cluster. The test counts the ranges that
/// are assigned to each configuration.
#[test]
fn maps_recorded_ranges_to_their_zones() {
    let zones = observed_zones();
    let set = ZoneSet::build(&zones);

    let mut by_target: std::collections::BTreeMap<String, usize> = std::collections::BTreeMap::new();
    for range in observed_ranges() {
        let found = set.candidates(&range);
        let candidates = found.known().unwrap();
        // Any further candidates are those of the table's indexes and partitions.
        let base_zone = &candidates.zones[0];
        *by_target.entry(base_zone.target.clone()).or_default() += 1;
    }

    // KWDB's own `system.replication_stats` counts 35 ranges for the database system. Two of them are listed
    // apart here, because their tables have a configuration of their own.
    assert_eq!(by_target["DATABASE system"], 35 - 2);
    assert_eq!(by_target["TABLE system.public.replication_stats"], 1);
    assert_eq!(by_target["TABLE system.public.replication_constraint_stats"], 1);
    assert_eq!(by_target["RANGE meta"], 1);
    assert_eq!(by_target["RANGE system"], 2);
    assert_eq!(by_target["RANGE liveness"], 1);
    // These two user tables have a configuration of their own, and one range each.
    assert_eq!(by_target["TABLE app.public.kv"], 1);
    assert_eq!(by_target[r#"TABLE "My DB".public."T 1""#], 1);
}

fn relational_range_starting_at(start_key: &str) -> RangeRow {
    RangeRow {
        range_id: RangeId(60),
        kind: RangeKind::Relational,
        start_key: start_key.into(),
        // KWDB reports 0 for a relational range, so only the start key names the table.
        table_id: Some(0),
        database: Some("app".into()),
        table: Some("pt".into()),
        index: Some(String::new()),
        replicas: vec![],
        learners: vec![],
    }
}

#[test]
fn a_range_of_a_partitioned_table_has_several_candidate_zones() {
    // In `observed_zones`, table 79 (app.pt) has no zone configuration, so that of its database applies. Its
    // partitions a and b each have one.
    let set = ZoneSet::build(&observed_zones());
    let range = relational_range_starting_at(r#"/Table/79/1/"a""#);

    let found = set.candidates(&range);

    let targets: Vec<_> = found.known().unwrap().zones.iter().map(|z| z.target.as_str()).collect();
    assert_eq!(
        targets,
        [
            "DATABASE app",
            "PARTITION a OF INDEX app.public.pt@primary",
            "PARTITION b OF INDEX app.public.pt@primary"
        ]
    );
}

/// KWDB reports the table id 0 for a relational range, so only the start key identifies its table.
#[test]
fn zones_of_a_relational_range_are_unknown_without_a_valid_start_key() {
    let set = ZoneSet::build(&observed_zones());
    let range = relational_range_starting_at("?");

    assert!(set.candidates(&range).why_unknown().is_some());
}

fn constraints_of(literal: &str) -> Option<Vec<(Vec<String>, Option<u32>)>> {
    let sql = format!("ALTER DATABASE d CONFIGURE ZONE USING\n\tconstraints = {literal}");
    let zone = Zone::from_row(&ZoneRow { raw_config_sql: Some(sql), ..ZoneRow::default() });

    let values = |group: &ConstraintGroup| group.constraints.iter().map(|it| it.value.clone()).collect();
    Some(zone.constraints.known()?.iter().map(|group| (values(group), group.count)).collect())
}

#[test]
fn escaped_and_folded_constraints_are_read_as_they_were_written() {
    let group = |values: &[&str], count| (Vec::from_iter(values.iter().map(ToString::to_string)), count);

    assert_eq!(constraints_of(r"e'[-zone=\U0000673A\U0000623F4]'"), Some(vec![group(&["机房4"], None)]));
    assert_eq!(constraints_of(r"e'[+a=Z\u00FCrich,\n  -b=c]'"), Some(vec![group(&["Zürich", "c"], None)]));
    assert_eq!(
        constraints_of(r"e'{\'+a=b,+c=d\': 2,\n  +a=e: 1}'"),
        Some(vec![group(&["b", "d"], Some(2)), group(&["e"], Some(1))])
    );
    assert_eq!(constraints_of(r"e'[+a=\q]'"), None);
}
