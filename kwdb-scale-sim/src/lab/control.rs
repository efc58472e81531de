//! Requests to the model of a simulated lab.

use super::{Lab, LabError, io_error};
use crate::model::{Gate, Hold};
use crate::process::lab::LabAddress;
use crate::process::wire::{Control, ControlReply};

#[doc(hidden)]
impl Lab {
    /// Closes `gate` after that many `passes`, and opens any other.
    pub fn hold(&self, gate: Gate, passes: u32) -> Result<(), LabError> {
        let hold = Hold { gate, passes_left: passes, is_reached: false };
        self.control(&Control::Hold(Some(hold))).map(drop)
    }

    /// Returns `true` once the cluster has reached the closed gate.
    pub fn is_held(&self) -> Result<bool, LabError> {
        Ok(matches!(self.control(&Control::IsHeld)?, ControlReply::IsHeld(true)))
    }

    pub fn release(&self) -> Result<(), LabError> {
        self.control(&Control::Hold(None)).map(drop)
    }

    pub(super) fn control(&self, control: &Control) -> Result<ControlReply, LabError> {
        LabAddress::read(&self.info.dir).and_then(|lab| lab.control(control)).map_err(io_error("lab"))
    }
}
