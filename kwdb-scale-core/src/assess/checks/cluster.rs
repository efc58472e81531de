//! Checks on the cluster as a whole and on the gateways through which it was observed.

use std::collections::BTreeSet;

use super::{Cause, Check, InRepair, Input, PAGE, Problem, Severities, Subject, When, known_or};
use crate::assess::{Context, Remedy, Severity};
use crate::fact::Fact;
use crate::observation::{Observation, View};
use crate::policy::CONNECTION_LIMIT;
use crate::topology::{NodeClass, NodeId};

pub(super) const CLUSTER_READABLE: Check = Check {
    name: "cluster-readable",
    what: "the cluster answers, is initialised, and reports its id",
    source: PAGE,
    severities: Severities { nothing: Some(Severity::Warn), ..Severities::for_changes(Severity::Refuse) },
    repair: InRepair::Refuses(Cause::Failure),
    subject: Some(Subject::Health),
    run: check_readable,
    ..Check::DEFAULT
};

fn check_readable(cx: &Context<'_>) -> Vec<Problem> {
    let obs = cx.obs;
    // `known_or` reports a fact that is unknown. A known one needs no further check here.
    let mut found = known_or(&obs.membership, "the table of members", |()| Vec::new());
    found.extend(known_or(&obs.cluster_id, "the cluster's id", |_| Vec::new()));
    if found.is_empty() && obs.nodes.is_empty() {
        found.push(Problem::new(format!("{} knows no node", obs.gateway)).after_secs(10));
    }

    for problem in &mut found {
        problem.cure = Some(format!("check that {} is a live node of an initialised cluster", obs.gateway));
    }
    found
}

pub(super) const ADMIN_ROLE: Check = Check {
    name: "admin-role",
    what: "the user has the admin role",
    source: "kwdb_internal tables need it (sql/authorization.go)",
    severities: Severities { nothing: Some(Severity::Warn), ..Severities::for_changes(Severity::Refuse) },
    repair: InRepair::Refuses(Cause::Failure),
    run: check_admin_role,
    ..Check::DEFAULT
};

fn check_admin_role(cx: &Context<'_>) -> Vec<Problem> {
    let problem = match &cx.obs.is_admin {
        Fact::Known(true) => return Vec::new(),
        Fact::Known(false) => {
            Problem::new("the user lacks the admin role, without which kwdb_internal cannot be read")
        }
        Fact::Unknown(why) => Problem::unknown("whether the user has the admin role", why),
    };
    vec![problem.cure("run as root: GRANT admin TO <user>")]
}

pub(super) const OTHER_CLUSTER: Check = Check {
    name: "other-cluster",
    what: "no seed that was asked belongs to another cluster than the configured `id`",
    source: "the caller's configuration",
    severities: Severities::for_all(Severity::Warn),
    when: &[When::Plan, When::Start, When::Status],
    run: report_skipped_seeds,
    ..Check::DEFAULT
};

fn report_skipped_seeds(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for view in cx.obs.other_views.iter().filter(|view| cx.obs.has_skipped(view)) {
        let message = format!(
            "{} is skipped, because another cluster answers there: {}",
            view.gateway, view.cluster_id
        );
        found.push(Problem::new(message).cure("find out whose node that is, and correct the configuration"));
    }
    found
}

pub(super) const GATEWAYS_AGREE: Check = Check {
    name: "gateways-agree",
    what: "all gateways belong to one cluster and see the same members",
    source: "liveness is read from each gateway's own gossip",
    severities: Severities { nothing: Some(Severity::Warn), ..Severities::for_changes(Severity::Refuse) },
    repair: InRepair::Refuses(Cause::WrongTarget),
    subject: Some(Subject::Health),
    run: check_gateways_agree,
    ..Check::DEFAULT
};

fn check_gateways_agree(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for view in cx.obs.other_views.iter().filter(|view| !cx.obs.has_skipped(view)) {
        if let (Fact::Known(ours), Fact::Known(theirs)) = (&cx.obs.cluster_id, &view.cluster_id)
            && ours != theirs
        {
            found.push(
                Problem::new(format!(
                    "{} belongs to cluster {ours}, {} to cluster {theirs}",
                    cx.obs.gateway, view.gateway
                ))
                .cure("name seeds of one cluster only"),
            );
            continue;
        }

        let lines = liveness_differences(cx, view);
        if !lines.is_empty() {
            found.push(
                Problem::new(format!("{} and {} do not see the same members", cx.obs.gateway, view.gateway))
                    .evidence(lines)
                    .cure(
                        "wait until gossip has spread; if this persists, compare kwbase node status on both",
                    )
                    .after_secs(15),
            );
        }
    }
    found
}

fn liveness_differences(cx: &Context<'_>, view: &View) -> Vec<String> {
    let Fact::Known(rows) = &view.liveness else { return Vec::new() };
    let Fact::Known(their_now) = &view.server_time else { return Vec::new() };
    let us = &cx.obs.gateway;
    let them = &view.gateway;

    let mut lines = Vec::new();
    for node in cx.present_nodes() {
        let Some(row) = rows.iter().find(|r| r.node_id == node.id) else {
            lines.push(format!("{} is unknown to {them}", node.id));
            continue;
        };

        let ours_expired = match (node.expiration.known(), cx.obs.server_time.known()) {
            (Some(expires), Some(now)) => Some(expires <= now),
            _ => None,
        };
        let facts = [
            ("expired", ours_expired, row.expiration.map(|e| e <= *their_now)),
            ("decommissioning", node.decommissioning.known().copied(), row.decommissioning),
        ];
        for (what, ours, theirs) in facts {
            if ours != theirs {
                lines.push(format!(
                    "{}: {what} is {} by {us}, {} by {them}",
                    node.id,
                    describe_bool(ours),
                    describe_bool(theirs)
                ));
            }
        }
    }

    for row in rows.iter().filter(|r| !cx.obs.nodes.contains_key(&r.node_id)) {
        lines.push(format!("{} is unknown to {us}", row.node_id));
    }
    lines
}

fn describe_bool(fact: Option<bool>) -> &'static str {
    match fact {
        Some(true) => "true",
        Some(false) => "false",
        None => "unknown",
    }
}

pub(super) const TWO_GATEWAYS: Check = Check {
    name: "two-gateways",
    what: "two remaining members have answered",
    source: "one gateway's gossip may lag or miss nodes (kwdb_internal.go)",
    severities: Severities {
        scale_out: Some(Severity::Warn),
        scale_in: Some(Severity::Refuse),
        replace: Some(Severity::Refuse),
        ..Severities::NONE
    },
    repair: InRepair::Refuses(Cause::DataLoss),
    subject: Some(Subject::Health),
    run: check_two_gateways,
    ..Check::DEFAULT
};

/// Checks that two remaining members have answered, because it takes two to confirm that a node is empty.
fn check_two_gateways(cx: &Context<'_>) -> Vec<Problem> {
    let obs = cx.obs;
    let remaining_in_first_round = &cx.at_first;
    let first = (&obs.gateway, &obs.gateway_node, obs.membership.why_unknown());
    let others = obs.other_views.iter().map(|view| (&view.gateway, &view.node, view.liveness.why_unknown()));

    let mut answered: BTreeSet<NodeId> = BTreeSet::new();
    let mut lines = Vec::new();
    for (gateway, node, error) in std::iter::once(first).chain(others) {
        match (node, error) {
            (Fact::Unknown(why), _) => lines.push(format!("{gateway}: {why}")),
            (_, Some(why)) => lines.push(format!("{gateway}: {why}")),
            (Fact::Known(id), None) if remaining_in_first_round.iter().any(|member| member.id == *id) => {
                answered.insert(*id);
            }
            (Fact::Known(id), None) => lines.push(format!("{gateway} is {id}, which is leaving")),
        }
    }
    if answered.len() >= 2 {
        return Vec::new();
    }

    // If the request itself leaves fewer than two members, neither waiting nor another seed helps.
    let all_are_up =
        obs.membership.known().is_some() && obs.of_class(NodeClass::Member).count() == obs.counted_members();
    if all_are_up && remaining_in_first_round.len() < 2 && !cx.leaving.is_empty() {
        if cx.request.operation.is_one_by_one() {
            let message = format!(
                "old members that the first round leaves: {}; two are needed to confirm that a node is empty",
                remaining_in_first_round.len()
            );
            return vec![
                Problem::new(message).cure("replace fewer nodes in each round, with a smaller --batch"),
            ];
        }

        let message = format!(
            "members that would remain: {}; two are needed to confirm that a node is empty",
            remaining_in_first_round.len()
        );
        return vec![
            Problem::new(message)
                .cure("remove fewer nodes at once, or replace them one by one (--one-by-one)")
                .remedies([Remedy::OneByOne]),
        ];
    }

    let message = format!("remaining members that answered: {}; two are needed", answered.len());
    vec![
        Problem::new(message)
            .evidence(lines)
            .cure("make a second remaining member reachable by SQL, at the address that it advertises")
            .after_secs(10),
    ]
}

pub(super) const MEMBERS_ROUTED: Check = Check {
    name: "members-routed",
    what: "a member answers at the address that it advertises",
    source: "an operation does not use the seeds",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Refuses(Cause::DataLoss),
    subject: Some(Subject::Health),
    run: check_route,
    ..Check::DEFAULT
};

/// A plan can be read through a tunnel or a forwarded port, but an operation uses the members' own addresses.
fn check_route(cx: &Context<'_>) -> Vec<Problem> {
    let obs = cx.obs;
    let advertised = Vec::from_iter(obs.nodes.values().filter_map(|node| node.sql_address.known()));
    let direct = Vec::from_iter(obs.other_views.iter().filter(|view| advertised.contains(&&view.gateway)));
    let errors = Vec::from_iter(direct.iter().filter_map(|view| why_unrouted(obs, view)));
    if advertised.contains(&&obs.gateway) || direct.is_empty() || errors.len() < direct.len() {
        return Vec::new();
    }

    let addresses = super::subjects::comma_separated(direct.iter().map(|view| &view.gateway));
    let message =
        format!("the seed {} answers, but no member does at its own address: {addresses}", obs.gateway);
    let cure = "give this machine a route to the advertised addresses, such as a VPN, or run at the site; a tunnel \
                or a forwarded port is not enough";
    vec![Problem::new(message).evidence(errors).cure(cure).after_secs(10)]
}

fn why_unrouted(obs: &Observation, view: &View) -> Option<String> {
    obs.describe_if_foreign(view).or_else(|| view.node.why_unknown().map(str::to_owned))
}

pub(super) const CLOCK_SKEW: Check = Check {
    name: "clock-skew",
    what: "the clocks of the gateways agree",
    source: "nodes end themselves at 80 % of --max-offset (500 ms)",
    severities: Severities::for_changes(Severity::Warn),
    run: check_clock_skew,
    ..Check::DEFAULT
};

fn check_clock_skew(cx: &Context<'_>) -> Vec<Problem> {
    let most = cx.policy.max_clock_skew;
    cx.obs
        .other_views
        .iter()
        .filter_map(|view| Some((view, *view.skew.known()?)))
        .filter(|(_, skew)| skew.abs() > most)
        .map(|(view, skew)| {
            Problem::new(format!(
                "the clock of {} is at least {} ms {} that of {} (allowed: {} ms)",
                view.gateway,
                skew.abs().as_millis(),
                if skew.is_negative() { "behind" } else { "ahead of" },
                cx.obs.gateway,
                most.as_millis()
            ))
            .cure("compare the hosts' clocks and their time service (NTP)")
        })
        .collect()
}

pub(super) const CONNECTIONS_FIT: Check = Check {
    name: "connections-fit",
    what: "the remaining members accept as many SQL connections as are open",
    source: "checkConnectionLimit (sql/pgwire/conn.go)",
    severities: Severities::for_removals(Severity::Warn),
    repair: InRepair::Skipped,
    inputs: &[Input::Cluster, Input::Queries],
    run: check_connections_fit,
    ..Check::DEFAULT
};

/// Warns if the members that remain cannot take the clients of those that leave.
fn check_connections_fit(cx: &Context<'_>) -> Vec<Problem> {
    known_or(&cx.details.queried.connections, "the number of SQL connections", |rows| {
        let of_members = rows.iter().filter(|row| cx.running_nodes().any(|node| node.id == row.node_id));
        let open: u64 = of_members.filter_map(|row| row.open).sum();
        let Some(limit) = rows.iter().find_map(|row| row.limit) else { return Vec::new() };

        let members = cx.live_after() as u64;
        let slots = limit.saturating_mul(members);
        if open <= slots || members == 0 {
            return Vec::new();
        }

        let message =
            format!("{open} SQL connections are open, but the {members} members that remain accept {slots}");
        let cure = format!(
            "make the clients' pools smaller, or allow at least this many: SET CLUSTER SETTING {CONNECTION_LIMIT} = {};",
            open.div_ceil(members)
        );
        vec![Problem::new(message).cure(cure)]
    })
}
