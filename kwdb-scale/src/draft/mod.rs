//! Generating the configuration of a running cluster from what its nodes report.

mod host;
mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::{Node, Observation};
use kwdb_scale_core::ports::{FactSource, HostFacts};
use kwdb_scale_core::start_command::StartCommand;
use kwdb_scale_core::topology::{Address, HostName, NodeClass, NodeId};
use toml::Table;

use crate::access::network::{is_own_address, resolve};
use crate::builder::ClusterBuilder;
use crate::cluster::identity::greet_member;
use crate::error::Error;
use crate::spec::{ClusterSpec, HostSpec, Transport};
use host::HostDraft;
use kwdb_scale_core::kwbase::TrySudo;

const INSPECTION_DEADLINE: Duration = Duration::from_secs(20);

/// A configuration generated from what the nodes of a running cluster report.
///
/// [`spec`](Self::spec) is ready to use. `Display` prints a `cluster.toml` with comments on what could not be
/// determined: paths that are relative or inside a container, how to reach the hosts, and what manages a
/// node's process.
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
    inspection_error: Option<String>,
}

impl ClusterBuilder {
    /// Generates a configuration by querying a running cluster, and by inspecting its hosts for what manages
    /// each node's process. Replaces the hosts and defaults of the builder's configuration and keeps the
    /// rest, so seeds and credentials are enough. The seeds stay only if no member answers at its own
    /// address. The default label, `cluster`, gets the beginning of the cluster's id.
    ///
    /// # Errors
    /// Returns the errors of [`build`](Self::build) and [`Cluster::observe`](crate::Cluster::observe).
    pub async fn draft(self) -> Result<Draft, Error> {
        let spec = self.spec().clone();
        let inspector = self.with_host_access_only();
        let cluster = self.build().await?;
        let mut observation = cluster.observe().await?;
        let commands = match cluster.0.access.real() {
            Some(real) => real.start_commands(&observation.gateway).await?,
            None => Vec::new(),
        };
        let local_addresses = addresses_of_this_machine(&observation).await;
        let is_here = |address: &Address| local_addresses.contains(address);

        // A first draft, from what the nodes report, is enough to log in to their hosts and inspect them.
        let first = Draft::of(spec.clone(), &observation, &commands, is_here).into_spec();
        let as_login = inspector.with_host_access_only().with_spec(first.clone());
        observation.hosts = inspect_hosts(as_login.trying_sudo(TrySudo::Always)).await;

        // Inspect the hosts again to find the CA's key. That needs a second draft, because only the first
        // inspection shows whether sudo works, and where a container's certificates are on its machine.
        let mut second = Draft::of(spec.clone(), &observation, &commands, is_here).into_spec();
        keep_inspected_hosts(&mut second.host, first.host, &observation);
        if second.cluster.secure && second.certificates.is_none() && !second.host.is_empty() {
            let as_root = inspect_hosts(inspector.with_spec(second).trying_sudo(TrySudo::Never)).await;
            update_certificate_facts(&mut observation, &as_root);
        }

        let seeds = spec.cluster.seeds.clone();
        let mut draft = Draft::of(spec, &observation, &commands, is_here);
        if !does_any_member_answer(&*cluster.ports().facts, &observation).await {
            draft.spec.cluster.seeds = seeds;
            draft.shared.push("No member answers at its own address, which every change needs".to_owned());
        }
        Ok(draft)
    }
}

/// Returns `false` if only the seed answers, as through a tunnel.
async fn does_any_member_answer(facts: &dyn FactSource, observation: &Observation) -> bool {
    let addresses = observation.of_class(NodeClass::Member).filter_map(|node| node.sql_address.known());
    let answers = join_all(addresses.map(|address| greet_member(facts, observation, address))).await;
    answers.iter().any(Result::is_ok)
}

async fn addresses_of_this_machine(observation: &Observation) -> BTreeSet<Address> {
    let mut addresses = BTreeSet::new();
    for address in observation.nodes.values().filter_map(|node| node.address.known()) {
        if resolve(address.host()).await.into_iter().any(is_own_address) {
            addresses.insert(address.clone());
        }
    }
    addresses
}

/// Drops the `hosts` that could not be inspected. cluster.toml is drafted twice, before and after the
/// inspection, and the second draft may rename a host, such as `n1` to `db1`. `observation` has the old
/// names, so each host first gets its name and SSH destination back from `first_draft`, by position.
fn keep_inspected_hosts(hosts: &mut Vec<HostSpec>, first_draft: Vec<HostSpec>, observation: &Observation) {
    for (host, first) in hosts.iter_mut().zip(first_draft) {
        host.name = first.name;
        host.ssh = first.ssh;
    }

    hosts.retain(|host| {
        let facts = host.name.as_ref().and_then(|name| observation.hosts.get(name));
        facts.and_then(Fact::known).is_some()
    });
}

fn update_certificate_facts(observation: &mut Observation, newer: &BTreeMap<HostName, Fact<HostFacts>>) {
    for (name, newer_facts) in newer {
        let Some(newer_machine) = newer_facts.known().and_then(|facts| facts.machine.as_deref()) else {
            continue;
        };
        if let Some(Fact::Known(facts)) = observation.hosts.get_mut(name)
            && let Some(machine) = &mut facts.machine
        {
            machine.certificates = newer_machine.certificates.clone();
        }
    }
}

async fn inspect_hosts(builder: ClusterBuilder) -> BTreeMap<HostName, Fact<HostFacts>> {
    let names: Vec<HostName> = builder.spec().host.iter().filter_map(|host| host.name.clone()).collect();
    let lifecycle = match builder.build().await {
        Ok(cluster) => cluster.ports().lifecycle,
        Err(e) => return names.into_iter().map(|name| (name, Fact::Unknown(e.to_string()))).collect(),
    };

    let inspections = names.into_iter().map(|name| {
        let lifecycle = lifecycle.clone();
        async move {
            let facts = match tokio::time::timeout(INSPECTION_DEADLINE, lifecycle.inspect(&name)).await {
                Ok(Ok(facts)) => Fact::Known(facts),
                Ok(Err(e)) => Fact::Unknown(e.chain()),
                Err(_) => Fact::Unknown(format!("no answer within {} s", INSPECTION_DEADLINE.as_secs())),
            };
            (name, facts)
        }
    });
    join_all(inspections).await.into_iter().collect()
}

impl Draft {
    /// Creates a draft from `spec`, replacing its hosts and defaults with the hosts of all nodes that are not
    /// removed. The observation's [hosts](Observation::hosts) show what manages each node's process.
    /// `commands` are the nodes' start commands, as returned by
    /// [`SqlSource::start_commands`](kwdb_scale_sql::SqlSource::start_commands). `is_here` returns `true` for
    /// an address of this machine. All other hosts are configured for SSH.
    pub fn of(
        mut spec: ClusterSpec,
        observation: &Observation,
        commands: &[StartCommand],
        is_here: impl Fn(&Address) -> bool,
    ) -> Self {
        let (mut drafts, left_out) = draft_hosts(observation, commands, is_here);
        let mut head = head_comments(observation, &left_out);

        if spec.cluster.certs.is_some() && spec.certificates.is_none() {
            spec.certificates = drafts.iter().find_map(HostDraft::certificate_authority);
            if spec.certificates.is_none() {
                let missing = "No readable ca.key was found. To issue certificates for new nodes, add \
                               [certificates] with ca_host and ca_key.";
                head.push(missing.to_owned());
            }
        }
        // Without seeds, all configured hosts are used, so the list follows changes of the members.
        spec.cluster.seeds = None;
        spec.cluster.id = observation.cluster_id.known().cloned();
        if let Some(id) = &spec.cluster.id
            && spec.cluster.label.as_deref().is_none_or(|label| label == "cluster")
        {
            spec.cluster.label = Some(format!("cluster-{:.8}", id.as_str()));
        }

        let shared = take_shared_notes(&mut drafts);
        let (hosts, notes) = drafts.into_iter().map(|draft| (draft.host, draft.notes)).unzip();
        (spec.defaults, spec.host) = extract_defaults(hosts);
        let inspection_error = observation.hosts.values().find_map(|facts| match facts {
            Fact::Known(_) => None,
            Fact::Unknown(why) => Some(why.clone()),
        });
        Self { spec, head, shared, notes, inspection_error }
    }

    /// Returns the configuration.
    pub fn spec(&self) -> &ClusterSpec {
        &self.spec
    }

    /// Returns the error of the first host that could not be inspected.
    pub fn inspection_error(&self) -> Option<&str> {
        self.inspection_error.as_deref()
    }

    /// Consumes the draft and returns the configuration.
    pub fn into_spec(self) -> ClusterSpec {
        self.spec
    }

    /// Returns notes on what could not be determined, each with its host. A note without a host applies to
    /// all hosts.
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

        let tables = text::to_table(&self.spec);
        for name in ["cluster", "sql", "ssh", "policy", "certificates"] {
            if let Some(table) = tables.get(name).and_then(toml::Value::as_table) {
                text::push_section(&mut out, &format!("[{name}]"), table, &[]);
            }
        }

        let defaults = text::to_table(&self.spec.defaults);
        if !defaults.is_empty() || !self.shared.is_empty() {
            text::push_section(&mut out, "[defaults]", &defaults, &self.shared);
        }
        for (host, notes) in self.spec.host.iter().zip(&self.notes) {
            text::push_section(&mut out, "[[host]]", &text::to_table(host), notes);
        }
        f.write_str(&out)
    }
}

/// Drafts a `[[host]]` table for each node that is not removed. Also returns the nodes that get none, because
/// their address is unknown or now belongs to another node.
fn draft_hosts(
    observation: &Observation,
    commands: &[StartCommand],
    is_here: impl Fn(&Address) -> bool,
) -> (Vec<HostDraft>, Vec<NodeId>) {
    let present = observation.nodes.values().filter(|node| node.class != NodeClass::Removed);
    let (nodes, displaced): (Vec<&Node>, Vec<&Node>) =
        present.partition(|node| keeps_address(observation, node));
    let names = provisional_names(&nodes);
    let machine_names = machine_names(&names, observation);

    let mut drafts: Vec<HostDraft> = Vec::new();
    let mut left_out = Vec::from_iter(displaced.iter().map(|node| node.id));
    for node in nodes {
        let command = commands.iter().find(|command| command.node_id == node.id);
        let is_here = node.address.known().is_some_and(&is_here);

        // The inspection ran before the machine's name was known, so its facts are under the provisional
        // name.
        let provisional_name = names.get(&node.id).cloned().unwrap_or_else(|| name_from_id(node.id));
        let facts = observation.hosts.get(&provisional_name);
        let name = machine_names.get(&node.id).cloned().unwrap_or(provisional_name);

        match HostDraft::for_node(name, node, command, facts, is_here) {
            Some(draft) => drafts.push(draft),
            None => left_out.push(node.id),
        }
    }
    host::assume_like_the_others(&mut drafts);
    (drafts, left_out)
}

/// Returns `false` if a live node, or else a newer one, has the same address.
fn keeps_address(observation: &Observation, node: &Node) -> bool {
    let Some(address) = node.address.known() else { return true };
    let rank = |node: &Node| (node.class == NodeClass::Member, node.id);
    observation.at_address(address).into_iter().all(|other| rank(other) <= rank(node))
}

fn head_comments(observation: &Observation, left_out: &[NodeId]) -> Vec<String> {
    let mut head = Vec::new();
    if let Some(id) = observation.cluster_id.known()
        && let Some(now) = observation.server_time.known()
    {
        let day = now.strftime("%Y-%m-%d %H:%M");
        head.push(format!("Cluster {id}, as its nodes reported it on {day} UTC."));
    }
    head.push("Review the lines that begin with #: those values could not be determined.".to_owned());
    head.extend(left_out.iter().map(|id| format!("{id} is left out: it has no address of its own")));
    head
}

/// Removes and returns the notes that all hosts have. A single host keeps its notes.
fn take_shared_notes(drafts: &mut [HostDraft]) -> Vec<String> {
    // This pattern needs at least two hosts.
    let [first, _, ..] = &*drafts else { return Vec::new() };
    let mut shared = first.notes.clone();
    shared.retain(|note| drafts.iter().all(|draft| draft.notes.contains(note)));

    for draft in drafts {
        draft.notes.retain(|note| !shared.contains(note));
    }
    shared
}

fn name_from_id(id: NodeId) -> HostName {
    HostName::new(format!("n{}", id.0))
}

/// Picks each node's final host name: the one that its machine reports, or else its provisional one in
/// `names`. Omits a node whose name would clash, for example if two machines both report `db`.
fn machine_names(
    names: &BTreeMap<NodeId, HostName>,
    observation: &Observation,
) -> BTreeMap<NodeId, HostName> {
    let wanted: Vec<HostName> = names
        .values()
        .map(|name| reported_machine_name(name, observation).unwrap_or_else(|| name.clone()))
        .collect();

    let mut chosen = BTreeMap::new();
    for (id, name) in names.keys().zip(&wanted) {
        let is_unique = wanted.iter().filter(|other| *other == name).count() == 1;
        let is_taken = names.iter().any(|(other_id, other_name)| other_id != id && other_name == name);
        if is_unique && !is_taken {
            chosen.insert(*id, name.clone());
        }
    }
    chosen
}

fn reported_machine_name(host: &HostName, observation: &Observation) -> Option<HostName> {
    let facts = observation.hosts.get(host)?.known()?;
    first_dns_label(facts.machine_name()?).map(HostName::new)
}

/// Returns the first label of a DNS name, if it can name a host.
fn first_dns_label(name: &str) -> Option<String> {
    let label = name.split('.').next()?.to_ascii_lowercase();
    let is_name = name.parse::<IpAddr>().is_err() && label != "localhost";
    let is_word = label.starts_with(|c: char| c.is_ascii_alphabetic())
        && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    (is_name && is_word).then_some(label)
}

/// Names each host by the first part of its DNS name, such as `db1` for `db1.example.com`. If a node has no
/// such name, or two would get the same, all are named by their ids instead, such as `n3`.
fn provisional_names(nodes: &[&Node]) -> BTreeMap<NodeId, HostName> {
    let label_of = |node: &&Node| first_dns_label(node.address.known()?.host());
    let labels: BTreeSet<String> = nodes.iter().filter_map(label_of).collect();
    if labels.len() < nodes.len() {
        return nodes.iter().map(|node| (node.id, name_from_id(node.id))).collect();
    }
    nodes.iter().filter_map(|node| Some((node.id, HostName::new(label_of(node)?)))).collect()
}

/// Moves the values that hosts share into defaults. Returns the defaults, and the hosts without those values.
fn extract_defaults(hosts: Vec<HostSpec>) -> (HostSpec, Vec<HostSpec>) {
    let mut tables: Vec<Table> = hosts.iter().map(|host| Table::try_from(host).unwrap_or_default()).collect();
    let keys: BTreeSet<String> = tables.iter().flat_map(Table::keys).cloned().collect();

    let mut defaults = Table::new();
    for key in keys {
        // The default of `sudo` reaches only hosts with SSH.
        let is_affected = |host: &HostSpec| key != "sudo" || host.transport == Some(Transport::Ssh);
        let affected = tables.iter_mut().zip(&hosts).filter(|(_, host)| is_affected(host));
        let affected: Vec<&mut Table> = affected.map(|(table, _)| table).collect();

        let Some(default) = choose_default(&key, &affected) else { continue };
        for table in affected {
            if table.get(&key) == Some(&default) {
                table.remove(&key);
            }
        }
        defaults.insert(key, default);
    }

    let defaults = defaults.try_into::<HostSpec>();
    let shortened: Result<Vec<HostSpec>, _> = tables.into_iter().map(Table::try_into).collect();
    match (defaults, shortened) {
        (Ok(defaults), Ok(shortened)) => (defaults, shortened),
        _ => (HostSpec::default(), hosts),
    }
}

/// Returns the most common value of `key` among the `[[host]]` `tables`, if it can move into `[defaults]`.
fn choose_default(key: &str, tables: &[&mut Table]) -> Option<toml::Value> {
    let values: Vec<&toml::Value> = tables.iter().filter_map(|table| table.get(key)).collect();
    let occurrences = |value: &toml::Value| values.iter().filter(|other| **other == value).count();
    let most_common = values.iter().copied().max_by_key(|value| occurrences(value))?;
    if occurrences(most_common) < 2 {
        return None;
    }

    // These two must be equal on all hosts. A default `env` is added to each host's own, and a default
    // `locality` would put a new host into a zone that only some members have.
    if matches!(key, "env" | "locality") && occurrences(most_common) != tables.len() {
        return None;
    }

    // A host cannot unset a default, so all that it affects must have the key.
    (values.len() == tables.len()).then(|| most_common.clone())
}

#[cfg(test)]
pub(crate) mod tests;
