//! Tests of malicious archives, and of the scripts in a real shell with a fake `kwbase`.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use flate2::Compression;
use flate2::write::GzEncoder;
use tar::EntryType as Kind;

use super::*;
use crate::hosts::command::{KwbaseHost, Security};
use crate::ports::{
    CertificateState, Command, CommandEnd, CommandOutput, Detached, HostTransport, PortState, Spawned,
};
use crate::topology::{Address, HostName};

// Values of `fresh`, which is `true` if the host had no certificates before.
const NO_OLD_SET: bool = true;
const HAS_OLD_SET: bool = false;
/// A value of `drop_ca_key`: the host has no key of another CA.
const SAME_CA: bool = false;
/// A value of `drop_ca_key`: the old set is from another CA, whose key must go with it.
const DROP_OLD_CA_KEY: bool = true;
// Values of `keep_ca_key` and `removes_ca_key`: whether the installation leaves the CA's key on the host.
const WITHOUT_CA_KEY: bool = false;
const WITH_CA_KEY: bool = true;
/// A value of `owner`: the files get the owner of their directory.
const DEFAULT_OWNER: &str = "";
/// A value of `made`: no directory counts as created by the installation.
const NO_CREATED_DIR: Option<&str> = None;

mod failing;
mod issuing;

const TAG: &str = "20260101T000000Z-1a2b3c4d-1";
const DEADLINE: Duration = Duration::from_secs(20);

const FAKE_KEY: &str = "-----BEGIN RSA PRIVATE KEY-----
c2VjcmV0
-----END RSA PRIVATE KEY-----
";

const FAKE_KWBASE: &str = r#"#!/bin/sh
[ "$1" != version ] || { echo 'KaiwuDB Version: V3.2.1'; exit 0; }
here=${0%/*}
dir=${3#--certs-dir=}
echo "$@" >> "$here/log"
[ ! -e "$here/slow" ] || { rm "$here/slow"; sleep 2; }
[ ! -e "$here/broken" ] || exit 1
[ "$2" = create-node ] && name=node || name=client.root
cp "$here/$name.crt" "$here/$name.key" "$dir/"
"#;

/// Reads a file of a set that kwbase V3.2.1 created. The set has all keys except the CA's.
fn sample_file(name: &str) -> String {
    fs::read_to_string(format!("{}/tests/data/certs/pairs/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn ca_fingerprint() -> String {
    Certificate::from_pem(&sample_file("ca.crt")).unwrap().fingerprint
}

fn order(names: &[&str]) -> IssueOrder {
    IssueOrder {
        names: names.iter().map(|n| (*n).to_owned()).collect(),
        authority: ca_fingerprint(),
        tag: TAG.to_owned(),
        now: Certificate::from_pem(&sample_file("node.crt")).unwrap().not_before,
        deadline: DEADLINE,
    }
}

#[derive(Clone, Copy, Debug)]
enum Failure {
    ScriptFails,
    HostUnreachable,
}

/// Runs commands on this machine.
#[derive(Debug, Default)]
struct LocalShell {
    /// The action that fails instead of running, and how.
    fails: Option<(&'static str, Failure)>,
    /// The action whose standard output is closed before it prints anything.
    closes_output_of: Option<&'static str>,
}

#[async_trait]
impl HostTransport for LocalShell {
    async fn run(&self, _: &HostName, command: &Command) -> Result<CommandOutput, PortError> {
        let no_room = Command::new(["sh", "-c", "echo no room >&2; exit 1"]);
        let command = match self.fails {
            Some((verb, failure)) if command.argv.iter().any(|word| word == verb) => match failure {
                Failure::HostUnreachable => {
                    return Err(PortError::new(PortErrorKind::Unreachable, "it went away"));
                }
                Failure::ScriptFails => &no_room,
            },
            _ => command,
        };

        let mut child = std::process::Command::new(&command.argv[0])
            .args(&command.argv[1..])
            .envs(&command.env)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();

        if self.closes_output_of.is_some_and(|verb| command.argv.iter().any(|word| word == verb)) {
            drop(child.stdout.take());
        }
        let _ = child.stdin.take().unwrap().write_all(command.stdin.as_deref().unwrap_or_default());
        let output = child.wait_with_output().unwrap();

        let end = match output.status.code() {
            Some(code) => CommandEnd::Exit(code),
            None => CommandEnd::Signal(output.status.signal().unwrap()),
        };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(CommandOutput {
            end,
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
            truncated: false,
        })
    }

    async fn spawn(&self, _: &HostName, _: &Detached) -> Result<Spawned, PortError> {
        unreachable!()
    }

    async fn put(&self, _: &HostName, _: &str, _: &[u8], _: u32) -> Result<(), PortError> {
        unreachable!()
    }

    async fn get(&self, _: &HostName, _: &str, _: usize) -> Result<Vec<u8>, PortError> {
        unreachable!()
    }

    async fn probe(&self, _: &HostName, _: &Address, _: Duration) -> Result<PortState, PortError> {
        unreachable!()
    }
}

/// A fake machine, in a directory whose name needs quoting in a shell.
struct Machine {
    root: PathBuf,
    transport: Arc<LocalShell>,
    host: KwbaseHost,
}

impl Machine {
    /// Creates a CA in `ca/`, and a fake `kwbase` that logs its arguments to `log` and issues copies of the
    /// sample files. The fake fails while a file `broken` exists. If a file `slow` exists, it removes that
    /// and sleeps for 2 s.
    fn new(name: &str) -> Self {
        let root = std::env::temp_dir().join(format!("it's $(a) \"{name}\" {}", std::process::id()));
        let _ = fs::remove_dir_all(&root);
        fs::create_dir_all(root.join("tmp")).unwrap();
        fs::create_dir(root.join("ca")).unwrap();
        for (file, text) in [("ca.crt", sample_file("ca.crt")), ("ca.key", FAKE_KEY.to_owned())] {
            fs::write(root.join("ca").join(file), text).unwrap();
        }
        for file in ["node.crt", "node.key", "client.root.crt", "client.root.key"] {
            fs::write(root.join(file), sample_file(file)).unwrap();
        }
        let program = root.join("kwbase");
        crate::testing::programs::write_program(&program, FAKE_KWBASE).unwrap();
        let certs_dir = root.join("etc/my certs").display().to_string();
        let mut host = KwbaseHost::new("n5", Security::Certs { certs_dir });
        host.program = program.display().to_string();
        host.env.insert("TMPDIR".to_owned(), root.join("tmp").display().to_string());
        Self { root, transport: Arc::new(LocalShell::default()), host }
    }

    fn issuer(&self) -> IssueOnHost<LocalShell> {
        let ca = |name: &str| self.root.join("ca").join(name).display().to_string();
        IssueOnHost::new(self.transport.clone(), self.host.clone(), ca("ca.key"), ca("ca.crt")).unwrap()
    }

    fn dir(&self) -> PathBuf {
        self.root.join("etc/my certs")
    }

    fn directory(&self) -> CertificateDirectory<'_, LocalShell> {
        let Security::Certs { certs_dir } = &self.host.security else { unreachable!() };
        CertificateDirectory {
            transport: &self.transport,
            host: &self.host,
            dir: certs_dir,
            tag: TAG,
            deadline: DEADLINE,
        }
    }

    /// Returns a working directory of the script: `new` has the staged set, `old` the backup, and `gone` a
    /// backup that is being removed.
    fn beside(&self, what: &str) -> PathBuf {
        self.root.join(format!("etc/my certs.{what}-{TAG}"))
    }

    /// Installs an older set, from another CA.
    fn install_old_set(&self) {
        fs::create_dir_all(self.dir()).unwrap();
        for file in ["ca.crt", "ca.key", "node.crt", "node.key"] {
            fs::write(self.dir().join(file), format!("old {file}")).unwrap();
        }
        fs::write(self.dir().join("sm4.key"), "kept").unwrap();
    }

    fn assert_has_old_set(&self) {
        for file in ["ca.crt", "ca.key", "node.crt", "node.key"] {
            assert_eq!(self.read(file), format!("old {file}"));
        }
        assert!(!self.dir().join("client.root.crt").exists() && self.dir().join("sm4.key").exists());
        assert!(
            !self.beside("new").exists() && !self.beside("old").exists() && !self.beside("gone").exists()
        );
    }

    fn assert_has_new_set(&self) {
        assert_eq!(self.read("ca.crt").trim(), sample_file("ca.crt").trim());
        assert_eq!(self.read("node.crt").trim(), sample_file("node.crt").trim());
        for file in ["node.key", "client.root.key"] {
            assert_eq!(self.read(file).trim(), sample_file(file).trim());
            let mode = fs::metadata(self.dir().join(file)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
        assert!(!self.dir().join("ca.key").exists() && !self.beside("new").exists());
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir().join(file)).unwrap_or_else(|e| format!("{file}: {e}"))
    }

    fn temporary_files(&self) -> Vec<PathBuf> {
        fs::read_dir(self.root.join("tmp")).unwrap().map(|e| e.unwrap().path()).collect()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.root);
    }
}

/// Issues certificates for 10.0.0.5, and writes them beside the certificate directory.
async fn stage_new_set(machine: &Machine) {
    let set = machine.issuer().issue(&order(&["10.0.0.5"])).await.unwrap();
    machine.directory().stage(&set, DEFAULT_OWNER).await.unwrap();
}

/// Asserts that the new certificates are in use, and that an inspection finds no fault and no leftover.
async fn assert_installation_is_complete(machine: &Machine) {
    machine.assert_has_new_set();

    let look = machine.directory().inspect(NO_CREATED_DIR).await.unwrap();
    assert_eq!(look.key_faults(), Vec::<String>::new());
    assert!(look.leftovers.is_empty() && look.has("node.crt"));
}

/// An installation writes new certificates beside the directory in use (`stage`), and then moves them into
/// place (`commit`).
#[tokio::test]
async fn staged_certificates_are_reported_as_a_leftover_until_their_commit() {
    let without_old_set = Machine::new("stage first");
    let with_old_set = Machine::new("stage second");
    with_old_set.install_old_set();

    for machine in [without_old_set, with_old_set] {
        let set = machine.issuer().issue(&order(&["10.0.0.5"])).await.unwrap();
        let directory = machine.directory();

        let staged = directory.stage(&set, DEFAULT_OWNER).await.unwrap();
        let staged_ca = Certificate::from_pem(&staged.ca).unwrap();
        assert_eq!(staged_ca.fingerprint, ca_fingerprint(), "the issued set must have been staged");

        assert_eq!(directory.inspect(NO_CREATED_DIR).await.unwrap().leftovers.len(), 1, "the staged set");
    }
}

#[tokio::test]
async fn the_first_certificates_of_a_host_are_installed_without_a_backup() {
    let machine = Machine::new("install first");
    stage_new_set(&machine).await;

    machine.directory().commit(SAME_CA, NO_OLD_SET).await.unwrap();

    assert_installation_is_complete(&machine).await;
    assert_eq!(fs::metadata(machine.dir()).unwrap().permissions().mode() & 0o777, 0o700);
    assert!(!machine.beside("old").exists());
    let look = machine.directory().inspect(NO_CREATED_DIR).await.unwrap();
    // `Untouched` means that no old set was replaced.
    assert_eq!(look.state, CertificateState::Untouched);
}

#[tokio::test]
async fn replaced_certificates_are_kept_in_a_private_backup() {
    let machine = Machine::new("install over old");
    machine.install_old_set();
    stage_new_set(&machine).await;

    machine.directory().commit(DROP_OLD_CA_KEY, HAS_OLD_SET).await.unwrap();

    assert_installation_is_complete(&machine).await;
    let look = machine.directory().inspect(NO_CREATED_DIR).await.unwrap();
    assert_eq!(look.state, CertificateState::Installed);
    let backup = machine.beside("old");
    assert_eq!(fs::metadata(&backup).unwrap().permissions().mode() & 0o777, 0o700);
    assert_eq!(fs::read_to_string(backup.join("ca.key")).unwrap(), "old ca.key");
}

#[tokio::test]
async fn a_restore_after_two_installations_brings_back_the_oldest_certificates() {
    let machine = Machine::new("twice over old");
    machine.install_old_set();
    let directory = machine.directory();
    stage_new_set(&machine).await;
    directory.commit(DROP_OLD_CA_KEY, HAS_OLD_SET).await.unwrap();
    stage_new_set(&machine).await;
    directory.commit(SAME_CA, HAS_OLD_SET).await.unwrap();
    machine.assert_has_new_set();

    // A restore may be repeated.
    for _ in 0..2 {
        directory.restore(HAS_OLD_SET, WITHOUT_CA_KEY, NO_CREATED_DIR).await.unwrap();
        machine.assert_has_old_set();
    }
}

#[tokio::test]
async fn a_restore_after_two_installations_leaves_no_certificate_if_the_host_had_none() {
    let machine = Machine::new("twice");
    let directory = machine.directory();
    for _ in 0..2 {
        stage_new_set(&machine).await;
        directory.commit(SAME_CA, NO_OLD_SET).await.unwrap();
        machine.assert_has_new_set();
    }

    // A restore may be repeated.
    for _ in 0..2 {
        directory.restore(NO_OLD_SET, WITHOUT_CA_KEY, NO_CREATED_DIR).await.unwrap();
        assert!(!directory.inspect(NO_CREATED_DIR).await.unwrap().has("node.crt"));
    }
}

/// Installs certificates with a fake `sync`, and returns its calls up to their first argument.
async fn sync_calls_of_an_installation(supports_f: bool) -> Vec<String> {
    let mut machine = Machine::new(&format!("flush {supports_f}"));
    let bin = machine.root.join("bin");
    fs::create_dir(&bin).unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    machine.host.env.insert("PATH".to_owned(), path);

    let fake_sync = format!(
        r#"#!/bin/sh
echo sync $1 >>"$0.log"
[ $# = 0 ] || {supports_f}
"#
    );
    crate::testing::programs::write_program(&bin.join("sync"), &fake_sync).unwrap();

    stage_new_set(&machine).await;
    machine.directory().commit(SAME_CA, NO_OLD_SET).await.unwrap();
    machine.assert_has_new_set();

    let log = fs::read_to_string(bin.join("sync.log")).unwrap();
    log.lines().map(str::to_owned).collect()
}

/// An installation flushes twice. `sync -f` flushes one file system, so a busy data disk cannot delay it.
#[tokio::test]
async fn only_the_file_system_of_the_certificates_is_flushed() {
    let supports_f = true;
    assert_eq!(sync_calls_of_an_installation(supports_f).await, ["sync -f", "sync -f"]);
}

/// An installation flushes twice, and tries `sync -f` first each time.
#[tokio::test]
async fn all_file_systems_are_flushed_if_sync_rejects_the_option_f() {
    let supports_f = false;
    assert_eq!(sync_calls_of_an_installation(supports_f).await, ["sync -f", "sync", "sync -f", "sync"]);
}

/// Creates the directory for new certificates, as a script in another container did `age` ago. Such a script
/// writes its process id to the file `pid` there.
fn leave_staging_of_another_container(machine: &Machine, age: Duration) {
    let new = machine.beside("new");
    fs::create_dir(&new).unwrap();
    let pid_and_namespace = "1 pid:[4026539999]\n";
    fs::write(new.join("pid"), pid_and_namespace).unwrap();
    let written = std::time::SystemTime::now() - age;
    fs::File::options().write(true).open(new.join("pid")).unwrap().set_modified(written).unwrap();
}

/// A certificate script waits for an earlier one to end. It cannot see a process in another container, so it
/// waits until that has run for a minute.
#[tokio::test]
async fn a_restore_waits_for_a_recent_run_in_another_container() {
    let machine = Machine::new("unseen");
    machine.install_old_set();
    let rest_of_the_minute = Duration::from_secs(3);
    leave_staging_of_another_container(&machine, Duration::from_secs(60) - rest_of_the_minute);

    let begun = std::time::Instant::now();
    machine.directory().restore(HAS_OLD_SET, WITHOUT_CA_KEY, NO_CREATED_DIR).await.unwrap();
    let waited = begun.elapsed();

    // The bound is loose, because a part of the minute has passed before the restore began.
    assert!(waited > rest_of_the_minute / 2, "{waited:?}");
    assert!(!machine.beside("new").exists(), "the files of the other run must be removed");
    machine.assert_has_old_set();
}

/// A certificate script in another container counts as ended after a minute.
#[tokio::test]
async fn a_restore_removes_the_files_of_an_old_run_in_another_container() {
    let machine = Machine::new("unseen and old");
    machine.install_old_set();
    leave_staging_of_another_container(&machine, Duration::from_secs(90));

    machine.directory().restore(HAS_OLD_SET, WITHOUT_CA_KEY, NO_CREATED_DIR).await.unwrap();

    assert!(!machine.beside("new").exists());
    machine.assert_has_old_set();
}

/// The points at which a replacement of certificates can be interrupted, in their order.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Replacement {
    Staged,
    CommitBegun,
    BackupMoved,
    HalfMoved,
}

/// Installs the old set, and imitates a crash of its replacement at `point` by moving the files itself.
async fn interrupt_replacement(machine: &Machine, point: Replacement) {
    machine.install_old_set();
    stage_new_set(machine).await;

    let new = machine.beside("new");
    if point >= Replacement::CommitBegun {
        // A commit copies the old set to `old`, notes in `drop` that the old CA key must go, and
        // renames `owner` to `commit`. Then it moves the backup aside, and the new files into place.
        fs::create_dir(new.join("old")).unwrap();
        for file in ["ca.crt", "ca.key", "node.crt", "node.key"] {
            fs::copy(machine.dir().join(file), new.join("old").join(file)).unwrap();
        }
        fs::write(new.join("drop"), "").unwrap();
        fs::rename(new.join("owner"), new.join("commit")).unwrap();
    }
    if point >= Replacement::BackupMoved {
        fs::rename(new.join("old"), machine.beside("old")).unwrap();
    }
    if point >= Replacement::HalfMoved {
        fs::rename(new.join("ca.crt"), machine.dir().join("ca.crt")).unwrap();
        fs::rename(new.join("node.crt"), machine.dir().join("node.crt")).unwrap();
    }

    let look = machine.directory().inspect(NO_CREATED_DIR).await.unwrap();
    let is_half_done = point >= Replacement::CommitBegun;
    assert_eq!(look.state == CertificateState::Half, is_half_done, "{point:?}");
    assert!(!look.leftovers.is_empty(), "{point:?}");
}

async fn assert_no_leftovers(machine: &Machine) {
    let look = machine.directory().inspect(NO_CREATED_DIR).await.unwrap();
    assert_eq!(look.leftovers, Vec::<String>::new());
}

#[tokio::test]
async fn a_restore_brings_back_the_old_certificates_wherever_their_replacement_was_interrupted() {
    for point in
        [Replacement::Staged, Replacement::CommitBegun, Replacement::BackupMoved, Replacement::HalfMoved]
    {
        let machine = Machine::new(&format!("restore at {point:?}"));
        interrupt_replacement(&machine, point).await;

        machine.directory().restore(HAS_OLD_SET, WITHOUT_CA_KEY, NO_CREATED_DIR).await.unwrap();

        machine.assert_has_old_set();
        assert_no_leftovers(&machine).await;
    }
}

/// Staged certificates are still beside the directory in use, in which nothing has changed.
#[tokio::test]
async fn cleaning_discards_certificates_that_were_only_staged() {
    let machine = Machine::new("clean staged");
    interrupt_replacement(&machine, Replacement::Staged).await;

    machine.directory().clean().await.unwrap();

    machine.assert_has_old_set();
    assert_no_leftovers(&machine).await;
}

/// A commit moves the new certificates into place one by one. A mixture of old and new ones must not remain.
#[tokio::test]
async fn cleaning_completes_an_interrupted_commit() {
    for point in [Replacement::CommitBegun, Replacement::BackupMoved, Replacement::HalfMoved] {
        let machine = Machine::new(&format!("clean at {point:?}"));
        interrupt_replacement(&machine, point).await;

        machine.directory().clean().await.unwrap();

        machine.assert_has_new_set();
        assert_no_leftovers(&machine).await;
    }
}

/// The points at which the installation of a host's first certificates, or its undo, can end.
#[derive(Clone, Copy, Debug)]
enum FirstInstallation {
    Staged,
    CommitBegun,
    HalfMoved,
    Done,
    HalfUndone,
}

impl FirstInstallation {
    const EVERY_POINT: [Self; 5] =
        [Self::Staged, Self::CommitBegun, Self::HalfMoved, Self::Done, Self::HalfUndone];
}

/// Installs a host's first certificates up to `point`. Returns the topmost directory that was missing before.
async fn install_until(machine: &Machine, point: FirstInstallation) -> Option<String> {
    let directory = machine.directory();
    let created = directory.inspect(NO_CREATED_DIR).await.unwrap().missing;
    stage_new_set(machine).await;

    let new = machine.beside("new");
    let begin_commit = || fs::rename(new.join("owner"), new.join("commit")).unwrap();
    match point {
        FirstInstallation::Staged => {}
        FirstInstallation::CommitBegun => begin_commit(),
        FirstInstallation::HalfMoved => {
            begin_commit();
            let _ = fs::create_dir(machine.dir());
            fs::rename(new.join("ca.crt"), machine.dir().join("ca.crt")).unwrap();
        }
        FirstInstallation::Done => directory.commit(SAME_CA, NO_OLD_SET).await.unwrap(),
        // An interrupted restore has removed the files, but not all the directories that were created.
        FirstInstallation::HalfUndone => {
            begin_commit();
            let _ = fs::create_dir(machine.dir());
            directory.restore(NO_OLD_SET, WITHOUT_CA_KEY, NO_CREATED_DIR).await.unwrap();
            assert_eq!(fs::read_dir(machine.dir()).unwrap().count(), 0);
            let created_the_parent = created.as_deref() == machine.root.join("etc").to_str();
            if created_the_parent {
                let _ = fs::remove_dir(machine.dir());
            }

            // The empty directory is reported as a leftover, or no later run would remove it.
            let left = directory.inspect(created.as_deref()).await.unwrap().leftovers;
            assert_eq!(left.len(), usize::from(created.is_some()), "{left:?}");
        }
    }
    created
}

/// Undoes the installation of a host's first certificates, and asserts that no leftover is reported.
async fn restore_without_leftovers(machine: &Machine, created_dir: Option<&str>) {
    let directory = machine.directory();
    directory.restore(NO_OLD_SET, WITHOUT_CA_KEY, created_dir).await.unwrap();
    assert_eq!(directory.inspect(created_dir).await.unwrap().leftovers, Vec::<String>::new());
}

#[tokio::test]
async fn a_restore_removes_a_parent_directory_that_the_installation_created() {
    for point in FirstInstallation::EVERY_POINT {
        let machine = Machine::new(&format!("made parent {point:?}"));
        let parent = machine.dir().parent().unwrap().to_owned();
        let created_dir = install_until(&machine, point).await;
        assert_eq!(created_dir.as_deref(), parent.to_str());

        // A restore may be repeated.
        for _ in 0..2 {
            restore_without_leftovers(&machine, created_dir.as_deref()).await;
            assert!(!parent.exists() && !machine.dir().exists(), "{point:?}");
        }
    }
}

#[tokio::test]
async fn a_restore_removes_only_the_certificate_directory_if_its_parent_existed_before() {
    for point in FirstInstallation::EVERY_POINT {
        let machine = Machine::new(&format!("made directory {point:?}"));
        let parent = machine.dir().parent().unwrap().to_owned();
        fs::create_dir(&parent).unwrap();
        let created_dir = install_until(&machine, point).await;
        assert_eq!(created_dir.as_deref(), machine.dir().to_str());

        // A restore may be repeated.
        for _ in 0..2 {
            restore_without_leftovers(&machine, created_dir.as_deref()).await;
            assert!(parent.exists() && !machine.dir().exists(), "{point:?}");
        }
    }
}

#[tokio::test]
async fn a_restore_keeps_a_certificate_directory_that_existed_before() {
    for point in FirstInstallation::EVERY_POINT {
        let machine = Machine::new(&format!("made nothing {point:?}"));
        fs::create_dir_all(machine.dir()).unwrap();
        let created_dir = install_until(&machine, point).await;
        assert_eq!(created_dir, None);

        // A restore may be repeated.
        for _ in 0..2 {
            restore_without_leftovers(&machine, NO_CREATED_DIR).await;
            assert!(machine.dir().exists(), "{point:?}");
        }
    }
}

#[tokio::test]
async fn a_restore_keeps_a_directory_that_holds_another_file() {
    let machine = Machine::new("made, and used by others");
    let directory = machine.directory();
    let created = directory.inspect(NO_CREATED_DIR).await.unwrap().missing;
    let set = machine.issuer().issue(&order(&["10.0.0.5"])).await.unwrap();
    directory.stage(&set, DEFAULT_OWNER).await.unwrap();
    directory.commit(SAME_CA, NO_OLD_SET).await.unwrap();

    // Someone adds a file to the directory that the installation has created.
    fs::write(machine.dir().join("sm4.key"), "kept").unwrap();
    directory.restore(NO_OLD_SET, WITHOUT_CA_KEY, created.as_deref()).await.unwrap();

    assert_eq!(machine.read("sm4.key"), "kept");
    // An inspection lists only the files of a certificate set, and those are gone.
    let look = directory.inspect(created.as_deref()).await.unwrap();
    assert!(look.leftovers.is_empty() && look.files.is_empty(), "{look:?}");
}

/// Staging creates new certificates beside the directory in use. Its script keeps running on the host when
/// the operator's process is killed, so a resumed run can start a second one.
#[tokio::test]
async fn a_second_staging_waits_for_the_first() {
    let machine = Machine::new("alone");
    let order = order(&["10.0.0.5"]);
    let archive = machine.issuer().archive(&order).await.unwrap();
    let stage = || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime
            .block_on(machine.directory().stage_archive(&archive, &order, DEFAULT_OWNER, WITHOUT_CA_KEY))
            .unwrap();
    };

    // The fake kwbase of the first staging removes this file, and then sleeps for 2 s.
    let slow = machine.root.join("slow");
    fs::write(&slow, "").unwrap();

    std::thread::scope(|scope| {
        let first = scope.spawn(stage);
        let first_is_asleep = || !slow.exists();
        while !first_is_asleep() {
            std::thread::sleep(Duration::from_millis(5));
        }

        let second = scope.spawn(stage);
        second.join().unwrap();
        first.join().unwrap();
    });

    // Each staging issues two certificates. Had they overlapped, the log would begin with `create-node`
    // twice.
    let log = fs::read_to_string(machine.root.join("log")).unwrap();
    let subcommands: Vec<&str> = log.lines().filter_map(|line| line.split(' ').nth(1)).collect();
    assert_eq!(subcommands, ["create-node", "create-client", "create-node", "create-client"]);

    // The staged set can be put into use, and neither run has left anything behind.
    machine.directory().commit(SAME_CA, NO_OLD_SET).await.unwrap();
    assert!(machine.directory().inspect(NO_CREATED_DIR).await.unwrap().leftovers.is_empty());
}

#[tokio::test]
async fn the_ca_is_archived_without_leaking_its_key() {
    let machine = Machine::new("archive");

    let archive = machine.issuer().archive(&order(&["10.0.0.5"])).await.unwrap();

    assert_eq!(archive.names().collect::<Vec<_>>(), ["ca.crt", "ca.key"]);
    assert!(!format!("{archive:?}").contains("PRIVATE KEY"));
    assert_eq!(machine.temporary_files(), Vec::<PathBuf>::new());
}

/// Lets the host issue its first certificates from an archive of the CA, and puts them into use.
async fn install_from_archive(machine: &Machine, keep_ca_key: bool) {
    let order = order(&["10.0.0.5"]);
    let archive = machine.issuer().archive(&order).await.unwrap();
    let directory = machine.directory();

    directory.stage_archive(&archive, &order, DEFAULT_OWNER, keep_ca_key).await.unwrap();
    directory.commit(SAME_CA, NO_OLD_SET).await.unwrap();
}

#[tokio::test]
async fn an_installation_from_the_archive_keeps_the_ca_key_only_on_request() {
    for keep_ca_key in [false, true] {
        let machine = Machine::new(&format!("archive {keep_ca_key}"));

        install_from_archive(&machine, keep_ca_key).await;

        assert_eq!(machine.dir().join("ca.key").exists(), keep_ca_key);
        assert!(!machine.dir().join(archive::NAME).exists());
        let look = machine.directory().inspect(NO_CREATED_DIR).await.unwrap();
        assert_eq!(look.key_faults(), Vec::<String>::new());
    }
}

#[tokio::test]
async fn a_restore_removes_every_file_of_an_installation_from_the_archive() {
    for keep_ca_key in [false, true] {
        let machine = Machine::new(&format!("undo archive {keep_ca_key}"));
        install_from_archive(&machine, keep_ca_key).await;

        machine.directory().restore(NO_OLD_SET, keep_ca_key, NO_CREATED_DIR).await.unwrap();

        assert_eq!(fs::read_dir(machine.dir()).unwrap().count(), 0);
        assert_eq!(machine.temporary_files(), Vec::<PathBuf>::new());
    }
}

/// A machine with the archive of its CA in `tmp`, as the file that `deploy.sh join` reads.
struct Upload {
    machine: Machine,
    archive: Archive,
    dir: String,
    file: PathBuf,
}

impl Upload {
    const OWNER: &str = "kaiwudb";

    async fn to(machine: Machine) -> Self {
        let archive = machine.issuer().archive(&order(&["10.0.0.5"])).await.unwrap();
        let dir = machine.root.join("tmp").display().to_string();
        put_archive(&machine.transport, &machine.host, &dir, (&archive, Self::OWNER), TAG, DEADLINE)
            .await
            .unwrap();

        let file = machine.root.join("tmp").join(archive::NAME);
        Self { machine, archive, dir, file }
    }

    /// Returns the faults of the file, or `None` if it is absent. Asserts that no temporary file is left.
    async fn faults_if_present(&self, expected_ca: &str) -> Option<String> {
        let Machine { transport, host, .. } = &self.machine;
        let found = find_archive(transport, host, &self.dir, (TAG, expected_ca), DEADLINE).await.unwrap();
        assert_eq!(found.leftovers, Vec::<String>::new());
        found.exists.then(|| found.faults.join("\n"))
    }
}

#[tokio::test]
async fn the_ca_archive_is_uploaded_intact_as_a_private_file() {
    let upload = Upload::to(Machine::new("upload")).await;

    assert_eq!(fs::metadata(&upload.file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(Archive::open(&fs::read(&upload.file).unwrap()).unwrap(), upload.archive);
    let expected_ca = &upload.archive.authority().fingerprint;
    let faults = upload.faults_if_present(expected_ca).await.expect("the archive must be present");
    assert_eq!(faults, "");
}

#[tokio::test]
async fn the_files_in_an_uploaded_archive_belong_to_the_requested_owner() {
    let upload = Upload::to(Machine::new("upload owner")).await;

    let listed = std::process::Command::new("tar").arg("-tvzf").arg(&upload.file).output().unwrap().stdout;

    let listed = String::from_utf8(listed).unwrap();
    let user_and_group = format!("{0}/{0}", Upload::OWNER);
    assert_eq!(listed.matches(&user_and_group).count(), 2, "ca.crt and ca.key: {listed}");
}

#[tokio::test]
async fn an_uploaded_archive_is_faulty_if_another_ca_is_expected() {
    let upload = Upload::to(Machine::new("upload other")).await;
    let other_fingerprint = "cd".repeat(32);

    let faults = upload.faults_if_present(&other_fingerprint).await.unwrap();

    assert!(faults.contains("different CA"), "{faults}");
}

#[tokio::test]
async fn an_unsafe_file_in_place_of_the_uploaded_archive_is_a_fault() {
    let upload = Upload::to(Machine::new("upload unsafe")).await;

    // An archive with a link, one with a path that leaves the directory, and a file that is no archive.
    for bad in [
        packed(&[("ca.crt", Kind::Symlink, b""), ("ca.key", Kind::Regular, b"x")]),
        packed(&[("../../ca.crt", Kind::Regular, b"x"), ("ca.key", Kind::Regular, b"x")]),
        b"no archive".to_vec(),
    ] {
        fs::write(&upload.file, bad).unwrap();
        let faults = upload.faults_if_present(&ca_fingerprint()).await.unwrap();
        assert!(faults.contains("only ca.crt and ca.key"), "{faults}");
    }
}

#[tokio::test]
async fn an_uploaded_archive_is_removed_even_if_it_is_damaged() {
    let upload = Upload::to(Machine::new("upload removed")).await;
    let machine = &upload.machine;
    fs::write(&upload.file, "no archive").unwrap();

    // The removal may be repeated.
    for _ in 0..2 {
        remove_archive(&machine.transport, &machine.host, &upload.dir, TAG, DEADLINE).await.unwrap();
    }

    assert_eq!(machine.temporary_files(), Vec::<PathBuf>::new());
    assert_eq!(upload.faults_if_present(&ca_fingerprint()).await, None, "the archive must be absent");
}

#[tokio::test]
async fn an_upload_to_a_missing_directory_fails() {
    let machine = Machine::new("upload nowhere");
    let archive = machine.issuer().archive(&order(&["10.0.0.5"])).await.unwrap();
    let missing_dir = machine.root.join("none").display().to_string();
    let owner = "kaiwudb";

    let result =
        put_archive(&machine.transport, &machine.host, &missing_dir, (&archive, owner), TAG, DEADLINE).await;

    assert!(result.is_err());
}

/// The path, kind and content of an entry of an archive.
type Entry<'a> = (&'a str, Kind, &'a [u8]);

/// Packs a tar from raw headers, so that it can have entries which tar tools refuse to write.
fn packed(entries: &[Entry<'_>]) -> Vec<u8> {
    let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (name, kind, content) in entries {
        let mut header = tar::Header::new_gnu();
        header.as_gnu_mut().unwrap().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(*kind);
        header.set_size(content.len() as u64);
        if kind.is_symlink() || kind.is_hard_link() {
            header.set_link_name("/etc/shadow").unwrap();
        }
        header.set_cksum();
        builder.append(&header, *content).unwrap();
    }
    builder.into_inner().unwrap().finish().unwrap()
}

/// Packs a valid `ca.crt` and `ca.key`, followed by `others`.
fn packed_with_a_ca(others: &[Entry<'_>]) -> Vec<u8> {
    let certificate = sample_file("ca.crt");
    let ca =
        [("./ca.crt", Kind::Regular, certificate.as_bytes()), ("ca.key", Kind::Regular, FAKE_KEY.as_bytes())];
    packed(&[&ca, others].concat())
}

#[test]
fn an_archive_with_one_unsafe_entry_is_refused() {
    assert!(Archive::open(&packed_with_a_ca(&[])).is_ok());

    let long = vec![b'a'; archive::FILE_MAX + 1];
    let bad: &[Entry<'_>] = &[
        ("/etc/cron.d/x", Kind::Regular, b"x"),
        ("/ca.crt", Kind::Regular, b"x"),
        ("../ca.crt", Kind::Regular, b"x"),
        ("./../../ca.crt", Kind::Regular, b"x"),
        ("sub/ca.crt", Kind::Regular, b"x"),
        ("node.crt", Kind::Symlink, b""),
        ("node.key", Kind::Link, b""),
        ("node.key", Kind::Char, b""),
        ("node.key", Kind::Block, b""),
        ("node.key", Kind::Fifo, b""),
        ("sub", Kind::Directory, b""),
        ("passwd", Kind::Regular, b"x"),
        ("client..crt", Kind::Regular, b"x"),
        ("client.a/b.crt", Kind::Regular, b"x"),
        ("client.root.crt.sh", Kind::Regular, b"x"),
        ("-rf", Kind::Regular, b"x"),
        // The archive has this name already.
        ("ca.crt", Kind::Regular, b"x"),
        ("node.crt", Kind::Regular, &long),
    ];

    for entry in bad {
        let refused = Archive::open(&packed_with_a_ca(&[*entry])).unwrap_err();
        assert!(matches!(refused, ArchiveError::Refused { .. }), "{}: {refused:?}", entry.0);
        assert!(!refused.to_string().contains('\n'), "the message must be one line");
    }
}

#[test]
fn an_archive_with_an_incomplete_or_invalid_ca_is_rejected() {
    let pem = sample_file("ca.crt");
    let certificate = ("./ca.crt", Kind::Regular, pem.as_bytes());
    let invalid_certificate = ("ca.crt", Kind::Regular, b"-----BEGIN CERTIFICATE-----".as_slice());
    let key = ("ca.key", Kind::Regular, FAKE_KEY.as_bytes());

    assert_eq!(Archive::open(&packed(&[certificate])), Err(ArchiveError::Missing("ca.key")));
    assert_eq!(Archive::open(&packed(&[key])), Err(ArchiveError::Missing("ca.crt")));
    assert!(matches!(Archive::open(&packed(&[key, invalid_certificate])), Err(ArchiveError::Authority(_))));
}

#[test]
fn a_file_that_is_not_a_complete_tar_gz_is_rejected() {
    let whole = packed_with_a_ca(&[]);
    let truncated = &whole[..whole.len() / 2];
    let zip_header = b"PK\x03\x04";
    let pem = sample_file("ca.crt");
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(&[0; 4096]).unwrap();
    let compressed_zeros = gzip.finish().unwrap();

    for bytes in [truncated, b"", zip_header, pem.as_bytes(), &compressed_zeros] {
        assert!(Archive::open(bytes).is_err());
    }
}

/// The entry `./` is skipped whatever its size, so only the limit on the whole archive can reject it.
#[test]
fn a_small_archive_that_unpacks_to_64_mib_is_rejected() {
    const MIB: usize = 1 << 20;
    let padded_with_zeros = |size| packed_with_a_ca(&[("./", Kind::Directory, &vec![0; size])]);

    assert!(Archive::open(&padded_with_zeros(MIB)).is_ok());
    assert!(matches!(Archive::open(&padded_with_zeros(64 * MIB)), Err(ArchiveError::Unreadable(_))));
}

#[test]
fn an_archive_with_more_than_64_files_is_rejected() {
    let names: Vec<String> = (1..=65).map(|n| format!("client.u{n}.crt")).collect();
    let files: Vec<Entry<'_>> =
        names.iter().map(|name| (name.as_str(), Kind::Regular, b"x".as_slice())).collect();

    assert_eq!(Archive::open(&packed(&files)), Err(ArchiveError::TooLarge));
}

#[test]
fn the_installers_full_archive_is_read_and_repacked_with_only_the_ca() {
    use tar::EntryType as Kind;
    let ca = sample_file("ca.crt");
    let node = sample_file("node.crt");
    // As an installer from V3.1.0 packs it.
    let full = packed(&[
        ("./", Kind::Directory, b""),
        ("./ca.crt", Kind::Regular, ca.as_bytes()),
        ("./ca.key", Kind::Regular, FAKE_KEY.as_bytes()),
        ("./node.crt", Kind::Regular, node.as_bytes()),
        ("./node.key", Kind::Regular, FAKE_KEY.as_bytes()),
        ("./client.root.crt", Kind::Regular, b"x"),
        ("./sm4.key", Kind::Regular, &[0, 255, 1]),
    ]);

    let archive = Archive::open(&full).unwrap();
    assert_eq!(archive.authority().fingerprint, ca_fingerprint());
    assert_eq!(archive.file("sm4.key"), Some([0, 255, 1].as_slice()));

    // The repacked archive has only the two files that deploy.sh and create-node accept.
    let repacked = Archive::open(&archive.pack().unwrap()).unwrap();
    assert_eq!(repacked, Archive::of_authority(&ca, FAKE_KEY).unwrap());
}

#[test]
fn an_archive_cannot_be_made_without_a_private_key() {
    assert!(Archive::of_authority(&sample_file("node.crt"), "no key").is_err());
}

#[test]
fn the_names_for_a_node_certificate_are_normalised() {
    let wanted = ["n5.example.com", "[::1]", "0.0.0.0", "::", "", "10.0.0.5"].map(str::to_owned);
    let extra = ["0.0.0.0".to_owned()];

    let names = node_names(wanted, &extra);

    // Wildcard addresses are dropped, unless they are given as extra names. Loopback names are added.
    assert_eq!(names, ["n5.example.com", "::1", "10.0.0.5", "127.0.0.1", "localhost", "0.0.0.0"]);
}

#[test]
fn near_the_end_of_the_ca_a_lifetime_is_shortened_to_end_an_hour_before_it() {
    let ca = Certificate::from_pem(&sample_file("ca.crt")).unwrap();
    assert_eq!(shortened_lifetime(&ca, ca.not_before), None, "a new CA allows the default lifetime");

    let late = ca.not_after - jiff::SignedDuration::from_hours(100);
    assert_eq!(shortened_lifetime(&ca, late).as_deref(), Some("99h"));
}

#[test]
fn a_certificate_in_its_last_30_days_is_accepted_only_if_its_ca_expires_with_it() {
    let days = |count: i64| jiff::SignedDuration::from_hours(24 * count);
    let node = Certificate::from_pem(&sample_file("node.crt")).unwrap();
    let mut ca = Certificate::from_pem(&sample_file("ca.crt")).unwrap();
    let ten_days_before_expiry = node.not_after - days(10);
    let day_after_expiry = node.not_after + days(1);

    // The CA could issue a certificate that lasts longer, so ten days are too few.
    ca.not_after = node.not_after + days(100);
    assert!(expires_too_soon(&node, Some(&ca), ten_days_before_expiry));

    // The CA ends an hour after the certificate, which is therefore accepted until it expires.
    ca.not_after = node.not_after + jiff::SignedDuration::from_hours(1);
    assert!(!expires_too_soon(&node, Some(&ca), ten_days_before_expiry));
    assert!(expires_too_soon(&node, Some(&ca), day_after_expiry));
}
