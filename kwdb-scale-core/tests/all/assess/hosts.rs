//! Tests the checks on new hosts, and on the hosts that decommission and stop nodes.

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::ScriptFacts;
use kwdb_scale_core::ports::{Means, StoreContent};
use kwdb_scale_core::topology::Address;

use super::{assert_findings, case};
use crate::support::*;

case! {
    refuses_a_new_host_that_was_not_inspected,
    nodes: 4,
    given: |cluster| {
        cluster.hosts.remove(&host(5));
    },
    request: scale_out(&[5]),
    refused_by: ["host-facts"],
    warned_by: [],
}

case! {
    refuses_an_unreachable_new_host,
    nodes: 4,
    given: |cluster| {
        cluster.hosts.insert(host(5), Fact::unknown("connection refused"));
    },
    request: scale_out(&[5]),
    refused_by: ["host-facts"],
    warned_by: [],
}

case! {
    refuses_a_new_host_whose_store_has_data,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).stores[0].content =
            Fact::Known(StoreContent::InUse(vec!["kwbase.start_mode".into(), "CURRENT".into()]));
    },
    request: scale_out(&[5]),
    refused_by: ["host-store-empty"],
    warned_by: [],
}

case! {
    refuses_a_new_host_whose_store_is_unreadable,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).stores[0].content = Fact::unknown("permission denied");
    },
    request: replace(&[4], &[5]),
    refused_by: ["host-store-empty"],
    warned_by: [],
}

case! {
    refuses_a_new_host_without_stores,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).stores.clear();
    },
    request: scale_out(&[5]),
    refused_by: ["host-store-empty"],
    warned_by: [],
}

case! {
    refuses_a_new_host_with_another_release,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).build = Fact::Known("V3.1.0".into());
    },
    request: scale_out(&[5]),
    refused_by: ["host-version"],
    warned_by: [],
}

case! {
    refuses_a_new_host_without_kwbase,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).build = Fact::unknown("kwbase is not there");
    },
    request: scale_out(&[5]),
    refused_by: ["host-version"],
    warned_by: [],
}

case! {
    refuses_a_new_host_whose_port_is_in_use,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).listening = Fact::Known(vec![address(5)]);
    },
    request: scale_out(&[5]),
    refused_by: ["host-ports-free"],
    warned_by: [],
}

case! {
    refuses_a_new_host_whose_open_ports_are_unknown,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).listening = Fact::unknown("no answer");
    },
    request: scale_out(&[5]),
    refused_by: ["host-ports-free"],
    warned_by: [],
}

case! {
    refuses_a_secure_host_in_an_insecure_cluster,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).secure = true;
    },
    request: scale_out(&[5]),
    refused_by: ["host-secure"],
    warned_by: [],
}

case! {
    warns_about_a_new_host_without_credentials,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(5).can_authenticate = Fact::Known(false);
    },
    request: scale_out(&[5]),
    refused_by: [],
    warned_by: ["host-credentials"],
}

case! {
    warns_about_a_new_host_with_a_loopback_address,
    nodes: 4,
    given: |cluster| {
        cluster.inventory.hosts.get_mut(&host(5)).unwrap().address = Address::new("127.0.0.1:26261");
    },
    request: scale_out(&[5]),
    refused_by: [],
    warned_by: ["host-address"],
}

case! {
    warns_about_a_new_host_at_localhost_in_mixed_case,
    nodes: 4,
    given: |cluster| {
        cluster.inventory.hosts.get_mut(&host(5)).unwrap().address = Address::new("LocalHost:26261");
    },
    request: scale_out(&[5]),
    refused_by: [],
    warned_by: ["host-address"],
}

case! {
    refuses_a_new_host_that_advertises_a_wildcard_address,
    nodes: 4,
    given: |cluster| {
        let entry = cluster.inventory.hosts.get_mut(&host(5)).unwrap();
        entry.address = Address::new("0.0.0.0:26257");
        entry.sql_address = Some(Address::new("[::]:26258"));
    },
    request: scale_out(&[5]),
    refused_by: ["host-advertised"],
    warned_by: [],
}

case! {
    refuses_a_new_host_that_advertises_only_a_port,
    nodes: 4,
    given: |cluster| {
        cluster.inventory.hosts.get_mut(&host(5)).unwrap().address = Address::new(":26257");
    },
    request: replace(&[4], &[5]),
    refused_by: ["host-advertised"],
    warned_by: [],
}

case! {
    accepts_if_only_the_control_host_can_run_decommission,
    nodes: 4,
    given: |cluster| {
        for n in 1..=3 {
            cluster.inventory.hosts.remove(&host(n));
        }
        cluster.inventory.control = Some(host(9));
        cluster.hosts.insert(host(9), cluster.hosts[&host(1)].clone());
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: [],
}

case! {
    refuses_if_no_host_can_run_decommission,
    nodes: 4,
    given: |cluster| {
        // Host 1 cannot log in, host 2 was not inspected, and host 3 is not configured.
        for n in 1..=3 {
            cluster.host_mut(n).can_authenticate = Fact::Known(false);
        }
        cluster.hosts.remove(&host(2));
        cluster.inventory.hosts.remove(&host(3));
    },
    request: scale_in(&[4]),
    refused_by: ["marking-host"],
    warned_by: [],
}

case! {
    accepts_hosts_without_kwbase_if_the_admin_rpc_decommissions,
    nodes: 4,
    given: |cluster| {
        for n in 1..=4 {
            cluster.host_mut(n).build = Fact::unknown("kwbase is not there");
        }
        cluster.hosts.insert(host(2), Fact::unknown("no route to host"));
        cluster.means = Some(admin_rpc());
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: ["hosts-of-members"],
}

case! {
    refuses_hosts_without_kwbase_if_they_decommission_despite_the_admin_rpc,
    nodes: 4,
    given: |cluster| {
        for n in 1..=3 {
            cluster.host_mut(n).build = Fact::unknown("kwbase is not there");
        }
        cluster.means = Some(admin_rpc_with_marks_on_hosts());
    },
    request: scale_in(&[4]),
    refused_by: ["marking-host"],
    warned_by: [],
}

case! {
    refuses_to_stop_a_service_on_a_host_without_kwbase,
    nodes: 4,
    given: |cluster| {
        let leaving = cluster.host_mut(4);
        leaving.by_service = true;
        leaving.build = Fact::unknown("kwbase is not there");
        cluster.means = Some(admin_rpc());
    },
    request: scale_in(&[4]),
    refused_by: ["stopping-host"],
    warned_by: [],
}

case! {
    refuses_to_stop_a_service_on_an_unreachable_host,
    nodes: 4,
    given: |cluster| {
        cluster.hosts.insert(host(4), Fact::unknown("no route to host"));
        cluster.hosts_run_by_service = [host(4)].into();
        cluster.means = Some(admin_rpc());
    },
    request: scale_in(&[4]),
    refused_by: ["stopping-host"],
    warned_by: ["hosts-of-members"],
}

case! {
    refuses_if_it_is_unknown_whether_a_service_restarts_the_leaving_node,
    nodes: 4,
    given: |cluster| {
        cluster.hosts.insert(host(4), Fact::unknown("no route to host"));
        // Only host 3 is known to be run by a service.
        cluster.hosts_run_by_service = [host(3)].into();
    },
    request: scale_in(&[4]),
    refused_by: ["process-owner"],
    warned_by: ["hosts-of-members"],
}

case! {
    refuses_if_deploy_sh_cannot_run_on_the_leaving_host,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(4).script = missing_deploy_sh_for(&address(4));
    },
    request: scale_in(&[4]),
    refused_by: ["script-mark"],
    warned_by: [],
}

case! {
    refuses_if_deploy_sh_would_decommission_other_nodes,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(4).script = usable_deploy_sh_for(&address(3));
    },
    request: scale_in(&[4]),
    refused_by: ["script-mark"],
    warned_by: [],
}

case! {
    ignores_an_unusable_deploy_sh_if_the_admin_rpc_decommissions,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(4).script = missing_deploy_sh_for(&address(4));
        cluster.means = Some(admin_rpc());
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: [],
}

case! {
    accepts_if_deploy_sh_decommissions_only_its_own_node,
    nodes: 4,
    given: |cluster| {
        cluster.host_mut(4).script = usable_deploy_sh_for(&address(4));
    },
    request: scale_in(&[4]),
    refused_by: [],
    warned_by: [],
}

fn usable_deploy_sh_for(address: &Address) -> Option<Fact<ScriptFacts>> {
    deploy_sh(&[], address)
}

fn missing_deploy_sh_for(address: &Address) -> Option<Fact<ScriptFacts>> {
    deploy_sh(&["no deploy.sh"], address)
}

/// Returns a `deploy.sh` that acts on the node at `address`. `unusable` has the reasons why it cannot run.
fn deploy_sh(unusable: &[&str], address: &Address) -> Option<Fact<ScriptFacts>> {
    let unusable = unusable.iter().map(ToString::to_string).collect();
    let address = Some(address.host().to_owned());
    Some(Fact::Known(ScriptFacts {
        unusable,
        unfit: vec![],
        archive: None,
        archive_fault: None,
        archive_authority: None,
        address,
    }))
}

fn admin_rpc() -> Means {
    Means::AdminRpc { why: "node 1 takes it".into(), marks_on_hosts: false }
}

fn admin_rpc_with_marks_on_hosts() -> Means {
    Means::AdminRpc { why: "node 1 takes it".into(), marks_on_hosts: true }
}

/// The observation's `means` has the choice between the admin RPC and `kwbase` commands, and its reason. To
/// mark a node is to begin its decommission.
#[test]
fn a_note_says_whether_the_admin_rpc_or_commands_are_used() {
    let mut cluster = Cluster::new(4);
    let means_message = |cluster: &Cluster, operation| {
        let findings = cluster.assess(operation).findings;
        findings.into_iter().find(|f| f.check == "means").map(|f| f.message)
    };

    // There is no finding until the observation says whether the RPC or commands are used.
    assert_eq!(means_message(&cluster, scale_in(&[4])), None);

    // `marks_on_hosts` makes an exception for marking, which `deploy.sh` must do by a command.
    cluster.means = Some(Means::AdminRpc { why: "it is available".into(), marks_on_hosts: true });
    let text = "nodes are marked and counted by the admin RPC (it is available; marks by commands on hosts)";
    assert_eq!(means_message(&cluster, scale_in(&[4])).as_deref(), Some(text));
    let text = "new nodes report their readiness through the admin RPC (it is available)";
    assert_eq!(means_message(&cluster, scale_out(&[5])).as_deref(), Some(text));

    cluster.means = Some(Means::CommandLine { why: "as asked".into(), refused: None });
    let text = "nodes are marked and counted by the command line (as asked)";
    assert_eq!(means_message(&cluster, scale_in(&[4])).as_deref(), Some(text));
    let text = "whether new nodes are ready is judged by SQL (as asked)";
    assert_eq!(means_message(&cluster, scale_out(&[5])).as_deref(), Some(text));
}

#[test]
fn a_note_names_the_nodes_that_deploy_sh_marks_or_a_service_manager_stops() {
    let mut cluster = Cluster::new(4);
    cluster.means = Some(admin_rpc_with_marks_on_hosts());
    // Host h4 has KWDB's script `deploy.sh`, and a service manager runs its node.
    cluster.host_mut(4).script = usable_deploy_sh_for(&address(4));
    cluster.hosts_run_by_service = [host(4)].into();

    let evidence: Vec<String> = cluster
        .assess(scale_in(&[4]))
        .findings
        .into_iter()
        .filter(|f| f.check == "means")
        .flat_map(|f| f.evidence)
        .collect();

    let marked = "node 4 is marked by deploy.sh decommission on host h4";
    let stopped = "node 4 is stopped through its service manager on host h4";
    assert_eq!(evidence, [marked, stopped]);
}
