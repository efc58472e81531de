//! Tests of the actions of a plan that copies a member, the "model", including old and edited plans.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::{INSTALLER_UNIT, MIB, PROGRAM, TWO_PART_SIZE, UNIT, new_host};
use crate::host_facts::installation::{InstallAction, InstallHost, Installation};
use crate::hosts::kwbase::Kwbase;
use crate::ports::{CommandEnd, CommandOutput, MockHostTransport, NodeLifecycle, PortError};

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
