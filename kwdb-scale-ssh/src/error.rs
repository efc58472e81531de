//! Error helpers, and the conversion of russh's errors into `PortError`.

use std::io;

use kwdb_scale_core::ports::{PortError, PortErrorKind};

/// Advice for a user who types a password into `ssh`. This crate cannot prompt for one.
pub(crate) const KEY_FOR_PASSWORD: &str =
    "if you log in with a password, install a key on the host with ssh-copy-id and load it with ssh-add";

pub(crate) fn config_error(message: impl Into<String>) -> PortError {
    PortError::new(PortErrorKind::Config, message)
}

/// Builds an `Unreachable` error, which tells the caller that nothing was done on the host.
pub(crate) fn unreachable_error(message: impl Into<String>) -> PortError {
    PortError::new(PortErrorKind::Unreachable, message)
}

/// Makes untrusted text safe for a message: removes control characters and truncates it to `max` characters.
pub(crate) fn sanitize(text: &str, max: usize) -> String {
    let clean: String = text.trim().chars().filter(|c| !c.is_control()).collect();
    match clean.char_indices().nth(max) {
        Some((end, _)) => format!("{}…", clean.get(..end).unwrap_or_default()),
        None => clean,
    }
}

/// Runs file work and key derivation on the runtime's blocking threads.
pub(crate) async fn blocking<T, F>(work: F) -> Result<T, PortError>
where
    T: Send + 'static,
    F: FnOnce() -> Result<T, PortError> + Send + 'static,
{
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|e| {
        Err(PortError::new(PortErrorKind::Other, "a background task was cancelled before it finished")
            .with_source(e))
    })
}

pub(crate) fn local_file_error(what: impl Into<String>, error: io::Error) -> PortError {
    PortError::new(local_file_kind(&error), what).with_source(error)
}

pub(crate) fn local_file_kind(error: &io::Error) -> PortErrorKind {
    match error.kind() {
        io::ErrorKind::NotFound => PortErrorKind::NotFound,
        io::ErrorKind::PermissionDenied => PortErrorKind::Denied,
        _ => PortErrorKind::Config,
    }
}

/// The reason why connecting failed. Nothing was done on the host.
#[derive(Debug)]
pub(crate) enum NotConnected {
    /// The server disconnected before the key exchange. A retry may succeed.
    TurnedAway(PortError),
    Failed(PortError),
}

impl NotConnected {
    pub(crate) fn into_error(self) -> PortError {
        match self {
            Self::TurnedAway(error) | Self::Failed(error) => error,
        }
    }
}

impl From<PortError> for NotConnected {
    fn from(error: PortError) -> Self {
        Self::Failed(error)
    }
}

/// Lines that sshd sends instead of its version when it temporarily rejects a client.
const TEMPORARY_REJECTIONS: [&str; 2] = ["Exceeded MaxStartups", "Not allowed at this time"];

#[derive(Debug)]
pub(crate) enum HandshakeError {
    Ssh(russh::Error),
    Refused(PortError),
}

impl From<russh::Error> for HandshakeError {
    fn from(error: russh::Error) -> Self {
        Self::Ssh(error)
    }
}

impl HandshakeError {
    /// Returns `true` if the server just closed the connection, without a protocol error, as sshd does under
    /// too many concurrent logins.
    fn is_plain_disconnect(&self) -> bool {
        match self {
            Self::Ssh(russh::Error::Disconnect) => true,
            Self::Ssh(russh::Error::IO(e)) => matches!(
                e.kind(),
                io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe | io::ErrorKind::UnexpectedEof
            ),
            _ => false,
        }
    }

    /// Converts a failed handshake into `TurnedAway` if a retry may succeed, and otherwise into `Failed`.
    /// `first_bytes` is the start of what the server sent.
    pub(crate) fn into_not_connected(self, host: &str, first_bytes: &[u8]) -> NotConnected {
        let text = String::from_utf8_lossy(first_bytes);
        let first_line = sanitize(text.lines().next().unwrap_or_default(), 80);
        let is_temporary = TEMPORARY_REJECTIONS.contains(&first_line.as_str());
        // The version line, `SSH-…`, may have been cut short, or may follow other lines.
        let may_be_ssh =
            b"SSH-".starts_with(first_bytes) || text.lines().any(|line| line.starts_with("SSH-"));
        if matches!(self, Self::Ssh(_)) && !may_be_ssh && !is_temporary {
            return NotConnected::Failed(unreachable_error(format!(
                "'{host}' is not an SSH server: it sent '{first_line}'; give the port of its SSH server"
            )));
        }

        if self.is_plain_disconnect() {
            let quoted = if is_temporary { format!(" and sends '{first_line}'") } else { String::new() };
            return NotConnected::TurnedAway(unreachable_error(format!(
                "'{host}' closes the connection before the SSH handshake is done{quoted}: there may be too \
                 many concurrent logins (MaxStartups in its sshd_config), or it does not accept this \
                 client's address"
            )));
        }

        NotConnected::Failed(self.into_port_error(host))
    }

    fn into_port_error(self, host: &str) -> PortError {
        match self {
            Self::Refused(error) => error,
            Self::Ssh(error @ russh::Error::NoCommonAlgo { .. }) => PortError::new(
                PortErrorKind::Unsupported,
                format!(
                    "'{host}' and this program have no algorithm in common (only modern ones are offered): \
                     update its SSH server"
                ),
            )
            .with_source(error),
            Self::Ssh(error @ russh::Error::WrongServerSig) => PortError::new(
                PortErrorKind::Authentication,
                format!(
                    "'{host}' could not prove that it holds its host key: check for a \
                     man-in-the-middle attack, or fix its SSH server"
                ),
            )
            .with_source(error),
            Self::Ssh(error) => {
                unreachable_error(format!("the SSH handshake with '{host}' failed")).with_source(error)
            }
        }
    }
}
