//! The cluster that the command line names.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kwdb_scale::{Cluster, ClusterBuilder};
use kwdb_scale_local::FileJournals;

use crate::cli::Global;
use crate::failure::Failure;

/// Opens the cluster of `--cluster`. Connects to nothing.
///
/// # Errors
/// Exit code 2: a file or key is missing or makes no sense.
pub(crate) async fn open(global: &Global) -> Result<Cluster, Failure> {
    Ok(Cluster::open(&global.cluster).await?)
}

/// The same with journals in the directory that the command line names, if it does.
pub(crate) async fn open_with(global: &Global, journals: Option<&Path>) -> Result<Cluster, Failure> {
    let Some(directory) = journals else { return open(global).await };
    let journals = Arc::new(FileJournals::in_dir(directory));
    Ok(ClusterBuilder::read(&global.cluster)?.journals(journals).build().await?)
}

/// Makes the directory of journals, and proves that files can be made in it.
///
/// # Errors
/// Exit code 2: they cannot.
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
    // The lock is in the cluster's own directory, wherever this journal lies.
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

/// The directory of journals that `--journal` names, by itself or by one of its files.
pub(crate) fn directory_of(given: &Path) -> &Path {
    if !given.is_file() {
        return given;
    }
    given.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The directory of journals that the description names.
pub(crate) fn own_journals(cluster: &Cluster) -> &Path {
    cluster.journal_directory().unwrap_or(Path::new("."))
}
