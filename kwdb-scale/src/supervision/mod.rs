//! What a supervisor and a controller share: their readings, their pages, the results of runs, and the watch over rows.

pub(crate) mod aftermath;
pub(crate) mod deaths;
pub(crate) mod pager;
pub(crate) mod reader;
pub(crate) mod results;
mod supervisor;
pub(crate) mod watch;

pub use supervisor::Supervisor;

/// A site may have both. Each has notes of its own, so that neither resolves the pages of the other.
#[derive(Clone, Copy)]
pub(crate) enum Role {
    Supervisor,
    Controller,
}

impl Role {
    /// Clusters may share a directory, and with it the notes.
    fn name_of_note(self, kind: &str, cluster: &str) -> String {
        let role = match self {
            Self::Supervisor => "supervisors",
            Self::Controller => "controllers",
        };
        format!("{kind}-of-{role}/{cluster}")
    }
}
