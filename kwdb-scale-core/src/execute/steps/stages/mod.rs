//! The parts of a run that are no step of its plan. Each polls and decides as a step does.

pub(in crate::execute) mod preflight;
pub(in crate::execute) mod recheck;
pub(in crate::execute) mod rows;
pub(in crate::execute) mod suspend;
pub(in crate::execute) mod undo;
