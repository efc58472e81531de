//! Every kind of change on a cluster with non-default flags, settings, certificates and SQL user.

use std::fs;
use std::path::Path;

use crate::support::{Case, TestLab, USAGE, with_host_line};

const SPEED: u32 = 20;
const MEMBERS: u32 = 3;
const FLAGS: [&str; 8] = [
    "--flag=--sql-addr={sql}",
    "--flag=--cluster-name=orders",
    "--flag=--max-offset=750ms",
    "--flag=--store=path={dir}/fast,attrs=ssd",
    "--flag=--store=path={dir}/large,attrs=hdd,size=20GiB",
    "--flag=--ts-store={dir}/series1",
    "--flag=--ts-store={dir}/series2",
    "--flag=--locality=region=east,rack=r{n}",
];

/// Issues the certificates of the nodes and of the user `ops` from an intermediate CA, and has the running
/// nodes reload theirs.
const INTERMEDIATE: &str = r#"
cd "$1/certs"
issue() {
  openssl req -new -newkey rsa:2048 -nodes -keyout "$1.key" -subj "/CN=$2" |
    openssl x509 -req -CA "$3.crt" -CAkey "$3.key" -set_serial "$RANDOM" -days 365 -extfile <(printf '%b\n' "$4") -out "$1.crt"
}
issue ../issuing Issuing ca 'basicConstraints=critical,CA:TRUE\nkeyUsage=keyCertSign'
issue node node ../issuing 'subjectAltName=IP:127.0.0.1,DNS:localhost\nextendedKeyUsage=serverAuth,clientAuth'
issue client.ops ops ../issuing 'extendedKeyUsage=clientAuth'
tee -a node.crt client.ops.crt <../issuing.crt
rm ../issuing.*
kill -HUP $(cat ../nodes/*/pid)
"#;

fn configured_lab(case: &Case) -> TestLab<'_> {
    let lab = case.lab(MEMBERS, SPEED, &[&["--secure", "--ranges", "8"], &FLAGS[..]].concat());
    lab.sql(&[
        "CREATE USER ops",
        "GRANT admin TO ops",
        "SET CLUSTER SETTING server.shutdown.drain_wait = '5s'",
        "SET CLUSTER SETTING server.time_until_store_dead = '2m'",
        "CREATE TABLE app.orders (id INT, city STRING, PRIMARY KEY (city, id)) PARTITION BY LIST (city) \
         (PARTITION north VALUES IN ('a'), PARTITION south VALUES IN ('b'))",
        "ALTER PARTITION north OF TABLE app.orders CONFIGURE ZONE USING num_replicas = 3, constraints = '[+ssd]'",
    ]);

    case.run(Path::new("bash"), &["-ec", INTERMEDIATE, "bash", lab.inside("").to_str().unwrap()]).exit(0);
    lab.rewrite(|text| text.replace("user = \"root\"", "user = \"ops\""));
    lab
}

fn init_detects_the_settings_of_the_lab(lab: &TestLab<'_>) {
    let read = |path: &str| fs::read_to_string(path).unwrap().parse::<toml::Table>().unwrap();
    let own = read(&lab.cluster_file());
    let file = lab.path("found.toml");
    let certs = lab.inside("certs");
    let seed = own["host"][0]["sql_addr"].as_str().unwrap();

    lab.kwscale_with(&file, &["init", "--seed", seed, "--certs", certs.to_str().unwrap(), "--user", "ops"])
        .exit(0);

    let found = read(&file);
    for index in 0..MEMBERS as usize {
        for key in ["sql_addr", "extra_flags", "max_offset", "stores", "ts_store", "locality"] {
            let value = found["host"][index].get(key).or_else(|| found["defaults"].get(key));
            assert_eq!(value, Some(&own["host"][index][key]), "{key}");
        }
    }
    lab.kwscale_with(&file, &["status"]).exit(0);
}

fn add_host(lab: &TestLab<'_>) -> String {
    lab.lab_command("add", &[]).stdout.trim().to_owned()
}

pub(crate) fn every_change_works_with_non_default_configuration(case: &Case) {
    let lab = configured_lab(case);
    init_detects_the_settings_of_the_lab(&lab);

    // Add and remove a host with each combination of two keys of `cluster.toml`. `control` chooses between
    // the admin RPC and `kwbase` commands. `owner` stops a node by telling it to quit, or by a signal to its
    // pid.
    for (control, owner) in
        [("rpc", "quit"), ("rpc", "pid"), ("command-line", "quit"), ("command-line", "pid")]
    {
        let host = add_host(&lab);
        lab.set_control(control);
        lab.rewrite(|text| with_host_line(&text, &host, &format!(r#"owner = "{owner}""#)));

        lab.change(&["scale-out", &host, "--no-await-balance"]);
        lab.change(&["scale-in", &host]);
        let status = lab.status();
        assert!(status.members() == [1, 2, 3] && status.are_ranges_healthy(), "{control}, {owner}");
    }

    lab.set_control("auto");
    lab.change(&["replace", "n3", "--with", &add_host(&lab), "--no-await-balance"]);

    // Remove a dead node, after adding one so that three remain.
    lab.change(&["scale-out", &add_host(&lab), "--no-await-balance"]);
    lab.wait_until_members_know_all_stores();
    lab.lab_command("kill", &["n2"]);
    case.until("node 2 is dead", 60, || lab.try_status().is_some_and(|status| status.class(2) == "dead"));

    lab.change(&["scale-in", "n2", "--gone"]);
    let status = lab.status();
    assert_eq!(status.members(), [1, 8, 9], "nodes 4 to 7 came and went, 8 replaced 3, and 9 replaced 2");
    assert!(status.are_ranges_healthy());
}

pub(crate) fn lab_up_rejects_reserved_or_malformed_flags(case: &Case) {
    let lab = case.unstarted_lab();
    let dir = lab.path("lab");
    for (flag, cure) in [
        ("--join=db1", "set by the lab"),
        ("max-offset=1s", "--name=value"),
        ("--sql-addr=:26258", "--sql-addr={sql}"),
        ("--store=/data", "{dir}/"),
    ] {
        case.kwscale(&["lab", "up", "--dir", &dir, "--nodes", "3", "--flag", flag])
            .exit(USAGE)
            .says(&[flag, cure]);
        assert!(!Path::new(&dir).exists());
    }
}
