//! The files in a node's store directories. They distinguish a used store from a fresh one, and let a node
//! that restarts on its old store keep its identity.

use std::collections::hash_map::RandomState;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::hash::{BuildHasher, Hasher};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

const MANIFEST_FILE: &str = "MANIFEST-000001";
pub(crate) const START_MODE: &str = "kwbase.start_mode";

/// The store's identity, kept in the file where the real engine keeps its manifest.
#[derive(Clone, Debug, Deserialize, Serialize)]
struct Manifest {
    /// A random id, generated for every fresh store.
    store: String,
    /// Id of the cluster, once the node has joined.
    cluster: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Store {
    path: PathBuf,
    manifest: Manifest,
    _lock: File,
}

impl Store {
    /// Opens a store, or creates one in an absent or empty directory. The error is the text that follows
    /// `ERROR: `.
    pub(crate) fn open(path: &Path) -> Result<Self, String> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o750)
            .create(path)
            .map_err(|error| engine_error(path, &error))?;
        let lock = lock_directory(path)?;

        let manifest = match fs::read(path.join(MANIFEST_FILE)) {
            Ok(text) => serde_json::from_slice(&text).map_err(|error| {
                format!("failed to create engines: {}: not a store of the simulator: {error}", path.display())
            })?,
            Err(_) => Manifest { store: fresh_name(), cluster: None },
        };
        let store = Self { path: path.to_owned(), manifest, _lock: lock };
        store.write_engine_files().map_err(|error| engine_error(path, &error))?;
        Ok(store)
    }

    /// Writes the files by which a directory is recognized as a store.
    fn write_engine_files(&self) -> io::Result<()> {
        for (file, content) in [("CURRENT", "MANIFEST-000001\n"), ("OPTIONS-000003", ""), ("000002.log", "")]
        {
            self.write(file, content)?;
        }
        self.save_manifest()
    }

    /// Returns the store's key in the model: its path, and an id that differs from that of any earlier store
    /// there.
    pub(crate) fn name(&self) -> String {
        format!("{}#{}", self.path.display(), self.manifest.store)
    }

    pub(crate) fn cluster(&self) -> Option<String> {
        self.manifest.cluster.clone()
    }

    pub(crate) fn has_mode(&self) -> bool {
        self.path.join(START_MODE).exists()
    }

    /// Returns `true` if a version file of the time-series engine is empty, as a power cut can leave it.
    pub(crate) fn has_lost_rows(&self) -> bool {
        readable_entries(self.path.join("tsdb"))
            .flat_map(|group| readable_entries(group.path()))
            .filter(|file| file.file_name().to_string_lossy().starts_with("TSVERSION-"))
            .any(|file| file.metadata().is_ok_and(|file| file.len() == 0))
    }

    pub(crate) fn record_join(&mut self, cluster: &str, mode: Option<&str>) -> io::Result<()> {
        self.manifest.cluster = Some(cluster.to_owned());
        if let Some(mode) = mode {
            self.write(START_MODE, mode)?;
        }
        self.save_manifest()
    }

    pub(crate) fn write(&self, name: &str, content: &str) -> io::Result<()> {
        fs::write(self.path.join(name), content)
    }

    pub(crate) fn log(&self, text: &str) {
        let logs = self.path.join("logs");
        let written = fs::create_dir_all(&logs)
            .and_then(|()| OpenOptions::new().create(true).append(true).open(logs.join("kwbase.log")))
            .and_then(|mut file| {
                // As in KWDB's log, the leading `I` is the severity "info".
                writeln!(file, "I{} {text}", jiff::Timestamp::now().strftime("%y%m%d %H:%M:%S.%6f"))
            });
        if let Err(error) = written {
            eprintln!("log of {}: {error}", self.path.display());
        }
    }

    fn save_manifest(&self) -> io::Result<()> {
        self.write(MANIFEST_FILE, &serde_json::to_string(&self.manifest)?)
    }
}

/// Takes the lock of a store, which lasts until the returned file is closed.
fn lock_directory(path: &Path) -> Result<File, String> {
    let lock_path = path.join("LOCK");
    let opened = OpenOptions::new().create(true).append(true).mode(0o640).open(&lock_path);
    let lock = opened.map_err(|error| engine_error(path, &error))?;

    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(format!(
            "failed to create engines: IO error: While lock file: {}: Resource temporarily unavailable",
            lock_path.display()
        )),
        Err(TryLockError::Error(error)) => Err(engine_error(path, &error)),
    }
}

fn engine_error(path: &Path, error: &io::Error) -> String {
    format!("failed to create engines: {}: {error}", path.display())
}

fn readable_entries(directory: PathBuf) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// Atomically writes a file that only its owner can read.
pub(crate) fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    let unfinished = path.with_extension("new");
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
    file.write_all(content)?;
    fs::rename(unfinished, path)
}

pub(crate) fn fresh_name() -> String {
    format!("{:016x}{:016x}", random(), random())
}

/// `RandomState` is the standard library's only source of randomness.
pub(crate) fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_store_cannot_be_opened_again() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("n1");
        let _open_store = Store::open(&path).unwrap();

        assert!(Store::open(&path).unwrap_err().contains("Resource temporarily unavailable"));
    }

    #[test]
    fn join_writes_the_start_mode_into_the_store() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("n1");
        let mut store = Store::open(&path).unwrap();

        let start_mode = Some("start");
        store.record_join("cluster-id", start_mode).unwrap();
        drop(store);

        assert_eq!(fs::read_to_string(path.join(START_MODE)).unwrap(), "start");
    }

    #[test]
    fn store_keeps_its_identity_until_it_is_wiped() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("n1");
        let mut store = Store::open(&path).unwrap();
        let start_mode = Some("start");
        store.record_join("cluster-id", start_mode).unwrap();
        // The name is the path and an id, which differs for each new store there.
        let name = store.name();
        drop(store);

        let store = Store::open(&path).unwrap();
        assert_eq!(store.name(), name);
        assert_eq!(store.cluster(), Some("cluster-id".to_owned()));
        drop(store);

        fs::remove_dir_all(&path).unwrap();
        let store = Store::open(&path).unwrap();
        assert_ne!(store.name(), name);
        assert_eq!(store.cluster(), None);
    }
}
