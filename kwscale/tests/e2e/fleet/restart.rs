//! Runs the recipe "Restart every node" of `docs/operations.md` as it is written.

use std::fs;

use super::{Fleet, Layout, MEMBERS};
use crate::hooks::block;
use crate::support::Case;

const PAGE: &str = include_str!("../../../../docs/operations.md");

pub(crate) fn recipe_restarts_every_node_in_turn(case: &Case) {
    let recipe = block(PAGE, "# Restarts the nodes in turn, and ends at the first no.");

    let Some(fleet) = Fleet::up(case, Layout::Bare) else { return };
    fleet.await_members(&[1, 2, 3]);
    let main_pids = || MEMBERS.map(|host| fleet.root(host, "systemctl show --value -p MainPID kaiwudb"));
    let before = main_pids();

    // The node of db2 starts some time after its unit.
    fs::write(fleet.shared("late.sh"), "sleep 10; exec \"$@\"").unwrap();
    fleet.root("db2", "sed -i 's|^ExecStart=|&/bin/sh /run/kwdb-lab/late.sh |' /etc/systemd/system/kaiwudb.service; systemctl daemon-reload");

    fs::write(fleet.shared("restart.sh"), recipe).unwrap();
    let out = fleet.ops("sh /run/kwdb-lab/restart.sh").exit(0).says(&["waiting:"]);

    let confirmations = out.stdout.matches("leaders confirm").count();
    assert_eq!(confirmations, MEMBERS.len() + 1, "the recipe asks before each restart, and after the last");
    assert_eq!(out.stdout.lines().filter(|line| *line == "ok").count(), MEMBERS.len(), "each drain succeeds");
    assert!(before.iter().zip(main_pids()).all(|(before, after)| *before != after));
    assert_eq!(fleet.ops("kwscale status").exit(0).stdout.matches(" member ").count(), MEMBERS.len());
}
