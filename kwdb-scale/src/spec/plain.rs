//! Readable messages for errors in `cluster.toml`.

use kwdb_scale_core::secret::redact_urls;

use super::ClusterSpec;

const MAX_TYPO_DISTANCE: usize = 2;

/// The characters that people write around a string.
const QUOTES: [char; 4] = ['"', '\'', '“', '”'];

/// The parser's words for a value that must be a single string.
const EXPECTED_STRING: [&str; 2] = ["expected a string", "expected path string"];

pub(super) fn one_line_message(error: &toml::de::Error) -> String {
    error.message().split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Rewrites an error of the TOML parser so that it shows what to write. `line` is the text of the faulty
/// line.
pub(super) fn explain_parse_error(message: &str, line: &str) -> String {
    let line = redact_urls(line);
    let line = line.split('#').next().unwrap_or_default();
    if let Some(advice) = explain_stray_characters(line) {
        return advice;
    }

    let line = line.trim();
    if let Some(advice) = explain_wrong_name(message, line) {
        return advice;
    }

    let advice = if line.starts_with('[') {
        explain_header(message, line)
    } else if let Some(advice) = explain_without_value(message, line) {
        Some(advice)
    } else if let Some((key, value)) = line.split_once('=') {
        explain_assignment(message, key.trim(), value.trim())
    } else {
        explain_other_line(message, line)
    };
    advice.unwrap_or_else(|| message.to_owned())
}

/// Explains a line whose value may be a secret, which the parser's message and our other advice would repeat.
fn explain_without_value(message: &str, line: &str) -> Option<String> {
    if message == "duplicate key" {
        return None;
    }

    let key = line.split(['=', ':', ' ']).next()?;
    let is_variable =
        key.len() > 1 && key.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_');
    if key == "env" || key.starts_with("env.") || is_variable {
        let advice =
            "the values of `env` are quoted, even numbers: write, for example, `env = { A = \"100\" }`";
        return Some(advice.to_owned());
    }

    let is_password = key.ends_with("password") || key.ends_with("passphrase");
    is_password.then(|| {
        format!("there is no key `{key}`: name a file or a variable that has it, as in `password_file`")
    })
}

fn explain_stray_characters(line: &str) -> Option<String> {
    // Every second piece between quotation marks is inside a string, and is skipped.
    let unquoted: String = line.split(['"', '\'']).step_by(2).collect();

    // Text from web pages and Chinese input methods often contains invisible characters and non-ASCII spaces.
    if let Some(invisible) = unquoted.chars().find(|c| is_invisible(*c)) {
        return Some(format!("U+{:04X} is an invisible character: retype the line", u32::from(invisible)));
    }
    if unquoted.contains(" //") || unquoted.contains(" ;") {
        return Some("a comment begins with `#`".to_owned());
    }
    let space = unquoted.chars().find(|c| c.is_whitespace() && !c.is_ascii())?;
    Some(format!("U+{:04X} only looks like a space: replace it with a plain space", u32::from(space)))
}

fn is_invisible(c: char) -> bool {
    matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

fn explain_wrong_name(message: &str, line: &str) -> Option<String> {
    if let Some(name) = message.strip_prefix("missing field ") {
        return Some(format!("the key {name} is missing"));
    }

    // The message quotes the unknown name first, and then the expected ones.
    let quoted: Vec<&str> = message.split('`').skip(1).step_by(2).collect();
    let (unknown, known) = quoted.split_first()?;
    if message.starts_with("unknown variant ") {
        let known = quoted_list(known.iter().copied());
        return Some(format!("\"{unknown}\" is not one of {known}"));
    }
    if !message.starts_with("unknown field ") {
        return None;
    }

    if !line.starts_with('[') {
        // `cluster` is expected only at the top level, so the key is above the first table.
        if known.contains(&"cluster") {
            return Some(format!(
                "`{unknown}` is outside any table: put it below its table, such as `[cluster]`"
            ));
        }
        // If `sudo` is expected, the key is among the settings of a host.
        if known.contains(&"sudo") && ["user", "port", "ssh_user", "ssh_port"].contains(unknown) {
            return Some(
                "write the login as `ssh = \"ops@HOST:PORT\"`, or `user` and `port` below `[ssh]`".to_owned(),
            );
        }
        if let Some(table) = table_with_key(unknown) {
            return Some(format!("`{unknown}` belongs below `{table}`"));
        }
    }
    if *unknown == "insecure" {
        return Some("write `secure = false` below `[cluster]` for an insecure cluster".to_owned());
    }
    Some(explain_unknown_key(unknown, known))
}

fn table_with_key(key: &str) -> Option<&'static str> {
    let tables = ["[cluster]", "[[host]]", "[sql]", "[ssh]", "[certificates]"];
    tables.into_iter().find(|table| accepts_key(table, key))
}

/// Parses the key with an arbitrary value. An error about anything else shows that the table knows the key.
fn accepts_key(table: &str, key: &str) -> bool {
    let text = format!("{table}\n{} = 1", toml::Value::from(key));
    match toml::from_str::<ClusterSpec>(&text) {
        Ok(_) => true,
        Err(error) => !error.message().starts_with("unknown field"),
    }
}

fn explain_header(message: &str, line: &str) -> Option<String> {
    let table = line.trim_matches(['[', ']', ' ']);
    let is_list = line.starts_with("[[");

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

fn explain_assignment(message: &str, key: &str, value: &str) -> Option<String> {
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
    if message.contains("key with no value") {
        return Some(format!("`{key}` is not a valid key: a key is one word"));
    }

    explain_value(message, key, value)
}

fn explain_value(message: &str, key: &str, value: &str) -> Option<String> {
    let is_hook = ["joined", "leaving", "removed"].contains(&key);
    if is_hook && contains_any(message, &["invalid type", "must be quoted"]) {
        return Some(format!(
            "`{key}` is a list of quoted words: write `{key} = [\"program\", \"argument\"]`"
        ));
    }
    if needs_boolean(message, key, value) {
        return Some(suggest_boolean(key, value));
    }
    if message.contains("duration") {
        let length = if value.parse::<u32>().is_ok() { value } else { "30" };
        return Some(format!("`{key}` is a duration: write, for example, `{key} = \"{length}s\"`"));
    }
    if contains_any(message, &["missing escaped value", "unicode value"]) {
        let bare = value.trim_matches(QUOTES);
        return Some(format!(
            "write `{key} = '{bare}'`: inside double quotes `\\` starts an escape sequence"
        ));
    }

    if needs_brackets(message, value) {
        return Some(suggest_list(key, value));
    }
    if needs_strings(message, value) {
        return Some(suggest_strings(message, key, value));
    }
    None
}

fn needs_boolean(message: &str, key: &str, value: &str) -> bool {
    contains_any(message, &["expected a boolean", "invalid boolean"])
        || ["yes", "no", "on", "off"].contains(&value)
        || key == "secure"
}

fn suggest_boolean(key: &str, value: &str) -> String {
    let meant = value.trim_matches(QUOTES).to_lowercase();
    let is_misspelled = meant != value && ["true", "false"].contains(&meant.as_str());
    let write = if is_misspelled { format!(": write `{key} = {meant}`") } else { String::new() };
    format!("`{key}` is true or false, without quotes{write}")
}

fn needs_brackets(message: &str, value: &str) -> bool {
    let has_several_strings = value.contains("\",") && !value.ends_with(',');
    message.ends_with(", expected a sequence")
        || (message.starts_with("unexpected key or value") && has_several_strings)
}

fn suggest_list(key: &str, value: &str) -> String {
    // Split only seeds at commas: an address contains none, but a path or a flag may.
    let value = if key == "seeds" { &quoted_list(unquoted_items(value)) } else { value };
    format!("expected a list: write `{key} = [{value}]`")
}

fn needs_strings(message: &str, value: &str) -> bool {
    const BADLY_QUOTED: [&str; 5] = [
        "string values must be quoted",
        "invalid float",
        "invalid integer",
        "invalid basic string",
        "invalid literal string",
    ];

    let has_trailing_comma = message.starts_with("unexpected key or value") && value.ends_with(',');
    contains_any(message, &EXPECTED_STRING)
        || contains_any(message, &BADLY_QUOTED)
        || has_trailing_comma
        || message.contains("untagged enum")
}

/// Shows the value as a well-formed string, or as a list of strings.
fn suggest_strings(message: &str, key: &str, value: &str) -> String {
    let items = unquoted_items(value.trim_matches(['[', ']', '{', '}', ',', ' ']));

    // The key takes a list, unless the parser has asked for a single string.
    let is_list = value.starts_with('[') || key == "stores";
    if is_list && !contains_any(message, &EXPECTED_STRING) {
        return format!("write `{key} = [{}]`", quoted_list(items));
    }

    // A single string may have been written as a list or a table.
    let text = items.collect::<Vec<_>>().join(",").replace(" = ", "=").replace(QUOTES, "");
    let is_port = key.ends_with("_addr") && text.parse::<u16>().is_ok();
    let host = if is_port { "HOST:" } else { "" };
    format!("write `{key} = \"{host}{text}\"`")
}

fn contains_any(message: &str, phrases: &[&str]) -> bool {
    phrases.iter().any(|phrase| message.contains(phrase))
}

fn unquoted_items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(|item| item.trim().trim_matches(QUOTES))
}

fn quoted_list<'a>(items: impl Iterator<Item = &'a str>) -> String {
    let quoted: Vec<String> = items.map(|item| format!("\"{item}\"")).collect();
    quoted.join(", ")
}

/// Explains a line that is neither a table header nor a `key = value` pair.
fn explain_other_line(message: &str, line: &str) -> Option<String> {
    if !message.contains("key") {
        return None;
    }
    if ["//", "--", ";"].iter().any(|mark| line.starts_with(mark)) {
        return Some("a comment begins with `#`".to_owned());
    }

    // The line may be YAML's `key: value` or `table:`, or just lack the `=`.
    let (key, value) = line.split_once([':', ' ']).unwrap_or((line, ""));
    let is_name = !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if !is_name {
        return Some("invalid TOML: a line is `key = value`, `[table]` or `# comment`".to_owned());
    }

    Some(match value.trim() {
        "" if line.ends_with(':') && key == "host" => "write `[[host]]`".to_owned(),
        "" if line.ends_with(':') => format!("write `[{key}]`"),
        "" => format!("`{key}` has no value: write `{key} = …`"),
        value => format!("write `{key} = {value}`"),
    })
}

pub(crate) fn closest_name<'a>(unknown: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let distance = |name: &&str| strsim::damerau_levenshtein(&unknown.to_lowercase(), name);
    // Skip much shorter names, because the edit distance to a huge `unknown` is slow to compute.
    let known = known.filter(|name| unknown.len() <= name.len() + 4 * MAX_TYPO_DISTANCE);
    known.min_by_key(distance).filter(|name| distance(name) <= MAX_TYPO_DISTANCE)
}

pub(super) fn explain_unknown_key(unknown: &str, known: &[&str]) -> String {
    match closest_name(unknown, known.iter().copied()) {
        Some(near) => format!("unknown key `{unknown}`: did you mean `{near}`?"),
        None => format!("unknown key `{unknown}`; the keys here are {}", known.join(", ")),
    }
}
