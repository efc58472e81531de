//! The recorded operations of a cluster with their next steps, for `history`, `status` and `watch`.

use std::path::{Path, PathBuf};

use kwdb_scale::parts::StreamGap;
use kwdb_scale::{Cluster, History, Past, PastStep, Snapshot, State};
use serde::Serialize;

use super::history::{describe_result, describe_running, describe_times_and_steps, operations_table};
use super::next_steps::NextSteps;
use super::outcome::exit_of;
use super::unfinished::Survey;
use crate::cli::Global;
use crate::failure::{Exit, Failure};
use crate::open::JournalPlace;
use crate::terminal::Ui;

#[derive(Debug, Serialize)]
pub(crate) struct Entry {
    #[serde(flatten)]
    past: Past,
    exit: Option<u8>,
    journal: String,
    /// Commands that resume or undo the operation.
    next: Vec<String>,
}

/// The past operations of a cluster, and the running one.
pub(crate) struct Overview<'a> {
    pub(crate) survey: Survey<'a>,
    pub(crate) running: Option<Snapshot>,
    /// `false` if the journals could not be read.
    is_known: bool,
    /// Some journals were left out, because they are not known to be this cluster's.
    has_others: bool,
}

impl<'a> Overview<'a> {
    /// Reads this cluster's journals, even while it is down. `given` is the directory in `--journal`.
    pub(crate) async fn read(
        global: &'a Global,
        given: Option<&Path>,
        cluster: &Cluster,
    ) -> Result<Self, Failure> {
        let all = cluster.recent_history().await?;
        let own = cluster.only_own(all.clone()).await;
        let has_others = own.operations().count() < all.operations().count();
        Ok(Self { has_others, ..Self::from_history(global, given, cluster, own).await? })
    }

    /// Like [`read`](Self::read), with all old operations, and those of other clusters.
    pub(crate) async fn read_all(
        global: &'a Global,
        given: Option<&Path>,
        cluster: &Cluster,
    ) -> Result<Self, Failure> {
        Self::from_history(global, given, cluster, cluster.journalled().await?).await
    }

    async fn from_history(
        global: &'a Global,
        given: Option<&Path>,
        cluster: &Cluster,
        history: History,
    ) -> Result<Self, Failure> {
        let journals = JournalPlace::new(cluster, given);
        Ok(Self {
            survey: Survey::new(global, journals, history),
            running: cluster.progress().await?,
            is_known: true,
            has_others: false,
        })
    }

    /// Returns an overview without operations, as a fallback if the journals cannot be read.
    pub(crate) fn empty(global: &'a Global, cluster: &Cluster) -> Self {
        let journals = JournalPlace::new(cluster, None);
        let survey = Survey::new(global, journals, History::default());
        Self { survey, running: None, is_known: false, has_others: false }
    }

    /// Returns the most relevant operation: the newest unfinished one, or else the one that ended last.
    pub(crate) fn last(&self) -> Option<&Past> {
        self.survey.history.last()
    }

    /// Describes the [last](Self::last) operation, or says that there is none.
    pub(crate) fn last_text(&self) -> String {
        match self.last() {
            Some(past) => format!("last operation: {}", self.text(past)),
            None if !self.is_known => "last operation: unknown".to_owned(),
            None if self.has_others => format!(
                "no operation of this cluster is known in {}; the history command lists those that are there",
                self.survey.journals
            ),
            None => format!("no operation is recorded in {}", self.survey.journals),
        }
    }

    /// Returns the path that commands need in `--journal`, or `None` if they find the operation without it.
    fn journal_argument(&self, past: &Past) -> Option<PathBuf> {
        let newest = self.survey.history.newest_unfinished().ok().flatten();
        let is_newest = newest.is_some_and(|newest| newest.id() == past.id());
        if is_newest && self.survey.journals.given().is_none() {
            return None;
        }
        Some(self.survey.path(past))
    }

    pub(crate) fn actions(&self, past: &Past) -> NextSteps {
        self.survey.actions(past, self.journal_argument(past).as_deref())
    }

    pub(crate) fn entry(&self, past: &Past) -> Entry {
        Entry {
            past: past.clone(),
            exit: past.ledger().ended.as_ref().map(|end| exit_of(end, past.needs_person()) as u8),
            journal: self.survey.path(past).display().to_string(),
            next: self.actions(past).commands(),
        }
    }

    /// Describes how an operation ended, followed by lines with the commands that resume or undo it.
    pub(crate) fn text(&self, past: &Past) -> String {
        let mut text = describe_result(past);
        for request in super::history::pending_requests(past) {
            text.push_str(&format!("\n  {request}"));
        }
        if !past.state().has_ended() {
            text.push_str(&self.survey.action_lines(past, self.journal_argument(past).as_deref()));
        }
        text
    }
}

pub(crate) fn print_list(ui: &Ui, overview: &Overview<'_>) -> Result<Exit, Failure> {
    let mut operations = overview.survey.history.operations();
    if ui.json() {
        let operations: Vec<Entry> = operations.map(|past| overview.entry(past)).collect();
        ui.print_json(&serde_json::json!({ "schema": "kwscale.history/v1", "operations": operations }))?;
    } else if operations.next().is_none() {
        // With an empty history, this text says that there is no operation.
        ui.say(overview.last_text());
    } else {
        ui.print(operations_table(&overview.survey.history, ui.stdout_size()));
    }
    Ok(Exit::Done)
}

#[derive(Serialize)]
struct Details<'a> {
    schema: &'static str,
    #[serde(flatten)]
    entry: Entry,
    /// The steps that were begun.
    begun: &'a [PastStep],
    /// The streams whose targets may lack rows.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    stream_gaps: &'a [StreamGap],
}

pub(crate) fn print_details(ui: &Ui, overview: &Overview<'_>, past: &Past) -> Result<Exit, Failure> {
    if ui.json() {
        let details = Details {
            schema: "kwscale.operation/v1",
            entry: overview.entry(past),
            begun: past.steps(),
            stream_gaps: &past.ledger().stream_gaps,
        };
        ui.print_json(&details)?;
    } else {
        ui.show(details_text(overview, past));
    }
    Ok(Exit::Done)
}

/// Describes one operation: its progress or result, its steps, and the place of its journal.
pub(crate) fn details_text(overview: &Overview<'_>, past: &Past) -> String {
    let mut text = match &overview.running {
        Some(snapshot) if past.state() == State::Running => describe_running(snapshot),
        _ => overview.text(past),
    };

    text.push_str(&describe_times_and_steps(past));
    text.push_str(&format!("journal: {}", overview.survey.path(past).display()));
    text
}
