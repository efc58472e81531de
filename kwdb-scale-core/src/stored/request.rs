//! The stored form of a request, which keeps some of its options in a wrapper around the goal.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::hook::Hook;
use crate::request::change::Change;
use crate::request::{
    Certificates, Finish, Goal, Install, Inventory, NodeRef, OldData, Options, Pace, Rate, Redistribution,
    Request, SHORT_REPLICAS_RISK, STREAMS_RISK, ShortReplicas, Streams,
};
use crate::topology::HostName;

/// The pace of a stored request that names none. It was the default of the releases that omitted it.
const UNSTATED_PACE_OF_REQUEST: Pace = Pace::Tail;

/// A goal and its options, in the form that they have in JSON.
#[derive(Debug, Deserialize, Serialize)]
struct StoredChange {
    goal: StoredGoal,
    #[serde(default)]
    options: OuterOptions,
}

#[derive(Deserialize, Serialize)]
struct StoredRequest {
    operation: StoredGoal,
    inventory: Inventory,
    #[serde(default)]
    options: OuterOptions,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum StoredGoal {
    ScaleOut { hosts: Vec<HostName> },
    ScaleIn { nodes: Vec<NodeRef> },
    Replace { nodes: Vec<NodeRef>, hosts: Vec<HostName> },
    Reach { members: Vec<HostName> },
    ScaleInGone { nodes: Vec<NodeRef> },
    ReplaceGone { nodes: Vec<NodeRef>, hosts: Vec<HostName> },
    ReplaceOneByOne { nodes: Vec<NodeRef>, hosts: Vec<HostName> },
    ReachOneByOne { members: Vec<HostName> },
    WithOptions { goal: Box<Self>, options: WrappedOptions },
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(default)]
struct OuterOptions {
    redistribution: Redistribution,
    finish: Finish,
    await_balance: bool,
    drain: bool,
    #[serde(skip_serializing_if = "is_default")]
    old_data: OldData,
    #[serde(skip_serializing_if = "is_default")]
    certificates: Certificates,
    #[serde(skip_serializing_if = "is_default")]
    pace: Option<Pace>,
    #[serde(skip_serializing_if = "is_default")]
    batch: Option<NonZeroU32>,
}

/// A new option belongs here, where a release that does not know it refuses the plan instead of ignoring it.
#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
struct WrappedOptions {
    #[serde(skip_serializing_if = "is_default")]
    streams: Streams,
    #[serde(skip_serializing_if = "is_default")]
    install: Option<Install>,
    #[serde(skip_serializing_if = "is_default")]
    rate: Option<Rate>,
    #[serde(skip_serializing_if = "is_default")]
    hooks: BTreeSet<Hook>,
    #[serde(skip_serializing_if = "is_default")]
    take_over: bool,
    #[serde(skip_serializing_if = "is_default")]
    unlisted_gone: bool,
    #[serde(skip_serializing_if = "is_default")]
    short_replicas: ShortReplicas,
    /// The risks other than the two that have fields of their own.
    #[serde(skip_serializing_if = "is_default")]
    accepted: BTreeSet<String>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl StoredChange {
    fn new(goal: Goal, options: Options, unstated_pace: Pace) -> Self {
        let (options, wrapped) = split(options, unstated_pace);

        let mut goal = StoredGoal::from(goal);
        if !is_default(&wrapped) {
            goal = StoredGoal::WithOptions { goal: Box::new(goal), options: wrapped };
        }
        Self { goal, options }
    }

    fn into_parts(self, unstated_pace: Pace) -> (Goal, Options) {
        let (goal, wrapped) = self.goal.unwrap_options();
        (goal, join(self.options, wrapped, unstated_pace))
    }
}

impl Serialize for Change {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        StoredChange::new(self.goal.clone(), self.options.clone(), Pace::default()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Change {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (goal, options) = StoredChange::deserialize(deserializer)?.into_parts(Pace::default());
        Ok(Self { goal, options })
    }
}

impl Serialize for Request {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { operation, inventory, options } = self.clone();
        let StoredChange { goal, options } = StoredChange::new(operation, options, UNSTATED_PACE_OF_REQUEST);
        StoredRequest { operation: goal, inventory, options }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Request {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredRequest { operation, inventory, options } = StoredRequest::deserialize(deserializer)?;
        let (operation, options) =
            StoredChange { goal: operation, options }.into_parts(UNSTATED_PACE_OF_REQUEST);
        Ok(Self { operation, inventory, options })
    }
}

impl From<Goal> for StoredGoal {
    fn from(goal: Goal) -> Self {
        match goal {
            Goal::ScaleOut { hosts } => Self::ScaleOut { hosts },
            Goal::ScaleIn { nodes } => Self::ScaleIn { nodes },
            Goal::Replace { nodes, hosts } => Self::Replace { nodes, hosts },
            Goal::Reach { members } => Self::Reach { members },
            Goal::ScaleInGone { nodes } => Self::ScaleInGone { nodes },
            Goal::ReplaceGone { nodes, hosts } => Self::ReplaceGone { nodes, hosts },
            Goal::ReplaceOneByOne { nodes, hosts } => Self::ReplaceOneByOne { nodes, hosts },
            Goal::ReachOneByOne { members } => Self::ReachOneByOne { members },
        }
    }
}

impl StoredGoal {
    fn unwrap_options(self) -> (Goal, WrappedOptions) {
        let goal = match self {
            Self::WithOptions { goal, options } => return (goal.unwrap_options().0, options),
            Self::ScaleOut { hosts } => Goal::ScaleOut { hosts },
            Self::ScaleIn { nodes } => Goal::ScaleIn { nodes },
            Self::Replace { nodes, hosts } => Goal::Replace { nodes, hosts },
            Self::Reach { members } => Goal::Reach { members },
            Self::ScaleInGone { nodes } => Goal::ScaleInGone { nodes },
            Self::ReplaceGone { nodes, hosts } => Goal::ReplaceGone { nodes, hosts },
            Self::ReplaceOneByOne { nodes, hosts } => Goal::ReplaceOneByOne { nodes, hosts },
            Self::ReachOneByOne { members } => Goal::ReachOneByOne { members },
        };
        (goal, WrappedOptions::default())
    }
}

impl Default for OuterOptions {
    fn default() -> Self {
        split(Options::default(), Pace::default()).0
    }
}

fn split(options: Options, unstated_pace: Pace) -> (OuterOptions, WrappedOptions) {
    let Options {
        redistribution,
        finish,
        await_balance,
        drain,
        old_data,
        certificates,
        pace,
        batch,
        install,
        rate,
        hooks,
        take_over,
        unlisted_gone,
        mut accepted,
    } = options;

    let streams = if accepted.remove(STREAMS_RISK) { Streams::Ignore } else { Streams::Refuse };
    let short_replicas =
        if accepted.remove(SHORT_REPLICAS_RISK) { ShortReplicas::Ignore } else { ShortReplicas::Refuse };
    let pace = (pace != unstated_pace).then_some(pace);
    (
        OuterOptions { redistribution, finish, await_balance, drain, old_data, certificates, pace, batch },
        WrappedOptions { streams, install, rate, hooks, take_over, unlisted_gone, short_replicas, accepted },
    )
}

fn join(outer: OuterOptions, wrapped: WrappedOptions, unstated_pace: Pace) -> Options {
    let OuterOptions { redistribution, finish, await_balance, drain, old_data, certificates, pace, batch } =
        outer;
    let WrappedOptions {
        streams,
        install,
        rate,
        hooks,
        take_over,
        unlisted_gone,
        short_replicas,
        mut accepted,
    } = wrapped;

    accepted.extend(Options::default().streams(streams).short_replicas(short_replicas).accepted);
    Options {
        redistribution,
        finish,
        await_balance,
        drain,
        old_data,
        certificates,
        pace: pace.unwrap_or(unstated_pace),
        batch,
        install,
        rate,
        hooks,
        take_over,
        unlisted_gone,
        accepted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn risks_that_had_options_of_their_own_keep_their_fields() {
        let wrapped =
            r#"{"streams":"ignore","take_over":true,"short_replicas":"ignore","accepted":["count-crashed"]}"#;
        let goal =
            format!(r#"{{"with_options":{{"goal":{{"scale_in":{{"nodes":[]}}}},"options":{wrapped}}}}}"#);

        let stored: StoredChange = serde_json::from_str(&format!(r#"{{"goal":{goal}}}"#)).unwrap();
        let (read_goal, options) = stored.into_parts(Pace::default());

        assert_eq!(Vec::from_iter(&options.accepted), ["count-crashed", "replica-rows", "streams"]);
        assert_eq!(
            serde_json::to_string(&StoredChange::new(read_goal, options, Pace::default()).goal).unwrap(),
            goal
        );
    }

    #[test]
    fn request_without_a_pace_keeps_the_former_default_and_its_text() {
        let change = Change::remove(["n4"]).pace(Pace::Tail);
        let request =
            Request { operation: change.goal, inventory: Inventory::default(), options: change.options };

        let text = serde_json::to_string(&request).unwrap();

        assert!(!text.contains("pace"), "{text}");
        assert_eq!(serde_json::from_str::<Request>(&text).unwrap(), request);
    }

    #[test]
    fn change_without_a_pace_gets_the_default() {
        let change: Change = serde_json::from_str(r#"{"goal":{"scale_in":{"nodes":[]}}}"#).unwrap();
        assert_eq!(change.options.pace, Pace::Adaptive);

        let text = serde_json::to_string(&change.pace(Pace::Tail)).unwrap();
        assert_eq!(serde_json::from_str::<Change>(&text).unwrap().options.pace, Pace::Tail);
    }
}
