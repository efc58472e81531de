//! Connection pool. Each host has one shared connection, which is opened on demand, reopened when lost and
//! closed when idle.

use std::pin::pin;
use std::sync::{Arc, Mutex as StdMutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind, distance};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::link::Link;
use super::running_commands::Running;
use crate::commands::sudo::explain_missing_password;
use crate::config::{SshHost, SshLimits};
use crate::connection::{self, Connection, OpenError, Session};
use crate::error::{NotConnected, config_error, unreachable_error};
use crate::login::keys::KeyCache;
use crate::login::lockout::{Lockout, Offer, Purpose};

/// Time after which a pending TCP connect releases its handshake permit, so that hosts that are down do not
/// delay the others.
const SLOW_DIAL: Duration = Duration::from_millis(500);

/// Initial retry delay after a server disconnects before the key exchange, as sshd does under too many logins
/// (`MaxStartups`). It doubles with each retry.
const TURNED_AWAY_PAUSE: Duration = Duration::from_millis(100);
/// The round trips of a login, and of a command with its script, each with room for lost packets.
const ROUND_TRIPS: u32 = 20;
/// Total number of attempts. The delays between them add up to 3.1 s.
const TURNED_AWAY_TRIES: u32 = 6;

const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub(crate) struct Pool {
    limits: SshLimits,
    handshakes: Semaphore,
    keys: KeyCache,
    lockout: Arc<Lockout>,
    /// Keyed by the host's connection settings. There are few hosts, so a linear search is fine.
    slots: StdMutex<Vec<(SshHost, Arc<Slot>)>>,
    pub(crate) running: Running,
}

#[derive(Debug, Default)]
struct Slot {
    /// Locked while connecting, so that a host gets one handshake at a time.
    state: Mutex<State>,
    /// The error of the last rejected attempt while retries continue. Callers that time out meanwhile report
    /// it.
    last_rejection: StdMutex<Option<PortError>>,
    /// The time that the host took to accept the connection whose login is under way.
    round_trip: tokio::sync::watch::Sender<Option<Duration>>,
}

impl Slot {
    fn last_rejection(&self) -> MutexGuard<'_, Option<PortError>> {
        self.last_rejection.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Default)]
struct State {
    current: Option<Arc<Connection>>,
    /// The time and error of the last failed connection attempt. Callers that queued during it get the same
    /// error; otherwise each would wait for its own timeout in turn.
    failed: Option<(Instant, PortError)>,
    /// Set if the connection has not been requested since [`close_when_idle`] last checked.
    is_idle: bool,
}

/// Closes a host's connection after a whole `IDLE_TIMEOUT` in which nobody has requested it. Each pass sets
/// `is_idle`, and each request clears it. Ends when the pool is dropped.
async fn close_when_idle(slot: Weak<Slot>) {
    loop {
        sleep(IDLE_TIMEOUT).await;
        let Some(slot) = slot.upgrade() else { return };
        let Ok(mut state) = slot.state.try_lock() else { continue };

        let was_idle = std::mem::replace(&mut state.is_idle, true);
        if was_idle {
            // Keep a connection that a running command or a tunnelled connection still holds.
            state.current.take_if(|connection| Arc::strong_count(connection) == 1);
        }
    }
}

impl Pool {
    pub(crate) fn new(limits: SshLimits, lockout: Arc<Lockout>) -> Self {
        let handshakes = Semaphore::new(limits.handshakes);
        Self {
            limits,
            handshakes,
            keys: KeyCache::default(),
            lockout,
            slots: StdMutex::default(),
            running: Running::default(),
        }
    }

    async fn handshake_permit(&self) -> Result<SemaphorePermit<'_>, PortError> {
        self.handshakes.acquire().await.map_err(|_| config_error("the transport is closed"))
    }

    fn slot(&self, host: &SshHost) -> Arc<Slot> {
        let key = host.connection_key();
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, slot)) = slots.iter().find(|(known, _)| *known == key) {
            return Arc::clone(slot);
        }

        let slot = Arc::new(Slot::default());
        tokio::spawn(close_when_idle(Arc::downgrade(&slot)));
        slots.push((key, Arc::clone(&slot)));
        slot
    }

    /// Returns the connection to a host, opening it if needed. Concurrent callers share the result of one
    /// attempt.
    pub(crate) async fn connection(&self, host: &SshHost) -> Result<Arc<Connection>, PortError> {
        let slot = self.slot(host);
        // Another caller may be logging in to the jump host for us, which only a wait for that host can see.
        if let Some(jump) = &host.via
            && slot.state.try_lock().is_err()
        {
            Box::pin(self.connection(jump)).await?;
        }

        let mut round_trips = slot.round_trip.subscribe();
        let accepted = async { *round_trips.wait_for(Option::is_some).await.ok()? };
        let mut connecting = pin!(self.reuse_or_connect(host, &slot));
        tokio::select! {
            biased;
            connected = &mut connecting => return connected,
            Some(round_trip) = accepted => distance::allow(round_trip * ROUND_TRIPS),
        }
        connecting.await
    }

    async fn reuse_or_connect(&self, host: &SshHost, slot: &Slot) -> Result<Arc<Connection>, PortError> {
        let asked_at = Instant::now();
        let mut state = slot.state.lock().await;
        state.is_idle = false;

        if let Some(connection) = state.current.as_ref().filter(|c| c.is_usable()) {
            return Ok(Arc::clone(connection));
        }
        // An attempt failed while this caller waited for the lock.
        if let Some((failed_at, error)) = &state.failed
            && asked_at < *failed_at
        {
            return Err(error.clone());
        }

        *state = State::default();
        slot.round_trip.send_replace(None);
        // While we retry an overloaded server, callers that time out report `last_rejection`. Clear that of
        // an earlier attempt.
        *slot.last_rejection() = None;
        match self.connect_with_timeout(host, slot).await {
            Ok(connection) => {
                *slot.last_rejection() = None;
                state.current = Some(Arc::clone(&connection));
                Ok(connection)
            }
            Err(error) => {
                state.failed = Some((Instant::now(), error.clone()));
                Err(error)
            }
        }
    }

    /// Connects within the host's time limit. If the time runs out after an overloaded server has turned an
    /// attempt away, returns that error, which `slot` keeps.
    async fn connect_with_timeout(&self, host: &SshHost, slot: &Slot) -> Result<Arc<Connection>, PortError> {
        // A semaphore limits the concurrent handshakes. Connect to the jump host before taking a permit,
        // because that connection needs one too.
        let via = match &host.via {
            Some(jump) => Some(Box::pin(self.connection(jump)).await?),
            None => None,
        };

        // The wait for a permit is not the host's fault, so it does not count towards the timeout.
        let permit = self.handshake_permit().await?;
        let time_limit = host.time_limit(&self.limits);
        let connecting = self.connect_with_retries(host, via.as_ref(), permit, slot);
        timeout(time_limit, connecting).await.unwrap_or_else(|_| match slot.last_rejection().clone() {
            Some(rejection) => Err(rejection),
            None => Err(unreachable_error(format!(
                "'{}' did not answer or complete the login within {time_limit:?}",
                host.endpoint()
            ))),
        })
    }

    /// Connects, and retries with exponential backoff if the server is only overloaded.
    async fn connect_with_retries<'a>(
        &'a self,
        host: &SshHost,
        via: Option<&Arc<Connection>>,
        mut permit: SemaphorePermit<'a>,
        slot: &Slot,
    ) -> Result<Arc<Connection>, PortError> {
        let mut pause = TURNED_AWAY_PAUSE;
        for _ in 1..TURNED_AWAY_TRIES {
            match self.connect_once(host, via, permit, slot).await {
                Ok(connection) => return Ok(connection),
                Err(NotConnected::Failed(error)) => return Err(error),
                Err(NotConnected::TurnedAway(error)) => {
                    tracing::debug!(
                        host = host.endpoint(),
                        ?pause,
                        "connection rejected, retrying after a pause"
                    );
                    *slot.last_rejection() = Some(error);
                }
            }

            sleep(pause).await;
            pause *= 2;
            permit = self.handshake_permit().await?;
        }

        // The last attempt is final, whatever its error.
        self.connect_once(host, via, permit, slot).await.map_err(NotConnected::into_error)
    }

    /// Opens a stream to the host and logs in. `permit` counts this against the limit of concurrent
    /// handshakes.
    async fn connect_once<'a>(
        &'a self,
        host: &SshHost,
        via: Option<&Arc<Connection>>,
        mut permit: SemaphorePermit<'a>,
        slot: &Slot,
    ) -> Result<Arc<Connection>, NotConnected> {
        let began = Instant::now();
        let opening = async {
            match via {
                Some(jump) => jump.tunnel(host).await,
                None => connection::dial(host).await,
            }
        };
        let mut opening = pin!(opening);

        let stream = match timeout(SLOW_DIAL, &mut opening).await {
            Ok(stream) => stream?,
            Err(_) => {
                // Let other hosts use the permit while this one is slow to answer.
                drop(permit);
                let stream = opening.await?;
                permit = self.handshake_permit().await?;
                stream
            }
        };

        slot.round_trip.send_replace(Some(began.elapsed()));

        let connection =
            Connection::open(host, stream, via.cloned(), &self.limits, &self.keys, &self.lockout).await;
        drop(permit);
        connection
    }

    /// Opens a session on the host, or fails at `until`. A failure means that nothing was done on the host.
    /// On a timeout, reports the server's last rejection if there was one.
    pub(crate) async fn session(&self, host: &SshHost, until: Instant) -> Result<(Link, Session), PortError> {
        timeout_at(until, self.open_session(host)).await.unwrap_or_else(|_| {
            Err(self.slot(host).last_rejection().clone().unwrap_or_else(|| {
                unreachable_error(format!(
                    "no session on '{}' was available before the deadline",
                    host.endpoint()
                ))
            }))
        })
    }

    /// Returns the right to answer sudo's password prompt on the host, or `None` if no password is
    /// configured. Only one command on a host has that right at a time, so this waits for earlier ones, and
    /// fails at `until`.
    pub(crate) async fn sudo_offer(
        &self,
        host: &SshHost,
        until: Instant,
    ) -> Result<Option<Offer>, PortError> {
        let Some(password) = host.privilege.password() else { return Ok(None) };
        let endpoint = host.endpoint();
        let Ok(offer) = timeout_at(until, self.lockout.offer(host, Purpose::Sudo, password)).await else {
            return Err(unreachable_error(format!(
                "sudo on '{endpoint}' has not started an earlier command"
            )));
        };

        // Some hosts count even a `sudo -n` that lacks its password as a failed login.
        if let Some(why) = offer.why_held_back()
            && offer.has_sudo_demanded_it_lately()
        {
            let text = format!("no command can be run on '{endpoint}': {}", explain_missing_password(&why));
            return Err(PortError::new(PortErrorKind::Authentication, text));
        }
        Ok(Some(offer))
    }

    /// Opens a session, reconnecting once if the connection turns out to be lost.
    async fn open_session(&self, host: &SshHost) -> Result<(Link, Session), PortError> {
        if host.is_this_machine {
            return Ok((Link::ThisMachine, Session::ThisMachine));
        }

        for _ in 0..2 {
            let connection = self.connection(host).await?;
            let began = Instant::now();
            match connection.session().await {
                Ok(session) => {
                    distance::allow(began.elapsed() * ROUND_TRIPS);
                    return Ok((Link::Ssh(connection), session));
                }
                Err(OpenError::Refused(error)) => return Err(error),
                // The connection is lost. `retire` makes the next pass open a new one.
                Err(OpenError::Gone) => connection.retire(),
            }
        }
        Err(unreachable_error(format!("'{}' closes every connection", host.endpoint())))
    }
}
