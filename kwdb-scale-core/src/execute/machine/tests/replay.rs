//! Tests what a resumed run knows from its journal alone.

use super::*;
use crate::execute::guard::may_be_live;
use crate::journal::Purpose;

const NODE: NodeId = NodeId(4);

fn scale_in() -> Plan {
    make_plan(&World::new(4), Goal::ScaleIn { nodes: vec![NodeRef::Id(NODE)] })
}

fn replay(records: &[Record]) -> Ledger {
    let beginning = [Record::Begun { plan: Box::new(scale_in()) }, Record::Admitted];
    Ledger::replay(beginning.iter().chain(records)).unwrap()
}

fn intent(act: Act) -> Record {
    Record::Intent { step: 0, act }
}

fn outcome(result: ActResult) -> Record {
    Record::Outcome { step: 0, result }
}

/// `GaveWay` records that an operation is being undone to make way for a repair. After a replay its purpose
/// is still that, and not a plain undo.
#[test]
fn undo_for_a_repair_stays_one() {
    assert_eq!(replay(&[Record::GaveWay]).purpose(), Some(Purpose::GiveWay));
}

#[test]
fn mark_that_has_timed_out_may_still_arrive() {
    let timeout = ActResult::Failed { kind: PortErrorKind::Deadline, message: String::new() };
    let ledger = replay(&[intent(Act::Mark { nodes: vec![NODE] }), outcome(timeout)]);
    assert!(ledger.has_unanswered_mark);
}

/// The recommission has an intent but no outcome in the journal, so it may or may not have cleared the mark.
#[test]
fn request_for_a_recommission_puts_a_mark_in_doubt() {
    let mut ledger =
        replay(&[intent(Act::Mark { nodes: vec![NODE] }), outcome(ActResult::Done(String::new()))]);
    assert!(ledger.confirmed_marks.contains(&NODE));

    ledger.apply(&intent(Act::Recommission { nodes: vec![NODE] })).unwrap();
    assert!(!ledger.confirmed_marks.contains(&NODE));
}

/// The server answers a mark with the node's number of replicas. A replay restores that as `held`.
#[test]
fn mark_of_a_dead_node_keeps_its_count() {
    let replicas = 7;
    let counted = ActResult::Counted([(NODE, replicas)].into());

    let ledger = replay(&[intent(Act::MarkGone { nodes: vec![NODE] }), outcome(counted)]);

    assert_eq!(ledger.held, [(NODE, replicas)].into());
}

/// A change from "first" to "ours" is interrupted and repeated. The value to restore stays "first", unless
/// the repetition finds that someone else has set a newer one.
#[test]
fn repeated_change_of_a_setting_saves_the_last_value_of_others() {
    let change_to_ours_from = |old: &str| {
        intent(Act::SetSetting { name: "rate".into(), value: "ours".into(), old: Some(old.into()) })
    };

    for (found_at_resume, saved) in [("ours", "first"), ("newer", "newer")] {
        let ledger =
            replay(&[change_to_ours_from("first"), Record::Resumed, change_to_ours_from(found_at_resume)]);
        assert_eq!(ledger.saved["rate"].old.as_deref(), Some(saved));
    }
}

/// A new state has seen no poll, so nothing shows that the leaving node is down.
#[test]
fn node_may_be_live_before_any_witness_has_answered() {
    let state = State::new(scale_in());
    assert!(may_be_live(&state.roster, state.witnesses.roll_call(), NODE));
}
