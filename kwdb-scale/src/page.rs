//! A call for a person, in the form that a pager takes.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Calls a person, or takes such a call back.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Page {
    /// Names the cluster and the cause, such as `north/no-spare:db3`. It is the same in each instance of a service,
    /// and when the page is resolved.
    pub key: String,
    /// What has happened, and what to do.
    pub text: String,
    /// `true` if the cause has passed.
    pub is_resolved: bool,
}

impl Page {
    pub(crate) fn new(cluster: &str, cause: &str, text: String) -> Self {
        Self { key: format!("{cluster}/{cause}"), text, is_resolved: false }
    }
}

impl fmt::Display for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_resolved {
            write!(f, "resolved: {}", self.key)
        } else {
            write!(f, "{}: {}", self.key, self.text)
        }
    }
}
