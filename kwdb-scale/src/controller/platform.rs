//! What a service gives to a controller.

use std::collections::BTreeSet;
use std::error::Error;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kwdb_scale_core::assess::Risk;
use kwdb_scale_core::comparison::CRASH_CHECK;
use kwdb_scale_core::request::change::Change;
use kwdb_scale_core::request::{OldData, Options, SHORT_REPLICAS_RISK};
use kwdb_scale_core::topology::HostName;

use super::Report;
use crate::history::Past;
use crate::inspect::status::NodeStatus;
use crate::operation::{Proof, Stopped};
use crate::page::Page;
use crate::spec::SpecError;

/// The service behind a [`Controller`](super::Controller): it knows the desired members, and receives the
/// reports.
#[async_trait]
pub trait Platform: Send + Sync {
    /// Returns the desired members. The controller calls this at least once in each round, and again just
    /// before a fence. It waits for up to a minute. A round that cannot read the cluster or the journals does
    /// not call it, so renew credentials elsewhere.
    ///
    /// All instances of a service must give the same answer, so compute it from your inventory and from
    /// `overview`, and not from a variable in memory.
    ///
    /// # Errors
    /// Return an error if you do not know the whole list, and never a part of it. The controller then only
    /// resumes operations, and raises an alert if the error lasts.
    async fn desired(&self, overview: &Overview) -> Result<Desired, Box<dyn Error + Send + Sync>>;

    /// Receives a decision, an event or an alert. It must not block. The default does nothing; the controller
    /// also traces its decisions and alerts.
    fn report(&self, report: &Report) {
        let _ = report;
    }

    /// Receives each alert, and its end, in the form that a pager takes. It must not block. The default does nothing.
    fn page(&self, page: &Page) {
        let _ = page;
    }

    /// Receives the result of each run, as [`Supervisor::on_result`](crate::Supervisor::on_result) does. It must not
    /// block. The default does nothing.
    fn result(&self, past: &Past, result: &Result<Proof, Stopped>) {
        let _ = (past, result);
    }
}

/// A way to switch a machine off, such as the API of a cloud or of a power switch.
#[async_trait]
pub trait Fence: Send + Sync {
    /// Switches the machine of `host` off, and returns once it is off and will not start by itself.
    ///
    /// **Cut the power, and never shut the machine down gracefully.** A node that is cut off from its peers
    /// can drop its time-series tables during a shutdown.
    ///
    /// **Keep its disks,** which may have the only copy of recent time-series rows. A person must be able to
    /// switch the machine on again. The call may be repeated, and must succeed for a machine that is already
    /// off. The controller waits for up to five minutes.
    ///
    /// # Errors
    /// Return an error unless the machine is known to be off. The controller then changes nothing, and tries
    /// again later.
    async fn fence(&self, host: &HostName) -> Result<(), Box<dyn Error + Send + Sync>>;
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<T: Platform + ?Sized> Platform for Arc<T> {
    async fn desired(&self, overview: &Overview) -> Result<Desired, Box<dyn Error + Send + Sync>> {
        T::desired(self, overview).await
    }

    fn report(&self, report: &Report) {
        T::report(self, report);
    }

    fn page(&self, page: &Page) {
        T::page(self, page);
    }

    fn result(&self, past: &Past, result: &Result<Proof, Stopped>) {
        T::result(self, past, result);
    }
}

#[async_trait]
impl<T: Fence + ?Sized> Fence for Arc<T> {
    async fn fence(&self, host: &HostName) -> Result<(), Box<dyn Error + Send + Sync>> {
        T::fence(self, host).await
    }
}

/// The nodes of a cluster and their disks, as a [`Platform`] sees them in each round.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Overview {
    /// The nodes, oldest first. It includes those that are down or leaving, until they have no replicas left.
    ///
    /// Their [`replicas`](NodeStatus::replicas) may be up to an hour old. Everything else was read in this
    /// round.
    pub nodes: Vec<NodeStatus>,
    /// The configured hosts that have never had a node, sorted by name. Those whose node has lately failed to
    /// start come last.
    pub new_hosts: Vec<HostName>,
    /// The time since the end of the last operation that added a node, other than a repair. `None` if the
    /// journals have none.
    ///
    /// The other nodes keep the files of the time-series ranges that they have handed over for up to 11 days.
    pub since_last_addition: Option<Duration>,
}

impl Overview {
    /// Returns the hosts of the [`nodes`](Self::nodes). To keep the members as they are, desire these.
    pub fn hosts(&self) -> Vec<HostName> {
        self.nodes.iter().filter_map(|node| node.host.clone()).collect()
    }
}

/// The hosts that should be members, the spares, and the options of changes.
///
/// ```
/// use kwdb_scale::Certificates;
/// use kwdb_scale::controller::Desired;
///
/// let desired = Desired::members(["n1", "n2", "n3"])
///     .spares(["n8", "n9"])
///     .options(|change| change.certificates(Certificates::Issue));
/// # let _ = desired;
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Desired {
    pub(super) members: Vec<HostName>,
    pub(super) spares: Vec<HostName>,
    pub(super) maintenance: BTreeSet<HostName>,
    pub(super) released: BTreeSet<String>,
    pub(super) cause: Option<String>,
    options: Options,
    /// The options that were set, although no controller may have them.
    forbidden: Vec<&'static str>,
}

impl Desired {
    /// Asks for one node on each of these hosts, and for no other node. Missing hosts are added in this
    /// order.
    ///
    /// You need not update the list after a repair. A spare stands for the host that it has replaced, for as
    /// long as you list that host. If you list both, they count as one member, unless you have taken the
    /// spare out of [`spares`](Self::spares): the old host is then added again, once a person has cleared it.
    /// Two entries never count as one if each has a node or a replacement of its own.
    pub fn members<H: Into<HostName>>(hosts: impl IntoIterator<Item = H>) -> Self {
        Self {
            members: hosts.into_iter().map(Into::into).collect(),
            spares: Vec::new(),
            maintenance: BTreeSet::new(),
            released: BTreeSet::new(),
            cause: None,
            options: Options::default(),
            forbidden: Vec::new(),
        }
    }

    /// Sets the hosts that may replace a lost machine, in order of preference. Those that are in use or that
    /// fail the checks are skipped, so the list need not change after a repair.
    pub fn spares<H: Into<HostName>>(self, hosts: impl IntoIterator<Item = H>) -> Self {
        Self { spares: hosts.into_iter().map(Into::into).collect(), ..self }
    }

    /// Names the hosts that may be down on purpose. Name a host before its node is stopped, and until that is
    /// live again.
    ///
    /// The controller does not fence, remove or add them, or use them as spares. An operation that has
    /// already begun goes on. Their [`lost_after`](super::Limits::lost_after) begins when the maintenance
    /// ends. They still count as down, so no other machine is fenced meanwhile.
    pub fn maintenance<H: Into<HostName>>(self, hosts: impl IntoIterator<Item = H>) -> Self {
        Self { maintenance: hosts.into_iter().map(Into::into).collect(), ..self }
    }

    /// Sets the options of every change, by calling the methods of [`Change`] in `set`.
    ///
    /// The controller never gives up data, and decides itself which machines are gone. So it refuses to add or remove a
    /// node with `old_data`, `gone`, `take_over`, or the risks `replica-rows` and `count-crashed`. A repair goes
    /// on without them. To allow another count, [release](Self::released) the token of that crash.
    pub fn options(self, set: impl FnOnce(Change) -> Change) -> Self {
        let mut options = set(Change::add(Vec::<HostName>::new())).chosen_options().clone();
        let are_set = [
            ("old_data", take(&mut options.old_data) != OldData::default()),
            ("gone", take(&mut options.unlisted_gone)),
            ("take_over", take(&mut options.take_over)),
            (SHORT_REPLICAS_RISK, options.accepted.remove(SHORT_REPLICAS_RISK)),
            (CRASH_CHECK, options.accepted.remove(CRASH_CHECK)),
        ];
        let forbidden = are_set.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect();
        Self { options, forbidden, ..self }
    }

    /// Sets the reason for this list, such as the number of a ticket. Each addition and removal that follows from it
    /// has that text as its [cause](crate::Past::cause).
    pub fn cause(self, text: impl Into<String>) -> Self {
        Self { cause: Some(text.into()), ..self }
    }

    /// Like [`with_options`](Self::with_options), but fails if the options of an addition or a removal were cut.
    pub(super) fn with_all_options(&self, change: Change) -> Result<Change, crate::error::Error> {
        if self.forbidden.is_empty() || change.goal().is_repair() {
            return Ok(self.with_options(change));
        }

        let names = self.forbidden.join(", ");
        let what = format!(
            "Desired::options: only a person may choose {names}; leave that out, or plan the change by hand"
        );
        Err(crate::error::Error::Spec(SpecError::new(None, what)))
    }

    /// Makes the next change or resume journal that a person has allowed another count.
    pub(super) fn allowing_counts(mut self) -> Self {
        self.options.accepted.insert(CRASH_CHECK.to_owned());
        self
    }

    /// Releases what a person has paused, stopped or undone. Each token comes from an
    /// [`Alert::Held`](super::Alert::Held). The token of an [`Alert::LateJoin`](super::Alert::LateJoin), an
    /// [`Alert::RowsUnproven`](super::Alert::RowsUnproven) or an
    /// [`Alert::ZoneMajority`](super::Alert::ZoneMajority) only clears that alert.
    ///
    /// The controller then resumes that operation, or starts its change again. A token covers one
    /// intervention, so it is safe to keep old tokens in the list: if a person pauses the operation again, it
    /// is held again.
    pub fn released<T: Into<String>>(self, tokens: impl IntoIterator<Item = T>) -> Self {
        Self { released: tokens.into_iter().map(Into::into).collect(), ..self }
    }

    pub(super) fn with_options(&self, change: Change) -> Change {
        let mut options = self.options.clone();
        // A misspelled risk is an error for any other change, but must not hold a repair back.
        if change.goal().is_repair() {
            options.accepted = self.accepted_risks().cloned().collect();
        }
        change.options(options)
    }

    /// Returns the accepted names that are those of risks.
    pub(super) fn accepted_risks(&self) -> impl Iterator<Item = &String> {
        self.options.accepted.iter().filter(|name| Risk::named(name).is_ok())
    }
}
