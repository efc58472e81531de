//! The operation lock as a lease.
//!
//! The server measures the lease on its own clock. The holder measures it on a monotonic clock from before
//! its request, so the holder sees it end first.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use kwdb_scale_core::jiff::Timestamp;
use kwdb_scale_core::ports::{LockGuard, OperationLock, PortError, PortErrorKind};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_postgres::types::Type;

use super::PostgresStore;
use super::database::{RETRY, retry_during_outage};
use super::mutex::locked;

const LEASE: Duration = Duration::from_secs(20);
const RENEW_EVERY: Duration = Duration::from_secs(4);

/// `$2` is our token, and `$3` that of an earlier attempt or guard of this handle, which may not be released
/// yet.
const ACQUIRE: &str = "
    INSERT INTO kwscale_lock AS l (name, token, label, renewed_until, extended_until)
    VALUES ($1, $2, $4, clock_timestamp() + $5 * interval '1 s', clock_timestamp())
    ON CONFLICT (name) DO UPDATE
    SET token = $2, label = $4, renewed_until = excluded.renewed_until, extended_until = excluded.extended_until,
        renewal = 0, has_events = false, pause_requested = false
    WHERE l.token IS NULL OR l.token IN ($2, $3)
       OR l.renewed_until <= clock_timestamp() AND ($6 OR l.extended_until <= clock_timestamp())
    RETURNING 1";
const RENEW: &str = "
    UPDATE kwscale_lock
    SET renewed_until = clock_timestamp() + $3 * interval '1 s', renewal = greatest(renewal, $5),
        extended_until = CASE WHEN $5 > renewal THEN clock_timestamp() + $4 * interval '1 s' ELSE extended_until END
    WHERE name = $1 AND token = $2
    RETURNING 1";
const RELEASE: &str = "UPDATE kwscale_lock SET token = NULL WHERE name = $1 AND token = $2";
const HOLDER: &str = "
    SELECT label, renewed_until > clock_timestamp(),
           ceil(extract(epoch FROM greatest(renewed_until, extended_until) - clock_timestamp()))::bigint
    FROM kwscale_lock WHERE name = $1 AND token IS NOT NULL";

#[derive(Default)]
pub(super) struct Claim {
    /// The token of the latest attempt to take the lock.
    token: String,
    /// The label, while a guard holds `token`.
    label: Option<String>,
}

/// The holder's view of its lease.
#[derive(Debug)]
struct State {
    until: Instant,
    /// The extension that the holder wants.
    extended_until: Instant,
    renewals: i64,
    /// The number of times that the lease expired before it was renewed.
    lapses: u32,
    is_lost: bool,
    /// The error of the last renewal, if that has failed.
    last_error: Option<PortError>,
}

#[derive(Debug)]
struct Lease {
    store: PostgresStore,
    token: String,
    state: Mutex<State>,
    renew_now: Notify,
}

#[derive(Debug)]
struct Guard {
    lease: Arc<Lease>,
    renewer: JoinHandle<()>,
}

impl PostgresStore {
    /// Returns the token with which this handle holds the lock.
    pub(super) fn held_token(&self) -> Result<String, PortError> {
        let claim = locked(&self.0.claim);
        if claim.label.is_none() {
            return Err(self.db().error(PortErrorKind::Denied, "only the holder of its lock may write"));
        }
        Ok(claim.token.clone())
    }

    pub(super) fn takeover_error(&self) -> PortError {
        self.db().error(PortErrorKind::Denied, "another process has taken over the lock")
    }

    /// Takes the lock if it is free or has expired, and starts to renew it. `label` tells others who holds
    /// it. A holder extends the lock before an action, which may go on even if the holder dies. Only a repair
    /// may take the lock of a dead holder before that extension ends.
    async fn take_lock(&self, label: &str, purpose: LockPurpose) -> Result<Box<dyn LockGuard>, PortError> {
        if let Some(warning) = self.encoding_warning().await? {
            tracing::warn!(cluster = self.0.name, "{warning}");
        }

        let label = self.storable(&label.replace(char::is_control, " ")).await?;
        let token = self.random_token()?;
        let _one_attempt_at_a_time = self.0.taking.lock().await;
        // The server may still have the token of our previous attempt. That must not keep us out.
        let earlier_token = self.replace_token(&token)?;

        let asked_at = Instant::now();
        let lease_seconds = LEASE.as_secs_f64();
        let is_repair = purpose == LockPurpose::Repair;
        let parameters = [
            self.name_parameter(),
            (&token, Type::TEXT),
            (&earlier_token, Type::TEXT),
            (&label, Type::TEXT),
            (&lease_seconds, Type::FLOAT8),
            (&is_repair, Type::BOOL),
        ];
        // The statement returns a row only if it has taken the lock.
        let is_busy = self.db().query_or_fail_fast(ACQUIRE, &parameters).await?.is_empty();
        if is_busy {
            return Err(match self.read_holder().await? {
                Some(holder) => busy_error(&holder.describe()),
                None => busy_error("an operation that has just ended"),
            });
        }

        locked(&self.0.claim).label = Some(label);
        self.db().set_holds_lock(true);

        let state = State {
            until: asked_at + LEASE,
            extended_until: asked_at,
            renewals: 0,
            lapses: 0,
            is_lost: false,
            last_error: None,
        };
        let lease =
            Arc::new(Lease { store: self.clone(), token, state: state.into(), renew_now: Notify::new() });
        let renewer = tokio::spawn(lease.clone().keep_renewing());
        Ok(Box::new(Guard { renewer, lease }))
    }

    fn random_token(&self) -> Result<String, PortError> {
        let mut random = [0; 16];
        if kwdb_scale_tls::provider().secure_random.fill(&mut random).is_err() {
            return Err(self.db().error(PortErrorKind::Other, "this system has no random numbers"));
        }
        Ok(format!("{:032x}", u128::from_le_bytes(random)))
    }

    /// Records the random token that identifies a new attempt to take the lock, and returns that of the
    /// previous attempt.
    fn replace_token(&self, token: &str) -> Result<String, PortError> {
        let mut claim = locked(&self.0.claim);
        // The label is set until this process releases the lock. Refuse even if the lock was lost meanwhile,
        // because the old operation would otherwise append to its journal with the new token.
        if let Some(holder) = &claim.label {
            return Err(busy_error(&format!("{holder}, in this process")));
        }
        Ok(std::mem::replace(&mut claim.token, token.to_owned()))
    }

    /// Asks the server who has the lock. Returns `None` if it was released or never taken.
    async fn read_holder(&self) -> Result<Option<Holder>, PortError> {
        let db = self.db();
        let Some(row) = db.query_or_fail_fast(HOLDER, &[self.name_parameter()]).await?.pop() else {
            return Ok(None);
        };

        Ok(Some(Holder {
            label: db.column::<&str>(&row, 0)?.replace(char::is_control, " "),
            is_renewing: db.column(&row, 1)?,
            seconds_left: db.column(&row, 2)?,
        }))
    }
}

struct Holder {
    label: String,
    is_renewing: bool,
    seconds_left: i64,
}

impl Holder {
    fn describe(&self) -> String {
        let Self { label, seconds_left, .. } = self;
        if self.is_renewing {
            return format!("{label}; if its process has died, the lock is free in {seconds_left} s");
        }
        format!(
            "{label}, whose process has died during an action; that may run for another {seconds_left} s, and \
             until then only a repair can start"
        )
    }
}

#[derive(Clone, Copy, PartialEq)]
enum LockPurpose {
    Operation,
    Repair,
}

fn busy_error(holder: &str) -> PortError {
    PortError::new(
        PortErrorKind::Denied,
        format!("another operation runs: the store's lock is held by {holder}"),
    )
}

#[async_trait]
impl OperationLock for PostgresStore {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        self.take_lock(label, LockPurpose::Operation).await
    }

    async fn acquire_for_repair(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        self.take_lock(label, LockPurpose::Repair).await
    }

    /// Describes the holder of the lock, unless it has stopped renewing its lease.
    async fn holder(&self) -> Result<Option<String>, PortError> {
        match self.read_holder().await? {
            Some(holder) if holder.is_renewing => Ok(Some(busy_error(&holder.label).to_string())),
            _ => Ok(None),
        }
    }
}

impl Lease {
    /// Renews the lease at intervals, or at once on request, until another process has taken the lock.
    async fn keep_renewing(self: Arc<Self>) {
        self.store.db().reserve_connection().await;

        let mut pause = RENEW_EVERY;
        loop {
            let _ = timeout(pause, self.renew_now.notified()).await;
            pause = match self.renew().await {
                Ok(()) => RENEW_EVERY,
                Err(error) if error.kind() == PortErrorKind::Denied => return,
                Err(_) => RETRY,
            };
        }
    }

    /// Renews the lease on the server. Also sends what is left of its extension, the time for which the lock
    /// stays taken even if this process dies. Fails with `Denied` if another process has taken the lock.
    async fn renew(&self) -> Result<(), PortError> {
        let asked_at = Instant::now();
        let lease_seconds = LEASE.as_secs_f64();
        // Renewals are numbered, so that one that arrives late does not overwrite a newer extension.
        let (extension, renewal_number) = {
            let mut state = locked(&self.state);
            state.renewals += 1;
            let extension_left = state.extended_until.saturating_duration_since(asked_at);
            (extension_left.as_secs_f64(), state.renewals)
        };

        let parameters = [
            self.store.name_parameter(),
            (&self.token, Type::TEXT),
            (&lease_seconds, Type::FLOAT8),
            (&extension, Type::FLOAT8),
            (&renewal_number, Type::INT8),
        ];
        let renewed = self.store.db().query(RENEW, &parameters).await;

        let mut state = locked(&self.state);
        state.last_error = renewed.as_ref().err().cloned();
        // The statement returns no row if the lock no longer has our token.
        if renewed?.is_empty() {
            state.is_lost = true;
            return Err(self.store.takeover_error());
        }
        // The lease had expired, although nobody took the lock meanwhile.
        if Instant::now() >= state.until {
            state.lapses += 1;
        }
        state.until = state.until.max(asked_at + LEASE);
        Ok(())
    }

    /// Notes in this process that it no longer holds the lock. Returns `true` only the first time, when the
    /// caller must also release the lock on the server.
    fn end_claim(&self) -> bool {
        let mut claim = locked(&self.store.0.claim);
        // This process has since tried to take the lock again, with a new token.
        if claim.token != self.token {
            return false;
        }

        self.store.db().set_holds_lock(false);
        // The label is set only while the lease is held.
        claim.label.take().is_some()
    }

    async fn release(&self) -> Result<(), PortError> {
        self.store
            .db()
            .query_or_fail_fast(RELEASE, &[self.store.name_parameter(), (&self.token, Type::TEXT)])
            .await
            .map(drop)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl LockGuard for Guard {
    /// Returns when the lock expires unless it is renewed, including any time that `extend` has added. If
    /// another process has taken the lock, that is in the past.
    fn held_until(&self) -> Option<Timestamp> {
        let state = locked(&self.lease.state);
        if state.is_lost {
            return Some(Timestamp::MIN);
        }

        let left = state.until.max(state.extended_until).saturating_duration_since(Instant::now());
        Some(Timestamp::now().checked_add(left).unwrap_or(Timestamp::MAX))
    }

    /// Keeps the lock for `length` from now, even if this process dies. Only a repair can take it sooner.
    async fn extend(&self, length: Duration) -> Result<(), PortError> {
        retry_during_outage(|| {
            let now = Instant::now();
            locked(&self.lease.state).extended_until = now.checked_add(length).unwrap_or(now);
            self.lease.renew()
        })
        .await
    }

    /// Cancels `extend`, so that the lock ends with its normal lease if this process dies. The renewing task
    /// tells the server at once.
    fn shorten(&self) {
        locked(&self.lease.state).extended_until = Instant::now();
        self.lease.renew_now.notify_one();
    }

    /// Returns how often the lease expired before it was renewed. Fails if it is expired now, or the lock is
    /// lost.
    fn lapses(&self) -> Result<u32, PortError> {
        let state = locked(&self.lease.state);
        let store = &self.lease.store;

        if state.is_lost {
            return Err(store.takeover_error());
        }
        if Instant::now() >= state.until {
            let what = "the lease has expired, and cannot be renewed";
            return Err(match &state.last_error {
                Some(error) => PortError::new(PortErrorKind::Unreachable, format!("{what}: {error}")),
                None => store.db().error(PortErrorKind::Unreachable, what),
            });
        }
        Ok(state.lapses)
    }

    async fn release(&self) -> Result<(), PortError> {
        self.renewer.abort();
        if self.lease.end_claim() { self.lease.release().await } else { Ok(()) }
    }
}

impl Drop for Guard {
    /// Releases the lock in the background, unless that was done. Without a runtime, the lease just expires.
    fn drop(&mut self) {
        self.renewer.abort();
        if self.lease.end_claim()
            && let Ok(runtime) = Handle::try_current()
        {
            let lease = self.lease.clone();
            runtime.spawn(async move { lease.release().await });
        }
    }
}
