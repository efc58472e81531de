//! Checks on hosts where KWDB's `deploy.sh` adds and decommissions nodes.

use super::subjects::{marks_on_hosts, reinspect_cure};
use super::{Cause, Check, InRepair, Input, Problem, Severities, authority};
use crate::assess::{Choice, Context, Severity};
use crate::fact::Fact;
use crate::host_facts::ScriptFacts;
use crate::host_facts::x509::brief;
use crate::topology::HostName;

pub(super) fn facts_for<'a>(cx: &Context<'a>, host: &HostName) -> Option<&'a Fact<ScriptFacts>> {
    cx.host_facts(host)?.script.as_ref()
}

fn host_problem(message: String, evidence: impl IntoIterator<Item = String>, host: &HostName) -> Problem {
    Problem::new(message).evidence(evidence).inspect(host)
}

/// Returns `true` if `deploy.sh join` will create a new host's certificates from an archive of the cluster's
/// CA that is already on the host. The script deletes any existing certificates.
pub(super) fn makes_certificates(cx: &Context<'_>, host: &HostName) -> bool {
    let Some(Fact::Known(script)) = facts_for(cx, host) else { return false };
    let Some(Fact::Known(fingerprint)) = &script.archive_authority else { return false };
    script.archive == Some(true)
        && script.archive_fault.is_none()
        && authority::conflicting_ca(cx, fingerprint).is_none()
}

/// Like [`facts_for`], but adds a problem to `found` and returns `None` if the facts are unknown.
fn facts_or_report<'a>(
    cx: &Context<'a>,
    host: &HostName,
    found: &mut Vec<Problem>,
) -> Option<&'a ScriptFacts> {
    match facts_for(cx, host)? {
        Fact::Known(script) => Some(script),
        Fact::Unknown(why) => {
            let what = format!("whether deploy.sh can be run on host {host}");
            found.push(Problem::unknown(&what, why).cure(reinspect_cure(host)));
            None
        }
    }
}

pub(super) const SCRIPT_JOIN: Check = Check {
    name: "script-join",
    what: "`deploy.sh` can add the node: its installation fits, and the archive of the cluster's CA is \
           there or will be",
    source: "deploy.sh, kaiwudb_install.sh (V2.0.4 to V3.2.1)",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_can_join,
    ..Check::DEFAULT
};

fn check_can_join(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for host in &cx.change.add {
        let Some(script) = facts_or_report(cx, host, &mut found) else { continue };
        // `unusable` says why the script cannot run at all, and `unfit` why it cannot add the node as
        // configured.
        let obstacles: Vec<String> = script.unusable.iter().chain(&script.unfit).cloned().collect();
        if !obstacles.is_empty() {
            let message = format!("deploy.sh join cannot add a node on host {host}");
            found.push(host_problem(message, obstacles, host).cure("fix these problems"));
        }

        if script.archive == Some(false) && !authority::creates_certificates(cx) {
            let message =
                format!("host {host} does not have kaiwudb_certs.tar.gz, which deploy.sh join needs");
            let cure = format!(
                "request {}, or put kaiwudb_certs.tar.gz, with ca.crt and ca.key, where the script looks \
                 for it",
                Choice::ArchiveCertificates
            );
            found.push(host_problem(message, [], host).cure(cure).choices([Choice::ArchiveCertificates]));
        }
        found.extend(archive_problem(cx, host, script));
    }
    found
}

/// Returns a problem if the `kaiwudb_certs.tar.gz` that is already on a host cannot produce certificates for
/// this cluster. `deploy.sh join` always uses that archive, and it is not replaced even if the request asks
/// for certificates.
fn archive_problem(cx: &Context<'_>, host: &HostName, script: &ScriptFacts) -> Option<Problem> {
    let cure = if authority::creates_certificates(cx) {
        "move it away (installers before V3.1.0 leave one with the host's own CA there); the cluster's \
         archive is then copied there"
            .to_owned()
    } else {
        format!(
            "recreate it from the cluster's ca.crt and ca.key; or move it away and request {}",
            Choice::ArchiveCertificates
        )
    };
    let choice = (!authority::creates_certificates(cx)).then_some(Choice::ArchiveCertificates);

    if let Some(fault) = &script.archive_fault {
        let message = format!("deploy.sh join cannot make certificates from the archive on host {host}");
        return Some(host_problem(message, [fault.clone()], host).cure(cure).choices(choice));
    }

    match script.archive_authority.as_ref()? {
        Fact::Known(fingerprint) => {
            let other = describe_differing_ca(cx, fingerprint)?;
            let message = format!(
                "the archive of certificates on host {host} belongs to another CA ({}) than {other}",
                brief(fingerprint)
            );
            Some(host_problem(message, [], host).cure(cure).choices(choice))
        }
        // The existing archive would be used without having been verified.
        Fact::Unknown(why) if authority::creates_certificates(cx) => {
            let what = format!("whether the archive of certificates on host {host} is the cluster's");
            Some(Problem::unknown(&what, why).cure(cure))
        }
        Fact::Unknown(_) => None,
    }
}

/// If the cluster's CA is known to have another fingerprint than this one, names it for a message: "the
/// cluster's (…)" for the CA that signs the new certificates, or else "on host n1 (…)" for a member's.
fn describe_differing_ca(cx: &Context<'_>, fingerprint: &str) -> Option<String> {
    if authority::creates_certificates(cx)
        && let Some(Fact::Known(ca)) = &cx.obs.authority
    {
        return (ca.fingerprint != fingerprint)
            .then(|| format!("the cluster's ({})", brief(&ca.fingerprint)));
    }

    let (member, other) = authority::conflicting_ca(cx, fingerprint)?;
    Some(format!("on host {member} ({})", brief(other)))
}

pub(super) fn unknown_facts(cx: &Context<'_>, host: &HostName) -> Option<String> {
    let why = facts_for(cx, host)?.known()?.archive_authority.as_ref()?.why_unknown()?;
    Some(format!("what the archive of certificates holds: {why}"))
}

/// The cure that configures a host, which `deploy.sh` installed, so that its node is decommissioned without
/// the script.
const BY_KWBASE: &str = "configure the host with method = \"kwbase\", without install_dir and the other \
                         keys of deploy.sh, and with owner = \"systemd\"";

pub(super) const SCRIPT_MARK: Check = Check {
    name: "script-mark",
    what: "`deploy.sh` can decommission the leaving node, and no other node with it",
    source: "deploy.sh decommission marks every node of the host's address",
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Skipped,
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_can_mark,
    ..Check::DEFAULT
};

fn check_can_mark(cx: &Context<'_>) -> Vec<Problem> {
    if !marks_on_hosts(cx) {
        return Vec::new();
    }

    let mut found = Vec::new();
    for node in cx.leaving.iter().filter(|node| node.decommissioning != Fact::Known(true)) {
        let Some(host) = cx.hosts.host_of(node) else { continue };
        let Some(script) = facts_or_report(cx, host, &mut found) else { continue };
        if !script.unusable.is_empty() {
            let message =
                format!("deploy.sh decommission cannot be run on host {host} of node {}", node.id.0);
            let cure = format!("fix these problems, or {BY_KWBASE}");
            found.push(host_problem(message, script.unusable.iter().cloned(), host).cure(cure));
        }

        if let Some(name) = super::flags::required_cluster_name(cx) {
            let message = format!(
                "deploy.sh decommission on host {host} cannot pass --cluster-name={name}, which the \
                 members require"
            );
            found.push(host_problem(message, [], host).cure(BY_KWBASE));
        }

        let Some(address) = &script.address else { continue };
        let others: Vec<String> = cx
            .staying
            .iter()
            .filter(|other| other.sql_address.known().is_some_and(|at| at.host() == address))
            .map(|other| other.id.to_string())
            .collect();
        if !others.is_empty() {
            let message = format!(
                "deploy.sh decommission on host {host} would also mark {}: it marks every node at {address}",
                others.join(", ")
            );
            found.push(host_problem(message, [], host).cure(BY_KWBASE));
        }
    }
    found
}
