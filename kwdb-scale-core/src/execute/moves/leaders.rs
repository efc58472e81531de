//! Holds back the request for a time-series range unless its lease holder is its Raft leader.
//!
//! Otherwise both send a copy to the new replica, and the second copy empties the first
//! (`kv/kvserver/raft_snapshot_queue.go`). They differ just after a lease has moved, as it does when we request a
//! range whose lease is on a leaving node. No list shows the leader, so the node is asked just before each
//! request. Little time is lost, because a store queues a range by itself when it becomes the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};

use crate::execute::event::Nudge;
use crate::ports::Ports;
use crate::topology::{Address, RangeId};

/// An older answer says little, and the request would delay those for other ranges.
const DEADLINE: Duration = Duration::from_secs(3);

/// The ranges that a node leads, or the reason why they are unknown.
type Led = Shared<BoxFuture<'static, Result<BTreeSet<RangeId>, String>>>;

/// One question to each node that gets requests for time-series ranges.
pub(super) struct Leaders(BTreeMap<Address, Led>);

impl Leaders {
    pub(super) fn ask(ports: &Ports, nudges: &[Nudge]) -> Self {
        let mut ranges_by_node: BTreeMap<Address, Vec<RangeId>> = BTreeMap::new();
        for nudge in nudges {
            if let Some(address) = &nudge.leader {
                ranges_by_node.entry(address.clone()).or_default().push(nudge.range);
            }
        }

        let questions =
            ranges_by_node.into_iter().map(|(node, ranges)| (node.clone(), led_ranges(ports, node, ranges)));
        Self(questions.collect())
    }

    /// Yields the reason why one of the nudges must not be sent, if there is one.
    pub(super) fn objection_to(&self, nudge: &Nudge) -> impl Future<Output = Option<String>> + use<> {
        let led = nudge.leader.as_ref().and_then(|address| self.0.get(address)).cloned();
        let Nudge { node, range, .. } = *nudge;

        async move {
            match led?.await {
                Ok(ranges) if ranges.contains(&range) => None,
                Ok(_) => Some(format!("{node} is not the Raft leader of {range}")),
                Err(why) => Some(format!("the Raft leader of {range} is unknown: {why}")),
            }
        }
    }
}

fn led_ranges(ports: &Ports, node: Address, ranges: Vec<RangeId>) -> Led {
    let control = ports.control.clone();
    let asking = async move {
        let reports = control.raft_progress(&node, &ranges, DEADLINE).await.map_err(|error| error.chain())?;
        let reports = reports.ok_or("this implementation cannot ask for it")?;
        Ok(reports.iter().map(|report| report.range).collect())
    };
    asking.boxed().shared()
}
