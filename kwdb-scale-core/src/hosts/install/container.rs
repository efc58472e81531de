//! Adapts the mounts and the published ports of a compose file to a new host.

use super::flags::Flags;
use crate::start_command::compose::{CERTS, Compose, FILE, STORE};
use crate::start_command::{Arguments, LISTENERS, store_field};
use crate::topology::{Address, join_address, with_port};

/// Edits the Compose file `text`, so that it mounts the new host's directories and publishes its ports.
/// Returns the flags to use in the container. For example, with `--store=/data`, it mounts /data at
/// `STORE`, which becomes the value of that flag.
///
/// `model` is the model's command in its container. `own` has the new host's flags, with the paths and ports
/// of its machine.
pub(super) fn adapt(text: &mut String, model: &Arguments, mut own: Flags) -> Result<Flags, String> {
    for (flag, target) in [("store", STORE), ("certs-dir", CERTS)] {
        if let Some((_, values)) = own.iter().find(|(name, _)| name == flag) {
            mount(text, directory_of(flag, values)?, target)?;
        }
    }

    let file = Compose::parse(text);
    let mapping = file.mapping();
    // The only `network_mode` that is copied is `host`, which needs no published ports.
    let publishes = file.get("network_mode").is_none();
    for (name, values) in &mut own {
        for value in values {
            if publishes && LISTENERS.contains(&name.as_str()) {
                *value = publish(text, name, model.get(name), value)?;
            } else if let Some(inside) = mapping.in_container(name, value) {
                *value = inside;
            } else if value.starts_with('/') && model.all(name).all(|of_model| of_model != value) {
                // The path is below no mount, and the model does not use it either.
                return Err(format!(
                    "its container would not see --{name}={value}; name a path in the new host's store"
                ));
            }
        }
    }
    Ok(own)
}

/// Returns the directory to mount for a flag, such as `/data` for `--store=path=/data,size=1GiB`. Fails
/// unless the flag has exactly one value, whose path has no colon.
fn directory_of<'a>(flag: &str, values: &'a [String]) -> Result<&'a str, &'static str> {
    let path = match values {
        [value] if flag == "store" => store_field(value, "path"),
        [value] => Some(value.as_str()),
        _ => return Err("its container has one store; configure one for the new host"),
    };
    path.filter(|path| !path.contains(':')).ok_or("a path with a colon cannot be mounted")
}

/// Edits the compose file `text`, so that its mount at `target` comes from the machine's `directory`.
fn mount(text: &mut String, directory: &str, target: &str) -> Result<(), String> {
    let file = Compose::parse(text);
    let mount = file.mounts().find(|mount| mount.inside == target);
    let mount = mount.ok_or_else(|| format!("{FILE} mounts nothing at {target}"))?;

    *text = file.edit(mount.node, |_| mount.spelled_with(directory.trim_end_matches('/')))?;
    Ok(())
}

/// Edits `ports` in the Compose file `text`, so that the flag `name`, such as `http-addr`, is served at the
/// port of `wanted`. For `0.0.0.0:8081`, the entry `8080:8080` becomes `8081:8080`.
///
/// `model` is the flag's value in the model's container. Returns its value in the new container, which can
/// differ only for `brpc-addr`.
fn publish(text: &mut String, name: &str, model: Option<&str>, wanted: &str) -> Result<String, String> {
    let model = Address::new(model.ok_or_else(|| format!("its container has no --{name} to publish"))?);
    let (host, inside) = with_port(&model);
    let port = Address::new(wanted).port().unwrap_or(inside);

    let file = Compose::parse(text);
    match file.ports().find(|published| published.inside == inside) {
        Some(published) if published.outside == port => {}
        // The node advertises the brpc port that it has in the container, so both sides must use the same
        // number.
        Some(published) if name == "brpc-addr" => {
            *text = file.edit(published.node, |_| published.spelled_with(port, port))?;
            return Ok(join_address(&host, port).to_string());
        }
        Some(published) => *text = file.edit(published.node, |_| published.spelled_with(port, inside))?,
        None if port == inside => {}
        None => return Err(format!("{FILE} does not publish the port of --{name}")),
    }
    Ok(model.to_string())
}
