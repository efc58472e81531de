//! Answers queries. Each gateway answers from its own view of gossip.

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::policy::CONNECTION_LIMIT;
use kwdb_scale_core::rows::{
    AbandonedRow, Answer, ClusterRow, ConnectionsRow, LeaseRow, LivenessRow, MoveRow, NodeRow, Query,
    RangeRow, ReplicaCountRow, Rows, SettingRow, SizeRow, StartFlagsRow, StatementsRow, StoreRow,
};
use kwdb_scale_core::topology::{Address, NodeId, RangeId, StoreId};

use super::cluster::Cluster;
use super::state::{Member, Process, Range};
use super::time::{Nanos, hash, nanos, spread};
use super::types::{Phase, QueryError};

impl Cluster {
    /// Answers a query through the node at this SQL address, with the rows that a `FactSource` returns.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub fn rows(&self, gateway: &Address, query: &Query) -> Result<Answer, QueryError> {
        if let Some(rows) = self.stale_rows(gateway, query) {
            return Ok(Answer { gateway: gateway.clone(), server_time: self.now(), rows: rows? });
        }

        let own = self.gateway(gateway)?;
        let contacted = self.contacted_ranges(query);
        if !matches!(query, Query::Touch { .. }) && contacted.iter().any(|range| range.is_leaderless()) {
            return Err(QueryError::Hang);
        }

        let rows = match query {
            Query::Cluster => self.cluster_row(own),
            Query::Liveness => Rows::Liveness(self.liveness_rows(own)),
            Query::Nodes => Rows::Nodes(self.members.iter().filter_map(|m| self.node_row(own, m)).collect()),
            Query::Stores => Rows::Stores(self.store_rows()),
            Query::Ranges => Rows::Ranges(self.ranges.iter().map(|r| self.range_row(r)).collect()),
            Query::ReplicaCounts(stores) => Rows::ReplicaCounts(
                stores
                    .iter()
                    .map(|s| ReplicaCountRow { store_id: *s, replicas: self.replicas_on(&[*s]) })
                    .collect(),
            ),
            Query::RangesOn { stores, limit } => {
                let names =
                    |r: &&Range| stores.iter().any(|s| r.voters.contains(s) || r.learners.contains(s));
                let rows = first(self.ranges.iter().filter(names), *limit, |r| r.learners.is_empty());
                Rows::Ranges(rows.into_iter().map(|r| self.range_row(r)).collect())
            }
            Query::LeasesOn { .. } | Query::LeasesOf(_) | Query::Touch { .. } => {
                Rows::Leases(contacted.into_iter().map(lease_row).collect())
            }
            Query::Moves { .. } => {
                let row = |r: &Range| MoveRow {
                    range: self.range_row(r),
                    lease_store: r.leaseholder,
                    bytes: Some(r.bytes),
                };
                Rows::Moves(contacted.into_iter().map(row).collect())
            }
            Query::Sizes => {
                let row = |status: &StoreRow| {
                    let store = self.store(status.store_id)?;
                    let largest = store
                        .replicas
                        .iter()
                        .filter_map(|range| self.ranges.get(*range))
                        .map(|r| r.bytes)
                        .max();
                    Some(SizeRow {
                        store_id: store.id,
                        logical_bytes: Some(store.bytes),
                        largest_replica: largest.or(Some(0)),
                    })
                };
                Rows::Sizes(self.store_rows().iter().filter_map(row).collect())
            }
            Query::Abandoned => {
                let recent = self
                    .abandoned
                    .iter()
                    .filter(|(_, at)| self.now - **at < nanos(std::time::Duration::from_secs(60)));
                Rows::Abandoned(
                    recent
                        .map(|(id, at)| AbandonedRow { range_id: RangeId(*id), at: Some(self.micros(*at)) })
                        .collect(),
                )
            }
            Query::Zones => Rows::Zones(self.zone_rows()),
            Query::Jobs => {
                let over = ["succeeded", "failed", "canceled"];
                let open = self.jobs.iter().filter(|j| !over.contains(&j.status.as_str()));
                Rows::Jobs(open.cloned().collect())
            }
            Query::Connections => {
                let limit = self.setting(CONNECTION_LIMIT).and_then(|limit| limit.parse().ok());
                let row =
                    |member: &Member| ConnectionsRow::new(member.id, Some(self.connections_per_node), limit);
                Rows::Connections(self.members.iter().map(row).collect())
            }
            Query::Statements => Rows::Statements(self.statement_rows(own)),
            Query::StoredSettings(names) => {
                let stored = self.stored_settings.iter().filter(|(name, _)| names.contains(name));
                Rows::Settings(
                    stored
                        .map(|(name, value)| SettingRow { name: name.clone(), value: value.clone() })
                        .collect(),
                )
            }
            Query::Settings(names) => self.setting_rows(names),
            Query::StartFlags => {
                let row = |m: &Member| {
                    let flags = self.processes.get(m.process as usize)?.flags.clone();
                    let mut row = StartFlagsRow::new(m.id, Fact::Known(flags));
                    row.attributes = vec![self.attributes.get(&m.address).cloned().unwrap_or_default()];
                    Some(row)
                };
                Rows::StartFlags(self.members.iter().filter_map(row).collect())
            }
            Query::Blocks(database) => Rows::Blocks(self.blocks_rows(database)?),
            Query::RowCounts { range, nodes } => Rows::RowCounts(self.row_counts(*range, nodes)?),
            Query::Streams => Rows::Streams(self.stream_rows()?),
            // The simulator cannot answer a query that a newer core has added.
            _ => return Err(QueryError::Hang),
        };
        Ok(Answer { gateway: gateway.clone(), server_time: self.now(), rows })
    }

    /// Returns the id of the node at this SQL address, if it can answer queries.
    ///
    /// # Errors
    /// Fails like [`rows`](Self::rows).
    pub fn gateway(&self, address: &Address) -> Result<NodeId, QueryError> {
        let listens = |p: &&Process| p.is_running() && p.sql_address == *address;
        let p = self.processes.iter().rev().find(listens).ok_or(QueryError::Unreachable)?;
        match (&p.phase, p.node) {
            _ if p.hangs() => Err(QueryError::Hang),
            (Phase::Draining, _) => Err(QueryError::NotAccepting),
            (Phase::Serving, Some(node)) if self.system_available() && p.stale_gossip.is_none() => Ok(node),
            _ => Err(QueryError::Hang),
        }
    }

    /// Returns the ranges whose lease holders a query asks for.
    pub(crate) fn contacted_ranges(&self, query: &Query) -> Vec<&Range> {
        let queueable = self.ranges.iter().filter(|range| range.may_be_queued());
        match query {
            Query::LeasesOn { stores, limit } => {
                let on_stores =
                    queueable.filter(|range| stores.iter().any(|store| range.voters.contains(store)));
                on_stores.take(*limit as usize).collect()
            }
            Query::LeasesOf(named) => queueable.filter(|range| named.contains(&RangeId(range.id))).collect(),
            Query::Moves { stores, ranges, limit } | Query::Touch { stores, ranges, limit } => {
                self.select_moves(stores, ranges, *limit)
            }
            _ => Vec::new(),
        }
    }

    /// Returns the ranges that [`Query::Moves`] lists.
    fn select_moves(&self, stores: &[StoreId], named: &[RangeId], limit: u32) -> Vec<&Range> {
        let is_named = |range: &Range| named.contains(&RangeId(range.id));
        let listed = self.ranges.iter().filter(|range| {
            !range.learners.is_empty()
                || is_named(range)
                || stores.iter().any(|store| range.voters.contains(store))
        });
        first(listed, limit, |range| {
            (range.learners.is_empty(), self.dropped_after(range).is_some(), !is_named(range))
        })
    }

    pub(crate) fn cluster_row(&self, gateway: NodeId) -> Rows {
        Rows::Cluster(ClusterRow {
            cluster_id: self.cluster_id.clone(),
            gateway_node: gateway,
            build: self.member(gateway).map(|m| m.build.clone()),
            is_admin: Some(true),
        })
    }

    pub(crate) fn setting_rows(&self, names: &[String]) -> Rows {
        let row =
            |name: &String| Some(SettingRow { name: name.clone(), value: self.setting(name)?.to_owned() });
        Rows::Settings(names.iter().filter_map(row).collect())
    }

    /// Exports and vacuums run on the gateway. Other nodes run no statement, and have a row only if they do not answer.
    fn statement_rows(&self, gateway: NodeId) -> Vec<StatementsRow> {
        let runs_export = self.jobs.iter().any(|job| {
            job.job_type == "EXPORT"
                && job.status == "running"
                && !self.interrupted_exports.contains(&job.job_id)
        });

        let mut rows = Vec::new();
        for member in &self.members {
            if member.id == gateway {
                let mut row = StatementsRow::new(gateway, Some(runs_export));
                row.runs_vacuum = Some(self.now < self.vacuum_until);
                rows.push(row);
            } else if !self.processes.get(member.process as usize).is_some_and(Process::is_running) {
                rows.push(StatementsRow::new(member.id, None));
            }
        }
        rows
    }

    pub(crate) fn liveness_rows(&self, gateway: NodeId) -> Vec<LivenessRow> {
        let t = &self.config.timings;
        let row = |m: &Member| {
            let lag = hash(self.config.seed, u64::from(gateway.0), u64::from(m.id.0) | 1 << 40);
            let (low, high) = t.liveness_lag;
            let heard = m.liveness.updated_at + spread(lag, low, high);
            let seen = if self.now < heard { &m.before } else { &m.liveness };
            (seen.epoch > 0).then(|| LivenessRow {
                node_id: m.id,
                epoch: Some(seen.epoch),
                expiration: Some(self.timestamp(seen.expiration)),
                draining: Some(seen.draining),
                decommissioning: Some(seen.decommissioning),
                upgrading: Some(seen.upgrading),
                updated_at: Some(self.micros(seen.updated_at)),
            })
        };
        self.members.iter().filter_map(row).collect()
    }

    /// KWDB's TIMESTAMP columns hold microseconds.
    fn micros(&self, at: super::time::Nanos) -> jiff::Timestamp {
        self.timestamp(at - at % 1000)
    }

    pub(crate) fn node_row(&self, gateway: NodeId, m: &Member) -> Option<NodeRow> {
        let t = &self.config.timings;
        let lag = hash(self.config.seed, u64::from(gateway.0), u64::from(m.id.0) | m.process << 40);
        let lag = if gateway == m.id { 0 } else { spread(lag, t.descriptor_lag.0, t.descriptor_lag.1) };
        let process = self.processes.get(m.process as usize)?;
        let silent = process.silent_since;
        if self.now < process.joined_at + lag {
            return None;
        }
        if silent.is_some_and(|s| self.now > s + nanos(t.descriptor_ttl) || !self.gossip_lived_on(s)) {
            return None;
        }
        let period = nanos(t.client_gossip_ttl) / 4;
        let is_live = match silent {
            _ if gateway == m.id => true,
            None => self.network.missed_until.get(&m.id).is_none_or(|until| self.now >= *until),
            Some(silent) => {
                let refreshed = silent - silent.saturating_sub(process.joined_at) % period.max(1);
                self.now < refreshed + nanos(t.client_gossip_ttl)
            }
        };
        let gossiped: Vec<_> = m
            .stores
            .iter()
            .filter_map(|s| self.store(*s)?.gossiped)
            .filter(|g| self.now < g.at + nanos(t.store_gossip_ttl))
            .collect();
        Some(NodeRow {
            node_id: m.id,
            address: Some(m.address.clone()),
            sql_address: Some(m.sql_address.clone()),
            locality: Some(m.locality.clone()),
            start_mode: Some(m.mode.clone()),
            build: Some(m.build.clone()),
            started_at: Some(self.micros(m.started_at)),
            is_live: Some(is_live),
            ranges: Some(gossiped.iter().map(|g| g.ranges).sum()),
            leases: Some(gossiped.iter().map(|g| g.leases).sum()),
        })
    }

    /// Returns `true` if some node has been running at every moment since `since`, to pass gossip on. Gossip
    /// is kept only in memory (observed: after all other nodes restarted, a removed node's descriptor was
    /// gone).
    pub(crate) fn gossip_lived_on(&self, since: Nanos) -> bool {
        let mut until = since;
        loop {
            let was_running = |p: &&Process| {
                p.node.is_some() && p.joined_at <= until && p.silent_since.is_none_or(|s| s > until)
            };
            match self
                .processes
                .iter()
                .filter(was_running)
                .map(|p| p.silent_since)
                .max_by_key(|s| s.unwrap_or(Nanos::MAX))
            {
                None => return false,
                Some(None) => return true,
                Some(Some(silent)) => until = silent,
            }
        }
    }

    fn store_rows(&self) -> Vec<StoreRow> {
        let mut rows: Vec<StoreRow> = self.members.iter().flat_map(|m| m.status.iter().cloned()).collect();
        for row in &mut rows {
            row.updated_at = row.updated_at.map(truncate);
            row.started_at = row.started_at.map(truncate);
        }
        rows
    }

    pub(crate) fn range_row(&self, r: &Range) -> RangeRow {
        let table = r.table.and_then(|t| self.tables.get(t));
        let sorted = |stores: &[StoreId]| {
            let mut stores = stores.to_vec();
            stores.sort_unstable();
            stores
        };
        RangeRow {
            range_id: RangeId(r.id),
            kind: r.kind,
            start_key: r.start_key.clone(),
            table_id: table.map(|t| t.id).or_else(|| table_of_key(&r.start_key)),
            // KWDB reports an empty name for a dropped database.
            database: table.map(|t| t.database.clone()).filter(|name| !name.is_empty()),
            table: table.map(|t| t.name.clone()),
            index: None,
            replicas: sorted(&r.voters),
            learners: sorted(&r.learners),
        }
    }
}

fn lease_row(range: &Range) -> LeaseRow {
    let lease_store = if range.is_leaderless() { None } else { range.leaseholder };
    LeaseRow { range_id: RangeId(range.id), lease_store }
}

/// Returns the first `limit` ranges by `key`, in the order of their ids.
fn first<'a, K: Ord>(
    ranges: impl Iterator<Item = &'a Range>,
    limit: u32,
    key: impl Fn(&Range) -> K,
) -> Vec<&'a Range> {
    let mut ranges: Vec<&Range> = ranges.collect();
    ranges.sort_by_key(|r| (key(r), r.id));
    ranges.truncate(limit as usize);
    ranges.sort_by_key(|r| r.id);
    ranges
}

fn table_of_key(key: &str) -> Option<u64> {
    key.strip_prefix("/Table/")?.split('/').next()?.parse().ok()
}

fn truncate(t: jiff::Timestamp) -> jiff::Timestamp {
    jiff::Timestamp::from_microsecond(t.as_microsecond()).unwrap_or(t)
}
