//! Compares the simulator with recordings of a real KWDB V3.2.1. Each supported command runs in the state in
//! which it was recorded. Streams, headers, messages and exit codes must match, with counts and times masked.
//!
//! `data/observed-index.txt` lists every recording. The supported ones are stored verbatim in the test data
//! of `kwdb-scale-core`. `data/observed-uncovered.txt` lists the others with a reason, and may only shrink.

use crate::model_support::table_with_ranges;
use crate::observed_support;

use std::collections::BTreeSet;
use std::time::Duration;

use kwdb_scale_core::topology::{NodeId, StartMode};
use kwdb_scale_sim::model::Security;
use observed_support::{INDEX, Replay, covered, uncovered};

/// Number of recordings that the simulator does not support. Lower it when the list gets shorter.
const UNCOVERED_COUNT: usize = 110;

/// `INDEX` names every recorded command of a real KWDB. A recording is covered if the simulator supports its
/// command.
#[test]
fn list_of_uncovered_recordings_has_real_names_and_reasons() {
    let uncovered = uncovered();
    assert!(uncovered.iter().all(|(_, reason)| reason.len() > 5), "each needs a reason");
    let any_prefix = "";
    let covered: BTreeSet<String> = covered(any_prefix).into_iter().map(str::to_owned).collect();
    assert_eq!(
        covered.len() + uncovered.len(),
        INDEX.lines().count(),
        "a name is listed twice, or is no recording"
    );
}

/// A recording of a real KWDB is uncovered if the simulator does not support its command.
#[test]
fn list_of_uncovered_recordings_does_not_grow() {
    assert_eq!(uncovered().len(), UNCOVERED_COUNT, "lower the constant if the list has shrunk");
}

/// A recording of a real KWDB is covered if the simulator supports its command.
#[test]
fn every_covered_recording_is_reproduced() {
    let any_prefix = "";
    let covered: BTreeSet<String> = covered(any_prefix).into_iter().map(str::to_owned).collect();

    // Each replay returns the names of the recordings that it has checked.
    let mut reproduced = assert_replays_insecure_cluster();
    reproduced.extend(assert_replays_secure_cluster());
    reproduced.extend(assert_replays_single_replica_cluster());
    reproduced.extend(assert_replays_four_nodes_in_another_order());
    assert_eq!(reproduced, covered);
}

const ADDRESSES: [&str; 5] =
    ["127.0.0.1:26257", "127.0.0.1:26258", "127.0.0.1:26259", "127.0.0.1:26260", "127.0.0.1:26261"];

/// Replays the long insecure session: three nodes start, a fourth joins, leaves and returns, and a fifth
/// joins.
fn assert_replays_insecure_cluster() -> BTreeSet<String> {
    let mut replay = Replay::new("2026-11-23T12:54:05Z", Security::Insecure);
    replay.check("00-version.txt");
    for name in ["node", "node_ls", "node_status", "node_decommission", "node_recommission", "node_drain"] {
        replay.check(&format!("help/{name}.txt"));
    }
    replay.check("help/quit.txt");
    replay.check("help/init.txt");

    let seeds = &ADDRESSES[..3];
    replay.at("2026-11-23T12:54:06Z");
    replay.start(ADDRESSES[0], seeds, StartMode::MultiReplica);
    replay.at("2026-11-23T12:54:08Z");
    replay.start(ADDRESSES[1], seeds, StartMode::MultiReplica);
    replay.check("01-init.txt");
    replay.check("02-init-again.txt");
    replay.at("2026-11-23T12:54:12.200Z");
    replay.start(ADDRESSES[2], seeds, StartMode::MultiReplica);
    replay.check("03-node-status-3nodes.txt");
    replay.check_dir("20-status-3");

    replay.at("2026-11-23T12:55:40Z");
    replay.cluster().create_table(table_with_ranges(21)).unwrap();
    replay.check("30-scale-out/01-before.txt");
    replay.check_start_at_line("30-scale-out/02-start-node4.txt", 0);
    replay.check_dir_except("30-scale-out", &["01-", "02-"]);

    replay.check_dir("40-decommission-none");
    replay.check("41-decommission-live/01-decommission-4-wait-live.txt");
    replay.check("41-decommission-live/02-status.txt");
    replay.check_dir("42-decommission-bad");
    replay.check_list("43-decommission-finish", &["00-", "01-", "02-", "03-", "04-", "05-", "06-"]);
    // The real node's last heartbeat was at 44.665, 15 s before the expiration in 12-liveness.txt. Its quit
    // began at 48.9.
    replay.align_heartbeat(ADDRESSES[0], NodeId(4), "2026-11-23T12:58:48.900Z", "2026-11-23T12:58:44.665Z");
    replay.check_list("43-decommission-finish", &["09-"]);
    for seconds in [0, 3, 8, 12] {
        replay.check(&format!("43-decommission-finish/10-after-quit-status-decommission-plus-{seconds}.txt"));
        replay.check(&format!("43-decommission-finish/11-after-quit-status-plain-plus-{seconds}.txt"));
        if seconds == 0 {
            replay.delay_by(Duration::from_millis(900));
        }
    }
    replay.check_list("43-decommission-finish", &["13-", "14-", "15-", "16-"]);
    replay.check_dir("44-three-nodes");

    // The removed node restarts on its old store and is recommissioned.
    replay.at("2026-11-23T13:00:20Z");
    replay.start(ADDRESSES[3], seeds, StartMode::MultiReplica);
    replay.at("2026-11-23T13:00:34Z");
    replay.run_unrecorded("kwbase node recommission 4 --insecure --host=127.0.0.1:26257");
    replay.at("2026-11-23T13:01:50Z");
    replay.hold_transaction(ADDRESSES[3], "2026-11-23T13:02:30Z");
    replay.check_list("50-client-during-shutdown", &["02-", "03-status-during-1", "03-status-during-2"]);
    replay.check_list("50-client-during-shutdown", &["03-status-during-4", "05-"]);

    // The node must join just after 13:04:40, so that its gossip expires between samples 4 and 5.
    replay.at("2026-11-23T13:04:39.750Z");
    replay.start(ADDRESSES[3], seeds, StartMode::MultiReplica);
    replay.check("61-kill9/00-before.txt");
    replay.check("61-kill9/01-sample-01.txt");
    replay.at("2026-11-23T13:08:09.900Z");
    replay.cluster().kill_node(&ADDRESSES[3].into());
    replay.check_dir_except("61-kill9", &["00-", "01-sample-01.txt", "03-"]);
    replay.check("61-kill9/03-status-plain.txt");

    replay.at("2026-11-23T13:10:26Z");
    replay.start(ADDRESSES[3], seeds, StartMode::MultiReplica);
    replay.start(ADDRESSES[4], seeds, StartMode::MultiReplica);
    replay.check_list("62-five-nodes", &["00-", "01-", "02-", "03-", "04-", "05-", "06-", "07c-", "08-"]);
    replay.at("2026-11-23T13:11:11.400Z");
    replay.start(ADDRESSES[4], seeds, StartMode::MultiReplica);
    replay.run_unrecorded("kwbase node decommission 4 --insecure --host=127.0.0.1:26257 --wait=none");
    replay.check("62-five-nodes/09-decommission-4-and-5-wait-all-via-node5.txt");
    replay.check("62-five-nodes/10-status.txt");
    replay.check_list("27-http-drain", &["02-", "05-", "06-"]);

    replay.at("2026-11-23T13:17:00Z");
    replay.cluster().stop_node(&ADDRESSES[3].into());
    replay.at("2026-11-23T13:23:30Z");
    replay.check("90-ts-stub/03-status.txt");
    replay.done()
}

/// Replays the secure session, in which a fourth node joins and leaves. Returns the names of its recordings.
fn assert_replays_secure_cluster() -> BTreeSet<String> {
    let addresses = ["127.0.0.1:36257", "127.0.0.1:36258", "127.0.0.1:36259"];
    let mut replay = Replay::new("2026-11-23T13:05:20Z", Security::Ca("lab".to_owned()));
    replay.at("2026-11-23T13:05:22Z");
    replay.start(addresses[0], &addresses, StartMode::MultiReplica);
    replay.at("2026-11-23T13:05:24Z");
    replay.start(addresses[1], &addresses, StartMode::MultiReplica);
    replay.check("70-secure/04-init.txt");
    replay.at("2026-11-23T13:05:28.200Z");
    replay.start(addresses[2], &addresses, StartMode::MultiReplica);
    replay.at("2026-11-23T13:05:30.500Z");
    replay.check_start_at_line("70-secure/05-start4.txt", 0);
    replay.check_list("70-secure", &["06-", "06b-", "07-", "08-", "09-", "21-", "22-"]);
    // The real node exited 85 ms before its next heartbeat. A simulated one may take 0.2 s longer, so shift
    // its heartbeats by 0.3 s.
    replay.align_heartbeat(addresses[0], NodeId(4), "2026-11-23T13:07:36.700Z", "2026-11-23T13:07:31.932Z");
    replay.check_list("70-secure", &["23-", "24-", "25-", "27-"]);
    replay.check("70-secure/30-status-as-alice.txt");
    replay.done()
}

/// Replays the session in which a single-replica cluster refuses to decommission. Returns the names of its
/// recordings.
fn assert_replays_single_replica_cluster() -> BTreeSet<String> {
    let addresses = ["127.0.0.1:46257", "127.0.0.1:46258", "127.0.0.1:46259"];
    let mut replay = Replay::new("2026-11-23T13:13:02Z", Security::Insecure);
    replay.check_start_at_line("80-single-replica/00-cmd.txt", 3);
    replay.at("2026-11-23T13:13:08Z");
    replay.start(addresses[1], &addresses, StartMode::SingleReplica);
    replay.check("80-single-replica/01-init.txt");
    replay.at("2026-11-23T13:13:12.200Z");
    replay.start(addresses[2], &addresses, StartMode::SingleReplica);
    replay.check("80-single-replica/02-status.txt");
    replay.cluster().create_table(table_with_ranges(1)).unwrap();
    replay.check_list("80-single-replica", &["05-", "06-", "08-", "09-"]);
    replay.done()
}

/// Node ids follow the order of joining, not the order of ports.
fn assert_replays_four_nodes_in_another_order() -> BTreeSet<String> {
    let mut replay = Replay::new("2026-11-23T13:32:40Z", Security::Insecure);
    replay.at("2026-11-23T13:32:42Z");
    let order = [ADDRESSES[0], ADDRESSES[3], ADDRESSES[1], ADDRESSES[2]];
    replay.start(order[0], &ADDRESSES[..4], StartMode::MultiReplica);
    replay.at("2026-11-23T13:32:44Z");
    replay.cluster().init(&ADDRESSES[0].into()).unwrap();
    for (address, at) in order[1..].iter().zip(["45", "46.500", "48"]) {
        replay.at(&format!("2026-11-23T13:32:{at}Z"));
        replay.start(address, &ADDRESSES[..4], StartMode::MultiReplica);
    }
    replay.check("92-final-4-node-check.txt");
    replay.done()
}
