//! Reads recordings, replays them on the simulator at their original times, and compares the results.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::MutexGuard;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_core::topology::{Address, NodeId, StartMode};
use kwdb_scale_sim::cli::{Certs, ClientEnv, Next, Session};
use kwdb_scale_sim::memory::World;
use kwdb_scale_sim::model::{Cluster, Config, NodeStart, Security};

/// The names of all recordings, a line each.
pub(crate) const INDEX: &str = include_str!("../../data/observed-index.txt");

/// Returns the recordings that the simulator does not support, each with the reason.
pub(crate) fn uncovered() -> Vec<(&'static str, &'static str)> {
    let lines = include_str!("../../data/observed-uncovered.txt").lines();
    lines.filter(|line| !line.starts_with('#')).map(|line| line.split_once("  ").unwrap()).collect()
}

pub(crate) fn covered(start: &str) -> Vec<&'static str> {
    let uncovered = BTreeMap::from_iter(uncovered());
    INDEX.lines().filter(|name| name.starts_with(start) && !uncovered.contains_key(name)).collect()
}

/// A recorded command with its timing, output and exit code.
struct Recording {
    began: Timestamp,
    took: Duration,
    limit: Duration,
    argv: Vec<String>,
    stdout: String,
    stderr: String,
    /// `None` if the command was still running when the recorder killed it.
    exit: Option<i32>,
}

fn recording_text(name: &str) -> String {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../kwdb-scale-core/tests/data/observed").join(name);
    fs::read_to_string(path).unwrap_or_else(|e| panic!("{name}: {e}"))
}

fn between<'a>(text: &'a str, from: &str, to: &str) -> &'a str {
    let rest = text.split_once(from).unwrap().1;
    rest.split_once(to).unwrap_or((rest, "")).0
}

fn read_recording(name: &str) -> Recording {
    let text = recording_text(name);
    let ended: Timestamp = between(&text, "### date: ", "   ").trim().parse().unwrap();
    let took: f64 = between(&text, "elapsed_s: ", "   ").trim().parse().unwrap();
    let limit: u64 = between(&text, "observer: ", "s;").parse().unwrap();
    let exit: i32 = between(&text, "--- exit code: ", "\n").trim().parse().unwrap();
    Recording {
        began: ended - Duration::from_secs_f64(took),
        took: Duration::from_secs_f64(took),
        limit: Duration::from_secs(limit),
        argv: argv(between(&text, "\n$ ", "\n--- stdout")),
        stdout: between(&text, "--- stdout\n", "--- stderr\n").to_owned(),
        stderr: between(&text, "--- stderr\n", "--- exit code").to_owned(),
        // 124 is the exit code of a command that the recorder's timeout ended.
        exit: (exit != 124).then_some(exit),
    }
}

fn argv(line: &str) -> Vec<String> {
    line.split_whitespace().map(|w| w.replace('\\', "")).collect()
}

/// A simulated cluster on which recorded commands run again. It collects the differences in their results.
pub(crate) struct Replay {
    world: World,
    env: ClientEnv,
    security: Security,
    /// Time by which the simulation lags behind the recording.
    lag: Duration,
    checked: BTreeSet<String>,
    differences: Vec<String>,
}

impl Replay {
    pub(crate) fn new(base: &str, security: Security) -> Self {
        let config = Config {
            base_time: base.parse().unwrap(),
            security: security.clone(),
            ..Config::release("V3.2.1")
        };
        let ca = || Some("lab".to_owned());
        let certs = BTreeMap::from([
            ("/data/sec/certs".to_owned(), Certs { ca: ca(), clients: vec!["root".to_owned()] }),
            ("/data/sec/emptycerts".to_owned(), Certs { ca: ca(), clients: Vec::new() }),
        ]);
        Self {
            world: World::new(config),
            env: ClientEnv { certs, ..ClientEnv::default() },
            security,
            lag: Duration::ZERO,
            checked: BTreeSet::new(),
            differences: Vec::new(),
        }
    }

    pub(crate) fn cluster(&self) -> MutexGuard<'_, Cluster> {
        self.world.cluster()
    }

    /// Advances to a time of the recordings.
    pub(crate) fn at(&mut self, time: &str) {
        self.advance_to(time.parse::<Timestamp>().unwrap() + self.lag);
    }

    /// Delays all later commands by `by`. Recordings have whole seconds, so a command may have run up to a
    /// second later than stated.
    pub(crate) fn delay_by(&mut self, by: Duration) {
        self.lag += by;
    }

    /// Shifts the replay so that at `time` the node's last heartbeat is as old as it was in the recording,
    /// where it was at `heartbeat`.
    pub(crate) fn align_heartbeat(
        &mut self,
        gateway: &str,
        NodeId(node): NodeId,
        time: &str,
        heartbeat: &str,
    ) {
        let parse = |t: &str| t.parse::<Timestamp>().unwrap();
        self.advance_to(parse(time) + self.lag);
        let wanted = parse(time).duration_since(parse(heartbeat)).as_millis();

        let Rows::Liveness(rows) = self.cluster().rows(&gateway.into(), &Query::Liveness).unwrap().rows
        else {
            panic!("no liveness rows");
        };
        let row = rows.iter().find(|r| r.node_id.0 == node).unwrap();
        let actual = self.world.now().duration_since(row.updated_at.unwrap()).as_millis();
        let period = self.cluster().config().timings.heartbeat.as_millis() as i128;
        self.delay_by(Duration::from_millis((wanted - actual).rem_euclid(period) as u64));
    }

    fn advance_to(&mut self, until: Timestamp) {
        self.world.advance_to(until);
    }

    pub(crate) fn start(&mut self, address: &str, join: &[&str], mode: StartMode) {
        let join = join.iter().map(|a| Address::new(*a)).collect();
        // The paths of the recorded start commands, so that a node finds its old store.
        let stores = vec![format!(":/data/n{}", Address::new(address).port().unwrap() % 1000 - 256)];
        let security = self.security.clone();
        let start = NodeStart { mode, security, stores, ..NodeStart::new(address, join) };
        self.world.cluster().start_node(start).unwrap();
    }

    pub(crate) fn hold_transaction(&mut self, address: &str, until: &str) {
        let until = until.parse::<Timestamp>().unwrap() + self.lag;
        self.world.cluster().hold_transaction(&address.into(), until);
    }

    /// Runs a command, and returns its stdout, stderr and exit code. The code is `None` if it still runs
    /// after `limit`.
    fn run(&mut self, argv: &[String], env: &ClientEnv, limit: Duration) -> (String, String, Option<i32>) {
        let end = self.world.now() + limit;
        let mut session = Session::new(&mut self.world.cluster(), argv, env);
        let mut stdout = String::new();
        let mut stderr = String::new();

        loop {
            let poll = session.poll(&mut self.world.cluster());
            stdout += &poll.stdout;
            stderr += &poll.stderr;
            let at = match poll.next {
                Next::Done(code) => return (stdout, stderr, Some(code)),
                Next::At(at) => at,
                Next::Hanging => self.world.now() + Duration::from_secs(1),
            };
            if at > end {
                self.advance_to(end);
                return (stdout, stderr, None);
            }
            self.advance_to(at);
        }
    }

    pub(crate) fn run_unrecorded(&mut self, line: &str) {
        let env = self.env.clone();
        let (_, stderr, exit) = self.run(&argv(line), &env, Duration::from_secs(60));
        assert_eq!(exit, Some(0), "{line}: {stderr}");
    }

    pub(crate) fn check_dir(&mut self, dir: &str) {
        self.check_dir_except(dir, &[]);
    }

    /// Checks the supported recordings in `dir`, except those that begin with a prefix in `skipped`.
    pub(crate) fn check_dir_except(&mut self, dir: &str, skipped: &[&str]) {
        let mut names = covered(&format!("{dir}/"));
        names.retain(|name| !skipped.iter().any(|start| name.starts_with(&format!("{dir}/{start}"))));
        // In the order in which they were made; names break ties.
        names.sort_by_cached_key(|name| (read_recording(name).began, *name));
        for name in names {
            self.check(name);
        }
    }

    /// Checks the recordings in `dir` that have these prefixes, in this order.
    pub(crate) fn check_list(&mut self, dir: &str, starts: &[&str]) {
        for start in starts {
            let found = covered(&format!("{dir}/{start}"));
            assert_eq!(found.len(), 1, "{dir}/{start}");
            self.check(found[0]);
        }
    }

    pub(crate) fn check(&mut self, name: &str) {
        let recording = read_recording(name);
        self.advance_to(recording.began + self.lag);
        let (argv, env) = self.without_env(&recording.argv);
        let (stdout, stderr, exit) = self.run(&argv, &env, recording.limit);
        self.compare(name, &recording, &stdout, &stderr, exit);

        let ended = recording.began + recording.took;
        // If the simulated command took longer than the real one, all later ones are delayed.
        if self.world.now() > ended + self.lag {
            self.lag = Duration::try_from(self.world.now().duration_since(ended)).unwrap();
        }
    }

    /// Strips a prefix such as `env HOME=/nonexistent`. The replay's environment has no home directory
    /// anyway.
    fn without_env(&self, argv: &[String]) -> (Vec<String>, ClientEnv) {
        let at = argv.iter().position(|w| w == "kwbase").unwrap();
        (argv[at..].to_vec(), self.env.clone())
    }

    /// Checks a start command whose stdout and stderr were recorded together. It begins at line `at` of the
    /// file.
    pub(crate) fn check_start_at_line(&mut self, name: &str, at: usize) {
        let text = recording_text(name);
        let mut lines = text.lines().skip(at);
        let line = lines.next().unwrap().trim_start_matches("$ ").to_owned();
        let wanted: Vec<&str> = lines.take_while(|l| !l.starts_with("---")).collect();
        let env = self.env.clone();
        let (stdout, stderr, exit) = self.run(&argv(&line), &env, Duration::from_secs(10));
        let printed = stderr + &stdout;
        let printed: Vec<&str> = printed.lines().collect();
        // The recording does not include the time that `--background` took to return, so add it to the lag.
        self.lag += Duration::from_secs(3);

        if printed != wanted || exit != Some(0) {
            self.differences.push(format!(
                "{name}: {exit:?}\n{}\n--- wanted\n{}",
                printed.join("\n"),
                wanted.join("\n")
            ));
        }
        self.checked.insert(name.to_owned());
    }

    fn compare(&mut self, name: &str, recording: &Recording, stdout: &str, stderr: &str, exit: Option<i32>) {
        // A decommission that waits prints its table again and again, and how often differs between runs.
        let waits =
            recording.argv.iter().any(|w| w == "decommission") && recording.stdout.lines().count() > 2;
        let mask = |text: &str| {
            let lines = masked(text);
            if waits { once_each(&lines) } else { lines }
        };

        for (stream, ours, theirs) in
            [("stdout", stdout, &recording.stdout), ("stderr", stderr, &recording.stderr)]
        {
            let ours = mask(ours);
            let theirs = mask(theirs);
            if ours != theirs {
                let text =
                    format!("{name}: {stream}\n{}\n--- wanted\n{}", ours.join("\n"), theirs.join("\n"));
                self.differences.push(text);
            }
        }
        if exit != recording.exit {
            self.differences
                .push(format!("{name}: exit {exit:?}, wanted {:?}\n{stdout}{stderr}", recording.exit));
        }
        self.checked.insert(name.to_owned());
    }

    pub(crate) fn done(self) -> BTreeSet<String> {
        assert!(
            self.differences.is_empty(),
            "{} differences:\n\n{}",
            self.differences.len(),
            self.differences.join("\n\n")
        );
        self.checked
    }
}

/// Masks what differs between runs: times, counts, build stamps, table padding and progress dots. A number at
/// the start of a line is a node id, and is kept.
fn masked(text: &str) -> Vec<String> {
    text.lines()
        .filter(|l| !l.ends_with("cannot reuse client connection"))
        .map(|l| if !l.is_empty() && l.bytes().all(|b| b == b'.') { "." } else { l })
        .map(mask_line)
        .collect()
}

/// Replaces a count, date or time with a placeholder. A number that is the line's first word is kept.
fn mask_word(word: &str, is_first: bool) -> &str {
    let bytes = word.as_bytes();
    let is_count = !is_first && bytes.iter().all(u8::is_ascii_digit);
    let is_date = word.len() == 10 && bytes[4] == b'-' && word.starts_with("20");
    let is_time = word.len() >= 8 && bytes[2] == b':' && bytes[5] == b':';
    let is_log_date = word.len() == 7 && word.starts_with('E') && bytes[1..].iter().all(u8::is_ascii_digit);

    if is_count {
        "#"
    } else if is_date {
        "<date>"
    } else if is_time {
        "<time>"
    } else if is_log_date {
        "E<date>"
    } else {
        word
    }
}

/// Masks each word of a line, and collapses the padding and the rules of tables.
fn mask_line(line: &str) -> String {
    for stamp in ["Build Time:", "Build SHA-1:"] {
        if line.starts_with(stamp) {
            return stamp.to_owned();
        }
    }

    let mut out = String::new();
    let mut word = String::new();
    let mut first = true;
    let flush = |word: &mut String, out: &mut String, first: &mut bool| {
        if !word.is_empty() {
            *out += mask_word(word, *first);
            *first = false;
            word.clear();
        }
    };

    for c in line.chars() {
        if c.is_whitespace() || ",|<>'\"()+".contains(c) {
            flush(&mut word, &mut out, &mut first);
            // Collapse any padding to one space. Dashes are collapsed below.
            if !(c == ' ' && out.ends_with(' ')) {
                out.push(c);
            }
        } else if c == '-' && word.chars().all(|c| c == '-') {
            word = "-".to_owned();
        } else {
            word.push(c);
        }
    }
    flush(&mut word, &mut out, &mut first);
    out.trim_end().to_owned()
}

/// Removes duplicate lines and keeps the order, for a table that is printed again at every change.
fn once_each(lines: &[String]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    lines.iter().filter(|l| seen.insert(l.as_str())).cloned().collect()
}
