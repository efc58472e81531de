//! The checks of the caller's configuration.

use kwdb_scale_core::assess::{Severity, check_configuration};
use kwdb_scale_core::details::{ConfiguredHost, Details};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::InventoryHost;
use kwdb_scale_core::topology::Address;

use crate::support::{Cluster, assess_declared, checks_with, scale_in};

const TWO_NODES: [&str; 2] = ["10.0.0.1:1", "10.0.0.2:1"];

/// Where the commands for a host run.
#[derive(Clone, Copy, PartialEq)]
enum Access {
    Local,
    Remote,
}

/// Returns the `host-alias` findings for a scale-in of node 1. Host h is configured at `address`, other hosts
/// at `others`, and the nodes advertise `nodes`.
fn alias_findings(address: &str, access: Access, nodes: &[&str], others: &[&str]) -> Vec<String> {
    let mut cluster = Cluster::new(3);
    for (id, at) in (1..).zip(nodes) {
        cluster.node_row(id).address = Some(Address::new(*at));
    }

    let mut request = cluster.request(scale_in(&[1]));
    let host = |at: &str| InventoryHost { address: Address::new(at), sql_address: None, brpc_address: None };
    request.inventory.hosts =
        others.iter().map(|at| ((*at).into(), host(at))).chain([("h".into(), host(address))]).collect();

    let mut configured = ConfiguredHost::default();
    configured.is_local = access == Access::Local;
    let mut details = Details::default();
    details.configuration.hosts.insert("h".into(), configured);

    let names = [
        ("localhost", "127.0.0.1 ::1"),
        ("db1", "10.0.0.1"),
        ("pool", "10.0.0.1 10.0.0.2"),
        ("bastion", "127.0.1.1"),
    ];
    let resolved =
        names.map(|(name, ips)| (name.to_owned(), ips.split(' ').map(|ip| ip.parse().unwrap()).collect()));
    details.configuration.resolved = resolved.into();

    // This call only asserts that no check reads an input that it does not declare.
    assess_declared(&cluster.observe(), &details, &request, &Policy::default());
    let found = check_configuration(&cluster.observe(), &details, &request);
    found
        .iter()
        .filter(|f| f.check == "host-alias")
        .map(|f| format!("{}: {}", f.severity, f.message))
        .collect()
}

/// The name db1 resolves to 10.0.0.1, the address of the leaving node 1. It does not matter whether the host
/// or the node uses the name.
#[test]
fn refuses_a_host_whose_name_resolves_to_the_leaving_node() {
    let expected = "refused: host h has the address db1:1, which is another name of node 1 (10.0.0.1:1)";
    assert_eq!(alias_findings("db1:1", Access::Remote, &TWO_NODES, &[]), [expected]);
    assert!(
        alias_findings("10.0.0.1:1", Access::Remote, &["db1:1"], &[])
            .concat()
            .ends_with("is another name of node 1 (db1:1)")
    );

    // Another port, another IP address, and a name that does not resolve are no aliases.
    for other in ["db1:2", "10.0.0.3:1", "nameless:1"] {
        assert_eq!(alias_findings(other, Access::Remote, &TWO_NODES, &[]), [""; 0], "{other}");
    }
}

/// The name pool resolves to the addresses of both the leaving node 1 and the remaining node 2.
#[test]
fn a_name_with_several_ips_is_refused_for_a_leaving_node_and_warns_for_others() {
    let expected = [("refused", 1), ("warning", 2)].map(|(severity, id)| {
        format!(
            "{severity}: host h has the address pool:1, which may be another name of node {id} (10.0.0.{id}:1): a name has several \
             IP addresses"
        )
    });
    assert_eq!(alias_findings("pool:1", Access::Remote, &TWO_NODES, &[]), expected);
}

/// Host h is configured as `localhost:1`, and the leaving node 1 advertises `127.0.0.1:1`. They are certainly
/// the same only if h is this machine. `alias_findings` takes the address of h, how h is reached, the
/// addresses of the nodes, and those of the other hosts.
#[test]
fn a_loopback_address_identifies_a_node_only_on_the_local_machine() {
    let node_addresses = ["127.0.0.1:1"];
    assert!(
        alias_findings("localhost:1", Access::Local, &node_addresses, &[])
            .concat()
            .contains("which is another name of node 1")
    );
    assert!(
        alias_findings("localhost:1", Access::Remote, &node_addresses, &[])
            .concat()
            .contains("which may be another name of node 1")
    );

    // The name bastion resolves to a loopback address, so it may be any node that has no other host. That is
    // refused if it may be the leaving node 1, and is a warning if it may only be node 2.
    let findings_with_hosts_at =
        |others: &[&str]| alias_findings("bastion:1", Access::Remote, &TWO_NODES, others).concat();
    assert!(
        findings_with_hosts_at(&TWO_NODES[1..]).starts_with("refused: "),
        "the host of node 1 may have an owner"
    );
    assert!(
        findings_with_hosts_at(&TWO_NODES[..1])
            .starts_with("warning: host h has the address bastion:1, which may be that of a member")
    );
    assert_eq!(findings_with_hosts_at(&TWO_NODES), "", "each node has its host");
}

#[test]
fn a_client_certificate_that_expires_within_a_week_is_a_warning() {
    let cluster = Cluster::new(4);
    for (days, warns) in [(6, true), (8, false)] {
        let mut details = Details::default();
        details
            .configuration
            .client_certificates
            .insert("root".into(), cluster.now + jiff::SignedDuration::from_hours(24 * days));

        let found = assess_declared(
            &cluster.observe(),
            &details,
            &cluster.request(scale_in(&[4])),
            &Policy::default(),
        );
        assert_eq!(
            checks_with(&found, Severity::Warn).contains(&"client-certificate-end".to_owned()),
            warns,
            "{days} days"
        );
    }
}
