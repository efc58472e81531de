//! Handles on processes. A process is found by its pid file and verified before it is signalled, never looked
//! up by name.

use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

const POLL: Duration = Duration::from_millis(10);

/// A handle on a running process.
#[derive(Debug)]
pub(super) struct Process {
    /// A pidfd, which never refers to a later process that reuses the pid.
    handle: rustix::fd::OwnedFd,
}

impl Process {
    /// Opens the process named in a pid file, if one of its arguments is `marker`.
    pub(super) fn of_pid_file(path: &Path, marker: &str) -> Option<Self> {
        Self::find(fs::read_to_string(path).ok()?.trim().parse().ok()?, marker)
    }

    /// Opens the process `pid`, if one of its arguments is `marker`.
    pub(super) fn find(pid: u32, marker: &str) -> Option<Self> {
        let process = Self::open(pid)?;
        // Read the arguments after opening the handle, so that both refer to the same process.
        arguments(pid).iter().any(|a| a == marker).then_some(process)
    }

    /// Opens the process `pid` without checking what it is.
    pub(super) fn open(pid: u32) -> Option<Self> {
        let handle = pidfd_open(Pid::from_raw(i32::try_from(pid).ok()?)?, PidfdFlags::empty()).ok()?;
        Some(Self { handle })
    }

    /// Sends a signal; nothing happens when the process has ended.
    pub(super) fn signal(&self, signal: Signal) {
        let _ = pidfd_send_signal(&self.handle, signal);
    }

    /// Waits up to `time` for the process to exit, and returns `true` if it did.
    pub(super) fn ends_within(&self, time: Duration) -> bool {
        // The handle is readable once the process has ended and its ports and locks are free.
        let time = Timespec::try_from(time).ok();
        poll(&mut [PollFd::new(&self.handle, PollFlags::IN)], time.as_ref()).is_ok_and(|ready| ready > 0)
    }
}

/// Returns the arguments of a process. A zombie or an exited process has none.
pub(super) fn arguments(pid: u32) -> Vec<String> {
    let text = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let text = text.strip_suffix(b"\0").unwrap_or(&text);
    text.split(|b| *b == 0).map(|a| String::from_utf8_lossy(a).into_owned()).collect()
}

/// Exit code and output of a command.
#[derive(Debug)]
pub(super) struct Output {
    pub(super) code: Option<i32>,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

/// Runs a command with empty input, and kills it at the deadline.
pub(super) fn run(command: &mut Command, deadline: Duration) -> io::Result<Output> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let reader = |stream: Option<Box<dyn Read + Send>>| {
        thread::spawn(move || {
            let mut text = Vec::new();
            if let Some(mut stream) = stream {
                // Keep the output that was read before an error.
                let _ = stream.read_to_end(&mut text);
            }
            String::from_utf8_lossy(&text).into_owned()
        })
    };
    let stdout = reader(child.stdout.take().map(|s| Box::new(s) as _));
    let stderr = reader(child.stderr.take().map(|s| Box::new(s) as _));
    let end = Instant::now() + deadline;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if Instant::now() >= end {
            child.kill()?;
            child.wait()?;
            return Err(io::Error::new(io::ErrorKind::TimedOut, format!("no end within {deadline:?}")));
        }
        thread::sleep(POLL);
    };
    let text = |thread: thread::JoinHandle<String>| thread.join().unwrap_or_default();
    Ok(Output { code: status.code(), stdout: text(stdout), stderr: text(stderr) })
}
