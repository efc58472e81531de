//! Replaces the model's address and data directories in the lines of its service.

use super::flags::replace_host;
use super::model::Text;
use super::own_flags::is_local;
use super::service::Line;
use crate::hosts::command::KwbaseHost;
use crate::start_command::Arguments;
use crate::topology::Address;

/// The directives that must list every data directory.
const DIRECTORY_LISTS: [&str; 3] = ["ReadWritePaths", "ReadWriteDirectories", "RequiresMountsFor"];

pub(super) struct Renaming {
    /// The host name or IP address of the model, and that of the new host.
    address: Option<(String, String)>,
    other_members: Vec<String>,
    /// Each data directory of the model, with the one that takes its place.
    directories: Vec<(String, String)>,
    new_directories: Vec<String>,
}

impl Renaming {
    /// `on_machine` has the model's flags, with the paths that they have outside any container.
    pub(super) fn new(
        arguments: &Arguments,
        on_machine: &Arguments,
        host: &KwbaseHost,
        join: &[Address],
    ) -> Self {
        let old = arguments.address().filter(|old| !is_local(old));
        let address =
            old.zip(host.rpc_address()).map(|(old, new)| (old.host().to_owned(), new.host().to_owned()));

        let is_model = |member: &&str| address.as_ref().is_some_and(|(old, _)| old == member);
        let other_members = join.iter().map(Address::host).filter(|member| !is_model(member));

        let stores = Vec::from_iter(host.stores.iter().map(|store| store.path.clone()));
        let mut directories = pair_up(on_machine.stores(), &stores);
        directories.extend(pair_up(on_machine.all("ts-store"), &host.ts_store));

        Self {
            other_members: other_members.map(str::to_owned).collect(),
            address,
            directories,
            new_directories: [stores, host.ts_store.clone()].concat(),
        }
    }

    /// Adapts a text that is about the node itself, such as its start command.
    pub(super) fn apply(&self, text: &str) -> String {
        self.replace_address(&self.replace_directories(text))
    }

    pub(super) fn replace_address(&self, text: &str) -> String {
        match &self.address {
            Some((old, new)) => replace_host(text, old, new),
            None => text.to_owned(),
        }
    }

    /// Adapts a unit or an environment file. Adds to `unclear` each line in which the model's address may mean either
    /// the node's own machine or that one member.
    pub(super) fn apply_to_file(&self, file: &Text, unclear: &mut Vec<String>) -> String {
        let mut text = String::new();
        for line in Line::parse_all(&file.text) {
            let (adapted, doubt) = self.apply_to_line(&line);
            text += &adapted;
            unclear.extend(doubt.map(|doubt| format!("{}:{} {doubt}", file.path, line.number)));
        }
        text
    }

    fn apply_to_line(&self, line: &Line) -> (String, Option<&'static str>) {
        let Some((key, _)) = line.directive() else { return (line.text.clone(), None) };
        if DIRECTORY_LISTS.contains(&key) {
            return (self.list_all_directories(&line.text), None);
        }

        let has_flags = key.starts_with("Exec") || line.text.contains("--");
        if has_flags || key == "Description" {
            return (self.apply(&line.text), None);
        }
        let Some((old, new)) = self.address.as_ref().filter(|(old, _)| names(&line.text, old)) else {
            return (self.apply(&line.text), None);
        };

        match separator_of_machine_list(key, &line.text) {
            Some(_) if names(&line.text, new) => (line.text.clone(), None),
            Some(separator) => (replace_host(&line.text, old, &format!("{old}{separator}{new}")), None),
            None if self.other_members.iter().any(|member| names(&line.text, member)) => (
                self.replace_directories(&line.text),
                Some("names several members, and is copied without the new host"),
            ),
            None => (self.apply(&line.text), Some("gets the new host's address in place of the model's")),
        }
    }

    /// The new host may have more directories than the model.
    fn list_all_directories(&self, line: &str) -> String {
        if !self.directories.iter().any(|(old, _)| find_directory(line, old).is_some()) {
            return line.to_owned();
        }

        let mut adapted = self.replace_directories(line).trim_end().to_owned();
        for directory in &self.new_directories {
            if find_directory(&adapted, directory).is_none() {
                adapted = format!("{adapted} {directory}");
            }
        }
        adapted + "\n"
    }

    fn replace_directories(&self, text: &str) -> String {
        let found =
            self.directories.iter().filter_map(|(old, new)| Some((find_directory(text, old)?, old, new)));
        let Some((at, old, new)) = found.min_by_key(|(at, old, _)| (*at, usize::MAX - old.len())) else {
            return text.to_owned();
        };

        let (before, rest) = text.split_at(at);
        format!("{before}{new}{}", self.replace_directories(rest.split_at(old.len()).1))
    }
}

/// The surplus of the model's directories share the last new one.
fn pair_up<'a>(old: impl Iterator<Item = &'a str>, new: &[String]) -> Vec<(String, String)> {
    let new = new.iter().chain(new.last().into_iter().cycle());
    let pairs = old.map(|old| old.trim_end_matches('/')).zip(new).filter(|(old, _)| old.starts_with('/'));
    pairs.map(|(old, new)| (old.to_owned(), new.trim_end_matches('/').to_owned())).collect()
}

fn separator_of_machine_list(key: &str, line: &str) -> Option<char> {
    if key == "IPAddressAllow" {
        return Some(' ');
    }
    line.to_ascii_lowercase().contains("no_proxy=").then_some(',')
}

fn names(text: &str, host: &str) -> bool {
    replace_host(text, host, "") != text
}

/// Returns the position of the first path that is `directory`, or lies below it.
fn find_directory(text: &str, directory: &str) -> Option<usize> {
    let continues_name = |c: char| c.is_alphanumeric() || "._-".contains(c);
    text.match_indices(directory).map(|(at, _)| at).find(|at| {
        let (before, rest) = text.split_at(*at);
        // systemd allows a `-` before a path that may be missing.
        let before = before.strip_suffix('-').unwrap_or(before);
        !before.ends_with(continues_name) && !rest.split_at(directory.len()).1.starts_with(continues_name)
    })
}
