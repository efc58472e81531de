use std::os::unix::fs::{PermissionsExt as _, symlink};

use super::model::{self, Files, Service, Text};
use super::recipe::{Recipe, recipe};
use crate::hosts::command::{KwbaseHost, Security, StoreSpec};
use crate::hosts::probe::sh;
use crate::hosts::reply::Reply;
use crate::installation::PathKind;

const PROGRAM: &str = "/usr/local/kaiwudb/bin/kwbase";
const UNIT: &str = "/etc/systemd/system/kaiwudb.service";
const ENVIRONMENT: &str = "/etc/kaiwudb/script/kaiwudb_env";

/// The lines that matter of the unit that `deploy.sh` writes.
const INSTALLERS: &str = "[Service]
User=kaiwudb
WorkingDirectory=/usr/local/kaiwudb/bin
ExecStartPre=/usr/bin/sudo /usr/sbin/sysctl -w vm.max_map_count=10000000
ExecStart=/usr/local/kaiwudb/bin/kwbase start $KAIWUDB_START_ARG --certs-dir=/etc/kaiwudb/certs --listen-addr=0.0.0.0:26257 \
--advertise-addr=10.0.0.1:26257 --http-addr=0.0.0.0:8081 --store=/var/lib/kaiwudb  --join 10.0.0.1:26257
ExecStop=/bin/kill $MAINPID
# ExecStopPost=sudo umount -a -t squashfs
";

fn text(path: &str, text: &str) -> Text {
    Text { path: path.to_owned(), mode: 0o644, text: text.to_owned() }
}

fn host() -> KwbaseHost {
    let mut host = KwbaseHost::new("db4", Security::Certs { certs_dir: "/etc/kaiwudb/certs".to_owned() });
    host.advertise_addr = Some("10.0.0.4:26257".into());
    host
}

fn files() -> Files {
    Files {
        programs: vec![(PROGRAM.to_owned(), 0o4700, 9)],
        top: Some("/usr/local/kaiwudb".to_owned()),
        ..Files::default()
    }
}

fn copy(units: &[&str], environment: &str, files: &Files, host: &KwbaseHost) -> Result<Recipe, String> {
    let path = |index| if index == 0 { UNIT.to_owned() } else { format!("{UNIT}.d/{index}.conf") };
    let service = Service {
        units: units.iter().enumerate().map(|(index, unit)| text(&path(index), unit)).collect(),
        environments: vec![text(ENVIRONMENT, environment)],
        user: "kaiwudb".to_owned(),
        group: "kaiwudb".to_owned(),
        home: "/home/kaiwudb".to_owned(),
    };
    service.program()?;
    recipe(&service, files, host, "kaiwudb", &["10.0.0.1:26257".into(), "10.0.0.2:26257".into()])
}

fn file<'a>(recipe: &'a Recipe, path: &str) -> &'a str {
    &recipe.texts.iter().find(|file| file.path == path).unwrap().text
}

#[test]
fn only_the_hosts_own_values_change() {
    let recipe = copy(&[INSTALLERS], "KAIWUDB_START_ARG=\"--cache=1GiB\"\n", &files(), &host()).unwrap();
    let expected = INSTALLERS
        .replace("ExecStartPre=/usr/bin/sudo /usr/sbin/sysctl -w vm.max_map_count=10000000\n", "")
        .replace("advertise-addr=10.0.0.1", "advertise-addr=10.0.0.4")
        .replace("--join 10.0.0.1:26257", "--join=10.0.0.1:26257,10.0.0.2:26257");
    assert_eq!(file(&recipe, UNIT), expected);
    assert_eq!(file(&recipe, ENVIRONMENT), "KAIWUDB_START_ARG=\"--cache=1GiB\"\n");
    assert_eq!(file(&recipe, "/etc/sysctl.d/60-kaiwudb.conf"), "vm.max_map_count = 10000000\n");
    assert_eq!(recipe.texts.last().unwrap().path, UNIT);
    assert_eq!(recipe.paths[PROGRAM], PathKind::Program { bytes: 9, mode: 0o750 });
    let owned = recipe.paths.iter().filter(|(_, kind)| **kind == PathKind::DataDirectory);
    assert_eq!(
        Vec::from_iter(owned.map(|(path, _)| path)),
        ["/etc/kaiwudb/certs", "/home/kaiwudb", "/var/lib/kaiwudb"]
    );
}

#[test]
fn flags_are_adapted_where_they_are_written() {
    let mut host = host();
    host.stores = vec![StoreSpec::from_flag("path=/a,size=20%"), StoreSpec::new("/b")];
    host.locality = Some("rack=4".into());
    let drop_in = format!(
        "[Service]\nExecStart=\nExecStart={PROGRAM} start \\\n  -s /old \\\n# --store=/older\n  --store=/old2 $MORE\n"
    );
    let environment =
        "IP=10.0.0.1\nOTHER=10.0.0.11\nMORE='--locality \"rack=1\" --advertise-addr=10.0.0.1:26257'\n";
    let recipe = copy(&[INSTALLERS, &drop_in], environment, &files(), &host).unwrap();
    assert_eq!(
        file(&recipe, ENVIRONMENT),
        "IP=10.0.0.4\nOTHER=10.0.0.11\nMORE='--locality=rack=4 --advertise-addr=10.0.0.4:26257'\n"
    );
    let adapted = file(&recipe, &format!("{UNIT}.d/1.conf"));
    assert!(adapted.contains("  --store=path=/a,size=20%% --store=/b \\\n# --store=/older\n"), "{adapted}");
    assert!(
        adapted.ends_with("$MORE --join=10.0.0.1:26257,10.0.0.2:26257 --certs-dir=/etc/kaiwudb/certs\n"),
        "{adapted}"
    );
}

#[test]
fn what_cannot_be_adapted_is_refused_with_its_line() {
    for (line, environment, named) in [
        ("ExecStartPre=/opt/mount-disks", "", "service:8 has a command"),
        ("ExecStartPre=/usr/bin/sudo /opt/x vm.max_map_count=1", "", "service:8 has a command"),
        ("ExecStop=+/bin/kill $MAINPID", "", "service:8 has a command"),
        ("ExecStart=/usr/bin/docker-compose up", "", "service:8 runs /usr/bin/docker-compose"),
        ("ExecStart=+/usr/local/kaiwudb/bin/kwbase start", "", "service:8 runs +/usr"),
        ("SupplementaryGroups=docker", "", "service:8 has SupplementaryGroups"),
        ("", "A=1\nKAIWUDB_START_ARG=--store-encryption=key=secret", "kaiwudb_env:2 has --store-encryption"),
        ("", "KAIWUDB_START_ARG=--tlcp", "kaiwudb_env:1 has --tlcp"),
        ("", "KAIWUDB_START_ARG=\"-s /secret\"", "spells a flag"),
        ("", "KAIWUDB_START_ARG=--log-dir=/usr/local/kaiwudb", "also holds programs"),
    ] {
        let why = copy(&[&format!("{INSTALLERS}{line}\n")], environment, &files(), &host()).err().unwrap();
        assert!(why.contains(named) && !why.contains("secret"), "{why}");
    }
}

#[test]
fn helper_scripts_and_the_installers_records_name_the_new_host() {
    let mut host = host();
    host.advertise_addr = Some("10.0.0.4:26300".into());
    let texts = vec![
        text(
            "/etc/kaiwudb/info/MODE",
            "bare\nmulti-replication\n/usr/local/kaiwudb\n/d\n26257\n8080\nkaiwudb\ntls\nfalse\n10.0.0.1\n",
        ),
        text("/etc/kaiwudb/info/NODE", "10.0.0.2 10.0.0.3\n22\nops\n"),
        text("/usr/local/kaiwudb/bin/kw-sql.sh", "sudo -u kaiwudb ./kwbase sql --host=127.0.0.1:26257\n"),
    ];
    let recipe = copy(&[INSTALLERS], "", &Files { texts, ..files() }, &host).unwrap();
    let mode = "bare\nmulti-replication\n/usr/local/kaiwudb\n/var/lib/kaiwudb\n26300\n8081\nkaiwudb\ntls\nfalse\n10.0.0.4\n";
    assert_eq!(file(&recipe, "/etc/kaiwudb/info/MODE"), mode);
    assert_eq!(file(&recipe, "/etc/kaiwudb/info/NODE"), "10.0.0.1 10.0.0.2\n22\nops\n");
    assert!(file(&recipe, "/usr/local/kaiwudb/bin/kw-sql.sh").ends_with("--host=127.0.0.1:26300\n"));
}

#[test]
fn a_link_may_not_leave_the_copied_tree() {
    let with = |target: &str| {
        let links = vec![("/usr/local/kaiwudb/bin/link".to_owned(), target.to_owned())];
        copy(&[INSTALLERS], "", &Files { links, ..files() }, &host())
            .map(|recipe| recipe.paths.contains_key("/usr/local/kaiwudb/bin/link"))
    };
    assert_eq!((with(PROGRAM), with("/usr/local/kaiwudb/logs/x")), (Ok(true), Ok(false)));
    assert!(with("/var/lib/kaiwudb/x").unwrap_err().contains("outside"));
}

#[test]
fn data_logs_and_keys_are_not_listed() {
    let dir = tempfile::tempdir().unwrap();
    let top = dir.path().canonicalize().unwrap();
    let secrets = [
        "bin/ca.key",
        "bin/nohup.out",
        "bin/old/CURRENT",
        "bin/old/1.sst",
        "kw-certs.tar.gz",
        "logs/a",
        "ts/a",
        "bin/spare",
    ];
    for name in ["bin/kwbase", "lib/lib a.so.1"].into_iter().chain(secrets) {
        std::fs::create_dir_all(top.join(name).parent().unwrap()).unwrap();
        std::fs::write(
            top.join(name),
            if name == "bin/spare" { "-----BEGIN RSA PRIVATE KEY-----\n" } else { "x" },
        )
        .unwrap();
        std::fs::set_permissions(top.join(name), std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    symlink("lib a.so.1", top.join("lib/liba.so")).unwrap();
    let at = |name: &str| top.join(name).display().to_string();
    let [shell, words @ ..] = sh(&[model::SCRIPT]);
    let output = std::process::Command::new(shell)
        .args(words)
        .args(["files", &at("bin/kwbase"), "/home/db", &at("ts")])
        .output()
        .unwrap();
    let mut files = Files::parse(&Reply::read(&String::from_utf8(output.stdout).unwrap())).unwrap();
    files.programs.sort();
    assert_eq!(files.programs, [(at("bin/kwbase"), 0o755, 1), (at("lib/lib a.so.1"), 0o755, 1)]);
    assert_eq!(files.links, [(at("lib/liba.so"), at("lib/lib a.so.1"))]);
}
