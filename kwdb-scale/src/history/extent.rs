//! How much of a history is read.

use kwdb_scale_core::ports::{Journals, PortError};

/// This many journals in a row show that no other cluster is active beside ours.
pub(crate) const RECENT_JOURNALS: usize = 5;

/// The newest journals nearly always decide, and the list of all grows with the history.
#[derive(Clone, Copy)]
pub(crate) enum Extent {
    Newest,
    All,
}

impl Extent {
    pub(crate) const IN_TURN: [Self; 2] = [Self::Newest, Self::All];

    pub(crate) async fn list(self, journals: &dyn Journals) -> Result<Vec<String>, PortError> {
        match self {
            Self::Newest => {
                // The older ones among those are not contiguous.
                let mut ids = journals.recent(RECENT_JOURNALS).await?;
                Ok(ids.split_off(ids.len().saturating_sub(RECENT_JOURNALS)))
            }
            Self::All => journals.list().await,
        }
    }
}
