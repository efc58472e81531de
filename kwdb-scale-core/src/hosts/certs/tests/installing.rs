//! Tests of staging, committing and restoring the certificates of a host.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use super::{
    DEFAULT_OWNER, DROP_OLD_CA_KEY, HAS_OLD_SET, Machine, NO_CREATED_DIR, NO_OLD_SET, SAME_CA,
    WITHOUT_CA_KEY, ca_fingerprint, order,
};
use crate::host_facts::x509::Certificate;
use crate::hosts::certs::CertificateIssuer as _;
use crate::ports::CertificateState;
use crate::testing::property::sweep;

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
#[ignore = "slow"]
async fn a_restore_waits_for_a_recent_run_in_another_container() {
    let machine = Machine::new("unseen");
    machine.install_old_set();
    let rest_of_the_minute = Duration::from_secs(3);
    let begun = std::time::Instant::now();
    leave_staging_of_another_container(&machine, Duration::from_secs(60) - rest_of_the_minute);

    machine.directory().restore(HAS_OLD_SET, WITHOUT_CA_KEY, NO_CREATED_DIR).await.unwrap();
    let waited = begun.elapsed();

    // The bound is loose, because some `find` programs count whole seconds.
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
#[ignore = "slow"]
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
#[ignore = "slow"]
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
    for point in sweep(FirstInstallation::EVERY_POINT) {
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
    for point in sweep(FirstInstallation::EVERY_POINT) {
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
    for point in sweep(FirstInstallation::EVERY_POINT) {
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
#[ignore = "slow"]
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
