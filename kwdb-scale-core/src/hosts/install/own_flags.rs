//! The start flags that the configuration gives to a new host.

use std::net::IpAddr;

use super::flags::Flags;
use crate::hosts::command::{KwbaseHost, PORT, Security, listen_address_for_brpc};
use crate::start_command::Arguments;
use crate::topology::{Address, is_wildcard_host, join_address, with_port};

/// The punctuation that needs no quotes in a unit. A container's shell leaves a wildcard alone, since no file
/// is named like a flag.
const PLAIN: &str = "._-:/,=@+%[]*?";

/// Flags that need keys which are not copied, or that name the model in a way that is not adapted.
const REFUSED_FLAGS: [&str; 9] = [
    "store-encryption",
    "tlcp",
    "host",
    "port",
    "advertise-host",
    "advertise-port",
    "http-host",
    "http-port",
    "locality-advertise-addr",
];

pub(super) fn refused_flag(arguments: &Arguments) -> Option<&'static str> {
    REFUSED_FLAGS.into_iter().find(|name| arguments.get(name).is_some_and(|value| value != "false"))
}

/// Returns `true` if an address means the same on every machine.
pub(super) fn is_local(address: &Address) -> bool {
    let (host, _) = with_port(address);
    is_wildcard_host(&host) || host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns the flags to set in the new host's copy of the `model` start command, such as `--store`,
/// `--advertise-addr` and `--join`. Their values come from the configuration of `host`. A listen address that
/// is not configured is derived from the model's.
///
/// Fails only for a fault in the configuration of `host`.
pub(super) fn own_flags(model: &Arguments, host: &KwbaseHost, join: &[Address]) -> Result<Flags, String> {
    if let Some(name) = refused_flag(&options(host)) {
        return Err(format!(
            "the extra_flags of host {} have --{name}, which an installation does not support",
            host.name
        ));
    }

    let mut flags = identity_flags(model, host, join)?;

    // If an option already has the same value on the model host, keep the model's spelling.
    let options = options(host);
    for (name, _) in &options.flags {
        let is_listed = flags.iter().any(|(listed, _)| listed == name);
        let differs_from_model = model.all(name).ne(options.all(name));
        if !is_listed && differs_from_model {
            flags.push((name.clone(), options.all(name).map(str::to_owned).collect()));
        }
    }

    for (name, values) in &flags {
        if needs_quotes(name) || values.iter().any(|value| needs_quotes(value)) {
            return Err(format!(
                "the value of --{name} for host {} would need quotes in a unit; \
                 use only letters, digits and {PLAIN}",
                host.name
            ));
        }
    }
    Ok(flags)
}

fn needs_quotes(text: &str) -> bool {
    !text.chars().all(|c| c.is_alphanumeric() || PLAIN.contains(c))
}

/// Returns the flags for the addresses, the directories and the place of a host in the cluster.
///
/// Each flag has a list of values. An empty list means that the new host must not have the flag.
fn identity_flags(model: &Arguments, host: &KwbaseHost, join: &[Address]) -> Result<Flags, String> {
    let rpc = host.rpc_address().ok_or("the new host has no advertise_addr")?;
    let port = rpc.port().unwrap_or(PORT);

    // An address that is not configured follows the model's: `--http-addr=10.0.0.1:8080` becomes
    // `10.0.0.4:8080` on the host 10.0.0.4. A given `port` replaces the model's.
    let like_model =
        |flag, port| model.get(flag).map(|address| adapt_address(&Address::new(address), &rpc, port));
    let mut listen = host.listen_addr.clone().or_else(|| like_model("listen-addr", Some(port)));
    // Without the flag, kwbase would listen on its default port. An empty host means every interface.
    if listen.is_none() && port != PORT {
        listen = Some(join_address("", port));
    }

    let brpc = host.brpc_addr.clone().or_else(|| like_model("brpc-addr", None));
    let listen = listen_address_for_brpc(listen, brpc.as_ref());
    let locality = host.locality.as_ref().map(ToString::to_string).filter(|locality| !locality.is_empty());

    let values_of = |address: Option<Address>| Vec::from_iter(address.map(|address| address.to_string()));
    let mut flags = vec![
        ("listen-addr", values_of(listen)),
        ("advertise-addr", values_of(Some(rpc.clone()))),
        ("sql-addr", values_of(host.sql_addr.clone())),
        ("advertise-sql-addr", values_of(host.advertise_sql_addr.clone())),
        ("http-addr", values_of(host.http_addr.clone().or_else(|| like_model("http-addr", None)))),
        ("brpc-addr", values_of(brpc)),
        ("store", host.stores.iter().map(|store| store.value()).collect()),
        ("ts-store", host.ts_store.clone()),
        ("locality", Vec::from_iter(locality)),
        ("join", vec![Vec::from_iter(join.iter().map(Address::as_str)).join(",")]),
    ];
    if let Some(mysql) = host.listen_flags().mysql.or_else(|| like_model("mysql-addr", None)) {
        flags.push(("mysql-addr", vec![mysql.to_string()]));
    }
    if !host.attrs.is_empty() {
        flags.push(("attrs", vec![host.attrs.join(":")]));
    }
    if let Security::Certs { certs_dir } = &host.security {
        flags.push(("certs-dir", vec![certs_dir.clone()]));
    }
    Ok(flags.into_iter().map(|(name, values)| (name.to_owned(), values)).collect())
}

/// Moves an address of the model to the machine of `rpc`, and to `port` if one is given.
fn adapt_address(model: &Address, rpc: &Address, port: Option<u16>) -> Address {
    let (name, _) = if is_local(model) { with_port(model) } else { with_port(rpc) };
    match port.or(model.port()) {
        Some(port) => join_address(&name, port),
        None => Address::new(name),
    }
}

pub(super) fn options(host: &KwbaseHost) -> Arguments {
    Arguments::parse(&[vec!["kwbase".to_owned(), "start".to_owned()], host.start_options()].concat())
}
