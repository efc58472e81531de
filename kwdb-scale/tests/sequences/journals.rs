//! Judges each journal record at the moment when it is stored. `ports.rs` reports the records.

use std::time::Duration;

use kwdb_scale::core::journal::{self, Ledger};
use kwdb_scale::{End, Finish};

use crate::action::{Flag, Moment};
use crate::nodes::Node;
use crate::outcomes::{self, Outcome};
use crate::probe::{OperationId, Probe, Tracked};
use crate::promise::Promise;

impl Probe {
    /// Follows an operation through its journal, which also shows the undos that a repair performs.
    pub(crate) fn after_append(&self, id: &OperationId, entry: &journal::Record) {
        self.check_ranges();
        self.judge_controller(&id.journal, entry);
        self.track(id, entry);
        self.check_rows_after_resume(entry);
        self.check_copies(entry);
        self.check_power_cut(entry);

        if matches!(
            entry,
            journal::Record::Resumed | journal::Record::ResumedBy { .. } | journal::Record::Continued
        ) {
            self.record().timing.guarded_from = Some(self.world.now());
        }
        match entry {
            journal::Record::Admitted => self.after_admission(),
            journal::Record::Joined { .. } => self.after_join(),
            journal::Record::DataSafe => self.after_data_is_safe(),
            journal::Record::RowsUnproven { .. } => self.record().outcomes.push(Outcome::RepairLeftUnproven),
            journal::Record::StepDone { .. } => self.count_step(),
            journal::Record::Ended { end } => self.after_ending(id, end),
            _ => {}
        }
    }

    fn track(&self, id: &OperationId, entry: &journal::Record) {
        let mut record = self.record();
        record.running = Some(id.clone());
        if let journal::Record::Begun { plan } = entry {
            let promise = record.starting.take().unwrap_or_else(|| Promise::of_plan(plan, &self.nodes()));
            record.operations.insert(id.clone(), Tracked { promise, ledger: Ledger::new(*plan.clone()) });
        } else {
            record.operations.get_mut(id).unwrap().ledger.apply(entry).unwrap();
        }
    }

    fn count_step(&self) {
        match &mut self.record().interruption {
            Some((Moment::AfterSteps(0), due)) => due.notify_one(),
            Some((Moment::AfterSteps(after), _)) => *after -= 1,
            _ => {}
        }
    }

    fn after_join(&self) {
        if let Some((Moment::AfterJoin(seconds), due)) = self.record().interruption.clone() {
            self.world.at(self.world.now() + Duration::from_secs(seconds), move |_| due.notify_one());
        }
    }

    fn after_data_is_safe(&self) {
        if let Some((Moment::InLastPart(seconds), due)) = self.record().interruption.clone() {
            self.world.at(self.world.now() + Duration::from_secs(seconds), move |_| due.notify_one());
        }
    }

    /// Makes us responsible for a mark that we take over, although we do not set it.
    fn after_admission(&self) {
        self.count_step();

        let operation = self.record().running().clone();
        self.check_rows_at_admission(&operation);
        if operation.promise.has(Flag::TakeOver) {
            self.record().excuses.end_for_marks(&operation.ledger.plan.change.remove);
        }
    }

    fn after_ending(&self, id: &OperationId, end: &End) {
        let operation = self.record().running().clone();
        self.record().outcomes.extend(outcomes::reached_by(&operation, end, &self.setup));
        self.check_rows_at_end(&operation, end);

        if let End::Stopped(stopped) = end
            && !stopped.reason.is_final()
        {
            self.check_stop(id, &operation, stopped);
        }

        if matches!(end, End::Done(_))
            && let Err(broken) = operation.promise.check(&operation.ledger, &self.nodes())
        {
            self.fail(broken);
        }

        self.excuse_leftovers(&operation, end);
    }

    /// Excuses the marks and the hooks that an ending leaves to the user.
    fn excuse_leftovers(&self, operation: &Tracked, end: &End) {
        let plan = &operation.ledger.plan;
        if matches!(end, End::Done(_))
            && plan.request.options.finish == Finish::LeaveDrained
            && plan.gone().is_empty()
        {
            for leaving in &plan.leaving {
                self.record().excuses.grant_for_mark(leaving.node);
            }
        }

        // An empty node that is cut off looks like one that was stopped, so an undo says that it stays
        // removed.
        if matches!(end, End::Undone(_)) {
            let seems_removed = |node: &Node| node.is_cut_off && node.is_marked && node.replicas == 0;
            for node in self.nodes().into_iter().filter(seems_removed) {
                self.record().excuses.grant_for_mark(node.id);
            }
        }

        // An operation that can be resumed excuses nothing: its last ending must name what it leaves behind.
        let can_be_resumed = matches!(end, End::Stopped(stopped) if !stopped.reason.is_final());
        if !can_be_resumed {
            for warning in operation.ledger.warnings() {
                self.record().excuses.note_warning(&warning);
            }
        }
    }
}
