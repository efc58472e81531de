//! The risks that a caller can accept by name.

use std::fmt;

use super::checks::{UNKNOWN_RELEASE, risks};
use crate::topology::version::Version;

/// A risk of lost rows, a false answer, a leak or a lost quorum, for which a change is refused unless its request
/// [accepts](crate::request::Request::accepts) it. [`risks`] lists them.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Risk {
    /// The name by which it is accepted, which is that of a check.
    pub name: &'static str,
    /// A clause that describes the harm.
    pub harm: &'static str,
    /// The checks whose refusals become warnings.
    pub lowers: &'static [&'static str],
}

impl Risk {
    /// Returns the risk with this name. The number of a release, such as `V3.5`, names the risk that it is unknown.
    ///
    /// # Errors
    /// [`NotAcceptable`] if there is no such check, or if its refusals cannot be accepted.
    pub fn named(name: &str) -> Result<&'static Self, NotAcceptable> {
        if Version::parse(name).is_ok() {
            return Ok(&UNKNOWN_RELEASE);
        }
        risks().iter().find(|risk| risk.name == name).ok_or_else(|| NotAcceptable { name: name.to_owned() })
    }

    /// Returns `cure`, followed by the way to accept this risk instead.
    pub(crate) fn offer_after(&self, cure: Option<&str>) -> String {
        let offer = format!("to accept that {}, add --accept {}", self.harm, self.name);
        match cure {
            Some(cure) => format!("{cure}; or, {offer}"),
            None => offer,
        }
    }
}

/// The error for a name that is not that of a [`Risk`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct NotAcceptable {
    /// The name.
    pub name: String,
}

impl fmt::Display for NotAcceptable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Vec::from_iter(risks().iter().map(|risk| risk.name)).join(", ");
        write!(
            f,
            "{:?} is no risk that can be accepted; these are: {names}, and the number of a release",
            self.name
        )
    }
}

impl std::error::Error for NotAcceptable {}
