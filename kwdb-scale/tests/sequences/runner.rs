//! Runs sequences on all cores, and prints those that fail.

use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Mutex;

use futures_util::FutureExt as _;

use crate::action::{Sequence, Setup};
use crate::generator::Generator;
use crate::outcomes::Outcome;
use crate::rest::come_to_rest;
use crate::scene::Scene;
use crate::{Checked, controller, supervisors, year};

pub(crate) enum Case {
    Random(u64),
    Listed(&'static str, Sequence),
    /// Controllers run for days, with the events of this seed.
    Controller(u64),
    /// A site with a controller lives through the year of this seed.
    Year(u64),
    /// Two supervisors live through the events of this seed.
    Supervisors(u64),
}

/// Makes a case of each function, with that function's name.
macro_rules! listed {
    ($($function:ident),* $(,)?) => {
        vec![$(Case::Listed(stringify!($function), $function())),*]
    };
}
pub(crate) use listed;

pub(crate) struct Report {
    pub(crate) name: String,
    pub(crate) sequence: Sequence,
    pub(crate) log: Vec<String>,
    pub(crate) transcript: Vec<String>,
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) result: Checked,
}

impl Report {
    /// Writes the transcript to the directory `KWDB_SCALE_LOGS`, if that is set, and frees its memory.
    fn save_transcript(&mut self) {
        let transcript = std::mem::take(&mut self.transcript);
        let Some(directory) = std::env::var_os("KWDB_SCALE_LOGS").map(PathBuf::from) else { return };

        std::fs::create_dir_all(&directory).unwrap();
        std::fs::write(directory.join(format!("{}.log", self.name)), transcript.join("\n") + "\n").unwrap();
    }

    pub(crate) fn print(&self) {
        let name = &self.name;
        let verdict = match &self.result {
            Ok(()) => "passed".to_owned(),
            Err(broken) => format!("FAILED: {broken}"),
        };
        println!(
            "{name}:\n{}\n\n{}\n\n{name} {verdict}\n",
            self.log.join("\n"),
            self.sequence.to_source(name)
        );
    }
}

pub(crate) fn run_all(cases: Vec<Case>) -> Vec<Report> {
    let cases = Mutex::new(cases.into_iter());
    let reports = Mutex::new(Vec::new());
    let is_verbose = std::env::var_os("KWDB_SCALE_VERBOSE").is_some();

    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            scope.spawn(|| {
                for case in std::iter::from_fn(|| cases.lock().unwrap().next()) {
                    let mut report = run(case);
                    report.save_transcript();
                    if is_verbose || report.result.is_err() {
                        report.print();
                    }
                    reports.lock().unwrap().push(report);
                }
            });
        }
    });
    reports.into_inner().unwrap()
}

pub(crate) fn run(case: Case) -> Report {
    match case {
        Case::Listed(name, sequence) => run_phases(name.to_owned(), sequence.setup, async |scene| {
            for action in sequence.actions {
                scene.perform(action).await?;
            }
            come_to_rest(scene).await
        }),
        Case::Controller(seed) => {
            run_phases(format!("controller_{seed}"), controller::choose_setup(seed), async |scene| {
                Box::pin(controller::simulate(scene)).await?;
                come_to_rest(scene).await
            })
        }
        Case::Year(seed) => run_phases(format!("year_{seed}"), year::choose_setup(seed), async |scene| {
            Box::pin(year::simulate(scene)).await
        }),
        Case::Supervisors(seed) => {
            run_phases(format!("supervisors_{seed}"), supervisors::choose_setup(seed), async |scene| {
                Box::pin(supervisors::simulate(scene)).await
            })
        }
        Case::Random(seed) => {
            let mut generator = Generator::new(seed);
            run_phases(format!("seed_{seed}"), generator.choose_setup(), async |scene| {
                while let Some(actions) = generator.next_actions(scene) {
                    for action in actions {
                        scene.perform(action).await?;
                    }
                }
                come_to_rest(scene).await
            })
        }
    }
}

fn run_phases(
    name: String,
    setup: Setup,
    perform_actions: impl AsyncFnOnce(&mut Scene) -> Checked,
) -> Report {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();

    runtime.unwrap().block_on(async {
        let mut scene = Scene::new(setup).await;
        let phases = AssertUnwindSafe(perform_actions(&mut scene));
        let result = phases.catch_unwind().await.unwrap_or_else(|_| Err("it panicked".to_owned()));

        let sequence = Sequence { setup: scene.setup, actions: scene.actions };
        let outcomes = scene.probe.record().outcomes.clone();
        let transcript = std::mem::take(&mut scene.probe.record().transcript);
        Report { name, sequence, log: scene.probe.log(), transcript, outcomes, result }
    })
}
