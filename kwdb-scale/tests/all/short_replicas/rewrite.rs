//! The advice to write the rows again, and the tables that a rewrite can take.

use kwdb_scale::core::policy::TS_REBALANCE;
use kwdb_scale::core::rows::Rows;
use kwdb_scale::{RewriteOutcome, Rewritten, RowStatus};

use super::*;

const RANGE_CACHE: &str = "sql.distsql.ts_range_cache.enabled";

async fn plant_with_two_short_nodes(release: &str) -> Plant {
    let plant = Plant::on(World::started_with(Config::release(release), StartMode::MultiReplica, 3)).await;
    plant.lose_rows(NodeId(2));
    plant.lose_rows(NodeId(3));
    plant
}

async fn compare_and_rewrite(plant: &Plant, cluster: &Cluster) -> (RowStatus, Rewritten) {
    plant.world.cluster().set_setting(TS_REBALANCE, "false").unwrap();
    let seen = cluster.compare_rows(ignore_progress).await.unwrap();
    let rewritten = cluster.rewrite_rows(&seen.clone().accept_lost_deletes(), drop).await.unwrap();
    (seen, rewritten)
}

#[tokio::test(start_paused = true)]
async fn refusal_for_several_short_nodes_advises_a_rewrite_after_which_the_change_runs() {
    let plant = plant_with_two_short_nodes("V3.1.0").await;

    let refusal = plant.cluster.plan(Change::add(["n9"])).await.unwrap_err();
    assert!(
        matches!(&*refusal.cures(), [Cure::Person(text)] if text.starts_with("run kwscale rewrite-rows")),
        "{refusal}"
    );

    rewrite_rows(&plant.world);
    plant.start(Change::add(["n9"])).await.wait().await.unwrap();
    assert_eq!(plant.world.cluster().short_replicas(), []);
}

#[tokio::test(start_paused = true)]
async fn rewrite_comes_before_the_removal_of_a_single_short_node() {
    let plant = Plant::with_members(4).await;
    plant.lose_rows(NodeId(3));

    let cure = plant.finding(Change::add(["n9"]), "replica-rows").await.cure.unwrap();

    assert!(cure.starts_with("run kwscale rewrite-rows"), "{cure}");
    assert!(cure.contains("or remove node 3"), "{cure}");
}

#[tokio::test(start_paused = true)]
async fn each_table_is_cured_whatever_its_name_unless_that_has_control_characters() {
    let plant = Plant::with_members(3).await;
    let create = |database, table| {
        let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new(database, table, 2) };
        plant.world.cluster().create_table(table).unwrap();
        plant.world.advance(15 * MINUTE);
    };
    create("My.db", "a\"; DROP TABLE x; --");
    create("plant", "two\nlines");
    plant.lose_rows(NodeId(2));
    create("plant", "whole");

    let (seen, rewritten) = compare_and_rewrite(&plant, &plant.cluster).await;

    let written_to = Vec::from_iter(seen.recounts.iter().map(|sql| sql.split_once(" (").unwrap().0));
    let hostile = r#"INSERT INTO "My.db".public."a""; DROP TABLE x; --""#;
    assert_eq!(written_to, [r#"INSERT INTO "plant".public."meters""#, hostile]);
    let unequal = rewritten.tables.iter().filter(|table| table.outcome != RewriteOutcome::Equal);
    assert_eq!(Vec::from_iter(unequal.map(|table| &table.table)), ["plant.two lines"]);
}

#[tokio::test(start_paused = true)]
async fn window_limits_the_rewrite_and_the_recounts() {
    let plant = plant_with_two_short_nodes("V3.2.1").await;
    plant.world.cluster().set_setting(TS_REBALANCE, "false").unwrap();
    let [start, end] =
        ["2027-01-02T11:00+08", "2027-01-03T00:00:00.5Z"].map(|at| at.parse::<jiff::Timestamp>().unwrap());

    let seen = plant.cluster.compare_rows_with_window(start..end, ignore_progress).await.unwrap();
    let table =
        plant.cluster.rewrite_rows(&seen.clone().accept_lost_deletes(), drop).await.unwrap().tables.remove(0);

    let bounds = r#"a."ts" >= '2027-01-02 03:00:00+00:00' AND a."ts" < '2027-01-03 00:00:00.5+00:00'"#;
    assert!(seen.recounts[0].contains(bounds), "{:?}", seen.recounts);
    assert_eq!((table.outcome, table.rows_written), (RewriteOutcome::Short, 0));
}

#[tokio::test(start_paused = true)]
async fn table_gets_no_statement_unless_its_columns_and_its_key_are_known() {
    let plant = plant_with_two_short_nodes("V3.2.1").await;

    for why in ["no such query", "no columns", "primary tags", "control characters"] {
        let cluster = plant.cluster_with_answers(move |_, mut answer| {
            let Ok(Answer { rows: Rows::Columns(columns), .. }) = &mut answer else { return answer };
            match why {
                "no columns" => columns.clear(),
                "primary tags" => columns.retain(|column| !column.is_primary_tag),
                "control characters" => columns[2].name.push('\n'),
                _ => return Err(PortError::new(PortErrorKind::Unsupported, why)),
            }
            answer
        });

        let (seen, rewritten) = compare_and_rewrite(&plant, &cluster.await).await;

        assert_eq!((seen.recounts.len(), rewritten.tables[0].rounds), (0, 0));
        assert!(rewritten.to_string().contains(why), "{rewritten}");
    }
}

#[tokio::test(start_paused = true)]
async fn advice_names_the_range_cache_that_must_be_off() {
    let plant = plant_with_two_short_nodes("V3.2.1").await;
    plant.world.cluster().set_setting(RANGE_CACHE, "true").unwrap();

    let rows = plant.cluster.compare_rows(ignore_progress).await.unwrap();

    assert!(rows.finding.unwrap().cure.unwrap().contains(&format!("first set {RANGE_CACHE} to false")));
}

#[tokio::test(start_paused = true)]
async fn no_rewrite_is_offered_on_an_old_release_or_if_duplicates_are_kept() {
    for (release, rule) in [("V3.0.1", "override"), ("V3.2.1", "keep.experimental")] {
        let plant = plant_with_two_short_nodes(release).await;
        plant.world.cluster().set_setting("ts.dedup.rule", rule).unwrap();

        let rows = plant.cluster.compare_rows(ignore_progress).await.unwrap();

        assert_eq!(rows.recounts.len(), 0);
        let cure = rows.finding.unwrap().cure.unwrap();
        assert!(!cure.contains("rewrite-rows") && cure.contains("copy"), "{cure}");
    }
}

#[tokio::test(start_paused = true)]
async fn status_warns_until_the_setting_of_a_rewrite_is_reset() {
    let plant = Plant::with_members(3).await;
    let warns = async || {
        let findings = plant.cluster.status().await.unwrap().findings;
        findings.iter().any(|finding| finding.check == "follower-reads")
    };

    // KWDB shows the value in this form.
    plant.world.cluster().set_setting(FOLLOWER_READS, "1E-06").unwrap();
    assert!(warns().await);

    plant.world.cluster().reset_setting(FOLLOWER_READS).unwrap();
    assert!(!warns().await);
}

#[tokio::test(start_paused = true)]
async fn finding_names_a_retention_only_if_the_table_has_one() {
    let plant = Plant::with_members(3).await;
    plant.lose_rows(NodeId(3));
    let with_retention = plant.cluster_with_answers(|_, mut answer| {
        if let Ok(Answer { rows: Rows::Retentions(tables), .. }) = &mut answer {
            tables.extend(0..1000);
        }
        answer
    });
    let describe = async |cluster: &Cluster| {
        cluster.compare_rows(ignore_progress).await.unwrap().finding.unwrap().to_string()
    };

    assert!(describe(&with_retention.await).await.contains("the retention of plant.meters may be the cause"));
    assert!(!describe(&plant.cluster).await.contains("retention"));
}

#[test]
fn manual_quotes_the_risks() {
    let page = include_str!("../../../../docs/power-cuts.md");
    let words = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");

    for risk in kwdb_scale::Rewritten::RISKS.lines() {
        assert!(words(page).contains(risk), "{risk}");
    }
}
