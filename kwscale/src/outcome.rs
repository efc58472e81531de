//! How an operation ended: the text, the JSON and the exit code.

use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale::{Operation, Plan, Snapshot, in_words};
use kwdb_scale_core::execute::{End, Ledger, StopReason};
use kwdb_scale_core::request::Finish;
use serde::Serialize;

use crate::failure::{Exit, Failure};
use crate::screen::{MORE_EVIDENCE, Names, with_room};
use crate::ui::Ui;
use crate::ways::goes_on;

/// What `apply --format json` and `resume --format json` print.
#[derive(Debug, Serialize)]
struct Outcome<'a> {
    schema: &'static str,
    exit: u8,
    kind: &'static str,
    plan: &'a str,
    cluster_id: &'a str,
    journal: Option<String>,
    /// With what nodes are marked, counted and stopped, and why.
    means: Option<String>,
    end: Option<&'a End>,
    /// When it began, also when it was resumed since.
    began: Option<Timestamp>,
    /// When it ended.
    ended: Option<Timestamp>,
    /// How long it took, since it was resumed where it was.
    seconds: Option<f64>,
    /// Nodes that joined, by host.
    joined: std::collections::BTreeMap<String, u32>,
    /// Nodes that carry our decommissioning mark, as far as we know.
    marked: Vec<u32>,
    /// Nodes that we stopped.
    stopped: Vec<u32>,
    /// Commands that go on from here.
    next: Vec<String>,
}

/// Says what became of an operation. `next` are the commands that go on from here.
pub(crate) fn show(
    ui: &Ui,
    operation: &Operation,
    end: &End,
    journal: &Path,
    next: Vec<String>,
) -> Result<(), Failure> {
    let ledger = &*operation.ledger();
    let exit = exit_of(end);
    let snapshot = operation.snapshot();
    if !ui.json() {
        tell(ui, ledger, end, &next, &snapshot);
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
        marked: marked(ledger, end),
        stopped: ledger.stopped.iter().map(|n| n.0).collect(),
        next,
    })
}

/// Says how an operation ended, to people.
pub(crate) fn tell(ui: &Ui, ledger: &Ledger, end: &End, next: &[String], snapshot: &Snapshot) {
    let (page, verbose) = (ui.page(), ui.verbose);
    let ending = Ending {
        end,
        ledger,
        next,
        goal: &snapshot.goal,
        took: snapshot.duration(),
        verbose,
        brief: page.is_some(),
    };
    // Names of hosts stand where a person reads; what goes to a program keeps its words.
    let names = page.map(|_| Names::of_plan(&ledger.plan)).unwrap_or_default();
    ui.show(with_room(page.filter(|_| !verbose), 1, |evidence| names.put_in(&ending.text(evidence))));
}

/// Says that an empty plan is done.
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
            next: Vec::new(),
        })?;
    }
    Ok(Exit::Done)
}

/// Nodes that carry our mark, as far as the journal knows.
fn marked(ledger: &Ledger, end: &End) -> Vec<u32> {
    let has_yielded = matches!(end, End::Stopped(s) if s.reason == StopReason::Yielded);
    let set =
        ledger.marked.difference(&ledger.withdrawn).filter(|n| !has_yielded || ledger.stopped.contains(n));
    set.map(|n| n.0).collect()
}

/// The exit code of an end.
pub(crate) fn exit_of(end: &End) -> Exit {
    match end {
        End::Done(_) | End::Undone(_) => Exit::Done,
        End::Stopped(stopped) if stopped.reason.is_final() => Exit::Refused,
        End::Stopped(stopped) if stopped.reason.is_resumable() => Exit::Stopped,
        End::Stopped(_) => Exit::NeedsPerson,
    }
}

/// How an operation ended, for people.
struct Ending<'a> {
    end: &'a End,
    ledger: &'a Ledger,
    next: &'a [String],
    goal: &'a str,
    /// `None` if that is not known.
    took: Option<SignedDuration>,
    /// With the whole proof.
    verbose: bool,
    /// On a terminal, the proof does not repeat the first line.
    brief: bool,
}

impl Ending<'_> {
    /// With at most so many lines of evidence for why it stopped.
    fn text(&self, evidence: usize) -> String {
        let plan = &self.ledger.plan;
        let took =
            |word: &str| self.took.map_or_else(String::new, |took| format!(" {word} {}", in_words(took)));
        let members = match (plan.members_before, plan.members_after) {
            (before, after) if before == after => format!("{after} members"),
            (before, after) => format!("{before} → {after} members"),
        };
        let mut text = match self.end {
            End::Done(_) => format!("done{}: {}, {members}\n", took("in"), self.goal),
            End::Undone(_) => format!("undone{}: {}\n", took("in"), self.goal),
            End::Stopped(stopped) => {
                let why = stopped.message.strip_prefix("stopped ").unwrap_or(&stopped.message);
                let took = if stopped.reason == StopReason::Refused { String::new() } else { took("after") };
                format!("stopped{took}: {why}\n")
            }
        };
        let mut list = |head: &str, lines: &[&String]| {
            if lines.is_empty() {
                return;
            }
            let indent = if head.is_empty() { "" } else { "  " };
            text.push_str(head);
            for line in lines {
                text.push_str(&format!("{indent}{}\n", line.replace('\n', &format!("\n{indent}"))));
            }
        };
        match self.end {
            End::Done(proof) if self.verbose => list("what proves it:\n", &proof.iter().collect::<Vec<_>>()),
            End::Done(proof) => {
                // Behind the notes of the steps stands what must never be started again.
                let last = self.ledger.notes.len().saturating_sub(1);
                let mut lines: Vec<String> = proof.iter().skip(last).cloned().collect();
                // Of a node that is left running, only the proof tells.
                if self.brief
                    && plan.request.options.finish == Finish::Stop
                    && let Some(verified) = lines.first_mut()
                    && let Some((_, ranges)) = verified.rsplit_once("; ")
                {
                    *verified = format!("verified: {ranges}");
                }
                list("", &lines.iter().collect::<Vec<_>>());
            }
            End::Undone(what) => list("what was put back:\n", &what.iter().collect::<Vec<_>>()),
            End::Stopped(stopped) => {
                // The rest is told below, and as commands.
                let is_told = |line: &str| {
                    line.contains(" steps are done; ") || line.starts_with("marked as decommissioning: ")
                };
                let why: Vec<&String> = stopped.evidence.iter().filter(|line| !is_told(line)).collect();
                let more = MORE_EVIDENCE.to_owned();
                let mut shown: Vec<&String> = why.iter().copied().take(evidence).collect();
                if shown.len() < why.len() {
                    shown.push(&more);
                }
                list("why:\n", &shown);
                if !stopped.reason.is_final() {
                    list(
                        "where it stands:\n",
                        &standing(self.ledger, stopped.reason).iter().collect::<Vec<_>>(),
                    );
                }
                let is_command = |line: &str| !self.next.is_empty() && names_a_command(line);
                let advice: Vec<&String> = stopped.next.iter().filter(|line| !is_command(line)).collect();
                list("what can be done:\n", &advice);
            }
        }
        let (on, back): (Vec<&String>, Vec<&String>) = self.next.iter().partition(|line| goes_on(line));
        list("go on with:\n", &on);
        list("take it back with:\n", &back);
        text
    }
}

/// `true` for advice of the library that `kwscale` replaces by a command to paste.
pub(crate) fn names_a_command(advice: &str) -> bool {
    ["resume ", "recommission "].iter().any(|verb| advice.starts_with(verb))
}

/// What was done so far, one a line.
fn standing(ledger: &Ledger, reason: StopReason) -> Vec<String> {
    let steps = ledger.plan.steps.len();
    let mut lines = vec![format!("{} of {steps} steps done", ledger.cursor.min(steps))];
    if ledger.cursor < steps {
        lines.push(format!("at hand: {}", ledger.plan.describe(ledger.cursor)));
    }
    for certification in ledger.left_archives() {
        lines.push(format!(
            "the archive with the authority's private key may lie on host {}: an undo removes it",
            certification.host
        ));
    }
    for (host, node) in &ledger.joined {
        lines.push(format!("node {} of host {host} has joined", node.0));
    }
    for node in ledger.marked.iter().filter(|n| !ledger.stopped.contains(n)) {
        lines.push(match reason {
            StopReason::Recommissioned => format!("node {} had been marked by this operation", node.0),
            _ if ledger.mark_failed(*node) => {
                format!(
                    "the mark of node {} failed; the status of the cluster tells whether it is set all the same",
                    node.0
                )
            }
            _ if ledger.withdrawn.contains(node) => {
                format!("the mark of node {} was taken back while a member was down", node.0)
            }
            _ if ledger.plan.gone().contains(node) => {
                format!(
                    "node {} stays marked as decommissioning: its replicas are replaced by the others",
                    node.0
                )
            }
            _ => format!("node {} stays marked as decommissioning: its replicas go on moving off", node.0),
        });
    }
    for node in &ledger.stopped {
        lines.push(format!("the stop of node {} was begun", node.0));
    }
    for (name, saved) in &ledger.saved {
        lines.push(format!("{name} was set to {}", saved.ours));
    }
    lines
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::execute::Stopped;

    use super::*;
    use crate::screen::tests::{a_ledger, global, keep};
    use crate::ways::{Marks, next_commands};

    fn ending(ledger: &Ledger, end: &End, evidence: usize) -> String {
        let next = next_commands(&global(), None, ledger, &Marks::default(), true);
        let took = Some(SignedDuration::from_secs(192));
        let goal = if ledger.plan.leaving.is_empty() { "scale-out by n5" } else { "scale-in of n6" };
        let ending = Ending { end, ledger, next: &next, goal, took, verbose: false, brief: true };
        Names::of_plan(&ledger.plan).put_in(&ending.text(evidence))
    }

    #[test]
    fn ends_on_terminals() {
        let done = a_ledger("memory/journal-scale-out.jsonl", usize::MAX);
        let proof = End::Done(done.notes.clone());
        keep("ending", |_| ending(&done, &proof, usize::MAX));
        let text = ending(&done, &proof, usize::MAX);
        assert!(text.starts_with("done in 3 min 12 s: ") && text.lines().count() == 2, "{text}");

        let cut = a_ledger("lab/journal-scale-in-cut-at-empty.jsonl", usize::MAX);
        let stopped = |reason, message: &str, evidence: &[&str], next: &[&str]| {
            let all = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect();
            End::Stopped(Stopped {
                reason,
                message: message.to_owned(),
                evidence: all(evidence),
                next: all(next),
            })
        };
        let resume = "resume the operation: it looks again and goes on from here";
        let back = "recommission 6: takes the mark back, replicas may return";
        let evidence = ["1 of 4 steps are done; the next one: wait", "marked as decommissioning: node 6"];
        let asked = "stopped on request; nothing was taken back";
        let end = stopped(StopReason::Cancelled, asked, &evidence, &[resume, back]);
        keep("stop_on_request", |_| ending(&cut, &end, usize::MAX));

        let ranges: Vec<String> = (60..90)
            .map(|range| format!("r{range} at /Table/{range} of shop.orders on s1, s2, s6"))
            .collect();
        let ranges: Vec<&str> = ranges.iter().map(String::as_str).collect();
        let message = "30 replicas on node 6 have not moved for 10m; no other store takes them";
        let end = stopped(StopReason::Stalled, message, &ranges, &[resume, back]);
        keep("stop_stalled", |size| with_room(Some(size), 1, |evidence| ending(&cut, &end, evidence)));
    }

    #[test]
    fn every_end_has_its_exit_code() {
        use StopReason as Why;
        let stopped = |reason| {
            End::Stopped(Stopped { reason, message: String::new(), evidence: Vec::new(), next: Vec::new() })
        };
        for (end, exit) in [
            (End::Done(Vec::new()), Exit::Done),
            (stopped(Why::Refused), Exit::Refused),
            (stopped(Why::Yielded), Exit::Refused),
            (stopped(Why::Cancelled), Exit::Stopped),
            (stopped(Why::Deadline), Exit::Stopped),
            (stopped(Why::GateClosed), Exit::Stopped),
            (stopped(Why::Journal), Exit::Stopped),
            (stopped(Why::Stalled), Exit::NeedsPerson),
            (stopped(Why::Recommissioned), Exit::NeedsPerson),
            (stopped(Why::ActFailed), Exit::NeedsPerson),
        ] {
            assert_eq!(exit_of(&end), exit, "{end:?}");
        }
    }
}
