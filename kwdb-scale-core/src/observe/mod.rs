//! Reads the cluster, its hosts and the row counts of its replicas through the ports. It changes nothing.

mod awaited;
pub(crate) mod calls;
pub(crate) mod compare;
mod error;
mod gateways;
mod hosts;
pub(crate) mod inputs;
mod observer;
pub(crate) mod reach;
mod seeds;
mod series;
mod settling;
mod survey;

use std::sync::Arc;

use futures_util::future::join_all;

pub use self::awaited::Awaited;
use self::calls::{fetch_reply, reply_if_supported};
pub use self::compare::Compare;
pub use self::error::ObserveError;
pub use self::hosts::observe_hosts;
pub use self::inputs::{Caller, check_for_plan};
pub use self::observer::Observer;
pub use self::seeds::{SeedAnswers, SeedRules};
pub use self::series::observe_tables;
pub use self::survey::survey;
use crate::assess::details::{Details, QueriedFacts};
use crate::observation::Observation;
use crate::observation::roll_call::{self, RollCall};
use crate::ports::{CertificateControl, Clock, FactSource, NodeLifecycle, Ports};
use crate::request::{Inventory, Request};
use crate::topology::release::Defect;
use crate::topology::{NodeClass, NodeId};

impl Ports {
    /// [Observes](observe) the cluster with everything that the checks of `request` need, including the CA
    /// and the method of decommissioning.
    ///
    /// # Errors
    /// As [`observe`].
    pub async fn observe(&self, request: &Request) -> Result<Observation, ObserveError> {
        let options = ObserveOptions {
            request: Some(request.clone()),
            certificates: self.certificates.clone(),
            clock: Some(self.clock.clone()),
            ..ObserveOptions::default()
        };
        let mut observation = observe(&*self.facts, Some(&*self.lifecycle), &options).await?;
        observation.means = self.control.means();
        Ok(observation)
    }
}

/// Options for [`observe`].
#[derive(Clone, Debug, Default)]
pub struct ObserveOptions {
    /// The request to observe for. Its leaving nodes are avoided as gateways, and its new hosts are
    /// inspected.
    pub request: Option<Request>,
    /// The port for inspecting the CA. A request that creates certificates is refused without it. It is also
    /// used when nodes are removed, because their hosts may hold the only copy of the CA's key.
    pub certificates: Option<Arc<dyn CertificateControl>>,
    /// Tracks the hosts that have not answered yet, for a caller that times out.
    pub awaited: Awaited,
    /// With a clock, the observation waits for up to 20 s until KWDB shows the end of a change that has just
    /// finished. Until then, a removed node would count as leaving.
    pub clock: Option<Arc<dyn Clock>>,
}

/// Observes the cluster. Reads everything through one gateway, and the membership through up to two others.
/// With a request, also inspects the joining hosts, the hosts of all nodes and the control host, and tests
/// the connections between the joining hosts and the members.
///
/// Read-only. A node that leaves or is cut off serves as the gateway only if no other seed answers. If you
/// have [`Ports`], [`Ports::observe`] is shorter.
///
/// # Errors
/// [`ObserveError`] if no seed answers the first query. Any other failure becomes an unknown fact in the
/// observation.
pub async fn observe(
    facts: &dyn FactSource,
    lifecycle: Option<&dyn NodeLifecycle>,
    options: &ObserveOptions,
) -> Result<Observation, ObserveError> {
    let mut observation = Observer::new(facts, &SeedRules::default()).cluster(options).await?;

    let clock_for_deadline = None;
    observe_hosts(&mut observation, lifecycle, options, clock_for_deadline).await;
    Ok(observation)
}

/// Asks all live members whether `lost` is the only node that is down. Returns `true` if most members are
/// witnesses, each witness sees `lost` down and all other members live, and nobody sees `lost` live.
pub async fn confirm_sole_loss(facts: &dyn FactSource, observation: &Observation, lost: NodeId) -> bool {
    let members = observation.of_class(NodeClass::Member);
    let gateways =
        Vec::from_iter(members.filter_map(|node| observation.gateway_of(node, &Inventory::default())));

    let asks = roll_call::asks(&gateways);
    let replies =
        join_all(asks.iter().map(|(address, query)| fetch_reply(facts, address, query.clone()))).await;
    RollCall::new(&Vec::from_iter(&gateways), &replies).proves_sole_loss(lost, &observation.members())
}

/// Reads the [`Details`] of an observed cluster through the same gateway. A query that fails gives an unknown
/// fact.
pub async fn observe_details(facts: &dyn FactSource, observation: &Observation) -> Details {
    let gateway = &observation.gateway;
    let awaited = Awaited::default();
    let facts = awaited.noting_errors(facts);

    let mut replies = Vec::new();
    for query in &QueriedFacts::QUERIES {
        replies.extend(reply_if_supported(gateway, query, facts.fetch(gateway, query).await));
    }
    let queried = QueriedFacts::build(observation, &replies);
    let mut details = Details::from(queried);
    // Without the tables, a change would be refused there.
    if observation.capabilities().suffers(Defect::FalsifiesNulls) {
        details.series.tables = observe_tables(&facts, observation).await;
    }
    Details { transient_errors: awaited.transient_errors(), ..details }
}
