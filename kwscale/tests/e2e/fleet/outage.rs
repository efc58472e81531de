//! The report on an outage, for machines that are not as their configuration says.

use serde_json::Value;

use super::{Fleet, Layout};
use crate::support::{Case, REFUSED};

/// `edit` is a script for `sed`, which makes a copy of the configuration wrong.
fn report(fleet: &Fleet<'_>, edit: &str) -> Vec<Value> {
    let status = fleet.ops(&format!(
        "sed '{edit}' cluster.toml >other.toml; kwscale status --cluster other.toml --format json"
    ));
    status.exit(REFUSED).json()["outage"]["hosts"].as_array().unwrap().clone()
}

fn seen(fleet: &Fleet<'_>, edit: &str) -> Vec<Value> {
    report(fleet, edit).iter().map(|host| host["seen"].clone()).collect()
}

pub(crate) fn report_says_what_each_host_shows(case: &Case) {
    let Some(fleet) = Fleet::up(case, Layout::Bare) else { return };
    fleet.await_members(&[1, 2, 3]);

    fleet.root("db2", "echo 'Defaults noexec' >/etc/sudoers.d/noexec");
    fleet.ops("kwscale hosts db2").exit(crate::support::REFUSED).says(&["Permission denied"]);
    fleet.root("db2", "rm /etc/sudoers.d/noexec");

    fleet.root_on_members("systemctl kill -s KILL kaiwudb; systemctl stop kaiwudb");

    assert_eq!(seen(&fleet, "s|/var/lib/kaiwudb|/srv/wrong|"), ["stopped"; 3], "the unit's store counts");
    assert_eq!(seen(&fleet, r#"/^ssh = /d; /^name = "db3"/a ssh = "db1""#)[2], "other_machine");

    fleet.root("db1", "mount --bind -o ro /var/lib/kaiwudb /var/lib/kaiwudb");
    for host in ["db2", "db3"] {
        fleet.root(host, "mount -t tmpfs -o size=1M disk /var/lib/kaiwudb; mkdir /var/lib/kaiwudb/logs");
    }
    fleet.root("db2", "head -c 1M /dev/zero >/var/lib/kaiwudb/CURRENT");
    assert_eq!(seen(&fleet, ""), ["disk_read_only", "disk_full", "no_store"]);
    fleet.root_on_members("umount /var/lib/kaiwudb");

    fleet.root("db3", "rm /etc/sudoers.d/ops; chmod 700 /var/lib/kaiwudb");
    let link = fleet.slow_down_operator("300", "2");
    let hosts = report(&fleet, "");
    assert_eq!(
        Vec::from_iter(hosts.iter().map(|host| &host["seen"])),
        ["stopped", "stopped", "store_unseen"]
    );

    for host in hosts {
        fleet.root(host["host"].as_str().unwrap(), host["start_command"].as_str().unwrap());
    }
    fleet.await_members(&[1, 2, 3]);
    drop(link);
}
