//! Answers "do we know how this node starts?". Only what can change the command, its paths or its ports is
//! doubted.

use std::path::Path;

use super::items::{Mount, Port, command_line};
use super::{CERTS, CONTAINER, Compose, ENVIRONMENT_FILE, PROGRAM, STORE};
use crate::start_command::Arguments;
use crate::topology::{Address, PORT};
use crate::util::yaml::{Fault, Field, Node};

const HARMLESS_SECTIONS: &[&str] = &["version", "name", "volumes", "secrets", "configs"];

/// The keys of a service that change neither the command, nor its paths, nor its ports.
const HARMLESS_KEYS: &str = "annotations blkio_config cap_add cap_drop cgroup_parent cpu_count cpu_percent cpu_period \
    cpu_quota cpu_shares cpus cpuset depends_on deploy devices dns dns_opt dns_search domainname expose extra_hosts \
    group_add healthcheck hostname init ipc labels logging mem_limit mem_reservation mem_swappiness memswap_limit \
    oom_kill_disable oom_score_adj pid pids_limit platform privileged pull_policy restart security_opt shm_size \
    stdin_open stop_grace_period stop_signal sysctls tty ulimits user";

/// The keys of a network that can keep published ports from working.
const KINDS_OF_NETWORK: &[&str] = &["internal", "external", "driver_opts"];

/// Returns a fault for each line of a Compose file that keeps us from knowing the node's command, paths or
/// ports, such as an unknown key. The first service must also have the four keys that are listed below.
pub(super) fn find(file: &Compose) -> Vec<Fault> {
    let root = match &file.root {
        Ok(root) => root,
        Err(fault) => return vec![fault.clone()],
    };
    let mut faults = Vec::from_iter(root.fields().iter().filter_map(doubt_section));

    let Some(service) = file.service() else {
        faults.push(Fault::new(1, "the start of a file without services"));
        return faults;
    };
    for key in ["image", "container_name", "volumes", "command"] {
        if service.node.get(key).is_none() {
            faults.push(Fault::new(service.line, format!("a first service without the installer's {key}")));
        }
    }

    for field in service.node.fields() {
        faults.extend(doubt_field(field));
    }
    faults.extend(doubt_loopback_ports(file));
    faults
}

/// Checks a top-level key of a Compose file. Returns a fault if its effect on the node is unknown. For
/// example, a network with the key `internal` may keep the published ports from working.
fn doubt_section(section: &Field) -> Option<Fault> {
    match section.key.as_str() {
        "services" => {
            // A repeated key or a YAML merge (`<<`) can replace the node's service. Our parser gives such a
            // map no fields, so the section and each service must have some.
            let mut maps = section.node.fields().iter().map(|service| &service.node).chain([&section.node]);
            let without_fields = maps.find(|map| map.fields().is_empty())?;
            Some(without_fields.find_unclear().unwrap_or(section.odd_value()))
        }
        "networks" => {
            if let Some(unclear) = section.node.find_unclear() {
                return Some(unclear);
            }

            let leaves = section.node.leaves();
            let mut nested_keys = leaves.iter().flat_map(|(keys, _value)| keys);
            let may_block_ports = nested_keys.any(|key| KINDS_OF_NETWORK.contains(key));
            may_block_ports.then(|| section.odd_value())
        }
        // Compose ignores keys that begin with `x-`.
        key if key.starts_with("x-") || HARMLESS_SECTIONS.contains(&key) => None,
        _ => Some(section.unknown_key()),
    }
}

/// Checks one key of a service in a Docker Compose file, such as `volumes`. Returns a fault for each part
/// whose effect on the node we cannot predict, such as an unknown key or `image: $IMAGE`.
fn doubt_field(field: &Field) -> Vec<Fault> {
    let Field { key, node, .. } = field;
    // Compose ignores keys that begin with `x-`.
    if key.starts_with("x-") || HARMLESS_KEYS.split(' ').any(|harmless| harmless == key) {
        return Vec::new();
    }
    if let Some(unclear) = node.find_unclear() {
        return vec![unclear];
    }

    let is_understood = match key.as_str() {
        "volumes" => return node.items().iter().filter_map(doubt_mount).collect(),
        "ports" => return node.items().iter().filter_map(doubt_port).collect(),
        "command" => command_line(node).is_some_and(|line| runs_only_kwbase(&line)),
        // The scripts on the host find the image on the line of its key.
        "image" => node.line() == field.line && node.text().is_some_and(|image| !image.contains('$')),
        "container_name" => node.text() == Some(CONTAINER),
        "network_mode" => matches!(node.text(), Some("host" | "bridge")),
        "env_file" => node.items().iter().all(|file| file.text() == Some(ENVIRONMENT_FILE)),
        "environment" | "networks" | "working_dir" => true,
        _ => return vec![field.unknown_key()],
    };
    if is_understood { Vec::new() } else { vec![field.odd_value()] }
}

fn runs_only_kwbase(line: &str) -> bool {
    line.split(' ').next() == Some(PROGRAM)
        && !line.contains([';', '&', '|', '<', '>', '`', '(', '\\', '#', '\n'])
}

/// Checks one entry of `volumes` in a Compose file; `node` is its YAML node. Returns a fault if the mount may
/// hide kwbase, a shell or the store, as one at `/bin` does. It is also a fault if the machine's directory
/// behind the store or the certificates is unknown.
fn doubt_mount(node: &Node) -> Option<Fault> {
    let Some(mount) = Mount::parse(node) else {
        return Some(Fault::new(node.line(), "a mount without a target"));
    };

    let inside = Path::new(mount.inside);
    let is_understood = match mount.inside {
        STORE => mount.has_known_source() && !mount.is_read_only,
        CERTS => mount.has_known_source(),
        other if other.contains('$') || other.contains("..") => false,
        // A mount within the store or the certificates puts files where the machine's directory does not show
        // them. That is harmless only for logs.
        _ if inside.starts_with(STORE) || inside.starts_with(CERTS) => inside.ends_with("logs"),
        // Any other mount is harmless, unless it covers one of these paths.
        _ => ![PROGRAM, STORE, "/bin/bash", "/bin/sh"].iter().any(|path| Path::new(path).starts_with(inside)),
    };
    if is_understood {
        return None;
    }
    Some(Fault::new(node.line(), format!("the mount at '{}'", mount.inside.escape_debug())))
}

fn doubt_port(node: &Node) -> Option<Fault> {
    Port::parse(node)
        .is_none()
        .then(|| Fault::new(node.line(), "a port that is not written as NUMBER:NUMBER"))
}

/// Returns a fault for the RPC port and the brpc port if they are published only on a loopback address, where
/// other nodes cannot reach them.
fn doubt_loopback_ports(file: &Compose) -> Vec<Fault> {
    let arguments = Arguments::parse(&file.written_command());
    let [rpc, brpc] = ["listen-addr", "brpc-addr"].map(|flag| Address::new(arguments.get(flag)?).port());

    let mut faults = Vec::new();
    for port in file.ports() {
        let is_for_nodes = port.inside == rpc.unwrap_or(PORT) || Some(port.inside) == brpc;
        if is_for_nodes && port.address.is_some_and(|address| address.is_loopback()) {
            faults.push(Fault::new(port.node.line(), "a loopback address for a port that other nodes need"));
        }
    }
    faults
}
