//! Changes on the releases of KWDB that have a defect, or that this library does not know.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kwdb_scale::core::assess::{Finding, Severity};
use kwdb_scale::core::execute::{Progress, StopReason};
use kwdb_scale::core::policy::{TS_REBALANCE, WAL_LEVEL};
use kwdb_scale::core::rows::{Query, RangeKind, Rows};
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Config, SimHost, TableSpec, World};
use kwdb_scale::{Change, Cluster, Error, Event, NodeId, Plan, RewriteOutcome, Untested};

const PATIENCE: Duration = Duration::from_secs(600);
const MIB: u64 = 1 << 20;

/// Starts members with the time-series table `plant.meters`, and adds the empty hosts n7 to n9.
fn plant(release: &str, members: u16) -> (World, Cluster) {
    let world = World::started_with(Config::release(release), StartMode::MultiReplica, members);
    let table = TableSpec {
        kind: RangeKind::TimeSeries,
        bytes_per_range: 400 * MIB,
        ..TableSpec::new("plant", "meters", 5)
    };
    world.cluster().create_table(table).unwrap();
    (7..=9).for_each(|host| world.add_host(SimHost::numbered(host)));
    world.advance(Duration::from_secs(900));

    let cluster = Cluster::simulated(&world);
    (world, cluster)
}

#[track_caller]
pub(crate) fn refusal_by(check: &str, planned: Result<Plan, Error>) -> Finding {
    let Err(Error::Refused(refusal)) = planned else { panic!("{planned:?}") };
    let refusals =
        Vec::from_iter(refusal.findings.iter().filter(|finding| finding.severity == Severity::Refuse));
    assert!(refusals.iter().all(|finding| finding.check == check), "{refusal}");
    refusals.into_iter().next().unwrap().clone()
}

fn finding<'a>(plan: &'a Plan, check: &str) -> Option<&'a Finding> {
    plan.findings.iter().find(|finding| finding.check == check)
}

async fn plan_repair_of_n3(world: &World, cluster: &Cluster) -> Plan {
    world.kill("n3");
    world.advance(Duration::from_secs(120));
    cluster.plan_within(Change::replace(["n3"], ["n9"]).gone(), PATIENCE).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn no_known_release_that_counts_rows_needs_an_acceptance_or_is_warned_of() {
    for release in ["V3.0.1", "V3.1.0", "V3.2.0", "V3.2.1", "V3.2.2", "V3.3.0", "V3.4.0"] {
        let (_world, cluster) = plant(release, 4);
        for change in [Change::add(["n9"]), Change::remove(["n4"]), Change::replace(["n4"], ["n9"])] {
            let plan = cluster.plan(change).await.unwrap();
            assert_eq!(finding(&plan, "version-known"), None, "{release}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn later_minor_release_is_accepted_only_by_its_number() {
    let (world, cluster) = plant("V3.5.1", 3);
    let grow = || Change::add(["n9"]);

    let refusal = refusal_by("version-known", cluster.plan(grow()).await);
    assert!(refusal.cure.unwrap().contains("--accept V3.5,"));
    for other in ["V3.6", "version-known"] {
        refusal_by("version-known", cluster.plan(grow().accept(other)).await);
    }
    cluster.plan(grow().accept("V3.5")).await.map(drop).unwrap();

    let repair = plan_repair_of_n3(&world, &cluster).await;
    assert_eq!(finding(&repair, "version-known").unwrap().severity, Severity::Warn);
}

#[tokio::test(start_paused = true)]
async fn later_patch_is_only_warned_of() {
    let plan = plant("V3.4.1", 3).1.plan(Change::add(["n9"])).await.unwrap();
    assert_eq!(finding(&plan, "version-known").unwrap().severity, Severity::Warn);
}

#[tokio::test(start_paused = true)]
async fn table_with_a_dropped_column_is_copied_only_where_its_nulls_survive_or_that_is_accepted() {
    for (release, is_refused) in [("V3.0.1", true), ("V3.2.1", true), ("V3.2.2", false)] {
        let (world, cluster) = plant(release, 3);
        world.cluster().drop_column("plant", "meters").unwrap();

        let planned = cluster.plan(Change::add(["n9"])).await;
        if is_refused {
            let refusal = refusal_by("ts-nulls", planned);
            assert!(refusal.message.contains("plant.meters") && refusal.cure.unwrap().contains("V3.2.2"));
            cluster.plan(Change::add(["n9"]).accept("ts-nulls")).await.map(drop).unwrap();
        } else {
            assert_eq!(finding(&planned.unwrap(), "ts-nulls"), None);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn column_that_is_dropped_after_the_plan_refuses_the_start() {
    let (world, cluster) = plant("V3.2.1", 3);
    let plan = cluster.plan(Change::add(["n9"])).await.unwrap();
    world.cluster().drop_column("plant", "meters").unwrap();

    let stopped = cluster.start(plan).await.unwrap().wait().await.unwrap_err();
    assert!(stopped.to_string().contains("plant.meters"), "{stopped}");
    assert!(!world.cluster().listening(&SimHost::numbered(9).address));
}

#[tokio::test(start_paused = true)]
async fn repair_names_a_table_whose_nulls_it_may_falsify_and_keeps_the_lost_disk() {
    let (world, cluster) = plant("V3.2.1", 3);
    world.cluster().drop_column("plant", "meters").unwrap();

    let plan = plan_repair_of_n3(&world, &cluster).await;
    assert!(finding(&plan, "ts-nulls").unwrap().message.contains("plant.meters"));
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    let answer = cluster.safe_to_wipe([NodeId(3)]).await.unwrap();
    assert!(!answer.is_yes() && answer.untested().contains(&Untested::Rows), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn rewrite_skips_a_table_whose_nulls_it_would_falsify() {
    for (release, is_skipped) in [("V3.2.1", true), ("V3.2.2", false)] {
        let (world, cluster) = plant(release, 3);
        world.cluster().drop_column("plant", "meters").unwrap();
        world.cluster().set_setting(TS_REBALANCE, "false").unwrap();
        world.cluster().lose_rows(NodeId(3));

        let seen = cluster.compare_rows(|_, _| {}).await.unwrap().trust([NodeId(1), NodeId(2)]);
        assert_eq!(seen.recounts.is_empty(), is_skipped);
        let table = cluster.rewrite_rows(&seen, drop).await.unwrap().tables.remove(0);

        assert_eq!(matches!(table.outcome, RewriteOutcome::Failed(_)), is_skipped, "{table}");
        assert_eq!(table.rows_written == 0 && table.spans.is_empty(), is_skipped, "{table}");
    }
}

#[tokio::test(start_paused = true)]
async fn release_that_cannot_count_rows_needs_an_acceptance_and_still_goes_in_batches() {
    for release in ["V2.2.2", "V3.0.0"] {
        let (_world, cluster) = plant(release, 3);
        let replace_all = Change::replace(["n1", "n2", "n3"], ["n7", "n8", "n9"]).one_by_one();
        refusal_by("rows-uncountable", cluster.plan(replace_all).await);

        let grow = Change::add(["n7", "n8", "n9"]).accept("rows-uncountable");
        assert_eq!(cluster.plan(grow).await.unwrap().most_at_once, Some(2), "{release}");
    }
}

#[tokio::test(start_paused = true)]
async fn plan_names_the_sparse_tables_that_it_copies() {
    let (world, cluster) = plant("V3.4.0", 3);
    assert_eq!(finding(&cluster.plan(Change::add(["n9"])).await.unwrap(), "ts-sparse"), None);

    world.cluster().make_sparse("plant", "meters").unwrap();
    let plan = cluster.plan(Change::add(["n9"])).await.unwrap();
    assert!(finding(&plan, "ts-sparse").unwrap().message.contains("plant.meters"));
}

#[tokio::test(start_paused = true)]
async fn plan_states_the_room_of_uncompressed_copies_only_where_receivers_unpack_them() {
    for (release, unpacks) in [("V3.2.1", false), ("V3.2.2", true), ("V3.4.0", true)] {
        let (world, cluster) = plant(release, 3);
        world.cluster().set_series_compression(20.try_into().unwrap());

        let plan = cluster.plan(Change::replace(["n3"], ["n9"])).await.unwrap();
        let note = finding(&plan, "ts-copies").map(|note| note.message.as_str());
        // Its five ranges have 2,000 MiB at 16 bytes a row, and a stored row has twice that. One may come twice.
        assert_eq!(note.is_some_and(|note| note.contains("host n9 take up to 5.7 GiB")), unpacks, "{note:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_the_members_cannot_call_back_stops_the_join_within_a_minute() {
    let (world, cluster) = plant("V3.4.0", 3);
    let address = SimHost::numbered(9).address;
    let plan = cluster.plan(Change::add(["n9"])).await.unwrap();

    let started_at = Arc::new(OnceLock::new());
    let (listener, note) = (address.clone(), started_at.clone());
    world.cluster().set_port_blocked(&address, true);
    world.when(move |model| model.listening(&listener), move |model| note.set(model.now()).unwrap());

    let stopped = cluster.start(plan).await.unwrap().wait().await.unwrap_err();
    assert!(stopped.to_string().contains("open TCP port 26265 of host n9"), "{stopped}");
    assert!(world.now().duration_since(*started_at.get().unwrap()).as_secs() <= 60);

    world.cluster().set_port_blocked(&address, false);
    cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap().wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn node_that_exits_just_after_it_has_joined_is_reported_at_once() {
    let (world, cluster) = plant("V3.4.0", 3);
    let plan = cluster.plan(Change::add(["n9"])).await.unwrap();
    world.when(
        |model| {
            let rows = model.rows(&SimHost::numbered(1).address, &Query::Nodes).unwrap().rows;
            matches!(rows, Rows::Nodes(rows) if rows.len() > 3)
        },
        |model| assert!(model.kill_node(&SimHost::numbered(9).address)),
    );

    let began = world.now();
    let stopped = cluster.start(plan).await.unwrap().wait().await.unwrap_err();
    assert_eq!(stopped.reason(), Some(StopReason::ActFailed));
    assert!(stopped.to_string().contains("joined as node 4, and then exited"), "{stopped}");
    assert!(world.now().duration_since(began).as_secs() <= 60);
}

#[tokio::test(start_paused = true)]
async fn operation_that_waits_for_a_lost_member_names_no_time_left() {
    let (world, cluster) = plant("V3.4.0", 4);
    let operation = cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap();
    let mut events = operation.events();
    world.when(
        |model| !model.listening(&SimHost::numbered(4).address),
        |model| assert!(model.kill_node(&SimHost::numbered(3).address)),
    );
    operation.wait().await.unwrap_err();

    let mut times = Vec::new();
    while let Some(event) = events.next().await {
        if let Event::Progress { progress: Progress::Overall { eta, .. }, .. } = event {
            times.push(eta);
        }
    }
    assert!(times.iter().any(Option::is_some));
    assert_eq!(times.last(), Some(&None));
}

#[tokio::test(start_paused = true)]
async fn answer_warns_against_a_kill_if_time_series_writes_are_not_logged() {
    let (world, cluster) = plant("V3.2.1", 4);
    assert!(!cluster.ok_to_stop(["n4"]).await.unwrap().to_string().contains("kill -9"));

    world.cluster().set_setting(WAL_LEVEL, "0").unwrap();
    let answer = cluster.ok_to_stop(["n4"]).await.unwrap();
    assert!(answer.is_yes() && answer.to_string().contains("kill -9 loses"), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn refusal_names_every_table_whose_nulls_are_at_risk() {
    let (world, cluster) = plant("V3.2.1", 3);
    let names = Vec::from_iter((1..=7).map(|number| format!("t{number}")));
    for name in &names {
        let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("plant", name, 1) };
        world.cluster().create_table(table).unwrap();
        world.cluster().drop_column("plant", name).unwrap();
    }

    let finding = refusal_by("ts-nulls", cluster.plan_within(Change::add(["n9"]), PATIENCE).await);
    assert!(
        names.iter().all(|name| format!("{finding:?}").contains(&format!("plant.{name}"))),
        "{finding:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn plan_warns_of_false_counts_where_a_copy_keeps_them() {
    for (release, warns) in [("V3.2.1", true), ("V3.2.2", false)] {
        let (_world, cluster) = plant(release, 3);
        let plan = cluster.plan(Change::add(["n9"])).await.unwrap();
        assert_eq!(
            finding(&plan, "ts-release").map(|it| it.message.contains("65,535")),
            warns.then_some(true),
            "{release}"
        );
    }
}
