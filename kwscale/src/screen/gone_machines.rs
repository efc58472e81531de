//! The warning about machines that were removed with `--gone`, and must never start again.

use kwdb_scale::parts::{CONTAINER, Ledger};
use kwdb_scale::{Cluster, End, HostName, Plan};

use crate::terminal::Ui;

/// Lists the service and the stores that `cluster.toml` configures for each host that the plan removes with
/// `--gone`.
pub(crate) fn describe_gone_machines(cluster: &Cluster, plan: &Plan) -> Vec<String> {
    let hosts = plan.gone().into_iter().filter_map(|node| plan.leaving(node)?.host.clone());

    // A host that joins again runs its new node with the same service and paths.
    let hosts = hosts.filter(|host| !plan.change.add.contains(host));
    hosts.filter_map(|name| describe_services_and_stores(cluster, &name)).collect()
}

/// Names the service, the container and the stores of a host's node. Returns `None` for an unknown host.
fn describe_services_and_stores(cluster: &Cluster, name: &HostName) -> Option<String> {
    let host = cluster.hosts().iter().find(|host| host.name == *name)?;
    let uses_deploy_script =
        cluster.deploy_script().is_some_and(|(_, hosts)| hosts.iter().any(|host| host.name == *name));

    let mut what = match &host.owner {
        _ if uses_deploy_script => vec!["unit kaiwudb".to_owned()],
        owner if owner.is_service() => vec![owner.to_string()],
        _ => Vec::new(),
    };
    // Docker restarts the installer's container without its unit.
    if host.has_program_in_image() {
        what.push(format!("container {CONTAINER}"));
    }
    what.extend(host.stores.iter().map(|store| format!("store {}", store.path)));
    Some(format!("the old node on host {name} has: {}", what.join(", ")))
}

/// After a successful removal with `--gone`, names the services and stores that must never be started again.
pub(crate) fn warn_never_start_again(ui: &Ui, ledger: &Ledger, machines: &[String]) {
    if matches!(ledger.ended, Some(End::Done(_))) {
        for line in machines {
            ui.say(line);
        }
    }
}
