//! Checks that a change cannot spread the loss of a short time-series replica.
//!
//! The lease holder sends each copy. A node that is marked first gives its leases away, so its removal copies
//! good replicas. Any other move can copy the short replica, and then delete a good one.

use std::collections::BTreeSet;

use super::settings::is_off;
use super::{Cause, Check, InRepair, Input, Problem, Severities, When, balances_series, truncated_list};
use crate::assess::{Context, Membership, Remedy, Severity};
use crate::comparison::{
    self, CRASH_CHECK, Comparison, Effort, FailedCount, NoRewrite, ShortReplica, describe_failures,
    describe_loss, describe_suspicion, list_tables, may_cache_ranges, name_tables,
    rule_that_keeps_duplicates, series_ranges,
};
use crate::fact::Fact;
use crate::observation::Observation;
use crate::observation::health::range_health;
use crate::policy::{DEDUP_RULE, FOLLOWER_READS, MIN_MEMBERS, RANGE_CACHE, TS_REBALANCE, is_default};
use crate::request::{Options, Redistribution, SHORT_REPLICAS_RISK};
use crate::topology::{NodeClass, NodeId, StartMode, format_node_ids};
use crate::words::about;

const OVERRIDDEN: &str = "copy the stores before this change begins";

const START_MEMBERS: &str =
    "first start the members that are down, because they may have the best copy, and compare again";

/// Returns `true` if a change can make KWDB copy a time-series range.
pub fn copies_series(obs: &Observation, change: &Membership) -> bool {
    if obs.start_mode() == Fact::Known(StartMode::SingleReplica) {
        return false;
    }

    let leaving = Vec::from_iter(change.remove.iter().filter_map(|id| obs.nodes.get(id)));
    series_ranges(obs).any(|range| !change.add.is_empty() || leaving.iter().any(|node| node.holds(range)))
}

pub(super) const ROWS_COMPARED: Check = Check {
    name: comparison::EXTENT_CHECK,
    what: "in how many time-series ranges the rows were compared",
    source: "each count scans the meta ranges (server/admin.go)",
    severities: Severities::for_changes(Severity::Info),
    inputs: &[Input::Cluster, Input::Rows],
    when: &[When::Plan],
    run: note_extent,
    ..Check::DEFAULT
};

fn note_extent(cx: &Context<'_>) -> Vec<Problem> {
    let Some(rows) = cx.comparison() else { return Vec::new() };

    let mut text = rows.to_string();
    if cx.is_repair() && rows.short.is_empty() && !rows.is_complete() {
        text.push_str(&format!("; if another member has lost power, {}", cure_before_repair(cx)));
    }
    if cx.is_repair() && (rows.compared > 0 || rows.may_reach_more_later()) {
        text.push_str(
            "; time-series balancing is off until the repair has found all replicas equal at its end",
        );
    }

    let when = match Effort::for_plan(cx.request) {
        Effort::Preview => "before it changes anything",
        Effort::BeforeRepair => "once the data is safe",
        _ => return vec![Problem::new(text)],
    };
    let Some((ranges, time)) = rows.ranges.zip(rows.time_for_all) else {
        return vec![Problem::new(text)];
    };
    text.push_str(&format!("; apply compares all {ranges} {when}, which takes {}", about(time)));
    vec![Problem::new(text).lasting(time)]
}

pub(super) const ROWS_ALL_COMPARED: Check = Check {
    name: comparison::ALL_COMPARED_CHECK,
    what: "the plan of a repair has compared every time-series range; otherwise `safe-to-wipe` does that",
    source: "the disks of a lost node may have rows that its survivors lack",
    severities: Severities::for_removals(Severity::Info),
    inputs: &[Input::Rows],
    when: &[When::Plan],
    run: note_whole_comparison,
    ..Check::DEFAULT
};

/// Records that `safe-to-wipe` need not compare the rows after this repair.
fn note_whole_comparison(cx: &Context<'_>) -> Vec<Problem> {
    let has_counted_survivors =
        |rows: &Comparison| rows.absent.iter().all(|node| cx.change.remove.contains(node));
    if !cx.is_repair()
        || !cx.comparison().is_some_and(|rows| rows.is_settled() && has_counted_survivors(rows))
    {
        return Vec::new();
    }
    vec![Problem::new("no time-series range was left out, so safe-to-wipe will not count the rows again")]
}

pub(super) const REPLICA_ROWS: Check = Check {
    name: comparison::CHECK,
    what: "no time-series replica lacks rows; only a warning if the change is the cure, or in a take-over",
    source: "time-series files are not synced (ts_io.cpp), and the lease holder sends each copy \
             (replica_command.go)",
    severities: Severities { nothing: Some(Severity::Warn), ..Severities::for_changes(Severity::Refuse) },
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Rows],
    when: &[When::Plan, When::Start, When::Status],
    run: find_short_replicas,
    ..Check::DEFAULT
};

/// Reports time-series replicas that lack rows, because the change could copy them over complete ones.
fn find_short_replicas(cx: &Context<'_>) -> Vec<Problem> {
    let Some(rows) = cx.comparison().filter(|rows| !rows.short.is_empty()) else { return Vec::new() };
    let problem = Problem::new(describe_loss(&rows.short))
        .evidence(truncated_list(&rows.short, cx.policy.list_ranges))
        .evidence(doubts(rows));

    let short_nodes = rows.short_nodes();
    let only_short_node = if short_nodes.len() == 1 { short_nodes.first().copied() } else { None };
    let is_cure = only_short_node.is_some_and(|node| is_cure(cx, &rows.short, node));

    // Removing the only short node copies the larger replicas, which can spread doubled rows but loses none.
    if let Some(rule) = rule_that_keeps_duplicates(cx.obs)
        && !cx.is_repair()
    {
        let mut cure = format!(
            "{DEDUP_RULE} is {rule}, so the larger replica may have doubled rows instead; if a node has lost power, \
             copy the stores before any change"
        );
        if let Some(node) = only_short_node
            && !is_cure
            && cx.obs.members().len() > MIN_MEMBERS
        {
            cure.push_str(&format!("; `scale-in {}` keeps the larger replicas", node.0));
        }
        return vec![problem.cure(cure).warn_if(is_cure || cx.takes_over())];
    }

    let rewrite = advise_rewrite(cx.obs);
    let (further_advice, remedies) = match only_short_node {
        _ if cx.is_repair() => (Some(cure_before_repair(cx)), Vec::new()),
        Some(node) if is_cure => (Some(describe_cure(node)), Vec::new()),
        _ if cx.request.accepts(SHORT_REPLICAS_RISK) => (Some(OVERRIDDEN.to_owned()), Vec::new()),
        _ if cx.obs.of_class(NodeClass::Dead).next().is_some() => {
            (Some(START_MEMBERS.to_owned()), Vec::new())
        }
        Some(node) => advise_removal(cx, &rows.short, node),
        None => (NoRewrite::find(cx.obs).map(advise_copying_stores), Vec::new()),
    };

    let cure = Vec::from_iter(rewrite.into_iter().chain(further_advice)).join("; ");
    vec![problem.cure(cure).remedies(remedies).warn_if(is_cure || cx.takes_over())]
}

pub(super) const REPLICA_ROWS_UNSETTLED: Check = Check {
    name: comparison::UNSETTLED_CHECK,
    what: "every difference between counts of rows was confirmed or refuted; only a warning in a take-over",
    source: "unknown is never a pass",
    severities: Severities { nothing: Some(Severity::Warn), ..Severities::for_changes(Severity::Refuse) },
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Rows],
    when: &[When::Plan, When::Start, When::Status],
    run: find_open_suspicions,
    ..Check::DEFAULT
};

/// Reports the nodes that may lack rows, unless they are known to in another range.
fn find_open_suspicions(cx: &Context<'_>) -> Vec<Problem> {
    let Some(rows) = cx.comparison() else { return Vec::new() };
    let short_nodes = rows.short_nodes();
    let mut suspected = rows.suspected.clone();
    suspected.retain(|replica| !short_nodes.contains(&replica.node));
    if suspected.is_empty() {
        return Vec::new();
    }

    let problem = Problem::new(describe_suspicion(&suspected))
        .evidence(truncated_list(&suspected, cx.policy.list_ranges))
        .evidence(rows.not_compared.iter().cloned())
        .cure("compare again with status --rows, once every node has caught up and the cluster is less busy")
        .after_secs(10);
    vec![problem.warn_if(cx.takes_over())]
}

pub(super) const COUNT_FAILED: Check = Check {
    name: comparison::FAILURE_CHECK,
    what: "in a comparison of all ranges, the rows of each could be counted; `--accept replica-rows` compares \
           only a sample",
    source: "unknown is never a pass, and an old table takes long to count (ts_iterator_v2_impl.cpp)",
    severities: Severities { nothing: Some(Severity::Warn), ..Severities::for_changes(Severity::Refuse) },
    repair: InRepair::Warns,
    inputs: &[Input::Rows],
    when: &[When::Plan, When::Start, When::Status],
    run: find_failed_counts,
    ..Check::DEFAULT
};

/// Reports the ranges that must be compared, and whose count fails.
fn find_failed_counts(cx: &Context<'_>) -> Vec<Problem> {
    let Some(rows) = cx.comparison().filter(|rows| !rows.failed.is_empty()) else { return Vec::new() };

    let cure = advise_longer_counts(&rows.failed);
    let evidence = truncated_list(&rows.failed, cx.policy.list_ranges);
    vec![Problem::new(describe_failures(&rows.failed)).evidence(evidence).cure(cure)]
}

pub(crate) fn advise_longer_counts(failed: &[FailedCount]) -> String {
    let tables = list_tables(failed.iter().map(|count| count.table.as_str()));
    format!(
        "if the counts time out, raise statement_timeout and deadline under [sql], such as to \"2m\" and \"3m\", \
         until status --rows can count {tables}"
    )
}

pub(super) const COUNT_CRASHED: Check = Check {
    name: comparison::CRASH_CHECK,
    what: "no member went down while its rows were counted",
    source: "damaged time-series files crash a node at each count, and a copy runs one (ts_engine.cpp)",
    severities: Severities { nothing: Some(Severity::Warn), ..Severities::for_changes(Severity::Refuse) },
    repair: InRepair::Refuses(Cause::Harm),
    inputs: &[Input::Rows],
    when: &[When::Plan, When::Start, When::Status],
    run: find_crashes,
    ..Check::DEFAULT
};

fn find_crashes(cx: &Context<'_>) -> Vec<Problem> {
    let crashes = cx.comparison().into_iter().flat_map(|rows| &rows.crashes);
    let mut problems = Vec::from_iter(crashes.map(|crash| Problem::new(crash.describe()).cure(crash.cure())));

    for crash in &cx.details.journals.earlier_crashes {
        let message = format!("no rows are counted, because in an earlier operation {}", crash.describe());
        let cure = format!("{}; to count its rows again, add --accept {CRASH_CHECK}", crash.cure());
        problems.push(Problem::new(message).cure(cure).warn_if(cx.is_repair() || cx.request.takes_over()));
    }
    problems
}

pub(super) const UNCOUNTED_COPIES: Check = Check {
    name: "uncounted-copies",
    what: "a change that adds nodes waits for the time-series ranges that move to them, and so counts their copies",
    source: "a second copy can empty a new replica (raft_snapshot_queue.go)",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Warns,
    when: &[When::Plan, When::Start],
    run: find_uncounted_copies,
    ..Check::DEFAULT
};

fn find_uncounted_copies(cx: &Context<'_>) -> Vec<Problem> {
    let Options { await_balance, redistribution, .. } = cx.request.options;
    let stays_off = redistribution == Redistribution::Off || is_off(cx, TS_REBALANCE);
    if await_balance || cx.change.add.is_empty() || !comparison::can_compare(cx.obs) || stays_off {
        return Vec::new();
    }

    let message = "without the wait for balance, time-series ranges move after the end, and nobody counts their \
                   copies, which can arrive short";
    vec![Problem::new(message).cure("leave out --no-await-balance")]
}

pub(super) const FOLLOWER_READS_CHECK: Check = Check {
    name: "follower-reads",
    what: "in `status`: the setting with which rows are rewritten is not left on",
    source: "kv.kvserver.qps_ts_follower_read_threshold (distsql_physical_planner.go)",
    severities: Severities::for_all(Severity::Warn),
    when: &[When::Status],
    run: find_follower_reads,
    ..Check::DEFAULT
};

pub(super) const RANDOM_REPLICAS: Check = Check {
    name: "random-replicas",
    what: "before a change: that setting is not left on, because a query could then read a new replica that is still \
           empty",
    source: "a scan chooses among all replicas, learners included (distsql_physical_planner.go)",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Warns,
    when: &[When::Plan, When::Start, When::Mark, When::Copy],
    run: find_follower_reads,
    ..Check::DEFAULT
};

/// Finds the setting of a rewrite left on. That refuses only a change that makes new replicas.
fn find_follower_reads(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(Some(threshold)) = cx.obs.setting(FOLLOWER_READS) else { return Vec::new() };
    if is_default(FOLLOWER_READS, threshold, None) {
        return Vec::new();
    }

    let crash = if may_cache_ranges(cx.obs) { "crashes" } else { "would crash" };
    let message = format!(
        "{FOLLOWER_READS} is {threshold}, so time-series queries may read any replica, and miss its newest rows; \
         with {RANGE_CACHE}, a query {crash} its node"
    );
    let cure = format!("once no rewrite runs, run `RESET CLUSTER SETTING {FOLLOWER_READS}`");
    vec![Problem::new(message).cure(cure).warn_if(!causes_copies(cx))]
}

/// Returns `true` if the change makes KWDB copy a time-series range that it would not copy anyway.
pub(super) fn causes_copies(cx: &Context<'_>) -> bool {
    copies_series(cx.obs, cx.change) && !cx.takes_over()
}

/// Returns the advice to write the rows again, unless that would do harm or nothing.
pub(crate) fn advise_rewrite(obs: &Observation) -> Option<String> {
    if NoRewrite::find(obs).is_some() {
        return None;
    }

    let mut advice = format!(
        "run kwscale rewrite-rows, which keeps {TS_REBALANCE} false while it copies the rows from the replicas that \
         have them"
    );
    if may_cache_ranges(obs) {
        advice.push_str(&format!(
            "; first set {RANGE_CACHE} to false, because its statements crash nodes while that is true"
        ));
    }
    Some(advice)
}

fn doubts(rows: &Comparison) -> Vec<String> {
    let mut lines = Vec::new();
    if !rows.is_complete() {
        lines.push(
            "not all ranges were compared, so other nodes may be short too: status --rows compares all"
                .to_owned(),
        );
    }
    let mut expiring = rows.short.iter().filter(|replica| replica.has_retention).peekable();
    if expiring.peek().is_some() {
        // `AlterLifetime` records milliseconds, whatever the table's unit (ts_engine.cpp).
        lines.push(format!(
            "the retention of {} may be the cause: if ALTER TABLE has set it on timestamps in micro- or \
             nanoseconds, only nodes that joined later hide expired rows; then repeat that ALTER TABLE \
             before you rewrite the rows",
            name_tables(expiring)
        ));
    }
    if rows.short.iter().any(|replica| !replica.is_caught_up) {
        lines.push(
            "the leaders could not be asked whether these replicas are only behind: if a node has just started, \
             compare again later"
                .to_owned(),
        );
    }
    lines
}

/// Returns `true` if only `node` leaves, and no short replica is copied before it is marked.
fn is_cure(cx: &Context<'_>, short: &[ShortReplica], node: NodeId) -> bool {
    let joins = cx.change.add.len();
    let are_joins_safe = !balances_series(cx.obs, cx.request) && !joins_add_replicas(cx, short, joins);
    cx.change.remove == [node] && (joins == 0 || are_joins_safe)
}

/// Returns `true` if more members make KWDB add replicas to a short range. No setting prevents that.
fn joins_add_replicas(cx: &Context<'_>, short: &[ShortReplica], joins: usize) -> bool {
    let health = range_health(cx.obs, cx.obs.counted_members() + joins, &BTreeSet::new());
    let mut growing = health.known().into_iter().flat_map(|health| &health.under_replicated);
    growing.any(|growing| short.iter().any(|replica| replica.range == growing.range))
}

fn describe_cure(node: NodeId) -> String {
    format!(
        "this change is the cure, if it is finished: it replaces the replicas of {node} with copies of good ones"
    )
}

/// Returns the advice for the case that only `node` has replicas that lack rows.
fn advise_removal(cx: &Context<'_>, short: &[ShortReplica], node: NodeId) -> (Option<String>, Vec<Remedy>) {
    if cx.obs.nodes.get(&node).is_some_and(|node| node.class == NodeClass::Leaving) {
        return (Some(format!("finishing the removal of {node} is a cure")), Vec::new());
    }

    let mut ways = Vec::new();
    let mut remedies = Vec::new();
    if cx.obs.members().len() > MIN_MEMBERS {
        ways.push(format!("plan `scale-in {}`", node.0));
        remedies.push(Remedy::RemoveShort(node));
    }
    // If a range with a short replica would get more replicas in a cluster with one more member, KWDB could
    // copy the short one. Its node must then be down before the new one joins.
    let new_hosts = 1;
    if joins_add_replicas(cx, short, new_hosts) {
        let id = node.0;
        ways.push(format!(
            "if `ok-to-stop {id}` says yes, end its process with kill -9, keep its store, and plan `replace {id} \
             --with HOST --gone`"
        ));
    } else {
        ways.push(format!("plan `replace {} --with HOST --redistribution off-during`", node.0));
        remedies.push(Remedy::ReplaceShort(node));
    }

    let or = if NoRewrite::find(cx.obs).is_none() { "or " } else { "" };
    let advice = format!("{or}remove {node} before any other change: {}", ways.join(", or "));
    (Some(advice), remedies)
}

fn advise_copying_stores(why: NoRewrite) -> String {
    format!(
        "no cure is known for several nodes, because {why}; SET CLUSTER SETTING {TS_REBALANCE} = false; then stop each \
         member in turn and copy its store, because an export reads only the lease holders"
    )
}

fn cure_before_repair(cx: &Context<'_>) -> String {
    format!(
        "status --rows can count only after the repair, which can copy replicas that lack rows; {} may have the best \
         copy, so start it instead if you can; once it is marked, leave it off and keep its disks",
        format_node_ids(&cx.change.remove)
    )
}
