//! Renders the output of `kwscale status`.

use std::collections::BTreeMap;

use kwdb_scale::{NodeStatus, Status};
use kwdb_scale_core::policy::{MIN_MEMBERS, is_default};
use kwdb_scale_core::topology::{NodeClass, NodeId};
use kwdb_scale_core::version::Version;

use crate::advice::command;
use crate::cli::Global;
use crate::screen::{NO_LABEL, safe, width, wrap};
use crate::ui::{page, table};

/// The columns of the table of nodes.
const COLUMNS: [&str; 11] = [
    "id",
    "host",
    "address",
    "class",
    "live",
    "available",
    "draining",
    "replicas",
    "leases",
    "build",
    "locality",
];
/// Columns that move below the table if the terminal is too narrow, in the order in which they move.
const MOVABLE: [&str; 4] = ["build", "locality", "draining", "available"];

/// Renders a status as text.
pub(crate) struct Report<'a>(pub(crate) &'a Status);

impl Report<'_> {
    /// Returns a table of nodes, followed by a summary of ranges and settings.
    pub(crate) fn text(&self, global: &Global, is_busy: bool, verbose: bool) -> String {
        self.text_at(global, is_busy, verbose, page().map(|page| page.columns))
    }

    /// Like [`text`](Self::text), for a terminal of the given width. `None` means no limit.
    pub(crate) fn text_at(
        &self,
        global: &Global,
        is_busy: bool,
        verbose: bool,
        columns: Option<usize>,
    ) -> String {
        let fit = |text: String| match columns {
            Some(columns) => wrap(&safe(&text), columns),
            None => text,
        };
        let or = |value: &Option<String>| value.clone().unwrap_or_else(|| "?".to_owned());
        let label = match self.0.label.as_str() {
            NO_LABEL => String::new(),
            label => format!("{label}: "),
        };
        let head = format!(
            "{label}cluster {}, {}, {}, {} live members, via {}\n\n",
            or(&self.0.cluster_id),
            or(&self.0.version),
            or(&self.0.start_mode),
            self.0.members,
            self.0.gateway
        );
        let (table, below) = self.table(columns, verbose);
        format!("{}{table}{}\n{}", fit(head), fit(below), fit(self.rest(global, is_busy, verbose)))
    }

    /// Returns the table of nodes, and the lines that replace the columns that did not fit. KWDB lists
    /// removed nodes for ever, so they are only counted unless `verbose` is set.
    fn table(&self, columns: Option<usize>, verbose: bool) -> (String, String) {
        let or = |value: &Option<String>| value.clone().unwrap_or_else(|| "?".to_owned());
        let flag = |value: Option<bool>| value.map_or("?", |v| if v { "yes" } else { "no" }).to_owned();
        let count = |value: Option<u64>| value.map_or_else(|| "?".to_owned(), |v| v.to_string());
        let row = |n: &NodeStatus| {
            vec![
                n.id.0.to_string(),
                n.host.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string),
                or(&n.address),
                n.class.to_string(),
                flag(n.live),
                flag(n.available),
                flag(n.draining),
                count(n.replicas),
                if n.class == NodeClass::Removed { "-".to_owned() } else { count(n.leases) },
                or(&n.build),
                or(&n.locality),
            ]
        };
        let is_removed = |n: &&NodeStatus| n.class == NodeClass::Removed;
        let nodes: Vec<&NodeStatus> = self.0.nodes.iter().filter(|n| verbose || !is_removed(n)).collect();
        let mut rows: Vec<Vec<String>> = nodes.iter().map(|n| row(n)).collect();
        let mut header = COLUMNS.to_vec();
        // Groups the nodes by their value in a column. Removed nodes are ignored.
        let values = |rows: &[Vec<String>], at: usize| {
            let mut values: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
            let live = nodes.iter().zip(rows).filter(|(node, _)| !is_removed(node));
            for (node, value) in live.filter_map(|(node, row)| Some((node, row.get(at)?))) {
                values.entry(value.clone()).or_default().push(node.id);
            }
            values
        };
        // First move the columns that have the same value for all nodes.
        let mut movable = MOVABLE.map(|name| (name, COLUMNS.iter().position(|column| *column == name)));
        movable.sort_by_key(|(_, at)| at.is_none_or(|at| values(&rows, at).len() > 1));
        let (mut text, mut below, mut alike) = (table(&header, &rows), String::new(), Vec::new());
        for (name, _) in movable {
            if columns.is_none_or(|columns| text.lines().all(|line| width(line) <= columns)) {
                break;
            }
            let Some(at) = header.iter().position(|column| *column == name) else { continue };
            let values = values(&rows, at);
            match values.iter().next() {
                Some((value, _)) if values.len() == 1 => alike.push(format!("{name} {value}")),
                _ => {
                    let who = |nodes: &[NodeId]| if nodes.len() == 1 { "node" } else { "nodes" };
                    let each = values.iter().map(|(value, on)| format!("{value} on {} {}", who(on), ids(on)));
                    below.push_str(&format!("{name}: {}\n", each.collect::<Vec<_>>().join("; ")));
                }
            }
            header.remove(at);
            rows.iter_mut().for_each(|row| drop(row.remove(at)));
            text = table(&header, &rows);
        }
        if !alike.is_empty() {
            below.insert_str(0, &format!("on all nodes: {}\n", alike.join(", ")));
        }
        match self.0.nodes.len() - nodes.len() {
            0 => {}
            1 => below.push_str("1 removed node (--verbose)\n"),
            many => below.push_str(&format!("{many} removed nodes (--verbose)\n")),
        }
        (text, below)
    }

    /// Names the members that are down, and says what to do. Returns `None` if all are up.
    fn down(&self, global: &Global) -> Option<String> {
        let down =
            self.0.nodes.iter().filter(|node| node.class == NodeClass::Dead && node.live == Some(false));
        let name = |node: &NodeStatus| {
            node.host.as_ref().map_or_else(|| node.id.to_string(), |host| format!("{host} ({})", node.id))
        };
        let (names, ids): (Vec<_>, Vec<_>) = down.map(|node| (name(node), node.id.0.to_string())).unzip();
        let (start, remove) = match names.len() {
            0 => return None,
            1 => (
                "is down: restart it with its existing store",
                "its machine is gone for good, see how to remove it",
            ),
            _ => (
                "are down: restart each with its existing store",
                "their machines are gone for good, see how to remove them",
            ),
        };
        let names = names.join(", ");
        // All dead nodes must be removed in one operation, and only while every range has a quorum.
        Some(if self.0.ranges.as_ref().is_some_and(|ranges| ranges.unavailable > 0) {
            format!("{names} {start}; no node can be removed while ranges are unavailable\n")
        } else if self.0.nodes.iter().filter(|node| node.class == NodeClass::Member).count() < MIN_MEMBERS {
            format!(
                "{names} {start}; too few members are left to remove a machine that is gone: replace it, with --gone\n"
            )
        } else if self.is_removing() {
            format!(
                "{names} {start}; if a machine is gone for good, stop the operation that removes a node, then plan with --gone\n"
            )
        } else {
            let check = command(global, format_args!("check scale-in {} --gone", ids.join(" ")));
            format!("{names} {start}; if {remove} with {check}\n")
        })
    }

    /// Returns `true` if a decommissioning node still holds replicas.
    fn is_removing(&self) -> bool {
        self.0
            .nodes
            .iter()
            .any(|node| node.class == NodeClass::Leaving && !self.0.removed_running.contains(&node.id))
    }

    fn rest(&self, global: &Global, is_busy: bool, verbose: bool) -> String {
        let mut text = String::new();
        // A running operation handles down and emptied nodes itself, so give no advice about them.
        if !is_busy {
            let down = self.down(global);
            let unfinished =
                self.0.last.as_ref().filter(|past| past.why().is_some()).map(|past| past.ledger());
            // Resuming the unfinished operation stops these nodes, after running their hooks.
            let is_planned = |node: &&NodeId| {
                unfinished
                    .is_some_and(|ledger| ledger.marked.contains(node) && !ledger.stopped.contains(node))
            };
            for node in self.0.removed_running.iter().filter(|node| !is_planned(node)) {
                text.push_str(&format!(
                    "{node} is decommissioned and empty, but still running: stop its process permanently"
                ));
                // `status` contacts no host, so it cannot check a plan. It suggests `check` instead.
                if down.is_none() && !self.is_removing() {
                    let check = command(global, format_args!("check scale-in {}", node.0));
                    text.push_str(&format!(", or see how to stop it with {check}"));
                }
                text.push('\n');
            }
            text.extend(down);
        }
        if !self.0.hosts_without_node.is_empty() {
            let hosts: Vec<String> = self.0.hosts_without_node.iter().map(ToString::to_string).collect();
            let (is, runs) = if hosts.len() == 1 { ("is", "runs") } else { ("are", "run") };
            text.push_str(&format!("{} {is} configured but {runs} no node\n", hosts.join(", ")));
        }
        match &self.0.ranges {
            Some(r) => text.push_str(&format!(
                "ranges: {} in all, {} unavailable, {} under-replicated, {} being moved{}\n",
                r.total,
                r.unavailable,
                r.under_replicated,
                r.with_learners,
                if r.unmapped > 0 {
                    format!(", {} with a replica on an unknown store", r.unmapped)
                } else {
                    String::new()
                }
            )),
            None => text.push_str("ranges: unknown\n"),
        }
        let version = self.0.version.as_deref().and_then(|version| Version::parse(version).ok());
        match &self.0.settings {
            Some(settings) => {
                for (name, value) in
                    settings.iter().filter(|(name, value)| verbose || !is_default(name, value, version))
                {
                    text.push_str(&format!("setting {name} = {value}\n"));
                }
            }
            None => text.push_str("settings: unknown\n"),
        }
        match self.0.jobs_running {
            Some(0) => {}
            Some(n) => text.push_str(&format!("running jobs that block scaling: {n}\n")),
            None => text.push_str("jobs: unknown\n"),
        }
        for line in &self.0.unknown {
            text.push_str(&format!("unknown: {line}\n"));
        }
        text
    }
}

/// Formats node ids as a comma-separated list.
pub(crate) fn ids(nodes: &[NodeId]) -> String {
    nodes.iter().map(|n| n.0.to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::fact::Fact;
    use kwdb_scale_core::observation::Observation;
    use kwdb_scale_core::policy::Policy;

    use super::*;
    use crate::screen::tests::{a_plan, global, sample};

    #[test]
    fn status_offers_to_remove_dead_nodes_together_where_every_quorum_and_three_members_remain() {
        let mut observation = Observation::from_json(&sample("lab/observation.json")).unwrap();
        let inventory = a_plan("lab/plan-scale-in.json").request.inventory;
        for id in [3, 4] {
            let node = observation.nodes.get_mut(&NodeId(id)).unwrap();
            (node.class, node.is_live) = (NodeClass::Dead, Fact::Known(false));
        }
        let mut status = Status::new("orders", &inventory, &observation, &Policy::default());
        // No command may be offered to stop this node: it would be refused while members are down.
        status.removed_running.push(NodeId(6));
        for (unavailable, first, offers) in
            [(0, NodeClass::Member, 1), (1, NodeClass::Member, 0), (0, NodeClass::Removed, 0)]
        {
            status.nodes[0].class = first;
            status.ranges.as_mut().unwrap().unavailable = unavailable;
            let text = Report(&status).text_at(&global(), false, false, None);
            assert!(text.contains("n3 (node 3), n4 (node 4) are down"), "{text}");
            assert_eq!(
                ["kwscale", "scale-in 3 4 --gone"].map(|words| text.matches(words).count()),
                [offers; 2],
                "{text}"
            );
        }
    }
}
