//! Plans and their approval.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;

use kwdb_scale_core::assess::Risk;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::{Plan as CorePlan, PlanError, check as check_plan};

use crate::error::Error;
use crate::spec::SpecError;

/// A fully planned membership change that has not been started.
///
/// Print it to show what [`Cluster::start`](crate::Cluster::start) would do. It can be saved as JSON and
/// started later, even by another process. It is checked against the cluster again before anything is
/// changed.
///
/// It dereferences to core's [`Plan`](CorePlan), which has the steps. Import this one, because only it can be
/// started.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "a plan does nothing until it is started"]
pub struct Plan(pub(crate) CorePlan);

impl Plan {
    /// Parses the output of [`to_json`](CorePlan::to_json).
    ///
    /// # Errors
    /// Returns [`PlanError`] if the text is not a plan or has been modified.
    pub fn from_json(text: &str) -> Result<Self, PlanError> {
        CorePlan::from_json(text).map(Self)
    }

    /// Approves the clearing of old data. `consent` must be the [`Plan::consent`](CorePlan::consent) token of
    /// this plan, supplied by a person who has reviewed it. Plans that clear no data do not need approval.
    pub fn approve(self, consent: impl Into<String>) -> Start {
        Start { consent: Some(consent.into()), ..Start::from(self) }
    }

    /// Sets the initiator, such as a user of your service, for [`Snapshot::by`](crate::Snapshot::by) and
    /// [`Past::by`](crate::Past::by). The default is the user and machine that run this process.
    ///
    /// The history returns the text as it was given, up to 64 characters. The journal's id has room for 180
    /// bytes of it. An ASCII letter, a digit or one of `._-@` takes one of those, and each byte of any other
    /// character takes three. A longer text is cut.
    ///
    /// The prefixes `controller:` and `controller-unfenced:` are reserved. A
    /// [`Controller`](crate::controller::Controller) takes such an operation for its own, and takes a repair
    /// by `controller:` as proof that the machine was switched off. Put a prefix of your own before a name
    /// that your users choose.
    pub fn by(self, who: impl Into<String>) -> Start {
        Start::from(self).by(who)
    }
}

impl Deref for Plan {
    type Target = CorePlan;

    fn deref(&self) -> &CorePlan {
        &self.0
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl From<CorePlan> for Plan {
    fn from(plan: CorePlan) -> Self {
        Self(plan)
    }
}

/// A [`Plan`] that is ready to start, with its [approval](Plan::approve) if it has one.
#[derive(Clone, Debug)]
pub struct Start {
    pub(crate) plan: CorePlan,
    pub(crate) consent: Option<String>,
    pub(crate) by: Option<String>,
    pub(crate) counts_rows: bool,
}

impl Start {
    /// Sets the initiator. See [`Plan::by`].
    pub fn by(self, who: impl Into<String>) -> Self {
        Self { by: Some(who.into()), ..self }
    }

    /// Lets a repair end without a count of rows, and leave time-series balancing alone, also after a resume. Has no
    /// effect on any other change.
    pub fn without_counting(self) -> Self {
        Self { counts_rows: false, ..self }
    }
}

impl From<Plan> for Start {
    fn from(plan: Plan) -> Self {
        Self { plan: plan.0, consent: None, by: None, counts_rows: true }
    }
}

/// Checks a plan against the safety rules, independently of the planner that made it.
pub(crate) fn validate_plan(plan: &CorePlan, observation: Option<&Observation>) -> Result<(), Error> {
    let violations = check_plan(plan, observation);
    if violations.is_empty() {
        return Ok(());
    }
    Err(Error::Unsound { plan: plan.id.clone(), violations })
}

/// Fails if one of `names` is no risk that can be accepted.
pub(crate) fn must_be_acceptable(names: &BTreeSet<String>) -> Result<(), Error> {
    for name in names {
        Risk::named(name).map_err(|error| Error::Spec(SpecError::new(None, error.to_string())))?;
    }
    Ok(())
}
