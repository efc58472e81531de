//! Execution of a plan.
//!
//! A pure state machine makes every decision. [`Operation`] drives it through the [ports](crate::ports). It
//! records each action before performing it and the outcome afterwards, so it can be resumed from its journal
//! at any point. [`step`] offers the same machine to callers who perform its effects themselves.

mod awaited;
mod canceller;
mod driver;
mod ending;
mod event;
mod hooks;
mod inputs;
mod late_calls;
mod leftovers;
mod lost;
mod machine;
mod moves;
mod observe;
mod operation;
mod overlap;
mod owed;
mod perform;
mod reach;
mod recorder;
mod roll_call;
mod roster;
mod state;
mod steps;
mod summary;
mod suspension;
mod text;
mod warnings;
mod watch;
mod work;

pub use crate::journal::{
    self, Act, ActResult, Cancel, Certification, End, JournalRecord, Ledger, OutOfOrder, Purpose, Record,
    SavedSetting, StopReason, Stopped, StreamGap,
};
pub use crate::ports::Ports;
pub use awaited::Awaited;
pub use canceller::Canceller;
pub use driver::Advance;
pub use event::{
    Begun, EVENT_SCHEMA, Effect, Event, Look, Looked, Nudge, Nudged, Order, Progress, Statuses, WaitReason,
};
pub use inputs::{Caller, check_for_plan};
pub use leftovers::{Remains, clean_certificates};
pub use machine::step;
pub use observe::{ObserveError, ObserveOptions, confirm_sole_loss, observe, observe_details, observe_nodes};
pub use operation::{EventStream, ExecuteError, Operation};
pub use overlap::Changed;
pub use owed::{Owed, hook_node};
pub use state::State;
