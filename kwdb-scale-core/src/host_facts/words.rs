//! Paths and other text from hosts.

/// Maximum number of characters that are kept of a text from a host.
pub(crate) const TEXT: usize = 400;

/// Returns the text as one line of at most [`TEXT`] characters, with control characters replaced by spaces.
pub(crate) fn text(value: &str) -> String {
    value.trim().chars().take(TEXT).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Returns `true` if two paths are equal, apart from trailing slashes.
pub(crate) fn same_path(a: &str, b: &str) -> bool {
    a.trim_end_matches('/') == b.trim_end_matches('/')
}
