//! Rewrites on a simulated cluster, whose session and settings fail or hang at a chosen call.

mod evidence;
mod replicas;
mod site;
mod values;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use kwdb_scale_core::policy::{FOLLOWER_READS, TS_REBALANCE};
use kwdb_scale_core::ports::{OperationLock as _, Ports, SettingsControl};
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::{Address, NodeId, StartMode};
use tokio::sync::Notify;

use super::*;
use crate::access::session::{Part, Read, Session, TextRows, Write};
use crate::sim::{Config, SimHost, TableSpec, World};
use crate::{Change, ClusterBuilder};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Call {
    Set,
    Reset,
    Definition,
    Count,
    Survey,
    Insert,
    SelectSpecial,
    InsertSpecial,
}

const CALLS: [Call; 8] = [
    Call::Definition,
    Call::Set,
    Call::Count,
    Call::Survey,
    Call::Insert,
    Call::SelectSpecial,
    Call::InsertSpecial,
    Call::Reset,
];

#[derive(Clone, Copy, Debug)]
enum Fault {
    Fails,
    /// It takes effect after ten seconds.
    Lingers,
    Does(fn(&World)),
    Alters,
}

#[derive(Debug, Default)]
struct Script {
    fault: Option<(Call, Fault)>,
    is_altered: bool,
    has_equal_values: bool,
    broken_table: Option<&'static str>,
    special_rows: TextRows,
    /// Answers the counts, from the length of a period in seconds and the number of the read.
    counts: Option<fn(i64, usize) -> TextRows>,
    reads: usize,
    inserts: Vec<String>,
    surveyed: Vec<Part>,
}

#[derive(Clone, Debug)]
struct Plant {
    world: World,
    script: Arc<Mutex<Script>>,
    lingers: Arc<Notify>,
}

struct Scripted(Plant, Box<dyn Session>);

fn failure() -> PortError {
    PortError::new(PortErrorKind::Other, "it fails")
}

fn row(cells: [Option<&str>; 2]) -> Vec<Option<String>> {
    cells.map(|cell| cell.map(str::to_owned)).into()
}

impl Plant {
    /// One node lacks the rows of the tables `a` and `b`.
    fn on(world: World) -> Self {
        let plant = Self { world, script: Arc::default(), lingers: Arc::default() };
        plant.create_short_tables(&["a", "b"]);
        plant.set_by_hand(TS_REBALANCE, "false");
        plant
    }

    fn new() -> Self {
        Self::on(World::started(3))
    }

    fn with_fault(call: Call, fault: Fault) -> Self {
        let plant = Self::new();
        plant.script().fault = Some((call, fault));
        plant.script().special_rows = vec![row([Some("key"), Some("NaN")])];
        plant
    }

    fn create_short_tables(&self, names: &[&str]) {
        for name in names {
            let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new("plant", name, 2) };
            self.world.cluster().create_table(table).unwrap();
        }
        self.world.advance(Duration::from_secs(60));
        self.world.cluster().lose_rows(NodeId(3));
        // Among four nodes, one may have no replica of these tables.
        if self.world.cluster().short_replicas().is_empty() {
            self.world.cluster().lose_rows(NodeId(4));
        }
    }

    fn set_by_hand(&self, name: &str, value: &str) {
        self.world.cluster().set_setting(name, value).unwrap();
    }

    fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().unwrap()
    }

    fn stored_setting(&self) -> Option<String> {
        self.world.cluster().stored_setting(FOLLOWER_READS).map(|value| value.to_string())
    }

    async fn compare(&self) -> (Cluster, RowStatus) {
        let settings = Arc::new(self.clone());
        let builder = ClusterBuilder::simulated(&self.world)
            .ports(move |ports| Ports { settings: settings.clone(), ..ports });
        let cluster = builder.build().await.unwrap();
        let seen = cluster.compare_rows(|_, _| {}).await.unwrap();
        (cluster, seen)
    }

    async fn rewrite(&self, cluster: &Cluster, seen: &RowStatus) -> Result<Rewritten, Error> {
        let order = cluster.prepare_rewrite(seen).await?;
        let script =
            |Gateway { node, session }| Gateway { node, session: Box::new(Scripted(self.clone(), session)) };
        let script_all = |Sessions { main, others }| Sessions {
            main: script(main),
            others: others.into_iter().map(script).collect(),
        };

        // One table at a time, so that a fault comes at a known call.
        let workers = order.workers.into_iter().take(1).map(script_all).collect();
        cluster.rewrite_in_task(Order { workers, ..order }, &mut |_| {}).await
    }

    async fn compare_and_rewrite(&self) -> Rewritten {
        let (cluster, seen) = self.compare().await;
        self.rewrite(&cluster, &seen).await.unwrap()
    }

    async fn reach(&self, call: Call) -> Result<(), PortError> {
        let Some((_, fault)) = self.script().fault.filter(|(at, _)| *at == call) else { return Ok(()) };
        match fault {
            Fault::Fails => return Err(failure()),
            Fault::Does(interfere) => interfere(&self.world),
            Fault::Alters => self.script().is_altered = true,
            Fault::Lingers => {
                self.lingers.notify_one();
                tokio::time::sleep(Duration::from_secs(10)).await;
            }
        }
        Ok(())
    }
}

#[async_trait]
impl SettingsControl for Plant {
    async fn get(&self, gateway: &Address, name: &str) -> Result<Option<String>, PortError> {
        self.world.ports().settings.get(gateway, name).await
    }

    /// It takes effect even if it fails, as when only the answer is lost.
    async fn set(&self, gateway: &Address, name: &str, value: &str) -> Result<(), PortError> {
        let result = self.reach(Call::Set).await;
        self.world.ports().settings.set(gateway, name, value).await.and(result)
    }

    async fn reset(&self, gateway: &Address, name: &str) -> Result<(), PortError> {
        self.reach(Call::Reset).await?;
        self.world.ports().settings.reset(gateway, name).await
    }
}

#[async_trait]
impl Session for Scripted {
    async fn read(&mut self, read: Read<'_>) -> Result<TextRows, PortError> {
        let Self(plant, inner) = self;
        match read {
            Read::Definition(_) => {
                plant.reach(Call::Definition).await?;
                Ok(vec![vec![Some(plant.script().is_altered.to_string())]])
            }
            Read::SpecialRows(..) => {
                plant.reach(Call::SelectSpecial).await?;
                Ok(std::mem::take(&mut plant.script().special_rows))
            }
            Read::Digests(_, part, _) => {
                plant.reach(Call::Survey).await?;
                plant.script().surveyed.push(part.clone());
                if plant.script().has_equal_values {
                    return Ok(Vec::new());
                }
                inner.read(read).await
            }
            Read::CountsByPeriod(_, _, length) => {
                plant.reach(Call::Count).await?;
                plant.script().reads += 1;
                let Some(counts) = plant.script().counts else { return inner.read(read).await };
                Ok(counts(length.as_secs(), plant.script().reads))
            }
            _ => inner.read(read).await,
        }
    }

    async fn write(&mut self, write: Write<'_>) -> Result<u64, PortError> {
        let Self(plant, inner) = self;
        let Write::MissingRows(table, _, source) = write else {
            return plant.reach(Call::InsertSpecial).await.map(|()| 1);
        };
        let is_rejected = matches!(plant.script().fault, Some((Call::Insert, Fault::Fails)));
        let Some(sql) = table.insert_missing_rows(source) else { return Ok(0) };
        if is_rejected || plant.script().broken_table.is_some_and(|name| sql.contains(name)) {
            return Err(failure());
        }

        plant.script().inserts.push(sql);
        let written = inner.write(write).await;
        plant.reach(Call::Insert).await.and(written)
    }
}

fn outcomes(rewritten: &Rewritten) -> Vec<RewriteOutcome> {
    rewritten.tables.iter().map(|table| table.outcome.clone()).collect()
}

fn at(time: &str) -> jiff::Timestamp {
    format!("2026-01-01T{time}:00Z").parse().unwrap()
}

fn check_of(result: Result<Rewritten, Error>) -> String {
    let Err(Error::Refused(refusal)) = result else { panic!("{result:?}") };
    refusal.findings[0].check.clone()
}

#[tokio::test(start_paused = true)]
async fn only_the_seen_tables_are_written_and_only_while_they_differ() {
    let plant = Plant::new();
    let (cluster, seen) = plant.compare().await;
    plant.create_short_tables(&["unseen"]);

    let first = cluster.rewrite_rows(&seen, |_| {}).await.unwrap();
    let second = cluster.rewrite_rows(&seen, |_| {}).await.unwrap();

    assert!(first.is_complete() && second.is_complete(), "{first}\n{second}");
    assert!(first.tables.iter().all(|table| table.rows_written == 2000), "{first}");
    assert!(second.tables.iter().all(|table| table.rounds == 0), "{second}");
    assert_eq!(Vec::from_iter(plant.compare().await.1.tables_to_rewrite()), ["plant.unseen"]);
    assert_eq!(cluster.history().await.unwrap().operations().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn setting_gets_its_earlier_value_back_unless_that_was_ours() {
    for (before, after) in [("500", Some("500")), ("1E-06", None)] {
        let plant = Plant::new();
        plant.set_by_hand(FOLLOWER_READS, before);

        assert!(plant.compare_and_rewrite().await.is_complete());
        assert_eq!(plant.stored_setting().as_deref(), after);
    }
}

#[tokio::test(start_paused = true)]
async fn error_at_any_call_restores_the_setting_or_names_its_statement() {
    for call in CALLS {
        let plant = Plant::with_fault(call, Fault::Fails);

        let rewritten = plant.compare_and_rewrite().await;

        let names_statement =
            rewritten.to_string().ends_with(&format!("\nRESET CLUSTER SETTING {FOLLOWER_READS};"));
        assert!(!rewritten.is_complete(), "{call:?}");
        assert_eq!([plant.stored_setting().is_some(), names_statement], [call == Call::Reset; 2], "{call:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn close_at_any_call_waits_until_the_setting_is_restored() {
    for call in CALLS {
        let plant = Plant::with_fault(call, Fault::Lingers);
        let (cluster, seen) = plant.compare().await;

        let closing = async {
            plant.lingers.notified().await;
            cluster.close().await;
            assert_eq!(plant.stored_setting(), None, "{call:?}");
        };
        let (rewritten, ()) = tokio::join!(plant.rewrite(&cluster, &seen), closing);

        assert_eq!(rewritten.unwrap().stopped_by.unwrap().check, "rewrite-stopped");
    }
}

#[tokio::test(start_paused = true)]
async fn drop_at_any_call_ends_the_writes_and_restores_the_setting() {
    for call in CALLS {
        let plant = Plant::with_fault(call, Fault::Lingers);
        let (cluster, seen) = plant.compare().await;

        tokio::select! {
            result = plant.rewrite(&cluster, &seen) => panic!("{result:?}"),
            () = plant.lingers.notified() => plant.script().inserts.clear(),
        }
        tokio::time::sleep(Duration::from_secs(60)).await;

        assert_eq!((plant.stored_setting(), plant.script().inserts.len()), (None, 0), "{call:?}");
    }
}

type Interference = (&'static str, fn(&World));

const OBSTACLES: [Interference; 5] = [
    ("rewrite-balancing", |world| world.cluster().reset_setting(TS_REBALANCE).unwrap()),
    ("rewrite-range-cache", |world| {
        world.cluster().set_setting("sql.distsql.ts_range_cache.enabled", "true").unwrap()
    }),
    ("rewrite-supported", |world| world.cluster().set_setting("ts.dedup.rule", "keep.experimental").unwrap()),
    ("rewrite-members", |world| {
        world.kill("n2");
        world.advance(Duration::from_secs(30));
    }),
    ("rewrite-moves", begin_slow_copy),
];

fn begin_slow_copy(world: &World) {
    for table in ["a", "b"] {
        world.cluster().set_series_costs("plant", table, Duration::ZERO, Duration::from_secs(3000)).unwrap();
    }
    let (_, holder) = world.cluster().short_replicas()[0];
    world.cluster().decommission(&SimHost::numbered(1).address, &[holder]).unwrap();
    world.advance(Duration::from_secs(300));
}

#[tokio::test(start_paused = true)]
async fn obstacle_stops_the_next_write_and_refuses_the_next_call() {
    for (check, interfere) in OBSTACLES {
        let plant = Plant::on(World::started(4));
        plant.script().fault = Some((Call::Insert, Fault::Does(interfere)));
        let (cluster, seen) = plant.compare().await;

        assert_eq!(plant.rewrite(&cluster, &seen).await.unwrap().stopped_by.expect(check).check, check);
        assert_eq!(check_of(plant.rewrite(&cluster, &seen).await), check);
        assert_eq!((plant.stored_setting(), plant.script().inserts.len()), (None, 1), "{check}");
    }
}

#[tokio::test(start_paused = true)]
async fn operation_gets_the_lock_and_cuts_a_long_statement_short() {
    let plant = Plant::with_fault(Call::Insert, Fault::Lingers);
    let (cluster, seen) = plant.compare().await;
    let began = tokio::time::Instant::now();

    let locking = async {
        plant.lingers.notified().await;
        let review = cluster.review(Change::remove(["n3"])).await.unwrap();
        assert!(review.findings().iter().any(|finding| finding.check == "random-replicas"));
        plant.world.lock().acquire("a repair").await.unwrap()
    };
    let (rewritten, _lock) = tokio::join!(plant.rewrite(&cluster, &seen), locking);

    assert!(began.elapsed() < Duration::from_secs(10));
    assert_eq!(rewritten.unwrap().stopped_by.unwrap().check, "rewrite-lock");
    assert_eq!(check_of(plant.rewrite(&cluster, &seen).await), "rewrite-lock");
}

#[tokio::test(start_paused = true)]
async fn value_of_somebody_else_stops_it_and_stays() {
    let change = Fault::Does(|world| world.cluster().set_setting(FOLLOWER_READS, "7").unwrap());
    let plant = Plant::with_fault(Call::Insert, change);

    assert_eq!(plant.compare_and_rewrite().await.stopped_by.unwrap().check, "rewrite-setting");
    assert_eq!(plant.stored_setting().unwrap(), "7");
}

#[tokio::test(start_paused = true)]
async fn setting_is_restored_through_another_member_if_the_gateway_dies() {
    let plant = Plant::with_fault(Call::Insert, Fault::Does(|world| assert!(world.kill("n1"))));

    assert_eq!(plant.compare_and_rewrite().await.stopped_by.unwrap().check, "cluster-readable");
    assert_eq!(plant.stored_setting(), None);
}

#[tokio::test(start_paused = true)]
async fn count_that_crashes_a_node_stops_it_or_refuses_it() {
    let plant = Plant::with_fault(Call::Insert, Fault::Does(|world| world.cluster().tear_files(NodeId(2))));
    assert_eq!(plant.compare_and_rewrite().await.stopped_by.unwrap().check, "count-crashed");

    plant.world.restart("n2");
    plant.world.advance(Duration::from_secs(120));
    let (cluster, seen) = plant.compare().await;
    assert_eq!(check_of(plant.rewrite(&cluster, &seen).await), "count-crashed");
}

#[tokio::test(start_paused = true)]
async fn old_release_and_another_cluster_are_refused() {
    let config =
        Config { version: "V3.0.1".to_owned(), cluster_id: Some("south".into()), ..Config::default() };
    let (old, seen) = Plant::on(World::started_with(config, StartMode::MultiReplica, 3)).compare().await;
    let (other, _) = Plant::new().compare().await;

    assert_eq!(check_of(old.rewrite_rows(&seen, |_| {}).await), "rewrite-supported");
    assert!(matches!(other.rewrite_rows(&seen, |_| {}).await, Err(Error::OtherCluster { .. })));
}

#[tokio::test(start_paused = true)]
async fn altered_table_gets_no_further_write() {
    let plant = Plant::with_fault(Call::Insert, Fault::Alters);

    assert!(plant.compare_and_rewrite().await.to_string().contains("altered"));
    assert_eq!(plant.script().inserts.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn failing_table_does_not_stop_the_next_and_rows_left_out_are_named() {
    let plant = Plant::new();
    plant.script().broken_table = Some(r#"public."a""#);
    plant.script().special_rows = vec![row([Some("with -Inf"), None]), row([Some("with NaN"), Some("NaN")])];

    let rewritten = plant.compare_and_rewrite().await;

    assert!(
        matches!(outcomes(&rewritten)[..], [RewriteOutcome::Failed(_), RewriteOutcome::Equal]),
        "{rewritten}"
    );
    assert_eq!(Vec::from_iter(&rewritten.tables[1].left_out), ["with -Inf"]);
    assert_eq!(rewritten.tables[1].rows_written, 2001);
}

#[tokio::test(start_paused = true)]
async fn rounds_end_although_a_replica_stays_short() {
    let plant = Plant::with_fault(Call::Insert, Fault::Does(|world| world.cluster().lose_rows(NodeId(3))));

    let rewritten = plant.compare_and_rewrite().await;

    assert_eq!(outcomes(&rewritten), vec![RewriteOutcome::Short; 2]);
}

#[tokio::test(start_paused = true)]
async fn stored_counts_are_suspected_if_no_hour_differs() {
    let plant = Plant::new();
    plant.script().counts = Some(|_, _| vec![row([Some("2026-01-01 00:00:00+00:00"), Some("5")])]);
    plant.script().has_equal_values = true;

    let rewritten = plant.compare_and_rewrite().await;

    assert_eq!(outcomes(&rewritten), vec![RewriteOutcome::SuspectStoredCounts; 2]);
    assert!(plant.script().inserts.is_empty());
}

#[tokio::test(start_paused = true)]
async fn hour_with_millions_of_rows_is_narrowed_to_its_minutes() {
    let plant = Plant::new();
    plant.script().counts = Some(|seconds, read| {
        let (start, rows) = if seconds == 3600 { ("00:00", 6_000_000) } else { ("00:17", 100_000) };
        vec![row([Some(&format!("2026-01-01 {start}:00+00:00")), Some(&(rows - read % 2).to_string())])]
    });

    assert!(plant.compare_and_rewrite().await.is_complete());
    let minute = Part::within(at("00:17")..at("00:18"));
    assert_eq!(plant.script().surveyed[0].window, minute.window);
}

fn hours_that_vary(_: i64, read: usize) -> TextRows {
    let count = (5 + read % 2).to_string();
    let hour = |hour, count: &str| row([Some(&format!("2026-01-01 {hour}:00:00+00:00")), Some(count)]);
    vec![
        hour("03", &count),
        hour("04", &count),
        hour("05", "5"),
        hour("06", &count),
        hour("07", "5"),
        hour("08", &count),
    ]
}

#[tokio::test(start_paused = true)]
async fn result_lists_the_rows_that_were_written_or_may_have_been() {
    for plant in [Plant::new(), Plant::with_fault(Call::Insert, Fault::Fails)] {
        let rewritten = plant.compare_and_rewrite().await;

        let table = &rewritten.tables[0];
        assert_eq!((table.spans.len(), table.devices.len()), (1, 2), "{rewritten}");
        assert!(
            rewritten
                .to_string()
                .contains("from 2026-01-01 00:00:00 until 2026-01-01 00:00:00.000000001 UTC")
        );
        assert_eq!(serde_json::to_value(table).unwrap()["spans"][0]["start"], "2026-01-01T00:00:00Z");
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_goes_on_to_the_next_table_and_names_the_option_that_cures_it() {
    let plant = Plant::new();
    let (cluster, seen) = plant.compare().await;

    let refused = plant.rewrite(&cluster, &seen.clone().cut_at(jiff::Timestamp::UNIX_EPOCH)).await.unwrap();
    assert_eq!(outcomes(&refused), vec![RewriteOutcome::Refused; 2]);
    assert!(
        refused.to_string().contains("rewrite-rows --trust") && plant.script().inserts.is_empty(),
        "{refused}"
    );

    assert_eq!(check_of(plant.rewrite(&cluster, &seen.clone().trust(["9"])).await), "rewrite-trust");
    let trusting = seen.cut_at(jiff::Timestamp::UNIX_EPOCH).trust(["n1"]);
    assert!(plant.rewrite(&cluster, &trusting).await.unwrap().is_complete());
}

#[tokio::test(start_paused = true)]
async fn equal_replicas_are_compared_with_balancing_on() {
    let plant = Plant::new();
    assert!(plant.compare_and_rewrite().await.is_complete());
    plant.world.cluster().reset_setting(TS_REBALANCE).unwrap();

    let rewritten = plant.compare_and_rewrite().await;

    assert!(rewritten.is_complete() && rewritten.tables[0].compared[0].contains(&at("00:00")), "{rewritten}");
}

const BEFORE_THE_YEAR_1: Option<&str> = Some("0001-12-31 15:00:00+00:00 BC");

#[tokio::test(start_paused = true)]
async fn hour_before_the_year_1_keeps_no_other_from_being_cured() {
    let plant = Plant::new();
    plant.script().counts = Some(|seconds, read| {
        [vec![row([BEFORE_THE_YEAR_1, Some("1")])], hours_that_vary(seconds, read)].concat()
    });

    let rewritten = plant.compare_and_rewrite().await;

    assert!(rewritten.is_complete() && rewritten.tables[0].unnamed_hours.is_empty(), "{rewritten}");
}

#[tokio::test(start_paused = true)]
async fn hour_before_the_year_1_is_reported_if_it_differs() {
    let plant = Plant::new();
    plant.script().counts = Some(|_, read| vec![row([BEFORE_THE_YEAR_1, Some("1")]); read % 2]);
    plant.script().has_equal_values = true;

    let rewritten = plant.compare_and_rewrite().await;

    assert_eq!(outcomes(&rewritten), vec![RewriteOutcome::Short; 2]);
    assert!(rewritten.to_string().contains(BEFORE_THE_YEAR_1.unwrap()), "{rewritten}");
}

#[tokio::test(start_paused = true)]
async fn setting_of_a_killed_rewrite_is_named_and_reset_although_no_replica_is_short() {
    for (value, is_named) in [("0.000001", true), ("500", false)] {
        let plant = Plant::new();
        let (cluster, earlier) = plant.compare().await;
        assert!(plant.rewrite(&cluster, &earlier).await.unwrap().is_complete());
        plant.set_by_hand(FOLLOWER_READS, value);

        let (cluster, seen) = plant.compare().await;
        assert_eq!(seen.warnings.iter().any(|finding| finding.to_string().contains("RESET")), is_named);
        assert!(plant.rewrite(&cluster, &seen).await.unwrap().is_complete());
        assert_eq!(plant.stored_setting().is_none(), is_named);
    }
}
