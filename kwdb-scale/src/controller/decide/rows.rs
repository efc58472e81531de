//! Raises an alert while an operation has left the rows of time-series replicas unproven, or streams without their capture.

use kwdb_scale_core::fact::Fact;

use super::Situation;
use super::journals::came_to_nothing;
use crate::controller::Alert;
use crate::history::Past;
use crate::supervision::aftermath::DoubtedRows;

impl Situation<'_> {
    pub(super) fn ended_streams(&self) -> Option<Alert> {
        let alert = match self.aftermath.ended_streams(self.history) {
            Fact::Known(ended) => {
                ended.map(|(repair, streams)| Alert::StreamsEnded { streams, token: token_of(repair) })
            }
            Fact::Unknown(_) => self.raised(|alert| matches!(alert, Alert::StreamsEnded { .. })),
        };
        alert.filter(|alert| !self.is_cleared_by_token(alert))
    }

    pub(super) fn unproven_rows(&self) -> Option<Alert> {
        let alert = match self.aftermath.doubted_rows(self.history, self.observation, self.now) {
            // A change that short replicas have refused has the alert of an action that fails.
            Fact::Known(rows) => {
                rows.filter(|rows| !came_to_nothing(rows.since)).map(|DoubtedRows { since, details }| {
                    Alert::RowsUnproven { goal: since.goal(), token: token_of(since), details }
                })
            }
            Fact::Unknown(_) => self.raised(|alert| matches!(alert, Alert::RowsUnproven { .. })),
        };
        alert.filter(|alert| !self.is_cleared_by_token(alert))
    }

    pub(super) fn is_aftermath_known(&self) -> bool {
        self.aftermath.ended_streams(self.history).known().is_some()
            && self.aftermath.doubted_rows(self.history, self.observation, self.now).known().is_some()
    }

    /// What is unknown neither raises an alert nor clears it.
    fn raised(&self, is_wanted: fn(&Alert) -> bool) -> Option<Alert> {
        self.memory.raised.iter().find(|alert| is_wanted(alert)).cloned()
    }

    fn is_cleared_by_token(&self, alert: &Alert) -> bool {
        matches!(alert, Alert::StreamsEnded { token, .. } | Alert::RowsUnproven { token, .. } if self.desired.released.contains(token))
    }
}

fn token_of(past: &Past) -> String {
    past.id().to_owned()
}
