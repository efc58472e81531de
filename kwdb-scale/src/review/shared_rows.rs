//! The comparison of rows that several attempts at one plan share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kwdb_scale_core::comparison::Comparison;

/// The first attempt that needs the comparison makes it.
#[derive(Clone, Default)]
pub(crate) struct SharedRows {
    comparison: Arc<Mutex<Option<Comparison>>>,
    forbids_counting: bool,
}

impl SharedRows {
    pub(crate) fn without_counting() -> Self {
        Self { forbids_counting: true, ..Self::default() }
    }

    pub(crate) fn needs_count(&self) -> bool {
        !self.forbids_counting && self.slot().is_none()
    }

    pub(crate) fn get(&self) -> Option<Comparison> {
        self.slot().clone()
    }

    pub(crate) fn set(&self, comparison: Option<Comparison>) {
        *self.slot() = comparison;
    }

    fn slot(&self) -> MutexGuard<'_, Option<Comparison>> {
        self.comparison.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
