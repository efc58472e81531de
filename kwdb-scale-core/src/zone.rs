//! Zone configurations: how many replicas a range needs, and where they may be placed.
//!
//! Zones are parsed from the SQL text in `kwdb_internal.zones`. A range is matched to its zone as on the
//! server (`config.DecodeKeyIntoZoneIDAndSuffix`, `sql.getZoneConfig` of V3.2.1): the start key gives the
//! table, and the zone is that of the table, else of its database, else `RANGE default`. The `table_id`
//! column cannot be used, because it is 0 for relational ranges.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::fact::Fact;
use crate::rows::{RangeRow, ZoneRow};
use crate::topology::Locality;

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
    /// A database.
    Database(String),
    /// A table.
    Table(String),
    /// An index of a table.
    Index(String),
    /// A partition of a table's index.
    Partition(String),
    /// The row names no object.
    Unknown,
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
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let (kind, rest) = match (text.strip_prefix('+'), text.strip_prefix('-')) {
            (Some(rest), _) => (ConstraintKind::Required, rest),
            (_, Some(rest)) => (ConstraintKind::Prohibited, rest),
            _ => return None,
        };
        let (key, value) = rest.split_once('=').unwrap_or(("", rest));
        (!value.is_empty()).then(|| Self { kind, key: key.to_owned(), value: value.to_owned() })
    }

    /// Returns `true` if `locality` contains this constraint's `key=value` tier.
    pub(crate) fn names(&self, locality: &Locality) -> bool {
        locality.has(&self.key, &self.value)
    }

    /// Returns `true` if a store satisfies it, or `None` if that depends on unknown attributes.
    fn allows(&self, locality: &Locality, attributes: Option<&BTreeSet<String>>) -> Option<bool> {
        let has = if self.key.is_empty() { attributes?.contains(&self.value) } else { self.names(locality) };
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
    /// Returns `true` if a store satisfies all of them, or `None` if that depends on unknown attributes.
    pub(crate) fn allows(&self, locality: &Locality, attributes: Option<&BTreeSet<String>>) -> Option<bool> {
        let mut open = false;
        for constraint in &self.constraints {
            match constraint.allows(locality, attributes) {
                Some(false) => return Some(false),
                Some(true) => {}
                None => open = true,
            }
        }
        (!open).then_some(true)
    }
}

/// A zone configuration.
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
    pub(crate) fn of_row(row: &ZoneRow) -> Self {
        let name = |s: &Option<String>| s.clone().filter(|s| !s.is_empty());
        let object = match (name(&row.range_name), name(&row.database), name(&row.table)) {
            (Some(range), ..) => ZoneObject::Range(range),
            (None, Some(database), None) => ZoneObject::Database(database),
            (None, _, Some(table)) => match (name(&row.partition), name(&row.index)) {
                (Some(partition), _) => ZoneObject::Partition(partition),
                (None, Some(index)) => ZoneObject::Index(index),
                (None, None) => ZoneObject::Table(table),
            },
            (None, None, None) => ZoneObject::Unknown,
        };
        let target = name(&row.target).unwrap_or_else(|| format!("zone {}.{}", row.zone_id, row.subzone_id));
        let raw = row.raw_config_sql.as_deref().map(fields);
        let full = row.full_config_sql.as_deref().map(fields);
        let num_replicas = match full.as_ref().and_then(|f| field(f, "num_replicas")) {
            Some(text) => {
                Fact::from_option(text.parse().ok(), format!("num_replicas of {target} is '{text}'"))
            }
            None => Fact::unknown(format!("num_replicas of {target} is not in its configuration")),
        };
        let own = |what: &str| raw.as_ref().and_then(|f| field(f, what)).map(str::to_owned);
        let (constraints_literal, lease_literal) = (own("constraints"), own("lease_preferences"));
        let read = |literal: &Option<String>, what: &str| match literal {
            _ if raw.is_none() => Fact::unknown(format!("the configuration of {target} is NULL")),
            None => Fact::Known(Vec::new()),
            Some(text) => Fact::from_option(
                unquote(text).and_then(|t| groups(&t)),
                format!("{what} of {target} cannot be understood: {text}"),
            ),
        };
        Self {
            id: row.zone_id,
            subzone: row.subzone_id,
            object,
            num_replicas,
            constraints: read(&constraints_literal, "constraints"),
            lease_preferences: read(&lease_literal, "lease_preferences"),
            target,
            constraints_literal,
            lease_literal,
        }
    }

    /// Returns the constraints that remain after removing those that refer to one of `localities`.
    pub(crate) fn kept(&self, localities: &[&Locality]) -> Vec<ConstraintGroup> {
        self.constraints.known().map(|groups| without(groups, localities)).unwrap_or_default()
    }

    /// Returns the constraints as text, such as `[-region=NODE3]`.
    pub(crate) fn constraints_text(&self) -> String {
        self.constraints_literal.as_deref().and_then(unquote).unwrap_or_default()
    }

    /// Returns a statement that removes the constraints that refer to one of `localities`, and one that
    /// restores them. With `all`, every constraint is removed. Returns `None` if the zone has no constraints
    /// of its own.
    ///
    /// The statements are only shown to the operator. This library never runs them.
    pub(crate) fn constraint_cure(&self, localities: &[&Locality], all: bool) -> Option<Cure> {
        let old = self.constraints_literal.as_deref()?;
        let kept = if all { Vec::new() } else { without(self.constraints.known()?, localities) };
        Some(self.cure("constraints", &literal(&print_groups(&kept)), old))
    }

    /// Like [`Self::constraint_cure`], for lease preferences.
    pub(crate) fn lease_cure(&self, localities: &[&Locality]) -> Option<Cure> {
        let old = self.lease_literal.as_deref()?;
        let kept = without(self.lease_preferences.known()?, localities);
        let lists: Vec<String> = kept.iter().map(|g| format!("[{}]", join(&g.constraints, ", "))).collect();
        Some(self.cure("lease_preferences", &literal(&format!("[{}]", lists.join(", "))), old))
    }

    fn cure(&self, what: &str, new: &str, old: &str) -> Cure {
        let statement = |value: &str| format!("ALTER {} CONFIGURE ZONE USING {what} = {value};", self.target);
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
    /// Highest replication factor of the zones.
    pub(crate) max: u32,
}

/// Every zone of a cluster.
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
        let mut zones: Vec<Zone> = rows.into_iter().map(Zone::of_row).collect();
        zones.sort_by_key(|z| (z.id, z.subzone));
        let mut set = Self { dropped: dropped.iter().map(|row| row.zone_id).collect(), ..Self::default() };
        for (at, zone) in zones.iter().enumerate() {
            set.by_id.entry(zone.id).or_default().push(at);
            match &zone.object {
                ZoneObject::Range(name) => drop(set.by_range.insert(name.clone(), at)),
                ZoneObject::Database(name) => drop(set.by_database.insert(name.clone(), at)),
                _ => {}
            }
        }
        Self { zones, ..set }
    }

    /// Returns all zones in order of id, except those of dropped objects.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Zone> {
        self.zones.iter()
    }

    /// Returns the zones that may apply to `range`, or the reason why they cannot be determined.
    pub(crate) fn candidates(&self, range: &RangeRow) -> Fact<Candidates<'_>> {
        let (base, table) = match place(range) {
            Some(Place::Named(name)) => (self.named(name).or_else(|| self.default_zone()), None),
            Some(Place::SystemDatabase) => {
                (self.by_id(SYSTEM_DATABASE).or_else(|| self.default_zone()), None)
            }
            Some(Place::Table(id)) => {
                let database = range.database.as_deref().filter(|d| !d.is_empty());
                let base = self
                    .by_id(id)
                    .or_else(|| database.and_then(|d| self.database(d)))
                    .or_else(|| self.default_zone());
                (base, Some(id))
            }
            None => {
                return Fact::unknown(format!(
                    "the zone of {} cannot be derived from its start key {}",
                    range.range_id, range.start_key
                ));
            }
        };
        let Some(base) = base else {
            return Fact::unknown("kwdb_internal.zones has no RANGE default");
        };
        let mut zones = vec![base];
        zones.extend(table.into_iter().flat_map(|id| self.of_id(id)).filter(|z| z.subzone != 0));
        let mut factors = Vec::with_capacity(zones.len());
        for zone in &zones {
            match &zone.num_replicas {
                Fact::Known(n) => factors.push(*n),
                Fact::Unknown(why) => return Fact::Unknown(why.clone()),
            }
        }
        let least = factors.iter().min().copied().unwrap_or_default();
        let min = if self.is_dropped(table, range) { least.min(1) } else { least };
        let max = factors.iter().max().copied().unwrap_or_default();
        Fact::Known(Candidates { zones, min, max })
    }

    /// Returns `true` if the range may belong to a dropped table or database whose replication factor KWDB no
    /// longer reports. A dropped database has no name, so any table without a database name is assumed to
    /// have belonged to it.
    fn is_dropped(&self, table: Option<u64>, range: &RangeRow) -> bool {
        let name = |name: &Option<String>| name.as_deref().is_some_and(|n| !n.is_empty());
        let orphan = name(&range.table) && !name(&range.database) && !self.dropped.is_empty();
        table.is_some_and(|id| orphan || self.dropped.contains(&id))
    }

    fn of_id(&self, id: u64) -> impl Iterator<Item = &Zone> {
        self.by_id.get(&id).into_iter().flatten().filter_map(|at| self.zones.get(*at))
    }

    fn by_id(&self, id: u64) -> Option<&Zone> {
        self.of_id(id).find(|z| z.subzone == 0)
    }

    fn default_zone(&self) -> Option<&Zone> {
        self.by_id(DEFAULT_ZONE)
    }

    fn named(&self, name: &str) -> Option<&Zone> {
        self.by_range.get(name).and_then(|at| self.zones.get(*at))
    }

    fn database(&self, name: &str) -> Option<&Zone> {
        self.by_database.get(name).and_then(|at| self.zones.get(*at))
    }
}

enum Place {
    Named(&'static str),
    SystemDatabase,
    Table(u64),
}

fn place(range: &RangeRow) -> Option<Place> {
    let key = range.start_key.as_str();
    if key == "/Min" || key.starts_with("/Meta") {
        return Some(Place::Named("meta"));
    }
    if let Some(rest) = key.strip_prefix("/System") {
        return Some(Place::Named(match rest {
            r if r.starts_with("/NodeLivenessMax") => "system",
            r if r.starts_with("/NodeLiveness") => "liveness",
            r if r.starts_with("/tsd") => "timeseries",
            _ => "system",
        }));
    }
    if key.starts_with("/Table/SystemConfigSpan") || key.starts_with("/NamespaceTable") {
        return Some(Place::SystemDatabase);
    }
    let by_key = key.strip_prefix("/Table/").and_then(|rest| rest.split('/').next()?.parse().ok());
    match by_key.or(range.table_id.filter(|id| *id != 0))? {
        id if id <= MAX_SYSTEM_CONFIG_ID || PSEUDO_TABLES.contains(&id) => Some(Place::SystemDatabase),
        id => Some(Place::Table(id)),
    }
}

/// Returns the name and the value of each field after `CONFIGURE ZONE USING`.
fn fields(sql: &str) -> Vec<(String, String)> {
    let Some((_, list)) = sql.rsplit_once("CONFIGURE ZONE USING") else { return Vec::new() };
    split_outside_quotes(list)
        .into_iter()
        .filter_map(|piece| piece.split_once('='))
        .map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()))
        .collect()
}

fn field<'a>(fields: &'a [(String, String)], name: &str) -> Option<&'a str> {
    fields.iter().find(|(n, _)| n == name).map(|(_, v)| v.as_str())
}

/// Splits at commas that are not inside quotes or brackets.
fn split_outside_quotes(text: &str) -> Vec<&str> {
    let (mut pieces, mut start, mut quote, mut escaped, mut depth) = (Vec::new(), 0, None, false, 0_i32);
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
            '\\' if escapes => text.extend(chars.next()),
            '\'' => text.extend(chars.next()),
            c => text.push(c),
        }
    }
    Some(text)
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Parses `[+a=b, -c=d]`, `{+a=b: 1, '+a=b,+c=d': 2}` or, for lease preferences, `[[+a=b], [+c=d]]`.
fn groups(text: &str) -> Option<Vec<ConstraintGroup>> {
    let text = text.trim();
    if let Some(inner) = text.strip_prefix('{').and_then(|t| t.strip_suffix('}')) {
        return split_outside_quotes(inner)
            .into_iter()
            .map(|piece| {
                let (names, count) = piece.rsplit_once(':')?;
                let names = names.trim().trim_matches(['\'', '"']);
                Some(ConstraintGroup {
                    constraints: names.split(',').map(Constraint::parse).collect::<Option<_>>()?,
                    count: Some(count.trim().parse().ok()?),
                })
            })
            .collect();
    }
    let inner = text.strip_prefix('[')?.strip_suffix(']')?.trim();
    if inner.starts_with('[') {
        return split_outside_quotes(inner).into_iter().map(|list| groups(list)?.pop()).collect();
    }
    let constraints: Vec<Constraint> = split_outside_quotes(inner)
        .into_iter()
        .map(|p| Constraint::parse(p.trim_matches(['\'', '"'])))
        .collect::<Option<_>>()?;
    Some(if constraints.is_empty() { Vec::new() } else { vec![ConstraintGroup { constraints, count: None }] })
}

/// Removes the constraints that refer to one of `localities`. A group with a replica count is removed
/// entirely if it has such a constraint.
fn without(groups: &[ConstraintGroup], localities: &[&Locality]) -> Vec<ConstraintGroup> {
    let named = |c: &Constraint| localities.iter().any(|l| c.names(l));
    groups
        .iter()
        .filter(|g| g.count.is_none() || !g.constraints.iter().any(named))
        .map(|g| ConstraintGroup {
            constraints: g.constraints.iter().filter(|c| !named(c)).cloned().collect(),
            count: g.count,
        })
        .filter(|g| !g.constraints.is_empty())
        .collect()
}

fn print_groups(groups: &[ConstraintGroup]) -> String {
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

fn join<'a>(constraints: impl IntoIterator<Item = &'a Constraint>, with: &str) -> String {
    constraints.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(with)
}

#[cfg(test)]
#[path = "zone_tests.rs"]
mod tests;
