//! Checks on the certificates of new nodes, members and the caller, and on the permissions of CA keys.

use std::collections::BTreeSet;

use jiff::SignedDuration;

use super::authority::{CA, authorities, foreign};
use super::subjects::{Joining, machines};
use super::{Problem, authority, script};
use crate::assess::{Choice, Context, Retry};
use crate::certificate::{Certificate, brief, purpose_fault};
use crate::fact::Fact;
use crate::host_facts::{CertificateDirectory, HostFacts, Leftover};
use crate::installation::give_to;
use crate::topology::HostName;

/// A certificate that expires within this time causes a warning.
const SOON: SignedDuration = SignedDuration::from_hours(30 * 24);
/// Like `SOON`, for the caller's client certificates, which only have to outlast an operation.
const OWN_SOON: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The certificates that a node needs to start. kwbase ignores a damaged client certificate (observed on
/// V3.2.1).
const OF_NODE: [&str; 2] = ["ca", "node"];
/// `OF_NODE` plus root's client certificate, which commands need to log in.
const ALL: [&str; 3] = ["ca", "node", "client.root"];

const CLIENT_CA: &str = "ca-client.crt";
const NODE: &str = "node.crt";
/// If this exists, the node uses it to connect to other nodes, and `node.crt` only as a server.
const NODE_CLIENT: &str = "client.node.crt";

/// Returns the secure joining hosts that will use their existing certificates.
fn secure<'a>(cx: &Context<'a>) -> Vec<Joining<'a>> {
    // If the plan installs certificates on the new hosts, the existing ones do not matter.
    if authority::wanted(cx) {
        return Vec::new();
    }
    let stay = |new: &Joining<'a>| new.facts.secure && !script::makes_certificates(cx, new.host);
    machines(cx).into_iter().filter(stay).collect()
}

/// Finds hosts on which the plan cannot install certificates, because the path of the certificate directory
/// is not a directory.
fn blocked_directories(cx: &Context<'_>) -> Vec<Problem> {
    let wanted = if authority::wanted(cx) { machines(cx) } else { Vec::new() };
    let blocked = wanted.into_iter().filter_map(|new| {
        let dir = new.facts.certificates().filter(|_| new.facts.secure)?;
        let why = dir.fault.as_ref()?;
        Some(
            Problem::new(format!("certificates cannot be put onto host {}: {}: {why}", new.host, dir.path))
                .cure("move it away, so that the directory can be created")
                .retry(Retry::WhenFactChanges(format!("certificates of host {}", new.host))),
        )
    });
    blocked.collect()
}

pub(super) fn usable(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = blocked_directories(cx);
    for new in secure(cx) {
        let retry = || Retry::WhenFactChanges(format!("certificates of host {}", new.host));
        let cure = if new.facts.archive_only {
            format!(
                "request {}: deploy.sh join makes them itself from the CA's private key",
                Choice::ArchiveCertificates
            )
        } else {
            format!(
                "request {}; or make a node certificate for the host on the machine that has the CA's key, and put ca.crt, node.crt and \
                 node.key there; {}",
                Choice::IssueCertificates,
                authority::KEY_LOST
            )
        };
        let lines = match &new.machine.certificates {
            Fact::Unknown(_) => continue,
            Fact::Known(None) => vec!["the certificate directory does not exist".to_owned()],
            Fact::Known(Some(dir)) if dir.fault.is_some() => dir.damage(&[]),
            Fact::Known(Some(dir)) => faults(cx, new, dir),
        };
        if !lines.is_empty() {
            let message = format!("a node cannot start or join with the certificates of host {}", new.host);
            found.push(
                Problem::new(message)
                    .evidence(lines)
                    .cure(cure)
                    .choices([authority::method_for(new.facts)])
                    .retry(retry()),
            );
        }
        found.extend(unreadable_key(new).map(|problem| problem.retry(retry())));
    }
    found
}

/// Returns a problem if the user of the unit cannot read `node.key`.
fn unreadable_key(new: Joining<'_>) -> Option<Problem> {
    let (dir, user) = (new.facts.certificates()?, new.machine.service_user()?);
    let key = dir.file("node.key").filter(|key| key.owner != user && key.mode & 0o044 == 0)?;
    let evidence = format!(
        "node.key is readable only by {} ({:o}), and {} runs as {user}",
        key.owner,
        key.mode,
        new.machine.unit_name()
    );
    (new.facts.by_service && user != "root").then(|| {
        Problem::new(format!("a node cannot start with the certificates of host {}", new.host))
            .evidence([evidence])
            .cure(format!("run as root on host {}: {}", new.host, give_to(user, &dir.path)))
    })
}

fn faults(cx: &Context<'_>, new: Joining<'_>, dir: &CertificateDirectory) -> Vec<String> {
    let mut lines = Vec::new();
    for name in [CA, NODE, "node.key"] {
        if dir.file(name).is_none() {
            lines.push(format!("there is no {}/{name}", dir.path));
        }
    }
    lines.extend(dir.damage(&OF_NODE));
    let (ca, node) = (dir.certificate(CA), dir.certificate(NODE));
    if let Fact::Known(ca) = &ca
        && let Some((host, other)) = foreign(cx, &ca.fingerprint)
        && !ca.is_or_has(other)
    {
        lines.push(format!(
            "{CA} belongs to another CA ({}) than on host {host} ({})",
            brief(&ca.fingerprint),
            brief(other)
        ));
    }
    if let (Fact::Known(ca), Fact::Known(node)) = (&ca, &node)
        && !node.names_as_issuer(ca)
    {
        lines.push(format!("{NODE} was not issued by the CA of {CA} there, but by {}", node.issuer));
    }
    if let (Fact::Known(node), Some(entry)) = (&node, cx.request.inventory.hosts.get(new.host)) {
        for address in [Some(&entry.address), entry.sql_address.as_ref()].into_iter().flatten() {
            if !node.is_for(address.host()) {
                let names = node.names.join(", ");
                lines.push(format!("{NODE} is not for {}, but for {names}", address.host()));
            }
        }
    }
    if dir.file(NODE_CLIENT).is_some() {
        lines.extend(
            dir.file("client.node.key")
                .is_none()
                .then(|| format!("there is no {}/client.node.key", dir.path)),
        );
        lines.extend(client_faults(cx, dir, "client.node"));
        lines.extend(dir.certificate(NODE_CLIENT).known().and_then(|client| name_fault(NODE_CLIENT, client)));
        let only_client = node.known().is_some_and(|node| !node.may_serve());
        lines.extend(
            only_client.then(|| format!("{NODE} may not be used as that of a server (extended key usage)")),
        );
    } else if let Fact::Known(node) = &node {
        lines.extend(name_fault(NODE, node).into_iter().chain(purpose_fault(NODE, node)));
    }
    lines.extend(
        [(CA, &ca), (NODE, &node)].into_iter().filter_map(|(name, c)| out_of_date(cx, name, c.known()?)),
    );
    // kwbase checks the permissions of each certificate's key, except those of CA keys.
    let too_open = dir.files.iter().filter(|f| {
        let pair = f.name.strip_suffix(".key").filter(|stem| !stem.starts_with("ca"));
        pair.is_some_and(|stem| dir.file(&format!("{stem}.crt")).is_some()) && f.mode & 0o077 != 0
    });
    lines.extend(
        too_open.map(|f| format!("{} has mode {:03o}; kwbase requires 0700 or less", f.name, f.mode)),
    );
    lines
}

/// Returns a fault unless the certificate identifies the user `node`, by its common name or a DNS name (security/auth.go).
fn name_fault(file: &str, certificate: &Certificate) -> Option<String> {
    let name = certificate.common_name.as_deref().unwrap_or("nobody");
    (name != "node" && !certificate.is_for("node"))
        .then(|| format!("{file} has the common name '{name}', but kwbase requires 'node'"))
}

/// Returns a message if a certificate has expired or is not valid yet.
fn out_of_date(cx: &Context<'_>, name: &str, certificate: &Certificate) -> Option<String> {
    let now = cx.obs.server_time.known()?;
    if certificate.not_after <= *now {
        return Some(format!("{name} expired at {}", certificate.not_after));
    }
    (certificate.not_before > *now).then(|| format!("{name} is not valid before {}", certificate.not_before))
}

/// Returns the known reasons why root's client certificate in a new host's directory cannot be used to log
/// in.
pub(super) fn root_faults(cx: &Context<'_>, dir: &CertificateDirectory) -> Vec<String> {
    if dir.fault.is_some() {
        // Another check reports an unusable directory.
        return Vec::new();
    }
    client_faults(cx, dir, "client.root")
}

/// Returns the reasons why the client certificate `STEM.crt` cannot be used.
fn client_faults(cx: &Context<'_>, dir: &CertificateDirectory, stem: &str) -> Vec<String> {
    let (file, mut lines) = (format!("{stem}.crt"), dir.damage(&[stem]));
    let Fact::Known(client) = dir.certificate(&file) else { return lines };
    // Client certificates may have a separate CA.
    let signer = [CLIENT_CA, CA].into_iter().find(|name| dir.file(name).is_some());
    if let Some((name, Fact::Known(ca))) = signer.map(|name| (name, dir.certificate(name)))
        && !client.names_as_issuer(ca)
    {
        lines.push(format!("{file} was not issued by the CA of {name} there, but by {}", client.issuer));
    }
    lines.extend(purpose_fault(&file, client));
    lines.extend(out_of_date(cx, &file, client));
    lines
}

pub(super) fn ending(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(now) = &cx.obs.server_time else { return Vec::new() };
    let mut found = Vec::new();
    for new in secure(cx) {
        let files = new.facts.certificates().map_or(&[][..], |dir| dir.files.as_slice());
        let lines: Vec<String> = files
            .iter()
            .filter_map(|f| Some((f, f.certificate.as_ref()?.known()?.not_after)))
            // Another check reports certificates that have already expired.
            .filter(|(_, end)| *end > *now && end.duration_since(*now) < SOON)
            .map(|(f, end)| format!("{}: expires at {end}", f.name))
            .collect();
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

pub(super) fn own_ending(cx: &Context<'_>) -> Vec<Problem> {
    let (Some(details), Fact::Known(now)) = (cx.details, &cx.obs.server_time) else { return Vec::new() };
    let ending = details
        .configuration
        .client_certificates
        .iter()
        .filter(|(_, end)| end.duration_since(*now) < OWN_SOON);
    let problem = |(user, end)| {
        Problem::new(format!("your client certificate for {user} expires at {end}; after that an operation cannot reach the cluster"))
            .cure("renew it in time; a running operation reads the new files")
    };
    ending.map(problem).collect()
}

pub(super) fn open_keys(cx: &Context<'_>) -> Vec<Problem> {
    let mut lines = BTreeSet::new();
    for (host, facts) in &cx.obs.hosts {
        let Some(facts) = facts.known() else { continue };
        let in_directory = facts.certificates().into_iter().flat_map(|dir| {
            let keys = dir.files.iter().filter(|f| is_authority_key(&f.name));
            keys.map(|f| (format!("{}/{}", dir.path, f.name), f.mode))
        });
        // The configured CA key may be one of the files above. `lines` is a set, so it is listed once.
        let configured = facts.machine.as_deref().and_then(|m| m.authority_key.as_ref());
        let configured = configured.and_then(|key| Some((key.path.clone(), key.mode?)));
        for (path, mode) in in_directory.chain(configured).filter(|(_, mode)| mode & 0o007 != 0) {
            lines.insert(format!("host {host}: {path} (mode {mode:03o})"));
        }
        let left = facts.machine.as_deref().and_then(|m| m.leftovers.known());
        let name = |l: &&Leftover| l.path.rsplit('/').next().is_some_and(is_authority_key);
        for key in left.into_iter().flatten().filter(name).filter(|key| key.mode & 0o007 != 0) {
            let within = left.into_iter().flatten().find(|l| {
                key.path.strip_prefix(&l.path).is_some_and(|rest| rest.starts_with('/'))
                    && l.mode & 0o001 == 0
            });
            let shut = within.map_or(String::new(), |l| {
                format!(", protected only by the mode {:03o} of {}", l.mode, l.path)
            });
            lines.insert(format!("host {host}: {} (mode {:03o}{shut})", key.path, key.mode));
        }
    }
    // The key may be on a machine outside the cluster, such as the operator's.
    let authority = cx.obs.authority.as_ref().and_then(Fact::known);
    if let Some(key) = authority.and_then(|facts| facts.key_file.as_ref())
        && let Some(mode) = key.mode.filter(|mode| mode & 0o007 != 0)
    {
        lines.insert(format!("host {}: {} (mode {mode:03o})", key.host, key.path));
    }
    if lines.is_empty() {
        return Vec::new();
    }
    vec![
        Problem::new("the private key of a CA is readable by every user of its host")
            .evidence(super::some(lines, cx.policy.list_ranges))
            .cure("chmod 600 it; anyone who has it can join the cluster and log in as root"),
    ]
}

fn is_authority_key(name: &str) -> bool {
    matches!(name, "ca.key" | "ca-client.key" | "ca-ui.key" | "tlcp_ca.key")
}

/// Reports damaged certificates on joining hosts that the plan will replace.
pub(super) fn replaced(cx: &Context<'_>) -> Vec<Problem> {
    if !authority::wanted(cx) {
        return Vec::new();
    }
    // Skip hosts whose certificate path is not a directory. The plan does not replace that.
    let replaceable =
        machines(cx).into_iter().filter(|new| new.facts.certificates().is_none_or(|dir| dir.fault.is_none()));
    damaged(replaceable.map(|new| (new.host, new.facts)))
        .map(|(host, lines)| {
            Problem::new(format!("the certificates of host {host} are damaged, and will be replaced"))
                .evidence(lines)
        })
        .collect()
}

pub(super) fn of_members(cx: &Context<'_>) -> Vec<Problem> {
    let others = cx.obs.hosts.iter().filter(|(host, _)| !cx.change.add.contains(host));
    damaged(others.filter_map(|(host, facts)| Some((host, facts.known()?))))
        .map(|(host, lines)| {
            Problem::new(format!("certificates of host {host} are damaged"))
                .evidence(lines)
                .cure("restore the correct files; otherwise the node cannot restart, commands cannot log in, or no certificate can be \
                    issued")
        })
        .collect()
}

fn damaged<'a>(
    hosts: impl Iterator<Item = (&'a HostName, &'a HostFacts)>,
) -> impl Iterator<Item = (&'a HostName, Vec<String>)> {
    hosts.filter(|(_, facts)| facts.secure).filter_map(|(host, facts)| {
        let directory = facts.certificates()?;
        let mut lines = directory.damage(&ALL);
        // Only the first certificate is compared, and after a rotation the key may be that of a later one.
        let is_rotated = directory.certificate("ca.crt").known().is_some_and(|ca| ca.is_of_a_bundle());
        lines.extend(directory.key_damage("ca").filter(|_| !is_rotated));
        (!lines.is_empty()).then_some((host, lines))
    })
}

/// Lists the certificate facts of a new host that could not be read.
pub(super) fn unknown_facts(cx: &Context<'_>, facts: &HostFacts) -> Vec<String> {
    let Some(dir) = facts.certificates().filter(|_| facts.secure) else { return Vec::new() };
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
    if authorities(cx).is_empty() {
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
