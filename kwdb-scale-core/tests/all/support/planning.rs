//! Runs the checks and the planner with the details of a healthy cluster.

use kwdb_scale_core::assess::Assessment;
use kwdb_scale_core::assess::details::Details;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::{Plan, Refusal, plan_with};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::Request;
use kwdb_scale_core::rows::StartFlagsRow;
use kwdb_scale_core::start_command::SharedFlags;

use super::assess_declared;

/// Returns the details of a cluster that has no streams, and whose nodes run with default flags.
pub fn healthy_details(observation: &Observation) -> Details {
    let flags =
        observation.nodes.keys().map(|node| StartFlagsRow::new(*node, Fact::Known(SharedFlags::default())));

    let mut details = Details::default();
    details.queried.start_flags = Fact::Known(flags.collect());
    details.queried.streams = Fact::Known(Vec::new());
    details.series.tables = Fact::Known(Vec::new());
    details.queried.connections = Fact::Known(Vec::new());
    details
}

pub fn assess(observation: &Observation, request: &Request, policy: &Policy) -> Assessment {
    assess_declared(observation, &healthy_details(observation), request, policy)
}

pub fn plan(observation: &Observation, request: &Request, policy: &Policy) -> Result<Plan, Refusal> {
    plan_with(observation, &healthy_details(observation), request, policy)
}
