//! The `docker-compose.yml` that KWDB's installer writes, and the unit commands that run it.
//!
//! Only the block style of YAML is read. [`Compose::validate`] refuses everything that the installer does not write.
//!
//! Source: `create_compose` and `create_service` of `kaiwudb_install.sh`, V2.0.4 to V3.2.1.

use std::collections::BTreeMap;

use super::arguments::file_name;
use super::{Environment, Mapping, split};

/// The working directory of the installer's unit.
pub(crate) const DIRECTORY: &str = "/etc/kaiwudb/script";
pub(crate) const FILE: &str = "/etc/kaiwudb/script/docker-compose.yml";
pub(crate) const ENVIRONMENT_FILE: &str = "/etc/kaiwudb/script/kaiwudb_env";
pub(crate) const CONTAINER: &str = "kaiwudb-container";
/// The paths in the container.
pub(crate) const PROGRAM: &str = "/kaiwudb/bin/kwbase";
pub(crate) const STORE: &str = "/kaiwudb/deploy/kaiwudb-container";
pub(crate) const CERTS: &str = "/kaiwudb/certs";

/// The keys that limit the container's resources.
pub(crate) const LIMITS: [&str; 3] = ["ulimits.memlock", "ulimits.nofile", "deploy.resources.limits.cpus"];

/// A value in the file.
pub(crate) struct Entry {
    /// The number of its line, from 1.
    pub(crate) line: usize,
    /// The keys that lead to it.
    path: Vec<String>,
    /// The text without quotes. Empty for a key that has only children.
    pub(crate) value: String,
}

impl Entry {
    /// Returns the keys below the service, joined by dots.
    fn key(&self) -> Option<String> {
        match self.path.as_slice() {
            [services, _, keys @ ..] if services == "services" && !keys.is_empty() => Some(keys.join(".")),
            _ => None,
        }
    }

    /// Returns `true` if this is a key or an item below `other`. An item has the path of its key.
    fn is_child_of(&self, other: &Self) -> bool {
        self.path.starts_with(&other.path) && (other.value.is_empty() || self.path.len() > other.path.len())
    }

    /// Returns the two sides of a mount or a published port.
    pub(crate) fn pair(&self) -> Option<(&str, &str)> {
        self.value.split_once(':')
    }

    fn ports(&self) -> Option<(u16, u16)> {
        self.pair().and_then(|(outside, inside)| outside.parse().ok().zip(inside.parse().ok()))
    }
}

/// A parsed compose file.
///
/// Does not implement `Debug`, because the values of `environment` may be secrets.
pub(crate) struct Compose(Vec<Entry>);

fn scalar(text: &str) -> String {
    let text = text.split_once(" #").map_or(text, |(value, _)| value).trim();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    unquoted.unwrap_or(text).to_owned()
}

impl Compose {
    pub(crate) fn parse(text: &str) -> Self {
        let (mut entries, mut keys, mut block) = (Vec::new(), Vec::<(usize, String)>::new(), None);
        for (index, line) in text.lines().enumerate() {
            let (content, indent) = (line.trim(), line.len() - line.trim_start().len());
            if content.is_empty() || content.starts_with('#') {
                continue;
            }
            block = block.filter(|start| indent > *start);
            let value = if block.is_some() {
                content.to_owned()
            } else if let Some(item) = content.strip_prefix("- ") {
                // An item may have the indentation of its key.
                keys.retain(|(at, _)| *at <= indent);
                if item.trim() == "|" {
                    block = Some(indent);
                    continue;
                }
                scalar(item)
            } else {
                let (key, value) = content.split_once(':').unwrap_or_default();
                keys.retain(|(at, _)| *at < indent);
                // Text that is not a key may be a part of a secret.
                let is_key = key.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
                keys.push((indent, if is_key { key.to_owned() } else { String::new() }));
                scalar(value)
            };
            entries.push(Entry {
                line: index + 1,
                path: keys.iter().map(|(_, key)| key.clone()).collect(),
                value,
            });
        }
        Self(entries)
    }

    /// Returns the value of a key of the service, or its items.
    pub(crate) fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a Entry> {
        self.0.iter().filter(move |entry| !entry.value.is_empty() && entry.key().as_deref() == Some(key))
    }

    pub(crate) fn get<'a>(&'a self, key: &'a str) -> Option<&'a str> {
        self.all(key).last().map(|entry| entry.value.as_str())
    }

    /// Returns the line that starts kwbase.
    pub(crate) fn start(&self) -> Option<&Entry> {
        self.all("command").last()
    }

    /// Returns the words of the start command.
    ///
    /// docker-compose replaces `$NAME` from `unit`, its own environment. Only `$$NAME` reaches the container's shell, which has the
    /// variables of `file`, the environment file. Without that text they stay unexpanded.
    pub(crate) fn command(&self, unit: &Environment, file: Option<&str>) -> Vec<String> {
        let line = self.start().map_or("", |start| &start.value);
        let words =
            split(&Vec::from_iter(line.split("$$").map(|part| unit.substitute(part, true))).join("$"));
        let Some(file) = self.get("env_file").map_or(Some(""), |_| file) else { return words };
        let mut environment = Environment::of_file(file);
        environment.assign(self.all("environment").map(|entry| entry.value.clone()));
        let in_shell = ["sh".to_owned()].into_iter().chain(words).collect();
        environment.expand(in_shell).into_iter().skip(1).collect()
    }

    pub(crate) fn mapping(&self) -> Mapping {
        let mounts = self.all("volumes").filter_map(Entry::pair);
        Mapping {
            mounts: mounts.map(|(outside, inside)| (outside.to_owned(), inside.to_owned())).collect(),
            ports: self.all("ports").filter_map(Entry::ports).collect(),
        }
    }

    /// Returns the values that a copy would inherit, by key. The command, the ports and the machine's side of a mount are left out.
    pub(crate) fn settings(&self) -> BTreeMap<String, String> {
        let mut all = BTreeMap::<String, String>::new();
        for entry in self.0.iter().filter(|entry| !entry.value.is_empty()) {
            let Some(key) = entry.key() else { continue };
            let first = key.split('.').next().unwrap_or_default();
            let (name, value) = match first {
                "" | "command" | "ports" | "networks" | "hostname" => continue,
                "volumes" => (first, entry.pair().map_or(entry.value.as_str(), |(_, inside)| inside)),
                _ if LIMITS.contains(&key.as_str()) => (key.as_str(), entry.value.as_str()),
                _ => (first, entry.value.as_str()),
            };
            all.entry(name.to_owned()).or_default().extend([value, "\n"]);
        }
        all
    }

    /// Fails with all lines that the installer would not write. The error never quotes a command or a variable.
    pub(crate) fn validate(&self) -> Result<(), String> {
        let service = self.0.iter().find(|entry| entry.path.len() == 2).map(|entry| entry.line);
        let (mut faults, mut refused) = (Vec::new(), None);
        for entry in &self.0 {
            if refused.is_some_and(|refused| entry.is_child_of(refused)) {
                continue;
            }
            let fault = match (entry.path.as_slice(), entry.key()) {
                (_, Some(key)) => self.fault(&key, entry),
                ([key], _) if key == "version" || key == "services" && entry.value.is_empty() => None,
                ([_, _], _) if Some(entry.line) == service && entry.value.is_empty() => None,
                ([_, name], _) => Some(format!("a second service, {name}")),
                (path, _) => Some(format!("the key '{}'", path.join("."))),
            };
            if let Some(fault) = fault {
                faults.push(format!("{} has {fault}", entry.line));
                refused = Some(entry);
            }
        }
        if !faults.is_empty() {
            return Err(format!(
                "{FILE}:{}, which KWDB's installer does not write",
                faults.join(", and line ")
            ));
        }
        let lacks = |key: &&str| self.get(key).is_none() || *key == "command" && self.all(key).count() != 3;
        match ["image", "container_name", "volumes", "command"].into_iter().find(lacks) {
            Some(key) => Err(format!("{FILE} lacks the installer's {key}")),
            None => Ok(()),
        }
    }

    fn fault(&self, key: &str, entry: &Entry) -> Option<String> {
        let value = entry.value.as_str();
        let is_word = value.chars().all(|c| c.is_ascii_alphanumeric() || "._-:/".contains(c));
        let is_valid = match key {
            "ulimits" | "deploy" | "deploy.resources" | "deploy.resources.limits" => value.is_empty(),
            "ports" | "volumes" | "networks" | "environment" | "env_file" | "command" if value.is_empty() => {
                true
            }
            "image" => is_word && !value.starts_with('-'),
            "hostname" | "restart" | "tty" | "working_dir" => is_word,
            _ if LIMITS.contains(&key) => is_word,
            "container_name" => value == CONTAINER,
            "privileged" => ["true", "false"].contains(&value),
            "ipc" => value == "shareable",
            "networks" => value == "default",
            "network_mode" => value == "host",
            "env_file" => value == ENVIRONMENT_FILE,
            "environment" => value.contains('=') && !value.starts_with(['[', '{', '&', '*']),
            "ports" => entry.ports().is_some(),
            "volumes" => {
                let is_own = |(outside, inside): (&str, &str)| {
                    outside.starts_with('/') && [STORE, CERTS].contains(&inside)
                };
                let is_valid =
                    value == "/dev:/dev" || !value.contains('$') && entry.pair().is_some_and(is_own);
                return (!is_valid).then(|| format!("the mount '{}'", value.escape_debug()));
            }
            "command" => match self.all(key).position(|other| other.line == entry.line) {
                Some(0) => ["/bin/bash", "/bin/sh"].contains(&value),
                Some(1) => value == "-c",
                Some(2) => {
                    value.split(' ').next() == Some(PROGRAM)
                        && !value.contains([';', '&', '|', '<', '>', '`', '(', '\\', '#'])
                }
                _ => false,
            },
            _ => return Some(format!("the key '{key}'")),
        };
        (!is_valid).then(|| format!("a value of {key}"))
    }
}

/// A command of a unit that runs docker-compose on [`FILE`].
pub(crate) struct ComposeCommand<'a> {
    /// The path of `docker-compose`, or of `docker` if the command is `docker compose`.
    pub(crate) program: &'a str,
    /// `up`, `stop` or `down`.
    pub(crate) action: &'a str,
}

impl<'a> ComposeCommand<'a> {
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

    /// Returns `true` if a unit with this `ExecStart` and this `WorkingDirectory` runs the installer's container.
    pub(crate) fn starts_node(command: &'a str, directory: Option<&str>) -> bool {
        Self::parse(command).is_some_and(|command| command.action == "up")
            && directory.is_some_and(|directory| directory.trim_end_matches('/') == DIRECTORY)
    }
}

#[cfg(test)]
pub(crate) mod tests;
