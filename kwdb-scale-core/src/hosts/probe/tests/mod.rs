//! Tests of the probe, and the support that runs it in real shells.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use jiff::SignedDuration;

use self::answers::question;
use super::read::{Report, RoundTrip, read};
use super::*;
use crate::fact::Fact;
use crate::host_facts::*;
use crate::testing::property::sweep;
use crate::testing::shellcheck;
use crate::topology::StartMode;

mod answers;
mod certificates;
mod machine;
mod owners;
mod processes;
mod stores;

const FAKE_KWBASE: &str = r#"#!/bin/sh
if [ "$1" = version ]; then echo 'KaiwuDB Version:  V3.2.1'; else exit 1; fi
"#;

const NO_STDERR: &str = "";
const NO_ROUND_TRIP: Option<RoundTrip> = None;

fn shell_script(body: &str) -> String {
    format!("#!/bin/sh\n{body}\n")
}

/// Returns the command line of `kwbase start` as the probe prints it: a heading, then one argument a line.
fn node_cmdline(pid: u32, flags: &[&str]) -> String {
    let heading = format!("==> /proc/{pid}/cmdline <==");
    [&heading, "kwbase", "start", &flags.join("\n")].join("\n")
}

struct Scratch(PathBuf);

impl Scratch {
    fn new(name: &str) -> Self {
        let dir = std::env::temp_dir().join(format!("kwdb-host-facts-{}-{name}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        Self(dir)
    }

    /// Returns the directory itself, to serve as the probe's `HOME`.
    fn home(&self) -> &Path {
        &self.0
    }

    fn path(&self, name: &str) -> String {
        self.0.join(name).to_str().unwrap().to_owned()
    }

    fn dir(&self, name: &str) -> String {
        fs::create_dir_all(self.path(name)).unwrap();
        self.path(name)
    }

    fn file(&self, name: &str, text: &str, mode: u32) -> String {
        let path = self.path(name);
        fs::create_dir_all(Path::new(&path).parent().unwrap()).unwrap();
        crate::testing::programs::write_program(Path::new(&path), text).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        path
    }

    /// Writes a fake kwbase V3.2.1, and returns the probe's input for it, with these stores in the scratch
    /// directory.
    fn question_with_stores(&self, stores: &[&str]) -> Question {
        Question {
            program: self.file("kw/bin/kwbase", FAKE_KWBASE, 0o755),
            directories: stores.iter().map(|s| (self.path(s), DirectoryUse::Store)).collect(),
            ..question()
        }
    }

    /// Lists all paths below the directory, to detect files that the probe leaves.
    fn all_paths(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        let mut next = vec![self.0.clone()];
        while let Some(dir) = next.pop() {
            for entry in fs::read_dir(dir).unwrap().map(|e| e.unwrap().path()) {
                if entry.is_dir() && !entry.is_symlink() {
                    next.push(entry.clone());
                }
                found.push(entry);
            }
        }
        found.sort();
        found
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Returns the installed shells. `sh` is always among them, and CI requires all.
pub(super) fn shells() -> Vec<Vec<&'static str>> {
    let all = [&["sh"][..], &["dash"], &["bash", "--posix"], &["busybox", "sh"]];
    let there = |words: &&&[&'static str]| {
        let mut probe = Command::new(words[0]);
        probe.args(&words[1..]).args(["-c", "true"]).stderr(Stdio::null());
        let there = probe.status().is_ok_and(|s| s.success());
        assert!(there || std::env::var_os("CI").is_none(), "there is no {}", words[0]);
        if !there {
            println!("not run on {}: it is not installed", words[0]);
        }
        there
    };
    sweep(all.iter().filter(there)).map(|words| words.to_vec()).collect()
}

/// Runs the probe, and returns its standard output and error. `home` becomes `HOME`, and its `bin` is first
/// in `PATH`.
fn probe_output(shell: &[&str], question: &Question, home: &Path) -> (String, String) {
    let argv = question.argv();
    let mut words = argv.iter().map(String::as_str).collect::<Vec<_>>();
    // Run the probe's inner script with the same shell as the outer one.
    let inner = words.iter().rposition(|w| *w == "-c").unwrap() - 1;
    words.splice(inner..=inner, shell.iter().copied());
    words.splice(0..1, shell.iter().copied());
    let path = format!("{}:{}", home.join("bin").display(), std::env::var("PATH").unwrap());
    let output = Command::new(words[0])
        .args(&words[1..])
        .env("HOME", home)
        .env("PATH", path)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(output.status.success(), "{shell:?}: {output:?}");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    (String::from_utf8_lossy(&output.stdout).into_owned(), stderr)
}

/// Runs the probe on this machine in `shell`, and parses its reply.
fn probe(shell: &[&str], question: &Question, home: &Path) -> Report {
    let sent = jiff::Timestamp::now();
    let (stdout, stderr) = probe_output(shell, question, home);
    let trip = RoundTrip { sent, answered: jiff::Timestamp::now() };
    assert_eq!(stderr, "", "{shell:?}");
    read(question, &stdout, &stderr, Some(trip))
}

/// Parses a reply that comes without errors, and without a clock to compare with.
fn parse_reply(question: &Question, stdout: &str) -> Report {
    read(question, stdout, NO_STDERR, NO_ROUND_TRIP)
}

#[test]
#[ignore = "needs shellcheck"]
fn scripts_pass_shellcheck() {
    shellcheck::lint_command(&question().argv());
}
