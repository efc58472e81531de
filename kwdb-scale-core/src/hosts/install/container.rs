//! Adapts the mounts and the published ports of a compose file to a new host.

use super::flags::Flags;
use crate::start_command::compose::{CERTS, Compose, Entry, FILE, STORE};
use crate::start_command::{Arguments, LISTENERS, store_field};
use crate::topology::{Address, join_address, with_port};

/// Returns `text` with the value of an entry replaced.
pub(super) fn with_value(text: &str, entry: &Entry, value: &str) -> String {
    let line = |(index, line): (usize, &str)| match index + 1 == entry.line {
        true => line.replacen(&entry.value, value, 1),
        false => line.to_owned(),
    };
    text.split_inclusive('\n').enumerate().map(line).collect()
}

/// Mounts the host's directories and publishes its ports in the compose file `text`.
///
/// `model` is the model's command in its container. `own` has the machine's paths and ports; the result has the container's.
pub(super) fn adapt(text: &mut String, model: &Arguments, mut own: Flags) -> Result<Flags, String> {
    let file = Compose::parse(text);
    for (name, target) in [("store", STORE), ("certs-dir", CERTS)] {
        let Some((_, values)) = own.iter().find(|(own, _)| own == name) else { continue };
        let mount =
            file.all("volumes").find(|mount| mount.pair().is_some_and(|(_, inside)| inside == target));
        let mount = mount.ok_or_else(|| format!("{FILE} mounts nothing at {target}"))?;
        let path = match values.as_slice() {
            [value] if name == "store" => store_field(value, "path"),
            [value] => Some(value.as_str()),
            _ => return Err("its container has one store; configure one for the new host".to_owned()),
        };
        let path = path.filter(|path| !path.contains(':')).ok_or("a path with a colon cannot be mounted")?;
        *text = with_value(text, mount, &format!("{}:{target}", path.trim_end_matches('/')));
    }
    let (mapping, publishes) = (Compose::parse(text).mapping(), file.get("network_mode").is_none());
    for (name, values) in &mut own {
        for value in values {
            if publishes && LISTENERS.contains(&name.as_str()) {
                *value = publish(text, name, model.get(name), value)?;
            } else if let Some(inside) = mapping.inside(name, value) {
                *value = inside;
            } else if value.starts_with('/') && model.all(name).all(|theirs| theirs != value) {
                return Err(format!(
                    "its container would not see --{name}={value}; name a path in the new host's store"
                ));
            }
        }
    }
    Ok(own)
}

/// Publishes the model's listener at the port of `wanted`, and returns the value of its flag.
fn publish(text: &mut String, name: &str, model: Option<&str>, wanted: &str) -> Result<String, String> {
    let model = Address::new(model.ok_or_else(|| format!("its container has no --{name} to publish"))?);
    let (file, (host, inside)) = (Compose::parse(text), with_port(&model));
    let port = Address::new(wanted).port().unwrap_or(inside);
    match file.all("ports").find(|entry| entry.pair().is_some_and(|(_, to)| to.parse() == Ok(inside))) {
        Some(entry) if entry.pair().is_some_and(|(from, _)| from.parse() == Ok(port)) => {}
        // The node advertises the brpc port that it has in the container, so both sides must use the same
        // number.
        Some(entry) if name == "brpc-addr" => {
            *text = with_value(text, entry, &format!("{port}:{port}"));
            return Ok(join_address(&host, port).to_string());
        }
        Some(entry) => *text = with_value(text, entry, &format!("{port}:{inside}")),
        None if port == inside => {}
        None => return Err(format!("{FILE} does not publish the port of --{name}")),
    }
    Ok(model.to_string())
}
