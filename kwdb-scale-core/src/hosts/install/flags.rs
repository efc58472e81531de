//! Edits the flags of commands in a text, and leaves the rest as it is.

use std::collections::BTreeSet;

/// Flags by their long names, each with all its values. A flag without values is removed.
pub(super) type Flags = Vec<(String, Vec<String>)>;

pub(super) fn spell(name: &str, values: &[String]) -> String {
    let word =
        |value: &String| if value == "true" { format!("--{name}") } else { format!("--{name}={value}") };
    Vec::from_iter(values.iter().map(word)).join(" ")
}

pub(super) fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with(['#', ';'])
}

/// Gives the flags in `text` the values that `flags` has for them. With the values `/x` and `/y` for `store`,
/// the first `--store=/a` becomes `--store=/x --store=/y`, and any later `--store` is removed. A flag that
/// `text` lacks is not added, and comments stay as they are.
///
/// `short` lists further spellings, such as `("-s", "store")`.
pub(super) fn replace(text: &str, flags: &Flags, short: &[(&str, &'static str)]) -> String {
    let mut edited = String::new();
    let mut seen = BTreeSet::new();
    for line in text.split_inclusive('\n') {
        if is_comment(line) {
            edited.push_str(line);
            continue;
        }

        let mut rest = line;
        let mut starts_word = true;
        while let Some(c) = rest.chars().next() {
            if starts_word && let Some((name, values, after)) = leading_flag(rest, flags, short) {
                let is_first_use = seen.insert(name);
                if is_first_use {
                    edited += &spell(name, values);
                }
                rest = after;
                starts_word = false;
            } else {
                edited.push(c);
                rest = rest.get(c.len_utf8()..).unwrap_or_default();
                // A flag may also follow `=`, as in `ARGS=--store=/a`.
                starts_word = ends_word(c) || c == '=';
            }
        }
    }
    edited
}

/// If `text` starts with one of `flags`, returns the flag's name, its new values from `flags`, and the rest
/// of `text`. For `--cache=1GiB --insecure`, the name is `cache` and the rest is ` --insecure`.
///
/// `short` pairs short spellings with the names of their flags, such as `("-s", "store")`.
fn leading_flag<'a>(
    text: &'a str,
    flags: &'a Flags,
    short: &[(&str, &str)],
) -> Option<(&'a str, &'a [String], &'a str)> {
    flags.iter().find_map(|(name, values)| {
        let rest = after_name(text, name, short)?;
        Some((name.as_str(), values.as_slice(), after_value(rest)))
    })
}

/// If `text` starts with the flag `name`, returns what follows the name. `short` lists further spellings,
/// such as `("-s", "store")`.
fn after_name<'a>(text: &'a str, name: &str, short: &[(&str, &str)]) -> Option<&'a str> {
    if let Some(long) = text.strip_prefix("--")
        && let Some(rest) = long.strip_prefix(name)
        && rest.starts_with(['=', ' ', '\t'])
    {
        return Some(rest);
    }

    short.iter().filter(|(_, long)| *long == name).find_map(|(short, _)| text.strip_prefix(short))
}

fn ends_word(c: char) -> bool {
    c.is_ascii_whitespace() || "\"'\\".contains(c)
}

/// Skips the separator and the value that follow the name of a flag.
fn after_value(text: &str) -> &str {
    let value = text.strip_prefix('=').unwrap_or_else(|| text.trim_start_matches([' ', '\t']));
    let quoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.split_once(quote));
    quoted.map_or_else(|| value.trim_start_matches(|c| !ends_word(c)), |(_, after)| after)
}

/// Returns `text` with `old` replaced wherever it is a whole host name or IP address.
pub(super) fn replace_host(text: &str, old: &str, new: &str) -> String {
    let continues_name = |c: char| c.is_ascii_alphanumeric() || ".-_/".contains(c);
    let mut edited = String::new();
    let mut copied_until = 0;
    for (at, _) in text.match_indices(old) {
        let before = text.get(..at).unwrap_or_default();
        let after = text.get(at + old.len()..).unwrap_or_default();
        let is_whole_name = !before.ends_with(continues_name) && !after.starts_with(continues_name);
        if is_whole_name {
            let unchanged = before.get(copied_until..).unwrap_or_default();
            edited.push_str(unchanged);
            edited.push_str(new);
            copied_until = at + old.len();
        }
    }
    edited + text.get(copied_until..).unwrap_or_default()
}
