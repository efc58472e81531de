//! Finds and follows the running operation.

use std::io;
use std::path::Path;

use kwdb_scale_core::ports::{PortError, PortErrorKind};

use crate::cluster::Cluster;
use crate::error::Error;
use crate::progress::{Events, Reader, Snapshot};

impl Cluster {
    /// Returns the progress of the running operation, or `None` if there is none. The operation may run in any process on this machine.
    ///
    /// # Errors
    /// Returns [`Error::Port`] if the event log beside the operation lock cannot be read.
    pub fn running(&self) -> Result<Option<Snapshot>, Error> {
        match self.reader()? {
            Some(mut reader) => reader.snapshot().map_err(|e| self.unreadable(&e)),
            None => Ok(self.running_here().map(|operation| operation.snapshot())),
        }
    }

    /// Subscribes to the [running](Self::running) operation.
    ///
    /// The events are those of [`Operation::events`](crate::Operation::events), from the beginning. If the operation's process dies, they end without an `Ended`
    /// event.
    ///
    /// # Errors
    /// See [`running`](Self::running).
    pub async fn follow(&self) -> Result<Option<Events>, Error> {
        let Some(reader) = self.reader()? else { return Ok(None) };
        reader.follow().map_err(|e| self.unreadable(&e))
    }

    fn reader(&self) -> Result<Option<Reader>, Error> {
        let Some(directory) = self.journal_directory() else { return Ok(None) };
        Reader::open(directory).map_err(|e| self.unreadable(&e))
    }

    fn unreadable(&self, error: &io::Error) -> Error {
        let directory = self.journal_directory().unwrap_or(Path::new(".")).display();
        let cure = match error.kind() {
            io::ErrorKind::PermissionDenied => {
                "; run this as the user who owns it, or give it and its files to your user (chown -R)"
            }
            _ => "",
        };
        let error = PortError::new(PortErrorKind::Other, format!("{error}{cure}"));
        Error::port(format!("the event log in the journal directory {directory} cannot be read"), error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn permission_error_names_the_journal_directory_and_suggests_chown() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cluster.toml");
        std::fs::write(&file, "[cluster]\nsecure = false\nseeds = [\"127.0.0.1:1\"]\n").unwrap();
        let error = Cluster::open(&file)
            .await
            .unwrap()
            .unreadable(&io::ErrorKind::PermissionDenied.into())
            .to_string();
        assert!(
            error.contains(dir.path().join("kwscale-journal").to_str().unwrap()) && error.contains("chown"),
            "{error}"
        );
    }
}
