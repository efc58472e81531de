//! Checks the `docker-compose.yml` of a container installation.
//!
//! Source: `create_compose` of `kaiwudb_install.sh`, V2.2.2 to V3.2.1.

use super::CERTS_DIR;
use crate::fact::Fact;
use crate::host_facts::{Described, StartLine, same_path};
use crate::hosts::command::{KwbaseHost, PROGRAM_IN_CONTAINER};
use crate::hosts::owner;
use crate::hosts::probe::installed::Mode;
pub(super) use crate::start_command::compose::CERTS;
use crate::start_command::compose::{Compose, STORE};
use crate::start_command::{Arguments, Environment, SharedFlags, split};
use crate::topology::Address;

/// The node's address inside its container. `deploy.sh` uses it, and so does this module.
pub(super) const ADDRESS: &str = "127.0.0.1:26257";

const REINSTALL_CURE: &str = "correct it, or install again";

/// Checks the Docker Compose file `text`, to whose kwbase line `deploy.sh` will append `--join`. Returns the
/// reason and the cure if the file would then not start the node that `kwbase` configures.
pub(super) fn file_fault(text: &str, mode: &Mode, kwbase: &KwbaseHost) -> Option<(String, &'static str)> {
    // The script edits the file line by line.
    let starts: Vec<&str> = text.lines().filter(|line| line.contains(PROGRAM_IN_CONTAINER)).collect();
    let [start] = starts[..] else {
        let what = format!(
            "has {} lines with {PROGRAM_IN_CONTAINER}, and the script adds its --join to each",
            starts.len()
        );
        return Some((what, "write the command line on one line, and the program nowhere else"));
    };
    if text.contains('\r') {
        return Some((
            "has CRLF line ends, after which the script would put its --join".to_owned(),
            "save it with LF",
        ));
    }
    if start.trim_end().ends_with(['\\', '"', '\'', ']']) {
        let what = "has more text after the kwbase line, to which the script appends its --join".to_owned();
        return Some((what, "write the command line on one line, without quotes around it"));
    }

    let file = Compose::parse(text);
    let words = expand_start_line(&file, None);
    let Some(line) = StartLine::from_command(&words) else {
        return Some(("has no command that can be read".to_owned(), REINSTALL_CURE));
    };
    if line.start_mode.as_ref() != Some(&mode.start_mode) {
        return Some((format!("does not run kwbase {}, as MODE says", mode.start_mode), REINSTALL_CURE));
    }

    // The command names the store and the certificates by their paths in the container.
    let described = owner::expected_start_values(kwbase);
    let expected_in_container = Described {
        stores: vec![STORE.to_owned()],
        certs_dir: kwbase.secure().then(|| CERTS.to_owned()),
        ..described
    };
    if let Some(fault) = line.differs(&expected_in_container, kwbase.secure(), None) {
        return Some(fault);
    }

    mount_fault(&file, mode, kwbase).or_else(|| port_fault(&file, mode, &words))
}

/// Returns the reason and the cure if the store or the certificates are not mounted from the installation.
fn mount_fault(file: &Compose, mode: &Mode, kwbase: &KwbaseHost) -> Option<(String, &'static str)> {
    let root = &mode.data_root;
    let store = host_side(file, STORE);
    if !store.is_some_and(|from| same_path(from, root)) {
        let from = store.unwrap_or("nothing");
        return Some((
            format!("mounts {from} as its store, and the installation has {root}"),
            REINSTALL_CURE,
        ));
    }

    if kwbase.secure() && !host_side(file, CERTS).is_some_and(|from| from.ends_with(CERTS_DIR)) {
        let what = format!("does not mount {CERTS_DIR}, where the certificates are made, at {CERTS}");
        return Some((what, REINSTALL_CURE));
    }
    None
}

/// Returns the reason and the cure if a port of the node is not published where other nodes expect it.
fn port_fault(file: &Compose, mode: &Mode, words: &[String]) -> Option<(String, &'static str)> {
    let arguments = Arguments::parse(words);
    let port_of = |flag| arguments.get(flag).and_then(|address| Address::new(address).port());

    // `ADDRESS` is the node's address inside its container.
    let container_port = Address::new(ADDRESS).port();
    let host_port = container_port.and_then(|port| published_port(file, port));
    if port_of("listen-addr") != container_port || host_port != Some(mode.port) {
        let what = format!(
            "does not publish port {} of a node that listens at {} in the container",
            mode.port,
            container_port.unwrap_or_default()
        );
        return Some((what, REINSTALL_CURE));
    }

    // The node advertises the brpc port that it has in the container.
    if let Some(brpc) = port_of("brpc-addr")
        && published_port(file, brpc) != Some(brpc)
    {
        let what = format!("does not publish port {brpc} for brpc, where the other nodes expect it");
        return Some((what, "publish the port of --brpc-addr under its own number"));
    }
    None
}

/// Returns the shared flags of the node. `environment` is the text of the container's environment file.
pub(super) fn shared_flags(text: &str, environment: Option<&str>) -> Fact<SharedFlags> {
    let file = Compose::parse(text);
    match file.check_start_is_known() {
        Ok(()) => SharedFlags::parse(&expand_start_line(&file, environment)),
        Err(why) => Fact::Unknown(why),
    }
}

/// Returns the words that the container's shell makes of the line that starts kwbase.
///
/// docker-compose replaces `$KAIWUDB_START_ARG` from its own environment, in which the installer does not set
/// it. Only `$$KAIWUDB_START_ARG` reaches the shell, which has the variable from the environment file. Other
/// variables stay unexpanded.
fn expand_start_line(file: &Compose, environment: Option<&str>) -> Vec<String> {
    let value = environment.map(|text| Environment::from_file(text).get("KAIWUDB_START_ARG").to_owned());
    let expand = |word: String| match (word.as_str(), &value) {
        ("$KAIWUDB_START_ARG" | "${KAIWUDB_START_ARG}", _) => Vec::new(),
        ("$$KAIWUDB_START_ARG" | "$${KAIWUDB_START_ARG}", Some(value)) => split(value),
        _ => vec![word],
    };
    file.written_command().into_iter().flat_map(expand).collect()
}

/// Returns the path of the machine that appears as `inside` in the container.
fn host_side<'a>(file: &'a Compose, inside: &str) -> Option<&'a str> {
    file.mounts().find(|mount| mount.inside == inside).map(|mount| mount.outside)
}

fn published_port(file: &Compose, inside: u16) -> Option<u16> {
    file.ports().find(|port| port.inside == inside).map(|port| port.outside)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::command::Security;
    use crate::hosts::probe::installed;

    /// The compose file that the installer of V3.2.1 writes.
    const FILE: &str = "\
version: '3.3'
services:
  kaiwudb-container:
    image: kwdb/kwdb:3.2.1
    container_name: kaiwudb-container
    hostname: kaiwudb-container
    ports:
      - 8080:8080
      - 26258:26257
      - 27257:27257
    volumes:
      - /etc/kaiwudb/certs:/kaiwudb/certs
      - /data/kw:/kaiwudb/deploy/kaiwudb-container
      - /dev:/dev
    restart: on-failure
    environment:
      - LD_LIBRARY_PATH=/kaiwudb/lib
    env_file:
      - /etc/kaiwudb/script/kaiwudb_env
    working_dir: /kaiwudb/bin
    command: 
      - /bin/bash
      - -c
      - |
        /kaiwudb/bin/kwbase  start $KAIWUDB_START_ARG --certs-dir=/kaiwudb/certs --listen-addr=0.0.0.0:26257 \
--advertise-addr=10.0.0.4:26258 --http-addr=0.0.0.0:8080 --brpc-addr=0.0.0.0:27257 \
--store=/kaiwudb/deploy/kaiwudb-container  --join 10.0.0.4:26258
";

    /// Returns [`FILE`] with other words in place of the variable after `kwbase start`.
    fn file_with_start_argument(words: &str) -> String {
        FILE.replace("$KAIWUDB_START_ARG", words)
    }

    const ENVIRONMENT_WITH_1S_OFFSET: Option<&str> = Some(r#"KAIWUDB_START_ARG="--max-offset=1s""#);

    fn max_offset_millis(compose_file: &str, environment: Option<&str>) -> Option<i128> {
        shared_flags(compose_file, environment).known().map(|flags| flags.max_offset.as_millis())
    }

    /// docker-compose expands `$NAME` itself, here to nothing. It passes only `$$NAME` on to the container.
    #[test]
    fn start_flags_come_from_the_environment_file_only_if_the_dollar_is_doubled() {
        let single = file_with_start_argument("$KAIWUDB_START_ARG");
        let default_of_kwdb = 500;
        assert_eq!(max_offset_millis(&single, ENVIRONMENT_WITH_1S_OFFSET), Some(default_of_kwdb));

        let doubled = file_with_start_argument("$$KAIWUDB_START_ARG");
        assert_eq!(max_offset_millis(&doubled, ENVIRONMENT_WITH_1S_OFFSET), Some(1000));
    }

    #[test]
    fn start_flags_are_unknown_if_the_value_of_a_variable_is_unknown() {
        let needs_environment_file = file_with_start_argument("$$KAIWUDB_START_ARG");
        let no_environment_file = None;
        assert_eq!(max_offset_millis(&needs_environment_file, no_environment_file), None);

        let with_unknown_variable = file_with_start_argument("$OTHER_START_ARG");
        assert_eq!(max_offset_millis(&with_unknown_variable, ENVIRONMENT_WITH_1S_OFFSET), None);
    }

    #[test]
    fn a_start_flag_in_the_command_itself_is_read() {
        let file = FILE.replace("  --join", " --max-offset 2s --join");
        assert_eq!(max_offset_millis(&file, ENVIRONMENT_WITH_1S_OFFSET), Some(2000));
    }

    /// Returns the installer's MODE file and the host's configuration that agree with [`FILE`].
    fn matching_mode_and_host() -> (installed::Mode, KwbaseHost) {
        let mode = "container
multi-replication
kwdb/kwdb:3.2.1
/data/kw
26258
8080
kaiwudb
tls
false
10.0.0.4";
        let mode = installed::mode(mode).unwrap();
        let mut host = KwbaseHost::new("n4", Security::Certs { certs_dir: CERTS.into() });
        host.advertise_addr = Some("10.0.0.4:26258".into());
        (mode, host)
    }

    /// `FILE` is the installer's compose file for a secure node at 10.0.0.4:26258. It mounts /data/kw as the
    /// store, and publishes the container's port 26257 as 26258, and 27257 for brpc. Its last line runs
    /// kwbase, and ends with `--join 10.0.0.4:26258`.
    #[test]
    fn a_compose_file_that_differs_from_the_configuration_is_a_fault() {
        // The installer's MODE file and the host's configuration both agree with `FILE`.
        let (mode, host) = matching_mode_and_host();
        let fault_of = |text: &str| file_fault(text, &mode, &host);
        assert_eq!(fault_of(FILE), None);

        // `deploy.sh` adds its `--join` to every line that names kwbase, so there must be exactly one.
        let no_kwbase_line = "has 0 lines with";
        let two_kwbase_lines = "has 2 lines with";
        let wrong_start_mode = "does not run kwbase start, as";

        // Each case edits the file, and names a part of the fault.
        for (from, to, words) in [
            ("/kaiwudb/bin/kwbase  start", "/bin/true", no_kwbase_line),
            ("version:", "# /kaiwudb/bin/kwbase\nversion:", two_kwbase_lines),
            ("--join 10.0.0.4:26258", "\\", "has more text after the kwbase line"),
            ("kwbase  start ", "kwbase start-single-replica ", wrong_start_mode),
            ("--certs-dir=/kaiwudb/certs", "--insecure", "with --insecure"),
            ("--store=/kaiwudb/deploy/kaiwudb-container", "--store=/other", "has --store=/other"),
            ("--advertise-addr=10.0.0.4", "--advertise-addr=10.0.0.5", "advertises 10.0.0.5:26258"),
            (
                "/data/kw:",
                "/data/other:",
                "mounts /data/other as its store, and the installation has /data/kw",
            ),
            ("- /data/kw", "# /data/kw", "mounts nothing as its store"),
            ("- /etc/kaiwudb/certs:", "- /certs:", "does not mount /etc/kaiwudb/certs"),
            ("- 26258:", "- 26257:", "does not publish port 26258"),
            ("--listen-addr=0.0.0.0:26257", "--listen-addr=:26258", "does not publish port 26258"),
            ("- 27257:", "- 27258:", "does not publish port 27257 for brpc"),
        ] {
            assert!(FILE.contains(from), "{from}");
            let (fault, _) = fault_of(&FILE.replacen(from, to, 1)).unwrap_or_default();
            assert!(fault.contains(words), "{words}: {fault}");
        }
    }

    #[test]
    fn a_missing_locality_is_a_fault_unless_a_variable_may_contain_it() {
        let (mode, mut host) = matching_mode_and_host();
        host.locality = Some("region=a".into());

        // The file has no `--locality`, and docker-compose expands this variable to nothing.
        let single = file_with_start_argument("$KAIWUDB_START_ARG");
        let (fault, _) = file_fault(&single, &mode, &host).unwrap();
        assert!(fault.contains("has no --locality"), "{fault}");

        // With `$$`, the variable reaches the container.
        let doubled = file_with_start_argument("$$KAIWUDB_START_ARG");
        assert_eq!(file_fault(&doubled, &mode, &host), None);
    }
}
