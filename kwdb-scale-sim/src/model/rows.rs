//! Answers queries. Each gateway answers from its own view of gossip.

use std::time::Duration;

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

/// Goes into the lag of a liveness record. A descriptor uses the number of its process instead.
const LIVENESS_SALT: u64 = 1;

impl Cluster {
    /// Answers a query through the node at this SQL address, with the rows that a `FactSource` returns.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub fn rows(&self, gateway: &Address, query: &Query) -> Result<Answer, QueryError> {
        // A node that is cut off answers from its old gossip.
        if let Some(rows) = self.stale_rows(gateway, query) {
            return Ok(Answer { gateway: gateway.clone(), server_time: self.now(), rows: rows? });
        }

        let gateway_node = self.gateway(gateway)?;
        let contacted = self.contacted_ranges(query);
        // Only `Touch` does not wait for a range that has no leader.
        if !matches!(query, Query::Touch { .. }) && contacted.iter().any(|range| range.is_leaderless()) {
            return Err(QueryError::Hang);
        }

        let rows = match query {
            Query::Cluster => self.cluster_row(gateway_node),
            Query::Liveness => Rows::Liveness(self.liveness_rows(gateway_node)),
            Query::Nodes => Rows::Nodes(self.node_rows(gateway_node)),
            Query::Stores => Rows::Stores(self.store_rows()),
            Query::Ranges => Rows::Ranges(self.ranges.iter().map(|range| self.range_row(range)).collect()),
            Query::ReplicaCounts(stores) => self.replica_count_rows(stores),
            Query::RangesOn { stores, limit } => self.range_rows_on(stores, *limit),
            Query::LeasesOf(_) | Query::Touch { .. } => {
                Rows::Leases(contacted.into_iter().map(lease_row).collect())
            }
            Query::Moves { .. } => {
                Rows::Moves(contacted.into_iter().map(|range| self.move_row(range)).collect())
            }
            Query::Canary { .. } => Rows::Canary,
            Query::WaitingClients => Rows::WaitingClients(self.load.waiting_clients),
            Query::CommitLatencies => self.commit_latency_rows(),
            Query::Sizes => self.size_rows(),
            Query::Abandoned => self.abandoned_rows(),
            Query::RangeLog { since } => Rows::RangeLog(self.range_log_since(*since)),
            // No simulated row expires.
            Query::Retentions => Rows::Retentions(Vec::new()),
            Query::Columns(database) => Rows::Columns(self.column_rows(database)),
            Query::Tables => Rows::Tables(self.table_rows()),
            Query::Zones => Rows::Zones(self.zone_rows()),
            Query::Jobs => self.unfinished_job_rows(),
            Query::Connections => self.connection_rows(),
            Query::Statements => Rows::Statements(self.statement_rows(gateway_node)),
            Query::StoredSettings(names) => self.stored_setting_rows(names),
            Query::Settings(names) => self.setting_rows(names),
            Query::StartFlags => self.start_flag_rows(),
            Query::Blocks(database) => Rows::Blocks(self.blocks_rows(database)?),
            Query::RowCounts(replicas) => {
                let counts = replicas.iter().map(|(range, node)| self.row_counts(*range, &[*node]));
                Rows::RowCounts(counts.collect::<Result<Vec<_>, _>>()?.concat())
            }
            Query::Streams => Rows::Streams(self.stream_rows()?),
            Query::Pipes => Rows::Streams(self.pipe_rows()?),
            // `Query` is open to new variants, so the compiler cannot demand an answer for each.
            _ => return Err(QueryError::Syntax),
        };
        Ok(Answer { gateway: gateway.clone(), server_time: self.now(), rows })
    }

    /// Returns the id of the node at this SQL address, if it can answer queries.
    ///
    /// # Errors
    /// Fails like [`rows`](Self::rows).
    pub fn gateway(&self, address: &Address) -> Result<NodeId, QueryError> {
        let process = self
            .processes
            .iter()
            .rfind(|process| process.is_running() && process.sql_address == *address)
            .ok_or(QueryError::Unreachable)?;

        match (&process.phase, process.node) {
            _ if process.hangs() => Err(QueryError::Hang),
            (Phase::Draining, _) => Err(QueryError::NotAccepting),
            (Phase::Serving, Some(node)) if self.system_available() && !process.is_cut_off() => Ok(node),
            _ => Err(QueryError::Hang),
        }
    }

    /// Returns the ranges whose lease holders a query asks for.
    pub(crate) fn contacted_ranges(&self, query: &Query) -> Vec<&Range> {
        match query {
            Query::LeasesOf(named) => {
                let queueable = self.ranges.iter().filter(|range| range.may_be_queued());
                queueable.filter(|range| named.contains(&RangeId(range.id))).collect()
            }
            Query::Moves { stores, ranges, limit } | Query::Touch { stores, ranges, limit } => {
                self.select_moves(stores, ranges, *limit)
            }
            _ => Vec::new(),
        }
    }

    /// Returns up to `limit` ranges for [`Query::Moves`]: those that are being copied, are `named`, or have a
    /// voter on one of `stores`.
    fn select_moves(&self, stores: &[StoreId], named: &[RangeId], limit: u32) -> Vec<&Range> {
        let is_named = |range: &Range| named.contains(&RangeId(range.id));
        let listed = self.ranges.iter().filter(|range| {
            !range.learners.is_empty()
                || is_named(range)
                || stores.iter().any(|store| range.voters.contains(store))
        });

        // `false` sorts first. So copies under way come first, and ranges of dropped databases last. Among
        // equals, a named one wins.
        first_by_key(listed, limit, |range| {
            let is_being_copied = !range.learners.is_empty();
            let is_dropped = self.dropped_after(range).is_some();
            (!is_being_copied, is_dropped, !is_named(range))
        })
    }

    pub(crate) fn cluster_row(&self, gateway: NodeId) -> Rows {
        Rows::Cluster(ClusterRow {
            cluster_id: self.cluster_id.clone(),
            gateway_node: gateway,
            build: self.member(gateway).map(|member| member.build.clone()),
            is_admin: Some(true),
        })
    }

    fn replica_count_rows(&self, stores: &[StoreId]) -> Rows {
        let rows = stores
            .iter()
            .map(|&store_id| ReplicaCountRow { store_id, replicas: self.replicas_on(&[store_id]) });
        Rows::ReplicaCounts(rows.collect())
    }

    /// Lists up to `limit` ranges that have a replica on one of the stores. Prefers those with a learner.
    fn range_rows_on(&self, stores: &[StoreId], limit: u32) -> Rows {
        let on_stores =
            self.ranges.iter().filter(|range| range.replicas().any(|store| stores.contains(&store)));
        let listed = first_by_key(on_stores, limit, |range| range.learners.is_empty());
        Rows::Ranges(listed.into_iter().map(|range| self.range_row(range)).collect())
    }

    fn move_row(&self, range: &Range) -> MoveRow {
        MoveRow { range: self.range_row(range), lease_store: range.leaseholder, bytes: Some(range.bytes) }
    }

    fn size_rows(&self) -> Rows {
        let mut rows = Vec::new();
        for status in self.store_rows() {
            let Some(store) = self.store(status.store_id) else { continue };
            let ranges = store.replicas.iter().filter_map(|index| self.ranges.get(*index));
            let largest = ranges.map(|range| range.bytes).max().unwrap_or(0);
            rows.push(SizeRow {
                store_id: store.id,
                logical_bytes: Some(store.bytes),
                largest_replica: Some(largest),
            });
        }
        Rows::Sizes(rows)
    }

    /// Lists the ranges whose copy a queue has abandoned in the last minute.
    fn abandoned_rows(&self) -> Rows {
        let minute = nanos(Duration::from_secs(60));
        let recent = self.abandoned.iter().filter(|(_, at)| self.now - **at < minute);
        let rows = recent
            .map(|(id, at)| AbandonedRow { range_id: RangeId(*id), at: Some(self.timestamp_in_micros(*at)) });
        Rows::Abandoned(rows.collect())
    }

    fn unfinished_job_rows(&self) -> Rows {
        let final_statuses = ["succeeded", "failed", "canceled"];
        let unfinished = self.jobs.iter().filter(|job| !final_statuses.contains(&job.status.as_str()));
        Rows::Jobs(unfinished.cloned().collect())
    }

    fn connection_rows(&self) -> Rows {
        let open = Some(self.connections_per_node);
        let limit = self.setting(CONNECTION_LIMIT).and_then(|limit| limit.parse().ok());
        Rows::Connections(
            self.members.iter().map(|member| ConnectionsRow::new(member.id, open, limit)).collect(),
        )
    }

    fn start_flag_rows(&self) -> Rows {
        let mut rows = Vec::new();
        for member in &self.members {
            let Some(process) = self.processes.get(member.process as usize) else { continue };
            let mut row = StartFlagsRow::new(member.id, Fact::Known(process.flags.clone()));
            row.listen_port = member.address.port();
            // All stores of a simulated node have the same attributes, so one entry stands for them.
            row.attributes = vec![self.attributes.get(&member.address).cloned().unwrap_or_default()];
            rows.push(row);
        }
        Rows::StartFlags(rows)
    }

    fn stored_setting_rows(&self, names: &[String]) -> Rows {
        let stored = self.stored_settings.iter().filter(|(name, _)| names.contains(name));
        let rows = stored.map(|(name, value)| SettingRow { name: name.clone(), value: value.clone() });
        Rows::Settings(rows.collect())
    }

    pub(crate) fn setting_rows(&self, names: &[String]) -> Rows {
        let rows = names.iter().filter_map(|name| {
            let value = self.setting(name)?.to_owned();
            Some(SettingRow { name: name.clone(), value })
        });
        Rows::Settings(rows.collect())
    }

    /// Lists the running statements by node. Exports and vacuums run on the gateway. Another node has a row
    /// only if it is down, and that row says "unknown".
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
        self.members.iter().filter_map(|member| self.liveness_row(gateway, member)).collect()
    }

    /// Returns a member's liveness as a gateway sees it, or `None` until its first heartbeat has arrived.
    fn liveness_row(&self, gateway: NodeId, member: &Member) -> Option<LivenessRow> {
        let lag = self.gossip_lag(gateway, member.id, LIVENESS_SALT, self.config.timings.liveness_lag);
        let is_update_in_transit = self.now < member.liveness.updated_at + lag;
        let seen = if is_update_in_transit { &member.previous_liveness } else { &member.liveness };
        // The first heartbeat raises the epoch from 0 to 1.
        if seen.epoch <= 0 {
            return None;
        }

        Some(LivenessRow {
            node_id: member.id,
            epoch: Some(seen.epoch),
            expiration: Some(self.timestamp(seen.expiration)),
            draining: Some(seen.draining),
            decommissioning: Some(seen.decommissioning),
            upgrading: Some(seen.upgrading),
            updated_at: Some(self.timestamp_in_micros(seen.updated_at)),
        })
    }

    /// Returns how long news of `node` takes to reach `gateway`. The same arguments always give the same lag,
    /// so that queries do not change the course of a run. `salt` gives each kind of news its own lag.
    fn gossip_lag(
        &self,
        gateway: NodeId,
        node: NodeId,
        salt: u64,
        (shortest, longest): (Duration, Duration),
    ) -> Nanos {
        // The shift keeps the salt clear of the node id's bits.
        let salted_node = u64::from(node.0) | (salt << 40);
        let random = hash(self.config.seed, u64::from(gateway.0), salted_node);
        spread(random, shortest, longest)
    }

    /// Converts a time of the model, rounded down to the microseconds that KWDB's TIMESTAMP columns hold.
    pub(super) fn timestamp_in_micros(&self, at: Nanos) -> jiff::Timestamp {
        self.timestamp(at - at % 1000)
    }

    pub(crate) fn node_rows(&self, gateway: NodeId) -> Vec<NodeRow> {
        self.members.iter().filter_map(|member| self.node_row(gateway, member)).collect()
    }

    /// Returns a member as a gateway sees it in gossip, or `None` if the gateway does not know it.
    pub(crate) fn node_row(&self, gateway: NodeId, member: &Member) -> Option<NodeRow> {
        let process = self.processes.get(member.process as usize)?;
        if !self.knows_descriptor(gateway, member, process) {
            return None;
        }

        let is_live = gateway == member.id || self.is_live_in_gossip(member.id, process);
        let gossiped: Vec<_> = member
            .stores
            .iter()
            .filter_map(|store| self.store(*store)?.gossiped)
            .filter(|counts| self.now < counts.at + nanos(self.config.timings.store_gossip_ttl))
            .collect();

        Some(NodeRow {
            node_id: member.id,
            address: Some(member.address.clone()),
            sql_address: Some(member.sql_address.clone()),
            locality: Some(member.locality.clone()),
            start_mode: Some(member.mode.clone()),
            build: Some(member.build.clone()),
            started_at: Some(self.timestamp_in_micros(member.started_at)),
            is_live: Some(is_live),
            ranges: Some(gossiped.iter().map(|counts| counts.ranges).sum()),
            leases: Some(gossiped.iter().map(|counts| counts.leases).sum()),
        })
    }

    /// Returns `true` if a gateway has learnt of a member's latest process, and has not forgotten it.
    fn knows_descriptor(&self, gateway: NodeId, member: &Member, process: &Process) -> bool {
        let timings = &self.config.timings;
        let lag = if gateway == member.id {
            0
        } else {
            // The process number is the salt, so that each restart has a lag of its own.
            self.gossip_lag(gateway, member.id, member.process, timings.descriptor_lag)
        };
        if self.now < process.joined_at + lag {
            return false;
        }

        // A silent node is forgotten when its descriptor expires, or when no node is left that knew it.
        let Some(silent_since) = process.silent_since else { return true };
        self.now <= silent_since + nanos(timings.descriptor_ttl) && self.gossip_lived_on(silent_since)
    }

    /// Returns the `is_live` that other nodes show for a node.
    fn is_live_in_gossip(&self, node: NodeId, process: &Process) -> bool {
        let Some(silent_since) = process.silent_since else {
            // A node that gossips is live, unless a test has called `miss_in_gossip`.
            return self.network.missed_until.get(&node).is_none_or(|until| self.now >= *until);
        };

        // A silent node stays live until its last refresh expires. It has refreshed four times per lifetime.
        let lifetime = nanos(self.config.timings.client_gossip_ttl);
        let period = (lifetime / 4).max(1);
        let uptime = silent_since.saturating_sub(process.joined_at);
        let last_refresh = silent_since - uptime % period;
        self.now < last_refresh + lifetime
    }

    /// Returns `true` if some node has been running at every moment since `since`, to pass gossip on. Gossip
    /// is kept only in memory (observed: after all other nodes restarted, a removed node's descriptor was
    /// gone).
    pub(crate) fn gossip_lived_on(&self, since: Nanos) -> bool {
        let mut covered_until = since;
        // Follow a chain of processes, each of which was gossiping when the one before fell silent.
        while let Some(carrier) = self.longest_gossiping_from(covered_until) {
            match carrier.silent_since {
                Some(silent_since) => covered_until = silent_since,
                None => return true,
            }
        }
        false
    }

    /// Among the nodes that gossiped at `time`, returns the process that went on for longest.
    fn longest_gossiping_from(&self, time: Nanos) -> Option<&Process> {
        self.processes
            .iter()
            .filter(|process| process.node.is_some() && process.joined_at <= time)
            .filter(|process| process.silent_since.is_none_or(|since| since > time))
            .max_by_key(|process| process.silent_since.unwrap_or(Nanos::MAX))
    }

    /// Returns the rows of `kv_store_status` as each node last wrote them, even if it is down now.
    fn store_rows(&self) -> Vec<StoreRow> {
        let mut rows: Vec<StoreRow> =
            self.members.iter().flat_map(|member| member.status.iter().cloned()).collect();
        for row in &mut rows {
            row.updated_at = row.updated_at.map(truncate_to_micros);
            row.started_at = row.started_at.map(truncate_to_micros);
        }
        rows
    }

    pub(crate) fn range_row(&self, range: &Range) -> RangeRow {
        let table = range.table.and_then(|table| self.tables.get(table));
        RangeRow {
            range_id: RangeId(range.id),
            kind: range.kind,
            start_key: range.start_key.clone(),
            table_id: table.map(|table| table.id).or_else(|| table_of_key(&range.start_key)),
            // KWDB reports an empty name for a dropped database.
            database: table.map(|table| table.database.clone()).filter(|name| !name.is_empty()),
            table: table.map(|table| table.name.clone()),
            index: None,
            replicas: sorted(&range.voters),
            learners: sorted(&range.learners),
        }
    }
}

fn lease_row(range: &Range) -> LeaseRow {
    let lease_store = if range.is_leaderless() { None } else { range.leaseholder };
    LeaseRow { range_id: RangeId(range.id), lease_store }
}

/// Picks the `limit` ranges with the smallest `key`, and returns them sorted by id.
fn first_by_key<'a, K: Ord>(
    ranges: impl Iterator<Item = &'a Range>,
    limit: u32,
    key: impl Fn(&Range) -> K,
) -> Vec<&'a Range> {
    let mut ranges: Vec<&Range> = ranges.collect();
    ranges.sort_by_key(|range| (key(range), range.id));
    ranges.truncate(limit as usize);
    ranges.sort_by_key(|range| range.id);
    ranges
}

fn table_of_key(key: &str) -> Option<u64> {
    key.strip_prefix("/Table/")?.split('/').next()?.parse().ok()
}

fn truncate_to_micros(time: jiff::Timestamp) -> jiff::Timestamp {
    jiff::Timestamp::from_microsecond(time.as_microsecond()).unwrap_or(time)
}

fn sorted(stores: &[StoreId]) -> Vec<StoreId> {
    let mut stores = stores.to_vec();
    stores.sort_unstable();
    stores
}
