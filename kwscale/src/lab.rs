//! Labs: clusters of processes on this machine, each with a generated `cluster.toml`.
//!
//! [`kwdb_scale_sim::lab`] manages the processes, which are simulated nodes or a real kwbase.

use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use jiff::SignedDuration;
use kwdb_scale::core::kwbase::StoreSpec;
use kwdb_scale::core::policy::Policy;
use kwdb_scale::{Cluster, ClusterSpec};
use kwdb_scale_sim::lab::{INSTALL_DIR, Lab, LabError, LabHost, LabInfo, LabOptions, Login, NO_REPORTS};
use toml::{Table, Value};

use crate::failure::Failure;

pub(crate) const CLUSTER_FILE: &str = "cluster.toml";
pub(crate) const JOURNAL_DIR: &str = "kwscale-journal";

/// Starts a lab and writes its [`CLUSTER_FILE`].
///
/// Blocks until nothing is under-replicated. The executable must call [`kwdb_scale_sim::process::hook`]
/// first.
///
/// # Errors
/// Fails if the lab cannot be started or the file cannot be written. Nodes that were started are stopped.
pub(crate) fn up(options: LabOptions, flags: Vec<String>) -> Result<Lab, LabError> {
    let lab = Lab::up_with_flags(options, flags)?;
    if let Err(error) = write_cluster_file(&lab) {
        lab.down()?;
        return Err(error);
    }
    Ok(lab)
}

/// Asks a new lab for the id of its cluster, and adds that to its [`CLUSTER_FILE`].
pub(crate) async fn write_cluster_id(info: &LabInfo) -> Result<(), Failure> {
    let mut spec = match &info.certs_dir {
        Some(certs) => ClusterSpec::secure("lab", certs, []),
        None => ClusterSpec::insecure("lab", []),
    };
    spec.cluster.seeds = Some(info.seeds());
    let id = Cluster::builder(spec).directory(&info.dir).build().await?.id().await?;

    let path = cluster_file(info);
    let head = format!("[cluster]\nid = {}\n", toml_string(id.as_str()));
    fs::write(&path, cluster_file_text(info).replacen("[cluster]\n", &head, 1))
        .map_err(|error| Failure::other(format!("{} cannot be written: {error}", path.display())))
}

/// Prepares one more host and appends its table to the [`CLUSTER_FILE`]. Starts no node.
pub(crate) fn add(lab: &mut Lab) -> Result<LabHost, LabError> {
    let host = lab.add()?;
    append_host_table(lab, host)
}

/// Like [`add`], but the host has its own file system, without certificates.
pub(crate) fn add_without_certs(lab: &mut Lab) -> Result<LabHost, LabError> {
    let host = lab.add_without_certs()?;
    append_host_table(lab, host)
}

fn append_host_table(lab: &Lab, host: LabHost) -> Result<LabHost, LabError> {
    let path = cluster_file(lab.info());
    fs::OpenOptions::new()
        .append(true)
        .open(&path)
        .and_then(|mut file| file.write_all(host_table(lab.info(), &host).as_bytes()))
        .map_err(|source| LabError::Io { what: format!("{} cannot be written", path.display()), source })?;
    Ok(host)
}

/// Stops all processes of the lab, and deletes its journals and everything that [`up`] created.
pub(crate) fn down(lab: Lab) -> Result<(), LabError> {
    let dir = lab.info().dir.clone();
    lab.down()?;

    let _ = fs::remove_file(dir.join(CLUSTER_FILE));
    let _ = fs::remove_dir_all(dir.join(JOURNAL_DIR));
    // This fails, and keeps the directory, if it has files that are not the lab's.
    let _ = fs::remove_dir(&dir);
    Ok(())
}

pub(crate) fn cluster_file(info: &LabInfo) -> PathBuf {
    info.dir.join(CLUSTER_FILE)
}

/// Returns deadlines and intervals for a lab. Simulated time runs `speed` times faster than real time, and a
/// lab's ranges are small.
pub(crate) fn policy(speed: f64, real: bool) -> Policy {
    let base = Policy::default();
    // Simulated nodes get `secs` divided by their speed, but at least `least` seconds.
    let scaled = |secs: f64, least: f64| {
        let secs = if real { secs } else { (secs / speed.max(0.001)).max(least) };
        // Whole milliseconds are easier to read.
        SignedDuration::from_millis((secs * 1000.0).round() as i64)
    };

    Policy {
        join_deadline: scaled(600.0, 30.0),
        stop_deadline: scaled(180.0, 60.0),
        empty_deadline: scaled(3600.0, 300.0),
        stall_after: scaled(600.0, 30.0),
        removed_deadline: scaled(180.0, 30.0),
        stays_down: scaled(2.0, 0.5),
        balance_deadline: scaled(900.0, 120.0),
        settled_after: scaled(30.0, 3.0),
        poll: scaled(1.0, 0.1),
        // Not scaled: it is measured on the server's clock, which is already fast in simulated nodes.
        sample_spacing: SignedDuration::from_secs(2),
        // Two gateways are queried in turn, and a fast clock advances further between the queries.
        max_clock_skew: scaled_up(base.max_clock_skew, if real { 1.0 } else { speed }),
        ..base
    }
}

fn scaled_up(duration: SignedDuration, factor: f64) -> SignedDuration {
    SignedDuration::from_millis((duration.as_secs_f64() * factor.max(1.0) * 1000.0).round() as i64)
}

fn write_cluster_file(lab: &Lab) -> Result<(), LabError> {
    let path = cluster_file(lab.info());
    fs::write(&path, cluster_file_text(lab.info()))
        .map_err(|source| LabError::Io { what: format!("{} cannot be written", path.display()), source })
}

fn cluster_file_text(info: &LabInfo) -> String {
    let secure = info.certs_dir.is_some();
    let kind = if info.real { "a real kwbase" } else { "simulated nodes" };
    let mut text = format!(
        "# A lab of {kind} for trying things, not a production cluster. Written by `kwscale lab up`.\n\
         # To describe your own cluster, run `kwscale init`, or copy docs/cluster.toml. \
         docs/reference/cluster-toml.md lists every key.\n\
         [cluster]\nlabel = {}\nsecure = {secure}\n",
        toml_string("lab")
    );

    // Without seeds, the hosts are used, so no seed is stale after a change.
    text.push_str("seeds = []\n");
    if secure {
        let _ = writeln!(text, "certs = \"certs\"");
    }
    let _ = writeln!(text, "journal = {}", toml_string(JOURNAL_DIR));

    if info.net.is_some() {
        let _ = writeln!(text, "\n[ssh]\nconfig = \"ssh_config\"");
    }
    // This comes before the `[[host]]` tables, because `add` appends more of those.
    if info.net.is_some()
        && let Some(host) = info.hosts.first()
        && let Some(dir) = info.host_certs_dir()
    {
        let host = toml_string(host.name.as_str());
        let key = toml_string(&dir.join("ca.key").display().to_string());
        let _ = writeln!(text, "\n[certificates]\nca_host = {host}\nca_key = {key}");
    }

    let _ = writeln!(text, "\n[sql]\nuser = \"root\"\n\n[policy]");
    append_policy_keys(&mut text, &policy(info.speed, info.real));

    for host in &info.hosts {
        text.push_str(&host_table(info, host));
    }
    text
}

/// Appends a key for each duration of a lab's policy that differs from its default.
fn append_policy_keys(text: &mut String, policy: &Policy) {
    let default = Policy::default();
    for (name, value, default) in [
        ("join_deadline", policy.join_deadline, default.join_deadline),
        ("stop_deadline", policy.stop_deadline, default.stop_deadline),
        ("empty_deadline", policy.empty_deadline, default.empty_deadline),
        ("stall_after", policy.stall_after, default.stall_after),
        ("removed_deadline", policy.removed_deadline, default.removed_deadline),
        ("stays_down", policy.stays_down, default.stays_down),
        ("balance_deadline", policy.balance_deadline, default.balance_deadline),
        ("settled_after", policy.settled_after, default.settled_after),
        ("poll", policy.poll, default.poll),
        ("sample_spacing", policy.sample_spacing, default.sample_spacing),
        ("max_clock_skew", policy.max_clock_skew, default.max_clock_skew),
    ] {
        if value != default {
            let _ = writeln!(text, "{name} = {}", toml_string(&format!("{value:#}")));
        }
    }
}

/// Returns the `[[host]]` table of a host as text. `info.net` is set if hosts are network namespaces.
fn host_table(info: &LabInfo, host: &LabHost) -> String {
    let mut keys: Vec<(&str, Value)> = vec![("name", host.name.as_str().into())];
    let path = |path: &Path| Value::from(path.display().to_string());
    match &info.net {
        Some(_) => keys.push(("transport", "ssh".into())),
        None => keys.extend([("transport", "local".into()), ("program", path(&info.kwbase))]),
    }
    keys.extend([
        ("listen_addr", host.address.as_str().into()),
        ("http_addr", host.http_address.as_str().into()),
        ("brpc_addr", host.brpc_address.as_str().into()),
    ]);

    // A host in a network namespace acts as a machine of its own. It uses the paths of KWDB's packages, which
    // are the defaults, so its pid file and a single store need no key.
    let is_machine = info.net.is_some();
    let is_default = |flag: &str| is_machine && flag.starts_with("--pid-file=");
    let flags = flags_to_host_keys(host.extra_flags.iter().filter(|flag| !is_default(flag)));
    keys.extend(flags.iter().map(|(key, value)| (key.as_str(), value.clone())));

    if let Some(net) = &info.net {
        keys.extend(info.host_certs_dir().map(|dir| ("certs_dir", path(&dir))));
        if net.deploy {
            keys.extend([("method", "deploy.sh".into()), ("install_dir", INSTALL_DIR.into())]);
        }
    } else {
        keys.push(("output_file", path(&host.output_file)));
    }
    let has_default_store = is_machine && host.stores.len() <= 1;
    if !flags.contains_key("stores") && !has_default_store {
        let stores: Vec<Value> = host.stores.iter().map(|store| path(store)).collect();
        keys.push(("stores", stores.into()));
    }

    if info.net.as_ref().is_some_and(|net| net.login != Login::Root) {
        keys.push(("sudo", true.into()));
    }

    // Turn off usage reports. Hosts in network namespaces cannot reach the internet anyway.
    if info.real && !is_machine {
        let (name, value) = NO_REPORTS;
        keys.push(("env", Table::from_iter([(name.to_owned(), value.into())]).into()));
    }

    let mut table = "\n[[host]]\n".to_owned();
    for (key, value) in &keys {
        let _ = writeln!(table, "{key} = {value}");
    }
    table
}

/// Converts flags of `kwbase start` to the keys of a `[[host]]` table.
fn flags_to_host_keys<'a>(flags: impl Iterator<Item = &'a String>) -> Table {
    let mut keys = Table::new();
    for flag in flags {
        let (name, value) = flag.split_once('=').unwrap_or((flag, "true"));
        let key = name.trim_start_matches('-').replace('-', "_");

        match key.as_str() {
            "store" => {
                let store = Value::try_from(StoreSpec::from_flag(value)).unwrap_or_else(|_| value.into());
                push_to_array(&mut keys, "stores", store);
            }
            "ts_store" => push_to_array(&mut keys, "ts_store", value.into()),
            "attrs" => {
                for attribute in value.split(':') {
                    push_to_array(&mut keys, "attrs", attribute.into());
                }
            }
            "use_raft_store" => {
                keys.insert(key, (value == "true").into());
            }
            "cache" | "max_sql_memory" | "max_offset" | "pid_file" | "locality" | "sql_addr" => {
                keys.insert(key, value.into());
            }
            _ => push_to_array(&mut keys, "extra_flags", flag.as_str().into()),
        }
    }
    keys
}

fn push_to_array(table: &mut Table, key: &str, value: Value) {
    if let Value::Array(list) = table.entry(key).or_insert_with(|| Value::Array(Vec::new())) {
        list.push(value);
    }
}

fn toml_string(text: &str) -> String {
    Value::String(text.to_owned()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_of_simulated_nodes_shrink_with_speed_but_stay_positive() {
        let is_real = false;
        let at_speed = |speed| policy(speed, is_real);

        let slow = at_speed(1.0);
        let fast = at_speed(20.0);
        assert!(fast.poll < slow.poll);
        assert!(fast.settled_after < slow.settled_after);
        assert!(at_speed(1e9).poll.is_positive());
    }

    #[test]
    fn real_nodes_are_polled_once_a_second_whatever_the_speed() {
        let speed = 20.0;
        let is_real = true;
        assert_eq!(policy(speed, is_real).poll, SignedDuration::from_secs(1));
    }
}
