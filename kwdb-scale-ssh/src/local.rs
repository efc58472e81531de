//! Reads the local files that the configuration names, without ever blocking indefinitely.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use kwdb_scale_core::util::file::read_up_to;
use rustix::fs::{Mode, OFlags, open};

/// Size limit for a file. It is enough for a known_hosts file with 100,000 hosts.
const LARGEST_MIB: u64 = 64;

/// Reads a file, rejecting pipes and endless input. A thread blocked on those could not be cancelled, and
/// would keep the process from exiting.
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::from(open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?);
    let kind = file.metadata()?.file_type();
    // Allow character devices, because /dev/null is commonly used as an empty file.
    if !kind.is_file() && !kind.is_char_device() {
        let kind = if kind.is_fifo() {
            "a pipe, which can be read only once, but it is read for every connection"
        } else if kind.is_dir() {
            "a directory"
        } else {
            "not a regular file"
        };
        return Err(io::Error::other(format!("it is {kind}: name a regular file")));
    }

    read_up_to(&file, LARGEST_MIB)
}

pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    // Leave the bytes out of the error, since they may be secret.
    String::from_utf8(read(path)?).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.utf8_error()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipes_directories_and_endless_files_are_rejected_without_blocking() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = dir.path().join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());

        for (path, why) in [
            (pipe.as_path(), "for every connection: name "),
            (dir.path(), "is a directory: name "),
            (Path::new("/dev/zero"), "limit of 64 MiB; check"),
        ] {
            let error = read(path).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }

        // A device that ends can be read.
        assert_eq!(read(Path::new("/dev/null")).unwrap(), b"");
    }

    #[test]
    fn a_utf8_file_is_read_as_text() {
        let dir = tempfile::tempdir().unwrap();

        let text = dir.path().join("text");
        std::fs::write(&text, "a\n").unwrap();
        assert_eq!(read_text(&text).unwrap(), "a\n");
    }

    #[test]
    fn the_error_for_invalid_utf8_does_not_show_the_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let text = dir.path().join("text");

        // A plain `FromUtf8Error` would list the bytes as decimal numbers.
        std::fs::write(&text, b"secret\xff").unwrap();
        let error = format!("{:?}", read_text(&text).unwrap_err());
        let first_byte_in_decimal = b's'.to_string();
        assert!(!error.contains(&first_byte_in_decimal), "the error must not show the file's bytes");
    }
}
