//! Checks that a new node survives a logout and a reboot, and that the members can find each other afterwards.

use super::Problem;
use super::subjects::{is_installed_by, machines};
use crate::assess::{Context, Retry};
use crate::fact::Fact;
use crate::host_facts::{HostFacts, Owner, StoreContent, UNIT, Unit};
use crate::logout::Logout;
use crate::observation::{HostMap, Node, Observation};
use crate::topology::{Address, HostName, NodeClass};
use crate::version::Version;

/// Maximum number of `--join` addresses that KWDB's manual recommends.
const JOIN_LIST: usize = 5;

/// Returns the unit that runs the node of a host.
pub(super) fn running_unit(facts: &HostFacts) -> Option<&Unit> {
    let machine = facts.machine.as_deref()?;
    let unit = machine.unit.known()?.as_ref().filter(|unit| unit.is_up())?;
    let mut processes = machine.processes.known().into_iter().flatten();
    let is_main = processes.any(|process| Some(process.pid) == unit.main_pid && facts.runs_as(process));
    (matches!(machine.owner, Owner::Systemd { .. }) || is_main).then_some(unit)
}

/// Returns the hosts of the live members, with the units that run their nodes.
fn member_units<'a>(hosts: &HostMap<'a>) -> impl Iterator<Item = (&'a HostName, &'a Unit)> {
    let obs = hosts.observation;
    obs.of_class(NodeClass::Member).filter_map(move |node| {
        let (host, facts) = obs.hosts.get_key_value(hosts.host_of(node)?)?;
        Some((host, running_unit(facts.known()?)?))
    })
}

fn is_enabled(unit: &Unit) -> bool {
    unit.enabled == "enabled"
}

/// Returns `true` if the plan enables the unit of the new node on `host`, which it does if a member's unit is
/// enabled.
pub(crate) fn enables_unit(hosts: &HostMap<'_>, host: &HostName) -> bool {
    let machine = hosts.observation.hosts.get(host).and_then(|facts| facts.known()?.machine.as_deref());
    machine.is_some_and(|machine| matches!(machine.owner, Owner::Systemd { .. }))
        && member_units(hosts).any(|(_, unit)| is_enabled(unit))
}

pub(super) fn unit_disabled(cx: &Context<'_>) -> Vec<Problem> {
    let members: Vec<(&HostName, &Unit)> = member_units(&cx.hosts).collect();
    if members.iter().any(|(_, unit)| is_enabled(unit)) {
        return Vec::new();
    }
    if !members.is_empty() {
        let hosts: Vec<&str> = members.iter().map(|(host, _)| host.as_str()).collect();
        let cure = format!(
            "run systemctl enable for the unit on {}, and plan again to have new units enabled too",
            hosts.join(", ")
        );
        return vec![
            Problem::new("no member's unit is enabled, so the cluster does not survive a reboot").cure(cure),
        ];
    }
    let is_disabled = |unit: &Option<Unit>| unit.as_ref().is_some_and(|unit| unit.enabled == "disabled");
    let disabled = machines(cx)
        .into_iter()
        .filter(|new| new.facts.by_service && new.machine.unit.known().is_some_and(is_disabled));
    let problem = |host| {
        Problem::new(format!("the unit that starts the node of host {host} is disabled, so the node would not start after a reboot"))
            .cure("systemctl enable it there, unless that is wanted")
    };
    disabled.map(|new| problem(new.host)).collect()
}

/// Finds new nodes that no service manager would run, although units run the members.
pub(super) fn owner(cx: &Context<'_>) -> Vec<Problem> {
    let (Some(config), Some((member, _))) = (cx.configuration(), member_units(&cx.hosts).next()) else {
        return Vec::new();
    };
    let problem = |host: &HostName| {
        let configured = config.hosts.get(host)?;
        Some(match &configured.start_command {
            None => Problem::new(format!("a unit runs the node of host {member}, but host {host} has no owner")).cure(format!(
                "set owner = \"systemd\" for host {host}, and add --install if KWDB is not installed there; or set owner = \"quit\" \
                 to run its node without a unit"
            )),
            Some(command) => {
                Problem::new(format!("no unit runs the node of host {host}, so it will not come back after a reboot"))
                    .cure(format!("start it then with: {command}"))
                    .warn_if(true)
            }
        })
    };
    machines(cx)
        .iter()
        .filter(|new| !new.facts.by_service && !is_installed_by(cx.request, new.facts))
        .filter_map(|new| problem(new.host))
        .collect()
}

pub(super) fn logout(cx: &Context<'_>) -> Vec<Problem> {
    let ours = machines(cx).into_iter().filter(|new| !new.facts.by_service && !new.machine.inside);
    let problem = |host, user: &Fact<String>| {
        Problem::new(format!("host {host} ends the processes of {user} at logout (KillUserProcesses=yes), and would end the node"))
            .cure(format!("set owner = \"systemd\" for the host, or run loginctl enable-linger {user} there"))
            .inspect(host)
    };
    ours.filter(|new| new.facts.setup.logout == Logout::Killed)
        .map(|new| problem(new.host, &new.machine.user))
        .collect()
}

/// Returns `true` if nodes mount their compressed time-series data, with `sudo` unless they run as root.
///
/// Releases before V3.0.0 empty the directory of a segment first, so its rows are unreadable if the mount fails
/// (kwdbts2/mmap/src/utils/compress_utils.cpp).
pub(super) fn mounts_segments(obs: &Observation) -> bool {
    obs.version().known().is_some_and(|version| *version < Version::new(3, 0, 0))
}

/// Before V3.0.0, checks that the login user can run `sudo mount`. A node that no service manager starts runs
/// as that user.
pub(super) fn may_mount(cx: &Context<'_>) -> Vec<Problem> {
    if !mounts_segments(cx.obs) {
        return Vec::new();
    }
    let ours = machines(cx).into_iter().filter(|new| !new.facts.by_service && !new.machine.inside);
    let problems = ours.filter(|new| new.machine.sudo != Fact::Known(true)).map(|new| {
        let (host, user) = (new.host, &new.machine.user);
        let problem = match new.machine.sudo.why_unknown() {
            Some(why) => Problem::unknown(&format!("whether {user} can use sudo on host {host}"), why),
            None => Problem::new(format!("{user} cannot use sudo without a password on host {host}")),
        };
        problem
            .evidence([
                "before V3.0.0, a node reads compressed time-series data only through sudo mount".to_owned()
            ])
            .cure("allow that user sudo without a password, as KWDB's installer does")
            .inspect(host)
            .warn_if(!cx.has_series)
    });
    problems.collect()
}

/// Finds new nodes that would run as root on a store that another user owns. That user could not use the
/// files afterwards.
pub(super) fn store_owner(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for new in machines(cx).into_iter().filter(|new| !new.facts.by_service && !new.machine.inside) {
        if new.machine.user.known().is_none_or(|user| user != "root") {
            continue;
        }
        for store in
            new.facts.stores.iter().filter(|store| store.content != Fact::Known(StoreContent::Absent))
        {
            let directory =
                new.machine.writable.iter().find(|w| w.directory == store.path.trim_end_matches('/'));
            let Some(owner) =
                directory.and_then(|w| Some(&w.rights.as_ref()?.owner)).filter(|owner| *owner != "root")
            else {
                continue;
            };
            found.push(
                Problem::new(format!(
                    "the node on host {} would run as root, but {} belongs to {owner}",
                    new.host, store.path
                ))
                .cure(format!("set owner = \"systemd\" or sudo = \"{owner}\" for the host"))
                .inspect(new.host),
            );
        }
    }
    found
}

pub(super) fn broken_unit(cx: &Context<'_>) -> Vec<Problem> {
    let broken = machines(cx).into_iter().filter(|new| new.facts.by_service && new.facts.setup.lacks_sysctl);
    let problem = |host, unit: &str| {
        Problem::new(format!("{unit} of host {host} cannot start: its ExecStartPre runs sudo without a program"))
            .evidence([format!("KWDB's installer writes that into {UNIT} if sysctl is not on its PATH")])
            .cure("write ExecStartPre=+/usr/sbin/sysctl -w vm.max_map_count=10000000 instead, and run systemctl daemon-reload")
            .retry(Retry::WhenFactChanges(format!("{unit} of host {host}")))
    };
    broken.map(|new| problem(new.host, new.machine.unit_name())).collect()
}

/// Finds members whose `--join` names only nodes that leave or have left.
pub(super) fn join_lists(cx: &Context<'_>) -> Vec<Problem> {
    let new = cx.change.add.iter().filter_map(|host| Some(&cx.request.inventory.hosts.get(host)?.address));
    let after: Vec<&Address> = cx.staying.iter().filter_map(|node| node.address.known()).chain(new).collect();
    let has_left = |address: &Address| {
        !after.contains(&address) && cx.obs.nodes.values().any(|n| n.address.known() == Some(address))
    };
    let stale = |node: &&Node| {
        let host = cx.hosts.host_of(node)?;
        let facts = cx.obs.hosts.get(host)?.known()?;
        let join = &running_unit(facts)?.starts.as_ref()?.join;
        let files = match facts.setup.join_files.as_slice() {
            [] => facts.machine.as_deref()?.unit_name().to_owned(),
            files => files.join(" and "),
        };
        (!join.is_empty() && join.iter().all(has_left)).then(|| format!("{files} on host {host}"))
    };
    let places: Vec<String> = cx.staying.iter().filter_map(stale).collect();
    if places.is_empty() {
        return Vec::new();
    }
    let list: Vec<&str> = after.iter().take(JOIN_LIST).map(|address| address.as_str()).collect();
    vec![Problem::new("after the change, the --join of some members names no member").cure(format!(
        "write --join={} in {}, and run systemctl daemon-reload there; no restart is needed",
        list.join(","),
        places.join(", ")
    ))]
}
