//! `ok-to-stop` and `safe-to-wipe`: answer yes or no, with evidence.

use jiff::SignedDuration;
use kwdb_scale::{Answer, Cluster, StopRequest, Untested, WipeRequest};
use serde::Serialize;

use super::plan::report_waiting;
use super::rows::report_progress;
use crate::cli::Global;
use crate::failure::{Exit, Failure};
use crate::open::open;
use crate::screen::{self, Names};
use crate::terminal::Ui;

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
    print_answer(ui, &cluster, &cluster.ok_to_stop(request).await?)
}

pub(crate) async fn safe_to_wipe(
    ui: &Ui,
    global: &Global,
    nodes: &[String],
    accepted: &[Untested],
    counts_rows: bool,
) -> Result<Exit, Failure> {
    let mut request = WipeRequest::new(nodes);
    if counts_rows {
        request = request.count_rows();
    }
    for condition in accepted {
        request = request.accept(*condition);
    }

    let cluster = open(global).await?;
    print_answer(ui, &cluster, &cluster.safe_to_wipe_with_progress(request, report_progress(ui)).await?)
}

fn print_answer(ui: &Ui, cluster: &Cluster, answer: &Answer) -> Result<Exit, Failure> {
    if ui.json() {
        ui.print_json(&JsonAnswer { schema: "kwscale.answer/v1", answer })?;
    } else {
        // Host names are added to node ids only on a terminal, which is when the output has a size.
        let names =
            ui.stdout_size().map(|_| Names::from_observation(answer.observation(), &cluster.inventory()));
        ui.show(screen::answer(answer, &names.unwrap_or_default()));
    }
    Ok(if answer.is_yes() { Exit::Done } else { Exit::Refused })
}
