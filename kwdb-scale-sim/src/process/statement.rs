//! The statements that the simulator understands besides those of `kwdb_scale_core::statement`: those that
//! drivers send by themselves, and those that set up a test's tables, zones, settings and users. There is no
//! SQL engine.

use std::iter::Peekable;
use std::str::Chars;

use crate::model::{RewriteStatement, ZoneTarget};

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Statement {
    /// `SELECT 1`, `SELECT version()` and similar, with the column's name and value.
    Constant(&'static str, Value),
    /// The health query of KWDB's page on scaling.
    Health,
    /// `SHOW name`.
    Show(String),
    /// `SET name = …` of the session.
    Set,
    ShowClusterSetting(String),
    SetClusterSetting {
        name: String,
        value: String,
    },
    ResetClusterSetting(String),
    CreateUser {
        name: String,
        password: Option<String>,
    },
    GrantAdmin {
        to: String,
    },
    CreateDatabase(String),
    CreateTable {
        database: String,
        table: String,
        partitions: Vec<String>,
    },
    CreateSeriesTable {
        database: String,
        table: String,
    },
    Rewrite(RewriteStatement),
    /// A query for times that the model does not keep: when balancing was switched off, or when replicas have arrived.
    UnkeptTimes,
    /// `SPLIT AT`, with the number of split points.
    Split {
        database: String,
        table: String,
        points: u32,
    },
    ConfigureZone {
        target: ZoneTarget,
        num_replicas: Option<u32>,
        constraints: Option<String>,
    },
    DiscardZone(ZoneTarget),
    CreateStream(String),
    AlterStream {
        name: String,
        is_enabled: bool,
    },
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Value {
    Text(&'static str),
    Version,
    ClusterId,
    Now,
    User,
}

impl Statement {
    pub(super) fn parse(sql: &str) -> Option<Self> {
        if let Some(statement) = RewriteStatement::parse(sql) {
            return Some(Self::Rewrite(statement));
        }

        let original = tokenize(sql.trim().trim_end_matches(';'));
        let lower: Vec<String> = original.iter().map(|token| token.to_ascii_lowercase()).collect();
        let lower: Vec<&str> = lower.iter().map(String::as_str).collect();

        match lower.as_slice() {
            ["select", "1"] => Some(Self::Constant("?column?", Value::Text("1"))),
            ["select", "version", "(", ")"] => Some(Self::Constant("version", Value::Version)),
            ["select", "kwdb_internal", ".", "cluster_id", "(", ")"] => {
                Some(Self::Constant("kwdb_internal.cluster_id", Value::ClusterId))
            }
            ["select", "now", "(", ")"] => Some(Self::Constant("now", Value::Now)),
            ["select", "current_user"] | ["select", "current_user", "(", ")"] => {
                Some(Self::Constant("current_user", Value::User))
            }
            // No simulated table is ever altered.
            ["select", "sha256", "(", "descriptor", ")", ..] => {
                Some(Self::Constant("sha256", Value::Text("0")))
            }
            ["select", "\"lastupdated\"" | "info", ..] => Some(Self::UnkeptTimes),
            ["select", ..] => is_health_query(&lower).then_some(Self::Health),
            ["show", "cluster", "setting", rest @ ..] => Some(Self::ShowClusterSetting(rest.concat())),
            ["show", name] => Some(Self::Show((*name).to_owned())),
            ["set", "cluster", "setting", rest @ ..] => parse_set_cluster_setting(rest, &original),
            ["reset", "cluster", "setting", rest @ ..] => Some(Self::ResetClusterSetting(rest.concat())),
            ["set", ..] => Some(Self::Set),
            ["create", "user", rest @ ..] => parse_create_user(skip_if_not_exists(rest), &original),
            ["grant", "admin", "to", user] => Some(Self::GrantAdmin { to: unquoted(user) }),
            ["create", "database", rest @ ..] | ["create", "ts", "database", rest @ ..] => {
                Some(Self::CreateDatabase(unquoted(skip_if_not_exists(rest).first()?)))
            }
            ["create", "table", rest @ ..] => parse_create_table(skip_if_not_exists(rest)),
            ["alter", "table", rest @ ..] if rest.windows(2).any(|pair| pair == ["split", "at"]) => {
                parse_split(rest)
            }
            ["create", "stream", name, "into", ..] => Some(Self::CreateStream(unquoted(name))),
            ["alter", "stream", name, "set", rest @ ..] => parse_alter_stream(name, rest),
            ["alter", rest @ ..] => parse_configure_zone(rest, &original),
            _ => None,
        }
    }
}

fn skip_if_not_exists<'a>(tokens: &'a [&'a str]) -> &'a [&'a str] {
    tokens.strip_prefix(&["if", "not", "exists"]).unwrap_or(tokens)
}

fn with_original_case<'a>(rest: &[&str], original: &'a [String]) -> &'a [String] {
    original.get(original.len() - rest.len()..).unwrap_or_default()
}

/// Parses `name = value` or `name TO value`. `rest` has these tokens in lower case, and `original` the whole
/// statement as it was typed.
fn parse_set_cluster_setting(rest: &[&str], original: &[String]) -> Option<Statement> {
    let operator = rest.iter().position(|token| matches!(*token, "=" | "to"))?;
    let name = rest.get(..operator)?.concat();
    let value = with_original_case(rest, original).get(operator + 1..)?.concat();
    Some(Statement::SetClusterSetting { name, value: unquoted(&value) })
}

/// Parses `name [WITH PASSWORD 'password']`. The password comes from `original`, whose tokens have kept their
/// case.
fn parse_create_user(rest: &[&str], original: &[String]) -> Option<Statement> {
    let name = unquoted(rest.first()?);
    let keyword = rest.iter().position(|token| *token == "password");
    let password = keyword.and_then(|index| with_original_case(rest, original).get(index + 1));
    Some(Statement::CreateUser { name, password: password.map(|token| unquoted(token)) })
}

/// Parses a table's name and its partitions. A table with `TAGS` holds time series.
fn parse_create_table(rest: &[&str]) -> Option<Statement> {
    let (database, table, definition) = parse_table_name(rest)?;
    if definition.contains(&"tags") {
        return Some(Statement::CreateSeriesTable { database, table });
    }

    let mut partitions = Vec::new();
    for tokens in definition.windows(3) {
        if let ["partition", name, "values"] = tokens {
            partitions.push(unquoted(name));
        }
    }
    Some(Statement::CreateTable { database, table, partitions })
}

/// Parses `db.table SPLIT AT …`.
fn parse_split(rest: &[&str]) -> Option<Statement> {
    let (database, table, rest) = parse_table_name(rest)?;
    let points = count_split_points(rest.strip_prefix(&["split", "at"])?)?;
    Some(Statement::Split { database, table, points })
}

/// Parses the options of `ALTER STREAM name SET`, which must include `enable`.
fn parse_alter_stream(name: &str, rest: &[&str]) -> Option<Statement> {
    let is_enabled = rest.windows(3).find_map(|tokens| match tokens {
        ["enable", "=", "'on'"] => Some(true),
        ["enable", "=", "'off'"] => Some(false),
        _ => None,
    })?;
    Some(Statement::AlterStream { name: unquoted(name), is_enabled })
}

/// Parses `target CONFIGURE ZONE …`. `lower` has these tokens in lower case, and `original` those of the
/// whole statement as they were written.
fn parse_configure_zone(lower: &[&str], original: &[String]) -> Option<Statement> {
    let (target, rest) = match lower {
        ["range", name, rest @ ..] => (ZoneTarget::Range(unquoted(name)), rest),
        ["database", name, rest @ ..] => (ZoneTarget::Database(unquoted(name)), rest),
        ["table", rest @ ..] => {
            let (database, table, rest) = parse_table_name(rest)?;
            (ZoneTarget::Table { database, table }, rest)
        }
        ["partition", partition, "of", "table", rest @ ..] => {
            let (database, table, rest) = parse_table_name(rest)?;
            (ZoneTarget::Partition { database, table, partition: unquoted(partition) }, rest)
        }
        _ => return None,
    };

    match rest.strip_prefix(&["configure", "zone"])? {
        ["discard"] => Some(Statement::DiscardZone(target)),
        ["using", fields @ ..] => parse_zone_fields(target, fields, original),
        _ => None,
    }
}

/// Parses the fields that follow `CONFIGURE ZONE USING`. They are in lower case; `original` has the
/// statement's tokens as they were written.
fn parse_zone_fields(target: ZoneTarget, fields: &[&str], original: &[String]) -> Option<Statement> {
    let num_replicas = match field_value("num_replicas", fields, original) {
        Some(text) => Some(text.parse::<u32>().ok()?),
        None => None,
    };
    let constraints = field_value("constraints", fields, original);

    // Reject any other field instead of silently ignoring it.
    let known = usize::from(num_replicas.is_some()) + usize::from(constraints.is_some());
    let given = fields.iter().filter(|token| **token == "=").count();
    if given == 0 || given != known {
        return None;
    }
    Some(Statement::ConfigureZone { target, num_replicas, constraints })
}

/// Returns the value of `name = value` among `fields`. It comes from `original`, whose tokens have kept their
/// case.
fn field_value(name: &str, fields: &[&str], original: &[String]) -> Option<String> {
    let start = fields.iter().position(|token| *token == name)?;
    match with_original_case(fields, original).get(start..)? {
        [_name, operator, value, ..] if operator == "=" => Some(unquoted(value)),
        _ => None,
    }
}

/// Parses `db.table` or `db.public.table`, and also returns the remaining tokens.
fn parse_table_name<'a>(tokens: &'a [&'a str]) -> Option<(String, String, &'a [&'a str])> {
    match tokens {
        [database, ".", "public", ".", table, rest @ ..] | [database, ".", table, rest @ ..] => {
            Some((unquoted(database), unquoted(table), rest))
        }
        _ => None,
    }
}

/// The number of split points of `VALUES (…), (…)` or `SELECT generate_series(a, b[, step])`.
fn count_split_points(tokens: &[&str]) -> Option<u32> {
    match tokens {
        ["values", rows @ ..] => u32::try_from(rows.iter().filter(|token| **token == "(").count()).ok(),
        ["select", "generate_series", "(", rest @ ..]
        | ["select", "*", "from", "generate_series", "(", rest @ ..] => {
            let numbers: Vec<i64> = rest
                .iter()
                .take_while(|token| **token != ")")
                .filter_map(|token| token.parse().ok())
                .collect();
            let (from, to, step) = match numbers.as_slice() {
                [from, to] => (*from, *to, 1),
                [from, to, step] if *step > 0 => (*from, *to, *step),
                _ => return None,
            };
            u32::try_from((to - from).div_euclid(step) + 1).ok()
        }
        _ => None,
    }
}

/// Recognizes the health query of KWDB's scaling page, ignoring whitespace: both sums over `kv_store_status`,
/// without a condition.
fn is_health_query(lower: &[&str]) -> bool {
    let text = lower.concat();
    text.contains("'ranges.unavailable'")
        && text.contains("'ranges.underreplicated'")
        && text.matches("sum(").count() == 2
        && text.ends_with("fromkwdb_internal.kv_store_status")
}

/// Splits SQL into tokens: words, quoted strings and single punctuation characters.
fn tokenize(sql: &str) -> Vec<String> {
    let mut tokens: Vec<String> = Vec::new();
    let mut chars = sql.chars().peekable();
    while let Some(first) = chars.next() {
        if first.is_whitespace() {
            continue;
        }

        let mut token = first.to_string();
        if first == '\'' || first == '"' {
            read_to_closing_quote(first, &mut chars, &mut token);
        } else if is_word_character(first) {
            while let Some(next) = chars.next_if(|next| is_word_character(*next)) {
                token.push(next);
            }
        }
        tokens.push(token);
    }
    tokens
}

fn read_to_closing_quote(quote: char, chars: &mut Peekable<Chars<'_>>, token: &mut String) {
    while let Some(next) = chars.next() {
        token.push(next);
        if next == quote {
            // A doubled quote is an escaped quote.
            let Some(second_quote) = chars.next_if_eq(&quote) else { return };
            token.push(second_quote);
        }
    }
}

fn is_word_character(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

fn unquoted(token: &str) -> String {
    for quote in ["'", "\""] {
        if let Some(inner) = token.strip_prefix(quote).and_then(|rest| rest.strip_suffix(quote)) {
            return inner.replace(&quote.repeat(2), quote);
        }
    }
    token.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_supported_statements() {
        let database = "app".to_owned();
        let table = "kv".to_owned();

        for (sql, statement) in [
            ("SELECT 1", Statement::Constant("?column?", Value::Text("1"))),
            ("select version();", Statement::Constant("version", Value::Version)),
            ("SHOW server_version", Statement::Show("server_version".to_owned())),
            ("SET statement_timeout = '5s'", Statement::Set),
            (
                "SHOW CLUSTER SETTING kv.allocator.ts_consider_rebalance.enabled",
                Statement::ShowClusterSetting("kv.allocator.ts_consider_rebalance.enabled".to_owned()),
            ),
            (
                "SET CLUSTER SETTING kv.snapshot_recovery.max_rate = '8 MiB'",
                Statement::SetClusterSetting {
                    name: "kv.snapshot_recovery.max_rate".to_owned(),
                    value: "8 MiB".to_owned(),
                },
            ),
            (
                "create user alice with password 'Alice_1''2'",
                Statement::CreateUser { name: "alice".to_owned(), password: Some("Alice_1'2".to_owned()) },
            ),
            ("GRANT admin TO alice", Statement::GrantAdmin { to: "alice".to_owned() }),
            (
                "ALTER TABLE app.kv SPLIT AT SELECT generate_series(1000, 20000, 1000)",
                Statement::Split { database: database.clone(), table: table.clone(), points: 20000 / 1000 },
            ),
            (
                "ALTER TABLE app.kv CONFIGURE ZONE USING num_replicas=5",
                Statement::ConfigureZone {
                    target: ZoneTarget::Table { database: database.clone(), table: table.clone() },
                    num_replicas: Some(5),
                    constraints: None,
                },
            ),
            (
                "ALTER PARTITION a OF TABLE app.public.kv CONFIGURE ZONE USING constraints = '[-region=NODE3]'",
                Statement::ConfigureZone {
                    target: ZoneTarget::Partition {
                        database: database.clone(),
                        table: table.clone(),
                        partition: "a".to_owned(),
                    },
                    num_replicas: None,
                    constraints: Some("[-region=NODE3]".to_owned()),
                },
            ),
            (
                "CREATE TABLE app.kv (id INT, city STRING, PRIMARY KEY (city, id)) PARTITION BY LIST (city) \
                 (PARTITION a VALUES IN ('a'), PARTITION b VALUES IN ('b'))",
                Statement::CreateTable { database, table, partitions: vec!["a".to_owned(), "b".to_owned()] },
            ),
        ] {
            assert_eq!(Statement::parse(sql), Some(statement), "{sql}");
        }
    }

    #[test]
    fn accepts_the_documented_health_query_only_unchanged() {
        // This is the health query from KWDB's page on scaling.
        let query = r"SELECT sum((metrics->>'ranges.unavailable')::DECIMAL)::INT AS ranges_unavailable,
   sum((metrics->>'ranges.underreplicated')::DECIMAL)::INT AS ranges_underreplicated
FROM kwdb_internal.kv_store_status;";
        assert_eq!(Statement::parse(query), Some(Statement::Health));

        let with_condition = query.replace(';', " WHERE node_id < 4");
        assert_eq!(Statement::parse(&with_condition), None);
    }

    #[test]
    fn rejects_unsupported_statements() {
        // The simulator knows only a fixed set of statements, so it rejects even valid SQL.
        for unknown in
            ["SELECT 2", "DROP TABLE app.kv", "ALTER TABLE app.kv CONFIGURE ZONE USING gc.ttlseconds = 9"]
        {
            assert_eq!(Statement::parse(unknown), None, "{unknown}");
        }
    }
}
