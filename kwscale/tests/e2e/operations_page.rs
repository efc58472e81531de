//! Runs every command of `docs/practice.md` on one lab, and compares its exit code and output with the
//! page.
//!
//! The test adds only what a reader would: the answer to a prompt, the consent token that a plan printed, and
//! a retry while the cluster recovers.

use std::collections::BTreeMap;

use crate::guide::consent_token;
use crate::support::{Case, Out, REFUSED, TestLab, with_kwscale};

const PAGE: &str = include_str!("../../../docs/practice.md");
const EXIT_COMMENT: &str = "# exit ";

/// An element of the page that the test acts on.
#[derive(Debug)]
enum Item {
    StartOfCommands,
    /// A command for the reader to type.
    Command(&'static str),
    /// A line of expected output of the last block.
    Output(&'static str),
}

pub(crate) fn operations_page_commands_work_as_documented(case: &Case) {
    let items = items_of_the_page();

    // Make sure that the parser has not missed most of the page.
    let count = |is: fn(&Item) -> bool| items.iter().filter(|item| is(item)).count();
    let commands = count(|item| matches!(item, Item::Command(_)));
    let outputs = count(|item| matches!(item, Item::Output(_)));
    assert!(commands >= 25 && outputs >= 10, "only {commands} commands and {outputs} outputs were found");

    let mut reader = Reader::new(case);
    for item in items {
        match item {
            Item::StartOfCommands => reader.printed.clear(),
            Item::Command(line) => reader.enter(line),
            Item::Output(shown) => reader.assert_printed(shown),
        }
    }

    assert!(!reader.place.inside("").exists(), "the page's commands must delete the lab");
}

fn items_of_the_page() -> Vec<Item> {
    let mut items = Vec::new();
    let mut open_block = None;
    for line in PAGE.lines() {
        match (open_block, line.strip_prefix("```")) {
            (None, Some(kind)) => {
                open_block = Some(kind);
                if kind == "sh" {
                    items.push(Item::StartOfCommands);
                }
            }
            (Some(_), Some(_)) => open_block = None,
            (Some("sh"), None) => items.push(Item::Command(line)),
            (Some(""), None) => items.push(Item::Output(line)),
            (Some(kind), None) => panic!("the page has a code block of an unknown kind: {kind}"),
            (None, None) => {}
        }
    }
    items
}

/// The state of a simulated reader who follows the page.
struct Reader<'a> {
    case: &'a Case,
    place: TestLab<'a>,
    env: BTreeMap<String, String>,
    /// The output of the last block of commands.
    printed: String,
    latest_token: Option<String>,
}

impl<'a> Reader<'a> {
    fn new(case: &'a Case) -> Self {
        Self {
            case,
            place: case.unstarted_lab(),
            env: BTreeMap::new(),
            printed: String::new(),
            latest_token: None,
        }
    }

    fn enter(&mut self, written: &str) {
        let (line, exit) = written.split_once(EXIT_COMMENT).unwrap_or((written, "0"));
        let line = line.trim_end().to_owned();
        if let Some((name, value)) = line.strip_prefix("export ").and_then(|set| set.split_once('=')) {
            self.env.insert(name.to_owned(), value.to_owned());
            return;
        }

        let line = self.with_token_and_yes(line);
        let out = self.run_and_retry_a_refused_plan(&line).exit(exit.parse().unwrap());

        let printed = format!("{}\n{}\n", out.stdout, out.stderr);
        if let Some(token) = consent_token(&printed) {
            self.latest_token = Some(token.to_owned());
        }
        self.printed += &printed;
    }

    fn with_token_and_yes(&self, mut line: String) -> String {
        if line.contains("TOKEN") {
            line = line.replace("TOKEN", self.latest_token.as_deref().expect("a plan ended with a token"));
        }

        let prompts = line.starts_with("kwscale apply") || line.starts_with("kwscale resume");
        if prompts && !line.contains("--yes") {
            line += " --yes";
        }
        line
    }

    fn run_and_retry_a_refused_plan(&self, line: &str) -> Out {
        let is_refused = |out: &Out| out.code == Some(REFUSED);

        let mut out = self.run(line);
        if line.starts_with("kwscale plan") && is_refused(&out) {
            self.case.until("the cluster has settled", 30, || {
                out = self.run(line);
                !is_refused(&out)
            });
        }
        out
    }

    fn run(&self, line: &str) -> Out {
        let mut shell = with_kwscale("sh");
        shell.args(["-c", line]).current_dir(self.place.path("")).envs(&self.env);
        self.case.start_command(&mut shell, line.to_owned()).end(self.case)
    }

    /// Asserts that a line of the page was printed. `…` in the line matches any text.
    fn assert_printed(&self, shown: &str) {
        let printed = stable_words(&self.printed);
        for part in shown.split('…') {
            assert!(printed.contains(&stable_words(part)), "the page shows what was not printed: {shown}");
        }
    }
}

/// Reduces text to the words that are the same in every run, separated by spaces. Drops numbers, names and
/// times. Also drops "node" and "host", because a terminal shows nodes by their host names.
fn stable_words(text: &str) -> String {
    let parts = text.split(|c: char| c.is_whitespace() || c == '"').filter(|word| !word.contains('@'));
    let parts = parts.flat_map(|word| word.split(|c: char| !c.is_ascii_alphanumeric()));
    let kept = parts.filter(|word| {
        word.len() > 3 && word.chars().all(|c| c.is_ascii_alphabetic()) && !["node", "host"].contains(word)
    });
    kept.fold(" ".to_owned(), |all, word| all + word + " ")
}
