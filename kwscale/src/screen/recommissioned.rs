//! The result of `recommission`.

use kwdb_scale::{NodeId, Recommissioned};
use serde::Serialize;

use super::status::ids;
use crate::failure::Failure;
use crate::terminal::Ui;

#[derive(Serialize)]
struct JsonResult<'a> {
    schema: &'static str,
    #[serde(flatten)]
    result: &'a Recommissioned,
}

pub(crate) fn print_result(ui: &Ui, result: &Recommissioned) -> Result<(), Failure> {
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
        (!recommissioned.is_empty()).then(|| format!("recommissioned: {}", ids(recommissioned))),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::screen::tests::{ALL_RECORDS, assert_screen, replayed_journal};

    #[test]
    fn recommission_output_matches_snapshots() {
        // The journal is of a scale-in of node 5 that was undone. Its end lists the changes that were taken
        // back.
        let ledger = replayed_journal("memory/journal-undone.jsonl", ALL_RECORDS);
        let Some(kwdb_scale::End::Undone(undone)) = &ledger.ended else { panic!("{:?}", ledger.ended) };
        let recommissioned = &ledger.plan.change.remove;

        assert_screen("recommission", |_| {
            undo_and_result_texts(undone, recommissioned).map(Option::unwrap).join("\n")
        });
    }
}
