//! What a rewrite concludes from the deletions and the times of writes that the servers show.

use std::ops::RangeInclusive;

use jiff::SignedDuration;

use super::replicas::Deletion;
use super::site::*;
use super::*;
use crate::inspect::rows::Counts;

/// Only `node` has kept the DELETE that a client has sent just before the cut.
fn delete_only_on(site: &Site, node: NodeId, device: usize, seconds: RangeInclusive<i64>) {
    site.lose(node, |other, at| other == device && seconds.contains(&at));
    let span = second(*seconds.start())..=second(*seconds.end());
    site.replicas().deletions.push(Deletion { device, node, at: second(NEWEST + 1), span });
}

#[tokio::test(start_paused = true)]
async fn deleted_rows_come_back_neither_by_default_nor_on_trust() {
    let site = Site::with_history().await;
    delete_only_on(&site, N1, 3, NEWEST - 4..=NEWEST + 100);
    let before = site.contents();

    let doubt = site.assert_refused(DoubtKind::Deleted).await;
    let trusting = site.rewrite_trusting(&[N2, N3]).await;

    assert_eq!((doubt.rows, doubt.lacking), (5, [N1].into()));
    assert_eq!((trusting.outcome, trusting.doubts[0].kind), (RewriteOutcome::Refused, DoubtKind::Deleted));
    assert_eq!(site.contents(), before);
}

#[tokio::test(start_paused = true)]
async fn printed_delete_reaches_no_row_that_was_written_after_the_deletion() {
    let site = Site::with_history().await;
    delete_only_on(&site, N1, 3, NEWEST - 4..=NEWEST + 100);
    site.replicas().insert(3, second(NEWEST + 50), 1);

    let doubt = site.assert_refused(DoubtKind::Deleted).await;

    let parts = doubt.statements.iter().flat_map(|statement| statement.split('\''));
    let times = Vec::from_iter(parts.filter_map(|part| part.parse::<jiff::Timestamp>().ok()));
    assert_eq!([times[0], times[times.len() - 1]], [second(NEWEST - 4), second(NEWEST)], "{doubt}");
}

#[tokio::test(start_paused = true)]
async fn rows_that_were_written_again_after_a_deletion_are_restored() {
    let site = Site::with_history().await;
    let whole = site.contents();
    delete_only_on(&site, N1, 3, NEWEST..=NEWEST);
    site.replicas().deletions[0].at = second(NEWEST - 5);

    site.assert_cured(&whole).await;
}

#[tokio::test(start_paused = true)]
async fn old_rows_that_no_replica_has_deleted_are_restored_without_trust() {
    let site = Site::with_history().await;
    let whole = site.contents();
    site.lose(N3, |_, at| at > 3000);

    site.assert_cured(&whole).await;
}

#[tokio::test(start_paused = true)]
async fn absence_of_a_deletion_proves_nothing_for_a_replica_that_was_copied_later() {
    for arrival_is_logged in [true, false] {
        let site = Site::with_history().await;
        site.lose(N3, |_, at| at == NEWEST);
        if arrival_is_logged {
            site.replicas().arrivals.insert(N3, second(NEWEST + 5));
        } else {
            site.world.cluster().set_setting("server.rangelog.ttl", "1h").unwrap();
        }

        site.assert_refused(DoubtKind::NotBeforeCut).await;
    }
}

#[tokio::test(start_paused = true)]
async fn lost_correction_of_an_old_row_is_found_by_the_time_of_its_write() {
    let site = Site::with_history().await;
    site.set_value(3, N1, 600, 999);
    let just_before_start =
        site.cluster.observe().await.unwrap().nodes[&N1].started_at.known().copied().unwrap()
            - SignedDuration::from_mins(1);
    site.replicas().written.insert((3, N1, second(600)), just_before_start);

    let table = site.rewrite_with(Counts::Equal, |seen| seen).await;

    assert_eq!((&table.outcome, table.doubts[0].kind), (&RewriteOutcome::Refused, DoubtKind::OtherValues));
}

#[tokio::test(start_paused = true)]
async fn release_without_that_evidence_writes_only_if_the_risk_is_accepted() {
    let plant = Plant::on(World::started_with(Config::release("V3.2.2"), StartMode::MultiReplica, 3));
    let (cluster, seen) = plant.compare().await;

    assert_eq!(check_of(plant.rewrite(&cluster, &seen).await), "lost-deletes");
    assert!(plant.script().inserts.is_empty());
    assert!(plant.rewrite(&cluster, &seen.accept_lost_deletes()).await.unwrap().is_complete());
}
