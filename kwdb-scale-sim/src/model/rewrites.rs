//! The statements of a rewrite. Each time-series range has one device, named by its id, and all rows have one time.

use jiff::Timestamp;
use kwdb_scale_core::topology::{Address, NodeId};

use super::cluster::Cluster;
use super::row_counts::ALL_ROWS;
use super::settings::{FOLLOWER_READS, RANGE_CACHE};
use super::types::QueryError;

const ROW_TIME: Timestamp = Timestamp::constant(1_767_225_600, 0);

type TextRows = Vec<Vec<Option<String>>>;

/// A statement of a rewrite, as far as the model needs to understand it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RewriteStatement {
    kind: Kind,
    database: String,
    table: String,
    covers_row_time: bool,
    /// `None` is all.
    readers: Option<Vec<String>>,
    devices: Option<Vec<String>>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Kind {
    Counts,
    NewestTime,
    Devices,
    Digests,
    /// The missing rows with NaN, of which the model has none.
    SpecialRows,
    /// No client of the model deletes a row.
    Deletions,
    /// Its clients have always just written the rows, so that no replica is younger.
    WriteTimes,
    Insert,
}

impl RewriteStatement {
    /// Parses the forms that `kwdb_scale_core::comparison::rewrite::Table` composes.
    pub fn parse(sql: &str) -> Option<Self> {
        let forms = [
            ("SELECT time_bucket(", Kind::Counts),
            ("SELECT max(", Kind::NewestTime),
            ("SELECT unique_rowid() & 32767, ", Kind::Devices),
            ("SELECT kwscale_reader, ", Kind::Digests),
            ("SELECT concat_ws(", Kind::SpecialRows),
            ("INSERT INTO ", Kind::Insert),
        ];
        let (_, kind) = forms.into_iter().find(|(start, _)| sql.starts_with(start))?;
        let kind = match kind {
            Kind::Devices if sql.contains("_event") => Kind::Deletions,
            Kind::SpecialRows if sql.contains("_osn") => Kind::WriteTimes,
            kind => kind,
        };

        let (database, rest) = split_at_closing_quote(sql.split_once(" FROM \"")?.1)?;
        let (table, _) = split_at_closing_quote(rest.strip_prefix(".public.\"")?)?;
        Some(Self {
            kind,
            database,
            table,
            covers_row_time: covers_row_time(sql),
            readers: list_after(sql, "32767 IN ("),
            devices: list_after(sql, ") IN ("),
        })
    }

    /// Returns `true` if the statement writes rows.
    pub fn is_insert(&self) -> bool {
        self.kind == Kind::Insert
    }
}

fn split_at_closing_quote(text: &str) -> Option<(String, &str)> {
    let (name, rest) = text.split_once('"')?;
    let Some(after_escape) = rest.strip_prefix('"') else { return Some((name.to_owned(), rest)) };
    let (more, rest) = split_at_closing_quote(after_escape)?;
    Some((format!("{name}\"{more}"), rest))
}

fn covers_row_time(sql: &str) -> bool {
    let holds = |condition: &str| {
        let (sign, rest) = condition.split_once(" '")?;
        let bound: Timestamp = rest.split_once('\'')?.0.parse().ok()?;
        Some(match sign {
            "<" => ROW_TIME < bound,
            "<=" => ROW_TIME <= bound,
            ">" => ROW_TIME > bound,
            ">=" => ROW_TIME >= bound,
            _ => true,
        })
    };
    sql.split("a.\"ts\" ").filter_map(holds).all(|is_true| is_true)
}

fn list_after(sql: &str, opening: &str) -> Option<Vec<String>> {
    let (list, _) = sql.split_once(opening)?.1.split_once(')')?;
    Some(list.split(", ").map(|item| item.trim_matches('\'').to_owned()).collect())
}

fn is_listed(list: Option<&Vec<String>>, item: &impl ToString) -> bool {
    list.is_none_or(|list| list.contains(&item.to_string()))
}

/// A replica that a scan has read, and that has the rows.
struct Read {
    range_index: usize,
    device: u64,
    node: NodeId,
}

impl Cluster {
    /// Runs one round of a rewrite through `gateway`. Each range is read from one replica, and if that has the rows,
    /// all replicas have them afterwards.
    ///
    /// # Errors
    /// Fails if there is no such table, or if the query crashes the gateway.
    pub fn rewrite_table(
        &mut self,
        gateway: &Address,
        database: &str,
        table: &str,
    ) -> Result<(), QueryError> {
        let reads = self.scan_table(gateway, database, table)?;
        self.restore_rows(&reads);
        Ok(())
    }

    /// Runs the insert of a rewrite, and returns the number of rows that it has written. As in KWDB, its second scan
    /// must read a replica that lacks them.
    pub fn insert_missing_rows(
        &mut self,
        gateway: &Address,
        statement: &RewriteStatement,
    ) -> Result<u64, QueryError> {
        let mut reads = self.scan_part(gateway, statement)?;
        let second = self.scan_table(gateway, &statement.database, &statement.table)?;
        reads.retain(|read| second.iter().all(|other| other.range_index != read.range_index));

        self.restore_rows(&reads);
        Ok(reads.len() as u64 * ALL_ROWS)
    }

    /// Answers a query of a rewrite, as text.
    pub fn answer_rewrite(
        &mut self,
        gateway: &Address,
        statement: &RewriteStatement,
    ) -> Result<TextRows, QueryError> {
        let reads = self.scan_part(gateway, statement)?;
        let time = ROW_TIME.strftime("%Y-%m-%d %H:%M:%S+00:00").to_string();
        let row = |cells: &[&dyn ToString]| Vec::from_iter(cells.iter().map(|cell| Some(cell.to_string())));

        Ok(match statement.kind {
            Kind::NewestTime if reads.is_empty() => vec![vec![None]],
            Kind::NewestTime => vec![row(&[&time])],
            Kind::Counts if !reads.is_empty() => vec![row(&[&time, &(reads.len() as u64 * ALL_ROWS)])],
            Kind::Devices => reads.iter().map(|read| row(&[&read.node.0, &read.device, &time])).collect(),
            Kind::Digests => {
                let digest =
                    |read: &Read| row(&[&read.node.0, &read.device, &time, &ALL_ROWS, &time, &time, &0, &0]);
                reads.iter().map(digest).collect()
            }
            Kind::WriteTimes => {
                let written = self.now().as_nanosecond();
                reads.iter().map(|read| row(&[&read.device, &time, &ALL_ROWS, &written, &written])).collect()
            }
            Kind::Counts | Kind::SpecialRows | Kind::Deletions | Kind::Insert => Vec::new(),
        })
    }

    fn restore_rows(&mut self, reads: &[Read]) {
        for read in reads {
            if let Some(range) = self.ranges.get_mut(read.range_index) {
                range.lacking_rows.clear();
            }
        }
    }

    fn scan_part(
        &mut self,
        gateway: &Address,
        statement: &RewriteStatement,
    ) -> Result<Vec<Read>, QueryError> {
        let mut reads = self.scan_table(gateway, &statement.database, &statement.table)?;
        reads.retain(|read| {
            statement.covers_row_time
                && is_listed(statement.readers.as_ref(), &read.node.0)
                && is_listed(statement.devices.as_ref(), &read.device)
        });
        Ok(reads)
    }

    /// Reads one replica of each range, and returns those that had the rows.
    fn scan_table(
        &mut self,
        gateway: &Address,
        database: &str,
        table: &str,
    ) -> Result<Vec<Read>, QueryError> {
        let table = self.find_table(database, table).ok_or(QueryError::NoSuchTable)?;
        let reads_followers = self.setting(FOLLOWER_READS).is_some_and(|value| value.parse() != Ok(0.0));
        // The planner then follows a nil pointer (distsql_physical_planner.go).
        if reads_followers && self.setting(RANGE_CACHE) == Some("true") {
            self.kill_node(gateway);
            return Err(QueryError::NotAccepting);
        }

        let mut reads = Vec::new();
        let ranges = self.ranges.iter().enumerate().filter(|(_, range)| range.table == Some(table));
        for (range_index, range) in ranges {
            let mut readable =
                if reads_followers { range.voters.clone() } else { Vec::from_iter(range.leaseholder) };
            readable.retain(|store| self.store_up(*store));
            self.rng.shuffle(&mut readable);

            if let Some(store) = readable.first()
                && !range.lacking_rows.contains(store)
                && let Some(node) = self.node_of(*store)
            {
                reads.push(Read { range_index, device: range.id, node });
            }
        }
        Ok(reads)
    }
}
