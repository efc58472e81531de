//! Opens the cluster and the journal directory that the command line names.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kwdb_scale::{Cluster, ClusterBuilder};
use kwdb_scale_local::FileJournals;

use crate::cli::Global;
use crate::failure::Failure;

/// Opens the cluster of `--cluster`, without connecting to it.
///
/// # Errors
/// Fails with exit code 2 if a file or key is missing or invalid.
pub(crate) async fn open(global: &Global) -> Result<Cluster, Failure> {
    Ok(Cluster::open(&global.cluster).await?)
}

/// Like [`open`], but uses the journal directory `journals` if it is given.
pub(crate) async fn open_with(global: &Global, journals: Option<&Path>) -> Result<Cluster, Failure> {
    let Some(directory) = journals else { return open(global).await };
    let journals = Arc::new(FileJournals::in_dir(directory));
    Ok(ClusterBuilder::read(&global.cluster)?.journals(journals).build().await?)
}

/// Creates the journal directory, and checks that it is writable.
///
/// # Errors
/// Fails with exit code 2 if it is not.
pub(crate) fn journal_dir(
    cluster: &Cluster,
    global: &Global,
    given: Option<&Path>,
) -> Result<PathBuf, Failure> {
    let own = own_journals(cluster);
    let dir = given.unwrap_or(own).to_owned();
    let probe = |dir: &Path| -> std::io::Result<()> {
        std::fs::create_dir_all(dir)?;
        tempfile::tempfile_in(dir).map(drop)
    };
    // The lock file is always in the configured directory, even if `--journal` names another.
    for needed in [dir.as_path(), own] {
        probe(needed).map_err(|e| {
            Failure::usage(format!(
                "the journal directory {} cannot be used: {e}; nothing was done; give another with --journal or as `journal` \
                 in {}",
                needed.display(),
                global.cluster.display()
            ))
        })?;
    }
    Ok(dir)
}

/// Returns the directory for a `--journal` argument, which is either a directory or a journal file.
pub(crate) fn directory_of(given: &Path) -> &Path {
    if !given.is_file() {
        return given;
    }
    given.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Returns the journal directory that `cluster.toml` configures.
pub(crate) fn own_journals(cluster: &Cluster) -> &Path {
    cluster.journal_directory().unwrap_or(Path::new("."))
}
