//! The cluster of a benchmark, which is restored to the same data before each run.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::ValueEnum as _;
use futures_util::future::try_join_all;
use kwdb_scale::core::fact::Fact;
use kwdb_scale::core::observation::Observation;
use kwdb_scale::core::observation::health::range_health;
use kwdb_scale::core::rows::{Query, RangeRow, Rows};
use kwdb_scale::{Change, Cluster, Forecast, NodeClass, ReviewRequest};
use kwdb_scale_sim::lab::{Lab, LabHost, LabInfo};
use tokio::time::{sleep, timeout};

use super::program::{Finished, run_to_end};
use super::series::Sensors;
use super::session::Session;
use super::{LONGEST, POLL, load};
use crate::cli::{BenchArgs, change_line};
use crate::commands::lab::blocking;
use crate::failure::Failure;
use crate::lab;
use crate::terminal::Ui;

/// A passing refusal must not end a benchmark that has run for minutes.
const REVIEW_PATIENCE: Duration = Duration::from_secs(60);

/// The cluster counts as settled once its replica counts have not changed for this long.
const SETTLED: Duration = Duration::from_secs(30);
/// Deadline for a started cluster to accept the change.
const HEALTH_DEADLINE: &str = "5m";

pub(super) struct Rig<'a> {
    ui: Ui,
    pub args: &'a BenchArgs,
    sensors: Option<Sensors>,
    pub info: LabInfo,
    pub cluster: Cluster,
    /// The host of the gateway, and the host that leaves or joins.
    pub first: LabHost,
    pub last: LabHost,
    /// Number of nodes before the change.
    pub members: usize,
    pub ranges: usize,
    /// The uncompressed bytes on the last node before the change.
    pub bytes: Option<u64>,
}

impl<'a> Rig<'a> {
    /// Fills the lab in `args.dir`, waits until nothing moves, and copies its stores. With `has_spare`, adds
    /// a host that can join.
    pub(super) async fn prepare(
        ui: &Ui,
        args: &'a BenchArgs,
        members: usize,
        has_spare: bool,
    ) -> Result<Self, Failure> {
        let dir = args.dir.clone();
        let range_count = args.ranges();
        let range_size = args.relational_range_size();
        let info = blocking(move || {
            let mut lab = Lab::open(&dir)?;
            load::fill(&lab, range_count, range_size)?;
            if has_spare {
                lab::add(&mut lab)?;
            }
            Ok(lab.info().clone())
        })
        .await?;
        let (Some(first), Some(last)) = (info.hosts.first().cloned(), info.hosts.last().cloned()) else {
            return Err(Failure::other("the cluster has no hosts"));
        };

        let cluster = Cluster::open(&write_cluster_file(&info)?).await?;
        let sensors = args.ts_tables.map(|tables| Sensors::new(tables, args.range_size));
        if let Some(sensors) = sensors {
            ui.say("loading the time-series tables …");
            sensors.load(&Session::connect(&first.sql_address).await?, &cluster, members).await?;
        }

        ui.say("waiting until nothing moves …");
        let ranges = settle(&cluster).await?;
        let mut rig =
            Self { ui: *ui, args, sensors, info, cluster, first, last, members, ranges, bytes: None };
        rig.bytes = rig.bytes_on_last().await?;

        // Every run starts from this copy of the stores.
        stop(&rig.info).await?;
        copy(&rig.stores(), &backup_directory(&rig.info), Direction::Save).await?;
        Ok(rig)
    }

    fn stores(&self) -> Vec<PathBuf> {
        self.info.hosts.iter().flat_map(|host| host.stores.iter().cloned()).collect()
    }

    /// Returns the uncompressed bytes in the newest store.
    pub(super) async fn bytes_on_last(&self) -> Result<Option<u64>, Failure> {
        let sizes = self.cluster.details(&self.cluster.observe().await?).await.queried.sizes;
        Ok(sizes.known().and_then(|sizes| sizes.iter().max_by_key(|row| row.store_id)?.logical_bytes))
    }

    /// Resets the cluster for the next measurement: restarts the members from the saved copy of their stores,
    /// and waits until `kwscale check` accepts a change.
    pub(super) async fn restore(&self) -> Result<(), Failure> {
        stop(&self.info).await?;
        copy(&self.stores(), &backup_directory(&self.info), Direction::Restore).await?;
        start(&self.info, &self.cluster, self.members).await?;
        if let Some(range_size) = self.args.relational_range_size() {
            let dir = self.info.dir.clone();
            let count = self.args.ranges();
            blocking(move || load::spread_leases(&Lab::open(&dir)?, count, range_size)).await?;
        }

        // The last host is either a spare that can join, or the member that is to leave.
        let change = if self.members < self.info.hosts.len() { "scale-out" } else { "scale-in" };
        self.kwscale(&["check", "--wait-healthy", HEALTH_DEADLINE, change, self.last.name.as_str()])
            .await
            .map(drop)
    }

    /// Runs `kwbase` with the flag for the cluster's security.
    pub(super) async fn kwbase(&self, arguments: &[&str]) -> Result<Finished, Failure> {
        let security = match &self.info.certs_dir {
            Some(dir) => format!("--certs-dir={}", dir.display()),
            None => "--insecure".to_owned(),
        };
        run_to_end(&self.info.kwbase, &[arguments, &[security.as_str()]].concat()).await
    }

    pub(super) async fn start_last(&self) -> Result<(), Failure> {
        let dir = self.info.dir.clone();
        let name = self.last.name.clone();
        blocking(move || Lab::open(&dir)?.restart(name.as_str())).await
    }

    /// Runs this program on the cluster.
    async fn kwscale(&self, arguments: &[&str]) -> Result<Finished, Failure> {
        let program = std::env::current_exe()
            .map_err(|e| Failure::other(format!("cannot find the path of this program: {e}")))?;
        let file = rpc_cluster_file(&self.info).display().to_string();
        run_to_end(&program, &[&["--cluster", file.as_str()], arguments].concat()).await
    }

    /// Returns the forecast of a change with the benchmark's options, and a future that runs `kwscale plan`
    /// and `kwscale apply`.
    pub(super) async fn plan(
        &self,
        change: Change,
    ) -> Result<(Forecast, impl Future<Output = Result<Finished, Failure>>), Failure> {
        // Delete the journals, so that the forecast does not use the timings of an earlier run.
        let _ = self.cluster.journal_directory().map(std::fs::remove_dir_all);

        let mut change = change.pace(self.args.pace.into());
        if let Some(rate) = self.args.rate {
            change = change.rate(rate);
        }

        let review = self.cluster.review(ReviewRequest::new(change).patience(REVIEW_PATIENCE)).await?;
        let change_arguments = change_line(&Change::from(&review.request));
        let forecast = review.forecast.clone();

        // This fails if the change is refused. The plan itself is made again by the program that is measured.
        drop(review.into_plan()?);
        let forecast = forecast.ok_or_else(|| Failure::other("the change has nothing to do"))?;
        let apply = async move {
            let plan = plan_file(&self.info).display().to_string();
            let mut arguments = vec!["plan", "-o", &plan];
            arguments.extend(change_arguments.split(' '));

            self.kwscale(&arguments).await?;
            self.kwscale(&["apply", "--yes", "--events", "json", &plan]).await
        };
        Ok((forecast, apply))
    }

    /// Returns the name of kwscale's row in a report.
    pub(super) fn our_name(&self) -> String {
        let pace = self.args.pace.to_possible_value();
        format!("kwscale, pace {}", pace.as_ref().map_or("", |value| value.get_name()))
    }

    /// Runs `work`, and returns its result with the latencies that an SQL client saw meanwhile. Also keeps
    /// listing the ranges for `see`, which returns the delay before the next listing. Fails if time-series
    /// rows are missing afterwards. On a secure cluster, no latencies are measured and no rows are checked.
    pub(super) async fn watch<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
        mut see: impl FnMut(&[RangeRow]) -> Duration,
    ) -> Result<(T, load::Latencies), Failure> {
        let facts = self.cluster.ports().facts;
        let gateway = &self.first.sql_address;
        let listing = async {
            loop {
                let answer = timeout(POLL * 5, facts.fetch(gateway, &Query::Ranges)).await;
                let pause = match answer.map(|answer| answer.map(|answer| answer.rows)) {
                    Ok(Ok(Rows::Ranges(ranges))) => see(&ranges),
                    _ => POLL,
                };
                sleep(pause).await;
            }
        };
        let is_over = AtomicBool::new(false);
        let working = async {
            // `listing` never ends, so it runs for as long as `work` does.
            let done = tokio::select! {
                failure = listing => Err(failure),
                done = work => done,
            };
            is_over.store(true, Ordering::Relaxed);
            done
        };
        if self.info.certs_dir.is_some() {
            return Ok((working.await?, load::Latencies::default()));
        }

        let session = Session::connect(gateway).await?;
        let busy_clients =
            (0..self.args.busy_clients).map(|_| load::busy_client(gateway, self.sensors, &is_over));
        let (done, (written, mut latencies), busy_reads) = tokio::try_join!(
            working,
            load::client(&session, self.sensors, &is_over),
            try_join_all(busy_clients)
        )?;
        latencies.busy_reads = busy_reads.concat();
        if let Some(sensors) = self.sensors {
            let rows = sensors.prove(&session, &self.cluster, written).await?;
            self.ui.say(format_args!(
                "… the lease holders return all {rows} rows, and the counters of every range's replicas agree"
            ));
        }
        Ok((done, latencies))
    }
}

pub(super) fn remove_files(info: &LabInfo) {
    let _ = std::fs::remove_dir_all(backup_directory(info));
    for file in [rpc_cluster_file(info), plan_file(info)] {
        let _ = std::fs::remove_file(file);
    }
}

fn backup_directory(info: &LabInfo) -> PathBuf {
    info.dir.join("copy")
}

/// Writes a copy of the lab's `cluster.toml` that requires the admin RPC, and has the default policy in place of a
/// lab's shorter waits.
fn write_cluster_file(info: &LabInfo) -> Result<PathBuf, Failure> {
    let original = lab::cluster_file(info);
    let unreadable = |why: String| Failure::other(format!("{} cannot be read: {why}", original.display()));
    let text = std::fs::read_to_string(&original).map_err(|e| unreadable(e.to_string()))?;
    let mut spec: toml::Table = text.parse().map_err(|e: toml::de::Error| unreadable(e.to_string()))?;

    spec.remove("policy");
    if let Some(toml::Value::Table(cluster)) = spec.get_mut("cluster") {
        cluster.insert("control".to_owned(), "rpc".into());
    }

    let copy = rpc_cluster_file(info);
    std::fs::write(&copy, spec.to_string())
        .map_err(|e| Failure::other(format!("{} cannot be written: {e}", copy.display())))?;
    Ok(copy)
}

fn rpc_cluster_file(info: &LabInfo) -> PathBuf {
    info.dir.join("bench.toml")
}

fn plan_file(info: &LabInfo) -> PathBuf {
    info.dir.join("bench-plan.json")
}

/// Waits until the replica counts stop changing. Returns the number of ranges.
pub(super) async fn settle(cluster: &Cluster) -> Result<usize, Failure> {
    let begun = Instant::now();

    // This holds the replica count of each node, and the time since which those have not changed.
    let mut last: Option<(Vec<u64>, Instant)> = None;
    while begun.elapsed() < LONGEST {
        let observation = cluster.observe().await?;
        let counts: Option<Vec<u64>> =
            observation.nodes.values().map(|n| n.replicas.known().copied()).collect();
        match (counts, &last) {
            (Some(counts), Some((before, since))) if counts == *before => {
                if since.elapsed() >= SETTLED {
                    return Ok(observation.ranges.known().map_or(0, Vec::len));
                }
            }
            (Some(counts), _) => last = Some((counts, Instant::now())),
            (None, _) => last = None,
        }
        sleep(POLL).await;
    }
    Err(Failure::other(format!("replicas still move after {} s", LONGEST.as_secs())))
}

async fn stop(info: &LabInfo) -> Result<(), Failure> {
    let dir = info.dir.clone();
    let hosts = info.hosts.clone();
    blocking(move || {
        let lab = Lab::open(&dir)?;
        for host in &hosts {
            if lab.runs(host.name.as_str())? {
                lab.kill(host.name.as_str())?;
            }
        }
        Ok(())
    })
    .await
}

/// Starts all nodes at once, because none is ready before there is a quorum, and waits for a healthy cluster.
async fn start(info: &LabInfo, cluster: &Cluster, members: usize) -> Result<(), Failure> {
    let starts = info.hosts.iter().take(members).map(|host| {
        let dir = info.dir.clone();
        let name = host.name.clone();
        tokio::spawn(blocking(move || Lab::open(&dir)?.restart(name.as_str())))
    });

    // Collecting spawns every start before the first is awaited.
    for start in starts.collect::<Vec<_>>() {
        start.await.map_err(|e| Failure::other(format!("a start was cut off: {e}")))??;
    }
    let begun = Instant::now();
    while begun.elapsed() < LONGEST {
        if let Ok(observation) = cluster.observe().await
            && is_healthy_and_settled(&observation, members)
        {
            return Ok(());
        }
        sleep(POLL).await;
    }
    Err(Failure::other("the cluster did not come back from its copy"))
}

fn is_healthy_and_settled(observation: &Observation, members: usize) -> bool {
    let live =
        observation.of_class(NodeClass::Member).filter(|n| n.is_healthy() == Fact::Known(true)).count();
    let health = range_health(observation, observation.counted_members(), &BTreeSet::new());
    live == members && matches!(health, Fact::Known(h) if h.is_good() && h.with_learners == 0)
}

#[derive(Clone, Copy)]
enum Direction {
    Save,
    Restore,
}

async fn copy(stores: &[PathBuf], dir: &Path, direction: Direction) -> Result<(), Failure> {
    for (i, store) in stores.iter().enumerate() {
        let backup = dir.join(i.to_string());
        let (from, to) = match direction {
            Direction::Save => (store.clone(), backup),
            Direction::Restore => (backup, store.clone()),
        };
        let copied = tokio::task::spawn_blocking(move || {
            if to.exists() {
                std::fs::remove_dir_all(&to)?;
            }
            // A host that has not joined has no store.
            if from.exists() { copy_dir(&from, &to) } else { Ok(()) }
        });
        let copied = copied.await.map_err(|e| Failure::other(format!("a copy was cut off: {e}")))?;
        copied.map_err(|e| Failure::other(format!("{} cannot be copied: {e}", store.display())))?;
    }
    Ok(())
}

fn copy_dir(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
