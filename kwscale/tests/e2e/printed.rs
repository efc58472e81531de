//! Checks the commands that `kwscale`'s messages suggest, in the output of every case.
//!
//! Read-only commands are run at once: each form of `plan` and `check` once per case, and each other form
//! once on an insecure and once on a secure cluster. A command that changes something would disturb its case,
//! so it must have a form that `pasted.rs` runs.

use std::collections::BTreeSet;
use std::fs;
use std::sync::{Mutex, PoisonError};

use crate::pasted::{APPLY_WITHOUT_COUNT, CARRIED_OUT, RESUME_GONE, RESUME_NEWEST_GONE};
use crate::support::{Case, Out, REFUSED};

const READ_ONLY_VERBS: [&str; 8] =
    ["check", "history", "hosts", "ok-to-stop", "plan", "safe-to-wipe", "show", "status"];
const OTHER_VERBS: [&str; 8] = ["apply", "bench", "exec", "init", "lab", "recommission", "resume", "watch"];

/// The forms that were already run.
static TRIED: Mutex<BTreeSet<(String, Scope)>> = Mutex::new(BTreeSet::new());

/// A read-only form is run once in each scope.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    ClusterFile(String),
    InsecureClusters,
    SecureClusters,
}

/// Extracts the suggested commands from both streams. Each extends to the end of its line or JSON string, as
/// a user would copy it. Usage lines and comments are skipped.
pub(crate) fn commands(out: &Out) -> Vec<&str> {
    let ends = ["\\n", "\u{1b}", "\""];
    let mut found = Vec::new();
    for line in lines(out).filter(|line| !line.contains("Usage:") && !line.starts_with('#')) {
        for (at, _) in line.match_indices("kwscale ") {
            let (before, rest) = line.split_at(at);
            let end = ends.iter().filter_map(|end| rest.find(end)).min().unwrap_or(rest.len());
            let command = rest[..end].trim_end();

            let is_command = is_read_only(command) || OTHER_VERBS.contains(&verb(command));
            if is_command && !before.ends_with('/') {
                found.push(command);
            }
        }
    }
    found
}

fn lines(out: &Out) -> impl Iterator<Item = &str> {
    out.stdout.lines().chain(out.stderr.lines())
}

fn option_value<'a>(command: &'a str, option: &str) -> Option<&'a str> {
    command.split(' ').skip_while(|word| *word != option).nth(1)
}

fn is_read_only(command: &str) -> bool {
    READ_ONLY_VERBS.contains(&verb(command))
}

fn is_plan_or_check(command: &str) -> bool {
    ["plan", "check"].contains(&verb(command))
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

pub(crate) fn forms(out: &Out) -> Vec<String> {
    commands(out).into_iter().map(form).collect()
}

/// Checks the commands that are suggested in `out`, and runs the read-only ones.
pub(crate) fn check_suggestions(case: &Case, out: &Out) {
    // Help texts and completion scripts mention commands, but do not suggest them.
    if out.line.split(' ').any(|word| ["--help", "completions"].contains(&word)) {
        return;
    }

    assert_no_kwbase_advice(out);
    for command in commands(out) {
        let has_trailing_text =
            command.ends_with(',') || [", ", ";", " and ", " or "].iter().any(|word| command.contains(word));
        assert!(!has_trailing_text, "a sentence goes on behind a command: {command}");

        if is_read_only(command) {
            try_once(case, command);
        } else {
            assert_a_case_pastes(command);
        }
    }
}

fn assert_a_case_pastes(command: &str) {
    let form = form(command);
    let is_pasted = CARRIED_OUT.contains(&form.as_str())
        || [RESUME_GONE, RESUME_NEWEST_GONE, APPLY_WITHOUT_COUNT].contains(&form.as_str());
    assert!(is_pasted, "a message printed `{command}`, and no case pastes `{form}`: add it to pasted.rs");
}

fn try_once(case: &Case, command: &str) {
    // Skip relative paths: they are valid only in the case's working directory.
    let Some(file) = option_value(command, "--cluster").filter(|file| file.starts_with('/')) else { return };
    let is_insecure = fs::read_to_string(file).is_ok_and(|text| text.contains("secure = false"));
    let scope = if is_plan_or_check(command) {
        Scope::ClusterFile(file.to_owned())
    } else if is_insecure {
        Scope::InsecureClusters
    } else {
        Scope::SecureClusters
    };

    let is_new = TRIED.lock().unwrap_or_else(PoisonError::into_inner).insert((form(command), scope));
    if is_new {
        assert!(works(case, command), "a message printed `{command}`, which does not work");
    }
}

/// Messages must suggest `kwscale` commands, never kwbase ones. The debug log and the output of hosts are
/// exempt.
fn assert_no_kwbase_advice(out: &Out) {
    let is_of_a_host = out.line.split(' ').any(|word| ["run", "exec", "ssh"].contains(&word));
    if is_of_a_host {
        return;
    }

    for line in lines(out).filter(|line| !line.contains(" DEBUG ")) {
        assert!(!advises_kwbase(line), "a message printed a command of kwbase, which no case pastes: {line}");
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

fn works(case: &Case, command: &str) -> bool {
    // Do not overwrite the case's own plan file.
    let plan_file = option_value(command, "-o").unwrap_or_default();
    let command = command.replace(&format!(" -o {plan_file} "), " -o /dev/null ");

    match case.paste(&command).code {
        // Replicas may have begun to move since the command was suggested.
        Some(REFUSED) if is_plan_or_check(&command) => {
            case.paste(&format!("{command} --wait-healthy 2m")).code == Some(0)
        }
        // `hosts` is suggested for an unreachable host, so a refusal is expected.
        Some(REFUSED) => verb(&command) == "hosts",
        code => code == Some(0),
    }
}
