//! The setting with which a rewrite reads random replicas.

use super::ANY_REPLICA;
use crate::observation::Observation;
use crate::policy::FOLLOWER_READS;

/// Returns the statement that gives the setting its default.
pub fn reset_statement() -> String {
    format!("RESET CLUSTER SETTING {FOLLOWER_READS};")
}

/// Returns `true` if the setting has the value of a rewrite, rather than one that a user has chosen.
pub fn is_on(observation: &Observation) -> bool {
    value_in(observation).is_some_and(is_ours)
}

/// Returns the value of the setting, if it is known.
pub fn value_in(observation: &Observation) -> Option<f64> {
    observation.setting(FOLLOWER_READS).known().copied().flatten()?.parse().ok()
}

/// KWDB prints our value as `1E-06`.
pub fn is_ours(value: f64) -> bool {
    ANY_REPLICA.parse() == Ok(value)
}
