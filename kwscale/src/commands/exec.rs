//! `exec`: runs a script or command on every host, or copies a file to them. Connections stay open between
//! rounds.

use std::path::{Path, PathBuf};
use std::string::FromUtf8Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::stream;
use futures_util::{Stream, StreamExt as _};
use kwdb_scale::{ClusterBuilder, Error};
use kwdb_scale_core::ports::{Command, CommandOutput, HostTransport, PortError, PortErrorKind};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_core::topology::HostName;
use kwdb_scale_ssh::{Agent, HostKeyPolicy, KeyFile, SshFault, SshHost, SshLimits, SshTransport};
use serde_json::json;

use super::hosts_file::{self, Target};
use crate::cli::{ExecArgs, Global};
use crate::failure::{Exit, Failure};
use crate::signals::StopSignals;
use crate::terminal::Ui;

/// The environment variable with the passphrase of a key file. It is not an option, because other users can
/// read command lines.
const PASSPHRASE: &str = "KWSCALE_KEY_PASSPHRASE";
/// Deadline for the hosts to confirm that interrupted commands have ended. The transports time out sooner,
/// unless a connection is stuck.
const TERMINATION_DEADLINE: Duration = Duration::from_secs(30);
/// Limit for each of a command's standard output and standard error, per host. The output of all hosts may be
/// in memory at once.
const OUTPUT_MIB: usize = 4;
/// Maximum size of a script or file. One copy of it is held in memory.
const MAX_INPUT_BYTES: u64 = 256 << 20;
/// A longer script goes to the host's shell on standard input instead of as an argument. Linux limits an
/// argument to 128 KiB, and each quote takes four bytes once escaped.
const LONGEST_INLINE_SCRIPT: usize = 24 << 10;

/// The task for every host.
enum Work {
    Run(Command),
    Put { content: Vec<u8>, path: String, mode: u32 },
}

/// The result of one round on one host.
struct Outcome {
    host: HostName,
    result: Result<Option<CommandOutput>, PortError>,
    took: Duration,
}

/// Runs `kwscale exec`: repeats the requested work `--rounds` times on every host, and prints each outcome as
/// it arrives. Returns the highest exit code, or `Exit::Failed` after a signal such as Ctrl-C.
pub(crate) async fn exec(ui: &Ui, global: &Global, args: &ExecArgs) -> Result<Exit, Failure> {
    let work = work_from_args(args)?;
    let (fleet, hosts) = transport_and_hosts(global, args).await?;
    let json = args.json || ui.json();
    let total = hosts.len();
    let mut worst = Exit::Done;
    let mut failed = std::collections::BTreeSet::new();

    // This counts the hosts whose remaining rounds were skipped.
    let mut lost = 0_usize;
    let mut signals = StopSignals::watch()?;
    let mut under_way = stream::iter(hosts)
        .map(|host| Box::pin(rounds(fleet.as_ref(), host, &work, args.rounds)))
        .flatten_unordered(args.at_once);
    loop {
        let (round, outcome) = tokio::select! {
            next = under_way.next() => match next {
                Some(outcome) => outcome,
                None => break,
            },
            _ = signals.next() => {
                drop(under_way);
                wait_for_ends(ui, fleet.as_ref(), signals).await;
                return Ok(Exit::Failed);
            }
        };
        let exit = outcome.exit();
        if exit != Exit::Done {
            failed.insert(outcome.host.clone());
            if exit as u8 > worst as u8 {
                worst = exit;
            }
        }
        let skips_rounds = outcome.ends_rounds() && round < args.rounds;
        if skips_rounds {
            lost += 1;
        }
        if json { ui.print(outcome.json(round)) } else { outcome.print(ui) }
    }
    if lost > 0 {
        ui.say(format_args!("kwscale: no further rounds on {lost} of {total} hosts"));
    }
    if !failed.is_empty() {
        ui.say(format_args!("kwscale: failed on {} of {total} hosts", failed.len()));
    }
    Ok(worst)
}

/// Waits until the transport has ended the cancelled commands, and warns if some may still be running.
async fn wait_for_ends(ui: &Ui, fleet: &dyn HostTransport, mut signals: StopSignals) {
    ui.say("kwscale: interrupted; ending the commands (interrupt again to exit at once)");
    let idle = tokio::select! {
        idle = tokio::time::timeout(TERMINATION_DEADLINE, fleet.wait_idle()) => idle.ok(),
        _ = signals.next() => None,
    };
    match idle {
        Some(Ok(())) => {}
        Some(Err(error)) => ui.say(format_args!("kwscale: {error}")),
        None => ui.say("kwscale: commands may still run: end them on the hosts, or wait for their deadline"),
    }
}

/// Runs the rounds of one host in sequence, independently of other hosts. Stops after a failure to connect or
/// log in, because each further round would fail the same way, possibly only at its deadline.
fn rounds<'a>(
    fleet: &'a dyn HostTransport,
    host: HostName,
    work: &'a Work,
    rounds: u32,
) -> impl Stream<Item = (u32, Outcome)> + 'a {
    stream::unfold(1, move |round| {
        let host = host.clone();
        async move {
            if round > rounds {
                return None;
            }
            let outcome = run_round(fleet, host, work).await;

            // To stop early, count all rounds as done.
            let last_done = if outcome.ends_rounds() { rounds } else { round };
            Some(((round, outcome), last_done + 1))
        }
    })
}

async fn run_round(fleet: &dyn HostTransport, host: HostName, work: &Work) -> Outcome {
    let begun = Instant::now();
    let result = match work {
        Work::Run(command) => fleet.run(&host, command).await.map(Some),
        Work::Put { content, path, mode } => fleet.put(&host, path, content, *mode).await.map(|()| None),
    };
    Outcome { host, result, took: begun.elapsed() }
}

impl Outcome {
    /// Returns the exit code: 1 if the command failed or its output was truncated, 2 if the local key is
    /// missing or unusable, and 3 if connecting or logging in failed.
    fn exit(&self) -> Exit {
        use PortErrorKind as Kind;
        match &self.result {
            Ok(Some(output)) if exceeded_output_limit(output) => Exit::Failed,
            // A successful `--put` has no output.
            Ok(output) if output.as_ref().is_none_or(|o| o.end.success()) => Exit::Done,
            Ok(_) => Exit::Failed,
            Err(e) => match e.kind() {
                Kind::Unreachable | Kind::Authentication | Kind::ConnectionLost | Kind::Unsupported => {
                    Exit::Refused
                }
                Kind::Config => Exit::Usage,
                _ => Exit::Failed,
            },
        }
    }

    /// Returns `true` if further rounds would fail in the same way.
    fn ends_rounds(&self) -> bool {
        matches!(self.exit(), Exit::Refused | Exit::Usage)
    }

    /// Returns `true` if the command printed anything.
    fn printed(&self) -> bool {
        matches!(&self.result, Ok(Some(output)) if !output.stdout.is_empty() || !output.stderr.is_empty())
    }

    /// Returns one line with the error and its remedy, or `None` after a success. `above` is `true` if the
    /// command's output is printed above that line.
    fn failure(&self, above: bool) -> Option<String> {
        use PortErrorKind as Kind;
        let (why, cure) = match &self.result {
            Ok(Some(output)) if !output.end.success() => {
                let why = output.end.to_string();
                if !above {
                    return Some(escape_controls(&why));
                }
                (why, "read what it printed above")
            }
            Ok(Some(output)) if exceeded_output_limit(output) => (
                format!("its output was cut at {OUTPUT_MIB} MiB"),
                "reduce its output, or redirect it to a file on the host",
            ),
            Ok(_) => return None,
            Err(e) => {
                let why = e.chain();
                let cure = match e.kind() {
                    Kind::Unreachable => "check that the host is up and that its SSH server listens there",
                    Kind::Config if SshFault::of(e) == Some(SshFault::Passphrase) => {
                        "set KWSCALE_KEY_PASSPHRASE for an encrypted key given with --key; otherwise add the \
                         key to an agent"
                    }
                    // These errors already include their remedy.
                    Kind::Authentication | Kind::Config | Kind::Unsupported => {
                        return Some(escape_controls(&why));
                    }
                    Kind::ConnectionLost => "it may have completed: check the host before trying again",
                    Kind::Deadline => "give a longer --deadline, or a command that terminates",
                    Kind::NotFound => "create or install it there, or name another",
                    Kind::Denied => "grant that user permission on the host, or use another user",
                    _ => "fix the reported problem",
                };
                (why, cure)
            }
        };
        Some(escape_controls(&format!("{why}; cure: {cure}")))
    }

    /// Prints the output and the error, with the host's name on every line.
    fn print(&self, ui: &Ui) {
        let host = &self.host;
        let prefixed = |text: &str| {
            let lines =
                text.split_terminator('\n').map(|line| format!("{host}: {}\n", escape_controls(line)));
            lines.collect::<String>()
        };
        if let Ok(Some(output)) = &self.result {
            if !output.stdout.is_empty() {
                ui.print(prefixed(&output.stdout));
            }
            if !output.stderr.is_empty() {
                ui.say(prefixed(&output.stderr).trim_end_matches('\n'));
            }
            if exceeded_output_limit(output) && !output.end.success() {
                ui.say(format_args!("{host}: its output was cut at {OUTPUT_MIB} MiB"));
            } else if output.truncated && !exceeded_output_limit(output) {
                ui.say(format_args!(
                    "{host}: the command ended, but something that it started holds its output open: what that prints is not shown"
                ));
            }
        }
        if let Some(failure) = self.failure(self.printed()) {
            ui.say(format_args!("kwscale: {host}: {failure}"));
        }
    }

    /// Returns the JSON line for one round on one host.
    fn json(&self, round: u32) -> serde_json::Value {
        let mut object = json!({
            "schema": "kwscale.exec/v1",
            "host": self.host.as_str(),
            "round": round,
            "exit": self.exit() as u8,
            "seconds": self.took.as_secs_f64(),
        });
        let Some(map) = object.as_object_mut() else { return object };
        if let Ok(Some(output)) = &self.result {
            map.insert("end".to_owned(), output.end.to_string().into());
            map.insert("stdout".to_owned(), output.stdout.clone().into());
            map.insert("stderr".to_owned(), output.stderr.clone().into());
            map.insert("truncated".to_owned(), output.truncated.into());
        }
        let is_output_above = false;
        if let Some(failure) = self.failure(is_output_above) {
            map.insert("message".to_owned(), failure.into());
        }
        object
    }
}

/// Returns `true` if the output exceeded the limit. `truncated` is also set if the output was still open when
/// the command ended, as when it started a daemon. That is not a failure.
fn exceeded_output_limit(output: &CommandOutput) -> bool {
    // Replacing invalid UTF-8 never shortens the output, so its length can be compared with the limit.
    output.truncated && output.stdout.len().max(output.stderr.len()) >= OUTPUT_MIB << 20
}

/// Escapes control characters other than tabs, so that a line cannot manipulate the terminal.
fn escape_controls(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for c in text.strip_suffix('\r').unwrap_or(text).chars() {
        match c {
            '\t' => plain.push(c),
            c if c.is_control() => plain.extend(c.escape_default()),
            c => plain.push(c),
        }
    }
    plain
}

/// Returns what to do on each host: run `--script`, upload `--put`, or run `--command`. Local files are read
/// here, so that their errors are reported before any host is contacted.
fn work_from_args(args: &ExecArgs) -> Result<Work, Failure> {
    let deadline = Duration::try_from(args.deadline)
        .map_err(|_| Failure::usage(format!("--deadline {:#} is not a positive duration", args.deadline)))?;
    let command = |argv: &[&str]| {
        let command = Command::new(argv.iter().copied()).deadline(deadline);
        Command { output_cap: OUTPUT_MIB << 20, ..command }
    };
    if let Some(script) = &args.script {
        let script = read_to_limit("the script", script)?;

        // A short text is passed as an argument, with "sh" as its `$0`. Any other script goes to standard
        // input.
        return Ok(Work::Run(match String::from_utf8(script) {
            Ok(text) if text.len() <= LONGEST_INLINE_SCRIPT && !text.contains('\0') => {
                command(&["sh", "-c", &text, "sh"])
            }
            other => {
                let stdin = Some(other.map_or_else(FromUtf8Error::into_bytes, String::into_bytes));
                Command { stdin, ..command(&["sh", "-s"]) }
            }
        }));
    }
    if let Some(file) = &args.put {
        let (content, mode) = read_with_mode("the file", file)?;
        let path = args.to.clone().unwrap_or_default();
        // A relative path would depend on the login directory, which is different with sudo.
        if !path.starts_with('/') || path.ends_with('/') || path.contains('\0') {
            return Err(Failure::usage(format!(
                "--to '{}' is not the absolute path of a file: write its full path on the hosts, starting with /",
                path.escape_default()
            )));
        }
        return Ok(Work::Put { content, path, mode });
    }
    match args.command.first() {
        Some(program) if !program.is_empty() && !program.starts_with('-') => {
            let words: Vec<&str> = args.command.iter().map(String::as_str).collect();
            Ok(Work::Run(command(&words)))
        }
        program => Err(Failure::usage(format!(
            "--command '{}' does not begin with a program: write its name, then its arguments",
            program.map(|p| p.escape_default().to_string()).unwrap_or_default()
        ))),
    }
}

/// Returns the content and the permission bits of a local file.
fn read_with_mode(what: &str, path: &Path) -> Result<(Vec<u8>, u32), Failure> {
    use std::os::unix::fs::PermissionsExt as _;
    let shown = path.display();
    let found = std::fs::metadata(path).map_err(|e| Failure::unreadable(what, path, &e))?;

    // A directory passes here, because reading it fails with a clearer error.
    if !found.is_file() && !found.is_dir() {
        return Err(Failure::usage(format!("{what} {shown} is not a regular file: name one")));
    }
    Ok((read_to_limit(what, path)?, found.permissions().mode() & 0o777))
}

/// Reads a file, pipe or terminal to its end, and fails if it has more than `MAX_INPUT_BYTES`. `what` names
/// it in errors, such as "the script". A pipe blocks until its writer closes it. Ctrl-C still works
/// meanwhile, because the signal handlers are installed later.
fn read_to_limit(what: &str, path: &Path) -> Result<Vec<u8>, Failure> {
    use std::io::Read as _;
    let mut content = Vec::new();
    let reading = std::fs::File::open(path).and_then(|file| {
        let size = file.metadata()?.len();
        if size <= MAX_INPUT_BYTES {
            // Read one byte more than the limit, to detect input that exceeds it.
            file.take(MAX_INPUT_BYTES + 1).read_to_end(&mut content)?;
        }
        Ok(size)
    });
    let size = reading.map_err(|e| Failure::unreadable(what, path, &e))?;
    if size > MAX_INPUT_BYTES || content.len() as u64 > MAX_INPUT_BYTES {
        let shown = path.display();
        return Err(Failure::usage(format!(
            "{what} {shown} has more than {MAX_INPUT_BYTES} bytes: use a smaller one"
        )));
    }
    Ok(content)
}

/// Returns the transport, and the hosts of `--hosts-file` or else of `cluster.toml`, in file order.
async fn transport_and_hosts(
    global: &Global,
    args: &ExecArgs,
) -> Result<(Arc<dyn HostTransport>, Vec<HostName>), Failure> {
    let Some(file) = &args.hosts_file else {
        // A file of hosts helps if the configuration is missing or invalid, but not if SSH itself fails.
        let suggest_hosts_file = |e: Error| {
            let is_ssh_error =
                matches!(&e, Error::Port { error, .. } if error.kind() != PortErrorKind::NotFound);
            let mut failure = Failure::from(e);
            if !is_ssh_error {
                failure.message.push_str("\n  or name a file of hosts with --hosts-file");
            }
            failure
        };
        let builder = ClusterBuilder::read(&global.cluster).map_err(suggest_hosts_file)?;
        let names = builder.spec().host.iter().filter_map(|host| host.name.clone()).collect();
        return Ok((builder.build_transport().await.map_err(suggest_hosts_file)?, names));
    };
    let targets = hosts_file::read(file)?;
    let user = user(args)?;
    let host_keys = host_keys(&args.known_hosts)?;
    let host = |target: &Target| {
        let port = target.port.or(args.port).unwrap_or(22);
        let host = SshHost::new(&target.host, &user, host_keys.clone()).port(port);
        match &args.key {
            Some(key) => host.login(key_file(key)),
            None => host.login(Agent::from_env()),
        }
    };
    if let Some(key) = &args.key {
        must_be_readable("the key file", key)?;
    } else if std::env::var_os("SSH_AUTH_SOCK").is_none() {
        return Err(Failure::usage("no way to log in: give --key FILE, or start an SSH agent"));
    }
    let names: Vec<HostName> = targets.iter().map(Target::name).collect();
    let hosts: Vec<(HostName, SshHost)> = names.iter().cloned().zip(targets.iter().map(host)).collect();
    let mut limits = SshLimits::default();
    limits.handshakes = limits.handshakes.min(args.at_once);
    let transport = SshTransport::with_limits(hosts, limits).map_err(|e| Failure::usage(e.chain()))?;
    Ok((Arc::new(transport), names))
}

fn user(args: &ExecArgs) -> Result<String, Failure> {
    let own = || ["LOGNAME", "USER"].iter().find_map(|name| std::env::var(name).ok());
    let user = args.user.clone().or_else(own).filter(|user| !user.is_empty());
    user.ok_or_else(|| Failure::usage("the user to log in as is not known: give --user NAME"))
}

/// Returns the SSH key at `path`. If they exist, adds the certificate `PATH-cert.pub`, and the passphrase
/// from the environment.
fn key_file(path: &Path) -> KeyFile {
    let mut certificate_path = path.as_os_str().to_owned();
    certificate_path.push("-cert.pub");
    let key = if Path::new(&certificate_path).is_file() {
        KeyFile::new(path).certificate(certificate_path)
    } else {
        KeyFile::new(path)
    };
    match std::env::var(PASSPHRASE) {
        Ok(passphrase) if !passphrase.is_empty() => key.passphrase(Secret::new(passphrase)),
        _ => key,
    }
}

/// Returns the policy that checks host keys against the given `known_hosts` files, or else the default ones.
fn host_keys(files: &[PathBuf]) -> Result<HostKeyPolicy, Failure> {
    for file in files {
        must_be_readable("the known_hosts file", file)?;
    }
    Ok(if files.is_empty() {
        HostKeyPolicy::default_files()
    } else {
        HostKeyPolicy::Strict { files: files.to_vec() }
    })
}

/// Checks that a file is readable, because otherwise every host would fail. Rejects pipes, because the file
/// is read again for each connection.
fn must_be_readable(what: &str, path: &Path) -> Result<(), Failure> {
    use std::os::unix::fs::FileTypeExt as _;
    let shown = path.display();
    // Check the type first, because opening a named pipe blocks until it has a writer.
    let kind = std::fs::metadata(path).map_err(|e| Failure::unreadable(what, path, &e))?.file_type();
    if kind.is_dir() {
        return Err(Failure::usage(format!("{what} {shown} is a directory: name the file")));
    }

    // A character device is allowed, for `/dev/null`.
    if !kind.is_file() && !kind.is_char_device() {
        return Err(Failure::usage(format!(
            "{what} {shown} is a pipe or a socket, and it is read for every connection: write it to a file"
        )));
    }
    std::fs::File::open(path).map(drop).map_err(|e| Failure::unreadable(what, path, &e))
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::ports::CommandEnd;

    use super::*;

    /// The argument of `Outcome::failure` if the command's output is printed above the error.
    const BELOW_OUTPUT: bool = true;

    fn outcome_of(result: Result<Option<CommandOutput>, PortError>) -> Outcome {
        Outcome { host: "h".into(), result, took: Duration::from_millis(1500) }
    }

    fn write_in_background(
        pipe: std::path::PathBuf,
        line: &'static [u8],
        times: usize,
    ) -> std::thread::JoinHandle<()> {
        use std::io::Write as _;

        std::thread::spawn(move || {
            let mut pipe = std::fs::OpenOptions::new().write(true).open(pipe).unwrap();
            for _ in 0..times {
                pipe.write_all(line).unwrap();
            }
        })
    }

    /// Returns the outcome of a command that has printed `out`.
    fn ended(end: CommandEnd) -> Outcome {
        let stdout = "out\n".to_owned();
        let stderr = String::new();
        outcome_of(Ok(Some(CommandOutput { end, stdout, stderr, truncated: false })))
    }

    /// `Exit::Failed` is code 1, and `Exit::Refused` is code 3.
    #[test]
    fn exit_code_is_1_for_a_failed_command_and_3_for_a_failed_login() {
        assert_eq!(ended(CommandEnd::Exit(0)).exit(), Exit::Done);
        assert_eq!(ended(CommandEnd::Exit(3)).exit(), Exit::Failed);
        assert_eq!(ended(CommandEnd::Signal(9)).exit(), Exit::Failed);

        let error = |kind| outcome_of(Err(PortError::new(kind, "why")));
        assert_eq!(error(PortErrorKind::Deadline).exit(), Exit::Failed);
        assert_eq!(error(PortErrorKind::Authentication).exit(), Exit::Refused);

        // The error's message, here "why", gets a remedy on the same line.
        let failure = error(PortErrorKind::Unreachable).failure(BELOW_OUTPUT).unwrap();
        assert!(failure.starts_with("why; cure: "), "{failure}");
        assert!(!failure.contains('\n'), "{failure}");

        // These errors already include their remedy.
        for kind in [PortErrorKind::Authentication, PortErrorKind::Config, PortErrorKind::Unsupported] {
            assert_eq!(error(kind).failure(BELOW_OUTPUT).unwrap(), "why");
        }
    }

    #[test]
    fn unreadable_files_are_usage_errors_with_advice() {
        let none = Path::new("/nonexistent/file");
        let cases = [
            read_to_limit("the script", none).err(),
            read_with_mode("the file", none).err(),
            must_be_readable("the key file", none).err(),
            host_keys(&[none.to_owned()]).err(),
            hosts_file::read(none).err(),
        ];
        for failure in cases {
            let failure = failure.unwrap();
            assert_eq!(failure.exit, Exit::Usage);
            let text = failure.to_string();
            assert!(text.contains("/nonexistent/file cannot be read"), "{text}");
            let start_of_advice = "; name a file";
            assert!(text.contains(start_of_advice), "{text}");
        }
    }

    #[test]
    fn command_fails_if_its_output_is_too_long_but_not_if_a_child_keeps_the_pipe_open() {
        const TRUNCATED: bool = true;
        const COMPLETE: bool = false;
        let printed = |end, length, truncated| {
            let stdout = "x".repeat(length);
            let stderr = String::new();
            outcome_of(Ok(Some(CommandOutput { end, stdout, stderr, truncated })))
        };
        let cap = OUTPUT_MIB << 20;
        let success = CommandEnd::Exit(0);
        let round = 1;

        let too_long = printed(success, cap, TRUNCATED);
        assert_eq!(too_long.exit(), Exit::Failed);
        assert_eq!(too_long.json(round)["truncated"], true);
        let failure = too_long.failure(BELOW_OUTPUT).unwrap();
        assert!(failure.starts_with("its output was cut at 4 MiB; cure: "), "{failure}");

        // The command's own failure takes precedence over the truncation.
        let failure = printed(CommandEnd::Exit(7), cap, TRUNCATED).failure(BELOW_OUTPUT).unwrap();
        assert!(failure.starts_with("exit code 7"), "{failure}");

        // Truncation below the limit means that a child has kept the pipe open.
        let pipe_kept_open = printed(success, cap - 1, TRUNCATED);
        assert_eq!(pipe_kept_open.exit(), Exit::Done);
        assert_eq!(pipe_kept_open.failure(BELOW_OUTPUT), None);

        let just_fits = printed(success, cap, COMPLETE);
        assert_eq!(just_fits.exit(), Exit::Done);
    }

    #[test]
    fn only_the_script_may_be_read_from_a_pipe() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = dir.path().join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());

        // More than the pipe's buffer holds.
        let lines = 30_000;
        let writer = write_in_background(pipe.clone(), b"true\n", lines);
        assert!(read_to_limit("the script", &pipe).unwrap() == b"true\n".repeat(lines));
        writer.join().unwrap();

        let failure = read_with_mode("the file", &pipe).unwrap_err().to_string();
        assert!(failure.contains("pipe is not a regular file"), "{failure}");
        for what in ["the key file", "the known_hosts file"] {
            let failure = must_be_readable(what, &pipe).unwrap_err();
            assert_eq!(failure.exit, Exit::Usage);
            assert!(failure.to_string().contains("write it to a file"), "{failure}");
        }

        // `/dev/null` is no regular file either, but is allowed as an empty one.
        assert!(must_be_readable("the known_hosts file", Path::new("/dev/null")).is_ok());

        // Even the script must have an end, and must not be a directory.
        let failure = read_to_limit("the script", Path::new("/dev/zero")).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.to_string().contains("/dev/zero has more than"), "{failure}");
        for read in
            [read_to_limit("the script", dir.path()).err(), read_with_mode("the file", dir.path()).err()]
        {
            let failure = read.unwrap().to_string();
            // This matches both "Is a directory" and "is a directory".
            assert!(failure.contains("s a directory"), "{failure}");
        }
    }

    #[test]
    fn put_requires_an_absolute_destination_path() {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            args: ExecArgs,
        }
        let existing_file = format!("{}/src/commands/exec.rs", env!("CARGO_MANIFEST_DIR"));
        let failure_for = |path: &str| {
            let line = ["exec", "--put", &existing_file, &format!("--to={path}")];
            work_from_args(&<Line as clap::Parser>::try_parse_from(line).unwrap().args).err()
        };
        assert!(failure_for("/srv/f").is_none());
        for path in ["srv/f", "f", "./f", "~/f", "-f", "", "/srv/"] {
            let failure = failure_for(path).unwrap_or_else(|| panic!("{path} was taken"));
            assert_eq!(failure.exit, Exit::Usage, "{path}");
            let said = format!("--to '{path}' is not the absolute path of a file");
            assert!(failure.to_string().contains(&said), "{failure}");
        }
    }

    #[test]
    fn error_refers_to_the_commands_output_only_if_there_is_any() {
        // This command has printed one line.
        let mut outcome = ended(CommandEnd::Exit(3));
        assert!(outcome.printed());
        assert_eq!(outcome.failure(BELOW_OUTPUT).unwrap(), "exit code 3; cure: read what it printed above");
        if let Ok(Some(output)) = &mut outcome.result {
            output.stdout.clear();
        }
        assert!(!outcome.printed());
        assert_eq!(outcome.failure(outcome.printed()).unwrap(), "exit code 3");
    }

    #[test]
    fn escapes_control_characters_in_host_output() {
        assert_eq!(escape_controls("a\tb\r"), "a\tb", "a tab stays, and a final CR is dropped");
        assert_eq!(escape_controls("\u{1b}[2Jx\ry\u{7f}\u{9b}"), "\\u{1b}[2Jx\\ry\\u{7f}\\u{9b}");
    }

    #[test]
    fn json_has_the_round_the_exit_status_and_the_raw_output() {
        // The command has printed "out".
        let round = 2;
        let object = ended(CommandEnd::Exit(3)).json(round);
        assert_eq!(object["round"], 2);
        assert_eq!(object["end"], "exit code 3");
        assert_eq!(object["stdout"], "out\n");

        // Unlike the message on a terminal, this one does not refer to output above it.
        assert_eq!(object["message"], "exit code 3");
        assert!(!object.to_string().contains('\n'), "each object is one line");
    }
}
