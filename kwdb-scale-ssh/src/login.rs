//! Authentication: tries each configured login method that the server offers, in order.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::secret::Secret;
use russh::client::{AuthResult, Handle, KeyboardInteractiveAuthResponse as Reply};
use russh::keys::agent::AgentIdentity;
use russh::keys::agent::client::AgentClient;
use russh::keys::ssh_key::public::KeyData;
use russh::keys::{Algorithm, Certificate, HashAlg, PrivateKey, PrivateKeyWithHashAlg};
use russh::{AgentAuthError, MethodKind, MethodSet};
use tokio::time::timeout;

use crate::client::{Client, Loss, Lost};
use crate::config::{Agent, Answer, KeyFile, Login, SshHost};
use crate::error::{KEY_FOR_PASSWORD, blocking, config, plain, unreachable};
use crate::keys::{CertificateOf, KeySigner, Keys, certificate, public_key};

/// Maximum number of rounds in a keyboard-interactive login. A server may need several: password, code, new
/// password.
const MOST_ROUNDS: usize = 10;
/// Maximum number of answered prompts, and of unanswered ones, that an error lists.
const MOST_PROMPTS: usize = 4;
const LONGEST_PROMPT: usize = 60;
/// Maximum number of consecutive logins that a server may require (`AuthenticationMethods`).
const MOST_STAGES: usize = 8;
/// Time without a reply to a password after which we suspect that the server wants it changed.
const PASSWORD_REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the connection's task to finish after a disconnect. No network is involved.
const ENDING: Duration = Duration::from_secs(1);

/// Logs in. If this fails, nothing was done on the host.
pub(crate) async fn log_in(
    handle: &mut Handle<Client>,
    lost: &Lost,
    host: &SshHost,
    keys: &Keys,
    time_limit: Duration,
) -> Result<(), PortError> {
    let mut login = Attempts {
        handle,
        lost,
        host,
        time_limit,
        offered: None,
        accepted: Vec::new(),
        tried: Vec::new(),
        used: Vec::new(),
        declined: Vec::new(),
        refused: Vec::new(),
        unusable: None,
    };
    let mut methods: Vec<_> = host.logins.iter().map(|method| (method, true)).collect();
    for _ in 0..MOST_STAGES {
        match login.stage(&mut methods, keys).await? {
            Step::Done => return Ok(()),
            // The next stage may accept a method that the server did not offer or accept before.
            Step::Further => {}
            Step::Declined | Step::Unusable => break,
        }
    }
    match login.unusable.take() {
        // Nothing reached the server, so the unusable key or agent is the cause.
        Some(error) if login.tried.is_empty() && login.accepted.is_empty() => Err(error),
        Some(error) => Err(login.refused("").with_source(error)),
        None => Err(login.refused("")),
    }
}

/// The result of trying one login method.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Logged in.
    Done,
    /// The server accepted it, but requires another login.
    Further,
    /// The server rejected it, or does not currently offer the method.
    Declined,
    /// The key or agent cannot be used on this machine.
    Unusable,
}

struct Attempts<'a> {
    handle: &'a mut Handle<Client>,
    lost: &'a Lost,
    host: &'a SshHost,
    /// Timeout for connecting and logging in together.
    time_limit: Duration,
    /// The methods that the server offers; `None` until it has listed them.
    offered: Option<MethodSet>,
    /// Descriptions of the logins that partially succeeded, for the error message.
    accepted: Vec<String>,
    /// Descriptions of the logins rejected in the current stage, for the error message.
    tried: Vec<String>,
    /// Keys that the server accepted. It accepts no key twice.
    used: Vec<KeyData>,
    /// Keys rejected in the current stage. Offering one again would waste one of the server's limited
    /// attempts.
    declined: Vec<KeyData>,
    /// Certificates rejected in the current stage.
    refused: Vec<Certificate>,
    /// The error of the first key or agent that could not be used. Another may still succeed.
    unusable: Option<PortError>,
}

impl Attempts<'_> {
    /// Tries each login method until the server accepts one. Clears the flag of a method that turns out to be
    /// unusable.
    async fn stage(&mut self, methods: &mut [(&Login, bool)], keys: &Keys) -> Result<Step, PortError> {
        for (method, usable) in methods.iter_mut().filter(|(_, usable)| *usable) {
            let step = match method {
                Login::Key(file) if self.offers(MethodKind::PublicKey) => match keys.open(file).await {
                    Ok((key, certificate)) => self.key(file, key, certificate).await?,
                    Err(error) => self.cannot_use(error),
                },
                Login::Agent(agent) if self.offers(MethodKind::PublicKey) => {
                    match identities(agent, self.time_limit / 3).await {
                        Ok((signer, identities)) => self.agent(signer, identities).await?,
                        Err(error) => self.cannot_use(error),
                    }
                }
                Login::Password(password) if self.offers(MethodKind::Password) => {
                    self.password(password).await?
                }
                Login::KeyboardInteractive(answers) if self.offers(MethodKind::KeyboardInteractive) => {
                    self.dialogue(answers).await?
                }
                // The server does not offer that method.
                _ => Step::Declined,
            };
            match step {
                Step::Done | Step::Further => return Ok(step),
                Step::Declined => {}
                Step::Unusable => *usable = false,
            }
        }
        Ok(Step::Declined)
    }

    fn refused(&self, more: &str) -> PortError {
        let tried = match self.tried.is_empty() {
            true => "none of the given login methods applies".to_owned(),
            false => format!("it did not accept {}", self.tried.join(", nor ")),
        };
        let (tried, cure) = match self.accepted.is_empty() {
            true => (tried, self.credentials_advice()),
            false => (
                format!(
                    "it accepted {}, and requires a further login: {tried}",
                    self.accepted.join(", then ")
                ),
                "configure that login method too".to_owned(),
            ),
        };
        let offered: Vec<String> = self.offered.iter().flat_map(|set| set.iter()).map(String::from).collect();
        let offered = match offered.is_empty() {
            true => String::new(),
            false => format!("; it offers {}", offered.join(", ")),
        };
        PortError::new(
            PortErrorKind::Authentication,
            format!(
                "'{}' rejected the login of '{}': {tried}{offered}{more}; {cure}",
                self.host.shown(),
                self.host.user
            ),
        )
    }

    /// Says what to do if the server accepted none of the logins.
    fn credentials_advice(&self) -> String {
        let has_password = self
            .host
            .logins
            .iter()
            .any(|login| matches!(login, Login::Password(_) | Login::KeyboardInteractive(_)));
        if has_password {
            return "give a user, and a key or password, that it accepts".to_owned();
        }

        let takes_password =
            self.offers(MethodKind::Password) || self.offers(MethodKind::KeyboardInteractive);
        if !takes_password {
            "give a user and a key that it accepts".to_owned()
        } else if self.offers(MethodKind::PublicKey) {
            format!("give a user and a key that it accepts; {KEY_FOR_PASSWORD}")
        } else {
            format!("set 'PubkeyAuthentication yes' in its sshd_config; {KEY_FOR_PASSWORD}")
        }
    }

    fn cannot_use(&mut self, error: PortError) -> Step {
        tracing::debug!(error = error.chain(), "a login method cannot be used");
        self.unusable.get_or_insert(error);
        Step::Unusable
    }

    fn offers(&self, method: MethodKind) -> bool {
        self.offered.as_ref().is_none_or(|set| set.contains(&method))
    }

    /// Returns `true` if the key was already accepted, or was rejected in this stage.
    fn had(&self, key: &KeyData) -> bool {
        self.used.contains(key) || self.declined.contains(key)
    }

    /// Records the server's reply to the login attempt that `what` describes.
    async fn take(
        &mut self,
        what: impl Into<String>,
        result: Result<AuthResult, russh::Error>,
    ) -> Result<Step, PortError> {
        match result {
            Ok(AuthResult::Success) => return Ok(Step::Done),
            Ok(AuthResult::Failure { remaining_methods, partial_success }) => {
                // russh reports a disconnect as a failure with no remaining methods.
                if !self.handle.is_closed() {
                    self.offered = Some(remaining_methods);
                    if !partial_success {
                        self.tried.push(what.into());
                        return Ok(Step::Declined);
                    }
                    // A new stage begins, in which the server may accept what it rejected before.
                    self.declined.clear();
                    self.refused.clear();
                    self.tried.clear();
                    self.accepted.push(what.into());
                    return Ok(Step::Further);
                }
            }
            Err(e) if !self.handle.is_closed() => {
                return Err(
                    unreachable(format!("the login to '{}' failed", self.host.shown())).with_source(e)
                );
            }
            Err(_) => {}
        }
        let told = self.told().await;
        // After the last allowed attempt, sshd does not reply but disconnects with a reason.
        if self.offered.is_none() && told.is_none() {
            let message = format!("'{}' closed the connection during the login", self.host.shown());
            return Err(unreachable(message));
        }
        self.tried.push(what.into());
        let told = told.map(|words| format!(", '{words}'")).unwrap_or_default();
        Err(self.refused(&format!(
            "; it closed the connection{told} (too many attempts, MaxAuthTries in its sshd_config, or none allowed)"
        )))
    }

    /// Returns the reason that the server gave for disconnecting, if any.
    async fn told(&mut self) -> Option<String> {
        // The reason is stored before the connection's task ends, so wait for the task.
        let _ = timeout(ENDING, &mut *self.handle).await;
        match self.lost.lock().ok()?.clone()? {
            Loss::Disconnected(words) => Some(words),
            Loss::Broke(_) => None,
        }
    }

    /// Like [`Self::take`], and remembers the key so that it is not offered again.
    async fn take_key(
        &mut self,
        what: impl Into<String>,
        key: KeyData,
        result: Result<AuthResult, russh::Error>,
    ) -> Result<Step, PortError> {
        let step = self.take(what, result).await?;
        match step {
            Step::Further => self.used.push(key),
            Step::Declined => self.declined.push(key),
            Step::Done | Step::Unusable => {}
        }
        Ok(step)
    }

    /// Like [`Self::take`], and remembers the certificate. If it is rejected, its bare key may still be
    /// tried.
    async fn take_certificate(
        &mut self,
        what: impl Into<String>,
        certificate: Certificate,
        result: Result<AuthResult, russh::Error>,
    ) -> Result<Step, PortError> {
        let step = self.take(what, result).await?;
        match step {
            Step::Further => self.used.push(certificate.public_key().clone()),
            Step::Declined => self.refused.push(certificate),
            Step::Done | Step::Unusable => {}
        }
        Ok(step)
    }

    async fn password(&mut self, password: &Secret) -> Result<Step, PortError> {
        let asked = self.handle.authenticate_password(&self.host.user, password.expose());
        match timeout(PASSWORD_REPLY_TIMEOUT, asked).await {
            Ok(result) => self.take("the password", result).await,
            Err(_) => self.unanswered().await,
        }
    }

    /// Handles a password that got no reply. russh silently drops a server's request to change the password
    /// (SSH_MSG_USERAUTH_PASSWD_CHANGEREQ). Such a server does reply to the next request, so a `none` request
    /// ends the wait. A server that is merely slow replies to the password first.
    async fn unanswered(&mut self) -> Result<Step, PortError> {
        let result = self.handle.authenticate_none(&self.host.user).await;
        let (shown, user) = (self.host.shown(), &self.host.user);
        match result {
            // The reply to the `none` request is still pending, so no other method can be tried on this
            // connection.
            Ok(AuthResult::Failure { partial_success: true, .. }) => Err(unreachable(format!(
                "'{shown}' took too long to check the password of '{user}': try again"
            ))),
            Ok(AuthResult::Failure { .. }) if !self.handle.is_closed() => Err(PortError::new(
                PortErrorKind::Authentication,
                format!(
                    "'{shown}' rejected the login of '{user}': the password is wrong, or it has expired and \
                     must be changed by logging in with ssh"
                ),
            )),
            result => self.take("the password", result).await,
        }
    }

    async fn dialogue(&mut self, answers: &[Answer]) -> Result<Step, PortError> {
        let mut reply = self.handle.authenticate_keyboard_interactive_start(&self.host.user, None).await;
        // The first few prompts with and without an answer, for the error message.
        let (mut asked, mut unknown) = (Vec::new(), Vec::new());
        for _ in 0..MOST_ROUNDS {
            let responses = match reply {
                Ok(Reply::InfoRequest { ref prompts, .. }) => {
                    let mut responses = Vec::new();
                    for prompt in prompts {
                        let answer = answers.iter().find(|a| prompt.prompt.contains(&a.prompt));
                        let list = if answer.is_some() { &mut asked } else { &mut unknown };
                        if list.len() < MOST_PROMPTS {
                            list.push(format!("'{}'", plain(&prompt.prompt, LONGEST_PROMPT)));
                        }
                        // An empty response ends the dialogue cleanly, so the next method can use this
                        // connection.
                        responses.push(answer.map(|a| a.secret.expose().to_owned()).unwrap_or_default());
                    }
                    responses
                }
                result => {
                    let result = match result {
                        Ok(Reply::Failure { remaining_methods, partial_success }) => {
                            Ok(AuthResult::Failure { remaining_methods, partial_success })
                        }
                        Ok(_) => Ok(AuthResult::Success),
                        Err(e) => Err(e),
                    };
                    let mut what = "the answers".to_owned();
                    if !asked.is_empty() {
                        what += &format!(" to {}", asked.join(", "));
                    }
                    if !unknown.is_empty() {
                        what += &format!(" (none is given to {})", unknown.join(", "));
                    }
                    return self.take(what, result).await;
                }
            };
            reply = self.handle.authenticate_keyboard_interactive_respond(responses).await;
        }
        Err(PortError::new(
            PortErrorKind::Authentication,
            format!(
                "'{}' asked more than {MOST_ROUNDS} times in one login: use another login method",
                self.host.shown()
            ),
        ))
    }

    async fn key(
        &mut self,
        file: &KeyFile,
        key: Arc<PrivateKey>,
        certificate: CertificateOf,
    ) -> Result<Step, PortError> {
        let mut shown = format!("the key '{}'", file.path.display());
        let public = key.public_key().key_data().clone();
        if self.used.contains(&public) {
            return Ok(Step::Declined);
        }
        let user = &self.host.user;
        let hash = self.hash_for(&key.algorithm()).await?;
        match certificate {
            Ok(Some(certificate)) if !self.refused.contains(&certificate) => {
                let mut signer = KeySigner(Arc::clone(&key));
                let given = certificate.clone();
                let result = self.handle.authenticate_certificate_with(user, given, hash, &mut signer).await;
                let result = result.map_err(|e| match e {
                    AgentAuthError::Send(_) => russh::Error::SendError,
                    AgentAuthError::Key(e) => e.into(),
                });
                let what = format!("{shown} with its certificate");
                let step = self.take_certificate(what, certificate, result).await?;
                if !matches!(step, Step::Declined) {
                    return Ok(step);
                }
            }
            Ok(_) => {}
            // The key may still be accepted without the certificate.
            Err(error) => shown = format!("{shown} without its certificate ({})", error.chain()),
        }
        if self.had(&public) {
            return Ok(Step::Declined);
        }
        let result = self.handle.authenticate_publickey(user, PrivateKeyWithHashAlg::new(key, hash)).await;
        self.take_key(shown, public, result).await
    }

    /// Selects the signature hash for an RSA key. Fails if the server supports only SHA-1.
    async fn hash_for(&self, algorithm: &Algorithm) -> Result<Option<HashAlg>, PortError> {
        if !matches!(algorithm, Algorithm::Rsa { .. }) {
            return Ok(None);
        }
        match self.handle.best_supported_rsa_hash().await {
            Ok(Some(None)) => Err(PortError::new(
                PortErrorKind::Unsupported,
                format!("'{}' accepts RSA keys with SHA-1 only: use an Ed25519 key", self.host.shown()),
            )),
            Ok(Some(hash)) => Ok(hash),
            // The server did not list its hashes. All servers since 2016 support SHA-256.
            Ok(None) | Err(_) => Ok(Some(HashAlg::Sha256)),
        }
    }

    async fn agent(
        &mut self,
        mut signer: AgentSigner,
        identities: Vec<AgentIdentity>,
    ) -> Result<Step, PortError> {
        signer.time_limit = self.time_limit / 2;
        for identity in &identities {
            if !self.offers(MethodKind::PublicKey) {
                break;
            }
            // A certificate is worth offering even if its bare key was rejected.
            let had = match identity {
                AgentIdentity::PublicKey { key, .. } => self.had(key.key_data()),
                AgentIdentity::Certificate { certificate, .. } => {
                    self.used.contains(certificate.public_key()) || self.refused.contains(certificate)
                }
            };
            if had {
                continue;
            }
            let what = format!("the agent's key {}", identity.public_key().fingerprint(HashAlg::Sha256));
            let hash = self.hash_for(&identity.public_key().algorithm()).await?;
            let user = &self.host.user;
            let result = match identity {
                AgentIdentity::PublicKey { key, .. } => {
                    self.handle.authenticate_publickey_with(user, key.clone(), hash, &mut signer).await
                }
                AgentIdentity::Certificate { certificate, .. } => {
                    self.handle
                        .authenticate_certificate_with(user, certificate.clone(), hash, &mut signer)
                        .await
                }
            };
            match result {
                Ok(result) => {
                    let step = match identity {
                        AgentIdentity::PublicKey { key, .. } => {
                            self.take_key(what, key.key_data().clone(), Ok(result)).await?
                        }
                        AgentIdentity::Certificate { certificate, .. } => {
                            let what = format!("{what} with its certificate");
                            self.take_certificate(what, certificate.clone(), Ok(result)).await?
                        }
                    };
                    if !matches!(step, Step::Declined) {
                        return Ok(step);
                    }
                }
                // Stop using the agent: its late reply would be mistaken for the reply to the next request.
                Err(_) if signer.silent => {
                    return Ok(self.cannot_use(silent(&signer.shown, signer.time_limit)));
                }
                // The agent refused to sign, for example because confirmation was denied or a token was
                // unplugged.
                Err(e) => {
                    tracing::debug!(error = %e, "{what} could not be used");
                    self.tried.push(format!("{what} (which the agent would not use)"));
                }
            }
        }
        Ok(Step::Declined)
    }
}

/// An agent client with a timeout for signing.
struct AgentSigner {
    client: AgentClient<tokio::net::UnixStream>,
    /// The socket path, for messages.
    shown: String,
    time_limit: Duration,
    /// Set once a request has timed out.
    silent: bool,
    /// Certificates read from files. The agent holds only their keys.
    certificates: Vec<Certificate>,
}

impl russh::Signer for AgentSigner {
    type Error = AgentAuthError;

    async fn auth_sign(
        &mut self,
        key: &AgentIdentity,
        hash: Option<HashAlg>,
        data: Vec<u8>,
    ) -> Result<Vec<u8>, AgentAuthError> {
        let plain: AgentIdentity;
        let mut key = key;
        if certificate_of(key).is_some_and(|certificate| self.certificates.contains(certificate)) {
            plain = key.public_key().into_owned().into();
            key = &plain;
        }
        let signing = self.client.auth_sign(key, hash, data);
        timeout(self.time_limit, signing).await.unwrap_or_else(|_| {
            self.silent = true;
            Err(russh::keys::Error::IO(ErrorKind::TimedOut.into()).into())
        })
    }
}

fn silent(shown: &str, time_limit: Duration) -> PortError {
    let message =
        format!("the SSH agent at '{shown}' did not answer within {time_limit:?}: end it and start another");
    PortError::new(PortErrorKind::Authentication, message)
}

/// Connects to the agent and returns the identities to offer, each key after its certificates. Fails if there
/// is none.
async fn identities(
    agent: &Agent,
    time_limit: Duration,
) -> Result<(AgentSigner, Vec<AgentIdentity>), PortError> {
    let socket = match &agent.socket {
        Some(socket) => socket.clone(),
        None => std::env::var_os("SSH_AUTH_SOCK")
            .map(PathBuf::from)
            .ok_or_else(|| config("no SSH agent is known: SSH_AUTH_SOCK is not set"))?,
    };
    let shown = socket.display().to_string();
    let listing = timeout(time_limit, listed(agent, &socket, &shown)).await;
    let (client, identities, certificates) = listing.unwrap_or_else(|_| Err(silent(&shown, time_limit)))?;
    Ok((AgentSigner { client, shown, time_limit, silent: false, certificates }, identities))
}

/// Does the work of [`identities`] without the timeout. Also returns the certificates read from files.
async fn listed(
    agent: &Agent,
    socket: &Path,
    shown: &str,
) -> Result<(AgentClient<tokio::net::UnixStream>, Vec<AgentIdentity>, Vec<Certificate>), PortError> {
    let mut client = AgentClient::connect_uds(socket).await.map_err(|e| {
        PortError::new(
            PortErrorKind::Authentication,
            format!(
                "no SSH agent answers at '{shown}': start one, or correct SSH_AUTH_SOCK or IdentityAgent"
            ),
        )
        .with_source(e)
    })?;
    let fault = |why: &str| {
        PortError::new(PortErrorKind::Authentication, format!("the SSH agent at '{shown}' {why}"))
    };
    let files = agent.clone();
    let (only, mut first, mut certificates) = blocking(move || {
        let only = files.only.iter().map(|path| public_key(path)).collect::<Result<Vec<_>, _>>()?;
        let first: Vec<KeyData> = files.first.iter().filter_map(|path| public_key(path).ok()).collect();
        let certificates: Vec<Certificate> =
            files.certificates.iter().filter_map(|path| certificate(path).ok()).collect();
        Ok((only, first, certificates))
    })
    .await?;
    let mut identities = client
        .request_identities()
        .await
        .map_err(|e| fault("does not list its keys: unlock it, or start another").with_source(e))?;
    identities.retain(|i| only.is_empty() || only.contains(i.public_key().key_data()));
    certificates.retain(|c| !identities.iter().any(|i| certificate_of(i) == Some(c)));
    first.extend(certificates.iter().map(|c| c.public_key().clone()));
    // The sort is stable, so the other keys keep the agent's order.
    identities.sort_by_key(|i| !first.contains(i.public_key().key_data()));
    for certificate in &certificates {
        let is_its = |i: &AgentIdentity| {
            certificate_of(i).is_none() && i.public_key().key_data() == certificate.public_key()
        };
        if let Some(at) = identities.iter().position(is_its) {
            identities.insert(at, certificate.clone().into());
        }
    }
    match identities.is_empty() {
        true => Err(fault(&format!("has no matching key: add one (ssh-add); {KEY_FOR_PASSWORD}"))),
        false => Ok((client, identities, certificates)),
    }
}

fn certificate_of(identity: &AgentIdentity) -> Option<&Certificate> {
    match identity {
        AgentIdentity::Certificate { certificate, .. } => Some(certificate),
        AgentIdentity::PublicKey { .. } => None,
    }
}
