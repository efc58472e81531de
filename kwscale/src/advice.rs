//! What helps with a finding, as options and commands of `kwscale`.

use std::fmt::Display;
use std::path::Path;

use kwdb_scale::Cure;
use kwdb_scale_core::assess::{Finding, Retry};
use kwdb_scale_core::kwbase::quote::quote;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::request::{NodeRef, Request};
use kwdb_scale_core::topology::HostName;

use crate::cli::Global;
use crate::screen::quoted;

/// A command of `kwscale` for the same cluster, to be pasted into a shell. It always names the file: another shell may have another
/// `KWSCALE_CLUSTER`.
pub(crate) fn command(global: &Global, words: impl Display) -> String {
    let cluster = format!("--cluster {}", quoted(&global.cluster));
    let words = words.to_string();
    match words.split_once(' ') {
        // A change is easier to read before the option.
        Some(("plan", _)) | None => format!("kwscale {words} {cluster}"),
        Some((name, rest)) => format!("kwscale {name} {cluster} {rest}"),
    }
}

/// A [`command`] about an operation. `journal` is its journal, or the directory of it, where the cluster's file does not lead there.
pub(crate) fn command_in(global: &Global, journal: Option<&Path>, words: impl Display) -> String {
    let option = journal.map(|path| format!(" --journal {}", quoted(path))).unwrap_or_default();
    command(global, words) + &option
}

/// The commands that help with findings, without repetition.
pub(crate) fn commands<'a>(
    global: &Global,
    findings: impl IntoIterator<Item = &'a Finding>,
    observation: &Observation,
    request: &Request,
) -> Vec<String> {
    let mut found = Vec::new();
    for finding in findings {
        let cures = Cure::of(finding, observation, request);
        let look = host_of(finding, request).map(|host| format!("hosts {}", quote(host.as_str())));
        for words in cures.iter().filter_map(words_of).chain(look) {
            let line = command(global, words);
            if !found.contains(&line) {
                found.push(line);
            }
        }
    }
    found
}

/// The host that a finding asks to look at again.
fn host_of<'a>(finding: &Finding, request: &'a Request) -> Option<&'a HostName> {
    let Some(Retry::WhenFactChanges(fact)) = &finding.retry else { return None };
    let name = HostName::new(fact.strip_prefix("host ")?);
    request.inventory.hosts.get_key_value(&name).map(|(host, _)| host)
}

/// The sub-command and its arguments. `None` where a person, or time, is what helps.
fn words_of(cure: &Cure) -> Option<String> {
    let refs = |nodes: &[NodeRef]| {
        let name = |node: &NodeRef| match node {
            NodeRef::Id(id) => id.0.to_string(),
            NodeRef::Host(host) => quote(host.as_str()),
        };
        nodes.iter().map(name).collect::<Vec<_>>().join(" ")
    };
    match cure {
        Cure::Plan(change) | Cure::PlanIfGone(change) => {
            let goal = change.goal();
            let gone = if goal.is_gone() { " --gone" } else { "" };
            match (goal.leaving(), goal.joining()) {
                ([], _) => None,
                (nodes, []) => Some(format!("plan scale-in {}{gone}", refs(nodes))),
                (nodes, hosts) => {
                    let hosts: Vec<String> = hosts.iter().map(|host| quote(host.as_str())).collect();
                    Some(format!("plan replace {} --with {}{gone}", refs(nodes), hosts.join(" ")))
                }
            }
        }
        Cure::Recommission(nodes) => {
            let ids: Vec<String> = nodes.iter().map(|node| node.0.to_string()).collect();
            Some(format!("recommission {}", ids.join(" ")))
        }
        _ => None,
    }
}
