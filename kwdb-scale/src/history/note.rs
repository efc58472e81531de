//! One note, read and written as a typed value.

use std::marker::PhantomData;
use std::sync::Arc;

use kwdb_scale_core::ports::{Notes, PortError, PortErrorKind, SharedStore};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::store::tag_store_error;

/// An attempt fails only if another writer has succeeded.
const MOST_ATTEMPTS: usize = 50;

#[derive(Clone)]
pub(crate) struct Note<T> {
    place: Arc<dyn Notes>,
    is_shared: bool,
    name: String,
    value: PhantomData<fn() -> T>,
}

impl<T: Clone + Default + DeserializeOwned + PartialEq + Serialize> Note<T> {
    pub(crate) fn local(place: Arc<dyn Notes>, name: String) -> Self {
        Self { place, is_shared: false, name, value: PhantomData }
    }

    pub(crate) fn shared(store: Arc<dyn SharedStore>, name: String) -> Self {
        Self { place: store, is_shared: true, name, value: PhantomData }
    }

    pub(crate) async fn read(&self) -> Result<T, PortError> {
        self.parse(&self.read_text().await?)
    }

    /// Applies `change` to the newest value, and so may call it more than once. Writes only if that changes something.
    pub(crate) async fn update<R>(&self, mut change: impl FnMut(&mut T) -> R) -> Result<R, PortError> {
        for _ in 0..MOST_ATTEMPTS {
            let old_text = self.read_text().await?;
            let old = self.parse(&old_text)?;

            let mut new = old.clone();
            let result = change(&mut new);
            if new == old {
                return Ok(result);
            }

            let new_text = serde_json::to_string(&new).map_err(|error| self.malformed(&error))?;
            let replacing = self.place.replace_note(&self.name, &old_text, &new_text);
            if replacing.await.map_err(|error| self.tag(error))? {
                return Ok(result);
            }
        }
        Err(PortError::new(PortErrorKind::Deadline, format!("others keep writing the note {}", self.name)))
    }

    async fn read_text(&self) -> Result<String, PortError> {
        self.place.note(&self.name).await.map_err(|error| self.tag(error))
    }

    fn parse(&self, text: &str) -> Result<T, PortError> {
        if text.is_empty() {
            return Ok(T::default());
        }
        serde_json::from_str(text).map_err(|error| self.malformed(&error))
    }

    fn malformed(&self, error: &serde_json::Error) -> PortError {
        let text = format!(
            "the note {} is damaged ({error}); delete it from notes.json or from the table kwscale_notes",
            self.name
        );
        PortError::new(PortErrorKind::Malformed, text)
    }

    fn tag(&self, error: PortError) -> PortError {
        if self.is_shared { tag_store_error(error) } else { error }
    }
}
