//! Host key policies.

use std::path::{Path, PathBuf};

use kwdb_scale_core::ports::PortError;

use crate::error::config_error;

/// Decides which host keys are accepted. Verification cannot be turned off.
///
/// A rejected key gives an [`Authentication`](kwdb_scale_core::ports::PortErrorKind::Authentication) error.
/// It names the fingerprint presented, and the conflicting file and line if there is one.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum HostKeyPolicy {
    /// The host's key, or the CA that signed its certificate, must be in one of these known_hosts files. A
    /// missing file counts as empty. A host on a port other than 22 is looked up as `[host]:port`; if that
    /// name has no key, a key listed without the port is accepted too.
    Strict {
        /// The files, which are read for every connection.
        files: Vec<PathBuf>,
    },
    /// The host's key must have one of these fingerprints, as `ssh-keygen -l` prints them: `SHA256:…`. A host
    /// with several keys presents the first of Ed25519, ECDSA and RSA, so pin that one.
    Pinned {
        /// The accepted fingerprints. Must not be empty.
        fingerprints: Vec<String>,
    },
    /// If the files have no key for a host, its key is accepted and added to `file`. Known hosts are verified
    /// as with [`Strict`](Self::Strict).
    AcceptNew {
        /// The file that new keys are added to. It is created with mode 0600 if needed; its directory must
        /// exist.
        file: PathBuf,
        /// Further files, which are only read.
        also: Vec<PathBuf>,
        /// Writes host names as hashes, so that the file does not reveal them (`HashKnownHosts`). Both forms
        /// are always read.
        hashed: bool,
    },
    /// Like [`Strict`](Self::Strict), without a file.
    Known {
        /// The content of a known_hosts file.
        text: String,
    },
}

impl HostKeyPolicy {
    /// Returns a strict policy with the default files of `ssh`: `~/.ssh/known_hosts` (if the user has a home
    /// directory) and `/etc/ssh/ssh_known_hosts`.
    pub fn default_files() -> Self {
        let home = std::env::home_dir().map(|home| home.join(".ssh/known_hosts"));
        Self::Strict { files: home.into_iter().chain(["/etc/ssh/ssh_known_hosts".into()]).collect() }
    }

    pub(crate) fn check(&self) -> Result<(), PortError> {
        match self {
            Self::Strict { files } if files.is_empty() => Err(config_error("no known_hosts file is given")),
            Self::Pinned { fingerprints } if fingerprints.is_empty() => {
                Err(config_error("no host key fingerprint is given"))
            }
            Self::Pinned { fingerprints } => fingerprints.iter().try_for_each(|text| check_fingerprint(text)),
            _ => Ok(()),
        }
    }

    /// Returns `true` if the first file, which is the one that `ssh` adds keys to, is `/dev/null`.
    pub(crate) fn discards_new_keys(&self) -> bool {
        self.files().first().is_some_and(|file| file == Path::new("/dev/null"))
    }

    pub(crate) fn files(&self) -> Vec<PathBuf> {
        match self {
            Self::Strict { files } => files.clone(),
            Self::AcceptNew { file, also, .. } => std::iter::once(file).chain(also).cloned().collect(),
            Self::Pinned { .. } | Self::Known { .. } => Vec::new(),
        }
    }
}

fn check_fingerprint(text: &str) -> Result<(), PortError> {
    match text.parse::<russh::keys::ssh_key::Fingerprint>() {
        Ok(fingerprint) if fingerprint.is_sha256() => Ok(()),
        _ => Err(config_error(format!(
            "'{text}' is not a host key fingerprint such as 'ssh-keygen -l' prints (SHA256:…)"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn home_directory_is_found_without_the_variable() {
        if std::env::var_os("HOME").is_some() {
            // A test cannot safely change its own environment, so it runs again in another process.
            let mut again = std::process::Command::new(std::env::current_exe().unwrap());
            let output = again.arg("home_directory_is_found_without").env_remove("HOME").output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
            return;
        }

        // Without `HOME`, the directory comes from the system's user database.
        let files = HostKeyPolicy::default_files().files();
        let of_user = std::env::home_dir().map(|home| home.join(".ssh/known_hosts"));
        assert_eq!(files.iter().find(|file| file.ends_with(".ssh/known_hosts")), of_user.as_ref());
    }
}
