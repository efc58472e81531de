//! Lists the files that a configuration names, so that no output replaces one.

use std::fs;
use std::path::{Path, PathBuf};

use super::ClusterSpec;
use super::paths::path_to_read;
use super::resolved::DEFAULT_JOURNAL_DIRECTORY;

impl ClusterSpec {
    pub(crate) fn files(&self, base: &Path) -> Vec<PathBuf> {
        let mut named =
            vec![&self.sql.password_file, &self.ssh.config, &self.ssh.key, &self.ssh.sudo_password_file];
        if let Some(store) = &self.store {
            named.extend([&store.password_file, &store.ca, &store.client_cert, &store.client_key]);
        }
        let ca_key = self.certificates.as_ref().map(|certificates| &certificates.ca_key);
        let mut files =
            Vec::from_iter(named.into_iter().flatten().chain(ca_key).map(|file| path_to_read(base, file)));

        let journals = self.cluster.journal.as_deref().unwrap_or(Path::new(DEFAULT_JOURNAL_DIRECTORY));
        files.extend(list(&path_to_read(base, journals), &["jsonl"]));
        if let Some(certs) = &self.cluster.certs {
            files.extend(list(&path_to_read(base, certs), &["crt", "key"]));
        }
        files
    }
}

fn list(directory: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    entries
        .filter(|path| extensions.iter().any(|wanted| path.extension().is_some_and(|own| own == *wanted)))
        .collect()
}
