//! Atomic file writes, and reads with a size limit.

use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use kwdb_scale_core::ports::{PortError, PortErrorKind};

use crate::error::file_error;

/// Writes a file atomically: writes a temporary file next to `path` that only the owner can read, sets the
/// mode, syncs it, renames it and syncs the directory. Replaces only regular files and links to them.
pub(crate) fn put(path: &Path, content: &[u8], mode: u32) -> Result<(), PortError> {
    let failed = |e| file_error(format!("'{}' cannot be written", path.display()), e);
    // If `metadata` fails, the path is missing or a dangling link, or the write below fails too.
    let replaced = fs::metadata(path).ok();
    if let Some(found) = &replaced
        && !found.is_file()
    {
        let what = if found.is_dir() { "a directory" } else { "not a regular file" };
        let message = format!("'{}' was not written: it is {what}", path.display());
        return Err(PortError::new(PortErrorKind::Malformed, message));
    }

    let dir = parent_directory(path);
    let mut temporary =
        tempfile::Builder::new().prefix(".kwdb-scale-").suffix(".tmp").tempfile_in(&dir).map_err(failed)?;
    temporary.write_all(content).map_err(failed)?;
    if let Some(found) = replaced {
        let failed =
            |e| file_error(format!("'{}' was not written: it cannot be given its owner", path.display()), e);
        fchown(temporary.as_file(), Some(found.uid()), Some(found.gid())).map_err(failed)?;
    }
    // Set the mode through the descriptor, so that the umask does not apply.
    temporary.as_file().set_permissions(Permissions::from_mode(mode & 0o7777)).map_err(failed)?;
    temporary.as_file().sync_all().map_err(failed)?;

    temporary.persist(path).map_err(|e| failed(e.error))?;
    sync_directory(&dir)
}

/// Reads a regular file of at most `max` bytes.
pub(crate) fn get(path: &Path, max: usize) -> Result<Vec<u8>, PortError> {
    let failed = |e| file_error(format!("'{}' cannot be read", path.display()), e);
    let malformed =
        |why: &str| PortError::new(PortErrorKind::Malformed, format!("'{}' {why}", path.display()));

    // Check the type before opening, because opening a named pipe would block until it has a writer.
    if !fs::metadata(path).map_err(failed)?.is_file() {
        return Err(malformed("is not a regular file"));
    }

    // Read one byte more than allowed, to notice a longer file.
    let limit = u64::try_from(max).unwrap_or(u64::MAX).saturating_add(1);
    let mut content = Vec::new();
    File::open(path).map_err(failed)?.take(limit).read_to_end(&mut content).map_err(failed)?;
    if content.len() > max {
        return Err(malformed(&format!("is longer than {max} bytes")));
    }
    Ok(content)
}

/// Syncs `dir`, so that files created, renamed or removed in it survive a crash.
pub(crate) fn sync_directory(dir: &Path) -> Result<(), PortError> {
    File::open(dir)
        .and_then(|opened| opened.sync_all())
        .map_err(|e| file_error(format!("the directory '{}' cannot be synced", dir.display()), e))
}

/// Creates `dir` and its missing parents with mode 0700, and syncs their parent directories.
pub(crate) fn make_directory(dir: &Path) -> Result<(), PortError> {
    use std::os::unix::fs::DirBuilderExt;
    if dir.is_dir() {
        return Ok(());
    }

    let parent = parent_directory(dir);
    if parent != dir {
        make_directory(&parent)?;
    }
    match fs::DirBuilder::new().mode(0o700).create(dir) {
        Ok(()) => sync_directory(&parent),
        // Another process or thread created it meanwhile.
        Err(_) if dir.is_dir() => Ok(()),
        Err(e) => Err(file_error(format!("the directory '{}' cannot be created", dir.display()), e)),
    }
}

/// Returns the directory that holds `path`: `.` for a bare name, and `/` for the root.
fn parent_directory(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        Some(_) => PathBuf::from("."),
        None => PathBuf::from("/"),
    }
}
