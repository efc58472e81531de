//! Checks on joining hosts.

use std::collections::BTreeMap;

use super::Problem;
use super::subjects::{is_installed_by, joining, machines, reinspect_cure};
use crate::assess::{Choice, Context, Retry};
use crate::fact::Fact;
use crate::topology::{HostName, NodeClass, is_any};

pub(super) fn facts(cx: &Context<'_>) -> Vec<Problem> {
    cx.change
        .add
        .iter()
        .filter_map(|host| {
            let why = match cx.obs.hosts.get(host) {
                Some(Fact::Known(_)) => return None,
                Some(Fact::Unknown(why)) => why.as_str(),
                None => "it was not inspected",
            };
            Some(
                Problem::new(format!("host {host} is unknown: {why}"))
                    .cure(reinspect_cure(host))
                    .inspect(host),
            )
        })
        .collect()
}

/// Finds hosts that are not joining (those of nodes, and the control host) and could not be inspected.
pub(super) fn others(cx: &Context<'_>) -> Vec<Problem> {
    let gone = |host: &HostName| cx.is_gone() && cx.leaving.iter().any(|n| cx.hosts.host_of(n) == Some(host));
    let others = cx.obs.hosts.iter().filter(|(host, _)| !cx.change.add.contains(host) && !gone(host));
    others
        .filter_map(|(host, facts)| Some((host, facts.why_unknown()?)))
        .map(|(host, why)| {
            Problem::new(format!("host {host} could not be inspected: {why}")).cure(reinspect_cure(host))
        })
        .collect()
}

pub(super) fn version(cx: &Context<'_>) -> Vec<Problem> {
    let cluster: Vec<&String> = cx
        .obs
        .nodes
        .values()
        .filter(|n| n.class != NodeClass::Removed)
        .filter_map(|n| n.build.known())
        .collect();
    let mut found = Vec::new();
    for (host, facts) in joining(cx).into_iter().filter(|(_, facts)| !is_installed_by(cx.request, facts)) {
        let retry = Retry::WhenFactChanges(format!("kwbase of host {host}"));
        match (&facts.build, cluster.first()) {
            (Fact::Unknown(why), _) => {
                found.push(Problem::unknown(&format!("the kwbase release of host {host}"), why).retry(retry))
            }
            (Fact::Known(_), None) => {
                found.push(Problem::new("the cluster's release is unknown").retry(retry));
            }
            (Fact::Known(build), Some(members)) => {
                if cluster.iter().any(|other| *other != build) {
                    found.push(
                        Problem::new(format!("host {host} has kwbase {build}, the cluster runs {members}"))
                            .cure(format!("install KWDB {members} on host {host}"))
                            .retry(retry),
                    );
                }
            }
        }
    }
    found
}

pub(super) fn ports(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for (host, facts) in joining(cx) {
        let clashes = facts.machine.as_deref().map_or(&[][..], |machine| &machine.clashes);
        if !clashes.is_empty() {
            found.push(
                Problem::new(format!("two services of the node on host {host} would listen at the same address"))
                    .evidence(clashes.iter().cloned())
                    .cure("give each a port of its own; KWDB has 26257, 8080 for HTTP and 27257 for brpc by default"),
            );
        }
        match &facts.listening {
            Fact::Known(list) if list.is_empty() => {}
            Fact::Known(list) => {
                let list: Vec<String> = list.iter().map(ToString::to_string).collect();
                // The listener may be a member that is configured under another name or address.
                let nodes = facts.machine.as_deref().and_then(|machine| machine.processes.known());
                let cure = match nodes.is_some_and(|nodes| !nodes.is_empty()) {
                    true => {
                        "give the new node other ports, or name another host: a KWDB node runs on that machine, and may be using these \
                         ports"
                    }
                    false => "stop that program, or give the node other ports",
                };
                found.push(
                    Problem::new(format!("ports of host {host} are already in use: {}", list.join(", ")))
                        .cure(cure)
                        .retry(Retry::WhenFactChanges(format!("listeners of host {host}"))),
                );
            }
            Fact::Unknown(why) => found.push(
                Problem::unknown(&format!("whether something listens on host {host}"), why)
                    .retry(Retry::WhenFactChanges(format!("listeners of host {host}"))),
            ),
        }
    }
    found
}

pub(super) fn secure(cx: &Context<'_>) -> Vec<Problem> {
    let mut modes: BTreeMap<bool, Vec<String>> = BTreeMap::new();
    for (host, facts) in &cx.obs.hosts {
        let member = cx.staying.iter().chain(&cx.leaving).any(|n| cx.hosts.host_of(n) == Some(host));
        if let (Fact::Known(facts), true) = (facts, member || cx.change.add.contains(host)) {
            modes.entry(facts.secure).or_default().push(host.to_string());
        }
    }
    match (modes.get(&true), modes.get(&false)) {
        (Some(secure), Some(insecure)) => vec![
            Problem::new("some hosts are configured secure and some insecure")
                .evidence([
                    format!("secure: {}", secure.join(", ")),
                    format!("insecure: {}", insecure.join(", ")),
                ])
                .cure("configure all hosts as the cluster runs"),
        ],
        _ => Vec::new(),
    }
}

pub(super) fn credentials(cx: &Context<'_>) -> Vec<Problem> {
    if super::authority::wanted(cx) {
        // The plan creates the certificates before the node starts.
        return Vec::new();
    }
    let joins = joining(cx).into_iter().filter(|(host, _)| !super::script::makes_certificates(cx, host));
    joins
        .filter_map(|(host, facts)| {
            let dir = facts.certificates().filter(|_| facts.secure);
            let faults = dir.map(|dir| super::certificates::root_faults(cx, dir)).unwrap_or_default();
            match &facts.can_authenticate {
                Fact::Known(true) if faults.is_empty() => None,
                Fact::Unknown(why) if faults.is_empty() => Some(Problem::unknown(
                    &format!("whether commands on host {host} can authenticate"),
                    why,
                )),
                _ => {
                    let cure = if facts.archive_only {
                        format!("request {}", Choice::ArchiveCertificates)
                    } else {
                        format!(
                            "request {}, or put client.root.crt and client.root.key of the cluster's CA there before starting",
                            Choice::IssueCertificates
                        )
                    };
                    let message = format!("root's client certificate and key cannot be used on host {host}");
                    Some(Problem::new(message).evidence(faults).cure(cure).choices([super::authority::method_for(facts)]))
                }
            }
        })
        .collect()
}

/// Finds new nodes that would advertise a wildcard address such as `0.0.0.0`. Such a node still joins, but
/// then its join cannot be verified and it cannot be removed.
pub(super) fn advertised(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for host in &cx.change.add {
        let Some(entry) = cx.request.inventory.hosts.get(host) else { continue };
        let rpc = Some((&entry.address, "", "advertise_addr"));
        let sql = entry.sql_address.as_ref().map(|sql| (sql, " for SQL", "advertise_sql_addr"));
        let all = rpc.into_iter().chain(sql).filter(|(address, ..)| is_any(address.host()));
        found.extend(all.map(|(address, what, field)| {
            Problem::new(format!(
                "host {host} would advertise {address}{what}, which other nodes cannot connect to"
            ))
            .cure(format!("give the host the address at which the others reach it ({field} = \"HOST:PORT\")"))
        }));
    }
    found
}

pub(super) fn address(cx: &Context<'_>) -> Vec<Problem> {
    let others_dial = cx
        .obs
        .nodes
        .values()
        .filter(|n| n.class == NodeClass::Member)
        .filter_map(|n| n.address.known())
        .find(|a| !a.is_loopback());
    cx.change
        .add
        .iter()
        .filter_map(|host| {
            let address = &cx.request.inventory.hosts.get(host)?.address;
            let problem = if address.port().is_none() {
                format!("the address of host {host}, {address}, has no port")
            } else if is_any(address.host()) {
                // The check `host-advertised` refuses this.
                return None;
            } else if let (true, Some(other)) = (address.is_loopback(), others_dial) {
                format!("host {host} would advertise {address}, which {other} cannot connect to")
            } else {
                return None;
            };
            Some(Problem::new(problem).cure("give the host the address at which the other nodes reach it"))
        })
        .collect()
}

/// Finds listen addresses of a new node that its machine does not have. Usually this means that the commands
/// reach a different machine than intended.
pub(super) fn listen_address(cx: &Context<'_>) -> Vec<Problem> {
    // A node that deploy.sh starts listens on all addresses.
    let all = machines(cx).into_iter().filter(|new| new.facts.script.is_none());
    all.filter_map(|new| {
        let foreign: Vec<String> = new.machine.cannot_bind().iter().map(ToString::to_string).collect();
        let own = new.machine.addresses.known()?.iter().filter(|network| !network.ip.is_loopback());
        let host = new.host;
        let message = format!(
            "the node on host {host} would listen at {}, but that machine has no such address",
            foreign.join(", ")
        );
        (!foreign.is_empty()).then(|| {
            Problem::new(message)
                .evidence(super::some(own.map(|n| format!("it has {n}")), cx.policy.list_ranges))
                .cure("correct the address (behind NAT, advertise the public address and listen at the private one), or check that \
                    commands reach the right machine")
                .retry(Retry::WhenFactChanges(format!("addresses of host {host}")))
        })
    })
    .collect()
}

pub(super) fn reused(cx: &Context<'_>) -> Vec<Problem> {
    cx.change
        .add
        .iter()
        .filter_map(|host| {
            let address = &cx.request.inventory.hosts.get(host)?.address;
            let former: Vec<String> = cx.hosts.removed_from(host).iter().map(|n| n.id.to_string()).collect();
            let message = format!(
                "host {host} reuses {address}, the address of removed {}; the new node gets a new id",
                former.join(", ")
            );
            (!former.is_empty()).then(|| Problem::new(message))
        })
        .collect()
}
