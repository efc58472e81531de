//! Finds what is in the way of an installation, and what would make the first start of its node fail.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::recipe::{Place, Recipe, data_directories};
use super::remote::{Account, Remote, lines};
use crate::host_facts::installation::{Obstacle, PathKind, chown_command};
use crate::hosts::command::quote;
use crate::hosts::reply::{Reply, keyed};
use crate::ports::{HostTransport, PortError};
use crate::start_command::Arguments;
use crate::start_command::compose::{CPUS, Compose, FILE, TIME_ZONE_MOUNT};
use crate::words::size;

fn obstacle(what: impl Into<String>, cure: impl Into<String>) -> Obstacle {
    Obstacle { what: what.into(), cure: cure.into() }
}

/// Returns what would keep `user` from starting the unit's `command`: a program, directory or key that it
/// cannot use. If that cannot be tested, the error is returned as an obstacle.
pub(crate) async fn before_start<H: HostTransport + ?Sized>(
    host: &Remote<'_, H>,
    user: &str,
    command: &[String],
    in_container: bool,
) -> Vec<Obstacle> {
    let needs =
        required_access(command.first().map(String::as_str), &Arguments::parse(command), in_container);
    // The group is left empty, so that the script asks the unit for it.
    test_access(host, [user, ""], "start", needs).await.unwrap_or_else(|error| {
        vec![obstacle(
            format!("it is unknown whether {user} can run the node: {}", error.chain()),
            "fix that error",
        )]
    })
}

/// Lists the paths that the node's user must be able to use, as input of [`test_access`]. Each line has a
/// kind and a path, such as `store /var/lib/kaiwudb`. The other kinds are `program`, `certs` and `data`.
pub(super) fn required_access(program: Option<&str>, arguments: &Arguments, in_container: bool) -> String {
    let mut needs = Vec::new();
    if let Some(program) = program {
        needs.push(format!("program {program}"));
    }

    let place = if in_container { Place::Container } else { Place::Machine };
    for path in data_directories(arguments, place).filter(|path| path.starts_with('/')) {
        let kind = if arguments.stores().any(|store| store == path) {
            "store"
        } else if arguments.get("certs-dir").is_some_and(|dir| Path::new(dir) == Path::new(path)) {
            "certs"
        } else {
            "data"
        };
        needs.push(format!("{kind} {path}"));
    }
    lines(needs)
}

/// Tests on `host` whether the node's user can use each path in `needs`, which `required_access` has listed.
/// Returns an obstacle for each failure. `when` is `"start"` just before a start, or `"plan"` before the
/// installation, when directories may still be missing.
pub(super) async fn test_access<H: HostTransport + ?Sized>(
    host: &Remote<'_, H>,
    account: Account<'_>,
    when: &str,
    needs: String,
) -> Result<Vec<Obstacle>, PortError> {
    let reply = host.run_target_script(account, &["access", when], needs).await?;
    Ok(from_reply(&Reply::read(&reply), account))
}

/// Turns the problems that `target.sh` has found on a new host into messages with cures. For example, the
/// item `Kclosed /data` says that the node's user cannot enter /data.
///
/// The script reports each as a key and a value, which is mostly a path.
pub(super) fn from_reply(reply: &Reply<'_>, [user, group]: Account<'_>) -> Vec<Obstacle> {
    // Before a start the caller does not know the group.
    let group = if group.is_empty() { user } else { group };
    let command_to_own = |path: &str| {
        let chown = chown_command(user, path);
        if reply.has("Kno-user") {
            format!("groupadd -rf {group} && useradd -r -s /sbin/nologin -g {group} {user} && {chown}")
        } else {
            chown
        }
    };

    let items = BTreeSet::from_iter(reply.items().iter().filter_map(|item| keyed(item)));
    let found = items.into_iter().filter_map(|(key, value)| {
        let path = quote::quote(value);
        Some(match key {
            "closed" => obstacle(format!("{user} cannot enter {path}"), format!("run chmod o+x {path}")),
            "no-chroot" => obstacle(
                format!(
                    "chroot --userspec, which tests the rights of {user}, fails: {}",
                    value.escape_debug()
                ),
                "install GNU coreutils, because the chroot of BusyBox lacks that option",
            ),
            "unusable" => obstacle(
                format!("{user} cannot use {path} or its files"),
                format!("run {} && chmod u+rwx {path}", command_to_own(value)),
            ),
            "absent" => obstacle(
                format!("{path} does not exist"),
                format!("run mkdir -p {path} && {}", command_to_own(value)),
            ),
            "read-only" => obstacle(format!("{path} is on a read-only file system"), "mount it writable"),
            "program" => {
                obstacle(format!("{path} version fails as {user}"), "run it as that user to see why")
            }
            "no-zones" => {
                obstacle("it has no time zone data, without which kwbase does not start", "install tzdata")
            }
            "engine-down" => obstacle(
                format!("Docker does not answer: {}", value.escape_debug()),
                "run systemctl enable --now docker",
            ),
            "engine-disabled" => obstacle("Docker does not start at boot", "run systemctl enable docker"),
            "container" => obstacle("it has a container called kaiwudb-container", "remove or rename that"),
            "other-image" => obstacle(
                format!("{path} does not name the image that the model runs, and is not moved"),
                format!("remove that tag with docker rmi {path}; after an installation, undo and plan again"),
            ),
            _ => return None,
        })
    });
    found.collect()
}

pub(super) fn missing_programs(recipe: &Recipe) -> Vec<Obstacle> {
    let mut obstacles = Vec::new();
    for &program in &recipe.missing {
        let cure = match &recipe.compose_plugin {
            Some(plugin) if program == "docker-compose" => {
                format!("link the plugin: ln -s {} /usr/bin/docker-compose", quote::quote(plugin))
            }
            _ => format!("install {program}"),
        };
        obstacles.push(obstacle(format!("it has no {program} that only root can change"), cure));
    }
    obstacles
}

/// Returns the settings of a compose file that the new host cannot meet. Docker would report them only at the
/// first start, after which an undo removes nothing.
///
/// `engine` is the reply of `target.sh engine`, whose facts have the form `K<key> <value>`.
pub(super) fn unmet_settings(file: &Compose, engine: &Reply<'_>) -> Vec<Obstacle> {
    let mut obstacles = Vec::new();

    let cpus = file.get(CPUS).and_then(|cpus| cpus.parse::<f64>().ok());
    let cores =
        engine.items().iter().find_map(|item| item.strip_prefix("Kcores ")?.trim().parse::<f64>().ok());
    if let Some((cpus, cores)) = cpus.zip(cores)
        && cpus > cores
    {
        obstacles.push(obstacle(
            format!("it has {cores} cores, and Docker would refuse the model's limit of {cpus}"),
            format!("set cpus to at most {cores} in the model's {FILE} until the installation is done"),
        ));
    }

    if engine.has("Kno-localtime") && file.mounts().any(|mount| mount.node.text() == Some(TIME_ZONE_MOUNT)) {
        obstacles.push(obstacle(
            "it has no file /etc/localtime, which the container mounts",
            "link your time zone there, such as: ln -sfT /usr/share/zoneinfo/UTC /etc/localtime",
        ));
    }
    obstacles
}

/// Returns an obstacle unless `host` has the disk space to copy a container image of `image` bytes. `free`
/// must be at least twice that size, plus 1 GiB. An unknown `free` is an obstacle too.
pub(super) fn no_room(host: &str, image: u64, free: Option<u64>) -> Option<Obstacle> {
    let needed = image.saturating_mul(2).saturating_add(1 << 30);
    if free.is_some_and(|free| free >= needed) {
        return None;
    }

    let needed = size(needed);
    let has = free.map_or("an unknown amount".to_owned(), size);
    Some(obstacle(
        format!("the copy of the image needs {needed} in /var/lib of host {host}, which has {has}"),
        "free that space, or load the image on the new host yourself",
    ))
}

/// Returns the obstacles among the `paths` to install: those that something else occupies, and those that
/// other users than root can change.
///
/// `found` is the reply of `target.sh look`. `equal` lists the existing files that have the right content.
pub(super) fn conflicts(
    paths: &BTreeMap<String, PathKind>,
    found: &Reply<'_>,
    equal: &[String],
) -> Vec<Obstacle> {
    const DIRECTORY: char = 'D';
    const FILE_OR_LINK: char = 'F';
    const WRITABLE_BY_OTHERS: char = 'W';

    let directories = BTreeSet::from_iter(found.all(DIRECTORY));
    let files = BTreeSet::from_iter(found.all(FILE_OR_LINK));
    let is_directory = |kind: &PathKind| matches!(kind, PathKind::Directory | PathKind::DataDirectory);

    let mut different = Vec::new();
    for (path, kind) in paths {
        let is_occupied = if directories.contains(path.as_str()) {
            !is_directory(kind)
        } else {
            files.contains(path.as_str())
        };
        if is_occupied && !equal.contains(path) {
            different.push(path.as_str());
        }
    }

    // A directory that others may write in matters only if a file is installed below it.
    let mut writable = Vec::new();
    for directory in found.all(WRITABLE_BY_OTHERS) {
        let holds_file =
            paths.iter().any(|(path, kind)| !is_directory(kind) && Path::new(path).starts_with(directory));
        if holds_file && !different.contains(&directory) {
            writable.push(directory);
        }
    }

    let mut obstacles = Vec::new();
    let different = quote::line(different);
    if !different.is_empty() {
        obstacles.push(obstacle(
            format!("these paths exist, differ, and are not overwritten: {different}"),
            "move them away",
        ));
    }
    let writable = quote::line(writable);
    if !writable.is_empty() {
        obstacles.push(obstacle(
            "other users than root could change files that root reads or runs",
            format!("run chown root: {writable} && chmod go-w {writable}"),
        ));
    }
    obstacles
}
