//! Formats a configuration as the text of a `cluster.toml`, with comments.

use std::fmt::Write as _;

use serde::Serialize;
use toml::{Table, Value};

use crate::spec::HostSpec;

/// The keys of a host that come first. The others follow by name.
const LEADING_KEYS: [&str; 12] = [
    "name",
    "transport",
    "ssh",
    "sudo",
    "program",
    "certs_dir",
    "stores",
    "ts_store",
    "listen_addr",
    "advertise_addr",
    "http_addr",
    "brpc_addr",
];

/// Serializes part of a configuration as a TOML table, and shortens `stores = [{ path = "/data" }]` to
/// `stores = ["/data"]`.
pub(super) fn to_table(value: &impl Serialize) -> Table {
    // This fails only for a value that TOML cannot represent, and a configuration has none.
    let mut table = Table::try_from(value).unwrap_or_default();
    if let Some(Value::Array(stores)) = table.get_mut("stores") {
        for store in stores {
            // A store with attributes or a size needs the long form.
            let path = store.as_table().filter(|store| store.len() == 1).and_then(|store| store.get("path"));
            if let Some(path) = path.cloned() {
                *store = path;
            }
        }
    }
    table
}

/// Returns a line `key = value` for each entry.
pub(super) fn setting_lines(table: &Table) -> Vec<String> {
    let rank = |key: &str| LEADING_KEYS.iter().position(|first| *first == key).unwrap_or(LEADING_KEYS.len());
    let mut entries: Vec<(&String, &Value)> = table.iter().collect();
    entries.sort_by_key(|(key, _)| rank(key));
    entries.into_iter().map(|(key, value)| format!("{key} = {value}")).collect()
}

pub(super) fn changed_settings(before: &HostSpec, now: &HostSpec) -> Vec<String> {
    let before = to_table(before);
    let mut now = to_table(now);
    now.retain(|key, value| before.get(key) != Some(value));
    setting_lines(&now)
}

pub(super) fn push_section(text: &mut String, head: &str, table: &Table, notes: &[String]) {
    let _ = writeln!(text, "\n{head}");
    for line in setting_lines(table) {
        let _ = writeln!(text, "{line}");
    }
    for note in notes {
        let _ = writeln!(text, "# {note}");
    }
}
