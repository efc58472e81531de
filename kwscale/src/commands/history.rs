//! `history`: lists the operations of a cluster, or shows one of them.

use kwdb_scale::{Cluster, History, Past};

use crate::cli::{Global, HistoryArgs};
use crate::failure::{Exit, Failure};
use crate::open::open_with;
use crate::screen::operations::{Overview, print_details, print_list};
use crate::screen::suggested_commands::command_in;
use crate::terminal::Ui;

pub(crate) async fn history(ui: &Ui, global: &Global, args: &HistoryArgs) -> Result<Exit, Failure> {
    let cluster = open_with(global, args.journal.as_deref()).await?;
    cluster.check_store().await?;

    let mut overview = Overview::read_all(global, args.journal.as_deref(), &cluster).await?;
    overview.survey.history =
        without_other_clusters(ui, &cluster, overview.survey.history, args.id.as_deref()).await;
    overview.survey.warn_of_damage(ui);
    // The cluster's current state is needed only to suggest next commands, and the table suggests none.
    if args.id.is_some() || ui.json() {
        overview.survey.observe_if_unfinished(&cluster).await;
    }

    match &args.id {
        None => print_list(ui, &overview),
        Some(id) => print_details(ui, &overview, find_operation(&overview, id)?),
    }
}

/// The operations of other clusters are still named, and `wanted` can be the id of one.
async fn without_other_clusters(
    ui: &Ui,
    cluster: &Cluster,
    history: History,
    wanted: Option<&str>,
) -> History {
    let own = cluster.only_own(history.clone()).await;
    if own.operations().next().is_none() && history.operations().next().is_some() {
        ui.say(
            "warning: none of these operations is known to be this cluster's; give each cluster its id and its own \
             journal directory in [cluster]",
        );
        return history;
    }

    let mut others = Vec::from_iter(history.operations().filter(|past| own.get(past.id()).is_none()));
    others.retain(|past| wanted.is_none_or(|id| id == past.id()));
    for other in &others {
        ui.say(format_args!("of cluster {}: {}", other.ledger().plan.cluster_id, other.id()));
    }

    let wants_other = wanted.is_some() && !others.is_empty();
    if wants_other { history } else { own }
}

/// Finds an operation by its number, or by a prefix of its id or of its plan's id. Numbers count from the
/// oldest operation, so they do not change.
fn find_operation<'a>(overview: &'a Overview<'_>, id: &str) -> Result<&'a Past, Failure> {
    let history = &overview.survey.history;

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
            command_in(overview.survey.global, overview.survey.journals.given(), "history")
        ))),
        many => {
            let ids: Vec<&str> = many.iter().map(|past| past.id()).collect();
            Err(Failure::usage(format!("{} operations begin with {id}: {}", many.len(), ids.join(", "))))
        }
    }
}

#[cfg(test)]
mod tests {
    use kwdb_scale::ClusterSpec;

    use super::*;
    use crate::open::JournalPlace;
    use crate::screen::history::{describe_running, operations_table};
    use crate::screen::operations::details_text;
    use crate::screen::tests::{
        NO_JOURNAL_OPTION, assert_screen, global, replayed_journal, running_scale_in, sample,
    };

    fn write_one_sample_a_day(journals: &JournalPlace, names: &[&str]) {
        for (day, name) in (1..).zip(names) {
            let records_up_to_the_plan = 1;
            let plan = replayed_journal(name, records_up_to_the_plan).plan;
            // A journal's id consists of its time, kind, plan and user.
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

    const DONE_SCALE_IN: &str = "memory/journal-scale-in.jsonl";
    const DONE_SCALE_OUT: &str = "lab/journal-scale-out-finished.jsonl";
    const CRASHED_SCALE_IN: &str = "lab/journal-scale-in-cut-at-empty.jsonl";

    async fn cluster_with_journals(dir: &std::path::Path, oldest_first: &[&str]) -> Cluster {
        let mut spec = ClusterSpec::insecure("orders", []);
        // Only journals are read, so the seed is never contacted.
        spec.cluster.seeds = Some(vec!["127.0.0.1:1".into()]);
        let cluster = Cluster::builder(spec).directory(dir).build().await.unwrap();
        let journals = JournalPlace::new(&cluster, NO_JOURNAL_OPTION);

        std::fs::create_dir_all(cluster.journal_directory().unwrap()).unwrap();
        write_one_sample_a_day(&journals, oldest_first);
        cluster
    }

    #[tokio::test]
    async fn history_of_three_operations_matches_snapshots() {
        let dir = tempfile::tempdir().unwrap();
        let cluster =
            cluster_with_journals(dir.path(), &[DONE_SCALE_IN, DONE_SCALE_OUT, CRASHED_SCALE_IN]).await;
        let global = global();
        let overview = Overview::read_all(&global, NO_JOURNAL_OPTION, &cluster).await.unwrap();

        assert_screen("history", |size| {
            with_zeroed_times(&operations_table(&overview.survey.history, Some(size)))
        });
    }

    #[tokio::test]
    async fn details_of_one_operation_match_snapshots() {
        let dir = tempfile::tempdir().unwrap();
        let cluster =
            cluster_with_journals(dir.path(), &[DONE_SCALE_IN, DONE_SCALE_OUT, CRASHED_SCALE_IN]).await;
        let global = global();
        let overview = Overview::read_all(&global, NO_JOURNAL_OPTION, &cluster).await.unwrap();

        // The temporary directory differs in each run, so the snapshot has "j" instead.
        let directory = cluster.journal_directory().unwrap().to_str().unwrap();
        let second_oldest = find_operation(&overview, "2").unwrap();
        let details = details_text(&overview, second_oldest).replace(directory, "j");
        assert_screen("history_of_one", |_| with_zeroed_times(&details));
    }

    #[tokio::test]
    async fn status_after_a_crashed_operation_matches_snapshots() {
        let dir = tempfile::tempdir().unwrap();
        let cluster =
            cluster_with_journals(dir.path(), &[DONE_SCALE_IN, DONE_SCALE_OUT, CRASHED_SCALE_IN]).await;
        let global = global();
        let overview = Overview::read_all(&global, NO_JOURNAL_OPTION, &cluster).await.unwrap();

        assert_screen("status_after_a_crash", |_| with_zeroed_times(&overview.last_text()));
    }

    #[test]
    fn status_of_a_running_operation_matches_snapshots() {
        let running_scale_in = running_scale_in();
        assert_screen("status_while_one_runs", |_| with_zeroed_times(&describe_running(&running_scale_in)));
    }
}
