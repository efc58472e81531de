//! The statements that answer [`Query::Touch`] without waiting for elections.
//!
//! Run [`keys_sql`], and then [`lease_holder_sql`] for each key, under a short `statement_timeout`. The
//! timeout ends the statement, but not the election that it has started (replica_raft.go).

use super::{NO_LIMIT, guess_queries_with_arguments, literal, select_listed_ranges};
use crate::rows::Query;

/// Returns the statement for the id and the start key of each range that a query touches. Returns `None`
/// unless the query is a [`Query::Touch`].
pub fn keys_sql(query: &Query) -> Option<String> {
    let Query::Touch { stores, ranges, limit } = query else { return None };
    let listed = select_listed_ranges(stores, ranges, *limit);
    Some(format!("SELECT range_id, encode(start_key, 'hex') AS start_key FROM ({listed}) {NO_LIMIT}"))
}

/// Returns the statement for the store that holds the lease of the range with this key from [`keys_sql`].
pub fn lease_holder_sql(key: &str) -> String {
    format!("SELECT kwdb_internal.lease_holder(decode({}, 'hex'))", literal(key))
}

/// The inverse of [`keys_sql`], for the simulated server.
pub fn query_of(text: &str) -> Option<Query> {
    guess_queries_with_arguments(text).into_iter().find(|query| keys_sql(query).as_deref() == Some(text))
}

/// The inverse of [`lease_holder_sql`], for the simulated server.
pub fn key_of(text: &str) -> Option<&str> {
    text.split('\'').nth(1).filter(|key| lease_holder_sql(key) == text)
}
