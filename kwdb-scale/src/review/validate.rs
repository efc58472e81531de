//! Validates the plans and the names of risks that callers pass in.

use std::collections::BTreeSet;

use kwdb_scale_core::assess::Risk;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::{Plan, check as check_plan};

use crate::error::Error;
use crate::spec::SpecError;

/// Checks a plan against the safety rules, independently of the planner that made it.
pub(crate) fn validate_plan(plan: &Plan, observation: Option<&Observation>) -> Result<(), Error> {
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
