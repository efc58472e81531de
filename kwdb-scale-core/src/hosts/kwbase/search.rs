//! Finds commands that an interrupted operation left running, with a shell script that searches `/proc`.
//!
//! A process matches if its arguments include one word of each group. The script receives each word with `=`
//! before it, and passes it to grep through a pipe, so that neither matches its own search.
//!
//! The reply has NUL-terminated items: `P<pid>` and the arguments, one per line, for each process; `U` if
//! processes cannot be searched; and `E` at the end.

use crate::hosts::command::{CommandLine, KwbaseHost};
use crate::hosts::probe::SEES_ALL;
use crate::hosts::reply::Reply;
use crate::ports::{BegunMark, ClearData, CommandOutput, PortError, PortErrorKind};
use crate::topology::Address;

/// The `$0` of the script that clears data, by which it is found.
pub(super) const CLEAR: &str = "kwdb-scale-clear";
/// The `$0` of our other scripts that may outlive their connection.
const SCRIPT_NAME: &str = "kwdb-scale";

const SCRIPT: &str = include_str!("search.sh");

/// The words to search for. A process must have one word of each group.
pub(crate) type WordGroups = Vec<Vec<String>>;

/// Returns the command that searches for processes whose arguments have one word of each group. For example,
/// `[["node"], ["drain", "decommission"]]` matches `kwbase node drain`. It runs on the machine itself, which
/// also sees the processes of its containers.
pub(crate) fn command(host: &KwbaseHost, groups: &WordGroups) -> CommandLine {
    let script = [SEES_ALL, SCRIPT].concat();
    let mut argv: Vec<String> = ["sh", "-c", &script, "kwdb-scale-look"].map(str::to_owned).to_vec();
    // `-` begins a group. The `=` before each word keeps the search from matching itself.
    for group in groups {
        argv.push("-".to_owned());
        // grep would take a word with a line break for two patterns.
        argv.extend(group.iter().filter(|w| !w.contains('\n')).map(|word| format!("={word}")));
    }
    host.on_machine("search for running commands", argv)
}

/// Parses the output of a search for processes, and returns the ids of those whose command line passes
/// `accept`. Fails if the search was incomplete, or could not see all processes.
pub(crate) fn read_pids(
    host: &KwbaseHost,
    output: &CommandOutput,
    accept: impl Fn(&[&str]) -> bool,
) -> Result<Vec<u32>, PortError> {
    const PROC_IS_UNUSABLE: &str = "U";
    const PROCESS: char = 'P';

    let fail = |kind, why: String| Err(PortError::new(kind, format!("host {}: {why}", host.name)));

    let reply = Reply::read(&output.stdout);
    if !reply.is_complete() || !output.end.success() {
        let last_error = output.stderr.trim().lines().last().unwrap_or_default();
        return fail(
            PortErrorKind::Malformed,
            format!("the search for processes ended with {} {}", output.end, last_error.escape_debug()),
        );
    }
    if reply.has(PROC_IS_UNUSABLE) {
        let why = "its /proc does not show the processes of all users, or its grep cannot search them";
        return fail(PortErrorKind::Unsupported, why.to_owned());
    }

    let mut pids = Vec::new();
    for process in reply.all(PROCESS) {
        // The first line is the pid, and each further one a word of the command line.
        let lines: Vec<&str> = process.lines().collect();
        if let Some((pid, words)) = lines.split_first()
            && let Ok(pid) = pid.parse()
            && accept(words)
        {
            pids.push(pid);
        }
    }
    Ok(pids)
}

fn any_of<const N: usize>(list: [&str; N]) -> Vec<String> {
    list.map(str::to_owned).to_vec()
}

fn host_flags(addresses: impl IntoIterator<Item = Address>) -> Vec<String> {
    addresses.into_iter().map(|address| format!("--host={address}")).collect()
}

/// Matches `kwbase node decommission` or `recommission` of one of the nodes.
pub(crate) fn for_mark(begun: &BegunMark) -> WordGroups {
    vec![
        any_of(["decommission", "recommission"]),
        begun.nodes.iter().map(|node| node.0.to_string()).collect(),
        host_flags(begun.via.iter().map(|gateway| gateway.address.clone())),
    ]
}

/// Matches `kwbase start` of any node, which includes the running node itself.
pub(super) fn for_start() -> WordGroups {
    vec![any_of(["start", "start-single-replica", "start-single-node"])]
}

/// Matches our script that starts the host's unit or container.
pub(super) fn for_owner_start(host: &KwbaseHost) -> Option<WordGroups> {
    let name = host.owner.name()?;
    Some(vec![any_of([SCRIPT_NAME]), any_of([name]), any_of(["start"])])
}

/// Matches `kwbase node drain` or `quit` of the node at an address, and the guard script that precedes
/// `quit`.
pub(super) fn for_stop(address: &Address) -> WordGroups {
    let mut target = host_flags([address.clone()]);
    target.push(address.to_string());
    vec![any_of(["drain", "quit"]), target]
}

/// Matches our script that stops the node at an address through its owner.
pub(super) fn for_owner_stop(address: &Address) -> WordGroups {
    vec![any_of([SCRIPT_NAME]), any_of([address.as_str()])]
}

/// Matches the script that clears the directories, and the `find -delete` that it runs.
pub(super) fn for_clear(job: &ClearData) -> WordGroups {
    let paths = job.directories.iter().map(|d| d.path.trim_end_matches('/').to_owned()).collect();
    vec![any_of([CLEAR, "-delete"]), paths]
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command, Stdio};

    use super::*;
    use crate::hosts::command::Security;
    use crate::ports::CommandEnd;
    use crate::testing::shellcheck;

    fn any_command_line(_: &[&str]) -> bool {
        true
    }

    fn matching_pids(groups: &WordGroups) -> Vec<u32> {
        let host = KwbaseHost::new("n5", Security::Insecure);
        let line = command(&host, groups);
        let output = Command::new(&line.argv()[0]).args(&line.argv()[1..]).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let output = CommandOutput {
            end: CommandEnd::Exit(output.status.code().unwrap()),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
            truncated: false,
        };
        read_pids(&host, &output, any_command_line).unwrap()
    }

    fn spawn_with_arguments(arguments: &[&str]) -> Child {
        let fixed = ["-c", "read x", "/some/kwbase"];
        Command::new("sh").args(fixed).args(arguments).stdin(Stdio::piped()).spawn().unwrap()
    }

    #[test]
    fn a_process_is_found_only_if_its_arguments_include_a_word_of_each_group() {
        let unique_flag = format!("--host=look-{}:26257", std::process::id());
        let groups = vec![
            any_of(["decommission", "recommission"]),
            any_of(["5", "6 $(touch canary)"]),
            any_of([&unique_flag]),
        ];
        assert_eq!(matching_pids(&groups), Vec::<u32>::new());

        let child = spawn_with_arguments(&["node", "decommission", "4", "5", "--wait=none", &unique_flag]);
        // Each of these has a wanted word only as a part of an argument.
        let near_misses = [
            spawn_with_arguments(&["node", "decommission", "55", "--wait=none", &unique_flag]),
            spawn_with_arguments(&["node", "status", "5", "--decommission", &unique_flag]),
            spawn_with_arguments(&["node", "decommission 5", &unique_flag]),
        ];
        assert_eq!(matching_pids(&groups), [child.id()]);

        for mut process in near_misses.into_iter().chain([child]) {
            process.kill().unwrap();
            process.wait().unwrap();
        }
        // No shell has run the `$(touch canary)` in the second group.
        assert!(!std::path::Path::new("canary").exists());
    }

    #[test]
    fn a_killed_process_is_no_longer_found() {
        let unique_flag = format!("--host=killed-{}:26257", std::process::id());
        let groups = vec![any_of(["decommission"]), any_of([&unique_flag])];
        let mut child = spawn_with_arguments(&["node", "decommission", "5", &unique_flag]);
        assert_eq!(matching_pids(&groups), [child.id()]);

        child.kill().unwrap();
        let ended = (0..30_000).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            matching_pids(&groups).is_empty()
        });
        assert!(ended, "a killed process must not match, even while it is a zombie");

        child.wait().unwrap();
    }

    fn output(stdout: &str, code: i32) -> CommandOutput {
        CommandOutput {
            end: CommandEnd::Exit(code),
            stdout: stdout.into(),
            stderr: String::new(),
            truncated: false,
        }
    }

    #[test]
    fn an_incomplete_or_failed_search_is_an_error() {
        let host = KwbaseHost::new("n5", Security::Insecure);

        // Each item ends with NUL. `P` is a process, `U` an unusable /proc, and `E` the end of the reply.
        for (case, stdout, exit_code) in [
            ("no reply", "", 0),
            ("cut before the end", "P17\0", 0),
            ("the script failed", "E\0", 1),
            ("/proc is unusable", "U\0E\0", 0),
        ] {
            assert!(read_pids(&host, &output(stdout, exit_code), any_command_line).is_err(), "{case}");
        }
    }

    #[test]
    fn found_processes_are_filtered_by_their_command_line() {
        let host = KwbaseHost::new("n5", Security::Insecure);
        // The reply lists process 17 without a command line, and process 4, which runs `sh`.
        let two_processes = output("P17\0P4\nsh\0E\0", 0);

        assert_eq!(read_pids(&host, &two_processes, any_command_line).unwrap(), [17, 4]);
        assert_eq!(read_pids(&host, &two_processes, |words| words == ["sh"]).unwrap(), [4]);
    }

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        let host = KwbaseHost::new("n4", crate::hosts::command::Security::Insecure);
        shellcheck::lint_command(command(&host, &Vec::new()).argv());
    }
}
