//! Keeps a wrong password from locking its account.
//!
//! A host counts failed attempts, and a directory counts those of all hosts together. So a password goes to
//! one host at a time until it is known to work, and a rejected one is held back.

use std::collections::BTreeMap;
use std::iter::successors;
use std::sync::{Arc, Mutex as StdMutex, MutexGuard, PoisonError};
use std::time::Duration;

use kwdb_scale_core::secret::Secret;
use sha2::{Digest as _, Sha256};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, timeout};

use crate::config::SshHost;

/// The time for which a rejected password is held back. It is also the period in which pam_faillock counts.
const SUSPENSION: Duration = Duration::from_mins(15);
/// The number of rejections that suspend a password for all hosts, if none accepts it.
const MOST_REJECTIONS: usize = 2;
/// The time after an acceptance for which hosts get the password at once. It may have been changed later.
const TRUSTED_FOR: Duration = Duration::from_secs(10);
/// The longest wait for the verdict of another host, which may have died.
const LONGEST_TRIAL: Duration = Duration::from_secs(10);

/// The last verdict of each account on each password. All transports share them, because a service may build
/// a new one for each attempt.
static VERDICTS: StdMutex<BTreeMap<PasswordId, Verdicts>> = StdMutex::new(BTreeMap::new());

/// When sudo last demanded a password, by the login and by the user that it was to become.
static DEMANDS: StdMutex<BTreeMap<SudoRule, Instant>> = StdMutex::new(BTreeMap::new());

type SudoRule = (Account, Option<String>);
/// A digest of a password and its purpose.
type PasswordId = [u8; 32];
type Verdicts = BTreeMap<Account, (Verdict, Instant)>;

/// The users and endpoints of a host and of its jump hosts.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Account(Vec<String>);

impl Account {
    fn on(host: &SshHost) -> Self {
        Self(with_jump_hosts(host).map(|host| format!("{}@{}", host.user, host.endpoint())).collect())
    }
}

fn with_jump_hosts(host: &SshHost) -> impl Iterator<Item = &SshHost> {
    successors(Some(host), |host| host.via.as_deref())
}

fn all_verdicts() -> MutexGuard<'static, BTreeMap<PasswordId, Verdicts>> {
    VERDICTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The use of a password. One that is wrong for sudo may be right for the login.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    Sudo,
    Login,
    /// A keyboard-interactive login.
    Dialogue,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Verdict {
    Accepted,
    Rejected,
}

/// The queues in which the hosts of one transport wait to get a password.
#[derive(Debug)]
pub(crate) struct Lockout {
    /// A prompt that is abandoned counts as a failure too, so each host has only one at a time.
    hosts: BTreeMap<Account, Arc<Mutex<()>>>,
    trial: Arc<Mutex<()>>,
    /// Held by the one host that is next in line for `trial`.
    next_trial: Mutex<()>,
}

impl Lockout {
    pub(crate) fn new<'a>(hosts: impl Iterator<Item = &'a SshHost>) -> Arc<Self> {
        let hosts = hosts.flat_map(with_jump_hosts).map(|host| (Account::on(host), Arc::default()));
        Arc::new(Self { hosts: hosts.collect(), trial: Arc::default(), next_trial: Mutex::default() })
    }

    /// Returns the right to give `password` to `host`. Each host has only one password prompt at a time, so
    /// this waits until its previous offer is dropped.
    pub(crate) async fn offer(
        self: &Arc<Self>,
        host: &SshHost,
        purpose: Purpose,
        password: &Secret,
    ) -> Offer {
        let account = Account::on(host);
        let host_lock = self.hosts.get(&account).cloned().unwrap_or_default();
        Offer {
            lockout: self.clone(),
            account,
            sudo_user: host.privilege.user().map(str::to_owned),
            // Acceptances and rejections are remembered under this digest.
            id: Sha256::digest(format!("{purpose:?} {}", password.expose())).into(),
            password: password.clone(),
            _host: host_lock.lock_owned().await,
            trial: None,
        }
    }
}

/// The right to give a password to one host. Dropping it records no verdict.
pub(crate) struct Offer {
    lockout: Arc<Lockout>,
    account: Account,
    sudo_user: Option<String>,
    id: PasswordId,
    password: Secret,
    _host: OwnedMutexGuard<()>,
    trial: Option<OwnedMutexGuard<()>>,
}

impl Offer {
    /// Waits until the password may be sent, or returns the reason why it is held back. Cancel safe.
    pub(crate) async fn await_turn(&mut self) -> Result<Secret, String> {
        // A password that no host has accepted lately goes to one host at a time: the one with the `trial`
        // lock. That host may have died, so the next in line proceeds without the lock after `LONGEST_TRIAL`.
        // Each wait may bring another host's verdict.
        let lockout = self.lockout.clone();
        let _next_in_line = if self.needs_trial() { Some(lockout.next_trial.lock().await) } else { None };
        if self.needs_trial() {
            let trial = timeout(LONGEST_TRIAL, lockout.trial.clone().lock_owned()).await;
            if self.needs_trial() {
                self.trial = trial.ok();
            }
        }
        self.why_held_back().map_or_else(|| Ok(self.password.clone()), Err)
    }

    /// Returns `true` if the password may be sent but no host has accepted it lately. It is then tried on one
    /// host at a time.
    fn needs_trial(&self) -> bool {
        self.accounts_with(Verdict::Accepted, TRUSTED_FOR).is_empty() && self.why_held_back().is_none()
    }

    /// Returns why the password must not be sent to this host now, or `None` if it may be. It is held back if
    /// this host has rejected it, or if two others have and none accepts it.
    pub(crate) fn why_held_back(&self) -> Option<String> {
        // A rejection counts for `SUSPENSION`, which is 15 minutes. An acceptance counts however old it is.
        let rejecting = self.accounts_with(Verdict::Rejected, SUSPENSION);
        let accepting = self.accounts_with(Verdict::Accepted, Duration::MAX);

        let who = if rejecting.contains(&self.account) {
            "this host has"
        } else if rejecting.len() >= MOST_REJECTIONS && accepting.is_empty() {
            "other hosts have"
        } else {
            return None;
        };
        Some(format!(
            "{who} rejected it, so it is held back for 15 minutes to keep the account from being locked"
        ))
    }

    pub(crate) fn note_demand_by_sudo(&self) {
        let mut demands = DEMANDS.lock().unwrap_or_else(PoisonError::into_inner);
        demands.insert((self.account.clone(), self.sudo_user.clone()), Instant::now());
    }

    pub(crate) fn has_sudo_demanded_it_lately(&self) -> bool {
        let demands = DEMANDS.lock().unwrap_or_else(PoisonError::into_inner);
        let demanded_at = demands.get(&(self.account.clone(), self.sudo_user.clone()));
        demanded_at.is_some_and(|at| at.elapsed() < SUSPENSION)
    }

    /// Returns the accounts (`user@host`) that have accepted, or rejected, this password within `period`. The
    /// answers are kept for the whole process, so those of other transports' hosts are left out.
    fn accounts_with(&self, wanted: Verdict, period: Duration) -> Vec<Account> {
        let mut verdicts = all_verdicts().get(&self.id).cloned().unwrap_or_default();
        verdicts.retain(|_, (verdict, at)| *verdict == wanted && at.elapsed() < period);
        verdicts.into_keys().filter(|account| self.lockout.hosts.contains_key(account)).collect()
    }

    /// Stores whether the host accepted the password. This releases the locks in `self`, so that the next
    /// attempt with a password can proceed.
    pub(crate) fn record(self, verdict: Verdict) {
        let mut all = all_verdicts();
        let verdicts = all.entry(self.id).or_default();
        let earlier = verdicts.insert(self.account, (verdict, Instant::now()));

        // This host used to accept the password, so it was changed, probably on the other hosts too. Forget
        // that they accepted it.
        if verdict == Verdict::Rejected && matches!(earlier, Some((Verdict::Accepted, _))) {
            verdicts.retain(|_, (verdict, _)| *verdict == Verdict::Rejected);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;
    use tokio::time::sleep;

    use super::*;
    use crate::HostKeyPolicy;

    const ALL_HOSTS: [u8; 5] = [0, 1, 2, 3, 4];
    const ALL_HOSTS_ACCEPT: &[u8] = &ALL_HOSTS;
    const NO_HOST_ACCEPTS: &[u8] = &[];
    const REJECTIONS_UNTIL_SUSPENDED: usize = 2;

    /// Asks five hosts twice each, at once and through a new transport. Returns the number of attempts that
    /// they see.
    async fn times_sent(password: &str, accepting: &[u8]) -> usize {
        times_sent_with_verdicts_after(Duration::from_secs(2), password, accepting).await
    }

    async fn times_sent_with_verdicts_after(delay: Duration, password: &str, accepting: &[u8]) -> usize {
        let host = |number: u8| {
            SshHost::new(format!("db{number}"), "ops", HostKeyPolicy::Strict { files: Vec::new() })
        };
        let lockout = Lockout::new(ALL_HOSTS.map(host).iter());

        let mut attempts = JoinSet::new();
        for number in ALL_HOSTS.into_iter().chain(ALL_HOSTS) {
            let verdict = if accepting.contains(&number) { Verdict::Accepted } else { Verdict::Rejected };
            let lockout = lockout.clone();
            let password = Secret::new(password);
            attempts.spawn(async move {
                let mut offer = lockout.offer(&host(number), Purpose::Sudo, &password).await;
                offer.await_turn().await.ok()?;
                sleep(delay).await;
                offer.record(verdict);
                Some(())
            });
        }
        attempts.join_all().await.into_iter().flatten().count()
    }

    /// `times_sent` tries a password twice on each of five hosts, and counts the attempts that are not held
    /// back.
    #[tokio::test(start_paused = true)]
    async fn two_rejections_suspend_only_that_password_and_only_for_a_while() {
        assert_eq!(times_sent("wrong password", NO_HOST_ACCEPTS).await, REJECTIONS_UNTIL_SUSPENDED);
        assert_eq!(times_sent("wrong password", NO_HOST_ACCEPTS).await, 0, "it is suspended");

        assert_eq!(times_sent("corrected password", ALL_HOSTS_ACCEPT).await, 2 * ALL_HOSTS.len());

        sleep(SUSPENSION).await;
        assert_eq!(times_sent("wrong password", NO_HOST_ACCEPTS).await, REJECTIONS_UNTIL_SUSPENDED);
    }

    #[tokio::test(start_paused = true)]
    async fn hosts_that_reject_slowly_still_get_the_password_one_at_a_time() {
        let delay = Duration::from_secs(6);
        let sent = times_sent_with_verdicts_after(delay, "slowly rejected password", NO_HOST_ACCEPTS).await;
        assert_eq!(sent, REJECTIONS_UNTIL_SUSPENDED);
    }

    /// `times_sent` tries a password twice on each of five hosts. Rejections are remembered between calls.
    #[tokio::test(start_paused = true)]
    async fn hosts_that_accept_a_password_keep_getting_it() {
        let accepting_hosts = [1, 4];
        let accepted_attempts = 2 * accepting_hosts.len();
        let rejecting_hosts = ALL_HOSTS.len() - accepting_hosts.len();

        // Each of the other hosts rejects the password once, and is not asked again.
        assert_eq!(times_sent("local password", &accepting_hosts).await, rejecting_hosts + accepted_attempts);
        assert_eq!(times_sent("local password", &accepting_hosts).await, accepted_attempts);
    }

    /// Five hosts accept the password. Then it is changed on all of them, and each is asked twice more. Only
    /// two of those ten attempts may send the old password, or the account could be locked.
    #[tokio::test(start_paused = true)]
    async fn password_that_is_changed_later_fails_only_twice() {
        times_sent("rotated password", ALL_HOSTS_ACCEPT).await;
        // A password that was just accepted goes to all hosts at once. Wait until it goes to one at a time.
        sleep(TRUSTED_FOR).await;

        assert_eq!(times_sent("rotated password", NO_HOST_ACCEPTS).await, REJECTIONS_UNTIL_SUSPENDED);
    }
}
