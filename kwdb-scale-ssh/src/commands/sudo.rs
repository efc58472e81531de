//! Follows sudo's question for a password in one command.

use kwdb_scale_core::secret::Secret;

use crate::login::lockout::{Offer, Verdict};

#[derive(Default)]
pub(crate) enum SudoDialogue {
    /// No password is configured, or it is no longer needed.
    #[default]
    Over,
    /// sudo has not prompted yet.
    Unasked(Offer),
    /// sudo has prompted, and waits for the password.
    Asked(Offer),
    /// The password was sent, and sudo's verdict is not known yet.
    Answered(Offer),
    /// The password is held back for this reason, so sudo runs without asking.
    HeldBack(String),
    /// The command cannot run, for this reason.
    Refused(String),
}

impl SudoDialogue {
    /// Returns the state before sudo has run. `offer` has the password and the right to send it, or is `None`
    /// if no password is configured.
    pub(crate) fn new(offer: Option<Offer>) -> Self {
        let Some(offer) = offer else { return Self::Over };
        offer.why_held_back().map_or(Self::Unasked(offer), Self::HeldBack)
    }

    /// Reads all that the host has printed before the start of the command.
    /// A first prompt asks for the password, and a second one means that sudo has rejected it.
    pub(crate) fn read(&mut self, output: &str, prompt: &str) {
        let prompts = output.matches(prompt).count();
        *self = match std::mem::take(self) {
            Self::Unasked(offer) if prompts > 0 => Self::Asked(offer),
            // With `passwd_tries=1`, sudo does not ask again.
            Self::Answered(offer) if prompts > 1 || output.contains("incorrect password attempt") => {
                offer.record(Verdict::Rejected);
                Self::Refused("sudo did not accept the password: correct it".to_owned())
            }
            // The password was rejected earlier, so sudo ran without a prompt, and now says that it needs
            // one.
            Self::HeldBack(why) if output.contains("password is required") => Self::without_password(&why),
            unchanged => unchanged,
        };
    }

    /// Returns the password to type if sudo is waiting for it. May wait while another host tries the same
    /// password. One that was rejected lately is not sent, lest the account be locked: this then returns
    /// `None`, and the state becomes `Refused`. Cancel safe.
    pub(crate) async fn answer(&mut self) -> Option<Secret> {
        let Self::Asked(offer) = self else { return None };
        let password_or_reason = offer.await_turn().await;

        *self = match (std::mem::take(self), &password_or_reason) {
            (_, Err(why)) => Self::without_password(why),
            (Self::Asked(offer), Ok(_)) => Self::Answered(offer),
            (unchanged, Ok(_)) => unchanged,
        };
        password_or_reason.ok()
    }

    fn without_password(why: &str) -> Self {
        Self::Refused(format!("sudo needs the password, but {why}: correct it"))
    }

    /// Ends the dialogue because the command has started. That proves a password that was sent to be right.
    pub(crate) fn note_start(&mut self) {
        if let Self::Answered(offer) = std::mem::take(self) {
            offer.record(Verdict::Accepted);
        }
    }

    /// Sends no password from now on. If one was already sent, it is still recorded whether sudo accepts it.
    pub(crate) fn withhold(&mut self) {
        if matches!(self, Self::Unasked(_) | Self::Asked(_)) {
            *self = Self::Over;
        }
    }

    pub(crate) fn refusal(&self) -> Option<&str> {
        let Self::Refused(why) = self else { return None };
        Some(why)
    }
}
