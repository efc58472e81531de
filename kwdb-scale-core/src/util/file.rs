//! Reads the files that a user names, each up to a limit.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// The limit for a password, a key or certificates.
const CREDENTIALS_MIB: u64 = 4;

/// Reads a file, a pipe or a device to its end.
///
/// # Errors
/// Returns the system's error, or [`InvalidData`](io::ErrorKind::InvalidData) beyond `mib` MiB. A regular file is
/// refused by its size.
pub fn read_up_to(file: &File, mib: u64) -> io::Result<Vec<u8>> {
    check_size(file, mib)?;

    // A pipe or a device reports no length, so limit the read as well.
    let limit = mib.saturating_mul(1 << 20);
    let mut content = Vec::new();
    file.take(limit.saturating_add(1)).read_to_end(&mut content)?;
    if content.len() as u64 > limit {
        return Err(too_large_error(mib));
    }
    Ok(content)
}

/// Refuses a regular file by its size, for a caller that reads only a part of it.
///
/// # Errors
/// See [`read_up_to`].
pub fn check_size(file: &File, mib: u64) -> io::Result<()> {
    if file.metadata()?.len() > mib.saturating_mul(1 << 20) {
        return Err(too_large_error(mib));
    }
    Ok(())
}

/// Reads a file with a password, a key or certificates.
///
/// # Errors
/// See [`read_up_to`].
pub fn read_credentials(path: &Path) -> io::Result<Vec<u8>> {
    read_up_to(&File::open(path)?, CREDENTIALS_MIB)
}

fn too_large_error(mib: u64) -> io::Error {
    let message = format!("it is larger than the limit of {mib} MiB; check that it is the right file");
    io::Error::new(io::ErrorKind::InvalidData, message)
}
