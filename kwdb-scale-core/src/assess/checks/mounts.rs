//! Checks that the directories of a new node are on the intended file systems.

use super::machine::member_machines;
use super::subjects::joining_machines;
use super::{Cause, Check, InRepair, Input, Problem, Severities, When};
use crate::assess::{Context, Severity};
use crate::host_facts::{DirectoryUse, Machine};

fn stores_on_root(machine: &Machine) -> Option<Vec<&str>> {
    let mut on_root = Vec::new();
    for store in machine.file_systems.iter().filter(|system| system.purpose == DirectoryUse::Store) {
        let space = store.space.known()?;
        if space.mount == "/" {
            on_root.push(store.directory.as_str());
        }
    }
    Some(on_root)
}

pub(super) const HOST_DISK_MOUNTED: Check = Check {
    name: "host-disk-mounted",
    what: "no data disk of a new host is in `/etc/fstab` but not mounted; a warning if only the new \
           store is on the root file system",
    source: "a later mount hides the store",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::DataLoss),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_mounted,
    ..Check::DEFAULT
};

/// Finds new hosts whose data disk is not mounted, judging by /etc/fstab or by what the members have.
fn check_mounted(cx: &Context<'_>) -> Vec<Problem> {
    let root_stores_by_member =
        Vec::from_iter(member_machines(cx).into_iter().filter_map(|(_, machine)| stores_on_root(machine)));
    let members_have_data_disks =
        !root_stores_by_member.is_empty() && root_stores_by_member.iter().all(Vec::is_empty);

    let mut found = Vec::new();
    for new in joining_machines(cx) {
        let host = new.host;
        let unmounted = &new.facts.setup.unmounted;
        for point in unmounted {
            let message = format!(
                "{point} of host {host} is in /etc/fstab but not mounted, so the next boot would hide \
                 the node's data"
            );
            found.push(Problem::new(message).cure("mount it, or correct /etc/fstab").inspect(host));
        }

        if members_have_data_disks
            && unmounted.is_empty()
            && let Some(on_root) = stores_on_root(new.machine)
            && let Some(store) = on_root.first()
        {
            let message = format!(
                "store {store} of host {host} is on the root file system, unlike the stores of the \
                 members"
            );
            found.push(Problem::new(message).cure("mount its data disk, if it has one").warn_if(true));
        }
    }
    found
}
