//! A shared store in memory.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::execute::JournalRecord;
use kwdb_scale_core::ports::{
    Journal, Journals, LockGuard, Notes, OperationLock, PortError, PortErrorKind, SharedStore,
};

use super::record::MemNotes;
use super::world::World;

const LEASE: Duration = Duration::from_secs(20);
const EVENTS_KEPT: usize = 1000;

/// A [`SharedStore`] in memory, for testing the replicas of a service. It can be made to fail.
///
/// Give each replica a handle from [`connect`](Self::connect). Clones stand for the same machine.
///
/// The lock is a lease of 20 s in the world's time. It counts as renewed whenever its holder can reach the
/// store. Calls to a store that cannot be reached fail at once.
///
/// ```
/// use kwdb_scale_sim::memory::{MemStore, World};
/// use std::time::Duration;
///
/// let world = World::started(4);
/// let store = MemStore::new(&world);
/// let replica = store.connect();
///
/// let soon = world.now() + Duration::from_secs(30);
/// store.fail_during(soon..soon + Duration::from_secs(60));
/// ```
#[derive(Clone, Debug)]
pub struct MemStore {
    world: World,
    data: Arc<Mutex<Data>>,
    machine: Machine,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Machine(u32);

#[derive(Debug, Default)]
struct Data {
    machines: u32,
    /// The times at which one machine, or all, cannot reach the store. Sorted by their start.
    outages: Vec<(Option<Machine>, Range<Timestamp>)>,
    holder: Option<Holder>,
    last_token: u64,
    /// The token and the label of each machine that has a guard, even if that has lost the lock.
    claims: BTreeMap<Machine, (u64, String)>,
    journals: BTreeMap<String, Vec<JournalRecord>>,
    events: VecDeque<(u64, String)>,
    notes: MemNotes,
}

#[derive(Debug)]
struct Holder {
    machine: Machine,
    token: u64,
    label: String,
    extended_until: Timestamp,
    /// The time of the last renewal, if the guard is gone and could not release the lock.
    abandoned_at: Option<Timestamp>,
    has_events: bool,
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum LockPurpose {
    Operation,
    Repair,
}

impl MemStore {
    /// Creates an empty store that follows the clock of `world`.
    pub fn new(world: &World) -> Self {
        Self { world: world.clone(), data: Arc::default(), machine: Machine(0) }
    }

    /// Returns the handle of another machine on the same store.
    #[must_use]
    pub fn connect(&self) -> Self {
        let mut data = self.data();
        data.machines += 1;
        Self { machine: Machine(data.machines), ..self.clone() }
    }

    /// Makes the store fail for all machines during `time`, as in a failover.
    pub fn fail_during(&self, time: Range<Timestamp>) {
        self.data().add_outage(None, time);
    }

    /// Cuts this machine off from the store during `time`. After 20 s another one can take its lock.
    pub fn cut_off_during(&self, time: Range<Timestamp>) {
        self.data().add_outage(Some(self.machine), time);
    }

    fn data(&self) -> MutexGuard<'_, Data> {
        self.data.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the store's data, or fails if this machine is cut off from it.
    fn reachable_data(&self) -> Result<MutexGuard<'_, Data>, PortError> {
        let now = self.world.now();
        let data = self.data();
        match data.cut_off_since(self.machine, now) {
            Some(_) => Err(PortError::new(PortErrorKind::Unreachable, "the simulated store does not answer")),
            None => Ok(data),
        }
    }

    /// Takes the lock, unless this machine still has a guard or another machine's lease is in force.
    fn take_lock(&self, label: &str, purpose: LockPurpose) -> Result<Box<dyn LockGuard>, PortError> {
        let now = self.world.now();
        let mut data = self.reachable_data()?;

        // A machine has a claim for as long as it has a guard, even one that has lost the lock.
        if let Some((_, label)) = data.claims.get(&self.machine) {
            return Err(lock_held_error(label));
        }
        if let Some(holder) = &data.holder
            && holder.machine != self.machine
            && data.keeps_lock(holder, purpose, now)
        {
            return Err(lock_held_error(&holder.label));
        }

        // A new token makes the guards of all earlier holders invalid.
        data.last_token += 1;
        let token = data.last_token;
        // The label appears in error messages, which must be a single line.
        let label = label.replace(char::is_control, " ");
        data.claims.insert(self.machine, (token, label.clone()));
        data.holder = Some(Holder {
            machine: self.machine,
            token,
            label,
            extended_until: now,
            abandoned_at: None,
            has_events: false,
        });
        Ok(Box::new(Guard { store: self.clone(), token, since: now }))
    }
}

impl Data {
    /// Records an outage for one machine, or with `None` for all.
    fn add_outage(&mut self, machine: Option<Machine>, time: Range<Timestamp>) {
        self.outages.push((machine, time));
        self.outages.sort_by_key(|(_, time)| time.start);
    }

    /// Returns the times at which a machine cannot reach the store. Those that overlap are merged.
    fn outages_of(&self, machine: Machine) -> Vec<Range<Timestamp>> {
        let mut merged: Vec<Range<Timestamp>> = Vec::new();
        // The outages are sorted by their start. One that names no machine affects them all.
        for (_, time) in self.outages.iter().filter(|(only, _)| only.is_none_or(|only| only == machine)) {
            match merged.last_mut() {
                Some(last) if time.start <= last.end => last.end = last.end.max(time.end),
                _ => merged.push(time.clone()),
            }
        }
        merged
    }

    /// Returns the start of the outage that a machine is in, if any.
    fn cut_off_since(&self, machine: Machine, now: Timestamp) -> Option<Timestamp> {
        self.outages_of(machine).iter().find(|time| time.contains(&now)).map(|time| time.start)
    }

    /// Returns the end of the holder's lease, which it renews until it is cut off or gone.
    fn renewed_until(&self, holder: &Holder, now: Timestamp) -> Timestamp {
        let renewals_ended = holder.abandoned_at.or(self.cut_off_since(holder.machine, now));
        renewals_ended.unwrap_or(now) + LEASE
    }

    fn is_renewed(&self, holder: &Holder, now: Timestamp) -> bool {
        now < self.renewed_until(holder, now)
    }

    /// Returns `true` if another machine must wait for `holder`. A repair does not wait for an extension.
    fn keeps_lock(&self, holder: &Holder, rival: LockPurpose, now: Timestamp) -> bool {
        let is_extended = now < holder.extended_until;
        self.is_renewed(holder, now) || (is_extended && rival != LockPurpose::Repair)
    }

    fn live_holder(&self, now: Timestamp) -> Option<&Holder> {
        self.holder.as_ref().filter(|holder| self.is_renewed(holder, now))
    }

    /// Returns the holder of the lock, or fails unless it has this token.
    fn require_token(&mut self, token: u64) -> Result<&mut Holder, PortError> {
        let holder = self.holder.as_mut().filter(|holder| holder.token == token);
        holder.ok_or_else(|| PortError::new(PortErrorKind::Denied, "another process has taken over the lock"))
    }

    /// Returns the holder of the lock, or fails unless it is this machine.
    fn require_holder(&mut self, machine: Machine) -> Result<&mut Holder, PortError> {
        match self.claims.get(&machine) {
            Some(&(token, _)) => self.require_token(token),
            None => {
                Err(PortError::new(PortErrorKind::Denied, "only the holder of the store's lock may write"))
            }
        }
    }
}

fn lock_held_error(label: &str) -> PortError {
    PortError::new(
        PortErrorKind::Denied,
        format!("another operation runs: the store's lock is held by {label}"),
    )
}

#[async_trait]
impl OperationLock for MemStore {
    async fn acquire(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        self.take_lock(label, LockPurpose::Operation)
    }

    async fn acquire_for_repair(&self, label: &str) -> Result<Box<dyn LockGuard>, PortError> {
        self.take_lock(label, LockPurpose::Repair)
    }

    async fn holder(&self) -> Result<Option<String>, PortError> {
        let now = self.world.now();
        Ok(self.reachable_data()?.live_holder(now).map(|holder| lock_held_error(&holder.label).to_string()))
    }
}

#[derive(Debug)]
struct Guard {
    store: MemStore,
    token: u64,
    since: Timestamp,
}

impl Guard {
    /// Releases the lock. A machine that is cut off cannot do that, so its lease runs out instead.
    fn give_up(&self) {
        let now = self.store.world.now();
        let mut data = self.store.data();
        // A claim records that a machine has a guard. Without it, this machine may take the lock again.
        data.claims.retain(|_, (token, _)| *token != self.token);

        let cut_off_since = data.cut_off_since(self.store.machine, now);
        match data.require_token(self.token) {
            // The store keeps the holder, whose lease has not been renewed since the cut.
            Ok(holder) if cut_off_since.is_some() => holder.abandoned_at = cut_off_since,
            Ok(_) => data.holder = None,
            // Already released, or taken over by another machine.
            Err(_) => {}
        }
    }
}

#[async_trait]
impl LockGuard for Guard {
    /// Returns the end of the lease or of its extension. If the lock is lost, that time is long past.
    fn held_until(&self) -> Option<Timestamp> {
        let now = self.store.world.now();
        let data = self.store.data();
        Some(match &data.holder {
            Some(holder) if holder.token == self.token => {
                data.renewed_until(holder, now).max(holder.extended_until)
            }
            _ => Timestamp::MIN,
        })
    }

    async fn extend(&self, length: Duration) -> Result<(), PortError> {
        let until = self.store.world.now().checked_add(length).unwrap_or(Timestamp::MAX);
        self.store.reachable_data()?.require_token(self.token)?.extended_until = until;
        Ok(())
    }

    /// Takes back an extension, so that only the ordinary lease remains.
    fn shorten(&self) {
        if let Ok(holder) = self.store.data().require_token(self.token) {
            holder.extended_until = Timestamp::MIN;
        }
    }

    /// Returns how often the lease has expired and been renewed. Fails while it is expired, or once it is
    /// lost.
    fn lapses(&self) -> Result<u32, PortError> {
        let now = self.store.world.now();
        let mut data = self.store.data();

        // A machine that is cut off cannot learn that it was replaced.
        if data.cut_off_since(self.store.machine, now).is_some_and(|since| since + LEASE <= now) {
            let message = "the lease of the simulated store has expired, and cannot be renewed";
            return Err(PortError::new(PortErrorKind::Unreachable, message));
        }
        data.require_token(self.token)?;

        let mut lapses = data.outages_of(self.store.machine);
        lapses.retain(|outage| {
            let ended_while_held = self.since < outage.end && outage.end <= now;
            // A lease survives an outage that is shorter than itself.
            ended_while_held && outage.start + LEASE <= outage.end
        });
        Ok(lapses.len() as u32)
    }

    /// Gives up the lock. Fails if the store is unreachable, in which case the lease has to run out.
    async fn release(&self) -> Result<(), PortError> {
        self.give_up();
        self.store.reachable_data().map(drop)
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.give_up();
    }
}

#[async_trait]
impl Journals for MemStore {
    async fn list(&self) -> Result<Vec<String>, PortError> {
        Ok(self.reachable_data()?.journals.keys().cloned().collect())
    }

    async fn open(&self, id: &str) -> Result<Arc<dyn Journal>, PortError> {
        Ok(Arc::new(StoredJournal { store: self.clone(), id: id.to_owned() }))
    }
}

#[derive(Debug)]
struct StoredJournal {
    store: MemStore,
    id: String,
}

#[async_trait]
impl Journal for StoredJournal {
    /// Appends the next record, if this machine holds the lock. Repeating an earlier append changes nothing.
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        let mut data = self.store.reachable_data()?;
        data.require_holder(self.store.machine)?;

        let records = data.journals.entry(self.id.clone()).or_default();
        if record.seq == records.len() as u64 + 1 {
            records.push(record.clone());
        } else if !records.contains(record) {
            let message =
                format!("record {} does not follow the last one of journal {}", record.seq, self.id);
            return Err(PortError::new(PortErrorKind::Config, message));
        }
        Ok(())
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        Ok(self.store.reachable_data()?.journals.get(&self.id).cloned().unwrap_or_default())
    }
}

#[async_trait]
impl SharedStore for MemStore {
    /// Numbers and appends the lines, if this machine holds the lock. Only the newest are kept.
    async fn append_events(&self, lines: &[String]) -> Result<(), PortError> {
        let mut data = self.reachable_data()?;
        data.require_holder(self.machine)?.has_events = true;

        let next = data.events.back().map_or(1, |(last, _)| last + 1);
        data.events.extend((next..).zip(lines.iter().cloned()));
        let surplus = data.events.len().saturating_sub(EVENTS_KEPT);
        data.events.drain(..surplus);
        Ok(())
    }

    async fn events(&self, after: u64) -> Result<Vec<(u64, String)>, PortError> {
        Ok(self.reachable_data()?.events.iter().filter(|(number, _)| *number > after).cloned().collect())
    }

    /// Returns `true` if the lock's holder has appended events, and still renews its lease.
    async fn is_running(&self) -> Result<bool, PortError> {
        let now = self.world.now();
        Ok(self.reachable_data()?.live_holder(now).is_some_and(|holder| holder.has_events))
    }
}

#[async_trait]
impl Notes for MemStore {
    async fn note(&self, name: &str) -> Result<String, PortError> {
        let notes = self.reachable_data()?.notes.clone();
        notes.note(name).await
    }

    async fn replace_note(&self, name: &str, old: &str, new: &str) -> Result<bool, PortError> {
        let notes = self.reachable_data()?.notes.clone();
        notes.replace_note(name, old, new).await
    }
}
