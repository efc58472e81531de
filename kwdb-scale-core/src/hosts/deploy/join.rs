//! Starts a node with `deploy.sh join`, and explains a failure.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::adapter::DeployScript;
use super::compose;
use super::host::DeployHost;
use super::output::{self, DeployError, ScriptCommand};
use super::script::{
    JOIN_SCRIPT, LEFTOVERS_SCRIPT, READ_TIMEOUT, output_file, script_argv, script_search_words,
    spawn_detached, take_output, terminal_argument, word_or_empty,
};
use crate::host_facts::{CONTAINER, InstallMethod};
use crate::hosts::command::output::last_lines;
use crate::hosts::kwbase::{
    CommandError, CommandLine, KwbaseHost, PROGRAM_IN_CONTAINER, StatusOptions, quote,
};
use crate::hosts::probe::installed::Mode;
use crate::hosts::reply::{self, Reply};
use crate::ports::{CommandEnd, HostTransport, PortError, PortErrorKind, Spawned, StartNode, StartOutcome};
use crate::topology::Address;

impl<H: HostTransport + ?Sized> DeployScript<H> {
    /// Checks the installation, runs `deploy.sh join` detached, and waits for it until the deadline of
    /// `node`.
    pub(super) async fn join(
        &self,
        deploy: &DeployHost,
        node: &StartNode,
    ) -> Result<StartOutcome, PortError> {
        let host_config = self.kwbase.require_host(&node.host)?;
        let seeds = usable_seeds(host_config, &node.join)?;
        let installation = self.inspect_installation(deploy, host_config).await?;
        let mode = installation.check_can_join(deploy, host_config, &node.mode)?;

        let argv = join_argv(deploy, host_config, &mode, seeds, node.deadline)?;
        let file = output_file(deploy, ScriptCommand::Join);
        let dir = deploy.install_dir.trim_end_matches('/');

        tracing::debug!(host = %deploy.name, dir, "deploy.sh join");
        match spawn_detached(&**self.kwbase.transport(), host_config, argv, &file, node.deadline).await? {
            Spawned::Running(pid) => Ok(StartOutcome::StillStarting(pid)),
            // On success the script removes its own output file, in case the caller is gone.
            Spawned::Ended(end) if end.success() => Ok(StartOutcome::Started),
            Spawned::Ended(end) => {
                let text = take_output(&**self.kwbase.transport(), host_config, &file).await?;
                Ok(StartOutcome::Failed(explain_failed_join(end, &text)))
            }
        }
    }

    pub(super) async fn find_join_leftovers(&self, host: &DeployHost) -> Result<Vec<String>, PortError> {
        self.run_leftovers_script(host, "look").await
    }

    pub(super) async fn clean_join_leftovers(&self, host: &DeployHost) -> Result<(), PortError> {
        self.run_leftovers_script(host, "take-back").await.map(drop)
    }

    /// Runs the action `verb` of `leftovers.sh`, which deals with the files of an interrupted `deploy.sh
    /// join`. Returns the paths that are left afterwards.
    async fn run_leftovers_script(&self, host: &DeployHost, verb: &str) -> Result<Vec<String>, PortError> {
        let host_config = self.kwbase.require_host(&host.name)?;
        let keep = if host.keep_ca_key { "keep" } else { "" };
        let dir = host.install_dir.trim_end_matches('/');
        let arguments = [verb, dir, host.root.as_str(), keep].map(str::to_owned);
        let output = self
            .kwbase
            .run_script(host_config, script_argv(LEFTOVERS_SCRIPT, arguments), READ_TIMEOUT)
            .await?;

        let reply = Reply::read(&output.stdout);
        if !reply.is_complete() {
            let message = format!("the search for files left by a join on {} was cut off", host.name);
            return Err(PortError::new(PortErrorKind::Malformed, message));
        }
        // The script prints `L` before each path that is left.
        Ok(reply.all('L').map(|path| format!("{} on host {}", path.escape_debug(), host.name)).collect())
    }

    /// Finds a running `deploy.sh join` on a host, or our script around it.
    pub(super) async fn find_running_join(&self, deploy: &DeployHost) -> Result<Option<String>, PortError> {
        let groups = script_search_words(deploy, ScriptCommand::Join);
        let host = self.kwbase.require_host(&deploy.name)?;
        self.kwbase.find_running_command(host, "deploy.sh join", &groups).await
    }
}

/// Returns the members of `join` that the script accepts: IPv4 addresses with a port.
fn usable_seeds(host: &KwbaseHost, join: &[Address]) -> Result<Vec<String>, PortError> {
    let mut found: Vec<String> = Vec::new();
    for address in join {
        let is_usable = is_ipv4_with_port(address) && !host.is_own(address);
        if is_usable && !found.iter().any(|seed| seed == address.as_str()) {
            found.push(address.to_string());
        }
    }

    if found.is_empty() {
        let given: Vec<&str> = join.iter().map(Address::as_str).collect();
        let message = format!(
            "deploy.sh join on {}: none of '{}' is the IPv4 address and port of another node, the only form \
             that the script accepts; nothing was started",
            host.name,
            given.join(", ")
        );
        return Err(PortError::new(PortErrorKind::Config, message));
    }
    Ok(found)
}

fn is_ipv4_with_port(address: &Address) -> bool {
    address.host().parse::<Ipv4Addr>().is_ok() && address.port().is_some_and(|port| port != 0)
}

/// Returns the command that runs `join.sh`, our script around `deploy.sh join`.
fn join_argv(
    deploy: &DeployHost,
    kwbase: &KwbaseHost,
    mode: &Mode,
    seeds: Vec<String>,
    deadline: Duration,
) -> Result<Vec<String>, CommandError> {
    let status = own_status_command(kwbase, mode)?;
    let mut seeds = seeds.into_iter();
    let first_seed = seeds.next().unwrap_or_default();

    let mut arguments = vec![
        deploy.install_dir.trim_end_matches('/').to_owned(),
        first_seed,
        word_or_empty(kwbase.secure(), "tls"),
        deploy.ca_dir().to_owned(),
        deploy.root.clone(),
        word_or_empty(deploy.keep_ca_key, "keep"),
        terminal_argument(mode.method),
        output_file(deploy, ScriptCommand::Join),
        deadline.as_secs().to_string(),
        // The script passes this to `eval`. `quote::line` makes that reproduce the argv exactly.
        quote::line(status.argv()),
    ];
    if deploy.all_seeds {
        arguments.extend(seeds);
    }
    Ok(script_argv(JOIN_SCRIPT, arguments))
}

/// Returns the `node status` command with which a host asks its own node.
fn own_status_command(kwbase: &KwbaseHost, mode: &Mode) -> Result<CommandLine, CommandError> {
    match mode.method {
        InstallMethod::Bare => kwbase.node_status(&mode.address(), StatusOptions::default()),
        // Enter the container as `deploy.sh` does, but without a terminal.
        InstallMethod::Container => {
            let exec_prefix = ["docker", "exec", "-i", CONTAINER].map(str::to_owned).to_vec();
            let program = PROGRAM_IN_CONTAINER.to_owned();
            let inside = KwbaseHost { exec_prefix, program, ..kwbase.clone() };
            inside.node_status(&Address::new(compose::ADDRESS), StatusOptions::default())
        }
    }
}

fn explain_failed_join(end: CommandEnd, text: &str) -> String {
    const QUOTED_LOG_LINES: usize = 12;

    let join = JoinOutput::parse(text);

    let mut lines = Vec::new();
    if let Some(code) = join.exit_code {
        lines.push(join.explain_exit(code));
        lines.extend(join.failures.iter().map(|what| with_last_output(what, &join.after_exit)));
    } else {
        lines.push(join.explain_early_end(end));
    }

    if !join.log.is_empty() {
        lines.push(last_lines(&join.log.join("\n"), QUOTED_LOG_LINES));
    }
    lines.join("\n")
}

/// The parsed output of `join.sh`.
#[derive(Default)]
struct JoinOutput<'a> {
    /// The exit code of `deploy.sh`. `None` if `join.sh` did not get that far.
    exit_code: Option<i32>,
    node_died: bool,
    /// The steps of `join.sh` that failed.
    failures: Vec<&'a str>,
    /// The end of the node's log.
    log: Vec<&'a str>,
    /// The output of `deploy.sh` and of the commands before it.
    before_exit: Vec<&'a str>,
    /// The output of the commands that restore the files.
    after_exit: Vec<&'a str>,
}

impl<'a> JoinOutput<'a> {
    /// Separates the reports of `join.sh` from the output of other programs, which it splits where
    /// `deploy.sh` exited.
    fn parse(text: &'a str) -> Self {
        let mut join = Self::default();
        for line in text.lines() {
            match reply::line(line) {
                Some(("exit", code)) if join.exit_code.is_none() => join.exit_code = code.trim().parse().ok(),
                Some(("died", _)) => join.node_died = true,
                Some(("failed", what)) => join.failures.push(what),
                Some(("log", text)) => join.log.push(text),
                Some(_) => {}
                None if join.exit_code.is_none() => join.before_exit.push(line),
                None => join.after_exit.push(line),
            }
        }
        join
    }

    /// Explains a failed join in which `deploy.sh` exited with `code`.
    fn explain_exit(&self, code: i32) -> String {
        let printed = self.before_exit.join("\n");
        match output::judge(ScriptCommand::Join, CommandEnd::Exit(code), &printed) {
            // The node died, so the script's own result is misleading: it was killed, or it checked too
            // early.
            Err(DeployError::NoMarker { .. } | DeployError::NotJoinedYet(_) | DeployError::Start(_))
            | Ok(_)
                if self.node_died =>
            {
                "the unit was started and its process ended; see the logs of the node".to_owned()
            }
            Ok(words) => format!("the script reported '{words}', and the node does not answer"),
            Err(e) => e.to_string(),
        }
    }

    /// Explains why `join.sh` ended without an exit code of `deploy.sh`.
    fn explain_early_end(&self, end: CommandEnd) -> String {
        if !self.failures.is_empty() {
            let what = with_last_output(&self.failures.join("; "), &self.before_exit);
            return format!("deploy.sh join was not run, because {what}; fix that and try again");
        }

        let last = last_output(&self.before_exit);
        if last.is_empty() {
            return format!(
                "deploy.sh join ended early ({end}) and printed nothing; check whether the host restarted or \
                 was out of memory, and try again"
            );
        }
        format!("deploy.sh join ended early ({end}); its last output was: {last}")
    }
}

fn last_output(lines: &[&str]) -> String {
    last_lines(&lines.join("\n"), 3).replace('\n', "; ")
}

fn with_last_output(what: &str, lines: &[&str]) -> String {
    let reason = last_output(lines);
    if reason.is_empty() { what.to_owned() } else { format!("{what}: {reason}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXIT_1: CommandEnd = CommandEnd::Exit(1);

    const NODE_HAS_DIED: &str = "the unit was started and its process ended";

    /// Returns an error as `deploy.sh` prints it: in red, after blanking the line.
    fn error_line(text: &str) -> String {
        format!("{:90}\r\u{1b}[31m [ERROR] 2026-11-27 12:57:07 {text} \u{1b}[0m\n", "")
    }

    /// Our wrapper `join.sh` appends lines to the output of `deploy.sh`: its exit code, `died` if the node's
    /// process has ended, and the node's log.
    #[test]
    fn the_death_of_the_node_explains_a_failed_join_whatever_deploy_sh_printed() {
        let died_after = |error| error_line(error) + "kwdb-scale exit 1\nkwdb-scale died\n";
        let died_and_deploy_sh_was_killed = "Terminated
kwdb-scale exit 143
kwdb-scale died
kwdb-scale log no such flag
";

        for text in [
            died_after("Join to cluster failed. For more information, check kwbase's log."),
            died_after("Start KaiwuDB failed."),
            died_and_deploy_sh_was_killed.to_owned(),
        ] {
            let explanation = explain_failed_join(EXIT_1, &text);
            assert!(explanation.contains(NODE_HAS_DIED), "{explanation}");
            assert!(!explanation.contains("the node runs"), "{explanation}");
        }
    }

    #[test]
    fn a_join_that_fails_before_the_node_starts_is_explained_by_the_error_of_deploy_sh() {
        let log_denied = "/opt/k/utils/kaiwudb_log.sh: line 77: /opt/k/log/2026-11-27: Permission denied\n";

        for (text, expected) in [
            (log_denied, "could not write to its log /opt/k/log/2026-11-27"),
            (&error_line("Join failed: tar: x"), "the certificates could not be made: tar: x"),
            ("bash: no such thing\n", "bash: no such thing"),
        ] {
            // Our wrapper `join.sh` adds the exit code of `deploy.sh` to its output.
            let explanation = explain_failed_join(EXIT_1, &format!("{text}kwdb-scale exit 1\n"));
            assert!(explanation.contains(expected), "{explanation}");
            assert!(!explanation.contains(NODE_HAS_DIED), "{explanation}");
        }
    }

    #[test]
    fn a_killed_join_is_explained_by_its_signal_and_its_last_output() {
        let killed = CommandEnd::Signal(9);

        let explanation = explain_failed_join(killed, "");
        let expected = "ended early (signal 9) and printed nothing; check whether the host restarted";
        assert!(explanation.contains(expected), "{explanation}");

        let explanation = explain_failed_join(killed, "sh: fork: no memory\n");
        let expected = "ended early (signal 9); its last output was: sh: fork: no memory";
        assert!(explanation.contains(expected), "{explanation}");
    }

    /// Our wrapper `join.sh` reports a failure of its own as `kwdb-scale failed`.
    #[test]
    fn a_failed_backup_before_the_join_is_reported_with_its_cause() {
        let preparation_failed = CommandEnd::Exit(96);
        let output = "cp: no space left
kwdb-scale failed x could not be kept aside
";

        let explanation = explain_failed_join(preparation_failed, output);
        let expected = "was not run, because x could not be kept aside: cp: no space left; fix that";
        assert!(explanation.contains(expected), "{explanation}");
    }

    #[test]
    fn a_failed_restore_after_a_failed_join_is_reported_with_its_own_cause() {
        // `deploy.sh` fails in tar, and then our wrapper `join.sh` fails in cp.
        let output = "tar: x
kwdb-scale exit 2
cp: read-only
kwdb-scale failed the unit could not be put back
";

        let explanation = explain_failed_join(EXIT_1, output);
        let expected = "\nthe unit could not be put back: cp: read-only";
        assert!(explanation.contains(expected), "{explanation}");
    }

    /// Runs `join.sh` in a temporary tree without systemd. `deploy` is the body of a fake `deploy.sh`.
    ///
    /// `change` edits the tree first. Returns the explanation of the failure.
    fn run_join(deploy: &str, change: impl FnOnce(&std::path::Path)) -> String {
        use std::fs;

        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        for path in ["bin", "etc/systemd/system", "etc/kaiwudb/info", "etc/kaiwudb/certs"] {
            fs::create_dir_all(at(path)).unwrap();
        }
        for path in ["etc/systemd/system/kaiwudb.service", "etc/kaiwudb/info/MODE"] {
            fs::write(at(path), "bare\n").unwrap();
        }

        let sudo = r#"shift; exec "$@""#;
        for (path, text) in
            [("bin/sudo", sudo), ("bin/systemctl", ""), ("bin/journalctl", ""), ("deploy.sh", deploy)]
        {
            crate::testing::programs::write_program(&at(path), &format!("#!/bin/sh\n{text}\n")).unwrap();
        }
        change(dir.path());

        let home = dir.path().to_str().unwrap();
        let output = at("out").to_str().unwrap().to_owned();
        let arguments = [
            home,             // The install directory.
            "10.0.0.1:26257", // The member to join.
            "",               // No TLS.
            home,             // The directory of the archive.
            home,             // The root of the tree.
            "",               // The CA's key is not kept.
            "",               // No terminal.
            &output,          // The output file,
            "60",             // and for how many seconds it is read.
            "false",          // The status command: the node never answers.
        ];
        let argv = script_argv(JOIN_SCRIPT, arguments.map(str::to_owned));
        let path = format!("{home}/bin:{}", std::env::var("PATH").unwrap());

        let file = fs::File::create(&output).unwrap();
        let mut command = std::process::Command::new(&argv[0]);
        command.args(&argv[1..]).env("PATH", path).env("LC_ALL", "C");
        let ended = command.stdout(file.try_clone().unwrap()).stderr(file).status().unwrap();
        explain_failed_join(CommandEnd::Exit(ended.code().unwrap()), &fs::read_to_string(output).unwrap())
    }

    #[test]
    #[ignore = "slow"]
    fn the_join_script_reports_the_output_and_exit_code_of_a_failed_deploy_sh() {
        // The last line has no line break, as after a prompt on a terminal.
        let failing_deploy_sh = "printf 'out of luck'; exit 3";
        let report = run_join(failing_deploy_sh, |_intact_installation| {});
        assert!(report.contains("out of luck") && report.contains("exit code 3"), "{report}");
    }

    #[test]
    fn deploy_sh_is_not_run_if_the_installers_mode_file_is_missing() {
        let empty_deploy_sh = "";
        let report =
            run_join(empty_deploy_sh, |dir| std::fs::remove_file(dir.join("etc/kaiwudb/info/MODE")).unwrap());
        assert!(report.contains("was not run, because") && report.contains("No such file"), "{report}");
    }

    #[test]
    fn a_join_fails_if_the_backup_of_an_earlier_join_cannot_be_restored() {
        let empty_deploy_sh = "";
        // The backup of an earlier join is marked as complete, but has no files.
        let report = run_join(empty_deploy_sh, |dir| {
            std::fs::create_dir(dir.join("etc/kaiwudb/before-join")).unwrap();
            std::fs::write(dir.join("etc/kaiwudb/before-join/complete"), "").unwrap();
        });
        let backup_was_not_restored = "what an earlier join kept in";
        assert!(report.contains(backup_was_not_restored), "{report}");
        assert!(report.contains("No such file"), "{report}");
    }
}
