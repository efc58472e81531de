//! `history`: lists the operations of a cluster. `status` and `watch` also use this module to describe an
//! operation.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use kwdb_scale::{Cluster, History, Past, PastStep, Snapshot, Why};
use kwdb_scale_core::execute::{End, StreamGap};
use kwdb_scale_core::topology::{ClusterId, HostName};
use serde::Serialize;

use super::unfinished::Survey;
use crate::cli::{Global, HistoryArgs};
use crate::failure::{Exit, Failure};
use crate::open::{JournalPlace, open_with};
use crate::screen::history::{describe_result, describe_running, describe_times_and_steps, operations_table};
use crate::screen::next_steps::{NextSteps, PATIENCE};
use crate::screen::outcome::exit_of;
use crate::screen::suggested_commands::command_in;
use crate::terminal::Ui;

/// An operation in JSON.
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
pub(crate) struct Record<'a> {
    pub(crate) survey: Survey<'a>,
    pub(crate) running: Option<Snapshot>,
    /// `false` if the journals could not be read.
    is_known: bool,
}

impl<'a> Record<'a> {
    /// Reads the journals without contacting the cluster. `given` is the directory in `--journal`.
    pub(crate) async fn read(
        global: &'a Global,
        given: Option<&Path>,
        cluster: &Cluster,
    ) -> Result<Self, Failure> {
        Self::from_history(global, given, cluster, cluster.recent_history().await?).await
    }

    /// Like [`read`](Self::read), with all old operations.
    pub(crate) async fn read_all(
        global: &'a Global,
        given: Option<&Path>,
        cluster: &Cluster,
    ) -> Result<Self, Failure> {
        Self::from_history(global, given, cluster, cluster.journalled().await?).await
    }

    /// Combines journals that were read successfully with the progress of the running operation. `given` is
    /// the argument of `--journal`.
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
        })
    }

    /// Returns a record without operations, as a fallback if the journals cannot be read.
    pub(crate) fn empty(global: &'a Global, cluster: &Cluster) -> Self {
        let journals = JournalPlace::new(cluster, None);
        let survey = Survey::new(global, journals, History::default());
        Self { survey, running: None, is_known: false }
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
            None => format!("no operation is recorded in {}", self.survey.journals),
        }
    }

    /// Returns the names of the nodes that the recorded operations removed, except those whose hosts have
    /// joined again.
    pub(crate) fn removed_node_names(&self) -> Vec<String> {
        let mut removed: Vec<(Option<HostName>, String)> = Vec::new();
        let operations: Vec<&Past> = self.survey.history.operations().collect();

        // Go from the oldest to the newest, so that a later join cancels a removal.
        for past in operations.into_iter().rev() {
            let ledger = past.ledger();
            let plan = &past.ledger().plan;
            removed.retain(|(host, _)| host.as_ref().is_none_or(|host| !ledger.joined.contains_key(host)));

            if matches!(ledger.ended, Some(End::Done(_))) {
                for &node in &plan.change.remove {
                    let host = plan.leaving(node).and_then(|leaving| leaving.host.clone());
                    removed.push((host, plan.name_of(node)));
                }
            }
        }
        removed.into_iter().map(|(_, name)| name).collect()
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

    /// Returns the JSON form of an operation.
    pub(crate) fn entry(&self, past: &Past) -> Entry {
        Entry {
            past: past.clone(),
            exit: past.ledger().ended.as_ref().map(|end| exit_of(end) as u8),
            journal: self.survey.path(past).display().to_string(),
            next: self.actions(past).commands(),
        }
    }

    /// Describes how an operation ended, followed by lines with the commands that resume or undo it.
    pub(crate) fn text(&self, past: &Past) -> String {
        let mut text = describe_result(past);
        if past.why().is_some() {
            text.push_str(&self.survey.action_lines(past, self.journal_argument(past).as_deref()));
        }
        text
    }
}

pub(crate) async fn history(ui: &Ui, global: &Global, args: &HistoryArgs) -> Result<Exit, Failure> {
    let cluster = open_with(global, args.journal.as_deref()).await?;
    cluster.check_store().await?;

    let mut record = Record::read_all(global, args.journal.as_deref(), &cluster).await?;
    record.survey.history = without_other_clusters(ui, &cluster, record.survey.history).await;
    record.survey.warn_of_damage(ui);
    // The cluster's current state is needed only to suggest next commands, and the table suggests none.
    if args.id.is_some() || ui.json() {
        record.survey.observe_if_unfinished(&cluster).await;
    }

    match &args.id {
        None => print_list(ui, &record),
        Some(id) => print_details(ui, &record, find_operation(&record, id)?),
    }
}

/// Filters out the operations of other clusters that share the journal directory.
async fn without_other_clusters(ui: &Ui, cluster: &Cluster, history: History) -> History {
    let ids: BTreeSet<&ClusterId> = history.operations().map(|past| &past.ledger().plan.cluster_id).collect();
    if ids.len() < 2 {
        return history;
    }

    match tokio::time::timeout(PATIENCE, cluster.id()).await {
        Ok(Ok(id)) => history.only(&id),
        _ => {
            ui.say(
                "warning: the cluster's id cannot be read, so operations of other clusters are listed too",
            );
            history
        }
    }
}

fn print_list(ui: &Ui, record: &Record<'_>) -> Result<Exit, Failure> {
    let mut operations = record.survey.history.operations();
    if ui.json() {
        let operations: Vec<Entry> = operations.map(|past| record.entry(past)).collect();
        ui.print_json(&serde_json::json!({ "schema": "kwscale.history/v1", "operations": operations }))?;
    } else if operations.next().is_none() {
        // With an empty history, this text says that there is no operation.
        ui.say(record.last_text());
    } else {
        ui.print(operations_table(&record.survey.history, ui.stdout_size()));
    }
    Ok(Exit::Done)
}

/// Finds an operation by its number, or by a prefix of its id or of its plan's id. Numbers count from the
/// oldest operation, so they do not change.
fn find_operation<'a>(record: &'a Record<'_>, id: &str) -> Result<&'a Past, Failure> {
    let history = &record.survey.history;

    // `operations` lists the newest first, so number 1 is its last.
    if let Ok(number) = id.parse()
        && let Some(index) = history.operations().count().checked_sub(number)
        && let Some(past) = history.operations().nth(index)
    {
        return Ok(past);
    }

    let begins = |past: &&Past| past.id().starts_with(id) || past.ledger().plan.id.starts_with(id);
    let found: Vec<&Past> = history.operations().filter(begins).collect();
    match found.as_slice() {
        [past] => Ok(past),
        [] => Err(Failure::usage(format!(
            "no operation has the id {id}: see {}",
            command_in(record.survey.global, record.survey.journals.given(), "history")
        ))),
        many => {
            let ids: Vec<&str> = many.iter().map(|past| past.id()).collect();
            Err(Failure::usage(format!("{} operations begin with {id}: {}", many.len(), ids.join(", "))))
        }
    }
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

fn print_details(ui: &Ui, record: &Record<'_>, past: &Past) -> Result<Exit, Failure> {
    if ui.json() {
        let details = Details {
            schema: "kwscale.operation/v1",
            entry: record.entry(past),
            begun: past.steps(),
            stream_gaps: &past.ledger().stream_gaps,
        };
        ui.print_json(&details)?;
    } else {
        ui.show(details_text(record, past));
    }
    Ok(Exit::Done)
}

/// Describes one operation: its progress or result, its steps, and the place of its journal.
fn details_text(record: &Record<'_>, past: &Past) -> String {
    let mut text = match &record.running {
        Some(snapshot) if past.why() == Some(Why::Running) => describe_running(snapshot),
        _ => record.text(past),
    };

    text.push_str(&describe_times_and_steps(past));
    text.push_str(&format!("journal: {}", record.survey.path(past).display()));
    text
}

#[cfg(test)]
mod tests {
    use kwdb_scale::ClusterSpec;

    use super::*;
    use crate::screen::tests::{a_ledger, a_snapshot, assert_screen, global, sample};

    fn write_one_sample_a_day(journals: &JournalPlace, names: &[&str]) {
        for (day, name) in (1..).zip(names) {
            // The first record has the plan. A journal's id consists of its time, kind, plan and user.
            let plan = a_ledger(name, 1).plan;
            let id = format!("2026120{day}T021400.000Z-{}-{}-ops@bastion", plan.kind(), plan.id);
            std::fs::write(journals.path(&id), sample(name)).unwrap();
        }
    }

    /// Replaces the digits of dates and times with zeros, because they depend on the machine's time zone.
    fn with_zeroed_times(text: &str) -> String {
        let is_time = |word: &str| {
            word.bytes().take(2).all(|b| b.is_ascii_digit())
                && (word.get(2..3) == Some(":") || word.get(4..5) == Some("-"))
        };
        let zeros = |word: &str| word.replace(|c: char| c.is_ascii_digit() && is_time(word), "0");
        text.split_inclusive([' ', '\n']).map(zeros).collect()
    }

    #[tokio::test]
    async fn history_output_matches_snapshots() {
        let dir = tempfile::tempdir().unwrap();
        let mut spec = ClusterSpec::insecure("orders", []);
        // Only journals are read, so the seed is never contacted.
        spec.cluster.seeds = Some(vec!["127.0.0.1:1".into()]);
        let cluster = Cluster::builder(spec).directory(dir.path()).build().await.unwrap();
        let journals = JournalPlace::new(&cluster, None);

        std::fs::create_dir_all(cluster.journal_directory().unwrap()).unwrap();
        write_one_sample_a_day(
            &journals,
            &[
                "memory/journal-scale-in.jsonl",
                "lab/journal-scale-out-finished.jsonl",
                "lab/journal-scale-in-cut-at-empty.jsonl",
            ],
        );

        let global = global();
        let record = Record::read(&global, None, &cluster).await.unwrap();
        assert_screen("history", |size| {
            with_zeroed_times(&operations_table(&record.survey.history, Some(size)))
        });

        // The temporary directory differs in each run, so the snapshot has "j" instead.
        let directory = cluster.journal_directory().unwrap().to_str().unwrap();
        let second_oldest = find_operation(&record, "2").unwrap();
        let details = details_text(&record, second_oldest).replace(directory, "j");
        assert_screen("history_of_one", |_| with_zeroed_times(&details));

        // The newest journal is cut off, as by a crash.
        assert_screen("status_after_a_crash", |_| with_zeroed_times(&record.last_text()));
        assert_screen("status_while_one_runs", |_| with_zeroed_times(&describe_running(&a_snapshot())));
    }
}
