//! Formats a plan as text.

use std::collections::BTreeMap;
use std::fmt;

use super::{OldDirectory, Plan, Step};
use crate::assess::{Finding, OperationKind};
use crate::host_facts::x509::brief;
use crate::observation::Mismatch;
use crate::request::{Certificates, Finish, NodeRef, Pace};
use crate::topology::{Address, HostName, NodeClass, NodeId, format_node_ids};
use crate::words::join_with_and;

/// Prints the plan's purpose, steps and findings. Notes that apply to every change of its kind are only
/// counted, unless the format is `{:#}`.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "plan {} ({}) for cluster {}", self.id, self.kind(), self.cluster_id)?;
        if self.is_empty() {
            writeln!(f, "nothing to do: the cluster is already as requested")?;
        } else {
            writeln!(f, "  {}", self.purpose("the cluster"))?;
            writeln!(f, "steps")?;
        }

        for (i, step) in self.steps.iter().enumerate() {
            writeln!(f, "  {}. {}", i + 1, StepLine { plan: self, step })?;
            for line in self.details(i) {
                writeln!(f, "     {line}")?;
            }
        }
        if let Some(line) = self.describe_consent() {
            writeln!(f, "{line}")?;
        }

        self.write_findings(f)
    }
}

impl Plan {
    /// Returns the line that asks for the [consent](Self::consent), if the plan needs one.
    pub fn describe_consent(&self) -> Option<String> {
        let is_foreign = self.findings.iter().any(|finding| finding.check == Mismatch::FOREIGN_LOG_CHECK);
        let data = if is_foreign { "old data, which may be that of another cluster," } else { "old data" };
        Some(format!("{data} is cleared only with the consent {}", self.consent()?))
    }

    /// Writes the findings. The notes that always apply are only counted, unless the format is `{:#}`.
    fn write_findings(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (standing, findings): (Vec<&Finding>, Vec<&Finding>) =
            self.findings.iter().partition(|finding| finding.is_standing() && !f.alternate());
        if !findings.is_empty() {
            writeln!(f, "findings")?;
        }
        for finding in findings {
            writeln!(f, "  {}", finding.to_string().replace('\n', "\n  "))?;
        }

        match standing.len() {
            0 => Ok(()),
            1 => writeln!(f, "and 1 note that always applies"),
            many => writeln!(f, "and {many} notes that always apply"),
        }
    }

    /// Describes step `index` (from 0) in one line. Empty if there is no such step.
    pub fn describe(&self, index: usize) -> String {
        self.steps.get(index).map(|step| StepLine { plan: self, step }.to_string()).unwrap_or_default()
    }

    /// Lists the files that step `index` (from 0) clears or installs. Empty for every other step.
    pub fn details(&self, index: usize) -> Vec<String> {
        match self.steps.get(index) {
            Some(Step::ClearData { directories, .. }) => directories.iter().flat_map(list_entries).collect(),
            Some(Step::Install { host, installation }) => {
                let mut lines = installation.listing();
                if let Some(command) = &installation.command {
                    let members = self.join_list(host).unwrap_or_default();
                    let join: Vec<&str> = members.iter().map(Address::as_str).collect();
                    lines.push(format!("start command: {command} --join={}", join.join(",")));
                }
                lines
            }
            _ => Vec::new(),
        }
    }

    /// Returns a node's display name, such as `n5 (node 6)`. Without a configured host, that is `node 6
    /// (10.0.0.6:26257)` or `node 6`.
    pub fn name_of(&self, node: NodeId) -> String {
        match (self.host_of(node), self.address_of(node)) {
            (Some(host), _) => format!("{host} ({node})"),
            (None, Some(address)) => format!("{node} ({address})"),
            (None, None) => node.to_string(),
        }
    }

    /// Describes the change in one clause, such as `take n5 (node 5) out of the cluster (5 → 4 members)`.
    /// `cluster` is the name to use for the cluster.
    pub fn purpose(&self, cluster: &str) -> String {
        let leaving = join_with_and(self.change.remove.iter().map(|id| self.name_of(*id)));
        let joining = join_with_and(self.change.add.iter().map(ToString::to_string));
        let gone = match self.gone().as_slice() {
            [] => "",
            [_] => ", whose machine is gone,",
            _ => ", whose machines are gone,",
        };
        let what = match self.kind() {
            OperationKind::Nothing => return format!("leave {cluster} as it is"),
            OperationKind::Out => format!("add {joining} to {cluster}"),
            OperationKind::In => format!("take {leaving}{gone} out of {cluster}"),
            OperationKind::Replace => format!("replace {leaving}{gone} by {joining} in {cluster}"),
        };

        let runs_on = match (self.request.options.finish, self.change.remove.len()) {
            (Finish::Stop, _) | (Finish::LeaveDrained, 0) => "",
            (Finish::LeaveDrained, 1) => " and leave it running",
            (Finish::LeaveDrained, _) => " and leave them running",
        };
        let members = match (self.members_before, self.members_after) {
            (before, after) if before == after => format!("{after} members"),
            (before, after) => format!("{before} → {after} members"),
        };

        let cleared: Vec<String> = self.steps.iter().filter_map(describe_clearing).collect();
        let cleared =
            if cleared.is_empty() { String::new() } else { format!(", after {}", join_with_and(cleared)) };
        format!("{what}{runs_on} ({members}){cleared}")
    }

    /// Returns the configured host of a node that the plan knows.
    pub fn host_of(&self, node: NodeId) -> Option<&HostName> {
        if let Some(leaving) = self.leaving(node)
            && let Some(host) = &leaving.host
        {
            return Some(host);
        }

        // If another member has taken over the address, the host is that member's.
        let address = self.address_of(node)?;
        if self.member_at(&address).is_some_and(|member| member != node) {
            return None;
        }
        self.request.inventory.host_at(&address)
    }

    /// Returns the live member that had this address when the plan was made.
    pub(super) fn member_at(&self, address: &Address) -> Option<NodeId> {
        let mut members = self.fingerprint.nodes.iter().filter(|(_, node)| node.class == NodeClass::Member);
        members.find(|(_, node)| node.is_at(address)).map(|(id, _)| *id)
    }

    fn address_of(&self, node: NodeId) -> Option<Address> {
        match self.leaving(node) {
            Some(leaving) => Some(leaving.address.clone()),
            None => self.fingerprint.nodes.get(&node)?.address.known().map(Address::new),
        }
    }

    /// Returns the name of the node's host, or `node 6` if none is configured.
    fn short_name(&self, node: NodeId) -> String {
        self.host_of(node).map_or_else(|| node.to_string(), ToString::to_string)
    }
}

fn describe_clearing(step: &Step) -> Option<String> {
    let Step::ClearData { host, directories, .. } = step else { return None };
    let each = directories.iter().map(|directory| match &directory.aside {
        Some(aside) => format!("{} is moved to {aside}", directory.path),
        None => format!("everything in {} is DELETED", directory.path),
    });
    Some(format!("{} on {host}", join_with_and(each)))
}

/// Displays a step in one line.
struct StepLine<'a> {
    plan: &'a Plan,
    step: &'a Step,
}

/// Lists the entries of a directory. Numbered files with the same extension are summarized, because there may
/// be thousands.
fn list_entries(directory: &OldDirectory) -> Vec<String> {
    let mut names = Vec::new();
    let mut foreign = Vec::new();
    let mut by_extension: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for entry in &directory.entries {
        if entry.foreign {
            foreign.push(entry.name.as_str());
        } else if let Some(extension) = extension_if_numbered(&entry.name) {
            by_extension.entry(extension).or_default().push(&entry.name);
        } else {
            names.push(entry.name.clone());
        }
    }

    for mut files in by_extension.into_values() {
        files.sort_unstable();
        match files.as_slice() {
            [first, .., last] if files.len() > 4 => {
                names.push(format!("{first} to {last} ({} files)", files.len()));
            }
            few => names.extend(few.iter().map(|name| (*name).to_owned())),
        }
    }

    let mut lines = vec![format!("{} holds {}", directory.path, names.join(", "))];
    if !foreign.is_empty() {
        lines.push(format!("and files that are not KWDB's: {}", foreign.join(", ")));
    }
    lines
}

/// Returns the extension of a file name such as `000123.sst`.
fn extension_if_numbered(name: &str) -> Option<&str> {
    let (stem, extension) = name.rsplit_once('.')?;
    stem.bytes().all(|byte| byte.is_ascii_digit()).then_some(extension)
}

fn is_or_are(nodes: &[NodeId]) -> &'static str {
    if nodes.len() == 1 { "is" } else { "are" }
}

impl StepLine<'_> {
    fn full_names(&self, nodes: &[NodeId]) -> String {
        join_with_and(nodes.iter().map(|id| self.plan.name_of(*id)))
    }

    fn short_names(&self, nodes: &[NodeId]) -> String {
        join_with_and(nodes.iter().map(|id| self.plan.short_name(*id)))
    }
}

impl fmt::Display for StepLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pace = match self.plan.request.options.pace {
            Pace::Server => ", at KWDB's own pace",
            Pace::Tail | Pace::Adaptive => "",
            Pace::Full => ", asking KWDB to move ranges at once if the admin RPC is available",
        };

        match self.step {
            Step::SetSetting { name, value } => write!(f, "set {name} = {value}"),
            Step::ClearData { host, nodes, directories, .. } => {
                write!(
                    f,
                    "check again that {} {} removed, then on {host}",
                    format_node_ids(nodes),
                    is_or_are(nodes)
                )?;
                for (i, dir) in directories.iter().enumerate() {
                    let and = if i == 0 { "" } else { "," };
                    match &dir.aside {
                        Some(aside) => write!(f, "{and} move {} to {aside}", dir.path)?,
                        None => write!(f, "{and} DELETE what is in {}", dir.path)?,
                    }
                }
                Ok(())
            }
            Step::Certify { host, method, authority } => {
                let (how, there) = match method {
                    Certificates::Archive => {
                        ("copy the CA's key and certificate to", " and make certificates there")
                    }
                    _ => ("issue certificates for", ""),
                };
                let authority = brief(authority);
                write!(f, "{how} host {host}{there}, CA {authority}, and keep the old ones")
            }
            Step::Join { host, address, .. } => {
                write!(f, "start a node on {host} ({address}), and wait until it is a healthy member")
            }
            Step::Install { host, installation } => {
                let size = crate::words::size(installation.bytes_to_copy());
                write!(f, "install KWDB on {host}, as a copy of {}", installation.model)?;
                write!(f, "; its {size} pass through this machine, which the estimate leaves out")
            }
            Step::Enable { host } => write!(f, "enable the unit on {host}, so that its node starts at boot"),
            Step::Hook { hook, node: NodeRef::Host(host) } => write!(f, "run the {hook} hook for {host}"),
            Step::Hook { hook, node: NodeRef::Id(node) } => {
                write!(f, "run the {hook} hook for {}", self.short_names(&[*node]))
            }
            Step::AwaitBalance => write!(f, "wait until the data is spread evenly, or stops moving{pace}"),
            Step::Mark { nodes } if self.plan.request.takes_over() => {
                write!(f, "take over the decommission of {}", self.full_names(nodes))
            }
            Step::Mark { nodes } => write!(f, "mark {} as decommissioning", self.full_names(nodes)),
            Step::AwaitEmpty { nodes } => {
                let hold = if nodes.len() == 1 { "holds" } else { "hold" };
                write!(f, "wait until {} {hold} no data{pace}", self.short_names(nodes))
            }
            Step::Drain { node } => {
                write!(f, "drain {}: clients can no longer use it", self.short_names(&[*node]))
            }
            Step::Stop { node } => {
                let name = self.short_names(&[*node]);
                write!(f, "confirm that {name} is empty, stop it, and wait until it counts as removed")
            }
            Step::MarkGone { nodes } => write!(
                f,
                "check again that {} {} dead, then mark {} as decommissioning",
                self.full_names(nodes),
                is_or_are(nodes),
                if nodes.len() == 1 { "it" } else { "them" }
            ),
            Step::AwaitRepair { nodes } => {
                write!(
                    f,
                    "wait until the other members have replaced every replica of {}",
                    self.short_names(nodes)
                )
            }
            Step::RestoreSetting { name } => write!(f, "restore {name}, if it still has our value"),
            Step::Verify { members, joined, left, finish } => {
                let live = members.len() + joined.len();
                write!(f, "verify from the remaining nodes: {live} members live")?;
                if !left.is_empty() {
                    let end = match finish {
                        Finish::Stop => "removed",
                        Finish::LeaveDrained => "empty and still running",
                    };
                    write!(f, ", {} {end}", self.short_names(left))?;
                }
                write!(f, ", ranges healthy")
            }
        }
    }
}
