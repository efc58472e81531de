//! Tests that a rewrite may go on.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kwdb_scale_core::comparison::rewrite::{
    Obstacle, find_obstacle_to_reads, find_obstacle_to_writes, queries_for_obstacles,
};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observe::survey;
use kwdb_scale_core::ports::Ports;

use crate::cluster::Cluster;

const POLL: Duration = Duration::from_secs(2);

pub(super) struct Watch {
    pub(super) cluster: Cluster,
    pub(super) ports: Ports,
    pub(super) first: Observation,
    /// Until then, replicas may be compared with balancing on.
    is_writing: AtomicBool,
}

impl Watch {
    pub(super) fn new(cluster: &Cluster, first: Observation) -> Self {
        Self {
            cluster: cluster.clone(),
            ports: cluster.ports_of(&first),
            first,
            is_writing: AtomicBool::new(false),
        }
    }

    pub(super) fn begin_writing(&self) {
        self.is_writing.store(true, Ordering::Relaxed);
    }

    /// Returns the ranges and the settings as they are now.
    pub(super) async fn look(&self) -> Result<Observation, Obstacle> {
        self.look_after(self.must_be_unlocked()).await
    }

    /// Like [`look`](Self::look), but passes over a repair that the rewrite will displace.
    pub(super) async fn look_before_start(&self) -> Result<Observation, Obstacle> {
        let must_be_free = async {
            match self.must_be_unlocked().await {
                Err(_) if self.cluster.running_last_part().await.is_some() => Ok(()),
                result => result,
            }
        };
        self.look_after(must_be_free).await
    }

    async fn look_after(
        &self,
        test: impl Future<Output = Result<(), Obstacle>>,
    ) -> Result<Observation, Obstacle> {
        let deadline = self.cluster.0.access.observe_deadline();
        let looking = async {
            test.await?;
            let now =
                survey(&*self.ports.facts, &self.first.gateway, queries_for_obstacles().collect()).await;
            let now = now.map_err(|error| Obstacle::unreadable(&error.chain()))?;

            let mut obstacle = find_obstacle_to_reads(&self.first, &now);
            if obstacle.is_none() && self.is_writing.load(Ordering::Relaxed) {
                obstacle = find_obstacle_to_writes(&now);
            }
            obstacle.map_or(Ok(now), Err)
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
