//! Runs every command of `docs/secure-cluster-tutorial.md`.
//!
//! Each must exit with 0, or with the code in its comment (`# exit 3`). The test substitutes only what a
//! reader would: a private directory, the answer to a prompt, and the consent token that a plan printed.

use std::collections::BTreeMap;
use std::process::Command;

use rustix::process::Signal;

use crate::netns;
use crate::support::{Case, TestLab, copy_from, search_path};

const GUIDE: &str = include_str!("../../../docs/secure-cluster-tutorial.md");
const EXIT_COMMENT: &str = "# exit ";
const KILL_PREFIX: &str = "timeout -s KILL 2 ";

/// Follows sections 1 to 7, from `lab up` to `lab down`.
pub(crate) fn commands_work_with_the_kwbase_method(case: &Case) {
    let part = Part { from: "\n## 1. ", to: Some("\n## 8. "), lab_dir: "/tmp/ssh-lab", min_commands: 40 };
    follow(case, &part);
}

/// Follows section 8, which uses `deploy.sh`.
pub(crate) fn commands_work_with_deploy_sh(case: &Case) {
    let part = Part { from: "\n## 8. ", to: None, lab_dir: "/tmp/deploy-lab", min_commands: 15 };
    follow(case, &part);
}

/// Returns the word after the first `--consent` in a command's output.
pub(crate) fn consent_token(printed: &str) -> Option<&str> {
    let (_, rest) = printed.split_once("--consent ")?;
    rest.split_whitespace().next()
}

fn follow(case: &Case, part: &Part) {
    if !netns::can_create_hosts("the guide") {
        return;
    }

    let commands = part.commands();
    assert!(commands.len() >= part.min_commands, "too few commands were found: {commands:?}");

    let mut reader = Reader::new(case, part);
    for command in commands {
        reader.enter(command);
    }

    assert!(!reader.place.inside("").exists(), "the guide ends its lab");
}

/// The sections of the guide that use one lab.
struct Part {
    from: &'static str,
    /// The heading after the part, if there is one.
    to: Option<&'static str>,
    lab_dir: &'static str,
    min_commands: usize,
}

impl Part {
    fn commands(&self) -> Vec<&'static str> {
        let text = &GUIDE[GUIDE.find(self.from).expect("the section is there")..];
        let end = self.to.and_then(|heading| text.find(heading)).unwrap_or(text.len());

        let blocks = text[..end].split("```sh\n").skip(1);
        blocks.flat_map(|block| block.split("```").next().unwrap_or_default().lines()).collect()
    }
}

/// The state of a simulated reader who follows a part of the guide.
struct Reader<'a> {
    case: &'a Case,
    part: &'a Part,
    place: TestLab<'a>,
    env: BTreeMap<String, String>,
    latest_token: Option<String>,
}

impl<'a> Reader<'a> {
    fn new(case: &'a Case, part: &'a Part) -> Self {
        let path = format!("{}:/usr/sbin", search_path());
        let env = BTreeMap::from([("PATH".to_owned(), path)]);
        Self { case, part, place: case.unstarted_lab(), env, latest_token: None }
    }

    fn enter(&mut self, command: &str) {
        let (line, exit) = command.split_once(EXIT_COMMENT).unwrap_or((command, "0"));
        let own_dir = self.place.inside("").display().to_string();
        let line = line.trim_end().replace(self.part.lab_dir, own_dir.trim_end_matches('/'));
        if let Some((name, value)) = line.strip_prefix("export ").and_then(|set| set.split_once('=')) {
            self.env.insert(name.to_owned(), value.to_owned());
            return;
        }

        let line = self.with_token_and_yes(line);
        if line.starts_with(KILL_PREFIX) {
            // Do not use the guide's fixed timeout, because progress depends on the machine.
            self.kill_at_step_2(&line);
            return;
        }

        let out = self.case.start_command(&mut self.shell(&line), line).end(self.case);
        assert_eq!(out.code, exit.parse().ok(), "exit code of `{command}`");

        if let Some(token) = consent_token(&format!("{}\n{}", out.stdout, out.stderr)) {
            self.latest_token = Some(token.to_owned());
        }
    }

    fn with_token_and_yes(&self, mut line: String) -> String {
        if line.contains("TOKEN") {
            line = line.replace("TOKEN", self.latest_token.as_deref().expect("a plan ended with a token"));
        }
        if line.starts_with("kwscale apply ") && !line.contains("--yes") {
            line += " --yes";
        }
        line
    }

    fn kill_at_step_2(&self, line: &str) {
        self.place.hold(copy_from(4));
        let mut shell = self.shell(&line.replacen(KILL_PREFIX, "exec ", 1));
        let running = self.case.start_command(&mut shell, line.to_owned());
        self.case.until("the node is being emptied", 60, || running.stderr().contains("\n[2/4] "));

        running.signal(Signal::KILL);
        assert_eq!(running.end(self.case).code, None, "`{line}` exited before the kill");
        self.place.release();
    }

    fn shell(&self, line: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", line]).current_dir(self.place.path("")).env_remove("SSH_AUTH_SOCK").envs(&self.env);
        shell
    }
}
