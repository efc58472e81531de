//! Converts gRPC and transport errors into one-line port errors that give the address, the cause and the
//! remedy.
//!
//! The server returns the code UNKNOWN for nearly everything, so errors are classified by their text. The
//! texts were observed on V3.2.1, and come from `server/admin.go`, `server/server.go` and
//! `kv/kvserver/node_liveness.go` of V2.2.2 to V3.2.1.

use std::error::Error;
use std::fmt;
use std::io;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::topology::Address;
use tonic::{Code, Status};

/// Maximum number of characters kept from a server's message. Range descriptors in it can be long.
const MAX_TEXT: usize = 1000;

/// The server's gRPC status (`rpc error: code = Unknown desc = …`), available as the source of an error.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ServerSaid {
    /// The name of the gRPC code, such as `UNKNOWN`.
    pub code: &'static str,
    /// The description on one line.
    pub message: String,
}

impl fmt::Display for ServerSaid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.message)
    }
}

impl Error for ServerSaid {}

struct Rule {
    /// Lower-case substrings, any of which selects this rule.
    needles: &'static [&'static str],
    kind: PortErrorKind,
    advice: &'static str,
}

const fn rule(needles: &'static [&'static str], kind: PortErrorKind, advice: &'static str) -> Rule {
    Rule { needles, kind, advice }
}

/// Rules that classify a server's message. The first match wins.
const RULES: &[Rule] = &[
    rule(
        &["is not allowed to perform this rpc"],
        PortErrorKind::Denied,
        "the client certificate's user may not call the admin service: use the certificate of root or node",
    ),
    rule(
        &["no client certificates in request"],
        PortErrorKind::Authentication,
        "the node received no client certificate: use that of root or node",
    ),
    rule(
        &["node not in the liveness table", "unable to look up descriptor for"],
        PortErrorKind::UnknownNode,
        "a node id is not in the liveness table: check the cluster's status",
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
        &["waiting for init", "waiting for cluster initialization", "before it has been initialized"],
        PortErrorKind::NotInitialised,
        "the node belongs to no cluster yet: wait until it has joined one, or name a member in its place",
    ),
    rule(
        &[
            "node is shutting down",
            "server is shutting down",
            "not accepting clients",
            "node unavailable; try another peer",
        ],
        PortErrorKind::ShuttingDown,
        "the node is draining or shutting down: use another node",
    ),
    rule(
        &["context deadline exceeded", "operation timed out"],
        PortErrorKind::Deadline,
        "the node was too busy to answer in time, or ranges have lost their quorum: try again, and check \
         the cluster's health",
    ),
    rule(
        &["requires admin privilege", "remote_debugging.mode"],
        PortErrorKind::Denied,
        "the server does not allow this call: use the client certificate of root or node",
    ),
    rule(
        &["grpc-status header missing", "invalid content-type"],
        PortErrorKind::Malformed,
        "the answer is not KWDB's: is this a node's RPC address?",
    ),
    rule(
        &["socket closed", "transport is closing", "connection reset", "broken pipe"],
        PortErrorKind::ConnectionLost,
        "the connection was lost: check whether the node still runs",
    ),
];

/// Returns the error kind and the advice for a status that a server sent. Not for transport errors.
fn classify_status(code: Code, message: &str) -> (PortErrorKind, Option<&'static str>) {
    let text = message.to_lowercase();
    if let Some(rule) = RULES.iter().find(|r| r.needles.iter().any(|needle| text.contains(needle))) {
        return (rule.kind, Some(rule.advice));
    }

    match code {
        Code::DeadlineExceeded | Code::Cancelled => {
            (PortErrorKind::Deadline, Some("the call timed out: try again, and check the cluster's health"))
        }
        Code::Unimplemented => (
            PortErrorKind::Unsupported,
            Some("this release does not support that method: use the command line or SQL instead"),
        ),
        Code::PermissionDenied => (
            PortErrorKind::Denied,
            Some("the server does not allow this call: use the client certificate of root or node"),
        ),
        Code::Unauthenticated => (
            PortErrorKind::Authentication,
            Some("the client was not accepted: give the client certificate of root or node"),
        ),
        Code::InvalidArgument => (PortErrorKind::Config, Some("the server rejected the arguments")),
        _ => (PortErrorKind::Other, None),
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Stage {
    /// While opening a channel, up to its first response. No real call was sent.
    Connecting,
    /// After a call was sent. The server may have carried it out.
    Calling,
}

/// The node of a channel, for error messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer<'a> {
    pub(crate) address: &'a Address,
    pub(crate) secure: bool,
}

impl Peer<'_> {
    pub(crate) fn error(&self, kind: PortErrorKind, what: impl AsRef<str>) -> PortError {
        PortError::new(kind, format!("{}: {}", self.address, one_line(what.as_ref())))
    }

    /// Converts a gRPC status, from the server or from the transport, into a port error.
    pub(crate) fn status_error(&self, stage: Stage, status: Status) -> PortError {
        // A status with a source was created locally from a transport error. Its code from tonic is
        // meaningless.
        if status.source().is_some() {
            return self.transport_error(stage, status);
        }

        let (kind, advice) = classify_status(status.code(), status.message());
        let server_error = ServerSaid { code: code_name(status.code()), message: one_line(status.message()) };
        let what = match advice {
            Some(advice) => advice.to_owned(),
            None => format!("the server failed: {} [{}]", server_error.message, server_error.code),
        };
        self.error(kind, what).with_source(server_error)
    }

    pub(crate) fn transport_error(
        &self,
        stage: Stage,
        error: impl Error + Send + Sync + 'static,
    ) -> PortError {
        let (kind, text) = self.classify_transport_error(stage, &error);
        self.error(kind, text).with_source(error)
    }

    fn classify_transport_error(
        &self,
        stage: Stage,
        error: &(dyn Error + 'static),
    ) -> (PortErrorKind, String) {
        if let Some(tls) = find_cause::<rustls::Error>(error) {
            return kwdb_scale_tls::explain(tls);
        }

        let causes = format_causes(error);
        match stage {
            _ if is_not_grpc(&causes) => (
                PortErrorKind::Malformed,
                format!(
                    "the answer is not that of an RPC port ({causes}): is this a node's RPC address \
                         (--host)?"
                ),
            ),
            Stage::Connecting if !self.secure => (
                PortErrorKind::Tls,
                "the node closed the connection at once, as a secure one does to plaintext: give the \
                 cluster's CA and the client certificate of root or node"
                    .to_owned(),
            ),
            Stage::Connecting => (
                PortErrorKind::ConnectionLost,
                format!("the node closed the connection before its first answer: {causes}"),
            ),
            Stage::Calling => (
                PortErrorKind::ConnectionLost,
                format!(
                    "the connection was lost in the middle of a call ({causes}): check whether the node \
                         still runs"
                ),
            ),
        }
    }
}

/// Returns `true` if a transport error shows that the peer does not speak gRPC.
fn is_not_grpc(causes: &str) -> bool {
    let text = causes.to_lowercase();
    // A response that is not HTTP/2 causes a protocol error, after which our side closes the connection.
    let symptoms = [
        "frame with invalid size",
        "protocol error",
        "http/2 error: unspecific",
        "invalid preface",
        "grpc-status",
    ];
    symptoms.iter().any(|needle| text.contains(needle))
}

/// Returns the server's status, if it is the direct cause of `error`.
pub(crate) fn server_status(error: &PortError) -> Option<&ServerSaid> {
    error.source()?.downcast_ref()
}

/// Returns `true` if the server was only overloaded, so that the call can be retried.
pub(crate) fn is_overload(status: &Status) -> bool {
    // A status with a source comes from the transport, and not from the server.
    status.source().is_none() && classify_status(status.code(), status.message()).0 == PortErrorKind::Deadline
}

/// Returns `true` if the connection was lost during a call.
/// A status has a source only if it was made locally, from a transport error.
pub(crate) fn is_connection_loss(status: &Status) -> bool {
    status.source().is_some()
        || classify_status(status.code(), status.message()).0 == PortErrorKind::ConnectionLost
}

pub(crate) fn one_line(text: &str) -> String {
    let clean: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let line = clean.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(MAX_TEXT) {
        Some((at, _)) => format!("{}…", line.get(..at).unwrap_or_default()),
        None => line,
    }
}

fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

/// Returns the first `T` among the error and its causes, including one wrapped in an `io::Error`.
pub(crate) fn find_cause<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    let mut next = Some(error);
    while let Some(e) = next {
        if let Some(found) = e.downcast_ref::<T>() {
            return Some(found);
        }
        let inner = e.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        if let Some(found) = inner.and_then(|i| i.downcast_ref::<T>()) {
            return Some(found);
        }
        next = e.source();
    }
    None
}

/// Formats the error and its causes on one line.
fn format_causes(error: &(dyn Error + 'static)) -> String {
    // Skip a `Status` that has a source, because it only rephrases that source.
    let error = error.downcast_ref::<Status>().and_then(Error::source).unwrap_or(error);

    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(e) = next {
        let more = e.to_string();
        if !text.contains(&more) {
            text.push_str(": ");
            text.push_str(&more);
        }
        next = e.source();
    }
    one_line(&text)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

    use std::error::Error;

    use kwdb_scale_core::ports::PortErrorKind as Kind;
    use kwdb_scale_core::topology::Address;
    use tonic::{Code, Status};

    use super::{Peer, ServerSaid, Stage, is_overload, one_line};

    fn port_error_for(code: Code, message: &str) -> kwdb_scale_core::ports::PortError {
        let address = Address::new("10.0.0.1:26257");
        Peer { address: &address, secure: true }.status_error(Stage::Calling, Status::new(code, message))
    }

    /// Server errors, verbatim from KWDB V3.2.1, each with the expected kind and a part of the expected
    /// advice.
    const SERVER_ERRORS: &[(Code, &str, Kind, &str)] = &[
        (Code::Unknown, "user [alice] is not allowed to perform this RPC", Kind::Denied, "root or node"),
        (Code::Unknown, "no client certificates in request", Kind::Authentication, "root or node"),
        (
            Code::Unknown,
            "unable to get liveness for 99: node not in the liveness table",
            Kind::UnknownNode,
            "check the cluster's status",
        ),
        (
            Code::Unknown,
            "unable to get liveness for -1: node not in the liveness table",
            Kind::UnknownNode,
            "check the cluster's status",
        ),
        (
            Code::Unknown,
            "during liveness update 99 -> true: node not in the liveness table",
            Kind::UnknownNode,
            "check the cluster's status",
        ),
        (Code::Unknown, "node cannot be decommissioned in mpp mode", Kind::SingleReplica, "single-replica"),
        (
            Code::Unavailable,
            "node waiting for init; /kwbase.server.serverpb.Admin/DecommissionStatus not available",
            Kind::NotInitialised,
            "belongs to no cluster yet",
        ),
        (
            Code::Unavailable,
            "node is waiting for cluster initialization",
            Kind::NotInitialised,
            "belongs to no cluster yet",
        ),
        (Code::Unavailable, "node is shutting down", Kind::ShuttingDown, "use another node"),
        (Code::Unavailable, "Stream removed (Socket closed)", Kind::ConnectionLost, "still runs"),
        (Code::Unavailable, "transport is closing", Kind::ConnectionLost, "still runs"),
        (Code::DeadlineExceeded, "Deadline Exceeded", Kind::Deadline, "try again"),
        (
            Code::Unknown,
            "aborted during DistSender.Send: context deadline exceeded",
            Kind::Deadline,
            "try again",
        ),
        (
            Code::Unimplemented,
            "unknown method Nope for service kwbase.server.serverpb.Admin",
            Kind::Unsupported,
            "command line",
        ),
        (
            Code::Unknown,
            "can not run node decommission when cluster has node UPGRADING",
            Kind::Upgrading,
            "wait until",
        ),
        (Code::InvalidArgument, "range_id must be positive; got 0", Kind::Config, "arguments"),
        (Code::PermissionDenied, "this operation requires admin privilege", Kind::Denied, "root or node"),
        (Code::Unknown, "something nobody has seen", Kind::Other, "something nobody has seen [UNKNOWN]"),
    ];

    #[test]
    fn each_known_server_error_gets_its_kind_and_advice() {
        for (code, message, kind, advice) in SERVER_ERRORS {
            let error = port_error_for(*code, message);

            assert_eq!(error.kind(), *kind, "{message}");
            assert!(error.to_string().starts_with("10.0.0.1:26257: "), "it names the server first: {error}");
            assert!(error.to_string().contains(advice), "{error}");

            let said = error.source().unwrap().downcast_ref::<ServerSaid>().unwrap();
            assert_eq!(said.message, *message, "the raw text is kept");
            assert!(error.chain().contains(message), "{}", error.chain());
        }
    }

    #[test]
    fn only_server_timeouts_count_as_retryable_overload() {
        // Each row has a status of the server, and the kind of error that it must become.
        for (code, message, kind, _) in SERVER_ERRORS {
            let is_timeout = *kind == Kind::Deadline;
            assert_eq!(is_overload(&Status::new(*code, *message)), is_timeout, "{message}");
        }
    }

    #[test]
    fn a_reset_is_a_lost_connection_unless_connecting_in_plaintext() {
        let address = Address::new("10.0.0.1:26257");
        let with_tls = true;
        let without_tls = false;
        let reset_while = |stage, secure| {
            let io = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
            Peer { address: &address, secure }.status_error(stage, Status::from_error(Box::new(io)))
        };

        assert_eq!(reset_while(Stage::Calling, without_tls).kind(), Kind::ConnectionLost);
        assert_eq!(reset_while(Stage::Calling, with_tls).kind(), Kind::ConnectionLost);
        assert_eq!(reset_while(Stage::Connecting, with_tls).kind(), Kind::ConnectionLost);

        // A secure node resets a connection that does not start with TLS.
        let error = reset_while(Stage::Connecting, without_tls);
        assert_eq!(error.kind(), Kind::Tls);
        assert!(error.to_string().contains("secure"), "{error}");
    }

    #[test]
    fn a_certificate_rejected_after_the_handshake_is_an_authentication_error() {
        // Wrap the alert as the transport does.
        let alert = rustls::Error::AlertReceived(rustls::AlertDescription::BadCertificate);
        let status = Status::from_error(Box::new(std::io::Error::other(alert)));
        let address = Address::new("10.0.0.1:26257");

        let error = Peer { address: &address, secure: true }.status_error(Stage::Connecting, status);
        assert_eq!(error.kind(), Kind::Authentication, "{}", error.chain());
    }

    #[test]
    fn server_messages_are_reduced_to_one_short_line() {
        // Each control character becomes a space, so the rest of a colour code remains as harmless text.
        assert_eq!(one_line("a\n\u{1b}[31mb\t c"), "a [31mb c");

        let shortened = one_line(&"x".repeat(5000));
        assert!(shortened.chars().count() < 1100, "only 1000 characters and an ellipsis remain");
    }
}
