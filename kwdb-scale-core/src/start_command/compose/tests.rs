use super::*;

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

#[test]
fn paths_and_ports_are_those_of_the_machine() {
    let compose = Compose::parse(INSTALLERS);
    assert_eq!(compose.validate(), Ok(()));
    assert_eq!(
        compose.mapping().command(&compose.command(&Environment::default(), Some(""))).join(" "),
        "/kaiwudb/bin/kwbase start --certs-dir=/etc/kaiwudb/certs --listen-addr=0.0.0.0:26258 --advertise-addr=10.0.0.1:26258 \
         --http-addr=0.0.0.0:8081 --brpc-addr=0.0.0.0:27257 --store=/data/kw --join=10.0.0.1:26258"
    );
}

#[test]
fn single_dollar_reads_the_units_environment_and_double_dollar_the_containers() {
    let third = |text: &str, unit: &str, file| {
        Compose::parse(text).command(&Environment::of_file(unit), file)[2].clone()
    };
    let (file, escaped) = (Some("KAIWUDB_START_ARG=\"--cache=1\""), INSTALLERS.replace(" $KAI", " $$KAI"));
    assert_eq!(third(INSTALLERS, "", file), "--certs-dir=/kaiwudb/certs");
    assert_eq!(third(INSTALLERS, "KAIWUDB_START_ARG=--cache=2", file), "--cache=2");
    assert_eq!(third(&escaped, "KAIWUDB_START_ARG=--cache=2", file), "--cache=1");
    assert_eq!(third(&escaped, "", None), "$KAIWUDB_START_ARG");
}

#[test]
fn what_the_installer_does_not_write_is_refused_with_its_line() {
    for (old, new, named) in [
        ("    tty: true", "    pid: host", ":31 has the key 'pid'"),
        ("    tty: true", "    secret text", ":31 has the key ''"),
        ("    tty: true", "    <<: *secret", ":31 has the key ''"),
        ("/dev:/dev", "/:/host", ":21 has the mount '/:/host'"),
        ("/data/kw:", "data:", ":20 has the mount"),
        ("    tty: true", "  proxy:\n    image: x", ":31 has a second service, proxy"),
        ("version: '3.3'", "volumes:", ":1 has the key 'volumes'"),
        ("- 8081:8080", "- 127.0.0.1:8081:8080", ":8 has a value of ports"),
        ("- LD_LIBRARY_PATH=/kaiwudb/lib", "  TOKEN: secret", ":28 has the key 'environment.TOKEN'"),
        ("  --join", "; secret --join", ":37 has a value of command"),
        ("  --join", "\n        secret", ":38 has a value of command"),
        ("privileged: true", "privileged: yes", ":26 has a value of privileged"),
        ("    image: kwdb/kwdb:3.2.1\n", "", "lacks the installer's image"),
    ] {
        let why = Compose::parse(&INSTALLERS.replace(old, new)).validate().unwrap_err();
        assert!(why.contains(named) && !why.contains("secret"), "{new}: {why}");
    }
}

/// Returns the installer's file with two more mounts and two more keys.
fn extended() -> String {
    INSTALLERS
        .replace("- /dev:/dev", "- /dev:/dev\n      - /a:/a\n      - /b:/b")
        .replace("    tty: true", "    mem_limit: 4g\n    logging:\n      driver: none\n    tty: true")
}

#[test]
fn one_refusal_names_every_unsupported_line_without_its_children() {
    assert_eq!(
        Compose::parse(&extended()).validate().unwrap_err(),
        format!(
            "{FILE}:22 has the mount '/a:/a', and line 23 has the mount '/b:/b', and line 33 has the key 'mem_limit', and line 34 has \
             the key 'logging', which KWDB's installer does not write"
        )
    );
}

#[test]
fn settings_differ_in_everything_but_the_hosts_own_values() {
    let ours = Compose::parse(INSTALLERS).settings();
    let differing = |text: &str| {
        let theirs = Compose::parse(text).settings().into_iter();
        Vec::from_iter(theirs.filter(|(key, value)| ours.get(key) != Some(value)).map(|(key, _)| key))
            .join(" ")
    };
    assert_eq!(differing(&INSTALLERS.replace("/data/kw", "/disk").replace("26258", "26300")), "");
    assert_eq!(differing(&extended()), "logging mem_limit volumes");
    let other =
        INSTALLERS.replace("on-failure", "always").replace("/kaiwudb/lib", "/lib").replace("1.500", "2");
    assert_eq!(differing(&other), "deploy.resources.limits.cpus environment restart");
}
