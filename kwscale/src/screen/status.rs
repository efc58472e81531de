//! Renders the output of `kwscale status`.

use std::collections::BTreeMap;

use kwdb_scale::parts::{Adviser, MIN_MEMBERS, StartMode, Version, WAL_LEVEL, group, is_default, size};
use kwdb_scale::{NodeClass, NodeId, NodeStatus, RangeStatus, Status};

use super::NO_LABEL;
use super::suggested_commands::command;
use crate::cli::Global;
use crate::terminal::text::{safe, width, wrap};
use crate::terminal::{stdout_size, table};

const COLUMNS: [&str; 13] = [
    "id",
    "host",
    "address",
    "class",
    "live",
    "available",
    "draining",
    "replicas",
    "leases",
    "disk",
    "free",
    "build",
    "locality",
];
/// Columns that move below the table if the terminal is too narrow, in the order in which they move.
const MOVABLE_COLUMNS: [&str; 5] = ["build", "locality", "draining", "available", "free"];

pub(crate) struct Report<'a>(pub(crate) &'a Status);

impl Report<'_> {
    /// Returns a table of nodes, followed by a summary of ranges and settings. `is_busy` says that an
    /// operation holds the lock.
    pub(crate) fn text(&self, global: &Global, is_busy: bool, verbose: bool) -> String {
        self.text_at(global, is_busy, verbose, stdout_size().map(|page| page.columns))
    }

    /// Formats the status: a headline, the table of nodes and a summary. `columns` is the terminal's width,
    /// if it has one. `is_busy` says that an operation is running.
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

        let label = match self.0.label.as_str() {
            NO_LABEL => String::new(),
            label => format!("{label}: "),
        };
        let head = format!(
            "{label}cluster {}, {}, {}, {} live members, via {}\n\n",
            or_unknown(self.0.cluster_id.as_ref()),
            or_unknown(self.0.version.as_ref()),
            or_unknown(self.0.start_mode.as_deref().map(describe_start_mode)),
            self.0.members,
            self.0.gateway
        );

        let (table, below) = self.table(columns, verbose);
        format!("{}{table}{}\n{}", fit(head), fit(below), fit(self.summary(global, is_busy, verbose)))
    }

    /// Returns the table of nodes, and the lines that replace the columns that did not fit. KWDB lists
    /// removed nodes for ever, so they are only counted unless `verbose` is set.
    fn table(&self, columns: Option<usize>, verbose: bool) -> (String, String) {
        let nodes: Vec<&NodeStatus> =
            self.0.nodes.iter().filter(|node| verbose || node.class != NodeClass::Removed).collect();
        let (text, mut below) = fit_node_table(&nodes, columns);

        match self.0.nodes.len() - nodes.len() {
            0 => {}
            1 => below.push_str("1 removed node (--verbose)\n"),
            many => below.push_str(&format!("{many} removed nodes (--verbose)\n")),
        }
        (text, below)
    }

    /// Says what is wrong with each sick node, and what to do.
    fn diagnoses(&self, global: &Global) -> String {
        let mut sick = Vec::new();
        let mut being_removed = Vec::new();
        for node in &self.0.nodes {
            let Some(diagnosis) = node.diagnosis else { continue };
            // A node that is down and being removed gets no advice, because starting it would disturb its
            // removal.
            let is_left_to_removal = node.decommissioning == Some(true) || self.is_being_repaired(node.id);
            let entry = (diagnosis, node_name(node));
            if is_left_to_removal && diagnosis.may_be_gone() {
                being_removed.push(entry);
            } else {
                sick.push(entry);
            }
        }

        let mut text = String::new();
        for (diagnosis, names) in group(being_removed) {
            text.push_str(&format!("{}\n", diagnosis.describe(&names)));
        }

        let mode = self.0.start_mode.as_deref().map(StartMode::from);
        let has_series = self.0.ranges.as_ref().is_some_and(|ranges| ranges.has_time_series);
        let wal_level = self.0.settings.as_ref().and_then(|settings| settings.get(WAL_LEVEL));
        let adviser = Adviser::new(mode.as_ref(), has_series).with_wal_level(wal_level.map(String::as_str));
        for (diagnosis, names) in group(sick.clone()) {
            text.push_str(&format!("{}\n", adviser.advise(diagnosis, &names)));
        }
        if !sick.is_empty() && sick.iter().all(|(diagnosis, _)| diagnosis.may_be_gone()) {
            text.push_str(&format!("{}\n", adviser.removal(self.advice_if_gone(global))));
        }
        text
    }

    /// Returns advice on removing the dead members, in case they never come back. It offers one `--gone`
    /// command for all of them, unless a range is unavailable, too few members remain, or another node is
    /// leaving.
    fn advice_if_gone(&self, global: &Global) -> String {
        let of_class = |class| self.0.nodes.iter().filter(move |node| node.class == class);
        if self.0.ranges.as_ref().is_some_and(|ranges| ranges.unavailable > 0) {
            return "no node can be removed while ranges are unavailable".to_owned();
        }

        let dead = Vec::from_iter(of_class(NodeClass::Dead).map(|node| node.id.0.to_string())).join(" ");
        let way = if of_class(NodeClass::Member).count() < MIN_MEMBERS {
            "replace its node, with --gone: too few members are left to only remove it".to_owned()
        } else if self.is_removing() {
            "stop the operation that removes a node, then plan with --gone".to_owned()
        } else {
            format!(
                "see how to remove its node with {}",
                command(global, format_args!("check scale-in {dead} --gone"))
            )
        };
        format!("if a machine or its store is gone for good, {way}")
    }

    /// Returns `true` if a decommissioning node still holds replicas.
    fn is_removing(&self) -> bool {
        self.0
            .nodes
            .iter()
            .any(|node| node.class == NodeClass::Leaving && !self.0.removed_running.contains(&node.id))
    }

    /// Returns `true` if an unfinished repair removes `node`, and no other node has died since.
    fn is_being_repaired(&self, node: NodeId) -> bool {
        let Some(last) = self.0.last.as_ref().filter(|last| !last.state().has_ended()) else { return false };
        let gone = last.ledger().plan.gone();
        let mut dead = self.0.nodes.iter().filter(|node| node.class == NodeClass::Dead);
        gone.contains(&node) && dead.all(|node| gone.contains(&node.id))
    }

    /// Returns `true` if resuming the unfinished operation stops `node`, after running its hooks.
    fn is_stopped_by_resume(&self, node: &NodeId) -> bool {
        let Some(last) = &self.0.last else { return false };
        let is_unfinished = !last.state().has_ended();
        is_unfinished && last.ledger().marked.contains(node) && !last.ledger().stopped.contains(node)
    }

    /// Says what to do about nodes that are empty but still run.
    fn advice_for_empty_nodes(&self, global: &Global) -> String {
        let is_member_down = self.0.nodes.iter().any(|node| node.class == NodeClass::Dead);

        let mut text = String::new();
        for node in self.0.removed_running.iter().filter(|node| !self.is_stopped_by_resume(node)) {
            text.push_str(&format!(
                "{node} is decommissioned and empty, but still running: stop its process permanently"
            ));
            // `status` contacts no host, so it cannot check a plan. It suggests `check` instead.
            if !is_member_down && !self.is_removing() {
                let check = command(global, format_args!("check scale-in {}", node.0));
                text.push_str(&format!(", or see how to stop it with {check}"));
            }
            text.push('\n');
        }
        text
    }

    /// Returns the text below the table: advice, idle hosts, ranges, settings, jobs and unknown facts.
    fn summary(&self, global: &Global, is_busy: bool, verbose: bool) -> String {
        let mut text = self.diagnoses(global);

        // A running operation handles emptied nodes itself.
        if !is_busy {
            text.push_str(&self.advice_for_empty_nodes(global));
        }

        let hosts = Vec::from_iter(self.0.hosts_without_node.iter().map(ToString::to_string));
        // A node that is stalled can count as removed, although it runs.
        let runs_removed_node =
            self.0.nodes.iter().any(|node| node.class == NodeClass::Removed && node.diagnosis.is_some());
        if !hosts.is_empty() && !runs_removed_node {
            let (is, runs) = if hosts.len() == 1 { ("is", "runs") } else { ("are", "run") };
            text.push_str(&format!(
                "{} {is} configured but {runs} no node of this cluster\n",
                hosts.join(", ")
            ));
        }

        text.push_str("disk: counts reserved blocks as used; hosts and plans show df's figure\n");
        match &self.0.ranges {
            Some(ranges) => text.push_str(&describe_ranges(ranges)),
            None => text.push_str("ranges: unknown\n"),
        }

        let version = self.0.version.as_deref().and_then(|version| Version::parse(version).ok());
        match &self.0.settings {
            Some(settings) => {
                for (name, value) in settings {
                    if verbose || !is_default(name, value, version) {
                        text.push_str(&format!("setting {name} = {value}\n"));
                    }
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

/// Turns a start command of `kwbase`, such as `start-single-replica`, into the name of its mode.
fn describe_start_mode(command: &str) -> &str {
    if command == "start" { "multi-replica" } else { command.trim_start_matches("start-") }
}

/// Formats the table of nodes. While it is wider than `max_width`, one column after another is replaced by
/// text, such as `on all nodes: draining no`. Returns the table, and that text.
fn fit_node_table(nodes: &[&NodeStatus], max_width: Option<usize>) -> (String, String) {
    let mut header = COLUMNS.to_vec();
    let mut rows: Vec<Vec<String>> = nodes.iter().map(|node| node_row(node)).collect();

    // First move the columns that have the same value for all nodes.
    let mut movable = MOVABLE_COLUMNS;
    movable.sort_by_key(|name| {
        let column = COLUMNS.iter().position(|heading| heading == name);
        column.is_none_or(|column| group_by_value(nodes, &rows, column).len() > 1)
    });

    let mut text = table(&header, &rows);
    let mut below = String::new();
    let mut common = Vec::new();
    for name in movable {
        let table_fits = max_width.is_none_or(|max| text.lines().all(|line| width(line) <= max));
        if table_fits {
            break;
        }
        let Some(column) = header.iter().position(|heading| *heading == name) else { continue };

        let groups = group_by_value(nodes, &rows, column);
        match groups.keys().next() {
            Some(value) if groups.len() == 1 => common.push(format!("{name} {value}")),
            _ => below.push_str(&format!("{name}: {}\n", describe_groups(&groups))),
        }

        header.remove(column);
        for row in &mut rows {
            row.remove(column);
        }
        text = table(&header, &rows);
    }

    if !common.is_empty() {
        below.insert_str(0, &format!("on all nodes: {}\n", common.join(", ")));
    }
    (text, below)
}

/// Returns a node's cell for each of the [`COLUMNS`].
fn node_row(node: &NodeStatus) -> Vec<String> {
    // A removed node reports nothing, and the last report of one that is down is out of date.
    let is_current = node.down_since.is_none();
    let reported = |figure: Option<String>| {
        if node.class == NodeClass::Removed {
            "-".to_owned()
        } else {
            or_unknown(figure.filter(|_| is_current))
        }
    };

    vec![
        node.id.0.to_string(),
        node.host.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string),
        or_unknown(node.address.as_ref()),
        node.class.to_string(),
        yes_or_no(node.live),
        yes_or_no(node.available),
        yes_or_no(node.draining),
        or_unknown(node.replicas),
        reported(node.leases.map(|leases| leases.to_string())),
        reported(node.disk_usage().map(percent_as_in_df)),
        reported(node.free_bytes.map(size)),
        or_unknown(node.build.as_ref()),
        or_unknown(node.locality.as_ref()),
    ]
}

/// Rounds up, as `df` and a plan do.
fn percent_as_in_df(usage: f64) -> String {
    format!("{}%", (usage * 100.0).ceil())
}

/// Groups the nodes by their value in a column. Removed nodes are ignored.
fn group_by_value(
    nodes: &[&NodeStatus],
    rows: &[Vec<String>],
    column: usize,
) -> BTreeMap<String, Vec<NodeId>> {
    let mut groups: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
    for (node, row) in nodes.iter().zip(rows) {
        if node.class != NodeClass::Removed
            && let Some(value) = row.get(column)
        {
            groups.entry(value.clone()).or_default().push(node.id);
        }
    }
    groups
}

/// Formats groups of nodes as `no on nodes 1, 2; yes on node 3`.
fn describe_groups(groups: &BTreeMap<String, Vec<NodeId>>) -> String {
    let mut parts = Vec::new();
    for (value, nodes) in groups {
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        parts.push(format!("{value} on {noun} {}", ids(nodes)));
    }
    parts.join("; ")
}

fn describe_ranges(ranges: &RangeStatus) -> String {
    let unmapped = match ranges.unmapped {
        0 => String::new(),
        count => format!(", {count} with a replica on an unknown store"),
    };
    let mut text = format!(
        "ranges: {} in all, {} unavailable, {} under-replicated, {} being moved{unmapped}\n",
        ranges.total, ranges.unavailable, ranges.under_replicated, ranges.with_learners
    );

    if !ranges.unavailable_tables.is_empty() {
        let tables = Vec::from_iter(ranges.unavailable_tables.iter().map(String::as_str));
        text.push_str(&format!("tables with unavailable ranges: {}\n", tables.join(", ")));
    }
    text
}

fn node_name(node: &NodeStatus) -> String {
    match &node.host {
        Some(host) => format!("{host} ({})", node.id),
        None => node.id.to_string(),
    }
}

fn yes_or_no(flag: Option<bool>) -> String {
    or_unknown(flag.map(|is_set| if is_set { "yes" } else { "no" }))
}

fn or_unknown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "?".to_owned(), |value| value.to_string())
}

pub(crate) fn ids(nodes: &[NodeId]) -> String {
    nodes.iter().map(|n| n.0.to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use kwdb_scale::core::fact::Fact;
    use kwdb_scale::core::observation::Observation;
    use kwdb_scale::core::policy::Policy;

    use super::*;
    use crate::screen::tests::{UNLIMITED_WIDTH, a_plan, sample, status_text};

    fn five_members_with_3_and_4_dead() -> Status {
        let mut observation = Observation::from_json(&sample("lab/observation.json")).unwrap();
        let inventory = a_plan("lab/plan-scale-in.json").request.inventory;
        for id in [3, 4] {
            let node = observation.nodes.get_mut(&NodeId(id)).unwrap();
            node.class = NodeClass::Dead;
            node.is_live = Fact::Known(false);
        }

        let mut status = Status::new("orders", &inventory, &observation, &Policy::default());

        // No command may be offered to stop this node: it would be refused while members are down.
        status.removed_running.push(NodeId(6));
        status
    }

    #[track_caller]
    fn assert_number_of_offered_removals(status: &Status, count: usize) {
        let text = status_text(status, UNLIMITED_WIDTH);
        assert!(text.contains("n3 (node 3), n4 (node 4) are down"), "{text}");
        assert_eq!(text.matches("scale-in 3 4 --gone").count(), count, "{text}");
        assert_eq!(text.matches("kwscale").count(), count, "no other command is offered: {text}");
    }

    #[test]
    fn status_offers_one_command_that_removes_both_dead_nodes() {
        let mut status = five_members_with_3_and_4_dead();
        status.ranges.as_mut().unwrap().unavailable = 0;

        assert_number_of_offered_removals(&status, 1);
    }

    #[test]
    fn status_offers_no_removal_of_dead_nodes_while_a_range_is_unavailable() {
        let mut status = five_members_with_3_and_4_dead();
        status.ranges.as_mut().unwrap().unavailable = 1;

        assert_number_of_offered_removals(&status, 0);
    }

    #[test]
    fn status_offers_no_removal_of_dead_nodes_if_only_two_members_would_remain() {
        let mut status = five_members_with_3_and_4_dead();
        status.ranges.as_mut().unwrap().unavailable = 0;
        status.nodes[0].class = NodeClass::Removed;

        assert_number_of_offered_removals(&status, 0);
    }
}
