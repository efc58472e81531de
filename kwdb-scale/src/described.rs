//! Compares the description of a cluster with the cluster itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use futures_util::future::join_all;
use kwdb_scale_core::assess::{Finding, Retry, Severity, resolve};
use kwdb_scale_core::kwbase::{KwbaseHost, StoreSpec};
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::request::{Inventory, InventoryHost, Request};
use kwdb_scale_core::topology::{Address, HostName, Locality, NodeClass, NodeId};

use crate::aliases::{self, numbers};
use crate::cluster::Cluster;
use crate::spec::Reach;

impl Cluster {
    /// Compares the description with the cluster. Finds hosts whose address is another spelling of a member's, and seeds that lead nowhere;
    /// for a request also new hosts whose locality has other tiers than the members', or whose stores are described so that no node starts.
    pub async fn described(&self, observation: &Observation, request: Option<&Request>) -> Vec<Finding> {
        let (new, leaving) = match request.map(|request| resolve(observation, request).0) {
            Some(change) => (change.add, change.remove),
            None => (Vec::new(), Vec::new()),
        };
        let inventory = self.inventory();
        let reach = self.0.access.real().map(|real| &real.resolved.reach);
        let aliases = match reach {
            Some(reach) => {
                let is_here = |host: &HostName| matches!(reach.get(host), Some(Reach::Local));
                aliases::find(observation, &inventory, is_here, numbers).await
            }
            None => Vec::new(),
        };
        let named = request.map_or(&[][..], |request| request.operation.leaving());
        let is_named = |host: &HostName| new.contains(host) || named.contains(&host.clone().into());
        let mut found: Vec<Finding> =
            aliases.iter().map(|alias| alias.finding(&inventory, is_named, &leaving)).collect();
        if request.is_some_and(|request| !request.operation.is_gone()) {
            let is_alias = |id: &NodeId| aliases.iter().any(|alias| alias.node() == Some(*id));
            let nodes = leaving.iter().filter(|id| !is_alias(id)).filter_map(|id| observation.nodes.get(id));
            found.extend(undescribed(nodes, &inventory));
        }
        if !leaving.is_empty() {
            found.extend(self.unseen_series_disks(observation, &inventory).await);
        }
        found.extend(self.series_stores(&new));
        found.extend(self.stale_seeds(observation, &inventory).await);
        found.extend(self.other_tiers(observation, &new));
        found
    }

    /// Members that keep time-series data elsewhere than their hosts' descriptions say: no check has judged those disks.
    async fn unseen_series_disks(&self, observation: &Observation, inventory: &Inventory) -> Option<Finding> {
        let warn = |message: String| Finding::new("ts-store-undescribed", Severity::Warn, message);
        let commands = match self.0.access.real()?.start_commands(&observation.gateway).await {
            Ok(commands) => commands,
            Err(e) => {
                return Some(warn(format!("where members keep their time-series data is unknown: {e}")));
            }
        };
        let unseen = |node: &Node| {
            let name = inventory.host_at(node.address.known()?)?;
            let host = self.hosts().iter().find(|host| host.name == *name)?;
            let flags = commands.iter().find(|command| command.node_id == node.id)?.flags();
            Some(format!("host {name} runs with {}", other_series_flag(host, &flags)?))
        };
        let mut lines = observation.of_class(NodeClass::Member).filter_map(unseen).peekable();
        lines.peek()?;
        let finding = warn(
            "how full some time-series disks are is unknown: the description does not name them".to_owned(),
        );
        Some(
            lines
                .fold(finding, Finding::evidence)
                .cure("give each of these hosts the stores and the ts_store that its node runs with"),
        )
    }

    fn series_stores(&self, new: &[HostName]) -> Vec<Finding> {
        let joins = |host: &&KwbaseHost| new.contains(&host.name) && host.lacks_series_stores();
        let problem = |host: &KwbaseHost| {
            let message = format!(
                "host {} has {} directories for time-series data and {} stores: kwbase does not start so",
                host.name,
                host.ts_store.len(),
                host.stores.len()
            );
            let cure = "name one ts_store for each of its stores, or none";
            Finding::new("host-ts-store", Severity::Refuse, message).cure(cure).retry(Retry::NeedsPerson)
        };
        self.hosts().iter().filter(joins).map(problem).collect()
    }

    /// Seeds that are no member's address, and names that cannot be looked up. Another name counts only if it leads to a former member or to
    /// a described host: it may be that of a load balancer.
    async fn stale_seeds(&self, observation: &Observation, inventory: &Inventory) -> Vec<Finding> {
        let Some(real) = self.0.access.real().filter(|real| real.resolved.names_seeds) else {
            return Vec::new();
        };
        let nodes = || observation.nodes.values().filter(|node| node.class != NodeClass::Removed);
        if observation.membership.known().is_none() || nodes().any(|node| node.sql_address.known().is_none())
        {
            return Vec::new();
        }
        let is_member = |seed: &Address| {
            // A node may listen at another address than it advertises.
            let listens = |host: &KwbaseHost| {
                host.sql_addr.as_ref().or(host.listen_addr.as_ref()) == Some(seed)
                    && host.rpc_address().is_some_and(|at| !observation.at_address(&at).is_empty())
            };
            nodes().any(|node| [&node.sql_address, &node.address].iter().any(|a| a.known() == Some(seed)))
                || observation.gateway == *seed
                || self.hosts().iter().any(listens)
        };
        let strange: Vec<&Address> = real.resolved.seeds.iter().filter(|seed| !is_member(seed)).collect();
        if strange.is_empty() {
            return Vec::new();
        }
        let present: Vec<&Address> = nodes().filter_map(|node| node.sql_address.known()).collect();
        let former = observation.of_class(NodeClass::Removed).filter_map(|node| node.address.known());
        let others: Vec<&Address> = former.chain(inventory.hosts.values().map(sql_address)).collect();
        let all: BTreeSet<&Address> = strange.iter().chain(&present).chain(&others).copied().collect();
        let found: BTreeMap<_, _> =
            join_all(all.into_iter().map(async |at| (at, numbers(at).await))).await.into_iter().collect();
        let leads_to = |seed: &Address, at: &Address| {
            seed.port() == at.port()
                && found.get(seed).zip(found.get(at)).is_some_and(|(a, b)| !a.is_disjoint(b))
        };
        let (mut nobodys, mut nameless) = (Vec::new(), Vec::new());
        for seed in strange.into_iter().filter(|seed| !present.iter().any(|at| leads_to(seed, at))) {
            let is_number = seed.host().parse::<IpAddr>().is_ok_and(|ip| !ip.is_unspecified());
            if found.get(seed).is_none_or(BTreeSet::is_empty) {
                nameless.push(seed.to_string());
            } else if is_number || others.iter().any(|at| leads_to(seed, at)) {
                let host = inventory.hosts.iter().find(|(_, host)| leads_to(seed, sql_address(host)));
                nobodys.push(match host {
                    Some((name, _)) => format!("{seed} (host {name})"),
                    None => seed.to_string(),
                });
            }
        }
        let warn = |seeds: Vec<String>, message: String| {
            let cure = "name members there, or leave seeds out";
            (!seeds.is_empty()).then(|| Finding::new("seeds", Severity::Warn, message).cure(cure))
        };
        let no_member =
            format!("no member is at {}, which the description names among the seeds", nobodys.join(", "));
        let no_address = format!(
            "the name cannot be looked up here of {}, which the description names among the seeds",
            nameless.join(", ")
        );
        [warn(nobodys, no_member), warn(nameless, no_address)].into_iter().flatten().collect()
    }

    /// Replicas are spread by the tiers in their order.
    fn other_tiers(&self, observation: &Observation, new: &[HostName]) -> Vec<Finding> {
        let Some(real) = self.0.access.real() else { return Vec::new() };
        let tiers = |locality: &Locality| {
            locality.tiers().iter().map(|(key, _)| key.clone()).collect::<Vec<_>>().join(", ")
        };
        let mut members: BTreeMap<String, usize> = BTreeMap::new();
        for node in observation.of_class(NodeClass::Member) {
            let Some(locality) = node.locality.known() else { continue };
            // What KWDB makes up where none is given.
            let is_given = locality.to_string() != format!("region=NODE{}", node.id.0);
            *members.entry(if is_given { tiers(locality) } else { String::new() }).or_default() += 1;
        }
        let Some((usual, _)) = members.iter().max_by_key(|(_, count)| **count) else { return Vec::new() };
        let by_script = |host: &HostName| real.resolved.deploy.iter().any(|deploy| deploy.name == *host);
        let new = new.iter().filter(|host| !by_script(host));
        let mut found = Vec::new();
        for host in new.filter_map(|name| self.hosts().iter().find(|host| host.name == *name)) {
            let own = host.locality.as_ref().map(tiers).unwrap_or_default();
            // KWDB makes up a region for members without a locality.
            if own == *usual || usual.is_empty() && own == "region" {
                continue;
            }
            let said = |tiers: &str| match tiers {
                "" => "no tiers".to_owned(),
                tiers => format!("the tiers {tiers}"),
            };
            let made_up = if usual.is_empty() { " but the region that KWDB makes up" } else { "" };
            let whose = if members.len() == 1 { "the members" } else { "most members" };
            let message = format!(
                "the locality of host {} has {}, and those of {whose} have {}{made_up}",
                host.name,
                said(&own),
                said(usual)
            );
            let cure = "give it the same tiers in the same order: replicas are spread by them";
            found.push(Finding::new("locality-tiers", Severity::Warn, message).cure(cure));
        }
        found
    }
}

fn sql_address(host: &InventoryHost) -> &Address {
    host.sql_address.as_ref().unwrap_or(&host.address)
}

/// Returns the flag of a node that puts its time-series data elsewhere than the description of its host does.
fn other_series_flag(host: &KwbaseHost, flags: &[(String, String)]) -> Option<String> {
    let first = |name: &str| flags.iter().find(|(flag, _)| flag == name).map(|(_, value)| value);
    // A relative path cannot be compared.
    let differs =
        |runs: &str, described: &str| runs.starts_with('/') && Path::new(runs) != Path::new(described);
    match (first("ts-store"), host.ts_store.first()) {
        (Some(runs), Some(described)) if !differs(runs, described) => None,
        (Some(runs), _) => Some(format!("--ts-store={runs}")),
        (None, Some(_)) => Some("no --ts-store".to_owned()),
        (None, None) => {
            let runs = StoreSpec::from_flag(first("store")?).path;
            differs(&runs, &host.stores.first()?.path).then(|| format!("--store={runs}"))
        }
    }
}

/// Leaving nodes at whose address no host is described: who owns their processes is not known then.
fn undescribed<'a>(leaving: impl Iterator<Item = &'a Node>, inventory: &Inventory) -> Vec<Finding> {
    let problem = |node: &Node| {
        let address = node.address.known()?;
        let message = format!(
            "no host is described at {address}, where {} is: a service that starts it again is not known",
            node.id
        );
        let cure = "describe its host by the address that the node advertises";
        let is_missing = !inventory.hosts.is_empty() && inventory.host_at(address).is_none();
        is_missing.then(|| Finding::new("host-undescribed", Severity::Warn, message).cure(cure))
    };
    leaving.filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::fact::Fact;

    use super::*;
    use crate::Change;
    use crate::draft::tests::observed;

    /// The findings on a new host with these keys, beside three members with this locality.
    async fn told(keys: &str, of_members: Option<&str>) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cluster.toml");
        let host = "[[host]]\nname = \"n4\"\ntransport = \"local\"\nlisten_addr = \"127.0.0.4:1\"";
        std::fs::write(&file, format!("[cluster]\nsecure = false\n{host}\n{keys}\n")).unwrap();
        let cluster = Cluster::open(&file).await.unwrap();
        let mut observation = observed(&[(1, "127.0.0.1:1"), (2, "127.0.0.2:1"), (3, "127.0.0.3:1")]);
        if let Some(locality) = of_members {
            observation.nodes.values_mut().for_each(|node| node.locality = Fact::Known(locality.into()));
        }
        let request = cluster.request(Change::add(["n4"])).unwrap();
        let found = cluster.described(&observation, Some(&request)).await;
        found.iter().map(|f| format!("{} [{}] {}", f.severity, f.check, f.message)).collect()
    }

    #[tokio::test]
    async fn other_tiers_and_another_order_are_a_warning() {
        let members = Some("region=a,zone=b");
        assert_eq!(told("locality = \"region=x,zone=y\"", members).await, [""; 0]);
        assert_eq!(told("", None).await, [""; 0], "KWDB makes the same tier up for all");
        assert_eq!(told("locality = \"region=NODE4\"", None).await, [""; 0]);
        for (keys, has) in [
            ("locality = \"zone=y,region=x\"", "the tiers zone, region"),
            ("locality = \"region=x\"", "the tiers region"),
            ("", "no tiers"),
        ] {
            let warning = format!(
                "warning [locality-tiers] the locality of host n4 has {has}, and those of the members have the tiers region, zone"
            );
            assert_eq!(told(keys, members).await, [warning]);
        }
    }

    #[tokio::test]
    async fn a_host_has_one_time_series_directory_for_each_store_or_none() {
        let with = async |series: &str| {
            told(&format!("stores = [\"/a\", \"/b\"]\nts_store = [{series}]"), None).await
        };
        assert_eq!(with("").await, [""; 0]);
        assert_eq!(with("\"/c\", \"/d\"").await, [""; 0]);
        for wrong in ["\"/c\"", "\"/c\", \"/d\", \"/e\""] {
            let said = with(wrong).await.concat();
            assert!(said.starts_with("refused [host-ts-store] host n4 has "), "{wrong}: {said}");
        }
    }
}
