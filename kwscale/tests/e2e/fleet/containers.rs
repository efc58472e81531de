//! Hosts whose unit runs the installer's compose file, with a real Docker.

use super::{Fleet, INSTALL, Layout, NO_MATCH, SECRET, STATE};
use crate::support::{Case, NEEDS_PERSON, Out, REFUSED, STOPPED};

const COMPOSE: &str = "/etc/kaiwudb/script/docker-compose.yml";
const IMAGES: &str = "docker images --no-trunc --format '{{.Repository}}:{{.Tag}} {{.ID}}'";

pub(crate) fn a_host_with_docker_becomes_a_member(case: &Case) {
    let Some(fleet) = Fleet::up(case, Layout::Container) else { return };
    fleet.await_members(&[1, 2, 3]);
    fleet.configure_db(4);

    let plan = fleet.plan(&format!("scale-out db4 {INSTALL}")).says(&[
        "image: kwdb/kwdb:3.2.1",
        "not privileged; mounts /etc/kaiwudb/certs:/kaiwudb/certs",
        "/dev:/dev",
        "host db3 differs in network_mode",
    ]);
    assert!(!plan.stdout.contains(SECRET));

    let before = fleet.root("db4", &format!("{IMAGES}; {STATE}"));
    changes_since_the_plan_stop_the_installation(&fleet);
    unfit_hosts_and_models_are_refused(&fleet);
    fleet.root("db4", "docker rmi kwdb/kwdb:other kwdb/kwdb:3.2.1");
    assert_eq!(fleet.root("db4", &format!("{IMAGES}; {STATE}")), before);

    fleet.plan(&format!("scale-out db4 {INSTALL}")).says(&["host db2 differs in compose settings"]);
    fleet.ops("kwscale apply plan.json --yes").exit(0).says(&["starts at boot"]);
    fleet.ops(&format!("grep -r {SECRET} .")).exit(NO_MATCH);
    assert_db4_is_a_clean_copy(&fleet);

    fleet.reboot("db4");
    case.until("kw-status works", 60, || fleet.succeeds(&["run", "db4", "kw-status"]));
    fleet.await_members(&[1, 2, 3, 4]);

    checks_understand_members_in_containers(&fleet);
    container_outside_its_unit_is_refused(&fleet);
    removed_container_stays_down_despite_a_restart_policy(&fleet);
}

#[track_caller]
fn refused_scale_out(fleet: &Fleet<'_>, arguments: &str) -> Out {
    fleet.ops(&format!("kwscale check scale-out {arguments} --certificates issue")).exit(REFUSED)
}

fn changes_since_the_plan_stop_the_installation(fleet: &Fleet<'_>) {
    // The model has become privileged since the plan was made.
    fleet.root("db1", &format!("sed -i '/ipc:/a\\    privileged: true' {COMPOSE}"));
    fleet.ops("kwscale apply plan.json --yes").exit(NEEDS_PERSON).says(&["privilege", "has changed"]);

    fleet.root("db1", &format!("sed -i /privileged/d {COMPOSE}"));
    fleet.kill_at("resume", "copy the image (2 of");
    fleet.kill_at("resume", "make certificates");

    // The tag names another image by the time of the start.
    fleet.root("db4", "docker import /dev/null kwdb/kwdb:other; docker tag kwdb/kwdb:other kwdb/kwdb:3.2.1");
    fleet.ops("kwscale resume --yes").exit(STOPPED).says(&["does not name the image that the model runs"]);
    fleet.ops("kwscale resume --undo --yes").exit(0).says(&["is removed"]);
}

fn unfit_hosts_and_models_are_refused(fleet: &Fleet<'_>) {
    // The undo has left the foreign tag, and a plan does not move it. db5 has no Docker.
    fleet.boot_db5();
    fleet.configure_db(5);
    fleet.root("db2", &format!("sed -i '/ipc:/a\\    pid: host' {COMPOSE}"));

    refused_scale_out(fleet, "db4 db5 --install=db1").says(&[
        "3.2.1 does not name the image",
        "install docker)",
        "install docker-compose)",
    ]);
    refused_scale_out(fleet, "db4 --install=db2").says(&["docker-compose.yml:22 has the key 'pid'"]);
}

/// The new host has the model's image and settings, and no temporary file or CA key.
fn assert_db4_is_a_clean_copy(fleet: &Fleet<'_>) {
    assert_eq!(fleet.root("db4", IMAGES), fleet.root("db1", IMAGES));
    for host in ["db1", "db4"] {
        assert_eq!(fleet.root(host, "find /var/lib -maxdepth 1 -name 'kwdb-scale*'"), "");
    }
    fleet.root(
        "db4",
        &format!("[ ! -e /etc/kaiwudb/certs/ca.key ]; grep -q {SECRET} /etc/kaiwudb/script/kaiwudb_env"),
    );
    fleet.root(
        "db4",
        &format!("grep -q 'keeps the disk free' {COMPOSE}; grep -q 'stop_grace_period: 45s' {COMPOSE}"),
    );

    let running = fleet
        .root("db4", "docker inspect -f '{{.HostConfig.LogConfig}} {{.HostConfig.Binds}}' kaiwudb-container");
    assert!(running.contains("max-size:10m") && running.contains("/etc/localtime:ro"), "{running}");
}

fn checks_understand_members_in_containers(fleet: &Fleet<'_>) {
    // A member that init has configured can leave. It uses the machine's network.
    let leaving = fleet.ops("kwscale check scale-in db3 --wait-healthy 5m").exit(0);
    fleet.ops("kwscale check scale-in db1").says(&[&format!("in {COMPOSE} on host db2")]);
    assert!(!leaving.stdout.contains("ts-store-undescribed"), "{}", leaving.stdout);
    assert!(!fleet.ops("kwscale hosts db4").exit(0).stdout.contains("none for this host"));
}

/// After a power cut, Docker may restart the container without the unit.
fn container_outside_its_unit_is_refused(fleet: &Fleet<'_>) {
    fleet.root("db4", "systemctl disable --now kaiwudb; docker start kaiwudb-container");
    let cure = "systemctl enable --now kaiwudb";
    fleet
        .case
        .until("the cure is named", 90, || fleet.ops("kwscale check scale-in db4").stdout.contains(cure));
    refused_scale_out(fleet, "db5 --install=db4").says(&[cure]);
    fleet.root("db4", cure);
}

fn removed_container_stays_down_despite_a_restart_policy(fleet: &Fleet<'_>) {
    fleet.root("db4", "docker update --restart=on-failure kaiwudb-container");
    fleet.plan("scale-in db4");
    fleet.ops("kwscale apply plan.json --yes").exit(0);
    fleet.ops("kwscale safe-to-wipe db4").exit(0);

    fleet.root("db4", "docker update --restart=on-failure kaiwudb-container");
    let refusal = fleet.ops("kwscale safe-to-wipe db4").exit(REFUSED);
    fleet.run_printed_cure("db4", &refusal, "docker update", "kaiwudb-container");

    fleet.reboot("db4");
    assert_eq!(fleet.root("db4", "docker ps -q; systemctl show --value -p ActiveState kaiwudb"), "inactive");
    fleet.await_members(&[1, 2, 3]);
}
