//! Performs polls and actions through the ports.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use jiff::SignedDuration;

use super::event::{Begun, Look, Looked, Order};
use crate::fact::Fact;
use crate::installation::InstallHost;
use crate::journal::{Act, ActResult, Ledger};
use crate::observation::Reply;
use crate::ports::{
    AuthorityFacts, CertificateControl, ClearData, Clock, DecommissionStatus, PortError, PortErrorKind,
    Ports, ProcessState, StartNode, StartOutcome,
};
use crate::rows::{Answer, Query};
use crate::time::later;
use crate::topology::{Address, HostName, NodeId};

/// Deadline for a decommission status request, which scans the meta ranges.
const STATUS_DEADLINE: Duration = Duration::from_secs(30);

/// Deadline for a readiness request.
const READY_DEADLINE: Duration = Duration::from_secs(5);

/// Deadline for inspecting certificates, so that a hung issuer cannot block the poll. It spans several of the
/// port's own deadlines.
const CERTIFICATES_DEADLINE: SignedDuration = SignedDuration::from_mins(3);

/// Timeout of a quick query once another member has answered all its queries. Without it, a hung member would
/// delay the poll by the much longer deadline for scans.
const QUICK_QUERY_TIMEOUT: SignedDuration = SignedDuration::from_secs(5);

fn scans_ranges(query: &Query) -> bool {
    matches!(query, Query::Ranges | Query::ReplicaCounts(_) | Query::RangesOn { .. })
}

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
            | Query::Abandoned
            | Query::Settings(_)
            | Query::StoredSettings(_)
    )
}

/// Runs one query. A quick query or a lease lookup times out early if `others_answered` is set, which means that
/// another member has answered all its queries.
async fn fetch(
    ports: &Ports,
    gateway: &Address,
    query: &Query,
    others_answered: &AtomicBool,
    longest_scan: SignedDuration,
) -> Result<Answer, PortError> {
    let mut fetch = ports.facts.fetch(gateway, query);
    let late = match query {
        // A lease holder that hangs must not hold up the poll.
        _ if asks_leases(query) => QUICK_QUERY_TIMEOUT.saturating_add(longest_scan.saturating_mul(2)),
        // The gateway waits for every node, and the answer only serves to show progress.
        Query::Blocks(_) => QUICK_QUERY_TIMEOUT,
        _ if is_quick(query) => QUICK_QUERY_TIMEOUT,
        _ => return fetch.await,
    };
    loop {
        let pause = ports.clock.await_deadline(later(ports.clock.now(), late));
        match select(fetch, pause).await {
            Either::Left((result, _)) => return result,
            Either::Right(_) if others_answered.load(Ordering::Relaxed) => {
                let text = format!("{gateway} has not answered within {late:#}, while others answer");
                return Err(PortError::new(PortErrorKind::Deadline, text));
            }
            Either::Right(((), rest)) => fetch = rest,
        }
        yield_now().await;
    }
}

/// Returns the reply for a result, or `None` if the source does not support an optional query.
pub(super) fn reply_if_supported(
    gateway: &Address,
    query: &Query,
    result: Result<Answer, PortError>,
) -> Option<Reply> {
    let is_unsupported = result.as_ref().is_err_and(|e| e.kind() == PortErrorKind::Unsupported);
    let result = result.map_err(|e| format!("{gateway}: {}", e.chain()));
    (!is_unsupported || !query.is_optional()).then(|| Reply {
        gateway: gateway.clone(),
        query: query.clone(),
        result,
    })
}

/// Returns the query that is needed to interpret the replies of one gateway, if there is one.
pub(super) fn follow_up_query(replies: &[Reply]) -> Option<Query> {
    replies.iter().find_map(|reply| reply.result.as_ref().ok()?.rows.follow_up())
}

/// Yields once, so that the poll's other queries can run even if the clock's sleep returns immediately.
async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Performs a poll. Queries the gateways concurrently, and runs the queries of each gateway in order.
pub(super) async fn perform_look(ports: &Ports, look: &Look) -> Looked {
    let mut gateways: Vec<&Address> = Vec::new();
    for (gateway, _) in &look.asks {
        if !gateways.contains(&gateway) {
            gateways.push(gateway);
        }
    }
    let answered = &AtomicBool::new(false);
    let per_gateway = gateways.into_iter().map(|gateway| async move {
        let mut replies = Vec::new();
        let (mut scan_took, mut leases_took, mut quickest) =
            (SignedDuration::ZERO, SignedDuration::ZERO, None);
        for (_, query) in look.asks.iter().filter(|(g, _)| g == gateway) {
            let begun = ports.clock.now();
            let result = fetch(ports, gateway, query, answered, look.longest_scan.max(scan_took)).await;
            let took = ports.clock.now().duration_since(begun);
            if scans_ranges(query) {
                scan_took += took;
            } else if asks_leases(query) {
                leases_took += took;
            } else if matches!(query, Query::Liveness) && result.is_ok() {
                quickest = Some(took);
            }
            let failed = result.as_ref().err().map(PortError::kind);
            replies.extend(reply_if_supported(gateway, query, result));
            if failed.is_some_and(PortErrorKind::is_transient) {
                // The gateway is not answering, so do not wait for each of its other queries to time out.
                break;
            }
        }
        if replies.iter().all(|r| r.result.is_ok()) {
            answered.store(true, Ordering::Relaxed);
            if let Some(query) = follow_up_query(&replies) {
                replies.extend(reply_if_supported(gateway, &query, ports.facts.fetch(gateway, &query).await));
            }
        }
        (replies, scan_took, leases_took, quickest)
    });
    let mut looked = Looked::default();
    for (replies, scan_took, leases_took, quickest) in join_all(per_gateway).await {
        looked.leases_took = looked.leases_took.max(leases_took);
        looked.replies.extend(replies);
        looked.scan_took = looked.scan_took.max(scan_took);
        looked.quickest = [looked.quickest, quickest].into_iter().flatten().min();
    }
    looked.can_nudge = ports.queue.is_some();
    looked.means = ports.control.means();
    looked.owned = ports.lifecycle.owned();
    let begun = ports.clock.now();
    let late = |gateway: &Address| looked.replies.iter().any(|r| r.gateway == *gateway && r.result.is_err());
    let statuses = look.statuses.iter().map(|(via, nodes)| {
        let late = late(&via.sql_address);
        async move {
            let said = match late {
                true => Err(format!("{} was not asked: it does not answer SQL", via.sql_address)),
                false => ports.control.status(via, nodes, STATUS_DEADLINE).await.map_err(|e| e.chain()),
            };
            (via.sql_address.clone(), said)
        }
    });
    looked.statuses = join_all(statuses).await;
    // Status requests also scan the meta ranges.
    looked.scan_took += ports.clock.now().duration_since(begun);
    let hosts = look.hosts.iter().map(|host| async move {
        let mut facts = ports.lifecycle.inspect(host).await;
        if let (Ok(facts), true) = (&mut facts, look.logs.contains(host)) {
            let log = ports.lifecycle.log_end(host).await;
            facts.log_end = log.unwrap_or_else(|e| vec![format!("(it cannot be read: {})", e.chain())]);
        }
        if let Ok(facts) = &mut facts {
            let attempts =
                look.inbound.iter().map(|(from, to)| super::reach::connect_from(&*ports.lifecycle, from, to));
            facts.setup.inbound = join_all(attempts).await.concat();
        }
        (host.clone(), facts.map_or_else(|e| Fact::Unknown(e.chain()), Fact::Known))
    });
    looked.hosts = join_all(hosts).await.into_iter().collect();
    let processes = look.processes.iter().map(|node| async move {
        (node.node, ports.lifecycle.process(node).await.unwrap_or(ProcessState::Unknown))
    });
    looked.processes = join_all(processes).await.into_iter().collect();
    let ready = look.ready.iter().map(|node| async move {
        let told = ports.lifecycle.readiness(node, READY_DEADLINE).await;
        (node.clone(), told.map_or_else(|e| Fact::Unknown(e.chain()), Fact::Known))
    });
    looked.ready = join_all(ready).await.into_iter().collect();
    let certificates = look.certificates.iter().map(|job| async move {
        let facts = match &ports.certificates {
            Some(port) => within_certificates_deadline(&*ports.clock, port.look(job)).await,
            None => Err(no_issuer_error()),
        };
        (job.host.clone(), facts.map_or_else(|e| Fact::Unknown(e.chain()), Fact::Known))
    });
    looked.certificates = join_all(certificates).await.into_iter().collect();
    let begun = look.begun.iter().map(|(act, begun)| async move {
        let told = match begun {
            Begun::Mark(mark) => ports.control.mark_under_way(mark).await,
            Begun::Work(work) => ports.lifecycle.work_under_way(work).await,
        };
        (act.clone(), told.map_or_else(|e| Fact::Unknown(e.chain()), Fact::Known))
    });
    looked.begun = join_all(begun).await;
    if let Some(members) = &look.authority {
        looked.authority =
            inspect_authority(ports.certificates.as_deref(), members, Some(&*ports.clock)).await;
    }
    looked
}

/// Awaits an inspection of certificates for at most `CERTIFICATES_DEADLINE`.
async fn within_certificates_deadline<T>(
    clock: &dyn Clock,
    looking: impl Future<Output = Result<T, PortError>>,
) -> Result<T, PortError> {
    let limit = later(clock.now(), CERTIFICATES_DEADLINE);
    match select(pin!(looking), clock.await_deadline(limit)).await {
        Either::Left((found, _)) => found,
        Either::Right(_) => {
            let text = format!("the certificate check did not finish within {CERTIFICATES_DEADLINE:#}");
            Err(PortError::new(PortErrorKind::Deadline, text))
        }
    }
}

fn no_issuer_error() -> PortError {
    let text = "no certificate issuer is configured; configure a CA, or put the certificates on the host and do \
     not request any";
    PortError::new(PortErrorKind::Config, text)
}

/// Inspects the CA. Returns `None` if no CA is configured.
pub(super) async fn inspect_authority(
    port: Option<&dyn CertificateControl>,
    members: &[HostName],
    clock: Option<&dyn Clock>,
) -> Option<Fact<AuthorityFacts>> {
    let reading = port.filter(|port| port.issues())?.authority(members);
    let facts = match clock {
        Some(clock) => within_certificates_deadline(clock, reading).await,
        None => reading.await,
    };
    Some(facts.map_or_else(|e| Fact::Unknown(e.chain()), Fact::Known))
}

fn replica_counts(statuses: Vec<DecommissionStatus>) -> ActResult {
    ActResult::Counted(statuses.into_iter().map(|s| (s.node, s.replicas)).collect::<BTreeMap<_, _>>())
}

/// Returns the highest replica count that any member reports for each node. Omits a node unless all members
/// report it as marked.
fn agreed_replica_counts(nodes: &[NodeId], said: &[Vec<DecommissionStatus>]) -> ActResult {
    let most = |node: &NodeId| {
        let of = |said: &Vec<DecommissionStatus>| {
            let status = said.iter().find(|s| s.node == *node)?;
            status.decommissioning.then_some(status.replicas)
        };
        said.iter().map(of).collect::<Option<Vec<u64>>>()?.into_iter().max().map(|most| (*node, most))
    };
    ActResult::Counted(nodes.iter().filter_map(most).collect())
}

pub(super) async fn perform_act(
    ports: &Ports,
    ledger: &Ledger,
    order: &Order,
) -> Result<ActResult, PortError> {
    let (plan, via) = (&ledger.plan, &order.via);
    let deadline: Duration = order.deadline.unsigned_abs();
    let target = || {
        order
            .target
            .clone()
            .ok_or_else(|| PortError::new(PortErrorKind::Config, "the node to stop is not known"))
    };
    match &order.act {
        // The setting had no stored value, so reset it. Setting the old default explicitly would keep that
        // value after an upgrade.
        Act::RestoreSetting { name, value } if ledger.stored.get(name) == Some(&None) => {
            match ports.settings.reset(&via.sql_address, name).await {
                Err(e) if e.kind() == PortErrorKind::Unsupported => {
                    ports.settings.set(&via.sql_address, name, value).await?
                }
                result => result?,
            }
            Ok(ActResult::Done(format!("{name} = {value}")))
        }
        Act::SetSetting { name, value, .. } | Act::RestoreSetting { name, value } => {
            ports.settings.set(&via.sql_address, name, value).await?;
            Ok(ActResult::Done(format!("{name} = {value}")))
        }
        Act::Certify { job } | Act::RestoreCertificates { job } | Act::CleanCertificates { job } => {
            let port = ports.certificates.as_deref().ok_or_else(no_issuer_error)?;
            let wanted = order.certify.as_ref().ok_or_else(|| {
                PortError::new(PortErrorKind::Config, "the host that needs certificates is not known")
            })?;
            let what = match &order.act {
                Act::Certify { .. } => port.install(wanted).await.map(|()| "certificates installed"),
                Act::RestoreCertificates { .. } => {
                    port.restore(wanted).await.map(|()| "certificates restored")
                }
                _ => port.clean(wanted).await.map(|()| "temporary files removed"),
            };
            what.map(|what| ActResult::Done(format!("{what} on host {}", job.host)))
        }
        Act::Start { host, mode, join, .. } => {
            let node = StartNode { host: host.clone(), mode: mode.clone(), join: join.clone(), deadline };
            Ok(match ports.lifecycle.start(&node).await? {
                StartOutcome::Started => ActResult::Done("the start command returned".into()),
                StartOutcome::StillStarting(pid) => ActResult::Done(format!("still starting, pid {pid}")),
                StartOutcome::Failed(message) => {
                    ActResult::Failed { kind: PortErrorKind::CommandFailed, message }
                }
            })
        }
        Act::WriteStartMode { host, mode } => {
            ports.lifecycle.write_start_mode(host, mode, deadline).await?;
            Ok(ActResult::Done(format!("{mode} is recorded on host {host}")))
        }
        Act::Install { host, action } => {
            let planned = plan.installation(host).cloned().zip(plan.join_list(host).map(<[_]>::to_vec));
            let unplanned =
                || PortError::new(PortErrorKind::Config, format!("the plan installs nothing on host {host}"));
            let (installation, join) = planned.ok_or_else(unplanned)?;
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
        Act::Confirm { nodes } => {
            let status = |via| ports.control.status(via, nodes, deadline);
            let Some(first) = status(via).await? else {
                return ports.control.mark(via, nodes, deadline).await.map(replica_counts);
            };
            let second = match &order.also {
                Some(also) => status(also).await?.unwrap_or_default(),
                None => first.clone(),
            };
            Ok(agreed_replica_counts(nodes, &[first, second]))
        }
        Act::Recommission { nodes } => {
            ports.control.recommission(via, nodes, deadline).await?;
            Ok(ActResult::Done("recommissioned".into()))
        }
        Act::Drain { .. } => {
            ports.lifecycle.drain(&target()?).await?;
            Ok(ActResult::Done("drained".into()))
        }
        Act::Stop { .. } => {
            ports.lifecycle.stop(&target()?).await?;
            Ok(ActResult::Done("stopped".into()))
        }
    }
}
