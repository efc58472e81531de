//! Leaving nodes whose units were written by hand.

use super::{Fleet, Layout, NO_MATCH};
use crate::support::{Case, REFUSED};

const WORKING_DIRECTORY: &str = "/usr/local/kaiwudb/bin";

/// Lays out a db4 that advertises the name `kw4` without a port, and that its unit restarts after a while.
fn with_own_unit(case: &Case) -> Option<Fleet<'_>> {
    let fleet = Fleet::up(case, Layout::Bare)?;
    fleet.install_db4();
    fleet.announce_kw4(&["adm", "db1", "db2", "db3", "db4"]);
    fleet.ops("sed -i s/^db4,/db4,kw4,/ .ssh/known_hosts").exit(0);
    fleet.edit_unit_of_db4(
        "s/advertise-addr=[^ ]*/advertise-addr=kw4/; s/^ExecStop=.*/Restart=always\\nRestartSec=15/",
    );
    Some(fleet)
}

/// Starts the unit of db4 under the name `db`, which is not the installer's.
fn start_as_db(fleet: &Fleet<'_>) {
    fleet.root("db4", "cd /etc/systemd/system; mv kaiwudb.service db.service; systemctl daemon-reload; systemctl enable --now db");
}

/// Writes `cluster.toml` anew once db4 is a member, and asserts that it contains `words`.
#[track_caller]
fn init_finds(fleet: &Fleet<'_>, words: &[&str]) {
    fleet.case.until("db4 answers", 60, || fleet.succeeds(&["run", "db4", "kw-status"]));
    fleet.await_members(&[1, 2, 3, 4]);
    fleet
        .ops("rm cluster.toml; kwscale init --seed 10.77.5.11:26257 --certs certs && cat cluster.toml")
        .exit(0)
        .says(words);
}

/// Asserts that the scale-in is refused if the configuration lacks the owner and the stores.
/// Leaves that configuration in `bare.toml`.
fn is_refused_without_owner(fleet: &Fleet<'_>) {
    fleet.ops("grep -Ev '^(owner|unit|stores) =' cluster.toml >bare.toml").exit(0);
    fleet
        .ops("kwscale --cluster bare.toml check scale-in db4")
        .exit(REFUSED)
        .says(&["belongs to unit db.service"]);
}

fn stays_down_after_scale_in(fleet: &Fleet<'_>) {
    fleet.plan("scale-in db4");
    fleet.ops("kwscale apply plan.json --yes").exit(0);
    assert_eq!(
        fleet.root("db4", "systemctl show --value -p SubState -p UnitFileState db | sed s/failed/dead/"),
        "dead\ndisabled"
    );
    fleet.ops("kwscale safe-to-wipe db4").exit(0);
}

pub(crate) fn removed_node_returns(case: &Case) {
    let Some(fleet) = with_own_unit(case) else { return };

    user_unit_is_found_and_its_cure_runs(&fleet);

    // The same node under a start script without `exec`.
    fleet.root(
        "db4",
        "(sed -n '/^ExecStart=/{s///;N;p}' /etc/systemd/system/kaiwudb.service; echo exit) >/opt/start.sh",
    );
    fleet.edit_unit_of_db4("/^ExecStart=/{N;s|.*|ExecStart=/bin/sh /opt/start.sh|}");
    start_as_db(&fleet);

    init_finds(&fleet, &["unit = \"db.service\""]);
    is_refused_without_owner(&fleet);
    stays_down_after_scale_in(&fleet);
}

fn user_unit_is_found_and_its_cure_runs(fleet: &Fleet<'_>) {
    const DISABLE: &str = "systemctl --user disable --now mine.service";
    const AS_USER: &str = "runuser -u kaiwudb -- env XDG_RUNTIME_DIR=/run/user/$(id -u kaiwudb)";
    fleet.root(
        "db4",
        &format!(
            "grep -Ev '^(User|Group|Limit.*|ExecStartPre)=' /etc/systemd/system/kaiwudb.service >/etc/systemd/user/mine.service; \
             loginctl enable-linger kaiwudb; systemctl start user@$(id -u kaiwudb); {AS_USER} systemctl --user start mine"
        ),
    );

    init_finds(fleet, &["user unit mine.service"]);
    fleet.plan("scale-in db4").says(&["process-service", DISABLE]);
    fleet.root("db4", &format!("{AS_USER} {DISABLE}"));
}

pub(crate) fn unit_with_defaults(case: &Case) {
    let Some(fleet) = with_own_unit(case) else { return };
    fleet.edit_unit_of_db4("s/--store=[^ ]*//; s|--certs-dir=|&../../../..|");
    // Without this flag, a simulated node listens only on loopback. A real one then needs a host for brpc.
    if case.real.is_some() {
        fleet.edit_unit_of_db4("s/--listen-addr=[^ ]*//; s/brpc-addr=0.0.0.0/brpc-addr=10.77.5.14/");
    }
    start_as_db(&fleet);

    let store = format!("{WORKING_DIRECTORY}/kwbase-data");
    init_finds(&fleet, &["unit = \"db.service\"", &store]);
    fleet.ops("grep relative cluster.toml").exit(NO_MATCH);

    is_refused_without_owner(&fleet);
    fleet.ops("kwscale --cluster bare.toml check scale-in db4").says(&["process-unseen", &store]);

    // Commands for db4 reach a machine without a node.
    fleet.boot_db5();
    fleet
        .ops("sed -i '/^ssh = /s/kw4/db5/' bare.toml; kwscale --cluster bare.toml check scale-in db4")
        .says(&["its process is not found"]);

    stays_down_after_scale_in(&fleet);
}

pub(crate) fn application_requires_the_unit(case: &Case) {
    let Some(fleet) = with_own_unit(case) else { return };
    start_as_db(&fleet);
    fleet.root(
        "db4",
        "printf '%s\\n' [Unit] Requires=db.service [Service] 'ExecStart=/bin/sleep infinity' [Install] WantedBy=multi-user.target \
         >/etc/systemd/system/collector.service; systemctl enable --now collector",
    );
    init_finds(&fleet, &["unit = \"db.service\""]);

    cures_for_a_restricted_login_work(&fleet);

    fleet.plan("scale-in db4").says(&["process-dependents", "collector.service"]);
    fleet.ops("kwscale apply plan.json --yes").exit(0).says(&["will start again"]);
    fleet.ops("kwscale safe-to-wipe db4").exit(REFUSED).says(&["from the dependencies of collector.service"]);

    fleet.root("db4", "sed -i /^Requires/d /etc/systemd/system/collector.service; systemctl daemon-reload");
    fleet.ops("kwscale safe-to-wipe db4").exit(0);

    fleet.root("db4", "systemctl enable db");
    let refusal = fleet.ops("kwscale safe-to-wipe db4").exit(REFUSED);
    fleet.run_printed_cure("db4", &refusal, "systemctl disable", "db.service");
    fleet.ops("kwscale safe-to-wipe db4").exit(0);
}

/// Restricts the login in three ways. None is cured by a password for sudo.
fn cures_for_a_restricted_login_work(fleet: &Fleet<'_>) {
    const SUDOERS: &str = "/etc/sudoers.d/ops";
    let inspect = || fleet.ops("kwscale hosts db3");
    let fails_with = |words: &str| {
        let out = inspect().says(&[words]);
        assert!(!(out.stdout + &out.stderr).contains("sudo_password_file"));
    };

    fleet.root("db3", "chage -d 0 ops");
    fails_with("has expired");
    fleet.root("db3", "echo ops:changed | chpasswd");
    inspect().exit(0);

    fleet.root("db3", &format!("echo 'ops ALL=(ALL) NOPASSWD: ALL, !/bin/bash, !/bin/sh' >{SUDOERS}"));
    fails_with("let sudoers allow the login to run sh");
    fleet.root("db3", &format!("sed -i 's|, !/bin/sh||' {SUDOERS}"));
    inspect().exit(0);

    // The login has sudo only for systemctl, so its commands run without.
    fleet.ops("sed 's/^sudo = true/sudo = false/' cluster.toml >plain.toml").exit(0);
    fleet
        .ops("kwscale --cluster plain.toml check scale-in db4")
        .exit(REFUSED)
        .says(&["cannot read root's certificate or key", "sudo = true"]);
    fleet.ops("kwscale check scale-in db4 --wait-healthy 5m").exit(0);
}

pub(crate) fn node_started_by_rc_local(case: &Case) {
    const CURE: &str = "remove the line that starts the node from /etc/rc.local";
    let Some(fleet) = Fleet::up(case, Layout::Bare) else { return };
    fleet.install_db4();
    fleet.root(
        "db4",
        "cd /etc; unit=systemd/system/kaiwudb.service; \
         { echo '#!/bin/sh'; echo 'set -a; . /etc/kaiwudb/script/kaiwudb_env'; \
         sed -n '/^ExecStart=/{N; s/^ExecStart=//; s/.\\n//; s/$/ --cache=1GiB \\&/p}' $unit; } >rc.local; \
         chmod +x rc.local; rm $unit",
    );
    fleet.reboot("db4");

    init_finds(&fleet, &[CURE]);
    fleet.plan("scale-in db4").says(&[CURE]);

    // Older releases advised this.
    let owned_by_rc_local = r#"owner = "systemd"
unit = "rc-local.service""#;
    fleet.append_configuration(owned_by_rc_local);
    fleet.plan("scale-in db4");
    fleet.ops("kwscale apply plan.json --yes").exit(0).says(&["will start again", CURE]);

    fleet.root("db4", "sed -i /kwbase/d /etc/rc.local");
    fleet.reboot("db4");
    fleet.ops("kwscale safe-to-wipe db4").exit(0);
}
