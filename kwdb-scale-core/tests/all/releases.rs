//! Compares what we assume of each release with its replies, where those differ from V3.2.1.
//!
//! `data/releases` has the output of `kwbase` on new clusters. A file is named after its query.

use std::fs;
use std::path::Path;

use kwdb_scale_core::kwbase::parse::node_status;
use kwdb_scale_core::policy::{TS_DEAD_REBALANCE, is_default};
use kwdb_scale_core::rows::{Query, Rows, SettingRow};
use kwdb_scale_core::statement;
use kwdb_scale_core::topology::release::{Capabilities, Feature};
use kwdb_scale_core::topology::version::Version;
use kwdb_scale_core::topology::{Address, NodeId};

const RELEASES: [Version; 3] = [Version::new(2, 2, 2), Version::new(3, 1, 0), V3_4_0];
const V3_4_0: Version = Version::new(3, 4, 0);

fn read_recording(release: Version, name: &str) -> String {
    let file = format!("tests/data/releases/{release}/{name}.csv");
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap()
}

fn recorded_rows(release: Version, query: &Query) -> Rows {
    let text = read_recording(release, statement::name(query));
    let mut reader = csv::Reader::from_reader(text.as_bytes());
    let columns = Vec::from_iter(reader.headers().unwrap().iter().map(str::to_owned));
    let rows: Vec<Vec<Option<String>>> = reader.deserialize().map(Result::unwrap).collect();

    statement::parse(query, &Address::new("db1:26257"), &columns, &rows).unwrap().rows
}

fn recorded_settings(release: Version) -> Vec<SettingRow> {
    let Rows::Settings(settings) = recorded_rows(release, &Query::Settings(Vec::new())) else {
        panic!("{release}: these are the rows of another query")
    };
    settings
}

/// The settings were recorded on new clusters, so each has its release's default.
#[test]
fn settings_have_the_defaults_that_we_assume() {
    for release in RELEASES {
        for setting in recorded_settings(release) {
            assert!(is_default(&setting.name, &setting.value, Some(release)), "{release}: {setting:?}");
        }
    }
}

#[test]
fn the_setting_ts_store_dead_rebalance_exists_in_the_releases_that_we_assume() {
    for release in RELEASES {
        let has_setting = recorded_settings(release).iter().any(|setting| setting.name == TS_DEAD_REBALANCE);
        assert_eq!(
            has_setting,
            Capabilities::of(Some(release)).has(Feature::SeriesRepairSettings),
            "{release}"
        );
    }
}

/// In the answers recorded from each KWDB release, a liveness record expires `liveness_expiry_secs` after its
/// heartbeat.
#[test]
fn liveness_lasts_as_long_as_we_assume() {
    for release in RELEASES {
        let Rows::Liveness(rows) = recorded_rows(release, &Query::Liveness) else {
            panic!("{release}: these are the rows of another query")
        };
        let lasts = rows[0].expiration.unwrap().duration_since(rows[0].updated_at.unwrap());

        let assumed = Capabilities::of(Some(release)).liveness_expiry_secs();
        let tolerance_secs = 0.5;
        assert!((lasts.as_secs_f64() - f64::from(assumed)).abs() < tolerance_secs, "{release}: {lasts}");
    }
}

/// The recordings of V2.2.2 and V3.1.0 print times with `+00:00`. `started` is the recorded start of the
/// fourth node in each.
#[test]
fn node_status_is_parsed_although_its_times_have_a_zone() {
    for (release, started) in RELEASES.into_iter().zip(["17:49:00.197186", "17:50:26.424702"]) {
        let nodes = node_status(&read_recording(release, "node-status")).unwrap();

        let fourth_node = &nodes[3];
        assert_eq!(fourth_node.build, Some(release.to_string()));
        assert_eq!(fourth_node.started_at, Some(format!("2026-12-29T{started}Z").parse().unwrap()));
    }
}

/// The pipe was created through node 2, with the default options. It has six tables, and the limit is ten.
#[test]
fn pipe_names_its_job_and_no_job_of_a_new_cluster_is_unknown() {
    let Rows::Streams(pipes) = recorded_rows(V3_4_0, &Query::Pipes) else { panic!() };
    let Rows::Jobs(jobs) = recorded_rows(V3_4_0, &Query::Jobs) else { panic!() };

    let pipe = pipes[0].pipe.unwrap();
    let job = jobs.iter().find(|job| Some(job.job_id) == pipe.job_id).unwrap();
    assert_eq!(job.coordinator, Some(NodeId(2)));
    assert!(pipes[0].is_enabled && !pipe.catches_up);
    assert_eq!(pipe.needed_limit, Some(12));
    assert!(!jobs.iter().any(|job| job.is_unknown_on(&[NodeId(1), NodeId(2)])));
}

/// Besides the timestamp, `dense` has an `INT4`, a `FLOAT8` and a `VARCHAR(20)`, and `sparse` has an `INT2` and an
/// `INT8`. Of the two `INT8` of `dropped`, the first was dropped.
#[test]
fn tables_show_their_width_and_their_dropped_columns() {
    let Rows::Tables(tables) = recorded_rows(V3_4_0, &Query::Tables) else { panic!() };

    let shapes = Vec::from_iter(tables.iter().map(|table| {
        (table.name.as_str(), table.is_sparse, table.fixed_bytes, table.variable_bytes, table.gaps.is_some())
    }));
    assert_eq!(
        shapes,
        [("dense", false, 20, 20, false), ("dropped", false, 16, 0, true), ("sparse", true, 18, 0, false)]
    );
}
