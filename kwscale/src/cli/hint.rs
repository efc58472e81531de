//! Adds tips to command-line errors. A tip suggests only commands that `kwscale` accepts.

use clap::Parser as _;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use kwdb_scale::Address;
use kwdb_scale::parts::{PORT, quote};

use super::{Cli, Command};
use crate::terminal::terminal_size;
use crate::terminal::text::wrap;

/// Flags of `apply`, `kwbase` and other tools that are dropped from a suggested `plan` command.
const IRRELEVANT_FLAGS: [&str; 8] =
    ["--dry-run", "--dryrun", "--yes", "-y", "--force", "-f", "--detach", "--insecure"];
/// Like `IRRELEVANT_FLAGS`, for options with a value. The `--host` of `kwbase` names the gateway, never a
/// node to remove.
const IRRELEVANT_OPTIONS: [&str; 7] =
    ["--host", "--port", "--certs-dir", "--user", "--url", "--wait", "--journal"];
/// Words that users may type before a node or host name, as in `remove node 5`.
const BEFORE_NAMES: [&str; 6] = ["--node", "--nodes", "node", "nodes", "host", "hosts"];

pub(super) fn explain(error: clap::Error) -> clap::Error {
    let words: Vec<String> =
        std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    with_tips(error, &words)
}

/// Adds tips to `error`. `words` are the program's arguments.
fn with_tips(mut error: clap::Error, words: &[String]) -> clap::Error {
    let text = |kind: ContextKind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        Some(ContextValue::Strings(texts)) => texts.join(" "),
        _ => String::new(),
    };
    let tips = match error.kind() {
        ErrorKind::InvalidSubcommand => tips_for_subcommand(&text(ContextKind::InvalidSubcommand), words),
        ErrorKind::UnknownArgument => tips_for_unknown_argument(&text(ContextKind::InvalidArg), words),
        ErrorKind::MissingRequiredArgument => {
            tips_for_missing_argument(&text(ContextKind::InvalidArg), words)
        }
        _ => Vec::new(),
    };

    if !tips.is_empty() {
        // Remove clap's own suggestion: it is based on similar spelling, and would mislead.
        for guess in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg] {
            error.remove(guess);
        }
        let tips = tips.into_iter().map(|tip| fit_tip(tip).into()).collect();
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}

/// Wraps a tip for the terminal, which would otherwise break it in the middle of a word.
fn fit_tip(tip: String) -> String {
    const LABEL: &str = "  tip: ";

    let Some(size) = terminal_size(std::io::stderr()) else { return tip };
    wrap(&format!("{LABEL}{tip}"), size.columns).replacen(LABEL, "", 1)
}

fn has_plan_or_check(words: &[String]) -> bool {
    words.iter().any(|word| word == "plan" || word == "check")
}

/// Removes the options `names` and their values from `words`. Returns the remaining words, and the last
/// value.
fn extract_options(names: &[&str], words: &[String]) -> (Vec<String>, Option<String>) {
    let mut others = Vec::new();
    let mut found = None;
    let mut words = words.iter().map(String::as_str);
    while let Some(word) = words.next() {
        match word.split_once('=') {
            Some((name, value)) if names.contains(&name) => found = Some(value),
            _ if names.contains(&word) => found = words.next(),
            // A short option may have its value attached, as in `-ofile`.
            _ if word.get(..2).is_some_and(|name| names.contains(&name)) => found = word.get(2..),
            _ => others.push(word.to_owned()),
        }
    }
    (others, found.map(str::to_owned))
}

fn option_value(names: &[&str], words: &[String]) -> Option<String> {
    extract_options(names, words).1
}

/// Returns a command as a shell line and in parsed form, or `None` if `kwscale` would reject it. Copies the
/// options `kept` from the `typed` arguments. Always copies `--cluster`, or the command would act on another
/// cluster.
fn validated_command(command: &[impl AsRef<str>], kept: &[&str], typed: &[String]) -> Option<(String, Cli)> {
    let mut words = vec!["kwscale".to_owned()];
    words.extend(command.iter().map(|word| word.as_ref().to_owned()));
    for name in kept.iter().chain(&["--cluster"]) {
        if let Some(value) = option_value(&[name], typed) {
            words.extend([(*name).to_owned(), value]);
        }
    }

    let cli = Cli::try_parse_from(&words).ok()?;
    if let Command::Plan { options, change } | Command::Check { options, change } = &cli.command {
        options.reject_ineffective(change).ok()?;
    }

    let line = words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" ");
    if line.contains(char::is_control) {
        return None;
    }
    Some((line, cli))
}

/// Suggests the command that the unknown subcommand `wrong` probably means. `typed` are all arguments.
fn tips_for_subcommand(wrong: &str, typed: &[String]) -> Vec<String> {
    let (words, _) = extract_options(&["--cluster"], typed);
    let mut parts = words.splitn(2, |word| word == wrong);
    let (Some(before), Some(rest)) = (parts.next(), parts.next()) else { return Vec::new() };
    // `lab` and `bench` have other commands.
    if before.iter().any(|word| word == "lab" || word == "bench") {
        return Vec::new();
    }

    let tip = |what: &str, command: &[&str]| match validated_command(command, &["--journal"], typed) {
        Some((line, _)) => vec![format!("{what} with: {line}")],
        None => Vec::new(),
    };

    // Accept kwbase's form, such as `node decommission`.
    let (wrong, rest) = match (wrong, rest) {
        ("node", [verb, rest @ ..]) => (verb.as_str(), rest),
        other => other,
    };
    let change = match wrong.to_lowercase().as_str() {
        "scale-in" | "scalein" | "remove" | "rm" | "delete" | "decommission" | "shrink" => "scale-in",
        "scale-out" | "scaleout" | "add" | "join" | "grow" | "expand" => "scale-out",
        "replace" | "swap" => "replace",
        "reach" => "reach",
        "recommission" => {
            let nodes = strip_irrelevant_words(rest);
            let command = ["recommission"].into_iter().chain(nodes.iter().map(String::as_str));
            return tip("recommission a node", &Vec::from_iter(command));
        }
        "undo" | "rollback" | "abort" => return tip("undo an operation", &["resume", "--undo"]),
        "continue" | "retry" => return tip("continue an operation", &["resume"]),
        "nodes" | "node" | "list" | "ls" | "info" | "status" => {
            return tip("see nodes and the health of ranges", &["status"]);
        }
        _ => return Vec::new(),
    };

    tips_for_change(change, before, rest, typed)
        .unwrap_or_else(|| vec![format!("see how to write this change with: kwscale plan {change} --help")])
}

/// Removes the words of a mistyped command that `kwscale plan` would not accept. For example, `--node 5`
/// becomes `5`.
fn strip_irrelevant_words(words: &[String]) -> Vec<String> {
    let (mut words, _) = extract_options(&IRRELEVANT_OPTIONS, words);
    words.retain(|word| !IRRELEVANT_FLAGS.contains(&word.as_str()) && !BEFORE_NAMES.contains(&word.as_str()));

    // `--node=5` becomes `5`.
    for word in &mut words {
        if let Some((option, names)) = word.split_once('=')
            && BEFORE_NAMES.contains(&option)
        {
            *word = names.to_owned();
        }
    }
    words
}

/// Turns a mistyped change into the right commands. For `remove n4`, the tips are `plan scale-in n4 -o
/// plan.json` and `apply plan.json`. `change` is the correct name, here `scale-in`. `typed` are all
/// arguments: `before` precede the mistyped name, and `rest` follow it. Returns `None` if the intent is
/// unclear.
fn tips_for_change(
    change: &str,
    before: &[String],
    rest: &[String],
    typed: &[String],
) -> Option<Vec<String>> {
    let options = before.iter().filter(|word| !["plan", "check", "apply"].contains(&word.as_str()));
    let arguments: Vec<String> = rest.iter().chain(options).cloned().collect();
    let (mut words, mut output) = extract_options(&["-o", "--output"], &strip_irrelevant_words(&arguments));
    if wipe_option_lacks_equals(&words) {
        return None;
    }
    if change == "replace" && option_value(&["--with"], &words).is_none() {
        words = insert_with_option(words)?;
    }

    // `check` writes no file. A user who typed neither `plan` nor `check` wants the change made, and so needs
    // a plan file to apply.
    let is_check = output.is_none() && before.iter().any(|word| word == "check");
    let verb = if is_check { "check" } else { "plan" };
    let wants_change_made = !has_plan_or_check(before);
    if wants_change_made && output.is_none() {
        output = Some("plan.json".to_owned());
    }

    let mut command = vec![verb, change];
    command.extend(words.iter().map(String::as_str));
    command.extend(output.iter().flat_map(|file| ["-o", file]));
    let (line, _) = validated_command(&command, &[], typed)?;
    if !wants_change_made {
        return Some(vec![format!("write: {line}")]);
    }

    let mut tips = vec![format!("plan the change first, which changes nothing yet: {line}")];
    // A plan that clears data needs a consent token, and prints its own `apply` command.
    if !words.iter().any(|word| word.starts_with("--wipe-old-data")) {
        let (apply, _) = validated_command(&["apply", &output?], &["--journal"], typed)?;
        tips.push(format!("then carry it out: {apply}"));
    }
    Some(tips)
}

/// Detects `--wipe-old-data delete`, in which `delete` would be parsed as a host.
fn wipe_option_lacks_equals(words: &[String]) -> bool {
    option_value(&["--wipe-old-data"], words)
        .is_some_and(|how| matches!(how.as_str(), "aside" | "delete") && words.contains(&how))
}

/// Turns `n4 with n5`, `n4 by n5` or `n4 n5` into `n4 --with n5`. Returns `None` if it is unclear where the
/// new hosts begin.
fn insert_with_option(mut words: Vec<String>) -> Option<Vec<String>> {
    let name_count = words.iter().take_while(|word| !word.starts_with('-')).count();
    match words.iter_mut().take(name_count).find(|word| *word == "with" || *word == "by") {
        Some(word) => "--with".clone_into(word),
        None if name_count == 2 => words.insert(1, "--with".to_owned()),
        None => return None,
    }
    Some(words)
}

/// Says what to write in place of the unknown argument `wrong`. `words` are all arguments.
fn tips_for_unknown_argument(wrong: &str, words: &[String]) -> Vec<String> {
    // `apply` was given a change, such as `scale-in n4`, instead of a plan file.
    if !wrong.starts_with('-')
        && let Some(change) = words.iter().skip_while(|word| *word != "apply").nth(1)
    {
        return tips_for_subcommand(change, words);
    }

    let name = wrong.split('=').next().unwrap_or(wrong);
    let is_init = words.iter().any(|word| word == "init");
    let tip = match name {
        "--dry-run" | "--dryrun" if has_plan_or_check(words) => "plan and check change nothing: leave it out",
        "--dry-run" | "--dryrun" => {
            "there is no --dry-run: 'kwscale show FILE' prints what 'kwscale apply FILE' would do"
        }
        "--yes" | "-y" if has_plan_or_check(words) => {
            "plan and check do not prompt: leave it out, and pass it to apply"
        }
        "-y" => "write: --yes",
        "--force" | "-f" => "nothing can be forced: each refusal explains how to fix its cause",
        "--json" => "write: --format json",
        "--host" if has_plan_or_check(words) => {
            "the configuration names the gateways; name what joins or leaves without an option, such \
             as: scale-in n4 n5"
        }
        "--node" | "--nodes" | "--hosts" if has_plan_or_check(words) => {
            "name nodes and hosts without an option, such as: scale-in n4 n5"
        }
        "--certs-dir" if is_init => "write --certs",
        "--host" | "--url" if is_init => "name a member with --seed, such as --seed 10.0.0.1:26257",
        "--insecure" if is_init => "leave it out: without --certs the cluster is insecure",
        "--host" | "--seed" | "--insecure" | "--certs-dir" | "--certs" | "--user" | "--url" => {
            return vec![tip_for_connection_options(words)];
        }
        "--config" | "--file" | "-c" => "the configuration file is set with --cluster FILE",
        _ => return Vec::new(),
    };
    vec![tip.to_owned()]
}

/// Returns a tip that converts `kwbase`'s connection options into an `init` command.
fn tip_for_connection_options(words: &[String]) -> String {
    // `init` needs the seed as HOST:PORT.
    let mut seed = option_value(&["--host", "--seed"], words).unwrap_or_default();
    if Address::new(&seed).port().is_none() {
        let port = option_value(&["--port"], words).unwrap_or_else(|| PORT.to_string());
        seed = format!("{seed}:{port}");
    }

    let certs = option_value(&["--certs-dir", "--certs"], words);
    let mut init = vec!["init", "--seed", &seed];
    init.extend(certs.iter().flat_map(|dir| ["--certs", dir]));

    let file = "the configuration defines how the cluster is reached";
    match validated_command(&init, &["--user"], words) {
        // `init` would refuse to overwrite the file.
        Some((_, cli)) if cli.global.cluster.exists() => {
            format!("{file}: leave this option out, or name another file with --cluster")
        }
        Some((line, _)) => format!("{file}; write it with: {line}"),
        None => format!("{file}: init writes one, and --cluster names it"),
    }
}

fn tips_for_missing_argument(missing: &str, words: &[String]) -> Vec<String> {
    if missing.contains("--seed") {
        return vec!["name any member of the cluster, such as --seed 10.0.0.1:26257".to_owned()];
    }
    if missing.contains("--with") && words.iter().any(|word| word == "replace") {
        return tips_for_subcommand("replace", words);
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_with_tips(line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let error =
            Cli::try_parse_from(std::iter::once("kwscale".to_owned()).chain(words.clone())).unwrap_err();
        with_tips(error, &words).to_string()
    }

    #[test]
    fn common_mistakes_get_a_tip_with_the_correct_command() {
        // Each row has a part of the tip. A final `\n` proves that the command has no further arguments.
        for (line, tip) in [
            ("scale-in n4", "kwscale plan scale-in n4 -o plan.json"),
            ("scale-in n5,n6 --dry-run", "kwscale plan scale-in n5,n6 -o plan.json"),
            ("--cluster c.toml remove n4", "kwscale plan scale-in n4 -o plan.json --cluster c.toml"),
            ("remove n4 --cluster=a,b.toml", "kwscale apply plan.json --cluster a,b.toml"),
            ("--cluster c.toml undo", "kwscale resume --undo --cluster c.toml"),
            ("replace n4 n7", "kwscale plan replace n4 --with n7 -o plan.json"),
            ("scale-out n5", "then carry it out: kwscale apply plan.json"),
            ("replace n4 --with n7", "kwscale plan replace n4 --with n7 -o plan.json"),
            ("swap n3 n4 by n7 n8 --gone", "kwscale plan replace n3 n4 --with n7 n8 --gone -o plan.json"),
            ("remove node 5", "kwscale plan scale-in 5 -o plan.json\n"),
            ("init --host=a:1", "with --seed"),
            ("check remove n4", "write: kwscale check scale-in n4\n"),
            ("plan -o x --drain remove n4", "write: kwscale plan scale-in n4 --drain -o x\n"),
            ("decommission 4 --host=n1", "kwscale plan scale-in 4 -o plan.json\n"),
            (
                "node decommission --insecure --host n1 --wait none 4",
                "kwscale plan scale-in 4 -o plan.json\n",
            ),
            ("node recommission 4 --certs-dir=d --host=n1", "kwscale recommission 4\n"),
            ("node status --insecure", "kwscale status\n"),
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
            ("apply p.json --dry-run", "there is no --dry-run"),
            ("status --json", "--format json"),
            ("status --host a --port 1 --insecure --cluster c", "kwscale init --seed a:1 --cluster c\n"),
            // `/dev/null` stands for a configuration file that exists.
            ("status --host a:1 --cluster /dev/null", "leave this option out"),
            (
                "status --certs-dir=d --host=a --cluster c",
                "kwscale init --seed a:26257 --certs d --cluster c\n",
            ),
            ("status --insecure", "init writes one"),
            ("remove --node n4 --node=n5 --detach --journal j", "kwscale plan scale-in n4 n5 -o plan.json\n"),
            ("remove n4 --journal j", "kwscale apply plan.json --journal j\n"),
            ("undo --journal j", "kwscale resume --undo --journal j\n"),
            ("init", "such as --seed 10.0.0.1:26257"),
            ("init --seed 10.0.0.1", "such as 10.0.0.1:26257"),
            ("undo", "kwscale resume --undo"),
        ] {
            let message = error_with_tips(line);
            assert!(message.contains(tip), "{line}: {message}");
        }
    }

    #[test]
    fn ambiguous_change_only_suggests_help() {
        for line in [
            "remove",
            "remove --host n4",
            "node decommission --self --host=n4",
            "remove n4 --timeout 5",
            "remove n4 --wipe-old-data",
            "add n5 --gone",
            "add n5 --wipe-old-data delete",
            "replace n3 n4 n7",
            "plan replace n3",
        ] {
            let message = error_with_tips(line);
            let tips: Vec<&str> = message.lines().filter(|line| line.contains("tip:")).collect();
            assert!(matches!(tips[..], [tip] if tip.ends_with(" --help")), "{line}: {message}");
        }
    }

    #[test]
    fn suggests_no_scale_in_for_commands_that_only_resemble_one() {
        assert!(!error_with_tips("node drain 4").contains("scale-in"), "a drained node stays a member");
        assert!(!error_with_tips("lab remove n4").contains("plan"), "the hosts of a lab have no plans");
    }

    #[test]
    fn gives_no_tip_for_an_unrelated_command() {
        assert!(!error_with_tips("frobnicate").contains("tip"));
    }

    #[test]
    fn tip_does_not_repeat_control_characters() {
        assert!(!error_with_tips("scale-in a\u{1b}[31mb").contains('\u{1b}'));
    }
}
