//! Keeps a cluster at its desired members, and replaces lost machines, without a person.
//!
//! A service implements [`Platform`], which names the desired members and receives the reports. If it also
//! passes a [`Fence`] to [`Controller::fence`], lost machines are replaced. The [`Controller`] decides what
//! to resume, when to retry, and when to call a person.
//!
//! ```no_run
//! use std::error::Error;
//!
//! use kwdb_scale::controller::{Controller, Desired, Overview, Platform, Report};
//! use kwdb_scale::{Cluster, async_trait};
//!
//! struct Inventory;
//!
//! #[async_trait]
//! impl Platform for Inventory {
//!     async fn desired(&self, _: &Overview) -> Result<Desired, Box<dyn Error + Send + Sync>> {
//!         Ok(Desired::members(["n1", "n2", "n3", "n4"]))
//!     }
//!
//!     fn report(&self, report: &Report) {
//!         println!("{report}");
//!     }
//! }
//!
//! # async fn example() -> Result<(), Box<dyn Error>> {
//! let cluster = Cluster::open("cluster.toml").await?;
//! Controller::new(cluster, Inventory).run_until(tokio::signal::ctrl_c()).await;
//! # Ok(()) }
//! ```
//!
//! The [guide](crate::guide#a-controller) has a whole service, and the rules that the controller follows.

mod actions;
mod alert;
mod appraisal;
mod decide;
mod decision;
mod downtime;
mod failure;
mod handle;
mod hosts;
mod limits;
mod machine;
mod memory;
mod objection;
mod platform;
mod preview;
mod repair;
mod reporter;
mod round;
mod service;

use std::fmt;
use std::sync::Arc;

use kwdb_scale_core::ports::Clock;
use tracing::Instrument as _;

pub use alert::Alert;
pub use decision::{Decision, Report, Wait};
pub use handle::Handle;
pub use limits::Limits;
pub use objection::Objection;
pub use platform::{Desired, Fence, Overview, Platform};
pub use preview::Preview;

use self::memory::Memory;
use self::reporter::Reporter;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::supervision::Role;
use crate::supervision::pager::Pager;
use crate::supervision::reader::Reader;
use crate::supervision::results::Results;
use crate::supervision::watch::Watch;
use crate::time::later;

/// Keeps one cluster at its desired members. The [module](self) has an example.
///
/// Several instances of a service may each run a controller, if their clusters share a
/// [store](crate::ClusterBuilder::store). They need no leader: only one of them acts on a cause, and another
/// resumes its operation if it dies.
#[must_use = "a controller does nothing until it is run"]
pub struct Controller {
    cluster: Cluster,
    /// Measures how long the controller has seen something.
    clock: Arc<dyn Clock>,
    platform: Arc<dyn Platform>,
    fence: Option<Arc<dyn Fence>>,
    limits: Limits,
    reader: Reader,
    memory: Memory,
    reporter: Reporter,
    pager: Pager,
    results: Results,
    watch: Option<Watch>,
    handle: Handle,
}

impl fmt::Debug for Controller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Controller")
            .field("limits", &self.limits)
            .field("memory", &self.memory)
            .finish_non_exhaustive()
    }
}

impl Controller {
    /// Creates a controller with the default [`Limits`] and no fence. The platform may be in an [`Arc`].
    pub fn new(cluster: Cluster, platform: impl Platform + 'static) -> Self {
        let platform = Arc::new(platform);
        let clock = cluster.ports().clock;
        let handle = Handle::new(cluster.clone(), clock.clone());
        let reporter = Reporter::new(platform.clone(), handle.clone(), &cluster);
        Self {
            pager: Pager::new(Role::Controller, &cluster),
            results: Results::new(Role::Controller),
            watch: Some(Watch::default()),
            clock,
            cluster,
            platform,
            fence: None,
            limits: Limits::default(),
            reader: Reader::default(),
            memory: Memory::default(),
            reporter,
            handle,
        }
    }

    /// Lets the controller replace lost machines. Without a fence, a lost machine only raises an alert.
    pub fn fence(self, fence: impl Fence + 'static) -> Self {
        let controller = Self { fence: Some(Arc::new(fence)), ..self };
        controller.share_basis();
        controller
    }

    /// Switches the [watch over time-series rows](crate::Supervisor::watch_rows) off or on. It is on by default.
    pub fn watch_rows(self, is_on: bool) -> Self {
        Self { watch: is_on.then(Watch::default), ..self }
    }

    /// Sets the times and budgets.
    pub fn limits(self, limits: Limits) -> Self {
        let controller = Self { limits: limits.with_usable_interval(), ..self };
        controller.share_basis();
        controller
    }

    /// Returns a handle that stays usable while [`run_until`](Self::run_until) owns the controller.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Runs rounds until `signal` completes, and then [closes](Cluster::close) the cluster's handle. It also
    /// returns if someone else closes that handle, unless it was [replaced](Handle::set_cluster) before.
    ///
    /// It returns once the running operation has stopped at a safe point. The next controller resumes that
    /// operation. A fence that has begun is completed first, and its repair is recorded.
    ///
    /// If the future is dropped, the operation goes on as a task.
    ///
    /// ```no_run
    /// # async fn example(controller: kwdb_scale::controller::Controller) {
    /// controller.run_until(tokio::signal::ctrl_c()).await;
    /// # }
    /// ```
    pub async fn run_until(mut self, signal: impl Future) {
        let handle = self.handle();
        let closing = async {
            tokio::select! {
                biased;
                _ = signal => {}
                () = handle.closed() => {}
            }
            handle.close().await;
        };

        let rounds = async {
            loop {
                // The round has reported its failure.
                let _ = self.round().await;

                // A simulated clock lets tokio's time pass here, so that a test can run this loop beside its
                // own timers.
                let next_round = later(self.now(), self.limits.interval);
                self.clock.await_deadline(next_round).await;
            }
        };

        // The rounds go on while the handle closes, so that the last events are reported.
        tokio::select! {
            biased;
            () = rounds => {}
            () = closing => {}
        }
    }

    /// Runs one round, and returns its decision. If that is an action, it returns when the operation has
    /// ended or stopped.
    ///
    /// Use this in place of [`run_until`](Self::run_until) if your service has a scheduler. Call it once in
    /// each [`interval`](Limits::interval).
    ///
    /// If the future is dropped, the operation goes on as a task. A machine may then be fenced without a
    /// repair, until a later round.
    ///
    /// ```no_run
    /// # async fn example(mut controller: kwdb_scale::controller::Controller) -> Result<(), kwdb_scale::Error> {
    /// println!("{}", controller.round().await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if it cannot decide, if the fence fails, or if the operation does not begin. The error is also
    /// reported, and a later round tries again. An operation that stops is no error: a later round resumes
    /// it.
    pub async fn round(&mut self) -> Result<Decision, Error> {
        let span = tracing::info_span!("controller", cluster = self.cluster.label());
        let round = async {
            let decision = self.run_round().await;
            self.page_own_alerts().await;
            decision
        };
        round.instrument(span).await
    }

    /// Returns what a round would do now. It changes nothing and reports nothing.
    ///
    /// Like a round, it counts the time for which a node has been down or unlisted. So a service can try the
    /// controller out by calling only this. Dropping the future has no effect.
    ///
    /// ```no_run
    /// # async fn example(mut controller: kwdb_scale::controller::Controller) -> Result<(), kwdb_scale::Error> {
    /// println!("the controller would {}", controller.decide().await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if the cluster, the journals or the desired members cannot be read.
    pub async fn decide(&mut self) -> Result<Decision, Error> {
        Ok(self.appraise().await?.unless_incomplete()?.conclusion.decision)
    }

    /// Returns the alerts that were raised and have not cleared.
    pub fn alerts(&self) -> &[Alert] {
        &self.memory.raised
    }
}
