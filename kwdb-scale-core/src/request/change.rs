//! Requested membership changes.

use std::num::NonZeroU32;

use crate::request::{
    Certificates, Finish, Goal, Install, NodeRef, OldData, Options, Pace, Rate, Redistribution, Request,
    ShortReplicas, Streams,
};
use crate::topology::HostName;

/// A requested membership change. Nodes are identified by host name or by id.
///
/// ```
/// # use kwdb_scale_core::request::change::Change;
///
/// let grow = Change::add(["n5"]);
/// let swap = Change::replace(["n2"], ["n6"]);
/// let bury = Change::remove(["n4"]).gone();      // the machine of n4 will not come back
/// assert_ne!(swap, bury);
/// # let _ = grow;
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use]
pub struct Change {
    pub(crate) goal: Goal,
    pub(crate) options: Options,
}

fn convert_all<T: Into<U>, U>(names: impl IntoIterator<Item = T>) -> Vec<U> {
    names.into_iter().map(Into::into).collect()
}

impl Change {
    /// Starts a node on each of these hosts.
    pub fn add<H: Into<HostName>>(hosts: impl IntoIterator<Item = H>) -> Self {
        Goal::ScaleOut { hosts: convert_all(hosts) }.into()
    }

    /// Decommissions these nodes, then stops them.
    pub fn remove<N: Into<NodeRef>>(nodes: impl IntoIterator<Item = N>) -> Self {
        Goal::ScaleIn { nodes: convert_all(nodes) }.into()
    }

    /// Starts nodes on `hosts` first, then removes `nodes`.
    pub fn replace<N: Into<NodeRef>, H: Into<HostName>>(
        nodes: impl IntoIterator<Item = N>,
        hosts: impl IntoIterator<Item = H>,
    ) -> Self {
        Goal::Replace { nodes: convert_all(nodes), hosts: convert_all(hosts) }.into()
    }

    /// Adds and removes nodes until the members are exactly the nodes on these hosts. The plan is empty if
    /// they already are, and is refused if one of them is down.
    pub fn members<H: Into<HostName>>(hosts: impl IntoIterator<Item = H>) -> Self {
        Goal::Reach { members: convert_all(hosts) }.into()
    }

    /// Confirms that the machines of the removed nodes will never return, which allows dead nodes to be
    /// removed.
    ///
    /// With [`members`](Self::members), this applies to the dead nodes that are not listed. If there are any,
    /// the plan adds the missing hosts and removes only those nodes; plan again afterwards to remove live
    /// ones. Has no effect on [`add`](Self::add).
    pub fn gone(mut self) -> Self {
        self.goal = match self.goal {
            Goal::ScaleIn { nodes } => Goal::ScaleInGone { nodes },
            Goal::Replace { nodes, hosts } | Goal::ReplaceOneByOne { nodes, hosts } => {
                Goal::ReplaceGone { nodes, hosts }
            }
            other => other,
        };

        self.options.unlisted_gone = true;
        self.without_inapplicable_options()
    }

    /// Adopts the mark of nodes that are already being decommissioned, and finishes their removal. Applies
    /// only to [`remove`](Self::remove).
    ///
    /// With this the caller confirms that no other run is still working on these nodes: the lock cannot see
    /// other machines. An undo leaves the adopted mark in place.
    pub fn take_over(mut self) -> Self {
        self.options.take_over = true;
        self.without_inapplicable_options()
    }

    /// Alternates between adding a node and removing one, so that one spare machine is enough to replace all
    /// nodes.
    ///
    /// The cluster never grows by more than one node, or by more than [`batch`](Self::batch) if that is set.
    /// Has no effect on a change that only adds or only removes nodes, or that removes [`gone`](Self::gone)
    /// machines.
    ///
    /// ```
    /// # use kwdb_scale_core::request::change::Change;
    ///
    /// let renew = Change::replace(["n1", "n2", "n3"], ["m1", "m2", "m3"]).one_by_one();
    /// # let _ = renew;
    /// ```
    pub fn one_by_one(mut self) -> Self {
        self.goal = self.goal.one_by_one();
        self
    }

    /// Accepts the [risk](crate::assess::risks) that is named after this check, so that the check only warns. Call it
    /// once for each risk.
    ///
    /// The cure of a refusal says whether its risk can be accepted. With any other name, planning fails with
    /// `Error::Spec`. Let only a person choose this.
    ///
    /// ```
    /// # use kwdb_scale_core::request::change::Change;
    /// let grow = Change::add(["n5"]).accept("streams");
    /// assert!(grow.chosen_options().accepted.contains("streams"));
    /// ```
    pub fn accept(mut self, check: impl Into<String>) -> Self {
        self.options.accepted.insert(check.into());
        self.without_inapplicable_options()
    }

    /// Sets what to do while a stream is enabled. By default the change is refused. [`Streams::Ignore`] is a
    /// spelling of [`accept("streams")`](Self::accept).
    ///
    /// Applies to all changes. The removal of [`gone`](Self::gone) machines only warns.
    pub fn streams(mut self, streams: Streams) -> Self {
        self.options = self.options.streams(streams);
        self.without_inapplicable_options()
    }

    /// Sets what to do if a time-series replica lacks rows. By default the
    /// change is refused, unless it is the cure. [`ShortReplicas::Ignore`] is a spelling of
    /// [`accept("replica-rows")`](Self::accept).
    ///
    /// Let only a person choose to ignore that. Repairs and controllers drop this option.
    pub fn short_replicas(mut self, short_replicas: ShortReplicas) -> Self {
        self.options = self.options.short_replicas(short_replicas);
        self.without_inapplicable_options()
    }

    /// Installs KWDB on joining hosts that do not have it, by copying a member. These hosts need
    /// `owner = "systemd"` and root.
    ///
    /// Applies to changes that add nodes.
    ///
    /// ```
    /// # use kwdb_scale_core::request::{Install, change::Change};
    ///
    /// let grow = Change::add(["db4"]).install(Install::LikeAnyMember);
    /// # let _ = grow;
    /// ```
    pub fn install(mut self, install: Install) -> Self {
        self.options.install = Some(install);
        self.without_inapplicable_options()
    }

    /// Sets KWDB's rate limits for copies of relational ranges during the operation, and restores them
    /// afterwards.
    ///
    /// Applies to all changes.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # use kwdb_scale_core::request::change::Change;
    /// let shrink = Change::remove(["db4"]).rate("128MiB".parse()?);
    /// # let _ = shrink; Ok(()) }
    /// ```
    pub fn rate(mut self, rate: Rate) -> Self {
        self.options.rate = Some(rate);
        self.without_inapplicable_options()
    }

    /// Sets whether KWDB may rebalance time-series ranges. By default its setting is left unchanged.
    ///
    /// Applies to all changes.
    pub fn redistribution(mut self, redistribution: Redistribution) -> Self {
        self.options.redistribution = redistribution;
        self
    }

    /// Sets whether decommissioned nodes are stopped, which is the default, or left running.
    ///
    /// Applies to changes that remove live nodes.
    pub fn finish(mut self, finish: Finish) -> Self {
        self.options.finish = finish;
        self
    }

    /// Sets whether a decommissioned node is drained in a separate step before it is stopped.
    ///
    /// Applies to changes that remove live nodes.
    pub fn drain(mut self, drain: bool) -> Self {
        self.options.drain = drain;
        self
    }

    /// Removes at most this many nodes at a time. By default all leave together, which takes fewer moves. But fewer
    /// nodes leave together than a time-series range has replicas, unless you [accept](Self::accept) `nodes-at-once`.
    ///
    /// Applies to changes that remove live nodes, except with [`take_over`](Self::take_over).
    pub fn batch(mut self, batch: NonZeroU32) -> Self {
        self.options.batch = Some(batch);
        self
    }

    /// Sets the pace at which servers move ranges off leaving nodes and onto new ones.
    ///
    /// Applies to all changes.
    pub fn pace(mut self, pace: Pace) -> Self {
        self.options.pace = pace;
        self
    }

    /// Sets whether the operation waits at its end until the ranges are balanced. By default it does. It always
    /// waits between [batches](Self::batch) of new nodes.
    ///
    /// Applies to changes that add nodes.
    pub fn await_balance(mut self, await_balance: bool) -> Self {
        self.options.await_balance = await_balance;
        self
    }

    /// Sets what to do with a removed node's data on a joining host. By default the change is refused. A plan
    /// that clears data must be [approved](crate::plan::Plan::approve).
    ///
    /// Applies to changes that add nodes.
    pub fn old_data(mut self, old_data: OldData) -> Self {
        self.options.old_data = old_data;
        self
    }

    /// Sets the source of the certificates for joining hosts. By default they must be present.
    ///
    /// Applies to changes that add nodes to a secure cluster.
    pub fn certificates(mut self, certificates: Certificates) -> Self {
        self.options.certificates = certificates;
        self
    }

    fn without_inapplicable_options(mut self) -> Self {
        // The addition of no host only collects options, so that whoever reads them can refuse one.
        if self.goal != (Goal::ScaleOut { hosts: Vec::new() }) {
            self.options = self.options.for_goal(&self.goal);
        }
        self
    }

    /// Returns the change as a [`Goal`] of `kwdb-scale-core`.
    pub fn goal(&self) -> &Goal {
        &self.goal
    }

    /// Returns all its options.
    pub fn chosen_options(&self) -> &Options {
        &self.options
    }

    /// Replaces all [`Options`] at once, also those that earlier calls have set.
    pub fn options(mut self, options: Options) -> Self {
        self.options = options;
        self.without_inapplicable_options()
    }
}

impl From<Goal> for Change {
    fn from(goal: Goal) -> Self {
        Self { goal, options: Options::default() }
    }
}

impl From<&Request> for Change {
    fn from(request: &Request) -> Self {
        Self { goal: request.operation.clone(), options: request.options.clone() }
    }
}
