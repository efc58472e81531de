//! Quotes arguments for a shell. All shell quoting goes through this module.
//!
//! Commands are run as argument vectors. A command line is needed only for display, and for transports such
//! as SSH that cannot pass an argument vector.

/// Quotes one argument so that a POSIX shell parses it back to exactly the same bytes.
///
/// An argument that has only safe characters is returned unchanged. Any other is put in single quotes. POSIX
/// does not allow a NUL byte in an argument: such an argument is quoted as usual, and fails when the command
/// is run.
pub fn quote(arg: &str) -> String {
    // `=` is safe only in a flag: `a=b` as the first word would be an assignment.
    let is_flag = arg.starts_with("--");
    let is_safe = arg.chars().all(|c| is_safe_unquoted(c) || (is_flag && c == '='));
    if is_safe && !arg.is_empty() {
        return arg.to_owned();
    }
    format!("'{}'", arg.replace('\'', r"'\''"))
}

fn is_safe_unquoted(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '@' | '%' | '+' | ':' | ',' | '.' | '/' | '-')
}

/// Quotes every argument and joins them with spaces.
pub fn line<S: AsRef<str>>(argv: impl IntoIterator<Item = S>) -> String {
    argv.into_iter().map(|arg| quote(arg.as_ref())).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaves_safe_arguments_unquoted() {
        assert_eq!(
            line(["kwbase", "start", "--join=a:1,b:2", "--store=/d"]),
            "kwbase start --join=a:1,b:2 --store=/d"
        );
    }

    #[test]
    fn quotes_empty_arguments_and_special_characters() {
        assert_eq!(quote(""), "''");
        assert_eq!(quote("a=b"), "'a=b'", "a shell could take it for an assignment");
        assert_eq!(quote("it's"), r"'it'\''s'");
        assert_eq!(quote("--store=/a b"), "'--store=/a b'");
        assert_eq!(quote("~"), "'~'");
    }
}
