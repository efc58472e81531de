//! Tests of copying the container of a member, the "model", to a new host.

use super::{ENVIRONMENT, PROGRAM, UNIT, copy_of, data_directories, new_host, text, text_of};
use crate::host_facts::Owner;
use crate::host_facts::installation::Obstacle;
use crate::hosts::command::{KwbaseHost, StoreSpec};
use crate::hosts::install::installer::container;
use crate::hosts::install::model::{Files, Service};
use crate::hosts::install::obstacles;
use crate::hosts::install::recipe::Recipe;
use crate::hosts::probe::sh;
use crate::hosts::reply::Reply;
use crate::start_command::compose;
use crate::testing::property;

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
    obstacles::unmet_settings(&file, &Reply::read(&reply))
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

    let obstacles = obstacles::missing_programs(&recipe);

    assert!(obstacles[0].cure.ends_with("ln -s /plugin /usr/bin/docker-compose"));
}

#[test]
fn mutated_compose_files_cause_no_panic() {
    crate::testing::mutation::survives(&[compose::tests::INSTALLERS], |text| {
        compose::Compose::parse(text).settings();
        let _ = copy_container(text, |_unchanged_host| {});
    });
}
