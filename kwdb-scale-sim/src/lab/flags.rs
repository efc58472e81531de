//! Extra start flags for every node of a lab.

use std::path::Path;

use kwdb_scale_core::kwbase::StoreSpec;
use kwdb_scale_core::topology::Address;

use super::{Hosts, LabError, LabHost, LabOptions};

/// Flags that the lab sets itself, because it needs them to find and reach its nodes.
const RESERVED: [&str; 10] = [
    "--listen-addr",
    "--advertise-addr",
    "--advertise-sql-addr",
    "--http-addr",
    "--brpc-addr",
    "--join",
    "--pid-file",
    "--certs-dir",
    "--insecure",
    "--background",
];

pub(super) fn validate(options: &LabOptions, flags: &[String]) -> Result<(), LabError> {
    for flag in flags {
        let (name, value) = flag.split_once('=').unwrap_or((flag, ""));
        let (what, cure) = match name {
            _ if matches!(&options.hosts, Hosts::Netns(hosts) if hosts.deploy) => {
                ("cannot be added to the unit of deploy.sh", "use the kwbase method")
            }
            _ if !name.starts_with("--") || name.contains(' ') => {
                ("is not a flag", "write --name or --name=value")
            }
            _ if RESERVED.contains(&name) => ("is set by the lab", "leave it out"),
            "--sql-addr" if value != "{sql}" => ("needs a free port for each node", "write --sql-addr={sql}"),
            "--sql-addr" if options.nodes > 10 && matches!(options.hosts, Hosts::Processes) => {
                ("leaves ports for only 10 hosts", "make a smaller lab, or one with --hosts netns")
            }
            "--store" | "--ts-store" if !StoreSpec::from_flag(value).path.starts_with("{dir}/") => {
                ("needs a directory for each node", "begin its path with {dir}/")
            }
            _ => continue,
        };
        return Err(LabError::Unfit { what: format!("'{}' {what}", flag.escape_debug()), cure });
    }
    Ok(())
}

/// Adds start flags to a host, and updates its SQL address and its stores to match. `dir` replaces the
/// placeholder `{dir}`. `sql` is the address for `--sql-addr`, or `None` if the lab has no port left.
pub(super) fn apply(
    flags: &[String],
    host: &mut LabHost,
    dir: &Path,
    sql: Option<Address>,
) -> Result<(), LabError> {
    if flags.iter().any(|flag| flag.starts_with("--sql-addr=")) {
        host.sql_address = sql.ok_or(LabError::Unfit {
            what: "a lab with --sql-addr has ports for 10 hosts".to_owned(),
            cure: "make another lab, or one with --hosts netns",
        })?;
    }

    let flags: Vec<String> = flags.iter().map(|flag| fill_in_placeholders(flag, host, dir)).collect();
    let stores = flags.iter().filter_map(|flag| flag.strip_prefix("--store="));
    let stores: Vec<_> = stores.map(|store| StoreSpec::from_flag(store).path.into()).collect();
    if !stores.is_empty() {
        host.stores = stores;
    }
    host.extra_flags.extend(flags);
    Ok(())
}

/// Replaces `{n%K}`, `{n}`, `{sql}` and `{dir}` with the host's values.
fn fill_in_placeholders(flag: &str, host: &LabHost, dir: &Path) -> String {
    let number = host.name.as_str().trim_start_matches('n');
    fill_in_zones(flag, number)
        .replace("{n}", number)
        .replace("{sql}", host.sql_address.as_str())
        .replace("{dir}", &dir.display().to_string())
}

/// Replaces `{n%K}` with the host's number, wrapped around to the range 1 to K.
fn fill_in_zones(flag: &str, host_number: &str) -> String {
    if let Some((before, rest)) = flag.split_once("{n%")
        && let Some((zone_count, after)) = rest.split_once('}')
        && let Some(zone) = zone_of(host_number, zone_count)
    {
        return format!("{before}{zone}{}", fill_in_zones(after, host_number));
    }
    flag.to_owned()
}

/// Assigns hosts to zones in turn. Both are numbered from 1.
fn zone_of(host_number: &str, zone_count: &str) -> Option<u32> {
    let host_number: u32 = host_number.parse().ok()?;
    let zone_count: u32 = zone_count.parse().ok()?;
    let zone_index = host_number.checked_sub(1)?.checked_rem(zone_count)?;
    Some(zone_index + 1)
}
