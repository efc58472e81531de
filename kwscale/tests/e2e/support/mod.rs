//! Helpers that run `kwscale` and labs, and check their results.

mod command;
mod gates;
mod lab;

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU16};
use std::sync::{Mutex, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use kwdb_scale::core::topology::release::NEWEST;
use kwdb_scale::core::topology::version::Version;
use kwdb_scale_core::kwbase::output;
use kwdb_scale_core::ports::Gateway;
use kwdb_scale_core::topology::NodeId;
use kwdb_scale_sim::lab::LabInfo;

pub(crate) use command::{Out, Running};
pub(crate) use gates::{Gate, copy_from, copy_to};
pub(crate) use lab::{Status, TestLab};

pub(crate) const KWSCALE: &str = env!("CARGO_BIN_EXE_kwscale");
/// The variable that names a `cluster.toml`. It is unset for commands, because the developer may have set it.
const CLUSTER: &str = "KWSCALE_CLUSTER";
/// Factor for all timeouts, to allow for a busy machine. It costs no time, because a wait ends as soon as its
/// condition holds.
const BUSY: u32 = 5;

// The exit codes of `kwscale`, named as in its `Exit`.
pub(crate) const FAILED: i32 = 1;
pub(crate) const USAGE: i32 = 2;
pub(crate) const REFUSED: i32 = 3;
pub(crate) const STOPPED: i32 = 4;
pub(crate) const NEEDS_PERSON: i32 = 5;

/// The step that a plain scale-in prints once it has marked its node as decommissioning.
pub(crate) const STEP_THAT_EMPTIES_THE_NODE: &str = "[2/4]";

pub(crate) const REPLICAS_LEFT: &str = "replicas left";

pub(crate) fn run<T>(case: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(case)
}

/// Returns a PATH that begins with `kwscale` and the stand-ins in `bin`.
pub(crate) fn search_path() -> String {
    let built = Path::new(KWSCALE).parent().unwrap().display();
    let stand_ins = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/bin");
    format!("{built}:{stand_ins}:{}", std::env::var("PATH").unwrap())
}

/// Returns a command for `program` with `kwscale` on its PATH.
pub(crate) fn with_kwscale(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env("PATH", search_path()).env_remove(CLUSTER);
    command
}

pub(crate) fn with_host_line(text: &str, host: &str, line: &str) -> String {
    let name = format!("name = \"{host}\"\n");
    text.replace(&name, &format!("{name}{line}\n"))
}

pub(crate) fn first_member(info: &LabInfo) -> Gateway {
    let host = &info.hosts[0];
    Gateway {
        node: NodeId(1),
        address: host.address.clone(),
        sql_address: host.sql_address.clone(),
        host: Some(host.name.clone()),
    }
}

/// The context of one test case: the real kwbase, if any, and a transcript of its commands.
pub(crate) struct Case {
    pub(crate) real: Option<PathBuf>,
    /// The value of `control` in every lab's `cluster.toml`. `None` leaves the default.
    control: Option<String>,
    name: &'static str,
    transcript: Mutex<String>,
    /// Print the transcript even if the case passes.
    show: bool,
    /// Set while `printed.rs` runs suggested commands, so that their own output is not checked in turn.
    runs_suggestions: AtomicBool,
}

impl Drop for Case {
    fn drop(&mut self) {
        if self.show || std::thread::panicking() {
            println!("---- {} ----\n{}", self.name, self.transcript());
        }
    }
}

impl Case {
    pub(crate) fn new(
        name: &'static str,
        real: Option<PathBuf>,
        control: Option<String>,
        show: bool,
    ) -> Self {
        Self {
            real,
            control,
            name,
            transcript: Mutex::default(),
            show,
            runs_suggestions: AtomicBool::new(false),
        }
    }

    /// Returns the release of the real kwbase, or the one that the simulator follows.
    pub(crate) fn release(&self) -> Version {
        let Some(program) = &self.real else { return NEWEST };
        let printed = self.run(program, &["version"]).exit(0).stdout;
        Version::parse(&output::version(&printed).unwrap().build).unwrap()
    }

    pub(crate) fn transcript(&self) -> String {
        self.transcript.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn note(&self, text: &str) {
        let mut transcript = self.transcript.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = writeln!(transcript, "{text}");
    }

    pub(crate) fn kwscale(&self, args: &[&str]) -> Out {
        self.start(args, &[]).end(self)
    }

    /// Starts `kwscale` without waiting for it. Its output goes to files.
    pub(crate) fn start(&self, args: &[&str], env: &[(&str, &str)]) -> Running {
        self.start_command(
            with_kwscale(KWSCALE).args(args).envs(env.iter().copied()),
            format!("kwscale {}", args.join(" ")),
        )
    }

    /// Runs a command line in a shell, as if the user had pasted it.
    pub(crate) fn paste(&self, line: &str) -> Out {
        self.start_command(with_kwscale("sh").args(["-c", line]), line.to_owned()).end(self)
    }

    /// Pastes a command into a terminal whose shell is in `dir`, and answers its question with yes.
    pub(crate) fn paste_and_confirm(&self, dir: &str, line: &str) -> Out {
        let mut terminal = with_kwscale("script");
        terminal
            .args(["-qec", line, "/dev/null"])
            .current_dir(dir)
            .env("SHELL", "/bin/sh")
            .env("NO_COLOR", "1");
        let mut running = Running::start(terminal.stdin(Stdio::piped()), line.to_owned());

        let asks = |running: &Running| running.stdout().contains("[y/N]");
        self.until("it asks or ends", 180, || asks(&running) || !running.runs());
        if asks(&running) {
            running.child.stdin.as_mut().unwrap().write_all(b"y\n").unwrap();
        }
        running.end(self)
    }

    /// Runs another program to its end.
    pub(crate) fn run(&self, program: &Path, args: &[&str]) -> Out {
        let line = format!("{} {}", program.display(), args.join(" "));
        self.start_command(Command::new(program).args(args).env_remove(CLUSTER), line).end(self)
    }

    pub(crate) fn start_command(&self, command: &mut Command, line: String) -> Running {
        Running::start(command.stdin(Stdio::null()), line)
    }

    /// Returns a temporary directory for a lab, without starting one. A lab that is started there is stopped
    /// on drop.
    pub(crate) fn unstarted_lab(&self) -> TestLab<'_> {
        let home = tempfile::Builder::new().prefix("kwscale-e2e-").tempdir().unwrap();
        let dir = home.path().join("lab").display().to_string();
        TestLab { case: self, home, dir, ports_taken: AtomicU16::new(0) }
    }

    /// Starts a lab. `speed` applies only to simulated nodes.
    pub(crate) fn lab(&self, nodes: u32, speed: u32, more: &[&str]) -> TestLab<'_> {
        self.lab_up(nodes, speed, more).0
    }

    /// Like [`lab`](Self::lab), but also returns the output of `lab up`.
    pub(crate) fn lab_up(&self, nodes: u32, speed: u32, more: &[&str]) -> (TestLab<'_>, Out) {
        // Create the guard first, so that the lab is stopped even if its start fails.
        let lab = self.unstarted_lab();

        let nodes = nodes.to_string();
        let speed = speed.to_string();
        let mut args = vec!["lab", "up", "--dir", &lab.dir, "--nodes", &nodes];
        args.extend(more);
        let kwbase = self.real.as_ref().map(|p| p.display().to_string());
        match &kwbase {
            Some(path) => args.extend(["--kwbase", path]),
            None => args.extend(["--speed", &speed]),
        }

        let out = self.kwscale(&args).exit(0);
        if let Some(control) = &self.control {
            lab.set_control(control);
        }
        (lab, out)
    }

    /// Polls until `holds` returns `true`. `secs` is the timeout for an idle machine, and is multiplied by
    /// `BUSY`.
    #[track_caller]
    pub(crate) fn until(&self, what: &str, secs: u64, mut holds: impl FnMut() -> bool) {
        let limit = BUSY * Duration::from_secs(secs);
        let end = Instant::now() + limit;
        let mut asked = Instant::now();
        while !holds() {
            assert!(Instant::now() < end, "{}: not within {limit:?}: {what}", self.name);
            // Poll cheap conditions often, because some states are brief. Poll expensive ones rarely, to
            // leave CPU time for other cases.
            sleep((20 * asked.elapsed()).clamp(Duration::from_millis(10), Duration::from_millis(300)));
            asked = Instant::now();
        }
    }
}
