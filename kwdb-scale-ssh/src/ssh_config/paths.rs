//! Splits and expands the paths that `ssh -G` prints.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kwdb_scale_core::ports::PortError;

use crate::error::config_error;

/// Splits a line of `ssh -G` into paths. Spaces within a path are not quoted, so a line can be ambiguous. An
/// existing file is preferred. Otherwise `/a b/c ~/d` gives `/a b/c` and `~/d`: a path that starts with `/`
/// or `~` extends to the next such path. Any other path is one word.
pub(crate) fn split_paths<'a>(line: &'a str, is_file: &dyn Fn(&str) -> bool) -> Vec<&'a str> {
    let mut paths = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let end = end_of_first_path(rest, is_file);
        let (path, next) = rest.split_at_checked(end).unwrap_or((rest, ""));
        paths.push(path);
        rest = next.trim_start();
    }
    paths
}

fn end_of_first_path(line: &str, is_file: &dyn Fn(&str) -> bool) -> usize {
    let gaps = line.match_indices(' ').map(|(at, _)| at).chain([line.len()]);
    let follows_space = |at: usize| line.get(..at).is_some_and(|before| before.ends_with(' '));
    let word_ends: Vec<usize> = gaps.filter(|at| !follows_space(*at)).collect();

    let longest_file = word_ends.iter().rev().find(|end| line.get(..**end).is_some_and(is_file));
    if let Some(end) = longest_file {
        return *end;
    }

    // No such file exists. A rooted path, one that starts with `/` or `~`, then ends before the next rooted
    // one. Any other path ends after one word.
    for end in word_ends {
        let next = line.get(end..).unwrap_or_default().trim_start();
        if is_rooted(next) || !is_rooted(line) {
            return end;
        }
    }
    line.len()
}

fn is_rooted(path: &str) -> bool {
    path.starts_with(['/', '~'])
}

/// Splits a path into its expanded leading `~` (empty if it has none) and the rest.
pub(crate) fn split_home<'a>(path: &'a str, home: Option<&Path>) -> Result<(String, &'a str), PortError> {
    match path.strip_prefix('~') {
        None => Ok((String::new(), path)),
        Some(rest) if rest.is_empty() || rest.starts_with('/') => match home {
            Some(home) => Ok((home.display().to_string(), rest)),
            None => Err(path_error(path, "HOME is not set, and this user has no home directory; set HOME")),
        },
        Some(_) => Err(path_error(path, "other users' home directories are not expanded: write it in full")),
    }
}

fn path_error(path: &str, why: &str) -> PortError {
    config_error(format!("the path '{path}' of the ssh_config cannot be used: {why}"))
}

/// Expands what `ssh -G` leaves unexpanded: `~`, percent tokens and `${VARIABLE}`.
pub(crate) fn expand(
    path: &str,
    home: Option<&Path>,
    tokens: &BTreeMap<char, String>,
) -> Result<PathBuf, PortError> {
    // Keep the home directory out of the token expansion, since it may contain `%`.
    let (mut text, mut rest) = split_home(path, home)?;

    while let Some(c) = rest.chars().next() {
        rest = rest.get(c.len_utf8()..).unwrap_or_default();

        if c == '%' {
            let token =
                rest.chars().next().ok_or_else(|| path_error(path, "it ends with a lone %: write %%"))?;
            rest = rest.get(token.len_utf8()..).unwrap_or_default();
            match token {
                '%' => text.push('%'),
                'd' => {
                    let (home_directory, _) = split_home("~", home)?;
                    text += &home_directory;
                }
                _ => {
                    let Some(value) = tokens.get(&token) else {
                        let why = format!("the token %{token} is not known: write out what it stands for");
                        return Err(path_error(path, &why));
                    };
                    text += value;
                }
            }
        } else if c == '$'
            && let Some(inside) = rest.strip_prefix('{')
        {
            let (name, after) =
                inside.split_once('}').ok_or_else(|| path_error(path, "a variable's '}' is missing"))?;
            text +=
                &std::env::var(name).map_err(|e| path_error(path, &format!("the variable '{name}': {e}")))?;
            rest = after;
        } else {
            text.push(c);
        }
    }
    Ok(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `ssh -G` separates paths by spaces and does not quote them, so `one two` may be one file or two.
    #[test]
    fn a_line_is_split_into_paths_that_may_contain_spaces() {
        // Each case has the line, the files that exist, and the expected paths.
        let cases: [(&str, &[&str], &[&str]); 9] = [
            // After an absolute path, only `/` or `~` begins the next one.
            ("/a /b", &[], &["/a", "/b"]),
            ("/a b/c ~/d", &[], &["/a b/c", "~/d"]),
            ("/a  b  ~/d", &[], &["/a  b", "~/d"]),
            // The longest path that exists wins.
            ("/a /b c", &["/a", "/b c"], &["/a", "/b c"]),
            ("/a /b", &["/a /b", "/a"], &["/a /b"]),
            // Relative paths are single words, unless a longer one exists.
            ("one two", &["one"], &["one", "two"]),
            ("one two", &[], &["one", "two"]),
            ("one two", &["one two", "two"], &["one two"]),
            ("none", &[], &["none"]),
        ];

        for (line, existing, expected) in cases {
            assert_eq!(split_paths(line, &|path| existing.contains(&path)), expected, "{line}");
        }
    }
}
