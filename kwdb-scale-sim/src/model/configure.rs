//! Cluster settings and zone configurations, and the resulting policy of each range.

use std::collections::BTreeMap;
use std::time::Duration;

use kwdb_scale_core::policy::READ_ONLY;
use kwdb_scale_core::rows::ZoneRow;

use super::cluster::{Cluster, Event};
use super::schema::SYSTEM_DATABASE;
use super::settings::{ReadSettings, defaults, parse_duration, print_duration};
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
        let Some(old) = self.settings.get_mut(name) else {
            return Err(SqlRefusal { code: "42704", message: format!("unknown cluster setting '{name}'") });
        };
        let bad = |kind: &str| SqlRefusal {
            code: "42804",
            message: format!("argument of {name} must be type {kind}, not type string"),
        };
        let mut exact = None;
        *old = if matches!(old.as_str(), "true" | "false") {
            match value {
                "true" | "on" | "t" => "true".to_owned(),
                "false" | "off" | "f" => "false".to_owned(),
                _ => return Err(bad("bool")),
            }
        } else if parse_duration(old).is_some() {
            let new = parse_duration(value).ok_or_else(|| bad("interval"))?;
            if name == "server.time_until_store_dead" && new < Duration::from_secs(75) {
                return Err(SqlRefusal {
                    code: "22023",
                    message: format!("cannot set {name} to less than 1m15s: {}", print_duration(new)),
                });
            }
            print_duration(new)
        } else if name.ends_with(".max_rate") {
            let bytes = value.parse().ok().or_else(|| kwdb_scale_core::words::parse_size(value));
            let bytes = bytes.ok_or_else(|| bad("byte size"))?;
            exact = Some(bytes.to_string());
            kwdb_scale_core::words::size(bytes)
        } else {
            value.to_owned()
        };
        self.stored_settings.insert(name.to_owned(), exact.unwrap_or_else(|| old.clone()));
        self.read_settings = ReadSettings::of(&self.settings);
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

    /// Returns the value in a setting's row of `system.settings`. A rate is stored in bytes, and shown rounded.
    pub fn stored_setting(&self, name: &str) -> Option<&str> {
        self.stored_settings.get(name).map(String::as_str)
    }

    pub(crate) fn time_until_store_dead(&self) -> Duration {
        self.read_settings.time_until_store_dead
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.setting(name) != Some("false")
    }

    pub(crate) fn rebalance_threshold(&self) -> f64 {
        self.read_settings.rebalance_threshold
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
        let partition = matches!(target, ZoneTarget::Partition { .. });
        if constraints.is_some() && !partition {
            return refuse("0A000", "set zone config constraints and lease_preferences is not supported");
        }
        if num_replicas == Some(2) {
            return refuse("XXUUU", "at least 3 replicas are required for multi-replica configurations");
        }
        if num_replicas == Some(0) {
            return refuse("XXUUU", "at least one replica is required");
        }
        let Some(known) = self.target_exists(&target) else {
            return refuse("42P01", &format!("relation \"{}\" does not exist", target_name(&target)));
        };
        if constraints.is_some_and(|c| parse_constraints(c).is_none()) {
            return refuse("22023", "could not parse constraints");
        }
        let own = self.zones.entry(known).or_default();
        if num_replicas.is_some() {
            own.num_replicas = num_replicas;
        }
        if let Some(text) = constraints {
            own.constraints = Some(text.to_owned());
        }
        self.refresh_policies();
        Ok(())
    }

    /// `ALTER … CONFIGURE ZONE DISCARD`. Returns `true` if a zone configuration was removed.
    pub fn discard_zone(&mut self, target: &ZoneTarget) -> bool {
        let was = !matches!(target, ZoneTarget::Range(_)) && self.zones.remove(target).is_some();
        self.refresh_policies();
        was
    }

    fn target_exists(&self, target: &ZoneTarget) -> Option<ZoneTarget> {
        let known = match target {
            ZoneTarget::Range(name) => {
                matches!(name.as_str(), "default" | "meta" | "system" | "liveness" | "timeseries")
            }
            ZoneTarget::Database(name) => self.databases.contains(name),
            ZoneTarget::Table { database, table } => self.find_table(database, table).is_some(),
            ZoneTarget::Partition { database, table, partition } => self
                .find_table(database, table)
                .and_then(|t| self.tables.get(t))
                .is_some_and(|t| t.partitions.contains(partition)),
        };
        known.then(|| target.clone())
    }

    /// Returns the zone configurations that apply to a target, from the most specific to the default.
    fn chain(&self, target: &ZoneTarget) -> Vec<&ZoneConfig> {
        let mut keys = vec![target.clone()];
        if let ZoneTarget::Range(name) = target
            && name == "default"
        {
            keys.clear();
        }
        if let ZoneTarget::Partition { database, table, .. } = target {
            keys.push(ZoneTarget::Table { database: database.clone(), table: table.clone() });
        }
        if let ZoneTarget::Partition { database, .. } | ZoneTarget::Table { database, .. } = target {
            keys.push(ZoneTarget::Database(database.clone()));
        }
        keys.push(ZoneTarget::Range("default".to_owned()));
        keys.iter().filter_map(|k| self.zones.get(k)).collect()
    }

    /// Recomputes the policy of every range, after zones or ranges have changed.
    pub(crate) fn refresh_policies(&mut self) {
        let mut seen: BTreeMap<ZoneTarget, usize> = BTreeMap::new();
        let mut policies: Vec<Policy> = Vec::new();
        let mut of_range = Vec::with_capacity(self.ranges.len());
        for range in &self.ranges {
            let table = range.table.and_then(|t| self.tables.get(t));
            let target = match (table, &range.partition) {
                (Some(t), Some(p)) => ZoneTarget::Partition {
                    database: t.database.clone(),
                    table: t.name.clone(),
                    partition: p.clone(),
                },
                (Some(t), None) => ZoneTarget::Table { database: t.database.clone(), table: t.name.clone() },
                (None, _) if range.zone == SYSTEM_DATABASE => ZoneTarget::Database("system".to_owned()),
                (None, _) => ZoneTarget::Range(range.zone.to_owned()),
            };
            let index = match seen.get(&target) {
                Some(index) => *index,
                None => {
                    let chain = self.chain(&target);
                    let text = chain.iter().find_map(|z| z.constraints.clone()).unwrap_or_default();
                    policies.push(Policy {
                        num_replicas: chain.iter().find_map(|z| z.num_replicas).unwrap_or(3),
                        constraints: parse_constraints(&text).unwrap_or_default(),
                        lenient: table.is_some_and(|t| t.hash_points) && range.partition.is_some(),
                    });
                    seen.insert(target, policies.len() - 1);
                    policies.len() - 1
                }
            };
            of_range.push(index);
        }
        for (range, policy) in self.ranges.iter_mut().zip(of_range) {
            range.policy = policy;
        }
        self.policies = policies;
        self.gauge_all();
        self.events.push(self.now + 200_000_000, Event::Purgatory);
    }

    /// The rows of `kwdb_internal.zones`.
    pub(crate) fn zone_rows(&self) -> Vec<ZoneRow> {
        let mut rows: Vec<ZoneRow> = self.zones.iter().map(|(t, own)| self.zone_row(t, own)).collect();
        rows.sort_by_key(|r| (r.zone_id, r.subzone_id));
        rows
    }

    fn zone_row(&self, target: &ZoneTarget, own: &ZoneConfig) -> ZoneRow {
        let mut row = ZoneRow { target: Some(target_name(target)), ..ZoneRow::default() };
        let table_id = |database: &str, table: &str| {
            self.find_table(database, table).and_then(|t| self.tables.get(t)).map_or(0, |t| t.id)
        };
        match target {
            ZoneTarget::Range(name) => {
                row.zone_id = match name.as_str() {
                    "default" => 0,
                    "meta" => 16,
                    "system" => 17,
                    "timeseries" => 18,
                    _ => 22,
                };
                row.range_name = Some(name.clone());
            }
            ZoneTarget::Database(name) => {
                let at = self.databases.iter().position(|d| d == name).unwrap_or(0) as u64;
                // Start above the ids that the system's ranges use.
                row.zone_id = if at == 0 { 1 } else { 61 + at };
                row.database = Some(name.clone());
            }
            ZoneTarget::Table { database, table } => {
                row.zone_id = table_id(database, table);
                row.database = Some(database.clone());
                row.table = Some(table.clone());
            }
            ZoneTarget::Partition { database, table, partition } => {
                let found = self.find_table(database, table).and_then(|t| self.tables.get(t));
                row.zone_id = table_id(database, table);
                let at = found.and_then(|t| t.partitions.iter().position(|p| p == partition));
                row.subzone_id = 1 + at.unwrap_or(0) as u64;
                row.database = Some(database.clone());
                row.table = Some(table.clone());
                row.index = Some("primary".to_owned());
                row.partition = Some(partition.clone());
            }
        }
        let name = target_name(target);
        row.raw_config_sql = Some(config_sql(&name, &[own]));
        row.full_config_sql = Some(config_sql(&name, &self.chain(target)));
        row
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_validated_and_normalized() {
        let mut c = Cluster::new(crate::model::Config::default());
        assert!(c.set_setting("no.such", "1").is_err());
        c.set_setting("server.time_until_store_dead", "75s").unwrap();
        assert_eq!(c.setting("server.time_until_store_dead"), Some("1m15s"));
        assert!(c.set_setting("server.time_until_store_dead", "10s").is_err());
        c.set_setting("kv.allocator.ts_consider_rebalance.enabled", "off").unwrap();
        assert!(!c.flag("kv.allocator.ts_consider_rebalance.enabled"));
    }
}
