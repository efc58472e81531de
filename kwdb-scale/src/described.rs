//! Compares the description of a cluster with the cluster itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use kwdb_scale_core::assess::{Finding, Retry, Severity, resolve};
use kwdb_scale_core::kwbase::KwbaseHost;
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::request::{Inventory, InventoryHost, Request};
use kwdb_scale_core::topology::{Address, HostName, Locality, NodeClass, NodeId};

use crate::cluster::Cluster;
use crate::spec::Reach;

/// For the look-up of one name.
const LOOK_UP: Duration = Duration::from_secs(2);

impl Cluster {
    /// Compares the description with the cluster. Finds hosts whose address is another spelling of a member's, and seeds that lead nowhere;
    /// for a request also new hosts whose locality has other tiers than the members', or whose stores are described so that no node starts.
    pub async fn described(&self, observation: &Observation, request: Option<&Request>) -> Vec<Finding> {
        let (new, leaving) = match request.map(|request| resolve(observation, request).0) {
            Some(change) => (change.add, change.remove),
            None => (Vec::new(), Vec::new()),
        };
        let inventory = self.inventory();
        let other_names = self.other_names(observation, &inventory).await;
        let mut found = aliases(&other_names, request, &new, &inventory);
        if request.is_some_and(|request| !request.operation.is_gone()) {
            let is_alias = |id: &NodeId| other_names.iter().any(|(.., node)| node.id == *id);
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

    /// Hosts that are described by another spelling of a member's address, with that and the member.
    async fn other_names<'a>(
        &self,
        observation: &'a Observation,
        inventory: &'a Inventory,
    ) -> Vec<(&'a HostName, Address, &'a Node)> {
        let Some(real) = self.0.access.real() else { return Vec::new() };
        let is_here = |host: &HostName| matches!(real.resolved.reach.get(host), Some(Reach::Local));
        same_machine(observation, inventory, is_here).await
    }

    /// Members that run with a `--ts-store` which their host's description lacks: no check has judged that disk.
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
            let (_, directory) = flags.into_iter().find(|(flag, _)| flag == "ts-store")?;
            // A relative path cannot be compared.
            let differs = |described: &String| {
                directory.starts_with('/') && Path::new(described) != Path::new(&directory)
            };
            host.ts_store
                .first()
                .is_none_or(differs)
                .then(|| format!("host {name} runs with --ts-store={directory}"))
        };
        let mut lines = observation.of_class(NodeClass::Member).filter_map(unseen).peekable();
        lines.peek()?;
        let finding = warn(
            "how full some time-series disks are is unknown: the description does not name them".to_owned(),
        );
        Some(lines.fold(finding, Finding::evidence).cure("give each of these hosts its ts_store"))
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

    /// Seeds that are no member's address, and names that cannot be looked up. A name that can be may be that of a load balancer.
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
            nodes().any(|node| [&node.sql_address, &node.address].iter().any(|a| a.known() == Some(seed)))
        };
        let strange: Vec<&Address> = real.resolved.seeds.iter().filter(|seed| !is_member(seed)).collect();
        let looked_up = join_all(strange.into_iter().map(async |seed| (seed, numbers(seed).await))).await;
        let (mut nobodys, mut nameless) = (Vec::new(), Vec::new());
        for (seed, found) in looked_up {
            if found.is_empty() {
                nameless.push(seed.to_string());
            } else if seed.host().parse::<IpAddr>().is_ok_and(|ip| !ip.is_unspecified()) {
                let is_its =
                    |host: &InventoryHost| host.address == *seed || host.sql_address.as_ref() == Some(seed);
                let host = inventory.hosts.iter().find(|(_, host)| is_its(host));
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
            if own == *usual {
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

/// A host whose address is written in another way matches no node, so what is described of it would be ignored.
fn aliases(
    other_names: &[(&HostName, Address, &Node)],
    request: Option<&Request>,
    new: &[HostName],
    inventory: &Inventory,
) -> Vec<Finding> {
    let mut found = Vec::new();
    for (host, written, node) in other_names {
        let advertised = node.address.known().map(ToString::to_string).unwrap_or_default();
        let is_concerned = request.is_some_and(|request| {
            let mut leaving = request.operation.leaving().iter();
            new.contains(host)
                || leaving.any(|name| *name == node.id.into() || *name == HostName::clone(host).into())
        });
        let severity = if is_concerned { Severity::Refuse } else { Severity::Warn };
        let message = format!(
            "host {host} is described at {written}, and that is {} of this cluster, which advertises {advertised}",
            node.id
        );
        let cure = match node.address.known().and_then(|address| inventory.host_at(address)) {
            Some(same) => {
                format!("take host {host} out of the description: host {same} is the same machine's")
            }
            None => format!("write advertise_addr = \"{advertised}\" for host {host} in the description"),
        };
        let finding = Finding::new("host-alias", severity, message).cure(cure);
        found.push(if is_concerned { finding.retry(Retry::NeedsPerson) } else { finding });
    }
    found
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

/// Hosts that match no node by their address, with the node that is at it all the same.
async fn same_machine<'a>(
    observation: &'a Observation,
    inventory: &'a Inventory,
    is_here: impl Fn(&HostName) -> bool,
) -> Vec<(&'a HostName, Address, &'a Node)> {
    let is_number = |address: &Address| address.host().parse::<IpAddr>().is_ok();
    // Two numbers were compared already.
    let candidates = |written: &Address| -> Vec<(&'a Node, &'a Address)> {
        let there = observation.nodes.values().filter(|node| node.class != NodeClass::Removed);
        let may_be = |address: &Address| {
            address.port() == written.port() && !(is_number(address) && is_number(written))
        };
        there.filter_map(|node| Some((node, node.address.known().filter(|a| may_be(a))?))).collect()
    };
    let unmatched =
        inventory.hosts.iter().filter(|(_, host)| observation.at_address(&host.address).is_empty());
    let looks = unmatched.map(|(name, host)| {
        let (candidates, is_here) = (candidates(&host.address), is_here(name));
        async move {
            if candidates.is_empty() {
                return None;
            }
            let own = numbers(&host.address).await;
            for (node, theirs) in candidates {
                // Every machine has the loopback addresses.
                let tells = |ip: &IpAddr| !ip.is_loopback() || is_here;
                if own.intersection(&numbers(theirs).await).any(tells) {
                    return Some((name, host.address.clone(), node));
                }
            }
            None
        }
    });
    join_all(looks).await.into_iter().flatten().collect()
}

/// The IP addresses that an address stands for. None where its name cannot be looked up.
pub(crate) async fn numbers(address: &Address) -> BTreeSet<IpAddr> {
    if let Ok(ip) = address.host().parse::<IpAddr>() {
        return [ip.to_canonical()].into();
    }
    let name = (address.host().to_owned(), 0);
    match tokio::time::timeout(LOOK_UP, tokio::net::lookup_host(name)).await {
        Ok(Ok(found)) => found.map(|at| at.ip().to_canonical()).collect(),
        _ => BTreeSet::new(),
    }
}
