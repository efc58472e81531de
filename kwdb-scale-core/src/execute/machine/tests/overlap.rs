//! Tests the detection of a newer operation's changes that undoing an older operation would revert.

use super::*;

const NO_CONFLICT: [&str; 0] = [];

fn admitted_ledger(operation: Goal) -> Ledger {
    let mut ledger = Ledger::new(make_plan(&World::new(5), operation));
    ledger.apply(&Record::Admitted).unwrap();
    ledger
}

fn undo_conflicts(older: &Ledger, newer: &Ledger) -> Vec<String> {
    older.undo_overlap(newer).iter().map(ToString::to_string).collect()
}

#[test]
fn undo_conflicts_with_a_newer_operation_that_decommissions_the_same_node() {
    let mark = |nodes: &[u32]| Act::Mark { nodes: nodes.iter().map(|n| NodeId(*n)).collect() };
    let intent = |act| Record::Intent { step: 0, act };
    let mut older = admitted_ledger(scale_in_of(&[4]));
    older.apply(&intent(mark(&[4]))).unwrap();

    let mut newer = admitted_ledger(scale_in_of(&[4]));
    assert_eq!(undo_conflicts(&older, &newer), NO_CONFLICT, "the newer one has changed nothing yet");

    newer.apply(&intent(mark(&[3]))).unwrap();
    assert_eq!(undo_conflicts(&older, &newer), NO_CONFLICT, "the newer one has marked another node");

    newer.apply(&intent(mark(&[4]))).unwrap();
    assert_eq!(undo_conflicts(&older, &newer), ["node 4"]);

    newer.apply(&Record::Ended { end: End::Undone(Vec::new()) }).unwrap();
    assert_eq!(undo_conflicts(&older, &newer), NO_CONFLICT, "the newer one is undone");
}

#[test]
fn undo_conflicts_on_a_setting_until_the_older_operation_restored_it() {
    const RATE: &str = "kv.snapshot_rebalance.max_rate";
    let set = |value: &str| {
        let name = RATE.to_owned();
        let value = value.to_owned();
        let old = Some("8 MiB".to_owned());
        Record::Intent { step: 0, act: Act::SetSetting { name, value, old } }
    };

    // Both operations have raised the rate. The older one plans to restore it, so its undo would too.
    let mut older = admitted_ledger(scale_in_of(&[4]));
    let restore = crate::plan::Step::RestoreSetting { name: RATE.to_owned() };
    std::sync::Arc::make_mut(&mut older.plan).steps.push(restore);
    older.apply(&set("32 MiB")).unwrap();
    let mut newer = admitted_ledger(scale_in_of(&[5]));
    newer.apply(&set("64 MiB")).unwrap();
    assert_eq!(undo_conflicts(&older, &newer), [format!("the setting {RATE}")]);

    // The older one restores it.
    let restore_rate = Act::RestoreSetting { name: RATE.to_owned(), value: "8 MiB".to_owned() };
    older.apply(&Record::Intent { step: 0, act: restore_rate }).unwrap();
    older.apply(&Record::Outcome { step: 0, result: ActResult::Done(String::new()) }).unwrap();
    assert_eq!(undo_conflicts(&older, &newer), NO_CONFLICT, "an undo has nothing left to restore");
}
