//! Writes executable files that tests run immediately.
//!
//! Linux refuses to execute a file that is open for writing, and a child process that another test spawns
//! briefly inherits our open files. A separate `install` process therefore writes the file.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

pub(crate) fn write_program(path: &Path, text: &str) -> io::Result<()> {
    let mut install =
        Command::new("install").args(["-m", "755", "/dev/stdin"]).arg(path).stdin(Stdio::piped()).spawn()?;
    install.stdin.take().expect("a pipe").write_all(text.as_bytes())?;
    let ended = install.wait()?;
    if ended.success() { Ok(()) } else { Err(io::Error::other(format!("install: {ended}"))) }
}
