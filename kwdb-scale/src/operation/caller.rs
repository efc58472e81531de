//! Refuses what no caller may ask for.

use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{PortError, PortErrorKind};

use crate::error::{Error, ErrorReason};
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

pub(super) fn must_be_no_repair(plan: &Plan) -> Result<(), Error> {
    if !plan.marks_dead_nodes() {
        return Ok(());
    }
    Err(cannot_pause(
        "it removes dead nodes, and a repair must not wait before its data is safe; let it finish, or resume it",
    ))
}

pub(super) fn cannot_pause(why: &str) -> Error {
    let error = PortError::new(PortErrorKind::Denied, why);
    Error::because(ErrorReason::CannotPause, "the operation cannot be paused", error)
}
