//! Collects the commands that messages print, from the output of every case.
//!
//! A command that only reads is run at once: each form of `plan` and `check` in every case, and each other form on an insecure and on a
//! secure cluster. A command that changes something would disturb its case: it must have a form that `pasted.rs` carries out.

use std::collections::BTreeSet;
use std::fs;
use std::sync::{Mutex, PoisonError};

use crate::pasted::CARRIED_OUT;
use crate::support::{Case, Out};

const READING: [&str; 8] =
    ["check", "history", "hosts", "ok-to-stop", "plan", "safe-to-wipe", "show", "status"];
const OTHERS: [&str; 8] = ["apply", "bench", "exec", "init", "lab", "recommission", "resume", "watch"];

/// The forms that were run, and where.
static TRIED: Mutex<BTreeSet<(String, String)>> = Mutex::new(BTreeSet::new());

/// The commands in both streams, each to the end of its line or its JSON string, as a person copies it. Lines of usage and comments of files advise none.
pub(crate) fn commands(out: &Out) -> Vec<&str> {
    let ends = ["\\n", "\u{1b}", "\""];
    let lines = out
        .stdout
        .lines()
        .chain(out.stderr.lines())
        .filter(|line| !line.contains("Usage:") && !line.starts_with('#'));
    let mut found = Vec::new();
    for line in lines {
        for (at, _) in line.match_indices("kwscale ") {
            let (before, rest) = line.split_at(at);
            let end = ends.iter().filter_map(|end| rest.find(end)).min().unwrap_or(rest.len());
            let command = rest[..end].trim_end();
            let is_command = READING.contains(&verb(command)) || OTHERS.contains(&verb(command));
            if is_command && !before.ends_with('/') {
                found.push(command);
            }
        }
    }
    found
}

fn verb(command: &str) -> &str {
    command.split(' ').nth(1).unwrap_or_default()
}

/// The sub-command and its sorted options, without names, values and `--cluster`.
pub(crate) fn form(command: &str) -> String {
    let words = || command.split(' ').skip(1);
    let depth = if ["check", "lab", "plan"].contains(&verb(command)) { 2 } else { 1 };
    let options: BTreeSet<&str> =
        words().filter(|word| word.starts_with('-') && *word != "--cluster").collect();
    words().take(depth).chain(options).collect::<Vec<_>>().join(" ")
}

/// The form of each printed command.
pub(crate) fn forms(out: &Out) -> Vec<String> {
    commands(out).into_iter().map(form).collect()
}

/// Tries what a command has printed.
pub(crate) fn work(case: &Case, out: &Out) {
    // These describe commands, and advise none.
    if out.line.split(' ').any(|word| ["--help", "completions"].contains(&word)) {
        return;
    }
    // `kwscale` has its own command for each of kwbase that a person needs. Its log and a host's processes show those that it runs.
    let is_of_a_host = out.line.split(' ').any(|word| ["run", "exec", "ssh"].contains(&word));
    for line in
        out.stdout.lines().chain(out.stderr.lines()).filter(|line| !is_of_a_host && !line.contains(" DEBUG "))
    {
        assert!(!advises_kwbase(line), "a message printed a command of kwbase, which no case pastes: {line}");
    }
    for command in commands(out) {
        let goes_on = [",", ";", " and ", " or "].iter().any(|word| command.contains(word));
        assert!(!goes_on, "a sentence goes on behind a command: {command}");
        let form = form(command);
        let reads = READING.contains(&verb(command));
        let is_tried = reads || CARRIED_OUT.contains(&form.as_str());
        assert!(is_tried, "a message printed `{command}`, and no case pastes `{form}`: add it to pasted.rs");
        // A relative path holds only in the directory of its case.
        let file = command.split(' ').skip_while(|word| *word != "--cluster").nth(1);
        let Some(file) = file.filter(|file| reads && file.starts_with('/')) else { continue };
        let is_insecure = fs::read_to_string(file).is_ok_and(|text| text.contains("secure = false"));
        let is_change = ["plan", "check"].contains(&verb(command));
        let place = if is_change { file.to_owned() } else { is_insecure.to_string() };
        if TRIED.lock().unwrap_or_else(PoisonError::into_inner).insert((form, place)) {
            assert!(works(case, command, is_change), "a message printed `{command}`, which does not work");
        }
    }
}

/// `true` if a line has a client command of `kwbase` with a node id or a flag. Without them it only names the command.
fn advises_kwbase(line: &str) -> bool {
    let is_argument = |word: &str| word.starts_with(|c: char| c == '-' || c.is_ascii_digit());
    line.split("kwbase ").skip(1).any(|rest| match rest.split(' ').collect::<Vec<_>>()[..] {
        ["node" | "cert", _, word, ..] | ["quit" | "init" | "sql", word, ..] => is_argument(word),
        _ => false,
    })
}

fn works(case: &Case, command: &str, is_change: bool) -> bool {
    // The case needs its own plan.
    let output = command.split(' ').skip_while(|word| *word != "-o").nth(1);
    let command = command.replace(&format!(" -o {} ", output.unwrap_or_default()), " -o /dev/null ");
    match case.paste(&command).code {
        // Replicas may have begun to move since it was printed.
        Some(3) if is_change => case.paste(&format!("{command} --wait-healthy 2m")).code == Some(0),
        // It is advised where a host does not answer, and shows why.
        Some(3) => verb(&command) == "hosts",
        code => code == Some(0),
    }
}
