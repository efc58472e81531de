//! Operations that have not ended: which there are, and the commands that go on with each.

use std::path::PathBuf;

use kwdb_scale::{Damaged, History, Past};
use kwdb_scale_core::execute::{Cancel, End};
use kwdb_scale_local::FileJournals;

use crate::advice::command_in;
use crate::cli::Global;
use crate::failure::Failure;
use crate::ui::Ui;

/// A journal that cannot be read, with its path.
pub(crate) fn damage(journal: &Damaged) -> Failure {
    Failure::usage(format!(
        "{}; moved elsewhere it bars nothing, but its operation cannot be gone on with or undone then",
        journal.why
    ))
}

/// What an operation was and how far it came: one line.
fn describe(past: &Past) -> String {
    let ledger = past.ledger();
    let plan = &ledger.plan;
    let done = ledger.cursor.min(plan.steps.len());
    let stands = match &ledger.ended {
        Some(End::Stopped(stopped)) => format!("stopped: {}", stopped.message),
        _ if ledger.cancel == Some(Cancel::Undo) => "it was being undone".to_owned(),
        _ if done < plan.steps.len() => format!("at hand: {}", plan.describe(done)),
        _ => "all but its end".to_owned(),
    };
    format!(
        "{} of plan {}, begun {}, has not ended: {done} of {} steps done, {stands}",
        plan.kind(),
        plan.id,
        past.began().strftime("%Y-%m-%d %H:%M:%SZ"),
        plan.steps.len()
    )
}

/// The operations of a cluster with the commands that go on with them.
pub(crate) struct Survey<'a> {
    pub(crate) global: &'a Global,
    pub(crate) journals: FileJournals,
    pub(crate) history: History,
}

impl Survey<'_> {
    pub(crate) fn path(&self, past: &Past) -> PathBuf {
        self.journals.path(past.id())
    }

    /// The newest operation, unless it has ended for good.
    ///
    /// # Errors
    /// Exit code 2: a journal that may be the one is damaged.
    pub(crate) fn newest(&self) -> Result<Option<&Past>, Failure> {
        self.history.newest_unfinished().map_err(damage)
    }

    /// Why an operation must not be undone: newer ones have changed what it would take back, or what they did is not known;
    /// with the commands that take the newer ones back first, where they can be.
    pub(crate) fn bars_undo(&self, of: &Past) -> Option<String> {
        let overlaps = match self.history.undo_overlaps(of) {
            Ok(overlaps) => overlaps,
            Err(journal) => {
                return Some(format!("what a newer one has changed is not known: {}", journal.why));
            }
        };
        let (mut reasons, mut cures) = (Vec::new(), Vec::new());
        for overlap in &overlaps {
            let (by, plan) = (&overlap.by, &overlap.by.ledger().plan);
            let changed: Vec<String> = overlap.changed.iter().map(ToString::to_string).collect();
            reasons.push(format!(
                "{} of plan {} has changed {} since, and an undo would take that back ({})",
                plan.kind(),
                plan.id,
                changed.join(", "),
                self.path(by).display()
            ));
            // What has ended well is not taken back.
            cures.push(by.why().map(|_| format!("{} --undo", self.resume(by))));
        }
        let why = (!reasons.is_empty()).then(|| reasons.join("; "))?;
        // The newest first, as they were found.
        Some(match cures.into_iter().collect::<Option<Vec<String>>>() {
            Some(cures) => format!("{why}; take the newer back first, by {}", cures.join("\n  and then by ")),
            None => why,
        })
    }

    /// The command that goes on with an operation.
    fn resume(&self, of: &Past) -> String {
        command_in(self.global, Some(&self.path(of)), "resume")
    }

    /// How an operation is gone on with, and taken back.
    pub(crate) fn ways(&self, of: &Past) -> [String; 2] {
        let back = match self.bars_undo(of) {
            None => format!("take it back by {} --undo", self.resume(of)),
            Some(why) => format!("it cannot be taken back as it stands: {why}"),
        };
        [format!("go on with it by {}", self.resume(of)), back]
    }

    /// Each that has not ended, with its journal and how it is gone on with on lines of their own.
    pub(crate) fn texts(&self) -> Vec<String> {
        self.texts_but(None)
    }

    fn texts_but(&self, told: Option<&Past>) -> Vec<String> {
        let text = |past: &&Past| {
            let ways = self.ways(past).join("\n  ");
            format!("{}\n  its journal is {}\n  {ways}", describe(past), self.path(past).display())
        };
        let is_new = |past: &&&Past| told.is_none_or(|told| told.id() != past.id());
        self.history.unfinished().iter().filter(is_new).map(text).collect()
    }

    /// Says what has not ended, before another operation begins.
    pub(crate) fn warn(&self, ui: &Ui) {
        self.warn_but(ui, None);
    }

    /// The same, but for one that was told already.
    pub(crate) fn warn_but(&self, ui: &Ui, told: Option<&Past>) {
        // One that may be the newest is an error, and told as that.
        if self.newest().is_ok() {
            for journal in self.history.damaged() {
                ui.say(format_args!("warning: {}", damage(journal)));
            }
        }
        for text in self.texts_but(told) {
            ui.say(format_args!("warning: {text}\n  to hear no more of it, move its journal elsewhere"));
        }
    }
}
