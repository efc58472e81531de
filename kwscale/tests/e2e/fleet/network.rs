//! New nodes whose names or addresses can keep the members from connecting to them.

use kwdb_scale::core::topology::release::{Capabilities, Feature};
use kwdb_scale_sim::lab::NO_REPORTS;

use super::with_spare_db4;
use crate::support::{Case, REFUSED, STOPPED};

const ADD: &str = "scale-out db4 --no-await-balance";

pub(crate) fn name_is_loopback_or_unknown(case: &Case) {
    const TO_LOOPBACK: &str = "sed -i '/ db4$/s/10.77.5.14/127.0.1.1/' /etc/hosts";
    let Some(fleet) = with_spare_db4(case) else { return };
    let check = format!("kwscale check {ADD}");

    fleet.edit_unit_of_db4(
        "s/listen-addr=0.0.0.0/listen-addr=db4/; s/advertise-addr=10.77.5.14/advertise-addr=kw4/",
    );
    let db4_as_kw4 = r#"[[host]]
name = "db4"
advertise_addr = "kw4:26257""#;
    fleet.append_configuration(db4_as_kw4);
    fleet.announce_kw4(&["adm", "db1", "db2", "db3", "db4"]);
    fleet.plan(ADD);

    fleet.root("db4", TO_LOOPBACK);
    fleet.ops(&check).exit(REFUSED).says(&["host-loopback", "127.0.1.1", "/etc/hosts"]);
    fleet.root("db4", "sed -i s/127.0.1.1/10.77.5.14/ /etc/hosts");

    fleet.root("db2", "sed -i /kw4/d /etc/hosts");
    for command in [&check, "kwscale apply plan.json --yes"] {
        fleet.ops(command).exit(REFUSED).says(&["host-names", "db2 cannot resolve the name kw4"]);
    }

    // A refusal needs an answer from the host.
    fleet.root("db2", "mv /usr/bin/getent /root");
    fleet.plan(ADD);
    fleet.root("db2", "mv /root/getent /usr/bin");

    // Both checks only warn if db4 replaces a lost machine.
    fleet.root("db4", TO_LOOPBACK);
    fleet.root("db3", "systemctl kill -s KILL kaiwudb");
    case.until("db3 is dead", 60, || fleet.ops("kwscale status").stdout.contains(" dead "));
    fleet.plan("replace db3 --with db4 --gone").says(&["warning [host-names]", "warning [host-loopback]"]);
}

pub(crate) fn joined_but_unreachable(case: &Case) {
    const REJECT_MEMBERS: &str = "INPUT -p tcp --dport 26257 ! -i lo ! -s 10.77.5.10 -j REJECT";
    let Some(fleet) = with_spare_db4(case) else { return };
    fleet.root("db4", &format!("iptables -A {REJECT_MEMBERS}"));
    fleet.configure_db(4);
    let hooks = r#"[hooks]
joined = ["/usr/bin/touch", "/home/ops/joined"]"#;
    fleet.append_configuration(hooks);
    fleet.plan(ADD);

    let open_port = || {
        fleet.ops("test -e joined").exit(1);
        fleet.root("db4", &format!("iptables -D {REJECT_MEMBERS}"));
    };
    let mut applying = fleet.start(&["ssh", "adm", "kwscale apply plan.json --yes"]);

    // Simulated processes talk through their model, so no firewall keeps them from joining.
    if case.real.is_some() && Capabilities::of(Some(case.release())).has(Feature::DialBack) {
        applying.end(case).exit(STOPPED).says(&["open TCP port 26257 of host db4"]);
        open_port();
        fleet.ops("kwscale resume --yes").exit(0);
    } else {
        case.until("it waits for the port", 60, || {
            applying.assert_running();
            applying.stderr().contains("to reach the RPC port 10.77.5.14:26257")
        });
        open_port();
        applying.end(case).exit(0);
    }
    fleet.ops("test -e joined").exit(0);
}

pub(crate) fn listen_address_without_a_host(case: &Case) {
    let Some(fleet) = with_spare_db4(case) else { return };
    fleet.root("db4", "rm /etc/systemd/system/kaiwudb.service; systemctl daemon-reload");
    fleet.root("db4", "loginctl enable-linger kaiwudb");

    let (name, value) = NO_REPORTS;
    fleet.configure_db(4);
    let without_a_unit = r#"owner = "quit"
sudo = "kaiwudb""#;
    fleet.append_configuration(without_a_unit);
    let with_only_a_port = r#"listen_addr = ":26257"
cache = "1GiB""#;
    fleet.append_configuration(with_only_a_port);
    fleet.append_configuration(&format!("env = {{ {name} = \"{value}\" }}"));

    // The default file is beside the store, where only root can write.
    fleet.ops(&format!("kwscale check {ADD}")).exit(REFUSED).says(&["[host-writable]", "set output_file"]);
    fleet.append_configuration("output_file = \"/home/kaiwudb/start.log\"");

    fleet.plan(ADD);
    fleet.ops("kwscale apply plan.json --yes").exit(0);
    fleet.await_members(&[1, 2, 3, 4]);
}
