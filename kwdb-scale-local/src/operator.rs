//! Identifies the user and machine that run this process.

use std::env;

/// Returns the user who runs this process and the machine, such as `ops@bastion`. Under `sudo`, this is the
/// user who invoked `sudo`.
pub fn operator() -> String {
    let uid = rustix::process::getuid().as_raw();
    let user = non_blank_variable("SUDO_USER")
        .or_else(|| whoami::username().ok())
        .or_else(|| non_blank_variable("USER"))
        .unwrap_or_else(|| format!("user {uid}"));
    format!("{}@{}", user.trim(), rustix::system::uname().nodename().to_string_lossy())
}

fn non_blank_variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.trim().is_empty())
}
