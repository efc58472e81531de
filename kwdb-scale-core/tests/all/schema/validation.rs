//! Reads the published schemas, and validates values against them.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use jsonschema::{Registry, Validator};
use serde_json::{Value, json};

pub(super) const SCHEMA_NAMES: [&str; 4] = ["plan", "observation", "journal", "event"];

const STRICT: bool = true;
pub(super) const LENIENT: bool = false;

pub(super) fn schema(name: &str) -> Value {
    let path = format!("{}/../docs/schema/{name}-v1.schema.json", env!("CARGO_MANIFEST_DIR"));
    serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap_or_else(|e| panic!("{path}: {e}"))
}

fn uri(name: &str) -> String {
    format!("file:///schema/{name}-v1.schema.json")
}

#[derive(Clone, Copy)]
enum Level {
    Root,
    Nested,
}

/// Makes a schema strict, so that every object forbids the properties that it does not list.
fn make_strict(value: &mut Value, level: Level) {
    let root = matches!(level, Level::Root);
    match value {
        Value::Object(map) => {
            if map.contains_key("properties") && !map.contains_key("additionalProperties") {
                let word =
                    if map.contains_key("oneOf") { "unevaluatedProperties" } else { "additionalProperties" };
                // The root stays open if its variants add properties that it does not list itself.
                if !root || word == "unevaluatedProperties" || !map.contains_key("event") {
                    map.insert(word.into(), Value::Bool(false));
                }
            }
            for (key, child) in map.iter_mut() {
                if !(root && key == "oneOf") {
                    make_strict(child, Level::Nested);
                } else if let Value::Array(branches) = child {
                    for branch in branches {
                        make_strict(&mut branch["properties"], Level::Nested);
                    }
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|i| make_strict(i, Level::Nested)),
        _ => {}
    }
}

/// Validators by schema name and strictness. A strict one rejects unknown properties.
static VALIDATORS: LazyLock<BTreeMap<(&str, bool), Validator>> = LazyLock::new(|| {
    let mut validators = BTreeMap::new();
    for strict in [LENIENT, STRICT] {
        let mut builder = Registry::new();
        for name in SCHEMA_NAMES {
            let mut schema = schema(name);
            if strict {
                make_strict(&mut schema, Level::Root);
            }
            builder = builder.add(uri(name), schema).unwrap();
        }
        let registry = builder.prepare().unwrap();
        for name in SCHEMA_NAMES {
            let entry = json!({ "$ref": uri(name) });
            let validator = jsonschema::options().with_registry(&registry).build(&entry).unwrap();
            validators.insert((name, strict), validator);
        }
    }
    validators
});

pub(super) fn faults(name: &str, value: &Value, strict: bool) -> Vec<String> {
    let errors = VALIDATORS[&(name, strict)].iter_errors(value);
    errors.map(|e| format!("{}: {e}", e.instance_path())).collect()
}

#[track_caller]
pub(super) fn assert_valid(name: &str, value: &Value) {
    for strict in [LENIENT, STRICT] {
        let faults = faults(name, value, strict);
        assert!(faults.is_empty(), "strict {strict}: {faults:#?}\n{value:#}");
    }
}

#[track_caller]
pub(super) fn assert_invalid(name: &str, value: &Value) {
    assert!(!faults(name, value, LENIENT).is_empty(), "fits {name}: {value:#}");
}

/// Asserts that `value` is valid, and that it really has a field that the schema does not list.
#[track_caller]
pub(super) fn assert_valid_despite_unknown_field(name: &str, value: &Value) {
    assert_eq!(faults(name, value, LENIENT), Vec::<String>::new());
    assert!(!faults(name, value, STRICT).is_empty(), "the strict form would let anything pass");
}
