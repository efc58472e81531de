//! `system.rangelog`, which has a row for each split, and for each replica or learner that a range gains or
//! loses (`kv/kvserver/log.go` of V3.2.1).

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::rows::RangeLog;
use kwdb_scale_core::topology::RangeId;

use super::cluster::Cluster;
use super::settings::{RANGE_LOG_TTL, parse_duration};
use super::time::nanos;

impl Cluster {
    /// Deletes all rows of `system.rangelog`.
    pub fn forget_range_log(&mut self) {
        self.range_log.clear();
    }

    pub(super) fn log_change(&mut self, range: usize) {
        if let Some(range) = self.ranges.get(range) {
            self.range_log.push((self.now, RangeId(range.id)));
        }
    }

    /// Leaves out the rows that have expired. KWDB deletes them up to ten minutes later.
    pub(super) fn range_log_since(&self, since: Timestamp) -> RangeLog {
        let retention = self.setting(RANGE_LOG_TTL).and_then(parse_duration);
        let kept_since = match retention {
            Some(retention) if !retention.is_zero() => self.now.saturating_sub(nanos(retention)),
            _ => 0,
        };
        let kept = self.range_log.iter().skip(self.range_log.partition_point(|(at, _)| *at < kept_since));

        let mut log = RangeLog {
            oldest: kept.clone().next().map(|(at, _)| self.timestamp_in_micros(*at)),
            retention: retention.and_then(|retention| SignedDuration::try_from(retention).ok()),
            ..RangeLog::default()
        };
        for (at, range) in kept.rev().take_while(|(at, _)| self.timestamp(*at) >= since) {
            log.changed.entry(*range).or_insert(self.timestamp_in_micros(*at));
        }
        log
    }
}
