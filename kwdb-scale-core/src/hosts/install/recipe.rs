//! Derives the files of a new host from those of its model.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

use super::flags;
use super::model::{Files, Service, Text};
use super::unit::{self, Adapted, Tools};
use crate::host_facts::{MODE_FILE, NODE_FILE};
use crate::hosts::command::{HTTP_PORT, KwbaseHost};
use crate::installation::PathKind;
use crate::start_command::{Arguments, compose};
use crate::topology::{Address, is_any, join_address, with_port};

const UNITS: &str = "/etc/systemd/system";

/// Everything that a bare host needs.
pub(super) struct Recipe {
    /// Each path with all its parents.
    pub(super) paths: BTreeMap<String, PathKind>,
    /// The contents of the [`PathKind::Configuration`] files. The unit is the last.
    pub(super) texts: Vec<Text>,
    pub(super) max_map_count: Option<u64>,
    pub(super) service: Service,
    /// The programs that the unit needs, and that the host lacks.
    pub(super) missing: BTreeSet<&'static str>,
    /// The path of the `docker compose` plugin, if the host has one.
    pub(super) compose_plugin: Option<String>,
    /// The start command for display.
    pub(super) command: String,
}

/// Returns the directories of the machine that a node uses. Those below a store are left out: kwbase creates them, and a new store is empty.
pub(super) fn data_directories(arguments: &Arguments, in_container: bool) -> impl Iterator<Item = &str> {
    let others = ["certs-dir", "ts-store", "log-dir", "sql-audit-dir", "temp-dir", "external-io-dir"];
    let others = others
        .into_iter()
        .take(if in_container { 1 } else { usize::MAX })
        .flat_map(|name| arguments.all(name));
    let is_own = |path: &&str| {
        !["", "disabled"].contains(path)
            && !arguments.stores().any(|store| Path::new(path).starts_with(store))
    };
    arguments.stores().chain(others.filter(is_own).map(|path| path.trim_end_matches('/')))
}

/// Returns the mode of a copy that belongs to root. The node's user may read and run what the model's owner could, through its group.
fn root_mode(mode: u32) -> u32 {
    let owners = (mode >> 6) & 0o5;
    0o200 | owners << 6 | owners << 3 | mode & 0o5
}

/// Returns the recipe for `host`, whose unit is called `unit`, or the reason why the model cannot be copied.
pub(super) fn recipe(
    model: &Service,
    files: &Files,
    host: &KwbaseHost,
    unit: &str,
    join: &[Address],
    tools: &Tools,
) -> Result<Recipe, String> {
    let in_container = model.compose_file.is_some();
    if in_container && model.user != "root" {
        return Err(format!(
            "its unit runs docker-compose as {}, who would need the rights of root",
            model.user
        ));
    }
    if in_container && !host.has_program_in_image() {
        return Err(format!(
            "it runs a container, so host {} needs program = \"{}\"",
            host.name,
            compose::PROGRAM
        ));
    }
    let Adapted { service, max_map_count, missing, command } = unit::adapt(model, host, join, tools)?;
    if let Some(name) = [&service.user, &service.group].into_iter().find(|name| !is_account(name)) {
        return Err(format!("its unit runs as '{name}', which is not a plain account name"));
    }
    let mut texts: Vec<Text> = files.texts.iter().map(|file| helper(file, &service, host, join)).collect();
    let generated = |path: &str, text: String| Text { path: path.to_owned(), mode: 0o644, text };
    if !files.library_path.is_empty() {
        texts.push(generated("/etc/ld.so.conf.d/kaiwudb.conf", files.library_path.join("\n") + "\n"));
    }
    texts.iter_mut().for_each(|file| file.mode = root_mode(file.mode));
    // Only systemd and docker-compose read these, as root.
    let private = |file: &Text, path: String| Text {
        path,
        mode: 0o600 | if file.mode & 0o004 == 0 { 0 } else { 0o044 },
        text: file.text.clone(),
    };
    for file in service.environments.iter().chain(&service.container_environment).chain(&service.compose_file)
    {
        texts.retain(|other| other.path != file.path);
        texts.push(private(file, file.path.clone()));
    }
    let unit = format!("{UNITS}/{}.service", unit.trim_end_matches(".service"));
    let (main, drop_ins) = service.units.split_first().ok_or("it has no unit")?;
    if main.path.contains('@') {
        return Err(format!("{} is a template", main.path));
    }
    texts.extend(
        drop_ins.iter().map(|file| {
            private(file, format!("{unit}.d/{}", file.path.rsplit('/').next().unwrap_or_default()))
        }),
    );
    texts.push(private(main, unit));

    let programs = files.programs.iter().map(|(path, mode, bytes)| {
        (path.clone(), PathKind::Program { bytes: *bytes, mode: root_mode(*mode) })
    });
    let mut paths: BTreeMap<String, PathKind> = programs.collect();
    paths.extend(texts.iter().map(|file| (file.path.clone(), PathKind::Configuration)));
    add_links(&mut paths, files)?;
    if !in_container && !paths.contains_key(&host.program) && host.program.contains('/') {
        return Err(format!("it has no {}, which is the program of host {}", host.program, host.name));
    }
    add_directories(&mut paths, &service)?;
    let is_plain = |path: &str| {
        path.starts_with('/')
            && !path.contains(char::is_control)
            && !Path::new(path).components().any(|part| part == Component::ParentDir)
    };
    match paths.keys().find(|path| !is_plain(path)) {
        Some(path) => Err(format!("'{}' is not a plain absolute path", path.escape_debug())),
        None => Ok(Recipe {
            paths,
            texts,
            max_map_count,
            service,
            missing,
            compose_plugin: tools.get("compose plugin").cloned(),
            command,
        }),
    }
}

fn is_account(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

fn has_below(paths: &BTreeMap<String, PathKind>, directory: &str) -> bool {
    paths.keys().any(|path| Path::new(path).starts_with(directory))
}

/// Adds the links to files that are copied.
fn add_links(paths: &mut BTreeMap<String, PathKind>, files: &Files) -> Result<(), String> {
    for (path, target) in &files.links {
        if has_below(paths, target) {
            paths.insert(path.clone(), PathKind::Link { target: target.clone() });
        } else if !files.top.as_ref().is_some_and(|top| Path::new(target).starts_with(top)) {
            return Err(format!("the link {path} leads to {target}, outside of the files that are copied"));
        }
    }
    for (path, target) in &files.system_links {
        if paths.contains_key(target) {
            paths.entry(path.clone()).or_insert_with(|| PathKind::Link { target: target.clone() });
        }
    }
    Ok(())
}

fn add_directories(paths: &mut BTreeMap<String, PathKind>, service: &Service) -> Result<(), String> {
    let arguments = service.arguments_on_machine();
    let directories = || data_directories(&arguments, service.compose_file.is_some());
    // Refuse this layout, because the node's user owns its data directories and could replace a file that
    // root will run.
    if let Some(directory) = directories().find(|directory| has_below(paths, directory)) {
        return Err(format!("the node writes in {directory}, which also holds programs or configuration"));
    }
    let home =
        Some(service.home.as_str()).filter(|home| home.starts_with("/home/") && !has_below(paths, home));
    paths.extend(directories().chain(home).map(|path| (path.to_owned(), PathKind::DataDirectory)));
    let working = service.working_directory().map(|path| format!("{}/*", path.trim_end_matches('/')));
    let outputs = service.output_files();
    let parents =
        paths.keys().chain(&working).chain(&outputs).flat_map(|path| Path::new(path).ancestors().skip(1));
    let parents: Vec<String> =
        parents.filter_map(Path::to_str).filter(|path| path.len() > 1).map(str::to_owned).collect();
    for parent in parents {
        paths.entry(parent).or_insert(PathKind::Directory);
    }
    Ok(())
}

/// Adapts a helper script, or a record of the installer (`create_info_files` in kaiwudb_install.sh).
fn helper(file: &Text, service: &Service, host: &KwbaseHost, join: &[Address]) -> Text {
    // The records describe the machine. A script runs kwbase where the node runs.
    let (arguments, on_machine) = (service.arguments(), service.arguments_on_machine());
    let (name, port) = host.rpc_address().as_ref().map(with_port).unwrap_or_default();
    let with_lines = |new: &[(usize, String)]| {
        let line = |(index, old): (usize, &str)| {
            format!("{}\n", new.iter().find(|(at, _)| *at == index).map_or(old, |(_, new)| new))
        };
        file.text.lines().enumerate().map(line).collect()
    };
    let text = match file.path.as_str() {
        MODE_FILE => with_lines(&[
            (3, on_machine.stores().next().unwrap_or_default().to_owned()),
            (4, port.to_string()),
            (
                5,
                on_machine
                    .get("http-addr")
                    .and_then(|at| Address::new(at).port())
                    .unwrap_or(HTTP_PORT)
                    .to_string(),
            ),
            (file.text.lines().count().saturating_sub(1), name),
        ]),
        NODE_FILE => with_lines(&[(0, Vec::from_iter(join.iter().map(Address::host)).join(" "))]),
        _ => {
            let listens = arguments.get("sql-addr").map(Address::new).filter(|at| !at.host().is_empty());
            let listens = listens.or_else(|| arguments.get("listen-addr").map(Address::new));
            let sql =
                host.sql_address().map(|sql| match listens.as_ref().is_none_or(|at| is_any(at.host())) {
                    true => join_address(
                        "127.0.0.1",
                        listens.and_then(|at| at.port()).unwrap_or(with_port(&sql).1),
                    ),
                    false => sql,
                });
            let mut own = vec![("host".to_owned(), Vec::from_iter(sql.map(|sql| sql.to_string())))];
            own.extend(arguments.get("certs-dir").map(|dir| ("certs-dir".to_owned(), vec![dir.to_owned()])));
            file.text.split_inclusive('\n').map(|line| flags::replace(line, &own, &[])).collect()
        }
    };
    Text { text, ..file.clone() }
}
