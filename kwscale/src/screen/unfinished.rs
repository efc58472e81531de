//! Describes unfinished operations, with the commands that resume or undo them.

use std::path::{Path, PathBuf};

use kwdb_scale::parts::{Cancel, ClusterId, Observation};
use kwdb_scale::{Cluster, Damaged, End, Error, History, Obstacle, Outlook, Past, State, StopReason};

use super::next_steps::NextSteps;
use super::suggested_commands::command_in;
use crate::cli::Global;
use crate::failure::Failure;
use crate::open::JournalPlace;
use crate::terminal::Ui;

pub(crate) fn damaged_journal_failure(journal: &Damaged) -> Failure {
    Failure::usage(format!(
        "{}; if you move it elsewhere it blocks nothing, but its operation can no longer be resumed or undone",
        journal.why
    ))
}

/// Describes an operation and its progress in one line.
fn describe(past: &Past) -> String {
    let ledger = past.ledger();
    let plan = &ledger.plan;
    let done = ledger.cursor.min(plan.steps.len());
    let state = match &ledger.ended {
        Some(End::Stopped(stopped)) if stopped.reason == StopReason::Suspended => stopped.message.clone(),
        Some(End::Stopped(stopped)) => format!("stopped: {}", stopped.message),
        _ if ledger.cancel == Some(Cancel::Undo) => "it was being undone".to_owned(),
        _ if done < plan.steps.len() => format!("current step: {}", plan.describe(done)),
        _ => "only its end is not recorded".to_owned(),
    };

    format!(
        "{} of plan {}, begun {}, has not ended: {done} of {} steps done, {state}",
        plan.kind(),
        plan.id,
        past.began().strftime("%Y-%m-%d %H:%M:%SZ"),
        plan.steps.len()
    )
}

/// The history of a cluster, with the context that is needed to suggest commands for its operations.
pub(crate) struct Survey<'a> {
    pub(crate) global: &'a Global,
    pub(crate) journals: JournalPlace,
    pub(crate) history: History,
    /// `None` if the cluster was not read.
    observation: Option<Observation>,
}

impl<'a> Survey<'a> {
    pub(crate) fn new(global: &'a Global, journals: JournalPlace, history: History) -> Self {
        Self { global, journals, history, observation: None }
    }

    /// Reads the journals of this cluster, and the current state of the nodes if an operation is unfinished.
    pub(crate) async fn read(
        global: &'a Global,
        cluster: &Cluster,
        journals: JournalPlace,
    ) -> Result<Self, Error> {
        let mut survey = Self::new(global, journals, cluster.history().await?);
        survey.observe_if_unfinished(cluster).await;
        Ok(survey)
    }

    /// Like [`read`](Self::read), but leaves out old operations that have ended, so that its time does not grow with them.
    pub(crate) async fn read_recent(
        global: &'a Global,
        cluster: &Cluster,
        journals: JournalPlace,
        id: &ClusterId,
    ) -> Result<Self, Error> {
        let mut survey = Self::new(global, journals, cluster.recent_history().await?.only(id));
        survey.observe_if_unfinished(cluster).await;
        Ok(survey)
    }

    /// Observes the cluster if an operation is unfinished, to learn which nodes are still decommissioning.
    /// Errors are ignored.
    pub(crate) async fn observe_if_unfinished(&mut self, cluster: &Cluster) {
        if !self.history.unfinished().is_empty() {
            self.observation = cluster.observe_briefly().await;
        }
    }

    /// Like [`observe_if_unfinished`](Self::observe_if_unfinished), with an existing observation. Also
    /// filters out the operations of other clusters.
    pub(crate) fn use_observation(&mut self, observation: &Observation) {
        if let Some(id) = observation.cluster_id.known() {
            self.history = std::mem::take(&mut self.history).only(id);
        }
        self.observation = (!self.history.unfinished().is_empty()).then(|| observation.clone());
    }

    /// Returns the argument of `--journal` that names the operation: its file, or `store:ID`.
    pub(crate) fn path(&self, past: &Past) -> PathBuf {
        self.journals.path(past.id())
    }

    /// Returns the newest operation if it is unfinished.
    ///
    /// # Errors
    /// Fails with exit code 2 if a journal that may be the newest is damaged.
    pub(crate) fn newest_unfinished(&self) -> Result<Option<&Past>, Failure> {
        self.history.newest_unfinished().map_err(damaged_journal_failure)
    }

    pub(crate) fn outlook(&self, operation: &Past) -> Outlook {
        self.history.outlook(operation, self.observation.as_ref())
    }

    /// Returns why an operation must not be undone, with the commands that undo the newer ones first, if
    /// there are such commands.
    pub(crate) fn why_cannot_undo(&self, operation: &Past) -> Option<String> {
        let mut reasons = Vec::new();
        let mut cures = Vec::new();
        for obstacle in self.outlook(operation).obstacles {
            let overlap = match obstacle {
                // A newer operation, `overlap.by`, has changed the same nodes or settings.
                Obstacle::Overlap(overlap) => overlap,
                Obstacle::Damaged(journal) => {
                    return Some(format!("the changes of a newer operation are unknown: {}", journal.why));
                }
                _ => continue,
            };

            let path = self.path(&overlap.by);
            let plan = &overlap.by.ledger().plan;
            let changed: Vec<String> = overlap.changed.iter().map(ToString::to_string).collect();
            reasons.push(format!(
                "the {} of plan {} has changed {} since, and an undo would revert that ({})",
                plan.kind(),
                plan.id,
                changed.join(", "),
                path.display()
            ));

            // A finished operation cannot be undone, so no command is offered for it.
            let is_unfinished = !overlap.by.state().has_ended();
            cures.push(is_unfinished.then(|| command_in(self.global, Some(&path), "resume --undo")));
        }

        if reasons.is_empty() {
            return None;
        }
        let why = reasons.join("; ");
        let cures_if_all_undoable: Option<Vec<String>> = cures.into_iter().collect();
        Some(match cures_if_all_undoable {
            Some(cures) => {
                format!("{why}; undo the newer one first, with {}", cures.join("\n  and then with "))
            }
            None => why,
        })
    }

    /// Returns the possible actions. The commands name `journal` if it is given.
    pub(crate) fn actions(&self, operation: &Past, journal: Option<&Path>) -> NextSteps {
        NextSteps::new(self.global, journal, &operation.ledger().plan, &self.outlook(operation))
    }

    pub(crate) fn why_cannot_resume(&self, operation: &Past) -> Option<String> {
        let why = self.outlook(operation).obstacles.into_iter().find_map(|obstacle| match obstacle {
            Obstacle::Superseded => Some("a newer operation has superseded it".to_owned()),
            Obstacle::Recommissioned(node) => {
                Some(format!("{} has been recommissioned", operation.ledger().plan.name_of(node)))
            }
            _ => None,
        });
        why.map(|why| format!("it cannot be resumed: {why}"))
    }

    /// Returns the advice and the commands for an unfinished operation, each on a new, indented line. A first
    /// line says if resuming is impossible, or would continue an undo.
    pub(crate) fn action_lines(&self, operation: &Past, journal: Option<&Path>) -> String {
        let note = if operation.ledger().cancel == Some(Cancel::Undo) {
            Some("it is being undone; resuming continues the undo".to_owned())
        } else {
            self.why_cannot_resume(operation)
        };

        let actions = self.actions(operation, journal).lines();
        match note {
            Some(note) => format!("\n  {note}{actions}"),
            None => actions,
        }
    }

    /// Like [`action_lines`](Self::action_lines), but names the journal, and adds why the operation cannot
    /// be undone.
    pub(crate) fn explain(&self, operation: &Past) -> String {
        let barred = self.why_cannot_undo(operation).map(|why| format!("\n  it cannot be undone now: {why}"));
        self.action_lines(operation, Some(&self.path(operation))) + &barred.unwrap_or_default()
    }

    /// Returns the message that operation `id` must restore `settings` before another operation can start.
    pub(crate) fn describe_unrestored_settings(&self, id: &str, settings: &[String]) -> String {
        format!(
            "an operation was stopped before its end ({}): {}{}",
            self.journals.path(id).display(),
            settings.join(", "),
            self.history.get(id).map(|past| self.explain(past)).unwrap_or_default()
        )
    }

    /// Describes each unfinished operation that is not running, its journal and how to continue it.
    pub(crate) fn describe_unfinished(&self) -> Vec<String> {
        self.describe_unfinished_except(None)
    }

    /// Describes each unfinished operation and how to end it, except a running one and `reported`.
    fn describe_unfinished_except(&self, reported: Option<&Past>) -> Vec<String> {
        let mut texts = Vec::new();
        for past in self.history.unfinished() {
            let is_reported = reported.is_some_and(|reported| reported.id() == past.id());
            if past.state() == State::Running || is_reported {
                continue;
            }

            let actions = self.explain(past);
            texts.push(format!(
                "{}\n  its journal is {}{actions}",
                describe(past),
                self.path(past).display()
            ));
        }
        texts
    }

    pub(crate) fn warn(&self, ui: &Ui) {
        self.warn_except(ui, None);
    }

    pub(crate) fn warn_of_damage(&self, ui: &Ui) {
        for journal in self.history.damaged() {
            ui.say(format_args!("warning: {}", damaged_journal_failure(journal)));
        }
    }

    pub(crate) fn warn_except(&self, ui: &Ui, reported: Option<&Past>) {
        self.warn_of_damage(ui);

        let silence = if self.journals.is_store() {
            ""
        } else {
            "\n  to silence this warning, move its journal elsewhere"
        };
        for text in self.describe_unfinished_except(reported) {
            ui.say(format_args!("warning: {text}{silence}"));
        }
    }
}
