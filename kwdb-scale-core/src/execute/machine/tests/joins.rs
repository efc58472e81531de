//! Tests of joins, mostly of an undo after the executor was killed during `deploy.sh join`: the node has
//! joined, but the script still runs.

use crate::execute::Certification;
use crate::fact::Fact;
use crate::plan::Step;
use crate::ports::{CertificateFacts, CertificateState, PortErrorKind};
use crate::request::Certificates;

use super::*;

fn inspection(joining: Option<Fact<String>>, remains: &[&str]) -> CertificateFacts {
    let remains = remains.iter().map(|r| (*r).to_owned()).collect();
    CertificateFacts { joining, remains, ..CertificateFacts::default() }
}

/// Returns a scale-out that has installed certificates on a host, and has journalled the start of its node
/// without an outcome.
fn interrupted_start(world: &World, method: Certificates) -> Run {
    let mut plan = make_plan(world, Goal::ScaleOut { hosts: vec![host(8)] });
    let join = plan.steps.iter().position(|s| matches!(s, Step::Join { .. })).unwrap();
    let authority = "aa".to_owned();
    plan.steps.insert(join, Step::Certify { host: host(8), method, authority: authority.clone() });

    let Some(Step::Join { host: new_host, address, mode, join: members }) = plan.steps.get(join + 1).cloned()
    else {
        panic!("{:?}", plan.steps)
    };
    let start = Act::Start { host: new_host.clone(), address, mode, join: members };
    let job = Certification { host: new_host, method, authority, tag: "t".into(), fresh: true, made: None };

    let mut run = Run::new(world.clone(), plan);
    run.store.records.push(Record::Admitted);
    run.store.records.extend((0..join).map(|step| Record::StepDone { step, note: String::new() }));
    run.store.records.extend([
        Record::Intent { step: join, act: Act::Certify { job } },
        Record::Outcome { step: join, result: ActResult::Done(String::new()) },
        Record::StepDone { step: join, note: String::new() },
        Record::Intent { step: join + 1, act: start },
    ]);
    run
}

fn count_restores(records: &[Record]) -> usize {
    let is_restore = |r: &&Record| matches!(r, Record::Intent { act: Act::RestoreCertificates { .. }, .. });
    records.iter().filter(is_restore).count()
}

/// Undoes a scale-out whose host reports `joining` for `polls` polls, and then the leftover files `left`
/// until they are restored. Returns the result, the number of restores, and the seconds that the undo took.
fn undo_during_join_script(joining: Fact<String>, polls: usize, left: &[&str]) -> (End, usize, i64) {
    let mut world = World::new(4);
    let mut run = interrupted_start(&world, Certificates::Archive);
    run.resume();

    world.nodes.insert(5, world::Node { is_marked: false, up: true, host: host(8) });
    world.certificates = vec![inspection(Some(joining), left); polls];
    let no_script = None;
    world.certificates.extend([inspection(no_script.clone(), left), inspection(no_script, &[])]);
    let begun = world.now;
    run.world = world;

    let (world, end, records) = run.run(&[Mishap::RequestUndo]);
    let seconds = world.now.duration_since(begun).as_secs();
    (end, count_restores(&records), seconds)
}

const A_FEW_POLLS: usize = 8;
const FOR_EVER: usize = 9999;

fn running_script() -> Fact<String> {
    Fact::Known("deploy.sh join on host h8 (process 17)".to_owned())
}

/// A scale-out is undone while `deploy.sh join` still runs on host h8. The script then ends without cleaning
/// up. The test's world would panic if the old certificates were restored before that.
#[test]
fn undo_restores_certificates_once_the_join_script_has_ended() {
    let leftovers = ["/etc/kaiwudb/before-join on host h8"];

    let (end, restore_count, _) = undo_during_join_script(running_script(), A_FEW_POLLS, &leftovers);

    assert!(matches!(end, End::Undone(_)), "{end:?}");
    assert_eq!(restore_count, 1);
}

#[test]
fn undo_restores_no_certificates_if_the_join_script_cleans_up_after_itself() {
    let no_leftovers = [];

    let (end, restore_count, seconds) = undo_during_join_script(running_script(), A_FEW_POLLS, &no_leftovers);

    assert!(matches!(end, End::Undone(_)), "{end:?}");
    assert_eq!(restore_count, 0);
    assert!(seconds > 0, "the undo must still wait for the script");
}

#[test]
#[ignore = "slow"]
fn undo_stops_without_restoring_certificates_if_the_join_script_never_ends() {
    let leftovers = ["/etc/kaiwudb/before-join on host h8"];

    let (end, restore_count, _) = undo_during_join_script(running_script(), FOR_EVER, &leftovers);

    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert_eq!((stopped.reason, restore_count), (StopReason::Deadline, 0), "{stopped:?}");
    let waited_for = "deploy.sh join on host h8 (process 17) to end";
    assert!(stopped.message.contains(waited_for), "{stopped:?}");
}

/// A scale-out is undone while host h8 cannot tell whether `deploy.sh join` still runs. The undo gives the
/// script 20 s (`JOIN_CLEANUP`) to clean up, and then restores the old certificates itself.
#[test]
fn undo_waits_before_restoring_if_the_join_script_cannot_be_checked() {
    let script = Fact::unknown("its /proc is hidden");
    let permanent_leftovers = ["/x on host h8"];

    let (end, restore_count, seconds) = undo_during_join_script(script, FOR_EVER, &permanent_leftovers);

    assert!(seconds >= 20, "{seconds} s");
    assert_eq!(restore_count, 1);
    assert!(matches!(end, End::Stopped(_)), "a file is left, so the undo must not claim success: {end:?}");
}

fn record_failure_of_last_action(run: &mut Run) {
    let last = run.store.records.len() - 1;
    let Record::Intent { step, .. } = run.store.records[last] else { panic!("{:?}", run.store.records) };
    let failed = ActResult::Failed { kind: PortErrorKind::CommandFailed, message: "KeyMismatch".into() };
    run.store.records.push(Record::Outcome { step, result: failed });
}

/// Undoes a scale-out that has installed certificates on host h8, and has failed to start its node. Returns
/// the undo's report, and the journal.
fn undo_after_failed_start(mut world: World) -> (Vec<String>, Vec<Record>) {
    let mut run = interrupted_start(&world, Certificates::Issue);
    record_failure_of_last_action(&mut run);
    run.resume();

    let installed = CertificateFacts { state: CertificateState::Installed, ..CertificateFacts::default() };
    world.certificates = vec![installed];
    run.world = world;

    let (_, end, records) = run.run(&[Mishap::RequestUndo]);
    let End::Undone(lines) = end else { panic!("{end:?}") };
    (lines, records)
}

/// The node on host h8 has failed to start, perhaps because of its new certificates.
#[test]
fn undo_restores_certificates_after_a_failed_start() {
    let (lines, records) = undo_after_failed_start(World::new(4));

    assert_eq!(count_restores(&records), 1, "{lines:?}");
    let restored = "the certificates of host h8 are as they were before";
    assert!(lines.iter().any(|line| line.contains(restored)), "{lines:?}");
}

/// The node on host h8 has failed to start. Any files that it has left in its stores would block the next
/// start.
#[test]
fn undo_reports_that_a_failed_start_may_have_left_files_in_the_stores() {
    let (lines, _) = undo_after_failed_start(World::new(4));

    assert!(lines.iter().any(|line| line.contains("in the stores of host h8 remain")), "{lines:?}");
}

/// The start on host h8 has reported a failure, but the host cannot tell whether the command has ended.
#[test]
fn undo_keeps_the_new_certificates_if_a_failed_start_may_still_run() {
    let mut world = World::new(4);
    world.hides_running_actions = true;

    let (lines, records) = undo_after_failed_start(world);

    assert_eq!(count_restores(&records), 0, "{lines:?}");
    assert!(lines.iter().any(|line| line.contains("made for host h8 stay there")), "{lines:?}");
    // The node may yet use its stores, so their files are not reported as leftovers.
    assert!(!lines.iter().any(|line| line.contains("in the stores of host h8 remain")), "{lines:?}");
}

/// One host joins, one node leaves, and so on, as with a single spare machine.
#[test]
fn executes_alternating_joins_and_removals() {
    let world = World::new(5);
    let nodes = [4, 5].map(|n| NodeRef::Id(NodeId(n))).to_vec();
    let options = Options { batch: NonZeroU32::new(1), ..Options::default() };
    let mut plan = make_plan_with(options, &world, Goal::Replace { nodes, hosts: vec![host(8), host(9)] });

    // The planner puts both joins first. Move the second behind the first stop.
    let second_join = plan.steps.iter().rposition(|step| matches!(step, Step::Join { .. })).unwrap();
    let join = plan.steps.remove(second_join);
    let first_stop = plan.steps.iter().position(|step| matches!(step, Step::Stop { .. })).unwrap();
    plan.steps.insert(first_stop + 1, join);

    let (world, end, records) = Run::new(world, plan).run_to_end();

    assert!(matches!(end, End::Done(_)), "{end:?}");
    assert_world_matches_end(&world, LeavingNodes(&[4, 5]), JoiningHosts(&[8, 9]), &end);

    let acts = records.iter().filter_map(|record| match record {
        Record::Intent { act: Act::Start { .. }, .. } => Some("start"),
        Record::Intent { act: Act::Stop { .. }, .. } => Some("stop"),
        _ => None,
    });
    assert_eq!(acts.collect::<Vec<_>>(), ["start", "stop", "start", "stop"]);
}
