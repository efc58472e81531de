//! Configuration errors.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use kwdb_scale_core::secret::redact_urls;

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Place {
    Cluster,
    Sql,
    Ssh,
    Certificates,
    Hooks,
    Store,
    Defaults,
    /// The entry of `[policy]` with this key.
    Policy(String),
    /// The `[[host]]` table with this index.
    Host(usize),
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct ValidationError {
    pub(crate) place: Place,
    pub(crate) what: String,
}

impl ValidationError {
    pub(crate) fn at(place: Place) -> impl FnOnce(String) -> Self {
        |what| Self { place, what }
    }
}

/// An error in a cluster's configuration. The message gives the file and line, if any, the key, the reason
/// and the remedy.
pub struct SpecError {
    file: Option<PathBuf>,
    line: Option<usize>,
    what: String,
    cause: Option<io::Error>,
}

impl SpecError {
    pub(crate) fn in_file(file: &Path, line: Option<usize>, what: String) -> Self {
        Self { file: Some(file.to_owned()), line, what, cause: None }
    }

    pub(crate) fn unreadable(file: &Path, error: io::Error) -> Self {
        let what = format!("cannot be read: {error}");
        Self { file: Some(file.to_owned()), line: None, what, cause: Some(error) }
    }

    pub(crate) fn new(file: Option<&Path>, what: impl Into<String>) -> Self {
        Self { file: file.map(Path::to_owned), line: None, what: what.into(), cause: None }
    }

    /// Returns the line number in the file, starting at 1.
    pub fn line(&self) -> Option<usize> {
        self.line
    }

    /// Returns `true` if the file could not be read at all.
    pub fn is_unreadable(&self) -> bool {
        self.cause.is_some()
    }

    /// Returns the reason why the file could not be read.
    pub fn io_error(&self) -> Option<&io::Error> {
        self.cause.as_ref()
    }
}

impl fmt::Display for SpecError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.file {
            Some(file) => write!(f, "{}", file.display())?,
            None => f.write_str("the cluster configuration")?,
        }
        if let Some(line) = self.line {
            write!(f, ", line {line}")?;
        }
        write!(f, ": {}", redact_urls(&self.what))
    }
}

/// Prints the readable message, because an error returned from `main` is printed with `Debug`.
impl fmt::Debug for SpecError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for SpecError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.io_error().map(|cause| cause as _)
    }
}
