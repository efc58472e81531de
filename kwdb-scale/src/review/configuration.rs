//! Passes the configuration to the checks that compare it with the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures_util::future::join_all;
use kwdb_scale_core::assess::details::{Configuration, ConfiguredHost};
use kwdb_scale_core::kwbase::KwbaseHost;
use kwdb_scale_core::observation::{HostMap, Observation};
use kwdb_scale_core::request::Inventory;
use kwdb_scale_core::topology::{Address, NodeClass, StartMode};

use crate::access::network::resolve;
use crate::cluster::Cluster;
use crate::spec::Resolved;
use crate::text;

impl Cluster {
    /// Returns the configuration in the form that the checks use, with its DNS names resolved. It is empty
    /// for a simulation.
    pub(crate) async fn configuration(&self, observation: &Observation) -> Configuration {
        let mut config = Configuration::default();
        let Some(real) = self.0.access.real() else { return config };
        let spec = &real.resolved;

        config.accepted_release = spec.accepted_release;
        config.has_id = spec.id.is_some();
        config.doubts.clone_from(&spec.doubts);
        // With a shared store, the folder has neither the lock nor new journals.
        if self.store().is_none() {
            config.neighbours = self.other_clusters_in_folder().await;
        }
        self.0.ownership.evidence().add_doubts(&mut config, observation);
        if real.ignores_credentials() {
            let message = "the given credentials are not used, because the configuration has secure = false";
            config
                .doubts
                .push((message.to_owned(), "use ClusterSpec::secure, or give no credentials".to_owned()));
        }
        config.missing_hooks.extend(spec.hooks.iter().flat_map(|hooks| hooks.missing()));
        config.client_certificates = real
            .client_certificates()
            .map(|cert| (cert.common_name.unwrap_or(cert.subject), cert.not_after))
            .collect();
        for host in &spec.hosts {
            config.hosts.insert(host.name.clone(), configured_host(host, spec, observation));
        }
        if spec.has_explicit_seeds {
            config.seeds.clone_from(&spec.seeds);
        }

        let inventory = self.inventory();
        // DNS is needed only to match explicit seeds, or hosts without a known node, with the nodes'
        // addresses.
        if spec.has_explicit_seeds || HostMap::new(observation, &inventory).free_hosts().next().is_some() {
            config.resolved = resolve_all_names(&inventory, observation, &config.seeds).await;
        }
        config
    }
}

/// Returns what the checks need to know of a host's configuration. That includes the start command only if
/// the configuration says explicitly that no service manager starts the node.
fn configured_host(host: &KwbaseHost, spec: &Resolved, observation: &Observation) -> ConfiguredHost {
    let mut configured = ConfiguredHost::default();
    configured.is_local = spec.is_local(&host.name);
    configured.uses_deploy_script = spec.deploy.iter().any(|deploy| deploy.name == host.name);
    configured.sql_listen_address = host.sql_addr.clone().or_else(|| host.listen_addr.clone());
    configured.listen_address.clone_from(&host.listen_addr);
    configured.stores = host.stores.iter().map(|store| store.path.clone()).collect();
    configured.ts_stores.clone_from(&host.ts_store);
    configured.has_spaced_flag = host.extra_flags.iter().any(|flag| has_space_in_name(flag));
    configured.locality.clone_from(&host.locality);

    if spec.hosts_with_explicit_owner.contains(&host.name) && !host.owner.is_service() {
        configured.start_command = Some(start_command(host, observation));
    }
    configured
}

/// Detects a flag that is written `--name value` in place of `--name=value`.
fn has_space_in_name(flag: &str) -> bool {
    flag.split('=').next().is_some_and(|name| name.contains(char::is_whitespace))
}

fn start_command(host: &KwbaseHost, observation: &Observation) -> String {
    let members = observation.of_class(NodeClass::Member).filter_map(|node| node.address.known().cloned());
    let members = Vec::from_iter(members);
    let mode = observation.start_mode().known().cloned().unwrap_or(StartMode::MultiReplica);
    let version = observation.version().known().copied();

    text::start_command(host, &mode, &members, version).unwrap_or_else(|| "kwbase start".to_owned())
}

async fn resolve_all_names(
    inventory: &Inventory,
    observation: &Observation,
    seeds: &[Address],
) -> BTreeMap<String, BTreeSet<IpAddr>> {
    let hosts = inventory.hosts.values().flat_map(|host| [Some(&host.address), host.sql_address.as_ref()]);
    let nodes = observation.nodes.values().flat_map(|node| [node.address.known(), node.sql_address.known()]);
    let names = hosts.chain(nodes).flatten().chain(seeds).map(Address::host);
    let names: BTreeSet<&str> = names.filter(|name| name.parse::<IpAddr>().is_err()).collect();

    let lookups = join_all(names.into_iter().map(async |name| (name.to_owned(), resolve(name).await)));
    lookups.await.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::assess::check_configuration;
    use kwdb_scale_core::assess::details::Details;
    use kwdb_scale_core::fact::Fact;

    use super::*;
    use crate::Change;
    use crate::draft::tests::observed;

    const NO_FINDINGS: [&str; 0] = [];

    /// The locality of the three members.
    #[derive(Clone, Copy)]
    enum Members {
        In(&'static str),
        /// Each has the one that KWDB makes up, such as `region=NODE1`.
        WithDefaultLocality,
    }

    async fn findings_for_new_host(keys: &str, members: Members) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cluster.toml");
        let text = format!(
            r#"
            [cluster]
            secure = false

            [[host]]
            name = "n4"
            transport = "local"
            listen_addr = "127.0.0.4:1"
            {keys}
            "#
        );
        std::fs::write(&file, text).unwrap();
        let cluster = Cluster::open(&file).await.unwrap();

        let mut observation = observed(&[(1, "127.0.0.1:1"), (2, "127.0.0.2:1"), (3, "127.0.0.3:1")]);
        if let Members::In(locality) = members {
            observation.nodes.values_mut().for_each(|node| node.locality = Fact::Known(locality.into()));
        }

        let request = cluster.request_for(Change::add(["n4"])).unwrap();
        let mut details = Details::default();
        details.configuration = cluster.configuration(&observation).await;
        let found = check_configuration(&observation, &details, &request);
        found.iter().map(|f| format!("{} [{}] {}", f.severity, f.check, f.message)).collect()
    }

    /// The tiers of a locality are its keys, here `region` and `zone`.
    #[tokio::test]
    async fn locality_with_the_members_tiers_is_accepted() {
        let members = Members::In("region=a,zone=b");
        assert_eq!(findings_for_new_host(r#"locality = "region=x,zone=y""#, members).await, NO_FINDINGS);
    }

    /// KWDB gives a node without a locality one such as `region=NODE1`.
    #[tokio::test]
    async fn default_locality_counts_as_the_tier_region() {
        for keys in ["", r#"locality = "region=NODE4""#] {
            assert_eq!(
                findings_for_new_host(keys, Members::WithDefaultLocality).await,
                NO_FINDINGS,
                "{keys}"
            );
        }
    }

    #[tokio::test]
    async fn warns_if_locality_tiers_or_their_order_differ_from_the_members() {
        let members = Members::In("region=a,zone=b");

        for (keys, has) in [
            (r#"locality = "zone=y,region=x""#, "the locality tiers zone, region"),
            (r#"locality = "region=x""#, "the locality tiers region"),
            ("", "no locality"),
        ] {
            let warning = format!(
                "warning [locality-tiers] host n4 has {has}, but the members have the locality tiers region, zone"
            );
            assert_eq!(findings_for_new_host(keys, members).await, [warning]);
        }
    }

    #[tokio::test]
    async fn refuses_ts_store_count_that_differs_from_store_count() {
        let findings_with_ts_stores = async |directories: &str| {
            let keys = format!(
                r#"
                stores = ["/a", "/b"]
                ts_store = [{directories}]
                "#
            );
            findings_for_new_host(&keys, Members::WithDefaultLocality).await
        };

        // The new host n4 has two stores, so it needs two time-series directories, or none.
        assert_eq!(findings_with_ts_stores("").await, NO_FINDINGS);
        assert_eq!(findings_with_ts_stores(r#""/c", "/d""#).await, NO_FINDINGS);
        for wrong in [r#""/c""#, r#""/c", "/d", "/e""#] {
            let message = findings_with_ts_stores(wrong).await.concat();
            let text_before_the_counts = "refused [host-ts-store] host n4 has ";
            assert!(message.starts_with(text_before_the_counts), "{wrong}: {message}");
        }
    }
}
