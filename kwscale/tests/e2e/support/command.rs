//! A command that runs, and its output once it has ended.

use std::process::{Child, Command, ExitStatus};
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{fmt, fs};

use serde_json::Value;

use super::{BUSY, Case};

/// Number of characters of each stream that the transcript keeps.
const SHOWN: usize = 6000;

pub(crate) struct Out {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) line: String,
}

impl fmt::Display for Out {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`, which printed:\n{}{}", self.line, self.stdout, self.stderr)
    }
}

impl Out {
    /// Returns the output from `start` through the next `end`, as one line.
    #[track_caller]
    pub(crate) fn excerpt(&self, start: &str, end: &str) -> String {
        let text =
            Vec::from_iter(self.stdout.split_whitespace().chain(self.stderr.split_whitespace())).join(" ");
        let from = text.find(start).unwrap_or_else(|| panic!("no {start} in {text}"));
        let to = from + text[from..].find(end).unwrap() + end.len();
        text[from..to].to_owned()
    }

    #[track_caller]
    pub(crate) fn exit(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "exit code of {self}");
        self
    }

    /// Asserts that the output contains each of `words`, in either stream and ignoring case.
    #[track_caller]
    pub(crate) fn says(self, words: &[&str]) -> Self {
        let all = format!("{}\n{}", self.stdout, self.stderr).to_lowercase();
        for word in words {
            assert!(all.contains(&word.to_lowercase()), "'{word}' is not in the output of {self}");
        }
        self
    }

    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|e| panic!("`{}` printed no JSON: {e}", self.line))
    }
}

/// A running command, which is killed on drop.
pub(crate) struct Running {
    pub(super) child: Child,
    dir: tempfile::TempDir,
    line: String,
    begun: Instant,
}

impl Running {
    pub(super) fn start(command: &mut Command, line: String) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| fs::File::create(dir.path().join(name)).unwrap();
        let (name, value) = kwdb_scale_sim::lab::NO_REPORTS;
        let child = command.env(name, value).stdout(file("out")).stderr(file("err")).spawn().unwrap();
        Self { child, dir, line, begun: Instant::now() }
    }

    /// Sends a signal to the process, but not to its group.
    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        let pid = rustix::process::Pid::from_raw(i32::try_from(self.child.id()).unwrap()).unwrap();
        rustix::process::kill_process(pid, signal).unwrap();
    }

    pub(crate) fn runs(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    #[track_caller]
    pub(crate) fn assert_running(&mut self) {
        let runs = self.runs();
        assert!(runs, "`{}` ended too early:\n{}{}", self.line, self.stdout(), self.stderr());
    }

    #[track_caller]
    pub(crate) fn await_words(&mut self, case: &Case, words: &str) {
        case.until(words, 90, || {
            self.assert_running();
            self.stderr().contains(words)
        });
    }

    /// Returns the standard error so far.
    pub(crate) fn stderr(&self) -> String {
        self.read("err")
    }

    pub(super) fn stdout(&self) -> String {
        self.read("out")
    }

    fn read(&self, stream: &str) -> String {
        fs::read_to_string(self.dir.path().join(stream)).unwrap_or_default()
    }

    /// Waits for the command to exit. The timeout is one minute, or three on a real KWDB, multiplied by
    /// `BUSY`.
    #[track_caller]
    pub(crate) fn end(self, case: &Case) -> Out {
        self.end_within(case, if case.real.is_some() { 180 } else { 60 })
    }

    #[track_caller]
    pub(crate) fn end_within(mut self, case: &Case, secs: u64) -> Out {
        let limit = BUSY * Duration::from_secs(secs);
        let status = self.wait_until(self.begun + limit);

        let read =
            |name: &str| String::from_utf8_lossy(&fs::read(self.dir.path().join(name)).unwrap()).into_owned();
        let out = Out {
            code: status.and_then(|s| s.code()),
            stdout: read("out"),
            stderr: read("err"),
            line: self.line.clone(),
        };

        case.note(&format!(
            "$ {}   ({:.1} s)\n{}{}[exit {:?}]",
            self.line,
            self.begun.elapsed().as_secs_f32(),
            shortened(&out.stdout),
            shortened(&out.stderr),
            out.code
        ));
        assert!(status.is_some(), "`{}` did not end within {limit:?}", self.line);

        if !case.runs_suggestions.swap(true, Ordering::SeqCst) {
            crate::printed::check_suggestions(case, &out);
            case.runs_suggestions.store(false, Ordering::SeqCst);
        }
        out
    }

    /// Returns `None` if the command still runs at the deadline.
    fn wait_until(&mut self, deadline: Instant) -> Option<ExitStatus> {
        loop {
            match self.child.try_wait().unwrap() {
                Some(status) => break Some(status),
                None if Instant::now() > deadline => break None,
                None => sleep(Duration::from_millis(20)),
            }
        }
    }
}

fn shortened(text: &str) -> String {
    match text.char_indices().nth(SHOWN) {
        Some((at, _)) => format!("{}…\n", &text[..at]),
        None => text.to_owned(),
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The transcript has only the commands that ended, but a timeout is explained by one that did not.
        if std::thread::panicking() && matches!(self.child.try_wait(), Ok(None)) {
            println!("$ {}   (still running)\n{}{}", self.line, self.stdout(), self.stderr());
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
