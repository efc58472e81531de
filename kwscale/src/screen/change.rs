//! Renders a plan, and the confirmation prompt of `apply`.

use std::path::Path;

use kwdb_scale::{Finding, Plan, Severity};

use super::Names;
use super::findings::{add_what_fits, omitted_notes_line, render_finding};
use crate::terminal::text::{Size, fits, quoted, render_to_fit, wrap};

/// The default label of a cluster. It is never shown.
pub(crate) const NO_LABEL: &str = "cluster";
/// Number of steps that are shown if not all fit the terminal.
const FEW_STEPS: usize = 6;

/// Returns the cluster's name for messages: `'orders'`, or `the cluster` if it has no label.
pub(crate) fn cluster_name(label: Option<&str>) -> String {
    label
        .filter(|label| *label != NO_LABEL)
        .map_or_else(|| "the cluster".to_owned(), |label| format!("'{label}'"))
}

/// Renders a plan's purpose, steps, forecast and findings, each finding with at most `evidence` lines of
/// evidence.
pub(crate) fn plan(
    plan: &Plan,
    cluster: &str,
    forecast: &[String],
    verbose: bool,
    evidence: usize,
) -> String {
    let what = if plan.is_empty() {
        "nothing to do: the cluster is already as requested".to_owned()
    } else {
        plan.purpose(cluster)
    };

    let mut text = format!("plan {} ({})\n{what}\n", plan.id, plan.kind());
    append_plan_body(&mut text, plan, forecast, verbose, evidence, None);
    if let Some(line) = plan.describe_consent() {
        text.push_str(&format!("{line}\n"));
    }
    text
}

pub(crate) fn question_for(plan: &Plan, cluster: &str) -> String {
    let purpose = plan.purpose(cluster);
    let mut letters = purpose.chars();
    let first = letters.next().map(|c| c.to_uppercase().to_string()).unwrap_or_default();
    format!("{first}{}?", letters.as_str())
}

/// Returns the summary to show before the confirmation, and the question. `file` is the plan's file.
pub(crate) fn question(
    plan: &Plan,
    file: &Path,
    cluster: &str,
    forecast: &[String],
    verbose: bool,
    size: Option<Size>,
) -> (String, String) {
    let question = question_for(plan, cluster);
    let question_lines =
        size.map_or(1, |size| wrap(&format!("{question} [y/N] "), size.columns).lines().count());
    // Reserve one more line, so that the user's command stays on the screen.
    let reserved = question_lines + 1;
    let size = if verbose { None } else { size };

    let text = render_to_fit(size, reserved, |evidence| {
        // Omit steps and findings only after all evidence has been omitted.
        let short = match size {
            Some(size) if evidence == 0 => {
                let room = Size { lines: size.lines.saturating_sub(reserved), ..size };
                Some(Shortening { file, room })
            }
            _ => None,
        };
        let mut text = format!("plan {}\n", plan.id);
        append_plan_body(&mut text, plan, forecast, verbose, evidence, short.as_ref());
        text
    });
    (text, question)
}

/// The limits for shortening a plan that does not fit the terminal.
struct Shortening<'a> {
    /// The plan's file, for the `kwscale show` command that prints the rest.
    file: &'a Path,
    room: Size,
}

impl Shortening<'_> {
    fn omitted_line(&self, count: usize, what: &str) -> String {
        format!("  and {count} more {what}: kwscale show {}\n", quoted(self.file))
    }
}

/// Appends the steps, the forecast and the findings, each finding with at most `evidence` lines of evidence.
/// With `short`, appends only as many as fit the terminal.
fn append_plan_body(
    text: &mut String,
    plan: &Plan,
    forecast: &[String],
    verbose: bool,
    evidence: usize,
    short: Option<&Shortening<'_>>,
) {
    append_steps(text, plan, short);
    for line in forecast {
        text.push_str(&format!("{line}\n"));
    }
    append_findings(text, plan, verbose, evidence, short);
}

/// Appends the numbered steps. With `short`, omits their details, and all but the first few steps.
fn append_steps(text: &mut String, plan: &Plan, short: Option<&Shortening<'_>>) {
    // Never omit just one step: the line that says so would take the same room.
    let shown = match short {
        Some(_) if plan.steps.len() > FEW_STEPS + 1 => FEW_STEPS,
        _ => plan.steps.len(),
    };

    for index in 0..shown {
        text.push_str(&format!("  {}. {}\n", index + 1, plan.describe(index)));
        if short.is_none() {
            for line in plan.details(index) {
                text.push_str(&format!("     {line}\n"));
            }
        }
    }

    let omitted = plan.steps.len() - shown;
    if let Some(short) = short
        && omitted > 0
    {
        text.push_str(&short.omitted_line(omitted, "steps"));
    }
}

/// Appends the findings that fit, and counts the rest. Standing notes, which every change of this kind has,
/// are shown only with `verbose`.
fn append_findings(
    text: &mut String,
    plan: &Plan,
    verbose: bool,
    evidence: usize,
    short: Option<&Shortening<'_>>,
) {
    let names = Names::of_plan(plan);
    let (standing, mut findings): (Vec<&Finding>, Vec<&Finding>) =
        plan.findings.iter().partition(|finding| finding.is_standing() && !verbose);
    // Put informational findings last, so that they are omitted first.
    findings.sort_by_key(|finding| finding.severity == Severity::Info);

    let texts = findings.iter().map(|finding| render_finding(finding, &names, evidence, verbose));
    // Reserve two lines for the counts of omitted findings and notes.
    let omitted = add_what_fits(text, texts, |_, text| short.is_none_or(|short| fits(text, short.room, 2)));

    if let Some(short) = short
        && omitted > 0
    {
        text.push_str(&short.omitted_line(omitted, "findings"));
    }
    text.push_str(&omitted_notes_line(standing.len(), verbose));
}
