//! Starts, follows, pauses, resumes and undoes operations.

mod close;
mod follow;
mod handle;
mod leftovers;
mod lock;
mod lost;
mod marks;
mod pause;
mod pause_request;
mod recommission;
mod repair;
mod resume;
mod start;
mod task;
mod unfinished;

pub(crate) use close::Gate;
pub use handle::{Operation, Proof, Stopped};
pub use leftovers::Leftover;
pub use recommission::{Recommission, Recommissioned};
pub use resume::ResumeOptions;
pub use unfinished::Unfinished;
