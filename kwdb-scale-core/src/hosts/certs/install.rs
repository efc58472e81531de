//! Inspects, stages, installs and restores the certificates of a joining host.
//!
//! The new set is first staged in `<dir>.new-<tag>`, together with copies of the files that it replaces. Then
//! the file `commit` is created there. Before that, nothing has changed. After it, the next run finishes the
//! change, or reverts it in an undo. So an interruption leaves the old set or the new one, and never a
//! lasting mixture.
//!
//! A run waits for an earlier one that has outlived its connection, because both would write to the same
//! directory. The replaced files are kept in `<dir>.old-<tag>`, with mode 0700.

use std::sync::Arc;
use std::time::Duration;

use super::found::{self, ArchiveState};
use super::on_host::{complete_stdout, file_in_reply, leftover_paths};
use super::{Archive, CertificateSet, IssueOrder, archive, brief, check_tag};
use crate::host_facts::key_damage;
use crate::host_facts::x509::Certificate;
use crate::hosts::command::KwbaseHost;
use crate::hosts::probe::{COMMON, KEY_AND_VERSION_CHECKS, parse_key_match};
use crate::hosts::reply::Reply;
use crate::ports::{CertificateState, HostTransport, PortError, PortErrorKind};

/// The script for all actions; its first argument selects one. It prints the items of [`super::on_host`], and
/// these:
///
/// * `J<state>`;
/// * `P<mode> <name>` for each file that exists;
/// * `D` if the directory is not readable;
/// * `M<path>` for the topmost directory that is missing;
/// * `Q<stem>`, before the result of comparing that certificate with its key (see
///   [`KEY_AND_VERSION_CHECKS`]).
const SCRIPT: &[&str] = &[COMMON, KEY_AND_VERSION_CHECKS, include_str!("install.sh")];

/// Returns the action `seek`, which inspects an archive and reports a partial upload. It prints items like
/// [`SCRIPT`].
fn seek_script() -> String {
    [COMMON, &found::shell_function(), include_str!("seek.sh")].concat()
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct DirectoryContents {
    pub(crate) state: CertificateState,
    pub(crate) leftovers: Vec<String>,
    /// The names of the files, with their modes as `ls` prints them.
    pub(crate) files: Vec<(String, String)>,
    pub(crate) ca: Option<String>,
    pub(crate) node: Option<String>,
    pub(crate) root: Option<String>,
    /// One line for each key that is known not to match its certificate.
    pub(crate) mismatches: Vec<String>,
    /// As [`CertificateFacts::missing`](crate::ports::CertificateFacts::missing).
    pub(crate) missing: Option<String>,
}

impl DirectoryContents {
    /// Parses the reply to the action `look` of `install.sh`. Each item begins with a letter that tags it.
    fn from_reply(host: &KwbaseHost, dir: &str, reply: &Reply<'_>) -> Result<Self, PortError> {
        const UNREADABLE: &str = "D";
        const STATE: char = 'J';
        const MODE_AND_FILE: char = 'P';
        const MISSING_DIRECTORY: char = 'M';

        if reply.has(UNREADABLE) {
            let text = format!("{dir} on host {} is not readable by the user that runs kwbase", host.name);
            return Err(PortError::new(PortErrorKind::Denied, text));
        }

        let state = match reply.first(STATE) {
            Some("untouched") => CertificateState::Untouched,
            Some("installed") => CertificateState::Installed,
            Some("half") => CertificateState::Half,
            other => {
                let reported = other.unwrap_or("nothing").escape_debug();
                let text = format!("host {} reported '{reported}' for {dir}", host.name);
                return Err(PortError::new(PortErrorKind::Malformed, text));
            }
        };
        let files = reply
            .all(MODE_AND_FILE)
            .filter_map(|item| item.split_once(' '))
            .map(|(mode, name)| (name.to_owned(), mode.to_owned()))
            .collect();

        Ok(Self {
            state,
            leftovers: leftover_paths(host, reply),
            files,
            ca: file_in_reply(reply, "ca.crt").map(str::to_owned),
            node: file_in_reply(reply, "node.crt").map(str::to_owned),
            root: file_in_reply(reply, "client.root.crt").map(str::to_owned),
            mismatches: key_mismatches(reply),
            missing: reply.first(MISSING_DIRECTORY).map(str::to_owned),
        })
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.files.iter().any(|(n, _)| n == name)
    }

    /// Returns one line for each private key that kwbase would reject: it is missing, accessible to other
    /// users, or does not match its certificate.
    pub(crate) fn key_faults(&self) -> Vec<String> {
        let file_faults =
            ["node.key", "client.root.key"].into_iter().filter_map(|name| self.key_file_fault(name));
        file_faults.chain(self.mismatches.iter().cloned()).collect()
    }

    fn key_file_fault(&self, name: &str) -> Option<String> {
        let Some((_, mode)) = self.files.iter().find(|(file, _)| file == name) else {
            return Some(format!("{name} is not there"));
        };
        if is_owner_only(mode) {
            return None;
        }
        Some(format!("{name} is accessible to users other than its owner ({mode}), so kwbase rejects it"))
    }

    pub(crate) fn authority(&self) -> Option<Certificate> {
        Certificate::from_pem(self.ca.as_deref()?).ok()
    }
}

/// Returns one line for each key that the reply shows to be invalid or not to match. Unknown results are left
/// out.
fn key_mismatches(reply: &Reply<'_>) -> Vec<String> {
    let mut mismatches = Vec::new();
    for [first, second] in reply.items().array_windows() {
        // The script prints `Q<stem>`, and then `Kpair <result>` of comparing `<stem>.crt` with `<stem>.key`.
        if let Some(stem) = first.strip_prefix('Q')
            && let Some(comparison) = second.strip_prefix("Kpair ")
        {
            mismatches.extend(key_damage(stem, &parse_key_match(comparison)));
        }
    }
    mismatches
}

/// Returns `true` if a mode from `ls`, such as `-rw-------`, grants nothing to the group or to others.
fn is_owner_only(mode: &str) -> bool {
    mode.chars().skip(4).take(6).eq("------".chars())
}

/// The certificates that were staged on a host, in PEM.
#[derive(Clone, Debug)]
pub(crate) struct Staged {
    pub(crate) ca: String,
    pub(crate) node: String,
    pub(crate) root: String,
    /// One line for each key that is known not to match its certificate.
    pub(crate) mismatches: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct CertificateDirectory<'a, H: HostTransport + ?Sized> {
    pub(crate) transport: &'a Arc<H>,
    pub(crate) host: &'a KwbaseHost,
    pub(crate) dir: &'a str,
    pub(crate) tag: &'a str,
    pub(crate) deadline: Duration,
}

impl<H: HostTransport + ?Sized> CertificateDirectory<'_, H> {
    /// Runs the action `verb` of `install.sh` on this directory, and returns its reply.
    async fn run(
        &self,
        verb: &'static str,
        args: &[&str],
        stdin: Option<Vec<u8>>,
    ) -> Result<String, PortError> {
        self.run_script(&SCRIPT.concat(), verb, args, stdin).await
    }

    /// Runs `script` on the host with `verb`, the directory, the tag and `args` as its arguments. Returns its
    /// reply.
    async fn run_script(
        &self,
        script: &str,
        verb: &'static str,
        args: &[&str],
        stdin: Option<Vec<u8>>,
    ) -> Result<String, PortError> {
        check_tag(self.tag)?;
        let dir = self.dir.trim_end_matches('/');
        if dir.is_empty() {
            let text = format!(
                "the certificate directory of host {} is the root directory; name another",
                self.host.name
            );
            return Err(PortError::new(PortErrorKind::Config, text));
        }

        let fixed = ["sh", "-c", script, "sh", verb, dir, self.tag];
        let argv = fixed.into_iter().chain(args.iter().copied()).map(str::to_owned);
        let line = self.host.script(verb, argv);
        let mut command = line.command(self.deadline);
        command.stdin = stdin;
        let output = self.transport.run(&self.host.name, &command).await?;

        complete_stdout(self.host, verb_name(verb), output)
    }

    /// Inspects the directory. `made` is the topmost directory that the operation has created, if any: an
    /// empty directory of the operation is reported as a leftover.
    pub(crate) async fn inspect(&self, made: Option<&str>) -> Result<DirectoryContents, PortError> {
        let stdout = self.run("look", &[made.unwrap_or_default()], None).await?;
        let reply = Reply::read(&stdout);
        DirectoryContents::from_reply(self.host, self.dir, &reply)
    }

    /// Uploads certificates and keys that were issued on another machine, without putting them into use yet.
    /// Returns the certificates as they were written.
    pub(crate) async fn stage(&self, set: &CertificateSet, owner: &str) -> Result<Staged, PortError> {
        let mut text = String::new();
        for (name, pem) in [
            ("ca.crt", set.ca.as_str()),
            ("node.crt", &set.node.certificate),
            ("node.key", set.node.key.expose()),
            ("client.root.crt", &set.root.certificate),
            ("client.root.key", set.root.key.expose()),
        ] {
            text.push_str(&format!("file {name}\n{}\n", pem.trim()));
        }

        // The last four arguments apply only to an archive: whether to keep the CA's key, the program, the
        // lifetime, and the archive's name.
        let args = ["issue", owner, "no", "", "", ""];
        let stdout = self.run("stage", &args, Some(text.into_bytes())).await?;
        self.parse_staged(&stdout)
    }

    /// Uploads the archive of the CA, and issues the certificates on the host itself, as KWDB's manual does.
    /// They are "staged": written beside the certificate directory, and not in use yet.
    pub(crate) async fn stage_archive(
        &self,
        archive: &Archive,
        order: &IssueOrder,
        owner: &str,
        keep_ca_key: bool,
    ) -> Result<Staged, PortError> {
        // The archive names no owner, because the script sets that of the staged files.
        let packed = pack_archive(archive, "")?;
        let lifetime = super::shortened_lifetime(archive.authority(), order.now)
            .unwrap_or_else(|| super::DEFAULT_LIFETIME.to_owned());
        let keep = yes_or_no(keep_ca_key);
        let fixed = ["archive", owner, keep, &self.host.program, &lifetime, archive::NAME];
        let args: Vec<&str> = fixed.into_iter().chain(order.names.iter().map(String::as_str)).collect();

        let stdout = self.run("stage", &args, Some(packed)).await?;
        self.parse_staged(&stdout)
    }

    /// Reads the reply of the script that has written new certificates to the host, not yet in use
    /// ("staged").
    fn parse_staged(&self, stdout: &str) -> Result<Staged, PortError> {
        let reply = &Reply::read(stdout);
        let file = |name: &str| {
            file_in_reply(reply, name).map(str::to_owned).ok_or_else(|| {
                let text = format!("host {} did not return the {name} that was staged there", self.host.name);
                PortError::new(PortErrorKind::Malformed, text)
            })
        };

        Ok(Staged {
            ca: file("ca.crt")?,
            node: file("node.crt")?,
            root: file("client.root.crt")?,
            mismatches: key_mismatches(reply),
        })
    }

    /// Installs the staged set.
    ///
    /// With `drop_ca_key`, an existing `ca.key` belongs to another CA, and is moved away with the old set.
    /// With `fresh`, existing files come from an earlier attempt, and no copy of them is kept.
    pub(crate) async fn commit(&self, drop_ca_key: bool, fresh: bool) -> Result<(), PortError> {
        self.run("commit", &[yes_or_no(drop_ca_key), yes_or_no(fresh)], None).await.map(|_| ())
    }

    /// Puts the host's old certificates back, even if their replacement was interrupted. If it `had_none`,
    /// the new ones are only removed. `made` is the topmost directory that the operation created.
    pub(crate) async fn restore(
        &self,
        had_none: bool,
        removes_ca_key: bool,
        made: Option<&str>,
    ) -> Result<(), PortError> {
        let args = [yes_or_no(had_none), yes_or_no(removes_ca_key), made.unwrap_or_default()];
        self.run("restore", &args, None).await.map(|_| ())
    }

    /// Completes an installation that was interrupted after its commit, and removes files that were only
    /// staged.
    pub(crate) async fn clean(&self) -> Result<(), PortError> {
        self.run("clean", &[], None).await.map(|_| ())
    }
}

/// Returns the name of an action for error messages.
fn verb_name(verb: &'static str) -> &'static str {
    match verb {
        "look" => "inspection of certificates",
        "stage" => "staging of certificates",
        "commit" => "installation of certificates",
        "restore" => "restoration of certificates",
        "put" => "upload of the archive",
        "seek" => "inspection of the archive",
        "remove" => "removal of the archive",
        other => other,
    }
}

fn yes_or_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}

fn pack_archive(archive: &Archive, owner: &str) -> Result<Vec<u8>, PortError> {
    archive.pack_for(owner).map_err(|e| PortError::new(PortErrorKind::Other, e.to_string()))
}

/// Uploads the archive to `dir` on a host as `kaiwudb_certs.tar.gz`, which `deploy.sh join --tls` requires.
/// The file has mode 0600, and appears atomically. May be repeated.
///
/// `owner` gets its files when root extracts it, and `tag` names the temporary file. The archive contains the
/// CA's private key, so always call [`remove_archive`] afterwards.
///
/// # Errors
/// The directory is missing or not writable, or the transport fails.
pub async fn put_archive<H: HostTransport + ?Sized>(
    transport: &Arc<H>,
    host: &KwbaseHost,
    dir: &str,
    (archive, owner): (&Archive, &str),
    tag: &str,
    deadline: Duration,
) -> Result<(), PortError> {
    let directory = CertificateDirectory { transport, host, dir, tag, deadline };
    let packed = pack_archive(archive, owner)?;
    // The script checks the size, to detect an upload that a lost connection has truncated.
    let size = packed.len().to_string();
    directory.run("put", &[archive::NAME, &size], Some(packed)).await.map(drop)
}

/// The state of the file that [`put_archive`] writes.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct FoundArchive {
    pub(crate) exists: bool,
    /// The reasons why `deploy.sh join` could not use it, or would issue certificates of another CA.
    pub(crate) faults: Vec<String>,
    /// Partial uploads that an interruption left.
    pub(crate) leftovers: Vec<String>,
}

/// Inspects the archive in `dir` on a host. Its key is neither printed nor transferred.
///
/// `tag` is in the name of a partial upload, and `authority` is the fingerprint of the cluster's CA.
pub(crate) async fn find_archive<H: HostTransport + ?Sized>(
    transport: &Arc<H>,
    host: &KwbaseHost,
    dir: &str,
    (tag, authority): (&str, &str),
    deadline: Duration,
) -> Result<FoundArchive, PortError> {
    let directory = CertificateDirectory { transport, host, dir, tag, deadline };
    let stdout = directory.run_script(&seek_script(), "seek", &[archive::NAME], None).await?;
    let reply = Reply::read(&stdout);

    let place = format!("{}/{}", dir.trim_end_matches('/'), archive::NAME);
    let found = ArchiveState::read(reply.items().iter().copied());
    let fault = match &found {
        ArchiveState::Absent => Some(format!("{place} is not there")),
        ArchiveState::Unknown(why) => Some(format!("{place} could not be inspected: {why}")),
        ArchiveState::Unusable(why) => Some(format!("{place} {why}")),
        ArchiveState::Usable(ca) if !ca.is_or_has(authority) => Some(format!(
            "{place} is from a different CA ({}) than the cluster's ({})",
            brief(&ca.fingerprint),
            brief(authority)
        )),
        ArchiveState::Usable(_) => None,
    };

    Ok(FoundArchive {
        exists: found != ArchiveState::Absent,
        faults: fault.into_iter().collect(),
        leftovers: leftover_paths(host, &reply),
    })
}

/// Removes the file of [`put_archive`], and any partial upload. May be repeated.
///
/// # Errors
/// The file cannot be removed, or the transport fails.
pub async fn remove_archive<H: HostTransport + ?Sized>(
    transport: &Arc<H>,
    host: &KwbaseHost,
    dir: &str,
    tag: &str,
    deadline: Duration,
) -> Result<(), PortError> {
    remove_uploads(&CertificateDirectory { transport, host, dir, tag, deadline }, "all").await
}

/// Removes the partial upload of an interrupted [`put_archive`], but not a complete archive. May be repeated.
pub(crate) async fn remove_partial_upload<H: HostTransport + ?Sized>(
    transport: &Arc<H>,
    host: &KwbaseHost,
    dir: &str,
    tag: &str,
    deadline: Duration,
) -> Result<(), PortError> {
    let only_partial = "half";
    remove_uploads(&CertificateDirectory { transport, host, dir, tag, deadline }, only_partial).await
}

/// Removes a partial upload if `what` is `half`, and also the complete archive if it is `all`.
async fn remove_uploads<H: HostTransport + ?Sized>(
    directory: &CertificateDirectory<'_, H>,
    what: &str,
) -> Result<(), PortError> {
    directory.run("remove", &[archive::NAME, what], None).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::shellcheck;

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        shellcheck::lint_script(&SCRIPT.concat());
        shellcheck::lint_script(&seek_script());
    }
}
