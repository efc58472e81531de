//! Readable messages for errors in `cluster.toml`.

use super::ClusterSpec;

/// Maximum edit distance between a misspelled name and the suggested one.
const NEAR: usize = 2;

/// Rewrites an error of the TOML parser so that it shows what to write. `line` is the text of the faulty
/// line.
pub(super) fn plain(message: &str, line: &str) -> String {
    let line = line.split('#').next().unwrap_or_default();
    // Text from web pages and Chinese input methods often contains invisible characters and non-ASCII spaces.
    let unquoted: String = line.split(['"', '\'']).step_by(2).collect();
    if let Some(invisible) =
        unquoted.chars().find(|c| matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}'))
    {
        return format!("U+{:04X} is an invisible character: retype the line", u32::from(invisible));
    }
    if unquoted.contains(" //") || unquoted.contains(" ;") {
        return "a comment begins with `#`".to_owned();
    }
    if let Some(space) = unquoted.chars().find(|c| c.is_whitespace() && !c.is_ascii()) {
        return format!("U+{:04X} only looks like a space: replace it with a plain space", u32::from(space));
    }
    let line = line.trim();
    let advice = names(message, line).or_else(|| match line.split_once('=') {
        _ if line.starts_with('[') => header(message, line),
        Some((key, value)) => pair(message, key.trim(), value.trim()),
        None => neither(message, line),
    });
    advice.unwrap_or_else(|| message.to_owned())
}

/// Explains a missing key, an unknown key or an unknown value.
fn names(message: &str, line: &str) -> Option<String> {
    if let Some(name) = message.strip_prefix("missing field ") {
        return Some(format!("the key {name} is missing"));
    }
    let quoted: Vec<&str> = message.split('`').skip(1).step_by(2).collect();
    let (unknown, known) = quoted.split_first()?;
    if message.starts_with("unknown variant ") {
        let known = known.iter().map(|name| format!("\"{name}\"")).collect::<Vec<_>>().join(", ");
        return Some(format!("\"{unknown}\" is not one of {known}"));
    }
    if !message.starts_with("unknown field ") {
        return None;
    }
    // `cluster` is expected only at the top level, so the key is above the first table.
    let is_above = known.contains(&"cluster") && !line.starts_with('[');
    Some(match table_of(unknown) {
        _ if is_above => {
            format!("`{unknown}` is outside any table: put it below its table, such as `[cluster]`")
        }
        Some(table) if !line.starts_with('[') => format!("`{unknown}` belongs below `{table}`"),
        _ if *unknown == "insecure" => {
            "write `secure = false` below `[cluster]` for an insecure cluster".to_owned()
        }
        _ => unknown_key(unknown, known),
    })
}

/// Returns the first table that accepts this key.
fn table_of(key: &str) -> Option<&'static str> {
    let knows = |table: &&str| {
        let read = toml::from_str::<ClusterSpec>(&format!("{table}\n{} = 1", toml::Value::from(key)));
        read.is_ok() || read.is_err_and(|e| !e.message().starts_with("unknown field"))
    };
    ["[cluster]", "[[host]]", "[sql]", "[ssh]", "[certificates]"].into_iter().find(knows)
}

/// Explains an error in a `[table]` or `[[table]]` line.
fn header(message: &str, line: &str) -> Option<String> {
    let (table, is_list) = (line.trim_matches(['[', ']', ' ']), line.starts_with("[["));
    if line.starts_with("[ [") || line.ends_with("] ]") {
        return Some(format!("write `[[{table}]]`"));
    }
    if message.starts_with("unclosed") {
        return Some(if is_list { format!("write `[[{table}]]`") } else { format!("write `[{table}]`") });
    }
    if message.ends_with(", expected a sequence") {
        return Some(match table.split_once('.') {
            Some((table, name)) => format!("write `[[{table}]]`, and below it `name = \"{name}\"`"),
            None => format!("`[{table}]` must be `[[{table}]]`"),
        });
    }
    if message.starts_with("invalid type") && is_list {
        return Some(format!("`[[{table}]]` must be `[{table}]`"));
    }
    // If a table appears twice, the parser reports the second header.
    (message == "duplicate key").then(|| match (table, is_list) {
        ("host", false) => "each `[host]` must be `[[host]]`".to_owned(),
        ("host", true) => "a table above it is written `[host]`, and must be `[[host]]`".to_owned(),
        _ => format!("`[{table}]` appears twice: put its keys below the first"),
    })
}

/// Explains an error in a `key = value` line.
fn pair(message: &str, key: &str, value: &str) -> Option<String> {
    const QUOTES: [char; 4] = ['"', '\'', '“', '”'];
    let mentions = |all: &[&str]| all.iter().any(|words| message.contains(words));
    let bare = value.trim_matches(QUOTES);
    if message == "duplicate key" {
        let or = if key == "name" { ", or begin the next host with `[[host]]`" } else { "" };
        return Some(format!("`{key}` appears twice: keep one{or}"));
    }
    if key.is_empty() {
        return Some("the key before `=` is missing".to_owned());
    }
    if value.is_empty() {
        return Some(format!("`{key} =` has no value"));
    }
    if mentions(&["key with no value"]) {
        return Some(format!("`{key}` is not a valid key: a key is one word"));
    }
    if ["joined", "leaving", "removed"].contains(&key) && mentions(&["invalid type", "must be quoted"]) {
        return Some(format!(
            "`{key}` is a list of quoted words: write `{key} = [\"program\", \"argument\"]`"
        ));
    }
    if mentions(&["expected a boolean", "invalid boolean"])
        || ["yes", "no", "on", "off"].contains(&value)
        || key == "secure"
    {
        let meant = bare.to_lowercase();
        let is_one = meant != value && ["true", "false"].contains(&meant.as_str());
        let write = if is_one { format!(": write `{key} = {meant}`") } else { String::new() };
        return Some(format!("`{key}` is true or false, without quotes{write}"));
    }
    if mentions(&["duration"]) {
        let length = if value.parse::<u32>().is_ok() { value } else { "30" };
        return Some(format!("`{key}` is a duration: write, for example, `{key} = \"{length}s\"`"));
    }
    if mentions(&["missing escaped value", "unicode value"]) {
        return Some(format!(
            "write `{key} = '{bare}'`: inside double quotes `\\` starts an escape sequence"
        ));
    }
    let is_list = message.ends_with(", expected a sequence")
        || message.starts_with("unexpected key or value") && value.contains("\",") && !value.ends_with(',');
    if is_list {
        // Split only seeds at commas: an address contains none, but a path or a flag may.
        let seeds = value.split(',').map(|seed| format!("\"{}\"", seed.trim().trim_matches(QUOTES)));
        let value = if key == "seeds" { &seeds.collect::<Vec<_>>().join(", ") } else { value };
        return Some(format!("expected a list: write `{key} = [{value}]`"));
    }
    let is_text = mentions(&["expected a string", "expected path string", "string values must be quoted"])
        || mentions(&["invalid float", "invalid integer", "invalid basic string", "invalid literal string"])
        || message.starts_with("unexpected key or value") && value.ends_with(',');
    if is_text || mentions(&["untagged enum"]) {
        let inner = value.trim_matches(['[', ']', '{', '}', ',', ' ']);
        let parts = inner.split(',').map(|part| part.trim().trim_matches(QUOTES));
        // Either a list has an item that is not a string, or a single string was written as a list or a
        // table.
        let is_list = value.starts_with('[') || key == "stores";
        let is_one = !is_list || mentions(&["expected a string", "expected path string"]);
        if !is_one {
            let quoted: Vec<String> = parts.map(|part| format!("\"{part}\"")).collect();
            return Some(format!("write `{key} = [{}]`", quoted.join(", ")));
        }
        let text = parts.collect::<Vec<_>>().join(",").replace(" = ", "=").replace(QUOTES, "");
        let is_port = key.ends_with("_addr") && text.parse::<u16>().is_ok();
        return Some(format!("write `{key} = \"{}{text}\"`", if is_port { "HOST:" } else { "" }));
    }
    None
}

/// Explains a line that is neither a table header nor a `key = value` pair.
fn neither(message: &str, line: &str) -> Option<String> {
    if !message.contains("key") {
        return None;
    }
    if ["//", "--", ";"].iter().any(|mark| line.starts_with(mark)) {
        return Some("a comment begins with `#`".to_owned());
    }
    let is_name =
        |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let (key, value) = line.split_once([':', ' ']).unwrap_or((line, ""));
    let value = value.trim();
    Some(match (is_name(key), value) {
        (true, "") if line.ends_with(':') && key == "host" => "write `[[host]]`".to_owned(),
        (true, "") if line.ends_with(':') => format!("write `[{key}]`"),
        (true, "") => format!("`{key}` has no value: write `{key} = …`"),
        (true, _) => format!("write `{key} = {value}`"),
        (false, _) => "invalid TOML: a line is `key = value`, `[table]` or `# comment`".to_owned(),
    })
}

/// Returns the known name that is closest to `unknown`, if it is close enough to be a typo.
pub(crate) fn closest_name<'a>(unknown: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let distance = |name: &&str| strsim::damerau_levenshtein(&unknown.to_lowercase(), name);
    // Skip much shorter names, because the edit distance to a huge `unknown` is slow to compute.
    let known = known.filter(|name| unknown.len() <= name.len() + 4 * NEAR);
    known.min_by_key(distance).filter(|name| distance(name) <= NEAR)
}

pub(super) fn unknown_key(unknown: &str, known: &[&str]) -> String {
    match closest_name(unknown, known.iter().copied()) {
        Some(near) => format!("unknown key `{unknown}`: did you mean `{near}`?"),
        None => format!("unknown key `{unknown}`; the keys here are {}", known.join(", ")),
    }
}
