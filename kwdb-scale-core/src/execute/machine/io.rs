//! The inputs and outputs of the machine.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};

use crate::assess::Assessment;
use crate::comparison::{Comparison, Effort, EqualRanges, GoodCounts};
use crate::execute::event::{Look, Looked, Order, Progress};
use crate::hook::Hook;
use crate::journal::{ActResult, Cancel, End, Record};
use crate::observation::Observation;
use crate::ports::PortError;
use crate::topology::{Address, NodeId};

/// Something that the driver reports.
#[derive(Debug)]
pub(in crate::execute) enum Input {
    Looked(Looked),
    /// The results of a poll, with the inputs and the findings of its checks.
    Checked(Looked, Box<(Observation, Assessment)>),
    /// A comparison that is under way has found these ranges equal.
    Counted(EqualRanges),
    Compared(Comparison),
    Acted(ActResult),
    /// A sleep has ended.
    Woke,
    /// The guard's recommission was also sent to these members, which have not answered.
    Unanswered(Vec<NodeId>),
    /// The action has failed, but has done a part of its work for good.
    Advanced(PortError),
    /// The caller asks to stop or undo the operation.
    Cancel(Cancel),
    /// The caller asks for a pause at this time.
    Pause(Timestamp),
    Shutdown,
    HookEnded(Result<(), String>),
    /// The operations that blocked a repair are undone. Contains a note about each.
    MadeWay(Vec<Progress>),
    Journal(JournalState),
    /// The result of [`LockGuard::lapses`](crate::ports::LockGuard::lapses).
    Lease(Result<u32, PortError>),
    Extended(Extension),
    Panicked(String),
}

/// A task for the driver.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "only a few are queued at a time")]
pub(in crate::execute) enum Output {
    /// Append a record to the journal, in the background.
    Record(Record),
    /// Report progress to the caller.
    Notify(Progress),
    /// Poll the cluster and the hosts. Then report [`Input::Looked`], or [`Input::Checked`] if it has checks.
    Look(Look),
    /// Perform an action. Then report [`Input::Acted`] or [`Input::Advanced`].
    Act(Box<Order>),
    /// Wait. Then report [`Input::Woke`].
    Sleep(Sleep),
    /// Wait until all records are durable, or until one is older than `patience`. Then report
    /// [`Input::Journal`] and [`Input::Lease`].
    Sync {
        patience: Option<SignedDuration>,
    },
    /// Report the caller's requests and the end of a hook, if there are any.
    Listen,
    /// Make the lease last this long. Then report [`Input::Extended`] and [`Input::Lease`].
    ExtendLease(SignedDuration),
    ShortenLease,
    /// Try the append that has failed again, in the background.
    RepeatAppend,
    StartHook(Hook, NodeId),
    /// Wait until there is something to report to [`Output::Listen`].
    AwaitHook,
    /// Undo the operations that block a repair. Then report [`Input::MadeWay`].
    MakeWay,
    /// Begin or continue to compare the rows of time-series replicas. Then report [`Input::Compared`], or
    /// [`Input::Woke`] if a request of the caller, the time of a pause or the end of a slice comes first.
    Compare(CompareOrder),
    /// Let other work run if the budget is used up. Then report [`Input::Woke`].
    Yield,
    End(End),
}

#[derive(Clone, Debug)]
pub(in crate::execute) struct Sleep {
    pub until: Timestamp,
    pub waiting_for: String,
}

#[derive(Clone, Debug)]
pub(in crate::execute) struct CompareOrder {
    pub gateway: Address,
    pub effort: Effort,
    /// The number of time-series ranges in the last list.
    pub ranges: usize,
    pub earlier: Option<Arc<Comparison>>,
    pub counts: GoodCounts,
    pub pause_at: Option<Timestamp>,
}

/// The state of the records that the driver has been given.
#[derive(Clone, Debug, Default)]
pub(in crate::execute) enum JournalState {
    #[default]
    Durable,
    Behind,
    /// An append has failed, and no repetition has succeeded.
    Failed(PortError),
}

#[derive(Debug)]
pub(in crate::execute) enum Extension {
    Granted,
    /// The lock cannot be extended. Its lease, if it has one, ends at this time.
    Unsupported {
        held_until: Option<Timestamp>,
    },
    Failed(PortError),
}
