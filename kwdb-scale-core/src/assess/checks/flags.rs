//! Compares the start flags of new nodes with those of the running nodes.

use super::subjects::{joining, lacks_unit};
use super::{Cause, Check, InRepair, Input, Problem, Severities, When};
use crate::assess::details::QueriedFacts;
use crate::assess::{Context, Severity};
use crate::fact::Fact;
use crate::host_facts::HostFacts;
use crate::observation::Observation;
use crate::start_command::SharedFlags;
use crate::topology::release::Feature;
use crate::topology::{NodeClass, NodeId, format_node_ids};

/// A reason not to start a node.
pub(crate) enum FlagConflict {
    /// The members' flags could not be read. Contains the reason.
    MembersUnknown(String),
    /// The operator has to correct the host.
    Host { message: String, cure: String },
}

/// Returns the flags of the running nodes.
///
/// A node that has just joined has no row yet. It could not have joined with conflicting flags, so the other
/// rows are sufficient.
fn member_flags<'a>(obs: &Observation, queried: &'a QueriedFacts) -> Fact<Vec<(NodeId, &'a SharedFlags)>> {
    let rows = match &queried.start_flags {
        Fact::Known(rows) => rows,
        Fact::Unknown(why) => return Fact::Unknown(why.clone()),
    };

    let runs = |id| {
        obs.nodes
            .get(id)
            .is_some_and(|n| matches!(n.class, NodeClass::Member | NodeClass::Leaving) && !n.is_silent())
    };
    let running = rows.iter().filter(|row| runs(&row.node_id));
    let known: Vec<_> = running.filter_map(|row| Some((row.node_id, row.flags.known()?))).collect();
    if known.is_empty() {
        return Fact::unknown("no live member has recorded its start command");
    }
    Fact::Known(known)
}

/// Returns the `--cluster-name` that the members require from clients of the admin RPC, if any.
pub(super) fn required_cluster_name<'a>(cx: &Context<'a>) -> Option<&'a str> {
    let members = member_flags(cx.obs, &cx.details.queried);
    let strict = members
        .known()?
        .iter()
        .map(|(_, flags)| *flags)
        .find(|flags| !flags.disable_cluster_name_verification);
    strict?.cluster_name.as_deref()
}

/// Returns the start flags of the new node on `host` that conflict with the members' flags or release. Empty
/// if the `NodeLifecycle` does not report them.
pub(crate) fn flag_conflicts(
    obs: &Observation,
    queried: &QueriedFacts,
    host: &HostFacts,
) -> Vec<FlagConflict> {
    let name = &host.host;
    let (new_flags, members) = match (&host.start_flags, member_flags(obs, queried)) {
        (Some(Fact::Unknown(why)), _) => {
            let message = format!("the start flags of host {name} are unknown: {why}");
            let cure = if host.setup.needs_reload {
                "run systemctl daemon-reload"
            } else if host.by_service {
                "let its unit or container run kwbase directly, with the flags on the command line or in \
                 a readable environment file"
            } else {
                "correct max_offset and extra_flags of the host"
            };
            return vec![FlagConflict::Host { message, cure: cure.to_owned() }];
        }
        (Some(_), Fact::Unknown(why)) => return vec![FlagConflict::MembersUnknown(why)],
        (Some(Fact::Known(new_flags)), Fact::Known(members)) => (new_flags, members),
        (None, _) => return Vec::new(),
    };

    let mut conflicts = Vec::new();
    conflicts.extend(max_offset_conflict(host, new_flags, &members));
    conflicts.extend(cluster_name_conflict(host, new_flags, &members));
    let release = obs.capabilities();
    let has_mysql_port = host.setup.listen_flags.as_ref().is_some_and(|flags| flags.mysql.is_some());
    if has_mysql_port && !release.has(Feature::MysqlAddr) {
        conflicts.push(FlagConflict::Host {
            message: format!("host {name} would start with --mysql-addr, which {release} does not have"),
            cure: format!("remove it {}", where_to_set(host, "extra_flags")),
        });
    }
    if new_flags.use_raft_store && !release.has(Feature::RaftStore) {
        conflicts.push(FlagConflict::Host {
            message: format!("host {name} would start with --use-raft-store, which {release} does not have"),
            cure: format!("remove it {}", where_to_set(host, "use_raft_store")),
        });
    }
    conflicts
}

fn max_offset_conflict(
    host: &HostFacts,
    own: &SharedFlags,
    members: &[(NodeId, &SharedFlags)],
) -> Option<FlagConflict> {
    // `nodes` is a phrase with its verb, such as "nodes 1, 2 run with".
    let (nodes, theirs) = differing_members(members, |theirs| theirs.max_offset != own.max_offset)?;

    let name = &host.host;
    let message = format!(
        "host {name} would start with {}, but {nodes} {}: every member would panic",
        own.max_offset_flag(),
        theirs.max_offset_flag()
    );
    let cure = if host.by_service {
        format!("set {} {}", theirs.max_offset_flag(), where_to_set(host, "max_offset"))
    } else {
        format!("set max_offset = \"{}\" for host {name}", theirs.max_offset_value())
    };
    Some(FlagConflict::Host { message, cure })
}

fn cluster_name_conflict(
    host: &HostFacts,
    own: &SharedFlags,
    members: &[(NodeId, &SharedFlags)],
) -> Option<FlagConflict> {
    // `nodes` is a phrase with its verb, such as "nodes 1, 2 run with".
    let (nodes, theirs) = differing_members(members, |theirs| theirs.has_other_name(own))?;

    let name = &host.host;
    let show =
        |flags: &SharedFlags| flags.cluster_name_flag().unwrap_or_else(|| "no --cluster-name".to_owned());
    let message = format!(
        "host {name} would start with {}, but {nodes} {}: it could not join",
        show(own),
        show(theirs)
    );

    let fix = match theirs.cluster_name_flag() {
        Some(flag) => format!("set {flag}"),
        None => "remove --cluster-name".to_owned(),
    };
    let cure = format!("{fix} {}", where_to_set(host, "extra_flags"));
    Some(FlagConflict::Host { message, cure })
}

fn where_to_set(host: &HostFacts, key: &str) -> String {
    let name = &host.host;
    if host.by_service {
        format!("in the command or environment file of the unit or container on host {name}")
    } else {
        format!("in {key} of host {name}")
    }
}

/// Returns a phrase such as `nodes 1, 2 run with` for the members that differ, and the flags of the first
/// one.
fn differing_members<'a>(
    members: &[(NodeId, &'a SharedFlags)],
    differs: impl Fn(&SharedFlags) -> bool,
) -> Option<(String, &'a SharedFlags)> {
    let (nodes, flags): (Vec<NodeId>, Vec<&SharedFlags>) =
        members.iter().filter(|(_, f)| differs(f)).copied().unzip();
    let verb = if nodes.len() == 1 { "runs" } else { "run" };
    Some((format!("{} {verb} with", format_node_ids(&nodes)), flags.first()?))
}

pub(super) const HOST_FLAGS: Check = Check {
    name: "host-flags",
    what: "a new node starts with the members' `--max-offset` and `--cluster-name`",
    source: "Ping (rpc/heartbeat.go), runHeartbeat (rpc/context.go)",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Harm),
    inputs: &[Input::Cluster, Input::Hosts, Input::Queries],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_flags_agree,
    ..Check::DEFAULT
};

fn check_flags_agree(cx: &Context<'_>) -> Vec<Problem> {
    let installed = joining(cx).into_iter().filter(|(_, facts)| !lacks_unit(facts));
    let conflicts = installed.flat_map(|(_, facts)| flag_conflicts(cx.obs, &cx.details.queried, facts));

    let mut problems: Vec<Problem> = conflicts
        .map(|conflict| match conflict {
            FlagConflict::MembersUnknown(why) => {
                Problem::unknown("the start command of the members", &why).cure("try again").after_secs(10)
            }
            FlagConflict::Host { message, cure } => Problem::new(message).cure(cure),
        })
        .collect();

    // If the members' flags are unknown, every host reports that.
    problems.dedup_by(|a, b| a.message == b.message);
    problems
}

pub(super) const HOST_FLAGS_UNREPORTED: Check = Check {
    name: "host-flags-unreported",
    what: "the caller's own ports report the start flags",
    source: "unknown is never a pass",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts, Input::Queries],
    run: warn_unreported_flags,
    ..Check::DEFAULT
};

fn warn_unreported_flags(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for (host, _) in joining(cx).into_iter().filter(|(_, facts)| facts.start_flags.is_none()) {
        let message = format!(
            "the start flags of host {host} were not compared with the members': the NodeLifecycle does not \
             report the host's"
        );
        let cure = "compare --max-offset and --cluster-name yourself: another --max-offset makes every \
                    member panic";
        found.push(Problem::new(message).cure(cure));
    }
    found
}

pub(super) const HOST_RAFT_STORE: Check = Check {
    name: "host-raft-store",
    what: "a new node starts with `--use-raft-store` if and only if the members do",
    source: "UseRaftStore (server/server.go)",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts, Input::Queries],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_raft_store,
    ..Check::DEFAULT
};

fn check_raft_store(cx: &Context<'_>) -> Vec<Problem> {
    let Fact::Known(members) = member_flags(cx.obs, &cx.details.queried) else { return Vec::new() };

    let mut found = Vec::new();
    for (host, facts) in joining(cx) {
        let Some(Fact::Known(flags)) = &facts.start_flags else { continue };
        let own = flags.use_raft_store;
        // `nodes` is a phrase with its verb, such as "nodes 1, 2 run with".
        if let Some((nodes, _)) = differing_members(&members, |theirs| theirs.use_raft_store != own) {
            let message = format!(
                "host {host} would start with --use-raft-store={own}, but {nodes} --use-raft-store={}",
                !own
            );
            let cure = "give it the members' value before its first start: a store cannot change it later";
            found.push(Problem::new(message).cure(cure));
        }
    }
    found
}
