//! Tests that the published JSON Schemas match the serialized types. Real values must validate, even if
//! unknown properties are forbidden. Types and schemas must have the same variants. Readers must ignore
//! unknown fields and reject other major versions.

mod samples;
mod validation;
mod variants;

use std::collections::BTreeMap;

use kwdb_scale_core::execute::{Progress, journal};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::{Plan, PlanError};
use kwdb_scale_core::util::schema::ReadError;
use serde_json::{Value, json};

use self::samples::{
    SCALE_IN_SAMPLE, event_lines, journal_lines, json_values, sample_events, sample_observations,
    sample_plans,
};
use self::validation::{
    LENIENT, SCHEMA_NAMES, assert_invalid, assert_valid, assert_valid_despite_unknown_field, faults, schema,
};

#[test]
fn schemas_are_valid_and_describe_every_property() {
    for name in SCHEMA_NAMES {
        let schema = schema(name);
        assert_eq!(jsonschema::meta::validate(&schema).map_err(|e| e.to_string()), Ok(()), "{name}");
        assert!(schema["description"].is_string());

        let mut undescribed = Vec::new();
        undescribed_properties(&schema, name, &mut undescribed);
        assert!(undescribed.is_empty(), "{undescribed:#?}");
    }
}

/// Collects the properties that have no description, except the tags of variants.
fn undescribed_properties(value: &Value, at: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            if let (Some(Value::Object(properties)), None) = (map.get("properties"), map.get("maxProperties"))
            {
                for (key, property) in properties {
                    if property["description"].as_str().is_none_or(str::is_empty)
                        && property["const"].is_null()
                    {
                        found.push(format!("{at}/{key}"));
                    }
                }
            }
            map.iter().for_each(|(k, v)| undescribed_properties(v, &format!("{at}/{k}"), found));
        }
        Value::Array(items) => items.iter().for_each(|v| undescribed_properties(v, at, found)),
        _ => {}
    }
}

#[test]
fn plans_match_their_schema() {
    for plan in sample_plans() {
        let text = plan.to_json().unwrap();
        assert_valid("plan", &serde_json::from_str(&text).unwrap());
        assert_eq!(Plan::from_json(&text).unwrap(), plan);
    }
}

#[test]
fn observations_match_their_schema() {
    for observation in json_values(&sample_observations()) {
        assert_valid("observation", &observation);
    }
}

#[test]
fn journal_lines_match_their_schema() {
    for line in journal_lines() {
        assert_valid("journal", &line);
    }
}

#[test]
fn events_match_their_schema() {
    for line in event_lines() {
        assert_valid("event", &line);
    }
    for event in sample_events() {
        assert_eq!(Progress::from_json(&event.to_json().unwrap()).unwrap(), event);
    }
}

fn future_value() -> Value {
    json!({"a newer": ["library", "wrote", "this"]})
}

#[test]
fn a_plan_may_have_unknown_fields() {
    let mut plan = serde_json::to_value(&sample_plans()[SCALE_IN_SAMPLE]).unwrap();
    for place in [
        "",
        "/policy",
        "/request",
        "/request/options",
        "/change",
        "/leaving/0",
        "/gateways/0",
        "/findings/0",
        "/fingerprint",
    ] {
        plan.pointer_mut(place).unwrap()["future"] = future_value();
    }
    plan["steps"][0]["mark"]["future"] = future_value();
    assert_valid_despite_unknown_field("plan", &plan);
    assert_eq!(serde_json::from_value::<Plan>(plan).unwrap(), sample_plans()[SCALE_IN_SAMPLE]);
}

#[test]
fn an_observation_may_have_unknown_fields() {
    let first = &sample_observations()[0];
    let mut observation = serde_json::to_value(first).unwrap();
    for place in [
        "",
        "/nodes/1",
        "/nodes/1/stores/11",
        "/nodes/1/stores/11/status",
        "/ranges/known/0",
        "/other_views/0",
    ] {
        observation.pointer_mut(place).unwrap()["future"] = future_value();
    }
    assert_valid_despite_unknown_field("observation", &observation);
    assert_eq!(Observation::from_json(&observation.to_string()).unwrap(), *first);
}

#[test]
fn a_journal_line_may_have_unknown_fields() {
    let mut line = journal_lines().pop().unwrap();
    line["future"] = future_value();
    assert_valid_despite_unknown_field("journal", &line);
}

#[test]
fn an_event_may_have_unknown_fields() {
    let mut event = event_lines().remove(0);
    event["future"] = future_value();
    assert_valid_despite_unknown_field("event", &event);
    assert_eq!(Progress::from_json(&event.to_string()).unwrap(), sample_events()[0]);
}

#[test]
fn schemas_and_readers_refuse_another_major_version() {
    let mut samples = BTreeMap::from([
        ("plan", serde_json::to_value(&sample_plans()[0]).unwrap()),
        ("observation", serde_json::to_value(&sample_observations()[0]).unwrap()),
        ("journal", journal_lines().remove(0)),
        ("event", event_lines().remove(0)),
    ]);

    for (name, value) in &mut samples {
        assert_valid(name, value);
        value["schema"] = json!(format!("kwdb-scale.{name}/v2"));
        assert_invalid(name, value);
    }

    // The Rust readers refuse version 2 as well.
    let plan = Plan::from_json(&samples["plan"].to_string());
    assert!(matches!(plan, Err(PlanError::Read(ReadError::Schema { .. }))));
    let observation = Observation::from_json(&samples["observation"].to_string());
    assert!(matches!(observation, Err(ReadError::Schema { .. })));
    let event = Progress::from_json(&samples["event"].to_string());
    assert!(matches!(event, Err(ReadError::Schema { .. })));

    let line = format!("{}\n", samples["journal"]);
    assert!(matches!(journal::decode(&line), Err(journal::CodecError::Schema { .. })));
}

#[test]
fn a_document_without_a_version_is_malformed() {
    assert!(matches!(Observation::from_json("{}"), Err(ReadError::Shape { .. })));
}

#[test]
fn the_schema_rejects_invalid_plans() {
    let good = serde_json::to_value(&sample_plans()[SCALE_IN_SAMPLE]).unwrap();
    type Edit = fn(&mut Value);
    let breaking_edits: [(&str, Edit); 8] = [
        ("no known ids", |v| drop(v.as_object_mut().unwrap().remove("known_ids"))),
        ("a malformed plan id", |v| v["id"] = json!("xyz")),
        ("a negative node id", |v| v["leaving"][0]["node"] = json!(-4)),
        ("a name as a node id", |v| v["known_ids"][0] = json!("n1")),
        ("a step of an unknown kind", |v| v["steps"][0] = json!({"wipe": {"node": 4}})),
        ("a step of two kinds", |v| v["steps"][0]["stop"] = json!({"node": 4})),
        ("a mark step without nodes", |v| v["steps"][0]["mark"]["nodes"] = json!([])),
        ("a fact both known and not", |v| v["fingerprint"]["cluster_id"]["unknown"] = json!("why")),
    ];

    assert_valid("plan", &good);
    for (what, edit) in breaking_edits {
        let mut value = good.clone();
        edit(&mut value);
        assert!(!faults("plan", &value, LENIENT).is_empty(), "the schema accepts {what}");
    }
}

#[test]
fn the_schema_rejects_a_fact_that_is_not_wrapped_in_known_or_unknown() {
    let mut observation = serde_json::to_value(&sample_observations()[0]).unwrap();
    observation["nodes"]["1"]["draining"] = json!(false);
    assert_invalid("observation", &observation);
}

#[test]
fn the_schema_rejects_a_journal_line_with_an_empty_checksum() {
    let mut line = journal_lines().remove(0);
    line["sum"] = json!("");
    assert_invalid("journal", &line);
}

#[test]
fn the_schema_rejects_an_event_without_its_required_fields() {
    // The fields `of` and `what` are missing.
    assert_invalid("event", &json!({"event": "step_started", "step": 1}));
}
