//! Explains the right form where the command line is wrong.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use kwdb_scale_core::kwbase::quote::quote;
use kwdb_scale_core::topology::Address;

/// Options that people give to a change, and that `plan` does not take.
const NOT_OF_PLAN: [&str; 7] = ["--dry-run", "--dryrun", "--yes", "-y", "--force", "-f", "--detach"];
/// Options that people put before the names of a change.
const BEFORE_NAMES: [&str; 4] = ["--node", "--nodes", "--host", "--hosts"];

/// Adds to an error of the command line what was probably meant.
pub(super) fn explain(error: clap::Error) -> clap::Error {
    let words: Vec<String> =
        std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    with_tips(error, &words)
}

/// `words` are the arguments of the program.
fn with_tips(mut error: clap::Error, words: &[String]) -> clap::Error {
    let text = |kind: ContextKind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        Some(ContextValue::Strings(texts)) => texts.join(" "),
        _ => String::new(),
    };
    let tips = match error.kind() {
        ErrorKind::InvalidSubcommand => of_command(&text(ContextKind::InvalidSubcommand), words),
        ErrorKind::UnknownArgument => of_option(&text(ContextKind::InvalidArg), words),
        ErrorKind::MissingRequiredArgument => of_missing(&text(ContextKind::InvalidArg), words),
        _ => Vec::new(),
    };
    if !tips.is_empty() {
        // A word that only looks alike would mislead.
        for guess in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg] {
            error.remove(guess);
        }
        let tips = tips.into_iter().map(Into::into).collect();
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}

/// The sub-command that the words begin with, where it is one of those that take a change.
fn takes_change(words: &[String]) -> bool {
    words.iter().any(|word| word == "plan" || word == "check")
}

fn of_command(wrong: &str, words: &[String]) -> Vec<String> {
    let tips = of_command_alone(wrong, &without(&["--cluster"], words).0);
    // Without the option, a pasted command would act on another cluster.
    tips.into_iter().map(|tip| tip + &as_typed("--cluster", words)).collect()
}

/// Returns an option with its value, after a space. Empty if the words lack it.
fn as_typed(name: &str, words: &[String]) -> String {
    without(&[name], words).1.map(|value| format!(" {name} {value}")).unwrap_or_default()
}

/// Takes an option out of the words. Returns the others, and the option's value, quoted for a shell.
fn without(names: &[&str], words: &[String]) -> (Vec<String>, Option<String>) {
    let (mut others, mut file) = (Vec::new(), None);
    let mut words = words.iter().map(String::as_str);
    while let Some(word) = words.next() {
        match word.split_once('=') {
            Some((name, value)) if names.contains(&name) => file = Some(value),
            _ if names.contains(&word) => file = words.next(),
            // A short option may touch its value.
            _ if word.get(..2).is_some_and(|name| names.contains(&name)) => file = word.get(2..),
            _ => others.push(word.to_owned()),
        }
    }
    (others, file.map(|file| quote(if file.contains(char::is_control) { "FILE" } else { file })))
}

fn of_command_alone(wrong: &str, words: &[String]) -> Vec<String> {
    let (before, rest) = match words.iter().position(|word| word == wrong) {
        Some(at) => words.split_at(at),
        None => return Vec::new(),
    };
    let rest = rest.get(1..).unwrap_or_default();
    // `lab` and `bench` have other commands.
    if before.iter().any(|word| word == "lab" || word == "bench") {
        return Vec::new();
    }
    let journal = as_typed("--journal", words);
    let known = match wrong.to_lowercase().as_str() {
        "scale-in" | "scalein" | "remove" | "rm" | "delete" | "decommission" | "drain" | "shrink" => {
            "scale-in"
        }
        "scale-out" | "scaleout" | "add" | "join" | "grow" | "expand" => "scale-out",
        "replace" | "swap" => "replace",
        "reach" => "reach",
        "undo" | "rollback" | "abort" => {
            return vec![format!("undo an operation with: kwscale resume --undo{journal}")];
        }
        "continue" | "retry" => return vec![format!("continue an operation with: kwscale resume{journal}")],
        // As kwbase has it.
        "node" if rest.first().is_some_and(|word| word == "decommission") => {
            let nodes: Vec<String> = rest.iter().take_while(|word| !word.starts_with('-')).cloned().collect();
            return of_command_alone("decommission", &nodes);
        }
        "nodes" | "node" | "list" | "ls" | "info" => {
            return vec!["see nodes and the health of ranges with: kwscale status".to_owned()];
        }
        _ => return Vec::new(),
    };
    let (rest, file) = without(&["-o", "--output"], rest);
    let change = change(known, &without(&["--journal"], &rest).0);
    if takes_change(before) {
        let output = file.map(|file| format!(" -o {file}")).unwrap_or_default();
        return vec![format!("write: kwscale plan {change}{output}")];
    }
    let file = file.unwrap_or_else(|| "plan.json".to_owned());
    let mut tips =
        vec![format!("plan the change first, which does nothing yet: kwscale plan {change} -o {file}")];
    // Such a plan needs a consent, and prints the command that has it.
    if !rest.iter().any(|word| word.starts_with("--wipe-old-data")) {
        tips.push(format!("then carry it out: kwscale apply {file}{journal}"));
    }
    tips
}

/// The change with the words that follow it, as it is written.
fn change(name: &str, rest: &[String]) -> String {
    let is_needed = |word: &&str| !NOT_OF_PLAN.contains(word) && !BEFORE_NAMES.contains(word);
    let names: Vec<&str> = rest
        .iter()
        .map(|word| match word.split_once('=') {
            Some((option, names)) if BEFORE_NAMES.contains(&option) => names,
            _ => word,
        })
        .flat_map(|word| word.split(','))
        .filter(|word| !word.is_empty())
        .filter(is_needed)
        .collect();
    let is_plain = !names.iter().any(|word| word.contains(char::is_control));
    match (name, names.as_slice()) {
        ("replace", [old, new] | [old, "with" | "by", new])
            if is_plain && !old.starts_with('-') && !new.starts_with('-') =>
        {
            format!("replace {} --with {}", quote(old), quote(new))
        }
        ("replace", names) if !names.contains(&"--with") => "replace OLD --with NEW".to_owned(),
        (_, []) => format!("{name} NAME"),
        (_, names) if is_plain => {
            let names: Vec<String> = names.iter().map(|word| quote(word)).collect();
            format!("{name} {}", names.join(" "))
        }
        _ => format!("{name} NAME"),
    }
}

fn of_option(wrong: &str, words: &[String]) -> Vec<String> {
    // A change in place of a plan's file.
    if !wrong.starts_with('-')
        && let Some(change) = words.iter().skip_while(|word| *word != "apply").nth(1)
    {
        return of_command(change, words);
    }
    let name = wrong.split('=').next().unwrap_or(wrong);
    let tip = match name {
        "--dry-run" | "--dryrun" if takes_change(words) => "plan and check change nothing: leave it out",
        "--dry-run" | "--dryrun" => "plan changes nothing, and show tells what apply would do with a plan",
        "--yes" | "-y" if takes_change(words) => {
            "plan and check ask nothing: leave it out, and give it to apply"
        }
        "-y" => "write: --yes",
        "--force" | "-f" => "nothing is forced: what is refused is refused with what helps",
        "--json" => "write: --format json",
        _ if BEFORE_NAMES.contains(&name) && takes_change(words) => {
            "name nodes and hosts without an option, such as: scale-in n4 n5"
        }
        "--certs-dir" if words.iter().any(|word| word == "init") => "write --certs",
        "--host" | "--seed" | "--insecure" | "--certs-dir" | "--certs" | "--user" | "--url" => {
            return vec![of_connection(words)];
        }
        "--config" | "--file" | "-c" => "the cluster's file is named with --cluster FILE",
        _ => return Vec::new(),
    };
    vec![tip.to_owned()]
}

/// Turns the options by which `kwbase` reaches a node into the command that writes the cluster's file.
fn of_connection(words: &[String]) -> String {
    let file = "the cluster's file says how it is reached";
    let Some(mut seed) = without(&["--host", "--seed"], words).1 else {
        return format!("{file}: init writes one, and --cluster names it");
    };
    if Address::new(seed.trim_matches('\'')).port().is_none() {
        seed.push_str(":26257");
    }
    let certs = without(&["--certs-dir", "--certs"], words).1;
    let certs = certs.map(|dir| format!(" --certs {dir}")).unwrap_or_default();
    let (user, cluster) = (as_typed("--user", words), as_typed("--cluster", words));
    format!("{file}; if there is none yet, write it with: kwscale init --seed {seed}{certs}{user}{cluster}")
}

fn of_missing(missing: &str, words: &[String]) -> Vec<String> {
    let has = |name: &str| words.iter().any(|word| word == name);
    if missing.contains("--seed") {
        return vec!["name any member of the cluster, such as --seed 10.0.0.1:26257".to_owned()];
    }
    if missing.contains("--with") && has("replace") {
        return of_command("replace", words);
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::Cli;

    /// What is told of a command line that is wrong.
    fn told(line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let error =
            Cli::try_parse_from(std::iter::once("kwscale".to_owned()).chain(words.clone())).unwrap_err();
        with_tips(error, &words).to_string()
    }

    #[test]
    fn likely_slips_are_told_the_right_form() {
        for (line, tip) in [
            ("scale-in n4", "kwscale plan scale-in n4 -o plan.json"),
            ("scale-in n5,n6 --dry-run", "kwscale plan scale-in n5 n6 -o plan.json"),
            ("--cluster c.toml remove n4", "kwscale plan scale-in n4 -o plan.json --cluster c.toml"),
            ("remove n4 --cluster=a,b.toml", "kwscale apply plan.json --cluster a,b.toml"),
            ("--cluster c.toml undo", "kwscale resume --undo --cluster c.toml"),
            ("replace n4 n7", "kwscale plan replace n4 --with n7 -o plan.json"),
            ("scale-out n5", "then carry it out: kwscale apply plan.json"),
            ("replace n4 --with n7", "kwscale plan replace n4 --with n7 -o plan.json"),
            ("replace n3 n4 n7", "kwscale plan replace OLD --with NEW -o plan.json"),
            ("plan remove n4", "write: kwscale plan scale-in n4"),
            ("--cluster c plan replace n1 n6 -o x", "kwscale plan replace n1 --with n6 -o x --cluster c\n"),
            ("scale-in n4 --output=x", "kwscale plan scale-in n4 -o x\n"),
            ("scale-in n4 -ox", "kwscale plan scale-in n4 -o x\n"),
            ("replace n4 with n7", "kwscale plan replace n4 --with n7 -o plan.json"),
            ("node decommission 4 5 --host=a:1", "kwscale plan scale-in 4 5 -o plan.json\n"),
            ("apply p.json -y", "write: --yes"),
            ("scale-in n4 -o x", "kwscale apply x\n"),
            ("apply scale-in n4", "kwscale plan scale-in n4 -o plan.json"),
            ("plan scale-in n4 --dry-run", "leave it out"),
            ("apply p.json --dry-run", "show tells what apply would do"),
            ("status --json", "--format json"),
            ("status --host a:1 --insecure", "kwscale init --seed a:1\n"),
            (
                "status --certs-dir=d --host=a --cluster c",
                "kwscale init --seed a:26257 --certs d --cluster c\n",
            ),
            ("status --insecure", "init writes one"),
            ("remove --node n4 --host=n5 --detach --journal j", "kwscale plan scale-in n4 n5 -o plan.json\n"),
            ("remove n4 --journal j", "kwscale apply plan.json --journal j\n"),
            ("undo --journal j", "kwscale resume --undo --journal j\n"),
            ("init", "such as --seed 10.0.0.1:26257"),
            ("init --seed 10.0.0.1", "such as 10.0.0.1:26257"),
            ("undo", "kwscale resume --undo"),
        ] {
            let told = told(line);
            assert!(told.contains(tip), "{line}: {told}");
        }
    }

    #[test]
    fn nothing_is_made_up() {
        assert!(!told("lab remove n4").contains("plan"));
        assert!(!told("frobnicate").contains("tip"));
        assert!(!told("scale-in a\u{1b}[31mb").contains('\u{1b}'));
    }
}
