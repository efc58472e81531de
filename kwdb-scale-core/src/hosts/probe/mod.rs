//! The one script that looks at a host, and its command line.
//!
//! Two constants make it: one that runs on the machine, and one that it runs in turn, behind the host's prefix where
//! there is one (`docker exec …`), so that one exec tells both what only the machine knows and what kwbase will meet.
//! Paths reach them as positional arguments only. They are for any POSIX sh, and change nothing but this: to learn
//! whether files can be made in a directory, an empty file `.kwdb-scale-PID` is made there and removed at once. In a
//! directory that holds a node's files nothing is made; there the permission bits answer. Whatever might hang (a dead
//! network file system, a service manager, an engine) is given 5 seconds where there is a `timeout`.
//!
//! Who needs more of the machine than this adds a script of its own ([`Also`]), so that a host is asked once all the same.
//!
//! The answer is a list of items that end with a NUL byte and begin with a letter, so that no file name, however
//! strange, can be taken for something else:
//!
//! | item | meaning |
//! |---|---|
//! | `K<key> <value>` | a fact by its key; the keys stand in `read` |
//! | `X<item>` | an item of the script that was added |
//! | `S<state>` | the next directory: `absent`, `dir`, `denied`, or `other` (neither absent nor a directory) |
//! | `N<name>` | an entry of it; names that KWDB uses come first, and again among the others |
//! | `M` | it holds more entries than are told |
//! | `P` | what is mounted in it can be told |
//! | `P<path>` | something is mounted there: the directory itself, or a place below |
//! | `W` | the directory above may not be written, so that this one cannot be renamed |
//! | `B<address>` | what the last node there advertised, by `kwbase.advertise-addr`; nothing where that cannot be read |
//! | `A<path>` | what lies beside the directory under a name to which old data is moved aside |
//! | `C+` or `C-<name>` | a file of the certificate directory can be read, or cannot |
//! | `T`, `L<hex>` | the kernel's table of sockets could be read; an address and port in it that listens |
//! | `E` | the end of the inner part; without it that part was cut off and counts for nothing |
//! | `Z<code>` | the end, with the exit code of the inner part; an answer without it counts for nothing |

mod certificates;
pub(crate) mod installed;
pub(crate) mod launch;
pub(crate) mod network;
pub(crate) mod processes;
pub(crate) mod read;
#[cfg(test)]
mod tests;
mod told;
pub(crate) mod users;

pub(crate) use certificates::pair;
use processes::{KEPT, PROCESSES};

use crate::host_facts::{CONTAINER, Described, DirectoryUse, Owner, UNIT, series_in};
use crate::topology::Address;

/// Whether a directory holds anything.
pub(crate) const USED: &str = include_str!("used.sh");

/// What would start a container again. The stop of a node asks it, too.
pub(crate) const RETURNS: &str = include_str!("returns.sh");

/// What every part begins with.
pub(crate) const COMMON: &str = include_str!("common.sh");

/// Whether a key is that of a certificate, and what a program says of its version. Also defines `run_kwbase`.
pub(crate) const LOOKS: &str = concat!(include_str!("../command/image.sh"), include_str!("looks.sh"));

/// What is mounted at a directory, which is named by its physical path, and below it: each place is given to a function.
/// Blanks are escaped in the kernel's table (`\040`). The clearing of old data asks it, too.
pub(crate) const MOUNTS: &str = include_str!("mounts.sh");

/// Finds file systems of `/etc/fstab` that should be mounted above a directory. Needs [`MOUNTS`].
const FSTAB: &str = include_str!("fstab.sh");

/// The first reading of the clock.
const CLOCK: &str = r#"emit "Kclock $(date +%s.%N)"
"#;

/// Whether the user is root, or sudo takes no password.
const MAY_ROOT: &str = include_str!("may_root.sh");

/// What only the machine knows. Arguments: container engines in one word, the name of the container, that of the unit, the
/// directory for the output of a start or nothing, the [places](users::places) of the node's directories, and the
/// command line of the inner part.
const OUTSIDE: &str = include_str!("outside.sh");

/// What a node of the host will meet. Arguments: the program, the certificate directory or nothing, the file of the
/// authority's private key or nothing, how many of the directories that follow must be empty, and the directories.
/// Temporary directories of certificates are found by the names that `certs::install` and `certs::on_host` give them.
const INSIDE: &str = include_str!("inside.sh");

/// What listens, by the kernel's table. The look whether a node runs asks it, too.
pub(crate) const LISTENERS: &str = include_str!("listeners.sh");

/// Whether the processes of all users are seen: else that none is found means nothing. What hides them (`hidepid`) hides the first
/// one, too, unless that is the user's own, as in a container: there only who may trace others (`CAP_SYS_PTRACE`) sees them.
pub(crate) const SEES_ALL: &str = include_str!("sees_all.sh");

/// The end of the inner part.
const END: &str = "emit E\n";

/// A script that looks at the machine as well: within the probe, or [alone](Self::alone). It finds `emit`, which gives an item
/// of its answer, `bound`, before what might hang, and `may_root`, `yes` or `no`.
#[derive(Clone, Debug)]
pub(crate) struct Also {
    /// The script.
    pub(crate) script: String,
    /// Its positional arguments.
    pub(crate) arguments: Vec<String>,
}

impl Also {
    /// Its part of the probe, after which its arguments are gone.
    fn part(&self) -> String {
        let (script, count) = (&self.script, self.arguments.len());
        // In a shell of its own, so that it takes no name of the probe's.
        format!("(\nemit() {{ printf 'X%s\\0' \"$1\"; }}\n{script}\n) </dev/null\nshift {count}\n")
    }

    /// The command line that runs it without the probe.
    pub(crate) fn alone(self) -> Vec<String> {
        let mut argv: Vec<String> = sh(&[MAY_ROOT, &self.script]).into();
        argv.extend(self.arguments);
        argv
    }
}

/// A shell script that begins with [`COMMON`].
pub(crate) fn sh(parts: &[&str]) -> [String; 4] {
    ["sh".to_owned(), "-c".to_owned(), format!("{COMMON}{}", parts.concat()), "sh".to_owned()]
}

/// Where the installer's container may be.
const ENGINES: &str = "docker podman";

/// What the probe is to look at.
#[derive(Clone, Debug)]
pub(crate) struct Question {
    /// The program.
    pub(crate) program: String,
    /// What leads to it from the machine.
    pub(crate) prefix: Vec<String>,
    /// What owns the processes of the host's nodes: its unit or container is looked at, else the installer's.
    pub(crate) owner: Owner,
    /// What that must start.
    pub(crate) described: Option<Described>,
    /// At which addresses the node will listen, those that are names or stand for all of them left out.
    pub(crate) binds: Vec<Address>,
    /// The directory for the output of a start, where it is one that the start does not make.
    pub(crate) output_dir: Option<String>,
    /// The certificate directory of a secure host.
    pub(crate) certs_dir: Option<String>,
    /// The file of the authority's private key, where it is this host's.
    pub(crate) authority_key: Option<String>,
    /// Directories, those that must be empty first.
    pub(crate) directories: Vec<(String, DirectoryUse)>,
    /// What else looks at the machine.
    pub(crate) also: Option<Also>,
}

impl Question {
    /// How many of the directories must be empty before a node starts here.
    pub(crate) fn stores(&self) -> usize {
        self.directories.iter().filter(|(_, purpose)| *purpose != DirectoryUse::External).count()
    }

    /// Where time-series data lies without `--ts-store`. A mount or a link may put it on a disk of its own.
    fn default_series(&self) -> Option<String> {
        let first = |wanted| self.directories.iter().find(|(_, purpose)| *purpose == wanted);
        let (store, _) = first(DirectoryUse::Store).filter(|_| first(DirectoryUse::TimeSeries).is_none())?;
        Some(series_in(store))
    }

    /// The command line, which begins on the machine itself.
    pub(crate) fn argv(&self) -> Vec<String> {
        // A slash at the end would let the search for an existing parent stop at the directory's own name.
        let bare = |dir: &String| match dir.trim_end_matches('/') {
            "" => "/".to_owned(),
            dir => dir.to_owned(),
        };
        let also = self.also.as_ref().map(Also::part).unwrap_or_default();
        let mut argv: Vec<String> = sh(&[
            CLOCK,
            MAY_ROOT,
            &also,
            RETURNS,
            launch::SCRIPT,
            crate::logout::SCRIPT,
            SEES_ALL,
            users::USERS,
            OUTSIDE,
        ])
        .into();
        argv.extend(self.also.iter().flat_map(|also| also.arguments.iter().cloned()));
        let (mut engines, mut container, mut unit) = (ENGINES, CONTAINER, UNIT);
        match &self.owner {
            Owner::Container { engine, name } => (engines, container) = (engine, name),
            Owner::Systemd { unit: name } => unit = name,
            Owner::Quit | Owner::Pid => {}
        }
        argv.extend([engines, container, unit].map(str::to_owned));
        argv.push(self.output_dir.clone().unwrap_or_default());
        let stores = self.directories.iter().take(self.stores()).map(|(dir, _)| dir.as_str());
        argv.push(users::places(&self.prefix, stores));
        argv.extend(self.prefix.iter().cloned());
        argv.extend(sh(&[LOOKS, MOUNTS, FSTAB, USED, INSIDE, LISTENERS, SEES_ALL, PROCESSES, KEPT, END]));
        argv.push(self.program.clone());
        argv.push(self.certs_dir.as_ref().map(bare).unwrap_or_default());
        argv.push(self.authority_key.clone().unwrap_or_default());
        argv.push(self.stores().to_string());
        argv.extend(self.directories.iter().map(|(dir, _)| bare(dir)));
        argv.extend(self.default_series());
        argv
    }
}
