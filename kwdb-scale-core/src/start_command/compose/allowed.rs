//! Answers "may we copy this file as root?". Only what is listed here is allowed: no further mounts, devices
//! or rights.

use super::items::{Mount, Port};
use super::{CERTS, Compose, LIMITS, STORE, TIME_ZONE_MOUNT};
use crate::util::yaml::{Fault, Field, Node, Value};

/// Returns a fault for each part of the model's Compose file that `--install` cannot copy, such as a second
/// service or a top-level `networks` section. The start command is checked elsewhere.
pub(super) fn find_others(file: &Compose) -> Vec<Fault> {
    let Ok(root) = &file.root else { return Vec::new() };
    let mut faults = Vec::from_iter(root.find_unclear());

    for section in
        root.fields().iter().filter(|section| !["version", "services"].contains(&section.key.as_str()))
    {
        faults.push(section.unknown_key());
    }
    for other in root.get("services").iter().flat_map(|services| services.fields()).skip(1) {
        faults.push(Fault::new(other.line, "a second service"));
    }
    for field in file.service().iter().flat_map(|service| service.node.fields()) {
        faults.extend(check_field(field));
    }
    faults
}

/// Checks one key of the service in the model's Compose file, such as `ports`. Returns the reasons why
/// `--install` cannot copy it to a new host, or none if it can.
fn check_field(field: &Field) -> Vec<Fault> {
    let Field { key, node, .. } = field;
    let is_allowed = match key.as_str() {
        "volumes" => return node.items().iter().filter_map(Mount::parse).filter_map(check_mount).collect(),
        "ports" => return node.items().iter().filter_map(Port::parse).filter_map(check_port).collect(),
        "image" => is_word(node) && node.text().is_some_and(|image| !image.starts_with('-')),
        "hostname" | "restart" | "tty" | "working_dir" | "stop_grace_period" | "mem_limit" => is_word(node),
        "ulimits" | "deploy" => {
            node.leaves().iter().all(|(keys, value)| is_limit(key, keys) && is_word(value))
        }
        "logging" => node.leaves().iter().all(|(keys, value)| is_local_logging(keys, value)),
        "privileged" => matches!(node.text(), Some("true" | "false")),
        "ipc" => node.text() == Some("shareable"),
        "networks" => node.items().iter().all(|network| network.text() == Some("default")),
        "network_mode" => node.text() == Some("host"),
        "environment" => has_only_own_values(node),
        "container_name" | "env_file" | "command" => true,
        _ => return vec![field.unknown_key()],
    };
    if is_allowed { Vec::new() } else { vec![field.odd_value()] }
}

fn is_word(node: &Node) -> bool {
    node.text().is_some_and(|text| text.chars().all(|c| c.is_ascii_alphanumeric() || "._-:/".contains(c)))
}

/// Returns `true` if `key` and the keys `below` it spell one of the [`LIMITS`], apart from a last `soft` or
/// `hard`.
fn is_limit(key: &str, below: &[&str]) -> bool {
    let below = below.strip_suffix(&["soft"]).or(below.strip_suffix(&["hard"])).unwrap_or(below);
    LIMITS.iter().any(|limit| limit.split('.').eq([key].iter().chain(below).copied()))
}

/// Returns `true` if a value below `logging` keeps the log on the machine. Other drivers and options send it
/// elsewhere, or need a plugin.
fn is_local_logging(keys: &[&str], value: &Node) -> bool {
    match keys {
        ["driver"] => matches!(value.text(), Some("json-file" | "local" | "journald")),
        ["options", "max-size" | "max-file" | "compress"] => is_word(value),
        _ => false,
    }
}

/// Returns `true` if every variable has a value. One without would take that of root's environment.
fn has_only_own_values(environment: &Node) -> bool {
    match &environment.value {
        Value::Map(variables) => variables.iter().all(|variable| !variable.node.is_null()),
        _ => environment.items().iter().all(|item| item.text().is_some_and(|text| text.contains('='))),
    }
}

/// Returns a fault unless the mount is `/dev`, the time zone, or the store or the certificates in the short
/// form `SOURCE:TARGET`.
fn check_mount(mount: Mount<'_>) -> Option<Fault> {
    // `plain` is this mount in the short form. `outside` is its source, and `inside` its target.
    let plain = mount.spelled_with(mount.outside);
    let is_store_or_certs = [STORE, CERTS].contains(&mount.inside);

    let what = match mount.node.text() {
        Some("/dev:/dev" | TIME_ZONE_MOUNT) => return None,
        Some(text) if is_store_or_certs && text == plain => return None,
        _ if is_store_or_certs => format!("a mount that must read {}", plain.escape_debug()),
        _ => format!("the mount '{}'", plain.escape_debug()),
    };
    Some(Fault::new(mount.node.line(), what))
}

/// Returns a fault unless an entry of `ports` in a Compose file can be copied to another host. `26257:26257`
/// can. `10.0.0.4:26257:26257` cannot, because the new host lacks that address.
fn check_port(port: Port<'_>) -> Option<Fault> {
    // `plain` is this port in the short form. `outside` is the machine's port, and `inside` the container's.
    let plain = port.spelled_with(port.outside, port.inside);
    let is_of_this_machine = port.address.is_some_and(|ip| !ip.is_loopback() && !ip.is_unspecified());

    let what = match port.node.text() {
        // YAML 1.1 reads `2222:22` as one number in base 60.
        _ if port.inside < 60 => format!("the port {plain}"),
        _ if is_of_this_machine => format!("the port {plain}, whose address the new host lacks"),
        Some(text) if text == plain => return None,
        _ => format!("a port that must read {plain}"),
    };
    Some(Fault::new(port.node.line(), what))
}
