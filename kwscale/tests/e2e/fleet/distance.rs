//! An operator whose machine has a slow link to the others.

use std::process::Command;

use super::{Fleet, Layout, script};
use crate::support::{Case, Running};

impl Fleet<'_> {
    /// Puts the link between the operator's machine and the bridge, until the result is dropped.
    pub(super) fn slow_down_operator(&self, milliseconds: &str, megabits: &str) -> Running {
        let namespace = self.dir.path().file_name().unwrap().to_str().unwrap();
        let mut relay = Command::new("nsenter");
        relay.args([&format!("--net=/run/netns/{namespace}"), "python3"]);
        relay.arg(script("link.py")).args([milliseconds, megabits]);
        let relay = self.case.start_command(&mut relay, "the link".to_owned());

        let ip = |words: &str| self.case.paste(&format!("ip -n {namespace} link {words}"));
        self.case.until("the link exists", 30, || ip("show far").code == Some(0));
        for words in [
            "add br1 up type bridge",
            "set vadm master br1",
            "set slow master br1 up",
            "set far master br0 up",
        ] {
            ip(words).exit(0);
        }
        relay
    }
}

pub(crate) fn node_is_installed_and_diagnosed(case: &Case) {
    let Some(fleet) = Fleet::up(case, Layout::Bare) else { return };
    fleet.await_members(&[1, 2, 3]);
    fleet.configure_db(4);
    // Random bytes cannot be compressed.
    fleet.root("db1", "head -c 5M /dev/urandom >/run/kwdb-lab/library");
    fleet.root_on_members("cp /run/kwdb-lab/library /usr/lib/libkwdbts2.so");

    // An action then has 60 s, and begins no piece after 30 s, which is too short for this library.
    fleet.append_configuration("[policy]\nact_deadline = \"10s\"\nstart_deadline = \"20s\"");
    fleet
        .plan("scale-out db4 --install --certificates issue --no-await-balance")
        .says(&["pass through this machine"]);

    let _link = fleet.slow_down_operator("300", "1");
    let applying = fleet.start(&["ssh", "adm", "kwscale apply plan.json --yes --verbose"]);
    // The link alone takes much of the time that a command usually gets.
    applying.end_within(case, 180).exit(0).says(&["the copy goes on"]);
    fleet.root("db4", "cmp /usr/lib/libkwdbts2.so /run/kwdb-lab/library");

    fleet.root("db4", "systemctl stop kaiwudb");
    case.until("the host is heard", 60, || {
        fleet.ops("kwscale status").stdout.contains("its process has ended")
    });
}
