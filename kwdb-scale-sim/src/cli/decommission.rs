//! `node decommission` and `node recommission`.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::ports::DecommissionStatus;
use kwdb_scale_core::topology::NodeId;

use super::args::Args;
use super::connect::{Client, LATENCY, rpc_error_text};
use super::status::format_of;
use super::{Output, Step};
use crate::model::{Cluster, MembershipStatus, RpcError};

const COLUMNS: [&str; 5] = ["id", "is_live", "replicas", "is_decommissioning", "is_draining"];

/// First pause between two polls. It doubles up to 20 s, and is reset whenever the replica count drops.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(crate) struct Wait {
    args: Args,
    client: Client,
    due: Option<Timestamp>,
    nodes: Option<Vec<NodeId>>,
    last_printed: Option<Vec<DecommissionStatus>>,
    fewest_replicas: u64,
    pause: Duration,
}

impl Wait {
    pub(crate) fn new(args: Args, client: Client) -> Self {
        Self {
            args,
            client,
            due: None,
            nodes: None,
            last_printed: None,
            // Any first count is lower, and so counts as progress.
            fewest_replicas: u64::MAX,
            pause: FIRST_PAUSE,
        }
    }

    /// Runs one round of `node decommission` if it is due. The command polls by repeating the call that marks
    /// the nodes, and prints their status. It ends once they have no replicas, or after one call with
    /// `--wait=none`.
    pub(crate) fn step(&mut self, cluster: &mut Cluster, out: &mut Output) -> Step {
        let now = cluster.now();
        let due = *self.due.get_or_insert(now + LATENCY);
        if now < due {
            return Step::At(due);
        }

        let statuses = match self.mark(cluster, out) {
            Ok(statuses) => statuses,
            Err(step) => return step,
        };

        let replicas_left: u64 = statuses.iter().map(|status| status.replicas).sum();
        let all_marked = statuses.iter().all(|status| status.decommissioning);
        self.print_progress(statuses, out);
        if replicas_left == 0 && all_marked {
            out.stdout += "\nNo more data reported on target nodes. Please verify cluster health before removing the nodes.\n";
            return Step::Done;
        }
        if self.args.get("wait") == Some("none") {
            return Step::Done;
        }

        // The call itself takes a few milliseconds.
        let next_call = now + self.next_pause(replicas_left) + Duration::from_millis(3);
        self.due = Some(next_call);
        Step::At(next_call)
    }

    /// Marks the nodes and returns their status. The error is the step that the command takes instead.
    fn mark(&mut self, cluster: &mut Cluster, out: &mut Output) -> Result<Vec<DecommissionStatus>, Step> {
        let nodes = match &self.nodes {
            Some(nodes) => nodes.clone(),
            None => self.read_nodes_and_warn(cluster, out)?,
        };
        let via = self.client.connect_rpc(cluster).map_err(Step::Fail)?;

        match cluster.decommission(&via, &nodes) {
            Ok(statuses) => Ok(statuses),
            Err(RpcError::Hang) => Err(Step::Hang),
            Err(error) => {
                out.stderr.push('\n');
                let text = rpc_error_text(&error, "Decommission");
                Err(Step::Fail(format!("while trying to mark as decommissioning: {text}")))
            }
        }
    }

    fn print_progress(&mut self, statuses: Vec<DecommissionStatus>, out: &mut Output) {
        if self.last_printed.as_ref() == Some(&statuses) {
            out.stderr.push('.');
        } else {
            out.stderr.push('\n');
            out.stdout += &status_table(&self.args, &statuses);
            self.last_printed = Some(statuses);
        }
    }

    /// Returns the pause before the next call: none after progress, and otherwise one that keeps doubling.
    fn next_pause(&mut self, replicas_left: u64) -> Duration {
        if replicas_left < self.fewest_replicas {
            self.fewest_replicas = replicas_left;
            self.pause = FIRST_PAUSE;
            return Duration::ZERO;
        }

        let pause = self.pause;
        self.pause = (pause * 2).min(LONGEST_PAUSE);
        pause
    }

    /// Parses and remembers the node ids, and prints the warnings that precede the first call.
    fn read_nodes_and_warn(&mut self, cluster: &Cluster, out: &mut Output) -> Result<Vec<NodeId>, Step> {
        let nodes = parse_node_ids(&self.args).map_err(Step::Fail)?;
        if self.args.get("wait") == Some("live") {
            out.stderr += "\n--wait=live is deprecated and is treated as --wait=all\n";
            self.last_printed = None;
        }

        // If the node cannot be reached, the command fails before it prints the warnings below.
        self.client.connect_rpc(cluster).map_err(Step::Fail)?;
        for id in &nodes {
            match cluster.membership_status(*id) {
                None => out.stderr += &format!("warning: cannot find status of node {}\n", id.0),
                Some(MembershipStatus::Decommissioning | MembershipStatus::Decommissioned) => {
                    out.stderr +=
                        &format!("warning: node {} is already decommissioning or decommissioned\n", id.0);
                }
                Some(_) => {}
            }
        }

        self.nodes = Some(nodes.clone());
        Ok(nodes)
    }
}

/// Runs `node recommission`: warns about nodes that are not marked, clears the marks and prints the status.
pub(crate) fn recommission(cluster: &mut Cluster, args: &Args, client: &Client, out: &mut Output) -> Step {
    let nodes = match parse_node_ids(args) {
        Ok(nodes) => nodes,
        Err(text) => return Step::Fail(text),
    };
    let via = match client.connect_rpc(cluster) {
        Ok(via) => via,
        Err(text) => return Step::Fail(text),
    };

    for id in &nodes {
        match cluster.membership_status(*id) {
            None => out.stderr += &format!("warning: cannot find status of node {}\n", id.0),
            Some(MembershipStatus::Decommissioning | MembershipStatus::Decommissioned) => {}
            Some(MembershipStatus::Live) => {
                out.stderr += &format!("warning: node {} is not decommissioned\n", id.0);
            }
            Some(other) => {
                out.stderr += &format!("warning: node {} is in unexpected state {other}\n", id.0);
            }
        }
    }

    match cluster.recommission(&via, &nodes) {
        Ok(statuses) => {
            out.stdout += &status_table(args, &statuses);
            Step::Done
        }
        Err(RpcError::Hang) => Step::Hang,
        Err(error) => Step::Fail(rpc_error_text(&error, "Decommission")),
    }
}

fn parse_node_ids(args: &Args) -> Result<Vec<NodeId>, String> {
    args.words.iter().map(|word| parse_node_id(word)).collect()
}

fn parse_node_id(word: &str) -> Result<NodeId, String> {
    let id = word.parse().map(NodeId);
    id.map_err(|_| format!("unable to parse {word}: strconv.ParseInt: parsing \"{word}\": invalid syntax"))
}

fn status_table(args: &Args, statuses: &[DecommissionStatus]) -> String {
    let rows: Vec<Vec<String>> = statuses
        .iter()
        .map(|status| {
            vec![
                status.node.0.to_string(),
                status.is_live.to_string(),
                status.replicas.to_string(),
                status.decommissioning.to_string(),
                status.draining.to_string(),
            ]
        })
        .collect();
    format_of(args).print(&COLUMNS, &rows)
}
