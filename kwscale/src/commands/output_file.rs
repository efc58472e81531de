//! Writes the file that a command creates, such as a plan.

use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::failure::Failure;

/// Returns the parent directory of an output file.
///
/// # Errors
/// Fails with exit code 2 if the directory does not exist.
pub(crate) fn must_have_directory(file: &Path) -> Result<&Path, Failure> {
    let dir = file.parent().filter(|d| !d.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if dir.is_dir() {
        return Ok(dir);
    }
    Err(Failure::usage(format!(
        "{} cannot be written: there is no directory {}; make it, or name another file",
        file.display(),
        dir.display()
    )))
}

/// Replaces a file atomically, following symbolic links. Devices and pipes are written directly.
pub(crate) fn write_atomically(file: &Path, text: &str) -> Result<(), Failure> {
    let fail = |error| write_failure(file, &error);

    let target = match std::fs::canonicalize(file) {
        Ok(target) => target,
        // A dangling link is an error, but a file that does not exist yet is not.
        Err(e) if file.is_symlink() => return Err(fail(e)),
        Err(_) => file.to_owned(),
    };
    if std::fs::metadata(&target).is_ok_and(|found| !found.is_file()) {
        return std::fs::write(&target, text).map_err(fail);
    }

    let dir = must_have_directory(&target)?;
    // The temporary file is deleted on drop if a later call fails.
    let mut temporary = tempfile::NamedTempFile::new_in(dir).map_err(fail)?;
    temporary.write_all(text.as_bytes()).map_err(fail)?;
    let mode = std::fs::metadata(&target).map_or(0o644, |found| found.permissions().mode());
    temporary.as_file().set_permissions(Permissions::from_mode(mode)).map_err(fail)?;
    temporary.persist(&target).map_err(|e| fail(e.error))?;
    Ok(())
}

fn write_failure(file: &Path, error: &std::io::Error) -> Failure {
    // Use only the OS error, because the full message may name the temporary file.
    let code =
        error.raw_os_error().or_else(|| error.get_ref()?.downcast_ref::<std::io::Error>()?.raw_os_error());
    let why = match code {
        Some(code) => std::io::Error::from_raw_os_error(code).to_string(),
        None => error.kind().to_string(),
    };
    Failure::usage(format!("{} cannot be written: {why}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_through_a_symlink_replaces_the_file_and_keeps_the_link() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("plan.json");
        let link = dir.path().join("link");
        write_atomically(&file, "one").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();

        write_atomically(&link, "two").unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "two");
        assert!(link.is_symlink());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2, "only `file` and `link` are left");
    }

    #[test]
    fn write_to_a_device_does_not_replace_it_with_a_file() {
        write_atomically(Path::new("/dev/null"), "text").unwrap();
        assert!(!std::fs::metadata("/dev/null").unwrap().is_file());
    }

    #[test]
    fn write_to_a_directory_or_a_dangling_link_fails_and_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        assert!(write_atomically(dir.path(), "text").is_err());

        let dangling = dir.path().join("astray");
        std::os::unix::fs::symlink(dir.path().join("nowhere"), &dangling).unwrap();
        assert!(write_atomically(&dangling, "text").is_err());
        assert!(dangling.is_symlink());

        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "only the link is left");
    }
}
