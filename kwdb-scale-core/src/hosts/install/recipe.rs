//! Derives the files of a new host from those of its model.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

use super::flags;
use super::model::{Files, Service, Text};
use super::unit::{self, Adapted, Tools};
use crate::host_facts::installation::PathKind;
use crate::host_facts::{MODE_FILE, NODE_FILE};
use crate::hosts::command::{HTTP_PORT, KwbaseHost};
use crate::start_command::{Arguments, compose, file_name};
use crate::topology::{Address, is_wildcard_host, join_address, with_port};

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
    pub(super) unclear: Vec<String>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Place {
    Machine,
    Container,
}

/// Returns the directories of the machine that a node uses. Those below a store are left out: kwbase creates
/// them, and a new store is empty.
pub(super) fn data_directories(arguments: &Arguments, place: Place) -> impl Iterator<Item = &str> {
    // Of a container's directories, only the store and the certificates are mounted from the machine.
    let flags: &[&str] = if place == Place::Container {
        &["certs-dir"]
    } else {
        &["certs-dir", "ts-store", "log-dir", "sql-audit-dir", "temp-dir", "external-io-dir"]
    };
    let others = flags.iter().flat_map(|name| arguments.all(name));

    // An empty value or `disabled` switches a feature off, and names no directory.
    let is_separate_directory = |path: &&str| {
        !["", "disabled"].contains(path)
            && !arguments.stores().any(|store| Path::new(path).starts_with(store))
    };
    arguments.stores().chain(others.filter(is_separate_directory).map(|path| path.trim_end_matches('/')))
}

/// Returns the mode for the copy of a file that has `mode` on the model. For example, 4700 becomes 750, and
/// 666 becomes 644. The copy belongs to root, and only root may write it. The node's user reaches it through
/// the group, which may read and run it if the original's owner could.
fn permissions_of_copy(mode: u32) -> u32 {
    const READ_AND_EXECUTE: u32 = 0o5;
    const OWNER_SHIFT: u32 = 6;
    const GROUP_SHIFT: u32 = 3;
    const OWNER_WRITE: u32 = 0o200;

    let of_owner = (mode >> OWNER_SHIFT) & READ_AND_EXECUTE;
    let of_others = mode & READ_AND_EXECUTE;
    OWNER_WRITE | of_owner << OWNER_SHIFT | of_owner << GROUP_SHIFT | of_others
}

/// Works out the files and directories that make `host` a copy of the model. `model` is the model's systemd
/// service, and `files` has its programs and scripts. The copy's unit is called `unit`, and its node joins
/// through `join`. The error says why the model cannot be copied.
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

    let Adapted { service, max_map_count, missing, command, unclear } =
        unit::adapt(model, host, join, tools)?;
    if let Some(name) = [&service.user, &service.group].into_iter().find(|name| !is_plain_account_name(name))
    {
        return Err(format!("its unit runs as '{name}', which is not a plain account name"));
    }

    let mut texts = helper_files(files, &service, host, join);
    add_service_files(&mut texts, &service, unit)?;

    let programs = files.programs.iter().map(|(path, mode, bytes)| {
        let mode = permissions_of_copy(*mode) & files.closed.allowed_bits(path);
        (path.clone(), PathKind::Program { bytes: *bytes, mode })
    });
    let mut paths: BTreeMap<String, PathKind> = programs.collect();
    paths.extend(texts.iter().map(|file| (file.path.clone(), PathKind::Configuration)));
    add_links(&mut paths, files)?;
    if !in_container && !paths.contains_key(&host.program) && host.program.contains('/') {
        return Err(format!("it has no {}, which is the program of host {}", host.program, host.name));
    }

    add_directories(&mut paths, &service)?;
    if let Some(path) = paths.keys().find(|path| !is_plain_absolute_path(path)) {
        return Err(format!("'{}' is not a plain absolute path", path.escape_debug()));
    }

    let compose_plugin = tools.get("compose plugin").cloned();
    Ok(Recipe { paths, texts, max_map_count, service, missing, compose_plugin, command, unclear })
}

/// Returns the new host's text files other than its service: the model's helper scripts and the records of
/// KWDB's installer, each adapted to `host`, and a file that tells the dynamic linker where KWDB's libraries
/// are.
fn helper_files(files: &Files, service: &Service, host: &KwbaseHost, join: &[Address]) -> Vec<Text> {
    let mut texts =
        Vec::from_iter(files.texts.iter().map(|file| adapt_helper_file(file, service, host, join)));
    if !files.library_path.is_empty() {
        let text = files.library_path.join("\n") + "\n";
        texts.push(Text { path: "/etc/ld.so.conf.d/kaiwudb.conf".to_owned(), mode: 0o644, text });
    }

    for file in &mut texts {
        file.mode = permissions_of_copy(file.mode) & files.closed.allowed_bits(&file.path);
    }
    texts
}

/// Adds the environment files, the compose file, the drop-ins, and last the unit.
fn add_service_files(texts: &mut Vec<Text>, service: &Service, unit: &str) -> Result<(), String> {
    for file in service.environments.iter().chain(&service.container_environment).chain(&service.compose_file)
    {
        // A file may be listed twice, such as an environment file that the unit and the container share.
        texts.retain(|other| other.path != file.path);
        texts.push(copy_for_root(service, file, file.path.clone()));
    }

    let (main, drop_ins) = service.units.split_first().ok_or("it has no unit")?;
    // systemd names a template `NAME@.service`.
    if main.path.contains('@') {
        return Err(format!("{} is a template", main.path));
    }

    let unit = format!("{UNITS}/{}.service", unit.trim_end_matches(".service"));
    for file in drop_ins {
        texts.push(copy_for_root(service, file, format!("{unit}.d/{}", file_name(&file.path))));
    }
    texts.push(copy_for_root(service, main, unit));
    Ok(())
}

/// Copies a file that only systemd or docker-compose reads, as root. It is private unless the original is
/// public.
fn copy_for_root(service: &Service, file: &Text, path: String) -> Text {
    let is_public = file.mode & service.closed.allowed_bits(&file.path) & 0o004 != 0;
    let mode = if is_public { 0o644 } else { 0o600 };
    Text { path, mode, text: file.text.clone() }
}

fn is_plain_absolute_path(path: &str) -> bool {
    path.starts_with('/')
        && !path.contains(char::is_control)
        && !Path::new(path).components().any(|part| part == Component::ParentDir)
}

fn is_plain_account_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

fn has_path_below(paths: &BTreeMap<String, PathKind>, directory: &str) -> bool {
    paths.keys().any(|path| Path::new(path).starts_with(directory))
}

/// Adds the model's symbolic links to `paths`, which lists what to create on the new host. A link is added
/// only if its target is copied too.
///
/// Fails if a link beside the programs leads out of their directory, to something that is not copied.
fn add_links(paths: &mut BTreeMap<String, PathKind>, files: &Files) -> Result<(), String> {
    for (path, target) in &files.links {
        if has_path_below(paths, target) {
            paths.insert(path.clone(), PathKind::Link { target: target.clone() });
            continue;
        }

        // A link to a part of the installation that is not copied, such as a log, is dropped.
        let is_in_installation = files.top.as_ref().is_some_and(|top| Path::new(target).starts_with(top));
        if !is_in_installation {
            return Err(format!("the link {path} leads to {target}, outside of the files that are copied"));
        }
    }

    // These are links in directories such as /usr/bin.
    for (path, target) in &files.system_links {
        if paths.contains_key(target) {
            paths.entry(path.clone()).or_insert_with(|| PathKind::Link { target: target.clone() });
        }
    }
    Ok(())
}

/// Adds to `paths`, which lists what to create on the new host, the node's data directories, its user's home,
/// and the parents of all paths.
fn add_directories(paths: &mut BTreeMap<String, PathKind>, service: &Service) -> Result<(), String> {
    let arguments = service.arguments_on_machine();
    let place = if service.compose_file.is_some() { Place::Container } else { Place::Machine };
    let directories = || data_directories(&arguments, place);

    // Refuse this layout, because the node's user owns its data directories and could replace a file that
    // root will run.
    if let Some(directory) = directories().find(|directory| has_path_below(paths, directory)) {
        return Err(format!("the node writes in {directory}, which also holds programs or configuration"));
    }

    let home = service.home.as_str();
    let user_owns_home = home.starts_with("/home/") && !has_path_below(paths, home);
    let owned_home = user_owns_home.then_some(home);
    paths.extend(directories().chain(owned_home).map(|path| (path.to_owned(), PathKind::DataDirectory)));

    // The `*` makes the working directory itself count as a parent.
    let working = service.working_directory().map(|path| format!("{}/*", path.trim_end_matches('/')));
    let outputs = service.output_files();
    let children = paths.keys().chain(&working).chain(&outputs);
    let parents = children.flat_map(|path| Path::new(path).ancestors().skip(1));
    // The test of the length leaves out `/`.
    let parents: Vec<String> =
        parents.filter_map(Path::to_str).filter(|path| path.len() > 1).map(str::to_owned).collect();
    for parent in parents {
        paths.entry(parent).or_insert(PathKind::Directory);
    }
    Ok(())
}

/// Returns the new host's version of a file of the model: a helper script such as kw-sql.sh, or MODE or NODE,
/// in which KWDB's installer records its choices (`create_info_files` in kaiwudb_install.sh).
fn adapt_helper_file(file: &Text, service: &Service, host: &KwbaseHost, join: &[Address]) -> Text {
    // MODE has the paths and ports of the machine. A script needs those inside the container, if there is
    // one, because it runs kwbase there.
    let text = match file.path.as_str() {
        MODE_FILE => adapt_mode_record(&file.text, &service.arguments_on_machine(), host),
        NODE_FILE => {
            // The first line of this record lists the other members.
            let members = Vec::from_iter(join.iter().map(Address::host)).join(" ");
            replace_lines(&file.text, &[(0, members)])
        }
        _ => adapt_script(&file.text, &service.arguments(), host),
    };
    Text { text, ..file.clone() }
}

/// Adapts the model's [`MODE_FILE`], in which KWDB's installer records its choices, to the new host. Lines 4
/// to 6 get its store, its node's port and its HTTP port, and the last line its name or IP address.
/// `on_machine` is the new start command, with paths and ports as seen outside any container.
fn adapt_mode_record(text: &str, on_machine: &Arguments, host: &KwbaseHost) -> String {
    let (name, port) = host.rpc_address().as_ref().map(with_port).unwrap_or_default();
    let store = on_machine.stores().next().unwrap_or_default().to_owned();
    let http_port = on_machine.get("http-addr").and_then(|at| Address::new(at).port()).unwrap_or(HTTP_PORT);

    let last = text.lines().count().saturating_sub(1);
    replace_lines(text, &[(3, store), (4, port.to_string()), (5, http_port.to_string()), (last, name)])
}

fn replace_lines(text: &str, replacements: &[(usize, String)]) -> String {
    let mut edited = String::new();
    for (index, old) in text.lines().enumerate() {
        let replacement = replacements.iter().find(|(at, _)| *at == index);
        edited.push_str(replacement.map_or(old, |(_, new)| new));
        edited.push('\n');
    }
    edited
}

/// Points the `--host` and `--certs-dir` of each command in a script at the new node.
fn adapt_script(text: &str, arguments: &Arguments, host: &KwbaseHost) -> String {
    let sql = local_sql_address(arguments, host).map(|sql| sql.to_string());
    let mut new_flags = vec![("host".to_owned(), Vec::from_iter(sql))];
    if let Some(directory) = arguments.get("certs-dir") {
        new_flags.push(("certs-dir".to_owned(), vec![directory.to_owned()]));
    }

    // Line by line, because `replace` keeps only the first use of a flag.
    text.split_inclusive('\n').map(|line| flags::replace(line, &new_flags, &[])).collect()
}

/// Returns the address at which a client on the node's own machine reaches it. That is 127.0.0.1 if the node
/// listens on every interface, and otherwise its SQL address.
fn local_sql_address(arguments: &Arguments, host: &KwbaseHost) -> Option<Address> {
    let sql = host.sql_address()?;
    // `--listen-addr` decides, unless `--sql-addr` names a host.
    let listener = arguments.get("sql-addr").map(Address::new).filter(|at| !at.host().is_empty());
    let listener = listener.or_else(|| arguments.get("listen-addr").map(Address::new));
    if listener.as_ref().is_some_and(|at| !is_wildcard_host(at.host())) {
        return Some(sql);
    }

    // If the flag has no port, that of the SQL address applies.
    let port = listener.and_then(|at| at.port()).unwrap_or(with_port(&sql).1);
    Some(join_address("127.0.0.1", port))
}
