//! The only state of the service: one file for each reviewed plan.

use std::io::{self, ErrorKind, Write as _};
use std::path::PathBuf;

use kwdb_scale::Plan;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

#[derive(Deserialize, Serialize)]
pub(crate) struct Ticket {
    pub(crate) plan: Plan,
    pub(crate) cause: Option<String>,
}

pub(crate) struct Tickets(PathBuf);

impl Tickets {
    pub(crate) fn in_dir(directory: PathBuf) -> Result<Self, String> {
        std::fs::create_dir_all(&directory).map_err(|error| format!("{}: {error}", directory.display()))?;
        Ok(Self(directory))
    }

    /// Stores a ticket, and returns its number. A ticket never changes, so instances need no lock.
    pub(crate) fn add(&self, ticket: &Ticket) -> io::Result<u32> {
        let number = rand::random();
        let mut file = NamedTempFile::new_in(&self.0)?;
        file.write_all(&serde_json::to_vec(ticket)?)?;
        file.as_file().sync_all()?;
        file.persist_noclobber(self.path(number))?;
        Ok(number)
    }

    pub(crate) fn get(&self, number: u32) -> io::Result<Option<Ticket>> {
        match std::fs::read(self.path(number)) {
            Ok(text) => Ok(Some(serde_json::from_slice(&text)?)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn path(&self, number: u32) -> PathBuf {
        self.0.join(format!("{number}.json"))
    }
}
