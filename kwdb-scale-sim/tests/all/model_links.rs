//! Compares the replies of nodes that are cut off, split or stalled with those of real ones.

use kwdb_scale_core::rows::{Query, Rows};
use kwdb_scale_sim::model::{Cluster, Link, QueryError};

use crate::model_support::{address, freeze, seconds, settled_cluster};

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

/// Causes a failure, and compares the replies with a recording. Returns the number of replies that were
/// compared.
///
/// `is_compared` takes the seconds since the failure, the gateway and the query.
fn assert_replies_as_recorded(
    recording: &str,
    fail: impl FnOnce(&mut Cluster),
    is_compared: fn(u64, u32, &Query) -> bool,
) -> usize {
    let mut cluster = settled_cluster(5);
    cluster.advance(seconds(600));
    let failed_at = cluster.now();
    fail(&mut cluster);

    let mut compared = 0;
    for line in recording.lines().filter(|line| !line.starts_with('#')) {
        let [after, gateway, query, recorded] = Vec::from_iter(line.split(','))[..] else { panic!("{line}") };
        let after = after.parse().unwrap();
        let gateway = gateway.parse().unwrap();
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
        if !is_compared(after, gateway, &query) {
            continue;
        }

        cluster.advance((failed_at + seconds(after)).duration_since(cluster.now()).unsigned_abs());
        assert_eq!(reply(&cluster, gateway, &query), recorded, "{line}");
        compared += 1;
    }
    compared
}

/// Node 1 of a real cluster was cut off from the others. Each line of `cut-off.csv` has the seconds since
/// then, the node that was asked, the query and the reply. The model must give the same replies.
#[test]
fn node_that_is_cut_off_answers_like_a_real_one() {
    // Until the cluster has noticed the cut, replies depend on which leases node 1 held. So skip all replies
    // at 6 s, and node 2's list of ranges at 1 s.
    let is_compared = |second, gateway, query: &Query| {
        let depends_on_leases = second == 6 || (second == 1 && gateway == 2 && *query == Query::Ranges);
        !depends_on_leases
    };
    let cut = |cluster: &mut Cluster| cluster.cut(Link::Peers(address(1)));

    let replies_compared = assert_replies_as_recorded(include_str!("../data/cut-off.csv"), cut, is_compared);
    assert_eq!(replies_compared, 35, "no further line of the recording may be skipped");
}

/// In a real cluster, nodes 1 and 2 were split from the other three, and both sides were queried. Each line
/// of `split.csv` has the seconds since the split, the node, the query and the reply. The model must give the
/// same replies.
#[test]
fn both_sides_of_a_split_answer_like_real_ones() {
    // The larger side needs half a minute to find other gossip peers, and to take the leases over. Node 1, on
    // the smaller side, has settled at 20 s.
    let is_compared = |second, gateway, _: &Query| second >= 30 || (second, gateway) == (20, 1);
    let split = |cluster: &mut Cluster| cluster.cut(Link::Split(vec![address(1), address(2)]));

    let replies_compared = assert_replies_as_recorded(include_str!("../data/split.csv"), split, is_compared);
    assert_eq!(replies_compared, 25, "no further line of the recording may be skipped");
}

/// The disk of a real node 3 stalled, and the node kept gossiping. The CSV file has the cluster's replies,
/// and the model must give the same.
#[test]
fn node_with_a_stalled_disk_keeps_gossiping_like_a_real_one() {
    // Compare only which nodes are live in the gossip of node 2.
    let is_gossip_of_n2 = |_, gateway, query: &Query| (gateway, query) == (2, &Query::Nodes);
    let stall = |cluster: &mut Cluster| assert!(cluster.stall_disk(&address(3)));
    let replies_compared =
        assert_replies_as_recorded(include_str!("../data/stalled-disk-gossips.csv"), stall, is_gossip_of_n2);
    assert_eq!(replies_compared, 3, "no further line of the recording may be skipped");
}

/// The disk of a real node 3 stalled, and the node fell silent. The CSV file has the cluster's replies, and
/// the model must give the same if that node is frozen.
#[test]
fn frozen_node_looks_like_a_real_one_silenced_by_a_stalled_disk() {
    let every_reply = |_, _, _: &Query| true;
    let silence = |cluster: &mut Cluster| assert!(freeze(cluster, &address(3)));
    let replies_compared =
        assert_replies_as_recorded(include_str!("../data/stalled-disk-silent.csv"), silence, every_reply);
    assert_eq!(replies_compared, 20, "no further line of the recording may be skipped");
}
