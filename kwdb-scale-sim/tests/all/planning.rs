//! Plans as a program does that uses core alone.

use kwdb_scale_core::execute::Ports;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observe::observe_details;
use kwdb_scale_core::plan::{Plan, Refusal, plan_with};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::Request;

pub(crate) async fn plan(
    ports: &Ports,
    observation: &Observation,
    request: &Request,
    policy: &Policy,
) -> Result<Plan, Refusal> {
    let details = observe_details(&*ports.facts, observation).await;
    plan_with(observation, &details, request, policy)
}
