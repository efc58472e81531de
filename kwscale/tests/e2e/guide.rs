//! Runs every command of `docs/secure-cluster-tutorial.md`.
//!
//! Each must exit with 0, or with the code in its comment (`# exit 3`). The test substitutes only what a
//! reader would: a private directory, the answer to a prompt, and the consent token that a plan printed.

use std::collections::BTreeMap;
use std::process::Command;

use rustix::process::Signal;

use crate::netns;
use crate::support::{Case, search_path};

const GUIDE: &str = include_str!("../../../docs/secure-cluster-tutorial.md");
const EXIT: &str = "# exit ";
const KILLED: &str = "timeout -s KILL 2 ";

/// Follows sections 1 to 7, from `lab up` to `lab down`.
pub(crate) fn commands_work_with_the_kwbase_method(case: &Case) {
    follow(case, "\n## 1. ", "\n## 8. ", "/tmp/ssh-lab", 40);
}

/// Follows section 8, which uses `deploy.sh`.
pub(crate) fn commands_work_with_deploy_sh(case: &Case) {
    follow(case, "\n## 8. ", "\u{0}", "/tmp/deploy-lab", 15);
}

/// Returns the shell commands of the guide between the texts `from` and `to`.
fn commands_between(from: &str, to: &str) -> Vec<&'static str> {
    let text = &GUIDE[GUIDE.find(from).expect("the section is there")..];
    let text = &text[..text.find(to).unwrap_or(text.len())];
    text.split("```sh\n")
        .skip(1)
        .flat_map(|block| block.split("```").next().unwrap_or_default().lines())
        .collect()
}

fn follow(case: &Case, from: &str, to: &str, written: &str, least: usize) {
    if !netns::possible("the guide") {
        return;
    }

    let commands = commands_between(from, to);
    assert!(commands.len() >= least, "the guide has its commands: {commands:?}");

    let place = case.place();
    let home = place.path("");
    let lab = place.inside("").display().to_string();
    let lab = lab.trim_end_matches('/');
    let path = format!("{}:/usr/sbin", search_path());
    let mut env = BTreeMap::from([("PATH".to_owned(), path)]);
    let mut token = None;

    for command in commands {
        let (line, exit) = command.split_once(EXIT).unwrap_or((command, "0"));
        let mut line = line.trim_end().replace(written, lab);
        if let Some((name, value)) = line.strip_prefix("export ").and_then(|set| set.split_once('=')) {
            env.insert(name.to_owned(), value.to_owned());
            continue;
        }
        if line.contains("TOKEN") {
            line = line.replace("TOKEN", token.as_deref().expect("a plan ended with a token"));
        }
        if line.starts_with("kwscale apply ") && !line.contains("--yes") {
            line += " --yes";
        }

        // Do not use the guide's fixed timeout, because progress depends on the machine. Kill at step 2
        // instead.
        let killed = line.strip_prefix(KILLED).map(|rest| format!("exec {rest}"));
        let mut shell = Command::new("sh");
        shell
            .args(["-c", killed.as_ref().unwrap_or(&line)])
            .current_dir(&home)
            .env_remove("SSH_AUTH_SOCK")
            .envs(&env);
        let running = case.start_command(&mut shell, line);
        if killed.is_some() {
            case.until("the node is being emptied", 60, || running.stderr().contains("\n[2/4] "));
            running.signal(Signal::KILL);
            assert_eq!(running.end(case).code, None, "`{command}` was killed in the middle");
            continue;
        }

        let out = running.end(case);
        assert_eq!(out.code, exit.parse().ok(), "how `{command}` ended");

        // Keep the latest consent token for the commands that follow.
        let said = format!("{}\n{}", out.stdout, out.stderr);
        let said = said.split_once("--consent ");
        token = said.and_then(|(_, rest)| rest.split_whitespace().next()).map(str::to_owned).or(token);
    }

    assert!(!place.inside("").exists(), "the guide ends its lab");
}
