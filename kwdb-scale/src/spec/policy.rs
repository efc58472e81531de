//! `[policy]`: thresholds and timeouts.

use std::collections::BTreeMap;

use jiff::SignedDuration;
use kwdb_scale_core::policy::Policy;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use super::plain::unknown_key;
use super::{Place, Wrong};

/// The longest duration that is accepted. Anything longer is a mistake, and the limit keeps sums of durations
/// from overflowing.
pub(super) const LONGEST: SignedDuration = SignedDuration::from_hours(366 * 24);

/// Deserializes and validates `[policy]` in any format, such as JSON.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Policy, D::Error> {
    let table = BTreeMap::<String, toml::Value>::deserialize(deserializer)?;
    policy_of(&table).map_err(|wrong| D::Error::custom(wrong.what))
}

/// Validates a policy that was built in code.
pub(super) fn check(policy: &Policy) -> Result<(), Wrong> {
    let table = toml::Table::try_from(policy)
        .map_err(|e| Wrong { place: Place::Policy(String::new()), what: format!("[policy]: {e}") })?;
    policy_of(&table.into_iter().collect()).map(drop)
}

/// Validates the table, and returns the default policy with the table's values applied.
pub(super) fn policy_of(table: &BTreeMap<String, toml::Value>) -> Result<Policy, Wrong> {
    let wrong = |key: &str, what: String| Wrong { place: Place::Policy(key.to_owned()), what };
    // Newer fields are not serialized at their defaults, so set them to get the full list of keys.
    let every_key =
        Policy { min_disk_percent: 0, stays_down: SignedDuration::from_secs(1), ..Policy::default() };
    let defaults = serde_json::to_value(every_key).unwrap_or_default();
    let known: Vec<&str> =
        defaults.as_object().into_iter().flatten().map(|(name, _)| name.as_str()).collect();
    for (name, value) in table {
        let fail = |what: String| Err(wrong(name, format!("[policy]: {name} = {value} {what}")));
        if !known.contains(&name.as_str()) {
            return Err(wrong(name, format!("[policy]: {}", unknown_key(name, &known))));
        }
        let alone = toml::Table::from_iter([(name.clone(), value.clone())]);
        match alone.try_into::<Policy>() {
            Err(e) => {
                let why = e.message().split_whitespace().collect::<Vec<_>>().join(" ");
                // Omit the type errors of serde and jiff, which do not help the user.
                let is_type = ["invalid type", "failed to parse"].iter().any(|words| why.starts_with(words));
                let why = if is_type { String::new() } else { format!(": {why}") };
                return fail(format!("cannot be used{why}; expected a value such as {}", example(name)));
            }
            Ok(policy) if !(2..=1000).contains(&policy.samples) => {
                return fail("is out of range; expected 2 to 1000".to_owned());
            }
            Ok(policy) => {
                let duration = serde_json::to_value(&policy).ok();
                let duration = duration.as_ref().and_then(|p| p.get(name)?.as_str()?.parse().ok());
                if duration.is_some_and(|d: SignedDuration| d > LONGEST) {
                    return fail("is longer than a year; expected a value such as \"30s\"".to_owned());
                }
                if duration.is_some_and(|d: SignedDuration| !d.is_positive()) {
                    return fail(format!("is not positive; expected a value such as {}", example(name)));
                }
            }
        }
    }
    let given: toml::Table = table.iter().map(|(name, value)| (name.clone(), value.clone())).collect();
    let policy: Policy = given.try_into().map_err(|e| wrong("", format!("[policy]: {}", e.message())))?;
    if policy.poll > policy.stall_after {
        let (poll, stall) = (policy.poll, policy.stall_after);
        let changed = if table.contains_key("poll") { "poll" } else { "stall_after" };
        return Err(wrong(
            changed,
            format!(
                "[policy]: poll = {poll:#} is longer than stall_after = {stall:#}, within which progress must \
                 be observed; change one of them"
            ),
        ));
    }
    Ok(policy)
}

fn example(key: &str) -> &'static str {
    match key {
        "samples" | "list_ranges" => "3",
        "min_disk_percent" => "50",
        _ => "\"30s\"",
    }
}
