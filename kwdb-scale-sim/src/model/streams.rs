//! Streams. Only their names and states are simulated.

use kwdb_scale_core::rows::StreamRow;
use kwdb_scale_core::topology::release::Feature;

use super::cluster::Cluster;
use super::types::QueryError;

impl Cluster {
    /// Switches a stream on or off. Creates it if it does not exist.
    pub fn set_stream(&mut self, name: &str, is_enabled: bool) {
        let was_enabled = self.streams.get(name).map(|stream| stream.is_enabled);
        if was_enabled == Some(is_enabled) {
            return;
        }

        let is_stopping = was_enabled == Some(true);
        let end_time = is_stopping.then(|| self.now());
        self.streams.insert(name.to_owned(), StreamRow::new(name, is_enabled, end_time));
    }

    pub(super) fn stream_rows(&self) -> Result<Vec<StreamRow>, QueryError> {
        if !self.config.capabilities().has(Feature::Streams) {
            return Err(QueryError::NoSuchTable);
        }
        Ok(self.streams.values().cloned().collect())
    }
}
