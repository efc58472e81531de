//! Lets a process outlive the login that starts it.
//!
//! With `KillUserProcesses=yes`, logind ends every process in a session's control group at logout, also after
//! `setsid` and `sudo`.

/// Defines the shell function `at_logout`, whose output [`Logout::parse`] reads.
pub const SCRIPT: &str = include_str!("logout.sh");

/// What happens to a process when its login session ends.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Logout {
    /// It keeps running.
    #[default]
    Survives,
    /// It keeps running in a scope of the system's service manager.
    SystemScope,
    /// It keeps running in a scope of the user's service manager, for which lingering is enabled.
    UserScope,
    /// It is killed, and the user cannot prevent that.
    Killed,
}

impl Logout {
    /// Parses the word by which the shell function `at_logout` says what a logout does to a process on its
    /// host. An unknown word counts as `Survives`.
    pub fn parse(word: &str) -> Self {
        match word.trim() {
            "system" => Self::SystemScope,
            "user" => Self::UserScope,
            "killed" => Self::Killed,
            _ => Self::Survives,
        }
    }

    /// Returns the arguments to put before a command so that it survives logout. The command keeps the
    /// process id of that wrapper.
    pub fn prefix(self) -> &'static [&'static str] {
        match self {
            Self::SystemScope => &["systemd-run", "--scope", "--quiet", "--"],
            Self::UserScope => &[
                "sh",
                "-c",
                r#"XDG_RUNTIME_DIR=/run/user/$(id -u) exec systemd-run --user --scope --quiet -- "$@""#,
                "sh",
            ],
            Self::Survives | Self::Killed => &[],
        }
    }
}
