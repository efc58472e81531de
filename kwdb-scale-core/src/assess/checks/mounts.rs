//! Checks that the directories of a new node are on the intended file systems.

use super::Problem;
use super::machine::member_machines;
use super::subjects::joining_machines;
use crate::assess::Context;
use crate::host_facts::{DirectoryUse, Machine};

/// Returns the first store that is on the root file system, or `Some(None)` if there is none. Returns `None`
/// if the file system of a store is unknown.
fn store_on_root(machine: &Machine) -> Option<Option<&str>> {
    let mut on_root = None;
    for store in machine.file_systems.iter().filter(|system| system.purpose == DirectoryUse::Store) {
        let space = store.space.known()?;
        if space.mount == "/" && on_root.is_none() {
            on_root = Some(store.directory.as_str());
        }
    }
    Some(on_root)
}

pub(super) fn check_mounted(cx: &Context<'_>) -> Vec<Problem> {
    let members =
        Vec::from_iter(member_machines(cx).into_iter().filter_map(|(_, machine)| store_on_root(machine)));
    let have_own_disks = !members.is_empty() && members.iter().all(Option::is_none);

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

        if have_own_disks
            && unmounted.is_empty()
            && let Some(Some(store)) = store_on_root(new.machine)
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
