//! The inputs of checks that come from the configuration, the journals and the caller.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use kwdb_scale_core::assess::details::Details;
use kwdb_scale_core::assess::{Finding, Severity, check_configuration};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::observe::observe_details;
use kwdb_scale_core::policy::{REBALANCE_THRESHOLD, TS_REBALANCE, is_default};
use kwdb_scale_core::ports::StoreContent;
use kwdb_scale_core::request::{OldData, Request};
use kwdb_scale_core::topology::{Address, HostName, NodeClass};

use crate::cluster::Cluster;
use crate::cluster::journals::damage_error;
use crate::error::Error;
use crate::history::extent::Extent;
use crate::history::row_evidence::add_fuller_copies;
use crate::history::{Finished, History, Past};

fn has_old_data(observation: &Observation, host: &HostName) -> bool {
    let Some(Fact::Known(facts)) = observation.hosts.get(host) else {
        return false;
    };
    facts.stores.iter().any(|store| matches!(store.content, Fact::Known(StoreContent::InUse(_))))
}

impl Cluster {
    /// Adds what the configuration and the journals say about a change in which these hosts are `joining`.
    pub(crate) async fn add_details_for_change(
        &self,
        observation: &Observation,
        details: &mut Details,
        joining: &[HostName],
        old_data: OldData,
    ) {
        self.add_own_details(observation, details).await;

        if joining.iter().any(|host| has_old_data(observation, host)) {
            // Only a deletion is worth the wait for all journals of a distant store.
            let may_skip_old_journals = old_data != OldData::Delete && self.store().is_some();
            let extent = if may_skip_old_journals { Extent::Newest } else { Extent::All };
            self.read_removed_nodes(observation, details, extent).await;
        }
    }

    /// Adds the details that come from the configuration and the recent journals.
    pub(crate) async fn add_own_details(&self, observation: &Observation, details: &mut Details) {
        details.configuration = self.configuration(observation).await;
        details.journals.paused_by = self.paused_by(observation).await;
        details.journals.balancing_held_by =
            self.balancing_holder(observation).await.map(|past| past.id().to_owned());

        // Finding these reads all journals, and matters only for a removed node that runs again.
        if observation.nodes.values().any(Node::is_drained)
            && let Some(cluster) = observation.cluster_id.known()
            && let Ok(history) = self.history_of(cluster).await
        {
            details
                .journals
                .gone
                .extend(history.operations().flat_map(|past| past.ledger().given_up_as_gone()));
        }
    }

    /// Reads the journals for [`add_removed_nodes`](Self::add_removed_nodes), if a node has been removed.
    pub(crate) async fn read_removed_nodes(
        &self,
        observation: &Observation,
        details: &mut Details,
        extent: Extent,
    ) {
        if observation.of_class(NodeClass::Removed).next().is_none() {
            return;
        }

        let history = match extent {
            Extent::Newest => self.read_recent_history().await,
            Extent::All => self.read_history(&Finished::default()).await,
        };
        self.add_removed_nodes(observation, details, history.as_ref());
    }

    /// Adds what the journals say about the stores of removed nodes: which nodes an operation has stopped, which
    /// may have rows that the cluster lacks, and which addresses another cluster has taken since.
    pub(crate) fn add_removed_nodes(
        &self,
        observation: &Observation,
        details: &mut Details,
        history: Result<&History, &Error>,
    ) {
        let Some(cluster) = observation.cluster_id.known() else { return };
        match history {
            Ok(history) => {
                details.journals.taken = self.addresses_taken_by_others(history);

                let history = history.clone().only(cluster);
                details
                    .journals
                    .stopped
                    .extend(history.operations().flat_map(|past| &past.ledger().ended_there));
                add_fuller_copies(details, observation, &history);
                details.journals.needed = self.addresses_still_needed(&history);
                details.journals.error =
                    history.damaged().next().map(|journal| damage_error(journal).to_string());
            }
            Err(error) => details.journals.error = Some(error.to_string()),
        }
    }

    fn addresses_still_needed(&self, history: &History) -> BTreeMap<Address, String> {
        let inventory = self.inventory();

        let mut needed = BTreeMap::new();
        for past in history.unfinished() {
            let ledger = past.ledger();
            for (host, purpose) in ledger.plan.hosts_needed_from(ledger.cursor, &inventory) {
                let Some(entry) = inventory.hosts.get(host) else { continue };
                let sentence = format!("operation {} still needs host {host} for {purpose}", past.id());
                needed.entry(entry.address.clone()).or_insert(sentence);
            }
        }
        needed
    }

    /// Returns the id of the operation whose pause has switched balancing off.
    pub(super) async fn paused_by(&self, observation: &Observation) -> Option<String> {
        // A pause switches balancing off by changing this setting, which it must restore later.
        let threshold = observation.setting(REBALANCE_THRESHOLD).known().copied().flatten()?;
        if is_default(REBALANCE_THRESHOLD, threshold, None) {
            return None;
        }

        let history = self.recent_history().await.ok()?.only(observation.cluster_id.known()?);
        let is_paused = |past: &&Past| past.ledger().restorable().contains_key(REBALANCE_THRESHOLD);
        history.unfinished().into_iter().find(is_paused).map(|past| past.id().to_owned())
    }

    /// Returns the operation that keeps time-series balancing off until the rows are proven.
    pub(crate) async fn balancing_holder(&self, observation: &Observation) -> Option<Past> {
        if observation.setting(TS_REBALANCE) != Fact::Known(Some("false")) {
            return None;
        }
        let history = self.read_recent_history().await.ok()?.only(observation.cluster_id.known()?);
        history.balancing_holder(observation).cloned()
    }

    pub(crate) async fn run_custom_checks(
        &self,
        observation: &Observation,
        request: &Request,
    ) -> Vec<Finding> {
        let deadline = self.0.access.observe_deadline();

        let mut findings = Vec::new();
        for check in &self.0.extras.checks {
            match tokio::time::timeout(deadline, check(observation, request)).await {
                Ok(found) => findings.extend(found),
                Err(_) => {
                    let message = format!("a check of this program did not finish within {deadline:?}");
                    findings.push(Finding::new("custom-check", Severity::Refuse, message));
                }
            }
        }
        findings
    }

    /// Reads further facts about the cluster: start flags, streams, the sizes of stores and open connections.
    ///
    /// A query that fails gives an unknown fact.
    pub async fn details(&self, observation: &Observation) -> Details {
        self.read_details(observation).await
    }

    fn read_details<'a>(&'a self, observation: &'a Observation) -> BoxFuture<'a, Details> {
        Box::pin(async move {
            let mut details = observe_details(&*self.ports().facts, observation).await;
            self.add_own_details(observation, &mut details).await;
            self.read_removed_nodes(observation, &mut details, Extent::All).await;
            details
        })
    }

    /// Compares the configuration with the cluster. A review includes these checks.
    ///
    /// Finds hosts whose address is another name of a member's, and seeds that are not members. With a
    /// request, also checks the localities and stores of the hosts that it concerns.
    pub(crate) async fn compare_configuration(
        &self,
        observation: &Observation,
        request: Option<&Request>,
    ) -> Vec<Finding> {
        if let Some(request) = request {
            let mut details = observe_details(&*self.ports().facts, observation).await;
            self.add_own_details(observation, &mut details).await;
            return check_configuration(observation, &details, request);
        }

        let mut details = Details::default();
        self.add_own_details(observation, &mut details).await;
        // Only its arguments show why a member gets no replica.
        if observation.of_class(NodeClass::Member).any(|node| node.replicas.known() == Some(&0)) {
            details.queried = observe_details(&*self.ports().facts, observation).await.queried;
        }

        check_configuration(observation, &details, &self.empty_request())
    }
}
