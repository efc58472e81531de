//! Stops and starts a node through the owner of its process.
//!
//! A service manager must stop the process that it started, or it would restart it at once or at the next
//! boot.
//!
//! A stop is one command on the leaving host, so that nothing can change between the checks and the stop. The
//! script checks that the process is the node's, and asks a remaining member through kwbase if the node is
//! decommissioning and has no replica. Only then does it stop and disable the unit, container or process, and
//! verify that the process has ended. Without a service manager, `kwbase quit` runs after the same questions
//! to a member.
//!
//! The reply is read line by line. A reply without its last line is an error.

use std::fmt;

use crate::host_facts::Setup;
pub use crate::host_facts::{Described, Owner, StartLine};
use crate::hosts::command::{CommandLine, KwbaseHost, Security, quote};
use crate::hosts::probe::{RESTART_CHECK, SEES_ALL, users};
use crate::hosts::reply;
use crate::ports::{PortError, PortErrorKind};
use crate::secret::redact_urls;
use crate::topology::{Address, HostName, NodeId, StartMode};

/// Returns the three arguments that tell the start and stop scripts what manages the node's process, such as
/// `["systemd", "kaiwudb", ""]` or `["container", "kwdb4", "docker"]`.
fn owner_arguments(host: &KwbaseHost) -> [String; 3] {
    match &host.owner {
        Owner::Pid => {
            // A plain process has no name, so it is found by its first store. The third argument is a shell
            // command that identifies that directory.
            let store = host.stores.first().map_or("", |store| store.path.trim_end_matches('/'));
            ["pid".to_owned(), store.to_owned(), users::places(&[], [store])]
        }
        Owner::Quit => ["quit".to_owned(), String::new(), String::new()],
        Owner::Systemd { unit } => ["systemd".to_owned(), unit.clone(), String::new()],
        Owner::Container { engine, name } => ["container".to_owned(), name.clone(), engine.clone()],
    }
}

/// Returns the configured values that the start command of the host's unit or container must match.
pub(crate) fn expected_start_values(host: &KwbaseHost) -> Described {
    // A container's command has paths inside the container. The configuration has those too only if the host
    // has an `exec_prefix`, such as `docker exec`. Otherwise paths are not compared.
    let has_paths = host.owner.has_paths_of_host(!host.exec_prefix.is_empty());
    let stores =
        if has_paths { host.stores.iter().map(|store| store.path.clone()).collect() } else { Vec::new() };

    Described {
        stores,
        ts_stores: if has_paths { host.ts_store.clone() } else { Vec::new() },
        certs_dir: match &host.security {
            Security::Certs { certs_dir } if has_paths => Some(certs_dir.clone()),
            _ => None,
        },
        address: host.rpc_address(),
        listen_addr: host.listen_addr.clone(),
        locality: host.locality.clone().filter(|l| !l.tiers().is_empty()),
    }
}

const COMMON: &str = include_str!("common.sh");
/// Defines the shell function that asks a remaining member whether the node is marked and empty.
const GUARD_SCRIPT: &str = include_str!("guard.sh");
/// Asks a remaining member whether the node is marked and empty, then runs `kwbase quit`.
const QUIT_SCRIPT: &[&str] = &[COMMON, GUARD_SCRIPT, include_str!("quit.sh")];
/// Finds the process, confirms that the node is empty, stops and disables its unit or container, and verifies
/// that the process has ended.
const STOP_SCRIPT: &[&str] = &[COMMON, RESTART_CHECK, GUARD_SCRIPT, include_str!("stop.sh")];
/// Reports the state of the unit or container, or starts it.
const START_SCRIPT: &[&str] = &[COMMON, include_str!("start.sh")];

/// The commands that confirm with a remaining member that a node may be stopped.
#[derive(Clone, Debug)]
pub(crate) struct Guard<'a> {
    pub(crate) node: NodeId,
    pub(crate) address: &'a Address,
    /// `node status ID --decommission --format=csv`, through a remaining member.
    pub(crate) status: CommandLine,
    /// `node decommission ID --wait=none --format=csv`, through the same member. It counts the replicas, but
    /// also marks the node. Without it the script is a trial, which ends after the status.
    pub(crate) count: Option<CommandLine>,
}

impl Guard<'_> {
    /// Returns the arguments with which a script confirms that the node may be stopped: its id, its address,
    /// the command that shows its status, and the command that counts its replicas, or an empty text to skip
    /// that.
    fn arguments(&self) -> [String; 4] {
        [
            self.node.0.to_string(),
            self.address.to_string(),
            // The script passes these to `eval`. `quote::line` makes that reproduce the argv exactly.
            quote::line(self.status.argv()),
            self.count.as_ref().map(|count| quote::line(count.argv())).unwrap_or_default(),
        ]
    }
}

/// Returns the command that runs the script made of `parts`, after the functions that find the processes of a
/// store.
fn script_argv(parts: &[&str], arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    let text = format!("{SEES_ALL}{}{}", users::USERS, parts.concat());
    let fixed = ["sh".to_owned(), "-c".to_owned(), text, "kwdb-scale".to_owned()];
    fixed.into_iter().chain(arguments).collect()
}

/// Returns the command that runs stop.sh, which stops a node through its owner. `guard` has the commands that
/// first confirm that the node is marked and empty, and `drain` drains it. `grace` is the number of seconds
/// that a container or process gets to end by itself.
pub(crate) fn stop_argv(
    host: &KwbaseHost,
    guard: &Guard<'_>,
    drain: &CommandLine,
    grace: u64,
) -> Vec<String> {
    // The script checks that the owner's process holds the lock on these stores. Empty `places` skip that.
    let stores = expected_start_values(host).stores;
    // `Owner::Pid` finds its process by the lock, so the lock need not be checked again.
    let places = if stores.is_empty() || host.owner == Owner::Pid {
        String::new()
    } else {
        users::places(&host.prefix(), stores.iter().map(String::as_str))
    };

    let more = guard.arguments().into_iter().chain([grace.to_string(), places, quote::line(drain.argv())]);
    script_argv(STOP_SCRIPT, owner_arguments(host).into_iter().chain(more))
}

/// Returns the command that runs `quit` after a remaining member has confirmed that the node is empty.
pub(crate) fn quit_argv(guard: &Guard<'_>, quit: &CommandLine) -> Vec<String> {
    // The first argument normally names the kind of owner. Here it is "quit", by which a resumed operation
    // finds this script among the running processes.
    let fixed = ["quit".to_owned(), String::new(), String::new()];
    let more = guard.arguments().into_iter().chain([quote::line(quit.argv())]);
    script_argv(QUIT_SCRIPT, fixed.into_iter().chain(more))
}

/// Returns the command that reports the process of an owner.
pub(crate) fn inspect_argv(host: &KwbaseHost) -> Vec<String> {
    let watch_seconds = "0";
    let more = ["look", watch_seconds].map(str::to_owned);
    script_argv(START_SCRIPT, owner_arguments(host).into_iter().chain(more))
}

/// Returns the command that starts the unit or container, and then watches its process.
pub(crate) fn start_argv(host: &KwbaseHost, watch_seconds: u64) -> Vec<String> {
    let more = ["start".to_owned(), watch_seconds.to_string()];
    script_argv(START_SCRIPT, owner_arguments(host).into_iter().chain(more))
}

/// Returns the command line that prints the last output of a unit or container (`log`), or enables a unit
/// (`enable`).
pub(crate) fn action_argv(host: &KwbaseHost, action: &str) -> Vec<String> {
    script_argv(START_SCRIPT, owner_arguments(host).into_iter().chain([action.to_owned()]))
}

/// Splits a reply into the word and the text of each of our lines.
fn reply_lines(stdout: &str) -> Vec<(&str, &str)> {
    stdout.lines().filter_map(reply::line).map(|(word, text)| (word, text.trim())).collect()
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct StopReport {
    pub(crate) was_down: bool,
    /// The restart policy that a container keeps, because its engine cannot change it. It has no effect at
    /// boot.
    pub(crate) kept: Option<String>,
}

/// Parses the output of [`quit_argv`]. Fails if the guard prevented the stop.
pub(crate) fn read_quit(host: &HostName, stdout: &str) -> Result<(), PortError> {
    // If the guard agrees, the output is that of kwbase alone.
    if reply_lines(stdout).is_empty() { Ok(()) } else { read_stop(host, &"kwbase quit", stdout).map(drop) }
}

/// Parses the reply of the stop script. Each of its lines has a keyword, and perhaps details.
pub(crate) fn read_stop(
    host: &HostName,
    owner: &dyn fmt::Display,
    stdout: &str,
) -> Result<StopReport, PortError> {
    let fail = |kind, what: String| Err(PortError::new(kind, format!("{owner} on {host}: {what}")));

    let mut report = StopReport { was_down: false, kept: None };
    let mut ended = false;
    for (word, rest) in reply_lines(stdout) {
        match word {
            "down" => report.was_down = true,
            // The container's restart policy could not be changed.
            "kept" => report.kept = Some(rest.to_owned()),
            // In the next five cases the script has changed nothing.
            "absent" => {
                return fail(PortErrorKind::NotFound, format!("it does not exist ({rest}); check its name"));
            }
            "unclear" => return fail(PortErrorKind::CommandFailed, format!("nothing was stopped: {rest}")),
            // The state may pass: the owner is starting or stopping, or its process holds no store of the
            // node.
            "passing" => {
                return fail(PortErrorKind::ShuttingDown, format!("nothing was stopped: it is {rest}"));
            }
            // The member that must confirm that the node is empty did not answer.
            "unasked" => return fail(PortErrorKind::Unreachable, format!("nothing was stopped: {rest}")),
            "refused" => return fail(PortErrorKind::Denied, format!("nothing was stopped: {rest}")),
            // The script has tried to stop the node.
            "failed" => return fail(PortErrorKind::CommandFailed, rest.to_owned()),
            // This is the last line of every complete reply.
            "end" => ended = true,
            _ => {}
        }
    }

    if !ended {
        let what = "the output of the stop command was cut off, so it is unknown whether it stopped";
        return fail(PortErrorKind::Other, what.to_owned());
    }
    Ok(report)
}

/// The process of a unit or container, as the start script reports it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct OwnerProcess {
    /// Its process id, or 0 if it has none.
    pub(crate) pid: Option<u32>,
    /// `true` if the unit has no process, and systemd is about to start it again.
    pub(crate) restarts: bool,
}

/// Reads from the output of start.sh the process id of a unit or container, and whether systemd is about to
/// restart it. Fails if it does not exist, if the script has failed, or if the last line, `end`, is missing.
pub(crate) fn read_process(host: &HostName, owner: &Owner, stdout: &str) -> Result<OwnerProcess, PortError> {
    let fail = |kind, what: String| Err(PortError::new(kind, format!("{owner} on {host}: {what}")));

    let mut found = OwnerProcess::default();
    let mut ended = false;
    for (word, rest) in reply_lines(stdout) {
        match word {
            "pid" => found.pid = rest.parse().ok(),
            "restarts" => found.restarts = true,
            "absent" => {
                return fail(PortErrorKind::NotFound, format!("it does not exist ({rest}); check its name"));
            }
            "failed" => return fail(PortErrorKind::CommandFailed, redact_urls(rest)),
            "end" => ended = true,
            _ => {}
        }
    }

    if !ended {
        return fail(PortErrorKind::Other, "its answer was cut off".to_owned());
    }
    Ok(found)
}

/// Refuses a unit or container whose command line would not make the configured node join.
pub(crate) fn check_start_line(
    host: &KwbaseHost,
    mode: &StartMode,
    line: Option<&StartLine>,
    setup: &Setup,
) -> Result<(), PortError> {
    let described = expected_start_values(host);

    // Only the planner knows which members are live, so no address counts as dead here.
    let mut fault = StartLine::fault(line, &described, host.secure(), Some(mode), |_| false);
    if fault.is_none()
        && let Some(line) = line
    {
        fault = line.address_fault(&described, setup);
    }

    match fault {
        None => Ok(()),
        Some((what, cure)) => Err(PortError::new(
            PortErrorKind::Config,
            format!("{} on {} {what}; nothing was started; {cure}", host.owner, host.name),
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::process::{Child, Command, Stdio};

    use super::*;
    use crate::hosts::command::StoreSpec;
    use crate::hosts::probe::launch::Launch;
    use crate::testing::shellcheck;

    fn host() -> HostName {
        HostName::new("n4")
    }

    fn unit() -> Owner {
        Owner::Systemd { unit: "kaiwudb".into() }
    }

    /// Checks that `command` starts the node of `host`. The command of a container is JSON. Any other is that
    /// of a unit whose variables are unknown.
    fn check_command(host: &KwbaseHost, command: &str) -> Result<(), PortError> {
        let launch = if command.starts_with('"') {
            Launch::of_container(command)
        } else {
            let unknown_environment = Err(String::new());
            Launch::of_unit(command, unknown_environment)
        };
        let line = StartLine::from_command(&launch.words);
        check_start_line(host, &StartMode::MultiReplica, line.as_ref(), &Setup::default())
    }

    fn wait_until_locked(file: &Path) {
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(300);
        let is_locked = || std::fs::File::open(file).unwrap().try_lock().is_err();
        while !is_locked() {
            assert!(std::time::Instant::now() < deadline, "nothing has locked {file:?}");
        }
    }

    /// The stand-in for `journalctl` has an old node's line, which it leaves out only if it is asked to.
    #[test]
    fn a_failed_start_quotes_only_its_own_output_without_secrets() {
        const UNIT_THAT_FAILS: &str = r#"
            id() { echo 0; }
            systemctl() { case $3 in MainPID) echo MainPID=0 ;; LoadState) echo LoadState=loaded ;; ActiveState) echo ActiveState=failed ;; esac; }
            journalctl() {
                case $* in *--since=@[0-9]*) ;; *) echo 'joined, nodeID: 4' ;; esac
                printf '%s\n' '[config] env: TOKEN=secret' 'ERROR: cannot reach http://u:secret@host/'
            }
        "#;
        let mut host = KwbaseHost::new("n4", Security::Insecure);
        host.owner = Owner::Systemd { unit: "kwdb-scale-test.service".into() };
        let mut argv = action_argv(&host, "start");
        argv[2].insert_str(0, UNIT_THAT_FAILS);

        let output = Command::new(&argv[0]).args(&argv[1..]).output().unwrap();
        let error = read_process(&host.name, &host.owner, &String::from_utf8(output.stdout).unwrap());

        let error = error.err().unwrap().to_string();
        assert!(
            error.contains("cannot reach") && !error.contains("nodeID") && !error.contains("secret"),
            "{error}"
        );
    }

    const NO_NODE: &str = "0";

    fn find_node_pid(store: &Path) -> String {
        let mut host = KwbaseHost::new("n4", Security::Insecure);
        host.owner = Owner::Pid;
        host.stores = vec![StoreSpec::new(format!("{}/", store.display()))];

        let argv = script_argv(&[COMMON, "pid"], owner_arguments(&host));
        let output = Command::new(&argv[0]).args(&argv[1..]).output().unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    fn spawn_flock_in(dir: &Path, arguments: &[&str]) -> Child {
        Command::new("flock")
            .current_dir(dir)
            .args(arguments)
            .arg("cat")
            .stdin(Stdio::piped())
            .spawn()
            .unwrap()
    }

    /// Ends a process that exits when its standard input is closed.
    fn end(mut child: Child) {
        drop(child.stdin.take());
        child.wait().unwrap();
    }

    #[test]
    fn a_process_is_the_node_only_if_it_locks_the_store_and_has_start_as_its_first_argument() {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().canonicalize().unwrap().join("a b");
        std::fs::create_dir(&store).unwrap();
        std::fs::write(store.join("LOCK"), "").unwrap();

        // With this link, the command `flock start` locks the store, and so looks like a node.
        std::fs::hard_link(store.join("LOCK"), store.join("start")).unwrap();

        // This process names the store on its command line, but does not hold the lock.
        let named = Command::new("sh")
            .args(["-c", "read forever", "kwbase", "start", &format!("--store={}", store.display())])
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        assert_eq!(find_node_pid(&store), NO_NODE);
        end(named);

        let node = spawn_flock_in(&store, &["start"]);
        wait_until_locked(&store.join("LOCK"));
        assert_eq!(find_node_pid(&store), node.id().to_string());
        end(node);

        // This process holds the lock too, but `start` is not its first argument.
        let other_holder = spawn_flock_in(&store, &["-x", "start"]);
        wait_until_locked(&store.join("LOCK"));
        assert_eq!(find_node_pid(&store), NO_NODE);
        end(other_holder);
    }

    #[test]
    fn a_truncated_stop_reply_leaves_the_outcome_unknown() {
        // Each of these lacks `kwdb-scale end`, the last line of a complete reply.
        for text in ["", "kwdb-scale stopped", "noise\n"] {
            let error = read_stop(&host(), &unit(), text).unwrap_err();
            assert!(error.kind().may_have_been_done(), "{text:?}");
        }
    }

    #[test]
    fn a_stop_reply_of_a_node_that_was_running_is_parsed() {
        let text = "kwdb-scale stopped
kwdb-scale end
";
        assert!(!read_stop(&host(), &unit(), text).unwrap().was_down);
    }

    #[test]
    fn a_stop_reply_of_a_node_that_was_down_is_parsed_with_its_restart_policy() {
        // The node was down already, and its container has kept the restart policy `always`.
        let text = "kwdb-scale kept always
kwdb-scale down
kwdb-scale end
";
        let report = read_stop(&host(), &unit(), text).unwrap();
        assert!(report.was_down);
        assert_eq!(report.kept.as_deref(), Some("always"));
    }

    #[test]
    fn a_refused_stop_is_reported_as_having_changed_nothing() {
        // Each line of the stop script has the prefix `kwdb-scale` and a keyword. `end` completes the reply.
        let text = "kwdb-scale refused node 4 holds 7 replicas
kwdb-scale end
";
        let error = read_stop(&host(), &unit(), text).unwrap_err();
        assert!(!error.kind().may_have_been_done());
        assert!(error.to_string().contains("nothing was stopped: node 4 holds 7 replicas"), "{error}");
    }

    fn configured_host() -> KwbaseHost {
        let mut host = KwbaseHost::new("n4", Security::Insecure);
        host.listen_addr = Some("0.0.0.0:26257".into());
        host.advertise_addr = Some("10.0.0.4".into());
        host.owner = unit();
        host.stores = vec![StoreSpec::new("/d/")];
        host.ts_store = vec!["/ts".into()];
        host
    }

    /// The host is configured as an insecure node at 10.0.0.4:26257, with the store /d.
    #[test]
    fn every_spelling_of_the_configured_start_command_is_accepted() {
        // systemd prints a command in braces, and a container engine prints it as JSON.
        for exec in [
            "{ path=/k ; argv[]=/k/kwbase start --insecure --store=/d --join 10.0.0.1:26257 ; ignore_errors=no }",
            "{ path=/k ; argv[]=/k/kwbase start --insecure --listen-addr=0.0.0.0 --advertise-addr=10.0.0.4 -s /d --join=10.0.0.4,[::1]:26258 ; ignore_errors=no }",
            r#""/k/kwbase" ["start","--insecure","--store=path=/d,attrs=ssd","--join=10.0.0.4:26257,10.0.0.1"]"#,
            r#""/bin/sh" ["-c","exec /k/kwbase start --insecure --store /d --join \"10.0.0.1\""]"#,
            "kwbase start --insecure --store=/d/ -j a:1",
        ] {
            check_command(&configured_host(), exec).unwrap_or_else(|e| panic!("{exec}: {e}"));
        }
    }

    #[test]
    fn a_start_command_must_have_the_configured_locality() {
        let mut with_locality = configured_host();
        with_locality.locality = Some("region=a,zone=b".into());
        let check_with_locality = |flags: &str| {
            let command = format!("kwbase start --insecure --store=/d -j a:1 {flags}");
            check_command(&with_locality, &command)
        };

        // An unexpanded variable may contain the flag.
        for flags in ["--locality=region=a,zone=b", "--locality region=a,zone=b", "$MORE", "${MORE}"] {
            check_with_locality(flags).unwrap_or_else(|e| panic!("{flags}: {e}"));
        }

        for (flags, words) in [
            ("", "has no --locality, but the host is configured with region=a,zone=b"),
            (
                "--locality=region=zzz",
                "has --locality=region=zzz, but the host is configured with region=a,zone=b",
            ),
            // A variable does not excuse a wrong flag. The message goes on as in the case above.
            ("$MORE --locality=region=a", "has --locality=region=a,"),
        ] {
            let error = check_with_locality(flags).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }

    #[test]
    fn any_locality_is_accepted_if_none_is_configured() {
        let host = KwbaseHost { locality: None, ..configured_host() };
        check_command(&host, "kwbase start --insecure --store=/d -j a:1 --locality=region=zzz").unwrap();
    }

    /// The host is configured as an insecure node at 10.0.0.4:26257, with the store /d. `-s` is short for
    /// `--store`, and `-j` for `--join`.
    #[test]
    fn a_start_command_that_would_not_join_as_configured_is_refused() {
        for (command, words) in [
            ("", "does not report"),
            ("kwbase start-single-replica --join a:1", "does not run kwbase start"),
            ("kwbase start --insecure --store=/d", "no --join"),
            ("kwbase start --store=/d -j a:1", "without --insecure"),
            ("kwbase start --insecure -j a:1", "has no --store"),
            ("kwbase start --insecure -s /e -j a:1", "has --store=/e"),
            // /ts is configured for time-series data, not as a store.
            ("kwbase start --insecure -s /d -s /ts -j a:1", "has --store=/ts"),
            // A wildcard address names no member.
            ("kwbase start --insecure -s /d -j [::]:26257", "--join=[::]:26257, where no member is alive"),
            (
                "kwbase start --insecure -s /d --listen-addr=10.0.0.9:26257 -j a:1",
                "advertises 10.0.0.9:26257",
            ),
            // The node would join only its own addresses.
            (
                "{ argv[]=/k/kwbase start --insecure -s /d --join 10.0.0.4:26257 --join=0.0.0.0:26257 ; }",
                "--join=10.0.0.4:26257,0.0.0.0:26257",
            ),
        ] {
            let error = check_command(&configured_host(), command).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        for script in [QUIT_SCRIPT, STOP_SCRIPT, START_SCRIPT] {
            shellcheck::lint_command(&script_argv(script, []));
        }
    }
}
