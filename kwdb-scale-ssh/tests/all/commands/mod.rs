//! Tests against a real sshd for behaviour beyond the transport contract: connection sharing, lost
//! connections, terminals and sudo.

mod connections;
mod files;
mod forwarding;
mod login_shell;
mod processes;
mod slow_link;
mod sudo;

use std::time::Duration;

use kwdb_scale_core::ports::{Command, Detached};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_ssh::{Answer, Privilege};

const NO_ANSWERS: Vec<Answer> = Vec::new();

fn command(text: &str) -> Command {
    Command::new(["sh", "-c", text])
}

fn is_alive(pid: u32) -> bool {
    std::path::Path::new(&format!("/proc/{pid}")).exists()
        && !std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default().contains(") Z ")
}

fn read_if_complete(path: &std::path::Path) -> Option<String> {
    std::fs::read_to_string(path).ok().filter(|text| text.ends_with('\n'))
}

fn detached(text: &str, output_file: &std::path::Path, wait: Duration) -> Detached {
    let output_file = output_file.to_str().unwrap().to_owned();
    Detached { command: command(text), output_file, wait }
}

/// Gives sudo no user, so that it runs commands as root.
const AS_ROOT: Option<&str> = None;

fn sudo(user: Option<&str>) -> Privilege {
    Privilege::Sudo { user: user.map(str::to_owned) }
}

fn sudo_with_password(user: Option<&str>, password: &str) -> Privilege {
    Privilege::SudoPassword { user: user.map(str::to_owned), password: Secret::new(password) }
}
