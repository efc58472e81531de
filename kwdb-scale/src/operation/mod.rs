//! Starts, follows, pauses, resumes and undoes operations.

mod follow;
mod handle;
mod leftovers;
mod lock;
mod pause;
mod recommission;
mod repair;
mod resume;
mod start;
mod unfinished;

pub(crate) use handle::Last;
pub use handle::{Operation, Proof, Stopped};
pub use leftovers::Leftover;
pub use unfinished::Unfinished;
