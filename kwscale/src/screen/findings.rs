//! What the checks say, in the order in which a person needs it.

use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::safety::Answer;

use super::{Names, Size, fits};

/// What is only good to know has so many lines of evidence, however much room there is.
const GOOD_TO_KNOW: usize = 2;
/// Ends evidence that was cut. A count of lines would pass for one of ranges.
pub(crate) const MORE_EVIDENCE: &str = "and more: --verbose shows it";

/// What the checks say of a change that is asked for.
pub(crate) struct Checked<'a> {
    /// The change, in a few words.
    pub(crate) title: &'a str,
    pub(crate) findings: &'a [Finding],
    /// Commands that may help.
    pub(crate) commands: &'a [String],
    /// How much will move, and how long that takes.
    pub(crate) forecast: &'a [String],
    pub(crate) names: &'a Names,
    pub(crate) verbose: bool,
    /// Where it is shown. `None` for anything but a terminal, and for a verbose text.
    pub(crate) room: Option<Size>,
}

impl Checked<'_> {
    /// Refusals stand alone and first: what refuses, why, the cure, and commands that may help. Each finding has at most `evidence`
    /// lines of evidence. Where there is no room even for findings without it, the last ones are only counted.
    pub(crate) fn text(&self, evidence: usize) -> String {
        let refused = self.is_refused();
        let mut text = match refused {
            true => format!("refused: {}\n", self.title),
            false => format!("{}: all checks pass\n", self.title),
        };
        let help = match self.commands {
            [] => String::new(),
            commands => format!("what may help:\n  {}\n", commands.join("\n  ")),
        };
        self.add(&mut text, Severity::Refuse, evidence, &help);
        text.push_str(&help);
        if !refused {
            self.forecast.iter().for_each(|line| text.push_str(&format!("{line}\n")));
        }
        self.add(&mut text, Severity::Warn, evidence, "");
        if !refused || self.verbose {
            self.add(&mut text, Severity::Info, evidence, "");
        }
        let hidden = |f: &&Finding| f.severity == Severity::Info && (refused || f.is_standing());
        text.push_str(&not_shown(self.findings.iter().filter(hidden).count(), self.verbose));
        text
    }

    fn is_refused(&self) -> bool {
        self.findings.iter().any(|f| f.severity == Severity::Refuse)
    }

    /// Adds the findings of a kind, as far as there is room for them and for what follows. On a terminal, warnings beside a refusal are
    /// only counted.
    fn add(&self, text: &mut String, severity: Severity, evidence: usize, follows: &str) {
        let shown = |f: &&Finding| f.severity == severity && (self.verbose || !f.is_standing());
        let findings: Vec<&Finding> = self.findings.iter().filter(shown).collect();
        let room = self.room.filter(|_| evidence == 0);
        let stands_back = severity != Severity::Refuse && self.is_refused() && self.room.is_some();
        let texts = findings.iter().map(|finding| one(finding, self.names, evidence, self.verbose));
        let left = add_what_fits(text, texts, |index, text| {
            // The first reason is always there. Below stand the numbers of refusals, of warnings and of notes that are left out, and the
            // next command.
            index == 0 && severity == Severity::Refuse
                || !stands_back && room.is_none_or(|room| fits(&format!("{text}{follows}"), room, 4))
        });
        if left > 0 {
            let more = if left < findings.len() { " more" } else { "" };
            let (s, them) = if left == 1 { ("", "it") } else { ("s", "them") };
            let what = match severity {
                Severity::Refuse => format!("refusal{s}"),
                Severity::Warn => format!("warning{s}"),
                Severity::Info => "to know".to_owned(),
            };
            text.push_str(&format!("{left}{more} {what}: --verbose shows {them}\n"));
        }
    }
}

/// Adds texts up to the first with which the whole does not fit. Returns how many are left out.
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

/// The answer to a question about nodes, with its evidence.
pub(crate) fn answer(answer: &Answer, names: &Names) -> String {
    names.put_in(&answer.to_string())
}

/// A finding with at most so many lines of evidence. The name of its check stands with what is only good to know in a
/// verbose text alone. Where there is no room for evidence, what does not refuse is said in one sentence.
pub(super) fn one(finding: &Finding, names: &Names, evidence: usize, verbose: bool) -> String {
    let is_plain = finding.severity == Severity::Info && !verbose;
    let evidence = if is_plain { evidence.min(GOOD_TO_KNOW) } else { evidence };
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
    let lines: Vec<String> =
        [head + &finding.message].into_iter().chain(finding.evidence).chain(cure).collect();
    format!("{}\n", names.put_in(&lines.join("\n    ")))
}

/// One line for notes that are left out.
pub(super) fn not_shown(notes: usize, verbose: bool) -> String {
    match notes {
        _ if verbose => String::new(),
        0 => String::new(),
        1 => "1 note: --verbose shows it\n".to_owned(),
        notes => format!("{notes} notes: --verbose shows them\n"),
    }
}
