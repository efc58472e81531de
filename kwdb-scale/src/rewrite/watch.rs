//! Tests that a rewrite may go on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kwdb_scale_core::comparison::rewrite::{
    Obstacle, find_absent_members, find_obstacle_to_reads, find_obstacle_to_writes, queries_for_obstacles,
};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observe::survey;
use kwdb_scale_core::ports::Ports;
use kwdb_scale_core::rows::Query;
use kwdb_scale_core::topology::release::Feature;
use tokio::sync::Mutex;

use crate::cluster::Cluster;

const POLL: Duration = Duration::from_secs(2);

pub(super) struct Watch {
    pub(super) cluster: Cluster,
    pub(super) ports: Ports,
    pub(super) first: Observation,
    /// Until then, replicas may be compared with balancing on.
    is_writing: AtomicBool,
    /// No row may be written, because nobody has accepted that deleted ones can come back.
    may_revive_deleted_rows: bool,
    /// The number of looks that have begun.
    looks: AtomicU64,
    last_look: Mutex<Option<(u64, Arc<Observation>)>>,
}

impl Watch {
    pub(super) fn new(cluster: &Cluster, first: Observation, may_revive_deleted_rows: bool) -> Self {
        Self {
            cluster: cluster.clone(),
            ports: cluster.ports_of(&first),
            first,
            is_writing: AtomicBool::new(false),
            may_revive_deleted_rows,
            looks: AtomicU64::new(0),
            last_look: Mutex::default(),
        }
    }

    pub(super) fn begin_writing(&self) {
        self.is_writing.store(true, Ordering::Relaxed);
    }

    /// Returns the ranges and the settings as they are now. The tables that wait for a look share the next one.
    pub(super) async fn look(&self) -> Result<Arc<Observation>, Obstacle> {
        let begun_before = self.looks.load(Ordering::Relaxed);
        let mut last_look = self.last_look.lock().await;

        let now = match &*last_look {
            Some((number, now)) if *number >= begun_before => now.clone(),
            _ => {
                let number = self.looks.fetch_add(1, Ordering::Relaxed);
                let now = Arc::new(self.look_after(self.must_be_unlocked(), queries_for_obstacles()).await?);
                last_look.insert((number, now)).1.clone()
            }
        };
        self.must_have_no_obstacle(&now)?;
        Ok(now)
    }

    /// Unlike [`look`](Self::look), this lists no ranges, and allows a copy.
    pub(super) async fn must_have_all_members(&self) -> Result<(), Obstacle> {
        let now =
            self.look_after(self.must_be_unlocked(), [Query::Liveness, Query::Nodes].into_iter()).await?;
        find_absent_members(&self.first, &now).map_or(Ok(()), Err)
    }

    /// Like [`look`](Self::look), but passes over a repair that the rewrite will displace.
    pub(super) async fn look_before_start(&self) -> Result<(), Obstacle> {
        let must_be_free = async {
            match self.must_be_unlocked().await {
                Err(_) if self.cluster.running_last_part().await.is_some() => Ok(()),
                result => result,
            }
        };
        self.must_have_no_obstacle(&self.look_after(must_be_free, queries_for_obstacles()).await?)
    }

    fn must_have_no_obstacle(&self, now: &Observation) -> Result<(), Obstacle> {
        let mut obstacle = find_obstacle_to_reads(&self.first, now);
        if obstacle.is_none() && self.is_writing.load(Ordering::Relaxed) {
            obstacle =
                find_obstacle_to_writes(now).or_else(|| self.may_revive_deleted_rows.then(lost_deletes));
        }
        obstacle.map_or(Ok(()), Err)
    }

    async fn look_after(
        &self,
        test: impl Future<Output = Result<(), Obstacle>>,
        queries: impl Iterator<Item = Query>,
    ) -> Result<Observation, Obstacle> {
        let deadline = self.cluster.0.access.observe_deadline();
        let queries = queries.collect();
        let looking = async {
            test.await?;
            let now = survey(&*self.ports.facts, &self.first.gateway, queries).await;
            now.map_err(|error| Obstacle::unreadable(&error.chain()))
        };
        tokio::time::timeout(deadline, looking)
            .await
            .unwrap_or_else(|_| Err(Obstacle::unreadable("no answer in time")))
    }

    /// A statement can take minutes, in which a repair may begin to move replicas.
    pub(super) async fn during<T>(&self, statement: impl Future<Output = T>) -> Result<T, Obstacle> {
        let watching = async {
            loop {
                tokio::time::sleep(POLL).await;
                self.look().await?;
            }
        };
        tokio::select! {
            biased;
            result = statement => Ok(result),
            obstacle = watching => obstacle,
        }
    }

    async fn must_be_unlocked(&self) -> Result<(), Obstacle> {
        let (message, cure) = match self.ports.lock.holder().await {
            Ok(None) => return Ok(()),
            Ok(Some(holder)) => (holder, "try again when that operation has ended or is paused"),
            Err(error) => (
                format!("it is unknown whether an operation runs: {}", error.chain()),
                "try again when the lock can be read",
            ),
        };
        Err(Obstacle { check: "rewrite-lock", message, cure: cure.to_owned() })
    }
}

fn lost_deletes() -> Obstacle {
    Obstacle {
        check: "lost-deletes",
        message: format!(
            "before KWDB {}, a replica that has lost a DELETE looks like the only one that has kept those rows, so a \
             rewrite would bring them back",
            Feature::WriteHistory.since()
        ),
        cure: "repeat each DELETE of the last minutes before the cut; then add --accept lost-deletes"
            .to_owned(),
    }
}
