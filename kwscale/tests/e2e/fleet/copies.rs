//! Mistakes that come from copying `cluster.toml` or a unit.

use kwdb_scale_core::observation::diagnosis::Diagnosis;

use super::{Fleet, Layout};
use crate::support::{Case, Out, REFUSED};

/// The machine that answers for db4.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Machine {
    Right,
    OfNode2,
    Unrelated,
}

const LOCAL_ENTRY: &str = r#"transport = "local"
sudo = true"#;

/// The ways to reach db4, for an operator on db2.
const ENTRIES: [(&str, Machine); 4] = [
    (LOCAL_ENTRY, Machine::OfNode2),
    ("ssh = \"db2\"", Machine::OfNode2),
    ("ssh = \"adm\"", Machine::Unrelated),
    ("ssh = \"db4\"", Machine::Right),
];

impl Fleet<'_> {
    /// Runs a command of `kwscale` on db2, with this entry in the table of db4.
    fn run_with_entry(&self, entry: &str, command: &str) -> Out {
        let line =
            format!("(cat cluster.toml; echo '{entry}') >try.toml; kwscale --cluster try.toml {command}");
        self.ops_on("db2", &line)
    }

    /// Repeats a command while it takes db4 for silent. On a busy machine, a login can outlast the wait of
    /// `status`.
    fn run_until_host_answers(&self, entry: &str, command: &str) -> Out {
        let silence = Diagnosis::HostSilent.describe(&["db4 (node 4)"]);
        let mut out = None;
        self.case.until("the host of db4 answers", 60, || {
            !out.insert(self.run_with_entry(entry, command)).stdout.contains(&silence)
        });
        out.unwrap()
    }

    /// Runs a command with each entry. It must succeed except for the `refused` machines.
    #[track_caller]
    fn assert_refused_only_for(&self, command: &str, refused: &[Machine]) {
        for (entry, machine) in ENTRIES {
            let code = if refused.contains(&machine) { REFUSED } else { 0 };
            let out = self.run_until_host_answers(entry, command).exit(code);
            let text = out.to_string().split_whitespace().collect::<Vec<_>>().join(" ");

            assert_eq!(text.contains("that of node 2"), machine == Machine::OfNode2, "{out}");
            assert_eq!(text.contains("correct transport or ssh"), machine != Machine::Right, "{out}");
            assert!(!text.contains("kill -9"), "{out}");
        }
    }
}

pub(crate) fn wrong_machine_answers(case: &Case) {
    use Machine::{OfNode2, Unrelated};

    let Some(fleet) = Fleet::up(case, Layout::Bare) else { return };
    fleet.configure_db(4);
    fleet.root("db2", "ln -s /run/kwdb-lab/kwbase /usr/bin/kwscale");
    fleet.ops("tar c cluster.toml certs | ssh db2 tar x").exit(0);
    fleet.ops("kwscale check scale-out db4 --install --certificates issue --wait-healthy 5m").exit(0);
    fleet.assert_refused_only_for("check scale-out db4 --install --certificates issue", &[OfNode2]);

    fleet.install_db4();
    copied_unit_is_judged(&fleet);

    fleet.root("db4", "systemctl start kaiwudb");
    fleet.await_members(&[1, 2, 3, 4]);
    fleet.plan("scale-in db4");
    fleet.assert_refused_only_for("check scale-in db4", &[OfNode2, Unrelated]);

    fleet.root("db4", "systemctl kill -s KILL kaiwudb");
    fleet.plan("scale-in db4 --gone");
    fleet.assert_refused_only_for("status", &[]);
    slow_machine_is_identified(&fleet);
    fleet.assert_refused_only_for("check scale-in db4 --gone", &[]);

    fleet
        .run_with_entry(LOCAL_ENTRY, "plan scale-in db4 --gone -o plan.json")
        .exit(0)
        .says(&["may still run"]);
    fleet.run_with_entry(LOCAL_ENTRY, "apply plan.json --yes").exit(0);
    fleet.assert_refused_only_for("safe-to-wipe db4", &[OfNode2, Unrelated]);
    fleet.assert_refused_only_for("check scale-out db4 --wipe-old-data", &[OfNode2, Unrelated]);

    // Behind NAT, a machine has only its store to show.
    fleet.root("adm", "mkdir /var/lib/kaiwudb.node-4");
    let ask = |options| fleet.run_with_entry("ssh = \"adm\"", &format!("safe-to-wipe db4 {options}"));
    ask("--accept directories").exit(REFUSED).says(&["--accept site"]);
    ask("--accept directories,site").exit(0);
}

/// The inspection of db2 takes longer than `status` waits for a silent host.
fn slow_machine_is_identified(fleet: &Fleet<'_>) {
    const DF: &str = "/usr/local/bin/df";
    // Only the first call is slow.
    let script = r#"#!/bin/sh\nmkdir /tmp/slow && sleep 3\nexec /bin/df "$@""#;
    fleet.root("db2", &format!("printf '{script}' >{DF}; chmod +x {DF}"));

    fleet.run_until_host_answers("ssh = \"db2\"", "status").exit(0).says(&["that of node 2"]);
    fleet.root("db2", &format!("rm {DF}"));
}

fn copied_unit_is_judged(fleet: &Fleet<'_>) {
    const UNIT: &str = "/etc/systemd/system/kaiwudb.service";
    fleet.root(
        "db4",
        &format!(
            "cp {UNIT} /root/unit; rmdir /var/lib/kaiwudb; mkdir /opt/old; cd /opt/old; \
             printf '#!/bin/sh\\n/usr/local/kaiwudb/bin/kwbase version | sed s/V3[.0-9]*/V3.1.0/' >kwbase; \
             printf '#!/bin/sh\\ntouch /tmp/started' >kwbase.sh; chmod +x kwbase*"
        ),
    );

    for (edit, exit_code, words) in [
        ("s/advertise-addr=[^ ]*/advertise-addr=db3:26257/", REFUSED, "advertises db3:26257"),
        ("s/--advertise-addr=[^ ]*//", REFUSED, "advertises 0.0.0.0:26257"),
        ("s/--listen-addr=.*26257//", REFUSED, "advertises db4:26257"),
        ("s/--join .*/--join=10.77.5.10/", 0, "warning [host-join]"),
        ("s|^ExecStart=[^ ]*|ExecStart=/opt/old/kwbase|", REFUSED, "has kwbase V3.1.0"),
        ("s|^ExecStart=[^ ]*|ExecStart=/opt/old/kwbase.sh|", 0, "its release is unknown"),
        ("s/--join .*/--join=db1/", 0, "scale-out"),
    ] {
        fleet.root("db4", &format!("sed '/^User=/a StateDirectory=kaiwudb' /root/unit >{UNIT}"));
        fleet.edit_unit_of_db4(edit);

        let out = fleet.ops("kwscale check scale-out db4").exit(exit_code).says(&[words]);
        let warns_of_join = words.contains("host-join");
        assert_eq!(out.stdout.contains("host-join"), warns_of_join, "{out}");
        if warns_of_join {
            assert!(out.stdout.contains(":26257,10.77.5."), "{out}");
        }
    }

    // No check has run the start script `kwbase.sh`.
    fleet.root("db4", "[ ! -e /tmp/started ]");
    fleet.edit_unit_of_db4("s/--join=.*/--join=10.77.5.11:26257/");
}
