//! Checks that leaving hosts do not hold the only copy of the CA's private key, or of the installer's list of
//! nodes.

use super::subjects::{is_installed_by, joining, lacks_unit};
use super::{Check, InRepair, Input, Problem, Severities, authority};
use crate::assess::{Choice, Context, Retry, Severity};
use crate::fact::Fact;
use crate::host_facts::{HostFacts, NODE_FILE};
use crate::observation::Node;
use crate::topology::HostName;

const CA_KEY: &str = "ca.key";

#[derive(Clone, Copy, PartialEq)]
enum Nodes {
    Down,
    Live,
}

/// A file that may contain the private key of the cluster's CA.
struct Key<'a> {
    path: String,
    sum: Fact<&'a str>,
}

/// Returns the CA keys on a host: `ca.key` in its certificate directory, and the file at the configured
/// location. Ignores empty files.
fn authority_keys(facts: &HostFacts) -> Vec<Key<'_>> {
    let mut keys = Vec::new();
    if let Some(dir) = facts.certificates()
        && let Some(file) = dir.file(CA_KEY).filter(|f| f.size > 0)
    {
        let sum = match &file.sha256 {
            Some(sum) => sum.as_ref().map(String::as_str),
            None => Fact::unknown("it was not read"),
        };
        keys.push(Key { path: format!("{}/{CA_KEY}", dir.path), sum });
    }

    let configured = facts.machine.as_deref().and_then(|m| m.authority_key.as_ref());
    if let Some(key) = configured
        && keys.iter().all(|listed| listed.path != key.path)
    {
        match &key.sha256 {
            Fact::Known(Some(sum)) => keys.push(Key { path: key.path.clone(), sum: Fact::Known(sum) }),
            // The file is absent or empty.
            Fact::Known(None) => {}
            Fact::Unknown(why) => keys.push(Key { path: key.path.clone(), sum: Fact::Unknown(why.clone()) }),
        }
    }
    keys
}

/// Returns the configured path of the CA's key if the key is neither there nor in the host's certificate
/// directory.
fn missing_key_path(facts: &HostFacts) -> Option<&str> {
    let configured = facts.machine.as_deref()?.authority_key.as_ref()?;
    let is_missing = configured.sha256 == Fact::Known(None) && authority_keys(facts).is_empty();
    is_missing.then_some(configured.path.as_str())
}

/// Looks for a copy of the CA's private `key`, which is on a leaving host: at the configured CA, and then by
/// checksum on the hosts in `others`. Returns `None` if there is one, and otherwise why each candidate does
/// not count.
fn missing_copy_evidence(
    cx: &Context<'_>,
    key: &Key<'_>,
    others: &[(&HostName, &HostFacts)],
) -> Option<Vec<String>> {
    let Err(mut lines) = verify_issuer_keeps_key(cx, Some(&key.path)) else { return None };
    if let Fact::Unknown(why) = &key.sum {
        lines.push(format!("{} there: {why}", key.path));
    }

    for (host, facts) in others {
        for other in authority_keys(facts) {
            match (&other.sum, &key.sum) {
                (Fact::Known(theirs), Fact::Known(wanted)) if theirs == wanted => return None,
                (Fact::Known(_), Fact::Known(_)) => {
                    lines.push(format!("host {host}: {} is another file", other.path));
                }
                (Fact::Unknown(why), _) => lines.push(format!("host {host}: {}: {why}", other.path)),
                (Fact::Known(_), Fact::Unknown(_)) => {}
            }
        }
    }
    Some(lines)
}

fn has_node_file(facts: &HostFacts) -> bool {
    let Some(machine) = &facts.machine else { return false };
    matches!(machine.installed, Fact::Known(Some(_))) && matches!(machine.peers, Fact::Known(Some(_)))
}

fn has_intact_key(facts: &HostFacts) -> bool {
    let is_damaged = facts.certificates().is_some_and(|dir| dir.key_damage("ca").is_some());
    !is_damaged && authority_keys(facts).iter().any(|key| key.sum.known().is_some())
}

fn is_configured_holder(cx: &Context<'_>, host: &HostName) -> bool {
    cx.request.inventory.authority.as_ref() == Some(host)
}

/// Returns the hosts of the leaving nodes, except a new machine that takes over the address of a lost one.
fn leaving_hosts<'a>(cx: &Context<'a>) -> Vec<&'a HostName> {
    let hosts = cx.leaving.iter().filter_map(|n| cx.hosts.host_of(n));
    hosts.filter(|host| !cx.change.add.contains(host)).collect()
}

fn staying_hosts<'a>(cx: &Context<'a>) -> Vec<(&'a HostName, &'a HostFacts)> {
    let leaving = leaving_hosts(cx);
    let stay = cx.obs.hosts.iter().filter(|(host, _)| !leaving.contains(host));
    stay.filter_map(|(host, facts)| Some((host, facts.known()?))).collect()
}

/// Succeeds if the configured CA has the cluster's private key on a machine that remains. `path` is that of
/// the key on a leaving host, which must not be mistaken for its own copy. The error has the reasons, and is
/// empty if no CA was inspected.
fn verify_issuer_keeps_key(cx: &Context<'_>, path: Option<&str>) -> Result<(), Vec<String>> {
    let facts = match &cx.obs.authority {
        None => return Err(Vec::new()),
        Some(Fact::Unknown(why)) => {
            return Err(vec![format!("the CA that issues certificates: {why}")]);
        }
        Some(Fact::Known(facts)) => facts,
    };

    let mut lines = authority::why_unverified(facts);
    if let Some(file) = &facts.key_file {
        // A host that is not in the inventory is the caller's own machine, which may also be that of the
        // leaving node.
        let is_on_callers_machine = !cx.request.inventory.hosts.contains_key(&file.host);
        if leaving_hosts(cx).contains(&&file.host) {
            lines.push(format!("the CA's key is on host {}, which leaves", file.host));
        } else if is_on_callers_machine && path == Some(file.path.as_str()) {
            lines.push(format!("the CA on {}: {} may be the same file", facts.place, file.path));
        }
    }
    if lines.is_empty() { Ok(()) } else { Err(lines) }
}

/// Succeeds if the CA's key is known to survive, whatever the leaving hosts hold, or if the cluster is
/// insecure. Otherwise returns the reasons.
fn verify_key_survives(cx: &Context<'_>) -> Result<(), Vec<String>> {
    let inventory = &cx.request.inventory;
    let mut known = cx.obs.hosts.values().filter_map(Fact::known).peekable();
    // Without the facts of any host, it is unknown whether the cluster is secure and so has a CA.
    let insecure = known.peek().is_some() && !known.any(|facts| facts.secure);
    let others = staying_hosts(cx);
    if insecure || others.iter().any(|(_, facts)| has_intact_key(facts)) {
        return Ok(());
    }

    let mut lines = vec!["no remaining host is known to have it".to_owned()];
    if cx.obs.authority.is_some() {
        let Err(reasons) = verify_issuer_keeps_key(cx, None) else { return Ok(()) };
        lines.extend(reasons);
        return Err(lines);
    }

    // Trust the configured location of the key, unless that host is leaving, or was inspected and has no key.
    let is_location_trusted = inventory.authority.as_ref().is_some_and(|host| {
        if leaving_hosts(cx).contains(&host) {
            return false;
        }
        let inspected = others.iter().find(|(other, _)| *other == host);
        let lacks_key = inspected.is_some_and(|(_, facts)| authority_keys(facts).is_empty());
        !lacks_key
    });
    if inventory.authority_elsewhere || is_location_trusted {
        return Ok(());
    }

    lines.push("the configuration does not give its location".to_owned());
    Err(lines)
}

/// Returns a problem, without a cure, for each leaving host that could not be inspected and may hold the only
/// copy of the CA's key.
fn uninspected_host_problems<'a>(cx: &Context<'a>, nodes: Nodes) -> Vec<(&'a HostName, Problem)> {
    let Err(lines) = verify_key_survives(cx) else { return Vec::new() };
    let is_down = |n: &Node| cx.is_repair() || n.is_live == Fact::Known(false);
    let nodes = cx.leaving.iter().filter(|n| is_down(n) == (nodes == Nodes::Down));

    let mut found = Vec::new();
    for host in nodes.filter_map(|node| cx.hosts.host_of(node)) {
        // `unseen_holder_problem` reports the configured CA host separately.
        if !cx.is_repair() && is_configured_holder(cx, host) {
            continue;
        }
        if let Some(Fact::Unknown(why)) = cx.obs.hosts.get(host) {
            let message = format!(
                "host {host} leaves, and whether it has the only private key of the cluster's CA is \
                 unknown: {why}"
            );
            found.push((host, Problem::new(message).caused_by(why).evidence(lines.clone())));
        }
    }
    found
}

pub(super) const CA_KEY_UNSEEN: Check = Check {
    name: "ca-key-unseen",
    what: "no dead node's host, which cannot be inspected, may hold the only copy of the CA's private \
           key",
    source: "unknown is never a pass; a dead machine may be gone for good",
    severities: Severities::for_removals(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: warn_key_may_be_lost_with_dead_host,
    ..Check::DEFAULT
};

/// Warns about hosts of dead nodes that may hold the only copy of the CA's key. It does not refuse, because
/// the node of a lost machine must stay removable.
fn warn_key_may_be_lost_with_dead_host(cx: &Context<'_>) -> Vec<Problem> {
    let cure = format!("if the machine can be started again, save its ca.key first; {}", authority::KEY_LOST);
    uninspected_host_problems(cx, Nodes::Down).into_iter().map(|(_, problem)| problem.cure(&cure)).collect()
}

pub(super) const CA_KEY_LAST: Check = Check {
    name: "ca-key-last",
    what: "no leaving host may hold the only copy of the CA's private key, or of the installer's \
           `NODE` file",
    source: "only the initial deployment node has them (KWDB deployment pages)",
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_last_holder_stays,
    ..Check::DEFAULT
};

/// Checks that no leaving host has the only copy of the CA's key, or of the installer's list of nodes.
fn check_last_holder_stays(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for (host, problem) in uninspected_host_problems(cx, Nodes::Live) {
        let cure = format!("make the host reachable, or {}", Choice::AuthorityKey);
        found.push(problem.cure(cure).choices([Choice::AuthorityKey]).inspect(host));
    }

    let others = staying_hosts(cx);
    for host in leaving_hosts(cx) {
        let Some(facts) = cx.host_facts(host) else {
            found.extend(unseen_holder_problem(cx, host));
            continue;
        };

        found.extend(missing_key_problem(cx, host, facts));
        for key in authority_keys(facts) {
            if let Some(lines) = missing_copy_evidence(cx, &key, &others) {
                found.push(only_copy_problem(cx, host, &key).evidence(lines));
            }
        }
    }

    let node_file_stays = others.iter().any(|(_, other)| will_have_node_file(cx, other));
    for host in leaving_hosts(cx) {
        if !node_file_stays && cx.host_facts(host).is_some_and(has_node_file) {
            let message = format!("host {host} leaves, and no other known host has {NODE_FILE}");
            let cure = cure_for_last_node_file(cx);
            found.push(Problem::new(message).cure(cure).retry(retry_when_changed()));
        }
    }
    found
}

/// Never sends the files to a bare host, where they would keep an installation from writing its own.
fn cure_for_last_node_file(cx: &Context<'_>) -> String {
    let new_hosts = joining(cx);
    let heir = if let Some(model) = new_hosts.iter().find_map(|(_, facts)| model_of(facts)) {
        format!("host {model}, from which the new hosts are installed")
    } else if !cx.staying.is_empty() {
        "a member that remains".to_owned()
    } else if new_hosts.iter().any(|(_, facts)| lacks_unit(facts)) {
        return "install the new hosts as copies of a member (--install), which gives them that file"
            .to_owned();
    } else {
        "a host that joins".to_owned()
    };
    format!(
        "copy the directory of deploy.sh to {heir}, and the files that it lacks in /etc/kaiwudb/info, so that the \
         script can still be run"
    )
}

/// An installation copies its model's file. The model is known only while planning, and another check refuses
/// an installation without one.
fn will_have_node_file(cx: &Context<'_>, facts: &HostFacts) -> bool {
    if !cx.change.add.contains(&facts.host) || !is_installed_by(cx.request, facts) {
        return has_node_file(facts);
    }
    model_of(facts).and_then(|model| cx.host_facts(model)).is_none_or(has_node_file)
}

pub(super) fn model_of(facts: &HostFacts) -> Option<&HostName> {
    let installation = facts.setup.installation.as_ref()?.as_ref().ok()?;
    Some(&installation.model)
}

fn unseen_holder_problem(cx: &Context<'_>, host: &HostName) -> Option<Problem> {
    // If the machine is gone, the key is lost whether or not its node is removed, and
    // `warn_key_may_be_lost_with_dead_host` only warns.
    if !is_configured_holder(cx, host) || cx.is_repair() {
        return None;
    }

    let why = cx.obs.hosts.get(host).and_then(Fact::why_unknown).unwrap_or("it was not inspected");
    let message = format!(
        "host {host} leaves, and is configured to have the private key of the cluster's CA; it is unknown \
         if another host has it: {why}"
    );
    let cure = "make the host reachable, or copy the key to a remaining host and configure that one";
    Some(Problem::new(message).cure(cure).retry(retry_when_changed()))
}

fn missing_key_problem(cx: &Context<'_>, host: &HostName, facts: &HostFacts) -> Option<Problem> {
    let path = missing_key_path(facts)?;
    let Err(lines) = verify_key_survives(cx) else { return None };

    let message = format!(
        "host {host} leaves, and is configured to have the private key of the cluster's CA at {path}; \
         that file is missing, so the key may be elsewhere on the host"
    );
    let cure = format!(
        "find the key, and copy it with ca.crt to a remaining host or to your own machine, and {}. If \
         that is impossible or the key is lost, remove it from the configuration. Without the key no \
         certificate can be issued any more",
        Choice::AuthorityKey
    );
    Some(
        Problem::new(message)
            .evidence(lines)
            .cure(cure)
            .choices([Choice::AuthorityKey])
            .retry(retry_when_changed()),
    )
}

fn only_copy_problem(cx: &Context<'_>, host: &HostName, key: &Key<'_>) -> Problem {
    let message = format!(
        "host {host} leaves, and no other known host has a verified copy of the private key of the \
         cluster's CA ({})",
        key.path
    );
    let control_host = Choice::ControlHost;
    let how = if cx.staying.is_empty() {
        format!(
            "no member remains, so read ca.key and ca.crt with sudo, and put them into a private directory DIR on \
             your own machine; add a [[host]] table with a name, listen_addr = \"0.0.0.0:26257\", \
             transport = \"local\" and certs_dir = \"DIR\", and make that host {control_host}"
        )
    } else {
        format!(
            "copy ca.key and ca.crt to the certificate directory of a remaining member or of {control_host}, or \
             to the configured location of the key, and make them readable for the login there; copies \
             elsewhere do not count"
        )
    };
    let cure = format!("{how}. Without the key no certificate can be issued any more");
    Problem::new(message).cure(cure).choices([Choice::ControlHost]).retry(retry_when_changed())
}

fn retry_when_changed() -> Retry {
    Retry::WhenFactChanges("holders of the CA's key and of the NODE file".to_owned())
}

pub(super) const CA_HOST_LEAVES: Check = Check {
    name: "ca-host-leaves",
    what: "no leaving host is `ca_host`",
    source: "the caller's configuration",
    severities: Severities::for_removals(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: warn_issuer_leaves,
    ..Check::DEFAULT
};

fn warn_issuer_leaves(cx: &Context<'_>) -> Vec<Problem> {
    let Some(host) = leaving_hosts(cx).into_iter().find(|host| is_configured_holder(cx, host)) else {
        return Vec::new();
    };
    // If the last copy of a file leaves too, the refusal for that says more than this warning.
    if !check_last_holder_stays(cx).is_empty() {
        return Vec::new();
    }

    let message = format!(
        "host {host} leaves, and is the ca_host that issues certificates; another host must take that over once \
         this change is complete"
    );
    vec![Problem::new(message).cure(advise_next_issuer(cx))]
}

/// Issuing needs kwbase as well as the key, and a control host may have only the key.
fn advise_next_issuer(cx: &Context<'_>) -> String {
    let lacks_kwbase = |facts: &HostFacts| facts.build.known().is_none();
    let holders = staying_hosts(cx).into_iter().filter(|(_, facts)| has_intact_key(facts));
    let Some((holder, facts)) = holders.min_by_key(|(_, facts)| lacks_kwbase(facts)) else {
        return "set ca_host in [certificates] to a host that has the CA's key".to_owned();
    };
    let path = authority_keys(facts).into_iter().next().map(|key| key.path).unwrap_or_default();

    let mut members = cx.staying.iter().filter_map(|node| cx.hosts.host_of(node)).chain(&cx.change.add);
    if lacks_kwbase(facts)
        && let Some(member) = members.find(|member| *member != holder)
    {
        return format!(
            "copy {path} of host {holder}, where kwbase does not run, into the certificate directory of host {member}, \
             with mode 0600; then write ca_host = \"{member}\" in [certificates], with that copy as ca_key"
        );
    }
    format!("write ca_host = \"{holder}\" in [certificates], with ca_key = \"{path}\"")
}
