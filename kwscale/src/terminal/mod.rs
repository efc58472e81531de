//! Writes results to standard output, and messages to standard error.

pub(crate) mod text;

use std::fmt::Display;
use std::io::{ErrorKind, IsTerminal, Write};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use clap::ValueEnum;
use indicatif::ProgressBar;
use rustix::fd::AsFd;
use rustix::termios::{QueueSelector, tcflush, tcgetwinsize};
use serde::Serialize;

use crate::failure::Failure;
use text::{Size, safe, width, wrap};

/// The form of results.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, ValueEnum)]
pub(crate) enum Format {
    /// For people.
    #[default]
    Text,
    /// One JSON value.
    Json,
}

/// The first error in writing to standard output. It is global, like the stream.
static STDOUT_ERROR: OnceLock<String> = OnceLock::new();

/// The progress bar that is on the terminal, if any. Messages are written above it.
static ACTIVE_BAR: Mutex<Option<ProgressBar>> = Mutex::new(None);

/// The output settings: format, verbosity, colours and terminal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ui {
    pub(crate) format: Format,
    /// `true` if standard error is a terminal, which enables progress bars.
    pub(crate) terminal: bool,
    /// `true` if standard input and standard error are terminals, so that the user can confirm.
    pub(crate) can_ask: bool,
    /// If `true`, general notes, all evidence and the whole proof of success are printed.
    pub(crate) verbose: bool,
    colour_out: bool,
    colour_err: bool,
}

impl Ui {
    /// Detects which standard streams are terminals, and reads `NO_COLOR`.
    pub(crate) fn new(format: Format, verbose: bool) -> Self {
        let no_colour = std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty());
        let terminal = std::io::stderr().is_terminal();
        Self {
            format,
            terminal,
            can_ask: terminal && std::io::stdin().is_terminal(),
            verbose,
            colour_out: !no_colour && std::io::stdout().is_terminal(),
            colour_err: !no_colour && terminal,
        }
    }

    pub(crate) fn json(&self) -> bool {
        self.format == Format::Json
    }

    /// Returns `true` if standard error may use colours.
    pub(crate) fn colour(&self) -> bool {
        self.colour_err
    }

    /// Returns the terminal size of standard output. `None` if it is no terminal: nothing is then wrapped or
    /// omitted.
    pub(crate) fn stdout_size(&self) -> Option<Size> {
        stdout_size()
    }

    /// Returns the size that a result is shortened to. Verbose output is never shortened.
    pub(crate) fn size_to_fit(&self) -> Option<Size> {
        if self.verbose { None } else { self.stdout_size() }
    }

    /// Returns the terminal size of standard error.
    pub(crate) fn stderr_size(&self) -> Option<Size> {
        terminal_size(std::io::stderr())
    }

    /// Prints a message to standard error.
    pub(crate) fn say(&self, text: impl Display) {
        let text = for_screen(&clip_long_lines(&text.to_string()), self.stderr_size(), self.colour_err);
        let progress_bar = ACTIVE_BAR.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let write = || drop(writeln!(std::io::stderr().lock(), "{text}"));
        match progress_bar {
            Some(bar) => bar.suspend(write),
            None => write(),
        }
    }

    /// Like [`say`](Self::say), but soon gives up on a terminal or a pipe that takes no output. The runtime's own
    /// threads run the guard, so none of them may block in a write.
    pub(crate) async fn say_unless_stalled(self, text: impl Display + Send + 'static) {
        const PATIENCE: Duration = Duration::from_millis(500);

        let saying = tokio::task::spawn_blocking(move || self.say(text));
        let _ = tokio::time::timeout(PATIENCE, saying).await;
    }

    /// Registers the progress bar that must stay below all messages. `None` unregisters it.
    pub(crate) fn set_progress_bar(&self, bar: Option<ProgressBar>) {
        *ACTIVE_BAR.lock().unwrap_or_else(PoisonError::into_inner) = bar;
    }

    /// Prints text to standard output. On a terminal, long lines are wrapped.
    pub(crate) fn show(&self, text: impl Display) {
        self.write_stdout(&for_screen(&text.to_string(), self.stdout_size(), self.colour_out));
    }

    /// Prints text to standard output without wrapping, and adds a final newline if it lacks one.
    pub(crate) fn print(&self, text: impl Display) {
        let text = text.to_string();
        let text = if self.stdout_size().is_some() { safe(&text) } else { text };
        self.write_stdout(&text);
    }

    /// Writes `text` with a final newline. The first error is kept, and reported when the program exits.
    fn write_stdout(&self, text: &str) {
        let end = if text.ends_with('\n') { "" } else { "\n" };
        let mut out = std::io::stdout().lock();
        let written = write!(out, "{text}{end}").and_then(|()| out.flush());

        // A closed pipe, as with `| head`, is not an error.
        if let Err(e) = written
            && e.kind() != ErrorKind::BrokenPipe
        {
            let _ = STDOUT_ERROR.set(e.to_string());
        }
    }

    /// Returns the first error in writing to standard output, such as a full disk.
    pub(crate) fn stdout_error(&self) -> Option<&'static str> {
        STDOUT_ERROR.get().map(String::as_str)
    }

    /// Prints a value to standard output as JSON.
    pub(crate) fn print_json(&self, value: &impl Serialize) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(value)
            .map_err(|e| Failure::other(format!("the result cannot be written as JSON: {e}")))?;
        self.print(text);
        Ok(())
    }

    /// Asks a yes-or-no question on the terminal. Returns `true` for yes.
    ///
    /// # Errors
    /// Fails with exit code 2 if there is no terminal.
    pub(crate) fn confirm(&self, question: &str) -> Result<bool, Failure> {
        if !self.can_ask {
            return Err(Failure::usage(format!(
                "{question} There is no terminal to answer on: pass --yes to confirm"
            )));
        }

        // Discard input that was typed before the question appeared.
        let _ = tcflush(std::io::stdin(), QueueSelector::IFlush);
        let question = for_screen(&format!("{question} [y/N]"), self.stderr_size(), false);
        let mut err = std::io::stderr().lock();
        let _ = write!(err, "{question} ");
        let _ = err.flush();

        let mut line = String::new();
        let read = std::io::stdin().read_line(&mut line);
        Ok(read.is_ok() && matches!(line.trim(), "y" | "Y" | "yes" | "Yes" | "YES"))
    }
}

/// Returns the terminal size of standard output, or `None` if it is no terminal.
pub(crate) fn stdout_size() -> Option<Size> {
    terminal_size(std::io::stdout())
}

pub(crate) fn terminal_size(stream: impl AsFd) -> Option<Size> {
    let size = tcgetwinsize(stream).ok()?;
    // Assume 80 by 24 if the terminal reports a size of zero.
    let columns = if size.ws_col == 0 { 80 } else { usize::from(size.ws_col) };
    let lines = if size.ws_row == 0 { 24 } else { usize::from(size.ws_row) };
    Some(Size { columns, lines })
}

/// Cuts the middle out of very long lines, such as an error that quotes a whole file. The end is kept because
/// it has the advice.
fn clip_long_lines(text: &str) -> String {
    text.split_inclusive('\n').map(clip_line).collect()
}

/// Replaces the middle of a very long line with an ellipsis.
fn clip_line(line: &str) -> String {
    const KEPT_AT_EACH_END: usize = 1500;

    if let Some((from, _)) = line.char_indices().nth(KEPT_AT_EACH_END)
        && let Some((to, _)) = line.char_indices().nth_back(KEPT_AT_EACH_END)
        && from < to
    {
        return format!("{} … {}", line.split_at(from).0, line.split_at(to).1);
    }
    line.to_owned()
}

/// Escapes control characters, also for a pipe, which often ends on a terminal. Wraps and colours the text
/// for a terminal.
fn for_screen(text: &str, size: Option<Size>, colour: bool) -> String {
    let Some(size) = size else { return safe(text) };
    let text = wrap(&safe(text), size.columns);
    if colour { text.split_inclusive('\n').map(colour_severity).collect() } else { text }
}

/// Colours the severity at the start of a finding.
fn colour_severity(line: &str) -> String {
    // These are the ANSI codes for red, yellow and cyan.
    for (word, colour) in [("refused", 31), ("warning", 33), ("info", 36)] {
        if let Some(rest) = line.strip_prefix(word)
            && rest.starts_with([' ', ':'])
        {
            return format!("\x1b[{colour}m{word}\x1b[0m{rest}");
        }
    }
    line.to_owned()
}

/// Formats a table. Each column is as wide as its widest cell.
pub(crate) fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let mut lines: Vec<Vec<String>> = vec![header.iter().map(ToString::to_string).collect()];
    for row in rows {
        // A newline in a cell must not start a new row.
        lines.push(row.iter().map(|cell| safe(&cell.replace(['\n', '\t'], " "))).collect());
    }

    lines.iter().map(|cells| align_row(cells, &lines)).collect()
}

/// Formats one row of a table, padding each cell to the width of its column in `all_rows`.
fn align_row(cells: &[String], all_rows: &[Vec<String>]) -> String {
    let mut text = String::new();
    for (column, cell) in cells.iter().enumerate() {
        if column > 0 {
            text.push_str("  ");
        }
        let padding = column_width(all_rows, column).saturating_sub(width(cell));
        text.push_str(cell);
        text.push_str(&" ".repeat(padding));
    }

    text.truncate(text.trim_end().len());
    text.push('\n');
    text
}

/// Returns the width of the widest cell in a column.
pub(crate) fn column_width(rows: &[Vec<String>], column: usize) -> usize {
    rows.iter().filter_map(|row| row.get(column)).map(|cell| width(cell)).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_aligns_columns_without_trailing_spaces() {
        let rows = vec![vec!["1".to_owned(), "member".to_owned()], vec!["10".to_owned(), "?".to_owned()]];
        let aligned = "\
id  class
1   member
10  ?
";
        assert_eq!(table(&["id", "class"], &rows), aligned);
    }

    #[test]
    fn text_for_a_pipe_is_escaped_but_not_coloured() {
        let text = "refused [x] a\u{1b}[2J b\nrefusedly\n";
        let wants_colour = true;

        let pipe = None;
        assert_eq!(for_screen(text, pipe, wants_colour), "refused [x] a\\u001b[2J b\nrefusedly\n");
    }

    #[test]
    fn text_for_a_terminal_is_escaped_wrapped_and_coloured() {
        let text = "refused [x] a\u{1b}[2J b\nrefusedly\n";
        let wants_colour = true;
        let terminal = Some(Size { columns: 20, lines: 24 });

        // Only the whole word "refused" is a severity, so "refusedly" gets no colour.
        let red = "\u{1b}[31m";
        let reset = "\u{1b}[0m";
        assert_eq!(
            for_screen(text, terminal, wants_colour),
            format!("{red}refused{reset} [x]\n  a\\u001b[2J b\nrefusedly\n")
        );
    }

    #[test]
    fn clips_the_middle_of_a_very_long_line() {
        let text = clip_long_lines(&format!("short\nerror: {}; cure\nshort", "数".repeat(1_000_000)));
        assert!(text.starts_with("short\nerror: 数"));
        assert!(text.ends_with("数; cure\nshort"));

        let kept_at_each_end = 1500;
        let room_for_the_rest = 100;
        assert!(text.chars().count() < 2 * kept_at_each_end + room_for_the_rest);
    }
}
