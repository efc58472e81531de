//! Cures that need whole machines, followed until the change succeeds.

use kwdb_scale::core::topology::release::{Capabilities, Feature};

use super::{Fleet, INSTALL, Layout, with_spare_db4};
use crate::support::{Case, Out, REFUSED};

const MOVE_ALL: &str = "replace db1 db2 db3 --with db4 db5 db6";

/// Only the members have the CA's key, and the operator's machine has no kwbase.
pub(crate) fn all_members_move_to_bare_machines(case: &Case) {
    let Some(fleet) = Fleet::up(case, Layout::Bare) else { return };
    fleet.start(&["add", "db5", "db6"]).end(case).exit(0);
    for number in 4..=6 {
        fleet.configure_db(number);
    }

    let refusal = fleet.ops(&format!("kwscale plan {MOVE_ALL}")).exit(REFUSED).says(&[
        "--one-by-one",
        "(--install), which gives them that file",
        "--certificates issue",
    ]);
    assert!(!refusal.stdout.contains("configure the host of a remaining member"), "{refusal}");
    keep_the_key_on_a_control_host(&fleet, refusal);

    let plan = fleet.plan(&format!("{MOVE_ALL} --one-by-one {INSTALL}"));
    let ending = fleet.ops("kwscale apply plan.json --yes").exit(0);
    fleet.await_members(&[4, 5, 6]);

    correct_the_join_list_of_db4(&fleet, ending);
    let_db4_issue_certificates(&fleet, plan);
}

fn keep_the_key_on_a_control_host(fleet: &Fleet<'_>, refusal: Out) {
    let keys = refusal.says(&["control_host in [cluster]"]).excerpt("transport = ", "\"DIR\"");
    let keys = keys.replace(" and ", "\n").replace("DIR", "/home/ops/ca");

    fleet.ops("mkdir -m 700 ca; ssh db1 sudo tar -cC /etc/kaiwudb/certs ca.key ca.crt | tar -xC ca").exit(0);
    fleet.append_configuration(&format!("[[host]]\nname = \"adm\"\n{keys}"));
    fleet.ops(r#"sed -i '/^.cluster.$/a control_host = "adm"' cluster.toml"#).exit(0);
}

fn correct_the_join_list_of_db4(fleet: &Fleet<'_>, ending: Out) {
    const NEW_LIST: &str = "--join=10.77.5.14:26257,10.77.5.15:26257,10.77.5.16:26257";
    ending.says(&["the --join of db4 names only removed nodes", NEW_LIST]);

    fleet.edit_unit_of_db4(&format!("s/--join=[0-9.:,]*/{NEW_LIST}/"));
}

fn let_db4_issue_certificates(fleet: &Fleet<'_>, plan: Out) {
    let ca_host = plan.says(&["copy /home/ops/ca/ca.key of host adm"]).excerpt("ca_host = ", "db4\"");
    fleet.ops("ssh db4 sudo install -m 600 /dev/stdin /etc/kaiwudb/certs/ca.key <ca/ca.key").exit(0);
    fleet.ops(&format!("sed -i 's/^ca_host.*/{ca_host}/' cluster.toml")).exit(0);

    fleet.root("db1", "sed -i 's/--join .*/--join=10.77.5.14/' /etc/systemd/system/kaiwudb.service; systemctl daemon-reload");
    let next_plan = fleet.plan("scale-out db1 --certificates issue --wipe-old-data");
    next_plan.says(&["issue certificates for host db1"]);
}

pub(crate) fn clone_becomes_a_new_member(case: &Case) {
    let Some(fleet) = with_spare_db4(case) else { return };
    fleet.configure_db(4);
    // tar exits with 1 if a file changes while it is read.
    fleet.root("db2", "tar -cf /run/kwdb-lab/disk.tar -C /var/lib kaiwudb || [ $? = 1 ]");
    fleet.root("db4", "tar -xpf /run/kwdb-lab/disk.tar -C /var/lib; systemctl enable kaiwudb");

    let refusal = fleet
        .ops("kwscale check scale-out db4")
        .exit(REFUSED)
        .says(&["a copy of node 2", "/var/lib/kaiwudb aside"]);
    let cure = refusal.excerpt("systemctl kill", "--now kaiwudb");
    fleet.start(&["run", "db4", &cure]).end(case).exit(0);
    fleet.root("db4", "mkdir /var/lib/copy && mv /var/lib/kaiwudb/* /var/lib/copy");

    fleet.plan("scale-out db4 --no-await-balance");
    fleet.ops("kwscale apply plan.json --yes").exit(0);
    fleet.await_members(&[1, 2, 3, 4]);
}

/// Simulated nodes get their replicas without a connection, so this needs real ones.
pub(crate) fn unreached_member_gets_its_replicas(case: &Case) {
    let Some(fleet) = with_spare_db4(case) else { return };
    // Members that call a node back do not let this one join.
    if Capabilities::of(Some(case.release())).has(Feature::DialBack) {
        fleet.root("db1", &fleet.client_command("sql -e 'SET CLUSTER SETTING rpc.dialback.enabled = false'"));
    }
    fleet.edit_unit_of_db4("s/10.77.5.14:26257/10.77.5.14:36257/");
    fleet.append_configuration("[[host]]\nname = \"db4\"\nadvertise_addr = \"10.77.5.14:36257\"");
    fleet.root("db4", "systemctl start kaiwudb");

    let is_named = || fleet.ops("kwscale status").to_string().contains("no member can reach it");
    case.until("status names db4", 60, is_named);

    let flag = fleet.ops("kwscale status").says(&["kill -9"]).excerpt("--listen-addr=", ":36257");
    fleet.root("db4", "systemctl kill -s KILL kaiwudb");
    fleet.edit_unit_of_db4(&format!("s/--listen-addr=[^ ]*/{flag}/"));
    fleet.root("db4", "systemctl restart kaiwudb");

    case.until("db4 has a replica", 120, || {
        fleet.ops("kwscale status --format json").json()["nodes"][3]["replicas"].as_u64() > Some(0)
    });
    fleet.await_members(&[1, 2, 3, 4]);
    assert!(!is_named());
}

/// db4 has the unit that `deploy.sh install` leaves, whose `--join` names only itself.
pub(crate) fn init_beside_a_dead_machine_leads_to_its_repair(case: &Case) {
    let Some(fleet) = with_spare_db4(case) else { return };
    fleet.edit_unit_of_db4("s/--join[ =][0-9.:,]*/--join=10.77.5.14:26257/");
    fleet.start(&["cut-power", "db3"]).end(case).exit(0);
    case.until("db3 is dead", 90, || fleet.ops("kwscale status").stdout.contains(" dead "));
    fleet.ops("rm cluster.toml; kwscale init --seed 10.77.5.12:26257 --certs certs").exit(0);

    let repair = "replace 3 --with db4 --gone --certificates issue --no-await-balance";
    let check = || fleet.ops(&format!("kwscale check {repair}"));
    let table = check().exit(REFUSED).stderr.split_once("  [[host]]").unwrap().1.to_owned();
    let keys = Vec::from_iter(table.lines().filter(|line| line.contains(" = "))).join("\n");
    fleet.append_configuration(&format!("[[host]]\n{}", keys.replace("ADDRESS", "10.77.5.14")));

    let refusal = check()
        .exit(REFUSED)
        .says(&["/etc/systemd/system/kaiwudb.service on host db4", "method = \"deploy.sh\""]);
    let flag = refusal.excerpt("--join=10.77.5.11", "5.12:26257");
    fleet.edit_unit_of_db4(&format!("s/--join=[0-9.:,]*/{flag}/"));

    fleet.append_configuration("sudo = false");
    fleet
        .ops(&format!("kwscale check {repair} --verbose"))
        .says(&["[host-root]", "cannot write in /etc/kaiwudb"]);
    fleet.ops("sed -i '$d' cluster.toml").exit(0);

    fleet.plan(repair);
    fleet.ops("kwscale apply plan.json --yes").exit(0);
    fleet.await_members(&[1, 2, 4]);
}
