//! Clears the data that a removed node left on a host.
//!
//! `unused.sh` first asks the machine's kernel if a process uses one of the directories. Then `clear.sh` runs
//! where the directories are. It checks all of them before it changes any, and refuses a mount point below
//! one: that cannot be deleted, and a move would carry it along.
//!
//! The scripts are constants. `clear.sh` gets three arguments for each directory: its path, its destination
//! (empty to delete it), and the SHA-256 of the sorted names that it may hold.
//!
//! The reply has NUL-terminated items: `C` with what was done, `F` with the reason for a failure, and `E` at
//! the end.

use super::search;
use crate::hosts::command::{CommandLine, HostError, KwbaseHost};
use crate::hosts::probe::{MOUNTS, SEES_ALL, users};
use crate::hosts::reply::Reply;
use crate::plan::OldDirectory;
use crate::ports::{CommandOutput, PortError, PortErrorKind};

const REPLY_FUNCTIONS: &str = include_str!("say.sh");

/// Arguments: the [places](users::places) of the directories, and the command line of the other script.
const CHECK_UNUSED_SCRIPT: &str = include_str!("unused.sh");

const SCRIPT: &str = include_str!("clear.sh");

/// Returns the command that clears the directories.
///
/// # Errors
/// A directory is not among the host's configured data directories.
pub(super) fn command(host: &KwbaseHost, directories: &[OldDirectory]) -> Result<CommandLine, HostError> {
    // The first script runs on the machine, and checks that no process uses the data.
    let mut argv: Vec<String> =
        script_argv([SEES_ALL, users::USERS, REPLY_FUNCTIONS, CHECK_UNUSED_SCRIPT].concat()).into();
    // If one directory is in use, none is cleared.
    argv.push(users::places(&host.prefix(), host.data_directories()));

    // It then runs the remaining arguments: the script that clears, where the node's paths are valid.
    argv.extend(host.prefix());
    argv.extend(script_argv([REPLY_FUNCTIONS, MOUNTS, SCRIPT].concat()));
    for directory in directories {
        if !host.data_directories().contains(&directory.path.as_str()) {
            return Err(HostError {
                host: host.name.clone(),
                field: "stores".to_owned(),
                reason: format!("{} is not one of them, so it is not cleared", directory.path.escape_debug()),
                cure: "clear only what belongs to the node".to_owned(),
            });
        }
        // Each directory has its path, where to move it (empty to delete its content), and the digest of the
        // entries that the operator has consented to.
        argv.push(directory.path.trim_end_matches('/').to_owned());
        argv.push(directory.aside.clone().unwrap_or_default());
        argv.push(directory.digest());
    }

    Ok(host.on_machine("clear", argv))
}

/// Returns the command that runs a script under the name by which a resumed operation finds it.
fn script_argv(script: String) -> [String; 4] {
    ["sh".to_owned(), "-c".to_owned(), script, search::CLEAR.to_owned()]
}

/// Parses the output of the script that clears old data, and returns what it has moved or deleted, in one
/// line. An error also lists what was changed before the failure.
pub(super) fn read_summary(host: &KwbaseHost, output: &CommandOutput) -> Result<String, PortError> {
    const CHANGE: char = 'C';
    const FAILURE: char = 'F';

    let reply = Reply::read(&output.stdout);
    let done: Vec<&str> = reply.all(CHANGE).collect();
    let before = if done.is_empty() { String::new() } else { format!(" (before that {})", done.join(", ")) };
    let last_error = output.stderr.trim().lines().last().unwrap_or_default();

    if let Some(why) = reply.first(FAILURE) {
        let detail = if last_error.is_empty() { String::new() } else { format!(": {last_error}") };
        let message = format!("host {}: {}{detail}{before}", host.name, why.escape_debug());
        return Err(PortError::new(PortErrorKind::CommandFailed, message));
    }
    if !reply.is_complete() || !output.end.success() {
        let message = format!(
            "host {} did not confirm that it cleared the data ({}: {last_error}){before}",
            host.name, output.end
        );
        return Err(PortError::new(PortErrorKind::Other, message));
    }

    Ok(if done.is_empty() { "nothing was left to clear".to_owned() } else { done.join(", ") })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::Path;
    use std::process::{Command, Output};

    use super::*;
    use crate::hosts::kwbase::{Security, StoreSpec};
    use crate::plan::OldEntry;
    use crate::ports::CommandEnd;
    use crate::testing::shellcheck;
    use crate::topology::HostName;

    const STORE_MODE: u32 = 0o750;

    fn host(stores: &[&Path]) -> KwbaseHost {
        let mut host = KwbaseHost::new(HostName::new("n5"), Security::Insecure);
        host.stores = stores.iter().map(|s| StoreSpec::new(s.display().to_string())).collect();
        host
    }

    /// Returns the consent to clear what `path` holds now: to move it to `aside`, or else to delete it.
    fn old_directory(path: &Path, aside: Option<&Path>) -> OldDirectory {
        let text = |p: &Path| p.display().to_string();
        let listed = fs::read_dir(path).into_iter().flatten();
        let entry = |e: std::io::Result<fs::DirEntry>| OldEntry {
            name: e.unwrap().file_name().into_string().unwrap(),
            foreign: false,
        };
        OldDirectory { path: text(path), aside: aside.map(text), entries: listed.map(entry).collect() }
    }

    fn to_delete(path: &Path) -> OldDirectory {
        old_directory(path, None)
    }

    fn to_move(path: &Path, aside: &Path) -> OldDirectory {
        old_directory(path, Some(aside))
    }

    fn clear(host: &KwbaseHost, directories: &[OldDirectory]) -> Result<String, String> {
        let line = command(host, directories).unwrap();
        let output = Command::new(&line.argv()[0]).args(&line.argv()[1..]).output().unwrap();
        read_summary(host, &to_command_output(output)).map_err(|e| e.to_string())
    }

    fn to_command_output(output: Output) -> CommandOutput {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        CommandOutput {
            end: CommandEnd::Exit(output.status.code().unwrap()),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
            truncated: false,
        }
    }

    /// Like `clear`, but first runs the shell command `before` in a new mount namespace. `None` if no
    /// namespace can be created.
    fn clear_after_mounting(
        before: &str,
        host: &KwbaseHost,
        directories: &[OldDirectory],
    ) -> Option<Result<String, String>> {
        let line = command(host, directories).unwrap();
        let shell = ["-rm", "sh", "-ec", &format!("{before}; \"$@\""), "sh"];
        let can = Command::new("unshare").args(["-rm", "mount", "-t", "tmpfs", "none", "/mnt"]).output();
        if !can.is_ok_and(|o| o.status.success()) {
            assert!(
                std::env::var_os("CI").is_none(),
                "there is no unshare, or it may not make a mount namespace"
            );
            println!("not run: no mount namespace can be made");
            return None;
        }
        let output = Command::new("unshare").args(shell).args(line.argv()).output().unwrap();
        Some(read_summary(host, &to_command_output(output)).map_err(|e| e.to_string()))
    }

    fn create_store(dir: &Path, name: &str) -> std::path::PathBuf {
        let store = dir.join(name);
        fs::create_dir_all(store.join("logs")).unwrap();
        fs::write(store.join("kwbase.start_mode"), "start").unwrap();
        fs::set_permissions(&store, fs::Permissions::from_mode(STORE_MODE)).unwrap();
        store
    }

    fn has_store_data(dir: &Path) -> bool {
        dir.join("kwbase.start_mode").is_file()
    }

    fn entry_count(dir: &Path) -> usize {
        fs::read_dir(dir).unwrap().count()
    }

    /// A shell would expand this name if it were not passed as an argument.
    const NAME_THAT_WOULD_TOUCH_CANARY: &str = "a $(touch canary) '\"--x*;";

    /// The operator consents to clearing a directory as it is then: the consent lists its entries.
    #[test]
    #[ignore = "needs root"]
    fn a_store_is_moved_and_an_empty_one_takes_its_place() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();

        let a = create_store(&dir, NAME_THAT_WOULD_TOUCH_CANARY);
        let aside = dir.join("a.node-5");
        let consent = [to_move(&a, &aside)];

        let report = clear(&host(&[&a]), &consent).unwrap();

        assert!(report.contains("was moved to"), "{report}");
        assert!(has_store_data(&aside));
        assert_eq!(entry_count(&a), 0);
        assert_eq!(fs::metadata(&a).unwrap().permissions().mode() & 0o777, STORE_MODE, "as the old store");
        assert!(!Path::new("canary").exists() && !dir.join("canary").exists());
    }

    #[test]
    #[ignore = "needs root"]
    fn a_repeated_move_keeps_the_data_that_was_moved_first() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let a = create_store(&dir, NAME_THAT_WOULD_TOUCH_CANARY);
        let aside = dir.join("a.node-5");
        let consent = [to_move(&a, &aside)];
        clear(&host(&[&a]), &consent).unwrap();

        assert_a_second_move_overwrites_nothing(&a, &consent);
        assert_a_move_recovers_from_a_crash_before_mkdir(&a, &aside, &consent);
    }

    fn assert_a_second_move_overwrites_nothing(store: &Path, consent: &[OldDirectory]) {
        fs::write(store.join("CURRENT"), "x").unwrap();

        let error = clear(&host(&[store]), consent).unwrap_err();

        assert!(error.contains("is there already"), "{error}");
        assert!(store.join("CURRENT").is_file());
    }

    fn assert_a_move_recovers_from_a_crash_before_mkdir(
        store: &Path,
        aside: &Path,
        consent: &[OldDirectory],
    ) {
        fs::remove_dir_all(store).unwrap();

        clear(&host(&[store]), consent).unwrap();

        assert!(store.is_dir() && has_store_data(aside));
    }

    #[test]
    #[ignore = "needs root"]
    fn deleting_empties_the_store_and_keeps_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let a = create_store(&dir, "a");
        let b = create_store(&dir, "b");
        let other = create_store(&dir, "other");
        std::os::unix::fs::symlink(&other, a.join("link")).unwrap();

        clear(&host(&[&a, &b]), &[to_delete(&a), to_delete(&b)]).unwrap();

        assert_eq!(entry_count(&a), 0);
        assert_eq!(entry_count(&b), 0);
        assert!(has_store_data(&other), "a link is deleted, not what it leads to");

        // Deleting may be repeated.
        let summary = clear(&host(&[&a]), &[to_delete(&a)]).unwrap();
        assert_eq!(summary, format!("what was in {} is deleted", a.display()));
    }

    #[test]
    #[ignore = "needs root"]
    fn lost_and_found_is_not_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let name_like_a_glob = "a [*]";
        let a = create_store(&dir.path().canonicalize().unwrap(), name_like_a_glob);
        fs::create_dir_all(a.join("logs/lost+found/deep")).unwrap();
        let consent = [to_delete(&a)];

        // A consent lists the store's entries, except the file system's own lost+found. So that comes last.
        fs::create_dir_all(a.join("lost+found/#12")).unwrap();
        fs::write(a.join("lost+found/#13"), "recovered").unwrap();

        clear(&host(&[&a]), &consent).unwrap();

        assert_eq!(entry_count(&a), 1, "only the lost+found at the top stays, not the one in logs");
        assert_eq!(entry_count(&a.join("lost+found")), 2, "#12 and #13 stay");
    }

    #[test]
    #[ignore = "needs root"]
    fn nothing_is_cleared_if_one_path_is_unsafe() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let a = create_store(&dir, "a");
        let b = create_store(&dir, "b");

        let link = dir.join("link");
        std::os::unix::fs::symlink(&b, &link).unwrap();

        // This path is no link itself, but reaches `b` through one.
        fs::create_dir(dir.join("sub")).unwrap();
        std::os::unix::fs::symlink(&dir, dir.join("sub/up")).unwrap();
        let detour = dir.join("sub/up/b");

        let file = dir.join("file");
        fs::write(&file, "x").unwrap();

        for (bad, why) in [
            (&link, "is a link"),
            (&detour, "leads to another place"),
            (&file, "no directory"),
            (&create_store(&dir, "two\nlines"), "line break"),
        ] {
            let consent = [to_move(&a, &dir.join("a.aside")), to_delete(bad)];
            let error = clear(&host(&[&a, bad]), &consent).unwrap_err();
            assert!(error.contains(why) && error.starts_with("host n5"), "{error}");
            assert!(has_store_data(&a) && has_store_data(&b));
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_directory_that_is_not_configured_for_the_host_is_not_cleared() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let a = create_store(&dir, "a");
        let b = create_store(&dir, "b");

        let error = command(&host(&[&a]), &[to_delete(&b)]).unwrap_err();
        assert!(error.to_string().contains("is not one of them"), "{error}");
    }

    fn tmpfs_at(path: &Path) -> String {
        format!("mount -t tmpfs none '{}'", path.display())
    }

    #[test]
    #[ignore = "needs root"]
    fn no_store_is_cleared_if_something_is_mounted_inside_one() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let a = create_store(&dir, "a");
        let b = create_store(&dir, "b c");
        fs::create_dir_all(b.join("ts db/deep")).unwrap();

        let delete_both = [to_delete(&a), to_delete(&b)];
        let delete_a_and_move_b = [to_delete(&a), to_move(&b, &dir.join("aside"))];

        for at in [b.join("ts db"), b.join("ts db/deep")] {
            for consent in [&delete_both, &delete_a_and_move_b] {
                let Some(done) = clear_after_mounting(&tmpfs_at(&at), &host(&[&a, &b]), consent) else {
                    // This machine cannot create a mount namespace.
                    return;
                };

                let error = done.unwrap_err();
                let expected = format!("something is mounted at {}; unmount it first", at.display());
                assert!(error.contains(&expected), "{error}");
                assert!(has_store_data(&a) && has_store_data(&b));
            }
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_mount_point_whose_name_is_a_prefix_of_a_stores_name_is_no_obstacle() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let a = create_store(&dir, "a");
        let b = create_store(&dir, "b c");
        fs::create_dir_all(b.join("ts db/deep")).unwrap();
        let unrelated = create_store(&dir, "b");
        let consent = [to_delete(&a), to_delete(&b)];

        let Some(done) = clear_after_mounting(&tmpfs_at(&unrelated), &host(&[&a, &b]), &consent) else {
            // This machine cannot create a mount namespace.
            return;
        };

        done.unwrap();
        assert_eq!(entry_count(&a), 0);
        assert_eq!(entry_count(&b), 0);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_store_that_is_a_mount_point_is_emptied_but_not_moved() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let aside = dir.join("aside");

        // Store `b` is bind-mounted on itself. Such a mount point is easy to miss, because it has the same
        // device as its parent.
        let a = create_store(&dir, "a");
        let b = create_store(&dir, "b c");
        let bind = format!("mount --bind '{0}' '{0}'", b.display());
        let move_b = [to_delete(&a), to_move(&b, &aside)];

        let Some(moved) = clear_after_mounting(&bind, &host(&[&a, &b]), &move_b) else {
            // This machine cannot create a mount namespace.
            return;
        };
        let error = moved.unwrap_err();
        assert!(error.contains("is a mount point and cannot be moved"), "{error}");
        assert!(has_store_data(&a), "the refusal also spares the other store");

        let empty_b = [to_delete(&a), to_delete(&b)];
        clear_after_mounting(&bind, &host(&[&a, &b]), &empty_b).unwrap().unwrap();
        assert_eq!(entry_count(&b), 0);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_store_with_files_added_after_the_consent_is_not_cleared() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let a = create_store(&dir, "a");

        // Each consent lists the files that the store holds now, so it lacks precious.doc.
        let delete = [to_delete(&a)];
        let move_aside = [to_move(&a, &dir.join("a.aside"))];

        for consent in [delete, move_aside] {
            fs::write(a.join("precious.doc"), "x").unwrap();
            let error = clear(&host(&[&a]), &consent).unwrap_err();
            assert!(error.contains("does not hold what the consent was given for"), "{error}");
            assert!(a.join("precious.doc").is_file() && has_store_data(&a));
            fs::remove_file(a.join("precious.doc")).unwrap();
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_file_added_to_the_second_store_is_found_before_the_first_is_changed() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let a = create_store(&dir, "a");
        let b = create_store(&dir, "b");

        // Each consent lists what the stores hold now, so it does not cover the file that is added next.
        let aside = dir.join("a.aside");
        let delete_both = [to_delete(&a), to_delete(&b)];
        let move_both = [to_move(&a, &aside), to_move(&b, &aside)];

        for consent in [delete_both, move_both] {
            fs::write(b.join("new"), "x").unwrap();

            assert!(clear(&host(&[&a, &b]), &consent).is_err());

            assert!(has_store_data(&a) && b.join("new").is_file());
            fs::remove_file(b.join("new")).unwrap();
        }
    }

    /// A store is cleared only if it still has the entries that the operator's consent lists.
    #[test]
    #[ignore = "needs root"]
    fn the_order_of_the_entries_in_a_consent_does_not_matter() {
        let dir = tempfile::tempdir().unwrap();
        let a = create_store(&dir.path().canonicalize().unwrap(), "a");

        let mut consent = [to_delete(&a)];
        consent[0].entries.reverse();
        clear(&host(&[&a]), &consent).unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn a_store_that_a_process_uses_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let a = create_store(&dir, "a");
        let b = create_store(&dir, "b");

        let clear_both = |first: &Path, second: &Path| {
            clear(&host(&[first, second]), &[to_delete(first), to_delete(second)])
        };
        let open = |path: &Path| fs::File::options().create(true).append(true).open(path).unwrap();
        let assert_refused = |result: Result<String, String>| {
            let error = result.unwrap_err();
            let names_this_process = error.contains(&format!("process {} (", std::process::id()));
            assert!(names_this_process, "{error}");
            assert!(has_store_data(&a) && has_store_data(&b));
        };

        // A lock on one store blocks both, in either order.
        let lock = open(&b.join("LOCK"));
        lock.try_lock().unwrap();
        assert_refused(clear_both(&a, &b));
        assert_refused(clear_both(&b, &a));
        drop(lock);

        // So does an open file.
        let log = open(&a.join("logs/kwbase.log"));
        assert_refused(clear_both(&b, &a));
        drop(log);

        clear_both(&a, &b).unwrap();
        assert_eq!(entry_count(&b), 0);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_store_that_a_hidden_process_may_use_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let a = create_store(&dir.path().canonicalize().unwrap(), "a");

        // Covering process 1 makes /proc look as if `hidepid` hid the processes of other users.
        let hide = "mount -t tmpfs none /proc/1";
        let Some(done) = clear_after_mounting(hide, &host(&[&a]), &[to_delete(&a)]) else {
            // This machine cannot create a mount namespace.
            return;
        };

        let error = done.unwrap_err();
        assert!(error.contains("cannot determine if a process uses the old data: /proc hides"), "{error}");
        assert!(has_store_data(&a));
    }

    /// Returns the output of a script that has printed "no space" as its error.
    fn output(stdout: &str, code: i32) -> CommandOutput {
        CommandOutput {
            end: CommandEnd::Exit(code),
            stdout: stdout.into(),
            stderr: "no space\n".into(),
            truncated: false,
        }
    }

    #[test]
    fn a_truncated_reply_is_an_error() {
        let host = host(&[Path::new("/d/a")]);

        // Each item ends with NUL. `C` reports a change, and `E` the end of the reply.
        for (case, stdout, exit_code) in [
            ("no reply", "", 0),
            ("cut within an item", "C/d/a was moved", 0),
            ("cut before the end", "C/d/a\0", 0),
            ("cut before the last NUL, by a failure", "E", 1),
        ] {
            assert!(read_summary(&host, &output(stdout, exit_code)).is_err(), "{case}");
        }
    }

    #[test]
    fn a_failure_names_the_changes_that_were_made_before_it() {
        let host = host(&[Path::new("/d/a")]);
        let change = "one";
        let failure = "two";
        // Each item ends with NUL. `C` reports a change, and `F` a failure.
        let reply = format!("C{change}\0F{failure}\0");
        let failed = CommandOutput { stderr: "read-only\n".into(), ..output(&reply, 1) };

        let error = read_summary(&host, &failed).unwrap_err().to_string();

        assert_eq!(error, format!("host n5: {failure}: read-only (before that {change})"));
    }

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        shellcheck::lint_command(command(&host(&[Path::new("/data")]), &[]).unwrap().argv());
    }
}
