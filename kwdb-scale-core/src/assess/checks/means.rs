//! Checks on how nodes are marked and stopped, and on the hosts that need kwbase for that.

use super::subjects::marks_on_hosts;
use super::{Cause, Check, InRepair, Input, Problem, Severities, authority, script};
use crate::assess::{Choice, Context, Retry, Severity};
use crate::fact::Fact;
use crate::host_facts::HostFacts;
use crate::observation::{Means, Node};
use crate::request::{Finish, Pace};
use crate::topology::{HostName, NodeId};

/// Returns the leaving nodes that are stopped on their own host, by the owner of their process (such as a
/// unit or a container).
pub(super) fn stopped_by_service<'a>(cx: &'a Context<'_>) -> impl Iterator<Item = (&'a Node, &'a HostName)> {
    cx.leaving.iter().filter_map(|node| {
        let host = cx.hosts.host_of(node)?;
        let by_service_manager = cx.host_facts(host).is_some_and(|facts| facts.by_service);
        (by_service_manager || cx.obs.owned.contains(host)).then_some((*node, host))
    })
}

pub(super) const MEANS: Check = Check {
    name: "means",
    what: "how nodes are decommissioned and stopped, and why so",
    source: "the caller's configuration",
    severities: Severities::for_changes(Severity::Info),
    inputs: &[Input::Cluster, Input::Hosts],
    run: report_how_nodes_are_controlled,
    ..Check::DEFAULT
};

fn report_how_nodes_are_controlled(cx: &Context<'_>) -> Vec<Problem> {
    let Some(means) = &cx.obs.means else { return Vec::new() };

    let message = if cx.leaving.is_empty() {
        match means {
            Means::AdminRpc { why, .. } => {
                format!("new nodes report their readiness through the admin RPC ({why})")
            }
            Means::CommandLine { why, .. } => format!("whether new nodes are ready is judged by SQL ({why})"),
        }
    } else if cx.is_repair() {
        format!("dead nodes are marked and counted by {means}")
    } else {
        format!("nodes are marked and counted by {means}")
    };
    vec![Problem::new(message).evidence(describe_special_cases(cx, means))]
}

/// Lists the exceptions to `means`, the usual way to control nodes (the admin RPC or the command line): nodes
/// that `deploy.sh` or a service manager handles, and a full pace that is impossible without the admin RPC.
fn describe_special_cases(cx: &Context<'_>, means: &Means) -> Vec<String> {
    let uses_script = |host: &HostName| script::facts_for(cx, host).is_some();
    let mut lines = Vec::new();
    for host in cx.change.add.iter().filter(|host| uses_script(host)) {
        lines.push(format!("a node is added on host {host} by deploy.sh join"));
    }

    if means.marks_on_hosts() && !cx.is_repair() {
        for node in &cx.leaving {
            if let Some(host) = cx.hosts.host_of(node)
                && uses_script(host)
            {
                lines.push(format!("node {} is marked by deploy.sh decommission on host {host}", node.id.0));
            }
        }
    }

    if cx.request.options.finish == Finish::Stop && !cx.is_repair() {
        for (node, host) in stopped_by_service(cx) {
            lines.push(format!("node {} is stopped through its service manager on host {host}", node.id.0));
        }
    }

    if matches!(means, Means::CommandLine { .. }) && cx.request.options.pace == Pace::Full {
        lines.push("replicas move at KWDB's own pace, because a faster pace needs the admin RPC".to_owned());
    }
    lines
}

fn why_cannot_run_kwbase(cx: &Context<'_>, facts: &HostFacts) -> Option<String> {
    if let Some(Means::CommandLine { refused: Some(refused), .. }) = &cx.obs.means
        && let Some(dir) = facts.certificates()
        && let Fact::Known(certificate) = dir.certificate("client.root.crt")
        && certificate.fingerprint == *refused
    {
        return Some("its client.root.crt is the same certificate that a member refused".to_owned());
    }
    if facts.can_mark() {
        return None;
    }

    if facts.build.known().is_some()
        && let Some((why, _)) = unreadable_credentials(facts)
    {
        return Some(why);
    }

    match (&facts.build, &facts.can_authenticate) {
        (Fact::Unknown(why), _) => Some(format!("kwbase does not run: {why}")),
        (_, Fact::Unknown(why)) => Some(why.clone()),
        (_, Fact::Known(_)) => {
            let damage = facts.certificates().map(|dir| dir.damage(&["ca", "client.root"]));
            let details = match damage {
                Some(lines) if !lines.is_empty() => format!(": {}", lines.join(", ")),
                _ => String::new(),
            };
            Some(format!("root's client certificate and key cannot be used{details}"))
        }
    }
}

/// Returns the reason and the cure if the user who runs commands on a host may not read root's credentials.
fn unreadable_credentials(facts: &HostFacts) -> Option<(String, String)> {
    let machine = facts.machine.as_deref()?;
    // If the files exist and are intact, but cannot be used, their permissions must be the cause.
    let dir = facts.certificates().filter(|dir| dir.damage(&["ca", "client.root"]).is_empty())?;
    let key = dir.file("client.root.key")?;

    let has_certificates = dir.file("client.root.crt").is_some() && dir.file("ca.crt").is_some();
    if !has_certificates || facts.can_authenticate != Fact::Known(false) {
        return None;
    }

    let why = format!(
        "the user {} cannot read root's certificate or key in {}; the key belongs to {}",
        machine.user, dir.path, key.owner
    );
    let cure = format!(
        "let commands run as root on host {} (sudo = true, which needs a rule in sudoers for sh)",
        facts.host
    );
    Some((why, cure))
}

pub(super) const STOPPING_HOST: Check = Check {
    name: "stopping-host",
    what: "if a unit or a container keeps a leaving node: its host has `kwbase` and the certificate of \
           root",
    source: "the stop asks a member that stays at the last moment, from there",
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Skipped,
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_hosts_can_stop,
    ..Check::DEFAULT
};

/// Checks that the host of each node that a service stops can query the cluster, because its stop command
/// does that first.
fn check_hosts_can_stop(cx: &Context<'_>) -> Vec<Problem> {
    if cx.request.options.finish != Finish::Stop {
        return Vec::new();
    }

    let mut found = Vec::new();
    for (node, host) in stopped_by_service(cx) {
        match cx.obs.hosts.get(host) {
            Some(Fact::Known(facts)) => {
                let Some(why) = why_cannot_run_kwbase(cx, facts) else { continue };
                found.push(stop_problem(node.id, host, &why, &cure_for_kwbase(facts)));
            }
            // A node that is down does not need to be stopped, and its machine may be gone.
            _ if node.is_live == Fact::Known(false) => {}
            Some(Fact::Unknown(why)) => {
                found.push(stop_problem(node.id, host, why, "fix that error").caused_by(why))
            }
            None => found.push(stop_problem(node.id, host, "it was not inspected", "inspect it")),
        }
    }
    found
}

fn cure_for_kwbase(facts: &HostFacts) -> String {
    if facts.failure().is_some() {
        return "fix that error of the host; sudoers must have neither noexec nor log_subcmds for the login"
            .to_owned();
    }
    if facts.build.known().is_none() {
        return "install kwbase there, and on a secure cluster also client.root.crt and client.root.key"
            .to_owned();
    }
    match unreadable_credentials(facts) {
        Some((_, cure)) => cure,
        None => {
            "provide a valid client.root.crt and client.root.key there that the login can read".to_owned()
        }
    }
}

fn stop_problem(node: NodeId, host: &HostName, why: &str, cure: &str) -> Problem {
    let message = format!(
        "the process of node {} belongs to a service on host {host}, but that host cannot query the \
         cluster before the stop",
        node.0
    );
    Problem::new(message)
        .evidence([format!("{host}: {why}")])
        .cure(format!("{cure}; or {}", Choice::LeaveDrained))
        .choices([Choice::LeaveDrained])
        .retry(Retry::WhenFactChanges(format!("kwbase of host {host}")))
}

pub(super) const STOP_WORKS: Check = Check {
    name: "stop-works",
    what: "the read-only commands of each stop succeed; tried when no other check refuses",
    source: "a stop that fails comes after all data has moved",
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Skipped,
    inputs: &[Input::Cluster, Input::StopTrial],
    run: report_stop_errors,
    ..Check::DEFAULT
};

/// Reports the leaving nodes for which a dry run, the read-only part of stopping them, has failed.
fn report_stop_errors(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for (node, (kind, error)) in &cx.details.stop_errors {
        let problem = Problem::new(format!("{node} could not be stopped once it is empty"))
            .evidence([error.clone()])
            .cure(format!("fix that error; or {}", Choice::LeaveDrained))
            .choices([Choice::LeaveDrained]);
        found.push(if kind.is_transient() { problem.after_secs(10) } else { problem });
    }
    found
}

/// Lists the hosts that cannot mark nodes in a one-by-one replacement, in which every old member may leave.
/// The hosts of nodes that leave later mark the first nodes, and the new hosts mark the last ones.
fn cannot_mark_in_turn(cx: &Context<'_>) -> Vec<String> {
    let remaining_in_first_round = cx.at_first.iter().filter_map(|node| cx.hosts.host_of(node));
    let all = remaining_in_first_round.chain(&cx.change.add);
    let why = |host: &HostName| match cx.obs.hosts.get(host) {
        None => Some("it was not inspected".to_owned()),
        Some(Fact::Unknown(why)) => Some(why.clone()),
        // Requested certificates are installed before any node is marked, so only kwbase matters here.
        Some(Fact::Known(facts)) if authority::creates_certificates(cx) && cx.change.add.contains(host) => {
            facts.build.why_unknown().map(|why| format!("kwbase does not run: {why}"))
        }
        Some(Fact::Known(facts)) => why_cannot_run_kwbase(cx, facts),
    };
    all.filter_map(|host| Some(format!("{host}: {}", why(host)?))).collect()
}

pub(super) const MARKING_HOST: Check = Check {
    name: "marking-host",
    what: "without the admin RPC: a remaining host has `kwbase` and the certificate of root",
    source: "decommission is an RPC as root (server/admin.go)",
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_a_host_can_mark,
    ..Check::DEFAULT
};

/// Checks that some host can run `kwbase node decommission`, if nodes are marked by that command.
fn check_a_host_can_mark(cx: &Context<'_>) -> Vec<Problem> {
    if !marks_on_hosts(cx) {
        return Vec::new();
    }

    let mut lines = Vec::new();
    let mut hosts: Vec<&HostName> = Vec::new();
    for node in &cx.staying {
        match cx.hosts.host_of(node) {
            Some(host) => hosts.push(host),
            None => lines.push(format!("{}: its host is not configured", node.id)),
        }
    }

    // One host that can mark nodes is enough.
    let mut causes = Vec::new();
    for host in hosts.into_iter().chain(&cx.request.inventory.control) {
        match cx.obs.hosts.get(host) {
            None => lines.push(format!("{host}: it was not inspected")),
            Some(Fact::Unknown(why)) => {
                lines.push(format!("{host}: {why}"));
                causes.push(why);
            }
            Some(Fact::Known(facts)) => match why_cannot_run_kwbase(cx, facts) {
                Some(why) => lines.push(format!("{host}: {why}")),
                None => return Vec::new(),
            },
        }
    }

    if cx.request.operation.is_one_by_one() && !cx.change.add.is_empty() {
        let missing = cannot_mark_in_turn(cx);
        if missing.is_empty() {
            return Vec::new();
        }
        lines.extend(missing);
    }

    let message = "neither the host of a remaining member nor a control host can run kwbase node decommission \
                   as root";
    let replaces_all_at_once =
        cx.staying.is_empty() && !cx.change.add.is_empty() && !cx.request.operation.is_one_by_one();
    let cure = if replaces_all_at_once {
        "no member remains, so replace them one by one (--one-by-one)"
    } else {
        "configure the host of a remaining member, with kwbase and, on a secure cluster, client.root.crt and \
         client.root.key there"
    };
    let retry = Retry::WhenFactChanges("hosts of the members that stay".to_owned());

    let mut problem = Problem::new(message).evidence(lines).cure(cure).retry(retry);
    for why in causes {
        problem = problem.caused_by(why);
    }
    vec![problem]
}
