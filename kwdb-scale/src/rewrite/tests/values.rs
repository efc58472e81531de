//! The differences that a rewrite cures by default, those that it refuses, and those that it cures on trust. The release
//! shows no deletions, and that risk is accepted.

use std::collections::BTreeSet;

use jiff::SignedDuration;

use super::replicas::{Replicas, Rows};
use super::site::*;
use super::*;
use crate::inspect::rows::Counts;

#[tokio::test(start_paused = true)]
async fn lost_inserts_are_restored_on_several_short_nodes_and_with_new_devices() {
    for (members, replicas) in [(3, 3), (5, 5), (6, 3)] {
        let site = Site::with(members, replicas).await;
        site.add_new_devices();

        // Each node has synced its files one second before the previous one.
        for node in 2..=i64::from(members) {
            site.lose(NodeId(node as u32), |_, at| at > NEWEST + 1 - node);
        }
        let mut whole = Replicas::new(site.replicas().ranges.clone());
        for ((device, _), rows) in site.contents() {
            rows.into_iter().for_each(|(at, value)| whole.insert(device, at, value));
        }

        let table = site.assert_cured(&whole.rows).await;
        assert!(table.spans.iter().all(|span| span.start > second(NEWEST - 9)), "{table}");
    }
}

#[tokio::test(start_paused = true)]
async fn gap_that_the_counts_have_missed_is_restored_under_a_writer() {
    let site = Site::new().await;
    let whole = site.contents();
    site.lose(N3, |device, at| device == 4 && at == NEWEST - 3);
    site.replicas().client = Some(|replicas, statement| {
        replicas.insert(
            statement as usize % DEVICES,
            second(NEWEST + 1) + SignedDuration::from_millis(statement),
            1,
        );
    });

    let table = site.rewrite_with(Counts::Equal, |seen| seen).await;

    assert_eq!((&table.outcome, table.rows_written), (&RewriteOutcome::Equal, 1), "{table}");
    assert_eq!(Vec::from_iter(&table.devices), ["4"]);
    site.replicas().rows.values_mut().for_each(|rows| rows.retain(|at, _| *at <= second(NEWEST)));
    assert_eq!(site.contents(), whole);
}

#[tokio::test(start_paused = true)]
async fn rows_that_expire_meanwhile_raise_no_doubt() {
    let site = Site::new().await;
    site.lose(N3, |_, at| at == NEWEST);
    site.replicas().client = Some(|replicas, statement| {
        replicas
            .rows
            .values_mut()
            .for_each(|rows| rows.retain(|at, _| *at > second(20 * statement.min(400))));
    });

    let table = site.rewrite().await;

    assert_eq!((&table.outcome, table.rows_written), (&RewriteOutcome::Equal, DEVICES as u64), "{table}");
}

#[tokio::test(start_paused = true)]
async fn lost_delete_of_old_rows_is_refused_and_named() {
    let site = Site::new().await;
    site.lose(N1, |device, at| device == 3 && (3600..4800).contains(&at));
    site.lose(N3, |_, at| at == NEWEST);

    let doubt = site.assert_refused(DoubtKind::NotBeforeCut).await;

    assert_eq!((&doubt.groups[..], &doubt.lacking), (&[BTreeSet::from([N2, N3])][..], &BTreeSet::from([N1])));
    assert_eq!((Vec::from_iter(&doubt.devices), doubt.rows), (vec![&"3".to_owned()], 2));
    assert_eq!(doubt.hours, BTreeSet::from([second(3600)]));
    assert!(doubt.to_string().starts_with("2 rows: on nodes 2, 3, and not on node 1"), "{doubt}");
    assert_eq!(site.assert_refused(DoubtKind::HeldBack).await.rows, DEVICES as u64);
}

#[tokio::test(start_paused = true)]
async fn rows_beyond_those_of_the_trusted_nodes_are_neither_copied_nor_deleted() {
    let site = Site::new().await;
    site.lose(N1, |device, _| device == 3);
    site.assert_refused(DoubtKind::NotBeforeCut).await;
    let expected = site.contents();
    site.lose(N3, |device, at| device == 4 && at == 0);

    let table = site.rewrite_trusting(&[N1]).await;

    assert_eq!(
        (&table.outcome, table.doubts[0].kind),
        (&RewriteOutcome::Differs, DoubtKind::Untrusted),
        "{table}"
    );
    assert_eq!(site.contents(), expected);
}

#[tokio::test(start_paused = true)]
async fn empty_replica_is_filled_only_on_trust() {
    let site = Site::new().await;
    let whole = site.contents();
    site.lose(N2, |_, _| true);
    site.lose(N3, |_, _| true);

    let doubt = site.assert_refused(DoubtKind::NotBeforeCut).await;
    assert_eq!((doubt.devices.len(), doubt.hours.len(), doubt.lacking), (DEVICES, 3, [N2, N3].into()));

    assert_eq!(site.rewrite_trusting(&[N1]).await.outcome, RewriteOutcome::Equal);
    assert_eq!(site.contents(), whole);
}

#[tokio::test(start_paused = true)]
async fn lost_correction_is_refused_although_the_counts_agree() {
    let site = Site::new().await;
    site.set_value(3, N1, NEWEST - 2, 999);

    let table = site.rewrite_with(Counts::Equal, |seen| seen).await;
    assert_eq!((&table.outcome, table.doubts[0].kind), (&RewriteOutcome::Refused, DoubtKind::OtherValues));
    assert_eq!(table.doubts[0].groups, [BTreeSet::from([N1]), BTreeSet::from([N2, N3])]);

    assert_eq!(site.rewrite_trusting(&[N1, N2]).await.outcome, RewriteOutcome::Refused);
    assert_eq!(site.rewrite_trusting(&[N1]).await.outcome, RewriteOutcome::Equal);
    assert_eq!(site.contents()[&(3, N3)][&second(NEWEST - 2)], 999);
}

#[tokio::test(start_paused = true)]
async fn neither_a_window_nor_a_mistaken_cut_hides_the_last_minutes() {
    let site = Site::new().await;
    site.set_value(3, N1, NEWEST - 2, 999);
    let before = site.contents();

    let with_cut = site.rewrite_with(Counts::Equal, |seen| seen.cut_at(second(0))).await;
    let in_first_hour = |mut seen: RowStatus| {
        seen.seen.window = Part::within(second(0)..second(3600)).window;
        seen.trust([N1])
    };
    let with_window = site.rewrite_with(Counts::Equal, in_first_hour).await;

    assert_eq!([with_cut.outcome, with_window.outcome], [RewriteOutcome::Refused, RewriteOutcome::Short]);
    assert_eq!(site.contents(), before);
}

#[tokio::test(start_paused = true)]
async fn lost_update_of_a_tag_is_refused() {
    let site = Site::new().await;
    site.replicas().tags.insert((5, N2), 1);

    assert_eq!(Vec::from_iter(site.assert_refused(DoubtKind::OtherTags).await.devices), ["5"]);
}

#[tokio::test(start_paused = true)]
async fn replicas_that_each_lack_rows_of_the_other_are_filled_only_on_trust() {
    let site = Site::new().await;
    let whole = site.contents();
    site.lose(N2, |device, at| device == 1 && at == NEWEST);
    site.lose(N3, |device, at| device == 1 && at == NEWEST - 1);

    site.assert_refused(DoubtKind::Crosswise).await;

    assert_eq!(site.rewrite_trusting(&[N2, N3]).await.outcome, RewriteOutcome::Equal);
    assert_eq!(site.contents(), whole);
}

#[tokio::test(start_paused = true)]
async fn device_that_begins_with_another_row_is_refused_although_no_hour_differs() {
    let site = Site::new().await;
    site.lose(N3, |device, at| device == 1 && at == 0);
    site.set_value(1, N3, 1, 0);
    site.lose(N2, |_, at| at == NEWEST);

    site.assert_refused(DoubtKind::OtherOldestRow).await;
}

#[tokio::test(start_paused = true)]
async fn replica_that_lacks_a_device_is_no_source() {
    let site = Site::new().await;
    site.add_new_devices();
    site.lose(N3, |device, _| device >= DEVICES);
    site.set_value(2, N3, NEWEST + 1, 5);

    site.assert_refused(DoubtKind::SourceLacksDevice).await;
}

#[tokio::test(start_paused = true)]
async fn false_rows_that_a_write_uncovers_reach_no_other_replica() {
    for at in [0, NEWEST + 1] {
        let site = Site::new().await;
        site.add_new_devices();
        let whole = site.contents();
        site.lose(N3, |device, _| device >= DEVICES);
        site.replicas().orphans.insert((DEVICES, N3), Rows::from([(second(at), 666)]));

        let table = site.rewrite().await;

        assert_eq!(
            (&table.outcome, table.doubts[0].kind),
            (&RewriteOutcome::Differs, DoubtKind::FalseRows),
            "{table}"
        );
        assert!(table.doubts[0].groups.contains(&[N3].into()), "{table}");
        site.lose(N3, |device, time| device == DEVICES && time == at);
        assert_eq!(site.contents(), whole);
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_written_if_the_server_does_not_tell_the_reader() {
    for lost_since in [0, NEWEST] {
        let site = Site::new().await;
        site.replicas().names_gateway_as_reader = true;
        site.lose(N3, |_, at| at >= lost_since);
        let before = site.contents();

        assert_eq!(site.rewrite_trusting(&[N1]).await.outcome, RewriteOutcome::ReaderUnknown);
        assert_eq!(site.contents(), before);
    }
}

#[tokio::test(start_paused = true)]
async fn rows_after_the_cut_are_refused() {
    let site = Site::new().await;
    site.replicas().insert(0, site.world.now() + SignedDuration::from_hours(1), 1);
    site.lose(N3, |_, at| at > NEWEST);

    site.assert_refused(DoubtKind::NotBeforeCut).await;
}

#[tokio::test(start_paused = true)]
async fn cut_is_found_after_a_later_restart_or_can_be_stated() {
    for is_stated in [true, false] {
        let site = Site::new().await;
        // The power has returned after two hours, and clients have written ever since.
        for at in (NEWEST + 7200..NEWEST + 14_400).step_by(300) {
            site.replicas().insert(0, second(at), at);
        }
        let whole = site.contents();
        site.lose(N3, |_, at| at == NEWEST);
        site.assert_refused(DoubtKind::NotBeforeCut).await;

        if is_stated {
            site.rewrite_with(Counts::Differ, |seen| seen.cut_at(second(NEWEST - 60))).await;
        } else {
            site.replicas().balancing_off_since = Some(second(NEWEST + 7800));
            site.rewrite().await;
        }
        assert_eq!(site.contents(), whole, "{is_stated}");
    }
}
