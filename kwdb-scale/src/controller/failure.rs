//! The failure of a controller's action.

use kwdb_scale_core::ports::{PortError, PortErrorKind};

use super::{Alert, Decision};
use crate::error::{Error, ErrorReason};

pub(super) struct Failure {
    pub(super) error: Error,
    /// Takes the place of the general [`Alert::Failing`].
    alert: Option<Box<Alert>>,
}

impl Failure {
    /// Creates the failure of a repair that needs a person.
    pub(super) fn of_repair(alert: Alert, reason: ErrorReason) -> Self {
        let cause = PortError::new(PortErrorKind::Denied, "it needs a person").with_source(alert.to_string());
        let error = Error::because(reason, "the repair has not begun", cause);
        Self { error, alert: Some(Box::new(alert)) }
    }

    pub(super) fn alert(&self, action: &Decision) -> Alert {
        match &self.alert {
            Some(alert) => Alert::clone(alert),
            None => Alert::failing(Some(action), &self.error),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { error, alert: None }
    }
}
