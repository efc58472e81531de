//! Builds the probe's question from the configuration of a host, and converts its answer to [`HostFacts`].

use std::net::IpAddr;

use crate::fact::Fact;
use crate::host_facts::{DirectoryUse, HostFacts, Listener, Placement, same_path, text};
use crate::hosts::command::{CommandLine, KwbaseHost, Security};
use crate::hosts::owner;
use crate::hosts::probe::read::Report;
use crate::hosts::probe::{ExtraScript, MayRoot, Question};
use crate::start_command::{Arguments, ListenFlags, MemoryFlags, SharedFlags};
use crate::topology::Address;
use crate::topology::version::Version;

/// Returns the `--external-io-dir` of a start command, unless it is the default or disabled.
fn external_directory(words: &[String]) -> Option<String> {
    let arguments = Arguments::parse(words);
    arguments.get("external-io-dir").filter(|dir| !["", "disabled"].contains(dir)).map(str::to_owned)
}

fn configured_command(host: &KwbaseHost) -> Vec<String> {
    let stores = host.stores.iter().map(|store| format!("--store={}", store.value()));
    [host.program.clone(), "start".to_owned()].into_iter().chain(stores).chain(host.start_options()).collect()
}

/// Returns what the probe is to inspect on `host`. `authority_key` is the path of the CA's key, if this host
/// has it. `also` is a further script to run in the same command.
pub(super) fn question(
    host: &KwbaseHost,
    authority_key: Option<&str>,
    also: Option<ExtraScript>,
    may_root: MayRoot,
) -> Question {
    let stores = host.stores.iter().map(|s| (s.path.clone(), DirectoryUse::Store));
    let series = host.ts_store.iter().map(|dir| (dir.clone(), DirectoryUse::TimeSeries));
    let external = external_directory(&configured_command(host)).filter(|dir| dir.starts_with('/'));
    let external = external.map(|dir| (dir, DirectoryUse::External));

    Question {
        program: host.program.clone(),
        prefix: host.prefix(),
        owner: host.owner.clone(),
        described: host.owner.is_service().then(|| owner::expected_start_values(host)),
        binds: host.bound_ip_addresses(),
        dns_name: host.rpc_address().and_then(|address| address.dns_name()),
        output_dir: output_dir(host),
        creates_output_dir: host.output_file.is_none(),
        certs_dir: match &host.security {
            Security::Insecure => None,
            Security::Certs { certs_dir } => Some(certs_dir.clone()),
        },
        authority_key: authority_key.map(str::to_owned),
        directories: stores.chain(series).chain(external).collect(),
        also,
        cluster: None,
        may_root,
    }
}

/// Returns the directory of the file that receives the output of `kwbase start`. `None` if a unit or a
/// container starts the node, because there is no such file then.
fn output_dir(host: &KwbaseHost) -> Option<String> {
    if host.owner.is_service() {
        return None;
    }

    let file = host.start_output();
    let (dir, _) = file.rsplit_once('/')?;
    Some(if dir.is_empty() { "/" } else { dir }.to_owned())
}

/// Returns the probe's command for `host`. It starts on the machine, and enters the prefix itself.
pub(super) fn command(host: &KwbaseHost, question: &Question) -> CommandLine {
    host.on_machine("inspect", question.argv())
}

/// Combines `found`, which the inspection script has reported, with the configuration of `host`.
pub(super) fn facts(host: &KwbaseHost, mut found: Report) -> HostFacts {
    let version = found.build.known().and_then(|build| Version::parse(build).ok());
    let listen_flags = effective_listen_flags(host, &found);
    if listen_flags.are_of_unit || !host.owner.is_service() {
        found.machine.clashes = listen_flags.conflicts(version);
    }
    let listening =
        found.machine.ports.as_ref().map(|ports| addresses_in_use(listen_flags.probe_addresses(), ports));
    found.setup.listen_flags = Some(listen_flags);
    if let Security::Certs { certs_dir } = &host.security {
        found.setup.certs_dir = Some(certs_dir.clone());
    }

    // There are two start commands: the configured one, and `found.command` of the unit or container.
    let configured = configured_command(host);
    add_unprobed_exports(&mut found, &configured);

    let start_flags = if host.owner.is_service() {
        found.command.shared_flags(&host.program)
    } else {
        SharedFlags::parse(&configured)
    };

    // Use the command of the unit or container. If that is not installed yet, it will get the configured
    // values.
    let has_service_command = host.owner.is_service() && !found.command.words.is_empty();
    let command = if has_service_command { &found.command.words } else { &configured };
    let placement = Placement::from_command(command);

    // `deploy.sh` starts a node by its unit, whatever the configured owner is.
    let command = if uses_deploy_sh(&found) { &found.command.words } else { command };
    let arguments = Arguments::parse(command);
    found.setup.memory_flags = Some(MemoryFlags::read(&arguments));
    found.setup.note_store_sizes(&arguments);

    HostFacts {
        placement,
        start_flags: Some(start_flags),
        log_end: Vec::new(),
        setup: found.setup,
        host: host.name.clone(),
        build: found.build,
        stores: found.stores,
        listening,
        can_authenticate: found.can_authenticate,
        secure: host.secure(),
        by_service: host.owner.is_service(),
        archive_only: false,
        script: None,
        users: found.users,
        machine: Some(Box::new(found.machine)),
    }
}

/// Only such a host adds a script to the probe.
fn uses_deploy_sh(found: &Report) -> bool {
    found.also.known().is_some_and(|items| !items.is_empty())
}

/// Returns the flags with which the node will listen: those of its unit or container if they are known, and
/// otherwise the configured ones. A container's ports are the host's only if commands enter it.
fn effective_listen_flags(host: &KwbaseHost, found: &Report) -> ListenFlags {
    let has_exec_prefix = !host.exec_prefix.is_empty();
    let is_started_by_unit = host.owner.is_service() && host.owner.has_paths_of_host(has_exec_prefix);
    if !is_started_by_unit || uses_deploy_sh(found) {
        return host.listen_flags();
    }

    ListenFlags::of_unit(&found.command.words).unwrap_or_else(|| host.listen_flags())
}

/// Records the exports in an `--external-io-dir` as unknown if the inspection has not listed that directory.
/// Takes the flag from the `configured` start command, and from the start command that was found on the host.
fn add_unprobed_exports(found: &mut Report, configured: &[String]) {
    let exports = found.setup.exports.get_or_insert_default();
    for command in [configured, &found.command.words] {
        if let Some(dir) = external_directory(command)
            && !exports.iter().any(|(probed, _)| same_path(probed, &dir))
        {
            let why = "the extra_flags of the host do not name this --external-io-dir by its absolute path";
            exports.push((text(&dir), Fact::unknown(why)));
        }
    }
}

/// Returns the `addresses` that are in use by a listener in `ports`. A listener on one IP address does not
/// block another. For a host name, or for the loopback address that represents a wildcard, every listener on
/// the port counts.
pub(super) fn addresses_in_use(addresses: Vec<Address>, ports: &[Listener]) -> Vec<Address> {
    addresses.into_iter().filter(|address| is_in_use(address, ports)).collect()
}

/// Returns `true` if a listening socket occupies `address`. For example, `10.0.0.5:26257` is occupied by
/// `0.0.0.0:26257`, but not by `10.0.0.6:26257`. If `address` has a host name, or a loopback address that may
/// stand for `0.0.0.0`, every socket on its port counts.
fn is_in_use(address: &Address, listeners: &[Listener]) -> bool {
    let mut on_port = listeners.iter().filter(|listener| Some(listener.port) == address.port());
    match address.host().parse::<IpAddr>() {
        Ok(ip) if !ip.is_loopback() => {
            on_port.any(|listener| listener.ip.is_unspecified() || listener.ip == ip.to_canonical())
        }
        _ => on_port.next().is_some(),
    }
}
