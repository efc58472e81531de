//! Arranges the help pages: the order of commands, their examples, and the options that apply.

use clap::{Command, CommandFactory as _};

use super::Cli;

const EVERYDAY_COMMANDS: [&str; 8] =
    ["status", "check", "plan", "apply", "watch", "pause", "resume", "history"];

/// A page shows the first example that begins with its command.
const EXAMPLES: &[&str] = &[
    "status --verbose",
    "check scale-out n5",
    "check scale-in n4",
    "check replace n4 --with n5",
    "check reach n1 n2 n3 n5",
    "plan scale-out n5 --install --certificates issue -o plan.json",
    "plan scale-in n4 -o plan.json",
    "plan replace n4 --with n5 --gone -o plan.json",
    "plan reach n1 n2 n3 n5 -o plan.json",
    "apply plan.json --detach --until 06:00",
    "watch --events json",
    "pause --yes",
    "resume --undo",
    "history 1",
    "recommission n4",
    "rewrite-rows",
    "rewrite-rows --trust n1,n2",
    "rewrite-rows --from 2027-01-02T03:00Z --yes",
    "show plan.json",
    "ok-to-stop n2 --wait 10m",
    "safe-to-wipe n4",
    "hosts n1 n2",
    "observe -o observation.json",
    "exec --command df -h",
    "lab up --dir lab --nodes 4 --speed 20",
    "lab add --dir lab",
    "lab kill --dir lab n4",
    "lab restart --dir lab n4",
    "lab cut --dir lab n4",
    "lab heal --dir lab n4",
    "lab run --dir lab n1 -- hostname",
    "lab status --dir lab",
    "lab stop-sshd --dir lab n4",
    "lab start-sshd --dir lab n4",
    "lab rekey --dir lab n4",
    "lab down --dir lab",
    "bench scale-in --kwbase ./kwbase --dir bench",
    "bench scale-out --kwbase ./kwbase --dir bench",
    "bench repair --kwbase ./kwbase --dir bench",
];

/// Returns clap's definition of the command line. Its help lists the everyday commands first, has examples,
/// and hides the options that a subcommand rejects.
pub(super) fn command() -> Command {
    let command =
        Cli::command().mut_subcommand("plan", hide_ineffective_options).mut_subcommand("check", |check| {
            let hide = |check: Command, name| check.mut_arg(name, |option| option.hide(true));
            hide_ineffective_options(["output", "apply", "yes"].into_iter().fold(check, hide))
        });

    command.mut_subcommands(|command| {
        let rank = EVERYDAY_COMMANDS.iter().position(|name| *name == command.get_name());
        let rank = rank.unwrap_or(EVERYDAY_COMMANDS.len() + command.get_display_order());
        with_examples(command.display_order(rank), "")
    })
}

/// Hides the options that a kind of change rejects. They are still parsed, so that the error can say why.
fn hide_ineffective_options(mut command: Command) -> Command {
    for (change, heading) in [("scale-out", "Leaving nodes"), ("scale-in", "New hosts")] {
        let options = command.get_arguments().filter(|option| option.get_help_heading() == Some(heading));
        let hidden: Vec<_> = options.map(|option| option.clone().hide(true)).collect();
        command = command.mut_subcommand(change, |change| change.args(hidden));
    }
    command
}

/// Adds an example to the help of a command and of its subcommands. `parents` are the words before its name,
/// such as `"lab "`.
fn with_examples(mut command: Command, parents: &str) -> Command {
    let path = format!("{parents}{} ", command.get_name());
    if let Some(example) = EXAMPLES.iter().find(|example| example.starts_with(&path)) {
        let before = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
        command = command.after_help(format!("{before}Example: kwscale {example}"));
    }
    command.mut_subcommands(|below| with_examples(below, &path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_example_parses() {
        for example in EXAMPLES {
            let parsed = command().try_get_matches_from(format!("kwscale {example}").split(' '));
            assert!(parsed.is_ok(), "{example}: {}", parsed.unwrap_err());
        }
    }

    #[test]
    fn every_help_page_has_examples() {
        for top in command().get_subcommands() {
            for page in top.get_subcommands().chain([top]) {
                let examples = page.get_after_help();
                assert!(examples.is_some(), "{page}");
            }
        }
    }

    const SCREEN_COLUMNS: usize = 100;

    fn help_of_a_scale_out() -> String {
        let line = ["kwscale", "plan", "scale-out", "-h"];
        // clap returns the help as an error.
        command().term_width(SCREEN_COLUMNS).try_get_matches_from(line).unwrap_err().to_string()
    }

    #[test]
    fn help_of_a_scale_out_fits_a_screen() {
        let screen_lines = 40;

        let help = help_of_a_scale_out();
        assert!(help.lines().count() <= screen_lines, "{help}");
        assert!(help.lines().all(|line| line.len() <= SCREEN_COLUMNS), "{help}");
    }

    #[test]
    fn help_of_a_scale_out_has_only_its_own_options() {
        let help = help_of_a_scale_out();

        let scale_out_option = "--install";
        let scale_in_option = "--batch";
        assert!(help.contains(scale_out_option), "{help}");
        assert!(!help.contains(scale_in_option), "{help}");
    }
}
