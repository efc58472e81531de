//! Quotes text for SQL. All SQL quoting goes through this module.

/// Quotes a string as a SQL literal: `it's` becomes `'it''s'`. KWDB does not treat a backslash in it as an
/// escape.
pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

pub(crate) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes a name as a SQL identifier for a message, unless it has only lower-case letters, digits and underscores.
pub fn readable_identifier(name: &str) -> String {
    let is_plain = name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    if is_plain { name.to_owned() } else { identifier(name) }
}
