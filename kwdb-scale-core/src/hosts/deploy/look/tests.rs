//! Tests of the inspection, and of the obstacles that it finds.

use super::*;
use crate::hosts::command::Security;
use crate::testing::shellcheck;
use crate::topology::{Address, StartMode};

/// The installer's record of an installation, `/etc/kaiwudb/info/MODE`.
const MODE: &str = "bare
multi-replication
/usr/local/kaiwudb
/var/lib/kaiwudb
26257
8080
kaiwudb
insecure
false
10.0.0.4";

/// The `ExecStart` that KWDB's installer writes.
const EXEC: &str = "/k/kwbase start $KAIWUDB_START_ARG --insecure --listen-addr=0.0.0.0:26257 \
                        --advertise-addr=10.0.0.4:26257 --http-addr=0.0.0.0:8080 --store=/var/lib/kaiwudb  \
                        --join 10.0.0.4:26257";

/// Parses the reply of a [`sound_installation`] after `change` has edited it. The head of `look.sh` lists the
/// tags.
fn installation_with(change: impl Fn(String) -> String) -> Installation {
    let items = [
        "S+",
        "D+",
        "I+",
        &format!("L{EXEC}"),
        r#"VKAIWUDB_START_ARG="""#,
        &format!("N{{ path=/k/kwbase ; argv[]={EXEC} ; ignore_errors=no ; pid=0 }}"),
        &format!("M{MODE}"),
        "P0",
        "W+",
        "Aabsent",
        "K-",
        "T+",
        "H+",
        "E",
    ];
    parse_installation(change(items.join("\0")).split('\0')).unwrap()
}

/// Returns an insecure bare-metal installation at 10.0.0.4 that is ready to join.
fn sound_installation() -> Installation {
    installation_with(|reply| reply)
}

/// Adds an archive of the test CA to a reply.
fn add_archive(text: String) -> String {
    let pem = std::fs::read_to_string(format!("{}/tests/data/certs/ca.crt", env!("CARGO_MANIFEST_DIR")));
    let listing_and_exit_code_of_tar = ["- ca.key", "- ca.crt", "0"].join("\n");
    text.replace("Aabsent", &format!("A{listing_and_exit_code_of_tar}\0C{}", pem.unwrap()))
}

fn kwbase(security: Security) -> KwbaseHost {
    KwbaseHost { advertise_addr: Some(Address::new("10.0.0.4:26257")), ..KwbaseHost::new("n4", security) }
}

/// `installation_with` edits the reply of an insecure installation at 10.0.0.4 that is ready to join. Each
/// item of a reply is a tag and a value, in which `+` means yes and `-` no.
#[test]
fn each_obstacle_to_a_join_is_named_in_the_refusal() {
    let host = DeployHost::new("n4", "/opt/k");
    let multi = StartMode::MultiReplica;
    let insecure = kwbase(Security::Insecure);
    let secure = kwbase(Security::Certs { certs_dir: "/etc/kaiwudb/certs".into() });

    assert!(sound_installation().check_can_join(&host, &insecure, &multi).is_ok());
    let tls = |reply: String| {
        reply.replace("\ninsecure", "\ntls").replace("--insecure", "--certs-dir=/etc/kaiwudb/certs")
    };
    assert!(
        installation_with(|reply| add_archive(tls(reply))).check_can_join(&host, &secure, &multi).is_ok()
    );

    let directory_is_not_writable = "cannot create a file in /opt/k, where the script's";
    let first_line_of_mode_is_invalid = "line 1";
    let archive_is_missing = "exactly this name";
    let tar_exits_with_2 = "A2";

    // Each case has an edit of the reply, the host's configuration, and a part of the refusal. The tags are
    // `D` deploy.sh, `H` the user, `I` the unit, `S` sudo, `O` write access, `P` the main pid, `M` the MODE
    // file, `W` the certificate directory, `K` the store's key, and `A` the archive.
    type Case<'a> = (&'a dyn Fn(String) -> String, &'a KwbaseHost, &'a str);
    let cases: [Case<'_>; 18] = [
        (&|reply| reply.replace("/var/lib/kaiwudb", "/data"), &insecure, "data in /data"),
        (&|reply| reply.replace("D+", "D-"), &insecure, "install_dir"),
        (&|reply| reply.replace("H+", "H-"), &insecure, "user 'kaiwudb', who does not exist on the host"),
        (&|reply| reply.replace("I+", "I-"), &insecure, "deploy.sh install"),
        (&|reply| reply.replace("S+", "S-"), &insecure, "without a password"),
        (&|reply| reply.replace("S+", "S0"), &insecure, "sudo is not installed"),
        (&|reply| reply.replace("D+", "D+\0O-"), &insecure, directory_is_not_writable),
        (&|reply| reply.replace("P0", "P"), &insecure, "systemd"),
        (&|reply| reply.replace("P0", "P17"), &insecure, "runs there already"),
        (&|reply| reply.replace("multi-", "single-"), &insecure, "start-single-replica"),
        (&|reply| reply.replace("Mbare", "Mvm"), &insecure, first_line_of_mode_is_invalid),
        (&|reply| reply.replace("10.0.0.4", "10.0.0.9"), &insecure, "10.0.0.9:26257"),
        (&tls, &insecure, "installed secure"),
        (&|reply| reply, &secure, "installed insecure"),
        (&tls, &secure, archive_is_missing),
        (
            &|reply| add_archive(tls(reply)).replace("W+", "W-"),
            &secure,
            "install -d -o kaiwudb -g kaiwudb /etc/kaiwudb/certs",
        ),
        (&|reply| add_archive(tls(reply)).replace("K-", "K+"), &secure, "sm4.key"),
        (
            &|reply| tls(reply).replace("Aabsent", tar_exits_with_2),
            &secure,
            "/opt/k/kaiwudb_certs.tar.gz is not an archive",
        ),
    ];
    for (change, kwbase, words) in cases {
        let error = installation_with(change).check_can_join(&host, kwbase, &multi).unwrap_err();
        assert!(error.to_string().contains(words), "{words}: {error}");
    }

    // A container also needs an answer from docker (`G`), and script(1) (`T+`).
    let container = |reply: String| reply.replace("Mbare", "Mcontainer");
    let docker_does_not_answer = ("T+", PortErrorKind::Denied);
    let script_is_missing = ("T-\0G", PortErrorKind::Unsupported);
    for (items, kind) in [docker_does_not_answer, script_is_missing] {
        let error = installation_with(|reply| container(reply).replace("T+", items))
            .check_can_join(&host, &insecure, &multi);
        assert_eq!(error.unwrap_err().kind(), kind);
    }
}

#[test]
fn a_container_installation_is_checked_by_its_compose_file() {
    const COMPOSE_FILE: &str = "services:
  db:
    ports:
      - 26257:26257
    volumes:
      - /var/lib/kaiwudb:/kaiwudb/deploy/kaiwudb-container
    command: /kaiwudb/bin/kwbase  start $KAIWUDB_START_ARG --insecure --listen-addr=0.0.0.0:26257 \
--advertise-addr=10.0.0.4:26257 --store=/kaiwudb/deploy/kaiwudb-container  --join 10.0.0.4:26257
";
    // `G` is the container's status (empty if it does not run), `R` its release, and `F` its compose file.
    let further_items = ["G", "RKaiwuDB Version: V3.2.1", &format!("F{COMPOSE_FILE}")].join("\0");

    let host = DeployHost::new("n4", "/opt/k");
    let bare = kwbase(Security::Insecure);
    let prefix = ["docker", "exec", "-i", "kaiwudb-container"].map(str::to_owned).to_vec();
    let inside = KwbaseHost { exec_prefix: prefix, ..bare.clone() };

    // Turns the reply of a bare-metal host into that of a container: the method in MODE (`M`), no user
    // (`H-`), a unit that runs docker-compose, and the further items.
    let container = |reply: String| {
        let unit = "/usr/bin/docker-compose --compatibility up";
        let reply = reply.replace("Mbare", "Mcontainer").replace("H+", "H-").replace(EXEC, unit);
        reply.replace("\0T+", &format!("\0T+\0{further_items}"))
    };

    let good = installation_with(container);
    assert!(good.check_can_join(&host, &inside, &StartMode::MultiReplica).is_ok());
    assert_eq!(good.image_release(), Fact::Known("V3.2.1".to_owned()));

    let found = installation_with(|reply| {
        container(reply).replace("KaiwuDB Version: V3.2.1", "docker: x\nno such image")
    });
    assert!(found.image_release().why_unknown().unwrap().contains("reports 'no such image'"));

    let unfit = |change: &dyn Fn(String) -> String, kwbase: &KwbaseHost| {
        installation_with(|reply| change(container(reply))).facts(&host, kwbase).unfit.join("; ")
    };
    // A host must have an `exec_prefix` exactly if it is installed as a container.
    assert!(unfit(&|reply| reply, &bare).contains(r#"give it exec_prefix = ["docker", "exec""#));
    let bare_with_prefix = sound_installation().facts(&host, &inside);
    assert!(bare_with_prefix.unfit.join("").contains("it is a bare-metal installation"));

    let store_differs_from_configuration = "its data in /data and the host is configured";
    // Each case edits the reply, and names a part of the fault. The unknown tag `Y` drops an item.
    for (from, to, words) in [
        ("\n/var/lib/kaiwudb", "\n/data", store_differs_from_configuration),
        ("- /var/lib/kaiwudb", "- /data", "its docker-compose.yml mounts /data as its store"),
        ("\0F", "\0Y", "its docker-compose.yml cannot be read"),
        ("argv[]=/usr/bin/docker-compose", "argv[]=/opt/node.sh", "does not run docker-compose"),
    ] {
        let found = unfit(&|reply| reply.replace(from, to), &inside);
        assert!(found.contains(words), "{words}: {found}");
    }

    // The container runs without its unit, as after a manual `docker-compose up`.
    let running = installation_with(|reply| container(reply).replace("\0G", "\0GUp 3 days"));
    let error = running.check_can_join(&host, &inside, &StartMode::MultiReplica).unwrap_err();
    assert!(error.to_string().contains("runs there already"), "{error}");
}

#[test]
fn a_unit_that_differs_from_the_configuration_is_refused() {
    let host = DeployHost::new("n4", "/opt/k");
    let mut insecure = kwbase(Security::Insecure);
    let secure = kwbase(Security::Certs { certs_dir: "/etc/kaiwudb/certs".into() });
    // Edits the reply of a sound, insecure installation, and returns the reasons why it cannot join.
    let unfit = |change: &dyn Fn(String) -> String, kwbase: &KwbaseHost| {
        installation_with(change).facts(&host, kwbase).unfit.join("; ")
    };
    let empty_environment = r#"VKAIWUDB_START_ARG="""#;

    // A unit is accepted with any `--join` or none, and with more flags in its environment file.
    for good in [" --join 10.0.0.1:26257 ", ""] {
        let joined = |reply: String| reply.replace("  --join 10.0.0.4:26257", good);
        assert_eq!(unfit(&joined, &insecure), "");
    }
    assert_eq!(
        unfit(&|reply| reply.replace(empty_environment, r#"VKAIWUDB_START_ARG="--cache=1GiB""#), &insecure),
        ""
    );

    // These faults go on to name what the unit conflicts with.
    let wrong_store = "has --store=/data/other, but";
    let wrong_address = "advertises 10.0.0.2:26257, but";
    let wrong_command = "does not run kwbase start, as /etc";

    // Each case edits the reply, and names a part of the fault. `L` is the `ExecStart` in the unit's file,
    // and `V` its environment file. The unknown tag `Y` drops an item.
    for (from, to, words) in [
        ("--store=/var/lib/kaiwudb", "--store=/data/other", wrong_store),
        ("--store=/var/lib/kaiwudb", "", "has no --store"),
        ("--advertise-addr=10.0.0.4", "--advertise-addr=10.0.0.2", wrong_address),
        ("--insecure", "", "runs kwbase without --insecure"),
        ("kwbase start ", "kwbase start-single-replica ", wrong_command),
        ("/k/kwbase", "/bin/sh -c exec /k/kwbase", "through a shell"),
        (EXEC, "/opt/node.sh", wrong_command),
        (EXEC, "", "no line that begins with ExecStart="),
        (&format!("L{EXEC}"), "Y", "cannot be read"),
        // The file differs from what systemd has loaded: a continuation line, then a drop-in or a missing
        // reload.
        (&format!("L{EXEC}"), "L/k/kwbase start \\", "run systemctl daemon-reload"),
        (&format!("argv[]={EXEC}"), "argv[]=/k/kwbase start --insecure", "run systemctl daemon-reload"),
        // Extra flags in the unit's environment file.
        (empty_environment, r#"VKAIWUDB_START_ARG="--store=/data/other""#, wrong_store),
    ] {
        let faults = unfit(&|reply| reply.replace(from, to), &insecure);
        assert!(faults.starts_with("its unit kaiwudb ") && faults.contains(words), "{words}: {faults}");

        // The inspection just before the join refuses it too.
        let final_check = installation_with(|reply| reply.replace(from, to)).check_can_join(
            &host,
            &insecure,
            &StartMode::MultiReplica,
        );
        assert!(final_check.unwrap_err().to_string().contains(words), "{words}");
    }

    // The installer's record says TLS, while the unit still has `--insecure`.
    let tls = |reply: String| reply.replace("\ninsecure", "\ntls");
    assert!(unfit(&tls, &secure).contains("with --insecure, but the host is configured as secure"));

    // A configured locality must be among the flags, for example in the environment file.
    insecure.locality = Some("region=a".into());
    assert!(unfit(&|reply| reply, &insecure).contains("has no --locality"));
    let with_locality =
        |reply: String| reply.replace(empty_environment, r#"VKAIWUDB_START_ARG="--locality=region=a""#);
    assert_eq!(unfit(&with_locality, &insecure), "");

    // If the environment file is unreadable, its variable may contain the flag.
    assert_eq!(unfit(&|reply| reply.replace(empty_environment, "Y"), &insecure), "");
}

/// `installation_with` edits the inspection reply of a faultless host. `unusable` lists why `deploy.sh`
/// cannot run at all, and `unfit` why its `join` would not add the node as configured.
#[test]
fn reports_every_obstacle_to_running_deploy_sh() {
    let host = DeployHost::new("n4", "/opt/k");
    let insecure = kwbase(Security::Insecure);

    let good = sound_installation().facts(&host, &insecure);
    let address = Some("10.0.0.4".to_owned());
    let faultless = ScriptFacts {
        unusable: vec![],
        unfit: vec![],
        archive: None,
        archive_fault: None,
        archive_authority: None,
        address,
    };
    assert_eq!(good, faultless);

    // Without deploy.sh (`D-`) and sudo (`S-`), the script is unusable. Another address makes the host unfit.
    let bad = installation_with(|reply| {
        reply.replace("D+", "D-").replace("S+", "S-").replace("10.0.0.4", "10.0.0.9")
    });
    let bad = bad.facts(&host, &insecure);
    assert_eq!(bad.unusable.len(), 2, "deploy.sh and sudo: {bad:?}");
    assert_eq!(bad.unfit.len(), 1, "the address: {bad:?}");

    // A running node (the pid `P17`) and another start mode are reported by other facts.
    let single =
        |reply: String| reply.replace("multi-", "single-").replace(" start ", " start-single-replica ");
    let others = installation_with(|reply| single(reply).replace("P0", "P17"));
    assert_eq!(others.facts(&host, &insecure).unfit, Vec::<String>::new());

    // Only a secure host needs the archive from which `deploy.sh` makes certificates.
    let secure = kwbase(Security::Certs { certs_dir: "/etc/kaiwudb/certs".into() });
    let missing = Some(false);
    let present = Some(true);
    assert_eq!(sound_installation().facts(&host, &secure).archive, missing);
    let good = installation_with(add_archive).facts(&host, &secure);
    assert!(good.archive == present && good.archive_fault.is_none(), "{good:?}");
    let sha256_hex_digits = 64;
    assert_eq!(good.archive_authority.unwrap().known().unwrap().len(), sha256_hex_digits);

    // tar's exit code, which precedes the certificate (`C`) in the reply, is 2 instead of 0.
    let damaged =
        installation_with(|reply| add_archive(reply).replace("\n0\0C", "\n2\0C")).facts(&host, &secure);
    assert!(damaged.archive_fault.unwrap().contains("it is damaged"));
    assert_eq!((damaged.archive, damaged.archive_authority), (present, None));

    // The archive (`A`) exists, but may not be read.
    let unseen = installation_with(|reply| reply.replace("Aabsent", "Adenied")).facts(&host, &secure);
    assert_eq!((unseen.archive, unseen.archive_fault), (present, None));
    assert_eq!(unseen.archive_authority, Some(Fact::unknown("it is not readable")));

    // A damaged MODE file gives no address.
    assert!(installation_with(|reply| reply.replace("Mbare", "M")).facts(&host, &secure).address.is_none());
}

/// Runs an inspection script on this machine, and parses its reply.
fn run_inspection(script: &mut std::process::Command) -> Installation {
    let reply = String::from_utf8(script.output().unwrap().stdout).unwrap();
    parse_installation(reply.split_terminator('\0')).unwrap()
}

/// The key `sm4.key` is in the certificate directory, which only its owner can read. If the inspection missed
/// the key for that reason, KWDB's `deploy.sh` would delete it.
#[test]
fn the_key_of_an_encrypted_store_is_found_with_sudo() {
    let dir = tempfile::tempdir().unwrap();
    let sudo = dir.path().join("sudo");

    // This `sudo` succeeds only for the test of the key file, which does not exist without it.
    let fake_sudo = r#"#!/bin/sh
[ "$*" = '-n test -e /nonexistent/etc/kaiwudb/certs/sm4.key' ]
"#;
    crate::testing::programs::write_program(&sudo, fake_sudo).unwrap();
    let host = DeployHost { root: "/nonexistent".to_owned(), ..DeployHost::new("n4", "/opt/k") };

    let argv = inspection_script(&host, &kwbase(Security::Insecure)).alone();
    let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap());
    let found = run_inspection(std::process::Command::new(&argv[0]).args(&argv[1..]).env("PATH", path));

    assert!(found.has_store_key);
    assert!(!found.has_certs_dir, "the fake sudo confirms only the key");
}

/// The directories in which the join writes are tested before anything changes.
#[test]
fn unwritable_directories_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let writable = dir.path().to_str().unwrap();
    let secure = kwbase(Security::Certs { certs_dir: "/etc/kaiwudb/certs".into() });

    let default_ca_dir = None;
    // These count the faults of `install_dir` and of `ca_dir`.
    let no_fault = [0, 0];
    let install_dir_fault = [1, 0];
    let ca_dir_fault = [0, 1];

    // Not even root can create a file in /proc.
    for (install_dir, ca_dir, expected) in [
        (writable, default_ca_dir, no_fault),
        (writable, Some(writable), no_fault),
        ("/proc", default_ca_dir, install_dir_fault),
        // Both name the same directory, which is reported once.
        ("/proc/", Some("/proc"), install_dir_fault),
        (writable, Some("/proc"), ca_dir_fault),
        (writable, Some("/nonexistent"), ca_dir_fault),
    ] {
        let ca_dir = ca_dir.map(str::to_owned);
        // With this `root`, the script finds no installation of the machine that runs the test.
        let host = DeployHost { ca_dir, root: "/none".into(), ..DeployHost::new("n4", install_dir) };

        let argv = inspection_script(&host, &secure).alone();
        let found = run_inspection(std::process::Command::new(&argv[0]).args(&argv[1..]));

        // A fault of `install_dir` makes the script unusable, and one of `ca_dir` makes the host unfit to
        // join.
        let facts = found.facts(&host, &secure);
        let count = |all: &[String]| all.iter().filter(|what| what.contains("cannot create a file")).count();
        assert_eq!([count(&facts.unusable), count(&facts.unfit)], expected, "{host:?}: {facts:?}");
    }

    assert_eq!(std::fs::read_dir(writable).unwrap().count(), 0, "nothing is left");
}

#[test]
fn a_truncated_reply_is_rejected() {
    // Each of these lacks `E`, the last item of a complete reply.
    for text in ["", "S+\0D+\0", "noise"] {
        assert!(parse_installation(text.split_terminator('\0')).is_none());
    }
}

#[test]
#[ignore = "needs shellcheck"]
fn scripts_pass_shellcheck() {
    let script = inspection_script(&DeployHost::new("n4", "/opt/k"), &kwbase(Security::Insecure));
    shellcheck::lint_command(&script.alone());
}
