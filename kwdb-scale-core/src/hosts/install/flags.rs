//! Edits the flags of commands in a text, and leaves the rest as it is.

use std::collections::BTreeSet;

/// Flags by their long names, each with all its values. A flag without values is removed.
pub(super) type Flags = Vec<(String, Vec<String>)>;

/// Returns the words for a flag, such as `--store=/a --store=/b`.
pub(super) fn spell(name: &str, values: &[String]) -> String {
    let word =
        |value: &String| if value == "true" { format!("--{name}") } else { format!("--{name}={value}") };
    Vec::from_iter(values.iter().map(word)).join(" ")
}

pub(super) fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with(['#', ';'])
}

/// Puts all values of each flag in the place of its first use, and removes its other uses. Adds no flag.
///
/// `short` lists further spellings, such as `("-s", "store")`.
pub(super) fn replace(text: &str, flags: &Flags, short: &[(&str, &'static str)]) -> String {
    let (mut edited, mut seen) = (String::new(), BTreeSet::new());
    for line in text.split_inclusive('\n') {
        let (mut rest, mut starts_word) = (line, true);
        while let Some(c) = rest.chars().next() {
            let found =
                flags.iter().filter(|_| starts_word && !is_comment(line)).find_map(|(name, values)| {
                    let long = rest
                        .strip_prefix("--")
                        .and_then(|rest| rest.strip_prefix(name.as_str()))
                        .filter(|rest| rest.starts_with(['=', ' ', '\t']));
                    let after = long.or_else(|| {
                        short
                            .iter()
                            .filter(|(_, long)| long == name)
                            .find_map(|(short, _)| rest.strip_prefix(short))
                    })?;
                    Some((name, values, after_value(after)))
                });
            if let Some((name, values, after)) = found {
                edited.extend(seen.insert(name).then(|| spell(name, values)));
                (rest, starts_word) = (after, false);
            } else {
                edited.push(c);
                (rest, starts_word) = (rest.get(c.len_utf8()..).unwrap_or_default(), is_gap(c) || c == '=');
            }
        }
    }
    edited
}

fn is_gap(c: char) -> bool {
    c.is_ascii_whitespace() || "\"'\\".contains(c)
}

/// Skips the separator and the value that follow the name of a flag.
fn after_value(text: &str) -> &str {
    let value = text.strip_prefix('=').unwrap_or_else(|| text.trim_start_matches([' ', '\t']));
    let quoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.split_once(quote));
    quoted.map_or_else(|| value.trim_start_matches(|c| !is_gap(c)), |(_, after)| after)
}

/// Returns `text` with `old` replaced wherever it is a whole host name or IP address.
pub(super) fn replace_host(text: &str, old: &str, new: &str) -> String {
    let is_part = |c: char| c.is_ascii_alphanumeric() || ".-_/".contains(c);
    let (mut edited, mut end) = (String::new(), 0);
    for (at, _) in text.match_indices(old) {
        let (before, after) =
            (text.get(..at).unwrap_or_default(), text.get(at + old.len()..).unwrap_or_default());
        if !before.ends_with(is_part) && !after.starts_with(is_part) {
            edited.extend([before.get(end..).unwrap_or_default(), new]);
            end = at + old.len();
        }
    }
    edited + text.get(end..).unwrap_or_default()
}
