//! Cluster settings and zone configurations, and the resulting policy of each range.

use std::collections::BTreeMap;
use std::time::Duration;

use kwdb_scale_core::policy::READ_ONLY;
use kwdb_scale_core::rows::ZoneRow;

use super::cluster::{Cluster, Event};
use super::schema::SYSTEM_DATABASE;
use super::settings::{ParsedSettings, defaults, parse_duration, print_duration};
use super::state::{Range, Table};
use super::time::MILLISECOND;
use super::types::{SqlRefusal, ZoneTarget};
use super::zones::{Policy, ZoneConfig, config_sql, parse_constraints, target_name};

impl Cluster {
    /// A setting's value as the server prints it; `None` when there is no such setting.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str)
    }

    /// `SET CLUSTER SETTING name = value`. Durations are printed back as Go does (`75s` becomes `1m15s`).
    ///
    /// # Errors
    /// Fails if the setting is unknown, or if the value has the wrong type.
    pub fn set_setting(&mut self, name: &str, value: &str) -> Result<(), SqlRefusal> {
        if name != READ_ONLY && self.setting(READ_ONLY) == Some("true") {
            let message =
                format!("cannot SET CLUSTER SETTING in a read-only transaction except \"{READ_ONLY}\";");
            return Err(SqlRefusal { code: "XXUUU", message });
        }
        let Some(old) = self.settings.get(name) else {
            return Err(SqlRefusal { code: "42704", message: format!("unknown cluster setting '{name}'") });
        };

        let new = SettingValue::parse(name, old, value)?;
        self.settings.insert(name.to_owned(), new.shown);
        self.stored_settings.insert(name.to_owned(), new.stored);
        self.parsed_settings = ParsedSettings::of(&self.settings);
        Ok(())
    }

    /// `RESET CLUSTER SETTING name`, which deletes its row of `system.settings`.
    ///
    /// # Errors
    /// Fails like [`set_setting`](Self::set_setting).
    pub fn reset_setting(&mut self, name: &str) -> Result<(), SqlRefusal> {
        let default = defaults(&self.config.version).remove(name).unwrap_or_default();
        self.set_setting(name, &default)?;
        self.stored_settings.remove(name);
        Ok(())
    }

    /// Returns the value in a setting's row of `system.settings`. A rate is stored in bytes, and shown
    /// rounded.
    pub fn stored_setting(&self, name: &str) -> Option<&str> {
        self.stored_settings.get(name).map(String::as_str)
    }

    pub(crate) fn time_until_store_dead(&self) -> Duration {
        self.parsed_settings.time_until_store_dead
    }

    /// Returns `true` unless the setting is `false`. One that this release lacks counts as on.
    pub(crate) fn is_setting_on(&self, name: &str) -> bool {
        self.setting(name) != Some("false")
    }

    pub(crate) fn rebalance_threshold(&self) -> f64 {
        self.parsed_settings.rebalance_threshold
    }

    /// `ALTER … CONFIGURE ZONE USING num_replicas = n, constraints = 'text'`.
    ///
    /// # Errors
    /// Fails for constraints on anything but a partition (0A000), for zero or two replicas, and for a target
    /// that does not exist.
    pub fn configure_zone(
        &mut self,
        target: ZoneTarget,
        num_replicas: Option<u32>,
        constraints: Option<&str>,
    ) -> Result<(), SqlRefusal> {
        let refuse = |code, message: &str| Err(SqlRefusal { code, message: message.to_owned() });
        let is_partition = matches!(target, ZoneTarget::Partition { .. });
        if constraints.is_some() && !is_partition {
            return refuse("0A000", "set zone config constraints and lease_preferences is not supported");
        }
        if num_replicas == Some(2) {
            return refuse("XXUUU", "at least 3 replicas are required for multi-replica configurations");
        }
        if num_replicas == Some(0) {
            return refuse("XXUUU", "at least one replica is required");
        }
        if !self.target_exists(&target) {
            return refuse("42P01", &format!("relation \"{}\" does not exist", target_name(&target)));
        }
        if constraints.is_some_and(|text| parse_constraints(text).is_none()) {
            return refuse("22023", "could not parse constraints");
        }

        let zone = self.zones.entry(target).or_default();
        if num_replicas.is_some() {
            zone.num_replicas = num_replicas;
        }
        if let Some(text) = constraints {
            zone.constraints = Some(text.to_owned());
        }

        self.refresh_policies();
        Ok(())
    }

    /// `ALTER … CONFIGURE ZONE DISCARD`. Returns `true` if a zone configuration was removed. That of a named
    /// range, such as `default`, always stays.
    pub fn discard_zone(&mut self, target: &ZoneTarget) -> bool {
        let is_removed = !matches!(target, ZoneTarget::Range(_)) && self.zones.remove(target).is_some();
        self.refresh_policies();
        is_removed
    }

    fn target_exists(&self, target: &ZoneTarget) -> bool {
        match target {
            ZoneTarget::Range(name) => {
                matches!(name.as_str(), "default" | "meta" | "system" | "liveness" | "timeseries")
            }
            ZoneTarget::Database(name) => self.databases.contains(name),
            ZoneTarget::Table { database, table } => self.find_table(database, table).is_some(),
            ZoneTarget::Partition { database, table, partition } => {
                self.table_named(database, table).is_some_and(|table| table.partitions.contains(partition))
            }
        }
    }

    fn table_named(&self, database: &str, table: &str) -> Option<&Table> {
        self.tables.get(self.find_table(database, table)?)
    }

    /// Returns the zone configurations that apply to a target, from the most specific to the default.
    fn zone_chain(&self, target: &ZoneTarget) -> Vec<&ZoneConfig> {
        let default = ZoneTarget::Range("default".to_owned());
        let mut keys = vec![target.clone()];
        if let ZoneTarget::Partition { database, table, .. } = target {
            keys.push(ZoneTarget::Table { database: database.clone(), table: table.clone() });
        }
        if let ZoneTarget::Partition { database, .. } | ZoneTarget::Table { database, .. } = target {
            keys.push(ZoneTarget::Database(database.clone()));
        }
        if *target != default {
            keys.push(default);
        }

        keys.iter().filter_map(|key| self.zones.get(key)).collect()
    }

    /// Recomputes the policy of every range, after zones or ranges have changed.
    pub(crate) fn refresh_policies(&mut self) {
        // Ranges with the same target share one policy.
        let mut policies: Vec<Policy> = Vec::new();
        let mut policy_of_target: BTreeMap<ZoneTarget, usize> = BTreeMap::new();
        let mut policy_of_range = Vec::with_capacity(self.ranges.len());
        for range in &self.ranges {
            let table = range.table.and_then(|table| self.tables.get(table));
            let policy = policy_of_target.entry(zone_target(range, table)).or_insert_with_key(|target| {
                policies.push(self.effective_policy(target, table));
                policies.len() - 1
            });
            policy_of_range.push(*policy);
        }

        for (range, policy) in self.ranges.iter_mut().zip(policy_of_range) {
            range.policy = policy;
        }
        self.policies = policies;

        self.update_all_gauges();
        // Ranges that found no target store may find one under the new policy.
        self.events.push(self.now + 200 * MILLISECOND, Event::RetryPurgatories);
    }

    /// Takes each part of a policy from the most specific zone configuration that sets it.
    fn effective_policy(&self, target: &ZoneTarget, table: Option<&Table>) -> Policy {
        const DEFAULT_REPLICAS: u32 = 3;
        let zones = self.zone_chain(target);
        let constraints = zones.iter().find_map(|zone| zone.constraints.clone()).unwrap_or_default();
        let is_partition = matches!(target, ZoneTarget::Partition { .. });

        Policy {
            num_replicas: zones.iter().find_map(|zone| zone.num_replicas).unwrap_or(DEFAULT_REPLICAS),
            constraints: parse_constraints(&constraints).unwrap_or_default(),
            has_hash_points: is_partition && table.is_some_and(|table| table.hash_points),
        }
    }

    pub(crate) fn zone_rows(&self) -> Vec<ZoneRow> {
        let mut rows: Vec<ZoneRow> =
            self.zones.iter().map(|(target, zone)| self.zone_row(target, zone)).collect();
        rows.sort_by_key(|row| (row.zone_id, row.subzone_id));
        rows
    }

    fn zone_row(&self, target: &ZoneTarget, zone: &ZoneConfig) -> ZoneRow {
        let name = target_name(target);
        let mut row = ZoneRow {
            zone_id: self.zone_id(target),
            raw_config_sql: Some(config_sql(&name, &[zone])),
            full_config_sql: Some(config_sql(&name, &self.zone_chain(target))),
            target: Some(name),
            ..ZoneRow::default()
        };

        match target {
            ZoneTarget::Range(name) => row.range_name = Some(name.clone()),
            ZoneTarget::Database(name) => row.database = Some(name.clone()),
            ZoneTarget::Table { database, table } => {
                row.database = Some(database.clone());
                row.table = Some(table.clone());
            }
            ZoneTarget::Partition { database, table, partition } => {
                let position = self
                    .table_named(database, table)
                    .and_then(|table| table.partitions.iter().position(|name| name == partition));
                // Partitions count from 1, since subzone 0 is the table itself.
                row.subzone_id = 1 + position.unwrap_or(0) as u64;
                row.database = Some(database.clone());
                row.table = Some(table.clone());
                row.index = Some("primary".to_owned());
                row.partition = Some(partition.clone());
            }
        }
        row
    }

    /// Returns the id that KWDB gives to the zone of a target.
    fn zone_id(&self, target: &ZoneTarget) -> u64 {
        match target {
            ZoneTarget::Range(name) => match name.as_str() {
                "default" => 0,
                "meta" => 16,
                "system" => 17,
                "timeseries" => 18,
                // The only other named range is `liveness`.
                _ => 22,
            },
            ZoneTarget::Database(name) => {
                let position =
                    self.databases.iter().position(|database| database == name).unwrap_or(0) as u64;
                // The first database is `system`. The others start above the ids that its ranges use.
                if position == 0 { 1 } else { 61 + position }
            }
            ZoneTarget::Table { database, table } | ZoneTarget::Partition { database, table, .. } => {
                self.table_named(database, table).map_or(0, |table| table.id)
            }
        }
    }
}

struct SettingValue {
    /// As `SHOW CLUSTER SETTING` prints it.
    shown: String,
    /// As `system.settings` has it.
    stored: String,
}

impl SettingValue {
    /// Parses a new value of the setting `name`, whose type is inferred from its `old` value.
    fn parse(name: &str, old: &str, new: &str) -> Result<Self, SqlRefusal> {
        let text = if matches!(old, "true" | "false") {
            parse_switch(name, new)?.to_string()
        } else if parse_duration(old).is_some() {
            print_duration(parse_interval(name, new)?)
        } else if name.ends_with(".max_rate") {
            return Self::parse_rate(name, new);
        } else {
            new.to_owned()
        };
        Ok(Self { shown: text.clone(), stored: text })
    }

    fn parse_rate(name: &str, value: &str) -> Result<Self, SqlRefusal> {
        let bytes = value.parse().ok().or_else(|| kwdb_scale_core::words::parse_size(value));
        let bytes = bytes.ok_or_else(|| wrong_type(name, "byte size"))?;
        Ok(Self { shown: kwdb_scale_core::words::size(bytes), stored: bytes.to_string() })
    }
}

fn parse_switch(name: &str, value: &str) -> Result<bool, SqlRefusal> {
    match value {
        "true" | "on" | "t" => Ok(true),
        "false" | "off" | "f" => Ok(false),
        _ => Err(wrong_type(name, "bool")),
    }
}

fn parse_interval(name: &str, value: &str) -> Result<Duration, SqlRefusal> {
    let interval = parse_duration(value).ok_or_else(|| wrong_type(name, "interval"))?;
    if name == "server.time_until_store_dead" && interval < Duration::from_secs(75) {
        let message = format!("cannot set {name} to less than 1m15s: {}", print_duration(interval));
        return Err(SqlRefusal { code: "22023", message });
    }
    Ok(interval)
}

fn wrong_type(name: &str, expected: &str) -> SqlRefusal {
    SqlRefusal {
        code: "42804",
        message: format!("argument of {name} must be type {expected}, not type string"),
    }
}

/// Returns the most specific object whose zone configuration can apply to a range of `table`.
fn zone_target(range: &Range, table: Option<&Table>) -> ZoneTarget {
    match (table, &range.partition) {
        (Some(table), Some(partition)) => ZoneTarget::Partition {
            database: table.database.clone(),
            table: table.name.clone(),
            partition: partition.clone(),
        },
        (Some(table), None) => {
            ZoneTarget::Table { database: table.database.clone(), table: table.name.clone() }
        }
        (None, _) if range.zone == SYSTEM_DATABASE => ZoneTarget::Database("system".to_owned()),
        (None, _) => ZoneTarget::Range(range.zone.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_setting_is_rejected() {
        let mut cluster = Cluster::new(crate::model::Config::default());
        assert!(cluster.set_setting("no.such", "1").is_err());
    }

    #[test]
    fn duration_below_the_minimum_is_rejected() {
        let mut cluster = Cluster::new(crate::model::Config::default());
        // KWDB's minimum for this setting is 75 s.
        assert!(cluster.set_setting("server.time_until_store_dead", "10s").is_err());
    }

    #[test]
    fn values_of_settings_are_normalized() {
        let mut cluster = Cluster::new(crate::model::Config::default());

        cluster.set_setting("server.time_until_store_dead", "75s").unwrap();
        assert_eq!(cluster.setting("server.time_until_store_dead"), Some("1m15s"));

        cluster.set_setting("kv.allocator.ts_consider_rebalance.enabled", "off").unwrap();
        assert!(!cluster.is_setting_on("kv.allocator.ts_consider_rebalance.enabled"));
    }
}
