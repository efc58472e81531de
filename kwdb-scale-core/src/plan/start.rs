//! A plan with what its caller adds when it starts.

use super::Plan;

const LONGEST_CAUSE: usize = 1000;

/// A [`Plan`] that is ready to start, with its [approval](Plan::approve) if it has one.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Start {
    /// The plan.
    pub plan: Plan,
    /// The token that [`Plan::approve`] has got.
    pub consent: Option<String>,
    /// The initiator that [`Plan::by`] has got.
    pub by: Option<String>,
    /// `false` after [`without_counting`](Self::without_counting).
    pub counts_rows: bool,
    /// The key that [`Plan::key`] has got.
    pub key: Option<String>,
    /// The text that [`cause`](Self::cause) has got.
    pub cause: Option<String>,
}

impl Start {
    /// Sets the initiator. See [`Plan::by`].
    pub fn by(self, who: impl Into<String>) -> Self {
        Self { by: Some(who.into()), ..self }
    }

    /// Makes the start safe to repeat. See [`Plan::key`].
    pub fn key(self, key: impl Into<String>) -> Self {
        Self { key: Some(key.into()), ..self }
    }

    /// Sets the reason for the change, such as the number of a ticket. `Past::cause` returns its first 1,000 characters.
    pub fn cause(self, text: impl AsRef<str>) -> Self {
        Self { cause: Some(text.as_ref().chars().take(LONGEST_CAUSE).collect()), ..self }
    }

    /// Lets a repair end without a count of rows, and leave time-series balancing alone, also after a resume. Has no
    /// effect on any other change.
    pub fn without_counting(self) -> Self {
        Self { counts_rows: false, ..self }
    }
}

impl From<Plan> for Start {
    fn from(plan: Plan) -> Self {
        Self { plan, consent: None, by: None, counts_rows: true, key: None, cause: None }
    }
}

impl From<&Plan> for Start {
    fn from(plan: &Plan) -> Self {
        plan.clone().into()
    }
}

impl Plan {
    /// Approves the clearing of old data. `consent` must be the [`consent`](Self::consent) token of
    /// this plan, supplied by a person who has reviewed it. Plans that clear no data do not need approval.
    pub fn approve(self, consent: impl Into<String>) -> Start {
        Start { consent: Some(consent.into()), ..Start::from(self) }
    }

    /// Sets the initiator, such as a user of your service, for `Snapshot::by` and
    /// `Past::by`. The default is the user and machine that run this process.
    ///
    /// The history returns the text as it was given, up to 64 characters. The journal's id has room for 180
    /// bytes of it. An ASCII letter, a digit or one of `._-@` takes one of those, and each byte of any other
    /// character takes three. A longer text is cut.
    ///
    /// A start refuses a text that begins with `controller:` or `controller-unfenced:`, which name a controller.
    pub fn by(self, who: impl Into<String>) -> Start {
        Start::from(self).by(who)
    }

    /// Makes the start safe to repeat, also from another instance or after a crash. If an operation of the cluster
    /// has this key, `Cluster::start` returns that one, whether it runs, has stopped or has ended. A key belongs to one
    /// plan for as long as its journal is kept.
    pub fn key(self, key: impl Into<String>) -> Start {
        Start::from(self).key(key)
    }
}
