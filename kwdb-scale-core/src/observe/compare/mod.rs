//! Counts the rows of time-series replicas, and settles each difference before it reports one.
//!
//! A comparison has two phases, each with a time limit of its own. The [pass](pass) counts each range, and
//! gives it a [standing](standings). Then [settling](settle) counts those that differ again. Both use one
//! [counter](count), which keeps a [view](view) of the cluster. In an operation, the [keeper](keeper) leaves out the
//! ranges that have a good count.
//!
//! On V3.2.1, a count crashes a node whose stored counts are zeroed and whose block headers are cut short.
//! So after an error, counting continues only once the members see that each counted node is up.

mod aftermath;
mod batch;
mod count;
mod keeper;
mod limit;
mod pass;
mod settle;
mod shutdown;
mod standings;
mod summary;
mod suspicion;
mod view;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use jiff::SignedDuration;

use self::aftermath::do_all_answer;
use self::count::Counter;
pub(crate) use self::keeper::{Keeper, Outbox};
use self::limit::READ_DEADLINE;
pub(crate) use self::limit::await_time;
use self::pass::Pass;
use self::settle::settle_suspicions;
use self::standings::Standings;
use self::view::{View, observe_replicas};
use crate::comparison::{Comparison, Effort, Scope};
use crate::observation::Observation;
use crate::ports::distance::unless_silent_on;
use crate::ports::{DecommissionControl, Ports};
use crate::topology::{Address, RangeId};

/// A comparison that a person has asked for lists the ranges again if it has taken this long, because clients create tables.
const LIST_LASTS: SignedDuration = SignedDuration::from_secs(10);

/// The arguments of a comparison.
pub struct Compare<'a> {
    /// The ports through which it counts.
    pub ports: &'a Ports,
    /// Yields the port that can ask the leaders of ranges. It is awaited only if a replica seems short.
    pub control: BoxFuture<'a, Arc<dyn DecommissionControl>>,
    /// How long it may take.
    pub effort: Effort,
    /// The previous comparison for the same change. Its differences stand until a count refutes them.
    pub earlier: Option<&'a Comparison>,
    /// The ranges to count first, because they have refused a change.
    pub doubted: &'a [RangeId],
    /// The ranges to compare.
    pub scope: Scope<'a>,
    /// Gets the number of ranges that were counted, and the number of all. A range that differs is counted in
    /// four rounds, and each adds a quarter.
    pub on_progress: OnProgress<'a>,
}

type OnProgress<'a> = &'a mut (dyn FnMut(usize, usize) + Send);

impl<'a> Compare<'a> {
    /// Compares the time-series ranges of an observation, through its gateway.
    pub fn run(self, obs: &'a Observation) -> BoxFuture<'a, Comparison> {
        Box::pin(self.run_after(obs, SignedDuration::ZERO, None))
    }

    /// Lists the ranges through a gateway first. That takes its time from that for the counts.
    pub(crate) async fn run_through(self, gateway: &Address, keeper: Keeper) -> Comparison {
        let clock = &*self.ports.clock;
        let began = clock.now();
        let patience = self.effort.time_to_count().unwrap_or(READ_DEADLINE).unsigned_abs();

        match unless_silent_on(clock, patience, observe_replicas(self.ports, gateway)).await {
            Some(Ok(obs)) => self.run_after(&obs, clock.now().duration_since(began), Some(keeper)).await,
            Some(Err(why)) => Comparison::not_begun(format!("the ranges are unknown: {why}"), self.earlier),
            None => Comparison::not_begun(
                "the ranges could not be listed in time, so run status --rows",
                self.earlier,
            ),
        }
    }

    async fn run_after(
        self,
        obs: &Observation,
        listing_took: SignedDuration,
        keeper: Option<Keeper>,
    ) -> Comparison {
        if let Some(why) = obs.ranges.why_unknown() {
            return Comparison::not_begun(format!("the ranges are unknown: {why}"), self.earlier);
        }

        let view = View::new(self.ports, obs, self.effort);
        let mut watch = view.watch().fuse();
        let mut comparing = pin!(self.run_phases(view, listing_took, keeper));

        // The watch must run all the time, because its open query keeps others from a connection.
        poll_fn(|cx| {
            let _ = watch.poll_unpin(cx);
            comparing.as_mut().poll(cx)
        })
        .await
    }

    async fn run_phases(
        self,
        mut view: View<'_>,
        listing_took: SignedDuration,
        mut keeper: Option<Keeper>,
    ) -> Comparison {
        let mut standings = Standings::new(&view.obs, self.scope, self.doubted);
        if !standings.is_empty() {
            view.measure_round_trip(&view.limit(self.effort.time_to_count())).await;
        }

        if let Some(keeper) = &mut keeper {
            keeper.reuse_good_counts(&view, &mut standings).await;
            (self.on_progress)(standings.len() - standings.count_uncounted(), standings.len());
        }
        if let Some(earlier) = self.earlier {
            standings.keep_differences_of(earlier, &view.obs, view.now());
        }

        let is_of_operation = keeper.is_some();
        let mut counter = Counter::new(view, standings, keeper);
        let has_work = counter.standings.count_uncounted() > 0 || counter.standings.rounds_left() > 0;
        if has_work && self.effort.is_midway() && !do_all_answer(self.ports, &counter.view.obs).await {
            return Comparison::not_begun("a member does not answer", None);
        }

        let began = counter.view.now();
        let control = self.control.shared();
        Pass::new(&mut counter).count_first_time(listing_took, self.on_progress).await;
        settle_suspicions(&mut counter, control.clone(), self.on_progress).await;

        let may_be_outdated = is_of_operation || counter.view.now().duration_since(began) >= LIST_LASTS;
        if self.effort.counts_all() && has_work && may_be_outdated {
            let has_counted = Pass::new(&mut counter).count_leftovers(self.scope, self.on_progress).await;
            settle_suspicions(&mut counter, control, self.on_progress).await;
            if has_counted && is_of_operation {
                Pass::new(&mut counter).find_changed().await;
            }
        }

        if let Some(keeper) = &mut counter.keeper {
            keeper.end_batch();
        }
        counter.view.heed_watch();
        summary::sum_up(counter).await
    }
}

/// Returns the time for `wanted` ranges, if `counted` ranges have taken `took`. With none, the first was under
/// way.
pub(crate) fn extrapolate(took: SignedDuration, counted: usize, wanted: usize) -> Option<SignedDuration> {
    let seconds = took.as_secs_f64() * wanted as f64 / counted.max(1) as f64;
    SignedDuration::try_from_secs_f64(seconds.ceil()).ok()
}
