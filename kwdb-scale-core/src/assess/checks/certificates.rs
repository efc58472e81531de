//! Checks on the certificates of new nodes, members and the caller, and on the permissions of CA keys.

use std::collections::BTreeSet;

use jiff::SignedDuration;

use super::authority::{CA, conflicting_ca, existing_ca_certificates};
use super::subjects::{Joining, joining_machines};
use super::{Cause, Check, InRepair, Input, Problem, Severities, When, authority, script};
use crate::assess::{Choice, Context, Retry, Severity};
use crate::fact::Fact;
use crate::host_facts::installation::chown_command;
use crate::host_facts::x509::{Certificate, brief, purpose_fault};
use crate::host_facts::{CertificateDirectory, HostFacts, Leftover};
use crate::topology::HostName;

/// A certificate that expires within this time causes a warning.
const SOON: SignedDuration = SignedDuration::from_hours(30 * 24);
/// Like `SOON`, for the caller's client certificates, which only have to outlast an operation.
const OWN_SOON: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The certificates that a node needs to start. kwbase ignores a damaged client certificate (observed on
/// V3.2.1).
const NODE_STEMS: [&str; 2] = ["ca", "node"];
/// `NODE_STEMS` plus root's client certificate, which commands need to log in.
const ALL_STEMS: [&str; 3] = ["ca", "node", "client.root"];

const CLIENT_CA: &str = "ca-client.crt";
const NODE: &str = "node.crt";
/// If this exists, the node uses it to connect to other nodes, and `node.crt` only as a server.
const NODE_CLIENT: &str = "client.node.crt";

fn hosts_keeping_certificates<'a>(cx: &Context<'a>) -> Vec<Joining<'a>> {
    // If the plan installs certificates on the new hosts, the existing ones do not matter.
    if authority::creates_certificates(cx) {
        return Vec::new();
    }
    joining_machines(cx)
        .into_iter()
        .filter(|new| new.facts.secure && !script::makes_certificates(cx, new.host))
        .collect()
}

fn retry_when_changed(host: &HostName) -> Retry {
    Retry::WhenFactChanges(format!("certificates of host {host}"))
}

fn blocked_directories(cx: &Context<'_>) -> Vec<Problem> {
    if !authority::creates_certificates(cx) {
        return Vec::new();
    }

    let mut found = Vec::new();
    for new in joining_machines(cx) {
        if new.facts.secure
            && let Some(dir) = new.facts.certificates()
            && let Some(why) = &dir.fault
        {
            let message = format!("certificates cannot be put onto host {}: {}: {why}", new.host, dir.path);
            let cure = "move it away, so that the directory can be created";
            found.push(Problem::new(message).cure(cure).retry(retry_when_changed(new.host)));
        }
    }
    found
}

pub(super) const HOST_CERTIFICATES: Check = Check {
    name: "host-certificates",
    what: "a new host has a valid node certificate of the cluster's CA for its addresses, and a \
           private key that only the node's user can read",
    source: "certificate_loader.go (keys up to 0700)",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_usable,
    ..Check::DEFAULT
};

/// Checks that each new node can start with the certificates on its host, or that new ones can be put there.
fn check_usable(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = blocked_directories(cx);
    for new in hosts_keeping_certificates(cx) {
        let lines = match &new.machine.certificates {
            Fact::Unknown(_) => continue,
            Fact::Known(None) => vec!["the certificate directory does not exist".to_owned()],
            // The directory itself is unusable, so report only that, and none of its files.
            Fact::Known(Some(dir)) if dir.fault.is_some() => dir.damage(&[]),
            Fact::Known(Some(dir)) => node_certificate_faults(cx, new, dir),
        };
        if !lines.is_empty() {
            let message = format!("a node cannot start or join with the certificates of host {}", new.host);
            found.push(
                Problem::new(message)
                    .evidence(lines)
                    .cure(new_certificates_cure(new.facts))
                    .choices([authority::method_for(new.facts)])
                    .retry(retry_when_changed(new.host)),
            );
        }

        found.extend(unreadable_key_problem(new));
    }
    found
}

fn new_certificates_cure(facts: &HostFacts) -> String {
    if facts.archive_only {
        format!(
            "request {}: deploy.sh join makes them itself from the CA's private key",
            Choice::ArchiveCertificates
        )
    } else {
        format!(
            "request {}; or make a node certificate for the host on the machine that has the CA's key, \
             and put ca.crt, node.crt and node.key there; {}",
            Choice::IssueCertificates,
            authority::KEY_LOST
        )
    }
}

fn unreadable_key_problem(new: Joining<'_>) -> Option<Problem> {
    let dir = new.facts.certificates()?;
    let user = new.machine.service_user()?;
    let key = dir.file("node.key")?;
    let may_group_or_others_read = key.mode & 0o044 != 0;
    let may_read = user == "root" || key.owner == user || may_group_or_others_read;
    if !new.facts.by_service || may_read {
        return None;
    }

    let message = format!("a node cannot start with the certificates of host {}", new.host);
    let evidence = format!(
        "node.key is readable only by {} ({:o}), and {} runs as {user}",
        key.owner,
        key.mode,
        new.machine.unit_name()
    );
    let cure = format!("run as root on host {}: {}", new.host, chown_command(user, &dir.path));
    Some(Problem::new(message).evidence([evidence]).cure(cure).retry(retry_when_changed(new.host)))
}

fn node_certificate_faults(cx: &Context<'_>, new: Joining<'_>, dir: &CertificateDirectory) -> Vec<String> {
    let mut lines = Vec::new();
    for name in [CA, NODE, "node.key"] {
        if dir.file(name).is_none() {
            lines.push(format!("there is no {}/{name}", dir.path));
        }
    }
    lines.extend(dir.damage(&NODE_STEMS));

    lines.extend(issuer_faults(cx, dir));
    lines.extend(address_faults(cx, new.host, dir));
    lines.extend(identity_faults(cx, dir));

    for name in [CA, NODE] {
        if let Fact::Known(certificate) = dir.certificate(name) {
            lines.extend(validity_fault(cx, name, certificate));
        }
    }
    lines.extend(key_mode_faults(dir));
    lines
}

fn issuer_faults(cx: &Context<'_>, dir: &CertificateDirectory) -> Vec<String> {
    let Fact::Known(ca) = dir.certificate(CA) else { return Vec::new() };

    let mut lines = Vec::new();
    if let Some((host, other)) = conflicting_ca(cx, &ca.fingerprint)
        && !ca.is_or_has(other)
    {
        lines.push(format!(
            "{CA} belongs to another CA ({}) than on host {host} ({})",
            brief(&ca.fingerprint),
            brief(other)
        ));
    }
    if let Fact::Known(node) = dir.certificate(NODE)
        && !node.names_as_issuer(ca)
    {
        lines.push(format!("{NODE} was not issued by the CA of {CA} there, but by {}", node.issuer));
    }
    lines
}

fn address_faults(cx: &Context<'_>, host: &HostName, dir: &CertificateDirectory) -> Vec<String> {
    let Fact::Known(node) = dir.certificate(NODE) else { return Vec::new() };
    let Some(entry) = cx.request.inventory.hosts.get(host) else { return Vec::new() };

    let names = node.names.join(", ");
    std::iter::once(&entry.address)
        .chain(&entry.sql_address)
        .filter(|address| !node.is_for(address.host()))
        .map(|address| format!("{NODE} is not for {}, but for {names}", address.host()))
        .collect()
}

/// Checks that the node can act as a server, and as the client `node`.
fn identity_faults(cx: &Context<'_>, dir: &CertificateDirectory) -> Vec<String> {
    let mut lines = Vec::new();

    // Without a separate client certificate, `node.crt` has both roles.
    if dir.file(NODE_CLIENT).is_none() {
        if let Fact::Known(node) = dir.certificate(NODE) {
            lines.extend(name_fault(NODE, node));
            lines.extend(purpose_fault(NODE, node));
        }
        return lines;
    }

    if dir.file("client.node.key").is_none() {
        lines.push(format!("there is no {}/client.node.key", dir.path));
    }
    lines.extend(client_faults(cx, dir, "client.node"));
    if let Fact::Known(client) = dir.certificate(NODE_CLIENT) {
        lines.extend(name_fault(NODE_CLIENT, client));
    }

    if dir.certificate(NODE).known().is_some_and(|node| !node.may_serve()) {
        lines.push(format!("{NODE} may not be used as that of a server (extended key usage)"));
    }
    lines
}

/// Describes the keys that kwbase would reject because their group or others have access to them.
fn key_mode_faults(dir: &CertificateDirectory) -> Vec<String> {
    let mut lines = Vec::new();
    for file in &dir.files {
        let Some(stem) = file.name.strip_suffix(".key") else { continue };
        // kwbase checks the permissions of each certificate's key, except those of CA keys.
        let is_checked = !stem.starts_with("ca") && dir.file(&format!("{stem}.crt")).is_some();
        let is_open_to_group_or_others = file.mode & 0o077 != 0;
        if is_checked && is_open_to_group_or_others {
            lines.push(format!("{} has mode {:03o}; kwbase requires 0700 or less", file.name, file.mode));
        }
    }
    lines
}

/// Returns a fault unless the certificate identifies the user `node`, by its common name or a DNS name
/// (security/auth.go).
fn name_fault(file: &str, certificate: &Certificate) -> Option<String> {
    let name = certificate.common_name.as_deref().unwrap_or("nobody");
    (name != "node" && !certificate.is_for("node"))
        .then(|| format!("{file} has the common name '{name}', but kwbase requires 'node'"))
}

fn validity_fault(cx: &Context<'_>, name: &str, certificate: &Certificate) -> Option<String> {
    let now = cx.obs.server_time.known()?;
    if certificate.not_after <= *now {
        return Some(format!("{name} expired at {}", certificate.not_after));
    }
    (certificate.not_before > *now).then(|| format!("{name} is not valid before {}", certificate.not_before))
}

pub(super) fn root_faults(cx: &Context<'_>, dir: &CertificateDirectory) -> Vec<String> {
    if dir.fault.is_some() {
        // Another check reports an unusable directory.
        return Vec::new();
    }
    client_faults(cx, dir, "client.root")
}

/// Returns the reasons why a client certificate cannot be used. `stem` is its file name without `.crt`, such
/// as `client.root`.
fn client_faults(cx: &Context<'_>, dir: &CertificateDirectory, stem: &str) -> Vec<String> {
    let file = format!("{stem}.crt");
    let mut lines = dir.damage(&[stem]);
    let Fact::Known(client) = dir.certificate(&file) else { return lines };

    // Client certificates may have a separate CA.
    let signer = [CLIENT_CA, CA].into_iter().find(|name| dir.file(name).is_some());
    if let Some(name) = signer
        && let Fact::Known(ca) = dir.certificate(name)
        && !client.names_as_issuer(ca)
    {
        lines.push(format!("{file} was not issued by the CA of {name} there, but by {}", client.issuer));
    }

    lines.extend(purpose_fault(&file, client));
    lines.extend(validity_fault(cx, &file, client));
    lines
}

pub(super) const HOST_CERTIFICATES_END: Check = Check {
    name: "host-certificates-end",
    what: "no certificate of a new host expires within 30 days",
    source: "a node does not start with one that has ended",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: warn_expiring,
    ..Check::DEFAULT
};

fn warn_expiring(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(now) = &cx.obs.server_time else { return Vec::new() };

    let mut found = Vec::new();
    for new in hosts_keeping_certificates(cx) {
        let Some(dir) = new.facts.certificates() else { continue };
        let mut lines = Vec::new();
        for file in &dir.files {
            let Some(Fact::Known(certificate)) = &file.certificate else { continue };
            let end = certificate.not_after;
            // Another check reports certificates that have already expired.
            if end > *now && end.duration_since(*now) < SOON {
                lines.push(format!("{}: expires at {end}", file.name));
            }
        }

        if !lines.is_empty() {
            found.push(
                Problem::new(format!(
                    "certificates of host {} expire within {} days",
                    new.host,
                    SOON.as_hours() / 24
                ))
                .evidence(lines)
                .cure("issue new ones in time: an expired certificate prevents starts and logins"),
            );
        }
    }
    found
}

pub(super) const CLIENT_CERTIFICATE_END: Check = Check {
    name: "client-certificate-end",
    what: "your own client certificates do not expire within 7 days",
    source: "new connections fail with an expired certificate (observed)",
    severities: Severities::for_changes(Severity::Warn),
    inputs: &[Input::Cluster, Input::Configuration],
    run: warn_own_expiring,
    ..Check::DEFAULT
};

fn warn_own_expiring(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(now) = &cx.obs.server_time else { return Vec::new() };

    let mut found = Vec::new();
    for (user, end) in &cx.details.configuration.client_certificates {
        if end.duration_since(*now) < OWN_SOON {
            let message = format!(
                "your client certificate for {user} expires at {end}; after that an operation cannot \
                 reach the cluster"
            );
            let cure = "renew it in time; a running operation reads the new files";
            found.push(Problem::new(message).cure(cure));
        }
    }
    found
}

pub(super) const CA_KEY_OPEN: Check = Check {
    name: "ca-key-open",
    what: "not every user of a host can read the CA's private key",
    source: "KWDB page tells to chmod it for the transfer",
    severities: Severities::for_changes(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_world_readable_keys,
    ..Check::DEFAULT
};

fn find_world_readable_keys(cx: &Context<'_>) -> Vec<Problem> {
    // A set, because the configured key may also be in the certificate directory.
    let mut lines = BTreeSet::new();
    for (host, facts) in &cx.obs.hosts {
        let Some(facts) = facts.known() else { continue };
        for (path, mode) in authority_key_modes(facts) {
            if is_open_to_all(mode) {
                lines.insert(format!("host {host}: {path} (mode {mode:03o})"));
            }
        }
        if let Some(leftovers) = facts.machine.as_deref().and_then(|machine| machine.leftovers.known()) {
            lines.extend(open_leftover_keys(host, leftovers));
        }
    }

    // The key may be on a machine outside the cluster, such as the operator's.
    if let Some(Fact::Known(authority)) = &cx.obs.authority
        && let Some(key) = &authority.key_file
        && let Some(mode) = key.mode
        && is_open_to_all(mode)
    {
        lines.insert(format!("host {}: {} (mode {mode:03o})", key.host, key.path));
    }

    if lines.is_empty() {
        return Vec::new();
    }
    vec![
        Problem::new("the private key of a CA is readable by every user of its host")
            .evidence(super::truncated_list(lines, cx.policy.list_ranges))
            .cure("chmod 600 it; anyone who has it can join the cluster and log in as root"),
    ]
}

fn authority_key_modes(facts: &HostFacts) -> Vec<(String, u32)> {
    let mut keys = Vec::new();
    if let Some(dir) = facts.certificates() {
        for file in dir.files.iter().filter(|file| is_authority_key(&file.name)) {
            keys.push((format!("{}/{}", dir.path, file.name), file.mode));
        }
    }

    if let Some(machine) = &facts.machine
        && let Some(key) = &machine.authority_key
        && let Some(mode) = key.mode
    {
        keys.push((key.path.clone(), mode));
    }
    keys
}

/// Returns a line for each CA key among the stray files on a host whose mode lets every user read it. The
/// line says so if only a directory above it keeps them out.
fn open_leftover_keys(host: &HostName, leftovers: &[Leftover]) -> Vec<String> {
    let keys = leftovers.iter().filter(|file| file.path.rsplit('/').next().is_some_and(is_authority_key));

    let mut lines = Vec::new();
    for key in keys.filter(|key| is_open_to_all(key.mode)) {
        let closed_parent = leftovers.iter().find(|dir| {
            let is_parent = key.path.strip_prefix(&dir.path).is_some_and(|rest| rest.starts_with('/'));
            let may_others_enter = dir.mode & 0o001 != 0;
            is_parent && !may_others_enter
        });
        let protection = match closed_parent {
            Some(dir) => format!(", protected only by the mode {:03o} of {}", dir.mode, dir.path),
            None => String::new(),
        };
        lines.push(format!("host {host}: {} (mode {:03o}{protection})", key.path, key.mode));
    }
    lines
}

fn is_open_to_all(mode: u32) -> bool {
    mode & 0o007 != 0
}

fn is_authority_key(name: &str) -> bool {
    matches!(name, "ca.key" | "ca-client.key" | "ca-ui.key" | "tlcp_ca.key")
}

pub(super) const HOST_CERTIFICATES_REPLACED: Check = Check {
    name: "host-certificates-replaced",
    what: "damaged certificates of a new host that are replaced",
    source: "certificates that are asked for replace what is there",
    severities: Severities::for_joins(Severity::Info),
    inputs: &[Input::Cluster, Input::Hosts],
    run: report_damaged_to_replace,
    ..Check::DEFAULT
};

fn report_damaged_to_replace(cx: &Context<'_>) -> Vec<Problem> {
    if !authority::creates_certificates(cx) {
        return Vec::new();
    }

    // Skip hosts whose certificate path is not a directory. The plan does not replace that.
    let replaceable = joining_machines(cx)
        .into_iter()
        .filter(|new| new.facts.certificates().is_none_or(|dir| dir.fault.is_none()));
    damage_by_host(replaceable.map(|new| (new.host, new.facts)))
        .map(|(host, lines)| {
            Problem::new(format!("the certificates of host {host} are damaged, and will be replaced"))
                .evidence(lines)
        })
        .collect()
}

pub(super) const CERTIFICATES_OF_MEMBERS: Check = Check {
    name: "certificates-of-members",
    what: "no certificate or key on the hosts of members is damaged",
    source: "certificate_loader.go",
    severities: Severities::for_changes(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_damaged_on_members,
    ..Check::DEFAULT
};

fn find_damaged_on_members(cx: &Context<'_>) -> Vec<Problem> {
    let others = cx.obs.hosts.iter().filter(|(host, _)| !cx.change.add.contains(host));
    damage_by_host(others.filter_map(|(host, facts)| Some((host, facts.known()?))))
        .map(|(host, lines)| {
            Problem::new(format!("certificates of host {host} are damaged")).evidence(lines).cure(
                "restore the correct files; otherwise the node cannot restart, commands cannot log \
                 in, or no certificate can be issued",
            )
        })
        .collect()
}

fn damage_by_host<'a>(
    hosts: impl Iterator<Item = (&'a HostName, &'a HostFacts)>,
) -> impl Iterator<Item = (&'a HostName, Vec<String>)> {
    hosts.filter(|(_, facts)| facts.secure).filter_map(|(host, facts)| {
        let directory = facts.certificates()?;
        let mut lines = directory.damage(&ALL_STEMS);

        // `ca.key` was compared only with the first certificate in `ca.crt`. After a rotation that file has
        // several, and the key may belong to a later one.
        let is_rotated = directory.certificate("ca.crt").known().is_some_and(|ca| ca.is_of_a_bundle());
        if !is_rotated {
            lines.extend(directory.key_damage("ca"));
        }
        (!lines.is_empty()).then_some((host, lines))
    })
}

pub(super) fn unknown_facts(cx: &Context<'_>, facts: &HostFacts) -> Vec<String> {
    if !facts.secure {
        return Vec::new();
    }
    let Some(dir) = facts.certificates() else { return Vec::new() };

    let mut lines = Vec::new();
    for name in [CA, NODE] {
        if let (Some(file), Fact::Unknown(why)) = (dir.file(name), dir.certificate(name))
            && file.fault.is_none()
        {
            lines.push(format!("{name}: {why}"));
        }
    }
    if let Some(Fact::Unknown(why)) = dir.file(NODE).and_then(|f| f.key.as_ref()) {
        lines.push(format!("whether node.key is the key of {NODE}: {why}"));
    }

    if existing_ca_certificates(cx).is_empty() {
        lines.push(
            "the cluster's CA: ca.crt of no member's host could be read, nor of the control host's"
                .to_owned(),
        );
    }
    if let Fact::Unknown(why) = &cx.obs.server_time {
        lines.push(format!("whether certificates have expired: {why}"));
    }
    lines
}
