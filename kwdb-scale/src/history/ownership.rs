//! Decides which cluster a journal belongs to, in a folder and in a shared store alike.
//!
//! Each journal names its cluster, so the question is which id is ours. A configured `id` decides, and then the
//! cluster's answer. Without both, addresses are the only evidence. A single one proves nothing, because two
//! files can list the same spare, and a host can move to another cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use kwdb_scale_core::assess::details::Configuration;
use kwdb_scale_core::execute::Record;
use kwdb_scale_core::kwbase::ExpectedCluster;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observe::{SeedAnswers, SeedRules};
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::ports::{Journals, PortError};
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::topology::{Address, ClusterId, NodeClass};
use kwdb_scale_local::FileJournals;

use crate::history::extent::{Extent, RECENT_JOURNALS};

type Addresses = BTreeSet<Address>;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Owner {
    This,
    Other,
    Unknown,
}

/// The ids and addresses from the configuration, the cluster's answer, and the journals that were read so far.
#[derive(Default)]
pub(crate) struct Evidence {
    configured_id: Option<ClusterId>,
    answer: Option<ClusterId>,
    seed_answers: SeedAnswers,
    seeds: Addresses,
    hosts: Addresses,
    /// By the id of the journal, so the newest is last.
    journals: BTreeMap<String, Summary>,
    /// The seeds that only a journal has supplied, each with the cluster of that journal.
    fallback_seeds: BTreeMap<Address, ClusterId>,
}

/// The SQL addresses in a plan.
struct Summary {
    cluster: ClusterId,
    /// The hosts of the configuration from which it was made.
    listed: Addresses,
    before: Addresses,
    after: Addresses,
    gateways: Vec<Address>,
}

pub(crate) struct Ownership(Mutex<Evidence>);

impl Ownership {
    pub(crate) fn new(configured_id: Option<ClusterId>, seeds: &[Address], inventory: &Inventory) -> Self {
        let seeds = seeds.iter().cloned().collect();
        Self(Mutex::new(Evidence {
            configured_id,
            seeds,
            hosts: listed_in(inventory),
            ..Evidence::default()
        }))
    }

    pub(crate) fn evidence(&self) -> MutexGuard<'_, Evidence> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a journal to the evidence, and returns its cluster. Returns `None` if it is empty or damaged.
    pub(crate) async fn read(
        &self,
        journals: &dyn Journals,
        id: &str,
    ) -> Result<Option<ClusterId>, PortError> {
        if self.evidence().cluster_of(id).is_none() {
            match journals.first(id).await.map(|first| Some(first?.record)) {
                Ok(Some(Record::Begun { plan })) => self.evidence().note_journal(id, &plan),
                Err(error) if error.kind().is_transient() => return Err(error),
                _ => {}
            }
        }
        Ok(self.evidence().cluster_of(id).cloned())
    }

    /// Reads all journals of a folder, which is cheap. Only they show which hosts its other clusters have taken.
    pub(crate) async fn read_folder(&self, folder: &Path) {
        if self.evidence().configured_id.is_some() {
            return;
        }

        let journals = FileJournals::in_dir(folder);
        for id in journals.list().await.unwrap_or_default() {
            let _ = self.read(&journals, &id).await;
        }
    }

    /// Reads the newest journals until the choice of seeds is clear. Each may cost a round trip.
    pub(crate) async fn read_for_seeds(&self, journals: &dyn Journals) {
        for extent in Extent::IN_TURN {
            let mut recent = Vec::new();
            for id in extent.list(journals).await.unwrap_or_default().iter().rev() {
                let Ok(cluster) = self.read(journals, id).await else { return };
                recent.extend(cluster);
                if self.evidence().leave_no_doubt(&recent) {
                    return;
                }
            }
        }
    }
}

impl Evidence {
    pub(crate) fn owner(&self, cluster: &ClusterId) -> Owner {
        if let Some(own) = self.own_id() {
            return if own == cluster { Owner::This } else { Owner::Other };
        }

        let has_journal = self.clusters().contains(cluster);
        let candidates = self.clusters_on_our_machines();
        if candidates.contains(cluster) {
            return if candidates.len() == 1 { Owner::This } else { Owner::Unknown };
        }

        // A seed alone may be a load balancer, or another name of a member.
        let would_show = !self.hosts.is_empty() || !candidates.is_empty();
        if has_journal && would_show { Owner::Other } else { Owner::Unknown }
    }

    /// `recent` has the cluster of each of the newest journals.
    fn leave_no_doubt(&self, recent: &[ClusterId]) -> bool {
        let Some(cluster) = recent.last() else { return false };
        if let Some(configured) = &self.configured_id {
            return cluster == configured;
        }

        let is_alone = recent.len() >= RECENT_JOURNALS && recent.iter().all(|other| other == cluster);
        is_alone && self.owner(cluster) == Owner::This
    }

    pub(crate) fn own_id(&self) -> Option<&ClusterId> {
        self.configured_id.as_ref().or(self.answer.as_ref())
    }

    /// Returns a cluster whose journals would supply further seeds, if an id said that it is ours.
    pub(crate) fn cluster_in_doubt(&self) -> Option<&ClusterId> {
        let newest = &self.journals.values().last()?.cluster;
        (self.owner(newest) == Owner::Unknown).then_some(newest)
    }

    /// Like [`own_id`](Self::own_id), but believes the journals too.
    pub(crate) fn likely_id(&self) -> Option<&ClusterId> {
        self.own_id()
            .or_else(|| self.clusters().into_iter().find(|cluster| self.owner(cluster) == Owner::This))
    }

    pub(crate) fn expected_in_outage(&self) -> Option<ExpectedCluster> {
        Some(ExpectedCluster::among(self.likely_id()?.clone(), self.hosts.iter().cloned()))
    }

    pub(crate) fn cluster_of(&self, journal: &str) -> Option<&ClusterId> {
        Some(&self.journals.get(journal)?.cluster)
    }

    pub(crate) fn note_answer(&mut self, cluster: &ClusterId) {
        self.answer = Some(cluster.clone());
    }

    pub(crate) fn note_journal(&mut self, id: &str, plan: &Plan) {
        self.journals.entry(id.to_owned()).or_insert_with(|| Summary::of(plan));
    }

    /// Returns `true` if the journals of a cluster describe the configured machines. That also holds for an
    /// earlier cluster on the same ones.
    pub(crate) fn has_run_on_our_machines(&self, cluster: &ClusterId) -> bool {
        let journals = self.journals_of(cluster);
        let joined = Addresses::from_iter(journals.clone().flat_map(|plan| &plan.after - &plan.before));
        // The hosts that have joined were spares, so they count only together with all others, or with an older
        // member.
        let is_mostly_among = |some: &Addresses, others: &Addresses| {
            let shared = some & others;
            let is_majority = 2 * shared.len() > some.len();
            let are_all_shared = shared == *some;
            let has_older_member = !shared.is_subset(&joined);
            is_majority && (are_all_shared || has_older_member)
        };

        let configured = &self.seeds | &self.hosts;
        let is_configured = |members: &Addresses, plan: &Summary| {
            // A configuration need not list every member.
            let listed = members & &plan.listed;
            is_mostly_among(if listed.is_subset(&joined) { members } else { &listed }, &configured)
        };

        is_mostly_among(&self.seeds, &self.all_members_of(cluster))
            || journals
                .clone()
                .any(|plan| is_configured(&plan.before, plan) || is_configured(&plan.after, plan))
    }

    /// Returns `true` if our cluster was built on the machines of this one. A site with the same addresses looks
    /// alike, until it has an operation after one of ours.
    pub(crate) fn is_predecessor(&self, cluster: &ClusterId) -> bool {
        let mut since_our_first =
            self.journals.values().skip_while(|plan| Some(&plan.cluster) != self.own_id());
        self.has_run_on_our_machines(cluster) && since_our_first.all(|plan| plan.cluster != *cluster)
    }

    /// Returns `true` if only the answer says that the newest journal of our addresses is another cluster's.
    pub(crate) fn may_be_astray(&self) -> bool {
        let Some(Summary { cluster, .. }) = self.journals.values().last() else { return false };
        self.configured_id.is_none()
            && self.owner(cluster) == Owner::Other
            && self.has_run_on_our_machines(cluster)
    }

    /// Returns the clusters that a configuration without an id may mean instead of the one that has answered.
    fn rivals_of(&self, answer: &ClusterId) -> BTreeSet<ClusterId> {
        if self.configured_id.is_some() {
            return BTreeSet::new();
        }

        // Before its first operation, a cluster that was built anew looks like a wrong route.
        let has_journal = self.journals_of(answer).next().is_some();
        let is_rival = |other: &&ClusterId| *other != answer && !(has_journal && self.is_predecessor(other));
        self.clusters().into_iter().filter(is_rival).cloned().collect()
    }

    /// Adds the reasons to doubt that the observed cluster is the one that is meant.
    pub(crate) fn add_doubts(&self, configuration: &mut Configuration, observation: &Observation) {
        configuration.unheard_seeds = self.unheard_seeds(observation);
        if let Some(cluster) = observation.cluster_id.known() {
            configuration.rivals = self.rivals_of(cluster);

            // A seed alone shows no machines.
            let knows_machines = !self.hosts.is_empty() || self.has_run_on_our_machines(cluster);
            let is_elsewhere = |rival| !self.has_run_on_our_machines(rival);
            configuration.are_rivals_elsewhere =
                knows_machines && configuration.rivals.iter().all(is_elsewhere);
        }
    }

    /// Returns the remaining members of our last operation, which are asked if no configured address answers.
    pub(crate) fn choose_fallback_seeds(&mut self) -> Vec<Address> {
        let Some(own) = self.likely_id().cloned() else { return Vec::new() };
        if self.configured_id.is_none() && self.all_members_of(&own).is_disjoint(&self.seeds) {
            return Vec::new();
        }

        let mut seeds = self.journals_of(&own).last().map(|plan| plan.gateways.clone()).unwrap_or_default();
        seeds.retain(|seed| !self.seeds.contains(seed) && !self.hosts.contains(seed));
        self.fallback_seeds = seeds.iter().map(|seed| (seed.clone(), own.clone())).collect();
        seeds
    }

    pub(crate) fn seed_rules(&self) -> SeedRules {
        let mut rules = SeedRules { cluster_id: self.configured_id.clone(), ..SeedRules::default() };
        if self.configured_id.is_some() {
            return rules;
        }

        rules.deciding = self.deciding_seeds();
        rules.answers = self.seed_answers.clone();

        rules.journalled.clone_from(&self.fallback_seeds);
        rules.journalled.extend(self.spares());
        for cluster in self.clusters() {
            if self.answer.as_ref() != Some(cluster) && !self.has_run_on_our_machines(cluster) {
                rules.strangers.insert(cluster.clone(), self.all_members_of(cluster));
            }
        }
        rules
    }

    fn deciding_seeds(&self) -> Addresses {
        deciding_seeds(self.configured_id.as_ref(), &self.seeds, &self.hosts)
    }

    /// Returns the seeds that should have named the cluster, if only a host's address has led to the observed one,
    /// and nothing confirms that it is ours.
    pub(crate) fn unheard_seeds(&self, observation: &Observation) -> Vec<Address> {
        let Some(cluster) = observation.cluster_id.known() else { return Vec::new() };
        let deciding = self.deciding_seeds();

        let named = BTreeSet::from_iter(self.seeds.iter().filter_map(|seed| self.seed_answers.of(seed)));
        let is_confirmed = if named.is_empty() {
            // The address of a node takes the same route as those of the hosts, so it is no tunnel.
            let is_of_a_node =
                |seed| observation.nodes.values().any(|node| node.sql_address.known() == Some(seed));
            deciding.iter().all(is_of_a_node) || self.clusters_on_our_machines() == BTreeSet::from([cluster])
        } else {
            named.contains(cluster)
        };
        if is_confirmed { Vec::new() } else { Vec::from_iter(deciding) }
    }

    /// Returns the configured addresses that were no lasting members in our last operation, each with our
    /// cluster. Such a host may have joined a cluster whose journals are elsewhere. A new cluster on our machines
    /// is found through the other addresses.
    fn spares(&self) -> Vec<(Address, ClusterId)> {
        let ours = self.clusters_on_our_machines();
        let Some(last) = self.journals.values().rfind(|plan| ours.contains(&plan.cluster)) else {
            return Vec::new();
        };

        let cluster = self.answer.as_ref().unwrap_or(&last.cluster);
        let spares = &self.hosts - &(&last.before & &last.after);
        spares.into_iter().map(|spare| (spare, cluster.clone())).collect()
    }

    fn clusters(&self) -> BTreeSet<&ClusterId> {
        self.journals.values().map(|plan| &plan.cluster).collect()
    }

    fn clusters_on_our_machines(&self) -> BTreeSet<&ClusterId> {
        self.clusters().into_iter().filter(|cluster| self.has_run_on_our_machines(cluster)).collect()
    }

    fn journals_of(&self, cluster: &ClusterId) -> impl Iterator<Item = &Summary> + Clone {
        self.journals.values().filter(move |plan| plan.cluster == *cluster)
    }

    fn all_members_of(&self, cluster: &ClusterId) -> Addresses {
        self.journals_of(cluster).flat_map(|plan| &plan.before | &plan.after).collect()
    }
}

impl Summary {
    fn of(plan: &Plan) -> Self {
        let inventory = &plan.request.inventory;
        let sql_address = |address: Address| {
            let gateway = plan.gateways.iter().find(|gateway| gateway.address == address);
            let host = inventory.hosts.values().find(|host| host.address == address);
            let known = gateway.map(|gateway| gateway.sql_address.clone());
            known.or_else(|| host?.sql_address.clone()).unwrap_or(address)
        };

        let before = Addresses::from_iter(members_before(plan).map(sql_address));
        let leaving = plan.leaving.iter().map(|node| sql_address(node.address.clone())).collect();
        let joining = plan.change.add.iter().filter_map(|host| inventory.hosts.get(host));
        let mut after = &before - &leaving;
        after.extend(joining.map(|host| sql_address(host.address.clone())));

        let gateways = plan.gateways.iter().map(|gateway| gateway.sql_address.clone()).collect();
        Self { cluster: plan.cluster_id.clone(), listed: listed_in(inventory), before, after, gateways }
    }
}

/// Returns the seeds that say which cluster a configuration without an id means. Behind a tunnel, the hosts'
/// addresses may be those of another site.
pub(crate) fn deciding_seeds(id: Option<&ClusterId>, seeds: &Addresses, hosts: &Addresses) -> Addresses {
    if id.is_some() || hosts.is_empty() { Addresses::new() } else { seeds - hosts }
}

/// Returns the RPC addresses of the nodes that were not removed when a plan was made.
pub(crate) fn members_before(plan: &Plan) -> impl Iterator<Item = Address> {
    let members = plan.fingerprint.nodes.values().filter(|node| node.class != NodeClass::Removed);
    members.filter_map(|node| node.address.known().cloned().map(Address::new))
}

fn listed_in(inventory: &Inventory) -> Addresses {
    inventory.hosts.values().map(|host| host.sql_address.as_ref().unwrap_or(&host.address).clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a machine.
    fn addresses(letters: &str) -> Addresses {
        letters.chars().map(|letter| Address::new(format!("{letter}:26257"))).collect()
    }

    /// `states` are the members of the cluster `north`, between its operations.
    fn evidence(seeds: &str, hosts: &str, states: &[&str]) -> Evidence {
        let mut evidence =
            Evidence { seeds: addresses(seeds), hosts: addresses(hosts), ..Evidence::default() };
        for (number, pair) in states.windows(2).enumerate() {
            let [before, after] = [pair[0], pair[1]].map(addresses);
            let gateways = Vec::from_iter(after.clone());
            let plan = Summary { cluster: "north".into(), listed: &before | &after, before, after, gateways };
            evidence.journals.insert(number.to_string(), plan);
        }
        evidence
    }

    #[test]
    fn addresses_decide_without_an_id_or_an_answer() {
        for (case, hosts, states, owner) in [
            ("many new spares", "abcdtuvwxyz", &["abc", "abcd"][..], Owner::This),
            ("only the new members", "defz", &["abc", "def"], Owner::This),
            ("a dead member's table is gone", "abz", &["abcd", "abc"], Owner::This),
            ("nothing in common", "xyz", &["abc", "abcd"], Owner::Other),
            ("a shared spare", "xyzd", &["abc", "abcd", "bcd"], Owner::Other),
            ("two of three were shared spares", "xyzde", &["abc", "abd", "ade"], Owner::Other),
            ("a host has moved", "xyza", &["abcd", "bcd"], Owner::Other),
        ] {
            let mut evidence = evidence(hosts, hosts, states);

            assert_eq!(evidence.owner(&"north".into()), owner, "{case}");
            assert_eq!(evidence.seed_rules().strangers.is_empty(), owner == Owner::This, "{case}");
            assert!(owner == Owner::This || evidence.choose_fallback_seeds().is_empty(), "{case}");
        }
    }

    #[test]
    fn cluster_whose_members_were_all_replaced_is_found_through_its_first_journal() {
        let mut evidence = evidence("a", "", &["abc", "bcd", "cde", "def", "efg", "fgh"]);

        assert_eq!(evidence.choose_fallback_seeds(), Vec::from_iter(addresses("fgh")));
        assert_eq!(evidence.seed_rules().journalled.len(), 3);
    }

    #[test]
    fn spare_counts_only_for_our_cluster_even_without_the_journals_of_the_other() {
        let rules = evidence("abcdz", "abcdz", &["abcd", "abc"]).seed_rules();

        assert_eq!(Addresses::from_iter(rules.journalled.into_keys()), addresses("dz"));
    }

    #[test]
    fn seed_that_is_no_hosts_address_decides_unless_there_is_an_id() {
        assert_eq!(evidence("at", "abc", &[]).seed_rules().deciding, addresses("t"));
        assert_eq!(evidence("ab", "abc", &[]).seed_rules().deciding, addresses(""));

        let with_id = Evidence { configured_id: Some("north".into()), ..evidence("t", "abc", &[]) };
        assert_eq!(with_id.seed_rules().deciding, addresses(""));
    }

    #[test]
    fn configured_id_decides_before_the_answer_and_that_before_addresses() {
        let north = &"north".into();
        let mut evidence = evidence("x", "", &["abc", "abcd"]);
        assert_eq!(evidence.owner(north), Owner::Unknown);

        evidence.note_answer(north);
        assert_eq!(evidence.owner(north), Owner::This);

        evidence.configured_id = Some("south".into());
        assert_eq!(evidence.owner(north), Owner::Other);
    }

    #[test]
    fn older_journals_are_needed_only_in_doubt() {
        let only_ours = vec![ClusterId::from("north"); RECENT_JOURNALS];
        let mixed = [&["south".into()], &only_ours[..]].concat();
        let states = ["abc", "abcd"];

        assert!(evidence("abc", "abc", &states).leave_no_doubt(&only_ours));
        assert!(!evidence("abc", "abc", &states).leave_no_doubt(&only_ours[1..]));
        assert!(!evidence("abc", "abc", &states).leave_no_doubt(&mixed));
        assert!(!evidence("x", "", &states).leave_no_doubt(&only_ours), "x may be an earlier member");
    }

    #[test]
    fn cluster_on_our_machines_is_a_predecessor_until_it_acts_after_us() {
        let is_predecessor = |hosts: &str, our_journal: &str| {
            let mut evidence = evidence(hosts, hosts, &["abc", "abcd", "abc"]);
            evidence.note_answer(&"rebuilt".into());
            evidence.journals.get_mut(our_journal).unwrap().cluster = "rebuilt".into();
            evidence.is_predecessor(&"north".into())
        };

        assert!(is_predecessor("abc", "1"));
        assert!(!is_predecessor("abc", "0"));
        assert!(!is_predecessor("xyz", "1"));
    }
}
