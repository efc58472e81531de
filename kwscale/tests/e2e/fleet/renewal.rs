//! Runs the example "All members move to new machines" of `docs/operations.md` as it is written.

use std::fs;

use super::{Fleet, INSTALL, Layout, MEMBERS};
use crate::hooks::block;
use crate::support::{Case, Out, REFUSED};

const PAGE: &str = include_str!("../../../../docs/operations.md");
const NEW_MEMBERS: [&str; 3] = ["db4", "db5", "db6"];

fn paste(fleet: &Fleet<'_>, first_line: &str) -> Out {
    let commands = block(PAGE, first_line).replace("10.0.0.", "10.77.5.1");
    fs::write(fleet.shared("example.sh"), commands).unwrap();
    fleet.ops("sh -e /run/kwdb-lab/example.sh").exit(0)
}

/// The zones are not in the order of the ids, so the hosts cannot join as they are typed.
fn put_members_into_zones(fleet: &Fleet<'_>) {
    for (host, zone) in MEMBERS.into_iter().zip(["c", "a", "b"]) {
        fleet.ops(&format!("kwscale ok-to-stop {host} --wait 3m")).exit(0);
        let edit = format!("s/--store=/--locality=zone={zone} &/");
        fleet.root(
            host,
            &format!("sed -i '{edit}' /etc/systemd/system/kaiwudb.service; systemctl daemon-reload"),
        );
        fleet.root(host, "systemctl restart kaiwudb");
        fleet.case.until("the node has its zone", 90, || {
            fleet.ops("kwscale status --format json").stdout.contains(&format!("zone={zone}"))
        });
    }
    fleet.await_members(&[1, 2, 3]);
    fleet.ops("kwscale ok-to-stop db1 --wait 3m").exit(0);
}

pub(crate) fn example_moves_all_members_and_leaves_a_whole_cluster(case: &Case) {
    let Some(fleet) = Fleet::up(case, Layout::Bare) else { return };
    fleet.start(&["add", "db5", "db6", "db7"]).end(case).exit(0);
    put_members_into_zones(&fleet);
    fleet
        .ops(r#"sed -i '/^.cluster.$/a seeds = ["10.77.5.11:26257", "10.77.5.12:26257"]' cluster.toml"#)
        .exit(0);

    paste(&fleet, "# Describe the new machines.");
    paste(&fleet, "# Keep the CA's key.");
    fleet.plan(&format!("replace db1 db2 db3 --with db4 db5 db6 --one-by-one {INSTALL}"));
    let ending = paste(&fleet, "# Move the members.").says(&["[host-needed-later]"]);
    assert!(!ending.to_string().contains("[locality-majority]"), "{ending}");
    fleet.await_members(&[4, 5, 6]);

    assert_edits_are_listed_in_the_order_of_the_manual(&ending);
    paste(&fleet, "# Make the edits.");
    let without_old_tables = r#"awk -v RS='[[][[]host[]][]]' '!/name = "db[123]"/ { printf "%s%s", (NR > 1 ? "[[host]]" : ""), $0 }'"#;
    fleet.ops(&format!("{without_old_tables} cluster.toml >new.toml && mv new.toml cluster.toml")).exit(0);

    restart_without_the_old_machines(&fleet);
    repair_the_loss_of_db5(&fleet);
}

fn assert_edits_are_listed_in_the_order_of_the_manual(ending: &Out) {
    let edits = [
        "write ca_host = ",
        "in the seeds of [cluster]",
        "names only removed nodes",
        "remove each [[host]] table",
    ];
    let positions = edits.map(|edit| ending.stdout.rfind(edit));
    assert!(positions[0].is_some() && positions.is_sorted(), "{ending}");
}

fn restart_without_the_old_machines(fleet: &Fleet<'_>) {
    for host in MEMBERS {
        fleet.start(&["cut-power", host]).end(fleet.case).exit(0);
    }
    for host in NEW_MEMBERS {
        fleet.root(host, "systemctl kill -s KILL kaiwudb");
    }
    NEW_MEMBERS.into_iter().for_each(|host| fleet.reboot(host));
    fleet.await_members(&[4, 5, 6]);
}

fn repair_the_loss_of_db5(fleet: &Fleet<'_>) {
    fleet.start(&["cut-power", "db5"]).end(fleet.case).exit(0);
    fleet.configure_db(7);
    fleet.append_configuration("locality = \"zone=b\"");

    fleet.plan(&format!("replace db5 --with db7 --gone {INSTALL}"));
    fleet.ops("kwscale apply plan.json --yes").exit(0);
    fleet.await_members(&[4, 5, 7]);
}

pub(crate) fn ca_host_is_not_safe_to_wipe_between_rounds(case: &Case) {
    let Some(fleet) = Fleet::up(case, Layout::Bare) else { return };
    fleet.boot_db5();
    (4..=5).for_each(|number| fleet.configure_db(number));
    fleet
        .plan(&format!("replace db1 db2 --with db4 db5 --one-by-one {INSTALL}"))
        .says(&["keep host db1 switched on"]);

    fleet.kill_at("apply plan.json", "(node 1) is removed");
    fleet
        .ops("kwscale safe-to-wipe db1")
        .exit(REFUSED)
        .says(&["still needs host db1 for the certificates of host db5"]);

    fleet.ops("kwscale resume --yes").exit(0).says(&["write ca_host = \"db3\""]);
    fleet.ops("kwscale safe-to-wipe db1").exit(0);
}
