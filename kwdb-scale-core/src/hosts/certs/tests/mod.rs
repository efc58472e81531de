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

#[tokio::test]
async fn certificates_are_installed_and_restored() {
    for has_old_set in [false, true] {
        let machine = Machine::new(&format!("install {has_old_set}"));
        if has_old_set {
            machine.install_old_set();
        }
        let set = machine.issuer().issue(&order(&["10.0.0.5"])).await.unwrap();
        let directory = machine.directory();

        let ca = directory.stage(&set, DEFAULT_OWNER).await.unwrap().ca;
        assert_eq!(Certificate::from_pem(&ca).unwrap().fingerprint, ca_fingerprint());
        assert_eq!(directory.inspect(NO_CREATED_DIR).await.unwrap().leftovers.len(), 1, "the staged set");

        // The old set is from another CA, whose key must go with it.
        let drop_ca_key = has_old_set;
        let had_no_certificates = !has_old_set;
        directory.commit(drop_ca_key, had_no_certificates).await.unwrap();
        machine.assert_has_new_set();
        let look = directory.inspect(NO_CREATED_DIR).await.unwrap();
        assert_eq!(look.key_faults(), Vec::<String>::new());
        assert!(look.leftovers.is_empty() && look.has("node.crt"));

        if has_old_set {
            assert_eq!(look.state, CertificateState::Installed);
            // The old set is kept in a backup directory that only its owner can read.
            assert_eq!(fs::metadata(machine.beside("old")).unwrap().permissions().mode() & 0o777, 0o700);
            assert_eq!(fs::read_to_string(machine.beside("old").join("ca.key")).unwrap(), "old ca.key");
        } else {
            // `Untouched` means that no old set was replaced.
            assert_eq!(look.state, CertificateState::Untouched);
            assert_eq!(fs::metadata(machine.dir()).unwrap().permissions().mode() & 0o777, 0o700);
            assert!(!machine.beside("old").exists());
        }

        // Installing again is harmless, and keeps the backup of the oldest set.
        directory.stage(&set, DEFAULT_OWNER).await.unwrap();
        directory.commit(SAME_CA, had_no_certificates).await.unwrap();
        machine.assert_has_new_set();

        // A restore may be repeated.
        for _ in 0..2 {
            directory.restore(had_no_certificates, WITHOUT_CA_KEY, NO_CREATED_DIR).await.unwrap();
            if has_old_set {
                machine.assert_has_old_set()
            } else {
                assert!(!directory.inspect(NO_CREATED_DIR).await.unwrap().has("node.crt"))
            }
        }
    }
}

/// A busy data disk must not delay an installation, if `sync` supports `-f`.
#[tokio::test]
async fn only_the_file_system_of_the_certificates_is_flushed() {
    let mut machine = Machine::new("flush");
    let bin = machine.root.join("bin");
    fs::create_dir(&bin).unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    machine.host.env.insert("PATH".to_owned(), path);

    // A commit flushes twice. A fake `sync` logs `-f`, or `all` if it has no argument. Only if it rejects
    // `-f` are all file systems flushed.
    let accepts_f = ("true", "-f -f");
    let rejects_f = ("false", "-f all -f all");
    for (supports_f, expected) in [accepts_f, rejects_f] {
        let fake_sync = format!(
            r#"#!/bin/sh
echo "${{1:-all}}" >>"$0.log"
[ $# = 0 ] || {supports_f}
"#
        );
        crate::testing::programs::write_program(&bin.join("sync"), &fake_sync).unwrap();

        let set = machine.issuer().issue(&order(&["10.0.0.5"])).await.unwrap();
        machine.directory().stage(&set, DEFAULT_OWNER).await.unwrap();
        machine.directory().commit(SAME_CA, NO_OLD_SET).await.unwrap();

        machine.assert_has_new_set();
        let log = fs::read_to_string(bin.join("sync.log")).unwrap();
        assert_eq!(log.split_whitespace().collect::<Vec<_>>().join(" "), expected);
        fs::remove_file(bin.join("sync.log")).unwrap();
    }
}

/// The certificate script writes its process id to the file `pid`, and a second script waits for that
/// process. A process in another container cannot be seen, so the wait then ends when the file is a minute
/// old.
#[tokio::test]
async fn a_run_in_another_pid_namespace_is_awaited_for_a_minute() {
    let machine = Machine::new("unseen");
    machine.install_old_set();
    let directory = machine.directory();
    let new = machine.beside("new");
    // Creates the directory for new certificates, as a script in another container did `age` seconds ago.
    let leave_staging_of_age = |age: u64| {
        fs::create_dir(&new).unwrap();
        let pid_and_namespace = "1 pid:[4026539999]\n";
        fs::write(new.join("pid"), pid_and_namespace).unwrap();
        let written = std::time::SystemTime::now() - Duration::from_secs(age);
        fs::File::options().write(true).open(new.join("pid")).unwrap().set_modified(written).unwrap();
    };

    let minute = 60;
    let seconds_to_wait = 3;
    let recent = minute - seconds_to_wait;
    let expired = minute + 30;
    for age in [recent, expired] {
        leave_staging_of_age(age);

        let begun = std::time::Instant::now();
        directory.restore(HAS_OLD_SET, WITHOUT_CA_KEY, NO_CREATED_DIR).await.unwrap();

        // Only the wait for the recent run is asserted, because the script itself may be slow.
        if age == recent {
            let waited = begun.elapsed();
            let half_of_the_wait = Duration::from_secs(seconds_to_wait) / 2;
            assert!(waited > half_of_the_wait, "{age} s old: {waited:?}");
        }
        assert!(!new.exists());
        machine.assert_has_old_set();
    }
}

/// An installation writes the new certificates to a directory beside the real one (stages them), and then
/// moves them into place (commits). The test imitates a crash at four points by moving the files itself. The
/// next run must leave all the old certificates or all the new ones.
#[tokio::test]
async fn an_interrupted_installation_ends_with_the_old_or_the_new_certificates() {
    for interrupted_at in ["staged", "commit begun", "backup moved", "half moved"] {
        for restores in [false, true] {
            let machine = Machine::new(&format!("{interrupted_at} {restores}"));
            machine.install_old_set();
            let set = machine.issuer().issue(&order(&["10.0.0.5"])).await.unwrap();
            let directory = machine.directory();
            directory.stage(&set, DEFAULT_OWNER).await.unwrap();

            let new = machine.beside("new");
            if interrupted_at != "staged" {
                // A commit copies the old set to `old`, notes in `drop` that the old CA key must go, and
                // renames `owner` to `commit`. Then it moves the backup aside, and the new files into place.
                fs::create_dir(new.join("old")).unwrap();
                for file in ["ca.crt", "ca.key", "node.crt", "node.key"] {
                    fs::copy(machine.dir().join(file), new.join("old").join(file)).unwrap();
                }
                fs::write(new.join("drop"), "").unwrap();
                fs::rename(new.join("owner"), new.join("commit")).unwrap();
            }
            if interrupted_at == "backup moved" || interrupted_at == "half moved" {
                fs::rename(new.join("old"), machine.beside("old")).unwrap();
            }
            if interrupted_at == "half moved" {
                fs::rename(new.join("ca.crt"), machine.dir().join("ca.crt")).unwrap();
                fs::rename(new.join("node.crt"), machine.dir().join("node.crt")).unwrap();
            }

            let look = directory.inspect(NO_CREATED_DIR).await.unwrap();
            let is_half_done = interrupted_at != "staged";
            assert_eq!(look.state == CertificateState::Half, is_half_done, "{interrupted_at}");
            assert!(!look.leftovers.is_empty(), "{interrupted_at}");

            if restores {
                directory.restore(HAS_OLD_SET, WITHOUT_CA_KEY, NO_CREATED_DIR).await.unwrap();
                machine.assert_has_old_set();
            } else {
                // Cleaning completes a commit that has begun, and discards a set that was only staged.
                directory.clean().await.unwrap();
                if is_half_done { machine.assert_has_new_set() } else { machine.assert_has_old_set() }
            }
            assert!(
                directory.inspect(NO_CREATED_DIR).await.unwrap().leftovers.is_empty(),
                "{interrupted_at}"
            );
        }
    }
}

/// After an interruption at any point, a restore removes the directories that the installation created,
/// unless they have other files.
#[tokio::test]
async fn a_restore_removes_only_the_directories_that_the_installation_created() {
    for interrupted_at in ["staged", "commit begun", "half moved", "done", "half undone"] {
        // Before the installation there is nothing, only the parent `etc`, or the certificate directory
        // itself.
        for before in ["nothing", "parent", "directory"] {
            let machine = Machine::new(&format!("made {interrupted_at} {before}"));
            let etc = machine.root.join("etc");
            match before {
                "parent" => fs::create_dir(&etc).unwrap(),
                "directory" => fs::create_dir_all(machine.dir()).unwrap(),
                _ => {}
            }

            let directory = machine.directory();
            // The topmost directory that is missing now is the one that the installation creates.
            let created = directory.inspect(NO_CREATED_DIR).await.unwrap().missing;
            let topmost = match before {
                "nothing" => Some(&etc),
                "parent" => Some(&machine.dir()),
                _ => None,
            };
            assert_eq!(created, topmost.map(|path| path.display().to_string()), "{before}");
            let created = created.as_deref();

            let set = machine.issuer().issue(&order(&["10.0.0.5"])).await.unwrap();
            directory.stage(&set, DEFAULT_OWNER).await.unwrap();
            let new = machine.beside("new");
            match interrupted_at {
                "staged" => {}
                "done" => directory.commit(SAME_CA, NO_OLD_SET).await.unwrap(),
                // A commit renames the staged file `owner` to `commit`, and then moves the certificates into
                // place.
                _ => fs::rename(new.join("owner"), new.join("commit")).unwrap(),
            }
            if interrupted_at == "half moved" {
                let _ = fs::create_dir(machine.dir());
                fs::rename(new.join("ca.crt"), machine.dir().join("ca.crt")).unwrap();
            }
            // An interrupted restore has removed the files, but not all the directories that were created.
            if interrupted_at == "half undone" {
                let _ = fs::create_dir(machine.dir());
                directory.restore(NO_OLD_SET, WITHOUT_CA_KEY, NO_CREATED_DIR).await.unwrap();
                assert_eq!(fs::read_dir(machine.dir()).unwrap().count(), 0);
                if created.is_some() && before == "nothing" {
                    let _ = fs::remove_dir(machine.dir());
                }

                // The empty directory is reported as a leftover, or no later run would remove it.
                let left = directory.inspect(created).await.unwrap().leftovers;
                assert_eq!(left.len(), usize::from(created.is_some()), "{left:?}");
            }

            let etc_existed = before != "nothing";
            let directory_existed = before == "directory";
            // A restore may be repeated.
            for _ in 0..2 {
                directory.restore(NO_OLD_SET, WITHOUT_CA_KEY, created).await.unwrap();
                assert_eq!(etc.exists(), etc_existed, "{interrupted_at} {before}");
                assert_eq!(machine.dir().exists(), directory_existed, "{interrupted_at} {before}");
            }
            assert_eq!(
                directory.inspect(created).await.unwrap().leftovers,
                Vec::<String>::new(),
                "{interrupted_at} {before}"
            );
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

    // The fake kwbase of the first staging removes this file, and then sleeps for 2 s.
    let slow = machine.root.join("slow");
    fs::write(&slow, "").unwrap();

    std::thread::scope(|scope| {
        let stage = || {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime
                .block_on(machine.directory().stage_archive(&archive, &order, DEFAULT_OWNER, WITHOUT_CA_KEY))
                .unwrap();
        };
        let first = scope.spawn(stage);
        while slow.exists() {
            std::thread::sleep(Duration::from_millis(5));
        }

        // Starts while the first run is in progress.
        scope.spawn(stage).join().unwrap();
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

/// Tests both uses of an archive with the CA's certificate and key. First a host issues its certificates from
/// it (`stage_archive`) and puts them into use (`commit`). Then it is uploaded as a file for `deploy.sh
/// join`.
#[tokio::test]
async fn the_ca_archive_is_created_staged_uploaded_and_removed() {
    for keep_ca_key in [false, true] {
        let machine = Machine::new(&format!("archive {keep_ca_key}"));
        let order = order(&["10.0.0.5"]);
        let archive = machine.issuer().archive(&order).await.unwrap();
        assert_eq!(archive.names().collect::<Vec<_>>(), ["ca.crt", "ca.key"]);
        assert!(!format!("{archive:?}").contains("PRIVATE KEY"));
        assert_eq!(machine.temporary_files(), Vec::<PathBuf>::new());

        let directory = machine.directory();
        directory.stage_archive(&archive, &order, DEFAULT_OWNER, keep_ca_key).await.unwrap();
        directory.commit(SAME_CA, NO_OLD_SET).await.unwrap();
        assert_eq!(machine.dir().join("ca.key").exists(), keep_ca_key);
        assert!(!machine.dir().join(archive::NAME).exists());
        assert_eq!(directory.inspect(NO_CREATED_DIR).await.unwrap().key_faults(), Vec::<String>::new());

        // The host had no certificates before, so an undo leaves none.
        directory.restore(NO_OLD_SET, keep_ca_key, NO_CREATED_DIR).await.unwrap();
        assert_eq!(fs::read_dir(machine.dir()).unwrap().count(), 0);

        // Upload the archive as the file that `deploy.sh join` reads.
        let dir = machine.root.join("tmp").display().to_string();
        let owner = "kaiwudb";
        let upload_to = async |dir: &str| {
            put_archive(&machine.transport, &machine.host, dir, (&archive, owner), TAG, DEADLINE).await
        };
        upload_to(&dir).await.unwrap();
        let file = machine.root.join("tmp").join(archive::NAME);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(Archive::open(&fs::read(&file).unwrap()).unwrap(), archive);

        // Returns whether the host has the archive, and its faults. Asserts that no temporary file is left.
        let inspect_archive = async |dir: &str, authority: &str| {
            let found =
                find_archive(&machine.transport, &machine.host, dir, (TAG, authority), DEADLINE).await;
            let found = found.unwrap();
            assert_eq!(found.leftovers, Vec::<String>::new());
            (found.exists, found.faults.join("\n"))
        };
        let (exists, faults) = inspect_archive(&dir, &archive.authority().fingerprint).await;
        assert!(exists && faults.is_empty(), "{faults}");

        let other_fingerprint = "cd".repeat(32);
        let (exists, faults) = inspect_archive(&dir, &other_fingerprint).await;
        assert!(exists && faults.contains("different CA"), "{faults}");

        // Both files in the archive belong to `owner`, which tar lists as user/group.
        let listed = std::process::Command::new("tar").arg("-tvzf").arg(&file).output().unwrap().stdout;
        let listed = String::from_utf8(listed).unwrap();
        assert_eq!(listed.matches("kaiwudb/kaiwudb").count(), 2, "{listed}");

        // An archive with a link, one with a path that leaves the directory, and a file that is no archive.
        for bad in [
            packed(&[("ca.crt", tar::EntryType::Symlink, b""), ("ca.key", tar::EntryType::Regular, b"x")]),
            packed(&[
                ("../../ca.crt", tar::EntryType::Regular, b"x"),
                ("ca.key", tar::EntryType::Regular, b"x"),
            ]),
            b"no archive".to_vec(),
        ] {
            fs::write(&file, bad).unwrap();
            let (exists, faults) = inspect_archive(&dir, &archive.authority().fingerprint).await;
            assert!(exists && faults.contains("only ca.crt and ca.key"), "{faults}");
        }

        // The removal may be repeated.
        for _ in 0..2 {
            remove_archive(&machine.transport, &machine.host, &dir, TAG, DEADLINE).await.unwrap();
        }
        assert_eq!(machine.temporary_files(), Vec::<PathBuf>::new());
        let (exists, _) = inspect_archive(&dir, &archive.authority().fingerprint).await;
        assert!(!exists);

        // An upload does not create its directory.
        let missing_dir = machine.root.join("none").display().to_string();
        assert!(upload_to(&missing_dir).await.is_err());
    }
}

/// Packs a tar from raw headers, so that it can have entries which tar tools refuse to write.
fn packed(entries: &[(&str, tar::EntryType, &[u8])]) -> Vec<u8> {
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

#[test]
fn archives_with_unsafe_entries_or_sizes_are_rejected() {
    use tar::EntryType as Kind;

    let ca = sample_file("ca.crt");
    let good: [(&str, Kind, &[u8]); 2] =
        [("./ca.crt", Kind::Regular, ca.as_bytes()), ("ca.key", Kind::Regular, FAKE_KEY.as_bytes())];
    assert!(Archive::open(&packed(&good)).is_ok());

    let long = vec![b'a'; archive::FILE_MAX + 1];
    let bad: &[(&str, Kind, &[u8])] = &[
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
        // This repeats a name of the good entries.
        ("ca.crt", Kind::Regular, b"x"),
        ("node.crt", Kind::Regular, &long),
    ];
    // One such entry among good ones refuses the whole archive.
    for entry in bad {
        let refused = Archive::open(&packed(&[good[0], good[1], *entry])).unwrap_err();
        assert!(matches!(refused, ArchiveError::Refused { .. }), "{}: {refused:?}", entry.0);
        assert!(!refused.to_string().contains('\n'), "the message must be one line");
    }

    // The CA is incomplete or invalid.
    for (what, entries) in [("no key", &good[..1]), ("no certificate", &good[1..])] {
        assert!(matches!(Archive::open(&packed(entries)), Err(ArchiveError::Missing(_))), "{what}");
    }
    let invalid_ca = [good[1], ("ca.crt", Kind::Regular, b"-----BEGIN CERTIFICATE-----".as_slice())];
    assert!(matches!(Archive::open(&packed(&invalid_ca)), Err(ArchiveError::Authority(_))));

    // These are not complete tar.gz files.
    let whole = packed(&good);
    let truncated = &whole[..whole.len() / 2];
    let zip_header = b"PK\x03\x04";
    for bytes in [truncated, b"", zip_header, ca.as_bytes()] {
        assert!(Archive::open(bytes).is_err());
    }

    // A small file that unpacks to 64 MiB.
    let mebibyte = 1 << 20;
    let mut bomb = GzEncoder::new(Vec::new(), Compression::best());
    for _ in 0..64 {
        bomb.write_all(&vec![0; mebibyte]).unwrap();
    }
    assert!(Archive::open(&bomb.finish().unwrap()).is_err());

    let most_files_allowed = 64;
    let too_many = most_files_allowed + 6;
    let names: Vec<String> = (0..too_many).map(|n| format!("client.u{n}.crt")).collect();
    let many: Vec<(&str, Kind, &[u8])> =
        names.iter().map(|n| (n.as_str(), Kind::Regular, b"x".as_slice())).collect();
    assert_eq!(Archive::open(&packed(&many)).unwrap_err(), ArchiveError::TooLarge);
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

    // An archive cannot be made without a private key.
    assert!(Archive::of_authority(&node, "no key").is_err());
}

#[test]
fn node_names_are_normalised_and_lifetimes_end_before_the_ca() {
    let wanted = ["n5.example.com", "[::1]", "0.0.0.0", "::", "", "10.0.0.5"].map(str::to_owned);
    let extra = ["0.0.0.0".to_owned()];
    let names = node_names(wanted, &extra);
    // Wildcard addresses are dropped, unless they are given as extra names. Loopback names are added.
    assert_eq!(names, ["n5.example.com", "::1", "10.0.0.5", "127.0.0.1", "localhost", "0.0.0.0"]);

    // The lifetime is shortened only near the end of the CA, to end an hour before it.
    let ca = Certificate::from_pem(&sample_file("ca.crt")).unwrap();
    assert_eq!(shortened_lifetime(&ca, ca.not_before), None);
    let late = ca.not_after - jiff::SignedDuration::from_hours(100);
    assert_eq!(shortened_lifetime(&ca, late).as_deref(), Some("99h"));
}

/// "Soon" is within 30 days.
#[test]
fn a_certificate_may_expire_soon_only_together_with_its_ca() {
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
