//! Converts driver errors into one-line port errors that give the address, the cause and the remedy.

use std::error::Error;
use std::io;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::topology::Address;
use tokio_postgres::error::DbError;

/// The node and user of a connection, for error messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer<'a> {
    pub(crate) address: &'a Address,
    pub(crate) user: &'a str,
    pub(crate) secure: bool,
}

const CLOSED: &str =
    "the node closed the connection during log-in (with --sql-addr, this may be its RPC port)";

impl Peer<'_> {
    pub(crate) fn error(&self, kind: PortErrorKind, what: impl AsRef<str>) -> PortError {
        let line = what.as_ref().split_whitespace().collect::<Vec<_>>().join(" ");
        PortError::new(kind, format!("{}: {line}", self.address))
    }

    /// Converts an error that occurred while connecting or logging in.
    pub(crate) fn connect_error(&self, error: tokio_postgres::Error) -> PortError {
        if let Some(db) = error.as_db_error() {
            let kind_and_text = match db.code().code() {
                // KWDB has no specific SQLSTATE for a rejected login. It sends XXUUU ("uncategorised").
                "XXUUU" | "28000" | "28P01" if !db.message().contains("SSL connection required") => Some((
                    PortErrorKind::Authentication,
                    format!(
                        "the log-in as '{}' was refused: {} (check the user, its password or its client certificate)",
                        self.user,
                        db.message()
                    ),
                )),
                _ if db.message().contains("SSL connection required") => Some((
                    PortErrorKind::Tls,
                    "the node runs in secure mode (give the cluster's CA and a client certificate or password)"
                        .to_owned(),
                )),
                _ => None,
            };
            return match kind_and_text {
                Some((kind, text)) => self.error(kind, text).with_source(error),
                None => self.statement_error(error),
            };
        }
        if let Some(tls) = cause::<rustls::Error>(&error) {
            let (kind, text) = kwdb_scale_tls::explain(tls);
            return self.error(kind, text).with_source(error);
        }
        let causes = error_chain(&error);
        if causes.contains("password missing") {
            // The server wants a password and we have none. On a plaintext connection, this means that the
            // node runs in secure mode.
            return if self.secure {
                let text = format!(
                    "the node asks for the password of '{}' and none is given (it does not accept the client \
                     certificate)",
                    self.user
                );
                self.error(PortErrorKind::Authentication, text).with_source(error)
            } else {
                let text = "the node runs in secure mode: it asks for a password over plaintext, so none is \
                 sent (give the cluster's CA and a client certificate or password)";
                self.error(PortErrorKind::Tls, text).with_source(error)
            };
        }
        if causes.contains("server does not support TLS") {
            let text = "the node does not support TLS, which is required (is this an insecure cluster, or \
             another port?)";
            return self.error(PortErrorKind::Tls, text).with_source(error);
        }
        if causes.contains("TLS handshake") && cause::<io::Error>(&error).is_none_or(|e| !is_loss(e)) {
            return self.error(PortErrorKind::Tls, format!("TLS failed: {causes}")).with_source(error);
        }
        match cause::<io::Error>(&error) {
            Some(io) if is_loss(io) => self.error(PortErrorKind::ConnectionLost, CLOSED),
            Some(io) if causes.contains("error connecting") => {
                let why = match io.kind() {
                    io::ErrorKind::TimedOut => "no answer in time".to_owned(),
                    _ => io.to_string(),
                };
                let text = format!("cannot connect: {why} (is the node up, and is this its SQL address?)");
                self.error(PortErrorKind::Unreachable, text)
            }
            _ if error.is_closed() => self.error(PortErrorKind::ConnectionLost, CLOSED),
            Some(io) if io.kind() == io::ErrorKind::InvalidInput => {
                let text = format!("the answer is not that of an SQL port: {io}");
                self.error(PortErrorKind::Malformed, text)
            }
            Some(_) => self.error(PortErrorKind::ConnectionLost, format!("connection lost: {causes}")),
            None => self.error(PortErrorKind::Malformed, format!("log-in failed: {causes}")),
        }
        .with_source(error)
    }

    /// Converts the error of a statement on an established connection.
    pub(crate) fn statement_error(&self, error: tokio_postgres::Error) -> PortError {
        let Some(db) = error.as_db_error() else {
            let lost = error.is_closed() || cause::<io::Error>(&error).is_some();
            let causes = error_chain(&error);
            return if lost {
                self.error(PortErrorKind::ConnectionLost, format!("connection lost: {causes}"))
            } else {
                self.error(PortErrorKind::Malformed, format!("the answer could not be understood: {causes}"))
            }
            .with_source(error);
        };
        let (kind, text) = self.db_text(db);
        self.error(kind, text).with_source(error)
    }

    fn db_text(&self, db: &DbError) -> (PortErrorKind, String) {
        let (code, message) = (db.code().code(), db.message());
        match code {
            "57P01" | "57P02" | "57P03" => {
                (PortErrorKind::ShuttingDown, format!("the node is draining or shutting down: {message}"))
            }
            "57014" => (
                PortErrorKind::Deadline,
                format!("the node aborted the statement: {message} (are all ranges available?)"),
            ),
            "42501" => (
                PortErrorKind::Denied,
                format!(
                    "'{}' lacks a privilege: {message} (fix: GRANT admin TO {})",
                    self.user,
                    ident(self.user)
                ),
            ),
            _ if message.contains("only users with the admin role") => (
                PortErrorKind::Denied,
                format!(
                    "'{}' lacks a privilege: {message} (fix: GRANT admin TO {})",
                    self.user,
                    ident(self.user)
                ),
            ),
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

/// Returns `true` for a transaction conflict (SQLSTATE 40001), which can be retried on the same node.
pub(crate) fn is_serialization_failure(error: &tokio_postgres::Error) -> bool {
    error.code().is_some_and(|c| c.code() == "40001")
}

/// Quotes a user name as an SQL identifier, if it needs quoting.
fn ident(name: &str) -> String {
    let plain = name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    if plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

fn is_loss(error: &io::Error) -> bool {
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

/// Formats the error and its causes on one line.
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
