//! Finds the `--cluster-name` that kwbase needs for the admin RPC.

use std::sync::{Arc, OnceLock};

use crate::hosts::command::KwbaseHost;
use crate::ports::{FactSource, Gateway};
use crate::rows::{Query, Rows};

#[derive(Clone, Debug, Default)]
pub(super) struct ClusterName {
    pub(super) facts: Option<Arc<dyn FactSource>>,
    cached: Arc<OnceLock<Option<String>>>,
}

impl ClusterName {
    /// Returns the `--cluster-name` in the `extra_flags` of `host`, or else the one with which the gateway
    /// was started. The gateway's answer is cached.
    ///
    /// Returns `None` if the name cannot be read. If the cluster has one, kwbase then fails and names it, and
    /// a retry reads it again.
    pub(super) async fn get(&self, host: &KwbaseHost, via: &Gateway) -> Option<String> {
        if let Some(name) =
            host.extra_flags.iter().rev().find_map(|flag| flag.strip_prefix("--cluster-name="))
        {
            return Some(name.to_owned());
        }
        if let Some(name) = self.cached.get() {
            return name.clone();
        }

        let answer = self.facts.as_ref()?.fetch(&via.sql_address, &Query::StartFlags).await.ok()?;
        let Rows::StartFlags(rows) = answer.rows else { return None };
        let flags = rows.iter().find(|row| row.node_id == via.node)?.flags.known()?;
        self.cached.get_or_init(|| flags.cluster_name.clone()).clone()
    }
}
