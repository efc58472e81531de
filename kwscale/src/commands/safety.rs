//! `ok-to-stop` and `safe-to-wipe`: answer yes or no, with evidence.

use std::collections::BTreeSet;
use std::path::Path;

use jiff::SignedDuration;
use kwdb_scale::{Answer, StopRequest, Untested, WipeRequest};
use serde::Serialize;

use super::plan::report_waiting;
use super::rows::report_progress;
use crate::cli::Global;
use crate::failure::{Exit, Failure};
use crate::open::{open, open_with};
use crate::screen::suggested_commands::{command, command_in};
use crate::screen::{self, Names};
use crate::terminal::Ui;
use crate::terminal::text::quoted;

#[derive(Debug, Serialize)]
struct JsonAnswer<'a> {
    schema: &'static str,
    #[serde(flatten)]
    answer: &'a Answer,
}

pub(crate) async fn ok_to_stop(
    ui: &Ui,
    global: &Global,
    nodes: &[String],
    wait: Option<SignedDuration>,
    ignores_streams: bool,
    accepted: &[Untested],
) -> Result<Exit, Failure> {
    let patience = wait.unwrap_or_default().unsigned_abs();
    let mut request = StopRequest::new(nodes).patience(patience).on_wait(report_waiting(ui));
    if ignores_streams {
        request = request.ignore_streams();
    }
    for condition in accepted {
        request = request.accept(*condition);
    }

    let cluster = open(global).await?;
    let answer = cluster.ok_to_stop(request).await?;
    let exit = print_answer(ui, &answer)?;

    let mut words = vec!["ok-to-stop".to_owned(), quoted_words(nodes)];
    words.extend(wait.map(|wait| format!("--wait {}s", wait.as_secs())));
    words.extend(ignores_streams.then(|| "--streams ignore".to_owned()));
    suggest_acceptance(ui, &answer, accepted, &command(global, words.join(" ")));
    Ok(exit)
}

pub(crate) async fn safe_to_wipe(
    ui: &Ui,
    global: &Global,
    nodes: &[String],
    accepted: &[Untested],
    counts_rows: bool,
    journal: Option<&Path>,
) -> Result<Exit, Failure> {
    let mut request = WipeRequest::new(nodes);
    if counts_rows {
        request = request.count_rows();
    }
    for condition in accepted {
        request = request.accept(*condition);
    }

    let cluster = open_with(global, journal).await?;
    let answer = cluster.safe_to_wipe_with_progress(request, report_progress(ui)).await?;
    let exit = print_answer(ui, &answer)?;

    let mut words = vec!["safe-to-wipe".to_owned(), quoted_words(nodes)];
    words.extend(counts_rows.then(|| "--count-rows".to_owned()));
    suggest_acceptance(ui, &answer, accepted, &command_in(global, journal, words.join(" ")));
    Ok(exit)
}

fn quoted_words(words: &[String]) -> String {
    Vec::from_iter(words.iter().map(|word| quoted(Path::new(word)))).join(" ")
}

/// Prints the `question` again, with all conditions accepted that were not tested.
fn suggest_acceptance(ui: &Ui, answer: &Answer, accepted: &[Untested], question: &str) {
    if answer.untested().iter().all(|condition| accepted.contains(condition)) {
        return;
    }

    let conditions = BTreeSet::from_iter(accepted.iter().chain(answer.untested()));
    let names = Vec::from_iter(conditions.into_iter().map(|condition| condition.name())).join(",");
    ui.say(format_args!(
        "once you have checked yourself what was not tested:\n  {question} --accept {names}"
    ));
}

fn print_answer(ui: &Ui, answer: &Answer) -> Result<Exit, Failure> {
    if ui.json() {
        ui.print_json(&JsonAnswer { schema: "kwscale.answer/v1", answer })?;
    } else {
        // Host names are added to node ids only on a terminal, which is when the output has a size.
        let names = ui.stdout_size().map(|_| Names::from_hosts(answer.hosts()));
        ui.show(screen::answer(answer, &names.unwrap_or_default()));
    }
    Ok(if answer.is_yes() { Exit::Done } else { Exit::Refused })
}
