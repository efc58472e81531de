use proptest::prelude::*;

use super::*;
use crate::testing::property;

/// A file with every key that V3.2.1 writes.
pub(crate) const INSTALLERS: &str = "\
version: '3.3'
services:
  kaiwudb-container:
    image: kwdb/kwdb:3.2.1
    container_name: kaiwudb-container
    hostname: kaiwudb-container
    ports:
      - 8081:8080
      - 26258:26257
      - 27257:27257
    deploy:
      resources:
        limits:
          cpus: '1.500'
    ulimits:
      memlock: -1
      nofile: 1048576
    volumes:
      - /etc/kaiwudb/certs:/kaiwudb/certs
      - /data/kw:/kaiwudb/deploy/kaiwudb-container
      - /dev:/dev
    networks:
      - default
    restart: on-failure
    ipc: shareable
    privileged: true
    environment:
      - LD_LIBRARY_PATH=/kaiwudb/lib
    env_file:
      - /etc/kaiwudb/script/kaiwudb_env
    tty: true
    working_dir: /kaiwudb/bin
    command:
      - /bin/bash
      - -c
      - |
        /kaiwudb/bin/kwbase  start $KAIWUDB_START_ARG --certs-dir=/kaiwudb/certs --listen-addr=0.0.0.0:26257 \
--advertise-addr=10.0.0.1:26258 --http-addr=0.0.0.0:8080 --brpc-addr=0.0.0.0:27257 \
--store=/kaiwudb/deploy/kaiwudb-container  --join 10.0.0.1:26258
";

const EMPTY_ENV_FILE: Option<&str> = Some("");

#[test]
fn installers_file_may_be_copied_to_a_new_host() {
    assert_eq!(Compose::parse(INSTALLERS).check_may_be_copied(), Ok(()));
}

/// `INSTALLERS` is the Compose file of KWDB's installer. It mounts /data/kw as the store and
/// /etc/kaiwudb/certs as the certificates, and publishes port 26257 as 26258 and 8080 as 8081.
#[test]
fn paths_and_ports_of_the_container_are_translated_to_those_of_the_machine() {
    let compose = Compose::parse(INSTALLERS);
    assert_eq!(
        compose.mapping().command(&compose.command(&Environment::default(), EMPTY_ENV_FILE)).join(" "),
        "/kaiwudb/bin/kwbase start --certs-dir=/etc/kaiwudb/certs --listen-addr=0.0.0.0:26258 --advertise-addr=10.0.0.1:26258 \
         --http-addr=0.0.0.0:8081 --brpc-addr=0.0.0.0:27257 --store=/data/kw --join=10.0.0.1:26258"
    );
}

/// Returns the word after `kwbase start` in the expanded command of a Compose file.
fn first_flag(text: &str, unit_environment: &str, container_file: Option<&str>) -> String {
    Compose::parse(text).command(&Environment::from_file(unit_environment), container_file)[2].clone()
}

/// The installer's command begins with `kwbase start $KAIWUDB_START_ARG --certs-dir=…`. docker-compose
/// replaces that variable from the environment of the systemd unit that runs it.
#[test]
fn single_dollar_reads_the_units_environment() {
    let container_file = Some(r#"KAIWUDB_START_ARG="--cache=1""#);
    let set_in_unit = "KAIWUDB_START_ARG=--cache=2";
    let unset_in_unit = "";

    assert_eq!(first_flag(INSTALLERS, set_in_unit, container_file), "--cache=2");

    // The container's environment file is no fallback. The variable is empty, so the next flag comes first.
    assert_eq!(first_flag(INSTALLERS, unset_in_unit, container_file), "--certs-dir=/kaiwudb/certs");
}

/// docker-compose leaves `$$NAME` to the container's shell, which has the variables of the container's
/// environment file.
#[test]
fn double_dollar_reads_the_containers_environment() {
    let doubled = INSTALLERS.replace(" $KAIWUDB_START_ARG", " $$KAIWUDB_START_ARG");
    let container_file = Some(r#"KAIWUDB_START_ARG="--cache=1""#);
    let set_in_unit = "KAIWUDB_START_ARG=--cache=2";

    assert_eq!(first_flag(&doubled, set_in_unit, container_file), "--cache=1");
}

#[test]
fn double_dollar_stays_a_variable_if_the_containers_environment_is_unknown() {
    let doubled = INSTALLERS.replace(" $KAIWUDB_START_ARG", " $$KAIWUDB_START_ARG");
    let unset_in_unit = "";
    let unknown_file = None;

    assert_eq!(first_flag(&doubled, unset_in_unit, unknown_file), "$KAIWUDB_START_ARG");
}

fn command_on_machine(text: &str) -> Vec<String> {
    let compose = Compose::parse(text);
    assert_eq!(compose.check_start_is_known(), Ok(()), "{text}");
    compose.mapping().command(&compose.command(&Environment::default(), EMPTY_ENV_FILE))
}

fn edited(old: &str, new: &str) -> String {
    assert!(INSTALLERS.contains(old), "{old}");
    INSTALLERS.replace(old, new)
}

#[test]
fn ordinary_additions_are_understood_and_copied() {
    // Each case replaces `old` with `new` in the installer's file. The start command must stay the same, and
    // the file must remain safe to copy to a new host.
    for (old, new) in [
        (
            "tty: true",
            "logging: {driver: json-file, options: {max-size: 10m, max-file: '3', compress: 'true'}}",
        ),
        ("tty: true", "stop_grace_period: 1m30s\n    mem_limit: 4g"),
        ("cpus: '1.500'", "memory: 4G"),
        ("memlock: -1", "memlock: {soft: -1, hard: -1}"),
        ("/dev:/dev", TIME_ZONE_MOUNT),
        ("- LD_LIBRARY_PATH=/kaiwudb/lib", "TOKEN: secret"),
    ] {
        assert_eq!(command_on_machine(&edited(old, new)), command_on_machine(INSTALLERS));
        assert_eq!(Compose::parse(&edited(old, new)).check_may_be_copied(), Ok(()));
    }
}

/// These edits leave the start command as it is, but forbid copying the file to a new host, where root would
/// run it.
#[test]
fn file_with_unusual_mounts_rights_or_syntax_may_not_be_copied() {
    // Each case edits the installer's file, and names a part of the refusal, with the number of the line.
    for (old, new, part_of_refusal) in [
        ("tty: true", "pid: host", ":31 has the key 'pid'"),
        ("tty: true", "devices: [/dev/sda]", ":31 has the key 'devices'"),
        ("tty: true", "logging: {driver: syslog}", ":31 has an unusual value of logging"),
        ("tty: true", "logging: {options: {env: secret}}", ":31 has an unusual value of logging"),
        ("tty: true", "tty: &a true\n    mem_limit: *a", ":32 has an alias"),
        ("tty: true", "tty: !!bool true", ":31 has a tag"),
        ("tty: true", "privileged: false", ":31 has a key for the second time"),
        ("privileged: true", "privileged: yes", ":26 has an unusual value of privileged"),
        ("/dev:/dev", "/:/host", ":21 has the mount '/:/host'"),
        ("/dev:/dev", "/etc/localtime:/etc/localtime", ":21 has the mount"),
        ("/dev:/dev", "./logs:/kaiwudb/deploy/kaiwudb-container/logs", ":21 has the mount"),
        (
            ":/kaiwudb/certs",
            ":/kaiwudb/certs:ro,z",
            ":19 has a mount that must read /etc/kaiwudb/certs:/kaiwudb/certs:ro,",
        ),
        ("8081:8080", "127.0.0.1:8081:8080/tcp", ":8 has a port that must read 127.0.0.1:8081:8080"),
        ("8081:8080", "10.0.0.1:8081:8080", "whose address the new host lacks"),
        ("8081:8080", "{target: 8080, published: 8081}", ":8 has a port that must read 8081:8080"),
        ("version: '3.3'", "volumes:", ":1 has the key 'volumes'"),
        ("join 10.0.0.1:26258\n", "join 10.0.0.1:26258\n  proxy: {image: x}", ":38 has a second service"),
    ] {
        assert_eq!(command_on_machine(&edited(old, new)), command_on_machine(INSTALLERS));
        let why = Compose::parse(&edited(old, new)).check_may_be_copied().unwrap_err();
        assert!(why.contains(part_of_refusal), "{new}: {why}");
        assert!(!why.contains("secret"), "the value of `logging` must not be quoted: {why}");
    }
}

/// A Compose file is refused if it has something, such as an `entrypoint`, that may start the node
/// differently from what its `command` says. The refusal names the line, as in `:31`.
#[test]
fn file_that_may_start_the_node_differently_is_refused() {
    let too_deep = format!("tty: {}{}", "[".repeat(100), "]".repeat(100));
    let too_long = format!("# {}", "x".repeat(1 << 20));
    // Each case edits the installer's file, and names a part of the refusal. No refusal may quote a secret.
    for (old, new, part_of_refusal) in [
        ("tty: true", "entrypoint: secret", ":31 has the key 'entrypoint'"),
        ("tty: true", "secret text: x", ":31 has the key ''"),
        ("tty: true", "tty: 'secret", "not valid YAML"),
        ("tty: true", "<<: {entrypoint: secret}", ":31 has a merge"),
        ("tty: true", "ports: []", ":31 has a key for the second time"),
        ("tty: true", "# \u{2028}    pid: host", ":31 has an unusual line break"),
        ("tty: true", &too_deep, ":31 has too many levels"),
        ("tty: true", &too_long, "more than 1 MiB"),
        ("version: '3.3'", "a: b\n---", ":3 has a second document"),
        ("version: '3.3'", "include: [other.yml]", ":1 has the key 'include'"),
        ("/data/kw:", "data:", ":20 has the mount"),
        ("/dev:/dev", "/opt:/kaiwudb/bin", ":21 has the mount"),
        ("/dev:/dev", "/old:/kaiwudb/deploy/kaiwudb-container/tsdb", ":21 has the mount"),
        ("26258:26257", "127.0.0.1:26258:26257", ":9 has a loopback address"),
        ("26258:26257", "26257", ":9 has a port"),
        ("  --join", "; secret --join", ":33 has an unusual value of command"),
        ("  --join", "\n        secret", ":33 has an unusual value of command"),
        ("    image: kwdb/kwdb:3.2.1\n", "", "without the installer's image"),
    ] {
        let compose = Compose::parse(&edited(old, new));
        for why in [compose.check_start_is_known().unwrap_err(), compose.check_may_be_copied().unwrap_err()] {
            assert!(why.contains(part_of_refusal), "{part_of_refusal}: {why}");
            assert!(!why.contains("secret"), "{part_of_refusal}: {why}");
        }
    }
}

/// The command uses `$A` 1000 times, and `A` has 10 kB. Expanding it would give 10 MB, above the limit of 2
/// MiB. So the word after `kwbase start` stays `$A`.
#[test]
fn a_command_that_would_expand_beyond_the_limit_keeps_its_variables() {
    // Compose passes `$$` to the shell as `$`.
    let text = edited("$KAIWUDB_START_ARG", &"$$A ".repeat(1000));
    let env_file = format!("A={}", "x".repeat(10_000));

    let command = Compose::parse(&text).command(&Environment::default(), Some(&env_file));

    assert_eq!(command[2], "$A");
}

/// Returns the installer's file with `list` in place of its list of volumes, which ends with `:/dev`.
fn with_volumes_in_line_18(list: &str) -> Compose {
    let (before, rest) = INSTALLERS.split_once("volumes:").unwrap();
    let (_, after) = rest.split_once(":/dev").unwrap();
    Compose::parse(&format!("{before}volumes: {list}{after}"))
}

/// The beginning of "… is spelled in a way that cannot be edited safely".
const LINE_18_CANNOT_BE_EDITED: &str = ":18 is spelled";

#[test]
fn edit_is_refused_if_its_comma_would_split_an_unquoted_list_item() {
    let compose = with_volumes_in_line_18("[/data:/kaiwudb/certs]");
    let yaml_item = compose.mounts().next().unwrap().node;

    let why = compose.edit(yaml_item, |_| "/dev:/dev,/a:/kaiwudb/certs".to_owned()).unwrap_err();

    assert!(why.contains(LINE_18_CANNOT_BE_EDITED), "{why}");
}

/// An edit searches the file for the old value. It cannot find `/data`, which is written `/d\x61ta`.
#[test]
fn edit_of_a_value_with_an_escape_is_refused() {
    let compose = with_volumes_in_line_18(r#"["/d\x61ta:/kaiwudb/certs"]"#);
    let yaml_item = compose.mounts().next().unwrap().node;

    let why = compose.edit(yaml_item, |_| "/dev:/dev,/a:/kaiwudb/certs".to_owned()).unwrap_err();

    assert!(why.contains(LINE_18_CANNOT_BE_EDITED), "{why}");
}

/// A way to write the same YAML.
#[derive(Clone, Debug)]
struct Spelling {
    indent: usize,
    /// The depth from which flow style is used.
    flow_from: usize,
    quote: &'static str,
    /// The header of the command's block, and the end of each of its lines but the last.
    block: (&'static str, &'static str),
}

impl Spelling {
    /// Writes `node` as YAML in this spelling. The start command is the only scalar that contains a space.
    fn write(&self, node: &Node, depth: usize) -> String {
        let new_line = format!("\n{}", " ".repeat(depth * self.indent));
        let quote = self.quote;

        let (children, brackets): (Vec<_>, _) = match node.text() {
            Some(script) if script.contains(' ') && depth > self.flow_from => {
                return format!("'{}'", script.trim());
            }
            Some(script) if script.contains(' ') => {
                let (header, end) = self.block;
                return format!(
                    "{header}{new_line}{}",
                    script.trim().replace(" --", &format!("{end}{new_line}--"))
                );
            }
            Some(text) => return format!("{quote}{text}{quote}"),
            None if node.fields().is_empty() => {
                let dash = if depth < self.flow_from { "- " } else { "" };
                (node.items().iter().map(|item| (dash.to_owned(), item)).collect(), ["[", "]"])
            }
            None => (
                node.fields()
                    .iter()
                    .map(|field| (format!("{quote}{}{quote}: ", field.key), &field.node))
                    .collect(),
                ["{", "}"],
            ),
        };

        let children =
            Vec::from_iter(children.into_iter().map(|(head, child)| head + &self.write(child, depth + 1)));
        if depth < self.flow_from {
            format!("# 注释{new_line}{}", children.join(&new_line))
        } else {
            brackets.join(&children.join(", "))
        }
    }
}

/// Draws the installer's file in other spellings.
pub(crate) fn spellings() -> impl Strategy<Value = String> {
    use prop::sample::select;

    let indent = 1..5_usize;
    let flow_from = 0..8_usize;
    let quote = select(&["", "'", "\""][..]);
    let block = select(&[("|", " \\"), (">-", "")][..]);
    let start = select(&["", "---\n", "\u{feff}", "\u{feff}---\n"][..]);
    let line_end = select(&["\n", "\r\n"][..]);

    ((indent, flow_from, quote, block), start, line_end).prop_map(
        |((indent, flow_from, quote, block), start, line_end)| {
            let root = yaml::parse(INSTALLERS).ok().unwrap();
            let body = Spelling { indent, flow_from, quote, block }.write(&root, 0);
            format!("{start}{body}\n").replace('\n', line_end)
        },
    )
}

proptest! {
    #![proptest_config(property::config(256))]

    /// `text` is the installer's file with another indentation, quoting, YAML style or line ending.
    #[test]
    fn every_spelling_gives_the_same_start_command(text in spellings()) {
        // A script on the host drops the last line feed.
        prop_assert_eq!(command_on_machine(text.trim_end_matches('\n')), command_on_machine(INSTALLERS));
        prop_assert_eq!(Compose::parse(&text).settings(), Compose::parse(INSTALLERS).settings());
    }
}

fn with_extra_mounts_mem_limit_and_logging() -> String {
    let mounts = "
      - /dev:/dev
      - /a:/a
      - /b:/b";
    let keys = "
    mem_limit: 4g
    logging:
      driver: none
    tty: true";

    INSTALLERS.replace("- /dev:/dev", mounts.trim_start()).replace("tty: true", keys.trim_start())
}

/// The installer's file gets two mounts in lines 22 and 23, and `logging:` in line 34. The nested line 35
/// belongs to that setting, and is not named again.
#[test]
fn one_refusal_names_every_unsupported_setting_once() {
    assert_eq!(
        Compose::parse(&with_extra_mounts_mem_limit_and_logging()).check_may_be_copied().unwrap_err(),
        format!(
            "{FILE}:22 has the mount '/a:/a', and line 23 has the mount '/b:/b', and line 34 has an unusual value of logging, \
             which is not copied as root; remove or rewrite each such line until the installation is done"
        )
    );
}

fn differing_settings(text: &str) -> String {
    let original = Compose::parse(INSTALLERS).settings();
    let settings = Compose::parse(text).settings().into_iter();
    let changed = settings.filter(|(key, value)| original.get(key) != Some(value));
    Vec::from_iter(changed.map(|(key, _)| key)).join(" ")
}

/// Each host chooses its own data directory and port.
#[test]
fn another_data_directory_or_port_is_no_difference_in_settings() {
    let of_another_host = INSTALLERS.replace("/data/kw", "/disk").replace("26258", "26300");

    assert_eq!(differing_settings(&of_another_host), "");
}

#[test]
fn added_or_changed_values_are_differences_in_settings() {
    assert_eq!(differing_settings(&with_extra_mounts_mem_limit_and_logging()), "logging mem_limit volumes");

    // Change the restart policy, a variable, and the limit of CPUs below `deploy`.
    let changed =
        INSTALLERS.replace("on-failure", "always").replace("/kaiwudb/lib", "/lib").replace("1.500", "2");
    assert_eq!(differing_settings(&changed), "deploy environment restart");
}
