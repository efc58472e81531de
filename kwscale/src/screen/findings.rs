//! Renders the findings of checks, the most important first.

use kwdb_scale::{Answer, Finding, Severity};

use super::Names;
use crate::terminal::text::{Size, fits};

/// Maximum lines of evidence for an informational finding, unless the output is verbose.
const INFO_EVIDENCE: usize = 2;
/// The last line of truncated evidence. It has no count, which could be mistaken for a number of ranges.
pub(crate) const MORE_EVIDENCE: &str = "and more: --verbose shows it";
/// The checks that explain why a name in a request cannot be used.
const CHECKS_OF_NAMES: [&str; 3] = ["hosts-known", "targets-known", "host-alias"];

pub(crate) struct Checked<'a> {
    /// The change, in a few words.
    pub(crate) title: &'a str,
    /// Hosts of the request could not be used, so most findings judge a removal that nobody has asked for.
    pub(crate) is_partial: bool,
    pub(crate) findings: &'a [Finding],
    /// Commands that may help.
    pub(crate) commands: &'a [String],
    /// The estimates of the data to move and of the duration.
    pub(crate) forecast: &'a [String],
    pub(crate) names: &'a Names,
    pub(crate) verbose: bool,
    /// The terminal size to fit. `None` if the output is verbose or does not go to a terminal.
    pub(crate) room: Option<Size>,
}

impl Checked<'_> {
    /// Renders refusals first, with their remedies and suggested commands, then the other findings. Each
    /// finding has at most `evidence` lines of evidence. If the findings do not fit even without evidence,
    /// the last ones are only counted.
    pub(crate) fn text(&self, evidence: usize) -> String {
        let refused = self.is_refused();
        let mut text = if refused {
            format!("refused: {}\n", self.title)
        } else {
            format!("{}: all checks pass\n", self.title)
        };

        let help = match self.commands {
            [] => String::new(),
            commands => format!("what may help:\n  {}\n", commands.join("\n  ")),
        };
        self.append_findings(&mut text, Severity::Refuse, evidence, &help);
        text.push_str(&help);

        if !refused {
            for line in self.forecast {
                text.push_str(&format!("{line}\n"));
            }
        }
        self.append_findings(&mut text, Severity::Warn, evidence, "");
        if !refused || self.verbose {
            self.append_findings(&mut text, Severity::Info, evidence, "");
        }

        // Standing notes are those that every change of this kind has.
        let hidden = |f: &&Finding| f.severity == Severity::Info && (refused || f.is_standing());
        text.push_str(&omitted_notes_line(self.findings.iter().filter(hidden).count(), self.verbose));
        text
    }

    fn is_refused(&self) -> bool {
        self.findings.iter().any(|f| f.severity == Severity::Refuse)
    }

    /// Appends the findings of one severity that fit the screen, and a line such as "2 more warnings" for the
    /// rest. Each gets at most `evidence` lines of evidence. Leaves room for the text `follows`. If the
    /// change is refused and the screen is limited, warnings and notes are only counted.
    fn append_findings(&self, text: &mut String, severity: Severity, evidence: usize, follows: &str) {
        // Standing notes are those that every change of this kind has.
        let shown = |f: &&Finding| f.severity == severity && (self.verbose || !f.is_standing());
        let mut findings: Vec<&Finding> = self.findings.iter().filter(shown).collect();
        let total = findings.len();
        findings.retain(|finding| self.verbose || !self.only_follows_from_another(finding));
        let findings = with_each_cure_once(&findings);

        // Omit findings for lack of room only after all evidence has been omitted.
        let room = if evidence == 0 { self.room } else { None };
        let is_only_counted = severity != Severity::Refuse && self.is_refused() && self.room.is_some();
        let texts =
            findings.iter().map(|finding| render_finding(finding, self.names, evidence, self.verbose));
        let without_room = add_what_fits(text, texts, |index, text| {
            // Always show the first refusal.
            if index == 0 && severity == Severity::Refuse {
                return true;
            }
            // Reserve four lines: for the counts of omitted refusals, warnings and notes, and for the next
            // command.
            !is_only_counted && room.is_none_or(|room| fits(&format!("{text}{follows}"), room, 4))
        });

        let repeats = total - findings.len();
        let omitted = without_room + repeats;
        if omitted > 0 {
            text.push_str(&omitted_findings_line(severity, omitted, total));
        }
    }

    fn only_follows_from_another(&self, finding: &Finding) -> bool {
        if self.is_partial {
            return !CHECKS_OF_NAMES.contains(&finding.check.as_str());
        }

        let has_too_few_members =
            |other: &Finding| other.check == "members-remain" && other.severity == Severity::Refuse;
        finding.check == "zone-need" && self.findings.iter().any(has_too_few_members)
    }
}

/// A check that finds the same fault on several hosts gives the same cure for each.
fn with_each_cure_once(findings: &[&Finding]) -> Vec<Finding> {
    let mut shown = Vec::new();
    let mut previous_cure = None;
    for &finding in findings {
        let mut copy = finding.clone();
        if finding.cure.is_some() && finding.cure.as_ref() == previous_cure {
            copy.cure = Some("as above".to_owned());
        }
        previous_cure = finding.cure.as_ref();
        shown.push(copy);
    }
    shown
}

/// Returns a line such as "2 more warnings: --verbose shows them". It says "more" only if some were shown.
fn omitted_findings_line(severity: Severity, omitted: usize, total: usize) -> String {
    let more = if omitted < total { " more" } else { "" };
    let (s, them) = if omitted == 1 { ("", "it") } else { ("s", "them") };
    let what = match severity {
        Severity::Refuse => format!("refusal{s}"),
        Severity::Warn => format!("warning{s}"),
        Severity::Info => "to know".to_owned(),
    };
    format!("{omitted}{more} {what}: --verbose shows {them}\n")
}

/// Appends each of `texts` to `text` until one does not fit, and returns how many were left out. `fits` gets
/// the index of the candidate, and `text` with the candidate appended.
pub(super) fn add_what_fits(
    text: &mut String,
    texts: impl ExactSizeIterator<Item = String>,
    fits: impl Fn(usize, &str) -> bool,
) -> usize {
    let count = texts.len();
    for (index, more) in texts.enumerate() {
        let before = text.len();
        text.push_str(&more);
        if !fits(index, text) {
            text.truncate(before);
            return count - index;
        }
    }
    0
}

pub(crate) fn answer(answer: &Answer, names: &Names) -> String {
    names.add_host_names(&answer.to_string())
}

/// Renders a finding with at most `evidence` lines of evidence. An informational finding shows the name of
/// its check only if `verbose` is set. If `evidence` is 0, only refusals keep their remedy.
pub(super) fn render_finding(finding: &Finding, names: &Names, evidence: usize, verbose: bool) -> String {
    let is_plain = finding.severity == Severity::Info && !verbose;
    // The pairs of a replacement are what a person reviews, so none is left out.
    let evidence = if is_plain && finding.check != "rounds" { evidence.min(INFO_EVIDENCE) } else { evidence };

    let mut finding = finding.clone();
    if evidence == 0 && finding.severity != Severity::Refuse {
        finding.cure = None;
    }
    let has_more = finding.evidence.len() > evidence;
    finding.evidence.truncate(evidence);
    if has_more && evidence > 0 {
        finding.evidence.push(MORE_EVIDENCE.to_owned());
    }

    let head = if is_plain { String::new() } else { format!("{} [{}] ", finding.severity, finding.check) };
    let cure = finding.cure.map(|cure| format!("cure: {cure}"));
    let mut lines = vec![head + &finding.message];
    lines.extend(finding.evidence);
    lines.extend(cure);
    format!("{}\n", names.add_host_names(&lines.join("\n    ")))
}

/// Returns the line that counts the omitted notes, or an empty string if none were omitted.
pub(super) fn omitted_notes_line(notes: usize, verbose: bool) -> String {
    match notes {
        _ if verbose => String::new(),
        0 => String::new(),
        1 => "1 note: --verbose shows it\n".to_owned(),
        notes => format!("{notes} notes: --verbose shows them\n"),
    }
}
