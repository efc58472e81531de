//! Checks on the store directories of hosts, and on clearing old data from those of joining hosts.

use std::path::Path;

use super::clones::ClonedHost;
use super::subjects::{comma_separated, joining, own_first_store};
use super::{Cause, Check, InRepair, Input, PAGE, Problem, Severities, When};
use crate::assess::disks::node_of;
use crate::assess::safety::{
    ASK_OTHER_CLUSTER, Answer, IN_USE_CURE, KEEP_EXPORTS, KEEP_LAST_COPY, exports_message, last_copies,
    safe_to_move, taken_hosts,
};
use crate::assess::{Choice, Context, Finding, Retry, Severity};
use crate::comparison::{Comparison, Effort};
use crate::fact::Fact;
use crate::host_facts::{
    DirectoryUse, FileSystem, HostFacts, Owner, START_MODE, StoreContent, StoreFacts, first_names,
    is_of_a_store, same_path,
};
use crate::observation::{HostMap, Mismatch, Node, Observation};
use crate::request::{OldData, Request};
use crate::topology::{HostName, NodeClass, NodeId};

pub(super) const HOST_STORE_EMPTY: Check = Check {
    name: "host-store-empty",
    what: "the store of a new host is absent or empty",
    source: PAGE,
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::DataLoss),
    inputs: &[Input::Cluster, Input::Hosts, Input::Journals],
    when: &[When::Plan, When::Start, When::Installed],
    run: check_store_empty,
    ..Check::DEFAULT
};

fn check_store_empty(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for (host, facts) in joining(cx) {
        if facts.stores.is_empty() {
            found.push(Problem::new(format!("no store directory of host {host} is known")));
        }

        let old = OldDataOf::to_clear(&cx.hosts, cx.request, host);
        if let Some(old) = &old {
            found.extend(clearing_refusals(cx, host, old, cx.request.options.old_data));
        }

        for store in &facts.stores {
            match &store.content {
                Fact::Known(StoreContent::Absent | StoreContent::Empty) => {}
                // The request clears this store, and `clearing_refusals` checked that above.
                Fact::Known(StoreContent::InUse(_)) if old.is_some() => {}
                Fact::Known(StoreContent::InUse(files)) => {
                    found.push(nonempty_store_problem(cx, host, store, files))
                }
                Fact::Unknown(why) => {
                    let problem =
                        Problem::unknown(&format!("what store {} of host {host} holds", store.path), why)
                            .retry(Retry::WhenFactChanges(format!("store of host {host}")));
                    found.push(if is_container_stopped(facts) {
                        suggest_exec_prefix(problem)
                    } else {
                        problem
                    });
                }
            }
        }
    }
    found
}

pub(super) const MEMBERS_STARTABLE: Check = Check {
    name: "members-startable",
    what: "no member lacks `kwbase.start_mode`, without which KWDB does not start it again",
    source: "CheckClusterStartMode (server.go); left out at the address of a removed node (gossip.go)",
    severities: Severities::for_changes(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_startable,
    ..Check::DEFAULT
};

/// Finds running members that could not restart, because their store lacks the file with the start mode.
fn check_startable(cx: &Context<'_>) -> Vec<Problem> {
    let mode = cx.mode.known().map_or("the start mode", |mode| mode.as_str());

    let mut found = Vec::new();
    for node in cx.obs.of_class(NodeClass::Member) {
        if let Some((host, store)) = own_first_store(cx, node)
            && store.content.known().is_some_and(StoreContent::lacks_start_mode)
        {
            let path = &store.path;
            let message =
                format!("{} on host {host} will not start again: {path} has no {START_MODE}", node.id);
            let cure = format!("write '{mode}' into that file, without a line break");
            found.push(Problem::new(message).cure(cure));
        }
    }
    found
}

pub(super) const EXPORTS: Check = Check {
    name: "exports",
    what: "no leaving host holds exports, in `extern` of a store or in `--external-io-dir`",
    source: "nodelocal:// files exist on one node only (cli/start.go)",
    severities: Severities::for_removals(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: report_exports,
    ..Check::DEFAULT
};

/// Reports the exports on the hosts of leaving nodes. A decommission moves only replicas.
fn report_exports(cx: &Context<'_>) -> Vec<Problem> {
    let hosts = cx.leaving.iter().filter_map(|node| cx.host_facts(cx.hosts.host_of(node)?));
    let mut found = Vec::new();
    for facts in hosts {
        // A gone machine often cannot be read, so a repair reports only the exports that are known to exist.
        for (path, why_unknown) in
            facts.exports().into_iter().filter(|(_, why)| why.is_none() || !cx.is_repair())
        {
            found.push(Problem::new(exports_message(&facts.host, &path, why_unknown)).cure(KEEP_EXPORTS));
        }
    }
    found
}

/// The cure for the store of a node that is replaced on its own host.
const MOVE_CORRUPT_STORE: &str =
    "if that store is corrupt, move it aside, keep it until the repair has ended, and plan again";

fn other_nodes_store_problem(cx: &Context<'_>, host: &HostName, store: &StoreFacts, node: &Node) -> Problem {
    let retry = Retry::WhenFactChanges(format!("store of host {host}"));
    if let Some(clone) = cx.host_facts(host).and_then(|facts| ClonedHost::find(cx, facts)) {
        let message = format!("store {} of host {host} is {}", store.path, clone.describe());
        return Problem::new(message).cure(clone.cure()).retry(retry);
    }

    let class = if node.class == NodeClass::Member { "a live member" } else { "which is not removed" };
    let cure = if cx.states_gone(node) {
        MOVE_CORRUPT_STORE.to_owned()
    } else {
        format!("leave it alone, and give host {host} a directory of its own")
    };

    Problem::new(format!("store {} of host {host} is that of {}, {class}", store.path, node.id))
        .cure(cure)
        .retry(retry)
}

/// Returns a problem if a node is running on a host's directories. It may be a member, even if the address in
/// its store matches none.
fn running_node_problem(cx: &Context<'_>, host: &HostName, path: &str) -> Option<Problem> {
    let users = cx.host_facts(host)?.users.known()?;
    let node = users.iter().find(|user| user.lives_on_it())?;
    let problem = Problem::new(format!("{path} of host {host} is in use by {node}")).cure(IN_USE_CURE);
    Some(problem.retry(Retry::WhenFactChanges(format!("store of host {host}"))))
}

/// Returns the refusal for a new host's store that is not empty, given that the request does not clear old
/// data. `names` are the entries of its directory.
fn nonempty_store_problem(
    cx: &Context<'_>,
    host: &HostName,
    store: &StoreFacts,
    names: &[String],
) -> Problem {
    if let Some(node) = node_of(cx.obs, store) {
        return other_nodes_store_problem(cx, host, store, node);
    }
    if let Some(problem) = running_node_problem(cx, host, &store.path) {
        return problem;
    }
    let Some(foreign_entries) = foreign_entries(cx, host, store, names) else {
        return foreign_files_problem(host, store, names);
    };

    let mut evidence_lines = vec![format!("found: {}", first_names(names))];
    if !foreign_entries.is_empty() {
        evidence_lines.push(format!("not KWDB's files: {}", first_names(&foreign_entries)));
    }
    let mounts_below: Vec<String> = store.mounted_below().map(str::to_owned).collect();
    if !mounts_below.is_empty() {
        evidence_lines.push(format!("mounted below it: {}", first_names(&mounts_below)));
    }

    let choice = allowed_clearing_choice(cx, host);
    let how = match choice {
        Some(choice) => format!("if its data is no longer needed, {choice}"),
        None if cx.is_repair() && cx.leaving.iter().any(|node| cx.hosts.host_of(node) == Some(host)) => {
            MOVE_CORRUPT_STORE.to_owned()
        }
        None => "find out whose data it is; move the files aside yourself if no node needs them, or name \
                 an empty directory"
            .to_owned(),
    };
    Problem::new(format!("store {} of host {host} holds a node's files", store.path))
        .evidence(evidence_lines)
        .cure(format!("a node can only rejoin as a new one: {how}"))
        .choices(choice)
        .retry(Retry::WhenFactChanges(format!("store of host {host}")))
}

fn allowed_clearing_choice(cx: &Context<'_>, host: &HostName) -> Option<Choice> {
    let old = OldDataOf::find(&cx.hosts, host)?;
    if clearing_refusals(cx, host, &old, OldData::MoveAside).is_empty() {
        return Some(Choice::MoveOldData);
    }
    clearing_refusals(cx, host, &old, OldData::Delete).is_empty().then_some(Choice::DeleteOldData)
}

/// Returns the entries of a store that are not KWDB's files, or `None` if it has no KWDB files at all.
fn foreign_entries(
    cx: &Context<'_>,
    host: &HostName,
    store: &StoreFacts,
    names: &[String],
) -> Option<Vec<String>> {
    let foreign_entries: Vec<String> =
        names.iter().filter(|n| is_foreign(cx.obs, host, &store.path, n)).cloned().collect();
    (foreign_entries.len() < names.len()).then_some(foreign_entries)
}

fn foreign_files_problem(host: &HostName, store: &StoreFacts, names: &[String]) -> Problem {
    Problem::new(format!("store {} of host {host} is not empty, and its files are not KWDB's", store.path))
        .evidence([format!("found: {}", first_names(names))])
        .cure("move it away by hand, or name an empty directory as the store")
        .retry(Retry::WhenFactChanges(format!("store of host {host}")))
}

/// Suggests an `exec_prefix` that works while the container is stopped. A stopped container cannot be
/// entered, and a running one cannot take a new node.
fn suggest_exec_prefix(problem: Problem) -> Problem {
    problem
        .evidence([
            "a prefix that works: docker (or podman) run --rm -i --network host --volumes-from NAME IMAGE"
                .to_owned(),
        ])
        .cure("give the host an exec_prefix that needs no running container")
}

fn is_container_stopped(facts: &HostFacts) -> bool {
    let machine = facts.machine.as_deref().filter(|m| m.inside && matches!(m.owner, Owner::Container { .. }));
    let container = machine.and_then(|m| m.container.known()?.as_ref());
    container.is_some_and(|container| !container.is_up())
}

/// Old data in the stores of a joining host, and the removed nodes that may have left it.
pub(crate) struct OldDataOf<'a> {
    /// The removed nodes that had the host's address, in order of id. Empty if the data's owner is unknown.
    pub(crate) nodes: Vec<&'a Node>,
    /// The directories that hold a node's files.
    pub(crate) in_use: Vec<&'a StoreFacts>,
}

impl<'a> OldDataOf<'a> {
    /// Returns the old data on `host`, or `None` if there is none or the request does not clear old data.
    pub(crate) fn to_clear(hosts: &HostMap<'a>, request: &Request, host: &HostName) -> Option<Self> {
        if request.options.old_data == OldData::Refuse { None } else { Self::find(hosts, host) }
    }

    pub(crate) fn is_deleted(hosts: &HostMap<'a>, request: &Request, host: &HostName) -> bool {
        request.options.old_data == OldData::Delete && Self::find(hosts, host).is_some()
    }

    /// Returns the stores of a host that are not empty, with the removed nodes that had its address. Returns
    /// `None` if no such store is known.
    fn find(hosts: &HostMap<'a>, host: &HostName) -> Option<Self> {
        let facts = hosts.observation.hosts.get(host)?.known()?;
        let in_use: Vec<&StoreFacts> = facts
            .stores
            .iter()
            .filter(|s| matches!(s.content, Fact::Known(StoreContent::InUse(_))))
            .collect();
        (!in_use.is_empty()).then(|| Self { nodes: hosts.removed_from(host), in_use })
    }

    fn ids(&self) -> Vec<NodeId> {
        self.nodes.iter().map(|n| n.id).collect()
    }

    /// Returns the path to which a store is moved aside: `<store>.node-<id>`, with the id of the newest
    /// removed node. A number is appended if that path exists, for example after an earlier attempt whose
    /// start failed.
    pub(crate) fn aside(&self, store: &StoreFacts) -> Option<String> {
        let newest = self.nodes.last()?.id.0;
        let name = format!("{}.node-{newest}", store.path.trim_end_matches('/'));
        let numbered = (2..).map(|number: u32| format!("{name}-{number}"));
        std::iter::once(name.clone()).chain(numbered).find(|name| !store.asides.contains(name))
    }
}

/// Returns the reasons why the old data on a host must not be deleted, or moved aside, whichever `fate` asks
/// for. Suggests the other of the two only if it would not be refused too.
fn clearing_refusals(cx: &Context<'_>, host: &HostName, old: &OldDataOf<'_>, fate: OldData) -> Vec<Problem> {
    let retry = |problem: Problem| problem.retry(Retry::WhenFactChanges(format!("store of host {host}")));
    let mut found: Vec<Problem> = unclearable_store_problems(cx, host, old).into_iter().map(retry).collect();
    let is_unclearable = !found.is_empty();
    let nested_mounts = old.in_use.iter().filter_map(|store| nested_mount_problem(host, store, fate));
    found.extend(nested_mounts.map(retry));
    if is_unclearable {
        return found;
    }

    let odd_names = old.in_use.iter().filter_map(|store| odd_names_problem(host, store));
    found.extend(odd_names.map(retry));
    found.extend(wipe_objections(cx, host, old));

    let (other, instead) = match fate {
        OldData::Delete => (OldData::MoveAside, Choice::MoveOldData),
        OldData::MoveAside | OldData::Refuse => (OldData::Delete, Choice::DeleteOldData),
    };
    let would_other_method_work =
        found.is_empty() && delete_or_move_obstacles(cx, host, old, other).is_empty();
    for (message, manual_cure) in delete_or_move_obstacles(cx, host, old, fate) {
        let problem = if would_other_method_work {
            Problem::new(message).cure(format!("{manual_cure}, or {instead}")).choices([instead])
        } else {
            Problem::new(message).cure(manual_cure)
        };
        found.push(retry(problem));
    }
    found
}

/// Finds stores that may be neither deleted nor moved aside: data that is not known to be a removed node's,
/// system or shared directories, and symbolic links.
fn unclearable_store_problems(cx: &Context<'_>, host: &HostName, old: &OldDataOf<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    if old.nodes.is_empty() {
        found.extend(ownership_problems(cx, host, old));
    }
    for message in taken_hosts(cx.obs, cx.details, &Vec::from_iter(old.nodes.iter().map(|node| node.id))) {
        found.push(Problem::new(message).cure(ASK_OTHER_CLUSTER));
    }

    for path in old.in_use.iter().map(|store| &store.path).filter(|path| !is_clearable_path(path)) {
        found.push(
            Problem::new(format!(
                "{path} of host {host} is a system or shared directory, and is never cleared"
            ))
            .cure("give the node a directory of its own"),
        );
    }

    for StoreFacts { path, leads_to, .. } in &old.in_use {
        let Some(real) = leads_to else { continue };
        found.push(
            Problem::new(format!(
                "{path} of host {host} leads to {real}; the target of a link is never cleared"
            ))
            .cure(format!("name {real} as the store, so that it can be checked, and plan again")),
        );
    }
    found
}

/// Explains why the old stores on a new host cannot be cleared, given that no removed node had its address.
/// Each store belongs to another node, is used by a running node, has no KWDB files at all, or is of unknown
/// origin.
fn ownership_problems(cx: &Context<'_>, host: &HostName, old: &OldDataOf<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    let mut ownerless = Vec::new();
    for store in &old.in_use {
        if let Some(node) = node_of(cx.obs, store) {
            found.push(other_nodes_store_problem(cx, host, store, node));
        } else if let Some(problem) = running_node_problem(cx, host, &store.path) {
            found.push(problem);
        } else if let Fact::Known(StoreContent::InUse(names)) = &store.content
            && foreign_entries(cx, host, store, names).is_none()
        {
            found.push(foreign_files_problem(host, store, names));
        } else {
            ownerless.push(store.path.as_str());
        }
    }

    if !ownerless.is_empty() {
        let message = format!(
            "{} of host {host} holds a node's files, but no removed node had its address, so their owner \
             is unknown",
            ownerless.join(", ")
        );
        let cure = "find out whose data it is, and move the files aside yourself if no node needs them";
        found.push(Problem::new(message).cure(cure));
    }
    found
}

/// Returns a problem if a store has file names that a plan cannot record exactly. Those are names with a
/// backslash, or with bytes that are not UTF-8.
fn odd_names_problem(host: &HostName, store: &StoreFacts) -> Option<Problem> {
    let Fact::Known(StoreContent::InUse(names)) = &store.content else { return None };
    let odd: Vec<String> =
        names.iter().filter(|n| n.contains(['\\', char::REPLACEMENT_CHARACTER])).cloned().collect();
    if odd.is_empty() {
        return None;
    }

    let message = format!(
        "{} of host {host} has file names that are not plain text, so they cannot be compared with your \
         consent: {}",
        store.path,
        first_names(&odd)
    );
    Some(Problem::new(message).cure("move them away by hand"))
}

fn wipe_objections(cx: &Context<'_>, host: &HostName, old: &OldDataOf<'_>) -> Vec<Problem> {
    let problem = |o: Finding| Problem {
        evidence: o.evidence,
        cure: o.cure,
        retry: o.retry.unwrap_or(Retry::NeedsPerson),
        ..Problem::new(format!("the data on host {host} must not be cleared: {}", o.message))
    };
    assess_wipe_safety(cx, host, old).objections.into_iter().map(problem).collect()
}

/// Checks that the cluster no longer needs the old data, and that no process or other node on the host uses
/// it.
fn assess_wipe_safety(cx: &Context<'_>, host: &HostName, old: &OldDataOf<'_>) -> Answer {
    let mut answer = safe_to_move(cx.obs, &old.ids());
    if let Some(facts) = cx.host_facts(host) {
        answer.add_users(cx.obs, facts);
    }
    answer
}

fn delete_or_move_obstacles(
    cx: &Context<'_>,
    host: &HostName,
    old: &OldDataOf<'_>,
    fate: OldData,
) -> Vec<(String, &'static str)> {
    if fate == OldData::Delete {
        delete_obstacles(cx, host, old)
    } else {
        old.in_use.iter().filter_map(|store| move_obstacle(cx, host, store)).collect()
    }
}

/// Lists what a deletion could lose (the last copy of rows, exports, foreign files), each with a manual cure.
fn delete_obstacles(cx: &Context<'_>, host: &HostName, old: &OldDataOf<'_>) -> Vec<(String, &'static str)> {
    let mut found = Vec::new();
    // A node starts only on an empty store, so this one is that of the newest.
    if let Some(newest) = old.nodes.last() {
        found.extend(
            last_copies(cx.obs, cx.details, &[newest.id]).into_iter().map(|why| (why, KEEP_LAST_COPY)),
        );
        found.extend(fuller_copy_obstacle(cx, newest.id));
    }
    if let Some(why) = &cx.details.journals.error {
        let message = format!("what the journals say about the store of host {host} is unknown: {why}");
        found.push((message, "plan again when they can be read"));
    }

    for (path, why_unknown) in cx.host_facts(host).map(HostFacts::exports).unwrap_or_default() {
        if old.in_use.iter().any(|store| Path::new(&path).starts_with(&store.path)) {
            found.push((exports_message(host, &path, why_unknown), KEEP_EXPORTS));
        }
    }

    for StoreFacts { path, content, .. } in &old.in_use {
        let Fact::Known(StoreContent::InUse(names)) = content else { continue };
        let foreign = Vec::from_iter(names.iter().filter(|name| is_foreign(cx.obs, host, path, name)));
        if !foreign.is_empty() {
            let message = format!(
                "{path} of host {host} has files that are not KWDB's, which would be deleted: {}",
                comma_separated(foreign)
            );
            found.push((message, "move it away by hand"));
        }
    }
    found
}

const MOVE_ASIDE_AND_ASK: &str =
    "move its store aside with --wipe-old-data, and delete that once safe-to-wipe says yes for the node";

/// A change that compares all ranges before its first step finds a difference by itself.
fn fuller_copy_obstacle(cx: &Context<'_>, node: NodeId) -> Option<(String, &'static str)> {
    if !cx.obs.has_series() {
        return None;
    }
    let has_lasting_gap = |rows: &Comparison| !rows.not_compared.is_empty() && !rows.may_reach_more_later();
    let compares_all = Effort::for_plan(cx.request).precedes_proof()
        && !cx.details.rows.as_ref().is_some_and(has_lasting_gap);

    let why = if cx.details.journals.fuller_copies.contains(&node) {
        "its removal has found short replicas"
    } else if cx.details.journals.uncompared.contains(&node) && !compares_all {
        "neither its removal nor this change compares all of them"
    } else {
        return None;
    };
    Some((format!("{node} may have the best copy of time-series rows, because {why}"), MOVE_ASIDE_AND_ASK))
}

fn move_obstacle(cx: &Context<'_>, host: &HostName, store: &StoreFacts) -> Option<(String, &'static str)> {
    let path = &store.path;
    if is_mounted(cx.obs, host, store) {
        let message = format!("{path} of host {host} is a mount point, and cannot be moved aside as a whole");
        return Some((message, "move its files away yourself once it is unused"));
    }
    if !store.unmovable {
        return None;
    }

    let above = match path.trim_end_matches('/').rsplit_once('/') {
        Some((above, _)) if !above.is_empty() => above,
        _ => "/",
    };
    let message =
        format!("{path} of host {host} cannot be moved aside: the login has no write permission in {above}");
    Some((message, "let commands run as root there (sudo), or move it by hand"))
}

/// Returns `true` if the entry `name` of a store, or of a separate time-series directory, is not one of KWDB's files.
pub(crate) fn is_foreign(obs: &Observation, host: &HostName, path: &str, name: &str) -> bool {
    let machine = obs.hosts.get(host).and_then(Fact::known).and_then(|facts| facts.machine.as_deref());
    let is_used_for = |purpose| {
        let mut all = machine.iter().flat_map(|machine| &machine.file_systems);
        all.any(|found| found.directory == path && found.purpose == purpose)
    };

    if is_used_for(DirectoryUse::TimeSeries) && !is_used_for(DirectoryUse::Store) {
        return !matches!(name, "tsdb" | "lost+found");
    }
    !is_of_a_store(name)
}

/// Returns `true` if a store is known to be a mount point. If that is unknown, the command that moves the
/// store detects it.
fn is_mounted(obs: &Observation, host: &HostName, store: &StoreFacts) -> bool {
    let machine = obs.hosts.get(host).and_then(Fact::known).and_then(|facts| facts.machine.as_deref());
    let is_mounted_at_store = |f: &FileSystem| {
        f.directory == store.path && f.space.known().is_some_and(|s| same_path(&s.mount, &store.path))
    };
    store.is_mounted() || machine.is_some_and(|machine| machine.file_systems.iter().any(is_mounted_at_store))
}

/// Refuses to clear a store that has a file system mounted below it. Such a mount cannot be deleted. It can
/// be moved with the store, but the next boot mounts it at its old path, where it hides the new node's files.
fn nested_mount_problem(host: &HostName, store: &StoreFacts, fate: OldData) -> Option<Problem> {
    let path = &store.path;
    if let Fact::Unknown(why) = &store.mounts {
        return Some(Problem::unknown(&format!("what is mounted below {path} of host {host}"), why));
    }
    let places: Vec<String> = store.mounted_below().map(str::to_owned).collect();
    if places.is_empty() {
        return None;
    }

    let why = match fate {
        OldData::Delete => "what is mounted below it cannot be deleted",
        OldData::MoveAside | OldData::Refuse => {
            "what is mounted below it would be moved along, and be over the new node's files after the \
             next boot"
        }
    };
    let message = format!("{path} of host {host} must not be cleared: {why}: {}", first_names(&places));
    let cure = "find out whose data that is, then unmount it and remove it from /etc/fstab; put a \
                separate time-series disk outside the store (ts_store)";
    Some(Problem::new(message).cure(cure))
}

/// Returns `true` if a directory may ever be cleared. Its path must be absolute, without `.` or `..`, at
/// least two levels deep, and not a system or home directory.
fn is_clearable_path(path: &str) -> bool {
    const SYSTEM_TREES: [&str; 14] = [
        "bin", "boot", "dev", "etc", "lib", "lib32", "lib64", "libx32", "proc", "root", "run", "sbin", "sys",
        "usr",
    ];
    const SHARED_PARENTS: [&str; 12] = [
        "/var/lib",
        "/var/log",
        "/var/tmp",
        "/var/cache",
        "/var/spool",
        "/var/run",
        "/var/opt",
        "/var/mail",
        "/var/backups",
        "/var/local",
        "/var/lock",
        "/var/empty",
    ];

    let path = path.trim_end_matches('/');
    let Some(rest) = path.strip_prefix('/') else { return false };
    let parts: Vec<&str> = rest.split('/').collect();

    let is_normalized = parts.iter().all(|part| !matches!(*part, "" | "." | ".."));
    let is_home = parts.first() == Some(&"home") && parts.len() < 3;
    let is_in_system_tree = parts.first().is_some_and(|first| SYSTEM_TREES.contains(first));
    is_normalized && parts.len() >= 2 && !is_home && !is_in_system_tree && !SHARED_PARENTS.contains(&path)
}

pub(super) const OLD_DATA_CLUSTER: Check = Check {
    name: Mismatch::FOREIGN_LOG_CHECK,
    what: "a store that the plan deletes is this cluster's, by its log or its host; only a warning if it is moved aside",
    source: "KWDB's clog.go",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Hosts],
    run: report_foreign_logs,
    ..Check::DEFAULT
};

fn report_foreign_logs(cx: &Context<'_>) -> Vec<Problem> {
    let cleared = joining(cx)
        .into_iter()
        .filter(|(host, _)| OldDataOf::to_clear(&cx.hosts, cx.request, host).is_some());
    let is_deleted = cx.request.options.old_data == OldData::Delete;
    let describe_doubt = |facts| {
        let unproven_site = if is_deleted { cx.obs.describe_unproven_site(facts) } else { None };
        cx.obs.describe_foreign_log(facts).or(unproven_site)
    };
    let messages = cleared.filter_map(|(_, facts)| describe_doubt(facts));

    let cure = if is_deleted {
        "check that the host is the machine that you mean, or move the data aside with --wipe-old-data"
    } else {
        "give your consent only if that cluster no longer needs it"
    };
    messages.map(|message| Problem::new(message).cure(cure).warn_if(!is_deleted)).collect()
}

pub(super) const OLD_DATA: Check = Check {
    name: "old-data",
    what: "what a removed node left on a new host and the plan clears",
    source: PAGE,
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts, Input::Journals],
    run: report_old_data,
    ..Check::DEFAULT
};

fn report_old_data(cx: &Context<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    for (host, _) in joining(cx) {
        let Some(old) = OldDataOf::to_clear(&cx.hosts, cx.request, host) else { continue };
        // Another check refuses this host, so its data will not be cleared.
        if !clearing_refusals(cx, host, &old, cx.request.options.old_data).is_empty() {
            continue;
        }

        // The message begins "what node 4 left on host", or "what lies on host" if no former node is known.
        let origin = match old.ids().as_slice() {
            [] => "lies".to_owned(),
            nodes => format!("{} left", crate::topology::format_node_ids(nodes)),
        };
        let fate = match cx.request.options.old_data {
            OldData::Delete => "is deleted",
            OldData::MoveAside | OldData::Refuse => "is moved aside",
        };
        let message = format!("what {origin} on host {host} {fate} before the new node starts");

        let contents = old.in_use.iter().map(|store| match &store.content {
            Fact::Known(StoreContent::InUse(names)) => format!("{}: {}", store.path, first_names(names)),
            _ => store.path.clone(),
        });
        found.push(
            Problem::new(message).evidence(contents).evidence(assess_wipe_safety(cx, host, &old).evidence),
        );
    }
    found
}
