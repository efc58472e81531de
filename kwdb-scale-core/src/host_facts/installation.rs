//! The installation of KWDB on a bare host, as a copy of a member's.
//!
//! An [`Installation`] lists what will be created, and never the contents of a file. It is carried out in
//! several [actions](InstallAction), so that each is short and can be repeated after a crash.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::topology::{Address, HostName};
use crate::util::quote;

/// Programs are divided into chunks of this size. Journals count parts, so this and the next number must not
/// change.
pub(crate) const CHUNK: u64 = 4 << 20;
/// Number of chunks that one action copies.
const CHUNKS_PER_ACTION: usize = 16;

/// The account and the paths that an installation creates on a host.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Installation {
    /// The member that is copied.
    pub model: HostName,
    /// The user that runs the node.
    pub user: String,
    /// The user's group.
    pub group: String,
    /// The user's home directory, or `None` if the user exists already.
    pub home: Option<String>,
    /// The paths, parents first.
    pub paths: Vec<NewPath>,
    /// The files and links that the host has already, equal to what would be created. They are neither
    /// written nor removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub existing: Vec<String>,
    /// The node's start command without `--join`, for display. Values that may be secrets are redacted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The limits that are copied, for display, such as `CPUQuota=200%`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<String>,
    /// The lines that have the model's address outside of KWDB's flags, each with what the copy makes of it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unclear_lines: Vec<String>,
    /// The node's container, if the unit runs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<Box<NewContainer>>,
}

/// The container that the unit of an [`Installation`] runs.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct NewContainer {
    /// The name of the image in the compose file.
    pub tag: String,
    /// The id of the image that the model runs.
    pub image: String,
    /// The size of the image, or `None` if the host has it already.
    pub bytes: Option<u64>,
    /// `true` if the container is privileged.
    pub privileged: bool,
    /// The mounts, each as `MACHINE:CONTAINER`.
    pub mounts: Vec<String>,
}

/// A reason why a host cannot be installed, or why its node would not start.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Obstacle {
    pub(crate) what: String,
    pub(crate) cure: String,
}

/// Returns the shell command that gives a directory and its contents to a user.
pub(crate) fn chown_command(user: &str, directory: &str) -> String {
    // The slash follows a link.
    quote::line(["chown", "-R", &format!("{user}:"), &format!("{}/", directory.trim_end_matches('/'))])
}

/// A path that an [`Installation`] creates.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct NewPath {
    /// The absolute path.
    pub path: String,
    /// The kind of file.
    pub kind: PathKind,
}

/// The kinds of [`NewPath`]. All but [`DataDirectory`](Self::DataDirectory) belong to root.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PathKind {
    /// A directory.
    Directory,
    /// A directory of the node's user. If it exists and is empty, only its owner changes.
    DataDirectory,
    /// A program or library, which is copied unchanged.
    Program {
        /// Its size.
        bytes: u64,
        /// Its permission bits.
        mode: u32,
    },
    /// A symbolic link.
    Link {
        /// The text of the link.
        target: String,
    },
    /// A unit, script or configuration file, which is adapted to the host.
    Configuration,
}

/// One action of an [`Installation`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum InstallAction {
    /// Create the user and the directories.
    Account,
    /// Copy a part of the programs. A file is verified and put in place by the part that has its end.
    Programs {
        /// The number of the part, from 1.
        part: usize,
        /// The number of parts.
        of: usize,
    },
    /// Create the links, try the program, and write the configuration. The unit is written last.
    Service,
    /// Remove what the other actions have created.
    Remove,
    /// Write the image to a temporary archive on the model.
    SaveImage,
    /// Copy a part of that archive.
    Image {
        /// The number of the part, from 1.
        part: usize,
        /// The number of parts.
        of: usize,
    },
    /// Load the image on the host, and remove both archives.
    LoadImage,
}

/// A request to perform one action of an installation.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct InstallHost {
    /// The host.
    pub host: HostName,
    /// The installation, as it was planned.
    pub installation: Installation,
    /// The action.
    pub action: InstallAction,
    /// The members that the node will join.
    pub join: Vec<Address>,
    /// Time limit.
    pub deadline: Duration,
}

/// Up to [`CHUNK`] bytes of a program.
#[derive(Clone, Copy)]
pub(crate) struct Chunk<'a> {
    pub(crate) path: &'a str,
    /// The size of the whole file.
    pub(crate) bytes: u64,
    pub(crate) mode: u32,
    pub(crate) index: u64,
}

impl Chunk<'_> {
    pub(crate) fn len(&self) -> u64 {
        self.bytes.saturating_sub(self.index * CHUNK).min(CHUNK)
    }

    pub(crate) fn is_last(&self) -> bool {
        (self.index + 1).saturating_mul(CHUNK) >= self.bytes
    }
}

impl Installation {
    /// Divides all programs into chunks, in the order of copying. An empty file has one chunk too.
    fn chunks(&self) -> impl Iterator<Item = Chunk<'_>> {
        let programs = self.paths.iter().filter_map(|new| match new.kind {
            PathKind::Program { bytes, mode } => Some((new.path.as_str(), bytes, mode)),
            _ => None,
        });
        programs.flat_map(|(path, bytes, mode)| {
            (0..bytes.div_ceil(CHUNK).max(1)).map(move |index| Chunk { path, bytes, mode, index })
        })
    }

    /// Returns the uncompressed size of the programs and the image.
    pub(crate) fn bytes_to_copy(&self) -> u64 {
        self.program_bytes().saturating_add(self.image_bytes().unwrap_or(0))
    }

    fn program_bytes(&self) -> u64 {
        let sizes = self.paths.iter().map(|new| match new.kind {
            PathKind::Program { bytes, .. } => bytes,
            _ => 0,
        });
        sizes.fold(0, u64::saturating_add)
    }

    /// Returns the chunks of one [`InstallAction::Programs`].
    pub(crate) fn part(&self, part: usize) -> Vec<Chunk<'_>> {
        self.chunks()
            .skip(part.saturating_sub(1).saturating_mul(CHUNKS_PER_ACTION))
            .take(CHUNKS_PER_ACTION)
            .collect()
    }

    /// Returns the actions in order. The programs and the image are each copied in parts, numbered from 1 to
    /// `of`.
    pub(crate) fn actions(&self) -> impl Iterator<Item = InstallAction> {
        let of = self.chunks().count().div_ceil(CHUNKS_PER_ACTION);
        let programs = (1..=of).map(move |part| InstallAction::Programs { part, of });

        let image = self.image_bytes().map(|bytes| {
            let chunks = usize::try_from(bytes.div_ceil(CHUNK)).unwrap_or(usize::MAX);
            let of = chunks.div_ceil(CHUNKS_PER_ACTION).max(1);
            let parts = (1..=of).map(move |part| InstallAction::Image { part, of });
            [InstallAction::SaveImage].into_iter().chain(parts).chain([InstallAction::LoadImage])
        });
        let image_if_any = image.into_iter().flatten();

        [InstallAction::Account]
            .into_iter()
            .chain(programs)
            .chain(image_if_any)
            .chain([InstallAction::Service])
    }

    /// Returns the size of the container's image, or `None` if no image has to be copied.
    fn image_bytes(&self) -> Option<u64> {
        self.container.as_ref()?.bytes
    }

    /// Returns the bytes that are left to copy when an action begins, and the bytes in all. `None` if the
    /// action copies nothing.
    pub(crate) fn bytes_left_at(&self, action: InstallAction) -> Option<(u64, u64)> {
        match action {
            InstallAction::Programs { part, .. } => {
                let bytes_after = |chunks| self.chunks().skip(chunks).map(|chunk| chunk.len()).sum();
                let copied_chunks = part.saturating_sub(1).saturating_mul(CHUNKS_PER_ACTION);
                Some((bytes_after(copied_chunks), bytes_after(0)))
            }
            InstallAction::Image { part, of } => {
                let bytes = self.image_bytes()?;
                let copied = bytes_in_parts(bytes, part.saturating_sub(1), of);
                Some((bytes - copied, bytes))
            }
            _ => None,
        }
    }

    /// Describes what the installation creates, with one line for each kind, such as `links: …`. A long line
    /// names only its first paths, and counts the rest.
    pub(crate) fn listing(&self) -> Vec<String> {
        let mut lines = Vec::new();
        // The plan has a home only if it creates the user.
        if self.home.is_some() {
            lines.push(format!("user {}, without a login or sudo", self.user));
        }

        let groups = [
            (
                format!("directories of {}", self.user),
                self.paths_where(|kind| *kind == PathKind::DataDirectory),
            ),
            ("directories".to_owned(), self.paths_where(|kind| *kind == PathKind::Directory)),
            (
                format!("programs ({})", crate::words::size(self.program_bytes())),
                self.paths_where(|kind| matches!(kind, PathKind::Program { .. })),
            ),
            ("links".to_owned(), self.paths_where(|kind| matches!(kind, PathKind::Link { .. }))),
            ("configuration".to_owned(), self.paths_where(|kind| *kind == PathKind::Configuration)),
            ("there already, and left alone".to_owned(), self.existing.iter().map(String::as_str).collect()),
        ];
        for (title, paths) in groups {
            if !paths.is_empty() {
                lines.push(format!("{title}: {}", abbreviate_list(&paths)));
            }
        }

        if let Some(container) = &self.container {
            lines.extend(describe_container(container));
        }
        if !self.limits.is_empty() {
            lines.push(format!("limits: {}", self.limits.join(", ")));
        }
        lines
    }

    fn paths_where(&self, is_wanted: fn(&PathKind) -> bool) -> Vec<&str> {
        self.paths.iter().filter(|new| is_wanted(&new.kind)).map(|new| new.path.as_str()).collect()
    }
}

/// Names the first paths, and counts the rest.
fn abbreviate_list(paths: &[&str]) -> String {
    const NAMED: usize = 12;

    let named = Vec::from_iter(paths.iter().copied().take(NAMED)).join(", ");
    if paths.len() <= NAMED {
        return named;
    }
    format!("{named} and {} more, which the plan's file lists", paths.len() - NAMED)
}

fn describe_container(container: &NewContainer) -> [String; 2] {
    let NewContainer { tag, image, bytes, privileged, mounts } = container;
    let id: String = image.trim_start_matches("sha256:").chars().take(12).collect();
    let size = bytes.map_or("there already".to_owned(), |bytes| format!("{} MiB", bytes.div_ceil(1 << 20)));
    let rights = if *privileged { "privileged, with full access to the host" } else { "not privileged" };

    [format!("image: {tag} ({id}, {size})"), format!("container: {rights}; mounts {}", mounts.join(", "))]
}

/// Returns the bytes in the first `parts` of `of` equal parts.
pub(crate) fn bytes_in_parts(bytes: u64, parts: usize, of: usize) -> u64 {
    u64::try_from(u128::from(bytes) * parts.min(of) as u128 / of.max(1) as u128).unwrap_or(bytes)
}

/// Describes the action, such as `copy programs (2 of 5)`.
impl fmt::Display for InstallAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Account => f.write_str("create the user and the directories"),
            Self::Programs { part, of } => write!(f, "copy programs ({part} of {of})"),
            Self::Service => f.write_str("set up the service"),
            Self::Remove => f.write_str("remove the installation"),
            Self::SaveImage => f.write_str("save the model's image for the copy"),
            Self::Image { part, of } => write!(f, "copy the image ({part} of {of})"),
            Self::LoadImage => f.write_str("load the image"),
        }
    }
}
