//! Converts operating system errors into `PortError`.

use std::io::{self, ErrorKind};

use kwdb_scale_core::ports::{PortError, PortErrorKind};

/// Runs file and lock operations on the runtime's blocking threads. They run to completion even if the future
/// is dropped.
pub(crate) async fn blocking<T, F>(work: F) -> Result<T, PortError>
where
    T: Send + 'static,
    F: FnOnce() -> Result<T, PortError> + Send + 'static,
{
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|e| {
        Err(PortError::new(PortErrorKind::Other, "a background task was cancelled before it finished")
            .with_source(e))
    })
}

pub(crate) fn file_error(what: impl Into<String>, error: io::Error) -> PortError {
    let kind = match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => PortErrorKind::NotFound,
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => PortErrorKind::Denied,
        ErrorKind::InvalidInput | ErrorKind::InvalidFilename | ErrorKind::IsADirectory => {
            PortErrorKind::Config
        }
        _ => PortErrorKind::Other,
    };

    let mut what = what.into();
    if error.kind() == ErrorKind::PermissionDenied {
        what.push_str("; run this as the user who owns it");
    }
    PortError::new(kind, what).with_source(error)
}

/// Builds the error for a program that could not be started. Whatever the kind, nothing was done.
pub(crate) fn start_error(program: &str, error: io::Error) -> PortError {
    let (kind, why) = match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => (
            PortErrorKind::NotFound,
            "it does not exist (or the interpreter that its first line names does not)",
        ),
        ErrorKind::PermissionDenied => (PortErrorKind::NotFound, "it is not an executable file"),
        ErrorKind::InvalidInput => (PortErrorKind::Config, "an argument or a variable contains a NUL byte"),
        ErrorKind::ArgumentListTooLong => (PortErrorKind::Config, "its arguments are too long"),
        // ENOEXEC has no stable kind of its own.
        _ if error.raw_os_error() == Some(rustix::io::Errno::NOEXEC.raw_os_error()) => {
            (PortErrorKind::NotFound, "it is not an executable for this machine")
        }
        _ => (PortErrorKind::CommandFailed, "the operating system refused"),
    };
    PortError::new(kind, format!("'{program}' could not be started: {why}")).with_source(error)
}
