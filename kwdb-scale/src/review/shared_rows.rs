//! The comparison of rows that several attempts at one plan share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kwdb_scale_core::comparison::Comparison;

/// The first attempt that needs the comparison makes it.
#[derive(Clone, Default)]
pub(crate) struct SharedRows {
    latest: Arc<Mutex<Latest>>,
    forbids_counting: bool,
}

#[derive(Default)]
struct Latest {
    comparison: Option<Comparison>,
    is_current: bool,
}

impl SharedRows {
    pub(crate) fn without_counting() -> Self {
        Self { forbids_counting: true, ..Self::default() }
    }

    pub(crate) fn needs_count(&self) -> bool {
        !self.forbids_counting && !self.latest().is_current
    }

    pub(crate) fn get(&self) -> Option<Comparison> {
        self.latest().comparison.clone()
    }

    pub(crate) fn set(&self, comparison: Option<Comparison>) {
        *self.latest() = Latest { is_current: comparison.is_some(), comparison };
    }

    /// Makes the next attempt count again.
    pub(crate) fn expire(&self) {
        self.latest().is_current = false;
    }

    fn latest(&self) -> MutexGuard<'_, Latest> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
