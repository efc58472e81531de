//! Checks on the owner of a node's process: the systemd unit or container through which it is started and
//! stopped.

use super::{Problem, means, subjects};
use crate::assess::disks::node_of;
use crate::assess::{Context, Retry};
use crate::fact::Fact;
use crate::host_facts::{DirectoryUser, HostFacts, Machine, NodeProcess, Owner, StartLine, UNIT};
use crate::observation::Node;
use crate::request::Finish;
use crate::topology::{Address, HostName, NodeClass};

/// The configured owner of a host's node, and its state. The state is `Known(None)` if the owner does not
/// exist.
struct ConfiguredOwner<'a> {
    owner: &'a Owner,
    there: Fact<Option<OwnerState<'a>>>,
}

/// The state of an existing unit or container.
struct OwnerState<'a> {
    state: &'a str,
    is_up: bool,
    /// Its main process id, if the host reports it.
    main_pid: Option<u32>,
    /// The command line with which it starts its node, if known.
    starts: Option<&'a StartLine>,
    /// Describes what would restart it after a stop, and how to prevent that.
    returns: Option<&'a str>,
}

/// Returns the configured unit or container of a host, if there is one.
fn of(facts: &HostFacts) -> Option<ConfiguredOwner<'_>> {
    let machine: &Machine = facts.machine.as_deref()?;
    let there = match &machine.owner {
        Owner::Quit | Owner::Pid => return None,
        Owner::Systemd { .. } => machine.unit.as_ref().map(|unit| {
            unit.as_ref().map(|u| OwnerState {
                state: &u.active,
                is_up: u.is_up(),
                main_pid: u.main_pid,
                starts: u.starts.as_ref(),
                returns: None,
            })
        }),
        Owner::Container { .. } => machine.container.as_ref().map(|container| {
            container.as_ref().map(|c| OwnerState {
                state: &c.state,
                is_up: c.is_up(),
                main_pid: None,
                starts: c.starts.as_ref(),
                returns: c.returns.as_deref(),
            })
        }),
    };
    Some(ConfiguredOwner { owner: &machine.owner, there })
}

/// If process `main` is another node on the same machine, and the host's own node runs as a separate process,
/// returns the stores of `main`.
fn another(facts: &HostFacts, main: u32) -> Option<&[String]> {
    let machine = facts.machine.as_deref().filter(|m| !m.inside)?;
    let processes = machine.processes.known()?;
    let ours = |p: &&NodeProcess| facts.runs_as(p);
    let held = processes.iter().find(|p| p.pid == main).filter(|p| !ours(p) && !p.stores.is_empty())?;
    processes.iter().any(|p| ours(&p)).then_some(&held.stores[..])
}

/// For a node that is stopped by a signal, returns the reason why its process was not found. Returns `None`
/// if it was found, or if the node is stopped in another way.
fn process_not_found(facts: &HostFacts) -> Option<String> {
    facts.machine.as_deref().filter(|machine| machine.owner == Owner::Pid)?;
    match &facts.users {
        Fact::Known(users) if users.iter().any(DirectoryUser::is_node) => None,
        Fact::Known(_) => Some("no node holds the lock of its store".to_owned()),
        Fact::Unknown(why) => Some(why.clone()),
    }
}

/// Finds a unit or container that runs a host's node although no owner is configured. Returns its name, and
/// the configuration keys that would declare it.
fn keeper(facts: &HostFacts, node: &Node) -> Option<(String, String)> {
    let machine = facts.machine.as_deref().filter(|machine| machine.owner.is_quit())?;
    let own = facts.process_at(node.address.known()?)?;
    // The inspection may have reported only the installer's unit, and not the unit of each process.
    let unit = machine.unit.known().and_then(Option::as_ref).filter(|_| !machine.inside);
    let installers = unit.filter(|unit| unit.main_pid == Some(own.pid)).map(|_| UNIT);
    if let Some(unit) = installers.or(own.unit.as_deref()) {
        let more = if unit == UNIT { String::new() } else { format!(" and unit = \"{unit}\"") };
        return Some((format!("unit {unit}"), format!("owner = \"systemd\"{more}")));
    }
    let by_container = "owner = \"container\", its engine and its name (container = \"NAME\")";
    match &own.container {
        Some(id) => Some((format!("container {}", id.get(..12).unwrap_or(id)), by_container.to_owned())),
        // If `exec_prefix` leads into a container and the node is process 1 there, the container exists to
        // run the node.
        None if machine.inside && own.pid == 1 => Some(("the container".to_owned(), by_container.to_owned())),
        None => None,
    }
}

/// Returns a problem and its cure if the unit or container would start a node that differs from the
/// configuration, or that would not join this cluster.
fn start_mismatch(
    cx: &Context<'_>,
    facts: &HostFacts,
    there: &OwnerState<'_>,
) -> Option<(String, &'static str)> {
    if facts.setup.needs_reload {
        return Some((
            "was changed on disk, and systemd still has the old version".to_owned(),
            "run systemctl daemon-reload",
        ));
    }
    let Some(described) = facts.machine.as_deref().and_then(|m| m.described.as_ref()) else {
        let what = "was not compared with the host's configuration".to_owned();
        return Some((what, "inspect the host again"));
    };
    let lives = |n: &&Node| n.class == NodeClass::Member && n.is_live != Fact::Known(false);
    StartLine::fault(there.starts, described, facts.secure, cx.mode.known(), |address| {
        let same = |other: &Address| other == address;
        let of = cx.obs.nodes.values().filter(|n| n.address.known().is_some_and(same));
        of.clone().next().is_some() && !of.clone().any(|n| lives(&n))
    })
}

/// Returns a problem if the configured unit or container does not exist, or if its state is unknown.
fn absent(host: &HostName, owned: &ConfiguredOwner<'_>, cure: &str) -> Option<Problem> {
    let owner = owned.owner;
    let keeper = match owner {
        Owner::Container { .. } => "its engine",
        Owner::Systemd { .. } | Owner::Quit | Owner::Pid => "systemd",
    };
    match &owned.there {
        Fact::Known(Some(_)) => None,
        Fact::Known(None) => Some(Problem::new(format!("host {host} has no {owner}")).cure(cure)),
        Fact::Unknown(why) => {
            Some(Problem::unknown(&format!("the state of {owner} on host {host}"), why).cure(format!(
                "check the owner of host {host} in the configuration, and that {keeper} runs there"
            )))
        }
    }
}

/// Checks the units and containers of joining and leaving nodes. That of a new node must exist and start the
/// configured node. That of a leaving node must run exactly that node, and must not be restarted after its
/// stop.
pub(super) fn owners(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    let retry = |host: &HostName, owner: &Owner| Retry::WhenFactChanges(format!("{owner} of host {host}"));
    for new in
        subjects::machines(cx).into_iter().filter(|new| !subjects::is_installed_by(cx.request, new.facts))
    {
        // Skip deploy.sh hosts: the script rewrites the unit before starting it, and has its own checks.
        let Some(owned) = of(new.facts).filter(|_| new.facts.script.is_none()) else { continue };
        let create = match owned.owner {
            Owner::Container { .. } => {
                "create it with the node's full command line, including --join (docker create or podman create)"
            }
            Owner::Systemd { .. } | Owner::Quit | Owner::Pid => {
                "copy a member's installation with --install, or install KWDB by hand"
            }
        };
        let cure = format!("{create}; or correct its name in the configuration of host {}", new.host);
        let retry = || retry(new.host, owned.owner);
        found.extend(absent(new.host, &owned, &cure).map(|p| p.retry(retry())));
        let Fact::Known(Some(there)) = &owned.there else { continue };
        if let Some((what, cure)) = start_mismatch(cx, new.facts, there) {
            let message = format!("{} of host {} {what}", owned.owner, new.host);
            found.push(Problem::new(message).cure(cure).retry(retry()));
        }
    }
    if cx.request.options.finish != Finish::Stop || cx.is_gone() {
        return found;
    }
    for node in &cx.leaving {
        let Some(host) = cx.hosts.host_of(node) else { continue };
        let facts = match cx.obs.hosts.get(host) {
            Some(Fact::Known(facts)) => facts,
            // If an owner is configured, the check `stopping-host` reports a host that could not be
            // inspected.
            Some(Fact::Unknown(why))
                if node.is_live != Fact::Known(false) && !cx.obs.owned.contains(host) =>
            {
                found.push(
                    Problem::unknown(&format!("whether a service would restart node {} on host {host}", node.id.0), why)
                        .cure(format!(
                            "make host {host} reachable; or empty the node and leave it running (finish: leave-drained); or remove the \
                             host from the configuration, and make sure yourself that nothing restarts the node"
                        ))
                        .retry(Retry::WhenFactChanges(format!("facts of host {host}"))),
                );
                continue;
            }
            _ => continue,
        };
        let mut others = facts.stores.iter().filter_map(|store| Some((store, node_of(cx.obs, store)?)));
        if let Some((store, other)) = others.find(|(_, other)| other.id != node.id) {
            found.push(
                Problem::new(format!(
                    "host {host} does not confirm {}: its store {} is that of {}",
                    node.id, store.path, other.id
                ))
                .cure(format!("correct how host {host} is reached, or its stores, in the configuration"))
                .retry(Retry::WhenFactChanges(format!("store of host {host}"))),
            );
            continue;
        }
        if let Some(why) = process_not_found(facts).filter(|_| node.is_live != Fact::Known(false)) {
            found.push(
                Problem::new(format!("the process of {} is not found on host {host}, so it cannot be stopped: {why}", node.id))
                    .cure(format!("correct the stores of host {host} in the configuration, or remove its owner to stop it with kwbase \
                        quit"))
                    .retry(Retry::WhenFactChanges(format!("processes of host {host}"))),
            );
        }
        let Some((keeper, described)) = keeper(facts, node) else { continue };
        let message = format!(
            "the process of node {} belongs to {keeper} of host {host}, but no owner is configured, so the node would be restarted after \
             its stop, at the next boot at the latest",
            node.id.0
        );
        found.push(
            Problem::new(message)
                .cure(format!("configure host {host} with {described}"))
                .retry(Retry::WhenFactChanges(format!("owner of host {host}"))),
        );
    }
    for (node, host) in means::owned(cx) {
        let facts = cx.obs.hosts.get(host).and_then(Fact::known);
        // A node that is down does not need to be stopped, and its unit or container may no longer exist.
        let Some(facts) = facts.filter(|_| node.is_live != Fact::Known(false)) else { continue };
        let Some(owned) = of(facts) else { continue };
        let owner = owned.owner;
        let problem = |message: String| Problem::new(message).retry(retry(host, owner));
        let cure = format!("correct the owner of host {host} in the configuration");
        found.extend(absent(host, &owned, &cure).map(|p| p.retry(retry(host, owner))));
        let Fact::Known(Some(there)) = &owned.there else { continue };
        if let Some(cure) = facts.cure_for_container_without_unit() {
            let message =
                format!("{owner} of host {host} is {}, but Docker has started its container", there.state);
            found.push(problem(message).cure(cure));
        } else if !there.is_up {
            let message = format!(
                "{owner} of host {host} is {}, but {} is alive, so it does not run there",
                there.state, node.id
            );
            found.push(problem(message).cure(&cure));
        }
        if let Some(stores) = there.main_pid.and_then(|pid| another(facts, pid)) {
            let stores = stores.join(",");
            found.push(
                problem(format!("{owner} of host {host} runs another node, that of --store={stores}"))
                    .cure(&cure),
            );
        }
        if let Some(why) = there.returns {
            let message = format!("something would start {owner} of host {host} again after its stop: {why}");
            found.push(problem(message).cure("make that change, then plan again"));
        }
    }
    found
}

pub(super) fn unreported(cx: &Context<'_>) -> Vec<Problem> {
    let hosts = cx.leaving.iter().filter(|_| !cx.is_gone()).filter_map(|node| cx.hosts.host_of(node));
    let has_owner = |host: &&HostName| {
        let machine =
            cx.obs.hosts.get(*host).and_then(Fact::known).and_then(|facts| facts.machine.as_deref());
        machine.is_some_and(|machine| machine.owner.is_service()) && !cx.obs.owned.contains(*host)
    };
    let problem = |host| {
        Problem::new(format!("a unit or a container runs the node of host {host}, but it will not be checked that this was stopped"))
            .cure("implement NodeLifecycle::owned and looks_on, or NodeLifecycle::wrapped in a wrapper")
    };
    hosts.filter(has_owner).map(problem).collect()
}
