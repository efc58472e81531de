//! Cost estimates for a plan, based on the cluster's earlier operations.

use std::pin::pin;

use futures_util::future::select;
use jiff::SignedDuration;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::forecast::{Forecast, Former, Measured, forecast};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::rows::Query;
use kwdb_scale_core::topology::ClusterId;

use crate::cluster::Cluster;

/// Number of recent journals that are searched for earlier removals.
const RECENT_JOURNALS: usize = 20;
const MEASURING_DEADLINE: SignedDuration = SignedDuration::from_secs(15);
/// If the servers' clock is ahead of ours by more than this, its speed is measured.
const LARGEST_CLOCK_LEAD: SignedDuration = SignedDuration::from_secs(10);
/// The interval between the two readings that measure the speed of the servers' clock.
const CLOCK_SAMPLE_INTERVAL: SignedDuration = SignedDuration::from_millis(300);

impl Cluster {
    /// Estimates the cost of a plan. `observation` must be the one that the plan was based on, or a newer
    /// one.
    pub(crate) async fn estimate_cost(&self, observation: &Observation, plan: &Plan) -> Forecast {
        let mut measured = Measured::by(self.recent_removals(&plan.cluster_id).await);
        self.measure_data(observation, plan, &mut measured).await;
        let clock_speed = self.server_clock_speed(observation).await;
        forecast(observation, plan, Some(&measured.with_clock(clock_speed)))
    }

    /// Records the sizes that the cluster reports within [`MEASURING_DEADLINE`].
    async fn measure_data(&self, observation: &Observation, plan: &Plan, measured: &mut Measured) {
        let ports = self.ports();
        let now = ports.clock.now();
        let deadline = now.checked_add(MEASURING_DEADLINE).unwrap_or(now);

        let reading = async {
            for query in Measured::queries(observation, plan) {
                if let Ok(answer) = ports.facts.fetch(&observation.gateway, &query).await {
                    measured.record(query, answer.rows);
                }
            }
        };
        select(pin!(reading), ports.clock.await_deadline(deadline)).await;
    }

    /// Returns what the journals of recent scale-ins have measured, newest first, for estimating the duration
    /// of the next. Skips unreadable journals.
    async fn recent_removals(&self, cluster: &ClusterId) -> Vec<Former> {
        let journals = &self.0.journals;
        let ids = journals.recent(RECENT_JOURNALS).await.unwrap_or_default();

        let mut found = Vec::new();
        for id in ids.iter().rev().take(RECENT_JOURNALS) {
            let Ok(journal) = journals.open(id).await else { continue };
            let Ok(records) = journal.records().await else { continue };
            found.extend(Former::of(&records).filter(|former| former.cluster_id == *cluster));
        }
        found
    }

    /// Returns the speed of the servers' clock relative to ours. Only a simulated cluster's clock runs
    /// faster, and it is then soon far ahead of ours.
    async fn server_clock_speed(&self, observation: &Observation) -> f64 {
        let ports = self.ports();
        let clock = &ports.clock;
        let Fact::Known(server_time) = &observation.server_time else { return 1.0 };
        // A time behind ours only shows that the review has been slow.
        if server_time.duration_since(clock.now()) <= LARGEST_CLOCK_LEAD {
            return 1.0;
        }

        let read_clocks = async || {
            let answer = ports.facts.fetch(&observation.gateway, &Query::Cluster).await;
            answer.ok().map(|answer| (clock.now(), answer.server_time))
        };
        let Some((ours, theirs)) = read_clocks().await else { return 1.0 };
        clock.sleep_until(ours.checked_add(CLOCK_SAMPLE_INTERVAL).unwrap_or(ours)).await;
        let Some((ours_now, theirs_now)) = read_clocks().await else { return 1.0 };

        let speed =
            theirs_now.duration_since(theirs).as_secs_f64() / ours_now.duration_since(ours).as_secs_f64();
        // Network latency distorts the measurement, so treat a speed near 1 as exactly 1.
        if (0.67..1.5).contains(&speed) { 1.0 } else { speed }
    }
}
