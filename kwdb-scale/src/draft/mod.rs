//! Generating the configuration of a running cluster from what its nodes report.

mod host;
mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use futures_util::future::join_all;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::ports::HostFacts;
use kwdb_scale_core::start_command::StartCommand;
use kwdb_scale_core::topology::{Address, HostName, NodeClass, NodeId};
use toml::Table;

use crate::builder::ClusterBuilder;
use crate::error::Error;
use crate::review::resolve;
use crate::spec::{CertificatesSpec, ClusterSpec, HostSpec, Transport};
use host::HostDraft;

/// Time limit for inspecting one host.
const LOOK: Duration = Duration::from_secs(20);

/// A configuration generated from what the nodes of a running cluster report.
///
/// [`spec`](Self::spec) is ready to use. `Display` prints a `cluster.toml` with comments on what could not be determined: paths that are
/// relative or inside a container, how to reach the hosts, and what manages a node's process.
///
/// ```no_run
/// # async fn draft() -> Result<(), kwdb_scale::Error> {
/// use kwdb_scale::{Cluster, ClusterSpec};
///
/// let mut seed = ClusterSpec::insecure("orders", []);
/// seed.cluster.seeds = Some(vec!["10.0.0.1:26257".into()]);
/// let draft = Cluster::builder(seed).directory("/var/lib/scaler").draft().await?;
/// println!("{draft}");
/// let cluster = Cluster::builder(draft.into_spec()).directory("/var/lib/scaler").build().await?;
/// # drop(cluster); Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Draft {
    spec: ClusterSpec,
    /// The comments at the top of the file.
    head: Vec<String>,
    /// The notes that apply to every host.
    shared: Vec<String>,
    /// The other notes of each host, in the order of the hosts.
    notes: Vec<Vec<String>>,
}

impl ClusterBuilder {
    /// Generates a configuration by querying a running cluster, and by inspecting its hosts for what manages each node's process. Replaces
    /// the hosts and defaults of the builder's configuration and keeps the rest, so seeds and credentials are enough.
    ///
    /// # Errors
    /// Returns the errors of [`build`](Self::build) and [`Cluster::observe`](crate::Cluster::observe).
    pub async fn draft(self) -> Result<Draft, Error> {
        let spec = self.spec().clone();
        let hosts = self.with_hosts_alone();
        let cluster = self.build().await?;
        let mut observation = cluster.observe().await?;
        let commands = match cluster.0.access.real() {
            Some(real) => real.start_commands(&observation.gateway).await?,
            None => Vec::new(),
        };
        let mut here = BTreeSet::new();
        for address in observation.nodes.values().filter_map(|node| node.address.known()) {
            if resolve(address.host()).await.into_iter().any(is_of_this_machine) {
                here.insert(address.clone());
            }
        }
        let is_here = |address: &Address| here.contains(address);
        let first = Draft::of(spec.clone(), &observation, &commands, is_here).into_spec();
        observation.hosts = look(hosts.with_hosts_alone().with_spec(first.clone())).await;
        // The CA's key can be found only now: it needs sudo, and the certificate directory of a container on its machine.
        let mut second = Draft::of(spec.clone(), &observation, &commands, is_here).into_spec();
        for (host, old) in second.host.iter_mut().zip(first.host) {
            (host.name, host.ssh) = (old.name, old.ssh);
        }
        second.host.retain(|host| {
            host.name.as_ref().and_then(|name| observation.hosts.get(name)?.known()).is_some()
        });
        if second.cluster.secure && second.certificates.take().is_none() && !second.host.is_empty() {
            for (name, as_root) in look(hosts.with_spec(second)).await {
                let certificates = as_root
                    .known()
                    .and_then(|facts| facts.machine.as_deref())
                    .map(|machine| &machine.certificates);
                if let (Some(Fact::Known(facts)), Some(certificates)) =
                    (observation.hosts.get_mut(&name), certificates)
                {
                    facts.machine.iter_mut().for_each(|machine| machine.certificates = certificates.clone());
                }
            }
        }
        Ok(Draft::of(spec, &observation, &commands, is_here))
    }
}

/// Inspects every host of a builder's configuration.
async fn look(hosts: ClusterBuilder) -> BTreeMap<HostName, Fact<HostFacts>> {
    let names: Vec<HostName> = hosts.spec().host.iter().filter_map(|host| host.name.clone()).collect();
    let lifecycle = match hosts.build().await {
        Ok(cluster) => cluster.ports().lifecycle,
        Err(e) => return names.into_iter().map(|name| (name, Fact::Unknown(e.to_string()))).collect(),
    };
    let looks = names.into_iter().map(|name| {
        let lifecycle = lifecycle.clone();
        async move {
            let facts = match tokio::time::timeout(LOOK, lifecycle.inspect(&name)).await {
                Ok(Ok(facts)) => Fact::Known(facts),
                Ok(Err(e)) => Fact::Unknown(e.chain()),
                Err(_) => Fact::Unknown(format!("no answer within {} s", LOOK.as_secs())),
            };
            (name, facts)
        }
    });
    join_all(looks).await.into_iter().collect()
}

/// Returns `true` if an address belongs to this machine, which is the case if it can be bound.
fn is_of_this_machine(ip: IpAddr) -> bool {
    !ip.is_unspecified() && UdpSocket::bind((ip, 0)).is_ok()
}

impl Draft {
    /// Creates a draft from `spec`, replacing its hosts and defaults with the hosts of all nodes that are not removed. The observation's
    /// [hosts](Observation::hosts) show what manages each node's process. `commands` are the nodes' start commands, as returned by
    /// [`SqlSource::start_commands`](kwdb_scale_sql::SqlSource::start_commands). `is_here` returns `true` for an address of this machine.
    /// All other hosts are configured for SSH.
    pub fn of(
        mut spec: ClusterSpec,
        observation: &Observation,
        commands: &[StartCommand],
        is_here: impl Fn(&Address) -> bool,
    ) -> Self {
        let nodes: Vec<&Node> =
            observation.nodes.values().filter(|node| node.class != NodeClass::Removed).collect();
        let names = names(&nodes);
        let machine_names = machine_names(&names, observation);
        let (mut found, mut lost) = (Vec::new(), Vec::new());
        for node in nodes {
            let command = commands.iter().find(|command| command.node_id == node.id);
            let name = names.get(&node.id).cloned().unwrap_or_else(|| by_id(node.id));
            let is_here = node.address.known().is_some_and(&is_here);
            let facts = observation.hosts.get(&name);
            let name = machine_names.get(&node.id).cloned().unwrap_or(name);
            match HostDraft::of(name, node, command, facts, is_here) {
                // A new node may have the address of one that is dead.
                Some(host) if found.iter().any(|other: &HostDraft| other.has_address_of(&host)) => {
                    lost.push(node.id)
                }
                Some(host) => found.push(host),
                None => lost.push(node.id),
            }
        }
        let mut head = Vec::new();
        if let (Some(id), Some(now)) = (observation.cluster_id.known(), observation.server_time.known()) {
            let day = now.strftime("%Y-%m-%d %H:%M");
            head.push(format!("Cluster {id}, as its nodes reported it on {day} UTC."));
        }
        head.push("Review the lines that begin with #: those values could not be determined.".to_owned());
        head.extend(lost.iter().map(|id| format!("{id} is left out: it has no address of its own")));
        if spec.cluster.certs.is_some() && spec.certificates.is_none() {
            spec.certificates = found.iter().find_map(|found| {
                Some(CertificatesSpec {
                    ca_host: found.host.name.clone(),
                    ca_key: found.ca_key.clone()?.into(),
                    ..CertificatesSpec::default()
                })
            });
            let missing = "No readable ca.key was found. To issue certificates for new nodes, add [certificates] with ca_host and ca_key.";
            head.extend(spec.certificates.is_none().then(|| missing.to_owned()));
        }
        // Without seeds, all configured hosts are used, so the list follows changes of the members.
        spec.cluster.seeds = None;
        let shared =
            found.first().filter(|_| found.len() > 1).map(|first| first.notes.clone()).unwrap_or_default();
        let shared: Vec<String> =
            shared.into_iter().filter(|note| found.iter().all(|host| host.notes.contains(note))).collect();
        let notes = found
            .iter()
            .map(|host| host.notes.iter().filter(|note| !shared.contains(note)).cloned().collect())
            .collect();
        let hosts = found.into_iter().map(|found| found.host).collect();
        (spec.defaults, spec.host) = with_defaults(hosts);
        Self { spec, head, shared, notes }
    }

    /// Returns the configuration.
    pub fn spec(&self) -> &ClusterSpec {
        &self.spec
    }

    /// Consumes the draft and returns the configuration.
    pub fn into_spec(self) -> ClusterSpec {
        self.spec
    }

    /// Returns notes on what could not be determined, each with its host. A note without a host applies to all hosts.
    pub fn open_questions(&self) -> impl Iterator<Item = (Option<&HostName>, &str)> {
        let of_hosts = self
            .spec
            .host
            .iter()
            .zip(&self.notes)
            .flat_map(|(host, notes)| notes.iter().map(move |note| (host.name.as_ref(), note.as_str())));
        self.shared.iter().map(|note| (None, note.as_str())).chain(of_hosts)
    }
}

/// Formats the draft as a `cluster.toml`.
impl fmt::Display for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = String::new();
        for line in &self.head {
            out.push_str(&format!("# {line}\n"));
        }
        let whole = text::table(&self.spec);
        for name in ["cluster", "sql", "ssh", "policy", "certificates"] {
            if let Some(table) = whole.get(name).and_then(toml::Value::as_table) {
                text::section(&mut out, &format!("[{name}]"), table, &[]);
            }
        }
        let defaults = text::table(&self.spec.defaults);
        if !defaults.is_empty() || !self.shared.is_empty() {
            text::section(&mut out, "[defaults]", &defaults, &self.shared);
        }
        for (host, notes) in self.spec.host.iter().zip(&self.notes) {
            text::section(&mut out, "[[host]]", &text::table(host), notes);
        }
        f.write_str(&out)
    }
}

fn by_id(id: NodeId) -> HostName {
    HostName::new(format!("n{}", id.0))
}

/// Returns the names that the machines give themselves. A host keeps its name in `names` if its machine's is unknown or taken.
fn machine_names(
    names: &BTreeMap<NodeId, HostName>,
    observation: &Observation,
) -> BTreeMap<NodeId, HostName> {
    let own =
        |name: &HostName| label(observation.hosts.get(name)?.known()?.machine_name()?).map(HostName::new);
    let wanted: Vec<HostName> =
        names.values().map(|name| own(name).unwrap_or_else(|| name.clone())).collect();
    let is_unique = |name: &HostName| wanted.iter().filter(|other| *other == name).count() == 1;
    let is_free = |id: &NodeId, name: &HostName| names.iter().all(|(other, old)| other == id || old != name);
    let all = names.keys().zip(&wanted).filter(|(id, name)| is_unique(name) && is_free(id, name));
    all.map(|(id, name)| (*id, name.clone())).collect()
}

/// Returns the first label of a DNS name, if it can name a host.
fn label(name: &str) -> Option<String> {
    let label = name.split('.').next()?.to_ascii_lowercase();
    let is_name = name.parse::<IpAddr>().is_err() && label != "localhost";
    let is_word = label.starts_with(|c: char| c.is_ascii_alphabetic())
        && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    (is_name && is_word).then_some(label)
}

/// Names the hosts by the first label of their DNS names if all have one and they differ. Otherwise each is
/// `n` and its node's id.
fn names(nodes: &[&Node]) -> BTreeMap<NodeId, HostName> {
    let label = |node: &&Node| label(node.address.known()?.host());
    let labels: BTreeSet<String> = nodes.iter().filter_map(label).collect();
    if labels.len() < nodes.len() {
        return nodes.iter().map(|node| (node.id, by_id(node.id))).collect();
    }
    nodes.iter().filter_map(|node| Some((node.id, HostName::new(label(node)?)))).collect()
}

/// Moves the most common value of each key into the defaults. A key that some host lacks gets no default,
/// because a host cannot unset one.
fn with_defaults(hosts: Vec<HostSpec>) -> (HostSpec, Vec<HostSpec>) {
    let mut tables: Vec<Table> = hosts.iter().map(|host| Table::try_from(host).unwrap_or_default()).collect();
    let mut defaults = Table::new();
    for key in BTreeSet::from_iter(tables.iter().flat_map(Table::keys).cloned()) {
        let values: Vec<toml::Value> = tables.iter().filter_map(|table| table.get(&key).cloned()).collect();
        let count = |value: &toml::Value| values.iter().filter(|other| *other == value).count();
        let Some(most) = values.iter().max_by_key(|value| count(value)).filter(|value| count(value) > 1)
        else {
            continue;
        };
        // A default `env` is merged with the host's instead of being replaced, so all hosts must have the
        // same.
        let is_alike = key != "env" || count(most) == tables.len();
        // Hosts without SSH ignore a default for sudo.
        let concerned =
            hosts.iter().filter(|host| key != "sudo" || host.transport == Some(Transport::Ssh)).count();
        if values.len() == concerned && is_alike {
            for table in tables.iter_mut().filter(|table| table.get(&key) == Some(most)) {
                table.remove(&key);
            }
            defaults.insert(key, most.clone());
        }
    }
    let read = |table: Table| table.try_into::<HostSpec>();
    match (read(defaults), tables.into_iter().map(read).collect::<Result<Vec<_>, _>>()) {
        (Ok(defaults), Ok(short)) => (defaults, short),
        _ => (HostSpec::default(), hosts),
    }
}

#[cfg(test)]
pub(crate) mod tests;
