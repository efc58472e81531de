//! Checks that the library and the program offer the same actions, for every reason to stop.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::execute::{self, Cancel, JournalRecord, Ports, Record, Stopped};
use kwdb_scale::core::ports::{Journals as _, OperationLock as _};
use kwdb_scale::sim::{MemJournals, MemLock, SimHost, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, Cure, End, NodeId, State, StopReason};
use serde_json::Value;

use crate::open::JournalPlace;
use crate::screen::tests::{NO_JOURNAL_OPTION, global};
use crate::screen::unfinished::Survey;

/// The event that follows after a scale-in has marked n5 as decommissioning.
#[derive(Clone, Copy, Debug)]
enum Then {
    Nothing,
    Recommissioned,
    NewerOperation,
    UndoStarted,
    MemberDied,
}

impl Then {
    /// Changes the cluster. The other events only change the journals.
    async fn happen_in(self, world: &World) {
        match self {
            Self::Recommissioned => Cluster::simulated(world).recommission(&[NodeId(5)]).await.unwrap(),
            Self::MemberDied => {
                assert!(world.cluster().kill_node(&SimHost::numbered(3).address));
                world.advance(Duration::from_secs(20));
            }
            Self::Nothing | Self::NewerOperation | Self::UndoStarted => {}
        }
    }
}

/// The process was killed, so its journal records no end.
const INTERRUPTED: Option<StopReason> = None;

/// The actions for each reason, in the order of `Then`: a **p**erson, **r**esume, **u**ndo, or replace a dead
/// node that is **g**one.
const EXPECTED_ACTIONS: [(Option<StopReason>, [&str; 5]); 17] = [
    (INTERRUPTED, ["ru", "u", "r", "r", "rug"]),
    (Some(StopReason::Refused), ["", "", "p", "", ""]),
    (Some(StopReason::Cancelled), ["ru", "u", "r", "r", "rug"]),
    (Some(StopReason::Deadline), ["ru", "u", "r", "r", "prug"]),
    (Some(StopReason::Stalled), ["pru", "u", "pr", "pr", "prug"]),
    (Some(StopReason::Recommissioned), ["u", "u", "p", "pr", "u"]),
    (Some(StopReason::ActFailed), ["pru", "u", "pr", "pr", "prug"]),
    (Some(StopReason::GateClosed), ["ru", "u", "r", "r", "prug"]),
    (Some(StopReason::Journal), ["ru", "u", "r", "r", "prug"]),
    (Some(StopReason::Yielded), ["", "", "p", "", ""]),
    (Some(StopReason::Streams), ["ru", "u", "r", "r", "prug"]),
    (Some(StopReason::Suspended), ["ru", "u", "r", "r", "prug"]),
    (Some(StopReason::Hook), ["rup", "u", "rp", "rp", "prupg"]),
    (Some(StopReason::Shutdown), ["ru", "u", "r", "r", "rug"]),
    (Some(StopReason::Panicked), ["pru", "u", "pr", "pr", "prug"]),
    (Some(StopReason::ShortReplica), ["pru", "u", "pr", "pr", "prug"]),
    (Some(StopReason::CountCrashed), ["pru", "u", "pr", "pr", "prug"]),
];

/// Returns a world in which n5 is marked, and the journal of the operation up to that point.
async fn scale_in_that_has_begun_to_decommission_n5() -> (World, Vec<Record>) {
    let world = World::started(5);
    let plan = Cluster::simulated(&world)
        .plan_within(Change::remove(["n5"]), Duration::from_secs(600))
        .await
        .unwrap();
    let ports = world.ports();
    let mut operation = execute::Operation::begin(plan.clone(), ports.clone()).await.unwrap();
    let marking_step = 0;
    while operation.ledger().cursor == marking_step {
        operation.advance(Duration::from_millis(1)).await;
        world.advance(Duration::from_millis(100));
    }
    (world, ports.journal.records().await.unwrap().into_iter().map(|record| record.record).collect())
}

/// Returns the journal of a scale-in that has stopped for `reason`, followed by that of any newer operation.
fn journals_after(records: &[Record], reason: Option<StopReason>, then: Then) -> Vec<Vec<Record>> {
    let mut ours = records.to_vec();
    if matches!(then, Then::UndoStarted) {
        ours.push(Record::CancelAsked { how: Cancel::Undo });
    }
    if let Some(reason) = reason {
        // Older versions wrote this line, which asks nothing of a person.
        let next = vec!["resume the operation: it looks again and goes on from here".to_owned()];
        let stopped = Stopped { reason, message: String::new(), evidence: Vec::new(), next };
        ours.push(Record::Ended { end: End::Stopped(stopped) });
    }

    if matches!(then, Then::NewerOperation) { vec![ours, records.to_vec()] } else { vec![ours] }
}

/// The id of the first journal in `cluster_with_journals`.
const OUR_JOURNAL: &str = "0";

/// Returns a cluster with one journal for each list of records. Their ids are `0`, `1` and so on.
async fn cluster_with_journals(world: &World, all: Vec<Vec<Record>>, lock: MemLock) -> Cluster {
    let journals = MemJournals::default();
    for (id, records) in all.into_iter().enumerate() {
        let journal = journals.open(&id.to_string()).await.unwrap();
        for (seq, record) in (1..).zip(records) {
            journal.append(&JournalRecord { seq, at: world.now(), record }).await.unwrap();
        }
    }
    let builder = ClusterBuilder::simulated(world).journals(Arc::new(journals));
    builder.ports(move |ports| Ports { lock: Arc::new(lock.clone()), ..ports }).build().await.unwrap()
}

/// Finds the schema's list of stop reasons, which is the `enum` that contains `gate_closed`.
fn stop_reasons_in(schema: &Value) -> Option<&Vec<Value>> {
    let words = schema.get("enum").and_then(Value::as_array);
    let at_this_level = words.filter(|words| words.contains(&"gate_closed".into()));
    let children = schema.as_object().into_iter().flat_map(|object| object.values());
    at_this_level
        .or_else(|| children.chain(schema.as_array().into_iter().flatten()).find_map(stop_reasons_in))
}

fn letters(cures: &[Cure]) -> String {
    let letter = |cure: &Cure| match cure {
        Cure::Person(_) => 'p',
        Cure::Resume(_) => 'r',
        Cure::Undo(_) => 'u',
        Cure::ReplaceIfGone(_) => 'g',
        other => panic!("{other:?}"),
    };
    cures.iter().map(letter).collect()
}

/// Checks the actions in the history and, unless the operation has ended for good, in the list of unfinished
/// operations.
async fn assert_library_offers(cluster: &Cluster, expected: &str, case: &str) {
    let history = cluster.history().await.unwrap();
    let observation = cluster.observe().await.unwrap();
    let past = history.get(OUR_JOURNAL).unwrap();
    assert_eq!(letters(&history.outlook(past, Some(&observation)).cures), expected, "{case}");

    let unfinished = cluster.unfinished().await.unwrap();
    let listed = unfinished.iter().find(|it| it.past().id() == OUR_JOURNAL).map(|it| letters(it.cures()));
    let is_unfinished = !past.state().has_ended();
    assert_eq!(listed.as_deref(), is_unfinished.then_some(expected), "{case}");
}

/// Checks that a resume and an undo are offered as commands, and the other actions as advice.
async fn assert_program_offers(cluster: &Cluster, expected: &str, case: &str) {
    let history = cluster.history().await.unwrap();
    let past = history.get(OUR_JOURNAL).unwrap();

    let global = global();
    let place = JournalPlace::new(cluster, Some("j".as_ref()));
    let actions = Survey::read(&global, cluster, place).await.unwrap().actions(past, NO_JOURNAL_OPTION);
    assert_eq!(actions.resume.is_some(), expected.contains('r'), "{case}");
    assert_eq!(actions.undo.is_some(), expected.contains('u'), "{case}");
    assert_eq!(actions.advice.len(), expected.matches(['p', 'g']).count(), "{case}");
}

/// A scale-in stops for some reason, and then something else happens. `EXPECTED_ACTIONS` has a row for each
/// reason and a column for each later event. A cell lists the actions to offer, such as resume and undo.
#[tokio::test]
async fn the_library_and_the_program_offer_the_same_actions() {
    let (original, records) = scale_in_that_has_begun_to_decommission_n5().await;
    let later_events =
        [Then::Nothing, Then::Recommissioned, Then::NewerOperation, Then::UndoStarted, Then::MemberDied];
    for (column, then) in later_events.into_iter().enumerate() {
        let world = original.fork();
        then.happen_in(&world).await;

        for (reason, row) in EXPECTED_ACTIONS {
            let journals = journals_after(&records, reason, then);
            let cluster = cluster_with_journals(&world, journals, MemLock::default()).await;
            let case = format!("{reason:?} and {then:?}");
            let expected = row[column];

            assert_library_offers(&cluster, expected, &case).await;
            assert_program_offers(&cluster, expected, &case).await;
        }
    }
}

#[test]
fn expected_actions_cover_every_stop_reason_in_the_schema() {
    let schema: Value = serde_json::from_str(include_str!("journal-v1.schema.json")).unwrap();
    let covered: Vec<Value> = EXPECTED_ACTIONS
        .iter()
        .filter_map(|(reason, _)| *reason)
        .map(|reason| serde_json::json!(reason))
        .collect();
    assert_eq!(stop_reasons_in(&schema), Some(&covered));
}

#[tokio::test]
async fn operation_counts_as_running_while_another_process_holds_its_lock() {
    let (world, records) = scale_in_that_has_begun_to_decommission_n5().await;
    let Record::Begun { plan } = records[0].clone() else { panic!("a journal starts with its plan") };
    let lock = MemLock::default();
    let cluster = cluster_with_journals(&world, vec![records], lock.clone()).await;

    // The journal records no end, so only the lock tells a running operation from an interrupted one.
    let why_not_finished = async || cluster.history().await.unwrap().get(OUR_JOURNAL).unwrap().state();

    // The lock's label names the plan, which ties its holder to that journal.
    let held = lock.acquire(&format!("scale-in plan {}", plan.id)).await.unwrap();
    assert_eq!(why_not_finished().await, State::Running);
    assert!(cluster.unfinished().await.unwrap().is_empty(), "it runs, so it needs no resume");

    // `first` is the cure that must precede another change: to wait for the running one.
    let before_another_change = cluster.review(Change::remove(["n1"])).await.unwrap().first;
    assert!(matches!(before_another_change, Some(Cure::Wait(_))));

    drop(held);
    assert_eq!(why_not_finished().await, State::Interrupted);
}
