//! Zone configurations, which set a range's number of replicas and its constraints.

use std::collections::{BTreeMap, BTreeSet};

use kwdb_scale_core::topology::Locality;

use super::types::ZoneTarget;

/// One zone configuration. Fields that are `None` are inherited.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct ZoneConfig {
    pub(crate) sets_range_sizes: bool,
    pub(crate) gc_seconds: Option<u64>,
    pub(crate) num_replicas: Option<u32>,
    pub(crate) ts_merge: bool,
    pub(crate) constraints: Option<String>,
}

/// The effective number of replicas and constraints of a range.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Policy {
    pub(crate) num_replicas: u32,
    pub(crate) constraints: Vec<Constraint>,
    /// True for a partition by hash points, which ignores constraints that no available store meets.
    pub(crate) has_hash_points: bool,
}

/// `+key=value` or `-key=value`. The key of an attribute is empty.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Constraint {
    pub(crate) prohibited: bool,
    pub(crate) key: String,
    pub(crate) value: String,
    /// Number of replicas that it applies to. `None` means all.
    pub(crate) replicas: Option<u32>,
}

impl Constraint {
    /// Returns `true` if a store with this locality and these attributes satisfies the constraint. Ignores
    /// `replicas`. A constraint without a key names an attribute.
    pub(crate) fn allows(&self, locality: &Locality, attributes: Option<&BTreeSet<String>>) -> bool {
        let has_attribute = self.key.is_empty() && attributes.is_some_and(|all| all.contains(&self.value));
        let is_match = has_attribute || locality.has(&self.key, &self.value);
        if self.prohibited { !is_match } else { is_match }
    }
}

/// Returns the zone configurations of a fresh cluster.
pub(crate) fn defaults() -> BTreeMap<ZoneTarget, ZoneConfig> {
    let full_zone = |gc_ttl_seconds, replicas| ZoneConfig {
        sets_range_sizes: true,
        gc_seconds: Some(gc_ttl_seconds),
        num_replicas: Some(replicas),
        ts_merge: false,
        constraints: Some("[]".to_owned()),
    };
    let gc_only =
        || ZoneConfig { gc_seconds: Some(600), constraints: Some("[]".to_owned()), ..ZoneConfig::default() };
    let table = |name: &str| ZoneTarget::Table { database: "system".to_owned(), table: name.to_owned() };

    BTreeMap::from([
        (ZoneTarget::Range("default".to_owned()), ZoneConfig { ts_merge: true, ..full_zone(90_000, 3) }),
        (ZoneTarget::Database("system".to_owned()), full_zone(90_000, 5)),
        (ZoneTarget::Range("meta".to_owned()), full_zone(3_600, 5)),
        (ZoneTarget::Range("system".to_owned()), full_zone(90_000, 5)),
        (ZoneTarget::Range("liveness".to_owned()), full_zone(600, 5)),
        (table("replication_constraint_stats"), gc_only()),
        (table("replication_stats"), gc_only()),
    ])
}

pub(crate) fn target_name(target: &ZoneTarget) -> String {
    match target {
        ZoneTarget::Range(name) => format!("RANGE {name}"),
        ZoneTarget::Database(name) => format!("DATABASE {name}"),
        ZoneTarget::Table { database, table } => format!("TABLE {database}.public.{table}"),
        ZoneTarget::Partition { database, table, partition } => {
            format!("PARTITION {partition} OF TABLE {database}.public.{table}")
        }
    }
}

/// Formats a zone as `SHOW ZONE CONFIGURATIONS` does. Each field comes from the first configuration in
/// `chain` that has it.
pub(crate) fn config_sql(name: &str, chain: &[&ZoneConfig]) -> String {
    let mut fields = Vec::new();
    if chain.iter().any(|zone| zone.sets_range_sizes) {
        fields.push("range_min_bytes = 134217728".to_owned());
        fields.push("range_max_bytes = 536870912".to_owned());
    }
    if let Some(gc) = chain.iter().find_map(|zone| zone.gc_seconds) {
        fields.push(format!("gc.ttlseconds = {gc}"));
    }
    if let Some(replicas) = chain.iter().find_map(|zone| zone.num_replicas) {
        fields.push(format!("num_replicas = {replicas}"));
    }
    if chain.first().is_some_and(|zone| zone.ts_merge) {
        fields.push("ts_merge.days = 240h0m0s".to_owned());
    }
    if let Some(constraints) = chain.iter().find_map(|zone| zone.constraints.as_ref()) {
        fields.push(format!("constraints = '{constraints}'"));
        fields.push("lease_preferences = '[]'".to_owned());
    }

    let lines: Vec<String> = fields.iter().map(|field| format!("\t{field}")).collect();
    format!("ALTER {name} CONFIGURE ZONE USING\n{}", lines.join(",\n"))
}

/// Parses `[+region=a, -zone=b]` or `{"+region=a": 1, …}`. Returns `None` for anything else.
pub(crate) fn parse_constraints(text: &str) -> Option<Vec<Constraint>> {
    let text = text.trim();
    if text.is_empty() {
        return Some(Vec::new());
    }

    let list = text.strip_prefix(['[', '{'])?.strip_suffix([']', '}'])?;
    let entries = list.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    if text.starts_with('{') {
        entries.map(parse_counted_constraint).collect()
    } else {
        entries.map(parse_constraint).collect()
    }
}

/// Parses `"+region=a": 1`.
fn parse_counted_constraint(entry: &str) -> Option<Constraint> {
    let (rule, count) = entry.rsplit_once(':')?;
    let mut constraint = parse_constraint(rule.trim())?;
    constraint.replicas = Some(count.trim().parse().ok()?);
    Some(constraint)
}

/// Parses `+region=a` or `-ssd`, with or without quotes.
fn parse_constraint(rule: &str) -> Option<Constraint> {
    let rule = rule.trim_matches(['"', '\'']);
    let unsigned = rule.strip_prefix(['+', '-'])?;
    // A rule without `=` names an attribute, and gets an empty key.
    let (key, value) = unsigned.split_once('=').unwrap_or(("", unsigned));
    Some(Constraint {
        prohibited: rule.starts_with('-'),
        key: key.to_owned(),
        value: value.to_owned(),
        replicas: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_constraints_as_a_list() {
        let list = parse_constraints("[-region=NODE3]").unwrap();
        assert!(list[0].prohibited);
        assert!(list[0].replicas.is_none(), "only a map gives numbers of replicas");
        assert_eq!(parse_constraints("[]"), Some(Vec::new()));
    }

    #[test]
    fn prohibiting_constraint_allows_only_other_regions() {
        let list = parse_constraints("[-region=NODE3]").unwrap();
        let no_attributes = None;
        assert!(!list[0].allows(&"region=NODE3".into(), no_attributes));
        assert!(list[0].allows(&"region=NODE1".into(), no_attributes));
    }

    #[test]
    fn parses_constraints_as_a_map_with_numbers_of_replicas() {
        let map = parse_constraints(r#"{"+region=NODE1": 1, "+region=NODE2": 2}"#).unwrap();
        assert_eq!(map[1].replicas, Some(2));
    }

    #[test]
    fn rejects_constraints_that_are_neither_a_list_nor_a_map() {
        assert_eq!(parse_constraints("region"), None);
    }

    #[test]
    fn formats_the_default_zone_like_kwdb() {
        let zones = defaults();
        let text = config_sql("RANGE default", &[&zones[&ZoneTarget::Range("default".into())]]);
        let expected = "ALTER RANGE default CONFIGURE ZONE USING
\trange_min_bytes = 134217728,
\trange_max_bytes = 536870912,
\tgc.ttlseconds = 90000,
\tnum_replicas = 3,
\tts_merge.days = 240h0m0s,
\tconstraints = '[]',
\tlease_preferences = '[]'";
        assert_eq!(text, expected);
    }
}
