//! `ok-to-stop` and `safe-to-wipe`: answer yes or no, with evidence.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use jiff::SignedDuration;
use kwdb_scale::Cluster;
use kwdb_scale_core::assess::{Finding, Retry, Severity};
use kwdb_scale_core::host_facts::DirectoryUser;
use kwdb_scale_core::observation::{HostMap, Node, Observation};
use kwdb_scale_core::ports::{ProcessState, StopNode};
use kwdb_scale_core::request::{Inventory, NodeRef};
use kwdb_scale_core::rows::Query;
use kwdb_scale_core::safety::{Answer, Question, ok_to_stop, ok_to_stop_with, safe_to_wipe_with};
use kwdb_scale_core::topology::{NodeClass, NodeId};
use serde::Serialize;

use crate::cli::Global;
use crate::failure::{Exit, Failure};
use crate::open::open;
use crate::screen::{self, Names};
use crate::ui::Ui;

/// The output of `--format json`.
#[derive(Debug, Serialize)]
struct JsonAnswer<'a> {
    schema: &'static str,
    yes: bool,
    #[serde(flatten)]
    answer: &'a Answer,
}

pub(crate) async fn ask(
    ui: &Ui,
    global: &Global,
    question: Question,
    names: &[String],
    ignores_streams: bool,
) -> Result<Exit, Failure> {
    let cluster = open(global).await?;
    let observation = cluster.observe().await?;
    let inventory = cluster.inventory();
    let mut nodes = Vec::new();
    for name in names {
        let (current, removed) = named(&observation, &inventory, name, Exit::Usage)?;
        // A host's disks also hold the data of its removed nodes.
        let meant = if question == Question::SafeToWipe { [removed, current].concat() } else { current };
        if meant.is_empty() {
            return Err(runs_no_node(name));
        }
        nodes.extend(meant);
    }
    let answer = match question {
        Question::OkToStop => {
            let answer = match ignores_streams {
                true => ok_to_stop(&observation, &nodes),
                false => ok_to_stop_with(&observation, &cluster.details(&observation).await, &nodes),
            };
            if answer.is_yes() { asked_of_members(&cluster, &observation, answer).await } else { answer }
        }
        Question::SafeToWipe => {
            let answer = safe_to_wipe_with(&observation, &cluster.details(&observation).await, &nodes);
            if answer.is_yes() {
                asked_of_hosts(&cluster, &observation, &inventory, answer).await
            } else {
                answer
            }
        }
    };
    if ui.json() {
        ui.print_json(&JsonAnswer { schema: "kwscale.answer/v1", yes: answer.is_yes(), answer: &answer })?;
    } else {
        let names = ui.page().map(|_| Names::of(&observation, &inventory)).unwrap_or_default();
        ui.show(screen::answer(&answer, &names));
    }
    Ok(if answer.is_yes() { Exit::Done } else { Exit::Refused })
}

/// Queries each of the other members, and adds an objection for any that fails to reply. A member that has
/// just died counts as live until its liveness record expires.
async fn asked_of_members(cluster: &Cluster, observation: &Observation, mut answer: Answer) -> Answer {
    let facts = cluster.ports().facts;
    let others = observation.of_class(NodeClass::Member).filter(|node| !answer.nodes.contains(&node.id));
    let ask = |node: &Node| {
        let (id, address) = (node.id, node.sql_address.known().cloned());
        let facts = facts.clone();
        async move {
            match address {
                Some(address) => (id, facts.fetch(&address, &Query::Cluster).await.err().map(|e| e.chain())),
                None => (id, Some("its SQL address is unknown".to_owned())),
            }
        }
    };
    let silent = join_all(others.map(ask)).await.into_iter().filter_map(|(id, why)| Some((id, why?)));
    for (id, why) in silent {
        let finding = Finding::new("ok-to-stop", Severity::Refuse, format!("{id} does not answer: {why}"))
            .cure("wait 15 s, after which the cluster knows whether it is down, and try again")
            .retry(Retry::After(SignedDuration::from_secs(15)));
        answer.objections.push(finding);
    }
    answer
}

/// Checks on the hosts that the removed nodes are not running, and that no process uses their directories. A
/// node that is cut off from the network may run although the cluster considers it removed. If another node
/// now has the address, the process there is taken to be that node.
async fn asked_of_hosts(
    cluster: &Cluster,
    observation: &Observation,
    inventory: &Inventory,
    mut answer: Answer,
) -> Answer {
    let via =
        observation.of_class(NodeClass::Member).find_map(|node| observation.gateway_of(node, inventory));
    let Some(via) = via else { return answer };
    let hosts = cluster.ports().lifecycle;
    let map = HostMap::new(observation, inventory);
    let mut looked_at = BTreeSet::new();
    for id in answer.nodes.clone() {
        let host = observation.nodes.get(&id).and_then(|node| node.address.known().zip(map.host_of(node)));
        let Some((address, host)) = host else {
            answer.evidence.push(format!(
                "no host is configured for {id}: it is unknown whether a process still uses its data directories"
            ));
            continue;
        };
        let facts = match hosts.inspect(host).await {
            Ok(facts) => facts,
            Err(_) => {
                answer = answer.with_process(id, host, ProcessState::Unknown);
                continue;
            }
        };
        if looked_at.insert(host) {
            answer = answer.with_directories(observation, &facts);
        }
        // A node that runs there was already reported with the directories. It may be another node, so do not
        // advise stopping it.
        let has_node = facts.users.known().is_some_and(|users| users.iter().any(DirectoryUser::is_node));
        if has_node || !map.nodes_on(host).is_empty() {
            continue;
        }
        let node = StopNode {
            node: id,
            address: address.clone(),
            host: Some(host.clone()),
            via: via.clone(),
            deadline: Duration::ZERO,
        };
        let process = hosts.process(&node).await.unwrap_or(ProcessState::Unknown);
        // If the host cannot see every process, `Stopped` proves nothing. `with_directories` has already
        // objected to that.
        if process == ProcessState::Stopped && facts.users.known().is_none() {
            continue;
        }
        answer = answer.with_process(id, host, process);
    }
    answer
}

/// Resolves a node id or a host name. Returns the current nodes and, for a host, its removed nodes.
///
/// # Errors
/// Fails with the exit code `exit` if the host is not configured.
pub(super) fn named(
    observation: &Observation,
    inventory: &Inventory,
    name: &str,
    exit: Exit,
) -> Result<(Vec<NodeId>, Vec<NodeId>), Failure> {
    let host = match NodeRef::parse(name) {
        NodeRef::Id(id) => return Ok((vec![id], Vec::new())),
        NodeRef::Host(host) if inventory.hosts.contains_key(&host) => host,
        NodeRef::Host(host) => {
            return Err(Failure::new(
                exit,
                format!("host '{host}' is not in the configuration; add it or give the node id"),
            ));
        }
    };
    let map = HostMap::new(observation, inventory);
    let ids = |nodes: Vec<&Node>| nodes.iter().map(|node| node.id).collect();
    Ok((ids(map.nodes_on(&host)), ids(map.removed_from(&host))))
}

pub(super) fn runs_no_node(host: &str) -> Failure {
    Failure::new(
        Exit::Refused,
        format!("no node of the cluster advertises the address of host {host}; give the node id"),
    )
}
