//! A new node's `--max-offset` is compared with the members', wherever it is configured.

use crate::deploy::bench::{Bench, COMPOSE, ENVIRONMENT, UNIT};
use crate::deploy::command::{
    SYSTEMD_KEYS, assert_prints, both_streams, deploy_sh_keys, kwscale, plan_and_apply, write_cluster_file,
};
use crate::support::{REFUSED, USAGE};

/// A value in d1's environment file that must never be shown.
const PASSWORD: &str = "hunter2";

/// The result of checking the offset of a new node.
#[derive(Clone, Copy)]
enum Verdict {
    Accepted,
    Refused { shown_as: &'static str },
}

/// The members run with the default of 500 ms. Of the new hosts, d1 starts its node with a systemd unit, d2
/// in a container, and d3 as a plain process.
pub(crate) async fn different_max_offset_is_refused_wherever_it_is_set() {
    let new_hosts = 3;
    let bench = Bench::adjusted(new_hosts, |name, host, _| host.container = name == "d2");
    hosts_without_an_offset_are_accepted(&bench);

    // The checks read d1's environment file. Add a password to it, which no output below may show.
    let with_password = format!("PASSWORD={PASSWORD}\nKAIWUDB_START_ARG=");
    bench.replace_in_file("d1", ENVIRONMENT, "KAIWUDB_START_ARG=", &with_password);

    // The places are `cluster.toml`, the environment file, the unit and the compose file.
    assert_verdict_in_each_place(&bench, "100ms", Verdict::Refused { shown_as: "100ms" });
    assert_verdict_in_each_place(&bench, "1s", Verdict::Refused { shown_as: "1000ms" });
    assert_verdict_in_each_place(&bench, "0.5s", Verdict::Accepted);

    // `cluster.toml` accepts the offset only as `max_offset`, not in `extra_flags`.
    assert_extra_flag_fails(&bench, "--max-offset", "1s", USAGE);

    // A cluster name that differs from the members' is refused too.
    assert_extra_flag_fails(&bench, "--cluster-name", "other", REFUSED);

    host_with_the_members_offset_joins(&bench);
}

fn hosts_without_an_offset_are_accepted(bench: &Bench) {
    let no_keys = "";
    assert_verdict(bench, "d3", no_keys, Verdict::Accepted);
    assert_verdict(bench, "d1", SYSTEMD_KEYS, Verdict::Accepted);
    assert_verdict(bench, "d1", &deploy_sh_keys(bench, "d1"), Verdict::Accepted);
    assert_verdict(bench, "d2", &deploy_sh_keys(bench, "d2"), Verdict::Accepted);
}

fn assert_verdict_in_each_place(bench: &Bench, offset: &str, expected: Verdict) {
    assert_verdict(bench, "d3", &format!("max_offset = \"{offset}\"\n"), expected);

    for (host, keys, path, existing_flag) in [
        ("d1", SYSTEMD_KEYS, ENVIRONMENT, "--cache"),
        ("d1", &deploy_sh_keys(bench, "d1"), ENVIRONMENT, "--cache"),
        ("d1", &deploy_sh_keys(bench, "d1"), UNIT, "--insecure"),
        ("d2", &deploy_sh_keys(bench, "d2"), COMPOSE, "--insecure"),
    ] {
        let with_offset = format!("--max-offset {offset} {existing_flag}");
        bench.replace_in_file(host, path, existing_flag, &with_offset);
        assert_verdict(bench, host, keys, expected);
        bench.replace_in_file(host, path, &with_offset, existing_flag);
    }
}

fn assert_extra_flag_fails(bench: &Bench, flag: &str, value: &str, exit_code: i32) {
    let file = write_cluster_file(bench, |_| format!("extra_flags = [\"{flag}={value}\"]\n"));

    let checked = kwscale(&file, &["check", "scale-out", "d3"]).exit(exit_code);
    assert_prints(&checked, &[flag]);
}

fn host_with_the_members_offset_joins(bench: &Bench) {
    bench.replace_in_file("d1", ENVIRONMENT, "--cache", "--max-offset=0.5s --cache");
    let file = write_cluster_file(bench, |name| deploy_sh_keys(bench, name));

    plan_and_apply(bench, &file, &["scale-out", "d1", "--no-await-balance"]).exit(0);
}

/// Checks a scale-out to `host`, which has `keys` in `cluster.toml`.
fn assert_verdict(bench: &Bench, host: &str, keys: &str, expected: Verdict) {
    let keys_of = |name: &str| if name == host { keys.to_owned() } else { deploy_sh_keys(bench, name) };
    let file = write_cluster_file(bench, keys_of);

    let checked = kwscale(&file, &["check", "scale-out", host, "--wait-healthy", "90s"]);

    let text = both_streams(&checked);
    assert!(matches!(checked.code, Some(0 | REFUSED)), "{keys}: {text}");
    let refuses_a_flag = text.contains("refused [host-flags]");
    match expected {
        Verdict::Accepted => assert!(!refuses_a_flag, "{keys}: {text}"),
        Verdict::Refused { shown_as } => {
            let reason = format!("would start with --max-offset={shown_as}, but nodes 1, 2");
            assert!(refuses_a_flag && text.contains(&reason), "{keys}: {text}");
        }
    }

    let facts = both_streams(&kwscale(&file, &["hosts", host, "--format", "json"]).exit(0));
    assert!(!(text + &facts).contains(PASSWORD), "a value of the environment file is shown");
}
