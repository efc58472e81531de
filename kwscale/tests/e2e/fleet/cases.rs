//! Installation, logout and reboot on hosts with a real systemd.

use super::{Fleet, INSTALL, Layout, NO_MATCH, SECRET, STATE};
use crate::support::{Case, Out, REFUSED, STOPPED, USAGE};

/// Gives a real cluster rows, which a wipe must then account for.
const SERIES: &str = "CREATE TS DATABASE d; \
    CREATE TABLE d.t (ts TIMESTAMP NOT NULL, v INT) TAGS (id INT NOT NULL) PRIMARY TAGS (id); \
    INSERT INTO d.t VALUES (1750000000000, 1, 1)";

pub(crate) fn a_bare_machine_becomes_a_member(case: &Case) {
    let Some(fleet) = Fleet::up(case, Layout::Bare) else { return };
    fleet.await_members(&[1, 2, 3]);
    fleet.configure_db(4);
    plant_secret_in_units(&fleet);
    if case.real.is_some() {
        fleet.root("db1", &fleet.client_command(&format!("sql -e '{SERIES}'")));
    }

    fleet.ops("kwscale check scale-out db4 --certificates issue").exit(REFUSED).says(&["--install"]);
    let plan = fleet.plan(&format!("scale-out db4 {INSTALL}")).says(&[
        "as a copy of db1",
        "user kaiwudb",
        "kw-certs.tar.gz",
    ]);
    assert!(!plan.stdout.contains("host-limits"));
    fleet.ops("kwscale apply plan.json --yes").exit(0).says(&["starts at boot"]);
    assert_secret_stays_on_the_hosts(&fleet);

    assert_db4_is_an_unprivileged_copy(&fleet);
    reboot_db4_and_await_members(&fleet, &[1, 2, 3, 4]);

    detached_scale_in_outlives_the_login(&fleet);
    fleet.ops("kwscale safe-to-wipe db4").exit(0);
    db4_rejoins_without_a_new_installation(&fleet);
    reboot_db4_and_await_members(&fleet, &[1, 2, 3, 5]);
    fleet.ops(&format!("grep -r {SECRET} .")).exit(NO_MATCH);
}

/// The members' environment file has it already.
fn plant_secret_in_units(fleet: &Fleet<'_>) {
    fleet.root_on_members(&format!(
        "sed -i '/^EnvironmentFile=/a Environment=UNIT_TOKEN={SECRET}' /etc/systemd/system/kaiwudb.service; \
         systemctl daemon-reload"
    ));
}

/// Searches the plan, the journal, and all that the commands print which read units.
fn assert_secret_stays_on_the_hosts(fleet: &Fleet<'_>) {
    // This comes after the installation, which refuses to copy an unknown command.
    fleet.root_on_members(&format!(
        "sed -i '/^ExecStop=/a ExecStopPost=/bin/true --password={SECRET}' /etc/systemd/system/kaiwudb.service; \
         systemctl daemon-reload"
    ));

    let commands =
        ["hosts", "status", "history", "check scale-in db4", "safe-to-wipe db4", "observe -o /dev/stdout"];
    for command in commands {
        fleet.ops(&format!("KWSCALE_LOG=trace kwscale --verbose {command} >>printed 2>&1"));
    }

    fleet.ops("grep -q kaiwudb printed").exit(0);
    fleet.ops(&format!("grep -r {SECRET} .")).exit(NO_MATCH);
}

fn assert_db4_is_an_unprivileged_copy(fleet: &Fleet<'_>) {
    // The node runs as its own user, who cannot change the installation or use sudo.
    assert_eq!(fleet.root("db4", "ps -o user= -p $(systemctl show --value -p MainPID kaiwudb)"), "kaiwudb");

    let find_unprotected = "find /usr/local/kaiwudb /etc/kaiwudb /etc/systemd/system ! -path '/etc/kaiwudb/certs*' ! -type l \\( ! -user root -o -perm /6022 \\)";
    assert_eq!(
        fleet.root("db4", &format!("{find_unprotected}; find /etc/kaiwudb -name ca.key -o -name '*.gz'")),
        ""
    );

    fleet.root("db4", &format!("cmp /usr/lib/libkwdbts2.so /run/kwdb-lab/library; grep -q {SECRET} /etc/kaiwudb/script/kaiwudb_env"));
    fleet.start(&["run", "db4", "runuser -u kaiwudb -- sudo -n true"]).end(fleet.case).exit(1);
}

fn reboot_db4_and_await_members(fleet: &Fleet<'_>, members: &[u64]) {
    fleet.reboot("db4");
    fleet.case.until("kw-status works", 20, || fleet.succeeds(&["ssh", "db4", "kw-status"]));
    fleet.await_members(members);
}

fn detached_scale_in_outlives_the_login(fleet: &Fleet<'_>) {
    fleet.plan("scale-in db4");
    fleet.ops("kwscale apply plan.json --yes --detach").exit(USAGE).says(&["enable-linger"]);

    fleet.root("adm", "loginctl enable-linger ops");
    fleet.ops("kwscale apply plan.json --yes --detach").exit(0);
    fleet.ops("kwscale watch").exit(0);

    fleet.reboot("db4");
    assert_eq!(fleet.root("db4", "systemctl show --value -p ActiveState kaiwudb"), "inactive");
}

fn db4_rejoins_without_a_new_installation(fleet: &Fleet<'_>) {
    let plan = fleet
        .plan("scale-out db4 --install --wipe-old-data --no-await-balance --accept uncounted-copies")
        .stdout;
    assert!(!plan.contains("install KWDB"), "the host is installed already");
    let token = plan.split_whitespace().find(|word| word.starts_with("clear-")).unwrap();
    fleet.ops(&format!("kwscale apply plan.json --yes --consent {token}")).exit(0);
}

const INSTALL_ACTIONS: [&str; 4] =
    ["create the user", "copy programs (1 of", "copy programs (2 of", "set up the service"];

pub(crate) fn an_installation_is_undone_and_repairs_a_cluster(case: &Case) {
    let Some(fleet) = Fleet::up(case, Layout::Bare) else { return };
    fleet.await_members(&[1, 2, 3]);
    fleet.boot_db5();
    fleet.configure_db(5);
    // As with a mounted disk, the store exists and belongs to root.
    fleet.root("db5", "mkdir -p /var/lib/kaiwudb/lost+found");
    // Large enough to be copied in two actions.
    fleet.share_library(66 << 20);
    fleet.root_on_members("cp /run/kwdb-lab/library /usr/lib/libkwdbts2.so");

    undo_restores_db5_after_a_kill_in_any_action(&fleet);
    foreign_files_are_not_overwritten(&fleet);
    db5_replaces_the_lost_db1(&fleet);
    fleet.root("db5", "cmp /usr/lib/libkwdbts2.so /run/kwdb-lab/library");
}

fn undo_restores_db5_after_a_kill_in_any_action(fleet: &Fleet<'_>) {
    let before = fleet.root("db5", STATE);

    for action in INSTALL_ACTIONS.into_iter().chain(["make certificates"]) {
        fleet.plan(&format!("scale-out db5 {INSTALL}"));
        fleet.kill_at("apply plan.json", action);
        fleet.ops("kwscale resume --undo --yes").exit(0).says(&["is removed"]);
        assert_eq!(fleet.root("db5", STATE), before, "after {action}");
    }
}

fn foreign_files_are_not_overwritten(fleet: &Fleet<'_>) {
    fleet.root("db5", "mkdir -p /usr/local/kaiwudb/bin; echo theirs >/usr/local/kaiwudb/bin/kwbase");
    fleet
        .ops(&format!("kwscale check scale-out db5 {INSTALL}"))
        .exit(REFUSED)
        .says(&["are not overwritten: /usr/local/kaiwudb/bin/kwbase"]);
    fleet.root("db5", "rm -r /usr/local/kaiwudb");
}

fn db5_replaces_the_lost_db1(fleet: &Fleet<'_>) {
    // Replace db1, the configured holder of the CA key, and resume after a kill in each action.
    fleet.start(&["cut-power", "db1"]).end(fleet.case).exit(0);
    let replace = format!("replace db1 --with db5 --gone {INSTALL}");
    fleet.case.until("db1 is dead", 60, || fleet.ops("kwscale status").stdout.contains(" dead "));
    fleet.ops(&format!("kwscale check {replace}")).exit(REFUSED).says(&["ca_host", "db2, db3"]);
    fleet.ops("sed -i '/^ca_host/s/db1/db2/' cluster.toml").exit(0);

    fleet.plan(&replace).says(&["as a copy of db2"]);
    for (index, action) in INSTALL_ACTIONS.into_iter().enumerate() {
        fleet.kill_at(if index == 0 { "apply plan.json" } else { "resume" }, action);
    }
    fleet
        .ops("kwscale resume --yes")
        .exit(0)
        .says(&["--join=", "/etc/systemd/system/kaiwudb.service on host db2"]);
    fleet.await_members(&[2, 3, 4]);
}

/// Prints the installed files of a host with their checksums, without its address and its list of members.
const INSTALLED: &str = "cat /proc/sys/vm/max_map_count; id -Gn kaiwudb; \
    paths=$(find /etc/kaiwudb /usr/local/kaiwudb /etc/systemd/system/kaiwudb* /etc/ld.so.conf.d /etc/sysctl.d /usr/bin/kw* /usr/lib/libkw* | sort); \
    stat -c '%N %a %U:%G' $paths /var/lib/kaiwudb; \
    for path in $paths; do case $path in */certs/* | */NODE) ;; *) [ ! -f $path ] || \
    sed -e 's/--join=[^ ]*//' -e \"s/$(getent hosts $(hostname) | cut -d ' ' -f 1)/OWN/g\" $path | cksum ;; esac; done";

const COPY_DB1_TO_DB4: &str = "scale-out db4 --install=db1 --certificates issue --no-await-balance";

pub(crate) fn a_copy_of_a_copy_equals_the_first(case: &Case) {
    let Some(fleet) = Fleet::up(case, Layout::Bare) else { return };
    fleet.await_members(&[1, 2, 3]);
    fleet.configure_db(4);
    // The line is appended to the table of db4.
    fleet.ops("echo 'max_sql_memory = \"777MiB\"' >>cluster.toml").exit(0);
    fleet.boot_db5();
    fleet.configure_db(5);

    // Give db1, which is copied, a drop-in and a linked store.
    fleet.root(
        "db1",
        "mkdir /etc/systemd/system/kaiwudb.service.d; printf '[Service]\\nCPUQuota=150%%\\n' >/etc/systemd/system/kaiwudb.service.d/cpu.conf; systemctl daemon-reload",
    );
    fleet.root("db1", "cd /var/lib; mv kaiwudb disk; ln -s disk kaiwudb");

    inspection_names_an_unsafe_program_and_requiretty(&fleet);
    one_refusal_names_all_obstacles_and_their_cures(&fleet);
    chroot_without_options_is_refused(&fleet);

    plan_the_first_copy(&fleet);
    closed_directory_stops_the_planned_copy(&fleet);

    fleet.plan(COPY_DB1_TO_DB4);
    fleet.ops("kwscale apply plan.json --yes").exit(0);
    copy_db4_to_db5(&fleet);
    fleet.await_members(&[1, 2, 3, 4, 5]);

    // Undo the one intended difference: the user of db5 was created with another group.
    fleet.root("db5", "chgrp -R kaiwudb /etc/kaiwudb/certs; usermod -g kaiwudb kaiwudb");
    let first = fleet.root("db4", INSTALLED);
    assert!(first.starts_with("10000000\n"), "the unit must set vm.max_map_count: {first}");
    assert_eq!(fleet.root("db5", INSTALLED), first);
}

fn inspection_names_an_unsafe_program_and_requiretty(fleet: &Fleet<'_>) {
    // As root, this program would leave a file.
    fleet.root(
        "db4",
        "printf '#!/bin/sh\\ntouch /ran\\n' >/opt/kwbase; chmod 755 /opt/kwbase; chown ops /opt/kwbase",
    );
    fleet
        .ops(
            "sed '/^name = \"db4\"/a program = \"/opt/kwbase\"' cluster.toml >other.toml; \
             kwscale --cluster other.toml hosts db4",
        )
        .says(&["/opt/kwbase version"]);
    fleet.root("db4", "[ ! -e /ran ]; echo 'Defaults requiretty' >/etc/sudoers.d/tty");
    fleet.ops("kwscale hosts db4").says(&["!requiretty"]);
    fleet.root("db4", "rm /etc/sudoers.d/tty");
}

fn check_installation_of_db4(fleet: &Fleet<'_>) -> Out {
    fleet.ops(&format!("kwscale check scale-out db4 {INSTALL}"))
}

fn one_refusal_names_all_obstacles_and_their_cures(fleet: &Fleet<'_>) {
    fleet.root(
        "db4",
        "mkdir -p /etc/kaiwudb/script /etc/kaiwudb/info /etc/kaiwudb/certs; chmod 700 /etc/kaiwudb; chown 999 /etc/kaiwudb/info; \
         echo old | tee /etc/kaiwudb/info/NODE >/etc/kaiwudb/script/kaiwudb_env; mv /usr/share/zoneinfo /; \
         echo /usr/local/kaiwudb/lib >/etc/ld.so.conf.d/kaiwudb.conf; ln -s /usr/local/kaiwudb/bin/kwbase /usr/bin; \
         sed -i 's/^VERSION_ID=.*/VERSION_ID=13/' /usr/lib/os-release",
    );

    let refusal = check_installation_of_db4(fleet)
        .exit(REFUSED)
        .says(&["overwritten: /etc/kaiwudb/info/NODE /etc/kaiwudb/script/kaiwudb_env (", "tzdata"]);

    fleet.run_printed_cure("db4", &refusal, "chmod o+x", "/etc/kaiwudb");
    fleet.run_printed_cure("db4", &refusal, "chown root:", "go-w /etc/kaiwudb/info");
    fleet.root("db4", "rm /etc/kaiwudb/info/NODE /etc/kaiwudb/script/kaiwudb_env; mv /zoneinfo /usr/share; chmod 755 /etc/kaiwudb");
}

/// BusyBox has a chroot without options.
fn chroot_without_options_is_refused(fleet: &Fleet<'_>) {
    fleet.root("db4", "mv /usr/sbin/chroot /chroot; ln -s /bin/false /usr/sbin/chroot");
    let refusal = check_installation_of_db4(fleet).exit(REFUSED).says(&["install GNU coreutils"]);
    assert!(!(refusal.stdout + &refusal.stderr).contains("chmod o+x"));
    fleet.root("db4", "mv /chroot /usr/sbin/chroot");
}

fn plan_the_first_copy(fleet: &Fleet<'_>) {
    let shown = fleet.plan(COPY_DB1_TO_DB4).says(&[
        "left alone: /etc/ld.so.conf.d/kaiwudb.conf, /usr/bin/kwbase",
        "debian 13",
        "host db2 differs in CPUQuota, the drop-in cpu.conf",
        "limits: CPUQuota=150%",
        "is a link to /var/lib/disk",
        "--max-sql-memory=777MiB --join=10.77.5.1",
    ]);
    assert!(!shown.stdout.contains(SECRET));
}

/// A directory that closes after the plan stops the operation before the start, so that an undo still
/// removes everything.
fn closed_directory_stops_the_planned_copy(fleet: &Fleet<'_>) {
    let before = fleet.root("db4", STATE);
    fleet.kill_at("apply plan.json", "make certificates");
    fleet.root("db4", "chmod 500 /var/lib/kaiwudb; chmod 700 /usr/local/kaiwudb");
    fleet.ops("kwscale resume --yes").exit(STOPPED).says(&[
        "cannot enter /usr/local/kaiwudb",
        "cannot use /var/lib/kaiwudb",
        "not started",
    ]);
    fleet.ops("kwscale resume --undo --yes").exit(0).says(&["is removed"]);
    assert_eq!(fleet.root("db4", STATE), before);
}

fn copy_db4_to_db5(fleet: &Fleet<'_>) {
    // The user exists without its group, and the operator's own certificates belong to root.
    fleet.root(
        "db5",
        "useradd -m -g users kaiwudb; mkdir -p /etc/kaiwudb/certs; cd /etc/kaiwudb/certs; cp -p /run/kwdb-lab/certs/c[al]*.crt /run/kwdb-lab/certs/client*.key .; \
         /run/kwdb-lab/program cert create-node 10.77.5.15 127.0.0.1 --certs-dir=. --ca-key=/run/kwdb-lab/certs/ca.key",
    );

    let change = "scale-out db5 --install=db4 --no-await-balance";
    let refusal = fleet.ops(&format!("kwscale check {change}")).exit(REFUSED);
    fleet.run_printed_cure("db5", &refusal, "chown -R", "u+rwx /etc/kaiwudb/certs");

    fleet.plan(change);
    fleet.ops("kwscale apply plan.json --yes").exit(0);
}

pub(crate) fn a_node_without_a_unit_outlives_the_login(case: &Case) {
    let Some(fleet) = Fleet::up(case, Layout::Bare) else { return };
    fleet.await_members(&[1, 2, 3]);
    fleet.configure_db(4);
    fleet.root("db4", "sh /run/kwdb-lab/member.sh; cp /dev/null /etc/kaiwudb/script/kaiwudb_env");
    let check = || fleet.ops("kwscale check scale-out db4 --certificates issue");

    fleet.root("db4", "sed -i 's,/usr/sbin/sysctl,,' /etc/systemd/system/kaiwudb.service; systemctl daemon-reload; systemctl enable kaiwudb");
    check().exit(REFUSED).says(&["ExecStartPre=+/usr/sbin/sysctl"]);

    fleet.root("db4", "echo >>/etc/systemd/system/kaiwudb.service");
    let out = check().exit(REFUSED).says(&["daemon-reload", "changed on disk"]);
    assert!(!out.stdout.contains("run kwbase directly"), "{out}");

    fleet.ops("sed -i '/^owner/d' cluster.toml").exit(0);
    check().exit(REFUSED).says(&["has no owner", "--install"]);

    fleet.ops("echo 'owner = \"quit\"' >>cluster.toml").exit(0);
    check().exit(REFUSED).says(&["would run as root"]);

    fleet.root("db4", "chown -R root /var/lib/kaiwudb");
    fleet
        .plan("scale-out db4 --certificates issue --no-await-balance")
        .says(&["will not come back after a reboot", "kwbase start"]);
    fleet.ops("kwscale apply plan.json --yes").exit(0);

    case.until("the login has ended", 30, || {
        fleet.root("db4", "loginctl list-sessions --no-legend").is_empty()
    });
    fleet.root("db4", "kwbase node status --certs-dir=/etc/kaiwudb/certs --host=127.0.0.1");
    fleet.await_members(&[1, 2, 3, 4]);
}
