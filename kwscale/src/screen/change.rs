//! A plan, and the question before it is carried out.

use std::path::Path;

use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::plan::Plan;

use super::findings::{add_what_fits, not_shown, one};
use super::text::quoted;
use super::{Names, Size, fits, with_room};

/// The label of a cluster whose file gives it none: it is not shown.
pub(crate) const NO_LABEL: &str = "cluster";
/// So many steps are shown where there is no room for all.
const FEW_STEPS: usize = 6;

/// What to call a cluster: `'orders'`, or `the cluster`.
pub(crate) fn called(label: Option<&str>) -> String {
    label
        .filter(|label| *label != NO_LABEL)
        .map_or_else(|| "the cluster".to_owned(), |label| format!("'{label}'"))
}

/// What a plan changes, its steps, and what the checks said.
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
    body(&mut text, plan, forecast, verbose, evidence, None);
    if let Some(token) = plan.consent() {
        text.push_str(&format!("old data is cleared only with the consent {token}\n"));
    }
    text
}

/// What a person needs for a yes, and the question itself. The plan is that of the file.
pub(crate) fn question(
    plan: &Plan,
    file: &Path,
    cluster: &str,
    forecast: &[String],
    verbose: bool,
    size: Option<Size>,
) -> (String, String) {
    let purpose = plan.purpose(cluster);
    let mut letters = purpose.chars();
    let first = letters.next().map(|c| c.to_uppercase().to_string()).unwrap_or_default();
    let question = format!("{first}{}?", letters.as_str());
    let asked =
        size.map_or(1, |size| super::wrap(&format!("{question} [y/N] "), size.columns).lines().count());
    // One line more for the command itself.
    let size = size.filter(|_| !verbose);
    let text = with_room(size, asked + 1, |evidence| {
        let short = size
            .filter(|_| evidence == 0)
            .map(|size| Short { file, room: Size { lines: size.lines.saturating_sub(asked + 1), ..size } });
        let mut text = format!("plan {}\n", plan.id);
        body(&mut text, plan, forecast, verbose, evidence, short.as_ref());
        text
    });
    (text, question)
}

/// Where a screen has no room for the whole plan.
struct Short<'a> {
    /// The plan's file, which shows the rest.
    file: &'a Path,
    room: Size,
}

impl Short<'_> {
    fn rest(&self, count: usize, what: &str) -> String {
        format!("  and {count} more {what}: kwscale show {}\n", quoted(self.file))
    }
}

/// Steps, forecast and findings, or as much of them as there is room for.
fn body(
    text: &mut String,
    plan: &Plan,
    forecast: &[String],
    verbose: bool,
    evidence: usize,
    short: Option<&Short<'_>>,
) {
    // A single one more takes no more room than to say so.
    let shown = match short {
        Some(_) if plan.steps.len() > FEW_STEPS + 1 => FEW_STEPS,
        _ => plan.steps.len(),
    };
    for index in 0..shown {
        text.push_str(&format!("  {}. {}\n", index + 1, plan.describe(index)));
        let details = if short.is_none() { plan.details(index) } else { Vec::new() };
        details.iter().for_each(|line| text.push_str(&format!("     {line}\n")));
    }
    if let (Some(short), left @ 1..) = (short, plan.steps.len() - shown) {
        text.push_str(&short.rest(left, "steps"));
    }
    forecast.iter().for_each(|line| text.push_str(&format!("{line}\n")));
    let names = Names::of_plan(plan);
    let (standing, mut findings): (Vec<&Finding>, Vec<&Finding>) =
        plan.findings.iter().partition(|finding| finding.is_standing() && !verbose);
    // What is only good to know gives way first.
    findings.sort_by_key(|finding| finding.severity == Severity::Info);
    let texts = findings.iter().map(|finding| one(finding, &names, evidence, verbose));
    // Below stand two lines that tell what is left out.
    let left = add_what_fits(text, texts, |_, text| short.is_none_or(|short| fits(text, short.room, 2)));
    if let (Some(short), 1..) = (short, left) {
        text.push_str(&short.rest(left, "findings"));
    }
    text.push_str(&not_shown(standing.len(), verbose));
}
