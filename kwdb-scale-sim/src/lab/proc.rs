//! Handles on processes. A process is found by its pid file and verified before it is signalled, never looked
//! up by name.

use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

const POLL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Process {
    pid: Pid,
    /// Tells the process from a later one with its pid. A pidfd would need Linux 5.3, and CentOS 7 has 3.10.
    start_time: u64,
}

impl Process {
    /// Opens the process named in a pid file, if one of its arguments is `marker`.
    pub(super) fn of_pid_file(path: &Path, marker: &str) -> Option<Self> {
        let text = fs::read_to_string(path).ok()?;
        let pid = text.trim().parse().ok()?;
        Self::find(pid, marker)
    }

    /// Opens the process `pid`, if one of its arguments is `marker`.
    pub(super) fn find(pid: u32, marker: &str) -> Option<Self> {
        let process = Self::open(pid)?;
        // Read the arguments after opening the handle, so that both refer to the same process.
        arguments(pid).iter().any(|argument| argument == marker).then_some(process)
    }

    /// Opens the process `pid` without checking what it is.
    pub(super) fn open(pid: u32) -> Option<Self> {
        let pid = Pid::from_raw(i32::try_from(pid).ok()?)?;
        Some(Self { pid, start_time: start_time_if_running(pid)? })
    }

    /// Sends a signal; nothing happens when the process has ended.
    pub(super) fn signal(&self, signal: Signal) {
        if self.is_running() {
            let _ = kill_process(self.pid, signal);
        }
    }

    /// Waits up to `time` for the process to exit, and returns `true` if it did.
    pub(super) fn ends_within(&self, time: Duration) -> bool {
        let began = Instant::now();
        while self.is_running() {
            if began.elapsed() >= time {
                return false;
            }
            thread::sleep(POLL);
        }
        true
    }

    fn is_running(&self) -> bool {
        start_time_if_running(self.pid) == Some(self.start_time)
    }
}

/// Returns the clock ticks from the boot to the start of a process, or `None` if all its threads have ended.
fn start_time_if_running(pid: Pid) -> Option<u64> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    // The name is in parentheses, and can itself contain spaces and parentheses.
    let after_name = stat.rsplit(|byte| *byte == b')').next()?;
    let after_name = str::from_utf8(after_name).ok()?;

    // The numbers are those of proc(5), where the name is the second field.
    let field = |number: usize| after_name.split_whitespace().nth(number - 3);
    let state = field(3)?;
    let threads = field(20)?;
    let start_time = field(22)?;

    // The first thread can be a zombie while the others still hold the ports and locks.
    if state == "Z" && threads == "1" {
        return None;
    }
    start_time.parse().ok()
}

/// Returns the arguments of a process. A zombie or an exited process has none.
pub(super) fn arguments(pid: u32) -> Vec<String> {
    let text = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let text = text.strip_suffix(b"\0").unwrap_or(&text);
    text.split(|byte| *byte == 0).map(|argument| String::from_utf8_lossy(argument).into_owned()).collect()
}

#[derive(Debug)]
pub(super) struct Output {
    pub(super) code: Option<i32>,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

/// Runs a command with empty input, and kills it at the deadline.
pub(super) fn run(command: &mut Command, deadline: Duration) -> io::Result<Output> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let stdout = read_in_thread(child.stdout.take());
    let stderr = read_in_thread(child.stderr.take());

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

    Ok(Output {
        code: status.code(),
        stdout: stdout.join().unwrap_or_default(),
        stderr: stderr.join().unwrap_or_default(),
    })
}

/// Reads a pipe to its end in another thread, so that the child never blocks on it.
fn read_in_thread(pipe: Option<impl Read + Send + 'static>) -> thread::JoinHandle<String> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            // Keep the output that was read before an error.
            let _ = pipe.read_to_end(&mut bytes);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_handle_does_not_kill_a_later_process_with_the_same_pid() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let process = Process::open(child.id()).unwrap();

        // The handle of a process that had the same pid before must not kill the child.
        let earlier = Process { start_time: process.start_time - 1, ..process };
        earlier.signal(Signal::KILL);
        assert!(earlier.ends_within(Duration::ZERO));
        assert!(!process.ends_within(Duration::from_millis(100)));

        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn killed_process_counts_as_ended_while_it_is_a_zombie() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let process = Process::open(child.id()).unwrap();

        // The killed child is a zombie until it is waited for.
        process.signal(Signal::KILL);
        assert!(process.ends_within(Duration::from_secs(30)));
        child.wait().unwrap();
    }
}
