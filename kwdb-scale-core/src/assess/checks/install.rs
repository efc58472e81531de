//! Decides which hosts are installed, and from which members.

use super::Problem;
use super::service::{mounts_segments, running_unit};
use super::subjects::{is_installed_by, machines};
use crate::assess::{Change, Context};
use crate::fact::Fact;
use crate::host_facts::{HostFacts, Owner, System};
use crate::observation::HostMap;
use crate::request::{Install, Request};
use crate::topology::{HostName, NodeClass};

fn system(facts: &HostFacts) -> Option<&System> {
    facts.machine.as_deref()?.system.known()
}

fn release(system: &System) -> String {
    let words = [system.id.as_ref(), system.version.as_ref(), Some(&system.architecture)];
    Vec::from_iter(words.into_iter().flatten().map(String::as_str)).join(" ")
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
    let own = system(new).map(release);
    let objection = |member: &HostName| {
        let Some(facts) = obs.hosts.get(member).and_then(Fact::known) else {
            return Some("could not be inspected".to_owned());
        };
        if facts
            .machine
            .as_deref()
            .is_some_and(|machine| machine.inside || matches!(machine.owner, Owner::Container { .. }))
        {
            return Some("runs its node in a container".to_owned());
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
        match system(facts).map(release) {
            Some(theirs) if Some(&theirs) == own.as_ref() => None,
            theirs => Some(format!(
                "has {}, not {}",
                theirs.as_deref().unwrap_or("an unknown system"),
                own.as_deref().unwrap_or("an unknown system")
            )),
        }
    };
    let objections: Vec<String> = members
        .iter()
        .filter_map(|member| Some(format!("host {member} {}", objection(member)?)))
        .take(3)
        .collect();
    members.retain(|member| objection(member).is_none());
    if members.is_empty() {
        let why = if objections.is_empty() {
            "no member's host is configured".to_owned()
        } else {
            objections.join("; ")
        };
        return Err((
            format!("no member can be copied: {why}"),
            format!("install KWDB on host {host} with its installer"),
        ));
    }
    Ok(members)
}

pub(super) fn possible(cx: &Context<'_>) -> Vec<Problem> {
    let bare = machines(cx).into_iter().filter(|new| is_installed_by(cx.request, new.facts));
    let problems = bare.filter_map(|new| {
        let failed = || {
            let why = new.facts.setup.installation.clone()?.err()?;
            Some((
                why,
                format!(
                    "correct that, copy another member, or install KWDB on host {} with its installer",
                    new.host
                ),
            ))
        };
        let (why, cure) = models(&cx.hosts, cx.request, cx.change, new.facts).err().or_else(failed)?;
        Some(Problem::new(format!("KWDB cannot be installed on host {}: {why}", new.host)).cure(cure))
    });
    problems.collect()
}
