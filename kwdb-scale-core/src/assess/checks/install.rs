//! Decides which hosts are installed, and from which members.

use std::collections::BTreeSet;

use super::Problem;
use super::service::{mounts_segments, running_unit};
use super::subjects::{is_installed_by, machines};
use crate::assess::{Change, Context};
use crate::fact::Fact;
use crate::host_facts::{HostFacts, Machine, Owner, StoreFacts, System};
use crate::observation::HostMap;
use crate::request::{Install, Request};
use crate::topology::{HostName, NodeClass};

fn system(facts: &HostFacts) -> Option<&System> {
    facts.machine.as_deref()?.system.known()
}

fn architecture(facts: &HostFacts) -> Option<&str> {
    system(facts).map(|system| system.architecture.as_str())
}

/// Returns a text such as `debian 12`.
fn release(facts: &HostFacts) -> Option<String> {
    let System { id, version, .. } = system(facts)?;
    Some(format!("{} {}", id.as_ref()?, version.as_deref().unwrap_or_default()).trim_end().to_owned())
}

/// Returns the members that can be copied to a bare host, the best first, or the reason why there is none and its cure.
pub(crate) fn models<'a>(
    hosts: &HostMap<'a>,
    request: &Request,
    change: &Change,
    new: &HostFacts,
) -> Result<Vec<&'a HostName>, (String, String)> {
    let (obs, host) = (hosts.observation, &new.host);
    let machine = new.machine.as_deref();
    if new.script.is_some()
        || !machine.is_some_and(|machine| matches!(machine.owner, Owner::Systemd { .. }) && !machine.inside)
    {
        let cure = format!("set owner = \"systemd\" for host {host}, without method and exec_prefix");
        return Err(("an installed node is run by its unit".to_owned(), cure));
    }
    if machine.is_none_or(|machine| machine.user != Fact::Known("root".to_owned())) {
        return Err((
            "its commands do not run as root".to_owned(),
            format!("set sudo = true for host {host}"),
        ));
    }
    // One by one, all members may leave. The last to leave is the best of those.
    let (leaving, mut members): (Vec<_>, Vec<_>) =
        obs.of_class(NodeClass::Member).partition(|node| change.remove.contains(&node.id));
    members.extend(leaving.into_iter().rev().filter(|_| request.operation.is_one_by_one()));
    let mut members: Vec<&HostName> = members.into_iter().filter_map(|node| hosts.host_of(node)).collect();
    if let Some(Install::Like(model)) = request.operation.extra_options().install {
        let names = Vec::from_iter(members.iter().take(5).map(|member| member.as_str())).join(", ");
        members.retain(|member| **member == model);
        if members.is_empty() {
            return Err((
                format!("host {model} does not run a live member that remains"),
                format!("name one that does ({names}), or none"),
            ));
        }
    }
    let own = architecture(new);
    let objection = |member: &HostName| {
        let Some(facts) = obs.hosts.get(member).and_then(Fact::known) else {
            return Some("could not be inspected".to_owned());
        };
        let is_contained =
            |machine: &Machine| machine.inside || matches!(machine.owner, Owner::Container { .. });
        if facts.setup.mapping.is_none() && facts.machine.as_deref().is_some_and(is_contained) {
            return Some("runs its node in a container that deploy.sh did not install".to_owned());
        }
        let Some(unit) = running_unit(facts) else {
            return Some("runs its node without a unit".to_owned());
        };
        if mounts_segments(obs) && !matches!(unit.user.as_deref(), Some("root" | "0")) {
            return Some(
                "runs a release before V3.0.0 as a user other than root, who needs sudo to read compressed time-series data, and \
                 the copy would have no sudo"
                    .to_owned(),
            );
        }
        match architecture(facts) {
            Some(theirs) if Some(theirs) == own => None,
            theirs => Some(format!(
                "has the architecture {}, not {}",
                theirs.unwrap_or("unknown"),
                own.unwrap_or("unknown")
            )),
        }
    };
    let objections: Vec<String> = members
        .iter()
        .filter_map(|member| Some(format!("host {member} {}", objection(member)?)))
        .take(3)
        .collect();
    let start_unit =
        members.iter().find_map(|member| obs.hosts.get(*member)?.known()?.cure_for_container_without_unit());
    members.retain(|member| objection(member).is_none());
    if members.is_empty() {
        let why = if objections.is_empty() {
            "no member's host is configured".to_owned()
        } else {
            objections.join("; ")
        };
        return Err((
            format!("no member can be copied: {why}"),
            start_unit.unwrap_or_else(|| format!("install KWDB on host {host} with its installer")),
        ));
    }
    members
        .sort_by_key(|member| obs.hosts.get(*member).and_then(Fact::known).and_then(release) != release(new));
    Ok(members)
}

pub(super) fn possible(cx: &Context<'_>) -> Vec<Problem> {
    let bare = machines(cx).into_iter().filter(|new| is_installed_by(cx.request, new.facts));
    let problems = bare.filter_map(|new| {
        let failed = || {
            let why = new.facts.setup.installation.clone()?.err()?;
            Some((why, format!("correct that, or install KWDB on host {} with its installer", new.host)))
        };
        let (why, cure) = models(&cx.hosts, cx.request, cx.change, new.facts).err().or_else(failed)?;
        Some(Problem::new(format!("KWDB cannot be installed on host {}: {why}", new.host)).cure(cure))
    });
    problems.collect()
}

/// Finds the ways in which a copy will differ from its model, or from the other members.
pub(super) fn differences(cx: &Context<'_>) -> Vec<Problem> {
    let known = |host: &HostName| cx.obs.hosts.get(host).and_then(Fact::known);
    let mut found = Vec::new();
    for new in machines(cx) {
        let Some(Ok(installation)) = &new.facts.setup.installation else { continue };
        let (host, name) = (new.host, &installation.model);
        let Some(model) = known(name) else { continue };
        if installation.container.is_none() && release(model) != release(new.facts) {
            let show = |facts| release(facts).unwrap_or_else(|| "an unknown system".to_owned());
            found.push(
                Problem::new(format!(
                    "host {host} has {}, but its model {name} has {}",
                    show(new.facts),
                    show(model)
                ))
                .cure(
                    "nothing, if the copied kwbase runs there; the operation tries it before the first start",
                ),
            );
        }
        let others = cx.staying.iter().filter_map(|node| known(cx.hosts.host_of(node)?));
        let lines =
            Vec::from_iter(others.filter(|other| running_unit(other).is_some()).filter_map(|other| {
                let (ours, theirs) = (&model.setup.settings, &other.setup.settings);
                let differing =
                    ours.keys().chain(theirs.keys()).filter(|key| ours.get(*key) != theirs.get(*key));
                let differing = Vec::from_iter(BTreeSet::from_iter(differing.map(String::as_str))).join(", ");
                (!differing.is_empty()).then(|| format!("host {} differs in {differing}", other.host))
            }));
        if !lines.is_empty() {
            found.push(
                Problem::new(format!(
                    "host {host} becomes a copy of {name}, but the members are not all alike"
                ))
                .evidence(super::some(lines, cx.policy.list_ranges))
                .cure("choose the member to copy with --install=HOST"),
            );
        }
        let is_plain = |store: &StoreFacts| {
            store.leads_to.is_none() && !store.is_mounted() && store.mounted_below().next().is_none()
        };
        for (theirs, ours) in model
            .stores
            .iter()
            .zip(&new.facts.stores)
            .filter(|(theirs, ours)| !is_plain(theirs) && is_plain(ours))
        {
            let kind = theirs
                .leads_to
                .as_ref()
                .map_or("is or holds a mount point".to_owned(), |to| format!("is a link to {to}"));
            found.push(
                Problem::new(format!(
                    "{} of host {name} {kind}, but {} of host {host} will be a plain directory",
                    theirs.path, ours.path
                ))
                .cure(format!("mount or link the data disk of host {host} first, if it has one")),
            );
        }
    }
    found
}

/// Finds what would make the first start of an installed node fail.
pub(super) fn usable(cx: &Context<'_>) -> Vec<Problem> {
    let all = machines(cx)
        .into_iter()
        .flat_map(|new| new.facts.setup.obstacles.iter().map(move |obstacle| (new.host, obstacle)));
    let problems = all.map(|(host, obstacle)| {
        Problem::new(format!("the node on host {host} could not start: {}", obstacle.what))
            .cure(format!("as root on host {host}, {}", obstacle.cure))
            .inspect(host)
    });
    problems.collect()
}
