//! Authentication: tries each configured login method that the server offers, in order.

mod agent;
pub(crate) mod keys;
pub(crate) mod lockout;

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::secret::Secret;
use russh::client::{AuthResult, Handle, KeyboardInteractiveAuthResponse as Reply};
use russh::keys::agent::AgentIdentity;
use russh::keys::ssh_key::public::KeyData;
use russh::keys::{Algorithm, Certificate, HashAlg, PrivateKey, PrivateKeyWithHashAlg};
use russh::{AgentAuthError, MethodKind, MethodSet};
use tokio::time::timeout;

use crate::client::{Client, Loss, SharedLoss};
use crate::config::{Answer, KeyFile, Login, SshHost};
use crate::error::{KEY_FOR_PASSWORD, sanitize, unreachable_error};
use agent::{AgentSigner, agent_timeout_error, connect_agent};
use keys::{KeyCache, KeySigner, LoadedCertificate};
use lockout::{Lockout, Offer, Purpose, Verdict};

/// Maximum number of rounds in a keyboard-interactive login. A server may need several: password, code, new
/// password.
const MAX_ROUNDS: usize = 10;
const MAX_LISTED_PROMPTS: usize = 4;
const LONGEST_PROMPT: usize = 60;
/// Maximum number of consecutive logins that a server may require (`AuthenticationMethods`).
const MAX_STAGES: usize = 8;
/// Time without a reply to a password after which we suspect that the server wants it changed.
const PASSWORD_REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the connection's task to finish after a disconnect. No network is involved.
const TASK_END_TIMEOUT: Duration = Duration::from_secs(1);

/// Logs in with the host's methods, in order. If this fails, nothing was done on the host. A server may
/// require several logins in a row, such as a key and then a password; each is a *stage*. `lost` tells why
/// the connection ended, if it does, and `lockout` keeps a rejected password from being sent again.
pub(crate) async fn log_in(
    handle: &mut Handle<Client>,
    lost: &SharedLoss,
    host: &SshHost,
    keys: &KeyCache,
    lockout: &Arc<Lockout>,
    time_limit: Duration,
) -> Result<(), PortError> {
    let mut login = Attempts {
        handle,
        lost,
        host,
        lockout,
        time_limit,
        offered: None,
        accepted: Vec::new(),
        rejected: Vec::new(),
        accepted_keys: Vec::new(),
        rejected_keys: Vec::new(),
        rejected_certificates: Vec::new(),
        unusable: None,
    };

    // Each method counts as usable until it proves otherwise.
    let mut methods: Vec<_> = host.logins.iter().map(|method| (method, true)).collect();
    for _ in 0..MAX_STAGES {
        match login.run_stage(&mut methods, keys).await? {
            Outcome::LoggedIn => return Ok(()),
            // The next stage may accept a method that the server did not offer or accept before.
            Outcome::NeedsAnother => {}
            Outcome::Declined | Outcome::Unusable => break,
        }
    }

    let no_detail = "";
    match login.unusable.take() {
        // Nothing reached the server, so the unusable key or agent is the cause.
        Some(error) if login.rejected.is_empty() && login.accepted.is_empty() => Err(error),
        Some(error) => Err(login.rejection_error(no_detail).with_source(error)),
        None => Err(login.rejection_error(no_detail)),
    }
}

#[derive(Clone, Copy, Debug)]
enum Outcome {
    LoggedIn,
    /// The server accepted it, but requires another login.
    NeedsAnother,
    /// The server rejected it, or does not currently offer the method.
    Declined,
    /// The key or agent cannot be used on this machine.
    Unusable,
}

struct Attempts<'a> {
    handle: &'a mut Handle<Client>,
    lost: &'a SharedLoss,
    host: &'a SshHost,
    lockout: &'a Arc<Lockout>,
    /// Timeout for connecting and logging in together.
    time_limit: Duration,
    /// The methods that the server offers; `None` until it has listed them.
    offered: Option<MethodSet>,
    /// Descriptions of the logins that partially succeeded, for the error message.
    accepted: Vec<String>,
    /// Descriptions of the logins rejected in the current stage, for the error message.
    rejected: Vec<String>,
    /// Keys that the server accepted. It accepts no key twice.
    accepted_keys: Vec<KeyData>,
    /// Keys rejected in the current stage. Offering one again would waste one of the server's limited
    /// attempts.
    rejected_keys: Vec<KeyData>,
    rejected_certificates: Vec<Certificate>,
    /// The error of the first key or agent that could not be used. Another may still succeed.
    unusable: Option<PortError>,
}

impl Attempts<'_> {
    /// Tries each login method until the server accepts one. A server may demand several, such as a key and
    /// then a password, and each takes one call. The flag beside a method is cleared if it is unusable, so
    /// that later calls skip it.
    async fn run_stage(
        &mut self,
        methods: &mut [(&Login, bool)],
        keys: &KeyCache,
    ) -> Result<Outcome, PortError> {
        for (method, usable) in methods.iter_mut().filter(|(_, usable)| *usable) {
            let outcome = self.try_method(method, keys).await?;
            match outcome {
                Outcome::LoggedIn | Outcome::NeedsAnother => return Ok(outcome),
                Outcome::Declined => {}
                Outcome::Unusable => *usable = false,
            }
        }
        Ok(Outcome::Declined)
    }

    /// Tries one login method, if the server offers it. An error ends the whole login.
    async fn try_method(&mut self, method: &Login, keys: &KeyCache) -> Result<Outcome, PortError> {
        // A login without credentials makes the server list its methods. Do that first, or a server that
        // takes no passwords would seem to have rejected this one.
        if self.offered.is_none() && matches!(method, Login::Password(_) | Login::KeyboardInteractive(_)) {
            match self.handle.authenticate_none(&self.host.user).await {
                Ok(AuthResult::Failure { remaining_methods, .. }) if !self.handle.is_closed() => {
                    self.offered = Some(remaining_methods)
                }
                other => return self.record_reply("the login", other).await,
            }
        }

        let outcome = match method {
            Login::Key(file) if self.offers(MethodKind::PublicKey) => match keys.open(file).await {
                Ok((key, certificate)) => self.try_key_file(file, key, certificate).await?,
                Err(error) => self.record_unusable(error),
            },
            Login::Agent(agent) if self.offers(MethodKind::PublicKey) => {
                let time_to_list_keys = self.time_limit / 3;
                match connect_agent(agent, time_to_list_keys).await {
                    Ok((signer, identities)) => self.try_agent(signer, identities).await?,
                    Err(error) => self.record_unusable(error),
                }
            }
            Login::Password(password) if self.offers(MethodKind::Password) => {
                self.try_password(password).await?
            }
            Login::KeyboardInteractive(answers) if self.offers(MethodKind::KeyboardInteractive) => {
                self.try_keyboard_interactive(answers).await?
            }
            // The server does not offer that method.
            _ => Outcome::Declined,
        };
        Ok(outcome)
    }

    /// Builds the error for a rejected login: what was tried, what the server offers, and advice. `more` is
    /// an optional further clause before the advice.
    fn rejection_error(&self, more: &str) -> PortError {
        let mut reason = if self.rejected.is_empty() {
            "none of the given login methods applies".to_owned()
        } else {
            format!("it did not accept {}", self.rejected.join(", nor "))
        };
        if !self.accepted.is_empty() {
            let accepted = self.accepted.join(", then ");
            reason = format!("it accepted {accepted}, and requires a further login: {reason}");
        }

        let offered: Vec<String> = self.offered.iter().flat_map(|set| set.iter()).map(String::from).collect();
        if !offered.is_empty() {
            reason += &format!("; it offers {}", offered.join(", "));
        }

        let advice = if self.accepted.is_empty() {
            self.credentials_advice()
        } else {
            "configure that login method too".to_owned()
        };
        let message = format!(
            "'{}' rejected the login of '{}': {reason}{more}; {advice}",
            self.host.endpoint(),
            self.host.user
        );
        PortError::new(PortErrorKind::Authentication, message)
    }

    fn credentials_advice(&self) -> String {
        let has_password = self
            .host
            .logins
            .iter()
            .any(|login| matches!(login, Login::Password(_) | Login::KeyboardInteractive(_)));
        if has_password {
            return "give a user, and a key or password, that it accepts".to_owned();
        }

        // Only keys are configured. If the server takes passwords, `KEY_FOR_PASSWORD` says how to install a
        // key with one.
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

    /// Notes that a key or an agent cannot be used. Keeps the first such error, in case no method succeeds.
    fn record_unusable(&mut self, error: PortError) -> Outcome {
        tracing::debug!(error = error.chain(), "a login method cannot be used");
        self.unusable.get_or_insert(error);
        Outcome::Unusable
    }

    fn offers(&self, method: MethodKind) -> bool {
        self.offered.as_ref().is_none_or(|set| set.contains(&method))
    }

    fn has_offered_key(&self, key: &KeyData) -> bool {
        self.accepted_keys.contains(key) || self.rejected_keys.contains(key)
    }

    async fn record_reply(
        &mut self,
        what: impl Into<String>,
        result: Result<AuthResult, russh::Error>,
    ) -> Result<Outcome, PortError> {
        match result {
            Ok(AuthResult::Success) => Ok(Outcome::LoggedIn),
            // russh reports a disconnect as a failure with no remaining methods.
            _ if self.handle.is_closed() => Err(self.disconnect_error(what.into()).await),
            Ok(AuthResult::Failure { remaining_methods, partial_success }) => {
                self.offered = Some(remaining_methods);
                if !partial_success {
                    self.rejected.push(what.into());
                    return Ok(Outcome::Declined);
                }

                // The server has accepted this login, but demands another, such as a password after a key. It
                // may now accept what it rejected before.
                self.rejected_keys.clear();
                self.rejected_certificates.clear();
                self.rejected.clear();
                self.accepted.push(what.into());
                Ok(Outcome::NeedsAnother)
            }
            Err(e) => {
                Err(unreachable_error(format!("the login to '{}' failed", self.host.endpoint()))
                    .with_source(e))
            }
        }
    }

    async fn disconnect_error(&mut self, what: String) -> PortError {
        let reason = self.disconnect_reason().await;
        // The server has neither listed its login methods nor given a reason, so nothing points to a
        // rejection.
        if self.offered.is_none() && reason.is_none() {
            return unreachable_error(format!(
                "'{}' closed the connection during the login",
                self.host.endpoint()
            ));
        }

        // After the last allowed attempt, sshd does not reply but disconnects with a reason.
        self.rejected.push(what);
        let reason = reason.map(|reason| format!(", '{reason}'")).unwrap_or_default();
        self.rejection_error(&format!(
            "; it closed the connection{reason} (too many attempts, MaxAuthTries in its sshd_config, or none \
             allowed)"
        ))
    }

    async fn disconnect_reason(&mut self) -> Option<String> {
        // The reason is stored before the connection's task ends, so wait for the task.
        let _ = timeout(TASK_END_TIMEOUT, &mut *self.handle).await;
        match self.lost.lock().ok()?.clone()? {
            Loss::Disconnected(reason) => Some(reason),
            Loss::Broke(_) => None,
        }
    }

    /// Records the server's reply to a login with `key`, so that the key is not offered again.
    async fn record_key_reply(
        &mut self,
        what: impl Into<String>,
        key: KeyData,
        result: Result<AuthResult, russh::Error>,
    ) -> Result<Outcome, PortError> {
        let outcome = self.record_reply(what, result).await?;
        match outcome {
            Outcome::NeedsAnother => self.accepted_keys.push(key),
            Outcome::Declined => self.rejected_keys.push(key),
            Outcome::LoggedIn | Outcome::Unusable => {}
        }
        Ok(outcome)
    }

    /// Records the server's reply to a login with `certificate`, so that it is not offered again. If it is
    /// rejected, its bare key may still be tried.
    async fn record_certificate_reply(
        &mut self,
        what: impl Into<String>,
        certificate: Certificate,
        result: Result<AuthResult, russh::Error>,
    ) -> Result<Outcome, PortError> {
        let outcome = self.record_reply(what, result).await?;
        match outcome {
            Outcome::NeedsAnother => self.accepted_keys.push(certificate.public_key().clone()),
            Outcome::Declined => self.rejected_certificates.push(certificate),
            Outcome::LoggedIn | Outcome::Unusable => {}
        }
        Ok(outcome)
    }

    /// Sends the password, and records whether the host accepted it. One that was rejected lately is not sent
    /// again, because that could lock the account.
    async fn try_password(&mut self, password: &Secret) -> Result<Outcome, PortError> {
        let Some(offer) = self.await_turn(Purpose::Login, password).await else {
            return Ok(Outcome::Declined);
        };

        let asked = self.handle.authenticate_password(&self.host.user, password.expose());
        let result = match timeout(PASSWORD_REPLY_TIMEOUT, asked).await {
            Ok(result) => self.record_reply("the password", result).await,
            Err(_) => self.handle_unanswered_password().await,
        };
        record_verdict(offer, &result);
        result
    }

    /// Waits for the right to send the password to this host. An untested password goes to one host at a
    /// time, so that a wrong one cannot lock the account. Returns `None`, and keeps the reason for the error,
    /// if recent rejections forbid sending it.
    async fn await_turn(&mut self, purpose: Purpose, password: &Secret) -> Option<Offer> {
        let mut offer = self.lockout.offer(self.host, purpose, password).await;
        if let Err(why) = offer.await_turn().await {
            self.rejected.push(format!("the password ({why})"));
            return None;
        }
        Some(offer)
    }

    /// Handles a password that got no reply. russh silently drops a server's request to change the password
    /// (SSH_MSG_USERAUTH_PASSWD_CHANGEREQ). Such a server does reply to the next request, so a `none` request
    /// ends the wait. A server that is merely slow replies to the password first.
    async fn handle_unanswered_password(&mut self) -> Result<Outcome, PortError> {
        let result = self.handle.authenticate_none(&self.host.user).await;
        let shown = self.host.endpoint();
        let user = &self.host.user;
        match result {
            // A slow server has accepted the password, and wants a further login. The reply to the `none`
            // request is still pending, so no other method can be tried on this connection.
            Ok(AuthResult::Failure { partial_success: true, .. }) => Err(unreachable_error(format!(
                "'{shown}' took too long to check the password of '{user}': try again"
            ))),
            // This is either a slow rejection of the password, or the reply to `none` after a request to
            // change it.
            Ok(AuthResult::Failure { .. }) if !self.handle.is_closed() => Err(PortError::new(
                PortErrorKind::Authentication,
                format!(
                    "'{shown}' rejected the login of '{user}': the password is wrong, or it has expired and \
                     must be changed by logging in with ssh"
                ),
            )),
            result => self.record_reply("the password", result).await,
        }
    }

    /// Tries a login in which the server sends prompts, unless the same answers were rejected lately.
    async fn try_keyboard_interactive(&mut self, answers: &[Answer]) -> Result<Outcome, PortError> {
        // Wrong answers can lock the account like a wrong password. So join all prompts and answers into one
        // text, whose rejections are counted like those of a password.
        let all = Secret::new(String::from_iter(
            answers.iter().flat_map(|answer| [answer.prompt.as_str(), answer.secret.expose()]),
        ));
        let Some(offer) = self.await_turn(Purpose::Dialogue, &all).await else {
            return Ok(Outcome::Declined);
        };

        let result = self.answer_prompts(answers).await;
        record_verdict(offer, &result);
        result
    }

    async fn answer_prompts(&mut self, answers: &[Answer]) -> Result<Outcome, PortError> {
        let mut reply = self.handle.authenticate_keyboard_interactive_start(&self.host.user, None).await;
        let mut dialogue = Dialogue::default();

        for _ in 0..MAX_ROUNDS {
            let result = match reply {
                Ok(Reply::InfoRequest { prompts, .. }) => {
                    let responses =
                        prompts.iter().map(|prompt| dialogue.respond(&prompt.prompt, answers)).collect();
                    reply = self.handle.authenticate_keyboard_interactive_respond(responses).await;
                    continue;
                }
                Ok(Reply::Success) => Ok(AuthResult::Success),
                Ok(Reply::Failure { remaining_methods, partial_success }) => {
                    Ok(AuthResult::Failure { remaining_methods, partial_success })
                }
                Err(e) => Err(e),
            };
            return self.record_reply(dialogue.describe(), result).await;
        }

        Err(PortError::new(
            PortErrorKind::Authentication,
            format!(
                "'{}' asked more than {MAX_ROUNDS} times in one login: use another login method",
                self.host.endpoint()
            ),
        ))
    }

    /// Offers the key with its certificate, if it has one, and then without.
    async fn try_key_file(
        &mut self,
        file: &KeyFile,
        key: Arc<PrivateKey>,
        certificate: LoadedCertificate,
    ) -> Result<Outcome, PortError> {
        let mut shown = format!("the key {}", file.source);
        let public = key.public_key().key_data().clone();
        // A server that requires several logins accepts no key twice.
        if self.accepted_keys.contains(&public) {
            return Ok(Outcome::Declined);
        }

        let user = &self.host.user;
        let hash = self.signature_hash_for(&key.algorithm()).await?;
        match certificate {
            Ok(Some(certificate)) if !self.rejected_certificates.contains(&certificate) => {
                let mut signer = KeySigner(Arc::clone(&key));
                let given = certificate.clone();
                let result = self.handle.authenticate_certificate_with(user, given, hash, &mut signer).await;
                let result = result.map_err(|e| match e {
                    AgentAuthError::Send(_) => russh::Error::SendError,
                    AgentAuthError::Key(e) => e.into(),
                });

                let what = format!("{shown} with its certificate");
                let outcome = self.record_certificate_reply(what, certificate, result).await?;
                if !matches!(outcome, Outcome::Declined) {
                    return Ok(outcome);
                }
            }
            Ok(_) => {}
            // The key may still be accepted without the certificate.
            Err(error) => shown = format!("{shown} without its certificate ({})", error.chain()),
        }

        if self.has_offered_key(&public) {
            return Ok(Outcome::Declined);
        }
        let result = self.handle.authenticate_publickey(user, PrivateKeyWithHashAlg::new(key, hash)).await;
        self.record_key_reply(shown, public, result).await
    }

    /// Selects the signature hash for an RSA key. Fails if the server supports only SHA-1.
    async fn signature_hash_for(&self, algorithm: &Algorithm) -> Result<Option<HashAlg>, PortError> {
        if !matches!(algorithm, Algorithm::Rsa { .. }) {
            return Ok(None);
        }
        match self.handle.best_supported_rsa_hash().await {
            // For russh, RSA without a named hash means SHA-1.
            Ok(Some(None)) => Err(PortError::new(
                PortErrorKind::Unsupported,
                format!("'{}' accepts RSA keys with SHA-1 only: use an Ed25519 key", self.host.endpoint()),
            )),
            Ok(Some(hash)) => Ok(hash),
            // The server did not list its hashes. All servers since 2016 support SHA-256.
            Ok(None) | Err(_) => Ok(Some(HashAlg::Sha256)),
        }
    }

    async fn try_agent(
        &mut self,
        mut signer: AgentSigner,
        identities: Vec<AgentIdentity>,
    ) -> Result<Outcome, PortError> {
        // Signing may need a person's confirmation, so it gets half of the login's time.
        signer.time_limit = self.time_limit / 2;
        for identity in &identities {
            if !self.offers(MethodKind::PublicKey) {
                break;
            }
            if self.has_offered_identity(identity) {
                continue;
            }

            let what = format!("the agent's key {}", identity.public_key().fingerprint(HashAlg::Sha256));
            let hash = self.signature_hash_for(&identity.public_key().algorithm()).await?;
            match self.offer_identity(identity, hash, &mut signer).await {
                Ok(reply) => {
                    let outcome = self.record_identity_reply(what, identity, reply).await?;
                    if !matches!(outcome, Outcome::Declined) {
                        return Ok(outcome);
                    }
                }
                // Stop using the agent: its late reply would be mistaken for the reply to the next request.
                Err(_) if signer.timed_out => {
                    return Ok(
                        self.record_unusable(agent_timeout_error(&signer.shown_path, signer.time_limit))
                    );
                }
                // The agent refused to sign, for example because confirmation was denied or a token was
                // unplugged.
                Err(e) => {
                    tracing::debug!(error = %e, "{what} could not be used");
                    self.rejected.push(format!("{what} (which the agent would not use)"));
                }
            }
        }
        Ok(Outcome::Declined)
    }

    /// Returns `true` if the server has already accepted or rejected this identity, so that offering it would
    /// waste an attempt.
    fn has_offered_identity(&self, identity: &AgentIdentity) -> bool {
        match identity {
            AgentIdentity::PublicKey { key, .. } => self.has_offered_key(key.key_data()),
            // A certificate is worth offering even if its bare key was rejected.
            AgentIdentity::Certificate { certificate, .. } => {
                self.accepted_keys.contains(certificate.public_key())
                    || self.rejected_certificates.contains(certificate)
            }
        }
    }

    async fn offer_identity(
        &mut self,
        identity: &AgentIdentity,
        hash: Option<HashAlg>,
        signer: &mut AgentSigner,
    ) -> Result<AuthResult, AgentAuthError> {
        let user = &self.host.user;
        match identity {
            AgentIdentity::PublicKey { key, .. } => {
                self.handle.authenticate_publickey_with(user, key.clone(), hash, signer).await
            }
            AgentIdentity::Certificate { certificate, .. } => {
                self.handle.authenticate_certificate_with(user, certificate.clone(), hash, signer).await
            }
        }
    }

    async fn record_identity_reply(
        &mut self,
        what: String,
        identity: &AgentIdentity,
        reply: AuthResult,
    ) -> Result<Outcome, PortError> {
        match identity {
            AgentIdentity::PublicKey { key, .. } => {
                self.record_key_reply(what, key.key_data().clone(), Ok(reply)).await
            }
            AgentIdentity::Certificate { certificate, .. } => {
                let what = format!("{what} with its certificate");
                self.record_certificate_reply(what, certificate.clone(), Ok(reply)).await
            }
        }
    }
}

/// Records whether a login proved its password right or wrong. Other failures say nothing about it.
fn record_verdict(offer: Offer, result: &Result<Outcome, PortError>) {
    match result {
        Ok(Outcome::LoggedIn | Outcome::NeedsAnother) => offer.record(Verdict::Accepted),
        Ok(Outcome::Declined) => offer.record(Verdict::Rejected),
        Err(error) if error.kind() == PortErrorKind::Authentication => offer.record(Verdict::Rejected),
        Ok(Outcome::Unusable) | Err(_) => {}
    }
}

/// The first few prompts of a keyboard-interactive login, for the error message.
#[derive(Default)]
struct Dialogue {
    answered: Vec<String>,
    unanswered: Vec<String>,
}

impl Dialogue {
    /// Returns the configured answer to a prompt of a keyboard-interactive login. Also keeps the prompt's
    /// text, for the error if the login fails.
    fn respond(&mut self, prompt: &str, answers: &[Answer]) -> String {
        let answer = answers.iter().find(|answer| prompt.contains(&answer.prompt));

        let prompts = if answer.is_some() { &mut self.answered } else { &mut self.unanswered };
        if prompts.len() < MAX_LISTED_PROMPTS {
            prompts.push(format!("'{}'", sanitize(prompt, LONGEST_PROMPT)));
        }

        // An empty response ends the dialogue cleanly, so the next method can use this connection.
        answer.map(|answer| answer.secret.expose().to_owned()).unwrap_or_default()
    }

    /// Names a keyboard-interactive login by its prompts, for an error message: `the answers to 'Password:'`.
    fn describe(&self) -> String {
        let mut what = "the answers".to_owned();
        if !self.answered.is_empty() {
            what += &format!(" to {}", self.answered.join(", "));
        }
        if !self.unanswered.is_empty() {
            what += &format!(" (none is given to {})", self.unanswered.join(", "));
        }
        what
    }
}
