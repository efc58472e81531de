//! Zone configurations: how many replicas a range needs, and where they may be placed.
//!
//! Zones are parsed from the SQL text in `kwdb_internal.zones`. A range is matched to its zone as on the
//! server (`config.DecodeKeyIntoZoneIDAndSuffix`, `sql.getZoneConfig` of V3.2.1): the start key gives the
//! table, and the zone is that of the table, else of its database, else `RANGE default`. The `table_id`
//! column cannot be used, because it is 0 for relational ranges.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::Chars;

use crate::fact::Fact;
use crate::rows::{RangeRow, ZoneRow};
use crate::topology::Locality;
use crate::util::sql;
use crate::util::yaml::{self, Value};

/// Highest id of the system tables that cannot have their own zone (`keys.MaxSystemConfigDescID`).
const MAX_SYSTEM_CONFIG_ID: u64 = 10;
/// Ids that are not real tables. Their key space belongs to database `system` (`keys.PseudoTableIDs`).
const PSEUDO_TABLES: [u64; 5] = [16, 17, 18, 22, 29];
/// Id of the zone `RANGE default`.
const DEFAULT_ZONE: u64 = 0;
/// Id of database `system`.
const SYSTEM_DATABASE: u64 = 1;

/// The object that a zone configuration applies to.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum ZoneObject {
    /// `RANGE default`, `meta`, `liveness`, `system` or `timeseries`.
    Range(String),
    Database(String),
    Table(String),
    Index(String),
    Partition(String),
    /// The row names no object.
    Unknown,
}

impl ZoneObject {
    fn from_row(row: &ZoneRow) -> Self {
        if let Some(range) = non_empty(&row.range_name) {
            return Self::Range(range.to_owned());
        }
        let Some(table) = non_empty(&row.table) else {
            return non_empty(&row.database).map_or(Self::Unknown, |name| Self::Database(name.to_owned()));
        };

        match (non_empty(&row.partition), non_empty(&row.index)) {
            (Some(partition), _) => Self::Partition(partition.to_owned()),
            (None, Some(index)) => Self::Index(index.to_owned()),
            (None, None) => Self::Table(table.to_owned()),
        }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ConstraintKind {
    /// `+key=value`
    Required,
    /// `-key=value`
    Prohibited,
}

/// `+key=value`, `-key=value`, or `+attribute` of a store.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Constraint {
    pub(crate) kind: ConstraintKind,
    /// Locality key. Empty if the constraint is on an attribute of a node or store.
    pub(crate) key: String,
    /// Locality value, or the attribute.
    pub(crate) value: String,
}

impl Constraint {
    /// Parses `+key=value` or `-key=value`. A constraint on an attribute, such as `+ssd`, gets an empty key.
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let (kind, rest) = match text.strip_prefix('+') {
            Some(rest) => (ConstraintKind::Required, rest),
            None => (ConstraintKind::Prohibited, text.strip_prefix('-')?),
        };

        let (key, value) = rest.split_once('=').unwrap_or(("", rest));
        if value.is_empty() {
            return None;
        }
        Some(Self { kind, key: key.to_owned(), value: value.to_owned() })
    }

    /// Returns `true` if `locality` contains this constraint's `key=value` tier.
    pub(crate) fn refers_to(&self, locality: &Locality) -> bool {
        locality.has(&self.key, &self.value)
    }

    /// Returns `true` if a store satisfies it, or `None` if that depends on unknown attributes.
    fn allows(&self, locality: &Locality, attributes: Option<&BTreeSet<String>>) -> Option<bool> {
        let has =
            if self.key.is_empty() { attributes?.contains(&self.value) } else { self.refers_to(locality) };
        Some(has == (self.kind == ConstraintKind::Required))
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.kind == ConstraintKind::Required { "+" } else { "-" })?;
        if !self.key.is_empty() {
            write!(f, "{}=", self.key)?;
        }
        f.write_str(&self.value)
    }
}

/// Constraints that a store must satisfy together.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct ConstraintGroup {
    pub(crate) constraints: Vec<Constraint>,
    /// Number of replicas that the group applies to, or `None` for all replicas.
    pub(crate) count: Option<u32>,
}

impl ConstraintGroup {
    /// Returns whether a store satisfies every constraint of this group, or `None` if that depends on unknown
    /// attributes.
    pub(crate) fn allows(&self, locality: &Locality, attributes: Option<&BTreeSet<String>>) -> Option<bool> {
        let mut is_unknown = false;
        for constraint in &self.constraints {
            match constraint.allows(locality, attributes) {
                Some(false) => return Some(false),
                Some(true) => {}
                None => is_unknown = true,
            }
        }
        if is_unknown { None } else { Some(true) }
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Zone {
    /// Id of the object. For an index or a partition, the id of its table.
    pub(crate) id: u64,
    /// Number of the index or partition, or zero for the object itself.
    pub(crate) subzone: u64,
    /// The target as SQL writes it, such as `PARTITION a OF INDEX app.public.pt@primary`.
    pub(crate) target: String,
    pub(crate) object: ZoneObject,
    /// Replication factor, which may be inherited.
    pub(crate) num_replicas: Fact<u32>,
    /// The zone's own constraints, without inherited ones. Only partitions can have constraints.
    pub(crate) constraints: Fact<Vec<ConstraintGroup>>,
    /// The zone's own lease preferences, most preferred first.
    pub(crate) lease_preferences: Fact<Vec<ConstraintGroup>>,
    constraints_literal: Option<String>,
    lease_literal: Option<String>,
}

impl Zone {
    /// Parses a row of `kwdb_internal.zones`.
    pub(crate) fn from_row(row: &ZoneRow) -> Self {
        let target = match non_empty(&row.target) {
            Some(target) => target.to_owned(),
            None => format!("zone {}.{}", row.zone_id, row.subzone_id),
        };
        let own_fields = row.raw_config_sql.as_deref().map(parse_fields);
        let own_fields = own_fields.as_deref();
        let own_literal = |name| field_value(own_fields?, name).map(str::to_owned);

        Self {
            id: row.zone_id,
            subzone: row.subzone_id,
            object: ZoneObject::from_row(row),
            num_replicas: parse_num_replicas(row, &target),
            constraints: parse_constraint_field(own_fields, "constraints", &target),
            lease_preferences: parse_constraint_field(own_fields, "lease_preferences", &target),
            constraints_literal: own_literal("constraints"),
            lease_literal: own_literal("lease_preferences"),
            target,
        }
    }

    /// Returns the constraints that remain after removing those that refer to one of `localities`.
    pub(crate) fn constraints_without(&self, localities: &[&Locality]) -> Vec<ConstraintGroup> {
        self.constraints.known().map(|groups| without_localities(groups, localities)).unwrap_or_default()
    }

    /// Returns the constraints as text, such as `[-region=NODE3]`.
    pub(crate) fn constraints_text(&self) -> String {
        let text = self.constraints_literal.as_deref().and_then(unquote).unwrap_or_default();
        // KWDB folds a text of more than 80 columns.
        Vec::from_iter(text.lines().map(str::trim)).join(" ")
    }

    /// Returns two `CONFIGURE ZONE` statements. One removes the constraints that name a part of one of
    /// `localities`, such as `+region=a` for `region=a,zone=1`, and the other restores them. Returns `None` if
    /// this configuration sets no constraints itself.
    ///
    /// The statements are only shown to the operator. This library never runs them.
    pub(crate) fn constraint_cure(&self, localities: &[&Locality]) -> Option<Cure> {
        self.cure_that_keeps(&without_localities(self.constraints.known()?, localities))
    }

    pub(crate) fn cure_without_constraints(&self) -> Option<Cure> {
        self.cure_that_keeps(&[])
    }

    fn cure_that_keeps(&self, kept: &[ConstraintGroup]) -> Option<Cure> {
        let old = self.constraints_literal.as_deref()?;
        Some(self.alter_statements("constraints", &sql::literal(&format_groups(kept)), old))
    }

    /// Returns two `CONFIGURE ZONE` statements for the operator. One removes the lease preferences for
    /// `localities`, and the other restores them. Returns `None` if this configuration sets none itself.
    pub(crate) fn lease_cure(&self, localities: &[&Locality]) -> Option<Cure> {
        let old = self.lease_literal.as_deref()?;
        let kept = without_localities(self.lease_preferences.known()?, localities);

        let lists: Vec<String> = kept.iter().map(|g| format!("[{}]", join(&g.constraints, ", "))).collect();
        let new = sql::literal(&format!("[{}]", lists.join(", ")));
        Some(self.alter_statements("lease_preferences", &new, old))
    }

    fn alter_statements(&self, field: &str, new: &str, old: &str) -> Cure {
        let statement =
            |value: &str| format!("ALTER {} CONFIGURE ZONE USING {field} = {value};", self.target);
        Cure { exclude: statement(new), restore: statement(old) }
    }
}

/// A pair of SQL statements for the operator to run.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Cure {
    /// Removes the constraints or preferences that block the change.
    pub(crate) exclude: String,
    /// Restores the current configuration.
    pub(crate) restore: String,
}

/// The zones that may apply to a range. There are several if its table has zones for indexes or partitions,
/// because a descriptor does not show which partition its keys belong to.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Candidates<'a> {
    /// The zone of the table, the database or the cluster, then those of indexes and partitions.
    pub(crate) zones: Vec<&'a Zone>,
    /// Lowest replication factor of the zones. 1 if the range's table or database was dropped, because KWDB
    /// then no longer reports its factor.
    pub(crate) min: u32,
    pub(crate) max: u32,
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct ZoneSet {
    zones: Vec<Zone>,
    /// Indices into `zones` by object id. The object's own zone comes before its subzones.
    by_id: BTreeMap<u64, Vec<usize>>,
    by_range: BTreeMap<String, usize>,
    by_database: BTreeMap<String, usize>,
    /// Ids of dropped objects that had a zone of their own.
    dropped: BTreeSet<u64>,
}

impl ZoneSet {
    /// Parses all rows of `kwdb_internal.zones`.
    pub(crate) fn build(rows: &[ZoneRow]) -> Self {
        let (dropped, rows): (Vec<&ZoneRow>, Vec<&ZoneRow>) = rows.iter().partition(|row| row.is_dropped());
        let mut zones: Vec<Zone> = rows.into_iter().map(Zone::from_row).collect();
        zones.sort_by_key(|z| (z.id, z.subzone));

        let mut set = Self { dropped: dropped.iter().map(|row| row.zone_id).collect(), ..Self::default() };
        for (at, zone) in zones.iter().enumerate() {
            set.by_id.entry(zone.id).or_default().push(at);
            match &zone.object {
                ZoneObject::Range(name) => {
                    set.by_range.insert(name.clone(), at);
                }
                ZoneObject::Database(name) => {
                    set.by_database.insert(name.clone(), at);
                }
                _ => {}
            }
        }
        Self { zones, ..set }
    }

    /// Returns all zones in order of id, except those of dropped objects.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Zone> {
        self.zones.iter()
    }

    /// Returns the zone configurations that may apply to `range`, or the reason why they are unknown. There
    /// are several if an index or a partition of the range's table has its own.
    ///
    /// The result also has the lowest and the highest of their replication factors.
    pub(crate) fn candidates(&self, range: &RangeRow) -> Fact<Candidates<'_>> {
        let Some(key_space) = key_space_of(range) else {
            return Fact::unknown(format!(
                "the zone of {} cannot be derived from its start key {}",
                range.range_id, range.start_key
            ));
        };
        let Some(base) = self.base_zone(key_space, range) else {
            return Fact::unknown("kwdb_internal.zones has no RANGE default");
        };

        let mut zones = vec![base];
        if let KeySpace::Table(id) = key_space {
            // The range may belong to any index or partition of the table. Subzone 0 is the table itself.
            zones.extend(self.zone_and_subzones(id).filter(|zone| zone.subzone != 0));
        }

        let mut factors = Vec::with_capacity(zones.len());
        for zone in &zones {
            match &zone.num_replicas {
                Fact::Known(n) => factors.push(*n),
                Fact::Unknown(why) => return Fact::Unknown(why.clone()),
            }
        }

        let least = factors.iter().min().copied().unwrap_or_default();
        // KWDB no longer reports the factor of a dropped table, so it may be as low as 1.
        let min = if self.may_be_dropped(key_space, range) { least.min(1) } else { least };
        let max = factors.iter().max().copied().unwrap_or_default();
        Fact::Known(Candidates { zones, min, max })
    }

    /// Returns the zone configuration that applies to a range. For a table's range, that is the table's, else
    /// its database's, else the default. Ignores the configurations of indexes and partitions.
    fn base_zone(&self, key_space: KeySpace, range: &RangeRow) -> Option<&Zone> {
        let specific = match key_space {
            KeySpace::Named(name) => self.named_range_zone(name),
            KeySpace::SystemDatabase => self.object_zone(SYSTEM_DATABASE),
            KeySpace::Table(id) => {
                self.object_zone(id).or_else(|| self.database_zone(non_empty(&range.database)?))
            }
        };
        specific.or_else(|| self.default_zone())
    }

    /// Returns `true` if the range may belong to a dropped table or database whose replication factor KWDB no
    /// longer reports. A dropped database has no name, so any table without a database name is assumed to
    /// have belonged to it.
    fn may_be_dropped(&self, key_space: KeySpace, range: &RangeRow) -> bool {
        let KeySpace::Table(id) = key_space else { return false };

        let lacks_database = non_empty(&range.table).is_some() && non_empty(&range.database).is_none();
        (lacks_database && !self.dropped.is_empty()) || self.dropped.contains(&id)
    }

    fn zone_and_subzones(&self, id: u64) -> impl Iterator<Item = &Zone> {
        self.by_id.get(&id).into_iter().flatten().filter_map(|at| self.zones.get(*at))
    }

    fn object_zone(&self, id: u64) -> Option<&Zone> {
        self.zone_and_subzones(id).find(|z| z.subzone == 0)
    }

    fn default_zone(&self) -> Option<&Zone> {
        self.object_zone(DEFAULT_ZONE)
    }

    fn named_range_zone(&self, name: &str) -> Option<&Zone> {
        self.by_range.get(name).and_then(|at| self.zones.get(*at))
    }

    fn database_zone(&self, name: &str) -> Option<&Zone> {
        self.by_database.get(name).and_then(|at| self.zones.get(*at))
    }
}

/// The part of the key space in which a range starts.
#[derive(Clone, Copy)]
enum KeySpace {
    /// The keys of a zone such as `RANGE meta`.
    Named(&'static str),
    SystemDatabase,
    Table(u64),
}

/// Derives from a range's start key whose data it holds, which decides its zone configuration. For example,
/// `/Table/78/1` belongs to table 78, and `/System/NodeLiveness` to `RANGE liveness`. `None` if the key is
/// not understood.
fn key_space_of(range: &RangeRow) -> Option<KeySpace> {
    let key = range.start_key.as_str();
    if key == "/Min" || key.starts_with("/Meta") {
        return Some(KeySpace::Named("meta"));
    }
    if let Some(rest) = key.strip_prefix("/System") {
        return Some(KeySpace::Named(match rest {
            // This key is the end of the liveness records, so the range lies after them.
            r if r.starts_with("/NodeLivenessMax") => "system",
            r if r.starts_with("/NodeLiveness") => "liveness",
            r if r.starts_with("/tsd") => "timeseries",
            _ => "system",
        }));
    }
    if key.starts_with("/Table/SystemConfigSpan") || key.starts_with("/NamespaceTable") {
        return Some(KeySpace::SystemDatabase);
    }

    // The start key has the table's id. The row's own `table_id` is the fallback, where 0 means none.
    let by_key = key.strip_prefix("/Table/").and_then(|rest| rest.split('/').next()?.parse().ok());
    let id = by_key.or(range.table_id.filter(|id| *id != 0))?;
    // These ids cannot have a zone configuration of their own.
    if id <= MAX_SYSTEM_CONFIG_ID || PSEUDO_TABLES.contains(&id) {
        Some(KeySpace::SystemDatabase)
    } else {
        Some(KeySpace::Table(id))
    }
}

fn non_empty(name: &Option<String>) -> Option<&str> {
    name.as_deref().filter(|name| !name.is_empty())
}

/// Reads the replication factor from the full configuration, because it may be inherited.
fn parse_num_replicas(row: &ZoneRow, target: &str) -> Fact<u32> {
    let fields = row.full_config_sql.as_deref().map(parse_fields).unwrap_or_default();
    match field_value(&fields, "num_replicas") {
        Some(text) => Fact::from_option(text.parse().ok(), format!("num_replicas of {target} is '{text}'")),
        None => Fact::unknown(format!("num_replicas of {target} is not in its configuration")),
    }
}

/// Parses the field `name`, which is `constraints` or `lease_preferences`, of the zone configuration for
/// `target`, such as `RANGE default`. An absent field gives an empty list. `fields` is `None` if KWDB has
/// returned NULL for the configuration.
fn parse_constraint_field(
    fields: Option<&[(String, String)]>,
    name: &str,
    target: &str,
) -> Fact<Vec<ConstraintGroup>> {
    let Some(fields) = fields else {
        return Fact::unknown(format!("the configuration of {target} is NULL"));
    };
    let Some(literal) = field_value(fields, name) else {
        return Fact::Known(Vec::new());
    };

    let groups = unquote(literal).and_then(|text| parse_groups(&text));
    Fact::from_option(groups, format!("{name} of {target} cannot be understood: {literal}"))
}

/// Returns the name and the value of each field after `CONFIGURE ZONE USING`.
fn parse_fields(sql: &str) -> Vec<(String, String)> {
    let Some((_, list)) = sql.rsplit_once("CONFIGURE ZONE USING") else { return Vec::new() };
    split_outside_quotes(list)
        .into_iter()
        .filter_map(|piece| piece.split_once('='))
        .map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()))
        .collect()
}

fn field_value<'a>(fields: &'a [(String, String)], name: &str) -> Option<&'a str> {
    fields.iter().find(|(n, _)| n == name).map(|(_, v)| v.as_str())
}

/// Splits at commas that are not inside quotes or brackets.
fn split_outside_quotes(text: &str) -> Vec<&str> {
    let mut pieces = Vec::new();
    let mut start = 0;
    let mut quote = None;
    let mut escaped = false;
    let mut depth = 0_i32;

    // All delimiters are ASCII, so it is safe to iterate over bytes.
    for (at, c) in text.bytes().enumerate() {
        match quote {
            Some(_) if escaped => escaped = false,
            Some(_) if c == b'\\' => escaped = true,
            Some(q) if c == q => quote = None,
            Some(_) => {}
            None if c == b'\'' || c == b'"' => quote = Some(c),
            None if c == b'[' || c == b'{' => depth += 1,
            None if c == b']' || c == b'}' => depth -= 1,
            None if c == b',' && depth == 0 => {
                pieces.extend(text.get(start..at));
                start = at + 1;
            }
            None => {}
        }
    }

    pieces.extend(text.get(start..));
    pieces.into_iter().map(str::trim).filter(|p| !p.is_empty()).collect()
}

/// Returns the contents of a string literal as KWDB prints it: `'…'` or `e'…'`.
fn unquote(literal: &str) -> Option<String> {
    let (body, escapes) = match literal.strip_prefix(['e', 'E']) {
        Some(rest) => (rest, true),
        None => (literal, false),
    };
    let body = body.strip_prefix('\'')?.strip_suffix('\'')?;

    let mut text = String::with_capacity(body.len());
    let mut chars = body.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' if escapes => text.push(read_escape(&mut chars)?),
            // A quote inside the literal is doubled.
            '\'' => text.extend(chars.next()),
            c => text.push(c),
        }
    }
    Some(text)
}

/// Reads what follows a backslash (`EncodeEscapedChar` in KWDB's string_encoding.go).
fn read_escape(chars: &mut Chars<'_>) -> Option<char> {
    let digits = match chars.next()? {
        'x' => 2,
        'u' => 4,
        'U' => 8,
        'n' => return Some('\n'),
        'r' => return Some('\r'),
        't' => return Some('\t'),
        escaped => return ['\\', '\''].contains(&escaped).then_some(escaped),
    };
    let number = String::from_iter(chars.take(digits));
    char::from_u32(u32::from_str_radix(&number, 16).ok()?)
}

/// Parses the YAML `[+a=b, -c=d]`, `{+a=b: 1, '+a=b,+c=d': 2}` or, for lease preferences, `[[+a=b], [+c=d]]`.
fn parse_groups(text: &str) -> Option<Vec<ConstraintGroup>> {
    match yaml::parse(text).ok()?.value {
        Value::Map(fields) => fields.iter().map(parse_counted_group).collect(),
        Value::List(items) if items.iter().all(|item| matches!(item.value, Value::List(_))) => {
            items.iter().map(|list| parse_group(list.items())).collect()
        }
        Value::List(items) => Some(vec![parse_group(&items)?]),
        Value::Scalar(..) | Value::Unclear(_) => None,
    }
}

fn parse_group(items: &[yaml::Node]) -> Option<ConstraintGroup> {
    let constraints = items.iter().map(|item| Constraint::parse(item.text()?)).collect::<Option<_>>()?;
    Some(ConstraintGroup { constraints, count: None })
}

fn parse_counted_group(field: &yaml::Field) -> Option<ConstraintGroup> {
    Some(ConstraintGroup {
        constraints: field.key.split(',').map(Constraint::parse).collect::<Option<_>>()?,
        count: Some(field.node.text()?.parse().ok()?),
    })
}

/// Removes the constraints that name a part of one of `localities`. For `region=a`, `[+region=a, +disk=ssd]`
/// becomes `[+disk=ssd]`. A group with a replica count, such as `{"+region=a,+disk=ssd": 1}`, is removed
/// entirely.
fn without_localities(groups: &[ConstraintGroup], localities: &[&Locality]) -> Vec<ConstraintGroup> {
    let mut kept = Vec::new();
    for group in groups {
        let mut constraints = group.constraints.clone();
        constraints.retain(|constraint| !localities.iter().any(|locality| constraint.refers_to(locality)));

        let is_changed = constraints.len() < group.constraints.len();
        if constraints.is_empty() || (is_changed && group.count.is_some()) {
            continue;
        }
        kept.push(ConstraintGroup { constraints, count: group.count });
    }
    kept
}

/// Formats constraints as `[+a=b, -c=d]`, or as `{"+a=b": 1}` if they have numbers of replicas.
fn format_groups(groups: &[ConstraintGroup]) -> String {
    if groups.iter().all(|g| g.count.is_none()) {
        let all: Vec<_> = groups.iter().flat_map(|g| &g.constraints).collect();
        return format!("[{}]", join(all, ", "));
    }

    let pieces: Vec<String> = groups
        .iter()
        .map(|g| format!("\"{}\": {}", join(&g.constraints, ","), g.count.unwrap_or_default()))
        .collect();
    format!("{{{}}}", pieces.join(", "))
}

fn join<'a>(constraints: impl IntoIterator<Item = &'a Constraint>, separator: &str) -> String {
    constraints.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(separator)
}

#[cfg(test)]
mod tests;
