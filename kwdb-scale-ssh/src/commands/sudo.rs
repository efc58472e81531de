//! Follows sudo's question for a password in one command.

use kwdb_scale_core::secret::Secret;

use crate::login::lockout::{Offer, Verdict};

// The words of sudo, and those of sudo-rs.
const WRONG_PASSWORD: [&str; 2] = ["incorrect password attempt", "incorrect authentication attempt"];
const MISSING_PASSWORD: [&str; 2] = ["password is required", "interactive authentication is required"];

fn says_any(output: &str, phrases: [&str; 2]) -> bool {
    phrases.iter().any(|phrase| output.contains(phrase))
}

pub(crate) fn demands_password(output: &str) -> bool {
    says_any(output, MISSING_PASSWORD)
}

pub(crate) fn explain_missing_password(why_held_back: &str) -> String {
    format!("sudo needs the password, but {why_held_back}: correct it")
}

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
    HeldBack(Offer, String),
    /// The command cannot run, for this reason.
    Refused(String),
}

impl SudoDialogue {
    /// Returns the state before sudo has run. `offer` has the password and the right to send it, or is `None`
    /// if no password is configured.
    pub(crate) fn new(offer: Option<Offer>) -> Self {
        let Some(offer) = offer else { return Self::Over };
        match offer.why_held_back() {
            Some(why) => Self::HeldBack(offer, why),
            None => Self::Unasked(offer),
        }
    }

    /// Reads all that the host has printed before the start of the command.
    /// A first prompt asks for the password, and a second one means that sudo has rejected it.
    pub(crate) fn read(&mut self, output: &str, prompt: &str) {
        let prompts = output.matches(prompt).count();
        *self = match std::mem::take(self) {
            Self::Unasked(offer) if prompts > 0 => {
                offer.note_demand_by_sudo();
                Self::Asked(offer)
            }
            // With `passwd_tries=1`, sudo does not ask again.
            Self::Answered(offer) if prompts > 1 || says_any(output, WRONG_PASSWORD) => {
                offer.record(Verdict::Rejected);
                Self::Refused("sudo did not accept the password: correct it".to_owned())
            }
            // The password was rejected earlier, so sudo ran without a prompt, and now says that it needs
            // one.
            Self::HeldBack(offer, why) if demands_password(output) => {
                offer.note_demand_by_sudo();
                Self::without_password(&why)
            }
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
        Self::Refused(explain_missing_password(why))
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
