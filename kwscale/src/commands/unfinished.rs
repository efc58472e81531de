//! Operations that have not ended: which there are, and the commands that go on with each.

use std::path::{Path, PathBuf};

use kwdb_scale::{Cluster, Damaged, Error, History, Past};
use kwdb_scale_core::execute::{Cancel, End};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_local::FileJournals;

use crate::advice::command_in;
use crate::cli::Global;
use crate::failure::Failure;
use crate::ui::Ui;
use crate::ways::{Marks, goes_on, in_a_sentence, next_commands};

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
        Some(End::Stopped(stopped)) => format!("stopped: {}", stopped.message.trim_start_matches("stopped ")),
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
    pub(crate) marks: Marks,
}

impl<'a> Survey<'a> {
    /// Knows the journals alone.
    pub(crate) fn new(global: &'a Global, journals: FileJournals, history: History) -> Self {
        Self { global, journals, history, marks: Marks::default() }
    }

    /// Reads the journals of this cluster, and what has become of their marks.
    pub(crate) async fn read(
        global: &'a Global,
        cluster: &Cluster,
        journals: FileJournals,
    ) -> Result<Self, Error> {
        let mut survey = Self::new(global, journals, cluster.history().await?);
        survey.ask(cluster).await;
        Ok(survey)
    }

    /// Asks the cluster what has become of the marks of unfinished operations.
    pub(crate) async fn ask(&mut self, cluster: &Cluster) {
        if !self.history.unfinished().is_empty() {
            self.marks = Marks::read(cluster).await;
        }
    }

    /// Takes the marks from an observation, and leaves out the operations of other clusters.
    pub(crate) fn see(&mut self, observation: &Observation) {
        if let Some(id) = observation.cluster_id.known() {
            self.history = std::mem::take(&mut self.history).only(id);
        }
        self.marks = Marks::of(observation);
    }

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
            cures.push(by.why().map(|_| command_in(self.global, Some(&self.path(by)), "resume --undo")));
        }
        let why = (!reasons.is_empty()).then(|| reasons.join("; "))?;
        // The newest first, as they were found.
        Some(match cures.into_iter().collect::<Option<Vec<String>>>() {
            Some(cures) => format!("{why}; take the newer back first, by {}", cures.join("\n  and then by ")),
            None => why,
        })
    }

    /// `true` if a newer operation has carried out its plan, or has removed the node of a host that it adds.
    fn is_overtaken(&self, of: &Past) -> bool {
        let newer = self.history.operations().take_while(|past| past.id() != of.id()).map(Past::ledger);
        let mut left =
            newer.flat_map(|ledger| ledger.marked.iter().filter_map(|node| ledger.plan.leaving(*node)));
        left.any(|left| {
            self.marks.is_removed(left.node)
                && left.host.as_ref().is_some_and(|host| of.ledger().plan.change.add.contains(host))
        }) || self.history.unfinished().iter().all(|past| past.id() != of.id())
    }

    /// The commands that go on with an operation, and take it back. `journal` is named where they would not find it.
    pub(crate) fn next(&self, of: &Past, journal: Option<&Path>) -> Vec<String> {
        let mut next =
            next_commands(self.global, journal, of.ledger(), &self.marks, self.bars_undo(of).is_none());
        if self.is_overtaken(of) && of.ledger().cancel != Some(Cancel::Undo) {
            next.retain(|line| !goes_on(line));
        }
        next
    }

    /// Says how to go on with an operation and how to take it back, each on a new, indented line.
    pub(crate) fn ways(&self, of: &Past) -> String {
        let barred = self.bars_undo(of).map(|why| format!("\n  it cannot be taken back as it stands: {why}"));
        self.told(of, &self.next(of, Some(&self.path(of)))) + &barred.unwrap_or_default()
    }

    /// Puts each of an operation's commands on a new, indented line, behind the reason why it cannot go on.
    pub(crate) fn told(&self, of: &Past, next: &[String]) -> String {
        let why = match self.marks.taken_back(of.ledger()) {
            _ if of.why().is_none() || next.iter().any(|line| goes_on(line)) => None,
            _ if self.is_overtaken(of) => Some("a newer operation has overtaken it".to_owned()),
            node => {
                node.map(|node| format!("the mark of {} has been taken back", of.ledger().plan.name_of(node)))
            }
        };
        let lines = why.map(|why| format!("it cannot go on: {why}")).into_iter();
        lines.chain(next.iter().map(|line| in_a_sentence(line))).map(|line| format!("\n  {line}")).collect()
    }

    /// Says that the operation of this id has settings to put back, which bars any other.
    pub(crate) fn left_settings(&self, id: &str, settings: &[String]) -> String {
        let past = self.history.operations().find(|past| past.id() == id);
        format!(
            "an operation was stopped before its end ({}): {}{}",
            self.journals.path(id).display(),
            settings.join(", "),
            past.map(|past| self.ways(past)).unwrap_or_default()
        )
    }

    /// Each that has not ended, with its journal and how it is gone on with on lines of their own.
    pub(crate) fn texts(&self) -> Vec<String> {
        self.texts_but(None)
    }

    fn texts_but(&self, told: Option<&Past>) -> Vec<String> {
        let text = |past: &&Past| {
            let ways = self.ways(past);
            format!("{}\n  its journal is {}{ways}", describe(past), self.path(past).display())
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
