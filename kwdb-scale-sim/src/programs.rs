//! Writes executables that can be run immediately.
//!
//! Linux refuses to run a file that is open for writing ("Text file busy"). When another thread of this
//! process starts a child, the child briefly holds copies of all our file descriptors. So the `install`
//! program writes the file, and this process never opens it.

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

/// Copies a program. An existing file at `to` is replaced, even while it is running.
pub(crate) fn copy_program(from: &Path, to: &Path) -> io::Result<()> {
    install(from.as_os_str(), &[], to, 0o755)
}

/// Writes a program with these permissions. An existing file at `path` is replaced, even while it is running.
pub fn write_program(path: impl AsRef<Path>, text: &str, mode: u32) -> io::Result<()> {
    install(OsStr::new("/dev/stdin"), text.as_bytes(), path.as_ref(), mode)
}

/// Runs the `install` program, with `input` on its standard input.
fn install(from: &OsStr, input: &[u8], to: &Path, mode: u32) -> io::Result<()> {
    let mut child = Command::new("install")
        .args(["-m", &format!("{mode:o}"), "--"])
        .args([from, to.as_os_str()])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;

    if let Some(mut stdin) = child.stdin.take() {
        match stdin.write_all(input) {
            // After a broken pipe, `install` reports the real cause on stderr.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => return Err(error),
            _ => {}
        }
    }

    let output = child.wait_with_output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}
