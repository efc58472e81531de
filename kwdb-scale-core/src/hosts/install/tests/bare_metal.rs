//! Tests of copying the unit and the files of a bare-metal member, the "model", to a new host.

use std::os::unix::fs::{PermissionsExt as _, symlink};

use super::{
    ENVIRONMENT, INSTALLER_UNIT, NO_VARIABLES, PROGRAM, UNIT, copy_of, copy_units, data_directories,
    model_files, new_host, service, text, text_of,
};
use crate::host_facts::installation::PathKind;
use crate::hosts::command::{KwbaseHost, StoreSpec};
use crate::hosts::install::model::{Files, Service};
use crate::hosts::install::recipe::Recipe;
use crate::hosts::install::remote::MODEL;
use crate::hosts::probe::sh;
use crate::hosts::reply::Reply;

/// The model is 10.0.0.1. The new host is 10.0.0.4, has `/bin/sysctl`, and joins two members.
#[test]
fn a_copied_unit_differs_only_in_the_new_hosts_values() {
    let environment = "KAIWUDB_START_ARG=\"--cache=1GiB\"\n";

    let recipe = copy_units(&[INSTALLER_UNIT], environment, &model_files(), &new_host()).unwrap();

    // The node's user has no sudo, so systemd runs sysctl as root (`+`), and ignores a failure (`-`).
    let expected = INSTALLER_UNIT
        .replace("/usr/bin/sudo /usr/sbin/sysctl", "-+/bin/sysctl")
        .replace("advertise-addr=10.0.0.1", "advertise-addr=10.0.0.4")
        .replace("--join 10.0.0.1:26257", "--join=10.0.0.1:26257,10.0.0.2:26257");
    assert_eq!(text_of(&recipe, UNIT), expected);
    assert_eq!(text_of(&recipe, ENVIRONMENT), environment);
}

#[test]
fn copying_a_copied_unit_to_the_same_host_changes_nothing() {
    let environment = "KAIWUDB_START_ARG=\"--cache=1GiB\"\n";
    let first_copy = copy_units(&[INSTALLER_UNIT], environment, &model_files(), &new_host()).unwrap();

    let second_copy = copy_of(&first_copy.service, &model_files(), &new_host()).unwrap();

    assert_eq!(text_of(&second_copy, UNIT), text_of(&first_copy, UNIT));
}

#[test]
fn the_unit_is_the_last_file_to_be_written() {
    let recipe = copy_units(&[INSTALLER_UNIT], NO_VARIABLES, &model_files(), &new_host()).unwrap();
    assert_eq!(recipe.texts.last().unwrap().path, UNIT);
}

#[test]
fn a_copied_program_loses_its_setuid_bit() {
    let bytes = 9;
    let files = Files { programs: vec![(PROGRAM.to_owned(), 0o4700, bytes)], ..model_files() };

    let recipe = copy_units(&[INSTALLER_UNIT], NO_VARIABLES, &files, &new_host()).unwrap();

    // The copy belongs to root, so the node's user runs it through the group.
    assert_eq!(recipe.paths[PROGRAM], PathKind::Program { bytes, mode: 0o750 });
}

#[test]
fn the_new_host_gets_directories_for_its_certificates_its_user_and_its_store() {
    let recipe = copy_units(&[INSTALLER_UNIT], NO_VARIABLES, &model_files(), &new_host()).unwrap();
    assert_eq!(data_directories(&recipe), ["/etc/kaiwudb/certs", "/home/kaiwudb", "/var/lib/kaiwudb"]);
}

/// The model is 10.0.0.1. The new host is 10.0.0.4, is secure, and joins 10.0.0.1 and 10.0.0.2.
#[test]
fn a_flag_is_adapted_in_the_drop_in_or_environment_file_that_sets_it() {
    let mut host = new_host();
    host.stores = vec![StoreSpec::from_flag("path=/a,size=20%"), StoreSpec::new("/b")];
    host.locality = Some("rack=4".into());

    // The model sets its stores in a systemd drop-in, and its locality and address in the variable `MORE`.
    let drop_in = format!(
        r"[Service]
ExecStart=
ExecStart={PROGRAM} start \
  -s /old \
# --store=/older
  --store=/old2 $MORE
"
    );
    let environment = r#"IP=10.0.0.1
OTHER=10.0.0.11
MORE='--locality "rack=1" --advertise-addr=10.0.0.1:26257'
"#;

    let recipe = copy_units(&[INSTALLER_UNIT, &drop_in], environment, &model_files(), &host).unwrap();

    // 10.0.0.11 only begins like the model's address, so it stays.
    let adapted_environment = "IP=10.0.0.4
OTHER=10.0.0.11
MORE='--locality=rack=4 --advertise-addr=10.0.0.4:26257'
";
    assert_eq!(text_of(&recipe, ENVIRONMENT), adapted_environment);

    // systemd needs the percent sign doubled. The comment stays, and missing flags are appended.
    let adapted_drop_in = text_of(&recipe, &format!("{UNIT}.d/1.conf"));
    let stores_and_comment = r"  --store=path=/a,size=20%% --store=/b \
# --store=/older
";
    assert!(adapted_drop_in.contains(stores_and_comment), "{adapted_drop_in}");
    assert!(
        adapted_drop_in
            .ends_with("$MORE --join=10.0.0.1:26257,10.0.0.2:26257 --certs-dir=/etc/kaiwudb/certs\n"),
        "{adapted_drop_in}"
    );
}

#[test]
fn an_unsupported_unit_is_refused_with_its_line_number() {
    // Each case has a line that becomes line 8 of the unit, and a part of the refusal.
    for (line, named) in [
        ("ExecStartPre=/opt/mount-disks", "service:8 has a command"),
        ("ExecStartPre=/usr/bin/sudo /opt/x vm.max_map_count=1", "service:8 has a command"),
        // With `+`, systemd runs a command as root.
        ("ExecStop=+/bin/kill $MAINPID", "service:8 has a command"),
        ("ExecStart=+/usr/local/kaiwudb/bin/kwbase start", "service:8 runs +/usr"),
        ("ExecStart=/usr/bin/docker-compose up", "service:8 runs /usr/bin/docker-compose"),
        ("SupplementaryGroups=docker", "service:8 has SupplementaryGroups"),
    ] {
        let unit = format!("{INSTALLER_UNIT}{line}\n");

        let why = copy_units(&[&unit], NO_VARIABLES, &model_files(), &new_host()).err().unwrap();

        assert!(why.contains(named), "{why}");
    }
}

#[test]
fn an_unsupported_flag_in_the_environment_file_is_refused_without_showing_secrets() {
    // Each case has the text of the file `kaiwudb_env`, and a part of the refusal.
    for (environment, named) in [
        ("A=1\nKAIWUDB_START_ARG=--store-encryption=key=secret", "kaiwudb_env:2 has --store-encryption"),
        ("KAIWUDB_START_ARG=--tlcp", "kaiwudb_env:1 has --tlcp"),
        // The store cannot be adapted as it is written here. The refusal asks for `--store=VALUE`.
        ("KAIWUDB_START_ARG=\"-s /secret\"", "spells a flag"),
        // The node would write its logs among its programs.
        ("KAIWUDB_START_ARG=--log-dir=/usr/local/kaiwudb", "also holds programs"),
    ] {
        let why = copy_units(&[INSTALLER_UNIT], environment, &model_files(), &new_host()).err().unwrap();

        assert!(why.contains(named), "{why}");
        assert!(!why.contains("secret"), "the value of a flag must not be shown: {why}");
    }
}

/// brpc takes a missing host from `--listen-addr`, and KWDB panics if that has none either.
#[test]
fn copied_unit_gives_brpc_a_host_to_listen_on() {
    let host =
        KwbaseHost { listen_addr: Some(":26257".into()), brpc_addr: Some(":27257".into()), ..new_host() };
    let recipe = copy_units(&[INSTALLER_UNIT], NO_VARIABLES, &model_files(), &host).unwrap();
    assert!(text_of(&recipe, UNIT).contains("--listen-addr=0.0.0.0:26257"));
}

/// Copies a model that has this file to a new host at `address`, and returns the text of the copy.
fn copy_file_to(address: &str, path: &str, content: &str) -> String {
    let host = KwbaseHost { advertise_addr: Some(address.into()), ..new_host() };
    let files = Files { texts: vec![text(path, content)], ..model_files() };
    let recipe = copy_units(&[INSTALLER_UNIT], NO_VARIABLES, &files, &host).unwrap();
    text_of(&recipe, path).to_owned()
}

/// The new host has the default store, /var/lib/kaiwudb. Its HTTP port is that of the copied unit, 8081.
#[test]
fn the_installers_mode_file_gets_the_values_of_the_new_host() {
    let mode_file = |store: &str, port: u16, http_port: u16, address: &str| {
        format!(
            "bare
multi-replication
/usr/local/kaiwudb
{store}
{port}
{http_port}
kaiwudb
tls
false
{address}
"
        )
    };
    let original = mode_file("/d", 26257, 8080, "10.0.0.1");

    let copy = copy_file_to("10.0.0.4:26300", "/etc/kaiwudb/info/MODE", &original);

    assert_eq!(copy, mode_file("/var/lib/kaiwudb", 26300, 8081, "10.0.0.4"));
}

/// The file has the other nodes, the SSH port and the SSH user. The new host joins 10.0.0.1 and 10.0.0.2.
#[test]
fn the_installers_node_file_lists_the_members_that_the_new_host_joins() {
    let copy = copy_file_to("10.0.0.4:26300", "/etc/kaiwudb/info/NODE", "10.0.0.2 10.0.0.3\n22\nops\n");
    assert_eq!(copy, "10.0.0.1 10.0.0.2\n22\nops\n");
}

#[test]
fn a_helper_script_gets_the_port_of_the_new_host() {
    let original = "sudo -u kaiwudb ./kwbase sql --host=127.0.0.1:26257\n";
    let copy = copy_file_to("10.0.0.4:26300", "/usr/local/kaiwudb/bin/kw-sql.sh", original);
    assert!(copy.ends_with("--host=127.0.0.1:26300\n"), "{copy}");
}

#[test]
fn a_link_may_not_leave_the_copied_tree() {
    let is_link_copied = |target: &str| {
        let links = vec![("/usr/local/kaiwudb/bin/link".to_owned(), target.to_owned())];
        copy_units(&[INSTALLER_UNIT], NO_VARIABLES, &Files { links, ..model_files() }, &new_host())
            .map(|recipe| recipe.paths.contains_key("/usr/local/kaiwudb/bin/link"))
    };

    // The tree is /usr/local/kaiwudb. A link to a file in it that is not copied is dropped.
    assert_eq!(is_link_copied(PROGRAM), Ok(true));
    assert_eq!(is_link_copied("/usr/local/kaiwudb/logs/x"), Ok(false));
    assert!(is_link_copied("/var/lib/kaiwudb/x").unwrap_err().contains("outside"));
}

/// `model.sh files` lists what to copy from the model's installation. Here that must be only kwbase, a
/// library and the link to it.
#[test]
fn data_logs_and_keys_are_not_among_the_files_to_copy() {
    let dir = tempfile::tempdir().unwrap();
    let top = dir.path().canonicalize().unwrap();
    let write = |name: &str, content: &str| {
        std::fs::create_dir_all(top.join(name).parent().unwrap()).unwrap();
        std::fs::write(top.join(name), content).unwrap();
        std::fs::set_permissions(top.join(name), std::fs::Permissions::from_mode(0o755)).unwrap();
    };

    write("bin/kwbase", "x");
    write("lib/lib a.so.1", "x");
    symlink("lib a.so.1", top.join("lib/liba.so")).unwrap();

    for excluded_by_name in ["bin/ca.key", "bin/nohup.out", "kw-certs.tar.gz", "logs/a"] {
        write(excluded_by_name, "x");
    }
    // A file `CURRENT` marks a store, and `ts` is a data directory of the node.
    for data in ["bin/old/CURRENT", "bin/old/1.sst", "ts/a"] {
        write(data, "x");
    }
    // This key is recognised by its content.
    write("bin/spare", "-----BEGIN RSA PRIVATE KEY-----\n");

    // The action `files` takes the program, the user's home, and the node's data directories.
    let at = |name: &str| top.join(name).display().to_string();
    let [shell, words @ ..] = sh(MODEL);
    let output = std::process::Command::new(shell)
        .args(words)
        .args(["files", &at("bin/kwbase"), "/home/db", &at("ts")])
        .output()
        .unwrap();

    let mut files = Files::parse(&Reply::read(&String::from_utf8(output.stdout).unwrap())).unwrap();
    files.programs.sort();
    let size = "x".len() as u64;
    assert_eq!(files.programs, [(at("bin/kwbase"), 0o755, size), (at("lib/lib a.so.1"), 0o755, size)]);
    assert_eq!(files.links, [(at("lib/liba.so"), at("lib/lib a.so.1"))]);
}

#[test]
fn a_model_whose_unit_does_not_set_the_map_count_passes_on_its_current_value() {
    // This turns the line that sets `vm.max_map_count` into a comment.
    let unit = INSTALLER_UNIT.replace("ExecStartPre=", "#");
    let copied_unit = |count| {
        let model = Service { max_map_count: Some(count), ..service(&[&unit], NO_VARIABLES) };
        text_of(&copy_of(&model, &model_files(), &new_host()).unwrap(), UNIT).to_owned()
    };

    assert!(
        copied_unit(262_144).contains("\nExecStartPre=-+/bin/sysctl -w vm.max_map_count=262144\nExecStart=")
    );

    let linux_default = 65_530;
    assert!(!copied_unit(linux_default).contains("ExecStartPre"));
}

const MORE_OPTIONS: &str = "--max-sql-memory=1GiB --log-dir=/logs --temp-dir=/var/lib/kaiwudb/tmp --no-color";

/// Returns a host that is configured with this cache and with [`MORE_OPTIONS`].
fn host_with_cache_and_more_options(cache: &str) -> KwbaseHost {
    let mut host = new_host();
    host.cache = Some(cache.into());
    host.max_sql_memory = Some("1GiB".into());
    host.extra_flags =
        ["--log-dir=/logs", "--temp-dir=/var/lib/kaiwudb/tmp", "--no-color"].map(String::from).into();
    host
}

#[test]
fn the_hosts_options_replace_the_flags_of_the_model_or_are_appended() {
    let host = host_with_cache_and_more_options("25%");
    let environment = "KAIWUDB_START_ARG=\"--cache=1GiB --vmodule=raft\"\n";

    let recipe = copy_units(&[INSTALLER_UNIT], environment, &model_files(), &host).unwrap();

    assert_eq!(text_of(&recipe, ENVIRONMENT), environment.replace("1GiB", "25%"));
    assert!(text_of(&recipe, UNIT).contains(&format!("{MORE_OPTIONS}\n")));
}

/// Besides a password, any value that only the model's environment file has may be secret.
#[test]
fn the_start_command_in_the_plan_shows_no_secrets() {
    let host = host_with_cache_and_more_options("25%");
    let environment = "KAIWUDB_START_ARG=\"--cache=1GiB --vmodule=hidden\"\n";
    let unit = INSTALLER_UNIT.replace("  --join", " --import-password=hidden --join");

    let recipe = copy_units(&[&unit], environment, &model_files(), &host).unwrap();

    let command = &recipe.command;
    assert!(
        command.starts_with(&format!("{PROGRAM} start --cache=25% --vmodule=[redacted] --certs-dir=/etc/")),
        "{command}"
    );
    assert!(command.ends_with(MORE_OPTIONS), "{command}");
    assert!(!command.contains("hidden"), "{command}");
}

fn copy_with_extra_flags(flags: &[&str]) -> Result<Recipe, String> {
    let extra_flags = flags.iter().copied().map(String::from).collect();
    copy_units(&[INSTALLER_UNIT], NO_VARIABLES, &model_files(), &KwbaseHost { extra_flags, ..new_host() })
}

#[test]
fn the_directory_of_an_extra_flag_is_created_unless_it_is_in_the_store() {
    let recipe = copy_with_extra_flags(&["--log-dir=/logs", "--temp-dir=/var/lib/kaiwudb/tmp"]).unwrap();

    // /var/lib/kaiwudb is the store, below which kwbase creates directories itself.
    assert!(recipe.paths.contains_key("/logs"));
    assert!(!recipe.paths.contains_key("/var/lib/kaiwudb/tmp"));
}

#[test]
fn an_extra_flag_with_an_asterisk_is_written_without_quotes() {
    let recipe = copy_with_extra_flags(&["--vmodule=raft*=1"]).unwrap();
    assert!(text_of(&recipe, UNIT).contains(" --vmodule=raft*=1\n"));
}

#[test]
fn an_unsupported_extra_flag_is_refused() {
    let why = copy_with_extra_flags(&["--tlcp"]).err().unwrap();
    assert!(why.contains("have --tlcp"), "{why}");
}

#[test]
fn a_cluster_name_that_the_model_does_not_have_is_refused() {
    let why = copy_with_extra_flags(&["--cluster-name=b"]).err().unwrap();
    assert!(why.contains("another --max-offset or --cluster-name"), "{why}");
}

#[test]
fn an_extra_flag_that_needs_quotes_is_refused_without_showing_its_value() {
    let why = copy_with_extra_flags(&["--x=hidden $a"]).err().unwrap();
    assert!(why.contains("--x for host db4 would need quotes") && !why.contains("hidden"), "{why}");
}

/// Runs the script that reads a member's unit and its environment files, after these shell functions.
fn read_service_with(functions: &str) -> Service {
    let [shell, words @ ..] = sh(&[functions, &MODEL.concat()]);
    let output = std::process::Command::new(shell).args(words).args(["service", "kaiwudb"]).output().unwrap();

    let stdout = String::from_utf8(output.stdout).unwrap();
    Service::parse(&Reply::read(&stdout)).unwrap()
}

/// systemd 237 prints the property `EnvironmentFiles` as `EnvironmentFile`.
#[test]
fn environment_files_are_found_by_both_names_of_the_property() {
    let dir = tempfile::tempdir().unwrap();
    let path_of = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(path_of("unit"), INSTALLER_UNIT).unwrap();
    std::fs::write(path_of("env"), "A=1\n").unwrap();

    for property in ["EnvironmentFiles", "EnvironmentFile"] {
        // A shell function stands in for `systemctl show -p PROPERTY`, so `$3` is the property.
        let systemctl = format!(
            "systemctl() {{
                case $3 in
                    FragmentPath) echo $3={unit} ;;
                    EnvironmentFiles) echo '{property}={environment} (ignore_errors=no)' ;;
                esac
            }}\n",
            unit = path_of("unit"),
            environment = path_of("env")
        );

        let service = read_service_with(&systemctl);

        assert_eq!(
            Vec::from_iter(service.environments.iter().map(|file| &file.text)),
            ["A=1\n"],
            "{property}"
        );
    }
}

#[test]
fn mutated_units_and_environment_files_cause_no_panic() {
    let unit = format!(
        r#"{INSTALLER_UNIT}Environment="A=1 2" \
 B=%%
"#
    );
    let environment = r#"KAIWUDB_START_ARG="--cache=1GiB"
#A='b'"#;

    // This is a valid reply of the model: its unit (`U`), its environment file (`V`), its account and limits
    // (`K`), a program (`F`) and a record of the installer (`T`).
    let items = [
        &format!("U644 {UNIT}"),
        &unit,
        &format!("V600 {ENVIRONMENT}"),
        environment,
        "Kuser kaiwudb",
        "Kgroup kaiwudb",
        "Khome /home/kaiwudb",
        "Kmaps 70000",
        &format!("F755 9 {PROGRAM}"),
        "T644 /etc/kaiwudb/info/MODE",
        "bare\n1\n",
        "E",
    ];
    let reply = items.join("\0") + "\0";
    let copy_reply = |text: &str| {
        let reply = Reply::read(text);
        copy_of(&Service::parse(&reply)?, &Files::parse(&reply)?, &new_host()).map(drop)
    };

    assert_eq!(copy_reply(&reply), Ok(()));
    crate::testing::mutation::survives(&[&reply], |text| drop(copy_reply(text)));
}

#[test]
fn lines_that_name_the_models_store_or_list_all_machines_are_adapted() {
    let mut host = new_host();
    host.stores = vec![StoreSpec::new("/data/a"), StoreSpec::new("/data/b")];
    let drop_in = "[Service]
ReadWritePaths=-/var/lib/kaiwudb /var/lib/kaiwudb-exports
PIDFile=/var/lib/kaiwudb/pid
IPAddressAllow=10.0.0.1
Environment=NO_PROXY=10.0.0.1,10.0.0.2
";
    let environment = "PEERS=10.0.0.1,10.0.0.2\nSELF=10.0.0.1\n";

    let recipe = copy_units(&[INSTALLER_UNIT, drop_in], environment, &model_files(), &host).unwrap();

    let adapted = "[Service]
ReadWritePaths=-/data/a /var/lib/kaiwudb-exports /data/b
PIDFile=/data/a/pid
IPAddressAllow=10.0.0.1 10.0.0.4
Environment=NO_PROXY=10.0.0.1,10.0.0.4,10.0.0.2
";
    assert_eq!(text_of(&recipe, &format!("{UNIT}.d/1.conf")), adapted);
    assert_eq!(text_of(&recipe, ENVIRONMENT), "PEERS=10.0.0.1,10.0.0.2\nSELF=10.0.0.4\n");

    let places = Vec::from_iter(recipe.unclear.iter().map(|line| line.split(' ').next().unwrap()));
    assert_eq!(places, [format!("{ENVIRONMENT}:1"), format!("{ENVIRONMENT}:2")]);
}

#[test]
fn a_file_in_a_closed_directory_is_not_public_on_the_copy() {
    let dir = tempfile::tempdir().unwrap();
    let top = dir.path().canonicalize().unwrap();
    let at = |name: &str| top.join(name).display().to_string();
    for (name, mode) in [("bin/kwbase", 0o755), ("conf/pgpass", 0o700)] {
        let parent = top.join(name).parent().unwrap().to_owned();
        std::fs::create_dir(&parent).unwrap();
        std::fs::write(at(name), "x").unwrap();
        std::fs::set_permissions(at(name), std::fs::Permissions::from_mode(0o644)).unwrap();
        std::fs::set_permissions(parent, std::fs::Permissions::from_mode(mode)).unwrap();
    }

    let others_may_read = |mode_of_top, name| {
        std::fs::set_permissions(&top, std::fs::Permissions::from_mode(mode_of_top)).unwrap();
        let [shell, words @ ..] = sh(MODEL);
        let mut listing = std::process::Command::new(shell);
        let output = listing.args(words).args(["files", &at("bin/kwbase"), "/home/db"]).output().unwrap();
        let files = Files::parse(&Reply::read(&String::from_utf8(output.stdout).unwrap())).unwrap();

        let host = KwbaseHost { program: at("bin/kwbase"), ..new_host() };
        let recipe = copy_units(&[INSTALLER_UNIT], NO_VARIABLES, &files, &host).unwrap();
        matches!(recipe.paths[&at(name)], PathKind::Program { mode, .. } if mode & 0o004 != 0)
    };

    assert!(!others_may_read(0o755, "conf/pgpass"));
    assert!(!others_may_read(0o750, "bin/kwbase"));

    let is_public = |path: &std::path::Path| path.metadata().unwrap().permissions().mode() & 0o001 != 0;
    assert_eq!(others_may_read(0o755, "bin/kwbase"), top.ancestors().all(is_public));
}
