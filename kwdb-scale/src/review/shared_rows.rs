//! The comparison of rows that several attempts at one plan share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kwdb_scale_core::comparison::Comparison;

/// The first attempt that needs the comparison makes it.
#[derive(Clone, Default)]
pub(crate) struct SharedRows(Arc<Mutex<Option<Comparison>>>);

impl SharedRows {
    pub(crate) fn get(&self) -> Option<Comparison> {
        self.slot().clone()
    }

    pub(crate) fn set(&self, comparison: Option<Comparison>) {
        *self.slot() = comparison;
    }

    fn slot(&self) -> MutexGuard<'_, Option<Comparison>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
