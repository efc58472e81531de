//! Finds the notes of a cluster, and reads and writes the requests in them.

use kwdb_scale_core::ports::PortError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cluster::Cluster;
use crate::history::History;
use crate::history::note::Note;
use crate::history::requests::{Requests, RequestsById};

const REQUESTS: &str = "requests";

impl Cluster {
    /// Returns a note that lies where new journals go.
    pub(crate) fn note<T>(&self, name: String) -> Note<T>
    where
        T: Clone + Default + DeserializeOwned + PartialEq + Serialize,
    {
        match self.store() {
            Some(store) if !self.bypasses_store() => Note::shared(store.clone(), name),
            _ => Note::local(self.0.notes.clone(), name),
        }
    }

    /// Returns the note that lies beside the journal of this operation.
    pub(crate) async fn note_of_requests(&self, id: &str) -> Note<RequestsById> {
        if let Some(store) = &self.0.extras.store
            && let Some(shared) = store.shared()
            && !store.is_local(id).await
        {
            return Note::shared(shared.clone(), REQUESTS.to_owned());
        }
        Note::local(self.0.notes.clone(), REQUESTS.to_owned())
    }

    pub(crate) async fn read_requests(&self, id: &str) -> Result<Requests, PortError> {
        Ok(self.note_of_requests(id).await.read().await?.remove(id).unwrap_or_default())
    }

    pub(crate) async fn change_requests(
        &self,
        id: &str,
        change: impl Fn(&mut Requests),
    ) -> Result<(), PortError> {
        let change_ours = |all: &mut RequestsById| {
            change(all.entry(id.to_owned()).or_default());
            all.retain(|_, requests| *requests != Requests::default());
        };
        self.note_of_requests(id).await.update(change_ours).await
    }

    /// Requests that cannot be read are left out. A resume reads them again under its lock, and then fails.
    pub(super) async fn with_requests(&self, mut history: History) -> History {
        let unfinished = history.operations().filter(|past| !past.state().has_ended());
        for id in Vec::from_iter(unfinished.map(|past| past.id().to_owned())) {
            history.set_requests(&id, self.read_requests(&id).await.unwrap_or_default());
        }
        history
    }

    /// A failure only leaves them for the next operation.
    pub(crate) async fn forget_requests_of_ended(&self, history: &History) {
        let has_ended = |id: &str| history.get(id).is_some_and(|past| past.state().has_ended());
        let note = self.note::<RequestsById>(REQUESTS.to_owned());
        let _ = note.update(|all| all.retain(|id, _| !has_ended(id))).await;
    }
}
