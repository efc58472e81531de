//! Derives the files of a new host from those of its model.

use std::collections::BTreeMap;
use std::path::{Component, Path};

use super::flags;
use super::model::{Files, Service, Text};
use super::unit::{self, Adapted};
use crate::host_facts::{MODE_FILE, NODE_FILE};
use crate::hosts::command::{HTTP_PORT, KwbaseHost, Security};
use crate::installation::PathKind;
use crate::start_command::Arguments;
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
}

/// Returns the directories in which a node writes.
pub(super) fn data_directories(arguments: &Arguments) -> impl Iterator<Item = &str> {
    let others = ["ts-store", "certs-dir", "log-dir", "sql-audit-dir", "temp-dir", "external-io-dir"];
    let all = arguments.stores().chain(others.into_iter().flat_map(|name| arguments.all(name)));
    all.filter(|path| !["", "disabled"].contains(path)).map(|path| path.trim_end_matches('/'))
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
) -> Result<Recipe, String> {
    let Adapted { service, max_map_count } = unit::adapt(model, host, join)?;
    if let Some(name) = [&service.user, &service.group].into_iter().find(|name| !is_account(name)) {
        return Err(format!("its unit runs as '{name}', which is not a plain account name"));
    }
    let arguments = service.arguments();
    let mut texts: Vec<Text> = files.texts.iter().map(|file| helper(file, &arguments, host, join)).collect();
    let generated = |path: &str, text: String| Text { path: path.to_owned(), mode: 0o644, text };
    if !files.library_path.is_empty() {
        texts.push(generated("/etc/ld.so.conf.d/kaiwudb.conf", files.library_path.join("\n") + "\n"));
    }
    texts
        .extend(max_map_count.map(|count| {
            generated("/etc/sysctl.d/60-kaiwudb.conf", format!("vm.max_map_count = {count}\n"))
        }));
    texts.iter_mut().for_each(|file| file.mode = root_mode(file.mode));
    texts.retain(|file| service.environments.iter().all(|other| other.path != file.path));
    // Only systemd reads these, as root.
    let private = |file: &Text, path: String| Text {
        path,
        mode: 0o600 | if file.mode & 0o004 == 0 { 0 } else { 0o044 },
        text: file.text.clone(),
    };
    texts.extend(service.environments.iter().map(|file| private(file, file.path.clone())));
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
    if !paths.contains_key(&host.program) && host.program.contains('/') {
        return Err(format!("it has no {}, which is the program of host {}", host.program, host.name));
    }
    add_directories(&mut paths, &service, &arguments)?;
    let is_plain = |path: &str| {
        path.starts_with('/')
            && !path.contains(char::is_control)
            && !Path::new(path).components().any(|part| part == Component::ParentDir)
    };
    match paths.keys().find(|path| !is_plain(path)) {
        Some(path) => Err(format!("'{}' is not a plain absolute path", path.escape_debug())),
        None => Ok(Recipe { paths, texts, max_map_count, service }),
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

fn add_directories(
    paths: &mut BTreeMap<String, PathKind>,
    service: &Service,
    arguments: &Arguments,
) -> Result<(), String> {
    // The owner of a directory can replace what root will run.
    if let Some(directory) = data_directories(arguments).find(|directory| has_below(paths, directory)) {
        return Err(format!("the node writes in {directory}, which also holds programs or configuration"));
    }
    let home =
        Some(service.home.as_str()).filter(|home| home.starts_with("/home/") && !has_below(paths, home));
    paths.extend(
        data_directories(arguments).chain(home).map(|path| (path.to_owned(), PathKind::DataDirectory)),
    );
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
fn helper(file: &Text, arguments: &Arguments, host: &KwbaseHost, join: &[Address]) -> Text {
    let (name, port) = host.rpc_address().as_ref().map(with_port).unwrap_or_default();
    let with_lines = |new: &[(usize, String)]| {
        let line = |(index, old): (usize, &str)| {
            format!("{}\n", new.iter().find(|(at, _)| *at == index).map_or(old, |(_, new)| new))
        };
        file.text.lines().enumerate().map(line).collect()
    };
    let text = match file.path.as_str() {
        MODE_FILE => with_lines(&[
            (3, arguments.stores().next().unwrap_or_default().to_owned()),
            (4, port.to_string()),
            (
                5,
                arguments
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
            let mut own = vec![("host", Vec::from_iter(sql.map(|sql| sql.to_string())))];
            if let Security::Certs { certs_dir } = &host.security {
                own.push(("certs-dir", vec![certs_dir.clone()]));
            }
            file.text.split_inclusive('\n').map(|line| flags::replace(line, &own, &[])).collect()
        }
    };
    Text { text, ..file.clone() }
}
