//! `exec`: runs a script or command on every host, or copies a file to them. Connections stay open between
//! rounds.

mod hosts_file;
mod login;
mod work;

pub(crate) use self::login::PASSPHRASE_VARIABLE;
use std::time::{Duration, Instant};

use futures_util::{Stream, StreamExt as _, stream};
use kwdb_scale::HostName;
use kwdb_scale::core::ports::HostTransport;
use login::transport_and_hosts;
use work::{Work, work_from_args};

use crate::cli::{ExecArgs, Global};
use crate::failure::{Exit, Failure};
use crate::screen::exec_output::HostResult;
use crate::signals::StopSignals;
use crate::terminal::Ui;

/// Deadline for the hosts to confirm that interrupted commands have ended. The transports time out sooner,
/// unless a connection is stuck.
const TERMINATION_DEADLINE: Duration = Duration::from_secs(30);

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
) -> impl Stream<Item = (u32, HostResult)> + 'a {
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

async fn run_round(fleet: &dyn HostTransport, host: HostName, work: &Work) -> HostResult {
    let begun = Instant::now();
    let result = match work {
        Work::Run(command) => fleet.run(&host, command).await.map(Some),
        Work::Put { content, path, mode } => fleet.put(&host, path, content, *mode).await.map(|()| None),
    };
    HostResult { host, result, took: begun.elapsed() }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::login::{host_keys, must_be_readable};
    use super::work::{read_to_limit, read_with_mode};
    use super::*;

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

    #[test]
    fn each_kind_of_missing_input_file_is_a_usage_error_with_advice() {
        let missing = Path::new("/nonexistent/file");
        let failures = [
            read_to_limit("the script", missing).err(),
            read_with_mode("the file", missing).err(),
            must_be_readable("the key file", missing).err(),
            host_keys(&[missing.to_owned()]).err(),
            hosts_file::read(missing).err(),
        ];
        for failure in failures {
            let failure = failure.unwrap();
            assert_eq!(failure.exit, Exit::Usage);
            let text = failure.to_string();
            assert!(text.contains("/nonexistent/file cannot be read"), "{text}");
            let start_of_advice = "; name a file";
            assert!(text.contains(start_of_advice), "{text}");
        }
    }

    fn create_pipe_in(dir: &Path) -> std::path::PathBuf {
        let pipe = dir.join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        pipe
    }

    #[test]
    fn script_may_be_read_from_a_pipe() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = create_pipe_in(dir.path());

        // More than the pipe's buffer holds.
        let lines = 30_000;
        let writer = write_in_background(pipe.clone(), b"true\n", lines);
        assert!(read_to_limit("the script", &pipe).unwrap() == b"true\n".repeat(lines));
        writer.join().unwrap();
    }

    #[test]
    fn file_to_copy_must_not_be_a_pipe() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = create_pipe_in(dir.path());

        let failure = read_with_mode("the file", &pipe).unwrap_err().to_string();
        assert!(failure.contains("pipe is not a regular file"), "{failure}");
    }

    #[test]
    fn key_and_known_hosts_files_must_not_be_pipes() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = create_pipe_in(dir.path());

        for what in ["the key file", "the known_hosts file"] {
            let failure = must_be_readable(what, &pipe).unwrap_err();
            assert_eq!(failure.exit, Exit::Usage);
            assert!(failure.to_string().contains("write it to a file"), "{failure}");
        }
    }

    #[test]
    fn dev_null_is_accepted_as_an_empty_known_hosts_file() {
        assert!(must_be_readable("the known_hosts file", Path::new("/dev/null")).is_ok());
    }

    #[test]
    fn endless_script_is_a_usage_error() {
        let failure = read_to_limit("the script", Path::new("/dev/zero")).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.to_string().contains("larger than the limit of 256 MiB"), "{failure}");
    }

    #[test]
    fn directory_is_rejected_as_a_script_or_a_file_to_copy() {
        let dir = tempfile::tempdir().unwrap();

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

        let existing_file = format!("{}/Cargo.toml", env!("CARGO_MANIFEST_DIR"));
        let failure_for = |path: &str| {
            let line = ["exec", "--put", &existing_file, &format!("--to={path}")];
            work_from_args(&<Line as clap::Parser>::try_parse_from(line).unwrap().args).err()
        };

        assert!(failure_for("/srv/f").is_none());
        for path in ["srv/f", "f", "./f", "~/f", "-f", "", "/srv/"] {
            let failure = failure_for(path).unwrap_or_else(|| panic!("{path} was accepted"));
            assert_eq!(failure.exit, Exit::Usage, "{path}");
            let expected = format!("--to '{path}' is not the absolute path of a file");
            assert!(failure.to_string().contains(&expected), "{failure}");
        }
    }
}
