//! The progress of a running operation, for this process and for others.

mod event;
mod filter;
mod log;
mod moves;
mod overall;
pub(crate) mod remote;
mod replay;
mod running;

pub use event::{Event, Events, Snapshot};
pub use filter::EventFilter;
pub(crate) use log::{Reader, record};
pub(crate) use overall::Overall;
pub(crate) use running::{Backlog, LastStarted, SharedRun, SimulatedLog, trace_warning};

pub(crate) const NOT_SHARED: &str =
    "it runs on another machine; to see its progress here, share a store (ClusterBuilder::store)";
