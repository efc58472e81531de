//! Writes the file that a command creates, such as a plan.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use kwdb_scale::ClusterBuilder;
use tempfile::NamedTempFile;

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

/// Fails with exit code 2 if an output cannot be created, or would replace the configuration or one of its files.
pub(crate) fn must_be_new_output(file: &Path, configuration: &Path) -> Result<(), Failure> {
    must_have_directory(file)?;

    let identify =
        |path: &Path| fs::metadata(path).ok().filter(|it| it.is_file()).map(|it| (it.dev(), it.ino()));
    let Some(output) = identify(file) else { return Ok(()) };

    let mut inputs = vec![configuration.to_owned()];
    // The command reports a broken configuration itself.
    inputs.extend(ClusterBuilder::read(configuration).map(|builder| builder.files()).unwrap_or_default());
    match inputs.iter().find(|input| identify(input) == Some(output)) {
        Some(input) => Err(Failure::usage(format!(
            "{} is an input of kwscale, and is not overwritten; name another file with -o",
            input.display()
        ))),
        None => Ok(()),
    }
}

/// Creates a temporary file whose mode follows the umask.
pub(crate) fn temporary_in(dir: &Path) -> io::Result<NamedTempFile> {
    tempfile::Builder::new().permissions(Permissions::from_mode(0o666)).tempfile_in(dir)
}

/// Replaces a file atomically, following symbolic links. Descriptors, devices and pipes are written directly.
pub(crate) fn write_atomically(file: &Path, text: &str) -> Result<(), Failure> {
    let fail = |error| write_failure(file, &error);
    if let Some(written) = write_to_descriptor(file, text) {
        return written.map_err(fail);
    }

    let target = match fs::canonicalize(file) {
        Ok(target) => target,
        // A dangling link is an error, but a file that does not exist yet is not.
        Err(e) if file.is_symlink() => return Err(fail(e)),
        Err(_) => file.to_owned(),
    };
    if fs::metadata(&target).is_ok_and(|found| !found.is_file()) {
        return fs::write(&target, text).map_err(fail);
    }

    let dir = must_have_directory(&target)?;
    // The temporary file is deleted on drop if a later call fails.
    let mut temporary = temporary_in(dir).map_err(fail)?;
    if let Ok(replaced) = fs::metadata(&target) {
        temporary.as_file().set_permissions(replaced.permissions()).map_err(fail)?;
    }
    temporary.write_all(text.as_bytes()).map_err(fail)?;
    temporary.persist(&target).map_err(|e| fail(e.error))?;
    Ok(())
}

/// Returns `None` unless `file` names a descriptor. What that leads to may be a log with earlier lines.
fn write_to_descriptor(file: &Path, text: &str) -> Option<io::Result<()>> {
    let path = file.to_str()?;
    let number = match path {
        "/dev/stdout" => "1",
        "/dev/stderr" => "2",
        _ => path.strip_prefix("/dev/fd/").or(path.strip_prefix("/proc/self/fd/"))?,
    };

    Some(match number {
        "1" => io::stdout().write_all(text.as_bytes()).and_then(|()| io::stdout().flush()),
        "2" => io::stderr().write_all(text.as_bytes()),
        _ => OpenOptions::new()
            .append(true)
            .open(file)
            .and_then(|mut opened| opened.write_all(text.as_bytes())),
    })
}

fn write_failure(file: &Path, error: &io::Error) -> Failure {
    // Use only the OS error, because the full message may name the temporary file.
    let code = error.raw_os_error().or_else(|| error.get_ref()?.downcast_ref::<io::Error>()?.raw_os_error());
    let why = match code {
        Some(code) => io::Error::from_raw_os_error(code).to_string(),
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
        assert_eq!(fs::read_to_string(&file).unwrap(), "two");
        assert!(link.is_symlink());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "only `file` and `link` are left");
    }

    #[test]
    fn write_to_a_device_does_not_replace_it_with_a_file() {
        write_atomically(Path::new("/dev/null"), "text").unwrap();
        assert!(!fs::metadata("/dev/null").unwrap().is_file());
    }

    #[test]
    fn write_to_a_directory_or_a_dangling_link_fails_and_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        assert!(write_atomically(dir.path(), "text").is_err());

        let dangling = dir.path().join("astray");
        std::os::unix::fs::symlink(dir.path().join("nowhere"), &dangling).unwrap();
        assert!(write_atomically(&dangling, "text").is_err());
        assert!(dangling.is_symlink());

        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "only the link is left");
    }
}
