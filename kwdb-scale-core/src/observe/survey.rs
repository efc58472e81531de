//! Builds an observation from a few queries that must all succeed.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;

use crate::observation::{Observation, Reply};
use crate::ports::{FactSource, PortError};
use crate::rows::Query;
use crate::topology::Address;

/// Sends the queries to one gateway in turn, and stops at the first that fails.
pub fn survey<'a>(
    facts: &'a dyn FactSource,
    gateway: &'a Address,
    queries: Vec<Query>,
) -> BoxFuture<'a, Result<Observation, PortError>> {
    Box::pin(async move {
        let mut replies = Vec::new();
        for query in queries {
            let answer = facts.fetch(gateway, &query).await?;
            replies.push(Reply { gateway: gateway.clone(), query, result: Ok(answer) });
        }
        Ok(Observation::build(gateway, &replies, BTreeMap::new()))
    })
}
