//! KWDB's release numbers.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A release number such as `V3.2.1`, ordered by its numbers.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Version {
    /// Major number.
    pub major: u16,
    /// Minor number.
    pub minor: u16,
    /// Patch number.
    pub patch: u16,
}

/// The error for a text that is not a release number.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("'{0}' is not a KWDB release number (such as V3.2.1)")]
pub struct NotAVersion(pub String);

impl Version {
    /// Creates the version `V{major}.{minor}.{patch}`.
    pub const fn new(major: u16, minor: u16, patch: u16) -> Self {
        Self { major, minor, patch }
    }

    /// Parses a build tag: `V3.2.1`, `3.2.1`, `V3.2.1-rc1`. A tag such as `unknown` (a plain `go build`)
    /// fails.
    pub fn parse(tag: &str) -> Result<Self, NotAVersion> {
        let bare = tag.trim().trim_start_matches(['v', 'V']);
        let numbers: String = bare.chars().take_while(|c| c.is_ascii_digit() || *c == '.').collect();
        let mut parts = numbers.trim_end_matches('.').split('.').map(|part| part.parse::<u16>().ok());

        let major = parts.next().flatten().ok_or_else(|| NotAVersion(tag.to_owned()))?;
        let minor = parts.next().flatten().ok_or_else(|| NotAVersion(tag.to_owned()))?;
        let patch = parts.next().flatten().unwrap_or(0);
        Ok(Self::new(major, minor, patch))
    }

    /// Returns `true` if the two differ at most in their patch numbers.
    pub(crate) fn is_same_minor(self, other: Self) -> bool {
        (self.major, self.minor) == (other.major, other.minor)
    }
}

impl TryFrom<String> for Version {
    type Error = NotAVersion;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text)
    }
}

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.to_string()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "V{}.{}.{}", self.major, self.minor, self.patch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_release_tags() {
        assert_eq!(Version::parse("V3.2.1"), Ok(Version::new(3, 2, 1)));
        assert_eq!(Version::parse("3.1").unwrap(), Version::new(3, 1, 0));
        assert_eq!(Version::parse("V3.2.1-rc1").unwrap(), Version::new(3, 2, 1));
        assert!(Version::parse("unknown").is_err());
    }
}
