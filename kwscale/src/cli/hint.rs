//! Explains the right form where the command line is wrong.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use kwdb_scale_core::kwbase::quote::quote;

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
    let (words, cluster) = without_cluster(words);
    let tips = of_command_alone(wrong, &words);
    // Without the option, a pasted command would act on another cluster.
    tips.into_iter().map(|tip| tip + &cluster).collect()
}

/// Takes `--cluster FILE` out of the words, and returns it as the end of a command.
fn without_cluster(words: &[String]) -> (Vec<String>, String) {
    let (mut others, mut option) = (Vec::new(), String::new());
    let mut words = words.iter().map(String::as_str);
    while let Some(word) = words.next() {
        match if word == "--cluster" { words.next() } else { word.strip_prefix("--cluster=") } {
            Some(file) if file.contains(char::is_control) => " --cluster FILE".clone_into(&mut option),
            Some(file) => option = format!(" --cluster {}", quote(file)),
            None => others.push(word.to_owned()),
        }
    }
    (others, option)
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
    let known = match wrong.to_lowercase().as_str() {
        "scale-in" | "scalein" | "remove" | "rm" | "delete" | "decommission" | "drain" | "shrink" => {
            "scale-in"
        }
        "scale-out" | "scaleout" | "add" | "join" | "grow" | "expand" => "scale-out",
        "replace" | "swap" => "replace",
        "reach" => "reach",
        "undo" | "rollback" | "abort" => {
            return vec!["undo an operation with: kwscale resume --undo".to_owned()];
        }
        "continue" | "retry" => return vec!["continue an operation with: kwscale resume".to_owned()],
        "nodes" | "node" | "list" | "ls" | "info" => {
            return vec!["see nodes and the health of ranges with: kwscale status".to_owned()];
        }
        _ => return Vec::new(),
    };
    let change = change(known, rest);
    if takes_change(before) {
        return vec![format!("write: kwscale plan {change}")];
    }
    vec![
        format!("plan the change first, which does nothing yet: kwscale plan {change} -o plan.json"),
        "then carry it out: kwscale apply plan.json".to_owned(),
    ]
}

/// The change with the words that follow it, as it is written.
fn change(name: &str, rest: &[String]) -> String {
    let does_nothing = |word: &&str| !["--dry-run", "--yes", "-y", "--force"].contains(word);
    let names: Vec<&str> = rest
        .iter()
        .flat_map(|word| word.split(','))
        .filter(|word| !word.is_empty())
        .filter(does_nothing)
        .collect();
    let is_plain = !names.iter().any(|word| word.contains(char::is_control));
    match (name, names.as_slice()) {
        ("replace", [old, new]) if is_plain && !old.starts_with('-') && !new.starts_with('-') => {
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
    let name = wrong.split('=').next().unwrap_or(wrong);
    let tip = match name {
        "--dry-run" | "--dryrun" if takes_change(words) => "plan and check change nothing: leave it out",
        "--dry-run" | "--dryrun" => {
            "kwscale plan changes nothing, and kwscale show PLAN tells what apply would do"
        }
        "--yes" | "-y" if takes_change(words) => {
            "plan and check ask nothing: leave it out, and give it to kwscale apply"
        }
        "--force" | "-f" => "nothing is forced: what is refused is refused with what helps",
        "--json" => "write: --format json",
        "--node" | "--nodes" | "--host" | "--hosts" if takes_change(words) => {
            "name nodes and hosts without an option: kwscale plan scale-in n4 n5"
        }
        "--host" | "--seed" | "--insecure" | "--certs-dir" | "--certs" | "--user" | "--url" => {
            "how a cluster is reached stands in its file: kwscale init --seed HOST:PORT writes one, and --cluster FILE names it"
        }
        "--config" | "--file" | "-c" => "the cluster's file is named with --cluster FILE",
        _ => return Vec::new(),
    };
    vec![tip.to_owned()]
}

fn of_missing(missing: &str, words: &[String]) -> Vec<String> {
    let has = |name: &str| words.iter().any(|word| word == name);
    if missing.contains("--seed") {
        return vec!["name any member of the cluster: kwscale init --seed 10.0.0.1:26257".to_owned()];
    }
    if missing.contains("--with") && has("replace") {
        return vec![
            "name the nodes that leave, then the hosts that come: kwscale plan replace n4 --with n7"
                .to_owned(),
        ];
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
            ("plan replace n4 n7", "kwscale plan replace n4 --with n7"),
            ("plan scale-in n4 --dry-run", "leave it out"),
            ("apply p.json --dry-run", "kwscale show PLAN"),
            ("status --json", "--format json"),
            ("status --host a:1", "kwscale init --seed HOST:PORT"),
            ("init", "kwscale init --seed 10.0.0.1:26257"),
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
