//! The results of the `lab` commands.

use std::path::Path;

use kwdb_scale_sim::lab::{LabHost, LabInfo};
use serde_json::json;

use crate::cli::{MethodArg, UpArgs};
use crate::failure::{Exit, Failure};
use crate::lab;
use crate::terminal::Ui;
use crate::terminal::text::quoted;

/// Prints `file`, the configuration of a new lab. JSON also has its hosts.
pub(crate) fn print_started(ui: &Ui, info: &LabInfo, file: &Path) -> Result<(), Failure> {
    if ui.json() {
        let hosts = info.hosts.iter().map(|host| json!({"name": host.name, "address": host.address}));
        ui.print_json(&json!({
            "schema": "kwscale.lab/v1",
            "dir": info.dir,
            "cluster": file,
            "kwbase": info.kwbase,
            "real": info.real,
            "hosts": hosts.collect::<Vec<_>>(),
        }))?;
    } else {
        ui.print(file.display());
    }
    Ok(())
}

pub(crate) fn suggest_first_commands(ui: &Ui, args: &UpArgs, file: &Path, nodes: usize) {
    let dir = quoted(&args.dir);
    let next = nodes + 1;
    // A single-replica cluster is never scaled in.
    let scale_in = if args.single_replica {
        String::new()
    } else {
        format!("\n  kwscale plan scale-in {nodes} -o in.json\n  kwscale apply in.json")
    };
    // `deploy.sh` issues the new node's certificates itself, so it needs the CA key from the archive.
    let archive =
        if args.method == MethodArg::DeploySh && args.secure { " --certificates archive" } else { "" };

    ui.say(format_args!(
        "{} nodes are up. Try:\n  \
         export KWSCALE_CLUSTER={}\n  \
         kwscale status\n  \
         kwscale lab add --dir {dir}\n  \
         kwscale plan scale-out n{next}{archive} -o out.json\n  \
         kwscale apply out.json{scale_in}\n  \
         kwscale lab down --dir {dir}",
        nodes,
        quoted(file)
    ));
}

pub(crate) fn print_added(ui: &Ui, host: &LabHost) -> Result<(), Failure> {
    if ui.json() {
        ui.print_json(
            &json!({"schema": "kwscale.lab/v1", "host": {"name": host.name, "address": host.address}}),
        )?;
    } else {
        ui.print(&host.name);
    }
    ui.say(format_args!("host {} at {} is configured; no node was started", host.name, host.address));
    Ok(())
}

/// Lists the hosts. Each comes with `true` if it runs a node.
pub(crate) fn print_hosts(ui: &Ui, info: &LabInfo, hosts: &[(&LabHost, bool)]) -> Result<(), Failure> {
    if ui.json() {
        let host_json = |(host, runs): &(&LabHost, bool)| {
            json!({
                "name": host.name,
                "address": host.address,
                "http_address": host.http_address,
                "namespace": info.net.as_ref().map(|net| net.namespace(host.name.as_str())),
                "runs": runs,
            })
        };
        ui.print_json(&json!({
            "schema": "kwscale.lab/v1",
            "dir": info.dir,
            "cluster": lab::cluster_file(info),
            "real": info.real,
            "hosts": hosts.iter().map(host_json).collect::<Vec<_>>(),
        }))?;
        return Ok(());
    }

    for &(host, runs) in hosts {
        let runs = if runs { "runs" } else { "no node" };
        let namespace = info.net.as_ref().map(|net| format!("  {}", net.namespace(host.name.as_str())));
        ui.print(format_args!(
            "{:<5} {:<22} {runs:<8}{}",
            host.name,
            host.address,
            namespace.unwrap_or_default()
        ));
    }
    Ok(())
}

/// Reports a success, such as `n2 killed`. In JSON, `how` is the key and `what` is its value.
pub(crate) fn report_done(ui: &Ui, what: &str, how: &str) -> Result<Exit, Failure> {
    if ui.json() {
        ui.print_json(&json!({"schema": "kwscale.lab/v1", how: what}))?;
    } else {
        ui.say(format_args!("{what} {}", how.replace('_', " ")));
    }
    Ok(Exit::Done)
}
