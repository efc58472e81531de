//! Rules on the steps: which there are, in which order, and what each names.

use std::collections::BTreeSet;

use super::{
    Case, EMPTY_FIRST, FORMAT, PAGE_IN, PAGE_OUT, PAGE_REDISTRIBUTION, REQUEST, Report, Rule, list, repeated,
    rule,
};
use crate::assess::OperationKind;
use crate::plan::Step;
use crate::policy::{RATE_SETTINGS, TIME_BUDGET};
use crate::request::{Finish, OldData, Redistribution};
use crate::topology::{HostName, NodeId, StartMode};

/// The setting that the KWDB page names under "Data Redistribution".
const REDISTRIBUTION: &str = "kv.allocator.ts_consider_rebalance.enabled";

/// Cited by the rule on `--join` lists.
const JOIN: &str = "KWDB page, \"Scale-Out Operations\", --join; design: live members that stay";
/// Cited by the rules against overlapping decommissions, which can get stuck.
const ONE_MARK: &str = "cockroachdb issues 35156 and 41561: overlapping decommissions wedge";

pub(super) const RULES: &[Rule] = &[
    rule(
        "joins-as-changed",
        FORMAT,
        check_joins_as_changed,
        "the join steps are the hosts of the change, in its order",
    ),
    rule("join-host", FORMAT, check_join_host, "each join is on its own host, at the inventory's address"),
    rule(
        "join-address-free",
        "KWDB V3.2.1: two nodes at one address cannot be told apart",
        check_join_address_free,
        "a new node's address is not used by a member or by another new node",
    ),
    rule("join-mode", PAGE_OUT, check_join_mode, "a node joins with the cluster's own start mode"),
    rule(
        "clear-as-asked",
        REQUEST,
        check_clear_as_asked,
        "old data is cleared only if asked, in the way asked, on a host that joins, and before it joins",
    ),
    rule(
        "clear-removed-only",
        "design: a node is wiped only after it is proven removed",
        check_clear_removed_only,
        "only the data of removed nodes is cleared, and the plan lists their stores",
    ),
    rule(
        "clear-own-directories",
        FORMAT,
        check_clear_own_directories,
        "each cleared directory belongs to one node, and is renamed within its parent",
    ),
    rule(
        "install-as-asked",
        REQUEST,
        check_install_as_asked,
        "KWDB is installed only if asked, as a copy of another host, on a host that joins later",
    ),
    rule(
        "enable-after-join",
        FORMAT,
        check_enable_after_join,
        "a unit is enabled only right after its node has joined",
    ),
    rule(
        "join-list",
        JOIN,
        check_join_list,
        "a join list names remaining members, each once, and never the new node",
    ),
    rule(
        "balance-placed",
        PAGE_OUT,
        check_balance_placed,
        "except between batches of joins, the plan waits for balance once, after the last join, and not while a node is emptied",
    ),
    rule(
        "balance-multi-replica",
        "KWDB page: a single-replica cluster does not migrate existing data",
        check_balance_multi_replica,
        "balance is awaited only where data moves",
    ),
    rule(
        "balance-as-asked",
        REQUEST,
        check_balance_as_asked,
        "balance is awaited after a scale-out if asked for",
    ),
    rule(
        "mark-once",
        ONE_MARK,
        check_mark_once,
        "each leaving node is marked once, all in one step or in batches as asked, and no other node",
    ),
    rule(
        "mark-after-empty",
        ONE_MARK,
        check_mark_after_empty,
        "a batch is marked after the ones before it are proven empty",
    ),
    rule(
        "mark-after-joins",
        "design: add before remove",
        check_mark_after_joins,
        "every join comes before the mark",
    ),
    rule(
        "empty-after-mark",
        EMPTY_FIRST,
        check_empty_after_mark,
        "the wait for a node to empty comes after its mark",
    ),
    rule(
        "empty-covers",
        EMPTY_FIRST,
        check_empty_covers,
        "the plan waits for every leaving node to empty, and no other node",
    ),
    rule("stop-leaving-only", PAGE_IN, check_stop_leaving_only, "only leaving nodes are drained or stopped"),
    rule(
        "stop-after-empty",
        EMPTY_FIRST,
        check_stop_after_empty,
        "a node is drained and stopped after it is proven empty",
    ),
    rule("stop-once", FORMAT, check_stop_once, "a node is drained and stopped at most once, drained first"),
    rule(
        "finish-as-asked",
        REQUEST,
        check_finish_as_asked,
        "leaving nodes are stopped, all of them, exactly if asked",
    ),
    rule(
        "drain-as-asked",
        REQUEST,
        check_drain_as_asked,
        "emptied nodes are drained by a step only if asked",
    ),
    rule(
        "setting-as-asked",
        PAGE_REDISTRIBUTION,
        check_setting_as_asked,
        "redistribution is switched off first of all, exactly if asked, and no other setting is touched",
    ),
    rule(
        "restore-as-asked",
        "design: what was changed is restored only where the request says so",
        check_restore_as_asked,
        "the setting is restored exactly if asked, and only the verification follows",
    ),
    rule(
        "rate-as-asked",
        REQUEST,
        check_rate_as_asked,
        "the rate of copies is set before the work and restored after it, exactly if asked",
    ),
    rule("verify-last", FORMAT, check_verify_last, "the last step, and no other, is the verification"),
    rule(
        "verify-complete",
        FORMAT,
        check_verify_complete,
        "the verification names what was done, and everything of it",
    ),
];

fn check_joins_as_changed(case: &Case<'_>, report: &mut Report) {
    let joins: Vec<&HostName> = case.joins().map(|j| j.host).collect();
    if joins.iter().copied().ne(&case.plan.change.add) {
        report.in_plan(format!(
            "the steps start nodes on {}, by the change hosts {} join",
            list(joins),
            list(&case.plan.change.add)
        ));
    }
}

/// Checks that each new node has a host of its own, and that host's configured address.
fn check_join_host(case: &Case<'_>, report: &mut Report) {
    let mut seen = BTreeSet::new();
    for join in case.joins() {
        if !seen.insert(join.host) {
            report.in_step(join.index, format!("host {} gets a second node", join.host));
        }
        match case.inventory().hosts.get(join.host) {
            Some(entry) if entry.address == *join.address => {}
            Some(entry) => report.in_step(
                join.index,
                format!(
                    "host {} joins at {}, by the inventory it is at {}",
                    join.host, join.address, entry.address
                ),
            ),
            None => report.in_step(join.index, format!("host {} is not described", join.host)),
        }
    }
}

/// Checks that no other node has the address of a new one, except a dead node that the plan removes.
fn check_join_address_free(case: &Case<'_>, report: &mut Report) {
    let mut seen = BTreeSet::new();
    for join in case.joins() {
        if !seen.insert(join.address) {
            report.in_step(join.index, format!("two nodes join at {}", join.address));
        }

        let nodes = case.fingerprint().nodes.iter().filter(|(id, _)| !case.removes_as_dead(**id));
        for (id, _) in nodes.filter(|(_, n)| n.is_at(join.address)) {
            report.in_step(join.index, format!("node {} is at {} already", id.0, join.address));
        }
    }
}

/// Checks that each node joins with the cluster's start mode, and that this mode allows a join.
fn check_join_mode(case: &Case<'_>, report: &mut Report) {
    for join in case.joins() {
        if join.mode != &case.plan.start_mode {
            report.in_step(
                join.index,
                format!("'{}' joins a cluster of '{}'", join.mode, case.plan.start_mode),
            );
        }
        if matches!(join.mode, StartMode::SingleNode | StartMode::Unknown(_)) {
            report.in_step(join.index, format!("a node that runs with '{}' joins nothing", join.mode));
        }
    }
}

/// Checks that old data is cleared only by the requested method, once for a host, and before that host joins.
/// The plan must list the files, and may delete only KWDB's own.
fn check_clear_as_asked(case: &Case<'_>, report: &mut Report) {
    let asked = case.plan.request.options.old_data;
    let mut hosts = BTreeSet::new();
    for (index, host, directories) in case.clears() {
        if !hosts.insert(host) {
            report.in_step(index, format!("host {host} is cleared a second time"));
        }
        if !case.joins().any(|j| j.host == host && j.index > index) {
            report.in_step(index, format!("no node joins on host {host} afterwards"));
        }
        if directories.is_empty() {
            report.in_step(index, "no directory is named");
        }

        for directory in directories {
            let fits = match asked {
                OldData::Refuse => false,
                OldData::MoveAside => directory.aside.is_some(),
                OldData::Delete => directory.aside.is_none(),
            };
            if !fits {
                report.in_step(index, format!("{} is not treated as was asked", directory.path));
            }
            if directory.entries.is_empty() {
                report.in_step(index, format!("what {} holds is not listed", directory.path));
            }
            for entry in directory.entries.iter().filter(|e| e.foreign && directory.aside.is_none()) {
                report.in_step(index, format!("{} of {} is none of KWDB's", entry.name, directory.path));
            }
        }
    }
}

/// Checks that only the data of removed nodes is cleared. The fingerprint lists all nodes that are not
/// removed.
fn check_clear_removed_only(case: &Case<'_>, report: &mut Report) {
    for (index, step) in case.steps() {
        let Step::ClearData { nodes, stores, .. } = step else { continue };
        if nodes.is_empty() || stores.is_empty() {
            report.in_step(index, "nobody is named whose data it is, or no store of theirs");
        }

        for node in nodes {
            if case.fingerprint().nodes.contains_key(node) {
                report.in_step(index, format!("node {} is not removed", node.0));
            }
            if !case.plan.known_ids.contains(node) {
                report.in_step(index, format!("node {} is none that ever joined", node.0));
            }
        }

        for (id, other) in &case.fingerprint().nodes {
            for store in other.stores.intersection(stores) {
                report.in_step(index, format!("store {} is node {}'s", store.0, id.0));
            }
        }
    }
}

/// Checks that each directory is cleared once, has a path that is safe to clear, and is moved only within its
/// parent.
fn check_clear_own_directories(case: &Case<'_>, report: &mut Report) {
    for (index, _, directories) in case.clears() {
        for path in repeated(directories.iter().map(|d| &d.path)) {
            report.in_step(index, format!("{path} is cleared twice"));
        }
        for directory in directories {
            let path = directory.path.as_str();
            if !is_safe_to_clear(path) {
                report.in_step(index, format!("{path} is no directory of a node's own"));
            }
            if let Some(aside) = &directory.aside
                && (parent_directory(aside) != parent_directory(path) || aside == path)
            {
                report.in_step(
                    index,
                    format!("{path} would be moved out of its parent directory, or onto itself"),
                );
            }
        }
    }
}

/// Returns `true` for an absolute path at least two levels deep, without `.` or `..`.
fn is_safe_to_clear(path: &str) -> bool {
    let components: Vec<&str> = path.split('/').filter(|component| !component.is_empty()).collect();
    let has_dots = components.iter().any(|component| matches!(*component, "." | ".."));
    path.starts_with('/') && !has_dots && components.len() >= 2
}

fn parent_directory(path: &str) -> Option<&str> {
    path.trim_end_matches('/').rsplit_once('/').map(|(parent, _)| parent)
}

/// Checks that KWDB is installed only if requested, on a host that joins later, and as a copy of another
/// configured host, the model.
fn check_install_as_asked(case: &Case<'_>, report: &mut Report) {
    for (index, step) in case.steps() {
        let Step::Install { host, installation } = step else { continue };
        if case.plan.request.options.install.is_none() {
            report.in_step(index, format!("KWDB is installed on host {host} unasked"));
        }
        if !case.joins().any(|join| join.host == host && join.index > index) {
            report.in_step(index, format!("no node joins on host {host} afterwards"));
        }
        if installation.model == *host || !case.inventory().hosts.contains_key(&installation.model) {
            report.in_step(index, format!("host {} cannot be the model", installation.model));
        }
    }
}

fn check_enable_after_join(case: &Case<'_>, report: &mut Report) {
    for (index, step) in case.steps() {
        let Step::Enable { host } = step else { continue };
        if !case.joins().any(|join| join.host == host && join.index + 1 == index) {
            report.in_step(
                index,
                format!("the unit on host {host} is enabled, but its node has not just joined"),
            );
        }
    }
}

/// Checks that the `--join` list of each new node names remaining members, each once, and never the node
/// itself.
fn check_join_list(case: &Case<'_>, report: &mut Report) {
    let survivors = case.survivors();
    for join in case.joins() {
        for address in repeated(join.join) {
            report.in_step(join.index, format!("{address} is twice in the join list"));
        }

        for address in join.join {
            if address == join.address {
                report.in_step(join.index, format!("the node is to join itself at {address}"));
                continue;
            }
            // A one-by-one replacement may also name a node that has joined earlier, or that leaves later.
            if case.is_one_by_one() && case.may_join_through(join.index, address) {
                continue;
            }
            // A member may have the address of a dead node that leaves.
            if case.members_at(address).any(|id| survivors.contains(&id)) {
                continue;
            }

            let is_leaving = case.plan.leaving.iter().any(|l| l.address == *address);
            let whose = if is_leaving { "a leaving node's" } else { "no live member's" };
            report.in_step(join.index, format!("{address} in the join list is {whose}"));
        }

        if join.join.is_empty() {
            report.in_step(join.index, "the join list is empty: the node would wait for an init for ever");
        }
    }
}

/// Returns the waits for balance, apart from those between two batches of new nodes.
fn balance_steps<'a>(case: &'a Case<'a>) -> impl Iterator<Item = usize> + 'a {
    let waits = case.steps().filter(|(_, s)| matches!(s, Step::AwaitBalance)).map(|(i, _)| i);
    waits.filter(|index| !case.separates_batches(*index))
}

/// Checks that the plan waits for balance at most once, after the last join, and not while nodes are emptied.
fn check_balance_placed(case: &Case<'_>, report: &mut Report) {
    let last_join = case.joins().map(|j| j.index).max();
    let mark = case.marks().map(|(i, _)| i).min();
    let last_wait = case.empty_waits().map(|(i, _)| i).max();

    for (n, index) in balance_steps(case).enumerate() {
        if n > 0 {
            report.in_step(index, "balance is awaited a second time");
        }
        if last_join.is_none_or(|join| index < join) {
            report.in_step(index, "balance is awaited before the last node joined");
        }

        let follows_mark = mark.is_some_and(|mark| index > mark);
        let precedes_last_wait = last_wait.is_none_or(|wait| index < wait);
        if follows_mark && precedes_last_wait {
            report.in_step(index, "balance is awaited while nodes are emptied");
        }
    }
}

/// Checks that the plan waits for balance only in a multi-replica cluster, because no other moves data.
fn check_balance_multi_replica(case: &Case<'_>, report: &mut Report) {
    if case.plan.start_mode != StartMode::MultiReplica {
        for index in balance_steps(case) {
            report.in_step(
                index,
                format!("nothing moves in a cluster that runs with '{}'", case.plan.start_mode),
            );
        }
    }
}

/// Checks that the plan waits for balance only if requested. Only a scale-out of a multi-replica cluster must
/// then have that step.
fn check_balance_as_asked(case: &Case<'_>, report: &mut Report) {
    let asked = case.plan.request.options.await_balance;
    match balance_steps(case).next() {
        Some(index) if !asked => report.in_step(index, "balance is awaited unasked"),
        None if asked
            && case.plan.change.kind == OperationKind::Out
            && case.plan.start_mode == StartMode::MultiReplica =>
        {
            report.in_plan("balance was to be awaited and is not");
        }
        _ => {}
    }
}

/// Checks that exactly the leaving nodes are marked, each once, in batches of the requested size.
fn check_mark_once(case: &Case<'_>, report: &mut Report) {
    let leaving = case.leaving_ids();
    let at_a_time =
        if case.is_repair() { leaving.len().max(1) } else { case.plan.request.at_a_time(leaving.len()) };

    let mut marked = BTreeSet::new();
    for (index, nodes) in case.marks() {
        if nodes.is_empty() {
            report.in_step(index, "nobody is marked: to the server that means the gateway itself");
        }
        for node in nodes {
            if !marked.insert(*node) {
                report.in_step(index, format!("node {} is marked twice", node.0));
            }
            if !leaving.contains(node) {
                report.in_step(index, format!("node {} is marked and does not leave", node.0));
            }
        }

        let is_last_batch = marked.len() >= leaving.len();
        let is_too_large = nodes.len() > at_a_time;
        let is_too_small = nodes.len() < at_a_time && !is_last_batch;
        if is_too_large || is_too_small {
            let asked = format!("{} nodes are marked, {at_a_time} at a time were asked for", nodes.len());
            report.in_step(index, asked);
        }
    }

    for node in leaving.difference(&marked) {
        report.in_plan(format!("node {} leaves and is never marked", node.0));
    }
}

/// Checks that a batch is marked only after the plan has waited for all earlier batches to empty.
fn check_mark_after_empty(case: &Case<'_>, report: &mut Report) {
    for (index, _) in case.marks() {
        let before: BTreeSet<NodeId> =
            case.marks().filter(|(i, _)| *i < index).flat_map(|(_, nodes)| nodes.iter().copied()).collect();
        let awaited: BTreeSet<NodeId> = case
            .empty_waits()
            .filter(|(i, _)| *i < index)
            .flat_map(|(_, nodes)| nodes.iter().copied())
            .collect();
        for node in before.difference(&awaited) {
            report.in_step(index, format!("more nodes are marked before node {} is proven empty", node.0));
        }
    }
}

fn check_mark_after_joins(case: &Case<'_>, report: &mut Report) {
    let Some(mark) = case.marks().map(|(i, _)| i).min() else { return };
    // A one-by-one replacement has its own rule, `one-by-one-order`.
    for join in case.joins().filter(|j| j.index > mark && !case.is_one_by_one()) {
        report.in_step(join.index, format!("host {} joins after nodes were marked", join.host));
    }
}

fn check_empty_after_mark(case: &Case<'_>, report: &mut Report) {
    for (index, nodes) in case.empty_waits() {
        let marked = |node: &&NodeId| case.marks().any(|(i, marked)| i < index && marked.contains(node));
        let not_yet_marked: Vec<&NodeId> = nodes.iter().filter(|node| !marked(node)).collect();
        // The rule `mark-once` reports nodes that are never marked.
        let is_marked_later =
            case.marks().any(|(i, marked)| i > index && not_yet_marked.iter().any(|n| marked.contains(n)));
        if is_marked_later {
            report
                .in_step(index, format!("{} are awaited empty before they are marked", list(not_yet_marked)));
        }
    }
}

fn check_empty_covers(case: &Case<'_>, report: &mut Report) {
    let leaving = case.leaving_ids();
    let mut awaited = BTreeSet::new();
    for (index, nodes) in case.empty_waits() {
        if nodes.is_empty() {
            report.in_step(index, "nobody is awaited empty");
        }
        for node in nodes {
            if !leaving.contains(node) {
                report.in_step(index, format!("node {} is awaited empty and does not leave", node.0));
            }
            awaited.insert(*node);
        }
    }

    for node in leaving.difference(&awaited) {
        report.in_plan(format!("node {} leaves and is never awaited empty", node.0));
    }
}

fn check_stop_leaving_only(case: &Case<'_>, report: &mut Report) {
    let leaving = case.leaving_ids();
    for (index, node) in case.stops().chain(case.drains()).filter(|(_, n)| !leaving.contains(n)) {
        report.in_step(index, format!("node {} is drained or stopped and does not leave", node.0));
    }
}

fn check_stop_after_empty(case: &Case<'_>, report: &mut Report) {
    let leaving = case.leaving_ids();
    // `stop-leaving-only` reports nodes that do not leave, and `empty-after-mark` checks that the wait
    // follows the mark.
    for (index, node) in case.stops().chain(case.drains()).filter(|(_, n)| leaving.contains(n)) {
        if !case.empty_waits().any(|(wait, nodes)| wait < index && nodes.contains(&node)) {
            report.in_step(index, format!("node {} is drained or stopped before it is proven empty", node.0));
        }
    }
}

fn check_stop_once(case: &Case<'_>, report: &mut Report) {
    for acts in [case.stops().collect::<Vec<_>>(), case.drains().collect()] {
        let mut seen = BTreeSet::new();
        for (index, node) in acts {
            if !seen.insert(node) {
                report.in_step(index, format!("node {} is drained or stopped a second time", node.0));
            }
        }
    }
    for (index, node) in case.drains() {
        if case.stops().any(|(stop, n)| n == node && stop < index) {
            report.in_step(index, format!("node {} is drained after it was stopped", node.0));
        }
    }
}

/// Checks that all leaving nodes are stopped, or all are left running, as requested.
fn check_finish_as_asked(case: &Case<'_>, report: &mut Report) {
    // Dead nodes are not stopped: see the rule `gone-untouched`.
    if case.is_repair() {
        return;
    }
    match case.plan.request.options.finish {
        Finish::Stop => {
            let stopped: BTreeSet<NodeId> = case.stops().map(|(_, n)| n).collect();
            for node in case.leaving_ids().difference(&stopped) {
                report.in_plan(format!("node {} was to be stopped and is not", node.0));
            }
        }
        Finish::LeaveDrained => {
            for (index, node) in case.stops() {
                report.in_step(index, format!("node {} was to be left running and is stopped", node.0));
            }
        }
    }
}

/// Checks that each stopped node is drained if that was requested, and that otherwise none is.
fn check_drain_as_asked(case: &Case<'_>, report: &mut Report) {
    // Dead nodes are not drained: see the rule `gone-untouched`.
    if case.is_repair() {
        return;
    }
    if !case.plan.request.options.drain {
        for (index, node) in case.drains() {
            report.in_step(index, format!("node {} is drained unasked", node.0));
        }
        return;
    }
    for (index, node) in case.stops() {
        if !case.drains().any(|(_, n)| n == node) {
            report.in_step(index, format!("node {} was to be drained before its stop and is not", node.0));
        }
    }
}

/// Returns `true` for the settings of a repair or a rate, which the rules on redistribution leave to others.
fn has_own_rule(case: &Case<'_>, setting: &str) -> bool {
    (case.is_repair() && [super::gone::REPAIR, super::gone::DEAD_AFTER].contains(&setting))
        || RATE_SETTINGS.contains(&setting)
}

fn is_work(step: &Step) -> bool {
    !matches!(step, Step::SetSetting { .. } | Step::RestoreSetting { .. } | Step::Verify { .. })
}

/// Checks that a plan with `--rate` sets each rate setting once, before it adds or removes nodes, and
/// restores it afterwards. A plan without a rate must not touch these settings.
fn check_rate_as_asked(case: &Case<'_>, report: &mut Report) {
    let requested = case.plan.request.options.rate;
    let rate = if case.plan.steps.is_empty() { None } else { requested.map(String::from) };
    let work: Vec<usize> = case.steps().filter(|(_, step)| is_work(step)).map(|(index, _)| index).collect();

    for setting in RATE_SETTINGS {
        // `TIME_BUDGET` is a timeout, not a speed. With a rate it is optional, and may have any value. The
        // other settings must equal the rate.
        let is_timeout = setting == TIME_BUDGET;
        let mut set = 0;
        let mut restored = 0;
        for (index, step) in case.steps() {
            match step {
                Step::SetSetting { name, value } if name == setting => {
                    set += 1;
                    let is_requested = rate.as_ref().is_some_and(|rate| is_timeout || value == rate);
                    let precedes_work = work.first().is_some_and(|first| index < *first);
                    if !is_requested || !precedes_work {
                        report.in_step(
                            index,
                            format!("{name} is set to '{value}' unasked, or after the work has begun"),
                        );
                    }
                }
                Step::RestoreSetting { name } if name == setting => {
                    restored += 1;
                    if work.last().is_some_and(|last| index < *last) {
                        report.in_step(index, format!("{name} is restored before the work has ended"));
                    }
                }
                _ => {}
            }
        }

        let is_missing = set == 0 && rate.is_some() && !is_timeout;
        if set > 1 || set != restored || is_missing {
            report.in_plan(format!("{setting} is set {set} times and restored {restored} times"));
        }
    }
}

/// Checks that the first step switches the rebalancing of time-series ranges off if, and only if,
/// `--redistribution` asks for that. No other setting may change, except those of a repair or a rate.
fn check_setting_as_asked(case: &Case<'_>, report: &mut Report) {
    let wants_off =
        case.plan.request.options.redistribution != Redistribution::Leave && !case.plan.steps.is_empty();

    let mut is_set = false;
    for (index, step) in case.steps() {
        let Step::SetSetting { name, value } = step else { continue };
        if has_own_rule(case, name) {
            continue;
        }
        if !wants_off {
            report.in_step(index, format!("{name} is set unasked"));
        }
        if name != REDISTRIBUTION || value != "false" {
            report.in_step(
                index,
                format!("{name} is set to '{value}', only {REDISTRIBUTION} may be, to 'false'"),
            );
        }
        if index > 0 {
            report.in_step(index, format!("{name} is set after something else was done"));
        }
        is_set = true;
    }

    // The step may be omitted if the setting was off at planning time. The plan records that value, so it no
    // longer matches the cluster if someone changes the setting.
    let value = case.fingerprint().settings.get(REDISTRIBUTION).and_then(|v| v.known());
    let was_off = value.map(String::as_str) == Some("false");
    if wants_off && !is_set && !was_off {
        report.in_plan("redistribution was to be switched off and is not");
    }
}

/// Checks that the setting for the rebalancing of time-series ranges is restored if, and only if, the request
/// has `--redistribution off-during`. That must happen once, after all other work.
fn check_restore_as_asked(case: &Case<'_>, report: &mut Report) {
    // Skip the settings that a repair or `--rate` changes, which other rules check.
    let set: Vec<&String> = case
        .steps()
        .filter_map(|(_, s)| if let Step::SetSetting { name, .. } = s { Some(name) } else { None })
        .filter(|name| !has_own_rule(case, name))
        .collect();
    let asked = case.plan.request.options.redistribution == Redistribution::OffDuring;

    let mut restored = Vec::new();
    for (index, step) in case.steps() {
        let Step::RestoreSetting { name } = step else { continue };
        if has_own_rule(case, name) {
            continue;
        }

        if !asked {
            report.in_step(index, format!("{name} is restored unasked"));
        }
        if !set.contains(&name) {
            report.in_step(index, format!("{name} is restored and was never set"));
        }
        if restored.contains(&name) {
            report.in_step(index, format!("{name} is restored twice"));
        }
        restored.push(name);

        for (later, step) in case.steps().skip(index + 1) {
            if !matches!(step, Step::Verify { .. } | Step::RestoreSetting { .. }) {
                report.in_step(later, format!("{} comes after {name} was restored", step.name()));
            }
        }
    }

    if asked {
        for name in set.iter().filter(|name| !restored.contains(name)) {
            report.in_plan(format!("{name} was to be restored and is not"));
        }
    }
}

fn check_verify_last(case: &Case<'_>, report: &mut Report) {
    let last = case.plan.steps.len().checked_sub(1);
    for (index, step) in case.steps() {
        let verifies = matches!(step, Step::Verify { .. });
        if Some(index) == last && !verifies {
            report.in_step(index, format!("the last step is {}, nothing proves the end state", step.name()));
        } else if Some(index) != last && verifies {
            report.in_step(index, "the end state is verified before the end");
        }
    }
}

/// Checks that the final verification names exactly the nodes that stay, join and leave.
fn check_verify_complete(case: &Case<'_>, report: &mut Report) {
    let Some((index, Step::Verify { members, joined, left, finish })) =
        case.steps().filter(|(_, s)| matches!(s, Step::Verify { .. })).last()
    else {
        // The rule `verify-last` reports a plan without this step.
        return;
    };

    let as_set = |ids: &[NodeId]| ids.iter().copied().collect::<BTreeSet<_>>();
    for duplicate in repeated(members).into_iter().chain(repeated(left)) {
        report.in_step(index, format!("node {} is verified twice", duplicate.0));
    }
    if as_set(members) != case.survivors() {
        report.in_step(
            index,
            format!(
                "members {} are verified, the live ones that stay are {}",
                list(members),
                list(case.survivors())
            ),
        );
    }
    if as_set(left) != case.leaving_ids() {
        report.in_step(
            index,
            format!("{} are verified as gone, {} leave", list(left), list(case.leaving_ids())),
        );
    }

    let hosts: BTreeSet<&HostName> = case.plan.change.add.iter().collect();
    if joined.iter().collect::<BTreeSet<_>>() != hosts || !repeated(joined).is_empty() {
        report.in_step(
            index,
            format!("new nodes of hosts {} are verified, {} join", list(joined), list(&case.plan.change.add)),
        );
    }

    // A dead node cannot be left running.
    let expected = if case.is_repair() { Finish::Stop } else { case.plan.request.options.finish };
    if *finish != expected {
        report.in_step(index, "the verification expects another finish than was asked for");
    }
}
