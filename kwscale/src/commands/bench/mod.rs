//! `bench`: compares KWDB's documented commands with `apply`, on a temporary real cluster.
//!
//! The nodes are started and loaded with data. Once no replicas move, they are killed and their stores are
//! copied. Each run starts from that copy. During a run, the ranges are listed every second and a client
//! measures its latency.

mod load;
mod program;
mod repair;
mod rig;
mod scale_in;
mod scale_out;
mod series;
mod session;

use std::time::Duration;

use kwdb_scale_sim::lab::{Lab, LabOptions};

use super::lab::{blocking, make};
use crate::cli::{BenchArgs, BenchCommand};
use crate::failure::{Exit, Failure};
use crate::lab;
use crate::signals::StopSignals;
use crate::terminal::Ui;
use rig::Rig;

/// Number of hosts of a scale-in or a scale-out. The last one leaves or joins.
const HOSTS: usize = 4;
/// Deadline for the cluster to settle, and for one change.
const LONGEST: Duration = Duration::from_hours(1);
const POLL: Duration = Duration::from_secs(1);

/// Runs `kwscale bench` on a new lab, and removes the lab however the measurement ends.
pub(crate) async fn run(ui: &Ui, command: &BenchCommand) -> Result<Exit, Failure> {
    let (args, members) = match command {
        BenchCommand::ScaleIn(args) => (args, HOSTS),
        BenchCommand::ScaleOut(args) => (args, HOSTS - 1),
        BenchCommand::Repair { members, args } => (args, usize::from(*members)),
    };
    let has_spare = !matches!(command, BenchCommand::ScaleIn(_));

    let mut signals = StopSignals::watch()?;
    make_lab(ui, args, members, &mut signals).await?;
    let measuring = async {
        let rig = Rig::prepare(ui, args, members, has_spare).await?;
        match command {
            BenchCommand::ScaleIn(_) => scale_in::measure(ui, &rig).await,
            BenchCommand::ScaleOut(_) => scale_out::measure(ui, &rig).await,
            BenchCommand::Repair { .. } => repair::measure(ui, &rig).await,
        }
    };
    let measured = tokio::select! {
        measured = measuring => measured,
        _ = signals.next() => Err(Failure::other("interrupted: the cluster was ended")),
    };
    let dir = args.dir.clone();
    blocking(move || {
        let lab = Lab::open(&dir)?;
        rig::remove_files(lab.info());
        lab::down(lab)
    })
    .await?;
    measured.map(|()| Exit::Done)
}

/// Starts the benchmark's cluster in `--dir`, and removes it again if the start fails.
async fn make_lab(ui: &Ui, args: &BenchArgs, nodes: usize, signals: &mut StopSignals) -> Result<(), Failure> {
    if !args.kwbase.is_file() {
        return Err(Failure::usage(format!("--kwbase {}: there is no such program", args.kwbase.display())));
    }
    let options = LabOptions {
        nodes,
        // Ranges of a given size are created later, when the lab is filled.
        ranges: if args.relational_range_size().is_some() { 0 } else { args.ranges() },
        secure: args.secure,
        kwbase: Some(args.kwbase.clone()),
        deadline: LONGEST,
        ..LabOptions::new(&args.dir)
    };
    // An existing lab must not be deleted at the end.
    if std::fs::read_dir(&args.dir).is_ok_and(|mut dir| dir.next().is_some()) {
        return Err(Failure::usage(format!("--dir {} is not empty", args.dir.display())));
    }
    ui.say(format_args!("making {nodes} nodes in {} …", args.dir.display()));
    let made = make(options, Vec::new(), signals).await;
    if made.is_err()
        && let Ok(left) = Lab::open(&args.dir)
    {
        blocking(move || lab::down(left)).await?;
    }
    made.map(drop)
}

/// Measures KWDB's documented commands and then kwscale, `--runs` times, always from the same saved stores.
/// Returns the median run of each, and all pairs of runs. `key` gives the seconds by which runs are ranked.
async fn compare<W: Clone>(
    ui: &Ui,
    rig: &Rig<'_>,
    documented: impl AsyncFn() -> Result<W, Failure>,
    kwscale: impl AsyncFn() -> Result<W, Failure>,
    key: fn(&W) -> f64,
) -> Result<(W, W, Vec<(W, W)>), Failure> {
    let mut runs: Vec<(W, W)> = Vec::new();
    for _ in 0..rig.args.runs {
        let baseline = match runs.first() {
            Some((baseline, _)) if rig.args.one_baseline => baseline.clone(),
            _ => {
                rig.restore().await?;
                ui.say("the documented commands …");
                documented().await?
            }
        };
        ui.say(format_args!("… {:.1} s; the same data again, by kwscale …", key(&baseline)));
        rig.restore().await?;
        let with_kwscale = kwscale().await?;
        ui.say(format_args!("… {:.1} s", key(&with_kwscale)));
        runs.push((baseline, with_kwscale));
    }
    let median = |mut measurements: Vec<W>| {
        measurements.sort_by(|a, b| key(a).total_cmp(&key(b)));
        measurements.swap_remove(measurements.len() / 2)
    };
    let (baseline, with_kwscale) = runs.iter().cloned().unzip();
    Ok((median(baseline), median(with_kwscale), runs))
}
