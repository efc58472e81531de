//! What a run has told its caller, and what it tells at its end.

use std::collections::BTreeSet;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::execute) struct Notes {
    said: BTreeSet<String>,
    /// The lines that follow the evidence of the steps in the result.
    closing_lines: Vec<String>,
}

impl Notes {
    /// Returns `true` unless the current step has already said this.
    pub(in crate::execute) fn say_once(&mut self, text: String) -> bool {
        self.said.insert(text)
    }

    pub(in crate::execute) fn allow_repeats(&mut self) {
        self.said.clear();
    }

    pub(in crate::execute) fn say_at_end(&mut self, lines: impl IntoIterator<Item = String>) {
        self.closing_lines.extend(lines);
    }

    pub(in crate::execute) fn closing_lines(&self) -> &[String] {
        &self.closing_lines
    }
}
