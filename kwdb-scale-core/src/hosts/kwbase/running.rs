//! Asks a host in one round trip if its node runs. The evidence is the lock of the store, the kernel's table
//! of listeners, the command lines of processes, and the owner if there is one.

use super::inspect::addresses_in_use;
use crate::host_facts::{Listener, Signs};
use crate::hosts::command::KwbaseHost;
use crate::hosts::owner::{self, Owner};
use crate::hosts::probe::items::Facts;
use crate::hosts::probe::network::{addresses, listener, resolved_ips};
use crate::hosts::probe::processes::{PROCESSES, command_lines};
use crate::hosts::probe::{ADDRESSES, LISTENERS, MayRoot, NON_EMPTY_CHECK, SEES_ALL, sh, users};
use crate::hosts::reply::Reply;
use crate::ports::{PortError, PortErrorKind, StopNode};
use crate::start_command::Arguments;
use crate::topology::Address;

/// Arguments: the [places](users::places) of the node's directories, its DNS name (may be empty), its first
/// store, and the command line that asks the owner, if any; its answer is item `O`.
const SCRIPT: &str = include_str!("running.sh");

/// Returns the command that checks if the host's node runs. It runs on the machine itself, which also sees
/// the processes of its containers.
pub(super) fn check_argv(host: &KwbaseHost, may_root: MayRoot) -> Vec<String> {
    let mut argv: Vec<String> = sh(&[
        may_root.assignment(),
        ADDRESSES,
        NON_EMPTY_CHECK,
        LISTENERS,
        SEES_ALL,
        PROCESSES,
        users::USERS,
        SCRIPT,
    ])
    .into();

    // The script looks for locks on these directories.
    let directories = if node_sees_configured_paths(host) { host.data_directories() } else { Vec::new() };
    argv.push(users::places(&host.prefix(), directories));
    // The DNS name and the first store show whether the right machine has answered.
    argv.push(host.rpc_address().and_then(|address| address.dns_name()).unwrap_or_default());
    argv.push(host.stores.first().map(|store| store.path.clone()).unwrap_or_default());
    // The remaining arguments are the command that asks the node's owner for its pid.
    if !host.owner.is_quit() {
        argv.extend(owner::inspect_argv(host));
    }
    argv
}

/// Decides from the output of the command of `check_argv` whether `node` runs on `host`. One sign proves that
/// it does: its process, the lock on its store, or its listening socket. Returns `Some(false)` only if no
/// sign can have been missed, and otherwise `None`.
///
/// Hidden processes are an error, because the caller's fallback, a refused connection, would prove nothing.
pub(super) fn read_is_running(
    host: &KwbaseHost,
    node: &StopNode,
    stdout: &str,
) -> Result<Option<bool>, PortError> {
    const END_OF_REPLY: &str = "E";
    const LOCK_HOLDER: char = 'H';
    const SOCKETS_ARE_READABLE: &str = "T";
    const PROCESSES_ARE_HIDDEN: &str = "Kproc-looked hidden";

    let reply = Reply::read(stdout);
    if !reply.has(END_OF_REPLY) {
        let text = format!("host {}: the check for a running node was cut off", host.name);
        return Err(PortError::new(PortErrorKind::Malformed, text));
    }

    // The processes of another machine say nothing about this node.
    if !read_signs(host, &reply).allow(&node.address) {
        return Ok(None);
    }

    // The lock on the store identifies the node, however its path is spelled. If the store is unreadable,
    // identify the node by its command line.
    let owner_runs = owner_has_process(host, &reply);
    let node_holds_lock = reply.all(LOCK_HOLDER).any(|holder| holder.starts_with("node "));
    if owner_runs == Some(true)
        || node_holds_lock
        || command_lines(reply.items()).values().any(|words| is_command_of_node(host, node, words))
    {
        return Ok(Some(true));
    }

    // The machine's table of sockets does not cover a container that has its own network.
    let same_network = host.exec_prefix.is_empty() && !matches!(host.owner, Owner::Container { .. });
    if same_network && has_listener_at_node_address(host, &reply) {
        return Ok(Some(true));
    }

    // Nothing shows a running node. That proves a stop only if no evidence is missing.
    let owner_is_down = owner_runs == Some(false);
    if !owner_is_down && reply.has(PROCESSES_ARE_HIDDEN) {
        let text = format!(
            "host {}: cannot determine whether its node is running, because /proc hides the processes of \
             other users; let commands run as root there (sudo)",
            host.name
        );
        return Err(PortError::new(PortErrorKind::Unsupported, text));
    }

    let saw_listeners = same_network && reply.has(SOCKETS_ARE_READABLE);
    // A node that is stopped with `kwbase quit` has no owner that could confirm it.
    let is_stopped = saw_listeners && (host.owner.is_quit() || owner_is_down);
    Ok(if is_stopped { Some(false) } else { None })
}

/// Collects the addresses that show whether `reply` came from the right machine: those of its network
/// interfaces, and those that its store and its running nodes advertise. The store's is the item
/// `B<address>`, or just `B` if the store may have data but its address cannot be read.
fn read_signs(host: &KwbaseHost, reply: &Reply<'_>) -> Signs {
    let facts = Facts::from_items(reply.items());
    let commands = command_lines(reply.items());
    let of_processes = commands.values().filter_map(|words| Arguments::parse(words).address());

    Signs {
        advertised: reply.all('B').map(Address::new).chain(of_processes).collect(),
        // `has` compares whole items, so this finds only a `B` without an address.
        has_unknown_store: reply.has("B"),
        networks: addresses(&facts, "the host did not report them"),
        resolved: resolved_ips(&facts),
        binds: host.bound_ip_addresses(),
    }
}

/// Returns whether the node's owner, such as its unit, reports a running process. Its answer is the item `O`
/// of `reply`. Returns `None` if it was not asked or did not answer.
fn owner_has_process(host: &KwbaseHost, reply: &Reply<'_>) -> Option<bool> {
    match owner::read_process(&host.name, &host.owner, reply.first('O')?) {
        Ok(process) => process.pid.map(|pid| pid != 0),
        // There is no such unit or container.
        Err(e) if e.kind() == PortErrorKind::NotFound => Some(false),
        Err(_) => None,
    }
}

fn has_listener_at_node_address(host: &KwbaseHost, reply: &Reply<'_>) -> bool {
    let listeners: Vec<Listener> = reply.all('L').filter_map(listener).collect();
    // The first is the RPC address.
    let node_address = host.listening_addresses().into_iter().take(1).collect();
    !addresses_in_use(node_address, &listeners).is_empty()
}

fn node_sees_configured_paths(host: &KwbaseHost) -> bool {
    host.owner.has_paths_of_host(!host.exec_prefix.is_empty())
}

/// Returns `true` if a command line is that of the host's node: it names one of its stores, which only one
/// process can use.
fn is_command_of_node(host: &KwbaseHost, node: &StopNode, words: &[&str]) -> bool {
    if !node_sees_configured_paths(host) {
        return false;
    }

    let arguments = Arguments::parse(words);
    // Two containers may use the same path for different stores, so the address must match too.
    let address = arguments.address().filter(|address| !address.ip().is_some_and(|ip| ip.is_unspecified()));
    let has_prefix = !host.exec_prefix.is_empty();
    let is_other_container = has_prefix && address.is_some_and(|address| address != node.address);
    host.has_store_of(&arguments) && !is_other_container
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::kwbase::{Security, StoreSpec};
    use crate::ports::Gateway;
    use crate::testing::shellcheck;
    use crate::topology::{Address, NodeId};

    fn host() -> KwbaseHost {
        let mut host = KwbaseHost::new("n5", Security::Insecure);
        host.listen_addr = Some("10.0.0.5:26257".into());
        host.stores = vec![StoreSpec::new("/d/5")];
        host
    }

    fn is_running(host: &KwbaseHost, items: &[&str]) -> Option<bool> {
        try_is_running(host, items).unwrap()
    }

    /// Parses a reply of `items` for node 5. Also asserts that the same reply is an error without its last
    /// item.
    fn try_is_running(host: &KwbaseHost, items: &[&str]) -> Result<Option<bool>, PortError> {
        let address: Address = "10.0.0.5:26257".into();
        let via = Gateway { node: NodeId(1), address: "n1:1".into(), sql_address: "n1:1".into(), host: None };
        let deadline = std::time::Duration::ZERO;
        let node = StopNode { node: NodeId(5), address, host: Some("n5".into()), via, deadline };
        let text: String = items.iter().chain(&["E"]).map(|item| format!("{item}\0")).collect();
        assert!(
            read_is_running(host, &node, text.strip_suffix("E\0").unwrap()).is_err(),
            "an answer without its end"
        );
        read_is_running(host, &node, &text)
    }

    /// The item which says that the host has a table of listening sockets. Each socket is a further item.
    const SOCKETS_READABLE: &str = "T";
    /// The item of a process with the node's store. It has one argument a line.
    const NODE_PROCESS: &str = "Knodes ==> /proc/17/cmdline <==
/k/kwbase
start
--store
path=/d/5/";
    /// The item of a socket that listens at 10.0.0.5:26257, in the hexadecimal form of /proc/net/tcp.
    const NODE_SOCKET: &str = "L0500000A:6691";
    /// The main pid of a unit that does not run.
    const NO_PID: u32 = 0;

    /// Returns the item (`O`) with systemd's answer about the unit.
    fn unit_with_pid(pid: u32) -> String {
        format!(
            "Okwdb-scale pid {pid}
kwdb-scale command x
kwdb-scale end"
        )
    }

    #[test]
    fn a_node_without_a_process_counts_as_stopped_only_if_the_sockets_are_readable() {
        assert_eq!(is_running(&host(), &[]), None);
        assert_eq!(is_running(&host(), &[SOCKETS_READABLE]), Some(false));
    }

    #[test]
    fn a_process_counts_as_the_node_only_if_it_has_its_store() {
        let process_with_other_store = NODE_PROCESS.replace("/d/5/", "/d/6");

        assert_eq!(is_running(&host(), &[NODE_PROCESS]), Some(true));
        assert_eq!(is_running(&host(), &[&process_with_other_store, SOCKETS_READABLE]), Some(false));
    }

    /// The node is at 10.0.0.5:26257. Sockets are in the hexadecimal form of /proc/net/tcp.
    #[test]
    fn a_socket_counts_as_the_node_only_if_it_has_its_address_and_port() {
        let other_address = "L0600000A:6691"; // 10.0.0.6:26257
        let other_port = "L0500000A:1F90"; // 10.0.0.5:8080
        assert_eq!(is_running(&host(), &[SOCKETS_READABLE, NODE_SOCKET]), Some(true));
        assert_eq!(is_running(&host(), &[SOCKETS_READABLE, other_address, other_port]), Some(false));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_script_lists_the_command_line_of_any_node_on_the_machine() {
        use std::process::{Command, Stdio};

        let dir = tempfile::tempdir().unwrap();
        let store = format!("--store={}", dir.path().display());
        // A shell that runs a file called `start` looks like a node.
        std::fs::write(dir.path().join("start"), "read -r line\n").unwrap();
        let mut node = Command::new("sh");
        let mut child =
            node.args(["start", &store]).current_dir(dir.path()).stdin(Stdio::piped()).spawn().unwrap();

        let argv = check_argv(&host(), MayRoot::Ask);
        let output = Command::new(&argv[0]).args(&argv[1..]).output().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();

        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let items: Vec<&str> = text.split('\0').collect();
        assert_eq!(command_lines(&items)[&child.id()], ["sh", "start", &store], "{text}");
        assert!(output.stderr.is_empty(), "{output:?}");
    }

    /// The item which says that /proc hides the processes of other users.
    const PROCESSES_HIDDEN: &str = "Kproc-looked hidden";

    #[test]
    fn hidden_processes_are_an_error_without_other_evidence() {
        let in_container =
            KwbaseHost { exec_prefix: vec!["docker".into(), "exec".into(), "c5".into()], ..host() };
        let with_unit = KwbaseHost { owner: Owner::Systemd { unit: "kaiwudb".into() }, ..host() };

        for host in [host(), in_container, with_unit] {
            let error = try_is_running(&host, &[SOCKETS_READABLE, PROCESSES_HIDDEN]).unwrap_err();
            assert!(error.to_string().contains("(sudo)"), "the error must advise sudo: {error}");
        }
    }

    #[test]
    fn a_nodes_process_or_socket_proves_that_it_runs_even_if_other_processes_are_hidden() {
        for evidence in [NODE_PROCESS, NODE_SOCKET] {
            assert_eq!(is_running(&host(), &[SOCKETS_READABLE, PROCESSES_HIDDEN, evidence]), Some(true));
        }
    }

    #[test]
    fn a_unit_without_a_pid_proves_a_stop_even_if_processes_are_hidden() {
        let host = KwbaseHost { owner: Owner::Systemd { unit: "kaiwudb".into() }, ..host() };
        assert_eq!(
            is_running(&host, &[SOCKETS_READABLE, PROCESSES_HIDDEN, &unit_with_pid(NO_PID)]),
            Some(false)
        );
    }

    const NO_SUCH_UNIT: &str = "Okwdb-scale absent x
kwdb-scale end";
    const NO_ANSWER_FROM_SYSTEMD: &str = "O";

    #[test]
    fn the_pid_of_the_unit_shows_if_the_node_runs() {
        let mut host = host();
        host.owner = Owner::Systemd { unit: "kaiwudb".into() };

        // No reply here has a listening socket.
        assert_eq!(is_running(&host, &[SOCKETS_READABLE, &unit_with_pid(17)]), Some(true));
        assert_eq!(is_running(&host, &[SOCKETS_READABLE, &unit_with_pid(NO_PID)]), Some(false));
        assert_eq!(is_running(&host, &[SOCKETS_READABLE, NO_SUCH_UNIT]), Some(false));
        assert_eq!(is_running(&host, &[SOCKETS_READABLE, NO_ANSWER_FROM_SYSTEMD]), None);
    }

    /// Two containers may use the same path for different stores. The node is at 10.0.0.5:26257.
    /// `NODE_PROCESS` has the path of its store, and no address.
    #[test]
    fn in_a_container_a_process_with_the_nodes_store_counts_unless_it_has_another_address() {
        let mut host = host();
        host.exec_prefix = vec!["docker".into(), "exec".into(), "c5".into()];
        assert_eq!(is_running(&host, &[NODE_PROCESS]), Some(true));

        let runs_with_flag =
            |flag: &str| is_running(&host, &[&format!("{NODE_PROCESS}\n{flag}"), SOCKETS_READABLE]);
        assert_eq!(runs_with_flag("--advertise-addr=10.0.0.5"), Some(true));
        assert_eq!(runs_with_flag("--listen-addr=0.0.0.0:26257"), Some(true));

        // This is another container's node. Ours may still run, as the machine does not list its sockets.
        assert_eq!(runs_with_flag("--advertise-addr=10.0.0.6:26257"), None, "inconclusive");
    }

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        shellcheck::lint_command(&check_argv(&host(), MayRoot::Ask));
    }
}
