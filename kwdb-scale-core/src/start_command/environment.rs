//! Splits the command of a unit or container into words, and expands its variables.

use std::collections::BTreeMap;

use super::arguments::{file_name, is_kwbase};

const LARGEST_EXPANSION: usize = 2 << 20;
const SHELLS: [&str; 6] = ["sh", "bash", "dash", "ash", "ksh", "zsh"];

/// Splits a command into words, and removes quotes, comments and the operators of a shell.
///
/// `systemctl show` prints arguments without their quotes, so a quote that is never closed is an ordinary
/// character.
pub(crate) fn split(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut chars = command.chars();
    while let Some(c) = chars.next() {
        match c {
            '\'' | '"' if chars.as_str().contains(c) => {
                read_quoted(&mut chars, c, word.get_or_insert_default())
            }
            '\\' => {
                if let Some(escaped) = read_escaped(&mut chars) {
                    word.get_or_insert_default().push(escaped);
                }
            }
            '#' if word.is_none() => {
                // Skip the comment.
                chars.find(|c| *c == '\n');
            }
            _ if c.is_whitespace() || ";&|<>".contains(c) => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

fn read_quoted(chars: &mut impl Iterator<Item = char>, quote: char, text: &mut String) {
    while let Some(c) = chars.next().filter(|c| *c != quote) {
        match c {
            '\\' if quote == '"' => text.extend(read_escaped(chars)),
            _ => text.push(c),
        }
    }
}

/// Reads the character after a backslash. An escaped line break only continues the line.
fn read_escaped(chars: &mut impl Iterator<Item = char>) -> Option<char> {
    chars.next().filter(|c| *c != '\n')
}

/// Reads the value after `NAME=` in an environment file, up to the end of its line. Quotes and blanks are
/// special only before the first unquoted character: `"a b" c` gives `a bc`, but `c "a b"` stays as it is.
fn read_value(chars: &mut impl Iterator<Item = char>) -> String {
    let mut value = String::new();
    let mut has_unquoted_text = false;
    while let Some(c) = chars.next().filter(|c| *c != '\n') {
        match c {
            '\'' | '"' if !has_unquoted_text => read_quoted(chars, c, &mut value),
            ' ' | '\t' if !has_unquoted_text => {}
            _ => {
                has_unquoted_text = true;
                value.extend(if c == '\\' { read_escaped(chars) } else { Some(c) });
            }
        }
    }
    value
}

/// Returns `true` if a shell runs kwbase.
pub(crate) fn is_in_shell(words: &[String]) -> bool {
    words.iter().take_while(|word| !is_kwbase(word)).any(|word| SHELLS.contains(&file_name(word)))
}

/// The variables of a unit or container. A later assignment replaces an earlier one.
///
/// Does not implement `Debug`, because values may be secrets.
#[derive(Default)]
pub(crate) struct Environment(BTreeMap<String, String>);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Syntax {
    Systemd,
    Shell,
}

impl Environment {
    pub(crate) fn from_file(text: &str) -> Self {
        let mut environment = Self::default();
        environment.read_file(text);
        environment
    }

    /// Adds assignments of the form `NAME=value`.
    pub(crate) fn assign(&mut self, assignments: impl IntoIterator<Item = String>) {
        for assignment in assignments {
            if let Some((name, value)) = assignment.split_once('=') {
                self.0.insert(name.to_owned(), value.to_owned());
            }
        }
    }

    pub(crate) fn unset(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Adds the variables of an `EnvironmentFile`, by the rules of systemd.exec(5).
    pub(crate) fn read_file(&mut self, text: &str) {
        let text = text.replace("\r\n", "\n");
        let mut rest = text.trim_start();
        while !rest.is_empty() {
            let (line, after) = rest.split_once('\n').unwrap_or((rest, ""));
            let is_comment = line.starts_with(['#', ';']);
            if !is_comment && let Some((name, _)) = line.split_once('=') {
                // The value may go on beyond this line.
                let mut chars = rest.get(name.len() + 1..).unwrap_or_default().chars();
                let value = read_value(&mut chars);
                self.0.insert(name.trim_end().to_owned(), value.trim_end().to_owned());
                rest = chars.as_str().trim_start();
            } else {
                rest = after.trim_start();
            }
        }
    }

    /// Expands the variables of a command as systemd does, or as the shell that runs kwbase does.
    ///
    /// If the shell runs other commands first, as in `. /etc/db; kwbase $A`, they may set any variable. The
    /// words are then returned unchanged, and also if the result could become huge.
    pub(crate) fn expand(&self, words: Vec<String>) -> Vec<String> {
        let in_shell = is_in_shell(&words);
        let only_invokes_shell =
            |word: &String| SHELLS.contains(&file_name(word)) || word.starts_with('-') || word == "exec";
        if in_shell && !words.iter().take_while(|word| !is_kwbase(word)).all(only_invokes_shell) {
            return words;
        }
        if self.grows_too_much(&words.concat()) {
            return words;
        }

        words.into_iter().flat_map(|word| self.expand_word(word, in_shell)).collect()
    }

    /// Replaces the variables in `word`, as a shell does if `in_shell`, and otherwise as systemd does. If `A`
    /// is `-x -y`, then `$A` gives two words. `${A}` gives two in a shell, but one in systemd.
    fn expand_word(&self, word: String, in_shell: bool) -> Vec<String> {
        if !word.contains('$') {
            return vec![word];
        }
        if in_shell {
            return self.substitute(&word, Syntax::Shell).split_whitespace().map(str::to_owned).collect();
        }

        // systemd splits a value into words only if `$NAME` stands alone.
        match word.strip_prefix('$') {
            Some(name) if is_variable_name(name) => split(self.get(name)),
            _ => vec![self.substitute(&word, Syntax::Systemd)],
        }
    }

    /// Returns `true` if the variables in `text` could expand to far more than any command line.
    pub(super) fn grows_too_much(&self, text: &str) -> bool {
        let longest = self.0.values().map(String::len).max().unwrap_or(0);
        text.matches('$').count().saturating_mul(longest) > LARGEST_EXPANSION
    }

    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Replaces each `${NAME}` in a word, and in a shell each `$NAME`.
    pub(super) fn substitute(&self, word: &str, syntax: Syntax) -> String {
        let in_shell = syntax == Syntax::Shell;

        // In a unit, `$$` passes one `$` to the shell.
        let word = if in_shell { word.replace("$$", "$") } else { word.to_owned() };

        let mut parts = word.split('$');
        let mut text = parts.next().unwrap_or_default().to_owned();
        // Each part follows a `$`, so it may begin with `{NAME}` or `NAME`.
        for part in parts {
            let braced = part.strip_prefix('{').and_then(|part| part.split_once('}'));
            let name_end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len());
            let bare = if in_shell { part.split_at_checked(name_end) } else { None };
            match braced.or(bare).filter(|(name, _)| is_variable_name(name)) {
                Some((name, rest)) => text.extend([self.get(name), rest]),
                None => text.extend(["$", part]),
            }
        }
        text
    }
}

fn is_variable_name(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expands `command` with the variables of an environment file, and joins its words with `|`.
    fn expanded(file: &str, command: &str) -> String {
        Environment::from_file(file).expand(split(command)).join("|")
    }

    #[test]
    fn commands_are_split_like_in_a_shell() {
        // Quotes, the operators `;` and `>`, and the comment `# j` are removed.
        let script = r#"a 'b c' d="e \"f" \
 g; h>i # j
k"#;
        assert_eq!(split(script), ["a", "b c", r#"d=e "f"#, "g", "h", "i", "k"]);
    }

    /// `systemctl show` prints arguments without their quotes, so a lone one is part of a value.
    #[test]
    fn quote_that_is_never_closed_is_kept() {
        assert_eq!(split("--store=/it's --max-offset=1s"), ["--store=/it's", "--max-offset=1s"]);
    }

    #[test]
    fn environment_files_are_read_like_systemd_does() {
        let quoted = r#"A="-x -y""#;
        let trailing_space = "A=-x -y  \r\n";
        let space_around_name = "  A = '-x -y'\n";
        let reassigned = r#"A=old
A="-x
  -y"
#A=comment
;A=comment
"#;
        let continued = r"A=-x \
-y
export A=ignored
";
        let continued_with_crlf = r#"B="
A=part of B"
A="-x \<CR>
 -y""#
            .replace("<CR>", "\r");

        // Each file sets `A` to the words `-x` and `-y`. In the result, `|` separates the words.
        for file in [quoted, trailing_space, space_around_name, reassigned, continued, &continued_with_crlf] {
            assert_eq!(expanded(file, "kwbase $A"), "kwbase|-x|-y", "{file:?}");
        }
    }

    #[test]
    fn systemd_splits_only_a_bare_variable() {
        let file = "\
A=-x '-y z'
B=1 2";

        // `|` separates the resulting words. `$A` is split, and `${B}` stays one word. `$B` inside a word is
        // not expanded, and an unset variable gives no word.
        assert_eq!(expanded(file, "kwbase $A ${B} -b=${B} -b=$B $UNSET"), "kwbase|-x|-y z|1 2|-b=1 2|-b=$B");
    }

    #[test]
    fn a_shell_expands_plain_variables_even_inside_a_word() {
        let file = "A=-x -y\nB=1";
        // systemd passes `$$B` to the shell as `$B`.
        let command = "sh -c exec kwbase ${A} -b=$B,$$B ${A:-z} $(id)";

        // `|` separates the resulting words. Default values and command substitutions are not evaluated.
        assert_eq!(expanded(file, command), "sh|-c|exec|kwbase|-x|-y|-b=1,1|${A:-z}|$(id)");
    }

    #[test]
    fn variable_is_not_expanded_if_the_shell_runs_another_command_first() {
        let file = "A=-x -y";

        // `. /etc/db` may change the variable, so its value is unknown. `|` separates the resulting words.
        assert_eq!(expanded(file, "sh -c . /etc/db; kwbase $A"), "sh|-c|.|/etc/db|kwbase|$A");
    }
}
