//! Reports the result of an operation as text, JSON and an exit code.

use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale::parts::{Ledger, Stopped};
use kwdb_scale::{End, NodeId, Operation, Plan, Snapshot, StopReason, Warning, in_words};
use serde::Serialize;

use super::next_steps::NextSteps;
use super::{MORE_EVIDENCE, Names};
use crate::failure::{Exit, Failure};
use crate::terminal::Ui;
use crate::terminal::text::render_to_fit;

/// The output of `apply --format json` and `resume --format json`.
#[derive(Debug, Serialize)]
struct Outcome<'a> {
    schema: &'static str,
    exit: u8,
    kind: &'static str,
    plan: &'a str,
    cluster_id: &'a str,
    journal: Option<String>,
    /// The method that decommissions and stops nodes, such as the admin RPC, and why it was chosen.
    means: Option<String>,
    end: Option<&'a End>,
    /// The time of the first start, even if the operation was resumed later.
    began: Option<Timestamp>,
    ended: Option<Timestamp>,
    /// The duration. For a resumed operation, it counts from the resume.
    seconds: Option<f64>,
    /// The ids of the nodes that joined, by host.
    joined: std::collections::BTreeMap<String, u32>,
    /// Nodes that this operation marked as decommissioning, according to its journal.
    marked: Vec<NodeId>,
    /// Nodes that we stopped.
    stopped: Vec<u32>,
    warnings: Vec<Warning>,
    /// Commands that resume or undo the operation.
    next: Vec<String>,
}

pub(crate) fn show(
    ui: &Ui,
    operation: &Operation,
    end: &End,
    exit: Exit,
    journal: &Path,
    actions: &NextSteps,
) -> Result<(), Failure> {
    let ledger = &*operation.ledger();
    let snapshot = operation.snapshot();
    if !ui.json() {
        print_text(ui, ledger, end, actions, &snapshot);
        return Ok(());
    }

    ui.print_json(&Outcome {
        schema: "kwscale.apply/v1",
        exit: exit as u8,
        kind: exit.word(),
        plan: &ledger.plan.id,
        cluster_id: ledger.plan.cluster_id.as_str(),
        journal: Some(journal.display().to_string()),
        means: operation.means().map(ToString::to_string),
        end: Some(end),
        began: Some(snapshot.began),
        ended: snapshot.ended,
        seconds: snapshot.duration().map(|took| took.as_secs_f64()),
        joined: ledger.joined.iter().map(|(h, n)| (h.to_string(), n.0)).collect(),
        marked: ledger.left_marked(),
        stopped: ledger.stopped.iter().map(|n| n.0).collect(),
        warnings: operation.warnings(),
        next: actions.commands(),
    })
}

pub(crate) fn print_text(ui: &Ui, ledger: &Ledger, end: &End, actions: &NextSteps, snapshot: &Snapshot) {
    let verbose = ui.verbose;
    let ending = Ending { end, ledger, actions, goal: &snapshot.goal, took: snapshot.duration(), verbose };

    // On a terminal, show host names for nodes. Piped output stays unchanged, because programs may parse it.
    let names = if ui.stdout_size().is_some() { Names::of_plan(&ledger.plan) } else { Names::default() };
    ui.show(render_to_fit(ui.size_to_fit(), 1, |evidence| names.add_host_names(&ending.text(evidence))));
}

/// Reports success for an empty plan.
pub(crate) fn nothing_to_do(ui: &Ui, plan: &Plan) -> Result<Exit, Failure> {
    ui.say("nothing to do: the plan is empty");
    if ui.json() {
        ui.print_json(&Outcome {
            schema: "kwscale.apply/v1",
            exit: Exit::Done as u8,
            kind: Exit::Done.word(),
            plan: &plan.id,
            cluster_id: plan.cluster_id.as_str(),
            journal: None,
            means: None,
            end: None,
            began: None,
            ended: None,
            seconds: None,
            joined: Default::default(),
            marked: Vec::new(),
            stopped: Vec::new(),
            warnings: Vec::new(),
            next: Vec::new(),
        })?;
    }
    Ok(Exit::Done)
}

pub(crate) fn exit_of(end: &End, needs_person: bool) -> Exit {
    match end {
        _ if needs_person => Exit::NeedsPerson,
        End::Done(_) | End::Undone(_) => Exit::Done,
        // The operation was refused or has yielded, so there is nothing to resume.
        End::Stopped(stopped) if stopped.reason.is_final() => Exit::Refused,
        End::Stopped(_) => Exit::Stopped,
    }
}

struct Ending<'a> {
    end: &'a End,
    ledger: &'a Ledger,
    actions: &'a NextSteps,
    goal: &'a str,
    took: Option<SignedDuration>,
    /// If `true`, the text includes the whole proof of success.
    verbose: bool,
}

impl Ending<'_> {
    /// Returns the text, with at most `evidence` lines about why the operation stopped.
    fn text(&self, evidence: usize) -> String {
        let mut text = self.headline();

        match self.end {
            End::Done(proof) if self.verbose => append_list(&mut text, "proof:\n", proof),
            End::Done(proof) => {
                // `proof` is the final report: the notes of the steps, then warnings. Show the last note and
                // the warnings.
                let last_note = self.ledger.notes.len().saturating_sub(1);
                append_list(&mut text, "", proof.get(last_note..).unwrap_or_default());
            }
            End::Undone(what) => append_list(&mut text, "result of the undo:\n", what),
            End::Stopped(stopped) => self.append_stop_details(&mut text, stopped, evidence),
        }

        append_list(&mut text, "continue with:\n", self.actions.resume.as_slice());
        append_list(&mut text, "undo with:\n", self.actions.undo.as_slice());
        text
    }

    fn headline(&self) -> String {
        let plan = &self.ledger.plan;
        let took =
            |word: &str| self.took.map_or_else(String::new, |took| format!(" {word} {}", in_words(took)));
        let members = match (plan.members_before, plan.members_after) {
            // Another operation may have changed the members between two runs. The proof has their number.
            _ if self.ledger.was_resumed => String::new(),
            (before, after) if before == after => format!(", {after} members"),
            (before, after) => format!(", {before} → {after} members"),
        };

        match self.end {
            End::Done(_) if self.ledger.are_rows_unproven() => {
                format!("done{}, but the rows need a person: {}{members}\n", took("in"), self.goal)
            }
            End::Done(_) if !self.ledger.ended_streams().is_empty() => {
                format!("done{}, but the streams need a person: {}{members}\n", took("in"), self.goal)
            }
            End::Done(_) => format!("done{}: {}{members}\n", took("in"), self.goal),
            End::Undone(_) => format!("undone{}: {}\n", took("in"), self.goal),
            End::Stopped(stopped) if stopped.reason == StopReason::Suspended => {
                format!("paused{}: {}\n{}\n", took("after"), self.goal, stopped.message)
            }
            End::Stopped(stopped) => {
                let took = if stopped.reason == StopReason::Refused { String::new() } else { took("after") };
                format!("stopped{took}: {}\n", stopped.message)
            }
        }
    }

    /// Appends why the operation stopped, in at most `evidence` lines, then the state that it left, and what
    /// to do.
    fn append_stop_details(&self, text: &mut String, stopped: &Stopped, evidence: usize) {
        let mut why: Vec<String> = stop_causes(stopped, self.ledger).cloned().collect();
        let cause_count = why.len();
        if cause_count > evidence {
            why.truncate(evidence);
            why.push(MORE_EVIDENCE.to_owned());
        }
        append_list(text, "why:\n", &why);

        if !stopped.reason.is_final() {
            // The evidence after the causes is the state that was recorded at the stop.
            let mut state: Vec<String> = stopped.evidence.iter().skip(cause_count).cloned().collect();
            if state.is_empty() {
                state = self.ledger.standing(stopped.reason);
            }
            append_list(text, "current state:\n", &state);
        }

        append_list(text, "what to do:\n", &self.actions.advice);
    }
}

/// Appends `lines`, if there are any. They are indented below `heading`, unless that is empty.
fn append_list(text: &mut String, heading: &str, lines: &[String]) {
    if lines.is_empty() {
        return;
    }

    text.push_str(heading);
    let indent = if heading.is_empty() { "" } else { "  " };
    for line in lines {
        text.push_str(&format!("{indent}{}\n", line.replace('\n', &format!("\n{indent}"))));
    }
}

/// Returns the evidence of a stop without the lines that only describe the state of the operation.
pub(crate) fn stop_causes<'a>(
    stopped: &'a Stopped,
    ledger: &Ledger,
) -> impl Iterator<Item = &'a String> + use<'a> {
    let standing = ledger.standing(stopped.reason);
    stopped.evidence.iter().take_while(move |line| !standing.contains(line))
}

#[cfg(test)]
mod tests {
    use kwdb_scale::{Cure, Outlook};

    use super::*;
    use crate::screen::tests::{
        ALL_EVIDENCE, ALL_RECORDS, NO_JOURNAL_OPTION, assert_screen, global, replayed_journal,
    };

    /// Renders `end` for an operation that took 192 s, with at most `evidence` lines about a stop.
    fn text_after_3_min_12_s(ledger: &Ledger, end: &End, evidence: usize) -> String {
        let mut outlook = Outlook::default();
        if matches!(end, End::Stopped(_)) {
            outlook.cures = vec![Cure::Resume(String::new()), Cure::Undo(String::new())];
            outlook.marked = ledger.marked.iter().copied().collect();
        }
        let actions = NextSteps::new(&global(), NO_JOURNAL_OPTION, &ledger.plan, &outlook);
        let took = Some(SignedDuration::from_secs(192));
        let goal = if ledger.plan.leaving.is_empty() { "scale-out by n5" } else { "scale-in of n6" };
        let ending = Ending { end, ledger, actions: &actions, goal, took, verbose: false };
        Names::of_plan(&ledger.plan).add_host_names(&ending.text(evidence))
    }

    /// Returns a stop whose evidence is `details`, followed by the state that `ledger` records.
    fn stop_of(ledger: &Ledger, reason: StopReason, message: &str, details: Vec<String>) -> End {
        let evidence = [details, ledger.standing(reason)].concat();
        End::Stopped(Stopped { reason, message: message.to_owned(), evidence, next: Vec::new() })
    }

    #[test]
    fn success_is_reported_in_two_lines() {
        let done = replayed_journal("memory/journal-scale-out.jsonl", ALL_RECORDS);
        let success = End::Done(done.notes.clone());
        assert_screen("ending", |_| text_after_3_min_12_s(&done, &success, ALL_EVIDENCE));

        let text = text_after_3_min_12_s(&done, &success, ALL_EVIDENCE);
        assert!(text.starts_with("done in 3 min 12 s: "), "{text}");
        assert_eq!(text.lines().count(), 2, "one line for the result, and one for its verification: {text}");
    }

    #[test]
    fn headline_of_a_resumed_operation_leaves_the_number_of_members_to_the_proof() {
        let mut ledger = replayed_journal("memory/journal-scale-out.jsonl", ALL_RECORDS);
        let success = End::Done(ledger.notes.clone());
        assert!(text_after_3_min_12_s(&ledger, &success, ALL_EVIDENCE).contains(" → "));

        ledger.was_resumed = true;
        let text = text_after_3_min_12_s(&ledger, &success, ALL_EVIDENCE);
        assert!(text.starts_with("done in 3 min 12 s: scale-out by n5\n"), "{text}");
    }

    #[test]
    fn stop_on_request_matches_snapshots() {
        let interrupted = replayed_journal("lab/journal-scale-in-cut-at-empty.jsonl", ALL_RECORDS);
        let end = stop_of(&interrupted, StopReason::Cancelled, "on request, without an undo", Vec::new());
        assert_screen("stop_on_request", |_| text_after_3_min_12_s(&interrupted, &end, ALL_EVIDENCE));
    }

    #[test]
    fn long_evidence_of_a_stall_is_shortened_to_fit_the_terminal() {
        let interrupted = replayed_journal("lab/journal-scale-in-cut-at-empty.jsonl", ALL_RECORDS);

        // Thirty lines of evidence are too many for a small terminal.
        let first_range_id = 60;
        let ranges: Vec<String> = (first_range_id..first_range_id + 30)
            .map(|range| format!("r{range} at /Table/{range} of shop.orders on s1, s2, s6"))
            .collect();
        let message = "30 replicas on node 6 have not moved for 10m; no other store takes them";
        let end = stop_of(&interrupted, StopReason::Stalled, message, ranges);
        assert_screen("stop_stalled", |size| {
            let lines_left_free = 1;
            render_to_fit(Some(size), lines_left_free, |evidence| {
                text_after_3_min_12_s(&interrupted, &end, evidence)
            })
        });
    }

    #[test]
    fn maps_each_operation_result_to_its_exit_code() {
        let stopped = |reason| {
            End::Stopped(Stopped { reason, message: String::new(), evidence: Vec::new(), next: Vec::new() })
        };
        for (end, exit) in [
            (End::Done(Vec::new()), Exit::Done),
            (stopped(StopReason::Refused), Exit::Refused),
            (stopped(StopReason::Yielded), Exit::Refused),
            (stopped(StopReason::Deadline), Exit::Stopped),
        ] {
            assert_eq!([exit_of(&end, false), exit_of(&end, true)], [exit, Exit::NeedsPerson], "{end:?}");
        }
    }
}
