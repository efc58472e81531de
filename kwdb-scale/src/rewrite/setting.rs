//! The setting with which every query reads a random replica.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::comparison::rewrite::setting::{is_on, is_ours, reset_statement, value_in};
use kwdb_scale_core::comparison::rewrite::{ANY_REPLICA, Obstacle};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::policy::FOLLOWER_READS;
use kwdb_scale_core::ports::{Clock, PortError, PortErrorKind, Ports, SettingsControl};
use kwdb_scale_core::topology::{Address, NodeClass};
use tokio::task::JoinHandle;

/// A cluster can need this long to answer again after a member's death.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_secs(1);
const CALL_DEADLINE: Duration = Duration::from_secs(20);

pub(super) struct RandomReplicas {
    settings: Arc<dyn SettingsControl>,
    clock: Arc<dyn Clock>,
    /// The node that plans our statements, and so must see the value first.
    gateway: Address,
    members: Vec<Address>,
    /// The value to restore, while ours may be set. Zero is the default.
    earlier: Option<f64>,
    /// Another rewrite has set our value, and this one has not taken it over.
    is_left_on: bool,
    /// A cancelled `SET` could arrive after its `RESET`, so it runs in a task.
    switching: Option<JoinHandle<Result<(), PortError>>>,
}

impl RandomReplicas {
    pub(super) fn new(ports: &Ports, observation: &Observation) -> Self {
        let members = observation.of_class(NodeClass::Member).filter_map(|node| node.sql_address.known());
        Self {
            settings: ports.settings.clone(),
            clock: ports.clock.clone(),
            gateway: observation.gateway.clone(),
            members: members.filter(|address| **address != observation.gateway).cloned().collect(),
            earlier: None,
            is_left_on: is_on(observation),
            switching: None,
        }
    }

    pub(super) async fn switch_on(&mut self, now: &Observation) -> Result<(), Obstacle> {
        let value = value_in(now).ok_or_else(|| obstacle("is unknown"))?;
        // Our own value was left by a rewrite that was killed.
        self.earlier = Some(if is_ours(value) { 0.0 } else { value });
        self.is_left_on = false;

        let settings = self.settings.clone();
        let gateway = self.gateway.clone();
        let switching = async move { in_time(settings.set(&gateway, FOLLOWER_READS, ANY_REPLICA)).await };
        self.switching = Some(tokio::spawn(switching));
        self.await_switch().await.map_err(|why| obstacle(&format!("could not be set: {why}")))
    }

    async fn await_switch(&mut self) -> Result<(), String> {
        let Some(switching) = &mut self.switching else { return Ok(()) };
        let result = switching.await;
        self.switching = None;
        result.map_err(|error| error.to_string())?.map_err(|error| error.chain())
    }

    pub(super) async fn restore(&mut self) -> Result<(), Obstacle> {
        let _ = self.await_switch().await;
        let Some(earlier) = self.earlier else { return Ok(()) };

        let until = self.clock.now() + PATIENCE;
        for gateway in [&self.gateway].into_iter().chain(&self.members).cycle() {
            let Err(error) = in_time(self.restore_through(gateway, earlier)).await else { break };
            if self.clock.now() >= until {
                return Err(obstacle(&format!("could not be restored: {}", error.chain())));
            }
            self.clock.sleep_until(self.clock.now() + PAUSE).await;
        }
        self.earlier = None;
        Ok(())
    }

    async fn restore_through(&self, gateway: &Address, earlier: f64) -> Result<(), PortError> {
        // A member that still shows the earlier value may only have missed ours.
        let current = self.settings.get(gateway, FOLLOWER_READS).await?.and_then(|value| value.parse().ok());
        if current.is_some_and(|current| !is_ours(current) && current != earlier) {
            return Ok(());
        }

        if earlier == 0.0 {
            match self.settings.reset(gateway, FOLLOWER_READS).await {
                Err(error) if error.kind() == PortErrorKind::Unsupported => {}
                result => return result,
            }
        }
        self.settings.set(gateway, FOLLOWER_READS, &earlier.to_string()).await
    }

    pub(super) fn statement_owed(&self) -> Option<String> {
        match self.earlier {
            None => self.is_left_on.then(reset_statement),
            Some(0.0) => Some(reset_statement()),
            Some(earlier) => Some(format!("SET CLUSTER SETTING {FOLLOWER_READS} = {earlier};")),
        }
    }
}

/// Without the setting, a round finds nothing, and the stored counts would get the blame.
pub(super) fn must_be_on(now: &Observation) -> Result<(), Obstacle> {
    if is_on(now) {
        return Ok(());
    }
    Err(obstacle("was changed by somebody else, perhaps by another rewrite"))
}

async fn in_time(call: impl Future<Output = Result<(), PortError>>) -> Result<(), PortError> {
    let result = tokio::time::timeout(CALL_DEADLINE, call).await;
    result.unwrap_or_else(|_| Err(PortError::new(PortErrorKind::Deadline, "no answer in time")))
}

fn obstacle(what: &str) -> Obstacle {
    let cure = "remove the cause, and try again".to_owned();
    Obstacle { check: "rewrite-setting", message: format!("{FOLLOWER_READS} {what}"), cure }
}
