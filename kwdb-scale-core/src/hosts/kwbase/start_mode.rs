//! Writes the file `kwbase.start_mode` where KWDB left it out.

use crate::host_facts::START_MODE;
use crate::hosts::command::{CommandLine, KwbaseHost};
use crate::topology::StartMode;

/// Arguments: the file and its content. An existing file is never overwritten. If root runs the script, the
/// file is given to the owner of the store. It is synced, because the node does not start without it.
const SCRIPT: &str = r#"[ -e "$1" ] || (set -C; printf %s "$2" > "$1") || [ -e "$1" ] || exit
[ "$(id -u)" != 0 ] || chown -h "$(stat -L -c %u:%g "${1%/*}")" "$1" || exit
sync -- "$1" "${1%/*}" 2>/dev/null || sync"#;

/// Returns the command that writes the file. It runs behind the host's prefix, where the store is.
pub(super) fn command(host: &KwbaseHost, mode: &StartMode) -> CommandLine {
    let store = host.stores.first().map_or("", |store| store.path.trim_end_matches('/'));
    let words = ["sh", "-c", SCRIPT, "sh", &format!("{store}/{START_MODE}"), mode.as_str()];
    host.script("start-mode", words.map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::process::Command;

    use super::*;
    use crate::hosts::command::{Security, StoreSpec};
    use crate::testing::shellcheck;
    use crate::topology::HostName;

    fn write_succeeds(store: &Path, mode: &StartMode) -> bool {
        let mut host = KwbaseHost::new(HostName::new("n5"), Security::Insecure);
        host.stores = vec![StoreSpec::new(store.display().to_string())];
        let line = command(&host, mode);
        Command::new(&line.argv()[0]).args(&line.argv()[1..]).output().unwrap().status.success()
    }

    #[test]
    fn the_start_mode_is_written_only_if_its_file_is_missing() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().join("a store");
        fs::create_dir(&dir).unwrap();

        // The file holds the subcommand of kwbase, which is `start` for this mode.
        assert!(write_succeeds(&dir, &StartMode::MultiReplica));
        assert_eq!(fs::read_to_string(dir.join(START_MODE)).unwrap(), "start");

        // Another mode does not overwrite the file.
        assert!(write_succeeds(&dir, &StartMode::SingleReplica));
        assert_eq!(fs::read_to_string(dir.join(START_MODE)).unwrap(), "start");
    }

    #[test]
    fn writing_the_start_mode_fails_if_the_store_is_missing() {
        let scratch = tempfile::tempdir().unwrap();
        assert!(!write_succeeds(&scratch.path().join("no store"), &StartMode::MultiReplica));
    }

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        shellcheck::lint_script(SCRIPT);
    }
}
