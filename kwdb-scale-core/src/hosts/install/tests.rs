//! Tests of copying the installation of a member, the "model", to a new host.

use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::installer::container;
use super::model::{Files, Service, Text};
use super::recipe::{Recipe, recipe};
use super::remote::MODEL;
use super::unit::Tools;
use crate::host_facts::Owner;
use crate::hosts::command::{KwbaseHost, Security, StoreSpec};
use crate::hosts::kwbase::Kwbase;
use crate::hosts::probe::sh;
use crate::hosts::reply::Reply;
use crate::installation::{InstallAction, InstallHost, Installation, Obstacle, PathKind};
use crate::ports::{CommandEnd, CommandOutput, MockHostTransport, NodeLifecycle, PortError};
use crate::start_command::compose;
use crate::testing::property;

const PROGRAM: &str = "/usr/local/kaiwudb/bin/kwbase";
const UNIT: &str = "/etc/systemd/system/kaiwudb.service";
const ENVIRONMENT: &str = "/etc/kaiwudb/script/kaiwudb_env";
/// The text of an environment file that sets nothing.
const NO_VARIABLES: &str = "";

const MIB: u64 = 1 << 20;
/// The size of the model's program in `perform`. A part of a copy has at most 64 MiB.
const TWO_PART_SIZE: u64 = 65 * MIB;

/// The lines that matter of the unit that `deploy.sh` writes.
const INSTALLER_UNIT: &str = "[Service]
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

fn new_host() -> KwbaseHost {
    let mut host = KwbaseHost::new("db4", Security::Certs { certs_dir: "/etc/kaiwudb/certs".to_owned() });
    host.advertise_addr = Some("10.0.0.4:26257".into());
    host
}

fn model_files() -> Files {
    Files {
        programs: vec![(PROGRAM.to_owned(), 0o4700, 9)],
        top: Some("/usr/local/kaiwudb".to_owned()),
        ..Files::default()
    }
}

/// Returns the model's service. `units` has the text of its unit, then those of its drop-ins.
fn service(units: &[&str], environment: &str) -> Service {
    let path = |index| if index == 0 { UNIT.to_owned() } else { format!("{UNIT}.d/{index}.conf") };
    Service {
        units: units.iter().enumerate().map(|(index, unit)| text(&path(index), unit)).collect(),
        environments: vec![text(ENVIRONMENT, environment)],
        user: "kaiwudb".to_owned(),
        group: "kaiwudb".to_owned(),
        home: "/home/kaiwudb".to_owned(),
        ..Service::default()
    }
}

/// Returns the recipe for a `host` that has all tools in `/bin`, and joins 10.0.0.1 and 10.0.0.2.
fn copy_of(service: &Service, files: &Files, host: &KwbaseHost) -> Result<Recipe, String> {
    service.program()?;
    let tools = Tools::from(
        ["sysctl", "docker", "docker-compose"].map(|name| (name.to_owned(), format!("/bin/{name}"))),
    );
    recipe(service, files, host, "kaiwudb", &["10.0.0.1:26257".into(), "10.0.0.2:26257".into()], &tools)
}

/// Returns the recipe from a model with this unit and drop-ins, and this text in its environment file.
fn copy_units(units: &[&str], environment: &str, files: &Files, host: &KwbaseHost) -> Result<Recipe, String> {
    copy_of(&service(units, environment), files, host)
}

fn text_of<'a>(recipe: &'a Recipe, path: &str) -> &'a str {
    &recipe.texts.iter().find(|file| file.path == path).unwrap().text
}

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

fn data_directories(recipe: &Recipe) -> Vec<&str> {
    let directories = recipe.paths.iter().filter(|(_, kind)| **kind == PathKind::DataDirectory);
    directories.map(|(path, _)| path.as_str()).collect()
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

/// Copies the installer's unit to a host that is configured with these extra flags.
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

const COMPOSE_UNIT: &str = "[Service]
WorkingDirectory=/etc/kaiwudb/script
ExecStart=/usr/local/bin/docker-compose --compatibility up
ExecStop=/usr/local/bin/docker-compose stop
";

/// Returns the recipe from a model that runs `compose_file`. `change` edits the new host's configuration
/// first.
fn copy_container(compose_file: &str, change: impl FnOnce(&mut KwbaseHost)) -> Result<Recipe, String> {
    let model = Service {
        units: vec![text(UNIT, COMPOSE_UNIT)],
        compose_file: Some(text(compose::FILE, compose_file)),
        container_environment: Some(text(ENVIRONMENT, "TOKEN=secret\n")),
        image: Some(("sha256:ab".to_owned(), 9)),
        user: "root".to_owned(),
        group: "root".to_owned(),
        ..Service::default()
    };
    let mut host = new_host();
    host.program = compose::PROGRAM.to_owned();
    host.owner = Owner::Systemd { unit: "kaiwudb".into() };
    change(&mut host);
    let script = text(
        "/etc/kaiwudb/script/kw-sql.sh",
        "kwbase sql --certs-dir=/kaiwudb/certs --host=127.0.0.1:26257\n",
    );
    copy_of(&model, &Files { texts: vec![script], ..Files::default() }, &host)
}

/// The model is 10.0.0.1, publishes the RPC port 26258 and the brpc port 27257, and has its store in
/// /data/kw. The new host has its store in /var/lib/kaiwudb, and joins 10.0.0.1 and 10.0.0.2.
#[test]
fn a_container_gets_the_hosts_directories_and_ports() {
    let model = compose::tests::INSTALLERS;
    let recipe = copy_container(model, |host| {
        host.advertise_addr = Some("10.0.0.4:26300".into());
        host.brpc_addr = Some(":27300".into());
        host.ts_store = vec!["/var/lib/kaiwudb/ts".into()];
    })
    .unwrap();

    let expected = model
        .replace("- 26258:", "- 26300:")
        .replace("27257", "27300")
        .replace("/data/kw:", "/var/lib/kaiwudb:")
        .replace("addr=10.0.0.1:26258", "addr=10.0.0.4:26300")
        .replace(
            "--join 10.0.0.1:26258",
            "--join=10.0.0.1:26257,10.0.0.2:26257 --ts-store=/kaiwudb/deploy/kaiwudb-container/ts",
        );
    assert_eq!(text_of(&recipe, compose::FILE), expected);
    assert_eq!(data_directories(&recipe), ["/etc/kaiwudb/certs", "/var/lib/kaiwudb"]);
}

#[test]
fn a_helper_script_keeps_the_path_and_the_port_that_apply_inside_the_container() {
    let recipe = copy_container(compose::tests::INSTALLERS, |host| {
        host.advertise_addr = Some("10.0.0.4:26300".into())
    })
    .unwrap();

    let script = text_of(&recipe, "/etc/kaiwudb/script/kw-sql.sh");
    let as_on_the_model = "--certs-dir=/kaiwudb/certs --host=127.0.0.1:26257\n";
    assert!(script.ends_with(as_on_the_model), "{script}");
}

/// The model has docker-compose in /usr/local/bin, and the new host has it in /bin.
#[test]
fn the_unit_of_a_container_runs_the_new_hosts_docker_compose() {
    let recipe = copy_container(compose::tests::INSTALLERS, |_unchanged_host| {}).unwrap();
    assert_eq!(text_of(&recipe, UNIT), COMPOSE_UNIT.replace("/usr/local/bin", "/bin"));
}

/// The model runs kwdb/kwdb:3.2.1 as a privileged container with three mounts and 1.5 CPUs. Its environment
/// file sets `TOKEN`.
#[test]
fn a_copied_container_keeps_the_settings_of_the_model() {
    let recipe = copy_container(compose::tests::INSTALLERS, |_unchanged_host| {}).unwrap();

    assert_eq!(text_of(&recipe, ENVIRONMENT), "TOKEN=secret\n");
    let container = container(&recipe.service).unwrap();
    assert!(container.privileged);
    assert_eq!(container.mounts.len(), 3, "the certificates, the store and /dev");
    assert_eq!(container.tag, "kwdb/kwdb:3.2.1");
    assert_eq!(recipe.service.limits()[0], "deploy.resources.limits.cpus=1.500");
}

proptest::proptest! {
    #![proptest_config(property::config(48))]

    /// In these tests, `model` is the installer's compose file for kwdb/kwdb:3.2.1, in a random layout.
    #[test]
    fn a_compose_file_of_any_layout_is_copied_with_the_same_flags(model in compose::tests::spellings()) {
        let [recipe, plain] = [&*model, compose::tests::INSTALLERS]
            .map(|text| copy_container(text, |_unchanged_host| {}).unwrap());
        assert_eq!(recipe.service.arguments_on_machine().flags, plain.service.arguments_on_machine().flags);
    }

    #[test]
    fn a_copied_compose_file_keeps_its_layout(model in compose::tests::spellings()) {
        let recipe = copy_container(&model, |_unchanged_host| {}).unwrap();
        let copy = text_of(&recipe, compose::FILE);

        // Line breaks, comments, quotes and the byte order mark all stay.
        for kept in ["\n", "\r", "# 注释", "'", "\"", "\u{feff}"] {
            assert_eq!(copy.matches(kept).count(), model.matches(kept).count(), "{copy}");
        }
    }

    #[test]
    fn the_shell_scripts_find_the_image_in_a_copy_of_any_layout(model in compose::tests::spellings()) {
        let recipe = copy_container(&model, |_unchanged_host| {}).unwrap();
        let copy = text_of(&recipe, compose::FILE);
        let saved = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&saved, copy).unwrap();
        let [shell, words @ ..] = sh(&[crate::hosts::command::IMAGE, "compose_file=$1; image_tag"]);
        let output = std::process::Command::new(shell).args(words).arg(saved.path()).output().unwrap();
        assert_eq!(output.stdout, b"kwdb/kwdb:3.2.1\n");
    }
}

#[test]
fn a_container_on_the_hosts_network_listens_at_the_hosts_port() {
    let ports = "ports:
      - 8081:8080
      - 26258:26257
      - 27257:27257";
    let model = compose::tests::INSTALLERS.replace(ports, "network_mode: host");

    let recipe = copy_container(&model, |host| host.advertise_addr = Some("10.0.0.4:26300".into())).unwrap();

    assert!(
        text_of(&recipe, compose::FILE)
            .contains("--listen-addr=0.0.0.0:26300 --advertise-addr=10.0.0.4:26300 ")
    );
}

/// The container mounts a single store, sees no other data directory, and runs the kwbase of its image.
/// `PROGRAM` is the path of a bare-metal installation.
#[test]
fn a_host_that_does_not_fit_the_container_is_refused() {
    let refusal =
        |change: fn(&mut KwbaseHost)| copy_container(compose::tests::INSTALLERS, change).err().unwrap();
    assert!(refusal(|host| host.stores.push(StoreSpec::new("/b"))).contains("one store"));
    assert!(refusal(|host| host.ts_store = vec!["/ts".into()]).contains("would not see --ts-store=/ts"));
    let advice_to_set_program = "needs program =";
    assert!(refusal(|host| host.program = PROGRAM.into()).contains(advice_to_set_program));
}

/// Returns the obstacles to a container that mounts /etc/localtime, on a host that reports these facts.
fn obstacles_on_host_with(facts: &[&str]) -> Vec<Obstacle> {
    let file =
        compose::Compose::parse(&compose::tests::INSTALLERS.replace("/dev:/dev", compose::TIME_ZONE_MOUNT));
    let reply: String = facts.iter().map(|fact| format!("K{fact}\0")).collect();
    super::obstacles::unmet_settings(&file, &Reply::read(&reply))
}

/// The compose file asks for 1.5 CPUs.
#[test]
fn a_host_with_too_few_cores_for_the_container_is_refused() {
    assert_eq!(obstacles_on_host_with(&["cores 2"]), []);
    assert!(obstacles_on_host_with(&["cores 1"])[0].cure.contains("cpus to at most 1"));
}

#[test]
fn a_host_without_the_time_zone_file_that_the_container_mounts_is_refused() {
    assert!(obstacles_on_host_with(&["cores 2", "no-localtime"])[0].what.contains("/etc/localtime"));
}

#[test]
fn a_host_with_only_the_compose_plugin_is_told_to_link_it() {
    let mut recipe = copy_container(compose::tests::INSTALLERS, |_unchanged_host| {}).unwrap();
    recipe.missing = ["docker-compose"].into();
    recipe.compose_plugin = Some("/plugin".to_owned());

    let obstacles = super::obstacles::missing_programs(&recipe);

    assert!(obstacles[0].cure.ends_with("ln -s /plugin /usr/bin/docker-compose"));
}

fn installation_of_sizes(program_bytes: u64, image_bytes: u64) -> Installation {
    serde_json::from_value(serde_json::json!({
        "model": "db1", "user": "root", "group": "root", "home": null,
        "paths": [{"path": "/a", "kind": {"program": {"bytes": program_bytes, "mode": 0o755}}}],
        "container": {"tag": "a", "image": "b", "bytes": image_bytes, "privileged": false, "mounts": []},
    }))
    .unwrap()
}

/// A copy has parts of at most 64 MiB. Programs fill each part in turn, and an image is divided evenly.
#[test]
fn progress_shows_the_bytes_that_are_left_when_each_part_begins() {
    let program_bytes = 65 * MIB;
    let image_bytes = 100 * MIB;
    let installation = installation_of_sizes(program_bytes, image_bytes);

    let left = installation.actions().filter_map(|action| installation.bytes_left_at(action));
    let mib_left_of_total = Vec::from_iter(left.map(|(left, total)| (left / MIB, total / MIB)));

    // The program is copied in parts of 64 and 1 MiB, and then the image in two halves.
    assert_eq!(mib_left_of_total, [(65, 65), (1, 65), (100, 100), (50, 100)]);
}

#[test]
fn the_service_is_set_up_after_all_copies() {
    let installation = installation_of_sizes(65 * MIB, 100 * MIB);
    assert_eq!(installation.actions().last(), Some(InstallAction::Service));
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

const SYSCTL: &str = "/etc/sysctl.d/60-kaiwudb.conf";

/// The plan of an older version (commit 4ed72f8) has no `command`, `limits` or `existing`.
fn installation_planned_by_older_version() -> Installation {
    serde_json::from_value(serde_json::json!({
        "model": "db1", "user": "kaiwudb", "group": "kaiwudb", "home": "/home/kaiwudb",
        "paths": [
            {"path": SYSCTL, "kind": "configuration"},
            {"path": UNIT, "kind": "configuration"},
            {"path": PROGRAM, "kind": {"program": {"bytes": TWO_PART_SIZE, "mode": 0o755}}},
        ],
    }))
    .unwrap()
}

#[test]
fn the_plan_of_an_older_version_still_gives_every_action() {
    let installation = installation_planned_by_older_version();

    // Its program is large enough to be copied in two parts.
    let part = |part| InstallAction::Programs { part, of: 2 };
    assert_eq!(
        Vec::from_iter(installation.actions()),
        [InstallAction::Account, part(1), part(2), InstallAction::Service]
    );
}

/// That version set `vm.max_map_count` in the file `SYSCTL`, which must still be written.
#[tokio::test]
async fn an_installation_that_an_older_version_planned_can_be_finished_and_undone() {
    let installation = installation_planned_by_older_version();

    // `perform` runs actions on a mock of the new host, and lists the commands that would change it.
    let (result, changes) = perform(&installation, &[InstallAction::Service, InstallAction::Remove]).await;

    result.unwrap();
    // The setup creates links, writes the files, tries if kwbase runs, and reloads systemd.
    let service_setup = format!("link, write {SYSCTL}, try {PROGRAM}, write {UNIT}, reload");
    assert_eq!(changes, format!("{service_setup}, remove"));
}

/// Returns the installation of a plan in which someone has edited one field.
fn forged(key: &str, value: serde_json::Value) -> Installation {
    let mut installation =
        serde_json::json!({"model": "db1", "user": "kaiwudb", "group": "kaiwudb", "home": null, "paths": []});
    installation[key] = value;
    serde_json::from_value::<Installation>(installation).unwrap()
}

fn forged_path(path: &str, kind: serde_json::Value) -> Installation {
    forged("paths", serde_json::json!([{"path": path, "kind": kind}]))
}

#[tokio::test]
async fn an_edited_plan_cannot_install_anything_that_the_model_host_lacks() {
    let program = |mode: u32| serde_json::json!({"program": {"bytes": TWO_PART_SIZE, "mode": mode}});

    // The model has the group kaiwudb, the home /home/kaiwudb, and only `PROGRAM`, with mode 755.
    for installation in [
        forged("group", "sudo".into()),
        forged("home", "/root".into()),
        forged_path("/etc/cron.d/job", program(0o755)),
        forged_path(PROGRAM, program(0o4755)),
        forged_path(PROGRAM, serde_json::json!({"link": {"target": "/tmp/other"}})),
    ] {
        for action in
            [InstallAction::Account, InstallAction::Programs { part: 1, of: 1 }, InstallAction::Service]
        {
            let (result, changes) = perform(&installation, &[action]).await;
            assert!(result.unwrap_err().to_string().contains("has changed since"), "{installation:?}");
            assert_eq!(changes, "");
        }
    }
}

#[tokio::test]
async fn a_forged_data_directory_in_a_plan_is_ignored() {
    let installation = forged_path("/etc/sudoers.d", "data_directory".into());

    // This action creates the node's user and its data directories.
    let (result, changes) = perform(&installation, &[InstallAction::Account]).await;

    result.unwrap();
    assert!(!changes.contains("sudoers"), "{changes}");
}

/// Performs actions with a mock of both hosts. Also returns the commands that would change the new one.
async fn perform(installation: &Installation, actions: &[InstallAction]) -> (Result<(), PortError>, String) {
    let mut transport = MockHostTransport::new();
    let changes = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&changes);

    transport.expect_run().returning(move |_, command| {
        // The action follows `sh -c SCRIPT sh`. For `target.sh`, the unit, the user and the group precede its
        // first argument.
        let items = match command.argv[4].as_str() {
            "service" => {
                format!("U644 {UNIT}\0{INSTALLER_UNIT}\0Kuser kaiwudb\0Kgroup kaiwudb\0Khome /home/kaiwudb\0")
            }
            "files" => format!("F755 {TWO_PART_SIZE} {PROGRAM}\0"),
            "tools" => "Tsysctl=/sbin/sysctl\0".to_owned(),
            verb => {
                let path = command.argv.get(8).map_or(String::new(), |path| format!(" {path}"));
                let input =
                    if verb == "account" { command.stdin.as_deref().unwrap_or_default() } else { &[] };
                log.lock().unwrap().push(format!("{verb}{path}{}", String::from_utf8_lossy(input)));
                String::new()
            }
        };

        Ok(CommandOutput {
            end: CommandEnd::Exit(0),
            stdout: items + "E\0",
            stderr: String::new(),
            truncated: false,
        })
    });

    let mut model = new_host();
    model.name = "db1".into();
    let kwbase = Kwbase::new(Arc::new(transport), [new_host(), model]).unwrap();

    let mut result = Ok(());
    for &action in actions {
        let installation = installation.clone();
        let join = vec!["10.0.0.1:26257".into()];
        let job = InstallHost {
            host: new_host().name,
            installation,
            action,
            join,
            deadline: Duration::from_secs(1),
        };
        result = result.and(NodeLifecycle::install(&kwbase, &job).await.map(drop));
    }
    (result, changes.lock().unwrap().join(", "))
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
fn mutated_compose_files_cause_no_panic() {
    crate::testing::mutation::survives(&[compose::tests::INSTALLERS], |text| {
        compose::Compose::parse(text).settings();
        let _ = copy_container(text, |_unchanged_host| {});
    });
}
