//! Starts, follows, pauses, resumes and undoes operations.

// The page of `Cluster` lists its methods in the order of these modules.
mod start;

mod recheck;

mod by_id;

mod unfinished;

mod resume;

mod control;

mod caller;
mod close;
mod key;
mod launch;
mod leftovers;
mod recommission;

mod handle;
mod lock;
mod lost;
mod mirror;
mod obey;
mod outcome;
mod reopen;
mod repair;
mod spawn;
mod task;

pub use handle::Operation;
pub use leftovers::Leftover;
pub(crate) use lock::HeldLock;
pub(crate) use outcome::result_of_run;
pub use outcome::{Proof, Stopped};
pub use recheck::Recheck;
pub(crate) use recommission::find_node;
pub use recommission::{Recommission, Recommissioned};
pub(crate) use repair::CURE_LOCK_LABEL;
pub use resume::ResumeOptions;
pub use unfinished::Unfinished;
