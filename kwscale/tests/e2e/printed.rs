//! Checks the commands that `kwscale`'s messages suggest, in the output of every case.
//!
//! Read-only commands are run at once: each form of `plan` and `check` once per case, and each other form
//! once on an insecure and once on a secure cluster. A command that changes something would disturb its case,
//! so it must have a form that `pasted.rs` runs.

use std::collections::BTreeSet;
use std::fs;
use std::sync::{Mutex, PoisonError};

use crate::pasted::{AFTER_A_LOSS, CARRIED_OUT};
use crate::support::{Case, Out};

const READING: [&str; 8] =
    ["check", "history", "hosts", "ok-to-stop", "plan", "safe-to-wipe", "show", "status"];
const OTHERS: [&str; 8] = ["apply", "bench", "exec", "init", "lab", "recommission", "resume", "watch"];

/// The forms that were already run, each with its configuration file or its kind of cluster.
static TRIED: Mutex<BTreeSet<(String, String)>> = Mutex::new(BTreeSet::new());

/// Extracts the suggested commands from both streams. Each extends to the end of its line or JSON string, as
/// a user would copy it. Usage lines and comments are skipped.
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

/// Returns a command's form: the subcommand and its sorted options, without names, values and `--cluster`.
pub(crate) fn form(command: &str) -> String {
    let words = || command.split(' ').skip(1);
    let depth = if ["check", "lab", "plan"].contains(&verb(command)) { 2 } else { 1 };
    let options: BTreeSet<&str> =
        words().filter(|word| word.starts_with('-') && *word != "--cluster").collect();
    words().take(depth).chain(options).collect::<Vec<_>>().join(" ")
}

/// Returns the form of each suggested command.
pub(crate) fn forms(out: &Out) -> Vec<String> {
    commands(out).into_iter().map(form).collect()
}

/// Checks the commands that are suggested in `out`, and runs the read-only ones.
pub(crate) fn work(case: &Case, out: &Out) {
    // Help texts and completion scripts mention commands, but do not suggest them.
    if out.line.split(' ').any(|word| ["--help", "completions"].contains(&word)) {
        return;
    }

    // Messages must suggest `kwscale` commands, never kwbase ones. The debug log and the output of hosts are
    // exempt.
    let is_of_a_host = out.line.split(' ').any(|word| ["run", "exec", "ssh"].contains(&word));
    for line in
        out.stdout.lines().chain(out.stderr.lines()).filter(|line| !is_of_a_host && !line.contains(" DEBUG "))
    {
        assert!(!advises_kwbase(line), "a message printed a command of kwbase, which no case pastes: {line}");
    }

    for command in commands(out) {
        let has_trailing_text = [",", ";", " and ", " or "].iter().any(|word| command.contains(word));
        assert!(!has_trailing_text, "a sentence goes on behind a command: {command}");
        let form = form(command);
        let reads = READING.contains(&verb(command));
        let is_tried = reads || CARRIED_OUT.contains(&form.as_str()) || form == AFTER_A_LOSS;
        assert!(is_tried, "a message printed `{command}`, and no case pastes `{form}`: add it to pasted.rs");

        // Skip relative paths: they are valid only in the case's working directory.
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

/// Returns `true` if a line has a client command of `kwbase` with a node id or a flag. Without those, it is
/// only a mention.
fn advises_kwbase(line: &str) -> bool {
    let is_argument = |word: &str| word.starts_with(|c: char| c == '-' || c.is_ascii_digit());
    line.split("kwbase ").skip(1).any(|rest| match rest.split(' ').collect::<Vec<_>>()[..] {
        ["node" | "cert", _, word, ..] | ["quit" | "init" | "sql", word, ..] => is_argument(word),
        _ => false,
    })
}

fn works(case: &Case, command: &str, is_change: bool) -> bool {
    // Do not overwrite the case's own plan file.
    let output = command.split(' ').skip_while(|word| *word != "-o").nth(1);
    let command = command.replace(&format!(" -o {} ", output.unwrap_or_default()), " -o /dev/null ");
    match case.paste(&command).code {
        // Replicas may have begun to move since the command was suggested.
        Some(3) if is_change => case.paste(&format!("{command} --wait-healthy 2m")).code == Some(0),
        // `hosts` is suggested for an unreachable host, so exit code 3 is expected.
        Some(3) => verb(&command) == "hosts",
        code => code == Some(0),
    }
}
