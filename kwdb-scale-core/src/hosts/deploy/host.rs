//! The configuration of `deploy.sh` on one host.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::CERTS_DIR;
use crate::hosts::command::HostError;
use crate::topology::HostName;

/// The configuration of `deploy.sh` on one host. The host must be configured in
/// [`Kwbase`](crate::kwbase::Kwbase) too.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct DeployHost {
    /// The host.
    pub name: HostName,
    /// Absolute path of the directory that holds `deploy.sh`.
    pub install_dir: String,
    /// Absolute path of the directory that has `kaiwudb_certs.tar.gz` when a node joins a secure cluster.
    /// `None` means `install_dir`, as in KWDB's manual.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_dir: Option<String>,
    /// `true` to leave the archive and the CA's private key on the host after the join.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_ca_key: bool,
    /// `true` to add all known members to the unit's `--join` after the join. The script adds only one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_seeds: bool,
    /// A prefix for every absolute path of the installation, such as `/etc/kaiwudb` and the unit file. Tests
    /// use it for a host whose tree is in a directory. Otherwise it is empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub root: String,
}

impl DeployHost {
    /// Creates a host with all defaults.
    pub fn new(name: impl Into<HostName>, install_dir: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            install_dir: install_dir.into(),
            ca_dir: None,
            keep_ca_key: false,
            all_seeds: false,
            root: String::new(),
        }
    }

    /// Returns the directory of the certificate archive.
    pub fn ca_dir(&self) -> &str {
        self.ca_dir.as_deref().unwrap_or(&self.install_dir)
    }

    /// Checks the configuration, and returns its first fault.
    ///
    /// The script uses its own directory and that of the archive unquoted in shell commands, so only harmless
    /// characters are accepted.
    pub fn validate(&self) -> Result<(), HostError> {
        self.check_path("install_dir", &self.install_dir)?;

        if let Some(dir) = &self.ca_dir {
            self.check_path("ca_dir", dir)?;
            // The script deletes everything there before it opens the archive.
            if Path::new(dir).starts_with(format!("{}{CERTS_DIR}", self.root)) {
                return Err(HostError {
                    host: self.name.clone(),
                    field: "ca_dir".to_owned(),
                    reason: format!(
                        "{dir} is inside {CERTS_DIR}, which deploy.sh join empties before it opens the \
                         archive"
                    ),
                    cure: "name another directory, such as install_dir, which is the default".to_owned(),
                });
            }
        }

        if !self.root.is_empty() {
            self.check_path("root", &self.root)?;
        }
        Ok(())
    }

    /// Checks that the path in `field` is absolute, and safe in a shell command without quotes.
    fn check_path(&self, field: &str, path: &str) -> Result<(), HostError> {
        let fail = |reason: &str, cure: &str| {
            Err(HostError {
                host: self.name.clone(),
                field: field.to_owned(),
                reason: format!("'{}' {reason}", path.escape_debug()),
                cure: cure.to_owned(),
            })
        };

        if !path.starts_with('/') {
            return fail("is not an absolute path", "start it with /");
        }
        if path.split('/').any(|part| part == ".." || part.starts_with('-')) {
            return fail("contains .. or a name that begins with -", "write the intended path");
        }
        if !path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+".contains(c)) {
            return fail(
                "contains a character that deploy.sh inserts unquoted into shell commands",
                "use a directory of letters, digits and /._-+",
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_are_unsafe_for_the_script_are_rejected() {
        assert_eq!(DeployHost::new("n4", "/opt/kwdb_install").validate(), Ok(()));
        for bad in
            ["", "kwdb_install", "/opt/a b", "/opt/$(id)", "/opt/a;b", "/opt/../etc", "/opt/-x", "/a\nb"]
        {
            let error = DeployHost::new("n4", bad).validate().unwrap_err();
            assert_eq!(error.field, "install_dir", "{bad}");
            let host = DeployHost { ca_dir: Some(bad.into()), ..DeployHost::new("n4", "/opt/k") };
            assert_eq!(host.validate().unwrap_err().field, "ca_dir", "{bad}");
        }
    }

    /// `deploy.sh` empties `<root>/etc/kaiwudb/certs`.
    #[test]
    fn the_ca_may_not_be_in_the_directory_that_the_script_empties() {
        let validate_ca_dir = |root: &str, dir: &str| {
            let ca_dir = Some(dir.to_owned());
            DeployHost { ca_dir, root: root.to_owned(), ..DeployHost::new("n4", "/opt/k") }.validate()
        };

        for (root, bad) in
            [("", "/etc/kaiwudb/certs"), ("", "/etc//kaiwudb/./certs/of"), ("/r", "/r/etc/kaiwudb/certs/")]
        {
            assert!(validate_ca_dir(root, bad).unwrap_err().reason.contains("empties"), "{bad}");
        }
        for (root, good) in [("", "/etc/kaiwudb"), ("", "/etc/kaiwudb/certs2"), ("/r", "/etc/kaiwudb/certs")]
        {
            assert_eq!(validate_ca_dir(root, good), Ok(()), "{good}");
        }
    }
}
