//! Opens the cluster and the journal directory that the command line names.

use std::fmt;
use std::path::{Path, PathBuf};

use kwdb_scale::files::FileJournals;
use kwdb_scale::{Cluster, ClusterBuilder};

use crate::cli::Global;
use crate::failure::Failure;

/// The prefix with which `--journal` names an operation in the shared store.
const IN_STORE: &str = "store:";

/// Opens the cluster of `--cluster`, without connecting to it.
///
/// # Errors
/// Fails with exit code 2 if a file or key is missing or invalid.
pub(crate) async fn open(global: &Global) -> Result<Cluster, Failure> {
    Ok(Cluster::open(&global.cluster).await?)
}

/// Like [`open`], but uses the journal directory of `--journal` if that names one.
pub(crate) async fn open_with(global: &Global, given: Option<&Path>) -> Result<Cluster, Failure> {
    Ok(builder_with(global, given)?.build().await?)
}

pub(crate) fn builder_with(global: &Global, given: Option<&Path>) -> Result<ClusterBuilder, Failure> {
    let builder = ClusterBuilder::read(&global.cluster)?;
    Ok(match given.and_then(directory_of) {
        Some(directory) => builder.journals_in(directory),
        None => builder,
    })
}

/// The place of a cluster's journals, for messages and printed commands.
#[derive(Clone)]
pub(crate) struct JournalPlace {
    files: FileJournals,
    has_store: bool,
    is_given: bool,
}

impl JournalPlace {
    /// `given` is the argument of `--journal`.
    pub(crate) fn new(cluster: &Cluster, given: Option<&Path>) -> Self {
        let given = given.and_then(directory_of);
        let files = FileJournals::in_dir(given.unwrap_or(configured_journal_dir(cluster)));
        Self { files, has_store: cluster.store().is_some(), is_given: given.is_some() }
    }

    /// Returns the directory if `--journal` has named one.
    pub(crate) fn given(&self) -> Option<&Path> {
        self.is_given.then(|| self.files.dir())
    }

    /// Returns `true` if new journals go to a shared store.
    pub(crate) fn is_store(&self) -> bool {
        self.has_store && !self.is_given
    }

    /// Returns the argument of `--journal` that names an operation: its file, or `store:ID`.
    pub(crate) fn path(&self, id: &str) -> PathBuf {
        let file = self.files.path(id);
        if self.has_store && !file.exists() { format!("{IN_STORE}{id}").into() } else { file }
    }
}

impl fmt::Display for JournalPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_store() { f.write_str("the store") } else { self.files.dir().display().fmt(f) }
    }
}

/// Returns the journal directory: that of `given` (the value of `--journal`), or else the configured one.
/// Creates it, and checks that it is writable.
///
/// # Errors
/// Fails with exit code 2 if it is not.
pub(crate) fn prepare_journal_dir(
    cluster: &Cluster,
    global: &Global,
    given: Option<&Path>,
) -> Result<PathBuf, Failure> {
    let configured = configured_journal_dir(cluster);
    let dir = given.and_then(directory_of).unwrap_or(configured).to_owned();

    // The lock file is always in the configured directory, even if `--journal` names another.
    let by_key = format!("give another as `journal` in {}", global.cluster.display());
    for (needed, cure) in [(configured, by_key.as_str()), (dir.as_path(), "give another with --journal")] {
        create_writable_dir(needed).map_err(|e| {
            let needed = needed.display();
            Failure::usage(format!(
                "the journal directory {needed} cannot be used: {e}; nothing was done; {cure}"
            ))
        })?;
    }
    Ok(dir)
}

fn create_writable_dir(dir: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(dir)?;
    tempfile::tempfile_in(dir).map(drop)
}

/// Returns the directory of a `--journal` argument, unless that names an operation in the store.
pub(crate) fn directory_of(given: &Path) -> Option<&Path> {
    if !given.is_file() {
        return operation_of(given).is_none().then_some(given);
    }
    Some(given.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

/// Returns the id of the operation that a `--journal` argument names, unless that is a directory.
pub(crate) fn operation_of(given: &Path) -> Option<&str> {
    if given.is_file() { given.file_stem()?.to_str() } else { given.to_str()?.strip_prefix(IN_STORE) }
}

pub(crate) fn configured_journal_dir(cluster: &Cluster) -> &Path {
    cluster.journal_directory().unwrap_or(Path::new("."))
}
