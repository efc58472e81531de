//! A text that must never be shown.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;

/// A password or a key. `Debug` and `Display` print `[redacted]`; there is no `Serialize`.
#[derive(Clone, Deserialize, Eq, PartialEq)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Takes the text in.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text itself, for the one call that needs it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[redacted]")
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[redacted]")
    }
}

/// Formats environment variables without their values.
#[doc(hidden)]
pub fn redacted(env: &BTreeMap<String, String>) -> BTreeMap<&str, Secret> {
    env.keys().map(|name| (name.as_str(), Secret::new(""))).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn never_shown() {
        let s = super::Secret::new("hunter2");
        assert_eq!(format!("{s} {s:?}"), "[redacted] [redacted]");
    }
}
