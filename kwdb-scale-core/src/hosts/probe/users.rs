//! Finds the processes that use a node's directories, from the kernel's tables of locks and open files.
//!
//! The same shell function serves the probe, the check before old data is cleared, and the search for a
//! node's process. Comparing the text of `--store` is not enough: a relative path, a link or a container's
//! mount may lead to the same directory.

use crate::fact::Fact;
use crate::host_facts::{DirectoryHold, DirectoryUser, text};
use crate::hosts::command::quote;

/// Defines the shell function `users`, which lists the processes that use some directories.
/// [`SEES_ALL`](super::probe::SEES_ALL) must precede it.
pub(crate) const USERS: &str = concat!(include_str!("used.sh"), include_str!("users.sh"));

/// Returns a shell command that identifies `directories`. It is the argument of the shell function `users`,
/// which finds the processes that use them. `prefix`, such as `docker exec NAME`, leads to where those paths
/// are valid.
pub(crate) fn places<'a>(prefix: &[String], directories: impl IntoIterator<Item = &'a str>) -> String {
    let paths = directories.into_iter().map(|path| match path.trim_end_matches('/') {
        "" => "/".to_owned(),
        bare => bare.to_owned(),
    });
    if prefix.is_empty() {
        return quote::line(std::iter::once("places".to_owned()).chain(paths));
    }
    // A shell behind the prefix lacks the function `places`, so its definition in `USERS` is sent along.
    let script = ["sh".to_owned(), "-c".to_owned(), format!("{USERS}places \"$@\""), "sh".to_owned()];
    quote::line(prefix.iter().cloned().chain(script).chain(paths))
}

/// Parses the output of the shell function `users`: a line for each process that uses a directory, or
/// `unknown REASON`.
pub(crate) fn read<'a>(lines: impl IntoIterator<Item = &'a str>) -> Fact<Vec<DirectoryUser>> {
    let mut found = Vec::new();
    for line in lines {
        if line.split(' ').next() == Some("unknown") {
            return Fact::Unknown(text(line.trim_start_matches("unknown")));
        }
        let Some(user) = parse_user(line) else {
            return Fact::Unknown(format!("the host reported '{}'", text(line)));
        };
        found.push(user);
    }
    Fact::Known(found)
}

/// Parses a line `HOLD PID USER NAME` about a process that uses a directory. `HOLD` says how it uses it.
fn parse_user(line: &str) -> Option<DirectoryUser> {
    let mut words = line.splitn(4, ' ');
    let hold = match words.next()? {
        "node" => DirectoryHold::Node,
        "lock" => DirectoryHold::Lock,
        "file" => DirectoryHold::File,
        "data" => DirectoryHold::Data,
        _ => return None,
    };
    let pid = words.next()?.parse().ok()?;
    let user = text(words.next()?);
    let name = text(words.next()?);
    Some(DirectoryUser { hold, pid, user, name })
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::process::CommandExt;
    use std::path::Path;
    use std::process::{Command, Stdio};

    use rustix::fs::{FlockOperation, fcntl_lock};

    use super::*;
    use crate::hosts::probe::SEES_ALL;
    use crate::hosts::probe::tests::shells;
    use crate::start_command::Arguments;

    /// A value of `through`: no wrapper such as `unshare` runs the shell.
    const NO_WRAPPER: &[&str] = &[];
    /// A value of `prefix`: the directories are on this machine, not in a container.
    const NO_PREFIX: &[String] = &[];

    /// Runs `users` in each shell behind `through`, and returns their common result. `None` if `through`
    /// cannot run, which fails in CI.
    fn run_users_script(through: &[&str], places: &str) -> Option<Fact<Vec<DirectoryUser>>> {
        let script = format!("{SEES_ALL}{USERS}users \"$1\"");
        let mut answers: Vec<Fact<Vec<DirectoryUser>>> = Vec::new();
        for shell in shells() {
            let words = [through, &shell, &["-c", &script, "sh", places]].concat();
            let output = Command::new(words[0]).args(&words[1..]).stdin(Stdio::null()).output();
            let Some(output) = output.ok().filter(|o| o.status.success()) else {
                assert!(std::env::var_os("CI").is_none(), "{through:?} cannot be run");
                println!("not run: {through:?} cannot be run");
                return None;
            };
            assert!(output.stderr.is_empty(), "{shell:?}: {}", String::from_utf8_lossy(&output.stderr));
            answers.push(read(String::from_utf8_lossy(&output.stdout).lines()));
        }
        answers.dedup();
        assert_eq!(answers.len(), 1, "the shells disagree: {answers:?}");
        answers.pop()
    }

    /// Returns the processes that use the directories.
    fn processes_seen_through(through: &[&str], directories: &[&Path]) -> Option<Fact<Vec<DirectoryUser>>> {
        run_users_script(through, &places(NO_PREFIX, directories.iter().map(|d| d.to_str().unwrap())))
    }

    fn processes_using(directories: &[&Path]) -> Option<Fact<Vec<DirectoryUser>>> {
        processes_seen_through(NO_WRAPPER, directories)
    }

    #[track_caller]
    fn assert_only_this_process_holds(found: &Fact<Vec<DirectoryUser>>, hold: DirectoryHold) {
        let [user] = &found.known().unwrap()[..] else { panic!("{found:?}") };
        assert_eq!(user.pid, std::process::id());
        assert_eq!(user.name, fs::read_to_string("/proc/self/comm").unwrap().trim_end());
        assert_eq!(user.hold, hold);
    }

    fn is_on_overlayfs(path: &Path) -> bool {
        let overlayfs_type = b"794c7630\n";
        let file_system_type =
            Command::new("stat").args(["-f", "-c", "%t"]).arg(path).output().unwrap().stdout;
        file_system_type == overlayfs_type
    }

    fn open(path: &Path) -> File {
        File::options().create(true).append(true).open(path).unwrap()
    }

    #[test]
    #[ignore = "needs root"]
    fn a_lock_or_an_open_file_in_a_store_is_found_through_any_path_to_it() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().canonicalize().unwrap();
        let store = dir.join("a $(touch canary) 'b");
        let unused = dir.join("ts");
        let link = dir.join("link");
        for made in [&store, &unused] {
            fs::create_dir(made).unwrap();
            fs::write(made.join("LOCK"), "").unwrap();
        }
        std::os::unix::fs::symlink(&store, &link).unwrap();

        let found_through_link = || processes_using(&[&unused, &link]).unwrap();
        assert_eq!(found_through_link(), Fact::Known(Vec::new()));

        // kwbase takes a POSIX lock.
        let lock = open(&store.join("LOCK"));
        fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive).unwrap();
        assert_only_this_process_holds(&found_through_link(), DirectoryHold::Lock);
        drop(lock);

        // The simulated node takes a BSD lock.
        let lock = open(&store.join("LOCK"));
        lock.try_lock().unwrap();
        assert_only_this_process_holds(&processes_using(&[&store]).unwrap(), DirectoryHold::Lock);
        assert_only_this_process_holds(&found_through_link(), DirectoryHold::Lock);
        assert_lock_is_found_through_a_bind_mount(&store, &unused);
        drop(lock);

        // An open file counts without a lock.
        let log = open(&store.join("log"));
        assert_only_this_process_holds(&found_through_link(), DirectoryHold::File);
        drop(log);

        assert_eq!(found_through_link(), Fact::Known(Vec::new()));
        // No shell has run the `$(touch canary)` in the store's name.
        assert!(!Path::new("canary").exists());
    }

    /// Mounts the locked store at another path in a new mount namespace, if this machine can create one.
    fn assert_lock_is_found_through_a_bind_mount(store: &Path, mount_point: &Path) {
        let bind = format!(r#"mount --bind "$0" {}; "$@""#, quote::quote(mount_point.to_str().unwrap()));
        let through = ["unshare", "-rm", "sh", "-ec", &bind, store.to_str().unwrap()];
        if let Some(found) = processes_seen_through(&through, &[mount_point]) {
            assert_only_this_process_holds(&found, DirectoryHold::Lock);
        }
    }

    /// A node has no lock on its time-series data, and none on a directory within its store.
    #[test]
    #[ignore = "needs root"]
    fn a_node_uses_the_directories_on_its_command_line_even_without_a_lock() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().canonicalize().unwrap();
        let directory_with_data = |name: &str| {
            fs::create_dir_all(dir.join(name)).unwrap();
            fs::write(dir.join(name).join("data"), "").unwrap();
            dir.join(name)
        };

        let store = directory_with_data("a store");
        let series = directory_with_data("ts");
        let other = directory_with_data("other");
        let in_store = directory_with_data("a store/within");
        let in_series = directory_with_data("ts/db");

        // A fake node: a shell called kwbase that runs the file `start` and waits for input. It has no data
        // file open.
        fs::write(dir.join("start"), "read -r line\n").unwrap();
        let mut node = Command::new("sh");
        node.arg0("kwbase").current_dir(&dir).stdin(Stdio::piped());
        node.args(["start", &format!("--store=path={},size=1GiB", store.display()), "--ts-store", "ts"]);
        let mut node = node.spawn().unwrap();

        let parent_of_both = &dir;
        for used in [&store, &series, &in_store, &in_series, parent_of_both] {
            let found = processes_using(&[used]).unwrap();
            let [user] = &found.known().unwrap()[..] else { panic!("{used:?}: {found:?}") };
            assert_eq!((user.hold, user.pid), (DirectoryHold::Data, node.id()), "{used:?}");
        }
        assert_eq!(processes_using(&[&other]).unwrap(), Fact::Known(Vec::new()));

        // Closing its input ends the node.
        drop(node.stdin.take());
        node.wait().unwrap();
        assert_eq!(processes_using(&[&store, &series]).unwrap(), Fact::Known(Vec::new()));
    }

    #[test]
    #[ignore = "needs root"]
    fn use_of_a_store_by_root_is_unknown_to_an_ordinary_user() {
        let scratch = tempfile::tempdir().unwrap();
        fs::set_permissions(scratch.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
        assert_eq!(
            processes_seen_through(&nobody, &[scratch.path()]).unwrap(),
            Fact::Known(Vec::new()),
            "an empty directory is unused"
        );

        // This test runs as root, whose open files `nobody` cannot see.
        let _rows = open(&scratch.path().join("rows"));
        let found = processes_seen_through(&nobody, &[scratch.path()]).unwrap();
        assert!(found.why_unknown().unwrap().contains("sudo = true"), "{found:?}");

        // Root itself sees the open file.
        assert_only_this_process_holds(&processes_using(&[scratch.path()]).unwrap(), DirectoryHold::File);
    }

    #[test]
    fn the_shell_script_and_the_rust_parser_find_the_same_stores() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().canonicalize().unwrap();
        fs::create_dir(dir.join("d")).unwrap();
        // An empty directory would count as unused.
        fs::write(dir.join("d/data"), "").unwrap();
        fs::write(dir.join("start"), "read -r line\n").unwrap();

        for flag in ["--store=d", "--store d/", "-s d", "-sd", "-s=d", "--store=size=1GiB,path=d,attrs=a"] {
            let words: Vec<&str> = ["kwbase", "start"].into_iter().chain(flag.split(' ')).collect();
            assert_eq!(Arguments::parse(&words).stores().collect::<Vec<_>>(), ["d"]);

            // A shell called kwbase stands in for the node. It runs the file `start` until its input ends.
            let mut node = Command::new("sh");
            node.arg0("kwbase").args(&words[1..]).current_dir(&dir).stdin(Stdio::piped());
            let mut node = node.spawn().unwrap();
            let found = processes_using(&[&dir.join("d")]).unwrap();
            drop(node.stdin.take());
            node.wait().unwrap();

            let found_pid = found.known().and_then(|users| users.first()).map(|user| user.pid);
            assert_eq!(found_pid, Some(node.id()), "{flag}");
        }
    }

    /// In an overlay, as in containers, a file may have another device than its directory.
    #[test]
    #[ignore = "needs root"]
    fn an_open_file_is_seen_in_every_layer_of_an_overlay() {
        let scratch = tempfile::tempdir().unwrap();
        let at = |name: &str| scratch.path().join(name);
        for name in ["lower", "upper", "all"] {
            fs::create_dir(at(name)).unwrap();
        }
        fs::write(at("lower/old"), "").unwrap();

        // Mounts an overlay at `all`, with `old` in its lower layer and `new` in its upper one. Then opens
        // the file `$1`, and runs the other arguments.
        let mount = r#"
            mount -t tmpfs none "$0/upper"
            mkdir "$0/upper/u" "$0/upper/w"
            mount -t overlay none -o "lowerdir=$0/lower,upperdir=$0/upper/u,workdir=$0/upper/w" "$0/all"
            : > "$0/all/new"
            exec 9< "$0/all/$1"
            shift
            "$@""#;
        let script = format!("{SEES_ALL}{USERS}users \"$1\"");
        let all = at("all").display().to_string();

        // The shell that runs the search has the file open itself.
        let search_while_open = |file: &str| {
            let mut shell = Command::new("unshare");
            shell.args(["-m", "sh", "-ec", mount]).arg(scratch.path()).arg(file);
            shell.args(["sh", "-c", &script, "sh"]).arg(places(NO_PREFIX, [&*all]));
            shell.stdin(Stdio::null()).output().ok().filter(|output| output.status.success())
        };

        for file in ["old", "new"] {
            let Some(output) = search_while_open(file) else {
                assert!(std::env::var_os("CI").is_none(), "an overlay cannot be mounted");
                return println!("not run: an overlay cannot be mounted");
            };

            let found = read(String::from_utf8_lossy(&output.stdout).lines());
            let found = found.known().unwrap();
            assert!(!found.is_empty(), "{file}");
            assert!(found.iter().all(|user| user.hold == DirectoryHold::File), "{found:?}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn an_empty_store_is_known_to_be_unused_even_from_another_pid_namespace() {
        let scratch = tempfile::tempdir().unwrap();
        let store = scratch.path().join("store");
        fs::create_dir(&store).unwrap();
        let in_pid_namespace = ["unshare", "-rmpf", "--mount-proc"];

        // `None` means that this machine cannot create the namespace.
        if let Some(found) = processes_seen_through(&in_pid_namespace, &[&store]) {
            assert_eq!(found, Fact::Known(Vec::new()));
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn use_of_a_locked_store_is_unknown_from_another_pid_namespace() {
        let scratch = tempfile::tempdir().unwrap();
        let store = scratch.path().join("store");
        fs::create_dir(&store).unwrap();
        let in_pid_namespace = ["unshare", "-rmpf", "--mount-proc"];

        // The holder of this lock cannot be seen from that namespace.
        let lock = open(&store.join("LOCK"));
        lock.try_lock().unwrap();

        // On overlayfs the script assumes that no outside process exists, so skip this case there.
        let on_overlayfs = is_on_overlayfs(&store);
        if let Some(found) = processes_seen_through(&in_pid_namespace, &[&store])
            && !on_overlayfs
        {
            assert!(found.why_unknown().unwrap().contains("commands run in a container"), "{found:?}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn use_of_a_directory_is_unknown_if_its_container_cannot_be_entered() {
        let failing_docker_exec = ["sh", "-c", "exit 1"].map(String::from);
        let directory_in_container = places(&failing_docker_exec, ["/d"]);

        let found = run_users_script(NO_WRAPPER, &directory_in_container).unwrap();

        assert!(found.why_unknown().unwrap().contains("cannot be looked at"));
    }

    #[test]
    fn use_of_a_directory_is_unknown_if_the_reply_is_malformed() {
        // A valid line has the kind of use, the pid, the user and the program, as in `node 17 root kwbase`.
        for malformed in ["", "node", "node x root kwbase", "no such thing"] {
            assert!(read([malformed]).known().is_none(), "{malformed}");
        }
    }
}
