//! Counts the rows of time-series replicas.

use kwdb_scale_core::comparison::{Comparison, Effort, Scope};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observe::Compare;

use crate::access::{expected, no_journal};
use crate::cluster::Cluster;

pub(crate) type OnProgress<'a> = &'a mut (dyn FnMut(usize, usize) + Send);

impl Cluster {
    pub(crate) async fn compare_rows_with(
        &self,
        observation: &Observation,
        effort: Effort,
        earlier: Option<&Comparison>,
        on_progress: OnProgress<'_>,
    ) -> Comparison {
        self.compare_scope(observation, Scope::All, effort, earlier, on_progress).await
    }

    pub(crate) async fn compare_scope(
        &self,
        observation: &Observation,
        scope: Scope<'_>,
        effort: Effort,
        earlier: Option<&Comparison>,
        on_progress: OnProgress<'_>,
    ) -> Comparison {
        // `control` asks the leaders of ranges. It is a future, so that it is set up only if a replica seems
        // short.
        let control = Box::pin(async {
            let gateways = self.gateways_of(observation);
            let expected = expected::by_observation(observation);
            self.acting_ports(expected, &gateways, no_journal())
                .await
                .unwrap_or_else(|_| self.ports())
                .control
        });

        let ports = &self.ports_of(observation);
        let doubted = self.0.doubted.get();
        let doubted = effort.ranges_to_count_first(&doubted);
        let comparison =
            Compare { ports, control, effort, earlier, doubted, scope, on_progress }.run(observation).await;
        if !doubted.is_empty() {
            self.0.doubted.learn_from(&comparison);
        }
        comparison
    }
}
