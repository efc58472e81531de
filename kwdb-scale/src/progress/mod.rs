//! The progress of a running operation, for this process and for others.

mod event;
mod log;
mod running;

pub use event::{Event, Events, Snapshot};
pub(crate) use log::{Reader, record};
pub(crate) use running::{Backlog, Last, Live, Shared};
