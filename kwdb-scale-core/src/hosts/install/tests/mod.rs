//! Tests of copying the installation of a member, the "model", to a new host.

use super::model::{Files, Service, Text};
use super::recipe::{Recipe, recipe};
use super::unit::Tools;
use crate::host_facts::installation::PathKind;
use crate::hosts::command::{KwbaseHost, Security};

mod bare_metal;
mod containers;
mod plans;

const PROGRAM: &str = "/usr/local/kaiwudb/bin/kwbase";
const UNIT: &str = "/etc/systemd/system/kaiwudb.service";
const ENVIRONMENT: &str = "/etc/kaiwudb/script/kaiwudb_env";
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

fn copy_units(units: &[&str], environment: &str, files: &Files, host: &KwbaseHost) -> Result<Recipe, String> {
    copy_of(&service(units, environment), files, host)
}

fn text_of<'a>(recipe: &'a Recipe, path: &str) -> &'a str {
    &recipe.texts.iter().find(|file| file.path == path).unwrap().text
}

fn data_directories(recipe: &Recipe) -> Vec<&str> {
    let directories = recipe.paths.iter().filter(|(_, kind)| **kind == PathKind::DataDirectory);
    directories.map(|(path, _)| path.as_str()).collect()
}
