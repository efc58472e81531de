//! Cluster settings that scaling reads, with the defaults of each release.

use std::collections::BTreeMap;
use std::time::Duration;

use kwdb_scale_core::topology::release::{Capabilities, Feature};
use kwdb_scale_core::words::{parse_size, size};

pub(super) const FOLLOWER_READS: &str = "kv.kvserver.qps_ts_follower_read_threshold";
pub(super) const RANGE_CACHE: &str = "sql.distsql.ts_range_cache.enabled";
pub(super) const PACK_COPIES: &str = "ts.compress.last_segment.enabled";
pub(super) const RANGE_LOG_TTL: &str = "server.rangelog.ttl";

/// Defaults for the release of that build tag.
pub(crate) fn defaults(build: &str) -> BTreeMap<String, String> {
    let capabilities = Capabilities::of_build(build);
    let rate = size(u64::from(capabilities.snapshot_mib_per_s()) << 20);

    let mut settings: BTreeMap<String, String> = [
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
        (RANGE_LOG_TTL, "720h0m0s"),
        ("server.shutdown.drain_wait", "0s"),
        ("server.shutdown.query_wait", "10s"),
        ("server.sql_connections.max_limit", "200"),
        ("server.time_until_store_dead", "30m0s"),
        ("sql.ts_create.leaseholder_auto_relocated.enabled", "false"),
        ("ts.dedup.rule", "override"),
        ("ts.wal.wal_level", "2"),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .collect();

    if capabilities.has(Feature::SeriesRepairSettings) {
        settings.insert("kv.allocator.ts_store_dead_rebalance.enabled".to_owned(), "true".to_owned());
        settings.insert("ts.raft_log.sync_period".to_owned(), "0s".to_owned());
    }
    if capabilities.has(Feature::AnyReplicaReads) {
        settings.insert(FOLLOWER_READS.to_owned(), "0".to_owned());
        settings.insert(RANGE_CACHE.to_owned(), "false".to_owned());
        settings.insert(PACK_COPIES.to_owned(), "false".to_owned());
    }
    if capabilities.has(Feature::Pipes) {
        settings.insert("ts.cdc.max_active_number".to_owned(), "10".to_owned());
        settings.insert("ts.pipe.heartbeat.interval".to_owned(), "2s".to_owned());
    }
    settings
}

/// Parsed values of the settings that the model reads often.
#[derive(Clone, Debug, Default)]
pub(crate) struct ParsedSettings {
    pub(crate) time_until_store_dead: Duration,
    pub(crate) rebalance_threshold: f64,
    pub(crate) snapshot_rate: u64,
}

impl ParsedSettings {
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
    let parts: Vec<&str> = text.split(':').collect();
    let [hours, minutes, seconds] = parts.as_slice() else { return parse_go_duration(text) };

    let hours: u64 = hours.parse().ok()?;
    let minutes: u64 = minutes.parse().ok()?;
    let seconds: u64 = seconds.parse().ok()?;
    Some(Duration::from_secs(hours * 3600 + minutes * 60 + seconds))
}

/// Parses a sequence of numbers with units, such as `1h2m3.5s`.
fn parse_go_duration(text: &str) -> Option<Duration> {
    if text.is_empty() {
        return None;
    }

    let mut total = Duration::ZERO;
    let mut rest = text;
    while !rest.is_empty() {
        let number_end = rest.find(|symbol: char| !symbol.is_ascii_digit() && symbol != '.')?;
        let (number, after_number) = rest.split_at(number_end);
        let unit_end =
            after_number.find(|symbol: char| symbol.is_ascii_digit()).unwrap_or(after_number.len());
        let (unit, after_unit) = after_number.split_at(unit_end);

        let number: f64 = number.parse().ok()?;
        let seconds_per_unit = match unit {
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 0.001,
            _ => return None,
        };
        total += Duration::try_from_secs_f64(number * seconds_per_unit).ok()?;
        rest = after_unit;
    }
    Some(total)
}

/// Formats a duration as Go does, to whole milliseconds.
pub(crate) fn print_duration(duration: Duration) -> String {
    let hours = duration.as_secs() / 3600;
    let minutes = duration.as_secs() / 60 % 60;
    let seconds = duration.as_secs() % 60;
    let millis = duration.subsec_millis();
    let fraction =
        if millis == 0 { String::new() } else { format!(".{millis:03}").trim_end_matches('0').to_owned() };

    match (hours, minutes, seconds) {
        (0, 0, 0) if millis > 0 => format!("{millis}ms"),
        (0, 0, _) => format!("{seconds}{fraction}s"),
        (0, _, _) => format!("{minutes}m{seconds}{fraction}s"),
        _ => format!("{hours}h{minutes}m{seconds}{fraction}s"),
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
        assert_eq!(parse_duration("0.05"), None, "the unit is missing");
        assert_eq!(parse_duration("true"), None);
    }
}
