//! Facts about a cluster beyond those of an [`Observation`].

use std::collections::BTreeSet;

use crate::fact::Fact;
use crate::observation::{Observation, Reply};
use crate::rows::{Query, Rows, StartFlagsRow, StreamRow};
use crate::topology::NodeId;
use crate::version::Version;

/// The first release that has streams.
const STREAMS_SINCE: Version = Version::new(3, 0, 0);

/// Facts about a cluster that [`Observation`] has no fields for.
///
/// [`observe_details`](crate::execute::observe_details) reads them, and [`plan_with`](crate::plan::plan_with) checks them. A field is `None`
/// if the [`FactSource`](crate::ports::FactSource) does not support its query, which causes a warning. An unknown fact causes a refusal.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Details {
    /// The start flags of every node that ever joined.
    pub start_flags: Option<Fact<Vec<StartFlagsRow>>>,
    /// Every stream.
    pub streams: Option<Fact<Vec<StreamRow>>>,
    /// Nodes that an operation emptied and then stopped: the [`ended_there`](crate::execute::Ledger::ended_there) of this cluster's
    /// journals. The cluster cannot tell this, so `observe_details` leaves it empty.
    pub stopped: BTreeSet<NodeId>,
}

impl Details {
    pub(crate) const QUERIES: [Query; 2] = [Query::StartFlags, Query::Streams];

    /// Collects the replies of the observation's gateway.
    pub(crate) fn build(observation: &Observation, replies: &[Reply]) -> Self {
        let replies: Vec<&Reply> = replies.iter().filter(|r| r.gateway == observation.gateway).collect();
        let streams = find(&replies, &Query::Streams, |rows| match rows {
            Rows::Streams(rows) => Some(rows.clone()),
            _ => None,
        });
        let has_no_streams = || observation.version().known().is_some_and(|version| *version < STREAMS_SINCE);
        Self {
            stopped: BTreeSet::new(),
            streams: streams.or_else(|| has_no_streams().then(|| Fact::Known(Vec::new()))),
            start_flags: find(&replies, &Query::StartFlags, |rows| match rows {
                Rows::StartFlags(rows) => Some(rows.clone()),
                _ => None,
            }),
        }
    }
}

/// Returns the answer to a query. An unsupported query has no reply. Neither has one that was skipped after an error, and it is unknown.
fn find<T>(replies: &[&Reply], query: &Query, pick: impl Fn(&Rows) -> Option<T>) -> Option<Fact<T>> {
    let reply = replies.iter().find(|reply| reply.query == *query);
    Some(match &reply.or_else(|| replies.iter().find(|reply| reply.result.is_err()))?.result {
        Ok(answer) => Fact::from_option(pick(&answer.rows), "the answer has rows of another query"),
        Err(why) => Fact::Unknown(why.clone()),
    })
}
