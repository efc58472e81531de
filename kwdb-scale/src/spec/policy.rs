//! `[policy]`: thresholds and timeouts.

use std::collections::BTreeMap;
use std::fmt::Display;

use jiff::SignedDuration;
use kwdb_scale_core::policy::Policy;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use super::duration::normalize;
use super::plain::{explain_unknown_key, one_line_message};
use super::{Place, ValidationError};

/// The longest duration that is accepted. Anything longer is a mistake, and the limit keeps sums of durations
/// from overflowing.
pub(super) const LONGEST: SignedDuration = SignedDuration::from_hours(366 * 24);

/// Deserializes and validates `[policy]` in any format, such as JSON.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Policy, D::Error> {
    let table = BTreeMap::<String, toml::Value>::deserialize(deserializer)?;
    from_table(&table).map_err(|wrong| D::Error::custom(wrong.what))
}

/// Validates a policy that was built in code.
pub(super) fn check(policy: &Policy) -> Result<(), ValidationError> {
    let table = toml::Table::try_from(policy).map_err(|e| error_at_key("", e))?;
    from_table(&table.into_iter().collect()).map(drop)
}

pub(super) fn from_table(table: &BTreeMap<String, toml::Value>) -> Result<Policy, ValidationError> {
    let known = known_keys();
    let known: Vec<&str> = known.iter().map(String::as_str).collect();
    for (key, value) in table {
        if !known.contains(&key.as_str()) {
            return Err(error_at_key(key, explain_unknown_key(key, &known)));
        }
        check_value(key, value).map_err(|what| error_at_key(key, format!("{key} = {value} {what}")))?;
    }

    let given = toml::Table::from_iter(table.iter().map(|(key, value)| (key.clone(), normalize(value))));
    let policy: Policy = given.try_into().map_err(|e| error_at_key("", e.message()))?;

    if policy.poll > policy.stall_after {
        let changed = if table.contains_key("poll") { "poll" } else { "stall_after" };
        let what = format!(
            "poll = {:#} is longer than stall_after = {:#}, within which progress must be observed; \
             change one of them",
            policy.poll, policy.stall_after
        );
        return Err(error_at_key(changed, what));
    }
    Ok(policy)
}

fn error_at_key(key: &str, what: impl Display) -> ValidationError {
    ValidationError { place: Place::Policy(key.to_owned()), what: format!("[policy]: {what}") }
}

fn known_keys() -> Vec<String> {
    // Newer fields are not serialized at their defaults, so set them to get the full list of keys.
    let every_key =
        Policy { min_disk_percent: 0, stays_down: SignedDuration::from_secs(1), ..Policy::default() };
    let fields = serde_json::to_value(every_key).unwrap_or_default();
    fields.as_object().into_iter().flatten().map(|(key, _)| key.clone()).collect()
}

/// Validates one entry of `[policy]`, by applying it alone to the defaults. An error such as "is out of
/// range" continues a sentence that the caller begins with `samples = 1`.
fn check_value(key: &str, value: &toml::Value) -> Result<(), String> {
    let alone = toml::Table::from_iter([(key.to_owned(), normalize(value))]);
    let policy: Policy = alone.try_into().map_err(|error| explain_unusable_value(key, &error))?;
    // This can fail only for the key `samples`, because all other fields have their defaults.
    if !(2..=1000).contains(&policy.samples) {
        return Err("is out of range; expected 2 to 1000".to_owned());
    }

    let Some(duration) = duration_field(&policy, key) else { return Ok(()) };
    if duration > LONGEST {
        return Err("is longer than a year; expected a value such as \"30s\"".to_owned());
    }
    if !duration.is_positive() {
        return Err(format!("is not positive; expected a value such as {}", example_value(key)));
    }
    Ok(())
}

fn explain_unusable_value(key: &str, error: &toml::de::Error) -> String {
    let why = one_line_message(error);
    // Omit the type errors of serde and jiff, which do not help the user.
    let is_type_error = why.starts_with("invalid type") || why.starts_with("failed to parse");
    let why = if is_type_error { String::new() } else { format!(": {why}") };
    format!("cannot be used{why}; expected a value such as {}", example_value(key))
}

/// Returns the field named `key`, if it is serialized as a duration.
fn duration_field(policy: &Policy, key: &str) -> Option<SignedDuration> {
    let fields = serde_json::to_value(policy).ok()?;
    fields.get(key)?.as_str()?.parse().ok()
}

fn example_value(key: &str) -> &'static str {
    match key {
        "samples" | "list_ranges" => "3",
        "min_disk_percent" => "50",
        _ => "\"30s\"",
    }
}
