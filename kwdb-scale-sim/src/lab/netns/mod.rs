//! Hosts that behave like small separate machines. Each has a network namespace with an IP address, a private
//! view of this machine's files, its own processes and an sshd. Needs Linux and root.
//!
//! The only changes to this machine are namespaces, one network interface and the lab's directory. A host
//! sees this machine's files through an overlay that captures its writes. The directories of `PRIVATE_DIRS`
//! are stored under `hosts/NAME/root` in the lab's directory.

mod machine;
mod network;
mod sshd;

use std::io;
use std::path::{Component, Path, PathBuf};

use super::LabError;

pub(super) use machine::{HUB, Machine, write_into};
pub use network::LabNet;
pub(super) use network::Tools;
pub(super) use sshd::prepare as prepare_operator;

/// The operator's SSH files in the lab's directory. The last is the backup that `ssh-keygen -R` leaves.
pub(super) const OPERATOR_FILES: [&str; 5] =
    [sshd::SSH_CONFIG, sshd::KNOWN_HOSTS, sshd::KEY, "id_ed25519.pub", "known_hosts.old"];

/// The non-root user of every host. It may run anything with `sudo -n`.
pub const ORDINARY_USER: &str = "kaiwudb";
/// Path of `kwbase` on a host, where KWDB's packages install it.
pub const PROGRAM: &str = "/usr/local/kaiwudb/bin/kwbase";
/// The certificates on a host of a secure lab, where KWDB's packages keep them.
pub const CERTS: &str = "/etc/kaiwudb/certs";
/// The directory of `deploy.sh` on a host.
pub const INSTALL_DIR: &str = "/opt/kwdb_install";
/// The store on a host, where KWDB's packages keep it.
pub(super) const STORE: &str = "/var/lib/kaiwudb";
/// The first host's address ends in this number plus one.
const HOST_OCTET_OFFSET: usize = 10;
/// Maximum number of hosts in a lab.
pub(super) const MAX_HOSTS: usize = 200;

/// The kind of hosts that a lab has.
#[derive(Clone, Debug, Default)]
pub enum Hosts {
    /// Directories and loopback ports of this machine.
    #[default]
    Processes,
    /// Namespaced hosts, each with its own address, files, processes and sshd. Needs Linux, root, `ip`,
    /// `unshare`, `nsenter`, `sshd`, `ssh-keygen` and overlay file systems.
    Netns(NetnsOptions),
}

/// Options for hosts in network namespaces.
#[derive(Clone, Debug, Default)]
pub struct NetnsOptions {
    /// The user that the lab's `ssh_config` logs in as.
    pub login: Login,
    /// True to set the hosts up as `deploy.sh` does. They get stand-ins for the script, `systemctl` and
    /// `kw-status` ([`standin`](crate::standin)), the files MODE and NODE, and the unit `kaiwudb`, which runs
    /// the nodes.
    pub deploy: bool,
    /// Files to put on every host, including those added later.
    pub files: Vec<HostFile>,
}

/// The user that the operator logs in as.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, serde::Deserialize, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Login {
    /// root.
    #[default]
    Root,
    /// [`ORDINARY_USER`], who may run anything with `sudo -n`.
    Ordinary,
}

impl Login {
    /// The user's name.
    pub fn user(self) -> &'static str {
        match self {
            Self::Root => "root",
            Self::Ordinary => ORDINARY_USER,
        }
    }
}

/// A file to put on a host, owned by root. On that host it hides this machine's file of the same path.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct HostFile {
    path: PathBuf,
    content: Vec<u8>,
    mode: u32,
}

impl HostFile {
    /// Creates a file with the given content and mode, such as `0o755`.
    ///
    /// # Errors
    /// Returns `InvalidInput` if the path is not absolute or contains `..`.
    pub fn new(path: impl Into<PathBuf>, content: impl Into<Vec<u8>>, mode: u32) -> io::Result<Self> {
        let path = path.into();
        let is_normalized = path.components().skip(1).all(|part| matches!(part, Component::Normal(_)));
        if !path.is_absolute() || !is_normalized || path.file_name().is_none() || path.to_str().is_none() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!(
                    "'{}' is no path of a file on a host: give an absolute one in UTF-8 without '..'",
                    path.display()
                ),
            ));
        }
        Ok(Self { path, content: content.into(), mode: mode & 0o7777 })
    }

    /// Like [`new`](Self::new), but reads the content from a file on this machine.
    ///
    /// # Errors
    /// Fails like [`new`](Self::new), or if `source` cannot be read.
    pub fn copy_of(source: &Path, path: impl Into<PathBuf>, mode: u32) -> io::Result<Self> {
        let content = std::fs::read(source)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", source.display())))?;
        Self::new(path, content, mode)
    }

    /// Returns the file's path on the host.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

fn unfit(what: impl Into<String>, cure: &'static str) -> LabError {
    LabError::Unfit { what: what.into(), cure }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_file_path_must_be_absolute_and_normalized() {
        for bad in ["etc/x", "/", "/a/../etc/x", ""] {
            let error = HostFile::new(bad, "", 0o644).unwrap_err();
            assert!(error.to_string().contains("absolute"), "{bad}: {error}");
        }
        assert_eq!(HostFile::new("/usr/bin/x", "y", 0o755).unwrap().path(), Path::new("/usr/bin/x"));
    }
}
