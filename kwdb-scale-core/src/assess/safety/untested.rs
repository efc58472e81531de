//! The names of the conditions that an answer could not test.

use std::fmt;
use std::str::FromStr;

use serde::{Serialize, Serializer};

/// A condition that an [`Answer`](super::Answer) could not test. It makes the answer no, unless the request accepts it.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Untested {
    /// The remaining replicas may not have caught up, because the admin RPC cannot be used.
    CatchingUp,
    /// A process may still use the directories of a node, whose host is not configured or does not answer.
    Directories,
    /// `VACUUM TS DATABASES` may run, because the query for it has failed.
    Vacuum,
    /// The log in a store names another cluster, which may still need it. The login may lead to another site.
    OtherCluster,
    /// The disks of a node that died may have time-series rows that the cluster lacks. Its repair has skipped the
    /// count or has found short replicas, or this cluster's rows cannot all be counted.
    Rows,
    /// The answer may be about another site: neither the host nor its store names the cluster, or the
    /// configuration has no `id` and leaves a doubt.
    Site,
    /// The node runs a job of a type that this library does not know, or the jobs cannot be read.
    Jobs,
}

impl Untested {
    const ALL: [Self; 7] = [
        Self::CatchingUp,
        Self::Directories,
        Self::Vacuum,
        Self::OtherCluster,
        Self::Rows,
        Self::Site,
        Self::Jobs,
    ];

    /// Returns the name that JSON has, and that `--accept` takes.
    pub fn name(self) -> &'static str {
        match self {
            Self::CatchingUp => "catching_up",
            Self::Directories => "directories",
            Self::Vacuum => "vacuum",
            Self::OtherCluster => "other_cluster",
            Self::Rows => "rows",
            Self::Site => "site",
            Self::Jobs => "jobs",
        }
    }
}

impl fmt::Display for Untested {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Untested {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// Parses a [name](Untested::name). A dash may stand for an underscore, as in the names of checks.
impl FromStr for Untested {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.replace('-', "_");
        let found = Self::ALL.into_iter().find(|condition| condition.name() == name);
        found.ok_or_else(|| format!("expected one of {}", Self::ALL.map(Self::name).join(", ")))
    }
}
