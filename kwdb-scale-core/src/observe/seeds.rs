//! Chooses the seed through which a cluster is read.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::{BoxFuture, Either, pending, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use jiff::SignedDuration;

use crate::ports::{Clock, PortError, PortErrorKind};
use crate::rows::{Answer, Rows};
use crate::topology::{Address, ClusterId};
use crate::util::time::later;

/// Time without an answer after which the next seed is asked too.
const SILENCE: SignedDuration = SignedDuration::from_millis(250);

/// The rules by which seeds are asked and accepted.
#[derive(Clone, Debug, Default)]
pub struct SeedRules {
    /// The cluster to read. Seeds of any other are skipped.
    pub cluster_id: Option<ClusterId>,
    /// Without a clock, each seed is awaited before the next one is asked.
    pub clock: Option<Arc<dyn Clock>>,
    /// The seeds that a journal has supplied, or shows to be spares. Each counts only for that journal's cluster.
    pub journalled: BTreeMap<Address, ClusterId>,
    /// The members of clusters whose journals describe other machines than the configured ones.
    pub strangers: BTreeMap<ClusterId, BTreeSet<Address>>,
    /// The seeds that say which cluster is meant, because the other addresses may take another route. No other
    /// address overtakes them, however slow a tunnel is.
    pub deciding: BTreeSet<Address>,
    /// Gets the answers of the seeds.
    pub answers: SeedAnswers,
}

/// The cluster for which each seed has last answered. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SeedAnswers(Arc<Mutex<BTreeMap<Address, ClusterId>>>);

impl SeedAnswers {
    /// Returns the cluster for which the seed has last answered.
    pub fn of(&self, seed: &Address) -> Option<ClusterId> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(seed).cloned()
    }

    fn note(&self, seed: &Address, cluster: &ClusterId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(seed.clone(), cluster.clone());
    }
}

impl SeedRules {
    /// Notes the answer, but fails if the journals show that a seed, such as a spare that two files list, may answer for another
    /// cluster. The error is transient, because our own members may return.
    pub(super) fn accept_unless_stranger(&self, answer: Answer) -> Result<Answer, PortError> {
        let Rows::Cluster(row) = &answer.rows else { return Ok(answer) };
        let seed = &answer.gateway;
        let has_moved = self.journalled.get(seed).is_some_and(|cluster| *cluster != row.cluster_id);
        let is_stranger = self.strangers.get(&row.cluster_id).is_some_and(|members| members.contains(seed));
        if !has_moved && !is_stranger {
            self.answers.note(seed, &row.cluster_id);
            return Ok(answer);
        }

        let message = format!(
            "{seed}: it answers for cluster {}, which by the journals seems to be another one; set id in [cluster] \
             to say which you mean",
            row.cluster_id
        );
        Err(PortError::new(PortErrorKind::Unreachable, message))
    }

    /// Returns an error if the answer to [`Query::Cluster`](crate::rows::Query::Cluster) is that of another
    /// cluster.
    pub(super) fn reject_other_cluster(&self, answer: &Answer) -> Option<PortError> {
        let Rows::Cluster(row) = &answer.rows else { return None };
        let wanted = self.cluster_id.as_ref().filter(|wanted| **wanted != row.cluster_id)?;

        let message = format!(
            "{}: it belongs to cluster {}, but the configuration has the id {wanted}; check the route or VPN before you \
             correct the address or the id",
            answer.gateway, row.cluster_id
        );
        Some(PortError::new(PortErrorKind::Config, message))
    }

    /// Returns `true` if other seeds would fail in the same way. A server certificate that has expired or
    /// lacks a name is not such an error, because it affects only one member.
    pub(super) fn affects_every_seed(&self, kind: PortErrorKind) -> bool {
        // A seed that rejects the login may be of another cluster.
        self.cluster_id.is_none()
            && matches!(kind, PortErrorKind::Authentication | PortErrorKind::Denied | PortErrorKind::Config)
    }

    /// Waits until the next seed is due to be asked. Without a clock, it never returns.
    async fn await_silence(&self) {
        match &self.clock {
            Some(clock) => clock.await_deadline(later(clock.now(), SILENCE)).await,
            None => pending().await,
        }
    }
}

/// Asks seeds in their order, and does not wait long for one that is silent. Dropping it cancels the open
/// questions.
pub(super) struct Turns<'a, T> {
    rules: &'a SeedRules,
    unasked: VecDeque<(Address, BoxFuture<'a, T>)>,
    open: FuturesUnordered<BoxFuture<'a, (T, Address)>>,
    /// The deciding seeds among the open questions.
    awaited: BTreeSet<Address>,
}

impl<'a, T: 'a> Turns<'a, T> {
    /// Prepares a question for each seed, and sends none yet. So the future that `ask` returns must do
    /// nothing until it is polled.
    pub(super) fn new<Question>(
        seeds: Vec<Address>,
        rules: &'a SeedRules,
        ask: impl Fn(Address) -> Question,
    ) -> Self
    where
        Question: Future<Output = T> + Send + 'a,
    {
        let unasked = seeds.into_iter().map(|seed| (seed.clone(), ask(seed).boxed())).collect();
        Self { rules, unasked, open: FuturesUnordered::new(), awaited: BTreeSet::new() }
    }

    /// Returns the next answer and its seed, or `None` when all seeds have answered. Asks one more seed at
    /// once, and another whenever no answer has come for a while.
    pub(super) async fn next_answer(&mut self) -> Option<(T, Address)> {
        let (answer, seed) = loop {
            if self.may_ask_next() {
                self.ask_next();
            }
            if !self.may_ask_next() {
                break self.open.next().await?;
            }

            if let Either::Left((answer, _)) =
                select(self.open.next(), pin!(self.rules.await_silence())).await
            {
                break answer?;
            }
        };

        self.awaited.remove(&seed);
        Some((answer, seed))
    }

    fn may_ask_next(&self) -> bool {
        let Some((seed, _)) = self.unasked.front() else { return false };
        self.awaited.is_empty() || self.rules.deciding.contains(seed)
    }

    fn ask_next(&mut self) {
        let Some((seed, question)) = self.unasked.pop_front() else { return };
        if self.rules.deciding.contains(&seed) {
            self.awaited.insert(seed.clone());
        }
        self.open.push(question.map(|answer| (answer, seed)).boxed());
    }

    pub(super) fn ask_no_more(&mut self) {
        self.unasked.clear();
    }

    /// Runs `work`, and lets the queries to seeds that have not answered yet run on meanwhile. Their answers
    /// are discarded, and the queries that remain are cancelled afterwards.
    ///
    /// A cancelled query loses its connection. After a death, a new login can take so long that a healthy
    /// member seems silent.
    pub(super) async fn keep_open_during<R>(self, work: impl Future<Output = R>) -> R {
        match select(pin!(work), self.open.count()).await {
            Either::Left((result, _)) => result,
            Either::Right((_, work)) => work.await,
        }
    }
}
