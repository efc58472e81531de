//! Lists the keys of an SSH agent, and signs with them.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use russh::AgentAuthError;
use russh::keys::agent::AgentIdentity;
use russh::keys::agent::client::AgentClient;
use russh::keys::ssh_key::public::KeyData;
use russh::keys::{Certificate, HashAlg};
use tokio::time::timeout;

use super::keys::{certificate, public_key};
use crate::config::Agent;
use crate::error::{KEY_FOR_PASSWORD, blocking, config_error};

/// An agent client with a timeout for signing.
pub(crate) struct AgentSigner {
    client: AgentClient<tokio::net::UnixStream>,
    /// The socket path, for messages.
    pub(crate) shown_path: String,
    pub(crate) time_limit: Duration,
    /// Set once a request has timed out.
    pub(crate) timed_out: bool,
    /// Certificates read from files. The agent holds only their keys.
    certificates: Vec<Certificate>,
}

impl russh::Signer for AgentSigner {
    type Error = AgentAuthError;

    /// Asks the agent to sign `data`. Sets `timed_out` if it does not answer in time.
    async fn auth_sign(
        &mut self,
        key: &AgentIdentity,
        hash: Option<HashAlg>,
        data: Vec<u8>,
    ) -> Result<Vec<u8>, AgentAuthError> {
        // The agent does not know a certificate that came from a file, so ask it to sign with the bare key.
        let bare_key: AgentIdentity;
        let mut key = key;
        if certificate_of(key).is_some_and(|certificate| self.certificates.contains(certificate)) {
            bare_key = key.public_key().into_owned().into();
            key = &bare_key;
        }

        let signing = self.client.auth_sign(key, hash, data);
        timeout(self.time_limit, signing).await.unwrap_or_else(|_| {
            self.timed_out = true;
            Err(russh::keys::Error::IO(ErrorKind::TimedOut.into()).into())
        })
    }
}

pub(crate) fn agent_timeout_error(shown_path: &str, time_limit: Duration) -> PortError {
    let message = format!(
        "the SSH agent at '{shown_path}' did not answer within {time_limit:?}: end it and start another"
    );
    PortError::new(PortErrorKind::Authentication, message)
}

/// Connects to the agent and returns the identities to offer, each key after its certificates. Fails if there
/// is none.
pub(crate) async fn connect_agent(
    agent: &Agent,
    time_limit: Duration,
) -> Result<(AgentSigner, Vec<AgentIdentity>), PortError> {
    let socket = match &agent.socket {
        Some(socket) => socket.clone(),
        None => std::env::var_os("SSH_AUTH_SOCK")
            .map(PathBuf::from)
            .ok_or_else(|| config_error("no SSH agent is known: SSH_AUTH_SOCK is not set"))?,
    };

    let shown_path = socket.display().to_string();
    let listing = timeout(time_limit, list_identities(agent, &socket, &shown_path)).await;
    let (client, identities, certificates) =
        listing.unwrap_or_else(|_| Err(agent_timeout_error(&shown_path, time_limit)))?;
    Ok((AgentSigner { client, shown_path, time_limit, timed_out: false, certificates }, identities))
}

/// Connects to the agent. Returns the client, the identities in the order in which to offer them, and the
/// certificates that came from files. Fails if there is no identity to offer.
async fn list_identities(
    agent: &Agent,
    socket: &Path,
    shown_path: &str,
) -> Result<(AgentClient<tokio::net::UnixStream>, Vec<AgentIdentity>, Vec<Certificate>), PortError> {
    let mut client = AgentClient::connect_uds(socket).await.map_err(|e| {
        PortError::new(
            PortErrorKind::Authentication,
            format!(
                "no SSH agent answers at '{shown_path}': start one, or correct SSH_AUTH_SOCK or IdentityAgent"
            ),
        )
        .with_source(e)
    })?;
    let fault = |why: &str| {
        PortError::new(PortErrorKind::Authentication, format!("the SSH agent at '{shown_path}' {why}"))
    };

    // `only` restricts the keys, so its files must be readable. `first` merely puts keys at the front.
    let settings = agent.clone();
    let (only, first, mut certificates) = blocking(move || {
        let only = settings.only.iter().map(|path| public_key(path)).collect::<Result<Vec<_>, _>>()?;
        let first: Vec<KeyData> = settings.first.iter().filter_map(|path| public_key(path).ok()).collect();
        let certificates: Vec<Certificate> =
            settings.certificates.iter().filter_map(|path| certificate(path).ok()).collect();
        Ok((only, first, certificates))
    })
    .await?;

    let mut identities = client
        .request_identities()
        .await
        .map_err(|e| fault("does not list its keys: unlock it, or start another").with_source(e))?;
    if !only.is_empty() {
        identities.retain(|identity| only.contains(identity.public_key().key_data()));
    }
    // A certificate must not be offered twice.
    certificates.retain(|from_file| {
        let agent_holds_it = identities.iter().any(|identity| certificate_of(identity) == Some(from_file));
        !agent_holds_it
    });
    arrange_identities(&mut identities, first, &certificates);

    if identities.is_empty() {
        return Err(fault(&format!("has no matching key: add one (ssh-add); {KEY_FOR_PASSWORD}")));
    }
    Ok((client, identities, certificates))
}

/// Moves the `preferred` keys and those with a certificate to the front, and inserts each certificate before
/// its key. With a certificate for `b`, the keys `[a, b]` become `[b's certificate, b, a]`.
fn arrange_identities(
    identities: &mut Vec<AgentIdentity>,
    mut preferred: Vec<KeyData>,
    certificates: &[Certificate],
) {
    preferred.extend(certificates.iter().map(|certificate| certificate.public_key().clone()));
    // `false` sorts first. The sort is stable, so the other keys keep the agent's order.
    identities.sort_by_key(|identity| !preferred.contains(identity.public_key().key_data()));

    for certificate in certificates {
        let bare_key = identities.iter().position(|identity| {
            certificate_of(identity).is_none() && identity.public_key().key_data() == certificate.public_key()
        });
        if let Some(at) = bare_key {
            identities.insert(at, certificate.clone().into());
        }
    }
}

fn certificate_of(identity: &AgentIdentity) -> Option<&Certificate> {
    match identity {
        AgentIdentity::Certificate { certificate, .. } => Some(certificate),
        AgentIdentity::PublicKey { .. } => None,
    }
}
