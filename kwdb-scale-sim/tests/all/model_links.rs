//! Compares the replies of a node that is cut off with those of a real one.

use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_sim::model::{Cluster, Link, QueryError};

use crate::model_support::{address, cluster, seconds};

const RECORDING: &str = include_str!("../data/cut-off.csv");

/// Returns the reply of the model in the words of the recording.
fn reply(cluster: &Cluster, gateway: u32, query: &Query) -> String {
    let live: Vec<u32> = match cluster.rows(&address(gateway), query).map(|answer| answer.rows) {
        Ok(Rows::Liveness(rows)) => {
            rows.iter().filter(|row| row.expiration > Some(cluster.now())).map(|row| row.node_id.0).collect()
        }
        Ok(Rows::Nodes(rows)) => {
            rows.iter().filter(|row| row.is_live == Some(true)).map(|row| row.node_id.0).collect()
        }
        Ok(_) => return "answers".to_owned(),
        Err(QueryError::Hang) => return "hangs".to_owned(),
        Err(error) => return error.to_string(),
    };
    Vec::from_iter(live.iter().map(u32::to_string)).join(" ")
}

#[test]
fn node_that_is_cut_off_answers_like_a_real_one() {
    let mut cluster = cluster(5);
    cluster.advance(seconds(600));
    let cut_at = cluster.now();
    cluster.cut(Link::Peers(address(1)));

    let mut compared = 0;
    for line in RECORDING.lines().filter(|line| !line.starts_with('#')) {
        let [after, gateway, query, recorded] = Vec::from_iter(line.split(','))[..] else { panic!("{line}") };
        let (after, gateway) = (after.parse().unwrap(), gateway.parse().unwrap());
        let query = match query {
            "cluster" => Query::Cluster,
            "liveness" => Query::Liveness,
            "nodes" => Query::Nodes,
            "settings" => Query::Settings(vec!["server.time_until_store_dead".to_owned()]),
            "stores" => Query::Stores,
            "ranges" => Query::Ranges,
            // The model has no connections.
            _ => continue,
        };
        // Until the cluster has noticed the cut, replies depend on which leases the node held.
        let is_unsettled = after == 6 || after == 1 && gateway == 2 && query == Query::Ranges;
        if is_unsettled {
            continue;
        }

        cluster.advance((cut_at + seconds(after)).duration_since(cluster.now()).unsigned_abs());
        assert_eq!(reply(&cluster, gateway, &query), recorded, "{line}");
        compared += 1;
    }
    assert_eq!(compared, 35);
}
