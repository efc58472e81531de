//! Errors and their cures.

use std::fmt;
use std::time::Duration;

use kwdb_scale_core::assess::{Finding, Severity};
use kwdb_scale_core::comparison::CRASH_CHECK;
use kwdb_scale_core::plan::cure::Cure;
use kwdb_scale_core::plan::{Refusal, Violation};
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::topology::ClusterId;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

use crate::next::Next;
use crate::spec::SpecError;

const USUAL_RETRY: Duration = Duration::from_secs(15);

/// An error from a call on a cluster. The cluster was not changed, except by a
/// [recommission](crate::Cluster::recommission) that has failed half-way.
///
/// `Display` prints the input, the reason and the cure on one line. `Debug` prints the same, because that is
/// what `main` shows.
#[non_exhaustive]
pub enum Error {
    /// The configuration, or a file that it names, cannot be used.
    Spec(SpecError),
    /// The cluster cannot be read, because no node answers or the user lacks a privilege.
    Unreadable(PortError),
    /// Checks refuse the change.
    Refused(Refusal),
    /// The plan violates a safety rule, usually because it was edited.
    Unsound {
        /// The id of the plan.
        plan: String,
        /// The broken rules.
        violations: Vec<Violation>,
    },
    /// The plan or journal belongs to another cluster.
    OtherCluster {
        /// The cluster that it was made for.
        wanted: ClusterId,
        /// The cluster that the configuration connects to.
        found: ClusterId,
        /// The name of the configuration, for messages.
        description: String,
    },
    /// The plan clears old data, and was not approved with its own consent token.
    Consent {
        /// The id of the plan.
        plan: String,
        /// The required token.
        wanted: String,
    },
    /// Another operation is running.
    Busy(PortError),
    /// A stopped operation has changed settings that it must still restore. Resume or undo it first.
    Unfinished {
        /// Its id.
        id: String,
        /// The settings, with their current and former values.
        settings: Vec<String>,
    },
    /// The operation has ended and cannot be resumed.
    Ended(String),
    /// Another error, usually from a port. [`Error::reason`] identifies those that callers handle separately.
    Port {
        /// The action that failed.
        what: String,
        /// The error of the port.
        error: PortError,
        /// Set if callers handle this error separately.
        reason: Option<ErrorReason>,
    },
}

/// The reason for an [`Error::Port`] that callers handle separately. Returned by [`Error::reason`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ErrorReason {
    /// The operation cannot be paused: it is a repair, or it is being undone. The request was not stored.
    CannotPause,
    /// An undo would revert the changes of a newer operation.
    UndoRefused,
    /// A journal that the call depends on cannot be read. [`History::damaged`](crate::History::damaged) lists
    /// these.
    JournalDamaged,
    /// The operation was paused, stopped or undone after the caller had read it. Read it again.
    Outdated,
    /// The shared [store](crate::ClusterBuilder::store) is down. Try again later. A wrong configuration never
    /// has this reason, except for an address at which nothing answers.
    StoreDown,
    /// The nodes are [recommissioned](crate::Cluster::recommission), but their `joined` hook has failed.
    HookFailed,
    /// The handle was [closed](crate::Cluster::close), and runs no further operation.
    Closed,
    /// A controller's call to [`Platform::desired`](crate::controller::Platform::desired) has failed, timed
    /// out or panicked.
    PlatformFailed,
    /// A controller's call to its [`Fence`](crate::controller::Fence) has failed, timed out or panicked, or
    /// the node still runs.
    FenceFailed,
    /// A controller's operation was refused or has yielded, because the cluster had changed since the plan
    /// was made.
    OperationRefused,
    /// A controller has not fenced a machine, because too few members confirm that its node alone is down.
    MembersDisagree,
    /// A controller has not fenced a machine, because of an [`Objection`](crate::controller::Objection).
    FenceRefused,
    /// No journal has the id that [`Cluster::operation`](crate::Cluster::operation) has got.
    NoSuchOperation,
    /// The [key](crate::Plan::key) of a start belongs to the operation of another plan.
    KeyReused,
    /// The pause or the undo is stored, but **data may still be moving,** because the cluster or the process that runs the
    /// operation does not answer. Whoever runs it next obeys the request, so it need not be repeated.
    Pending,
    /// A newer operation has made this one obsolete, so it can only be undone.
    Superseded,
}

impl Error {
    /// Returns what an unattended service should do.
    pub fn next(&self) -> Next {
        match (self, self.reason()) {
            // A plan has no journal, so another one would count the same member again.
            (Self::Refused(refusal), _)
                if refusal.findings.iter().any(|found| found.check == CRASH_CHECK) =>
            {
                Next::CallPerson
            }
            (Self::Ended(_), _) | (_, Some(ErrorReason::Closed | ErrorReason::Pending)) => Next::Leave,
            (_, Some(ErrorReason::Outdated)) => Next::RetryAfter(Duration::ZERO),
            _ if self.is_transient() => Next::RetryAfter(self.longest_wait().unwrap_or(USUAL_RETRY)),
            _ => Next::CallPerson,
        }
    }

    fn longest_wait(&self) -> Option<Duration> {
        let waits = self.cures().into_iter().filter_map(|cure| match cure {
            Cure::Wait(time) => Some(time),
            _ => None,
        });
        waits.max()
    }

    /// Returns the possible actions. Empty if the message already names the cure.
    ///
    /// For [`Error::Unfinished`] these are resuming and undoing.
    /// [`History::outlook`](crate::History::outlook) also considers the cluster's state.
    pub fn cures(&self) -> Vec<Cure> {
        match self {
            Self::Refused(refusal) => refusal.cures.clone(),
            Self::Busy(_) => vec![Cure::WAIT_FOR_RUNNING],
            Self::Unfinished { id, .. } => vec![Cure::Resume(id.clone()), Cure::Undo(id.clone())],
            _ => Vec::new(),
        }
    }

    /// Returns the reason for an [`Error::Port`], if it is one that callers handle separately.
    ///
    /// ```no_run
    /// # async fn example(operation: kwdb_scale::Operation) -> Result<(), kwdb_scale::Error> {
    /// use kwdb_scale::ErrorReason;
    ///
    /// match operation.pause().await {
    ///     Err(error) if error.reason() == Some(ErrorReason::CannotPause) => println!("letting it finish: {error}"),
    ///     other => other?,
    /// }
    /// # Ok(()) }
    /// ```
    pub fn reason(&self) -> Option<ErrorReason> {
        match self {
            Self::Port { reason, .. } => *reason,
            _ => None,
        }
    }

    /// Returns `true` if the same call may succeed later, although nobody changes the call or the
    /// configuration.
    ///
    /// For example, another operation runs, no member answers, a new host is still booting, or ranges are
    /// under-replicated. The cause may still need a person, like a member that stays down, so alert if the
    /// error lasts. A full disk or a rejected login is not transient.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Busy(_) => true,
            Self::Unreadable(error) | Self::Port { error, .. } => error.kind().is_transient(),
            Self::Refused(refusal) => refusal.reasons().all(Finding::may_pass),
            Self::Spec(_)
            | Self::Unsound { .. }
            | Self::OtherCluster { .. }
            | Self::Consent { .. }
            | Self::Unfinished { .. }
            | Self::Ended(_) => false,
        }
    }

    /// Returns a short, stable name, such as `refused`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Spec(_) => "spec",
            Self::Unreadable(_) => "unreadable",
            Self::Refused(_) => "refused",
            Self::Unsound { .. } => "unsound",
            Self::OtherCluster { .. } => "other-cluster",
            Self::Consent { .. } => "consent",
            Self::Busy(_) => "busy",
            Self::Unfinished { .. } => "unfinished",
            Self::Ended(_) => "ended",
            Self::Port { .. } => "port",
        }
    }

    /// Returns a JSON object with `kind`, `reason`, `transient`, `message`, `next` and `cures`, and `findings` for a
    /// refusal.
    pub fn to_json(&self) -> Value {
        let mut object = json!({
            "kind": self.kind(),
            "reason": self.reason(),
            "transient": self.is_transient(),
            "message": self.to_string(),
            "next": self.next(),
            "cures": self.cures(),
        });
        if let Self::Refused(refusal) = self
            && let Some(map) = object.as_object_mut()
        {
            map.insert("findings".to_owned(), json!(refusal.findings));
        }
        object
    }

    pub(crate) fn port(what: impl Into<String>, error: PortError) -> Self {
        let reason = error.is_store_outage().then_some(ErrorReason::StoreDown);
        Self::Port { what: what.into(), error, reason }
    }

    pub(crate) fn because(reason: ErrorReason, what: impl Into<String>, error: PortError) -> Self {
        Self::Port { what: what.into(), error, reason: Some(reason) }
    }

    pub(crate) fn refused(check: &str, message: &str, cure: &str, cures: Vec<Cure>) -> Self {
        let finding = Finding::new(check, Severity::Refuse, message).cure(cure);
        Self::Refused(Refusal::with_cures(vec![finding], cures))
    }

    /// Creates a refusal that only a person can cure.
    pub(crate) fn needs_person(check: &str, message: &str, cure: &str) -> Self {
        Self::refused(check, message, cure, vec![Cure::Person(cure.to_owned())])
    }

    pub(crate) fn unreadable(kind: PortErrorKind, why: impl Into<String>) -> Self {
        Self::Unreadable(PortError::new(kind, why))
    }
}

/// Writes [`to_json`](Error::to_json).
impl Serialize for Error {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_json().serialize(serializer)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Spec(error) => error.fmt(f),
            Self::Unreadable(error) | Self::Busy(error) => f.write_str(&error.chain()),
            Self::Refused(refusal) => refusal.fmt(f),
            Self::Unsound { plan, violations } => {
                let lines: Vec<String> = violations.iter().map(ToString::to_string).collect();
                write!(f, "plan {plan} breaks rules; make the plan again: {}", lines.join("; "))
            }
            Self::OtherCluster { wanted, found, description } => write!(
                f,
                "it is for cluster {wanted}, and {description} leads to cluster {found}; check the route, and use the \
                 configuration of its cluster"
            ),
            Self::Consent { plan, wanted } => {
                write!(
                    f,
                    "plan {plan} clears old data; if that is wanted, approve it with the consent {wanted}"
                )
            }
            Self::Unfinished { id, settings } => write!(
                f,
                "an operation was stopped before its end ({id}): {}; resume it, or undo it",
                settings.join(", ")
            ),
            Self::Ended(text) => f.write_str(text),
            Self::Port { what, error, .. } => write!(f, "{what}: {}", error.chain()),
        }
    }
}

/// Prints the readable message, because an error returned from `main` is printed with `Debug`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// `source` returns the [`SpecError`] or [`PortError`] of the variant, for downcasting. `Display` already
/// includes its text.
impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Spec(error) => Some(error),
            Self::Unreadable(error) | Self::Busy(error) | Self::Port { error, .. } => Some(error),
            _ => None,
        }
    }
}

impl From<SpecError> for Error {
    fn from(error: SpecError) -> Self {
        Self::Spec(error)
    }
}
