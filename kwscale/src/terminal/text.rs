//! Escapes, wraps and truncates text for a terminal.

use std::path::Path;

use kwdb_scale::parts::quote;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    pub(crate) columns: usize,
    pub(crate) lines: usize,
}

/// Subcommands of `kwbase`. They distinguish a command from a sentence that mentions `kwbase`.
const KWBASE_SUBCOMMANDS: [&str; 7] = ["cert", "init", "node", "quit", "sql", "start", "version"];

/// Replaces control characters with escapes such as `\u001b`, because names, localities and errors come from
/// untrusted clusters and files. Newlines and tabs are kept. JSON stays valid and keeps its meaning.
pub(crate) fn safe(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if needs_escape(c) {
            out.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            out.push(c);
        }
    }
    out
}

fn needs_escape(c: char) -> bool {
    let is_control = c.is_control() && !matches!(c, '\n' | '\t');
    // These marks reorder the text after them.
    let is_bidirectional_mark =
        matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_control || is_bidirectional_mark
}

/// Wraps lines that are wider than `columns` at spaces, and indents the continuations. A command is never
/// split, so that it can be pasted.
pub(crate) fn wrap(text: &str, columns: usize) -> String {
    let mut out = String::new();
    for line in text.split_inclusive('\n') {
        let (line, end) = line.strip_suffix('\n').map_or((line, ""), |line| (line, "\n"));
        if width(line) > columns {
            wrap_line(line, columns, &mut out);
        } else {
            out.push_str(line);
        }
        out.push_str(end);
    }
    out
}

/// Appends one wrapped line to `out`. Its continuations are aligned after a list number or the leading
/// columns of a table, and are otherwise indented by two more spaces.
fn wrap_line(line: &str, columns: usize, out: &mut String) {
    let (prefix, rest) = split_prefix(line);
    let indent = if prefix.trim().is_empty() { width(prefix) + 2 } else { width(prefix) };
    let indent = indent.min(columns / 2);

    out.push_str(prefix);
    let mut column = width(prefix);
    for (index, piece) in unbreakable_pieces(rest).iter().enumerate() {
        let piece_width = width(piece);
        if index > 0 {
            if column + 1 + piece_width > columns {
                out.push('\n');
                out.push_str(&" ".repeat(indent));
                column = indent;
            } else {
                out.push(' ');
                column += 1;
            }
        }

        out.push_str(piece);
        column += piece_width;
    }
}

/// Splits a line into a prefix and the text to wrap. The prefix is the indent, plus a list number or the
/// leading columns of a table. For example, `1. stop n4` is split before `stop`.
fn split_prefix(line: &str) -> (&str, &str) {
    const MAX_GAP_OFFSET: usize = 40;

    let text = line.trim_start_matches(' ');
    let indent = line.len() - text.len();
    let number =
        text.split_once(". ").filter(|(n, _)| !n.is_empty() && n.bytes().all(|b| b.is_ascii_digit()));

    // Two spaces separate the columns of a table. A gap too far right would leave no room for the text.
    let gaps = text.match_indices("  ").map(|(at, _)| at);
    let last_gap = gaps.take_while(|at| indent + at <= MAX_GAP_OFFSET).last();

    let end = match (number, last_gap) {
        (Some((number, _)), _) => indent + number.len() + ". ".len(),
        (None, Some(gap)) => {
            let (_, from_gap) = text.split_at(gap);
            let last_column = from_gap.trim_start_matches(' ');
            line.len() - last_column.len()
        }
        (None, None) => indent,
    };
    line.split_at_checked(end).unwrap_or(("", line))
}

/// Splits text into the pieces that must not be broken: words and whole commands.
fn unbreakable_pieces(text: &str) -> Vec<String> {
    let mut pieces: Vec<String> = Vec::new();
    let mut open_command: Option<CommandStyle> = None;

    let mut words = text.split(' ').filter(|word| !word.is_empty()).peekable();
    while let Some(word) = words.next() {
        if let Some(style) = open_command
            && let Some(command) = pieces.last_mut()
            && !style.ends_before(word)
        {
            command.push(' ');
            command.push_str(word);
            if style.ends_after(word) {
                open_command = None;
            }
        } else {
            open_command = CommandStyle::starting_at(word, words.peek().copied());
            pieces.push(word.to_owned());
        }
    }
    pieces
}

/// How a command is set off from the sentence around it.
#[derive(Clone, Copy)]
enum CommandStyle {
    Backticks,
    /// It starts with the program's name, and ends at punctuation, "and" or "or".
    Bare,
}

impl CommandStyle {
    /// Says whether `word` begins a command of several words, and whether that is in backticks or bare.
    /// `next` is the following word.
    fn starting_at(word: &str, next: Option<&str>) -> Option<Self> {
        if word.strip_prefix('`').is_some_and(|rest| !rest.contains('`')) {
            return Some(Self::Backticks);
        }

        match (word.trim_start_matches('('), next) {
            ("kwscale", Some(_)) => Some(Self::Bare),
            ("kwbase", Some(next)) if KWBASE_SUBCOMMANDS.contains(&next) => Some(Self::Bare),
            _ => None,
        }
    }

    fn ends_before(self, word: &str) -> bool {
        matches!((self, word), (Self::Bare, "and" | "or"))
    }

    fn ends_after(self, word: &str) -> bool {
        match self {
            Self::Backticks => word.contains('`'),
            Self::Bare => word.ends_with([',', ';', ')']),
        }
    }
}

/// Returns the display width of a text. Chinese characters take two columns.
pub(crate) fn width(text: &str) -> usize {
    unicode_width::UnicodeWidthStr::width(text)
}

/// Truncates a text to `columns`, ending it with an ellipsis if it was cut.
pub(crate) fn cut(text: &str, columns: usize) -> String {
    console::truncate_str(text, columns, "…").into_owned()
}

/// Returns `true` if the wrapped text and `below` more lines fit the terminal.
pub(crate) fn fits(text: &str, size: Size, below: usize) -> bool {
    wrap(text, size.columns).lines().count() + below <= size.lines
}

/// Returns the most detailed text that fits the terminal and leaves `taken` lines free. `write(n)` renders it
/// with at most `n` lines of evidence below each finding. If none fits, the text has no evidence.
pub(crate) fn render_to_fit(size: Option<Size>, taken: usize, write: impl Fn(usize) -> String) -> String {
    let Some(size) = size else { return write(usize::MAX) };

    for evidence in [usize::MAX, 6, 3, 1] {
        let text = write(evidence);
        if fits(&text, size, taken) {
            return text;
        }
    }
    write(0)
}

pub(crate) fn quoted(path: &Path) -> String {
    let path = path.display().to_string();
    // A path that starts with a dash would be parsed as an option.
    quote(&if path.starts_with('-') { format!("./{path}") } else { path })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_terminal_control_characters() {
        let name = "n5\u{1b}[2J\r\u{9b}1mroot\u{7f}\u{202e}";
        assert_eq!(safe(name), "n5\\u001b[2J\\u000d\\u009b1mroot\\u007f\\u202e");
    }

    #[test]
    fn escaping_keeps_chinese_text_tabs_and_newlines() {
        assert_eq!(safe("region=华北\tz\n"), "region=华北\tz\n");
    }

    #[test]
    fn escaping_json_does_not_change_its_value() {
        let name = "n5\u{1b}[2J\r\u{9b}1mroot\u{7f}\u{202e}";
        // serde leaves some of these control characters unescaped.
        let json = serde_json::to_string(name).unwrap();
        assert_eq!(serde_json::from_str::<String>(&safe(&json)).unwrap(), name);
    }

    #[test]
    fn wraps_at_spaces_and_indents_continuation_lines() {
        // A line continues below the text after its number, or below its last column.
        let text = concat!(
            "  12. wait until the data is spread evenly, or stops moving\n",
            "  store      /data/kwdb/one: in use, and much more\n",
            "short\n"
        );
        let wrapped = concat!(
            "  12. wait until the data is\n",
            "      spread evenly, or stops\n",
            "      moving\n",
            "  store      /data/kwdb/one: in\n",
            "             use, and much more\n",
            "short\n"
        );
        assert_eq!(wrap(text, 34), wrapped);
    }

    #[test]
    fn wrapping_counts_two_columns_for_a_chinese_character() {
        assert_eq!(wrap("节点 五 已经 停止 运行", 10), "节点 五\n  已经\n  停止\n  运行");
    }

    #[test]
    fn wraps_a_table_row_within_its_last_column() {
        // The last column begins at 19, but an indent is limited to half of the width, which is 18.
        let row = "2  06:02:53  13 s  wait until n5 holds no data";
        let wrapped = "\
2  06:02:53  13 s  wait until n5
                  holds no data";
        assert_eq!(wrap(row, 36), wrapped);
    }

    #[test]
    fn wrapping_never_splits_a_command() {
        let text = "it has not ended; go on with it by kwscale resume --cluster c.toml --journal x, or take it back by kwscale resume --undo and then look";
        let lines = wrap(text, 30);
        assert!(lines.lines().any(|l| l.trim() == "kwscale resume --cluster c.toml --journal x,"), "{lines}");
        assert!(lines.lines().any(|l| l.trim().starts_with("kwscale resume --undo")), "{lines}");

        let line = "  kwscale apply --cluster /a/very/long/path/cluster.toml /a/very/long/path/plan.json";
        assert_eq!(wrap(line, 40), line);
    }

    #[test]
    fn wrapping_never_splits_text_in_backticks() {
        assert_eq!(wrap("add a `[[host]] table with` it", 12), "add a\n  `[[host]] table with`\n  it");
    }

    #[test]
    fn truncates_wide_text_with_an_ellipsis() {
        // Each Chinese character is two columns wide.
        assert_eq!(cut("节点 5 stops", 6), "节点 …");
        assert_eq!(cut("node 5", 6), "node 5");
    }
}
