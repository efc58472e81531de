//! Lints shell scripts as they are sent. A fragment alone does not show a variable that no other fragment
//! sets.

use std::io::Write as _;
use std::process::{Command, Stdio};

#[track_caller]
pub(crate) fn lint_command(argv: &[impl AsRef<str>]) {
    let scripts = Vec::from_iter(argv.windows(2).filter(|words| words[0].as_ref() == "-c"));
    assert!(!scripts.is_empty(), "the command has no script");
    for words in scripts {
        lint_script(words[1].as_ref());
    }
}

#[track_caller]
pub(crate) fn lint_script(script: &str) {
    // The scripts write `name=`, share fragments of which they use a part, and split words on purpose.
    let mut command = Command::new("shellcheck");
    command.args(["--severity=warning", "--shell=sh", "--exclude=SC1007,SC2034,SC2046", "-"]);
    let Ok(mut child) = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn() else {
        assert!(std::env::var_os("CI").is_none(), "shellcheck is not installed");
        println!("not run: shellcheck is not installed");
        return;
    };

    child.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}
