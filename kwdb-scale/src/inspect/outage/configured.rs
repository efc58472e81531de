//! The start commands of nodes that no unit or container runs.

use kwdb_scale_core::kwbase::KwbaseHost;
use kwdb_scale_core::observation::sighting::Sighting;
use kwdb_scale_core::topology::StartMode;

use super::OutageHost;
use crate::history::History;
use crate::spec::Resolved;
use crate::text;

/// Gives each stopped member that has no start command the one that the configuration describes.
pub(super) fn add_start_commands(hosts: &mut [OutageHost], spec: &Resolved, own: &History) {
    let members = hosts.iter().filter(|host| is_member(host));
    let members = Vec::from_iter(members.map(|host| host.address.clone()));
    // A guess does no harm, because KWDB refuses to start a store in another mode than its first.
    let mode =
        own.operations().next().map_or(&StartMode::MultiReplica, |past| &past.ledger().plan.start_mode);

    for host in hosts {
        if !is_member(host) || host.sighting == Sighting::Running || host.start_command.is_some() {
            continue;
        }

        let configured = spec.hosts.iter().find(|configured| host.host.as_ref() == Some(&configured.name));
        let Some(configured) = configured.filter(|configured| describes_process(spec, configured)) else {
            continue;
        };
        host.start_command = text::start_command(configured, mode, &members, host.installed);
    }
}

/// Only a store that was seen counts, because a node that starts without its store joins as a new one.
fn is_member(host: &OutageHost) -> bool {
    let has_store = matches!(
        host.sighting,
        Sighting::Running | Sighting::Stopped | Sighting::DiskFull | Sighting::DiskReadOnly
    );
    has_store && host.given_up.is_none()
}

/// An entry that only says how to reach a host may lack the flags that its node was started with.
fn describes_process(spec: &Resolved, host: &KwbaseHost) -> bool {
    let says_how_it_runs = host.pid_file.is_some() || spec.hosts_with_explicit_owner.contains(&host.name);
    says_how_it_runs && !host.owner.is_service()
}
