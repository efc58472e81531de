//! Random changes and faults on a lab, beside clients.
//!
//! A seed chooses a few rounds (`round.rs`). In each, another process makes a change with the library
//! (`operator.rs`), while this one injects a fault. The operator then follows our cures, and `judge.rs` reads
//! the result from the servers' tables. Only real nodes have rows, which `clients.rs` writes and proves.

mod clients;
mod cut;
pub(crate) mod judge;
pub(crate) mod operator;
#[allow(dead_code, reason = "shared with the sequences")]
#[path = "../../../../kwdb-scale/tests/sequences/random.rs"]
pub(crate) mod random;
mod round;
#[allow(unused_imports, reason = "its unit test needs a harness")]
#[path = "../../../src/commands/bench/series.rs"]
mod series;
#[path = "../../../src/commands/bench/session.rs"]
mod session;

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs, thread};

use kwdb_scale_sim::lab::{Lab, LabHost};

pub(crate) use self::clients::Clients;
pub(crate) use self::cut::Cut;
use self::random::Random;
use self::round::Round;
use crate::netns;
use crate::support::{Case, TestLab};

const ROUNDS: usize = 3;
const SPEED: u32 = 20;
/// Number of members at the start.
const HOSTS: usize = 4;
/// Deadline of a statement.
const LONGEST: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_secs(1);

/// The error of the files that are shared with the benchmark.
#[derive(Debug)]
struct Failure(String);

impl Failure {
    fn other(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

impl From<kwdb_scale::Error> for Failure {
    fn from(error: kwdb_scale::Error) -> Self {
        Self(error.to_string())
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Failing {
    Processes,
    Network,
}

/// Nodes are killed or frozen during random changes, or the process that makes the change is killed.
/// Afterwards, every range must have its replicas, the cluster settings must be restored, and no row may be
/// missing.
pub(crate) fn lose_no_row_and_leave_nothing_behind(case: &Case) {
    run_random_changes_and_check_the_cluster(case, Failing::Processes);
}

/// The network is cut during random changes. Afterwards, every range must have its replicas, the cluster
/// settings must be restored, and no row may be missing.
pub(crate) fn cuts_lose_no_row_and_leave_nothing_behind(case: &Case) {
    if netns::can_create_hosts("faults_cuts") {
        run_random_changes_and_check_the_cluster(case, Failing::Network);
    }
}

fn run_random_changes_and_check_the_cluster(case: &Case, failing: Failing) {
    let list = env::var("KWDB_SCALE_FAULT_SEEDS").unwrap_or_else(|_| "1".to_owned());
    let Ok(seeds) = list.split(',').map(|seed| seed.trim().parse()).collect::<Result<Vec<u64>, _>>() else {
        panic!("KWDB_SCALE_FAULT_SEEDS is {list:?}; write a list of numbers, such as 1,2,3");
    };

    for seed in seeds {
        run_seed(case, seed, failing);
    }
}

fn run_seed(case: &Case, seed: u64, failing: Failing) {
    let lab = match failing {
        Failing::Processes => case.lab(HOSTS as u32, SPEED, &["--ranges", "10"]),
        // With five members, a scale-in makes ranges drop replicas, which needs the guard.
        Failing::Network => case.lab(5, SPEED, &["--ranges", "10", "--hosts", "netns"]),
    };
    let _logs = KeepLogs { lab: &lab, seed };
    let clients = case.real.is_some().then(|| Clients::start(&lab));
    let settings = judge::settings(&lab);
    lab.wait_until_members_know_all_stores();

    let mut random = Random::new(seed);
    for _ in 0..ROUNDS {
        let round = Round::choose(&mut random, &lab, failing);
        println!("seed {seed}: {round:?}");
        round.play(case, &lab);

        case.until("every range is whole", 120, || judge::is_whole(&lab));
        assert_eq!(judge::settings(&lab), settings, "the settings are not restored");
    }

    if let Some(clients) = clients {
        println!("seed {seed}: {} rows of each kind can be read", clients.stop_and_verify_rows(&lab));
    }
}

fn running_hosts(dir: &Path) -> Vec<LabHost> {
    let lab = Lab::open(dir).unwrap();
    lab.info().hosts.iter().filter(|host| lab.runs(host.name.as_str()).unwrap()).cloned().collect()
}

/// Saves the nodes' logs and the journals if the case fails.
struct KeepLogs<'a> {
    lab: &'a TestLab<'a>,
    seed: u64,
}

impl Drop for KeepLogs<'_> {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }

        let kept = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("faults-{}", self.seed));
        let _ = fs::remove_dir_all(&kept);
        let _ = fs::create_dir_all(&kept);

        let mut copy = Command::new("find");
        copy.args([".", "(", "-name", "logs", "-o", "-name", "kwscale-journal", ")", "-prune"]);
        copy.args(["-exec", "cp", "-r", "--parents", "{}"]).arg(&kept).arg(";");
        let _ = copy.current_dir(self.lab.inside("")).status();
        println!("seed {} has failed; its logs are in {}", self.seed, kept.display());
    }
}
