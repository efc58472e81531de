//! The progress of a running operation, for this process and for others.

mod event;
mod log;

pub use event::{Event, Events, Snapshot};
pub(crate) use log::{Reader, record};
