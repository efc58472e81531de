//! Answers statements from the model.

use kwdb_scale_core::rows::{Query, RangeKind, Rows, StartFlagsRow};
use kwdb_scale_core::topology::{NodeId, RangeId};
use kwdb_scale_core::{start_command, statement};
use tokio::sync::watch;

use super::hub::{NodeServer, User};
use super::statement::{Statement, Value};
use crate::model::{Cluster, Gate, QueryError, SqlRefusal, TableSpec};
use crate::pgwire::wire::{Reply, SqlError};
use crate::pgwire::{Handler, Phase, VERSION};

/// The number of ranges into which KWDB splits a new time-series table.
const RANGES_PER_SERIES_TABLE: u32 = 5;

impl Handler for NodeServer {
    fn phase(&self) -> watch::Receiver<Phase> {
        self.subscribe()
    }

    /// Waits until the node can look up users.
    async fn admitted(&self) {
        // Looking up a user needs a quorum like any query. Test for that with the cheapest one.
        while matches!(self.query_model(&Query::Cluster), Err(QueryError::Hang)) {
            self.hub().tick().await;
        }
    }

    fn authenticate(&self, user: &str, password: Option<&str>) -> bool {
        self.hub().authenticate(user, password)
    }

    fn is_admin(&self, user: &str) -> bool {
        self.hub().is_admin(user)
    }

    fn transaction_began(&self) {
        self.add_transactions(1);
    }

    fn transaction_ended(&self) {
        self.add_transactions(-1);
    }

    /// Answers a statement. While the node hangs, retries at every tick.
    async fn query(&self, user: &str, sql: &str) -> Result<Reply, SqlError> {
        if let Some((range, from, to)) = parse_relocation(sql) {
            return self.relocate(user, range, from, to).await;
        }
        loop {
            match self.answer(user, sql) {
                Answered::Now(answer) => return answer,
                Answered::Hang => self.hub().tick().await,
            }
        }
    }
}

/// The setting `version`, which `cluster_settings` hides.
const CLUSTER_VERSION: &str = "3.2-2";

enum Answered {
    Now(Result<Reply, SqlError>),
    /// The node cannot answer yet.
    Hang,
}

impl From<SqlRefusal> for SqlError {
    fn from(refusal: SqlRefusal) -> Self {
        Self::new(refusal.code, refusal.message)
    }
}

impl NodeServer {
    fn query_model(&self, query: &Query) -> Result<kwdb_scale_core::rows::Answer, QueryError> {
        let mut cluster = self.hub().cluster();
        cluster.apply_side_effects_of(query);
        cluster.rows(self.sql_address(), query)
    }

    async fn relocate(
        &self,
        user: &str,
        range: RangeId,
        from: NodeId,
        to: NodeId,
    ) -> Result<Reply, SqlError> {
        self.admitted().await;
        self.require_admin(user, "relocate range")?;

        let mut relocation = self.hub().cluster().begin_relocation(range, from, to)?;
        loop {
            let ended = self.hub().cluster().continue_relocation(&mut relocation);
            if let Some(result) = ended {
                result?;
                return Ok(Reply::value("relocate_range", "t"));
            }
            self.hub().tick().await;
        }
    }

    /// Answers any statement: the library's queries first, then those of [`Statement`].
    fn answer(&self, user: &str, sql: &str) -> Answered {
        if let Some(query) = statement::query_of(sql) {
            return self.answer_query(user, &query);
        }
        // The library wakes idle ranges in two steps: it lists their keys, and asks for each lease holder.
        if let Some(query) = statement::touch::query_of(sql) {
            return Answered::Now(Ok(self.start_keys(&query)));
        }
        if let Some(key) = statement::touch::key_of(sql) {
            return Answered::Now(self.lease_holder(key));
        }
        if sql == start_command::SQL {
            // This query only tests whether the node can answer.
            return match self.query_model(&Query::Cluster) {
                Err(QueryError::Hang) => Answered::Hang,
                Err(error) => Answered::Now(Err(to_sql_error(error))),
                Ok(_) => Answered::Now(self.start_commands(user)),
            };
        }

        let Some(statement) = Statement::parse(sql) else {
            let message = format!("the simulator does not know this statement: {sql}");
            return Answered::Now(Err(SqlError::new("42601", message)));
        };
        let writes_rows = matches!(&statement, Statement::Rewrite(rewrite) if rewrite.is_insert());
        if writes_rows && !self.hub().cluster().may_pass(Gate::Rewrite) {
            return Answered::Hang;
        }
        // Every statement needs a quorum. Test for that with the cheapest query.
        match self.query_model(&Query::Cluster) {
            Err(QueryError::Hang) => Answered::Hang,
            // A draining node still serves a session that was already in a transaction.
            Ok(_) | Err(QueryError::NotAccepting) => Answered::Now(self.execute(user, statement)),
            Err(error) => Answered::Now(Err(to_sql_error(error))),
        }
    }

    /// Answers one of the library's own queries, with what `user` is allowed to see.
    fn answer_query(&self, user: &str, query: &Query) -> Answered {
        let is_admin = self.hub().is_admin(user);
        if !is_admin && let Some(table) = admin_table(query) {
            let message = format!("only users with the admin role are allowed to read kwdb_internal.{table}");
            return Answered::Now(Err(SqlError::new("42501", message)));
        }

        let mut answer = match self.query_model(query) {
            Ok(answer) => answer,
            Err(QueryError::Hang) => return Answered::Hang,
            Err(error) => return Answered::Now(Err(to_sql_error(error))),
        };
        match &mut answer.rows {
            Rows::Cluster(row) => row.is_admin = Some(is_admin),
            // Without the admin role, these tables omit other users' objects.
            Rows::Zones(rows) if !is_admin => rows.clear(),
            Rows::Jobs(rows) if !is_admin => rows.clear(),
            Rows::StartFlags(rows) => self.fill_in_store_paths(rows),
            _ => {}
        }

        let (columns, mut rows) = statement::encode(query, &answer.rows, answer.server_time);
        // These two results also have a column that tells whether the user could see everything.
        if matches!(query, Query::Zones | Query::Jobs)
            && let Some(admin_column) = columns.iter().position(|name| *name == "is_admin")
        {
            for cell in rows.iter_mut().filter_map(|row| row.get_mut(admin_column)) {
                *cell = Some(is_admin.to_string());
            }
        }
        let columns = columns.iter().map(|name| (*name).to_owned()).collect();
        Answered::Now(Ok(Reply::Rows { columns, rows }))
    }

    /// Takes the paths of the stores from the start commands, because the model does not know them.
    fn fill_in_store_paths(&self, rows: &mut [StartFlagsRow]) {
        for command in self.hub().start_commands() {
            if let Some(row) = rows.iter_mut().find(|row| row.node_id == command.node_id) {
                row.store = first_flag_value(&command, "store");
                row.ts_store = first_flag_value(&command, "ts-store");
            }
        }
    }

    /// Lists the ranges that a query would contact, with their start keys. A range's id stands for its key.
    fn start_keys(&self, query: &Query) -> Reply {
        let cluster = self.hub().cluster();
        let ids = cluster.contacted_ranges(query).into_iter().map(|range| Some(range.id.to_string()));
        let rows = ids.map(|id| vec![id.clone(), id]).collect();
        Reply::Rows { columns: vec!["range_id".to_owned(), "start_key".to_owned()], rows }
    }

    /// Contacts the range with this key and returns its lease holder. Times out if the range has none.
    fn lease_holder(&self, key: &str) -> Result<Reply, SqlError> {
        // The simulator gives clients the id of a range as its start key.
        let range = RangeId(key.parse().map_err(|_| SqlError::new("22023", "no range has this key"))?);
        let query = Query::Touch { stores: Vec::new(), ranges: vec![range], limit: u32::MAX };

        if let Rows::Leases(rows) = self.query_model(&query).map_err(to_sql_error)?.rows
            && let Some(store) = rows.iter().find(|row| row.range_id == range).and_then(|row| row.lease_store)
        {
            return Ok(Reply::value("lease_holder", store.0.to_string()));
        }
        Err(SqlError::new("57014", "query execution canceled due to statement timeout"))
    }

    fn start_commands(&self, user: &str) -> Result<Reply, SqlError> {
        self.require_admin(user, "read kwdb_internal.kv_node_status")?;
        let rows = start_command::encode(&self.hub().start_commands());
        Ok(Reply::Rows { columns: start_command::COLUMNS.map(str::to_owned).to_vec(), rows })
    }

    fn require_admin(&self, user: &str, action: &str) -> Result<(), SqlError> {
        if self.hub().is_admin(user) {
            return Ok(());
        }
        Err(SqlError::new("42501", format!("only users with the admin role are allowed to {action}")))
    }

    /// Applies a statement to the model, and returns KWDB's reply or its error with the SQLSTATE code.
    fn execute(&self, user: &str, statement: Statement) -> Result<Reply, SqlError> {
        let mut cluster = self.hub().cluster();
        match statement {
            Statement::Constant(column, value) => {
                Ok(Reply::value(column, constant_text(value, user, &cluster)))
            }
            Statement::Set => Ok(Reply::Done("SET")),
            Statement::Show(name) => match session_variable(&name) {
                Some(value) => Ok(Reply::value(&name, value)),
                None => Err(SqlError::new("42704", format!("unrecognized configuration parameter {name:?}"))),
            },

            Statement::ShowClusterSetting(name) => {
                self.require_admin(user, "SHOW CLUSTER SETTING")?;
                match cluster.setting(&name) {
                    Some(value) => Ok(Reply::value(&name, value)),
                    None if name == "version" => Ok(Reply::value(&name, CLUSTER_VERSION)),
                    None => Err(SqlError::new("XXUUU", format!("unknown setting: {name:?}"))),
                }
            }
            Statement::SetClusterSetting { name, value } => {
                self.require_admin(user, "SET CLUSTER SETTING")?;
                cluster.set_setting(&name, &value)?;
                Ok(Reply::Done("SET CLUSTER SETTING"))
            }
            Statement::ResetClusterSetting(name) => {
                self.require_admin(user, "SET CLUSTER SETTING")?;
                cluster.reset_setting(&name)?;
                Ok(Reply::Done("SET CLUSTER SETTING"))
            }
            Statement::Health => {
                self.require_admin(user, "read kwdb_internal.kv_store_status")?;
                answer_health_query(&cluster, self)
            }

            Statement::CreateUser { name, password } => {
                self.require_admin(user, "create users")?;
                self.hub().set_user(&name, User { password, admin: false });
                Ok(Reply::Done("CREATE USER"))
            }
            Statement::GrantAdmin { to } => {
                self.require_admin(user, "grant the admin role")?;
                let was_granted = self.hub().grant_admin(&to);
                if !was_granted {
                    return Err(SqlError::new("42704", format!("user or role {to} does not exist")));
                }
                Ok(Reply::Done("GRANT"))
            }

            Statement::CreateDatabase(name) => {
                cluster.create_database(&name);
                Ok(Reply::Done("CREATE DATABASE"))
            }
            Statement::CreateTable { database, table, partitions } => {
                cluster.create_table(TableSpec { partitions, ..TableSpec::new(&database, &table, 1) })?;
                Ok(Reply::Done("CREATE TABLE"))
            }
            Statement::CreateSeriesTable { database, table } => {
                let spec = TableSpec::new(&database, &table, RANGES_PER_SERIES_TABLE);
                cluster.create_table(TableSpec { kind: RangeKind::TimeSeries, ..spec })?;
                Ok(Reply::Done("CREATE TABLE"))
            }
            Statement::Rewrite(insert) if insert.is_insert() => cluster
                .insert_missing_rows(self.address(), &insert)
                .map(Reply::Inserted)
                .map_err(to_sql_error),
            Statement::Rewrite(query) => {
                let rows = cluster.answer_rewrite(self.address(), &query).map_err(to_sql_error)?;
                let columns = vec!["?column?".to_owned(); rows.first().map_or(1, Vec::len)];
                Ok(Reply::Rows { columns, rows })
            }
            Statement::UnkeptTimes => Ok(Reply::Done("SELECT 0")),
            Statement::Split { database, table, points } => {
                let was_split = cluster.split(&database, &table, points);
                if !was_split {
                    return Err(SqlError::new(
                        "42P01",
                        format!("relation \"{database}.{table}\" does not exist"),
                    ));
                }
                Ok(Reply::Done("ALTER TABLE"))
            }
            Statement::ConfigureZone { target, num_replicas, constraints } => {
                cluster.configure_zone(target, num_replicas, constraints.as_deref())?;
                Ok(Reply::Done("CONFIGURE ZONE 1"))
            }
            Statement::CreateStream(name) => {
                cluster.set_stream(&name, true);
                Ok(Reply::Done("CREATE STREAM"))
            }
            Statement::AlterStream { name, is_enabled } => {
                if !cluster.streams.contains_key(&name) {
                    return Err(SqlError::new("42704", format!("stream {name:?} does not exist")));
                }
                cluster.set_stream(&name, is_enabled);
                Ok(Reply::Done("ALTER STREAM"))
            }
            Statement::DiscardZone(target) => {
                let discarded = cluster.discard_zone(&target);
                Ok(Reply::Done(if discarded { "CONFIGURE ZONE 1" } else { "CONFIGURE ZONE 0" }))
            }
        }
    }
}

/// Parses `SELECT relocate_range(7, 1, 4)`.
fn parse_relocation(sql: &str) -> Option<(RangeId, NodeId, NodeId)> {
    let arguments = sql.trim().strip_prefix("SELECT relocate_range(")?.strip_suffix(')')?;
    let arguments: Vec<&str> = arguments.split(',').map(str::trim).collect();
    let [range, from, to] = arguments.as_slice() else { return None };
    Some((RangeId(range.parse().ok()?), NodeId(from.parse().ok()?), NodeId(to.parse().ok()?)))
}

fn constant_text(value: Value, user: &str, cluster: &Cluster) -> String {
    match value {
        Value::Text(text) => text.to_owned(),
        Value::Version => VERSION.to_owned(),
        Value::ClusterId => cluster.cluster_id.to_string(),
        Value::User => user.to_owned(),
        Value::Now => cluster.now().strftime("%Y-%m-%d %H:%M:%S.%6f+00:00").to_string(),
    }
}

fn first_flag_value(command: &start_command::StartCommand, name: &str) -> Option<String> {
    command.flags().into_iter().find(|(flag, _)| flag == name).map(|(_, value)| value)
}

/// Answers the health query of KWDB's scaling page. As on a real KWDB, the sums include removed nodes.
fn answer_health_query(cluster: &Cluster, server: &NodeServer) -> Result<Reply, SqlError> {
    let answer = cluster.rows(server.sql_address(), &Query::Stores).map_err(to_sql_error)?;
    let Rows::Stores(stores) = answer.rows else { return Err(SqlError::new("XX000", "no stores")) };

    let unavailable: u64 = stores.iter().filter_map(|store| store.ranges_unavailable).sum();
    let under_replicated: u64 = stores.iter().filter_map(|store| store.ranges_underreplicated).sum();
    Ok(Reply::Rows {
        columns: vec!["ranges_unavailable".to_owned(), "ranges_underreplicated".to_owned()],
        rows: vec![vec![Some(unavailable.to_string()), Some(under_replicated.to_string())]],
    })
}

/// Returns the admin-only table that a query reads, if any.
fn admin_table(query: &Query) -> Option<&'static str> {
    match query {
        Query::Liveness => Some("gossip_liveness"),
        Query::Nodes => Some("gossip_nodes"),
        Query::Stores | Query::Sizes | Query::CommitLatencies => Some("kv_store_status"),
        Query::Ranges
        | Query::RangesOn { .. }
        | Query::Moves { .. }
        | Query::LeasesOf(_)
        | Query::ReplicaCounts(_) => Some("ranges_no_leases"),
        Query::StartFlags | Query::Connections => Some("kv_node_status"),
        Query::Settings(_) | Query::RangeLog { .. } => Some("cluster_settings"),
        _ => None,
    }
}

fn session_variable(name: &str) -> Option<&'static str> {
    Some(match name {
        "server_version" => "9.5.0",
        "server_version_num" => "90500",
        "kwdb_version" => VERSION,
        "client_encoding" => "utf8",
        "server_encoding" => "UTF8",
        "standard_conforming_strings" | "integer_datetimes" => "on",
        "timezone" => "UTC",
        "transaction_isolation" | "default_transaction_isolation" => "serializable",
        "transaction_read_only" => "off",
        "search_path" => "public",
        "database" => "defaultdb",
        _ => return None,
    })
}

fn to_sql_error(error: QueryError) -> SqlError {
    match error {
        QueryError::NoSuchFunction => SqlError::new("42883", error.to_string()),
        QueryError::NoReplica => SqlError::new("XXUUU", error.to_string()),
        QueryError::Syntax => SqlError::new("42601", error.to_string()),
        QueryError::NoSuchTable => SqlError::new("42P01", error.to_string()),
        QueryError::NotAccepting => SqlError::new("57P01", "server is not accepting clients"),
        _ => SqlError::new("57P01", "server is shutting down"),
    }
}
