//! The russh client: the algorithms that it offers, and its handlers for server messages.

use std::borrow::Cow;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use russh::client::{self, ChannelOpenHandle, DisconnectReason, Msg};
use russh::keys::PublicKeyOrCertificate;
use russh::{Channel, ChannelId, ChannelOpenFailure, Preferred, kex};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::config::SshLimits;
use crate::error::{HandshakeError, sanitize};
use crate::host_keys::HostCheck;

/// Maximum number of characters that are kept of a reason that the server gives.
const MAX_REASON_CHARS: usize = 200;

/// Number of unanswered keepalives after which the connection counts as lost.
pub(crate) const MAX_UNANSWERED_KEEPALIVES: usize = 3;
/// Timeout for passing a [`RefusalReason`] between two tasks of this process. No network is involved.
pub(crate) const REASON_TIMEOUT: Duration = Duration::from_secs(5);

/// The server's reason for refusing to open a channel. russh gives no way to match it to a pending request.
/// But the handler blocks the next message until this value is dropped, so it always belongs to the latest
/// refusal.
#[derive(Debug)]
pub(crate) struct RefusalReason {
    pub(crate) text: String,
    _taken: oneshot::Sender<()>,
}

/// The reason why a connection ended; `None` while it is open.
pub(crate) type SharedLoss = Arc<Mutex<Option<Loss>>>;

#[derive(Clone, Debug)]
pub(crate) enum Loss {
    /// The server sent a disconnect message with this reason.
    Disconnected(String),
    Broke(String),
}

pub(crate) fn configuration(check: &HostCheck, limits: &SshLimits) -> client::Config {
    let keys = check.algorithms();
    let certificates = if check.has_known_ca() { keys.clone() } else { Vec::new() };

    let mut config = client::Config::default();
    config.preferred = Preferred {
        kex: key_exchanges(),
        key: Cow::Owned(keys),
        host_key_certificates: Cow::Owned(certificates),
        cipher: ciphers(aes_in_hardware()),
        compression: Cow::Borrowed(&[russh::compression::NONE]),
        // The other default lists of russh contain no CBC, SHA-1 or small groups.
        ..Preferred::DEFAULT
    };
    config.nodelay = true;
    config.keepalive_interval = Some(limits.keepalive);
    config.keepalive_max = MAX_UNANSWERED_KEEPALIVES;
    config
}

/// Returns the default key exchanges of russh, followed by those on NIST curves and on large groups, which are
/// all that some hardened servers offer. A larger group is much slower, so it comes later.
fn key_exchanges() -> Cow<'static, [kex::Name]> {
    let nist = [kex::ECDH_SHA2_NISTP256, kex::ECDH_SHA2_NISTP384, kex::ECDH_SHA2_NISTP521];
    let large_groups = [kex::DH_G15_SHA512, kex::DH_G16_SHA512, kex::DH_G17_SHA512, kex::DH_G18_SHA512];
    Cow::Owned([&Preferred::DEFAULT.kex[..], &nist, &large_groups].concat())
}

/// Returns the default ciphers of russh, which start with the authenticated modes. With hardware AES, moves
/// the cheaper AES-GCM to the front.
fn ciphers(aes_in_hardware: bool) -> Cow<'static, [russh::cipher::Name]> {
    let mut ciphers = Preferred::DEFAULT.cipher.into_owned();
    if aes_in_hardware {
        // The sort is stable, so the others keep their order.
        ciphers.sort_by_key(|name| *name != russh::cipher::AES_256_GCM);
    }
    Cow::Owned(ciphers)
}

#[cfg(target_arch = "x86_64")]
fn aes_in_hardware() -> bool {
    std::arch::is_x86_feature_detected!("aes") && std::arch::is_x86_feature_detected!("pclmulqdq")
}

#[cfg(target_arch = "aarch64")]
fn aes_in_hardware() -> bool {
    std::arch::is_aarch64_feature_detected!("aes") && std::arch::is_aarch64_feature_detected!("pmull")
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn aes_in_hardware() -> bool {
    false
}

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) check: HostCheck,
    pub(crate) refusal_sender: mpsc::UnboundedSender<RefusalReason>,
    pub(crate) lost: SharedLoss,
}

impl client::Handler for Client {
    type Error = HandshakeError;

    async fn check_server_key(&mut self, presented: &PublicKeyOrCertificate) -> Result<bool, HandshakeError> {
        self.check.check(presented).map(|()| true).map_err(HandshakeError::Refused)
    }

    /// Passes the server's reason to the task that asked for the channel. Waits until that task has it, so
    /// that two refusals cannot be mixed up.
    async fn channel_open_failure(
        &mut self,
        _: ChannelId,
        _: ChannelOpenFailure,
        description: &str,
        _: &str,
        _: &mut client::Session,
    ) -> Result<(), HandshakeError> {
        let text = sanitize(description, MAX_REASON_CHARS);
        let (_taken, reason_dropped) = oneshot::channel();
        if self.refusal_sender.send(RefusalReason { text, _taken }).is_ok() {
            // Resolves (with an error) once the receiver has dropped the `RefusalReason`.
            let _ = timeout(REASON_TIMEOUT, reason_dropped).await;
        }
        Ok(())
    }

    // Refuse every channel that the server opens, since we request no forwarding that needs one. By default
    // russh accepts the types below; dropping the reply handle refuses them. It refuses unknown types itself.

    async fn server_channel_open_session(
        &mut self,
        _: Channel<Msg>,
        _: ChannelOpenHandle,
        _: &mut client::Session,
    ) -> Result<(), HandshakeError> {
        Ok(())
    }

    /// Refuses the channel by dropping its `ChannelOpenHandle`.
    async fn server_channel_open_forwarded_tcpip(
        &mut self,
        _: Channel<Msg>,
        _: &str,
        _: u32,
        _: &str,
        _: u32,
        _: ChannelOpenHandle,
        _: &mut client::Session,
    ) -> Result<(), HandshakeError> {
        Ok(())
    }

    /// Refuses the channel by dropping its `ChannelOpenHandle`.
    async fn server_channel_open_forwarded_streamlocal(
        &mut self,
        _: Channel<Msg>,
        _: &str,
        _: ChannelOpenHandle,
        _: &mut client::Session,
    ) -> Result<(), HandshakeError> {
        Ok(())
    }

    /// Refuses the channel by dropping its `ChannelOpenHandle`.
    async fn server_channel_open_agent_forward(
        &mut self,
        _: Channel<Msg>,
        _: ChannelOpenHandle,
        _: &mut client::Session,
    ) -> Result<(), HandshakeError> {
        Ok(())
    }

    /// Refuses the channel by dropping its `ChannelOpenHandle`.
    async fn server_channel_open_direct_tcpip(
        &mut self,
        _: Channel<Msg>,
        _: &str,
        _: u32,
        _: &str,
        _: u32,
        _: ChannelOpenHandle,
        _: &mut client::Session,
    ) -> Result<(), HandshakeError> {
        Ok(())
    }

    /// Refuses the channel by dropping its `ChannelOpenHandle`.
    async fn server_channel_open_direct_streamlocal(
        &mut self,
        _: Channel<Msg>,
        _: &str,
        _: ChannelOpenHandle,
        _: &mut client::Session,
    ) -> Result<(), HandshakeError> {
        Ok(())
    }

    /// Refuses the channel by dropping its `ChannelOpenHandle`.
    async fn server_channel_open_x11(
        &mut self,
        _: Channel<Msg>,
        _: &str,
        _: u32,
        _: ChannelOpenHandle,
        _: &mut client::Session,
    ) -> Result<(), HandshakeError> {
        Ok(())
    }

    /// Stores why the connection ended, for the errors of the calls that were using it.
    async fn disconnected(&mut self, reason: DisconnectReason<HandshakeError>) -> Result<(), HandshakeError> {
        let why = match reason {
            DisconnectReason::ReceivedDisconnect(info) => {
                let message = sanitize(&info.message, MAX_REASON_CHARS);
                Loss::Disconnected(if message.is_empty() {
                    format!("{:?}", info.reason_code)
                } else {
                    message
                })
            }
            DisconnectReason::Error(HandshakeError::Ssh(e)) => Loss::Broke(e.to_string()),
            DisconnectReason::Error(HandshakeError::Refused(e)) => Loss::Broke(e.to_string()),
        };

        tracing::debug!(?why, "disconnected");
        if let Ok(mut lost) = self.lost.lock() {
            *lost = Some(why);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use russh::cipher;

    use super::*;

    #[test]
    fn authenticated_ciphers_are_preferred() {
        let aes_in_hardware = ciphers(true);
        let aes_in_software = ciphers(false);

        assert_eq!(aes_in_hardware[..2], [cipher::AES_256_GCM, cipher::CHACHA20_POLY1305]);
        assert_eq!(aes_in_software[..2], [cipher::CHACHA20_POLY1305, cipher::AES_256_GCM]);
        assert_eq!(aes_in_hardware.len(), Preferred::DEFAULT.cipher.len(), "the others are still offered");
    }

    #[track_caller]
    fn assert_offered(offered: &[impl AsRef<str>], names: &str) {
        for name in names.split_whitespace() {
            assert!(offered.iter().any(|offered| offered.as_ref() == name), "{name} is no longer offered");
        }
    }

    /// An update of russh can change its defaults, and lock users out of their hosts.
    #[test]
    fn algorithms_of_earlier_releases_are_offered() {
        assert_offered(
            &key_exchanges(),
            "mlkem768x25519-sha256 curve25519-sha256 curve25519-sha256@libssh.org
             ecdh-sha2-nistp256 ecdh-sha2-nistp384 ecdh-sha2-nistp521
             diffie-hellman-group-exchange-sha256 diffie-hellman-group14-sha256 diffie-hellman-group15-sha512
             diffie-hellman-group16-sha512 diffie-hellman-group17-sha512 diffie-hellman-group18-sha512
             ext-info-c kex-strict-c-v00@openssh.com",
        );
        assert_offered(
            &ciphers(true),
            "chacha20-poly1305@openssh.com aes256-gcm@openssh.com aes256-ctr aes192-ctr aes128-ctr",
        );
        assert_offered(
            &Preferred::DEFAULT.mac,
            "hmac-sha2-512-etm@openssh.com hmac-sha2-256-etm@openssh.com hmac-sha2-512 hmac-sha2-256",
        );
        assert_offered(
            &Preferred::DEFAULT.key,
            "ssh-ed25519 ecdsa-sha2-nistp256 ecdsa-sha2-nistp384 ecdsa-sha2-nistp521 rsa-sha2-512 rsa-sha2-256",
        );
    }
}
