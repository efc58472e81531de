//! Performs polls and actions through the ports.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use jiff::SignedDuration;

use super::settings;
use crate::execute::event::{Begun, Look, Looked, Order, Statuses, scans_ranges};
use crate::fact::Fact;
use crate::host_facts::installation::InstallHost;
use crate::journal::{Act, ActResult, Ledger};
use crate::observation::Reply;
use crate::observe::calls::{
    CERTIFICATES_DEADLINE, LONGEST_ROUND_TRIP, deadline_error, fact_from, follow_up_query, inspect_authority,
    read_within, reply_if_supported, without_round_trip, yield_now,
};
use crate::observe::reach::connect_from;
use crate::ports::{
    CertificateFacts, ClearData, DecommissionStatus, HostFacts, PortError, PortErrorKind, Ports,
    ProcessState, Readiness, StartNode, StartOutcome, StopNode,
};
use crate::rows::{Answer, Query};
use crate::topology::{Address, HostName, NodeId};
use crate::util::time::later;

/// Deadline for a decommission status request, which scans the meta ranges.
const STATUS_DEADLINE: Duration = Duration::from_secs(30);

const READY_DEADLINE: Duration = Duration::from_secs(5);

/// Deadline for inspecting the host of a gone node, which probably drops our packets if it is silent.
const GONE_HOST_DEADLINE: SignedDuration = SignedDuration::from_secs(5);

/// Timeout of a quick query once another member has answered all its queries. Without it, a hung member would
/// delay the poll by the much longer deadline for scans.
const QUICK_QUERY_TIMEOUT: SignedDuration = SignedDuration::from_secs(5);

fn asks_leases(query: &Query) -> bool {
    matches!(query, Query::Moves { .. } | Query::LeasesOf(_))
}

/// Returns `true` if the query is fast in a cluster of any size. Zones and jobs are not: they come from
/// tables that may be long.
fn is_quick(query: &Query) -> bool {
    matches!(
        query,
        Query::Cluster
            | Query::Liveness
            | Query::Nodes
            | Query::Stores
            | Query::Sizes
            | Query::Connections
            | Query::Abandoned
            | Query::Settings(_)
            | Query::StoredSettings(_)
    )
}

/// Runs one query. Once another member has answered all its queries (`others_answered`), a query that should
/// be fast fails after a short timeout, so that one hanging member does not hold up the poll. The timeout
/// grows with the gateway's `round_trip`. For queries that ask lease holders, it also grows with
/// `longest_scan`, the longest time that listing the ranges has taken.
async fn fetch(
    ports: &Ports,
    gateway: &Address,
    query: &Query,
    others_answered: &AtomicBool,
    longest_scan: SignedDuration,
    round_trip: SignedDuration,
) -> Result<Answer, PortError> {
    let mut fetch = ports.facts.fetch(gateway, query);
    let timeout = match query {
        // A lease holder that hangs must not hold up the poll.
        _ if asks_leases(query) => QUICK_QUERY_TIMEOUT.saturating_add(longest_scan.saturating_mul(2)),
        Query::Touch { .. } => QUICK_QUERY_TIMEOUT.saturating_add(longest_scan).saturating_mul(2),
        // The gateway waits for every node, and the answer only serves to show progress.
        Query::Blocks(_) => QUICK_QUERY_TIMEOUT,
        _ if is_quick(query) => QUICK_QUERY_TIMEOUT,
        _ => return fetch.await,
    };
    let timeout = timeout.saturating_add(round_trip.saturating_mul(2));

    loop {
        let timer = ports.clock.await_deadline(later(ports.clock.now(), timeout));
        match select(fetch, timer).await {
            Either::Left((result, _)) => return result,
            Either::Right(_) if others_answered.load(Ordering::Relaxed) => {
                let text =
                    format!("{gateway} has not answered within {} s, while others answer", timeout.as_secs());
                return Err(PortError::new(PortErrorKind::Deadline, text));
            }
            // No other member has finished either, so keep waiting.
            Either::Right(((), rest)) => fetch = rest,
        }
        yield_now().await;
    }
}

/// Performs a poll. Queries the gateways concurrently, and runs the queries of each gateway in order.
pub(super) async fn perform_poll(ports: &Ports, look: &Look) -> Looked {
    let mut looked = Looked::default();
    let polls = query_gateways(ports, look).await;
    let quickest = polls.iter().flat_map(|poll| &poll.quick_times).min();
    let round_trip = quickest.copied().filter(|time| *time <= LONGEST_ROUND_TRIP).unwrap_or_default();
    let cost =
        |times: &[SignedDuration]| times.iter().map(|took| without_round_trip(*took, round_trip)).sum();

    for poll in polls {
        looked.replies.extend(poll.replies);
        looked.scan_took = looked.scan_took.max(cost(&poll.scan_times));
        looked.leases_took = looked.leases_took.max(cost(&poll.lease_times));
        looked.quickest = [looked.quickest, poll.liveness_took].into_iter().flatten().min();
    }

    looked.can_nudge = ports.queue.is_some();
    looked.means = ports.control.means();
    looked.owned = ports.lifecycle.owned();

    // For a decommission status, KWDB also reads the list of all ranges, so that time counts as a scan. This
    // poll's count has just read the same list. Any time beyond that is for logging in, and is no load.
    let began = ports.clock.now();
    looked.statuses = read_statuses(ports, look, &looked.replies).await;
    if looked.statuses.iter().all(|(_, statuses)| statuses.is_ok()) {
        let status_took: SignedDuration = cost(&[ports.clock.now().duration_since(began)]);
        looked.scan_took += status_took.min(looked.scan_took);
    }

    looked.hosts = inspect_hosts(ports, look).await;
    looked.processes = inspect_processes(ports, look).await;
    looked.shutdowns = find_shutdowns(ports, look).await;
    looked.ready = probe_readiness(ports, look).await;
    looked.certificates = inspect_certificates(ports, look).await;
    looked.begun = find_running_actions(ports, look).await;
    if let Some(members) = &look.authority {
        looked.authority = inspect_authority(ports.certificates.as_deref(), members, Some(&*ports.clock))
            .await
            .map(fact_from);
    }
    looked
}

#[derive(Default)]
struct GatewayPoll {
    replies: Vec<Reply>,
    scan_times: Vec<SignedDuration>,
    lease_times: Vec<SignedDuration>,
    quick_times: Vec<SignedDuration>,
    liveness_took: Option<SignedDuration>,
}

async fn query_gateways(ports: &Ports, look: &Look) -> Vec<GatewayPoll> {
    let mut gateways: Vec<&Address> = Vec::new();
    for (gateway, _) in &look.asks {
        if !gateways.contains(&gateway) {
            gateways.push(gateway);
        }
    }

    let any_answered = AtomicBool::new(false);
    join_all(gateways.into_iter().map(|gateway| query_gateway(ports, look, gateway, &any_answered))).await
}

/// Runs the queries of one gateway in order. Sets `any_answered` if all of them succeed.
async fn query_gateway(
    ports: &Ports,
    look: &Look,
    gateway: &Address,
    any_answered: &AtomicBool,
) -> GatewayPoll {
    let mut poll = GatewayPoll::default();
    for (_, query) in look.asks.iter().filter(|(asked, _)| asked == gateway) {
        let longest_scan = look.longest_scan.max(poll.scan_times.iter().sum());
        let began = ports.clock.now();
        let round_trip = poll.liveness_took.unwrap_or_default();
        let result = fetch(ports, gateway, query, any_answered, longest_scan, round_trip).await;
        let took = ports.clock.now().duration_since(began);

        // The time of a failed scan is its timeout, which says nothing about its cost.
        if scans_ranges(query) && result.is_ok() {
            poll.scan_times.push(took);
        } else if asks_leases(query) {
            poll.lease_times.push(took);
        } else if is_quick(query) && result.is_ok() {
            poll.quick_times.push(took);
        }
        if matches!(query, Query::Liveness) && result.is_ok() {
            poll.liveness_took = Some(took);
        }

        let is_silent = result.as_ref().is_err_and(|e| e.kind().is_transient());
        poll.replies.extend(reply_if_supported(gateway, query, result));
        if is_silent {
            // Do not wait for each of the gateway's other queries to time out.
            break;
        }
    }

    if poll.replies.iter().all(|reply| reply.result.is_ok()) {
        any_answered.store(true, Ordering::Relaxed);
        if let Some(query) = follow_up_query(&poll.replies) {
            let result = ports.facts.fetch(gateway, &query).await;
            poll.replies.extend(reply_if_supported(gateway, &query, result));
        }
    }
    poll
}

/// Reads the decommission statuses, except through gateways that have an error in `replies`.
async fn read_statuses(ports: &Ports, look: &Look, replies: &[Reply]) -> Vec<(Address, Statuses)> {
    let requests = look.statuses.iter().map(|(via, nodes)| async move {
        let gateway = &via.sql_address;
        let has_failed = replies.iter().any(|reply| reply.gateway == *gateway && reply.result.is_err());
        let statuses = if has_failed {
            Err(format!("{gateway} was not asked: it does not answer SQL"))
        } else {
            ports.control.status(via, nodes, STATUS_DEADLINE).await.map_err(|e| e.chain())
        };
        (gateway.clone(), statuses)
    });
    join_all(requests).await
}

async fn inspect_hosts(ports: &Ports, look: &Look) -> BTreeMap<HostName, Fact<HostFacts>> {
    let inspections = look.hosts.iter().map(|host| async move {
        let inspection = inspect_host(ports, look, host);
        let facts = if look.gone_hosts.contains(host) {
            read_within(&*ports.clock, GONE_HOST_DEADLINE, "the inspection", inspection).await
        } else {
            inspection.await
        };
        (host.clone(), fact_from(facts))
    });
    join_all(inspections).await.into_iter().collect()
}

async fn inspect_host(ports: &Ports, look: &Look, host: &HostName) -> Result<HostFacts, PortError> {
    let mut facts = ports.lifecycle.inspect(host).await?;

    if look.logs.contains(host) {
        let log = ports.lifecycle.log_end(host).await;
        facts.log_end = log.unwrap_or_else(|e| vec![format!("(it cannot be read: {})", e.chain())]);
    }

    let attempts = look.inbound.iter().map(|(from, to)| connect_from(&*ports.lifecycle, from, to));
    facts.setup.inbound = join_all(attempts).await.concat();
    Ok(facts)
}

async fn inspect_processes(ports: &Ports, look: &Look) -> BTreeMap<NodeId, ProcessState> {
    let inspections = look.processes.iter().map(|target| async move {
        let deadline = SignedDuration::try_from(target.deadline).unwrap_or(SignedDuration::MAX);
        let search = ports.lifecycle.process(target);
        let state = read_within(&*ports.clock, deadline, "the search for the process", search).await;
        (target.node, state.unwrap_or(ProcessState::Unknown))
    });
    join_all(inspections).await.into_iter().collect()
}

async fn find_shutdowns(ports: &Ports, look: &Look) -> BTreeMap<NodeId, bool> {
    // Data may be moving from a short replica meanwhile.
    const PATIENCE: SignedDuration = SignedDuration::from_secs(5);

    let questions = look.shutdowns.iter().map(|(node, address, started_at)| async move {
        let search = ports.lifecycle.was_asked_to_stop(address, *started_at);
        let answer = read_within(&*ports.clock, PATIENCE, "the search for a signal", search).await;
        (*node, answer.unwrap_or(false))
    });
    join_all(questions).await.into_iter().collect()
}

async fn probe_readiness(ports: &Ports, look: &Look) -> BTreeMap<Address, Fact<Option<Readiness>>> {
    let probes = look.ready.iter().map(|node| async move {
        let readiness = ports.lifecycle.readiness(node, READY_DEADLINE).await;
        (node.clone(), fact_from(readiness))
    });
    join_all(probes).await.into_iter().collect()
}

async fn inspect_certificates(ports: &Ports, look: &Look) -> BTreeMap<HostName, Fact<CertificateFacts>> {
    let inspections = look.certificates.iter().map(|job| async move {
        let facts = match &ports.certificates {
            Some(port) => {
                read_within(&*ports.clock, CERTIFICATES_DEADLINE, "the certificate check", port.look(job))
                    .await
            }
            None => Err(no_issuer_error()),
        };
        (job.host.clone(), fact_from(facts))
    });
    join_all(inspections).await.into_iter().collect()
}

/// For each action that was begun but whose outcome is unknown, asks the port that started it whether it is
/// still running.
async fn find_running_actions(ports: &Ports, look: &Look) -> Vec<(Act, Fact<Option<String>>)> {
    let requests = look.begun.iter().map(|(act, begun)| async move {
        let running = match begun {
            Begun::Mark(mark) => ports.control.mark_under_way(mark).await,
            Begun::Work(work) => ports.lifecycle.work_under_way(work).await,
        };
        (act.clone(), fact_from(running))
    });
    join_all(requests).await
}

fn no_issuer_error() -> PortError {
    let text = "no certificate issuer is configured; configure a CA, or put the certificates on the host \
                and do not request any";
    PortError::new(PortErrorKind::Config, text)
}

fn replica_counts(statuses: Vec<DecommissionStatus>) -> ActResult {
    ActResult::Counted(statuses.into_iter().map(|s| (s.node, s.replicas)).collect::<BTreeMap<_, _>>())
}

/// Returns the higher of two members' replica counts for each node. Omits a node unless both members
/// report it as marked.
fn agreed_replica_counts(
    nodes: &[NodeId],
    first: &[DecommissionStatus],
    second: &[DecommissionStatus],
) -> ActResult {
    let counts = nodes.iter().filter_map(|&node| {
        let highest = replicas_if_marked(first, node)?.max(replicas_if_marked(second, node)?);
        Some((node, highest))
    });
    ActResult::Counted(counts.collect())
}

fn replicas_if_marked(statuses: &[DecommissionStatus], node: NodeId) -> Option<u64> {
    let status = statuses.iter().find(|status| status.node == node)?;
    status.decommissioning.then_some(status.replicas)
}

pub(super) async fn perform_act(
    ports: &Ports,
    ledger: &Ledger,
    order: &Order,
) -> Result<ActResult, PortError> {
    // The lock was extended by exactly this time, so a slow link gets no more.
    let limit = order.time_limit();
    let lock_ends = ports.clock.await_deadline(later(ports.clock.now(), limit));
    match select(pin!(call_port(ports, ledger, order)), lock_ends).await {
        Either::Left((result, _)) => result,
        Either::Right(_) => Err(deadline_error("the action", limit)),
    }
}

async fn call_port(ports: &Ports, ledger: &Ledger, order: &Order) -> Result<ActResult, PortError> {
    let via = &order.via;
    let deadline = order.deadline.unsigned_abs();

    match &order.act {
        // The setting had no stored value, so reset it. Setting the old default explicitly would keep that
        // value after an upgrade.
        Act::RestoreSetting { name, value } => {
            settings::restore(ledger, &*ports.settings, &via.sql_address, name, value).await?;
            Ok(ActResult::Done(format!("{name} = {value}")))
        }
        Act::SetSetting { name, value, .. } => {
            ports.settings.set(&via.sql_address, name, value).await?;
            Ok(ActResult::Done(format!("{name} = {value}")))
        }
        Act::Certify { job } | Act::RestoreCertificates { job } | Act::CleanCertificates { job } => {
            let what = change_certificates(ports, order).await?;
            Ok(ActResult::Done(format!("{what} on host {}", job.host)))
        }
        Act::Start { host, mode, join, .. } => {
            let node = StartNode { host: host.clone(), mode: mode.clone(), join: join.clone(), deadline };
            ports.lifecycle.start(&node).await.map(start_result)
        }
        Act::WriteStartMode { host, mode } => {
            ports.lifecycle.write_start_mode(host, mode, deadline).await?;
            Ok(ActResult::Done(format!("{mode} is recorded on host {host}")))
        }
        Act::Install { host, action } => {
            let unplanned =
                || PortError::new(PortErrorKind::Config, format!("the plan installs nothing on host {host}"));
            let installation = ledger.plan.installation(host).ok_or_else(unplanned)?.clone();
            let join = ledger.plan.join_list(host).ok_or_else(unplanned)?.to_vec();

            let job = InstallHost { host: host.clone(), installation, action: *action, join, deadline };
            ports.lifecycle.install(&job).await.map(ActResult::Done)
        }
        Act::Enable { host } => {
            ports.lifecycle.enable(host, deadline).await?;
            Ok(ActResult::Done("enabled".into()))
        }
        Act::ClearData { host, directories } => {
            let job = ClearData { host: host.clone(), directories: directories.clone(), deadline };
            ports.lifecycle.clear_data(&job).await.map(ActResult::Done)
        }
        Act::Mark { nodes } => ports.control.mark(via, nodes, deadline).await.map(replica_counts),
        Act::MarkGone { nodes } => ports.control.mark_gone(via, nodes, deadline).await.map(replica_counts),
        Act::Confirm { nodes } => recount_replicas(ports, order, nodes).await,
        Act::Recommission { nodes } => {
            ports.control.recommission(via, nodes, deadline).await?;
            Ok(ActResult::Done("recommissioned".into()))
        }
        Act::Recopy { range, from, to } => {
            // KWDB takes the id of the receiving node for that of its store (`RelocateRange`, planner.go).
            ports.settings.relocate(&via.sql_address, *range, *from, NodeId(to.0), deadline).await?;
            Ok(ActResult::Done("relocated".into()))
        }
        Act::Drain { .. } => {
            ports.lifecycle.drain(stop_target(order)?).await?;
            Ok(ActResult::Done("drained".into()))
        }
        Act::Stop { .. } => {
            ports.lifecycle.stop(stop_target(order)?).await?;
            Ok(ActResult::Done("stopped".into()))
        }
    }
}

/// Installs, restores or cleans up certificates, and returns what was done.
async fn change_certificates(ports: &Ports, order: &Order) -> Result<&'static str, PortError> {
    let port = ports.certificates.as_deref().ok_or_else(no_issuer_error)?;
    let job = order.certify.as_ref().ok_or_else(|| {
        PortError::new(PortErrorKind::Config, "the host that needs certificates is not known")
    })?;

    match &order.act {
        Act::Certify { .. } => port.install(job).await.map(|()| "certificates installed"),
        Act::RestoreCertificates { .. } => port.restore(job).await.map(|()| "certificates restored"),
        _ => port.clean(job).await.map(|()| "temporary files removed"),
    }
}

fn start_result(outcome: StartOutcome) -> ActResult {
    match outcome {
        StartOutcome::Started => ActResult::Done("the start command returned".into()),
        StartOutcome::StillStarting(pid) => ActResult::Done(format!("still starting, pid {pid}")),
        StartOutcome::Failed(message) => ActResult::Failed { kind: PortErrorKind::CommandFailed, message },
    }
}

/// Asks the gateway how many replicas the marked `nodes` still have. If `order.also` names a second member,
/// asks that one too and combines the answers.
async fn recount_replicas(ports: &Ports, order: &Order, nodes: &[NodeId]) -> Result<ActResult, PortError> {
    let deadline = order.deadline.unsigned_abs();
    let Some(first) = ports.control.status(&order.via, nodes, deadline).await? else {
        // The port cannot read a status, but repeating the mark also returns the counts.
        return ports.control.mark(&order.via, nodes, deadline).await.map(replica_counts);
    };

    let second = match &order.also {
        Some(also) => ports.control.status(also, nodes, deadline).await?.unwrap_or_default(),
        None => first.clone(),
    };
    Ok(agreed_replica_counts(nodes, &first, &second))
}

fn stop_target(order: &Order) -> Result<&StopNode, PortError> {
    order
        .target
        .as_ref()
        .ok_or_else(|| PortError::new(PortErrorKind::Config, "the node to stop is not known"))
}
