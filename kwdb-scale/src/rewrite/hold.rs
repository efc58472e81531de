//! Holds the data still from the cluster's first answer after a power cut, until all members are up.

use std::time::Duration;

use futures_util::future::join;
use kwdb_scale_core::comparison::can_compare;
use kwdb_scale_core::comparison::hold::warn_of_limits;
use kwdb_scale_core::comparison::rewrite::{Obstacle, find_absent_members, find_copy};
use kwdb_scale_core::execute::{Purpose, hold_balancing};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::policy::TS_REBALANCE;
use kwdb_scale_core::topology::NodeClass;
use kwdb_scale_core::warning::{Warning, WarningKind};
use kwdb_scale_local::operator;
use tokio::time::{Instant, sleep, timeout};

use super::{OnProgress, RewriteProgress, refusal};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::history::{Past, State};
use crate::operation::ResumeOptions;

/// KWDB begins to move replicas as soon as it answers.
const FIRST_ANSWER_POLL: Duration = Duration::from_millis(200);
const POLL: Duration = Duration::from_secs(1);
const STORE_DEADLINE: Duration = Duration::from_secs(3);
/// A hold takes a second, unless too few members answer. Balancing is then switched off without it.
const HOLD_DEADLINE: Duration = Duration::from_secs(20);
/// Each adds to the journal of the operation.
const MOST_HOLDS: usize = 5;

struct Holding<'a> {
    on_progress: OnProgress<'a>,
    said: Vec<RewriteProgress>,
    holds: usize,
}

enum Round {
    AllAreUp,
    Waits(Error),
}

impl Cluster {
    /// Returns the handle with which the cure goes on. That has no shared store if the store is down.
    pub(super) async fn hold_until_all_are_up(
        &self,
        wait: Duration,
        on_progress: OnProgress<'_>,
    ) -> Result<Self, Error> {
        let began = Instant::now();
        let mut holding = Holding { on_progress, said: Vec::new(), holds: 0 };
        loop {
            let (observed, cluster) = join(self.observe(), self.without_silent_store()).await;
            let (round, pause) = match observed {
                Ok(observation) => (holding.hold(&cluster, &observation).await, POLL),
                Err(error) => (Err(error), FIRST_ANSWER_POLL),
            };

            let cause = match round {
                Ok(Round::AllAreUp) => {
                    if self.store().is_some() && cluster.store().is_none() {
                        holding.warn(
                            WarningKind::StoreDown,
                            "the store is down, so the cure uses a journal on this machine",
                        );
                    }
                    return Ok(cluster);
                }
                Ok(Round::Waits(cause)) => cause,
                Err(error) if error.is_transient() => error,
                Err(error) => return Err(error),
            };
            if began.elapsed() >= wait {
                return Err(cause);
            }
            holding.say(RewriteProgress::Waiting(first_line(&cause)));
            sleep(pause).await;
        }
    }

    async fn without_silent_store(&self) -> Self {
        let Some(store) = self.store() else { return self.clone() };
        match timeout(STORE_DEADLINE, store.holder()).await {
            Ok(Ok(_)) => self.clone(),
            _ => self.without_store(),
        }
    }

    /// Returns `false` if its run has not ended in time.
    async fn hold_operation(&self, past: &Past, by: &str) -> Result<bool, Error> {
        let run = self.run_again(past, Some(Purpose::Hold), ResumeOptions::default().by(by)).await?;
        if timeout(HOLD_DEADLINE, run.wait()).await.is_ok() {
            return Ok(true);
        }
        let _ = run.shutdown().await;
        Ok(false)
    }

    /// Clears the marks of a resting operation, if KWDB is emptying its nodes.
    pub(crate) async fn hold_marks_of(
        &self,
        past: &Past,
        observation: &Observation,
        by: &str,
    ) -> Result<(), Error> {
        if needs_hold(past, observation) && has_marks_to_hold(past, observation) {
            self.hold_operation(past, by).await?;
        }
        Ok(())
    }

    /// Returns `false` if it was off already.
    pub(crate) async fn switch_balancing_off(&self, by: &str) -> Result<bool, Error> {
        self.with_lock_of_cure(async || {
            // An operation may have done it since the last observation.
            let now = self.observe().await?;
            if !is_balancing_on(&now) {
                return Ok(false);
            }

            let (plan, ports) = self.open_journal_of_cure(&now, by).await?;
            let result = hold_balancing(plan, &ports, &now).await;
            result.map(|()| true).map_err(|error| Error::port(format!("switching {TS_REBALANCE} off"), error))
        })
        .await
    }
}

impl Holding<'_> {
    async fn hold(&mut self, cluster: &Cluster, observation: &Observation) -> Result<Round, Error> {
        cluster.must_be_meant(observation)?;
        let unknown = observation.ranges.why_unknown().or(observation.settings.why_unknown());
        if let Some(why) = unknown.or(observation.membership.why_unknown()) {
            return Ok(Round::Waits(refusal(Obstacle::unreadable(why))));
        }

        if !can_compare(observation) {
            return Ok(Round::AllAreUp);
        }

        let _ = cluster.end_last_parts().await;
        let history = cluster.recent_history_in(observation).await;
        let unfinished = history.newest_unfinished().ok().flatten();
        if let Some(past) = unfinished
            && let Some(round) = self.hold_unfinished(cluster, past, observation).await?
        {
            return Ok(round);
        }

        if is_balancing_on(observation) && cluster.switch_balancing_off(&operator()).await? {
            self.say(RewriteProgress::Held(format!("{TS_REBALANCE} is false until all replicas are equal")));
        }

        for warning in warn_of_limits(observation) {
            self.say(RewriteProgress::Warning(warning));
        }
        self.warn_of_foreign_marks(observation, unfinished);

        let obstacle = find_absent_members(observation, observation).or_else(|| find_copy(observation));
        Ok(obstacle.map_or(Round::AllAreUp, |obstacle| Round::Waits(refusal(obstacle))))
    }

    /// Returns `None` unless the operation runs.
    async fn hold_unfinished(
        &mut self,
        cluster: &Cluster,
        past: &Past,
        observation: &Observation,
    ) -> Result<Option<Round>, Error> {
        let ledger = past.ledger();
        let holds_by_itself =
            ledger.why_data_is_held().is_some() || !ledger.find_restarted(observation).is_empty();
        let is_running = past.state() == State::Running;
        if is_running && !holds_by_itself {
            return Err(refusal(Obstacle {
                check: "rewrite-lock",
                message: format!("the {} is running, and has no reason to doubt a replica", past.goal()),
                cure: "try again when that operation has ended or is paused".to_owned(),
            }));
        }
        if !is_running && (!needs_hold(past, observation) || self.holds >= MOST_HOLDS) {
            return Ok(None);
        }

        // The process that has the lock may have lost its power too.
        match cluster.hold_operation(past, &operator()).await {
            Err(Error::Busy(_)) => {
                return Ok(Some(Round::Waits(refusal(Obstacle {
                    check: "rewrite-lock",
                    message: format!(
                        "the {} is running, holds the data still, and counts the rows",
                        past.goal()
                    ),
                    cure: "try again when that operation has stopped".to_owned(),
                }))));
            }
            Ok(true) => self.say(RewriteProgress::Held(format!("the {} is held still", past.goal()))),
            Ok(false) => self
                .warn(WarningKind::HoldIncomplete, &format!("the {} could not be held in time", past.goal())),
            Err(error) => {
                self.warn(WarningKind::HoldIncomplete, &format!("the {} is not held: {error}", past.goal()))
            }
        }
        self.holds += 1;
        Ok(None)
    }

    fn warn_of_foreign_marks(&mut self, observation: &Observation, unfinished: Option<&Past>) {
        for node in observation.of_class(NodeClass::Leaving).filter(|node| !node.is_drained()) {
            if unfinished.is_none_or(|past| !past.ledger().marked.contains(&node.id)) {
                let text = format!(
                    "KWDB empties {0}, which is marked, and may have the only complete replica of some ranges; unless its \
                     machine is gone, run at once: kwscale recommission {1}",
                    node.id, node.id.0
                );
                self.warn(WarningKind::HoldIncomplete, &text);
            }
        }
    }

    fn warn(&mut self, kind: WarningKind, text: &str) {
        self.say(RewriteProgress::Warning(Warning::new(kind, text)));
    }

    fn say(&mut self, progress: RewriteProgress) {
        if !self.said.contains(&progress) {
            self.said.push(progress.clone());
            (self.on_progress)(progress);
        }
    }
}

/// A pause has stopped the data already, and a repair must first restore its replicas.
fn needs_hold(past: &Past, observation: &Observation) -> bool {
    let ledger = past.ledger();
    if !ledger.admitted || ledger.is_suspended() || ledger.plan.request.operation.is_repair() {
        return false;
    }

    let is_held = ledger.why_data_is_held().is_some() && past.state() != State::Interrupted;
    !is_held || has_marks_to_hold(past, observation)
}

fn has_marks_to_hold(past: &Past, observation: &Observation) -> bool {
    let is_marked =
        |id| observation.nodes.get(id).is_some_and(|node| node.decommissioning == Fact::Known(true));
    past.ledger().marks_to_hold(observation).iter().any(is_marked)
}

fn is_balancing_on(observation: &Observation) -> bool {
    observation.setting(TS_REBALANCE) == Fact::Known(Some("true"))
}

fn first_line(error: &Error) -> String {
    match error {
        Error::Refused(refusal) => {
            refusal.findings.first().map(|finding| finding.message.clone()).unwrap_or_default()
        }
        // Its text changes with the order in which the nodes were asked.
        Error::Unreadable { .. } => "the cluster does not answer yet; start its nodes".to_owned(),
        _ => error.to_string().lines().next().unwrap_or_default().to_owned(),
    }
}
