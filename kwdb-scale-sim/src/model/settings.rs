//! Cluster settings that scaling reads, with the defaults of V3.2.1.

use std::collections::BTreeMap;
use std::time::Duration;

use kwdb_scale_core::version::{Capabilities, Version};
use kwdb_scale_core::words::{parse_size, size};

/// Defaults for the release of that build tag.
pub(crate) fn defaults(build: &str) -> BTreeMap<String, String> {
    let can = Capabilities::of(Version::parse(build).ok());
    let rate = size(u64::from(can.snapshot_mib_per_s) << 20);
    let mut all: BTreeMap<String, String> = [
        ("cluster.organization", ""),
        ("default_transaction_read_only.enabled", "false"),
        ("kv.allocator.load_based_lease_rebalancing.enabled", "true"),
        ("kv.allocator.load_based_rebalancing", "leases and replicas"),
        ("kv.allocator.qps_rebalance_threshold", "0.25"),
        ("kv.allocator.range_rebalance_threshold", "0.05"),
        ("kv.allocator.ts_consider_rebalance.enabled", "true"),
        ("kv.atomic_replication_changes.enabled", "true"),
        ("kv.kvserver.ts_leaseholder_transfer_strict.mode", "0"),
        ("kv.queue.process.guaranteed_time_budget", "5m0s"),
        ("kv.range_merge.queue_enabled", "true"),
        ("kv.range_merge.queue_interval", "1s"),
        ("kv.replication_reports.interval", "1m0s"),
        ("kv.snapshot_rebalance.max_rate", rate.as_str()),
        ("kv.snapshot_recovery.max_rate", rate.as_str()),
        ("server.advanced_distributed_operations.enabled", "false"),
        ("server.declined_reservation_timeout", "1s"),
        ("server.failed_reservation_timeout", "5s"),
        ("server.shutdown.drain_wait", "0s"),
        ("server.shutdown.query_wait", "10s"),
        ("server.sql_connections.max_limit", "200"),
        ("server.time_until_store_dead", "30m0s"),
        ("sql.ts_create.leaseholder_auto_relocated.enabled", "false"),
        ("ts.dedup.rule", "override"),
    ]
    .into_iter()
    .map(|(k, v)| (k.to_owned(), v.to_owned()))
    .collect();
    if can.ts_store_dead_rebalance {
        all.insert("kv.allocator.ts_store_dead_rebalance.enabled".to_owned(), "true".to_owned());
        all.insert("ts.raft_log.sync_period".to_owned(), "0s".to_owned());
    }
    all
}

/// Parsed values of the settings that the model reads often.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadSettings {
    pub(crate) time_until_store_dead: Duration,
    pub(crate) rebalance_threshold: f64,
    pub(crate) snapshot_rate: u64,
}

impl ReadSettings {
    pub(crate) fn of(settings: &BTreeMap<String, String>) -> Self {
        let text = |name: &str| settings.get(name).map(String::as_str).unwrap_or_default();
        Self {
            time_until_store_dead: parse_duration(text("server.time_until_store_dead"))
                .unwrap_or(Duration::from_secs(1800)),
            rebalance_threshold: text("kv.allocator.range_rebalance_threshold").parse().unwrap_or(0.05),
            snapshot_rate: parse_size(text("kv.snapshot_recovery.max_rate")).unwrap_or(16 << 20),
        }
    }
}

/// Parses `1h2m3s`, `75s`, `500ms` or `00:01:15`. Returns `None` for anything else, including a bare number.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    if let [h, m, s] = text.split(':').collect::<Vec<_>>().as_slice() {
        let (h, m, s): (u64, u64, u64) = (h.parse().ok()?, m.parse().ok()?, s.parse().ok()?);
        return Some(Duration::from_secs(h * 3600 + m * 60 + s));
    }
    let mut total = Duration::ZERO;
    let mut rest = text;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, tail) = rest.split_at(digits);
        let unit = tail.find(|c: char| c.is_ascii_digit()).unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit);
        let seconds = match unit {
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 0.001,
            _ => return None,
        };
        total += Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()?;
        rest = tail;
    }
    (!text.is_empty()).then_some(total)
}

/// Formats a duration as Go does, to whole milliseconds.
pub(crate) fn print_duration(d: Duration) -> String {
    let (s, ms) = (d.as_secs(), d.subsec_millis());
    let fraction = if ms == 0 { String::new() } else { format!(".{ms:03}").trim_end_matches('0').to_owned() };
    match (s / 3600, s / 60 % 60, s % 60) {
        (0, 0, 0) if ms > 0 => format!("{ms}ms"),
        (0, 0, s) => format!("{s}{fraction}s"),
        (0, m, s) => format!("{m}m{s}{fraction}s"),
        (h, m, s) => format!("{h}h{m}m{s}{fraction}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_prints_durations_like_go() {
        for (text, printed) in [("75s", "1m15s"), ("00:30:00", "30m0s"), ("2h", "2h0m0s"), ("1.5s", "1.5s")] {
            assert_eq!(print_duration(parse_duration(text).unwrap()), printed);
        }
        assert_eq!(parse_duration("0.05"), None);
        assert_eq!(parse_duration("true"), None);
    }
}
