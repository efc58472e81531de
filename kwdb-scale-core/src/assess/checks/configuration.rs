//! Compares the configured hosts with the nodes of the cluster.

use std::collections::BTreeMap;
use std::path::Path;

use super::addresses::{Alias, aliases};
use super::subjects::comma_separated;
use super::{Cause, Check, InRepair, Input, Problem, Severities, When};
use crate::assess::details::ConfiguredHost;
use crate::assess::{Context, Severity};
use crate::fact::Fact;
use crate::observation::Node;
use crate::rows::StartFlagsRow;
use crate::start_command::{Mapping, store_field};
use crate::topology::{HostName, Locality, NodeClass};

fn joining_hosts<'a>(cx: &Context<'a>) -> impl Iterator<Item = (&'a HostName, &'a ConfiguredHost)> {
    let config = cx.configuration();
    cx.change.add.iter().filter_map(move |name| Some((name, config?.hosts.get(name)?)))
}

pub(super) const HOOK_PROGRAMS: Check = Check {
    name: "hook-programs",
    what: "the programs in `[hooks]` exist",
    source: "a hook may first run after hours",
    severities: Severities::for_changes(Severity::Warn),
    inputs: &[Input::Cluster, Input::Configuration],
    run: find_missing_hooks,
    ..Check::DEFAULT
};

fn find_missing_hooks(cx: &Context<'_>) -> Vec<Problem> {
    let problem = |hook| {
        Problem::new(format!("the program of the {hook} hook is not an executable file"))
            .cure("correct it in [hooks]: the first word is the program alone, and no shell expands it")
    };
    cx.details.configuration.missing_hooks.iter().map(problem).collect()
}

pub(super) const CONFIGURATION: Check = Check {
    name: "configuration",
    what: "no part of the configuration is unused, or likely to be misread",
    source: "the caller's configuration",
    severities: Severities::for_all(Severity::Warn),
    inputs: &[Input::Cluster, Input::Configuration],
    when: &[When::Plan, When::Start, When::Status],
    run: report_doubts,
    ..Check::DEFAULT
};

fn report_doubts(cx: &Context<'_>) -> Vec<Problem> {
    let doubts = cx.details.configuration.doubts.iter();
    doubts.map(|(message, cure)| Problem::new(message).cure(cure)).collect()
}

pub(super) const SEED_UNHEARD: Check = Check {
    name: crate::assess::details::UNHEARD_SEED_CHECK,
    what: "without an `id`: a seed has answered, or a journal confirms the cluster at the hosts' addresses",
    source: "behind a tunnel, the hosts' addresses may be those of another site",
    severities: Severities { nothing: Some(Severity::Warn), ..Severities::for_changes(Severity::Refuse) },
    repair: InRepair::Refuses(Cause::WrongTarget),
    inputs: &[Input::Cluster, Input::Configuration],
    when: &[When::Plan, When::Start, When::Status],
    run: check_seed_heard,
    ..Check::DEFAULT
};

fn check_seed_heard(cx: &Context<'_>) -> Vec<Problem> {
    let seeds = cx.configuration().map(|found| found.unheard_seeds.as_slice()).unwrap_or_default();
    let Some(cluster) = cx.obs.cluster_id.known() else { return Vec::new() };
    if seeds.is_empty() {
        return Vec::new();
    }

    let message = format!(
        "the seed {} has not answered, and the hosts' addresses lead to cluster {cluster}, which may be another site",
        super::subjects::comma_separated(seeds)
    );
    let cure = "put the id of the cluster that you mean into [cluster], or repair the way to the seed";
    vec![Problem::new(message).cure(cure).after_secs(10)]
}

pub(super) const ID_MISSING: Check = Check {
    name: crate::assess::details::MISSING_ID_CHECK,
    what: "without an `id`: the journals name no other cluster than the one that answers",
    source: "a seed can lead to another cluster, after a typo or a change of DNS",
    severities: Severities { nothing: Some(Severity::Warn), ..Severities::for_changes(Severity::Refuse) },
    repair: InRepair::Refuses(Cause::WrongTarget),
    inputs: &[Input::Cluster, Input::Configuration],
    when: &[When::Plan, When::Start, When::Status],
    run: check_id_needless,
    ..Check::DEFAULT
};

fn check_id_needless(cx: &Context<'_>) -> Vec<Problem> {
    let Some(cluster) = cx.obs.cluster_id.known() else { return Vec::new() };
    let Some(configuration) = cx.configuration().filter(|found| !found.rivals.is_empty()) else {
        return Vec::new();
    };

    let message = format!(
        "the configuration has no id, and its addresses lead to cluster {cluster}, but it has journals of cluster {}",
        super::subjects::comma_separated(&configuration.rivals)
    );
    let cure = "check the seeds, and put the id of the cluster that you mean into [cluster]";
    vec![Problem::new(message).cure(cure).warn_if(cx.is_repair() && configuration.are_rivals_elsewhere)]
}

pub(super) const JOURNALS_SHARED: Check = Check {
    name: "journals-shared",
    what: "no other cluster uses the same journal directory",
    source: "a directory has one lock",
    severities: Severities::for_all(Severity::Warn),
    inputs: &[Input::Cluster, Input::Configuration],
    when: &[When::Plan, When::Start, When::Status],
    run: report_shared_journals,
    ..Check::DEFAULT
};

fn report_shared_journals(cx: &Context<'_>) -> Vec<Problem> {
    let Some(configuration) = cx.configuration().filter(|found| !found.neighbours.is_empty()) else {
        return Vec::new();
    };

    let message = format!(
        "the journal directory is also that of cluster {}, whose operations hold the same lock, and so block a repair",
        super::subjects::comma_separated(&configuration.neighbours)
    );
    let cure = "while no operation runs in any of them, give each its id and its own journal in [cluster], and move \
                its journals there: grep -l ID *.jsonl lists them; then restart any service that uses these files";
    vec![Problem::new(message).cure(cure)]
}

pub(super) const HOST_UNDESCRIBED: Check = Check {
    name: "host-undescribed",
    what: "a host is configured for every leaving node",
    source: "a service may start a stopped node again",
    severities: Severities::for_removals(Severity::Warn),
    repair: InRepair::Skipped,
    inputs: &[Input::Cluster, Input::Configuration],
    when: &[When::Plan, When::Start, When::Status],
    run: find_missing_hosts,
    ..Check::DEFAULT
};

fn find_missing_hosts(cx: &Context<'_>) -> Vec<Problem> {
    if cx.request.inventory.hosts.is_empty() {
        return Vec::new();
    }

    // The check `host-alias` reports a host that is configured under another name of its node.
    let aliases = aliases(cx);
    let has_alias = |n: &Node| {
        aliases.iter().any(|(.., alias)| matches!(alias, Alias::Of { node, .. } if node.id == n.id))
    };

    let mut found = Vec::new();
    for node in &cx.leaving {
        if cx.hosts.host_of(node).is_none()
            && !has_alias(node)
            && let Some(address) = node.address.known()
        {
            let id = node.id;
            let message = format!(
                "no host is configured for {id} at {address}, so it is unknown if a service restarts it"
            );
            let cure = "configure its host with the address that the node advertises";
            found.push(Problem::new(message).cure(cure));
        }
    }
    found
}

pub(super) const HOST_EXTRA_FLAGS: Check = Check {
    name: "host-extra-flags",
    what: "each of a new host's `extra_flags` is one word",
    source: "kwbase rejects `--name value` as one argument",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Configuration, Input::Hosts],
    run: check_extra_flags,
    ..Check::DEFAULT
};

fn check_extra_flags(cx: &Context<'_>) -> Vec<Problem> {
    let installs = cx.request.options.install.is_some();

    let mut found = Vec::new();
    for (name, host) in joining_hosts(cx) {
        // An existing unit or container has flags of its own.
        let are_flags_used = installs || cx.host_facts(name).is_some_and(|facts| !facts.by_service);
        if host.has_spaced_flag && are_flags_used {
            let message =
                format!("one of the extra_flags of host {name} has a space, so kwbase would not start");
            found.push(Problem::new(message).cure("write each flag as \"--name=value\""));
        }
    }
    found
}

pub(super) const HOST_TS_STORE: Check = Check {
    name: "host-ts-store",
    what: "a new host has one `ts_store` for each store, or none",
    source: "server/config.go",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Configuration],
    when: &[When::Plan, When::Start, When::Installed, When::Status],
    run: check_series_store_count,
    ..Check::DEFAULT
};

fn check_series_store_count(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for (name, host) in joining_hosts(cx) {
        let series = host.ts_stores.len();
        let stores = host.stores.len();
        if series > 0 && series != stores {
            let message = format!(
                "host {name} has {series} time-series directories for {stores} stores, so kwbase \
                 would not start"
            );
            found.push(Problem::new(message).cure("configure one ts_store for each store, or none"));
        }
    }
    found
}

pub(super) const TS_STORE_UNDESCRIBED: Check = Check {
    name: "ts-store-undescribed",
    what: "members keep their time-series data where the configuration says",
    source: "kv_node_status.args",
    severities: Severities::for_removals(Severity::Warn),
    inputs: &[Input::Cluster, Input::Queries, Input::Configuration, Input::Hosts],
    when: &[When::Plan, When::Start, When::Status],
    run: find_unconfigured_series_disks,
    ..Check::DEFAULT
};

/// Finds members whose time-series data is not in the configured directory, so that no check has measured its
/// disk.
fn find_unconfigured_series_disks(cx: &Context<'_>) -> Vec<Problem> {
    let Some(config) = cx.configuration() else { return Vec::new() };
    let rows = match &cx.details.queried.start_flags {
        Fact::Known(rows) => rows,
        Fact::Unknown(why) => {
            return vec![Problem::unknown("where members keep their time-series data", why)];
        }
    };

    let mut lines = Vec::new();
    for row in rows {
        if let Some(node) = cx.obs.nodes.get(&row.node_id)
            && node.class == NodeClass::Member
            && let Some(name) = cx.hosts.host_of(node)
            && let Some(host) = config.hosts.get(name)
        {
            let mapping = container_mapping(cx, name).unwrap_or_default();
            if let Some(flag) = differing_series_flag(host, row, &mapping) {
                lines.push(format!("host {name} runs with {flag}"));
            }
        }
    }
    if lines.is_empty() {
        return Vec::new();
    }

    let message = "some time-series disks were not measured, because the configuration does not name them";
    let cure = "give each of these hosts the stores and the ts_store that its node runs with";
    vec![Problem::new(message).evidence(lines).cure(cure)]
}

/// Returns how the paths in a node's container map to those of its host, if commands run outside it.
fn container_mapping(cx: &Context<'_>, host: &HostName) -> Option<Mapping> {
    let facts = cx.host_facts(host)?;
    if facts.machine.as_deref()?.inside { None } else { facts.setup.mapping.clone() }
}

/// Returns the node's start flag if it puts time-series data in a different place than the host's
/// configuration says.
fn differing_series_flag(host: &ConfiguredHost, row: &StartFlagsRow, mapping: &Mapping) -> Option<String> {
    // `runs` is the path in the running node's flag. If the node is in a container, `mapping` gives the same
    // directory's path on the machine. A relative path cannot be compared.
    let differs = |runs: &str, configured: &str| {
        runs.starts_with('/') && Path::new(&mapping.on_machine("ts-store", runs)) != Path::new(configured)
    };
    match (&row.ts_store, host.ts_stores.first()) {
        (Some(runs), Some(configured)) if !differs(runs, configured) => None,
        (Some(runs), _) => Some(format!("--ts-store={runs}")),
        (None, Some(_)) => Some("no --ts-store".to_owned()),
        // Without --ts-store, time-series data is in the first store.
        (None, None) => {
            let runs = store_field(row.store.as_ref()?, "path")?;
            differs(runs, host.stores.first()?).then(|| format!("--store={runs}"))
        }
    }
}

pub(super) const LOCALITY_TIERS: Check = Check {
    name: "locality-tiers",
    what: "a new host has the same locality tiers as most members, in the same order",
    source: "DiversityScore (roachpb/metadata.go)",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Configuration, Input::Hosts],
    when: &[When::Plan, When::Start, When::Status],
    run: check_locality_tiers,
    ..Check::DEFAULT
};

/// Finds new hosts whose locality keys differ from those of most members, such as `zone` alone beside
/// `region,zone`. KWDB compares localities tier by tier, in order, when it spreads replicas.
fn check_locality_tiers(cx: &Context<'_>) -> Vec<Problem> {
    let mut members_by_keys: BTreeMap<String, usize> = BTreeMap::new();
    for node in cx.obs.of_class(NodeClass::Member) {
        let Some(locality) = node.locality.known() else { continue };
        // KWDB generates this locality if none is given.
        let is_given = locality.to_string() != format!("region=NODE{}", node.id.0);
        let keys = if is_given { tier_keys(locality) } else { String::new() };
        *members_by_keys.entry(keys).or_default() += 1;
    }
    let Some((usual, _)) = members_by_keys.iter().max_by_key(|(_, count)| **count) else { return Vec::new() };
    let whose = if members_by_keys.len() == 1 { "the members" } else { "most members" };

    let mut found = Vec::new();
    for (name, host) in joining_hosts(cx) {
        let host_keys = host.locality.as_ref().map(tier_keys).unwrap_or_default();
        // Members that were given no locality have the single tier `region`, which KWDB has generated.
        let is_usual = host_keys == *usual || (usual.is_empty() && host_keys == "region");
        if !is_usual && !host.uses_deploy_script {
            let message = format!(
                "host {name} has {}, but {whose} have {}",
                describe_tiers(&host_keys),
                describe_tiers(usual)
            );
            let cure = "give it the same tiers in the same order, because KWDB spreads replicas by them";
            found.push(Problem::new(message).cure(cure));
        }
    }
    found
}

fn tier_keys(locality: &Locality) -> String {
    comma_separated(locality.tiers().iter().map(|(key, _)| key))
}

fn describe_tiers(tiers: &str) -> String {
    if tiers.is_empty() { "no locality".to_owned() } else { format!("the locality tiers {tiers}") }
}
