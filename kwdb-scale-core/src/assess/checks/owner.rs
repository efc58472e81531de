//! Checks on the owner of a node's process: the systemd unit or container through which it is started and
//! stopped.

use super::{Cause, Check, InRepair, Input, Problem, Severities, When, means, service, subjects};
use crate::assess::disks::node_of;
use crate::assess::{Context, Retry, Severity};
use crate::fact::Fact;
use crate::host_facts::{DirectoryUser, HostFacts, Machine, Owner, StartLine, UNIT};
use crate::observation::Node;
use crate::request::Finish;
use crate::topology::{Address, HostName, NodeClass};

/// The configured owner of a host's node, and its state. The state is `Known(None)` if the owner does not
/// exist.
struct ConfiguredOwner<'a> {
    owner: &'a Owner,
    status: Fact<Option<OwnerState<'a>>>,
}

/// The state of an existing unit or container.
struct OwnerState<'a> {
    state: &'a str,
    is_up: bool,
    main_pid: Option<u32>,
    starts: Option<&'a StartLine>,
    /// Describes what would restart it after a stop, and how to prevent that.
    restarted_by: Option<&'a str>,
}

/// Returns the unit or container that is configured to run a host's node, with its state. Returns `None` if
/// the node is a plain process, or the machine was not inspected.
fn configured_owner(facts: &HostFacts) -> Option<ConfiguredOwner<'_>> {
    let machine: &Machine = facts.machine.as_deref()?;
    let status = match &machine.owner {
        Owner::Quit | Owner::Pid => return None,
        Owner::Systemd { .. } => machine.unit.as_ref().map(|unit| {
            unit.as_ref().map(|u| OwnerState {
                state: &u.active,
                is_up: u.is_up(),
                main_pid: u.main_pid,
                starts: u.starts.as_ref(),
                restarted_by: None,
            })
        }),
        Owner::Container { .. } => machine.container.as_ref().map(|container| {
            container.as_ref().map(|c| OwnerState {
                state: &c.state,
                is_up: c.is_up(),
                main_pid: None,
                starts: c.starts.as_ref(),
                restarted_by: c.returns.as_deref(),
            })
        }),
    };
    Some(ConfiguredOwner { owner: &machine.owner, status })
}

/// Detects a configured unit that runs the wrong one of two nodes on a machine. `main` is the id of the
/// unit's main process. Returns that process's stores if they are not the host's, and another process runs
/// the host's node.
fn stores_of_other_node(facts: &HostFacts, main: u32) -> Option<&[String]> {
    let machine = facts.machine.as_deref().filter(|m| !m.inside)?;
    let processes = machine.processes.known()?;
    let main_process = processes.iter().find(|process| process.pid == main)?;
    if facts.runs_as(main_process) || main_process.stores.is_empty() {
        return None;
    }

    let own_node_runs = processes.iter().any(|process| facts.runs_as(process));
    own_node_runs.then_some(main_process.stores.as_slice())
}

/// For a node that is stopped by a signal, returns the reason why its process was not found. Returns `None`
/// if it was found, or if the node is stopped in another way.
fn why_process_not_found(facts: &HostFacts) -> Option<String> {
    if facts.machine.as_deref()?.owner != Owner::Pid {
        return None;
    }

    // The users are the processes that use the store directories.
    match &facts.users {
        Fact::Known(users) if users.iter().any(DirectoryUser::is_node) => None,
        Fact::Known(_) => Some("no node holds the lock of its store".to_owned()),
        Fact::Unknown(why) => Some(why.clone()),
    }
}

/// Finds a unit or container that runs a host's node although no owner is configured. Returns its name, and
/// the configuration keys that would declare it.
fn find_undeclared_owner(facts: &HostFacts, node: &Node) -> Option<(String, String)> {
    // `Owner::Quit` is what a host has if no owner is configured.
    let machine = facts.machine.as_deref().filter(|machine| machine.owner.is_quit())?;
    let process = facts.process_at(node.address.known()?)?;

    // The inspection may have reported only the installer's unit, and not the unit of each process.
    let unit = machine.unit.known().and_then(Option::as_ref);
    let runs_in_installers_unit =
        !machine.inside && unit.is_some_and(|unit| unit.main_pid == Some(process.pid));
    let unit_name = if runs_in_installers_unit { Some(UNIT) } else { process.unit.as_deref() };
    if let Some(unit) = unit_name {
        let more = if unit == UNIT { String::new() } else { format!(" and unit = \"{unit}\"") };
        return Some((format!("unit {unit}"), format!("owner = \"systemd\"{more}")));
    }

    let short_id_length: usize = 12;
    let by_container = "owner = \"container\", its engine and its name (container = \"NAME\")";
    match &process.container {
        Some(id) => {
            Some((format!("container {}", id.get(..short_id_length).unwrap_or(id)), by_container.to_owned()))
        }
        // If `exec_prefix` leads into a container and the node is process 1 there, the container exists to
        // run the node.
        None if machine.inside && process.pid == 1 => {
            Some(("the container".to_owned(), by_container.to_owned()))
        }
        None => None,
    }
}

/// Returns a problem and its cure if the unit or container would start a node that differs from the
/// configuration, or that would not join this cluster. The problem is worded to follow the name of the unit
/// or container.
fn start_mismatch(cx: &Context<'_>, facts: &HostFacts, status: &OwnerState<'_>) -> Option<(String, String)> {
    if facts.setup.needs_reload {
        return Some((
            "was changed on disk, and systemd still has the old version".to_owned(),
            "run systemctl daemon-reload".to_owned(),
        ));
    }
    let Some(configured_node) = facts.machine.as_deref().and_then(|m| m.described.as_ref()) else {
        let what = "was not compared with the host's configuration".to_owned();
        return Some((what, "inspect the host again".to_owned()));
    };

    let is_dead_end = |address: &Address| has_no_live_member(cx, address);
    let fault = StartLine::fault(status.starts, configured_node, facts.secure, cx.mode.known(), is_dead_end);
    let Some((what, cure)) = fault else {
        let (what, cure) = status.starts?.address_fault(configured_node, &facts.setup)?;
        return Some((what, cure.to_owned()));
    };

    let is_only_join = status
        .starts
        .is_some_and(|line| line.differs(configured_node, facts.secure, cx.mode.known()).is_none());
    let cure = if is_only_join { service::join_cure(cx, facts) } else { cure.to_owned() };
    Some((what, cure))
}

/// Returns the command of a new node's unit or container, unless it is refused, or will be written anew.
pub(super) fn accepted_start_line<'a>(cx: &Context<'_>, facts: &'a HostFacts) -> Option<&'a StartLine> {
    let Fact::Known(Some(status)) = configured_owner(facts)?.status else { return None };
    if facts.script.is_some() || facts.setup.is_unstarted || start_mismatch(cx, facts, &status).is_some() {
        return None;
    }
    status.starts
}

/// Returns `true` if the cluster knows nodes at this address, and none is a member that may be alive.
fn has_no_live_member(cx: &Context<'_>, address: &Address) -> bool {
    let mut nodes = cx.obs.nodes.values().filter(|node| node.address.known() == Some(address)).peekable();
    nodes.peek().is_some() && !nodes.any(|node| node.class == NodeClass::Member && may_be_alive(node))
}

fn may_be_alive(node: &Node) -> bool {
    node.is_live != Fact::Known(false)
}

fn retry_when_owner_changes(host: &HostName, owner: &Owner) -> Retry {
    Retry::WhenFactChanges(format!("{owner} of host {host}"))
}

fn check_owner_exists(host: &HostName, owned: &ConfiguredOwner<'_>, cure: &str) -> Option<Problem> {
    let owner = owned.owner;
    let manager = match owner {
        Owner::Container { .. } => "its engine",
        Owner::Systemd { .. } | Owner::Quit | Owner::Pid => "systemd",
    };
    match &owned.status {
        Fact::Known(Some(_)) => None,
        Fact::Known(None) => Some(Problem::new(format!("host {host} has no {owner}")).cure(cure)),
        Fact::Unknown(why) => {
            Some(Problem::unknown(&format!("the state of {owner} on host {host}"), why).cure(format!(
                "check the owner of host {host} in the configuration, and that {manager} runs there"
            )))
        }
    }
}

pub(super) const PROCESS_OWNER: Check = Check {
    name: "process-owner",
    what: "the unit or container of a node is configured and exists; that of a new node starts it as \
           configured and joins a member; nothing starts a leaving node again",
    source: "systemd, or the engine, starts and stops it by that name",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Round, When::Installed],
    run: check_owners,
    ..Check::DEFAULT
};

/// Checks the units and containers of joining and leaving nodes. That of a new node must exist and start the
/// configured node. That of a leaving node must run exactly that node, and must not be restarted after its
/// stop.
fn check_owners(cx: &Context<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for new in subjects::joining_machines(cx) {
        if !subjects::is_installed_by(cx.request, new.facts) {
            problems.extend(check_joining_owner(cx, new.host, new.facts));
        }
    }

    let stops_nodes = cx.request.options.finish == Finish::Stop && !cx.is_repair();
    if !stops_nodes {
        return problems;
    }

    for node in &cx.leaving {
        let Some(host) = cx.hosts.host_of(node) else { continue };
        match cx.obs.hosts.get(host) {
            Some(Fact::Known(facts)) => problems.extend(check_leaving_process(cx, node, host, facts)),
            // If an owner is configured, the check `stopping-host` reports a host that could not be
            // inspected.
            Some(Fact::Unknown(why)) if may_be_alive(node) && !cx.obs.owned.contains(host) => {
                problems.push(uninspected_host_problem(node, host, why));
            }
            _ => {}
        }
    }

    for (node, host) in means::stopped_by_service(cx) {
        // A node that is down does not need to be stopped, and its unit or container may no longer exist.
        if let Some(Fact::Known(facts)) = cx.obs.hosts.get(host)
            && may_be_alive(node)
        {
            problems.extend(check_leaving_owner(node, host, facts));
        }
    }
    problems
}

fn check_joining_owner(cx: &Context<'_>, host: &HostName, facts: &HostFacts) -> Option<Problem> {
    // Skip deploy.sh hosts: the script rewrites the unit before starting it, and has its own checks.
    if facts.script.is_some() {
        return None;
    }
    let owned = configured_owner(facts)?;
    let owner = owned.owner;

    let problem = if let Fact::Known(Some(status)) = &owned.status {
        let (what, cure) = start_mismatch(cx, facts, status)?;
        Problem::new(format!("{owner} of host {host} {what}")).cure(cure)
    } else {
        check_owner_exists(host, &owned, &create_owner_cure(host, owner))?
    };
    Some(problem.retry(retry_when_owner_changes(host, owner)))
}

fn create_owner_cure(host: &HostName, owner: &Owner) -> String {
    let create = match owner {
        Owner::Container { .. } => {
            "create it with the node's full command line, including --join (docker create or podman create)"
        }
        Owner::Systemd { .. } | Owner::Quit | Owner::Pid => {
            "copy a member's installation with --install, or install KWDB by hand"
        }
    };
    format!("{create}; or correct its name in the configuration of host {host}")
}

fn uninspected_host_problem(node: &Node, host: &HostName, why: &str) -> Problem {
    let what = format!("whether a service would restart node {} on host {host}", node.id.0);
    let cure = format!(
        "fix that error; or empty the node and leave it running (finish: leave-drained); or \
         remove host {host} from the configuration, and make sure yourself that nothing restarts the node"
    );
    Problem::unknown(&what, why).cure(cure).retry(Retry::WhenFactChanges(format!("facts of host {host}")))
}

/// Checks that a leaving node's host has no store of another node, that its process can be found, and that no
/// unit or container which is missing from the configuration would restart it.
fn check_leaving_process(cx: &Context<'_>, node: &Node, host: &HostName, facts: &HostFacts) -> Vec<Problem> {
    let retry_on = |fact: &str| Retry::WhenFactChanges(format!("{fact} of host {host}"));

    for store in &facts.stores {
        if let Some(other) = node_of(cx.obs, store)
            && other.id != node.id
        {
            let message = format!(
                "host {host} does not confirm {}: its store {} is that of {}",
                node.id, store.path, other.id
            );
            let cure = format!("correct how host {host} is reached, or its stores, in the configuration");
            return vec![Problem::new(message).cure(cure).retry(retry_on("store"))];
        }
    }

    let mut problems = Vec::new();
    if let Some(why) = why_process_not_found(facts)
        && may_be_alive(node)
    {
        let message =
            format!("the process of {} is not found on host {host}, so it cannot be stopped: {why}", node.id);
        let cure = format!(
            "correct the stores of host {host} in the configuration, or remove its owner to stop it with \
             kwbase quit"
        );
        problems.push(Problem::new(message).cure(cure).retry(retry_on("processes")));
    }

    if let Some((owner, keys)) = find_undeclared_owner(facts, node) {
        let message = format!(
            "the process of node {} belongs to {owner} of host {host}, but no owner is configured, so the \
             node would be restarted after its stop, at the next boot at the latest",
            node.id.0
        );
        let cure = format!("configure host {host} with {keys}");
        problems.push(Problem::new(message).cure(cure).retry(retry_on("owner")));
    }
    problems
}

/// Checks that the configured unit or container of a leaving node runs that node, and would stay stopped.
fn check_leaving_owner(node: &Node, host: &HostName, facts: &HostFacts) -> Vec<Problem> {
    let Some(owned) = configured_owner(facts) else { return Vec::new() };
    let owner = owned.owner;
    let correct_owner = format!("correct the owner of host {host} in the configuration");
    let Fact::Known(Some(status)) = &owned.status else {
        let missing = check_owner_exists(host, &owned, &correct_owner);
        return Vec::from_iter(missing.map(|problem| problem.retry(retry_when_owner_changes(host, owner))));
    };

    let problem = |message: String| Problem::new(message).retry(retry_when_owner_changes(host, owner));
    let mut problems = Vec::new();
    if let Some(cure) = facts.cure_for_container_without_unit() {
        let message =
            format!("{owner} of host {host} is {}, but Docker has started its container", status.state);
        problems.push(problem(message).cure(cure));
    } else if !status.is_up {
        let message = format!(
            "{owner} of host {host} is {}, but {} is alive, so it does not run there",
            status.state, node.id
        );
        problems.push(problem(message).cure(&correct_owner));
    }

    if let Some(stores) = status.main_pid.and_then(|pid| stores_of_other_node(facts, pid)) {
        let stores = stores.join(",");
        let message = format!("{owner} of host {host} runs another node, that of --store={stores}");
        problems.push(problem(message).cure(&correct_owner));
    }

    if let Some(why) = status.restarted_by {
        let message = format!("something would start {owner} of host {host} again after its stop: {why}");
        problems.push(problem(message).cure("make that change, then plan again"));
    }
    problems
}

pub(super) const PROCESS_OWNER_UNREPORTED: Check = Check {
    name: "process-owner-unreported",
    what: "the caller's own ports report the unit or container of a leaving node",
    source: "unknown is never a pass",
    severities: Severities::for_removals(Severity::Warn),
    repair: InRepair::Skipped,
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_unreported_owners,
    ..Check::DEFAULT
};

/// Finds leaving nodes that run in a unit or container, but whose host `NodeLifecycle::owned` does not list.
/// The operation would then not check that the unit or container has stopped.
fn find_unreported_owners(cx: &Context<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for host in cx.leaving.iter().filter_map(|node| cx.hosts.host_of(node)) {
        let Some(Fact::Known(facts)) = cx.obs.hosts.get(host) else { continue };
        let has_service = facts.machine.as_deref().is_some_and(|machine| machine.owner.is_service());
        if has_service && !cx.obs.owned.contains(host) {
            let message = format!(
                "a unit or a container runs the node of host {host}, but it will not be checked that this \
                 was stopped"
            );
            let cure = "implement NodeLifecycle::owned and looks_on, or NodeLifecycle::wrapped in a wrapper";
            problems.push(Problem::new(message).cure(cure));
        }
    }
    problems
}
