//! `hosts`: inspects each host once and prints the facts. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use kwdb_scale::parts::{Fact, HostFacts};
use kwdb_scale::{Cluster, HostName};
use serde::Serialize;

use crate::cli::Global;
use crate::failure::{Exit, Failure};
use crate::open::open;
use crate::screen::hosts::host_section;
use crate::terminal::Ui;

#[derive(Serialize)]
struct Report<'a> {
    schema: &'static str,
    hosts: &'a BTreeMap<HostName, Fact<HostFacts>>,
}

pub(crate) async fn hosts(ui: &Ui, global: &Global, names: &[String]) -> Result<Exit, Failure> {
    let cluster = open(global).await?;
    let wanted = select_hosts(global, &cluster, names)?;

    let lifecycle = cluster.ports().lifecycle;
    let inspections = wanted.iter().map(|name| async {
        let facts = lifecycle.inspect(name).await;
        (name.clone(), facts.map_or_else(|e| Fact::Unknown(e.chain()), Fact::Known))
    });
    let found: BTreeMap<HostName, Fact<HostFacts>> = join_all(inspections).await.into_iter().collect();

    if ui.json() {
        ui.print_json(&Report { schema: "kwscale.hosts/v1", hosts: &found })?;
    } else {
        let sections: Vec<String> =
            wanted.iter().filter_map(|n| Some(host_section(n, found.get(n)?))).collect();
        ui.show(sections.join("\n"));
    }

    let has_failed = |facts: &Fact<HostFacts>| facts.known().is_none_or(|facts| facts.failure().is_some());
    let missing: Vec<&str> =
        found.iter().filter(|(_, facts)| has_failed(facts)).map(|(name, _)| name.as_str()).collect();
    if missing.is_empty() {
        return Ok(Exit::Done);
    }
    ui.say(format_args!("kwscale: not every host could be inspected: {}", missing.join(", ")));
    Ok(Exit::Refused)
}

/// Returns the named hosts without duplicates, or all hosts if none is named. Fails for an unknown name.
fn select_hosts(global: &Global, cluster: &Cluster, names: &[String]) -> Result<Vec<HostName>, Failure> {
    let known: Vec<HostName> = cluster.hosts().iter().map(|host| host.name.clone()).collect();
    if names.is_empty() {
        return Ok(known);
    }

    let mut wanted: Vec<HostName> = names.iter().map(|name| HostName::new(name.clone())).collect();
    if let Some(unknown) = wanted.iter().find(|name| !known.contains(name)) {
        let list: Vec<&str> = known.iter().map(HostName::as_str).collect();
        let file = global.cluster.display();
        let unknown = unknown.as_str().escape_debug();
        return Err(Failure::usage(format!("{file} has no host '{unknown}'; it has {}", list.join(", "))));
    }

    let mut seen = BTreeSet::new();
    wanted.retain(|name| seen.insert(name.clone()));
    Ok(wanted)
}
