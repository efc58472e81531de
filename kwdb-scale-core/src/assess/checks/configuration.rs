//! Compares the configured hosts with the nodes of the cluster.

use std::collections::BTreeMap;
use std::path::Path;

use super::Problem;
use super::addresses::{Alias, aliases};
use crate::assess::Context;
use crate::details::ConfiguredHost;
use crate::fact::Fact;
use crate::host_facts::HostFacts;
use crate::observation::Node;
use crate::rows::StartFlagsRow;
use crate::start_command::{Mapping, store_field};
use crate::topology::{HostName, Locality, NodeClass};

fn joining<'a>(cx: &Context<'a>) -> impl Iterator<Item = (&'a HostName, &'a ConfiguredHost)> {
    let config = cx.configuration();
    cx.change.add.iter().filter_map(move |name| Some((name, config?.hosts.get(name)?)))
}

pub(super) fn missing_hooks(cx: &Context<'_>) -> Vec<Problem> {
    let problem = |hook| {
        Problem::new(format!("the program of the {hook} hook is not an executable file"))
            .cure("correct it in [hooks]: the first word is the program alone, and no shell expands it")
    };
    cx.details.into_iter().flat_map(|details| &details.configuration.missing_hooks).map(problem).collect()
}

/// Finds leaving nodes that have no configured host.
pub(super) fn missing_hosts(cx: &Context<'_>) -> Vec<Problem> {
    if cx.details.is_none() || cx.is_gone() || cx.request.inventory.hosts.is_empty() {
        return Vec::new();
    }
    let aliases = aliases(cx);
    let has_alias = |n: &Node| {
        aliases.iter().any(|(.., alias)| matches!(alias, Alias::Of { node, .. } if node.id == n.id))
    };
    let problem = |node: &&Node| {
        let (id, address) = (node.id, node.address.known()?);
        let message =
            format!("no host is configured for {id} at {address}, so it is unknown if a service restarts it");
        Some(Problem::new(message).cure("configure its host with the address that the node advertises"))
    };
    cx.leaving
        .iter()
        .filter(|node| cx.hosts.host_of(node).is_none() && !has_alias(node))
        .filter_map(problem)
        .collect()
}

pub(super) fn series_stores(cx: &Context<'_>) -> Vec<Problem> {
    let counts = joining(cx).map(|(name, host)| (name, host.ts_stores.len(), host.stores.len()));
    let problem = |(name, series, stores)| {
        let message = format!(
            "host {name} has {series} time-series directories for {stores} stores, so kwbase would not start"
        );
        Problem::new(message).cure("configure one ts_store for each store, or none")
    };
    counts.filter(|(_, series, stores)| *series > 0 && series != stores).map(problem).collect()
}

/// Finds members whose time-series data is not in the configured directory, so that no check has measured its
/// disk.
pub(super) fn unseen_series_disks(cx: &Context<'_>) -> Vec<Problem> {
    let (config, rows) =
        match (cx.configuration(), cx.details.and_then(|details| details.start_flags.as_ref())) {
            (Some(config), Some(Fact::Known(rows))) => (config, rows),
            (Some(_), Some(Fact::Unknown(why))) => {
                return vec![Problem::unknown("where members keep their time-series data", why)];
            }
            _ => return Vec::new(),
        };
    let unseen = |row: &StartFlagsRow| {
        let node = cx.obs.nodes.get(&row.node_id).filter(|node| node.class == NodeClass::Member)?;
        let name = cx.hosts.host_of(node)?;
        let facts = cx.obs.hosts.get(name).and_then(Fact::known);
        let is_outside = |facts: &&HostFacts| facts.machine.as_deref().is_some_and(|machine| !machine.inside);
        let mapping =
            facts.filter(is_outside).and_then(|facts| facts.setup.mapping.clone()).unwrap_or_default();
        Some(format!("host {name} runs with {}", other_series_flag(config.hosts.get(name)?, row, &mapping)?))
    };
    let lines: Vec<String> = rows.iter().filter_map(unseen).collect();
    let problem = Problem::new(
        "some time-series disks were not measured, because the configuration does not name them",
    )
    .cure("give each of these hosts the stores and the ts_store that its node runs with");
    Vec::from_iter((!lines.is_empty()).then(|| problem.evidence(lines)))
}

/// Returns the node's start flag if it puts time-series data in a different place than the host's
/// configuration says.
fn other_series_flag(host: &ConfiguredHost, row: &StartFlagsRow, mapping: &Mapping) -> Option<String> {
    // A relative path cannot be compared.
    let differs = |runs: &str, configured: &str| {
        runs.starts_with('/') && Path::new(&mapping.outside("ts-store", runs)) != Path::new(configured)
    };
    match (&row.ts_store, host.ts_stores.first()) {
        (Some(runs), Some(configured)) if !differs(runs, configured) => None,
        (Some(runs), _) => Some(format!("--ts-store={runs}")),
        (None, Some(_)) => Some("no --ts-store".to_owned()),
        (None, None) => {
            let runs = store_field(row.store.as_ref()?, "path")?;
            differs(runs, host.stores.first()?).then(|| format!("--store={runs}"))
        }
    }
}

/// Finds new hosts whose locality keys differ from those of most members. KWDB compares localities tier by
/// tier, in order, when it spreads replicas.
pub(super) fn other_tiers(cx: &Context<'_>) -> Vec<Problem> {
    let tiers = |locality: &Locality| {
        locality.tiers().iter().map(|(key, _)| key.clone()).collect::<Vec<_>>().join(", ")
    };
    let mut members: BTreeMap<String, usize> = BTreeMap::new();
    for node in cx.obs.of_class(NodeClass::Member) {
        let Some(locality) = node.locality.known() else { continue };
        // KWDB generates this locality if none is given.
        let is_given = locality.to_string() != format!("region=NODE{}", node.id.0);
        *members.entry(if is_given { tiers(locality) } else { String::new() }).or_default() += 1;
    }
    let Some((usual, _)) = members.iter().max_by_key(|(_, count)| **count) else { return Vec::new() };
    let whose = if members.len() == 1 { "the members" } else { "most members" };
    let show = |tiers: &str| {
        if tiers.is_empty() { "no locality".to_owned() } else { format!("the locality tiers {tiers}") }
    };
    let problem = |(name, host): (&HostName, &ConfiguredHost)| {
        let own = host.locality.as_ref().map(tiers).unwrap_or_default();
        let is_usual = own == *usual || usual.is_empty() && own == "region";
        (!is_usual && !host.uses_deploy_script).then(|| {
            Problem::new(format!("host {name} has {}, but {whose} have {}", show(&own), show(usual)))
                .cure("give it the same tiers in the same order, because KWDB spreads replicas by them")
        })
    };
    joining(cx).filter_map(problem).collect()
}

/// Finds new nodes that would listen on a different port than they advertise. Such a node joins, but is then
/// unreachable.
pub(super) fn other_port(cx: &Context<'_>) -> Vec<Problem> {
    let problem = |(name, host): (&HostName, &ConfiguredHost)| {
        let advertised = cx.request.inventory.hosts.get(name)?.address.port()?;
        let listens = host.listen_address.as_ref()?.port().filter(|port| *port != advertised)?;
        let message = format!(
            "host {name} listens on port {listens} but advertises port {advertised}; unless that port is forwarded, its node joins and cannot be reached"
        );
        Some(
            Problem::new(message)
                .cure(format!("use the same port in listen_addr and advertise_addr of host {name}")),
        )
    };
    joining(cx).filter_map(problem).collect()
}
