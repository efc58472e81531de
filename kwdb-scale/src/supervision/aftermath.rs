//! Finds out whether what an operation has left behind still needs a person.

use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::comparison::hold::warn_of_limits;
use kwdb_scale_core::execute::StreamGap;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::policy::TS_REBALANCE;
use kwdb_scale_core::rows::{Query, Rows, StreamRow};
use tokio::time::timeout;

use super::deaths::deaths;
use crate::cluster::Cluster;
use crate::history::{History, Past};

/// The watch has counted the rows of most sites by then, and has restored balancing.
const LONGEST_QUIET_HOLD: SignedDuration = SignedDuration::from_mins(15);
/// KWDB replaces the replicas of a member that boots late after 30 minutes, from others that may be short.
const LONGEST_WAIT_FOR_MEMBER: SignedDuration = SignedDuration::from_mins(3);

/// The facts that a round's observation lacks. Each is read only if an operation has made it matter.
#[derive(Default)]
pub(crate) struct Aftermath {
    is_balancing_on: Option<bool>,
    streams: Option<Vec<StreamRow>>,
}

/// Time-series rows that need a person.
pub(crate) struct DoubtedRows<'a> {
    /// The operation that has left them so.
    pub(crate) since: &'a Past,
    pub(crate) details: Vec<String>,
}

impl Aftermath {
    pub(crate) async fn read(cluster: &Cluster, history: &History, observation: &Observation) -> Self {
        let ports = cluster.ports_of(observation);
        let deadline = cluster.0.access.observe_deadline();
        let mut aftermath = Self::default();

        if history.last_balancing_holder().is_some_and(|holder| holder.state().has_ended())
            && let Ok(Ok(value)) =
                timeout(deadline, ports.settings.get(&observation.gateway, TS_REBALANCE)).await
        {
            aftermath.is_balancing_on = Some(value.as_deref() != Some("false"));
        }

        if history.last_repair_beside_streams().is_some()
            && let Ok(Ok(answer)) =
                timeout(deadline, ports.facts.fetch(&observation.gateway, &Query::Streams)).await
            && let Rows::Streams(streams) = answer.rows
        {
            aftermath.streams = Some(streams);
        }
        aftermath
    }

    pub(crate) fn doubted_rows<'a>(
        &self,
        history: &'a History,
        observation: &Observation,
        now: Timestamp,
    ) -> Fact<Option<DoubtedRows<'a>>> {
        let finding = history.last_short_finding();
        let short = finding.map(Past::short_replicas).unwrap_or_default();
        let mut details = Vec::from_iter(short.into_iter().map(|warning| warning.text));

        let holder = match history.last_balancing_holder() {
            Some(holder) if holder.state().has_ended() => holder,
            Some(_) if finding.is_none() => return Fact::unknown("an unfinished operation has the hold"),
            // The setting is off for the user, or for an operation that rests.
            _ => return Fact::Known(finding.map(|since| DoubtedRows { since, details })),
        };

        match self.is_balancing_on {
            None => Fact::unknown("the setting cannot be read"),
            // A person who switches it on answers for the operation that has left it off, and for no other.
            Some(true) => {
                let finding = finding.filter(|finding| finding.id() != holder.id());
                Fact::Known(finding.map(|since| DoubtedRows { since, details }))
            }
            Some(false) if finding.is_none() && is_hold_young(holder, observation, now) => Fact::Known(None),
            Some(false) => {
                details.extend(warn_of_limits(observation).into_iter().map(|warning| warning.text));
                Fact::Known(Some(DoubtedRows { since: holder, details }))
            }
        }
    }

    /// Returns the streams that capture nothing since a repair, and that repair.
    pub(crate) fn ended_streams<'a>(&self, history: &'a History) -> Fact<Option<(&'a Past, Vec<StreamGap>)>> {
        let Some(repair) = history.last_repair_beside_streams() else { return Fact::Known(None) };
        let Some(now) = &self.streams else { return Fact::unknown("the streams cannot be read") };

        let ended =
            repair.ledger().ended_streams().into_iter().filter(|gap| !gap.is_over(now, repair.last_record()));
        let streams = Vec::from_iter(ended.cloned());
        Fact::Known((!streams.is_empty()).then_some((repair, streams)))
    }
}

/// The watch and a cure hold balancing while they count, which needs no person yet.
fn is_hold_young(holder: &Past, observation: &Observation, now: Timestamp) -> bool {
    let is_member_late = deaths(observation).iter().any(|death| death.expired < holder.began());
    let patience = if is_member_late { LONGEST_WAIT_FOR_MEMBER } else { LONGEST_QUIET_HOLD };
    holder.is_of_rows() && now.duration_since(holder.began()) < patience
}

impl DoubtedRows<'_> {
    pub(crate) fn describe(goal: &str, details: &[String]) -> String {
        let details = String::from_iter(details.iter().map(|detail| format!("{detail}; ")));
        format!(
            "since the {goal}, a time-series replica may be short, and balancing must stay off; {details}keep the disks of \
             lost machines, and run kwscale rewrite-rows"
        )
    }
}
