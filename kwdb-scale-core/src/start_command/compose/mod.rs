//! The `docker-compose.yml` that KWDB's installer writes, and the unit commands that run it.
//!
//! Source: `create_compose` and `create_service` of `kaiwudb_install.sh`, V2.0.4 to V3.2.1.

mod allowed;
mod doubts;
mod items;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::arguments::file_name;
use super::{Environment, Mapping, split};
use crate::util::yaml::{self, Fault, Field, Node};
use items::{Mount, Port};

use super::environment::Syntax;

/// The working directory of the installer's unit.
pub(crate) const DIRECTORY: &str = "/etc/kaiwudb/script";
pub(crate) const FILE: &str = "/etc/kaiwudb/script/docker-compose.yml";
pub(crate) const ENVIRONMENT_FILE: &str = "/etc/kaiwudb/script/kaiwudb_env";
pub(crate) const CONTAINER: &str = "kaiwudb-container";
/// The paths in the container.
pub(crate) const PROGRAM: &str = "/kaiwudb/bin/kwbase";
pub(crate) const STORE: &str = "/kaiwudb/deploy/kaiwudb-container";
pub(crate) const CERTS: &str = "/kaiwudb/certs";

pub(crate) const TIME_ZONE_MOUNT: &str = "/etc/localtime:/etc/localtime:ro";

pub(crate) const CPUS: &str = "deploy.resources.limits.cpus";
/// The keys that limit the container's resources.
pub(crate) const LIMITS: [&str; 5] =
    ["ulimits.memlock", "ulimits.nofile", CPUS, "deploy.resources.limits.memory", "mem_limit"];

/// Number of lines that one refusal names.
const LINES_NAMED: usize = 12;

/// A parsed compose file. One that cannot be parsed has no values, and its checks say why.
///
/// Does not implement `Debug`, because the values of `environment` may be secrets.
pub(crate) struct Compose {
    source: String,
    root: Result<Node, Fault>,
}

impl Compose {
    pub(crate) fn parse(source: &str) -> Self {
        Self { source: source.to_owned(), root: yaml::parse(source) }
    }

    /// Fails if the file may start the node otherwise than [`command`](Self::command) and
    /// [`mapping`](Self::mapping) say. No error quotes a command or a variable.
    pub(crate) fn check_start_is_known(&self) -> Result<(), String> {
        refuse(
            doubts::find(self),
            "which may change how the node starts; write that as KWDB's installer does",
        )
    }

    /// Fails unless the file may be copied to another host, where root runs it.
    pub(crate) fn check_may_be_copied(&self) -> Result<(), String> {
        let faults = [doubts::find(self), allowed::find_others(self)].concat();
        refuse(
            faults,
            "which is not copied as root; remove or rewrite each such line until the installation is done",
        )
    }

    /// Returns the node's service. The scripts on hosts also take the first one.
    fn service(&self) -> Option<&Field> {
        self.root.as_ref().ok()?.get("services")?.fields().first()
    }

    /// Returns the YAML value of the service at `path`, whose keys are joined by dots.
    fn node(&self, path: &str) -> Option<&Node> {
        self.service()?.node.get(path)
    }

    fn items(&self, path: &str) -> &[Node] {
        self.node(path).map(Node::items).unwrap_or_default()
    }

    /// Returns a value of the service. `path` has its keys, joined by dots.
    pub(crate) fn get(&self, path: &str) -> Option<&str> {
        self.node(path)?.text()
    }

    pub(crate) fn mounts(&self) -> impl Iterator<Item = Mount<'_>> {
        self.items("volumes").iter().filter_map(Mount::parse)
    }

    pub(crate) fn ports(&self) -> impl Iterator<Item = Port<'_>> {
        self.items("ports").iter().filter_map(Port::parse)
    }

    /// Returns the mounts and the ports that translate between the container and its machine.
    pub(crate) fn mapping(&self) -> Mapping {
        // Longest path first: with mounts at `/kw` and `/kw/certs`, the file `/kw/certs/ca.crt` comes from
        // the second.
        let mut mounts = Vec::from_iter(self.mounts().filter(Mount::has_known_source));
        mounts.sort_by_key(|mount| Reverse(mount.inside.len()));

        Mapping {
            mounts: mounts.iter().map(|mount| (mount.outside.to_owned(), mount.inside.to_owned())).collect(),
            ports: self.ports().map(|port| (port.outside, port.inside)).collect(),
        }
    }

    fn command_line(&self) -> String {
        self.node("command").and_then(items::command_line).unwrap_or_default()
    }

    pub(crate) fn written_command(&self) -> Vec<String> {
        split(&self.command_line())
    }

    /// Returns the words of the start command.
    ///
    /// `$NAME` takes its value from `unit`, the environment of the unit that runs docker-compose. `$$NAME`
    /// takes it from the container's environment, which includes `file`, the text of the service's
    /// `env_file`. If that text is needed but unknown, `$$NAME` becomes `$NAME`.
    pub(crate) fn command(&self, unit: &Environment, file: Option<&str>) -> Vec<String> {
        let line = self.command_line();
        // An expansion that could become huge is skipped.
        if unit.grows_too_much(&line) {
            return split(&line);
        }
        // First do what docker-compose does: replace `$NAME`, and turn `$$` into `$`.
        let parts = Vec::from_iter(line.split("$$").map(|part| unit.substitute(part, Syntax::Shell)));
        let words = split(&parts.join("$"));

        // Then do what the container's shell does. `file` matters only if the service has an `env_file`.
        let mut environment = match file {
            _ if self.items("env_file").is_empty() => Environment::default(),
            Some(file) => Environment::from_file(file),
            None => return words,
        };
        environment.assign(self.assignments());

        // A leading `sh` makes `expand` follow the rules of a shell.
        let in_shell = ["sh".to_owned()].into_iter().chain(words).collect();
        environment.expand(in_shell).into_iter().skip(1).collect()
    }

    /// Returns the variables of the service's `environment` as `NAME=VALUE`. One without a value becomes
    /// `NAME=$NAME`, so that it still shows as unknown after an expansion.
    fn assignments(&self) -> Vec<String> {
        let mut assignments = Vec::new();
        for item in self.items("environment") {
            // The variables may be written as a map, `NAME: VALUE`.
            for Field { key, node, .. } in item.fields() {
                assignments.push(match node.text() {
                    Some(value) if !node.is_null() => format!("{key}={value}"),
                    _ => format!("{key}=${key}"),
                });
            }
            // They may also be written as a list of `NAME=VALUE`.
            if let Some(text) = item.text() {
                assignments.push(if text.contains('=') {
                    text.to_owned()
                } else {
                    format!("{text}=${text}")
                });
            }
        }
        assignments
    }

    /// Returns the service's values, by key, that a copy of this file on another host would inherit. The
    /// command, the ports, the networks, the host name and the machine's side of a mount are left out.
    pub(crate) fn settings(&self) -> BTreeMap<String, String> {
        let mut settings = BTreeMap::new();
        for field in self.service().iter().flat_map(|service| service.node.fields()) {
            let value = match field.key.as_str() {
                "command" | "ports" | "networks" | "hostname" => continue,
                // An unusual key may be part of a secret. Of a repeated key, the first value counts.
                key if !field.has_plain_key() || settings.contains_key(key) => continue,
                "volumes" => Vec::from_iter(self.mounts().map(|mount| mount.inside)).join("\n"),
                "environment" => self.assignments().join("\n"),
                _ => {
                    Vec::from_iter(field.node.leaves().iter().filter_map(|(_, leaf)| leaf.text())).join("\n")
                }
            };
            settings.insert(field.key.clone(), value);
        }
        settings
    }

    pub(crate) fn edit_command(&self, edit: impl Fn(&str) -> String) -> Result<String, String> {
        let script = self.items("command").last().ok_or_else(|| format!("{FILE} has no command"))?;
        self.edit(script, edit)
    }

    /// Returns the Compose file's text with `edit` applied to the YAML value `scalar`. Comments and layout
    /// stay.
    ///
    /// Fails unless the new text parses to the intended value, and is still safe to copy to another host.
    pub(crate) fn edit(&self, scalar: &Node, edit: impl Fn(&str) -> String) -> Result<String, String> {
        self.try_edit(scalar, &edit).ok_or_else(|| {
            format!(
                "{FILE}:{} is spelled in a way that cannot be edited safely; write it as KWDB's installer does, on \
                 one line and without escapes",
                scalar.line()
            )
        })
    }

    /// Returns the file's text with `edit` applied to the YAML value `scalar`. Returns `None` if the new text
    /// does not parse as intended, as when a comma splits an item of `[a]` in two, or if the file is no
    /// longer safe to copy to another host.
    fn try_edit(&self, scalar: &Node, edit: &dyn Fn(&str) -> String) -> Option<String> {
        let place = scalar.place_in(&self.source)?;
        let replacement = edit(self.source.get(place.clone())?);
        let mut source = self.source.clone();
        source.replace_range(place, &replacement);

        let edited = Self::parse(&source);
        edited.check_may_be_copied().ok()?;
        let before = self.root.as_ref().ok()?.leaves();
        let after = edited.root.as_ref().ok()?.leaves();

        // Above, `edit` changed the raw YAML. Applied to the parsed value, it gives what that should mean.
        let intended_words = split(&edit(scalar.text()?.trim()));
        if before.len() != after.len() {
            return None;
        }

        let old_values = before.into_iter().map(|(_keys, value)| value);
        let new_values = after.into_iter().map(|(_keys, value)| value);
        for (old, new) in old_values.zip(new_values) {
            // Compare by identity, because another value may have the same text.
            let is_edited_value = std::ptr::eq(old, scalar);
            let reads_as_intended = if is_edited_value {
                new.text().is_some_and(|text| split(text) == intended_words)
            } else {
                old.text() == new.text()
            };
            if !reads_as_intended {
                return None;
            }
        }
        Some(source)
    }
}

/// Fails if there are `faults`, with a message such as `FILE:3 has X, and line 7 has Y, CONSEQUENCE`.
fn refuse(mut faults: Vec<Fault>, consequence: &str) -> Result<(), String> {
    if faults.is_empty() {
        return Ok(());
    }

    faults.sort_by_key(|fault| fault.line);
    faults.dedup_by_key(|fault| fault.line);
    let lines = faults.iter().take(LINES_NAMED).map(|Fault { line, what }| format!("{line} has {what}"));
    Err(format!("{FILE}:{}, {consequence}", Vec::from_iter(lines).join(", and line ")))
}

/// A command of a unit that runs docker-compose on [`FILE`].
pub(crate) struct ComposeCommand<'a> {
    /// The path of `docker-compose`, or of `docker` if the command is `docker compose`.
    pub(crate) program: &'a str,
    /// `up`, `stop` or `down`.
    pub(crate) action: &'a str,
}

impl<'a> ComposeCommand<'a> {
    /// Parses a command such as `/usr/bin/docker-compose up` or `/usr/bin/docker compose stop`. The path must
    /// be absolute, and the action `up`, `stop` or `down`. The only options allowed are `--compatibility`,
    /// and `-f` with the installer's Compose file.
    pub(crate) fn parse(command: &'a str) -> Option<Self> {
        let words = Vec::from_iter(command.split_whitespace().filter(|word| *word != "--compatibility"));
        let (program, rest) = match words.as_slice() {
            [program, "compose", rest @ ..] if file_name(program) == "docker" => (*program, rest),
            [program, rest @ ..] if file_name(program) == "docker-compose" => (*program, rest),
            _ => return None,
        };
        let ([action] | ["-f", FILE, action]) = rest else { return None };
        (program.starts_with('/') && ["up", "stop", "down"].contains(action))
            .then_some(Self { program, action })
    }

    /// Returns `true` if a unit with this `ExecStart` and this `WorkingDirectory` runs the installer's
    /// container.
    pub(crate) fn starts_node(command: &'a str, directory: Option<&str>) -> bool {
        Self::parse(command).is_some_and(|command| command.action == "up")
            && directory.is_some_and(|directory| directory.trim_end_matches('/') == DIRECTORY)
    }
}

#[cfg(test)]
pub(crate) mod tests;
