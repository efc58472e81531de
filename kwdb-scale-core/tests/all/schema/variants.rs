//! Tests that the types, the schemas and the samples have the same variants.

use std::collections::BTreeSet;

use kwdb_scale_core::assess::{Retry, Severity};
use kwdb_scale_core::execute::{Act, ActResult, Cancel, End, Progress, Record, StopReason};
use kwdb_scale_core::observation::Service;
use kwdb_scale_core::plan::Step;
use kwdb_scale_core::ports::PortErrorKind;
use kwdb_scale_core::request::change::Change;
use kwdb_scale_core::request::{Certificates, Finish, NodeRef, OldData, Pace, Redistribution};
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::NodeClass;
use serde_json::{Value, json};

use super::samples::{
    json_values, sample_acts, sample_ends, sample_events, sample_plans, sample_records, variants,
};
use super::validation::schema;

/// Returns the names of the variants in the schema at `pointer`, which is an `enum`, or a `oneOf` of strings
/// and tagged objects.
fn schema_variants(name: &str, pointer: &str) -> BTreeSet<String> {
    let schema = schema(name);
    let place = schema.pointer(pointer).unwrap_or_else(|| panic!("{name} has no {pointer}"));
    let text = |v: &Value| v.as_str().unwrap().to_owned();
    if let Some(words) = place["enum"].as_array() {
        return words.iter().map(text).collect();
    }
    let of_branch = |b: &Value| match (&b["const"], &b["properties"]["event"]["const"]) {
        (Value::String(word), _) | (_, Value::String(word)) => word.clone(),
        _ => text(&b["required"][0]),
    };
    ["oneOf", "anyOf"]
        .iter()
        .filter_map(|k| place[*k].as_array())
        .flatten()
        .filter(|b| b["type"] != "null")
        .map(of_branch)
        .collect()
}

/// The stored form of a goal is private, so its variants come from the error about an unknown one.
fn stored_goals() -> BTreeSet<String> {
    let error = serde_json::from_value::<Change>(json!({"goal": "?"})).unwrap_err().to_string();
    let (_, expected) = error.split_once("expected one of").unwrap();
    expected.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// A journal stores `rows_short` in the place of a setting.
fn stored_records() -> BTreeSet<String> {
    let mut records = variants::<Record>();
    assert!(records.remove("rows_short"));
    records
}

#[track_caller]
fn assert_schema_has_variants(of_type: BTreeSet<String>, name: &str, pointer: &str) {
    assert_eq!(of_type, schema_variants(name, pointer), "{name}{pointer}");
}

/// Each enum must have the same variants in Rust as in the JSON schema. The last two arguments name the
/// schema and the enum's place in it.
#[test]
fn variants_of_types_and_schemas_agree() {
    assert_schema_has_variants(variants::<Step>(), "plan", "/$defs/step");
    assert_schema_has_variants(stored_goals(), "plan", "/$defs/request/properties/operation");
    assert_schema_has_variants(
        variants::<Redistribution>(),
        "plan",
        "/$defs/request/properties/options/properties/redistribution",
    );
    assert_schema_has_variants(
        variants::<OldData>(),
        "plan",
        "/$defs/request/properties/options/properties/old_data",
    );
    assert_schema_has_variants(variants::<Finish>(), "plan", "/$defs/finish");
    assert_schema_has_variants(
        variants::<Certificates>(),
        "plan",
        "/$defs/request/properties/options/properties/certificates",
    );
    assert_schema_has_variants(
        variants::<Pace>(),
        "plan",
        "/$defs/request/properties/options/properties/pace",
    );
    assert_schema_has_variants(variants::<NodeRef>(), "plan", "/$defs/node_ref");
    assert_schema_has_variants(variants::<Severity>(), "plan", "/$defs/finding/properties/severity");
    assert_schema_has_variants(variants::<Retry>(), "plan", "/$defs/finding/properties/retry");
    assert_schema_has_variants(
        variants::<kwdb_scale_core::assess::OperationKind>(),
        "plan",
        "/properties/change/properties/kind",
    );
    assert_schema_has_variants(variants::<NodeClass>(), "plan", "/$defs/node_class");

    assert_schema_has_variants(variants::<NodeClass>(), "observation", "/$defs/node_class");
    assert_schema_has_variants(variants::<Service>(), "observation", "/$defs/reach/properties/service");
    assert_schema_has_variants(variants::<RangeKind>(), "observation", "/$defs/range/properties/kind");

    assert_schema_has_variants(variants::<Act>(), "journal", "/$defs/act");
    assert_schema_has_variants(variants::<ActResult>(), "journal", "/$defs/act_result");
    assert_schema_has_variants(stored_records(), "journal", "/$defs/record");
    assert_schema_has_variants(variants::<End>(), "journal", "/$defs/end");
    assert_schema_has_variants(variants::<Progress>(), "event", "");

    let failed = schema_variants("journal", "/$defs/act_result/oneOf/2/properties/failed/properties/kind");
    assert_eq!(variants::<PortErrorKind>(), failed);
    let reason = schema_variants("journal", "/$defs/end/oneOf/2/properties/stopped/properties/reason");
    assert_eq!(variants::<StopReason>(), reason);
    let how = schema_variants("journal", "/$defs/record/oneOf/7/properties/cancel_asked/properties/how");
    assert_eq!(variants::<Cancel>(), how);
}

/// Returns the variant of a serialized enum, which is a string, the field `event`, or an object's only key.
fn variant_name(value: &Value) -> String {
    match value {
        Value::String(word) => word.clone(),
        Value::Object(map) => match map.get("event") {
            Some(event) => event.as_str().unwrap().to_owned(),
            None => map.keys().next().unwrap().clone(),
        },
        other => panic!("{other}"),
    }
}

fn variant_names(values: Vec<Value>) -> BTreeSet<String> {
    values.iter().map(variant_name).collect()
}

/// Ensures that a variant cannot be added to a type and its schema without a sample value that tests it.
#[test]
fn sample_values_cover_every_variant() {
    let steps: Vec<Step> = sample_plans().into_iter().flat_map(|p| p.steps).collect();
    let operations =
        sample_plans().into_iter().map(|plan| json!(plan.request)["operation"].clone()).collect();

    assert_eq!(variant_names(json_values(&steps)), variants::<Step>());
    assert_eq!(variant_names(operations), stored_goals());
    assert_eq!(variant_names(json_values(&sample_acts())), variants::<Act>());
    assert_eq!(variant_names(json_values(&sample_ends())), variants::<End>());
    assert_eq!(variant_names(json_values(&sample_records())), stored_records());
    assert_eq!(variant_names(json_values(&sample_events())), variants::<Progress>());
}
