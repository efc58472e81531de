//! Translates the flags of a node in a container to the paths and ports of its machine, and back.

use std::path::Path;

use super::{Arguments, store_field};
use crate::topology::{Address, join_address, with_port};

/// The flags whose ports a container publishes.
pub(crate) const LISTENERS: [&str; 5] = ["listen-addr", "sql-addr", "http-addr", "brpc-addr", "mysql-addr"];

/// The mounts and the published ports of a container. Each pair has the machine's side first.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Mapping {
    pub(crate) mounts: Vec<(String, String)>,
    pub(crate) ports: Vec<(u16, u16)>,
}

/// Moves the path in a flag's value from one directory to another. Returns `None` if it is not below `from`.
fn rebase_path(name: &str, value: &str, from: &str, to: &str) -> Option<String> {
    let path = if name == "store" { store_field(value, "path")? } else { value };
    let below = Path::new(path).strip_prefix(from).ok()?.to_str()?;
    let new_path = format!("{}/{below}", to.trim_end_matches('/'));
    Some(value.replacen(path, new_path.trim_end_matches('/'), 1))
}

impl Mapping {
    /// Returns the value of a flag as the machine sees it. A value that is neither mounted nor published is
    /// unchanged.
    pub(crate) fn on_machine(&self, name: &str, value: &str) -> String {
        let mounted =
            self.mounts.iter().find_map(|(outside, inside)| rebase_path(name, value, inside, outside));
        mounted.or_else(|| self.published_address(name, value)).unwrap_or_else(|| value.to_owned())
    }

    /// Translates the value of an address flag such as `--listen-addr`: replaces the container's port with
    /// the machine's. Returns `None` for any other flag, or if the port is not published.
    fn published_address(&self, name: &str, value: &str) -> Option<String> {
        if !LISTENERS.contains(&name) {
            return None;
        }

        let address = Address::new(value);
        let (port, _) = self.ports.iter().find(|(_, inside)| Some(*inside) == address.port())?;
        let (host, _) = with_port(&address);
        Some(join_address(&host, *port).to_string())
    }

    /// Returns the value of a flag as the container sees it, or `None` if it names no mounted path.
    pub(crate) fn in_container(&self, name: &str, value: &str) -> Option<String> {
        self.mounts.iter().find_map(|(outside, inside)| rebase_path(name, value, outside, inside))
    }

    /// Rewrites a container's start command with the paths and ports of its machine. For example, if the
    /// machine's `/data` is mounted at `/kw`, then `--store=/kw` becomes `--store=/data`.
    pub(crate) fn command(&self, words: &[String]) -> Vec<String> {
        let arguments = Arguments::parse(words);

        let mut command = Vec::from_iter(words.first().cloned());
        command.extend(arguments.mode.as_ref().map(|mode| mode.as_str().to_owned()));
        for (name, value) in &arguments.flags {
            command.push(format!("--{name}={}", self.on_machine(name, value)));
        }
        // A variable such as `$FLAGS` may stand for more flags. Keep it, so that the result does not look
        // complete.
        if arguments.has_variables {
            command.extend(words.iter().filter(|word| word.starts_with(['$', '`'])).cloned());
        }
        command
    }
}
