//! The inputs that a run gets from its caller, beside its plan and its ports.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use jiff::Timestamp;

use crate::comparison::Crash;
use crate::execute::event::Progress;
use crate::journal::{Ledger, Purpose, Record};
use crate::observation::Observation;
use crate::observe::Caller;
use crate::ports::HookRunner;
use crate::request::NodeRef;

/// The options of one run of an [`Operation`](crate::execute::Operation).
#[derive(Clone, Default)]
pub struct Launch {
    /// Runs the plan's hooks. Without it, every hook fails.
    pub hooks: Option<Arc<dyn HookRunner>>,
    /// Has the inputs of checks that only the caller knows.
    pub caller: Option<Arc<dyn Caller>>,
    /// The names of [risks](crate::assess::risks) to accept, as if the request did. The journal records them, so they
    /// also hold after later interruptions.
    pub accepted: BTreeSet<String>,
    /// The machines that will never come back, so that the operation no longer waits for them.
    ///
    /// For a leaving node, this replaces only the proof that its process has ended. The node must still be
    /// marked, empty and down. For a new host, an undo no longer removes certificates or an installation
    /// there.
    pub gone: Vec<NodeRef>,
    /// The current members. A resumed operation needs them if the plan's gateways have all left the cluster.
    pub members: Option<Observation>,
    /// The settings that newer operations have changed for good, and that an undo therefore leaves alone.
    pub ceded_settings: Vec<String>,
}

/// The caller that resumes an operation, and its purpose. The journal records it before the run begins.
#[derive(Clone, Debug)]
pub struct Resumer {
    /// The name of the caller.
    pub by: String,
    /// `None` continues the operation.
    pub purpose: Option<Purpose>,
    /// The last time that the previous run was seen alive, if that was after its last record.
    pub seen: Option<Timestamp>,
}

impl Resumer {
    pub(super) fn into_record(self) -> Record {
        let Self { by, purpose, seen } = self;
        match purpose {
            Some(purpose) => Record::ResumedTo { purpose, by, seen },
            None => Record::ResumedBy { by, seen },
        }
    }
}

/// The crashes, settings and unfinished work that older operations have left to a run.
#[derive(Default)]
pub struct Inheritance {
    /// The members that a count of another operation has crashed. The run counts nothing while one of them is a member.
    pub crashes: Vec<Crash>,
    /// The operations that a repair displaces, and the future that makes them [give way](Purpose::GiveWay). The repair
    /// awaits that after its preflight has passed, so one that is refused leaves them alone.
    pub displaced: Option<(Vec<Ledger>, BoxFuture<'static, Vec<Progress>>)>,
    /// The operation that [holds](Ledger::held_balancing) time-series balancing off.
    pub balancing_holder: Option<Ledger>,
    /// The cluster as it is now. Without it, the run takes over no setting of those operations.
    pub observation: Option<Observation>,
}
