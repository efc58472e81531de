//! Tests what a resumed run knows from its journal alone.

use super::*;
use crate::execute::guard::may_be_live;
use crate::execute::state::State;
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

/// An operation "gives way" when it is undone so that a lost machine can be replaced. A resumed run must not
/// take that for a plain undo.
#[test]
fn replay_remembers_that_the_operation_gives_way() {
    let ledger = replay(&[Record::GaveWay]);

    assert_eq!(ledger.purpose(), Some(Purpose::GiveWay));
}

/// `Mark` is the decommission command. After a timeout it may still take effect, which a resumed run must
/// know.
#[test]
fn replay_remembers_a_decommission_command_that_got_no_answer() {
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

/// `MarkGone` decommissions the node of a lost machine. The server answers with its number of replicas.
#[test]
fn replay_remembers_how_many_replicas_a_lost_node_held() {
    let replicas = 7;
    let counted = ActResult::Counted([(NODE, replicas)].into());

    let ledger = replay(&[intent(Act::MarkGone { nodes: vec![NODE] }), outcome(counted)]);

    assert_eq!(ledger.held, [(NODE, replicas)].into());
}

fn change_rate(old: &str, new: &str) -> Record {
    intent(Act::SetSetting { name: "rate".into(), value: new.into(), old: Some(old.into()) })
}

/// The resumed run repeats its change of a setting, and finds its own value there.
#[test]
fn repeated_change_of_a_setting_keeps_the_original_value_for_restoring() {
    let ledger = replay(&[change_rate("original", "ours"), Record::Resumed, change_rate("ours", "ours")]);

    assert_eq!(ledger.saved["rate"].old.as_deref(), Some("original"));
}

/// The resumed run repeats its change of a setting, and finds that someone else has changed it meanwhile.
#[test]
fn repeated_change_of_a_setting_saves_someone_elses_value_for_restoring() {
    let ledger = replay(&[change_rate("original", "ours"), Record::Resumed, change_rate("theirs", "ours")]);

    assert_eq!(ledger.saved["rate"].old.as_deref(), Some("theirs"));
}

#[test]
fn leaving_node_counts_as_possibly_live_before_the_first_poll() {
    let before_the_first_poll = State::resume(Ledger::new(scale_in()));
    let no_answers = before_the_first_poll.witnesses.roll_call();

    assert!(may_be_live(&before_the_first_poll.roster, no_answers, NODE));
}
