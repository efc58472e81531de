//! An inventory, a power switch, a load balancer and metrics, all as files in one directory.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};

use jiff::Timestamp;
use kwdb_scale::controller::{Desired, Fence, Overview, Platform, Report};
use kwdb_scale::{Cluster, HookNode, HookResult, Hooks, HostName, NodeClass, Status, async_trait};
use tokio::sync::Mutex;
use tokio::{fs, process};

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) struct Directory {
    path: PathBuf,
    /// The number of alerts that have not cleared.
    alerts: AtomicI64,
    /// Held while the file `balancer` is rewritten.
    balancer: Mutex<()>,
}

#[async_trait]
impl Platform for Directory {
    async fn desired(&self, _: &Overview) -> Result<Desired> {
        let members = self.read_lines("members").await?;
        if members.is_empty() {
            return Err(format!("{} is missing or empty", self.path.join("members").display()).into());
        }

        let spares = self.read_lines("spares").await?;
        let released = self.read_lines("released").await?;
        Ok(Desired::members(members).spares(spares).released(released))
    }

    fn report(&self, report: &Report) {
        let change = match report {
            Report::Alert(_) => 1,
            Report::Cleared(_) => -1,
            Report::Event(event) if event.warning().is_none() => return,
            _ => 0,
        };
        self.alerts.fetch_add(change, Ordering::Relaxed);
        println!("{report}");
    }
}

#[async_trait]
impl Fence for Directory {
    async fn fence(&self, host: &HostName) -> Result<()> {
        let mut program = process::Command::new(self.path.join("fence"));
        let status = program.arg(host.as_str()).kill_on_drop(true).status().await?;
        if status.success() { Ok(()) } else { Err(status.to_string().into()) }
    }
}

#[async_trait]
impl Hooks for Directory {
    async fn joined(&self, node: &HookNode) -> HookResult {
        self.route(node, true).await
    }

    async fn leaving(&self, node: &HookNode) -> HookResult {
        self.route(node, false).await
    }
}

impl Directory {
    pub(crate) fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), alerts: AtomicI64::new(0), balancer: Mutex::default() }
    }

    pub(crate) fn has_fence(&self) -> bool {
        self.path.join("fence").exists()
    }

    /// Writes the metrics, and corrects the load balancer. A repair goes on if a hook fails, so that may have
    /// missed a change.
    pub(crate) async fn publish(&self, cluster: &Cluster) -> Result<()> {
        let _rewriting = self.balancer.lock().await;
        let status = cluster.status().await.ok();
        self.write_lines("metrics", self.metrics(status.as_ref())).await?;

        let Some(status) = status.filter(|status| status.unfinished.is_empty()) else { return Ok(()) };
        let members = status.nodes.into_iter().filter(|node| node.class == NodeClass::Member);
        self.write_lines("balancer", members.filter_map(|node| node.host)).await
    }

    /// Returns lines of Prometheus text. An unknown value is left out.
    fn metrics(&self, status: Option<&Status>) -> Vec<String> {
        let alerts = format!("kwdb_controller_alerts {}", self.alerts.load(Ordering::Relaxed));
        let Some(status) = status else { return vec![alerts, "kwdb_up 0".to_owned()] };

        let count = |count: usize| i64::try_from(count).ok();
        let gauges = [
            ("up", Some(1)),
            ("members", count(status.members)),
            ("nodes_down", count(status.nodes.iter().filter(|node| node.down_since.is_some()).count())),
            ("ranges_unavailable", status.ranges.as_ref().and_then(|ranges| count(ranges.unavailable))),
            (
                "ranges_under_replicated",
                status.ranges.as_ref().and_then(|ranges| count(ranges.under_replicated)),
            ),
            ("operation_running", Some(status.running.is_some().into())),
            // Alert on `time() - kwdb_operation_last_progress_seconds > 1800`.
            ("operation_last_progress_seconds", status.last_progress.map(Timestamp::as_second)),
        ];
        let known = gauges.into_iter().filter_map(|(name, value)| Some(format!("kwdb_{name} {}", value?)));
        known.chain([alerts]).collect()
    }

    async fn route(&self, node: &HookNode, takes_clients: bool) -> Result<()> {
        let host = node.host.as_ref().ok_or("its host is not configured")?;

        let _rewriting = self.balancer.lock().await;
        let mut hosts = BTreeSet::from_iter(self.read_lines("balancer").await?);
        if takes_clients {
            hosts.insert(host.to_string());
        } else {
            hosts.remove(host.as_str());
        }
        self.write_lines("balancer", hosts).await
    }

    async fn read_lines(&self, file: &str) -> Result<Vec<String>> {
        let path = self.path.join(file);
        match fs::read_to_string(&path).await {
            Ok(text) => Ok(text.split_whitespace().map(str::to_owned).collect()),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(e) => Err(format!("cannot read {}: {e}", path.display()).into()),
        }
    }

    async fn write_lines(&self, file: &str, lines: impl IntoIterator<Item = impl ToString>) -> Result<()> {
        let text: String = lines.into_iter().map(|line| line.to_string() + "\n").collect();

        // Replace the file by renaming, so that no reader sees half of it.
        let new = self.path.join(format!("{file}.new"));
        fs::write(&new, text).await?;
        Ok(fs::rename(new, self.path.join(file)).await?)
    }
}
