//! Checks on the health of ranges.

use std::collections::{BTreeMap, BTreeSet};

use super::subjects::{comma_separated, name};
use super::{Cause, Check, InRepair, PAGE, Problem, Severities, Subject, truncated_list};
use crate::assess::{Context, Retry, Severity};
use crate::fact::Fact;
use crate::observation::health::{UnderReplicated, live_nodes, lost_stores, page_health, stale_status};
use crate::policy::TIME_UNTIL_DEAD;
use crate::rows::RangeRow;
use crate::topology::{NodeClass, NodeId, RangeId, StoreId};

struct RangeIndex<'a>(BTreeMap<RangeId, &'a RangeRow>);

impl<'a> RangeIndex<'a> {
    fn new(cx: &Context<'a>) -> Self {
        let rows = cx.obs.ranges.known();
        Self(rows.into_iter().flatten().map(|r| (r.range_id, r)).collect())
    }

    fn stores(&self, id: RangeId) -> &'a [StoreId] {
        self.0.get(&id).map_or(&[], |r| r.replicas.as_slice())
    }

    fn is_of_user(&self, id: RangeId) -> bool {
        self.0.get(&id).is_some_and(|range| range.is_of_user())
    }

    /// Formats a range as `r58 (app.kv) on s1, s2, s3`.
    fn describe(&self, id: RangeId) -> String {
        let Some(row) = self.0.get(&id) else { return id.to_string() };
        let what = row.label();
        let stores: Vec<String> = row.replicas.iter().map(ToString::to_string).collect();
        format!("{id} ({what}) on {}", stores.join(", "))
    }
}

pub(super) const RANGES_AVAILABLE: Check = Check {
    name: "ranges-available",
    what: "every range has a live quorum",
    source: PAGE,
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Refuses(Cause::DataLoss),
    subject: Some(Subject::Health),
    run: check_available,
    ..Check::DEFAULT
};

fn check_available(cx: &Context<'_>) -> Vec<Problem> {
    let health = match &cx.health {
        Fact::Known(health) => health,
        Fact::Unknown(why) => return vec![Problem::unknown("the health of ranges", why).after_secs(10)],
    };
    if health.unavailable.is_empty() {
        return Vec::new();
    }

    let names = RangeIndex::new(cx);
    let stores = health.unavailable.iter().flat_map(|id| names.stores(*id));
    let holders = stores.filter_map(|store| cx.obs.node_of_store(*store)).map(|node| node.id);
    let is_live = |id: NodeId| live_nodes(cx.obs).any(|live| live.id == id);
    let down: BTreeSet<NodeId> = holders.filter(|id| !is_live(*id)).collect();
    let cure = if cx.is_repair() {
        format!(
            "bring back enough of {} with their existing stores; if you cannot, first save the tables that still \
             answer, and restore the others from a backup, as \"A quorum is lost for good\" in docs/failures.md describes",
            comma_separated(down)
        )
    } else {
        format!("bring back the nodes that hold their replicas: {}", comma_separated(down))
    };

    let message = format!("ranges without a live quorum: {} of {}", health.unavailable.len(), health.total);
    let mut evidence = Vec::new();
    let tables = truncated_list(health.unavailable_tables(cx.obs), cx.policy.list_ranges);
    if !tables.is_empty() {
        evidence.push(format!("tables: {}", tables.join(", ")));
    }

    let mut ranges = health.unavailable.clone();
    // The list is truncated, so put the ranges of users' tables first.
    ranges.sort_by_key(|id| !names.is_of_user(*id));
    evidence.extend(truncated_list(ranges.iter().map(|id| names.describe(*id)), cx.policy.list_ranges));

    let retry = Retry::WhenFactChanges("unavailable ranges".to_owned());
    vec![Problem::new(message).evidence(evidence).cure(cure).retry(retry)]
}

fn describe_under_replicated(cx: &Context<'_>, ranges: &[UnderReplicated]) -> Vec<String> {
    let names = RangeIndex::new(cx);
    truncated_list(
        ranges.iter().map(|u| format!("{}: {} live, needs {}", names.describe(u.range), u.have, u.need)),
        cx.policy.list_ranges,
    )
}

pub(super) const RANGES_REPLICATED: Check = Check {
    name: "ranges-replicated",
    what: "every range has the live replicas that it needs",
    source: PAGE,
    severities: Severities {
        scale_out: Some(Severity::Warn),
        scale_in: Some(Severity::Refuse),
        replace: Some(Severity::Refuse),
        ..Severities::NONE
    },
    repair: InRepair::Skipped,
    subject: Some(Subject::Health),
    run: check_replicated,
    ..Check::DEFAULT
};

fn check_replicated(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(health) = &cx.health else { return Vec::new() };
    if health.under_replicated.is_empty() {
        return Vec::new();
    }

    let names = RangeIndex::new(cx);
    let stores = health.under_replicated.iter().flat_map(|short| names.stores(short.range));
    let lost = lost_stores(cx.obs, stores.copied().collect());
    let empty_member = cx.obs.of_class(NodeClass::Member).find(|node| node.replicas == Fact::Known(0));
    let cure = if !lost.is_empty() {
        format!(
            "restart the node with its missing store, or wait: KWDB replaces a lost store's replicas \
             after {TIME_UNTIL_DEAD}"
        )
    } else if let Some(node) = empty_member {
        format!(
            "wait a minute; if {} still has no replica then, make sure that the other members can connect to \
             that address, and that the node listens there",
            name(node)
        )
    } else {
        "wait until the cluster has replicated them; bring back or remove nodes that are down".to_owned()
    };

    let message = format!("under-replicated ranges: {} of {}", health.under_replicated.len(), health.total);
    let lost = lost.iter().map(|store| format!("{store} is lost: no node reports it"));
    vec![
        Problem::new(message)
            .evidence(lost)
            .evidence(describe_under_replicated(cx, &health.under_replicated))
            .cure(cure)
            .after_secs(60),
    ]
}

pub(super) const RANGES_UNCLEAR: Check = Check {
    name: "ranges-unclear",
    what: "each range's zone configuration is clear; else the greatest number of replicas counts",
    source: "descriptors do not name partitions",
    severities: Severities::for_changes(Severity::Warn),
    run: report_unclear_factors,
    ..Check::DEFAULT
};

/// Reports ranges that may be under-replicated, but whose replication factor is unclear. For example, the
/// ranges of a dropped or truncated table remain until garbage collection (25 hours by default), but
/// `kwdb_internal.zones` no longer has their zone.
fn report_unclear_factors(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(health) = &cx.health else { return Vec::new() };
    if health.unclear.is_empty() {
        return Vec::new();
    }

    let message = format!(
        "ranges that may be under-replicated, but whose table was dropped or has zones with different \
         replication factors: {} of {}",
        health.unclear.len(),
        health.total
    );
    let mut lines = describe_under_replicated(cx, &health.unclear);
    lines.push(match page_health(cx.obs, cx.policy.max_status_age) {
        Fact::Known(metrics) => {
            format!("the query in KWDB's manual counts {} under-replicated", metrics.under_replicated)
        }
        Fact::Unknown(why) => format!("the query in KWDB's manual: unknown ({why})"),
    });
    vec![Problem::new(message).evidence(lines)]
}

pub(super) const RANGES_MAPPED: Check = Check {
    name: "ranges-mapped",
    what: "every replica is on a store of a known node",
    source: "unknown is never a pass",
    severities: Severities {
        scale_out: Some(Severity::Warn),
        scale_in: Some(Severity::Refuse),
        replace: Some(Severity::Refuse),
        ..Severities::NONE
    },
    repair: InRepair::Refuses(Cause::DataLoss),
    subject: Some(Subject::Health),
    run: check_stores_known,
    ..Check::DEFAULT
};

fn check_stores_known(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(health) = &cx.health else { return Vec::new() };
    if health.unmapped.is_empty() {
        return Vec::new();
    }

    let names = RangeIndex::new(cx);
    vec![
        Problem::new(format!(
            "ranges with a replica on a store whose node, or whose node's liveness, is unknown: {} of {}",
            health.unmapped.len(),
            health.total
        ))
        .evidence(truncated_list(health.unmapped.iter().map(|id| names.describe(*id)), cx.policy.list_ranges))
        .cure("wait until every node has written its status (every 10 s)")
        .after_secs(15),
    ]
}

pub(super) const MOVES_UNDER_WAY: Check = Check {
    name: "moves-under-way",
    what: "no replica is being moved",
    source: "a learner is a copy being made",
    severities: Severities::for_changes(Severity::Warn),
    run: report_moving_replicas,
    ..Check::DEFAULT
};

fn report_moving_replicas(cx: &Context<'_>) -> Vec<Problem> {
    match &cx.health {
        Fact::Known(health) if health.with_learners > 0 => {
            vec![
                Problem::new(format!("ranges with a replica being moved: {}", health.with_learners))
                    .after_secs(60),
            ]
        }
        _ => Vec::new(),
    }
}

pub(super) const PAGE_QUERY: Check = Check {
    name: "page-query",
    what: "the query of the KWDB page finds no unavailable and no under-replicated range",
    source: PAGE,
    severities: Severities {
        scale_out: Some(Severity::Warn),
        scale_in: Some(Severity::Refuse),
        replace: Some(Severity::Refuse),
        ..Severities::NONE
    },
    repair: InRepair::Warns,
    subject: Some(Subject::Health),
    run: check_health_metrics,
    ..Check::DEFAULT
};

/// Checks that the nodes' own metrics count no unavailable or under-replicated range, as KWDB's manual asks.
fn check_health_metrics(cx: &Context<'_>) -> Vec<Problem> {
    // The check `status-fresh` reports missing and stale status rows.
    if !stale_status(cx.obs, cx.policy.max_status_age).is_empty() {
        return Vec::new();
    }
    let sums = match page_health(cx.obs, cx.policy.max_status_age) {
        Fact::Known(sums) => sums,
        Fact::Unknown(why) => {
            let what = "the result of the health query in KWDB's manual";
            return vec![Problem::unknown(what, &why).after_secs(15)];
        }
    };

    // Under-replication is expected in single-replica mode and during a repair. The metrics cannot show
    // whether only the gone nodes' replicas are missing.
    let under = if cx.single_replica() || cx.is_repair() { 0 } else { sums.under_replicated };
    if sums.unavailable == 0 && under == 0 {
        return Vec::new();
    }

    // The metrics lag behind the descriptors, and a scale-out endangers no replica.
    let is_whole = cx.health.known().is_some_and(|health| health.is_good() && health.unclear.is_empty());
    if is_whole && cx.change.remove.is_empty() {
        return Vec::new();
    }

    let message = format!(
        "the nodes' metrics report {} unavailable and {under} under-replicated ranges",
        sums.unavailable
    );
    let cure = "wait until the cluster has replicated them; metrics lag by up to 10 s";
    vec![Problem::new(message).cure(cure).after_secs(15)]
}

pub(super) const STATUS_FRESH: Check = Check {
    name: "status-fresh",
    what: "every live node has written its status lately",
    source: "rows of kv_store_status are never deleted (observed)",
    severities: Severities {
        scale_out: Some(Severity::Warn),
        scale_in: Some(Severity::Refuse),
        replace: Some(Severity::Refuse),
        ..Severities::NONE
    },
    repair: InRepair::Warns,
    subject: Some(Subject::Health),
    run: check_status_fresh,
    ..Check::DEFAULT
};

fn check_status_fresh(cx: &Context<'_>) -> Vec<Problem> {
    let stale = stale_status(cx.obs, cx.policy.max_status_age);
    if stale.is_empty() {
        return Vec::new();
    }

    let most = cx.policy.max_status_age.as_secs();
    vec![
        Problem::new(format!(
            "status rows of live nodes that are missing or older than {most} s: {}",
            stale.len()
        ))
        .evidence(stale.iter().map(|(node, why)| format!("{node} {why}")))
        .cure("wait: a node writes its status every 10 s; if this persists, check that node")
        .after_secs(15),
    ]
}

pub(super) const PURGATORY: Check = Check {
    name: "purgatory",
    what: "the allocator finds a place for every replica",
    source: "gauge queue.replicate.purgatory",
    severities: Severities::for_changes(Severity::Warn),
    repair: InRepair::Skipped,
    run: check_purgatory,
    ..Check::DEFAULT
};

/// Reports stores with replicas in KWDB's "purgatory", where those wait for which it has found no store.
fn check_purgatory(cx: &Context<'_>) -> Vec<Problem> {
    live_nodes(cx.obs)
        .flat_map(|n| n.stores.values().map(move |s| (n, s)))
        .filter_map(|(node, store)| match store.status.replicate_purgatory {
            Some(0) => None,
            Some(stuck) => Some(
                Problem::new(format!("replicas of {} that KWDB cannot place on any store: {stuck}", node.id))
                    .evidence([format!("queue.replicate.purgatory of {} is {stuck}", store.id)]),
            ),
            None => Some(Problem::new(format!("queue.replicate.purgatory of {} is unknown: NULL", store.id))),
        })
        .collect()
}
