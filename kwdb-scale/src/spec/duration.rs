//! Durations in the configuration.

use jiff::SignedDuration;
use kwdb_scale_core::words::parse_duration;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SignedDuration>, D::Error> {
    let invalid = || D::Error::custom("expected a duration, such as \"30s\"");
    let text = Option::<String>::deserialize(deserializer).map_err(|_| invalid())?;
    text.map(|text| parse_duration(&text).ok_or_else(invalid)).transpose()
}

/// Rewrites a duration in the form that `SignedDuration` reads. Returns other values unchanged.
pub(super) fn normalize(value: &toml::Value) -> toml::Value {
    match value.as_str().and_then(parse_duration) {
        Some(duration) => duration.to_string().into(),
        None => value.clone(),
    }
}
