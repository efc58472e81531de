//! `node status` and `node ls`.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::rows::{LivenessRow, NodeRow, Query, Rows, StoreRow};
use kwdb_scale_core::topology::{Address, NodeId};

use super::args::Args;
use super::connect::Client;
use super::format::Format;
use super::{Output, Step};
use crate::model::Cluster;

const BASE: [&str; 10] = [
    "id",
    "address",
    "sql_address",
    "build",
    "started_at",
    "updated_at",
    "locality",
    "start_mode",
    "is_available",
    "is_live",
];
const RANGES: [&str; 5] =
    ["replicas_leaders", "replicas_leaseholders", "ranges", "ranges_unavailable", "ranges_underreplicated"];
const STATS: [&str; 5] = ["live_bytes", "key_bytes", "value_bytes", "intent_bytes", "system_bytes"];
const DECOMMISSION: [&str; 3] = ["gossiped_replicas", "is_decommissioning", "is_draining"];

/// Runs `node status` on a connection that was opened at `since`. `time_zone` is the suffix of printed times.
pub(crate) fn status(
    cluster: &Cluster,
    args: &Args,
    client: &Client,
    since: Timestamp,
    time_zone: &str,
    out: &mut Output,
) -> Step {
    let only_node = match parse_node_argument(args) {
        Ok(node) => node,
        Err(text) => return Step::Fail(text),
    };
    let mut rows = match read_rows(cluster, client, since, out) {
        Ok(rows) => rows,
        Err(step) => return step,
    };

    let now = cluster.now();
    if !shows_group(args, "decommission") {
        rows.retain(|row| row.is_listed_by_default(now));
    }
    if let Some(id) = only_node {
        rows.retain(|row| row.liveness.node_id == id);
        if rows.is_empty() {
            return Step::Fail(format!("node {} doesn't exist", id.0));
        }
    }

    let columns = selected_columns(args);
    let table: Vec<Vec<String>> = rows.iter().map(|row| row.cells(&columns, now, time_zone)).collect();
    out.stdout += &format_of(args).print(&columns, &table);
    Step::Done
}

fn parse_node_argument(args: &Args) -> Result<Option<NodeId>, String> {
    let Some(word) = args.words.first() else { return Ok(None) };
    let id = word.parse::<u32>().map_err(|_| format!("could not parse node_id {word}"))?;
    Ok(Some(NodeId(id)))
}

fn shows_group(args: &Args, flag: &str) -> bool {
    args.is_set("all") || args.is_set(flag)
}

fn selected_columns(args: &Args) -> Vec<&'static str> {
    let mut columns = BASE.to_vec();
    if shows_group(args, "ranges") {
        columns.extend(RANGES);
    }
    if shows_group(args, "stats") {
        columns.extend(STATS);
    }
    if shows_group(args, "decommission") {
        columns.extend(DECOMMISSION);
    }
    columns
}

/// Runs `node ls` on a connection that was opened at `since`.
pub(crate) fn ls(
    cluster: &Cluster,
    args: &Args,
    client: &Client,
    since: Timestamp,
    out: &mut Output,
) -> Step {
    let mut rows = match read_rows(cluster, client, since, out) {
        Ok(rows) => rows,
        Err(step) => return step,
    };
    rows.retain(|row| row.is_listed_by_default(cluster.now()));

    let table: Vec<Vec<String>> = rows.iter().map(|row| vec![row.liveness.node_id.0.to_string()]).collect();
    out.stdout += &format_of(args).print(&["id"], &table);
    Step::Done
}

pub(crate) fn format_of(args: &Args) -> Format {
    args.get("format").and_then(Format::parse).unwrap_or(Format::Tsv)
}

struct Row {
    liveness: LivenessRow,
    node: Option<NodeRow>,
    stores: Vec<StoreRow>,
}

/// Connects, in an attempt that began at `since`, and reads one row for each node. If there is no connection,
/// returns as the error what the command does next: wait or fail.
fn read_rows(
    cluster: &Cluster,
    client: &Client,
    since: Timestamp,
    out: &mut Output,
) -> Result<Vec<Row>, Step> {
    let gateway = match client.connect_sql(cluster, since, &mut out.stdout) {
        Ok(Some(gateway)) => gateway,
        // The server has not replied yet.
        Ok(None) => {
            let soon = cluster.now() + Duration::from_secs(1);
            return Err(Step::At(soon.min(Client::connect_deadline(since))));
        }
        Err(text) => return Err(Step::Fail(text)),
    };

    let liveness_rows = read_liveness(cluster, &gateway);
    let mut nodes: BTreeMap<NodeId, NodeRow> =
        match cluster.rows(&gateway, &Query::Nodes).map(|answer| answer.rows) {
            Ok(Rows::Nodes(nodes)) => nodes.into_iter().map(|node| (node.node_id, node)).collect(),
            _ => BTreeMap::new(),
        };
    let stores = match cluster.rows(&gateway, &Query::Stores).map(|answer| answer.rows) {
        Ok(Rows::Stores(stores)) => stores,
        _ => Vec::new(),
    };

    let mut rows = Vec::new();
    for liveness in liveness_rows {
        let id = liveness.node_id;
        let stores = stores.iter().filter(|store| store.node_id == id).cloned().collect();
        rows.push(Row { liveness, node: nodes.remove(&id), stores });
    }
    Ok(rows)
}

fn read_liveness(cluster: &Cluster, gateway: &Address) -> Vec<LivenessRow> {
    match cluster.rows(gateway, &Query::Liveness).map(|answer| answer.rows) {
        Ok(Rows::Liveness(rows)) => rows,
        _ => Vec::new(),
    }
}

impl Row {
    fn is_unexpired(&self, now: Timestamp) -> bool {
        self.liveness.expiration.is_some_and(|expiration| expiration > now)
    }

    /// Returns `false` for a node that is marked and down, which only `--decommission` shows.
    fn is_listed_by_default(&self, now: Timestamp) -> bool {
        self.liveness.decommissioning == Some(false) || self.is_unexpired(now)
    }

    /// Adds up a metric over the node's stores. Returns `None` if there is no store, or one lacks the metric.
    fn sum(&self, metric: impl Fn(&StoreRow) -> Option<u64>) -> Option<String> {
        if self.stores.is_empty() {
            return None;
        }
        let total: Option<u64> = self.stores.iter().map(metric).sum();
        total.map(|total| total.to_string())
    }

    fn cells(&self, columns: &[&str], now: Timestamp, time_zone: &str) -> Vec<String> {
        let fields = columns.iter().map(|column| self.field(column, now, time_zone));
        fields.map(|field| field.unwrap_or_else(|| "NULL".to_owned())).collect()
    }

    /// The text of a column; `None` is SQL NULL.
    fn field(&self, column: &str, now: Timestamp, time_zone: &str) -> Option<String> {
        let node = self.node.as_ref();
        match column {
            "id" => Some(self.liveness.node_id.0.to_string()),
            "address" => node?.address.as_ref().map(ToString::to_string),
            "sql_address" => node?.sql_address.as_ref().map(ToString::to_string),
            "build" => node?.build.clone(),
            "started_at" => node?.started_at.map(|time| time_text(time) + time_zone),
            "updated_at" => self.liveness.updated_at.map(|time| time_text(time) + time_zone),
            "locality" => node?.locality.as_ref().map(ToString::to_string),
            "start_mode" => node?.start_mode.as_ref().map(ToString::to_string),
            "is_available" => {
                Some((self.is_unexpired(now) && self.liveness.upgrading != Some(true)).to_string())
            }
            "is_live" => Some(node.and_then(|node| node.is_live).unwrap_or(false).to_string()),
            "replicas_leaders" | "replicas_leaseholders" => self.sum(|store| store.lease_count),
            "ranges" => self.sum(|store| store.range_count),
            "ranges_unavailable" => self.sum(|store| store.ranges_unavailable),
            "ranges_underreplicated" => self.sum(|store| store.ranges_underreplicated),
            // The model has no such statistics, so they are made up: keys take a twentieth of the used bytes,
            // values the rest, and each range has 430 bytes of system data.
            "live_bytes" => self.sum(|store| store.used),
            "key_bytes" => self.sum(|store| Some(store.used? / 20)),
            "value_bytes" => self.sum(|store| Some(store.used? - store.used? / 20)),
            "intent_bytes" => self.sum(|_| Some(0)),
            "system_bytes" => self.sum(|store| Some(store.range_count? * 430)),
            "gossiped_replicas" => node?.ranges.map(|count| count.to_string()),
            "is_decommissioning" => self.liveness.decommissioning.map(|flag| flag.to_string()),
            "is_draining" => self.liveness.draining.map(|flag| flag.to_string()),
            _ => None,
        }
    }
}

/// Formats a time like `2026-11-23 12:54:56.31261`: microseconds without trailing zeros, and no zone
/// (V3.2.1).
fn time_text(time: Timestamp) -> String {
    let whole = time.strftime("%Y-%m-%d %H:%M:%S").to_string();
    let fraction = format!(".{:06}", time.subsec_nanosecond().unsigned_abs() / 1000);
    format!("{whole}{}", fraction.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    #[test]
    fn formats_times_like_kwbase() {
        let text = |time: &str| super::time_text(time.parse().unwrap());
        assert_eq!(text("2026-11-23T12:54:56.312610Z"), "2026-11-23 12:54:56.31261");
        assert_eq!(text("2026-11-23T12:54:56Z"), "2026-11-23 12:54:56");
    }
}
