//! Converts driver errors into one-line port errors that give the address, the cause and the remedy.

use std::error::Error;
use std::io;

use kwdb_scale_core::policy::CONNECTION_LIMIT;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::statement::readable_identifier;
use kwdb_scale_core::topology::Address;
use tokio_postgres::error::DbError;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer<'a> {
    pub(crate) address: &'a Address,
    pub(crate) user: &'a str,
    pub(crate) secure: bool,
}

const CLOSED_DURING_LOGIN: &str =
    "the node closed the connection during log-in (with --sql-addr, this may be its RPC port)";

/// KWDB's words for root and for other users (sql/pgwire/conn.go).
const NODE_IS_FULL: [&str; 2] = ["too many clients already", "remaining connection slots are reserved"];
/// KWDB's words if `system.users` does not answer (sql/user.go).
const USER_LOOKUP_FAILED: [&str; 2] = ["get-user-timeout", "error looking up user"];

impl Peer<'_> {
    pub(crate) fn error(&self, kind: PortErrorKind, what: impl AsRef<str>) -> PortError {
        let line = what.as_ref().split_whitespace().collect::<Vec<_>>().join(" ");
        PortError::new(kind, format!("{}: {line}", self.address))
    }

    pub(crate) fn connect_error(&self, error: tokio_postgres::Error) -> PortError {
        let (kind, text) = match error.as_db_error() {
            Some(db) => self.explain_refused_login(db),
            None => self.explain_security_failure(&error).unwrap_or_else(|| explain_network_failure(&error)),
        };

        // Give the system's error as the cause. That of `tokio_postgres` would only repeat that it cannot
        // connect.
        if kind == PortErrorKind::Unreachable
            && let Some(cause) = find_cause::<io::Error>(&error)
            && let Some(code) = cause.raw_os_error()
        {
            return self.error(kind, text).with_source(io::Error::from_raw_os_error(code));
        }
        self.error(kind, text).with_source(error)
    }

    fn explain_refused_login(&self, db: &DbError) -> (PortErrorKind, String) {
        if db.message().contains("SSL connection required") {
            let text =
                "the node runs in secure mode (give the cluster's CA and a client certificate or password)";
            return (PortErrorKind::Tls, text.to_owned());
        }

        // KWDB has no specific SQLSTATE for a rejected login. It sends XXUUU ("uncategorised") for every
        // cause.
        let message = db.message();
        // 53300 is PostgreSQL's code for too many connections.
        if db.code().code() == "53300" || NODE_IS_FULL.iter().any(|words| message.contains(words)) {
            let text = format!(
                "the node has no free connection: {message} (close connections, or raise the cluster setting \
                 {CONNECTION_LIMIT})"
            );
            return (PortErrorKind::Unreachable, text);
        }
        if USER_LOOKUP_FAILED.iter().any(|words| message.contains(words)) {
            let text = format!("the node could not look up the user: {message} (are all ranges available?)");
            return (PortErrorKind::Unreachable, text);
        }

        // The last two are PostgreSQL's codes for an invalid authorization and a wrong password.
        if matches!(db.code().code(), "XXUUU" | "28000" | "28P01") {
            let text = format!(
                "the log-in as '{}' was refused: {message} (check the user, its password or its client certificate)",
                self.user
            );
            return (PortErrorKind::Authentication, text);
        }

        self.explain_server_error(db)
    }

    /// Returns the kind and the message if TLS failed or a password is missing, and otherwise `None`.
    fn explain_security_failure(&self, error: &tokio_postgres::Error) -> Option<(PortErrorKind, String)> {
        if let Some(tls) = find_cause::<rustls::Error>(error) {
            return Some(kwdb_scale_tls::explain(tls));
        }

        let causes = error_chain(error);
        if causes.contains("password missing") {
            return Some(self.explain_missing_password());
        }
        if causes.contains("server does not support TLS") {
            let text = "the node does not support TLS, which is required (is this an insecure cluster, or \
                        another port?)";
            return Some((PortErrorKind::Tls, text.to_owned()));
        }
        if causes.contains("TLS handshake") && !find_cause::<io::Error>(error).is_some_and(is_connection_lost)
        {
            return Some((PortErrorKind::Tls, format!("TLS failed: {causes}")));
        }
        None
    }

    fn explain_missing_password(&self) -> (PortErrorKind, String) {
        if !self.secure {
            let text = "the node runs in secure mode: it asks for a password over plaintext, so none is \
                        sent (give the cluster's CA and a client certificate or password)";
            return (PortErrorKind::Tls, text.to_owned());
        }

        let text = format!(
            "the node asks for the password of '{}' and none is given (it does not accept the client \
             certificate)",
            self.user
        );
        (PortErrorKind::Authentication, text)
    }

    pub(crate) fn statement_error(&self, error: tokio_postgres::Error) -> PortError {
        let (kind, text) = if let Some(db) = error.as_db_error() {
            self.explain_server_error(db)
        } else if error.is_closed() || find_cause::<io::Error>(&error).is_some() {
            (PortErrorKind::ConnectionLost, format!("connection lost: {}", error_chain(&error)))
        } else {
            (PortErrorKind::Malformed, format!("the answer could not be understood: {}", error_chain(&error)))
        };
        self.error(kind, text).with_source(error)
    }

    /// Returns the kind and the message for a server's error, mostly by its SQLSTATE.
    fn explain_server_error(&self, db: &DbError) -> (PortErrorKind, String) {
        let code = db.code().code();
        let message = db.message();

        match code {
            "57P01" | "57P02" | "57P03" => {
                (PortErrorKind::ShuttingDown, format!("the node is draining or shutting down: {message}"))
            }
            // The query was cancelled, as by its statement timeout.
            "57014" => (
                PortErrorKind::Deadline,
                format!("the node aborted the statement: {message} (are all ranges available?)"),
            ),
            _ if code == "42501" || message.contains("only users with the admin role") => (
                PortErrorKind::Denied,
                format!(
                    "'{}' lacks a privilege: {message} (fix: GRANT admin TO {})",
                    self.user,
                    readable_identifier(self.user)
                ),
            ),
            // An unknown table, column or function.
            "42P01" | "42703" | "42883" => (
                PortErrorKind::Unsupported,
                format!("this release (or this database) does not support the query: {message} [{code}]"),
            ),
            _ if message.contains("unknown cluster setting") => {
                (PortErrorKind::Unsupported, format!("this release lacks the setting: {message}"))
            }
            _ => (PortErrorKind::Other, format!("{message} [{code}]")),
        }
    }
}

/// Explains why connecting failed, if neither the server nor TLS has refused.
fn explain_network_failure(error: &tokio_postgres::Error) -> (PortErrorKind, String) {
    let causes = error_chain(error);
    match find_cause::<io::Error>(error) {
        Some(io) if is_connection_lost(io) => (PortErrorKind::ConnectionLost, CLOSED_DURING_LOGIN.to_owned()),
        Some(io) if causes.contains("error connecting") => {
            let why = match io.kind() {
                io::ErrorKind::TimedOut => "no answer in time".to_owned(),
                _ => io.to_string(),
            };
            let text = format!("cannot connect: {why} (is the node up, and is this its SQL address?)");
            (PortErrorKind::Unreachable, text)
        }
        _ if error.is_closed() => (PortErrorKind::ConnectionLost, CLOSED_DURING_LOGIN.to_owned()),
        Some(io) if io.kind() == io::ErrorKind::InvalidInput => {
            (PortErrorKind::Malformed, format!("the answer is not that of an SQL port: {io}"))
        }
        Some(_) => (PortErrorKind::ConnectionLost, format!("connection lost: {causes}")),
        None => (PortErrorKind::Malformed, format!("log-in failed: {causes}")),
    }
}

/// Returns `true` for a transaction conflict (SQLSTATE 40001), which can be retried on the same node.
pub(crate) fn is_serialization_failure(error: &tokio_postgres::Error) -> bool {
    error.code().is_some_and(|c| c.code() == "40001")
}

fn is_connection_lost(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::UnexpectedEof | Kind::ConnectionReset | Kind::ConnectionAborted | Kind::BrokenPipe
    )
}

/// Returns the first cause of type `T`, including one wrapped in an `io::Error`.
pub(crate) fn find_cause<T: Error + 'static>(error: &dyn Error) -> Option<&T> {
    let mut next = error.source();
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

/// Formats the error and its causes on one line. Skips a cause whose text is already included.
pub(crate) fn error_chain(error: &dyn Error) -> String {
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
    text
}
