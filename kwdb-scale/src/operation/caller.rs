//! Checks the name that a caller gives for the journal.

use crate::error::Error;
use crate::history::initiator::is_controller;
use crate::spec::SpecError;

/// Controllers trust the journals under their names, and take a repair as proof that its machine is off.
pub(super) fn must_not_pose_as_controller(by: Option<&str>) -> Result<(), Error> {
    let Some(by) = by.filter(|by| is_controller(by)) else { return Ok(()) };
    let what = format!(
        "by: '{}' is the name of a controller; put a prefix of your own before it",
        by.escape_debug()
    );
    Err(Error::Spec(SpecError::new(None, what)))
}
