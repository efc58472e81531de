//! Reading a password from the file or environment variable that the configuration names. `cluster.toml`
//! never contains one.

use std::path::{Path, PathBuf};

use kwdb_scale_core::secret::Secret;
use kwdb_scale_core::util::file::read_credentials;

use super::paths::path_to_read;

/// Reads the password from `file` or `variable`, and returns `None` if neither is set. `table` and `key`,
/// such as `[sql]` and `password`, name the setting in errors.
pub(super) fn password(
    table: &str,
    key: &str,
    base: &Path,
    file: Option<PathBuf>,
    variable: Option<String>,
) -> Result<Option<Secret>, String> {
    let password = match (file, variable) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => {
            return Err(format!("{table}: both {key}_file and {key}_env; leave one of them out"));
        }
        (Some(file), None) => {
            let file = path_to_read(base, &file);
            read_credentials(&file).and_then(Secret::from_password_file).map_err(|e| {
                format!(
                    "{table}: {key}_file '{}' cannot be read: {e}; put the password there",
                    file.display()
                )
            })?
        }
        (None, Some(name)) => std::env::var(&name).map(Secret::new).map_err(|_| {
            format!(
                "{table}: the environment variable {name} of {key}_env is not set; set it to the password"
            )
        })?,
    };

    if password.expose().is_empty() {
        return Err(format!("{table}: the password of {key} is empty; give one, or leave it out"));
    }
    Ok(Some(password))
}
