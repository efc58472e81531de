//! Paths and other text from hosts.

/// How much of a text from outside is kept.
pub(crate) const TEXT: usize = 400;

/// Returns the text in one line, without signs that cannot be shown, and not longer than [`TEXT`].
pub(crate) fn text(value: &str) -> String {
    value.trim().chars().take(TEXT).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Returns `true` if two paths of directories are written alike.
pub(crate) fn same_path(a: &str, b: &str) -> bool {
    a.trim_end_matches('/') == b.trim_end_matches('/')
}
