//! Results on standard output, talk on standard error.

use std::fmt::Display;
use std::io::{ErrorKind, IsTerminal, Write};
use std::sync::{Mutex, OnceLock, PoisonError};

use clap::ValueEnum;
use indicatif::ProgressBar;
use rustix::fd::AsFd;
use rustix::termios::{QueueSelector, tcflush, tcgetwinsize};
use serde::Serialize;

use crate::failure::Failure;
use crate::screen::{Size, safe, width, wrap};

/// The form of results.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, ValueEnum)]
pub(crate) enum Format {
    /// For people.
    #[default]
    Text,
    /// One JSON value.
    Json,
}

/// The first failure to write a result. Standard output is one for the whole process.
static LOST: OnceLock<String> = OnceLock::new();

/// The line of progress that is on the terminal. Everything else is written above it.
static LIVE: Mutex<Option<ProgressBar>> = Mutex::new(None);

/// Where words go, and how they look there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ui {
    /// The form of results.
    pub(crate) format: Format,
    /// Whether standard error is a terminal: progress bars, and questions when standard input is one too.
    pub(crate) terminal: bool,
    /// Whether questions can be asked.
    pub(crate) can_ask: bool,
    /// Standing notes, all evidence and the whole proof are printed.
    pub(crate) verbose: bool,
    colour_out: bool,
    colour_err: bool,
}

impl Ui {
    /// Looks at the standard streams and at `NO_COLOR`.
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

    /// Whether results are JSON.
    pub(crate) fn json(&self) -> bool {
        self.format == Format::Json
    }

    /// Whether standard error takes colours.
    pub(crate) fn colour(&self) -> bool {
        self.colour_err
    }

    /// How much of results fits on the terminal. `None` if they go elsewhere: nothing is wrapped or left out then.
    pub(crate) fn page(&self) -> Option<Size> {
        page()
    }

    /// The same for talk.
    pub(crate) fn talk_page(&self) -> Option<Size> {
        size_of(std::io::stderr())
    }

    /// A line of talk.
    pub(crate) fn say(&self, text: impl Display) {
        let text = for_screen(&clipped(&text.to_string()), self.talk_page(), self.colour_err);
        let live = LIVE.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let write = || drop(writeln!(std::io::stderr().lock(), "{text}"));
        match live {
            Some(bar) => bar.suspend(write),
            None => write(),
        }
    }

    /// Keeps this line of progress below everything that is said. `None` when it is over.
    pub(crate) fn keep_below(&self, bar: Option<ProgressBar>) {
        *LIVE.lock().unwrap_or_else(PoisonError::into_inner) = bar;
    }

    /// A result for people on standard output; long lines are wrapped on a terminal.
    pub(crate) fn show(&self, text: impl Display) {
        self.write(&for_screen(&text.to_string(), self.page(), self.colour_out));
    }

    /// Text on standard output, its lines as they are, a newline added where there is none.
    pub(crate) fn print(&self, text: impl Display) {
        let text = text.to_string();
        self.write(&if self.page().is_some() { safe(&text) } else { text });
    }

    fn write(&self, text: &str) {
        let end = if text.ends_with('\n') { "" } else { "\n" };
        let mut out = std::io::stdout().lock();
        match write!(out, "{text}{end}").and_then(|()| out.flush()) {
            Err(e) if e.kind() != ErrorKind::BrokenPipe => drop(LOST.set(e.to_string())),
            // A reader that went away (`| head`) is no failure.
            _ => {}
        }
    }

    /// Why a result did not reach standard output, if one did not: a full disk, for example.
    pub(crate) fn lost(&self) -> Option<&'static str> {
        LOST.get().map(String::as_str)
    }

    /// A JSON value on standard output.
    ///
    /// # Errors
    /// A value that cannot be written as JSON.
    pub(crate) fn print_json(&self, value: &impl Serialize) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(value)
            .map_err(|e| Failure::other(format!("the result cannot be written as JSON: {e}")))?;
        self.print(text);
        Ok(())
    }

    /// Asks for a yes on the terminal.
    ///
    /// # Errors
    /// Usage, when there is no terminal to ask on.
    pub(crate) fn confirm(&self, question: &str) -> Result<bool, Failure> {
        if !self.can_ask {
            return Err(Failure::usage(format!(
                "{question} There is no terminal to answer on: pass --yes to confirm"
            )));
        }
        // What was typed before the question was there does not answer it.
        let _ = tcflush(std::io::stdin(), QueueSelector::IFlush);
        let question = for_screen(&format!("{question} [y/N]"), self.talk_page(), false);
        let mut err = std::io::stderr().lock();
        let _ = write!(err, "{question} ");
        let _ = err.flush();
        let mut line = String::new();
        let read = std::io::stdin().read_line(&mut line);
        Ok(read.is_ok() && matches!(line.trim(), "y" | "Y" | "yes" | "Yes" | "YES"))
    }
}

/// How much of standard output fits on the terminal. `None` if it goes elsewhere.
pub(crate) fn page() -> Option<Size> {
    size_of(std::io::stdout())
}

fn size_of(stream: impl AsFd) -> Option<Size> {
    let size = tcgetwinsize(stream).ok()?;
    // A terminal that does not tell is as wide and high as the first ones were.
    let or = |told: u16, usual| if told == 0 { usual } else { usize::from(told) };
    Some(Size { columns: or(size.ws_col, 80), lines: or(size.ws_row, 24) })
}

/// Cuts the middle out of very long lines, such as an error that quotes a whole file. The cure is at the end.
fn clipped(text: &str) -> String {
    const KEPT: usize = 1500;
    let clip = |line: &str| match (line.char_indices().nth(KEPT), line.char_indices().nth_back(KEPT)) {
        (Some((from, _)), Some((to, _))) if from < to => {
            format!("{} … {}", line.split_at(from).0, line.split_at(to).1)
        }
        _ => line.to_owned(),
    };
    text.split_inclusive('\n').map(clip).collect()
}

/// Escapes control characters, also for a pipe, which often ends on a terminal. Wraps and colours the text for a terminal.
fn for_screen(text: &str, size: Option<Size>, colour: bool) -> String {
    let Some(size) = size else { return safe(text) };
    let text = wrap(&safe(text), size.columns);
    if colour { text.split_inclusive('\n').map(painted).collect() } else { text }
}

/// Paints the word with which a finding begins.
fn painted(line: &str) -> String {
    let words = [("refused", 31), ("warning", 33), ("info", 36)];
    let found = words.iter().find_map(|(word, colour)| Some((word, colour, line.strip_prefix(word)?)));
    match found.filter(|(_, _, rest)| rest.starts_with([' ', ':'])) {
        Some((word, colour, rest)) => format!("\x1b[{colour}m{word}\x1b[0m{rest}"),
        None => line.to_owned(),
    }
}

/// A table of columns, each as wide as it needs to be.
pub(crate) fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    // A name with a new line in it makes no new row.
    let one_line =
        |row: &Vec<String>| row.iter().map(|cell| safe(&cell.replace(['\n', '\t'], " "))).collect();
    let rows: Vec<Vec<String>> = rows.iter().map(one_line).collect();
    let wide = |column: usize| {
        let cells = rows.iter().filter_map(|r| r.get(column)).map(|cell| width(cell));
        cells.chain(header.get(column).map(|head| width(head))).max().unwrap_or(0)
    };
    let line = |cells: Vec<&str>| {
        let mut text = String::new();
        for (i, cell) in cells.iter().enumerate() {
            if i > 0 {
                text.push_str("  ");
            }
            text.push_str(cell);
            text.push_str(&" ".repeat(wide(i).saturating_sub(width(cell))));
        }
        text.truncate(text.trim_end().len());
        text.push('\n');
        text
    };
    let mut text = line(header.to_vec());
    for row in &rows {
        text.push_str(&line(row.iter().map(String::as_str).collect()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up_and_lines_have_no_tail() {
        let rows = vec![vec!["1".to_owned(), "member".to_owned()], vec!["10".to_owned(), "?".to_owned()]];
        assert_eq!(table(&["id", "class"], &rows), "id  class\n1   member\n10  ?\n");
    }

    #[test]
    fn only_a_terminal_gets_colours_and_short_lines() {
        let text = "refused [x] a\u{1b}[2J b\nrefusedly\n";
        assert_eq!(for_screen(text, None, true), "refused [x] a\\u001b[2J b\nrefusedly\n");
        let size = Some(Size { columns: 20, lines: 24 });
        assert_eq!(
            for_screen(text, size, true),
            "\u{1b}[31mrefused\u{1b}[0m [x]\n  a\\u001b[2J b\nrefusedly\n"
        );
    }

    #[test]
    fn a_very_long_line_keeps_its_beginning_and_its_end() {
        let text = clipped(&format!("short\nerror: {}; cure\nshort", "数".repeat(1_000_000)));
        assert!(
            text.starts_with("short\nerror: 数")
                && text.ends_with("数; cure\nshort")
                && text.chars().count() < 3100
        );
    }
}
