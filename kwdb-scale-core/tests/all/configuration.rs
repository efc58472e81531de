//! The checks of the caller's configuration.

use kwdb_scale_core::assess::details::{ConfiguredHost, Details};
use kwdb_scale_core::assess::{Severity, check_configuration};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::InventoryHost;
use kwdb_scale_core::rows::StartFlagsRow;
use kwdb_scale_core::topology::{Address, NodeId};

use crate::support::{Cluster, assess_declared, checks_with, host, scale_in};

const TWO_NODES: [&str; 2] = ["10.0.0.1:1", "10.0.0.2:1"];

#[derive(Clone, Copy, PartialEq)]
enum Access {
    Local,
    Remote,
}

/// The addresses in a scale-in of node 1.
struct Addresses<'a> {
    host_h: &'a str,
    /// What the nodes advertise, beginning with node 1.
    nodes: &'a [&'a str],
    other_hosts: &'a [&'a str],
}

/// Configures only host h. Nodes 1 and 2 advertise [`TWO_NODES`].
fn host_h_at(address: &str) -> Addresses<'_> {
    Addresses { host_h: address, nodes: &TWO_NODES, other_hosts: &[] }
}

/// Returns the `host-alias` findings for a scale-in of node 1. `access` is that of host h.
fn alias_findings(addresses: Addresses<'_>, access: Access) -> Vec<String> {
    let Addresses { host_h, nodes, other_hosts } = addresses;
    let mut cluster = Cluster::new(3);
    for (id, at) in (1..).zip(nodes) {
        cluster.node_row(id).address = Some(Address::new(*at));
    }

    let mut request = cluster.request(scale_in(&[1]));
    let host = |at: &str| InventoryHost { address: Address::new(at), sql_address: None, brpc_address: None };
    request.inventory.hosts =
        other_hosts.iter().map(|at| ((*at).into(), host(at))).chain([("h".into(), host(host_h))]).collect();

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
    assert_eq!(alias_findings(host_h_at("db1:1"), Access::Remote), [expected]);

    let node_uses_name = Addresses { host_h: "10.0.0.1:1", nodes: &["db1:1"], other_hosts: &[] };
    let found = alias_findings(node_uses_name, Access::Remote).concat();
    assert!(found.ends_with("is another name of node 1 (db1:1)"));
}

/// Node 1 has the address 10.0.0.1:1, and the name db1 resolves to its IP address.
#[test]
fn another_port_another_ip_or_an_unresolved_name_is_no_alias_of_a_node() {
    for other in ["db1:2", "10.0.0.3:1", "nameless:1"] {
        assert_eq!(alias_findings(host_h_at(other), Access::Remote), [""; 0], "{other}");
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
    assert_eq!(alias_findings(host_h_at("pool:1"), Access::Remote), expected);
}

/// Host h is configured as `localhost:1`, and the leaving node 1 advertises `127.0.0.1:1`. They are certainly
/// the same only if h is this machine.
#[test]
fn a_loopback_address_identifies_a_node_only_on_the_local_machine() {
    let loopback = || Addresses { host_h: "localhost:1", nodes: &["127.0.0.1:1"], other_hosts: &[] };
    let local = alias_findings(loopback(), Access::Local).concat();
    assert!(local.contains("which is another name of node 1"));
    let remote = alias_findings(loopback(), Access::Remote).concat();
    assert!(remote.contains("which may be another name of node 1"));
}

/// Host h is remote, but its name, bastion, resolves to a loopback address. So it may run any node that no
/// other host is configured for. That is refused if the leaving node is among those, and is a warning
/// otherwise.
#[test]
fn a_remote_host_at_a_loopback_address_may_be_any_node_without_a_host() {
    let [leaving_node, remaining_node] = TWO_NODES;
    let findings_if_other_hosts_run = |other_hosts: &[&str]| {
        let addresses = Addresses { host_h: "bastion:1", nodes: &TWO_NODES, other_hosts };
        alias_findings(addresses, Access::Remote).concat()
    };

    let may_be_leaving = findings_if_other_hosts_run(&[remaining_node]);
    assert!(may_be_leaving.starts_with("refused: "), "{may_be_leaving}");

    let may_be_remaining = findings_if_other_hosts_run(&[leaving_node]);
    let warning = "warning: host h has the address bastion:1, which may be that of a member";
    assert!(may_be_remaining.starts_with(warning));

    assert_eq!(findings_if_other_hosts_run(&[leaving_node, remaining_node]), "", "each node has its host");
}

#[test]
fn a_client_certificate_that_expires_within_a_week_is_a_warning() {
    let cluster = Cluster::new(4);
    let warns_with_days_left = |days: i64| {
        let expiry = cluster.now + jiff::SignedDuration::from_hours(24 * days);
        let mut details = Details::default();
        details.configuration.client_certificates.insert("root".into(), expiry);

        let observation = cluster.observe();
        let request = cluster.request(scale_in(&[4]));
        let found = assess_declared(&observation, &details, &request, &Policy::default());
        checks_with(&found, Severity::Warn).contains(&"client-certificate-end".to_owned())
    };

    assert!(warns_with_days_left(6));
    assert!(!warns_with_days_left(8));
}

#[test]
fn empty_member_that_listens_on_another_port_than_it_advertises_is_named() {
    let mut cluster = Cluster::new(4);
    let is_named = |cluster: &Cluster, listen_port: Option<u16>| {
        let mut configured = ConfiguredHost::default();
        configured.listen_address = Some(Address::new(":46257"));
        let mut reported = StartFlagsRow::new(NodeId(4), Fact::unknown("not needed"));
        reported.listen_port = listen_port;
        let mut details = Details::default();
        details.configuration.hosts.insert(host(4), configured);
        details.queried.start_flags = Fact::Known(vec![reported]);

        let mut observation = cluster.observe();
        observation.hosts.clear();
        let found = check_configuration(&observation, &details, &cluster.request(scale_in(&[4])));
        found.iter().any(|finding| finding.check == "members-reached")
    };
    assert!(!is_named(&cluster, Some(36257)), "its replicas prove that the port is forwarded");

    cluster.empty(4);
    assert!(is_named(&cluster, Some(36257)));
    assert!(!is_named(&cluster, Some(26257)));
    assert!(!is_named(&cluster, None), "the configuration is no evidence");
}

#[test]
fn leaving_node_whose_host_is_not_configured_is_reported() {
    let cluster = Cluster::new(4);
    let mut request = cluster.request(scale_in(&[4]));
    request.inventory.hosts.remove(&host(4));

    let findings = check_configuration(&cluster.observe(), &Details::default(), &request);
    assert!(findings.iter().any(|finding| finding.check == "host-undescribed"), "{findings:?}");
}
