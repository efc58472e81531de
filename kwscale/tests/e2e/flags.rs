//! A new node's `--max-offset` is compared with the members', wherever it is configured.

use std::fs;

use crate::deploy::bench::{Bench, bench};
use crate::deploy::command::{change, file, kwscale, said, scripted};

const UNIT: &str = "/etc/systemd/system/kaiwudb.service";
const ENVIRONMENT: &str = "/etc/kaiwudb/script/kaiwudb_env";
const COMPOSE: &str = "/etc/kaiwudb/script/docker-compose.yml";

/// Checks a scale-out to `host`, which has `keys` in `cluster.toml`. Asserts that the check refuses
/// `offset`, or that it refuses no flag if that is `None`.
fn assert_refused_offset(bench: &Bench, keys: &str, host: &str, offset: Option<&str>) {
    let file = file(bench, |name| if name == host { keys.to_owned() } else { scripted(bench, name) });
    let output = kwscale(&file, &["check", "scale-out", host, "--wait-healthy", "90s"]);

    let text = said(&output);
    assert!(matches!(output.status.code(), Some(0 | 3)), "{keys}: {text}");
    assert_eq!(text.contains("refused [host-flags]"), offset.is_some(), "{keys}: {text}");
    let expected = offset.map(|own| format!("would start with --max-offset={own}, but nodes 1, 2"));
    assert!(expected.is_none_or(|expected| text.contains(&expected)), "{keys}: {text}");

    let observed = said(&kwscale(&file, &["hosts", host, "--format", "json"]));
    assert!(!(text + &observed).contains("hunter2"), "a value of the environment file is shown");
}

fn replace_in_file(bench: &Bench, host: &str, path: &str, from: &str, to: &str) {
    let path = bench.file(host, path);
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.contains(from), "{text}");
    fs::write(&path, text.replace(from, to)).unwrap();
}

/// The members run with the default of 500 ms. Host d1 has a unit, d2 has a container, and d3 is started as a
/// plain process.
pub(crate) async fn different_max_offset_is_refused_wherever_it_is_set() {
    let bench = bench(3, |index, standin, _| standin.container = index == 2);
    let unit = scripted(&bench, "d1");
    let container = scripted(&bench, "d2");
    let unit_alone = "owner = \"systemd\"\n";

    // No host sets an offset yet.
    for (keys, host) in [("", "d3"), (unit_alone, "d1"), (&unit, "d1"), (&container, "d2")] {
        assert_refused_offset(&bench, keys, host, None);
    }

    // Set a lower, a higher and the same offset in each place. The password must never be shown.
    replace_in_file(&bench, "d1", ENVIRONMENT, "KAIWUDB_START_ARG=", "PASSWORD=hunter2\nKAIWUDB_START_ARG=");
    for (value, offset) in [("100ms", Some("100ms")), ("1s", Some("1000ms")), ("0.5s", None)] {
        assert_refused_offset(&bench, &format!("max_offset = \"{value}\"\n"), "d3", offset);
        for (keys, host, path, before) in [
            (unit_alone, "d1", ENVIRONMENT, "--cache"),
            (&unit, "d1", ENVIRONMENT, "--cache"),
            (&unit, "d1", UNIT, "--insecure"),
            (&container, "d2", COMPOSE, "--insecure"),
        ] {
            let with_flag = format!("--max-offset {value} {before}");
            replace_in_file(&bench, host, path, before, &with_flag);
            assert_refused_offset(&bench, keys, host, offset);
            replace_in_file(&bench, host, path, &with_flag, before);
        }
    }

    // `cluster.toml` accepts the offset only as `max_offset`, not in `extra_flags`.
    for (flag, code) in [("--max-offset=1s", 2), ("--cluster-name=other", 3)] {
        let file = file(&bench, |_| format!("extra_flags = [{flag:?}]\n"));
        let output = kwscale(&file, &["check", "scale-out", "d3"]);
        let text = said(&output);
        assert!(
            output.status.code() == Some(code) && text.contains(flag.split('=').next().unwrap()),
            "{text}"
        );
    }

    // A host with the members' offset joins.
    replace_in_file(&bench, "d1", ENVIRONMENT, "--cache", "--max-offset=0.5s --cache");
    let applied = change(
        &bench,
        &file(&bench, |name| scripted(&bench, name)),
        &["scale-out", "d1", "--no-await-balance"],
    );
    assert!(applied.status.success(), "{}", said(&applied));
}
