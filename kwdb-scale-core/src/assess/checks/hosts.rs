//! Checks on joining hosts.

use std::collections::BTreeMap;

use super::subjects::{comma_separated, is_installed_by, joining, reinspect_cure};
use super::{Cause, Check, InRepair, Input, PAGE, Problem, Severities, When, truncated_list};
use crate::assess::{Choice, Context, Retry, Severity};
use crate::fact::Fact;
use crate::host_facts::HostFacts;
use crate::host_facts::site::NoAnswer;
use crate::observation::Mismatch;
use crate::topology::version::Version;
use crate::topology::{HostName, NodeClass, is_wildcard_host};

pub(super) const HOST_FACTS: Check = Check {
    name: "host-facts",
    what: "every new host could be inspected",
    source: "unknown is never a pass",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_joining_inspected,
    ..Check::DEFAULT
};

fn check_joining_inspected(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for host in cx.change.add.iter().filter(|host| !is_at_other_site(cx, host)) {
        let why = match cx.obs.hosts.get(host) {
            Some(Fact::Known(_)) => continue,
            Some(Fact::Unknown(why)) => why.as_str(),
            None => "it was not inspected",
        };
        let message = format!("host {host} is unknown: {why}");
        found.push(Problem::new(message).caused_by(why).cure(reinspect_cure(host)).inspect(host));
    }
    found
}

pub(super) const HOSTS_OF_MEMBERS: Check = Check {
    name: "hosts-of-members",
    what: "every host of a member and the `control_host` could be inspected",
    source: "unknown is never a pass",
    severities: Severities::for_changes(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_non_joining_inspected,
    ..Check::DEFAULT
};

fn check_non_joining_inspected(cx: &Context<'_>) -> Vec<Problem> {
    let others = cx.obs.hosts.iter().filter(|(host, _)| !cx.change.add.contains(host) && !is_gone(cx, host));
    others
        .filter(|(host, _)| !is_at_other_site(cx, host))
        .filter_map(|(host, facts)| Some((host, facts.why_unknown()?)))
        .map(|(host, why)| {
            Problem::new(format!("host {host} could not be inspected: {why}"))
                .caused_by(why)
                .cure(reinspect_cure(host))
        })
        .collect()
}

fn is_gone(cx: &Context<'_>, host: &HostName) -> bool {
    cx.is_repair() && cx.leaving.iter().any(|node| cx.hosts.host_of(node) == Some(host))
}

pub(super) const HOST_IDENTITY: Check = Check {
    name: Mismatch::CHECK,
    what: "no host reaches another cluster at the members' addresses, and each host is the machine of its node. A \
           machine that has neither the node's store nor its address, as behind NAT, only gets a warning",
    source: "a copied `transport`, a typo in `ssh`, or another site's bastion leads to another machine",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Refuses(Cause::WrongTarget),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: find_mismatches,
    ..Check::DEFAULT
};

/// Warns of hosts whose login may lead to the wrong machine, and refuses if it leads to another site.
fn find_mismatches(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for (host, mismatch) in &cx.mismatches {
        if is_gone(cx, host) && !cx.change.add.contains(host) {
            let message = format!("{mismatch}, so the node of {host} may still run");
            let cure = format!("make sure that the real {host} is off, or {}", mismatch.cure());
            found.push(Problem::new(message).cure(cure).warn_if(true));
        } else if mismatch.is_other_cluster() {
            let can_do_without = cx.is_repair() && are_joining_proven(cx);
            found.push(Problem::new(mismatch.to_string()).cure(mismatch.cure()).warn_if(can_do_without));
        } else if !mismatch.is_certain() {
            // If it certainly was another node's machine, other checks report the host as not inspected.
            found.push(Problem::new(mismatch.to_string()).cure(mismatch.cure()).warn_if(true));
        }
    }
    found
}

/// A bare machine cannot ask, so only the members' hosts show where the logins lead.
fn are_joining_proven(cx: &Context<'_>) -> bool {
    cx.change
        .add
        .iter()
        .all(|host| cx.host_facts(host).is_some_and(|facts| facts.setup.site.cluster().is_some()))
}

pub(super) const SITE_UNPROVEN: Check = Check {
    name: "site-unproven",
    what: "at least one host could ask which cluster answers it",
    source: "sites that are built from one template share their addresses, and may share a CA",
    severities: Severities::for_changes(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: warn_if_site_is_unproven,
    ..Check::DEFAULT
};

/// One host that names the cluster is enough, because the logins of a site take one route.
fn warn_if_site_is_unproven(cx: &Context<'_>) -> Vec<Problem> {
    let inspected = Vec::from_iter(cx.obs.hosts.values().filter_map(Fact::known));
    let has_answered = |facts: &&HostFacts| facts.setup.site.cluster().is_some();
    if inspected.iter().any(has_answered) || inspected.iter().any(|facts| is_closed_by_installer(facts)) {
        return Vec::new();
    }

    let failures =
        Vec::from_iter(inspected.iter().filter_map(|facts| Some((facts.setup.site.failure()?, &facts.host))));
    let Some((why, host)) = failures.iter().min() else { return Vec::new() };

    let message = format!(
        "no host could ask which cluster it reaches, so the logins may lead to another site with the same \
         addresses; on {host}, {why}"
    );
    let evidence = failures.iter().map(|(why, host)| format!("{host}: {why}"));
    let problem = Problem::new(message).evidence(truncated_list(evidence, cx.policy.list_ranges));
    vec![problem.cure(why.cure())]
}

/// KWDB's installer leaves the keys and the container to its own account and to root. Other checks refuse a change
/// that would act on such a host without sudo.
fn is_closed_by_installer(facts: &HostFacts) -> bool {
    let Some(machine) = facts.machine.as_deref() else { return false };
    let is_installed = machine.installed != Fact::Known(None);
    let is_root = machine.user.known().is_some_and(|user| user == "root");
    let may_be_denied =
        matches!(facts.setup.site.failure(), Some(NoAnswer::LoginCannotRead | NoAnswer::Silence));
    is_installed && !is_root && may_be_denied
}

fn is_at_other_site(cx: &Context<'_>, host: &HostName) -> bool {
    cx.mismatches.get(host).is_some_and(Mismatch::is_other_cluster)
}

/// The words of the dynamic linker.
const MISSING_LIBRARY: &str = "error while loading shared libraries";

fn library_path_cure(host: &HostName) -> String {
    format!(
        "install that library, or give host {host} the absolute path of its directory: \
         env = {{ LD_LIBRARY_PATH = \"/PATH/TO/lib\" }}"
    )
}

pub(super) const HOST_VERSION: Check = Check {
    name: "host-version",
    what: "a new host has the release of a live member",
    source: "mixed releases are refused",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_joining_version,
    ..Check::DEFAULT
};

fn check_joining_version(cx: &Context<'_>) -> Vec<Problem> {
    // The members may run different releases during a repair.
    let builds: Vec<&String> = cx.running_nodes().filter_map(|node| node.build.known()).collect();
    let newest = builds.iter().max_by_key(|build| Version::parse(build).ok());

    let mut found = Vec::new();
    for (host, facts) in joining(cx).into_iter().filter(|(_, facts)| !is_installed_by(cx.request, facts)) {
        // A host may have two programs: the configured kwbase runs our commands, and that of the unit runs
        // the node. Check the unit's only if the configured one has passed, and deploy.sh does not rewrite
        // the unit.
        let configured_build_matches = facts.build.known().is_some_and(|build| builds.contains(&build));
        let (build, place) = match &facts.setup.unit_build {
            Some(of_unit) if configured_build_matches && facts.script.is_none() => {
                (of_unit, format!("the unit of host {host}"))
            }
            _ => (&facts.build, format!("host {host}")),
        };

        let problem = match (build, newest) {
            (Fact::Unknown(why), _) => {
                let problem = Problem::unknown(&format!("the kwbase release of {place}"), why);
                if why.contains(MISSING_LIBRARY) { problem.cure(library_path_cure(host)) } else { problem }
            }
            (Fact::Known(_), None) => Problem::new("the cluster's release is unknown"),
            (Fact::Known(build), _) if builds.contains(&build) => continue,
            (Fact::Known(build), Some(members)) => {
                Problem::new(format!("{place} has kwbase {build}, the cluster runs {members}"))
                    .cure(format!("install KWDB {members} for {place}"))
            }
        };
        found.push(problem.retry(Retry::WhenFactChanges(format!("kwbase of host {host}"))));
    }
    found
}

pub(super) const HOST_SECURE: Check = Check {
    name: "host-secure",
    what: "new hosts and members are all secure or all insecure",
    source: PAGE,
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_same_security_mode,
    ..Check::DEFAULT
};

fn check_same_security_mode(cx: &Context<'_>) -> Vec<Problem> {
    let mut hosts_by_is_secure: BTreeMap<bool, Vec<String>> = BTreeMap::new();
    for (host, facts) in &cx.obs.hosts {
        let Fact::Known(facts) = facts else { continue };
        let is_member = cx.members_before().any(|node| cx.hosts.host_of(node) == Some(host));
        if is_member || cx.change.add.contains(host) {
            hosts_by_is_secure.entry(facts.secure).or_default().push(host.to_string());
        }
    }

    match (hosts_by_is_secure.get(&true), hosts_by_is_secure.get(&false)) {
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

pub(super) const HOST_CREDENTIALS: Check = Check {
    name: "host-credentials",
    what: "commands on a new host can authenticate as root",
    source: PAGE,
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_credentials,
    ..Check::DEFAULT
};

fn check_credentials(cx: &Context<'_>) -> Vec<Problem> {
    if super::authority::creates_certificates(cx) {
        // The plan creates the certificates before the node starts.
        return Vec::new();
    }

    joining(cx)
        .into_iter()
        .filter(|(host, _)| !super::script::makes_certificates(cx, host))
        .filter_map(|(host, facts)| root_login_problem(cx, host, facts))
        .collect()
}

fn root_login_problem(cx: &Context<'_>, host: &HostName, facts: &HostFacts) -> Option<Problem> {
    let faults = match facts.certificates() {
        Some(dir) if facts.secure => super::certificates::root_faults(cx, dir),
        _ => Vec::new(),
    };
    if faults.is_empty() {
        match &facts.can_authenticate {
            Fact::Known(true) => return None,
            Fact::Known(false) => {}
            Fact::Unknown(why) => {
                let what = format!("whether commands on host {host} can authenticate");
                return Some(Problem::unknown(&what, why));
            }
        }
    }

    let message = format!("root's client certificate and key cannot be used on host {host}");
    let cure = if facts.archive_only {
        format!("request {}", Choice::ArchiveCertificates)
    } else {
        format!(
            "request {}, or put client.root.crt and client.root.key of the cluster's CA there before \
             starting",
            Choice::IssueCertificates
        )
    };
    Some(Problem::new(message).evidence(faults).cure(cure).choices([super::authority::method_for(facts)]))
}

pub(super) const HOST_ADVERTISED: Check = Check {
    name: "host-advertised",
    what: "a new host does not advertise an address such as 0.0.0.0",
    source: "--advertise-addr, --advertise-sql-addr",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: find_wildcard_addresses,
    ..Check::DEFAULT
};

/// Finds new nodes that would advertise a wildcard address such as `0.0.0.0`. Such a node still joins, but
/// then its join cannot be verified and it cannot be removed.
fn find_wildcard_addresses(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for host in &cx.change.add {
        let Some(entry) = cx.request.inventory.hosts.get(host) else { continue };
        let rpc = Some((&entry.address, "", "advertise_addr"));
        let sql = entry.sql_address.as_ref().map(|sql| (sql, " for SQL", "advertise_sql_addr"));

        for (address, what, field) in rpc.into_iter().chain(sql) {
            if is_wildcard_host(address.host()) {
                let message = format!(
                    "host {host} would advertise {address}{what}, which other nodes cannot connect to"
                );
                let cure = format!(
                    "give the host the address at which the others reach it ({field} = \"HOST:PORT\")"
                );
                found.push(Problem::new(message).cure(cure));
            }
        }
    }
    found
}

pub(super) const HOST_ADDRESS: Check = Check {
    name: "host-address",
    what: "the other nodes can connect to a new host's address",
    source: "--advertise-addr",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_address,
    ..Check::DEFAULT
};

fn check_address(cx: &Context<'_>) -> Vec<Problem> {
    let remote_member = cx
        .obs
        .of_class(NodeClass::Member)
        .filter_map(|node| node.address.known())
        .find(|address| !address.is_loopback());

    let mut found = Vec::new();
    for host in &cx.change.add {
        let Some(entry) = cx.request.inventory.hosts.get(host) else { continue };
        let address = &entry.address;
        let message = if address.port().is_none() {
            format!("the address of host {host}, {address}, has no port")
        } else if is_wildcard_host(address.host()) {
            // The check `host-advertised` refuses this.
            continue;
        } else if address.is_loopback()
            && let Some(other) = remote_member
        {
            format!("host {host} would advertise {address}, which {other} cannot connect to")
        } else {
            continue;
        };
        found.push(Problem::new(message).cure("give the host the address at which the other nodes reach it"));
    }
    found
}

pub(super) const ADDRESS_REUSED: Check = Check {
    name: "address-reused",
    what: "new hosts that take the address of a removed node",
    source: "two liveness rows may share one address (observed)",
    severities: Severities::for_joins(Severity::Info),
    inputs: &[Input::Cluster, Input::Hosts],
    run: report_reused_addresses,
    ..Check::DEFAULT
};

fn report_reused_addresses(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for host in &cx.change.add {
        let Some(entry) = cx.request.inventory.hosts.get(host) else { continue };
        let former = cx.hosts.removed_from(host);
        if !former.is_empty() {
            let address = &entry.address;
            found.push(Problem::new(format!(
                "host {host} reuses {address}, the address of removed {}; the new node gets a new id",
                comma_separated(former.iter().map(|node| node.id))
            )));
        }
    }
    found
}
