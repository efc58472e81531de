//! Says which nodes to start while the cluster does not answer. The hosts and the journals are then the only
//! sources.

mod configured;
mod given_up;
mod text;

use std::time::Duration;

use futures_util::future::{BoxFuture, join, join_all};
use kwdb_scale_core::kwbase::ExpectedCluster;
use kwdb_scale_core::observation::sighting::{Inspected, Sighting};
use kwdb_scale_core::ports::distance::unless_silent_on;
use kwdb_scale_core::ports::{HostFacts, PortError};
use kwdb_scale_core::topology::version::Version;
use kwdb_scale_core::topology::{Address, HostName, NodeId};
use serde::Serialize;

use crate::cluster::Cluster;
use crate::history::Past;

const HOST_DEADLINE: Duration = Duration::from_secs(15);

/// The report on a cluster that does not answer. `Display` prints it for a person.
///
/// **It cannot know what was done without these journals.** Somebody may have removed a node that it says to
/// start, or recommissioned one that it says to leave off. So give it to a person, and start nothing by it.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Outage {
    /// The configured hosts, followed by the others on which a journal has given a node up.
    pub hosts: Vec<OutageHost>,
    /// `true` if no journal of this cluster was found, or if one is damaged or cannot be read.
    pub lacks_journals: bool,
    /// The reason why the journals could not be read. If a shared store is down, the report still uses those of
    /// this machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub journals_error: Option<String>,
}

/// One host in an [`Outage`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct OutageHost {
    /// Its name. `None` if it is not configured.
    pub host: Option<HostName>,
    /// The RPC address of its node.
    pub address: Address,
    /// The state of its node and its store.
    #[serde(flatten)]
    pub sighting: Sighting,
    /// Its node, if a journal of this cluster has stopped it or given it up as gone.
    pub given_up: Option<NodeId>,
    /// The next step for a person.
    pub advice: OutageAdvice,
    /// `true` if an operation was emptying its node, which KWDB does again as soon as that runs. After a power cut, it may
    /// have the only complete replicas. So start it only once [`Cluster::cure_rows`] has cleared its mark, unless the
    /// others have no quorum without it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub starts_last: bool,
    /// The command that starts its unit or container. For a plain process, it is the one that the configuration describes.
    pub start_command: Option<String>,
    #[serde(skip)]
    installed: Option<Version>,
}

/// The next step for a person on one host. It is never to stop a node.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OutageAdvice {
    /// Do nothing, because its node runs.
    LeaveRunning,
    /// Start its node.
    Start,
    /// Find or repair what the [`Sighting`] names, before anything is started there.
    CheckFirst,
    /// Do not start its node.
    LeaveOff,
}

impl Outage {
    /// Returns `true` if the stopped nodes are enough to explain why the cluster does not answer.
    pub fn lacks_majority(&self) -> bool {
        let mut running = 0;
        let mut stopped = 0;
        for host in self.hosts.iter().filter(|host| host.given_up.is_none()) {
            match host.sighting {
                Sighting::Running => running += 1,
                Sighting::Stopped
                | Sighting::DiskFull
                | Sighting::DiskReadOnly
                | Sighting::StoreUnseen(_) => {
                    stopped += 1;
                }
                _ => {}
            }
        }
        stopped >= running.max(1)
    }
}

impl OutageHost {
    fn new(host: Option<HostName>, address: Address, sighting: Sighting) -> Self {
        let advice = match sighting {
            Sighting::Running => OutageAdvice::LeaveRunning,
            Sighting::Stopped => OutageAdvice::Start,
            _ => OutageAdvice::CheckFirst,
        };
        Self {
            host,
            address,
            sighting,
            given_up: None,
            advice,
            starts_last: false,
            start_command: None,
            installed: None,
        }
    }

    fn give_up(&mut self, node: NodeId) {
        self.given_up = Some(node);
        self.start_command = None;
        if self.sighting != Sighting::Running {
            self.advice = OutageAdvice::LeaveOff;
        }
    }
}

fn addresses_being_emptied(past: &Past) -> Vec<&Address> {
    let ledger = past.ledger();
    let mut nodes = ledger.nodes_being_emptied();
    nodes.retain(|node| ledger.left_marked().contains(node) && ledger.plan.has_counted_rows());
    nodes.into_iter().filter_map(|node| Some(&ledger.plan.leaving(node)?.address)).collect()
}

/// # While the cluster does not answer
impl Cluster {
    /// Asks the hosts and the journals which nodes run, which to start, and which must stay off. Call it when
    /// [`status`](Self::status) fails with a [transient](crate::Error::is_transient) error. It changes nothing,
    /// and waits 15 seconds for a silent host.
    pub async fn outage(&self) -> Outage {
        self.build_outage().await
    }

    fn build_outage(&self) -> BoxFuture<'_, Outage> {
        Box::pin(async move {
            let configured = self.inventory().hosts.into_iter();
            let visits = join_all(configured.map(|(name, host)| self.visit(name, host.address)));
            let (mut hosts, history) = join(visits, self.journalled()).await;
            let (history, journals_error) = match history {
                Ok(history) => (history, None),
                Err(error) => (self.local_history().await.unwrap_or_default(), Some(error.to_string())),
            };

            let own = self.only_own(history.clone()).await;
            for leaving in given_up::nodes(&own) {
                if hosts.iter().all(|host| host.address != leaving.address) {
                    let sighting = Sighting::Unknown("its host is not configured".to_owned());
                    hosts.push(OutageHost::new(None, leaving.address.clone(), sighting));
                }
                for host in hosts.iter_mut().filter(|host| host.address == leaving.address) {
                    host.give_up(leaving.node);
                }
            }

            for address in
                own.newest_unfinished().ok().flatten().into_iter().flat_map(addresses_being_emptied)
            {
                let stopped = hosts.iter_mut().filter(|host| host.advice == OutageAdvice::Start);
                for host in stopped.filter(|host| host.address == *address) {
                    host.starts_last = true;
                }
            }

            let taken = self.addresses_taken_by_others(&history);
            for host in &mut hosts {
                if let Some(other) = taken.get(&host.address) {
                    let sighting =
                        Sighting::Unknown(format!("by the journals, it has moved to cluster {other}"));
                    *host = OutageHost::new(host.host.take(), host.address.clone(), sighting);
                }
            }

            if let Some(real) = self.0.access.real() {
                configured::add_start_commands(&mut hosts, &real.resolved, &own);
            }

            let lacks_journals = journals_error.is_some()
                || own.operations().next().is_none()
                || own.damaged().next().is_some();
            Outage { hosts, lacks_journals, journals_error }
        })
    }

    async fn visit(&self, name: HostName, address: Address) -> OutageHost {
        let expected = self.0.ownership.evidence().expected_in_outage();
        let inspection = self.inspect_what_will_run(&name, &address, expected.as_ref());
        let inspection = unless_silent_on(&*self.ports().clock, HOST_DEADLINE, inspection).await;

        let seen = |sighting| OutageHost::new(Some(name.clone()), address.clone(), sighting);
        let facts = match inspection {
            Some(Ok(facts)) => facts,
            Some(Err(error)) if !error.kind().is_transient() => {
                return seen(Sighting::Unknown(error.chain()));
            }
            _ => return seen(Sighting::Unknown("the machine is off, or does not answer".to_owned())),
        };

        let inspected = Inspected { facts: &facts, address: &address };
        if let Some(sighting) = expected.as_ref().and_then(|expected| inspected.other_site(expected.id())) {
            return seen(sighting);
        }
        OutageHost {
            start_command: inspected.start_command(),
            installed: facts.build.known().and_then(|build| Version::parse(build).ok()),
            ..seen(inspected.sighting())
        }
    }

    /// In an outage there is no time to correct the configuration, whose sudo or stores may be wrong.
    async fn inspect_what_will_run(
        &self,
        name: &HostName,
        address: &Address,
        expected: Option<&ExpectedCluster>,
    ) -> Result<HostFacts, PortError> {
        let as_configured = self.ports_in(expected.cloned()).lifecycle.inspect(name).await;
        let Some(mut inspector) = self.0.access.real().and_then(|real| real.inspector(name)) else {
            return as_configured;
        };

        let facts = match as_configured {
            Err(error) if !error.kind().is_transient() && inspector.drop_sudo().await => {
                inspector.inspect(expected).await?
            }
            result => result?,
        };
        let inspected = Inspected { facts: &facts, address };
        if expected.is_some_and(|expected| inspected.other_site(expected.id()).is_some()) {
            return Ok(facts);
        }
        let Some(stores) = inspected.other_stores_of_unit() else { return Ok(facts) };

        inspector.use_stores(stores);
        Ok(inspector.inspect(None).await.unwrap_or(facts))
    }
}
