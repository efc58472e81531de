//! `recommission`: cancels the decommissioning of nodes.

use kwdb_scale::{Cluster, Cure, Error, NodeId, NodeRef, Recommission, Recommissioned};
use serde::Serialize;

use super::running;
use crate::cli::{Global, RecommissionArgs, names_in};
use crate::failure::{Exit, Failure};
use crate::open::{open_with, prepare_journal_dir};
use crate::screen::suggested_commands::{command_in, plan};
use crate::terminal::Ui;

/// Runs `kwscale recommission`: clears the marks of the named nodes.
pub(crate) async fn recommission(ui: &Ui, global: &Global, args: &RecommissionArgs) -> Result<Exit, Failure> {
    let cluster = open_with(global, args.journal.as_deref()).await?;
    // A full or missing disk must not prevent a recommission. It is safe without the lock, because a running
    // operation stops when it sees the recommission.
    if let Err(e) = prepare_journal_dir(&cluster, global, args.journal.as_deref()) {
        ui.say(format_args!("warning: {e}; recommissioning without the lock"));
    }

    let nodes = names_in(&args.nodes).into_iter().map(|name| NodeRef::parse(&name));
    let mut recommission = match Recommission::plan(&cluster, nodes).await {
        Ok(recommission) => recommission,
        Err(refusal) => return Err(explain_refusal(global, &cluster, refusal).await),
    };
    for warning in recommission.warnings() {
        ui.say(warning);
    }

    // An operation that has marked other nodes as well cannot be resumed after this, and is not undone here.
    if recommission.strands().is_some() {
        ui.say(format_args!(
            "  undo it with {}",
            command_in(global, args.journal.as_deref(), "resume --undo")
        ));
    }

    // An operation whose marked nodes are all named is undone.
    if let Some(undo) = recommission.start_undo().await? {
        running::follow_undo(ui, global, &undo, args.journal.as_deref()).await?;
    }
    let result = recommission.run().await?;
    print_result(ui, &result)?;

    // `going` are the nodes that were already told to stop, and so could not be kept.
    Ok(if result.going.is_empty() { Exit::Done } else { Exit::Failed })
}

/// The output of `--format json`.
#[derive(Serialize)]
struct JsonResult<'a> {
    schema: &'static str,
    #[serde(flatten)]
    result: &'a Recommissioned,
}

fn print_result(ui: &Ui, result: &Recommissioned) -> Result<(), Failure> {
    for id in &result.not_marked {
        ui.say(format_args!("{id} is not marked: nothing to do for it"));
    }
    for id in &result.going {
        ui.say(format_args!("{id} was already told to stop, so it stays marked and leaves"));
    }
    if ui.json() {
        return ui.print_json(&JsonResult { schema: "kwscale.recommission/v1", result });
    }

    let [message, result] = undo_and_result_texts(&result.undone, &result.recommissioned);
    if let Some(message) = message {
        ui.say(message);
    }
    if let Some(result) = result {
        ui.print(result);
    }
    Ok(())
}

/// Returns the message about the undo and the list of recommissioned nodes, each if there is one.
fn undo_and_result_texts(undone: &[String], recommissioned: &[NodeId]) -> [Option<String>; 2] {
    [
        (!undone.is_empty()).then(|| format!("the stopped operation was undone: {}", undone.join("; "))),
        (!recommissioned.is_empty())
            .then(|| format!("recommissioned: {}", crate::screen::status::ids(recommissioned))),
    ]
}

/// Converts a refusal. If its last cure is another change, appends the command that plans that change.
async fn explain_refusal(global: &Global, cluster: &Cluster, refusal: Error) -> Failure {
    let cure = refusal.cures().pop();
    let mut failure = Failure::from(refusal);
    if let Some(Cure::Plan(change)) = cure
        && let Some(command) = plan(global, cluster, change, None, None).await
    {
        failure.message.push_str(&format!("; do that with {command}"));
    }
    failure
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::screen::tests::{ALL_RECORDS, a_ledger, assert_screen};

    #[test]
    fn recommission_output_matches_snapshots() {
        let ledger = a_ledger("memory/journal-undone.jsonl", ALL_RECORDS);
        let Some(kwdb_scale_core::execute::End::Undone(undone)) = &ledger.ended else {
            panic!("{:?}", ledger.ended)
        };
        assert_screen("recommission", |_| {
            undo_and_result_texts(undone, &ledger.plan.change.remove).map(Option::unwrap).join("\n")
        });
    }
}
