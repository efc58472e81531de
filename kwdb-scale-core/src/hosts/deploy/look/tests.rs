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

fn insecure_host() -> KwbaseHost {
    kwbase(Security::Insecure)
}

fn secure_host() -> KwbaseHost {
    kwbase(Security::Certs { certs_dir: "/etc/kaiwudb/certs".into() })
}

/// Replaces a text wherever it occurs in the reply of an inspection.
#[derive(Clone, Copy)]
struct Edit<'a>(&'a str, &'a str);

impl Edit<'_> {
    fn apply(self, reply: String) -> String {
        reply.replace(self.0, self.1)
    }
}

const NO_DEPLOY_SH: Edit = Edit("D+", "D-");
const NO_USER: Edit = Edit("H+", "H-");
const NO_UNIT: Edit = Edit("I+", "I-");
const NO_SUDO: Edit = Edit("S+", "S0");
const SUDO_NEEDS_PASSWORD: Edit = Edit("S+", "S-");
const INSTALL_DIR_UNWRITABLE: Edit = Edit("D+", "D+\0O-");
const SYSTEMD_DOES_NOT_ANSWER: Edit = Edit("P0", "P");
const NODE_RUNS: Edit = Edit("P0", "P17");
const MODE_FILE_BEGINS_WITH_UNKNOWN_WORD: Edit = Edit("Mbare", "Mvm");
const MODE_FILE_BEGINS_WITH_EMPTY_LINE: Edit = Edit("Mbare", "M");
const MODE_FILE_SAYS_CONTAINER: Edit = Edit("Mbare", "Mcontainer");
const MODE_FILE_SAYS_TLS: Edit = Edit("\ninsecure", "\ntls");
const MODE_FILE_SAYS_SINGLE_REPLICA: Edit = Edit("multi-", "single-");
const UNIT_USES_CERTIFICATES: Edit = Edit("--insecure", "--certs-dir=/etc/kaiwudb/certs");
const NO_CERTS_DIR: Edit = Edit("W+", "W-");
const STORE_KEY_IN_CERTS_DIR: Edit = Edit("K-", "K+");
const ARCHIVE_IS_NO_TAR_FILE: Edit = Edit("Aabsent", "A2");
const ARCHIVE_UNREADABLE: Edit = Edit("Aabsent", "Adenied");
const TAR_FAILS_AFTER_LISTING: Edit = Edit("\n0\0C", "\n2\0C");
const DOCKER_BUT_NO_SCRIPT_PROGRAM: Edit = Edit("T+", "T-\0G");
const CONTAINER_RUNS: Edit = Edit("\0G", "\0GUp 3 days");
// The unknown tag `Y` drops an item.
const COMPOSE_FILE_UNREADABLE: Edit = Edit("\0F", "\0Y");
const UNIT_FILE_UNREADABLE: Edit = Edit("\0L", "\0Y");
const ENVIRONMENT_FILE_UNREADABLE: Edit = Edit("\0V", "\0Y");

fn apply_all(edits: &[Edit], reply: String) -> String {
    edits.iter().fold(reply, |reply, edit| edit.apply(reply))
}

fn sound_installation_except(edits: &[Edit]) -> Installation {
    installation_with(|reply| apply_all(edits, reply))
}

/// Turns the reply of an insecure installation into that of a secure one.
fn add_tls(reply: String) -> String {
    apply_all(&[MODE_FILE_SAYS_TLS, UNIT_USES_CERTIFICATES], reply)
}

fn installation_with_flags_in_environment_file(flags: &str) -> Installation {
    sound_installation_except(&[Edit(r#"START_ARG="""#, &format!(r#"START_ARG="{flags}""#))])
}

/// Checks that an installation with `deploy.sh` in /opt/k can join a multi-replica cluster as `host`.
fn check_join(installation: &Installation, host: &KwbaseHost) -> Result<(), PortError> {
    installation.check_can_join(&DeployHost::new("n4", "/opt/k"), host, &StartMode::MultiReplica).map(drop)
}

#[track_caller]
fn assert_join_is_refused(installation: &Installation, host: &KwbaseHost, words: &str) {
    let error = check_join(installation, host).expect_err(words);
    assert!(error.to_string().contains(words), "{words}: {error}");
}

fn facts_of(installation: &Installation, host: &KwbaseHost) -> ScriptFacts {
    installation.facts(&DeployHost::new("n4", "/opt/k"), host)
}

fn join_faults(installation: &Installation, host: &KwbaseHost) -> String {
    facts_of(installation, host).unfit.join("; ")
}

#[test]
fn a_sound_installation_may_join() {
    check_join(&sound_installation(), &insecure_host()).unwrap();

    let secure_with_ca_archive = installation_with(|reply| add_archive(add_tls(reply)));
    check_join(&secure_with_ca_archive, &secure_host()).unwrap();
}

/// The host is configured at 10.0.0.4, with `deploy.sh` in /opt/k and its data in /var/lib/kaiwudb. It is to
/// join a multi-replica cluster. MODE is the file in which KWDB's installer records its settings.
#[test]
fn each_obstacle_to_a_join_is_named_in_the_refusal() {
    for (obstacle, words) in [
        (Edit("/var/lib/kaiwudb", "/data"), "data in /data"),
        (Edit("10.0.0.4", "10.0.0.9"), "10.0.0.9:26257"),
        (NO_DEPLOY_SH, "install_dir"),
        (NO_USER, "user 'kaiwudb', who does not exist on the host"),
        (NO_UNIT, "deploy.sh install"),
        (SUDO_NEEDS_PASSWORD, "without a password"),
        (NO_SUDO, "sudo is not installed"),
        (INSTALL_DIR_UNWRITABLE, "cannot create a file in /opt/k, where the script's output is kept"),
        (SYSTEMD_DOES_NOT_ANSWER, "systemd"),
        (NODE_RUNS, "runs there already"),
        (MODE_FILE_SAYS_SINGLE_REPLICA, "start-single-replica"),
        (MODE_FILE_BEGINS_WITH_UNKNOWN_WORD, "line 1"),
    ] {
        assert_join_is_refused(&sound_installation_except(&[obstacle]), &insecure_host(), words);
    }
}

#[test]
fn a_join_is_refused_if_the_installed_security_is_not_the_configured_one() {
    let secure_installation = installation_with(add_tls);
    assert_join_is_refused(&secure_installation, &insecure_host(), "installed secure");

    let insecure_installation = sound_installation();
    assert_join_is_refused(&insecure_installation, &secure_host(), "installed insecure");
}

/// `deploy.sh` makes the node's certificates from an archive of the CA.
#[test]
fn a_secure_join_is_refused_without_a_valid_archive() {
    let without_archive = installation_with(add_tls);
    let asks_for_the_archive = "exactly this name";
    assert_join_is_refused(&without_archive, &secure_host(), asks_for_the_archive);

    let invalid = installation_with(|reply| ARCHIVE_IS_NO_TAR_FILE.apply(add_tls(reply)));
    assert_join_is_refused(&invalid, &secure_host(), "/opt/k/kaiwudb_certs.tar.gz is not an archive");
}

#[test]
fn a_secure_join_is_refused_if_the_certificate_directory_is_missing_or_holds_a_store_key() {
    for (obstacle, words) in [
        (NO_CERTS_DIR, "install -d -o kaiwudb -g kaiwudb /etc/kaiwudb/certs"),
        // `deploy.sh` empties the directory, so the key of an encrypted store would be lost.
        (STORE_KEY_IN_CERTS_DIR, "sm4.key"),
    ] {
        let installation = installation_with(|reply| obstacle.apply(add_archive(add_tls(reply))));
        assert_join_is_refused(&installation, &secure_host(), words);
    }
}

/// `deploy.sh` calls docker without sudo, so no answer from docker counts as a denial.
#[test]
fn a_container_cannot_join_without_access_to_docker() {
    // The sound installation is on bare metal, so its inspection has no answer from docker.
    let without_docker = sound_installation_except(&[MODE_FILE_SAYS_CONTAINER]);
    let error = check_join(&without_docker, &insecure_host()).unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Denied);
}

/// For a container, `deploy.sh` needs a terminal, which the program script(1) provides.
#[test]
fn a_container_cannot_join_without_a_terminal() {
    let without_terminal =
        sound_installation_except(&[MODE_FILE_SAYS_CONTAINER, DOCKER_BUT_NO_SCRIPT_PROGRAM]);
    let error = check_join(&without_terminal, &insecure_host()).unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Unsupported);
}

/// Returns an insecure container installation of V3.2.1 that would be ready to join without the `edits`.
fn sound_container_except(edits: &[Edit]) -> Installation {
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

    let runs_compose = Edit(EXEC, "/usr/bin/docker-compose --compatibility up");
    installation_with(|reply| {
        let reply = apply_all(&[MODE_FILE_SAYS_CONTAINER, NO_USER, runs_compose], reply);
        apply_all(edits, reply.replace("\0T+", &format!("\0T+\0{further_items}")))
    })
}

fn sound_container() -> Installation {
    sound_container_except(&[])
}

fn host_with_exec_prefix() -> KwbaseHost {
    let prefix = ["docker", "exec", "-i", "kaiwudb-container"].map(str::to_owned).to_vec();
    KwbaseHost { exec_prefix: prefix, ..insecure_host() }
}

#[test]
fn a_sound_container_may_join() {
    check_join(&sound_container(), &host_with_exec_prefix()).unwrap();
}

#[test]
fn the_release_of_an_image_is_read_from_the_output_of_kwbase_version() {
    // In the sound container, it prints "KaiwuDB Version: V3.2.1".
    assert_eq!(sound_container().image_release(), Fact::Known("V3.2.1".to_owned()));
}

#[test]
fn the_release_of_a_missing_image_is_unknown() {
    let error_in_place_of_version = Edit("KaiwuDB Version: V3.2.1", "docker: x\nno such image");
    let found = sound_container_except(&[error_in_place_of_version]);
    assert!(found.image_release().why_unknown().unwrap().contains("reports 'no such image'"));
}

/// The `exec_prefix` of a host, such as `docker exec`, runs kwbase in its container.
#[test]
fn a_host_must_have_an_exec_prefix_exactly_if_it_is_installed_as_a_container() {
    let host_without_prefix = insecure_host();
    let faults = join_faults(&sound_container(), &host_without_prefix);
    assert!(faults.contains(r#"give it exec_prefix = ["docker", "exec""#), "{faults}");

    let bare_metal = sound_installation();
    let faults = join_faults(&bare_metal, &host_with_exec_prefix());
    assert!(faults.contains("it is a bare-metal installation"), "{faults}");
}

/// The host is configured with its store in /var/lib/kaiwudb.
#[test]
fn a_container_that_may_not_start_the_configured_node_is_a_fault() {
    let installed_with_other_store = Edit("\n/var/lib/kaiwudb", "\n/data");
    let mounts_other_store = Edit("- /var/lib/kaiwudb", "- /data");
    let unit_runs_other_program = Edit("argv[]=/usr/bin/docker-compose", "argv[]=/opt/node.sh");

    for (edit, words) in [
        (installed_with_other_store, "its data in /data and the host is configured"),
        (mounts_other_store, "its docker-compose.yml mounts /data as its store"),
        (COMPOSE_FILE_UNREADABLE, "its docker-compose.yml cannot be read"),
        (unit_runs_other_program, "does not run docker-compose"),
    ] {
        let faults = join_faults(&sound_container_except(&[edit]), &host_with_exec_prefix());
        assert!(faults.contains(words), "{words}: {faults}");
    }
}

/// This is the state after a manual `docker-compose up`.
#[test]
fn a_container_that_runs_without_its_unit_may_not_join() {
    let running = sound_container_except(&[CONTAINER_RUNS]);
    assert_join_is_refused(&running, &host_with_exec_prefix(), "runs there already");
}

/// `deploy.sh join` writes the `--join` of the unit itself.
#[test]
fn a_unit_may_have_any_join_flag_or_none() {
    for join in [" --join 10.0.0.1:26257 ", ""] {
        let installation = sound_installation_except(&[Edit("  --join 10.0.0.4:26257", join)]);
        assert_eq!(join_faults(&installation, &insecure_host()), "");
    }
}

/// Asserts that both the facts and the last check before a join blame the unit with these words.
#[track_caller]
fn assert_unit_is_refused(installation: &Installation, words: &str) {
    let faults = join_faults(installation, &insecure_host());
    assert!(faults.starts_with("its unit kaiwudb ") && faults.contains(words), "{words}: {faults}");
    assert_join_is_refused(installation, &insecure_host(), words);
}

/// The host is configured as an insecure node at 10.0.0.4, with its store in /var/lib/kaiwudb. Each case
/// edits `EXEC`, the unit's command that starts this node.
#[test]
fn a_unit_that_differs_from_the_configuration_is_refused() {
    // These faults go on to name what the unit conflicts with.
    let wrong_store = "has --store=/data/other, but";
    let wrong_address = "advertises 10.0.0.2:26257, but";
    let wrong_command = "does not run kwbase start, as /etc";

    for (from, to, words) in [
        ("--store=/var/lib/kaiwudb", "--store=/data/other", wrong_store),
        ("--store=/var/lib/kaiwudb", "", "has no --store"),
        ("--advertise-addr=10.0.0.4", "--advertise-addr=10.0.0.2", wrong_address),
        ("--insecure", "", "runs kwbase without --insecure"),
        ("kwbase start ", "kwbase start-single-replica ", wrong_command),
        ("/k/kwbase", "/bin/sh -c exec /k/kwbase", "through a shell"),
        (EXEC, "/opt/node.sh", wrong_command),
        (EXEC, "", "no line that begins with ExecStart="),
    ] {
        assert_unit_is_refused(&sound_installation_except(&[Edit(from, to)]), words);
    }
}

#[test]
fn a_unit_whose_file_is_unreadable_is_refused() {
    assert_unit_is_refused(&sound_installation_except(&[UNIT_FILE_UNREADABLE]), "cannot be read");
}

fn installation_with_command_in_unit_file(command: &str) -> Installation {
    sound_installation_except(&[Edit(&format!("L{EXEC}"), &format!("L{command}"))])
}

fn installation_with_command_loaded_by_systemd(command: &str) -> Installation {
    sound_installation_except(&[Edit(&format!("argv[]={EXEC}"), &format!("argv[]={command}"))])
}

#[test]
fn a_unit_whose_file_differs_from_what_systemd_has_loaded_is_refused() {
    let with_continuation_line = installation_with_command_in_unit_file("/k/kwbase start \\");
    let with_other_command = installation_with_command_loaded_by_systemd("/k/kwbase start --insecure");

    for installation in [with_continuation_line, with_other_command] {
        assert_unit_is_refused(&installation, "run systemctl daemon-reload");
    }
}

#[test]
fn a_flag_in_the_environment_file_is_refused_only_if_it_conflicts_with_the_configuration() {
    let with_cache = installation_with_flags_in_environment_file("--cache=1GiB");
    assert_eq!(join_faults(&with_cache, &insecure_host()), "");

    let with_other_store = installation_with_flags_in_environment_file("--store=/data/other");
    assert_unit_is_refused(&with_other_store, "has --store=/data/other, but");
}

#[test]
fn an_insecure_unit_on_a_secure_host_is_a_fault() {
    // Only the installer's record says TLS. The unit still has `--insecure`.
    let installation = sound_installation_except(&[MODE_FILE_SAYS_TLS]);

    let faults = join_faults(&installation, &secure_host());

    assert!(faults.contains("with --insecure, but the host is configured as secure"), "{faults}");
}

#[test]
fn a_unit_that_is_known_to_lack_the_configured_locality_is_a_fault() {
    let host = KwbaseHost { locality: Some("region=a".into()), ..insecure_host() };

    let without_locality = sound_installation();
    assert!(join_faults(&without_locality, &host).contains("has no --locality"));

    let with_locality = installation_with_flags_in_environment_file("--locality=region=a");
    assert_eq!(join_faults(&with_locality, &host), "");

    let perhaps_with_locality = sound_installation_except(&[ENVIRONMENT_FILE_UNREADABLE]);
    assert_eq!(join_faults(&perhaps_with_locality, &host), "");
}

/// The installation is at 10.0.0.4. It is insecure, so it needs no archive of the CA.
#[test]
fn the_facts_of_a_sound_installation_have_no_fault() {
    let good = facts_of(&sound_installation(), &insecure_host());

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
}

/// `unusable` lists why `deploy.sh` cannot run at all, and `unfit` why its `join` would not add the node as
/// configured.
#[test]
fn several_obstacles_are_reported_together() {
    let other_address = Edit("10.0.0.4", "10.0.0.9");
    let installation = sound_installation_except(&[NO_DEPLOY_SH, SUDO_NEEDS_PASSWORD, other_address]);

    let bad = facts_of(&installation, &insecure_host());

    assert_eq!(bad.unusable.len(), 2, "deploy.sh and sudo: {bad:?}");
    assert_eq!(bad.unfit.len(), 1, "the address: {bad:?}");
}

/// A running node and a wrong start mode do prevent a join. But the host's general inspection finds them, so
/// the operator would be told twice.
#[test]
fn a_running_node_and_another_start_mode_are_not_repeated_as_join_faults() {
    let unit_starts_single_replica = Edit(" start ", " start-single-replica ");
    let installation =
        sound_installation_except(&[MODE_FILE_SAYS_SINGLE_REPLICA, unit_starts_single_replica, NODE_RUNS]);

    assert_eq!(join_faults(&installation, &insecure_host()), "");
}

// Values of `ScriptFacts::archive` on a secure host.
const MISSING: Option<bool> = Some(false);
const PRESENT: Option<bool> = Some(true);

#[test]
fn a_secure_host_reports_that_the_archive_of_the_ca_is_missing() {
    let without_archive = sound_installation();
    assert_eq!(facts_of(&without_archive, &secure_host()).archive, MISSING);
}

#[test]
fn an_intact_archive_is_reported_with_the_fingerprint_of_its_ca() {
    let good = facts_of(&installation_with(add_archive), &secure_host());

    assert_eq!((good.archive, good.archive_fault), (PRESENT, None));
    let sha256_hex_digits = 64;
    assert_eq!(good.archive_authority.unwrap().known().unwrap().len(), sha256_hex_digits);
}

#[test]
fn a_damaged_archive_is_reported_as_a_fault() {
    let installation = installation_with(|reply| TAR_FAILS_AFTER_LISTING.apply(add_archive(reply)));

    let damaged = facts_of(&installation, &secure_host());

    assert!(damaged.archive_fault.unwrap().contains("it is damaged"));
    assert_eq!((damaged.archive, damaged.archive_authority), (PRESENT, None));
}

#[test]
fn the_ca_of_an_unreadable_archive_is_unknown() {
    let facts = facts_of(&sound_installation_except(&[ARCHIVE_UNREADABLE]), &secure_host());

    assert_eq!((facts.archive, facts.archive_fault), (PRESENT, None));
    assert_eq!(facts.archive_authority, Some(Fact::unknown("it is not readable")));
}

/// KWDB's installer records the node's address in its file MODE.
#[test]
fn a_damaged_mode_file_gives_no_address() {
    let installation = sound_installation_except(&[MODE_FILE_BEGINS_WITH_EMPTY_LINE]);
    assert_eq!(facts_of(&installation, &secure_host()).address, None);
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

    // This `sudo` is granted, and finds only the key file, which does not exist without it.
    let fake_sudo = r#"#!/bin/sh
[ "$*" = '-n true' ] || [ "$*" = '-n test -e /nonexistent/etc/kaiwudb/certs/sm4.key' ]
"#;
    crate::testing::programs::write_program(&sudo, fake_sudo).unwrap();
    let host = DeployHost { root: "/nonexistent".to_owned(), ..DeployHost::new("n4", "/opt/k") };

    let argv = inspection_script(&host, &kwbase(Security::Insecure)).alone();
    let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap());
    let found = run_inspection(std::process::Command::new(&argv[0]).args(&argv[1..]).env("PATH", path));

    assert!(found.has_store_key);
    assert!(!found.has_certs_dir, "the fake sudo confirms only the key");
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Faults {
    install_dir: usize,
    ca_dir: usize,
}

/// Inspects these directories of this machine, as those of a secure host.
fn count_write_faults(install_dir: &str, ca_dir: Option<&str>) -> Faults {
    let secure = secure_host();
    let ca_dir = ca_dir.map(str::to_owned);
    // With this `root`, the script finds no installation of the machine that runs the test.
    let host = DeployHost { ca_dir, root: "/none".into(), ..DeployHost::new("n4", install_dir) };

    let argv = inspection_script(&host, &secure).alone();
    let found = run_inspection(std::process::Command::new(&argv[0]).args(&argv[1..]));

    // A fault of `install_dir` makes the script unusable, and one of `ca_dir` makes the host unfit to join.
    let facts = found.facts(&host, &secure);
    let count = |all: &[String]| all.iter().filter(|what| what.contains("cannot create a file")).count();
    Faults { install_dir: count(&facts.unusable), ca_dir: count(&facts.unfit) }
}

/// A join writes its output to `install_dir`, and the archive of the CA to `ca_dir`, which defaults to
/// `install_dir`.
#[test]
fn each_unwritable_directory_of_a_join_is_one_fault() {
    let dir = tempfile::tempdir().unwrap();
    let writable = dir.path().to_str().unwrap();
    // Not even root can create a file in /proc.
    let unwritable = "/proc";
    let default_ca_dir = None;

    for (install_dir, ca_dir, expected) in [
        (writable, default_ca_dir, Faults { install_dir: 0, ca_dir: 0 }),
        (writable, Some(writable), Faults { install_dir: 0, ca_dir: 0 }),
        (unwritable, default_ca_dir, Faults { install_dir: 1, ca_dir: 0 }),
        // Both name the same directory, which is reported once.
        ("/proc/", Some("/proc"), Faults { install_dir: 1, ca_dir: 0 }),
        (writable, Some(unwritable), Faults { install_dir: 0, ca_dir: 1 }),
        (writable, Some("/nonexistent"), Faults { install_dir: 0, ca_dir: 1 }),
    ] {
        assert_eq!(count_write_faults(install_dir, ca_dir), expected, "{install_dir} {ca_dir:?}");
    }

    assert_eq!(std::fs::read_dir(writable).unwrap().count(), 0, "the inspection must leave no file");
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
