//! Classifies a failed kwbase command by its output.
//!
//! kwbase exits only with 0 or 1, so the error kind depends on the text. The output is kept as the error's
//! source.
//!
//! Sources: `cli/error.go`, `server/admin.go` and `server/server.go` of V2.0.4 to V3.2.1, and real output of
//! V3.2.1.

use super::output::{self, Diagnostics};
use crate::ports::{CommandEnd, CommandOutput, PortError, PortErrorKind};
use crate::topology::HostName;

/// Maps phrases in the output of a failed command to an error.
struct Rule {
    /// The rule matches if the lower-case output contains any of these.
    phrases: &'static [&'static str],
    kind: PortErrorKind,
    explanation: &'static str,
}

const fn rule(phrases: &'static [&'static str], kind: PortErrorKind, explanation: &'static str) -> Rule {
    Rule { phrases, kind, explanation }
}

/// The first rule that matches applies. Root causes come before the generic messages that kwbase wraps them
/// in.
const RULES: &[Rule] = &[
    rule(
        &[
            "inappropriate ioctl for device",
            "enter password:",
            "problem with client cert",
            "no password supplied",
        ],
        PortErrorKind::Authentication,
        "no usable client certificate of root in --certs-dir (kwbase asked for a password instead): put \
         client.root.crt and client.root.key there",
    ),
    rule(
        &["cannot load certificates"],
        PortErrorKind::Config,
        "the certificates cannot be loaded: check certs_dir, or configure the cluster as insecure",
    ),
    rule(
        &[
            "cannot establish secure connection to insecure server",
            "does not look like a tls handshake",
            "ssl is not enabled on the server",
        ],
        PortErrorKind::Tls,
        "certificates were used on an insecure cluster: set its security to insecure",
    ),
    rule(
        &["x509:", "ssl authentication error", "authentication handshake failed", "tls: "],
        PortErrorKind::Tls,
        "TLS failed: the certificate's CA or name does not match the cluster",
    ),
    rule(
        &["ssl connection required"],
        PortErrorKind::Tls,
        "the cluster is secure and the client was insecure: configure certs_dir",
    ),
    rule(
        &["password authentication failed"],
        PortErrorKind::Authentication,
        "root was not accepted (a secure cluster also answers an insecure client this way): \
         check certs_dir",
    ),
    rule(
        &["node not in the liveness table"],
        PortErrorKind::UnknownNode,
        "a node id is not in the liveness table; the ids before it may still have been marked: check the \
         cluster's status",
    ),
    rule(
        &["in mpp mode"],
        PortErrorKind::SingleReplica,
        "the cluster runs in single-replica mode, in which nodes cannot be decommissioned",
    ),
    rule(
        &["cluster has node upgrading"],
        PortErrorKind::Upgrading,
        "a node is being upgraded: wait until it is done or, if it has died, until \
         server.time_until_store_dead has passed",
    ),
    rule(
        &["enterprise license"],
        PortErrorKind::Licence,
        "this release scales only with a licence: use 2.2.1 or newer",
    ),
    rule(
        &["waiting for init", "before it has been initialized", "not been initialized"],
        PortErrorKind::NotInitialised,
        "the node belongs to no cluster yet",
    ),
    rule(
        &[
            "57p01",
            "not accepting clients",
            "server is shutting down",
            "node is shutting down",
            "node unavailable; try another peer",
        ],
        PortErrorKind::ShuttingDown,
        "the node is draining or shutting down: use another node",
    ),
    rule(
        &["only users with the admin role", "42501"],
        PortErrorKind::Denied,
        "the user lacks the admin role",
    ),
    rule(
        &["connection refused"],
        PortErrorKind::Unreachable,
        "nothing listens at that address: check that the node runs and that the address is right",
    ),
    rule(
        &[
            "no such host",
            "no route to host",
            "network is unreachable",
            "host is down",
            "dial tcp",
            "error while dialing",
        ],
        PortErrorKind::Unreachable,
        "the address cannot be reached: check name, network and firewall",
    ),
    rule(
        &["operation timed out", "i/o timeout", "deadline exceeded", "drain timeout"],
        PortErrorKind::Deadline,
        "no answer in time (this also happens if the node has not joined or the cluster has no quorum)",
    ),
    rule(
        &["cannot dial server"],
        PortErrorKind::Unreachable,
        "the address cannot be reached: check name, network and firewall",
    ),
    rule(
        &["remove --insecure"],
        PortErrorKind::Tls,
        "the server closed the connection, as a secure node does to an insecure client: \
         configure certs_dir",
    ),
    rule(
        &[
            "server closed the connection",
            "transport is closing",
            "connection reset by peer",
            "broken pipe",
            "unexpected eof",
            "connection lost",
        ],
        PortErrorKind::ConnectionLost,
        "the connection was lost",
    ),
    rule(
        &[
            "unknown flag",
            "unknown shorthand flag",
            "unknown command",
            "invalid argument \"",
            "requires at least",
            "accepts at most",
            "unable to parse",
            "could not parse node_id",
        ],
        PortErrorKind::Config,
        "kwbase did not accept the command line",
    ),
    rule(
        // The messages of Docker 20 and 28, and of podman 4, for a container that is not running.
        &["container state improper", "is not running", "is paused, unpause", "is restarting, wait"],
        PortErrorKind::NotFound,
        "the container that exec_prefix enters is not running: start it, or use an exec_prefix that \
         needs no container",
    ),
    rule(
        &["executable file not found", "no such container", "no such file or directory"],
        PortErrorKind::NotFound,
        "kwbase, or the container it runs in, is not there: check program and exec_prefix",
    ),
    // The server received the request and failed in another way. It may have applied a part of it.
    rule(&["rpc error"], PortErrorKind::Other, "the server failed"),
];

/// Returns the error of a failed command. `command` is its name, such as `node decommission`.
pub fn classify(host: &HostName, command: &str, output: &CommandOutput) -> PortError {
    const QUOTED_LINES: usize = 40;

    let diagnostics = output::diagnostics(&output.stderr);
    let (kind, explanation) = explain_failure(output, &diagnostics);

    // NUL bytes mark the reply of one of our scripts, which may contain an environment file.
    let stdout = if output.stdout.contains('\0') { "" } else { &output.stdout };
    let tail = output::last_lines(&format!("{stdout}\n{}", output.stderr), QUOTED_LINES);

    // The explanations of these kinds are too general without kwbase's own message.
    let is_general =
        matches!(kind, PortErrorKind::CommandFailed | PortErrorKind::Config | PortErrorKind::Other);
    let message = if is_general {
        let reported = diagnostics.error.as_deref().unwrap_or(&tail);
        let first_line = reported.lines().next().unwrap_or_default().trim();
        format!("kwbase {command} on {host}: {explanation} ({}): {first_line}", output.end)
    } else {
        format!("kwbase {command} on {host}: {explanation}")
    };

    let mut error = PortError::new(kind, message);
    if kind == PortErrorKind::Unreachable && tail.to_lowercase().contains("connection refused") {
        error = error.refused_by_node();
    }
    if tail.is_empty() { error } else { error.with_source(tail) }
}

/// Returns the kind of a failure, and its explanation for the message.
fn explain_failure(output: &CommandOutput, diagnostics: &Diagnostics) -> (PortErrorKind, &'static str) {
    match output.end {
        // Shells and container engines use these codes for a program that is missing or not executable.
        CommandEnd::Exit(126 | 127) => {
            return (
                PortErrorKind::NotFound,
                "the program is missing or not executable: check program and exec_prefix",
            );
        }
        CommandEnd::Signal(_) => return (PortErrorKind::Other, "the command was killed by a signal"),
        CommandEnd::Exit(_) => {}
    }

    let is_unlisted_node =
        diagnostics.error.as_ref().is_some_and(|e| e.starts_with("node ") && e.ends_with("doesn't exist"));
    if is_unlisted_node {
        return (
            PortErrorKind::UnknownNode,
            "the node is not listed by node status: it never joined, or it was removed",
        );
    }

    let text = text_to_match(output, diagnostics);
    match RULES.iter().find(|rule| rule.phrases.iter().any(|phrase| text.contains(phrase))) {
        Some(rule) => (rule.kind, rule.explanation),
        None => (PortErrorKind::CommandFailed, "failed"),
    }
}

/// Returns the lower-case text in which the [`RULES`] look for their phrases.
fn text_to_match(output: &CommandOutput, diagnostics: &Diagnostics) -> String {
    if diagnostics.error.is_none() {
        return format!("{}\n{}", output.stdout, output.stderr).to_lowercase();
    }

    // kwbase prints its whole help before some errors. If there is an error message, only that is matched.
    let parts = [&diagnostics.error, &diagnostics.sqlstate, &diagnostics.detail, &diagnostics.hint];
    let parts: Vec<String> = parts.into_iter().flatten().map(|part| part.to_lowercase()).collect();
    parts.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reply_of_a_killed_script_is_not_quoted() {
        // The NUL byte marks this as the reply of one of our scripts, which may contain an environment file.
        let stdout = "Kcompose-environment TOKEN=secret\0".to_owned();
        let stderr = "Killed".to_owned();
        let output = CommandOutput { end: CommandEnd::Exit(137), stdout, stderr, truncated: false };

        let text = classify(&HostName::new("n1"), "inspect", &output).chain();

        assert!(text.contains("Killed") && !text.contains("secret"), "{text}");
    }

    #[test]
    fn a_refused_connection_is_blamed_on_the_node_only_if_kwbase_reported_it() {
        let error = PortError::new(PortErrorKind::Unreachable, "ssh n1: connection refused");
        assert!(!error.is_refused_by_node());

        let stderr =
            "ERROR: cannot dial server.\ndial tcp 10.0.0.4:26257: connect: connection refused".to_owned();
        let output =
            CommandOutput { end: CommandEnd::Exit(1), stdout: String::new(), stderr, truncated: false };
        assert!(classify(&HostName::new("n1"), "quit", &output).is_refused_by_node());
    }
}
