//! Paths of this machine.

use std::path::{Component, Path, PathBuf};

/// Makes a directory absolute, if possible. Each `..` is resolved, because hosts accept none. Symbolic links
/// are otherwise kept, because the user may point them elsewhere later.
pub(crate) fn local_directory(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());

    let mut resolved = PathBuf::new();
    for component in absolute.components() {
        resolved.push(component);
        if component == Component::ParentDir {
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    resolved
}

/// Resolves the path of something that is only read. `~/` is the home directory, unless `base` has such a
/// path.
pub(super) fn path_to_read(base: &Path, path: &Path) -> PathBuf {
    let literal = base.join(path);
    match (path.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) if !literal.exists() => home.join(rest),
        _ => literal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tilde_is_the_home_directory_unless_such_a_path_exists() {
        let base = tempfile::tempdir().unwrap();
        let path = Path::new("~/certs");
        assert_eq!(path_to_read(base.path(), path), std::env::home_dir().unwrap().join("certs"));

        std::fs::create_dir_all(base.path().join(path)).unwrap();
        assert_eq!(path_to_read(base.path(), path), base.path().join(path));
    }

    #[test]
    fn symbolic_link_is_resolved_only_if_two_dots_follow_it() {
        let scratch = tempfile::tempdir().unwrap();
        let top = scratch.path().canonicalize().unwrap();
        std::fs::create_dir_all(top.join("ops/plans")).unwrap();
        std::os::unix::fs::symlink("ops/plans", top.join("link")).unwrap();

        assert_eq!(local_directory(&top.join("link/../certs")), top.join("ops/certs"));
        assert_eq!(local_directory(&top.join("link/certs")), top.join("link/certs"));
    }
}
