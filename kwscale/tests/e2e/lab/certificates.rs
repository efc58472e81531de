//! A secure simulated cluster rejects clients and nodes with the wrong certificates.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use super::{Bench, IS_DECOMMISSIONING, column, start_bench};
use crate::support::Case;

const MEMBERS: usize = 3;

pub(crate) fn secure_cluster_rejects_wrong_certificates(case: &Case) {
    let mut bench = start_bench(|options| {
        options.secure = true;
        options.nodes = MEMBERS;
    });
    assert_eq!(bench.status(&[]).len(), MEMBERS);
    let our_certs = bench.lab.info().certs_dir.clone().unwrap();

    client_without_tls_is_rejected(&bench);

    let foreign_certs = bench.tmp.path().join("other");
    kwdb_scale_sim::certs::create(&foreign_certs, &["127.0.0.1"], &["root"]).unwrap();
    foreign_client_cannot_decommission(&bench, &foreign_certs);
    foreign_node_starts_but_never_joins(case, &mut bench, &foreign_certs);
    foreign_client_that_trusts_our_ca_is_rejected(&bench, &our_certs, &foreign_certs);
    let status = bench.status(&["--decommission"]);
    assert!(
        column(&status, IS_DECOMMISSIONING).iter().all(|cell| *cell == "false"),
        "the foreign clients must not have begun a decommission"
    );

    if Command::new("psql").arg("--version").output().is_ok() {
        psql_needs_the_right_user_and_ca(&bench, &our_certs, &foreign_certs);
    }
}

fn certs_flag(dir: &Path) -> String {
    format!("--certs-dir={}", dir.display())
}

fn client_without_tls_is_rejected(bench: &Bench) {
    let status = bench.insecure("n1", &["node", "status"]);
    assert_eq!(
        status.err,
        "ERROR: password authentication failed for user root\nFailed running \"node status\"\n"
    );

    let quit = bench.insecure("n1", &["quit"]);
    assert!(quit.err.starts_with("ERROR: server closed the connection.\n"), "{}", quit.err);
}

fn foreign_client_cannot_decommission(bench: &Bench, foreign_certs: &Path) {
    let host = bench.host_flag("n1");
    let out = bench.kwbase(&["node", "decommission", "3", "--wait=none", &certs_flag(foreign_certs), &host]);

    assert_eq!(out.code, Some(1));
    assert!(out.err.starts_with("ERROR: SSL authentication error while connecting."), "{}", out.err);
}

fn foreign_node_starts_but_never_joins(case: &Case, bench: &mut Bench, foreign_certs: &Path) {
    let host = bench.lab.add().unwrap();
    let args = bench.start_args_replacing(&host, "--insecure", &certs_flag(foreign_certs));

    assert_eq!(bench.start_with(&host, &args), Some(0));

    case.until("the node says that it waits", 15, || {
        fs::read_to_string(&host.output_file).unwrap().contains("INFO: initial startup completed.")
    });
    thread::sleep(Duration::from_millis(500));
    assert_eq!(bench.status(&[]).len(), MEMBERS, "the foreign node has joined");
}

fn foreign_client_that_trusts_our_ca_is_rejected(bench: &Bench, our_certs: &Path, foreign_certs: &Path) {
    let mixed = bench.tmp.path().join("mixed");
    fs::create_dir(&mixed).unwrap();
    fs::copy(our_certs.join("ca.crt"), mixed.join("ca.crt")).unwrap();
    for name in ["client.root.crt", "client.root.key"] {
        fs::copy(foreign_certs.join(name), mixed.join(name)).unwrap();
    }

    let status = bench.kwbase(&["node", "status", &certs_flag(&mixed), &bench.host_flag("n1")]);
    assert_eq!(status.code, Some(1));
}

fn psql_needs_the_right_user_and_ca(bench: &Bench, our_certs: &Path, foreign_certs: &Path) {
    let psql = |user: &str, trusted: &Path| {
        let url = format!(
            "postgresql://{user}@{address}/defaultdb?sslmode=verify-full&sslrootcert={trusted}/ca.crt\
             &sslcert={ours}/client.root.crt&sslkey={ours}/client.root.key",
            address = bench.host("n2").sql_address,
            trusted = trusted.display(),
            ours = our_certs.display(),
        );
        Command::new("psql").args([&url, "-w", "-At", "-c", "select 1"]).output().unwrap()
    };

    let accepted = psql("root", our_certs);
    assert_eq!(accepted.stdout, b"1\n", "{}", String::from_utf8_lossy(&accepted.stderr));
    assert!(!psql("alice", our_certs).status.success());
    assert!(!psql("root", foreign_certs).status.success());
}
