//! An operator with sudo works on the first node, and follows the manual and what the program prints.

use super::{Fleet, Layout};
use crate::support::{Case, Out, REFUSED, USAGE};

/// Returns `count` printed lines, from the one that begins with `start`.
#[track_caller]
fn printed_lines(out: &Out, start: &str, count: usize) -> String {
    let lines = out.stdout.lines().chain(out.stderr.lines()).map(str::trim);
    let lines = Vec::from_iter(lines.skip_while(|line| !line.starts_with(start)).take(count));
    assert_eq!(lines.len(), count, "{start} is not printed: {}{}", out.stdout, out.stderr);
    lines.join("\n")
}

#[track_caller]
fn printed_line(out: &Out, start: &str) -> String {
    printed_lines(out, start, 1)
}

/// On a cluster of db1, db2 and db3, a new operator writes `cluster.toml`, adds db4, removes db1, and
/// prepares to add db5. `ops` runs a line in the operator's shell on db1.
pub(crate) fn first_day(case: &Case) {
    let Some(fleet) = Fleet::up(case, Layout::Bare) else { return };
    let ops = |line: &str| fleet.ops_on("db1", line);
    fleet.root("db1", "ln -s /run/kwdb-lab/kwbase /usr/bin/kwscale");

    // The SSH key has an unusual name, so `init` will need `--ssh-key`.
    ops("mv .ssh/id_ed25519 .ssh/kwdb").exit(0);
    messages_lead_to_a_working_init(ops);

    // db4 is not configured yet. The refusal prints a table for it, which the operator fills in.
    let unknown = ops("kwscale plan scale-out db4").exit(REFUSED);
    let header_and_four_keys = 5;
    let table_of_db4 =
        printed_lines(&unknown, "[[host]]", header_and_four_keys).replace("ADDRESS", "10.77.5.14");
    ops(&format!("echo '{table_of_db4}' >>cluster.toml")).exit(0);

    let plan_and_apply = |words: &str| {
        let plan = ops(&format!("kwscale plan {words} -o plan.json --wait-healthy 5m")).exit(0);
        let applied = ops(&format!("{} --yes", printed_line(&plan, "kwscale apply"))).exit(0);
        assert!(!applied.stdout.contains("warning"), "{}", applied.stdout);
        plan
    };
    plan_and_apply("scale-out db4 --install --certificates issue");
    apply_rejects_the_finished_plan_and_a_time_in_the_past(ops);
    local_sudo_keeps_its_password_and_its_deadline(&fleet, ops);

    // db1 is the `ca_host`, which issues certificates, so the plan suggests another one.
    plan_and_apply("scale-in db1").says(&["ca_host = \"db2\""]);
    ops("kwscale safe-to-wipe db1").exit(0);
    delete_db1_from_cluster_toml(ops);

    // `status` points out that `ca_host` still names the deleted host.
    ops("kwscale status").exit(0).says(&["3 live members", "ca_host 'db1'"]);

    fleet.boot_db5();
    // This changes both the name and the address.
    let table_of_db5 = table_of_db4.replace('4', "5");
    ops(&format!("echo '{table_of_db5}' >>cluster.toml")).exit(0);
    issuing_needs_a_new_ca_host(ops);
}

fn apply_rejects_the_finished_plan_and_a_time_in_the_past(ops: impl Fn(&str) -> Out) {
    ops("kwscale apply plan.json").exit(REFUSED).says(&["was carried out"]);
    ops("kwscale apply plan.json --until '2020-01-01 06:00'").exit(USAGE).says(&["has passed"]);
}

fn delete_db1_from_cluster_toml(ops: impl Fn(&str) -> Out) {
    let delete_table_of_db1 =
        r#"awk -v RS= -v ORS='\n\n' '!/name = "db1"/' cluster.toml >new.toml; mv new.toml cluster.toml"#;
    ops(delete_table_of_db1).exit(0);
}

fn messages_lead_to_a_working_init(ops: impl Fn(&str) -> Out) {
    const INIT: &str = "kwscale init --seed 10.77.5.11:26257";
    ops("kwscale status").exit(USAGE).says(&["kwscale init --seed"]);

    let denied = ops(&format!("{INIT} --certs /etc/kaiwudb/certs")).exit(USAGE);
    ops(&printed_line(&denied, "mkdir")).exit(0);
    assert_eq!(ops("stat -c %a kwdb-certs/*").stdout, "600\n600\n600\n", "each copied file must be private");

    ops(&format!("{INIT} --certs ~/kwdb-certs")).exit(0).says(&["delete the file", "--ssh-key"]);
    ops(&format!("rm cluster.toml; {INIT} --certs ~/kwdb-certs --ssh-key ~/.ssh/kwdb"))
        .exit(0)
        .says(&["db1, db2, db3"]);
}

fn issuing_needs_a_new_ca_host(ops: impl Fn(&str) -> Out) {
    let issuing = "kwscale check scale-out db5 --install --certificates issue --wait-healthy 5s";
    ops(issuing).exit(REFUSED).says(&["ca_host"]);

    ops(r#"sed -i 's/^ca_host.*/ca_host = "db2"/' cluster.toml"#).exit(0);
    ops(issuing).exit(0);
}

fn local_sudo_keeps_its_password_and_its_deadline(fleet: &Fleet<'_>, ops: impl Fn(&str) -> Out) {
    const PASSWORD: &str = "not-for-output";
    fleet.root("db1", &format!("echo ops:{PASSWORD} | chpasswd; sed -i s/NOPASSWD:// /etc/sudoers.d/ops"));
    ops("kwscale hosts db1").exit(REFUSED).says(&["sudo_password_file"]);

    ops(&format!(
        r#"echo {PASSWORD} >password; sed -i '/^.ssh.$/a sudo_password_file = "~/password"' cluster.toml"#
    ))
    .exit(0);

    let out = ops(r#"KWSCALE_LOG=debug kwscale exec --command sh -c 'cat; ps -eo args | tr -d " "; id -un'"#)
        .exit(0);
    assert!(!out.stdout.contains(PASSWORD) && !out.stderr.contains(PASSWORD));

    assert_ne!(ops("kwscale exec --deadline 5s --command sh -c 'sleep 777 & wait'").code, Some(0));
    assert_eq!(fleet.root("db1", "pgrep -xf 'sleep 777' || true"), "", "a child outlived the deadline");
}
