//! The mounts, the published ports and the command of a service, in each form that Compose accepts.

use std::net::{IpAddr, SocketAddr};

use crate::start_command::{file_name, split};
use crate::util::yaml::Node;

pub(crate) struct Mount<'a> {
    pub node: &'a Node,
    /// A path of the machine, or the name of a volume.
    pub outside: &'a str,
    pub inside: &'a str,
    pub is_read_only: bool,
}

impl<'a> Mount<'a> {
    /// Parses an item of a Compose file's `volumes`. In `/data:/kw:ro`, `/data` is the machine's path
    /// (`outside`) and `/kw` the container's (`inside`). The item may also be a map, which gives `None` if it
    /// has no `target`.
    pub(super) fn parse(node: &'a Node) -> Option<Self> {
        let Some(short) = node.text() else {
            return Some(Self {
                node,
                outside: field(node, "source").unwrap_or_default(),
                inside: field(node, "target")?.trim_end_matches('/'),
                is_read_only: field(node, "read_only").is_some_and(|value| value != "false"),
            });
        };

        let (outside, rest) = short.split_once(':').unwrap_or(("", short));
        let (inside, options) = rest.split_once(':').unwrap_or((rest, ""));
        let is_read_only = options.split(',').any(|option| option == "ro");
        Some(Self { node, outside, inside: inside.trim_end_matches('/'), is_read_only })
    }

    /// Returns the short form of this mount, with `outside` as its source.
    pub(crate) fn spelled_with(&self, outside: &str) -> String {
        format!("{outside}:{}{}", self.inside, if self.is_read_only { ":ro" } else { "" })
    }

    pub(super) fn has_known_source(&self) -> bool {
        self.outside.starts_with('/') && !self.outside.contains('$')
    }
}

pub(crate) struct Port<'a> {
    pub node: &'a Node,
    /// The address of the machine at which it is published. `None` stands for all.
    pub address: Option<IpAddr>,
    pub outside: u16,
    pub inside: u16,
}

impl<'a> Port<'a> {
    /// Returns the short form of this port with other numbers. It keeps its address.
    pub(crate) fn spelled_with(&self, outside: u16, inside: u16) -> String {
        match self.address {
            Some(address) => format!("{}:{inside}", SocketAddr::new(address, outside)),
            None => format!("{outside}:{inside}"),
        }
    }

    /// Parses an item of a Compose file's `ports`, such as `8081:8080`. Returns `None` unless it maps one
    /// fixed TCP port of the machine (`outside`) to one of the container (`inside`).
    pub(super) fn parse(node: &'a Node) -> Option<Self> {
        let (inside, outside, address) = match node.text() {
            Some(short) => {
                // The short form is `[ADDRESS:]OUTSIDE:INSIDE[/tcp]`. The long form below is a map.
                let mut parts = short.trim_end_matches("/tcp").rsplitn(3, ':');
                (parts.next()?, parts.next()?, parts.next())
            }
            None if field(node, "protocol").is_some_and(|protocol| protocol != "tcp") => return None,
            None => (field(node, "target")?, field(node, "published")?, field(node, "host_ip")),
        };

        let address = address.map(|address| address.trim_matches(['[', ']']).parse()).transpose().ok()?;
        Some(Self { node, address, outside: outside.parse().ok()?, inside: inside.parse().ok()? })
    }
}

/// Returns the `command` of a Compose service as one line for a shell. Both `[kwbase, start]` and
/// `sh -c "exec kwbase start"` give `kwbase start`. Returns `None` if an item is not text, or if joining the
/// items would change their meaning.
pub(super) fn command_line(command: &Node) -> Option<String> {
    let words = match command.text() {
        Some(line) => split(line),
        None => command.items().iter().map(|item| item.text().map(str::to_owned)).collect::<Option<_>>()?,
    };

    match words.as_slice() {
        [shell, option, script] if ["bash", "sh"].contains(&file_name(shell)) && option == "-c" => {
            let line = script.replace("\\\n", "");
            Some(line.trim().trim_start_matches("exec ").to_owned())
        }
        // Compose passes these words on without a shell. In a shell's line, a word such as `a b` would be
        // split, quotes would be removed, and `$$NAME` would be expanded.
        _ if words.iter().any(|word| word.contains([' ', '"', '\'']) || word.contains("$$")) => None,
        _ => Some(words.join(" ")),
    }
}

fn field<'a>(node: &'a Node, key: &str) -> Option<&'a str> {
    node.get(key)?.text()
}
