//! Changes of a cluster that has streams.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kwdb_scale::core::execute::StopReason;
use kwdb_scale::core::plan::plan_with;
use kwdb_scale::core::request::Options;
use kwdb_scale::core::rows::{Query, Rows};
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, SimHost, World};
use kwdb_scale::{
    Change, Cluster, Cure, Error, Operation, Plan, ResumeOptions, ReviewRequest, ShortReplicas, Streams,
};

use crate::switches::Switches as _;

const PATIENCE: Duration = Duration::from_secs(600);
/// A stream that stops also loses the rows since its last checkpoint. This is KWDB's default interval.
const CHECKPOINT_INTERVAL: SignedDuration = SignedDuration::from_secs(10);
/// A report dates a gap this long before the stream has stopped, which amply covers that interval.
const REPORT_MARGIN_SECONDS: i64 = 60;

fn four_members_and_two_empty_hosts() -> World {
    let world = World::started(4);
    (5..=6).for_each(|host| world.add_host(SimHost::numbered(host)));
    world
}

/// Creates stream `s` and disables it, so that it has an end time. Returns that time.
fn add_disabled_stream(world: &World) -> Timestamp {
    world.cluster().enable_stream("s");
    world.cluster().disable_stream("s");
    world.now()
}

fn warns_of_streams(plan: &Plan) -> bool {
    plan.findings.iter().any(|finding| finding.check.starts_with("streams"))
}

/// Parses the final report for the time from which rows of stream `s` may be missing.
fn rows_missing_since(ending: &str) -> Timestamp {
    let line = ending.lines().find(|line| line.contains("stream s ")).expect(ending);
    line.split_once("missing from ").unwrap().1.split_once(';').unwrap().0.parse().unwrap()
}

/// Starts a change, and enables stream `s` as soon as n5 runs or a node is marked.
async fn start_and_enable_stream_meanwhile(world: &World, cluster: &Cluster, change: Change) -> Operation {
    let plan = cluster.plan_within(change, PATIENCE).await.unwrap();
    world.when(
        |model| {
            let liveness = model.rows(&SimHost::numbered(1).address, &Query::Liveness).unwrap().rows;
            let Rows::Liveness(rows) = liveness else { return false };
            let has_n5_joined = rows.len() > 4;
            has_n5_joined || rows.iter().any(|row| row.decommissioning == Some(true))
        },
        |model| model.enable_stream("s"),
    );
    cluster.start(plan).await.unwrap()
}

#[tokio::test]
async fn an_enabled_stream_refuses_every_change_unless_it_is_ignored() {
    let world = four_members_and_two_empty_hosts();
    let cluster = Cluster::simulated(&world);
    world.cluster().enable_stream("s");

    // A disabled stream must add no reason to the refusal.
    world.cluster().disable_stream("off");

    for change in [Change::add(["n5"]), Change::remove(["n4"]), Change::replace(["n4"], ["n5"]).one_by_one()]
    {
        let Err(Error::Refused(refusal)) = cluster.plan_within(change.clone(), PATIENCE).await else {
            panic!("{change:?}")
        };
        let [reason] = refusal.reasons().collect::<Vec<_>>()[..] else { panic!("{refusal}") };
        assert_eq!(reason.check, "streams", "{reason}");
        assert!(reason.message.starts_with("stream s is enabled"), "{reason}");
        assert!(reason.to_string().ends_with("add --accept streams"), "{reason}");

        let ignoring = cluster.plan_within(change.streams(Streams::Ignore), PATIENCE).await.unwrap();
        assert!(warns_of_streams(&ignoring));
    }
}

#[tokio::test]
async fn enabled_stream_does_not_refuse_a_change_that_does_nothing() {
    let world = four_members_and_two_empty_hosts();
    let cluster = Cluster::simulated(&world);
    world.cluster().enable_stream("s");

    assert!(cluster.plan(Change::members(["n1", "n2", "n3", "n4"])).await.unwrap().is_empty());
}

#[tokio::test]
async fn ignoring_streams_changes_the_plan_id() {
    let cluster = Cluster::simulated(&four_members_and_two_empty_hosts());
    let change = Change::remove(["n4"]);
    let plain = cluster.review(ReviewRequest::new(change.clone()).patience(PATIENCE)).await.unwrap();
    let ignoring = cluster.review(change.streams(Streams::Ignore)).await.unwrap();

    // Both plans use one observation, so that only the request differs.
    let details = cluster.details(&plain.observation).await;
    let id_of = |request| plan_with(&plain.observation, &details, request, cluster.policy()).unwrap().id;
    assert_ne!(id_of(&plain.request), id_of(&ignoring.request));
}

#[test]
fn older_options_are_spellings_of_accepting_a_risk() {
    let change = || Change::remove(["n4"]);

    assert_eq!(change().streams(Streams::Ignore), change().accept("streams"));
    assert_eq!(change().short_replicas(ShortReplicas::Ignore), change().accept("replica-rows"));
}

#[tokio::test]
async fn name_that_is_no_risk_is_an_error_that_lists_the_risks() {
    let cluster = Cluster::simulated(&four_members_and_two_empty_hosts());

    for name in ["members-remain", "stream"] {
        let error = cluster.plan(Change::remove(["n4"]).accept(name)).await.unwrap_err();

        assert!(matches!(error, Error::Spec(_)), "{error}");
        assert!(error.to_string().contains("replica-rows, count-crashed, streams"), "{error}");
    }
}

#[tokio::test]
async fn risk_that_a_resume_accepts_is_journalled() {
    let world = four_members_and_two_empty_hosts();
    let cluster = Cluster::simulated(&world);
    let change = Change::remove(["n4"]);
    start_and_enable_stream_meanwhile(&world, &cluster, change).await.wait().await.unwrap_err();
    let [unfinished] = cluster.unfinished().await.unwrap().try_into().unwrap();

    let misspelled = cluster.resume_with(unfinished.past(), ResumeOptions::default().accept("stream")).await;
    assert!(matches!(misspelled, Err(Error::Spec(_))));

    let options = ResumeOptions::default().accept("streams").accept("count-crashed");
    cluster.resume_with(unfinished.past(), options).await.unwrap().wait().await.unwrap();

    let history = cluster.history().await.unwrap();
    let ledger = history.get(unfinished.past().id()).unwrap().ledger();
    assert!(ledger.accepted().contains("streams") && ledger.accepted().contains("count-crashed"));
    assert!(!ledger.plan.request.accepts("streams"));
}

#[test]
fn refusing_streams_again_restores_the_default_change() {
    let change = Change::remove(["n4"]);

    let back_to_default = change.clone().streams(Streams::Ignore).streams(Streams::Refuse);
    assert_eq!(back_to_default, change);
}

#[tokio::test]
async fn cure_of_a_change_that_ignores_streams_ignores_them_too() {
    let cluster = Cluster::simulated(&four_members_and_two_empty_hosts());

    // Too few members would remain. The cure is a replacement that still ignores streams.
    let refused = cluster.plan(Change::remove(["n3", "n4"]).streams(Streams::Ignore)).await.unwrap_err();
    let instead = Change::replace(["n3", "n4"], ["n5", "n6"]).streams(Streams::Ignore);
    assert!(refused.cures().contains(&Cure::Plan(instead)), "{:?}", refused.cures());
}

#[tokio::test]
async fn a_stream_enabled_after_planning_refuses_the_start() {
    let world = four_members_and_two_empty_hosts();
    let cluster = Cluster::simulated(&world);
    let plan = cluster.plan_within(Change::add(["n5"]), PATIENCE).await.unwrap();

    world.cluster().enable_stream("s");
    let stopped = cluster.start(plan).await.unwrap().wait().await.unwrap_err();

    assert_eq!(stopped.reason(), Some(StopReason::Refused));
}

/// Returns changes that end with a join, a stop and a drain, each with the number of that action's host.
fn changes_with_host_of_last_action() -> [(Change, u16); 3] {
    let drain = Options { drain: true, ..Options::default() };
    [(Change::add(["n5", "n6"]), 6), (Change::remove(["n4"]), 4), (Change::remove(["n4"]).options(drain), 4)]
}

fn is_serving(world: &World, host: u16) -> bool {
    world.cluster().gateway(&SimHost::numbered(host).address).is_ok()
}

#[tokio::test]
async fn a_stream_enabled_meanwhile_stops_the_next_join_drain_or_stop() {
    // The last action is the join of n6 after that of n5, the stop of n4, or the drain of n4.
    for (change, host) in changes_with_host_of_last_action() {
        let world = four_members_and_two_empty_hosts();
        let cluster = Cluster::simulated(&world);
        add_disabled_stream(&world);
        let was_serving = is_serving(&world, host);

        // The stream is enabled after the first of two joins, or as soon as the leaving node is marked.
        let stopped =
            start_and_enable_stream_meanwhile(&world, &cluster, change).await.wait().await.unwrap_err();

        assert_eq!(stopped.reason(), Some(StopReason::Streams), "{stopped}");
        assert_eq!(is_serving(&world, host), was_serving, "the action must be held back: {stopped}");
    }
}

#[tokio::test]
async fn change_that_a_stream_has_stopped_finishes_only_if_its_resume_ignores_streams() {
    // The stream holds back the last action: the join of n6, the stop of n4, or the drain of n4.
    for (change, host) in changes_with_host_of_last_action() {
        let world = four_members_and_two_empty_hosts();
        let cluster = Cluster::simulated(&world);
        add_disabled_stream(&world);
        let was_serving = is_serving(&world, host);
        start_and_enable_stream_meanwhile(&world, &cluster, change).await.wait().await.unwrap_err();

        let [unfinished] = cluster.unfinished().await.unwrap().try_into().unwrap();
        let again = cluster.resume(unfinished.past()).await.unwrap().wait().await.unwrap_err();
        assert_eq!(again.reason(), Some(StopReason::Streams));

        let options = ResumeOptions::default().ignore_streams();
        cluster.resume_with(unfinished.past(), options).await.unwrap().wait().await.unwrap();
        assert_ne!(is_serving(&world, host), was_serving, "the node must have joined or stopped now");
    }
}

#[tokio::test]
async fn resume_that_ignores_streams_reports_since_when_rows_may_be_missing() {
    for (change, _) in changes_with_host_of_last_action() {
        let world = four_members_and_two_empty_hosts();
        let cluster = Cluster::simulated(&world);
        let disabled_at = add_disabled_stream(&world);
        start_and_enable_stream_meanwhile(&world, &cluster, change).await.wait().await.unwrap_err();
        let [unfinished] = cluster.unfinished().await.unwrap().try_into().unwrap();
        cluster.resume(unfinished.past()).await.unwrap().wait().await.unwrap_err();

        let options = ResumeOptions::default().ignore_streams();
        let report = cluster.resume_with(unfinished.past(), options).await.unwrap().wait().await.unwrap();

        // The report says that the stream's target may lack rows since shortly before it was disabled.
        assert_eq!(
            disabled_at.duration_since(rows_missing_since(&report.to_string())).as_secs(),
            REPORT_MARGIN_SECONDS,
            "{report}"
        );
    }
}

#[tokio::test]
async fn enabled_stream_does_not_block_an_undo() {
    let world = four_members_and_two_empty_hosts();
    let cluster = Cluster::simulated(&world);

    // Stream `s` is enabled at the mark of n4, which makes the scale-in stop.
    let operation = start_and_enable_stream_meanwhile(&world, &cluster, Change::remove(["n4"])).await;
    operation.wait().await.unwrap_err();

    let undone = operation.undo().await.unwrap();
    assert!(undone.to_string().contains("stream s was enabled during the change"), "{undone}");
}

#[tokio::test]
async fn missing_rows_are_reported_for_a_stream_enabled_after_the_last_join() {
    let world = four_members_and_two_empty_hosts();
    let cluster = Cluster::simulated(&world);
    let disabled_at = add_disabled_stream(&world);

    // The stream is enabled once n5 has joined. No later join is left to stop, so the change finishes.
    let operation = start_and_enable_stream_meanwhile(&world, &cluster, Change::add(["n5"])).await;
    let report = operation.wait().await.unwrap().to_string();

    assert!(report.contains("stream s was enabled during the change"), "{report}");

    // The report says that rows may be missing since shortly before the stream was disabled.
    assert_eq!(
        disabled_at.duration_since(rows_missing_since(&report)).as_secs(),
        REPORT_MARGIN_SECONDS,
        "{report}"
    );
}

#[tokio::test]
async fn final_report_says_since_when_disabled_streams_miss_rows() {
    let world = four_members_and_two_empty_hosts();
    let cluster = Cluster::simulated(&world);
    let disabled_at = add_disabled_stream(&world);

    // An hour passes, so that the time of the change cannot be mistaken for `disabled_at`.
    world.advance(Duration::from_hours(1));

    let plan = cluster.plan_within(Change::add(["n5"]), PATIENCE).await.unwrap();
    assert!(!warns_of_streams(&plan));

    let report = cluster.start(plan).await.unwrap().wait().await.unwrap().to_string();

    // A stream also loses the rows since its last checkpoint, so the report dates the gap a little earlier.
    assert_eq!(
        disabled_at.duration_since(rows_missing_since(&report)).as_secs(),
        REPORT_MARGIN_SECONDS,
        "{report}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn replacing_a_dead_node_only_warns_and_reports_missing_rows_since_it_died() {
    let world = four_members_and_two_empty_hosts();
    let cluster = Cluster::simulated(&world);
    world.cluster().enable_stream("s");
    world.cluster().kill_node(&SimHost::numbered(4).address);
    let died = world.now();

    // Ten minutes pass, so that the time of the repair cannot be mistaken for `died`.
    world.advance(Duration::from_secs(600));

    let plan = cluster.plan_within(Change::replace(["n4"], ["n5"]).gone(), PATIENCE).await.unwrap();
    assert!(warns_of_streams(&plan));

    let repair = cluster.start(plan).await.unwrap();
    let report = repair.wait().await.unwrap().to_string();
    assert_eq!(repair.ledger().ended_streams().len(), 1);

    // The report counts back from the expiry of n4's liveness record, so its margin to the death is inexact.
    let margin = died.duration_since(rows_missing_since(&report));
    assert!(margin >= CHECKPOINT_INTERVAL, "the gap must reach back to the last checkpoint: {report}");
    let tolerance_seconds = 10;
    assert!(margin.as_secs() < REPORT_MARGIN_SECONDS + tolerance_seconds, "{report}");
}

#[tokio::test]
async fn releases_before_3_0_have_no_streams() {
    let config = Config { version: "V2.2.2".into(), ..Config::default() };
    let world = World::started_with(config, StartMode::MultiReplica, 4);
    let cluster = Cluster::simulated(&world);

    // This release cannot list streams, which must cause neither a warning nor a stop.
    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
    assert!(!warns_of_streams(&plan));
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}
