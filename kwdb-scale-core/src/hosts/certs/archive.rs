//! The certificate archive of KWDB's manual: `kaiwudb_certs.tar.gz`, with `ca.key` and `ca.crt`.
//!
//! From V3.1.0 the installer leaves `kw-certs.tar.gz`, which also has the pairs of the node and of root. Both
//! are accepted.
//!
//! An archive comes from another machine, so it is validated in memory before any of it reaches a file
//! system. It may contain only regular files with known names, of at most 64 KiB each, and the directory
//! `./`.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{Read, Write};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

pub use crate::host_facts::x509::ARCHIVE as NAME;
use crate::host_facts::x509::Certificate;

/// Maximum size of one file, in bytes.
pub const FILE_MAX: usize = 64 << 10;
/// Maximum size of a compressed archive, in bytes.
pub const PACKED_MAX: usize = 1 << 20;
const FILES_MAX: usize = 64;

/// The reason why an archive is rejected.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// It is not a tar.gz, or is truncated.
    #[error("not a certificate archive (tar.gz): {0}")]
    Unreadable(String),
    /// An entry is not a known certificate file.
    #[error(
        "the archive contains '{name}', {what}; it was not unpacked: create it again on the node that holds \
         the CA"
    )]
    Refused {
        /// The entry, escaped.
        name: String,
        /// The fault.
        what: &'static str,
    },
    /// It has too many files, or too many bytes.
    #[error("the archive exceeds {FILES_MAX} files or {PACKED_MAX} bytes; it was not unpacked")]
    TooLarge,
    /// A required file is missing.
    #[error("the archive lacks {0}; create it again on the node that holds the CA")]
    Missing(&'static str),
    /// Its `ca.crt` cannot be parsed.
    #[error("ca.crt in the archive: {0}")]
    Authority(String),
}

/// A validated archive. It contains a private key, so `Debug` shows only the file names.
#[derive(Clone, Eq, PartialEq)]
pub struct Archive {
    files: BTreeMap<String, Vec<u8>>,
    authority: Certificate,
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive").field("names", &self.files.keys()).finish_non_exhaustive()
    }
}

/// Returns `true` if a certificate archive may contain a file with this name.
pub fn is_known(name: &str) -> bool {
    matches!(name, "ca.crt" | "ca.key" | "node.crt" | "node.key" | "sm4.key")
        || client_user(name).is_some_and(is_user_name)
}

/// Returns the user in the file name `client.USER.crt` or `client.USER.key`.
fn client_user(file: &str) -> Option<&str> {
    let rest = file.strip_prefix("client.")?;
    rest.strip_suffix(".crt").or_else(|| rest.strip_suffix(".key"))
}

fn is_user_name(user: &str) -> bool {
    (1..=63).contains(&user.len()) && user.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

/// Returns the file name of an entry at `path`, or refuses the entry by its header.
fn checked_file_name(path: &str, kind: tar::EntryType, size: u64) -> Result<&str, ArchiveError> {
    if path.starts_with('/') || path.split('/').any(|part| part == "..") {
        return Err(refused_entry(path, "a path that leads out of the directory"));
    }
    if !kind.is_file() {
        return Err(refused_entry(path, "which is not a regular file"));
    }

    let name = path.strip_prefix("./").unwrap_or(path);
    if !is_known(name) {
        return Err(refused_entry(path, "which is not a certificate file"));
    }
    if size > FILE_MAX as u64 {
        return Err(refused_entry(path, "which is longer than 64 KiB"));
    }
    Ok(name)
}

fn refused_entry(path: &str, what: &'static str) -> ArchiveError {
    ArchiveError::Refused { name: path.escape_debug().take(80).collect(), what }
}

fn from_io_error(error: std::io::Error) -> ArchiveError {
    ArchiveError::Unreadable(error.to_string())
}

impl Archive {
    /// Decompresses and validates an archive.
    ///
    /// # Errors
    /// [`ArchiveError`] if it is damaged, has an unexpected entry, or lacks `ca.crt` or `ca.key`.
    pub fn open(packed: &[u8]) -> Result<Self, ArchiveError> {
        if packed.len() > PACKED_MAX {
            return Err(ArchiveError::TooLarge);
        }

        // Limit the decompressed size: a gzip of zeros expands a thousandfold.
        // Each entry has up to 1024 bytes of header and padding.
        let unpacked_max = (FILE_MAX + 1024) * (FILES_MAX + 1);
        let mut archive = tar::Archive::new(GzDecoder::new(packed).take(unpacked_max as u64));

        let mut files = BTreeMap::new();
        for entry in archive.entries().map_err(from_io_error)? {
            let mut entry = entry.map_err(from_io_error)?;
            let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            let kind = entry.header().entry_type();
            if kind.is_dir() && matches!(path.as_str(), "." | "./") {
                continue;
            }

            let name = checked_file_name(&path, kind, entry.size())?;
            if files.len() >= FILES_MAX {
                return Err(ArchiveError::TooLarge);
            }

            let mut content = Vec::new();
            entry.read_to_end(&mut content).map_err(from_io_error)?;
            if content.len() as u64 != entry.size() {
                return Err(ArchiveError::Unreadable("it ends in the middle of a file".to_owned()));
            }
            if files.insert(name.to_owned(), content).is_some() {
                return Err(refused_entry(&path, "which appears twice"));
            }
        }

        Self::from_files(files)
    }

    /// Creates an archive of the CA's certificate and private key, both in PEM.
    ///
    /// # Errors
    /// [`ArchiveError`] if the certificate or the key is invalid.
    pub fn of_authority(certificate: &str, key: &str) -> Result<Self, ArchiveError> {
        let file = |name: &str, text: &str| (name.to_owned(), text.as_bytes().to_vec());
        Self::from_files(BTreeMap::from([file("ca.crt", certificate), file("ca.key", key)]))
    }

    fn from_files(files: BTreeMap<String, Vec<u8>>) -> Result<Self, ArchiveError> {
        let pem = |name: &'static str| {
            let content = files.get(name).ok_or(ArchiveError::Missing(name))?;
            Ok(String::from_utf8_lossy(content).into_owned())
        };

        if !pem("ca.key")?.contains("PRIVATE KEY-----") {
            return Err(ArchiveError::Missing("a private key in ca.key"));
        }
        let authority =
            Certificate::from_pem(&pem("ca.crt")?).map_err(|e| ArchiveError::Authority(e.to_string()))?;
        Ok(Self { files, authority })
    }

    /// Returns the CA's certificate.
    pub fn authority(&self) -> &Certificate {
        &self.authority
    }

    /// Returns the names of its files.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.files.keys().map(String::as_str)
    }

    /// Returns the contents of one of its files.
    pub fn file(&self, name: &str) -> Option<&[u8]> {
        self.files.get(name).map(Vec::as_slice)
    }

    /// Packs only `ca.key` and `ca.crt`, as KWDB's manual does (`./ca.key ./ca.crt`). With more files,
    /// `deploy.sh join` and `kwbase cert create-node` fail with "file exists".
    ///
    /// # Errors
    /// [`ArchiveError::Unreadable`] if packing fails.
    pub fn pack(&self) -> Result<Vec<u8>, ArchiveError> {
        self.pack_for("")
    }

    /// Like [`pack`](Self::pack), but when root extracts the files they belong to the user and the group
    /// called `owner`. `deploy.sh join` extracts as root, then issues certificates as its management user,
    /// who must be able to read the key.
    ///
    /// # Errors
    /// As [`pack`](Self::pack), and if `owner` is longer than 31 bytes.
    pub fn pack_for(&self, owner: &str) -> Result<Vec<u8>, ArchiveError> {
        let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (name, mode) in [("ca.key", 0o600), ("ca.crt", 0o644)] {
            let content = self.file(name).ok_or(ArchiveError::Missing("ca.key or ca.crt"))?;
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(mode);
            header.set_username(owner).map_err(from_io_error)?;
            header.set_groupname(owner).map_err(from_io_error)?;
            builder.append_data(&mut header, format!("./{name}"), content).map_err(from_io_error)?;
        }

        let mut gzip = builder.into_inner().map_err(from_io_error)?;
        gzip.flush().map_err(from_io_error)?;
        gzip.finish().map_err(from_io_error)
    }
}
