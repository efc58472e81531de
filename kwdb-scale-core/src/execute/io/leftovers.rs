//! Finds and removes the temporary certificate files of interrupted operations that were never resumed.
//!
//! These files include private keys, so the caller removes them before it begins another operation. Files
//! that a node may use are not touched, and a half-finished installation is left to a resume or an undo.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::execute::steps::certify;
use crate::host_facts::x509::ARCHIVE;
use crate::journal::{Certification, Ledger};
use crate::ports::{CertificateControl, CertificateFacts, CertificateState, CertifyHost, PortError};
use crate::topology::HostName;

/// The result of cleaning up an operation's temporary certificate files, on a host and where its certificates
/// were created.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Remains {
    /// No files were found.
    Nothing,
    /// These files were removed. Each entry has a path and its machine.
    Removed(Vec<String>),
    /// Files remain, or may remain.
    Left {
        /// The paths, each with its machine. Empty if the inspection failed.
        what: Vec<String>,
        /// The reason why the files remain or could not be inspected.
        why: String,
    },
}

/// Removes the temporary certificate files that an operation left behind. Hold the operation lock during the
/// call, because a running operation still needs its files.
pub async fn clean_certificates(
    ledger: &Ledger,
    control: &dyn CertificateControl,
    now: Timestamp,
) -> BTreeMap<HostName, Remains> {
    let cleanups = ledger.certified.iter().map(|(host, certification)| async move {
        // `made` names the directory that the operation created. Leave it out, because only an undo removes
        // that.
        let job = CertifyHost { made: None, ..certify::request_from_ledger(ledger, now, certification) };
        (host.clone(), clean_host(certification, &job, control).await)
    });
    futures_util::future::join_all(cleanups).await.into_iter().collect()
}

/// Removes the temporary files that installing certificates has left on one host, and inspects it again to
/// confirm that. Removes nothing if that installation is only half done.
async fn clean_host(
    certification: &Certification,
    job: &CertifyHost,
    control: &dyn CertificateControl,
) -> Remains {
    let before = match control.look(job).await {
        Ok(facts) => facts,
        Err(e) => return inspection_failed(Vec::new(), &e),
    };
    if before.state == CertificateState::Half {
        let why = "certificates were being installed; resume the operation to finish that, or undo it";
        return Remains::Left { what: before.leftovers, why: why.to_owned() };
    }

    if !before.leftovers.is_empty() {
        if let Err(e) = control.clean(job).await {
            let why = format!("it could not be removed: {}", e.chain());
            return Remains::Left { what: before.leftovers, why };
        }
        match control.look(job).await {
            Ok(after) if after.leftovers.is_empty() => {}
            Ok(after) => {
                let why = "it was removed but still exists".to_owned();
                return Remains::Left { what: after.leftovers, why };
            }
            Err(e) => return inspection_failed(before.leftovers, &e),
        }
    }

    let what = files_needed_by_join(certification, &before);
    if !what.is_empty() {
        let why = "deploy.sh join still needs it; resuming or undoing the operation removes it".to_owned();
        return Remains::Left { what, why };
    }

    if before.leftovers.is_empty() { Remains::Nothing } else { Remains::Removed(before.leftovers) }
}

fn inspection_failed(what: Vec<String>, error: &PortError) -> Remains {
    Remains::Left { what, why: format!("it could not be inspected: {}", error.chain()) }
}

/// Returns the files that belong to a `deploy.sh join`, which include the CA's private key.
fn files_needed_by_join(certification: &Certification, facts: &CertificateFacts) -> Vec<String> {
    let has_archive = certification.fresh && facts.present.iter().any(|name| name == ARCHIVE);
    let archive = has_archive.then(|| format!("{ARCHIVE} on host {}", certification.host));
    archive.into_iter().chain(facts.remains.iter().cloned()).collect()
}
