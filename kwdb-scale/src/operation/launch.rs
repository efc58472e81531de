//! Gives a run the hooks and the inputs of checks of its cluster.

use std::sync::Arc;

use async_trait::async_trait;
use kwdb_scale_core::assess::Finding;
use kwdb_scale_core::assess::details::Details;
use kwdb_scale_core::comparison::Comparison;
use kwdb_scale_core::execute::Launch;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observe::Caller;
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::request::{OldData, Request};
use kwdb_scale_core::topology::HostName;

use crate::cluster::Cluster;

/// The checks of the service may refuse while an operation is running, so they run only once before its first step.
#[derive(Clone, Copy)]
pub(super) enum OwnChecks {
    HaveRun,
    AreDue,
}

struct CheckInputs {
    cluster: Cluster,
    own_checks: OwnChecks,
    joining: Vec<HostName>,
    old_data: OldData,
}

impl Cluster {
    pub(super) fn launch_of(&self, plan: &Plan, own_checks: OwnChecks) -> Launch {
        let inputs = CheckInputs {
            cluster: self.clone(),
            own_checks,
            joining: plan.change.add.clone(),
            old_data: plan.request.options.old_data,
        };
        let hooks = self.0.extras.hooks.clone().map(|hooks| Arc::new(hooks) as _);
        Launch { hooks, caller: Some(Arc::new(inputs)), ..Launch::default() }
    }
}

#[async_trait]
impl Caller for CheckInputs {
    async fn add_details(&self, observation: &Observation, details: &mut Details) {
        self.cluster.add_details_for_change(observation, details, &self.joining, self.old_data).await;
    }

    async fn check(&self, observation: &Observation, request: &Request) -> Vec<Finding> {
        match self.own_checks {
            OwnChecks::HaveRun => Vec::new(),
            OwnChecks::AreDue => self.cluster.run_custom_checks(observation, request).await,
        }
    }

    fn refused_checks(&self) -> &[String] {
        &self.cluster.0.extras.refuse
    }

    fn note_comparison(&self, comparison: &Comparison) {
        self.cluster.0.doubted.learn_from(comparison);
    }
}
