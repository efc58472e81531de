//! The processes that use the directories of a host's node.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The way in which a process uses a directory of a node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DirectoryHold {
    /// It is a node, and holds the lock of the store.
    Node,
    /// It holds the lock of the store, and was not started as a node.
    Lock,
    /// It has a file open there.
    File,
    /// It is a node that was started with the directory, or with one above or below: time-series data has no
    /// lock.
    Data,
}

/// A process that uses a directory of a host's node.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct DirectoryUser {
    /// The way in which it uses the directory.
    pub hold: DirectoryHold,
    /// Its process id on the machine, or 0 if the kernel does not report it.
    pub pid: u32,
    /// Its user, by name or number.
    pub user: String,
    /// Its name.
    pub name: String,
}

impl DirectoryUser {
    /// Creates the description of a process.
    pub fn new(hold: DirectoryHold, pid: u32, user: impl Into<String>, name: impl Into<String>) -> Self {
        Self { hold, pid, user: user.into(), name: name.into() }
    }

    /// Returns `true` if it is a node that has the directory as its store.
    pub fn is_node(&self) -> bool {
        self.hold == DirectoryHold::Node
    }

    pub(crate) fn lives_on_it(&self) -> bool {
        matches!(self.hold, DirectoryHold::Node | DirectoryHold::Data)
    }
}

impl fmt::Display for DirectoryUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.pid {
            0 => f.write_str("a process that the kernel does not name")?,
            pid => write!(f, "process {pid} ({}, of user {})", self.name, self.user)?,
        }
        f.write_str(match self.hold {
            DirectoryHold::Node => ", a node that runs on it",
            DirectoryHold::Lock => ", which holds its lock",
            DirectoryHold::File => ", which has a file open there",
            DirectoryHold::Data => ", a node that has data there",
        })
    }
}
