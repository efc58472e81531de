//! The stored form of [`ExtraOptions`].
//!
//! A plan's id is the hash of its JSON. So the two risks that had options of their own before there was a list of
//! accepted risks keep their fields, and the fields keep their order.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    ExtraOptions, Install, Rate, SHORT_REPLICAS_RISK, STREAMS_RISK, ShortReplicas, Streams, is_default,
};
use crate::hook::Hook;

#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct StoredOptions {
    #[serde(skip_serializing_if = "is_default")]
    streams: Streams,
    #[serde(skip_serializing_if = "Option::is_none")]
    install: Option<Install>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rate: Option<Rate>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    hooks: BTreeSet<Hook>,
    #[serde(skip_serializing_if = "is_default")]
    take_over: bool,
    #[serde(skip_serializing_if = "is_default")]
    unlisted_gone: bool,
    #[serde(skip_serializing_if = "is_default")]
    short_replicas: ShortReplicas,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    accepted: BTreeSet<String>,
}

impl From<ExtraOptions> for StoredOptions {
    fn from(options: ExtraOptions) -> Self {
        let ExtraOptions { install, rate, hooks, take_over, unlisted_gone, mut accepted } = options;

        let streams = if accepted.remove(STREAMS_RISK) { Streams::Ignore } else { Streams::Refuse };
        let short_replicas =
            if accepted.remove(SHORT_REPLICAS_RISK) { ShortReplicas::Ignore } else { ShortReplicas::Refuse };
        Self { streams, install, rate, hooks, take_over, unlisted_gone, short_replicas, accepted }
    }
}

impl From<StoredOptions> for ExtraOptions {
    fn from(stored: StoredOptions) -> Self {
        let StoredOptions {
            streams,
            install,
            rate,
            hooks,
            take_over,
            unlisted_gone,
            short_replicas,
            accepted,
        } = stored;

        let mut options = Self { install, rate, hooks, take_over, unlisted_gone, accepted: BTreeSet::new() }
            .streams(streams)
            .short_replicas(short_replicas);
        options.accepted.extend(accepted);
        options
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn risks_that_had_options_of_their_own_keep_their_fields() {
        let json =
            r#"{"streams":"ignore","take_over":true,"short_replicas":"ignore","accepted":["count-crashed"]}"#;

        let options: ExtraOptions = serde_json::from_str(json).unwrap();

        assert_eq!(Vec::from_iter(&options.accepted), ["count-crashed", "replica-rows", "streams"]);
        assert_eq!(serde_json::to_string(&options).unwrap(), json);
    }
}
