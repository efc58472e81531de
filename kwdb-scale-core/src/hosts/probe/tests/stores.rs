//! Tests of the facts about stores and their mount points.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::{Command, Stdio};

use super::{Scratch, parse_reply, probe, shells};
use crate::fact::Fact;
use crate::host_facts::{StoreContent, StoreFacts, Writable};
use crate::hosts::probe::{FSTAB, MOUNTS, Question, sh};

/// The old data of a removed node is moved aside to `STORE.node-ID`.
#[test]
fn old_data_beside_a_store_is_recognised_by_its_name() {
    let scratch = Scratch::new("asides");
    let question = scratch.question_with_stores(&["no/such", "empty"]);
    scratch.dir("empty");
    scratch.dir("empty.node-4");
    scratch.dir("empty.other");
    symlink("nowhere", scratch.path("empty.node-5")).unwrap();
    let before = scratch.all_paths();

    for shell in shells() {
        let found = probe(&shell, &question, scratch.home());

        let asides = ["empty.node-4", "empty.node-5"].map(|name| scratch.path(name));
        assert!(found.stores[0].asides.is_empty(), "{shell:?}");
        assert_eq!(found.stores[1].asides, asides, "{shell:?}");
    }

    assert_eq!(scratch.all_paths(), before, "the probe leaves no file behind");
}

#[test]
fn the_contents_of_stores_are_listed_in_every_shell() {
    let scratch = Scratch::new("stores");
    scratch.dir("empty dir/lost+found");
    scratch.file("file", "", 0o644);
    // Besides KWDB's files, these names could be mistaken for an option, a command or the end of the reply.
    for name in
        ["000001.sst", "kwbase.start_mode", "CURRENT", ".hidden", "two\nlines", "-n", "E", "Z0", "$(id)"]
    {
        scratch.file(&format!("used/{name}"), "", 0o644);
    }

    let question = scratch.question_with_stores(&["empty dir", "used", "no/such", "file"]);
    let before = scratch.all_paths();

    for shell in shells() {
        let stores = probe(&shell, &question, scratch.home()).stores;

        let [empty, used, missing, file] = &stores[..] else { panic!("{shell:?}: {stores:?}") };
        // `lost+found` does not count as content.
        assert_eq!(empty.content, Fact::Known(StoreContent::Empty), "{shell:?}");

        let Fact::Known(StoreContent::InUse(names)) = &used.content else { panic!("{used:?}") };
        // The names by which a store of KWDB is recognised come first.
        assert_eq!(names[..2], ["kwbase.start_mode", "CURRENT"]);
        for name in [".hidden", "two\\nlines", "-n", "E", "Z0", "$(id)"] {
            assert!(names.iter().any(|n| n == name), "{name} in {names:?}");
        }

        assert_eq!(missing.content, Fact::Known(StoreContent::Absent));
        assert!(file.content.why_unknown().unwrap().contains("not a directory"));
    }

    assert_eq!(scratch.all_paths(), before, "the probe leaves no file behind");
}

/// Probes the stores in a new mount namespace. The script `prepare` sets that up from `args`, then runs the
/// words that follow them. `None` if no namespace can be created, which fails in CI.
fn stores_among_mounts(
    shell: &[&str],
    question: &Question,
    scratch: &Scratch,
    prepare: &str,
    args: &[String],
) -> Option<Vec<StoreFacts>> {
    let argv = question.argv();
    let mut words: Vec<&str> = argv.iter().map(String::as_str).collect();
    let inner = words.iter().rposition(|w| *w == "-c").unwrap() - 1;
    words.splice(inner..=inner, shell.iter().copied());

    let mut command = Command::new("unshare");
    command.args(["-rm", "sh", "-ec", prepare, "sh"]).args(args).args(words).env("HOME", scratch.home());
    let output = command.stdin(Stdio::null()).output();

    let Some(output) = output.ok().filter(|o| o.status.success()) else {
        assert!(
            std::env::var_os("CI").is_none(),
            "there is no unshare, or it may not make a mount namespace"
        );
        println!("not run: no mount namespace can be made");
        return None;
    };
    Some(parse_reply(question, &String::from_utf8_lossy(&output.stdout)).stores)
}

/// Mounts a tmpfs at each argument before `--`, and runs the rest.
const MOUNT_EACH: &str = r#"
    for at do
        [ "$at" = -- ] && break
        shift
        mount -t tmpfs none "$at"
    done
    shift
    "$@""#;

#[test]
#[ignore = "needs root"]
fn mount_points_in_stores_are_found_in_every_shell() {
    let scratch = Scratch::new("mounts");
    // The kernel escapes the space, the tab and the backslash of this name. The report escapes the last two.
    let odd = "a b\tc\\040d%s";
    let odd_as_reported = r"a b\tc\\040d%s";
    for dir in ["whole", "used/tsdb/deep", &format!("used/{odd}/x"), "used2/y", "plain"] {
        scratch.dir(dir);
    }

    // The kernel lists mount points by their resolved paths.
    std::os::unix::fs::symlink(scratch.path("used"), scratch.path("link")).unwrap();
    let question = scratch.question_with_stores(&["whole", "used", "link", "plain", "no/such"]);
    let mounts = ["whole", "used/tsdb/deep", &format!("used/{odd}"), "used2/y"].map(|at| scratch.path(at));
    let args = [&mounts[..], &["--".to_owned()]].concat();

    for shell in shells() {
        let Some(stores) = stores_among_mounts(&shell, &question, &scratch, MOUNT_EACH, &args) else {
            // This machine cannot create a mount namespace.
            return;
        };

        let [whole, used, link, plain, missing] = &stores[..] else { panic!("{shell:?}: {stores:?}") };

        assert_eq!(whole.mounts, Fact::Known(vec![scratch.path("whole")]), "{shell:?}");
        assert!(whole.is_mounted());
        assert!(whole.mounted_below().next().is_none());

        // The mount in `used2` does not count for `used`.
        let mounts_below = |at: &str| vec![format!("{at}/tsdb/deep"), format!("{at}/{odd_as_reported}")];
        assert_eq!(used.mounts, Fact::Known(mounts_below(&scratch.path("used"))), "{shell:?}");
        assert!(!used.is_mounted());
        assert_eq!(used.mounted_below().count(), 2, "tsdb/deep and the odd name");

        assert_eq!(link.mounts, Fact::Known(mounts_below(&scratch.path("link"))), "{shell:?}");
        assert_eq!(link.leads_to, Some(scratch.path("used")), "{shell:?}");

        for without_mounts in [plain, missing] {
            assert_eq!(without_mounts.mounts, Fact::Known(vec![]), "{shell:?}");
        }
        for no_link in [whole, used, plain, missing] {
            assert_eq!(no_link.leads_to, None, "{shell:?}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_store_whose_parent_may_not_be_written_cannot_be_moved() {
    let scratch = Scratch::new("unmovable");
    for name in ["open/store/CURRENT", "closed/store/CURRENT"] {
        scratch.file(name, "", 0o644);
    }
    let question = scratch.question_with_stores(&["open/store", "closed/store", "closed/absent"]);

    // busybox reports every directory as writable for root, even on a read-only file system.
    for shell in shells().into_iter().filter(|shell| !shell.contains(&"busybox")) {
        // Mounts a read-only file system with a used store at `closed`, and then runs the probe.
        let mount_read_only = r#"
            at=$1
            shift
            mount -t tmpfs none "$at"
            mkdir "$at/store"
            : >"$at/store/CURRENT"
            mount -o remount,ro "$at"
            "$@""#;
        let args = [scratch.path("closed")];

        let Some(stores) = stores_among_mounts(&shell, &question, &scratch, mount_read_only, &args) else {
            // This machine cannot create a mount namespace.
            return;
        };
        let unmovable: Vec<bool> = stores.iter().map(|s| s.unmovable).collect();

        // Only closed/store is unmovable: closed/absent has nothing to move.
        assert_eq!(unmovable, [false, true, false], "{shell:?}: {stores:?}");
    }
}

#[test]
fn a_directory_that_may_not_be_read_is_unknown() {
    let scratch = Scratch::new("denied");
    let locked = scratch.dir("locked");
    let question = scratch.question_with_stores(&["locked", "locked/below"]);

    fs::set_permissions(&locked, Permissions::from_mode(0o000)).unwrap();
    let is_root = fs::read_dir(&locked).is_ok();
    let found = probe(&["sh"], &question, scratch.home());
    // Unlock it before an assertion can fail, so that the scratch directory can be deleted.
    fs::set_permissions(&locked, Permissions::from_mode(0o700)).unwrap();

    if is_root {
        // Root can read every directory.
        assert_eq!(found.stores[0].content, Fact::Known(StoreContent::Empty));
        assert_eq!(found.stores[1].content, Fact::Known(StoreContent::Absent));
    } else {
        assert!(found.stores.iter().all(|s| s.content.known().is_none()), "{:?}", found.stores);
        let is_locked = |w: &&Writable| w.directory == locked;
        assert_eq!(found.machine.writable.iter().find(is_locked).unwrap().writable, Fact::Known(false));
    }
}

/// Returns what the shell function `unmounted` prints for this fstab and store.
fn report_of_unmounted(scratch: &Scratch, fstab: &str, store: &str) -> String {
    let fstab = scratch.file("fstab", fstab, 0o644);
    let [shell, arguments @ ..] = sh(&[MOUNTS, FSTAB, "unmounted \"$@\""]);
    let output = Command::new(shell).args(arguments).args([&fstab, store]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_store_on_a_mount_point_of_fstab_that_is_not_mounted_is_reported() {
    let scratch = Scratch::new("fstab");
    let data = fs::canonicalize(scratch.dir("my data")).unwrap().to_str().unwrap().to_owned();
    symlink(&data, scratch.path("link")).unwrap();
    let escaped_data = data.replace(' ', r"\040");
    let fstab = format!("/dev/a / ext4 defaults 0 1\nLABEL=data {escaped_data}/ xfs defaults,nofail 0 2");

    // The store is below the mount point, is the mount point, or is reached through a link.
    let store = format!("{data}/kwdb/store");
    for store in [&store, &data, &scratch.path("link/kwdb")] {
        assert_eq!(report_of_unmounted(&scratch, &fstab, store), format!("Kunmounted {data}\0"));
    }
}

#[test]
fn a_line_of_fstab_that_would_not_mount_the_store_at_boot_is_ignored() {
    let scratch = Scratch::new("fstab-ignored");
    let data = fs::canonicalize(scratch.dir("my data")).unwrap().to_str().unwrap().to_owned();
    let escaped_data = data.replace(' ', r"\040");
    let store = format!("{data}/kwdb/store");

    for (case, line) in [
        ("a comment", "# a DATA xfs defaults"),
        ("not mounted at boot", "a DATA xfs noauto"),
        ("mounted on demand", "a DATA xfs rw,x-systemd.automount"),
        ("another mount point", "a DATA2 xfs rw"),
    ] {
        let fstab = line.replace("DATA", &escaped_data);
        assert_eq!(report_of_unmounted(&scratch, &fstab, &store), "", "{case}");
    }
}

#[test]
fn a_mount_point_of_fstab_that_is_mounted_is_not_reported() {
    let scratch = Scratch::new("fstab-mounted");
    assert_eq!(report_of_unmounted(&scratch, "proc /proc proc defaults", "/proc/store"), "");
}
