//! The installation of a member, as `model.sh` reports it.

use std::collections::BTreeMap;
use std::path::Path;

use crate::hosts::reply::{Reply, keyed};

#[derive(Clone)]
pub(super) struct Text {
    pub(super) path: String,
    pub(super) mode: u32,
    pub(super) text: String,
}

#[derive(Clone, Default)]
pub(super) struct Service {
    /// The unit's file, then its drop-ins.
    pub(super) units: Vec<Text>,
    pub(super) environments: Vec<Text>,
    /// The compose file, if the unit runs docker-compose, and the environment file of its container.
    pub(super) compose_file: Option<Text>,
    pub(super) container_environment: Option<Text>,
    /// The id and the size of the image that the container runs.
    pub(super) image: Option<(String, u64)>,
    /// The bytes that are free for an archive of the image.
    pub(super) free: Option<u64>,
    pub(super) max_map_count: Option<u64>,
    pub(super) user: String,
    pub(super) group: String,
    pub(super) home: String,
    pub(super) closed: Closed,
}

/// The files that belong to a program.
#[derive(Clone, Default)]
pub(super) struct Files {
    /// Path, permission bits and size.
    pub(super) programs: Vec<(String, u32, u64)>,
    /// Links beside the programs, with the paths that they finally lead to.
    pub(super) links: Vec<(String, String)>,
    /// Links in the system's directories that may lead to a program or script.
    pub(super) system_links: Vec<(String, String)>,
    /// Directories of the programs that `ld.so.conf` names.
    pub(super) library_path: Vec<String>,
    /// Helper scripts, and the installer's records.
    pub(super) texts: Vec<Text>,
    /// The directory of the programs, unless other software shares it.
    pub(super) top: Option<String>,
    pub(super) closed: Closed,
}

/// The paths that fewer users can read than the modes of their files say, each with the permission bits that a copy
/// of those files may keep. The directories of a copy are public.
#[derive(Clone, Default)]
pub(super) struct Closed(BTreeMap<String, u32>);

impl Closed {
    const ALL: u32 = 0o777;

    fn note(&mut self, kind: &str, path: &str) {
        let bits = if kind == "root-only" { 0o700 } else { 0o770 };
        *self.0.entry(path.to_owned()).or_insert(Self::ALL) &= bits;
    }

    pub(super) fn allowed_bits(&self, path: &str) -> u32 {
        let limits = Path::new(path).ancestors().filter_map(|above| self.0.get(above.to_str()?));
        limits.fold(Self::ALL, |allowed, limit| allowed & limit)
    }
}

fn parse_mode(octal: &str) -> Option<u32> {
    u32::from_str_radix(octal, 8).ok()
}

/// Parses a file that is reported as two items: `MODE PATH`, then its text.
fn parse_file(head: &str, text: Option<&str>) -> Result<Text, &'static str> {
    let (bits, path) = head.split_once(' ').ok_or(MALFORMED)?;
    let mode = parse_mode(bits).ok_or(MALFORMED)?;
    let text = text.ok_or(MALFORMED)?;
    Ok(Text { path: path.to_owned(), mode, text: text.to_owned() })
}

/// Parses `MODE BYTES PATH`.
fn parse_program(item: &str) -> Option<(String, u32, u64)> {
    let (bits, rest) = item.split_once(' ')?;
    let (bytes, path) = rest.split_once(' ')?;
    Some((path.to_owned(), parse_mode(bits)?, bytes.parse().ok()?))
}

const MALFORMED: &str = "its reply cannot be parsed";

impl Service {
    /// Parses the reply to the action `service` of `model.sh`. A file takes two items: its mode and path,
    /// then its text.
    pub(super) fn parse(reply: &Reply<'_>) -> Result<Self, String> {
        let mut service = Self::default();
        let mut items = reply.items().iter().copied();
        while let Some(item) = items.next() {
            // The tags of files are `U` for the unit or a drop-in, `V` for an environment file of the unit,
            // `C` for the compose file, and `W` for the container's environment file.
            match (item.split_at_checked(1), keyed(item)) {
                (Some(("U", head)), _) => service.units.push(parse_file(head, items.next())?),
                (Some(("V", head)), _) => service.environments.push(parse_file(head, items.next())?),
                (Some(("C", head)), _) => service.compose_file = Some(parse_file(head, items.next())?),
                (Some(("W", head)), _) => {
                    service.container_environment = Some(parse_file(head, items.next())?)
                }

                (_, Some(("compose-other", path))) => {
                    return Err(format!(
                        "docker-compose also reads {path}, which KWDB's installer does not write"
                    ));
                }
                (_, Some(("image", image))) => {
                    let (id, bytes) = image.split_once(' ').ok_or(MALFORMED)?;
                    service.image = Some((id.to_owned(), bytes.parse().map_err(|_| MALFORMED)?));
                }
                (_, Some((kind @ ("private" | "root-only"), path))) => service.closed.note(kind, path),
                (_, Some(("free", bytes))) => service.free = bytes.parse().ok(),
                (_, Some(("maps", count))) => service.max_map_count = count.parse().ok(),
                (_, Some(("user", name))) => name.clone_into(&mut service.user),
                (_, Some(("group", name))) => name.clone_into(&mut service.group),
                (_, Some(("home", path))) => path.clone_into(&mut service.home),
                _ => {}
            }
        }
        Ok(service)
    }
}

impl Files {
    /// Parses the reply to the action `files` of `model.sh`. The target of a link, or the text of a file, is
    /// the item after its path.
    pub(super) fn parse(reply: &Reply<'_>) -> Result<Self, String> {
        let mut files = Self::default();
        let mut real_top = None;
        let mut items = reply.items().iter().copied();
        while let Some(item) = items.next() {
            // The tags are `F` for a file to copy, `L` for a link among those, `S` for a link from a system
            // directory, `N` for a line of the library path, and `T` for a text to adapt.
            match (item.split_at_checked(1), keyed(item)) {
                (Some(("F", file)), _) => files.programs.push(parse_program(file).ok_or(MALFORMED)?),
                (Some(("L", path)), _) => {
                    let target = items.next().ok_or(MALFORMED)?;
                    files.links.push((path.to_owned(), target.to_owned()));
                }
                (Some(("S", path)), _) => {
                    let target = items.next().ok_or(MALFORMED)?;
                    files.system_links.push((path.to_owned(), target.to_owned()));
                }
                (Some(("N", path)), _) => files.library_path.push(path.trim().to_owned()),
                (Some(("T", head)), _) => files.texts.push(parse_file(head, items.next())?),
                (Some(("B", path)), _) => return Err(format!("{path} is a device")),
                (Some(("R", path)), _) => {
                    return Err(format!("{path} cannot be read; set sudo = true for the host"));
                }
                (_, Some((kind @ ("private" | "root-only"), path))) => files.closed.note(kind, path),
                (_, Some(("top", path))) => files.top = Some(path.to_owned()),
                (_, Some(("real-top", path))) => real_top = Some(format!("{path}/")),
                _ => {}
            }
        }

        // `top` is the directory of the installation. It may be a link, such as /opt/kwdb to the `real_top`
        // /opt/kwdb-3.2. Its copy is a plain directory, so a link to /opt/kwdb-3.2/x must lead to
        // /opt/kwdb/x.
        if let Some((top, real_top)) = files.top.as_ref().zip(real_top) {
            for (_, target) in &mut files.links {
                if let Some(below) = target.strip_prefix(&real_top) {
                    *target = format!("{top}/{below}");
                }
            }
        }
        Ok(files)
    }
}
