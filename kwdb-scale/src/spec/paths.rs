//! Paths of this machine.

use std::path::{Component, Path, PathBuf};

/// Makes a directory absolute, if possible. Hosts accept no `..`, so a path with one is resolved. Others keep
/// their links, which the user may point elsewhere later.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_parent_directory_is_resolved() {
        let scratch = tempfile::tempdir().unwrap();
        let top = scratch.path().canonicalize().unwrap();
        std::fs::create_dir_all(top.join("ops/plans")).unwrap();
        std::os::unix::fs::symlink("ops/plans", top.join("link")).unwrap();

        assert_eq!(local_directory(&top.join("link/../certs")), top.join("ops/certs"));
        assert_eq!(local_directory(&top.join("link/certs")), top.join("link/certs"));
    }
}
