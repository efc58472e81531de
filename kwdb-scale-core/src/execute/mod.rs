//! Execution of a plan.
//!
//! A pure state machine makes every decision. [`Operation`] drives it through the [ports](crate::ports). It
//! records each action before performing it and the outcome afterwards, so it can be resumed from its journal
//! at any point.

// Only `io` calls ports or awaits anything. All other modules are pure, and none of them imports it.

mod aftermath;
mod event;
mod guard;
mod io;
mod machine;
mod members;
mod moves;
mod report;
mod state;
mod steps;

pub use crate::journal::{
    self, Act, ActResult, Cancel, Certification, End, Estimate, JournalRecord, Ledger, OutOfOrder, Purpose,
    Record, SavedSetting, StepTime, StopReason, Stopped, StreamGap,
};
pub use crate::observe::observe_details;
pub use crate::ports::Ports;
pub use aftermath::overlap::Changed;
pub use aftermath::owed::{Owed, hook_node};
pub use event::{EVENT_SCHEMA, Progress, WaitReason};
pub use io::canceller::Canceller;
pub use io::driver::Advance;
pub use io::holds::{end_hold, hold_balancing, record_findings, release_balancing};
pub use io::launch::{Inheritance, Launch, Resumer};
pub use io::leftovers::{Remains, clean_certificates};
pub use io::operation::{EventStream, ExecuteError, Operation};
