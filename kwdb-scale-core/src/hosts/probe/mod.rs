//! The script that inspects a host, and its command line.
//!
//! It has an outer part that runs on the machine, and an inner part that the outer one runs behind the host's
//! prefix (`docker exec …`). So one command reports both the machine and the environment in which kwbase
//! runs.
//!
//! Both parts are constants for any POSIX sh, and receive paths only as arguments. Their only change is a
//! test of write access, which creates and removes an empty file `.kwdb-scale-PID`. In a directory with a
//! node's files they read the permission bits instead. Commands that might hang (on a dead network file
//! system, a service manager or a container engine) get 5 seconds if the host has `timeout`.
//!
//! Callers can append an [`ExtraScript`], so that the host is still asked only once.
//!
//! The reply is a list of NUL-terminated items that begin with a letter, so no file name can be mistaken for
//! another item:
//!
//! | item | meaning |
//! |---|---|
//! | `K<key> <value>` | a fact; `read` has the keys |
//! | `X<item>` | an item of the appended script |
//! | `S<state>` | the next directory: `absent`, `dir`, `denied`, or `other` (it exists, but is not a directory) |
//! | `N<name>` | an entry of it; the names that KWDB uses come first, and are repeated among the others |
//! | `M` | it has more entries than are listed |
//! | `R<path>` | its resolved path, if that differs |
//! | `P` | its mount points can be read |
//! | `P<path>` | a mount point at or below it |
//! | `W` | its parent is not writable, so it cannot be renamed |
//! | `B<address>` | the contents of its `kwbase.advertise-addr`; empty if that is unreadable |
//! | `A<path>` | a path beside it with a name to which old data is moved |
//! | `C+<name>` or `C-<name>` | a file of the certificate directory is readable, or is not |
//! | `T`, `L<hex>` | the kernel's table of sockets is readable; a listening address and port |
//! | `E` | the end of the inner part; without it, that part is ignored |
//! | `Z<code>` | the end, with the exit code of the inner part; without it, the whole reply is ignored |

mod certificates;
pub(crate) mod installed;
pub(crate) mod items;
pub(crate) mod launch;
pub(crate) mod network;
pub(crate) mod processes;
pub(crate) mod read;
#[cfg(test)]
mod tests;
pub(crate) mod users;

pub(crate) use certificates::parse_key_match;
use processes::{PROCESS_DETAILS, PROCESSES};

use crate::host_facts::{CONTAINER, Described, DirectoryUse, Owner, UNIT, series_in};
use crate::topology::Address;

/// Defines `used`, which tests if a directory is not empty.
pub(crate) const NON_EMPTY_CHECK: &str = include_str!("used.sh");

/// Defines `returns`, which finds what would restart a container. The stop script uses it too.
pub(crate) const RESTART_CHECK: &str = include_str!("returns.sh");

/// The definitions that every script begins with.
pub(crate) const COMMON: &str = include_str!("common.sh");

/// Defines `pair`, which compares a key with its certificate, `version`, which runs `kwbase version`, and
/// `run_kwbase`.
pub(crate) const KEY_AND_VERSION_CHECKS: &str = concat!(
    include_str!("../command/image.sh"),
    include_str!("../command/program_owner.sh"),
    include_str!("looks.sh")
);

/// Defines `mounts`, which calls a function for each mount point at or below a resolved path. It decodes the
/// escapes of the kernel's table (`\040`). The script that clears old data uses it too.
pub(crate) const MOUNTS: &str = include_str!("mounts.sh");

/// Defines `addresses`. The check for a running node uses it too.
pub(crate) const ADDRESSES: &str = include_str!("addresses.sh");

/// Finds file systems of `/etc/fstab` that should be mounted above a directory. Needs [`MOUNTS`].
const FSTAB: &str = include_str!("fstab.sh");

/// The first reading of the clock.
const CLOCK: &str = r#"emit "Kclock $(date +%s.%N)"
"#;

/// Settles `may_root`, which [`MayRoot::assignment`] has set: `yes` if the user is root or has passwordless
/// sudo, and `no` if not. It stays `unasked` if only sudo could tell.
const MAY_ROOT: &str = include_str!("may_root.sh");

/// Says whether a script that only reads may try sudo.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum MayRoot {
    Ask,
    Unasked,
    /// sudo has refused lately.
    No,
}

impl MayRoot {
    pub(crate) fn assignment(self) -> &'static str {
        match self {
            Self::Ask => "export may_root=ask\n",
            Self::Unasked => "export may_root=unasked\n",
            Self::No => "export may_root=no\n",
        }
    }
}

/// The outer part of the probe, which runs on the machine itself. Arguments: the container engines in one
/// word, the name of the container, the name of the unit, the directory for a start's output (may be empty),
/// the [places](users::places) of the node's directories, and the command of the inner part.
const OUTSIDE: &str = include_str!("outside.sh");

/// The inner part. Arguments: the program, the certificate directory, the CA's key file and the host's DNS
/// name (these three may be empty), the number of the following directories that must be empty, and the
/// directories.
///
/// It finds temporary certificate directories by the names that `certs::install` and `certs::on_host` give
/// them.
const INSIDE: &str = include_str!("inside.sh");

/// Lists the listening sockets from the kernel's table. The check for a running node uses it too.
pub(crate) const LISTENERS: &str = include_str!("listeners.sh");

/// Defines `sees_all`, which succeeds if the processes of all users are visible. Otherwise a search that
/// finds none proves nothing.
///
/// `hidepid` normally hides process 1 too. If that is the user's own, as in a container, only a user with
/// `CAP_SYS_PTRACE` sees the others.
pub(crate) const SEES_ALL: &str = include_str!("sees_all.sh");

/// Ends the inner part of the probe. A reply without this item was truncated.
const END: &str = "emit E\n";

/// An extra script that inspects the machine, within the probe or [alone](Self::alone).
///
/// It may use `emit` to print an item, `bound` to limit the time of a command, and the variable `may_root`
/// (`yes`, `no` or `unasked`).
#[derive(Clone, Debug)]
pub(crate) struct ExtraScript {
    pub(crate) script: String,
    pub(crate) arguments: Vec<String>,
}

impl ExtraScript {
    /// Returns the script as a part of the probe. Its items get the prefix `X`, and its arguments are shifted
    /// away afterwards.
    fn embedded_text(&self) -> String {
        let script = &self.script;
        let count = self.arguments.len();
        // A subshell keeps it from overwriting the probe's variables and functions.
        format!("(\nemit() {{ printf 'X%s\\0' \"$1\"; }}\n{script}\n) </dev/null\nshift {count}\n")
    }

    /// Returns the command that runs it without the probe.
    pub(crate) fn alone(self) -> Vec<String> {
        let mut argv: Vec<String> = sh(&[MayRoot::Ask.assignment(), MAY_ROOT, &self.script]).into();
        argv.extend(self.arguments);
        argv
    }
}

/// Returns the command for a shell script that consists of [`COMMON`] and `parts`.
pub(crate) fn sh(parts: &[&str]) -> [String; 4] {
    ["sh".to_owned(), "-c".to_owned(), format!("{COMMON}{}", parts.concat()), "sh".to_owned()]
}

/// The engines that may run the installer's container.
const ENGINES: &str = "docker podman";

#[derive(Clone, Debug)]
pub(crate) struct Question {
    /// The path of kwbase.
    pub(crate) program: String,
    /// The words that precede kwbase, such as `docker exec NAME`.
    pub(crate) prefix: Vec<String>,
    /// The owner of the node. Its unit or container is inspected, or else the installer's.
    pub(crate) owner: Owner,
    /// The values that the owner's start command must have.
    pub(crate) described: Option<Described>,
    /// The IP addresses on which the node will listen, without host names and wildcards.
    pub(crate) binds: Vec<Address>,
    /// The DNS name that the node advertises.
    pub(crate) dns_name: Option<String>,
    /// The directory for a start's output.
    pub(crate) output_dir: Option<String>,
    /// `true` if the start creates that directory when it is missing.
    pub(crate) creates_output_dir: bool,
    /// The certificate directory of a secure host.
    pub(crate) certs_dir: Option<String>,
    /// The file of the CA's private key, if it is on this host.
    pub(crate) authority_key: Option<String>,
    /// Directories, those that must be empty first.
    pub(crate) directories: Vec<(String, DirectoryUse)>,
    pub(crate) also: Option<ExtraScript>,
    /// The shell command that prints which cluster answers the host.
    pub(crate) cluster: Option<String>,
    pub(crate) may_root: MayRoot,
}

impl Question {
    /// Returns the number of directories that must be empty before a node starts here.
    pub(crate) fn store_count(&self) -> usize {
        self.directories.iter().filter(|(_, purpose)| *purpose != DirectoryUse::External).count()
    }

    /// Returns `FIRST_STORE/tsdb`, where KWDB keeps time-series data by default, or `None` if the host has a
    /// `--ts-store`. A mount or a link may put that directory on another disk than the store.
    fn default_series(&self) -> Option<String> {
        let first = |wanted| self.directories.iter().find(|(_, purpose)| *purpose == wanted);
        if first(DirectoryUse::TimeSeries).is_some() {
            return None;
        }
        let (store, _) = first(DirectoryUse::Store)?;
        Some(series_in(store))
    }

    /// Returns the command, which starts on the machine itself.
    pub(crate) fn argv(&self) -> Vec<String> {
        let mut argv = self.argv_on_machine();
        argv.extend(self.prefix.iter().cloned());
        argv.extend(self.argv_behind_prefix());
        argv
    }

    /// Returns the command that runs outside.sh, which inspects the machine itself, after the shell functions
    /// that it needs. The caller appends the command that inspects the place where kwbase runs, such as a
    /// container. See [`OUTSIDE`] for the arguments.
    fn argv_on_machine(&self) -> Vec<String> {
        // `also` is a caller's extra script. It is joined with the probe's own pieces into one script.
        let also = self.also.as_ref().map(ExtraScript::embedded_text).unwrap_or_default();
        let cluster =
            self.cluster.as_ref().map(|command| format!("found=$({command})\nemit \"Kcluster $found\"\n"));
        let mut argv: Vec<String> = sh(&[
            CLOCK,
            &cluster.unwrap_or_default(),
            self.may_root.assignment(),
            MAY_ROOT,
            &also,
            RESTART_CHECK,
            launch::SCRIPT,
            crate::host_facts::logout::SCRIPT,
            SEES_ALL,
            users::USERS,
            OUTSIDE,
        ])
        .into();
        argv.extend(self.also.iter().flat_map(|also| also.arguments.iter().cloned()));

        // The probe always looks for both a container and a unit. Defaults apply where the owner names none.
        let (engines, container, unit) = match &self.owner {
            Owner::Container { engine, name } => (engine.as_str(), name.as_str(), UNIT),
            Owner::Systemd { unit } => (ENGINES, CONTAINER, unit.as_str()),
            Owner::Quit | Owner::Pid => (ENGINES, CONTAINER, UNIT),
        };
        argv.extend([engines, container, unit].map(str::to_owned));
        argv.push(self.output_dir.clone().unwrap_or_default());

        let stores = self.directories.iter().take(self.store_count()).map(|(dir, _)| dir.as_str());
        argv.push(users::places(&self.prefix, stores));
        argv
    }

    /// Returns the command for the part of the probe that runs where kwbase does, which may be a container.
    /// See [`INSIDE`] for its arguments.
    fn argv_behind_prefix(&self) -> Vec<String> {
        // The script finds the parent of a path by cutting at its last slash, so none may end with one.
        let without_trailing_slash = |dir: &String| match dir.trim_end_matches('/') {
            "" => "/".to_owned(),
            dir => dir.to_owned(),
        };

        let mut argv = Vec::from(sh(&[
            KEY_AND_VERSION_CHECKS,
            ADDRESSES,
            MOUNTS,
            FSTAB,
            NON_EMPTY_CHECK,
            INSIDE,
            LISTENERS,
            SEES_ALL,
            PROCESSES,
            PROCESS_DETAILS,
            END,
        ]));
        argv.push(self.program.clone());
        argv.push(self.certs_dir.as_ref().map(without_trailing_slash).unwrap_or_default());
        argv.push(self.authority_key.clone().unwrap_or_default());
        argv.push(self.dns_name.clone().unwrap_or_default());
        argv.push(self.store_count().to_string());
        argv.extend(self.directories.iter().map(|(dir, _)| without_trailing_slash(dir)));
        argv.extend(self.default_series());
        argv
    }
}
