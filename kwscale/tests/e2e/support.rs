//! Helpers that run `kwscale` and labs, and check their results.

use std::fmt::{self, Write as _};
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use kwdb_scale_core::kwbase::output;
use kwdb_scale_core::ports::Gateway;
use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_core::version::Version;
use kwdb_scale_sim::lab::LabInfo;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;
use tokio_postgres_rustls::MakeRustlsConnect;

pub(crate) const KWSCALE: &str = env!("CARGO_BIN_EXE_kwscale");
/// The variable that names a `cluster.toml`. It is unset for commands, because the developer may have set it.
const CLUSTER: &str = "KWSCALE_CLUSTER";
/// Factor for all timeouts, to allow for a busy machine. It costs no time, because a wait ends as soon as its
/// condition holds.
const BUSY: u32 = 5;
/// Number of characters of each stream that the transcript keeps.
const SHOWN: usize = 6000;

// The exit codes of `kwscale`, named as in its `Exit`.
pub(crate) const FAILED: i32 = 1;
pub(crate) const USAGE: i32 = 2;
pub(crate) const REFUSED: i32 = 3;
pub(crate) const STOPPED: i32 = 4;
pub(crate) const NEEDS_PERSON: i32 = 5;

/// Runs an asynchronous case to its end.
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

/// Returns the first node of a lab as a gateway.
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

/// The exit code and output of a finished command.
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
    /// Asserts the exit code.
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

    /// Parses standard output as JSON.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|e| panic!("`{}` printed no JSON: {e}", self.line))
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
        let Some(program) = &self.real else { return Version::NEWEST };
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

    /// Runs `kwscale` to its end.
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
    pub(crate) fn place(&self) -> TestLab<'_> {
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
        let lab = self.place();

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
            lab.control(control);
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

/// A running command, which is killed on drop.
pub(crate) struct Running {
    child: Child,
    dir: tempfile::TempDir,
    line: String,
    begun: Instant,
}

impl Running {
    fn start(command: &mut Command, line: String) -> Self {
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

    /// Asserts that the command is still running, and shows its output if it is not.
    #[track_caller]
    pub(crate) fn assert_running(&mut self) {
        let runs = self.runs();
        assert!(runs, "`{}` ended too early:\n{}{}", self.line, self.stdout(), self.stderr());
    }

    /// Waits until the scale-in of node 5 is blocked by the killed member `without`. While ranges still
    /// shrink, the operation recommissions node 5. Later it only waits, and stops no node.
    #[track_caller]
    pub(crate) fn is_held_up(&mut self, case: &Case, without: u64) {
        let later = format!("held up: n{without} (node {without}) is down");
        let withdrawn = "to mark n5 (node 5) again";
        let cause = format!("(node {without}) is");

        case.until("nothing goes on", 240, || {
            self.assert_running();
            let stderr = self.stderr();
            stderr.contains(&later)
                || stderr.lines().any(|line| line.contains(withdrawn) && line.contains(&cause))
        });
    }

    /// Returns the standard error so far.
    pub(crate) fn stderr(&self) -> String {
        self.read("err")
    }

    fn stdout(&self) -> String {
        self.read("out")
    }

    fn read(&self, stream: &str) -> String {
        fs::read_to_string(self.dir.path().join(stream)).unwrap_or_default()
    }

    /// Waits for the command to exit. The timeout is one minute, or three on a real KWDB, multiplied by
    /// `BUSY`.
    #[track_caller]
    pub(crate) fn end(mut self, case: &Case) -> Out {
        let limit = BUSY * Duration::from_secs(if case.real.is_some() { 180 } else { 60 });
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
            crate::printed::work(case, &out);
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

/// A lab that is stopped on drop, even if its case fails.
pub(crate) struct TestLab<'a> {
    case: &'a Case,
    home: tempfile::TempDir,
    dir: String,
    ports_taken: AtomicU16,
}

impl Drop for TestLab<'_> {
    fn drop(&mut self) {
        if Path::new(&self.dir).exists() {
            let out = self.case.kwscale(&["lab", "down", "--dir", &self.dir]);
            if out.code != Some(0) {
                println!("{}: the lab in {} was not ended: {}", self.case.name, self.dir, out.stderr);
            }
        }
    }
}

impl TestLab<'_> {
    /// A path in the case's own directory, outside of the lab's.
    pub(crate) fn path(&self, name: &str) -> String {
        self.home.path().join(name).display().to_string()
    }

    /// A path in the lab's directory.
    pub(crate) fn inside(&self, name: &str) -> PathBuf {
        Path::new(&self.dir).join(name)
    }

    /// Returns the journal files, oldest first.
    pub(crate) fn journal_files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.inside("kwscale-journal")).unwrap();
        let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
        files.retain(|file| file.extension().is_some_and(|extension| extension == "jsonl"));

        // The names begin with a timestamp.
        files.sort();
        files
    }

    /// Makes the newest journal unreadable, and returns its file.
    pub(crate) fn damage_newest_journal(&self) -> PathBuf {
        let newest = self.journal_files().pop().unwrap();
        let text = fs::read_to_string(&newest).unwrap();
        fs::write(&newest, text.replacen('{', "?", 1)).unwrap();
        newest
    }

    pub(crate) fn cluster_file(&self) -> String {
        self.inside("cluster.toml").display().to_string()
    }

    /// Runs `kwscale lab VERB --dir DIR …`, and asserts success.
    #[track_caller]
    pub(crate) fn lab(&self, verb: &str, more: &[&str]) -> Out {
        let mut args = vec!["lab", verb, "--dir", &self.dir];
        args.extend(more);
        self.case.kwscale(&args).exit(0)
    }

    /// Runs `kwscale` with the lab's `cluster.toml`.
    pub(crate) fn kwscale(&self, args: &[&str]) -> Out {
        self.with(&self.cluster_file(), args)
    }

    /// Runs `kwscale` with another configuration file.
    pub(crate) fn with(&self, file: &str, args: &[&str]) -> Out {
        let mut all = vec!["--cluster", file];
        all.extend(args);
        self.case.kwscale(&all)
    }

    /// Starts `kwscale` with the lab's `cluster.toml`, without waiting for it.
    pub(crate) fn start(&self, args: &[&str]) -> Running {
        let file = self.cluster_file();
        let mut all = vec!["--cluster", file.as_str()];
        all.extend(args);
        self.case.start(&all, &[])
    }

    /// Writes a plan to a file, and returns the path. Panics if the plan is refused.
    #[track_caller]
    pub(crate) fn plan(&self, args: &[&str]) -> String {
        let file = self.path("plan.json");
        // After a recommission, a real cluster needs minutes to restore the replicas of ranges that had
        // shrunk.
        let wait = if self.case.real.is_some() { "5m" } else { "90s" };
        let mut all = vec!["plan", "-o", file.as_str(), "--wait-healthy", wait];
        all.extend(args);
        self.kwscale(&all).exit(0);
        file
    }

    /// Makes a plan and carries it out.
    #[track_caller]
    pub(crate) fn change(&self, args: &[&str]) -> Out {
        let plan = self.plan(args);
        self.kwscale(&["apply", &plan, "--yes"]).exit(0)
    }

    #[track_caller]
    pub(crate) fn status(&self) -> Status {
        Status(self.kwscale(&["status", "--format", "json"]).exit(0).json())
    }

    /// Returns the status, or `None` while the cluster cannot be read.
    pub(crate) fn try_status(&self) -> Option<Status> {
        let out = self.kwscale(&["status", "--format", "json"]);
        (out.code == Some(0)).then(|| Status(out.json()))
    }

    /// Waits until every member has received the descriptors of all stores, which are gossiped once a minute.
    /// If a node dies earlier, its repair waits for `server.time_until_store_dead`. `speed` is the lab's.
    pub(crate) fn await_store_gossip(&self, speed: u32) {
        sleep(Duration::from_secs(80) / if self.case.real.is_some() { 1 } else { speed });
    }

    /// Returns a host's `listen_addr` from `cluster.toml`.
    pub(crate) fn listen_addr(&self, name: &str) -> String {
        self.host_key(name, "listen_addr")
    }

    /// Returns a loopback port that no other case uses, and a different one at each call.
    ///
    /// It is from the middle of the lab's block, which a lab of up to ten nodes leaves unused. A port that
    /// the system has chosen would be free for any other process as soon as we released it.
    pub(crate) fn unused_port(&self) -> u16 {
        const AFTER_TEN_NODES: u16 = 30;

        let first = Address::from(self.listen_addr("n1")).port().unwrap();
        let taken = self.ports_taken.fetch_add(1, Ordering::Relaxed);
        first + AFTER_TEN_NODES + taken
    }

    /// Returns a string from the table of a host.
    pub(crate) fn host_key(&self, name: &str, key: &str) -> String {
        let text = fs::read_to_string(self.cluster_file()).unwrap();
        let host = text.split(&format!("name = \"{name}\"")).nth(1).unwrap();
        host.split(&format!("{key} = \"")).nth(1).unwrap().split('"').next().unwrap().to_owned()
    }

    /// The program that the hosts run as kwbase.
    pub(crate) fn kwbase(&self) -> PathBuf {
        match &self.case.real {
            Some(path) => path.clone(),
            None => self.inside("bin/kwbase"),
        }
    }

    /// Writes an edited copy of `cluster.toml` beside it, and returns the copy's path.
    pub(crate) fn edited(&self, name: &str, edit: impl FnOnce(String) -> String) -> String {
        let path = self.inside(name);
        let text = fs::read_to_string(self.cluster_file()).unwrap();
        let changed = edit(text.clone());
        assert_ne!(text, changed, "nothing was edited");
        fs::write(&path, changed).unwrap();
        path.display().to_string()
    }

    /// Edits `cluster.toml` in place.
    #[track_caller]
    pub(crate) fn rewrite(&self, edit: impl FnOnce(String) -> String) {
        let text = fs::read_to_string(self.cluster_file()).unwrap();
        let changed = edit(text.clone());
        assert_ne!(text, changed, "nothing was edited");
        fs::write(self.cluster_file(), changed).unwrap();
    }

    /// Delays the stop of an empty simulated node by 3 s of real time at speed 40, so that the test can send
    /// a signal first.
    pub(crate) fn slow_the_stop(&self) {
        if self.case.real.is_none() {
            self.rewrite(|text| text.replace("sample_spacing = \"2s\"", "sample_spacing = \"60s\""));
        }
    }

    /// Sets `control` in `cluster.toml`, replacing any previous value.
    pub(crate) fn control(&self, control: &str) {
        let text = fs::read_to_string(self.cluster_file()).unwrap();
        let others: Vec<&str> = text.lines().filter(|line| !line.starts_with("control = ")).collect();
        let header = format!("[cluster]\ncontrol = \"{control}\"");
        let text = others.join("\n").replacen("[cluster]", &header, 1);
        fs::write(self.cluster_file(), text + "\n").unwrap();
    }

    /// Runs statements as root through n1.
    pub(crate) fn sql(&self, statements: &[&str]) {
        let address = self.status().0["gateway"].as_str().unwrap().to_owned();
        let (host, port) = address.rsplit_once(':').unwrap();
        let certs = self.inside("certs");
        let ssl = if certs.exists() { "require" } else { "disable" };
        let config = format!("host={host} port={port} user=root dbname=system sslmode={ssl}");

        run(async {
            // With `sslmode=disable`, this connector is not used.
            let tls = MakeRustlsConnect::new(tls(&certs));
            let (client, connection) = tokio_postgres::connect(&config, tls).await.unwrap();
            let connection = tokio::spawn(connection);
            for statement in statements {
                self.case.note(&format!("sql> {statement}"));
                if let Err(e) = client.simple_query(statement).await {
                    panic!(
                        "{statement}: {}",
                        e.as_db_error().map_or_else(|| e.to_string(), ToString::to_string)
                    );
                }
            }
            drop(client);
            let _ = connection.await;
        });
    }
}

/// Returns a TLS configuration with root's client certificate, or an empty one if `certs` does not exist.
fn tls(certs: &Path) -> rustls::ClientConfig {
    let provider = kwdb_scale_tls::provider();
    let builder = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let mut roots = rustls::RootCertStore::empty();
    if !certs.exists() {
        return builder.unwrap().with_root_certificates(roots).with_no_client_auth();
    }

    let read = |name: &str| CertificateDer::from_pem_file(certs.join(name)).unwrap();
    roots.add(read("ca.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(certs.join("client.root.key")).unwrap();
    let builder = builder.unwrap().with_root_certificates(roots);
    builder.with_client_auth_cert(vec![read("client.root.crt")], key).unwrap()
}

/// The output of `status --format json`.
pub(crate) struct Status(pub(crate) Value);

impl Status {
    pub(crate) fn node(&self, id: u64) -> Option<&Value> {
        self.0["nodes"].as_array().unwrap().iter().find(|n| n["id"] == id)
    }

    /// Returns the node's class, or `none` if there is no such node.
    pub(crate) fn class(&self, id: u64) -> &str {
        self.node(id).map_or("none", |n| n["class"].as_str().unwrap())
    }

    /// Returns `true` if the node is decommissioning.
    pub(crate) fn marked(&self, id: u64) -> bool {
        self.node(id).is_some_and(|n| n["decommissioning"] == true)
    }

    /// Ids of members.
    pub(crate) fn members(&self) -> Vec<u64> {
        let nodes = self.0["nodes"].as_array().unwrap().iter();
        nodes.filter(|n| n["class"] == "member").map(|n| n["id"].as_u64().unwrap()).collect()
    }

    /// Returns `true` if all ranges are known to be available and fully replicated.
    pub(crate) fn good(&self) -> bool {
        self.0["ranges"]["good"] == true
    }
}
